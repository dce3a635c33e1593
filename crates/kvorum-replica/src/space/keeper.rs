//! Measures the store's disk for the applier, and tells the store, the log and the replica how it stands.

use kvorum_mvcc::{StateMachine, StoreError};
use kvorum_raft::Index;

use super::reserve::{Demand, Reserve};
use super::{Disks, Part, Scale, StoreSpace};
use crate::DiskRoom;

/// The disk is measured at this interval, and after so many MiB of entries.
const MEASURE_INTERVAL_MS: u64 = 200;
const MEASURE_MIB: u64 = 1;
/// How long a removed file may keep its space.
const REMOVAL_MS: u64 = 2_000;
/// How often a member with a full disk flushes its store, so that the log can reuse its segments.
const FLUSH_INTERVAL_MS: u64 = 5_000;

/// Keeps the [`Reserve`] of one member.
#[derive(Debug)]
pub struct SpaceKeeper {
    scale: Scale,
    quota_bytes: u64,
    reserve: Reserve,
    demand: Demand,
    is_store_full: bool,
    applied: Index,
    unmeasured_bytes: u64,
    measure_at_ms: u64,
    flush_at_ms: u64,
    /// The room during the last merge. It counts while the files of that merge are being removed.
    merge_room: u64,
    merge_room_until_ms: u64,
    unreported_room: Option<DiskRoom>,
}

impl SpaceKeeper {
    /// A `quota_bytes` of 0 is no limit.
    pub fn new(quota_bytes: u64, scale: Scale) -> Self {
        SpaceKeeper {
            scale,
            quota_bytes,
            reserve: Reserve::default(),
            demand: Demand::default(),
            is_store_full: false,
            applied: 0,
            unmeasured_bytes: 0,
            measure_at_ms: 0,
            flush_at_ms: 0,
            merge_room: 0,
            merge_room_until_ms: 0,
            unreported_room: None,
        }
    }

    /// Changes the quota.
    pub fn set_quota(&mut self, quota_bytes: u64) {
        self.quota_bytes = quota_bytes;
    }

    /// Whether the store cannot flush, because its disk is full.
    pub fn is_store_full(&self) -> bool {
        self.is_store_full
    }

    /// Entries of this size were applied.
    pub fn note_applied(&mut self, bytes: usize) {
        self.unmeasured_bytes += bytes as u64;
    }

    /// The measurement for [`crate::Replica::note_room`], if there is a new one.
    pub fn take_room(&mut self) -> Option<DiskRoom> {
        self.unreported_room.take()
    }

    /// Runs the state machine's maintenance, and measures the disk if that is due. Call it between batches. A full disk is no error.
    pub fn maintain<S: StoreSpace>(
        &mut self,
        machine: &mut StateMachine<S>,
        disks: &impl Disks,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let is_full = match machine.maintenance(now_ms) {
            Ok(_) => false,
            Err(StoreError::NoSpace) => true,
            Err(error) => return Err(error),
        };
        self.applied = machine.applied().1;
        self.demand.lease_bytes = machine.lease_ending_bytes();
        self.demand.entry_bytes = 0;
        let is_due = now_ms >= self.measure_at_ms || self.unmeasured_bytes >= self.scale.mib(MEASURE_MIB);
        if is_due || is_full != self.is_store_full {
            self.is_store_full = is_full;
            self.measure(machine.store(), disks, now_ms);
        }
        Ok(())
    }

    /// The applier cannot go on until it has written about `needed_bytes`. Call this before each pause.
    pub fn note_waiting(
        &mut self,
        store: &impl StoreSpace,
        needed_bytes: u64,
        disks: &impl Disks,
        now_ms: u64,
    ) {
        self.is_store_full = true;
        self.demand.entry_bytes = needed_bytes;
        self.measure(store, disks, now_ms);
    }

    fn measure(&mut self, store: &impl StoreSpace, disks: &impl Disks, now_ms: u64) {
        self.measure_at_ms = now_ms + MEASURE_INTERVAL_MS;
        self.unmeasured_bytes = 0;
        self.demand.store = store.footprint();
        let store_bytes = self.demand.store.total;
        // A disk that does not tell its size is never full.
        let room = disks
            .free_bytes()
            .map_or(u64::MAX, |free| self.room(store, free, now_ms));
        let free = room.saturating_sub(store_bytes);
        self.reserve = self.reserve.next(room, self.demand, self.scale);

        // The reserve is published first, because the report of a full disk says how much space is needed.
        disks.set_reserve(self.reserve);
        disks.report(Part::Store, self.is_store_full);
        disks.report(Part::Reserve, self.reserve.is_reached);
        self.unreported_room = Some(DiskRoom {
            applied: self.applied,
            free_bytes: self.reserve.free_for_deletions(free, self.scale),
            kept_bytes: self.reserve.kept_for_merges(),
            key_file_bytes: self.demand.key_file_bytes(),
        });

        // The store works harder on its garbage while writes wait for space that it could give back.
        let full = disks.full_parts().first();
        store.note_reserve(self.reserve.bytes);
        let below_quota = match self.quota_bytes {
            0 => u64::MAX,
            quota => quota.saturating_sub(store_bytes),
        };
        store.note_room(free, below_quota);
        store.set_short_of_space(
            full.is_some_and(|part| disks.is_one_disk() || matches!(part, Part::Reserve | Part::Store)),
        );
        if full.is_some() && now_ms >= self.flush_at_ms {
            self.flush_at_ms = now_ms + FLUSH_INTERVAL_MS;
            store.flush_soon();
        }
    }

    /// The free space plus the store's files.
    fn room(&mut self, store: &impl StoreSpace, free: u64, now_ms: u64) -> u64 {
        let estimate = free.saturating_add(self.demand.store.files);
        if !self.reserve.next(estimate, self.demand, self.scale).is_reached {
            return estimate;
        }
        // The space of a merge comes back when it ends, so it stops no write.
        let files = store.bytes_in_directory();
        let room = free.saturating_add(files);
        if now_ms >= self.merge_room_until_ms {
            self.merge_room = 0;
        }
        let is_merging = files > self.demand.store.total + self.reserve.margin();
        if is_merging && room + self.reserve.margin() >= self.merge_room {
            self.merge_room = room;
            self.merge_room_until_ms = now_ms + REMOVAL_MS;
        }
        room.max(self.merge_room)
    }
}
