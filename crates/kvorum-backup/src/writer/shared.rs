//! The state that the two threads of a member's backup share, and the status that follows from it.

use std::mem::discriminant;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::bulletin::Bulletin;
use super::{Member, Options, Standing, Status, monitor, space};
use crate::archive::{Head, json};
use crate::names::Changes;
use crate::notice::Notice;
use crate::{Archive, Error, Point};

/// A writer whose thread has hung for this time no longer tells the others that it writes.
const PROGRESS_LIFE: Duration = Duration::from_secs(if cfg!(test) { 3600 } else { 4 });
/// A failure that lasts is logged again after this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// What the threads and the status share.
pub(crate) struct Shared {
    pub options: Options,
    pub member: Box<dyn Member>,
    is_stopped: AtomicBool,
    is_begun: AtomicBool,
    state: Mutex<State>,
}

pub(super) struct State {
    /// The age is that at `aged_at`.
    pub status: Status,
    pub aged_at: Instant,
    /// The last entry to which a base and changes are known to lead.
    pub restorable_index: u64,
    /// The last failure of each thread, and when it was logged.
    failures: [Option<(Error, Instant)>; 2],
    /// Only the thread for the changes replaces it. The other one adds bases and damage.
    pub tip: Option<Head>,
    pub notice: Notice,
    /// The refusal, once this member has found another history in the location.
    pub foreign: Option<String>,
    pub bulletin: Bulletin,
    pub published_at: Instant,
    /// The archive, while this member is the writer.
    pub writing: Option<Archive>,
    /// How often this member has become the writer.
    pub takeovers: u64,
    /// The index of the last base that this member has begun to store.
    pub begun_base: u64,
    /// New objects, on their way to the thread that reads back.
    pub unread: Vec<Changes>,
    /// Bytes of entries that were stored since the last review.
    pub unreviewed_bytes: u64,
    /// Whether the listing should be looked at now.
    pub is_review_due: bool,
    /// Once the member stops: its last state, and how the last attempt to store it has ended.
    pub last_point: Option<Point>,
    pub last_attempt: Option<Result<(), Error>>,
}

impl State {
    pub(super) fn take_notice(&mut self, mut notice: Notice) {
        notice.verified_ms = notice.verified_ms.max(self.notice.verified_ms);
        self.notice = notice;
    }

    /// The location is empty.
    pub(super) fn clear_findings(&mut self) {
        self.foreign = None;
        self.notice = Notice::default();
        self.status.revision = None;
        self.restorable_index = 0;
    }

    /// A base may be ahead of the stored changes. If it has replaced a damaged one, their last revision may be lost.
    fn revision(&self) -> Option<i64> {
        let ledger = self.tip.as_ref().map(|tip| &tip.ledger);
        let base = ledger
            .filter(|ledger| !ledger.doubted.is_empty())
            .and_then(|ledger| ledger.base);
        let of_base = base.map_or(0, |stored| stored.base.point.revision);
        self.status.revision.map(|revision| revision.max(of_base))
    }

    fn damage(&self) -> Option<String> {
        let tip = self.tip.as_ref()?;
        let failure = self.notice.failure(tip);
        let failure = failure.map(|failure| format!("a verification has failed: {}", failure.why));
        let has_gap = tip.base.is_some() && !tip.is_whole();
        let gap = has_gap.then(|| "the newest changes have no full backup yet".to_owned());
        tip.ledger.damage.clone().or(failure).or(gap)
    }
}

#[derive(Clone, Copy)]
pub(super) enum Thread {
    Changes,
    Bases,
}

