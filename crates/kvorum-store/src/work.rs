//! How far reads walk.
//!
//! A range costs what it walks over, not what it finds: replaced versions, deleted keys, and what is deleted in the store
//! but not merged away yet. Nobody knows before how much that is. So a thread on which others wait sets a bound, and
//! leaves what goes beyond it to a thread that may block.

use std::cell::Cell;

use crate::StoreError;

thread_local! {
    /// Records that ranges have walked over on this thread, ever.
    static WALKED: Cell<u64> = const { Cell::new(0) };
    /// The number at which the read that is going on has to end.
    static END: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// Runs `read` on this thread. All ranges in it together walk over at most `records_max` records of the store; then it
/// fails with [`StoreError::TooFar`].
pub fn walk_at_most<T>(records_max: u64, read: impl FnOnce() -> T) -> T {
    struct Before(u64);
    impl Drop for Before {
        fn drop(&mut self) {
            END.set(self.0);
        }
    }
    let _before = Before(END.replace(walked().saturating_add(records_max)));
    read()
}

/// A range walks over one more record, deleted ones included.
#[inline]
pub fn step() -> Result<(), StoreError> {
    let walked = walked();
    if walked >= END.get() {
        return Err(StoreError::TooFar);
    }
    WALKED.set(walked + 1);
    Ok(())
}

/// Records that ranges have walked over on this thread: to be compared with a later number.
#[inline]
pub fn walked() -> u64 {
    WALKED.get()
}
