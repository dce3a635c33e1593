//! A process's disk and state machine at work, as the server's threads do it: the log's writer takes everything
//! that waits and makes it durable with one sync; the applier does one thing after the other.

use std::collections::VecDeque;

use kvorum_model::LogEntry;
use kvorum_mvcc::{Options, RevisionEvents, Wanted};
use kvorum_raft::{Entry, EntryKind, Index, LogId, MemberId, Micros, Persist, SnapshotMeta};
use kvorum_replica::{Applications, Input, QueuedWork, Staged, newest_purge};
use kvorum_wal::{Space, WalError};

use crate::bugs::Bug;
use crate::clients::Answer;
use crate::damage::Rot;
use crate::env::{Env, Event, ProcessEvent};
use crate::filling::SpaceBug;
use crate::keyed;
use crate::marks::Mark;
use crate::process::Process;
use crate::trials::Trial;

/// Between two tries to write to a full disk.
const SPACE_RETRY: Micros = 250_000;
/// Most writes in one batch.
const WRITES_MAX: usize = 1024;

/// Work for the log's writer.
#[derive(Debug)]
pub(crate) enum LogWork {
    Persist(Persist),
    Purge(SnapshotMeta),
}

impl LogWork {
    fn queued(&self) -> QueuedWork<'_> {
        match self {
            LogWork::Persist(persist) => QueuedWork::Persist(persist),
            LogWork::Purge(base) => QueuedWork::Purge(base),
        }
    }
}

/// Work for the applier.
#[derive(Debug)]
pub(crate) enum ApplyWork {
    Apply(Vec<Entry>),
    BuildSnapshot { peer: MemberId, at_least: Index },
    Install { staged: Staged, meta: SnapshotMeta },
    DropStaged(Staged),
    InstallSettled(LogId),
    Housekeep { time_ms: u64 },
}

impl Process {
    // The log's writer.

    pub(crate) fn log_work(&mut self, env: &mut Env, work: LogWork) {
        self.log.push_back(work);
        self.kick_log(env);
    }

    fn kick_log(&mut self, env: &mut Env) {
        if !self.log_busy && !self.log.is_empty() {
            self.log_busy = true;
            let count = self.log.len().min(WRITES_MAX);
            self.log_taken = self.log.drain(..count).collect();
            let first_sync = self.prepaid_syncs() * env.profile.slowness.sync.of(self.host);
            let delay = 20 + env.random.about(env.profile.disk) + self.disk_delay + first_sync;
            self.after(env, delay, ProcessEvent::LogDone);
            if !env.calm && self.taken_bytes() > 1024 && env.random.one_in(40) {
                // Writes are short; this is how a power loss finds some under way that are large enough to be torn.
                env.schedule(
                    delay / 2,
                    Event::Crash {
                        host: self.host,
                        power: true,
                    },
                );
            }
        }
    }

    /// The first sync of a write takes its time before the disk changes, so that a crash can interrupt it. The number of
    /// further syncs is known only afterwards.
    fn prepaid_syncs(&self) -> u64 {
        u64::from(
            self.log_taken
                .iter()
                .any(|work| matches!(work, LogWork::Persist(_))),
        )
    }

    /// The time of the syncs that the disk has seen beyond the first `paid_syncs`.
    fn unpaid_time(&self, env: &Env, paid_syncs: u64) -> Micros {
        self.disk.syncs().saturating_sub(paid_syncs) * env.profile.slowness.sync.of(self.host)
    }

    fn taken_bytes(&self) -> usize {
        let entries = self.log_taken.iter().flat_map(|work| match work {
            LogWork::Persist(persist) => &persist.entries[..],
            LogWork::Purge(_) => &[],
        });
        entries.map(|entry| entry.data.len()).sum()
    }

