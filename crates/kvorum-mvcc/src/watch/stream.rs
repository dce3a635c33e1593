//! One stream: its watchers, and what waits to be sent on it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_model::{Event, EventKind, Revision};

use super::index::Interest;
use super::lane::Reading;
use super::{LargeRevision, WatchOutput, WatchRequest};
use crate::events::event_bytes;
use crate::read::Wanted;

/// What a message takes beside its events.
const MESSAGE_BYTES: usize = 64;

/// What a stream whose client reads can always queue, in bytes.
const SMALL_QUEUE_BYTES: usize = 8 * 1024;

/// The memory that the queues of all streams share.
#[derive(Debug)]
pub(super) struct Room {
    /// The weight of the events in all queues. A value counts for each queue that has it.
    pub bytes: usize,
    pub bytes_max: usize,
    /// The number of events in all queues.
    pub events: usize,
    /// Whether too many events are on their way to clients.
    pub is_short: bool,
    /// The memory for the streams' own copies of the events of the present revision, without keys and values.
    pub copies_bytes: usize,
}

/// One watcher. Its position is in its lane, or in [`Stream::parked`].
#[derive(Debug)]
pub(super) struct Watcher {
    pub interest: Interest,
    pub reading: Reading,
    /// The number of revisions that it tries to [read by key](super::by_key) at a time.
    pub key_span: Revision,
    fragment: bool,
    /// No event was queued since the last tick.
    is_quiet: bool,
    /// The newest revision of which events were queued.
    pub given: Revision,
    /// The round of the last message of events, and its number on the stream. At first, the last round before its creation.
    open: (u64, u64),
}

impl Watcher {
    pub fn new(request: WatchRequest, leaves_large: bool, key_span: Revision, round: u64) -> Self {
        Watcher {
            interest: Interest {
                range: request.range,
                puts: !request.no_put,
                deletions: !request.no_delete,
            },
            reading: Reading {
                with_previous: request.prev_kv,
                leaves_large,
            },
            key_span,
            fragment: request.fragment,
            is_quiet: true,
            given: 0,
            open: (round, 0),
        }
    }

    /// Says for a change whether this watcher wants it, and how.
    pub fn filter(&self) -> impl Fn(&[u8], EventKind) -> Wanted + Send + Sync + use<> {
        let interest = self.interest.clone();
        let wanted = if self.reading.with_previous {
            Wanted::WithPrevious
        } else {
            Wanted::Yes
        };
        move |key, kind| {
            if interest.wants(key, kind) {
                wanted
            } else {
                Wanted::No
            }
        }
    }
}

/// What all events of a revision have in common when they are given out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    /// The revision for the messages' headers.
    pub header: Revision,
    /// Events of one round go into one message.
    pub round: u64,
    /// What the events of the revision weigh together.
    pub revision_bytes: usize,
    /// The number of events of the revision.
    pub events: usize,
}

impl Delivery {
    /// `events` are those of one revision.
    pub fn of(events: &[Event], header: Revision, round: u64) -> Delivery {
        Delivery {
            header,
            round,
            revision_bytes: events.iter().map(event_bytes).sum(),
            events: events.len(),
        }
    }
}

/// Invariants: `bytes` is the weight of `queue`. Watchers are parked only while the stream has no room.
#[derive(Debug, Default)]
pub(super) struct Stream {
    pub watchers: BTreeMap<i64, Watcher>,
    /// The watchers that wait for room, each with the first revision that it has not been given. They are in no lane.
    pub parked: BTreeMap<i64, Revision>,
    /// The watcher whose next revision is queued as if the queue were empty, so that busy watchers cannot starve it.
    first_in_line: Option<i64>,
    /// The watchers that take part in ticks.
    pub notified: BTreeSet<i64>,
    next_id: i64,
    queue: VecDeque<Queued>,
    /// How many messages were taken: the number of the first in the queue.
    taken: u64,
    bytes: usize,
    /// An event found no room since the last `take`.
    is_blocked: bool,
    /// The client has not begun to read what was taken last.
    pub is_behind: bool,
    /// The part of `bytes` that counts in the [`Room`].
    pub event_bytes: usize,
    /// The number of events in the queue.
    pub events: usize,
    pub wants_progress: bool,
    /// Whether the stream reads large revisions itself, and those that its queue stands for.
    pub reads_large: bool,
    pub large: Vec<LargeRevision>,
}

