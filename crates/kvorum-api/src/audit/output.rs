//! The output of the audit log: a file with rotation by size, or a standard stream.
//!
//! If a tool like logrotate renames or deletes the file, the next line goes to a new file with the configured name. If
//! a write fails halfway, for example because the disk is full, the file is truncated to its size before that write.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

use super::AuditOptions;
use kvorum_options::LogOutput;

/// A destination for the lines of the audit log.
pub(super) trait Output: Send + 'static {
    /// Writes a batch of lines. On error, the whole batch counts as not written.
    fn write(&mut self, lines: &[u8]) -> io::Result<()>;
}

/// Opens an output. For a file, `options` sets the rotation limits.
pub(super) fn open(output: &LogOutput, options: &AuditOptions) -> io::Result<Box<dyn Output>> {
    // Duplicate the file descriptor instead of using `io::stdout()`. A blocked write would otherwise hold the stdout
    // lock and stall every thread that prints.
    let standard = |stream: BorrowedFd<'_>| -> io::Result<Box<dyn Output>> {
        Ok(Box::new(Stream {
            file: stream.try_clone_to_owned()?.into(),
            is_torn: false,
        }))
    };
    Ok(match output {
        LogOutput::Stdout => standard(io::stdout().as_fd())?,
        LogOutput::Stderr => standard(io::stderr().as_fd())?,
        LogOutput::File(path) => Box::new(LogFile::open(path, options)?),
    })
}

/// Writes all bytes. On failure, returns how many bytes were written, and the error.
fn write_all(mut file: &File, bytes: &[u8]) -> Result<(), (usize, io::Error)> {
    let mut written = 0;
    while written < bytes.len() {
        let result = match file.write(&bytes[written..]) {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(more) => {
                written += more;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            // Another process has made the shared descriptor non-blocking. Wait until the descriptor is writable.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let mut ready = [PollFd::new(file, PollFlags::OUT)];
                retry_on_intr(|| poll(&mut ready, None))
                    .map(drop)
                    .map_err(io::Error::from)
            }
            Err(error) => Err(error),
        };
        result.map_err(|error| (written, error))?;
    }
    Ok(())
}

/// Standard output or standard error. Each audit line takes a single `write` call, so that other log messages on the
/// same stream do not appear in the middle of the line.
struct Stream {
    file: File,
    /// Whether the last line is incomplete.
    is_torn: bool,
}

impl Output for Stream {
    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.is_torn {
            write_all(&self.file, b"\n").map_err(|(_, error)| error)?;
            self.is_torn = false;
        }
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            write_all(&self.file, line).map_err(|(written, error)| {
                self.is_torn = written > 0;
                error
            })?;
        }
        Ok(())
    }
}

/// A log file with rotation: `audit.log`, `audit.log.1` and so on. The highest suffix is the oldest file.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    /// Size at which the file is rotated; 0 disables rotation.
    bytes_max: u64,
    files_max: usize,
    is_torn: bool,
    /// Whether the last rotation failed. Suppresses repeated warnings.
    is_stuck: bool,
}

fn open_file(path: &Path) -> io::Result<File> {
    // Opens a named pipe for reading as well. A write-only open would block until the pipe has a reader.
    let is_pipe = std::fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo());
    OpenOptions::new()
        .create(true)
        .append(true)
        .read(is_pipe)
        .mode(0o600)
        .open(path)
}

impl LogFile {
    pub(super) fn open(path: &Path, options: &AuditOptions) -> io::Result<LogFile> {
        Ok(LogFile {
            path: path.to_owned(),
            file: open_file(path)?,
            bytes_max: options.file_bytes_max as u64,
            files_max: options.files_max,
            is_torn: false,
            is_stuck: false,
        })
    }

    fn numbered(&self, number: usize) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{number}"));
        name.into()
    }

    /// Renames `audit.log` to `audit.log.1`, `audit.log.1` to `audit.log.2` and so on, then opens a new file.
    ///
    /// If an interrupted rotation left a gap in the numbers, the files above the gap keep their names. If all
    /// `files_max` numbers are in use, the oldest file is overwritten.
    fn rotate(&mut self) -> io::Result<()> {
        let is_free = |number: &usize| std::fs::symlink_metadata(self.numbered(*number)).is_err();
        let last = (1..self.files_max).find(is_free).unwrap_or(self.files_max);
        for number in (1..last).rev() {
            std::fs::rename(self.numbered(number), self.numbered(number + 1))?;
        }
        std::fs::rename(&self.path, self.numbered(1))?;
        self.file = open_file(&self.path)?;
        Ok(())
    }

    /// Reopens or rotates the file if necessary before a write of `bytes` bytes. Returns the file's metadata.
    fn prepare(&mut self, bytes: u64) -> io::Result<Metadata> {
        let is_same = |a: &Metadata, b: &Metadata| (a.dev(), a.ino()) == (b.dev(), b.ino());
        let mut own = self.file.metadata()?;
        if !std::fs::metadata(&self.path).is_ok_and(|named| is_same(&named, &own)) {
            self.file = open_file(&self.path)?;
            self.is_torn = false;
            own = self.file.metadata()?;
        }
        let is_full = self.bytes_max > 0 && own.len() > 0 && own.len() + bytes > self.bytes_max;
        if own.is_file() && is_full {
            let rotated = self.rotate();
            if let Err(error) = &rotated
                && !self.is_stuck
            {
                let path = self.path.display();
                tracing::warn!(
                    "cannot rotate the audit log {path}: {error}; the file grows until a rotation succeeds"
                );
            }
            self.is_stuck = rotated.is_err();
            own = self.file.metadata()?;
        }
        Ok(own)
    }
}

