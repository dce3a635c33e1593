//! The keys of a prefix at a moment of a backup or snapshot, and what became of them until its end. `undo` compares them with a cluster.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use kvorum_backup::{Point, Stop};
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_mvcc::inspect::Inspector;
use kvorum_mvcc::{Author, LsmStore, Page, ReadView, StateMachine, Wanted};
use kvorum_options::MemberOptions;
use tempfile::TempDir;

use super::backup::Backup;
use super::saved_history::SavedHistory;
use super::{Error, ErrorKind, Progress};

const PAGE_BYTES: usize = 4 << 20;

/// The changes of one key after the moment, as far as the backup knows them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fate {
    /// How many there were.
    pub changes: u32,
    /// The revision of the last one.
    pub last: Revision,
}

/// A state of the past. The fields are dropped in their order, the directory last.
pub struct Past {
    /// The moment.
    pub moment: Point,
    /// The end of the span of a mistake, if one was given.
    pub until: Option<Point>,
    /// The last state of which the changes are known.
    pub end: Point,
    /// Why `moment` or `until` may differ from the times that were asked for.
    pub warnings: Vec<String>,
    before: ReadView<LsmStore>,
    /// It has the revision of `until`, which `after` may have compacted.
    at_until: ReadView<LsmStore>,
    after: ReadView<LsmStore>,
    changes: ChangedKeys,
    _machine: StateMachine<LsmStore>,
    _work: TempDir,
}

/// The keys that have changed after the moment.
#[derive(Default)]
struct ChangedKeys {
    fates: BTreeMap<Bytes, Fate>,
    /// The author of each key's last change. A later state may have compacted a deletion, and its author with it.
    authors: BTreeMap<Bytes, Author>,
}

impl ChangedKeys {
    /// Adds the changes of `range` after the revision `seen`, and returns the last revision that it has read.
    fn add(&mut self, view: ReadView<LsmStore>, range: &KeyRange, seen: Revision) -> Result<Revision, Error> {
        let mut last_changes = BTreeMap::new();
        let changed = view.history(seen + 1, usize::MAX, usize::MAX, |key, _, revision| {
            if range.contains(key) {
                let key = Bytes::copy_from_slice(key);
                last_changes.insert(key.clone(), revision);
                let fate = self.fates.entry(key).or_default();
                (fate.changes, fate.last) = (fate.changes.saturating_add(1), revision);
            }
            Wanted::No
        });
        let through = changed.map_err(|error| ErrorKind::Target.because(error))?.through;

        let inspector = Inspector::new(view);
        for (key, revision) in last_changes {
            match inspector.author_of(&key, revision)? {
                Some(author) => self.authors.insert(key, author),
                None => self.authors.remove(&key),
            };
        }
        Ok(through)
    }
}

impl SavedHistory {
    /// Follows the keys of `range` from `moment` to the snapshot's end. `until` is a moment on the way.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn into_past(self, range: &KeyRange, moment: Point, until: Option<Point>) -> Result<Past, Error> {
        let mut changes = ChangedKeys::default();
        changes.add(self.view(), range, moment.revision)?;
        Ok(Past {
            moment,
            until,
            end: self.end(),
            warnings: Vec::new(),
            before: self.view(),
            at_until: self.view(),
            after: self.view(),
            changes,
            _machine: self.machine,
            _work: self.work,
        })
    }
}

impl Backup {
    /// Restores the moment below `scratch`, and follows the keys of `range` from there to the revision `last`, or as far as the
    /// backup has no gap. `until` is a moment on the way.
    ///
    /// # Errors
    /// An object is missing or altered, or a write fails.
    pub fn past(
        &self,
        range: &KeyRange,
        (until, last): (Option<&Backup>, Revision),
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Past, Error> {
        let (mut replay, work) = self.replayed(&MemberOptions::default(), scratch, progress)?;
        let reader = replay.machine().reader();
        let mut changes = ChangedKeys::default();
        replay.revision_max = last;
        let before = reader.view();
        let start = replay.reached(self.plan.stop)?;
        let mut warnings = Vec::from_iter(start.warning);

        let mut follow = |stop| -> Result<Point, Error> {
            let mut seen = reader.view().revision();
            while replay.step(stop, progress)? {
                let view = reader.view();
                if view.compacted() > seen {
                    seen = cross_jump(&view, seen)?;
                    continue;
                }
                seen = changes.add(view, range, seen)?;
            }
            let reached = replay.reached(stop)?;
            warnings.extend(reached.warning);
            Ok(reached.point)
        };
        let until = until.map(|until| follow(until.plan.stop)).transpose()?;
        let at_until = reader.view();
        Ok(Past {
            moment: start.point,
            until,
            end: follow(Stop::Revision(last))?,
            warnings,
            before,
            at_until,
            after: reader.view(),
            changes,
            _machine: replay.into_machine(),
            _work: work,
        })
    }
}

/// Passes an entry of a site that has dropped the history after `seen`. Returns the revision to go on from.
pub(super) fn cross_jump(view: &ReadView<LsmStore>, seen: Revision) -> Result<Revision, Error> {
    match view.following().is_some_and(|following| following.is_active()) {
        // A forced switch changes no key.
        false => Ok(view.revision()),
        true => Err(ErrorKind::Invalid.because(format!(
            "this cluster has replaced its data by a snapshot of another site after revision {seen}, so its backup lacks the \
             changes up to revision {}; choose a later point in time, or restore this one beside the cluster",
            view.revision()
        ))),
    }
}

impl Past {
    /// The first records of a range at the moment.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn page(&self, range: &KeyRange, records_max: usize) -> Result<Page, Error> {
        self.before
            .page(range, self.moment.revision, records_max, PAGE_BYTES)
            .map_err(|error| ErrorKind::Target.because(error))
    }

    /// A key's record at `until`, or without it at the moment.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn record_at_until(&self, key: &Bytes) -> Result<Option<KeyValue>, Error> {
        let revision = self.until.unwrap_or(self.moment).revision;
        let page = self
            .at_until
            .page(&KeyRange::point(key.clone()), revision, 1, PAGE_BYTES);
        Ok(page.map_err(|error| ErrorKind::Target.because(error))?.kvs.pop())
    }

    /// The author of the change that a key's [`Fate::last`] names, if it has one.
    pub fn last_author(&self, key: &[u8]) -> Option<Author> {
        self.changes.authors.get(key).cloned()
    }

    /// What became of a key, and its record at [`Past::end`].
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn fate(&self, key: &[u8]) -> Result<(Fate, Option<KeyValue>), Error> {
        let fate = self.changes.fates.get(key).copied().unwrap_or_default();
        Ok((
            fate,
            self.after
                .get(key)
                .map_err(|error| ErrorKind::Target.because(error))?,
        ))
    }
}
