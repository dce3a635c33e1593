//! Runs the watch hub ([`kvorum_mvcc::watch`]), which matches events to watchers, on one thread. The thread receives
//! revisions from the applier and requests from the watch streams. Events are sent no faster than each client reads.
//!
//! - The applier never waits for watchers. If the thread falls behind by more than [`BACKLOG_BYTES_MAX`], the revisions
//!   in its queue are dropped, and the hub reads them from history instead.
//! - A stream's channel holds one batch of answers. Further answers wait in the hub's bounded buffer. If a client stops
//!   reading answers, the server stops reading that client's requests.
//! - Batches count in a [`Budget`] until they are sent. While it is overdrawn, large events wait, and streams whose
//!   clients do not read are ended.
//! - A stream whose client has closed its sending side ends when it has no watcher and all its answers have left.
//! - A watcher ends when its user may no longer read its range, or its API token ends ([`permissions`]).

mod charges;
mod permissions;

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use kvorum_model::{Caller, Error, Event, Revision, TokenHash};
use kvorum_mvcc::watch::{
    CatchUpBudget, Hub, HubOptions, LargeRevision, Previous, StreamId, WatchOutput, WatchRequest,
};
use kvorum_mvcc::{AuthChange, ReadError, Reader, RevisionEvents, Store, StoreError};
use kvorum_proto::kvorum::v1::SlowWatcher;
use kvorum_proto::status_of;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::Status;

use self::charges::{Charge, Charges};
pub use self::permissions::{MayWatch, cancel_reason};
use crate::activity::open_stream::OpenStream;
use crate::activity::trace;
use crate::limits::is_within_share;
use crate::memory::budget::Budget;
use crate::metrics::Metrics;
use crate::prometheus::Counter;

/// Maximum total size of the events queued for the hub, in bytes.
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of unhandled requests per stream.
const STREAM_REQUESTS_MAX: usize = 128;
/// Maximum number of watchers on one stream.
pub const STREAM_WATCHERS_MAX: usize = 65_536;
/// The error text when a stream already has the maximum number of watchers.
const TOO_MANY_WATCHERS: &str = "kvorum: too many watchers on one stream; open another stream";

/// The number of watchers that each stream may have, whatever others hold. The memory of the stream covers them.
const WATCHERS_PER_STREAM: usize = 4;
/// The member accepts one watcher for this many bytes of the budget for events.
const BUDGET_BYTES_PER_WATCHER: usize = 128;
/// Interval at which the hub's thread checks whether an overdrawn budget has room again.
const BUDGET_POLL: Duration = Duration::from_millis(10);

/// A stream is slow if its client has not kept up for this long.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// A stream that accepts large revisions reads those with more bytes of events itself.
const LARGE_REVISION_BYTES: usize = 4 << 20;

/// The number of watchers that a member with this budget for events accepts.
pub(crate) fn watchers_max(events: &Budget) -> usize {
    events.max() / BUDGET_BYTES_PER_WATCHER
}

/// Answers for one stream, their memory, and the large revisions among them.
type Batch = (Vec<WatchOutput>, Vec<Arc<Charge>>, Vec<LargeRevision>);

/// A message from a watch stream to the hub's thread.
#[derive(Debug)]
enum Request {
    Open {
        answers: mpsc::Sender<Batch>,
        flow_control: Arc<FlowControl>,
        /// Whether the batches count in the budget.
        is_counted: bool,
        /// The client's address.
        client: Arc<str>,
        account: Arc<OpenStream>,
    },
    /// Asks for the slow streams. It belongs to no stream.
    SlowStreams(oneshot::Sender<Vec<SlowWatcher>>),
    AcceptLarge,
    Create(MayWatch, WatchRequest),
    /// The caller may not watch the range. Contains the error text.
    Refuse(String),
    Cancel(i64),
    Progress,
    /// The stream has emptied its channel and can receive the next batch of answers.
    Ready,
    /// The client sends no more requests.
    HalfClose,
    Close,
}

/// Flow control between a stream and the hub's thread.
#[derive(Debug)]
struct FlowControl {
    /// Set while the hub has answers that do not fit into the stream's channel. Asks the stream to send
    /// [`Request::Ready`] after it has emptied the channel.
    wants_ready: AtomicBool,
    /// Limits the stream to [`STREAM_REQUESTS_MAX`] unhandled requests.
    requests: Semaphore,
    /// Set before the hub closes a stream that has nothing more to send.
    is_complete: AtomicBool,
    /// Set before the hub closes a stream whose watchers have all lost their permission.
    denial: OnceLock<Error>,
}

#[derive(Debug, Default)]
struct Queue {
    revisions: Vec<RevisionEvents>,
    revision_bytes: usize,
    /// Reads the previous records of `revisions`.
    previous: Vec<Previous>,
    /// If set, revisions up to this one are missing from the queue, and the hub must read them from the store.
    reset_to: Option<Revision>,
    /// If set, the permissions of all watchers must be checked before any later revision is published.
    check_after: Option<Revision>,
    requests: Vec<(u64, Request)>,
    /// Whether to end all open streams.
    ends_streams: bool,
    asleep: bool,
    stopped: bool,
}

