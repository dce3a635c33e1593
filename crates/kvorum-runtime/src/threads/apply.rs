//! The applier thread. It applies committed entries, completes the waiting requests and publishes watch events. Between
//! batches it maintains the store. If the store turns out to be damaged, it only waits for the snapshot that replaces it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use kvorum_api::clock;
use kvorum_api::metrics::Metrics;
use kvorum_api::replica::handle::{ReplicaPort, StoreMetrics, StoreUpkeep};
use kvorum_api::replica::mailbox::Mailbox;
use kvorum_api::replica::watching::WatchHandle;
use kvorum_datadir::reopen::settle_install;
use kvorum_model::Error;
use kvorum_mvcc::lsm::{InstallRecord, Scrub};
use kvorum_mvcc::watch::Previous;
use kvorum_mvcc::{Applied, LsmStore, Store, StoreError};
use kvorum_raft::{Entry, LogId, SnapshotMeta};
use kvorum_replica::space::QuotaMeter;
use kvorum_replica::{ApplyDriver, Input, Staged};
use tokio::sync::oneshot;

use crate::inbox::Notice;
use crate::peers::rebuild::Rebuilder;
use crate::peers::snapshots::{Built, Stage, snapshot_for};
use crate::threads::apply_fill::FillMeter;
use crate::threads::apply_space::ApplierSpace;

/// The pauses between maintenance steps double from this one, while there is no work.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// An idle member notices within this time that another program has filled its disk, or that a reader has found damage.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The pause while compacted history is being removed. A step is small, so [`PAUSE_MIN`] would hold removal far below its rate limit.
const BETWEEN_REMOVALS: Duration = Duration::from_millis(5);
/// Queued entries are merged into one batch until the batch has this many entries.
const ENTRIES_MAX: usize = 8192;
/// Larger entries are reported at once, because the replica holds their memory until then.
const LAZY_REPORT_BYTES_MAX: usize = 64 << 10;
/// How often the store's metrics are published, in ms.
const METRICS_INTERVAL_MS: u64 = 200;

/// Rewrites the store's files as the last step of a defragmentation. Must run on a thread that may block.
pub(crate) type Rewrite = Box<dyn FnOnce() -> Result<(), StoreError> + Send>;

pub(crate) enum ApplyWork {
    Apply(Vec<Entry>),
    BuildSnapshot {
        peer: u64,
        at_least: u64,
    },
    Install {
        staged: Staged,
        meta: SnapshotMeta,
    },
    InstallSettled(LogId),
    DropStaged(Staged),
    Housekeep {
        time_ms: u64,
    },
    /// Remove compacted revisions, flush, and reply with a closure that rewrites the store.
    Defragment(oneshot::Sender<Rewrite>),
    /// Publish the store's metrics now, then reply on the channel.
    Metrics(oneshot::Sender<()>),
    /// Reply with a round of the scrub.
    Scrub(Sender<Scrub>),
    /// Make the store durable, so that the log can be purged.
    Flush,
    Stop,
}

pub(crate) struct Applier {
    pub(crate) driver: ApplyDriver<LsmStore>,
    pub(crate) mailbox: Arc<Mailbox<Notice>>,
    pub(crate) port: ReplicaPort,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) watch: WatchHandle,
    pub(crate) built: Built,
    pub(crate) stage: Stage,
    /// Pending snapshot requests, as (peer ID, log index). A snapshot is built once that index is applied.
    pub(crate) wanted: Vec<(u64, u64)>,
    pub(crate) metrics_at: u64,
    /// When the applier last had work, or saw that the result of the store's background work is awaited.
    pub(crate) busy_at: Instant,
    /// The log index up to which the store is flushed, as last reported to the replica.
    pub(crate) flushed_told: u64,
    /// Maximum bytes of entries to apply between two maintenance steps; a fraction of the memtable size. This limits
    /// how much unflushed data builds up in memory before maintenance detects a full disk.
    pub(crate) piece_bytes: usize,
    pub(crate) space: ApplierSpace,
    pub(crate) quota: QuotaMeter,
    pub(crate) fill: FillMeter,
    /// Pending defragmentation requests.
    pub(crate) defragmenting: Vec<oneshot::Sender<Rewrite>>,
    pub(crate) rebuilder: Rebuilder,
}

