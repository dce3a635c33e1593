//! The table of the gRPC methods that clients can call. Routing, metrics, traces, the audit log and the JSON gateway read it.
//!
//! A new method needs a row here and a handler in its service. Tests compare the table with `proto/`, and call each
//! method as five kinds of callers to check its [`Permission`].

pub mod leader_need;
pub mod request_limits;
pub mod rpc;

use self::Audited::{ByContent, Never};
use self::Permission::{Admin, Anyone, Keys, User};
use self::Shape::{Bidirectional, ServerStream};
use self::Start::{Always, AtOnce, Confirmed};
use self::Traced::Untimed;
use self::leader_need::LeaderNeed::{
    self, EachCall, LinearizableMemberList, LinearizableRange, LinearizableTxn, UnlessLocal,
};
use self::request_limits::Lists::{self, Flat, OfTxn};

/// Identifies the method of a non-gRPC request in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpCall {
    /// A JSON gateway request, with the names of the target gRPC service and method.
    Method(&'static str, &'static str),
    /// A REST route: HTTP method and path. Parameters in the path are in braces, for example `/kv/{key}`.
    Route(&'static str, &'static str),
}

impl HttpCall {
    /// Whether the request waits for as long as its client wants, as for a lock.
    pub fn waits(self) -> bool {
        matches!(self, HttpCall::Method(service, name) if describe(service, name).traced == Untimed)
    }
}

/// The description of one gRPC method.
#[derive(Clone, Copy, Debug)]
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
    /// The lists in its request, whose length is checked before it is decoded.
    pub lists: Lists,
    pub(crate) audited: Audited,
    pub(crate) start: Start,
    pub(crate) traced: Traced,
    pub(crate) leader: LeaderNeed,
    /// Whether requests pass the checks of etcd's interceptors: learner, `hasleader` and the client's version.
    pub(crate) is_etcd: bool,
    /// Whether a learner accepts the method. A range must also be serializable: see `Context::needs_voter`.
    pub(crate) on_learners: bool,
    /// Whether a standby accepts the method. `MemberApi::write` refuses a transaction that writes.
    pub(crate) on_standby: bool,
    /// Whether a member accepts the method after it has lost its files.
    pub(crate) without_files: bool,
    /// Whether a member accepts the method while no quorum confirms the end of its log. Such a method shows no keys.
    pub(crate) in_doubt: bool,
    /// Whether clients call the method to [resume](super::resuming) their streams.
    pub(crate) resumes: bool,
    /// Whether a refusal can cost a lease or block a lock. Such calls have a reserve of memory.
    pub(crate) is_urgent: bool,
}

/// Whether the requests and responses of a method are streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One request and one response.
    Unary,
    /// One request and a stream of responses.
    ServerStream,
    /// A stream in each direction.
    Bidirectional,
}

/// The least that a caller needs. The functions in [`crate::member::access`] enforce it, because the check depends on the
/// content of the request and has a fixed place among etcd's other errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
const SETTINGS: &str = "kvorum.v1.Settings";
const TOKENS: &str = "kvorum.v1.Tokens";
const FOLLOW: &str = "kvorum.v1.Follow";
const SITE: &str = "kvorum.v1.Site";
const REPLICATION: &str = "kvorum.v1.Replication";
const DISCOVERY: &str = "kvorum.v1.Discovery";
const INSPECT: &str = "kvorum.v1.Inspect";
const KV_STORE: &str = "kv.KVStore";
const RAFT_KV: &str = "kv_pb.KVService";
const RAFT_INFO: &str = "raft_pb.RaftService";
const HEALTH: &str = "grpc.health.v1.Health";

