//! Names that 0.3.0 exported, and that the program no longer uses.

#![allow(deprecated)]

use std::path::Path;

use kvorum_api::replica::handle::ReplicaHandle;

use crate::{SourceOptions, Standby};

/// See [`Standby::run`].
#[deprecated = "use `Standby`"]
pub async fn run(handle: ReplicaHandle, options: &SourceOptions, scratch: &Path) -> Result<(), String> {
    let standby = Standby::new(handle.clone(), options.clone())?;
    handle.set_source(standby.source());
    standby.run(scratch).await
}

/// The former name of [`SourceOptions`].
#[deprecated = "use `SourceOptions`"]
pub type FollowOptions = SourceOptions;

#[cfg(test)]
mod tests {
    #[test]
    fn former_name_builds_the_options() {
        let options: crate::SourceOptions = crate::FollowOptions::default();
        assert!(options.endpoints.is_empty());
    }
}
