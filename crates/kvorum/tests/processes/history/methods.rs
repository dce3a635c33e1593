//! The ways of calling that the history test uses. A run goes on until each has succeeded.

use std::collections::BTreeSet;

use kvorum_api::methods::METHODS as TABLE;

/// A gRPC method, by its path. The test also calls it through the JSON gateway if it has a path there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method(pub &'static str);

impl Method {
    pub fn gateway_path(self) -> Option<String> {
        let (service, name) = self.0[1..].split_once('/')?;
        let row = TABLE
            .iter()
            .find(|row| row.service == service && row.name == name)?;
        Some(format!("/v3/{}", row.gateway.first()?))
    }
}

/// Defines constants, and the list `$all` of them.
macro_rules! listed {
    ($all:ident: $type:ty; $($name:ident = $value:expr;)*) => {
        $(pub const $name: $type = $value;)*
        const $all: &[$type] = &[$($name),*];
    };
}

listed! {
    METHODS: Method;
    RANGE = Method("/etcdserverpb.KV/Range");
    RANGE_STREAM = Method("/etcdserverpb.KV/RangeStream");
    PUT = Method("/etcdserverpb.KV/Put");
    DELETE_RANGE = Method("/etcdserverpb.KV/DeleteRange");
    TXN = Method("/etcdserverpb.KV/Txn");
    COMPACT = Method("/etcdserverpb.KV/Compact");
    WATCH = Method("/etcdserverpb.Watch/Watch");
    LEASE_GRANT = Method("/etcdserverpb.Lease/LeaseGrant");
    LEASE_REVOKE = Method("/etcdserverpb.Lease/LeaseRevoke");
    LEASE_KEEP_ALIVE = Method("/etcdserverpb.Lease/LeaseKeepAlive");
    LEASE_TIME_TO_LIVE = Method("/etcdserverpb.Lease/LeaseTimeToLive");
    LEASE_LEASES = Method("/etcdserverpb.Lease/LeaseLeases");
    HASH = Method("/etcdserverpb.Maintenance/Hash");
    HASH_KV = Method("/etcdserverpb.Maintenance/HashKV");
    SNAPSHOT = Method("/etcdserverpb.Maintenance/Snapshot");
    LOCK = Method("/v3lockpb.Lock/Lock");
    UNLOCK = Method("/v3lockpb.Lock/Unlock");
    CAMPAIGN = Method("/v3electionpb.Election/Campaign");
    PROCLAIM = Method("/v3electionpb.Election/Proclaim");
    LEADER = Method("/v3electionpb.Election/Leader");
    OBSERVE = Method("/v3electionpb.Election/Observe");
    RESIGN = Method("/v3electionpb.Election/Resign");
    EXPORT = Method("/kvorum.v1.Kvorum/Export");
    LIST = Method("/kvorum.v1.Inspect/List");
    SEARCH = Method("/kvorum.v1.Inspect/Search");
    USAGE = Method("/kvorum.v1.Inspect/Usage");
    MOMENT = Method("/kvorum.v1.Inspect/Moment");
    VERSIONS = Method("/kvorum.v1.Inspect/Versions");
    CHANGES = Method("/kvorum.v1.Inspect/Changes");
    DIFF = Method("/kvorum.v1.Inspect/Diff");
    PLAN_UNDO = Method("/kvorum.v1.Inspect/PlanUndo");
    UNDO = Method("/kvorum.v1.Inspect/Undo");
    RAFT_KV_GET = Method("/kv_pb.KVService/Get");
    RAFT_KV_SET = Method("/kv_pb.KVService/Set");
    RAFT_KV_DEL = Method("/kv_pb.KVService/Del");
    STORE_GET = Method("/kv.KVStore/Get");
    STORE_PUT = Method("/kv.KVStore/Put");
    STORE_DELETE = Method("/kv.KVStore/Delete");
}

