//! The table of the gRPC methods that clients can call. Routing, metrics, traces, the audit log and the JSON gateway read it.
//!
//! A new method needs a row here and a handler in its service. Tests compare the table with `proto/`, and call each
//! method as five kinds of callers to check its [`Permission`].

use self::Audited::{ByContent, Never};
use self::Permission::{Admin, Anyone, Keys, User};
use self::Shape::{Bidirectional, ServerStream};
use self::Start::{Always, AtOnce, Confirmed};
use self::Traced::Untimed;
use crate::metrics::Method as M;

/// The description of one gRPC method.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MethodInfo {
    /// The full name of the service, `package.Service`.
    pub service: &'static str,
    /// The name of the method.
    pub name: &'static str,
    /// Whether requests and responses are streams.
    pub shape: Shape,
    /// Whether errors state in `kvorum-outcome` if the request may have been applied.
    pub is_write: bool,
    /// What the caller needs while authentication is on.
    pub permission: Permission,
    /// The paths of the JSON gateway below `/v3/`, as in etcd's `.proto` files.
    pub gateway: &'static [&'static str],
    /// Several methods may share their metrics, which then have the name `*`.
    pub(crate) metric: M,
    pub(crate) audited: Audited,
    pub(crate) start: Start,
    pub(crate) traced: Traced,
    /// Whether requests pass the checks of etcd's interceptors: learner, `hasleader` and the client's version.
    pub(crate) is_etcd: bool,
    /// Whether a learner accepts the method. The handlers of ranges also require a serializable request.
    pub(crate) on_learners: bool,
    /// Whether a cluster that follows etcd accepts the method. The handler of `Txn` also requires that it only reads.
    pub(crate) on_followers: bool,
}

/// Whether the requests and responses of a method are streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shape {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    ServerStream,
    /// A stream in each direction.
    Bidirectional,
}

/// The least that a caller needs. The functions in [`crate::access`] enforce it, because the check depends on the
/// content of the request and has a fixed place among etcd's other errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Permission {
    /// No credentials.
    Anyone,
    /// Valid credentials.
    User,
    /// A role with permission for the keys of the request.
    Keys,
    /// The role `root`.
    Admin,
}

/// When the audit log records a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audited {
    /// If it is denied, or if reads are recorded. A lease renewal counts as a read, because it changes no data.
    Read,
    /// Always: it writes data, administers the cluster, or downloads much data.
    Change,
    /// As a read or as a change, depending on the request.
    ByContent,
    /// Never: it accesses no stored data, or it comes from another member.
    Never,
}

/// How a request counts for `top` and for the log of slow requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traced {
    Timed,
    /// It is never slow, because it waits for as long as its client wants.
    Untimed,
    /// It does not count. An open console must not fill the tables that it shows.
    No,
}

/// What a request waits for after the start of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// Nothing.
    Always,
    /// The state from before the restart.
    Local,
    /// Like `Local`, but the request fails instead of waiting.
    AtOnce,
    /// The leader's state. Otherwise old changes that the member is still applying would reach clients as new events.
    Confirmed,
}

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
const LOCK: &str = "v3lockpb.Lock";
const ELECTION: &str = "v3electionpb.Election";
const KVORUM: &str = "kvorum.v1.Kvorum";
const UPGRADE: &str = "kvorum.v1.Upgrade";
const FOLLOW: &str = "kvorum.v1.Follow";
const DISCOVERY: &str = "kvorum.v1.Discovery";
const INSPECT: &str = "kvorum.v1.Inspect";
const KV_STORE: &str = "kv.KVStore";
const RAFT_KV: &str = "kv_pb.KVService";
const RAFT_INFO: &str = "raft_pb.RaftService";
const HEALTH: &str = "grpc.health.v1.Health";

