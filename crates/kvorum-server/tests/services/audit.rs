//! The audit log as its readers see it: who did what, from where and with which outcome, on all APIs.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum_api::audit::{Audit, AuditOptions, OnAuditFailure};
use kvorum_options::LogOutput;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::kv_client::KvClient;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::kv::{GetRequest, kv_store_client::KvStoreClient};
use kvorum_proto::kvorum::v1::JoinTokenCreateRequest;
use prost::Message;
use serde_json::{Value, json};

use crate::access::{Guarded, May, add_user, call, log_in, method_to_send, methods, rest_routes, text};
use crate::etcd_kv::{get, put};
use crate::join_tokens::{joiner, upgraded_with};
use crate::replica::{Server, Setting, Trouble, wait_until};
use crate::rest::send;

/// Methods whose requests have a line only if they are denied.
const READS: [&str; 28] = [
    "etcdserverpb.Watch/Watch",
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.KV/Range",
    "etcdserverpb.KV/RangeStream",
    "etcdserverpb.Lease/LeaseTimeToLive",
    "etcdserverpb.Lease/LeaseLeases",
    "etcdserverpb.Cluster/MemberList",
    "etcdserverpb.Maintenance/Status",
    // Without an action it lists the alarms.
    "etcdserverpb.Maintenance/Alarm",
    "v3electionpb.Election/Leader",
    "kvorum.v1.Kvorum/Status",
    "kvorum.v1.Kvorum/Members",
    "kvorum.v1.Kvorum/JoinTokenList",
    "kvorum.v1.Upgrade/Status",
    "kvorum.v1.Follow/Status",
    "kvorum.v1.Settings/Get",
    "kvorum.v1.Tokens/List",
    "kvorum.v1.Site/Status",
    // Without an order it only describes the site.
    "kvorum.v1.Replication/Call",
    "kvorum.v1.Replication/Pull",
    "kv.KVStore/Get",
    "kv.KVStore/GetClusterStatus",
    "kv_pb.KVService/Get",
    "raft_pb.RaftService/Info",
    "GET /kv/{key}",
    "GET /key/{id}",
    "GET /raft/info",
    "GET /status",
];

struct Log {
    audit: Audit,
    path: PathBuf,
    _dir: tempfile::TempDir,
    /// Lines that were read.
    read: usize,
}

impl Log {
    fn start(change: impl FnOnce(&mut AuditOptions)) -> Log {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut options = AuditOptions {
            output: Some(LogOutput::File(path.clone())),
            ..AuditOptions::default()
        };
        change(&mut options);
        Log {
            audit: Audit::start(&options, "n7").unwrap(),
            path,
            _dir: dir,
            read: 0,
        }
    }

    fn setting(&self) -> Setting {
        Setting {
            audit: self.audit.clone(),
            ..Setting::default()
        }
    }

    fn text(&self) -> String {
        let deadline = Instant::now() + Duration::from_secs(60);
        assert!(self.audit.wait_until_written(deadline));
        std::fs::read_to_string(&self.path).unwrap()
    }

    /// The lines since the last call.
    fn lines(&mut self) -> Vec<Value> {
        let text = self.text();
        let lines = text.lines().skip(self.read);
        let lines: Vec<Value> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
        self.read += lines.len();
        lines
    }

    /// The only line since the last call, without what differs in each run.
    #[track_caller]
    fn line(&mut self) -> Value {
        let mut lines = self.lines();
        assert_eq!(lines.len(), 1, "{lines:#?}");
        let mut line = lines.remove(0);
        let fields = line.as_object_mut().unwrap();
        let time = fields.remove("time").unwrap();
        assert!(time.as_str().unwrap().starts_with("20"), "{time}");
        let from = fields.remove("from").unwrap();
        assert!(from.as_str().unwrap().starts_with("127.0.0.1:"), "{from}");
        assert_eq!(fields.remove("member"), Some("n7".into()));
        line
    }

    /// Checks the lines of one request of a method.
    #[track_caller]
    fn check(&mut self, method: &str, caller: &str, expected: &[&str]) {
        let lines = self.lines();
        let outcomes: Vec<&str> = lines
            .iter()
            .map(|line| line["outcome"].as_str().unwrap())
            .collect();
        assert_eq!(outcomes, expected, "{method} by {caller}: {lines:#?}");
        assert!(lines.iter().all(|line| line["method"] == method), "{lines:#?}");
    }
}

