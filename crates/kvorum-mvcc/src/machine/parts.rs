//! Writes a large revision to the store in parts, so that deleting any number of keys takes little memory.
//!
//! A part has only versions and their history records. They belong to revisions above the one in the store's state record, so
//! no reader sees them. Everything else stays in the batch, which ends with the new state record.
//!
//! A crash between the two leaves *leftovers*. They stay in the store, hidden, while the entries are applied again. A change that
//! equals its leftover is not written a second time, so a restart takes no disk space. The leftovers are removed only from
//! the first difference on, for example if the operator has skipped their entry.

use std::ops::Bound;

use kvorum_store::{Batch, Store, StoreError, StoreItem, StoreIter, View};

use super::core::Core;
use super::output::{Output, maintain_unless_full};
use crate::layout::{DATA, HISTORY, corrupt, data_key, history_key, read_change};
use crate::records::Write;
use crate::state::State;
use crate::state_view::ChangeId;

/// Changes that are rolled back in one batch.
const ROLL_BACK_CHANGES: usize = if cfg!(test) { 2 } else { 4096 };

impl<V: View> Core<V> {
    /// Writes the gathered versions as a part, if they take too much memory. `later_bytes` estimates the rest of the entry.
    pub(super) fn write_part_if_due(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        later_bytes: &dyn Fn(&Self) -> u64,
    ) -> Result<(), StoreError> {
        let Some(mark) = self.mark_for_parts.filter(|_| self.room.is_write_due()) else {
            return Ok(());
        };
        self.renew_published_view(output.store);
        maintain_unless_full(output.store)?;

        self.digest_writes();
        let mut writes: Vec<Write> = self.writes.extract_if(.., |write| is_of_change(write)).collect();
        self.digest.next_write = self.writes.len();
        self.reuse_leftovers(output, &mut writes)?;
        if !writes.is_empty() {
            self.write_when_admitted(output, Batch { writes, mark }, later_bytes)?;
        }
        self.note_written();
        self.renew_view(output.store);
        Ok(())
    }

    /// Drops the writes that the store has as leftovers, and removes the leftovers that contradict the writes.
    pub(super) fn reuse_leftovers(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        writes: &mut Vec<Write>,
    ) -> Result<(), StoreError> {
        let Some(first) = self.first_leftover else {
            return Ok(());
        };
        self.first_leftover = drop_stored_changes(&output.store.view(), first, writes)?;
        let is_in_finished_revision = self
            .first_leftover
            .is_some_and(|next| next.main <= self.state.revision);
        if is_in_finished_revision || writes.iter().any(is_of_change) {
            self.roll_back(output)?;
        }
        Ok(())
    }

    /// Removes all leftovers.
    pub(super) fn roll_back(&mut self, output: &Output<'_, impl Store<View = V>>) -> Result<(), StoreError> {
        let mark = self.shared.published().state.index;
        while let Some(first) = self.first_leftover {
            let mut writes = Vec::new();
            let next = {
                let view = output.store.view();
                let mut changes = changes_from(&view, first);
                for item in changes.by_ref().take(ROLL_BACK_CHANGES) {
                    let (key, record) = item?;
                    let change = read_change(&key, &record)?;
                    writes.extend([(data_key(&change.key, change.main), None), (key, None)]);
                }
                next_change(&mut changes)?
            };
            self.write_when_admitted(output, Batch { writes, mark }, &|_| 0)?;
            self.first_leftover = next;
            maintain_unless_full(output.store)?;
        }
        Ok(())
    }
}

/// The first change in the store that `state` does not have.
pub(super) fn first_leftover(store: &impl Store, state: &State) -> Result<Option<ChangeId>, StoreError> {
    let first = next_change(&mut changes_from(&store.view(), ChangeId::after(state.revision)))?;
    if first.is_some() && store.flushed_mark() > state.index {
        return Err(corrupt("the state record is older than the store"));
    }
    Ok(first)
}

/// Drops the leading changes of `writes` for as long as they equal the stored ones from `first` on. Returns the next stored change.
#[cold]
fn drop_stored_changes(
    view: &impl View,
    first: ChangeId,
    writes: &mut Vec<Write>,
) -> Result<Option<ChangeId>, StoreError> {
    let mut stored = changes_from(view, first).peekable();
    let mut records = writes.iter().filter(|write| is_of_change(write));
    let mut equal_records = 0;
    // Each change is its version, followed by its history record.
    while let (Some((version_key, version)), Some((change_key, change))) = (records.next(), records.next())
        && matches!(stored.peek(), Some(Ok((key, record))) if key == change_key && Some(record) == change.as_ref())
        && view.get(version_key)? == *version
    {
        stored.next();
        equal_records += 2;
    }
    writes
        .extract_if(.., |write| is_of_change(write))
        .take(equal_records)
        .for_each(drop);
    next_change(&mut stored)
}

fn is_of_change((key, _): &Write) -> bool {
    matches!(key[0], DATA | HISTORY)
}

fn changes_from(view: &impl View, first: ChangeId) -> StoreIter<'_> {
    view.range(
        Bound::Included(history_key(first.main, first.sub)),
        Bound::Excluded(vec![HISTORY + 1].into()),
    )
}

fn next_change(changes: &mut impl Iterator<Item = StoreItem>) -> Result<Option<ChangeId>, StoreError> {
    match changes.next().transpose()? {
        Some((key, record)) => ChangeId::of_record(&key, &record),
        None => Ok(None),
    }
}
