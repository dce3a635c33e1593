//! The changes of a key or prefix between two moments of a backup, for `history --from` and `undo --namespace`.
//!
//! The replay repeats the cluster's compactions. So the changes of each batch are read before the next batch is applied, and neither
//! memory nor temporary space grows with the time between the moments.

use std::path::Path;

use bytes::Bytes;
use kvorum_api::versions::version_message;
use kvorum_backup::Stop;
use kvorum_model::Revision;
use kvorum_mvcc::ReadError;
use kvorum_mvcc::inspect::{Inspector, Part, Scope};
use kvorum_options::MemberOptions;
use kvorum_proto::kvorum::v1::Version;
use tempfile::TempDir;

use super::backup::Backup;
use super::past::cross_jump;
use super::replay::Replay;
use super::{Error, ErrorKind, Progress};

const PAGE_CHANGES: usize = 10_000;

/// The changes that a [`ChangeLog`] reads.
#[derive(Clone, Debug)]
pub struct ChangeQuery {
    /// A key or a prefix.
    pub key: Bytes,
    /// Whether `key` is a prefix.
    pub is_prefix: bool,
    /// Values are cut to this size.
    pub value_bytes_max: usize,
}

/// Reads changes from a backup, the oldest first. The fields are dropped in their order, the directory last.
pub struct ChangeLog {
    /// The first revision that is covered.
    pub first: Revision,
    /// Why the moments may differ from the times that were asked for. The list is complete after the last page.
    pub warnings: Vec<String>,
    query: ChangeQuery,
    until: Stop,
    /// All changes up to this revision have been returned.
    seen: Revision,
    /// The position of the next change, if a page has ended within a batch.
    next: Bytes,
    /// A version from before `first`, which the first page returns.
    inherited: Option<Version>,
    is_replayed: bool,
    replay: Replay,
    _work: TempDir,
}

impl ChangeLog {
    /// Restores `since` below `scratch`. Without `since`, the log reaches back as far as the backup has no gap.
    ///
    /// # Errors
    /// The moments are in the wrong order or have a gap between them, an object is missing or altered, or a write fails.
    pub fn open(
        query: ChangeQuery,
        since: Option<&Backup>,
        until: &Backup,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<ChangeLog, Error> {
        let base = match since {
            Some(since) => {
                check_span(since, until)?;
                since.base()
            }
            None => until.oldest(),
        };
        let (mut replay, work) = base.replayed(&MemberOptions::default(), scratch, progress)?;

        let mut warnings = Vec::new();
        let seen = match since.map(|since| since.plan.stop) {
            None => replay.machine().compacted().max(1) - 1,
            // A standby copies many revisions with one entry, so a replay cannot stop at each. The pages skip the earlier ones.
            Some(Stop::Revision(revision)) => revision,
            Some(stop) => {
                replay.run_to(stop, progress)?;
                let reached = replay.reached(stop)?;
                warnings.extend(reached.warning);
                reached.point.revision
            }
        };

        let mut log = ChangeLog {
            first: seen + 1,
            warnings,
            query,
            until: until.plan.stop,
            seen,
            next: Bytes::new(),
            inherited: None,
            is_replayed: false,
            replay,
            _work: work,
        };
        if since.is_none() && !log.query.is_prefix && seen > 0 {
            // A compaction keeps a key's live version, but not the change that wrote it.
            log.inherited = log.version_at(&log.query.key, seen)?;
        }
        Ok(log)
    }

    /// The next changes, at least one; `None` after the last.
    ///
    /// # Errors
    /// An object is missing or altered, or the scratch directory fails.
    pub fn next_page(&mut self, progress: Progress<'_>) -> Result<Option<Vec<Version>>, Error> {
        let mut page = Vec::from_iter(self.inherited.take());
        while page.is_empty() {
            if self.seen < self.last() {
                page = self.read_page().map_err(unreadable)?;
            } else if self.is_replayed {
                return Ok(None);
            } else {
                self.apply_batch(progress)?;
            }
        }
        Ok(Some(page))
    }

    /// The version that a change of the latest page has replaced. It may be a deletion.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn version_before(&self, change: &Version) -> Result<Option<Version>, Error> {
        self.version_at(&change.key, change.revision - 1)
    }

    /// The last revision that is covered so far.
    pub fn last(&self) -> Revision {
        let applied = self.replay.machine().revision();
        match self.until {
            Stop::Revision(until) => until.min(applied),
            _ => applied,
        }
    }

    fn apply_batch(&mut self, progress: Progress<'_>) -> Result<(), Error> {
        if !self.replay.step(self.until, progress)? {
            self.warnings.extend(self.replay.finish(self.until)?.warning);
            self.is_replayed = true;
        }
        let view = self.replay.machine().reader().view();
        if view.compacted() > self.seen {
            self.seen = cross_jump(&view, self.seen)?;
        }
        Ok(())
    }

    fn read_page(&mut self) -> Result<Vec<Version>, ReadError> {
        let part =
            Part::new(self.last(), self.next.clone(), PAGE_CHANGES).with_values(self.query.value_bytes_max);
        let found = self.inspector().changes(&self.scope(), self.seen, &part)?;
        if found.next.is_none() {
            self.seen = found.revision;
        }
        self.next = found.next.unwrap_or_default();
        let changes = found.items.into_iter();
        Ok(changes
            .map(|(key, version)| version_message(key, version))
            .collect())
    }

    fn version_at(&self, key: &Bytes, revision: Revision) -> Result<Option<Version>, Error> {
        let part = Part::new(revision, Bytes::new(), 1).with_values(self.query.value_bytes_max);
        let found = self.inspector().versions(&Scope::key(key.clone()), &part);
        let (mut versions, _) = found.map_err(unreadable)?;
        Ok(versions
            .pop()
            .map(|version| version_message(key.clone(), version)))
    }

    fn inspector(&self) -> Inspector {
        Inspector::new(self.replay.machine().reader().view())
    }

    fn scope(&self) -> Scope {
        match self.query.is_prefix {
            true => Scope::prefix(self.query.key.clone()),
            false => Scope::key(self.query.key.clone()),
        }
    }
}

/// Fails unless the backup has all changes from one moment to the other.
fn check_span(since: &Backup, until: &Backup) -> Result<(), Error> {
    let is_reversed = match (since.plan.stop, until.plan.stop) {
        (Stop::Revision(since), Stop::Revision(until)) => until < since,
        (Stop::Time { wall_ms: since, .. }, Stop::Time { wall_ms: until, .. }) => until < since,
        _ => false,
    };
    if is_reversed {
        return Err(ErrorKind::Invalid.because("--until is before --since; swap them"));
    }

    let resumed = until.oldest().plan.start();
    if since.plan.start().index < resumed.index {
        return Err(ErrorKind::Invalid.because(format!(
            "the backup lacks some changes before {resumed}; leave out --since to begin there, or give an --until before that gap"
        )));
    }
    Ok(())
}

pub(super) fn unreadable(error: ReadError) -> Error {
    ErrorKind::Target.because(error)
}
