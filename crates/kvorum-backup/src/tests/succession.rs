//! A recovered cluster continues in its predecessor's location.

use std::time::Duration;

use super::{Memory, World};
use crate::Liveness;
use crate::archive::OWNER;

const KEY: Option<&str> = Some("the key of both clusters");

/// A cluster that has written its backup for `seconds`, and keeps 100 s of it.
fn running(memory: &Memory, uuid: u128, predecessors: &[u128], seconds: u64) -> World {
    let mut world = World::new(memory, uuid, KEY);
    world.cluster().predecessors = predecessors.to_vec();
    world.options.keep = Duration::from_secs(100);
    world.options.base_interval = Duration::from_secs(20);
    world.start_all();
    world.pass(seconds, 1);
    world
}

fn objects_of(memory: &Memory, uuid: u128) -> Vec<String> {
    memory.names(&format!("{uuid:032x}/"))
}

#[test]
fn successor_takes_the_location_and_old_members_are_refused() {
    let memory = Memory::default();
    assert_eq!(memory.location().owner(), Ok(None));
    let mut old = running(&memory, 1, &[], 20);
    old.pass(4, 0);
    let stored = objects_of(&memory, 1);

    let new = running(&memory, 2, &[1], 20);
    new.check([15]);
    assert_eq!(new.archive().predecessors(), [1]);
    assert!(
        new.archive().earlier()[0]
            .catalog()
            .unwrap()
            .plan_revision(15)
            .is_ok()
    );

    old.start_all();
    old.pass(20, 0);
    assert!(old.status(2).is_refused);
    assert_eq!(objects_of(&memory, 1), stored);
    assert_eq!(memory.location().owner(), Ok(Some(2)));
}

#[test]
fn only_a_successor_of_the_present_owner_takes_the_location() {
    let memory = Memory::default();
    running(&memory, 1, &[], 20);
    running(&memory, 2, &[1], 20);
    let stored = memory.objects();
    assert!(running(&memory, 3, &[], 20).status(2).is_refused);
    assert!(running(&memory, 3, &[1], 20).status(2).is_refused);
    assert_eq!(memory.objects(), stored);
}

#[test]
fn succession_outlasts_an_outage_and_a_lost_owner() {
    let memory = Memory::default();
    running(&memory, 1, &[], 20);
    memory.lock().is_full = true;
    let mut new = running(&memory, 2, &[1], 5);
    memory.lock().is_full = false;
    new.pass(20, 1);

    memory.lock().objects.remove(OWNER);
    assert_eq!(new.archive().uuid(), 2);
    new.pass(20, 1);
    assert_eq!(memory.names(OWNER), [OWNER]);
    assert_eq!(new.archive().predecessors(), [1]);
    new.check([40]);
}

#[test]
fn each_predecessor_is_kept_for_the_retention_after_its_replacement() {
    let memory = Memory::default();
    running(&memory, 1, &[], 20);
    running(&memory, 2, &[1], 60);
    let mut third = running(&memory, 3, &[2], 30);
    let kept = || [1, 2].map(|uuid| !objects_of(&memory, uuid).is_empty());
    assert_eq!(kept(), [true, true]);
    third.pass(60, 1);
    assert_eq!(kept(), [false, true]);
    third.pass(40, 1);
    assert_eq!(kept(), [false, false]);
    assert_eq!(running(&memory, 4, &[3], 10).archive().predecessors(), [3]);
}

#[test]
fn idle_cluster_counts_as_writing_only_with_a_leader() {
    for is_quiet in [false, true] {
        let mut world = World::new(&Memory::default(), 1, KEY);
        world.cluster().is_upgraded = is_quiet;
        world.cluster().has_bulletins = true;
        world.pass(60, 0);
        assert_eq!(watch(&mut world), Liveness::Alive);
        world.cluster().leader = 0;
        assert_eq!(watch(&mut world), Liveness::Silent);
    }
}

fn watch(world: &mut World) -> Liveness {
    let began = world.now;
    let watched = world.archive().watch_writer_while(|| {
        world.pass(1, 0);
        Ok(world.now - began)
    });
    watched.unwrap()
}

/// Cluster 1, which sends few requests, and has stored all of its writes.
fn quiet(memory: &Memory) -> World {
    let mut world = World::new(memory, 1, KEY);
    world.cluster().is_upgraded = true;
    world.cluster().has_bulletins = true;
    world.pass(20, 1);
    world.pass(100, 0);
    world
}

#[test]
fn silence_of_a_location_that_refuses_writes_proves_nothing() {
    let mut world = quiet(&Memory::default());
    world.memory.lock().is_full = true;
    assert_eq!(watch(&mut world), Liveness::Unprompted("full".to_owned()));
}

#[test]
fn tip_includes_the_changes_beyond_the_head() {
    let mut world = quiet(&Memory::default());
    world.pass(10, 1);
    world.pass(3, 0);
    let tip = world.archive().tip().unwrap().unwrap();
    assert!(world.archive().head().unwrap().unwrap().point < tip.point);
    assert_eq!(tip.point, world.cluster().point());
    assert_eq!((tip.term, tip.written_ms), (Some(1), Some(tip.point.wall_ms)));
}

#[test]
fn tip_has_the_mark_that_follows_the_first_head_of_a_term() {
    let mut world = quiet(&Memory::default());
    let mut head = world.archive().head().unwrap().unwrap();
    let first = world.cluster().point().index + 1;
    world.elect();
    world.pass(5, 0);
    head.ledger.term = Some(2);
    head.ledger.awaits_mark = true;
    world.archive().put_head(&head).unwrap();

    let tip = world.archive().tip().unwrap().unwrap();
    assert_eq!(tip.mark.map(|mark| mark.index), Some(first));
}

#[test]
fn displaced_cluster_protests_within_a_minute_and_keeps_its_backup() {
    for case in ["idle", "busy, and nothing can be deleted", "restarted"] {
        let memory = Memory::default();
        let mut original = quiet(&memory);
        memory.lock().deletions_left = case.starts_with("busy").then_some(0);
        running(&memory, 2, &[1], 10);
        memory.lock().deletions_left = None;
        if case == "restarted" {
            original.start_all();
        }
        original.pass(60, u64::from(case != "idle"));
        assert!((1..=3).all(|id| original.status(id).is_refused), "{case}");

        // The notice also binds the next rehearsal.
        let mut copy = running(&memory, 3, &[2], 150);
        let archive = copy.archive();
        let refusal = archive.check_takeover().expect_err(case).to_string();
        assert!(refusal.contains("from a running cluster"), "{refusal}");
        let spared = &archive.earlier()[1];
        assert_eq!(spared.check_takeover(), Ok(None));
        assert!(spared.catalog().unwrap().plan_revision(15).is_ok());

        assert_eq!(archive.clear_takeover(), Ok(true));
        original.pass(60, 1);
        copy.pass(30, 1);
        assert!(objects_of(&memory, 1).is_empty(), "{case}");
    }
}

#[test]
fn minority_and_old_disks_do_not_protest_against_a_recovery() {
    let memory = Memory::default();
    let mut minority = quiet(&memory);
    minority.cluster().leader = 0;
    let successor = running(&memory, 2, &[1], 10);
    minority.pass(60, 0);

    let mut old_disks = World::new(&memory, 1, KEY);
    old_disks.elect();
    old_disks.pass(100, 1);
    assert!(old_disks.status(2).is_refused);
    assert_eq!(successor.archive().takeover(), Ok(None));
}
