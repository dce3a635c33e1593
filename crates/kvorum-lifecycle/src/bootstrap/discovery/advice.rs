//! What a waiting member tells its operator: why it waits, and what to do.
//!
//! No advice deletes data. A new cluster may lack writes, so it is advised only if the answers show that the old one cannot go on.

use kvorum_datadir::aside;
use kvorum_datadir::notes::MET_OTHER;
use kvorum_options::formation::Roster;
use kvorum_replica::ReplicaStatus;
use kvorum_replica::discovery::{self, DiskState, Obstacle, PeerReport, Wanted};

use super::Discovery;
use crate::bootstrap::waiting::volume::Volume;

const RESTORE: &str = "run `kvorum recover` on a member's machine, which restores the newest data of the members and the backup";
const SET_ASIDE: &str =
    "stop this member, and move the files of its data directory into a subdirectory set-aside-NAME";

pub(in crate::bootstrap) fn advice(
    obstacle: &Obstacle,
    answers: &[Option<PeerReport>],
    discovery: &Discovery,
    volume: &Volume,
) -> String {
    let roster = &discovery.roster;
    let name = |ordinal: &usize| roster.members[*ordinal].name.as_str();
    let names = |ordinals: &[usize]| ordinals.iter().map(name).collect::<Vec<_>>().join(", ");
    let answer = |ordinal: usize| answers[ordinal].clone().unwrap_or_default();
    let described = |ordinal: usize| describe(name(&ordinal), &answer(ordinal));
    let content = || match answer(0).has_snapshot {
        true => format!("from the initial-snapshot of {}", name(&0)),
        false => format!("that is empty, unless {} has initial-snapshot", name(&0)),
    };
    let choose = || {
        format!(
            "this directory has the data of {}; find out which of the two clusters you want; for the other one, {SET_ASIDE}; \
             for this one, stop the other cluster and delete {}",
            described(roster.own),
            volume.dir().join(MET_OTHER.0).display()
        )
    };
    match obstacle {
        Obstacle::ForeignData(ordinal) if *ordinal == roster.own => format!(
            "the data directory belongs to another installation, with the cluster-token `{}`; set that token on all members to \
             run the old cluster, or {SET_ASIDE}",
            volume.token()
        ),
        Obstacle::ForeignData(ordinal) => format!(
            "{} has the data of another installation; its log says what to do",
            name(ordinal)
        ),
        Obstacle::OtherCluster(ordinal) => format!(
            "{} runs another cluster than that of this data directory, with the same cluster-token, and has the data of {}; {}",
            name(ordinal),
            described(*ordinal),
            choose()
        ),
        Obstacle::MetOtherCluster => format!(
            "another cluster than that of this data directory has run here, with the same cluster-token; {}",
            choose()
        ),
        Obstacle::SnapshotElsewhere(ordinal) => format!(
            "{} has initial-snapshot, but only {} can bootstrap the cluster with it; set it there",
            name(ordinal),
            name(&0)
        ),
        Obstacle::TwoClusters(one, other) => format!(
            "{} and {} lead different clusters; stop the members of the wrong one, and give each cluster its own cluster-token",
            described(*one),
            described(*other)
        ),
        Obstacle::NotWanted(size) => format!(
            "the size of the cluster is {size}, so it does not need this member; stop it, or run `kvorum cluster resize {}`",
            roster.own + 1
        ),
        Obstacle::NoLeader(_) => format!(
            "the cluster has no leader; {}",
            lost_majority(roster, answers).unwrap_or_else(|| without_leader(roster, answers))
        ),
        Obstacle::LeaderUnreachable(ordinal) => {
            let failures = silent(answers).map(|ordinal| {
                format!(
                    "; no answer from {} ({})",
                    name(&ordinal),
                    discovery.failures[ordinal]
                )
            });
            format!(
                "{} has a leader, but this member does not reach it{}; check the network, and the names and addresses in discover",
                name(ordinal),
                failures.collect::<String>()
            )
        }
        Obstacle::Silent(ordinals) => format!(
            "no answer from {} ({}); start them, and check their names and addresses",
            names(ordinals),
            discovery.failures[ordinals[0]]
        ),
        Obstacle::OtherSettings(ordinal) => {
            let (own, other) = (answer(roster.own), answer(*ordinal));
            let setting = match () {
                () if own.token != other.token => "cluster-token",
                () if other.wanted.is_empty() => "list in discover",
                () if own.wanted.len() != other.wanted.len() => "cluster-size",
                () => "list in discover",
            };
            format!(
                "{} has another {setting}; restart all members with the same one",
                name(ordinal)
            )
        }
        Obstacle::ObsoleteData(ordinal) => format!(
            "{} was removed from a cluster that does not answer, or has a damaged log; start that cluster; {}; if the cluster is lost, {RESTORE}",
            name(ordinal),
            candidates(roster, answers)
        ),
        Obstacle::AllLost if answers.iter().flatten().any(PeerReport::is_candidate) => format!(
            "a cluster existed, and its members are empty; of former members, {}; mount the data directories again, or {RESTORE}",
            candidates(roster, answers)
        ),
        Obstacle::AllLost => format!(
            "a cluster existed, but no member has its data{}; mount the data directories again, run `kvorum recover`, or give all members a new \
             cluster-token, and `kvorum cluster bootstrap` creates a cluster {}",
            aside::list(volume.dir())
                .iter()
                .map(|place| format!("; earlier data is in {}", place.display()))
                .collect::<String>(),
            content()
        ),
        Obstacle::NoPermission => format!(
            "all members are empty; if they have lost their data, mount it again, or give them a new cluster-token; `kvorum \
             cluster bootstrap` creates a cluster {}",
            content()
        ),
        Obstacle::Founder => format!(
            "{0} should bootstrap the cluster; if it does not, the log of {0} says why",
            name(&0)
        ),
    }
}

