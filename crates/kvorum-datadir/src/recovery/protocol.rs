//! How the members of a cluster agree on its successor. It is a two-phase commit, which the member with the new data, the *host*,
//! coordinates. Nobody sends orders: each member asks its own peers for their [`Standing`], and calls [`next`] with the answers.
//!
//! **One cluster serves.** The successor has the voters of the old cluster, except those that an operator has declared lost. A
//! machine runs one cluster at a time, so no two of them have a quorum at once, whatever a disk forgets.
//!
//! **The old cluster does not come back.** The host decides only after a majority has stopped and agreed. Such a member starts
//! again only if the host's own disk shows that it has withdrawn.
//!
//! The caller must follow these rules:
//!
//! - It stops the replica before any step but [`Step::Run`] and [`Step::Remember`], and then asks again.
//! - It starts the replica only after [`Step::Run`].
//! - It stores a changed [`Record`] durably before it shows it, and uses no answer that is older than its last step.
//! - It drops a proposal before it stores its withdrawal. A proposal also expires, so that none takes effect long after the command.

#![deny(clippy::disallowed_methods)]

#[cfg(test)]
mod model;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::history::History;

/// Identifies a cluster, and the recovery that creates it.
pub type Uuid = u128;

/// The last entry of a log. Within one cluster, the log with the highest position has the most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Voter,
    /// A learner that becomes a voter when it has caught up.
    Newcomer,
    Learner,
}

/// The place of a member in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    pub address: String,
    pub role: Role,
}

/// The members of a cluster, by name.
pub type Seats = BTreeMap<String, Seat>;

/// What an operator has confirmed. It never changes afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub successor: Uuid,
    /// The old cluster, its predecessors, and unfinished recoveries.
    pub replaces: BTreeSet<Uuid>,
    pub host: String,
    /// The host's [`Record::disk`].
    pub(crate) host_disk: u128,
    pub seats: Seats,
    /// The members that have answered the operator. All of them must agree.
    pub participants: BTreeSet<String>,
    /// The newest data that the operator has seen. It is `None` if the operator has chosen to discard later writes.
    pub newest: Option<Position>,
    pub origin: Origin,
}

/// What a successor begins with. The protocol only passes it on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The digest and the revision of the source, by which a repeated command is recognized.
    pub digest: u128,
    pub revision: i64,
    /// The cluster that the members ran before, or 0.
    pub predecessor: Uuid,
    /// A term above those of the old cluster.
    pub term: u64,
    /// The size of a cluster with `discover`.
    pub size: Option<usize>,
    /// The source before its revision was raised. Version 0.6.0 does not record it.
    pub source: Option<History>,
    /// Whether the successor must not take over a backup location, because another cluster may write there.
    #[serde(default)]
    pub leaves_backup: bool,
}

/// What a member remembers durably.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// A random number, once the member has been a host. It tells a host that has withdrawn from one that has lost its disk.
    pub(crate) disk: u128,
    /// The recoveries whose outcome the member waits for. Each one replaces those before it.
    pub agreed: Vec<Recovery>,
    /// The recovery that has created the member's cluster.
    pub decided: Option<Recovery>,
    /// Whether the member has yet to exchange its data for that recovery.
    pub is_switching: bool,
}

/// What a member tells the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub name: String,
    pub address: String,
    /// The cluster of its data. It is `None` if the member is empty, or if its cluster has never had a leader.
    pub cluster: Option<Uuid>,
    pub has_leader: bool,
    pub last: Position,
    pub record: Record,
}

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Go on as usual.
    Run,
    /// Stay stopped until the outcome of this recovery is known.
    Wait(Recovery),
    Agree(Recovery),
    /// Forget a recovery that will never be decided. Only its host knows the reason.
    Withdraw(Uuid, Option<Objection>),
    /// Give up the old cluster. At the host, this is the decision.
    Follow(Recovery),
    /// Set the old data aside. The host also installs the new data.
    Switch(Recovery),
    /// Note how the member's own cluster came about, so that it can tell old members.
    Remember(Recovery),
}

/// Why the named member does not agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Objection {
    /// It has a leader again, or data that the operator has not seen.
    NewerData(String),
    /// It belongs to a cluster or a recovery that the operator has not seen.
    OtherSuccessor(String),
    /// It has not answered in time, or not from its address.
    Absent(String),
}

