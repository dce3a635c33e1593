//! The space that a member keeps free on the store's disk, because deleting and compacting first write more.
//!
//! The reserve is no file: the member refuses writes that need space once only the reserve is left. So it costs nothing, lasts
//! through a restart, and works on file systems that compress. It does not protect against other programs that fill the disk.

use kvorum_mvcc::lsm::Footprint;
use kvorum_wal::{Disk, Stats, Wal, WalError};

use super::Scale;

/// The reserve has a base for writes in flight and for the copy of one value file: a sixteenth of the room, within these bounds.
const BASE_MIB_MIN: u64 = 64;
const BASE_MIB_MAX: u64 = 256;
const BASE_PART: u64 = 16;
/// It adds this part of the tables, for deletions and their merges: one in so many bytes.
const TABLES_PART: u64 = 8;
/// Writes resume when this part of the reserve is free beyond it, so that they do not stop again at once.
const MARGIN_PART: u64 = 8;
/// With less than this part of the base, the store may be unable to rewrite even one file.
const MERGE_PART: u64 = 8;
/// A log can go on for ever with two segments that take turns, and the spare for its recovery.
const LOG_FILES_MIN: u64 = 3;

/// The disk space that a member's state takes, and that it is bound to take.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    pub store: Footprint,
    /// The ends of all leases, without compression.
    pub lease_bytes: u64,
    /// The rest of the entry that waits for space.
    pub entry_bytes: u64,
}

impl Demand {
    fn memtable_bytes(self) -> u64 {
        self.store.total - self.store.files
    }

    /// The size of the tables and memtables, which hold all keys.
    pub fn key_file_bytes(self) -> u64 {
        self.store.tables + self.memtable_bytes()
    }
}

/// How the store's disk stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserve {
    /// The free space at which writes stop.
    pub bytes: u64,
    /// The part of that which only the ends of leases may take.
    pub lease_bytes: u64,
    /// What the store has yet to write: its memtables, and the rest of an entry that waits for space.
    pub unwritten_bytes: u64,
    /// Whether the disk is too small for the whole reserve.
    pub is_reduced: bool,
    /// Whether no more than the reserve is left.
    pub is_reached: bool,
    /// The part of the reserve that a log on this disk leaves to the store. See [`Reserve::floor_of`].
    pub log_floor: u64,
    /// The part of the reserve that does not grow with the store.
    pub base_bytes: u64,
}

impl Reserve {
    /// `room` is the free space plus the store's files.
    pub(super) fn next(self, room: u64, demand: Demand, scale: Scale) -> Reserve {
        let store = demand.store;
        let base = (room / BASE_PART).clamp(scale.mib(BASE_MIB_MIN), scale.mib(BASE_MIB_MAX));
        let wanted = base + store.tables / TABLES_PART;
        // An emptied store must take writes again, however small its disk is.
        let base_bytes = base.min(room / 2);
        let without_leases = wanted.min(room / 2);

        // The end of a lease cannot be refused or divided. It writes each key three times, and the store has each such key at least
        // twice, which shows how well the keys compress. Leases share the part of the tables, so a few of them change nothing.
        let lease_bytes = demand.lease_bytes.min(demand.key_file_bytes() / 2 * 3);
        let unwritten_bytes = demand.memtable_bytes() + demand.entry_bytes;
        // Deletions free nothing until the memtables are flushed.
        let flush_bytes = store.total.min(without_leases / 2).max(demand.memtable_bytes());
        let mut next = Reserve {
            bytes: without_leases.max(base_bytes + lease_bytes),
            lease_bytes,
            unwritten_bytes,
            is_reduced: without_leases < wanted,
            is_reached: false,
            log_floor: unwritten_bytes.max(flush_bytes + lease_bytes),
            base_bytes,
        };
        let needed = if self.is_reached {
            next.resumes_at()
        } else {
            next.bytes
        };
        next.is_reached = room.saturating_sub(store.total) <= needed;
        next
    }

