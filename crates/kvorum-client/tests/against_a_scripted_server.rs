//! The client's promises, against a server that answers as told and remembers what it was asked.

#![allow(clippy::disallowed_methods, reason = "tests use sockets")]
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kvorum_client::proto::{election, etcd, mvcc, v1};
use kvorum_client::{Client, Error, ErrorKind, Options, Update, WatchItem, WatchOptions, prefix_range};
use kvorum_proto::{Outcome, Reason};
use prost::Message;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::Grpc;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// What the server was asked, and what it is to answer.
#[derive(Default)]
struct Script {
    /// Failures of the next puts; none left: success.
    puts: VecDeque<Status>,
    /// `kvorum-session` and key of each put that arrived.
    seen: Vec<(Option<String>, String)>,
    /// Sequences under way, for each session, and the widest distance from the oldest to the newest.
    under_way: BTreeMap<u64, BTreeSet<u64>>,
    widest: u64,
    /// How long each put and each compaction takes.
    delay: Duration,
    sessions: u64,
    /// What registrations are refused with.
    no_sessions: Option<Status>,
    /// If there is one, each registration takes a permit from it.
    gate: Option<Arc<Semaphore>>,
    /// Answers of the next watch streams, each of which then ends.
    watches: VecDeque<Vec<etcd::WatchResponse>>,
    watch_starts: Vec<i64>,
    /// Answers of the next exports.
    exports: VecDeque<Vec<v1::ExportResponse>>,
    export_requests: Vec<v1::ExportRequest>,
    /// Answers of the next observers' streams, each of which then ends.
    leaders: VecDeque<Vec<election::LeaderResponse>>,
    /// Answers of the next ranges.
    ranges: VecDeque<Result<etcd::RangeResponse, Status>>,
    range_requests: Vec<etcd::RangeRequest>,
    /// Notified of each put and each registration that arrives.
    arrived: Arc<Notify>,
}

#[derive(Clone, Default)]
struct Server(Arc<Mutex<Script>>);

impl Server {
    async fn start(script: Script) -> (Self, String) {
        let server = Server(Arc::new(Mutex::new(script)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let incoming = TcpListenerStream::new(listener);
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(server.clone(), incoming));
        (server, address)
    }

    fn script(&self) -> std::sync::MutexGuard<'_, Script> {
        self.0.lock().unwrap()
    }
}

fn header(revision: i64) -> Option<etcd::ResponseHeader> {
    Some(etcd::ResponseHeader {
        revision,
        ..Default::default()
    })
}

fn no<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("not in this test"))
}

// The gRPC methods.
impl Server {
    async fn put(self, request: Request<etcd::PutRequest>) -> Result<Response<etcd::PutResponse>, Status> {
        let session = request
            .metadata()
            .get("kvorum-session")
            .map(|v| v.to_str().unwrap().to_owned());
        let key = String::from_utf8(request.into_inner().key.to_vec()).unwrap();
        let name = session.as_deref().and_then(|s| s.split_once('-'));
        let name: Option<(u64, u64)> = name.map(|(id, seq)| (id.parse().unwrap(), seq.parse().unwrap()));
        let (failure, delay) = {
            let mut script = self.script();
            script.seen.push((session, key));
            script.arrived.notify_one();
            if let Some((id, seq)) = name {
                let under_way = script.under_way.entry(id).or_default();
                under_way.insert(seq);
                let width = under_way.last().unwrap() - under_way.first().unwrap();
                script.widest = script.widest.max(width);
            }
            (script.puts.pop_front(), script.delay)
        };
        tokio::time::sleep(delay).await;
        if let Some((id, seq)) = name {
            self.script().under_way.get_mut(&id).unwrap().remove(&seq);
        }
        match failure {
            Some(status) => Err(status),
            None => Ok(Response::new(etcd::PutResponse {
                header: header(7),
                prev_kv: None,
            })),
        }
    }

    async fn range(
        self,
        request: Request<etcd::RangeRequest>,
    ) -> Result<Response<etcd::RangeResponse>, Status> {
        let delay = self.script().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let mut script = self.script();
        script.range_requests.push(request.into_inner());
        script
            .ranges
            .pop_front()
            .map_or_else(no, |answer| answer.map(Response::new))
    }

    async fn compact(
        self,
        _: Request<etcd::CompactionRequest>,
    ) -> Result<Response<etcd::CompactionResponse>, Status> {
        let delay = self.script().delay;
        tokio::time::sleep(delay).await;
        Ok(Response::new(etcd::CompactionResponse { header: header(7) }))
    }

