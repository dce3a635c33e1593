//! Readers: shared, on any thread, never in the applier's way.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kvorum_model::history::TermMark;
use kvorum_model::{
    Access, Alarm, Caller, KeyRange, KeyValue, RangeRequest, RangeResponse, RequestOp, ResponseOp, Revision,
    TxnRequest, TxnResponse,
};
use kvorum_store::{Store, StoreError, View};

use super::listing::break_if;
use super::{Counts, RECORD_OVERHEAD_BYTES, check_revision_in_txn, newest, scan_at, takes_first};
use super::{
    ReadError, Reserve, Scan, Source, Visit, answer_range, check_bounds, check_revision, holds, kv_bytes,
};
use crate::auth::AuthState;
use crate::cache::{Head, HeadCache, KeyFilter, hash_of};
use crate::follow::Following;
use crate::inspect::replaced::Replaced;
use crate::keys::{LiveKeys, Waiting};
use crate::layout::{data_key, read_record};
use crate::leases::{LeaseRecord, first_stored_key, stored_keys, stored_lease, stored_leases};
use crate::site::backlog::Backlog;
use crate::state::{ClusterState, State};
use crate::state_view::StateView;
use crate::term_marks::TermMarks;
use crate::terms::Terms;
use crate::timeline::Times;

/// One published state: everything in it is of the same applied entry.
#[derive(Clone)]
pub(crate) struct Published<V> {
    pub view: StateView<V>,
    pub state: State,
    pub configuration: Bytes,
    pub cluster: Arc<ClusterState>,
    pub auth: Arc<AuthState>,
    pub following: Option<Arc<Following>>,
    pub terms: Terms,
    pub term_marks: TermMarks,
    /// Compactions up to this revision are removed from the store, too.
    pub removed: Revision,
    /// All keys of the view, once they are gathered.
    pub filter: Option<Arc<KeyFilter>>,
    /// Keys created and deleted up to this state that the index did not have when it was published.
    pub life_changes: Waiting,
    /// These three go on to change after the state is published.
    pub times: Arc<Times>,
    pub replaced: Arc<Replaced>,
    pub counts: Arc<Counts>,
}

/// What the applier and the readers share.
pub(crate) struct Shared<V> {
    pub published: Mutex<Arc<Published<V>>>,
    pub cache: HeadCache,
    pub keys: LiveKeys,
    pub backlog: Backlog<V>,
    /// Whether the published state is a standby's. Each request reads it, without the lock.
    pub is_following: AtomicBool,
    /// A caller has begun to wait for the removal of compacted history.
    pub is_removal_awaited: AtomicBool,
}

impl<V> Shared<V> {
    pub fn published(&self) -> Arc<Published<V>> {
        self.published
            .lock()
            .expect("no holder of the lock panics")
            .clone()
    }

    pub fn publish(&self, published: Published<V>) {
        let is_following = published
            .following
            .as_ref()
            .is_some_and(|state| state.is_active());
        // Set before the state, and cleared after it.
        self.is_following.fetch_or(is_following, Ordering::SeqCst);
        let published = Arc::new(published);
        let old = std::mem::replace(
            &mut *self.published.lock().expect("no holder of the lock panics"),
            published,
        );
        self.is_following.store(is_following, Ordering::Release);
        // Dropped outside the lock: closing a view may take the engine's own locks.
        drop(old);
    }
}

/// Gives views of the newest published state, on any thread, without waiting for the applier.
pub struct Reader<S: Store> {
    shared: Arc<Shared<S::View>>,
    /// The state of all views, if it is not the newest.
    pinned: Option<Arc<Published<S::View>>>,
}

impl<S: Store> Clone for Reader<S> {
    fn clone(&self) -> Self {
        Reader {
            shared: Arc::clone(&self.shared),
            pinned: self.pinned.clone(),
        }
    }
}

impl<S: Store> std::fmt::Debug for Reader<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader")
            .field("state", &self.shared.published().state)
            .finish()
    }
}

impl<S: Store> Reader<S> {
    pub(crate) fn new(shared: Arc<Shared<S::View>>) -> Self {
        Reader { shared, pinned: None }
    }

    /// A reader whose views all show the present state. Like a view, it should be dropped soon.
    pub fn pinned(&self) -> Self {
        Reader {
            shared: Arc::clone(&self.shared),
            pinned: Some(self.view().published),
        }
    }

    /// Like [`Reader::pinned`], for a snapshot that may take long. If it keeps the store from freeing space, the member reports
    /// `holder`, such as "a full backup". The store ends it when it is no longer renewed.
    pub fn held_by(&self, holder: &str) -> Self {
        let mut published = Published::clone(&self.view().published);
        published.view = published.view.held_by(holder);
        Reader {
            shared: Arc::clone(&self.shared),
            pinned: Some(Arc::new(published)),
        }
    }

