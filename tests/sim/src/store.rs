//! The store of a simulated member: records in memory, and in some worlds a model of the [`Files`] that would hold them.
//!
//! Without files the store is never full, and the state machine removes compacted history record by record.

mod files;

use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use kvorum_replica::space::StoreSpace;
use kvorum_store::history::{Expired, Horizon};
use kvorum_store::lsm::{Footprint, Upkeep};
use kvorum_store::{Batch, MemStore, MemView, Store, StoreError};
use kvorum_testkit::Random;

use self::files::Files;
use crate::volume::Volume;

pub(crate) struct SimStore {
    records: MemStore,
    files: Option<Mutex<Files>>,
}

impl SimStore {
    /// An empty store, which has files if it has a volume.
    pub(crate) fn new(volume: Option<Volume>) -> SimStore {
        SimStore {
            records: MemStore::new(),
            files: volume.map(Files::new).map(Mutex::new),
        }
    }

    pub(crate) fn volume(&self) -> Option<Volume> {
        self.files().map(|files| files.volume.clone())
    }

    /// What a crash at this instant leaves.
    pub(crate) fn crash(&self) -> SimStore {
        SimStore {
            records: self.records.crash(),
            files: self.files().map(|files| Mutex::new(files.reopened())),
        }
    }

    pub(crate) fn unflushed_batches(&self) -> usize {
        self.records.unflushed_batches()
    }

    /// Takes one step of the work that a real store does in the background. Returns false if nothing could be done.
    pub(crate) fn work(&self, random: &mut Random) -> bool {
        if let Some(mut files) = self.files() {
            return files.work(&self.records, random);
        }
        let batches = random.between(0, self.unflushed_batches() as u64);
        self.records.flush_batches(batches as usize);
        batches > 0
    }

    fn files(&self) -> Option<MutexGuard<'_, Files>> {
        Some(self.files.as_ref()?.lock().expect("a panic ends the world"))
    }

    fn measured_files(&self) -> MutexGuard<'_, Files> {
        self.files().expect("only a store with files is measured")
    }
}

impl Store for SimStore {
    type View = MemView;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.records.get(key)
    }

    fn admit_write(&self) -> Result<(), StoreError> {
        self.files()
            .map_or(Ok(()), |mut files| files.admit_write(&self.records))
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        if let Some(mut files) = self.files() {
            files.admit_write(&self.records)?;
            files.write(&batch);
        }
        self.records.write(batch)
    }

    fn view(&self) -> MemView {
        self.records.view()
    }

    fn maintain(&self) -> Result<(), StoreError> {
        self.files()
            .map_or(Ok(()), |mut files| files.seal_if_due(&self.records))
    }

    fn expire(&self, horizon: Horizon, _is_awaited: bool) -> Option<Expired> {
        self.files().map(|mut files| files.expire(horizon))
    }

    fn flush(&self) -> Result<(), StoreError> {
        match self.files() {
            Some(mut files) => files.flush_all(&self.records),
            None => self.records.flush(),
        }
    }

    fn flushed_mark(&self) -> u64 {
        self.records.flushed_mark()
    }

    fn disk_bytes(&self) -> u64 {
        self.files()
            .map_or(self.records.disk_bytes(), |files| files.footprint().total)
    }
}

impl StoreSpace for SimStore {
    fn footprint(&self) -> Footprint {
        self.measured_files().footprint()
    }

    fn bytes_in_directory(&self) -> u64 {
        self.footprint().files
    }

    fn upkeep(&self) -> Upkeep {
        self.measured_files().upkeep()
    }

    fn request_survey(&self) -> u64 {
        self.measured_files().request_survey()
    }

    fn note_reserve(&self, _bytes: u64) {}

    // The model frees all garbage in the end, however much room there is.
    fn note_room(&self, _free_bytes: u64, _bytes_below_quota: u64) {}

    fn set_short_of_space(&self, is_short: bool) {
        self.measured_files().is_short = is_short;
    }

    fn flush_soon(&self) {
        self.measured_files().seal_if_idle();
    }
}