listed! {
    OTHER_WAYS: &str;
    REST_KV_GET = "GET /kv/";
    REST_KV_SET = "POST /kv";
    REST_KV_DELETE = "DELETE /kv/";
    REST_KEY_GET = "GET /key/";
    REST_KEY_CREATE = "POST /key";
    REST_KEY_DELETE = "DELETE /key/";
    REST_BATCH = "POST /batch";
    V1_GET = "GET /v1/keys/";
    V1_PUT = "PUT /v1/keys/";
    V1_DELETE = "DELETE /v1/keys/";
    V1_LIST = "GET /v1/keys?";
    V1_TXN = "POST /v1/txn";
    V1_WATCH = "GET /v1/watch?prefix=";
    V1_LOCK = "POST /v1/locks/";
    V1_UNLOCK = "DELETE /v1/locks/";
    PAGES = "a list in pages";
    CLIENT_TXN = "a transaction of the Rust client";
    CLIENT_LOCK = "a lock or campaign of the Rust client";
}

/// The other methods, by the reason why they neither read nor wait for keys.
const WITHOUT_KEYS: &[(&str, &str, &str)] = &[
    (
        "reads or changes the members",
        "etcdserverpb.Cluster",
        "MemberAdd MemberRemove MemberUpdate MemberList MemberPromote",
    ),
    (
        "reads or changes the members",
        "kvorum.v1.Kvorum",
        "Members MemberAdd MemberAddLearner MemberPromote MemberRemove MemberReplace MemberReplaceForced MemberUpdate \
         Join JoinWithToken JoinTokenCreate JoinTokenList JoinTokenDelete",
    ),
    (
        "reads or changes users and roles",
        "etcdserverpb.Auth",
        "AuthEnable AuthDisable AuthStatus Authenticate UserAdd UserGet UserList UserDelete UserChangePassword \
         UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission RoleRevokePermission",
    ),
    (
        "administers the cluster",
        "etcdserverpb.Maintenance",
        "Alarm Defragment MoveLeader Downgrade",
    ),
    (
        "administers the cluster",
        "kvorum.v1.Kvorum",
        "TransferLeadership",
    ),
    (
        "administers the cluster",
        "kvorum.v1.Upgrade",
        "Status Hold Finish",
    ),
    (
        "reads or changes credentials",
        "kvorum.v1.Tokens",
        "Create List Revoke Logout",
    ),
    ("administers the cluster", "kvorum.v1.Settings", "Get Set"),
    ("administers the cluster", "kvorum.v1.Follow", "Status Promote"),
    ("administers the cluster", "kvorum.v1.Site", "Status Change"),
    (
        "is for other sites",
        "kvorum.v1.Replication",
        "Call Pull Snapshot",
    ),
    ("administers the cluster", "kvorum.v1.Discovery", "Found Resize"),
    (
        "returns only the ID of a session",
        "kvorum.v1.Kvorum",
        "RegisterSession",
    ),
    ("reports counters of one member", "kvorum.v1.Kvorum", "Status"),
    (
        "reports counters of one member",
        "etcdserverpb.Maintenance",
        "Status",
    ),
    (
        "reports on users and members",
        "kvorum.v1.Inspect",
        "Permits Top Checkup Backup",
    ),
    ("reports counters of one member", "kv.KVStore", "GetClusterStatus"),
    ("reports counters of one member", "raft_pb.RaftService", "Info"),
    (
        "reports whether one member serves",
        "grpc.health.v1.Health",
        "Check Watch",
    ),
];

/// The ways that are missing in `used`.
pub fn unused(used: &BTreeSet<String>) -> Vec<String> {
    let paths = METHODS
        .iter()
        .flat_map(|method| [Some(method.0.to_owned()), method.gateway_path()]);
    let ways = paths.flatten().chain(OTHER_WAYS.iter().map(ToString::to_string));
    ways.filter(|way| !used.contains(way)).collect()
}

#[test]
fn every_method_is_in_the_history_test_or_has_a_reason() {
    let used = METHODS.iter().map(|method| method.0[1..].to_owned());
    let excused = WITHOUT_KEYS
        .iter()
        .flat_map(|(_, service, names)| names.split(' ').map(move |name| format!("{service}/{name}")));
    let listed: BTreeSet<String> = used.chain(excused).collect();
    let served: BTreeSet<String> = TABLE.iter().map(|row| row.full_name()).collect();
    let missing: Vec<_> = served.difference(&listed).collect();
    assert!(
        missing.is_empty(),
        "call {missing:?} in the history test, or list them in WITHOUT_KEYS if they neither read nor wait for keys"
    );
    let unknown: Vec<_> = listed.difference(&served).collect();
    assert!(unknown.is_empty(), "no member serves {unknown:?}");
}
