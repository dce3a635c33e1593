//! The one decision of a start, without IO: where the member gets its data, or why it waits.
//!
//! - What is on the disk outranks the options. Options that bootstrap, copy or join count only for a directory without data.
//! - An empty member never bootstraps against evidence of a cluster, unless an operator forces it or names the initial data.
//! - Initial members bootstrap only after all of them have answered, unless an operator permits it: a silent one may have the data.
//! - A restored cluster of one does not begin to serve beside a listed member that has other data.
//! - An empty member joins a cluster that expects it. A member with data gives it up only for its own cluster.
//!
//! [`choose`] asks for the evidence that it lacks, so a start sends only the questions whose answers matter.

#![allow(
    missing_docs,
    reason = "many variants and fields are described by their names"
)]

mod evidence;
mod on_disk;
#[cfg(test)]
mod tests;

pub use self::evidence::{
    Answer, Backup, Caller, Denial, Evidence, InboundPeer, Invitation, Peer, Primary, Wish,
};
pub use self::on_disk::{Files, OnDisk, Plan};
use crate::discovery::{self, PeerReport};

/// Where the data comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The member's own directory.
    Own,
    /// A snapshot of the etcd that this cluster is to copy. A standby of kvorum is founded empty, and filled through its log.
    Standby,
    /// A cluster to which an administrator has added the member.
    Announced(Invitation),
    /// A cluster that the member asks for admission, through `--join-through` or through a caller.
    Admission(Option<Caller>),
    /// The cluster with this UUID, whose leader has this ordinal in `--discover`.
    Discovered { leader: usize, uuid: u128 },
    /// The initial backup or snapshot, or nowhere: it is an initial member of a new cluster.
    Initial,
}

/// Why a member waits. An obstacle may go away without a restart of the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The answer of this peer shows that a cluster exists, or has existed.
    Peer(Peer),
    /// This member, or the one with this ordinal, has data that was set aside.
    SetAside(Option<usize>),
    /// The backup location belongs to the cluster with this UUID.
    Backup(u128),
    /// The backup location cannot be read, so it may belong to a cluster.
    UnreadBackup,
    /// A peer that may know of a cluster has given no final answer yet.
    Grace,
    /// These initial members do not answer, and may have the data of a cluster.
    Missing(Vec<String>),
    /// This member was restored as a cluster of one, and these listed members have the data of other clusters.
    Apart(Vec<String>),
    NotExpected,
    /// The cluster of this caller has refused to admit the member, for this reason.
    NotAdmitted(Caller, String),
    /// The first member of a standby keeps its flags when it loses its disk, and would found a second one.
    StandbyExists(Caller),
    /// The recovered cluster with this UUID does not admit the member yet.
    Successor(u128),
    DamagedLog,
    /// See [`Evidence::objection`].
    Objection(String),
    Discovery(discovery::Obstacle),
}

/// Why a member does not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// See [`OnDisk::Barred`].
    Barred,
    NoWish,
    StandbyOfSeveral,
    /// Its members could not meet while the client port waits for the first copy.
    StandbyWithOnePort,
    StandbyWithStoreElsewhere,
}

/// Evidence that the choice lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    Peers,
    Backup,
    /// Listen for calls of a running cluster.
    Callers,
    Source,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Take over the files of etcd, or continue with that.
    Adopt,
    /// Lock the directory, and read it.
    Lock,
    Ask(Question),
    /// Ask the initial members for their names, which complete the options.
    LearnNames,
    /// Remove the files of a directory that is [unused](OnDisk::Unused).
    Discard,
    /// Note that the cluster has removed this member.
    Retire,
    Take(Origin),
    Wait(Obstacle),
    Refuse(Refusal),
}

