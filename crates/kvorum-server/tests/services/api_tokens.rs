//! API tokens and logouts, and the texts of 401 and 403 in `/v1`.

use std::time::Duration;

use kvorum_api::condition::Condition;
use kvorum_model::{ApiToken, AuthCommand, Caller, Command, LogEntry, Origin};
use kvorum_mvcc::API_TOKENS;
use kvorum_proto::etcdserverpb as etcd;
use kvorum_proto::kvorum::v1::tokens_client::TokensClient;
use kvorum_proto::kvorum::v1::{CreateTokenRequest, RevokeTokenRequest};
use kvorum_replica::ReadFailure;
use serde_json::{Value, json};
use tonic::{Code, Request, Status};

use crate::access::{Guarded, add_user};
use crate::auth::with_jwt;
use crate::etcd_kv::{client, put};
use crate::replica::{Setting, Trouble, wait_until};
use crate::rest::Answer;
use crate::v1::{call, check_failure};
use crate::v1_watch::Stream;

/// An entry of an administrator at another member.
fn entry(command: Command) -> LogEntry {
    let root = Caller {
        user: "root".to_owned(),
        auth_revision: Caller::INTERNAL_REVISION,
    };
    LogEntry {
        caller: Some(root),
        ..LogEntry::new(Origin::default(), command)
    }
}

async fn apply(guarded: &Guarded, command: Command) {
    let (handle, LogEntry { command, caller, .. }) = (&guarded.server.handle, entry(command));
    let applied = handle.write(command, caller, None, handle.deadline(None)).await;
    applied.unwrap().result.unwrap();
}

pub async fn upgraded_with(setting: Setting) -> Guarded {
    let guarded = Guarded::with(setting).await;
    let level = kvorum_model::Setting::FeatureLevel(API_TOKENS);
    apply(&guarded, Command::ClusterSetting(level)).await;
    guarded
}

async fn upgraded() -> Guarded {
    upgraded_with(Setting::default()).await
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

fn login(guarded: &Guarded, user: &str) -> String {
    guarded.token(user).unwrap().to_str().unwrap().to_owned()
}

async fn create_as(
    guarded: &Guarded,
    caller: &str,
    user: &str,
    name: &str,
    valid_ms: u64,
) -> Result<String, Status> {
    let request = CreateTokenRequest {
        user: user.to_owned(),
        name: name.to_owned(),
        valid_ms,
    };
    let mut client = TokensClient::new(guarded.server.channel().await);
    Ok(client
        .create(with_token(caller, request))
        .await?
        .into_inner()
        .token)
}

pub async fn create(guarded: &Guarded, user: &str, name: &str) -> String {
    create_as(guarded, &login(guarded, "root"), user, name, 0)
        .await
        .unwrap()
}

pub async fn revoke(guarded: &Guarded, user: &str, name: &str) -> Result<(), Status> {
    let request = RevokeTokenRequest {
        user: user.to_owned(),
        name: name.to_owned(),
    };
    let mut client = TokensClient::new(guarded.server.channel().await);
    client.revoke(guarded.request("root", request)).await.map(drop)
}

fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}\r\n")
}

async fn send(guarded: &Guarded, token: &str, line: &str, body: &str) -> Answer {
    call(&guarded.server, line, &bearer(token), body).await
}

async fn status(guarded: &Guarded, token: &str) -> u16 {
    send(guarded, token, "GET /v1/keys?prefix=own/", "").await.status
}

async fn listed(guarded: &Guarded) -> Value {
    let answer = send(
        guarded,
        &login(guarded, "root"),
        "POST /v3/kvorum/token/list",
        "{}",
    )
    .await;
    assert!(!answer.body.contains("kvorum_"), "{}", answer.body);
    answer.json()["tokens"].clone()
}

#[track_caller]
fn check_text(answer: &Answer, status: u16, words: &str) {
    assert_eq!(answer.status, status, "{}", answer.body);
    assert!(
        answer.json()["message"].as_str().unwrap().contains(words),
        "{}",
        answer.body
    );
}

