//! A running member with its threads, peer connections and ports, from its start to its stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kvorum_api::access::reads::Reads;
use kvorum_api::audit::Audit;
use kvorum_api::budget::Budget;
use kvorum_api::etcd_options::{Serves, WATCH_PROGRESS_MIN};
use kvorum_api::handle::{
    HandleOptions, Identity as Shown, ReplicaHandle, ReplicaPort, StoreMetrics, replica_handle,
};
use kvorum_api::jwt::Jwt;
use kvorum_api::mailbox::Mailbox;
use kvorum_api::metrics::{Detail, Metrics};
use kvorum_api::operations::{MemberIds, Operations};
use kvorum_api::options::ServeOptions;
use kvorum_api::routes::{Routes, RoutesBuilder};
use kvorum_api::service::Service;
use kvorum_api::shared::Core;
use kvorum_api::watching::{WatchHandle, watch_hub};
use kvorum_api::write_budget::WriteBudget;
use kvorum_mvcc::watch::HubOptions;
use kvorum_mvcc::{LsmStore, OpenError, StateMachine, StoreError, lsm};
use kvorum_node::peers::Links;
use kvorum_node::recovery::{Replica, assemble, assemble_damaged};
use kvorum_node::{AdminError, AdminRequest, Input};
use kvorum_port::Share;
use kvorum_port::http::{HttpLimits, HttpServer, Phase};
use kvorum_port::sockets::Socket;
use kvorum_wal::VoteCopy;
use tokio::sync::{Semaphore, oneshot, watch};
use tonic::Status;

use crate::adoption;
use crate::apply_thread::{Applier, ApplyWork};
use crate::clock;
use crate::condition::Condition;
use crate::dial::Calls;
use crate::directory::{Directory, store_error};
use crate::ending::ServeError;
use crate::ending::StartError;
use crate::ending::{End, OnEnd};
use crate::handshake::own_hello;
use crate::identity::{initial_member_names, initial_members_by_id};
use crate::inbox::{InputSender, Notice, NoticeSender};
use crate::leadership::Leadership;
use crate::listeners::{ClientListener, expiry};
use crate::log_disk::LogDisk;
use crate::log_metrics::LogMetrics;
use crate::log_thread::{LogWork, run_reader, run_writer};
use crate::node_options::{node_options, random};
use crate::peer_service::{self, DrainSignal, PeerService};
use crate::peers::{PeerNet, WINDOW_BYTES};
use crate::rebuild::Rebuilder;
use crate::replica_thread::{self, Outlets};
use crate::roster::{cluster_watcher, initial_members, warn_if_apart};
use crate::shutdown::{Ending, task, thread};
use crate::snapshots::{Built, SnapshotReceiver, SnapshotSender, Stage};
use crate::space::{SpaceWatch, report_free_space};

/// How long a stopping member waits for its threads.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a new member checks whether it has become a voter.
const VOTE_POLL: Duration = Duration::from_millis(10);

/// Builds the routes of a client socket. [`Serves`] selects which services are added to the builder.
pub type MakeRoutes = fn(RoutesBuilder, &Core, &WatchHandle, Serves) -> Routes;

/// A running member. [`Self::open_client_port`] opens its client ports.
pub(super) struct Member {
    pub(super) handle: ReplicaHandle,
    pub(super) port: ReplicaPort,
    net: PeerNet,
    watch: WatchHandle,
    metrics: Arc<Metrics>,
    writes: WriteBudget,
    ended: watch::Receiver<Option<End>>,
    pub(super) inbox: InputSender,
    stop: Arc<AtomicBool>,
    log_work: mpsc::Sender<LogWork>,
    apply_work: mpsc::Sender<ApplyWork>,
    /// Used to wait for the replica task: this channel disconnects when the task ends.
    replica_ended: mpsc::Receiver<()>,
    threads: Vec<JoinHandle<()>>,
    /// The phase of the client ports: serving, leaving, draining or stopped.
    phase: watch::Sender<Phase>,
    /// The gRPC service for peers.
    peer_service: Service<PeerService>,
    /// The server of the peer port. `None` if peers share a port with clients.
    _peer_port: Option<HttpServer>,
}

