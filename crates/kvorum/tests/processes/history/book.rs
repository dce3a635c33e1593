//! What the clients of one run asked and received, and its judgement. All clients run on one thread, so a counter is
//! their clock.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use kvorum_testkit::check::timeline::{Call, Found, Hold, Timeline};
use kvorum_testkit::check::{Event, History, KeyRange, Kv, Limits, Watcher, linear};

/// An answer that names the leader of an election.
pub struct Leader {
    pub queue: KeyRange,
    pub kv: Kv,
    /// The record must be the oldest of the queue at one of these revisions.
    pub revisions: std::ops::RangeInclusive<u64>,
}

/// Returns what is wrong with an answer, given all changes.
pub type Claim = Box<dyn Fn(&[Event]) -> Option<String>>;

#[derive(Default)]
pub struct Book {
    now: Cell<u64>,
    revision: Cell<u64>,
    /// `None` for a call that was certainly not applied.
    calls: RefCell<Vec<Option<Call>>>,
    /// Whether the faults are over.
    pub is_calm: Cell<bool>,
    /// All changes.
    pub events: RefCell<Vec<Event>>,
    /// The operations on registers, for the checker that needs no revisions.
    pub registers: RefCell<History>,
    pub watchers: RefCell<Vec<Watcher>>,
    pub holds: RefCell<Vec<Hold>>,
    pub leaders: RefCell<Vec<Leader>>,
    pub claims: RefCell<Vec<Claim>>,
    /// The hashes of the keyspace, by revision and compacted revision.
    pub hashes: RefCell<BTreeMap<(i64, i64), u32>>,
    /// The highest revision that a client has tried to compact.
    pub compacted: Cell<u64>,
    /// The ways of calling that have succeeded.
    pub used: RefCell<BTreeSet<String>>,
}

impl Book {
    pub fn tick(&self) -> u64 {
        self.now.set(self.now.get() + 1);
        self.now.get()
    }

    /// A value that no other write has.
    pub fn unique(&self) -> String {
        format!("v{}", self.tick())
    }

    /// The newest revision that an answer has named.
    pub fn revision(&self) -> u64 {
        self.revision.get()
    }

    pub fn note_revision(&self, revision: u64) {
        self.revision.set(self.revision().max(revision));
    }

    /// The last revision in `events`.
    pub fn witnessed(&self) -> u64 {
        self.events.borrow().last().map_or(1, Event::revision)
    }

    pub fn note_use(&self, way: impl Into<String>) {
        self.used.borrow_mut().insert(way.into());
    }

    /// Records a call before it is sent. Returns its number.
    pub fn invoke(&self, label: String, call: Call) -> usize {
        self.invoke_at(self.tick(), label, call)
    }

    /// Records a read that was sent at an earlier tick.
    pub fn invoke_at(&self, tick: u64, label: String, mut call: Call) -> usize {
        (call.label, call.invoked) = (label, tick);
        let mut calls = self.calls.borrow_mut();
        calls.push(Some(call));
        calls.len() - 1
    }

    pub fn answer(&self, number: usize, revision: u64, succeeded: bool, results: Vec<Found>) {
        self.note_revision(revision);
        let call = &mut self.calls.borrow_mut()[number];
        call.as_mut()
            .unwrap()
            .answer(self.tick(), revision, succeeded, results);
    }

    pub fn not_applied(&self, number: usize) {
        self.calls.borrow_mut()[number] = None;
    }

    pub fn summary(&self) -> String {
        format!(
            "{} revisions, {} calls, {} operations on registers, {} watchers, {} holds",
            self.witnessed(),
            self.calls.borrow().len(),
            self.registers.borrow().records().len(),
            self.watchers.borrow().len(),
            self.holds.borrow().len(),
        )
    }

    /// Runs all checkers. Returns the first failure of each.
    pub fn judge(&self, written: &KeyRange) -> Vec<String> {
        let timeline = match Timeline::new(&self.events.borrow()) {
            Ok(timeline) => timeline,
            Err(failure) => return vec![failure.to_string()],
        };
        let calls: Vec<Call> = self.calls.take().into_iter().flatten().collect();
        let (watchers, leaders) = (self.watchers.take(), self.leaders.take());
        let checks = [
            linear::check(&self.registers.borrow(), &Limits::default()).map(drop),
            timeline.check_calls(&calls, written),
            watchers
                .iter()
                .try_for_each(|watcher| timeline.check_watcher(watcher)),
            timeline.check_holds(&self.holds.borrow()),
        ];
        let failures = checks.into_iter().filter_map(Result::err);
        let wrong_leader = leaders.iter().find(|Leader { queue, kv, revisions }| {
            let leads = |revision| timeline.oldest(queue, revision).as_ref() == Some(kv);
            !revisions.clone().any(leads)
        });
        let wrong_leader =
            wrong_leader.map(|it| format!("{:?} did not lead in revisions {:?}", it.kv, it.revisions));
        failures
            .map(|failure| failure.to_string())
            .chain(wrong_leader)
            .chain(
                self.claims
                    .take()
                    .iter()
                    .find_map(|claim| claim(&self.events.borrow())),
            )
            .collect()
    }
}
