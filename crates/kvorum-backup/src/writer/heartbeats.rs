//! Lets the heartbeats of an idle standby gather in the log, so that they do not cost an object every two seconds.
//!
//! They are only deferred: a restore needs every entry, and the log must not keep them for ever.

use std::ops::Range;

use super::Member;
use super::pace::IDLE_HEAD_INTERVAL;
use crate::Point;
use crate::archive::Head;

/// About so many bytes of entries are examined at once.
const READ_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Heartbeats {
    /// The indexes after the tip that are known to hold heartbeats, so that each is read once.
    known: Range<u64>,
}

impl Heartbeats {
    /// Whether the entries between `tip` and `point` may be stored later.
    pub fn can_wait(&mut self, member: &dyn Member, tip: &Head, point: Point) -> bool {
        let stored = tip.point;
        let is_settled = tip.is_whole() && tip.tail() == stored.index && tip.base <= Some(stored.index);
        let waited_ms = point.cluster_ms.saturating_sub(stored.cluster_ms);
        if !is_settled
            || point.revision != stored.revision
            || u128::from(waited_ms) >= IDLE_HEAD_INTERVAL.as_millis()
        {
            return false;
        }

        let first = stored.index + 1;
        if self.known.start != first {
            self.known = first..first;
        }
        while self.known.end <= point.index {
            match member.entries(self.known.end, point.index, READ_BYTES) {
                Ok(entries) if entries.iter().all(|entry| member.is_heartbeat(entry)) => {
                    self.known.end += entries.len() as u64;
                }
                // The attempt to store the entries reports an unreadable log.
                _ => return false,
            }
        }
        true
    }
}