impl Member {
    pub(super) fn start(
        options: &ServeOptions,
        calls: Calls,
        runtime: &tokio::runtime::Runtime,
        peer_listeners: Vec<Socket>,
        mut directory: Directory,
    ) -> Result<Member, ServeError> {
        let runtime = runtime.handle().clone();
        let store_options = lsm::Options {
            memtable_bytes: options.memtable_bytes as u64,
            stagger: Some(directory.identity.member),
            cache_bytes: options.cache_bytes as u64,
            ..lsm::Options::default()
        };
        let memory = options.memory_parts();
        let machine_options = kvorum_mvcc::Options {
            cache_bytes: memory.records,
            hint_bytes: memory.places,
            key_index_bytes: memory.key_index,
            removals_per_second: options.etcd.removals_per_second,
            skip: options.skip_entries.iter().copied().collect(),
            ..kvorum_mvcc::Options::default()
        };
        let identity = directory.identity.clone();
        let boot = random()? as u64;
        let piece_bytes = options.memtable_bytes / 4;
        let node_options = node_options(options, &identity, boot)?;
        let record = node_options.record.clone();
        let (Replica { node, log, mut apply }, damage) = recover(
            &mut directory,
            node_options,
            &store_options,
            machine_options.clone(),
        )?;
        warn_if_apart(options, &identity, node.raft().latest_configuration());
        let limit = kvorum_mvcc::MemoryLimit::new(identity.member, boot, piece_bytes);
        apply.machine_mut().limit_memory(limit);

        let workers = std::thread::available_parallelism().map_or(2, usize::from).min(8);
        let writes = WriteBudget::new(options.write_limit());
        let mailbox: Arc<Mailbox<Notice>> = Arc::new(Mailbox::new(options.requests_max, writes.clone()));
        let shown = Shown {
            cluster_id: identity.cluster_id(),
            member_id: identity.member,
            boot,
            name: identity.name.clone(),
            founders: initial_member_names(options),
        };
        let handle_options = HandleOptions {
            shards: workers,
            requests_max: options.requests_max,
            request_bytes_max: options.request_bytes_max,
            txn_ops_max: options.etcd.txn_ops_max,
            request_timeout: options.request_limit(),
            auth: options.auth,
        };
        let (handle, port) = replica_handle(
            shown,
            handle_options,
            mailbox.clone(),
            node.status(),
            StoreMetrics::default(),
            Arc::new(apply.machine().reader()),
        );
        let inbox: InputSender = {
            let mailbox = mailbox.clone();
            Arc::new(move |input| mailbox.send(Notice::Input(input)))
        };
        let notices: NoticeSender = {
            let mailbox = mailbox.clone();
            Arc::new(move |notice| mailbox.send(notice))
        };
        let (ending, ended) = watch::channel(None);
        let ending = Ending(Arc::new(ending));
        let on_end: OnEnd = {
            let ending = ending.clone();
            Arc::new(move |end| ending.report(end))
        };

        let metrics = Arc::new(Metrics::new(Detail {
            rpc_durations: options.etcd.rpc_durations,
            slow_request: options.etcd.slow_request,
            quota_bytes: options.quota.bytes as u64,
        }));
        metrics.source({
            let writes = writes.clone();
            move |page| writes.render(page)
        });
        expiry::watch(options, &metrics, &runtime);
        metrics
            .committed_before
            .store(handle.status().commit, Ordering::Relaxed);
        let links = Links::new(
            own_hello(&identity, boot, &record),
            initial_members(options, &identity),
        );
        let cluster = apply.machine().cluster();
        let net = PeerNet::new(
            calls,
            links,
            handle.clone(),
            inbox.clone(),
            on_end,
            metrics.clone(),
            runtime.clone(),
        );
        net.watch_leader(&options.data_dir);
        let _ = net.learn(&cluster);
        let (built, stage) = (Built::default(), Stage::default());
        let (log_need, store_need) = directory.needs(options);
        let log_disk = directory.log_disk.clone();
        let mut condition = Condition::new(port.clone(), &metrics, initial_member_names(options));
        let rebuilder = Rebuilder::new(
            directory.store_dir(),
            net.clone(),
            port.clone(),
            notices.clone(),
            condition.health.clone(),
        );
        if let Some(why) = damage {
            rebuilder.begin(why);
        }
        let sender = SnapshotSender {
            net: net.clone(),
            built: built.clone(),
            notices: notices.clone(),
            runtime: runtime.clone(),
            state: apply.machine().reader(),
            rebuilds: Arc::new(Semaphore::new(1)),
        };
        let receiver = SnapshotReceiver::new(
            directory.store_dir(),
            store_options,
            machine_options,
            stage.clone(),
            notices.clone(),
            rebuilder.clone(),
        );
        let (phase, phases) = watch::channel(Phase::Serving);
        let drain = options.shares_peer_port().then(|| DrainSignal {
            phase: phases,
            pending: port.pending().clone(),
        });
        let peer_service = peer_service::methods(
            PeerService::new(
                inbox.clone(),
                net.clone(),
                receiver,
                sender.clone(),
                metrics.clone(),
                handle.clone(),
                drain,
            )
            .open_to_joiners(options.surfaces.open_join)
            .with_write_budget(writes.clone())
            .with_adoption(adoption::outcome(options)),
        );
        let peer_port = (!peer_listeners.is_empty())
            .then(|| open_peer_port(runtime.clone(), peer_listeners, peer_service.clone()))
            .transpose()?;

        let (log_work, log_queue) = mpsc::channel();
        let (fetch_work, fetch_queue) = mpsc::channel();
        let (apply_work, apply_queue) = mpsc::channel();
        let log_metrics = LogMetrics::on(&metrics);
        let reader = apply.machine().reader();
        metrics.source(move |page| {
            page.gauge(
                "kvorum_key_index_bytes",
                "Memory used by the index of live keys, in bytes. 0 while there is no index; ranges are then read from the store.",
            )
            .sample(&[], reader.key_index_bytes().unwrap_or(0) as u64);
        });
        let hub_options = HubOptions {
            ring_bytes: options.watch_ring_bytes,
            stream_bytes_max: options.watch_stream_bytes_max,
            ..HubOptions::default()
        };
        let (watch, watch_driver) = watch_hub(
            apply.machine().reader(),
            hub_options,
            options.etcd.watch_progress.max(WATCH_PROGRESS_MIN),
            metrics.clone(),
        );
        let outlets = Outlets {
            pending: port.pending().clone(),
            log: log_work.clone(),
            fetch: fetch_work,
            apply: apply_work.clone(),
            peers: net.clone(),
            send_snapshot: Box::new(move |message| sender.send(message)),
            cluster_changed: cluster_watcher(
                options.clone(),
                directory,
                net.clone(),
                &rebuilder,
                ending.clone(),
            ),
            publish: {
                let (port, leadership) = (
                    port.clone(),
                    Leadership::new(
                        &options.etcd.version,
                        &options.data_dir,
                        initial_member_names(options),
                    ),
                );
                Box::new(move |status, health| {
                    leadership.note(&status, health.rebuild.is_some());
                    condition.note(clock::now(), &status, health);
                    port.publish_node(status);
                })
            },
        };
        runtime.spawn(report_free_space(
            log_need.dir.clone(),
            handle.clone(),
            notices.clone(),
        ));
        let space = Arc::new(SpaceWatch::new(log_need, store_need, inbox.clone()));
        log_disk.report_to(space.clone());
        let applier = Applier {
            driver: apply,
            inbox: inbox.clone(),
            port: port.clone(),
            metrics: metrics.clone(),
            watch: watch.clone(),
            built,
            stage,
            wanted: Vec::new(),
            metrics_at: 0,
            flushed_told: 0,
            full: false,
            since_full: 0,
            piece_bytes,
            space: space.clone(),
            defragmenting: Vec::new(),
            rebuilder,
        };
        let stop = Arc::new(AtomicBool::new(false));
        let log_reader = log.reader();
        let threads = vec![
            thread("log", &ending, {
                let inbox = inbox.clone();
                move || {
                    run_writer(log, &log_queue, &inbox, &space, &log_metrics)
                        .err()
                        .map(|error| End::Fatal(error.to_string()))
                }
            })?,
            thread("log-reader", &ending, {
                let inbox = inbox.clone();
                move || {
                    run_reader(&log_reader, &fetch_queue, &inbox);
                    None
                }
            })?,
            thread("apply", &ending, move || {
                applier.run(&apply_queue).err().map(End::Fatal)
            })?,
            thread("watch", &ending, move || {
                watch_driver
                    .run()
                    .err()
                    .map(|error| End::Fatal(error.to_string()))
            })?,
        ];
        let replica_ended = task("replica", &ending, &runtime, {
            let stop = stop.clone();
            async move { replica_thread::run(node, &mailbox, outlets, &stop).await }
        });
        Ok(Member {
            handle,
            port,
            net,
            watch,
            metrics,
            writes,
            ended,
            inbox,
            stop,
            log_work,
            apply_work,
            replica_ended,
            threads,
            phase,
            peer_service,
            _peer_port: peer_port,
        })
    }