/// The next step of a member. `proposal` is the recovery that an operator has just asked this member to host.
pub fn next(own: &Standing, peers: &[Standing], proposal: Option<&Recovery>) -> Step {
    let record = &own.record;
    if let Some(decided) = record.decided.as_ref().filter(|_| record.is_switching) {
        return Step::Switch(decided.clone());
    }

    let decisions = peers.iter().filter_map(|peer| peer.record.decided.as_ref());
    for decided in decisions.filter(|decided| !record.has_passed(decided.successor)) {
        if own.cluster == Some(decided.successor) {
            return Step::Remember(decided.clone());
        }
        if record.has_agreed(decided.successor) || own.is_left_behind_by(decided, peers) {
            return Step::Follow(decided.clone());
        }
    }

    for agreed in &record.agreed {
        let outcome = match own.is_host_of(agreed) {
            true => decide(own, peers, agreed, proposal == Some(agreed)),
            false => is_withdrawn(agreed, peers).then_some(Step::Withdraw(agreed.successor, None)),
        };
        if let Some(step) = outcome {
            return step;
        }
    }

    let mut proposals = proposal
        .into_iter()
        .chain(peers.iter().filter_map(Standing::hosted));
    let acceptable = proposals.find(|new| !record.has_agreed(new.successor) && own.objection(new).is_none());
    match (acceptable, record.agreed.last()) {
        (Some(new), _) => Step::Agree(new.clone()),
        (None, Some(agreed)) => Step::Wait(agreed.clone()),
        (None, None) => Step::Run,
    }
}

/// The decision of the host, unless it has to wait for more answers.
fn decide(own: &Standing, peers: &[Standing], recovery: &Recovery, is_proposed: bool) -> Option<Step> {
    let withdraw = |objection| Some(Step::Withdraw(recovery.successor, Some(objection)));
    let mut awaited = None;
    for name in recovery.participants.iter().filter(|name| **name != own.name) {
        let peer = peers.iter().find(|peer| peer.name == *name);
        if peer.is_some_and(|peer| peer.record.has_agreed(recovery.successor)) {
            continue;
        }
        if let Some(objection) = peer.and_then(|peer| peer.objection(recovery)) {
            return withdraw(objection);
        }
        awaited = Some(name);
    }
    if !is_proposed {
        return withdraw(Objection::Absent(awaited.unwrap_or(&own.name).clone()));
    }
    awaited.is_none().then(|| Step::Follow(recovery.clone()))
}

/// A host agrees first, so a recovery that its disk does not mention has been withdrawn.
fn is_withdrawn(recovery: &Recovery, peers: &[Standing]) -> bool {
    let host = peers.iter().find(|peer| peer.is_host_of(recovery));
    host.is_some_and(|host| {
        !host.record.has_agreed(recovery.successor) && !host.record.has_passed(recovery.successor)
    })
}

impl Standing {
    pub(crate) fn is_host_of(&self, recovery: &Recovery) -> bool {
        self.name == recovery.host && self.record.disk == recovery.host_disk
    }

    /// The recovery that this member is about to decide.
    pub fn hosted(&self) -> Option<&Recovery> {
        self.record.agreed.iter().find(|agreed| self.is_host_of(agreed))
    }

    /// The cluster that this member belongs to, even if it has no data of it yet.
    pub fn home(&self) -> Option<Uuid> {
        let decided = self.record.decided.as_ref();
        decided.map(|decided| decided.successor).or(self.cluster)
    }

    /// Every cluster that this member belongs to, or has agreed to.
    pub(crate) fn ties(&self) -> impl Iterator<Item = Uuid> {
        let agreed = self.record.agreed.iter().map(|agreed| agreed.successor);
        self.home().into_iter().chain(agreed)
    }

    /// Its ties, and the clusters that those replace.
    pub fn lineage(&self) -> impl Iterator<Item = Uuid> {
        let recoveries = self.record.agreed.iter().chain(&self.record.decided);
        self.ties()
            .chain(recoveries.flat_map(|recovery| recovery.replaces.iter().copied()))
    }

    pub fn objection(&self, recovery: &Recovery) -> Option<Objection> {
        let name = self.name.clone();
        let is_misplaced_host = name == recovery.host && self.record.disk != 0 && !self.is_host_of(recovery);
        if !self.has_seat_in(recovery) || is_misplaced_host {
            Some(Objection::Absent(name))
        } else if self.hosted().is_some() || self.ties().any(|tie| !recovery.replaces.contains(&tie)) {
            Some(Objection::OtherSuccessor(name))
        } else if recovery
            .newest
            .is_some_and(|newest| self.has_leader || self.last > newest)
        {
            Some(Objection::NewerData(name))
        } else {
            None
        }
    }