impl Applier {
    /// Runs until [`ApplyWork::Stop`], or until all senders are gone.
    ///
    /// # Errors
    /// Fails if an entry cannot be applied, a snapshot cannot be built or installed, or store maintenance fails, and the
    /// cause is not a damaged store. The member must then stop.
    pub(crate) fn run(mut self, work: &Receiver<ApplyWork>) -> Result<(), String> {
        self.driver.machine_mut().set_reads_previous(false);
        // The cluster's quotas must count from the first write on.
        self.publish_store_metrics();
        // Work that was taken from the queue and is next. It outlives a failure, because it may be an install.
        let mut pending = None;
        loop {
            if self.rebuilder.is_damaged() && !self.await_rebuild(pending.take().into_iter().chain(work))? {
                return Ok(());
            }
            let Err(error) = self.serve(work, &mut pending) else {
                return Ok(());
            };
            let Some(why) = self.driver.machine().store().damage() else {
                return Err(error);
            };
            self.wanted.clear();
            self.defragmenting.clear();
            self.rebuilder.begin(why);
            self.watch.end_streams();
        }
    }

    /// Drops all work on the damaged store until a snapshot is installed. Returns false if the applier must stop instead.
    fn await_rebuild(&mut self, work: impl Iterator<Item = ApplyWork>) -> Result<bool, String> {
        for next in work {
            match next {
                ApplyWork::Install { staged, meta } => return self.install(staged, meta).map(|()| true),
                ApplyWork::DropStaged(staged) => drop(self.stage.take(staged)),
                ApplyWork::Stop => break,
                _ => {}
            }
        }
        Ok(false)
    }

    /// Does the work until the applier must stop, or until an error.
    fn serve(&mut self, work: &Receiver<ApplyWork>, pending: &mut Option<ApplyWork>) -> Result<(), String> {
        loop {
            let next = match pending.take() {
                Some(next) => next,
                None => match work.recv_timeout(self.pause()) {
                    Ok(next) => next,
                    Err(RecvTimeoutError::Timeout) => {
                        self.maintain()?;
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) => return Ok(()),
                },
            };
            match next {
                ApplyWork::Apply(mut entries) => {
                    while entries.len() < ENTRIES_MAX {
                        match work.try_recv() {
                            Ok(ApplyWork::Apply(more)) => entries.extend(more),
                            Ok(other) => {
                                *pending = Some(other);
                                break;
                            }
                            Err(_) => break,
                        }
                    }
                    self.apply(entries)?;
                }
                ApplyWork::BuildSnapshot { peer, at_least } => self.wanted.push((peer, at_least)),
                ApplyWork::Install { staged, meta } => self.install(staged, meta)?,
                ApplyWork::InstallSettled(last) => self.settle(last)?,
                ApplyWork::DropStaged(staged) => drop(self.stage.take(staged)),
                ApplyWork::Housekeep { time_ms } => {
                    self.report(Input::Housekeeping(self.driver.housekeeping(time_ms)));
                }
                ApplyWork::Defragment(done) => self.defragmenting.push(done),
                ApplyWork::Metrics(done) => {
                    self.publish_store_metrics();
                    // An error means that the caller no longer waits.
                    let _ = done.send(());
                }
                ApplyWork::Scrub(answer) => drop(answer.send(self.driver.machine().store().begin_scrub())),
                ApplyWork::Flush => match self.driver.machine().store().flush() {
                    Ok(()) | Err(StoreError::NoSpace) => {}
                    Err(error) => return Err(error.to_string()),
                },
                ApplyWork::Stop => return Ok(()),
            }
            self.build_wanted()?;
            self.maintain()?;
            self.busy_at = Instant::now();
        }
    }

