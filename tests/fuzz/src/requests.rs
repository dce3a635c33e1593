//! Requests of clients: gRPC's frames and metadata, the gateway's JSON, REST, and JSON Web Tokens.
//!
//! An input is a request in text form: `METHOD PATH`, header lines, an empty line, and the body. It is sent over HTTP/2
//! to all services of a member on loopback, with the audit log enabled. The replica behind them refuses each write, so
//! no input changes what a later one does.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvorum_api::audit::Audit;
use kvorum_api::auth::jwt::Jwt;
use kvorum_api::methods::request_limits::Lists;
use kvorum_options::{AuditOptions, JwtOptions, SignMethod};
use kvorum_proto::etcdserverpb::{RequestOp, TxnRequest, request_op};
use kvorum_replica::{AdminError, WriteFailure};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::replica::{Server, Setting, Trouble};
use crate::{Target, in_file, split, texts};

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "grpc",
        examples: grpc_examples,
        check: request,
        rounds: 1000,
    },
    Target {
        name: "txn-elements",
        examples: || vec![filled(txn_descriptor(), 6).encode_to_vec()],
        check: txn_elements,
        rounds: 1000,
    },
    Target {
        name: "gateway",
        examples: gateway_examples,
        check: request,
        rounds: 600,
    },
    Target {
        name: "rest",
        examples: rest_examples,
        check: request,
        rounds: 600,
    },
    Target {
        name: "jwt",
        examples: jwt_examples,
        check: jwt,
        rounds: 150,
    },
];

const SECRET: &[u8] = b"the secret of the fuzz targets' tokens";
/// Time limit for a response.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long a stream without an end is read.
const STREAM_TIME: Duration = Duration::from_millis(5);

type Body = StreamBody<tokio_stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

struct Member {
    connection: Option<SendRequest<Body>>,
    runtime: Runtime,
    server: Server,
    _audit: tempfile::TempDir,
}

thread_local! {
    static OPEN: RefCell<Member> = RefCell::new(Member::start(&[]));
    static WITH_USERS: RefCell<Member> = RefCell::new(Member::start(&[
        "POST /v3/auth/user/add\n\n{\"name\":\"root\",\"password\":\"p\"}",
        "POST /v3/auth/user/grant\n\n{\"user\":\"root\",\"role\":\"root\"}",
        "POST /v3/auth/enable\n\n{}",
    ]));
}

impl Member {
    /// Starts a member and applies the requests in `setup`.
    fn start(setup: &[&str]) -> Member {
        let dir = tempfile::tempdir().unwrap();
        let audit = AuditOptions {
            output: Some(dir.path().join("audit").to_str().unwrap().parse().unwrap()),
            reads: true,
            files_max: 1,
            ..AuditOptions::default()
        };
        let jwt = in_file(SECRET, |path| {
            Jwt::open(&JwtOptions {
                private_key: Some(path.to_owned()),
                ..JwtOptions::new(SignMethod::Hs256)
            })
        });
        let mut setting = Setting {
            workers: 1,
            request_timeout: PATIENCE / 2,
            audit: Audit::start(&audit, "fuzz").unwrap(),
            jwt: Some(jwt.unwrap()),
            ..Setting::default()
        };
        setting.compat.cors = vec!["http://page".to_owned()];
        setting.compat.open_join = true;
        let mut member = Member {
            connection: None,
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap(),
            server: Server::with(setting),
            _audit: dir,
        };
        for request in ["POST /kv\n\n{\"key\":\"a\",\"value\":\"1\"}"]
            .iter()
            .chain(setup)
        {
            assert!(member.send(request.as_bytes()), "{request}");
        }
        member.server.set(|behaviour| {
            behaviour.writes = Some(Trouble::Failure(WriteFailure::Overloaded));
            // After most other errors, a join is retried until its deadline.
            behaviour.admin = Some(AdminError::AddressInUse);
        });
        member
    }

    /// Sends a request and reads the response. Returns whether the member accepted its form and its credentials.
    fn send(&mut self, input: &[u8]) -> bool {
        let Some(request) = request_of(input) else {
            return false;
        };
        let path = request.uri().path().to_lowercase();
        let is_endless = path.contains("watch") || path.contains("observe");
        let (connection, address) = (&mut self.connection, self.server.address);
        let accepted = self.runtime.block_on(async {
            let sender = match connection {
                Some(sender) if !sender.is_closed() => sender,
                _ => {
                    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
                    stream.set_nodelay(true).unwrap();
                    let (sender, driver) = handshake(TokioExecutor::new(), TokioIo::new(stream))
                        .await
                        .unwrap();
                    tokio::spawn(driver);
                    connection.insert(sender)
                }
            };
            let exchange = async {
                // The HTTP library resets a stream that violates the protocol.
                let (head, body) = sender.send_request(request).await.ok()?.into_parts();
                body.collect().await.ok()?;
                // INVALID_ARGUMENT, UNIMPLEMENTED and INTERNAL, which gRPC uses for a broken frame.
                let is_malformed = |code: &HeaderValue| [&b"3"[..], b"12", b"13"].contains(&code.as_bytes());
                let is_refused = (400..409).contains(&head.status.as_u16());
                Some(!is_refused && !head.headers.get("grpc-status").is_some_and(is_malformed))
            };
            let answer = timeout(if is_endless { STREAM_TIME } else { PATIENCE }, exchange).await;
            assert!(answer.is_ok() || is_endless, "the request got no response");
            answer.unwrap_or(Some(true)) == Some(true)
        });
        // Otherwise this list grows with each administrative request.
        self.server.behaviour.lock().unwrap().asked.clear();
        accepted
    }
}

