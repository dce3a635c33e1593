//! The replica behind the tests, and a server before it.
//!
//! The server gets its [`MemberApi`] from [`MemberOptions`] and its routes from [`routes_of`], as a member of the binary does.
//! The replica and the other members are scripted.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use kvorum_api::admin::operations::Answer;
use kvorum_api::audit::Audit;
use kvorum_api::auth::jwt::Jwt;
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::reads::Reads;
use kvorum_api::member::conditions::Conditions;
use kvorum_api::member::peers::PeerCalls;
use kvorum_api::member::report::Reporter;
use kvorum_api::member::site::{Cards, Question, Silence, Unanswered};
use kvorum_api::member::standby::AskSource;
use kvorum_api::memory::budget::Budget;
use kvorum_api::memory::write_budget::WriteBudget;
use kvorum_api::metrics::Metrics;
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase, listen};
use kvorum_api::replica::handle::{
    HandleOptions, Identity, ReplicaHandle, ReplicaPort, StoreMetrics, replica_handle,
};
use kvorum_api::replica::mailbox::{Batch, Mailbox};
use kvorum_api::replica::watching::{WatchHandle, watch_hub};
use kvorum_model::{LogEntry, MemberRecord};
use kvorum_mvcc::follow::Following;
use kvorum_mvcc::watch::HubOptions;
use kvorum_mvcc::{ApplyEntry, ClusterState, Founding, MemStore, Payload, StateMachine};
use kvorum_options::etcd::Serves;
use kvorum_options::{Address, AuthOptions, BCRYPT_COST_MIN, CompatOptions, MemberOptions};
use kvorum_proto::kvorum::v1::{
    JoinRequest, JoinResponse, PeerChangeRequest, PeerChangeResponse, PeerReportRequest, PeerReportResponse,
    PeerWriteRequest, PeerWriteResponse,
};
use kvorum_raft::{Configuration, LogId, Role};
use kvorum_replica::{
    AdminError, AdminReply, AdminRequest, LeaseAnswer, LeaseAsk, ReadFailure, ReplicaStatus, WriteFailure,
};
use kvorum_server::offers::routes_of;
use tonic::Status;
use tonic::transport::Channel;

pub const MEMBER: u64 = 7;
pub const OTHER: u64 = 9;
pub const CLUSTER: u64 = 0xc1;
const BOOT: u64 = 42;
const TERM: u64 = 3;
/// Time limit for a wait that is expected to end.
const PATIENCE: Duration = Duration::from_secs(60);

/// Polls until the condition holds. Panics after [`PATIENCE`].
pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// What the replica does with what reaches it.
#[derive(Clone, Debug, Default)]
pub struct Behaviour {
    /// Instead of applying a write.
    pub writes: Option<Trouble<WriteFailure>>,
    /// Instead of confirming a read.
    pub reads: Option<Trouble<ReadFailure>>,
    /// Instead of carrying an administrator's request out.
    pub admin: Option<AdminError>,
    /// The number of reads and writes that got a [`Trouble::Failure`].
    pub failures: usize,
    /// Whether compacted versions stay in the store.
    pub pauses_removal: bool,
    /// What administrators asked for.
    pub asked: Vec<String>,
    /// Changes the time that new entries carry.
    pub time_ms: u64,
    /// What others had proposed by the time that the next batch of writes is applied, each list before one.
    pub ahead: VecDeque<Vec<LogEntry>>,
    /// The same for the next batch of reads.
    pub ahead_of_reads: VecDeque<Vec<LogEntry>>,
}

#[derive(Clone, Copy, Debug)]
pub enum Trouble<F> {
    /// No answer ever. Writes stay in memory, as with a disk that stalls, until the trouble is over.
    Silence,
    /// No answer ever. Writes leave the memory, as when the log has them and the applier stalls.
    Forgotten,
    /// This failure.
    Failure(F),
}

/// Answers a request that the member forwards to the leader. The first argument is the ID of the leader.
pub type Forward<Request, Response> = Arc<dyn Fn(u64, Request) -> Answer<Response> + Send + Sync>;

