//! Users, roles, permissions and tokens over the wire.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::auth::jwt::Jwt;
use kvorum_api::context::Context;
use kvorum_model::{AuthCommand, Caller, Command, KeyRange, LogEntry, Origin, PutRequest, Secret};
use kvorum_mvcc::watch::{WatchOutput, WatchRequest};
use kvorum_options::{AuthOptions, BCRYPT_COST_MIN, JwtOptions, SignMethod};
use kvorum_proto::Outcome;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::auth_client::AuthClient;
use kvorum_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum_proto::etcdserverpb::{self as pb, kv_client::KvClient, lease_client::LeaseClient};
use kvorum_proto::kvorum::v1::{JoinTokenCreateRequest, RegisterSessionRequest, kvorum_client::KvorumClient};
use tonic::{Code, Request, Status};

use crate::access::{Guarded, add_user, log_in, permission, turn_on};
use crate::etcd_watch::Watching;
use crate::replica::{OTHER, Server, Setting, Trouble};

#[track_caller]
fn check<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, text: &str) {
    let status = answer.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, text));
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

fn read(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

/// The way that operators go, with etcd's answers.
#[tokio::test]
async fn authentication_is_turned_on_step_by_step() {
    let server = Server::start();
    let mut client = AuthClient::new(server.channel().await);
    let status = client.auth_status(pb::AuthStatusRequest {}).await.unwrap();
    assert!(!status.get_ref().enabled);
    assert_eq!(status.get_ref().auth_revision, 1);
    let enable = pb::AuthEnableRequest {};
    check(
        client.auth_enable(enable).await,
        Code::FailedPrecondition,
        "etcdserver: root user does not exist",
    );
    check(
        log_in(&server, "root").await,
        Code::FailedPrecondition,
        "etcdserver: authentication is not enabled",
    );
    add_user(&mut client, "root").await;
    check(
        client.auth_enable(enable).await,
        Code::FailedPrecondition,
        "etcdserver: root user does not have root role",
    );
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    let granted = client.user_grant_role(grant).await.unwrap().into_inner();
    assert!(granted.header.unwrap().member_id != 0);
    client.auth_enable(enable).await.unwrap();
    let status = client.auth_status(pb::AuthStatusRequest {}).await.unwrap();
    assert!(status.get_ref().enabled);
    assert_eq!(status.get_ref().auth_revision, 3, "to enable is no revision");
    let refused = KvClient::new(server.channel().await).put(put("a")).await;
    let status = refused.unwrap_err();
    assert_eq!(Outcome::of(&status), Some(Outcome::NotApplied));
    check::<()>(
        Err(status),
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
    let request = pb::AuthenticateRequest {
        name: "root".to_owned(),
        password: "wrong".to_owned(),
    };
    let failed = "etcdserver: authentication failed, invalid user ID or password";
    check(client.authenticate(request).await, Code::InvalidArgument, failed);
    check(log_in(&server, "unknown").await, Code::InvalidArgument, failed);
    let token = log_in(&server, "root").await.unwrap();
    let (letters, index) = token.split_once('.').unwrap();
    assert!(
        letters.len() == 16 && index.parse::<u64>().unwrap() > 0,
        "{token}"
    );
    for (name, value) in [
        ("token", token.clone()),
        ("authorization", token.clone()),
        ("authorization", format!("Bearer {token}")),
    ] {
        let mut request = Request::new(put("a"));
        request.metadata_mut().insert(name, value.parse().unwrap());
        KvClient::new(server.channel().await).put(request).await.unwrap();
    }
    // One that a member further on may have given out, too.
    for unknown in ["nonsense", "abcdefghijklmnop.1", "abcdefghijklmnop.999999"] {
        let mut request = Request::new(put("a"));
        request.metadata_mut().insert("token", unknown.parse().unwrap());
        let answer = KvClient::new(server.channel().await).put(request).await;
        check(answer, Code::Unauthenticated, "etcdserver: invalid auth token");
    }
}

/// The log and the store have what was proposed: whoever reads them finds no password.
#[tokio::test]
async fn passwords_are_hashed_before_they_are_proposed() {
    let guarded = Guarded::start().await;
    let known = || guarded.server.handle.state().auth().password("user").unwrap();
    let first = known();
    assert!(first.0.starts_with(b"$2"), "a hash of bcrypt");
    let request = pb::AuthUserChangePasswordRequest {
        name: "user".to_owned(),
        password: "another".to_owned(),
        ..Default::default()
    };
    let mut auth = guarded.auth().await;
    auth.user_change_password(guarded.request("root", request))
        .await
        .unwrap();
    let second = known();
    assert!(second != first && second.0.starts_with(b"$2"));
}

#[tokio::test]
async fn keys_are_for_those_who_may() {
    let guarded = Guarded::start().await;
    let denied = |answer: Result<_, Status>| {
        check::<()>(answer, Code::PermissionDenied, "etcdserver: permission denied");
    };
    let mut kv = KvClient::new(guarded.server.channel().await);
    let mut range = async |caller: &str, request| {
        let answer = kv.range(guarded.request(caller, request)).await;
        answer.map(|answer| answer.into_inner().count)
    };
    guarded.put("user", put("own/a")).await.unwrap();
    guarded.put("root", put("other")).await.unwrap();
    assert_eq!(range("user", read("own/", "own0")).await.unwrap(), 1);
    let local = |request| pb::RangeRequest {
        serializable: true,
        ..request
    };
    denied(range("user", read("own/", "\0")).await.map(drop));
    denied(range("user", read("\0", "\0")).await.map(drop));
    denied(range("user", local(read("other", ""))).await.map(drop));
    assert_eq!(range("root", local(read("\0", "\0"))).await.unwrap(), 2);
    // At once with the next change, without a new token.
    let mut auth = guarded.auth().await;
    let request = permission("own", Type::Read, "other", "");
    auth.role_grant_permission(guarded.request("root", request))
        .await
        .unwrap();
    assert_eq!(range("user", read("other", "")).await.unwrap(), 1);
    denied(guarded.put("user", put("other")).await.map(drop));
    let revoke = pb::AuthRoleRevokePermissionRequest {
        role: "own".to_owned(),
        key: "other".into(),
        range_end: Default::default(),
    };
    auth.role_revoke_permission(guarded.request("root", revoke))
        .await
        .unwrap();
    denied(range("user", read("other", "")).await.map(drop));
    // Compares are reads, at any depth; operations of the list that does not run count as well.
    let compare = pb::Compare {
        key: "other".into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let nested = |txn| pb::TxnRequest {
        failure: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestTxn(txn)),
        }],
        ..Default::default()
    };
    let with_compare = pb::TxnRequest {
        compare: vec![compare],
        ..Default::default()
    };
    for txn in [with_compare.clone(), nested(with_compare)] {
        let mut kv = KvClient::new(guarded.server.channel().await);
        kv.txn(guarded.request("root", txn.clone())).await.unwrap();
        denied(kv.txn(guarded.request("user", txn)).await.map(drop));
    }
}

