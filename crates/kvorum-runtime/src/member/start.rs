//! Starts a member in four steps: recover the replica, wire it to the services, connect it to its peers, and run its threads.

mod workers;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kvorum_api::audit::Audit;
use kvorum_api::clock;
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::member::conditions::Conditions;
use kvorum_api::member::report::Reporter;
use kvorum_api::memory::write_budget::WriteBudget;
use kvorum_api::metrics::{Detail, Metrics};
use kvorum_api::port::Share;
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase};
use kvorum_api::port::sockets::Socket;
use kvorum_api::replica::handle::{
    HandleOptions, Identity as Shown, ReplicaHandle, ReplicaPort, StoreMetrics, replica_handle,
};
use kvorum_api::replica::mailbox::Mailbox;
use kvorum_api::replica::watching::{WatchDriver, WatchHandle, watch_hub};
use kvorum_datadir::identity::initial_member_names;
use kvorum_datadir::log_disk::LogDisk;
use kvorum_datadir::loss::LossWatch;
use kvorum_datadir::{Directory, InputSender, StartError, kubeadm};
use kvorum_model::MemberRecord;
use kvorum_mvcc::watch::HubOptions;
use kvorum_mvcc::{LsmStore, Reader};
use kvorum_options::MemberOptions;
use kvorum_options::etcd::{Compaction, WATCH_PROGRESS_MIN};
use kvorum_proto::Reason;
use kvorum_proto::kvorum::v1::Adoption;
use kvorum_replica::discovery::Wanted;
use kvorum_replica::peers::Links;
use kvorum_replica::recovery::Assembly;
use kvorum_replica::{Health, ReplicaStatus};
use kvorum_standby::Standby;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use super::{Member, activity, stored};
use crate::backup::{self, Backed, RunningBackup};
use crate::ending::{End, ServeError};
use crate::inbox::{Notice, NoticeSender};
use crate::listeners::expiry;
use crate::member::replica_options::{initial_records, machine_options, own_record, random, store_options};
use crate::member::roster::{cluster_watcher, initial_members, warn_if_apart};
use crate::member::shutdown::Ending;
use crate::peers::dial::{Calls, PINGS};
use crate::peers::handshake::own_hello;
use crate::peers::history::OwnHistory;
use crate::peers::placement::{PeerThreads, Placement, peer_threads};
use crate::peers::rebuild::Rebuilder;
use crate::peers::service::{
    DrainSignal, PeerService, {self as peer_service},
};
use crate::peers::snapshots::{Built, Outgoing, SnapshotReceiver, SnapshotSender, Stage};
use crate::peers::{Owner, PeerNet, WINDOW_BYTES};
use crate::threads::delays::Delays;
use crate::threads::leadership::Leadership;
use crate::threads::replica::Outlets;
use crate::threads::{history, standby};

/// What a member needs for its connections to peers.
pub struct PeerSetup {
    pub calls: Calls,
    /// Empty if peers share a port with clients.
    pub sockets: Vec<Socket>,
    /// What members that still have a directory of etcd learn from this one.
    pub adoption: Option<Adoption>,
    /// The members that the cluster may have; `None` without `--discover`.
    pub wanted: Option<Arc<Wanted>>,
    /// Adds the services that a port for clients must not offer.
    pub add_services: Box<dyn FnOnce(RoutesBuilder) -> RoutesBuilder>,
}

impl Member {
    pub fn start(
        options: &MemberOptions,
        runtime: &tokio::runtime::Runtime,
        mut recovered: Recovered,
        peers: PeerSetup,
        audit: &Audit,
    ) -> Result<Member, ServeError> {
        let (wiring, watch_driver) = Wiring::new(options, &recovered, runtime.handle(), audit);
        let standby = standby::open(options, &wiring.handle)?;
        let replica = &mut recovered.assembly.replica;
        replica.expect_initial_members(initial_records(options));
        if let Some(wanted) = peers.wanted.as_deref() {
            replica.keep_size(wanted.clone());
        }
        let anchors = recovered.directory.claim.anchors.clone();
        let ending = wiring.ending.clone();
        runtime.spawn(async move { ending.report(End::Stranger(anchors.replaced().await.to_string())) });
        runtime.spawn(wiring.ending.loss.clone().run());
        let backup = start_backup(options, &recovered.assembly, &wiring)?;
        let network = Network::open(options, &recovered, &wiring, peers, backup.as_ref())?;
        run_threads(options, recovered, wiring, watch_driver, network, backup, standby)
    }
}

