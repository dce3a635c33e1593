//! Membership as an administrator sees it: changes, transfers, who a member says it is, and the promotion of
//! a replacement once it is in sync.

use kvorum_model::limits::KEY_BYTES_MAX;
use kvorum_model::{Command, LogEntry, MemberRecord, Origin, Setting};
use kvorum_raft::{Index, MemberChange, MemberId, Micros, Raft, RefuseReason, Token};
use rustc_hash::FxHashMap;

use self::initial::InitialMembers;
use self::leaving::Leaving;
use crate::interface::{AdminError, AdminReply, AdminRequest, Effect};
use crate::readiness::Readiness;
use crate::replica::{Context, Replica};

mod checks;
mod initial;
mod leaving;
mod tokens;

#[derive(Debug)]
struct Pending {
    /// The caller's number; none for a change that the leader makes by itself.
    id: Option<u64>,
    added: Option<MemberId>,
    index: Option<Index>,
    deadline: Micros,
}

/// What is to be done about an announcement.
enum Registration {
    /// This change.
    Change(AdminRequest),
    /// Nothing.
    Done(Result<AdminReply, AdminError>),
}

/// Changes under way.
#[derive(Debug)]
pub(crate) struct Membership {
    pending: FxHashMap<Token, Pending>,
    /// This member was removed, and has still to apply what it knows to be committed.
    pub(crate) ends: bool,
    leaving: Leaving,
    initial: InitialMembers,
}

impl Membership {
    pub(crate) fn new(raft: &Raft) -> Membership {
        Membership {
            pending: FxHashMap::default(),
            ends: false,
            leaving: Leaving::new(raft),
            initial: InitialMembers::default(),
        }
    }
}

impl Replica {
    /// An administrator's request.
    pub(crate) fn administer(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        request: AdminRequest,
        deadline: Micros,
    ) {
        if !self.raft.is_leader() {
            let leader = self.raft.leader();
            return context.admin_done(id, Err(AdminError::NotLeader(leader)));
        }
        if let AdminRequest::Transfer(target) = request {
            return self.transfer(context, id, target);
        }
        // The newest change must be applied, whoever made it: IDs, names and addresses are given once.
        if self.applied < self.raft.configuration_index() {
            return context.admin_done(id, Err(AdminError::Busy));
        }
        // Version 0.6.0 could force a member that was being removed. It has no record, so new members would not find it.
        if self.cluster.removed.contains(&self.id())
            && self.raft.latest_configuration().is_sole_voter(self.id())
        {
            let why = "this member was forced during its own removal, so its cluster cannot grow; stop it, and \
                       run `kvorum restore` with its data directory as the source";
            return context.admin_done(id, Err(AdminError::Invalid(why.to_owned())));
        }
        let mut used = None;
        let request = match request {
            AdminRequest::Checked {
                request,
                learners_max,
            } => match self.check_as_etcd(&request, learners_max) {
                Ok(()) => *request,
                Err(error) => return context.admin_done(id, Err(error)),
            },
            AdminRequest::Register(record) => match self.registration(context, record) {
                Registration::Change(request) => request,
                Registration::Done(result) => return context.admin_done(id, result),
            },
            AdminRequest::RegisterWithToken { record, token, hash } => {
                used = Some(token);
                match self.registration_with_token(context, record, token, &hash) {
                    Registration::Change(request) => request,
                    Registration::Done(result) => return context.admin_done(id, result),
                }
            }
            request => request,
        };
        match self.check_newcomer(context, &request) {
            Ok(None) => {}
            Ok(Some(known)) => return context.admin_done(id, Ok(AdminReply::Known(known))),
            Err(error) => return context.admin_done(id, Err(error)),
        }
        match self.change_of(request) {
            Ok((changes, command, added)) => {
                let command = match (used, added) {
                    (Some(token), Some(member)) => {
                        Command::Batch(vec![command, Command::UseJoinToken { token, member }])
                    }
                    _ => command,
                };
                let pending = Pending {
                    id: Some(id),
                    added,
                    index: None,
                    deadline,
                };
                self.change(context, changes, Some(command), pending);
            }
            Err(error) => context.admin_done(id, Err(error)),
        }
    }

