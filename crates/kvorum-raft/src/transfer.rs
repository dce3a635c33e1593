//! Handing leadership over (thesis §3.10; TR1–TR5, MB6, FL3).

use std::cmp::Reverse;

use crate::interface::RefuseReason;
use crate::message::MessageBody;
use crate::raft::Raft;
use crate::types::{LogId, MemberId, Micros};

/// A handover costs about so many syncs in a row: one to catch up, two for the vote on each side, and one for the first entry.
const HANDOVER_SYNCS: u64 = 6;

/// A transfer under way. Proposals are refused while it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Handover {
    pub target: MemberId,
    /// When it is given up.
    pub deadline: Micros,
    /// What TimeoutNow named, once it was sent.
    pub sent: Option<LogId>,
    /// The leader is no voter any more: it steps down whatever happens (MB6).
    leaves: bool,
}

impl Raft {
    /// Whether leadership could be handed to `target` now (0: to the best voter); the target, or why not (TR1).
    pub fn check_transfer(&self, target: MemberId) -> Result<MemberId, RefuseReason> {
        let leader = self.as_leader().ok_or(RefuseReason::NotLeader(self.leader))?;
        if target == 0 {
            return self.best_successor().ok_or(RefuseReason::NotReady(0));
        }
        if target == self.options.id {
            return Ok(target);
        }
        let since = self.active_since();
        let fit = self.log.configuration().voters.contains(&target)
            && leader
                .peers
                .get(&target)
                .is_some_and(|peer| peer.could_lead(since));
        if fit {
            Ok(target)
        } else {
            Err(RefuseReason::NotReady(target))
        }
    }

    /// The active voter that has most of the log; of equals the first. Voters that were tried in vain come last, and take
    /// turns (TR5).
    fn best_successor(&self) -> Option<MemberId> {
        let leader = self.as_leader()?;
        let since = self.active_since();
        let voters = self.log.configuration().voters.iter().rev();
        let fit = voters.filter_map(|&id| {
            let peer = leader.peers.get(&id)?;
            let attempt = self.tried_successors.iter().position(|&tried| tried == id);
            let rank = (Reverse(attempt), peer.matched);
            peer.could_lead(since).then_some((rank, id))
        });
        fit.max_by_key(|&(rank, _)| rank).map(|(_, id)| id)
    }

    /// TR3: the same target changes nothing, another one replaces it, this member is done. One that is not fit
    /// is ignored: the shell asks [`Raft::check_transfer`] first.
    pub(crate) fn transfer_to(&mut self, target: MemberId) {
        let Ok(target) = self.check_transfer(target) else {
            return;
        };
        let running = self.as_leader().and_then(|leader| leader.transfer.as_ref());
        if target == self.options.id || running.is_some_and(|transfer| transfer.target == target) {
            return;
        }
        let leaves = running.is_some_and(|transfer| transfer.leaves);
        self.abort_transfer();
        self.start_transfer(target, leaves);
    }

    fn start_transfer(&mut self, target: MemberId, leaves: bool) {
        // TR3: the target may have to finish one write before it can begin that of the last entries.
        let t_min = self.clock.t_min;
        let ack_time = self
            .peer_mut(target)
            .map_or(0, |peer| peer.ack_time.measured(t_min));
        let deadline = self.clock.now + self.clock.t_max() + 2 * ack_time;
        if let Some(leader) = self.as_leader_mut() {
            leader.transfer = Some(Handover {
                target,
                deadline,
                sent: None,
                leaves,
            });
        }
    }

    /// Writes are accepted again. A TimeoutNow that was sent may still arrive: an empty entry makes it void (RD7).
    pub(crate) fn abort_transfer(&mut self) {
        let Some(leader) = self.as_leader_mut() else {
            return;
        };
        let Some(transfer) = leader.transfer.take() else {
            return;
        };
        if let Some(last) = transfer.sent {
            leader.reads.timeout_now_is_out(transfer.target, last.index);
            self.append_noop();
        }
    }

    pub(crate) fn give_up_transfer_in_time(&mut self) {
        let now = self.clock.now;
        let Some(transfer) = self.as_leader().and_then(|leader| leader.transfer.as_ref()) else {
            return;
        };
        if now < transfer.deadline {
            return;
        }
        if transfer.leaves {
            self.become_follower(self.hard_state.term, 0);
        } else {
            self.abort_transfer();
        }
    }

