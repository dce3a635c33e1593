//! Sets a member's data aside, because it may be the only copy. The result is a source for `kvorum restore`.
//!
//! ```text
//! set-aside-N/identity     `identity.moving` until all files have moved
//! set-aside-N/log, store   the directories; or links to `set-aside-*` inside them, if they are on other mounts
//! ```
//!
//! Files are only renamed, and never over others. The identity moves first, so that no member starts on a part of its files. After
//! a crash, the next start moves the rest. `unswap` moves the same parts under a journal of its own.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_options::MemberOptions;
use kvorum_wal::disk::{RealDisk, sync_parent};

use super::moves::{create_dir, crosses_mount, entries, move_into, remove_if_empty, rename};
use super::places::{Part, Places};
use super::table::{Fate, SET_ASIDE};

const MOVING: &str = "identity.moving";

/// Whether this entry of a directory is data that was set aside.
pub(crate) fn is_aside(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(SET_ASIDE.as_bytes())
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

/// Where [`set_aside`] will put the data.
pub(crate) fn next_place(data_dir: &Path) -> PathBuf {
    unused(data_dir, SET_ASIDE)
}

/// Moves identity, log and store out of the way of a new member. Returns where they are. The caller has the lock.
pub(crate) fn set_aside(options: &MemberOptions) -> io::Result<PathBuf> {
    let dir = &options.data_dir;
    let aside = next_place(dir);
    create_dir(&aside)?;
    rename(&dir.join("identity"), &aside.join(MOVING))?;
    move_parts(&Places::of(options), &aside)?;
    Ok(aside)
}

/// Completes a [`set_aside`] that a crash has interrupted. Returns whether there was one.
pub(super) fn resume(options: &MemberOptions) -> io::Result<bool> {
    let dir = &options.data_dir;
    match list(dir).iter().find(|aside| aside.join(MOVING).exists()) {
        Some(aside) if !dir.join("identity").exists() => {
            move_parts(&Places::of(options), aside).map(|()| true)
        }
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

fn move_parts(places: &Places, aside: &Path) -> io::Result<()> {
    let had_store = places.dir(Part::Store).is_dir();
    places.move_state(aside)?;
    // A restore rebuilds an empty store from the log, but takes a missing one for a disk that is elsewhere.
    let store = aside.join(Part::Store.name());
    if had_store && store.symlink_metadata().is_err() {
        create_dir(&store)?;
    }
    rename(&aside.join(MOVING), &aside.join("identity"))
}

/// The first path in `dir`, of `stem` and a number, that does not exist.
pub(crate) fn unused(dir: &Path, stem: &str) -> PathBuf {
    let mut paths = (1..=u32::MAX).map(|number| dir.join(format!("{stem}{number}")));
    paths
        .find(|path| path.symlink_metadata().is_err())
        .expect("no directory has that many entries")
}

impl Places {
    /// Moves everything but the identity to `aside`. A second call completes an interrupted one.
    pub(crate) fn move_state(&self, aside: &Path) -> io::Result<()> {
        self.move_part(Part::Log, aside)?;
        self.move_part(Part::Store, aside)?;
        let beside = self.small_files(Fate::Moves)?;
        move_into(&beside, aside)
    }

    /// Makes the files of `part` appear in `aside`, which is created if there is anything to move.
    pub(crate) fn move_part(&self, part: Part, aside: &Path) -> io::Result<()> {
        let from = self.dir(part);
        let to = aside.join(part.name());
        let must_stay = from.is_symlink()
            || self
                .log
                .iter()
                .chain(&self.store)
                .any(|dir| dir.starts_with(&from));
        if !must_stay && to.symlink_metadata().is_err() {
            if entries(&from)?.is_empty() {
                return remove_if_empty(&from);
            }
            create_dir(aside)?;
            match rename(&from, &to) {
                Err(error) if crosses_mount(&error) => {}
                moved => return moved,
            }
        }
        // The files leave a directory that stays, if they can: etcd clears its `--wal-dir` when it begins a new log.
        let files = self.files(part)?;
        match move_into(&files, &to) {
            Err(error) if crosses_mount(&error) => {
                remove_if_empty(&to)?;
                self.link_into(&from, &to)?;
                move_into(&files, &to)
            }
            moved => moved,
        }
    }

    /// Makes `link` lead to a new directory in `dir`.
    fn link_into(&self, dir: &Path, link: &Path) -> io::Result<()> {
        let inside = unused(dir, SET_ASIDE);
        create_dir(&inside)?;
        // A relative link still works if the volume is mounted elsewhere for a restore.
        let target = match inside.strip_prefix(&self.data) {
            Ok(below) => Path::new("..").join(below),
            Err(_) => std::path::absolute(&inside)?,
        };
        std::os::unix::fs::symlink(target, link)?;
        sync_parent(&RealDisk, link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_store_is_set_aside_as_an_empty_one() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        fs::create_dir(dir.path().join("store"))?;
        fs::write(dir.path().join("identity"), "")?;
        let mut options = MemberOptions::default();
        options.data_dir = dir.path().to_owned();
        assert!(set_aside(&options)?.join("store").is_dir());
        Ok(())
    }

    #[test]
    fn shared_directory_keeps_other_files_and_a_second_move_changes_nothing() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let data = dir.path();
        for part in ["wal", "store"] {
            fs::create_dir(data.join(part))?;
        }
        for file in ["wal/0-0.wal", "wal/0000000000000001.log", "store/CURRENT", "vote"] {
            fs::write(data.join(file), "")?;
        }
        let places = Places {
            log: Some(data.join("wal")),
            ..Places::at(data)
        };
        let aside = unused(data, SET_ASIDE);
        for _ in 0..2 {
            places.move_state(&aside)?;
            assert_eq!(entries(&data.join("wal"))?, [data.join("wal/0-0.wal")]);
            for file in ["log/0000000000000001.log", "store/CURRENT", "vote"] {
                assert!(aside.join(file).exists(), "{file}");
            }
        }
        Ok(())
    }
}
