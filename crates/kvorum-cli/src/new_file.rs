//! Atomic creation of a file: a temporary file in the same directory is written, synced, and renamed.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::failure::{self, Failure};

const BUFFER_BYTES: usize = 1 << 20;

/// A file that appears only when it is complete. Dropping it before [`commit`](NewFile::commit) leaves nothing on disk.
pub struct NewFile {
    path: PathBuf,
    partial: BufWriter<NamedTempFile>,
}

impl NewFile {
    /// Creates the temporary file for `path`.
    ///
    /// # Errors
    /// The directory is not writable.
    pub fn at(path: &Path) -> Result<Self, Failure> {
        let partial = tempfile::Builder::new()
            .prefix(".kvorum-")
            .tempfile_in(directory(path))
            .map_err(|error| cannot(path, &error))?;
        Ok(NewFile {
            path: path.to_owned(),
            partial: BufWriter::with_capacity(BUFFER_BYTES, partial),
        })
    }

    /// The temporary file, to set its owner and permissions before it appears.
    pub fn as_file(&self) -> &File {
        self.partial.get_ref().as_file()
    }

    /// Syncs the temporary file, renames it to the final path, and syncs the directory.
    ///
    /// # Errors
    /// Fails if writing, syncing or renaming fails. No temporary file is left behind.
    pub fn commit(self) -> Result<(), Failure> {
        let path = &self.path;
        let partial = self.partial.into_inner().map_err(io::IntoInnerError::into_error);
        let partial = partial.map_err(|error| cannot(path, &error))?;
        let renamed = || {
            partial.as_file().sync_all()?;
            partial.persist(path).map_err(|error| error.error)?;
            File::open(directory(path))?.sync_all()
        };
        renamed().map_err(|error| cannot(path, &error))
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.partial.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.partial.flush()
    }
}

fn directory(path: &Path) -> &Path {
    path.parent()
        .filter(|dir| !dir.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

fn cannot(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot write {}: {}", path.display(), failure::os(error)))
}
