//! Where no key lives. The applier needs this only while there is no index of live keys.
//!
//! A range walks over the versions of deleted keys until history is compacted, and over their remains in the store until
//! those are merged away. On the applier all writes wait for it, and etcd's clients ask for the oldest key of a queue in
//! each transaction by which they join one: with 100,000 deleted keys below the prefix, 150 ms each time. So the applier
//! remembers where a range has walked far in vain, and leaves that out until a key is created there.
//!
//! This is knowledge of one member: no answer depends on it.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_model::{KeyRange, Revision};
use kvorum_store::{StoreError, View};

use crate::layout::{after, data_bounds, split_data_key};
use crate::read::{Found, RawScan, scan_between};

/// A walk over so many records without a live key is worth remembering. (Tests remember every one.)
const WALK_MIN: u64 = if cfg!(test) { 2 } else { 1024 };
/// Most gaps. Each one that a range crosses costs it a search.
const GAPS_MAX: usize = 256;

/// Gaps between live keys, as of the applied state. Bounds are places in the store: the prefix of a key's versions, or the
/// place after them. Invariant: gaps do not touch.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The end of each gap by its start.
    ends: BTreeMap<Bytes, Bytes>,
    /// Keys created since the last batch was written: the view that ranges read does not have them yet.
    created: Vec<Bytes>,
}

impl Gaps {
    /// A key is created, whose versions have this prefix.
    pub fn created(&mut self, prefix: Bytes) {
        self.split(&prefix);
        self.created.push(prefix);
    }

    /// The batch is written: views taken from now on have all keys.
    pub fn written(&mut self) {
        self.created.clear();
    }

    fn split(&mut self, prefix: &Bytes) {
        let gap = self.ends.range::<Bytes, _>(..=prefix).next_back();
        let Some((start, end)) = gap.filter(|(_, end)| prefix < *end) else {
            return;
        };
        let (start, end) = (start.clone(), end.clone());
        self.ends.remove(&start);
        // One gap may become two.
        if self.ends.len() + 2 <= GAPS_MAX {
            let parts = [
                (start, Bytes::copy_from_slice(prefix)),
                (after(prefix.to_vec()).into(), end),
            ];
            self.ends
                .extend(parts.into_iter().filter(|(start, end)| start < end));
        }
    }

    /// The view has no live key between these places.
    fn note(&mut self, from: &[u8], to: &[u8]) {
        let (mut from, mut to) = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to));
        // It takes in every gap that it meets.
        while let Some((start, end)) = self.ends.range::<Bytes, _>(..=&to).next_back()
            && *end >= from
        {
            let start = start.clone();
            let end = self.ends.remove(&start).expect("it was just found");
            (from, to) = (from.min(start), to.max(end));
        }
        if self.ends.len() < GAPS_MAX {
            self.ends.insert(from.clone(), to.clone());
            for at in 0..self.created.len() {
                let prefix = self.created[at].clone();
                self.split(&prefix);
            }
        }
    }

    /// What lies between the gaps, from `from` up to `to`.
    fn parts(&self, from: &Bytes, to: &Bytes) -> Vec<(Bytes, Bytes)> {
        if to <= from {
            return Vec::new();
        }
        let (mut parts, mut reached) = (Vec::new(), from.clone());
        let before = self.ends.range::<Bytes, _>(..=from).next_back();
        let within = self
            .ends
            .range::<Bytes, _>((std::ops::Bound::Excluded(from), std::ops::Bound::Excluded(to)));
        for (start, end) in before.into_iter().chain(within) {
            if reached < *start {
                parts.push((reached.clone(), start.clone()));
            }
            reached = reached.max(end.clone());
        }
        if reached < *to {
            parts.push((reached, to.clone()));
        }
        parts
    }
}

/// The newest live records of a range in a view, without known gaps. Where it walks far in vain, it notes a gap.
pub(super) struct LiveScan<'a, V> {
    view: &'a V,
    gaps: &'a RefCell<Gaps>,
    parts: std::vec::IntoIter<(Bytes, Bytes)>,
    scan: Option<RawScan<'a, V>>,
    /// The range.
    from: Bytes,
    to: Bytes,
    /// The end of the part that is scanned.
    part_end: Bytes,
    /// The last live key; since then: records walked over in vain, and gaps crossed.
    last: Option<Bytes>,
    in_vain: u64,
    crossed: u64,
}

impl<'a, V: View> LiveScan<'a, V> {
    pub fn new(view: &'a V, gaps: &'a RefCell<Gaps>, range: &KeyRange) -> Self {
        let (from, to) = data_bounds(range).unwrap_or_default();
        let parts = gaps.borrow().parts(&from, &to).into_iter();
        LiveScan {
            view,
            gaps,
            parts,
            scan: None,
            part_end: from.clone(),
            from,
            to,
            last: None,
            in_vain: 0,
            crossed: 0,
        }
    }

    /// There was no live key since the last one up to this place.
    fn reach(&mut self, place: &[u8]) -> Result<(), StoreError> {
        // Gaps with little between them become one.
        let joins = self.crossed > 1 || self.crossed == 1 && self.in_vain >= WALK_MIN.div_ceil(16);
        if self.in_vain >= WALK_MIN || joins {
            let from: Bytes = match &self.last {
                Some(key) => after(split_data_key(key)?.0.to_vec()).into(),
                None => self.from.clone(),
            };
            if *from < *place {
                self.gaps.borrow_mut().note(&from, place);
            }
        }
        (self.in_vain, self.crossed) = (0, 0);
        Ok(())
    }

    fn step(&mut self) -> Result<Option<Found>, StoreError> {
        loop {
            if let Some(scan) = &mut self.scan {
                let found = scan.next().transpose()?;
                self.in_vain += scan.in_vain;
                if let Some(Found::Stored { key, record }) = found {
                    self.reach(split_data_key(&key)?.0)?;
                    self.last = Some(key.clone());
                    return Ok(Some(Found::Stored { key, record }));
                }
                self.scan = None;
            }
            let Some((from, to)) = self.parts.next() else {
                self.crossed += u64::from(self.part_end < self.to);
                self.part_end = self.to.clone();
                let end = self.to.clone();
                self.reach(&end)?;
                return Ok(None);
            };
            self.crossed += u64::from(self.part_end < from);
            self.part_end = to.clone();
            self.scan = Some(scan_between(self.view, from, to, Revision::MAX));
        }
    }
}

impl<V: View> Iterator for LiveScan<'_, V> {
    type Item = Result<Found, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}
