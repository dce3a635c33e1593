//! The service `kvorum.v1.Kvorum`: requests that etcd's API does not have.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use kvorum_api::admin::operations;
use kvorum_api::audit::Subject;
use kvorum_api::context::{Context, requires_leader, session_id};
use kvorum_api::errors::unexpected_reply;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::list::List;
use kvorum_api::member::member_list::{joined, members};
use kvorum_api::memory::budget::Held;
use kvorum_api::rpc;
use kvorum_model::{Command, KeyRange, MemberRecord, Reply};
use kvorum_options::InitialMember;
use kvorum_proto::kvorum::v1::{self as pb, MemberSelector};
use kvorum_proto::{EtcdError, Outcome, Reason};
use kvorum_replica::{AdminRequest, ReplicaStatus};
use tonic::{Code, Request, Response, Status};

use crate::cluster::has_published;
use crate::etcd_kv::holding;

/// Maximum number of records in one message of an export.
const EXPORT_RECORDS: usize = 1000;
/// Maximum size of the records in one message of an export, in bytes.
const EXPORT_BYTES: usize = 1024 * 1024;

/// Polling interval while waiting for a change to appear in the replica's status.
const PUBLISH_POLL: std::time::Duration = std::time::Duration::from_millis(5);
/// Maximum number of status checks while waiting for a change.
const PUBLISH_POLLS: u32 = 100;

/// The gRPC service `kvorum.v1.Kvorum`.
#[derive(Clone, Debug)]
pub struct KvorumService(MemberApi);

