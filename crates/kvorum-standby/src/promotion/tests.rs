//! Two standbys with real state machines race for one source. Calls are late, lost or unanswered, sessions die at any point,
//! and several of them think that they lead. The seed decides everything.

#![allow(clippy::unwrap_used)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use kvorum_model::{Command, Event, EventKind, KeyValue, LogEntry, Origin};
use kvorum_mvcc::{ApplyEntry, Founding, MemStore, Options, Payload, StateMachine};
use kvorum_testkit::Random;

use super::*;

/// Mistakes that the simulation must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    None,
    /// All attempts of a standby share a fence.
    OneFence,
    /// A standby does not see the fences of others.
    Blind,
    /// A fence is removed before the cancellation is committed.
    EarlyRelease,
}

type Effect = Box<dyn FnOnce(&mut World)>;
type Task = Pin<Box<dyn Future<Output = ()>>>;

struct World {
    random: Random,
    has_faults: bool,
    fences: BTreeSet<u64>,
    revision: Revision,
    standbys: [StateMachine<MemStore>; 2],
    under_way: Vec<Effect>,
}

impl World {
    fn state(&self, standby: usize) -> Arc<Following> {
        self.standbys[standby].reader().view().following().unwrap()
    }

    fn commit(&mut self, standby: usize, step: &Step, sequence: u64) -> bool {
        let machine = &mut self.standbys[standby];
        let part = step.parts(sequence, usize::MAX).remove(0);
        let entry = ApplyEntry {
            index: machine.applied().1 + 1,
            term: 1,
            payload: Payload::Command(
                LogEntry::new(Origin::default(), Command::StandbyPart(part.to_vec().into())).encode(),
            ),
        };
        machine.apply(&[entry]).unwrap().replies[0].result.is_ok()
    }

    fn promoted(&self) -> Vec<usize> {
        (0..2).filter(|at| !self.state(*at).is_active()).collect()
    }

    fn is_safe(&self) -> bool {
        let promoted = self.promoted();
        let has_all = |at: &usize| self.standbys[*at].revision() == self.revision;
        promoted.len() + usize::from(self.fences.is_empty()) <= 1 && promoted.iter().all(has_all)
    }
}

struct Session {
    world: Rc<RefCell<World>>,
    standby: usize,
    bug: Bug,
    sequence: Cell<Option<u64>>,
    /// What its member has applied.
    seen: RefCell<Arc<Following>>,
}

impl Session {
    /// Waits for the effect, or gives up and leaves it under way.
    async fn call<T: 'static>(&self, effect: impl FnOnce(&mut World) -> T + 'static) -> Result<T, Failure> {
        let answer = Rc::new(Cell::new(None));
        let slot = answer.clone();
        let effect = Box::new(move |world: &mut World| slot.set(Some(effect(world))));
        self.world.borrow_mut().under_way.push(effect);
        std::future::poll_fn(|_| {
            let mut world = self.world.borrow_mut();
            match world.has_faults && world.random.one_in(40) {
                true => Poll::Ready(Err(Failure::Trouble("no answer".to_owned()))),
                false => answer
                    .take()
                    .map_or(Poll::Pending, |answer| Poll::Ready(Ok(answer))),
            }
        })
        .await
    }

    async fn run(self) {
        let work = async {
            recover(&self, &self).await?;
            while self.state().phase != Phase::Promoting {
                self.call(|_| ()).await?;
                release(&self, &self).await?;
            }
            promote(&self, &self).await
        };
        if let Err(failure) = work.await {
            if self.bug == Bug::EarlyRelease {
                let _ = self.set_fence(fence(&self, self.state().attempts), false).await;
            }
            let _ = record(&self, failure).await;
        }
    }
}

impl Standby for Session {
    fn state(&self) -> Arc<Following> {
        let mut world = self.world.borrow_mut();
        if world.random.one_in(2) {
            self.seen.replace(world.state(self.standby));
        }
        self.seen.borrow().clone()
    }

    fn id(&self) -> u32 {
        self.standby as u32 + 1
    }

    async fn apply(&self, step: Step) -> Result<(), Failure> {
        let (standby, sequence) = (self.standby, self.sequence.take().ok_or(Failure::Outdated)?);
        let commit = move |world: &mut World| {
            world
                .commit(standby, &step, sequence)
                .then(|| world.state(standby))
        };
        let state = self.call(commit).await.ok().flatten().ok_or(Failure::Outdated)?;
        self.seen.replace(state);
        self.sequence.set(Some(sequence + 1));
        Ok(())
    }
}

impl Source for Session {
    async fn fences(&self) -> Result<Vec<u64>, Failure> {
        let mut fences = self.call(|world| Vec::from_iter(world.fences.clone())).await?;
        fences.retain(|fence| self.bug != Bug::Blind || fence >> 32 == u64::from(self.id()));
        Ok(fences)
    }

