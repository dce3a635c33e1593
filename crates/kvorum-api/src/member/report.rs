//! What a member reports about itself, to clients and to other members.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kvorum_proto::kvorum::v1 as pb;
use kvorum_raft::Role;
use tonic::Status;

use crate::activity::{BackupReport, Certificates, now_ms};
use crate::blocking::blocking;
use crate::condition::Occasion;
use crate::member::conditions::Conditions;
use crate::member::member_list::{members, suffrage};
use crate::metrics::Metrics;
use crate::replica::handle::ReplicaHandle;
use crate::replica::watching::WatchHandle;

const SLOW_WATCHERS_MAX: usize = 100;

/// Gathers the reports from the parts of a member. The caller checks permissions.
#[derive(Clone)]
pub struct Reporter {
    /// When the member started.
    pub started: Instant,
    /// The replica.
    pub handle: ReplicaHandle,
    /// The watch hub.
    pub watch: WatchHandle,
    /// What is wrong with the member.
    pub conditions: Conditions,
    /// The continuous backup.
    pub backup: Option<BackupReport>,
    /// The member's certificates.
    pub certificates: Option<Certificates>,
    /// Whether other hosts can reach a client port that does not require certificates.
    pub is_exposed: bool,
    /// Whether the member's own options compact the history; `None` if the cluster's setting decides.
    pub compacts: Option<bool>,
}

impl Reporter {
    /// How this member is, without asking the others.
    pub fn status(&self, metrics: &Metrics) -> pb::StatusResponse {
        let mut status = replica_status(&self.handle, metrics, self.started);
        for present in self.conditions.present(Occasion::Status) {
            present.add_to(&mut status, Occasion::Status);
        }
        status
    }

    /// This member's part of `Inspect.Checkup` and `Inspect.Top`. A request for neither only reads the clock.
    pub async fn answer(
        &self,
        metrics: &Metrics,
        request: pb::PeerReportRequest,
    ) -> Result<pb::PeerReportResponse, Status> {
        let mut response = pb::PeerReportResponse {
            now_ms: now_ms(),
            ..pb::PeerReportResponse::default()
        };
        if let Some(checkup) = &request.checkup {
            response.report = Some(self.checkup(metrics, checkup).await?);
        }
        if request.top.is_some() {
            response.top = Some(self.top(metrics).await);
        }
        Ok(response)
    }

    async fn checkup(
        &self,
        metrics: &Metrics,
        request: &pb::CheckupRequest,
    ) -> Result<pb::MemberReport, Status> {
        let slow_watchers = self.watch.slow_streams().await;
        let certificates = match self.certificates.clone() {
            Some(read) => blocking(move || read()).await?,
            None => Vec::new(),
        };

        let conditions = self.conditions.clone();
        let all = blocking(move || conditions.present(Occasion::Checkup)).await?;
        let mut status = replica_status(&self.handle, metrics, self.started);
        for present in all {
            present.add_to(&mut status, Occasion::Checkup);
        }

        let activity = metrics.activity();
        let history_ms = self.handle.state().cluster().settings.history_ms;
        Ok(pb::MemberReport {
            status: Some(status),
            disk_free_bytes: activity.disk_free_bytes.load(Ordering::Relaxed),
            quota_bytes: self.handle.space_limits(metrics.detail().quota_bytes).quota_bytes,
            quotas: Some(self.conditions.quota_status()),
            main_prefixes: self.conditions.main_prefixes(),
            slow_watchers: slow_watchers.len() as u64,
            certificates,
            backup: self.backup.as_ref().map(|report| report()),
            is_exposed: self.is_exposed,
            compacts: self.compacts.unwrap_or(history_ms > 0),
            ..activity.checkup(request)
        })
    }

    async fn top(&self, metrics: &Metrics) -> pb::TopResponse {
        let name = &self.handle.identity().name;
        let mut slow_watchers = self.watch.slow_streams().await;
        slow_watchers.truncate(SLOW_WATCHERS_MAX);
        for slow in &mut slow_watchers {
            slow.member.clone_from(name);
        }
        let mut top = metrics.activity().top();
        for slow in &mut top.slow_requests {
            slow.member.clone_from(name);
        }
        pb::TopResponse { slow_watchers, ..top }
    }
}

/// The status without the conditions.
fn replica_status(handle: &ReplicaHandle, metrics: &Metrics, started: Instant) -> pb::StatusResponse {
    let status = handle.status();
    let facts = handle.state().facts();
    let store_metrics = handle.store_metrics();
    let uuid = status.cluster.uuid;
    pb::StatusResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_uuid: if uuid == 0 {
            Vec::new()
        } else {
            uuid.to_be_bytes().to_vec()
        }
        .into(),
        cluster_id: handle.cluster_id(),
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
        db_bytes_in_use: handle.store_bytes_in_use().min(store_metrics.disk_bytes),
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
        errors: Vec::new(),
        conditions: Vec::new(),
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
                    "{} has another history than {}: their data differs at index {index}",
                    status.name, first.name
                )
            })
        })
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
