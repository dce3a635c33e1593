//! A view of the store without the versions and changes that are ahead of the state machine.
//!
//! A large revision reaches the store in parts (`machine/parts.rs`). Readers and snapshots must not see those parts. Neither must
//! an applier that repeats their entry after a restart.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use kvorum_model::Revision;
use kvorum_store::{LazyIter, LazyValue, StoreError, StoreIter, View};

use crate::layout::{DATA, HISTORY, read_change, record_sub, split_data_key};

/// The position of a change in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeId {
    pub main: Revision,
    pub sub: u32,
}

impl ChangeId {
    /// The first change after a revision.
    pub fn after(revision: Revision) -> ChangeId {
        ChangeId {
            main: revision.saturating_add(1),
            sub: 0,
        }
    }

    /// The change that a record belongs to. `head` is the beginning of its value.
    pub fn of_record(key: &[u8], head: &Bytes) -> Result<Option<ChangeId>, StoreError> {
        Ok(match key.first() {
            Some(&DATA) => Some(ChangeId {
                main: split_data_key(key)?.1,
                sub: record_sub(head)?,
            }),
            Some(&HISTORY) => {
                let change = read_change(key, head)?;
                Some(ChangeId {
                    main: change.main,
                    sub: change.sub,
                })
            }
            _ => None,
        })
    }

    /// Whether a record belongs to this change or a later one. A malformed record stays visible, so that its reader reports it.
    fn hides(self, key: &[u8], head: &Bytes) -> bool {
        ChangeId::of_record(key, head).is_ok_and(|change| change >= Some(self))
    }
}

#[derive(Clone)]
pub(crate) struct StateView<V> {
    view: V,
    hidden_from: Option<ChangeId>,
}

impl<V> StateView<V> {
    pub fn new(view: V, hidden_from: Option<ChangeId>) -> Self {
        StateView { view, hidden_from }
    }

    fn shows(&self, key: &[u8], head: &Bytes) -> bool {
        self.hidden_from.is_none_or(|first| !first.hides(key, head))
    }

    fn filtered<'a>(&self, records: LazyIter<'a>) -> LazyIter<'a> {
        let Some(first) = self.hidden_from else {
            return records;
        };
        Box::new(
            records.filter(move |item| !matches!(item, Ok((key, value)) if first.hides(key, value.head()))),
        )
    }
}

impl<V: View> View for StateView<V> {
    #[inline]
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.view.get(key)?.filter(|value| self.shows(key, value)))
    }

    #[inline]
    fn request(&self, key: &[u8]) -> Result<Option<LazyValue>, StoreError> {
        if self.hidden_from.is_none() {
            return self.view.request(key);
        }
        Ok(self
            .view
            .request(key)?
            .filter(|value| self.shows(key, value.head())))
    }

    fn range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> StoreIter<'_> {
        let records = self.view.range(from, to);
        let Some(first) = self.hidden_from else {
            return records;
        };
        Box::new(records.filter(move |item| !matches!(item, Ok((key, value)) if first.hides(key, value))))
    }

    fn lazy_range(&self, from: Bound<Bytes>, to: Bound<Bytes>) -> LazyIter<'_> {
        self.filtered(self.view.lazy_range(from, to))
    }

    fn scan(&self, from: Bound<Bytes>) -> LazyIter<'static> {
        self.filtered(self.view.scan(from))
    }

    fn versions(&self, from: Bound<Bytes>, to: Bound<Bytes>, revisions: RangeInclusive<u64>) -> LazyIter<'_> {
        self.versions_since(from, to, revisions, 0)
    }

    fn versions_since(
        &self,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        revisions: RangeInclusive<u64>,
        since: u64,
    ) -> LazyIter<'_> {
        let Some(first) = self.hidden_from else {
            return self.view.versions_since(from, to, revisions, since);
        };
        // The store must not leave out a version that only a hidden one has replaced.
        let oldest = (first.main as u64 - 1).min(*revisions.start());
        self.filtered(
            self.view
                .versions_since(from, to, oldest..=*revisions.end(), since),
        )
    }

    #[inline]
    fn first_version(&self, from: Bytes, to: Bytes) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        match self.hidden_from {
            Some(first) if split_data_key(&from)?.1 >= first.main => self
                .range(Bound::Included(from), Bound::Excluded(to))
                .next()
                .transpose(),
            _ => self.view.first_version(from, to),
        }
    }

    fn held_by(&self, reader: &str) -> Self {
        StateView::new(self.view.held_by(reader), self.hidden_from)
    }

    fn renew(&self) {
        self.view.renew();
    }

    fn scratch_dir(&self) -> Option<std::path::PathBuf> {
        self.view.scratch_dir()
    }

    fn read_each<T: Send>(
        &self,
        keys: &[Bytes],
        read: impl Fn(&Bytes) -> Result<T, StoreError> + Sync,
    ) -> Result<Vec<T>, StoreError> {
        self.view.read_each(keys, read)
    }
}
