//! The handler of each gRPC method. [`kvorum_api::methods`] describes the methods.

use std::convert::identity;

use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;

use crate::follow::FollowService;
use crate::upgrade::UpgradeService;
use crate::{
    AuthService, ClusterService, ElectionService, EtcdKv, EtcdLease, EtcdWatch, HealthService, KvorumService,
    LockService, MaintenanceService,
};

/// Adds this crate's gRPC services to `builder`. Routing searches them in order, so the most used come first.
pub fn add_services(builder: RoutesBuilder, api: &MemberApi) -> RoutesBuilder {
    let api = || api.clone();
    let bytes_max = api().wire_bytes_max();
    builder
        .service(kv(EtcdKv::of(api())).message_bytes_max(bytes_max))
        .service(watch(EtcdWatch::of(api())).message_bytes_max(bytes_max))
        .service(lease(EtcdLease::of(api())).message_bytes_max(bytes_max))
        .service(lock(LockService::of(api())).message_bytes_max(bytes_max))
        .service(election(ElectionService::of(api())).message_bytes_max(bytes_max))
        .service(kvorum(KvorumService::of(api())).message_bytes_max(bytes_max))
        .service(maintenance(MaintenanceService::of(api())).message_bytes_max(bytes_max))
        .service(cluster(ClusterService::of(api())).message_bytes_max(bytes_max))
        .service(auth(AuthService::of(api())).message_bytes_max(bytes_max))
        .service(upgrade(UpgradeService(api())).message_bytes_max(bytes_max))
        .service(follow(FollowService(api())).message_bytes_max(bytes_max))
        .service(crate::discovery::service(api()).message_bytes_max(bytes_max))
        .service(crate::settings::service(api()).message_bytes_max(bytes_max))
        .service(crate::tokens::service(api()).message_bytes_max(bytes_max))
        .service(crate::site::service(api()).message_bytes_max(bytes_max))
        .service(crate::replication::service(api()).message_bytes_max(bytes_max))
        .service(crate::inspect::service(api()).message_bytes_max(bytes_max))
        .service(health(HealthService::of(api())).message_bytes_max(bytes_max))
}

fn kv(kv: EtcdKv) -> Service<EtcdKv> {
    Service::new("etcdserverpb.KV", kv)
        .unary_encoded("Range", |kv, request| Box::pin(kv.range(request)), identity)
        .stream_encoded("RangeStream", |kv, request| Box::pin(kv.range_stream(request)))
        .unary("Put", |kv, request| Box::pin(kv.put(request)))
        .unary_encoded(
            "DeleteRange",
            |kv, request| Box::pin(kv.delete_range(request)),
            identity,
        )
        .unary_encoded("Txn", |kv, request| Box::pin(kv.txn(request)), identity)
        .unary("Compact", |kv, request| Box::pin(kv.compact(request)))
}

fn watch(watch: EtcdWatch) -> Service<EtcdWatch> {
    Service::new("etcdserverpb.Watch", watch).bidirectional_encoded(
        "Watch",
        |watch, request| Box::pin(watch.watch(request)),
        identity,
    )
}

fn lease(lease: EtcdLease) -> Service<EtcdLease> {
    Service::new("etcdserverpb.Lease", lease)
        .unary("LeaseGrant", |lease, request| {
            Box::pin(lease.lease_grant(request))
        })
        .unary("LeaseRevoke", |lease, request| {
            Box::pin(lease.lease_revoke(request))
        })
        .bidirectional("LeaseKeepAlive", |lease, request| {
            Box::pin(lease.lease_keep_alive(request))
        })
        .unary("LeaseTimeToLive", |lease, request| {
            Box::pin(lease.lease_time_to_live(request))
        })
        .unary("LeaseLeases", |lease, request| {
            Box::pin(lease.lease_leases(request))
        })
}

fn upgrade(upgrade: UpgradeService) -> Service<UpgradeService> {
    Service::new("kvorum.v1.Upgrade", upgrade)
        .unary("Status", |upgrade, request| Box::pin(upgrade.status(request)))
        .unary("Hold", |upgrade, request| Box::pin(upgrade.hold(request)))
        .unary("Finish", |upgrade, request| Box::pin(upgrade.finish(request)))
}

fn follow(follow: FollowService) -> Service<FollowService> {
    Service::new("kvorum.v1.Follow", follow)
        .unary("Status", |follow, request| Box::pin(follow.status(request)))
        .unary("Promote", |follow, request| Box::pin(follow.promote(request)))
}

fn maintenance(maintenance: MaintenanceService) -> Service<MaintenanceService> {
    Service::new("etcdserverpb.Maintenance", maintenance)
        .unary("Alarm", |maintenance, request| {
            Box::pin(maintenance.alarm(request))
        })
        .unary("Status", |maintenance, request| {
            Box::pin(maintenance.status(request))
        })
        .unary("Defragment", |maintenance, request| {
            Box::pin(maintenance.defragment(request))
        })
        .unary("Hash", |maintenance, request| Box::pin(maintenance.hash(request)))
        .unary("HashKV", |maintenance, request| {
            Box::pin(maintenance.hash_kv(request))
        })
        .stream("Snapshot", |maintenance, request| {
            Box::pin(maintenance.snapshot(request))
        })
        .unary("MoveLeader", |maintenance, request| {
            Box::pin(maintenance.move_leader(request))
        })
        .unary("Downgrade", |maintenance, request| {
            Box::pin(maintenance.downgrade(request))
        })
}

