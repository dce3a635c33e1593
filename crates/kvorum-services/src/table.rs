//! The handler of each gRPC method. [`kvorum_api::methods`] describes the methods.

use std::convert::identity;

use kvorum_proto::etcdserverpb::auth_server::Auth;
use kvorum_proto::etcdserverpb::cluster_server::Cluster;
use kvorum_proto::etcdserverpb::lease_server::Lease;
use kvorum_proto::etcdserverpb::maintenance_server::Maintenance;
use kvorum_proto::grpc_health::v1::health_server::Health;
use kvorum_proto::kvorum::v1::kvorum_server::Kvorum;
use kvorum_proto::v3electionpb::election_server::Election;
use kvorum_proto::v3lockpb::lock_server::Lock;

use crate::follow::FollowService;
use crate::upgrade::UpgradeService;
use crate::{
    AuthService, ClusterService, ElectionService, EtcdKv, EtcdLease, EtcdWatch, HealthService, KvorumService,
    LockService, MaintenanceService,
};
use kvorum_api::core::Core;
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::grpc::service::Service;

/// Adds this crate's gRPC services to `builder`. Routing searches them in order, so the most used come first.
pub fn add_services(builder: RoutesBuilder, core: &Core) -> RoutesBuilder {
    let core = || core.clone();
    let bytes_max = core().wire_bytes_max();
    builder
        .service(kv(EtcdKv::of(core())).message_bytes_max(bytes_max))
        .service(watch(EtcdWatch::of(core())).message_bytes_max(bytes_max))
        .service(lease(EtcdLease::of(core())).message_bytes_max(bytes_max))
        .service(lock(LockService::of(core())).message_bytes_max(bytes_max))
        .service(election(ElectionService::of(core())).message_bytes_max(bytes_max))
        .service(kvorum(KvorumService::of(core())).message_bytes_max(bytes_max))
        .service(maintenance(MaintenanceService::of(core())).message_bytes_max(bytes_max))
        .service(cluster(ClusterService::of(core())).message_bytes_max(bytes_max))
        .service(auth(AuthService::of(core())).message_bytes_max(bytes_max))
        .service(upgrade(UpgradeService(core())).message_bytes_max(bytes_max))
        .service(follow(FollowService(core())).message_bytes_max(bytes_max))
        .service(crate::discovery::service(core()).message_bytes_max(bytes_max))
        .service(crate::settings::service(core()).message_bytes_max(bytes_max))
        .service(crate::site::service(core()).message_bytes_max(bytes_max))
        .service(crate::replication::service(core()).message_bytes_max(bytes_max))
        .service(crate::inspect::service(core()).message_bytes_max(bytes_max))
        .service(health(HealthService::of(core())).message_bytes_max(bytes_max))
}

fn kv(kv: EtcdKv) -> Service<EtcdKv> {
    Service::new("etcdserverpb.KV", kv)
        .unary_encoded("Range", |kv, request| Box::pin(kv.range(request)), identity)
        .stream_encoded("RangeStream", |kv, request| {
            Box::pin(kv.range_stream_as(request, crate::range_encoding::of_stream))
        })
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
        |watch, request| Box::pin(watch.encoded(request)),
        identity,
    )
}

fn lease(lease: EtcdLease) -> Service<EtcdLease> {
    Service::new("etcdserverpb.Lease", lease)
        .unary("LeaseGrant", |lease, request| lease.lease_grant(request))
        .unary("LeaseRevoke", |lease, request| lease.lease_revoke(request))
        .bidirectional("LeaseKeepAlive", |lease, request| lease.lease_keep_alive(request))
        .unary("LeaseTimeToLive", |lease, request| {
            lease.lease_time_to_live(request)
        })
        .unary("LeaseLeases", |lease, request| lease.lease_leases(request))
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
        .unary("Alarm", |maintenance, request| maintenance.alarm(request))
        .unary("Status", |maintenance, request| maintenance.status(request))
        .unary("Defragment", |maintenance, request| {
            maintenance.defragment(request)
        })
        .unary("Hash", |maintenance, request| maintenance.hash(request))
        .unary("HashKV", |maintenance, request| maintenance.hash_kv(request))
        .stream("Snapshot", |maintenance, request| maintenance.snapshot(request))
        .unary("MoveLeader", |maintenance, request| {
            maintenance.move_leader(request)
        })
        .unary("Downgrade", |maintenance, request| maintenance.downgrade(request))
}

