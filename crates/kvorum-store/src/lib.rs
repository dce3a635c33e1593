//! The storage engine: an ordered map of byte strings that takes atomic batches.
//!
//! It owns the [`Store`] and [`View`] traits, [`LsmStore`] (on disk), [`MemStore`] (in memory, also the simulator's store), and
//! the contract suite that every engine passes (`contract`, test builds only). Of the records' meaning it knows only
//! what [`history`] says.
//!
//! What the state machine relies on:
//! - **One writer.** Only the applier calls `get`, `write`, `maintain`, `flush` and `ingest`; views may be taken
//!   and read on any thread at the same time.
//! - **Whole batches.** A batch is seen entirely or not at all, by views and after a crash. The store survives a
//!   crash as exactly a prefix of its batches, and that prefix never shrinks at a later crash.
//! - **No journal.** What was not flushed is lost by a crash; the Raft log holds it. `flushed_mark` says from
//!   where to replay, and never promises more than a crash at this instant would leave.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;

#[cfg(test)]
mod contract;
pub mod history;
mod key_map;
pub mod lsm;
pub mod lz4;
mod mem;
pub mod sorter;
pub mod work;

pub use key_map::{KeyMap, NODE_LEN_MAX};
pub use lsm::LsmStore;
pub use mem::{MemStore, MemView, SimStore};

/// The longest store key that is ever written or looked up, in bytes.
pub const STORE_KEY_BYTES_MAX: usize = 65_535;

/// Writes that take effect together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Puts (`Some`) and deletes (`None`) in order: of two writes of one key, the later counts.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    /// The applied index that the batch brings the store to. Never falls from batch to batch of one store;
    /// several batches may have the same one (background removal).
    pub mark: u64,
}

/// Why the engine cannot answer. Anything but `NoSpace`, `ViewExpired` and `TooFar` means that this member stops.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A read or write failed; latched by the engine: it never succeeds again on this handle.
    #[error("store: {0}")]
    Io(String),
    /// What is on disk is not what was written: rebuild this member from its peers.
    #[error("store is corrupt: {0}")]
    Corrupt(String),
    /// The disk is full. Not latched; nothing in memory was lost; the same call may succeed later.
    #[error("store: no space left on the device")]
    NoSpace,
    /// The view is older than the engine keeps versions for: take a new one.
    #[error("store: the view has expired")]
    ViewExpired,
    /// The read walked over as many records as its caller allows on this thread ([`work::walk_at_most`], [`work::walk_for`]).
    #[error("store: the read goes too far for this thread")]
    TooFar,
    /// The store was closed, or stands in a crashed simulation.
    #[error("store is closed")]
    Closed,
}

/// One record of a store.
pub type StoreItem = Result<(Bytes, Bytes), StoreError>;

/// Records in key order, from either end.
pub type StoreIter<'a> = Box<dyn DoubleEndedIterator<Item = StoreItem> + Send + 'a>;

/// So many bytes of a value are known without reading it. The metadata of a version fits.
pub const HEAD_BYTES: usize = 32;

/// The default of [`View::scan`] opens a range for so many records.
const SCAN_PAGE_RECORDS: usize = 128;

/// A value that may not have been read from the disk yet.
pub struct LazyValue {
    head: Bytes,
    bytes: usize,
    read: Option<Box<dyn FnOnce() -> Result<Bytes, StoreError> + Send>>,
}

impl LazyValue {
    /// A value of `bytes` bytes that begins with `head`. `read` returns all of it.
    pub fn unread(
        head: Bytes,
        bytes: usize,
        read: impl FnOnce() -> Result<Bytes, StoreError> + Send + 'static,
    ) -> Self {
        LazyValue {
            head,
            bytes,
            read: Some(Box::new(read)),
        }
    }

    /// The whole value, or at least its first 32 bytes.
    #[inline]
    pub fn head(&self) -> &Bytes {
        &self.head
    }

    /// The size of the whole value.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of bytes that follow the head.
    #[inline]
    pub fn unread_bytes(&self) -> usize {
        self.bytes - self.head.len()
    }

    /// The whole value.
    #[inline]
    pub fn read(self) -> Result<Bytes, StoreError> {
        self.read.map_or(Ok(self.head), |read| read())
    }
}

impl From<Bytes> for LazyValue {
    #[inline]
    fn from(head: Bytes) -> Self {
        LazyValue {
            bytes: head.len(),
            head,
            read: None,
        }
    }
}

/// Records in key order, whose values are read on demand.
pub type LazyIter<'a> = Box<dyn Iterator<Item = Result<(Bytes, LazyValue), StoreError>> + Send + 'a>;

