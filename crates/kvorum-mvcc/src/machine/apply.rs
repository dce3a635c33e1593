//! Entries, one after the other, into one batch.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    Alarm, AuthCommand, Caller, Command, Error, LogEntry, Once, Origin, Reply, RequestOp, Revision, SkipEntry,
};
use kvorum_store::{Batch, Store, StoreError, View};
use xxhash_rust::xxh3::xxh3_64;

use super::core::Core;
use super::follow::changes_data;
use super::output::{AwaitSpace, Output, maintain_unless_full};
use super::unread::{Reads, Unread};
use super::{Applied, ApplyEntry, ApplyOutcome, Fatal, Payload, StateMachine};
use crate::auth::AuthChange;
use crate::features::{
    AUTHORS, IDEMPOTENCY_KEYS, JOIN_TOKENS_APPLIED, READS_NOT_REPLICATED, REVISIONS_IN_PARTS,
    SESSIONS_BY_PROCESS, SESSIONS_MAKE_ROOM, TERMS_KNOWN, TERMS_MARKED, asked_level,
};
use crate::follow::Part;
use crate::idempotency::owner_of;
use crate::join_tokens::JoinTokens;
use crate::keys::FETCHED_MAX;
use crate::outcome::outline;
use crate::read::ReadError;
use crate::records::Write;
use crate::sessions::{Admission, Ran};
use crate::site::chain::Chain;
use crate::state::{CONFIGURATION_KEY, STATE_KEY};

/// An answer that is to be read from history once its batch is published.
struct ToRead {
    /// Its place among the replies.
    at: usize,
    command: Command,
    /// The revision before the write.
    before: Revision,
}

impl<S: Store> StateMachine<S> {
    /// Applies committed entries, which follow the last applied one, as one batch of the store: after a crash all of
    /// them are there or none. The batch is divided between two entries only for a transaction that reads an older
    /// revision out of the same slice, and to keep [the memory limit](StateMachine::limit_memory).
    ///
    /// After an error this machine is of no more use; the process stops, or opens the store anew.
    pub fn apply(&mut self, entries: &[ApplyEntry]) -> Result<ApplyOutcome, Fatal> {
        self.apply_waiting(entries, &|_, _| false)
    }

    /// Like [`StateMachine::apply`], but a full disk is an error only if `await_space` gives up.
    pub fn apply_waiting(
        &mut self,
        entries: &[ApplyEntry],
        await_space: &AwaitSpace<'_, S>,
    ) -> Result<ApplyOutcome, Fatal> {
        if self.stopped {
            return Err(Fatal::Stopped);
        }
        self.stopped = true;
        let outcome = self.apply_all(entries, await_space)?;
        self.stopped = false;
        Ok(outcome)
    }

    fn apply_all(
        &mut self,
        entries: &[ApplyEntry],
        await_space: &AwaitSpace<'_, S>,
    ) -> Result<ApplyOutcome, Fatal> {
        // The one that was published may be old, and old views end.
        self.core.view = self.core.view_of(&self.store);
        if self.shared.keys.memory_bytes().is_none() {
            // An entry that panics here panics again below, where it can be named and skipped.
            catch_unwind(AssertUnwindSafe(|| self.core.prefetch(entries))).unwrap_or(Ok(()))?;
        }
        let (mut replies, mut to_read) = (Vec::with_capacity(entries.len()), Vec::new());
        let commands = entries.iter().filter_map(ApplyEntry::command);
        self.core.room.renew(commands.map(Bytes::len).sum());
        self.note_mark();
        self.core.writes.reserve(2 * entries.len() + 2);
        let cluster = Arc::clone(&self.core.cluster);
        let compacted = self.core.state.compacted;
        for (at, entry) in entries.iter().enumerate() {
            if at % FETCHED_MAX == 0 && entries.len() > 1 {
                let commands = entries[at..]
                    .iter()
                    .take(FETCHED_MAX)
                    .filter_map(ApplyEntry::command);
                self.shared
                    .keys
                    .fetch(commands.filter_map(|command| LogEntry::peek_put_key(command)));
            }
            let applied = self.core.state.index;
            if entry.index != applied + 1 || entry.term < self.core.state.term {
                return Err(Fatal::Order {
                    applied,
                    got: entry.index,
                });
            }
            // After a panic this machine is stopped: nobody sees what it left half done.
            match catch_unwind(AssertUnwindSafe(|| {
                self.apply_entry(entry, &mut replies, &mut to_read, await_space)
            })) {
                Ok(applied) => applied?,
                Err(panic) => match entry.command() {
                    Some(command) => {
                        let entry = entry.skip_name(command);
                        return Err(Fatal::Panic { entry });
                    }
                    None => resume_unwind(panic),
                },
            }
        }
        self.core.prefetched.clear();
        if entries.is_empty() {
            return Ok(ApplyOutcome::default());
        }
        self.write_batch(await_space)?;
        if !Arc::ptr_eq(&cluster, &self.core.cluster) {
            self.cluster_version += 1;
        }
        if self.core.state.compacted != compacted {
            self.extend_backlog()?;
        }
        self.publish();
        self.leave_to_readers(&mut replies, to_read)?;
        Ok(ApplyOutcome {
            replies,
            events: std::mem::take(&mut self.core.events),
            leases: std::mem::take(&mut self.core.leases.changes),
            auth: std::mem::take(&mut self.core.auth_changes),
        })
    }

