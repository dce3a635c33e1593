//! Removes replaced files a piece at a time.
//!
//! A file system frees all blocks of a file at once, and may have the disk discard them. The log's syncs wait behind that: after a
//! merge, for hundreds of megabytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use super::host::Host;

/// What is freed between two pauses.
const PIECE_BYTES: u64 = 2 << 20;
const PAUSE: Duration = Duration::from_millis(4);
/// How long a removal waits in all for views to end. A view that is open for longer frees its files at once.
const PATIENCE: Duration = Duration::from_millis(500);

/// Removes the files of one merge, or of one collection of values.
pub(super) struct Removal<'a, F> {
    host: &'a dyn Host,
    is_time: F,
    patience: Duration,
}

impl<'a, F: Fn() -> bool> Removal<'a, F> {
    /// It is slow only for as long as there `is_time`.
    pub(super) fn new(host: &'a dyn Host, is_time: F) -> Self {
        Removal {
            host,
            is_time,
            patience: PATIENCE,
        }
    }

    /// Drops `holder`, whose last copy removes the file at `path`.
    pub(super) fn remove(&mut self, path: &Path, holder: impl Sized) {
        // An open file keeps its blocks when it loses its name.
        let is_large = path.metadata().is_ok_and(|file| file.len() > PIECE_BYTES);
        let file = is_large.then(|| File::options().write(true).open(path));
        drop(holder);
        if let Some(Ok(file)) = file {
            // After an error, closing the file frees the rest.
            let _ = self.shrink(&file);
        }
    }

    fn shrink(&mut self, file: &File) -> io::Result<()> {
        let mut bytes = file.metadata()?.len();
        while bytes > 0 && (self.is_time)() {
            // A file with a name has a reader, or somebody keeps a hard link to it.
            if file.metadata()?.nlink() == 0 {
                bytes = bytes.saturating_sub(PIECE_BYTES);
                file.set_len(bytes)?;
            } else if let Some(left) = self.patience.checked_sub(PAUSE) {
                self.patience = left;
            } else {
                break;
            }
            self.host.sleep(PAUSE);
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::cell::RefCell;
    use std::fs;

    use tempfile::NamedTempFile;

    use super::*;
    use crate::lsm::host::System;

    const BYTES: u64 = 2 * PIECE_BYTES + 5;

    /// The lengths that another reader of a file sees before each piece, and at the end.
    fn lengths(before: impl FnOnce(&Path), pieces_max: usize) -> Vec<u64> {
        let dir = tempfile::tempdir().unwrap();
        let (reader, holder) = NamedTempFile::new_in(&dir).unwrap().into_parts();
        reader.set_len(BYTES).unwrap();
        let (path, seen) = (holder.to_path_buf(), RefCell::new(Vec::new()));
        before(&path);
        let look = || {
            seen.borrow_mut().push(reader.metadata().unwrap().len());
            seen.borrow().len() <= pieces_max
        };
        Removal::new(&System, look).remove(&path, holder);
        assert!(!path.exists());
        look();
        seen.into_inner()
    }

    #[test]
    fn a_file_is_freed_in_pieces_while_there_is_time() {
        assert_eq!(lengths(|_| (), usize::MAX), [BYTES, PIECE_BYTES + 5, 5, 0]);
        assert_eq!(lengths(|_| (), 1), [BYTES, PIECE_BYTES + 5, PIECE_BYTES + 5]);
    }

    #[test]
    fn a_file_that_keeps_a_name_stays_whole() {
        let link = |path: &Path| fs::hard_link(path, path.with_file_name("backup")).unwrap();
        assert!(lengths(link, usize::MAX).iter().all(|length| *length == BYTES));
    }
}
