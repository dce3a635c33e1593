//! Converts a [`Standing`] to and from the message in which it is sent and stored.

use kvorum_node::adoption::{Choice, Rank, Standing};
use kvorum_proto::kvorum::v1::{Adoption, AdoptionRank};

pub(super) fn encode(cluster_id: u64, standing: &Standing) -> Adoption {
    let rank = |rank: Rank| AdoptionRank {
        term: rank.term,
        index: rank.index,
        member_id: rank.member,
    };
    let (candidate, is_founder) = match standing.choice {
        Choice::Supports(candidate) => (Some(rank(candidate)), false),
        Choice::Founder(founder) => (Some(rank(founder)), true),
        _ => (None, false),
    };
    Adoption {
        cluster_id,
        rank: Some(rank(standing.rank)),
        is_voter: standing.is_voter,
        candidate,
        is_founder,
    }
}

pub(super) fn decode(adoption: &Adoption) -> Standing {
    let rank = |rank: AdoptionRank| Rank::new(rank.term, rank.index, rank.member_id);
    let choice = match adoption.candidate.map(rank) {
        Some(founder) if adoption.is_founder => Choice::Founder(founder),
        Some(candidate) => Choice::Supports(candidate),
        None => Choice::None,
    };
    Standing::new(rank(adoption.rank.unwrap_or_default()), adoption.is_voter, choice)
}
