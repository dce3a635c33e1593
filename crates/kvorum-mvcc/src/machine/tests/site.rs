//! Sites as pairs of state machines. `kvorum-standby` simulates the switches.

use kvorum_model::{Error, Setting};
use kvorum_store::{Batch, View};

use super::*;
use crate::follow::{Following, Phase, Provenance, SiteStep, Step};
use crate::site::{Feed, Order, Page, Progress, Reign, Role, Seal, SiteInfo};
use crate::{ApplyOutcome, FEATURE_LEVEL, Founding, LeaseChange, SITES, Store};

type Machine = StateMachine<MemStore>;

pub(super) fn entry_of(machine: &Machine, ahead: u64, command: Command) -> ApplyEntry {
    ApplyEntry {
        index: machine.applied().1 + 1 + ahead,
        term: machine.applied().0.max(1),
        payload: Payload::Command(LogEntry::new(Origin::default(), command).encode()),
    }
}

pub(super) fn commit(machine: &mut Machine, command: Command) -> ApplyOutcome {
    machine.apply(&[entry_of(machine, 0, command)]).unwrap()
}

pub(super) fn state(machine: &Machine) -> Following {
    Following::clone(&machine.reader().view().following().unwrap_or_default())
}

pub(super) fn part(step: Step, sequence: u64) -> Command {
    Command::StandbyPart(step.parts(sequence, usize::MAX).remove(0))
}

fn step(machine: &mut Machine, step: SiteStep) -> ApplyOutcome {
    commit(machine, part(Step::Site(step), state(machine).sequence))
}

pub(super) fn order(machine: &mut Machine, order: Order) -> ApplyOutcome {
    commit(machine, part(Step::Order(order), 0))
}

pub(super) fn cluster(uuid: u128, level: u32) -> Machine {
    let mut machine = open(MemStore::lazy());
    let election_timeout_ms = 1000;
    commit(
        &mut machine,
        Command::ClusterInit {
            uuid,
            election_timeout_ms,
        },
    );
    commit(
        &mut machine,
        Command::ClusterSetting(Setting::FeatureLevel(level)),
    );
    machine
}

fn write(machine: &mut Machine, key: &str, bytes: usize) -> ApplyOutcome {
    let put = kvorum_model::PutRequest {
        key: key.to_owned().into(),
        value: vec![7; bytes].into(),
        ..Default::default()
    };
    commit(machine, Command::Put(put))
}

fn snapshot(source: &Machine) -> Vec<u8> {
    snapshot_for(source, FEATURE_LEVEL)
}

pub(super) fn snapshot_for(source: &Machine, feature_level: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut keep = |frame: Bytes| {
        bytes.extend(frame);
        true
    };
    source.reader().view().frames(feature_level, &mut keep).unwrap();
    bytes
}

pub(super) fn installation() -> SiteStep {
    let card = SiteInfo {
        id: 1,
        ..SiteInfo::default()
    };
    SiteStep::Install(Provenance { card, unix_ms: 1000 })
}

pub(super) fn install(standby: &mut Machine, snapshot: Vec<u8>) -> ApplyOutcome {
    step(standby, SiteStep::Stage(0, snapshot.into()));
    step(standby, installation())
}

/// A writer with a key and a lease, and its standby.
fn pair() -> (Machine, Machine) {
    let (mut source, mut standby) = (cluster(1, FEATURE_LEVEL), cluster(2, FEATURE_LEVEL));
    write(&mut source, "first", 1);
    commit(&mut source, Command::LeaseGrant { id: 5, ttl_s: 60 });
    order(&mut standby, Order::Attach);
    order(&mut source, Order::Enrol(standby.reader().view().card()));
    install(&mut standby, snapshot(&source));
    (source, standby)
}

fn next(source: &Machine, standby: &Machine) -> Progress {
    let wish = standby.reader().view().wish(false).unwrap();
    let page = source
        .reader()
        .view()
        .answer(&wish, standby.cluster().feature_level)
        .unwrap();
    Page::decode(&page.encode()).unwrap().progress
}

pub(super) fn copy_page(source: &Machine, standby: &mut Machine) {
    let Progress::Changes(changes) = next(source, standby) else {
        panic!("no changes");
    };
    step(standby, SiteStep::Copy(changes));
}

pub(super) fn copy_of(machine: &Machine) -> Machine {
    machine.store().flush().unwrap();
    open(machine.store().crash())
}

