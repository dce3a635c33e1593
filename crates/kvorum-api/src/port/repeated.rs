//! Limits log messages about events that clients can repeat at will.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Minimum interval between two log messages about one kind of event.
const LOGGED_EVERY: Duration = Duration::from_secs(60);

/// The time of the last log message, and the number of events since.
#[derive(Debug, Default)]
pub(crate) struct Repeated(Mutex<(Option<Instant>, u64)>);

impl Repeated {
    /// Counts an event. If it must be logged now, returns the number of events since the last log message.
    pub(crate) fn note(&self) -> Option<u64> {
        let mut events = self.0.lock().expect("no holder of the lock panics");
        let (logged, count) = &mut *events;
        *count += 1;
        if logged.is_some_and(|logged| logged.elapsed() < LOGGED_EVERY) {
            return None;
        }
        *logged = Some(Instant::now());
        Some(std::mem::take(count))
    }
}
