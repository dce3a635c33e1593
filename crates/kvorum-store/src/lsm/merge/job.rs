//! Replaces a few tables by new ones. This is the only way in which entries move, and it knows nothing of revisions.

use std::collections::BTreeMap;

use super::survey::Retirement;
use crate::lsm::Shared;
use crate::lsm::commit::Edit;
use crate::lsm::fault::Fault;
use crate::lsm::holds::FileId;
use crate::lsm::pace::Pacer;
use crate::lsm::removal::Removal;
use crate::lsm::table::garbage::Garbage;
use crate::lsm::tables::cursor::Cursor;
use crate::lsm::tables::{Place, Placed};

pub(super) struct Job {
    /// By falling rank, and then by key.
    pub inputs: Vec<Placed>,
    /// The run that gets the entries.
    pub rank: u64,
    /// Entries from this key on stay in their own runs, because the job lacks other tables with such keys.
    pub end: Option<Vec<u8>>,
    /// Set if no older run exists, so that a tombstone has nothing left to hide.
    pub drops_tombstones: bool,
    /// Set if the only input becomes a segment. Only its current versions are copied then.
    pub retirement: Option<Retirement>,
}

impl Job {
    /// Copies neighbours in one run, without their dead entries.
    pub fn in_place(inputs: Vec<Placed>) -> Job {
        Job {
            rank: inputs[0].place.rank,
            inputs,
            end: None,
            drops_tombstones: false,
            retirement: None,
        }
    }

    /// The size that the new tables may have.
    pub fn bytes(&self) -> u64 {
        match &self.retirement {
            Some(retirement) => self.inputs[0].file.bytes_at_most(retirement.current.volume),
            None => self.inputs.iter().map(|table| table.file.live_bytes()).sum(),
        }
    }

    /// The inputs that have anything to copy.
    pub fn copied_files(&self) -> impl Iterator<Item = FileId> {
        let copied = self.inputs.iter().filter(|table| table.file.live_bytes() > 0);
        copied.map(|table| FileId::Table(table.file.id()))
    }

    fn write(&self, shared: &Shared) -> Result<Vec<Placed>, Fault> {
        let garbage: Vec<_> = self.inputs.iter().map(|table| table.file.garbage()).collect();
        let is_all_dead = |table: &Placed| table.file.garbage().dead.volume.entries == table.file.entries();
        let copies_nothing = match &self.retirement {
            Some(retirement) => retirement.current.volume.entries == 0,
            None => self.inputs.iter().all(is_all_dead),
        };
        if copies_nothing {
            return Ok(Vec::new());
        }

        let mut writers = BTreeMap::new();
        let mut pacer = Pacer::new(shared);
        let mut cursor = Cursor::new(&self.inputs)?;
        while let Some(scanned) = cursor.next_newest()? {
            pacer.note(&scanned.entry)?;
            let is_needed = match &self.retirement {
                Some(retirement) => retirement.current.contains(scanned.position),
                None => !garbage[scanned.table].dead.contains(scanned.position),
            };
            let is_merged = self
                .end
                .as_ref()
                .is_none_or(|end| scanned.entry.key.user_key[..] < end[..]);
            if !is_needed || is_merged && self.drops_tombstones && scanned.entry.is_tombstone() {
                continue;
            }
            let rank = if is_merged {
                self.rank
            } else {
                self.inputs[scanned.table].place.rank
            };
            let writer = writers.entry(rank).or_insert_with(|| shared.table_writer());
            writer.write(scanned.entry)?;
        }

        let expires_at = self
            .inputs
            .iter()
            .filter_map(|table| table.place.expires_at)
            .max();
        let mut written = Vec::new();
        for (rank, writer) in writers {
            let place = Place { rank, expires_at };
            written.extend(writer.finish()?.into_iter().map(|file| Placed { file, place }));
        }
        Ok(written)
    }
}

impl Shared {
    /// Runs jobs as one step: reserves their space, writes their tables, commits them together, and frees the old ones.
    pub(super) fn run_step(&self, jobs: Vec<Job>) -> Result<(), Fault> {
        let originals: Vec<FileId> = jobs.iter().flat_map(Job::copied_files).collect();
        let reservation = self.reserve(jobs.iter().map(Job::bytes).sum(), &originals)?;
        let mut edit = Edit::default();
        let mut retired = Vec::new();
        for job in jobs {
            edit.added.extend(job.write(self)?);
            if let Some(Retirement { place, current }) = job.retirement {
                let file = job.inputs[0].file.clone();
                retired.push((file.clone(), current));
                edit.added.push(Placed { file, place });
            }
            edit.removed
                .extend(job.inputs.into_iter().map(|table| table.file));
        }
        drop(reservation);
        self.replace_tables(edit)?;
        // The versions that were copied are dead in their segment, but only now that the copies are committed.
        for (file, dead) in retired {
            file.set_garbage(Garbage {
                dead,
                ..Garbage::default()
            });
        }
        self.count_garbage();
        Ok(())
    }

    /// Commits an edit, and frees what it has removed.
    pub(super) fn replace_tables(&self, edit: Edit) -> Result<(), Fault> {
        let mut gone = edit.removed.clone();
        gone.retain(|file| edit.added.iter().all(|table| table.file.id() != file.id()));
        let before: u64 = edit.removed.iter().map(|file| file.value_bytes()).sum();
        let after: u64 = edit.added.iter().map(|table| table.file.value_bytes()).sum();
        let committed = self.commit(edit);
        if before > after {
            self.announce(|control| {
                control.collect = true;
                control.turnover.has_deletions = true;
                control.turnover.value_bytes += before - after;
            });
        }
        committed?;
        // The next step waits for this space, so that the temporary space of several steps does not add up.
        let mut removal = Removal::new(&*self.host, || {
            self.goes_on().is_ok() && !self.debt().is_pressing()
        });
        for file in gone {
            removal.remove(&file.table.path.clone(), file);
        }
        Ok(())
    }
}