/// The next step of a starting member.
pub fn choose(evidence: &Evidence) -> Step {
    let joins_through = evidence.wish == Wish::JoinThrough && evidence.successor.is_none();
    let has_data = evidence.on_disk.cluster().is_some();
    let asks_peers = evidence.wish == Wish::Join || evidence.may_wait && (has_data || !joins_through);
    let peers = evidence.peers.as_deref().unwrap_or_default();
    match (evidence.on_disk, evidence.wish) {
        (OnDisk::Etcd, _) => Step::Adopt,
        (OnDisk::Unlocked, _) => Step::Lock,
        _ if evidence.lacks_names => Step::LearnNames,
        (OnDisk::Outdated, _) => Step::Discard,
        (_, Wish::Discover(own)) => discover(evidence, own),
        _ if asks_peers && evidence.peers.is_none() => Step::Ask(Question::Peers),
        (OnDisk::Member(_), _) if evidence.begins_restored_alone() => begin_restored(peers),
        (OnDisk::Member(uuid), _) => replacement(uuid, peers).unwrap_or(Step::Take(Origin::Own)),
        (OnDisk::Damaged(uuid), _) => replacement(uuid, peers).unwrap_or(Step::Wait(Obstacle::DamagedLog)),
        (OnDisk::Barred(uuid), _) => replacement(uuid, peers).unwrap_or(Step::Refuse(Refusal::Barred)),
        _ => without_data(evidence, peers),
    }
}

/// The step of a member with data whose own cluster has removed it, and expects a new member in its place.
fn replacement(uuid: u128, peers: &[Peer]) -> Option<Step> {
    peers
        .iter()
        .filter(|peer| peer.answer == Answer::Removed)
        .filter_map(Peer::firm_invitation)
        .find(|invitation| invitation.cluster_uuid == uuid)
        .map(|invitation| Step::Take(Origin::Announced(invitation)))
}

/// The step of a restored cluster of one before its first election. After the same restore on each machine, every member would
/// serve alone. No force helps, because it reaches all waiting members.
fn begin_restored(peers: &[Peer]) -> Step {
    let others = names(peers, Peer::has_other_data);
    match others.is_empty() {
        true => Step::Take(Origin::Own),
        false => Step::Wait(Obstacle::Apart(others)),
    }
}

fn names(peers: &[Peer], is_meant: impl Fn(&Peer) -> bool) -> Vec<String> {
    let meant = peers.iter().filter(|peer| is_meant(peer));
    meant.map(|peer| peer.name.clone()).collect()
}

fn without_data(evidence: &Evidence, peers: &[Peer]) -> Step {
    let mut invitations = peers.iter().filter_map(|peer| match evidence.wish {
        // A cluster of one that has added a voter has no leader until that voter runs.
        Wish::Join => peer.invitation,
        _ => peer.firm_invitation(),
    });
    if let Some(invitation) = invitations.find(|invitation| may_join(evidence, invitation.cluster_uuid)) {
        return Step::Take(Origin::Announced(invitation));
    }
    if let Some(successor) = evidence.successor {
        return Step::Wait(Obstacle::Successor(successor));
    }
    match (evidence.on_disk, evidence.wish) {
        (_, Wish::Join) if outwaits_election(evidence, peers) => Step::Wait(Obstacle::Grace),
        // An interrupted join is repeated, because the cluster may have given up the first attempt.
        (_, Wish::Join) => Step::Wait(Obstacle::NotExpected),
        (_, Wish::JoinThrough) => Step::Take(Origin::Admission(None)),
        (OnDisk::Unused, _) => bootstrap(evidence, peers),
        (_, Wish::Standby) => begin_standby(evidence, peers),
        (OnDisk::Identity, _) => Step::Take(Origin::Own),
        (_, Wish::None) if peers.is_empty() => Step::Refuse(Refusal::NoWish),
        (_, Wish::None) => Step::Wait(Obstacle::NotExpected),
        _ => match evidence.inbound_peer.clone() {
            InboundPeer::Unknown if evidence.listens_before_founding => Step::Ask(Question::Callers),
            InboundPeer::Member(caller) => Step::Take(Origin::Admission(Some(caller))),
            InboundPeer::Refusing(caller, why) => Step::Wait(Obstacle::NotAdmitted(caller, why)),
            InboundPeer::Unknown | InboundPeer::Nobody => bootstrap(evidence, peers),
        },
    }
}

