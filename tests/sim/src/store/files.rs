//! A model of the disk space that the real store takes.
//!
//! It keeps the properties that matter on a full disk. A memtable is flushed whole or not at all, and only a few may wait. A
//! deletion takes space. A compaction frees nothing before it is flushed. Expired records then go late and in any order, and only
//! while there is room to rewrite a table.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvorum_store::history::{CHANGE, Expired, Horizon, VERSION};
use kvorum_store::lsm::{Footprint, Upkeep};
use kvorum_store::{Batch, MemStore, StoreError};
use kvorum_testkit::Random;

use crate::volume::{SCALE, Volume};

const MEMTABLE_BYTES: u64 = SCALE.mib(8);
const SEALED_MAX: usize = 3;
/// Freeing garbage needs this much free space.
const TABLE_BYTES: u64 = SCALE.mib(4);
/// One step frees up to this much.
const SWEEP_BYTES_MAX: u64 = SCALE.mib(48);
/// A table does not repeat the bytes that a key shares with its predecessor.
const SHARED_KEY_BYTES: usize = 8;

#[derive(Clone, Copy)]
struct Record {
    bytes: u64,
    is_tombstone: bool,
    /// Whether the value, as that of a version, says that its key was deleted.
    is_deletion: bool,
}

/// A request for a survey. It takes effect when the batches before it are flushed.
#[derive(Clone, Copy, Default)]
struct SurveyRequest {
    number: u64,
    compacted: u64,
}

#[derive(Default)]
struct Memtable {
    records: BTreeMap<Bytes, Record>,
    batches: usize,
    bytes: u64,
}

pub(super) struct Files {
    pub volume: Volume,
    pub is_short: bool,
    active: Memtable,
    sealed: VecDeque<(Memtable, SurveyRequest)>,
    flushed: BTreeMap<Bytes, Record>,
    /// The size of `flushed` plus `overwritten_bytes`. The volume counts the same.
    bytes: u64,
    /// Tombstones, and records that a later write of their key has replaced.
    overwritten_bytes: u64,
    /// The expired records that the last survey found. The last one goes first.
    expired: Vec<Bytes>,
    expired_bytes: u64,
    requested: SurveyRequest,
    durable: SurveyRequest,
    surveyed: SurveyRequest,
}

impl Files {
    pub fn new(volume: Volume) -> Files {
        Files {
            volume,
            is_short: false,
            active: Memtable::default(),
            sealed: VecDeque::new(),
            flushed: BTreeMap::new(),
            bytes: 0,
            overwritten_bytes: 0,
            expired: Vec::new(),
            expired_bytes: 0,
            requested: SurveyRequest::default(),
            durable: SurveyRequest::default(),
            surveyed: SurveyRequest::default(),
        }
    }

    /// The same files after a restart. The volume counts them twice until `self` is dropped.
    pub fn reopened(&self) -> Files {
        let mut files = Files::new(self.volume.clone());
        files.flushed.clone_from(&self.flushed);
        files.overwritten_bytes = self.overwritten_bytes;
        files.resize(self.bytes);
        files
    }

    pub fn footprint(&self) -> Footprint {
        Footprint {
            tables: self.bytes,
            files: self.bytes,
            total: self.bytes + self.unflushed_bytes(),
        }
    }

    pub fn upkeep(&self) -> Upkeep {
        let garbage_bytes = self.overwritten_bytes + self.expired_bytes;
        let is_survey_requested = self.surveyed.number < self.requested.number;
        Upkeep {
            bytes_in_use: self.footprint().total - garbage_bytes,
            garbage_bytes,
            knows_all_garbage: !is_survey_requested,
            surveyed: self.surveyed.number,
            is_survey_requested,
            ..Upkeep::default()
        }
    }

    pub fn request_survey(&mut self) -> u64 {
        self.requested.number += 1;
        self.requested.number
    }

    pub fn expire(&mut self, horizon: Horizon) -> Expired {
        if horizon.compacted > self.requested.compacted {
            self.requested.compacted = horizon.compacted;
            self.request_survey();
        }
        Expired {
            compacted: self.surveyed.compacted,
            versions: 0,
        }
    }

    pub fn admit_write(&mut self, records: &MemStore) -> Result<(), StoreError> {
        if self.unflushed_bytes() >= (SEALED_MAX as u64 + 2) * MEMTABLE_BYTES {
            self.seal_if_due(records)?;
        }
        Ok(())
    }

    pub fn write(&mut self, batch: &Batch) {
        self.active.batches += 1;
        for (key, value) in &batch.writes {
            let record = Record {
                bytes: (key.len().saturating_sub(SHARED_KEY_BYTES) + value.as_ref().map_or(0, Bytes::len))
                    as u64,
                is_tombstone: value.is_none(),
                is_deletion: value.as_ref().is_some_and(|value| value.first() == Some(&0)),
            };
            self.active.bytes += record.bytes;
            self.active.records.insert(key.clone(), record);
        }
    }

