//! Checks that a member keeps its data in the directory that the user has named.

use std::path::Path;

use kvorum_cli::failure::Failure;
use kvorum_datadir::places::Places;

use super::{Configuration, Origin};

/// Whether `dir` has the data of a member.
pub(super) fn has_member(dir: &Path) -> bool {
    Places::at(dir).has_identity()
}

/// `default_of_id` is the directory that raft-kv-store's `--id` selects if no setting names another one.
///
/// # Errors
/// The named directory would stay unused, or the member would leave its data behind.
pub(super) fn check(config: &Configuration, default_of_id: Option<&Path>) -> Result<(), Failure> {
    let origins = &config.origins.by_key;
    let Some(named) = origins
        .get("data-dir")
        .filter(|origin| !matches!(origin, Origin::Family(_)))
    else {
        return Ok(());
    };
    if let Some(in_memory) = origins.get("in-memory").filter(|_| config.settings.in_memory) {
        return Err(Failure::usage(format!(
            "{named} names a data directory, but {in_memory} deletes the data at exit; remove one of them"
        )));
    }
    // Up to version 0.7.0, `--id` overrode the directory in a variable or a file.
    let dir = &config.settings.serve.data_dir;
    match default_of_id {
        Some(former) if has_member(former) && !has_member(dir) => Err(Failure::usage(format!(
            "{named} names the data directory {}, but this member's data is in {}; move the data there, or delete it to \
             start without it",
            dir.display(),
            former.display()
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::settings::config::{Origins, ServeSettings};

    #[test]
    fn member_does_not_leave_its_data_in_the_default_directory_of_its_id() {
        let [former, named] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let mut config = Configuration {
            settings: ServeSettings::default(),
            warnings: Vec::new(),
            notes: Vec::new(),
            origins: Origins::default(),
        };
        config.settings.serve.data_dir = named.path().to_owned();
        let origin = Origin::Environment("KVORUM_DATA_DIR".to_owned());
        config.origins.by_key.insert("data-dir", origin);
        let checked = || check(&config, Some(former.path()));

        checked().unwrap();
        std::fs::write(former.path().join("identity"), "").unwrap();
        assert!(checked().unwrap_err().to_string().contains("move the data"));
        std::fs::write(named.path().join("identity"), "").unwrap();
        checked().unwrap();
    }
}