    /// Says that a caller waits until [`ReadView::removed`] reaches the last compaction. Otherwise the store chooses its own time.
    pub fn hurry_removal(&self) {
        self.shared.is_removal_awaited.store(true, Ordering::Release);
    }

    /// Whether the cluster is a standby, and is not promoted. Cheaper than a view.
    pub fn is_following(&self) -> bool {
        self.shared.is_following.load(Ordering::Acquire)
    }

    /// About how much memory the index of live keys takes, in bytes; `None` if there is none, so that ranges walk over the store.
    pub fn key_index_bytes(&self) -> Option<usize> {
        self.shared.keys.memory_bytes()
    }

    /// The state as of the last applied batch. It never changes; take another for newer data, and drop it soon: the
    /// store keeps all that an open view sees, and may end views that live too long.
    pub fn view(&self) -> ReadView<S> {
        ReadView {
            published: self.pinned.clone().unwrap_or_else(|| self.shared.published()),
            shared: Arc::clone(&self.shared),
        }
    }
}

/// One consistent state of everything. Cheap to clone.
pub struct ReadView<S: Store> {
    published: Arc<Published<S::View>>,
    shared: Arc<Shared<S::View>>,
}

impl<S: Store> Clone for ReadView<S> {
    fn clone(&self) -> Self {
        ReadView {
            published: Arc::clone(&self.published),
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<S: Store> std::fmt::Debug for ReadView<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadView")
            .field("state", &self.published.state)
            .finish()
    }
}

/// A piece of a range, see [`ReadView::page`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The records, in key order.
    pub kvs: Vec<KeyValue>,
    /// Where the next page begins; `None`: this was the last.
    pub next: Option<Bytes>,
}

impl<S: Store> ReadView<S> {
    /// The current revision of this state: what answers carry in their header.
    pub fn revision(&self) -> Revision {
        self.published.state.revision
    }

    /// The last compaction, 0 for none: older revisions cannot be read, this one can.
    pub fn compacted(&self) -> Revision {
        self.published.state.compacted
    }

    /// The state of a standby, also after its promotion.
    pub fn following(&self) -> Option<Arc<Following>> {
        self.published.following.clone()
    }

    /// Compactions up to this revision are removed from the store, too ("physical" in etcd's words).
    pub fn removed(&self) -> Revision {
        self.published.removed
    }

    /// Term and index of the last applied entry.
    pub fn applied(&self) -> (u64, u64) {
        (self.published.state.term, self.published.state.index)
    }

    /// In which terms the applied entries were written.
    pub fn terms(&self) -> &Terms {
        &self.published.terms
    }

    /// The first command of each recent term, in ascending order.
    pub fn term_marks(&self) -> &[TermMark] {
        self.published.term_marks.all()
    }

    /// The latest time of an applied entry, in ms.
    pub fn time_ms(&self) -> u64 {
        self.published.state.time_ms
    }

    /// What turns [`ReadView::time_ms`] into Unix ms; `None` until a leader has written its wall clock.
    pub fn wall_offset_ms(&self) -> Result<Option<i64>, StoreError> {
        crate::timeline::offset_ms(&self.published.view)
    }

    /// How many keys there are.
    pub fn live_keys(&self) -> u64 {
        self.published.state.live_keys
    }

    /// The chained digest of all applied entries.
    pub fn digest(&self) -> u128 {
        self.published.state.digest
    }

    /// The members and settings.
    pub fn cluster(&self) -> Arc<ClusterState> {
        Arc::clone(&self.published.cluster)
    }

    /// Users, roles and permissions.
    pub fn auth(&self) -> Arc<AuthState> {
        Arc::clone(&self.published.auth)
    }

    /// Whether an alarm of this kind stands.
    pub fn has_alarm(&self, alarm: Alarm) -> bool {
        self.published.cluster.has_alarm(alarm)
    }

    /// The configuration's bytes as the last `Payload::Config` brought them.
    pub fn configuration(&self) -> Bytes {
        self.published.configuration.clone()
    }