/// An ordered key-value engine. See the module's documentation for what its user relies on.
pub trait Store: Send + Sync + 'static {
    /// A consistent picture of it.
    type View: View;

    /// The newest value of a key, all finished writes included. Only for the applier.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Applies a batch atomically. When it returns, `get` and every view taken from now on see it; it is not yet
    /// durable. An error other than `NoSpace` leaves the store unusable; after `NoSpace` nothing of the batch is
    /// there.
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// Fails with `NoSpace` if the next `write` would. The caller keeps its batch that way, and can try again.
    fn admit_write(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// A picture as of the last whole batch. Cheap: it is taken once a batch and shared by readers. The state
    /// machine keeps one view while nothing is written, and renews it at every batch and in `maintenance()`.
    fn view(&self) -> Self::View;

    /// Housekeeping between batches: rotates the memtable, starts flushes, holds the caller back (blocking) when
    /// flush or compaction cannot follow. Called after each batch, by the applier only. `NoSpace` is not fatal.
    fn maintain(&self) -> Result<(), StoreError>;

    /// Much was deleted, and no more follows for now: the engine may get rid of what deletions leave behind. It does so
    /// in the background, and the caller does not wait.
    fn reclaim(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Lets the engine drop the records that have [expired](history::Horizon) with the batches so far. With `is_awaited`, it looks for
    /// them without delay. Returns `None` if it cannot drop them, or not at this feature level: the caller then deletes them.
    fn expire(&self, _horizon: history::Horizon, _is_awaited: bool) -> Option<history::Expired> {
        None
    }

    /// The cluster has reached this feature level, so the engine may write the formats of that level.
    fn allow_level(&self, _feature_level: u32) {}

    /// Makes everything written durable, and returns when it is.
    fn flush(&self) -> Result<(), StoreError>;

    /// The highest mark whose batches, and all before them, survive a crash. 0 for a new store.
    fn flushed_mark(&self) -> u64;

    /// Bytes on disk, and of what waits in memory to be written there (for the in-memory stores: bytes of the live records).
    fn disk_bytes(&self) -> u64;

    /// Loads records into a store that was never written to, for a snapshot. Keys ascend strictly within a call
    /// and over calls; nobody takes views meanwhile. After the last call comes one `write` with the final mark
    /// and a `flush`; a crash before that may leave anything. An engine that can build its files directly
    /// overrides this.
    fn ingest(&self, records: Vec<(Bytes, Bytes)>) -> Result<(), StoreError> {
        let writes = records
            .into_iter()
            .map(|(key, value)| (key, Some(value)))
            .collect();
        self.write(Batch { writes, mark: 0 })?;
        self.maintain()
    }

    /// An empty store that can take this one's place. Until its [`Store::succeed`] returns, a crash leaves this one.
    fn successor(&self) -> Result<Self, StoreError>
    where
        Self: Sized,
    {
        Err(StoreError::Io("this engine cannot be replaced".to_owned()))
    }

    /// Makes a [`Store::successor`] durable, and the store that a restart finds. It has the entries up to `last`.
    fn succeed(&self, _last: lsm::InstallRecord) -> Result<(), StoreError> {
        self.flush()
    }
}

/// A consistent picture of a [`Store`]; later writes never show in it.
pub trait View: Clone + Send + Sync + 'static {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Like [`View::get`], but need not wait for the value. The disk works on all requested values at the same time.
    fn request(&self, key: &[u8]) -> Result<Option<LazyValue>, StoreError> {
        Ok(self.get(key)?.map(LazyValue::from))
    }

    /// The records in an interval. An interval whose start is not below its end is empty, never a panic. Each record
    /// that it walks over, deleted ones included, counts against the bound of [`work::walk_at_most`].
    fn range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> StoreIter<'_>;

    /// Like [`View::range`], for a caller that needs only some of the values, or only their beginnings.
    fn lazy_range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> LazyIter<'_> {
        let records = self.range(from, to);
        Box::new(records.map(move |item| item.map(|(key, value)| (key, LazyValue::from(value)))))
    }

    /// Like [`View::lazy_range`] up to the last key, for a reader that pauses on the way. The result keeps no file once the engine has
    /// ended the view. The caller must stop at the first error.
    fn scan(&self, mut from: Bound<Bytes>) -> LazyIter<'static> {
        let view = self.clone();
        let pages = std::iter::from_fn(move || {
            let records = view.lazy_range(from.clone(), Bound::Unbounded);
            let page: Vec<_> = records.take(SCAN_PAGE_RECORDS).collect();
            if let Ok((last, _)) = page.last()? {
                from = Bound::Excluded(last.clone());
            }
            Some(page)
        });
        Box::new(pages.flatten())
    }

    /// Like [`View::lazy_range`] over [versions](history), for a caller that reads the names as of some of `revisions`. Only the
    /// versions that such a read sees are certain to be there. The caller must ignore those of later revisions.
    fn versions(
        &self,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        _revisions: RangeInclusive<u64>,
    ) -> LazyIter<'_> {
        self.lazy_range(from, to)
    }

    /// Like [`View::versions`], for a caller that knows that none of the versions it needs is older than `since`. It must ignore
    /// the older ones, too.
    fn versions_since(
        &self,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        revisions: RangeInclusive<u64>,
        _since: u64,
    ) -> LazyIter<'_> {
        self.versions(from, to, revisions)
    }

    /// The newest version of a name up to a revision. `from` is the key of that name and revision, and `to` follows all of its versions.
    fn first_version(&self, from: Bytes, to: Bytes) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        self.range(Bound::Included(from), Bound::Excluded(to))
            .next()
            .transpose()
    }

    /// The same picture for a reader that keeps it for long, such as "a full backup". The engine reports that name if the reader keeps it
    /// from freeing space. The reader must [renew](View::renew) the result as it makes progress.
    fn held_by(&self, _reader: &str) -> Self {
        self.clone()
    }

    /// Asks the engine not to end this view for its age yet, because its reader makes progress.
    fn renew(&self) {}

    /// A directory in which a reader may create files without a name; `None` if the engine has no disk.
    fn scratch_dir(&self) -> Option<std::path::PathBuf> {
        None
    }

    /// Calls `read` for each key, and returns the results in the order of the keys. An engine whose reads wait for a disk
    /// makes several calls at the same time.
    fn read_each<T: Send>(
        &self,
        keys: &[Bytes],
        read: impl Fn(&Bytes) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        keys.iter().map(read).collect()
    }
}
