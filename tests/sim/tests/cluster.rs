//! The simulated clusters of each CI run. `docs/internals/testing.md` says how to run more, and how to replay one.
//!
//! Determinism comes first: every other test waits for it, because without it no seed means anything.
#![allow(clippy::unwrap_used)]

mod forks;
mod full_disks;
mod wide;

use std::ops::Range;
use std::sync::OnceLock;

use kvorum_sim::{Bug, Incident, Kind, Mark, Marks, Plan, Report, Trial, run, run_all};

/// A seed whose world has many members, snapshots and restarts.
const TWICE: u64 = 3;
const FIRST_SEED: u64 = 101;
/// Worlds that a planted bug may take to show itself.
const BUG_WORLDS: u64 = 80;

fn traced(seed: u64) -> Report {
    run(&Plan {
        trace: true,
        ..Plan::new(seed)
    })
}

/// Runs one world twice, once for all tests.
fn determinism() -> &'static Result<(), String> {
    static RESULT: OnceLock<Result<(), String>> = OnceLock::new();
    RESULT.get_or_init(|| {
        let (one, two) = (traced(TWICE), traced(TWICE));
        let (left, right) = (one.text.unwrap(), two.text.unwrap());
        if let Some((at, (left, right))) = left
            .lines()
            .zip(right.lines())
            .enumerate()
            .find(|(_, (l, r))| l != r)
        {
            return Err(format!(
                "seed {TWICE} has two traces. They differ at line {}:\n{left}\n{right}",
                at + 1
            ));
        }
        if left != right || one.trace != two.trace {
            return Err(format!(
                "seed {TWICE} has two traces: {:?}, {:?}",
                one.trace, two.trace
            ));
        }
        if traced(TWICE + 1).trace == one.trace {
            return Err("two seeds have the same trace".into());
        }
        Ok(())
    })
}

fn require_determinism() {
    assert!(determinism().is_ok(), "see a_same_seed_same_trace");
}

#[test]
fn a_same_seed_same_trace() {
    determinism().as_ref().unwrap();
}

/// Runs these worlds, of which none may fail.
fn heal(kind: Kind, seeds: Range<u64>) -> Vec<Report> {
    require_determinism();
    let plans: Vec<Plan> = seeds.map(|seed| kind.plan(seed)).collect();
    let reports = kind.run_all(&plans, |report| println!("{}", report.summary()));
    let failed = reports.iter().filter(|report| report.failure.is_some());
    let failures: Vec<String> = failed.map(Report::summary).collect();
    assert!(
        failures.is_empty(),
        "replay one with KVORUM_SIM_KIND={} KVORUM_SIM_SEED=n:\n{}",
        kind.name(),
        failures.join("\n")
    );
    reports
}

/// A joint configuration waits for a member that is down. That member returns, ends the change, and dies again between two
/// looks. The others are a quorum only from then on, so the earlier wait is no failure.
#[test]
fn a_majority_counts_only_since_the_configuration_that_makes_it_one() {
    const SEED: u64 = 202_701_032_611;
    heal(Kind::Wide, SEED..SEED + 1);
}

/// One of the two restored members takes ten seconds to install a snapshot, and the third member has another history.
#[test]
fn a_member_that_is_kept_out_makes_no_majority() {
    const SEED: u64 = 3_588_314_747;
    heal(Kind::Disaster, SEED..SEED + 1);
}

/// The leader hands over while it sends a snapshot to a member that the quorum needs.
#[test]
fn the_snapshot_of_a_former_leader_does_not_displace_that_of_its_successor() {
    const SEED: u64 = 7_000_000_384;
    heal(Kind::Long, SEED..SEED + 1);
}

/// A learner catches up over a narrow link with a long round trip. Each overtaken append would cost it two round trips.
#[test]
fn narrow_links_keep_their_order() {
    const SEED: u64 = 699_286_603;
    heal(Kind::Rescue, SEED..SEED + 1);
}

