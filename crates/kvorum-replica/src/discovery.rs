//! A cluster that looks after itself. All members know the same ordered list of names; a name's position is its *ordinal*. A
//! cluster of size N wants the first N.
//!
//! A starting member asks the others for their [`PeerReport`] again and again, and calls [`next`] with the answers, which may be late
//! or missing. The leader adds and removes members (`size`).
//!
//! **One cluster.** Only ordinal 0 founds, as a cluster of one, and the others join it. It needs an answer from every wanted member
//! that it has no data, and a reason to believe that no data was lost: an operator's permission, or the memory of all members.
//! The caller must follow these rules:
//!
//! - It remembers durably that it has data before it starts the replica, if it can remember.
//! - A permission ends within seconds, and when the member gets data.
//! - It serves no client before [`is_formed`].
//! - It remembers durably that it was removed, and that it has met another cluster ([`PeerReport::has_met_other`]).
//! - It looks at its disk again before it acts on an answer, because a disk may be mounted late.
//! - It sets obsolete data aside only after the cluster of that data has admitted it again, and deletes none that
//!   [may be the only copy](Content::may_be_only_copy).

mod content;
mod size;

pub use self::content::{Content, Evidence, Owner};
pub use self::size::{Size, Wanted, is_formed};
use crate::status::ReplicaStatus;

/// What a member has on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// No data.
    #[default]
    Nothing,
    /// No data, but it remembers that it was in a cluster.
    Memory,
    /// The data of a member that the cluster with this UUID has removed, or whose log is damaged beyond repair.
    Obsolete(u128),
    /// The data of a member of the cluster with this UUID, which is 0 until the first leader has chosen it.
    Data(u128),
    /// Data with another cluster token.
    Foreign,
}

/// What a member tells the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerReport {
    /// The cluster token in its settings.
    pub token: String,
    /// The names that it wants: by the cluster's size if it knows that, else by its settings.
    pub wanted: Vec<String>,
    /// What it has on its disk.
    pub holding: DiskState,
    /// Whether it is in contact with a leader, or leads.
    pub has_leader: bool,
    /// The term in which it leads, or 0.
    pub leads_in: u64,
    /// Whether it would remember a cluster after the loss of its data directory.
    pub can_remember: bool,
    /// Whether an operator has just permitted the founding.
    pub is_permitted: bool,
    /// Whether its cluster has removed the member that asks.
    pub has_removed_caller: bool,
    /// Whether it has a snapshot to found the cluster with.
    pub has_snapshot: bool,
    /// Whether it has waited for [`Obstacle::OtherCluster`] since it last ran. That cluster may have succeeded its own, so a pause
    /// of that cluster must not bring its own back. Only the member itself needs this.
    pub has_met_other: bool,
    /// How far its data has come. `None` if it has none, or has not read it yet.
    pub content: Option<Content>,
    /// The voters of its latest configuration, each with its ordinal if that is known. Empty unless it runs.
    pub voters: Vec<Option<usize>>,
    /// The UUID of the cluster from which its own was restored, or 0. It does not wait for that one.
    pub replaces: u128,
    /// Whether it waits with data that was set aside.
    pub has_set_aside: bool,
}

impl PeerReport {
    /// What a running member tells the member `caller`. `uuid` is the one in its identity: a member that has just joined has applied
    /// nothing yet.
    pub fn of(status: &ReplicaStatus, wanted: &Wanted, token: &str, uuid: u128, caller: u64) -> PeerReport {
        let leads = status.connected && status.leader == status.id;
        let ordinal = |id| wanted.ordinal(&status.cluster.members.get(id)?.name);
        PeerReport {
            token: token.to_owned(),
            wanted: wanted.now(&status.cluster).to_vec(),
            holding: DiskState::Data(if uuid == 0 { status.cluster.uuid } else { uuid }),
            has_leader: status.connected,
            leads_in: if leads { status.term } else { 0 },
            // While a configuration is joint, the cluster may still need the vote of a removed member.
            has_removed_caller: status.cluster.removed.contains(&caller)
                && !status.configuration.contains(caller),
            replaces: wanted.replaces,
            content: Some(Content::of(status)),
            voters: status.configuration.voters.iter().map(ordinal).collect(),
            ..PeerReport::default()
        }
    }