#[test]
fn pages_end_at_checkpoints_and_give_the_same_history_with_its_times() {
    let (mut source, mut standby) = pair();
    commit(&mut source, Command::WallClock { unix_ms: 5000 });
    commit(&mut standby, Command::WallClock { unix_ms: 9000 });
    for number in 0..100 {
        write(&mut source, &format!("key{}", number % 7), 100);
    }
    let mut pages = 0;
    while standby.revision() < source.revision() {
        copy_page(&source, &mut standby);
        standby = copy_of(&standby);
        pages += 1;
    }
    assert!(pages > 5, "{pages}");
    let [ours, theirs] = [&standby, &source].map(|machine| machine.reader().view());
    assert_eq!(ours.hash_kv(0).unwrap(), theirs.hash_kv(0).unwrap());
    assert_eq!(crate::inspect::Inspector::new(ours).time_of(50), Some(5000));

    let revision = source.revision();
    commit(&mut source, Command::Compact(revision));
    while source.remove_now().unwrap() {}
    assert_eq!(
        crate::site::chain::checkpoints(&source.store().view(), 0).count(),
        0
    );
}

#[test]
fn no_change_of_another_history_is_applied() {
    let (mut source, mut standby) = pair();
    let mut old_disk = copy_of(&source);
    write(&mut source, "key", 1);
    copy_page(&source, &mut standby);
    assert_eq!(next(&old_disk, &standby), Progress::None);
    // Only a value differs, so each later change would fit.
    write(&mut old_disk, "key", 2);
    write(&mut old_disk, "later", 1);
    copy_page(&old_disk, &mut standby);
    assert_eq!(state(&standby).phase, Phase::Stopped);
    assert_eq!(standby.revision(), source.revision());
}

/// Begins the next term with a command of the process `boot`.
fn elect(machine: &mut Machine, boot: u64) {
    let origin = Origin {
        boot,
        ..Origin::default()
    };
    let entry = ApplyEntry {
        index: machine.applied().1 + 1,
        term: machine.applied().0 + 1,
        payload: Payload::Command(LogEntry::new(origin, Command::WallClock { unix_ms: 1 }).encode()),
    };
    machine.apply(&[entry]).unwrap();
}

fn write_and_compact(machine: &mut Machine) {
    for _ in 0..5 {
        write(machine, "later", 1);
    }
    compact_all(machine);
    let_backlog_expire(machine);
}

pub(super) fn compact_all(machine: &mut Machine) {
    let revision = machine.revision();
    commit(machine, Command::Compact(revision));
    while machine.remove_now().unwrap() {}
}

fn let_backlog_expire(machine: &mut Machine) {
    machine.maintenance(0).unwrap();
    machine.maintenance(5000).unwrap();
}

#[test]
fn source_on_an_old_disk_offers_no_snapshot_in_place_of_the_writes_that_it_lost() {
    // With an election before the lost write, both histories have the same terms at the same indexes.
    for (has_election, by_snapshot) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut source, mut standby) = pair();
        let mut old_disk = copy_of(&source);
        if has_election {
            elect(&mut source, 1);
        }
        write(&mut source, "lost", 1);
        match by_snapshot {
            true => drop(install(&mut standby, snapshot(&source))),
            false => copy_page(&source, &mut standby),
        }
        elect(&mut old_disk, 2);
        write_and_compact(&mut old_disk);
        assert_eq!(next(&old_disk, &standby), Progress::None);

        elect(&mut source, 3);
        write_and_compact(&mut source);
        assert_eq!(next(&source, &standby), Progress::Gap);
    }
}

#[test]
fn source_that_has_lost_a_change_without_a_revision_offers_nothing() {
    let (mut source, mut standby) = pair();
    let mut old_disk = copy_of(&source);
    commit(&mut source, Command::LeaseGrant { id: 6, ttl_s: 60 });
    copy_page(&source, &mut standby);
    elect(&mut old_disk, 2);
    assert_eq!(next(&old_disk, &standby), Progress::None);
}

#[test]
fn fenced_site_on_an_old_disk_has_the_branch_of_that_disk() {
    let (mut source, mut standby) = pair();
    let mut old_disk = copy_of(&source);
    write(&mut source, "copied", 1);
    copy_page(&source, &mut standby);
    order(&mut standby, FORCE);
    assert_eq!(state(&standby).site.unwrap().copied, Default::default());
    for (site, branch) in [(&mut source, 3), (&mut old_disk, 2)] {
        elect(site, 1);
        write(site, "only here", 1);
        let card = standby.reader().view().card();
        order(site, Order::Announce { card, unix_ms: 3000 });
        assert_eq!(state(site).site.unwrap().role, Role::Fenced { branch });
    }
}