/// The replica as its files have it.
pub struct Recovered {
    directory: Directory,
    assembly: Assembly<LogDisk, LsmStore>,
    /// Why the store is damaged.
    damage: Option<String>,
    boot: u64,
    record: MemberRecord,
    /// The memory of one call of the applier.
    piece_bytes: usize,
}

/// Why the files of a member give no replica.
pub struct OpenFailure {
    pub error: StartError,
    /// Whether the cause is damage to the log that cannot be repaired.
    pub is_log_damaged: bool,
}

impl From<StartError> for OpenFailure {
    fn from(error: StartError) -> OpenFailure {
        OpenFailure {
            error,
            is_log_damaged: false,
        }
    }
}

impl Recovered {
    pub fn open(options: &MemberOptions, mut directory: Directory) -> Result<Recovered, OpenFailure> {
        let (identity, boot) = (directory.identity.clone(), random()? as u64);
        let mut record = own_record(options, &identity);
        let (mut assembly, damage) =
            stored::open(options, &mut directory, boot).map_err(|error| OpenFailure {
                error: kubeadm::with_way_out(error, options),
                is_log_damaged: directory.is_log_damaged,
            })?;
        // With etcd's flags, the list of members outranks --initial-advertise-peer-urls, which may be stale.
        let cluster = assembly.apply.machine().cluster();
        if let Some(listed) = cluster
            .members
            .get(&identity.member)
            .filter(|_| options.etcd.identity.is_some())
        {
            record
                .peer_addresses
                .retain(|address| !listed.peer_addresses.contains(address));
            record.peer_addresses.extend(listed.peer_addresses.clone());
        }
        warn_if_apart(options, &identity, assembly.replica.raft().latest_configuration());
        let piece_bytes = options.storage.memtable_bytes / 4;
        let limit = kvorum_mvcc::MemoryLimit::new(identity.member, boot, piece_bytes);
        assembly.apply.machine_mut().limit_memory(limit);
        Ok(Recovered {
            directory,
            assembly,
            damage,
            boot,
            record,
            piece_bytes,
        })
    }
}

/// The ways to the replica and back.
struct Wiring {
    runtime: Handle,
    audit: Audit,
    mailbox: Arc<Mailbox<Notice>>,
    writes: WriteBudget,
    handle: ReplicaHandle,
    port: ReplicaPort,
    inbox: InputSender,
    notices: NoticeSender,
    ending: Ending,
    ended: watch::Receiver<Option<End>>,
    metrics: Arc<Metrics>,
    watch: WatchHandle,
    state: Reader<LsmStore>,
}

