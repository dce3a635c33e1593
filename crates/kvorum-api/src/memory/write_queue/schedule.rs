//! Decides without IO which large write starts next, and which is refused.
//!
//! - The bytes that have started and can still be applied are limited to a *window*.
//! - Connections share the window equally by bytes (self-clocked fair queueing). The writes of one connection start in order.
//! - A connection's only write starts at once if it is *modest*. It takes none of the window, or many would starve the others.
//!   Callers that leave theirs behind could connect again and again, so this ends while a window of those is left behind.
//! - If the queue is full, the connection with the most bytes loses its newest waiting writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::memory::write_budget::SMALL_MESSAGE_BYTES;

pub(super) const WINDOW_BYTES_MIN: usize = 2 << 20;
/// As much as a leader sends to a follower without an answer.
pub(super) const WINDOW_BYTES_MAX: usize = 8 << 20;
/// Forwarding, logging, replicating and applying overlap only if each has a write to work on.
const WINDOW_WRITES_MIN: usize = 4;
/// The window is at least this fraction of the backlog, because large batches cost less. By Little's law, a small write
/// then takes about this fraction of the time of a large one.
const BACKLOG_PER_WINDOW: usize = 12;

/// Names a write in the schedule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    connection: usize,
    number: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Waiter {
    bytes: usize,
    /// Dropping it refuses the write.
    start: oneshot::Sender<()>,
}

impl Waiter {
    fn wake(self) {
        // A caller that has just given up is about to leave.
        let _ = self.start.send(());
    }
}

/// The writes of one connection.
#[derive(Debug, Default)]
struct Backlog {
    /// Of waiting and started writes.
    bytes: usize,
    waiting: BTreeMap<u64, Waiter>,
    /// The virtual time at which the first waiting write is due.
    due: u64,
}

/// Invariants: `order` has exactly the connections with waiting writes. A write waits only while another has started.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    bytes_max: usize,
    /// Of waiting and started writes.
    bytes: usize,
    /// Of the writes in the window.
    started_bytes: usize,
    started: BTreeSet<u64>,
    /// Of the writes that have started beside the window.
    modest_bytes: usize,
    modest: BTreeSet<u64>,
    /// Of the modest writes whose callers have left.
    abandoned_bytes: usize,
    abandoned: BTreeSet<u64>,
    backlogs: BTreeMap<usize, Backlog>,
    /// Connections by [`Backlog::due`].
    order: BTreeSet<(u64, usize)>,
    /// The bytes that a connection would have started by now, had it always been waiting.
    virtual_time: u64,
    last_number: u64,
    /// The shortest time from start to answer since the schedule was last empty.
    fastest: Option<Duration>,
    /// What the window has gained because the writes spend their time on long links, and not behind each other.
    extra_bytes: usize,
}

impl Schedule {
    pub fn new(bytes_max: usize) -> Schedule {
        Schedule {
            bytes_max,
            ..Schedule::default()
        }
    }

    pub fn waiting_bytes(&self) -> usize {
        self.bytes - self.started_bytes - self.modest_bytes
    }

    /// Adds a write; `None` if it is refused at once. `start` gets a message at its turn. Each ticket must [`Self::leave`].
    pub fn enter(&mut self, connection: usize, bytes: usize, start: oneshot::Sender<()>) -> Option<Ticket> {
        // The limit on connections bounds such writes.
        let is_modest = bytes <= SMALL_MESSAGE_BYTES
            && !self.backlogs.contains_key(&connection)
            && self.abandoned_bytes < WINDOW_BYTES_MIN;
        if !is_modest && !self.make_room(connection, bytes) {
            return None;
        }
        self.last_number += 1;
        let number = self.last_number;
        let waiter = Waiter { bytes, start };
        self.bytes += bytes;
        let backlog = self.backlogs.entry(connection).or_default();
        backlog.bytes += bytes;
        if is_modest {
            self.modest.insert(number);
            self.modest_bytes += bytes;
            waiter.wake();
        } else {
            if backlog.waiting.is_empty() {
                backlog.due = self.virtual_time + bytes as u64;
                self.order.insert((backlog.due, connection));
            }
            backlog.waiting.insert(number, waiter);
            self.start_due();
        }
        Some(Ticket {
            connection,
            number,
            bytes,
        })
    }

