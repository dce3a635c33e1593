//! Who writes, what an outage costs, and what is kept.

use super::*;
use crate::Stop;

#[test]
fn a_follower_writes_and_others_take_over_within_ten_seconds_and_without_a_gap() {
    take_turns(false);
    take_turns(true);
}

fn take_turns(is_upgraded: bool) {
    let mut world = World::new(&Memory::default(), 1, Some("key"));
    world.cluster().is_upgraded = is_upgraded;
    world.cluster().has_bulletins = is_upgraded;
    world.pass(5, 3);
    let first = world.catalog().spans()[0].first().revision;
    type Event = fn(&mut World);
    let events: [(Event, &str); 6] = [
        (|_| {}, "m2"),
        (|world| drop(world.running.remove(&2)), "m3"),
        (|world| drop(world.running.remove(&3)), "m1"),
        (World::start_all, "m2"),
        (|world| world.cluster().leader = 2, "m1"),
        (|world| world.start(1), "m1"),
    ];
    for (event, writer) in events {
        event(&mut world);
        for _ in 0..12 {
            world.pass(1, 3);
            let (stored, now_ms) = (world.catalog().spans()[0].last(), world.cluster().wall_ms);
            assert!(
                now_ms - stored.wall_ms <= 10_000,
                "{} ms",
                now_ms - stored.wall_ms
            );
        }
        assert_eq!(world.status(1).writer, writer);
    }
    world.pass(3, 0);
    assert_eq!(world.catalog().spans()[0].bases().count(), 1);
    assert_eq!(world.status(3).revision, Some(world.newest()));
    let step = if is_upgraded { 50 } else { 1 };
    world.check((first..=world.newest()).rev().step_by(step));
}

#[test]
fn member_that_has_waited_for_its_leader_continues_what_another_has_begun() {
    // A takeover needs two confirmations, and either may take long.
    (0..2).for_each(wait_while_another_begins);
}

fn wait_while_another_begins(quick_confirmations: usize) {
    let memory = Memory::default();
    let (mut cut_off, mut others) = (World::new(&memory, 1, None), World::new(&memory, 1, None));
    others.cluster = cut_off.cluster.clone();
    others.start_all();
    others.running.remove(&2);
    cut_off.running.retain(|id, _| *id == 2);
    cut_off.cluster().keeps_log = true;
    for _ in 0..quick_confirmations {
        cut_off.cluster().meanwhile.push_back(Box::new(|| ()));
    }
    cut_off.cluster().meanwhile.push_back(Box::new(move || {
        others.pass(6, 1);
        others.write();
        others.write();
    }));

    cut_off.pass(10, 1);
    cut_off.pass(3, 0);
    let catalog = cut_off.catalog();
    assert_eq!((catalog.gaps(), catalog.bases.len()), (vec![], 1));
    cut_off.check([cut_off.newest()]);
    assert_eq!(cut_off.newest(), cut_off.cluster().point().revision);
}

#[test]
fn after_an_outage_the_backup_catches_up_or_names_the_gap() {
    let faults: [fn(&mut Bucket) -> &mut bool; 2] =
        [|bucket| &mut bucket.is_away, |bucket| &mut bucket.is_full];
    for (fault, entries_max) in faults
        .into_iter()
        .flat_map(|fault| [(fault, 10_000), (fault, 100)])
    {
        let mut world = World::new(&Memory::default(), 1, None);
        world.cluster().entries_max = entries_max;
        world.pass(5, 1);
        world.pass(3, 0);
        let before = world.newest();
        *fault(&mut world.memory.lock()) = true;
        world.pass(3600, 1);
        assert!(world.status(2).error.is_some());
        *fault(&mut world.memory.lock()) = false;
        world.pass(700, 0);
        assert_eq!(
            (world.status(2).error, world.status(2).revision),
            (None, Some(world.newest()))
        );
        let catalog = world.catalog();
        let gaps: Vec<_> = catalog
            .gaps()
            .iter()
            .map(|(from, to)| (from.revision, to.revision))
            .collect();
        world.check([before, world.newest()]);
        if entries_max == 100 {
            assert_eq!(gaps, [(before, world.newest())]);
            let refusal = catalog.plan_revision(before + 1).unwrap_err().to_string();
            assert!(refusal.contains(&format!("to revision {before} (")), "{refusal}");
        } else {
            assert_eq!(gaps, []);
            world.check([before + 1, before + 1800]);
        }
    }
}