    async fn watch(
        self,
        request: Request<Streaming<etcd::WatchRequest>>,
    ) -> Result<Response<Answers<etcd::WatchResponse>>, Status> {
        let first = request.into_inner().next().await.unwrap()?;
        let Some(etcd::watch_request::RequestUnion::CreateRequest(create)) = first.request_union else {
            return Err(Status::invalid_argument("the first request creates"));
        };
        let mut script = self.script();
        script.watch_starts.push(create.start_revision);
        match script.watches.pop_front() {
            Some(answers) => Ok(Response::new(Box::pin(tokio_stream::iter(
                answers.into_iter().map(Ok),
            )))),
            None => Ok(Response::new(Box::pin(tokio_stream::pending()))),
        }
    }

    async fn observe(
        self,
        _: Request<election::LeaderRequest>,
    ) -> Result<Response<Answers<election::LeaderResponse>>, Status> {
        match self.script().leaders.pop_front() {
            Some(answers) => Ok(Response::new(Box::pin(tokio_stream::iter(
                answers.into_iter().map(Ok),
            )))),
            None => Ok(Response::new(Box::pin(tokio_stream::pending()))),
        }
    }

    async fn register_session(
        self,
        _: Request<v1::RegisterSessionRequest>,
    ) -> Result<Response<v1::RegisterSessionResponse>, Status> {
        let gate = {
            let script = self.script();
            script.arrived.notify_one();
            script.gate.clone()
        };
        if let Some(gate) = gate {
            gate.acquire().await.unwrap().forget();
        }
        let mut script = self.script();
        if let Some(status) = &script.no_sessions {
            return Err(status.clone());
        }
        script.sessions += 1;
        Ok(Response::new(v1::RegisterSessionResponse {
            session_id: script.sessions,
        }))
    }

    async fn export(
        self,
        request: Request<v1::ExportRequest>,
    ) -> Result<Response<Answers<v1::ExportResponse>>, Status> {
        let mut script = self.script();
        script.export_requests.push(request.into_inner());
        let answers = script.exports.pop_front().unwrap();
        Ok(Response::new(Box::pin(tokio_stream::iter(
            answers.into_iter().map(Ok),
        ))))
    }

    async fn unimplemented(self, _: Request<()>) -> Result<Response<()>, Status> {
        no()
    }
}

type Call = http::Request<Body>;
type Reply = BoxFuture<http::Response<Body>, Infallible>;

impl Service<Call> for Server {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Reply;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: Call) -> Reply {
        let server = self.clone();
        match call.uri().path() {
            "/etcdserverpb.KV/Put" => Method(server, Server::put).unary(call),
            "/etcdserverpb.KV/Range" => Method(server, Server::range).unary(call),
            "/etcdserverpb.KV/Compact" => Method(server, Server::compact).unary(call),
            "/etcdserverpb.Watch/Watch" => Method(server, Server::watch).bidirectional(call),
            "/v3electionpb.Election/Observe" => Method(server, Server::observe).stream(call),
            "/kvorum.v1.Kvorum/RegisterSession" => Method(server, Server::register_session).unary(call),
            "/kvorum.v1.Kvorum/Export" => Method(server, Server::export).stream(call),
            _ => Method(server, Server::unimplemented).unary(call),
        }
    }
}

/// A method of the server, in the form that tonic calls.
struct Method<Q, F>(Server, fn(Server, Request<Q>) -> F);

impl<Q, A, F: Future<Output = Result<Response<A>, Status>>> Service<Request<Q>> for Method<Q, F> {
    type Response = Response<A>;
    type Error = Status;
    type Future = F;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> F {
        (self.1)(self.0.clone(), request)
    }
}

impl<Q: Message + Default + 'static, F: Send + 'static> Method<Q, F> {
    fn unary<A: Message + 'static>(self, call: Call) -> Reply
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        Box::pin(async move { Ok(Grpc::new(ProstCodec::<A, Q>::default()).unary(self, call).await) })
    }

    fn stream<A: Message + 'static, S>(self, call: Call) -> Reply
    where
        F: Future<Output = Result<Response<S>, Status>>,
        S: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        Box::pin(async move {
            Ok(Grpc::new(ProstCodec::<A, Q>::default())
                .server_streaming(self, call)
                .await)
        })
    }
}