/// The lists of methods and routes are complete: tests of `access` hold them against their descriptions.
#[tokio::test]
async fn each_method_has_one_line_and_each_denial_too() {
    let mut log = Log::start(|_| {});
    let guarded = Guarded::with(log.setting()).await;
    log.lines();
    let create = pb::WatchCreateRequest {
        key: "own/key".into(),
        ..Default::default()
    };
    let watch = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    for (method, may, message) in methods() {
        let message = match method {
            "etcdserverpb.Watch/Watch" => watch.encode_to_vec(),
            _ => message,
        };
        // A queue makes root wait, and without authentication nobody is denied.
        if may != May::Stream {
            let _ = call(&guarded, "root", method, &message).await;
            let lines = log.lines();
            let inspects = method.starts_with("kvorum.v1.Inspect/") && !method.ends_with("/Undo");
            let has_no_data = method.starts_with("grpc.health.") || method == "kvorum.v1.Discovery/Found";
            let expected = usize::from(!READS.contains(&method) && !inspects && !has_no_data);
            assert_eq!(lines.len(), expected, "{method} by root: {lines:#?}");
            for line in lines {
                assert_eq!((&line["method"], &line["user"]), (&method.into(), &"root".into()));
                // The message has no password, and members cannot join by themselves here.
                let is_denied = ["etcdserverpb.Auth/Authenticate", "kvorum.v1.Kvorum/Join"].contains(&method);
                assert_eq!(line["outcome"] == "denied", is_denied, "{line}");
            }
        }
        let _ = call(&guarded, "nobody", method, &message).await;
        match method {
            "etcdserverpb.Auth/AuthStatus" => log.check(method, "nobody", &["ok"]),
            "etcdserverpb.Auth/Authenticate" => log.check(method, "nobody", &["denied"]),
            // Its token takes the place of a user; the message has none.
            "kvorum.v1.Kvorum/JoinWithToken" => log.check(method, "nobody", &["failed"]),
            _ if may == May::All => log.check(method, "nobody", &[]),
            _ => log.check(method, "nobody", &["denied"]),
        }
    }
    for (method, route, may, path, body) in rest_routes() {
        let name = name_in_log(method, route);
        let method = method_to_send(method, route);
        send(&guarded.server, method, path, "", body.as_bytes()).await;
        let is_login = route == "/v1/login";
        match may {
            _ if is_login => log.check(&name, "nobody", &["ok"]),
            May::All => log.check(&name, "nobody", &[]),
            _ => log.check(&name, "nobody", &["denied"]),
        }
        let token = guarded.token("root").unwrap();
        let token = format!("authorization: {}\r\n", token.to_str().unwrap());
        send(&guarded.server, method, path, &token, body.as_bytes()).await;
        let has_line = is_login || (may != May::All && !READS.contains(&name.as_str()));
        assert_eq!(log.lines().len(), usize::from(has_line), "{name} by root");
    }
}

/// The JSON gateway and `/v1` appear as their gRPC methods.
fn name_in_log(method: &str, route: &str) -> String {
    let name = match (method, route) {
        (_, "/v3/{method}") | ("GET", "/v1/keys" | "/v1/keys/{key}") => "etcdserverpb.KV/Range",
        ("PUT", "/v1/keys" | "/v1/keys/{key}") => "etcdserverpb.KV/Put",
        ("DELETE", "/v1/keys" | "/v1/keys/{key}") => "etcdserverpb.KV/DeleteRange",
        (_, "/v1/txn") => "etcdserverpb.KV/Txn",
        (_, "/v1/watch") => "etcdserverpb.Watch/Watch",
        (_, "/v1/leases") => "etcdserverpb.Lease/LeaseGrant",
        ("GET", "/v1/leases/{id}") => "etcdserverpb.Lease/LeaseTimeToLive",
        ("PUT", "/v1/leases/{id}") => "etcdserverpb.Lease/LeaseKeepAlive",
        ("DELETE", "/v1/leases/{id}") => "etcdserverpb.Lease/LeaseRevoke",
        ("GET", "/v1/locks" | "/v1/locks/{name}") => "v3electionpb.Election/Leader",
        ("POST", "/v1/locks" | "/v1/locks/{name}") => "v3lockpb.Lock/Lock",
        ("DELETE", "/v1/locks" | "/v1/locks/{name}") => "v3lockpb.Lock/Unlock",
        (_, "/v1/logout") => "kvorum.v1.Tokens/Logout",
        (_, "/v1/login") => "etcdserverpb.Auth/Authenticate",
        _ => return format!("{method} {route}"),
    };
    name.to_owned()
}