    /// Whether a new cluster could begin with its data, as far as is known.
    pub fn is_candidate(&self) -> bool {
        matches!(self.holding, DiskState::Data(_) | DiskState::Obsolete(_))
            && self.content.is_none_or(|content| content.has_state)
    }
}

/// The voters that answer without their data, if the others are no majority. Only this calls for a new cluster: a silent member
/// may come back, and a leader may be out of reach.
pub fn lost_majority(token: &str, answers: &[Option<PeerReport>]) -> Option<Vec<usize>> {
    let members = answers.iter().flatten().filter(|peer| peer.token == token);
    if members.clone().any(|peer| peer.has_leader) {
        return None;
    }
    let newest = members
        .filter(|peer| peer.is_candidate() && !peer.voters.is_empty())
        .max_by_key(|peer| {
            peer.content
                .map(|content| (content.last.term, content.last.index))
        })?;
    let is_lost = |ordinal: &usize| {
        let answer = answers.get(*ordinal).and_then(Option::as_ref);
        answer.is_some_and(|peer| {
            matches!(
                peer.holding,
                DiskState::Nothing | DiskState::Memory | DiskState::Obsolete(_)
            )
        })
    };
    let mut lost: Vec<usize> = newest.voters.iter().flatten().copied().filter(is_lost).collect();
    lost.sort_unstable();
    (2 * lost.len() >= newest.voters.len()).then_some(lost)
}

/// What a starting member does next. Numbers are ordinals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Create a cluster of one.
    Found,
    /// Ask this leader for admission to the cluster with this UUID.
    Join(usize, u128),
    /// Start with its data.
    Return,
    /// Take its data as obsolete.
    Retire,
    /// Ask again later.
    Wait(Obstacle),
}

/// Why a member waits. Numbers are ordinals, unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This member, which may be the own one, has data with another cluster token.
    ForeignData(usize),
    /// This member is in a working cluster, and the own data is of another one.
    OtherCluster(usize),
    /// The same, while no member of that cluster answers.
    MetOtherCluster,
    /// This member has a snapshot, and ordinal 0 has none.
    SnapshotElsewhere(usize),
    /// These two members lead different clusters.
    TwoClusters(usize, usize),
    /// The cluster has this size, and so does not want this member.
    NotWanted(usize),
    /// No member has a leader. These have data; others may belong to the cluster without having received its state.
    NoLeader(Vec<usize>),
    /// These members do not answer.
    Silent(Vec<usize>),
    /// This member has another token, size or list of names.
    OtherSettings(usize),
    /// This member has obsolete data, and its cluster cannot be found.
    ObsoleteData(usize),
    /// A cluster existed, and no member has its data.
    AllLost,
    /// Nobody can tell whether a cluster existed.
    NoPermission,
    /// Ordinal 0 is about to found the cluster.
    Founder,
    /// This member has a leader, which does not answer the one that asks.
    LeaderUnreachable(usize),
}

/// The next step of the member `own`. `answers` has an element for each ordinal that was asked, and the member's own standing.
///
/// # Panics
/// If `answers` lacks the own standing.
pub fn next(own: usize, answers: &[Option<PeerReport>]) -> Step {
    let standing = answers[own].as_ref().expect("a member knows its own standing");
    let all = answers.iter().enumerate();
    let peers: Vec<(usize, &PeerReport)> = all
        .filter_map(|(ordinal, answer)| Some((ordinal, answer.as_ref()?)))
        .filter(|(ordinal, peer)| *ordinal != own && peer.token == standing.token)
        .collect();
    match standing.holding {
        DiskState::Foreign => Step::Wait(Obstacle::ForeignData(own)),
        DiskState::Data(uuid) => with_data(uuid, standing, &peers),
        _ => join(own, standing, &peers)
            .or_else(|| obstacle_to_founding(own, standing, answers).map(Step::Wait))
            .unwrap_or(Step::Found),
    }
}

