//! What watch streams are told of events: the hub's core, sans-IO. A server feeds it and moves its output.
//!
//! Promises (etcd's): a watcher is given every change of its range once, in revision order, all changes of one
//! revision in one message (unless it asked for fragments), and nothing before its `Created`; after a progress
//! message of revision R nothing at or before R comes.
//!
//! A watcher is *synced* while it has been given all up to the hub's revision; then it is served as revisions are
//! published. Where its stream has too much waiting, or it starts in the past, it is not: [`Hub::catch_up`] reads
//! for it from the ring of recent events, else from history or the versions of its keys. By itself, the hub cancels a watcher only after a compaction.
//!
//! No operation visits watchers or streams that it does not concern. Watchers at the same revision advance together
//! (`lane`), an interval tree finds those of a key (`index`), and lagging watchers read in turns (`schedule`). A watcher
//! whose stream is full is *parked*: it costs nothing until the stream has room again.
//!
//! Events may come without their previous records. The hub reads those that watchers want ([`Hub::publish_with_previous`]).
//! A watcher that still misses one reads the revision from history.
//!
//! Faults survived: a stream that is not read costs its limit and two revisions at most, and slows nobody.
//! [`Hub::limit_queues`] bounds all streams together.

mod by_key;
mod catch_up;
mod index;
mod lane;
mod large;
mod previous;
mod ring;
mod schedule;
mod stream;
#[cfg(test)]
mod tests;
mod tree;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_model::{Error, Event, KeyRange, Revision, limits};

use self::lane::{Lane, Reading};
pub use self::large::LargeRevision;
pub use self::previous::Previous;
use self::ring::Ring;
use self::schedule::Schedule;
use self::stream::{Delivery, Room, Stream, Watcher};
use crate::events::RevisionEvents;

const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

/// Sizes of a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubOptions {
    /// Memory for recent events, shared by all watchers, in bytes.
    pub ring_bytes: usize,
    /// What may wait on one stream, in bytes; two watchers may each go one revision beyond it.
    pub stream_bytes_max: usize,
    /// Above this size a message to a watcher that asked for fragments is divided, in bytes.
    pub fragment_bytes_max: usize,
}

impl Default for HubOptions {
    fn default() -> Self {
        HubOptions {
            ring_bytes: 64 << 20,
            stream_bytes_max: 1 << 20,
            fragment_bytes_max: limits::REQUEST_BYTES_MAX + 512 * 1024,
        }
    }
}

/// A stream of one client; it carries any number of watchers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// A watcher on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct WatcherId {
    stream: StreamId,
    watch: i64,
}

/// A request to watch (`WatchCreateRequest`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// Which keys; an empty key means the smallest one, as in etcd.
    pub range: KeyRange,
    /// From which revision on; 0: after the current one.
    pub start_revision: Revision,
    /// The ID that the client wants; 0: one is chosen. -1 stands for no watcher and is refused as taken.
    pub watch_id: i64,
    /// Leave puts out.
    pub no_put: bool,
    /// Leave deletions out.
    pub no_delete: bool,
    /// With each event, the record before it.
    pub prev_kv: bool,
    /// Take part in [`Hub::tick`].
    pub progress_notify: bool,
    /// Messages may be divided.
    pub fragment: bool,
}

/// A message for a stream. `revision` is for its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchOutput {
    /// The watcher exists; its events follow.
    Created {
        /// Its ID.
        watch_id: i64,
        /// The hub's revision: without a start revision, events after it follow.
        revision: Revision,
    },
    /// The watcher is gone, or (`created`) was refused.
    Canceled {
        /// Its ID; -1 for one that was refused.
        watch_id: i64,
        /// The hub's revision; 0 with `compact_revision`, as in etcd.
        revision: Revision,
        /// It was refused: the message answers its creation, too.
        created: bool,
        /// Why; empty if the client asked for it, or `compact_revision` says it.
        reason: Cow<'static, str>,
        /// Where a new watcher could start, if history that it needs is compacted; else 0.
        compact_revision: Revision,
    },
    /// Changes, in order; whole revisions, unless this or the message before it is a `fragment`.
    Events {
        /// Whose.
        watch_id: i64,
        /// The hub's revision.
        revision: Revision,
        /// What happened.
        events: Vec<Event>,
        /// More of the same message follows.
        fragment: bool,
    },
    /// Everything up to `revision` was sent.
    Progress {
        /// To whom; -1: to all watchers of the stream.
        watch_id: i64,
        /// Up to where.
        revision: Revision,
    },
}