impl Shared {
    pub(crate) fn new(options: Options, member: Box<dyn Member>) -> Arc<Shared> {
        let state = State {
            status: Status::default(),
            aged_at: Instant::now(),
            restorable_index: 0,
            failures: Default::default(),
            tip: None,
            notice: Notice::default(),
            foreign: None,
            bulletin: Bulletin::default(),
            published_at: Instant::now(),
            writing: None,
            takeovers: 0,
            begun_base: 0,
            unread: Vec::new(),
            unreviewed_bytes: 0,
            is_review_due: true,
            last_point: None,
            last_attempt: None,
        };
        Arc::new(Shared {
            options,
            member,
            is_stopped: AtomicBool::new(false),
            is_begun: AtomicBool::new(false),
            state: Mutex::new(state),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn tip(&self) -> Option<Head> {
        self.state().tip.clone()
    }

    /// Returns the changed tip. Without a tip, nothing happens.
    pub(super) fn change_tip(&self, change: impl FnOnce(&mut Head)) -> Head {
        let mut state = self.state();
        let Some(tip) = &mut state.tip else {
            return Head::default();
        };
        change(tip);
        tip.clone()
    }

    pub(crate) fn status(&self) -> Status {
        let state = self.state();
        let error = state.failures.iter().flatten().next().map(|(error, _)| error);
        let is_refused = matches!(error, Some(Error::Refused(_)));
        let damage = state.damage();
        Status {
            writer: state.status.writer.clone(),
            revision: state.revision().filter(|_| !is_refused && damage.is_none()),
            age: state.status.age + state.aged_at.elapsed(),
            verified_ms: state.notice.verified_ms,
            error: error.map(Error::to_string),
            is_refused,
            damage,
        }
    }

    pub(crate) fn bulletin(&self) -> Bytes {
        let mut state = self.state();
        if state.published_at.elapsed() > PROGRESS_LIFE {
            state.bulletin.writing = None;
        }
        json(&state.bulletin).into()
    }

    /// Logs the beginning and the end of a failure.
    pub(super) fn report(&self, thread: Thread, result: &Result<(), Error>) {
        let location = &self.options.location;
        let mut state = self.state();
        let is_only = state.failures.iter().flatten().count() == 1;
        let failure = &mut state.failures[thread as usize];
        match (result, failure.take()) {
            (Ok(()), Some(_)) if is_only => tracing::info!("the backup to {location} works again"),
            (Ok(()), _) => {}
            (Err(error), Some((last, at)))
                if at.elapsed() < REPORT_INTERVAL && discriminant(error) == discriminant(&last) =>
            {
                *failure = Some((error.clone(), at))
            }
            (Err(error), _) => {
                tracing::error!("cannot back up to {location}: {error}");
                *failure = Some((error.clone(), Instant::now()));
            }
        }
    }

    fn backup_id(&self, standing: &Standing) -> u128 {
        standing.cluster ^ xxhash_rust::xxh3::xxh3_128(self.options.place().as_bytes())
    }

    /// Whether the location has had a backup of this cluster.
    pub(super) fn was_begun(&self, standing: &Standing) -> bool {
        self.is_begun.load(Ordering::Relaxed) || self.member.remembered() == Some(self.backup_id(standing))
    }

    pub(super) fn note_begun(&self, standing: &Standing) {
        if !self.is_begun.swap(true, Ordering::Relaxed) {
            self.member.remember(self.backup_id(standing));
        }
    }

    /// Ends all writing, until the location is empty or the member restarts.
    pub(super) fn refuse_history(&self) -> Error {
        let why = "it holds another history of this cluster: the cluster was started with --force-new-cluster, runs on old disks, or a copy of it \
                   runs; set --backup-to to a new, empty location";
        self.state().foreign = Some(why.to_owned());
        Error::Refused(why.to_owned())
    }

    pub(super) fn check_history(&self) -> Result<(), Error> {
        self.state()
            .foreign
            .clone()
            .map_or(Ok(()), |why| Err(Error::Refused(why)))
    }

    /// Comes before each object with data; sends no request.
    pub(super) fn check_writable(&self) -> Result<(), Error> {
        if self.is_stopped() {
            return Err(Error::Unavailable("the member stops".to_owned()));
        }
        self.check_history()?;
        space::check(self)
    }

    /// The archive, if it is still there.
    pub(super) fn reopen(&self, standing: &Standing) -> Result<Archive, Error> {
        let archive = Archive::reclaim(&self.options.location, self.options.key.clone(), standing.cluster)?;
        archive.ok_or_else(|| Error::Refused(monitor::VANISHED.to_owned()))
    }

    pub(crate) fn begin_stop(&self, last: Point) {
        self.state().last_point = Some(last);
    }

    /// Whether the backup has the last state of a member that stops; `None` while it may still get it.
    pub(crate) fn stop_outcome(&self) -> Option<Result<(), String>> {
        let state = self.state();
        let is_stored = state.restorable_index >= state.last_point?.index;
        match state.last_attempt.as_ref()? {
            // Other failures may pass before the time is up.
            Err(error @ Error::Refused(_)) => Some(Err(error.to_string())),
            _ => is_stored.then(|| state.damage().map_or(Ok(()), Err)),
        }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}
