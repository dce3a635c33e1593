//! Who may call what: every gRPC method and every REST route, by everybody.
//!
//! The table of methods is compared with `proto/`, and the list of routes with their description. A new method or route
//! fails the test until it has a row that says who may call it.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_api::methods::{METHODS, MethodInfo, Permission as Needs, Shape};
use kvorum_proto::Outcome;
use kvorum_proto::authpb::{Permission, permission::Type};
use kvorum_proto::etcdserverpb::auth_client::AuthClient;
use kvorum_proto::etcdserverpb::{self as pb, kv_client::KvClient};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::http_port::grpc_raw;
use crate::replica::{Server, Setting};
use crate::rest::send;

/// The callers: nobody, one whose token is not known, one without roles, one with a few keys, and root.
pub const CALLERS: [&str; 5] = ["nobody", "stranger", "idle", "user", "root"];
/// The only keys of `user`: it reads and writes those that begin with this.
const OWN: &str = "own/";

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum May {
    /// Everybody.
    All,
    /// Whoever is known.
    Known,
    /// Root.
    Admin,
    /// Who has the key: `user` and root.
    OfKey,
    /// Everybody gets a stream, and hears there whether it may; looked at elsewhere.
    Stream,
}

/// Each method, the kind of its callers, and a request.
pub fn methods() -> Vec<(&'static str, May, Vec<u8>)> {
    use May::*;
    use prost::Message;
    let key = || bytes::Bytes::from_static(b"own/key");
    let own_put = pb::PutRequest {
        key: key(),
        ..Default::default()
    };
    let range = pb::RangeRequest {
        key: key(),
        ..Default::default()
    };
    let delete = pb::DeleteRangeRequest {
        key: key(),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(own_put.clone())),
        }],
        ..Default::default()
    };
    let leader_key = kvorum_proto::v3electionpb::ResignRequest {
        leader: Some(kvorum_proto::v3electionpb::LeaderKey {
            name: "own/q".into(),
            key: "own/q/1".into(),
            rev: 1,
            lease: 1,
        }),
    };
    let leader_key = leader_key.encode_to_vec();
    let export = kvorum_proto::kvorum::v1::ExportRequest {
        key: key(),
        ..Default::default()
    };
    let since_revision_1 = [text(1, OWN), vec![2 << 3, 1]].concat();
    // All other methods get an empty request. This test's replica refuses requests about members after it permits them.
    let mut requests = BTreeMap::from([
        ("etcdserverpb.KV/Range", range.encode_to_vec()),
        ("etcdserverpb.KV/RangeStream", range.encode_to_vec()),
        ("etcdserverpb.KV/Put", own_put.encode_to_vec()),
        ("etcdserverpb.KV/DeleteRange", delete.encode_to_vec()),
        ("etcdserverpb.KV/Txn", txn.encode_to_vec()),
        ("etcdserverpb.Cluster/MemberAdd", member_add()),
        ("etcdserverpb.Auth/UserAdd", text(1, "new")),
        ("v3lockpb.Lock/Unlock", text(1, "own/q/1")),
        ("v3electionpb.Election/Proclaim", leader_key.clone()),
        ("v3electionpb.Election/Leader", text(1, "own/q")),
        ("v3electionpb.Election/Resign", leader_key),
        ("kvorum.v1.Kvorum/Export", export.encode_to_vec()),
        (
            "kvorum.v1.Inspect/Search",
            [text(1, OWN), text(2, "text")].concat(),
        ),
        ("kvorum.v1.Inspect/Versions", text(1, "own/key")),
        ("kvorum.v1.Inspect/Diff", since_revision_1.clone()),
        ("kvorum.v1.Inspect/PlanUndo", since_revision_1.clone()),
        ("kvorum.v1.Inspect/Undo", since_revision_1),
        ("kv.KVStore/Put", text(1, "own/key")),
        ("kv.KVStore/Get", text(1, "own/key")),
        ("kv.KVStore/Delete", text(1, "own/key")),
        ("kv_pb.KVService/Set", text(1, "own/key")),
        ("kv_pb.KVService/Get", text(1, "own/key")),
        ("kv_pb.KVService/Del", text(1, "own/key")),
    ]);
    // Root would turn authentication off, and permitted callers would wait in a queue. Other tests cover these.
    let elsewhere = ["AuthDisable", "Lock", "Campaign", "Observe"];
    let row = |row: &MethodInfo| {
        let may = match row.permission {
            _ if row.shape == Shape::Bidirectional || elsewhere.contains(&row.name) => Stream,
            Needs::Anyone => All,
            Needs::User => Known,
            Needs::Keys => OfKey,
            Needs::Admin => Admin,
        };
        let name = &*row.full_name().leak();
        (name, may, requests.remove(name).unwrap_or_default())
    };
    METHODS.iter().map(row).collect()
}

