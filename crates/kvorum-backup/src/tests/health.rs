//! A green backup restores its newest moment, and keeping it so takes few requests.

use super::*;
use crate::archive::OWNER;
use crate::names::Changes;

/// A backup that has caught up: in S3 after and during an upgrade, and in a directory.
fn worlds() -> [World; 3] {
    [(BUCKET, true), (BUCKET, false), ("/no/such/directory", true)].map(|(location, is_upgraded)| {
        let mut world = World::new(&Memory::default(), 1, Some("key"));
        world.options.location = Location::of(location, Arc::new(world.memory.clone()));
        world.cluster().is_upgraded = is_upgraded;
        world.cluster().has_bulletins = true;
        world.start_all();
        world.pass(10, 1);
        world.pass(4, 0);
        world.expect_green();
        world
    })
}

impl World {
    #[track_caller]
    fn expect_green(&self) {
        for id in self.running.keys() {
            let status = self.status(*id);
            assert!(
                status.error.is_none() && status.revision == Some(self.newest()),
                "m{id}: {status:?}"
            );
        }
        let newest = self.newest() as u64;
        let restored = self.replay(&self.catalog().plan_newest().unwrap(), newest);
        assert_eq!(restored, Ok(self.cluster().state(newest)));
    }

    #[track_caller]
    fn expect_red(&self, id: u64, words: &str) {
        let status = self.status(id);
        assert!(
            status.revision.is_none() && format!("{status:?}").contains(words),
            "m{id}: {status:?}"
        );
    }

    fn bases(&self) -> usize {
        self.memory.names("/end-").len()
    }

    fn cut_newest(&self, kind: &str) {
        let name = self
            .memory
            .names(kind)
            .into_iter()
            .rfind(|name| !name.contains("/end-"));
        self.memory.lock().objects.insert(name.unwrap(), Bytes::new());
    }

    fn fail_verification(&self) {
        self.archive()
            .begin_verification()
            .unwrap()
            .record_failure("rot")
            .unwrap();
    }
}

#[test]
fn a_failed_verification_shows_on_all_members_and_alone_causes_no_base() {
    for mut world in worlds() {
        world.fail_verification();
        world.pass(20, 0);
        (1..=3).for_each(|id| world.expect_red(id, "a verification has failed: rot"));
        world
            .archive()
            .begin_verification()
            .unwrap()
            .record_success()
            .unwrap();
        world.pass(20, 0);
        world.expect_green();
        assert!(world.bases() == 1 && world.status(1).verified_ms.is_some());
    }
}

#[test]
fn damage_causes_one_base_an_hour_also_after_a_restart_unless_an_operator_asks() {
    for mut world in worlds() {
        let damage = |world: &mut World, kind| {
            world.cut_newest(kind);
            world.fail_verification();
            world.pass(30, 0);
        };
        damage(&mut world, "changes/");
        world.expect_green();
        world.start_all();
        damage(&mut world, "bases/");
        (1..=3).for_each(|id| world.expect_red(id, "is truncated"));
        assert_eq!(world.bases(), 2);
        world.archive().ask_for_base().unwrap();
        world.pass(30, 0);
        world.expect_green();
        damage(&mut world, "bases/");
        assert_eq!(world.bases(), 3);
        world.cluster().cluster_ms += 3_600_000;
        world.pass(6, 0);
        world.expect_green();
        assert_eq!(world.bases(), 4);
    }
}

#[test]
fn the_writer_finds_damage_by_itself_and_mends_changes_from_its_log() {
    for mut world in worlds() {
        let before = world.newest();
        world.cluster().purged.values_mut().for_each(|log| *log = (0, 0));
        world.cluster().keeps_log = true;
        world.cut_newest("changes/");
        world.pass(80, 1);
        world.pass(4, 0);
        world.expect_green();
        assert_eq!(world.bases(), 2);
        world.check([before]);
    }
}

