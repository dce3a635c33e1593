//! The queues of narrow links. As in the server, control messages, entries and snapshots do not wait for each other.

use std::collections::{BTreeMap, VecDeque};

use kvorum_raft::Micros;
use kvorum_replica::{Lane, PeerMessage};

use crate::network::{Frame, HostId};
use crate::profile::Profile;

/// Simulated appends are far smaller than real ones, and their headers are not. So this much of a frame counts as one byte.
const HEADER_BYTES: usize = 96;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    Control,
    Bulk,
    Snapshot,
}

#[derive(Debug, Default)]
struct Queue {
    /// The times at which the queued frames will have left.
    departures: VecDeque<Micros>,
    last_arrival: Micros,
}

/// The queue of each sender, receiver and lane.
#[derive(Debug, Default)]
pub(crate) struct Lanes(BTreeMap<(HostId, HostId, Traffic), Queue>);

impl Lanes {
    /// Queues a frame. Returns how long it takes to leave, or `None` if the queue is full.
    pub(crate) fn enqueue(
        &mut self,
        profile: &Profile,
        now: Micros,
        from: HostId,
        to: HostId,
        frame: &Frame,
    ) -> Option<Micros> {
        let kibibyte = profile.slowness.kibibyte.of(to);
        if kibibyte == 0 {
            return Some(0);
        }
        let (traffic, bytes) = classify(frame);
        let queue = &mut self.0.entry((from, to, traffic)).or_default().departures;
        queue.drain(..queue.partition_point(|left_at| *left_at <= now));
        if queue.len() >= profile.lane_frames_max {
            return None;
        }
        let counted_bytes = 1 + bytes.saturating_sub(HEADER_BYTES) as u64;
        let left_at = queue.back().unwrap_or(&now) + counted_bytes * kibibyte / 1024;
        queue.push_back(left_at);
        Some(left_at - now)
    }

    /// When a queued frame may arrive without overtaking another of its lane, which has left earlier but travels longer.
    pub(crate) fn in_order(
        &mut self,
        profile: &Profile,
        from: HostId,
        to: HostId,
        frame: &Frame,
        at: Micros,
    ) -> Micros {
        if profile.slowness.kibibyte.of(to) == 0 {
            return at;
        }
        let queue = self.0.entry((from, to, classify(frame).0)).or_default();
        queue.last_arrival = at.max(queue.last_arrival);
        queue.last_arrival
    }

    /// New connections of this machine do not wait for the frames of its ended process.
    pub(crate) fn close(&mut self, host: HostId) {
        self.0.retain(|(from, to, _), _| *from != host && *to != host);
    }
}

/// The lane of a frame, and its size.
fn classify(frame: &Frame) -> (Traffic, usize) {
    match frame {
        Frame::Core(bytes) | Frame::Call(bytes) | Frame::Forward { bytes, .. } => {
            match PeerMessage::decode(bytes.clone())
                .expect("it was encoded here")
                .lane()
            {
                Lane::Control => (Traffic::Control, bytes.len()),
                Lane::Bulk => (Traffic::Bulk, bytes.len()),
            }
        }
        Frame::Piece { bytes, .. } => (Traffic::Snapshot, bytes.len()),
        _ => (Traffic::Snapshot, 0),
    }
}
