//! Temporary directories that do not pile up, however a command ends.
//!
//! A command holds the lock of a file in its directory, which the system releases even after `kill -9`. The next command
//! that needs a directory in the same place removes those that nobody has locked.

use std::fs::{self, DirEntry, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::process::geteuid;
use tempfile::TempDir;

use crate::failure::{self, Failure};

const PREFIX: &str = ".kvorum-partial-";
const LOCK: &str = "in-use";
const ATTEMPTS_MAX: usize = 16;

/// A private directory, which is removed when this is dropped.
pub struct Scratch {
    // This is dropped first, because NFS cannot remove a directory with an open file.
    _lock: File,
    directory: TempDir,
}

impl Scratch {
    /// Creates a directory in `place`, and removes those that interrupted commands of this user have left there.
    ///
    /// # Errors
    /// `place` is not writable.
    pub fn within(place: &Path) -> Result<Self, Failure> {
        Scratch::create(place).map_err(|error| {
            Failure::error(format!(
                "cannot write to {}: {}",
                place.display(),
                failure::os(&error)
            ))
        })
    }

    /// Like [`Scratch::within`], for a caller that words the error itself.
    ///
    /// # Errors
    /// `place` is not writable.
    pub fn create(place: &Path) -> io::Result<Self> {
        for entry in fs::read_dir(place).into_iter().flatten().flatten() {
            // A directory that is in use, or cannot be removed, does not hinder this command.
            let _ = remove_if_abandoned(&entry);
        }

        // Until a new directory is locked, another command can take it for an abandoned one.
        for _ in 0..ATTEMPTS_MAX {
            let directory = tempfile::Builder::new()
                .prefix(PREFIX)
                .permissions(Permissions::from_mode(0o700))
                .tempdir_in(place)?;
            let lock_path = directory.path().join(LOCK);
            let lock = match File::create_new(&lock_path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                created => created?,
            };
            // On a file system without locks, other commands get no lock either, and remove nothing.
            let _ = lock.lock();
            if lock_path.exists() {
                return Ok(Scratch {
                    _lock: lock,
                    directory,
                });
            }
        }
        Err(io::Error::other(
            "another process keeps removing the temporary directory",
        ))
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

fn remove_if_abandoned(entry: &DirEntry) -> io::Result<()> {
    let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == geteuid().as_raw();
    if !entry
        .file_name()
        .as_encoded_bytes()
        .starts_with(PREFIX.as_bytes())
        || !is_own(entry.metadata()?)
    {
        return Ok(());
    }
    match File::options().write(true).open(entry.path().join(LOCK)) {
        Ok(lock) => {
            lock.try_lock()?;
            fs::remove_dir_all(entry.path())
        }
        // Its command has not got as far as the lock, so it is empty.
        Err(_) => fs::remove_dir(entry.path()),
    }
}
