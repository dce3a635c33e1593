//! Tracks peer addresses. They come from the options at startup, and later also from the replicated member list.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_datadir::identity::{Identity, configured_member_id};
use kvorum_datadir::{Directory, StartError, others};
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;
use kvorum_replica::peers::Backoff;

use crate::ending::End;
use crate::member::shutdown::Ending;
use crate::peers::PeerNet;
use crate::peers::rebuild::Rebuilder;
use crate::threads::replica::OnCluster;

/// Returns a callback that updates peer addresses and the stored cluster UUID when the replicated member list changes.
pub(crate) fn cluster_watcher(
    options: MemberOptions,
    directory: Directory,
    net: PeerNet,
    rebuilder: &Rebuilder,
    ending: Ending,
) -> OnCluster {
    if directory.identity.initial_members.is_empty() || rebuilder.is_damaged() {
        let greeting = greet(net.clone(), others(&options), rebuilder.clone());
        net.shared.runtime.spawn(greeting);
    }
    let directory = Mutex::new(directory);
    let is_unsaved = AtomicBool::new(false);
    Box::new(move |cluster| {
        let mut directory = directory.lock().expect("no panic while held");
        if let Some(uuid) = net.learn(cluster) {
            directory.identity.cluster_uuid = uuid;
            is_unsaved.store(true, Ordering::Relaxed);
        }
        if is_unsaved.load(Ordering::Relaxed) {
            // Storing the UUID blocks the replica for an fsync, but happens only once. Meanwhile, `block_in_place`
            // keeps the peer connections running on another thread.
            match tokio::task::block_in_place(|| directory.store_identity()) {
                Ok(()) => is_unsaved.store(false, Ordering::Relaxed),
                // The log has the UUID too, so this can wait for the next change of the cluster.
                Err(StartError::NoSpace { .. }) => {}
                Err(error) => ending.report(End::Fatal(error.to_string())),
            }
        }
    })
}

/// The configured peer addresses of the initial members, by member ID. Includes this member.
pub(crate) fn initial_members(options: &MemberOptions, identity: &Identity) -> BTreeMap<u64, Vec<String>> {
    let initial_members = options.initial_members().into_iter().map(|initial_member| {
        let id = configured_member_id(options, &identity.token, &initial_member.name);
        (id, options.initial_member_addresses(&initial_member))
    });
    initial_members
        .filter(|(id, _)| identity.initial_members.contains(id))
        .collect()
}

/// Warns if the options list several initial members, but the directory is that of a cluster of one. Such a member serves if it
/// has served before, or if the others are silent or empty, so nothing else shows that it has no replicas.
pub(crate) fn warn_if_apart(options: &MemberOptions, identity: &Identity, configuration: &Configuration) {
    let is_alone = identity.initial_members == [identity.member] && configuration.members().len() == 1;
    if is_alone && options.start.initial_cluster.len() > 1 {
        tracing::warn!(
            "--initial-cluster lists other members, but this data directory is a cluster of one, and its writes reach \
             none of them; restore each member with --initial-cluster, or add them to this one with `kvorum member add`"
        );
    }
}

/// Sends Hellos to `addresses` until this member has found its place in the cluster. Each Hello carries this member's
/// real address, so that the peers can connect even if `member add` was given a wrong address.
///
/// A member whose store did not open has lost the addresses of its peers, and greets until the store is rebuilt.
async fn greet(net: PeerNet, addresses: Vec<String>, rebuilder: Rebuilder) {
    let (mut backoff, mut refusals) = (Backoff::default(), BTreeMap::new());
    while (net.must_greet() || rebuilder.is_damaged()) && !addresses.is_empty() {
        for address in &addresses {
            let hello = net.hello(0);
            let own = hello.member;
            match net.shared.calls.ask(address, hello).await {
                Ok(hello) if hello.member == own => {}
                Ok(mut hello) => {
                    if !hello.addresses.contains(address) {
                        hello.addresses.push(address.clone());
                    }
                    net.meet(&hello);
                }
                Err(status) => {
                    let why = status.message().to_owned();
                    if refusals.get(address) != Some(&why) {
                        tracing::warn!(address, "cannot reach the cluster at this address: {why}");
                        refusals.insert(address, why);
                    }
                }
            }
        }
        tokio::time::sleep(Duration::from_micros(backoff.pause())).await;
    }
}
