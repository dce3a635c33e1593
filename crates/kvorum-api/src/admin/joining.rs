//! Join requests: a new member asks any existing member to be added, and the leader decides.
//!
//! The receiving member forwards the request to the leader over the peer port, and retries while there is no leader or
//! another membership change is in progress. Retries are safe, because joining is idempotent. The new member is a
//! learner until it has caught up.
//!
//! A client can send a request with a join token to any member, but a request without a token only to a member with
//! `open_join`. The leader does not check `open_join` again for a request that another member forwards.

use std::time::{Duration, Instant};

use kvorum_model::MemberRecord;
use kvorum_model::shell::word;
use kvorum_options::join_token::JoinToken;
use kvorum_options::{Address, check_name};
use kvorum_proto::Outcome;
use kvorum_proto::kvorum::v1::{JoinRequest, JoinResponse};
use kvorum_replica::peers::announcing;
use kvorum_replica::{AdminError, AdminReply, AdminRequest, ReplicaStatus};
use tonic::{Code, Status};

use crate::audit::Subject;
use crate::context::Context;
use crate::errors::unexpected_reply;
use crate::member::MemberApi;
use crate::member::member_list::{joined, members};
use crate::replica::handle::ReplicaHandle;

/// Pause before a join request is retried.
const PAUSE: Duration = Duration::from_millis(50);
/// Polling interval while waiting for the new member to appear in the replica's status.
const PUBLISH_POLL: Duration = Duration::from_millis(5);
/// Maximum number of peer addresses of one member.
const ADDRESSES_MAX: usize = 8;

/// Handles a client's join request that has no token. A follower forwards the request to the leader.
pub async fn join(api: &MemberApi, context: &Context, request: JoinRequest) -> Result<JoinResponse, Status> {
    let deadline = context.deadline;
    context.audit.administers(Subject::Member(0, &request.name));
    if !api.options.compat.open_join {
        return Err(not_applied(Status::permission_denied(format!(
            "kvorum: members cannot join by themselves here; add the new member with `{}`, or start this server \
             with --open-join",
            announcing(&request.name, &request.peer_addresses)
        ))));
    }
    register_member(api, request, deadline).await
}

/// Handles a client's join request that has a token. A follower forwards the request to the leader.
pub async fn join_with_token(
    api: &MemberApi,
    context: &Context,
    request: JoinRequest,
) -> Result<JoinResponse, Status> {
    context.audit.administers(Subject::Member(0, &request.name));
    let token = token_of(&api.handle, &request.token).map_err(not_applied)?;
    context.audit.administers(Subject::JoinToken(token.id));
    // Refuse the request unless all members support join tokens. Otherwise, a leader of an older version could add the
    // member without checking the token.
    api.require_join_tokens(context).await?;
    register_member(api, request, context.deadline).await
}