/// All methods that clients can call.
#[rustfmt::skip]
pub static METHODS: &[MethodInfo] = &[
    read(KV, "Range", Keys).leader(LinearizableRange).on_learners().gateway(&["kv/range"]),
    read(KV, "RangeStream", Keys).shape(ServerStream).on_learners(),
    write(KV, "Put", Keys).gateway(&["kv/put"]),
    write(KV, "DeleteRange", Keys).gateway(&["kv/deleterange"]),
    write(KV, "Txn", Keys).lists(OfTxn).leader(LinearizableTxn).audited(ByContent).on_standby(true).gateway(&["kv/txn"]),
    write(KV, "Compact", Admin).gateway(&["kv/compaction"]),

    read(WATCH, "Watch", Keys).shape(Bidirectional).start(Confirmed).resumes().gateway(&["watch"]),

    write(LEASE, "LeaseGrant", User).gateway(&["lease/grant"]),
    write(LEASE, "LeaseRevoke", User).urgent().gateway(&["lease/revoke", "kv/lease/revoke"]),
    read(LEASE, "LeaseKeepAlive", Keys).urgent().shape(Bidirectional).on_standby(false).resumes().gateway(&["lease/keepalive"]),
    read(LEASE, "LeaseTimeToLive", User).leader(EachCall).on_standby(false).gateway(&["lease/timetolive", "kv/lease/timetolive"]),
    read(LEASE, "LeaseLeases", User).gateway(&["lease/leases", "kv/lease/leases"]),

    operate(CLUSTER, "MemberAdd", Admin).lists(Flat).leader(EachCall).gateway(&["cluster/member/add"]),
    operate(CLUSTER, "MemberRemove", Admin).leader(EachCall).gateway(&["cluster/member/remove"]),
    operate(CLUSTER, "MemberUpdate", Admin).lists(Flat).leader(EachCall).gateway(&["cluster/member/update"]),
    read(CLUSTER, "MemberList", User).in_doubt().leader(LinearizableMemberList).gateway(&["cluster/member/list"]),
    operate(CLUSTER, "MemberPromote", Admin).leader(EachCall).gateway(&["cluster/member/promote"]),

    operate(MAINTENANCE, "Alarm", User).leader(EachCall).audited(ByContent).gateway(&["maintenance/alarm"]),
    read(MAINTENANCE, "Status", User).in_doubt().without_files().start(AtOnce).on_learners().gateway(&["maintenance/status"]),
    operate(MAINTENANCE, "Defragment", Admin).gateway(&["maintenance/defragment"]),
    operate(MAINTENANCE, "Hash", Admin).gateway(&["maintenance/hash"]),
    operate(MAINTENANCE, "HashKV", Admin).gateway(&["maintenance/hashkv"]),
    operate(MAINTENANCE, "Snapshot", Admin).without_files().shape(ServerStream).on_learners().gateway(&["maintenance/snapshot"]),
    operate(MAINTENANCE, "MoveLeader", Admin).gateway(&["maintenance/transfer-leadership"]),
    operate(MAINTENANCE, "Downgrade", Admin).leader(EachCall).gateway(&["maintenance/downgrade"]),

    write(AUTH, "AuthEnable", Admin).gateway(&["auth/enable"]),
    write(AUTH, "AuthDisable", Admin).gateway(&["auth/disable"]),
    operate(AUTH, "AuthStatus", Anyone).leader(EachCall).gateway(&["auth/status"]),
    write(AUTH, "Authenticate", Anyone).in_doubt().without_files().on_standby(true).resumes().gateway(&["auth/authenticate"]),
    write(AUTH, "UserAdd", Admin).gateway(&["auth/user/add"]),
    operate(AUTH, "UserGet", Admin).leader(EachCall).gateway(&["auth/user/get"]),
    operate(AUTH, "UserList", Admin).leader(EachCall).gateway(&["auth/user/list"]),
    write(AUTH, "UserDelete", Admin).gateway(&["auth/user/delete"]),
    write(AUTH, "UserChangePassword", Admin).gateway(&["auth/user/changepw"]),
    write(AUTH, "UserGrantRole", Admin).gateway(&["auth/user/grant"]),
    write(AUTH, "UserRevokeRole", Admin).gateway(&["auth/user/revoke"]),
    write(AUTH, "RoleAdd", Admin).gateway(&["auth/role/add"]),
    operate(AUTH, "RoleGet", Admin).leader(EachCall).gateway(&["auth/role/get"]),
    operate(AUTH, "RoleList", Admin).leader(EachCall).gateway(&["auth/role/list"]),
    write(AUTH, "RoleDelete", Admin).gateway(&["auth/role/delete"]),
    write(AUTH, "RoleGrantPermission", Admin).gateway(&["auth/role/grant"]),
    write(AUTH, "RoleRevokePermission", Admin).gateway(&["auth/role/revoke"]),

    write(LOCK, "Lock", Keys).traced(Untimed).gateway(&["lock/lock"]),
    write(LOCK, "Unlock", Keys).urgent().gateway(&["lock/unlock"]),

    write(ELECTION, "Campaign", Keys).traced(Untimed).gateway(&["election/campaign"]),
    write(ELECTION, "Proclaim", Keys).gateway(&["election/proclaim"]),
    read(ELECTION, "Leader", Keys).leader(EachCall).gateway(&["election/leader"]),
    read(ELECTION, "Observe", Keys).shape(ServerStream).start(Confirmed).gateway(&["election/observe"]),
    write(ELECTION, "Resign", Keys).urgent().gateway(&["election/resign"]),

    write(KVORUM, "RegisterSession", User),
    read(KVORUM, "Status", User).in_doubt().without_files().start(AtOnce),
    read(KVORUM, "Members", User).in_doubt(),
    write(KVORUM, "MemberAdd", Admin).lists(Flat),
    write(KVORUM, "MemberAddLearner", Admin).lists(Flat),
    write(KVORUM, "MemberPromote", Admin),
    write(KVORUM, "MemberRemove", Admin),
    write(KVORUM, "MemberReplace", Admin).lists(Flat),
    write(KVORUM, "MemberReplaceForced", Admin).lists(Flat),
    write(KVORUM, "MemberUpdate", Admin).lists(Flat),
    write(KVORUM, "Join", Admin).lists(Flat),
    write(KVORUM, "JoinWithToken", Anyone).lists(Flat),
    write(KVORUM, "JoinTokenCreate", Admin),
    read(KVORUM, "JoinTokenList", Admin).leader(EachCall),
    write(KVORUM, "JoinTokenDelete", Admin),
    operate(KVORUM, "TransferLeadership", Admin),
    operate(KVORUM, "Export", Keys).shape(ServerStream),

    read(UPGRADE, "Status", User),
    write(UPGRADE, "Hold", Admin),
    write(UPGRADE, "Finish", Admin),

    read(SETTINGS, "Get", User),
    write(SETTINGS, "Set", Admin),

    write(TOKENS, "Create", Admin).on_standby(false).gateway(&["kvorum/token/create"]),
    read(TOKENS, "List", Admin).leader(EachCall).gateway(&["kvorum/token/list"]),
    write(TOKENS, "Revoke", Admin).on_standby(false).gateway(&["kvorum/token/revoke"]),
    write(TOKENS, "Logout", User).gateway(&["kvorum/logout"]),

    read(FOLLOW, "Status", User),
    write(FOLLOW, "Promote", Admin).traced(Untimed),

    read(SITE, "Status", User).start(AtOnce).traced(Traced::No).gateway(&["kvorum/site"]),
    write(SITE, "Change", Admin).traced(Untimed),

    read(REPLICATION, "Call", Admin).leader(EachCall).audited(ByContent).traced(Traced::No),
    read(REPLICATION, "Pull", Admin).shape(ServerStream).traced(Traced::No),
    operate(REPLICATION, "Snapshot", Admin).shape(ServerStream),

    read(DISCOVERY, "Found", Anyone).audited(Never).start(Always),
    write(DISCOVERY, "Resize", Admin),

    read(INSPECT, "List", Keys).leader(UnlessLocal).gateway(&["kvorum/list"]),
    read(INSPECT, "Search", Keys).leader(UnlessLocal).gateway(&["kvorum/search"]),
    read(INSPECT, "Usage", Keys).leader(UnlessLocal).gateway(&["kvorum/usage"]),
    read(INSPECT, "Moment", User).leader(UnlessLocal).gateway(&["kvorum/moment"]),
    read(INSPECT, "Versions", Keys).leader(UnlessLocal).gateway(&["kvorum/versions"]),
    read(INSPECT, "Changes", Keys).leader(UnlessLocal).gateway(&["kvorum/changes"]),
    read(INSPECT, "Diff", Keys).leader(UnlessLocal).gateway(&["kvorum/diff"]),
    read(INSPECT, "PlanUndo", Keys).leader(UnlessLocal).gateway(&["kvorum/plan-undo"]),
    write(INSPECT, "Undo", Keys).on_standby(false).gateway(&["kvorum/undo"]),
    read(INSPECT, "Permits", User).leader(EachCall).gateway(&["kvorum/permits"]),
    read(INSPECT, "Top", Admin).start(AtOnce).traced(Traced::No).gateway(&["kvorum/top"]),
    read(INSPECT, "Checkup", User).in_doubt().without_files().start(AtOnce).traced(Traced::No).gateway(&["kvorum/checkup"]),
    read(INSPECT, "Backup", User).in_doubt().start(AtOnce).traced(Traced::No).gateway(&["kvorum/backup"]),

    write(KV_STORE, "Put", Keys),
    read(KV_STORE, "Get", Keys).leader(UnlessLocal),
    write(KV_STORE, "Delete", Keys),
    read(KV_STORE, "GetClusterStatus", User),

    write(RAFT_KV, "Set", Keys),
    read(RAFT_KV, "Get", Keys).leader(UnlessLocal),
    write(RAFT_KV, "Del", Keys),

    read(RAFT_INFO, "Info", User),

    read(HEALTH, "Check", Anyone).audited(Never).start(Always),
    read(HEALTH, "Watch", Anyone).shape(ServerStream).audited(Never).start(Always),
];