/// The vote of a slow follower waits for five minutes behind the entries that it has received before.
#[test]
fn terms_count_only_after_the_backlog_of_a_voter() {
    const SEED: u64 = 699_288_491;
    heal(Kind::Wide, SEED..SEED + 1);
}

/// The clients write faster than one follower applies, so that follower sheds its own clients. It catches up in the end.
#[test]
fn a_slow_applier_may_shed_until_it_has_caught_up() {
    const SEED: u64 = 3_542_574_083;
    heal(Kind::Wide, SEED..SEED + 1);
}

/// Seven members replicate one entry in each round trip.
#[test]
fn the_last_writes_may_wait_for_each_other() {
    const SEED: u64 = 3_588_315_388;
    heal(Kind::Wide, SEED..SEED + 1);
}

#[test]
fn b_first_busy_world_heals() {
    heal(Kind::Busy, FIRST_SEED..FIRST_SEED + 1);
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn b_many_worlds_heal_and_every_mark_is_reached() {
    let busy_worlds = kvorum_testkit::count_from("KVORUM_SIM_SEEDS", 15);
    let mut reports = heal(Kind::Busy, FIRST_SEED..FIRST_SEED + busy_worlds);
    reports.extend(heal(Kind::Wide, FIRST_SEED..FIRST_SEED + 8 * busy_worlds));
    reports.extend(heal(Kind::Keyed, 16..17));
    let mut marks = Marks::default();
    reports.iter().for_each(|report| marks.add(&report.marks));
    let missing = marks.missing().into_iter();
    assert_eq!(
        missing
            .filter(|mark| *mark != Mark::HistoryKeptOut)
            .collect::<Vec<_>>(),
        [],
        "never reached in these worlds: {marks:?}"
    );
    let total: [u64; 3] = std::array::from_fn(|at| reports.iter().map(|report| report.operations[at]).sum());
    println!("operations answered, not applied, unknown: {total:?}; {marks:?}");
}

/// The world at which the search for a bug begins, to save time. Any number is right; the test prints the best one.
fn likely_world(bug: Bug) -> u64 {
    match bug {
        Bug::ForwardCalledUnsent | Bug::BootNotFresh | Bug::ApplierUnlimited => 2,
        Bug::InstallRecordLost | Bug::UnknownReportedAsNotApplied => 3,
        Bug::CommitMarkTooHigh => 4,
        Bug::RestartedEmpty => 5,
        Bug::FirstAddressKept => 8,
        Bug::LearnerForgotten => 10,
        Bug::FullDiskNotTold => 13,
        Bug::Silent => 14,
        Bug::CopyTaken | Bug::OneAnswerEnds => 17,
        Bug::MembersNotTold => 53,
        _ => 1,
    }
}

#[test]
fn c_first_planted_bugs_are_found() {
    find_bugs(&Bug::ALL[..3]);
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn c_other_planted_bugs_are_found() {
    find_bugs(&Bug::ALL[3..]);
}

/// Each planted bug is found by one of the first worlds.
fn find_bugs(bugs: &[Bug]) {
    require_determinism();
    for &bug in bugs {
        let first = likely_world(bug);
        let found = (first..=BUG_WORLDS).chain(1..first).find_map(|seed| {
            let report = run(&Plan {
                bug: Some(bug),
                disaster: bug.needs_disaster(),
                keyed: bug.needs_keys(),
                ..Plan::new(seed)
            });
            report.failure.map(|failure| (seed, failure))
        });
        let (seed, failure) = found.unwrap_or_else(|| panic!("{bug:?} was not found in {BUG_WORLDS} worlds"));
        let line: String = failure
            .lines()
            .next()
            .unwrap_or_default()
            .chars()
            .take(150)
            .collect();
        println!("{bug:?}: found by world {seed}: {line}");
    }
}

/// Members of two versions apply the same entries, through crashes, snapshots and changes of membership: their digests
/// agree, no member stops, and the feature level rises after the last member is upgraded, not before.
#[test]
fn d_members_are_upgraded_one_at_a_time() {
    upgrade(1..=1);
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn d_members_are_upgraded_in_more_worlds() {
    // In this world, the members agree before the upgrade has finished.
    upgrade(58..=58);
    upgrade(2..=kvorum_testkit::scaled(8));
}

fn upgrade(seeds: std::ops::RangeInclusive<u64>) {
    require_determinism();
    let plans = seeds.map(|seed| Plan {
        upgrade: true,
        ..Plan::new(seed)
    });
    for report in run_all(plans.collect(), |report| println!("{}", report.summary())) {
        assert_eq!(report.failure, None, "seed {}", report.seed);
        assert_eq!(
            report.feature_level,
            kvorum_mvcc::FEATURE_LEVEL,
            "seed {}",
            report.seed
        );
    }
}

/// A majority comes back from old copies of their directories, and acknowledged writes are lost: those who agree serve, those
/// who have more are kept out and say so, and nobody ends.
#[test]
#[ignore = "a long round: .ci/run long"]
fn e_those_with_another_history_are_kept_out() {
    require_determinism();
    let plans = (1..=kvorum_testkit::scaled(8)).map(|seed| Plan {
        disaster: true,
        duration: 30_000_000,
        ..Plan::new(seed)
    });
    let mut marks = Marks::default();
    for report in run_all(plans.collect(), |report| println!("{}", report.summary())) {
        assert_eq!(report.failure, None, "seed {}", report.seed);
        marks.add(&report.marks);
    }
    assert!(marks.count(Mark::HistoryKeptOut) > 0);
}

/// One member is slow, behind or damaged: the others keep their speed, and the member recovers if it can. Each trial fails
/// with its planted bug.
#[test]
#[ignore = "a long round: .ci/run long"]
fn f_one_sick_member_does_not_harm_the_others() {
    require_determinism();
    let worlds = kvorum_testkit::count_from("KVORUM_SIM_TRIALS", 2);
    for trial in Trial::ALL {
        for seed in 1..=worlds {
            assert_eq!(trial.run(seed).failure, None, "{trial:?}, seed {seed}");
        }
        let failure = (1..=4).find_map(|seed| trial.run_with_bug(seed).failure);
        let failure = failure.unwrap_or_else(|| panic!("the bug of {trial:?} was not found"));
        println!("{trial:?}: {}", failure.lines().next().unwrap());
    }
}

/// The leader is lost or connections break: clients of the other members hardly notice. Each incident fails with its
/// planted bug.
#[test]
#[ignore = "a long round: .ci/run long"]
fn g_clients_hardly_notice_an_incident() {
    require_determinism();
    let worlds = kvorum_testkit::count_from("KVORUM_SIM_INCIDENTS", 1);
    for incident in Incident::ALL {
        for seed in 1..=worlds {
            assert_eq!(incident.run(seed).failure, None, "{incident:?}, seed {seed}");
        }
        let failure = (1..=4).find_map(|seed| incident.run_with_bug(seed).failure);
        let failure = failure.unwrap_or_else(|| panic!("the bug of {incident:?} was not found"));
        println!("{incident:?}: {}", failure.lines().next().unwrap());
    }
}

#[test]
fn h_writes_of_callers_that_left_are_not_proposed() {
    require_determinism();
    assert_eq!(Incident::CallersLeave.run(1).failure, None);
    let failure = Incident::CallersLeave.run_with_bug(1).failure.unwrap();
    assert!(failure.contains("whose caller has been gone"), "{failure}");
}

#[test]
fn i_retries_under_idempotency_keys_take_effect_once() {
    let reports = heal(Kind::Keyed, 4..5);
    assert!(
        reports[0].marks.count(Mark::KeyedRetryReplayed) > 0,
        "{:?}",
        reports[0].marks
    );
}