impl Queue {
    /// Drops the queued revisions. The hub reads those up to `revision` from the store if it needs them.
    fn skip_to(&mut self, revision: Revision) {
        self.revisions.clear();
        self.previous.clear();
        (self.revision_bytes, self.reset_to) = (0, Some(revision));
    }
}

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    arrived: Condvar,
    next_stream: AtomicU64,
    /// The number of open streams. A stream counts before the hub gets its first request.
    streams: AtomicUsize,
    wants_previous: AtomicBool,
    /// The budget for events, once a stream has named it.
    budget: OnceLock<Budget>,
    refused: Counter,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder of the lock panics")
    }

    fn signal(&self, mut queue: MutexGuard<'_, Queue>) {
        let asleep = std::mem::take(&mut queue.asleep);
        drop(queue);
        if asleep {
            self.arrived.notify_one();
        }
    }

    fn request(&self, stream: u64, request: Request) {
        let mut queue = self.lock();
        if !queue.stopped {
            queue.requests.push((stream, request));
            self.signal(queue);
        }
    }
}

/// A handle to the watch hub, which matches events to watchers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WatchHandle(Arc<Shared>);

impl WatchHandle {
    /// Whether any stream is open. If not, published events are dropped.
    pub fn has_streams(&self) -> bool {
        self.0.streams.load(Ordering::Acquire) > 0
    }

    /// Whether any watcher has set `prev_kv`. If not, nobody has to read previous records.
    pub fn wants_previous(&self) -> bool {
        self.0.wants_previous.load(Ordering::Acquire)
    }

    /// Publishes new revisions to watchers. Pass each revision once and in order. Call this after reads can see the
    /// revisions, but before the writes are acknowledged.
    pub fn publish(&self, revisions: Vec<RevisionEvents>) {
        self.publish_batch(revisions, None, &[]);
    }

    /// Like [`WatchHandle::publish`] for all that a batch of entries has changed. Watchers that lose their permission by `auth`
    /// end. If the events lack their previous records, the hub reads those with `previous`.
    pub fn publish_batch(
        &self,
        revisions: Vec<RevisionEvents>,
        previous: Option<Previous>,
        auth: &[AuthChange],
    ) {
        let check_after = auth.iter().find_map(|change| match change {
            AuthChange::PermissionsAfter(revision) => Some(*revision),
            _ => None,
        });
        if revisions.is_empty() && check_after.is_none() {
            return;
        }
        let mut queue = self.0.lock();
        queue.check_after = queue.check_after.or(check_after);
        let Some(last) = revisions.last().map(|last| last.revision) else {
            return self.0.signal(queue);
        };
        if !self.has_streams() {
            // Nobody waits for the events. Freeing them on the thread that made them is much cheaper.
            return queue.skip_to(last);
        }
        let events = revisions.iter().flat_map(|revision| revision.events.iter());
        queue.revision_bytes += events.map(event_bytes).sum::<usize>();
        let bytes_max = self.0.budget.get().map_or(usize::MAX, Budget::max);
        if queue.revision_bytes > BACKLOG_BYTES_MAX.min(bytes_max) {
            queue.skip_to(last);
        } else {
            queue.revisions.extend(revisions);
            queue.previous.extend(previous);
        }
        self.0.signal(queue);
    }

    /// Tells the hub that a snapshot at `revision` has replaced the state.
    pub fn reset(&self, revision: Revision) {
        let mut queue = self.0.lock();
        queue.check_after.get_or_insert(revision);
        queue.skip_to(revision);
        self.0.signal(queue);
    }

    /// Ends all open streams with `Unavailable`, so that their clients move to another member. The hub keeps running.
    pub fn end_streams(&self) {
        let mut queue = self.0.lock();
        queue.ends_streams = true;
        self.0.signal(queue);
    }

