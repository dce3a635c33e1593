//! How the state machine writes to a store whose disk may be full.
//!
//! A committed entry cannot be refused, so the state machine waits in the middle of it until the store takes the next batch.
//! Its memory does not grow meanwhile, and readers keep the last whole state. The caller decides how the time passes.

use std::sync::Arc;

use kvorum_store::{Batch, Store, StoreError, View};

use super::core::Core;
use crate::read::Published;
use crate::records::Write;
use crate::state_view::{ChangeId, StateView};

/// Pauses before the next attempt on a full disk, and returns false to give up. It gets the store, and an estimate of the
/// bytes that the current entry has yet to write.
pub type AwaitSpace<'a, S> = dyn Fn(&S, u64) -> bool + 'a;

/// The store of a state machine, and the way to wait for it.
pub(super) struct Output<'a, S> {
    pub store: &'a S,
    pub await_space: &'a AwaitSpace<'a, S>,
}

impl<V: View> Core<V> {
    /// Writes a batch as soon as the store takes it. `later_bytes` estimates the entry's further batches.
    pub(super) fn write_when_admitted(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        batch: Batch,
        later_bytes: &dyn Fn(&Self) -> u64,
    ) -> Result<(), StoreError> {
        match output.store.admit_write() {
            Err(StoreError::NoSpace) => {
                let needed_bytes = bytes_of(&batch.writes) + later_bytes(self);
                self.retry_while_full(output, needed_bytes, || output.store.admit_write())?;
            }
            other => other?,
        }
        output.store.write(batch)
    }

    /// Repeats an operation until the disk has space for it.
    #[cold]
    pub(super) fn retry_while_full<T>(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        needed_bytes: u64,
        attempt: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        loop {
            match attempt() {
                Err(StoreError::NoSpace) if (output.await_space)(output.store, needed_bytes) => {}
                result => return result,
            }
            // Old views expire, and hold the files that merges have replaced to make room.
            self.view = self.view_of(output.store);
            self.renew_published_view(output.store);
            maintain_unless_full(output.store)?;
        }
    }

    /// Gives the published state a new view. Only parts may have been written since it was published.
    pub(super) fn renew_published_view(&self, store: &impl Store<View = V>) {
        let published = self.shared.published();
        let view = StateView::new(store.view(), Some(ChangeId::after(published.state.revision)));
        self.shared.publish(Published {
            view,
            ..Arc::unwrap_or_clone(published)
        });
    }
}

/// Lets the store flush between two batches. If its disk is full, a later write waits.
pub(super) fn maintain_unless_full(store: &impl Store) -> Result<(), StoreError> {
    match store.maintain() {
        Err(StoreError::NoSpace) => Ok(()),
        other => other,
    }
}

fn bytes_of(writes: &[Write]) -> u64 {
    let sizes = writes
        .iter()
        .map(|(key, value)| key.len() + value.as_ref().map_or(0, |value| value.len()));
    sizes.sum::<usize>() as u64
}