/// `None` if HTTP cannot carry the request.
fn request_of(input: &[u8]) -> Option<Request<Body>> {
    let (head, body) = split(input, b"\n\n");
    let mut lines = head.split(|byte| *byte == b'\n');
    let (method, path) = split(lines.next()?, b" ");
    let uri = [b"http://127.0.0.1/", path.strip_prefix(b"/")?].concat();
    let mut request = Request::builder().method(method).uri(&uri[..]);
    for line in lines {
        let (name, value) = split(line, b": ");
        let name = HeaderName::from_bytes(name).ok()?;
        // The client's HTTP library acts on this header itself.
        if name != http::header::CONTENT_LENGTH {
            request = request.header(name, value);
        }
    }
    // Some bodies arrive in pieces, which end anywhere in a frame's prefix or a JSON token.
    let pieces = [1, 1, 2, 9][input.len() % 4];
    let pieces = body.chunks(body.len().div_ceil(pieces).max(1));
    let frames: Vec<_> = pieces
        .map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece))))
        .collect();
    request.body(StreamBody::new(tokio_stream::iter(frames))).ok()
}

fn request(input: &[u8]) -> bool {
    OPEN.with_borrow_mut(|member| member.send(input))
}

/// A message with all fields set, down to `depth` levels.
fn filled(descriptor: MessageDescriptor, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|field| !field.is_map()) {
        let value = match field.kind() {
            Kind::Message(inner) if depth > 0 => Value::Message(filled(inner, depth - 1)),
            Kind::Bytes => Value::Bytes(Bytes::from_static(b"a")),
            Kind::String if field.name().contains("URL") => Value::String("http://127.0.0.1:1".to_owned()),
            Kind::String => Value::String("127.0.0.1:1".to_owned()),
            Kind::Int64 => Value::I64(1),
            Kind::Uint64 => Value::U64(9),
            Kind::Enum(_) => Value::EnumNumber(1),
            _ => continue,
        };
        message.set_field(
            &field,
            if field.is_list() {
                Value::List(vec![value])
            } else {
                value
            },
        );
    }
    message
}

/// One request for each method in `proto/`.
fn grpc_examples() -> Vec<Vec<u8>> {
    let metadata = [
        "",
        "grpc-timeout: 10S\nhasleader: true\nclient-api-version: 3.6\n",
        "kvorum-session: 1-2\nkvorum-consistency: local\ngrpc-encoding: identity\n",
    ];
    let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
    let mut examples = Vec::new();
    for service in pool.services() {
        for (method, metadata) in service.methods().zip(metadata.iter().cycle()) {
            let (service, name) = (service.full_name(), method.name());
            let head = format!("POST /{service}/{name}\ncontent-type: application/grpc\n{metadata}\n");
            let message = filled(method.input(), 2).encode_to_vec();
            let length = (message.len() as u32).to_be_bytes();
            examples.push([head.as_bytes(), &[0], &length, &message].concat());
        }
    }
    examples
}

fn txn_descriptor() -> MessageDescriptor {
    let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
    pool.get_message_by_name("etcdserverpb.TxnRequest").unwrap()
}

/// The count before the decoding is never below what the decoder builds.
fn txn_elements(input: &[u8]) -> bool {
    fn elements(txn: &TxnRequest) -> usize {
        let of_operation = |operation: &RequestOp| match &operation.request {
            Some(request_op::Request::RequestTxn(nested)) => 1 + elements(nested),
            _ => 1,
        };
        txn.compare.len()
            + txn
                .success
                .iter()
                .chain(&txn.failure)
                .map(of_operation)
                .sum::<usize>()
    }
    let (Ok(counted), Ok(txn)) = (Lists::OfTxn.count(input, usize::MAX), TxnRequest::decode(input)) else {
        return false;
    };
    assert!(counted >= elements(&txn));
    true
}