impl KvorumService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        KvorumService(api)
    }

    async fn register(&self, request: Request<pb::RegisterSessionRequest>) -> Result<u64, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let named = self.0.require_token(&context, Subject::Nothing);
        named.map_err(|status| Outcome::NotApplied.mark(status))?;
        match self.0.write(&context, Command::Register).await?.reply {
            Reply::Registered(index) => Ok(session_id(index, &self.0.handle)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Resolves `selector` to a member ID. Waits for a read barrier first, because the local member list can be
    /// outdated, for example after a restart.
    ///
    /// # Errors
    /// `NotFound` if there is no such member. `FailedPrecondition` if there is no leader. `Unavailable` if no quorum
    /// confirms this member's state in time.
    async fn selected(&self, context: &Context, selector: Option<MemberSelector>) -> Result<u64, Status> {
        let selector = selector.unwrap_or_default();
        let deadline = context
            .deadline
            .min(std::time::Instant::now() + operations::LEADER_TIMEOUT);
        let barrier = self.0.handle.read_barrier(deadline).await;
        barrier.map_err(|error| self.explained(Outcome::NotApplied.mark(error.into())))?;
        let status = self.status_now().await;
        let unknown = |who: String| {
            Outcome::NotApplied.mark(Status::not_found(format!("etcdserver: member not found: {who}")))
        };
        if selector.id != 0 {
            let is_known = status.configuration.contains(selector.id);
            return if is_known {
                Ok(selector.id)
            } else {
                Err(unknown(format!("{:016x}", selector.id)))
            };
        }
        let named = status
            .cluster
            .members
            .values()
            .find(|record| record.name == selector.name);
        match named.filter(|record| status.configuration.contains(record.id)) {
            Some(record) => Ok(record.id),
            None => self
                .unpublished_initial_member(&status, &selector.name)
                // `name` can also be a hexadecimal ID. Leading zeros are optional, because etcd's tools omit them.
                .or_else(|| u64::from_str_radix(&selector.name, 16).ok())
                .filter(|id| status.configuration.contains(*id))
                .ok_or_else(|| unknown(format!("`{}`", selector.name))),
        }
    }

    async fn require_admin(&self, context: &Context, subject: Subject<'_>) -> Result<(), Status> {
        let permitted = async {
            self.0.require_token(context, subject)?;
            self.0.require_admin(context, subject).await
        };
        permitted.await.map_err(|status| Outcome::NotApplied.mark(status))
    }

    async fn require_user<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let context = Context::of(request, &self.0.handle)?;
        self.0.require_token(&context, Subject::Nothing)?;
        self.0.require_user(&context).await
    }

    /// Looks up `name` among the initial members in the local options, and returns the member's ID. Skips members whose
    /// name is already in the replicated cluster state.
    fn unpublished_initial_member(&self, status: &ReplicaStatus, name: &str) -> Option<u64> {
        let is_silent = |id: &u64| {
            let record = status.cluster.members.get(id);
            status.configuration.contains(*id) && record.is_none_or(|record| record.name.is_empty())
        };
        let mut initial_members = self.0.initial_members.iter();
        let found = initial_members.find(|(id, initial_member)| initial_member.name == name && is_silent(id));
        found.map(|(id, _)| *id)
    }

    /// Changes the membership, if the caller is an administrator. A follower forwards the request to the leader.
    /// Returns the ID of the added member, if any.
    async fn administer(&self, context: &Context, request: AdminRequest) -> Result<Option<u64>, Status> {
        self.require_admin(context, Subject::Change(&request)).await?;
        let changed = operations::change(&self.0, request, context.deadline).await;
        changed.map_err(|status| self.explained(status))
    }

    /// Rewrites the error of a membership change that failed because too few members are reachable. The new message
    /// lists each peer's address and last error. The code becomes `FailedPrecondition`, so that clients do not retry
    /// automatically: retries would fail until more members are reachable.
    fn explained(&self, status: Status) -> Status {
        let needs_others = EtcdError::Unhealthy.is_in(status.message()) || self.0.handle.leader() == 0;
        if !needs_others || Outcome::of(&status) != Some(Outcome::NotApplied) {
            return status;
        }
        let peers = self.0.peers.describe();
        Outcome::NotApplied.mark(Reason::TooFewMembers.refusal(
            Code::FailedPrecondition,
            format!("kvorum: too few members answer for this change; {peers}"),
        ))
    }

    /// Waits until `shows` returns `true` for the published status, or until a timeout. Returns the status.
    async fn status_once(&self, shows: impl Fn(&ReplicaStatus) -> bool) -> Arc<ReplicaStatus> {
        for _ in 0..PUBLISH_POLLS {
            let status = self.0.handle.status();
            if shows(&status) {
                return status;
            }
            tokio::time::sleep(PUBLISH_POLL).await;
        }
        self.0.handle.status()
    }

    /// Waits until the published status shows the store's current applied index, or until a timeout. Returns the
    /// status.
    async fn status_now(&self) -> Arc<ReplicaStatus> {
        let applied = self.0.handle.state().facts().applied;
        self.status_once(|status| status.applied >= applied).await
    }

    /// Waits until `changed` returns `true` for the published status, or until a timeout. Returns the members.
    async fn members_once(&self, changed: impl Fn(&ReplicaStatus) -> bool) -> Vec<pb::Member> {
        members(&*self.status_once(changed).await)
    }

    /// Checks the name and the addresses of a new member, and returns its record.
    fn new_member_record(name: String, peer_addresses: Vec<String>) -> Result<MemberRecord, Status> {
        let invalid = |text: String| Err(Outcome::NotApplied.mark(Status::invalid_argument(text)));
        if name.is_empty() || name.len() > kvorum_options::NAME_BYTES_MAX {
            return invalid(format!(
                "kvorum: a member name must have 1 to {} bytes",
                kvorum_options::NAME_BYTES_MAX
            ));
        }
        for address in &peer_addresses {
            if let Err(error) = address.parse::<kvorum_options::Address>() {
                return invalid(format!("kvorum: {error}"));
            }
        }
        if peer_addresses.is_empty() {
            return invalid("etcdserver: given member URLs are invalid".to_owned());
        }
        Ok(MemberRecord {
            name,
            peer_addresses,
            ..MemberRecord::default()
        })
    }

    async fn add(
        &self,
        request: Request<pb::MemberAddRequest>,
        promote_when_ready: bool,
    ) -> Result<pb::MemberAddResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.require_admin(&context, Subject::Member(0, &request.get_ref().name))
            .await?;
        let request = request.into_inner();
        let record = MemberRecord {
            promote_when_ready,
            ..Self::new_member_record(request.name, request.peer_addresses)?
        };
        let id = self
            .administer(&context, AdminRequest::AddLearner(record.clone()))
            .await?
            .unwrap_or(0);
        let member = joined(MemberRecord { id, ..record });
        Ok(pb::MemberAddResponse {
            member: Some(member),
            members: self
                .members_once(|status| {
                    status.configuration.contains(id) && status.cluster.members.contains_key(&id)
                })
                .await,
        })
    }

    async fn replace(
        &self,
        request: Request<pb::MemberReplaceRequest>,
        force: bool,
    ) -> Result<pb::MemberReplaceResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.require_admin(&context, subject(request.get_ref().member.as_ref()))
            .await?;
        let request = request.into_inner();
        let old = self.selected(&context, request.member).await?;
        let known = self
            .0
            .handle
            .status()
            .cluster
            .members
            .get(&old)
            .filter(|record| !record.name.is_empty())
            .cloned()
            .or_else(|| self.0.initial_members.get(&old).map(configured_record))
            .unwrap_or_default();
        let name = if request.name.is_empty() {
            known.name
        } else {
            request.name
        };
        let addresses = if request.peer_addresses.is_empty() {
            known.peer_addresses
        } else {
            request.peer_addresses
        };
        let new = Self::new_member_record(name, addresses)?;
        let id = self
            .administer(
                &context,
                AdminRequest::Replace {
                    old,
                    new: new.clone(),
                    force,
                },
            )
            .await?
            .unwrap_or(0);
        let member = joined(MemberRecord { id, ..new });
        Ok(pb::MemberReplaceResponse {
            member: Some(member),
            members: self
                .members_once(|status| {
                    status.configuration.contains(id) && status.cluster.members.contains_key(&id)
                })
                .await,
        })
    }

    async fn promote(&self, request: Request<pb::MemberPromoteRequest>) -> Result<Vec<pb::Member>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.require_admin(&context, subject(request.get_ref().member.as_ref()))
            .await?;
        let id = self.selected(&context, request.into_inner().member).await?;
        // Nothing to do if the learner has already become a voter automatically.
        if !self.0.handle.status().configuration.voters.contains(&id) {
            self.administer(&context, AdminRequest::Promote(id)).await?;
        }
        Ok(self
            .members_once(|status| status.configuration.voters.contains(&id))
            .await)
    }

    async fn update(&self, request: Request<pb::MemberUpdateRequest>) -> Result<Vec<pb::Member>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.require_admin(&context, subject(request.get_ref().member.as_ref()))
            .await?;
        let request = request.into_inner();
        let id = self.selected(&context, request.member).await?;
        let addresses = Self::new_member_record("-".to_owned(), request.peer_addresses)?.peer_addresses;
        self.0.move_member(&context, id, addresses.clone()).await?;
        let is_there = |status: &ReplicaStatus| {
            let record = status.cluster.members.get(&id);
            record.is_some_and(|record| record.peer_addresses == addresses)
        };
        Ok(self.members_once(is_there).await)
    }

    async fn remove(&self, request: Request<pb::MemberRemoveRequest>) -> Result<Vec<pb::Member>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.require_admin(&context, subject(request.get_ref().member.as_ref()))
            .await?;
        let id = self.selected(&context, request.into_inner().member).await?;
        self.administer(&context, AdminRequest::Remove(id)).await?;
        let mut members = self
            .members_once(|status| !status.configuration.contains(id))
            .await;
        // A member that has removed itself may never apply that change.
        members.retain(|member| member.id != id);
        Ok(members)
    }

    async fn transfer(&self, request: Request<pb::TransferLeadershipRequest>) -> Result<u64, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.require_admin(&context, subject(request.get_ref().to.as_ref()))
            .await?;
        let target = match request.into_inner().to {
            Some(selector) if selector != MemberSelector::default() => {
                self.selected(&context, Some(selector)).await?
            }
            _ => 0,
        };
        let before = self.0.handle.leader();
        self.administer(&context, AdminRequest::Transfer(target)).await?;
        // The transfer has begun. Wait until `target` is the leader or, if `target` is 0, until the leader changes.
        let mut poll = tokio::time::interval(std::time::Duration::from_millis(5));
        loop {
            let leader = self.0.handle.leader();
            if leader != 0 && (leader == target || (target == 0 && leader != before)) {
                return Ok(leader);
            }
            if std::time::Instant::now() >= context.deadline {
                return Err(Status::unavailable(
                    "kvorum: the leadership transfer timed out; `kvorum status` shows the current leader",
                ));
            }
            poll.tick().await;
        }
    }

    async fn start_export(&self, request: Request<pb::ExportRequest>) -> Result<ExportStream, Status> {
        let context = Context {
            local: request.get_ref().serializable,
            in_parts: true,
            ..Context::of(&request, &self.0.handle)?
        };
        let request = request.into_inner();
        let range = match request.key.is_empty() && request.range_end.is_empty() {
            true => KeyRange::prefix(b""),
            false => KeyRange::for_reading(request.key, request.range_end),
        };
        self.0.require_token(&context, Subject::Range(&range))?;
        let revision = request.revision.max(0);
        let read = kvorum_model::RangeRequest {
            range,
            revision,
            ..Default::default()
        };
        let list = self.0.read(&context, read).await?;
        let revision = if revision == 0 { list.revision() } else { revision };
        Ok(export(list, revision))
    }
}