fn member_add() -> Vec<u8> {
    text(1, "http://127.0.0.1:1")
}

/// A message with one text.
pub fn text(field: u8, text: &str) -> Vec<u8> {
    let mut message = vec![field << 3 | 2, text.len() as u8];
    message.extend_from_slice(text.as_bytes());
    message
}

/// Routes, who may call them, and a request: path and body.
pub fn rest_routes() -> Vec<(&'static str, &'static str, May, &'static str, &'static str)> {
    use May::*;
    let pair = r#"{"key":"own/key","value":"v"}"#;
    let txn = r#"{"then":[{"delete":{"key":"own/key"}}]}"#;
    let login = r#"{"user":"idle","password":"idle's"}"#;
    vec![
        ("GET", "/v1/keys/{key}", OfKey, "/v1/keys/own/key", ""),
        ("PUT", "/v1/keys/{key}", OfKey, "/v1/keys/own/key?ttl=1h", "v"),
        ("DELETE", "/v1/keys/{key}", OfKey, "/v1/keys/own/key", ""),
        ("GET", "/v1/keys", OfKey, "/v1/keys?prefix=own/", ""),
        ("PUT", "/v1/keys", OfKey, "/v1/keys?key=own/key", "v"),
        ("DELETE", "/v1/keys", OfKey, "/v1/keys?key=own/key", ""),
        ("POST", "/v1/txn", OfKey, "/v1/txn", txn),
        ("GET", "/v1/watch", OfKey, "/v1/watch?prefix=own/", ""),
        ("POST", "/v1/leases", Known, "/v1/leases?ttl=1h", ""),
        ("GET", "/v1/leases/{id}", Known, "/v1/leases/1f", ""),
        ("PUT", "/v1/leases/{id}", Known, "/v1/leases/1f", ""),
        ("DELETE", "/v1/leases/{id}", Known, "/v1/leases/1f", ""),
        (
            "POST",
            "/v1/locks/{name}",
            OfKey,
            "/v1/locks/own/q?lease=1f&wait=1m",
            "",
        ),
        (
            "DELETE",
            "/v1/locks/{name}",
            OfKey,
            "/v1/locks/own/q?lease=1f",
            "",
        ),
        ("GET", "/v1/locks/{name}", OfKey, "/v1/locks/own/q", ""),
        ("GET", "/v1/locks", OfKey, "/v1/locks?name=own/q", ""),
        ("POST", "/v1/locks", OfKey, "/v1/locks?name=own/q&lease=1f", "v"),
        ("DELETE", "/v1/locks", OfKey, "/v1/locks?name=own/q&lease=1f", ""),
        ("POST", "/v1/login", All, "/v1/login", login),
        // This server is below feature level 11, so the tokens outlast the request.
        ("POST", "/v1/logout", Known, "/v1/logout", ""),
        ("GET", "/kv/{key}", OfKey, "/kv/own%2Fkey", ""),
        ("DELETE", "/kv/{key}", OfKey, "/kv/own%2Fkey", ""),
        ("POST", "/kv", OfKey, "/kv", pair),
        ("GET", "/raft/info", Known, "/raft/info", ""),
        ("GET", "/key/{id}", OfKey, "/key/own%2Fkey", ""),
        ("DELETE", "/key/{id}", OfKey, "/key/own%2Fkey", ""),
        ("POST", "/key", OfKey, "/key", pair),
        ("GET", "/hello", All, "/hello", ""),
        ("POST", "/register-follower", Admin, "/register-follower", "{}"),
        (
            "POST",
            "/batch",
            OfKey,
            "/batch",
            r#"{"operations":[{"type":"put","key":"own/key"}]}"#,
        ),
        ("GET", "/status", Known, "/status", ""),
        ("GET", "/health", All, "/health", ""),
        ("GET", "/livez", All, "/livez", ""),
        ("GET", "/livez/{check}", All, "/livez/serializable_read", ""),
        ("GET", "/primary", All, "/primary", ""),
        ("GET", "/readyz", All, "/readyz", ""),
        ("GET", "/readyz/{check}", All, "/readyz/serializable_read", ""),
        ("GET", "/version", All, "/version", ""),
        ("GET", "/metrics", All, "/metrics", ""),
        ("GET", "/openapi.json", All, "/openapi.json", ""),
        ("GET", "/debug/vars", All, "/debug/vars", ""),
        // The gateway's methods are those of the services; this is one of them, of own/key.
        (
            "POST",
            "/v3/{method}",
            OfKey,
            "/v3/kv/range",
            r#"{"key":"b3duL2tleQ=="}"#,
        ),
    ]
}

