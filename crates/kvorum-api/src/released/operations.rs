//! The former path of [`crate::admin::operations`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use kvorum_node::AdminRequest;
use kvorum_options::InitialMember;
use kvorum_proto::kvorum::v1::{PeerChangeRequest, PeerChangeResponse, PeerWriteRequest, PeerWriteResponse};
use tonic::Status;

pub use crate::admin::operations::*;
use crate::auth::jwt::Jwt;

/// Forwards a membership change to the leader. The first argument is the ID of the leader.
pub type ForwardChange = Arc<dyn Fn(u64, PeerChangeRequest) -> Answer<PeerChangeResponse> + Send + Sync>;
/// Forwards a write to the leader. The first argument is the ID of the leader.
pub type ForwardWrite = Arc<dyn Fn(u64, PeerWriteRequest) -> Answer<PeerWriteResponse> + Send + Sync>;

/// Options for the services, and callbacks into other components. The default is for a one-member cluster: forwarding
/// to a leader fails, and `defragment` does nothing.
#[derive(Clone)]
#[deprecated = "use the fields of `core::Core`"]
pub struct Operations {
    /// Forwards a membership change to the leader.
    pub forward_change: ForwardChange,
    /// Forwards a write to the leader. Used while the disk of this member is full.
    pub forward_write: ForwardWrite,
    /// Defragments the store.
    pub defragment: Defragment,
    /// Describes each peer with its address and last error, for log and error messages.
    pub describe_peers: Arc<dyn Fn() -> String + Send + Sync>,
    /// The limit on the store's size.
    pub quota: Quota,
    /// etcd's `--max-learners`: the maximum number of learners. Automatically promoted learners do not count.
    pub learners_max: usize,
    /// Whether etcd's API refuses membership changes that would leave too few running members for a quorum. Set by
    /// `--strict-reconfig-check`.
    pub strict_reconfiguration: bool,
    /// The source of IDs for added members.
    pub ids: MemberIds,
    /// The configured initial members, by ID. Used to look up a member whose name and address are not in the replicated
    /// member list yet.
    pub founders: BTreeMap<u64, InitialMember>,
    /// Accepted host names in HTTP requests; empty accepts all.
    pub hosts: Vec<String>,
    /// Whether etcd's JSON gateway is served.
    pub gateway: bool,
    /// Whether the URLs of peers are `https://`.
    pub peers_speak_tls: bool,
    /// Issues and verifies JSON Web Tokens; `None` if the members use simple tokens.
    pub jwt: Option<Arc<Jwt>>,
}

impl Default for Operations {
    fn default() -> Self {
        Operations {
            forward_change: Arc::new(|_, _| {
                Box::pin(async { Err(Status::unavailable("etcdserver: no leader")) })
            }),
            forward_write: Arc::new(|_, _| {
                Box::pin(async { Err(Status::unavailable("etcdserver: no leader")) })
            }),
            defragment: Arc::new(|| Box::pin(async { Ok(()) })),
            describe_peers: Arc::new(String::new),
            quota: Quota::default(),
            learners_max: 1,
            strict_reconfiguration: true,
            ids: MemberIds::default(),
            founders: BTreeMap::new(),
            hosts: Vec::new(),
            gateway: true,
            peers_speak_tls: false,
            jwt: None,
        }
    }
}

impl fmt::Debug for Operations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operations")
            .field("quota", &self.quota)
            .finish_non_exhaustive()
    }
}

/// See [`crate::admin::operations::change`].
#[deprecated = "use `admin::operations::change`"]
pub async fn change(
    core: &crate::Core,
    request: AdminRequest,
    deadline: Instant,
) -> Result<Option<u64>, Status> {
    crate::admin::operations::change(&core.into(), request, deadline).await
}
