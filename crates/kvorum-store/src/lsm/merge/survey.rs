//! Reads tables together, and judges each entry: is it dead, replaced, or current? A survey writes nothing.
//!
//! Its verdicts let each table be rewritten alone, in any order, with a crash at any point. That needs one rule: an entry that hides an
//! entry of *another* table is not dead yet. This holds for a tombstone above a value, and for a deleted name above its older versions.

use lsm_tree::UserKey;

use crate::history::{self, Horizon};
use crate::lsm::fault::Fault;
use crate::lsm::pace::Pacer;
use crate::lsm::table::garbage::{Garbage, Selection};
use crate::lsm::table::{Summary, Volume};
use crate::lsm::tables::cursor::{Cursor, Scanned};
use crate::lsm::tables::{Place, Placed};

/// A table becomes a segment if at most this part of it is current: one in so many bytes. That part is then stored twice.
const CURRENT_PART: u64 = 8;

/// How a table becomes a segment.
pub(super) struct Retirement {
    pub place: Place,
    /// The versions that are not replaced yet. A copy of them takes the table's place in its run.
    pub current: Selection,
}

/// What a survey has found in one table.
#[derive(Default)]
pub(super) struct Finding {
    pub summary: Summary,
    /// This is valid only if the survey has read all tables that may have older entries of the same keys.
    pub garbage: Garbage,
    pub current: Selection,
    /// The last revision that has replaced one of its versions.
    replaced_at: u64,
    /// Set if it has anything but versions that were written once and can never be written again.
    is_mutable: bool,
}

impl Finding {
    /// The revision at which the table would expire as a segment, if it should become one. A table with garbage is swept first.
    pub fn expiry(&self) -> Option<u64> {
        let is_little = |part: Volume| part.raw_bytes * CURRENT_PART <= self.summary.volume.raw_bytes;
        let is_history = is_little(self.current.volume) && self.garbage.volume().entries == 0;
        (is_history && !self.is_mutable).then_some(self.replaced_at)
    }
}

/// Where an entry is.
#[derive(Clone, Copy)]
struct Spot {
    table: usize,
    position: usize,
    volume: Volume,
}

/// The name whose versions are being read, newest first.
#[derive(Default)]
struct Name {
    /// The key of its newest version.
    key: UserKey,
    /// The revision of the last version that was read, which has replaced the next one.
    replaced_at: Option<u64>,
    /// An expired deletion, for as long as all older versions were in its own table.
    deletion: Option<Spot>,
}

pub(super) struct Survey<'a> {
    cursor: Cursor<'a>,
    horizon: Option<Horizon>,
    name: Name,
    /// One for each table.
    pub findings: Vec<Finding>,
    /// The number of expired versions that no earlier survey has found.
    pub expired_versions: u64,
}

impl<'a> Survey<'a> {
    /// With each table, `tables` has all newer ones that may overwrite its entries. They hold all batches that `horizon` describes.
    pub fn new(tables: &'a [Placed], horizon: Option<Horizon>) -> Result<Survey<'a>, Fault> {
        let finding = |table: &Placed| {
            let mut finding = Finding::default();
            finding.garbage.dead = table.file.garbage().dead.clone();
            finding
        };
        Ok(Survey {
            cursor: Cursor::new(tables)?,
            horizon,
            name: Name::default(),
            findings: tables.iter().map(finding).collect(),
            expired_versions: 0,
        })
    }

    /// Judges so many keys. Returns false at the end.
    pub fn advance(&mut self, keys: usize, pacer: &mut Pacer<'_>) -> Result<bool, Fault> {
        for _ in 0..keys {
            let Some(newest) = self.cursor.next()? else {
                self.begin_name(UserKey::empty());
                return Ok(false);
            };
            pacer.note(&newest.entry)?;
            self.judge(&newest)?;
        }
        Ok(true)
    }

    /// Judges all entries of one key.
    fn judge(&mut self, newest: &Scanned) -> Result<(), Fault> {
        let key = &newest.entry.key.user_key;
        let version = history::split_version(key);
        if version.map(|(name, _)| name) != history::split_version(&self.name.key).map(|(name, _)| name) {
            self.begin_name(key.clone());
        }
        let spot = self.count(newest);
        let hides = self.kill_older(newest)?;
        match (self.horizon, version) {
            (Some(horizon), Some((_, revision)))
                if revision <= horizon.revision && !newest.entry.is_tombstone() =>
            {
                let is_deletion = history::is_deletion(&newest.entry.value);
                let replaced_at = self.note_version(spot, revision);
                if replaced_at.is_some_and(|at| at <= horizon.compacted) {
                    self.expired_versions += u64::from(self.discard(spot, hides));
                } else if is_deletion && revision <= horizon.compacted {
                    self.name.deletion = Some(spot);
                    self.keep_deletion_if(hides);
                }
            }
            (horizon, _) => {
                self.findings[spot.table].is_mutable = true;
                let compacted = horizon.map_or(0, |horizon| horizon.compacted);
                let is_old_change =
                    version.is_none() && history::revision_of(key).is_some_and(|at| at < compacted);
                if is_old_change || newest.entry.is_tombstone() {
                    self.discard(spot, hides);
                }
            }
        }
        Ok(())
    }

    /// Marks the other entries of a key as dead. Returns whether `newest` hides one in another table.
    fn kill_older(&mut self, newest: &Scanned) -> Result<bool, Fault> {
        let mut hides = false;
        while let Some(older) = self.cursor.next_older(newest)? {
            let spot = self.count(&older);
            self.discard(spot, false);
            // An equal number shows the same write, which a segment shares with its copy.
            if older.entry.key.seqno != newest.entry.key.seqno {
                hides |= older.table != newest.table;
                self.findings[older.table].is_mutable = true;
                self.findings[newest.table].is_mutable = true;
            }
        }
        Ok(hides)
    }

    /// Returns the revision that has replaced this version.
    fn note_version(&mut self, spot: Spot, revision: u64) -> Option<u64> {
        let finding = &mut self.findings[spot.table];
        let replaced_at = self.name.replaced_at.replace(revision);
        match replaced_at {
            Some(at) => finding.replaced_at = finding.replaced_at.max(at),
            None => _ = finding.current.insert(spot.position, spot.volume),
        }
        replaced_at
    }

    /// Every entry passes here once.
    fn count(&mut self, scanned: &Scanned) -> Spot {
        self.findings[scanned.table].summary.add(&scanned.entry);
        self.keep_deletion_if(
            self.name
                .deletion
                .is_some_and(|deletion| deletion.table != scanned.table),
        );
        Spot {
            table: scanned.table,
            position: scanned.position,
            volume: Volume::of(&scanned.entry),
        }
    }

    fn keep_deletion_if(&mut self, hides: bool) {
        if let Some(deletion) = self.name.deletion.take_if(|_| hides) {
            self.discard(deletion, true);
        }
    }

    fn begin_name(&mut self, key: UserKey) {
        if let Some(deletion) = self.name.deletion {
            self.expired_versions += u64::from(self.discard(deletion, false));
        }
        self.name = Name {
            key,
            replaced_at: None,
            deletion: None,
        };
    }

    /// Counts an entry as garbage. Returns whether it has died just now.
    fn discard(&mut self, spot: Spot, hides: bool) -> bool {
        let garbage = &mut self.findings[spot.table].garbage;
        if hides && !garbage.dead.contains(spot.position) {
            garbage.hiding += spot.volume;
            return false;
        }
        garbage.dead.insert(spot.position, spot.volume)
    }
}