/// A member with data starts without any answer, because all members may be starting.
fn with_data(uuid: u128, standing: &PeerReport, peers: &[(usize, &PeerReport)]) -> Step {
    if uuid == 0 {
        return Step::Return;
    }
    let own_cluster = peers
        .iter()
        .filter(|(_, peer)| peer.holding == DiskState::Data(uuid));
    if own_cluster.clone().any(|(_, peer)| peer.has_removed_caller) {
        return Step::Retire;
    }
    let is_other = |peer: &PeerReport| matches!(peer.holding, DiskState::Data(other) if ![uuid, 0, standing.replaces].contains(&other));
    match peers.iter().find(|(_, peer)| peer.has_leader && is_other(peer)) {
        _ if own_cluster.clone().any(|(_, peer)| peer.has_leader) => Step::Return,
        Some((other, _)) => Step::Wait(Obstacle::OtherCluster(*other)),
        None if standing.has_met_other => Step::Wait(Obstacle::MetOtherCluster),
        None => Step::Return,
    }
}

/// The step of a member without usable data, if another member has some.
fn join(own: usize, standing: &PeerReport, peers: &[(usize, &PeerReport)]) -> Option<Step> {
    let with_data = peers.iter().filter_map(|(ordinal, peer)| match peer.holding {
        DiskState::Data(uuid) => Some((*ordinal, uuid, *peer)),
        _ => None,
    });
    let mut leaders = with_data
        .clone()
        .filter(|(_, uuid, peer)| peer.leads_in != 0 && *uuid != 0);
    let Some((ordinal, uuid, leader)) = leaders.clone().max_by_key(|(_, _, peer)| peer.leads_in) else {
        // A member without its state still proves that a cluster exists.
        with_data.clone().next()?;
        let follower = with_data
            .clone()
            .find(|(_, _, peer)| peer.has_leader && peer.leads_in == 0);
        let holders = with_data.filter(|(_, _, peer)| peer.is_candidate());
        return Some(Step::Wait(match follower {
            Some((ordinal, ..)) => Obstacle::LeaderUnreachable(ordinal),
            None => Obstacle::NoLeader(holders.map(|(ordinal, ..)| ordinal).collect()),
        }));
    };
    let obstacle = if let Some((other, ..)) = leaders.find(|(_, other, _)| *other != uuid) {
        Obstacle::TwoClusters(ordinal, other)
    } else if matches!(standing.holding, DiskState::Obsolete(former) if former != uuid) {
        Obstacle::OtherCluster(ordinal)
    } else if own >= leader.wanted.len() {
        Obstacle::NotWanted(leader.wanted.len())
    } else {
        return Some(Step::Join(ordinal, uuid));
    };
    Some(Step::Wait(obstacle))
}

fn obstacle_to_founding(
    own: usize,
    standing: &PeerReport,
    answers: &[Option<PeerReport>],
) -> Option<Obstacle> {
    let size = standing.wanted.len();
    let answer = |ordinal: usize| answers.get(ordinal).and_then(Option::as_ref);
    let silent = |end: usize| {
        let silent: Vec<usize> = (0..end).filter(|ordinal| answer(*ordinal).is_none()).collect();
        (!silent.is_empty()).then_some(Obstacle::Silent(silent))
    };
    if own >= size {
        return Some(match standing.holding {
            DiskState::Obsolete(_) => Obstacle::ObsoleteData(own),
            _ => Obstacle::NotWanted(size),
        });
    }
    let wanted = (0..size).filter_map(|ordinal| Some((ordinal, answer(ordinal)?)));
    let of_wanted = wanted.clone().find_map(|(ordinal, peer)| match peer.holding {
        _ if peer.token != standing.token || peer.wanted != standing.wanted => {
            Some(Obstacle::OtherSettings(ordinal))
        }
        DiskState::Foreign => Some(Obstacle::ForeignData(ordinal)),
        DiskState::Obsolete(_) => Some(Obstacle::ObsoleteData(ordinal)),
        _ if peer.has_snapshot && answer(0).is_some_and(|first| !first.has_snapshot) => {
            Some(Obstacle::SnapshotElsewhere(ordinal))
        }
        _ => None,
    });
    if let Some(obstacle) = of_wanted.or_else(|| silent(size)) {
        return Some(obstacle);
    }
    if !wanted.clone().any(|(_, peer)| peer.is_permitted) {
        let mut all = answers.iter().flatten();
        if all.any(|peer| matches!(peer.holding, DiskState::Memory | DiskState::Obsolete(_))) {
            return Some(Obstacle::AllLost);
        }
        if !wanted.clone().all(|(_, peer)| peer.can_remember) {
            return Some(Obstacle::NoPermission);
        }
        // The cluster may have grown beyond the size in the settings.
        if let Some(obstacle) = silent(answers.len()) {
            return Some(obstacle);
        }
    }
    (own != 0).then_some(Obstacle::Founder)
}

