//! The space that the store takes and needs, and the space that its merges may use.

use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::fault::Fault;
use super::holds::FileId;
use super::host::Bug;
use super::tables::Tables;
use super::values::Values;
use super::{LsmStore, Shared, Writer, lock};

/// One step of a merge writes about so many tables at most: 96 MiB.
const STEP_TABLES: u64 = 24;
/// A reservation adds this part to the expected size, for the error of that estimate and for the commit: one in so many.
const MARGIN_PART: u64 = 8;
/// Space is tight if the store can grow by less than this part of its size.
const TIGHT_PART: u64 = 4;
/// A copy of held files must leave so many times the reserve free. With only the reserve left, it would stop the writes.
const HELD_COPY_RESERVES: u64 = 2;
/// A step into the reserve waits while short views keep replaced files of more than this part of it: one in so many.
const RETURNING_PART: u64 = 8;
const RETURNING_POLL: Duration = Duration::from_millis(20);
/// The holders are reported for so long after a copy was put off.
const PUT_OFF_REPORTED: Duration = Duration::from_secs(30);

/// The bytes of the store's present state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    /// In tables.
    pub tables: u64,
    /// In tables and value files.
    pub files: u64,
    /// In files, and in the memtables that will become files.
    pub total: u64,
}

/// The state of the store's background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// The size of files and memtables, without the garbage.
    pub bytes_in_use: u64,
    /// The part of that size which is garbage too, if the garbage compresses worse than the data around it.
    pub doubtful_bytes: u64,
    /// The part of that size which the records of deletions take until they are compacted.
    pub deletion_bytes: u64,
    /// The size of the deleted and compacted data that the store has found, and not yet freed.
    pub garbage_bytes: u64,
    /// Whether the store has looked for garbage since the last deletion and compaction.
    pub knows_all_garbage: bool,
    /// The last [request for a survey](LsmStore::request_survey) that these figures include.
    pub surveyed: u64,
    /// Whether a later request is still open.
    pub is_survey_requested: bool,
    /// The size of the tables whose merge is due.
    pub merge_debt_bytes: u64,
    /// The number of sorted runs that a read of the newest revision may have to search.
    pub runs: usize,
    /// How often a merge has found no space since the store was opened.
    pub failed_merges: u64,
    /// How long writes have waited for flushes and merges since then.
    pub backpressure: Duration,
}

/// How much work the store spends on freeing space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// The store is near its quota, or near the end of its disk.
    Tight,
    /// Writes are refused until there is more space.
    Short,
}

#[derive(Default)]
pub(super) struct Space {
    is_tight: AtomicBool,
    is_short: AtomicBool,
    /// The sum of the [`Reservation`]s.
    reserved_bytes: AtomicU64,
    /// What the member keeps free for deletions.
    member_reserve_bytes: AtomicU64,
    is_near_reserve: AtomicBool,
    /// When a copy of held files was last put off.
    put_off_at: Mutex<Option<Instant>>,
}

/// Free space that no other merge of this store counts on.
pub(super) struct Reservation<'a> {
    space: &'a Space,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.space.reserved_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The space that the known garbage takes.
#[derive(Clone, Copy)]
pub(super) struct GarbageBytes {
    expected: u64,
    /// It may take so much more.
    doubtful: u64,
    /// The records of deletions are the garbage of a later compaction.
    deletions: u64,
}

pub(super) fn garbage_bytes(tables: &Tables, values: &Values) -> GarbageBytes {
    let (mut in_tables, mut doubtful) = (0, 0);
    let mut in_values = values.bytes();
    for table in tables.all() {
        let marks = table.file.garbage();
        let garbage = marks.volume();
        let expected = table.file.bytes_of(garbage);
        in_tables += expected;
        doubtful += table
            .file
            .bytes_at_most(marks.dead.volume)
            .saturating_sub(expected);
        let needed = table
            .file
            .summary
            .get()
            .map(|all| all.volume.value_bytes - garbage.value_bytes);
        in_values = in_values.saturating_sub(needed.unwrap_or(u64::MAX));
    }
    GarbageBytes {
        expected: in_tables + in_values,
        doubtful,
        deletions: tables.all().iter().map(|table| table.file.deletion_bytes()).sum(),
    }
}

