//! The history in a snapshot file, for `undo --from`. A snapshot has all revisions that its cluster had not yet compacted.

use std::path::Path;

use bytes::Bytes;
use kvorum_api::versions::version_message;
use kvorum_backup::Point;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_mvcc::inspect::{Inspector, Part, Scope};
use kvorum_mvcc::{LsmStore, ReadView, StateMachine};
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;
use kvorum_proto::kvorum::v1::Version;
use tempfile::TempDir;

use super::change_log::unreadable;
use super::saved::Saved;
use super::state::{State, new_store};
use super::{Error, ErrorKind, Progress, RestoreOptions, Source};

const PAGE_ITEMS: usize = 10_000;
const PAGE_BYTES: usize = 4 << 20;

/// A snapshot in a temporary store. The fields are dropped in their order, the directory last.
pub struct SavedHistory {
    pub(super) machine: StateMachine<LsmStore>,
    pub(super) work: TempDir,
}

impl SavedHistory {
    /// Loads a snapshot of either format below `scratch`.
    ///
    /// # Errors
    /// The file is no intact snapshot, or a write fails.
    pub fn open(file: &Path, scratch: &Path, progress: Progress<'_>) -> Result<SavedHistory, Error> {
        let work =
            tempfile::tempdir_in(scratch).map_err(|error| ErrorKind::Target.in_directory(scratch, error))?;
        let saved = Saved::open(Source::Path(file), work.path())?;
        let store = new_store(&MemberOptions::default(), &work.path().join("store"))?;
        let machine = State::of_snapshot(saved, store, &RestoreOptions::default(), progress)?.machine;
        Ok(SavedHistory { machine, work })
    }

    /// The cluster's UUID, which etcd's format lacks.
    pub fn cluster(&self) -> Option<u128> {
        Some(self.machine.cluster().uuid).filter(|uuid| *uuid != 0)
    }

    /// The newest revision and its time.
    pub fn end(&self) -> Point {
        self.point(self.machine.revision())
    }

    /// Whether a moment is known to be later than the snapshot's last write.
    pub fn ends_before(&self, moment: BackupMoment) -> bool {
        match moment {
            BackupMoment::Revision(revision) => self.end().revision < revision,
            BackupMoment::Time(time_ms) => (1..time_ms).contains(&self.end().wall_ms),
            _ => true,
        }
    }

    /// The revision of a moment, and its time.
    ///
    /// # Errors
    /// The moment is outside the snapshot's history.
    pub fn find(&self, moment: BackupMoment) -> Result<Point, Error> {
        let inspector = self.inspector();
        let revision = match moment {
            BackupMoment::Revision(revision) => Some(revision),
            BackupMoment::Time(time_ms) => inspector.revision_at(time_ms),
            _ => None,
        };
        match revision {
            Some(revision) if revision >= inspector.oldest() && !self.ends_before(moment) => {
                Ok(self.point(revision))
            }
            _ => Err(ErrorKind::Invalid.because(format!(
                "the snapshot has only the history from {} to {}; give one of these revisions",
                self.point(inspector.oldest()),
                self.end()
            ))),
        }
    }

    /// Visits the changes below a prefix after the revision `since`, the oldest first.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn for_each_change(
        &self,
        prefix: &Bytes,
        since: Revision,
        mut visit: impl FnMut(Version),
    ) -> Result<(), Error> {
        let inspector = self.inspector();
        let scope = Scope::prefix(prefix.clone());
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            let part = Part::new(0, start, PAGE_ITEMS).with_values(usize::MAX);
            let page = inspector.changes(&scope, since, &part).map_err(unreadable)?;
            for (key, version) in page.items {
                visit(version_message(key, version));
            }
            next = page.next;
        }
        Ok(())
    }

    /// Visits the records below a prefix as they were at a revision.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn for_each_record(
        &self,
        prefix: &Bytes,
        revision: Revision,
        mut visit: impl FnMut(KeyValue),
    ) -> Result<(), Error> {
        let view = self.view();
        let mut range = KeyRange::prefix(prefix);
        loop {
            let page = view
                .page(&range, revision, PAGE_ITEMS, PAGE_BYTES)
                .map_err(unreadable)?;
            page.kvs.into_iter().for_each(&mut visit);
            match page.next {
                Some(next) => range.key = next,
                None => return Ok(()),
            }
        }
    }

    pub(super) fn view(&self) -> ReadView<LsmStore> {
        self.machine.reader().view()
    }

    fn inspector(&self) -> Inspector {
        Inspector::new(self.view())
    }

    fn point(&self, revision: Revision) -> Point {
        Point {
            revision,
            wall_ms: self.inspector().time_of(revision).unwrap_or(0),
            ..Point::default()
        }
    }
}
