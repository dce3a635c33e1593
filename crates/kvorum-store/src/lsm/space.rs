//! The space that the store takes, and how it gives space back on a disk that is nearly full.

use std::fs;
use std::sync::atomic::Ordering;

use super::{LsmStore, Shared, lock, merges};

/// The bytes of the store's present state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    /// In tables.
    pub tables: u64,
    /// In tables and value files.
    pub files: u64,
    /// In files, and in the memtables that will become files.
    pub total: u64,
}

impl LsmStore {
    /// Reads no file.
    pub fn footprint(&self) -> Footprint {
        let shape = lock(&self.shared.structure).shape();
        Footprint {
            tables: shape.tables.bytes(),
            files: shape.tables.bytes() + shape.values.bytes(),
            total: shape.bytes(),
        }
    }

    /// The bytes of all tables and value files on the disk, also of unfinished ones, and of replaced ones that a view still holds.
    pub fn bytes_in_directory(&self) -> u64 {
        let dirs = [self.shared.home.tables(), self.shared.home.values()];
        // Workers remove files meanwhile.
        let files = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        files
            .flat_map(|file| file.metadata())
            .map(|file| file.len())
            .sum()
    }

    /// Tells the store how far it can grow beyond its [`Footprint`]: on its disk, and below its quota. With much room it merges later
    /// and more gently. With few free bytes it merges in small steps, which writes more.
    pub fn note_room(&self, free_bytes: u64, bytes_below_quota: u64) {
        let is_tight = merges::is_tight(free_bytes, self.footprint().tables);
        let has_room = merges::has_room(free_bytes, bytes_below_quota);
        self.shared.signals.tight.store(is_tight, Ordering::Relaxed);
        let had_room = self.shared.signals.roomy.swap(has_room, Ordering::Relaxed);
        if had_room && !has_room {
            self.shared.wake_compaction();
        }
    }

    /// While the disk is short of space, the store frees all that is deleted at once, however much it must rewrite for that.
    pub fn set_short_of_space(&self, is_short: bool) {
        let was_short = self.shared.signals.short.swap(is_short, Ordering::Relaxed);
        if is_short && !was_short {
            self.shared.relieve();
        }
    }

    /// Begins a flush, unless the workers are busy. Does not wait for it.
    pub fn flush_soon(&self) {
        let mut writer = lock(&self.shared.writer);
        if self.shared.is_flush_idle() {
            self.shared.rotate(&mut writer);
        }
    }
}

impl Shared {
    pub(super) fn is_short(&self) -> bool {
        self.signals.short.load(Ordering::Relaxed)
    }
}
