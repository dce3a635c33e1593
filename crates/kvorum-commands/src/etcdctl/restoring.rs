//! What `etcdutl` and kvorum's own commands share when they read or restore a snapshot.

use std::path::Path;

use kvorum_cli::failure::{self, Failure};
use kvorum_lifecycle::restore::{Error, ErrorKind, RestoreReport};
use kvorum_wal::disk::inherit_owner;

/// The error for the source at `path`. It names the path if the source is at fault.
pub fn failure(path: &Path, error: &Error) -> Failure {
    if let Some(error) = error.read_error() {
        return Failure::error(format!("cannot read {}: {}", path.display(), failure::os(error)));
    }
    let failure = Failure::error(error.to_string());
    match error.kind() == ErrorKind::Target || error.directory().is_some() {
        true => failure,
        false => failure.context(&path.display().to_string()),
    }
}

/// Prints what the operator must know about the restored data.
pub fn print_notes(report: &RestoreReport) {
    print_in_doubt(report.in_doubt);
    report.notes.iter().for_each(|note| eprintln!("{note}"));
}

/// Warns if the data includes log entries that may not have been committed.
pub fn print_in_doubt(entries: u64) {
    match entries {
        0 => {}
        1 => eprintln!(
            "the last log entry may not have been committed; its writes are included in the restored data"
        ),
        _ => eprintln!(
            "the last {entries} log entries may not have been committed; their writes are included in the restored data"
        ),
    }
}

/// Says which clients must restart. `otherwise` names the flags with which a restore avoids that.
pub fn warn_of_reused_revisions(revision: i64, otherwise: &str) {
    eprintln!(
        "warning: the new cluster uses the revisions after {revision} again. Watchers that have seen later ones miss \
         changes without an error, and Kubernetes serves stale objects; restart all clients that watch or cache keys, \
         such as Kubernetes API servers and Patroni, or restore {otherwise}"
    );
}

/// Gives what root has restored to the owner of `dir`, or to the owner of its parent if `dir` belongs to root.
///
/// # Errors
/// The directory cannot be read, or the disk fails.
pub fn give_to_owner(dir: &Path) -> Result<(), Failure> {
    let given = match (dir.parent(), dir.file_name()) {
        // With a trailing slash, `dir` itself would stand for the target of a link.
        (Some(parent), Some(name)) if !parent.join(name).is_symlink() => {
            inherit_owner(&parent.join("."), Path::new(name))
        }
        _ => inherit_owner(dir, Path::new("")),
    };
    given.map_err(|error| {
        Failure::error(format!(
            "restored the data, but cannot set the owner of {}: {}; give it to the member's user with `chown -R`",
            dir.display(),
            failure::os(&error)
        ))
    })
}