    fn apply_entry(
        &mut self,
        entry: &ApplyEntry,
        replies: &mut Vec<Applied>,
        to_read: &mut Vec<ToRead>,
        await_space: &AwaitSpace<'_, S>,
    ) -> Result<(), Fatal> {
        let (index, term) = (entry.index, entry.term);
        let bytes = entry.command();
        let decode = |error| Fatal::Decode {
            entry: entry.skip_name(bytes.map_or(&[], |bytes| bytes)),
            error,
        };
        let is_it = |skip: &SkipEntry| {
            skip.index == index && bytes.is_some_and(|bytes| entry.skip_name(bytes) == *skip)
        };
        let skip = self.options.skip.iter().any(is_it);
        let decoded = match bytes {
            Some(bytes) if !skip => Some(LogEntry::decode(bytes.clone()).map_err(decode)?),
            _ => None,
        };
        let command = decoded.as_ref().map(|decoded| &decoded.command);
        let level = command.and_then(asked_level);
        if let Some(level) = level.filter(|level| *level > self.options.feature_level_max) {
            return Err(Fatal::FeatureLevel {
                index,
                level,
                known: self.options.feature_level_max,
            });
        }
        let reads_batch = !self.core.cluster.has(READS_NOT_REPLICATED)
            && command.is_some_and(|command| reads_above(command, self.core.view_revision));
        let installs = command.is_some_and(installs);
        if reads_batch || installs || self.core.room.is_write_due() {
            self.divide_batch(await_space)?;
        }

        let core = &mut self.core;
        let is_answered = decoded
            .as_ref()
            .is_some_and(|decoded| core.room.is_answered(decoded.origin));
        let has_session = decoded
            .as_ref()
            .is_some_and(|decoded| matches!(decoded.once, Some(Once::Session(_))));
        core.begin_answer(is_answered, has_session);
        core.digest.next_write = core.writes.len();
        (core.state.index, core.state.term) = (index, term);
        if core.cluster.has(TERMS_KNOWN) {
            core.writes.extend(core.terms.note(index, term));
        }
        if core.term_marks.lacks(term)
            && core.cluster.has(TERMS_MARKED)
            && let Some(bytes) = bytes
        {
            core.writes.push(core.term_marks.add(index, term, bytes));
            core.begin_site_term();
        }
        if let Payload::Config { configuration, .. } = &entry.payload {
            // A copy: the entry's bytes are part of a larger batch.
            core.configuration = Bytes::copy_from_slice(configuration);
            core.writes
                .push((CONFIGURATION_KEY, Some(core.configuration.clone())));
        }
        let (origin, ran) = match (bytes, decoded) {
            (Some(bytes), Some(decoded)) => {
                let origin = decoded.origin;
                let output = Output {
                    store: &self.store,
                    await_space,
                };
                let ran = core
                    .run_once(&output, decoded, bytes)
                    .map_err(|error| match error {
                        CommandError::Store(error) => Fatal::Store(error),
                        CommandError::Decode(error) => decode(error),
                    })?;
                (origin, ran)
            }
            (Some(bytes), None) => {
                let origin = LogEntry::peek_origin(bytes).unwrap_or_default();
                (origin, core.ran(Err(Error::Skipped)))
            }
            (None, _) => (Origin::default(), core.ran(Ok(Reply::Done))),
        };
        core.digest_entry(&ran.result)?;
        let Some(bytes) = bytes else { return Ok(()) };
        let mut applied = Applied {
            origin,
            index: ran.index,
            term,
            revision: ran.revision,
            result: ran.result,
        };
        if !core.settle_answer(&mut applied, is_answered) {
            let LogEntry { command, once, .. } = LogEntry::decode(bytes.clone()).map_err(decode)?;
            let before = core.revision_to_read(&command, once, &mut applied, ran.is_outline);
            let at = replies.len();
            to_read.extend(before.map(|before| ToRead { at, command, before }));
        }
        replies.push(applied);
        match installs {
            true => self.install(await_space),
            false => Ok(()),
        }
    }