/// The stream has no end, so only its head is requested.
pub fn method_to_send<'a>(method: &'a str, route: &str) -> &'a str {
    if route == "/v1/watch" { "HEAD" } else { method }
}

impl May {
    /// Whether this caller may.
    pub fn lets(self, caller: &str) -> bool {
        match self {
            May::All => true,
            May::Known => !matches!(caller, "nobody" | "stranger"),
            May::OfKey => matches!(caller, "user" | "root"),
            May::Admin => caller == "root",
            May::Stream => unreachable!("looked at elsewhere"),
        }
    }
}

/// A server with authentication on, and the token of each caller that has one.
pub struct Guarded {
    pub server: Server,
    tokens: BTreeMap<&'static str, String>,
}

impl Guarded {
    pub async fn start() -> Guarded {
        Guarded::with(Setting::default()).await
    }

    pub async fn with(setting: Setting) -> Guarded {
        let server = Server::with(setting);
        turn_on(&server).await;
        let mut tokens = BTreeMap::from([("stranger", "abcdefghijklmnop.1".to_owned())]);
        for name in ["root", "idle", "user"] {
            tokens.insert(name, log_in(&server, name).await.unwrap());
        }
        Guarded { server, tokens }
    }

    /// The caller's token as metadata.
    pub fn token(&self, caller: &str) -> Option<MetadataValue<Ascii>> {
        Some(self.tokens.get(caller)?.parse().unwrap())
    }

    pub fn request<T>(&self, caller: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.token(caller) {
            request.metadata_mut().insert("token", token);
        }
        request
    }

    pub async fn put(&self, caller: &str, request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        let mut client = KvClient::new(self.server.channel().await);
        let answer = client.put(self.request(caller, request)).await;
        answer.map(|answer| answer.into_inner())
    }

    pub async fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.server.channel().await)
    }
}

/// Adds the callers and turns authentication on.
pub async fn turn_on(server: &Server) {
    let mut client = AuthClient::new(server.channel().await);
    for name in ["root", "idle", "user"] {
        add_user(&mut client, name).await;
    }
    for role in ["root", "own"] {
        let name = role.to_owned();
        client.role_add(pb::AuthRoleAddRequest { name }).await.unwrap();
    }
    for (user, role) in [("root", "root"), ("user", "own")] {
        let (user, role) = (user.to_owned(), role.to_owned());
        let request = pb::AuthUserGrantRoleRequest { user, role };
        client.user_grant_role(request).await.unwrap();
    }
    let request = permission("own", Type::Readwrite, OWN, "own0");
    client.role_grant_permission(request).await.unwrap();
    client.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

pub async fn add_user(client: &mut AuthClient<Channel>, name: &str) {
    let request = pb::AuthUserAddRequest {
        name: name.to_owned(),
        password: format!("{name}'s"),
        ..Default::default()
    };
    client.user_add(request).await.unwrap();
}

pub fn permission(role: &str, kind: Type, key: &str, end: &str) -> pb::AuthRoleGrantPermissionRequest {
    pb::AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind.into(),
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
        }),
    }
}