    /// The free bytes above which writes resume.
    pub fn resumes_at(self) -> u64 {
        self.bytes + self.margin()
    }

    /// Takes a spare segment from a log that shares a full disk with the store, if the store lacks its part of the reserve. A start
    /// can cause that, because the log claims its spares before the size of the store is known.
    pub fn reclaim_from<D: Disk>(self, log: &mut Wal<D>, free_bytes: u64) -> Result<(), WalError> {
        if free_bytes >= self.log_floor {
            Ok(())
        } else if free_bytes >= self.urgent_bytes() {
            log.release_spare()
        } else {
            // The log is purged only after a flush, so each would otherwise wait for the other's space.
            log.release_needed_spare()
        }
    }

    /// The free bytes that the next segment of this log must leave, if the log is on this disk.
    pub fn floor_of(self, log: &Stats) -> u64 {
        if log.segments + log.spare_segments < LOG_FILES_MIN {
            self.log_floor.min(self.urgent_bytes())
        } else {
            self.log_floor
        }
    }

    /// The free space without which the store can free nothing.
    fn urgent_bytes(self) -> u64 {
        self.unwritten_bytes + self.base_bytes / MERGE_PART
    }

    pub(super) fn margin(self) -> u64 {
        self.bytes / MARGIN_PART
    }

    /// The part of the free space that the deletions of clients may count on.
    pub(super) fn free_for_deletions(self, free_bytes: u64, scale: Scale) -> u64 {
        // If the leases lack their room already, deleting is still the cure. The memtable can hold half a MiB until there is space.
        let least = free_bytes.min(self.base_bytes / 4).max(scale.mib(1) / 2);
        free_bytes.saturating_sub(self.lease_bytes).max(least)
    }

    /// The free bytes that those deletions should leave.
    pub(super) fn kept_for_merges(self) -> u64 {
        self.base_bytes / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn values(mib: u64) -> Demand {
        let mut demand = Demand::default();
        demand.store.total = mib * MIB;
        demand.store.files = mib * MIB;
        demand
    }

    fn with_tables(tables_mib: u64, leases_mib: u64) -> Reserve {
        let mut demand = values(tables_mib);
        demand.store.tables = tables_mib * MIB;
        demand.lease_bytes = leases_mib * MIB;
        Reserve::default().next(1 << 40, demand, Scale::REAL)
    }

    #[test]
    fn writes_stop_at_the_reserve_and_resume_above_it() {
        let mut reserve = Reserve::default();
        for (used, is_reached) in [(935, false), (936, true), (928, true), (927, false), (935, false)] {
            reserve = reserve.next(1000 * MIB, values(used), Scale::REAL);
            assert_eq!(reserve.is_reached, is_reached, "{used}");
        }
    }

    #[test]
    fn the_reserve_grows_with_the_tables_or_the_leases_whichever_need_more() {
        let reserves = [0, 1000, 3000].map(|leases| with_tables(8000, leases).bytes / MIB);
        assert_eq!(reserves, [1256, 1256, 3256]);
    }

    #[test]
    fn keys_of_leases_that_compress_well_reserve_little() {
        assert_eq!(with_tables(100, 3000).bytes / MIB, 256 + 150);
    }

    #[test]
    fn deletions_leave_the_room_of_the_leases_but_always_have_some() {
        let reserve = with_tables(8000, 3000);
        let usable = [3256, 2000, 10].map(|free| reserve.free_for_deletions(free * MIB, Scale::REAL) / MIB);
        assert_eq!(usable, [256, 64, 10]);
    }

    #[test]
    fn a_disk_without_room_for_the_reserve_takes_writes_into_half_of_it() {
        let full = Reserve::default().next(20 * MIB, values(10), Scale::REAL);
        assert!(full.is_reduced && full.is_reached);
        assert!(!full.next(20 * MIB, values(8), Scale::REAL).is_reached);
    }
}
