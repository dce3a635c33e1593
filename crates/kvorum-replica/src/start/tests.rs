//! Checks the rules of the decision against every combination of the evidence that they depend on.

use super::*;
use crate::discovery::DiskState;

const OWN: u128 = 7;
const OTHER: u128 = 8;
/// The wishes of members that ask the peers in `--initial-cluster`.
const LISTING: [Wish; 5] = [
    Wish::None,
    Wish::Join,
    Wish::JoinThrough,
    Wish::Standby,
    Wish::Found,
];
const DISCOVERING: [Wish; 2] = [Wish::Discover(0), Wish::Discover(1)];
const WITH_DATA: [OnDisk; 3] = [OnDisk::Member(OWN), OnDisk::Damaged(OWN), OnDisk::Barred(OWN)];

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

/// All that a member of three can find without asking its peers.
fn situations(on_disk: &[OnDisk], wishes: &[Wish]) -> Vec<Evidence> {
    let all = vary(&[empty(Wish::None)], on_disk, |evidence, on_disk| {
        evidence.on_disk = on_disk
    });
    let all = vary(&all, wishes, |evidence, wish| {
        evidence.wish = wish;
        evidence.has_other_initial_members = true;
        evidence.is_standby = wish == Wish::Standby;
        evidence.source = evidence.is_standby.then_some(Primary::Site);
    });
    let all = vary(&all, &[false, true], |evidence, is_so| {
        evidence.has_set_aside = is_so
    });
    let all = vary(&all, &[false, true], |evidence, is_so| evidence.is_forced = is_so);
    let all = vary(&all, &[None, Some(OTHER)], |evidence, uuid| {
        evidence.successor = uuid
    });
    let backups = [Backup::Unknown, Backup::NotFound, Backup::Of(OTHER)];
    vary(&all, &backups, |evidence, backup| evidence.backup = backup)
}

/// Calls `check` with all that a member of three without `--discover` can find, and with its step.
fn for_all(on_disk: &[OnDisk], check: impl Fn(&Evidence, &[Peer], Step) -> bool) {
    let pairs = vary(
        &vary(&[Vec::new()], &all_peers(), Vec::push),
        &all_peers(),
        Vec::push,
    );
    for mut evidence in situations(on_disk, &LISTING) {
        for peers in &pairs {
            evidence.peers = Some(peers.clone());
            assert!(check(&evidence, peers, choose(&evidence)), "{evidence:?}");
        }
    }
}

fn standing(holding: DiskState) -> PeerReport {
    PeerReport {
        wanted: ["a", "b", "c"].map(str::to_owned).into(),
        holding,
        can_remember: true,
        ..PeerReport::default()
    }
}

fn all_standings() -> Vec<Option<PeerReport>> {
    let waiting = [
        DiskState::Nothing,
        DiskState::Memory,
        DiskState::Obsolete(OWN),
        DiskState::Foreign,
    ]
    .map(standing);
    let mut waiting = vary(&waiting, &[false, true], |peer, is_so| peer.is_permitted = is_so);
    waiting.push(PeerReport {
        has_set_aside: true,
        ..standing(DiskState::Memory)
    });
    let running = [DiskState::Data(OWN), DiskState::Data(OTHER)].map(standing);
    let running = vary(&running, &[false, true], |peer, is_so| {
        peer.has_removed_caller = is_so
    });
    let running = vary(&running, &[0, 2], |peer, term| {
        peer.leads_in = term;
        peer.has_leader = term != 0;
    });
    waiting
        .into_iter()
        .chain(running)
        .map(Some)
        .chain([None])
        .collect()
}

