//! The rule for keys with a lease. A file of records holds no leases, so a lock that passes through one would be held for ever.

use crate::text::counted;

/// Leaves out the records that have a lease, unless the user has given `--include-leased`.
pub struct LeaseFilter {
    includes_leased: bool,
    left_out: u64,
}

impl LeaseFilter {
    /// `includes_leased` is the value of the flag.
    pub fn new(includes_leased: bool) -> Self {
        LeaseFilter {
            includes_leased,
            left_out: 0,
        }
    }

    /// Whether a record is taken. Counts it otherwise.
    pub fn admits(&mut self, has_lease: bool) -> bool {
        let is_admitted = !has_lease || self.includes_leased;
        self.left_out += u64::from(!is_admitted);
        is_admitted
    }

    /// Says on standard error how many records were left out.
    pub fn report(&self) {
        if self.left_out > 0 {
            eprintln!(
                "left out {} with a lease; --include-leased takes such keys without their leases",
                counted(self.left_out, "key")
            );
        }
    }
}
