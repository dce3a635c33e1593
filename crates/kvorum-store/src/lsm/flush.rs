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
use super::tables::Zone;
use super::values::{self, Pointer};
use super::{Shared, Writer, lock};

/// A compaction waits for its flush at most as long as a memtable takes to fill at this rate: four seconds by default.
const EARLY_FLUSH_BYTES_PER_MS: u64 = 4 << 10;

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
        let edit = self.write_zones(
            memtable.newest().peekable(),
            values::file::Writer::new(self.home.values(), &self.value_file_ids),
        )?;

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
        let zone_of = |entry: &InternalValue| Zone::of(&entry.key.user_key);
        let Some(zone) = entries.peek().map(zone_of) else {
            return Ok(Edit {
                added_values: values.finish()?,
                ..Edit::default()
            });
        };
        let apart_bytes_min = self.apart_bytes_min.load(Ordering::Relaxed);
        let mut tables = self.table_writer();
        while let Some(mut entry) = entries.next_if(|entry| zone_of(entry) == zone) {
            if entry.value.len() >= apart_bytes_min || Pointer::decode(&entry.value).is_some() {
                let number = self.next_value.fetch_add(1, Ordering::Relaxed);
                let pointer = values.write(number, &entry.value, self.options.compress);
                entry.value = pointer
                    .map_err(|error| Fault::io("writing a value file", &error))?
                    .into();
            }
            tables.write(entry)?;
        }
        let (first, mut edit) = both(|| tables.finish(), || self.write_zones(entries, values))?;
        edit.flushed.splice(..0, first);
        Ok(edit)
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