    /// The streams whose clients have not kept up for [`SLOW_AFTER`]. Empty if the hub does not answer in time.
    pub(crate) async fn slow_streams(&self) -> Vec<SlowWatcher> {
        if self.0.lock().stopped {
            return Vec::new();
        }
        let (answer, answered) = oneshot::channel();
        self.0.request(u64::MAX, Request::SlowStreams(answer));
        let answered = tokio::time::timeout(Duration::from_millis(500), answered).await;
        answered.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// The number of watchers that a limit has refused.
    pub(crate) fn refused(&self) -> u64 {
        self.0.refused.get()
    }

    /// Ends [`WatchDriver::run`], and with it all streams.
    pub fn stop(&self) {
        let mut queue = self.0.lock();
        queue.stopped = true;
        self.0.signal(queue);
    }

    /// Opens a stream.
    pub fn open(&self) -> (StreamRequests, StreamAnswers) {
        self.open_stream(false)
    }

    /// Opens a stream whose events count in `budget`, which must be the same for all streams. The hub's own buffers get
    /// a limit of the same size. The stream's response must carry [`crate::memory::budget::Held::within`] this budget.
    pub fn open_within(&self, budget: &Budget) -> (StreamRequests, StreamAnswers) {
        self.0.budget.get_or_init(|| budget.clone());
        self.open_stream(true)
    }

    fn open_stream(&self, is_counted: bool) -> (StreamRequests, StreamAnswers) {
        let id = self.0.next_stream.fetch_add(1, Ordering::Relaxed);
        self.0.streams.fetch_add(1, Ordering::Release);
        let (sender, receiver) = mpsc::channel(1);
        let flow_control = FlowControl {
            wants_ready: AtomicBool::new(false),
            requests: Semaphore::new(STREAM_REQUESTS_MAX),
            is_complete: AtomicBool::new(false),
            denial: OnceLock::new(),
        };
        let flow_control = Arc::new(flow_control);
        self.0.request(
            id,
            Request::Open {
                answers: sender,
                flow_control: flow_control.clone(),
                is_counted,
                client: trace::client(),
                account: trace::stream(),
            },
        );
        let requests = StreamRequests {
            id,
            shared: self.0.clone(),
            flow_control: flow_control.clone(),
        };
        (
            requests,
            StreamAnswers {
                id,
                shared: self.0.clone(),
                flow_control,
                receiver,
                held: Vec::new(),
                large: Vec::new().into_iter(),
            },
        )
    }
}

/// The size of a queued event, in bytes. Keys and values count in full, even if they share memory with other events.
fn event_bytes(event: &Event) -> usize {
    let previous = event
        .prev_kv
        .as_ref()
        .map_or(0, |kv| kv.key.len() + kv.value.len());
    event.kv.key.len() + event.kv.value.len() + previous + size_of::<Event>()
}

/// The request side of a stream.
#[derive(Debug)]
pub struct StreamRequests {
    id: u64,
    shared: Arc<Shared>,
    flow_control: Arc<FlowControl>,
}

impl StreamRequests {
    /// Creates a watcher.
    pub async fn create(&self, may_watch: MayWatch, request: WatchRequest) {
        self.send(Request::Create(may_watch, request)).await;
    }

    /// Rejects a request to create a watcher, and sends `reason` to the client.
    pub async fn refuse(&self, reason: String) {
        self.send(Request::Refuse(reason)).await;
    }

    /// Cancels a watcher.
    pub async fn cancel(&self, watch_id: i64) {
        self.send(Request::Cancel(watch_id)).await;
    }

    /// Requests a progress notification. It reports the revision up to which the stream has been sent all events.
    pub async fn progress(&self) {
        self.send(Request::Progress).await;
    }

    /// Tells the hub that no more requests follow. The stream ends once it has no watcher.
    pub fn half_close(&self) {
        self.shared.request(self.id, Request::HalfClose);
    }

    /// Sends a request. Waits if this stream already has [`STREAM_REQUESTS_MAX`] requests in progress.
    async fn send(&self, request: Request) {
        let permit = self
            .flow_control
            .requests
            .acquire()
            .await
            .expect("the semaphore is never closed");
        permit.forget();
        self.shared.request(self.id, request);
    }
}

/// The answer side of a stream. Dropping it closes the stream.
#[derive(Debug)]
pub struct StreamAnswers {
    id: u64,
    shared: Arc<Shared>,
    flow_control: Arc<FlowControl>,
    receiver: mpsc::Receiver<Batch>,
    /// The memory of the last answers, until the next poll.
    held: Vec<Arc<Charge>>,
    large: std::vec::IntoIter<LargeRevision>,
}

impl StreamAnswers {
    /// Makes the hub leave large revisions to this stream; see [`Hub::leave_large_revisions`]. Call it before the first request.
    pub fn accept_large(&self) {
        self.shared.request(self.id, Request::AcceptLarge);
    }

    /// The revision for which the next message without events in the last answers stands.
    pub fn next_large(&mut self) -> Option<LargeRevision> {
        self.large.next()
    }

    /// Whether the stream has ended because it was half-closed and had no watcher.
    pub fn is_complete(&self) -> bool {
        self.flow_control.is_complete.load(Ordering::Acquire)
    }

    /// The error of a stream that the hub has ended, unless it [is complete](Self::is_complete).
    pub fn failure(&self) -> Status {
        match self.flow_control.denial.get() {
            Some(denial) => status_of(denial),
            None => crate::errors::Cause::Stopped.of_read().into(),
        }
    }