    /// Moves the replies that lack records to [`StateMachine::take_unread`]. Without a memory limit, completes them.
    fn leave_to_readers(
        &mut self,
        replies: &mut Vec<Applied>,
        to_read: Vec<ToRead>,
    ) -> Result<(), StoreError> {
        if to_read.is_empty() {
            return Ok(());
        }
        let (view, mut to_read) = (self.reader().view(), to_read.into_iter().peekable());
        for (at, applied) in std::mem::take(replies).into_iter().enumerate() {
            let Some(ToRead { command, before, .. }) = to_read.next_if(|next| next.at == at) else {
                replies.push(applied);
                continue;
            };
            let unread = Unread::new(applied, command, before, view.clone());
            if self.core.room.limit.is_some() {
                self.unread.push(unread);
                continue;
            }
            match unread.read(&|_| usize::MAX) {
                Ok(applied) => replies.push(applied),
                Err(ReadError::Store(error)) => return Err(error),
                Err(error) => unreachable!("the request was checked, and the answer has no limit: {error}"),
            }
        }
        Ok(())
    }

    /// Notes that the store's state record is that of the current state.
    pub(super) fn note_mark(&mut self) {
        let core = &mut self.core;
        core.mark_for_parts = core.cluster.has(REVISIONS_IN_PARTS).then_some(core.state.index);
    }

    /// Ends the batch between two entries. It is published, because the next batch may have to wait for space.
    #[cold]
    fn divide_batch(&mut self, await_space: &AwaitSpace<'_, S>) -> Result<(), StoreError> {
        self.write_batch(await_space)?;
        self.extend_backlog()?;
        self.publish();
        maintain_unless_full(&self.store)
    }

    /// Writes what has gathered, with the state that it leads to.
    fn write_batch(&mut self, await_space: &AwaitSpace<'_, S>) -> Result<(), StoreError> {
        let core = &mut self.core;
        core.writes
            .push((STATE_KEY, Some(core.state.encode(core.cluster.feature_level))));
        if core.chain.is_some() {
            core.writes.push(Chain::record(core.chain));
        }
        let output = Output {
            store: &self.store,
            await_space,
        };
        let mut writes = std::mem::take(&mut core.writes);
        core.reuse_leftovers(&output, &mut writes)?;
        let mark = core.state.index;
        core.write_when_admitted(&output, Batch { writes, mark }, &|_| 0)?;
        core.note_written();
        self.note_mark();
        Ok(())
    }
}

/// Whether an entry replaces the store, and so needs all entries before it there.
#[inline]
fn installs(command: &Command) -> bool {
    matches!(command, Command::StandbyPart(part) if Part::decode(part).is_ok_and(|part| part.installs()))
}

/// Whether a transaction names a revision that the store's view may not hold yet.
fn reads_above(command: &Command, view_revision: Revision) -> bool {
    fn any(ops: &[RequestOp], view_revision: Revision) -> bool {
        ops.iter().any(|op| match op {
            RequestOp::Range(range) => range.revision > view_revision,
            RequestOp::Txn(txn) => any(&txn.success, view_revision) || any(&txn.failure, view_revision),
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
        })
    }
    match command {
        Command::Txn(txn) => any(&txn.success, view_revision) || any(&txn.failure, view_revision),
        _ => false,
    }
}

