//! The backup's side of a member: one thread for the [`changes`], one for the [`bases`].
//!
//! The writer renews the *tip* every two seconds: the head as it would be stored now. The others get it from the location or from
//! a [`bulletin`], and take over when it stands still ([`turn`]). Two writers at once do no harm: committed entries are the same
//! on all members, and objects may overlap. Nothing here is waited for by a write. While the location is away, the member keeps
//! its log within the log's usual limit and the space on its disk, and after that the backup has a gap.

mod audit;
mod bases;
mod bulletin;
mod changes;
mod dispute;
mod heartbeats;
mod monitor;
mod pace;
mod readback;
mod shared;
mod space;
mod survey;
mod turn;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_raft::Entry;

pub(crate) use self::bases::Bases;
use self::bulletin::Bulletins;
pub(crate) use self::changes::Shipper;
pub use self::dispute::ForeignBackup;
use self::pace::Pace;
pub(crate) use self::shared::Shared;
use self::shared::Thread;
use crate::{Key, Lineage, Location, Membership, Point, now_ms};

/// About the content of one object, in bytes.
const OBJECT_BYTES: usize = crate::salvage::PART_BYTES;
/// The pause of a thread that has nothing to do.
const POLL: Duration = Duration::from_millis(500);
/// The same while the member stops.
const LAST_POLL: Duration = Duration::from_millis(50);

/// Gives the frames of a snapshot, and then `None`.
pub type Frames = Box<dyn FnMut() -> Result<Option<Bytes>, String> + Send>;

/// What the backup needs from its member.
pub trait Member: Send + Sync + 'static {
    /// `None` while it does not serve requests.
    fn standing(&self) -> Option<Standing>;
    /// Waits until it has applied all that was committed before the call, and returns its state. `None` without a leader.
    fn confirm(&self) -> Option<Point>;
    /// Applied entries from `first` on, up to `last` and about `bytes_max`; at least one.
    ///
    /// # Errors
    /// The log cannot be read, or no longer has them.
    fn entries(&self, first: u64, last: u64, bytes_max: usize) -> Result<Vec<Entry>, String>;
    /// A snapshot of the present state.
    ///
    /// # Errors
    /// The store cannot be read.
    fn snapshot(&self) -> Result<(Point, Frames), String>;
    /// Asks it to keep the entries above `index`, within the limit of its log.
    fn keep_log(&self, index: u64);
    /// Whether an entry is one that an idle standby writes all the time. It changes no key, lease or user.
    fn is_heartbeat(&self, _entry: &Entry) -> bool {
        false
    }
    /// Whether it refuses writes because its log cannot grow.
    fn is_log_full(&self) -> bool {
        false
    }
    /// The size of its store on the disk.
    fn store_bytes(&self) -> u64 {
        0
    }
    /// The terms of the entries that it has applied.
    fn lineage(&self) -> Lineage {
        Lineage::default()
    }
    /// The members of its cluster; `None` while it lacks the name of a voter.
    fn membership(&self) -> Option<Membership> {
        None
    }
    /// The last [`Writer::bulletin`] of each other member that answers; does not wait.
    fn bulletins(&self) -> Vec<Bytes> {
        Vec::new()
    }
    /// The UUIDs of the clusters that a recovery has replaced with its own. It takes the location over from them.
    fn predecessors(&self) -> Vec<u128> {
        Vec::new()
    }
    /// Reports that the location holds the backup of another cluster or history, or that it no longer does.
    fn note_foreign(&self, _backup: Option<ForeignBackup>) {}
    /// Keeps a number beyond a restart. It stands for the backup that has been begun.
    fn remember(&self, _backup: u128) {}
    /// That number.
    fn remembered(&self) -> Option<u128> {
        None
    }
}

/// A member's place in its cluster.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// The UUID of the cluster.
    pub cluster: u128,
    /// The member's ID.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// The leader's ID, or 0.
    pub leader: u64,
    /// The IDs of the voters, ascending.
    pub voters: Vec<u64>,
    /// The first index that its log has.
    pub first_index: u64,
    /// The present cluster time.
    pub cluster_ms: u64,
    /// Whether all members exchange bulletins, and none can go back to a version without them.
    pub is_upgraded: bool,
}

/// What one step of the thread for the changes starts from.
struct Tick {
    standing: Standing,
    pace: Pace,
    peers: Bulletins,
    now: Instant,
    wall_ms: u64,
}

impl Tick {
    fn is_due(&self, last: Option<Instant>, interval: Duration) -> bool {
        last.is_none_or(|last| last + interval <= self.now)
    }
}

