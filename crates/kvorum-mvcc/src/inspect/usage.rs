//! The bytes below a prefix, by child.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_store::StoreError;

use super::walk::{Work, each_key};
use super::{ANSWER_BYTES_MAX, Inspector, Part, Scope};
use crate::read::ReadError;

/// The work for counting the history exactly, and for the live keys.
const EXACT_STEPS: u64 = if cfg!(test) { 40 } else { 30_000 };
const LIVE_STEPS: u64 = 4_000_000;

/// The bytes of the keys and values of a key or folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The key, or the prefix of the folder.
    pub path: Bytes,
    /// Whether it is a folder.
    pub is_folder: bool,
    /// The live keys.
    pub keys: u64,
    /// Of their newest versions.
    pub live_bytes: u64,
    /// Of the versions that the next compaction can free.
    pub history_bytes: u64,
}

impl Size {
    fn bytes(&self) -> u64 {
        self.live_bytes + self.history_bytes
    }
}

/// What fills a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The whole prefix.
    pub total: Size,
    /// Its largest children, the largest first.
    pub children: Vec<Size>,
    /// Its largest keys at any depth, without their history.
    pub largest: Vec<Size>,
    /// The history is estimated from a sample.
    pub is_history_estimated: bool,
    /// That sample is not complete yet. Each call completes a part of it.
    pub is_history_partial: bool,
    /// There was no index, and the walk did not reach the end: keys and live bytes are lower bounds.
    pub is_partial: bool,
}

/// The largest of the sizes that it is offered.
struct Largest {
    sizes: Vec<Size>,
    limit: usize,
    /// A size must exceed this to be among them.
    least: u64,
}

impl Largest {
    fn new(limit: usize) -> Largest {
        Largest {
            sizes: Vec::new(),
            limit: limit.max(1),
            least: 0,
        }
    }

    #[inline]
    fn offer(&mut self, path: &[u8], size: &Size) {
        if size.bytes() > self.least {
            self.sizes.push(Size {
                path: Bytes::copy_from_slice(path),
                ..size.clone()
            });
            if self.sizes.len() == 2 * self.limit {
                self.cut();
                self.least = self.sizes.last().map_or(0, Size::bytes);
            }
        }
    }

    fn cut(&mut self) {
        self.sizes.sort_by_key(|size| Reverse(size.bytes()));
        self.sizes.truncate(self.limit);
    }

    fn into_sorted(mut self) -> Vec<Size> {
        self.cut();
        let mut bytes = 0;
        self.sizes.retain(|size| {
            bytes += size.path.len();
            bytes - size.path.len() < ANSWER_BYTES_MAX
        });
        self.sizes
    }
}

/// Bytes of history by child.
type History = BTreeMap<Vec<u8>, u64>;

/// Adds up keys that come in order, one child at a time.
struct Children<'a> {
    scope: &'a Scope,
    largest: Largest,
    history: std::iter::Peekable<std::collections::btree_map::IntoIter<Vec<u8>, u64>>,
    path: Vec<u8>,
    open: Size,
}

impl Children<'_> {
    #[inline]
    fn add(&mut self, key: &[u8], bytes: u64) {
        if !(self.open.is_folder && key.starts_with(&self.path)) {
            let (path, is_folder) = self.scope.child_of(key);
            self.close(Some(path));
            path.clone_into(&mut self.path);
            self.open.is_folder = is_folder;
        }
        self.open.keys += 1;
        self.open.live_bytes += bytes;
    }

    /// Ends the open child, and the children before `next` that have only history.
    #[inline]
    fn close(&mut self, next: Option<&[u8]>) {
        self.largest.offer(&self.path, &self.open);
        (self.open.keys, self.open.live_bytes, self.open.history_bytes) = (0, 0, 0);
        let is_due = |(path, _): &(Vec<u8>, u64)| next.is_none_or(|next| **path <= *next);
        while let Some((path, history_bytes)) = self.history.next_if(is_due) {
            if next == Some(&path) {
                self.open.history_bytes = history_bytes;
            } else {
                let size = Size {
                    is_folder: self.scope.child_of(&path).1,
                    history_bytes,
                    ..Size::default()
                };
                self.largest.offer(&path, &size);
            }
        }
    }
}

impl Inspector {
    /// What fills the scope at the newest revision. `limit` is the number of children, and of largest keys.
    pub fn usage(&self, scope: &Scope, limit: usize) -> Result<Usage, ReadError> {
        let at = self.check(scope, &Part::default())?;
        let mut usage = Usage::default();
        let history = self.history(scope, &mut usage)?;
        usage.total = Size {
            path: scope.prefix.clone(),
            is_folder: true,
            history_bytes: history.values().sum(),
            ..Size::default()
        };
        let mut children = Children {
            scope,
            largest: Largest::new(limit),
            history: history.into_iter().peekable(),
            path: Vec::new(),
            open: Size::default(),
        };
        let (mut largest, mut work) = (Largest::new(limit), Work::new(LIVE_STEPS));
        let mut one = Size {
            keys: 1,
            ..Size::default()
        };
        for range in &scope.ranges {
            let stop = self.each_live(range, at, &mut work, |key, metadata| {
                one.live_bytes = (key.len() + metadata.value_bytes) as u64;
                usage.total.keys += 1;
                usage.total.live_bytes += one.live_bytes;
                largest.offer(key, &one);
                children.add(key, one.live_bytes);
                ControlFlow::Continue(())
            })?;
            usage.is_partial |= stop.is_some();
        }
        children.close(None);
        (usage.children, usage.largest) = (children.largest.into_sorted(), largest.into_sorted());
        Ok(usage)
    }

    /// Counts the history if that is quick, and estimates it otherwise.
    fn history(&self, scope: &Scope, usage: &mut Usage) -> Result<History, StoreError> {
        let add = |history: &mut History, key: &[u8], bytes: u64| {
            *history.entry(scope.child_of(key).0.to_vec()).or_default() += bytes;
        };
        let (mut history, mut work) = (History::new(), Work::new(EXACT_STEPS));
        if self.revision == self.oldest() {
            return Ok(history);
        }
        let live = |range| Some(self.source.keys_at(range, self.revision)?.count(range) as u64);
        usage.is_history_estimated = scope.ranges.iter().filter_map(live).sum::<u64>() > EXACT_STEPS;
        for range in &scope.ranges {
            usage.is_history_estimated = usage.is_history_estimated
                || each_key(&*self.source, range, self.compacted, &mut work, |versions| {
                    let left = self.each_replaced(versions, self.revision, |_, key, bytes| {
                        add(&mut history, key, bytes)
                    })?;
                    Ok(left.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(())))
                })?
                .is_some();
        }
        if usage.is_history_estimated {
            usage.is_history_partial = !self.survey()?;
            history.clear();
            self.each_sampled(scope, |taken| add(&mut history, &taken.key, taken.bytes));
        }
        Ok(history)
    }
}
