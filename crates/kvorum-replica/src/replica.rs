//! The replica's event loop: the consensus core in the middle, the rooms around it.

use std::sync::Arc;

use kvorum_model::Revision;
use kvorum_mvcc::{ClusterState, Terms};
use kvorum_raft::{Index, LogId, MemberId, MessageBody, Micros, Raft, Role, Seq, Token};

use crate::callers::CanceledWrites;
use crate::clock::{ClusterClock, WallClock};
use crate::commit_times::CommitTimer;
use crate::damage::Damage;
use crate::deletions::Deletions;
use crate::discovery::Wanted;
use crate::forwards::{Forwards, Recalls};
use crate::housekeeping::DigestCheck;
use crate::installs::Installs;
use crate::interface::{
    AdminError, AdminReply, AdminRequest, ApplyReport, Effect, Input, Options, ReadFailure, WriteFailure,
};
use crate::leases::LeaseRoom;
use crate::membership::Membership;
use crate::pacing::Pacing;
use crate::preference::Preference;
use crate::readiness::CatchUp;
use crate::reads::Reads;
use crate::retention::Retention;
use crate::slowness::Slowness;
use crate::upgrade::Upgrading;
use crate::wire::{PeerBody, PeerMessage, Refusal};
use crate::writes::Writes;

/// A member with a full disk that applies nothing for so long refuses what waits for that.
const STUCK_AFTER: Micros = 250_000;
/// How often waiting requests are looked through for deadlines.
pub(crate) const SWEEP_INTERVAL: Micros = 50_000;

/// One step's time and effects.
pub(crate) struct Context<'a> {
    pub(crate) now: Micros,
    pub(crate) from: MemberId,
    pub(crate) out: &'a mut Vec<Effect>,
}

impl Context<'_> {
    pub(crate) fn send(&mut self, to: MemberId, body: PeerBody) {
        let from = self.from;
        self.out.push(Effect::Send(PeerMessage { from, to, body }));
    }

    pub(crate) fn refuse_forward(&mut self, to: MemberId, id: Token, why: Refusal) {
        self.send(to, PeerBody::ForwardRefused { id, why });
    }

    /// Nobody waits for a member's own proposals: they are tried again by whoever made them.
    pub(crate) fn fail(&mut self, mut seqs: Vec<u64>, why: WriteFailure) {
        seqs.retain(|seq| seq & Replica::INTERNAL == 0);
        if !seqs.is_empty() {
            self.out.push(Effect::WritesFailed { seqs, why });
        }
    }

    pub(crate) fn fail_reads(&mut self, ids: Vec<u64>, why: ReadFailure) {
        if !ids.is_empty() {
            self.out.push(Effect::ReadsFailed { ids, why });
        }
    }

    pub(crate) fn admin_done(&mut self, id: u64, result: Result<AdminReply, AdminError>) {
        self.out.push(Effect::AdminDone { id, result });
    }
}