fn adopt(standby: &mut Machine, source: &Machine) {
    step(standby, SiteStep::Adopt(source.reader().view().card()));
}

fn further_standby(source: &Machine) -> Machine {
    let mut standby = cluster(3, FEATURE_LEVEL);
    order(&mut standby, Order::Attach);
    install(&mut standby, snapshot(source));
    standby
}

const FORCE: Order = Order::Force {
    attempt: 1,
    unix_ms: 2000,
    is_detached: false,
};

#[test]
fn third_site_keeps_the_writes_that_its_source_lost_before_a_switch() {
    // The third site has fewer revisions than the branch of the switch, as many, or more.
    for lost in [1, 2, 3] {
        let (mut source, mut forced) = pair();
        let mut old_disk = copy_of(&source);
        for _ in 0..lost {
            write(&mut source, "lost", 1);
        }
        let mut third = further_standby(&source);
        elect(&mut old_disk, 2);
        write(&mut old_disk, "x", 1);
        write(&mut old_disk, "y", 1);
        adopt(&mut forced, &old_disk);
        copy_page(&old_disk, &mut forced);
        order(&mut forced, FORCE);

        install(&mut third, snapshot(&forced));
        assert!(state(&third).contact.trouble.contains("does not go on"));
        adopt(&mut third, &forced);
        assert_eq!(state(&third).site.unwrap().role, Role::Fenced { branch: 2 });
        assert_eq!(third.revision(), 2 + lost);
    }
}

#[test]
fn fenced_site_lists_more_for_a_second_successor_that_has_copied_less() {
    let (mut source, mut first) = pair();
    let mut second = further_standby(&source);
    write(&mut source, "copied once", 1);
    copy_page(&source, &mut first);
    write(&mut source, "lost", 1);
    order(&mut first, FORCE);
    order(&mut second, FORCE);
    for (successor, branch) in [(&first, 3), (&second, 2), (&first, 2)] {
        let card = successor.reader().view().card();
        order(&mut source, Order::Announce { card, unix_ms: 3000 });
        assert_eq!(state(&source).site.unwrap().role, Role::Fenced { branch });
    }
    let restored = SiteInfo {
        id: 9,
        urls: vec!["http://b:2379".to_owned()],
        ..SiteInfo::default()
    };
    order(&mut source, Order::Note(restored));
    let site = state(&source).site.unwrap();
    assert_eq!(site.role, Role::Fenced { branch: 1 });
    assert_eq!(site.writer_urls(), ["http://b:2379"]);
}

#[test]
fn third_site_follows_a_switch_whichever_has_seen_more_elections() {
    for is_third_later in [false, true] {
        let (mut source, mut forced) = pair();
        let mut third = further_standby(&source);
        elect(&mut source, 1);
        write(&mut source, "key", 1);
        adopt(&mut forced, &source);
        copy_page(&source, &mut forced);
        if is_third_later {
            elect(&mut source, 2);
            adopt(&mut third, &source);
            copy_page(&source, &mut third);
        }
        order(&mut forced, FORCE);
        adopt(&mut third, &forced);
        assert_eq!(next(&forced, &third), Progress::Gap);
        install(&mut third, snapshot(&forced));
        assert_eq!(third.revision(), forced.revision());
    }
}

#[test]
fn standby_takes_neither_the_card_nor_a_snapshot_of_a_source_that_has_lost_its_writes() {
    let (mut source, mut standby) = pair();
    let mut old_disk = copy_of(&source);
    write(&mut source, "lost", 1);
    copy_page(&source, &mut standby);
    elect(&mut old_disk, 2);
    write_and_compact(&mut old_disk);
    install(&mut standby, snapshot(&old_disk));
    assert_eq!(standby.revision(), 3);
    adopt(&mut standby, &old_disk);
    assert_eq!(state(&standby).phase, Phase::Stopped);
}

