//! Output to a path that the user has named.
//!
//! A regular file is replaced atomically: a temporary file on the same disk is written, synced, and renamed. Pipes and
//! devices are written to. A link stays, and its target gets the output.

use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::failure::{self, Failure};
use crate::scratch::Scratch;

const BUFFER_BYTES: usize = 1 << 20;
/// The disk begins to write a file in parts of this size, so that little is left for the final sync.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// Linux follows as many links.
const LINKS_MAX: usize = 40;
/// The name of the temporary file in its directory.
const PARTIAL: &str = "file";

/// A file that appears only when it is complete. Dropping it before [`commit`](NewFile::commit) leaves nothing on disk.
/// A pipe or a device gets the bytes as they are written.
pub struct NewFile {
    path: PathBuf,
    out: BufWriter<File>,
    /// The bytes of the file that the disk was not asked to write yet.
    waiting: Range<u64>,
    /// The directory of the temporary file; `None` for a pipe or a device.
    scratch: Option<Scratch>,
}

impl NewFile {
    /// Creates the temporary file for `path`, or opens the pipe or device. A named pipe blocks until it has a reader.
    ///
    /// # Errors
    /// The directory is not writable, or `path` is another user's link.
    pub fn at(path: &Path) -> Result<Self, Failure> {
        NewFile::open(path).map_err(|error| cannot(path, &error))
    }

    fn open(path: &Path) -> io::Result<Self> {
        let path = follow_links(path)?;
        let (file, scratch) = if is_stream(&path) {
            (open_stream(&path)?, None)
        } else {
            let scratch = Scratch::create(directory(&path))?;
            let partial = scratch.path().join(PARTIAL);
            let file = File::options()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(partial)?;
            (file, Some(scratch))
        };
        Ok(NewFile {
            path,
            out: BufWriter::with_capacity(BUFFER_BYTES, file),
            waiting: 0..0,
            scratch,
        })
    }

    /// The temporary file, to set its owner and permissions before it appears. For a pipe or a device, it is that itself.
    pub fn as_file(&self) -> &File {
        self.out.get_ref()
    }

    /// Syncs the temporary file, renames it to the final path, and syncs the directory.
    ///
    /// # Errors
    /// Fails if writing, syncing or renaming fails. No temporary file is left behind.
    pub fn commit(mut self) -> Result<(), Failure> {
        self.finish().map_err(|error| cannot(&self.path, &error))
    }

    fn begin_writeback(&mut self) -> io::Result<()> {
        self.out.flush()?;
        // Linux begins to write the new pages, and keeps them because they are dirty. It frees the older ones that are on disk, so
        // a large file needs little of the cache. Ignore the error: the final sync writes all pages anyway.
        #[cfg(target_os = "linux")]
        {
            let (start, end) = (
                self.waiting.start.saturating_sub(4 * WRITEBACK_BYTES),
                self.waiting.end,
            );
            let _ = rustix::fs::fadvise(
                self.as_file(),
                start,
                (end - start).try_into().ok(),
                rustix::fs::Advice::DontNeed,
            );
        }
        self.waiting.start = self.waiting.end;
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.out.flush()?;
        let kind = self.as_file().metadata()?.file_type();
        if kind.is_file() || kind.is_block_device() {
            self.as_file().sync_all()?;
        }
        if let Some(scratch) = &self.scratch {
            fs::rename(scratch.path().join(PARTIAL), &self.path)?;
            File::open(directory(&self.path))?.sync_all()?;
        }
        Ok(())
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.scratch.is_some() && self.waiting.end - self.waiting.start >= WRITEBACK_BYTES {
            self.begin_writeback()?;
        }
        let written = self.out.write(bytes).map_err(|error| match error.kind() {
            // Commands end in silence at a broken pipe, which suits only `| head`.
            ErrorKind::BrokenPipe => io::Error::other("the reader has closed the pipe"),
            _ => error,
        })?;
        self.waiting.end += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Whether `path` leads to this process's standard output, as `/dev/stdout` does. A command must then print nothing else there.
pub fn is_standard_output(path: &Path) -> bool {
    let identity = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    follow_links(path).is_ok_and(|target| is_descriptor(&target))
        && rustix::fs::stat(path).map(identity) == rustix::fs::fstat(io::stdout()).map(identity)
}

/// The directory whose disk gets the output for `path`; `None` for a pipe or a device.
pub fn target_directory(path: &Path) -> Option<PathBuf> {
    let target = follow_links(path).ok().filter(|target| !is_stream(target))?;
    Some(directory(&target).to_owned())
}

/// Follows `path` for as long as it names a link. The result need not exist.
///
/// # Errors
/// A link belongs neither to this user nor to root. Its owner could point it at any file that this user may write.
pub fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        // A final slash would make the system follow the link.
        let name = path.components().as_path();
        match name.symlink_metadata() {
            Ok(link) if link.is_symlink() && !is_descriptor(name) => {
                if !has_trusted_owner(&link) {
                    return Err(io::Error::other(
                        "it leads through a link of another user; name the target itself",
                    ));
                }
                path = directory(name).join(fs::read_link(name)?);
            }
            _ => return Ok(path),
        }
    }
    Err(Errno::LOOP.into())
}

fn has_trusted_owner(file: &Metadata) -> bool {
    file.uid() == 0 || file.uid() == geteuid().as_raw()
}

/// Whether the path stands for an open file, as the `/dev/fd/63` of a shell's `>(COMMAND)` does.
fn is_descriptor(path: &Path) -> bool {
    fs::canonicalize(directory(path)).is_ok_and(|parent| {
        parent == Path::new("/dev/fd") || (parent.starts_with("/proc") && parent.ends_with("fd"))
    })
}

fn is_stream(target: &Path) -> bool {
    is_descriptor(target) || target.symlink_metadata().is_ok_and(|found| !found.is_file())
}

fn open_stream(target: &Path) -> io::Result<File> {
    const STICKY_AND_PUBLIC: u32 = 0o1002;
    if is_descriptor(target) {
        return File::options().append(true).open(target);
    }
    // Anybody can put a pipe into /tmp under the expected name, and would then read the secrets.
    let is_public = fs::metadata(directory(target))?.mode() & STICKY_AND_PUBLIC == STICKY_AND_PUBLIC;
    if is_public && !has_trusted_owner(&target.symlink_metadata()?) {
        return Err(io::Error::other(
            "it belongs to another user, in a directory that all users can write; choose another directory",
        ));
    }
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NOCTTY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(target, flags, Mode::empty())?.into())
}

fn directory(path: &Path) -> &Path {
    path.parent()
        .filter(|dir| !dir.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

fn cannot(path: &Path, error: &io::Error) -> Failure {
    Failure::error(format!("cannot write {}: {}", path.display(), failure::os(error)))
}