#[tokio::test]
async fn users_may_see_themselves() {
    let guarded = Guarded::start().await;
    let mut auth = guarded.auth().await;
    let user = |name: &str| pb::AuthUserGetRequest {
        name: name.to_owned(),
    };
    let role = |role: &str| pb::AuthRoleGetRequest {
        role: role.to_owned(),
    };
    let own = auth
        .user_get(guarded.request("user", user("user")))
        .await
        .unwrap();
    assert_eq!(own.into_inner().roles, ["own"]);
    let own = auth.role_get(guarded.request("user", role("own"))).await.unwrap();
    assert_eq!(own.into_inner().perm.len(), 1);
    let denied = "etcdserver: permission denied";
    let others = auth.user_get(guarded.request("user", user("root"))).await;
    check(others, Code::PermissionDenied, denied);
    let others = auth.role_get(guarded.request("user", role("root"))).await;
    check(others, Code::PermissionDenied, denied);
    let roots = auth
        .user_get(guarded.request("root", user("user")))
        .await
        .unwrap();
    assert_eq!(roots.into_inner().roles, ["own"]);
    let missing = auth.user_get(guarded.request("root", user("x"))).await;
    check(
        missing,
        Code::FailedPrecondition,
        "etcdserver: user name not found",
    );
    let missing = auth.role_get(guarded.request("root", role("x"))).await;
    check(
        missing,
        Code::FailedPrecondition,
        "etcdserver: role name not found",
    );
    let all = auth
        .role_get(guarded.request("root", role("root")))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (&*all.perm[0].key, &*all.perm[0].range_end),
        (&b""[..], &b"\0"[..])
    );
    let users = auth
        .user_list(guarded.request("root", pb::AuthUserListRequest {}))
        .await;
    assert_eq!(users.unwrap().into_inner().users, ["idle", "root", "user"]);
    let roles = auth
        .role_list(guarded.request("root", pb::AuthRoleListRequest {}))
        .await;
    assert_eq!(roles.unwrap().into_inner().roles, ["own", "root"]);
}

