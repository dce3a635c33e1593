//! Checks the rules of the decision against every combination of the evidence that they depend on.

use kvorum_node::discovery::Holding;

use super::*;

const OWN: u128 = 7;
const OTHER: u128 = 8;

/// Each of `cases` with each of `values`.
fn vary<C: Clone, T: Clone>(cases: &[C], values: &[T], set: impl Fn(&mut C, T)) -> Vec<C> {
    let mut varied = Vec::new();
    for case in cases {
        for value in values {
            let mut case = case.clone();
            set(&mut case, value.clone());
            varied.push(case);
        }
    }
    varied
}

fn peer(answer: Answer) -> Peer {
    Peer {
        answer,
        ..Peer::default()
    }
}

fn all_peers() -> Vec<Peer> {
    let invitation = |cluster_uuid, is_for_own_address| {
        Some(Invitation {
            cluster_uuid,
            is_for_own_address,
            ..Invitation::default()
        })
    };
    let refusing = [Answer::Knows, Answer::Removed, Answer::OtherCluster].map(peer);
    let invitations = [
        None,
        invitation(OWN, true),
        invitation(OWN, false),
        invitation(OTHER, true),
    ];
    let mut running = vary(&refusing, &invitations, |peer, invitation| {
        peer.invitation = invitation
    });
    running.extend([Answer::Accepts(0), Answer::Accepts(OWN)].map(peer));
    let mut all = vary(&running, &[false, true], |peer, has_leader| {
        peer.has_leader = has_leader
    });
    all.extend([Answer::Silent, Answer::Empty, Answer::SetAside, Answer::HasData].map(peer));
    all
}

/// Calls `check` with all that a member of three without `--discover` can find, and with its step.
fn for_all(on_disk: &[OnDisk], check: impl Fn(&Evidence, &[Peer], Step) -> bool) {
    let wishes = [Wish::None, Wish::Join, Wish::JoinThrough, Wish::Found];
    let all = vary(&[empty(Wish::None)], on_disk, |evidence, on_disk| {
        evidence.on_disk = on_disk
    });
    let all = vary(&all, &wishes, |evidence, wish| evidence.wish = wish);
    let all = vary(&all, &[false, true], |evidence, is_so| {
        evidence.has_set_aside = is_so
    });
    let all = vary(&all, &[false, true], |evidence, is_so| evidence.is_forced = is_so);
    let all = vary(&all, &[None, Some(OTHER)], |evidence, uuid| {
        evidence.successor = uuid
    });
    let backups = [Backup::Unknown, Backup::NotFound, Backup::Of(OTHER)];
    let all = vary(&all, &backups, |evidence, backup| evidence.backup = backup);
    let pairs = vary(
        &vary(&[Vec::new()], &all_peers(), Vec::push),
        &all_peers(),
        Vec::push,
    );
    for mut evidence in all {
        for peers in &pairs {
            evidence.peers = Some(peers.clone());
            assert!(check(&evidence, peers, choose(&evidence)), "{evidence:?}");
        }
    }
}

fn empty(wish: Wish) -> Evidence {
    Evidence {
        wish,
        may_wait: true,
        backup: Backup::NotFound,
        is_grace_over: true,
        ..Evidence::default()
    }
}

#[test]
fn member_gives_up_its_data_only_for_its_own_cluster_that_has_removed_it() {
    for_all(
        &[OnDisk::Member(OWN), OnDisk::Damaged(OWN)],
        |evidence, peers, step| match step {
            Step::Take(Origin::Own) => evidence.on_disk == OnDisk::Member(OWN),
            Step::Wait(Obstacle::DamagedLog) => evidence.on_disk == OnDisk::Damaged(OWN),
            Step::Take(Origin::Announced(invitation)) => {
                let has_replaced = |peer: &Peer| {
                    peer.answer == Answer::Removed && peer.has_leader && peer.invitation == Some(invitation)
                };
                invitation.cluster_uuid == OWN
                    && invitation.is_for_own_address
                    && peers.iter().any(has_replaced)
            }
            _ => false,
        },
    );
}

#[test]
fn empty_member_neither_bootstraps_against_evidence_nor_joins_uninvited() {
    for_all(
        &[OnDisk::Nothing, OnDisk::Unused],
        |evidence, peers, step| match step {
            Step::Take(Origin::Initial | Origin::Own) => {
                let is_harmless =
                    |peer: &Peer| matches!(peer.answer, Answer::Silent | Answer::Empty | Answer::Accepts(_));
                let is_clear = peers.iter().all(is_harmless)
                    && !evidence.has_set_aside
                    && evidence.backup == Backup::NotFound;
                let is_late = peers.iter().any(Peer::welcomes) && !peers.iter().any(Peer::knows_member);
                evidence.successor.is_none() && (is_clear || is_late || evidence.is_forced)
            }
            Step::Take(Origin::Announced(invitation)) => {
                let is_invited = invitation.is_for_own_address && peers.iter().any(|peer| peer.has_leader);
                (is_invited || evidence.wish == Wish::Join)
                    && evidence
                        .successor
                        .is_none_or(|uuid| uuid == invitation.cluster_uuid)
            }
            Step::Take(Origin::Admission(None)) => {
                evidence.wish == Wish::JoinThrough && evidence.successor.is_none()
            }
            Step::Ask(Question::Backup) => evidence.backup == Backup::Unknown,
            step => matches!(step, Step::Wait(_)),
        },
    );
}