#[test]
fn a_lost_object_is_named_and_followed_by_a_new_base() {
    for lost in ["changes/", "bases/", "/head", "kvorum-backup.json"] {
        let mut world = World::new(&Memory::default(), 1, None);
        world.pass(10, 2);
        world.pass(3, 0);
        let name = world.memory.names(lost).pop().unwrap();
        world.memory.lock().objects.remove(&name);
        match lost {
            "changes/" => assert!(
                world
                    .catalog()
                    .plan_newest()
                    .unwrap_err()
                    .to_string()
                    .contains("is missing")
            ),
            "bases/" => assert!(
                world
                    .catalog()
                    .plan_newest()
                    .unwrap_err()
                    .to_string()
                    .contains("no complete full backup")
            ),
            _ => world.check([world.newest()]),
        }
        world.pass(610, 1);
        world.pass(3, 0);
        assert_eq!(
            world.catalog().plan_newest().unwrap().stop,
            Stop::Index(world.newest() as u64),
            "{lost}"
        );
        world.check([world.newest()]);
    }
}

#[test]
fn retention_keeps_all_kept_moments_wherever_it_is_killed_and_whatever_the_wall_clock_does() {
    const KEEP_MS: u64 = 30_000;
    let mut world = World::new(&Memory::default(), 1, None);
    world.options.base_interval = Duration::from_secs(20);
    world.start_all();
    world.pass(50, 1);
    world.cluster().wall_ms += 365 * 24 * 3_600_000;
    world.pass(40, 1);
    world.pass(3, 0);
    let (all, now_ms) = (world.memory.lock().objects.clone(), world.cluster().cluster_ms);
    let oldest = world
        .cluster()
        .log
        .iter()
        .rfind(|(_, point)| point.cluster_ms <= now_ms - KEEP_MS)
        .unwrap()
        .1;
    let remove = |world: &World| {
        crate::retention::remove_old(&world.archive(), &world.catalog(), &[], now_ms, KEEP_MS)
    };
    let mut left = Vec::new();
    for deletions in 0.. {
        *world.memory.lock() = Bucket {
            objects: all.clone(),
            deletions_left: Some(deletions),
            ..Bucket::default()
        };
        let is_done = remove(&world).is_ok();
        let catalog = world.catalog();
        // What is listed can be restored, too.
        assert!(catalog.gaps().is_empty() && catalog.spans()[0].first() <= oldest);
        world.check([
            catalog.spans()[0].first().revision,
            oldest.revision,
            world.newest(),
        ]);
        world.memory.lock().deletions_left = None;
        remove(&world).unwrap();
        left.push(world.memory.names(""));
        if is_done {
            break;
        }
    }
    assert!(left.len() > 20 && left.iter().all(|names| *names == left[0]));
    assert!(world.catalog().spans()[0].first().cluster_ms >= oldest.cluster_ms - 25_000);
}

#[test]
fn a_location_belongs_to_one_history_of_one_cluster() {
    let memory = Memory::default();
    let mut first = World::new(&memory, 1, Some("key"));
    first.pass(8, 2);
    let before = memory.lock().objects.clone();
    let refused = |mut other: World, writes: u64, words: &str| {
        other.pass(20, writes);
        let error = other.status(2).error.unwrap();
        assert!(
            error.contains(words) && memory.lock().objects == before,
            "{error}"
        );
    };
    refused(World::new(&memory, 2, Some("key")), 1, "another cluster");
    refused(World::new(&memory, 1, Some("other")), 1, "another key");
    refused(World::new(&memory, 1, None), 1, "is encrypted");
    // A forced new cluster is behind at first, and then has other entries.
    for writes in [0, 30] {
        let mut forced = World::new(&memory, 1, Some("key"));
        forced.word = "forced";
        refused(forced, writes, "another history");
    }
}

#[test]
fn a_time_is_found_unless_the_clock_has_shown_it_twice() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::new(&Memory::default(), 1, None);
    world.pass(20, 1);
    let early = world.cluster().point();
    world.pass(10, 1);
    let after = |world: &World, wall_ms| match world.catalog().plan_time(wall_ms).map(|plan| plan.stop) {
        Ok(Stop::Time { after, .. }) => Ok(after),
        other => Err(other.unwrap_err().to_string()),
    };
    assert!((early.index - 2..=early.index).contains(&after(&world, early.wall_ms).unwrap()));
    assert!(
        after(&world, early.wall_ms + HOUR_MS)
            .unwrap_err()
            .contains("is not kept; the backup has revision")
    );
    // The clock is an hour ahead for a while.
    world.cluster().wall_ms += HOUR_MS;
    world.pass(10, 1);
    world.cluster().wall_ms -= HOUR_MS;
    world.pass(10, 1);
    let late = world.cluster().point();
    world.pass(60, 0);
    assert_eq!(after(&world, late.wall_ms + 30_000), Ok(late.index));
    world.cluster().wall_ms = early.wall_ms - 10_000;
    world.pass(20, 1);
    assert!(
        after(&world, early.wall_ms)
            .unwrap_err()
            .contains("more than once")
    );
}
