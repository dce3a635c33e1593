//! Executes each call on the timeline's state and compares the result with the store's answer.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Timeline, after_put, violation};
use crate::check::{Event, Failure, Guard, KeyRange, Kv};

/// A read of a range in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The keys.
    pub range: KeyRange,
    /// An earlier revision to read at.
    pub revision: Option<u64>,
    /// Maximum number of records.
    pub limit: Option<usize>,
    /// Leave out the values.
    pub keys_only: bool,
    /// Leave out the records.
    pub count_only: bool,
}

impl Read {
    /// Reads all current records of `range`.
    pub fn new(range: KeyRange) -> Read {
        Read {
            range,
            revision: None,
            limit: None,
            keys_only: false,
            count_only: false,
        }
    }
}

/// One operation of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads a range, with the changes of the call's earlier steps.
    Read(Read),
    /// Puts a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value. No other put may have the same key and value.
        value: Bytes,
        /// Return the previous record.
        prev_kv: bool,
    },
    /// Deletes a range.
    Delete {
        /// The keys.
        range: KeyRange,
        /// Return the deleted records.
        prev_kv: bool,
    },
}

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The records that were read, replaced or deleted.
    pub kvs: Vec<Kv>,
    /// The number of keys in the range of a read or a delete; 0 for a put.
    pub count: u64,
    /// Whether the limit of a read left records out.
    pub more: bool,
}

impl Found {
    /// Creates a result.
    pub fn new(kvs: Vec<Kv>, count: u64, more: bool) -> Found {
        Found { kvs, count, more }
    }
}

#[derive(Clone, Debug)]
struct Answer {
    completed: u64,
    revision: u64,
    succeeded: bool,
    results: Vec<Found>,
}

/// A request in the form of a transaction. Without an answer, it may take effect once or never.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// How it was sent (only for messages).
    pub label: String,
    /// When it was sent, by the clock of all calls.
    pub invoked: u64,
    /// Whether it may be answered from an old state.
    pub is_local: bool,
    /// The conditions.
    pub guards: Vec<Guard>,
    /// The steps if all conditions hold.
    pub success: Vec<Step>,
    /// The steps otherwise.
    pub failure: Vec<Step>,
    answer: Option<Answer>,
}

impl Call {
    /// A call of one step, without conditions.
    pub fn of(step: Step) -> Call {
        Call {
            success: vec![step],
            ..Call::default()
        }
    }

    /// Records the answer: when it came, its header's revision, whether the conditions held, and each step's result.
    pub fn answer(&mut self, completed: u64, revision: u64, succeeded: bool, results: Vec<Found>) {
        self.answer = Some(Answer {
            completed,
            revision,
            succeeded,
            results,
        });
    }

    fn steps(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.success } else { &self.failure }
    }

    /// Whether the answer says that the call changed the store.
    fn wrote(&self, answer: &Answer) -> bool {
        let mut steps = self.steps(answer.succeeded).iter().zip(&answer.results);
        steps.any(|(step, found)| match step {
            Step::Read(_) => false,
            Step::Put { .. } => true,
            Step::Delete { .. } => found.count > 0,
        })
    }

    fn wrong(&self, answer: &Answer, problem: String) -> Failure {
        let (label, revision, steps) = (&self.label, answer.revision, self.steps(answer.succeeded));
        violation(format!(
            "{label} with header revision {revision}: {problem}\n  {steps:?}"
        ))
    }
}

/// The first difference between two results.
fn difference(answered: &Found, due: &Found) -> String {
    let positions = 0..answered.kvs.len().max(due.kvs.len());
    let mut pairs = positions.map(|at| (answered.kvs.get(at), due.kvs.get(at)));
    let describe = |kv: Option<&Kv>| match kv {
        Some(kv) => format!("{:?} = {}", kv.key, crate::check::history::Brief(kv)),
        None => "no record".to_owned(),
    };
    match pairs.find(|(one, other)| one != other) {
        Some((answered, due)) => format!("{} instead of {}", describe(answered), describe(due)),
        None => {
            let (answered, due) = ((answered.count, answered.more), (due.count, due.more));
            format!("count and more are {answered:?} instead of {due:?}")
        }
    }
}

