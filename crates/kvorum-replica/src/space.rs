//! The applier's rules for disk space. The server and the simulator both run them, each with its own [`Disks`] and [`StoreSpace`].
//!
//! [`Reserve`] says when a disk counts as full, [`SpaceKeeper`] applies that between batches and while an entry waits for space,
//! and [`QuotaMeter`] says what counts against the quota.

mod keeper;
mod quota;
mod reserve;

use std::fmt;

use kvorum_mvcc::lsm::{Footprint, Upkeep};
use kvorum_mvcc::{LsmStore, Store};

pub use keeper::SpaceKeeper;
pub use quota::QuotaMeter;
pub use reserve::Reserve;

/// The bytes that the rules take for one MiB. The simulator shrinks it, so that small stores reach the limits.
#[derive(Clone, Copy, Debug)]
pub struct Scale(pub u64);

impl Scale {
    /// The scale of a real member.
    pub const REAL: Scale = Scale(1 << 20);

    /// So many MiB, in bytes.
    pub const fn mib(self, count: u64) -> u64 {
        count * self.0
    }
}

/// The parts of a member that need disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Preallocation of new log segments.
    Log,
    /// Flushes of the store.
    Store,
    /// Writes into preallocated log segments. They wait when those are used up, or if a copy-on-write file system is full.
    Claimed,
    /// The store can still write, but only into its reserve.
    Reserve,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Log | Part::Claimed => "log",
            Part::Store | Part::Reserve => "store",
        })
    }
}

/// The parts whose disk is full.
#[derive(Clone, Copy, Debug, Default)]
pub struct FullParts([bool; 4]);

impl FullParts {
    /// Adds or removes a part.
    pub fn set(&mut self, part: Part, is_full: bool) {
        self.0[part as usize] = is_full;
    }

    /// Whether this part's disk is full.
    pub fn contains(self, part: Part) -> bool {
        self.0[part as usize]
    }

    /// The part to tell the operator about. The store comes first.
    pub fn first(self) -> Option<Part> {
        [Part::Reserve, Part::Store, Part::Log, Part::Claimed]
            .into_iter()
            .find(|part| self.contains(*part))
    }

    /// Whether the member refuses writes that need space.
    pub fn any(self) -> bool {
        self.first().is_some()
    }

    /// Whether log and store can write, if only into spare segments and the reserve.
    pub fn is_writable(self) -> bool {
        !self.contains(Part::Store) && !self.contains(Part::Claimed)
    }
}

/// The disks of one member.
pub trait Disks {
    /// The free space on the store's disk, unless that does not tell its size.
    fn free_bytes(&self) -> Option<u64>;
    /// Whether the log is on the store's disk.
    fn is_one_disk(&self) -> bool;
    /// The result of all reports so far, including those of the log.
    fn full_parts(&self) -> FullParts;
    /// Reports that a part's disk is full, or has space again.
    fn report(&self, part: Part, is_full: bool);
    /// Publishes a new measurement.
    fn set_reserve(&self, reserve: Reserve);
}

/// What the rules need of a store. The methods are described at [`LsmStore`].
#[allow(missing_docs)]
pub trait StoreSpace: Store {
    fn footprint(&self) -> Footprint;
    fn bytes_in_directory(&self) -> u64;
    fn upkeep(&self) -> Upkeep;
    fn request_survey(&self) -> u64;
    fn note_reserve(&self, bytes: u64);
    fn note_room(&self, free_bytes: u64, bytes_below_quota: u64);
    fn set_short_of_space(&self, is_short: bool);
    fn flush_soon(&self);
}

impl StoreSpace for LsmStore {
    fn footprint(&self) -> Footprint {
        LsmStore::footprint(self)
    }

    fn bytes_in_directory(&self) -> u64 {
        LsmStore::bytes_in_directory(self)
    }

    fn upkeep(&self) -> Upkeep {
        LsmStore::upkeep(self)
    }

    fn request_survey(&self) -> u64 {
        LsmStore::request_survey(self)
    }

    fn note_reserve(&self, bytes: u64) {
        LsmStore::note_reserve(self, bytes);
    }

    fn note_room(&self, free_bytes: u64, bytes_below_quota: u64) {
        LsmStore::note_room(self, free_bytes, bytes_below_quota);
    }

    fn set_short_of_space(&self, is_short: bool) {
        LsmStore::set_short_of_space(self, is_short);
    }

    fn flush_soon(&self) {
        LsmStore::flush_soon(self);
    }
}
