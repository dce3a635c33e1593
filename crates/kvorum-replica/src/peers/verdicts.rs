//! Decides when the answers of other members make this one stop.
//!
//! A member stops because of its own log, or if a majority of the voters that it knows says so. It never stops because
//! of one address: a restarted removed member, a member restored from an old backup, a member of another cluster or no
//! member at all may listen there.
//!
//! Two statements can make a member stop:
//!
//! - *It was removed.* One voter suffices if the member's own log holds its removal: the voter confirms that the removal
//!   is committed. Otherwise a majority of the voters must say so.
//! - *Its data belongs to another cluster.* A majority of the voters must say so, all of the same other cluster, and no peer
//!   may have accepted this member since it started: a member that has met its own cluster continues whatever the others say.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_raft::{Configuration, MemberId};

/// The process that answered, as precisely as it is known.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Responder {
    /// A member that named itself.
    Member(MemberId),
    /// Whatever listens at this address.
    Address(String),
}

/// What a peer says about this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It belongs to the cluster.
    Accepted,
    /// The cluster removed it.
    Removed,
    /// Its data belongs to another cluster than the peer, whose cluster has this UUID; 0 if the peer did not name it.
    OtherCluster(u128),
    /// It has committed other writes than the peer.
    OtherHistory,
}

/// Why this member must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    /// The cluster removed it.
    Removed,
    /// Its data belongs to another cluster than the voters; the UUID of theirs, or 0.
    OtherCluster(u128),
}

/// The latest verdict of each peer.
///
/// Invariant: one process counts once, however many members are expected at its address.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    /// Whether a peer accepted this member as part of its cluster since this process started.
    met_own_cluster: bool,
    latest: BTreeMap<MemberId, (Responder, Verdict)>,
}

impl Verdicts {
    /// Records that a peer of the same cluster connected to this member. It may still know that this member was
    /// removed.
    pub fn meet_own_cluster(&mut self) {
        self.met_own_cluster = true;
    }

    /// Records the answer of `speaker` at an address of `peer`.
    pub fn hear(&mut self, peer: MemberId, speaker: Responder, verdict: Verdict) {
        self.met_own_cluster |= verdict == Verdict::Accepted;
        self.latest.insert(peer, (speaker, verdict));
    }

    /// `peer` did not answer, or its answer says nothing about this member. A removal is final, so the peer's statement
    /// of one stands; another process may listen at the address by now, so a statement about clusters does not.
    pub fn hear_nothing(&mut self, peer: MemberId) {
        if let Some((_, Verdict::OtherCluster(_))) = self.latest.get(&peer) {
            self.latest.remove(&peer);
        }
    }

    /// Whether a majority of the voters accepts this member. Then a peer that says otherwise is wrong.
    pub fn is_accepted(&self, configuration: &Configuration) -> bool {
        let accepting = self.voters(configuration, |verdict| verdict == Verdict::Accepted);
        configuration.has_quorum(|id| accepting.contains(&id))
    }

    /// Whether member `own` must stop. `configuration` is the newest one in its log. If the log has none yet, it
    /// contains all members that this one knows, itself included.
    pub fn conclusion(&self, own: MemberId, configuration: &Configuration) -> Option<Conclusion> {
        let removing = self.voters(configuration, |verdict| verdict == Verdict::Removed);
        let stays = [
            &configuration.voters,
            &configuration.learners,
            &configuration.learners_next,
        ]
        .iter()
        .any(|members| members.contains(&own));
        let is_confirmed = !stays && !removing.is_empty();
        if is_confirmed || configuration.has_quorum(|id| removing.contains(&id)) {
            return Some(Conclusion::Removed);
        }
        if self.met_own_cluster {
            return None;
        }
        let named = self.latest.values().filter_map(|(_, verdict)| match verdict {
            Verdict::OtherCluster(uuid) => Some(*uuid),
            _ => None,
        });
        // The highest first, so that a cluster with a known UUID precedes one without.
        let clusters: BTreeSet<u128> = named.collect();
        let is_theirs = |uuid: &u128| {
            let is_of_it =
                |verdict| matches!(verdict, Verdict::OtherCluster(theirs) if theirs == *uuid || theirs == 0);
            let members = self.voters(configuration, is_of_it);
            // A sole voter is a quorum, but it may have moved and left its one address to a stranger.
            members.len() > 1 && configuration.has_quorum(|id| members.contains(&id))
        };
        clusters
            .into_iter()
            .rev()
            .find(is_theirs)
            .map(Conclusion::OtherCluster)
    }

