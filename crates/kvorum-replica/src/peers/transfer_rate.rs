//! Decides how fast a snapshot is sent.
//!
//! A transfer shares processors, disks and links with the cluster's writes. So it probes for what they leave, as TCP does, in short
//! *rounds*. Its rate counts bytes on the wire, and begins at [`BASE_RATE`].
//! - After a *slow* round, the transfer falls back to the pace that this rate would give it without compression. It is never slower.
//!   A round is slow if commits took much longer than before the transfer, if appliers lagged, or if a disk or the link held up a frame.
//! - After any other round the rate rises, provided that it has limited the transfer. It doubles up to half of the last rate that was too
//!   high, and then grows by an eighth.

use kvorum_raft::Micros;

use crate::commit_times::CommitTimes;
use crate::health::Health;

/// In bytes per second. It leaves bandwidth for the replication of the log.
const BASE_RATE: u64 = 64 << 20;
const SECOND: Micros = 1_000_000;
const ROUND: Micros = 100_000;
/// Commits may take half as long again as before the transfer, and in each round this much more for all of them together.
const COMMIT_TOLERANCE: Micros = 5_000;
/// The longest time for reading a frame and handing it to the connection. A receiver takes frames only as fast as it stores them.
const FRAME_TIME_MAX: Micros = 500_000;

/// The size of frames that were sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent {
    /// Before compression.
    pub frame_bytes: u64,
    /// After compression.
    pub wire_bytes: u64,
}

/// The rate of one snapshot transfer.
#[derive(Clone, Debug)]
pub struct TransferRate {
    /// Bytes on the wire per second.
    rate: u64,
    doubles_up_to: u64,
    /// The usual time of a commit before the transfer.
    usual_commit: Micros,
    /// When the rate permits the next frame.
    due: Micros,
    /// When the last pause ended.
    resumed_at: Micros,
    round: Round,
}

#[derive(Clone, Debug, Default)]
struct Round {
    began: Micros,
    commits_before: CommitTimes,
    sent: Sent,
    has_paused: bool,
    has_stalled: bool,
}

impl Round {
    fn new(now: Micros, health: &Health) -> Round {
        Round {
            began: now,
            commits_before: health.commit_times,
            ..Round::default()
        }
    }
}

impl TransferRate {
    /// For a transfer that begins now. `health` is the sender's, here and below.
    pub fn new(now: Micros, health: &Health) -> TransferRate {
        TransferRate {
            rate: BASE_RATE,
            doubles_up_to: u64::MAX,
            usual_commit: health.commit_times.usual(),
            due: now,
            resumed_at: now,
            round: Round::new(now, health),
        }
    }

    /// Counts a frame that the connection has just taken. Returns how long to pause before the next one is read.
    pub fn pause_after(&mut self, frame: Sent, now: Micros, health: &Health) -> Micros {
        self.round.sent.frame_bytes += frame.frame_bytes;
        self.round.sent.wire_bytes += frame.wire_bytes;
        self.round.has_stalled |= now > self.resumed_at + FRAME_TIME_MAX;
        if now >= self.round.began + ROUND {
            self.adjust(health);
            self.round = Round::new(now, health);
        }
        let time = (frame.wire_bytes * SECOND / self.rate).min(frame.frame_bytes * SECOND / BASE_RATE);
        // Fast frames make up for slow ones, but a long wait earns no burst.
        self.due = self.due.max(now.saturating_sub(ROUND)) + time;
        self.resumed_at = self.due.max(now);
        self.round.has_paused |= self.due > now;
        self.resumed_at - now
    }

    fn adjust(&mut self, health: &Health) {
        if self.is_round_slow(health) {
            let sent = self.round.sent;
            self.doubles_up_to = self.rate / 2;
            self.rate = (BASE_RATE * sent.wire_bytes).div_ceil(sent.frame_bytes);
        } else if self.round.has_paused {
            self.rate = self.doubles_up_to.clamp(self.rate + self.rate / 8, 2 * self.rate);
        }
    }