/// The user whose sessions and idempotency keys a caller uses.
fn owner(caller: Option<&Caller>) -> &str {
    caller.map_or("", |caller| &caller.user)
}

/// Why a command cannot be applied at all.
enum CommandError {
    Store(StoreError),
    Decode(kvorum_model::DecodeError),
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        CommandError::Store(error)
    }
}

impl<V: View> Core<V> {
    /// Runs an entry, which was decoded from `encoded`, unless its session or its idempotency key knows the outcome.
    fn run_once(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        entry: LogEntry,
        encoded: &[u8],
    ) -> Result<Ran, CommandError> {
        self.note_time(entry.time_ms);
        let time_ms = self.state.time_ms;
        let caller = entry.caller.as_ref();
        let Some(once) = &entry.once else {
            let result = self.run(output, entry.command, caller, entry.origin.boot)?;
            return Ok(self.ran(result));
        };
        let request = match once {
            Once::Session(_) => xxh3_64(LogEntry::peek_command(encoded).map_err(CommandError::Decode)?),
            Once::Key(key) => key.request,
        };
        let admission = match once {
            Once::Session(session) => self
                .sessions
                .admit(*session, owner(caller), request, time_ms, &mut self.writes)
                .map_err(CommandError::Decode)?,
            Once::Key(key) => self.admit_keyed(owner_of(owner(caller)), key, caller, &entry.command)?,
        };
        let ran = match admission {
            Admission::Refused(error) => return Ok(self.ran(Err(error))),
            Admission::Again(ran) => return Ok(ran),
            Admission::Run => {
                let result = self.run(output, entry.command, caller, entry.origin.boot)?;
                self.ran(result)
            }
        };

        match once {
            Once::Session(session) => {
                if self.cluster.has(SESSIONS_MAKE_ROOM) {
                    self.sessions.free_bytes(session.id, time_ms, &mut self.writes);
                }
                let outcome = self.answer.kept(&ran.result, self.sessions.is_scarce());
                self.sessions
                    .keep(*session, request, time_ms, &ran, outcome, &mut self.writes);
            }
            Once::Key(key) => self.keep_keyed(owner_of(owner(caller)), key, &ran),
        }
        Ok(ran)
    }

    fn note_time(&mut self, time_ms: u64) {
        self.state.time_ms = self.state.time_ms.max(time_ms);
        if let Some(sample) = self.samples.note(self.state.time_ms, self.state.revision) {
            self.writes.push(sample);
        }
    }

    /// What came of the present entry.
    fn ran(&self, result: Result<Reply, Error>) -> Ran {
        Ran {
            index: self.state.index,
            revision: self.state.revision,
            result,
            is_outline: false,
        }
    }

    /// Drops the records of an answer that nobody waits for, or that has no room. Returns false if a caller may lack some.
    fn settle_answer(&mut self, applied: &mut Applied, is_answered: bool) -> bool {
        let is_retry = applied.index != self.state.index;
        if !self.answer.has_reads {
            return !(is_retry && is_answered);
        }
        let is_whole = is_answered && !self.answer.is_partial && self.room.answers > 0;
        match is_whole {
            true => self.room.answers = self.room.answers.saturating_sub(self.answer.bytes),
            false => applied.result = outline(&applied.result),
        }
        is_whole || !is_answered
    }

    /// The revision before a write whose answer is to be read from history; `None` if there is nothing to read. If a retry
    /// needs history that is compacted, it gets what was kept, or an error if that may lack records.
    fn revision_to_read(
        &self,
        command: &Command,
        once: Option<Once>,
        applied: &mut Applied,
        is_outline: bool,
    ) -> Option<Revision> {
        let reads = Reads::of(command, applied.result.as_ref().ok()?);
        if !reads.exist {
            return None;
        }
        if !reads.is_unknown && reads.oldest(applied.revision) >= self.state.compacted {
            return Some(reads.before(applied.revision));
        }
        assert!(
            applied.index < self.state.index,
            "a write reads no compacted revision"
        );
        if is_outline || reads.may_lack {
            applied.result = Err(match once {
                Some(Once::Key(_)) => Error::ReadsCompacted {
                    revision: applied.revision,
                },
                _ => Error::SessionExpired,
            });
        }
        None
    }

