//! What is made from a backup: a data directory, a snapshot file, or the proof that it can be restored.

use std::io::Write;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use kvorum_api::activity::now_ms;
use kvorum_backup::{Archive, BaseReader, Catalog, Key, Location, Plan, Point, Stop};
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;
use tempfile::TempDir;

use super::replay::{Reached, Replay, plan};
use super::revisions::note_on_fixed_bump;
use super::state::{State, new_store};
use super::{Error, ErrorKind, Progress, RestoreOptions, RestoreReport, SnapshotFormat, restore_with, tools};

const CLOCK_BEHIND: &str = "this machine's clock is behind the backup, so revisions of another restore may be used again; set the \
                            clock and restore again, or restart all clients";

const BEFORE_RECOVERY: &str = "the recovered cluster has stored no full backup, so this is the last state before that recovery; it lacks \
                               the later writes, and has those that the recovery discarded";

/// A backup and a moment in it.
pub struct Backup {
    pub(super) archive: Archive,
    pub(super) plan: Plan,
    /// See [`kvorum_backup::Catalog::substitutes`].
    pub(super) substitutes: Vec<Plan>,
    newest: Point,
    term: Option<u64>,
    /// Set if the newest moment is wanted, and a hole cuts later changes off.
    hole_after: Option<Point>,
}

/// Opens the backup in a directory or in `s3://BUCKET/PREFIX`. Blocks.
///
/// # Errors
/// There is none, it does not answer, or the key is not its key.
pub fn open_backup(location: &str, key_file: Option<&Path>) -> Result<Archive, Error> {
    open_backup_reporting(location, key_file, |line| tracing::info!("{line}"))
}

/// Like [`open_backup`]. `report`, and not the log, gets a line now and then while the location is slow or fails.
///
/// # Errors
/// As for [`open_backup`].
pub fn open_backup_reporting(
    location: &str,
    key_file: Option<&Path>,
    report: fn(&str),
) -> Result<Archive, Error> {
    let location = Location::open_to_restore(location, report)?;
    let key = key_file.map(Key::read).transpose()?;
    Archive::open(location.clone(), key)
        .map_err(|error| ErrorKind::of_backup(&error).because(format!("{location}: {error}")))
}

impl Backup {
    /// Finds the way to a moment, which may lie before a recovery. Blocks, as all other functions here do.
    ///
    /// # Errors
    /// The location has a takeover notice, or the moment is not kept. The message then says which ones are.
    pub fn new(archive: &Archive, at: BackupMoment) -> Result<Backup, Error> {
        let mut catalog = archive.catalog_to_restore()?;
        let mut newest = catalog.newest();
        let mut found = Backup::in_catalog(archive, &catalog, at);
        let mut later_spans = Vec::new();
        for earlier in archive.earlier() {
            if found.is_ok() || !begins_after(&catalog, at) {
                break;
            }
            later_spans.splice(
                ..0,
                catalog
                    .spans()
                    .iter()
                    .map(|span| format!("; after a recovery, it has {span}")),
            );
            catalog = earlier.catalog_to_restore()?;
            newest = newest.or(catalog.newest());
            if !catalog.spans().is_empty() {
                found = Backup::in_catalog(&earlier, &catalog, at)
                    .map_err(|error| error.kind().because(format!("{error}{}", later_spans.concat())));
            }
        }

        let mut backup = found?;
        // The new revision must also be above those of the later clusters.
        backup.newest = newest.unwrap_or_default();
        if at == BackupMoment::Newest && backup.cluster() != archive.uuid() {
            backup.plan.notes.push(BEFORE_RECOVERY.to_owned());
        }
        Ok(backup)
    }

    /// Like [`Backup::new`], but only among the moments since the last recovery.
    ///
    /// # Errors
    /// As for [`Backup::new`].
    pub fn within(archive: &Archive, at: BackupMoment) -> Result<Backup, Error> {
        Backup::in_catalog(archive, &archive.catalog_to_restore()?, at)
    }

    fn in_catalog(archive: &Archive, catalog: &Catalog, at: BackupMoment) -> Result<Backup, Error> {
        let takeover = archive.check_takeover()?;
        let mut plan = plan(catalog, at)?;
        plan.notes.extend(takeover);
        Ok(Backup {
            archive: archive.clone(),
            substitutes: catalog.substitutes(&plan),
            plan,
            hole_after: catalog
                .hole_after()
                .filter(|_| matches!(at, BackupMoment::Newest)),
            newest: catalog.newest().unwrap_or_default(),
            term: catalog.term(),
        })
    }