    fn change_of(
        &self,
        request: AdminRequest,
    ) -> Result<(Vec<MemberChange>, Command, Option<MemberId>), AdminError> {
        let known = |id: MemberId| {
            if self.raft.latest_configuration().contains(id) {
                Ok(id)
            } else {
                Err(AdminError::UnknownMember(id))
            }
        };
        Ok(match request {
            AdminRequest::AddLearner(record) => {
                let record = self.with_new_id(record);
                let id = record.id;
                (
                    vec![MemberChange::AddLearner(id)],
                    Command::AddMember(record),
                    Some(id),
                )
            }
            AdminRequest::Promote(id) => (
                vec![MemberChange::Promote(known(id)?)],
                Command::Batch(vec![]),
                None,
            ),
            AdminRequest::Remove(id) => (
                vec![MemberChange::Remove(known(id)?)],
                Command::RemoveMember(id),
                None,
            ),
            AdminRequest::Replace { old, new, .. } => {
                let new = MemberRecord {
                    promote_when_ready: true,
                    ..self.with_new_id(new)
                };
                let id = new.id;
                (
                    vec![MemberChange::Remove(known(old)?), MemberChange::AddLearner(id)],
                    Command::Batch(vec![Command::RemoveMember(old), Command::AddMember(new)]),
                    Some(id),
                )
            }
            AdminRequest::Register(_)
            | AdminRequest::RegisterWithToken { .. }
            | AdminRequest::Transfer(_)
            | AdminRequest::Checked { .. } => unreachable!("handled by the caller"),
        })
    }

    /// Names and addresses are unique among the members; this is where that is decided. The ID if the member was
    /// announced before, just so, and is awaited.
    fn check_newcomer(
        &self,
        context: &Context<'_>,
        request: &AdminRequest,
    ) -> Result<Option<MemberId>, AdminError> {
        let (new, replaced) = match request {
            AdminRequest::AddLearner(new) => (new, None),
            AdminRequest::Replace { old, new, .. } => (new, Some(*old)),
            _ => return Ok(None),
        };
        let configuration = self.raft.latest_configuration();
        let members = self.cluster.members.values();
        let has_name = |known: &MemberRecord| !new.name.is_empty() && known.name == new.name;
        for known in members.filter(|known| configuration.contains(known.id)) {
            let is_asked_again = match replaced {
                // A voter may have voted without having published its record, so its replacement needs a new ID.
                Some(old) => old == known.id && !configuration.is_voter(old),
                None => known.promote_when_ready == new.promote_when_ready,
            };
            let is_same = has_name(known) && known.peer_addresses == new.peer_addresses;
            if is_same && is_asked_again && known.incarnation == 0 {
                return Ok(Some(known.id));
            }
            if Some(known.id) == replaced {
                continue;
            }
            if has_name(known) {
                return Err(AdminError::NameInUse(known.id));
            }
            let mut addresses = new.peer_addresses.iter();
            if addresses.any(|address| known.peer_addresses.contains(address)) {
                return Err(AdminError::AddressInUse);
            }
        }
        match *request {
            AdminRequest::Replace {
                old, force: false, ..
            } => self.check_silent(context, old).map(|()| None),
            _ => Ok(None),
        }
    }

    /// Whether the member can be replaced without asking twice: it does not answer.
    fn check_silent(&self, context: &Context<'_>, id: MemberId) -> Result<(), AdminError> {
        if self.is_connected(id) {
            return Err(AdminError::InUse(id));
        }
        if context.now < self.known_since + 2 * self.options.raft.election_timeout {
            // The leader is new: it may not have heard it yet.
            return Err(AdminError::Busy);
        }
        Ok(())
    }