pub async fn log_in(server: &Server, name: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest {
        name: name.to_owned(),
        password: format!("{name}'s"),
    };
    let mut client = AuthClient::new(server.channel().await);
    let answer = client.authenticate(request).await?;
    Ok(answer.into_inner().token)
}

/// Calls a method with bytes; whether it was refused for who asks.
pub async fn call(guarded: &Guarded, caller: &str, method: &str, message: &[u8]) -> Result<(), String> {
    let channel = guarded.server.channel().await;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let path = format!("/{method}").parse().unwrap();
    let request = guarded.request(caller, message.to_vec());
    let stream = client.server_streaming(request, path, Raw).await;
    let failed = match stream {
        Err(status) => Some(status),
        // Of a stream the first message, or its end.
        Ok(answer) => answer.into_inner().message().await.err(),
    };
    match failed {
        Some(status) if is_refusal(&status) => {
            // The router reports this for a write whose handler has named no outcome.
            assert_ne!(
                Outcome::of(&status),
                Some(Outcome::Unknown),
                "{method} as {caller}: {status}"
            );
            Err(format!("{status}"))
        }
        _ => Ok(()),
    }
}

/// Whether it is about who asks.
fn is_refusal(status: &Status) -> bool {
    let joins_are_closed = status
        .message()
        .starts_with("kvorum: members cannot join by themselves");
    // Locks and elections lose the code.
    let texts = [
        "etcdserver: user name is empty",
        "etcdserver: revision of auth store is old",
        "etcdserver: permission denied",
        "etcdserver: invalid auth token",
    ];
    let is_denial = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
    (is_denial && !joins_are_closed) || texts.contains(&status.message())
}

/// Messages as they are.
#[derive(Clone, Copy, Default)]
struct Raw;

impl tonic::codec::Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl tonic::codec::Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, out: &mut tonic::codec::EncodeBuf<'_>) -> Result<(), Status> {
        bytes::BufMut::put_slice(out, &item);
        Ok(())
    }
}

impl tonic::codec::Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut tonic::codec::DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let mut item = vec![0; bytes::Buf::remaining(from)];
        bytes::Buf::copy_to_slice(from, &mut item);
        Ok(Some(item))
    }
}

/// `package.Service/Method` of all services, as `proto/` has them: those that clients can reach, and those of members
/// among themselves, on their own port.
fn declared() -> (BTreeSet<String>, BTreeSet<String>) {
    fn gather(dir: &std::path::Path, into: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                gather(&path, into);
                continue;
            }
            let (mut package, mut service) = (String::new(), String::new());
            for line in std::fs::read_to_string(&path).unwrap().lines() {
                let words: Vec<&str> = line.trim().split([' ', ';', '(']).collect();
                match words.as_slice() {
                    ["package", name, ..] => package = (*name).to_owned(),
                    ["service", name, ..] => service = (*name).to_owned(),
                    ["rpc", name, ..] => {
                        into.insert(format!("{package}.{service}/{name}"));
                    }
                    _ => {}
                }
            }
        }
    }
    let mut found = BTreeSet::new();
    gather(
        &std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto"),
        &mut found,
    );
    found
        .into_iter()
        .partition(|method| !method.starts_with("kvorum.v1.Peer"))
}

#[tokio::test]
async fn every_method_is_for_those_it_is_for() {
    let methods = methods();
    let listed: BTreeSet<String> = methods.iter().map(|(name, ..)| (*name).to_owned()).collect();
    assert_eq!(
        listed,
        declared().0,
        "a new method needs a row in the table of methods"
    );
    let guarded = Guarded::start().await;
    for (method, may, message) in &methods {
        if *may == May::Stream {
            continue;
        }
        for caller in CALLERS {
            let answer = call(&guarded, caller, method, message).await;
            assert_eq!(
                answer.is_ok(),
                may.lets(caller),
                "{method} by {caller}: {answer:?}"
            );
        }
    }
}