    /// What the writer took is written now.
    pub(crate) fn log_done(&mut self, env: &mut Env) {
        self.limit_log();
        let paid_syncs = self.disk.syncs() + self.prepaid_syncs();
        let mut persists = VecDeque::new();
        let mut result = Ok(());
        while let Some(work) = self.log_taken.pop_front() {
            match work {
                LogWork::Persist(persist) => persists.push_back(persist),
                // As in the server, a later purge stands in for this one.
                LogWork::Purge(_) if newest_purge(self.log_taken.iter().map(LogWork::queued)).is_some() => {}
                LogWork::Purge(meta) => {
                    result = self.write_log(env, &mut persists, paid_syncs);
                    if result.is_ok() {
                        result = self.assembly.log.purge(&meta);
                    } else {
                        self.log_taken.push_front(LogWork::Purge(meta));
                    }
                    if result.is_err() {
                        break;
                    }
                }
            }
        }
        if result.is_ok() {
            result = self.write_log(env, &mut persists, paid_syncs);
        }
        match result {
            Ok(()) => match self.unpaid_time(env, paid_syncs) {
                0 => self.log_synced(env),
                time => self.after(env, time, ProcessEvent::LogSynced),
            },
            Err(WalError::NoSpace { .. }) => {
                env.reach(Mark::DiskFull);
                for persist in persists.into_iter().rev() {
                    self.log_taken.push_front(LogWork::Persist(persist));
                }
                if !self.log_exhausted {
                    self.log_exhausted = true;
                    self.tell_space(env);
                }
                self.after(env, SPACE_RETRY, ProcessEvent::LogRetry);
            }
            Err(error) => {
                // The writer's thread ends here: `log_busy` stays set.
                if !self.excused {
                    env.fail(format!("member {}: the log fails: {error}", self.id));
                }
                env.reach(Mark::DiskFailed);
                self.push(env, Input::PersistFailed);
            }
        }
    }

    /// The writer is free for its next batch.
    pub(crate) fn log_synced(&mut self, env: &mut Env) {
        if self.log_taken.is_empty() {
            self.log_busy = false;
            self.follow_space(env);
            self.kick_log(env);
        }
    }

    /// Writes what waits, tells the replica, and notes what the disk holds now.
    fn write_log(
        &mut self,
        env: &mut Env,
        persists: &mut VecDeque<Persist>,
        paid_syncs: u64,
    ) -> Result<(), WalError> {
        if persists.is_empty() {
            return Ok(());
        }
        if env.has_bug(Bug::VoteNotWritten) {
            let votes = persists
                .iter_mut()
                .filter_map(|persist| persist.hard_state.as_mut());
            votes.for_each(|hard_state| hard_state.vote = 0);
        }
        if env.has_bug(Bug::CommitMarkTooHigh) {
            for persist in persists.iter_mut() {
                persist.commit_mark = persist
                    .entries
                    .last()
                    .map_or(persist.commit_mark, |entry| entry.index);
            }
        }
        if env.has_bug(Bug::SyncDropped) {
            self.before_last_write = Some(self.disk.fork());
        }
        let hard_state = persists.iter().rev().find_map(|persist| persist.hard_state);
        let commit_mark = persists.back().map_or(0, |persist| persist.commit_mark);
        let seq = self.assembly.log.write(persists)?;
        self.durable_commit = self.durable_commit.max(commit_mark);
        if let Some(hard_state) = hard_state {
            (self.on_disk.term, self.on_disk.vote) = (hard_state.term, hard_state.vote);
        }
        self.on_disk.last = self.assembly.log.wal().stats().last_index;
        if !env.has_bug(Bug::PersistedTooEarly) {
            let persisted = Input::Persisted(seq);
            match self.unpaid_time(env, paid_syncs) {
                0 => self.push(env, persisted),
                time => self.after(env, time, ProcessEvent::Notice(Box::new(persisted))),
            }
        }
        Ok(())
    }

    /// Tells the replica when claiming space ahead begins to fail, and when it works again.
    pub(crate) fn follow_space(&mut self, env: &mut Env) {
        let exhausted = self.assembly.log.wal().space() == Space::Exhausted;
        if exhausted != self.log_exhausted {
            self.log_exhausted = exhausted;
            self.tell_space(env);
        }
        if exhausted {
            env.reach(Mark::DiskFull);
            self.after(env, SPACE_RETRY, ProcessEvent::LogRetry);
        }
    }

    fn tell_space(&mut self, env: &mut Env) {
        let exhausted = self.log_exhausted;
        if self.space.is_some() {
            self.report_full_parts(env);
        } else if !env.has_bug(Bug::FullDiskNotTold) {
            self.push(env, Input::Space { exhausted });
        }
    }

    /// Tries a full disk again.
    pub(crate) fn log_retry(&mut self, env: &mut Env) {
        if !self.log_taken.is_empty() {
            self.purge_early(env);
            return self.log_done(env);
        }
        if !self.log_busy && self.log_exhausted {
            self.limit_log();
            match self.assembly.log.wal().retry_claim() {
                Ok(_) => self.follow_space(env),
                Err(error) if self.excused => {
                    env.note(format_args!("{} cannot claim space: {error}", self.id));
                    self.log_busy = true;
                    self.push(env, Input::PersistFailed);
                }
                Err(error) => env.fail(format!("member {}: the log fails: {error}", self.id)),
            }
        }
    }