    /// Sends TimeoutNow as soon as the target has everything.
    pub(crate) fn drive_transfer(&mut self) {
        let last = self.log.last();
        let Some(leader) = self.as_leader() else { return };
        let Some(transfer) = leader.transfer.clone() else {
            return;
        };
        let peer = leader.peers.get(&transfer.target);
        let Some(peer) = peer.filter(|_| self.log.configuration().voters.contains(&transfer.target)) else {
            self.abort_transfer();
            return self.feed_peers();
        };
        if transfer.sent.is_some() || peer.matched != last.index {
            return;
        }
        let write_time = self.write_time_under(transfer.target);
        self.handover_time = HANDOVER_SYNCS * write_time.unwrap_or(peer.ack_time.measured(self.clock.t_min));
        if let Some(transfer) = self.as_leader_mut().and_then(|leader| leader.transfer.as_mut()) {
            transfer.sent = Some(last);
        }
        self.send(transfer.target, MessageBody::TimeoutNow { last });
        if transfer.leaves {
            self.become_follower(self.hard_state.term, 0);
        }
    }

    /// The target lives and still follows: the first TimeoutNow may have been lost.
    pub(crate) fn repeat_timeout_now(&mut self, from: MemberId) {
        let Some(transfer) = self.as_leader().and_then(|leader| leader.transfer.as_ref()) else {
            return;
        };
        let last = self.log.last();
        if transfer.target == from && transfer.sent == Some(last) {
            self.send(from, MessageBody::TimeoutNow { last });
        }
    }

    /// Called at each acknowledgement (RD7).
    pub(crate) fn rule_out_timeout_now(&mut self, from: MemberId) {
        let Some(leader) = self.as_leader_mut() else {
            return;
        };
        if let Some(peer) = leader.peers.get(&from) {
            leader.reads.rule_out_timeout_now(from, peer.matched);
        }
    }

    /// TR2: the leader asks this member to campaign, if its log is exactly the leader's.
    pub(crate) fn on_timeout_now(&mut self, last: LogId) {
        let voter = self.log.configuration().is_voter(self.options.id);
        if last == self.log.last() && voter && self.may_campaign() {
            self.campaign(true);
        }
    }

    /// MB6: a leader outside the committed configuration looks for a successor and steps down.
    pub(crate) fn leave_leadership_if_outside(&mut self) {
        let configuration = self.log.configuration();
        let outside = !configuration.is_joint()
            && !configuration.is_voter(self.options.id)
            && self.log.configuration_index() <= self.commit;
        if !outside || !self.has_committed_own_term() {
            return;
        }
        match self.as_leader_mut().and_then(|leader| leader.transfer.as_mut()) {
            Some(transfer) => transfer.leaves = true,
            None => match self.best_successor() {
                Some(target) => self.start_transfer(target, true),
                None => self.become_follower(self.hard_state.term, 0),
            },
        }
    }

    /// FL3, FL4: a leader whose own disk stalls or is full hands over, if the others are well. FL6: a damaged one
    /// does so even if the majority needs it, because it can still acknowledge.
    pub(crate) fn hand_over_if_disk_fails(&mut self) {
        if !self.is_hindered() {
            self.tried_successors.clear();
        }
        let Some(leader) = self.as_leader() else { return };
        let oldest = self.writes.oldest_open();
        let overdue = oldest.map_or(0, |since| {
            (self.clock.now - since).saturating_sub(self.clock.t_max())
        });
        if (overdue == 0 && !self.is_hindered()) || leader.transfer.is_some() {
            return;
        }
        // Only the answer to a heartbeat says whether the target is full or damaged, too. Without that answer, members
        // that are all full would pass leadership around without a pause.
        let has_answered = |id: &MemberId| leader.peers.get(id).is_some_and(|peer| peer.boot.is_some());
        let is_fit = |id: &MemberId| match self.write_time_under(*id) {
            _ if self.is_damaged => has_answered(id),
            None => false,
            // TR5: before the first commit of a term, slower voters have not yet shown that they could lead.
            Some(_) if self.tried_successors.contains(id) && !self.has_committed_own_term() => false,
            Some(_) if self.is_hindered() && has_answered(id) => true,
            // TR4: if all disks are slow, the own write ends sooner than a handover would.
            Some(write_time) => overdue > HANDOVER_SYNCS * write_time,
        };
        if let Some(target) = self.best_successor().filter(is_fit) {
            self.tried_successors.retain(|&tried| tried != target);
            self.tried_successors.push(target);
            self.start_transfer(target, false);
        }
    }
}
