//! What a member that cannot start tells its operator: why, and what to do. No advice deletes data.

use kvorum_datadir::{StartError, aside, refuse_any_content};
use kvorum_model::shell::word;
use kvorum_options::{Key, MemberOptions, Spelling};
use kvorum_replica::start::{Answer, Evidence, Obstacle, Peer, Refusal};

use super::volume::Volume;
use crate::bootstrap::discovery::{self, Discovery};
use crate::bootstrap::initial::ASKING;
use crate::bootstrap::join_failures::each_once;

const RECOVER_OR_FORCE: &str = "start the members that have its data, or restore it with `kvorum recover`; to begin without that \
                                data, see --force in `kvorum cluster bootstrap --help`";

pub(super) fn advice(
    obstacle: &Obstacle,
    evidence: &Evidence,
    volume: &Volume,
    discovery: Option<&Discovery>,
) -> String {
    let options = &volume.options;
    let initial_cluster = options.spelling.flag(Key::InitialCluster);
    let discovery = || discovery.expect("only a member with --discover has such an obstacle");
    match obstacle {
        Obstacle::Peer(peer) => about_peer(peer, options),
        Obstacle::SetAside(None) => {
            let places: Vec<String> = aside::list(volume.dir())
                .iter()
                .map(|place| place.display().to_string())
                .collect();
            format!(
                "a cluster existed, and this member has only data that was set aside, in {}; {RECOVER_OR_FORCE}",
                places.join(", ")
            )
        }
        Obstacle::SetAside(Some(ordinal)) => set_aside_at(&discovery().roster.members[*ordinal].name),
        Obstacle::Backup(uuid) => format!(
            "this member is empty, but {} holds the backup of cluster {uuid:032x}; {RECOVER_OR_FORCE}, or set another backup-to",
            options.backup.to
        ),
        Obstacle::Grace => ASKING.to_owned(),
        Obstacle::Missing(names) => format!(
            "this member is empty, and has no answer from {names}, which may have the data of a cluster; start {names}, or if \
             a cluster existed and its data is lost, run `kvorum recover`; only for a new, empty cluster without {names}, run \
             `kvorum cluster bootstrap`",
            names = names.join(", ")
        ),
        Obstacle::Apart(names) => format!(
            "this member was restored as a cluster of one, but {initial_cluster} also lists {names}, with the data of another \
             cluster, so clients would see separate stores; choose the member whose data you keep, stop the others and move \
             their data aside, restart the chosen one if it waits, and add the others with `kvorum member add`; to serve \
             apart, remove {names} from {initial_cluster}",
            names = names.join(", ")
        ),
        Obstacle::NotExpected => StartError::Refused(refusals(evidence, &options.spelling)).to_string(),
        Obstacle::NotAdmitted(caller, why) => format!(
            "this member lost its data, and the cluster of {} does not admit it: {why}; it joins after `kvorum member replace {}`",
            caller.name,
            word(&options.name)
        ),
        Obstacle::StandbyExists(caller) => format!(
            "cannot begin a new standby: {} is empty, but member {} of a running cluster expects this member; mount its disk, or \
             run `kvorum member replace {}`",
            options.data_dir.display(),
            caller.name,
            word(&options.name)
        ),
        Obstacle::Successor(uuid) => format!(
            "this member joins the recovered cluster {uuid:032x}, which has not admitted it yet; start the other members, or run \
             `kvorum recover` again"
        ),
        Obstacle::DamagedLog => {
            "if the cluster has no quorum, `kvorum recover` restores it in place; stop this member before \
             `kvorum restore` reads its directory"
                .to_owned()
        }
        Obstacle::Objection(why) => why.clone(),
        Obstacle::UnreadBackup => format!(
            "this member is empty, and {} cannot be read, so it may hold a backup; repair the access to it (this member's log has the \
             error), and restart the members if that changes their credentials; if a cluster existed, mount its data again, \
             or restore it with `kvorum recover`; if none existed, see --force in `kvorum cluster bootstrap --help`",
            options.backup.to
        ),
        Obstacle::Discovery(obstacle) => {
            let standings = evidence.standings.as_deref().unwrap_or_default();
            discovery::advice::advice(obstacle, standings, discovery(), volume)
        }
    }
}