#[test]
fn compacted_or_huge_revisions_need_a_snapshot_which_keeps_the_cluster() {
    let (mut source, mut standby) = pair();
    write(&mut source, "huge", 100_000);
    assert_eq!(next(&source, &standby), Progress::Gap);
    install(&mut standby, snapshot(&source));
    write(&mut source, "key", 1);
    let revision = source.revision();
    commit(&mut source, Command::Compact(revision));
    let_backlog_expire(&mut source);
    assert_eq!(next(&source, &standby), Progress::Gap);

    // One member applies all of it as one batch, and another one entry by entry.
    let mut other = copy_of(&standby);
    let sequence = state(&standby).sequence;
    let commands = [
        Command::Register,
        part(Step::Site(SiteStep::Stage(0, snapshot(&source).into())), sequence),
        part(Step::Site(installation()), sequence + 1),
        Command::Register,
    ];
    let entries = (0..)
        .zip(&commands)
        .map(|(ahead, command)| entry_of(&other, ahead, command.clone()));
    let outcome = other.apply(&entries.collect::<Vec<_>>()).unwrap();
    assert_eq!(
        outcome.events.last().map(|events| events.revision),
        Some(revision)
    );
    for command in commands {
        commit(&mut standby, command);
    }
    let standby = copy_of(&standby);
    assert_eq!(
        (standby.digest(), standby.applied()),
        (other.digest(), other.applied())
    );
    assert_eq!((standby.cluster().uuid, standby.sessions()), (2, 2));
    let [ours, theirs] = [&standby, &source].map(|machine| machine.reader().view());
    assert_eq!(ours.hash_kv(0).unwrap(), theirs.hash_kv(0).unwrap());
    assert_eq!(ours.ttls().unwrap(), [(5, 60)]);
}

#[test]
fn snapshot_that_is_cut_or_of_another_store_replaces_nothing() {
    let (mut source, mut standby) = pair();
    let mut stranger = cluster(3, FEATURE_LEVEL);
    order(&mut stranger, Order::Enrol(standby.reader().view().card()));
    for machine in [&mut source, &mut stranger] {
        write(machine, "a", 1);
        write(machine, "b", 1);
    }
    let whole = snapshot(&source);
    for (bytes, why) in [
        (whole[..whole.len() - 1].to_vec(), "incomplete"),
        (snapshot(&stranger), "does not go on"),
    ] {
        install(&mut standby, bytes);
        assert!(
            state(&standby).contact.trouble.contains(why),
            "{:?}",
            state(&standby)
        );
        assert_eq!(standby.revision(), 2);
    }
}

#[test]
fn only_the_writer_has_leases_writes_and_compactions() {
    let (mut source, standby) = pair();
    assert!(standby.leases().is_empty());
    let seal = Seal {
        reign: Reign::id_of(1, 0),
        successor: Reign::id_of(2, 1),
    };
    let sealed = order(&mut source, Order::Seal { seal, unix_ms: 0 });
    assert_eq!(sealed.leases, [LeaseChange::Revoked(5)]);
    assert_eq!(
        write(&mut source, "key", 1).replies[0].result,
        Err(Error::PermissionDenied)
    );
    assert_eq!(
        commit(&mut source, Command::Compact(2)).replies[0].result,
        Err(Error::PermissionDenied)
    );
    let unsealed = order(&mut source, Order::Unseal(seal));
    assert!(matches!(unsealed.leases[..], [LeaseChange::Granted(lease)] if lease.id == 5));
}

#[test]
fn forced_site_jumps_by_the_time_since_its_last_contact_and_only_once() {
    let (_, mut standby) = pair();
    let force = Order::Force {
        attempt: 1,
        unix_ms: 1000 + 60_000,
        is_detached: false,
    };
    for _ in 0..2 {
        order(&mut standby, force.clone());
        assert_eq!(standby.revision(), 2 + 1_060_000_000);
    }
    assert_eq!(standby.compacted(), standby.revision());
    assert_eq!(standby.leases().len(), 1);
}

#[test]
fn standby_that_turns_to_a_forced_site_lacks_its_writes_since_the_force() {
    let (source, mut forced) = pair();
    let mut late = cluster(3, FEATURE_LEVEL);
    order(&mut late, Order::Attach);
    step(&mut late, SiteStep::Stage(0, snapshot(&source).into()));
    let card = source.reader().view().card();
    step(&mut late, SiteStep::Install(Provenance { card, unix_ms: 9000 }));
    order(&mut forced, FORCE);
    adopt(&mut late, &forced);
    assert_eq!(state(&late).site.unwrap().complete_ms, 1000);
}

#[test]
fn old_levels_data_and_restores_make_no_site() {
    let mut old = cluster(1, 6);
    order(&mut old, Order::Attach);
    let mut used = cluster(1, FEATURE_LEVEL);
    commit(&mut used, Command::LeaseGrant { id: 5, ttl_s: 60 });
    order(&mut used, Order::Attach);
    let (mut restored, _) = pair();
    write(&mut restored, "key", 2000);
    restored.found(&Founding::default()).unwrap();
    for machine in [old, used, copy_of(&restored)] {
        let view = machine.reader().view();
        assert_eq!((view.following(), view.chain().unwrap()), (None, None));
        assert_eq!(
            crate::site::chain::checkpoints(&machine.store().view(), 0).count(),
            0
        );
    }
}

