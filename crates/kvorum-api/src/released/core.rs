//! `Core` with the fields of release 0.3.0, and its conversions from and to the present one.

use std::sync::Arc;

use kvorum_options::etcd::EtcdIdentity;
use kvorum_options::{CompatOptions, MemberOptions};
use kvorum_port::http::Phase;
use kvorum_proto::kvorum::v1 as pb;
use tokio::sync::watch;
use tonic::Status;

use super::joining::ForwardJoin;
use super::operations::{MemberIds, Operations};
use super::slots::Surroundings;
use crate::audit::Audit;
use crate::core::Core as Current;
use crate::core::access::reads::Reads;
use crate::core::peers::PeerCalls;
use crate::core::standby::AskSource;
use crate::memory::write_budget::WriteBudget;
use crate::metrics::Metrics;
use crate::mutex::lock;
use crate::replica::handle::ReplicaHandle;
use crate::replica::watching::WatchHandle;

/// The data that all services of a member share. Cheap to clone.
#[derive(Clone)]
#[deprecated = "use `core::Core`"]
pub struct Core {
    /// The replica.
    pub handle: ReplicaHandle,
    /// Reads the replica's state.
    pub reads: Reads,
    /// Limits the memory used by writes that are not in the log yet.
    pub writes: WriteBudget,
    /// The metrics of this member.
    pub metrics: Arc<Metrics>,
    /// The server's shutdown phase.
    pub phase: watch::Receiver<Phase>,
    /// The etcd version that this member reports.
    pub etcd_version: &'static str,
    /// When this member started.
    pub started: std::time::Instant,
    /// Options for the APIs of other key-value stores that kvorum replaces.
    pub surfaces: Arc<CompatOptions>,
    /// Forwards a join request to the leader if another member leads.
    pub forward_join: ForwardJoin,
    /// Callbacks and options for administrative requests, such as membership changes.
    pub operations: Operations,
    /// The audit log.
    pub audit: Audit,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Current::from(self).fmt(f)
    }
}

impl Core {
    /// The present core, with the watch hub that released functions take as a further argument.
    pub fn with_hub(&self, watch: WatchHandle) -> Current {
        Current { watch, ..self.into() }
    }

    fn options(&self) -> MemberOptions {
        let lender = lock(&self.metrics.activity().released.lender);
        let mut options = lender
            .as_ref()
            .map_or_else(MemberOptions::default, |core| (*core.options).clone());
        options.surfaces = (*self.surfaces).clone();
        options.quota = self.operations.quota;
        options.etcd.version = self.etcd_version.to_owned();
        options.etcd.learners_max = self.operations.learners_max;
        options.etcd.strict_reconfiguration = self.operations.strict_reconfiguration;
        options.etcd.hosts = self.operations.hosts.clone();
        options.etcd.gateway = self.operations.gateway;
        options.etcd.identity = (self.operations.ids == MemberIds::Etcd).then(|| EtcdIdentity {
            founders: Vec::new(),
            advertise_peer: Vec::new(),
        });
        options
    }

    /// `kvorum_follow::run` sets the source after the services were made, so each read looks for it.
    fn source(&self) -> AskSource {
        let handle = self.handle.clone();
        Box::new(move |state, revision| match handle.released().source.get() {
            Some(ask) => ask(state, revision),
            None => Box::pin(async { Err("this member has not begun to copy".to_owned()) }),
        })
    }
}

impl From<&Core> for Current {
    fn from(core: &Core) -> Current {
        let mut reporter = core.metrics.activity().released.reporter(&core.handle);
        reporter.started = core.started;
        reporter.conditions.quota = core.operations.quota;
        Current {
            options: Arc::new(core.options()),
            handle: core.handle.clone(),
            reads: core.reads.clone(),
            writes: core.writes.clone(),
            watch: reporter.watch.clone(),
            peers: Arc::new(core.clone()),
            peers_speak_tls: core.operations.peers_speak_tls,
            initial_members: Arc::new(core.operations.founders.clone()),
            wanted: core.handle.wanted().cloned().map(Arc::new),
            backup: reporter.backup.clone(),
            source: Some(Arc::new(core.source())),
            sites: None,
            defragment: core.operations.defragment.clone(),
            jwt: core.operations.jwt.clone(),
            reporter: Arc::new(reporter),
            metrics: core.metrics.clone(),
            audit: core.audit.clone(),
            phase: core.phase.clone(),
        }
    }
}

