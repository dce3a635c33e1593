//! Changes of the membership.
//!
//! Only the leader changes the membership. Other members forward the request over the peer port, and retry only if the
//! response confirms that nothing was changed.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_model::shell::word;
use kvorum_model::{Command, MemberRecord};
use kvorum_mvcc::ClusterState;
pub use kvorum_options::Quota;
use kvorum_proto::kvorum::v1::peer_change_request::Change;
use kvorum_proto::kvorum::v1::{Member, MemberReplacement, PeerChangeRequest, PeerChangeResponse, Suffrage};
use kvorum_proto::{EtcdError, Outcome};
use kvorum_raft::Configuration;
use kvorum_replica::{AdminError, AdminReply, AdminRequest, ReplicaStatus};
use tonic::{Code, Status};

use crate::admin::etcd_ids::etcd_member_id;
use crate::context::Context;
pub use crate::member::Defragment;
use crate::member::MemberApi;
use crate::names::member_name;
use crate::replica::handle::ReplicaHandle;

/// How long a membership change waits for a leader. Also the timeout of the read barrier before the change.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a membership change is retried.
const PAUSE: Duration = Duration::from_millis(50);
/// Prefix of the error that a non-leader returns for a membership change.
const NOT_LEADER: &str = "etcdserver: not leader";

/// The future that an async callback returns.
pub type Answer<T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send>>;

/// The source of the ID of an added member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberIds {
    /// The leader takes the ID from a replicated counter.
    #[default]
    Counted,
    /// Computed as in etcd, from the member's peer URLs and the time.
    Etcd,
}

impl MemberIds {
    /// The ID for a member that is added now; 0 if the leader chooses it.
    pub fn choose(self, peer_urls: &[String]) -> u64 {
        match self {
            MemberIds::Counted => 0,
            MemberIds::Etcd => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH);
                let seconds = now.map_or(0, |since| since.as_secs());
                etcd_member_id(peer_urls, "", Some(seconds))
            }
        }
    }
}

impl MemberApi {
    /// The source of IDs for added members.
    pub fn member_ids(&self) -> MemberIds {
        match self.options.etcd.identity {
            Some(_) => MemberIds::Etcd,
            None => MemberIds::Counted,
        }
    }

    /// The Raft configuration and the replicated member list, both as of the last entry that this member applied.
    pub fn membership(&self) -> (Configuration, Arc<ClusterState>) {
        let (configuration, cluster) = self.handle.state().membership();
        match configuration {
            Some(configuration) => (configuration, cluster),
            // No entry has been applied yet, so fall back to the replica's status.
            None => {
                let status = self.handle.status();
                (status.configuration.clone(), status.cluster.clone())
            }
        }
    }

    /// Changes the peer addresses of member `id` in the replicated member list.
    pub async fn move_member(
        &self,
        context: &Context,
        id: u64,
        peer_addresses: Vec<String>,
    ) -> Result<(), Status> {
        let refuse = |status| Err(Outcome::NotApplied.mark(status));
        if let Err(error) = self.barrier(context).await {
            return refuse(error.into());
        }
        // An initial member writes its record a moment after the first election.
        let now = Instant::now();
        let give_up = now + LEADER_TIMEOUT.min(context.deadline.saturating_duration_since(now) / 2);
        let cluster = loop {
            match self.membership() {
                (configuration, _) if !configuration.contains(id) => {
                    return refuse(Status::not_found("etcdserver: member not found"));
                }
                (_, cluster) if cluster.members.contains_key(&id) => break cluster,
                _ if Instant::now() < give_up => tokio::time::sleep(PAUSE).await,
                _ => {
                    return refuse(Status::not_found(
                        "etcdserver: member not found: it has not started yet",
                    ));
                }
            }
        };
        let others = cluster.members.values().filter(|other| other.id != id);
        let mut taken = others.flat_map(|other| &other.peer_addresses);
        if taken.any(|address| peer_addresses.contains(address)) {
            return refuse(Status::failed_precondition(
                "etcdserver: Peer URLs already exists",
            ));
        }
        self.write(context, Command::MoveMember { id, peer_addresses })
            .await?;
        Ok(())
    }
}