    pub fn seal_if_due(&mut self, records: &MemStore) -> Result<(), StoreError> {
        if self.active.bytes >= MEMTABLE_BYTES {
            while self.sealed.len() >= SEALED_MAX {
                self.flush_oldest(records)?;
            }
            self.seal();
        }
        Ok(())
    }

    pub fn seal_if_idle(&mut self) {
        if self.sealed.is_empty() {
            self.seal();
        }
    }

    pub fn flush_all(&mut self, records: &MemStore) -> Result<(), StoreError> {
        self.seal();
        while self.flush_oldest(records)? {}
        Ok(())
    }

    /// Flushes, surveys or frees garbage. Returns false if none of that is possible.
    pub fn work(&mut self, records: &MemStore, random: &mut Random) -> bool {
        if self.durable.number < self.requested.number && (self.is_short || random.one_in(4)) {
            self.seal_if_idle();
        }
        let has_flushed = self.flush_oldest(records) == Ok(true);
        self.survey(random) || self.sweep(records, random) || has_flushed
    }

    fn unflushed_bytes(&self) -> u64 {
        self.active.bytes
            + self
                .sealed
                .iter()
                .map(|(memtable, _)| memtable.bytes)
                .sum::<u64>()
    }

    fn seal(&mut self) {
        self.sealed
            .push_back((std::mem::take(&mut self.active), self.requested));
    }

    /// Returns false if no memtable is sealed.
    fn flush_oldest(&mut self, records: &MemStore) -> Result<bool, StoreError> {
        let Some((oldest, _)) = self.sealed.front() else {
            return Ok(false);
        };
        let bytes: u64 = oldest.records.values().map(|record| record.bytes).sum();
        if bytes > self.volume.free_bytes() {
            return Err(StoreError::NoSpace);
        }
        let (memtable, request) = self.sealed.pop_front().expect("it has a front");
        for (key, record) in memtable.records {
            let replaced = if record.is_tombstone {
                self.overwritten_bytes += record.bytes;
                self.flushed.remove(&key)
            } else {
                self.flushed.insert(key, record)
            };
            self.overwritten_bytes += replaced.map_or(0, |record| record.bytes);
        }
        self.resize(self.bytes + bytes);
        self.durable = request;
        records.flush_batches(memtable.batches);
        Ok(true)
    }

    /// Finds the expired records, if a survey is due, and draws the order in which they go.
    fn survey(&mut self, random: &mut Random) -> bool {
        if self.surveyed.number == self.durable.number {
            return false;
        }
        self.surveyed = self.durable;
        let compacted = self.durable.compacted;
        let mut ranked = Vec::new();
        // The name of the last version that the compaction covers, and the lowest rank for its older versions.
        let mut covered: Option<(&[u8], u64)> = None;
        for (key, record) in &self.flushed {
            let rank = random.between(1, 1 << 20);
            if key[0] == CHANGE && key[1..9] < compacted.to_be_bytes()[..] {
                ranked.push((rank, key));
            } else if key[0] == VERSION
                && let Some((name, revision)) = key.split_last_chunk()
                && !u64::from_be_bytes(*revision) <= compacted
            {
                match covered {
                    Some((known, rank_min)) if known == name => ranked.push((rank_min + rank, key)),
                    // A deletion outlives the older versions of its name.
                    _ if record.is_deletion => {
                        ranked.push((rank, key));
                        covered = Some((name, rank));
                    }
                    _ => covered = Some((name, 0)),
                }
            }
        }
        ranked.sort_unstable();
        self.expired = ranked.into_iter().map(|(_, key)| key.clone()).collect();
        self.expired_bytes = self.expired.iter().map(|key| self.flushed[key].bytes).sum();
        true
    }

    /// Frees some garbage. Returns false if there is none, or no room to rewrite a table.
    fn sweep(&mut self, records: &MemStore, random: &mut Random) -> bool {
        if self.overwritten_bytes + self.expired_bytes == 0 || self.volume.free_bytes() < TABLE_BYTES {
            return false;
        }
        let goal = random.between(1, SWEEP_BYTES_MAX);
        let mut freed = self.overwritten_bytes.min(goal);
        self.overwritten_bytes -= freed;
        let mut keys = Vec::new();
        while freed < goal
            && let Some(key) = self.expired.pop()
        {
            let record = self
                .flushed
                .remove(&key)
                .expect("no batch deletes an expired record");
            freed += record.bytes;
            self.expired_bytes -= record.bytes;
            keys.push(key);
        }
        records.discard(&keys);
        self.resize(self.bytes - freed);
        true
    }

    fn resize(&mut self, bytes: u64) {
        let mut usage = self.volume.usage();
        usage.store_bytes = usage.store_bytes - self.bytes + bytes;
        self.bytes = bytes;
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        self.resize(0);
    }
}
