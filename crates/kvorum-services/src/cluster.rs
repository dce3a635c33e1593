//! etcd's Cluster service: lists and changes the members. Requests can be sent to any voter.
//!
//! A new voter starts as a learner and is promoted automatically once it has caught up. This service reports it as a
//! voter from the start.
//!
//! As in etcd, the response headers have no revision.

use std::time::Duration;

use kvorum_api::admin::operations;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::errors::unexpected_reply;
use kvorum_api::member::MemberApi;
use kvorum_api::rpc;
use kvorum_model::MemberRecord;
use kvorum_mvcc::ClusterState;
use kvorum_options::Address;
use kvorum_proto::{Outcome, etcdserverpb as pb};
use kvorum_raft::Configuration;
use kvorum_replica::AdminRequest;
use tonic::{Request, Response, Status};

/// Interval at which this member checks whether it has applied a membership change.
const PUBLISH_POLL: Duration = Duration::from_millis(5);
/// How many times this member checks whether it has applied a membership change before it stops waiting.
const PUBLISH_POLLS: u32 = 100;

/// Whether the member list has the client URLs of a member. An initial member is listed by name before it first starts.
pub(crate) fn has_published(cluster: &ClusterState, id: u64) -> bool {
    let record = cluster.members.get(&id);
    record.is_some_and(|record| !record.client_urls.is_empty())
}

/// The gRPC service `etcdserverpb.Cluster`.
#[derive(Clone, Debug)]
pub struct ClusterService(MemberApi);

impl ClusterService {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        ClusterService(api)
    }

    fn members(&self) -> Vec<pb::Member> {
        let (configuration, cluster) = self.0.membership();
        let unknown = MemberRecord::default();
        let member = |id| {
            let record = cluster.members.get(&id).unwrap_or(&unknown);
            self.member(id, record, configuration.learners.contains(&id))
        };

        // A removed voter loses its record before the joint configuration ends. kubeadm crashes at a member without a peer URL.
        let remains = |id: &u64| {
            cluster.members.contains_key(id)
                || configuration.voters.contains(id)
                || configuration.learners.contains(id)
        };
        configuration
            .members()
            .into_iter()
            .filter(remains)
            .map(member)
            .collect()
    }

    fn member(&self, id: u64, record: &MemberRecord, is_learner: bool) -> pb::Member {
        let scheme = match self.0.peers_speak_tls {
            true => "https",
            false => "http",
        };
        let url = |address: &String| format!("{scheme}://{address}");
        pb::Member {
            id,
            name: record.name.clone(),
            peer_ur_ls: record.peer_addresses.iter().map(url).collect(),
            client_ur_ls: record.client_urls.clone(),
            is_learner: is_learner && !record.promote_when_ready,
        }
    }

    async fn change(&self, context: &Context, request: AdminRequest) -> Result<Option<u64>, Status> {
        let permitted = self.0.require_admin(context, Subject::Change(&request)).await;
        permitted.map_err(|status| Outcome::NotApplied.mark(status))?;
        let request = match self.0.options.etcd.strict_reconfiguration {
            true => AdminRequest::Checked {
                request: Box::new(request),
                learners_max: self.0.options.etcd.learners_max,
            },
            false => request,
        };
        operations::change(&self.0, request, context.deadline).await
    }

    /// Waits until `changed` returns `true` for this member's state, or until a timeout. Returns the members.
    async fn members_once(&self, changed: impl Fn(&Configuration, &ClusterState) -> bool) -> Vec<pb::Member> {
        for _ in 0..PUBLISH_POLLS {
            let (configuration, cluster) = self.0.membership();
            if changed(&configuration, &cluster) {
                break;
            }
            tokio::time::sleep(PUBLISH_POLL).await;
        }
        self.members()
    }

    /// A new member serves requests a moment before the member list has its name and URLs; etcd does not. Waits until
    /// they are there, or until a timeout.
    async fn wait_for_own_record(&self) {
        let own = self.0.handle.identity().member_id;
        self.members_once(|_, cluster| has_published(cluster, own)).await;
    }

    async fn list(&self, request: Request<pb::MemberListRequest>) -> Result<pb::MemberListResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        if request.get_ref().linearizable {
            self.0.barrier(&context).await?;
            self.wait_for_own_record().await;
        }
        self.0.require_user(&context).await?;
        Ok(pb::MemberListResponse {
            header: Some(self.0.header(0)),
            members: self.members(),
        })
    }

    async fn add(&self, request: Request<pb::MemberAddRequest>) -> Result<pb::MemberAddResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let request = request.into_inner();
        let peer_addresses = addresses(&request.peer_ur_ls)?;
        let urls: Vec<String> = request
            .peer_ur_ls
            .iter()
            .map(|url| url.trim().to_owned())
            .collect();
        let record = MemberRecord {
            id: self.0.member_ids().choose(&urls),
            peer_addresses,
            promote_when_ready: !request.is_learner,
            ..MemberRecord::default()
        };
        let added = self
            .change(&context, AdminRequest::AddLearner(record.clone()))
            .await?;
        let id = added.ok_or_else(unexpected_reply)?;
        self.wait_for_own_record().await;
        let members = self
            .members_once(|configuration, cluster| {
                configuration.contains(id) && cluster.members.contains_key(&id)
            })
            .await;
        Ok(pb::MemberAddResponse {
            header: Some(self.0.header(0)),
            member: Some(self.member(id, &record, true)),
            members,
        })
    }

    async fn remove(&self, id: u64, context: &Context) -> Result<pb::MemberRemoveResponse, Status> {
        self.change(context, AdminRequest::Remove(id)).await?;
        let mut members = self
            .members_once(|configuration, _| !configuration.contains(id))
            .await;
        // A member that has removed itself may never apply that change.
        members.retain(|member| member.id != id);
        Ok(pb::MemberRemoveResponse {
            header: Some(self.0.header(0)),
            members,
        })
    }

    async fn promote(&self, id: u64, context: &Context) -> Result<pb::MemberPromoteResponse, Status> {
        self.change(context, AdminRequest::Promote(id)).await?;
        let members = self
            .members_once(|configuration, _| configuration.voters.contains(&id))
            .await;
        Ok(pb::MemberPromoteResponse {
            header: Some(self.0.header(0)),
            members,
        })
    }

    async fn update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<pb::MemberUpdateResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let request = request.into_inner();
        let subject = Subject::Member(request.id, "");
        let permitted = self.0.require_admin(&context, subject).await;
        permitted.map_err(|status| Outcome::NotApplied.mark(status))?;
        let peer_addresses = addresses(&request.peer_ur_ls)?;
        self.0.move_member(&context, request.id, peer_addresses).await?;
        Ok(pb::MemberUpdateResponse {
            header: Some(self.0.header(0)),
            members: self.members(),
        })
    }
}