#[test]
fn a_vanished_backup_is_begun_anew_only_on_request() {
    for mut world in worlds() {
        let objects = std::mem::take(&mut world.memory.lock().objects);
        world.pass(20, 1);
        world.expect_red(2, "vanished");
        world.memory.lock().objects = objects;
        world.pass(30, 0);
        world.expect_green();
        assert!(world.bases() == 1 && world.catalog().gaps().is_empty());

        world.memory.lock().objects.clear();
        world.start_all();
        world.pass(20, 1);
        (1..=3).for_each(|id| world.expect_red(id, "vanished"));
        assert!(world.memory.names("").is_empty());
        world.options.location.allow_new_backup().unwrap();
        world.pass(30, 0);
        world.expect_green();
        assert!(world.memory.names("anew").is_empty());
    }
}

#[test]
fn a_backup_that_vanishes_right_after_its_first_base_is_not_begun_anew() {
    let mut world = World::new(&Memory::default(), 1, None);
    world.running.retain(|id, _| *id == 1);
    for _ in 0..30 {
        if world.bases() == 0 {
            world.pass(1, 0);
        }
    }
    assert_eq!(world.bases(), 1);
    world.memory.lock().objects.clear();
    world.pass(20, 1);
    world.expect_red(1, "vanished");
    assert!(world.memory.names("").is_empty());
}

#[test]
fn no_member_reports_the_revision_or_the_verification_of_a_backup_that_was_begun_anew() {
    let [mut world, ..] = worlds();
    let archive = world.archive();
    archive.begin_verification().unwrap().record_success().unwrap();
    world.pass(22, 0);
    assert!(world.status(3).verified_ms.is_some());

    // Only the writer sees the empty location.
    world.memory.lock().objects.clear();
    world.options.location.allow_new_backup().unwrap();
    let mut has_awaited_base = false;
    for _ in 0..30 {
        world.pass(1, 0);
        has_awaited_base |= world.status(3).revision.is_none();
    }
    assert!(has_awaited_base);
    world.expect_green();
    (1..=3).for_each(|id| assert_eq!(world.status(id).verified_ms, None, "m{id}"));
}

#[test]
fn a_member_with_an_empty_location_or_a_copy_says_that_it_is_not_shared() {
    for mut world in worlds() {
        for objects in [BTreeMap::new(), world.memory.objects()] {
            world.pass(40, 1);
            let apart = Memory::default();
            apart.lock().objects = objects.clone();
            world.options.location =
                Location::of(&world.options.location.to_string(), Arc::new(apart.clone()));
            world.start(3);
            world.pass(20, 1);
            world.expect_red(3, "do not share");
            assert!(apart.objects() == objects && world.status(2).error.is_none());
        }
    }
}

#[test]
fn a_lost_head_leaves_no_gap_and_a_lost_owner_admits_no_other_key() {
    for mut world in worlds() {
        world.running.clear();
        world.pass(5, 1);
        world
            .memory
            .lock()
            .objects
            .retain(|name, _| !name.ends_with("head") && !name.ends_with(".json"));
        let before = world.memory.objects();
        let key = world.options.key.take();
        world.start_all();
        world.pass(5, 1);
        world.expect_red(2, "is encrypted");
        assert_eq!(world.memory.objects(), before);
        world.options.key = key;
        world.start_all();
        world.pass(8, 0);
        world.expect_green();
        assert_eq!(world.bases(), 1);
    }
}

#[test]
fn an_unreadable_entry_leaves_a_gap_only_if_no_member_can_read_it() {
    for (damaged, gaps) in [(&[2][..], 0), (&[1, 2, 3][..], 1)] {
        for mut world in worlds() {
            (0..5).for_each(|_| world.write());
            let index = world.newest() as u64 - 1;
            world
                .cluster()
                .unreadable
                .extend(damaged.iter().map(|id| (*id, index)));
            world.pass(700, 0);
            assert_eq!(world.catalog().gaps().len(), gaps, "{damaged:?}");
            world.check([world.newest()]);
        }
    }
}

