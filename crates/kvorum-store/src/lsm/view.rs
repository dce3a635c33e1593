//! Consistent reads: which batches are visible, who reads them, and for how long.
//!
//! After each batch the applier publishes a read number with the [`Shape`] that belongs to it; the two change
//! together under one lock. All views taken between two publications share one [`ViewState`], so that a view
//! costs a lock and a reference count, and a batch that nobody read costs no bookkeeping at all.
//!
//! A view that has been superseded holds memory and dead files. It is tracked from then on, and after
//! [`Options::view_age_max`](super::Options::view_age_max) it is ended: what it held is let go, and its next
//! read gets an error. A view that was [renewed](View::renew) meanwhile gets that time again. The store never lets go of anything under a view that it has not ended. What the last
//! holder of a superseded state lets go is freed by the [`Graveyard`].
//!
//! A reader that names itself gets a state of its own, which [`NamedViews`] tracks and can end without harm to other readers.

use std::collections::VecDeque;
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lsm_tree::{SeqNo, ValueType};

use super::fault::{Fault, reading};
use super::graveyard::Graveyard;
use super::holds::NamedViews;
use super::host::Host;
use super::layout::Generation;
use super::newest::Newest;
use super::shape::Shape;
use super::tables::Needed;
use super::values::Pointer;
use super::values::ahead::{ReadAhead, Reads};
use super::{MARK_KEY, lock};
use crate::{LazyIter, LazyValue, StoreError, StoreItem, StoreIter, View, history, work};

/// What all views of one published state share.
pub(super) struct ViewState {
    number: SeqNo,
    /// Empty once the view was ended.
    shape: RwLock<Option<Arc<Shape>>>,
    is_renewed: AtomicBool,
    /// The ranges of [`View::scan`]. They hold the shape while their readers pause, so the end of the view closes them.
    scans: Mutex<Vec<Weak<Mutex<LsmRange>>>>,
    graveyard: Arc<Graveyard>,
    named_views: Arc<NamedViews>,
    /// Keeps the directory for as long as something reads it; let go after the shape.
    home: Arc<Generation>,
}

impl ViewState {
    /// Another state of the same store.
    fn sibling(&self, number: SeqNo, shape: Option<Arc<Shape>>) -> Arc<ViewState> {
        Arc::new(ViewState {
            number,
            shape: RwLock::new(shape),
            is_renewed: AtomicBool::new(false),
            scans: Mutex::default(),
            graveyard: self.graveyard.clone(),
            named_views: self.named_views.clone(),
            home: self.home.clone(),
        })
    }

    /// Whether its reader has made progress since the last call.
    pub(super) fn take_renewal(&self) -> bool {
        self.is_renewed.swap(false, Ordering::Relaxed)
    }

    pub(super) fn shape(&self) -> Result<Arc<Shape>, Fault> {
        self.shape
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
            .ok_or(Fault::Expired)
    }

    /// The newest version of `key` below `number`.
    fn get(&self, key: &[u8], number: SeqNo) -> Result<Option<Bytes>, Fault> {
        let found = self.shape()?.get(key, number);
        found.inspect_err(|fault| self.home.note(fault))
    }

    fn ended(&self) -> bool {
        self.shape
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .is_none()
    }

    /// Lets go of what the view holds.
    pub(super) fn end(&self) {
        let shape = self.shape.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(shape) = shape {
            self.let_go(shape);
        }
        for scan in lock(&self.scans).iter().filter_map(Weak::upgrade) {
            // A reader that has the lock may be waiting for the disk. It closes its range after that step.
            if let Ok(mut range) = scan.try_lock() {
                range.close();
            }
        }
    }

    /// The last holder of a shape has it freed elsewhere; for all others it costs nothing.
    fn let_go(&self, shape: Arc<Shape>) {
        if let Some(last) = Arc::into_inner(shape) {
            // The directory stays until it is freed: freeing it removes files.
            self.graveyard.bury((last, self.home.clone()));
        }
    }
}

impl Drop for ViewState {
    fn drop(&mut self) {
        self.end();
    }
}

/// The published state, and the earlier ones that are still read.
pub(super) struct Published {
    inner: Mutex<Inner>,
}

struct Inner {
    host: Arc<dyn Host>,
    current: Arc<ViewState>,
    /// By the time since which they are no longer current, oldest first.
    superseded: VecDeque<(Instant, Weak<ViewState>)>,
    /// The length at which dead entries are next searched for.
    sweep_at: usize,
}

const SWEEP_MIN: usize = 64;
/// Maximum number of threads of [`View::read_each`]. It does not depend on the cores, because the threads also wait for the disk.
const READERS_MAX: usize = 8;
/// Fewer keys than this are not worth the start of a thread.
const KEYS_PER_READER_MIN: usize = 32;

