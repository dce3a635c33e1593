//! The backup's side of a member: one thread for the [`changes`], one for the [`bases`].
//!
//! Members agree on the writer through the head alone ([`turn`]). Two writers at once do no harm: committed entries are the same
//! on all members, and objects may overlap. Nothing here is waited for by a write. While the location is away, the member keeps
//! its log within the log's usual limit, and after that the backup has a gap.

mod bases;
mod changes;
mod turn;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_raft::Entry;

pub(crate) use self::bases::Bases;
pub(crate) use self::changes::Shipper;
use crate::{Archive, Error, Key, Location, Point, now_ms};

/// About the content of one object, in bytes.
const OBJECT_BYTES: usize = if cfg!(test) { 64 } else { 8 << 20 };
/// The pause of a thread that has nothing to do.
const POLL: Duration = Duration::from_millis(500);
/// A failure that lasts is logged again after this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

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
}

/// A member's place in its cluster.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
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
}

/// What is backed up, and how.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// Where to.
    pub location: Location,
    /// The key that encrypts the objects.
    pub key: Option<Key>,
    /// How far back moments can be restored; zero: for ever.
    pub keep: Duration,
    /// The longest time between two bases, while there are writes.
    pub base_interval: Duration,
}

impl Options {
    /// Without a key, keeping all moments, with a base each day.
    pub fn new(location: Location) -> Options {
        Options {
            location,
            key: None,
            keep: Duration::ZERO,
            base_interval: Duration::from_secs(24 * 3600),
        }
    }
}

/// The backup as one member sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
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
}

/// What the threads and the status share.
pub(crate) struct Shared {
    pub options: Options,
    pub member: Box<dyn Member>,
    is_stopped: AtomicBool,
    state: Mutex<State>,
}

struct State {
    /// The age is that at `aged_at`.
    status: Status,
    aged_at: Instant,
    /// The last failure of each thread, and when it was logged.
    failures: [Option<(String, Instant)>; 2],
    /// While this member is the writer: the archive, and the last index that it has stored.
    writing: Option<(Archive, u64)>,
    /// What the next head says of bases and gaps, unless another writer knows more.
    since: u64,
    base: Option<u64>,
    /// Whether the bases should be looked at now.
    is_review_due: bool,
}

#[derive(Clone, Copy)]
enum Thread {
    Changes,
    Bases,
}

impl Shared {
    pub(crate) fn new(options: Options, member: Box<dyn Member>) -> Arc<Shared> {
        let state = State {
            status: Status::default(),
            aged_at: Instant::now(),
            failures: Default::default(),
            writing: None,
            since: 0,
            base: None,
            is_review_due: true,
        };
        Arc::new(Shared {
            options,
            member,
            is_stopped: AtomicBool::new(false),
            state: Mutex::new(state),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn status(&self) -> Status {
        let state = self.state();
        let failure = state.failures.iter().flatten().next();
        Status {
            age: state.status.age + state.aged_at.elapsed(),
            error: failure.map(|(why, _)| why.clone()),
            ..state.status.clone()
        }
    }

    /// Logs the beginning and the end of a failure.
    fn report(&self, thread: Thread, result: &Result<(), Error>) {
        let (location, mut state) = (&self.options.location, self.state());
        let failure = &mut state.failures[thread as usize];
        match (result, failure.take()) {
            (Ok(()), None) => {}
            (Ok(()), Some(_)) => tracing::info!("the backup to {location} works again"),
            (Err(error), Some((_, at))) if at.elapsed() < REPORT_INTERVAL => {
                *failure = Some((error.to_string(), at))
            }
            (Err(error), _) => {
                tracing::error!("cannot back up to {location}: {error}");
                *failure = Some((error.to_string(), Instant::now()));
            }
        }
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

/// The running backup of one member. Dropping it ends its threads, and does not wait for them: a request may hang.
pub struct Writer(Arc<Shared>);

impl Writer {
    /// Starts the threads.
    ///
    /// # Errors
    /// The system has no thread left.
    pub fn start(options: Options, member: impl Member) -> std::io::Result<Writer> {
        let writer = Writer(Shared::new(options, Box::new(member)));
        let (mut shipper, mut bases) = (Shipper::new(writer.0.clone()), Bases::new(writer.0.clone()));
        writer.spawn("backup", Box::new(move || shipper.poll(Instant::now(), now_ms())))?;
        writer.spawn("backup-base", Box::new(move || bases.poll(Instant::now())))?;
        Ok(writer)
    }

    fn spawn(&self, name: &str, mut poll: Box<dyn FnMut() + Send>) -> std::io::Result<()> {
        let shared = self.0.clone();
        let run = move || {
            while !shared.is_stopped() {
                poll();
                std::thread::sleep(POLL);
            }
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .map(drop)
    }

    /// How the backup stands; cheap.
    pub fn status(&self) -> Status {
        self.0.status()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}