#[test]
fn a_writer_without_the_next_entries_leaves_them_to_a_member_that_has_them() {
    for mut world in worlds() {
        (0..5).for_each(|_| world.write());
        let newest = world.newest() as u64;
        world
            .cluster()
            .purged
            .extend([(2, (newest, 0)), (3, (newest, 0))]);
        world.pass(20, 0);
        world.expect_green();
        assert_eq!(world.bases(), 1);
    }
}

#[test]
fn a_backup_that_keeps_failing_gives_up_a_log_that_has_filled_the_disk() {
    for mut world in worlds() {
        let is_released = |world: &World| world.cluster().purged[&2].1 == u64::MAX;
        world.memory.lock().is_away = true;
        world.cluster().is_log_full = true;
        world.pass(20, 1);
        assert!(!is_released(&world), "the outage is short");
        world.cluster().is_log_full = false;
        world.pass(20, 1);
        assert!(!is_released(&world), "the disk has space");
        world.cluster().is_log_full = true;
        world.pass(2, 0);
        assert!(is_released(&world));

        world.memory.lock().is_away = false;
        world.pass(90, 0);
        assert!(!is_released(&world), "the backup works");
        world.expect_green();
    }
}

#[test]
fn another_history_is_refused_although_the_log_has_lost_the_entries() {
    for world in worlds() {
        let before = world.memory.objects();
        let mut forced = World::new(&world.memory, 1, Some("key"));
        forced.cluster().mark = 1;
        forced.cluster().entries_max = 1;
        forced.options.keep = Duration::from_secs(1);
        forced.start_all();
        forced.pass(5, 30);
        (1..=3).for_each(|id| forced.expect_red(id, "another history"));
        assert_eq!(world.memory.objects(), before);
    }
}

#[test]
fn changes_of_a_later_term_than_the_head_are_not_taken_for_another_history() {
    for mut world in worlds() {
        // A leader that stops transfers its leadership, and only the writer stores a head.
        world.elect();
        world.running.retain(|id, _| *id == 1);
        world.running[&1].0.begin_stop(world.cluster().point());
        world.pass(1, 0);
        assert_eq!(world.running[&1].0.stop_outcome(), Some(Ok(())));
        assert_eq!(world.archive().head().unwrap().unwrap().ledger.term, Some(1));

        world.start_all();
        world.pass(12, 1);
        world.pass(4, 0);
        world.expect_green();
        assert_eq!(world.bases(), 1);
    }
}

#[test]
fn another_history_is_found_in_an_object_that_begins_early_and_ends_last() {
    for mut world in worlds() {
        world.running.clear();
        world.write();
        let log = world.cluster().log.clone();
        let mut entries: Vec<Entry> = log.into_iter().map(|(entry, _)| entry).collect();
        entries.last_mut().unwrap().data = Bytes::from("lost");
        let changes = Changes {
            first: 1,
            last: entries.len() as u64,
            end: None,
        };
        world.archive().put_entries(&changes, entries).unwrap();
        world.start(3);
        world.pass(1, 0);
        world.expect_red(3, "another history");
    }
}

#[test]
fn a_damaged_owner_is_written_again_once_it_is_deleted() {
    for mut world in worlds() {
        let intact = world.memory.lock().objects.insert(OWNER.to_owned(), Bytes::new());
        world.start_all();
        world.pass(2, 1);
        (1..=3).for_each(|id| world.expect_red(id, "is damaged; delete it"));
        world.memory.lock().objects.remove(OWNER);
        world.pass(40, 0);
        world.expect_green();
        assert_eq!(world.memory.objects().remove(OWNER), intact);
    }
}