    /// Moments that together need every object of the backup.
    ///
    /// # Errors
    /// As for the newest moment.
    pub fn all(archive: &Archive) -> Result<Vec<Backup>, Error> {
        archive.check_takeover()?;
        let catalog = archive.catalog_to_restore()?;
        catalog.plan_newest()?;
        let source = |plan| Backup {
            archive: archive.clone(),
            plan,
            substitutes: Vec::new(),
            hole_after: catalog.hole_after(),
            newest: catalog.newest().unwrap_or_default(),
            term: catalog.term(),
        };
        Ok(catalog
            .spans()
            .iter()
            .flat_map(|span| span.plans())
            .map(source)
            .collect())
    }

    /// The moment of the base from which this one is restored.
    pub(super) fn base(&self) -> Backup {
        self.at_base_of(self.plan.clone())
    }

    /// The oldest moment from which the changes lead to this one without a gap.
    pub(super) fn oldest(&self) -> Backup {
        let mut plan = self.plan.clone();
        while let Some(earlier) = plan.clone().detour() {
            plan = earlier;
        }
        self.at_base_of(plan)
    }

    fn at_base_of(&self, mut plan: Plan) -> Backup {
        plan.stop = Stop::Index(plan.start().index);
        Backup {
            archive: self.archive.clone(),
            plan,
            substitutes: Vec::new(),
            newest: self.newest,
            term: self.term,
            hole_after: None,
        }
    }

    /// The backup of the cluster that had this moment.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// The compressed size of the full backup from which this moment is restored.
    pub(crate) fn base_bytes(&self) -> Result<u64, Error> {
        Ok(self.archive.base_bytes(&self.plan)?)
    }

    /// The UUID of that cluster.
    pub fn cluster(&self) -> u128 {
        self.archive.uuid()
    }

    /// The newest state that the location knows of, which may be that of a later cluster.
    pub fn newest(&self) -> Point {
        self.newest
    }

    /// The last Raft term that the backup of this moment's cluster has recorded.
    pub fn term(&self) -> Option<u64> {
        self.term
    }

    /// What the user should know about this moment, one line each.
    pub fn notes(&self) -> &[String] {
        &self.plan.notes
    }

    /// See [`restore_from`](super::restore_from).
    pub(super) fn restore(
        &self,
        options: &MemberOptions,
        how: &RestoreOptions,
        progress: Progress<'_>,
    ) -> Result<RestoreReport, Error> {
        let bump = (how.keep_revisions || how.bump_revision > 0).then_some(how.bump_revision);
        let mut reached = Reached::default();
        let mut notes = Vec::new();
        let is_alone = options.initial_members().len() == 1;
        let mut report = self.around_damage(&self.substitutes, &mut notes, |way| {
            restore_with(options, how, |_, store| {
                let mut replay = Replay::begin(options, &self.archive, way, store, progress)?;
                replay.run_to(self.plan.stop, progress)?;
                reached = replay.finish(self.plan.stop)?;
                Ok((State::of_machine(replay.into_machine(), 0), self.newest))
            })
        })?;

        let moment = reached.point;
        notes.extend(reached.warning.map(|warning| format!("warning: {warning}")));
        if report.restored.revision < self.newest.revision && bump != Some(0) {
            notes.push(format!(
                "the old cluster went on to revision {}, so revisions are used again; bump by more, or restart all clients",
                self.newest.revision
            ));
        }
        if bump.is_none() && is_alone {
            if now_ms() < self.newest.wall_ms {
                notes.push(CLOCK_BEHIND.to_owned());
            }
        } else if bump != Some(0) {
            notes.push(note_on_fixed_bump(moment.revision, &self.newest, now_ms()));
        }
        report.notes.extend(notes);
        report.moment = Some(moment);
        Ok(report)
    }