#[tokio::test]
async fn lines_have_the_name_of_an_api_token_and_never_its_secret() {
    use crate::api_tokens::{create, revoke, upgraded_with};
    let mut log = Log::start(|_| {});
    let guarded = upgraded_with(log.setting()).await;
    log.lines();
    let token = create(&guarded, "user", "ci").await;
    assert_eq!(
        log.line()["target"],
        json!({ "user": "user", "token_name": "ci" })
    );

    let header = format!("authorization: Bearer {token}\r\n");
    send(&guarded.server, "PUT", "/v1/keys/own/a", &header, b"").await;
    let line = log.line();
    assert_eq!(
        [&line["user"], &line["auth"], &line["token_name"]],
        ["user", "api-token", "ci"]
    );

    revoke(&guarded, "user", "ci").await.unwrap();
    assert_eq!(log.line()["target"]["token_name"], "ci");
    send(&guarded.server, "GET", "/v1/keys/own/a", &header, b"").await;
    assert_eq!(log.line()["outcome"], "denied");
    assert!(!log.text().contains(&token));
}

#[tokio::test]
async fn lines_say_who_did_what_with_which_outcome() {
    let mut log = Log::start(|_| {});
    let guarded = Guarded::with(log.setting()).await;
    log.lines();
    let server = &guarded.server;
    let revision = guarded.put("user", put("own/a", "v")).await.unwrap();
    let revision = revision.header.unwrap().revision;
    assert_eq!(
        log.line(),
        json!({
            "user": "user", "auth": "token", "method": "etcdserverpb.KV/Put",
            "target": { "keys": ["own/a"] }, "outcome": "ok", "revision": revision,
        })
    );
    guarded
        .put("user", put(&b"other\xff"[..], "v"))
        .await
        .unwrap_err();
    assert_eq!(
        log.line(),
        json!({
            "user": "user", "auth": "token", "method": "etcdserverpb.KV/Put",
            "target": { "keys": ["other\\xff"] },
            "outcome": "denied", "error": "etcdserver: permission denied",
        })
    );

    let token = guarded.token("user").unwrap();
    let header = format!("authorization: {}\r\n", token.to_str().unwrap());
    // own/a
    let body = br#"{"key":"b3duL2E=","value":"dg=="}"#;
    assert_eq!(
        send(server, "POST", "/v3/kv/put", &header, body).await.status,
        200
    );
    let line = log.line();
    assert_eq!(
        (&line["method"], &line["user"], &line["target"]),
        (
            &"etcdserverpb.KV/Put".into(),
            &"user".into(),
            &json!({ "keys": ["own/a"] })
        )
    );
    let answer = send(server, "DELETE", "/kv/own%2Fa", &header, b"").await;
    assert_eq!(answer.status, 200);
    let line = log.line();
    assert_eq!(
        (&line["method"], &line["user"], &line["target"]),
        (
            &"DELETE /kv/{key}".into(),
            &"user".into(),
            &json!({ "keys": ["own/a"] })
        )
    );
    // One that does not come to the state, and one that the state refuses.
    assert_eq!(send(server, "POST", "/kv", &header, b"{").await.status, 400);
    let line = log.line();
    assert_eq!(
        (&line["outcome"], &line["error"]),
        (&"failed".into(), &"400 Bad Request".into())
    );
    let twice = br#"{"success":[{"requestPut":{"key":"b3duL2E="}},{"requestPut":{"key":"b3duL2E="}}]}"#;
    assert_eq!(
        send(server, "POST", "/v3/kv/txn", &header, twice).await.status,
        400
    );
    let line = log.line();
    assert_eq!(
        (&line["outcome"], &line["error"]),
        (
            &"failed".into(),
            &"etcdserver: duplicate key given in txn request".into()
        )
    );

    // Several steps for one request.
    call(&guarded, "user", "v3lockpb.Lock/Lock", &text(1, "own/q"))
        .await
        .unwrap();
    let line = log.line();
    let lease = line["target"]["lease"].as_str().unwrap().trim_start_matches('0');
    assert_eq!(line["target"]["keys"], json!([format!("own/q/{lease}")]));
    assert_eq!(
        (&line["method"], &line["outcome"]),
        (&"v3lockpb.Lock/Lock".into(), &"ok".into())
    );

    log_in(server, "idle").await.unwrap();
    assert_eq!(
        log.line(),
        json!({
            "user": null, "auth": "none", "method": "etcdserverpb.Auth/Authenticate",
            "target": { "user": "idle" }, "outcome": "ok", "revision": revision + 3,
        })
    );
    log_in(server, "stranger").await.unwrap_err();
    assert_eq!(
        log.line(),
        json!({
            "user": null, "auth": "none", "method": "etcdserverpb.Auth/Authenticate",
            "target": { "user": "stranger" }, "outcome": "denied",
            "error": "etcdserver: authentication failed, invalid user ID or password",
        })
    );
    let remove = pb::MemberRemoveRequest { id: 9 };
    call(
        &guarded,
        "root",
        "etcdserverpb.Cluster/MemberRemove",
        &remove.encode_to_vec(),
    )
    .await
    .unwrap();
    assert_eq!(
        log.line(),
        json!({
            "user": "root", "auth": "token", "method": "etcdserverpb.Cluster/MemberRemove",
            "target": { "member_id": "0000000000000009" }, "outcome": "ok",
        })
    );
}

