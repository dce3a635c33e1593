//! What the client port costs: CPU of the server's threads per put and per linearizable get, with a replica that
//! answers at once and stores nothing, so that only the RPC path is measured. The load comes from a process of
//! its own; answers are checked.
//!
//! `cargo bench -p kvorum-server --bench rpc_cost -- [in-flight] [connections] [seconds] [workers]`
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::reads::Reads;
use kvorum_api::member::conditions::Conditions;
use kvorum_api::member::peers::PeerCalls;
use kvorum_api::member::report::Reporter;
use kvorum_api::memory::budget::Budget;
use kvorum_api::memory::write_budget::WriteBudget;
use kvorum_api::metrics::Metrics;
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase, listen};
use kvorum_api::replica::handle::{HandleOptions, Identity, ReplicaPort, StoreMetrics, replica_handle};
use kvorum_api::replica::mailbox::{Batch, Mailbox};
use kvorum_api::replica::watching::watch_hub;
use kvorum_model::{LogEntry, PutResponse, Reply};
use kvorum_mvcc::watch::HubOptions;
use kvorum_mvcc::{Applied, ClusterState, MemStore, StateMachine};
use kvorum_options::etcd::Serves;
use kvorum_options::{Address, MemberOptions};
use kvorum_proto::etcdserverpb::kv_client::KvClient;
use kvorum_proto::etcdserverpb::{PutRequest, RangeRequest};
use kvorum_proto::kvorum::v1::{
    JoinRequest, JoinResponse, PeerChangeRequest, PeerChangeResponse, PeerReportRequest, PeerReportResponse,
    PeerWriteRequest, PeerWriteResponse,
};
use kvorum_raft::{Configuration, LogId, Role};
use kvorum_replica::ReplicaStatus;
use kvorum_server::offers::routes_of;
use tonic::Status;

fn main() {
    let arguments: Vec<String> = std::env::args()
        .filter(|argument| argument != "--bench")
        .skip(1)
        .collect();
    let number =
        |at: usize, default: usize| arguments.get(at).and_then(|n| n.parse().ok()).unwrap_or(default);
    if arguments.first().is_some_and(|first| first == "load") {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let seconds = Duration::from_secs(number(5, 5) as u64);
        let count = runtime.block_on(load(
            &arguments[1],
            &arguments[2],
            number(3, 256),
            number(4, 8),
            seconds,
        ));
        println!("{count}");
        return;
    }
    let (in_flight, connections) = (number(0, 256).to_string(), number(1, 8).to_string());
    let (seconds, workers) = (number(2, 5).to_string(), number(3, 2));
    let server = serve(workers);
    let address = format!("http://{}", server.addresses()[0]);
    println!("{in_flight} in flight on {connections} connections, {workers} workers");
    for kind in ["put", "get"] {
        let before = thread_cpu();
        let started = Instant::now();
        let load = Command::new(std::env::current_exe().unwrap())
            .args(["load", &address, kind, &in_flight, &connections, &seconds])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = load.wait_with_output().unwrap();
        let count: u64 = String::from_utf8(output.stdout).unwrap().trim().parse().unwrap();
        let wall = started.elapsed();
        println!("{kind}: {:.0}/s", count as f64 / wall.as_secs_f64());
        for (name, micros) in thread_cpu() {
            let used = micros - before.get(&name).copied().unwrap_or(0);
            println!("  {name:12} {:6.2} µs an operation", used as f64 / count as f64);
        }
    }
}

/// CPU time of this process' threads in µs, those of one name together.
fn thread_cpu() -> BTreeMap<String, u64> {
    let mut threads = BTreeMap::new();
    for task in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let read = |name: &str| std::fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let nanos = read("schedstat")
            .split(' ')
            .next()
            .and_then(|n| n.parse::<u64>().ok())
            .unwrap_or(0);
        let name = read("comm")
            .trim()
            .trim_end_matches(|c: char| c.is_ascii_digit() || c == '-')
            .to_owned();
        *threads.entry(name).or_default() += nanos / 1000;
    }
    threads
}

