//! Sets a member's data aside, because it may be the only copy. The result is a source for `kvorum restore`.
//!
//! ```text
//! set-aside-N/identity     `identity.moving` until all files have moved; `identity.leaving` if they come from `member`
//! set-aside-N/log, store   the directories; or links to `set-aside-*` inside them, if they are on other mounts
//! ```
//!
//! Log and store are only renamed, and never over others. The identity moves first, so that no member starts on a part of its files. After
//! a crash, the next start moves the rest. `unswap` moves the same parts under a journal of its own.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_wal::disk::{RealDisk, sync_parent};

use super::claim::Claim;
use super::create::choose_root;
use super::fence;
use super::moves::{
    create_dir, crosses_mount, entries, entries_named, is_left_out, move_file, move_files_into, move_into,
    remove_file, remove_if_empty, rename,
};
use super::places::{Layout, Part, Places};
use super::table::{Fate, IDENTITY, SET_ASIDE};

/// Whether this entry of a directory is data that was set aside.
pub fn is_aside(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(SET_ASIDE.as_bytes())
}

/// What is set aside in `dir`.
pub fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|entry| is_aside(entry))
        .collect();
    found.sort();
    found
}

/// The next place for data in `dir`. An attempt that was interrupted before its commit does not use a place up.
pub fn next_place(dir: &Path) -> PathBuf {
    let mut places = (1..=u32::MAX).map(|number| dir.join(format!("{SET_ASIDE}{number}")));
    places
        .find(|place| is_vacant(place))
        .expect("no directory has that many entries")
}

/// Across mounts, an interrupted attempt may have left a copy of the identity.
pub(crate) fn is_vacant(place: &Path) -> bool {
    let others = entries_named(place, |name| !name.starts_with(moving(Layout::BelowMember)));
    !place.is_symlink() && (!place.exists() || others.is_ok_and(|others| others.is_empty()))
}

/// The name of the identity while the other files move. Version 0.6 knows only the first, and would miss the files in `member`.
fn moving(layout: Layout) -> &'static str {
    match layout {
        Layout::Top => "identity.moving",
        Layout::BelowMember => "identity.leaving",
    }
}

impl Claim {
    /// Moves identity, log and store out of the way of a new member, to a [vacant](is_vacant) place.
    pub fn set_aside(&self, aside: &Path) -> io::Result<()> {
        let places = self.places()?;
        let identity = aside.join(moving(places.layout));
        create_dir(aside)?;
        remove_file(&aside.join(moving(Layout::BelowMember)))?;
        move_file(&places.entry(IDENTITY), &identity)?;
        move_parts(&places, aside)
    }
}

/// The destination of a move that a crash has interrupted, and the layout that the data comes from.
pub(super) fn unfinished(places: &Places) -> Option<(PathBuf, Layout)> {
    if places.has_identity() {
        return None;
    }
    list(&places.data).into_iter().find_map(|aside| {
        let mut layouts = [Layout::Top, Layout::BelowMember].into_iter();
        let layout = layouts.find(|layout| aside.join(moving(*layout)).exists())?;
        Some((aside, layout))
    })
}

pub(super) fn resume(places: &Places) -> io::Result<()> {
    if places.has_identity() {
        // A place that stays holds no data, so it must not stop the member.
        let _ = remove_vacant_place(&places.data);
    }
    unfinished(places).map_or(Ok(()), |(aside, layout)| move_parts(&places.with(layout), &aside))
}

/// Removes the destination of an attempt that was interrupted before its commit, because it would pass for kept data.
fn remove_vacant_place(dir: &Path) -> io::Result<()> {
    let place = next_place(dir);
    if !place.exists() {
        return Ok(());
    }
    for copy in entries_named(&place, |name| name.starts_with(moving(Layout::BelowMember)))? {
        remove_file(&copy)?;
    }
    remove_if_empty(&place)
}

fn move_parts(places: &Places, aside: &Path) -> io::Result<()> {
    // A restore rebuilds an empty store from the log, but takes a missing one for a disk that is elsewhere.
    let store = places.dir(Part::Store);
    if store.is_dir() && entries(&store)?.iter().all(|entry| is_left_out(entry)) {
        create_dir(&aside.join(Part::Store.name()))?;
        if !places.must_stay(Part::Store) {
            remove_if_empty(&store)?;
        }
    }
    places.move_state(aside)?;
    fence::lift(places)?;
    // The emptied root stays, so that the next identity finds its place even after a crash.
    choose_root(places)?;
    rename(&aside.join(moving(places.layout)), &aside.join(IDENTITY))
}

/// The first path in `dir`, of `stem` and a number, that does not exist.
pub fn unused(dir: &Path, stem: &str) -> PathBuf {
    let mut paths = (1..=u32::MAX).map(|number| dir.join(format!("{stem}{number}")));
    paths
        .find(|path| path.symlink_metadata().is_err())
        .expect("no directory has that many entries")
}

impl Places {
    /// Moves everything but the identity to `aside`. A second call completes an interrupted one.
    pub fn move_state(&self, aside: &Path) -> io::Result<()> {
        self.move_part(Part::Log, aside)?;
        self.move_part(Part::Store, aside)?;
        let beside = self.small_files(Fate::Moves)?;
        move_files_into(&beside, aside)
    }

    /// Makes the files of `part` appear in `aside`, which is created if there is anything to move.
    pub fn move_part(&self, part: Part, aside: &Path) -> io::Result<()> {
        let from = self.dir(part);
        let to = aside.join(part.name());
        if !self.must_stay(part) && to.symlink_metadata().is_err() {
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
        let inside = next_place(dir);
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
        let aside = next_place(dir.path());
        let claim = Claim::take(Places::at(dir.path())).map_err(io::Error::other)?;
        claim.set_aside(&aside)?;
        assert!(aside.join("store").is_dir());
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