#[test]
fn only_the_first_primary_keeps_the_cluster_id_of_its_bootstrap() {
    let id = |machine: &Machine| state(machine).site.unwrap().cluster_id(&machine.cluster());
    let (mut first, mut second) = pair();
    let mut third = further_standby(&first);
    assert_eq!([&first, &second, &third].map(id), [None, Some(2), Some(3)]);

    order(&mut second, FORCE);
    let card = second.reader().view().card();
    order(
        &mut first,
        Order::Announce {
            card: card.clone(),
            unix_ms: 3000,
        },
    );
    order(&mut first, Order::Rejoin(card));
    install(&mut first, snapshot(&second));
    assert_eq!(first.revision(), second.revision());
    let detach = Order::Force {
        attempt: 1,
        unix_ms: 2000,
        is_detached: true,
    };
    order(&mut third, detach);
    assert_eq!([&first, &second, &third].map(id), [None, Some(2), Some(3)]);

    let mut not_upgraded = cluster(4, SITES);
    order(&mut not_upgraded, Order::Attach);
    assert_eq!(id(&not_upgraded), None);
}

#[test]
fn standby_gets_the_changes_and_times_that_were_compacted_a_moment_ago() {
    let (mut source, mut standby) = pair();
    for round in 1..=3 {
        commit(
            &mut source,
            Command::WallClock {
                unix_ms: round * 1000,
            },
        );
        write(&mut source, "key", 1);
        write(&mut source, "key", 2000);
        // The last change is a deletion, and is in one batch with the compaction.
        let delete = kvorum_model::DeleteRangeRequest {
            range: kvorum_model::KeyRange::point(Bytes::from_static(b"key")),
            prev_kv: false,
        };
        let batch = [
            entry_of(&source, 0, Command::DeleteRange(delete)),
            entry_of(&source, 1, Command::Compact(source.revision() + 1)),
        ];
        source.apply(&batch).unwrap();
        while source.remove_now().unwrap() {}
        assert_eq!(source.reader().view().removed(), source.revision());
    }
    write(&mut source, "later", 1);
    source.maintenance(0).unwrap();
    source.maintenance(4999).unwrap();

    copy_page(&source, &mut standby);
    let [ours, theirs] = [&standby, &source].map(|machine| machine.reader().view());
    assert_eq!(ours.revision(), theirs.revision());
    assert_eq!(ours.chain().unwrap(), theirs.chain().unwrap());
    assert_eq!(crate::inspect::Inspector::new(ours).time_of(3), Some(1000));
}

#[test]
fn backlog_is_bounded_in_size_and_lost_in_a_restart() {
    let (mut source, far_behind) = pair();
    for _ in 0..40 {
        write(&mut source, "key", 1000);
    }
    let in_sync = further_standby(&source);
    write(&mut source, "key", 1);
    compact_all(&mut source);
    assert_eq!(next(&source, &far_behind), Progress::Gap);
    assert!(matches!(next(&source, &in_sync), Progress::Changes(_)));
    assert_eq!(next(&copy_of(&source), &in_sync), Progress::Gap);
}

#[test]
fn standby_at_a_lower_level_gets_a_snapshot_without_newer_records() {
    let (mut source, _) = pair();
    write(&mut source, "first", 2);
    let newer = Bytes::from_static(b"z");
    let batch = Batch {
        writes: vec![(newer.clone(), Some(newer.clone()))],
        mark: source.applied().1,
    };
    source.store().write(batch).unwrap();
    commit(&mut source, Command::Compact(3));

    for level in SITES..=FEATURE_LEVEL {
        let mut standby = cluster(3, level);
        order(&mut standby, Order::Attach);
        install(&mut standby, snapshot_for(&source, level));
        assert_eq!(state(&standby).contact.trouble, "");
        let has_newer = standby.store().view().get(&newer).unwrap().is_some();
        assert_eq!(has_newer, level == FEATURE_LEVEL);

        write(&mut source, "later", 1);
        copy_page(&source, &mut standby);
        while standby.remove_now().unwrap() {}
        let [ours, theirs] = [&standby, &source].map(|machine| machine.reader().view());
        assert_eq!(ours.hash_kv(0).unwrap(), theirs.hash_kv(0).unwrap());
        assert_eq!(ours.ttls().unwrap(), [(5, 60)]);
    }
}