    /// Lets the newest purge overtake the writes that wait for space, but no snapshot.
    fn purge_early(&mut self, env: &mut Env) {
        if self.excused || env.has_space_bug(SpaceBug::PurgeWaitsForWrites) {
            return;
        }
        self.limit_log();
        if let Some(base) = newest_purge(self.log_taken.iter().chain(&self.log).map(LogWork::queued))
            && let Err(error) = self.assembly.log.purge(base)
        {
            env.fail(format!("member {}: the log fails: {error}", self.id));
        }
    }

    /// Half of what the writer took may be on its way to the disk when the power goes: how far it came is decided
    /// by the number of IOs it still gets.
    pub(crate) fn cut_log_write(&mut self, env: &mut Env) {
        let mut persists: VecDeque<Persist> = std::mem::take(&mut self.log_taken)
            .into_iter()
            .filter_map(|work| match work {
                LogWork::Persist(persist) => Some(persist),
                LogWork::Purge(_) => None,
            })
            .collect();
        if persists.is_empty() || env.random.one_in(4) {
            return;
        }
        let io = self.disk.ios() + env.random.between(1, 3);
        self.disk.fail_at(io, kvorum_wal::disk::Fault::Crash);
        // Its result is of no interest: nobody is left to hear of it.
        let written = self.assembly.log.write(&mut persists).is_ok();
        env.note(format_args!(
            "{} dies writing its log, {}",
            self.id,
            if written { "at the end" } else { "within" }
        ));
    }

    pub(crate) fn fetch_done(&mut self, env: &mut Env, id: u64, from: Index, to: Index, bytes_max: usize) {
        self.slow_fetches.remove(&id);
        let entries = self.assembly.log.reader().fetch(from, to, bytes_max);
        if entries.as_ref().is_err_and(WalError::is_damage) && env.has_bug_of(Trial::UnreadableEntry) {
            return self.push(env, Input::PersistFailed);
        }
        let entries = entries.unwrap_or_else(|error| {
            // A snapshot may have taken their place meanwhile. Whether anybody still wants them, the core knows.
            env.note(format_args!(
                "{}: entries {from} to {to} cannot be read: {error}",
                self.id
            ));
            Vec::new()
        });
        self.push(env, Input::Fetched { id, entries });
    }

    // The applier.

    pub(crate) fn apply_work(&mut self, env: &mut Env, work: ApplyWork) {
        self.apply.push_back(work);
        self.kick_apply(env);
    }

    /// Whether a snapshot is being installed, or will be.
    pub(crate) fn installs_waiting(&self) -> bool {
        let installs = |work: &ApplyWork| matches!(work, ApplyWork::Install { .. });
        self.apply.iter().any(installs)
    }

    /// Whether the applier is busy with a snapshot: that is made to take long.
    pub(crate) fn is_installing(&self) -> bool {
        self.apply_busy && matches!(self.apply.front(), Some(ApplyWork::Install { .. }))
    }

    fn kick_apply(&mut self, env: &mut Env) {
        if !self.apply_busy && !self.apply.is_empty() {
            self.apply_busy = true;
            let mut delay =
                5 + env.random.about(env.profile.apply) + env.profile.slowness.apply.of(self.host);
            if matches!(self.apply.front(), Some(ApplyWork::Install { .. }))
                && !env.calm
                && env.random.one_in(2)
            {
                // States are small; this is how an install takes so long that its sender sends another snapshot.
                delay += env.random.about(6 * env.profile.election_timeout);
            }
            self.after(env, delay, ProcessEvent::ApplyDone);
        }
    }

