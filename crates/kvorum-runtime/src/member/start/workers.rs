//! Starts each thread and task of a member. When one of them fails or panics, the member ends.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Instant;

use kvorum_api::replica::watching::WatchDriver;
use kvorum_datadir::log_disk::LogDisk;
use kvorum_datadir::space::SpaceWatch;
use kvorum_datadir::{Directory, StartError};
use kvorum_mvcc::{LsmStore, Reader};
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupOptions;
use kvorum_replica::space::{QuotaMeter, Scale, SpaceKeeper};
use kvorum_replica::{ApplyDriver, Input, LogDriver, LogReader, Replica, Unmeasured};
use kvorum_wal::WalReader;

use super::{Network, Wiring};
use crate::ending::End;
use crate::inbox::Notice;
use crate::member::shutdown::{task, thread};
use crate::member::withdrawal::Withdrawal;
use crate::threads::apply::{Applier, ApplyWork};
use crate::threads::apply_fill::FillMeter;
use crate::threads::apply_space::ApplierSpace;
use crate::threads::free_space::report_free_space;
use crate::threads::full_peers;
use crate::threads::log::{FetchWork, LogWork, run_reader, run_writer};
use crate::threads::log_metrics::LogMetrics;
use crate::threads::replica::{self, Outlets};
use crate::threads::scrub::Scrubber;
use crate::threads::timer::Timer;

/// A running thread, and the channel on which it waits.
pub(super) struct Worker<Work> {
    pub(super) work: mpsc::Sender<Work>,
    pub(super) thread: JoinHandle<()>,
}

/// The running event loop of the replica.
pub(super) struct ReplicaTask {
    pub(super) stop: Arc<AtomicBool>,
    /// Disconnects when the task ends.
    pub(super) ended: mpsc::Receiver<()>,
}

pub(super) fn watch_space(
    options: &MemberOptions,
    directory: &Directory,
    wiring: &Wiring,
    network: &Network,
) -> Arc<SpaceWatch> {
    let (log_need, store_need) = directory.needs(options);
    let space = Arc::new(SpaceWatch::new(log_need, store_need, wiring.inbox.clone()));
    wiring.runtime.spawn(full_peers::watch(
        network.net.clone(),
        network.delays.health.subscribe(),
        wiring.handle.clone(),
        wiring.notices.clone(),
    ));
    wiring.runtime.spawn(report_free_space(
        space.clone(),
        wiring.handle.clone(),
        wiring.metrics.clone(),
        wiring.notices.clone(),
    ));
    directory.log_disk.report_to(space.clone());
    space
}

pub(super) fn log_writer(
    log: LogDriver<LogDisk>,
    space: Arc<SpaceWatch>,
    wiring: &Wiring,
) -> Result<Worker<LogWork>, StartError> {
    let inbox = wiring.inbox.clone();
    let metrics = LogMetrics::on(&wiring.metrics);
    let (work, queue) = mpsc::channel();
    let thread = thread("log", &wiring.ending, move || {
        let ended = run_writer(log, &queue, &inbox, &space, &metrics);
        ended.err().map(|error| End::Fatal(error.to_string()))
    })?;
    Ok(Worker { work, thread })
}

pub(super) fn log_reader(
    log: LogReader<LogDisk>,
    applier: &Worker<ApplyWork>,
    wiring: &Wiring,
) -> Result<Worker<FetchWork>, StartError> {
    let applier = applier.work.clone();
    let inbox = wiring.inbox.clone();
    let (work, queue) = mpsc::channel();
    let thread = thread("log-reader", &wiring.ending, move || {
        run_reader(&log, &queue, &inbox, &applier);
        None
    })?;
    Ok(Worker { work, thread })
}