#[test]
fn only_the_member_that_completes_a_quorum_waits_for_a_silent_peer() {
    let step = |answers: [Answer; 2], is_grace_over| {
        choose(&Evidence {
            peers: Some(answers.map(peer).into()),
            is_grace_over,
            ..empty(Wish::Found)
        })
    };
    let begin = Step::Take(Origin::Initial);
    assert_eq!(step([Answer::Silent; 2], false), begin);
    assert_eq!(step([Answer::Empty, Answer::Accepts(0)], false), begin);
    for unsettled in [Answer::Silent, Answer::Accepts(OWN)] {
        assert_eq!(
            step([Answer::Empty, unsettled], false),
            Step::Wait(Obstacle::Grace)
        );
        assert_eq!(step([Answer::Empty, unsettled], true), begin);
    }
}

#[test]
fn member_that_a_cluster_calls_founds_nothing_and_no_question_is_repeated() {
    let caller = Caller {
        name: "b".to_owned(),
        addresses: Vec::new(),
    };
    let callings = [
        Calling::Unknown,
        Calling::Nobody,
        Calling::Member(caller.clone()),
        Calling::Refusing(caller, String::new()),
    ];
    let sources = [None, Some(SourceKind::Etcd), Some(SourceKind::Site)];
    let all = vary(
        &[Wish::Found, Wish::Standby].map(empty),
        &callings,
        |evidence, calling| evidence.calling = calling,
    );
    let all = vary(&all, &sources, |evidence, source| evidence.source = source);
    let all = vary(&all, &[None, Some(Vec::new())], |evidence, peers| {
        evidence.peers = peers
    });
    let all = vary(&all, &[false, true], |evidence, is_so| evidence.may_wait = is_so);
    let all = vary(&all, &[false, true], |evidence, is_so| {
        evidence.listens_before_founding = is_so
    });
    for evidence in vary(&all, &[false, true], |evidence, is_so| {
        evidence.has_other_initial_members = is_so
    }) {
        let is_right = match choose(&evidence) {
            Step::Take(Origin::Standby) => evidence.calling == Calling::Nobody,
            Step::Take(Origin::Initial) => matches!(evidence.calling, Calling::Unknown | Calling::Nobody),
            Step::Take(Origin::Own) => false,
            Step::Ask(Question::Callers) => evidence.calling == Calling::Unknown,
            Step::Ask(Question::Source) => evidence.source.is_none(),
            Step::Ask(Question::Peers) => evidence.peers.is_none() && evidence.may_wait,
            _ => true,
        };
        assert!(is_right, "{evidence:?}");
    }
}

#[test]
fn permission_to_bootstrap_does_not_outrank_evidence() {
    let step = |change: fn(&mut Evidence, &mut [Standing; 2])| {
        let mut standing = Standing::default();
        standing.wanted = vec!["a".to_owned(), "b".to_owned()];
        standing.holding = Holding::Memory;
        standing.is_permitted = true;
        let mut standings = [standing.clone(), standing];
        let mut evidence = Evidence {
            backup: Backup::Of(OTHER),
            ..empty(Wish::Discover(0))
        };
        change(&mut evidence, &mut standings);
        evidence.standings = Some(standings.map(Some).into());
        choose(&evidence)
    };
    assert_eq!(step(|_, _| {}), Step::Wait(Obstacle::Backup(OTHER)));
    assert_eq!(
        step(|_, all| all[1].has_set_aside = true),
        Step::Wait(Obstacle::SetAside(Some(1)))
    );
    assert_eq!(
        step(|own, _| own.successor = Some(OWN)),
        Step::Wait(Obstacle::Successor(OWN))
    );

    let begin = Step::Take(Origin::Initial);
    assert_eq!(step(|own, _| own.backup = Backup::NotFound), begin);
    assert_eq!(
        step(|own, _| own.backup = Backup::Unreadable),
        Step::Wait(Obstacle::UnreadBackup)
    );
    assert_eq!(step(|own, _| own.is_forced = true), begin);
    assert_eq!(step(|own, _| own.is_standby = true), begin);
    assert_eq!(step(|_, all| all[0].has_snapshot = true), begin);
}
