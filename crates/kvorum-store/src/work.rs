//! How far reads walk.
//!
//! A range costs what it walks over, not what it finds: replaced versions, deleted keys, and what is deleted in the store
//! but not merged away yet. Nobody knows before how much that is. So a thread on which others wait sets a bound, and
//! leaves what goes beyond it to a thread that may block.

use std::cell::{Cell, RefCell};
use std::sync::Weak;

use crate::StoreError;

/// A walk checks whether its caller still waits after so many records.
const CALLER_CHECK_RECORDS: u64 = 1024;

thread_local! {
    /// Records that ranges have walked over on this thread, ever.
    static WALKED: Cell<u64> = const { Cell::new(0) };
    /// The number at which the read that is going on has to end.
    static END: Cell<u64> = const { Cell::new(u64::MAX) };
    /// The caller of the read that is going on, if it may stop waiting.
    static CALLER: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Runs `read` on this thread. All ranges in it together walk over at most `records_max` records of the store; then it
/// fails with [`StoreError::TooFar`]. The bound of an enclosing call holds as well.
pub fn walk_at_most<T>(records_max: u64, read: impl FnOnce() -> T) -> T {
    struct Before(u64);
    impl Drop for Before {
        fn drop(&mut self) {
            END.set(self.0);
        }
    }
    let end = END.get().min(walked().saturating_add(records_max));
    let _before = Before(END.replace(end));
    read()
}

/// Whether the current read may wait for another one. A read with a bound may not, because others wait for its thread.
pub fn may_block() -> bool {
    END.get() == u64::MAX
}

/// Runs `read` on this thread. Its ranges fail with [`StoreError::TooFar`] soon after the `Arc` of `caller` is dropped.
pub fn walk_for<T>(caller: Weak<()>, read: impl FnOnce() -> T) -> T {
    struct Before(Option<Weak<()>>);
    impl Drop for Before {
        fn drop(&mut self) {
            CALLER.set(self.0.take());
        }
    }
    let _before = Before(CALLER.replace(Some(caller)));
    read()
}

#[cold]
fn is_abandoned() -> bool {
    CALLER.with_borrow(|caller| caller.as_ref().is_some_and(|caller| caller.strong_count() == 0))
}

/// A range walks over one more record, deleted ones included.
#[inline]
pub fn step() -> Result<(), StoreError> {
    let walked = walked();
    if walked >= END.get() || walked.is_multiple_of(CALLER_CHECK_RECORDS) && is_abandoned() {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_walk_ends_when_its_caller_stops_waiting() {
        let walk = || (0..CALLER_CHECK_RECORDS).try_for_each(|_| step());
        let caller = Arc::new(());
        walk_for(Arc::downgrade(&caller), || {
            assert_eq!(walk(), Ok(()));
            drop(caller);
            assert_eq!(walk(), Err(StoreError::TooFar));
        });
        assert_eq!(walk(), Ok(()), "the next read of the thread is not affected");
    }
}
