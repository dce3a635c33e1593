//! The keyspace as an operation in the middle of an applied transaction saw it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_store::StoreError;

use super::{Found, Source, Visit};

/// The revision before a transaction, with the changes of its earlier operations. A transaction writes each key once, so the
/// record of a put is that of the next revision.
pub(crate) struct Place<'a, S> {
    /// A state that has both revisions.
    history: &'a S,
    before: Revision,
    put: BTreeSet<Bytes>,
    deleted: Vec<KeyRange>,
}

impl<'a, S: Source> Place<'a, S> {
    /// The place of the first operation.
    pub fn new(history: &'a S, before: Revision) -> Self {
        Place {
            history,
            before,
            put: BTreeSet::new(),
            deleted: Vec::new(),
        }
    }

    /// Moves behind a put.
    pub fn pass_put(&mut self, key: &Bytes) {
        self.put.insert(key.clone());
    }

    /// Moves behind a deletion.
    pub fn pass_deletion(&mut self, range: &KeyRange) {
        self.deleted.push(range.clone());
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        self.deleted.iter().any(|range| range.contains(key))
    }

    fn put_in<'b>(&'b self, range: &'b KeyRange) -> impl Iterator<Item = &'b Bytes> {
        self.put
            .range(range.key.clone()..)
            .take_while(|key| range.contains(key))
    }

    fn each_of(
        &self,
        each: impl Fn(&S, &KeyRange, Option<Revision>, &mut Visit<'_>) -> Result<(), StoreError>,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        if at.is_some() {
            return each(self.history, range, at, visit);
        }
        let kept = |visit: &mut Visit<'_>| {
            each(self.history, range, Some(self.before), &mut |found| {
                let kv = found.into_kv()?;
                match self.is_deleted(&kv.key) {
                    true => Ok(ControlFlow::Continue(())),
                    false => visit(Found::Known(kv)),
                }
            })
        };
        let put = self
            .put_in(range)
            .map(|key| Ok((key.clone(), self.point(key, None)?)));
        merge(kept, put, visit)
    }
}

impl<S: Source> Source for Place<'_, S> {
    fn revision(&self) -> Revision {
        self.before
    }

    /// The applier has checked the revisions. A later compaction in the same batch has removed nothing yet.
    fn compacted(&self) -> Revision {
        0
    }

    fn live_keys(&self) -> u64 {
        unreachable!("only compares ask for it, and the applier has decided them")
    }

    fn count(&self, range: &KeyRange, at: Option<Revision>) -> Option<u64> {
        let may_overlap = |other: &KeyRange| other.contains(&range.key) || range.contains(&other.key);
        if at.is_some() || self.deleted.iter().any(may_overlap) {
            return self.history.count(range, Some(at?));
        }
        let mut count = self.history.count(range, Some(self.before))?;
        for key in self.put_in(range) {
            // After an error the caller walks over the range, and meets it again.
            count += u64::from(self.point(key, None).ok()??.version == 1);
        }
        Some(count)
    }

    fn point(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        match at {
            Some(_) => self.history.point(key, at),
            None if self.put.contains(key) => self.history.point(key, Some(self.before + 1)),
            None if self.is_deleted(key) => Ok(None),
            None => self.history.point(key, Some(self.before)),
        }
    }

    fn each(&self, range: &KeyRange, at: Option<Revision>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.each_of(S::each, range, at, visit)
    }

    fn each_without_value(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.each_of(S::each_without_value, range, at, visit)
    }
}

/// Visits the records of `below` with the changes in `over`, in key order. A change without a record is a deletion.
pub(crate) fn merge(
    below: impl FnOnce(&mut Visit<'_>) -> Result<(), StoreError>,
    over: impl Iterator<Item = Result<(Bytes, Option<KeyValue>), StoreError>>,
    visit: &mut Visit<'_>,
) -> Result<(), StoreError> {
    let mut over = over.peekable();
    let mut flow = ControlFlow::Continue(());
    below(&mut |found| {
        if over.peek().is_none() {
            flow = visit(found)?;
            return Ok(flow);
        }
        let (kv, mut is_hidden) = (found.into_kv()?, false);
        while flow.is_continue()
            && let Some(change) = over.next_if(|change| !matches!(change, Ok((key, _)) if *key > kv.key))
        {
            let (key, record) = change?;
            is_hidden = key == kv.key;
            if let Some(record) = record {
                flow = visit(Found::Known(record))?;
            }
        }
        if flow.is_continue() && !is_hidden {
            flow = visit(Found::Known(kv))?;
        }
        Ok(flow)
    })?;
    while flow.is_continue()
        && let Some(change) = over.next()
    {
        if let (_, Some(record)) = change? {
            flow = visit(Found::Known(record))?;
        }
    }
    Ok(())
}
