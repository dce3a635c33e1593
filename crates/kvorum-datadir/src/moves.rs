//! Durable moves of files. Any directory may be a mount point, so a member's log and store stay on their disks.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_wal::disk::{replace_file_durably, sync_parent};
use kvorum_wal::{Disk, RealDisk};

use super::aside::is_aside;
use super::placement::is_stage;

/// None if the directory is missing.
pub fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The entries whose names `is_wanted` accepts.
pub fn entries_named(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = entries(dir)?;
    found.retain(|entry| is_wanted(&entry.file_name().unwrap_or_default().to_string_lossy()));
    Ok(found)
}

/// Creates a private directory with its missing parents.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir
        .ancestors()
        .take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists())
        .collect();
    RealDisk.create_dir(dir)?;
    missing
        .into_iter()
        .try_for_each(|dir| sync_parent(&RealDisk, dir))
}

/// Removes a file, if it exists.
pub fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(&RealDisk, path)),
    }
}

/// Removes a file, or a directory with its entries, if it exists.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        return remove_file(path);
    }
    fs::remove_dir_all(path)?;
    sync_parent(&RealDisk, path)
}

/// Removes a directory, unless it has entries or is a mount point.
pub fn remove_if_empty(dir: &Path) -> io::Result<()> {
    fs::remove_dir(dir).map_or(Ok(()), |()| sync_parent(&RealDisk, dir))
}

/// Never replaces `to`.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let moved = match to.symlink_metadata().is_ok() {
        true => Err(ErrorKind::AlreadyExists.into()),
        false => fs::rename(from, to),
    };
    moved.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot move {} to {}: {error}", from.display(), to.display()),
        )
    })?;
    sync_parent(&RealDisk, to)?;
    sync_parent(&RealDisk, from)
}

/// Moves a small file, also to another mount. A crash may then leave it in both places, and a second call completes the move.
pub(crate) fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    match rename(from, to) {
        Err(error) if crosses_mount(&error) => replace_file_durably(&RealDisk, to, &fs::read(from)?)?,
        Err(error) if error.kind() == ErrorKind::AlreadyExists && fs::read(from)? == fs::read(to)? => {
            sync_parent(&RealDisk, to)?
        }
        moved => return moved,
    }
    remove_file(from)
}

/// Like [`move_into`], with [`move_file`].
pub fn move_files_into(files: &[PathBuf], dir: &Path) -> io::Result<()> {
    // Across mounts, `NAME` is written through `NAME.tmp`, so it must precede a file of that name.
    let mut files = files.to_vec();
    files.sort();
    files.iter().try_for_each(|file| {
        create_dir(dir)?;
        move_file(file, &dir.join(file.file_name().unwrap_or_default()))
    })
}

/// Whether a move has failed because of a mount point. Device numbers do not tell that in advance: a bind mount keeps them.
pub fn crosses_mount(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::ResourceBusy)
}

/// Moves entries into `dir`, which is created for the first one.
pub fn move_into(entries: &[PathBuf], dir: &Path) -> io::Result<()> {
    entries.iter().try_for_each(|entry| {
        create_dir(dir)?;
        rename(entry, &dir.join(entry.file_name().unwrap_or_default()))
    })
}

/// Moves entries of one directory into `dir`, or into `nearby` if `dir` is on another mount.
pub fn move_into_or(entries: &[PathBuf], dir: &Path, nearby: &Path) -> io::Result<()> {
    match move_into(entries, dir) {
        Err(error) if crosses_mount(&error) => {
            remove_if_empty(dir)?;
            move_into(entries, nearby)
        }
        moved => moved,
    }
}

/// Whether this entry in the directory of a log or a store is no part of it.
pub fn is_left_out(entry: &Path) -> bool {
    is_aside(entry) || is_stage(entry) || entry.ends_with("lost+found")
}

/// Copies a directory to a new one, durably, without what is set aside in it.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if is_left_out(&from) {
            continue;
        }
        match fs::metadata(&from)?.is_dir() {
            true => copy(&from, &to)?,
            false => fs::copy(&from, &to).and_then(|_| fs::File::open(&to)?.sync_all())?,
        }
    }
    RealDisk.sync_dir(to)
}