    /// The applier does the next thing; entries that follow each other are one batch.
    pub(crate) fn apply_done(&mut self, env: &mut Env) {
        self.apply_busy = false;
        if self.rot == Rot::Hidden && env.random.one_in(200) {
            self.find_damage(env);
        }
        match self.apply.pop_front().expect("the applier is busy with it") {
            ApplyWork::Install { staged, meta } => self.install(env, staged, meta),
            ApplyWork::DropStaged(staged) => self.drop_staged(env, staged),
            _ if self.knows_damage() => {}
            ApplyWork::Apply(mut entries) => {
                while let Some(ApplyWork::Apply(more)) = self.apply.front_mut() {
                    entries.append(more);
                    self.apply.pop_front();
                }
                self.apply_entries(env, entries);
            }
            ApplyWork::BuildSnapshot { peer, at_least } => self.wanted.push((peer, at_least)),
            ApplyWork::InstallSettled(last) => {
                self.install
                    .take_if(|install| *install == (last.index, last.term));
            }
            ApplyWork::Housekeep { time_ms } => {
                let found = self.assembly.apply.housekeeping(time_ms);
                self.push(env, Input::Housekeeping(found));
            }
        }
        self.build_wanted(env);
        self.kick_apply(env);
    }

    /// Opens the views whose index is reached.
    fn build_wanted(&mut self, env: &mut Env) {
        let applied = self.assembly.apply.applied().index;
        let reached: Vec<_> = self
            .wanted
            .extract_if(.., |(_, at_least)| *at_least <= applied)
            .collect();
        for (peer, _) in reached {
            match self.assembly.apply.snapshot_meta() {
                Ok(meta) => {
                    let view = self.machine().snapshot();
                    self.views.insert(peer, view);
                    self.push(env, Input::SnapshotBuilt { peer, meta });
                }
                Err(error) => env.fail(format!("member {}: {error}", self.id)),
            }
        }
    }

    fn apply_entries(&mut self, env: &mut Env, mut entries: Vec<Entry>) {
        for entry in &entries {
            if entry.kind == EntryKind::Command {
                self.note_session(env, Process::session_of(&entry.data), entry.index);
            }
        }
        if env.has_bug(Bug::CommandSkipped) && self.id.is_multiple_of(3) && env.random.one_in(500) {
            let commands = entries
                .iter_mut()
                .filter(|entry| entry.kind == EntryKind::Command);
            commands.take(1).for_each(|entry| entry.kind = EntryKind::Noop);
        }
        if env.has_bug(Bug::OwnTimeApplied) {
            let own_ms = self.clock.local(env.now) / 1000;
            for entry in entries
                .iter_mut()
                .filter(|entry| entry.kind == EntryKind::Command)
            {
                let mut data = entry.data.to_vec();
                LogEntry::stamp(&mut data, own_ms);
                entry.data = data.into();
            }
        }
        if env.has_bug(Bug::KeysExpireEarly) {
            entries.iter_mut().for_each(keyed::outlast_all_keys);
        }
        let keys_before = self.assembly.apply.machine().idempotency_keys();
        // Members differ in this, and must still reach the same digests.
        self.assembly
            .apply
            .machine_mut()
            .set_reads_previous(self.id.is_multiple_of(2));
        // Members that are not upgraded yet run without a limit, and must reach the same digests, too.
        let is_limited = self.feature_level == kvorum_mvcc::FEATURE_LEVEL;
        if is_limited && !env.has_bug(Bug::ApplierUnlimited) {
            let limit = kvorum_mvcc::MemoryLimit::new(self.id, self.boot, crate::memory::APPLIER_BYTES);
            self.assembly.apply.machine_mut().limit_memory(limit);
        }
        let entry_bytes = entries.iter().map(|entry| entry.data.len()).sum();
        let now_ms = self.clock.local(env.now) / 1000;
        let applied = self
            .assembly
            .apply
            .apply_waiting(entries, &mut |store, needed_bytes| {
                self.space
                    .as_mut()
                    .is_some_and(|space| space.wait(env, store, needed_bytes, now_ms))
            });
        let Applications {
            mut replies,
            events,
            mut report,
            // Simulated clients do not log in.
            auth: _,
        } = match applied {
            Ok(done) => done,
            Err(_)
                if self
                    .space
                    .as_ref()
                    .is_some_and(|space| space.stuck_since.is_some()) =>
            {
                self.apply_busy = true;
                self.wanted.clear();
                return self.keep_space(env, 0);
            }
            Err(error) => return env.fail(format!("member {} cannot apply: {error}", self.id)),
        };
        let check = env
            .leases
            .applied(env.now, &report.leases, &self.completed(&events));
        env.must(check);
        if is_limited {
            let check = crate::memory::check_applier(&env.profile, entry_bytes, &replies, &events);
            env.must(check.map_err(|why| format!("member {}: {why}", self.id)));
        }
        for unread in self.assembly.apply.machine_mut().take_unread() {
            match unread.read(&|_| usize::MAX) {
                Ok(applied) => replies.push(applied),
                Err(error) => env.fail(format!("member {} cannot read an answer: {error}", self.id)),
            }
        }
        keyed::note_marks(
            env,
            keys_before,
            self.assembly.apply.machine().idempotency_keys(),
            &replies,
        );
        for applied in replies {
            let answer = Answer::Applied {
                revision: applied.revision,
                result: applied.result,
            };
            self.answer_write(env, applied.origin, answer);
        }
        self.feed_watchers(env, events);
        self.maintain(env, entry_bytes);
        report.flushed = self.flushed(env);
        self.note_state(env);
        if env.has_bug(Bug::MembersNotTold) {
            report.cluster = None;
        }
        self.report_applied(env, report);
    }

