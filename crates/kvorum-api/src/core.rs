//! The data and functions that all services of a member share.

pub mod access;
pub mod conditions;
pub mod delegation;
mod limits;
pub mod member_list;
pub mod peers;
pub mod primary;
mod quota;
pub mod report;
mod revocation;
mod settings;
pub mod site;
mod site_claim;
mod soft_quota;
mod space_monitor;
mod space_report;
pub mod standby;
mod turns;
mod withdrawal;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use kvorum_model::{Alarm, Command, CommandLimits, Error, Revision, SizedCommand};
use kvorum_mvcc::{Applied, Unread};
use kvorum_node::discovery::Wanted;
pub use kvorum_options::WIRE_OVERHEAD_BYTES;
use kvorum_options::{InitialMember, Key, MemberOptions};
use kvorum_port::http::Phase;
use kvorum_proto::etcdserverpb::ResponseHeader;
use kvorum_proto::{Outcome, refused};
use tokio::sync::watch;
use tonic::{Response, Status};

use self::access::answers::Answer;
use self::access::reads::Reads;
use self::conditions::Conditions;
use self::peers::PeerCalls;
use self::quota::{Applicant, NearLimit};
use self::report::Reporter;
use self::site::AskSites;
use self::standby::AskSource;
use self::turns::Turns;
use crate::activity::{BackupReport, trace};
use crate::audit::Audit;
use crate::auth::jwt::Jwt;
use crate::context::Context;
use crate::errors::{ReadError, WriteError, no_room_for_deletion, not_by_learner};
use crate::memory::write_budget::WriteBudget;
use crate::methods::rpc::Rpc;
use crate::metrics::{Metrics, SLOW_READ_INDEX};
use crate::replica::admission::Admission;
use crate::replica::handle::ReplicaHandle;
use crate::replica::watching::WatchHandle;
use crate::space::advice::Refusal;

/// Bytes that etcd's quota counts for each record in addition to its key and value.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// Removes compacted data and frees its space.
pub type Defragment = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Result<(), Status>> + Send>> + Send + Sync>;

/// The parts of a member that its services use. All of them exist before the first request. Cheap to clone.
#[derive(Clone)]
pub struct Core {
    /// The options of this member.
    pub options: Arc<MemberOptions>,
    /// The replica.
    pub handle: ReplicaHandle,
    /// Reads the replica's state.
    pub reads: Reads,
    /// Limits the memory used by writes that are not in the log yet.
    pub writes: WriteBudget,
    /// The watch hub.
    pub watch: WatchHandle,
    /// The way to other members.
    pub peers: Arc<dyn PeerCalls>,
    /// Whether the URLs of peers are `https://`.
    pub peers_speak_tls: bool,
    /// The configured initial members, by ID. Names a member that is not in the replicated member list yet.
    pub initial_members: Arc<BTreeMap<u64, InitialMember>>,
    /// The members that the cluster may have; `None` without `--discover`.
    pub wanted: Option<Arc<Wanted>>,
    /// The continuous backup.
    pub backup: Option<BackupReport>,
    /// The source of a standby.
    pub source: Option<Arc<AskSource>>,
    /// The other sites.
    pub sites: Option<Arc<AskSites>>,
    /// Defragments the store.
    pub defragment: Defragment,
    /// Issues and verifies JSON Web Tokens; `None` if the members use simple tokens.
    pub jwt: Option<Arc<Jwt>>,
    /// Says how this member is, for `status`, `doctor` and `top`.
    pub reporter: Arc<Reporter>,
    /// The metrics of this member.
    pub metrics: Arc<Metrics>,
    /// The audit log.
    pub audit: Audit,
    /// The server's shutdown phase.
    pub phase: watch::Receiver<Phase>,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core")
            .field("handle", &self.handle)
            .finish_non_exhaustive()
    }
}

impl Core {
    /// Says what is wrong with this member.
    pub fn conditions(&self) -> &Conditions {
        &self.reporter.conditions
    }

    /// Maximum size of a received gRPC message, in bytes.
    pub fn wire_bytes_max(&self) -> usize {
        self.handle.limits().request_bytes_max + WIRE_OVERHEAD_BYTES
    }