/// Whether a joiner that would exit asks again. etcd joins without a leader, so an election at the wrong moment must not end the start.
fn outwaits_election(evidence: &Evidence, peers: &[Peer]) -> bool {
    let any_denies = |denial| peers.iter().any(|peer| peer.denial == Some(denial));
    let is_undecided = any_denies(Denial::UntilConfirmed) && !any_denies(Denial::Final);
    is_undecided && !evidence.may_wait && !evidence.is_grace_over
}

fn may_join(evidence: &Evidence, uuid: u128) -> bool {
    evidence.successor.is_none_or(|successor| successor == uuid)
}

fn begin_standby(evidence: &Evidence, peers: &[Peer]) -> Step {
    let is_alone = !evidence.has_other_initial_members;
    match (&evidence.inbound_peer, evidence.source) {
        (InboundPeer::Unknown, _) if is_alone || evidence.listens_before_founding => {
            Step::Ask(Question::Callers)
        }
        (InboundPeer::Member(caller) | InboundPeer::Refusing(caller, _), _) => {
            Step::Wait(Obstacle::StandbyExists(caller.clone()))
        }
        (_, None) => match objector(peers).filter(|_| !evidence.is_forced) {
            // The member may be replaced while its source is down.
            Some(peer) => Step::Wait(Obstacle::Peer(peer.clone())),
            None => Step::Ask(Question::Source),
        },
        (_, Some(Primary::Etcd)) if !is_alone => Step::Refuse(Refusal::StandbyOfSeveral),
        (_, Some(Primary::Etcd)) if evidence.has_store_elsewhere => {
            Step::Refuse(Refusal::StandbyWithStoreElsewhere)
        }
        (_, Some(Primary::Etcd)) => Step::Take(Origin::Standby),
        _ if !is_alone && evidence.shares_peer_port => Step::Refuse(Refusal::StandbyWithOnePort),
        _ => bootstrap(evidence, peers),
    }
}

/// The step of an initial member of `--initial-cluster`.
fn bootstrap(evidence: &Evidence, peers: &[Peer]) -> Step {
    let begin = match evidence.on_disk {
        OnDisk::Nothing => Step::Take(Origin::Initial),
        _ => Step::Take(Origin::Own),
    };
    // No force helps against a working cluster that knows this member: the others stay in that cluster.
    let is_final = |peer: &Peer| peer.has_leader && peer.knows_member();
    if let Some(peer) = objector(peers).filter(|peer| !evidence.is_forced || is_final(peer)) {
        return Step::Wait(Obstacle::Peer(peer.clone()));
    }
    if !evidence.may_wait || evidence.is_forced || peers.iter().any(Peer::welcomes) {
        return begin;
    }

    let set_aside = peers.iter().find(|peer| peer.answer == Answer::SetAside);
    let set_aside = set_aside.map(|peer| Obstacle::Peer(peer.clone()));
    if let Some(step) = earlier_data(evidence, set_aside, peers) {
        return step;
    }

    // The first member that begins decides for all, so a member that dies after its answer does not hold up the rest.
    let missing = names(peers, |peer| peer.answer == Answer::Silent);
    if !missing.is_empty() && !evidence.is_permitted && !peers.iter().any(Peer::has_begun) {
        return Step::Wait(Obstacle::Missing(missing));
    }

    // A survivor may be starting, or replaying its log. Only a member that completes a quorum needs to wait for it.
    let answering = peers.len() - missing.len();
    let completes_quorum = 2 * (answering + 1) > peers.len() + 1;
    let may_object = |peer: &Peer| matches!(peer.answer, Answer::Silent | Answer::Accepts(1..));
    if completes_quorum && !evidence.is_grace_over && peers.iter().any(may_object) {
        return Step::Wait(Obstacle::Grace);
    }
    begin
}