    /// What the announcement of a member by itself amounts to. Every change before it is applied: a name is not
    /// given twice.
    fn registration(&self, context: &Context<'_>, record: MemberRecord) -> Registration {
        let record = MemberRecord {
            promote_when_ready: true,
            ..record
        };
        let wanted = self.wanted.as_ref();
        let wanted = wanted.filter(|wanted| wanted.ordinal(&record.name).is_some());
        if wanted.is_some_and(|wanted| !wanted.now(&self.cluster).contains(&record.name)) {
            let why = "the cluster is too small for this member; see `kvorum cluster resize`";
            return Registration::Done(Err(AdminError::Invalid(why.to_owned())));
        }
        let configuration = self.raft.latest_configuration();
        let mut members = self.cluster.members.values();
        let known = members.find(|known| known.name == record.name && configuration.contains(known.id));
        if let Some(known) = known.filter(|known| tokens::is_known_as(known, &record)) {
            return Registration::Done(Ok(AdminReply::Known(known.id)));
        }
        // Other members publish their incarnation when they have started. One that discovers its cluster is bound to its directory
        // at once, so that it gets a new ID whenever it loses that directory.
        let incarnation = wanted.map_or(0, |_| record.incarnation);
        let new = MemberRecord {
            incarnation,
            ..record
        };
        let Some(old) = known.map(|known| known.id) else {
            return Registration::Change(AdminRequest::AddLearner(new));
        };
        match self.check_silent(context, old) {
            Ok(()) => Registration::Change(AdminRequest::Replace {
                old,
                new,
                force: true,
            }),
            Err(error) => Registration::Done(Err(error)),
        }
    }

    /// With the ID that it has, or else the next one of the replicated counter, that no member has or had.
    fn with_new_id(&self, record: MemberRecord) -> MemberRecord {
        let configuration = self.raft.latest_configuration();
        let taken = |id: &MemberId| {
            configuration.contains(*id)
                || configuration.removed.contains(id)
                || self.cluster.members.contains_key(id)
        };
        let chosen = Some(record.id).filter(|id| *id != 0);
        let mut counted = self.cluster.next_member.max(1)..;
        let id = chosen
            .into_iter()
            .chain(&mut counted)
            .find(|id| !taken(id))
            .expect("u64 is not exhausted");
        MemberRecord { id, ..record }
    }

    fn change(
        &mut self,
        context: &mut Context<'_>,
        changes: Vec<MemberChange>,
        command: Option<Command>,
        pending: Pending,
    ) {
        let token = self.next_token();
        self.membership.pending.insert(token, pending);
        let bytes = command
            .map(|command| self.internal_entry(context, command))
            .unwrap_or_default();
        self.step_raft(
            context,
            kvorum_raft::Input::ChangeConfig {
                token,
                changes,
                context: bytes,
            },
        );
    }

    /// The core appended something: if it is a change, remember where.
    pub(crate) fn change_accepted(&mut self, token: Token, index: Index) {
        if let Some(pending) = self.membership.pending.get_mut(&token) {
            pending.index = Some(index);
        }
    }

    /// The core refused something that is no batch of writes.
    pub(crate) fn change_refused(&mut self, context: &mut Context<'_>, token: Token, why: RefuseReason) {
        if let Some(Pending { id: Some(id), .. }) = self.membership.pending.remove(&token) {
            let error = match why {
                RefuseReason::NotLeader(leader) | RefuseReason::Transferring(leader) => {
                    AdminError::NotLeader(leader)
                }
                RefuseReason::NoLiveQuorum => AdminError::NoLiveQuorum,
                RefuseReason::NotReady(member) => AdminError::NotReady(member),
                RefuseReason::InvalidChange(what) => AdminError::Invalid(what.to_owned()),
                _ => AdminError::Busy,
            };
            context.admin_done(id, Err(error));
        }
    }

    /// Leadership was lost with a change in the log.
    pub(crate) fn change_unknown(&mut self, context: &mut Context<'_>, token: Token) {
        if let Some(Pending { id: Some(id), .. }) = self.membership.pending.remove(&token) {
            context.admin_done(id, Err(AdminError::Unknown));
        }
    }