#[tokio::test]
async fn a_token_has_the_present_permissions_of_its_user_until_it_is_revoked() {
    let guarded = upgraded().await;
    let [token, next] = [
        create(&guarded, "user", "old").await,
        create(&guarded, "user", "next").await,
    ];
    assert_eq!(
        send(&guarded, &token, "PUT /v1/keys/own/a", "1").await.status,
        200
    );
    client(&guarded.server)
        .await
        .put(with_token(&token, put("own/a", "2")))
        .await
        .unwrap();
    assert_eq!(
        send(&guarded, &token, "PUT /v1/keys/other", "1").await.status,
        403
    );
    let in_url = call(
        &guarded.server,
        &format!("GET /v1/keys/own/a?token={token}"),
        "",
        "",
    )
    .await;
    assert!(
        in_url.status == 400 && !in_url.body.contains(&token),
        "{}",
        in_url.body
    );
    let tokens = listed(&guarded).await;
    assert_eq!(
        (&tokens[0]["name"], &tokens[1]["name"]),
        (&json!("next"), &json!("old"))
    );

    revoke(&guarded, "user", "old").await.unwrap();
    check_text(
        &send(&guarded, &token, "GET /v1/keys/own/a", "").await,
        401,
        "revoked",
    );
    assert_eq!(
        revoke(&guarded, "user", "old").await.unwrap_err().code(),
        Code::NotFound
    );
    assert_eq!(
        send(&guarded, &token, "POST /v3/auth/status", "{}").await.status,
        200
    );

    let (name, password) = ("user".to_owned(), kvorum_model::Secret("another".into()));
    apply(
        &guarded,
        Command::Auth(AuthCommand::UserChangePassword { name, password }),
    )
    .await;
    assert_eq!(status(&guarded, &next).await, 200);
    let (name, role) = ("user".to_owned(), "own".to_owned());
    apply(
        &guarded,
        Command::Auth(AuthCommand::UserRevokeRole { name, role }),
    )
    .await;
    assert_eq!(status(&guarded, &next).await, 403);

    apply(
        &guarded,
        Command::Auth(AuthCommand::UserDelete {
            name: "user".to_owned(),
        }),
    )
    .await;
    apply(&guarded, Command::Auth(AuthCommand::Disable)).await;
    add_user(&mut guarded.auth().await, "user").await;
    apply(&guarded, Command::Auth(AuthCommand::Enable)).await;
    assert_eq!(status(&guarded, &next).await, 401, "a new user inherits nothing");
}

#[tokio::test]
async fn a_creation_is_refused_with_its_reason() {
    let (old, guarded) = (Guarded::start().await, upgraded().await);
    let below = create_as(&old, &login(&old, "root"), "user", "ci", 0)
        .await
        .unwrap_err();
    assert!(below.message().contains("needs feature level 11"), "{below}");

    let (root, stolen) = (login(&guarded, "root"), create(&guarded, "root", "ci").await);
    for (caller, user, name, valid_ms, code) in [
        (&stolen, "root", "successor", 0, Code::PermissionDenied),
        (&login(&guarded, "user"), "user", "own", 0, Code::PermissionDenied),
        (&root, "root", "ci", 0, Code::FailedPrecondition),
        (&root, "nobody", "ci", 0, Code::FailedPrecondition),
        (&root, "user", "", 0, Code::InvalidArgument),
        (&root, "user", "a\nb", 0, Code::InvalidArgument),
        (&root, "user", "ci", u64::MAX, Code::InvalidArgument),
    ] {
        let refusal = create_as(&guarded, caller, user, name, valid_ms)
            .await
            .unwrap_err();
        assert_eq!(refusal.code(), code, "{user} {name}: {refusal}");
    }
    assert_eq!(listed(&guarded).await.as_array().unwrap().len(), 1);

    apply(&guarded, Command::Auth(AuthCommand::Disable)).await;
    let off = create_as(&guarded, &root, "user", "ci", 0).await.unwrap_err();
    assert_eq!(off.message(), "etcdserver: authentication is not enabled");
}