fn cluster(cluster: ClusterService) -> Service<ClusterService> {
    Service::new("etcdserverpb.Cluster", cluster)
        .unary("MemberAdd", |cluster, request| {
            Box::pin(cluster.member_add(request))
        })
        .unary("MemberRemove", |cluster, request| {
            Box::pin(cluster.member_remove(request))
        })
        .unary("MemberUpdate", |cluster, request| {
            Box::pin(cluster.member_update(request))
        })
        .unary("MemberList", |cluster, request| {
            Box::pin(cluster.member_list(request))
        })
        .unary("MemberPromote", |cluster, request| {
            Box::pin(cluster.member_promote(request))
        })
}

fn auth(auth: AuthService) -> Service<AuthService> {
    Service::new("etcdserverpb.Auth", auth)
        .unary("AuthEnable", |auth, request| Box::pin(auth.auth_enable(request)))
        .unary("AuthDisable", |auth, request| {
            Box::pin(auth.auth_disable(request))
        })
        .unary("AuthStatus", |auth, request| Box::pin(auth.auth_status(request)))
        .unary("Authenticate", |auth, request| {
            Box::pin(auth.authenticate(request))
        })
        .unary("UserAdd", |auth, request| Box::pin(auth.user_add(request)))
        .unary("UserGet", |auth, request| Box::pin(auth.user_get(request)))
        .unary("UserList", |auth, request| Box::pin(auth.user_list(request)))
        .unary("UserDelete", |auth, request| Box::pin(auth.user_delete(request)))
        .unary("UserChangePassword", |auth, request| {
            Box::pin(auth.user_change_password(request))
        })
        .unary("UserGrantRole", |auth, request| {
            Box::pin(auth.user_grant_role(request))
        })
        .unary("UserRevokeRole", |auth, request| {
            Box::pin(auth.user_revoke_role(request))
        })
        .unary("RoleAdd", |auth, request| Box::pin(auth.role_add(request)))
        .unary("RoleGet", |auth, request| Box::pin(auth.role_get(request)))
        .unary("RoleList", |auth, request| Box::pin(auth.role_list(request)))
        .unary("RoleDelete", |auth, request| Box::pin(auth.role_delete(request)))
        .unary("RoleGrantPermission", |auth, request| {
            Box::pin(auth.role_grant_permission(request))
        })
        .unary("RoleRevokePermission", |auth, request| {
            Box::pin(auth.role_revoke_permission(request))
        })
}

fn lock(lock: LockService) -> Service<LockService> {
    Service::new("v3lockpb.Lock", lock)
        .unary("Lock", |lock, request| Box::pin(lock.lock(request)))
        .unary("Unlock", |lock, request| Box::pin(lock.unlock(request)))
}

fn election(election: ElectionService) -> Service<ElectionService> {
    Service::new("v3electionpb.Election", election)
        .unary("Campaign", |election, request| {
            Box::pin(election.campaign(request))
        })
        .unary("Proclaim", |election, request| {
            Box::pin(election.proclaim(request))
        })
        .unary("Leader", |election, request| Box::pin(election.leader(request)))
        .stream("Observe", |election, request| Box::pin(election.observe(request)))
        .unary("Resign", |election, request| Box::pin(election.resign(request)))
}

fn kvorum(kvorum: KvorumService) -> Service<KvorumService> {
    Service::new("kvorum.v1.Kvorum", kvorum)
        .unary("RegisterSession", |kvorum, request| {
            Box::pin(kvorum.register_session(request))
        })
        .unary("Status", |kvorum, request| Box::pin(kvorum.status(request)))
        .unary("Members", |kvorum, request| Box::pin(kvorum.members(request)))
        .unary("MemberAdd", |kvorum, request| {
            Box::pin(kvorum.member_add(request))
        })
        .unary("MemberAddLearner", |kvorum, request| {
            Box::pin(kvorum.member_add_learner(request))
        })
        .unary("MemberPromote", |kvorum, request| {
            Box::pin(kvorum.member_promote(request))
        })
        .unary("MemberRemove", |kvorum, request| {
            Box::pin(kvorum.member_remove(request))
        })
        .unary("MemberReplace", |kvorum, request| {
            Box::pin(kvorum.member_replace(request))
        })
        .unary("MemberReplaceForced", |kvorum, request| {
            Box::pin(kvorum.member_replace_forced(request))
        })
        .unary("MemberUpdate", |kvorum, request| {
            Box::pin(kvorum.member_update(request))
        })
        .unary("Join", |kvorum, request| Box::pin(kvorum.join(request)))
        .unary("JoinWithToken", |kvorum, request| {
            Box::pin(kvorum.join_with_token(request))
        })
        .unary("JoinTokenCreate", |kvorum, request| {
            Box::pin(kvorum.join_token_create(request))
        })
        .unary("JoinTokenList", |kvorum, request| {
            Box::pin(kvorum.join_token_list(request))
        })
        .unary("JoinTokenDelete", |kvorum, request| {
            Box::pin(kvorum.join_token_delete(request))
        })
        .unary("TransferLeadership", |kvorum, request| {
            Box::pin(kvorum.transfer_leadership(request))
        })
        .stream("Export", |kvorum, request| Box::pin(kvorum.export(request)))
}

fn health(health: HealthService) -> Service<HealthService> {
    Service::new("grpc.health.v1.Health", health)
        .unary("Check", |health, request| Box::pin(health.check(request)))
        .stream("Watch", |health, request| Box::pin(health.watch(request)))
}
