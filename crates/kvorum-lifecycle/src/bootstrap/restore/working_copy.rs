//! A temporary copy of a member's log and store, in which the log can be applied without changing the original.
//!
//! A store never changes its tables and value files, so the copy only links them. Nothing is synced, because the copy does not
//! outlast its command.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use kvorum_datadir::moves::is_left_out;

/// The directories of a store whose files are immutable.
const IMMUTABLE: [&str; 2] = ["tables", "values"];

/// Makes the new directory `to` a working copy of the log or the store in `from`.
pub(super) fn create(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let original = entry.path();
        let copy = to.join(entry.file_name());
        if is_left_out(&original) {
            continue;
        }
        if original.metadata()?.is_dir() {
            create(&original, &copy)?;
        } else if is_spare(&original) {
            // A spare segment has no entries, but the number of spares helps to detect a truncated log.
            File::create(&copy)?;
        } else if !IMMUTABLE.iter().any(|name| to.ends_with(name)) || link(&original, &copy).is_err() {
            fs::copy(&original, &copy)?;
        }
    }
    Ok(())
}

/// The space that a working copy of this log takes once it is open.
pub(crate) fn log_bytes(log: &Path) -> u64 {
    // The copy itself reports a file that cannot be read.
    let entries = fs::read_dir(log)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let copied = entries.filter(|path| !is_spare(path)).flat_map(fs::metadata);
    copied.map(|file| file.len()).sum::<u64>() + kvorum_wal::Options::default().segment_bytes
}

fn is_spare(file: &Path) -> bool {
    file.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"spare-"))
}

/// A hard link outlasts a merge in a running member, and a symbolic link reaches another disk.
fn link(original: &Path, copy: &Path) -> io::Result<()> {
    let original = original.canonicalize()?;
    fs::hard_link(&original, copy).or_else(|_| symlink(&original, copy))
}
