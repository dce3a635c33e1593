//! What a member reports about itself, to clients and to other members.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kvorum_node::NodeStatus;
use kvorum_proto::kvorum::v1 as pb;
use kvorum_raft::Role;
use tonic::Status;

use super::{OTHER_HISTORY, SET_ASIDE, lock, now_ms};
use crate::blocking::blocking;
use crate::handle::ReplicaHandle;
use crate::member_list::{members, suffrage};
use crate::metrics::Metrics;
use crate::names::member_label;

const SLOW_WATCHERS_MAX: usize = 100;

/// How this member is, without asking the others.
pub fn status_of_member(handle: &ReplicaHandle, metrics: &Metrics, started: Instant) -> pb::StatusResponse {
    let (status, facts, store_metrics) = (handle.status(), handle.state().facts(), handle.store_metrics());
    let uuid = status.cluster.uuid;
    pb::StatusResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_uuid: if uuid == 0 {
            Vec::new()
        } else {
            uuid.to_be_bytes().to_vec()
        }
        .into(),
        cluster_id: handle.identity().cluster_id,
        member_id: status.id,
        name: handle.identity().name.clone(),
        role: match status.role {
            Role::Follower => pb::Role::Follower,
            Role::PreCandidate => pb::Role::PreCandidate,
            Role::Candidate => pb::Role::Candidate,
            Role::Leader => pb::Role::Leader,
        }
        .into(),
        suffrage: suffrage(&status, status.id).into(),
        term: status.term,
        leader_id: status.leader,
        majority_contact: status.connected,
        first_index: status.first,
        // `status` is refreshed only periodically. Use `max` so that the last index and the commit index are never
        // reported below the applied index.
        last_index: status.last.index.max(facts.applied),
        last_term: status.last.term,
        persisted_index: status.persisted,
        commit_index: status.commit.max(facts.applied),
        applied_index: facts.applied,
        flushed_index: status.flushed,
        revision: facts.revision,
        compact_revision: facts.compacted,
        keys: facts.keys,
        db_bytes: store_metrics.disk_bytes,
        db_bytes_in_use: store_metrics.disk_bytes,
        digest: facts.digest.to_be_bytes().to_vec().into(),
        sessions: store_metrics.sessions,
        watchers: metrics.watchers.load(Ordering::Relaxed),
        pending_writes: status.writes_waiting as u64,
        uptime_ms: started.elapsed().as_millis() as u64,
        feature_level: status
            .cluster
            .members
            .get(&status.id)
            .map_or(0, |record| record.feature_level),
        cluster_feature_level: status.cluster.feature_level,
        errors: [errors(&status), handle.problems(), metrics.activity().rivals()].concat(),
        members: members(&status),
    }
}

/// Names two members of one cluster that have applied equally many entries, with different results.
pub fn unequal_members<'a>(statuses: impl Iterator<Item = &'a pb::StatusResponse>) -> Option<String> {
    let mut first_at = BTreeMap::new();
    statuses
        .filter(|status| !status.cluster_uuid.is_empty())
        .find_map(|status| {
            let index = status.applied_index;
            let first = first_at
                .entry((&status.cluster_uuid[..], index))
                .or_insert(status);
            (first.digest != status.digest).then(|| {
                format!(
                    "{} has {OTHER_HISTORY} than {}: their data differs at index {index}",
                    status.name, first.name
                )
            })
        })
}

/// This member's current problems, for the `errors` field of the status response.
fn errors(status: &NodeStatus) -> Vec<String> {
    let mut errors = Vec::new();
    if !status.connected {
        errors.push("cut off from the majority: writes and linearizable reads wait".to_owned());
    }
    if status.space_exhausted {
        errors.push("the disk is full: writes are refused until there is space".to_owned());
    }
    if let Some((index, member)) = status.divergence {
        errors.push(format!(
            "the digest at index {index} differs from that of member {}",
            member_label(status, &BTreeMap::new(), member)
        ));
    }
    errors
}

/// This member's part of `Inspect.Checkup` and `Inspect.Top`. The caller has checked permissions.
pub async fn answer_peer(
    handle: &ReplicaHandle,
    metrics: &Metrics,
    request: pb::PeerReportRequest,
) -> Result<pb::PeerReportResponse, Status> {
    let (activity, name) = (metrics.activity(), &handle.identity().name);
    let mut response = pb::PeerReportResponse {
        now_ms: now_ms(),
        ..pb::PeerReportResponse::default()
    };
    if request.checkup.is_none() && request.top.is_none() {
        return Ok(response);
    }
    let surroundings = lock(&activity.surroundings).clone();
    let mut slow_watchers = match &surroundings.watch {
        Some(watch) => watch.slow_streams().await,
        None => Vec::new(),
    };
    if let Some(checkup) = &request.checkup {
        let certificates = match surroundings.certificates {
            Some(read) => blocking(move || read()).await?,
            None => Vec::new(),
        };
        let mut status = status_of_member(handle, metrics, activity.started);
        if let Some(list) = surroundings.set_aside {
            let dirs = blocking(move || list()).await?;
            status
                .errors
                .extend(dirs.iter().map(|dir| format!("{SET_ASIDE}{dir}")));
        }
        let journal = lock(&activity.journal).report(checkup);
        response.report = Some(pb::MemberReport {
            status: Some(status),
            disk_free_bytes: activity.disk_free_bytes.load(Ordering::Relaxed),
            quota_bytes: metrics.detail().quota_bytes,
            slow_watchers: slow_watchers.len() as u64,
            certificates,
            backup: activity.backup(),
            is_exposed: surroundings.is_exposed,
            compacts: (surroundings.compacts).unwrap_or(handle.state().cluster().settings.history_ms > 0),
            ..journal
        });
    }
    if request.top.is_some() {
        let mut slow_requests = Vec::from(lock(&activity.slow).requests.clone());
        slow_requests
            .iter_mut()
            .for_each(|slow| slow.member.clone_from(name));
        slow_watchers.truncate(SLOW_WATCHERS_MAX);
        slow_watchers
            .iter_mut()
            .for_each(|slow| slow.member.clone_from(name));
        response.top = Some(pb::TopResponse {
            slow_watchers,
            slow_requests,
            ..lock(&activity.top).report(Instant::now())
        });
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digests_count_only_at_one_index_of_one_cluster() {
        let status = |uuid: u8, applied_index, digest: u8| pb::StatusResponse {
            cluster_uuid: vec![uuid].into(),
            applied_index,
            digest: vec![digest].into(),
            ..Default::default()
        };
        let differs = |other| unequal_members([status(1, 5, 1), other].iter()).is_some();
        assert!(differs(status(1, 5, 2)));
        assert!(!differs(status(1, 5, 1)) && !differs(status(1, 6, 2)) && !differs(status(2, 5, 2)));
    }
}
