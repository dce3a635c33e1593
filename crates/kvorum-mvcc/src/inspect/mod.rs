//! Questions of people about the keyspace: folders, search, sizes, and what has changed when.
//!
//! Each answer comes from one view, and covers only the key ranges of a [`Scope`]. The work of a call is bounded: an
//! incomplete answer names the place to go on from. Nothing here is replicated.

mod census;
mod compression;
mod folders;
mod main_prefix;
mod past;
pub(crate) mod replaced;
mod search;
#[cfg(test)]
mod tests;
mod usage;
mod walk;

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kvorum_model::{KeyRange, Revision};
use kvorum_store::{Store, StoreError, StoreIter, View};

pub use self::census::Census;
pub use self::folders::{Child, Folder};
pub use self::main_prefix::MainPrefix;
pub use self::past::{Difference, Span, Version};
pub use self::search::{Match, Query};
pub use self::usage::{Size, Usage};
use self::walk::{Work, each_key};
use crate::keys::{KeysAt, Metadata, Packed};
use crate::read::{ReadError, ReadView, check_bounds, check_revision};
use crate::timeline::Times;

/// An answer ends after the item with which its keys and values reach this size, in bytes.
const ANSWER_BYTES_MAX: usize = if cfg!(test) { 64 } else { 1 << 20 };

/// The keys that a call looks at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    prefix: Bytes,
    /// They ascend, do not overlap, and none is a single key or empty.
    ranges: Vec<KeyRange>,
    is_restricted: bool,
}

impl Scope {
    /// All keys with this prefix.
    pub fn prefix(prefix: Bytes) -> Scope {
        let ranges = vec![KeyRange::prefix(&prefix)];
        Scope {
            prefix,
            ranges,
            is_restricted: false,
        }
    }

    /// One key.
    pub fn key(key: Bytes) -> Scope {
        let end = successor(&key);
        Scope {
            prefix: key.clone(),
            ranges: vec![KeyRange { key, end }],
            is_restricted: false,
        }
    }

    /// The ranges of keys, in order.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Whether permissions exclude a part of the prefix.
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// The part of this scope in `permitted`: ascending intervals of a first key and an end, if any.
    pub(crate) fn within<'a>(
        &self,
        permitted: impl Iterator<Item = (&'a Bytes, Option<&'a Bytes>)> + Clone,
    ) -> Scope {
        let mut ranges = Vec::new();
        for own in &self.ranges {
            let own_end = (!own.is_from_key()).then_some(&own.end);
            for (key, end) in permitted.clone() {
                let (key, end) = (key.max(&own.key), end.into_iter().chain(own_end).min());
                if end.is_none_or(|end| key < end) {
                    ranges.push(KeyRange {
                        key: key.clone(),
                        end: end.cloned().unwrap_or(Bytes::from_static(&[0])),
                    });
                }
            }
        }
        Scope {
            prefix: self.prefix.clone(),
            is_restricted: ranges != self.ranges,
            ranges,
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let after = self.ranges.partition_point(|range| *range.key <= *key);
        after > 0 && self.ranges[after - 1].contains(key)
    }

    /// The ranges without the keys before `start`.
    fn from<'a>(&'a self, start: &'a [u8]) -> impl Iterator<Item = KeyRange> + 'a {
        self.ranges.iter().filter_map(move |range| rest(range, start))
    }

    /// The child of the prefix that a key belongs to, and whether that is a folder.
    fn child_of<'a>(&self, key: &'a [u8]) -> (&'a [u8], bool) {
        match memchr::memchr(b'/', &key[self.prefix.len()..]) {
            Some(at) => (&key[..=self.prefix.len() + at], true),
            None => (key, false),
        }
    }
}

/// The keys of a range from `start` on; `None` if there can be none.
fn rest(range: &KeyRange, start: &[u8]) -> Option<KeyRange> {
    match *start <= *range.key {
        true => Some(range.clone()),
        false => range.contains(start).then(|| KeyRange {
            key: Bytes::copy_from_slice(start),
            end: range.end.clone(),
        }),
    }
}