async fn register_member(
    api: &MemberApi,
    request: JoinRequest,
    deadline: Instant,
) -> Result<JoinResponse, Status> {
    // Validate the request before forwarding it.
    record_of(&request).map_err(not_applied)?;
    loop {
        let (own, leader) = (api.handle.identity().member_id, api.handle.leader());
        let result = if leader == own {
            at_leader(&api.handle, &request, deadline).await
        } else if leader == 0 {
            Err(not_applied(Status::unavailable("etcdserver: no leader")))
        } else {
            forward(api, leader, request.clone(), deadline).await
        };
        match result {
            Err(status) if status.code() == Code::Unavailable && Instant::now() + PAUSE < deadline => {
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Waits for as long as `leader` leads, because a slow disk or link can take most of the time until `deadline`.
async fn forward(
    api: &MemberApi,
    leader: u64,
    request: JoinRequest,
    deadline: Instant,
) -> Result<JoinResponse, Status> {
    let is_over = async {
        while api.handle.leader() == leader && Instant::now() + PAUSE < deadline {
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        result = api.peers.forward_join(leader, request) => result.map_err(super::operations::of_forwarded),
        () = is_over => Err(Outcome::Unknown.mark(Status::unavailable("etcdserver: request timed out"))),
    }
}

/// Handles a join request on the leader. Fails with `Unavailable` if a retry may succeed, for example if this member is
/// not the leader or another membership change is in progress.
pub async fn at_leader(
    handle: &ReplicaHandle,
    request: &JoinRequest,
    deadline: Instant,
) -> Result<JoinResponse, Status> {
    let record = record_of(request).map_err(not_applied)?;
    let (admin_request, token) = match request.token.as_str() {
        "" => (AdminRequest::Register(record.clone()), None),
        text => {
            let token = token_of(handle, text).map_err(not_applied)?;
            // Wait until all committed entries are applied, so that a token that was just deleted is rejected.
            let barrier = handle.read_barrier(deadline).await;
            barrier.map_err(|error| not_applied(error.into()))?;
            let admin_request = AdminRequest::RegisterWithToken {
                record: record.clone(),
                token: token.id,
                hash: token.hash(),
            };
            (admin_request, Some(token.id))
        }
    };
    let answer = handle.admin(admin_request, deadline).await;
    if let (Some(token), Ok(AdminReply::Changed(_))) = (token, &answer) {
        tracing::info!(token, member = record.name, "added a member with a join token");
    }
    let id = match answer {
        Ok(AdminReply::Known(id) | AdminReply::Changed(Some(id))) => id,
        Ok(AdminReply::Changed(None) | AdminReply::TransferStarted) => return Err(unexpected_reply()),
        Err(error) => return Err(refusal(&error, &record.name)),
    };
    // A member enters the Raft configuration when the log entry is appended, but gets a member record only when the
    // entry is applied. Wait for both.
    let is_shown = |status: &ReplicaStatus| {
        let ids = status.configuration.members();
        ids.contains(&id) && ids.iter().all(|id| status.cluster.members.contains_key(id))
    };
    let mut status = handle.status();
    while !is_shown(&status) {
        if Instant::now() >= deadline {
            return Err(Outcome::Unknown.mark(Status::unavailable("etcdserver: request timed out")));
        }
        tokio::time::sleep(PUBLISH_POLL).await;
        status = handle.status();
    }
    let members = members(&status);
    let known = members.iter().find(|member| member.id == id).cloned();
    Ok(JoinResponse {
        cluster_uuid: status.cluster.uuid.to_be_bytes().to_vec().into(),
        cluster_id: handle.identity().cluster_id,
        member: Some(known.unwrap_or_else(|| joined(MemberRecord { id, ..record }))),
        members,
    })
}

fn refusal(error: &AdminError, name: &str) -> Status {
    use AdminError::*;
    let unavailable = |text: &str| Status::unavailable(text);
    let (status, outcome) = match error {
        InUse(_) => {
            let text = format!("kvorum: a member named `{name}` is running; stop it, or choose another name");
            (Status::already_exists(text), Outcome::NotApplied)
        }
        NoLiveQuorum => (unavailable("etcdserver: unhealthy cluster"), Outcome::NotApplied),
        NotLeader(_) => (unavailable("etcdserver: not leader"), Outcome::NotApplied),
        Unknown => (unavailable("etcdserver: leader changed"), Outcome::Unknown),
        TimedOut => (unavailable("etcdserver: request timed out"), Outcome::Unknown),
        Invalid(what) => (
            Status::failed_precondition(format!("kvorum: {what}")),
            Outcome::NotApplied,
        ),
        // Only a join with a token gets this error. Without a token, the leader assumes that the member with this name
        // has lost its data, and replaces that member.
        NameInUse(_) => {
            let text = format!(
                "kvorum: there is a member named `{name}`; choose another name, or replace that member: `kvorum member \
                 replace {}`",
                word(name)
            );
            (Status::already_exists(text), Outcome::NotApplied)
        }
        TokenRefused(what) => {
            let text = format!(
                "kvorum: the join token {what}; an administrator gets a new one from `kvorum member token create`"
            );
            (Status::permission_denied(text), Outcome::NotApplied)
        }
        AddressInUse => {
            let text = format!(
                "kvorum: another member has the peer address of `{name}`; remove or replace that member, or choose \
                 another address"
            );
            (Status::already_exists(text), Outcome::NotApplied)
        }
        Busy | NotReady(_) | CannotLead(_) | UnknownMember(_) | NotEnoughStarted | NotLearner(_)
        | TooManyLearners => (
            unavailable("kvorum: another membership change is in progress, or the leader is new; retry"),
            Outcome::NotApplied,
        ),
    };
    outcome.mark(status)
}

/// Parses a token, and checks that it is for this cluster.
fn token_of(handle: &ReplicaHandle, text: &str) -> Result<JoinToken, Status> {
    let token: JoinToken = text
        .parse()
        .map_err(|error| Status::invalid_argument(format!("kvorum: {error}")))?;
    let own = handle.status().cluster.uuid;
    match token.cluster == own {
        true => Ok(token),
        false => Err(Status::permission_denied(format!(
            "kvorum: the join token is for cluster {:032x}, and this is cluster {own:032x}; check --join-through",
            token.cluster
        ))),
    }
}

/// Checks a join request, and converts it to the member's record.
pub(crate) fn record_of(request: &JoinRequest) -> Result<MemberRecord, Status> {
    let invalid = |text: String| Status::invalid_argument(format!("kvorum: {text}"));
    check_name("name", &request.name).map_err(|error| invalid(error.to_string()))?;
    if !(1..=ADDRESSES_MAX).contains(&request.peer_addresses.len()) {
        return Err(invalid(format!(
            "a member must have 1 to {ADDRESSES_MAX} peer addresses"
        )));
    }
    for text in &request.peer_addresses {
        let address: Address = text.parse().map_err(|error| invalid(format!("{error}")))?;
        if address.port == 0 || address.is_unspecified() {
            return Err(invalid(format!(
                "other members cannot connect to {address}; give an address and port that they can reach"
            )));
        }
    }
    let incarnation = match &request.incarnation[..] {
        [] => 0,
        bytes => u128::from_be_bytes(
            bytes
                .try_into()
                .map_err(|_| invalid("the field `incarnation` must be empty or have 16 bytes".to_owned()))?,
        ),
    };
    Ok(MemberRecord {
        name: request.name.clone(),
        peer_addresses: request.peer_addresses.clone(),
        incarnation,
        ..MemberRecord::default()
    })
}

fn not_applied(status: Status) -> Status {
    Outcome::NotApplied.mark(status)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn announcements_are_checked() {
        let request = |name: &str, addresses: &[&str], incarnation: &[u8]| JoinRequest {
            name: name.to_owned(),
            peer_addresses: addresses.iter().map(|text| (*text).to_owned()).collect(),
            incarnation: incarnation.to_vec().into(),
            token: String::new(),
        };
        let record = record_of(&request("node2", &["localhost:21002"], &[1; 16])).unwrap();
        assert_eq!((record.name.as_str(), record.id), ("node2", 0));
        assert_eq!(record.incarnation, u128::from_be_bytes([1; 16]));
        assert_eq!(record_of(&request("a", &["h:1"], &[])).unwrap().incarnation, 0);
        let many: Vec<&str> = vec!["h:1"; 9];
        for (name, addresses, incarnation, part) in [
            ("", &["h:1"][..], &[][..], "name"),
            ("a=b", &["h:1"], &[], "name"),
            ("a", &[], &[], "1 to 8 peer addresses"),
            ("a", &many, &[], "1 to 8 peer addresses"),
            ("a", &["h"], &[], "host:port"),
            ("a", &["0.0.0.0:1"], &[], "cannot connect"),
            ("a", &["h:0"], &[], "cannot connect"),
            ("a", &["h:1"], &[1; 15], "16 bytes"),
        ] {
            let status = record_of(&request(name, addresses, incarnation)).unwrap_err();
            assert!(status.message().contains(part), "{}", status.message());
            assert_eq!(status.code(), Code::InvalidArgument);
        }
    }
}