    /// The state that all services share.
    pub(super) fn core(&self, options: &ServeOptions, jwt: Option<Arc<Jwt>>, audit: Audit) -> Core {
        self.metrics.source({
            let audit = audit.clone();
            move |page| audit.render(page)
        });
        Core {
            handle: self.handle.clone(),
            reads: Reads::new(self.handle.clone(), Budget::new(options.range_bytes_max)),
            writes: self.writes.clone(),
            metrics: self.metrics.clone(),
            phase: self.phase.subscribe(),
            // Leaked on purpose: it is one short string per process.
            etcd_version: options.etcd.version.clone().leak(),
            started: Instant::now(),
            surfaces: Arc::new(options.surfaces.clone()),
            forward_join: {
                let net = self.net.clone();
                Arc::new(move |leader, request| {
                    let net = net.clone();
                    Box::pin(async move { net.forward_join(leader, request).await })
                })
            },
            operations: self.operations(options, jwt),
            audit,
        }
    }

    pub(super) fn open_client_port(
        &self,
        core: &Core,
        options: &ServeOptions,
        listeners: Vec<ClientListener>,
        workers: usize,
        make_routes: MakeRoutes,
    ) -> Result<HttpServer, ServeError> {
        let with_peers = RoutesBuilder::default().service(self.peer_service.clone());
        let shared = make_routes(with_peers, core, &self.watch, Serves::All);
        let tables =
            Serves::ALL.map(|serves| make_routes(RoutesBuilder::default(), core, &self.watch, serves));
        let listeners = listeners.into_iter().map(|listener| {
            let routes = match listener.is_shared {
                true => &shared,
                false => &tables[listener.serves as usize],
            };
            (listener.socket, routes.clone())
        });
        let limits = HttpLimits {
            connections_max: options.connections_max,
            streams_max: options.etcd.streams_max,
            ping_interval: options.etcd.ping_interval,
            ping_timeout: options.etcd.ping_timeout,
            names_clients: core.audit.is_on(),
            ..HttpLimits::default()
        };
        let pending = self.port.pending().clone();
        let background = move |worker| {
            let pending = pending.clone();
            async move { pending.dispatch(worker).await }
        };
        let server = HttpServer::start(
            listeners.collect(),
            limits,
            workers,
            self.phase.clone(),
            background,
        )
        .map_err(|error| ServeError::Listen(format!("cannot start the client port's threads: {error}")))?;
        if server.connections_max() < options.connections_max {
            tracing::warn!(
                "the limit of open files allows at most {} connections from clients, but connections-max = {}; \
                 raise the limit (ulimit -n, LimitNOFILE=) or lower connections-max",
                server.connections_max(),
                options.connections_max
            );
        }
        let traffic = server.traffic();
        self.metrics.source(move |page| traffic.render(page));
        Ok(server)
    }