/// All methods that clients can call.
#[rustfmt::skip]
pub static METHODS: &[MethodInfo] = &[
    read(KV, "Range", Keys, M::Range).on_learners().gateway(&["kv/range"]),
    read(KV, "RangeStream", Keys, M::RangeStream).shape(ServerStream).on_learners(),
    write(KV, "Put", Keys, M::Put).gateway(&["kv/put"]),
    write(KV, "DeleteRange", Keys, M::DeleteRange).gateway(&["kv/deleterange"]),
    write(KV, "Txn", Keys, M::Txn).audited(ByContent).on_followers(true).gateway(&["kv/txn"]),
    write(KV, "Compact", Admin, M::Compact).gateway(&["kv/compaction"]),

    read(WATCH, "Watch", Keys, M::Watch).shape(Bidirectional).start(Confirmed).gateway(&["watch"]),

    write(LEASE, "LeaseGrant", User, M::LeaseGrant).gateway(&["lease/grant"]),
    write(LEASE, "LeaseRevoke", User, M::LeaseRevoke).gateway(&["lease/revoke", "kv/lease/revoke"]),
    read(LEASE, "LeaseKeepAlive", Keys, M::LeaseKeepAlive).shape(Bidirectional).on_followers(false).gateway(&["lease/keepalive"]),
    read(LEASE, "LeaseTimeToLive", User, M::LeaseTimeToLive).on_followers(false).gateway(&["lease/timetolive", "kv/lease/timetolive"]),
    read(LEASE, "LeaseLeases", User, M::LeaseLeases).gateway(&["lease/leases", "kv/lease/leases"]),

    operate(CLUSTER, "MemberAdd", Admin, M::MemberAdd).gateway(&["cluster/member/add"]),
    operate(CLUSTER, "MemberRemove", Admin, M::MemberRemove).gateway(&["cluster/member/remove"]),
    operate(CLUSTER, "MemberUpdate", Admin, M::MemberUpdate).gateway(&["cluster/member/update"]),
    read(CLUSTER, "MemberList", User, M::MemberList).gateway(&["cluster/member/list"]),
    operate(CLUSTER, "MemberPromote", Admin, M::MemberPromote).gateway(&["cluster/member/promote"]),

    operate(MAINTENANCE, "Alarm", User, M::Alarm).audited(ByContent).gateway(&["maintenance/alarm"]),
    read(MAINTENANCE, "Status", User, M::Status).start(AtOnce).on_learners().gateway(&["maintenance/status"]),
    operate(MAINTENANCE, "Defragment", Admin, M::Defragment).gateway(&["maintenance/defragment"]),
    operate(MAINTENANCE, "Hash", Admin, M::Hash).gateway(&["maintenance/hash"]),
    operate(MAINTENANCE, "HashKV", Admin, M::HashKv).gateway(&["maintenance/hashkv"]),
    operate(MAINTENANCE, "Snapshot", Admin, M::Snapshot).shape(ServerStream).on_learners().gateway(&["maintenance/snapshot"]),
    operate(MAINTENANCE, "MoveLeader", Admin, M::MoveLeader).gateway(&["maintenance/transfer-leadership"]),
    operate(MAINTENANCE, "Downgrade", Admin, M::Downgrade).gateway(&["maintenance/downgrade"]),

    write(AUTH, "AuthEnable", Admin, M::AuthEnable).gateway(&["auth/enable"]),
    write(AUTH, "AuthDisable", Admin, M::AuthDisable).gateway(&["auth/disable"]),
    operate(AUTH, "AuthStatus", Anyone, M::AuthStatus).gateway(&["auth/status"]),
    write(AUTH, "Authenticate", Anyone, M::Authenticate).on_followers(true).gateway(&["auth/authenticate"]),
    write(AUTH, "UserAdd", Admin, M::UserAdd).gateway(&["auth/user/add"]),
    operate(AUTH, "UserGet", Admin, M::UserGet).gateway(&["auth/user/get"]),
    operate(AUTH, "UserList", Admin, M::UserList).gateway(&["auth/user/list"]),
    write(AUTH, "UserDelete", Admin, M::UserDelete).gateway(&["auth/user/delete"]),
    write(AUTH, "UserChangePassword", Admin, M::UserChangePassword).gateway(&["auth/user/changepw"]),
    write(AUTH, "UserGrantRole", Admin, M::UserGrantRole).gateway(&["auth/user/grant"]),
    write(AUTH, "UserRevokeRole", Admin, M::UserRevokeRole).gateway(&["auth/user/revoke"]),
    write(AUTH, "RoleAdd", Admin, M::RoleAdd).gateway(&["auth/role/add"]),
    operate(AUTH, "RoleGet", Admin, M::RoleGet).gateway(&["auth/role/get"]),
    operate(AUTH, "RoleList", Admin, M::RoleList).gateway(&["auth/role/list"]),
    write(AUTH, "RoleDelete", Admin, M::RoleDelete).gateway(&["auth/role/delete"]),
    write(AUTH, "RoleGrantPermission", Admin, M::RoleGrantPermission).gateway(&["auth/role/grant"]),
    write(AUTH, "RoleRevokePermission", Admin, M::RoleRevokePermission).gateway(&["auth/role/revoke"]),

    write(LOCK, "Lock", Keys, M::Lock).traced(Untimed).gateway(&["lock/lock"]),
    write(LOCK, "Unlock", Keys, M::Unlock).gateway(&["lock/unlock"]),

    write(ELECTION, "Campaign", Keys, M::Campaign).traced(Untimed).gateway(&["election/campaign"]),
    write(ELECTION, "Proclaim", Keys, M::Proclaim).gateway(&["election/proclaim"]),
    read(ELECTION, "Leader", Keys, M::Leader).gateway(&["election/leader"]),
    read(ELECTION, "Observe", Keys, M::Observe).shape(ServerStream).start(Confirmed).gateway(&["election/observe"]),
    write(ELECTION, "Resign", Keys, M::Resign).gateway(&["election/resign"]),

    write(KVORUM, "RegisterSession", User, M::Kvorum),
    read(KVORUM, "Status", User, M::Kvorum).start(AtOnce),
    read(KVORUM, "Members", User, M::Kvorum),
    write(KVORUM, "MemberAdd", Admin, M::Kvorum),
    write(KVORUM, "MemberAddLearner", Admin, M::Kvorum),
    write(KVORUM, "MemberPromote", Admin, M::Kvorum),
    write(KVORUM, "MemberRemove", Admin, M::Kvorum),
    write(KVORUM, "MemberReplace", Admin, M::Kvorum),
    write(KVORUM, "MemberReplaceForced", Admin, M::Kvorum),
    write(KVORUM, "MemberUpdate", Admin, M::Kvorum),
    write(KVORUM, "Join", Admin, M::Kvorum),
    write(KVORUM, "JoinWithToken", Anyone, M::Kvorum),
    write(KVORUM, "JoinTokenCreate", Admin, M::Kvorum),
    read(KVORUM, "JoinTokenList", Admin, M::Kvorum),
    write(KVORUM, "JoinTokenDelete", Admin, M::Kvorum),
    operate(KVORUM, "TransferLeadership", Admin, M::Kvorum),
    operate(KVORUM, "Export", Keys, M::KvorumExport).shape(ServerStream),

    read(UPGRADE, "Status", User, M::Kvorum),
    write(UPGRADE, "Hold", Admin, M::Kvorum),
    write(UPGRADE, "Finish", Admin, M::Kvorum),

    read(FOLLOW, "Status", User, M::Kvorum),
    write(FOLLOW, "Promote", Admin, M::Kvorum),

    read(DISCOVERY, "Found", Anyone, M::Kvorum).audited(Never).start(Always),
    write(DISCOVERY, "Resize", Admin, M::Kvorum),

    read(INSPECT, "List", Keys, M::Kvorum).gateway(&["kvorum/list"]),
    read(INSPECT, "Search", Keys, M::Kvorum).gateway(&["kvorum/search"]),
    read(INSPECT, "Usage", Keys, M::Kvorum).gateway(&["kvorum/usage"]),
    read(INSPECT, "Moment", User, M::Kvorum).gateway(&["kvorum/moment"]),
    read(INSPECT, "Versions", Keys, M::Kvorum).gateway(&["kvorum/versions"]),
    read(INSPECT, "Changes", Keys, M::Kvorum).gateway(&["kvorum/changes"]),
    read(INSPECT, "Diff", Keys, M::Kvorum).gateway(&["kvorum/diff"]),
    read(INSPECT, "PlanUndo", Keys, M::Kvorum).gateway(&["kvorum/plan-undo"]),
    write(INSPECT, "Undo", Keys, M::Kvorum).on_followers(false).gateway(&["kvorum/undo"]),
    read(INSPECT, "Permits", User, M::Kvorum).gateway(&["kvorum/permits"]),
    read(INSPECT, "Top", Admin, M::Kvorum).start(AtOnce).traced(Traced::No).gateway(&["kvorum/top"]),
    read(INSPECT, "Checkup", User, M::Kvorum).start(AtOnce).traced(Traced::No).gateway(&["kvorum/checkup"]),
    read(INSPECT, "Backup", User, M::Kvorum).start(AtOnce).traced(Traced::No).gateway(&["kvorum/backup"]),

    write(KV_STORE, "Put", Keys, M::KvPut),
    read(KV_STORE, "Get", Keys, M::KvGet),
    write(KV_STORE, "Delete", Keys, M::KvDelete),
    read(KV_STORE, "GetClusterStatus", User, M::KvStatus),

    write(RAFT_KV, "Set", Keys, M::RaftKvSet),
    read(RAFT_KV, "Get", Keys, M::RaftKvGet),
    write(RAFT_KV, "Del", Keys, M::RaftKvDel),

    read(RAFT_INFO, "Info", User, M::RaftKvInfo),

    read(HEALTH, "Check", Anyone, M::HealthCheck).audited(Never).start(Always),
    read(HEALTH, "Watch", Anyone, M::HealthWatch).shape(ServerStream).audited(Never).start(Always),
];