/// A watch that is not permitted is refused on its stream, which goes on.
#[tokio::test]
async fn watches_are_refused_one_by_one() {
    let guarded = Guarded::start().await;
    let token = guarded.token("user").unwrap();
    let mut stream = Watching::open(&guarded.server, &[("token", token.to_str().unwrap())]).await;
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    for (key, end) in [("a", ""), ("own/", "\0"), ("", "\0"), ("", "")] {
        stream
            .create(|create| (create.key, create.range_end) = (key.into(), end.into()))
            .await;
        let answer = stream.next().await;
        assert!(answer.created && answer.canceled, "{answer:?}");
        assert_eq!((answer.watch_id, answer.cancel_reason.as_str()), (-1, denied));
    }
    let own = |create: &mut pb::WatchCreateRequest| {
        (create.key, create.range_end) = ("own/".into(), "own0".into());
    };
    stream.create(own).await;
    let answer = stream.next().await;
    assert!(answer.created && !answer.canceled, "{answer:?}");
    guarded.put("root", put("own/a")).await.unwrap();
    assert_eq!(stream.next().await.events.len(), 1);
    for (token, reason) in [
        (
            "unknown.1",
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        ),
        (
            "",
            "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
        ),
    ] {
        let metadata: &[_] = match token {
            "" => &[],
            token => &[("token", token)],
        };
        let mut stream = Watching::open(&guarded.server, metadata).await;
        stream.create(own).await;
        assert_eq!(stream.next().await.cancel_reason, reason);
    }
}

/// Opens a stream of `user` with a watcher for each key.
async fn watching(guarded: &Guarded, keys: &[&'static str]) -> Watching {
    let token = guarded.token("user").unwrap();
    let mut stream = Watching::open(&guarded.server, &[("token", token.to_str().unwrap())]).await;
    for &key in keys {
        let of_key =
            |create: &mut pb::WatchCreateRequest| (create.key, create.range_end) = (key.into(), "".into());
        stream.create(of_key).await;
        assert!(!stream.next().await.canceled);
    }
    stream
}

/// Applies a put of `own/a`, the changes and another such put in one batch, as a member does that is behind.
async fn change_between_puts(guarded: &Guarded, changes: Vec<AuthCommand>) {
    let put_by_root = |value: &'static str| {
        let mut entry = by_root(AuthCommand::Enable);
        entry.caller.as_mut().unwrap().auth_revision = u64::MAX;
        entry.command = Command::Put(PutRequest {
            key: "own/a".into(),
            value: value.into(),
            ..PutRequest::default()
        });
        entry
    };
    let mut batch = vec![put_by_root("before")];
    batch.extend(changes.into_iter().map(by_root));
    batch.push(put_by_root("after"));
    guarded.server.set(|behaviour| behaviour.ahead = [batch].into());
    guarded.put("root", put("other")).await.unwrap();
}

fn values(answer: pb::WatchResponse) -> Vec<bytes::Bytes> {
    let records = answer.events.into_iter().filter_map(|event| event.kv);
    records.map(|kv| kv.value).collect()
}

#[tokio::test]
async fn watcher_gets_the_events_before_the_loss_of_its_permission_and_none_after_it() {
    let guarded = Guarded::start().await;
    let grant = guarded.request("root", permission("own", Type::Read, "own/b", ""));
    guarded.auth().await.role_grant_permission(grant).await.unwrap();
    let mut stream = watching(&guarded, &["own/a", "own/b"]).await;
    let revocation = AuthCommand::RoleRevokePermission {
        name: "own".to_owned(),
        range: KeyRange::prefix(b"own/"),
    };
    change_between_puts(&guarded, vec![revocation]).await;

    assert_eq!(values(stream.next().await), ["before"]);
    let end = stream.next().await;
    assert!(end.canceled && end.watch_id == 0, "{end:?}");
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(end.cancel_reason, denied);
    guarded.put("root", put("own/b")).await.unwrap();
    let answer = stream.next().await;
    assert_eq!((answer.watch_id, answer.events.len()), (1, 1));
}

