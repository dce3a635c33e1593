//! The threads of the log writer and the log reader.
//!
//! The writer takes all pending writes and persists them as one batch with one fsync. Writes that arrive meanwhile form
//! the next batch. If the disk is full, the writer repeats the batch until there is space, and tells the replica to
//! reject requests that need space. Any other error stops the member.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use kvorum_node::space::{Disks, Part};
use kvorum_node::{Input, LogDriver, LogReader};
use kvorum_raft::{Persist, SnapshotMeta};
use kvorum_wal::{Disk, Space, WalError};

use crate::directory::space::SpaceWatch;
use crate::threads::apply::ApplyWork;
use crate::threads::inbox::InputSender;
use crate::threads::log_metrics::LogMetrics;

/// Pause between two attempts to write to a full disk.
const SPACE_RETRY: Duration = Duration::from_millis(250);
/// Maximum number of queued writes that the writer adds to a batch after receiving the first write.
const WRITES_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) enum LogWork {
    Persist(Persist),
    Purge(SnapshotMeta),
    /// See [`kvorum_wal::Wal::abandon`]. On a full disk nothing is done; the scrub asks again.
    Abandon {
        segment: u64,
    },
    Stop,
}

#[derive(Debug)]
pub(crate) struct FetchWork {
    pub(crate) id: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) bytes_max: usize,
}

/// The writer's work, in order.
struct WorkQueue<'a> {
    received: VecDeque<LogWork>,
    channel: &'a Receiver<LogWork>,
}

impl WorkQueue<'_> {
    fn recv_timeout(&mut self, timeout: Duration) -> Result<LogWork, RecvTimeoutError> {
        self.received
            .pop_front()
            .map_or_else(|| self.channel.recv_timeout(timeout), Ok)
    }

    /// The newest queued purge that may run before the `blocked` writes. A purge covers only applied entries, and those are durable
    /// already, unless they came with a snapshot. The purge stays queued, and does nothing the second time.
    fn early_purge(&mut self, blocked: &VecDeque<Persist>) -> Option<&SnapshotMeta> {
        self.received.extend(self.channel.try_iter());
        if blocked.iter().any(|persist| persist.snapshot.is_some()) {
            return None;
        }
        let mut newest = None;
        for work in &self.received {
            match work {
                LogWork::Persist(persist) if persist.snapshot.is_some() => break,
                LogWork::Purge(base) => newest = Some(base),
                _ => {}
            }
        }
        newest
    }
}

