//! Seals memtables, and writes them to tables: oldest first, one at a time, each in one commit.

use std::iter::Peekable;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use lsm_tree::InternalValue;

use super::commit::Edit;
use super::control::{Control, Worker, retry_after};
use super::fault::{Fault, caught};
use super::shape::Sealed;
use super::syncs::both;
use super::table::Volume;
use super::tables::Zone;
use super::values::{self, Pointer};
use super::{Shared, TABLE_BYTES_MAX, Writer, lock};

/// A compaction waits for its flush at most as long as a memtable takes to fill at this rate: four seconds by default.
const EARLY_FLUSH_BYTES_PER_MS: u64 = 4 << 10;
/// A store that is being loaded writes a memtable in about so many parts at once.
const PARTS_MAX: u64 = 4;

pub(super) struct Flusher {
    shared: Arc<Shared>,
    /// When a full disk is tried again.
    retry_at: Instant,
}

impl Flusher {
    pub fn new(shared: Arc<Shared>) -> Flusher {
        Flusher {
            retry_at: shared.host.now(),
            shared,
        }
    }
}

impl Worker for Flusher {
    fn due_in(&self, control: &Control, now: Instant) -> Duration {
        if control.unflushed == 0 {
            Duration::MAX
        } else if control.no_space {
            self.retry_at.saturating_duration_since(now)
        } else {
            Duration::ZERO
        }
    }

    fn turn(&mut self) {
        let shared = &self.shared;
        match caught("flushing", || shared.flush_oldest()) {
            Ok(()) => lock(&shared.control).no_space = false,
            Err(Fault::NoSpace(_)) => {
                shared.announce(|control| control.no_space = control.unflushed > 0);
                self.retry_at = shared.host.now() + retry_after();
            }
            Err(fault) => shared.latch(&fault),
        }
    }
}

impl Shared {
    /// Seals the active memtable, unless it is empty, and hands it to the flush.
    pub(super) fn rotate(&self, writer: &mut Writer) {
        if writer.active.size() == 0 {
            return;
        }
        let mut structure = lock(&self.structure);
        writer.active = structure.rotate(Sealed {
            mark: writer.mark,
            notice: writer.notice,
        });
        writer.seal_bytes = self.options.seal_bytes(writer.mark);
        writer.sealed_at = self.host.now();
        self.published.reshape(structure.shape());
        self.announce(|control| control.unflushed += 1);
    }

    /// Seals the active memtable early, unless a flush is under way.
    pub(super) fn rotate_if_idle(&self, writer: &mut Writer) {
        if lock(&self.control).unflushed == 0 {
            self.rotate(writer);
        }
    }

    /// Flushes all batches, and waits for that.
    pub(super) fn flush_all(&self, writer: &mut Writer) -> Result<(), Fault> {
        self.rotate(writer);
        self.wait_for_flush()?;
        self.pass_notice(writer);
        Ok(())
    }

    /// Brings the applier's notice to the merges. It must not arrive before the batches that it describes are durable: a crash
    /// would otherwise take back a compaction whose history is gone.
    pub(super) fn pass_notice(&self, writer: &mut Writer) {
        let control = lock(&self.control);
        if control.unflushed > 0 || control.schedule.durable.number == writer.notice.number {
            return;
        }
        let is_urgent = control.schedule.awaits_flush() || self.is_short();
        drop(control);
        let patience = Duration::from_millis(self.options.memtable_bytes / EARLY_FLUSH_BYTES_PER_MS);
        if writer.active.size() == 0 {
            self.wake_merges(|control| control.schedule.durable = writer.notice);
        } else if is_urgent || self.host.now() - writer.sealed_at >= patience {
            self.rotate(writer);
        }
    }