/// All methods that members call among themselves.
static OF_PEERS: MethodInfo = operate("kvorum.v1.Peer", "*", Anyone)
    .audited(Never)
    .start(Always);
/// Unknown methods.
static UNLISTED: MethodInfo = operate("", "*", Anyone);

/// The row of a method.
pub(crate) fn describe(service: &str, name: &str) -> &'static MethodInfo {
    let mut rows = METHODS.iter();
    match rows.find(|row| row.name == name && row.service == service) {
        Some(row) => row,
        None if service.starts_with(OF_PEERS.service) => &OF_PEERS,
        None => &UNLISTED,
    }
}

/// A method that only reads.
const fn read(service: &'static str, name: &'static str, permission: Permission) -> MethodInfo {
    operate(service, name, permission).audited(Audited::Read)
}

/// A method that writes through the log.
const fn write(service: &'static str, name: &'static str, permission: Permission) -> MethodInfo {
    MethodInfo {
        is_write: true,
        leader: EachCall,
        // The writes of the package kvorum change no keys, leases or users.
        on_standby: matches!(service.as_bytes(), [b'k', b'v', b'o', b'r', b'u', b'm', ..]),
        ..operate(service, name, permission)
    }
}

/// A method for operators. It is audited like a write.
const fn operate(service: &'static str, name: &'static str, permission: Permission) -> MethodInfo {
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
        lists: Lists::None,
        audited: Audited::Change,
        start: Start::Local,
        traced: Traced::Timed,
        leader: LeaderNeed::Never,
        is_etcd,
        on_learners: !is_etcd,
        on_standby: true,
        without_files: false,
        in_doubt: false,
        resumes: false,
        is_urgent: false,
    }
}