#[tokio::test]
async fn a_member_that_lags_behind_a_revocation_serves_no_write_and_no_linearizable_read() {
    let guarded = upgraded().await;
    apply(&guarded, Command::LeaseGrant { id: 0x1f, ttl_s: 600 }).await;
    for (line, body) in [
        ("PUT /v1/keys/own/a", ""),
        ("GET /v1/keys/own/a", ""),
        ("POST /v1/leases?ttl=1h", ""),
        ("GET /v1/leases/1f", ""),
        ("PUT /v1/leases/1f", ""),
        ("DELETE /v1/leases/1f", ""),
        ("POST /v3/kv/compaction", r#"{"revision":1}"#),
        ("POST /v3/auth/role/add", r#"{"name":"new"}"#),
        ("POST /v3/auth/user/list", "{}"),
        ("POST /v3/cluster/member/remove", r#"{"ID":9}"#),
    ] {
        let token = create(&guarded, "root", "ci").await;
        let (user, name) = ("root".to_owned(), "ci".to_owned());
        let revocation = vec![entry(Command::Auth(AuthCommand::TokenRevoke { user, name }))];
        // The member learns of it with its next write or barrier.
        guarded.server.set(|behaviour| {
            behaviour.ahead = [revocation.clone()].into();
            behaviour.ahead_of_reads = [revocation.clone()].into();
        });
        let answer = send(&guarded, &token, line, body).await;
        assert_eq!(answer.status, 401, "{line}: {}", answer.body);
        guarded
            .server
            .set(|behaviour| (behaviour.ahead, behaviour.ahead_of_reads) = Default::default());
    }
    assert_eq!(guarded.server.handle.state().facts().keys, 0);
}

#[tokio::test]
async fn a_member_that_lacks_a_token_catches_up_or_is_unavailable() {
    let guarded = upgraded().await;
    let (token, hash) = kvorum_api::auth::api_tokens::generate().unwrap();
    guarded
        .server
        .set(|behaviour| behaviour.reads = Some(Trouble::Failure(ReadFailure::TimedOut)));
    check_failure(
        &send(&guarded, &token, "PUT /v1/keys/own/a", "").await,
        503,
        "unavailable",
    );
    let local = format!("{}kvorum-consistency: local\r\n", bearer(&token));
    check_failure(
        &call(&guarded.server, "GET /v1/keys/own/a", &local, "").await,
        503,
        "unavailable",
    );

    let creation = AuthCommand::TokenCreate(ApiToken {
        hash,
        user: "user".to_owned(),
        name: "ci".to_owned(),
        created_ms: 0,
        expires_ms: u64::MAX,
    });
    guarded.server.set(|behaviour| {
        behaviour.reads = None;
        behaviour.ahead_of_reads = [vec![entry(Command::Auth(creation))]].into();
    });
    assert_eq!(send(&guarded, &token, "PUT /v1/keys/own/a", "").await.status, 200);
}

#[tokio::test]
async fn a_revocation_ends_only_the_streams_and_waits_of_its_token() {
    let guarded = upgraded().await;
    let [token, other] = [
        create(&guarded, "user", "ci").await,
        create(&guarded, "user", "web").await,
    ];
    let mut streams = Vec::new();
    for token in [&token, &other] {
        let mut stream = Stream::open(&guarded.server, "prefix=own/a", &bearer(token)).await;
        stream.present_keys("start").await;
        streams.push(stream);
    }
    for id in [1, 2] {
        apply(&guarded, Command::LeaseGrant { id, ttl_s: 600 }).await;
    }
    assert_eq!(
        send(&guarded, &other, "POST /v1/locks/own/q?lease=1", "")
            .await
            .status,
        200
    );

    let keys = || guarded.server.handle.state().facts().keys;
    let wait = send(&guarded, &token, "POST /v1/locks/own/q?lease=2&wait=1m", "");
    let (refused, ()) = tokio::join!(wait, async {
        wait_until("the waiter is in the queue", || keys() == 2).await;
        revoke(&guarded, "user", "ci").await.unwrap();
        guarded.put("root", put("own/a", "later")).await.unwrap();
    });
    check_failure(&refused, 401, "unauthenticated");
    wait_until("the waiter has left the queue", || keys() == 2).await;
    assert_eq!(streams[0].expect("end").await["code"], "unauthenticated");
    streams[1].expect("change").await;
}

#[tokio::test]
async fn expiry_ends_an_idle_stream_and_refuses_new_requests() {
    let guarded = upgraded().await;
    let root = login(&guarded, "root");
    // On a slow machine, a token may expire before its stream is open.
    for valid_ms in [300, 3_000, 30_000] {
        let token = create_as(&guarded, &root, "user", &valid_ms.to_string(), valid_ms)
            .await
            .unwrap();
        let (requests, receiver) = tokio::sync::mpsc::channel(1);
        let create = etcd::WatchCreateRequest {
            key: "own/a".into(),
            ..Default::default()
        };
        let request_union = Some(etcd::watch_request::RequestUnion::CreateRequest(create));
        requests.send(etcd::WatchRequest { request_union }).await.unwrap();
        let mut watches = etcd::watch_client::WatchClient::new(guarded.server.channel().await);
        let request = with_token(&token, tokio_stream::wrappers::ReceiverStream::new(receiver));
        let mut answers = watches.watch(request).await.unwrap().into_inner();
        if !answers
            .message()
            .await
            .is_ok_and(|created| !created.unwrap().canceled)
        {
            continue;
        }

        let end = tokio::time::timeout(Duration::from_secs(60), answers.message()).await;
        assert_eq!(end.unwrap().unwrap_err().code(), Code::Unauthenticated);
        check_text(
            &send(&guarded, &token, "GET /v1/keys/own/a", "").await,
            401,
            "expired at 20",
        );
        assert!(
            listed(&guarded)
                .await
                .as_array()
                .unwrap()
                .iter()
                .all(|token| token["is_expired"] == true)
        );
        return;
    }
    panic!("no watch was created");
}

#[tokio::test]
async fn expiry_ends_a_wait_for_a_lock() {
    let guarded = upgraded().await;
    let root = login(&guarded, "root");
    for id in [1, 2] {
        apply(&guarded, Command::LeaseGrant { id, ttl_s: 600 }).await;
    }
    send(&guarded, &root, "POST /v1/locks/own/q?lease=1", "").await;
    let token = create_as(&guarded, &root, "user", "ci", 1_000).await.unwrap();

    let wait = send(&guarded, &token, "POST /v1/locks/own/q?lease=2&wait=1h", "");
    let refused = tokio::time::timeout(Duration::from_secs(60), wait).await;
    check_text(&refused.unwrap(), 401, "expired at 20");
}

#[tokio::test]
async fn a_token_near_its_expiry_is_a_condition_until_it_is_revoked() {
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    let guarded = upgraded().await;
    let cases = || {
        guarded
            .server
            .api
            .conditions()
            .cases(Condition::TokenExpiry)
            .len()
    };
    create(&guarded, "user", "new").await;
    assert_eq!(cases(), 0);

    let now_ms = kvorum_api::activity::now_ms();
    let old = ApiToken {
        hash: kvorum_model::TokenHash([1; 32]),
        user: "user".to_owned(),
        name: "old".to_owned(),
        created_ms: now_ms - 80 * DAY_MS,
        expires_ms: now_ms + 10 * DAY_MS,
    };
    apply(&guarded, Command::Auth(AuthCommand::TokenCreate(old))).await;
    assert_eq!(cases(), 1);
    assert_eq!(call(&guarded.server, "GET /readyz", "", "").await.status, 200);
    revoke(&guarded, "user", "old").await.unwrap();
    assert_eq!(cases(), 0);
}

#[tokio::test]
async fn a_revocation_ends_the_download_of_a_snapshot() {
    let guarded = upgraded().await;
    let token = create(&guarded, "root", "ci").await;
    // More than the buffers and the window of the stream hold.
    for number in 0..8 {
        guarded
            .put("root", put(format!("large/{number}"), vec![number; 1 << 20]))
            .await
            .unwrap();
    }
    let mut client = etcd::maintenance_client::MaintenanceClient::new(guarded.server.channel().await);
    let download = client
        .snapshot(with_token(&token, etcd::SnapshotRequest {}))
        .await;
    let mut messages = download.unwrap().into_inner();
    messages.message().await.unwrap().unwrap();

    revoke(&guarded, "root", "ci").await.unwrap();
    let end = loop {
        match messages.message().await {
            Ok(message) => assert!(message.is_some(), "the whole snapshot has arrived"),
            Err(status) => break status,
        }
    };
    assert_eq!(end.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn a_logout_ends_only_the_simple_token_of_its_request() {
    let guarded = upgraded().await;
    let (token, api_token) = (login(&guarded, "user"), create(&guarded, "user", "ci").await);
    let second = crate::access::log_in(&guarded.server, "user").await.unwrap();
    let auth_revision = guarded.server.handle.state().auth().revision();
    assert_eq!(
        send(&guarded, &token, "POST /v1/logout", "").await.json(),
        json!({})
    );
    check_text(
        &send(&guarded, &api_token, "POST /v1/logout", "").await,
        400,
        "kvorum token revoke",
    );
    for (token, expected) in [(&token, 401), (&second, 200), (&api_token, 200)] {
        assert_eq!(status(&guarded, token).await, expected);
    }
    assert_eq!(guarded.server.handle.state().auth().revision(), auth_revision);

    let old = Guarded::start().await;
    check_text(
        &send(&old, &login(&old, "user"), "POST /v1/logout", "").await,
        400,
        "feature level 11",
    );
}

#[tokio::test]
async fn api_tokens_work_beside_json_web_tokens() {
    let guarded = upgraded_with(with_jwt("p256.key")).await;
    let jwt = login(&guarded, "user");
    check_text(
        &send(&guarded, &jwt, "POST /v1/logout", "").await,
        400,
        "JSON Web Token",
    );
    let token = create(&guarded, "user", "ci").await;
    assert_eq!(status(&guarded, &token).await, 200);
    assert_eq!(status(&guarded, &jwt).await, 401, "the auth revision has risen");
}

#[tokio::test]
async fn a_401_says_how_to_authenticate_and_a_403_what_is_missing() {
    let guarded = upgraded().await;
    for (headers, words) in [
        (
            "",
            "has no token; send `Authorization: Bearer TOKEN` with an API token",
        ),
        (
            "authorization: Basic YTpi\r\n",
            "Basic authentication is not supported",
        ),
        ("authorization: Bearer abc.1\r\n", "unknown or has expired"),
    ] {
        check_text(
            &call(&guarded.server, "GET /v1/keys/own/a", headers, "").await,
            401,
            words,
        );
    }

    apply(&guarded, Command::LeaseGrant { id: 7, ttl_s: 600 }).await;
    let root = login(&guarded, "root");
    assert_eq!(
        send(&guarded, &root, "PUT /v1/keys/secret?lease=7", "")
            .await
            .status,
        200
    );
    let txn = r#"{"if":[{"key":"own/a","exists":false}],"then":[{"delete":{"key":"own/a"}},{"delete":{"prefix":"b/"}}]}"#;
    for (line, body, words) in [
        ("GET /v1/keys/a", "", "read the key `a`"),
        ("GET /v1/keys", "", "read all keys;"),
        ("GET /v1/watch?prefix=o", "", "read all keys with the prefix `o`"),
        ("PUT /v1/keys?key=a", "", "write the key `a`"),
        ("POST /v1/txn", txn, "write all keys with the prefix `b/`"),
        (
            "POST /v1/locks/q?lease=7",
            "",
            "read all keys with the prefix `q/`",
        ),
        ("GET /v1/locks?name=q", "", "read all keys with the prefix `q/`"),
        ("PUT /v1/keys/own/a?lease=7", "", "access all keys of the lease"),
        ("DELETE /v1/leases/7", "", "access all keys of the lease"),
    ] {
        let answer = send(&guarded, &login(&guarded, "user"), line, body).await;
        check_text(&answer, 403, &format!("the user `user` may not {words}"));
        assert!(!answer.body.contains("secret"), "{}", answer.body);
    }
    let of_etcd = send(
        &guarded,
        &login(&guarded, "user"),
        "POST /v3/kv/range",
        r#"{"key":"YQ=="}"#,
    )
    .await;
    assert_eq!(of_etcd.json()["message"], "etcdserver: permission denied");
}