fn gateway_examples() -> Vec<Vec<u8>> {
    [
        ("kv/range", r#"{"key":"YQ==","range_end":"AA==","limit":"5","sortOrder":"DESCEND","keys_only":true}"#),
        ("kv/put", r#"{"key":"YQ==","value":"\u0059g==","lease":7,"prev_kv":true,"unknown":[{"a":null},1e3]}"#),
        ("kv/deleterange", r#"{"key":"YQ==","prevKv":true}"#),
        (
            "kv/txn",
            r#"{"compare":[{"key":"YQ==","target":"MOD","result":1,"mod_revision":"1"}],
                "success":[{"request_range":{"key":"YQ=="}}],"failure":[{"requestTxn":{"success":[]}}]}"#,
        ),
        ("kv/compaction", r#"{"revision":"1","physical":true}"#),
        ("watch", r#"{"create_request":{"key":"YQ==","start_revision":1,"filters":["NOPUT"]}} {"cancel_request":{}}"#),
        ("lease/keepalive", "{\"ID\":\"7\",\"x\":\"}\\\"{\"}\n{\"ID\":8}"),
        ("lease/grant", r#"{"TTL":"10"}"#),
        ("lease/timetolive", r#"{"ID":"7","keys":true}"#),
        ("cluster/member/add", r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#),
        ("maintenance/hashkv", r#"{"revision":2}"#),
        ("auth/authenticate", r#"{"name":"root","password":"p"}"#),
        ("auth/role/grant", r#"{"name":"r","perm":{"permType":"READWRITE","key":"YQ=="}}"#),
        ("lock/lock", r#"{"name":"YQ==","lease":"7"}"#),
    ]
    .iter()
    .zip(["/v3/", "/v3/", "/v3beta/"].iter().cycle())
    .map(|((path, body), prefix)| format!("POST {prefix}{path}\ngrpc-metadata-hasleader: true\n\n{body}").into_bytes())
    .collect()
}

fn rest_examples() -> Vec<Vec<u8>> {
    texts(&[
        "GET /kv/%61?consistency=local\nkvorum-consistency: local",
        "GET /key/a\norigin: http://page\nhost: [::1]:80",
        "DELETE /kv/a%2Fb%c3%a9\nkvorum-session: 3-4",
        "POST /kv\ncontent-type: application/json\n\n{\"key\":\"a\",\"value\":\"\\ud83d\\ude00\"}",
        "POST /key\n\n{\"b\":\"1\",\"c\":\"2\"}",
        "POST /batch\n\n{\"operations\":[{\"type\":\"SET\",\"key\":\"a\",\"value\":\"1\"},{\"type\":\"DELETE\",\"key\":\"b\"}]}",
        "POST /register-follower\n\n{\"follower_id\":\"n2\",\"follower_addr\":\"127.0.0.1:1\",\"incarnation\":\"0123456789abcdef0123456789abcdef\"}",
        "OPTIONS /kv\norigin: http://page\naccess-control-request-method: POST\naccess-control-request-headers: a, b",
        "GET /health?exclude=NOSPACE&serializable=true",
        "GET /readyz/linearizable_read?verbose&exclude=a",
        "GET /v3/watch\nupgrade: websocket\nsec-websocket-key: YQ==\nsec-websocket-protocol: Bearer, a",
        "GET /console/app.js\nif-none-match: \"a\"",
        "GET /status",
        "GET /v1/keys/%61?revision=2\nif-none-match: W/\"1-gzip\", \"3\"",
        "GET /v1/keys?prefix=a&limit=1&page=2-0-1-3-0.YQ",
        "GET /v1/keys?prefix=a&delimiter=%2F&after=a/%ff&keys_only=true",
        "POST /v1/txn\n\n{\"if\":[{\"key\":\"a\",\"value\":\"\"},{\"key\":\"b\",\"exists\":true}],\"then\":[{\"get\":{\"key\":\"a\"}}]}",
        "PUT /v1/keys?key=a+%ff&ttl=1m30s\nif-match: \"2\"\n\nvalue",
        "POST /v1/txn\n\n{\"if\":[{\"key\":\"a\",\"exists\":true}],\"then\":[{\"put\":{\"key_b64\":\"/w==\",\"value\":\"\",\"lease\":\"1f\"}}]}",
        "PUT /v1/keys/a?ttl=1m\nidempotency-key: \"k\"\nif-none-match: *\n\nvalue",
        "GET /v1/watch?prefix=a\nlast-event-id: 2-0-1-3-0",
        "POST /v1/locks/a?lease=1f&wait=10ms",
    ])
}

/// An input is the header and the claims of a token, on two lines. The member's auth revision is 3.
fn jwt_examples() -> Vec<Vec<u8>> {
    texts(&[
        "{\"alg\":\"HS256\",\"typ\":\"JWT\"}\n{\"username\":\"root\",\"revision\":3,\"exp\":99999999999}",
        "{\"alg\":\"HS256\",\"kid\":[1,{}]}\n{\"username\":\"r\\u006fot\",\"revision\":0.3e1,\"nbf\":1.5}",
    ])
}

/// Sends the input with a valid signature, with a wrong one, and as it is. Only the first may be accepted.
fn jwt(input: &[u8]) -> bool {
    let (header, claims) = split(input, b"\n");
    let text = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signed = |secret| {
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), text.as_bytes());
        format!("{text}.{}", BASE64.encode(signature))
    };
    let permits = |token: &[u8]| {
        let request = [
            b"POST /v3/kv/range\nauthorization: ",
            token,
            b"\n\n{\"key\":\"YQ==\"}",
        ]
        .concat();
        WITH_USERS.with_borrow_mut(|member| member.send(&request))
    };
    assert!(
        !permits(signed(b"another secret").as_bytes()),
        "a wrong signature is accepted"
    );
    assert!(!permits(header), "an unsigned token is accepted");
    permits(signed(SECRET).as_bytes())
}
