//! How a member divides its memory budget.

use super::MemberOptions;

/// The default memory budget, in bytes. A smaller budget shrinks all [`MemoryParts`] proportionally.
pub const MEMORY_BUDGET: usize = 2 << 30;

/// The budget has one idempotency key for each so many bytes. A key takes about 100 of them.
const BYTES_PER_IDEMPOTENCY_KEY: usize = 2048;
/// A larger table would make the start of a member and a switchover slow.
const IDEMPOTENCY_KEYS_MAX: usize = 1 << 22;

/// The share of the memory budget for each cache and index, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryParts {
    /// Cache of the newest records of recently read keys.
    pub records: usize,
    /// Memory for the metadata of each key's latest version, in the index of live keys.
    pub places: usize,
    /// Cache of the newest log entries, for replication and apply. Can become twice as large while entries wait to be
    /// applied.
    pub log_tail: usize,
    /// Memory for the keys in the index of live keys. The index is limited to `key_index + places`.
    pub key_index: usize,
}

impl MemberOptions {
    /// The size of the table of idempotency keys, up to which this member proposes new ones.
    pub fn idempotency_keys_max(&self) -> u32 {
        (self.memory_budget / BYTES_PER_IDEMPOTENCY_KEY).min(IDEMPOTENCY_KEYS_MAX) as u32
    }

    /// Divides the memory budget. A budget above the default enlarges only the index of live keys (`key_index` and
    /// `places`), which grows with the number of keys. The caches would not benefit from more memory.
    pub fn memory_parts(&self) -> MemoryParts {
        let share = |full: usize| {
            let budget = self.memory_budget.min(MEMORY_BUDGET) as u128;
            ((full as u128 * budget / MEMORY_BUDGET as u128) as usize).max(1 << 20)
        };
        MemoryParts {
            records: share(48 << 20),
            places: self.memory_budget / 16 * 3,
            log_tail: share(4 << 20),
            key_index: self.memory_budget / 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_follow_the_budget() {
        let parts = |memory_budget| {
            let options = MemberOptions {
                memory_budget,
                ..MemberOptions::default()
            };
            options.memory_parts()
        };
        let (full, half, more) = (parts(2 << 30), parts(1 << 30), parts(4 << 30));
        assert_eq!(full, MemberOptions::default().memory_parts());
        assert_eq!(
            (half.records, half.key_index),
            (full.records / 2, full.key_index / 2)
        );
        assert_eq!((more.records, more.key_index), (full.records, full.key_index * 2));
        let sum = |parts: MemoryParts| parts.records + parts.places + 2 * parts.log_tail + parts.key_index;
        assert!(sum(full) < (2 << 30) && sum(parts(0)) < (8 << 20));
    }
}
