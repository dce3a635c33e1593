//! Finds the ID of a key by its hash: open addressing in one array.
//!
//! The table is larger than the processor's caches. `hashbrown` waits for memory twice for each key, and cannot fetch ahead.

use std::hint::black_box;

use super::entries::KeyId;

const PLACES_MIN: usize = 64;

/// Invariant: the number of places is a power of two, and a quarter of them is empty.
pub(super) struct Table {
    places: Vec<Place>,
    len: usize,
}

/// The hash in the high half, and the ID plus one in the low half. 0 if it is empty.
type Place = u64;

impl Table {
    pub fn with_capacity(keys: usize) -> Table {
        let places = (keys + keys.div_ceil(3)).next_power_of_two();
        Table {
            places: vec![0; places.max(PLACES_MIN)],
            len: 0,
        }
    }

    /// Makes room for keys with these hashes, and fetches their places. In this short loop, the processor waits for many at once.
    pub fn prepare(&mut self, hashes: &[u32]) {
        if 4 * (self.len + hashes.len()) > 3 * self.places.len() {
            let old = std::mem::replace(self, Table::with_capacity(self.len + hashes.len()));
            for (hash, id) in old.places.into_iter().filter_map(unpack) {
                self.find_or_add(hash, |_| false, id);
            }
        }
        let fetched = hashes.iter().map(|hash| self.places[self.wrap(*hash as usize)]);
        black_box(fetched.fold(0, Place::wrapping_add));
    }

    /// The key with this hash that `is_it` accepts.
    pub fn find(&self, hash: u32, is_it: impl Fn(KeyId) -> bool) -> Option<KeyId> {
        self.search(hash, is_it).ok()
    }

    /// Like [`Table::find`], but adds a missing key with the ID `new`. [`Table::prepare`] has made room for it.
    pub fn find_or_add(&mut self, hash: u32, is_it: impl Fn(KeyId) -> bool, new: KeyId) -> Option<KeyId> {
        let found = self.search(hash, is_it);
        if let Err(empty) = found {
            self.places[empty] = Place::from(hash) << 32 | Place::from(new + 1);
            self.len += 1;
        }
        found.ok()
    }

    /// The key, or else the first empty place for it.
    fn search(&self, hash: u32, is_it: impl Fn(KeyId) -> bool) -> Result<KeyId, usize> {
        let mut at = self.wrap(hash as usize);
        while let Some((other, id)) = unpack(self.places[at]) {
            if other == hash && is_it(id) {
                return Ok(id);
            }
            at = self.wrap(at + 1);
        }
        Err(at)
    }

    fn wrap(&self, at: usize) -> usize {
        at & (self.places.len() - 1)
    }
}

fn unpack(place: Place) -> Option<(u32, KeyId)> {
    Some(((place >> 32) as u32, (place as KeyId).checked_sub(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_equal_hashes_are_told_apart_while_the_table_grows() {
        let mut table = Table::with_capacity(0);
        // These wrap around the end of the table.
        let hash = |id: KeyId| u32::MAX - id % 7;
        for id in 0..500 {
            table.prepare(&[hash(id)]);
            assert_eq!(table.find_or_add(hash(id), |other| other == id, id), None);
            assert_eq!(table.find_or_add(hash(id), |other| other == id, 999), Some(id));
        }
        for id in 0..600 {
            assert_eq!(
                table.find(hash(id), |other| other == id),
                (id < 500).then_some(id)
            );
        }
    }
}