    /// The next answers; `None` after the hub has ended the stream.
    pub fn poll(
        &mut self,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Vec<WatchOutput>>> {
        self.held.clear();
        let polled = self.receiver.poll_recv(context).map(|batch| {
            let (outputs, held, large) = batch?;
            (self.held, self.large) = (held, large.into_iter());
            Some(outputs)
        });
        if matches!(polled, std::task::Poll::Ready(Some(_)))
            && self.flow_control.wants_ready.swap(false, Ordering::AcqRel)
        {
            self.shared.request(self.id, Request::Ready);
        }
        polled
    }
}

impl Drop for StreamAnswers {
    fn drop(&mut self) {
        self.shared.streams.fetch_sub(1, Ordering::Release);
        self.shared.request(self.id, Request::Close);
    }
}

/// The hub thread's state for one stream.
#[derive(Debug)]
struct Outlet {
    stream: StreamId,
    answers: mpsc::Sender<Batch>,
    is_counted: bool,
    flow_control: Arc<FlowControl>,
    /// When the watchers with `progress_notify` get their next progress notification.
    notify_at: Option<Instant>,
    client: Arc<str>,
    /// The user of all watchers, if there is one.
    caller: Option<Caller>,
    api_token: Option<TokenHash>,
    account: Arc<OpenStream>,
    is_half_closed: bool,
    /// Since when answers have waited for the client without a break, and the hub's revision then.
    stuck: Option<(Instant, Revision)>,
    /// The flow-control permits that the stream gets when its full buffer in the hub is emptied.
    withheld_permits: usize,
}

/// Owns the watch hub and runs its event loop. Call [`WatchDriver::run`] on a dedicated thread.
pub struct WatchDriver<S: Store> {
    shared: Arc<Shared>,
    reader: Reader<S>,
    hub: Hub,
    outlets: HashMap<u64, Outlet>,
    by_stream: HashMap<StreamId, u64>,
    /// IDs of the streams that are owed a flow-control permit. An ID appears once for each permit.
    owing: Vec<u64>,
    /// IDs of the streams whose channel was full when last seen, and that are not yet asked for [`Request::Ready`].
    behind: BTreeSet<u64>,
    /// The half-closed streams without watchers that end in this round, unless answers still wait for them.
    ending: BTreeSet<StreamId>,
    charges: Charges,
    is_overdrawn: bool,
    watchers: usize,
    notifications: BTreeSet<(Instant, u64)>,
    /// No stream's API token expires before this Unix time, in ms.
    first_expiry_ms: Option<u64>,
    progress_interval: Duration,
    metrics: Arc<Metrics>,
}

/// Creates a watch hub that starts at the current revision of `reader`. Watchers with `progress_notify` get a
/// notification every `progress_interval` (etcd's default: ten minutes).
pub fn watch_hub<S: Store>(
    reader: Reader<S>,
    options: HubOptions,
    progress_interval: Duration,
    metrics: Arc<Metrics>,
) -> (WatchHandle, WatchDriver<S>) {
    let shared = Arc::new(Shared::default());
    let driver = WatchDriver {
        shared: shared.clone(),
        hub: Hub::new(reader.view().revision(), options),
        reader,
        outlets: HashMap::new(),
        by_stream: HashMap::new(),
        owing: Vec::new(),
        behind: BTreeSet::new(),
        ending: BTreeSet::new(),
        charges: Charges::default(),
        is_overdrawn: false,
        watchers: 0,
        notifications: BTreeSet::new(),
        first_expiry_ms: None,
        progress_interval,
        metrics,
    };
    (WatchHandle(shared), driver)
}

impl<S: Store> WatchDriver<S> {
    /// Runs the hub until [`WatchHandle::stop`]; blocks.
    ///
    /// # Errors
    /// The store failed for another reason than damaged data: the member must stop.
    pub fn run(mut self) -> Result<(), StoreError> {
        let mut queue = Queue::default();
        let mut goes_on = false;
        loop {
            self.receive(&mut queue, goes_on);
            if queue.stopped {
                return Ok(());
            }
            self.end_expired();
            // Most clients have read their last batch by now. The others report when they have.
            self.note_memory(true);
            if let Some(revision) = queue.reset_to.take() {
                self.hub.reset(revision);
            }
            // `reset` may have moved the hub past some of the queued revisions. Skip those.
            let known = self.hub.revision();
            queue.revisions.retain(|revision| revision.revision > known);
            let mut revisions = &queue.revisions[..];
            if let Some(last) = queue.check_after.take() {
                let earlier;
                (earlier, revisions) =
                    revisions.split_at(revisions.partition_point(|one| one.revision <= last));
                self.publish(earlier, &queue.previous);
                self.check_permissions(self.outlets.keys().copied().collect());
            }
            self.publish(revisions, &queue.previous);
            queue.revisions.clear();
            queue.previous.clear();
            for (id, request) in std::mem::take(&mut queue.requests) {
                self.handle(id, request);
            }
            if std::mem::take(&mut queue.ends_streams) {
                self.close_all();
            }
            self.shared
                .wants_previous
                .store(self.hub.wants_previous(), Ordering::Release);
            self.notify_due();
            match self.hub.catch_up(&self.reader, CatchUpBudget::default()) {
                // `ViewExpired` is harmless: the next iteration opens a new read view of the store.
                Ok(_) | Err(ReadError::Store(StoreError::ViewExpired)) => {}
                // The store records the damage, and the member rebuilds it.
                Err(ReadError::Store(StoreError::Corrupt(_))) => self.close_all(),
                Err(ReadError::Store(error)) => return Err(error),
                Err(error) => unreachable!("the hub reads only revisions that exist: {error}"),
            }
            let ready: Vec<StreamId> = self.hub.streams_with_output().collect();
            for stream in ready {
                self.move_output(stream);
            }
            self.end_complete_streams();
            // A lagging watcher may wait for its stream to read.
            self.note_memory(self.hub.has_lagging());
            self.grant_permits();
            self.count();
            // Must come after `move_output`, which frees the buffer space that lagging watchers need to catch up.
            goes_on = self.hub.can_catch_up();
        }
    }