fn cluster(cluster: ClusterService) -> Service<ClusterService> {
    Service::new("etcdserverpb.Cluster", cluster)
        .unary("MemberAdd", |cluster, request| cluster.member_add(request))
        .unary("MemberRemove", |cluster, request| cluster.member_remove(request))
        .unary("MemberUpdate", |cluster, request| cluster.member_update(request))
        .unary("MemberList", |cluster, request| cluster.member_list(request))
        .unary("MemberPromote", |cluster, request| {
            cluster.member_promote(request)
        })
}

fn auth(auth: AuthService) -> Service<AuthService> {
    Service::new("etcdserverpb.Auth", auth)
        .unary("AuthEnable", |auth, request| auth.auth_enable(request))
        .unary("AuthDisable", |auth, request| auth.auth_disable(request))
        .unary("AuthStatus", |auth, request| auth.auth_status(request))
        .unary("Authenticate", |auth, request| auth.authenticate(request))
        .unary("UserAdd", |auth, request| auth.user_add(request))
        .unary("UserGet", |auth, request| auth.user_get(request))
        .unary("UserList", |auth, request| auth.user_list(request))
        .unary("UserDelete", |auth, request| auth.user_delete(request))
        .unary("UserChangePassword", |auth, request| {
            auth.user_change_password(request)
        })
        .unary("UserGrantRole", |auth, request| auth.user_grant_role(request))
        .unary("UserRevokeRole", |auth, request| auth.user_revoke_role(request))
        .unary("RoleAdd", |auth, request| auth.role_add(request))
        .unary("RoleGet", |auth, request| auth.role_get(request))
        .unary("RoleList", |auth, request| auth.role_list(request))
        .unary("RoleDelete", |auth, request| auth.role_delete(request))
        .unary("RoleGrantPermission", |auth, request| {
            auth.role_grant_permission(request)
        })
        .unary("RoleRevokePermission", |auth, request| {
            auth.role_revoke_permission(request)
        })
}

fn lock(lock: LockService) -> Service<LockService> {
    Service::new("v3lockpb.Lock", lock)
        .unary("Lock", |lock, request| lock.lock(request))
        .unary("Unlock", |lock, request| lock.unlock(request))
}

fn election(election: ElectionService) -> Service<ElectionService> {
    Service::new("v3electionpb.Election", election)
        .unary("Campaign", |election, request| election.campaign(request))
        .unary("Proclaim", |election, request| election.proclaim(request))
        .unary("Leader", |election, request| election.leader(request))
        .stream("Observe", |election, request| election.observe(request))
        .unary("Resign", |election, request| election.resign(request))
}

fn kvorum(kvorum: KvorumService) -> Service<KvorumService> {
    Service::new("kvorum.v1.Kvorum", kvorum)
        .unary("RegisterSession", |kvorum, request| {
            kvorum.register_session(request)
        })
        .unary("Status", |kvorum, request| {
            Box::pin(kvorum.current_status(request))
        })
        .unary("Members", |kvorum, request| kvorum.members(request))
        .unary("MemberAdd", |kvorum, request| kvorum.member_add(request))
        .unary("MemberAddLearner", |kvorum, request| {
            kvorum.member_add_learner(request)
        })
        .unary("MemberPromote", |kvorum, request| kvorum.member_promote(request))
        .unary("MemberRemove", |kvorum, request| kvorum.member_remove(request))
        .unary("MemberReplace", |kvorum, request| kvorum.member_replace(request))
        .unary("MemberReplaceForced", |kvorum, request| {
            kvorum.member_replace_forced(request)
        })
        .unary("MemberUpdate", |kvorum, request| kvorum.member_update(request))
        .unary("Join", |kvorum, request| kvorum.join(request))
        .unary("JoinWithToken", |kvorum, request| kvorum.join_with_token(request))
        .unary("JoinTokenCreate", |kvorum, request| {
            kvorum.join_token_create(request)
        })
        .unary("JoinTokenList", |kvorum, request| kvorum.join_token_list(request))
        .unary("JoinTokenDelete", |kvorum, request| {
            kvorum.join_token_delete(request)
        })
        .unary("TransferLeadership", |kvorum, request| {
            kvorum.transfer_leadership(request)
        })
        .stream("Export", |kvorum, request| {
            Box::pin(kvorum.export_as(request, identity))
        })
}

fn health(health: HealthService) -> Service<HealthService> {
    Service::new("grpc.health.v1.Health", health)
        .unary("Check", |health, request| health.check(request))
        .stream("Watch", |health, request| health.watch(request))
}
