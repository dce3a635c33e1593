//! Slows a heavy write load down to the speed at which a majority of the voters applies it.
//!
//! A commit needs only a majority of logs. So the clients of one fast member could write more than the others can apply,
//! until the requests to all others time out. To prevent that, each voter reports its *lag*: the time since its oldest
//! unapplied entry was committed. A member delays the writes of its clients by the difference between the lag of the
//! fastest majority and its own.
//!
//! A failing member must not hold the cluster back:
//! - The lag of a member that no majority needs delays nobody. That member sheds its own clients (`slowness`).
//! - A light load is never delayed.
//! - A member reports only when it has applied something. A report expires after about twice its lag, or when the
//!   connection breaks.
//! - A lag above [`LAG_TIMEOUTS_MAX`] is not reported, nor is that of a learner or of a member that has just started.
//! - A write is delayed for at most half of the time to its deadline.

use std::collections::{BTreeMap, VecDeque};

use kvorum_raft::{Configuration, Index, MemberId, Micros};

use crate::interface::{Proposal, WriteFailure};
use crate::readiness::Readiness;
use crate::replica::{Context, Replica};
use crate::wire::PeerBody;

/// The precision of lags and delays.
const RESOLUTION: Micros = 5_000;
/// A smaller lag is normal, and counts as none.
const LAG_MIN: Micros = 25_000;
/// The largest lag that is reported, in election timeouts.
const LAG_TIMEOUTS_MAX: u64 = 3;
/// The number of sweeps in which the credit grows from 0 to its maximum.
const CREDIT_SWEEPS: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// Commit indexes that are not applied yet, each with the time at which this member learned of it.
    commits: VecDeque<(Index, Micros)>,
    /// The last report that this member sent.
    own: Report,
    peers: BTreeMap<MemberId, Report>,
    /// Bytes that may pass without a delay: a token bucket that every write draws from.
    credit: usize,
    /// Writes with the time of their arrival. They leave in this order: the withdrawal of a lock must not be overtaken
    /// by the retry that takes it.
    delayed: VecDeque<(Micros, Proposal)>,
    check_at: Micros,
    /// Writes that were delayed since the start.
    pub(crate) delayed_total: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Report {
    lag: Micros,
    at: Micros,
}

impl Report {
    /// The reported lag, or 0 once the member should have applied its backlog and reported again.
    fn lag_at(&self, now: Micros) -> Micros {
        let is_current = now - self.at <= self.lag.saturating_add(LAG_MIN).saturating_mul(2);
        if is_current { self.lag } else { 0 }
    }
}

impl Pacing {
    pub(crate) fn note_report(&mut self, from: MemberId, lag: Micros, now: Micros) {
        self.peers.insert(from, Report { lag, at: now });
    }

    pub(crate) fn lag_of(&self, peer: MemberId, now: Micros) -> Micros {
        self.peers.get(&peer).map_or(0, |report| report.lag_at(now))
    }

    /// When [`Replica::release_delayed`] has work to do next.
    pub(crate) fn next_deadline(&self) -> Micros {
        if self.delayed.is_empty() {
            Micros::MAX
        } else {
            self.check_at
        }
    }

    pub(crate) fn delayed_writes(&self) -> usize {
        self.delayed.len()
    }

    /// Whether this member or a peer reports a lag.
    pub(crate) fn has_lag(&self) -> bool {
        self.own.lag > 0 || !self.peers.is_empty()
    }

    /// The peers that report a lag.
    pub(crate) fn lagging(&self) -> Vec<MemberId> {
        self.peers.keys().copied().collect()
    }

    /// How long the writes of member `own` wait under a heavy load.
    pub(crate) fn delay(&self, now: Micros, own: MemberId, configuration: &Configuration) -> Micros {
        if self.peers.is_empty() || configuration.is_empty() {
            return 0;
        }
        let lag = |id| match self.peers.get(&id) {
            _ if id == own => self.own.lag_at(now),
            report => report.map_or(0, |report| report.lag_at(now)),
        };
        let of_majority = Micros::MAX - configuration.quorum_value(|id| Micros::MAX - lag(id));
        of_majority.saturating_sub(lag(own))
    }