    /// Runs `replay` from the newest base that is not damaged. If no way leads to the moment, it tries `substitutes`.
    pub(super) fn around_damage<T>(
        &self,
        substitutes: &[Plan],
        notes: &mut Vec<String>,
        mut replay: impl FnMut((&Plan, &mut BaseReader)) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut plan = self.plan.clone();
        let mut substitutes = substitutes.iter();
        loop {
            let (start, mut base) = (plan.start(), self.archive.base(&plan));
            let error = match replay((&plan, &mut base)) {
                Err(error) if base.is_damaged() || matches!(error.kind(), ErrorKind::Damaged) => error,
                result => return result,
            };
            if let Some(earlier) = plan.detour().filter(|_| base.is_damaged()) {
                plan = earlier;
                notes.push(format!(
                    "the full backup at {start} is damaged; an earlier one was used"
                ));
            } else {
                plan = substitutes.next().ok_or(error)?.clone();
                *notes = vec![format!(
                    "the backup is damaged before the full backup at {}, so users, roles and leases are those of that full backup; they may \
                     have changed after the revision was written",
                    plan.start()
                )];
            }
        }
    }

    /// The state at the moment, in a new directory below `scratch`.
    pub(super) fn replayed(
        &self,
        options: &MemberOptions,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<(Replay, TempDir), Error> {
        // No substitute is used without its warning.
        self.around_damage(&[], &mut Vec::new(), |way| {
            self.replayed_from(way, options, scratch, progress)
        })
    }

    fn replayed_from(
        &self,
        way: (&Plan, &mut BaseReader),
        options: &MemberOptions,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<(Replay, TempDir), Error> {
        let work = tempfile::Builder::new()
            .prefix("kvorum-backup-")
            .tempdir_in(scratch);
        let work = work.map_err(|error| {
            ErrorKind::Target.because(format!("cannot write to {}: {error}", scratch.display()))
        })?;
        let store = new_store(options, &work.path().join("store"))?;
        let mut replay = Replay::begin(options, &self.archive, way, store, progress)?;
        replay.run_to(self.plan.stop, progress)?;
        Ok((replay, work))
    }

    /// Writes a snapshot of the moment. `scratch` needs space for the store.
    ///
    /// # Errors
    /// An object is missing or altered, or a write fails.
    pub fn save(
        &self,
        options: &MemberOptions,
        scratch: &Path,
        (format, out): (SnapshotFormat, &mut dyn Write),
        progress: Progress<'_>,
    ) -> Result<Reached, Error> {
        let (mut replay, work) = self.replayed(options, scratch, progress)?;
        let saved = replay.finish(self.plan.stop).and_then(|reached| {
            tools::save(replay.machine(), format, out, progress)?;
            Ok(reached)
        });
        drop((replay, work));
        saved
    }

    /// Restores the moment below `scratch`, reads all of it, and removes it again. Returns the moment, its number of keys, and etcd's
    /// hash of the keyspace.
    ///
    /// # Errors
    /// An object is missing or altered, or the state is not the one that the cluster had.
    pub fn verify(
        &self,
        options: &MemberOptions,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<(Reached, u64, u32), Error> {
        if let Some(last) = self.hole_after {
            return Err(ErrorKind::Damaged.because(format!(
                "the backup went up to {}, but an object after {last} is missing; verify that point in time with --at {}",
                self.newest, last.revision
            )));
        }
        let way = (&self.plan, &mut self.archive.base(&self.plan));
        let (mut replay, work) = self.replayed_from(way, options, scratch, progress)?;
        let reached = replay.finish(self.plan.stop);
        let view = replay.machine().reader().view();
        let hash = with_ticks("reading all keys", progress, || view.hash_kv(0));
        let verified = (reached, view.live_keys(), hash);
        drop((view, replay, work));
        Ok((
            verified.0?,
            verified.1,
            verified
                .2
                .map_err(|error| ErrorKind::Damaged.because(error))?
                .hash,
        ))
    }
}

/// Whether a moment can only be in the backup of an earlier cluster.
fn begins_after(catalog: &Catalog, at: BackupMoment) -> bool {
    let first = catalog.spans().first().map(kvorum_backup::Span::first);
    match at {
        BackupMoment::Revision(revision) => first.is_none_or(|first| revision < first.revision),
        BackupMoment::Time(wall_ms) => first.is_none_or(|first| wall_ms < first.wall_ms),
        _ => catalog.awaits_first_base(),
    }
}

/// Names a step that cannot count its bytes, each second while it runs.
fn with_ticks<T: Send>(step: &'static str, progress: Progress<'_>, work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let (done, result) = mpsc::channel();
        scope.spawn(move || done.send(work()).is_ok());
        loop {
            match result.recv_timeout(Duration::from_secs(1)) {
                Err(RecvTimeoutError::Timeout) => progress(step, 0, 0),
                result => return result.expect("the work does not panic"),
            }
        }
    })
}
