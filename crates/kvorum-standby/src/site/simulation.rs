//! Three sites with real state machines switch at random. Calls and entries are late, lost or unanswered, sessions die at any
//! point, and several of them think that they lead. The seed decides everything.

#![allow(clippy::unwrap_used)]

mod session;
mod world;

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use kvorum_testkit::Random;

use self::session::Session;
use self::world::{SITES, World};

/// Mistakes that the simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// A sealed source takes writes again without being told.
    SealExpires,
    /// The source lifts its seal for any attempt.
    UnsealAny,
    /// The standby lifts the seal before its cancellation is committed.
    EarlyUnseal,
    /// The source reads a page without a barrier.
    StalePage,
    /// A site takes each writer that calls it for its successor.
    YieldsToAll,
    /// A forced site names a branch that it has not reached.
    LateBranch,
    /// The standby drops the idempotency keys that it is handed.
    KeysDropped,
    /// The standby drops the users and API tokens that it copies.
    AccountsDropped,
    /// A member gives an entry the present auth revision, and not that at which it has checked the token.
    CallerNotChecked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Switches {
    Planned,
    AlsoForced,
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Returns what has happened, or the broken rule.
fn simulate(seed: u64, switches: Switches, bug: Bug) -> Result<world::Tally, String> {
    const CALM_ROUNDS: u64 = 1500;
    let world = Rc::new(RefCell::new(World::new(seed, switches, bug)));
    let mut random = Random::new(!seed);
    let mut tasks = [const { None::<Task> }; 2 * SITES];
    let faulty_rounds = random.between(1000, 4000);
    for round in 0..faulty_rounds + CALM_ROUNDS {
        let has_faults = round < faulty_rounds;
        if round == faulty_rounds {
            tasks = [const { None }; 2 * SITES];
        }
        world.borrow_mut().has_faults = has_faults;
        // A deposed leader runs now and then.
        let site = random.below(SITES as u64) as usize;
        let at = if has_faults && random.one_in(10) {
            site + SITES
        } else {
            site
        };
        if tasks[at].is_none() || has_faults && random.one_in(500) {
            tasks[at] = Some(Box::pin(Session::new(&world, site).run()));
        }
        tasks[at].take_if(|task| {
            task.as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        });
        world.borrow_mut().advance()?;
    }
    world.borrow().check_rest()
}

fn seeds() -> std::ops::Range<u64> {
    let first: u64 = std::env::var("KVORUM_SITE_FIRST_SEED").map_or(0, |text| text.parse().unwrap());
    first..first + kvorum_testkit::count_from("KVORUM_SITE_SEEDS", 40)
}

fn tally(switches: Switches) -> world::Tally {
    let run = |seed| simulate(seed, switches, Bug::None).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    seeds().map(run).fold(world::Tally::default(), world::Tally::plus)
}

#[test]
fn planned_switches_lose_nothing_and_leave_one_writer() {
    let tally = tally(Switches::Planned);
    // Fresh seeds complete about 17 switches, and must pass, too.
    assert!(
        tally.planned > 3 && tally.unsealed > 5 && tally.snapshots > 50 && tally.replayed > 0,
        "{tally:?}"
    );
    assert!(tally.revoked > 20, "{tally:?}");
}

#[test]
fn forced_switches_lose_only_what_they_name() {
    let tally = tally(Switches::AlsoForced);
    assert!(
        tally.forced > 20 && tally.fenced > 10 && tally.rejoined > 5,
        "{tally:?}"
    );
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn planted_bugs_are_found() {
    for (bug, switches, symptom) in [
        (Bug::SealExpires, Switches::Planned, "two sites take writes"),
        (Bug::UnsealAny, Switches::Planned, "two sites take writes"),
        (Bug::EarlyUnseal, Switches::Planned, "two sites take writes"),
        (Bug::StalePage, Switches::Planned, "a planned switch has lost"),
        (Bug::StalePage, Switches::AlsoForced, "a forced switch has lost"),
        (Bug::YieldsToAll, Switches::AlsoForced, "never copied"),
        (Bug::LateBranch, Switches::AlsoForced, "below its branch"),
        (Bug::KeysDropped, Switches::Planned, "a retry has run again"),
        (Bug::AccountsDropped, Switches::Planned, "has other tokens"),
        (
            Bug::CallerNotChecked,
            Switches::Planned,
            "a revoked token has written",
        ),
    ] {
        let is_found = |seed| simulate(seed, switches, bug).is_err_and(|why| why.contains(symptom));
        assert!((0..3000).any(is_found), "{bug:?}: {symptom}");
    }
}