#[tonic::async_trait]
impl PeerCalls for Core {
    async fn forward_join(&self, leader: u64, request: pb::JoinRequest) -> Result<pb::JoinResponse, Status> {
        (self.forward_join)(leader, request).await
    }

    async fn forward_change(
        &self,
        leader: u64,
        request: pb::PeerChangeRequest,
    ) -> Result<pb::PeerChangeResponse, Status> {
        (self.operations.forward_change)(leader, request).await
    }

    async fn forward_write(
        &self,
        leader: u64,
        request: pb::PeerWriteRequest,
    ) -> Result<pb::PeerWriteResponse, Status> {
        (self.operations.forward_write)(leader, request).await
    }

    async fn report(
        &self,
        peer: u64,
        request: pb::PeerReportRequest,
    ) -> Result<kvorum_proto::current::PeerReportResponse, Status> {
        match self.metrics.activity().ask_peer() {
            Some(ask) => ask(peer, request).await.map(Into::into),
            None => Err(Status::unavailable("kvorum: the member does not answer")),
        }
    }

    fn describe(&self) -> String {
        (self.operations.describe_peers)()
    }
}

/// A method of [`PeerCalls`] as a callback.
macro_rules! callback {
    ($core:ident, $method:ident) => {{
        let peers = $core.peers.clone();
        Arc::new(move |peer, request| {
            let peers = peers.clone();
            Box::pin(async move { peers.$method(peer, request).await.map(Into::into) })
        })
    }};
}

/// A running member's core in its released form. Its metrics refer to the member until this is dropped.
pub struct Lent(pub Core);

impl Lent {
    /// Converts `core`, and puts the parts that the released one lacks where release 0.3.0 had them.
    pub fn new(core: &Current) -> Lent {
        fill_slots(core);
        let options = &core.options;
        let peers = core.peers.clone();
        Lent(Core {
            handle: core.handle.clone(),
            reads: core.reads.clone(),
            writes: core.writes.clone(),
            metrics: core.metrics.clone(),
            phase: core.phase.clone(),
            // Leaked on purpose: it is one short string for each run of a member.
            etcd_version: options.etcd.version.clone().leak(),
            started: core.reporter.started,
            surfaces: Arc::new(options.surfaces.clone()),
            forward_join: callback!(core, forward_join),
            operations: Operations {
                forward_change: callback!(core, forward_change),
                forward_write: callback!(core, forward_write),
                defragment: core.defragment.clone(),
                describe_peers: Arc::new(move || peers.describe()),
                quota: options.quota,
                learners_max: options.etcd.learners_max,
                strict_reconfiguration: options.etcd.strict_reconfiguration,
                ids: core.member_ids(),
                founders: (*core.initial_members).clone(),
                hosts: options.etcd.hosts.clone(),
                gateway: options.etcd.gateway,
                peers_speak_tls: core.peers_speak_tls,
                jwt: core.jwt.clone(),
            },
            audit: core.audit.clone(),
        })
    }
}

fn fill_slots(core: &Current) {
    let activity = core.metrics.activity();
    *lock(&activity.released.lender) = Some(core.clone());
    activity.set_surroundings(Surroundings {
        ask_peer: Some(callback!(core, report)),
        certificates: core.reporter.certificates.clone(),
        backup: core.backup.clone(),
        watch: Some(core.watch.clone()),
        is_exposed: core.reporter.is_exposed,
        compacts: core.reporter.compacts,
    });
    if let Some(wanted) = core.wanted.as_deref() {
        core.handle.set_wanted(wanted.clone());
    }
    if let Some(ask) = core.source.clone() {
        core.handle
            .set_source(Box::new(move |state, revision| ask(state, revision)));
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let activity = self.0.metrics.activity();
        *lock(&activity.released.lender) = None;
        activity.set_surroundings(Surroundings::default());
    }
}
