//! The methods that release 0.3.0 counted.

use crate::methods::rpc::Rpc;
use crate::metrics::{Call, Metrics};
use crate::rpc;

macro_rules! methods {
    ($($variant:ident => $rpc:expr,)*) => {
        /// Some of the gRPC methods.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[deprecated = "use `rpc!`"]
        #[allow(missing_docs)]
        pub enum Method {
            $($variant,)*
        }

        impl From<Method> for Rpc {
            fn from(method: Method) -> Rpc {
                match method {
                    $(Method::$variant => $rpc,)*
                }
            }
        }
    };
}

methods! {
    Range => rpc!("KV/Range"),
    RangeStream => rpc!("KV/RangeStream"),
    Put => rpc!("KV/Put"),
    DeleteRange => rpc!("KV/DeleteRange"),
    Txn => rpc!("KV/Txn"),
    Compact => rpc!("KV/Compact"),
    Watch => rpc!("Watch/Watch"),
    LeaseGrant => rpc!("Lease/LeaseGrant"),
    LeaseRevoke => rpc!("Lease/LeaseRevoke"),
    LeaseKeepAlive => rpc!("Lease/LeaseKeepAlive"),
    LeaseTimeToLive => rpc!("Lease/LeaseTimeToLive"),
    LeaseLeases => rpc!("Lease/LeaseLeases"),
    Status => rpc!("Maintenance/Status"),
    Alarm => rpc!("Maintenance/Alarm"),
    Defragment => rpc!("Maintenance/Defragment"),
    Hash => rpc!("Maintenance/Hash"),
    HashKv => rpc!("Maintenance/HashKV"),
    Snapshot => rpc!("Maintenance/Snapshot"),
    MoveLeader => rpc!("Maintenance/MoveLeader"),
    Downgrade => rpc!("Maintenance/Downgrade"),
    MemberList => rpc!("Cluster/MemberList"),
    MemberAdd => rpc!("Cluster/MemberAdd"),
    MemberRemove => rpc!("Cluster/MemberRemove"),
    MemberUpdate => rpc!("Cluster/MemberUpdate"),
    MemberPromote => rpc!("Cluster/MemberPromote"),
    Lock => rpc!("Lock/Lock"),
    Unlock => rpc!("Lock/Unlock"),
    Campaign => rpc!("Election/Campaign"),
    Proclaim => rpc!("Election/Proclaim"),
    Leader => rpc!("Election/Leader"),
    Observe => rpc!("Election/Observe"),
    Resign => rpc!("Election/Resign"),
    AuthEnable => rpc!("Auth/AuthEnable"),
    AuthDisable => rpc!("Auth/AuthDisable"),
    AuthStatus => rpc!("Auth/AuthStatus"),
    Authenticate => rpc!("Auth/Authenticate"),
    UserAdd => rpc!("Auth/UserAdd"),
    UserGet => rpc!("Auth/UserGet"),
    UserList => rpc!("Auth/UserList"),
    UserDelete => rpc!("Auth/UserDelete"),
    UserChangePassword => rpc!("Auth/UserChangePassword"),
    UserGrantRole => rpc!("Auth/UserGrantRole"),
    UserRevokeRole => rpc!("Auth/UserRevokeRole"),
    RoleAdd => rpc!("Auth/RoleAdd"),
    RoleGet => rpc!("Auth/RoleGet"),
    RoleList => rpc!("Auth/RoleList"),
    RoleDelete => rpc!("Auth/RoleDelete"),
    RoleGrantPermission => rpc!("Auth/RoleGrantPermission"),
    RoleRevokePermission => rpc!("Auth/RoleRevokePermission"),
    KvPut => rpc!("KVStore/Put"),
    KvGet => rpc!("KVStore/Get"),
    KvDelete => rpc!("KVStore/Delete"),
    KvStatus => rpc!("KVStore/GetClusterStatus"),
    RaftKvGet => rpc!("KVService/Get"),
    RaftKvSet => rpc!("KVService/Set"),
    RaftKvDel => rpc!("KVService/Del"),
    RaftKvInfo => rpc!("RaftService/Info"),
    Kvorum => Rpc::UNLISTED,
    KvorumExport => rpc!("Kvorum/Export"),
    HealthCheck => rpc!("Health/Check"),
    HealthWatch => rpc!("Health/Watch"),
}

impl Metrics {
    /// See [`Self::begin_call`].
    #[deprecated = "use `begin_call`"]
    pub fn begin(&self, method: Method) -> Call<'_> {
        self.begin_call(method.into())
    }

    /// See [`Self::note_received`].
    #[deprecated = "use `note_received`"]
    pub fn message_in(&self, method: Method) {
        self.note_received(method.into())
    }

    /// See [`Self::note_sent`].
    #[deprecated = "use `note_sent`"]
    pub fn message_out(&self, method: Method) {
        self.note_sent(method.into())
    }
}
