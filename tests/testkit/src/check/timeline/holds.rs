//! Mutual exclusion of locks and elections.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Timeline, violation};
use crate::check::{Failure, KeyRange};

/// A time in which a client was entitled to a lock or a leadership, with a lease that did not expire.
#[derive(Clone, Debug)]
pub struct Hold {
    /// The keys of the lock or election.
    pub queue: KeyRange,
    /// The holder's key.
    pub key: Bytes,
    /// From the answer that granted it until the client began to release it, by the clock of all clients.
    pub time: RangeInclusive<u64>,
    /// Revisions that were current while the client held it.
    pub revisions: RangeInclusive<u64>,
}

impl Hold {
    /// Creates a hold.
    pub fn new(
        queue: KeyRange,
        key: Bytes,
        time: RangeInclusive<u64>,
        revisions: RangeInclusive<u64>,
    ) -> Hold {
        Hold {
            queue,
            key,
            time,
            revisions,
        }
    }
}

impl Timeline {
    /// Checks that no two holds of a queue overlap in time, and that each holder's key is the oldest of its queue at all
    /// revisions of the hold.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_holds(&self, holds: &[Hold]) -> Result<(), Failure> {
        let mut ordered: Vec<&Hold> = holds.iter().collect();
        ordered.sort_by_key(|hold| (&hold.queue.start, hold.time.start()));
        for pair in ordered.windows(2) {
            if pair[0].queue == pair[1].queue && pair[1].time.start() < pair[0].time.end() {
                return Err(violation(format!(
                    "two holders at once: {:?} and {:?}",
                    pair[0], pair[1]
                )));
            }
        }
        for hold in holds {
            for revision in hold.revisions.clone() {
                let oldest = self.oldest(&hold.queue, revision).map(|kv| kv.key);
                if oldest.as_ref() != Some(&hold.key) {
                    let message =
                        format!("the oldest key at revision {revision} is {oldest:?}, during {hold:?}");
                    return Err(violation(message).on_key(&hold.key));
                }
            }
        }
        Ok(())
    }
}