/// Settings of a test's server.
pub struct Setting {
    pub request_timeout: Duration,
    pub requests_max: usize,
    pub request_bytes_max: usize,
    pub write_bytes_max: usize,
    pub range_bytes_max: usize,
    pub limits: HttpLimits,
    pub hub: HubOptions,
    pub progress_interval: Duration,
    pub workers: usize,
    pub compat: CompatOptions,
    pub auth: AuthOptions,
    pub audit: Audit,
    pub jwt: Option<Jwt>,
    /// Whether the cluster is a standby of etcd.
    pub is_standby: bool,
    /// Sets the options that have no field here.
    pub configure: Box<dyn Fn(&mut MemberOptions) + Send>,
    pub forward_change: Forward<PeerChangeRequest, PeerChangeResponse>,
    pub forward_write: Forward<PeerWriteRequest, PeerWriteResponse>,
}

impl Default for Setting {
    fn default() -> Self {
        Setting {
            request_timeout: Duration::from_secs(10),
            requests_max: 1024,
            request_bytes_max: kvorum_model::limits::REQUEST_BYTES_MAX,
            write_bytes_max: 64 << 20,
            range_bytes_max: 64 << 20,
            limits: HttpLimits::default(),
            hub: HubOptions::default(),
            progress_interval: Duration::from_secs(600),
            workers: 2,
            compat: CompatOptions::default(),
            auth: AuthOptions {
                bcrypt_cost: BCRYPT_COST_MIN,
                ..AuthOptions::default()
            },
            audit: Audit::default(),
            jwt: None,
            is_standby: false,
            configure: Box::new(|_| {}),
            forward_change: Arc::new(|_, _| no_leader()),
            forward_write: Arc::new(|_, _| no_leader()),
        }
    }
}

fn no_leader<T: 'static>() -> Answer<T> {
    Box::pin(async { Err(Status::unavailable("etcdserver: no leader")) })
}

impl Setting {
    fn options(&self) -> MemberOptions {
        let mut options = MemberOptions::default();
        options.name = "n7".to_owned();
        options.serving.request_timeout = self.request_timeout;
        options.limits.requests_max = self.requests_max;
        options.limits.request_bytes_max = self.request_bytes_max;
        options.limits.write_bytes_max = self.write_bytes_max;
        options.limits.range_bytes_max = self.range_bytes_max;
        options.etcd.watch_progress = self.progress_interval;
        options.compat = self.compat.clone();
        options.auth = self.auth;
        (self.configure)(&mut options);
        options
    }
}

pub struct Server {
    pub address: SocketAddr,
    pub api: MemberApi,
    pub handle: ReplicaHandle,
    pub port: ReplicaPort,
    pub behaviour: Arc<Mutex<Behaviour>>,
    pub budget: Budget,
    pub metrics: Arc<Metrics>,
    pub writes: WriteBudget,
    pub http: Option<HttpServer>,
    mailbox: Arc<Mailbox<Control>>,
    hub: WatchHandle,
    threads: Vec<std::thread::JoinHandle<()>>,
}

/// A test's input to the replica thread.
enum Control {
    /// Confirm that all earlier requests are processed.
    Flush(mpsc::Sender<()>),
    Stop,
}

/// The state of a leader of two voters.
pub fn status() -> ReplicaStatus {
    let record = |id, name: &str| MemberRecord {
        id,
        name: name.to_owned(),
        peer_addresses: vec![format!("10.0.0.{id}:2380")],
        client_urls: vec![format!("http://10.0.0.{id}:2379")],
        incarnation: 1,
        feature_level: 1,
        promote_when_ready: false,
    };
    let members = BTreeMap::from([(MEMBER, record(MEMBER, "n7")), (OTHER, record(OTHER, "n9"))]);
    ReplicaStatus {
        id: MEMBER,
        term: TERM,
        leader: MEMBER,
        role: Role::Leader,
        commit: 30,
        applied: 29,
        flushed: 20,
        last: LogId { term: 2, index: 31 },
        persisted: 31,
        first: 5,
        revision: 1,
        configuration: Configuration::of_voters([MEMBER, OTHER]),
        peers: vec![],
        transferring_to: 0,
        connected: true,
        space_exhausted: false,
        writes_waiting: 0,
        reads_waiting: 0,
        leases: 0,
        leases_renewed: 0,
        leader_changes: 4,
        divergence: None,
        is_published: true,
        readiness: kvorum_replica::Readiness::Ready,
        is_stranded: false,
        time_ms: 0,
        cluster: Arc::new(ClusterState {
            uuid: 0x1234,
            election_timeout_ms: 20,
            members,
            ..ClusterState::default()
        }),
    }
}

impl Server {
    pub fn start() -> Server {
        Server::with(Setting::default())
    }

