//! What a waiting member tells its operator: why it waits, and what to do.

use kvorum_api::formation_options::Roster;
use kvorum_node::NodeStatus;
use kvorum_node::discovery::{Holding, Obstacle, Standing, Wanted};
use tonic::Status;

use super::survey::Survey;
use super::volume::Volume;

const RESTORE: &str = "found a new cluster with a new cluster-token, from a backup or the data directory of a stopped member \
                       (initial-snapshot)";

pub(super) fn advice(
    obstacle: &Obstacle,
    roster: &Roster,
    answers: &[Option<Standing>],
    survey: &Survey<'_>,
    volume: &Volume<'_>,
) -> String {
    let name = |ordinal: &usize| roster.members[*ordinal].name.as_str();
    let names = |ordinals: &[usize]| ordinals.iter().map(name).collect::<Vec<_>>().join(", ");
    let answer = |ordinal: usize| answers[ordinal].clone().unwrap_or_default();
    let content = || match answer(0).has_snapshot {
        true => format!("from the initial-snapshot of {}", name(&0)),
        false => format!("that is empty, unless {} has initial-snapshot", name(&0)),
    };
    let choose = || {
        format!(
            "find out which of the two has the data that you want; for the other one, empty this directory; for this one, stop \
             the other cluster and delete {}",
            volume.met_other().display()
        )
    };
    match obstacle {
        Obstacle::ForeignData(ordinal) if *ordinal == roster.own => format!(
            "the data directory belongs to another installation, with the cluster-token `{}`; set that token on all members to \
             run the old cluster, or empty the directory",
            volume.token()
        ),
        Obstacle::ForeignData(ordinal) => format!(
            "{} has the data of another installation; its log says what to do",
            name(ordinal)
        ),
        Obstacle::OtherCluster(ordinal) => format!(
            "{} runs another cluster than that of this data directory, with the same cluster-token; {}",
            name(ordinal),
            choose()
        ),
        Obstacle::MetOtherCluster => format!(
            "another cluster than that of this data directory has run here, with the same cluster-token; {}",
            choose()
        ),
        Obstacle::SnapshotElsewhere(ordinal) => format!(
            "{} has initial-snapshot, but only {} can found the cluster with it; set it there",
            name(ordinal),
            name(&0)
        ),
        Obstacle::TwoClusters(one, other) => format!(
            "{} and {} lead different clusters; stop the members of the wrong one, and give each cluster its own cluster-token",
            name(one),
            name(other)
        ),
        Obstacle::NotWanted(size) => format!(
            "the size of the cluster is {size}, so it does not need this member; stop it, or run `kvorum cluster resize {}`",
            roster.own + 1
        ),
        Obstacle::NoLeader(ordinals) => format!(
            "the cluster has no leader; its data is on {}; start the other members that have data; if a majority has lost its \
             data, {RESTORE}",
            names(ordinals)
        ),
        Obstacle::Silent(ordinals) => format!(
            "no answer from {} ({}); start them, and check their names and addresses",
            names(ordinals),
            survey.failure(ordinals[0])
        ),
        Obstacle::OtherSettings(ordinal) => {
            let (own, other) = (answer(roster.own), answer(*ordinal));
            let setting = match () {
                () if own.token != other.token => "cluster-token",
                () if own.wanted.len() != other.wanted.len() => "cluster-size",
                () => "list in discover",
            };
            format!(
                "{} has another {setting}; restart all members with the same one",
                name(ordinal)
            )
        }
        Obstacle::ObsoleteData(ordinal) => format!(
            "{} was removed from a cluster that does not answer; start that cluster; if it is lost, empty the data directory of \
             that member",
            name(ordinal)
        ),
        Obstacle::AllLost => format!(
            "a cluster existed, but no member has its data; mount the data directories again, or give all members a new \
             cluster-token, and `kvorum cluster found` founds a cluster {}",
            content()
        ),
        Obstacle::NoPermission => format!(
            "all members are empty; if they have lost their data, mount it again, or give them a new cluster-token; `kvorum \
             cluster found` founds a cluster {}",
            content()
        ),
        Obstacle::Founder => format!(
            "{0} is to found the cluster; if it does not, the log of {0} says why",
            name(&0)
        ),
        other => format!("{other:?}"),
    }
}

pub(super) fn not_admitted(leader: &str, status: &Status) -> String {
    format!("{leader} does not admit this member yet: {}", status.message())
}

/// Why a started member does not serve clients yet.
pub(super) fn not_formed(wanted: &Wanted, status: &NodeStatus) -> String {
    match status.configuration.voters.contains(&status.id) {
        true => format!(
            "the new cluster serves when all members have joined; missing: {}",
            wanted.awaited(&status.cluster, &status.configuration).join(", ")
        ),
        false => "this member copies the data of the cluster, and then becomes a voter".to_owned(),
    }
}

/// The advice of a running member, if so many voters answer without data that no majority is left.
pub(super) fn lost_majority(
    roster: &Roster,
    status: &NodeStatus,
    answers: &[Option<Standing>],
) -> Option<String> {
    let is_empty = |answer: &Standing| matches!(answer.holding, Holding::Nothing | Holding::Memory);
    let members = roster.members.iter().zip(answers);
    let empty = members.filter(|(_, answer)| answer.as_ref().is_some_and(is_empty));
    let empty: Vec<&str> = empty.map(|(member, _)| member.name.as_str()).collect();
    let has_data = |id| {
        let known = status.cluster.members.get(&id);
        known.is_none_or(|known| !empty.contains(&known.name.as_str()))
    };
    (!empty.is_empty() && !status.configuration.has_quorum(has_data)).then(|| {
        format!(
            "no majority is left, because these members have no data: {}; mount their data again, or {RESTORE}",
            empty.join(", ")
        )
    })
}