    fn flush_oldest(&self) -> Result<(), Fault> {
        self.settle()?;
        let Some(memtable) = lock(&self.structure).oldest_sealed() else {
            return Ok(());
        };
        // Every view that reads the tables sees all of these batches, so only the newest write of each key matters.
        let entries = memtable.newest().peekable();
        let values = values::file::Writer::new(self.home.values(), &self.value_file_ids);
        let edit = match self.is_loading.load(Ordering::Relaxed) {
            true => self.write_parts(entries, values, TABLE_BYTES_MAX.max(memtable.size() / PARTS_MAX))?,
            false => self.write_zones(entries, values)?,
        };

        let mut control = lock(&self.control);
        control.turnover.value_bytes += edit
            .added_values
            .iter()
            .map(|file| file.listing.bytes)
            .sum::<u64>();
        for file in edit
            .flushed
            .iter()
            .filter(|file| file.table.tombstone_count() > 0)
        {
            control.has_unflushed_tombstones = true;
            // Sessions delete a record with nearly every write. Ordinary merges remove those soon enough.
            if Zone::of(file.first_key()) == Zone::Versions {
                control.schedule.suspects += file.table.tombstone_count();
            }
        }
        drop(control);
        self.commit(edit)
    }

    /// Writes sorted entries into durable files. While the last table of a zone is synced, another thread goes on with the next
    /// zone, because the writer of a table cannot leave its thread.
    fn write_zones(
        &self,
        mut entries: Peekable<impl Iterator<Item = InternalValue> + Send>,
        mut values: values::file::Writer<'_>,
    ) -> Result<Edit, Fault> {
        let Some(zone) = entries.peek().map(zone_of) else {
            return Ok(Edit {
                added_values: values.finish()?,
                ..Edit::default()
            });
        };
        let mut tables = self.table_writer();
        while let Some(entry) = entries.next_if(|entry| zone_of(entry) == zone) {
            tables.write(self.set_value_apart(entry, &mut values)?)?;
        }
        let (first, mut edit) = both(|| tables.finish(), || self.write_zones(entries, values))?;
        edit.flushed.splice(..0, first);
        Ok(edit)
    }

    /// Like [`Self::write_zones`], but each `part_bytes` of entries get a thread and tables of their own. That takes several cores and
    /// much of the disk, so it is only for a store that serves nobody yet.
    fn write_parts(
        &self,
        mut entries: Peekable<impl Iterator<Item = InternalValue> + Send>,
        mut values: values::file::Writer<'_>,
        part_bytes: u64,
    ) -> Result<Edit, Fault> {
        let Some(zone) = entries.peek().map(zone_of) else {
            return self.write_zones(entries, values);
        };
        let (mut part, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = entries.next_if(|entry| bytes < part_bytes && zone_of(entry) == zone) {
            let entry = self.set_value_apart(entry, &mut values)?;
            bytes += Volume::of(&entry).raw_bytes;
            part.push(entry);
        }
        let write_part = || {
            let mut tables = self.table_writer();
            part.into_iter().try_for_each(|entry| tables.write(entry))?;
            tables.finish()
        };
        let (first, mut edit) = both(write_part, || self.write_parts(entries, values, part_bytes))?;
        edit.flushed.splice(..0, first);
        Ok(edit)
    }

    /// Moves a large value to a value file, and returns its entry with a pointer.
    #[inline]
    fn set_value_apart(
        &self,
        mut entry: InternalValue,
        values: &mut values::file::Writer<'_>,
    ) -> Result<InternalValue, Fault> {
        let apart_bytes_min = self.apart_bytes_min.load(Ordering::Relaxed);
        if entry.value.len() >= apart_bytes_min || Pointer::decode(&entry.value).is_some() {
            let number = self.next_value.fetch_add(1, Ordering::Relaxed);
            let pointer = values.write(number, &entry.value, self.options.compress);
            entry.value = pointer
                .map_err(|error| Fault::io("writing a value file", &error))?
                .into();
        }
        Ok(entry)
    }

    /// Tells all threads that a memtable is durable.
    pub(super) fn note_flushed(&self, sealed: Sealed) {
        self.flushed_mark.store(sealed.mark, Ordering::Release);
        self.wake_merges(|control| {
            let has_tombstones = std::mem::take(&mut control.has_unflushed_tombstones);
            control.unflushed -= 1;
            control.no_space = false;
            control.collect = true;
            control.turnover.has_deletions |= has_tombstones;
            control.schedule.is_stale |= has_tombstones;
            control.schedule.durable = sealed.notice;
        });
    }
}

fn zone_of(entry: &InternalValue) -> Zone {
    Zone::of(&entry.key.user_key)
}