    /// Makes health checks report "not ready" before a shutdown, so that load balancers choose other members. This
    /// member still serves requests.
    pub(super) fn leave(&self) {
        self.phase.send_if_modified(|phase| {
            let is_serving = *phase == Phase::Serving;
            *phase = (*phase).max(Phase::Leaving);
            is_serving
        });
    }

    pub(super) fn is_voter(&self) -> bool {
        let status = self.handle.status();
        status.configuration.voters.contains(&status.id)
    }

    /// Waits until this member is a voter. Returns `false` if `stopped` becomes true or [`Self::ended`] returns first.
    pub(super) async fn wait_for_vote(&self, stopped: &watch::Receiver<bool>) -> bool {
        tracing::info!("waiting to become a voter before serving clients");
        self.wait_until(|| self.is_voter(), stopped).await
    }

    /// Waits until `holds`. Returns `false` as [`Self::wait_for_vote`] does.
    pub(super) async fn wait_until(&self, holds: impl Fn() -> bool, stopped: &watch::Receiver<bool>) -> bool {
        let mut stopped = stopped.clone();
        let reached = async {
            while !holds() {
                tokio::time::sleep(VOTE_POLL).await;
            }
        };
        tokio::select! {
            () = reached => true,
            _ = stopped.wait_for(|stopped| *stopped) => false,
            _ = self.ended() => false,
        }
    }