    /// Takes the first `at_least` delayed writes, and those behind them that have waited for `delay` or fit the credit.
    fn take_due(&mut self, now: Micros, delay: Micros, at_least: usize) -> Vec<Proposal> {
        let mut count = 0;
        while let Some((since, proposal)) = self.delayed.get(count)
            && (count < at_least || now - since >= delay || proposal.command.len() <= self.credit)
        {
            self.credit = self.credit.saturating_sub(proposal.command.len());
            self.delayed_total += u64::from(now > *since);
            count += 1;
        }
        self.delayed
            .drain(..count)
            .map(|(_, proposal)| proposal)
            .collect()
    }
}

impl Replica {
    fn lag_max(&self) -> Micros {
        LAG_TIMEOUTS_MAX * self.options.raft.election_timeout
    }

    pub(crate) fn note_commit(&mut self, index: Index) {
        let (now, lag_max) = (self.now, self.lag_max());
        let commits = &mut self.pacing.commits;
        match commits.back_mut() {
            Some((last, at)) if now < *at + RESOLUTION => *last = index,
            _ => commits.push_back((index, now)),
        }
        // One commit that is too old is enough to show that the lag is too large.
        if commits.get(1).is_some_and(|(_, at)| now - at > lag_max) {
            commits.pop_front();
        }
    }

    /// Tells the other members of this member's lag, after it has applied entries.
    pub(crate) fn report_lag(&mut self, context: &mut Context<'_>) {
        let (now, commits) = (self.now, &mut self.pacing.commits);
        commits.drain(..commits.partition_point(|(index, _)| *index <= self.applied));
        let lag = commits.front().map_or(0, |(_, at)| now - at);
        let configuration = self.raft.latest_configuration();
        let counts = (LAG_MIN..=self.lag_max()).contains(&lag)
            && self.readiness() == Readiness::Ready
            && configuration.is_voter(self.id())
            && self.cluster.has_lag_reports();
        let lag = match self.pacing.own {
            last if counts && now >= last.at + RESOLUTION => lag,
            last if !counts && last.lag > 0 => 0,
            _ => return,
        };
        self.pacing.own = Report { lag, at: now };
        for peer in configuration.members().into_iter().filter(|id| *id != self.id()) {
            context.send(peer, PeerBody::Lag(lag));
        }
    }

    pub(crate) fn write_delay(&self) -> Micros {
        self.pacing
            .delay(self.now, self.id(), self.raft.latest_configuration())
    }

    /// Proposes the writes of this member's clients, delays them, or sheds them.
    pub(crate) fn admit(&mut self, context: &mut Context<'_>, proposals: Vec<Proposal>) {
        if self.sheds(proposals.len()) {
            let seqs = proposals.iter().map(|proposal| proposal.seq);
            return context.fail(seqs.collect(), WriteFailure::Overloaded);
        }
        let now = self.now;
        self.pacing
            .delayed
            .extend(proposals.into_iter().map(|proposal| (now, proposal)));
        let due = self.pacing.take_due(now, self.write_delay(), 0);
        self.propose(context, due);
    }

    /// Proposes the delayed writes that have waited long enough.
    pub(crate) fn release_delayed(&mut self, context: &mut Context<'_>) {
        let (now, pacing) = (self.now, &mut self.pacing);
        if now < pacing.next_deadline() {
            return;
        }
        pacing.check_at = now + RESOLUTION;
        let is_urgent = |(since, proposal): &(Micros, Proposal)| now >= since.midpoint(proposal.deadline);
        let urgent = pacing
            .delayed
            .iter()
            .rposition(is_urgent)
            .map_or(0, |last| last + 1);
        let due = self.pacing.take_due(now, self.write_delay(), urgent);
        self.propose(context, due);
    }

    /// Refuses the delayed writes, because this member stops.
    pub(crate) fn stop_delaying(&mut self, context: &mut Context<'_>) {
        let delayed = self.pacing.delayed.drain(..).map(|(_, proposal)| proposal.seq);
        context.fail(delayed.collect(), WriteFailure::Stopping);
    }

    /// Adds to the credit and forgets expired reports. Called at each sweep.
    pub(crate) fn refresh_pacing(&mut self) {
        let credit_max = self.options.forward_bytes_max.saturating_mul(2);
        self.pacing.credit = credit_max.min(self.pacing.credit.saturating_add(credit_max / CREDIT_SWEEPS));
        self.pacing.peers.retain(|_, report| report.lag_at(self.now) > 0);
    }
}
