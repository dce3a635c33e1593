//! The real store, with a fault at each of its file operations in turn: no space, an IO error, a kill, a loss of power.
//!
//! The tree has no seam for its files, so a library below the test ([`shim`]) makes operations fail and records the others.
//! [`user`] works with the store, [`disk`] derives from the record what a crash may leave, and [`recovery`] judges that.
//! The store's threads run freely, so the order of operations differs a little from run to run.
#![allow(clippy::unwrap_used)]

mod disk;
mod recovery;
mod shim;
mod user;

use kvorum_testkit::Random;

use self::disk::{Disk, Image, Survivors};
use self::recovery::Recoveries;
use self::shim::{Action, Event, Failure, Note, Shim, with_shim};
use self::user::Step::{Expire, Flush, Install, Merge, Open, Read, Rebuild, Relieve, Rewrite, Scrub, Write};
use self::user::{Step, Trouble, User};
use super::tests::small;
use super::{LsmStore, damaged_files};
use crate::{Batch, Store};

/// Files are gone, and the pointers that name them are back.
const HARSHEST: &[Survivors] = &[Survivors::Removals];
const ALL_KINDS: &[Survivors] = &[
    Survivors::Nothing,
    Survivors::Everything,
    Survivors::Removals,
    Survivors::Names,
    Survivors::LastName,
    Survivors::Drawn(1),
];

/// Whether each read fails, too, and each error and kill is followed by a power loss at each later operation.
fn is_full() -> bool {
    std::env::var_os("KVORUM_STORE_FAULTS_FULL").is_some()
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    /// Batches that an earlier process has flushed, one by one.
    batches: usize,
    steps: &'static [Step],
}

const CREATION: Scenario = Scenario {
    batches: 0,
    steps: &[Open, Write, Flush, Merge],
};
const RESTART: Scenario = Scenario {
    batches: 1,
    steps: &[Open, Read, Write, Flush],
};
const MERGE: Scenario = Scenario {
    batches: 11,
    steps: &[Write, Flush, Merge],
};
const COLLECTION: Scenario = Scenario {
    batches: 3,
    steps: &[Rewrite],
};
const INSTALL: Scenario = Scenario {
    batches: 1,
    steps: &[Install, Merge],
};
const REBUILD: Scenario = Scenario {
    batches: 1,
    steps: &[Rebuild, Merge],
};
const EXPIRY: Scenario = Scenario {
    batches: 5,
    steps: &[Expire, Write, Expire],
};
const RELIEF: Scenario = Scenario {
    batches: 3,
    steps: &[Relieve, Merge],
};
const REPAIR: Scenario = Scenario {
    batches: 3,
    steps: &[Scrub],
};
const SCENARIOS: [Scenario; 9] = [
    CREATION, RESTART, MERGE, COLLECTION, INSTALL, REBUILD, EXPIRY, RELIEF, REPAIR,
];

impl Scenario {
    fn prepare(self, shim: &Shim) -> Disk {
        let steps = [Write, Flush].repeat(self.batches);
        let empty = Disk::empty();
        let mut disk = empty.after(&undisturbed(shim, &empty, &steps));
        if self.steps.contains(&Scrub) {
            // The first value of this file is dead, the second one live.
            disk.flip_bit("/store/g-1/values/1", 100);
        }
        disk
    }
}

struct Run {
    events: Vec<Event>,
    result: Result<(), Trouble>,
}

