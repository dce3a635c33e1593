//! The threads of the log writer and the log reader.
//!
//! The writer takes all pending writes and persists them as one batch with one fsync. Writes that arrive meanwhile form
//! the next batch. If the disk is full, the writer repeats the batch until there is space, and tells the replica to
//! reject requests that need space. Any other error stops the member.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use kvorum_datadir::InputSender;
use kvorum_datadir::space::SpaceWatch;
use kvorum_raft::{Persist, SnapshotMeta};
use kvorum_replica::space::{Disks, Part};
use kvorum_replica::{Input, LogDriver, LogReader, QueuedWork, newest_purge};
use kvorum_wal::{Disk, Space, WalError};

use crate::threads::apply::ApplyWork;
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
    /// A disk has become full, so the store may need the space of spare segments.
    TendSegments,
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
    /// The purge that may run before the `blocked` writes. It stays queued, and does nothing the second time.
    fn early_purge<'a>(&'a mut self, blocked: &'a VecDeque<Persist>) -> Option<&'a SnapshotMeta> {
        self.received.extend(self.channel.try_iter());
        newest_purge(blocked.iter().map(QueuedWork::Persist).chain(self.queued()))
    }

    fn queued(&self) -> impl Iterator<Item = QueuedWork<'_>> {
        self.received.iter().filter_map(|work| match work {
            LogWork::Persist(persist) => Some(QueuedWork::Persist(persist)),
            LogWork::Purge(base) => Some(QueuedWork::Purge(base)),
            _ => None,
        })
    }
}

/// Runs the writer until [`LogWork::Stop`] or an error.
///
/// # Errors
/// Fails if the log cannot be written, purged or closed. A write to a full disk is retried instead. Unless the error
/// comes from closing the log, the replica also receives `Input::PersistFailed`.
pub(crate) fn run_writer<D: Disk>(
    log: LogDriver<D>,
    work: &Receiver<LogWork>,
    inbox: &InputSender,
    space: &SpaceWatch,
    metrics: &Arc<LogMetrics>,
) -> Result<(), WalError> {
    let work = WorkQueue {
        received: VecDeque::new(),
        channel: work,
    };
    let writer = LogWriter {
        log,
        work,
        inbox,
        space,
        metrics,
        is_exhausted: false,
        claimed_at: Instant::now(),
    };
    writer.run()
}

struct LogWriter<'a, D: Disk> {
    log: LogDriver<D>,
    work: WorkQueue<'a>,
    inbox: &'a InputSender,
    space: &'a SpaceWatch,
    metrics: &'a LogMetrics,
    /// Whether the disk is too full to preallocate a segment. The log can then still use its existing segments, but the replica
    /// must reject requests that need more space.
    is_exhausted: bool,
    /// When the log last tried to preallocate on a full disk.
    claimed_at: Instant,
}