impl LsmStore {
    /// Reads no file.
    pub fn footprint(&self) -> Footprint {
        let shape = lock(&self.shared.structure).shape();
        Footprint {
            tables: shape.tables.bytes(),
            files: shape.tables.bytes() + shape.values.bytes(),
            total: shape.bytes(),
        }
    }

    /// The figures for quota and metrics. This reads no file.
    pub fn upkeep(&self) -> Upkeep {
        let notice = lock(&self.shared.writer).notice;
        let structure = lock(&self.shared.structure);
        let shape = structure.shape();
        let control = lock(&self.shared.control);
        let garbage = structure.garbage_bytes();
        let unflushed_deletions = shape.memtables.iter().map(|memtable| memtable.deletion_bytes());
        Upkeep {
            deletion_bytes: garbage.deletions + unflushed_deletions.sum::<u64>(),
            bytes_in_use: shape.bytes() - garbage.expected,
            doubtful_bytes: garbage.doubtful,
            garbage_bytes: garbage.expected,
            knows_all_garbage: control.schedule.knows_all(notice),
            surveyed: control.schedule.surveyed.number,
            is_survey_requested: control.schedule.is_awaited(),
            merge_debt_bytes: control.debt.bytes,
            runs: shape.tables.depth(),
            failed_merges: control.failed_merges,
            backpressure: control.backpressure,
        }
    }

    /// Has the store look for the garbage of all batches so far, without delay. That is done when [`Upkeep::surveyed`] reaches the result.
    pub fn request_survey(&self) -> u64 {
        let mut writer = lock(&self.shared.writer);
        writer.notice.number += 1;
        self.shared.await_survey(&mut writer);
        writer.notice.number
    }

    /// The bytes of the tables and value files on the disk, also of unfinished ones, and of replaced ones that are about to be removed.
    /// Replaced files that a long view holds do not count, because nobody knows when their space comes back.
    pub fn bytes_in_directory(&self) -> u64 {
        let dirs = [self.shared.home.tables(), self.shared.home.values()];
        // Workers remove files meanwhile.
        let files = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let bytes: u64 = files
            .flat_map(|file| file.metadata())
            .map(|file| file.len())
            .sum();
        if self.shared.host.has_bug(Bug::CountsHeldFilesAsFree) {
            return bytes;
        }
        bytes.saturating_sub(self.shared.held_bytes())
    }

    /// Tells the store how much free space the member keeps for deletions. Merges may borrow it, but not to copy files that a long view holds.
    pub fn note_reserve(&self, bytes: u64) {
        self.shared
            .space
            .member_reserve_bytes
            .store(bytes, Ordering::Relaxed);
    }

    /// Tells the store how far it can grow beyond its [`Footprint`]: on its disk, and below its quota. With little room it tolerates
    /// less garbage, and so writes more.
    pub fn note_room(&self, free_bytes: u64, bytes_below_quota: u64) {
        let is_near_reserve = free_bytes / HELD_COPY_RESERVES < self.shared.member_reserve_bytes();
        self.shared
            .space
            .is_near_reserve
            .store(is_near_reserve, Ordering::Relaxed);
        let is_tight = free_bytes.min(bytes_below_quota) < self.footprint().total / TIGHT_PART;
        let was_tight = self.shared.space.is_tight.swap(is_tight, Ordering::Relaxed);
        if is_tight && !was_tight {
            self.shared.wake_merges(|_| ());
        }
    }

    /// While the disk is short of space, the store frees all that is deleted at once, however much it must rewrite for that.
    pub fn set_short_of_space(&self, is_short: bool) {
        let was_short = self.shared.space.is_short.swap(is_short, Ordering::Relaxed);
        if is_short && !was_short {
            self.request_survey();
            self.shared.announce(|control| {
                control.collect = true;
                control.turnover.has_deletions = true;
            });
        }
    }