/// Changes the membership. A follower forwards the request to the leader. Returns the ID of the added member, if any.
pub async fn change(
    api: &MemberApi,
    request: AdminRequest,
    deadline: Instant,
) -> Result<Option<u64>, Status> {
    let retry_until = deadline.min(Instant::now() + LEADER_TIMEOUT);
    loop {
        let (own, leader) = (api.handle.identity().member_id, api.handle.leader());
        let may_wait = may_retry(deadline);
        if leader == 0 && Instant::now() + PAUSE < retry_until {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        if leader == own || leader == 0 {
            return at_leader(&api.handle, request, deadline)
                .await
                .map_err(|error| refusal(&api.handle.status(), &error));
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let forwarded = api.peers.forward_change(leader, encode(&request, left)?);
        match tokio::time::timeout(left, forwarded).await {
            Ok(Ok(answer)) => return Ok((answer.added != 0).then_some(answer.added)),
            // Leadership has moved. Retry after a pause, when the new leader should be known.
            Ok(Err(status)) if may_wait && is_not_leader(&status) => tokio::time::sleep(PAUSE).await,
            Ok(Err(status)) => {
                let status = of_forwarded(status);
                let is_unknown = Outcome::of(&status) == Some(Outcome::Unknown);
                return match is_unknown && is_removal_done(api, &request, deadline).await {
                    true => Ok(None),
                    false => Err(status),
                };
            }
            Err(_) => return Err(Outcome::Unknown.mark(Status::unavailable("etcdserver: request timed out"))),
        }
    }
}

/// The error of a forwarded change. If the connection to the leader broke, the leader may have made the change.
pub(crate) fn of_forwarded(status: Status) -> Status {
    let is_lost = std::error::Error::source(&status).is_some()
        || matches!(
            status.code(),
            Code::Unknown | Code::Unavailable | Code::Cancelled | Code::Internal | Code::DeadlineExceeded
        );
    match Outcome::of(&status) {
        Some(_) => status,
        None if is_lost => Outcome::Unknown.mark(status),
        // The leader has refused the call before it has looked at the change.
        None => Outcome::NotApplied.mark(status),
    }
}

/// Whether a request removes a member that is now gone. A leader that removes itself may end before its answer has left.
async fn is_removal_done(api: &MemberApi, request: &AdminRequest, deadline: Instant) -> bool {
    let request = match request {
        AdminRequest::Checked { request, .. } => &**request,
        request => request,
    };
    let AdminRequest::Remove(id) = request else {
        return false;
    };
    let deadline = deadline.min(Instant::now() + LEADER_TIMEOUT);
    // The member's record goes one entry before its vote does, so only the configuration can tell.
    api.handle.read_barrier(deadline).await.is_ok() && api.membership().0.removed.contains(id)
}

fn is_not_leader(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && EtcdError::NotLeader.is_in(status.message())
}

/// Executes a membership change. Fails if this member is not the leader.
///
/// Retries in two cases:
///
/// - Another change is in progress. This is common right after a change, and etcd's clients do not retry by themselves.
///   Retries end at the deadline.
/// - The member to replace appears to be running. It may have just stopped, which takes time to detect. Retries end
///   after at most two election timeouts plus one second.
pub(crate) async fn at_leader(
    handle: &ReplicaHandle,
    request: AdminRequest,
    deadline: Instant,
) -> Result<Option<u64>, AdminError> {
    let election_timeout = Duration::from_millis(handle.status().cluster.election_timeout_ms);
    let silent_by = deadline.min(Instant::now() + 2 * election_timeout + Duration::from_secs(1));
    loop {
        match handle.admin(request.clone(), deadline).await {
            Ok(AdminReply::Changed(added)) => return Ok(added),
            Ok(AdminReply::Known(id)) => return Ok(Some(id)),
            Ok(AdminReply::TransferStarted) => return Ok(None),
            Err(AdminError::Busy) if may_retry(deadline) => tokio::time::sleep(PAUSE).await,
            Err(AdminError::InUse(_)) if may_retry(silent_by) => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(error),
        }
    }
}

/// Whether there is time for a pause and another attempt. Near the deadline, it is better to return the last refusal:
/// if the retry timed out, the client could not tell whether the change was applied.
fn may_retry(deadline: Instant) -> bool {
    Instant::now() + 3 * PAUSE < deadline
}

/// Handles a membership change that another member forwarded.
pub async fn forwarded(
    handle: &ReplicaHandle,
    request: PeerChangeRequest,
) -> Result<PeerChangeResponse, Status> {
    let wanted = Duration::from_millis(request.timeout_ms.into());
    let request = decode(request)?;
    let added = at_leader(handle, request, handle.deadline(Some(wanted))).await;
    let added = added.map_err(|error| refusal(&handle.status(), &error))?;
    Ok(PeerChangeResponse {
        added: added.unwrap_or(0),
    })
}

fn encode(request: &AdminRequest, left: Duration) -> Result<PeerChangeRequest, Status> {
    let member = |record: &MemberRecord| Member {
        id: record.id,
        name: record.name.clone(),
        peer_addresses: record.peer_addresses.clone(),
        suffrage: match record.promote_when_ready {
            true => Suffrage::Voter,
            false => Suffrage::Learner,
        }
        .into(),
        ..Member::default()
    };
    let (checked, learners_max, request) = match request {
        AdminRequest::Checked {
            request,
            learners_max,
        } => (true, *learners_max, &**request),
        request => (false, 0, request),
    };
    let change = match request {
        AdminRequest::AddLearner(record) => Change::Add(member(record)),
        AdminRequest::Promote(id) => Change::Promote(*id),
        AdminRequest::Remove(id) => Change::Remove(*id),
        AdminRequest::Replace { old, new, force } => Change::Replace(MemberReplacement {
            old: *old,
            new: Some(member(new)),
            force: *force,
        }),
        AdminRequest::Transfer(id) => Change::Transfer(*id),
        AdminRequest::Register(_) | AdminRequest::RegisterWithToken { .. } | AdminRequest::Checked { .. } => {
            return Err(Status::internal("kvorum: the request is not a membership change"));
        }
    };
    Ok(PeerChangeRequest {
        hello: None,
        change: Some(change),
        checked,
        learners_max: learners_max.try_into().unwrap_or(u32::MAX),
        timeout_ms: left.as_millis().try_into().unwrap_or(u32::MAX),
    })
}

fn decode(request: PeerChangeRequest) -> Result<AdminRequest, Status> {
    let record = |member: Member| MemberRecord {
        promote_when_ready: member.suffrage() == Suffrage::Voter,
        id: member.id,
        name: member.name,
        peer_addresses: member.peer_addresses,
        ..MemberRecord::default()
    };
    let change = match request.change {
        Some(Change::Add(member)) => AdminRequest::AddLearner(record(member)),
        Some(Change::Promote(id)) => AdminRequest::Promote(id),
        Some(Change::Remove(id)) => AdminRequest::Remove(id),
        Some(Change::Transfer(id)) => AdminRequest::Transfer(id),
        Some(Change::Replace(MemberReplacement {
            old,
            new: Some(new),
            force,
        })) => AdminRequest::Replace {
            old,
            new: record(new),
            force,
        },
        _ => {
            return Err(Status::invalid_argument(
                "kvorum: unknown membership change; upgrade this member",
            ));
        }
    };
    Ok(match request.checked {
        true => AdminRequest::Checked {
            request: Box::new(change),
            learners_max: request.learners_max as usize,
        },
        false => change,
    })
}

/// Converts an error to a gRPC status, with etcd's text if etcd has the same error.
pub(crate) fn refusal(status: &ReplicaStatus, error: &AdminError) -> Status {
    use AdminError::*;
    use Outcome::{NotApplied, Unknown as Unclear};
    let precondition = |text: &str| (Status::failed_precondition(text), NotApplied);
    let (status, outcome) = match error {
        NotLeader(leader) => precondition(&not_leader(status, *leader)),
        UnknownMember(_) => (Status::not_found("etcdserver: member not found"), NotApplied),
        Busy => {
            let text = "kvorum: another membership change is in progress, or the leader is new; retry";
            (Status::unavailable(text), NotApplied)
        }
        NoLiveQuorum => (Status::unavailable("etcdserver: unhealthy cluster"), NotApplied),
        NotReady(_) => {
            precondition("etcdserver: can only promote a learner member which is in sync with leader")
        }
        CannotLead(0) => precondition("kvorum: no other member can lead now"),
        CannotLead(id) => precondition(&format!(
            "kvorum: {} cannot lead now: it does not answer, is behind, or its disk is full",
            name(status, *id)
        )),
        NotLearner(_) => precondition("etcdserver: can only promote a learner member"),
        NotEnoughStarted => {
            precondition("etcdserver: re-configuration failed due to not enough started members")
        }
        AddressInUse => precondition("etcdserver: Peer URLs already exists"),
        TooManyLearners => precondition("etcdserver: too many learner members in cluster"),
        InUse(id) => precondition(&format!(
            "kvorum: {} is running; stop it first, or use --force",
            name(status, *id)
        )),
        NameInUse(id) => precondition(&format!(
            "kvorum: member {id:016x} has the name {0}; choose another name, or correct the address of that \
             member: `kvorum member update {0} --peer HOST:PORT`",
            word(&name(status, *id))
        )),
        TokenRefused(what) => precondition(&format!("kvorum: the join token {what}")),
        Invalid(what) => precondition(&format!("kvorum: {what}")),
        Unknown => (Status::unavailable("etcdserver: leader changed"), Unclear),
        TimedOut => (Status::unavailable("etcdserver: request timed out"), Unclear),
    };
    outcome.mark(status)
}

fn name(status: &ReplicaStatus, id: u64) -> String {
    member_name(status, &BTreeMap::new(), id)
}

/// The "not leader" error text, with the leader's name and client URLs.
fn not_leader(status: &ReplicaStatus, leader: u64) -> String {
    match status.cluster.members.get(&leader) {
        Some(record) => {
            let urls = record.client_urls.join(", ");
            format!("{NOT_LEADER}; the leader is {} at {urls}", record.name)
        }
        None => format!("{NOT_LEADER}; no leader is known"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_change_survives_the_way_to_the_leader() {
        let record = MemberRecord {
            id: 17,
            name: "n4".into(),
            peer_addresses: vec!["a:1".into(), "b:2".into()],
            promote_when_ready: true,
            ..MemberRecord::default()
        };
        let checked = AdminRequest::Checked {
            request: Box::new(AdminRequest::AddLearner(record.clone())),
            learners_max: 3,
        };
        for request in [
            checked,
            AdminRequest::AddLearner(MemberRecord::default()),
            AdminRequest::Promote(7),
            AdminRequest::Remove(u64::MAX),
            AdminRequest::Replace {
                old: 5,
                new: record.clone(),
                force: true,
            },
            AdminRequest::Transfer(0),
        ] {
            let wire = encode(&request, Duration::from_secs(2)).unwrap();
            assert_eq!(wire.timeout_ms, 2000);
            assert_eq!(format!("{:?}", decode(wire).unwrap()), format!("{request:?}"));
        }
        assert!(encode(&AdminRequest::Register(record), Duration::ZERO).is_err());
        assert!(decode(PeerChangeRequest::default()).is_err());
    }
}