/// The least key above `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Which part of an answer is wanted.
#[derive(Clone, Debug, Default)]
pub struct Part {
    /// The revision to read; 0 for the newest.
    pub revision: Revision,
    /// The `next` of the last part; empty for the first.
    pub start: Bytes,
    /// Maximum number of items, at least one.
    pub limit: usize,
    /// Values are cut to this size, in bytes.
    pub value_bytes_max: usize,
}

impl Part {
    /// A part without values.
    pub fn new(revision: Revision, start: Bytes, limit: usize) -> Part {
        Part {
            revision,
            start,
            limit,
            value_bytes_max: 0,
        }
    }

    /// Whether `start` has the form of a `next` of [`Inspector::changes`].
    pub fn is_place_of_change(start: &[u8]) -> bool {
        past::position(start).is_some()
    }

    /// The same with values up to this size.
    pub fn with_values(self, value_bytes_max: usize) -> Part {
        Part {
            value_bytes_max,
            ..self
        }
    }
}

/// A part of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Items<T> {
    /// The revision that was read.
    pub revision: Revision,
    /// There may be none, also if more follow.
    pub items: Vec<T>,
    /// The `start` of the next part; `None` after the last.
    pub next: Option<Bytes>,
    bytes: usize,
}

impl<T> Items<T> {
    fn new(revision: Revision) -> Self {
        Items {
            revision,
            items: Vec::new(),
            next: None,
            bytes: 0,
        }
    }

    fn is_full(&self, part: &Part) -> bool {
        self.items.len() >= part.limit.max(1) || self.bytes >= ANSWER_BYTES_MAX
    }

    fn push(&mut self, item: T, bytes: usize) {
        self.items.push(item);
        self.bytes += bytes;
    }
}

type Flow = Result<ControlFlow<()>, StoreError>;

/// A view without the type of its store, so that this module is compiled once.
trait Source: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
    fn range(&self, from: Bytes, to: Bytes) -> StoreIter<'_>;
    /// The versions in an interval, for reads at `since` and later.
    fn versions(&self, from: Bytes, to: Bytes, since: Revision) -> Records<'_>;
    fn point_at(&self, key: &[u8], at: Revision) -> Result<Option<(Bytes, Bytes)>, StoreError>;
    fn has_lease(&self, id: i64) -> Result<bool, ReadError>;
    fn times(&self) -> &Times;
    fn replaced(&self) -> &replaced::Replaced;
    fn keys_at(&self, range: &KeyRange, at: Revision) -> Option<KeysAt<'_>>;
    fn portions(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Packed) -> Flow,
    ) -> Result<Option<KeyRange>, StoreError>;
}

type Records<'a> = Box<dyn Iterator<Item = kvorum_store::StoreItem> + 'a>;

impl<S: Store> Source for ReadView<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.shared().0.view.get(key)
    }

    fn range(&self, from: Bytes, to: Bytes) -> StoreIter<'_> {
        (self.shared().0.view).range(Bound::Included(from), Bound::Excluded(to))
    }

    fn versions(&self, from: Bytes, to: Bytes, since: Revision) -> Records<'_> {
        let revisions = since.max(0) as u64..=u64::MAX;
        let versions = (self.shared().0.view).versions(Bound::Included(from), Bound::Excluded(to), revisions);
        Box::new(versions.map(|item| item.and_then(|(key, record)| Ok((key, record.read()?)))))
    }

    fn point_at(&self, key: &[u8], at: Revision) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        crate::read::point_at(&self.shared().0.view, key, at)
    }

    fn has_lease(&self, id: i64) -> Result<bool, ReadError> {
        Ok(self.lease(id)?.is_some())
    }

    fn times(&self) -> &Times {
        &self.shared().0.times
    }

    fn replaced(&self) -> &replaced::Replaced {
        &self.shared().0.replaced
    }

    fn keys_at(&self, range: &KeyRange, at: Revision) -> Option<KeysAt<'_>> {
        let (published, shared) = self.shared();
        shared.keys.at(range, at, &published.life_changes)
    }

    fn portions(
        &self,
        range: &KeyRange,
        at: Revision,
        visit: &mut dyn FnMut(&Packed) -> Flow,
    ) -> Result<Option<KeyRange>, StoreError> {
        let (published, shared) = self.shared();
        shared
            .keys
            .each_portion(range, at, &published.life_changes, visit)
    }
}

