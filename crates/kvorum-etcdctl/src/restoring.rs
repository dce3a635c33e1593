//! The messages about a snapshot that is read or restored. kvorum's own commands print the same.

use std::path::Path;

use kvorum_cli::failure::{self, Failure};
use kvorum_runtime::restore::{Error, ErrorKind, RestoreReport};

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