/// A member that joins by itself has no user: its name and its token say who it was, and who let it in.
#[tokio::test]
async fn a_join_names_the_member_and_its_token() {
    let mut log = Log::start(|_| {});
    let (_server, mut client) = upgraded_with(log.setting()).await;
    let request = JoinTokenCreateRequest { valid_ms: 60_000 };
    let created = client.join_token_create(request).await.unwrap().into_inner();
    let line = log.line();
    assert_eq!(line["target"], json!({ "join_token": created.id }), "{line}");
    client.join_with_token(joiner(&created.token)).await.unwrap();
    let line = log.line();
    let target = json!({ "member": "node2", "join_token": created.id });
    assert_eq!(
        (&line["target"], &line["outcome"]),
        (&target, &"ok".into()),
        "{line}"
    );
}

/// Also of what is refused because it names no user.
#[tokio::test]
async fn a_denied_request_without_a_user_has_its_key() {
    let mut log = Log::start(|_| {});
    let guarded = Guarded::with(log.setting()).await;
    log.lines();
    let mut store = KvStoreClient::new(guarded.server.channel().await);
    for (method, path) in [
        ("GET", "/kv/own%2Fa"),
        ("DELETE", "/kv/own%2Fa"),
        ("GET", "/key/own%2Fa"),
        ("DELETE", "/key/own%2Fa"),
    ] {
        let answer = send(&guarded.server, method, path, "", b"").await;
        assert_eq!(answer.status, 401, "{method} {path}: {}", answer.body);
        let line = log.line();
        assert_eq!(line["target"], json!({ "keys": ["own/a"] }), "{line}");
    }
    let key = "own/a".to_owned();
    store.get(GetRequest { key }).await.unwrap_err();
    let line = log.line();
    assert_eq!(line["target"], json!({ "keys": ["own/a"] }), "{line}");
}

#[tokio::test]
async fn no_line_has_a_value_a_password_or_a_token() {
    const SECRET: &str = "s3cr3t";
    let mut log = Log::start(|options| options.reads = true);
    let guarded = Guarded::with(log.setting()).await;
    let server = &guarded.server;
    let mut auth = guarded.auth().await;
    let new = pb::AuthUserAddRequest {
        name: "new".to_owned(),
        password: SECRET.to_owned(),
        ..Default::default()
    };
    auth.user_add(guarded.request("root", new)).await.unwrap();
    let change = pb::AuthUserChangePasswordRequest {
        name: "new".to_owned(),
        password: format!("{SECRET}2"),
        ..Default::default()
    };
    auth.user_change_password(guarded.request("root", change))
        .await
        .unwrap();
    let wrong = pb::AuthenticateRequest {
        name: "new".to_owned(),
        password: SECRET.to_owned(),
    };
    auth.authenticate(wrong).await.unwrap_err();
    guarded.put("root", put("k", SECRET)).await.unwrap();
    guarded.put("nobody", put("k", SECRET)).await.unwrap_err();
    let compare = pb::Compare {
        key: "k".into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value(SECRET.into())),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        ..Default::default()
    };
    let mut kv = KvClient::new(server.channel().await);
    kv.txn(guarded.request("root", txn)).await.unwrap();
    // Messages about malformed bodies repeat a part of them.
    let token = guarded.token("root").unwrap();
    let header = format!("authorization: {}\r\n", token.to_str().unwrap());
    for path in ["/kv", "/key", "/batch", "/v3/kv/put", "/v3/auth/user/add"] {
        for body in [
            format!("\"{SECRET}\""),
            format!("{{\"value\":{{\"{SECRET}\":1}}}}"),
        ] {
            let answer = send(server, "POST", path, &header, body.as_bytes()).await;
            assert_eq!(answer.status, 400, "{path}: {}", answer.body);
        }
    }

    let text = log.text();
    assert!(log.lines().len() > 25, "{text}");
    // The passwords of the other users end so.
    for secret in [SECRET, "'s", "$2", token.to_str().unwrap(), "czNjcjN0"] {
        assert!(!text.contains(secret), "{secret} is in {text}");
    }
}