    async fn set_fence(&self, fence: u64, is_up: bool) -> Result<(), Failure> {
        let shift = if self.bug == Bug::OneFence { 32 } else { 0 };
        self.call(move |world| match is_up {
            true => _ = world.fences.insert(fence),
            false => world.fences.retain(|other| other >> shift != fence >> shift),
        })
        .await
    }

    async fn equalize(&self) -> Result<Revision, Failure> {
        let revision = self.call(|world| world.revision).await?;
        let put = |revision: Revision| Event {
            kind: EventKind::Put,
            kv: KeyValue {
                key: "key".into(),
                create_revision: 2,
                mod_revision: revision,
                version: revision - 1,
                ..KeyValue::default()
            },
            prev_kv: None,
        };
        let own = self.world.borrow().standbys[self.standby].revision();
        let (leases, events) = (Vec::new(), (own + 1..=revision).map(put).collect());
        self.apply(Step::Changes { leases, events }).await?;
        self.apply(Step::Proof { revision, hash: 0 }).await?;
        Ok(revision)
    }
}

/// Returns whether a standby was promoted, or the broken rule.
fn simulate(seed: u64, bug: Bug) -> Result<bool, &'static str> {
    let standby = || {
        let (mut machine, mut founding) = (
            StateMachine::open(MemStore::new(), Options::default()).unwrap(),
            Founding::default(),
        );
        founding.following = Some(Following::new(1, 0));
        machine.found(&founding).unwrap();
        machine
    };
    let world = Rc::new(RefCell::new(World {
        random: Random::new(seed),
        has_faults: true,
        fences: BTreeSet::new(),
        revision: 1,
        standbys: [standby(), standby()],
        under_way: Vec::new(),
    }));
    let (mut random, mut tasks) = (Random::new(!seed), [const { None::<Task> }; 4]);
    let faulty_rounds = random.between(50, 1500);
    for round in 0..faulty_rounds + 500 {
        let has_faults = round < faulty_rounds;
        world.borrow_mut().has_faults = has_faults;
        // Without faults, each standby has one leader.
        let at = random.below(if has_faults { 4 } else { 2 }) as usize;
        let (standby, state) = (at % 2, world.borrow().state(at % 2));
        if tasks[at].is_none() || has_faults && random.one_in(100) {
            let session = Session {
                world: world.clone(),
                standby,
                bug,
                sequence: Cell::new(Some(state.sequence)),
                seen: RefCell::new(state.clone()),
            };
            tasks[at] = Some(Box::pin(session.run()));
        }
        tasks[at].take_if(|task| {
            task.as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        });
        let mut world = world.borrow_mut();
        if has_faults && random.one_in(10) {
            let begin = Step::Begin(state.attempts + 1);
            world
                .under_way
                .push(Box::new(move |world| _ = world.commit(standby, &begin, 0)));
        }
        if world.fences.is_empty() && random.one_in(5) {
            world.revision += 1;
        }
        // Mostly the newest call is served, so that some are very late.
        if let Some(last) = world
            .under_way
            .len()
            .checked_sub(1)
            .filter(|_| !has_faults || random.one_in(2))
        {
            let at = if random.one_in(4) {
                random.below(last as u64 + 1) as usize
            } else {
                last
            };
            let effect = world.under_way.remove(if has_faults { at } else { 0 });
            if !has_faults || !random.one_in(30) {
                effect(&mut world);
            }
        }
        if !world.is_safe() {
            return Err("two stores are writable, or a write is lost");
        }
        if round + 1 == faulty_rounds {
            tasks = [const { None }; 4];
        }
    }
    let world = world.borrow();
    match (world.promoted().is_empty(), world.fences.is_empty()) {
        (true, false) => Err("the source stays fenced"),
        (is_following, _) => Ok(!is_following),
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..kvorum_testkit::count_from("KVORUM_PROMOTION_SEEDS", 200)
}

#[test]
fn one_store_is_writable_whatever_fails() {
    let ends =
        seeds().map(|seed| simulate(seed, Bug::None).unwrap_or_else(|why| panic!("seed {seed}: {why}")));
    assert_eq!(
        ends.collect::<BTreeSet<bool>>().len(),
        2,
        "some promotions succeed, and some do not"
    );
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::OneFence, Bug::Blind, Bug::EarlyRelease] {
        let is_found = |seed| simulate(seed, bug).is_err_and(|why| why.starts_with("two stores"));
        assert!((0..5000).any(is_found), "bug {}", bug as u8);
    }
}

#[test]
fn only_fences_of_known_attempts_are_own() {
    let second = 7 << 32 | 2;
    assert!(check_fences(7, 2, &[second - 1, second]).is_ok());
    assert!(check_fences(7, 1, &[second]).is_err());
    assert!(check_fences(8, 2, &[second]).is_err());
    assert!(check_fences(0, 0, &[0]).is_err());
}

#[test]
fn copied_member_needs_a_majority() {
    assert!(check_majority(1, &[]).is_ok());
    assert!(check_majority(1, &[1, 2]).is_ok());
    assert!(check_majority(1, &[2]).is_err());
    assert!(check_majority(1, &[2, 2]).is_err());
}