/// How much [`Hub::catch_up`] reads in one call for watchers that can share a scan. There are four such kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchUpBudget {
    /// Changes that are looked at.
    pub changes: usize,
    /// Bytes of events that are read from the store.
    pub bytes: usize,
}

impl Default for CatchUpBudget {
    fn default() -> Self {
        CatchUpBudget {
            changes: 10_000,
            bytes: 1 << 20,
        }
    }
}

/// All watch streams of one member. See the module's documentation.
#[derive(Debug)]
pub struct Hub {
    options: HubOptions,
    ring: Ring,
    room: Room,
    streams: BTreeMap<StreamId, Stream>,
    next_stream: u64,
    /// The watchers that are not parked, by [`Reading::lane`].
    lanes: [Lane; Reading::ALL.len()],
    schedules: [Schedule; Reading::ALL.len()],
    parked_watchers: usize,
    /// The streams that have parked watchers although their clients read. They may wait for memory.
    parked_readers: BTreeSet<StreamId>,
    /// The start revisions in the past that are not yet compared with the last compaction.
    unchecked_starts: BTreeMap<WatcherId, Revision>,
    /// The number of watchers that want previous records.
    with_previous: usize,
    /// The last published revision that lacks a previous record.
    last_incomplete: Revision,
    ready: BTreeSet<StreamId>,
    /// Numbers deliveries; never 0.
    round: u64,
    /// See [`Hub::leave_large_revisions`].
    revision_bytes_max: usize,
    /// The [`Watcher::key_span`] of new watchers. Tests of the scan set it to 0.
    key_span: Revision,
}

impl Hub {
    /// A hub whose next revision is the one after `revision`: that of the state machine when it was opened.
    pub fn new(revision: Revision, options: HubOptions) -> Self {
        Hub {
            ring: Ring::new(revision, options.ring_bytes),
            options,
            room: Room {
                bytes: 0,
                bytes_max: usize::MAX,
                events: 0,
                is_short: false,
                copies_bytes: 0,
            },
            streams: BTreeMap::new(),
            next_stream: 0,
            lanes: std::array::from_fn(|_| Lane::new(revision + 1)),
            schedules: Default::default(),
            parked_watchers: 0,
            parked_readers: BTreeSet::new(),
            unchecked_starts: BTreeMap::new(),
            with_previous: 0,
            last_incomplete: 0,
            ready: BTreeSet::new(),
            round: 0,
            revision_bytes_max: usize::MAX,
            key_span: by_key::SPAN_MAX,
        }
    }

    /// Limits the events that wait on all streams together, in bytes. A watcher whose events find no room lags.
    pub fn limit_queues(&mut self, bytes_max: usize) {
        self.room.bytes_max = bytes_max;
    }