    pub fn with(setting: Setting) -> Server {
        let options = setting.options();
        let mut machine = StateMachine::open(MemStore::new(), kvorum_mvcc::Options::default()).unwrap();
        if setting.is_standby {
            let founding = Founding {
                following: Some(Following::new(1, 0)),
                ..Founding::default()
            };
            machine.found(&founding).unwrap();
        }
        let writes = WriteBudget::new(options.limits.write_bytes_max);
        let mailbox = Arc::new(Mailbox::new(options.limits.requests_max, writes.clone()));
        let identity = Identity {
            cluster_id: CLUSTER,
            member_id: MEMBER,
            boot: BOOT,
            name: options.name.clone(),
            founders: Default::default(),
        };
        let handle_options = HandleOptions {
            shards: setting.workers,
            requests_max: options.limits.requests_max,
            request_bytes_max: options.limits.request_bytes_max,
            txn_ops_max: options.etcd.txn_ops_max,
            request_timeout: options.request_limit(),
            auth: options.auth,
        };
        let figures = StoreMetrics {
            disk_bytes: 12_345,
            sessions: 1,
            idempotency_keys: 0,
        };
        let reader = machine.reader();
        let (handle, port) = replica_handle(
            identity,
            handle_options,
            mailbox.clone(),
            status(),
            figures,
            Arc::new(reader.clone()),
        );
        let metrics = Arc::new(Metrics::default());
        let (hub, driver) = watch_hub(reader, setting.hub, options.etcd.watch_progress, metrics.clone());
        let behaviour = Arc::new(Mutex::new(Behaviour {
            time_ms: 1,
            ..Behaviour::default()
        }));
        let budget = Budget::new(options.limits.range_bytes_max);
        let (phase, phases) = tokio::sync::watch::channel(Phase::Serving);
        let peers = ScriptedPeers {
            behaviour: behaviour.clone(),
            forward_change: setting.forward_change,
            forward_write: setting.forward_write,
        };
        let reporter = reporter(&options, &handle, &hub, &setting.audit);
        let api = MemberApi {
            options: Arc::new(options),
            handle: handle.clone(),
            reads: Reads::new(handle.clone(), budget.clone()),
            writes: writes.clone(),
            watch: hub.clone(),
            peers: Arc::new(peers),
            peers_speak_tls: false,
            initial_members: Arc::default(),
            wanted: None,
            backup: None,
            source: Some(Arc::new(absent_source())),
            sites: Some(Arc::new(absent_sites)),
            defragment: Arc::new(|| Box::pin(async { Ok(()) })),
            jwt: setting.jwt.map(Arc::new),
            reporter: Arc::new(reporter),
            metrics: metrics.clone(),
            audit: setting.audit,
            phase: phases,
        };
        let listener = listen(&Address::new("127.0.0.1", 0)).unwrap();
        let pending = handle.pending().clone();
        let background = move |worker| {
            let pending = pending.clone();
            async move { pending.dispatch(worker).await }
        };
        let listeners = vec![(listener, routes_of(RoutesBuilder::default(), &api, Serves::All))];
        let limits = HttpLimits {
            names_clients: api.audit.is_on(),
            ..setting.limits
        };
        let http = HttpServer::start(listeners, limits, setting.workers, phase, background).unwrap();
        let replica = {
            let (mailbox, port, behaviour, hub) =
                (mailbox.clone(), port.clone(), behaviour.clone(), hub.clone());
            std::thread::spawn(move || replicate(machine, &mailbox, &port, &behaviour, &hub))
        };
        let watch = std::thread::spawn(move || driver.run().unwrap());
        let threads = vec![replica, watch];
        let address = http.addresses()[0];
        Server {
            address,
            api,
            handle,
            port,
            behaviour,
            budget,
            metrics,
            writes,
            http: Some(http),
            mailbox,
            hub,
            threads,
        }
    }

    pub async fn channel(&self) -> Channel {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", self.address)).unwrap();
        endpoint.connect().await.unwrap()
    }

    /// Changes the behaviour for later requests. First waits until the replica has processed those in its mailbox.
    pub fn set(&self, change: impl FnOnce(&mut Behaviour)) {
        let (done, flushed) = mpsc::channel();
        self.mailbox.send(Control::Flush(done));
        flushed
            .recv_timeout(PATIENCE)
            .expect("the replica empties its mailbox");
        change(&mut self.behaviour.lock().unwrap());
    }