#[tokio::test]
async fn watch_of_a_deleted_user_does_not_pass_to_a_new_user_of_that_name() {
    let guarded = Guarded::start().await;
    let mut stream = watching(&guarded, &["own/a"]).await;
    let name = || "user".to_owned();
    let changes = vec![
        AuthCommand::UserDelete { name: name() },
        AuthCommand::UserAdd {
            name: name(),
            password: Secret::default(),
            no_password: true,
        },
        AuthCommand::UserGrantRole {
            name: name(),
            role: "own".to_owned(),
        },
    ];
    change_between_puts(&guarded, changes).await;

    assert_eq!(values(stream.next().await), ["before"]);
    let denied = "etcdserver: permission denied";
    check(stream.try_next().await, Code::PermissionDenied, denied);
}

/// The watcher has passed its check before the change, and would read the later put from history.
#[tokio::test]
async fn watcher_that_arrives_after_the_loss_of_its_permission_reads_no_history() {
    let guarded = Guarded::start().await;
    let api = &guarded.server.api;
    let context = Context::of(&guarded.request("user", ()), &api.handle).unwrap();
    let range = KeyRange::point("own/a");
    let may_watch = api.may_watch(&context, &range).await.unwrap();
    let name = "user".to_owned();
    change_between_puts(&guarded, vec![AuthCommand::UserDelete { name }]).await;

    let (requests, mut answers) = api.watch.open();
    let request = WatchRequest {
        range,
        start_revision: 1,
        ..WatchRequest::default()
    };
    requests.create(may_watch, request).await;
    while let Some(outputs) = std::future::poll_fn(|context| answers.poll(context)).await {
        assert!(
            matches!(outputs[..], [WatchOutput::Created { .. }]),
            "{outputs:?}"
        );
    }
    assert_eq!(answers.failure().code(), Code::PermissionDenied);
}