impl Timeline {
    /// Executes a call on the state at `revision`. Returns whether its conditions hold, its results and its changes.
    fn execute(&self, call: &Call, revision: u64) -> (bool, Vec<Found>, Vec<Event>) {
        let succeeded = call.guards.iter().all(|guard| {
            let record = self.state(&KeyRange::single(guard.key.clone()), revision).pop();
            record.map(|kv| kv.value) == guard.value
        });
        let (mut results, mut events) = (Vec::new(), Vec::<Event>::new());
        for step in call.steps(succeeded) {
            let current = |range: &KeyRange| -> Vec<Kv> {
                let before = self.state(range, revision).into_iter();
                let mut records: BTreeMap<Bytes, Kv> = before.map(|kv| (kv.key.clone(), kv)).collect();
                for event in events.iter().filter(|event| range.contains(event.key())) {
                    match event {
                        Event::Put(kv) => records.insert(kv.key.clone(), kv.clone()),
                        Event::Delete { key, .. } => records.remove(key),
                    };
                }
                records.into_values().collect()
            };
            results.push(match step {
                Step::Read(read) => {
                    let mut kvs = match read.revision {
                        Some(earlier) => self.state(&read.range, earlier),
                        None => current(&read.range),
                    };
                    let (count, limit) = (kvs.len(), read.limit.unwrap_or(usize::MAX));
                    kvs.truncate(if read.count_only { 0 } else { limit });
                    if read.keys_only {
                        kvs.iter_mut().for_each(|kv| kv.value.clear());
                    }
                    Found::new(kvs, count as u64, !read.count_only && count > limit)
                }
                Step::Put { key, value, prev_kv } => {
                    let previous = current(&KeyRange::single(key.clone())).pop();
                    events.push(Event::Put(after_put(previous.as_ref(), key, value, revision + 1)));
                    Found::new(previous.into_iter().filter(|_| *prev_kv).collect(), 0, false)
                }
                Step::Delete { range, prev_kv } => {
                    let kvs = current(range);
                    events.extend(kvs.iter().map(|kv| Event::Delete {
                        key: kv.key.clone(),
                        revision: revision + 1,
                    }));
                    let count = kvs.len() as u64;
                    Found::new(if *prev_kv { kvs } else { Vec::new() }, count, false)
                }
            });
        }
        (succeeded, results, events)
    }

    fn check_answer(&self, call: &Call, answer: &Answer) -> Result<(), Failure> {
        let wrong = |problem| Err(call.wrong(answer, problem));
        let (revision, wrote) = (answer.revision, call.wrote(answer));
        if !(super::FIRST + u64::from(wrote)..=self.revision()).contains(&revision) {
            return wrong(format!("the timeline ends at revision {}", self.revision()));
        }
        let (succeeded, results, events) = self.execute(call, revision - u64::from(wrote));
        if succeeded != answer.succeeded || results.len() != answer.results.len() {
            return wrong(format!(
                "it took the wrong steps for the conditions {:?}",
                call.guards
            ));
        }
        if let Some((answered, due)) = answer
            .results
            .iter()
            .zip(&results)
            .find(|(one, other)| one != other)
        {
            return wrong(difference(answered, due));
        }
        if wrote && events != self.changes[&revision] {
            return wrong(format!("that revision is {:?}", self.changes[&revision]));
        }
        Ok(())
    }

    /// Checks that
    /// - each answer is the result of its call at the revision of its header, and its changes are that revision's;
    /// - no answer is older than one that came before the call was sent, unless the call is local;
    /// - each revision that changes a key of `written` has exactly one writer among the calls.
    ///
    /// A call without an answer that only deletes may explain several revisions: a repeated delete can pass.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_calls(&self, calls: &[Call], written: &KeyRange) -> Result<(), Failure> {
        let answered = || {
            calls
                .iter()
                .filter_map(|call| Some((call, call.answer.as_ref()?)))
        };
        // By time: the newest revision of all answers so far.
        let mut newest: Vec<(u64, u64)> = answered()
            .map(|(_, answer)| (answer.completed, answer.revision))
            .collect();
        newest.sort_unstable();
        for at in 1..newest.len() {
            newest[at].1 = newest[at].1.max(newest[at - 1].1);
        }
        let known_before = |call: &Call| {
            let earlier = &newest[..newest.partition_point(|(completed, _)| *completed < call.invoked)];
            earlier.last().map_or(0, |(_, revision)| *revision)
        };
        let mut explained = BTreeSet::new();
        for (call, answer) in answered() {
            self.check_answer(call, answer)?;
            let (known, wrote) = (known_before(call), call.wrote(answer));
            if !call.is_local && answer.revision < known + u64::from(wrote) {
                return Err(call.wrong(answer, format!("an earlier answer had revision {known}")));
            }
            if wrote && !explained.insert(answer.revision) {
                return Err(call.wrong(answer, "another call wrote that revision".to_owned()));
            }
        }
        let mut open: Vec<&Call> = calls.iter().filter(|call| call.answer.is_none()).collect();
        for (&revision, events) in &self.changes {
            if explained.contains(&revision) || !events.iter().any(|event| written.contains(event.key())) {
                continue;
            }
            let explains =
                |call: &&Call| known_before(call) < revision && self.execute(call, revision - 1).2 == *events;
            let Some(writer) = open.iter().position(explains) else {
                return Err(violation(format!(
                    "no call explains revision {revision}: {events:?}"
                )));
            };
            if events.iter().any(|event| matches!(event, Event::Put(_))) {
                open.remove(writer);
            }
        }
        Ok(())
    }
}
