//! The interface through which services read the local state. It does not depend on the type of the store.

use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    Access, Alarm, Caller, Error, KeyRange, RangeRequest, RangeResponse, Revision, TxnRequest, TxnResponse,
};
use kvorum_mvcc::exchange::Contents;
use kvorum_mvcc::follow::Following;
use kvorum_mvcc::inspect::Inspector;
use kvorum_mvcc::site::{Feed, Position};
use kvorum_mvcc::{
    AuthState, ClusterState, Entries, EntriesRequest, KeyspaceHash, LeaseRecord, Listing, Measure, Page,
    ReadError, ReadView, Reader, Reserve, SnapshotReader, Store, StoreError, Unread, View,
};
use kvorum_raft::Configuration;

/// Why a read of the local state failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The state machine rejects the read, for example because the requested revision is compacted.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The answer exceeds the caller's size limit.
    #[error("kvorum: the answer is too large; set `limit` in the request, or use RangeStream")]
    TooLarge,
    /// The store could not be read.
    #[error("kvorum: the store cannot be read: {0}")]
    Failed(StoreError),
}

impl From<ReadError> for StateError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Request(error) => StateError::Refused(error),
            ReadError::Store(error) => StateError::Failed(error),
            ReadError::TooLarge { .. } => StateError::TooLarge,
        }
    }
}

/// The result of a read, with the store's revision at the time of the read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtRevision<T> {
    /// The store's current revision, even if the request reads an older one.
    pub revision: Revision,
    /// The answer.
    pub answer: T,
}

/// Revisions, key count and apply progress of the state at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateSummary {
    /// The newest revision.
    pub revision: Revision,
    /// The last compacted revision; 0 for none. Older revisions cannot be read.
    pub compacted: Revision,
    /// The revision of the last compaction that has finished deleting old versions from the store.
    pub removed: Revision,
    /// The number of live keys.
    pub keys: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The chained digest of all applied entries.
    pub digest: u128,
}

/// The frames of a snapshot, in order.
pub trait SnapshotFrames: Send {
    /// The next frame; `None` after the last one.
    fn next_frame(&mut self) -> Result<Option<Bytes>, StoreError>;
    /// Rewinds to the first frame. The next pass yields identical frames.
    fn restart(&mut self);

    /// The size of all frames together, in bytes; `None` as soon as `goes_on` returns false. Call it before the first frame.
    fn measure(&mut self, goes_on: &dyn Fn() -> bool) -> Result<Option<u64>, StoreError>;
}

/// Read access to this member's state machine. Methods may read from the disk unless they are documented as cheap.
///
/// Each call reads from one view: a consistent, point-in-time version of the store. Only the results of
/// [`Self::pinned`], [`Self::snapshot`], [`Self::contents`] and [`Self::list`] keep their view open after the call.
pub trait LocalState: Send + Sync {
    /// A summary of the current state; cheap.
    fn facts(&self) -> StateSummary;

    /// Says that a caller waits for [`StateSummary::removed`].
    fn hurry_removal(&self);

    /// The present state, unchanged by later writes and compactions.
    fn pinned(&self) -> Arc<dyn LocalState>;

    /// Like [`Self::pinned`], for a snapshot that may take long; see [`Reader::held_by`].
    fn held_by(&self, holder: &str) -> Arc<dyn LocalState>;

