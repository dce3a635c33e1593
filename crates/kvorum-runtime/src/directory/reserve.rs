//! The space that a member keeps free on the store's disk, because deleting and compacting first write more.
//!
//! The reserve is no file: the member refuses writes that need space once only the reserve is left. So it costs nothing, lasts
//! through a restart, and works on file systems that compress. It does not protect against other programs that fill the disk.

use std::path::PathBuf;
use std::sync::Arc;

use kvorum_mvcc::LsmStore;
use kvorum_mvcc::lsm::Footprint;
use kvorum_node::DiskRoom;

use super::free::Free;
use super::space::SpaceWatch;
use crate::threads::inbox::{Notice, NoticeSender};

/// The reserve has a base for writes in flight and for the copy of one value file: a sixteenth of the room, within these bounds.
const BASE_BYTES_MIN: u64 = 64 << 20;
const BASE_BYTES_MAX: u64 = 256 << 20;
const BASE_PART: u64 = 16;
/// It adds this part of the tables, for deletions and their merges: one in so many bytes.
const TABLES_PART: u64 = 8;
/// Writes resume when this part of the reserve is free beyond it, so that they do not stop again at once.
const MARGIN_PART: u64 = 8;
/// Deletions always count on this much, which the memtable can hold until there is space.
const DELETION_BYTES_MIN: u64 = 512 << 10;

/// The disk is measured at this interval, and after so many bytes of entries.
const MEASURE_INTERVAL_MS: u64 = 200;
const MEASURE_BYTES: usize = 1 << 20;
/// How long a removed file may keep its space.
const REMOVAL_MS: u64 = 2_000;
/// How often a member with a full disk flushes its store, so that the log can reuse its segments.
const FLUSH_INTERVAL_MS: u64 = 5_000;

/// How the store's disk stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reserve {
    pub(crate) bytes: u64,
    /// Whether the disk is too small for the whole reserve.
    pub(crate) is_reduced: bool,
    /// Whether no more than the reserve is left.
    pub(crate) is_reached: bool,
    /// The free bytes that new segments of the log must leave, if the log is on this disk.
    pub(crate) log_floor: u64,
}

impl Reserve {
    /// `room` is the free space plus the store's files.
    fn next(self, room: u64, store: Footprint) -> Reserve {
        let wanted = (room / BASE_PART).clamp(BASE_BYTES_MIN, BASE_BYTES_MAX) + store.tables / TABLES_PART;
        // An emptied store must take writes again, however small its disk is.
        let bytes = wanted.min(room / 2);
        let mut next = Reserve {
            bytes,
            is_reduced: bytes < wanted,
            is_reached: false,
            // Deletions free nothing until the memtables are flushed.
            log_floor: store.total.min(bytes / 2).max(store.total - store.files),
        };
        let needed = if self.is_reached { next.resumes_at() } else { bytes };
        next.is_reached = room.saturating_sub(store.total) <= needed;
        next
    }

    /// The free bytes above which writes resume.
    pub(crate) fn resumes_at(self) -> u64 {
        self.bytes + self.bytes / MARGIN_PART
    }
}

/// Measures the store's disk for the applier.
pub(crate) struct ReserveKeeper {
    dir: PathBuf,
    space: Arc<SpaceWatch>,
    notices: NoticeSender,
    quota_bytes: u64,
    applied_bytes: usize,
    measure_at_ms: u64,
    flush_at_ms: u64,
    /// The room during the last merge. It counts while the files of that merge are being removed.
    merge_room: u64,
    merge_room_until_ms: u64,
}

impl ReserveKeeper {
    /// A `quota_bytes` of 0 is no limit.
    pub(crate) fn new(space: Arc<SpaceWatch>, quota_bytes: u64, notices: NoticeSender) -> Self {
        ReserveKeeper {
            dir: space.store_dir().to_owned(),
            space,
            notices,
            quota_bytes: if quota_bytes == 0 { u64::MAX } else { quota_bytes },
            applied_bytes: 0,
            measure_at_ms: 0,
            flush_at_ms: 0,
            merge_room: 0,
            merge_room_until_ms: 0,
        }
    }

    pub(crate) fn note_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes;
    }

    /// Call this between batches.
    pub(crate) fn keep(&mut self, store: &LsmStore, applied: u64, now_ms: u64) {
        if now_ms < self.measure_at_ms && self.applied_bytes < MEASURE_BYTES {
            return;
        }
        self.measure_at_ms = now_ms + MEASURE_INTERVAL_MS;
        self.applied_bytes = 0;
        let footprint = store.footprint();
        // A disk that does not tell its size is never full.
        let room = self.room(store, footprint, now_ms).unwrap_or(u64::MAX);
        let free = room.saturating_sub(footprint.total);
        store.note_room(free, self.quota_bytes.saturating_sub(footprint.total));
        self.space
            .report_reserve(self.space.reserve().next(room, footprint));
        (self.notices)(Notice::Room(DiskRoom {
            applied,
            free_bytes: free.max(DELETION_BYTES_MIN),
            kept_bytes: self.space.reserve().bytes.min(BASE_BYTES_MAX) / 2,
            key_file_bytes: footprint.tables + (footprint.total - footprint.files),
        }));
        let is_full = self.space.is_full();
        store.set_short_of_space(self.space.is_store_disk_full());
        if is_full && now_ms >= self.flush_at_ms {
            self.flush_at_ms = now_ms + FLUSH_INTERVAL_MS;
            store.flush_soon();
        }
    }

    /// The free space plus the store's files.
    fn room(&mut self, store: &LsmStore, footprint: Footprint, now_ms: u64) -> Option<u64> {
        let reserve = self.space.reserve();
        let free = Free::of(&self.dir)?.bytes;
        let estimate = free.saturating_add(footprint.files);
        if !reserve.next(estimate, footprint).is_reached {
            return Some(estimate);
        }
        // The space of a merge comes back when it ends, so it stops no write.
        let files = store.bytes_in_directory();
        let room = free.saturating_add(files);
        if now_ms >= self.merge_room_until_ms {
            self.merge_room = 0;
        }
        let is_merging = files > footprint.total + reserve.bytes / MARGIN_PART;
        if is_merging && room + reserve.bytes / MARGIN_PART >= self.merge_room {
            self.merge_room = room;
            self.merge_room_until_ms = now_ms + REMOVAL_MS;
        }
        Some(room.max(self.merge_room))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn values(mib: u64) -> Footprint {
        Footprint {
            total: mib * MIB,
            ..Footprint::default()
        }
    }

    #[test]
    fn writes_stop_at_the_reserve_and_resume_above_it() {
        let mut reserve = Reserve::default();
        for (used, is_reached) in [(935, false), (936, true), (928, true), (927, false), (935, false)] {
            reserve = reserve.next(1000 * MIB, values(used));
            assert_eq!(reserve.is_reached, is_reached, "{used}");
        }
    }

    #[test]
    fn the_reserve_grows_with_the_tables() {
        let store = Footprint {
            tables: 8000 * MIB,
            ..values(8000)
        };
        assert_eq!(Reserve::default().next(1 << 40, store).bytes, 1256 * MIB);
    }

    #[test]
    fn a_disk_without_room_for_the_reserve_takes_writes_into_half_of_it() {
        let full = Reserve::default().next(20 * MIB, values(10));
        assert!(full.is_reduced && full.is_reached);
        assert!(!full.next(20 * MIB, values(8)).is_reached);
    }
}