impl<Q: Message + Default + 'static, F: Send + 'static> Method<Streaming<Q>, F> {
    fn bidirectional<A: Message + 'static, S>(self, call: Call) -> Reply
    where
        F: Future<Output = Result<Response<S>, Status>>,
        S: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        Box::pin(async move {
            Ok(Grpc::new(ProstCodec::<A, Q>::default())
                .streaming(self, call)
                .await)
        })
    }
}

fn client(endpoints: &[&str], timeout: Duration) -> Client {
    let endpoints = endpoints.iter().map(ToString::to_string).collect();
    Client::new(Options {
        endpoints,
        timeout,
        ..Options::default()
    })
    .unwrap()
}

const LONG: Duration = Duration::from_secs(10);
/// For calls that time out. It includes connecting and registering a session on a busy machine.
const SHORT: Duration = Duration::from_secs(2);

fn unknown() -> Status {
    Outcome::Unknown.mark(Status::unavailable("etcdserver: request timed out"))
}

fn not_applied() -> Status {
    Outcome::NotApplied.mark(Status::unavailable("etcdserver: no leader"))
}

fn expired() -> Status {
    Outcome::Unknown.mark(Status::failed_precondition(
        "kvorum: session expired; outcome unknown",
    ))
}

fn sessions(server: &Server) -> Vec<String> {
    server
        .script()
        .seen
        .iter()
        .map(|(session, _)| session.clone().unwrap_or_default())
        .collect()
}