impl<D: Disk> LogWriter<'_, D> {
    fn run(mut self) -> Result<(), WalError> {
        loop {
            let stats = self.log.wal().stats();
            self.metrics.note_stats(&stats);
            self.space.note_log(stats);

            // A write that had to wait for space may have received more work.
            if self.work.received.is_empty() {
                match self.wait_for_work() {
                    Ok(first) => self.work.received.push_back(first),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return Ok(()),
                }
            }
            self.work
                .received
                .extend(self.work.channel.try_iter().take(WRITES_MAX));
            let mut persists = VecDeque::new();
            while let Some(item) = self.work.received.pop_front() {
                match item {
                    LogWork::Persist(persist) => persists.push_back(persist),
                    // A later purge stands in for this one.
                    LogWork::Purge(_) if newest_purge(self.work.queued()).is_some() => {}
                    LogWork::Purge(base) if persists.is_empty() => {
                        fatal_to_replica(self.log.purge(&base), self.inbox)?
                    }
                    // The purge stays queued during the writes before it, which may need the space that it frees.
                    LogWork::Purge(_) => {
                        self.work.received.push_front(item);
                        self.write(&mut persists)?;
                    }
                    LogWork::Abandon { segment } => match self.log.wal().abandon(segment) {
                        Err(WalError::NoSpace { .. }) => {}
                        result => fatal_to_replica(result, self.inbox)?,
                    },
                    // That follows each batch.
                    LogWork::TendSegments => {}
                    LogWork::Stop => {
                        self.write(&mut persists)?;
                        return self.log.close();
                    }
                }
            }
            self.write(&mut persists)?;
            fatal_to_replica(self.tend_segments(), self.inbox)?;
        }
    }

    /// Times out only while a disk is full, because nothing announces free space.
    fn wait_for_work(&mut self) -> Result<LogWork, RecvTimeoutError> {
        if self.log.wal().space() == Space::Healthy && !self.space.full_parts().any() {
            Ok(self.work.channel.recv()?)
        } else {
            self.work.channel.recv_timeout(SPACE_RETRY)
        }
    }

    /// Releases or preallocates segments between two batches, so that no append has to.
    fn tend_segments(&mut self) -> Result<(), WalError> {
        let wal = self.log.wal();
        if let Some(free_bytes) = self.space.contested_bytes() {
            self.space.reserve().reclaim_from(wal, free_bytes)?;
        }
        if wal.space() == Space::Healthy {
            wal.prepare_next()?;
        } else if self.claimed_at.elapsed() >= SPACE_RETRY {
            // This cannot wait for the next write, because the member rejects writes while the disk is full.
            self.claimed_at = Instant::now();
            wal.retry_claim()?;
        }
        let space = wal.space();
        self.set_exhausted(space == Space::Exhausted);
        Ok(())
    }

    fn write(&mut self, persists: &mut VecDeque<Persist>) -> Result<(), WalError> {
        if persists.is_empty() {
            return Ok(());
        }
        self.metrics.note_writes(persists.iter());
        let started = Instant::now();
        loop {
            match self.log.write(persists) {
                Ok(seq) => {
                    if self.is_exhausted {
                        self.space.report(Part::Claimed, false);
                    }
                    self.metrics.note_batch(started.elapsed());
                    (self.inbox)(Input::Persisted(seq));
                    return Ok(());
                }
                Err(WalError::NoSpace { .. }) => {
                    self.set_exhausted(true);
                    self.space.report(Part::Claimed, true);
                    std::thread::park_timeout(SPACE_RETRY);
                    // Otherwise the write could wait for ever for segments that the purge behind it would free.
                    if let Some(base) = self.work.early_purge(persists) {
                        fatal_to_replica(self.log.purge(base), self.inbox)?;
                        self.space.note_log(self.log.wal().stats());
                    }
                }
                Err(error) => return fatal_to_replica(Err(error), self.inbox),
            }
        }
    }

    fn set_exhausted(&mut self, is_exhausted: bool) {
        if std::mem::replace(&mut self.is_exhausted, is_exhausted) != is_exhausted {
            self.space.report(Part::Log, is_exhausted);
        }
    }
}

fn fatal_to_replica<T>(result: Result<T, WalError>, inbox: &InputSender) -> Result<T, WalError> {
    if let Err(error) = &result {
        // The replica may stop the member first, and it does not know the cause.
        tracing::error!("{error}");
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc::channel;

    use kvorum_datadir::space::Need;
    use kvorum_raft::{Entry, LogId, founders_entry};
    use kvorum_wal::{Options, SimDisk, Wal};

    use super::*;

    #[test]
    fn queued_purges_do_not_split_the_writes_between_them() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/log");
        let first = kvorum_replica::recovery::founding_write(&[1]);
        let wal = Wal::create(disk.clone(), dir, Options::small(), b"", &first).unwrap();
        let (sender, work) = channel();
        for seq in 1..=3 {
            let persist = Persist {
                seq,
                hard_state: None,
                snapshot: None,
                truncate_from: None,
                entries: vec![Entry {
                    index: seq + 1,
                    ..founders_entry([1])
                }],
                commit_mark: seq,
            };
            let base = SnapshotMeta {
                last: LogId { term: 1, index: seq },
                ..SnapshotMeta::default()
            };
            sender.send(LogWork::Persist(persist)).unwrap();
            sender.send(LogWork::Purge(base)).unwrap();
        }
        sender.send(LogWork::Stop).unwrap();

        let (reporter, reports) = channel();
        let inbox: InputSender = Arc::new(move |input| reporter.send(input).unwrap());
        let need = || Need {
            dir: dir.to_owned(),
            bytes: 0,
        };
        let space = SpaceWatch::new(need(), need(), inbox.clone());
        run_writer(LogDriver::new(wal), &work, &inbox, &space, &Arc::default()).unwrap();

        assert!(matches!(reports.try_recv(), Ok(Input::Persisted(3))));
        let (_, recovered) = Wal::open(disk, dir, Options::small(), b"").unwrap();
        assert_eq!((recovered.base.index, recovered.last_index), (3, 4));
    }
}
