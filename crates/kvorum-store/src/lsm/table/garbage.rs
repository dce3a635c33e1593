//! The entries of a table that no reader needs. Only memory holds these marks; a survey finds them again after a restart.

use super::Volume;

#[derive(Clone, Debug, Default)]
pub(in crate::lsm) struct Garbage {
    /// Entries that any copy of the table leaves out. They are independent of other tables, and stay dead for ever.
    pub dead: Selection,
    /// Entries that are needed only to hide dead entries in other tables. They die once those are gone.
    pub hiding: Volume,
}

impl Garbage {
    pub fn volume(&self) -> Volume {
        let mut volume = self.dead.volume;
        volume += self.hiding;
        volume
    }
}

/// Some entries of one table, by their positions in it.
#[derive(Clone, Debug, Default)]
pub(in crate::lsm) struct Selection {
    bits: Vec<u64>,
    pub volume: Volume,
}

impl Selection {
    pub fn contains(&self, position: usize) -> bool {
        let word = self.bits.get(position / 64);
        word.is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    /// Adds an entry, and returns whether it is new.
    pub fn insert(&mut self, position: usize, volume: Volume) -> bool {
        if self.contains(position) {
            return false;
        }
        if self.bits.len() <= position / 64 {
            self.bits.resize(position / 64 + 1, 0);
        }
        self.bits[position / 64] |= 1 << (position % 64);
        self.volume += volume;
        true
    }
}
