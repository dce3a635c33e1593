//! Conversion of a [`Standing`] to and from the answer to a survey.

use kvorum_node::discovery::{Content, Holding, Standing};
use kvorum_proto::kvorum::v1::{self as wire, SurveyResponse};
use kvorum_raft::LogId;
use tonic::Response;
use tonic::metadata::MetadataMap;

/// Metadata of an answer, each a list of numbers with commas between them. Version 0.3 sends none. This one has
/// [`Standing::content`]: 1 if it has the state, the revision, and the term and index of the last entry.
const CONTENT: &str = "kvorum-content";

/// [`Standing::voters`], with `-` for an unknown ordinal.
const VOTERS: &str = "kvorum-voters";

/// [`Standing::replaces`]: the upper and the lower half.
const REPLACES: &str = "kvorum-replaces";

/// A number of 16 bytes; 0 for any other length.
pub(crate) fn number(bytes: &[u8]) -> u128 {
    bytes.try_into().map_or(0, u128::from_be_bytes)
}

pub(crate) fn encode(name: String, standing: Standing) -> Response<SurveyResponse> {
    let (holding, uuid) = match standing.holding {
        Holding::Nothing => (wire::Holding::Nothing, 0),
        Holding::Memory => (wire::Holding::Memory, 0),
        Holding::Obsolete(uuid) => (wire::Holding::Obsolete, uuid),
        Holding::Data(uuid) => (wire::Holding::Data, uuid),
        _ => (wire::Holding::Foreign, 0),
    };
    let mut response = Response::new(SurveyResponse {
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
    });
    let mut add = |key, text: String| {
        response
            .metadata_mut()
            .insert(key, text.parse().expect("numbers are ASCII"));
    };
    if let Some(Content {
        has_state,
        revision,
        last,
        ..
    }) = standing.content
    {
        add(
            CONTENT,
            format!("{},{revision},{},{}", u8::from(has_state), last.term, last.index),
        );
    }
    let voters = standing
        .voters
        .iter()
        .map(|voter| voter.map_or("-".to_owned(), |ordinal| ordinal.to_string()));
    add(
        REPLACES,
        format!("{},{}", standing.replaces >> 64, standing.replaces as u64),
    );
    add(VOTERS, voters.collect::<Vec<_>>().join(","));
    response
}

fn numbers(metadata: &MetadataMap, key: &str) -> Vec<Option<u64>> {
    let text = metadata.get(key).and_then(|value| value.to_str().ok());
    text.unwrap_or_default()
        .split_terminator(',')
        .map(|number| number.parse().ok())
        .collect()
}

pub(crate) fn decode(answer: SurveyResponse, metadata: &MetadataMap) -> Standing {
    let (mut standing, uuid) = (Standing::default(), number(&answer.cluster_uuid));
    standing.holding = match wire::Holding::try_from(answer.holding) {
        Ok(wire::Holding::Nothing) => Holding::Nothing,
        Ok(wire::Holding::Memory) => Holding::Memory,
        Ok(wire::Holding::Obsolete) => Holding::Obsolete(uuid),
        Ok(wire::Holding::Data) => Holding::Data(uuid),
        // What a newer version holds must not count as nothing.
        Ok(wire::Holding::Foreign) | Err(_) => Holding::Foreign,
    };
    (standing.token, standing.wanted) = (answer.cluster_token, answer.wanted);
    (standing.has_leader, standing.leads_in) = (answer.has_leader, answer.leads_in);
    (standing.can_remember, standing.is_permitted) = (answer.can_remember, answer.is_permitted);
    (standing.has_removed_caller, standing.has_snapshot) = (answer.has_removed_caller, answer.has_snapshot);
    if let [Some(has_state), Some(revision), Some(term), Some(index), ..] = numbers(metadata, CONTENT)[..] {
        let content = standing.content.insert(Content::default());
        content.has_state = has_state == 1;
        content.revision = revision as i64;
        content.last = LogId { term, index };
    }
    if let [Some(upper), Some(lower)] = numbers(metadata, REPLACES)[..] {
        standing.replaces = u128::from(upper) << 64 | u128::from(lower);
    }
    let voters = numbers(metadata, VOTERS).into_iter();
    standing.voters = voters.map(|voter| usize::try_from(voter?).ok()).collect();
    standing
}