#[test]
fn a_lost_owner_is_not_replaced_in_the_backup_of_another_history() {
    let [world, ..] = worlds();
    world.memory.lock().objects.remove(OWNER);
    let before = world.memory.objects();
    let mut forced = World::new(&world.memory, 1, Some("key"));
    forced.cluster().mark = 1;
    forced.pass(30, 1);
    (1..=3).for_each(|id| forced.expect_red(id, "another history"));
    assert_eq!(world.memory.objects(), before);
}

#[test]
fn after_a_repair_no_revision_before_the_new_base_is_reported() {
    for mut world in worlds() {
        world.cut_newest("bases/");
        world.fail_verification();
        let wall_ms = world.cluster().wall_ms;
        for _ in 0..40 {
            if world.bases() == 2 {
                break;
            }
            world.now += Duration::from_secs(1);
            world.running.get_mut(&2).unwrap().1.poll(world.now, wall_ms);
            // The base has this write, and the changes do not.
            world.write();
            world.running.get_mut(&2).unwrap().2.poll(world.now);
        }
        assert_eq!(world.bases(), 2);
        assert_eq!(world.status(2).revision, Some(world.newest()));
    }
}

#[test]
fn any_member_stores_the_rest_at_its_stop_without_a_leader_or_says_why_not() {
    for (id, is_away) in [(1, false), (2, false), (2, true)] {
        for mut world in worlds() {
            world.write();
            world.running.retain(|running, _| *running == id);
            world.cluster().leader = 0;
            world.memory.lock().is_away = is_away;
            let shared = world.running[&id].0.clone();
            shared.begin_stop(world.cluster().point());
            world.pass(1, 0);
            assert_eq!(shared.stop_outcome().is_none(), is_away);
            assert_eq!(shared.status().error.is_some(), is_away);
            world.memory.lock().is_away = false;
            world.pass(1, 0);
            assert_eq!(shared.stop_outcome(), Some(Ok(())));
            world.check([world.newest()]);
        }
    }
}

#[test]
fn the_last_head_of_a_stopped_writer_does_not_delay_the_next_one() {
    let [mut world, ..] = worlds();
    world.write();
    world.running[&2].0.begin_stop(world.cluster().point());
    world.pass(1, 0);
    // No bulletin has announced that head.
    world.running.remove(&2);
    world.pass(7, 1);
    assert_eq!(world.status(3).writer, "m3");
    world.pass(4, 0);
    world.expect_green();
}

#[test]
fn members_that_only_read_the_head_notice_a_writer_of_another_history() {
    let [_, mut world, _] = worlds();
    world.running.remove(&2);
    let mut head = world.archive().head().unwrap().unwrap();
    head.ledger.term = Some(1001);
    world.archive().put_head(&head).unwrap();
    world.pass(1, 0);
    world.expect_red(3, "another history");
}

#[test]
fn an_unreadable_notice_is_reported_while_changes_are_stored() {
    for mut world in worlds() {
        world.memory.lock().archived = Some("notice");
        world.pass(20, 1);
        world.pass(3, 0);
        assert_eq!(world.status(2).error.as_deref(), Some("archived"));
        world.check([world.newest()]);
    }
}

#[test]
fn retention_keeps_the_old_base_until_the_new_one_is_read_back() {
    let [.., mut world] = worlds();
    world.options.keep = Duration::from_secs(1);
    world.start_all();
    world.memory.lock().archived = Some("bases/");
    world.archive().ask_for_base().unwrap();
    world.pass(8, 0);
    assert_eq!(world.bases(), 2);
    world.memory.lock().archived = None;
    world.pass(20, 0);
    assert_eq!(world.bases(), 1);
}

