//! How the members of a stopped etcd cluster agree on the one whose data kvorum takes over: the *founder*.
//!
//! Their logs differ, so only one directory is converted, and Raft copies the result to the others. Like a leader, the founder
//! needs a majority whose logs are not ahead of its own. It therefore has every acknowledged write.
//!
//! **Compare before trust.** A member becomes a candidate only if its keys agree with those of a majority, and the alarm CORRUPT does
//! not name it. If no member qualifies, all wait without a choice until an operator chooses one. Only that can drop writes.
//!
//! Each member asks the others for their [`Evidence`] again and again, and calls [`decide`] with the answers. Answers may be late
//! or missing. The caller must follow these rules:
//!
//! - It makes a [`Choice`] durable before it shows it or acts on it.
//! - Storing the first choice also makes the directory one that etcd refuses. The log of a supporter therefore never grows.
//! - It converts the directory before it supports itself.
//!
//! **One founder.** A member stays with its candidate until that candidate supports a higher one. A candidate that has done so
//! never becomes the founder. So two candidates cannot both count a majority.
//!
//! **Limit.** If a candidate fails before the others have its data, they wait until it is back.

mod candidates;
mod evidence;

use kvorum_raft::{Index, MemberId, Term};

pub use self::evidence::{Evidence, Keys, Span};

/// The end of a member's etcd log. Ranks order as Raft compares logs; the ID breaks ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// The term of the last entry.
    pub term: Term,
    /// The index of the last entry.
    pub index: Index,
    /// The member.
    pub member: MemberId,
}

impl Rank {
    /// A rank with these fields.
    pub fn new(term: Term, index: Index, member: MemberId) -> Rank {
        Rank { term, index, member }
    }

    fn is_ahead_of(self, other: Rank) -> bool {
        (self.term, self.index) > (other.term, other.index)
    }
}

/// What a member has committed itself to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Nothing. Its directory is unchanged.
    None,
    /// It supports this candidate, which may be itself.
    Supports(Rank),
    /// This is the founder. The member goes on as an ordinary one.
    Founder(Rank),
}

/// The part of a member's [`Evidence`] that it stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its rank.
    pub rank: Rank,
    /// Whether it is a voter according to its own log.
    pub is_voter: bool,
    /// Its durable choice.
    pub choice: Choice,
}

impl Standing {
    /// A standing with these fields.
    pub fn new(rank: Rank, is_voter: bool, choice: Choice) -> Standing {
        Standing {
            rank,
            is_voter,
            choice,
        }
    }

    fn is_candidate(&self) -> bool {
        self.choice == Choice::Supports(self.rank)
    }
}

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Store this choice. For a member that is to support itself: convert the directory instead, unless that is done.
    Choose(Choice),
    /// Wait until no member runs etcd.
    WaitForEtcd,
    /// Wait for more members.
    WaitForMajority,
    /// Wait for this member to convert its directory, or to find a majority.
    WaitFor(MemberId),
    /// Hash the revisions that this member shares with each other one, and wait until they have done so.
    Compare,
    /// No majority agrees on the data. Wait for more members, or until an operator chooses one.
    WaitForOperator,
    /// Wait for every voter. An absent one may still have the cluster of an earlier swap, beside which a majority would found a second.
    WaitForAll,
}

/// The next step of a member that has no founder yet. `peers` are the answers of other members, and `meets_etcd` says whether one of
/// the members has answered as etcd.
pub fn decide(own: &Evidence, peers: &[Evidence], meets_etcd: bool) -> Step {
    let standings = || peers.iter().map(|peer| peer.standing);
    if let Some(peer) = standings().find(|peer| matches!(peer.choice, Choice::Founder(_))) {
        return Step::Choose(peer.choice);
    }
    let support = |is_acceptable: &dyn Fn(&Evidence) -> bool| {
        let candidates = peers
            .iter()
            .filter(|peer| peer.standing.is_candidate() && is_acceptable(peer));
        let best = candidates.map(|peer| peer.standing.rank).max();
        best.map(|best| Step::Choose(Choice::Supports(best)))
    };
    let above = |rank: Rank| support(&|peer| peer.standing.rank > rank);
    let Standing { rank, choice, .. } = own.standing;
    let has_answered = |id: &MemberId| *id == own.id() || peers.iter().any(|peer| peer.id() == *id);
    match choice {
        Choice::Founder(_) => Step::Choose(choice),
        Choice::Supports(candidate) if candidate == rank => {
            let supports = |id| {
                id == rank.member || standings().any(|peer| peer.rank.member == id && peer.choice == choice)
            };
            // A member gives up committed writes only for a founder that it has supported.
            let is_early = own.is_chosen && standings().any(|peer| peer.choice == Choice::None);
            match own.committed.has_quorum(supports) && !is_early {
                true => Step::Choose(Choice::Founder(rank)),
                false => above(rank).unwrap_or(Step::WaitForMajority),
            }
        }
        Choice::Supports(candidate) => {
            let has_given_up = standings().any(|peer| {
                let supports_another = matches!(peer.choice, Choice::Supports(other) if other > candidate);
                peer.rank.member == candidate.member && supports_another
            });
            let better = above(candidate).filter(|_| has_given_up);
            better.unwrap_or(Step::WaitFor(candidate.member))
        }
        Choice::None if meets_etcd => Step::WaitForEtcd,
        Choice::None if own.is_unswapped && !own.committed.voters.iter().all(has_answered) => {
            Step::WaitForAll
        }
        Choice::None => support(&|peer| peer.is_chosen || !rank.is_ahead_of(peer.standing.rank))
            .unwrap_or_else(|| candidates::nominate(own, peers)),
    }
}
