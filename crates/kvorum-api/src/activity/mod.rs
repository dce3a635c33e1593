//! What a member has been doing lately, for `top`, `doctor` and the console: its busiest clients and keys, slow requests, the
//! last hour as samples, and events.
//!
//! All of it is in memory, bounded whatever keys and clients come, and lost at a restart.

mod durations;
mod journal;
pub(crate) mod open_stream;
mod sampling;
mod slow;
mod top;
pub(crate) mod trace;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_proto::kvorum::v1 as pb;
use kvorum_raft::Persist;
use kvorum_replica::ReplicaStatus;

use self::journal::Journal;
use self::slow::{Slow, Stall};
use self::top::Top;
pub use self::top::merge_top;
pub use self::trace::{client as client_address, for_same_client};
use crate::limits::ledger::Ledger;
use crate::mutex::lock;
use crate::port::Traffic;
pub use crate::time::SAMPLE_INTERVAL;

/// A member reports this many holders, so that their sums over all members are right for the largest.
const HOLDERS_MAX: usize = 256;

/// The wall clock in Unix ms.
pub fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |since| since.as_millis() as u64)
}

/// Lists the certificates of a member. It may read files.
pub type Certificates = Arc<dyn Fn() -> Vec<pb::Certificate> + Send + Sync>;
/// A backup is stale beyond this age, as in `deploy/alerts.yaml`.
pub const BACKUP_AGE_MAX_MS: u64 = 60_000;
/// Tells how the backup stands; cheap.
pub type BackupReport = Arc<dyn Fn() -> pb::BackupStatus + Send + Sync>;

/// The size of the store at the end of a sample.
#[derive(Clone, Copy, Debug)]
pub struct StoreSize {
    /// The size of its files, in bytes.
    pub disk_bytes: u64,
    /// The number of live keys.
    pub keys: u64,
}

/// The recent activity of one member.
pub struct Activity {
    top: Mutex<Top>,
    /// The exact numbers of reads and of writes in the present sample.
    served: [AtomicU64; 2],
    /// Whether `top` has left out a request of the present sample.
    is_sampling: AtomicBool,
    slow: Mutex<Slow>,
    journal: Mutex<Journal>,
    pub(crate) ledger: Ledger,
    /// The connections of clients, once their port is open.
    pub client_port: OnceLock<Arc<Traffic>>,
    /// When the log last reported a refusal for a quota.
    quota_logged: Mutex<Option<Instant>>,
    /// The free space of the log's or the store's disk, whichever has less, in bytes; 0 if it is not known.
    pub disk_free_bytes: AtomicU64,
}

impl Default for Activity {
    fn default() -> Self {
        Activity {
            top: Mutex::new(Top::new(Instant::now())),
            served: Default::default(),
            is_sampling: AtomicBool::new(false),
            slow: Mutex::default(),
            journal: Mutex::new(Journal::new(now_ms())),
            ledger: Ledger::default(),
            client_port: OnceLock::new(),
            quota_logged: Mutex::default(),
            disk_free_bytes: AtomicU64::new(0),
        }
    }
}

impl Activity {
    /// Notes the replica's status, each time that it is published.
    pub fn note_status(&self, status: &ReplicaStatus) {
        lock(&self.slow).note_leader(status.leader != 0, Instant::now());
        lock(&self.journal).note_status(status, now_ms());
    }

    /// The part of a checkup that the journal knows.
    pub(crate) fn checkup(&self, request: &pb::CheckupRequest) -> pb::MemberReport {
        lock(&self.journal).report(request)
    }

    /// The busiest clients and keys, the largest holders, and the last slow requests.
    pub(crate) fn top(&self) -> pb::TopResponse {
        let slow_requests = Vec::from(lock(&self.slow).requests.clone());
        let busiest = lock(&self.top).report(Instant::now());
        pb::TopResponse {
            slow_requests,
            holders: self.ledger.largest(HOLDERS_MAX),
            is_estimated: busiest.is_estimated || self.is_sampling.load(Relaxed),
            ..busiest
        }
    }

    /// Notes a write to the log, before it is made.
    pub fn note_persist(&self, persist: &Persist) {
        lock(&self.journal).note_persist(persist);
    }

    /// A batch of the log has just become durable.
    pub fn note_fsync(&self, took: Duration) {
        lock(&self.journal).note_fsync(took);
        self.note_stall(Stall::Disk, took);
    }

    /// A batch of entries has just been applied.
    pub(crate) fn note_apply(&self, took: Duration) {
        self.note_stall(Stall::Apply, took);
    }

    fn note_stall(&self, stall: Stall, took: Duration) {
        if took >= slow::STALL_MIN {
            lock(&self.slow).note_stall(stall, Instant::now(), took);
        }
    }

    /// Whether the log should report a passed quota now: once a minute.
    pub(crate) fn is_quota_due(&self) -> bool {
        let mut logged = lock(&self.quota_logged);
        let is_due = logged.is_none_or(|at| at.elapsed() >= Duration::from_secs(60));
        if is_due {
            *logged = Some(Instant::now());
        }
        is_due
    }

    /// Ends a sample. Call it at each multiple of [`SAMPLE_INTERVAL`] on the wall clock.
    pub fn end_sample(&self, store: StoreSize) {
        let is_estimated = self.is_sampling.swap(false, Relaxed);
        let [reads, writes] = lock(&self.top).next_slot(Instant::now(), is_estimated);
        let interval_ms = SAMPLE_INTERVAL.as_millis() as u64;
        let sample = pb::Sample {
            time_ms: (now_ms() + interval_ms / 2) / interval_ms * interval_ms,
            reads: self.served[0].swap(0, Relaxed),
            writes: self.served[1].swap(0, Relaxed),
            read_p50_us: reads.quantile_us(0.5),
            read_p99_us: reads.quantile_us(0.99),
            write_p50_us: writes.quantile_us(0.5),
            write_p99_us: writes.quantile_us(0.99),
            fsync_p99_us: 0,
            db_bytes: store.disk_bytes,
            keys: store.keys,
        };
        lock(&self.journal).add_sample(sample);
    }
}