#[test]
fn retention_keeps_the_base_before_a_damaged_one_that_was_replaced() {
    let [.., mut world] = worlds();
    world.options.keep = Duration::from_secs(100);
    world.start_all();
    world.archive().ask_for_base().unwrap();
    world.pass(50, 1);
    let moment = world.newest();
    world.cut_newest("bases/");
    world.pass(70, 1);
    assert_eq!(world.bases(), 3);
    let plan = world.catalog().plan_revision(moment).unwrap().detour().unwrap();
    let restored = world.replay(&plan, moment as u64);
    assert_eq!(restored, Ok(world.cluster().state(moment as u64)));
    world.pass(80, 0);
    assert_eq!(world.bases(), 1);
}

#[test]
fn an_idle_writer_misses_its_base_before_it_has_reread_all_changes() {
    let [mut world, ..] = worlds();
    world.pass(20, 1);
    world.pass(4, 0);
    world.running.clear();
    world.start(2);
    world.pass(10, 0);
    world
        .memory
        .lock()
        .objects
        .retain(|name, _| !name.contains("bases/"));
    world.now += Duration::from_secs(1800);
    world.pass(10, 0);
    world.expect_green();
}

#[test]
fn the_head_of_a_rival_that_a_slow_writer_has_not_seen_is_no_sign_of_two_locations() {
    let [mut world, ..] = worlds();
    let mut head = world.archive().head().unwrap().unwrap();
    head.writer = 1;
    head.stamp ^= 1;
    world.archive().put_head(&head).unwrap();
    world.start(3);
    // The writer waits for a request meanwhile.
    let wall_ms = world.cluster().wall_ms;
    for _ in 0..15 {
        world.now += Duration::from_secs(1);
        world.running.get_mut(&3).unwrap().1.poll(world.now, wall_ms);
        assert_eq!(world.status(3).error, None);
    }
    world.pass(20, 1);
    world.pass(4, 0);
    world.expect_green();
}

#[test]
fn a_late_listing_causes_no_base_also_after_a_change_of_the_writer() {
    for mut world in worlds() {
        world.memory.lock().unlisted = Some(BTreeSet::new());
        world.archive().ask_for_base().unwrap();
        world.pass(30, 1);
        world.cluster().leader = 2;
        world.pass(4, 1);
        world.memory.lock().unlisted = None;
        world.pass(20, 0);
        world.expect_green();
        assert_eq!(world.bases(), 2);
    }
}

#[test]
fn a_partly_listed_base_of_an_idle_cluster_is_not_removed_as_abandoned() {
    let [mut world, ..] = worlds();
    world.memory.lock().unlisted = Some(BTreeSet::new());
    world.cluster().cluster_ms += 25 * 3_600_000;
    world.pass(1, 0);
    assert_eq!(world.bases(), 2);
    let stored = world.memory.names("bases/");

    let mut bucket = world.memory.lock();
    let unlisted = bucket.unlisted.as_mut().unwrap();
    unlisted.retain(|name| !name.ends_with("/00000000"));
    drop(bucket);
    world.pass(10, 0);
    assert_eq!(world.memory.names("bases/"), stored);
    world.expect_green();
}

#[test]
fn an_idle_cluster_sends_a_twentieth_of_the_requests_of_the_last_release() {
    // In an hour, the writer of 0.3.0 sent 4,320 requests, and so did each other member.
    for members in [1, 3] {
        let [mut world, ..] = worlds();
        world.running.retain(|id, _| members == 3 || *id == 2);
        world.pass(60, 0);
        world.memory.lock().requests = 0;
        world.pass(3600, 0);
        let requests = world.memory.lock().requests;
        assert!(requests * 20 <= members * 4320, "{requests}");
        world.expect_green();
        let now_ms = world.cluster().wall_ms;
        world.catalog().plan_time(now_ms).unwrap();
    }
}

#[test]
fn a_busy_cluster_puts_little_but_its_changes() {
    let [mut world, ..] = worlds();
    world.memory.lock().requests = 0;
    world.memory.lock().puts = 0;
    world.pass(600, 1);
    let bucket = world.memory.lock();
    assert!((300..=321).contains(&bucket.puts) && bucket.requests <= 1000);
}