    /// These revisions, with the events that the applier had no room for read from the history.
    fn completed(&self, revisions: &[RevisionEvents]) -> Vec<RevisionEvents> {
        let mut revisions = revisions.to_vec();
        for lacking in revisions.iter_mut().filter(|revision| revision.events.is_empty()) {
            let view = self.machine().reader().view();
            if let Ok(mut page) = view.history(lacking.revision, 1, usize::MAX, |_, _, _| Wanted::Yes) {
                page.events
                    .retain(|event| event.kv.mod_revision == lacking.revision);
                lacking.events = page.events.into();
            }
        }
        revisions
    }

    /// Removes compacted history, and flushes some of the batches that wait.
    fn maintain(&mut self, env: &mut Env, entry_bytes: usize) {
        if self.space.is_some() {
            self.keep_space(env, entry_bytes);
        } else {
            let now_ms = self.clock.local(env.now) / 1000;
            match self.assembly.apply.machine_mut().maintenance(now_ms) {
                Ok(done) if done.removed > 0 => env.reach(Mark::HistoryRemoved),
                Ok(_) => {}
                Err(error) => env.fail(format!("member {}: maintenance fails: {error}", self.id)),
            }
        }
        if env.random.one_in(env.profile.flush_one_in) {
            self.machine().store().work(&mut env.random);
        }
    }

    fn flushed(&self, env: &Env) -> Index {
        let machine = self.machine();
        if env.has_bug(Bug::FlushedTooHigh) {
            machine.applied().1
        } else {
            machine.flushed()
        }
    }

    /// Holds the state against everybody else's.
    fn note_state(&self, env: &mut Env) {
        let machine = self.machine();
        let (index, digest) = (machine.applied().1, machine.digest());
        env.truth.reports.push((self.id, index, digest));
        let check = env.truth.reaches(self.id, index, digest);
        env.must(check);
    }

    /// A staged snapshot is not wanted.
    fn drop_staged(&mut self, env: &mut Env, staged: Staged) {
        env.reach(Mark::SnapshotUnwanted);
        if self.staged.remove(&staged).is_none() {
            env.fail(format!("member {} drops a snapshot that is not staged", self.id));
        }
    }

    /// The staged snapshot becomes the state.
    fn install(&mut self, env: &mut Env, staged: Staged, meta: SnapshotMeta) {
        let last = meta.last;
        let Some(machine) = self.staged.remove(&staged) else {
            return env.fail(format!(
                "member {} installs a snapshot at {last:?} that is not staged",
                self.id
            ));
        };
        env.reach(Mark::SnapshotInstalled);
        env.note_install(self.id);
        self.rot = Rot::Sound;
        let report = self.assembly.apply.install(machine);
        self.install = (!env.has_bug(Bug::InstallRecordLost)).then_some((meta.last.index, meta.last.term));
        self.note_state(env);
        self.watch_installed(env);
        self.push(env, Input::Installed { meta, report });
        if !env.calm && env.random.one_in(3) {
            // The log's reset follows at once; this is how a crash comes between.
            let delay = env.random.about(env.profile.disk);
            let power = env.random.one_in(2);
            env.schedule(
                delay,
                Event::Crash {
                    host: self.host,
                    power,
                },
            );
        }
    }

    /// Settings of a state machine in a simulated world.
    pub(crate) fn machine_options(&self) -> Options {
        machine_options(self.feature_level)
    }
}

/// Settings of a state machine in a simulated world: little memory, slow removal.
pub(crate) fn machine_options(feature_level_max: u32) -> Options {
    Options {
        feature_level_max,
        cache_bytes: 4096,
        removals_per_second: 2000,
        ..Options::default()
    }
}