/// The messages of an export. `revision` is that of its records.
fn export(list: List, revision: i64) -> ExportStream {
    Box::pin(stream::try_unfold(
        Some(list.into_parts()),
        move |parts| async move {
            let Some(mut parts) = parts else {
                return Ok(None);
            };
            let chunk = parts.chunk(EXPORT_RECORDS, EXPORT_BYTES).await?;
            let total = chunk.is_last.then_some(chunk.answer.count as u64);
            let kvs = chunk.answer.kvs.into_iter().map(Into::into).collect();
            Ok(Some((
                pb::ExportResponse { revision, kvs, total },
                (!chunk.is_last).then_some(parts),
            )))
        },
    ))
}

type ExportStream = BoxStream<'static, Result<pb::ExportResponse, Status>>;

/// The member that a request selects, for the audit log.
fn subject(selector: Option<&MemberSelector>) -> Subject<'_> {
    selector.map_or(Subject::Nothing, |selector| {
        Subject::Member(selector.id, &selector.name)
    })
}

/// Builds an initial member's record from the local options. Used until that member has written its own record to the
/// cluster state.
fn configured_record(initial_member: &InitialMember) -> MemberRecord {
    MemberRecord {
        name: initial_member.name.clone(),
        peer_addresses: vec![initial_member.address.to_string()],
        ..MemberRecord::default()
    }
}

