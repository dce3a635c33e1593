//! Gives the files that root has created in a service's directory to that service.
//!
//! The service can change its directory meanwhile, and must not gain any other file of root that way. So each entry is
//! opened relative to its open parent, symbolic links are not followed, and files with a second name are skipped.

// Owners exist only on a real disk, so this module opens files itself.
#![allow(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, openat};
use rustix::io::Errno;

const ROOT: u32 = 0;

/// Gives entries that root owns the user and group of their directory, durably. That covers each component of
/// `relative` in `dir`, and everything below the last one. An empty `relative` stands for all entries of `dir`.
///
/// Does nothing unless the process runs as root and may change owners.
///
/// # Errors
/// A directory cannot be read, or the disk fails.
pub fn inherit_owner(dir: &Path, relative: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let mut reached = File::open(dir)?;
    for name in relative {
        match inherit(&reached, name)? {
            Some(directory) => reached = directory,
            None => return Ok(()),
        }
    }
    inherit_below(&reached)
}

fn inherit_below(dir: &File) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        if let Some(directory) = inherit(dir, OsStr::from_bytes(entry.file_name().to_bytes()))? {
            inherit_below(&directory)?;
        }
    }
    Ok(())
}

/// Handles one entry of `parent`, and returns it if it is a directory.
fn inherit(parent: &File, name: &OsStr) -> io::Result<Option<File>> {
    if matches!(name.to_str(), Some("/" | "." | ".." | "lost+found")) {
        return Ok(None);
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let entry = match openat(parent, name, flags, Mode::empty()) {
        // The entry was deleted, belongs to another user, or is a link or a socket.
        Err(Errno::NOENT | Errno::ACCESS | Errno::LOOP | Errno::NXIO) => return Ok(None),
        opened => File::from(opened?),
    };

    let found = entry.metadata()?;
    let wanted = parent.metadata()?;
    let is_only_here = found.is_dir() || (found.is_file() && found.nlink() == 1);
    if found.uid() == ROOT && wanted.uid() != ROOT && is_only_here {
        match fchown(&entry, Some(wanted.uid()), Some(wanted.gid())) {
            // In a container, root may lack the capability, or the user may have no ID.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::InvalidInput
                ) => {}
            changed => changed.and_then(|()| entry.sync_all())?,
        }
    }
    Ok(found.is_dir().then_some(entry))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    const SERVICE: u32 = 991;

    #[test]
    fn service_gets_the_files_in_its_directory_but_no_linked_ones() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let at = |name: &str| top.path().join(name);
        let owner = |name: &str| fs::metadata(at(name)).map(|found| found.uid());
        fs::create_dir_all(at("data/log"))?;
        fs::create_dir(at("data/lost+found"))?;
        if chown(at("data"), Some(SERVICE), Some(SERVICE)).is_err() {
            kvorum_testkit::skip("only root can change owners");
            return Ok(());
        }
        for name in ["data/log/1", "data/log/2", "soft", "hard"] {
            fs::write(at(name), "")?;
        }
        symlink(at("soft"), at("data/soft"))?;
        fs::hard_link(at("hard"), at("data/hard"))?;

        inherit_owner(&at("data"), Path::new("log/1"))?;
        assert_eq!(owner("data/log")?, SERVICE);
        assert_eq!(owner("data/log/1")?, SERVICE);
        assert_eq!(owner("data/log/2")?, ROOT);

        inherit_owner(&at("data"), Path::new(""))?;
        assert_eq!(owner("data/log/2")?, SERVICE);
        for name in ["", "soft", "hard", "data/lost+found"] {
            assert_eq!(owner(name)?, ROOT, "{name}");
        }
        Ok(())
    }
}