#[tokio::test]
async fn reads_have_one_line_each_if_that_is_wanted() {
    let mut log = Log::start(|options| options.reads = true);
    let server = Server::with(log.setting());
    let mut kv = KvClient::new(server.channel().await);
    for n in 0..30 {
        kv.put(put(format!("k{n:02}"), vec![7; 100_000])).await.unwrap();
    }
    log.lines();
    kv.range(get("k01")).await.unwrap();
    assert_eq!(
        log.line(),
        json!({
            "user": null, "auth": "none", "method": "etcdserverpb.KV/Range",
            "target": { "keys": ["k01"] }, "outcome": "ok",
        })
    );
    // 3 MB are more than one page, and the permission is checked for each.
    let all = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let mut stream = kv.range_stream(all).await.unwrap().into_inner();
    let mut chunks = 0;
    while stream.message().await.unwrap().is_some() {
        chunks += 1;
    }
    assert!(chunks > 1);
    assert_eq!(
        log.line()["target"],
        json!({ "ranges": [{ "from": "k", "to": "l" }] })
    );
    send(&server, "GET", "/kv/k01", "", b"").await;
    assert_eq!(log.line()["method"], "GET /kv/{key}");
    send(&server, "GET", "/health", "", b"").await;
    assert_eq!(log.lines(), [] as [Value; 0]);
}

#[tokio::test]
async fn a_client_that_leaves_does_not_take_its_line_along() {
    let mut log = Log::start(|_| {});
    let server = Server::with(log.setting());
    server.set(|behaviour| behaviour.writes = Some(Trouble::Silence));
    let mut kv = KvClient::new(server.channel().await);
    let client = tokio::spawn(async move { kv.put(put("k", "v")).await });
    wait_until("the write waits", || !server.handle.pending().is_empty()).await;
    client.abort();
    assert!(client.await.unwrap_err().is_cancelled());
    let deadline = Instant::now() + Duration::from_secs(60);
    while log.text().is_empty() {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let line = log.line();
    assert_eq!(
        (&line["outcome"], &line["target"]),
        (&"failed".into(), &json!({ "keys": ["k"] }))
    );
}

#[tokio::test]
async fn requests_are_refused_while_lines_cannot_be_written_if_that_is_wanted() {
    let outcome = |status: &tonic::Status| kvorum_proto::Outcome::of(status).unwrap();
    let log = Log::start(|options| {
        options.output = Some(LogOutput::File(Path::new("/dev/full").into()));
        options.on_failure = OnAuditFailure::Refuse;
    });
    let server = Server::with(log.setting());
    let mut kv = KvClient::new(server.channel().await);
    // The first one finds out, and is told that it may have been carried out.
    let first = kv.put(put("k", "v")).await.unwrap_err();
    assert_eq!(outcome(&first), kvorum_proto::Outcome::Unknown);
    let second = kv.put(put("k", "w")).await.unwrap_err();
    assert!(second.message().contains("audit log"), "{second}");
    assert_eq!(outcome(&second), kvorum_proto::Outcome::NotApplied);
    let answer = send(&server, "POST", "/kv", "", br#"{"key":"k","value":"x"}"#).await;
    assert_eq!(
        (answer.status, answer.header("kvorum-outcome")),
        (503, Some("not-applied"))
    );
    let retry = send(&server, "PUT", "/v1/keys/k", "idempotency-key: 1\r\n", b"y").await;
    assert_eq!(
        (retry.status, retry.header("kvorum-outcome")),
        (503, Some("unknown"))
    );
    let found = kv.range(get("k")).await.unwrap().into_inner();
    assert_eq!(&found.kvs[0].value[..], b"v");
}

#[tokio::test]
async fn answers_wait_for_their_lines_if_that_is_wanted() {
    let log = Log::start(|options| options.on_failure = OnAuditFailure::Refuse);
    let server = Server::with(log.setting());
    let mut kv = KvClient::new(server.channel().await);
    for n in 1..=20 {
        kv.put(put("k", "v")).await.unwrap();
        let text = std::fs::read_to_string(&log.path).unwrap();
        assert_eq!(text.lines().count(), n);
    }
    add_user(
        &mut kvorum_proto::etcdserverpb::auth_client::AuthClient::new(server.channel().await),
        "alice",
    )
    .await;
    let text = std::fs::read_to_string(&log.path).unwrap();
    assert!(text.lines().last().unwrap().contains("alice"), "{text}");
}