    /// Begins a flush, unless one is under way. Does not wait for it.
    pub fn flush_soon(&self) {
        self.shared.rotate_if_idle(&mut lock(&self.shared.writer));
    }
}

impl Shared {
    pub(super) fn is_short(&self) -> bool {
        self.space.is_short.load(Ordering::Relaxed)
    }

    pub(super) fn pressure(&self) -> Pressure {
        if self.is_short() {
            Pressure::Short
        } else if self.space.is_tight.load(Ordering::Relaxed) {
            Pressure::Tight
        } else {
            Pressure::None
        }
    }

    /// Makes the survey for the applier's last notice urgent.
    pub(super) fn await_survey(&self, writer: &mut Writer) {
        self.wake_merges(|control| control.schedule.awaited = writer.notice.number);
        self.pass_notice(writer);
    }

    /// Updates [`Upkeep::garbage_bytes`] after entries were marked.
    pub(super) fn count_garbage(&self) {
        let mut structure = lock(&self.structure);
        let (tables, values) = structure.files();
        structure.set_files(tables, values);
    }

    /// How much the next step should write at most. It leaves half of the free space to flushes and to the log.
    pub(super) fn step_bytes(&self) -> u64 {
        (STEP_TABLES * self.table_bytes()).min(self.free_bytes() / 2)
    }

    fn member_reserve_bytes(&self) -> u64 {
        self.space.member_reserve_bytes.load(Ordering::Relaxed)
    }

    /// Whether the disk has so little room that an operator should know who holds files.
    pub(super) fn are_holds_costly(&self) -> bool {
        let has_put_off =
            lock(&self.space.put_off_at).is_some_and(|at| self.host.now() - at < PUT_OFF_REPORTED);
        has_put_off || self.is_short() || self.space.is_near_reserve.load(Ordering::Relaxed)
    }

    /// Fails if a copy of `bytes` would take space that the member needs, and not give it back.
    fn protect_reserve(&self, bytes: u64, originals: &[FileId]) -> Result<(), Fault> {
        let reserve = self.member_reserve_bytes();
        let left = || {
            let others = self.space.reserved_bytes.load(Ordering::Relaxed);
            self.free_bytes().saturating_sub(others + bytes)
        };
        if bytes == 0 || left() / HELD_COPY_RESERVES >= reserve || self.host.has_bug(Bug::CopiesHeldFiles) {
            return Ok(());
        }

        // Any read may turn out to be long. So the reserve is lent again only when the earlier steps have paid it back.
        while self.returning_bytes() > reserve / RETURNING_PART && left() < reserve {
            self.goes_on()?;
            self.host.sleep(RETURNING_POLL);
        }

        let held = self.held_files();
        if originals.iter().any(|file| held.contains(file)) {
            *lock(&self.space.put_off_at) = Some(self.host.now());
            return Err(Fault::Held);
        }
        Ok(())
    }

    /// Fails unless the disk has room for new files of this size, beside those of other merges. They will replace `originals`.
    pub(super) fn reserve(&self, bytes: u64, originals: &[FileId]) -> Result<Reservation<'_>, Fault> {
        let bytes = bytes + bytes / MARGIN_PART;
        self.protect_reserve(bytes, originals)?;
        let others = self.space.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation {
            space: &self.space,
            bytes,
        };
        match self.free_bytes().saturating_sub(others) {
            free if free >= bytes => Ok(reservation),
            free => Err(Fault::NoSpace(format!(
                "the merge needs {bytes} bytes, and {free} are free"
            ))),
        }
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.host.free_bytes(self.home.path())
    }

    pub(super) fn note_failed_merge(&self, why: &str, retry_in: Duration) {
        lock(&self.control).failed_merges += 1;
        tracing::warn!(
            error = why,
            ?retry_in,
            "cannot merge the store's files: the disk is full; add space"
        );
    }
}