    fn operations(&self, options: &ServeOptions, jwt: Option<Arc<Jwt>>) -> Operations {
        let (net, work) = (self.net.clone(), Mutex::new(self.apply_work.clone()));
        let peers = self.net.clone();
        Operations {
            forward_write: {
                let net = self.net.clone();
                Arc::new(move |leader, request| {
                    let net = net.clone();
                    Box::pin(async move { net.forward_write(leader, request).await })
                })
            },
            describe_peers: Arc::new(move || peers.describe_peers()),
            forward_change: Arc::new(move |leader, request| {
                let net = net.clone();
                Box::pin(async move { net.forward_change(leader, request).await })
            }),
            defragment: Arc::new(move || {
                let work = work.lock().expect("no panic while held").clone();
                Box::pin(defragmented(work))
            }),
            quota: options.quota,
            learners_max: options.etcd.learners_max,
            strict_reconfiguration: options.etcd.strict_reconfiguration,
            ids: match options.etcd.identity {
                Some(_) => MemberIds::Etcd,
                None => MemberIds::Counted,
            },
            founders: initial_members_by_id(options),
            hosts: options.etcd.hosts.clone(),
            gateway: options.etcd.gateway,
            peers_speak_tls: options.peer_tls.is_on(),
            jwt,
        }
    }

    /// Waits until the member cannot continue, for example after its removal or a fatal error. Returns the reason.
    pub(super) async fn ended(&self) -> End {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(end) => end.clone().expect("waited for it"),
            Err(_) => End::Fatal("all its threads ended unexpectedly".to_owned()),
        }
    }

    /// Transfers leadership before a shutdown, if this member is the leader. Without the transfer, writes would pause
    /// for an election timeout.
    pub(super) fn hand_over(&self, runtime: &tokio::runtime::Runtime, timeout: Duration) {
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

    /// Stops the threads, and waits up to [`STOP_TIMEOUT`] for them.
    pub(super) fn stop(mut self) {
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
        self.net.close();
        for thread in self.threads.drain(..) {
            join_by(deadline, thread);
        }
    }
}

/// Opens the log and the store, and assembles the replica. If the store is too damaged to open, the replica starts without
/// it, and the reason is returned, too.
pub(super) fn recover(
    directory: &mut Directory,
    node_options: kvorum_node::Options,
    store_options: &lsm::Options,
    machine_options: kvorum_mvcc::Options,
) -> Result<(Replica<LogDisk, LsmStore>, Option<String>), StartError> {
    let (wal, recovered) = directory.open_log()?;
    if recovered.report.torn_tail.is_some() {
        tracing::info!("truncated an incomplete, unacknowledged write at the end of the log");
    }
    if matches!(recovered.report.vote_copy, VoteCopy::Missing | VoteCopy::Bad) {
        tracing::warn!("restored the missing or damaged copy of the vote from the log");
    }
    let opened = directory.open_store(&recovered, store_options)?;
    let why = match opened.map(|store| StateMachine::open(store, machine_options.clone())) {
        Err(why) | Ok(Err(OpenError::Store(StoreError::Corrupt(why)))) => why,
        Ok(Err(error)) => return Err(StartError::other(error)),
        Ok(Ok(machine)) => {
            let install = machine.store().install_record().map_err(StartError::other)?;
            let installed = install.map(|record| (record.index, record.term));
            let replica = assemble(node_options, wal, recovered, machine, installed, clock::now());
            let replica = replica.map_err(StartError::other)?;
            if let Some(record) = install {
                let store = replica.apply.machine().store();
                store.clear_install_record(record).map_err(StartError::other)?;
            }
            return Ok((replica, None));
        }
    };
    let dir = directory.store_dir();
    let placeholder = LsmStore::placeholder(&dir).map_err(|error| store_error(&dir, error))?;
    let placeholder = StateMachine::open(placeholder, machine_options).map_err(StartError::other)?;
    let replica = assemble_damaged(node_options, wal, recovered, placeholder, clock::now());
    let replica = replica.map_err(StartError::other)?;
    if replica.node.raft().latest_configuration().members().len() == 1 {
        return Err(directory.damaged_alone(&why));
    }
    Ok((replica, Some(why)))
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

fn open_peer_port(
    runtime: tokio::runtime::Handle,
    listeners: Vec<Socket>,
    service: Service<PeerService>,
) -> Result<HttpServer, ServeError> {
    let routes = RoutesBuilder::default()
        .service(service)
        .purpose("this is a member's peer port; clients use its client port (--listen-client)")
        .build();
    let limits = HttpLimits {
        share: Share::Peers,
        ping_interval: Duration::from_secs(5),
        ping_timeout: Duration::from_secs(5),
        stream_window_bytes: WINDOW_BYTES,
        connection_window_bytes: WINDOW_BYTES,
        ..HttpLimits::default()
    };
    let listeners = listeners.into_iter().map(|listener| (listener, routes.clone()));
    HttpServer::start_on(runtime, listeners.collect(), limits)
        .map_err(|error| ServeError::Listen(format!("cannot start the peer port's threads: {error}")))
}