impl Wiring {
    fn new(
        options: &MemberOptions,
        recovered: &Recovered,
        runtime: &Handle,
        audit: &Audit,
    ) -> (Wiring, WatchDriver<LsmStore>) {
        let Recovered {
            directory,
            assembly,
            boot,
            ..
        } = recovered;
        let (identity, Assembly { replica, apply, .. }) = (&directory.identity, assembly);
        let workers = std::thread::available_parallelism().map_or(2, usize::from).min(8);
        let writes = WriteBudget::new(options.limits.write_limit());
        let mailbox: Arc<Mailbox<Notice>> =
            Arc::new(Mailbox::new(options.limits.requests_max, writes.clone()));
        let shown = Shown {
            cluster_id: identity.cluster_id(),
            member_id: identity.member,
            boot: *boot,
            name: identity.name.clone(),
            founders: initial_member_names(options),
        };
        let handle_options = HandleOptions {
            shards: workers,
            requests_max: options.limits.requests_max,
            request_bytes_max: options
                .limits
                .request_bytes_max
                .min(kvorum_wal::Options::default().batch_bytes_max),
            txn_ops_max: options.etcd.txn_ops_max,
            request_timeout: options.request_limit(),
            auth: options.auth,
        };
        let (handle, port) = replica_handle(
            shown,
            handle_options,
            mailbox.clone(),
            replica.status(),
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
        let ending = Ending {
            reported: Arc::new(ending),
            loss: LossWatch::new(directory, inbox.clone()),
        };

        let metrics = Arc::new(Metrics::new(Detail {
            rpc_durations: options.etcd.rpc_durations,
            slow_request: options.etcd.slow_request,
            quota_bytes: options.storage.quota.bytes as u64,
        }));
        metrics.source({
            let writes = writes.clone();
            move |page| writes.render(page)
        });
        metrics
            .committed_before
            .store(handle.status().commit, Ordering::Relaxed);
        show_key_index(&metrics, apply.machine().reader());
        let (watch, watch_driver) = watch_hub(
            assembly.apply.machine().reader(),
            hub_options(options),
            options.etcd.watch_progress.max(WATCH_PROGRESS_MIN),
            metrics.clone(),
        );
        let runtime = runtime.clone();
        let wiring = Wiring {
            state: assembly.apply.machine().reader(),
            runtime,
            audit: audit.clone(),
            mailbox,
            writes,
            handle,
            port,
            inbox,
            notices,
            ending,
            ended,
            metrics,
            watch,
        };
        (wiring, watch_driver)
    }
}

/// The connections to peers, and what travels over them beside Raft's messages.
struct Network {
    net: PeerNet,
    built: Built,
    stage: Stage,
    delays: Delays,
    rebuilder: Rebuilder,
    sender: SnapshotSender,
    phase: watch::Sender<Phase>,
    peer_service: PeerService,
    peer_port: Option<HttpServer>,
    threads: PeerThreads,
}

impl Network {
    fn open(
        options: &MemberOptions,
        recovered: &Recovered,
        wiring: &Wiring,
        peers: PeerSetup,
        backup: Option<&RunningBackup>,
    ) -> Result<Network, ServeError> {
        let Recovered {
            directory,
            damage,
            boot,
            record,
            ..
        } = recovered;
        let Wiring {
            runtime,
            writes,
            handle,
            port,
            inbox,
            notices,
            metrics,
            ..
        } = wiring;
        let (identity, apply, ending) = (
            &directory.identity,
            &recovered.assembly.apply,
            wiring.ending.clone(),
        );
        let links = Links::new(
            own_hello(identity, *boot, record),
            initial_members(options, identity),
        );
        let cluster = recovered.assembly.replica.cluster_with_leaving();
        let history = OwnHistory::new(apply.machine().reader(), handle.status().commit, options.clone());
        let threads = PeerThreads::start(peer_threads(options))
            .map_err(|error| StartError::Other(format!("cannot start the threads for peers: {error}")))?;
        let Placement { receivers, senders } = threads.placement(runtime);
        let owner = Owner {
            replica: handle.clone(),
            runtime: runtime.clone(),
            notices: notices.clone(),
            on_end: Arc::new(move |end| ending.report(end)),
            metrics: metrics.clone(),
        };
        let net = PeerNet::new(peers.calls, links, history, senders, owner);
        net.watch_leader(&options.data_dir);
        let _ = net.learn(&cluster);
        let (built, stage) = (Built::default(), Stage::default());
        let delays = Delays::new(handle.clone(), metrics, initial_member_names(options));
        let rebuilder = Rebuilder::new(
            directory.store_dir(),
            net.clone(),
            port.clone(),
            notices.clone(),
            delays.health.subscribe(),
        );
        if let Some(why) = damage {
            rebuilder.begin(why.clone());
        }
        let sender = SnapshotSender {
            net: net.clone(),
            built: built.clone(),
            outgoing: Outgoing::default(),
            notices: notices.clone(),
            runtime: runtime.clone(),
            state: apply.machine().reader(),
            health: delays.health.subscribe(),
            rebuilds: Arc::new(Semaphore::new(1)),
        };
        let receiver = SnapshotReceiver::new(
            directory.store_dir(),
            directory.claim.anchors.clone(),
            store_options(options, identity),
            machine_options(options),
            stage.clone(),
            notices.clone(),
            rebuilder.clone(),
        );
        let (phase, phases) = watch::channel(Phase::Serving);
        let drain = options.shares_peer_port().then(|| DrainSignal {
            phase: phases,
            pending: port.pending().clone(),
        });
        let peer_service = PeerService {
            inbox: inbox.clone(),
            net: net.clone(),
            snapshots: receiver,
            sender: sender.clone(),
            metrics: metrics.clone(),
            reporter: Arc::new(start_reports(options, wiring, net.clone(), backup)),
            backup: backup.map(|backup| backup.connect(&net)).unwrap_or_default(),
            handle: handle.clone(),
            drain,
            open_join: options.compat.open_join,
            writes: writes.clone(),
            adoption: peers.adoption,
            identity: identity.clone(),
            wanted: peers.wanted,
        };
        let routes = (peers.add_services)(peer_service::routes(&peer_service));
        let peer_port = (!peers.sockets.is_empty())
            .then(|| open_peer_port(receivers, peers.sockets, routes))
            .transpose()?;

        Ok(Network {
            net,
            built,
            stage,
            delays,
            rebuilder,
            sender,
            phase,
            peer_service,
            peer_port,
            threads,
        })
    }
}

fn run_threads(
    options: &MemberOptions,
    recovered: Recovered,
    wiring: Wiring,
    watch_driver: WatchDriver<LsmStore>,
    network: Network,
    backup: Option<RunningBackup>,
    standby: Arc<Standby>,
) -> Result<Member, ServeError> {
    let Recovered {
        directory,
        assembly,
        piece_bytes,
        ..
    } = recovered;
    let Assembly {
        replica,
        mut log,
        apply,
    } = assembly;
    // The log replaces the spare that its recovery used only now, so that a failed start takes no space. It does so before the
    // store's reserve limits its claims, or each restart on a full disk would cost it a spare.
    log.wal().prepare_next().map_err(StartError::other)?;
    let timer = workers::timer(&wiring)?;
    let space = workers::watch_space(options, &directory, &wiring, &network);
    if let Some(backup) = &backup {
        backup.watch_space(&space);
    }
    let files = log.reader().wal();
    let entries = log.reader();
    let writer = workers::log_writer(log, space.clone(), &wiring)?;
    let measure = workers::deletion_meter(apply.machine().reader(), &wiring);
    let quota_bytes = options.storage.quota.bytes as u64;
    let applier = workers::applier(apply, piece_bytes, quota_bytes, space, &wiring, &network)?;
    let hub = workers::watch_hub(watch_driver, &wiring)?;
    let reader = workers::log_reader(entries, &applier, &wiring)?;
    let scrub = workers::scrub(&options.backup, files, &writer, &applier, &wiring)?;
    let withdrawal = workers::withdrawal(&directory, &applier, &wiring, &network);
    let outlets = Outlets {
        pending: wiring.port.pending().clone(),
        log: writer.work.clone(),
        fetch: reader.work,
        apply: applier.work.clone(),
        peers: network.net.clone(),
        cluster_changed: cluster_watcher(
            options.clone(),
            directory,
            network.net.clone(),
            &network.rebuilder,
            wiring.ending.clone(),
        ),
        send_snapshot: Box::new(move |message| network.sender.send(message)),
        measure,
        publish: publisher(options, &wiring, network.delays),
        is_raising_history: history::start(options, &wiring.handle, &wiring.runtime),
    };
    let replica = workers::replica(replica, timer, outlets, withdrawal, &wiring);
    Ok(Member {
        handle: wiring.handle,
        port: wiring.port,
        net: network.net,
        watch: wiring.watch,
        wanted: network.peer_service.wanted.clone(),
        standby,
        backup,
        reporter: network.peer_service.reporter.clone(),
        metrics: wiring.metrics,
        writes: wiring.writes,
        ending: wiring.ending,
        ended: wiring.ended,
        inbox: wiring.inbox,
        stop: replica.stop,
        log_work: writer.work,
        apply_work: applier.work,
        replica_ended: replica.ended,
        threads: vec![writer.thread, reader.thread, applier.thread, hub, scrub.thread],
        scrubbing: scrub.work,
        phase: network.phase,
        peer_service: network.peer_service,
        _peer_port: network.peer_port,
        _peer_threads: network.threads,
    })
}

fn hub_options(options: &MemberOptions) -> HubOptions {
    HubOptions {
        ring_bytes: options.limits.watch_ring_bytes,
        stream_bytes_max: options.limits.watch_stream_bytes_max,
        ..HubOptions::default()
    }
}

fn show_key_index(metrics: &Metrics, reader: Reader<LsmStore>) {
    metrics.source(move |page| {
        page.gauge(
            "kvorum_key_index_bytes",
            "Memory used by the index of live keys, in bytes. 0 while there is no index; ranges are then read from the store.",
        )
        .sample(&[], reader.key_index_bytes().unwrap_or(0) as u64);
    });
}

fn start_backup(
    options: &MemberOptions,
    assembly: &Assembly<LogDisk, LsmStore>,
    wiring: &Wiring,
) -> Result<Option<RunningBackup>, StartError> {
    let Some(backup) = backup::configure(options)? else {
        return Ok(None);
    };
    let backed = Backed {
        location: options.backup.to.clone(),
        handle: wiring.handle.clone(),
        state: assembly.apply.machine().reader(),
        log: assembly.log.reader(),
        notices: wiring.notices.clone(),
        runtime: wiring.runtime.clone(),
        data_dir: options.data_dir.clone(),
        bulletins: Arc::default(),
        is_stopping: Arc::default(),
        space: Arc::default(),
    };
    backed.start(backup, &wiring.metrics).map(Some)
}

/// Begins to observe what `status`, `doctor` and `top` show.
fn start_reports(
    options: &MemberOptions,
    wiring: &Wiring,
    net: PeerNet,
    backup: Option<&RunningBackup>,
) -> Reporter {
    wiring.runtime.spawn(activity::take_samples(
        wiring.metrics.clone(),
        wiring.handle.clone(),
    ));
    Reporter {
        started: Instant::now(),
        handle: wiring.handle.clone(),
        watch: wiring.watch.clone(),
        conditions: Conditions {
            handle: wiring.handle.clone(),
            audit: wiring.audit.clone(),
            quota: options.storage.quota,
            of_runtime: activity::detector(options.clone(), wiring.state.clone(), net, backup),
        },
        backup: backup.map(RunningBackup::report),
        certificates: expiry::watch(options, &wiring.metrics, &wiring.runtime),
        is_exposed: activity::is_exposed(options),
        compacts: options.etcd.compaction.map(|policy| policy != Compaction::Off),
    }
}

/// Passes each status of the replica to the log and to the services.
fn publisher(
    options: &MemberOptions,
    wiring: &Wiring,
    mut delays: Delays,
) -> Box<dyn FnMut(ReplicaStatus, Health) + Send> {
    let leadership = Leadership::new(
        &options.etcd.version,
        &options.data_dir,
        initial_member_names(options),
    );
    let port = wiring.port.clone();
    let metrics = wiring.metrics.clone();
    Box::new(move |status, health| {
        metrics.activity().note_status(&status);
        leadership.note(&status, health.rebuild.is_some());
        delays.note(clock::now(), &status, health);
        port.publish_replica(status);
    })
}

fn open_peer_port(
    runtimes: Vec<Handle>,
    listeners: Vec<Socket>,
    routes: RoutesBuilder,
) -> Result<HttpServer, ServeError> {
    const PURPOSE: &str =
        "this is a member's peer port; clients use its client port (--listen-client or --listen-client-urls)";
    let routes = routes
        .purpose(PURPOSE)
        .otherwise(|| {
            Reason::PeerPort.refusal(tonic::Code::Unimplemented, format!("unknown service: {PURPOSE}"))
        })
        .build();
    let limits = HttpLimits {
        share: Share::Peers,
        ping_interval: PINGS.interval,
        ping_timeout: PINGS.timeout,
        stream_window_bytes: WINDOW_BYTES,
        connection_window_bytes: WINDOW_BYTES,
        ..HttpLimits::default()
    };
    let listeners = listeners.into_iter().map(|listener| (listener, routes.clone()));
    HttpServer::start_on(runtimes, listeners.collect(), limits)
        .map_err(|error| ServeError::Listen(format!("cannot start the peer port's threads: {error}")))
}