/// All methods that members call among themselves.
static OF_PEERS: MethodInfo = operate("kvorum.v1.Peer", "*", Anyone, M::Kvorum)
    .audited(Never)
    .start(Always);
/// Methods without a row, such as those of a program that embeds kvorum.
static UNLISTED: MethodInfo = operate("", "*", Anyone, M::Kvorum);
static UNLISTED_WRITE: MethodInfo = write("", "*", Anyone, M::Kvorum);

/// The row of a method. `is_write` applies only to a method without a row.
pub(crate) fn describe(service: &str, name: &str, is_write: bool) -> &'static MethodInfo {
    let mut rows = METHODS.iter();
    match rows.find(|row| row.name == name && row.service == service) {
        Some(row) => row,
        None if service.starts_with(OF_PEERS.service) => &OF_PEERS,
        None if is_write => &UNLISTED_WRITE,
        None => &UNLISTED,
    }
}

/// A method that only reads.
const fn read(service: &'static str, name: &'static str, permission: Permission, metric: M) -> MethodInfo {
    operate(service, name, permission, metric).audited(Audited::Read)
}

/// A method that writes through the log.
const fn write(service: &'static str, name: &'static str, permission: Permission, metric: M) -> MethodInfo {
    MethodInfo {
        is_write: true,
        // The writes of the package kvorum change no keys, leases or users.
        on_followers: matches!(service.as_bytes(), [b'k', b'v', b'o', b'r', b'u', b'm', ..]),
        ..operate(service, name, permission, metric)
    }
}

