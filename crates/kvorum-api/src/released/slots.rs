//! Release 0.3.0 kept some parts of a member in its metrics and its handle, where they were set after the start.
//! The released `Core` finds them there when it is converted.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use kvorum_node::discovery::Wanted;
use kvorum_options::Quota;
use kvorum_proto::kvorum::v1 as pb;
use tonic::Status;

use crate::activity::{Activity, BackupReport, Certificates};
use crate::admin::operations::Answer;
use crate::audit::Audit;
use crate::core::conditions::Conditions;
use crate::core::report::Reporter;
use crate::core::standby::AskSource;
use crate::metrics::Metrics;
use crate::mutex::lock;
use crate::replica::handle::ReplicaHandle;
use crate::replica::watching::WatchHandle;

/// Asks the member with this ID for its part of a report.
pub type AskPeer = Arc<dyn Fn(u64, pb::PeerReportRequest) -> Answer<pb::PeerReportResponse> + Send + Sync>;

/// What a report needs from the rest of the member. The default is for a member without peers and files.
#[derive(Clone, Default)]
#[deprecated = "use the fields of `core::Core`"]
#[non_exhaustive]
pub struct Surroundings {
    /// The way to other members.
    pub ask_peer: Option<AskPeer>,
    /// The member's certificates.
    pub certificates: Option<Certificates>,
    /// The continuous backup.
    pub backup: Option<BackupReport>,
    /// The watch hub.
    pub watch: Option<WatchHandle>,
    /// Whether other hosts can reach a client port that does not require certificates.
    pub is_exposed: bool,
    /// Whether the member's own options compact the history; `None` if the cluster's setting decides.
    pub compacts: Option<bool>,
}

pub(crate) struct ActivitySlots {
    started: Instant,
    surroundings: Mutex<Surroundings>,
    /// The core that the released one was made from. It has the parts that are newer than the release.
    pub(super) lender: Mutex<Option<crate::core::Core>>,
}

impl Default for ActivitySlots {
    fn default() -> Self {
        ActivitySlots {
            started: Instant::now(),
            surroundings: Mutex::default(),
            lender: Mutex::default(),
        }
    }
}

impl ActivitySlots {
    pub(super) fn reporter(&self, handle: &ReplicaHandle) -> Reporter {
        let surroundings = lock(&self.surroundings).clone();
        let mut reporter = Reporter {
            started: self.started,
            handle: handle.clone(),
            watch: surroundings.watch.unwrap_or_else(WatchHandle::stopped),
            conditions: Conditions {
                handle: handle.clone(),
                audit: Audit::default(),
                quota: Quota::default(),
                of_runtime: Arc::new(|_| Vec::new()),
            },
            backup: surroundings.backup,
            certificates: surroundings.certificates,
            is_exposed: surroundings.is_exposed,
            compacts: surroundings.compacts,
        };
        if let Some(lender) = &*lock(&self.lender) {
            reporter.conditions = lender.conditions().clone();
        }
        reporter
    }
}

impl Activity {
    /// Sets the surroundings. They refer to the member, so a member that stops must reset them.
    #[deprecated = "use the fields of `core::Core`"]
    pub fn set_surroundings(&self, surroundings: Surroundings) {
        *lock(&self.released.surroundings) = surroundings;
    }

    /// The way to other members, if there is one.
    #[deprecated = "use `Core::peers`"]
    pub fn ask_peer(&self) -> Option<AskPeer> {
        lock(&self.released.surroundings).ask_peer.clone()
    }

    /// How the backup stands, if there is one.
    #[deprecated = "use `Core::backup`"]
    pub fn backup(&self) -> Option<pb::BackupStatus> {
        lock(&self.released.surroundings)
            .backup
            .as_ref()
            .map(|report| report())
    }
}

/// See [`Reporter::status`].
#[deprecated = "use `Reporter::status`"]
pub fn status_of_member(handle: &ReplicaHandle, metrics: &Metrics, started: Instant) -> pb::StatusResponse {
    let reporter = metrics.activity().released.reporter(handle);
    Reporter { started, ..reporter }.status(metrics).into()
}

/// See [`Reporter::answer`].
#[deprecated = "use `Reporter::answer`"]
pub async fn answer_peer(
    handle: &ReplicaHandle,
    metrics: &Metrics,
    request: pb::PeerReportRequest,
) -> Result<pb::PeerReportResponse, Status> {
    metrics
        .activity()
        .released
        .reporter(handle)
        .answer(metrics, request)
        .await
        .map(Into::into)
}

#[derive(Default)]
pub(crate) struct HandleSlots {
    pub(super) source: OnceLock<AskSource>,
    wanted: OnceLock<Wanted>,
}

impl ReplicaHandle {
    /// Lets linearizable reads ask the source of a standby. Only the first call counts.
    #[deprecated = "use `Core::source`"]
    pub fn set_source(&self, ask: AskSource) {
        self.released().source.get_or_init(|| ask);
    }

    /// Notes that the cluster looks after itself. Only the first call counts.
    #[deprecated = "use `Core::wanted`"]
    pub fn set_wanted(&self, wanted: Wanted) {
        self.released().wanted.get_or_init(|| wanted);
    }

    /// The members that the cluster may have, if it looks after itself.
    #[deprecated = "use `Core::wanted`"]
    pub fn wanted(&self) -> Option<&Wanted> {
        self.released().wanted.get()
    }
}