fn serve(workers: usize) -> HttpServer {
    let machine = StateMachine::open(MemStore::new(), kvorum_mvcc::Options::default()).unwrap();
    let writes = WriteBudget::new(256 << 20);
    let mailbox = Arc::new(Mailbox::<()>::new(65_536, writes.clone()));
    let identity = Identity {
        cluster_id: 1,
        member_id: 1,
        boot: 1,
        name: "n1".to_owned(),
        founders: Default::default(),
    };
    let options = HandleOptions {
        shards: workers,
        requests_max: 65_536,
        request_bytes_max: kvorum_model::limits::REQUEST_BYTES_MAX,
        txn_ops_max: kvorum_model::limits::TXN_OPS_MAX,
        request_timeout: Duration::from_secs(5),
        auth: kvorum_options::AuthOptions::default(),
    };
    let reader = machine.reader();
    let store_metrics = StoreMetrics::default();
    let (handle, port) = replica_handle(
        identity,
        options,
        mailbox.clone(),
        status(),
        store_metrics,
        Arc::new(reader.clone()),
    );
    let metrics = Arc::new(Metrics::default());
    let (hub, _) = watch_hub(
        reader,
        HubOptions::default(),
        Duration::from_secs(600),
        metrics.clone(),
    );
    let (phase, phases) = tokio::sync::watch::channel(Phase::Serving);
    let options = MemberOptions::default();
    let reporter = Reporter {
        started: Instant::now(),
        handle: handle.clone(),
        watch: hub.clone(),
        conditions: Conditions {
            handle: handle.clone(),
            audit: Default::default(),
            quota: options.storage.quota,
            of_runtime: Arc::new(|_| Vec::new()),
        },
        backup: None,
        certificates: None,
        is_exposed: false,
        compacts: None,
    };
    let api = MemberApi {
        options: Arc::new(options),
        handle: handle.clone(),
        reads: Reads::new(handle.clone(), Budget::new(512 << 20)),
        writes,
        watch: hub,
        peers: Arc::new(NoPeers),
        peers_speak_tls: false,
        initial_members: Arc::default(),
        wanted: None,
        backup: None,
        source: None,
        sites: None,
        defragment: Arc::new(|| Box::pin(async { Ok(()) })),
        jwt: None,
        reporter: Arc::new(reporter),
        metrics,
        audit: Default::default(),
        phase: phases,
    };
    let answer = move || answer_at_once(&mailbox, &port);
    std::thread::Builder::new()
        .name("replica".to_owned())
        .spawn(answer)
        .unwrap();
    let listener = listen(&Address::new("127.0.0.1", 0)).unwrap();
    let pending = handle.pending().clone();
    let background = move |worker| {
        let pending = pending.clone();
        async move { pending.dispatch(worker).await }
    };
    let listeners = vec![(listener, routes_of(RoutesBuilder::default(), &api, Serves::All))];
    HttpServer::start(listeners, HttpLimits::default(), workers, phase, background).unwrap()
}

struct NoPeers;

#[tonic::async_trait]
impl PeerCalls for NoPeers {
    async fn forward_join(&self, _: u64, _: JoinRequest) -> Result<JoinResponse, Status> {
        Err(Status::unavailable("this member has no peers"))
    }

    async fn forward_change(&self, _: u64, _: PeerChangeRequest) -> Result<PeerChangeResponse, Status> {
        Err(Status::unavailable("this member has no peers"))
    }

    async fn forward_write(&self, _: u64, _: PeerWriteRequest) -> Result<PeerWriteResponse, Status> {
        Err(Status::unavailable("this member has no peers"))
    }

    async fn report(&self, _: u64, _: PeerReportRequest) -> Result<PeerReportResponse, Status> {
        Err(Status::unavailable("this member has no peers"))
    }

    fn describe(&self) -> String {
        String::new()
    }
}

/// The replica: whatever waits is one batch.
fn answer_at_once(mailbox: &Mailbox<()>, port: &ReplicaPort) {
    let (mut batch, mut revision) = (Batch::default(), 1);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    loop {
        runtime.block_on(std::future::poll_fn(|context| {
            mailbox.poll_take(&mut batch, context)
        }));
        let mut applied = Vec::with_capacity(batch.writes.len());
        for write in batch.writes.drain(..) {
            revision += 1;
            let origin = LogEntry::peek_origin(&write.command).unwrap();
            let result = Ok(Reply::Put(PutResponse::default()));
            applied.push(Applied {
                origin,
                index: revision as u64,
                term: 1,
                revision,
                result,
            });
        }
        port.complete(applied);
        let ids: Vec<u64> = batch.reads.drain(..).map(|read| read.id).collect();
        port.pending().reads_ready(&ids);
        batch.clear();
    }
}

fn status() -> ReplicaStatus {
    ReplicaStatus {
        id: 1,
        term: 1,
        leader: 1,
        role: Role::Leader,
        commit: 0,
        applied: 0,
        flushed: 0,
        last: LogId::default(),
        persisted: 0,
        first: 1,
        revision: 1,
        configuration: Configuration::of_voters([1]),
        peers: vec![],
        transferring_to: 0,
        connected: true,
        space_exhausted: false,
        writes_waiting: 0,
        reads_waiting: 0,
        leases: 0,
        leases_renewed: 0,
        leader_changes: 1,
        divergence: None,
        is_published: true,
        readiness: kvorum_replica::Readiness::Ready,
        is_stranded: false,
        time_ms: 0,
        cluster: Arc::new(ClusterState::default()),
    }
}

/// Keeps requests in flight until the time is over; how many were answered.
async fn load(address: &str, kind: &str, in_flight: usize, connections: usize, lasts: Duration) -> u64 {
    let count = Arc::new(AtomicU64::new(0));
    let mut channels = Vec::new();
    for _ in 0..connections {
        let endpoint = tonic::transport::Endpoint::from_shared(address.to_owned()).unwrap();
        channels.push(endpoint.tcp_nodelay(true).connect().await.unwrap());
    }
    let is_put = kind == "put";
    let end = Instant::now() + lasts;
    let tasks: Vec<_> = (0..in_flight)
        .map(|n| {
            let (mut kv, count) = (KvClient::new(channels[n % connections].clone()), count.clone());
            let key = bytes::Bytes::from(format!("{n:032}"));
            let value = bytes::Bytes::from(vec![b'v'; 256]);
            tokio::spawn(async move {
                while Instant::now() < end {
                    if is_put {
                        let put = PutRequest {
                            key: key.clone(),
                            value: value.clone(),
                            ..Default::default()
                        };
                        let answer = kv.put(put).await.unwrap().into_inner();
                        assert!(answer.header.unwrap().revision > 1);
                    } else {
                        let get = RangeRequest {
                            key: key.clone(),
                            ..Default::default()
                        };
                        assert_eq!(kv.range(get).await.unwrap().into_inner().count, 0);
                    }
                    count.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    count.load(Ordering::Relaxed)
}