#[tokio::test]
async fn every_method_is_counted_under_its_own_name() {
    let guarded = Guarded::start().await;
    let server = &guarded.server;
    for (method, _, message) in methods().iter().filter(|(_, may, _)| *may != May::Stream) {
        let (service, name) = method.split_once('/').unwrap();
        let series = format!(r#"grpc_server_started_total{{grpc_method="{name}",grpc_service="{service}","#);
        let sample = || {
            let page = server.metrics.render(&server.handle, "3.6.0");
            page.lines()
                .find(|line| line.starts_with(&series))
                .unwrap()
                .to_owned()
        };
        let before = sample();
        let _ = call(&guarded, "idle", method, message).await;
        assert_ne!(sample(), before);
    }
}

/// Whoever calls these is taken for a member.
#[tokio::test]
async fn the_client_port_serves_no_calls_between_members() {
    let server = Server::start();
    let (_, between_members) = declared();
    assert!(!between_members.is_empty());
    for method in between_members {
        let answer = grpc_raw(&server, &format!("/{method}"), Vec::new()).await;
        assert_eq!(answer.get("grpc-status").unwrap(), "12", "{method}");
    }
}

/// Those who may wait, so that only the others are asked for all three.
#[tokio::test]
async fn queues_are_for_those_who_have_their_keys() {
    let guarded = Guarded::start().await;
    let name = text(1, "own/q");
    for caller in ["nobody", "stranger", "idle"] {
        for method in [
            "v3lockpb.Lock/Lock",
            "v3electionpb.Election/Campaign",
            "v3electionpb.Election/Observe",
        ] {
            let answer = call(&guarded, caller, method, &name).await;
            assert!(answer.is_err(), "{method} by {caller}");
        }
    }
    call(&guarded, "user", "v3lockpb.Lock/Lock", &name).await.unwrap();
    let others = text(1, "other");
    let answer = call(&guarded, "user", "v3lockpb.Lock/Lock", &others).await;
    assert!(answer.is_err(), "a queue without a permission");
}

#[tokio::test]
async fn every_route_is_for_those_it_is_for() {
    let routes = rest_routes();
    let guarded = Guarded::start().await;
    let document = send(&guarded.server, "GET", "/openapi.json", "", b"")
        .await
        .json();
    let described: BTreeSet<(String, String)> = document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, item)| {
            let methods = item
                .as_object()
                .unwrap()
                .keys()
                .filter(|name| *name != "parameters");
            methods.map(|method| (method.to_uppercase(), path.clone()))
        })
        .collect();
    let listed: BTreeSet<(String, String)> = routes
        .iter()
        .map(|(method, path, ..)| ((*method).to_owned(), (*path).to_owned()))
        .collect();
    assert_eq!(listed, described, "say here who may call a new route");
    for (method, route, may, path, body) in routes {
        let method = method_to_send(method, route);
        for caller in CALLERS {
            let header = guarded.tokens.get(caller);
            let header = header.map(|token| format!("authorization: Bearer {token}\r\n"));
            let header = header.unwrap_or_default();
            let answer = send(&guarded.server, method, path, &header, body.as_bytes()).await;
            let expected = match (may.lets(caller), caller) {
                (true, _) => None,
                (false, "nobody" | "stranger") => Some(401),
                (false, _) => Some(403),
            };
            let refused = match answer.status {
                // Joins are closed here: root hears just that.
                403 if answer.body.contains("--open-join") => None,
                // As etcd's gateway says it.
                400 if answer.body.contains("etcdserver: user name is empty") => Some(401),
                status @ (401 | 403) => Some(status),
                _ => None,
            };
            assert_eq!(refused, expected, "{method} {path} by {caller}: {}", answer.body);
        }
    }
}

#[tokio::test]
async fn to_turn_it_off_is_for_root() {
    let guarded = Guarded::start().await;
    for caller in &CALLERS[..4] {
        let answer = call(&guarded, caller, "etcdserverpb.Auth/AuthDisable", b"").await;
        assert!(answer.is_err(), "{caller}");
    }
    call(&guarded, "root", "etcdserverpb.Auth/AuthDisable", b"")
        .await
        .unwrap();
    // And now everybody may do everything again; tokens that mean nothing disturb nobody.
    for caller in CALLERS {
        guarded
            .put(
                caller,
                pb::PutRequest {
                    key: "anything".into(),
                    ..Default::default()
                },
            )
            .await
            .unwrap();
    }
    let status = log_in(&guarded.server, "root").await.unwrap_err();
    assert_eq!(status.message(), "etcdserver: authentication is not enabled");
}
