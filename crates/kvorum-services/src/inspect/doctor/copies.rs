//! Findings about data that the cluster does not have: on a peer with another history, or set aside on a member's disk.

use kvorum_api::activity::{SET_ASIDE, unequal_members};
use kvorum_node::shell::word;
use kvorum_proto::kvorum::v1::finding::Severity::{Critical, Warning};
use kvorum_proto::kvorum::v1::{Finding, StatusResponse};

use super::finding;

pub(super) fn other_history(name: &str, error: &str) -> Option<Finding> {
    let texts = [
        &format!("{name} has met a member that has committed other writes."),
        "A member was started on an old copy of its data, or the cluster was forced while others went on. Each side may have writes that the other lacks.",
        &format!("Choose one side. {name} reports: {error}."),
        "kvorum status",
    ];
    finding("other-history", Critical, texts)
}

pub(super) fn set_aside(status: &StatusResponse) -> Option<Finding> {
    let dirs: Vec<&str> = status
        .errors
        .iter()
        .filter_map(|error| error.strip_prefix(SET_ASIDE))
        .collect();
    let texts = [
        &format!("{} has set data aside: {}.", status.name, dirs.join(", ")),
        "It may be the only copy of some writes, so the member does not delete it.",
        "To look at it, restore it as a cluster of its own. Delete it when you no longer need it.",
        &format!("kvorum restore {} --data-dir NEW_DIR", word(dirs.first()?)),
    ];
    finding("set-aside", Warning, texts)
}

pub(super) fn unequal<'a>(statuses: impl Iterator<Item = &'a StatusResponse>) -> Option<Finding> {
    let texts = [
        &format!("{}.", unequal_members(statuses)?),
        "One of them has run on an old copy of its data, or its store is damaged.",
        "Find the member that differs from the majority, keep its directory, and run `kvorum member replace` for it.",
        "kvorum etcdctl endpoint hashkv --cluster --endpoints MEMBER",
    ];
    finding("other-history", Critical, texts)
}