/// A method for operators. It is audited like a write.
const fn operate(service: &'static str, name: &'static str, permission: Permission, metric: M) -> MethodInfo {
    // The packages etcdserverpb, v3lockpb, v3electionpb and grpc.health.
    let is_etcd = matches!(
        service.as_bytes(),
        [b'e', b't', b'c', b'd', ..] | [b'v', b'3', ..] | [b'g', b'r', b'p', b'c', ..]
    );
    MethodInfo {
        service,
        name,
        shape: Shape::Unary,
        is_write: false,
        permission,
        gateway: &[],
        metric,
        audited: Audited::Change,
        start: Start::Local,
        traced: Traced::Timed,
        is_etcd,
        on_learners: !is_etcd,
        on_followers: true,
    }
}

impl MethodInfo {
    /// `package.Service/Method`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.service, self.name)
    }

    /// Whether the body of a request counts against the memory for writes: it is one message from a client.
    pub(crate) fn counts_body(&self) -> bool {
        self.is_write || (self.name != "*" && self.shape != Shape::Bidirectional)
    }

    const fn shape(self, shape: Shape) -> Self {
        MethodInfo { shape, ..self }
    }

    const fn audited(self, audited: Audited) -> Self {
        MethodInfo { audited, ..self }
    }

    const fn start(self, start: Start) -> Self {
        MethodInfo { start, ..self }
    }

    const fn traced(self, traced: Traced) -> Self {
        MethodInfo { traced, ..self }
    }

    const fn on_learners(mut self) -> Self {
        self.on_learners = true;
        self
    }

    const fn on_followers(self, on_followers: bool) -> Self {
        MethodInfo { on_followers, ..self }
    }

    const fn gateway(self, gateway: &'static [&'static str]) -> Self {
        MethodInfo { gateway, ..self }
    }
}