    /// The voters with such a verdict. Each process that answered counts once.
    fn voters(&self, configuration: &Configuration, is_such: impl Fn(Verdict) -> bool) -> BTreeSet<MemberId> {
        let mut speakers = BTreeSet::new();
        let latest = self.latest.iter();
        latest
            .filter(|(id, (speaker, verdict))| {
                configuration.is_voter(**id) && is_such(*verdict) && speakers.insert(speaker)
            })
            .map(|(id, _)| *id)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MemberId = 99;

    /// Voters 1, 2, … and this member.
    fn voters(others: u64) -> Configuration {
        Configuration::of_voters((1..=others).chain([OWN]))
    }

    fn hear(verdicts: &mut Verdicts, peer: MemberId, verdict: Verdict) {
        verdicts.hear(peer, Responder::Member(peer), verdict);
    }

    /// Applies the verdict for voters 1, 2, … in turn. Returns after how many of them this member stops.
    fn ends_after(configuration: &Configuration, verdict: Verdict) -> Option<u64> {
        let mut verdicts = Verdicts::default();
        (1..=10).find(|&peer| {
            for _ in 0..3 {
                hear(&mut verdicts, peer, verdict);
            }
            verdicts.conclusion(OWN, configuration).is_some()
        })
    }

    /// A single refusal must not make a member stop. It may come from a removed member that its supervisor restarted.
    #[test]
    fn only_a_majority_of_the_voters_ends_a_member() {
        for verdict in [Verdict::Removed, Verdict::OtherCluster(8)] {
            for (others, needed) in [(2, 2), (3, 3), (4, 3), (6, 4)] {
                assert_eq!(ends_after(&voters(others), verdict), Some(needed), "{others}");
            }
            assert_eq!(ends_after(&voters(1), verdict), None, "a cluster of two");
        }
    }

    #[test]
    fn a_stranger_at_the_address_of_a_sole_voter_ends_no_learner() {
        let configuration = Configuration::of_voters([1]);
        assert_eq!(ends_after(&configuration, Verdict::OtherCluster(8)), None);
    }

    #[test]
    fn one_process_at_several_addresses_counts_once() {
        let mut verdicts = Verdicts::default();
        for peer in 1..=4 {
            let speaker = Responder::Address("127.0.0.1:1".to_owned());
            verdicts.hear(peer, speaker, Verdict::Removed);
        }
        assert_eq!(verdicts.conclusion(OWN, &voters(4)), None);
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), None);
    }

    #[test]
    fn one_voter_confirms_a_removal_that_the_own_log_holds() {
        let mut verdicts = Verdicts::default();
        let without = Configuration::of_voters([1, 2]);
        let leaving = Configuration {
            outgoing: voters(2).voters,
            ..without.clone()
        };
        assert_eq!(verdicts.conclusion(OWN, &without), None, "nobody confirmed it");
        hear(&mut verdicts, 7, Verdict::Removed);
        assert_eq!(verdicts.conclusion(OWN, &without), None, "7 does not vote");
        hear(&mut verdicts, 1, Verdict::Removed);
        for configuration in [without, leaving] {
            assert_eq!(
                verdicts.conclusion(OWN, &configuration),
                Some(Conclusion::Removed)
            );
        }
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), None);
    }

    #[test]
    fn the_latest_verdict_of_a_peer_counts() {
        let mut verdicts = Verdicts::default();
        hear(&mut verdicts, 1, Verdict::Removed);
        hear(&mut verdicts, 1, Verdict::Accepted);
        hear(&mut verdicts, 2, Verdict::Removed);
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), None);
        assert!(!verdicts.is_accepted(&voters(2)));
        hear(&mut verdicts, 2, Verdict::Accepted);
        assert!(verdicts.is_accepted(&voters(2)));
        // A peer that knows of the removal stops; the other one learns of it later.
        hear(&mut verdicts, 1, Verdict::Removed);
        verdicts.hear_nothing(1);
        hear(&mut verdicts, 2, Verdict::Removed);
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), Some(Conclusion::Removed));
    }

    #[test]
    fn a_member_that_met_its_own_cluster_continues() {
        let foreign = Verdict::OtherCluster(8);
        let mut verdicts = Verdicts::default();
        hear(&mut verdicts, 1, foreign);
        verdicts.hear_nothing(1);
        hear(&mut verdicts, 2, foreign);
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), None, "1 is silent by now");
        hear(&mut verdicts, 1, Verdict::OtherCluster(9));
        assert_eq!(
            verdicts.conclusion(OWN, &voters(2)),
            None,
            "strangers to each other, too"
        );
        hear(&mut verdicts, 1, Verdict::OtherCluster(0));
        let ends = Some(Conclusion::OtherCluster(8));
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), ends);
        verdicts.meet_own_cluster();
        assert_eq!(verdicts.conclusion(OWN, &voters(2)), None);
    }
}
