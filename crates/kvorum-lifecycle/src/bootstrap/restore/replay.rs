//! Makes the state of one moment from a backup: loads a base, and applies the entries behind it as the cluster did.

use std::collections::VecDeque;
use std::io::BufReader;

use kvorum_api::clock;
use kvorum_backup::{Archive, BaseReader, Catalog, ChangesReader, Plan, Point, Stop};
use kvorum_model::{Command, LogEntry, Revision};
use kvorum_mvcc::follow::preview;
use kvorum_mvcc::{LsmStore, MemoryLimit, ReadView, SnapshotSink, StateMachine, StoreError};
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;
use kvorum_raft::{Entry, EntryKind};
use kvorum_replica::ApplyDriver;
use kvorum_runtime::backup::{command_of, point_of};

use super::cutoff::Cutoff;
use super::saved::read_frames;
use super::{Error, ErrorKind, Progress};

/// At most so many entries, or about so many bytes of them, are applied as one batch.
const BATCH_ENTRIES: usize = 1024;
const BATCH_BYTES: usize = 4 << 20;

/// The plan for a moment.
pub(super) fn plan(catalog: &Catalog, at: BackupMoment) -> Result<Plan, kvorum_backup::Error> {
    match at {
        BackupMoment::Revision(revision) => catalog.plan_revision(revision),
        BackupMoment::Time(wall_ms) => catalog.plan_time(wall_ms),
        _ => catalog.plan_newest(),
    }
}

/// The point of a restored state. It has no time unless a leader had written its clock by then.
fn moment_of(view: &ReadView<LsmStore>) -> Result<Point, StoreError> {
    let mut point = point_of(view)?;
    if view.wall_offset_ms()?.is_none() {
        point.wall_ms = 0;
    }
    Ok(point)
}

/// The moment at which a replay has stopped.
#[derive(Clone, Debug, Default)]
pub struct Reached {
    /// Its revision and time.
    pub point: Point,
    /// Why it may differ from the moment that was asked for.
    pub warning: Option<String>,
}

/// A state on its way through the changes of a backup.
pub(super) struct Replay {
    driver: ApplyDriver<LsmStore>,
    changes: ChangesReader,
    /// What is left of the last object, and the state that the cluster had after it.
    pending: VecDeque<Entry>,
    end: Option<Point>,
    /// The wall clock minus cluster time, after the applied entries and those of the next batch.
    offset_ms: Option<i64>,
    bytes: u64,
    cutoff: Cutoff,
    /// No stop leads beyond this revision.
    pub(super) revision_max: Revision,
}

impl Replay {
    /// Loads the base of `plan` into an empty store.
    pub(super) fn begin(
        options: &MemberOptions,
        archive: &Archive,
        (plan, base): (&Plan, &mut BaseReader),
        store: LsmStore,
        progress: Progress<'_>,
    ) -> Result<Replay, Error> {
        let (mut sink, mut bytes) = (SnapshotSink::new(store)?, 0);
        read_frames(&mut BufReader::new(base), &mut |frame| {
            bytes += frame.len() as u64;
            progress("restoring the full backup", bytes, 0);
            sink.push(frame)?;
            Ok(sink.is_complete())
        })?;
        let memory = options.memory_parts();
        let mut machine = sink.finish(kvorum_mvcc::Options {
            cache_bytes: memory.records,
            hint_bytes: memory.places,
            key_index_bytes: memory.key_index,
            skip: options.storage.skip_entries.iter().copied().collect(),
            ..kvorum_mvcc::Options::default()
        })?;
        machine.set_reads_previous(false);
        machine.limit_memory(MemoryLimit::new(0, 0, BATCH_BYTES));
        let mut replay = Replay {
            offset_ms: machine.reader().view().wall_offset_ms()?,
            driver: ApplyDriver::new(machine),
            changes: archive.changes(plan),
            pending: VecDeque::new(),
            end: Some(plan.start()),
            bytes: 0,
            cutoff: Cutoff::default(),
            revision_max: Revision::MAX,
        };
        replay.check_end()?;
        Ok(replay)
    }

    pub(super) fn machine(&self) -> &StateMachine<LsmStore> {
        self.driver.machine()
    }

    pub(super) fn into_machine(self) -> StateMachine<LsmStore> {
        self.driver.into_machine()
    }

