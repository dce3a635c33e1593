//! Conversion of a [`PeerReport`] to and from the answer to a survey.

use kvorum_mvcc::floor;
use kvorum_proto::kvorum::v1::{self as wire, SurveyResponse};
use kvorum_raft::LogId;
use kvorum_replica::discovery::{Content, DiskState, PeerReport};
use tonic::Status;

/// A number of 16 bytes; 0 for any other length.
pub fn number(bytes: &[u8]) -> u128 {
    bytes.try_into().map_or(0, u128::from_be_bytes)
}

pub fn encode(name: String, standing: PeerReport) -> SurveyResponse {
    let (holding, uuid) = match standing.holding {
        DiskState::Nothing => (wire::Holding::Nothing, 0),
        DiskState::Memory => (wire::Holding::Memory, 0),
        DiskState::Obsolete(uuid) => (wire::Holding::Obsolete, uuid),
        DiskState::Data(uuid) => (wire::Holding::Data, uuid),
        _ => (wire::Holding::Foreign, 0),
    };
    let ordinal = |voter: &Option<usize>| voter.map_or(-1, |ordinal| ordinal as i64);

    SurveyResponse {
        name,
        cluster_token: standing.token,
        wanted: standing.wanted,
        holding: holding.into(),
        cluster_uuid: uuid.to_be_bytes().to_vec().into(),
        has_leader: standing.has_leader,
        leads_in: standing.leads_in,
        can_remember: standing.can_remember,
        is_permitted: standing.is_permitted,
        has_removed_caller: standing.has_removed_caller,
        has_snapshot: standing.has_snapshot,
        has_set_aside: standing.has_set_aside,
        content: standing.content.map(|content| wire::DataExtent {
            has_state: content.has_state,
            revision: content.revision,
            last_term: content.last.term,
            last_index: content.last.index,
        }),
        voters: standing.voters.iter().map(ordinal).collect(),
        replaces: standing.replaces.to_be_bytes().to_vec().into(),
    }
}

/// # Errors
/// The answer lacks a field that every binary from the [`floor`] on sends.
pub fn decode(answer: SurveyResponse) -> Result<PeerReport, Status> {
    if answer.replaces.is_empty() {
        return Err(Status::failed_precondition(floor::refusal(&answer.name)));
    }

    let (mut standing, uuid) = (PeerReport::default(), number(&answer.cluster_uuid));
    standing.holding = match wire::Holding::try_from(answer.holding) {
        Ok(wire::Holding::Nothing) => DiskState::Nothing,
        Ok(wire::Holding::Memory) => DiskState::Memory,
        Ok(wire::Holding::Obsolete) => DiskState::Obsolete(uuid),
        Ok(wire::Holding::Data) => DiskState::Data(uuid),
        // What a newer version holds must not count as nothing.
        Ok(wire::Holding::Foreign) | Err(_) => DiskState::Foreign,
    };
    (standing.token, standing.wanted) = (answer.cluster_token, answer.wanted);
    (standing.has_leader, standing.leads_in) = (answer.has_leader, answer.leads_in);
    (standing.can_remember, standing.is_permitted) = (answer.can_remember, answer.is_permitted);
    (standing.has_removed_caller, standing.has_snapshot) = (answer.has_removed_caller, answer.has_snapshot);

    if let Some(data) = answer.content {
        let content = standing.content.insert(Content::default());
        (content.has_state, content.revision) = (data.has_state, data.revision);
        content.last = LogId {
            term: data.last_term,
            index: data.last_index,
        };
    }
    standing.has_set_aside = answer.has_set_aside;
    standing.replaces = number(&answer.replaces);
    standing.voters = answer
        .voters
        .into_iter()
        .map(|voter| usize::try_from(voter).ok())
        .collect();
    Ok(standing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standing_survives_its_way() {
        let mut standing = PeerReport {
            voters: vec![Some(0), None, Some(2)],
            replaces: (5 << 64) + 6,
            ..PeerReport::default()
        };
        let content = standing.content.insert(Content::default());
        (content.has_state, content.revision, content.last) = (true, 7, LogId { term: 8, index: 9 });
        assert_eq!(
            decode(encode("a".to_owned(), standing.clone())).ok(),
            Some(standing)
        );
    }

    #[test]
    fn the_answer_of_a_binary_below_the_floor_does_not_count() {
        let answer = SurveyResponse {
            replaces: Default::default(),
            ..encode("a".to_owned(), PeerReport::default())
        };
        let refusal = decode(answer).map_err(|status| status.message().to_owned());
        assert_eq!(refusal, Err(floor::refusal("a")));
    }
}