    /// Reads a range. Fails if the answer takes more than `bytes_max` bytes of memory.
    fn range(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<AtRevision<RangeResponse>, StateError>;

    /// Like [`Self::range`], but asks `reserve` for memory as the answer grows; see [`ReadView::range_reserving`].
    fn range_reserving(
        &self,
        request: &RangeRequest,
        reserve: &Reserve<'_>,
    ) -> Result<AtRevision<RangeResponse>, StateError>;

    /// Like [`Self::read_txn`], but asks `reserve` for memory as the answer grows.
    fn read_txn_reserving(
        &self,
        txn: &TxnRequest,
        reserve: &Reserve<'_>,
    ) -> Result<AtRevision<TxnResponse>, StateError>;

    /// Returns the number of records that the request would read, or `None` if counting needs a scan. This call is
    /// cheap.
    fn records_of(&self, request: &RangeRequest) -> Option<u64>;

    /// The size of the newest value of a key, in bytes; `None` if that needs a read. This call is cheap.
    fn value_bytes(&self, key: &[u8]) -> Option<usize>;

    /// Computes the size of a range's answer without reading the values; see [`ReadView::list`].
    fn list(
        &self,
        request: &RangeRequest,
        measure: Measure,
    ) -> Result<Option<AtRevision<Listing>>, StateError>;

    /// Runs a transaction that only reads. Fails if the answer takes more than `bytes_max` bytes of memory.
    fn read_txn(&self, txn: &TxnRequest, bytes_max: usize) -> Result<AtRevision<TxnResponse>, StateError>;

    /// Decides a transaction that only reads, and leaves its ranges unread.
    fn unread_txn(&self, txn: &TxnRequest) -> Result<Unread, StateError>;

    /// Reads the first records of a range at revision `at` (0: the newest). Stops at `records_max` records or
    /// `bytes_max` bytes, but returns at least one record if the range is not empty.
    fn page(
        &self,
        range: &KeyRange,
        at: Revision,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<AtRevision<Page>, StateError>;

    /// Like [`Self::page`], but the values are empty.
    fn page_of_keys(
        &self,
        range: &KeyRange,
        at: Revision,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<AtRevision<Page>, StateError>;

    /// Reads a page of the keys and folders of a prefix; see [`ReadView::entries`].
    fn entries(&self, request: &EntriesRequest, bytes_max: usize) -> Result<AtRevision<Entries>, StateError>;

    /// The keys of a lease, in order; `None` if there is no such lease.
    fn lease_keys(&self, id: i64) -> Result<AtRevision<Option<Vec<Bytes>>>, StateError>;

    /// Enough keys of a lease to decide whether the caller may access all of them, as long as no permission changes.
    fn deciding_lease_keys(&self, id: i64, caller: &Caller, access: Access)
    -> Result<Vec<Bytes>, StateError>;

    /// All leases.
    fn leases(&self) -> Result<AtRevision<Vec<LeaseRecord>>, StateError>;
    /// The members, settings and alarms; cheap.
    fn cluster(&self) -> Arc<ClusterState>;

    /// Users, roles and permissions; cheap.
    fn auth(&self) -> Arc<AuthState>;

    /// The Raft configuration and the member records, read from the same view. The configuration is `None` until the
    /// first configuration entry is applied.
    fn membership(&self) -> (Option<Configuration>, Arc<ClusterState>);

    /// etcd's hash of the keyspace up to a revision (0: the newest).
    fn hash_kv(&self, revision: Revision) -> Result<AtRevision<KeyspaceHash>, StateError>;

    /// A hash of the whole replicated state.
    fn hash(&self) -> Result<AtRevision<u32>, StateError>;

    /// A snapshot of the current state. The snapshot keeps a read view of the store open until it is dropped.
    fn snapshot(&self) -> Box<dyn SnapshotFrames>;

    /// The current state, for a snapshot in another format.
    fn contents(&self) -> Box<dyn Contents>;

    /// An inspector of the current state.
    fn inspector(&self) -> Inspector;

    /// Whether the cluster is a standby, and is not promoted; cheap.
    fn is_following(&self) -> bool;

    /// The state of a standby, or of a cluster that was one; cheap.
    fn following(&self) -> Option<Arc<Following>>;

    /// The current state, for copying between sites.
    fn feed(&self) -> Box<dyn Feed>;

    /// The position of the last applied entry; cheap.
    fn position(&self) -> Position;

    /// Whether this state has provably applied the entry at a position.
    fn has_applied(&self, position: Position) -> bool;
}

/// Runs `ask` on a new read view of the store. Retries up to twice with a fresh view on `ViewExpired`, which means that
/// the store no longer keeps the data of a view that old.
fn on_view<S: Store, T>(
    reader: &Reader<S>,
    ask: impl Fn(&ReadView<S>) -> Result<T, ReadError>,
) -> Result<AtRevision<T>, StateError> {
    let mut retries = 2;
    loop {
        let view = reader.view();
        match ask(&view) {
            Ok(answer) => {
                return Ok(AtRevision {
                    revision: view.revision(),
                    answer,
                });
            }
            Err(ReadError::Store(StoreError::ViewExpired)) if retries > 0 => retries -= 1,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Like [`on_view`], but fails if a corruption alarm is active.
fn on_sound_view<S: Store, T>(
    reader: &Reader<S>,
    ask: impl Fn(&ReadView<S>) -> Result<T, ReadError>,
) -> Result<AtRevision<T>, StateError> {
    on_view(reader, |view| match view.has_alarm(Alarm::Corrupt) {
        true => Err(Error::Corrupt.into()),
        false => ask(view),
    })
}

impl<S: Store> LocalState for Reader<S> {
    fn hurry_removal(&self) {
        Reader::hurry_removal(self);
    }

    fn unread_txn(&self, txn: &TxnRequest) -> Result<Unread, StateError> {
        Ok(on_sound_view(self, |view| Unread::of_read_only(view, txn))?.answer)
    }

    fn pinned(&self) -> Arc<dyn LocalState> {
        Arc::new(Reader::pinned(self))
    }

    fn held_by(&self, holder: &str) -> Arc<dyn LocalState> {
        Arc::new(Reader::held_by(self, holder))
    }

    fn facts(&self) -> StateSummary {
        let view = self.view();
        StateSummary {
            revision: view.revision(),
            compacted: view.compacted(),
            removed: view.removed(),
            keys: view.live_keys(),
            applied: view.applied().1,
            digest: view.digest(),
        }
    }

    fn range(
        &self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<AtRevision<RangeResponse>, StateError> {
        on_sound_view(self, |view| view.range_within(request, bytes_max))
    }

    fn range_reserving(
        &self,
        request: &RangeRequest,
        reserve: &Reserve<'_>,
    ) -> Result<AtRevision<RangeResponse>, StateError> {
        on_sound_view(self, |view| view.range_reserving(request, reserve))
    }

    fn read_txn_reserving(
        &self,
        txn: &TxnRequest,
        reserve: &Reserve<'_>,
    ) -> Result<AtRevision<TxnResponse>, StateError> {
        on_sound_view(self, |view| view.txn_reserving(txn, reserve))
    }

    fn list(
        &self,
        request: &RangeRequest,
        measure: Measure,
    ) -> Result<Option<AtRevision<Listing>>, StateError> {
        let AtRevision { revision, answer } = on_sound_view(self, |view| view.list(request, measure))?;
        Ok(answer.map(|answer| AtRevision { revision, answer }))
    }

    fn value_bytes(&self, key: &[u8]) -> Option<usize> {
        self.view().value_bytes(key)
    }

    fn records_of(&self, request: &RangeRequest) -> Option<u64> {
        self.view().records_of(request)
    }

    fn read_txn(&self, txn: &TxnRequest, bytes_max: usize) -> Result<AtRevision<TxnResponse>, StateError> {
        on_sound_view(self, |view| view.txn(txn, bytes_max))
    }

    fn page(
        &self,
        range: &KeyRange,
        at: Revision,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<AtRevision<Page>, StateError> {
        on_sound_view(self, |view| view.page(range, at, records_max, bytes_max))
    }

    fn page_of_keys(
        &self,
        range: &KeyRange,
        at: Revision,
        records_max: usize,
        bytes_max: usize,
    ) -> Result<AtRevision<Page>, StateError> {
        on_sound_view(self, |view| view.page_of_keys(range, at, records_max, bytes_max))
    }

    fn entries(&self, request: &EntriesRequest, bytes_max: usize) -> Result<AtRevision<Entries>, StateError> {
        on_sound_view(self, |view| view.entries(request, bytes_max))
    }

    fn lease_keys(&self, id: i64) -> Result<AtRevision<Option<Vec<Bytes>>>, StateError> {
        on_sound_view(self, |view| match view.lease(id)? {
            Some(_) => view.lease_keys(id).map(Some),
            None => Ok(None),
        })
    }

    fn deciding_lease_keys(
        &self,
        id: i64,
        caller: &Caller,
        access: Access,
    ) -> Result<Vec<Bytes>, StateError> {
        let seen = on_sound_view(self, |view| view.deciding_lease_key(id, caller, access))?;
        Ok(Vec::from_iter(seen.answer))
    }

    fn leases(&self) -> Result<AtRevision<Vec<LeaseRecord>>, StateError> {
        on_sound_view(self, ReadView::leases)
    }

    fn cluster(&self) -> Arc<ClusterState> {
        self.view().cluster()
    }

    fn auth(&self) -> Arc<AuthState> {
        self.view().auth()
    }

    fn membership(&self) -> (Option<Configuration>, Arc<ClusterState>) {
        let view = self.view();
        (Configuration::decode(&view.configuration()).ok(), view.cluster())
    }

    fn hash_kv(&self, revision: Revision) -> Result<AtRevision<KeyspaceHash>, StateError> {
        on_view(self, |view| view.hash_kv(revision))
    }

    fn hash(&self) -> Result<AtRevision<u32>, StateError> {
        on_view(self, ReadView::hash)
    }

    fn snapshot(&self) -> Box<dyn SnapshotFrames> {
        Box::new(self.view().snapshot())
    }

    fn contents(&self) -> Box<dyn Contents> {
        Box::new(self.view())
    }

    fn inspector(&self) -> Inspector {
        Inspector::new(self.view())
    }

    fn is_following(&self) -> bool {
        Reader::is_following(self)
    }

    fn following(&self) -> Option<Arc<Following>> {
        self.view().following()
    }

    fn feed(&self) -> Box<dyn Feed> {
        Box::new(self.view())
    }

    fn position(&self) -> Position {
        self.view().position()
    }

    fn has_applied(&self, position: Position) -> bool {
        self.view().has_applied(position)
    }
}

impl<V: View> SnapshotFrames for SnapshotReader<V> {
    fn next_frame(&mut self) -> Result<Option<Bytes>, StoreError> {
        SnapshotReader::next_frame(self)
    }

    fn restart(&mut self) {
        SnapshotReader::restart(self);
    }

    fn measure(&mut self, goes_on: &dyn Fn() -> bool) -> Result<Option<u64>, StoreError> {
        SnapshotReader::<V>::measure(self, goes_on)
    }
}