/// Who may not write all keys of a lease may neither end nor renew it, nor give it another key.
#[tokio::test]
async fn leases_are_for_those_who_have_their_keys() {
    let guarded = Guarded::start().await;
    let mut lease = LeaseClient::new(guarded.server.channel().await);
    let grant = |id| pb::LeaseGrantRequest { ttl: 100, id };
    let with_lease = |key: &str, lease| pb::PutRequest { lease, ..put(key) };
    for id in [1, 2] {
        lease
            .lease_grant(guarded.request("idle", grant(id)))
            .await
            .unwrap();
    }
    guarded.put("root", with_lease("other", 1)).await.unwrap();
    guarded.put("user", with_lease("own/a", 2)).await.unwrap();
    let denied = "etcdserver: permission denied";
    let onto_others = guarded.put("user", with_lease("own/b", 1)).await;
    check(onto_others, Code::PermissionDenied, denied);
    let time = |id, keys| pb::LeaseTimeToLiveRequest { id, keys };
    let told = lease
        .lease_time_to_live(guarded.request("user", time(1, false)))
        .await;
    assert_eq!(told.unwrap().into_inner().granted_ttl, 100);
    let told = lease
        .lease_time_to_live(guarded.request("user", time(1, true)))
        .await;
    check(told, Code::PermissionDenied, denied);
    let told = lease
        .lease_time_to_live(guarded.request("user", time(2, true)))
        .await;
    assert_eq!(told.unwrap().into_inner().keys.len(), 1);
    let missing = lease
        .lease_time_to_live(guarded.request("idle", time(9, true)))
        .await;
    assert_eq!(missing.unwrap().into_inner().ttl, -1);
    let list = pb::LeaseLeasesRequest {};
    let listed = lease.lease_leases(guarded.request("user", list)).await;
    check(listed, Code::PermissionDenied, denied);
    let listed = lease.lease_leases(guarded.request("root", list)).await;
    assert_eq!(listed.unwrap().into_inner().leases.len(), 2);
    let mut renew = async |caller: &str, id| {
        let asked = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
        let stream = lease.lease_keep_alive(guarded.request(caller, asked)).await;
        stream
            .unwrap()
            .into_inner()
            .message()
            .await
            .map(|answer| answer.unwrap().ttl)
    };
    assert_eq!(renew("user", 2).await.unwrap(), 100);
    assert_eq!(renew("root", 1).await.unwrap(), 100);
    assert_eq!(renew("idle", 9).await.unwrap(), 0);
    check(renew("user", 1).await, Code::PermissionDenied, denied);
    check(
        renew("nobody", 2).await,
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
    let revoke = |id| pb::LeaseRevokeRequest { id };
    let revoked = lease.lease_revoke(guarded.request("user", revoke(1))).await;
    check(revoked, Code::PermissionDenied, denied);
    lease
        .lease_revoke(guarded.request("user", revoke(2)))
        .await
        .unwrap();
    lease
        .lease_revoke(guarded.request("root", revoke(1)))
        .await
        .unwrap();
}

#[tokio::test]
async fn tokens_end() {
    let setting = Setting {
        auth: AuthOptions {
            token_ttl: Duration::from_millis(300),
            bcrypt_cost: BCRYPT_COST_MIN,
        },
        ..Setting::default()
    };
    let guarded = Guarded::with(setting).await;
    let invalid = "etcdserver: invalid auth token";
    tokio::time::sleep(Duration::from_millis(600)).await;
    let late = guarded.put("user", put("own/a")).await;
    check(late, Code::Unauthenticated, invalid);

    let guarded = Guarded::start().await;
    let mut auth = guarded.auth().await;
    let change = |name: &str, password: &str, hashed: &str| pb::AuthUserChangePasswordRequest {
        name: name.to_owned(),
        password: password.to_owned(),
        hashed_password: hashed.to_owned(),
    };
    guarded.put("user", put("own/a")).await.unwrap();
    // With another password; the others' tokens stay.
    auth.user_change_password(guarded.request("root", change("user", "new", "")))
        .await
        .unwrap();
    let late = guarded.put("user", put("own/a")).await;
    check(late, Code::Unauthenticated, invalid);
    guarded.put("root", put("own/a")).await.unwrap();
    let failed = "etcdserver: authentication failed, invalid user ID or password";
    check(
        log_in(&guarded.server, "user").await,
        Code::InvalidArgument,
        failed,
    );
    // A hash instead of a password: that of `allmine`, by Go.
    let hash = "JDJhJDEwJFhhampRdk5odnZSdDVHU2VGazF4RmV5cVJyc3hraEJrVWlRZWcwZHQud1UxcUQ0YUZEY2dh";
    auth.user_change_password(guarded.request("root", change("user", "", hash)))
        .await
        .unwrap();
    let request = pb::AuthenticateRequest {
        name: "user".to_owned(),
        password: "allmine".to_owned(),
    };
    auth.authenticate(request).await.unwrap();
    let nonsense = auth
        .user_change_password(guarded.request("root", change("user", "", "?")))
        .await;
    assert_eq!(nonsense.unwrap_err().code(), Code::InvalidArgument);
    // With its user.
    let name = "idle".to_owned();
    let delete = pb::AuthUserDeleteRequest { name };
    auth.user_delete(guarded.request("root", delete)).await.unwrap();
    let late = guarded.put("idle", put("own/a")).await;
    check(late, Code::Unauthenticated, invalid);
}

/// What a session keeps of one user's request is not for another to see.
#[tokio::test]
async fn sessions_belong_to_their_users() {
    let guarded = Guarded::start().await;
    let mut kvorum = KvorumClient::new(guarded.server.channel().await);
    let registered = kvorum
        .register_session(guarded.request("user", RegisterSessionRequest {}))
        .await;
    let session = registered.unwrap().into_inner().session_id;
    let in_session = |caller: &str| {
        let mut request = guarded.request(caller, put("own/a"));
        let name = format!("{session}-1").parse().unwrap();
        request.metadata_mut().insert("kvorum-session", name);
        request
    };
    let mut kv = KvClient::new(guarded.server.channel().await);
    let first = kv.put(in_session("user")).await.unwrap().into_inner();
    let again = kv.put(in_session("user")).await.unwrap().into_inner();
    assert_eq!(first, again, "it took effect once");
    check(
        kv.put(in_session("root")).await,
        Code::FailedPrecondition,
        "kvorum: session expired; outcome unknown",
    );
}

/// A change of users, roles or permissions as it reaches this member from another one.
fn by_root(command: AuthCommand) -> LogEntry {
    LogEntry {
        time_ms: 0,
        origin: Origin {
            member: OTHER,
            boot: 1,
            seq: 1,
        },
        once: None,
        caller: Some(Caller {
            user: "root".to_owned(),
            auth_revision: 1,
        }),
        command: Command::Auth(command),
    }
}

fn new_role(name: &str) -> LogEntry {
    by_root(AuthCommand::RoleAdd {
        name: name.to_owned(),
    })
}

const OLD: &str = "etcdserver: revision of auth store is old";

/// A write was checked here, and another member's change of roles came before it into the log: what it was checked
/// against is not what holds. Nothing was applied, so this member looks again, and once more.
#[tokio::test]
async fn a_write_that_a_change_of_roles_overtook_is_checked_and_tried_once_more() {
    let guarded = Guarded::start().await;
    let overtake = |changes: &[&[LogEntry]]| {
        let ahead = changes.iter().map(|changes| changes.to_vec()).collect();
        guarded.server.set(|behaviour| behaviour.ahead = ahead);
    };
    overtake(&[&[new_role("a")]]);
    let before = guarded.put("root", put("own/a")).await.unwrap().header.unwrap();
    overtake(&[&[new_role("b")]]);
    let after = guarded.put("user", put("own/a")).await.unwrap().header.unwrap();
    assert_eq!(after.revision, before.revision + 1, "it took effect once");
    // Overtaken a second time, the caller hears of it, and knows that nothing was applied.
    overtake(&[&[new_role("c")], &[new_role("d")]]);
    let refused = guarded.put("user", put("own/a")).await.unwrap_err();
    assert_eq!(Outcome::of(&refused), Some(Outcome::NotApplied));
    check::<()>(Err(refused), Code::InvalidArgument, OLD);
    // What a session was told stays: under the same number nothing else can come of it.
    let mut kvorum = KvorumClient::new(guarded.server.channel().await);
    let registered = kvorum
        .register_session(guarded.request("user", RegisterSessionRequest {}))
        .await;
    let session = registered.unwrap().into_inner().session_id;
    overtake(&[&[new_role("e")]]);
    let mut kv = KvClient::new(guarded.server.channel().await);
    for number in [1, 1, 2] {
        let mut request = guarded.request("user", put("own/a"));
        let name = format!("{session}-{number}").parse().unwrap();
        request.metadata_mut().insert("kvorum-session", name);
        let answer = kv.put(request).await;
        match number {
            1 => check(answer, Code::InvalidArgument, OLD),
            _ => assert_eq!(
                answer.unwrap().into_inner().header.unwrap().revision,
                after.revision + 1
            ),
        }
    }
}

/// The second look is a whole one: what the change took away is gone.
#[tokio::test]
async fn a_write_that_its_users_loss_overtook_is_refused() {
    let guarded = Guarded::start().await;
    let before = guarded.put("user", put("own/a")).await.unwrap().header.unwrap();
    let lost = by_root(AuthCommand::UserRevokeRole {
        name: "user".to_owned(),
        role: "own".to_owned(),
    });
    guarded
        .server
        .set(|behaviour| behaviour.ahead = [vec![lost]].into());
    let denied = "etcdserver: permission denied";
    check(
        guarded.put("user", put("own/a")).await,
        Code::PermissionDenied,
        denied,
    );
    let after = guarded.put("root", put("own/a")).await.unwrap().header.unwrap();
    assert_eq!(after.revision, before.revision + 1, "nothing was applied");
}

/// Another member has acknowledged that `user` is an administrator, and this one has not applied it yet.
#[tokio::test]
async fn a_member_that_lags_knows_a_new_administrator() {
    let lagging = async || {
        let guarded = Guarded::start().await;
        let grant = by_root(AuthCommand::UserGrantRole {
            name: "user".to_owned(),
            role: "root".to_owned(),
        });
        guarded
            .server
            .set(|behaviour| behaviour.ahead_of_reads = [vec![grant]].into());
        guarded
    };
    let guarded = lagging().await;
    guarded.server.publish(|status| status.leader = 0);
    let change = pb::AuthUserChangePasswordRequest {
        name: "idle".to_owned(),
        password: "new".to_owned(),
        ..Default::default()
    };
    let change = guarded.request("user", change);
    guarded.auth().await.user_change_password(change).await.unwrap();

    let guarded = lagging().await;
    let mut maintenance = MaintenanceClient::new(guarded.server.channel().await);
    let hash = guarded.request("user", pb::HashKvRequest::default());
    maintenance.hash_kv(hash).await.unwrap();
}

#[tokio::test]
async fn a_member_that_lags_takes_a_write_after_the_end_of_authentication() {
    let guarded = Guarded::start().await;
    let disable = by_root(AuthCommand::Disable);
    guarded
        .server
        .set(|behaviour| behaviour.ahead_of_reads = [vec![disable]].into());
    guarded.put("nobody", put("a")).await.unwrap();
}

/// A user was deleted elsewhere before this member heard of it: its token ended with it, and that is what it is told,
/// so that its client logs in again.
#[tokio::test]
async fn a_write_that_its_users_end_overtook_has_no_valid_token() {
    let guarded = Guarded::start().await;
    let mut auth = guarded.auth().await;
    let grant = pb::AuthUserGrantRoleRequest {
        user: "user".to_owned(),
        role: "root".to_owned(),
    };
    auth.user_grant_role(guarded.request("root", grant))
        .await
        .unwrap();
    let delete = by_root(AuthCommand::UserDelete {
        name: "user".to_owned(),
    });
    guarded
        .server
        .set(|behaviour| behaviour.ahead = [vec![delete]].into());
    let add = pb::AuthRoleAddRequest {
        name: "new".to_owned(),
    };
    let refused = auth.role_add(guarded.request("user", add)).await;
    check(
        refused.map(drop),
        Code::Unauthenticated,
        "etcdserver: invalid auth token",
    );
}

/// Authentication was turned on elsewhere, and the caller logged in there, before this member heard of either: its
/// write carries nobody's name, is refused when it is applied, and then goes on under the name that it always had.
#[tokio::test]
async fn a_write_that_authentication_overtook_is_tried_as_who_sent_it() {
    let server = Server::start();
    let mut auth = AuthClient::new(server.channel().await);
    add_user(&mut auth, "root").await;
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    auth.user_grant_role(grant).await.unwrap();
    let revision = auth
        .auth_status(pb::AuthStatusRequest {})
        .await
        .unwrap()
        .into_inner()
        .auth_revision;
    let turned_on = || {
        let login = by_root(AuthCommand::Authenticate {
            user: "root".to_owned(),
            token: kvorum_model::Secret(b"abcdefghijklmnop".to_vec().into()),
            auth_revision: revision,
        });
        VecDeque::from([vec![by_root(AuthCommand::Enable), login]])
    };
    let token = format!("abcdefghijklmnop.{}", server.handle.state().facts().applied + 2);
    server.set(|behaviour| behaviour.ahead = turned_on());
    let mut request = Request::new(put("a"));
    request.metadata_mut().insert("token", token.parse().unwrap());
    let mut kv = KvClient::new(server.channel().await);
    kv.put(request).await.unwrap();
    // And who had no token has none now.
    let mut request = Request::new(pb::AuthDisableRequest {});
    request.metadata_mut().insert("token", token.parse().unwrap());
    auth.auth_disable(request).await.unwrap();
    server.set(|behaviour| behaviour.ahead = [vec![by_root(AuthCommand::Enable)]].into());
    let nobody = kv.put(put("a")).await;
    check(nobody, Code::InvalidArgument, "etcdserver: user name is empty");
}

#[tokio::test]
async fn a_join_token_that_authentication_overtook_is_refused() {
    let (server, mut client) = crate::join_tokens::upgraded_with(Setting::default()).await;
    let mut auth = AuthClient::new(server.channel().await);
    add_user(&mut auth, "root").await;
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    auth.user_grant_role(grant).await.unwrap();
    let request = JoinTokenCreateRequest { valid_ms: 1000 };
    client.join_token_create(request).await.unwrap();
    server.set(|behaviour| behaviour.ahead = [vec![by_root(AuthCommand::Enable)]].into());
    let nobody = client.join_token_create(request).await;
    check(nobody, Code::InvalidArgument, "etcdserver: user name is empty");
}

const INVALID: &str = "etcdserver: invalid auth token";

/// A member with JSON Web Tokens and one of the keys of these tests.
pub fn with_jwt(key: &str) -> Setting {
    let path = Some(format!("{}/../kvorum-api/tests/keys/{key}", env!("CARGO_MANIFEST_DIR")).into());
    let (private_key, public_key) = if key.ends_with(".pub") {
        (None, path)
    } else {
        (path, None)
    };
    let options = JwtOptions {
        private_key,
        public_key,
        ..JwtOptions::new(SignMethod::Es256)
    };
    Setting {
        jwt: Some(Jwt::open(&options).unwrap()),
        ..Setting::default()
    }
}

/// A read of `own/a`, from the member's own state, with a token.
async fn read_with(server: &Server, token: &str) -> Result<i64, Status> {
    let mut request = Request::new(pb::RangeRequest {
        serializable: true,
        ..read("own/a", "")
    });
    request.metadata_mut().insert("token", token.parse().unwrap());
    let answer = KvClient::new(server.channel().await).range(request).await;
    answer.map(|answer| answer.into_inner().count)
}

/// Each member here has its own state with the same users, as if it were replicated.
#[tokio::test]
async fn a_jwt_is_valid_on_members_that_did_not_issue_it() {
    let issuer = Guarded::with(with_jwt("p256.key")).await;
    let token = log_in(&issuer.server, "user").await.unwrap();
    issuer.put("user", put("own/a")).await.unwrap();
    let denied = issuer.put("user", put("other")).await;
    check(denied, Code::PermissionDenied, "etcdserver: permission denied");
    let simple = read_with(&issuer.server, "abcdefghijklmnop.1").await;
    check(simple, Code::Unauthenticated, INVALID);

    let other = Server::with(with_jwt("p256.pub"));
    turn_on(&other).await;
    assert_eq!(read_with(&other, &token).await.unwrap(), 0);
    // Without the private key it issues none itself.
    let refused = log_in(&other, "user").await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("has no priv-key"), "{refused:?}");

    // A token from after a change of which the other member has not heard yet.
    let add = pb::AuthRoleAddRequest {
        name: "new".to_owned(),
    };
    let mut auth = issuer.auth().await;
    auth.role_add(issuer.request("root", add)).await.unwrap();
    let newer = log_in(&issuer.server, "user").await.unwrap();
    other.set(|behaviour| behaviour.ahead_of_reads = [vec![new_role("new")]].into());
    assert_eq!(read_with(&other, &newer).await.unwrap(), 0);
    check(read_with(&other, &token).await, Code::InvalidArgument, OLD);
}

