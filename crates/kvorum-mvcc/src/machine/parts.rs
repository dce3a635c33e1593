//! Writes a large revision to the store in parts, so that deleting any number of keys takes little memory.
//!
//! A part has only versions and their history records. They belong to revisions above the one in the store's state record, so
//! no reader sees them. Everything else stays in the batch, which ends with the new state record. After a crash between the two,
//! [`roll_back`] removes the parts, and the entries are applied again.

use std::ops::Bound;

use kvorum_store::{Batch, Store, StoreError, View};

use super::core::Core;
use crate::layout::{DATA, HISTORY, corrupt, data_key, history_key, read_change};
use crate::state::State;

/// Changes that are rolled back in one batch.
const ROLL_BACK_CHANGES: usize = if cfg!(test) { 2 } else { 4096 };

impl<V: View> Core<V> {
    /// Writes the gathered versions as a part, if they take too much memory.
    pub(super) fn write_part_if_due(&mut self, store: &impl Store<View = V>) -> Result<(), StoreError> {
        let Some(mark) = self.mark_for_parts.filter(|_| self.room.is_write_due()) else {
            return Ok(());
        };
        if !self.has_space(store)? {
            return Ok(());
        }
        self.digest_writes();
        let is_version = |(key, _): &mut (bytes::Bytes, _)| matches!(key[0], DATA | HISTORY);
        let writes = self.writes.extract_if(.., is_version).collect();
        self.digest.next_write = self.writes.len();
        store.write(Batch { writes, mark })?;
        self.note_written();
        self.renew_view(store);
        Ok(())
    }

    /// Lets the store flush before it gets another batch in the same call of `apply`. Returns false if its disk is full. A
    /// store then takes only one more batch, so the rest of the call stays in memory.
    pub(super) fn has_space(&mut self, store: &impl Store) -> Result<bool, StoreError> {
        match store.maintain() {
            Err(StoreError::NoSpace) => {
                self.room.hold_writes();
                Ok(false)
            }
            other => other.map(|()| true),
        }
    }
}

/// Removes the parts of revisions that `state` does not have.
pub(super) fn roll_back(store: &impl Store, state: &State) -> Result<(), StoreError> {
    let mut from = Bound::Included(history_key(state.revision.saturating_add(1), 0));
    loop {
        let (view, mut writes) = (store.view(), Vec::new());
        let changes = view.range(from.clone(), Bound::Excluded(vec![HISTORY + 1].into()));
        for item in changes.take(ROLL_BACK_CHANGES) {
            let (key, record) = item?;
            let change = read_change(&key, &record)?;
            let key = history_key(change.main, change.sub);
            from = Bound::Excluded(key.clone());
            writes.extend([(data_key(&change.key, change.main), None), (key, None)]);
        }
        if writes.is_empty() {
            return Ok(());
        }
        if store.flushed_mark() > state.index {
            return Err(corrupt("the state record is older than the store"));
        }
        let mark = state.index;
        store.write(Batch { writes, mark })?;
        match store.maintain() {
            Ok(()) | Err(StoreError::NoSpace) => {}
            Err(error) => return Err(error),
        }
    }
}
