//! Deletes a member's data, if it is unused or its cluster has all of it.
//!
//! The file `discarding` records the intent, and the removal of the identity commits it. The remains are deleted in place, so they
//! never look like data that was set aside.

use std::os::unix::fs::MetadataExt;
use std::{fs, io};

use kvorum_wal::RealDisk;
use kvorum_wal::disk::replace_file_durably;

use super::claim::Claim;
use super::create::choose_root;
use super::fence;
use super::moves::{remove_all, remove_file, remove_if_empty};
use super::places::{Layout, Part, Places};
use super::table::{DISCARDING, Fate, IDENTITY, LOCK};

impl Claim {
    pub fn discard(&self) -> io::Result<()> {
        let places = self.places()?;
        let intent = directories(&places).join("\n");
        replace_file_durably(&RealDisk, &places.entry(DISCARDING), intent.as_bytes())?;
        remove_file(&places.entry(IDENTITY))?;
        delete_remains(&places)
    }
}

/// Completes a discard that a crash has interrupted after its commit.
pub(super) fn resume(places: &Places) -> io::Result<()> {
    let file = places.entry(DISCARDING);
    if !file.exists() {
        return Ok(());
    }
    if places.has_identity() {
        return remove_file(&file);
    }
    // With other flags or mounts, the directories may hold the only copy of other data. The start refuses whatever is in them.
    let intent = fs::read_to_string(&file).unwrap_or_default();
    let is_intended = |dir: &String| intent.lines().any(|line| line == dir);
    if !directories(places).iter().all(is_intended) {
        return remove_file(&file);
    }
    delete_remains(places)
}

/// Identifies the existing directories of the log and the store by inode and path. Device numbers may change with a reboot.
fn directories(places: &Places) -> Vec<String> {
    let identify = |part| {
        let dir = places.dir(part).canonicalize().ok()?;
        Some(format!("{} {}", dir.metadata().ok()?.ino(), dir.display()))
    };
    [Part::Log, Part::Store]
        .into_iter()
        .filter_map(identify)
        .collect()
}

fn delete_remains(places: &Places) -> io::Result<()> {
    for part in [Part::Log, Part::Store] {
        for file in places.files(part)? {
            remove_all(&file)?;
        }
        if !places.must_stay(part) {
            remove_file(&places.dir(part).join(LOCK))?;
            remove_if_empty(&places.dir(part))?;
        }
    }
    for file in places.small_files(Fate::Moves)? {
        remove_file(&file)?;
    }
    fence::lift(places)?;
    remove_file(&places.entry(DISCARDING))?;
    choose_root(&places.with(Layout::Top))
}