/// What is backed up, and how.
#[derive(Clone)]
pub struct Options {
    /// Where to.
    pub location: Location,
    /// The key that encrypts the objects.
    pub key: Option<Key>,
    /// How far back moments can be restored; zero: for ever.
    pub keep: Duration,
    /// The longest time between two bases, while there are writes.
    pub base_interval: Duration,
    /// The member's own directories. The backup does not fill their disks.
    pub member_dirs: Vec<PathBuf>,
}

impl Options {
    /// Without a key, keeping all moments, with a base each day.
    pub fn new(location: Location) -> Options {
        Options {
            location,
            key: None,
            keep: Duration::ZERO,
            base_interval: Duration::from_secs(24 * 3600),
            member_dirs: Vec::new(),
        }
    }

    /// The location, as members compare it.
    fn place(&self) -> String {
        self.location.to_string().trim_end_matches('/').to_owned()
    }

    fn directory(&self) -> Option<PathBuf> {
        let text = self.location.to_string();
        (!text.starts_with("s3://")).then(|| text.into())
    }
}

/// The backup as one member sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The name of the member that wrote last; empty if that is not known.
    pub writer: String,
    /// The newest revision that can be restored; `None` if no moment is known that can.
    pub revision: Option<i64>,
    /// Writes of this age or older can be restored. Without a revision: the time since the member's start.
    pub age: Duration,
    /// When the backup was last verified, in Unix ms.
    pub verified_ms: Option<u64>,
    /// Why this member cannot read or write it.
    pub error: Option<String>,
    /// Whether `error` says that the location does not hold this cluster's backup.
    pub is_refused: bool,
    /// Why the newest moment may not restore, although the location works.
    pub damage: Option<String>,
}

/// The running backup of one member. Dropping it ends its threads, and does not wait for them: a request may hang.
pub struct Writer {
    shared: Arc<Shared>,
    threads: Vec<std::thread::Thread>,
}

impl Writer {
    /// Starts the threads.
    ///
    /// # Errors
    /// The system has no thread left.
    pub fn start(options: Options, member: impl Member) -> std::io::Result<Writer> {
        let shared = Shared::new(options, Box::new(member));
        let mut shipper = Shipper::new(shared.clone());
        let mut bases = Bases::new(shared.clone());
        let mut writer = Writer {
            shared,
            threads: Vec::new(),
        };
        writer.spawn("backup", Box::new(move || shipper.poll(Instant::now(), now_ms())))?;
        writer.spawn("backup-base", Box::new(move || bases.poll(Instant::now())))?;
        Ok(writer)
    }

    fn spawn(&mut self, name: &str, mut poll: Box<dyn FnMut() + Send>) -> std::io::Result<()> {
        let shared = self.shared.clone();
        let run = move || {
            while !shared.is_stopped() {
                let began = Instant::now();
                poll();
                let is_stopping = shared.state().last_point.is_some();
                // The time of the requests must not add to the interval of the changes.
                let pause = POLL.saturating_sub(began.elapsed());
                std::thread::park_timeout(if is_stopping { LAST_POLL } else { pause });
            }
        };
        let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
        self.threads.push(spawned.thread().clone());
        Ok(())
    }

    /// How the backup stands; cheap.
    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// What the other members get from [`Member::bulletins`]; cheap.
    pub fn bulletin(&self) -> Bytes {
        self.shared.bulletin()
    }

    /// Stores the entries up to `last`, the state of a member that takes no more requests. Logs what is missing after `timeout`.
    pub fn finish(&self, last: Point, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        self.shared.begin_stop(last);
        self.threads.iter().for_each(std::thread::Thread::unpark);
        let why = loop {
            match self.shared.stop_outcome() {
                Some(Ok(())) => return tracing::info!(revision = last.revision, "the backup is complete"),
                Some(Err(why)) => break why,
                None if self.shared.member.standing().is_none() => {
                    break "this member does not serve".to_owned();
                }
                None if Instant::now() >= deadline => {
                    break self
                        .status()
                        .error
                        .unwrap_or_else(|| format!("they were not stored within {timeout:?}"));
                }
                None => std::thread::sleep(LAST_POLL / 5),
            }
        };
        let after = self
            .status()
            .revision
            .map(|revision| format!("after revision {revision} "));
        tracing::warn!(
            "the backup lacks the changes {}up to revision {}, unless another member stores them: {why}; keep this data directory",
            after.unwrap_or_default(),
            last.revision
        );
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.stop();
    }
}