/// Runs the writer until [`LogWork::Stop`] or an error.
///
/// # Errors
/// Fails if the log cannot be written, purged or closed. A write to a full disk is retried instead. Unless the error
/// comes from closing the log, the replica also receives `Input::PersistFailed`.
pub(crate) fn run_writer<D: Disk>(
    mut log: LogDriver<D>,
    work: &Receiver<LogWork>,
    inbox: &InputSender,
    space: &SpaceWatch,
    metrics: &Arc<LogMetrics>,
) -> Result<(), WalError> {
    let work = &mut WorkQueue {
        received: VecDeque::new(),
        channel: work,
    };
    let mut exhausted = false;
    loop {
        match work.recv_timeout(SPACE_RETRY) {
            Ok(first) => work.received.push_front(first),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        work.received.extend(work.channel.try_iter().take(WRITES_MAX));
        let mut persists = VecDeque::new();
        while let Some(item) = work.received.pop_front() {
            match item {
                LogWork::Persist(persist) => persists.push_back(persist),
                LogWork::Purge(base) if persists.is_empty() => fatal_to_replica(log.purge(&base), inbox)?,
                // The purge stays queued during the writes before it, which may need the space that it frees.
                LogWork::Purge(_) => {
                    work.received.push_front(item);
                    write(
                        &mut log,
                        &mut persists,
                        work,
                        inbox,
                        space,
                        &mut exhausted,
                        metrics,
                    )?;
                }
                LogWork::Abandon { segment } => match log.wal().abandon(segment) {
                    Err(WalError::NoSpace { .. }) => {}
                    result => fatal_to_replica(result, inbox)?,
                },
                LogWork::Stop => {
                    write(
                        &mut log,
                        &mut persists,
                        work,
                        inbox,
                        space,
                        &mut exhausted,
                        metrics,
                    )?;
                    return log.close();
                }
            }
        }
        write(
            &mut log,
            &mut persists,
            work,
            inbox,
            space,
            &mut exhausted,
            metrics,
        )?;
        metrics.note_stats(&log.wal().stats());
        if space.needs_log_spare() {
            fatal_to_replica(log.wal().release_spare(), inbox)?;
        }
        // Reports whether the disk is too full to preallocate a segment. In that state, the log can still use its
        // existing segments, but the replica must reject requests that need more space.
        while exhausted != (log.wal().space() == Space::Exhausted) {
            exhausted = !exhausted;
            space.report(Part::Log, exhausted);
        }
        if !exhausted {
            // The next segment is preallocated here, between two batches, and not during an append.
            fatal_to_replica(log.wal().prepare_next(), inbox)?;
        }
        // Retries the preallocation on a timer. The retry cannot wait for the next write, because the member rejects
        // writes while the disk is full.
        let mut try_at = Instant::now() + SPACE_RETRY;
        while exhausted
            && let Some(next) = retry_claim(&mut log, work, inbox, space, &mut exhausted, &mut try_at)?
        {
            match next {
                LogWork::Persist(persist) => write(
                    &mut log,
                    &mut [persist].into(),
                    work,
                    inbox,
                    space,
                    &mut exhausted,
                    metrics,
                )?,
                LogWork::Purge(base) => fatal_to_replica(log.purge(&base), inbox)?,
                LogWork::Abandon { .. } => {}
                LogWork::Stop => return log.close(),
            }
        }
    }
}

/// Tries to preallocate a log segment at `try_at`, then every [`SPACE_RETRY`]. Returns `None` on success.
/// If work arrives first, returns that work. `try_at` keeps the time of the next attempt for the next call.
fn retry_claim<D: Disk>(
    log: &mut LogDriver<D>,
    work: &mut WorkQueue<'_>,
    inbox: &InputSender,
    space: &SpaceWatch,
    exhausted: &mut bool,
    try_at: &mut Instant,
) -> Result<Option<LogWork>, WalError> {
    loop {
        let left = try_at.saturating_duration_since(Instant::now());
        if !left.is_zero() {
            match work.recv_timeout(left) {
                Ok(next) => return Ok(Some(next)),
                Err(RecvTimeoutError::Disconnected) => return Ok(Some(LogWork::Stop)),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        *try_at = Instant::now() + SPACE_RETRY;
        if fatal_to_replica(log.wal().retry_claim(), inbox)? == Space::Healthy {
            *exhausted = false;
            space.report(Part::Log, false);
            return Ok(None);
        }
    }
}

fn write<D: Disk>(
    log: &mut LogDriver<D>,
    persists: &mut VecDeque<Persist>,
    work: &mut WorkQueue<'_>,
    inbox: &InputSender,
    space: &SpaceWatch,
    exhausted: &mut bool,
    metrics: &LogMetrics,
) -> Result<(), WalError> {
    if persists.is_empty() {
        return Ok(());
    }
    metrics.note_writes(persists.iter());
    let started = Instant::now();
    loop {
        match log.write(persists) {
            Ok(seq) => {
                metrics.note_batch(started.elapsed());
                inbox(Input::Persisted(seq));
                return Ok(());
            }
            Err(WalError::NoSpace { .. }) => {
                if !*exhausted {
                    *exhausted = true;
                    space.report(Part::Log, true);
                }
                std::thread::park_timeout(SPACE_RETRY);
                // Otherwise the write could wait for ever for segments that the purge behind it would free.
                if let Some(base) = work.early_purge(persists) {
                    fatal_to_replica(log.purge(base), inbox)?;
                }
            }
            Err(error) => return fatal_to_replica(Err(error), inbox),
        }
    }
}

fn fatal_to_replica<T>(result: Result<T, WalError>, inbox: &InputSender) -> Result<T, WalError> {
    if result.is_err() {
        inbox(Input::PersistFailed);
    }
    result
}

/// Runs the log reader until all senders of `work` are dropped.
pub(crate) fn run_reader<D: Disk>(
    log: &LogReader<D>,
    work: &Receiver<FetchWork>,
    inbox: &InputSender,
    applier: &Sender<ApplyWork>,
) {
    while let Ok(FetchWork {
        id,
        from,
        to,
        bytes_max,
    }) = work.recv()
    {
        let entries = log.fetch(from, to, bytes_max).unwrap_or_else(|error| {
            if error.is_damage() {
                tracing::error!("cannot read entries {from} to {to}; a peer that needs them gets a snapshot; check this member's disk ({error})");
                // A restart can drop the damaged entries once the store has them on disk. A failed send means that the member stops.
                let _ = applier.send(ApplyWork::Flush);
            } else {
                tracing::warn!(
                    "cannot read entries {from} to {to} from the log; a snapshot may have replaced them: {error}"
                );
            }
            // An empty result reports the failure. If this member has yet to apply the entries, it stops.
            Vec::new()
        });
        inbox(Input::Fetched { id, entries });
    }
}