    /// What each command does.
    fn run(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        command: Command,
        caller: Option<&Caller>,
        boot: u64,
    ) -> Result<Result<Reply, Error>, StoreError> {
        if let Some(error) = self.alarmed(&command) {
            return Ok(Err(error));
        }
        if self.is_following() && changes_data(&command) {
            return Ok(Err(Error::PermissionDenied));
        }
        if let Err(error) = self.auth.check_entry(caller, &command, &self.leases) {
            return Ok(Err(error));
        }
        match self.auth.is_enabled() && self.cluster.has(AUTHORS) {
            true => self.next.author.set_for(&command, caller),
            false => self.next.author.clear(),
        }
        let reply = match command {
            Command::Put(request) => self.put(request).map(Reply::Put),
            Command::DeleteRange(request) => self.delete_range(output, request).map(Reply::DeleteRange),
            Command::Txn(request) => self.txn(output, request).map(Reply::Txn),
            Command::Compact(revision) => self.compact(revision).map_err(ReadError::from),
            Command::Register => {
                let id = self.new_session_id(boot);
                let time_ms = self.state.time_ms;
                let room = if self.cluster.has(SESSIONS_MAKE_ROOM) {
                    self.sessions.make_room(&mut self.writes);
                    Ok(())
                } else {
                    self.sessions.check_room()
                };
                room.map(|()| {
                    self.sessions
                        .register(id, owner(caller), time_ms, &mut self.writes)
                })
                .map_err(ReadError::from)
            }
            Command::ExpireSessions(ids) => {
                self.sessions.expire(&ids, self.state.time_ms, &mut self.writes);
                Ok(Reply::Done)
            }
            Command::ExpireIdempotencyKeys => Ok(self.expire_idempotency_keys()),
            Command::LeaseGrant { id, ttl_s } => self.grant_lease(id, ttl_s).map_err(ReadError::from),
            Command::LeaseRevoke { id, expiry } => self.revoke_lease(output, id, expiry),
            Command::LeaseCheckpoint { term, leases } => {
                let terms = (term, self.state.term);
                self.leases.checkpoint(terms, &leases, &mut self.writes);
                Ok(Reply::Done)
            }
            // Logouts and logins change no account, so they do not copy the accounts that readers share.
            Command::Auth(AuthCommand::LogOut(token)) => {
                self.auth_changes.push(AuthChange::TokenEnds(token));
                Ok(Reply::Done)
            }
            Command::Auth(AuthCommand::Authenticate {
                user,
                token,
                auth_revision,
            }) => self
                .auth
                .log_in(
                    user,
                    &token,
                    auth_revision,
                    self.state.index,
                    &mut self.auth_changes,
                )
                .map_err(ReadError::from),
            Command::Auth(command) => {
                let (index, changes) = (self.state.index, &mut self.auth_changes);
                changes.push(AuthChange::PermissionsAfter(self.state.revision));
                Arc::make_mut(&mut self.auth)
                    .apply(command, index, &mut self.writes, changes)
                    .map_err(ReadError::from)
            }
            Command::SetAlarm {
                alarm,
                member,
                raised,
            } => {
                let mut cluster = (*self.cluster).clone();
                let before = cluster.set_alarm(alarm, member, raised, &mut self.writes);
                if before != raised {
                    self.cluster = Arc::new(cluster);
                }
                Ok(Reply::AlarmSet(before))
            }
            Command::CreateJoinToken { hash, valid_ms } => {
                let now = (self.state.index, self.state.time_ms);
                self.change_join_tokens(|tokens, writes| tokens.create(&hash, valid_ms, now, writes))
            }
            Command::DeleteJoinToken(id) => {
                self.change_join_tokens(|tokens, writes| tokens.delete(id, writes))
            }
            Command::StandbyPart(part) => return self.follow(output, &part),
            Command::WallClock { unix_ms } => {
                self.timeline
                    .set_clock(unix_ms, self.state.time_ms, &mut self.writes);
                Ok(Reply::Done)
            }
            other => {
                self.administer(other);
                Ok(Reply::Done)
            }
        };
        match reply {
            Ok(reply) => Ok(Ok(reply)),
            Err(ReadError::Request(error)) => Ok(Err(error)),
            Err(ReadError::Store(error)) => Err(error),
            Err(ReadError::TooLarge { .. }) => unreachable!("applying sets no limit to an answer"),
        }
    }