    /// Changes at or below the applied index are done. The removal of a voter also needs its final configuration (MB13).
    pub(crate) fn settle_changes(&mut self, context: &mut Context<'_>) {
        if !self.membership.leaving.is_empty() {
            return;
        }
        let applied = self.applied;
        let mut done: Vec<Pending> = self
            .membership
            .pending
            .extract_if(|_, pending| pending.index.is_some_and(|index| index <= applied))
            .map(|(_, pending)| pending)
            .collect();
        done.sort_by_key(|pending| pending.index);
        for pending in done {
            if let Some(id) = pending.id {
                context.admin_done(id, Ok(AdminReply::Changed(pending.added)));
            }
        }
    }

    /// The core says that this member was removed.
    pub(crate) fn removed(&mut self, context: &mut Context<'_>) {
        self.membership.ends = true;
        self.settle_removal(context);
    }

    /// A member that was removed ends, but not before whoever asked for it on this member is answered.
    pub(crate) fn settle_removal(&mut self, context: &mut Context<'_>) {
        if self.membership.ends && self.applied >= self.raft.commit() {
            self.membership.ends = false;
            context.out.push(Effect::Removed);
        }
    }

    /// Callers that stopped waiting hear that the change may still happen.
    pub(crate) fn expire_changes(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let mut late: Vec<u64> = self
            .membership
            .pending
            .extract_if(|_, pending| pending.deadline <= now)
            .filter_map(|(_, pending)| pending.id)
            .collect();
        late.sort_unstable();
        for id in late {
            context.admin_done(id, Err(AdminError::TimedOut));
        }
    }

    fn transfer(&mut self, context: &mut Context<'_>, id: u64, target: MemberId) {
        let chosen = if target == 0 { self.successor() } else { target };
        let result = match self.raft.check_transfer(chosen) {
            Ok(target) => {
                self.step_raft(context, kvorum_raft::Input::TransferTo(target));
                Ok(AdminReply::TransferStarted)
            }
            Err(_) => Err(AdminError::CannotLead(target)),
        };
        context.admin_done(id, result);
    }

    /// Says who this member is until the cluster knows it; names the cluster if nobody has, and starts it at the newest
    /// feature level and with this member's settings.
    pub(crate) fn introduce(&mut self, context: &mut Context<'_>) {
        if self.cluster.uuid == 0 {
            // A leader that still replays its log may only not have applied the name yet. An overloaded one refuses its own
            // commands, and must propose them again.
            if self.is_current_leader() && !self.writes.has_internal() {
                self.propose_internal(context, self.founding_commands());
            }
            return;
        }
        self.list_initial_members(context);
        let known = self.cluster.members.get(&self.id());
        let record = MemberRecord {
            promote_when_ready: known.is_some_and(|known| known.promote_when_ready),
            peer_addresses: match known {
                // An operator moved it since this start: where it is now is what it is told at its next start.
                Some(known) if self.introduced => known.peer_addresses.clone(),
                _ => self.options.record.peer_addresses.clone(),
            },
            ..self.options.record.clone()
        };
        // A stale state may be followed by the address of an earlier start, which would then count as an operator's.
        self.introduced |= known == Some(&record) && self.readiness() == Readiness::Ready;
        self.is_published |= known == Some(&record) && self.raft.leader() != 0;
        if known != Some(&record) && self.raft.leader() != 0 && context.now >= self.introduce_again_at {
            self.introduce_again_at = context.now + 2 * self.options.raft.election_timeout;
            // It may have been moved by an entry that is not applied here yet: then no address is said.
            let stays = self.options.keeps_addresses && known.is_some();
            let peer_addresses = if stays { Vec::new() } else { record.peer_addresses };
            let record = MemberRecord {
                peer_addresses,
                ..record
            };
            self.propose_internal(context, vec![Command::PublishMember(record)]);
        }
    }

