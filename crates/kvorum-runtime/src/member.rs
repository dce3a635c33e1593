//! A running member with its threads, peer connections and ports, from its start to its stop.

mod activity;
pub mod availability;
pub mod drain;
pub mod replica_options;
mod roster;
pub(crate) mod shutdown;
mod start;
pub mod stored;
mod withdrawal;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_api::auth::jwt::Jwt;
use kvorum_api::grpc::routes::{Routes, RoutesBuilder};
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::reads::Reads;
use kvorum_api::member::report::Reporter;
use kvorum_api::memory::budget::Budget;
use kvorum_api::memory::write_budget::WriteBudget;
use kvorum_api::metrics::Metrics;
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase};
use kvorum_api::replica::handle::{ReplicaHandle, ReplicaPort};
use kvorum_api::replica::watching::WatchHandle;
use kvorum_datadir::InputSender;
use kvorum_datadir::identity::{Identity, initial_members_by_id};
use kvorum_mvcc::{LsmStore, Reader, StoreError};
use kvorum_options::MemberOptions;
use kvorum_options::etcd::Serves;
use kvorum_replica::discovery::Wanted;
use kvorum_replica::{AdminError, AdminRequest, Input};
use kvorum_standby::Standby;
use tokio::sync::{oneshot, watch};
use tonic::Status;

use self::shutdown::Ending;
pub use self::start::{PeerSetup, Recovered};
use crate::backup::RunningBackup;
use crate::ending::{End, ServeError};
use crate::listeners::ClientListener;
use crate::peers::PeerNet;
use crate::peers::placement::PeerThreads;
use crate::peers::requests::PeerRequests;
use crate::peers::service::{
    PeerService, {self as peer_service},
};
use crate::threads::apply::ApplyWork;
use crate::threads::log::LogWork;

/// How long a stopping member waits for its threads.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Builds the routes of a client socket. [`Serves`] selects which services are added to the builder.
pub type BuildRoutes<'a> = &'a dyn Fn(RoutesBuilder, &MemberApi, Serves) -> Routes;

/// A running member. [`Self::open_client_port`] opens its client ports.
pub struct Member {
    pub handle: ReplicaHandle,
    pub port: ReplicaPort,
    net: PeerNet,
    watch: WatchHandle,
    pub wanted: Option<Arc<Wanted>>,
    pub standby: Arc<Standby>,
    backup: Option<RunningBackup>,
    pub reporter: Arc<Reporter>,
    metrics: Arc<Metrics>,
    writes: WriteBudget,
    pub ending: Ending,
    ended: watch::Receiver<Option<End>>,
    pub inbox: InputSender,
    stop: Arc<AtomicBool>,
    log_work: mpsc::Sender<LogWork>,
    apply_work: mpsc::Sender<ApplyWork>,
    /// Used to wait for the replica task: this channel disconnects when the task ends.
    replica_ended: mpsc::Receiver<()>,
    threads: Vec<JoinHandle<()>>,
    /// The scrub ends when this is dropped.
    scrubbing: mpsc::Sender<()>,
    /// The phase of the client ports: serving, leaving, draining or stopped.
    phase: watch::Sender<Phase>,
    /// The gRPC service for peers.
    peer_service: PeerService,
    /// The server of the peer port. `None` if peers share a port with clients.
    _peer_port: Option<HttpServer>,
    /// The last field, so that these threads end after the replica and the peer port.
    _peer_threads: PeerThreads,
}

impl Member {
    pub fn state(&self) -> Reader<LsmStore> {
        self.peer_service.sender.state.clone()
    }

    /// The state that all services share.
    pub fn api(&self, options: &MemberOptions, jwt: Option<Arc<Jwt>>) -> MemberApi {
        let audit = self.reporter.conditions.audit.clone();
        self.metrics.source({
            let audit = audit.clone();
            move |page| audit.render(page)
        });
        activity::show_conditions(&self.metrics, &self.reporter);
        let apply_work = self.apply_work.clone();
        MemberApi {
            options: Arc::new(options.clone()),
            handle: self.handle.clone(),
            reads: Reads::new(self.handle.clone(), Budget::new(options.limits.range_bytes_max)),
            writes: self.writes.clone(),
            watch: self.watch.clone(),
            peers: Arc::new(PeerRequests::new(self.net.clone())),
            peers_speak_tls: options.peer_tls.is_on(),
            initial_members: Arc::new(initial_members_by_id(options)),
            wanted: self.wanted.clone(),
            backup: self.reporter.backup.clone(),
            source: Some(Arc::new(self.standby.source())),
            sites: Some(self.standby.sites()),
            defragment: Arc::new(move || Box::pin(defragmented(apply_work.clone()))),
            jwt,
            reporter: self.reporter.clone(),
            metrics: self.metrics.clone(),
            audit,
            phase: self.phase.subscribe(),
        }
    }

