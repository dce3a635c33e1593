//! Names that 0.3.0 exported, and that the program no longer uses.

use crate::SourceOptions;

/// The former name of [`SourceOptions`].
#[deprecated = "use `SourceOptions`"]
pub type FollowOptions = SourceOptions;

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    #[test]
    fn former_name_builds_the_options() {
        let options: crate::SourceOptions = crate::FollowOptions::default();
        assert!(options.endpoints.is_empty());
    }
}