impl Published {
    pub(super) fn new(
        number: SeqNo,
        shape: Shape,
        home: Arc<Generation>,
        graveyard: Arc<Graveyard>,
        named_views: Arc<NamedViews>,
        host: Arc<dyn Host>,
    ) -> Self {
        let current = Arc::new(ViewState {
            number,
            shape: RwLock::new(Some(Arc::new(shape))),
            is_renewed: AtomicBool::new(false),
            scans: Mutex::default(),
            graveyard,
            named_views,
            home,
        });
        Self {
            inner: Mutex::new(Inner {
                host,
                current,
                superseded: VecDeque::new(),
                sweep_at: SWEEP_MIN,
            }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes every batch below `number` visible to views taken from now on.
    pub(super) fn advance(&self, number: SeqNo) {
        let mut inner = self.lock();
        assert!(number >= inner.current.number, "the read number never goes back");
        inner.replace(number, None);
    }

    /// Views taken from now on read from `shape`.
    pub(super) fn reshape(&self, shape: Shape) {
        let mut inner = self.lock();
        let number = inner.current.number;
        let old = inner.replace(number, Some(Arc::new(shape)));
        drop(inner);
        // The last reference to a shape may remove files: not under the lock that every read takes.
        drop(old);
    }

    /// The read number: below it, all batches are whole and visible.
    pub(super) fn number(&self) -> SeqNo {
        self.lock().current.number
    }

    pub(super) fn current(&self) -> Arc<ViewState> {
        self.lock().current.clone()
    }

    /// Bytes in memtables and tables.
    pub(super) fn bytes(&self) -> u64 {
        let shape = self.lock().current.shape();
        shape.expect("the current state is never ended").bytes()
    }

    /// The newest value of a key.
    pub(super) fn get_newest(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.current().get(key, SeqNo::MAX)
    }

    /// Ends the views that were superseded more than `age_max` ago.
    pub(super) fn end_old(&self, age_max: Duration) {
        let mut inner = self.lock();
        while let Some((since, view)) = inner.superseded.front() {
            match view.upgrade() {
                None => {}
                Some(_) if inner.host.now() - *since <= age_max => break,
                Some(view) if view.take_renewal() => {
                    let now = inner.host.now();
                    inner.superseded.push_back((now, Arc::downgrade(&view)));
                }
                Some(view) => view.end(),
            }
            inner.superseded.pop_front();
        }
    }

    /// The shapes that superseded views still read, each with the time at which the oldest of those views was superseded.
    pub(super) fn superseded_shapes(&self) -> Vec<(Instant, Arc<Shape>)> {
        let views = self.lock().superseded.clone();
        let mut shapes: Vec<_> = views
            .into_iter()
            .filter_map(|(since, view)| Some((since, view.upgrade()?.shape().ok()?)))
            .collect();
        shapes.dedup_by_key(|(_, shape)| Arc::as_ptr(shape));
        shapes
    }

    /// How many superseded states are still read.
    #[cfg(test)]
    pub(super) fn superseded(&self) -> usize {
        self.lock()
            .superseded
            .iter()
            .filter(|(_, view)| view.strong_count() > 0)
            .count()
    }
}

impl Inner {
    /// Returns the shape that was replaced, for the caller to drop outside the lock.
    fn replace(&mut self, number: SeqNo, shape: Option<Arc<Shape>>) -> Option<Arc<Shape>> {
        if let Some(current) = Arc::get_mut(&mut self.current) {
            current.number = number;
            let held = current.shape.get_mut().unwrap_or_else(PoisonError::into_inner);
            return shape.and_then(|shape| held.replace(shape));
        }
        let shape = shape
            .or_else(|| {
                self.current
                    .shape
                    .read()
                    .unwrap_or_else(PoisonError::into_inner)
                    .clone()
            })
            .expect("the current state is never ended");
        let next = self.current.sibling(number, Some(shape));
        let old = std::mem::replace(&mut self.current, next);
        self.superseded.push_back((self.host.now(), Arc::downgrade(&old)));
        if self.superseded.len() >= self.sweep_at {
            self.superseded.retain(|(_, view)| view.strong_count() > 0);
            self.sweep_at = (2 * self.superseded.len()).max(SWEEP_MIN);
        }
        None
    }
}

/// A consistent view of an [`LsmStore`](super::LsmStore) as of the last whole batch.
#[derive(Clone)]
pub struct LsmView {
    state: Arc<ViewState>,
}

impl LsmView {
    pub(super) fn new(state: Arc<ViewState>) -> Self {
        Self { state }
    }

    fn open(&self, from: Bound<Bytes>, to: Bound<Bytes>, needed: &Needed) -> Result<LsmRange, StoreError> {
        let opened = clamp(from, to).map(|(from, to)| {
            let shape = self.state.shape()?;
            let keys = (from.map(Into::into), to.map(Into::into));
            let entries = shape.range(&keys, self.state.number, needed)?;
            Ok::<_, Fault>((ReadAhead::new(entries), shape))
        });
        Ok(LsmRange {
            opened: opened
                .transpose()
                .inspect_err(|fault| self.state.home.note(fault))?,
            state: self.state.clone(),
        })
    }
}

impl View for LsmView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if key.is_empty() || key >= MARK_KEY {
            return Ok(None);
        }
        Ok(self.state.get(key, self.state.number)?)
    }

    fn request(&self, key: &[u8]) -> Result<Option<LazyValue>, StoreError> {
        if key.is_empty() || key >= MARK_KEY {
            return Ok(None);
        }
        let (shape, home) = (self.state.shape()?, &self.state.home);
        let found = shape.find(key, self.state.number);
        Ok(found
            .inspect_err(|fault| home.note(fault))?
            .map(|found| match found {
                (stored, None) => stored.into(),
                (stored, Some(pointer)) => {
                    let offset = shape.values.request(pointer);
                    unread(stored, offset, None, &shape, home.clone())
                }
            }))
    }

    fn range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> StoreIter<'_> {
        match self.open(from, to, &Needed::ALL) {
            Ok(range) => Box::new(range),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn lazy_range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> LazyIter<'_> {
        self.versions(from, to, Needed::ALL.revisions)
    }

    fn scan(&self, from: Bound<Bytes>) -> LazyIter<'static> {
        let range = match self.open(from, Bound::Unbounded, &Needed::ALL) {
            Ok(range) => Arc::new(Mutex::new(range)),
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        lock(&self.state.scans).push(Arc::downgrade(&range));
        let state = self.state.clone();
        Box::new(std::iter::from_fn(move || {
            let item = lock(&range).step(End::Front);
            // A range that was closed under its reader must not pass for a complete one.
            if state.ended() {
                lock(&range).close();
                return Some(Err(StoreError::ViewExpired));
            }
            item
        }))
    }

    fn versions(&self, from: Bound<Bytes>, to: Bound<Bytes>, revisions: RangeInclusive<u64>) -> LazyIter<'_> {
        self.versions_since(from, to, revisions, 0)
    }