pub(super) fn applier(
    driver: ApplyDriver<LsmStore>,
    piece_bytes: usize,
    quota_bytes: u64,
    space: Arc<SpaceWatch>,
    wiring: &Wiring,
    network: &Network,
) -> Result<Worker<ApplyWork>, StartError> {
    let applier = Applier {
        driver,
        mailbox: wiring.mailbox.clone(),
        port: wiring.port.clone(),
        metrics: wiring.metrics.clone(),
        watch: wiring.watch.clone(),
        built: network.built.clone(),
        stage: network.stage.clone(),
        wanted: Vec::new(),
        metrics_at: 0,
        busy_at: Instant::now(),
        flushed_told: 0,
        piece_bytes,
        quota: QuotaMeter::new(quota_bytes, Scale::REAL),
        fill: FillMeter::new(quota_bytes),
        space: ApplierSpace {
            keeper: SpaceKeeper::new(quota_bytes, Scale::REAL),
            disks: space,
            port: wiring.port.clone(),
            mailbox: wiring.mailbox.clone(),
            ended: wiring.ended.clone(),
        },
        defragmenting: Vec::new(),
        rebuilder: network.rebuilder.clone(),
    };
    let (work, queue) = mpsc::channel();
    let thread = thread("apply", &wiring.ending, move || {
        applier.run(&queue).err().map(End::Fatal)
    })?;
    Ok(Worker { work, thread })
}

/// Measures deletions for the replica, on a thread that may block.
pub(super) fn deletion_meter(state: Reader<LsmStore>, wiring: &Wiring) -> Box<dyn Fn(Unmeasured) + Send> {
    let runtime = wiring.runtime.clone();
    let notices = wiring.notices.clone();
    Box::new(move |deletions| {
        let state = state.clone();
        let notices = notices.clone();
        runtime.spawn_blocking(move || {
            notices(Notice::Input(Input::Measured(deletions.measure(&state.view()))))
        });
    })
}

pub(super) fn watch_hub(
    driver: WatchDriver<LsmStore>,
    wiring: &Wiring,
) -> Result<JoinHandle<()>, StartError> {
    thread("watch", &wiring.ending, move || {
        driver.run().err().map(|error| End::Fatal(error.to_string()))
    })
}

/// The scrub takes no work. It ends when its channel is dropped.
pub(super) fn scrub(
    options: &BackupOptions,
    log: WalReader<LogDisk>,
    writer: &Worker<LogWork>,
    applier: &Worker<ApplyWork>,
    wiring: &Wiring,
) -> Result<Worker<()>, StartError> {
    let owners = (writer.work.clone(), applier.work.clone());
    let (scrubber, work) = Scrubber::new(options, log, owners, &wiring.metrics);
    let thread = thread("scrub", &wiring.ending, move || {
        scrubber.run();
        None
    })?;
    Ok(Worker { work, thread })
}

pub(super) fn withdrawal(
    directory: &Directory,
    applier: &Worker<ApplyWork>,
    wiring: &Wiring,
    network: &Network,
) -> Withdrawal {
    Withdrawal {
        handle: wiring.handle.clone(),
        port: wiring.port.clone(),
        mailbox: wiring.mailbox.clone(),
        watch: wiring.watch.clone(),
        applier: applier.work.clone(),
        rebuilder: network.rebuilder.clone(),
        _claim: directory.claim.clone(),
    }
}

pub(super) fn timer(wiring: &Wiring) -> Result<Timer, StartError> {
    let _context = wiring.runtime.enter();
    Timer::new().map_err(|error| StartError::Other(format!("cannot create the replica's timer: {error}")))
}

pub(super) fn replica(
    replica: Replica,
    timer: Timer,
    outlets: Outlets,
    withdrawal: Withdrawal,
    wiring: &Wiring,
) -> ReplicaTask {
    let loss = wiring.ending.loss.clone();
    let mailbox = wiring.mailbox.clone();
    let stop = Arc::new(AtomicBool::new(false));
    let ended = task("replica", &wiring.ending, &wiring.runtime, {
        let stop = stop.clone();
        async move {
            let end = replica::run(replica, timer, &mailbox, outlets, &stop).await;
            if matches!(end, End::Fatal(_))
                && let Some(lost) = loss.look()
            {
                withdrawal.run(&lost, &stop).await;
                return End::Stopped;
            }
            end
        }
    });
    ReplicaTask { stop, ended }
}