/// One replica. Deterministic: the same options, inputs and times give the same effects.
///
/// Invariants: a caller's write is in at most one of delayed, held, proposed, forwarded, in the log; `applied` never
/// falls; nothing is sent that the core has not released.
#[derive(Debug)]
pub struct Replica {
    pub(crate) options: Options,
    pub(crate) raft: Raft,
    pub(crate) clock: ClusterClock,
    pub(crate) wall_clock: WallClock,
    pub(crate) writes: Writes,
    pub(crate) deletions: Deletions,
    pub(crate) canceled: CanceledWrites,
    pub(crate) forwards: Forwards,
    pub(crate) recalls: Recalls,
    /// When the leader sends its next announcements.
    pub(crate) announce_at: Micros,
    pub(crate) pacing: Pacing,
    pub(crate) slowness: Slowness,
    pub(crate) commit_timer: CommitTimer,
    pub(crate) retention: Retention,
    pub(crate) damage: Damage,
    pub(crate) reads: Reads,
    pub(crate) leases: LeaseRoom,
    pub(crate) membership: Membership,
    pub(crate) upgrading: Upgrading,
    pub(crate) preference: Preference,
    /// Set if the cluster looks after itself.
    pub(crate) wanted: Option<Wanted>,
    pub(crate) record_size_at: Micros,
    pub(crate) digest_check: DigestCheck,
    pub(crate) cluster: Arc<ClusterState>,
    pub(crate) now: Micros,
    pub(crate) applied: Index,
    pub(crate) flushed: Index,
    pub(crate) revision: Revision,
    pub(crate) space_exhausted: bool,
    /// What was applied when it last changed, or when nothing was left to apply, and when that was.
    progress: (Index, Micros),
    pub(crate) leader_changes: u64,
    /// The last log write that was issued, and the last one that is durable.
    issued: Seq,
    persisted: Seq,
    /// Since when the oldest write that is not durable waits for the disk alone.
    log_waits_since: Micros,
    installs: Installs,
    pub(crate) introduce_again_at: Micros,
    /// The cluster knew this member as it was started, at some time since.
    pub(crate) introduced: bool,
    /// The cluster has this member's name and addresses as of this start.
    pub(crate) is_published: bool,
    known: (u64, MemberId, Role),
    /// Since when `known` stands; of a leader, since when it leads.
    pub(crate) known_since: Micros,
    leaderless_since: Option<Micros>,
    pub(crate) catch_up: CatchUp,
    /// Begins with the boot nonce: a late answer to a forward of this member's last process must not be taken for
    /// one to this process's forward.
    next_token: Token,
    /// The first step from this time on sweeps.
    pub(crate) next_sweep: Micros,
    pub(crate) swept_at: Micros,
    pub(crate) is_idle: bool,
    pub(crate) stays_awake: bool,
    /// Reused between steps.
    core_effects: Vec<kvorum_raft::Effect>,
    /// The core's effects are being carried on, and these follow.
    carries: bool,
    later_effects: Vec<kvorum_raft::Effect>,
}

impl Replica {
    /// Set in the numbers of a member's own proposals, for which no caller waits.
    pub const INTERNAL: u64 = 1 << 63;

    /// A replica around a recovered core and the state that its store holds.
    pub fn new(
        mut options: Options,
        raft: Raft,
        report: ApplyReport,
        cluster: Arc<ClusterState>,
        time_ms: u64,
        now: Micros,
    ) -> Replica {
        let known = (raft.term(), raft.leader(), Role::Follower);
        let next_token = (options.raft.boot << 32) & !Replica::INTERNAL;
        let leases = LeaseRoom::new(
            options.lease_checkpoint_interval,
            report.all_leases.as_deref().unwrap_or_default(),
        );
        let introduced = options.keeps_addresses;
        let catch_up = CatchUp::new(&raft);
        let membership = Membership::new(&raft);
        // Whatever the runtime says: entries are applied by this version's state machine.
        options.record.feature_level = kvorum_mvcc::FEATURE_LEVEL;
        Replica {
            options,
            raft,
            clock: ClusterClock::new(time_ms, now),
            wall_clock: WallClock::default(),
            writes: Writes::default(),
            deletions: Deletions::default(),
            canceled: CanceledWrites::default(),
            forwards: Forwards::default(),
            recalls: Recalls::default(),
            announce_at: 0,
            pacing: Pacing::default(),
            slowness: Slowness::default(),
            commit_timer: CommitTimer::default(),
            retention: Retention::default(),
            damage: Damage::default(),
            reads: Reads::default(),
            leases,
            membership,
            upgrading: Upgrading::default(),
            preference: Preference::default(),
            wanted: None,
            record_size_at: 0,
            digest_check: DigestCheck::default(),
            cluster,
            now,
            applied: report.applied.index,
            flushed: report.flushed,
            revision: report.revision,
            space_exhausted: false,
            progress: (0, now),
            leader_changes: 0,
            issued: 0,
            log_waits_since: 0,
            persisted: 0,
            installs: Installs::default(),
            introduce_again_at: 0,
            introduced,
            is_published: false,
            known,
            known_since: now,
            leaderless_since: Some(now),
            catch_up,
            next_token,
            next_sweep: 0,
            swept_at: 0,
            is_idle: false,
            stays_awake: false,
            core_effects: Vec::new(),
            carries: false,
            later_effects: Vec::new(),
        }
    }

    /// Publishes the feature level of an older version, as which this member runs: for tests of upgrades.
    pub fn run_as_level(&mut self, feature_level: u32) {
        self.options.record.feature_level = feature_level;
    }