// The gRPC methods.
impl KvorumService {
    pub(crate) async fn register_session(
        &self,
        request: Request<pb::RegisterSessionRequest>,
    ) -> Result<Response<pb::RegisterSessionResponse>, Status> {
        let call = async {
            Ok(pb::RegisterSessionResponse {
                session_id: self.register(request).await?,
            })
        };
        self.0.counted(rpc!("Kvorum/RegisterSession"), call).await
    }

    pub(crate) async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.0.require_observer(&context).await?;
            Ok(self.0.reporter.status(&self.0.metrics))
        };
        self.0.counted(rpc!("Kvorum/Status"), call).await
    }

    pub(crate) async fn members(
        &self,
        request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::MembersResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.require_user(&request).await?;
            let status = match request.get_ref().linearizable {
                true => {
                    self.0.barrier(&context).await?;
                    // A new member serves a moment before the list has its URLs, by which commands such as `defrag` reach it.
                    self.status_once(|status| has_published(&status.cluster, status.id))
                        .await;
                    self.status_now().await
                }
                false => self.0.handle.status(),
            };
            Ok(pb::MembersResponse {
                members: members(&status),
                leader_id: status.leader,
            })
        };
        self.0.counted(rpc!("Kvorum/Members"), call).await
    }

    pub(crate) async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberAdd"), self.add(request, true))
            .await
    }

    pub(crate) async fn member_add_learner(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberAddLearner"), self.add(request, false))
            .await
    }

    pub(crate) async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberPromote"), async {
                Ok(pb::MemberPromoteResponse {
                    members: self.promote(request).await?,
                })
            })
            .await
    }

    pub(crate) async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberRemove"), async {
                Ok(pb::MemberRemoveResponse {
                    members: self.remove(request).await?,
                })
            })
            .await
    }

    pub(crate) async fn member_replace(
        &self,
        request: Request<pb::MemberReplaceRequest>,
    ) -> Result<Response<pb::MemberReplaceResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberReplace"), self.replace(request, false))
            .await
    }

    pub(crate) async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberUpdate"), async {
                Ok(pb::MemberUpdateResponse {
                    members: self.update(request).await?,
                })
            })
            .await
    }

    pub(crate) async fn member_replace_forced(
        &self,
        request: Request<pb::MemberReplaceRequest>,
    ) -> Result<Response<pb::MemberReplaceResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/MemberReplaceForced"), self.replace(request, true))
            .await
    }

    pub(crate) async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.require_admin(&context, Subject::Member(0, &request.get_ref().name))
                .await?;
            kvorum_api::admin::joining::join(&self.0, &context, request.into_inner()).await
        };
        self.0.counted(rpc!("Kvorum/Join"), call).await
    }

    pub(crate) async fn join_with_token(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            kvorum_api::admin::joining::join_with_token(&self.0, &context, request.into_inner()).await
        };
        self.0.counted(rpc!("Kvorum/JoinWithToken"), call).await
    }

    pub(crate) async fn join_token_create(
        &self,
        request: Request<pb::JoinTokenCreateRequest>,
    ) -> Result<Response<pb::JoinTokenCreateResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.require_admin(&context, Subject::Nothing).await?;
            let valid_ms = request.get_ref().valid_ms;
            let token = self.0.create_join_token(&context, valid_ms).await?;
            Ok(pb::JoinTokenCreateResponse {
                token: token.text(),
                id: token.id,
            })
        };
        self.0.counted(rpc!("Kvorum/JoinTokenCreate"), call).await
    }

    pub(crate) async fn join_token_list(
        &self,
        request: Request<pb::JoinTokenListRequest>,
    ) -> Result<Response<pb::JoinTokenListResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.require_admin(&context, Subject::Nothing).await?;
            let tokens = self.0.join_tokens(&context).await?;
            Ok(pb::JoinTokenListResponse { tokens })
        };
        self.0.counted(rpc!("Kvorum/JoinTokenList"), call).await
    }

    pub(crate) async fn join_token_delete(
        &self,
        request: Request<pb::JoinTokenDeleteRequest>,
    ) -> Result<Response<pb::JoinTokenDeleteResponse>, Status> {
        let call = async {
            let context = Context::of(&request, &self.0.handle)?;
            self.require_admin(&context, Subject::Nothing).await?;
            self.0.delete_join_token(&context, request.get_ref().id).await?;
            Ok(pb::JoinTokenDeleteResponse {})
        };
        self.0.counted(rpc!("Kvorum/JoinTokenDelete"), call).await
    }

    pub(crate) async fn transfer_leadership(
        &self,
        request: Request<pb::TransferLeadershipRequest>,
    ) -> Result<Response<pb::TransferLeadershipResponse>, Status> {
        self.0
            .counted(rpc!("Kvorum/TransferLeadership"), async {
                Ok(pb::TransferLeadershipResponse {
                    leader_id: self.transfer(request).await?,
                })
            })
            .await
    }

    pub(crate) async fn export(
        &self,
        request: Request<pb::ExportRequest>,
    ) -> Result<Response<Streamed<ExportStream>>, Status> {
        let requires_leader = requires_leader(request.metadata().as_ref());
        let messages = self
            .0
            .streamed(rpc!("Kvorum/Export"), requires_leader, self.start_export(request))
            .await?;
        Ok(holding(
            messages.into_inner(),
            Some(Held::within(self.0.reads.memory().responses())),
        ))
    }
}