    fn publish(&mut self, revisions: &[RevisionEvents], previous: &[Previous]) {
        match revisions.last() {
            // While no stream is open, recent events are not kept in memory. A later watcher reads them from the store.
            Some(last) if self.outlets.is_empty() => self.hub.reset(last.revision),
            _ => self.hub.publish_with_previous(revisions, previous),
        }
    }

    /// Moves the queued revisions and requests to `into`. Blocks while the queue is empty, at most until the next
    /// progress notification is due. Does not block if `goes_on` is true, which means that the hub still has work.
    fn receive(&self, into: &mut Queue, goes_on: bool) {
        let mut queue = self.shared.lock();
        let is_idle = |queue: &Queue| {
            queue.revisions.is_empty()
                && queue.requests.is_empty()
                && queue.reset_to.is_none()
                && queue.check_after.is_none()
                && !queue.ends_streams
                && !queue.stopped
        };
        while !goes_on && is_idle(&queue) {
            let next = self
                .notifications
                .first()
                .map(|(at, _)| at.saturating_duration_since(Instant::now()));
            queue.asleep = true;
            let longest = if self.is_overdrawn {
                BUDGET_POLL
            } else {
                Duration::from_secs(3600)
            };
            let longest = longest.min(self.until_first_expiry());
            let wait = next.map_or(longest, |next| next.min(longest));
            let (woken, timeout) = self
                .shared
                .arrived
                .wait_timeout(queue, wait)
                .expect("no holder of the lock panics");
            queue = woken;
            queue.asleep = false;
            if timeout.timed_out() {
                break;
            }
        }
        let stopped = queue.stopped;
        std::mem::swap(&mut *queue, into);
        queue.revision_bytes = 0;
        (queue.stopped, queue.asleep, into.stopped) = (stopped, false, stopped);
    }

    fn handle(&mut self, id: u64, request: Request) {
        if let Request::SlowStreams(answer) = request {
            // The caller may have given up.
            return drop(answer.send(self.slow_streams()));
        }
        if let Request::Open {
            answers,
            flow_control,
            is_counted,
            client,
            account,
        } = request
        {
            let stream = self.hub.open();
            self.by_stream.insert(stream, id);
            self.outlets.insert(
                id,
                Outlet {
                    stream,
                    answers,
                    is_counted,
                    flow_control,
                    notify_at: None,
                    client,
                    caller: None,
                    api_token: None,
                    account,
                    is_half_closed: false,
                    stuck: None,
                    withheld_permits: 0,
                },
            );
            return;
        }
        let Some(outlet) = self.outlets.get_mut(&id) else {
            return;
        };
        let stream = outlet.stream;
        if matches!(
            request,
            Request::Create(..) | Request::Refuse(_) | Request::Cancel(_) | Request::Progress
        ) {
            self.owing.push(id);
        }
        match request {
            Request::Create(may_watch, request) => {
                self.create(id, request);
                self.note_permission(id, may_watch);
            }
            Request::AcceptLarge => self.hub.leave_large_revisions(stream, LARGE_REVISION_BYTES),
            Request::Refuse(reason) => self.hub.refuse(stream, reason),
            Request::Cancel(watch_id) => self.hub.cancel(stream, watch_id),
            Request::Progress => self.hub.progress_request(stream),
            Request::Ready => {
                // The channel may already hold the next batch.
                self.hub.set_behind(stream, outlet.answers.capacity() == 0);
                self.behind.insert(id);
            }
            Request::Close => self.close(id),
            Request::HalfClose => outlet.is_half_closed = true,
            Request::Open { .. } | Request::SlowStreams(_) => unreachable!("handled above"),
        }
        self.note_watchers(id);
    }

    fn create(&mut self, id: u64, request: WatchRequest) {
        let outlet = &self.outlets[&id];
        let stream = outlet.stream;
        if let Some(reason) = self.refusal(outlet) {
            self.shared.refused.add_one();
            return self.hub.refuse(stream, reason);
        }

        self.watchers += 1;
        if request.progress_notify {
            self.schedule(id);
        }
        self.hub.create(stream, request);
    }

