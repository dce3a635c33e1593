//! Worlds whose stores have files, and whose disks fill up.

use std::ops::RangeInclusive;

use kvorum_sim::{Plan, SpaceBug, run_filling, run_with_expiry};
use kvorum_testkit::{count_from, scaled};

fn recover(seeds: RangeInclusive<u64>) {
    let failed = seeds
        .map(|seed| run_filling(seed, None))
        .inspect(|report| println!("{}", report.summary()))
        .filter(|report| report.failure.is_some());
    let failures: Vec<String> = failed.map(|report| report.summary()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn full_clusters_accept_writes_again_after_deletions_in_portions() {
    recover(1..=12);
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn more_full_clusters_recover() {
    recover(13..=count_from("KVORUM_SIM_FULL_DISKS", 50));
}

#[test]
fn a_log_takes_back_the_spare_that_it_gave_to_the_store() {
    recover(377..=377);
}

#[test]
fn full_logs_keep_no_entries_for_a_stuck_follower() {
    recover(1673..=1673);
}

#[test]
fn full_followers_keep_the_room_for_the_end_of_a_lease_although_one_restarts() {
    recover(3_588_315_094..=3_588_315_094);
}

#[test]
fn the_end_of_a_lease_goes_on_when_another_program_gives_its_space_back() {
    recover(699_286_371..=699_286_371);
}

#[test]
fn a_seed_fills_the_disks_in_the_same_way_each_time() {
    assert_eq!(run_filling(1, None).trace, run_filling(1, None).trace);
}

#[test]
fn planted_bugs_of_full_disks_are_found() {
    // The search begins at a likely world, to save time. Any multiple of three is right.
    for (bug, likely_world, symptom) in [
        (SpaceBug::FullStoreIsFatal, 87, "cannot apply: store: no space"),
        (SpaceBug::StartRollsBack, 3, "needs disk space for its start"),
        // The member never finishes the deletion, and is restarted until its log is full, too.
        (SpaceBug::DeletionsUnchecked, 51, "no space for the log"),
        (SpaceBug::NoRoomForLeases, 42, "does not recover"),
        (SpaceBug::PurgeWaitsForWrites, 768, "does not recover"),
        (SpaceBug::LogKeepsSpares, 477, "does not recover"),
    ] {
        // These seeds have one member, which makes them cheap.
        let shows_it = |seed: &u64| {
            run_filling(*seed, Some(bug))
                .failure
                .is_some_and(|why| why.contains(symptom))
        };
        let seed = (likely_world..=3000)
            .step_by(3)
            .find(shows_it)
            .unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?}: found by world {seed}");
        recover(seed..=seed);
    }
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn no_client_notices_when_stores_drop_compacted_history() {
    for seed in 1..=scaled(2) {
        assert_eq!(run_with_expiry(&Plan::new(seed)).failure, None, "seed {seed}");
    }
}