    /// Publishes another state of the replica.
    pub fn publish(&self, change: impl FnOnce(&mut ReplicaStatus)) {
        let mut status = status();
        change(&mut status);
        self.port.publish_replica(status);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.mailbox.send(Control::Stop);
        self.hub.stop();
        drop(self.http.take());
        for thread in self.threads.drain(..) {
            let ended = thread.join();
            assert!(
                ended.is_ok() || std::thread::panicking(),
                "a thread of the test's replica panicked"
            );
        }
    }
}

/// The reporter of a member that has no files, and therefore no backup and no certificates.
fn reporter(options: &MemberOptions, handle: &ReplicaHandle, hub: &WatchHandle, audit: &Audit) -> Reporter {
    Reporter {
        started: Instant::now(),
        handle: handle.clone(),
        watch: hub.clone(),
        conditions: Conditions {
            handle: handle.clone(),
            audit: audit.clone(),
            quota: options.storage.quota,
            of_runtime: Arc::new(|_| Vec::new()),
        },
        backup: None,
        certificates: None,
        is_exposed: false,
        compacts: None,
    }
}

/// The source of a standby, which cannot be reached.
fn absent_source() -> AskSource {
    Box::new(|_, _, _| Box::pin(async { Err("the source does not answer".to_owned()) }))
}

/// Asks the other sites, none of which can be reached.
fn absent_sites(question: Question) -> Cards {
    let unanswered = |url| {
        Err(Unanswered {
            why: format!("{url} does not answer"),
            kind: Silence::Absent,
        })
    };
    Box::pin(std::future::ready(
        question.urls.into_iter().map(unanswered).collect::<Vec<_>>(),
    ))
}

/// The other members, as the services reach them.
struct ScriptedPeers {
    behaviour: Arc<Mutex<Behaviour>>,
    forward_change: Forward<PeerChangeRequest, PeerChangeResponse>,
    forward_write: Forward<PeerWriteRequest, PeerWriteResponse>,
}

#[tonic::async_trait]
impl PeerCalls for ScriptedPeers {
    /// Records the request in [`Behaviour::asked`], and refuses it if it is the first one there.
    async fn forward_join(&self, leader: u64, request: JoinRequest) -> Result<JoinResponse, Status> {
        let mut behaviour = self.behaviour.lock().unwrap();
        behaviour.asked.push(format!("to {leader}: {}", request.name));
        if behaviour.asked.len() == 1 {
            return Err(Status::unavailable("not leader"));
        }
        Ok(JoinResponse::default())
    }

    async fn forward_change(
        &self,
        leader: u64,
        request: PeerChangeRequest,
    ) -> Result<PeerChangeResponse, Status> {
        (self.forward_change)(leader, request).await
    }

    async fn forward_write(
        &self,
        leader: u64,
        request: PeerWriteRequest,
    ) -> Result<PeerWriteResponse, Status> {
        (self.forward_write)(leader, request).await
    }

    async fn report(&self, _peer: u64, _request: PeerReportRequest) -> Result<PeerReportResponse, Status> {
        Err(Status::unavailable("kvorum: the member does not answer"))
    }

    fn describe(&self) -> String {
        String::new()
    }
}