/// A peer whose answer shows that this member must not run as an initial member. One with a leader comes first.
pub fn objector(peers: &[Peer]) -> Option<&Peer> {
    let is_welcome = peers.iter().any(Peer::welcomes);
    let has_cluster = |peer: &Peer| matches!(peer.answer, Answer::OtherCluster | Answer::HasData);
    peers
        .iter()
        .filter(|peer| peer.knows_member() || has_cluster(peer) && !is_welcome)
        .min_by_key(|peer| (!peer.knows_member(), !peer.has_leader))
}

/// The step that precedes or prevents a bootstrap because of data that was set aside, here or `elsewhere`, or because of a backup.
fn earlier_data(evidence: &Evidence, elsewhere: Option<Obstacle>, peers: &[Peer]) -> Option<Step> {
    // A standby serves nothing before it has the data of its primary.
    if evidence.is_standby {
        return None;
    }
    let here = evidence.has_set_aside.then_some(Obstacle::SetAside(None));
    match (here.or(elsewhere), evidence.backup) {
        (Some(obstacle), _) => Some(Step::Wait(obstacle)),
        (None, Backup::Unknown) => Some(Step::Ask(Question::Backup)),
        (None, Backup::Of(uuid)) if peers.iter().all(|peer| peer.answer != Answer::Accepts(uuid)) => {
            Some(Step::Wait(Obstacle::Backup(uuid)))
        }
        (None, Backup::Busy) => Some(Step::Wait(Obstacle::UnreadBackup)),
        (None, Backup::Unreadable) if matches!(evidence.wish, Wish::Discover(_)) => {
            Some(Step::Wait(Obstacle::UnreadBackup))
        }
        (None, _) => None,
    }
}

/// The step of a member with `--discover`. The peers' standings decide, unless other evidence forbids what they suggest.
fn discover(evidence: &Evidence, own: usize) -> Step {
    use discovery::Obstacle::{AllLost, Founder, NoPermission, OtherCluster};
    use discovery::Step::{Found, Join, Retire, Return, Wait};

    let Some(standings) = &evidence.standings else {
        return Step::Ask(Question::Peers);
    };
    let suggested = discovery::next(own, standings);
    let is_damaged = matches!(evidence.on_disk, OnDisk::Damaged(_));
    let could_found = matches!(suggested, Found | Wait(AllLost | NoPermission | Founder));
    let is_astray = could_found || matches!(suggested, Join(_, uuid) if !may_join(evidence, uuid));
    if let Some(successor) = evidence.successor.filter(|_| is_astray) {
        return Step::Wait(Obstacle::Successor(successor));
    }
    if let Some(objection) = evidence
        .objection
        .as_ref()
        .filter(|_| is_damaged || could_found && own == 0)
    {
        return Step::Wait(Obstacle::Objection(objection.clone()));
    }

    let has_initial_data = standings[0].as_ref().is_some_and(|first| first.has_snapshot);
    if could_found && !evidence.is_forced && !has_initial_data {
        let has_set_aside =
            |standing: &Option<PeerReport>| standing.as_ref().is_some_and(|peer| peer.has_set_aside);
        let elsewhere = standings.iter().position(has_set_aside);
        if let Some(step) = earlier_data(
            evidence,
            elsewhere.map(|ordinal| Obstacle::SetAside(Some(ordinal))),
            &[],
        ) {
            return step;
        }
    }
    match suggested {
        Return if matches!(evidence.on_disk, OnDisk::Barred(_)) => Step::Refuse(Refusal::Barred),
        Return => Step::Take(Origin::Own),
        Found => Step::Take(Origin::Initial),
        Join(leader, uuid) => Step::Take(Origin::Discovered { leader, uuid }),
        Retire => Step::Retire,
        Wait(OtherCluster(_)) if evidence.on_disk == OnDisk::Unused => Step::Discard,
        Wait(obstacle) => Step::Wait(Obstacle::Discovery(obstacle)),
    }
}