    /// Says whether the client of a stream has yet to begin reading what was taken last. Such streams share half of
    /// the limit for all queues.
    pub fn set_behind(&mut self, id: StreamId, is_behind: bool) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        stream.is_behind = is_behind;
        if stream.has_output() {
            self.ready.insert(id);
        } else {
            self.unpark(id);
        }
    }

    /// Leaves a stream out of [`Hub::streams_with_output`] until it gets more output, or until [`Hub::set_behind`]. So a
    /// server does not visit a stream in every round while its client does not read.
    pub fn set_aside(&mut self, id: StreamId) {
        self.ready.remove(&id);
    }

    /// Says whether too many of the events that were taken are still in memory. While they are, streams get only a
    /// few small events at a time.
    pub fn set_short_of_memory(&mut self, is_short: bool) {
        if std::mem::replace(&mut self.room.is_short, is_short) && !is_short {
            for id in std::mem::take(&mut self.parked_readers) {
                self.unpark(id);
            }
        }
    }

    /// Whether any watcher lags.
    pub fn has_lagging(&self) -> bool {
        self.parked_watchers > 0 || self.can_catch_up()
    }

    /// The last published revision.
    pub fn revision(&self) -> Revision {
        self.ring.newest()
    }

    /// How many watchers there are, and how many of them lag.
    pub fn watchers(&self) -> (usize, usize) {
        let all: usize = self.lanes.iter().map(Lane::watchers).sum();
        let lagging: usize = self.lanes.iter().map(Lane::lagging_watchers).sum();
        (all + self.parked_watchers, lagging + self.parked_watchers)
    }

    /// Whether a watcher of this stream lags.
    pub fn is_lagging(&self, id: StreamId) -> bool {
        let has_parked = self
            .streams
            .get(&id)
            .is_some_and(|stream| !stream.parked.is_empty());
        let mut positions = self.lanes.iter().flat_map(|lane| lane.positions_of(id));
        has_parked || positions.any(|position| position <= self.revision())
    }

    /// The first key of the stream's watcher that is furthest behind, and the last revision that it was given if it lags.
    pub fn furthest_behind(&self, id: StreamId) -> Option<(&[u8], Option<Revision>)> {
        let stream = self.streams.get(&id)?;
        let watchers = stream.watchers.iter().map(|(&watch, watcher)| {
            let in_lane = self.lanes[watcher.reading.lane()].position_of(WatcherId { stream: id, watch });
            let position = in_lane.unwrap_or_else(|| stream.parked[&watch]);
            (watcher, (position <= self.revision()).then_some(position - 1))
        });
        let (watcher, lags_after) = watchers.min_by_key(|(watcher, lags_after)| match lags_after {
            Some(revision) => (false, *revision),
            None => (true, -watcher.given),
        })?;
        Some((&watcher.interest.range.key[..], lags_after))
    }

    /// Whether a watcher wants the previous record with each event.
    pub fn wants_previous(&self) -> bool {
        self.with_previous > 0
    }

    /// Events that wait to be taken, all streams together.
    pub fn pending_events(&self) -> usize {
        self.room.events
    }

    /// How many watchers a stream has.
    pub fn watchers_of(&self, stream: StreamId) -> usize {
        self.streams
            .get(&stream)
            .map_or(0, |stream| stream.watchers.len())
    }

    /// The IDs and ranges of a stream's watchers.
    pub fn ranges_of(&self, stream: StreamId) -> impl Iterator<Item = (i64, &KeyRange)> {
        let watchers = self
            .streams
            .get(&stream)
            .into_iter()
            .flat_map(|stream| &stream.watchers);
        watchers.map(|(&watch_id, watcher)| (watch_id, &watcher.interest.range))
    }

    /// Whether so much waits on the stream that its requests should not be read for now.
    pub fn is_full(&self, stream: StreamId) -> bool {
        self.streams
            .get(&stream)
            .is_some_and(|stream| stream.bytes() >= self.options.stream_bytes_max)
    }

    /// A new stream.
    pub fn open(&mut self) -> StreamId {
        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        self.streams.insert(id, Stream::default());
        id
    }

    /// Ends a stream with all its watchers; nothing is said on it.
    pub fn close(&mut self, id: StreamId) {
        let Some(stream) = self.streams.remove(&id) else {
            return;
        };
        self.room.bytes -= stream.event_bytes;
        self.room.events -= stream.events;
        for (watch, watcher) in stream.watchers {
            let is_parked = stream.parked.contains_key(&watch);
            self.forget(WatcherId { stream: id, watch }, &watcher, is_parked);
        }
        self.ready.remove(&id);
        self.parked_readers.remove(&id);
        self.answer_released();
    }

    /// Creates a watcher. The answer, and whatever follows, comes by [`Hub::take`]; one that starts in the past
    /// waits for [`Hub::catch_up`].
    pub fn create(&mut self, id: StreamId, mut request: WatchRequest) {
        let revision = self.revision();
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        self.ready.insert(id);
        if request.range.key.is_empty() {
            request.range.key = Bytes::from_static(&[0]);
        }
        if request.start_revision < 0 {
            return stream.refuse(revision, Error::Compacted.to_string());
        }
        let range = &request.range;
        if !range.is_point() && !range.is_from_key() && range.end <= range.key {
            return stream.refuse(revision, EMPTY_RANGE);
        }
        let Some(watch) = stream.allocate(request.watch_id) else {
            return stream.refuse(revision, DUPLICATE_ID);
        };
        stream.say(WatchOutput::Created {
            watch_id: watch,
            revision,
        });

        let watcher_id = WatcherId { stream: id, watch };
        let start = match request.start_revision {
            0 => revision + 1,
            start => start,
        };
        if start <= revision {
            self.unchecked_starts.insert(watcher_id, start);
        }
        if request.progress_notify {
            stream.notified.insert(watch);
        }
        self.with_previous += usize::from(request.prev_kv);

        let watcher = Watcher::new(request, stream.reads_large, self.key_span, self.round);
        self.lanes[watcher.reading.lane()].join(watcher_id, &watcher.interest, start);
        stream.watchers.insert(watch, watcher);
    }

    /// Answers a request to watch that somebody else refused (permission denied): `reason` is the full error text.
    pub fn refuse(&mut self, id: StreamId, reason: impl Into<Cow<'static, str>>) {
        let revision = self.revision();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.refuse(revision, reason);
            self.ready.insert(id);
        }
    }

    /// Ends a watcher at its client's wish; of an unknown one nothing is said.
    pub fn cancel(&mut self, id: StreamId, watch_id: i64) {
        self.cancel_because(id, watch_id, "");
    }

    /// Ends a watcher after the messages that wait for it. `reason` is the full error text.
    pub fn cancel_because(&mut self, id: StreamId, watch_id: i64, reason: impl Into<Cow<'static, str>>) {
        let revision = self.revision();
        if self.remove(WatcherId {
            stream: id,
            watch: watch_id,
        }) {
            let output = WatchOutput::Canceled {
                watch_id,
                revision,
                created: false,
                reason: reason.into(),
                compact_revision: 0,
            };
            self.say(id, output);
            self.answer_progress(id);
            self.answer_released();
        }
    }

    /// Asks for a progress message to the whole stream. It is answered as soon as all watchers of the stream have
    /// all up to the hub's revision and have reached their start; a stream without watchers is not answered.
    pub fn progress_request(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.wants_progress = true;
            self.answer_progress(id);
        }
    }

    /// The stream's progress interval has passed (the server times it, with etcd's jitter): tells the watchers that
    /// asked for it, are synced, and had no event since the last tick.
    pub fn tick(&mut self, id: StreamId) {
        let revision = self.revision();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.tick(revision, |watch, reading| {
                self.lanes[reading.lane()].position_of(WatcherId { stream: id, watch }) == Some(revision + 1)
            });
            if stream.has_output() {
                self.ready.insert(id);
            }
        }
    }

    /// New revisions, each once and in order, after the state machine has published them to readers.
    ///
    /// # Panics
    /// If a revision is left out or comes twice.
    pub fn publish(&mut self, revisions: &[RevisionEvents]) {
        self.publish_with_previous(revisions, &[]);
    }

    /// `header` is the last revision of the round.
    fn publish_one(&mut self, revision: &RevisionEvents, header: Revision) {
        if revision.events.is_empty() {
            return self.pass_over(revision.revision);
        }
        self.ring.push(revision);
        if revision.lacks_previous() {
            self.last_incomplete = revision.revision;
        }

        self.room.copies_bytes = 0;
        for reading in Reading::ALL {
            if self.lanes[reading.lane()].watchers() > 0 {
                let left_behind = self.missing_previous(reading, revision);
                self.deliver(reading, revision.revision, &revision.events, header, left_behind);
            }
            self.lanes[reading.lane()].set_present(revision.revision + 1);
        }
    }

    /// The state machine was replaced by a snapshot of this revision: what lies between is read from its history.
    pub fn reset(&mut self, revision: Revision) {
        self.pass_over(revision);
        self.answer_released();
    }

    /// Moves the hub to `revision` without events. The watchers stay where they are, so they lag.
    fn pass_over(&mut self, revision: Revision) {
        assert!(
            revision >= self.revision(),
            "a snapshot is never older than what was published"
        );
        self.ring.reset(revision);
        for lane in &mut self.lanes {
            lane.set_present(revision + 1);
        }
    }

    /// Everything that waits for a stream, in order.
    pub fn take(&mut self, id: StreamId) -> Vec<WatchOutput> {
        self.ready.remove(&id);
        let fragment_bytes_max = self.options.fragment_bytes_max;
        let Some(stream) = self.streams.get_mut(&id) else {
            return Vec::new();
        };
        self.room.bytes -= stream.event_bytes;
        self.room.events -= stream.events;
        let outputs = stream.take(fragment_bytes_max);
        self.unpark(id);
        outputs
    }

    /// Whether [`Hub::take`] has something for this stream.
    pub fn has_output(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(Stream::has_output)
    }

    /// The streams for which [`Hub::take`] has something, except those that are set aside.
    pub fn streams_with_output(&self) -> impl Iterator<Item = StreamId> {
        self.ready.iter().copied()
    }

    fn say(&mut self, id: StreamId, output: WatchOutput) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.say(output);
            self.ready.insert(id);
        }
    }

    fn remove(&mut self, id: WatcherId) -> bool {
        let Some(stream) = self.streams.get_mut(&id.stream) else {
            return false;
        };
        let Some(watcher) = stream.remove(id.watch) else {
            return false;
        };
        let is_parked = stream.parked.remove(&id.watch).is_some();
        self.forget(id, &watcher, is_parked);
        true
    }

    /// Removes what the hub knows of a watcher outside its stream.
    fn forget(&mut self, id: WatcherId, watcher: &Watcher, is_parked: bool) {
        if is_parked {
            self.parked_watchers -= 1;
        } else {
            self.lanes[watcher.reading.lane()].leave(id, &watcher.interest);
        }
        self.unchecked_starts.remove(&id);
        self.with_previous -= usize::from(watcher.reading.with_previous);
    }

    /// Answers a stream's progress request if all of its watchers are synced. Otherwise the request waits until the
    /// stream is unparked, loses a watcher, or is released by a lane.
    fn answer_progress(&mut self, id: StreamId) {
        let revision = self.revision();
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.wants_progress) else {
            return;
        };
        if !stream.parked.is_empty() || self.lanes.iter_mut().any(|lane| lane.hold_progress(id)) {
            return;
        }
        stream.wants_progress = false;
        if !stream.watchers.is_empty() {
            self.say(
                id,
                WatchOutput::Progress {
                    watch_id: -1,
                    revision,
                },
            );
        }
    }

    /// Checks the progress requests that have stopped waiting for a cohort.
    fn answer_released(&mut self) {
        while let Some(id) = self.lanes.iter_mut().find_map(Lane::pop_released) {
            self.answer_progress(id);
        }
    }

    /// Gives the events of `revision` to the cohort at that position, and advances it. The watchers in `left_behind` get
    /// nothing and lag, and so do those that find no room.
    fn deliver(
        &mut self,
        reading: Reading,
        revision: Revision,
        events: &[Event],
        header: Revision,
        mut left_behind: BTreeSet<WatcherId>,
    ) {
        let Some(index) = self.lanes[reading.lane()].index(revision) else {
            return;
        };
        let delivery = Delivery::of(events, header, self.round);
        let bytes_max = self.options.stream_bytes_max;

        for event in events {
            index.each(&event.kv.key, event.kind, |id| {
                if left_behind.contains(&id) {
                    return;
                }
                let stream = self
                    .streams
                    .get_mut(&id.stream)
                    .expect("the index names streams that are there");
                if stream.give(id.watch, event, delivery, bytes_max, &mut self.room) {
                    self.ready.insert(id.stream);
                } else {
                    left_behind.insert(id);
                }
            });
        }
        self.advance(reading, revision, left_behind);
    }

    /// Moves the cohort at `revision` to the next revision, without the watchers in `left_behind`.
    fn advance(&mut self, reading: Reading, revision: Revision, left_behind: BTreeSet<WatcherId>) {
        self.lanes[reading.lane()].advance(revision, revision + 1);
        for id in left_behind {
            self.move_alone(id, revision, true);
        }
    }

    /// Moves a watcher out of its cohort to `position`. If it `needs_room` to go on, and its stream has none, it is parked there.
    fn move_alone(&mut self, id: WatcherId, position: Revision, needs_room: bool) {
        let stream = self
            .streams
            .get_mut(&id.stream)
            .expect("a known watcher's stream is there");
        let Watcher {
            interest, reading, ..
        } = &stream.watchers[&id.watch];
        let lane = &mut self.lanes[reading.lane()];
        lane.leave(id, interest);
        if !needs_room || stream.has_room(self.options.stream_bytes_max) {
            return lane.join(id, interest, position);
        }
        stream.parked.insert(id.watch, position);
        self.parked_watchers += 1;
        if !stream.is_behind {
            self.parked_readers.insert(id.stream);
        }
    }

    /// Returns a stream's parked watchers to their lanes, if its queue is empty.
    fn unpark(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.has_output()) else {
            return;
        };
        for (watch, position) in stream.unpark() {
            let watcher = &stream.watchers[&watch];
            self.lanes[watcher.reading.lane()].join(
                WatcherId { stream: id, watch },
                &watcher.interest,
                position,
            );
            self.parked_watchers -= 1;
        }
        self.parked_readers.remove(&id);
        if stream.wants_progress {
            self.answer_progress(id);
        }
    }
}