#[tokio::test]
async fn a_write_of_unknown_outcome_is_sent_again_under_its_number() {
    let (server, address) = Server::start(Script {
        puts: [unknown(), unknown()].into(),
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    client.put("a", "1").await.unwrap();
    client.put("b", "2").await.unwrap();
    assert_eq!(sessions(&server), ["1-1", "1-1", "1-1", "1-2"]);
}

#[tokio::test]
async fn without_sessions_a_doubtful_write_is_sent_once_and_says_so() {
    let (server, address) = Server::start(Script {
        puts: [unknown()].into(),
        no_sessions: Some(Status::unimplemented("unknown service")),
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    assert!(client.put("a", "1").await.unwrap_err().is_unknown());
    assert_eq!(sessions(&server), [""]);
    // What certainly did not happen may be sent again.
    server.script().puts = [not_applied()].into();
    client.put("b", "1").await.unwrap();
    assert_eq!(sessions(&server).len(), 3);
}

/// The first attempt may be the very write that has taken the last space, or revoked the caller's role.
#[tokio::test]
async fn a_retry_that_is_refused_before_the_log_leaves_the_outcome_unknown() {
    let (server, address) = Server::start(Script::default()).await;
    let client = client(&[&address], LONG);
    for refusal in [
        Status::resource_exhausted("etcdserver: mvcc: database space exceeded"),
        Status::permission_denied("etcdserver: permission denied"),
    ] {
        let refusal = Outcome::NotApplied.mark(refusal);
        server.script().puts = [refusal.clone(), unknown(), refusal].into();
        assert!(!client.put("a", "1").await.unwrap_err().is_unknown());
        assert!(client.put("b", "1").await.unwrap_err().is_unknown());
    }
}

#[tokio::test]
async fn other_endpoints_take_over() {
    let refusing_once = || {
        Server::start(Script {
            puts: [not_applied()].into(),
            ..Default::default()
        })
    };
    let (first, a) = refusing_once().await;
    let (second, b) = refusing_once().await;
    let client = client(&["127.0.0.1:1", &a, &b], LONG);
    client.put("a", "1").await.unwrap();
    assert_eq!([sessions(&first), sessions(&second)].concat(), ["1-1"; 3]);
}

#[tokio::test]
async fn an_expired_session_is_renewed_unless_the_write_may_have_happened() {
    let (server, address) = Server::start(Script {
        puts: [expired()].into(),
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    client.put("a", "1").await.unwrap();
    assert_eq!(sessions(&server), ["1-1", "2-1"]);
    server.script().puts = [unknown(), expired()].into();
    let error = client.put("b", "1").await.unwrap_err();
    assert!(error.is_unknown(), "{error}");
    // The cluster does not know the session any more: the next write goes under another one.
    client.put("c", "1").await.unwrap();
    assert_eq!(sessions(&server)[2..], ["2-2", "2-2", "3-1"]);
}

#[tokio::test]
async fn the_deadline_ends_a_call_with_what_is_known() {
    let (server, address) = Server::start(Script::default()).await;
    let client = client(&[&address], SHORT);
    server.script().puts = std::iter::repeat_with(not_applied).take(1000).collect();
    match client.put("a", "1").await.unwrap_err() {
        Error::Unavailable { message } => assert!(message.contains("no leader"), "{message}"),
        other => panic!("{other:?}"),
    }
    // One attempt in doubt makes the whole call doubtful.
    server.script().puts = std::iter::once(unknown())
        .chain(std::iter::repeat_with(not_applied).take(1000))
        .collect();
    assert!(client.put("b", "1").await.unwrap_err().is_unknown());
    server.script().puts = [Status::invalid_argument("etcdserver: request is too large")].into();
    match client.put("c", "1").await.unwrap_err() {
        Error::Rejected { code, .. } => assert_eq!(code, Code::InvalidArgument),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn a_list_may_exceed_the_memory_that_a_member_has_for_answers() {
    let record = mvcc::KeyValue {
        value: vec![0; 1 << 20].into(),
        ..Default::default()
    };
    let list = etcd::RangeResponse {
        kvs: vec![record; 520],
        ..Default::default()
    };
    let (_server, address) = Server::start(Script {
        ranges: [Ok(list)].into(),
        ..Default::default()
    })
    .await;
    let client = Client::new(Options {
        endpoints: vec![address],
        timeout: 12 * LONG,
        attempt_timeout: 12 * LONG,
        ..Options::default()
    });
    let request = etcd::RangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        ..Default::default()
    };
    assert_eq!(client.unwrap().range(request).await.unwrap().kvs.len(), 520);
}

#[tokio::test]
async fn a_count_may_take_longer_than_the_first_attempt() {
    let counted = etcd::RangeResponse {
        count: 7,
        ..Default::default()
    };
    let (_server, address) = Server::start(Script {
        delay: Duration::from_millis(300),
        ranges: vec![Ok(counted); 10].into(),
        ..Default::default()
    })
    .await;
    let client = Client::new(Options {
        endpoints: vec![address],
        timeout: LONG,
        attempt_timeout: Duration::from_millis(200),
        ..Options::default()
    });
    let request = etcd::RangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        count_only: true,
        ..Default::default()
    };
    assert_eq!(client.unwrap().range(request).await.unwrap().count, 7);
}

#[tokio::test]
async fn a_physical_compaction_may_take_longer_than_an_attempt() {
    let (_server, address) = Server::start(Script {
        delay: Duration::from_secs(1),
        ..Default::default()
    })
    .await;
    let client = Client::new(Options {
        endpoints: vec![address],
        timeout: LONG,
        attempt_timeout: Duration::from_millis(500),
        ..Options::default()
    });
    client.unwrap().compact(5, true).await.unwrap();
}

/// Each write that was given up used to leave its session to the cluster for ten minutes, and the next took another one.
#[tokio::test]
async fn abandoned_writes_use_one_session() {
    let arrived = Arc::new(Notify::new());
    let (server, address) = Server::start(Script {
        delay: 100 * LONG,
        arrived: arrived.clone(),
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    for number in 0..1000 {
        let is_sent = async {
            while server.script().seen.len() <= number {
                arrived.notified().await;
            }
        };
        tokio::select! {
            put = client.put("a", "1") => panic!("{put:?}"),
            () = is_sent => {}
        }
    }
    assert_eq!(server.script().sessions, 1);
    assert_eq!(sessions(&server)[999], "1-1000");
}

/// With a server far away, every write that was given up early began a registration of its own.
#[tokio::test]
async fn a_registration_outlives_the_write_that_began_it() {
    let (arrived, gate) = (Arc::new(Notify::new()), Arc::new(Semaphore::new(0)));
    let (server, address) = Server::start(Script {
        arrived: arrived.clone(),
        gate: Some(gate.clone()),
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    tokio::select! {
        put = client.put("a", "1") => panic!("{put:?}"),
        () = arrived.notified() => {}
    }
    gate.add_permits(2);
    client.put("b", "1").await.unwrap();
    assert_eq!(sessions(&server), ["1-1"]);
    assert_eq!(gate.available_permits(), 1, "one registration");
}

#[tokio::test]
async fn a_write_that_finds_no_room_for_a_session_goes_without() {
    let full =
        Status::resource_exhausted("kvorum: too many sessions; close some or wait for idle ones to expire");
    let (server, address) = Server::start(Script {
        no_sessions: Some(Outcome::NotApplied.mark(full)),
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    client.put("a", "1").await.unwrap();
    server.script().puts = [unknown()].into();
    let error = client.put("b", "1").await.unwrap_err();
    assert!(error.is_unknown(), "{error}");
    assert_eq!(sessions(&server), ["", ""], "each was sent once");
}

#[tokio::test]
async fn many_writes_in_flight_stay_in_the_windows_of_their_sessions() {
    let delay = Duration::from_millis(20);
    let (server, address) = Server::start(Script {
        delay,
        ..Default::default()
    })
    .await;
    let client = client(&[&address], LONG);
    let writes: Vec<_> = (0..500)
        .map(|i| {
            let client = client.clone();
            tokio::spawn(async move { client.put(format!("k{i}"), "v").await })
        })
        .collect();
    for write in writes {
        write.await.unwrap().unwrap();
    }
    let script = server.script();
    assert_eq!(script.seen.len(), 500);
    assert!(script.widest < 64, "{}", script.widest);
    // The first session is full before anything is answered; later ones, on a slow machine, have room again soon.
    assert!((2..=16).contains(&script.sessions), "{}", script.sessions);
}

fn event(key: &'static str, revision: i64) -> mvcc::Event {
    let kv = mvcc::KeyValue {
        key: key.into(),
        mod_revision: revision,
        ..Default::default()
    };
    mvcc::Event {
        kv: Some(kv),
        ..Default::default()
    }
}

#[tokio::test]
async fn a_watch_resumes_after_the_last_revision_delivered() {
    let created = |revision| etcd::WatchResponse {
        header: header(revision),
        created: true,
        ..Default::default()
    };
    let events = |revision| etcd::WatchResponse {
        header: header(revision),
        events: vec![event("a", revision)],
        ..Default::default()
    };
    let progress = |revision| etcd::WatchResponse {
        header: header(revision),
        ..Default::default()
    };
    let compacted = etcd::WatchResponse {
        canceled: true,
        compact_revision: 30,
        ..Default::default()
    };
    let watches = [
        vec![created(5)],
        vec![created(9), events(7), progress(9)],
        vec![created(12), compacted],
    ];
    let (server, address) = Server::start(Script {
        watches: watches.into(),
        ..Default::default()
    })
    .await;
    let mut watcher = client(&[&address], LONG).watch(WatchOptions {
        key: "a".into(),
        ..Default::default()
    });
    let mut seen = Vec::new();
    let end = loop {
        match watcher.next().await {
            Ok(WatchItem::Created { revision }) => seen.push(format!("created {revision}")),
            Ok(WatchItem::Events(events)) => {
                seen.extend(
                    events
                        .iter()
                        .map(|event| format!("event {}", event.kv.as_ref().unwrap().mod_revision)),
                );
            }
            Ok(WatchItem::Progress { revision }) => seen.push(format!("progress {revision}")),
            Ok(WatchItem::Interrupted { .. }) => seen.push("interrupted".to_owned()),
            Err(error) => break error,
        }
    };
    assert!(matches!(end, Error::Compacted { compact_revision: 30 }), "{end}");
    let expected = [
        "created 5",
        "interrupted",
        "created 5",
        "event 7",
        "progress 9",
        "interrupted",
        "created 9",
    ];
    assert_eq!(seen, expected);
    assert_eq!(server.script().watch_starts, [0, 6, 10]);
}

/// Calls a `next` anew for each time that it is polled, as a `select!` beside a busy timer may do: what is kept in the
/// dropped future starts over for ever.
macro_rules! next_by_single_polls {
    ($stream:ident) => {
        timeout(LONG, poll_fn(|context| pin!($stream.next()).poll(context)))
            .await
            .expect("it makes progress")
    };
}

#[tokio::test]
async fn streams_go_on_where_a_dropped_next_ended() {
    let created = |revision| etcd::WatchResponse {
        header: header(revision),
        created: true,
        ..Default::default()
    };
    let events = |revision| etcd::WatchResponse {
        header: header(revision),
        events: vec![event("a", revision)],
        ..Default::default()
    };
    let leader = |revision| election::LeaderResponse {
        header: header(revision),
        kv: event("e/1", revision).kv,
    };
    let (_server, address) = Server::start(Script {
        watches: [vec![created(5), events(6)], vec![created(7), events(7)]].into(),
        exports: [vec![chunk(40, &["a"], None)], vec![chunk(40, &["b"], Some(1))]].into(),
        leaders: [vec![leader(8)], vec![leader(8), leader(9)]].into(),
        ..Default::default()
    })
    .await;

    let mut watcher = client(&[&address], LONG).watch(WatchOptions::default());
    let mut seen = Vec::new();
    while seen.len() < 2 {
        if let WatchItem::Events(events) = next_by_single_polls!(watcher).unwrap() {
            seen.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
    }
    assert_eq!(seen, [6, 7]);

    let mut export = client(&[&address], LONG).export(prefix_range(b""), 0, false);
    let mut keys = Vec::new();
    while let Some(records) = next_by_single_polls!(export).unwrap() {
        keys.extend(records.into_iter().map(|record| record.key));
    }
    assert_eq!(keys, ["a", "b"]);
    assert_eq!(export.revision(), 40);

    let mut observer = client(&[&address], LONG).observe("e");
    for revision in [8, 9] {
        let leader = next_by_single_polls!(observer).unwrap();
        assert_eq!(leader.kv.unwrap().mod_revision, revision);
    }
}

/// A program that goes on after an error used to send requests as fast as it could.
#[tokio::test]
async fn a_watcher_that_is_refused_again_and_again_pauses_longer_and_longer() {
    const ERRORS: usize = 7;
    let compacted = etcd::WatchResponse {
        canceled: true,
        compact_revision: 30,
        ..Default::default()
    };
    let created = etcd::WatchResponse {
        header: header(40),
        created: true,
        ..Default::default()
    };
    let (server, address) = Server::start(Script {
        watches: vec![vec![created, compacted]; ERRORS].into(),
        ..Default::default()
    })
    .await;
    let mut watcher = client(&[&address], LONG).watch(WatchOptions {
        start_revision: 29,
        ..Default::default()
    });
    let (started, mut errors) = (Instant::now(), 0);
    while errors < ERRORS {
        if let Err(error) = watcher.next().await {
            errors += 1;
            let text = error.to_string();
            assert!(text.contains("before revision 30"), "{text}");
            assert!(text.contains("read the present state"), "{text}");
        }
    }
    assert_eq!(server.script().watch_starts, [29; ERRORS]);
    // Half of 20 + 40 + 80 + 160 + 320 + 500 ms: no pause is shorter than its half.
    assert!(started.elapsed() >= Duration::from_millis(560));
}

/// A second call could make the export look complete.
#[tokio::test]
async fn an_export_that_lost_records_never_ends_well() {
    let exports = [vec![chunk(40, &["a"], Some(2))], vec![chunk(40, &["b"], Some(1))]];
    let (_server, address) = Server::start(Script {
        exports: exports.into(),
        ..Default::default()
    })
    .await;
    let mut export = client(&[&address], LONG).export(prefix_range(b""), 0, false);
    for _ in 0..3 {
        assert!(matches!(export.next().await, Err(Error::Protocol(_))));
    }
}

fn chunk(revision: i64, keys: &[&'static str], total: Option<u64>) -> v1::ExportResponse {
    let kvs = keys
        .iter()
        .map(|key| mvcc::KeyValue {
            key: (*key).into(),
            ..Default::default()
        })
        .collect();
    v1::ExportResponse { revision, kvs, total }
}

#[tokio::test]
async fn an_export_that_was_cut_goes_on_at_its_revision() {
    let exports = [
        vec![chunk(40, &["a", "b"], None), chunk(40, &["c"], None)],
        vec![chunk(40, &["d"], None), chunk(40, &["e"], Some(2))],
    ];
    let (server, address) = Server::start(Script {
        exports: exports.into(),
        ..Default::default()
    })
    .await;
    let mut export = client(&[&address], LONG).export(prefix_range(b""), 0, false);
    let mut keys = Vec::new();
    while let Some(records) = export.next().await.unwrap() {
        keys.extend(
            records
                .into_iter()
                .map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()),
        );
    }
    assert_eq!(keys, ["a", "b", "c", "d", "e"]);
    let script = server.script();
    assert_eq!(script.export_requests[1].key, "c\0");
    assert_eq!(script.export_requests[1].revision, 40);
}

/// `put` and `get` took `impl Into<Bytes>` in the first releases. All such calls must compile beside the borrowed ones.
#[tokio::test]
async fn put_takes_borrowed_keys_and_all_that_converts_into_bytes() {
    struct Name;
    impl From<Name> for Bytes {
        fn from(_: Name) -> Bytes {
            "k".into()
        }
    }
    impl From<&Name> for Bytes {
        fn from(_: &Name) -> Bytes {
            "k".into()
        }
    }
    impl AsRef<[u8]> for Name {
        fn as_ref(&self) -> &[u8] {
            b"not the key"
        }
    }
    async fn generic<K: Into<Bytes> + Clone>(client: &Client, key: K, value: impl Into<Bytes>) {
        client.put(key.clone(), value).await.unwrap();
        assert_eq!(client.get(key).await.unwrap_err().kind(), ErrorKind::Unsupported);
    }
    async fn reversed<K>(client: &Client, key: K)
    where
        Bytes: From<K>,
    {
        client.put(key, "v").await.unwrap();
    }
    async fn borrowed(client: &Client, text: &str, bytes: &[u8]) {
        client.put(&text, &bytes).await.unwrap();
        client.put(&bytes, &text).await.unwrap();
    }

    let (server, address) = Server::start(Script::default()).await;
    let client = client(&[&address], LONG);
    // In a task, because the futures must stay `Send`.
    let calls = tokio::spawn(async move {
        let (text, bytes) = ("k".to_owned(), b"k".to_vec());
        client.put("k", "v").await.unwrap();
        client.put(&b"k"[..], "v".as_bytes()).await.unwrap();
        client.put(text.clone(), bytes.clone()).await.unwrap();
        client.put(Bytes::from("k"), BytesMut::new()).await.unwrap();
        client
            .put(bytes.clone().into_boxed_slice(), Vec::new())
            .await
            .unwrap();
        client.put(Name, &Name).await.unwrap();
        client.put(&Name, vec![0; 3]).await.unwrap();
        generic(&client, "k", text.clone()).await;
        reversed(&client, text.clone()).await;

        client.put(&text, "v").await.unwrap();
        client.put(&bytes, &Bytes::new()).await.unwrap();
        client.put(b"k", &text).await.unwrap();
        borrowed(&client, &text, &bytes).await;
        assert_eq!(
            client.get(&text).await.unwrap_err().kind(),
            ErrorKind::Unsupported
        );
    });
    calls.await.unwrap();
    let keys: Vec<String> = server.script().seen.iter().map(|(_, key)| key.clone()).collect();
    assert_eq!(keys, ["k"; 14]);
}

#[tokio::test]
async fn a_call_with_its_own_timeout_does_not_wait_for_the_registration_of_another() {
    let (arrived, gate) = (Arc::new(Notify::new()), Arc::new(Semaphore::new(0)));
    let (server, address) = Server::start(Script {
        arrived: arrived.clone(),
        gate: Some(gate.clone()),
        ..Default::default()
    })
    .await;
    let patient = client(&[&address], LONG).with_timeout(Duration::MAX);
    let hurried = async {
        arrived.notified().await;
        let client = patient.with_timeout(Duration::from_millis(50));
        let put = timeout(6 * LONG, client.put("hurried", "1")).await.unwrap();
        assert_eq!(put.unwrap_err().kind(), ErrorKind::Unavailable);
        gate.add_permits(100);
    };
    let (put, ()) = tokio::join!(patient.put("patient", "1"), hurried);
    put.unwrap();
    assert!(server.script().seen.iter().all(|(_, key)| key == "patient"));
}

fn page(revision: i64, keys: &[&'static str], more: bool) -> Result<etcd::RangeResponse, Status> {
    Ok(etcd::RangeResponse {
        header: header(revision),
        kvs: chunk(revision, keys, None).kvs,
        more,
        ..Default::default()
    })
}

#[tokio::test]
async fn pages_of_a_prefix_have_one_revision_and_begin_again_after_a_compaction() {
    let ranges = [
        page(5, &["p/old"], true),
        Err(Status::out_of_range(
            "etcdserver: mvcc: required revision has been compacted",
        )),
        Err(Status::resource_exhausted(
            "grpc: trying to send message larger than max (9 vs. 8)",
        )),
        page(8, &["p/a"], true),
        page(9, &["p/b"], true),
        page(9, &["p/c"], false),
    ];
    let (server, address) = Server::start(Script {
        ranges: ranges.into(),
        ..Default::default()
    })
    .await;
    let records = client(&[&address], LONG).get_prefix("p/").await.unwrap();
    let keys: Vec<Bytes> = records.into_iter().map(|record| record.key).collect();
    assert_eq!(keys, ["p/a", "p/b", "p/c"]);
    let requests = server.script().range_requests.clone();
    let revisions: Vec<i64> = requests.iter().map(|request| request.revision).collect();
    assert_eq!(revisions, [0, 5, 0, 0, 8, 8]);
    assert!(requests[3].limit < requests[2].limit, "a smaller page");
    assert_eq!(requests[5].key, "p/b\0");
}

#[tokio::test]
async fn updates_come_by_revision_and_end_after_a_refusal() {
    let deletion = mvcc::Event {
        r#type: mvcc::event::EventType::Delete.into(),
        ..event("b", 6)
    };
    let events = etcd::WatchResponse {
        events: vec![event("a", 6), event("b", 6), deletion, event("a", 7)],
        ..Default::default()
    };
    let refusal = etcd::WatchResponse {
        canceled: true,
        cancel_reason: "etcdserver: permission denied".to_owned(),
        ..Default::default()
    };
    let (server, address) = Server::start(Script {
        ranges: [page(5, &["b"], false)].into(),
        watches: [vec![events], vec![refusal]].into(),
        ..Default::default()
    })
    .await;
    let describe = |update: Result<Update, Error>| match update {
        Ok(Update::State {
            revision, records, ..
        }) => format!("{revision}: {} keys", records.len()),
        Ok(Update::Change {
            revision,
            put,
            deleted,
            ..
        }) => format!("{revision}: {} put, {deleted:?}", put.len()),
        other => format!("{:?}", other.unwrap_err().kind()),
    };
    let seen = client(&[&address], LONG)
        .follow("")
        .map(describe)
        .collect::<Vec<_>>();
    assert_eq!(
        timeout(6 * LONG, seen).await.unwrap(),
        [
            "5: 1 keys",
            r#"6: 1 put, [b"b"]"#,
            "7: 1 put, []",
            "PermissionDenied"
        ]
    );
    assert_eq!(server.script().watch_starts, [6, 8]);
}

fn not_the_primary() -> Status {
    Outcome::NotApplied.mark(Reason::WritesElsewhere.refusal(Code::FailedPrecondition, "a standby"))
}

#[tokio::test]
async fn write_with_a_lost_answer_stays_unknown_when_its_site_steps_down() {
    let script = Script {
        puts: [unknown(), not_the_primary()].into(),
        ..Script::default()
    };
    let (_server, address) = Server::start(script).await;
    let error = client(&[&address], LONG).put("key", "1").await.unwrap_err();
    assert!(error.is_unknown(), "{error}");
}

#[tokio::test]
async fn refused_write_goes_on_to_a_primary_that_makes_no_claim() {
    let refusing = |status: Status| {
        Server::start(Script {
            puts: [status].into(),
            ..Script::default()
        })
    };
    let (_standby, first) = refusing(not_the_primary()).await;
    let (primary, second) = refusing(expired()).await;
    client(&[&first, &second], LONG).put("key", "1").await.unwrap();
    assert_eq!(primary.script().seen.len(), 2);
}

#[tokio::test]
async fn watch_tells_a_lagging_member_from_a_cluster_that_went_back() {
    let created = |revision| {
        vec![etcd::WatchResponse {
            header: header(revision),
            created: true,
            ..Default::default()
        }]
    };
    let (server, address) = Server::start(Script {
        watches: [created(20), created(15), created(15), created(30)].into(),
        ranges: [page(20, &[], false), page(19, &[], false)].into(),
        ..Default::default()
    })
    .await;
    let mut watcher = client(&[&address], LONG).watch(WatchOptions::key("a"));
    for _ in 0..2 {
        assert!(matches!(
            watcher.next().await,
            Ok(WatchItem::Created { revision: 20 })
        ));
        assert!(matches!(watcher.next().await, Ok(WatchItem::Interrupted { .. })));
    }
    // The error stays, although the new history passes revision 20.
    for _ in 0..2 {
        assert!(matches!(
            watcher.next().await,
            Err(Error::Compacted { compact_revision: 0 })
        ));
    }
    assert_eq!(server.script().watch_starts, [0, 21, 21]);
}

#[tokio::test]
async fn observer_reports_the_leader_of_a_rebuilt_cluster() {
    let leader = |revision| {
        vec![election::LeaderResponse {
            header: header(revision),
            kv: event("e/1", revision).kv,
        }]
    };
    let (_server, address) = Server::start(Script {
        leaders: [leader(80), leader(2)].into(),
        ..Default::default()
    })
    .await;
    let mut observer = client(&[&address], LONG).observe("e");
    for revision in [80, 2] {
        let leader = timeout(6 * LONG, observer.next()).await.unwrap().unwrap();
        assert_eq!(leader.kv.unwrap().mod_revision, revision);
    }
}