    /// The ID of the session that the present entry registers. `boot` is the random number of the proposing process.
    fn new_session_id(&self, boot: u64) -> u64 {
        match self.cluster.has(SESSIONS_BY_PROCESS) {
            // The two highest bits stay clear: the API marks IDs with them.
            true => self.state.index ^ (boot >> 32 << 30),
            false => self.state.index,
        }
    }

    /// What the alarms that stand refuse, as in etcd.
    fn alarmed(&self, command: &Command) -> Option<Error> {
        let is_of_keys = |command: &Command| match command {
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Compact(_) => true,
            other => other.needs_space(),
        };
        if self.cluster.alarms.is_empty() {
            None
        } else if self.cluster.has_alarm(Alarm::Corrupt) && is_of_keys(command) {
            Some(Error::Corrupt)
        } else {
            let full = self.cluster.has_alarm(Alarm::NoSpace) && command.needs_space();
            full.then_some(Error::NoSpace)
        }
    }

    pub(super) fn compact(&mut self, revision: Revision) -> Result<Reply, Error> {
        if revision <= self.state.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.state.revision {
            return Err(Error::FutureRevision);
        }
        self.state.compacted = revision;
        self.writes.extend(self.samples.compacted(revision));
        self.sampler.compacted(revision);
        Ok(Reply::Compact)
    }

    fn change_join_tokens(
        &mut self,
        change: impl FnOnce(&mut JoinTokens, &mut Vec<Write>) -> Result<(), Error>,
    ) -> Result<Reply, ReadError> {
        if !self.cluster.has(JOIN_TOKENS_APPLIED) {
            return Err(Error::FeatureLevelTooLow.into());
        }
        let mut cluster = (*self.cluster).clone();
        let changed = change(&mut cluster.join_tokens, &mut self.writes);
        // Expired tokens are removed also if there is no room for another one.
        self.cluster = Arc::new(cluster);
        Ok(changed.map(|()| Reply::Done)?)
    }

    /// Membership and settings: what does not fit the state changes nothing.
    fn administer(&mut self, command: Command) {
        let before = Arc::clone(&self.cluster);
        let mut cluster = (*before).clone();
        administer(&mut cluster, command, self.state.revision, &mut self.writes);
        if cluster != *before {
            self.cluster = Arc::new(cluster);
        }
        if self.cluster.has(IDEMPOTENCY_KEYS) && !before.has(IDEMPOTENCY_KEYS) {
            self.begin_idempotency_keys();
        }
    }
}

fn administer(
    cluster: &mut crate::state::ClusterState,
    command: Command,
    revision: Revision,
    writes: &mut Vec<(Bytes, Option<Bytes>)>,
) {
    match command {
        Command::ClusterInit {
            uuid,
            election_timeout_ms,
        } if cluster.uuid == 0 => {
            (cluster.uuid, cluster.election_timeout_ms) = (uuid, election_timeout_ms);
            writes.push(cluster.record());
        }
        Command::PublishMember(member) => cluster.publish_member(&member, writes),
        Command::AddMember(member) => cluster.add_member(&member, writes),
        Command::RemoveMember(id) => cluster.remove_member(id, writes),
        Command::MoveMember { id, peer_addresses } => cluster.move_member(id, peer_addresses, writes),
        Command::ClusterSetting(setting) => cluster.set(setting, revision, writes),
        Command::Batch(commands) => {
            for command in commands {
                administer(cluster, command, revision, writes);
            }
        }
        Command::UseJoinToken { token, member } => cluster.join_tokens.note_use(token, member, writes),
        // A second ClusterInit changes nothing; a batch holds none of the others (the decoder sees to it).
        _ => {}
    }
}
