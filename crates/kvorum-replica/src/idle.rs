//! Decides when the replica needs no wake-up.
//!
//! A busy replica wakes for each sweep. A sweep that finds nothing in progress makes it *idle*. It then sweeps when it is awake anyway,
//! usually for a heartbeat. The first step that leaves something in progress makes it busy again, so a sweep follows all work.
//!
//! The applier answers writes by itself, so most of its reports can wait for the replica's next step.
//!
//! No answer depends on these decisions. If a condition is missing here, the work is delayed until the next sweep.

use kvorum_raft::Micros;

use crate::interface::ApplyReport;
use crate::readiness::Readiness;
use crate::replica::{Replica, SWEEP_INTERVAL};

/// The longest time between two sweeps of an idle replica. The lessor must not take it for a pause of the process.
const IDLE_SWEEP_INTERVAL: Micros = 200_000;
const _: () = assert!(2 * IDLE_SWEEP_INTERVAL < crate::lessor::GAP_MAX);

impl ApplyReport {
    /// Whether this only reports progress. Such a report need not wake the replica, unless [`Replica::awaits_applier`] is true.
    pub fn is_routine(&self) -> bool {
        self.digests.is_empty()
            && self.cluster.is_none()
            && self.leases.is_empty()
            && self.all_leases.is_none()
    }
}

impl Replica {
    /// Makes this replica ask for every wake-up, as if it were always busy. For simulations.
    pub fn stay_awake(&mut self) {
        self.stays_awake = true;
    }

    /// Whether nothing has been in progress since the last sweep.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// When the replica last checked its deadlines and measured its lags.
    pub fn swept_at(&self) -> Micros {
        self.swept_at
    }

    /// Whether a [routine](ApplyReport::is_routine) report of the applier, or its measurement of the disk, may release other work.
    pub fn awaits_applier(&self) -> bool {
        // The core hands out only a few batches at a time, and peers must learn of a lag without delay.
        let has_backlog = self.raft.commit() > self.applied + 1;
        has_backlog
            || self.reads.awaits_applier()
            || self.leases.awaits_applier()
            || !self.forwards.is_empty()
            || self.deletions.is_measuring()
            || !self.is_steady()
    }

    /// When the replica must wake for its next sweep.
    pub(crate) fn sweep_deadline(&self) -> Micros {
        if !self.is_idle {
            return self.next_sweep;
        }
        let latest = self.swept_at + IDLE_SWEEP_INTERVAL;
        self.leases.lessor.next_wake().clamp(self.next_sweep, latest)
    }

    /// Resumes the sweeps in their old rhythm if work has arrived. A sweep at once would show each rare write as pending.
    pub(crate) fn end_idleness(&mut self) {
        if self.is_idle && self.has_work() {
            self.is_idle = false;
            self.next_sweep = self.now + SWEEP_INTERVAL - (self.now - self.swept_at) % SWEEP_INTERVAL;
        }
    }

    /// Whether a sweep may have something to retry, expire or measure.
    pub(crate) fn has_work(&self) -> bool {
        self.applied < self.raft.last().index
            || self.log_writes_open() > 0
            || !self.writes.gathered.is_empty()
            || self.writes_waiting() > 0
            || self.reads_waiting() > 0
            || self.leases.outstanding() > 0
            || self.slowness.is_measuring(self.applied)
            || !self.is_steady()
    }

    /// Whether this member serves under an established leader, with no change of roles or members, no lag, and no full disk.
    fn is_steady(&self) -> bool {
        self.raft.leader() != 0
            && self.applied_term() == self.raft.term()
            && self.readiness() == Readiness::Ready
            && !self.is_transferring()
            && !self.is_changing()
            && !self.membership.ends
            && !self.pacing.has_lag()
            && !self.space_exhausted
            && !self.stays_awake
    }
}