    /// The name comes last: a cluster that has one has its level and settings, and members serve only then. If only a
    /// part is committed, the next leader begins again.
    fn founding_commands(&self) -> Vec<Command> {
        let (history, key_bytes) = (self.options.history_ms, self.options.key_bytes_max);
        let settings = [
            Some(Setting::FeatureLevel(self.options.record.feature_level)),
            (history != kvorum_mvcc::HISTORY_MS).then_some(Setting::HistoryMs(history)),
            (key_bytes != KEY_BYTES_MAX as u64).then_some(Setting::KeyBytesMax(key_bytes)),
        ];
        let name = Command::ClusterInit {
            uuid: self.options.fresh_uuid,
            election_timeout_ms: self.options.raft.election_timeout / 1000,
        };
        let settings = settings.into_iter().flatten().map(Command::ClusterSetting);
        settings.chain([name]).collect()
    }

    /// The leader makes voters of the replacements that are in sync; the core refuses those that are not.
    pub(crate) fn promote_ready(&mut self, context: &mut Context<'_>) {
        if !self.raft.is_leader() || self.is_changing() {
            return;
        }
        let learners = &self.raft.latest_configuration().learners;
        let is_candidate = |id: &MemberId| {
            let record = self.cluster.members.get(id);
            record.is_some_and(|record| record.promote_when_ready && record.incarnation != 0)
                && self.is_connected(*id)
                && !self.is_leaving(*id)
        };
        let candidates: Vec<_> = learners.iter().copied().filter(is_candidate).collect();
        // A learner that lags must not hold up the others.
        for id in candidates {
            if !self.is_changing() {
                self.change_by_itself(context, MemberChange::Promote(id), None);
            }
        }
    }

    /// Whether a change is not applied yet.
    pub(crate) fn is_changing(&self) -> bool {
        !self.membership.pending.is_empty() || self.applied < self.raft.configuration_index()
    }

    pub(crate) fn remove_by_itself(&mut self, context: &mut Context<'_>, id: MemberId) {
        self.change_by_itself(context, MemberChange::Remove(id), Some(Command::RemoveMember(id)));
    }

    fn change_by_itself(
        &mut self,
        context: &mut Context<'_>,
        change: MemberChange,
        command: Option<Command>,
    ) {
        let pending = Pending {
            id: None,
            added: None,
            index: None,
            deadline: context.now + self.options.raft.election_timeout,
        };
        self.change(context, vec![change], command, pending);
    }

    /// Proposes entries of this member's own, in order.
    pub(crate) fn propose_internal(&mut self, context: &mut Context<'_>, commands: Vec<Command>) {
        let deadline = context.now + self.options.raft.election_timeout;
        let proposals = commands.into_iter().map(|command| crate::interface::Proposal {
            seq: Replica::INTERNAL | self.next_token(),
            command: self.internal_entry(context, command),
            deadline,
        });
        let mut proposals = proposals.collect();
        self.writes.drop_repetitions(&mut proposals);
        self.propose(context, proposals);
    }

    /// The origin of this member's own entries, for which nobody waits.
    pub(crate) fn internal_origin(&self) -> Origin {
        Origin {
            member: self.id(),
            boot: self.options.raft.boot,
            seq: Replica::INTERNAL,
        }
    }

    /// An entry of this member's own.
    fn internal_entry(&self, context: &Context<'_>, command: Command) -> bytes::Bytes {
        LogEntry {
            time_ms: self.clock.time_ms(context.now),
            ..LogEntry::new(self.internal_origin(), command)
        }
        .encode()
    }

    /// Proposes removals that housekeeping found.
    pub(crate) fn propose_removals(
        &mut self,
        context: &mut Context<'_>,
        found: crate::interface::Housekeeping,
    ) {
        if !self.raft.is_leader() {
            return;
        }
        if !found.expired_sessions.is_empty() {
            self.look_again_soon(context.now);
            self.propose_internal(context, vec![Command::ExpireSessions(found.expired_sessions)]);
        }
        if found.has_expired_idempotency_keys {
            self.look_again_soon(context.now);
            self.propose_internal(context, vec![Command::ExpireIdempotencyKeys]);
        }
        if let Some(revision) = found.compact_to
            && self.options.compacts_by_age
        {
            self.propose_internal(context, vec![Command::Compact(revision)]);
        }
    }
}