fn about_peer(peer: &Peer, options: &MemberOptions) -> String {
    let name = &peer.name;
    let own = word(&options.name);
    let address = options.peer_address();
    let [join, cluster_token, initial_cluster] =
        [Key::Join, Key::ClusterToken, Key::InitialCluster].map(|key| options.spelling.flag(key));
    if peer.invitation.is_some() {
        return match peer.has_leader {
            true => format!(
                "the cluster of {name} expects this member, but does not confirm its address {address}; run `kvorum member update \
                 {own} --peer {address}`, or start this member with {join}"
            ),
            false => format!(
                "the cluster of {name} expects this member, but has no leader; start its other members, or start this one with {join}"
            ),
        };
    }
    match peer.answer {
        Answer::Knows if peer.has_leader => format!(
            "this member lost its data; mount its disk, or run `kvorum member replace {own}`, after which it joins by itself"
        ),
        Answer::Knows | Answer::Removed if !peer.has_leader => format!(
            "this member lost its data, and the cluster of {name} has no leader; mount its disk, or run `kvorum member replace {own}` \
             once the others have a quorum; if the quorum is lost, run `kvorum recover`"
        ),
        Answer::Removed => format!(
            "this member lost its data, or was removed; {name} says: {}",
            peer.refusal
        ),
        // After a recovery, a cluster no longer has the identity that these settings would give it.
        Answer::OtherCluster if !peer.has_leader => format!(
            "this member is empty, and {name} runs another cluster than these settings would bootstrap, which has no leader; if this \
             member belonged to it, {RECOVER_OR_FORCE}"
        ),
        Answer::OtherCluster => format!(
            "{name} runs another cluster than these settings would bootstrap, and says: {}; this member joins that cluster once it is \
             expected; for a new cluster, check {cluster_token} and {initial_cluster}, or run `kvorum cluster bootstrap --force`",
            peer.refusal
        ),
        Answer::SetAside => set_aside_at(name),
        _ => format!(
            "this member is empty, but {name} has the data of a cluster, and does not serve; {RECOVER_OR_FORCE}"
        ),
    }
}

fn set_aside_at(name: &str) -> String {
    format!("a cluster existed, and {name} has data that was set aside; {RECOVER_OR_FORCE}")
}

/// Why no peer has invited this member, with each reason once.
pub(super) fn refusals(evidence: &Evidence, spelling: &Spelling) -> String {
    let reasons = each_once(evidence.peers.iter().flatten().map(|peer| &peer.refusal));
    match reasons.is_empty() {
        true => format!(
            "no peer in {} expects this member",
            spelling.flag(Key::InitialCluster)
        ),
        false => reasons,
    }
}

pub(super) fn refused(volume: &Volume, refusal: Refusal) -> StartError {
    let options = &volume.options;
    let flag = |key| options.spelling.flag(key);
    match refusal {
        Refusal::Barred => volume.unusable(volume.bar().unwrap_or_default()),
        Refusal::NoWish => {
            let why = "it is empty, and this member is not configured to start a cluster (--bootstrap, \
                       SERVICE_RAFT_LEADER=true) or to join one (--join-through, SERVICE_RAFT_JOIN_ADDR)";
            refuse_any_content(options)
                .err()
                .unwrap_or_else(|| StartError::directory(options, why.to_owned()))
        }
        Refusal::StandbyOfSeveral => StartError::Other(format!(
            "a standby of etcd begins with one member; remove {}, and add the others with `kvorum member add`",
            flag(Key::InitialCluster)
        )),
        Refusal::StandbyWithOnePort => StartError::Other(format!(
            "a standby that begins with several members needs a port for peers; give {} another one than {}",
            flag(Key::ListenPeer),
            flag(Key::ListenClient)
        )),
        Refusal::StandbyWithStoreElsewhere => StartError::Other(format!(
            "a standby of etcd begins with its store in {}; remove {}, and move the store after the first start",
            flag(Key::DataDir),
            flag(Key::StoreDir)
        )),
    }
}