    /// The response header with this revision.
    pub fn header(&self, revision: Revision) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.handle.cluster_id(),
            member_id: self.handle.identity().member_id,
            revision,
            raft_term: self.handle.term(),
        }
    }

    /// The response header for a write. `raft_term` is at least the term of the write's log entry, even if the
    /// replica's status still shows an older term.
    pub fn header_of(&self, applied: &Applied) -> ResponseHeader {
        let mut header = self.header(applied.revision);
        if applied.term > header.raft_term {
            self.handle.raise_term(applied.term);
            header.raft_term = applied.term;
        }
        header
    }

    /// Proposes a write if the caller has permission, and waits until this member has applied it.
    ///
    /// # Errors
    /// Fails if the write is refused before it enters the log, or if its outcome is unknown. A write that is committed
    /// but rejected by the state machine returns `Ok`, with the error in [`Applied::result`].
    pub async fn write(&self, context: &Context, command: Command) -> Result<Applied, WriteError> {
        self.write_larger(context, command, 0).await
    }

    /// Like [`Core::write`], for a command that this member has built around a stored record. It may exceed the limit on requests by
    /// `extra_bytes`, up to 48 KiB, for which log entries have room.
    pub async fn write_larger(
        &self,
        context: &Context,
        command: Command,
        extra_bytes: usize,
    ) -> Result<Applied, WriteError> {
        let mut unread = None;
        let mut limits = context.limits(&self.handle);
        limits.request_bytes_max += extra_bytes.min(48 * 1024);
        context.audit.writes(&command);
        let result = self
            .check_and_propose(context, &command, limits, &mut unread, &mut None)
            .await;
        context.audit.wrote(&command, &result);
        // The caller's next attempt is told where writes go now.
        if self.met_a_switch(&result) {
            return Err(WriteError::LeaderChanged);
        }
        let Some(unread) = unread else { return result };
        // Boxed, so that the future of a put stays small.
        let answer = Box::pin(self.reads.answer_to_write(*unread, false, context.deadline)).await;
        answer
            .map(|answer| answer.applied)
            .map_err(|_| WriteError::TimedOut)
    }

    /// Like [`Core::write`], and keeps the memory of the answer reserved. With `in_parts`, a large answer has placeholders.
    pub async fn write_and_answer(
        &self,
        context: &Context,
        command: Command,
        in_parts: bool,
    ) -> Result<Answer, Status> {
        let mut unread = None;
        let mut refusal = None;
        context.audit.writes(&command);
        let limits = context.limits(&self.handle);
        let result = self
            .check_and_propose(context, &command, limits, &mut unread, &mut refusal)
            .await;
        context.audit.wrote(&command, &result);
        if self.met_a_switch(&result) {
            return Err(self.handle.standby_refusal());
        }
        match unread {
            Some(unread) => Box::pin(self.reads.answer_to_write(*unread, in_parts, context.deadline)).await,
            None => match result {
                Ok(applied) => Ok(self.reads.counted(applied)),
                Err(WriteError::Refused(Error::NoSpace)) if !command.needs_space() => {
                    Err(no_room_for_deletion())
                }
                Err(error) => Err(refusal.map_or_else(|| error.into(), |refusal| Status::from(*refusal))),
            },
        }
    }

    /// Sets `unread` if the applier has not read the answer, and `refusal` if the soft quota is the reason of the error.
    async fn check_and_propose(
        &self,
        context: &Context,
        command: &Command,
        limits: CommandLimits,
        unread: &mut Option<Box<Unread>>,
        refusal: &mut Option<Box<Refusal>>,
    ) -> Result<Applied, WriteError> {
        context.check_leader_for_write(&self.handle)?;
        let sized = SizedCommand::new(command);
        trace::note_write(command, sized.encoded_len());
        let mut caller = self
            .permit_command(context, command, &limits)
            .await
            .map_err(WriteError::Refused)?;
        let cost = self.cost_of(command, sized.encoded_len());
        // An oversized write need not wait for its error. The waits are boxed, so that the future of a put stays small.
        let turns = if cost.needs_turn() && sized.encoded_len() <= limits.request_bytes_max {
            Box::pin(self.turns(context, cost, limits.request_bytes_max)).await?
        } else {
            Turns::default()
        };

        // The room is checked after the turn, because the writes ahead may have taken it.
        let claim = match command
            .needs_space()
            .then(|| self.admit_at_once(cost.stored_bytes))
        {
            None => None,
            Some(Ok(claim)) => claim,
            Some(Err(NearLimit)) => {
                let write = Applicant {
                    context,
                    command,
                    caller: caller.as_ref(),
                    bytes: (cost.bytes + RECORD_OVERHEAD_BYTES) as u64,
                    claimed_bytes: cost.stored_bytes,
                };
                Box::pin(self.await_room(write))
                    .await
                    .map_err(|why| why.into_error(refusal))?
            }
        };

        let mut admission = Admission {
            handle: &self.handle,
            claim,
            turn: turns.costly,
        };
        let (session, deadline) = (context.session, context.deadline);
        let mut result = self
            .handle
            .propose(&limits, sized, caller.as_ref(), session, deadline, unread)
            .await;
        // The errors below can mean that the permission check used outdated users and roles. Now that this member has
        // applied the rejected write, they are up to date, so check again and retry. Do not retry in a client session:
        // the retry would count as a duplicate and get the same error.
        if let Ok(applied) = &result
            && context.session.is_none()
            && matches!(
                applied.result,
                Err(Error::OldAuthRevision | Error::UserEmpty | Error::UserNotFound)
            )
        {
            let again = self.permit_command(context, command, &limits).await;
            let again = again.map_err(WriteError::Refused)?;
            if again != caller {
                caller = again;
                result = self
                    .handle
                    .propose(&limits, sized, caller.as_ref(), session, deadline, unread)
                    .await;
            }
        }
        if result == Err(WriteError::Refused(Error::NoSpace)) && self.follows_with_full_disk() {
            result = delegation::by_leader(self, command.clone(), caller, session, deadline).await;
        }
        if !matches!(result, Ok(_) | Err(WriteError::Refused(_))) {
            self.metrics.proposals_failed.add_one();
        }
        if result.is_ok() {
            if let Some(turn) = turns.large {
                turn.applied();
            }
            if let Some(turn) = admission.turn.take() {
                turn.applied();
            }
        }
        if !result
            .as_ref()
            .is_err_and(|error| error.outcome() == Outcome::Unknown)
        {
            admission.end();
        }
        result
    }

    /// Whether a write was on its way when this site stopped taking writes. The state machine has no error of its own for that.
    #[inline]
    fn met_a_switch(&self, result: &Result<Applied, WriteError>) -> bool {
        matches!(
            result,
            Ok(Applied {
                result: Err(Error::PermissionDenied),
                ..
            })
        ) && self.handle.state().is_following()
    }

    /// Whether this member has a full disk and is not the leader. Such a member delegates writes to the leader. (A
    /// leader with a full disk transfers leadership instead.)
    fn follows_with_full_disk(&self) -> bool {
        let status = self.handle.status();
        status.space_exhausted && status.leader != status.id
    }

    /// Raises or disarms an alarm on all members. Returns whether the alarm was active before.
    pub async fn set_alarm(
        &self,
        context: &Context,
        alarm: Alarm,
        member: u64,
        raised: bool,
    ) -> Result<bool, Status> {
        let command = Command::SetAlarm {
            alarm,
            member,
            raised,
        };
        match self.write(context, command).await?.result {
            Ok(kvorum_model::Reply::AlarmSet(stood)) => Ok(stood),
            Ok(_) => Err(Status::internal(
                "kvorum: unexpected kind of reply from the state machine",
            )),
            Err(error) => Err(refused(&error)),
        }
    }

    /// Executes a call and records it in the metrics.
    pub async fn counted<T>(
        &self,
        method: Rpc,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<Response<T>, Status> {
        let counted = self.metrics.begin_call(method);
        counted.end(call.await).map(Response::new)
    }

    /// Fails if this member is a learner. Learners serve only local reads.
    pub fn refuse_as_learner(&self) -> Result<(), Status> {
        match self.handle.is_learner() {
            true => Err(not_by_learner()),
            false => Ok(()),
        }
    }

    /// Waits until this member has applied everything that was committed before this call.
    ///
    /// # Errors
    /// Fails if the deadline passes, too many reads are waiting, or this member is stopping or cannot catch up because
    /// its disk is full. Also fails if the caller requires a leader and none is known.
    pub async fn barrier(&self, context: &Context) -> Result<(), ReadError> {
        let started = std::time::Instant::now();
        let result = match context.check_leader_for_read(&self.handle) {
            Ok(()) => self.handle.read_barrier(context.deadline).await,
            refused => refused,
        };
        let took = started.elapsed();
        trace::note_barrier(took);
        if took > SLOW_READ_INDEX {
            self.metrics.slow_read_indexes.add_one();
        }
        if result.is_err() {
            self.metrics.read_indexes_failed.add_one();
        }
        result
    }

    /// Formats an error for the APIs that need not use etcd's exact texts. For an oversized request, adds the size
    /// limit and the flag that sets it.
    pub fn explain(&self, error: &Error) -> String {
        let limits = self.handle.limits();
        match error {
            Error::RequestTooLarge => {
                format!(
                    "{error}: the limit is {} bytes ({})",
                    limits.request_bytes_max,
                    self.options.spelling.flag(Key::RequestBytesMax)
                )
            }
            error => error.to_string(),
        }
    }
}