/// Runs `work` on the files that a kill leaves of `disk`.
fn run(shim: &Shim, disk: &Disk, work: &dyn Fn(&mut User<'_>) -> Result<(), Trouble>) -> Run {
    disk.crash(Survivors::Everything).write(&shim.disk());
    shim.watch();
    let mut user = User::new(shim);
    let result = work(&mut user);
    user.close();
    let events = shim.take_events();
    assert!(
        disk.after(&events).crash(Survivors::Everything) == Image::read(&shim.disk()),
        "the store has changed its files by a call that shim.c lacks:\n{}",
        listing(&events)
    );
    Run { events, result }
}

fn undisturbed(shim: &Shim, disk: &Disk, steps: &[Step]) -> Vec<Event> {
    let done = run(shim, disk, &|user| {
        steps.iter().try_for_each(|step| user.take(*step))
    });
    done.result.unwrap();
    done.events
}

fn listing(events: &[Event]) -> String {
    let lines: Vec<String> = events
        .iter()
        .enumerate()
        .map(|(position, event)| format!("  {position} {event}"))
        .collect();
    lines.join("\n")
}

/// Takes the steps with one failure. If that ends the store, a restart must bring it back.
fn disturbed(shim: &Shim, disk: &Disk, steps: &[Step], failure: Failure, passes: usize) -> Run {
    run(shim, disk, &|user| {
        if steps[0] != Open {
            user.take(Open)?;
        }
        shim.fail(failure, passes);
        match steps.iter().try_for_each(|step| user.take(*step)) {
            Ok(()) => user.check_value_files()?,
            Err(Trouble::Store(_)) if matches!(failure, Failure::Io | Failure::IoOfChange) => {}
            Err(trouble) => return Err(trouble),
        }
        user.close();
        shim.watch();
        let after: &[Step] = if is_full() { &[Read, Write, Flush] } else { &[Read] };
        after.iter().try_for_each(|step| user.take(*step))
    })
}

/// Makes every `stride`-th operation fail, each in a run of its own. Returns the violations.
fn fail_in_turn(shim: &Shim, scenario: Scenario, failure: Failure, stride: usize) -> Vec<String> {
    let disk = scenario.prepare(shim);
    let mut violations = Vec::new();
    let mut images = 0;
    for runs in 0..10_000 {
        let Run { events, result } = disturbed(shim, &disk, scenario.steps, failure, runs * stride);
        let Some(failed) = events
            .iter()
            .position(|event| matches!(event.action, Action::Failed(_)))
        else {
            result.unwrap();
            assert!(runs > 0, "nothing has failed");
            eprintln!(
                "{:?}, {failure:?}: {runs} faults, {images} images",
                scenario.steps
            );
            return violations;
        };
        let closed = events
            .iter()
            .position(|event| event.action == Action::Note(Note::Closed));
        let is_chosen = |position| Some(position) == closed || is_full() && position >= failed;
        let mut recoveries = Recoveries::new(shim, HARSHEST);
        let result = result.map_err(|trouble| trouble.to_string());
        if let Err(why) = result.and_then(|()| recoveries.check(&disk, &events, &is_chosen)) {
            violations.push(format!(
                "{:?}, {failure:?}, {}: {why}\n{}",
                scenario.steps,
                events[failed],
                listing(&events)
            ));
        }
        images += recoveries.count();
    }
    panic!("the operations of {scenario:?} do not end");
}

/// Shows the first violation whole, and the first line of each.
fn assert_none(violations: &[String]) {
    let heads: Vec<&str> = violations.iter().filter_map(|text| text.lines().next()).collect();
    assert!(violations.is_empty(), "{}\n{}", violations[0], heads.join("\n"));
}

fn check_errors(shim: &Shim, stride: usize) {
    let mut violations = Vec::new();
    for scenario in SCENARIOS {
        // Most operations only read. The long round has time for those of one scenario.
        let fails_reads = is_full() || stride > 1 || scenario.steps == REBUILD.steps;
        let io = if fails_reads {
            Failure::Io
        } else {
            Failure::IoOfChange
        };
        for failure in [io, Failure::NoSpace(3)] {
            violations.extend(fail_in_turn(shim, scenario, failure, stride));
        }
    }
    assert_none(&violations);
}

#[test]
fn errors_at_some_operations_lose_nothing() {
    with_shim(|shim| check_errors(shim, 23));
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn an_error_at_any_operation_loses_nothing() {
    with_shim(|shim| check_errors(shim, 1));
}

#[test]
fn a_power_loss_at_any_operation_keeps_what_was_flushed() {
    with_shim(|shim| {
        for scenario in SCENARIOS {
            let disk = scenario.prepare(shim);
            let events = undisturbed(shim, &disk, scenario.steps);
            let mut recoveries = Recoveries::new(shim, ALL_KINDS);
            if let Err(why) = recoveries.check(&disk, &events, &|_| true) {
                panic!("{scenario:?}: {why}\n{}", listing(&events));
            }
            eprintln!(
                "{:?}: {} events, {} images",
                scenario.steps,
                events.len(),
                recoveries.count()
            );
        }
    });
}

/// A start sees renames that the killed process has not synced. It reports their mark, and removes the files that they replace.
#[test]
#[ignore = "a long round: .ci/run long"]
fn a_start_after_a_kill_relies_on_nothing_that_a_power_loss_takes_back() {
    with_shim(|shim| {
        let mut violations = Vec::new();
        for scenario in SCENARIOS {
            let mut disk = scenario.prepare(shim);
            let mut recoveries = Recoveries::new(shim, if is_full() { ALL_KINDS } else { HARSHEST });
            for last in undisturbed(shim, &disk, scenario.steps) {
                disk.apply(&last);
                let events = undisturbed(shim, &disk, &[Open]);
                let is_chosen = |position| is_full() || position + 1 == events.len();
                if let Err(why) = recoveries.check(&disk, &events, &is_chosen) {
                    violations.push(format!(
                        "{:?}, killed after {last}: {why}\n{}",
                        scenario.steps,
                        listing(&events)
                    ));
                }
            }
            eprintln!("{:?}: {} images", scenario.steps, recoveries.count());
        }
        assert_none(&violations);
    });
}

/// Each such kill leaves the tree one version ahead of the manifest. That must not add up to what counts as damage.
#[test]
fn repeated_kills_between_tree_and_manifest_are_no_damage() {
    with_shim(|shim| {
        let mut disk = COLLECTION.prepare(shim);
        for _ in 0..5 {
            let events = undisturbed(shim, &disk, &[Read, Write, Flush]);
            let switch = events
                .iter()
                .position(|event| event.path.ends_with("/tree/current"));
            disk = disk.after(&events[..=switch.unwrap()]);
        }
    });
}

/// A disk is full in the middle of a write, and has space again for the rest.
#[test]
fn short_writes_are_no_damage() {
    with_shim(|shim| {
        let dir = shim.disk().join("store");
        Image::default().write(&shim.disk());
        shim.shorten_writes();
        let store = LsmStore::create(&dir, small()).unwrap();
        let mut random = Random::new(1);
        // Only a write beyond the tree's buffer can be short for the tree.
        let value = (0..70_000).map(|_| random.next() as u8).collect();
        let writes = vec![("key".into(), Some(value))];
        store.write(Batch { writes, mark: 1 }).unwrap();
        store.flush().unwrap();
        store.scrub(|_| ()).unwrap();
        store.rewrite()().unwrap();
        drop(store);
        assert!(damaged_files(&dir).is_empty());
        LsmStore::open(&dir, small()).unwrap().scrub(|_| ()).unwrap();
    });
}

#[test]
fn planted_bugs_are_found() {
    with_shim(|shim| {
        let is_found = |disk: &Disk, events: &[Event]| {
            let mut recoveries = Recoveries::new(shim, &[Survivors::Nothing]);
            recoveries.check(disk, events, &|_| true).is_err()
        };
        let disk = Disk::empty();
        let events = undisturbed(shim, &disk, CREATION.steps);
        assert!(!is_found(&disk, &events));
        for path in [
            "",
            "/store",
            "/store/CURRENT.tmp",
            "/store/g-1",
            "/store/g-1/MANIFEST.tmp",
            "/store/g-1/tree",
            "/store/g-1/tree/v1.tmp",
            "/store/g-1/tree/current.tmp",
            "/store/g-1/tree/tables",
            "/store/g-1/tree/tables/0",
            "/store/g-1/values",
            "/store/g-1/values/0",
        ] {
            let mut planted = events.clone();
            planted.retain(|event| event.action != Action::Sync || event.path != path);
            assert!(
                is_found(&disk, &planted),
                "no sync of `{path}`:\n{}",
                listing(&events)
            );
        }

        let disk = COLLECTION.prepare(shim);
        let events = undisturbed(shim, &disk, COLLECTION.steps);
        for path in [
            "/store/g-1/values/0",
            "/store/g-1/values/1",
            "/store/g-1/tree/tables/0",
        ] {
            let mut planted = events.clone();
            planted.sort_by_key(|event| event.action != Action::Remove || event.path != path);
            let found = Recoveries::new(shim, HARSHEST).check(&disk, &planted, &|_| true);
            assert!(found.is_err(), "early removal of `{path}`:\n{}", listing(&events));
        }

        assert!(!fail_in_turn(shim, RESTART, Failure::IgnoredError, 1).is_empty());
    });
}