    /// Ends a write, whether it has started, waits, or was refused meanwhile.
    pub fn leave(&mut self, ticket: Ticket) {
        self.remove(ticket);
        self.start_due();
        if self.bytes == 0 {
            self.fastest = None;
            self.extra_bytes = 0;
        }
    }

    /// Notes that the caller of a started write has left.
    pub fn note_abandoned(&mut self, ticket: Ticket) {
        if self.modest.contains(&ticket.number) && self.abandoned.insert(ticket.number) {
            self.abandoned_bytes += ticket.bytes;
        }
    }

    /// Widens the window while that hardly makes writes slower, and narrows it otherwise.
    pub fn note_applied(&mut self, ticket: Ticket, took: Duration) {
        let fastest = self.fastest.map_or(took, |fastest| fastest.min(took));
        self.fastest = Some(fastest);
        if took > fastest * 3 / 2 {
            self.extra_bytes = self.extra_bytes.saturating_sub(ticket.bytes / 4);
        } else if !self.order.is_empty() {
            self.extra_bytes = (self.extra_bytes + ticket.bytes / 4).min(WINDOW_BYTES_MAX - WINDOW_BYTES_MIN);
        }
    }

    fn start_due(&mut self) {
        let window = (WINDOW_BYTES_MIN + self.extra_bytes).max(self.bytes / BACKLOG_PER_WINDOW);
        while self.started_bytes < WINDOW_BYTES_MAX
            && (self.started_bytes < window || self.started.len() < WINDOW_WRITES_MIN)
            && let Some((due, connection)) = self.order.pop_first()
        {
            self.virtual_time = due;
            let backlog = self.backlogs.get_mut(&connection).expect("it is in the order");
            let (number, waiter) = backlog.waiting.pop_first().expect("it is in the order");
            if let Some(next) = backlog.waiting.values().next() {
                backlog.due = due + next.bytes as u64;
                self.order.insert((backlog.due, connection));
            }
            self.started.insert(number);
            self.started_bytes += waiter.bytes;
            waiter.wake();
        }
    }

    /// Refuses waiting writes of heavier connections until `bytes` more fit. Returns whether they do.
    fn make_room(&mut self, connection: usize, bytes: usize) -> bool {
        let own = bytes + self.backlogs.get(&connection).map_or(0, |backlog| backlog.bytes);
        while self.bytes + bytes > self.bytes_max {
            let heavier = self
                .backlogs
                .iter()
                .filter(|(_, other)| other.bytes > own && !other.waiting.is_empty());
            let Some((&heaviest, backlog)) = heavier.max_by_key(|(_, other)| other.bytes) else {
                return false;
            };
            let (&number, newest) = backlog.waiting.last_key_value().expect("it is not empty");
            let refused = Ticket {
                connection: heaviest,
                number,
                bytes: newest.bytes,
            };
            self.remove(refused);
        }
        true
    }

    fn remove(&mut self, ticket: Ticket) {
        let Some(backlog) = self.backlogs.get_mut(&ticket.connection) else {
            return;
        };
        if self.started.remove(&ticket.number) {
            self.started_bytes -= ticket.bytes;
        } else if self.modest.remove(&ticket.number) {
            self.modest_bytes -= ticket.bytes;
            if self.abandoned.remove(&ticket.number) {
                self.abandoned_bytes -= ticket.bytes;
            }
        } else if backlog.waiting.remove(&ticket.number).is_none() {
            return;
        } else if backlog.waiting.is_empty() {
            self.order.remove(&(backlog.due, ticket.connection));
        }
        self.bytes -= ticket.bytes;
        backlog.bytes -= ticket.bytes;
        if backlog.bytes == 0 {
            self.backlogs.remove(&ticket.connection);
        }
    }
}