    /// The newest record of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, ReadError> {
        let key = Bytes::copy_from_slice(key);
        check_bounds(&KeyRange::point(key.clone()))?;
        Ok(self.point(&key, None)?)
    }

    /// The size of the newest value of a key, in bytes; `None` if the index of live keys does not have it.
    pub fn value_bytes(&self, key: &[u8]) -> Option<usize> {
        Some(self.shared.keys.latest(key, self.revision())?.value_bytes)
    }

    /// One lease.
    pub fn lease(&self, id: i64) -> Result<Option<LeaseRecord>, ReadError> {
        Ok(stored_lease(&self.published.view, id)?)
    }

    /// The keys that go with a lease, in key order; none if there is no such lease.
    pub fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, ReadError> {
        Ok(stored_keys(&self.published.view, id)?)
    }

    /// At most one key of a lease, for which [`AuthState::check_keys`] decides as for all of them.
    pub fn deciding_lease_key(
        &self,
        id: i64,
        caller: &Caller,
        access: Access,
    ) -> Result<Option<Bytes>, ReadError> {
        let Published { auth, view, .. } = &*self.published;
        Ok(auth.deciding_key(Some(caller), access, |from, to| {
            first_stored_key(view, id, from, to)
        })?)
    }

    /// All leases.
    pub fn leases(&self) -> Result<Vec<LeaseRecord>, ReadError> {
        Ok(stored_leases(&self.published.view).collect::<Result<_, _>>()?)
    }

    /// Answers a read. The request must have been validated.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        self.range_within(request, usize::MAX)
    }

    /// As [`ReadView::range`], but gives up when the records take more than `bytes_max` in memory.
    pub fn range_within(&self, request: &RangeRequest, bytes_max: usize) -> Result<RangeResponse, ReadError> {
        self.range_reserving(request, &|_| bytes_max)
    }

    /// As [`ReadView::range_within`], with a limit that can grow.
    pub fn range_reserving(
        &self,
        request: &RangeRequest,
        reserve: &Reserve<'_>,
    ) -> Result<RangeResponse, ReadError> {
        answer_range(self, request, reserve)
    }

    /// The number of records that an answer is made of; `None` if it takes a walk to know.
    pub fn records_of(&self, request: &RangeRequest) -> Option<u64> {
        let at = check_revision(request.revision, self.revision(), self.compacted()).ok()?;
        let count = self.count(&request.range, at)?;
        Some(match takes_first(request) {
            _ if request.count_only => 0,
            true => count.min(request.limit.unsigned_abs() + 1),
            false => count,
        })
    }

    /// Answers a transaction that only reads ([`TxnRequest::is_read_only`]) without the log.
    pub fn txn(&self, request: &TxnRequest, bytes_max: usize) -> Result<TxnResponse, ReadError> {
        self.txn_reserving(request, &|_| bytes_max)
    }

    /// As [`ReadView::txn`], with a limit that can grow.
    pub fn txn_reserving(
        &self,
        request: &TxnRequest,
        reserve: &Reserve<'_>,
    ) -> Result<TxnResponse, ReadError> {
        let (succeeded, ops) = self.choose(request)?;
        let mut used = 0;
        let mut responses = Vec::new();
        for op in ops {
            if let RequestOp::Range(range) = op {
                check_revision_in_txn(range.revision, self.revision(), self.compacted())?;
                let too_large = |error| match error {
                    ReadError::TooLarge { .. } => ReadError::TooLarge {
                        bytes_max: reserve(used),
                    },
                    other => other,
                };
                let left = |bytes| reserve(used + bytes).saturating_sub(used);
                let response = self.range_reserving(range, &left).map_err(too_large)?;
                used += response.kvs.iter().map(kv_bytes).sum::<usize>();
                // The read of a single key does not ask for memory.
                if used > reserve(used) {
                    return Err(ReadError::TooLarge {
                        bytes_max: reserve(used),
                    });
                }
                responses.push(ResponseOp::Range(response));
            }
        }
        Ok(TxnResponse { succeeded, responses })
    }

    /// Whether the compares of a transaction that only reads hold, and the operations that run.
    pub(crate) fn choose<'a>(&self, request: &'a TxnRequest) -> Result<(bool, &'a [RequestOp]), ReadError> {
        debug_assert!(request.is_read_only());
        for compare in &request.compare {
            if !holds(self, compare)? {
                return Ok((false, &request.failure));
            }
        }
        Ok((true, &request.success))
    }

    /// The records of a range in key order at a revision (0 or less: the newest of this view), with bounded memory:
    /// for exports and streams on a thread of their own.
    pub fn scan(&self, range: &KeyRange, revision: Revision) -> Result<Scan<'_, S::View>, ReadError> {
        check_bounds(range)?;
        let at = check_revision(revision, self.revision(), self.compacted())?;
        Ok(Scan(scan_at(
            &self.published.view,
            range,
            at.unwrap_or(self.revision()),
        )))
    }

    /// As [`ReadView::scan`], one piece a call: at most `records_max` records (at least one), and no further record
    /// once they take `bytes_max`. The next piece is the page of the same range with `key` set to `next`.
    pub fn page(
        &self,
        range: &KeyRange,
        revision: Revision,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        self.read_page(range, revision, (records_max, bytes_max), false)
    }

    /// Like [`ReadView::page`], but the values are empty. With the index of live keys, they are not read.
    pub fn page_of_keys(
        &self,
        range: &KeyRange,
        revision: Revision,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        self.read_page(range, revision, (records_max, bytes_max), true)
    }

    pub(super) fn read_page(
        &self,
        range: &KeyRange,
        revision: Revision,
        (records_max, bytes_max): (usize, usize),
        keys_only: bool,
    ) -> Result<Page, ReadError> {
        let mut page = Page::default();
        let mut bytes = 0;
        check_bounds(range)?;
        let at = check_revision(revision, self.revision(), self.compacted())?;
        let each = if keys_only {
            Self::each_without_value
        } else {
            Self::each
        };
        each(self, range, at, &mut |found| {
            if !page.kvs.is_empty() && (page.kvs.len() >= records_max || bytes >= bytes_max) {
                // The key may be a slice of a block of the store, with a large value.
                page.next = Some(Bytes::copy_from_slice(&found.without_value()?.key));
                return Ok(ControlFlow::Break(()));
            }
            let kv = if keys_only {
                found.without_value()?
            } else {
                found.into_kv()?
            };
            bytes += kv_bytes(&kv);
            page.kvs.push(kv);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(page)
    }

    /// The record of a key at a revision. The cache serves older revisions, too, if the key has not changed since.
    pub(super) fn look_up(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, StoreError> {
        let (published, hash) = (&*self.published, hash_of(key));
        if let Some(head) = self.shared.cache.get(key, hash, at) {
            return Ok(head.into_live());
        }
        if at < self.revision()
            && let Some(kv) = self.replaced_after(key, at)?
        {
            return Ok(Some(kv));
        }
        let indexed = || self.shared.keys.latest(key, at);
        let Some((stored, record)) = newest(
            &published.view,
            key,
            at,
            hash,
            published.filter.as_deref(),
            indexed,
        )?
        else {
            return Ok(None);
        };
        let kv = read_record(&stored, &record)?;
        if let Some(kv) = kv.as_ref().filter(|_| at == self.revision()) {
            self.shared.cache.offer(key, hash, &Head::Live(kv.clone()), at);
        }
        Ok(kv)
    }

    /// A reader of the newest state.
    pub(crate) fn reader(&self) -> Reader<S> {
        Reader::new(Arc::clone(&self.shared))
    }

    pub(crate) fn shared(&self) -> (&Published<S::View>, &Shared<S::View>) {
        (&self.published, &self.shared)
    }

    pub(super) fn store_view(&self) -> &StateView<S::View> {
        &self.published.view
    }

    pub(super) fn version(&self, key: &[u8], main: Revision) -> Result<Option<KeyValue>, StoreError> {
        let stored = data_key(key, main);
        match self.published.view.get(&stored)? {
            Some(record) => read_record(&stored, &record),
            None => Ok(None),
        }
    }
}

impl<S: Store> Source for ReadView<S> {
    fn revision(&self) -> Revision {
        self.published.state.revision
    }

    fn compacted(&self) -> Revision {
        self.published.state.compacted
    }

    fn live_keys(&self) -> u64 {
        self.published.state.live_keys
    }

    fn count(&self, range: &KeyRange, at: Option<Revision>) -> Option<u64> {
        let (published, at) = (&*self.published, at.unwrap_or(self.revision()));
        if at == self.revision() && range.key.as_ref() <= [0].as_slice() && range.is_from_key() {
            return Some(self.live_keys());
        }
        let keys = self.shared.keys.at(range, at, &published.life_changes)?;
        Some(keys.count(range) as u64)
    }

    fn count_by_reading(&self, range: &KeyRange, at: Option<Revision>) -> Result<Option<u64>, StoreError> {
        self.count_keys(range, at.unwrap_or(self.revision())).map(Some)
    }

    /// The index knows the sizes of the values that have not changed since `at`.
    fn least_bytes(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        records_max: usize,
    ) -> Result<usize, StoreError> {
        let mut bytes = 0;
        let mut left = records_max;
        self.each_portion(range, at.unwrap_or(self.revision()), |keys| {
            for (key, indexed) in keys.iter().take(left) {
                bytes += RECORD_OVERHEAD_BYTES + key.len() + indexed.map_or(0, |known| known.value_bytes);
            }
            left = left.saturating_sub(keys.len());
            Ok(break_if(left == 0))
        })?;
        Ok(bytes)
    }

    fn point(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        self.look_up(key, at.unwrap_or(self.revision()))
    }

    fn each(&self, range: &KeyRange, at: Option<Revision>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let at = at.unwrap_or(self.revision());
        self.each_record(range, at, Self::each_of, visit)
    }

    fn each_without_value(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.each_record(range, at.unwrap_or(self.revision()), Self::each_key_of, visit)
    }
}