    fn is_round_slow(&self, health: &Health) -> bool {
        let (before, after) = (self.round.commits_before, health.commit_times);
        let tolerated = (after.count - before.count) * self.usual_commit * 3 / 2 + COMMIT_TOLERANCE;
        let appliers_lag = health.apply_lag > 0 || health.write_delay > 0;
        after.sum - before.sum > tolerated || appliers_lag || self.round.has_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A transfer of frames of 1 MiB, beside one write for each frame.
    struct Transfer {
        rate: TransferRate,
        now: Micros,
        health: Health,
        /// The size of a frame on the wire.
        wire_bytes: u64,
        /// The time that disks and link need for a frame.
        frame_time: Micros,
    }

    impl Transfer {
        /// Disks and link permit 1,000 frames a second.
        fn new(usual_commit: Micros) -> Transfer {
            let mut health = Health::default();
            health.commit_times.add(usual_commit);
            Transfer {
                rate: TransferRate::new(0, &health),
                now: 0,
                health,
                wire_bytes: MIB,
                frame_time: 1000,
            }
        }

        /// Returns the frames of one second. `commit_time` gets the present rate, in MiB/s.
        fn second(&mut self, commit_time: impl Fn(u64) -> Micros) -> u64 {
            let (end, mut frames) = (self.now + SECOND, 0);
            let frame = Sent {
                frame_bytes: MIB,
                wire_bytes: self.wire_bytes,
            };
            while self.now < end {
                self.now += self.frame_time;
                self.health.commit_times.add(commit_time(self.rate.rate / MIB));
                self.now += self.rate.pause_after(frame, self.now, &self.health);
                frames += 1;
            }
            frames
        }

        /// The frames of a second after the rate has settled.
        fn settled(&mut self, commit_time: Micros) -> u64 {
            (0..5)
                .map(|_| self.second(|_| commit_time))
                .fold(0, |_, last| last)
        }
    }

    #[test]
    fn the_rate_rises_to_what_disks_and_link_permit_and_no_further() {
        // Commits that were slow before the transfer, as between distant members, do not hold it back.
        for usual in [300, 80_000] {
            let mut transfer = Transfer::new(usual);
            assert!(transfer.second(|_| usual) > 600);
            assert_eq!(transfer.settled(usual * 5 / 4), 1000);
            assert_eq!(transfer.rate.rate, 1024 * MIB);
        }
    }

    #[test]
    fn the_rate_counts_bytes_on_the_wire() {
        let health = Health::default();
        let pause = |wire_bytes| {
            let frame_bytes = MIB;
            TransferRate::new(0, &health).pause_after(
                Sent {
                    frame_bytes,
                    wire_bytes,
                },
                0,
                &health,
            )
        };
        assert_eq!([pause(MIB), pause(MIB / 5)], [15_625, 3124]);
    }

    #[test]
    fn slow_commits_bring_back_the_pace_without_compression_while_they_last() {
        for wire_bytes in [MIB, MIB / 8] {
            let mut transfer = Transfer::new(1000);
            transfer.wire_bytes = wire_bytes;
            assert_eq!(transfer.settled(1000), 1000);
            assert_eq!(transfer.settled(3000), 64);
            assert_eq!(transfer.settled(1000), 1000);
        }
    }

    #[test]
    fn lagging_appliers_bring_back_the_base_rate() {
        for (apply_lag, write_delay) in [(50_000, 0), (0, 25_000)] {
            let mut transfer = Transfer::new(1000);
            transfer.settled(1000);
            (transfer.health.apply_lag, transfer.health.write_delay) = (apply_lag, write_delay);
            assert_eq!(transfer.settled(1000), 64);
        }
    }

    #[test]
    fn a_frame_that_is_held_up_brings_back_the_base_rate_and_earns_no_burst() {
        let mut transfer = Transfer::new(1000);
        transfer.settled(1000);
        transfer.frame_time = 60 * SECOND;
        transfer.second(|_| 1000);
        assert_eq!(transfer.rate.rate, BASE_RATE);
        transfer.frame_time = 1000;
        assert!(transfer.second(|_| 3000) < 80);
    }

    #[test]
    fn data_that_no_longer_shrinks_keeps_the_base_rate() {
        let mut transfer = Transfer::new(1000);
        transfer.wire_bytes = MIB / 200;
        transfer.settled(3000);
        transfer.wire_bytes = MIB;
        assert_eq!(transfer.second(|_| 3000), 64);
    }

    #[test]
    fn a_rate_that_slows_commits_is_tried_only_now_and_then() {
        let mut transfer = Transfer::new(1000);
        let harmed = std::cell::Cell::new(0);
        let commit_time = |rate| {
            harmed.update(|count| count + u64::from(rate > 400));
            if rate > 400 { 3000 } else { 1000 }
        };
        let frames: u64 = (0..20).map(|_| transfer.second(commit_time)).sum();
        assert!(frames > 20 * 200, "{frames}");
        assert!(harmed.get() < frames / 4, "{} of {frames}", harmed.get());
    }
}