/// Why a started member does not serve clients yet, if so.
pub(in crate::bootstrap) fn not_formed(own: &str, wanted: &Wanted, status: &ReplicaStatus) -> Option<String> {
    if discovery::is_formed(wanted, status) {
        return None;
    }
    // A founder votes before the cluster has a record of its name.
    let mut missing = wanted.awaited(&status.cluster, &status.configuration);
    missing.retain(|name| name != own);
    Some(match status.configuration.voters.contains(&status.id) {
        true => format!(
            "the new cluster serves when all members have joined; missing: {}",
            missing.join(", ")
        ),
        false if !status.connected => {
            "this member needs a leader to get the data of the cluster, and has none".to_owned()
        }
        false => "this member copies the data of the cluster, and then becomes a voter".to_owned(),
    })
}

/// The advice if so many voters answer without data that no majority is left.
pub(super) fn lost_majority(roster: &Roster, answers: &[Option<PeerReport>]) -> Option<String> {
    let lost = discovery::lost_majority(&answers[roster.own].as_ref()?.token, answers)?;
    let lost: Vec<&str> = lost
        .iter()
        .map(|ordinal| roster.members[*ordinal].name.as_str())
        .collect();
    Some(format!(
        "{}; the quorum is lost, because these members have no data: {}; mount their data again, or {RESTORE}",
        candidates(roster, answers),
        lost.join(", ")
    ))
}

fn without_leader(roster: &Roster, answers: &[Option<PeerReport>]) -> String {
    let has_data = |peer: &PeerReport| peer.is_candidate() && matches!(peer.holding, DiskState::Data(_));
    let candidates = candidates(roster, answers);
    // A founder has a directory for a moment before it has any state.
    let may_be_founding = answers
        .iter()
        .flatten()
        .any(|peer| matches!(peer.holding, DiskState::Data(_)));
    match answers
        .iter()
        .all(|answer| answer.as_ref().is_some_and(|peer| !has_data(peer)))
    {
        true if may_be_founding => format!(
            "wait if it was bootstrapped just now; otherwise {candidates}; mount the data directories again, or {RESTORE}"
        ),
        true => format!("{candidates}; mount the data directories again, or {RESTORE}"),
        false => format!(
            "{candidates}; start the other members that have data, and check that they reach each other"
        ),
    }
}

/// Names each member whose data could begin a new cluster, the newest first, and those of which that is unknown.
fn candidates(roster: &Roster, answers: &[Option<PeerReport>]) -> String {
    let token = answers[roster.own].as_ref().map(|own| &own.token);
    let mut found: Vec<(&str, &PeerReport)> = roster
        .members
        .iter()
        .zip(answers)
        .filter_map(|(member, answer)| Some((member.name.as_str(), answer.as_ref()?)))
        .filter(|(_, peer)| peer.is_candidate() && Some(&peer.token) == token)
        .collect();
    found.sort_by_key(|(_, peer)| {
        std::cmp::Reverse(
            peer.content
                .map(|content| (content.last.term, content.last.index)),
        )
    });
    let found: Vec<String> = found.iter().map(|(name, peer)| describe(name, peer)).collect();
    let known = match found.is_empty() {
        true => "no member that answers has its data".to_owned(),
        false => format!("its data is on {}", found.join(", ")),
    };
    let unknown: Vec<&str> = silent(answers)
        .map(|ordinal| roster.members[ordinal].name.as_str())
        .collect();
    match unknown.is_empty() {
        true => known,
        false => format!(
            "{known}; no answer from {}, which may have newer data",
            unknown.join(", ")
        ),
    }
}

fn describe(name: &str, standing: &PeerReport) -> String {
    match standing.content {
        Some(content) => format!(
            "{name} (revision {}, log up to entry {} of term {})",
            content.revision, content.last.index, content.last.term
        ),
        None => format!("{name} (revision unknown)"),
    }
}

fn silent(answers: &[Option<PeerReport>]) -> impl Iterator<Item = usize> {
    (0..answers.len()).filter(|ordinal| answers[*ordinal].is_none())
}
