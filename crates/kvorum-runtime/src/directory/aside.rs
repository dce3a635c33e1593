//! Sets a member's data aside, because it may be the only copy. The result is a source for `kvorum restore`.
//!
//! ```text
//! set-aside-N/identity     `identity.moving` until all files have moved
//! set-aside-N/log, store   the directories; or links to `set-aside-*` inside them, if they may be on other disks
//! ```
//!
//! Files are only renamed, and never over others. The identity moves first, so that no member starts on a part of its files. After
//! a crash, the next start moves the rest.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_options::MemberOptions;
use kvorum_wal::disk::{Disk, RealDisk, sync_parent};

use super::placement::{log_dir, store_dir};

const PREFIX: &str = "set-aside-";
const MOVING: &str = "identity.moving";

/// Whether this entry of a directory is data that was set aside.
pub(crate) fn is_aside(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(PREFIX.as_bytes())
}

/// What is set aside in `dir`.
pub(crate) fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|entry| is_aside(entry))
        .collect();
    found.sort();
    found
}

/// Moves identity, log and store out of the way of a new member. Returns where they are. The caller has the lock.
pub(crate) fn set_aside(options: &MemberOptions) -> io::Result<PathBuf> {
    let dir = &options.data_dir;
    let aside = unused(dir)?;
    rename(&dir.join("identity"), &aside.join(MOVING))?;
    move_parts(options, &aside)?;
    Ok(aside)
}

/// Completes a [`set_aside`] that a crash has interrupted. Returns whether there was one.
pub(super) fn resume(options: &MemberOptions) -> io::Result<bool> {
    let dir = &options.data_dir;
    match list(dir).iter().find(|aside| aside.join(MOVING).exists()) {
        Some(aside) if !dir.join("identity").exists() => move_parts(options, aside).map(|()| true),
        _ => Ok(false),
    }
}

/// Deletes what [`set_aside`] has just returned.
pub(crate) fn delete(aside: &Path) -> io::Result<()> {
    for part in ["log", "store"] {
        if let Ok(elsewhere) = fs::read_link(aside.join(part)) {
            fs::remove_dir_all(aside.join(elsewhere))?;
        }
    }
    fs::remove_dir_all(aside)
}

/// Creates the next `set-aside-N` in `dir`.
fn unused(dir: &Path) -> io::Result<PathBuf> {
    let taken = list(dir);
    let mut names = (1..=taken.len() + 1).map(|number| dir.join(format!("{PREFIX}{number}")));
    let aside = names
        .find(|name| !taken.contains(name))
        .expect("there is one more name than entries");
    RealDisk.create_dir(&aside)?;
    RealDisk.sync_dir(dir)?;
    Ok(aside)
}

fn move_parts(options: &MemberOptions, aside: &Path) -> io::Result<()> {
    move_part(options, &log_dir(options), &aside.join("log"), |name| {
        let is_segment = name
            .strip_suffix(".log")
            .is_some_and(|number| u64::from_str_radix(number, 16).is_ok());
        is_segment || name.starts_with("spare-") || ["vote", "vote.tmp"].contains(&name)
    })?;
    move_part(options, &store_dir(options), &aside.join("store"), |name| {
        ["CURRENT", "g-", "damaged-", "placeholder"]
            .iter()
            .any(|own| name.starts_with(own))
    })?;
    for name in ["vote", "vote.tmp", super::yielded::FILE] {
        let file = options.data_dir.join(name);
        if file.exists() {
            rename(&file, &aside.join(name))?;
        }
    }
    rename(&aside.join(MOVING), &aside.join("identity"))
}

/// Makes the files of the directory `from` appear at `to`. If the directory has to stay, `is_own` selects them by name.
fn move_part(options: &MemberOptions, from: &Path, to: &Path, is_own: fn(&str) -> bool) -> io::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    if to.symlink_metadata().is_err() {
        let mut configured = options.log_dir.iter().chain(&options.store_dir);
        if !from.is_symlink() && !configured.any(|dir| dir.starts_with(from)) {
            match rename(from, to) {
                // It is a mount point.
                Err(error) if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices) => {
                }
                moved => return moved,
            }
        }
        let inside = unused(from)?;
        // A relative link still works if the volume is mounted elsewhere for a restore.
        let target = match inside.strip_prefix(&options.data_dir) {
            Ok(below) => Path::new("..").join(below),
            Err(_) => std::path::absolute(&inside)?,
        };
        std::os::unix::fs::symlink(target, to)?;
        sync_parent(&RealDisk, to)?;
    }
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_name().to_str().is_some_and(is_own) {
            rename(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if to.symlink_metadata().is_ok() {
        return Err(io::Error::other(format!("{} exists already", to.display())));
    }
    fs::rename(from, to)?;
    sync_parent(&RealDisk, to)?;
    sync_parent(&RealDisk, from)
}