    /// Goes on to `stop`.
    pub(super) fn run_to(&mut self, stop: Stop, progress: Progress<'_>) -> Result<(), Error> {
        while self.step(stop, progress)? {}
        let (index, revision) = (self.driver.applied().index, self.machine().revision());
        match stop {
            Stop::Revision(wanted) if revision > wanted => Err(ErrorKind::Invalid.because(format!(
                "revision {wanted} was copied from the primary together with others; restore revision {revision}"
            ))),
            Stop::Revision(wanted) if revision < wanted => {
                Err(ErrorKind::Damaged.because(format!("the changes end at revision {revision}")))
            }
            Stop::Index(wanted) if index < wanted => {
                Err(ErrorKind::Damaged.because(format!("the changes end at revision {revision}")))
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::reached`], but first applies those revisions of a standby's next page that belong to the moment. The replay
    /// cannot go on afterwards.
    pub(super) fn finish(&mut self, stop: Stop) -> Result<Reached, Error> {
        if let Some(last) = self
            .cutoff
            .revision
            .filter(|last| *last > self.machine().revision())
            && let Some(entry) = self.shortened_entry(last)?
        {
            self.apply(vec![entry])?;
        }
        self.reached(stop)
    }

    /// The next entry without the revisions after `last`, if it completes a page.
    fn shortened_entry(&self, last: Revision) -> Result<Option<Entry>, Error> {
        let Some(mut entry) = self.pending.front().cloned() else {
            return Ok(None);
        };
        let mut decoded =
            LogEntry::decode(entry.data.clone()).map_err(|error| ErrorKind::Damaged.because(error))?;
        let Command::StandbyPart(part) = &decoded.command else {
            return Ok(None);
        };
        let Some(shortened) = preview::shorten_page(&self.machine().reader().view(), part, last)? else {
            return Ok(None);
        };

        decoded.command = Command::StandbyPart(shortened);
        entry.data = decoded.encode();
        Ok(Some(entry))
    }

    /// Describes the present state, once the replay has come to `stop`. It may then go on to a later stop.
    pub(super) fn reached(&mut self, stop: Stop) -> Result<Reached, Error> {
        let view = self.machine().reader().view();
        let mut point = moment_of(&view)?;
        let Stop::Time { wall_ms, .. } = stop else {
            return Ok(Reached { point, warning: None });
        };

        // A standby may have copied the last writes long after the primary made them.
        point.wall_ms = point.wall_ms.min(wall_ms);
        let warning = std::mem::take(&mut self.cutoff).warning(&view, wall_ms);
        Ok(Reached { point, warning })
    }

    /// Applies one batch; false at `stop`, or after the last entry. A compaction is the first entry of its batch, so the history
    /// has all revisions of the batch afterwards.
    pub(super) fn step(&mut self, stop: Stop, progress: Progress<'_>) -> Result<bool, Error> {
        let (index, revision) = (self.driver.applied().index, self.machine().revision());
        let entries_max = match stop {
            Stop::Index(last) => last.saturating_sub(index) as usize,
            // Other entries than a standby's make at most one revision.
            Stop::Revision(last) => (last - revision).max(0) as usize,
            _ => usize::MAX,
        };
        let entries_max = entries_max.min((self.revision_max - revision).max(0) as usize);
        while entries_max > 0 && self.pending.is_empty() {
            let Some(object) = self.changes.next() else { break };
            let (entries, end) = object?;
            self.pending = entries.into_iter().filter(|entry| entry.index > index).collect();
            self.end = end.filter(|end| end.index >= index);
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < entries_max.min(BATCH_ENTRIES)
            && bytes < BATCH_BYTES
            && let Some(entry) = self.pending.front()
        {
            let command = command_of(entry);
            let is_compaction = matches!(command, Some(Command::Compact(_)));
            let (offset_ms, written_ms) = time_of(entry, command.as_ref(), self.offset_ms);
            let is_later = match stop {
                Stop::Time { after, wall_ms } if entry.index > after => {
                    let view = self.driver.machine().reader().view();
                    self.cutoff
                        .ends_before(&view, command.as_ref(), written_ms, wall_ms)?
                }
                _ => false,
            };
            if is_later || is_compaction && !batch.is_empty() {
                break;
            }
            (self.offset_ms, bytes) = (offset_ms, bytes + entry.data.len());
            batch.extend(self.pending.pop_front());
            // An entry of a standby can make many revisions, and the cutoff must see its effect.
            if matches!(command, Some(Command::StandbyPart(_))) {
                break;
            }
        }
        if batch.is_empty() {
            return Ok(false);
        }
        self.apply(batch)?;
        self.bytes += bytes as u64;
        progress("applying the changes", self.bytes, 0);
        self.check_end().map(|()| true)
    }

    fn apply(&mut self, batch: Vec<Entry>) -> Result<(), Error> {
        self.driver
            .apply(batch)
            .map_err(|error| ErrorKind::Damaged.because(error))?;
        self.driver.machine_mut().take_unread();
        self.driver.machine_mut().maintenance(clock::now() / 1000)?;
        Ok(())
    }

    /// At the end of an object, compares the state with the one that the cluster had there.
    fn check_end(&mut self) -> Result<(), Error> {
        let machine = self.driver.machine();
        let found = (machine.applied().1, machine.revision(), machine.digest());
        match self.end.take_if(|_| self.pending.is_empty()) {
            Some(end) if (end.index, end.revision, end.digest) != found => Err(ErrorKind::Damaged.because(format!(
                "the restored state differs from the cluster's at {end}: two histories were written to this location, or the \
                 cluster skipped an entry (see --skip-entry); restore an earlier point in time"
            ))),
            _ => Ok(()),
        }
    }
}

/// The offset of the wall clock after an entry, and when the entry was written: 0 if it changes no data, `u64::MAX` if that is not known.
fn time_of(entry: &Entry, command: Option<&Command>, offset_ms: Option<i64>) -> (Option<i64>, u64) {
    let Some(time_ms) = LogEntry::peek_time(&entry.data)
        .ok()
        .filter(|_| entry.kind == EntryKind::Command)
    else {
        return (offset_ms, 0);
    };
    let offset_ms = match command {
        Some(Command::WallClock { unix_ms }) => Some(unix_ms.wrapping_sub(time_ms) as i64),
        _ => offset_ms,
    };
    (
        offset_ms,
        offset_ms.map_or(u64::MAX, |offset| time_ms.wrapping_add_signed(offset)),
    )
}

#[cfg(test)]
mod tests {
    use super::super::state::new_store;
    use super::*;

    #[test]
    fn a_state_without_the_leaders_clock_has_no_time() {
        let dir = tempfile::tempdir().unwrap();
        let store = new_store(&MemberOptions::default(), &dir.path().join("store")).unwrap();
        let machine = StateMachine::open(store, kvorum_mvcc::Options::default()).unwrap();
        assert_eq!(moment_of(&machine.reader().view()).unwrap().wall_ms, 0);
    }
}
