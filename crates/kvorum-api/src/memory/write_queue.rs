//! The queue in which large writes wait for their turn, before they are proposed.
//!
//! From the replica to the applier, writes keep their order. So a small write waits for all bytes that were proposed before
//! it, on any member. This queue keeps those bytes few, and small writes bypass it. [`schedule`] decides, and this file waits.
//!
//! A small request can also keep the applier busy, if it compares or deletes a large range. Such writes have a second queue of this kind.

mod schedule;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use tokio::sync::oneshot;

use self::schedule::{Schedule, Ticket, WINDOW_BYTES_MAX};

/// Writes up to this size do not enter the queue.
pub(crate) const BYPASS_BYTES_MAX: usize = 4 * 1024;
/// Writes that visit up to so many keys do not enter the queue of costly writes.
pub(crate) const BYPASS_VISITS_MAX: u64 = 512;

/// The size with which a write that visits so many keys enters that queue. Two of the costliest fill the window, so that one is
/// replicated while the other is applied.
pub(crate) fn bytes_for_visits(visits: u64) -> usize {
    const BYTES_PER_VISIT: u64 = 128;
    visits
        .saturating_mul(BYTES_PER_VISIT)
        .min(WINDOW_BYTES_MAX as u64 / 2) as usize
}

#[derive(Clone, Debug)]
pub(crate) struct WriteQueue(Arc<Mutex<Schedule>>);

/// Why a write got no turn. It was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoTurn {
    /// The queue is full, and no other connection has clearly more in it.
    Full,
    /// Too little time is left.
    Late,
}

impl WriteQueue {
    /// `bytes_max` limits the waiting and the proposed writes together.
    pub fn new(bytes_max: usize) -> WriteQueue {
        WriteQueue(Arc::new(Mutex::new(Schedule::new(bytes_max))))
    }

    /// Waits until a write may be proposed. The turn is kept for as long as the write can be applied.
    pub async fn turn(&self, connection: usize, bytes: usize, deadline: Instant) -> Result<Turn, NoTurn> {
        let now = Instant::now();
        let (start, started) = oneshot::channel();
        let ticket = self
            .schedule()
            .enter(connection, bytes, start)
            .ok_or(NoTurn::Full)?;
        let mut turn = Turn {
            queue: self.clone(),
            ticket,
            started: now,
        };
        // A write that starts just before its deadline costs the whole work, and its caller does not learn the outcome.
        let patience = deadline.saturating_duration_since(now) * 3 / 4;
        let started = tokio::time::timeout(patience, started).await;
        started.map_err(|_| NoTurn::Late)?.map_err(|_| NoTurn::Full)?;
        turn.started = Instant::now();
        Ok(turn)
    }

    /// The size of the writes that wait for their turn.
    pub fn waiting_bytes(&self) -> usize {
        self.schedule().waiting_bytes()
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

/// The place of a write in the queue, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    queue: WriteQueue,
    ticket: Ticket,
    started: Instant,
}

impl Turn {
    /// Ends the turn of a write that went through the log. Only such a write shows how fast the cluster is.
    fn applied(self) {
        let took = self.started.elapsed();
        self.queue.schedule().note_applied(self.ticket, took);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queue.schedule().leave(self.ticket);
    }
}

/// The places of a write in the two queues. They are boxed, so that the future of a put stays small.
#[derive(Default)]
pub(crate) struct Turns {
    pub large: Option<Box<Turn>>,
    pub costly: Option<Box<Turn>>,
}

impl Turns {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.large.is_none() && self.costly.is_none()
    }

    /// Ends the turns of a write that went through the log.
    #[inline]
    pub fn applied(&mut self) {
        if !self.is_empty() {
            self.take().for_each(Turn::applied);
        }
    }

    /// Hands over the turns of a write that nobody waits for any more.
    pub fn abandon(&mut self) -> impl Iterator<Item = Turn> {
        self.take()
            .inspect(|turn| turn.queue.schedule().note_abandoned(turn.ticket))
    }

    fn take(&mut self) -> impl Iterator<Item = Turn> {
        [self.large.take(), self.costly.take()]
            .into_iter()
            .flatten()
            .map(|turn| *turn)
    }
}