    fn has_seat_in(&self, recovery: &Recovery) -> bool {
        recovery
            .seats
            .get(&self.name)
            .is_some_and(|seat| seat.address == self.address)
    }

    /// Whether this member has missed the recovery of its cluster. If its side has a leader, that is a split brain, and only an
    /// operator can choose.
    fn is_left_behind_by(&self, decided: &Recovery, peers: &[Standing]) -> bool {
        let mut side = peers
            .iter()
            .chain([self])
            .filter(|member| member.cluster == self.cluster);
        self.has_seat_in(decided)
            && self
                .ties()
                .next()
                .is_some_and(|tie| decided.replaces.contains(&tie))
            && !side.any(|member| member.has_leader)
    }
}

impl Record {
    pub fn has_agreed(&self, successor: Uuid) -> bool {
        self.agreed.iter().any(|agreed| agreed.successor == successor)
    }

    /// Whether the member has followed this successor, or a later one.
    pub fn has_passed(&self, successor: Uuid) -> bool {
        let decided = self.decided.as_ref();
        decided.is_some_and(|decided| decided.successor == successor || decided.replaces.contains(&successor))
    }

    /// Notes a step of the member `name`. For [`Step::Switch`], call it when the files are in place.
    pub fn note(&mut self, name: &str, step: &Step) {
        match step {
            Step::Run | Step::Wait(_) => {}
            Step::Agree(recovery) => {
                if recovery.host == name {
                    self.disk = recovery.host_disk;
                }
                self.agreed.push(recovery.clone());
            }
            Step::Withdraw(successor, _) => self.agreed.retain(|agreed| agreed.successor != *successor),
            Step::Follow(recovery) | Step::Remember(recovery) => {
                self.decided = Some(recovery.clone());
                self.is_switching = matches!(step, Step::Follow(_));
                let mut agreed = std::mem::take(&mut self.agreed);
                agreed.retain(|agreed| !self.has_passed(agreed.successor));
                self.agreed = agreed;
            }
            Step::Switch(_) => self.is_switching = false,
        }
    }
}

/// Why an operator cannot propose a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This member hosts another recovery.
    UnderWay(String),
    /// This member was declared lost, but it answers.
    NotLost(String),
    /// The answers are no majority without these silent voters.
    NoMajority(Vec<String>),
}

/// Drafts the recovery of a cluster with these `seats`. The first of the `answers` is that of the host. `successor` is random.
pub fn draft(
    successor: Uuid,
    mut seats: Seats,
    answers: &[Standing],
    lost: &[String],
) -> Result<Recovery, Refusal> {
    let host = &answers[0];
    let mut replaces = BTreeSet::new();
    for member in answers {
        if member.hosted().is_some() {
            return Err(Refusal::UnderWay(member.name.clone()));
        }
        if lost.contains(&member.name) {
            return Err(Refusal::NotLost(member.name.clone()));
        }
        replaces.extend(member.lineage());
    }

    let participants: BTreeSet<String> = answers.iter().map(|member| member.name.clone()).collect();
    check_majority(&seats, &participants, lost)?;
    for (name, seat) in &mut seats {
        if *name == host.name {
            seat.role = Role::Voter;
        } else if seat.role == Role::Voter && lost.contains(name) {
            seat.role = Role::Newcomer;
        }
    }
    Ok(Recovery {
        successor,
        replaces,
        host: host.name.clone(),
        host_disk: if host.record.disk == 0 {
            successor
        } else {
            host.record.disk
        },
        seats,
        participants,
        newest: answers.iter().map(|member| member.last).max(),
        origin: Origin::default(),
    })
}

/// Checks that the `participants` are a majority of the voters that are not `lost`.
pub fn check_majority(
    seats: &Seats,
    participants: &BTreeSet<String>,
    lost: &[String],
) -> Result<(), Refusal> {
    let voters = seats
        .iter()
        .filter(|(name, seat)| seat.role == Role::Voter && !lost.contains(name));
    let (present, silent): (Vec<String>, Vec<String>) = voters
        .map(|(name, _)| name.clone())
        .partition(|name| participants.contains(name));
    match silent.is_empty() || present.len() > silent.len() {
        true => Ok(()),
        false => Err(Refusal::NoMajority(silent)),
    }
}
