//! What a member notes about its data, in small files of the data directory.
//!
//! Only this module reads them. A note that cannot be read is not the same as none: it may be the one that keeps a removed member
//! from running, or its data from being deleted.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvorum_wal::disk::{RealDisk, replace_file_durably};

use super::moves::remove_file;
use super::places::Places;
use super::table::{self, Fate, TABLE, Unreadable, Worth};

/// The name of a note's file. Most notes hold one decimal number. Each needs a row in the [table].
#[derive(Clone, Copy)]
pub struct Note(pub &'static str);

/// The incarnation that was removed from its cluster.
pub const REMOVED: Note = Note(".removed-incarnation");
/// The ID of that member. Version 0.3 knows only this file.
pub const REMOVED_ID: Note = Note(".removed");
/// The incarnation that has met another cluster with its token. Version 0.3 leaves it empty.
pub const MET_OTHER: Note = Note(".met-another-cluster");
/// The UUID of the cluster from which this member's cluster was restored.
pub const REPLACES: Note = Note(".replaces");
/// Stands for the cluster and the location of a backup that has been begun.
pub const BACKUP: Note = Note(".backup-begun");
/// The incarnation that is known to be in use. It spares later starts from reading the log and the store twice.
pub const USED: Note = Note(".used");
/// The member's `--history` at its last start, in ms.
pub const HISTORY: Note = Note(".history");
/// When the member last gave up a damaged log by itself, in Unix seconds. It is about the disk, so it outlasts the data.
pub const REJOINED: Note = Note(".rejoined-after-damage");
/// The incarnation that was started [beside another copy](super::duplicate) of itself.
pub const DUPLICATE: Note = Note(".duplicate");
/// While this empty file exists, `--force-new-cluster` has no effect. A start without the flag removes it.
pub const FORCE_USED: Note = Note(".force-new-cluster-used");
/// An empty file that says that `member/wal` was created for the [fence](super::fence).
pub(super) const FENCED: Note = Note(".fenced");
/// Only version 0.3 writes this. Beside an identity that has not started, log and store are those of an earlier identity.
pub(super) const OBSOLETE: Note = Note(".obsolete");
/// The member has [yielded](super::yielded) to another history.
pub const YIELDED: Note = Note("other-history");

/// The notes that decide how a member starts, as of one look at the disk. An operator may delete a note or mount a disk while the
/// member waits, so each decision reads them anew.
///
/// Each note has its own result, so that an unreadable file stops only the decisions that depend on it.
pub struct Notes {
    pub removed: io::Result<Option<u128>>,
    pub removed_id: io::Result<Option<u128>>,
    pub met_other: io::Result<Option<MetOther>>,
    pub replaces: io::Result<Option<u128>>,
    pub is_obsolete: io::Result<bool>,
    pub yielded: io::Result<Option<String>>,
}

/// The data that has met another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetOther {
    Incarnation(u128),
    /// The note does not say which data it is about, as in version 0.3.
    Unnamed,
}

impl Notes {
    pub fn read(dir: &Path) -> Notes {
        let met_other = |text: String| text.parse().map_or(MetOther::Unnamed, MetOther::Incarnation);
        Notes {
            removed: REMOVED.number(dir),
            removed_id: REMOVED_ID.number(dir),
            met_other: MET_OTHER.text(dir).map(|text| text.map(met_other)),
            replaces: REPLACES.number(dir),
            is_obsolete: OBSOLETE.exists(dir),
            yielded: YIELDED.text(dir),
        }
    }
}

impl Note {
    /// The note's file. In all methods, `dir` is the data directory.
    pub fn path(self, dir: &Path) -> PathBuf {
        Places::at(dir).entry(self.0)
    }

    fn exists(self, dir: &Path) -> io::Result<bool> {
        self.path(dir)
            .try_exists()
            .map_err(|error| self.unreadable(error))
    }

    fn text(self, dir: &Path) -> io::Result<Option<String>> {
        match std::fs::read_to_string(self.path(dir)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.unreadable(error)),
        }
    }

    fn number(self, dir: &Path) -> io::Result<Option<u128>> {
        let number = self.text(dir)?.map(|text| text.parse::<u128>());
        number.transpose().map_err(|error| self.unreadable(error))
    }

    fn unreadable(self, why: impl Display) -> io::Error {
        io::Error::other(format!("cannot read its file `{}`: {why}", self.0))
    }

    /// Reads the number for a running member, and only warns if that fails. Trouble with a [`BACKUP`] must not stop a member.
    pub fn read(self, dir: &Path) -> Option<u128> {
        self.number(dir).unwrap_or_else(|error| {
            tracing::warn!("data directory {}: {error}; going on without it", dir.display());
            None
        })
    }

    pub fn write(self, dir: &Path, number: u128) -> io::Result<()> {
        if self.number(dir).is_ok_and(|found| found == Some(number)) {
            return Ok(());
        }
        self.write_text(dir, &number.to_string())
    }

    pub fn write_text(self, dir: &Path, text: &str) -> io::Result<()> {
        replace_file_durably(&RealDisk, &self.path(dir), text.as_bytes())
    }

    pub fn remove(self, dir: &Path) -> io::Result<()> {
        if !self.exists(dir)? {
            return Ok(());
        }
        remove_file(&self.path(dir))
    }
}

/// Removes the notes about earlier data, before the directory gets a new identity.
pub(crate) fn clear(dir: &Path) -> io::Result<()> {
    table::small_files()
        .filter(|entry| entry.worth == Worth::Nothing && entry.fate != Fate::Outlasts)
        .try_for_each(|entry| Note(entry.name).remove(dir))
}

/// Fails if a note that could keep the member from running is unreadable.
pub(super) fn check(dir: &Path) -> io::Result<()> {
    for entry in TABLE {
        let note = Note(entry.name);
        if let Unreadable::Checked(is_valid) = entry.unreadable
            && note.text(dir)?.is_some_and(|text| !is_valid(&text))
        {
            return Err(note.unreadable("it is damaged"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_note_is_not_the_same_as_none() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        assert_eq!(Notes::read(dir).removed.unwrap(), None);

        // Permissions do not bind root, but no user can read a directory as a file.
        for note in [REMOVED, MET_OTHER, YIELDED] {
            std::fs::create_dir(dir.join(note.0)).unwrap();
        }
        REMOVED_ID.write_text(dir, "no number").unwrap();
        REPLACES.write(dir, 7).unwrap();

        let notes = Notes::read(dir);
        assert!(notes.removed.unwrap_err().to_string().contains(REMOVED.0));
        assert!(notes.removed_id.is_err());
        assert!(notes.met_other.is_err());
        assert!(notes.yielded.is_err());
        assert_eq!(notes.replaces.unwrap(), Some(7));
    }

    #[test]
    fn empty_notes_of_version_0_3_are_readable() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        MET_OTHER.write_text(dir, "").unwrap();
        OBSOLETE.write_text(dir, "").unwrap();

        let notes = Notes::read(dir);
        assert_eq!(notes.met_other.unwrap(), Some(MetOther::Unnamed));
        assert!(notes.is_obsolete.unwrap());

        MET_OTHER.write(dir, 7).unwrap();
        assert_eq!(
            Notes::read(dir).met_other.unwrap(),
            Some(MetOther::Incarnation(7))
        );
    }
}