/// Converts peer URLs to addresses. There must be at least one URL, and each must be `http://host:port` or
/// `https://host:port`. The scheme is ignored: the members' own options decide whether peer connections use TLS.
fn addresses(urls: &[String]) -> Result<Vec<String>, Status> {
    let address = |url: &String| {
        let url = url.trim();
        let bare = url
            .strip_prefix("http://")
            .or_else(|| url.strip_prefix("https://"))?;
        let address: Address = bare.parse().ok()?;
        (address.port != 0).then(|| address.to_string())
    };
    let mut addresses: Vec<String> = urls
        .iter()
        .map(address)
        .collect::<Option<_>>()
        .filter(|addresses: &Vec<String>| !addresses.is_empty())
        .ok_or_else(|| {
            Outcome::NotApplied.mark(Status::invalid_argument(
                "etcdserver: given member URLs are invalid",
            ))
        })?;
    // Sorted, as in etcd.
    addresses.sort();
    Ok(addresses)
}

// The gRPC methods.
impl ClusterService {
    pub(crate) async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        self.0
            .counted(rpc!("Cluster/MemberList"), self.list(request))
            .await
    }

    pub(crate) async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.0.counted(rpc!("Cluster/MemberAdd"), self.add(request)).await
    }

    pub(crate) async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let id = request.into_inner().id;
        self.0
            .counted(rpc!("Cluster/MemberRemove"), self.remove(id, &context))
            .await
    }

    pub(crate) async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.0
            .counted(rpc!("Cluster/MemberUpdate"), self.update(request))
            .await
    }

    pub(crate) async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let id = request.into_inner().id;
        self.0
            .counted(rpc!("Cluster/MemberPromote"), self.promote(id, &context))
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls() {
        let check = |urls: &[&str], expected: Option<&[&str]>| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            let got = addresses(&urls).ok();
            let expected =
                expected.map(|list| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>());
            assert_eq!(got, expected, "{urls:?}");
        };
        check(&["http://b:2", "http://a:1"], Some(&["a:1", "b:2"]));
        check(&["http://[::1]:2380"], Some(&["[::1]:2380"]));
        for bad in [
            &[][..],
            &["a:1"],
            &["http://a"],
            &["http://a:1/path"],
            &["http://a:0"],
            &["ftp://a:1"],
            &["http://a:1", "nonsense"],
        ] {
            check(bad, None);
        }
    }
}