    /// Why a stream may not have another watcher.
    fn refusal(&self, outlet: &Outlet) -> Option<String> {
        match self.hub.watchers_of(outlet.stream) {
            ..WATCHERS_PER_STREAM => return None,
            STREAM_WATCHERS_MAX.. => return Some(TOO_MANY_WATCHERS.to_owned()),
            _ => {}
        }

        let max = watchers_max(self.shared.budget.get().filter(|_| outlet.is_counted)?);
        let held = outlet.account.watchers_of_connection();
        (!is_within_share(held, max.saturating_sub(self.watchers))).then(|| {
            format!(
                "kvorum: too many watchers on this member: {} of {max} are in use, {held} of them by this connection; \
                 cancel unused watches, or raise KVORUM_MEMORY_BUDGET",
                self.watchers
            )
        })
    }

    /// Call it whenever the number of a stream's watchers may have changed.
    fn note_watchers(&mut self, id: u64) {
        let Some(outlet) = self.outlets.get(&id) else {
            return;
        };
        let watchers = self.hub.watchers_of(outlet.stream);
        outlet.account.set_watchers(watchers);
        if outlet.is_half_closed && watchers == 0 {
            self.ending.insert(outlet.stream);
        }
    }

    /// Ends the streams that can never have another answer. They still deliver the batch in their channel.
    fn end_complete_streams(&mut self) {
        for stream in std::mem::take(&mut self.ending) {
            // A stream with waiting answers comes back here when they are moved.
            if !self.hub.has_output(stream)
                && let Some(&id) = self.by_stream.get(&stream)
            {
                self.outlets[&id]
                    .flow_control
                    .is_complete
                    .store(true, Ordering::Release);
                self.close(id);
            }
        }
    }

    fn slow_streams(&self) -> Vec<SlowWatcher> {
        let slow = |outlet: &Outlet| {
            let is_stuck = outlet.answers.capacity() == 0 || self.hub.is_lagging(outlet.stream);
            let (_, stuck_at) = outlet
                .stuck
                .filter(|(since, _)| is_stuck && since.elapsed() >= SLOW_AFTER)?;
            let (key, given) = self.hub.furthest_behind(outlet.stream)?;
            // A watcher that reads from the store knows its place. The others have all that came since in their queue.
            let behind = (self.hub.revision() - given.unwrap_or(stuck_at)).max(1);
            Some(SlowWatcher {
                member: String::new(),
                client: outlet.client.to_string(),
                user: outlet.caller.clone().unwrap_or_default().user,
                key: trace::cut(key),
                revisions_behind: behind as u64,
            })
        };
        let mut streams: Vec<_> = self.outlets.values().filter_map(slow).collect();
        streams.sort_by_key(|stream| std::cmp::Reverse(stream.revisions_behind));
        streams
    }

    fn close_all(&mut self) {
        for id in self.outlets.keys().copied().collect::<Vec<_>>() {
            self.close(id);
        }
    }

    fn close(&mut self, id: u64) {
        if let Some(outlet) = self.outlets.remove(&id) {
            self.hub.close(outlet.stream);
            outlet.account.set_watchers(0);
            self.by_stream.remove(&outlet.stream);
            if let Some(at) = outlet.notify_at {
                self.notifications.remove(&(at, id));
            }
        }
    }

    /// Moves the answers that the hub has queued for a stream to the stream's channel, unless the channel is full.
    fn move_output(&mut self, stream: StreamId) {
        let id = self.by_stream[&stream];
        let outlet = self.outlets.get_mut(&id).expect("the stream is open");
        // Set `wants_ready` before trying to send. If it were set after a failed send, `StreamAnswers::poll` could
        // empty the channel in between, miss the flag, and never wake this thread with `Ready`.
        outlet.flow_control.wants_ready.swap(true, Ordering::AcqRel);
        match outlet.answers.try_reserve() {
            Ok(place) => {
                outlet.flow_control.wants_ready.store(false, Ordering::Release);
                let outputs = self.hub.take(stream);
                let budget = self.shared.budget.get().filter(|_| outlet.is_counted);
                let held = budget.map(|budget| self.charges.of(&outputs, budget));
                place.send((outputs, held.unwrap_or_default(), self.hub.take_large(stream)));
                outlet
                    .flow_control
                    .requests
                    .add_permits(std::mem::take(&mut outlet.withheld_permits));
                self.hub.set_behind(stream, true);
                self.behind.insert(id);
                outlet.stuck = outlet.stuck.filter(|_| self.hub.is_lagging(stream));
            }
            Err(mpsc::error::TrySendError::Full(())) => {
                self.hub.set_aside(stream);
                outlet
                    .stuck
                    .get_or_insert_with(|| (Instant::now(), self.hub.revision()));
            }
            // The stream was dropped. Its `Close` request follows.
            Err(mpsc::error::TrySendError::Closed(())) => drop(self.hub.take(stream)),
        }
        // The hub itself cancels the watchers whose revisions are compacted.
        self.note_watchers(id);
    }

