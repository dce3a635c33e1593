//! The data and functions that all services of a member share.

pub mod access;
pub mod conditions;
pub mod delegation;
pub mod keyed;
mod limits;
pub mod member_list;
pub mod peers;
mod precheck;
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
mod write;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use kvorum_model::{Alarm, Command, Reply, Revision};
pub use kvorum_options::WIRE_OVERHEAD_BYTES;
use kvorum_options::{InitialMember, MemberOptions};
use kvorum_proto::etcdserverpb::ResponseHeader;
use kvorum_replica::discovery::Wanted;
use tokio::sync::watch;
use tonic::{Response, Status};

use self::access::answers::Answer;
use self::access::reads::Reads;
use self::conditions::Conditions;
use self::peers::PeerCalls;
use self::report::Reporter;
use self::site::AskSites;
use self::standby::AskSource;
use crate::activity::{BackupReport, trace};
use crate::audit::Audit;
use crate::auth::jwt::Jwt;
use crate::context::Context;
use crate::errors::{RequestError, unexpected_reply};
use crate::memory::write_budget::WriteBudget;
use crate::methods::rpc::Rpc;
use crate::metrics::{Metrics, SLOW_READ_INDEX};
use crate::port::http::Phase;
use crate::replica::handle::ReplicaHandle;
use crate::replica::watching::WatchHandle;

/// Bytes that etcd's quota counts for each record in addition to its key and value.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// Removes compacted data and frees its space.
pub type Defragment = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = Result<(), Status>> + Send>> + Send + Sync>;

/// The parts of a member that its services use. All of them exist before the first request. Cheap to clone.
#[derive(Clone)]
pub struct MemberApi {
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

impl std::fmt::Debug for MemberApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core")
            .field("handle", &self.handle)
            .finish_non_exhaustive()
    }
}

impl MemberApi {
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
    pub fn header_of(&self, answer: &Answer) -> ResponseHeader {
        let mut header = self.header(answer.revision);
        if answer.term > header.raft_term {
            self.handle.raise_term(answer.term);
            header.raft_term = answer.term;
        }
        header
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
        match self.write(context, command).await?.reply {
            Reply::AlarmSet(stood) => Ok(stood),
            _ => Err(unexpected_reply()),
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

    /// Waits until this member has applied everything that was committed before this call.
    ///
    /// # Errors
    /// Fails if the deadline passes, too many reads are waiting, or this member is stopping or cannot catch up because
    /// its disk is full. Also fails if the caller requires a leader and none is known.
    pub async fn barrier(&self, context: &Context) -> Result<(), RequestError> {
        let started = std::time::Instant::now();
        let result = match context.check_leader(&self.handle) {
            Ok(()) => self.handle.read_barrier(context.deadline).await,
            Err(cause) => Err(cause.of_read()),
        };
        let took = started.elapsed();
        trace::note_barrier(took);
        if took > SLOW_READ_INDEX {
            self.metrics.slow_read_indexes.add_one();
        }
        if result.is_err() {
            self.metrics.read_indexes_failed.add_one();
        }
        result?;
        self.refuse_unknown_api_token(context)
    }
}