    fn versions_since(
        &self,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        revisions: RangeInclusive<u64>,
        since: u64,
    ) -> LazyIter<'_> {
        match self.open(from, to, &Needed { revisions, since }) {
            Ok(mut range) => Box::new(std::iter::from_fn(move || range.step(End::Front))),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn first_version(&self, from: Bytes, to: Bytes) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        let at = history::revision_of(&from).expect("the search begins at the key of a version");
        let keys = (Bound::Included(from.into()), Bound::Excluded(to.into()));
        let found = self.state.shape()?.first_version(&keys, self.state.number, at);
        match found.inspect_err(|fault| self.state.home.note(fault))? {
            None => Ok(None),
            Some(entry) if entry.is_tombstone() => {
                let needed = Needed {
                    revisions: at..=at,
                    since: 0,
                };
                let mut rest = self.open(keys.0.map(Into::into), keys.1.map(Into::into), &needed)?;
                rest.next().transpose()
            }
            Some(entry) => work::step().map(|()| Some((entry.key.user_key.into(), entry.value.into()))),
        }
    }

    fn held_by(&self, reader: &str) -> LsmView {
        let state = self.state.sibling(self.state.number, self.state.shape().ok());
        state.named_views.add(reader, &state);
        LsmView { state }
    }

    fn renew(&self) {
        self.state.is_renewed.store(true, Ordering::Relaxed);
    }

    fn scratch_dir(&self) -> Option<std::path::PathBuf> {
        Some(self.state.home.dir().to_owned())
    }

    fn read_each<T: Send>(
        &self,
        keys: &[Bytes],
        read: impl Fn(&Bytes) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        let read_all = |keys: &[Bytes]| keys.iter().map(&read).collect::<Result<Vec<T>, _>>();
        let mut shares = keys.chunks(keys.len().div_ceil(READERS_MAX).max(KEYS_PER_READER_MIN));
        let own = shares.next().unwrap_or_default();
        std::thread::scope(|scope| {
            let thread = || std::thread::Builder::new().name("store-read".into());
            let readers: Vec<_> = shares
                .map(|share| (share, thread().spawn_scoped(scope, move || read_all(share))))
                .collect();
            let mut results = read_all(own)?;
            for (share, reader) in readers {
                results.extend(match reader {
                    Ok(reader) => reader
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
                    // The system has no thread left.
                    Err(_) => read_all(share)?,
                });
            }
            Ok(results)
        })
    }
}

