//! Slow requests: the last ones, their lines in the log, and what they waited for.
//!
//! A request does not time its stages. The member notes its own stalls, and a slow request is laid beside them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kvorum_proto::kvorum::v1 as pb;

/// A shorter fsync or batch of the applier is no stall.
pub(super) const STALL_MIN: Duration = Duration::from_millis(20);
const STALLS_MAX: usize = 256;
const REQUESTS_MAX: usize = 100;
/// One stall delays all requests, so the log gets at most this many lines in each interval.
const LINES_MAX: u32 = 10;
const LINES_INTERVAL: Duration = Duration::from_secs(5);

/// Something that requests of this member have to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stall {
    Election,
    Disk,
    Apply,
}

#[derive(Debug, Default)]
pub(super) struct Slow {
    /// With start and end, in the order of their ends.
    stalls: VecDeque<(Stall, Instant, Instant)>,
    leaderless_since: Option<Instant>,
    /// The newest first.
    pub requests: VecDeque<pb::SlowRequest>,
    /// The end of the present interval, the lines in it, and the requests since the last line.
    lines: (Option<Instant>, u32, u64),
}

impl Slow {
    pub fn note_leader(&mut self, has_leader: bool, now: Instant) {
        if !has_leader {
            self.leaderless_since.get_or_insert(now);
        } else if let Some(since) = self.leaderless_since.take() {
            self.note_stall(Stall::Election, now, now - since);
        }
    }

    pub fn note_stall(&mut self, stall: Stall, end: Instant, took: Duration) {
        if self.stalls.len() == STALLS_MAX {
            self.stalls.pop_front();
        }
        self.stalls
            .push_back((stall, end.checked_sub(took).unwrap_or(end), end));
    }

    /// The stage that this member was stalled in for much of a span of time. An election counts however short it was, because
    /// the wait for the lost leader comes before it.
    pub fn stall_during(&self, from: Instant, to: Instant) -> Option<&'static str> {
        let open = self.leaderless_since.map(|since| (Stall::Election, since, to));
        let overlap = |wanted: Stall| {
            let stalls = self
                .stalls
                .iter()
                .chain(&open)
                .filter(|(stall, ..)| *stall == wanted);
            stalls
                .map(|(_, start, end)| to.min(*end).saturating_duration_since(from.max(*start)))
                .sum::<Duration>()
        };
        if !overlap(Stall::Election).is_zero() {
            return Some("election");
        }
        let (longest, stage) = (overlap(Stall::Disk), "disk").max((overlap(Stall::Apply), "apply"));
        (2 * longest >= to - from).then_some(stage)
    }

    /// Keeps a request. If it gets a line in the log, returns how many before it got none.
    pub fn add(&mut self, request: pb::SlowRequest, now: Instant) -> Option<u64> {
        self.requests.truncate(REQUESTS_MAX - 1);
        self.requests.push_front(request);
        let (end, lines, omitted) = &mut self.lines;
        if end.is_none_or(|end| now >= end) {
            (*end, *lines) = (Some(now + LINES_INTERVAL), 0);
        }
        if *lines == LINES_MAX {
            *omitted += 1;
            return None;
        }
        *lines += 1;
        Some(std::mem::take(omitted))
    }
}

pub(super) fn log(request: &pb::SlowRequest, limit: Duration, omitted: u64) {
    let given = |text: &'_ str| (!text.is_empty()).then(|| text.escape_debug().to_string());
    tracing::warn!(
        "time spent" = ?Duration::from_millis(request.took_ms),
        "response type" = request.method,
        stage = request.stage,
        client = given(&request.client),
        user = given(&request.user),
        key = given(&String::from_utf8_lossy(&request.key)),
        bytes = request.bytes,
        abandoned = request.is_abandoned.then_some(true),
        omitted = (omitted > 0).then_some(omitted),
        "request took longer than {limit:?}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_blamed_on_the_stall_that_covers_most_of_it() {
        let (start, mut slow) = (Instant::now(), Slow::default());
        let at = |ms| start + Duration::from_millis(ms);
        slow.note_stall(Stall::Apply, at(100), Duration::from_millis(100));
        slow.note_stall(Stall::Disk, at(400), Duration::from_millis(300));
        assert_eq!(slow.stall_during(at(0), at(120)), Some("apply"));
        assert_eq!(slow.stall_during(at(0), at(500)), Some("disk"));
        assert_eq!(slow.stall_during(at(300), at(900)), None);
        slow.note_leader(false, at(800));
        assert_eq!(slow.stall_during(at(300), at(900)), Some("election"));
        slow.note_leader(true, at(950));
        assert_eq!(slow.stall_during(at(960), at(2000)), None);
    }

    #[test]
    fn a_flood_of_slow_requests_gets_few_lines_and_a_count() {
        let (now, mut slow) = (Instant::now(), Slow::default());
        let lines = (0..1000).filter_map(|_| slow.add(pb::SlowRequest::default(), now));
        assert_eq!(lines.count(), LINES_MAX as usize);
        assert_eq!(
            slow.add(pb::SlowRequest::default(), now + LINES_INTERVAL),
            Some(990)
        );
        assert_eq!(slow.requests.len(), REQUESTS_MAX);
    }
}
