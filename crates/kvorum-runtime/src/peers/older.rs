//! The headers and sentences with which members before 0.5.0 tell each other what now has a field or a code. None of them may change.

use bytes::Bytes;
use kvorum_node::peers::{OTHER_CLUSTER, OTHER_HISTORY};
use kvorum_proto::kvorum::v1::{DataExtent, SurveyResponse};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use super::refusals::Ground;

// The headers of a survey are lists of numbers with commas between them. Version 0.3 sends none.
const CONTENT: &str = "kvorum-content";
const VOTERS: &str = "kvorum-voters";
const REPLACES: &str = "kvorum-replaces";

const ADOPTION_REPORT: &str = "kvorum-adoption-bin";

pub(super) fn survey_headers(answer: &SurveyResponse) -> MetadataMap {
    let mut headers = MetadataMap::new();
    let mut add = |key, text: String| {
        headers.insert(key, text.parse().expect("numbers are ASCII"));
    };
    if let Some(data) = answer.content {
        let has_state = u8::from(data.has_state);
        add(
            CONTENT,
            format!(
                "{has_state},{},{},{}",
                data.revision, data.last_term, data.last_index
            ),
        );
    }

    let replaces = answer.replaces[..].try_into().map_or(0, u128::from_be_bytes);
    add(REPLACES, format!("{},{}", replaces >> 64, replaces as u64));
    let ordinal = |voter: &i64| {
        if *voter < 0 {
            "-".to_owned()
        } else {
            voter.to_string()
        }
    };
    add(
        VOTERS,
        Vec::from_iter(answer.voters.iter().map(ordinal)).join(","),
    );
    headers
}

/// Fills the fields that an older member has sent as headers.
pub(super) fn complete_survey(answer: &mut SurveyResponse, headers: &MetadataMap) {
    if !answer.replaces.is_empty() {
        return;
    }

    if let [
        Some(has_state),
        Some(revision),
        Some(last_term),
        Some(last_index),
        ..,
    ] = numbers(headers, CONTENT)[..]
    {
        answer.content = Some(DataExtent {
            has_state: has_state == 1,
            revision: revision as i64,
            last_term,
            last_index,
        });
    }
    if let [Some(upper), Some(lower)] = numbers(headers, REPLACES)[..] {
        answer.replaces = [upper.to_be_bytes(), lower.to_be_bytes()].concat().into();
    }
    let voters = numbers(headers, VOTERS).into_iter();
    answer.voters = voters
        .map(|voter| voter.map_or(-1, |ordinal| ordinal as i64))
        .collect();
}

fn numbers(headers: &MetadataMap, key: &str) -> Vec<Option<u64>> {
    let text = headers.get(key).and_then(|value| value.to_str().ok());
    text.unwrap_or_default()
        .split_terminator(',')
        .map(|number| number.parse().ok())
        .collect()
}

pub(crate) fn adoption_headers(report: &[u8]) -> MetadataMap {
    let mut headers = MetadataMap::new();
    if !report.is_empty() {
        headers.insert_bin(ADOPTION_REPORT, MetadataValue::from_bytes(report));
    }
    headers
}

/// Fills the `adoption_report` of an introduction, if an older member has sent it as a header.
pub(crate) fn complete_adoption(report: &mut Bytes, headers: &MetadataMap) {
    if let Some(sent) = headers.get_bin(ADOPTION_REPORT).filter(|_| report.is_empty()) {
        *report = sent.to_bytes().unwrap_or_default();
    }
}

/// Gives the text of a rejection the words by which older members recognize it, if it lacks them.
pub(super) fn rejection_text(ground: Ground, text: String) -> String {
    let opening = match ground {
        Ground::Removed(member) => format!("member {member:016x} was removed"),
        Ground::LostData(member) => format!("member {member:016x} "),
        Ground::OtherFounders => OTHER_CLUSTER.to_owned(),
        Ground::OtherHistory if !text.contains(OTHER_HISTORY) => format!("it {OTHER_HISTORY}"),
        Ground::OtherHistory | Ground::Doubled(_) | Ground::Other => return text,
    };
    if text.starts_with(&opening) {
        text
    } else {
        format!("{opening}: {text}")
    }
}

/// The ground of an older member's rejection of the member `own`.
pub(super) fn ground(refusal: &Status, own: u64) -> Ground {
    let text = refusal.message();
    match text.strip_prefix(&format!("member {own:016x} ")) {
        Some(rest) if refusal.code() == Code::PermissionDenied && rest.starts_with("was removed") => {
            Ground::Removed(own)
        }
        Some(_) => Ground::LostData(own),
        None if text.starts_with(OTHER_CLUSTER) => Ground::OtherFounders,
        None if text.contains(OTHER_HISTORY) => Ground::OtherHistory,
        None => Ground::Other,
    }
}