#[derive(Debug)]
struct Queued {
    output: WatchOutput,
    bytes: usize,
    /// May be sent in pieces.
    fragment: bool,
}

impl Stream {
    /// Removes a watcher. The caller removes it from its lane or from `parked`.
    pub fn remove(&mut self, watch: i64) -> Option<Watcher> {
        self.notified.remove(&watch);
        self.first_in_line.take_if(|first| *first == watch);
        self.watchers.remove(&watch)
    }

    /// Lets the parked watchers try again, and returns them. The queue must be empty.
    pub fn unpark(&mut self) -> BTreeMap<i64, Revision> {
        self.is_blocked = false;
        if self.first_in_line.is_none() {
            let last_round = |watch: &i64| self.watchers[watch].open.0;
            self.first_in_line = self.parked.keys().copied().min_by_key(last_round);
        }
        std::mem::take(&mut self.parked)
    }

    /// The ID for a new watcher: the one asked for, or for 0 the next free one; `None` if it is taken.
    pub fn allocate(&mut self, asked: i64) -> Option<i64> {
        match asked {
            0 => {
                while self.watchers.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                Some(self.next_id - 1)
            }
            // It stands for no watcher, and for all of them.
            -1 => None,
            asked => (!self.watchers.contains_key(&asked)).then_some(asked),
        }
    }

    pub fn say(&mut self, output: WatchOutput) {
        self.push(Queued {
            output,
            bytes: MESSAGE_BYTES,
            fragment: false,
        });
    }

    pub fn refuse(&mut self, revision: Revision, reason: impl Into<Cow<'static, str>>) {
        self.say(WatchOutput::Canceled {
            watch_id: -1,
            revision,
            created: true,
            reason: reason.into(),
            compact_revision: 0,
        });
    }

    fn push(&mut self, queued: Queued) {
        self.bytes += queued.bytes;
        self.queue.push_back(queued);
    }

