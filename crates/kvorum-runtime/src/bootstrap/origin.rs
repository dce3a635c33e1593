//! Chooses where a starting member gets its data, without IO.
//!
//! What is on the disk outranks the options: options that found, copy or join count only for a directory without data.

use kvorum_follow::SourceKind;

/// What the data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnDisk {
    #[default]
    Nothing,
    /// The files of etcd, or a takeover that has not got the state of its cluster yet.
    Etcd,
    /// An identity without a log: the first start was interrupted.
    Identity,
    /// The data of a member. An identity that cannot be read counts, too.
    Member,
}

/// How the options want a member without data to get some.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Wish {
    #[default]
    None,
    /// `--discover`
    Discover,
    /// `--join`
    Join,
    /// `--join-through`
    JoinThrough,
    /// `--standby-of`
    Standby,
    /// `--bootstrap`
    Found,
}

/// A member of a running cluster that expects this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) addresses: Vec<String>,
}

/// Who has called at the peer port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Calling {
    /// The member has not listened.
    #[default]
    Unknown,
    Nobody,
    Member(Caller),
}

/// All that the choice depends on.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    pub(super) on_disk: OnDisk,
    pub(super) wish: Wish,
    pub(super) calling: Calling,
    /// What `--standby-of` leads to, once the member has asked.
    pub(super) source: Option<SourceKind>,
    pub(super) listens_before_founding: bool,
    /// The options list an initial member only by address, and no state has its name.
    pub(super) lacks_names: bool,
    pub(super) has_other_initial_members: bool,
    pub(super) shares_peer_port: bool,
    pub(super) has_store_elsewhere: bool,
}

/// Where the data comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The member's own directory.
    Own,
    /// The directories of etcd, from which [`kvorum_node::adoption`] chooses.
    Etcd,
    /// Whatever [`kvorum_node::discovery`] decides.
    Lobby,
    /// A snapshot of the etcd that this cluster is to copy. A standby of kvorum is founded empty, and filled through its log.
    Standby,
    /// A cluster to which an administrator has added the member.
    Announced,
    /// A cluster that the member asks for admission, through `--join-through` or through a caller.
    Admission(Option<Caller>),
    /// Nowhere: it is an initial member of a new cluster.
    Initial,
}

/// Why a member without data does not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NoWish,
    StandbyOfSeveral,
    /// Its members could not meet while the client port waits for the first copy.
    StandbyWithOnePort,
    StandbyWithStoreElsewhere,
    /// The first member of a standby keeps its flags when it loses its disk, and would found a second one.
    StandbyExists(Caller),
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Ask the initial members for their names, and choose again.
    LearnNames,
    /// Listen for calls of a running cluster, and choose again.
    Listen,
    /// Ask the source what it is, and choose again.
    AskSource,
    Take(Origin),
    Refuse(Refusal),
}

pub(super) fn choose(evidence: &Evidence) -> Step {
    match (evidence.on_disk, evidence.wish) {
        (OnDisk::Etcd, _) => Step::Take(Origin::Etcd),
        // Even with data: the cluster may have removed this member, or another cluster may have replaced it.
        (_, Wish::Discover) => Step::Take(Origin::Lobby),
        (OnDisk::Nothing | OnDisk::Identity, Wish::Standby) => begin_standby(evidence),
        _ if evidence.lacks_names => Step::LearnNames,
        (OnDisk::Member, _) => Step::Take(Origin::Own),
        // An interrupted join is repeated, because the cluster may have given up the first attempt.
        (_, Wish::Join) => Step::Take(Origin::Announced),
        (_, Wish::JoinThrough) => Step::Take(Origin::Admission(None)),
        (OnDisk::Identity, _) => Step::Take(Origin::Own),
        (OnDisk::Nothing, Wish::Found) => found(evidence),
        (OnDisk::Nothing, Wish::None) => Step::Refuse(Refusal::NoWish),
    }
}

fn found(evidence: &Evidence) -> Step {
    match &evidence.calling {
        Calling::Member(caller) => Step::Take(Origin::Admission(Some(caller.clone()))),
        Calling::Unknown if evidence.listens_before_founding => Step::Listen,
        _ => Step::Take(Origin::Initial),
    }
}

fn begin_standby(evidence: &Evidence) -> Step {
    let is_alone = !evidence.has_other_initial_members;
    match (&evidence.calling, evidence.source) {
        (Calling::Unknown, _) if is_alone || evidence.listens_before_founding => Step::Listen,
        (Calling::Member(caller), _) => Step::Refuse(Refusal::StandbyExists(caller.clone())),
        (_, None) => Step::AskSource,
        (_, Some(SourceKind::Etcd)) if !is_alone => Step::Refuse(Refusal::StandbyOfSeveral),
        (_, Some(SourceKind::Etcd)) if evidence.has_store_elsewhere => {
            Step::Refuse(Refusal::StandbyWithStoreElsewhere)
        }
        (_, Some(SourceKind::Etcd)) => Step::Take(Origin::Standby),
        _ if !is_alone && evidence.shares_peer_port => Step::Refuse(Refusal::StandbyWithOnePort),
        _ if evidence.lacks_names => Step::LearnNames,
        _ if evidence.on_disk == OnDisk::Identity => Step::Take(Origin::Own),
        _ => Step::Take(Origin::Initial),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All evidence that a member with this directory can have.
    fn all(on_disk: OnDisk) -> Vec<Evidence> {
        let caller = Caller {
            name: "b".to_owned(),
            addresses: Vec::new(),
        };
        let mut all = Vec::new();
        for wish in [
            Wish::None,
            Wish::Discover,
            Wish::Join,
            Wish::JoinThrough,
            Wish::Standby,
            Wish::Found,
        ] {
            for calling in [Calling::Unknown, Calling::Nobody, Calling::Member(caller.clone())] {
                all.extend((0..96).map(|bits: usize| Evidence {
                    on_disk,
                    wish,
                    calling: calling.clone(),
                    listens_before_founding: bits & 1 != 0,
                    lacks_names: bits & 2 != 0,
                    has_other_initial_members: bits & 4 != 0,
                    has_store_elsewhere: bits & 8 != 0,
                    shares_peer_port: bits & 16 != 0,
                    source: [None, Some(SourceKind::Etcd), Some(SourceKind::Site)][bits / 32],
                }));
            }
        }
        all
    }

    #[test]
    fn no_option_replaces_data() {
        for evidence in all(OnDisk::Member) {
            let keeps = matches!(
                choose(&evidence),
                Step::LearnNames | Step::Take(Origin::Own | Origin::Lobby)
            );
            assert!(keeps, "{evidence:?}");
        }
        for evidence in all(OnDisk::Etcd) {
            assert_eq!(choose(&evidence), Step::Take(Origin::Etcd));
        }
    }

    #[test]
    fn member_that_a_cluster_expects_founds_nothing_and_no_question_is_repeated() {
        for evidence in all(OnDisk::Nothing) {
            let is_right = match choose(&evidence) {
                Step::Take(Origin::Standby) => evidence.calling == Calling::Nobody,
                Step::Take(Origin::Initial) => !matches!(evidence.calling, Calling::Member(_)),
                Step::Take(Origin::Own) => false,
                Step::Listen => evidence.calling == Calling::Unknown,
                Step::AskSource => evidence.source.is_none(),
                Step::LearnNames => evidence.lacks_names,
                _ => true,
            };
            assert!(is_right, "{evidence:?}");
        }
    }
}