    pub fn open_client_port(
        &self,
        api: &MemberApi,
        listeners: Vec<ClientListener>,
        workers: usize,
        make_routes: BuildRoutes<'_>,
    ) -> Result<HttpServer, ServeError> {
        let options = &api.options;
        let with_peers = peer_service::routes(&self.peer_service);
        let shared = make_routes(with_peers, api, Serves::All);
        let tables = Serves::ALL.map(|serves| make_routes(RoutesBuilder::default(), api, serves));
        let listeners = listeners.into_iter().map(|listener| {
            let routes = match listener.is_shared {
                true => &shared,
                false => &tables[listener.serves as usize],
            };
            let address = listener.socket.address().ok().flatten();
            let is_loopback = address.is_some_and(|address| address.ip().to_canonical().is_loopback());
            (listener.socket, routes.clone().on_loopback(is_loopback))
        });
        let limits = HttpLimits {
            connections_max: options.limits.connections_max,
            queued_bytes_max: api.reads.memory().socket_bytes_max(),
            streams_max: options.etcd.streams_max,
            ping_interval: options.etcd.ping_interval,
            ping_timeout: options.etcd.ping_timeout,
            names_clients: api.audit.is_on(),
            ..HttpLimits::default()
        };
        let pending = self.port.pending().clone();
        let handle = self.handle.clone();
        let monitored = api.clone();
        let background = move |worker| {
            let pending = pending.clone();
            let repair = (worker == 0).then(|| crate::threads::permissions::revoke_keyless(handle.clone()));
            let monitored = (worker == 0).then(|| monitored.clone());
            async move {
                if let Some(repair) = repair {
                    tokio::spawn(repair);
                }
                if let Some(api) = monitored {
                    tokio::spawn(api.clone().monitor_limits());
                    tokio::spawn(api.monitor_space());
                }
                pending.dispatch(worker).await
            }
        };
        let server = HttpServer::start(
            listeners.collect(),
            limits,
            workers,
            self.phase.clone(),
            background,
        )
        .map_err(|error| ServeError::Listen(format!("cannot start the client port's threads: {error}")))?;
        if server.connections_max() < options.limits.connections_max {
            tracing::warn!(
                "the limit of open files allows at most {} connections from clients, but connections-max = {}; \
                 raise the limit (ulimit -n, LimitNOFILE=) or lower connections-max",
                server.connections_max(),
                options.limits.connections_max
            );
        }
        let traffic = server.traffic();
        self.metrics
            .activity()
            .client_port
            .get_or_init(|| traffic.clone());
        self.metrics.source(move |page| traffic.render(page));
        Ok(server)
    }

    /// Makes health checks report "not ready" before a shutdown, so that load balancers choose other members. This
    /// member still serves requests.
    pub fn leave(&self) {
        self.phase.send_if_modified(|phase| {
            let is_serving = *phase == Phase::Serving;
            *phase = (*phase).max(Phase::Leaving);
            is_serving
        });
    }

    /// Compares histories with the members at `addresses` if this one is the sole voter, now and from time to time.
    pub async fn look_for_rivals(
        &self,
        addresses: Vec<String>,
        stopped: &watch::Receiver<bool>,
    ) -> Result<(), End> {
        self.unless_ended(self.net.look_for_rivals(&addresses), stopped)
            .await?;
        tokio::spawn(self.net.clone().keep_looking_for_rivals(addresses));
        Ok(())
    }

    pub fn is_voter(&self) -> bool {
        let status = self.handle.status();
        status.configuration.voters.contains(&status.id)
    }

    pub fn is_sole_voter(&self) -> bool {
        self.is_voter() && self.handle.status().configuration.voters.len() == 1
    }

    /// Whether the member has a leader, and has received the data of its cluster.
    pub fn has_data(&self) -> bool {
        let status = self.handle.status();
        status.configuration.contains(status.id) && self.handle.is_ready() && self.handle.leader() != 0
    }