#[test]
fn during_an_upgrade_an_idle_writer_replaces_the_head_every_two_seconds() {
    let [_, mut world, _] = worlds();
    let mut stamps = BTreeSet::new();
    for _ in 0..5 {
        world.pass(2, 0);
        let head = world.archive().head().unwrap().unwrap();
        assert!(head.is_whole() && stamps.insert(head.stamp));
    }
    assert!(world.memory.names("notice").is_empty());
}

/// Starts a second cluster on copies of the disks, with the same location.
fn clone_of(world: &World) -> World {
    let mut clone = World::new(&world.memory, 1, Some("key"));
    clone.options = world.options.clone();
    clone.word = "clone";
    clone.cluster().log = world.cluster().log.clone();
    clone.cluster().is_upgraded = world.cluster().is_upgraded;
    clone.cluster().has_bulletins = true;
    clone.elect();
    clone.start_all();
    clone
}

#[test]
fn a_displaced_cluster_leaves_one_notice_and_changes_no_data() {
    for mut world in worlds() {
        let mut clone = clone_of(&world);
        clone.pass(10, 1);
        clone.pass(4, 0);
        clone.expect_green();
        let before = world.memory.objects();

        world.pass(40, 1);
        (1..=3).for_each(|id| world.expect_red(id, "another history"));
        let mut archive = world.archive();
        let refusal = archive.check_takeover().unwrap_err().to_string();
        assert!(
            refusal.contains("in term 1") && refusal.contains("in term 2"),
            "{refusal}"
        );
        archive.accept_stored_history();
        assert!(archive.check_takeover().unwrap().is_some());

        assert_eq!(archive.clear_takeover(), Ok(true));
        world.pass(40, 1);
        world.start_all();
        world.pass(40, 1);
        assert!(world.memory.objects() == before);
    }
}

#[test]
fn a_clone_that_stops_before_its_turn_adds_nothing_to_the_later_changes_of_its_original() {
    for mut world in worlds() {
        let mut clone = clone_of(&world);
        clone.running.retain(|id, _| *id == 3);
        clone.pass(1, 0);
        world.pass(4, 1);
        (0..10).for_each(|_| clone.write());
        let before = world.memory.objects();

        let shared = clone.running[&3].0.clone();
        shared.begin_stop(clone.cluster().point());
        clone.pass(1, 0);
        assert!(world.memory.objects() == before);
        clone.expect_red(3, "another history");
    }
}

#[test]
fn a_takeover_notice_is_retried_and_outlasts_the_other_writer_and_damage() {
    for mut world in worlds() {
        let mut clone = clone_of(&world);
        clone.pass(10, 1);
        world.memory.lock().is_full = true;
        world.pass(10, 1);
        world.memory.lock().is_full = false;
        world.pass(20, 0);

        clone.archive().ask_for_base().unwrap();
        clone.pass(40, 0);
        clone.expect_green();
        world.cut_newest("takeover");
        assert!(world.archive().check_takeover().is_err());
    }
}

#[test]
fn heartbeats_wait_for_a_write_a_base_or_a_quarter_of_an_hour() {
    for mut world in worlds() {
        let stored = |world: &World| world.catalog().spans()[0].last().index;
        let first = stored(&world);
        world.word = HEARTBEAT;
        world.pass(60, 1);
        assert_eq!(stored(&world), first);
        assert_eq!(world.status(3).revision, Some(world.newest()));

        type Event = fn(&mut World);
        let events: [Event; 3] = [
            |world| world.cluster().cluster_ms += 900_000,
            |world| world.archive().ask_for_base().unwrap(),
            |world| world.word = "entry",
        ];
        for event in events {
            let waiting = world.cluster().point().index;
            event(&mut world);
            world.pass(30, 1);
            assert!(stored(&world) >= waiting && world.catalog().gaps().is_empty());
        }
        world.pass(4, 0);
        world.expect_green();
    }
}
