//! How the members of a stopped etcd cluster agree on the one whose data kvorum takes over: the *founder*.
//!
//! Their logs differ, so only one directory is converted, and Raft copies the result to the others. Like a leader, the founder
//! needs a majority whose logs are not ahead of its own. It therefore has every acknowledged write.
//!
//! Each member asks the others for their [`Standing`] again and again, and calls [`next`] with the answers. Answers may be late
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

use kvorum_raft::{Configuration, Index, MemberId, Term};

/// The end of a member's etcd log. Ranks order as Raft compares logs; the ID breaks ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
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
}

/// What a member has committed itself to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Choice {
    /// Nothing. Its directory is unchanged.
    None,
    /// It supports this candidate, which may be itself.
    Supports(Rank),
    /// This is the founder. The member goes on as an ordinary one.
    Founder(Rank),
}

/// What a member tells the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
}

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Store this choice. For a member that is to support itself: convert the directory instead, unless that is done.
    Choose(Choice),
    /// Wait until no member runs etcd.
    WaitForEtcd,
    /// Wait for more members.
    WaitForMajority,
    /// Wait for this member to convert its directory, or to find a majority.
    WaitFor(MemberId),
}

/// The next step of a member that has no founder yet. `configuration` is the newest one in its etcd log, `peers` are the
/// answers of other members, and `meets_etcd` says whether one of the members has answered as etcd.
pub fn next(own: &Standing, configuration: &Configuration, peers: &[Standing], meets_etcd: bool) -> Step {
    let founded = peers
        .iter()
        .find(|peer| matches!(peer.choice, Choice::Founder(_)));
    if let Some(peer) = founded {
        return Step::Choose(peer.choice);
    }
    let is_majority = |counts: &dyn Fn(&Standing) -> bool| {
        let agrees =
            |id| id == own.rank.member || peers.iter().any(|peer| peer.rank.member == id && counts(peer));
        own.is_voter && configuration.has_quorum(agrees)
    };
    let is_candidate = |member: &Standing| member.choice == Choice::Supports(member.rank);
    let above = |rank: Rank| {
        let candidates = peers.iter().filter(|peer| is_candidate(peer) && peer.rank > rank);
        let best = candidates.map(|peer| peer.rank).max();
        best.map(|best| Step::Choose(Choice::Supports(best)))
    };
    match own.choice {
        Choice::Founder(_) => Step::Choose(own.choice),
        Choice::Supports(_) if is_candidate(own) => match is_majority(&|peer| peer.choice == own.choice) {
            true => Step::Choose(Choice::Founder(own.rank)),
            false => above(own.rank).unwrap_or(Step::WaitForMajority),
        },
        Choice::Supports(candidate) => {
            let has_given_up = peers.iter().any(|peer| {
                let supports_another = matches!(peer.choice, Choice::Supports(other) if other > candidate);
                peer.rank.member == candidate.member && supports_another
            });
            let better = above(candidate).filter(|_| has_given_up);
            better.unwrap_or(Step::WaitFor(candidate.member))
        }
        Choice::None if meets_etcd => Step::WaitForEtcd,
        Choice::None => above(own.rank).unwrap_or_else(|| {
            let ahead = peers.iter().filter(|peer| peer.is_voter && peer.rank > own.rank);
            match ahead.map(|peer| peer.rank).max() {
                Some(best) => Step::WaitFor(best.member),
                None if is_majority(&|peer| peer.rank < own.rank) => Step::Choose(Choice::Supports(own.rank)),
                None => Step::WaitForMajority,
            }
        }),
    }
}