impl Output for LogFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let before = self.prepare(lines.len() as u64)?;
        if self.is_torn {
            write_all(&self.file, b"\n").map_err(|(_, error)| error)?;
            self.is_torn = false;
        }
        write_all(&self.file, lines).map_err(|(written, error)| {
            let is_cut = before.is_file() && self.file.set_len(before.len()).is_ok();
            self.is_torn = written > 0 && !is_cut;
            error
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    struct Fixture {
        dir: tempfile::TempDir,
        log: LogFile,
    }

    /// A log that is rotated at 10 bytes and keeps up to three rotated files.
    fn fixture() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let options = AuditOptions {
            file_bytes_max: 10,
            files_max: 3,
            ..AuditOptions::default()
        };
        let log = LogFile::open(&dir.path().join("audit.log"), &options).unwrap();
        Fixture { dir, log }
    }

    impl Fixture {
        fn write(&mut self, lines: &str) {
            self.log.write(lines.as_bytes()).unwrap();
        }

        /// Names and contents of all files, in the order of the names.
        fn files(&self) -> Vec<(String, String)> {
            let entries = std::fs::read_dir(self.dir.path()).unwrap();
            let mut files: Vec<_> = entries
                .map(|entry| {
                    let entry = entry.unwrap();
                    let name = entry.file_name().into_string().unwrap();
                    (name, std::fs::read_to_string(entry.path()).unwrap())
                })
                .collect();
            files.sort();
            files
        }

        #[track_caller]
        fn has(&self, expected: &[(&str, &str)]) {
            let files = self.files();
            let files: Vec<_> = files.iter().map(|(name, text)| (&name[..], &text[..])).collect();
            assert_eq!(files, expected);
        }
    }

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_one_goes() {
        let mut fixture = fixture();
        fixture.write("1234\n");
        fixture.write("5678\n");
        fixture.has(&[("audit.log", "1234\n5678\n")]);
        fixture.write("a\n");
        fixture.has(&[("audit.log", "a\n"), ("audit.log.1", "1234\n5678\n")]);
        // A batch is never split across files, even if it exceeds the size limit.
        fixture.write("0123456789abc\n");
        for line in ["b23456789\n", "c23456789\n"] {
            fixture.write(line);
        }
        fixture.has(&[
            ("audit.log", "c23456789\n"),
            ("audit.log.1", "b23456789\n"),
            ("audit.log.2", "0123456789abc\n"),
            ("audit.log.3", "a\n"),
        ]);
        for entry in std::fs::read_dir(fixture.dir.path()).unwrap() {
            let mode = entry.unwrap().metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }

    #[test]
    fn an_interrupted_rotation_costs_no_file() {
        let mut fixture = fixture();
        for (name, text) in [("audit.log.1", "new"), ("audit.log.3", "old")] {
            std::fs::write(fixture.dir.path().join(name), text).unwrap();
        }
        fixture.write("123456789\n");
        fixture.write("a\n");
        fixture.has(&[
            ("audit.log", "a\n"),
            ("audit.log.1", "123456789\n"),
            ("audit.log.2", "new"),
            ("audit.log.3", "old"),
        ]);
    }

    #[test]
    fn a_file_that_was_renamed_or_emptied_is_followed() {
        let mut fixture = fixture();
        let path = fixture.dir.path().join("audit.log");
        fixture.write("a\n");
        std::fs::rename(&path, fixture.dir.path().join("moved")).unwrap();
        fixture.write("b\n");
        fixture.has(&[("audit.log", "b\n"), ("moved", "a\n")]);
        // Truncate the file, as logrotate's `copytruncate` does.
        File::create(&path).unwrap();
        fixture.write("c\n");
        fixture.has(&[("audit.log", "c\n"), ("moved", "a\n")]);
        std::fs::remove_file(&path).unwrap();
        fixture.write("d\n");
        fixture.has(&[("audit.log", "d\n"), ("moved", "a\n")]);
    }

    #[test]
    fn a_full_disk_is_an_error_and_nothing_is_rotated() {
        let mut log = LogFile::open(Path::new("/dev/full"), &AuditOptions::default()).unwrap();
        let error = log.write(b"a\n").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
