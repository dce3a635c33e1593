//! The identity of a member that an administrator has added, which a peer tells it.

use kvorum_node::peers::Hello;
use kvorum_options::MemberOptions;

use super::join_failures::JoinFailures;
use crate::directory::identity::Identity;
use crate::directory::{incarnation, others};
use crate::ending::StartError;
use crate::peers::dial::{Calls, await_names};

/// Joins a cluster to which an administrator has added this member with `member add`. Gets the member's ID from a peer.
pub(super) fn join(
    options: &MemberOptions,
    calls: &Calls,
    runtime: &tokio::runtime::Handle,
) -> Result<Identity, StartError> {
    let peers = others(options);
    if peers.is_empty() {
        return Err(StartError::Refused(
            "no peer is listed in --initial-cluster".to_owned(),
        ));
    }
    let own: Vec<String> = options.peer_addresses().iter().map(ToString::to_string).collect();
    runtime.block_on(await_names(&peers));

    let mut failures = JoinFailures::default();
    for address in peers {
        let hello = Hello::of_joiner(&options.name, own.clone());
        match runtime.block_on(calls.ask(&address, hello)) {
            Ok(hello) => {
                return Ok(Identity {
                    member: hello.to,
                    name: options.name.clone(),
                    token: options.cluster_token.clone(),
                    token_hash: hello.token_hash,
                    cluster_uuid: hello.cluster_uuid,
                    incarnation: incarnation()?,
                    initial_members: Vec::new(),
                    started: false,
                });
            }
            Err(_) if runtime.block_on(calls.is_etcd_at(&address)) => {
                return Err(StartError::Refused(format!(
                    "{address} runs etcd, and kvorum cannot be a member of an etcd cluster; remove this member with \
                     `etcdctl member remove`, stop all members, and start them as kvorum on their data directories"
                )));
            }
            Err(status) => {
                failures.note(&address, &status);
            }
        }
    }
    Err(StartError::Refused(failures.to_string()))
}