/// As etcd 3.6 answers: any change of users or roles makes all tokens too old for keys, on which clients log in again.
/// What only administrators may do depends on the user's roles alone, until the token expires.
#[tokio::test]
async fn changes_of_users_outdate_every_jwt() {
    let guarded = Guarded::with(with_jwt("p256.key")).await;
    let mut auth = guarded.auth().await;
    let outdated = async |caller: &str| {
        let token = guarded.token(caller).unwrap();
        let answer = read_with(&guarded.server, token.to_str().unwrap()).await;
        check(answer, Code::InvalidArgument, OLD);
        check(
            guarded.put(caller, put("own/a")).await,
            Code::InvalidArgument,
            OLD,
        );
    };
    let change = pb::AuthUserChangePasswordRequest {
        name: "user".to_owned(),
        password: "new".to_owned(),
        ..Default::default()
    };
    let list = |caller| guarded.request(caller, pb::AuthUserListRequest {});
    auth.user_change_password(guarded.request("root", change))
        .await
        .unwrap();
    outdated("user").await;
    outdated("root").await;
    auth.user_list(list("root")).await.unwrap();
    let failed = "etcdserver: authentication failed, invalid user ID or password";
    check(
        log_in(&guarded.server, "user").await,
        Code::InvalidArgument,
        failed,
    );
    let again = log_in(&guarded.server, "root").await.unwrap();
    assert_eq!(read_with(&guarded.server, &again).await.unwrap(), 0);

    let delete = pb::AuthUserDeleteRequest {
        name: "idle".to_owned(),
    };
    auth.user_delete(guarded.request("root", delete)).await.unwrap();
    outdated("idle").await;
    let gone = auth.user_list(list("idle")).await;
    check(gone, Code::FailedPrecondition, "etcdserver: user name not found");

    let disable = guarded.request("root", pb::AuthDisableRequest {});
    auth.auth_disable(disable).await.unwrap();
    assert_eq!(
        read_with(&guarded.server, &again).await.unwrap(),
        0,
        "nobody is asked"
    );
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    check(
        read_with(&guarded.server, &again).await,
        Code::InvalidArgument,
        OLD,
    );
}

/// etcd's Go client logs in before it resumes a watch. A login that fails with one of etcd's texts ends the watch, and so does a
/// refused token.
#[tokio::test]
async fn change_of_leader_lets_a_user_resume_a_watch_later() {
    let guarded = Guarded::start().await;
    let server = &guarded.server;
    server.set(|behaviour| behaviour.reads = Some(Trouble::Failure(kvorum_replica::ReadFailure::TimedOut)));
    let text = "etcdserver: request timed out; try again";
    let mut auth = AuthClient::new(server.channel().await);
    check(
        auth.authenticate(pb::AuthenticateRequest::default()).await,
        Code::Unavailable,
        text,
    );

    let mut stream = Watching::open(server, &[("token", "elsewhere.1000000")]).await;
    stream.create(|_| {}).await;
    check(stream.try_next().await, Code::Unavailable, text);
}