    pub fn has_output(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Bytes that wait.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether an event may find room.
    pub fn has_room(&self, bytes_max: usize) -> bool {
        !self.is_blocked && self.bytes < bytes_max
    }

    /// Queues an event of a watcher; false, and nothing done, if this is the watcher's first event of its revision
    /// and the whole revision finds no room. (A revision is never divided, and an empty queue takes any,
    /// unless the memory of all streams is short.)
    pub fn give(
        &mut self,
        watch: i64,
        event: &Event,
        delivery: Delivery,
        bytes_max: usize,
        room: &mut Room,
    ) -> bool {
        let watcher = self
            .watchers
            .get_mut(&watch)
            .expect("the index names watchers that are there");
        let prev_kv = if watcher.reading.with_previous {
            event.prev_kv.clone()
        } else {
            None
        };
        let event = Event {
            kind: event.kind,
            kv: event.kv.clone(),
            prev_kv,
        };
        let bytes = event_bytes(&event);
        let begins = event.kv.mod_revision != watcher.given;
        if begins {
            let (own, all) = (
                self.bytes + delivery.revision_bytes,
                room.bytes + delivery.revision_bytes,
            );
            let is_small = own <= SMALL_QUEUE_BYTES;
            let is_first = self.bytes == 0 || self.first_in_line == Some(watch);
            // Streams whose clients do not read must leave room for the others.
            let shared_fits = match self.is_behind {
                true => all <= room.bytes_max / 2,
                false => is_small || (!room.is_short && (is_first || all <= room.bytes_max)),
            };
            if !shared_fits || (!is_first && own > bytes_max) {
                self.is_blocked = true;
                return false;
            }
            if !is_small && !watcher.interest.range.is_point() {
                // Only some streams get a huge revision at once. The others get it in the next rounds.
                if room.copies_bytes > room.bytes_max {
                    return false;
                }
                room.copies_bytes += delivery.events * size_of::<Event>();
            }
            self.first_in_line.take_if(|first| *first == watch);
        }

        self.events += 1;
        room.events += 1;
        self.event_bytes += bytes;
        room.bytes += bytes;
        watcher.given = event.kv.mod_revision;
        watcher.is_quiet = false;
        self.bytes += bytes;
        let (open_round, number) = watcher.open;
        if open_round == delivery.round {
            let queued = &mut self.queue[(number - self.taken) as usize];
            if let WatchOutput::Events { events, .. } = &mut queued.output {
                events.push(event);
                queued.bytes += bytes;
                return true;
            }
        }
        watcher.open = (delivery.round, self.taken + self.queue.len() as u64);
        let fragment = watcher.fragment;
        let events = vec![event];
        let output = WatchOutput::Events {
            watch_id: watch,
            revision: delivery.header,
            events,
            fragment: false,
        };
        self.bytes += MESSAGE_BYTES;
        self.queue.push_back(Queued {
            output,
            bytes: bytes + MESSAGE_BYTES,
            fragment,
        });
        true
    }

    /// Whether the next message of a watcher may find room.
    pub fn admits(&self, watch: i64, bytes_max: usize) -> bool {
        self.has_room(bytes_max) || self.first_in_line == Some(watch)
    }

    /// Queues a message without events that stands for a large revision.
    pub fn give_large(&mut self, watch_id: i64, header: Revision, large: LargeRevision) {
        let watcher = self
            .watchers
            .get_mut(&watch_id)
            .expect("the index names watchers that are there");
        watcher.is_quiet = false;
        let fragment = watcher.fragment;
        self.first_in_line.take_if(|first| *first == watch_id);
        self.large.push(large);
        self.say(WatchOutput::Events {
            watch_id,
            revision: header,
            events: Vec::new(),
            fragment,
        });
    }

    /// Tells the watchers that asked for it, and had nothing since the last tick, how far they are.
    pub fn tick(&mut self, revision: Revision, is_synced: impl Fn(i64, Reading) -> bool) {
        let mut quiet = Vec::new();
        for watch_id in &self.notified {
            let watcher = self
                .watchers
                .get_mut(watch_id)
                .expect("a notified watcher is there");
            if watcher.is_quiet && is_synced(*watch_id, watcher.reading) {
                quiet.push(*watch_id);
            }
            watcher.is_quiet = true;
        }
        for watch_id in quiet {
            self.say(WatchOutput::Progress { watch_id, revision });
        }
    }

    /// As etcd says it: with neither a revision nor words.
    pub fn cancel_compacted(&mut self, watch_id: i64, compact_revision: Revision) {
        self.say(WatchOutput::Canceled {
            watch_id,
            revision: 0,
            created: false,
            reason: Cow::Borrowed(""),
            compact_revision,
        });
    }

    /// Everything that waits, in order; messages that may be divided in pieces of at most about
    /// `fragment_bytes_max`.
    pub fn take(&mut self, fragment_bytes_max: usize) -> Vec<WatchOutput> {
        (self.bytes, self.event_bytes, self.events) = (0, 0, 0);
        self.taken += self.queue.len() as u64;
        let mut outputs = Vec::with_capacity(self.queue.len());
        for queued in self.queue.drain(..) {
            match queued.output {
                WatchOutput::Events {
                    watch_id,
                    revision,
                    events,
                    ..
                } if queued.fragment && queued.bytes >= fragment_bytes_max => {
                    divide(watch_id, revision, events, fragment_bytes_max, &mut outputs);
                }
                output => outputs.push(output),
            }
        }
        outputs
    }
}

/// Cuts a message into pieces; all but the last say that more follows.
fn divide(
    watch_id: i64,
    revision: Revision,
    events: Vec<Event>,
    bytes_max: usize,
    outputs: &mut Vec<WatchOutput>,
) {
    let (mut piece, mut bytes) = (Vec::new(), 0);
    for event in events {
        let event_bytes = event_bytes(&event);
        if !piece.is_empty() && bytes + event_bytes > bytes_max {
            let events = std::mem::take(&mut piece);
            outputs.push(WatchOutput::Events {
                watch_id,
                revision,
                events,
                fragment: true,
            });
            bytes = 0;
        }
        bytes += event_bytes;
        piece.push(event);
    }
    outputs.push(WatchOutput::Events {
        watch_id,
        revision,
        events: piece,
        fragment: false,
    });
}