    /// The identity with which the member has started.
    pub fn identity(&self) -> &Identity {
        &self.peer_service.identity
    }

    /// Waits for `work`. Fails if the member is asked to stop first, or has ended by then.
    pub async fn unless_ended(
        &self,
        work: impl Future<Output = ()>,
        stopped: &watch::Receiver<bool>,
    ) -> Result<(), End> {
        let mut stopped = stopped.clone();
        tokio::select! {
            () = work => self.ended.borrow().clone().map_or(Ok(()), Err),
            _ = stopped.wait_for(|stopped| *stopped) => Err(End::Stopped),
            end = self.ended() => Err(end),
        }
    }

    /// Waits until the member cannot continue, for example after its removal or a fatal error. Returns the reason.
    pub async fn ended(&self) -> End {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(end) => end.clone().expect("waited for it"),
            Err(_) => End::Fatal("all its threads ended unexpectedly".to_owned()),
        }
    }

    /// Transfers leadership before a shutdown, if this member is the leader. Without the transfer, writes would pause
    /// for an election timeout.
    pub fn hand_over(&self, runtime: &tokio::runtime::Runtime, timeout: Duration) {
        let status = self.handle.status();
        if status.leader != status.id || status.configuration.voters.len() < 2 {
            return;
        }
        let deadline = Instant::now() + timeout;
        runtime.block_on(async {
            if let Err(error) = self.handle.admin(AdminRequest::Transfer(0), deadline).await {
                match error {
                    AdminError::CannotLead(_) => {
                        tracing::warn!("cannot transfer leadership: no other voter is able to lead")
                    }
                    error => tracing::warn!("cannot transfer leadership: {error:?}"),
                }
                return;
            }
            while self.handle.leader() == status.id && Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }

    /// Stores the last writes in the backup. Call it when the client ports are closed.
    pub fn finish_backup(&self) {
        self.backup.iter().for_each(RunningBackup::finish);
    }

    /// Stops the threads, and waits up to [`STOP_TIMEOUT`] for them.
    pub fn stop(mut self) {
        drop(self.backup);
        self.port.pending().close();
        self.stop.store(true, Ordering::Release);
        (self.inbox)(Input::Tick);
        let deadline = Instant::now() + STOP_TIMEOUT;
        // The replica must stop before the log writer, because the replica writes to the log as it closes.
        let _ = self.replica_ended.recv_timeout(STOP_TIMEOUT);
        // Send errors are harmless: they mean that the receiving thread has already stopped.
        let _ = self.log_work.send(LogWork::Stop);
        let _ = self.apply_work.send(ApplyWork::Stop);
        self.watch.stop();
        drop(self.scrubbing);
        self.net.close();
        for thread in self.threads.drain(..) {
            join_by(deadline, thread);
        }
    }
}

/// Joins a thread, or detaches it if it is still running at `deadline`.
fn join_by(deadline: Instant, thread: JoinHandle<()>) {
    while !thread.is_finished() && Instant::now() < deadline {
        std::thread::park_timeout(Duration::from_millis(2));
    }
    if thread.is_finished() && thread.join().is_err() {
        tracing::error!("a thread of the member panicked");
    }
}

/// Defragments the store, and waits until the applier has published the store's new size. Otherwise the quota check
/// could still see the old size, and keep the NOSPACE alarm or raise it again.
async fn defragmented(applier: mpsc::Sender<ApplyWork>) -> Result<(), Status> {
    let stopped = || Status::unavailable("etcdserver: server stopped");
    // The results of `send` need no check: if the applier has stopped, awaiting its reply returns an error.
    let (sender, ready) = oneshot::channel();
    let _ = applier.send(ApplyWork::Defragment(sender));
    let rewrite = ready.await.map_err(|_| stopped())?;
    let rewritten = tokio::task::spawn_blocking(rewrite)
        .await
        .map_err(|_| stopped())?;
    rewritten.map_err(|error| match error {
        StoreError::NoSpace => Status::resource_exhausted(error.to_string()),
        error => Status::unavailable(error.to_string()),
    })?;
    let (sender, published) = oneshot::channel();
    let _ = applier.send(ApplyWork::Metrics(sender));
    published.await.map_err(|_| stopped())
}