/// A cluster of one, without a log: every command is applied at once.
fn replicate(
    mut machine: StateMachine<MemStore>,
    mailbox: &Mailbox<Control>,
    port: &ReplicaPort,
    behaviour: &Mutex<Behaviour>,
    hub: &WatchHandle,
) {
    let (mut batch, mut stalled, started) = (Batch::default(), Vec::new(), Instant::now());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    loop {
        let taken = std::future::poll_fn(|context| mailbox.poll_take(&mut batch, context));
        // Without an input, the loop still looks at the behaviour.
        let _ = runtime.block_on(async { tokio::time::timeout(Duration::from_millis(20), taken).await });
        let now = behaviour.lock().unwrap().clone();
        let seqs: Vec<u64> = batch.writes.iter().map(|write| write.seq).collect();
        if now.writes.is_none() {
            stalled.clear();
        }
        match now.writes {
            None => {
                let ahead = {
                    let mut behaviour = behaviour.lock().unwrap();
                    match (batch.writes.is_empty(), batch.reads.is_empty()) {
                        (true, true) => None,
                        (true, false) => behaviour.ahead_of_reads.pop_front(),
                        (false, _) => behaviour.ahead.pop_front(),
                    }
                };
                apply(
                    &mut machine,
                    ahead.unwrap_or_default(),
                    &mut batch,
                    now.time_ms,
                    port,
                    hub,
                );
            }
            Some(Trouble::Silence) => stalled.append(&mut batch.writes),
            Some(Trouble::Forgotten) => batch.writes.clear(),
            Some(Trouble::Failure(failure)) => {
                behaviour.lock().unwrap().failures += seqs.len();
                port.pending().fail_writes(&seqs, failure.into());
            }
        }
        let ids: Vec<u64> = batch.reads.iter().map(|read| read.id).collect();
        match now.reads {
            None => port.pending().reads_ready(&ids),
            Some(Trouble::Silence | Trouble::Forgotten) => {}
            Some(Trouble::Failure(failure)) => {
                behaviour.lock().unwrap().failures += ids.len();
                port.pending().fail_reads(&ids, failure.into());
            }
        }
        let answers = batch.leases.iter().map(|ask| {
            let granted = machine
                .leases()
                .iter()
                .find(|lease| lease.id == ask.lease)
                .map(|lease| lease.ttl_s);
            let missing = if ask.ask == LeaseAsk::KeepAlive { 0 } else { -1 };
            let answer = LeaseAnswer {
                ttl_s: granted.unwrap_or(missing),
                granted_s: granted.unwrap_or(0),
            };
            (ask.id, Ok(answer))
        });
        port.pending().leases_done(answers.collect());
        for admin in &batch.admin {
            behaviour
                .lock()
                .unwrap()
                .asked
                .push(format!("{:?}", admin.request));
            let request = match &admin.request {
                AdminRequest::Checked { request, .. } => request,
                request => request,
            };
            let reply = match request {
                AdminRequest::AddLearner(_) | AdminRequest::Replace { .. } => AdminReply::Changed(Some(11)),
                AdminRequest::Register(record) if record.name == "n9" => AdminReply::Known(OTHER),
                AdminRequest::Register(_) | AdminRequest::RegisterWithToken { .. } => {
                    AdminReply::Changed(Some(11))
                }
                AdminRequest::Transfer(_) => AdminReply::TransferStarted,
                AdminRequest::Promote(_) | AdminRequest::Remove(_) => AdminReply::Changed(None),
                AdminRequest::Checked { .. } => unreachable!("nothing is checked twice"),
            };
            let is_transfer = matches!(admin.request, AdminRequest::Transfer(_));
            if now.admin.is_none() && !is_transfer {
                let mut status = status();
                match request {
                    AdminRequest::Remove(id) => drop(status.configuration.voters.remove(id)),
                    AdminRequest::AddLearner(_) | AdminRequest::Replace { .. } => {
                        status.configuration.learners.insert(11);
                    }
                    AdminRequest::Register(record) | AdminRequest::RegisterWithToken { record, .. } => {
                        status.configuration.learners.insert(11);
                        let record = MemberRecord {
                            id: 11,
                            ..record.clone()
                        };
                        Arc::make_mut(&mut status.cluster).members.insert(11, record);
                    }
                    _ => {}
                }
                port.publish_replica(status);
            }
            let result = now.admin.clone().map_or(Ok(reply), Err);
            port.pending().admin_done(admin.id, result);
        }
        for control in batch.others.drain(..) {
            match control {
                Control::Flush(done) => done.send(()).expect("the test waits"),
                Control::Stop => return,
            }
        }
        // What a test's physical compaction waits for.
        if !now.pauses_removal {
            machine.maintenance(started.elapsed().as_millis() as u64).unwrap();
        }
        batch.clear();
    }
}

fn apply(
    machine: &mut StateMachine<MemStore>,
    ahead: Vec<LogEntry>,
    batch: &mut Batch<Control>,
    time_ms: u64,
    port: &ReplicaPort,
    hub: &WatchHandle,
) {
    let first = machine.applied().1 + 1;
    let commands = batch.writes.drain(..).map(|write| write.command);
    let entries: Vec<ApplyEntry> = (first..)
        .zip(ahead.iter().map(LogEntry::encode).chain(commands))
        .map(|(index, command)| {
            let mut command = command.to_vec();
            LogEntry::stamp(&mut command, time_ms);
            ApplyEntry {
                index,
                term: TERM,
                payload: Payload::Command(command.into()),
            }
        })
        .collect();
    if entries.is_empty() {
        return;
    }
    let outcome = machine.apply(&entries).unwrap();
    hub.publish_batch(outcome.events, None, &outcome.auth);
    port.note_auth(outcome.auth);
    port.complete(outcome.replies);
}