    /// Tells the hub which streams have emptied their channels, and whether the budget is overdrawn.
    /// With `asks_ready`, the other streams are asked for [`Request::Ready`], and are not checked again until then.
    fn note_memory(&mut self, asks_ready: bool) {
        let WatchDriver {
            behind, outlets, hub, ..
        } = self;
        behind.retain(|id| {
            let Some(outlet) = outlets.get(id) else {
                return false;
            };
            // The order matters as in `move_output`.
            if asks_ready && outlet.answers.capacity() == 0 {
                outlet.flow_control.wants_ready.swap(true, Ordering::AcqRel);
            }
            let is_behind = outlet.answers.capacity() == 0;
            if !is_behind {
                hub.set_behind(outlet.stream, false);
            }
            is_behind && !asks_ready
        });
        let Some(budget) = self.shared.budget.get() else {
            return;
        };
        self.is_overdrawn = budget.free() == 0;
        if self.is_overdrawn {
            budget.end_stalled();
        }
        hub.limit_queues(budget.max());
        hub.set_short_of_memory(self.is_overdrawn);
    }

    /// Releases the flow-control permits of handled requests, so that the streams can send more requests. A stream gets
    /// no permits while its output buffer in the hub is full.
    fn grant_permits(&mut self) {
        for id in self.owing.drain(..) {
            match self.outlets.get_mut(&id) {
                Some(outlet) if self.hub.is_full(outlet.stream) => outlet.withheld_permits += 1,
                Some(outlet) => outlet.flow_control.requests.add_permits(1),
                None => {}
            }
        }
    }

    /// Schedules a stream's next progress notification, unless one is already scheduled. Jitter spreads out the
    /// notifications of streams that were opened together.
    fn schedule(&mut self, id: u64) {
        let jitter = self.progress_interval.mul_f64((id % 11) as f64 / 100.0);
        let outlet = self.outlets.get_mut(&id).expect("the stream is open");
        if outlet.notify_at.is_none() {
            let at = Instant::now() + self.progress_interval + jitter;
            outlet.notify_at = Some(at);
            self.notifications.insert((at, id));
        }
    }

    fn notify_due(&mut self) {
        let now = Instant::now();
        while let Some(&(at, id)) = self.notifications.first().filter(|(at, _)| *at <= now) {
            self.notifications.remove(&(at, id));
            let outlet = self.outlets.get_mut(&id).expect("the stream is open");
            outlet.notify_at = None;
            self.hub.tick(outlet.stream);
            self.schedule(id);
        }
    }

