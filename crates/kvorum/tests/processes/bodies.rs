//! Each route gets its most expanding bodies, with and without credentials. The refusal is short, and takes little memory.
//!
//! A new HTTP route needs a row in [`ROUTES`]. The bodies of a gRPC method, and of its paths in the gateway, follow from its row in
//! `METHODS` and from its message.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::Pin;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvorum_api::methods::{METHODS, MethodInfo};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::http::request;
use crate::program::{eventually, run};

/// A body that repeats its middle part until it is as large as the route permits.
type Pattern = [&'static str; 3];

/// An error that quotes this character with escapes takes six bytes for it.
const QUOTED: &str = "\x7f";

/// For a route that takes no body, or only bytes.
const BYTES: &[Pattern] = &[["", QUOTED, ""]];
const LOGIN: &[Pattern] = &[[r#"{"password":"","user":""#, QUOTED, r#""}"#]];
const TXN: &[Pattern] = &[
    [r#"{"then":["#, "{},", "{}]}"],
    [r#"{"then":[],"if":["#, "{},", "{}]}"],
    [r#"{"then":""#, QUOTED, r#""}"#],
    [
        r#"{"then":[{"put":{"key":"k","value":"","lease":""#,
        QUOTED,
        r#""}}]}"#,
    ],
];
const OBJECT: &[Pattern] = &[
    [r#"{"key":"k","unknown":["#, r#"{"":0},"#, "0]}"],
    [r#"{"key":"k",""#, QUOTED, r#"":0}"#],
    [r#"{"follower_id":"n","follower_addr":""#, QUOTED, r#""}"#],
    ["\"", QUOTED, "\""],
];
const BATCH: &[Pattern] = &[
    [r#"{"operations":["#, r#"{"type":"","key":"","":0},"#, "{}]}"],
    [
        r#"{"operations":[{"type":"put","key":"k","unknown":["#,
        r#"{"":0},"#,
        "0]}]}",
    ],
    [r#"{"operations":[{"key":"k","type":""#, QUOTED, r#""}]}"#],
    [r#"{"operations":""#, QUOTED, r#""}"#],
];
/// For a route that responds without a look at the body.
const IGNORED: &[Pattern] = &[];

/// Each route of the OpenAPI file but the gateway, and its most expanding bodies.
const ROUTES: &[(&str, &[Pattern])] = &[
    ("GET /v1/keys/{key}", BYTES),
    ("PUT /v1/keys/{key}", BYTES),
    ("DELETE /v1/keys/{key}", BYTES),
    ("GET /v1/keys", BYTES),
    ("PUT /v1/keys", BYTES),
    ("DELETE /v1/keys", BYTES),
    ("POST /v1/txn", TXN),
    ("GET /v1/watch", BYTES),
    ("POST /v1/leases", BYTES),
    ("GET /v1/leases/{id}", BYTES),
    ("PUT /v1/leases/{id}", BYTES),
    ("DELETE /v1/leases/{id}", BYTES),
    ("GET /v1/locks/{name}", BYTES),
    ("POST /v1/locks/{name}", BYTES),
    ("DELETE /v1/locks/{name}", BYTES),
    ("GET /v1/locks", BYTES),
    ("POST /v1/locks", BYTES),
    ("DELETE /v1/locks", BYTES),
    ("POST /v1/login", LOGIN),
    ("POST /v1/logout", BYTES),
    ("GET /kv/{key}", IGNORED),
    ("DELETE /kv/{key}", IGNORED),
    ("POST /kv", OBJECT),
    ("GET /raft/info", IGNORED),
    ("GET /key/{id}", IGNORED),
    ("DELETE /key/{id}", IGNORED),
    ("POST /key", OBJECT),
    ("GET /hello", IGNORED),
    ("POST /register-follower", OBJECT),
    ("POST /batch", BATCH),
    ("GET /status", IGNORED),
    ("GET /health", IGNORED),
    ("GET /livez", IGNORED),
    ("GET /livez/{check}", IGNORED),
    ("GET /readyz", IGNORED),
    ("GET /readyz/{check}", IGNORED),
    ("GET /primary", IGNORED),
    ("GET /version", IGNORED),
    ("GET /metrics", IGNORED),
    ("GET /debug/vars", IGNORED),
    ("GET /openapi.json", IGNORED),
];
const GATEWAY: &str = "POST /v3/{method}";

const BUDGET_MIB: u64 = 256;
/// Just below the default limits on a message, and on most bodies of JSON.
const MESSAGE_BYTES: usize = 2_090_000;
const JSON_BYTES: usize = 3_600_000;
/// A caller without credentials sends only so much of its body, so it gets only a refusal that does not wait for the rest.
const BEGINNING_BYTES: usize = 160 * 1024;
const ERROR_BYTES_MAX: usize = 8 * 1024;

#[derive(Clone, Copy, PartialEq)]
enum Expected {
    Refusal,
    /// The request may be valid.
    ShortResponse,
    AnyResponse,
}

struct Probe {
    /// `METHOD PATH`.
    route: String,
    is_grpc: bool,
    body: Bytes,
    expected: Expected,
}

#[test]
fn each_route_has_a_row() {
    let document = include_str!("../../../kvorum-http/src/rest/openapi.json");
    let document: serde_json::Value = serde_json::from_str(document).unwrap();
    let mut served = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let methods = item
            .as_object()
            .unwrap()
            .keys()
            .filter(|key| *key != "parameters");
        served.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let rows = ROUTES.iter().map(|(route, _)| *route).chain([GATEWAY]);
    let rows: BTreeSet<String> = rows.map(str::to_owned).collect();
    let differing: Vec<_> = served.symmetric_difference(&rows).collect();
    assert!(differing.is_empty(), "add {differing:?} to ROUTES, or remove it");
}

#[tokio::test]
async fn no_body_takes_much_memory_or_comes_back_in_its_error() {
    let (cluster, token) = member_with_users().await;
    let member = &cluster.members[0];
    let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
    let of_routes = ROUTES
        .iter()
        .flat_map(|(route, patterns)| probes_of_route(route, patterns));
    let of_methods = METHODS.iter().flat_map(|row| probes_of_method(row, &pool));

    let (at_start, mut count) = (peak_mib(member), 0);
    for probe in of_routes.chain(of_methods) {
        for token in [None, Some(&*token)] {
            probe.check(member, token).await;
        }
        let peak = peak_mib(member);
        assert!(
            peak < at_start + BUDGET_MIB / 2,
            "{}: from {at_start} to {peak} MiB",
            probe.route
        );
        count += 1;
    }
    println!(
        "{count} bodies raised the peak from {at_start} to {} MiB",
        peak_mib(member)
    );
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn many_expanding_bodies_at_once_stay_within_the_limit_of_a_container() {
    let (cluster, token) = member_with_users().await;
    let member = &cluster.members[0];
    let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
    let txn = METHODS.iter().find(|row| row.name == "Txn").unwrap();
    let of_routes = ROUTES
        .iter()
        .flat_map(|(route, patterns)| probes_of_route(route, patterns));
    let probes: Vec<_> = of_routes.chain(probes_of_method(txn, &pool)).collect();

    // The valid transaction with the most elements for its size: 99 that contain 128 empty ones each.
    let branches = |operation: &[u8]| [field(2, operation), field(3, operation)].concat();
    let nested = field(4, &branches(&field(4, &[])).repeat(64));
    let valid = Probe {
        route: format!("POST /{}", txn.full_name()),
        is_grpc: true,
        body: framed(&[field(2, &nested).repeat(63), field(3, &nested).repeat(36)].concat()),
        expected: Expected::AnyResponse,
    };

    let refused = probes.iter().flat_map(|probe| [probe; 4]);
    let all = refused.chain([&valid; 300]);
    join_all(all.flat_map(|probe| [None, Some(&*token)].map(|token| probe.check(member, token)))).await;
    let peak = peak_mib(member);
    println!("peak of {peak} MiB");
    assert!(peak <= 2 * BUDGET_MIB, "peak of {peak} MiB");
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn unfinished_messages_of_streams_count_until_they_are_refused() {
    const CONNECTIONS: usize = 900;
    /// So many requests of a connection are always admitted.
    const STREAMS: usize = 4;
    let object = Bytes::from(format!("{{\"\":\"{}", "a".repeat(120_000)));
    let message = framed(&field(1, &field(1, &[b'a'; 65_000]))).slice(..65_000);
    for (path, kind, beginning) in [
        ("/v3/watch", "application/json", &object),
        ("/etcdserverpb.Watch/Watch", "application/grpc", &message),
    ] {
        let (cluster, _) = member_with_users().await;
        let (member, mut open) = (&cluster.members[0], Vec::new());
        for _ in 0..CONNECTIONS {
            let mut sender = connect(&member.client).await;
            for _ in 0..STREAMS {
                let frames: Frames = Box::pin(data(beginning.clone()).chain(stream::pending()));
                let request = hyper::Request::post(format!("http://{}{path}", member.client));
                let request = request.header("content-type", kind).body(StreamBody::new(frames));
                open.push(tokio::spawn(sender.send_request(request.unwrap())));
            }
        }
        check_refusals_and_peak(member, path).await;
    }

    let (cluster, _) = member_with_users().await;
    let (member, mut open) = (&cluster.members[0], Vec::new());
    for _ in 0..CONNECTIONS {
        let stream = TcpStream::connect(&member.client).await.unwrap();
        let opened = tokio_tungstenite::client_async("ws://localhost/v3/watch", stream).await;
        let mut socket = opened.unwrap().0.into_inner();
        // A first fragment, and most of the next one. The mask is zero.
        let frame = |kind: u8| {
            [
                &[kind, 0xff][..],
                &(object.len() as u64).to_be_bytes(),
                &[0; 4],
                &object,
            ]
            .concat()
        };
        // The member may refuse them before they are written.
        let _ = socket
            .write_all(&[&frame(1), &frame(0)[..object.len()]].concat())
            .await;
        open.push(socket);
    }
    check_refusals_and_peak(member, "websockets").await;
}

async fn check_refusals_and_peak(member: &Member, name: &str) {
    eventually(&format!("{name}: a stream is refused"), PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
        (!page.contains("kvorum_requests_refused_total 0\n")).then_some(())
    })
    .await;
    let peak = peak_mib(member);
    println!("{name}: peak of {peak} MiB");
    assert!(peak <= 2 * BUDGET_MIB, "{name}: peak of {peak} MiB");
}

/// A member with authentication, and the token of its administrator.
async fn member_with_users() -> (Cluster, String) {
    let cluster = Cluster::start(1, &[&format!("--memory-budget={BUDGET_MIB}MiB")]).await;
    let address = &cluster.members[0].client;
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        run(&Vec::from_iter(
            command.split(' ').chain(["--endpoints", address]),
        ))
        .await;
    }
    let login = br#"{"user":"root","password":"secret"}"#;
    let (_, login) = request("POST", address, "/v1/login", login).await.unwrap();
    let login: serde_json::Value = serde_json::from_str(&login).unwrap();
    (cluster, login["token"].as_str().unwrap().to_owned())
}

fn peak_mib(member: &Member) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    peak.unwrap()
        .trim()
        .trim_end_matches(" kB")
        .parse::<u64>()
        .unwrap()
        / 1024
}

fn probes_of_route(route: &str, patterns: &[Pattern]) -> Vec<Probe> {
    let bytes = match route {
        "POST /v1/txn" | "POST /batch" => JSON_BYTES,
        _ => MESSAGE_BYTES,
    };
    let (patterns, expected) = match patterns {
        [] => (BYTES, Expected::AnyResponse),
        _ => (patterns, Expected::Refusal),
    };
    let probe = |[before, repeated, after]: &Pattern| Probe {
        route: route.replace(['{', '}'], ""),
        is_grpc: false,
        body: [*before, &repeated.repeat(bytes / repeated.len()), *after]
            .concat()
            .into(),
        expected,
    };
    patterns.iter().map(probe).collect()
}

/// Fills each list and each text of the request. A method without either gets a body above the limit.
fn probes_of_method(row: &MethodInfo, pool: &DescriptorPool) -> Vec<Probe> {
    let service = pool.get_service_by_name(row.service).unwrap();
    let method = service
        .methods()
        .find(|method| method.name() == row.name)
        .unwrap();
    let mut bodies: Vec<_> = expanding(&method.input(), 0)
        .iter()
        .map(|path| filled(path))
        .collect();
    if bodies.is_empty() {
        let json = format!("{{\"\":\"{}", QUOTED.repeat(2 * JSON_BYTES));
        bodies.push((vec![0; 2 * MESSAGE_BYTES], json, Expected::Refusal));
    }

    let mut probes = Vec::new();
    for (message, json, expected) in bodies {
        let json = Bytes::from(json);
        let of_gateway = row
            .gateway
            .iter()
            .map(|path| (format!("v3/{path}"), false, json.clone()));
        for (path, is_grpc, body) in of_gateway.chain([(row.full_name(), true, framed(&message))]) {
            let route = format!("POST /{path}");
            probes.push(Probe {
                route,
                is_grpc,
                body,
                expected,
            });
        }
    }
    probes
}

/// The paths to the lists and texts of a message. They lead as deep as the lists of a nested transaction.
fn expanding(message: &MessageDescriptor, depth: usize) -> Vec<Vec<FieldDescriptor>> {
    let mut paths = Vec::new();
    for field in message.fields() {
        assert!(!field.is_map(), "nothing limits the map {}", field.full_name());
        if let Kind::Message(inner) = field.kind()
            && depth < 2
        {
            let within = expanding(&inner, depth + 1).into_iter();
            paths.extend(within.map(|path| [vec![field.clone()], path].concat()));
        }
        if field.is_list() || field.kind() == Kind::String {
            paths.push(vec![field]);
        }
    }
    paths
}

/// A request in protobuf and in JSON that consists of the last field of `path`.
fn filled(path: &[FieldDescriptor]) -> (Vec<u8>, String, Expected) {
    let (last, outer) = path.split_last().unwrap();
    let list = |element: &str| {
        format!(
            "[{}{element}]",
            format!("{element},").repeat(JSON_BYTES / (element.len() + 1))
        )
    };
    let empty = field(last.number(), &[]);
    let (mut message, content, expected) = match last.kind() {
        Kind::String if !last.is_list() => {
            let text = QUOTED.repeat(MESSAGE_BYTES);
            (
                field(last.number(), text.as_bytes()),
                format!("\"{text}\""),
                Expected::ShortResponse,
            )
        }
        Kind::String | Kind::Bytes => (
            empty.repeat(MESSAGE_BYTES / empty.len()),
            list("\"\""),
            Expected::Refusal,
        ),
        Kind::Message(_) => (
            empty.repeat(MESSAGE_BYTES / empty.len()),
            list("{}"),
            Expected::Refusal,
        ),
        _ => (
            field(last.number(), &vec![0; MESSAGE_BYTES]),
            list("0"),
            Expected::Refusal,
        ),
    };
    let mut json = format!("{{\"{}\":{content}}}", last.name());
    for around in outer.iter().rev() {
        message = field(around.number(), &message);
        let (open, close) = if around.is_list() { ("[", "]") } else { ("", "") };
        json = format!("{{\"{}\":{open}{json}{close}}}", around.name());
    }
    (message, json, expected)
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(content.len() as u64, &mut field);
    field.extend_from_slice(content);
    field
}

fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message]
        .concat()
        .into()
}

type Frames = Pin<Box<dyn Stream<Item = Result<Frame<Bytes>, Infallible>> + Send>>;

fn data(bytes: Bytes) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    stream::iter([Ok(Frame::data(bytes))])
}

async fn connect(address: &str) -> SendRequest<StreamBody<Frames>> {
    let socket = TcpStream::connect(address).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(socket))
        .await
        .unwrap();
    tokio::spawn(connection);
    sender
}

impl Probe {
    async fn check(&self, member: &Member, token: Option<&str>) {
        let beginning = String::from_utf8_lossy(&self.body[..60]);
        let name = format!("{} with the token {token:?} and {beginning:?}", self.route);
        let response = timeout(PATIENCE, self.send(&member.client, token)).await;
        let (is_refused, bytes) = response.unwrap_or_else(|_| panic!("{name}: no response"));
        assert!(
            is_refused || self.expected != Expected::Refusal,
            "{name}: accepted"
        );
        let may_be_long = self.expected == Expected::AnyResponse && !is_refused;
        assert!(
            may_be_long || bytes <= ERROR_BYTES_MAX,
            "{name}: {bytes} bytes came back"
        );
    }

    /// Returns whether the request is refused, and the size of the response.
    async fn send(&self, address: &str, token: Option<&str>) -> (bool, usize) {
        let mut sender = connect(address).await;
        let (method, path) = self.route.split_once(' ').unwrap();
        let kind = if self.is_grpc {
            "application/grpc"
        } else {
            "application/json"
        };
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(format!("http://{address}{path}"))
            .header("content-type", kind)
            .header("content-length", self.body.len());
        let frames: Frames = match token {
            Some(token) => {
                request = request.header("authorization", token);
                Box::pin(data(self.body.clone()))
            }
            None => {
                let beginning = self.body.slice(..BEGINNING_BYTES.min(self.body.len() - 1));
                Box::pin(data(beginning).chain(stream::pending()))
            }
        };

        let response = sender.send_request(request.body(StreamBody::new(frames)).unwrap());
        let (mut head, body) = response.await.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        head.headers.extend(body.trailers().cloned().unwrap_or_default());
        let has_grpc_error = head.headers.get("grpc-status").is_some_and(|code| code != "0");
        let bytes = head.headers.values().map(|value| value.len()).sum::<usize>() + body.to_bytes().len();
        (has_grpc_error || !head.status.is_success(), bytes)
    }
}
