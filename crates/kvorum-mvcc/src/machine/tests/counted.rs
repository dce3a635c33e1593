//! A store that counts its reads, and panics at the key `bug`. It does both, because the state machine is compiled anew for each store.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use kvorum_store::{
    Batch, HEAD_BYTES, LazyIter, LazyValue, MemStore, MemView, Store, StoreError, StoreIter, View,
};

/// A store or a view that counts gets and ranges, except those in [`View::read_each`].
#[derive(Clone)]
pub struct Counted<T>(pub T, pub Arc<AtomicUsize>, pub Arc<Disk>);

/// Counts how often a reader waits for a long value. One wait brings all that were requested.
#[derive(Default)]
pub struct Disk {
    has_requests: AtomicBool,
    pub waits: AtomicUsize,
    /// The number of values that were read beyond their heads.
    pub values: AtomicUsize,
}

impl Counted<MemStore> {
    pub fn new() -> Self {
        Counted(MemStore::lazy(), Arc::default(), Arc::default())
    }
}

fn meet_bug(key: Bound<&[u8]>) {
    if let Bound::Included(key) | Bound::Excluded(key) = key {
        assert!(!key.windows(3).any(|part| part == b"bug"), "a bug");
    }
}

impl View for Counted<MemView> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.1.fetch_add(1, Relaxed);
        self.request(key)?.map(LazyValue::read).transpose()
    }

    fn request(&self, key: &[u8]) -> Result<Option<LazyValue>, StoreError> {
        meet_bug(Bound::Included(key));
        let disk = self.2.clone();
        Ok(self.0.get(key)?.map(|value| {
            if value.len() <= HEAD_BYTES {
                return value.into();
            }
            disk.has_requests.store(true, Relaxed);
            LazyValue::unread(value.slice(..HEAD_BYTES), value.len(), move || {
                disk.waits
                    .fetch_add(disk.has_requests.swap(false, Relaxed).into(), Relaxed);
                disk.values.fetch_add(1, Relaxed);
                Ok(value)
            })
        }))
    }

    fn range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> StoreIter<'_> {
        meet_bug(from.as_ref().map(|key| &key[..]));
        self.1.fetch_add(1, Relaxed);
        self.0.range(from, to)
    }

    fn lazy_range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> LazyIter<'_> {
        meet_bug(from.as_ref().map(|key| &key[..]));
        self.1.fetch_add(1, Relaxed);
        Box::new(self.0.lazy_range(from, to).map(|item| {
            let (key, value) = item?;
            let disk = self.2.clone();
            let counted = LazyValue::unread(value.head().clone(), value.bytes(), move || {
                disk.values.fetch_add((value.unread_bytes() > 0).into(), Relaxed);
                value.read()
            });
            Ok((key, counted))
        }))
    }

    fn read_each<T: Send>(
        &self,
        keys: &[Bytes],
        read: impl Fn(&Bytes) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        let before = self.1.load(Relaxed);
        let results = self.0.read_each(keys, read);
        self.1.store(before, Relaxed);
        results
    }
}

impl Store for Counted<MemStore> {
    type View = Counted<MemView>;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.view().get(key)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.0.write(batch)
    }

    fn view(&self) -> Self::View {
        Counted(self.0.view(), self.1.clone(), self.2.clone())
    }

    fn maintain(&self) -> Result<(), StoreError> {
        self.0.maintain()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.0.flush()
    }

    fn flushed_mark(&self) -> u64 {
        self.0.flushed_mark()
    }

    fn disk_bytes(&self) -> u64 {
        self.0.disk_bytes()
    }
}
