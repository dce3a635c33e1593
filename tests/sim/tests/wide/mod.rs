//! Small worlds whose sizes, limits and slowness come from the seed. `tests/seeds/run` runs them with fresh seeds.

use kvorum_sim::{Kind, Plan, Report};
use kvorum_testkit::scaled;

use crate::heal;

fn traced(kind: Kind, seed: u64) -> Report {
    kind.run(&Plan {
        trace: true,
        ..kind.plan(seed)
    })
}

#[test]
fn a_seed_gives_the_same_wide_world_each_time() {
    for kind in [Kind::Wide, Kind::Rescue] {
        assert_eq!(traced(kind, 1).trace, traced(kind, 1).trace);
    }
}

#[test]
fn first_wide_worlds_heal() {
    heal(Kind::Wide, 1..6);
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn survivor_with_an_uncommitted_end_becomes_a_new_cluster() {
    let mut missing = vec![
        "uncommitted writes",
        "an uncommitted configuration",
        "a joint configuration",
    ];
    for seed in 1..=scaled(20) {
        let report = traced(Kind::Rescue, seed);
        assert_eq!(report.failure, None, "seed {seed}");
        let trace = report.text.unwrap();
        missing.retain(|end| !trace.contains(&format!("is forced with {end}")));
    }
    assert!(missing.is_empty(), "no survivor had {missing:?}");
}