/// Pairs of a view in key order, from both ends. After an error it ends.
struct LsmRange {
    /// The shape outlives the entries, which read parts of it: so that closing a range frees nothing large but through it.
    opened: Option<(ReadAhead<Newest>, Arc<Shape>)>,
    state: Arc<ViewState>,
}

#[derive(Clone, Copy)]
enum End {
    Front,
    Back,
}

impl LsmRange {
    fn step(&mut self, end: End) -> Option<Result<(Bytes, LazyValue), StoreError>> {
        let (entries, shape) = self.opened.as_mut()?;
        let mut take = || match end {
            End::Front => entries.next(|pointer| _ = shape.values.request(pointer)),
            End::Back => entries.next_back(),
        };
        let mut walked = Ok(());
        let step = if self.state.ended() {
            Err(Fault::Expired)
        } else {
            reading("reading a range", || {
                while let Some(entry) = take().transpose()? {
                    walked = work::step();
                    if walked.is_err() {
                        break;
                    }
                    if !entry.is_tombstone() {
                        return Ok(Some(entry));
                    }
                }
                Ok(None)
            })
        };
        let item = match step
            .inspect_err(|fault| self.state.home.note(fault))
            .map_err(StoreError::from)
            .and_then(|item| walked.map(|()| item))
        {
            Ok(Some(item)) => {
                let (key, stored) = (item.key.user_key.into(), Bytes::from(item.value));
                let value = match item.key.value_type {
                    ValueType::Indirection => unread(
                        stored,
                        None,
                        Some(entries.reads()),
                        shape,
                        self.state.home.clone(),
                    ),
                    _ => stored.into(),
                };
                return Some(Ok((key, value)));
            }
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        };
        self.close();
        item
    }

    fn whole(&mut self, item: Result<(Bytes, LazyValue), StoreError>) -> StoreItem {
        let whole = item.and_then(|(key, value)| Ok((key, value.read()?)));
        whole.inspect_err(|_| self.close())
    }

    fn close(&mut self) {
        if let Some((entries, shape)) = self.opened.take() {
            drop(entries);
            self.state.let_go(shape);
        }
    }
}

/// The value behind an encoded pointer. `offset` is its place in its file, if that is known.
fn unread(
    stored: Bytes,
    offset: Option<u64>,
    reads: Option<Arc<Reads>>,
    shape: &Shape,
    home: Arc<Generation>,
) -> LazyValue {
    let pointer = Pointer::decode(&stored).expect("only pointers have this type");
    let file = shape.values.file_of(pointer.number).cloned();
    let hot = shape.hot.clone();
    LazyValue::unread(Pointer::head(stored), pointer.value_bytes as usize, move || {
        let value = hot.get(pointer, || file?.read(pointer, offset, reads.as_deref()));
        Ok(value.inspect_err(|fault| home.note(fault))?)
    })
}

impl Drop for LsmRange {
    fn drop(&mut self) {
        self.close();
    }
}

impl Iterator for LsmRange {
    type Item = StoreItem;

    fn next(&mut self) -> Option<StoreItem> {
        self.step(End::Front).map(|item| self.whole(item))
    }
}

impl DoubleEndedIterator for LsmRange {
    fn next_back(&mut self) -> Option<StoreItem> {
        self.step(End::Back).map(|item| self.whole(item))
    }
}

/// A range without the store's own key, which is the greatest, and without empty bounds, as no key is empty; `None` if
/// nothing can be in it.
fn clamp(from: Bound<Bytes>, to: Bound<Bytes>) -> Option<(Bound<Bytes>, Bound<Bytes>)> {
    use Bound::{Excluded, Included, Unbounded};
    let from = match from {
        Included(key) | Excluded(key) if key.is_empty() => Unbounded,
        from => from,
    };
    let to = match to {
        Included(key) if key < MARK_KEY => Included(key),
        Excluded(key) if key <= MARK_KEY => Excluded(key),
        _ => Excluded(Bytes::from_static(MARK_KEY)),
    };
    let empty = match (&from, &to) {
        (_, Included(to) | Excluded(to)) if to.is_empty() => true,
        (Unbounded, _) | (_, Unbounded) => false,
        (Included(from), Included(to)) => from > to,
        (Included(from) | Excluded(from), Included(to) | Excluded(to)) => from >= to,
    };
    (!empty).then_some((from, to))
}