    /// How long to wait for work before the next maintenance step.
    fn pause(&self) -> Duration {
        let machine = self.driver.machine();
        if self.space.keeper.is_store_full() {
            PAUSE_MIN
        } else if !self.defragmenting.is_empty() || machine.is_warming_up() {
            Duration::ZERO
        } else if machine.is_removing() {
            BETWEEN_REMOVALS
        } else if self.space.is_short() {
            PAUSE_MIN
        } else {
            self.busy_at.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)
        }
    }

    /// Applies entries in pieces of about `piece_bytes`, and runs maintenance between the pieces to detect a full disk.
    /// Otherwise, a large batch that cannot be flushed could exceed the store's memory limit.
    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        let mut piece = Vec::new();
        let mut bytes = 0;
        for entry in entries {
            if bytes > 0 && bytes + entry.data.len() > self.piece_bytes {
                self.apply_piece(std::mem::take(&mut piece), std::mem::take(&mut bytes))?;
                self.maintain()?;
            }
            bytes += entry.data.len();
            piece.push(entry);
        }
        self.apply_piece(piece, bytes)
    }

    /// Applies one piece of a batch. While the disk is full, applied entries stay in the store's memtables. Once those are all
    /// taken, the call blocks until the disk has space.
    fn apply_piece(&mut self, entries: Vec<Entry>, bytes: usize) -> Result<(), String> {
        let started = Instant::now();
        self.driver.machine_mut().set_watched(self.watch.has_streams());
        let done = self
            .driver
            .apply_waiting(entries, &mut |store, needed_bytes| {
                self.space.wait(store, needed_bytes)
            })
            .map_err(|error| error.to_string())?;
        self.space.keeper.note_applied(bytes);
        self.metrics.note_apply(started.elapsed());
        if self.fill.note_applied(self.driver.machine(), bytes) {
            self.publish_store_metrics();
        }
        let unread = self.driver.machine_mut().take_unread();
        self.metrics.note_applied(&done.replies);
        for unread in &unread {
            self.metrics.note_applied(std::slice::from_ref(unread.outline()));
        }
        self.note_skipped(&done.replies)?;
        // Publishes events before replying. Otherwise, a watch that a client creates after its write has returned could
        // wrongly receive the events of that write.
        let wants_previous = !done.events.is_empty() && self.watch.wants_previous();
        let previous = wants_previous.then(|| Previous::of(self.driver.machine().reader().view()));
        self.watch.publish_batch(done.events, previous, &done.auth);
        self.port.note_auth(done.auth);
        self.port.complete(done.replies);
        self.port.complete_unread(unread);
        self.flushed_told = done.report.flushed;
        if done.report.is_routine() && bytes <= LAZY_REPORT_BYTES_MAX {
            self.mailbox
                .send_lazily(Notice::Input(Input::Applied(done.report)));
        } else {
            self.report(Input::Applied(done.report));
        }
        Ok(())
    }

    fn report(&self, input: Input) {
        self.mailbox.send(Notice::Input(input));
    }

    /// If the option `skip-entry` made the applier skip entries, flushes the store and logs the last skipped entry.
    /// A restart does not replay flushed entries, so the next start no longer needs the option.
    fn note_skipped(&self, replies: &[Applied]) -> Result<(), String> {
        let is_skipped = |reply: &&Applied| matches!(reply.result, Err(Error::Skipped));
        let Some(last) = replies.iter().rfind(is_skipped) else {
            return Ok(());
        };
        match self.driver.machine().store().flush() {
            Ok(()) => tracing::warn!(index = last.index, "skipped an entry, its request is lost"),
            Err(StoreError::NoSpace) => tracing::warn!(
                index = last.index,
                "skipped an entry, its request is lost; the disk is full: keep skip-entry set for the next start"
            ),
            Err(error) => return Err(error.to_string()),
        }
        Ok(())
    }

    fn build_wanted(&mut self) -> Result<(), String> {
        let applied = self.driver.applied().index;
        for (peer, _) in self.wanted.extract_if(.., |(_, at_least)| *at_least <= applied) {
            let meta = self.driver.snapshot_meta().map_err(|error| error.to_string())?;
            let snapshot = snapshot_for(&self.driver.machine().reader(), &self.port.member_label(peer));
            self.built.put(peer, snapshot);
            self.mailbox
                .send(Notice::Input(Input::SnapshotBuilt { peer, meta }));
        }
        Ok(())
    }

    /// Runs one step of a defragmentation. Entries are applied between the steps. All pending defragmentation requests
    /// are completed together.
    fn defragment(&mut self) -> Result<(), String> {
        if self.defragmenting.is_empty() || self.space.keeper.is_store_full() {
            return Ok(());
        }
        let machine = self.driver.machine_mut();
        let flushed = match machine.remove_now() {
            Ok(true) => return Ok(()),
            Ok(false) => machine.store().flush(),
            Err(error) => Err(error),
        };
        match flushed {
            Ok(()) => {}
            Err(StoreError::NoSpace) => return Ok(()),
            Err(error) => return Err(error.to_string()),
        }
        for done in self.defragmenting.drain(..) {
            // An error means that the caller no longer waits.
            let _ = done.send(Box::new(self.driver.machine().store().rewrite()));
        }
        Ok(())
    }

    fn install(&mut self, staged: Staged, meta: SnapshotMeta) -> Result<(), String> {
        let last = meta.last;
        let machine = self.stage.take(staged);
        let machine =
            machine.ok_or_else(|| format!("cannot install the snapshot at {last:?}: it is not staged"))?;
        let (store, record) = (machine.store(), record_of(last));
        // The snapshot is on the disk already, but the switch to it writes a small file.
        let replaced = loop {
            let attempt = if self.rebuilder.is_damaged() {
                store
                    .replace_damaged(record)
                    .map(|aside| self.rebuilder.end(&aside))
            } else {
                store.make_current(record)
            };
            if attempt != Err(StoreError::NoSpace) || !self.space.wait(store, 0) {
                break attempt;
            }
        };
        replaced.map_err(|error| error.to_string())?;
        let report = self.driver.install(machine);
        self.port.forget_tokens();
        tracing::info!(index = last.index, "installed a snapshot");
        self.watch.reset(report.revision);
        self.report(Input::Installed { meta, report });
        Ok(())
    }

    fn settle(&mut self, last: LogId) -> Result<(), String> {
        let store = self.driver.machine().store();
        let cleared = settle_install(store, record_of(last));
        cleared.map_err(|error| error.to_string())
    }

    /// Maintains the store between batches: flushes it, removes compacted revisions and publishes metrics. A full disk
    /// is not an error.
    fn maintain(&mut self) -> Result<(), String> {
        let started = Instant::now();
        let now_ms = clock::now() / 1000;
        self.space
            .maintain(self.driver.machine_mut(), now_ms)
            .map_err(|error| error.to_string())?;
        self.defragment()?;
        let tally = self.driver.machine_mut().take_tally();
        self.metrics.note_store_work(tally, started);
        if tally.removal_steps > 0 {
            self.busy_at = started;
        }
        if now_ms >= self.metrics_at || tally.has_removed_all {
            self.metrics_at = now_ms + METRICS_INTERVAL_MS;
            self.publish_store_metrics();
            let machine = self.driver.machine();
            if machine.flushed() > self.flushed_told {
                self.flushed_told = machine.flushed();
                self.report(Input::Applied(self.driver.progress()));
            }
        }
        Ok(())
    }

    fn publish_store_metrics(&mut self) {
        let machine = self.driver.machine();
        let store = machine.store().upkeep();
        let metrics = StoreMetrics {
            disk_bytes: store.bytes_in_use + store.garbage_bytes,
            sessions: machine.sessions() as u64,
            idempotency_keys: machine.idempotency_keys() as u64,
        };
        let fill = self.fill.measure(machine, store);
        let quota_bytes = self.fill.limits().quota_bytes;
        self.quota.set_quota(quota_bytes);
        self.space.keeper.set_quota(quota_bytes);
        let charged_bytes = self.quota.measure(machine, store);
        if store.is_survey_requested || self.quota.is_waiting() || self.fill.is_waiting() {
            self.busy_at = Instant::now();
        }
        let upkeep = StoreUpkeep {
            store,
            exempt_bytes: metrics.disk_bytes - charged_bytes,
            surveyed_compaction: Some(self.quota.surveyed_compaction()),
        };
        self.port.publish_measurement(metrics, upkeep, fill);
    }
}

fn record_of(last: LogId) -> InstallRecord {
    InstallRecord {
        index: last.index,
        term: last.term,
    }
}
