//! The thread that reads the log and the store slowly, so that damage is found while the other members still have good copies.
//!
//! A damaged store fails, and the applier has it rebuilt. A damaged segment of the log is given up: the store is flushed, so that
//! the segment holds nothing that a restart needs, and the log goes on in another one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use kvorum_api::activity::now_ms;
use kvorum_api::metrics::Metrics;
use kvorum_datadir::log_disk::LogDisk;
use kvorum_options::backup::BackupOptions;
use kvorum_wal::{WalError, WalReader};

use crate::threads::apply::ApplyWork;
use crate::threads::log::LogWork;

/// The first round begins this long after the start at the latest, so that a member that restarts often has rounds, too.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How often a damaged segment is looked for until it is gone, and after how many looks the operator is told.
const REPAIR_POLL: Duration = Duration::from_secs(1);
const REPAIR_POLLS: u32 = 60;

#[derive(Default)]
struct Figures {
    read_bytes: AtomicU64,
    ended_s: AtomicU64,
    harmless: AtomicU64,
    is_log_damaged: AtomicU64,
}

pub(crate) struct Scrubber {
    options: BackupOptions,
    log: WalReader<LogDisk>,
    log_work: Sender<LogWork>,
    apply_work: Sender<ApplyWork>,
    /// Disconnects when the member stops.
    alive: Receiver<()>,
    figures: Arc<Figures>,
}

impl Scrubber {
    /// The scrub ends when the returned sender is dropped.
    pub(crate) fn new(
        options: &BackupOptions,
        log: WalReader<LogDisk>,
        (log_work, apply_work): (Sender<LogWork>, Sender<ApplyWork>),
        metrics: &Metrics,
    ) -> (Scrubber, Sender<()>) {
        let ((running, alive), figures) = (mpsc::channel(), Arc::new(Figures::default()));
        let shown = figures.clone();
        metrics.source(move |page| {
            let figure = |figure: &AtomicU64| figure.load(Ordering::Relaxed);
            page.counter(
                "kvorum_scrub_read_bytes_total",
                "Bytes of the log and the store that the scrub has checked.",
            )
            .sample(&[], figure(&shown.read_bytes));
            page.counter(
                "kvorum_scrub_harmless_damage_total",
                "Files of the store in which only deleted data was damaged.",
            )
            .sample(&[], figure(&shown.harmless));
            page.gauge(
                "kvorum_scrub_last_timestamp_seconds",
                "When the last round of the scrub ended; 0 before the first.",
            )
            .sample(&[], figure(&shown.ended_s));
            page.gauge(
                "kvorum_log_damaged",
                "Whether the scrub has found damage in the log that is not repaired yet.",
            )
            .sample(&[], figure(&shown.is_log_damaged));
        });
        let options = options.clone();
        let scrubber = Scrubber {
            options,
            log,
            log_work,
            apply_work,
            alive,
            figures,
        };
        (scrubber, running)
    }

    pub(crate) fn run(&self) {
        let mut pause = self.options.scrub_interval.min(FIRST_PAUSE_MAX);
        while !pause.is_zero() && self.wait(pause) && self.check_log() && self.check_store() {
            self.figures.ended_s.store(now_ms() / 1000, Ordering::Relaxed);
            pause = self.options.scrub_interval;
        }
    }

    /// Like all other functions here, returns false if the member stops.
    fn wait(&self, pause: Duration) -> bool {
        self.alive.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
    }

    fn pace(&self, bytes: u64) -> bool {
        self.figures.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.wait(Duration::from_secs_f64(
            bytes as f64 / self.options.scrub_rate as f64,
        ))
    }

    fn check_log(&self) -> bool {
        // Under a heavy load, new segments appear faster than they are checked.
        let (mut after, last) = (0, self.log.last_segment());
        while after < last {
            let checked = self.log.scrub(after, &mut |bytes| {
                self.pace(bytes);
            });
            after = match checked {
                Ok(segment) => segment.unwrap_or(last),
                Err(WalError::Corrupt {
                    segment, file, why, ..
                }) => {
                    tracing::error!(
                        "the log is damaged in {} ({why}); this member replaces that file",
                        file.display()
                    );
                    return self.repair_log(segment);
                }
                Err(error) => {
                    tracing::error!("the scrub cannot read the log: {error}; check this member's disk");
                    return true;
                }
            };
        }
        true
    }

    fn repair_log(&self, segment: u64) -> bool {
        self.figures.is_log_damaged.store(1, Ordering::Relaxed);
        for polls in 1.. {
            // A failed send means that the member stops.
            let _ = self.log_work.send(LogWork::Abandon { segment });
            let _ = self.apply_work.send(ApplyWork::Flush);
            if !self.wait(REPAIR_POLL * polls.min(REPAIR_POLLS / 6)) {
                return false;
            }
            if !self.log.has_segment(segment) {
                break;
            }
            if polls == REPAIR_POLLS {
                tracing::error!(
                    "the damaged part of the log is still needed, by a slow peer, by the backup, or by a store that cannot be \
                     flushed; run `kvorum doctor`, and save a snapshot before you restart this member"
                );
            }
        }
        self.figures.is_log_damaged.store(0, Ordering::Relaxed);
        tracing::warn!("replaced the damaged file of the log; check this member's disk");
        true
    }

    fn check_store(&self) -> bool {
        let (answer, answered) = mpsc::channel();
        let _ = self.apply_work.send(ApplyWork::Scrub(answer));
        // There is no answer while the store is rebuilt.
        let Ok(mut scrub) = answered.recv() else {
            return true;
        };
        let mut goes_on = true;
        while goes_on {
            match scrub.step(&mut |bytes| goes_on &= self.pace(bytes)) {
                Ok(true) => {
                    for file in scrub.take_harmless() {
                        self.figures.harmless.fetch_add(1, Ordering::Relaxed);
                        tracing::warn!(
                            "found damage in {}, only in deleted data; check this member's disk",
                            file.display()
                        );
                    }
                }
                Ok(false) => break,
                Err(error) => {
                    tracing::error!("the scrub has failed: {error}");
                    break;
                }
            }
        }
        goes_on
    }
}