    /// This member's ID.
    pub fn id(&self) -> MemberId {
        self.options.raft.id
    }

    /// Whether this member leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// The leader this member knows, or 0.
    pub fn leader(&self) -> MemberId {
        self.raft.leader()
    }

    /// The consensus core, for checkers and the console.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// When the shell must call [`Replica::step`] with [`Input::Tick`] at the latest.
    pub fn next_deadline(&self) -> Micros {
        let rest = self.leases.lessor.rests_until().filter(|at| *at > self.now);
        let due = self
            .raft
            .next_deadline()
            .min(self.sweep_deadline())
            .min(self.pacing.next_deadline());
        rest.map_or(due, |at| due.min(at))
    }

    /// Begins a step at `now`.
    fn context<'a>(&mut self, now: Micros, out: &'a mut Vec<Effect>) -> Context<'a> {
        self.now = self.now.max(now);
        Context {
            now: self.now,
            from: self.id(),
            out,
        }
    }

    /// One input in, effects appended to `out`. `now` never goes back between calls.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Vec<Effect>) {
        let context = &mut self.context(now, out);
        match input {
            Input::Tick => self.step_raft(context, kvorum_raft::Input::Tick),
            Input::Peer(message) => self.peer_message(context, message),
            Input::Propose(proposals) => self.admit(context, proposals),
            Input::Read(reads) => self.read(context, reads),
            Input::Leases(calls) => self.lease_calls(context, calls),
            Input::Admin { id, request, .. }
                if self.raft.is_damaged()
                    && self.raft.is_leader()
                    && !matches!(request, AdminRequest::Transfer(_)) =>
            {
                context.admin_done(id, Err(AdminError::Busy));
            }
            Input::Admin {
                id,
                request,
                deadline,
            } => self.administer(context, id, request, deadline),
            Input::Persisted(seq) => {
                self.log_waits_since = self.now;
                self.persisted = self.persisted.max(seq);
                self.step_raft(context, kvorum_raft::Input::Persisted(seq));
                self.time_commit();
                if let Some(last) = self.installs.settled(self.persisted) {
                    context.out.push(Effect::InstallSettled(last));
                }
                self.propose_gathered(context);
            }
            Input::PersistFailed => self.step_raft(context, kvorum_raft::Input::PersistFailed),
            Input::Fetched { id, entries } => {
                self.step_raft(context, kvorum_raft::Input::Fetched { id, entries });
            }
            Input::Applied(report) => self.reached(context, report),
            Input::SnapshotBuilt { peer, meta } => {
                self.step_raft(context, kvorum_raft::Input::SnapshotBuilt { peer, meta });
            }
            Input::SnapshotSent { peer, ok } => {
                if !ok {
                    self.unpin_for(peer);
                }
                self.step_raft(context, kvorum_raft::Input::SnapshotSent { peer, ok });
            }
            Input::SnapshotReceived {
                staged,
                last,
                terms,
                message,
            } => {
                self.installs.received(staged, last);
                self.snapshot_received(context, last, &terms, message);
                let installing = self.raft.installing().map(|meta| meta.last);
                let dropped = self.installs.unwanted(installing);
                context.out.extend(dropped.into_iter().map(Effect::DropStaged));
            }
            Input::Installed { meta, report } => {
                self.forwards_obscured(context);
                self.installed(context, meta);
                self.installs.installed(report.applied, self.issued);
                self.reached(context, report);
            }
            Input::Unreachable { peer, handed, unsent } => {
                self.forwards_unsent(context, &unsent);
                self.forwards_lost(context, peer, handed);
                self.lease_calls_lost(peer);
                self.pacing.note_report(peer, 0, self.now);
                self.step_raft(context, kvorum_raft::Input::Unreachable(peer));
            }
            Input::PeerRefused(peer) => self.step_raft(context, kvorum_raft::Input::ConnectionRefused(peer)),
            Input::Measured(measured) => self.end_measuring(context, measured),
            Input::StoreDamaged => self.store_damaged(context),
            Input::RebuildReceived { staged, last } => self.rebuild_received(context, staged, last),
            Input::Stopping => {
                self.stop_delaying(context);
                self.stop_holding(context);
            }
            Input::Space { exhausted } => {
                self.space_exhausted = exhausted;
                self.step_raft(context, kvorum_raft::Input::CanWrite(!exhausted));
            }
            Input::Housekeeping(found) => self.propose_removals(context, found),
        }
        self.end_step(context);
    }

    /// What follows each input.
    fn end_step(&mut self, context: &mut Context<'_>) {
        self.release_delayed(context);
        self.follow_role(context);
        self.end_idleness();
        if self.now >= self.next_sweep {
            self.swept_at = self.now;
            self.next_sweep = self.now + SWEEP_INTERVAL;
            self.sweep(context);
            self.is_idle = !self.has_work();
        } else if self.leases.lessor.rests_until().is_some_and(|at| at <= self.now) {
            self.propose_lease_ends(context);
            self.end_idleness();
        }
    }

    /// The last step before a clean stop: the log gets the newest commit mark.
    pub fn close(&mut self, now: Micros, out: &mut Vec<Effect>) {
        let context = &mut self.context(now, out);
        self.with_raft(context, |raft, now, effects| raft.mark_commit(now, effects));
    }

    fn peer_message(&mut self, context: &mut Context<'_>, message: PeerMessage) {
        let PeerMessage { from, to, body } = message;
        if to != self.id() {
            return;
        }
        match body {
            // A snapshot's message comes with the snapshot, never alone.
            PeerBody::Raft(message) if matches!(message.body, MessageBody::Snapshot { .. }) => {}
            PeerBody::Raft(message) if message.from == from && message.to == to => {
                if let MessageBody::Append { commit, .. } = message.body
                    && from == self.raft.leader()
                {
                    self.slowness.note_leader_index(commit);
                }
                self.step_raft(context, kvorum_raft::Input::Message(message));
            }
            PeerBody::Raft(_) => {}
            PeerBody::Forward { id, commands } => self.forwarded(context, from, id, commands),
            PeerBody::ForwardAccepted { id, term, first } => self.forward_accepted(id, term, first),
            PeerBody::ForwardRefused { id, why } => self.forward_refused(context, id, why),
            PeerBody::Digest { index, digest } => self.digest_heard(context, from, index, digest),
            PeerBody::Lag(lag) => self.pacing.note_report(from, lag, self.now),
            PeerBody::LeaseCalls { id, calls } => self.lease_calls_heard(context, from, id, &calls),
            PeerBody::LeaseAnswers { id, answers } => self.lease_answers_heard(context, id, answers),
            PeerBody::LeaseRefused { id } => self.lease_calls_refused(id),
            PeerBody::InTerm { term, body } => self.term_message(context, from, term, body),
        }
    }

    /// The core decides what becomes of a staged snapshot: what it does not install, now or as soon as what came
    /// before is durable, leaves the stage. It never gets to see one in which an entry that is committed here is another:
    /// to install that would lose this member's writes.
    fn snapshot_received(
        &mut self,
        context: &mut Context<'_>,
        last: LogId,
        terms: &Terms,
        message: kvorum_raft::Message,
    ) {
        if !matches!(&message.body, MessageBody::Snapshot { meta, .. } if meta.last == last) {
            return;
        }
        let commit = self.raft.commit();
        let here = self.raft.term_at(commit);
        let there = terms.at(commit).filter(|_| commit <= last.index);
        if let (Some(here), Some(there)) = (here, there)
            && here != there
        {
            let why = format!(
                "entry {commit} is of term {there} in its snapshot, and of term {here} here, where it is committed"
            );
            let peer = message.from;
            return self.step_raft(context, kvorum_raft::Input::OtherHistory { peer, why });
        }
        self.step_raft(context, kvorum_raft::Input::Message(message));
    }

    fn reached(&mut self, context: &mut Context<'_>, report: ApplyReport) {
        assert!(
            report.applied.index >= self.applied,
            "the applied index never falls"
        );
        self.applied = report.applied.index;
        self.revision = report.revision;
        self.follow_leases(context, &report);
        self.step_raft(context, kvorum_raft::Input::Applied(self.applied));
        if report.flushed > self.flushed {
            self.flushed = report.flushed;
            self.step_raft(context, kvorum_raft::Input::Flushed(self.flushed));
        }
        self.follow_cluster(context, report.cluster);
        self.settle_writes(context);
        self.settle_forwards(context);
        self.settle_reads(context);
        self.settle_leases(context, &report.leases);
        self.settle_changes(context);
        self.note_digests(context, report.digests);
        self.settle_removal(context);
        self.settle_catch_up();
        if self.cluster.uuid == 0 && !self.raft.is_damaged() {
            self.introduce(context);
        }
        self.report_lag(context);
    }

    fn follow_role(&mut self, context: &mut Context<'_>) {
        let role = (self.raft.term(), self.raft.leader(), self.raft.role());
        if role == self.known {
            return;
        }
        if role.1 != 0 && (role.0, role.1) != (self.known.0, self.known.1) {
            self.leader_changes += 1;
        }
        (self.known, self.known_since) = (role, self.now);
        self.slowness.forget_leader();
        self.commit_timer.forget_leader();
        if role.1 != 0 && role.1 != self.id() {
            self.preference.predecessor = role.1;
        }
        self.leaderless_since = if role.1 == 0 {
            self.leaderless_since.or(Some(self.now))
        } else {
            None
        };
        self.follow_disks();
        self.propose_gathered(context);
        self.release_held(context);
        self.ask(context);
        self.leases_follow_role(context);
        if !self.raft.is_damaged() {
            self.introduce(context);
            self.catch_up(context);
        }
    }

    fn sweep(&mut self, context: &mut Context<'_>) {
        // In this order: what is held because the known leader cannot be reached must not be tried again for ever.
        self.expire_held(context);
        self.release_held(context);
        self.settle_writes(context);
        self.expire_forwards(context);
        self.canceled.forget_expired(self.now);
        self.recall_forwards(context);
        self.announce_succession(context);
        self.refresh_pacing();
        self.refresh_deletions(context);
        self.measure_lags(context);
        self.refresh_pins();
        if self.is_log_blocked() {
            self.step_raft(context, kvorum_raft::Input::LogFull);
        }
        self.refresh_reads(context);
        self.refresh_leases(context);
        self.expire_changes(context);
        if !self.raft.is_damaged() {
            self.introduce(context);
            self.adjust_size(context);
            self.promote_ready(context);
            self.follow_preference(context);
            self.follow_upgrade(context);
            self.look_after(context);
            self.catch_up(context);
        }
        self.refuse_if_damaged(context);
        self.install_fetched(context);
        self.refuse_if_stuck(context);
        if self.leaderless_for(self.now) > self.leader_patience() {
            self.abandon_leaderless_writes(context);
        }
    }

    /// Whether this member has applied nothing for a while that is committed, because its disk is full.
    pub(crate) fn is_stuck(&self) -> bool {
        self.may_wait_for_space() && self.now >= self.progress.1 + STUCK_AFTER
    }

    /// Whether the log takes nothing at all, because its disk is full: a copy-on-write file system may have no block even
    /// for space that was claimed.
    pub(crate) fn is_log_blocked(&self) -> bool {
        self.may_wait_for_space()
            && self.log_writes_open() > 0
            && self.now >= self.log_waits_since + STUCK_AFTER
    }

    /// Callers of a member that is stuck hear of it at once: others can serve them.
    fn refuse_if_stuck(&mut self, context: &mut Context<'_>) {
        if self.applied != self.progress.0 || self.applied >= self.raft.commit() {
            self.progress = (self.applied, self.now);
        }
        if self.is_stuck() {
            self.abandon_writes(context);
            self.refuse_reads(context, ReadFailure::NoSpace);
        }
    }

    /// For how long no leader has been known.
    pub(crate) fn leaderless_for(&self, now: Micros) -> Micros {
        self.leaderless_since.map_or(0, |since| now.saturating_sub(since))
    }

    /// How long a new leader is waited for.
    pub(crate) fn leader_patience(&self) -> Micros {
        4 * self.options.raft.election_timeout
    }

    pub(crate) fn next_token(&mut self) -> Token {
        self.next_token += 1;
        self.next_token
    }

    /// Log writes that are not durable yet.
    pub(crate) fn log_writes_open(&self) -> u64 {
        self.issued.saturating_sub(self.persisted)
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raft.transfer_target().is_some()
    }

    /// Steps the core and carries its effects on.
    pub(crate) fn step_raft(&mut self, context: &mut Context<'_>, input: kvorum_raft::Input) {
        self.with_raft(context, |raft, now, effects| raft.step(now, input, effects));
    }

    pub(crate) fn with_raft(
        &mut self,
        context: &mut Context<'_>,
        step: impl FnOnce(&mut Raft, Micros, &mut Vec<kvorum_raft::Effect>),
    ) {
        if self.carries {
            // An effect led to a further step: what comes of it goes behind what the first step has still to do.
            return step(&mut self.raft, context.now, &mut self.later_effects);
        }
        self.carries = true;
        let mut effects = std::mem::take(&mut self.core_effects);
        step(&mut self.raft, context.now, &mut effects);
        while !effects.is_empty() {
            for effect in effects.drain(..) {
                self.carry_on(context, effect);
            }
            std::mem::swap(&mut effects, &mut self.later_effects);
        }
        self.core_effects = effects;
        self.carries = false;
    }

    fn carry_on(&mut self, context: &mut Context<'_>, effect: kvorum_raft::Effect) {
        use kvorum_raft::Effect as Core;
        match effect {
            Core::Persist(persist) => {
                if !self.raft.is_leader() {
                    self.clock.observe(&persist.entries, context.now);
                }
                assert_eq!(persist.seq, self.issued + 1, "the log is written in order");
                if self.log_writes_open() == 0 {
                    self.log_waits_since = self.now;
                }
                self.issued = persist.seq;
                if let Some(last) = persist.entries.last() {
                    self.commit_timer.note_append(last.index, self.now);
                }
                context.out.push(Effect::Persist(persist));
            }
            Core::Send(message) => context.send(message.to, PeerBody::Raft(message)),
            Core::Apply(entries) => {
                self.find_forwards(&entries);
                context.out.push(Effect::Apply(entries));
            }
            Core::Fetch {
                id,
                from,
                to,
                bytes_max,
            } => {
                context.out.push(Effect::Fetch {
                    id,
                    from,
                    to,
                    bytes_max,
                });
            }
            Core::NeedSnapshot { peer, at_least } => {
                context.out.push(Effect::BuildSnapshot { peer, at_least })
            }
            Core::SendSnapshot(message) => {
                if let MessageBody::Snapshot { meta, .. } = &message.body {
                    self.pin_for(message.to, meta.last.index);
                }
                context.out.push(Effect::SendSnapshot(message));
            }
            Core::Install(meta) => {
                let staged = self.installs.hand(meta.last);
                let staged =
                    staged.expect("the core hears of a snapshot when it is staged, and installs it once");
                context.out.push(Effect::Install { staged, meta });
            }
            Core::ReadReady { token, index } if self.leases.asked(token) => {
                self.leases_confirmed(context, token, index);
            }
            Core::ReadReady { token, index } if self.catch_up.asked(token) => self.catch_up_confirmed(index),
            Core::ReadReady { token, index } => self.read_confirmed(context, token, index),
            Core::ReadDropped { token } if self.leases.asked(token) => self.leases_dropped(token),
            Core::ReadDropped { token } if self.catch_up.asked(token) => self.catch_up.dropped(),
            Core::ReadDropped { token } => self.read_dropped(token),
            Core::Accepted { token, term, first } => {
                self.change_accepted(token, first);
                self.accepted(context, token, term, first);
            }
            Core::Refused { token, why } => self.refused(context, token, why),
            Core::Unknown { token } => self.change_unknown(context, token),
            Core::Purge(base) => context.out.push(Effect::Purge(base)),
            Core::PeerLostData(peer) => context.out.push(Effect::PeerLostData(peer)),
            Core::Conflict { peer, why } => context.out.push(Effect::PeerConflicts { peer, why }),
            Core::Removed => self.removed(context),
            Core::Fatal(why) => context.out.push(Effect::Fatal(why)),
            Core::Committed(index) => {
                self.time_commit();
                self.note_commit(index);
            }
            Core::Role { .. } | Core::Config { .. } => {}
        }
    }
}
