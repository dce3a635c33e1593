//! Records why calls and streams are being retried, for programs that tell their users.

use std::sync::{MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::Client;

/// Why a call or a stream that is being retried has no answer yet; see [`Client::trouble`].
#[derive(Clone, Debug)]
pub struct Trouble {
    /// When the first of the waiting calls began.
    pub since: Instant,
    /// The error of the last attempt, with its endpoint. One line.
    pub message: String,
}

/// The failed attempts since a server last answered.
#[derive(Debug)]
pub(crate) struct Outage {
    trouble: Trouble,
    /// Whether all of them belong to calls with a time limit.
    has_deadline: bool,
}

impl Client {
    /// The error of the last attempt while calls or streams are retried; `None` once a server has answered. For programs
    /// that tell users why they wait.
    pub fn trouble(&self) -> Option<Trouble> {
        self.outage().as_ref().map(|outage| outage.trouble.clone())
    }

    /// How long the retries behind [`Client::trouble`] last; `None` if they have no limit. It is internal to kvorum.
    #[doc(hidden)]
    pub fn retry_limit(&self) -> Option<std::time::Duration> {
        self.outage().as_ref()?.has_deadline.then_some(self.timeout)
    }

    /// Records the end of an attempt for a call that began at `since`: its error, or `None` if a server answered.
    pub(crate) fn note_attempt(&self, since: Instant, message: Option<&str>) {
        self.note(since, message, true);
    }

    /// Like [`Client::note_attempt`], for a stream or a wait that is retried without a time limit.
    pub(crate) fn note_endless_attempt(&self, since: Instant, message: Option<&str>) {
        self.note(since, message, false);
    }

    fn note(&self, since: Instant, message: Option<&str>, has_deadline: bool) {
        let mut outage = self.outage();
        let earlier = outage.take();
        *outage = message.map(|message| Outage {
            trouble: Trouble {
                since: earlier.as_ref().map_or(since, |earlier| earlier.trouble.since),
                message: message.to_owned(),
            },
            has_deadline: has_deadline && earlier.is_none_or(|earlier| earlier.has_deadline),
        });
    }

    fn outage(&self) -> MutexGuard<'_, Option<Outage>> {
        // A panic cannot leave the value half changed.
        self.inner.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