#[cfg(test)]
mod tests {
    use super::DiskState::{Data, Foreign, Memory, Nothing, Obsolete};
    use super::Obstacle::*;
    use super::*;

    fn with(holding: DiskState) -> PeerReport {
        PeerReport {
            wanted: ["a", "b", "c"].map(str::to_owned).into(),
            holding,
            can_remember: true,
            ..PeerReport::default()
        }
    }

    fn leading(uuid: u128, leads_in: u64) -> PeerReport {
        PeerReport {
            has_leader: true,
            leads_in,
            ..with(Data(uuid))
        }
    }

    fn step<const N: usize>(own: usize, answers: [PeerReport; N]) -> Step {
        next(own, &answers.map(Some))
    }

    #[test]
    fn only_ordinal_0_founds_and_only_if_nothing_speaks_against_it() {
        let empty = || with(Nothing);
        let changed = |change: fn(&mut PeerReport)| {
            let mut standing = empty();
            change(&mut standing);
            standing
        };
        assert_eq!(step(0, [empty(), empty(), empty()]), Step::Found);
        assert_eq!(step(1, [empty(), empty(), empty()]), Step::Wait(Founder));
        for (third, obstacle) in [
            (with(Memory), AllLost),
            (with(Foreign), ForeignData(2)),
            (with(Obsolete(7)), ObsoleteData(2)),
            (with(Data(7)), NoLeader(vec![2])),
            (changed(|third| third.can_remember = false), NoPermission),
            (changed(|third| third.has_snapshot = true), SnapshotElsewhere(2)),
            (changed(|third| third.wanted.reverse()), OtherSettings(2)),
            (changed(|third| third.token.push('x')), OtherSettings(2)),
        ] {
            assert_eq!(step(0, [empty(), empty(), third]), Step::Wait(obstacle));
        }
        let permitted = || changed(|peer| peer.is_permitted = true);
        assert_eq!(step(0, [with(Memory), permitted(), empty()]), Step::Found);
        let one_silent = [Some(permitted()), None, Some(empty())];
        assert_eq!(next(0, &one_silent), Step::Wait(Silent(vec![1])));
        let spare_silent = |first| next(0, &[Some(first), Some(empty()), Some(empty()), None]);
        assert_eq!(spare_silent(empty()), Step::Wait(Silent(vec![3])));
        assert_eq!(spare_silent(permitted()), Step::Found);
    }

    #[test]
    fn a_member_without_usable_data_joins_the_newest_leader_of_its_own_cluster() {
        let leaders = |own| step(0, [with(own), leading(7, 2), leading(7, 3)]);
        assert_eq!(leaders(Memory), Step::Join(2, 7));
        assert_eq!(leaders(Obsolete(7)), Step::Join(2, 7));
        assert_eq!(leaders(Obsolete(8)), Step::Wait(OtherCluster(2)));
        assert_eq!(leaders(Foreign), Step::Wait(ForeignData(0)));
        let two = [with(Nothing), leading(8, 2), leading(7, 3)];
        assert_eq!(step(0, two), Step::Wait(TwoClusters(2, 1)));
        let spare = [leading(7, 2), with(Data(7)), with(Data(7)), with(Nothing)];
        assert_eq!(step(3, spare), Step::Wait(NotWanted(3)));
    }

    #[test]
    fn a_member_with_data_returns_unless_it_is_removed_or_another_cluster_runs() {
        let own = || with(Data(7));
        let removing = |uuid| PeerReport {
            has_removed_caller: true,
            ..with(Data(uuid))
        };
        assert_eq!(next(0, &[Some(own()), None, None]), Step::Return);
        assert_eq!(step(0, [own(), removing(7)]), Step::Retire);
        assert_eq!(step(0, [own(), removing(8)]), Step::Return);
        assert_eq!(step(0, [own(), leading(8, 2)]), Step::Wait(OtherCluster(1)));
        assert_eq!(step(0, [own(), leading(8, 2), leading(7, 2)]), Step::Return);
        let warned = || PeerReport {
            has_met_other: true,
            ..own()
        };
        assert_eq!(step(0, [warned(), own()]), Step::Wait(MetOtherCluster));
        assert_eq!(step(0, [warned(), leading(7, 2)]), Step::Return);
    }
}