    fn count(&mut self) {
        self.metrics
            .watch_streams
            .store(self.outlets.len() as u64, Ordering::Relaxed);
        let (watchers, slow) = self.hub.watchers();
        self.watchers = watchers;
        self.metrics.watchers.store(watchers as u64, Ordering::Relaxed);
        self.metrics.slow_watchers.store(slow as u64, Ordering::Relaxed);
        self.metrics
            .pending_events
            .store(self.hub.pending_events() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_model::{Command, KeyRange, LogEntry, Origin, PutRequest};
    use kvorum_mvcc::{ApplyEntry, MemStore, Options, Payload, StateMachine};

    use super::*;

    /// Creates a state machine and its watch hub. The hub's driver is not started.
    fn hub() -> (StateMachine<MemStore>, WatchHandle, WatchDriver<MemStore>) {
        let machine = StateMachine::open(MemStore::new(), Options::default()).unwrap();
        let (handle, driver) = watch_hub(
            machine.reader(),
            HubOptions::default(),
            Duration::from_secs(600),
            Arc::default(),
        );
        (machine, handle, driver)
    }

    fn put(machine: &mut StateMachine<MemStore>, value: bytes::Bytes) -> Vec<RevisionEvents> {
        let request = PutRequest {
            key: "a".into(),
            value,
            ..PutRequest::default()
        };
        let command = Command::Put(request);
        let envelope = LogEntry {
            time_ms: 1,
            origin: Origin::default(),
            once: None,
            caller: None,
            command,
        };
        let index = machine.applied().1 + 1;
        let payload = Payload::Command(envelope.encode());
        machine
            .apply(&[ApplyEntry {
                index,
                term: 1,
                payload,
            }])
            .unwrap()
            .events
    }

    fn create() -> WatchRequest {
        WatchRequest {
            range: KeyRange::point("a"),
            start_revision: 2,
            ..WatchRequest::default()
        }
    }

    async fn next(answers: &mut StreamAnswers) -> Vec<WatchOutput> {
        let next = std::future::poll_fn(|context| answers.poll(context));
        tokio::time::timeout(Duration::from_secs(20), next)
            .await
            .unwrap()
            .unwrap()
    }

    #[tokio::test]
    async fn a_backlog_that_is_dropped_is_read_from_history() {
        let (mut machine, handle, driver) = hub();
        let (requests, mut answers) = handle.open();
        requests.create(MayWatch::in_a_test(), create()).await;
        let value = bytes::Bytes::from(vec![b'x'; 1024 * 1024]);
        let count = BACKLOG_BYTES_MAX / value.len() + 10;
        for _ in 0..count {
            handle.publish(put(&mut machine, value.clone()));
        }
        assert!(handle.0.lock().reset_to.is_some() && handle.0.lock().revision_bytes < BACKLOG_BYTES_MAX);
        let thread = std::thread::spawn(move || driver.run());
        let mut revisions = Vec::new();
        while revisions.len() < count {
            for output in next(&mut answers).await {
                if let WatchOutput::Events { events, .. } = output {
                    revisions.extend(events.iter().map(|event| event.kv.mod_revision));
                }
            }
        }
        assert_eq!(revisions, (2..2 + count as i64).collect::<Vec<_>>());
        handle.stop();
        assert_eq!(thread.join().unwrap(), Ok(()));
        assert!(
            std::future::poll_fn(|context| answers.poll(context))
                .await
                .is_none()
        );
    }

    #[tokio::test]
    async fn the_hub_serves_new_streams_after_it_has_ended_the_open_ones() {
        let (_machine, handle, driver) = hub();
        let thread = std::thread::spawn(move || driver.run());
        for _ in 0..2 {
            let (requests, mut answers) = handle.open();
            requests.create(MayWatch::in_a_test(), create()).await;
            assert!(matches!(
                next(&mut answers).await[..],
                [WatchOutput::Created { .. }]
            ));
            handle.end_streams();
            assert!(
                std::future::poll_fn(|context| answers.poll(context))
                    .await
                    .is_none()
            );
        }
        handle.stop();
        thread.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_reset_loses_nothing() {
        let (mut machine, handle, driver) = hub();
        let (requests, mut answers) = handle.open();
        requests.create(MayWatch::in_a_test(), create()).await;
        // These revisions are never published, like revisions that a member receives in a snapshot.
        for n in 0..5 {
            put(&mut machine, n.to_string().into());
        }
        handle.reset(machine.revision());
        let last = put(&mut machine, "last".into());
        handle.publish(last);
        let thread = std::thread::spawn(move || driver.run());
        let mut values = Vec::new();
        while values.len() < 6 {
            for output in next(&mut answers).await {
                if let WatchOutput::Events { events, .. } = output {
                    values.extend(events.into_iter().map(|event| event.kv.value));
                }
            }
        }
        assert_eq!(values, ["0", "1", "2", "3", "4", "last"]);
        handle.stop();
        thread.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn one_watcher_more_than_a_stream_may_have_is_refused() {
        let (_machine, handle, driver) = hub();
        let thread = std::thread::spawn(move || driver.run());
        let (requests, mut answers) = handle.open();
        let create_all = async {
            for _ in 0..=STREAM_WATCHERS_MAX {
                requests
                    .create(
                        MayWatch::in_a_test(),
                        WatchRequest {
                            start_revision: 0,
                            ..create()
                        },
                    )
                    .await;
            }
        };
        let read_all = async {
            let (mut created, mut refused) = (0, 0);
            while created + refused <= STREAM_WATCHERS_MAX {
                for output in next(&mut answers).await {
                    match output {
                        WatchOutput::Created { .. } => created += 1,
                        WatchOutput::Canceled {
                            created: true,
                            reason,
                            ..
                        } => {
                            assert_eq!(reason, TOO_MANY_WATCHERS);
                            refused += 1;
                        }
                        other => panic!("{other:?}"),
                    }
                }
            }
            (created, refused)
        };
        let ((), counts) = tokio::join!(create_all, read_all);
        assert_eq!(counts, (STREAM_WATCHERS_MAX, 1));
        handle.stop();
        thread.join().unwrap().unwrap();
    }

    #[tokio::test]
    async fn clients_that_leak_watchers_leave_room_for_others() {
        let (_machine, handle, driver) = hub();
        let thread = std::thread::spawn(move || driver.run());
        let budget = Budget::new(81 * BUDGET_BYTES_PER_WATCHER);
        let mut streams = Vec::new();
        for share in [72, 8, WATCHERS_PER_STREAM, WATCHERS_PER_STREAM] {
            let (requests, mut answers) = handle.open_within(&budget);
            for held in 0..=share {
                requests.create(MayWatch::in_a_test(), create()).await;
                let is_created = matches!(next(&mut answers).await[..], [WatchOutput::Created { .. }]);
                assert_eq!(is_created, held < share, "{held} of {share}");
            }
            streams.push(answers);
        }
        assert_eq!(handle.refused(), 4);
        handle.stop();
        thread.join().unwrap().unwrap();
    }

    #[test]
    fn events_that_the_hub_has_taken_are_no_backlog() {
        let (mut machine, handle, driver) = hub();
        let revisions = put(&mut machine, vec![0; 1 << 20].into());
        let (mut taken, _stream) = (Queue::default(), handle.open());
        for _ in 0..3 * (BACKLOG_BYTES_MAX >> 20) {
            handle.publish(revisions.clone());
            driver.receive(&mut taken, true);
            assert_eq!((taken.revisions.drain(..).len(), taken.reset_to), (1, None));
        }
    }
}