/// Answers from one view. Like the view, it should be dropped soon.
pub struct Inspector {
    source: Box<dyn Source>,
    revision: Revision,
    compacted: Revision,
}

impl std::fmt::Debug for Inspector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Inspector at revision {}", self.revision)
    }
}

impl Inspector {
    /// An inspector of this view.
    pub fn new<S: Store>(view: ReadView<S>) -> Inspector {
        Inspector {
            revision: view.revision(),
            compacted: view.compacted(),
            source: Box::new(view),
        }
    }

    /// The newest revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest revision that can be read.
    pub fn oldest(&self) -> Revision {
        self.compacted.max(1)
    }

    /// When a revision was written, in Unix ms; `None` if that is not known.
    pub fn time_of(&self, revision: Revision) -> Option<u64> {
        self.source.times().of(revision)
    }

    /// The newest revision at a time in Unix ms; `None` if that is not known. It may be compacted.
    pub fn revision_at(&self, time_ms: u64) -> Option<Revision> {
        match self.revision {
            1 => Some(1),
            newest => Some(self.source.times().revision_at(time_ms)?.min(newest)),
        }
    }

    /// From when on revisions have times, in Unix ms.
    pub fn times_since(&self) -> Option<u64> {
        self.source.times().first_ms()
    }

    /// Whether a lease exists.
    pub fn has_lease(&self, id: i64) -> Result<bool, ReadError> {
        self.source.has_lease(id)
    }

    /// Checks the bounds of a call, and returns the revision to read.
    fn check(&self, scope: &Scope, part: &Part) -> Result<Revision, ReadError> {
        scope
            .from(&part.start)
            .try_for_each(|range| check_bounds(&range))?;
        Ok(check_revision(part.revision, self.revision, self.compacted)?.unwrap_or(self.revision))
    }

    /// Visits the keys of a range that live at a revision. Returns the key at which `visit` broke off or `work` ran out.
    fn each_live(
        &self,
        range: &KeyRange,
        at: Revision,
        work: &mut Work,
        mut visit: impl FnMut(&[u8], Metadata) -> ControlFlow<()>,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut stop = None;
        let unindexed = self.source.portions(range, at, &mut |keys| {
            work.note_indexed(keys.len());
            for (number, (key, indexed)) in keys.iter().enumerate() {
                let is_spent = (number == 0 || indexed.is_none()) && work.is_spent();
                if is_spent || visit(key, self.metadata(key, indexed, at, work)?).is_break() {
                    stop = Some(Bytes::copy_from_slice(key));
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let Some(range) = unindexed else { return Ok(stop) };
        each_key(&*self.source, &range, at, work, |versions| {
            Ok(match versions.live_at(at)? {
                Some(kv) => visit(&kv.key, Metadata::of(&kv)),
                None => ControlFlow::Continue(()),
            })
        })
    }

    /// The metadata of a key that lives at a revision. `indexed` is `None` if the key has changed since.
    #[inline]
    fn metadata(
        &self,
        key: &[u8],
        indexed: Option<Metadata>,
        at: Revision,
        work: &mut Work,
    ) -> Result<Metadata, StoreError> {
        match indexed {
            Some(metadata) => Ok(metadata),
            None => walk::metadata_at(&*self.source, key, at, work),
        }
    }
}