impl MethodInfo {
    /// `package.Service/Method`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.service, self.name)
    }

    /// Whether the method has its own row, which those of peers have not.
    pub(crate) fn is_listed(&self) -> bool {
        self.name != "*"
    }

    /// Whether the body of a request counts against the memory for writes: it is one message from a client.
    pub(crate) fn counts_body(&self) -> bool {
        self.is_write || (self.is_listed() && self.shape != Shape::Bidirectional)
    }

    const fn shape(self, shape: Shape) -> Self {
        MethodInfo { shape, ..self }
    }

    const fn lists(self, lists: Lists) -> Self {
        MethodInfo { lists, ..self }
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

    const fn leader(self, leader: LeaderNeed) -> Self {
        MethodInfo { leader, ..self }
    }

    const fn on_learners(mut self) -> Self {
        self.on_learners = true;
        self
    }

    const fn without_files(mut self) -> Self {
        self.without_files = true;
        self
    }

    const fn in_doubt(mut self) -> Self {
        self.in_doubt = true;
        self
    }

    const fn urgent(mut self) -> Self {
        self.is_urgent = true;
        self
    }

    const fn resumes(mut self) -> Self {
        self.resumes = true;
        self
    }

    const fn on_standby(self, on_standby: bool) -> Self {
        MethodInfo { on_standby, ..self }
    }

    const fn gateway(self, gateway: &'static [&'static str]) -> Self {
        MethodInfo { gateway, ..self }
    }
}