/// Like [`for_all`], for a member with `--discover`. `check` gets the standings of the peers that have answered.
fn for_all_discovering(on_disk: &[OnDisk], check: impl Fn(&Evidence, &[&PeerReport], Step) -> bool) {
    let firsts = vary(&[Vec::new()], &all_standings(), Vec::push);
    let pairs = vary(&firsts, &all_standings(), Vec::push);
    for mut evidence in situations(on_disk, &DISCOVERING) {
        let ordinal = usize::from(evidence.wish != Wish::Discover(0));
        let holding = match evidence.on_disk {
            OnDisk::Damaged(uuid) => DiskState::Obsolete(uuid),
            on_disk => on_disk.cluster().map_or(DiskState::Nothing, DiskState::Data),
        };
        for pair in &pairs {
            let standings = evidence.standings.insert(pair.clone());
            standings.insert(ordinal, Some(standing(holding)));
            let peers: Vec<_> = pair.iter().flatten().collect();
            assert!(check(&evidence, &peers, choose(&evidence)), "{evidence:?}");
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
    for_all(&WITH_DATA, |evidence, peers, step| match step {
        Step::Take(Origin::Own) => evidence.on_disk == OnDisk::Member(OWN),
        Step::Refuse(Refusal::Barred) => evidence.on_disk == OnDisk::Barred(OWN),
        Step::Wait(Obstacle::DamagedLog) => evidence.on_disk == OnDisk::Damaged(OWN),
        Step::Take(Origin::Announced(invitation)) => {
            let has_replaced = |peer: &Peer| {
                peer.answer == Answer::Removed && peer.has_leader && peer.invitation == Some(invitation)
            };
            invitation.cluster_uuid == OWN && invitation.is_for_own_address && peers.iter().any(has_replaced)
        }
        _ => false,
    });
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
                // A standby serves only the data of its primary, so earlier data does not hold it back.
                let is_new_standby = evidence.is_standby
                    && peers
                        .iter()
                        .all(|peer| is_harmless(peer) || peer.answer == Answer::SetAside);
                let is_decided = peers.iter().all(|peer| peer.answer != Answer::Silent)
                    || peers.iter().any(|peer| peer.answer == Answer::Accepts(OWN));
                let is_new = (is_clear || is_new_standby) && is_decided;
                evidence.successor.is_none() && (is_new || is_late || evidence.is_forced)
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
fn bootstrap_needs_all_members_or_a_permission_or_a_member_that_has_begun() {
    let step = |other: Peer, change: fn(&mut Evidence)| {
        let silent = Peer {
            name: "c".to_owned(),
            ..Peer::default()
        };
        let mut evidence = Evidence {
            peers: Some(vec![other, silent]),
            ..empty(Wish::Found)
        };
        change(&mut evidence);
        choose(&evidence)
    };
    let running = |feature_level| Peer {
        feature_level,
        ..peer(Answer::Accepts(0))
    };
    let begin = Step::Take(Origin::Initial);
    let wait = Step::Wait(Obstacle::Missing(vec!["c".to_owned()]));

    assert_eq!(step(peer(Answer::Empty), |_| {}), wait);
    assert_eq!(
        step(peer(Answer::Empty), |own| own.on_disk = OnDisk::Unused),
        wait
    );
    assert_eq!(step(peer(Answer::Empty), |own| own.is_permitted = true), begin);
    assert_eq!(step(peer(Answer::Empty), |own| own.may_wait = false), begin);
    assert_eq!(step(running(11), |_| {}), begin);
    assert_eq!(step(running(10), |_| {}), wait, "0.7.0 begins without any answer");

    let survivor = peer(Answer::Knows);
    assert_eq!(
        step(survivor.clone(), |own| own.is_permitted = true),
        Step::Wait(Obstacle::Peer(survivor))
    );
}

#[test]
fn joiner_that_would_exit_outwaits_only_an_election() {
    use Denial::{Final, UntilConfirmed};
    let step = |denials: [Option<Denial>; 2], is_grace_over| {
        let peers = denials.map(|denial| Peer {
            denial,
            ..Peer::default()
        });
        choose(&Evidence {
            may_wait: false,
            peers: Some(peers.into()),
            is_grace_over,
            ..empty(Wish::Join)
        })
    };
    let exit = Step::Wait(Obstacle::NotExpected);
    assert_eq!(
        step([Some(UntilConfirmed), None], false),
        Step::Wait(Obstacle::Grace)
    );
    assert_eq!(step([Some(UntilConfirmed), None], true), exit);
    assert_eq!(step([Some(UntilConfirmed), Some(Final)], false), exit);
    assert_eq!(step([None, None], false), exit);
}

#[test]
fn restored_cluster_of_one_waits_beside_other_data_until_it_has_served() {
    let restored = Evidence {
        on_disk: OnDisk::Member(0),
        is_restored_alone: true,
        is_permitted: true,
        is_forced: true,
        ..empty(Wish::Found)
    };
    for peer in all_peers() {
        let step = |change: fn(&mut Evidence)| {
            let mut evidence = restored.clone();
            evidence.peers = Some(vec![peer.clone()]);
            change(&mut evidence);
            choose(&evidence)
        };
        let is_harmless = matches!(
            peer.answer,
            Answer::Silent | Answer::Empty | Answer::SetAside | Answer::Accepts(_)
        );
        let expected = match is_harmless {
            true => Step::Take(Origin::Own),
            false => Step::Wait(Obstacle::Apart(vec![peer.name.clone()])),
        };
        assert_eq!(step(|_| {}), expected, "{peer:?}");
        assert_eq!(restored.outlasts_silence(&peer), !is_harmless, "{peer:?}");

        let exceptions: [fn(&mut Evidence); 3] = [
            |own| own.on_disk = OnDisk::Member(OWN),
            |own| own.is_restored_alone = false,
            |own| own.may_wait = false,
        ];
        for exception in exceptions {
            assert!(matches!(step(exception), Step::Take(_)), "{peer:?}");
        }
    }
}

#[test]
fn only_the_permitted_member_that_completes_a_quorum_waits_for_a_silent_peer() {
    let step = |answers: [Answer; 2], is_grace_over| {
        choose(&Evidence {
            peers: Some(answers.map(peer).into()),
            is_permitted: true,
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
        InboundPeer::Unknown,
        InboundPeer::Nobody,
        InboundPeer::Member(caller.clone()),
        InboundPeer::Refusing(caller, String::new()),
    ];
    let sources = [None, Some(Primary::Etcd), Some(Primary::Site)];
    let all = vary(
        &[Wish::Found, Wish::Standby].map(empty),
        &callings,
        |evidence, inbound_peer| evidence.inbound_peer = inbound_peer,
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
            Step::Take(Origin::Standby) => evidence.inbound_peer == InboundPeer::Nobody,
            Step::Take(Origin::Initial) => {
                matches!(evidence.inbound_peer, InboundPeer::Unknown | InboundPeer::Nobody)
            }
            Step::Take(Origin::Own) => false,
            Step::Ask(Question::Callers) => evidence.inbound_peer == InboundPeer::Unknown,
            Step::Ask(Question::Source) => evidence.source.is_none(),
            Step::Ask(Question::Peers) => evidence.peers.is_none() && evidence.may_wait,
            _ => true,
        };
        assert!(is_right, "{evidence:?}");
    }
}

#[test]
fn permission_to_bootstrap_does_not_outrank_evidence() {
    let step = |change: fn(&mut Evidence, &mut [PeerReport; 2])| {
        let standing = PeerReport {
            wanted: vec!["a".to_owned(), "b".to_owned()],
            is_permitted: true,
            ..standing(DiskState::Memory)
        };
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

fn is_led(peers: &[&PeerReport], uuid: u128) -> bool {
    peers
        .iter()
        .any(|peer| peer.leads_in != 0 && peer.holding == DiskState::Data(uuid))
}

#[test]
fn discovering_member_gives_up_its_data_only_for_its_own_cluster() {
    for_all_discovering(&WITH_DATA, |evidence, peers, step| match step {
        Step::Take(Origin::Own) => evidence.on_disk == OnDisk::Member(OWN),
        Step::Refuse(Refusal::Barred) => evidence.on_disk == OnDisk::Barred(OWN),
        Step::Retire => peers
            .iter()
            .any(|peer| peer.has_removed_caller && peer.holding == DiskState::Data(OWN)),
        Step::Take(Origin::Discovered { uuid, .. }) => {
            evidence.on_disk == OnDisk::Damaged(uuid) && is_led(peers, uuid)
        }
        step => matches!(step, Step::Wait(_)),
    });
}

#[test]
fn discovering_member_bootstraps_only_if_nothing_shows_a_cluster() {
    for_all_discovering(&[OnDisk::Nothing], |evidence, peers, step| match step {
        Step::Take(Origin::Initial) => {
            let is_permitted = peers.iter().any(|peer| peer.is_permitted);
            let is_empty = |peer: &&PeerReport| {
                peer.holding == DiskState::Nothing || peer.holding == DiskState::Memory && is_permitted
            };
            let is_clear = evidence.backup == Backup::NotFound
                && !evidence.has_set_aside
                && !peers.iter().any(|peer| peer.has_set_aside);
            evidence.wish == Wish::Discover(0)
                && evidence.successor.is_none()
                && peers.len() == 2
                && peers.iter().all(is_empty)
                && (is_clear || evidence.is_forced)
        }
        Step::Take(Origin::Discovered { uuid, .. }) => {
            is_led(peers, uuid) && evidence.successor.is_none_or(|successor| successor == uuid)
        }
        Step::Ask(Question::Backup) => evidence.backup == Backup::Unknown,
        step => matches!(step, Step::Wait(_)),
    });
}

#[test]
fn files_of_etcd_outrank_every_wish() {
    for evidence in situations(&[OnDisk::Etcd], &[&LISTING[..], &DISCOVERING].concat()) {
        assert_eq!(choose(&evidence), Step::Adopt);
    }
}

#[test]
fn only_unused_files_of_an_initial_member_may_be_deleted() {
    let either = [false, true];
    let all = vary(&[Files::default()], &[0, 1, 3], |files, count| {
        files.initial_members = count
    });
    let all = vary(&all, &[0, OWN], |files, uuid| files.cluster_uuid = uuid);
    let all = vary(&all, &either, |files, is_so| files.is_started = is_so);
    let all = vary(&all, &either, |files, is_so| files.is_restored = is_so);
    let all = vary(&all, &either, |files, is_so| files.is_as_planned = is_so);
    let all = vary(&all, &either, |files, is_so| files.is_damaged = is_so);
    let all = vary(&all, &either, |files, is_so| files.is_barred = is_so);
    let wishes = [&LISTING[..], &DISCOVERING].concat();
    let plans = vary(&[Plan::default()], &wishes, |plan, wish| plan.wish = wish);
    let plans = vary(&plans, &either, |plan, is_so| plan.may_wait = is_so);

    for plan in vary(&plans, &either, |plan, is_so| plan.is_alone = is_so) {
        for files in &all {
            let may_delete = |is_unused| {
                matches!(
                    files.worth(&plan, || is_unused),
                    OnDisk::Unused | OnDisk::Outdated
                )
            };
            let has_met_peers =
                files.initial_members == 0 || files.initial_members > 1 && files.cluster_uuid != 0;
            assert!(!may_delete(false), "{files:?} {plan:?}");
            if has_met_peers || files.is_restored || files.is_damaged || files.is_barred || !plan.may_wait {
                assert!(!may_delete(true), "{files:?} {plan:?}");
            }
        }
    }
}
