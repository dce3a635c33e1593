//! Chooses the source of a recovery, and reads it.

use std::fs::File;
use std::path::{Path, PathBuf};

use kvorum_api::activity::now_ms;
use kvorum_backup::{Archive, Location, Membership, Point};
use kvorum_datadir::placement::{log_dir, store_dir};
use kvorum_datadir::places::{Part, Places};
use kvorum_datadir::recovery::history::History;
use kvorum_datadir::recovery::journal::Dataset;
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;
use kvorum_raft::Configuration;
use kvorum_replica::discovery::Size;

use super::evidence::{FoundBackup, OwnBackup, SourceState};
use super::room::Demand;
use super::survey::Survey;
use super::{Request, way_out};
use crate::bootstrap::restore::successor::Staged;
use crate::bootstrap::restore::{Backup, Error, ErrorKind, Progress, Source, open_backup_reporting};
use crate::recovery::configured;
use crate::recovery::message::{SiteReport, seats};
use crate::recovery::policy::Policy;

/// A source that the operator names.
#[derive(Debug)]
pub enum Given {
    /// The location of a backup.
    Location(String),
    /// A snapshot, or a data directory.
    Path(PathBuf),
}

impl Given {
    pub(super) fn open_snapshot(&self) -> Result<Option<File>, String> {
        match self {
            Given::Path(path) if !path.is_dir() => File::open(path)
                .map(Some)
                .map_err(|error| format!("cannot read {}: {error}; check --from", path.display())),
            _ => Ok(None),
        }
    }
}

enum Choice {
    Backup(Box<Backup>),
    /// The present data of the host.
    Own,
    Path(PathBuf),
    /// This other member has the newest data.
    Elsewhere(String),
    Nothing(String),
}

/// The backup in the location of the host's settings.
pub(super) struct Stored {
    pub(super) evidence: OwnBackup,
    archive: Result<Archive, String>,
    newest: Result<Backup, String>,
}

impl Stored {
    /// It writes nothing to the location.
    pub(super) fn read(options: &MemberOptions) -> Stored {
        let location = &options.backup.to;
        if location.is_empty() {
            return Stored::unusable(
                OwnBackup::NotConfigured,
                "this member has no backup-to".to_owned(),
            );
        }
        open(options, location)
            .and_then(Stored::of)
            .unwrap_or_else(|error| {
                let is_empty = !matches!(error.kind(), ErrorKind::Unavailable)
                    && Location::open(location, None).and_then(|location| location.owner()) == Ok(None);
                let evidence = if is_empty {
                    OwnBackup::Empty
                } else {
                    OwnBackup::Unreadable
                };
                Stored::unusable(evidence, error.to_string())
            })
    }

    fn of(archive: Archive) -> Result<Stored, Error> {
        let newest = moment(&archive, BackupMoment::Newest);
        let mut history = history_of(&archive)?;
        // Until a successor has stored something, the newest state is that of its predecessor.
        if let (None, Ok(backup)) = (&history, &newest) {
            history = history_of(backup.archive())?;
        }
        let found = FoundBackup {
            owner: archive.uuid(),
            predecessors: archive.predecessors(),
            history,
            is_restorable: newest.is_ok(),
            takeover: archive.takeover()?,
        };
        Ok(Stored {
            evidence: OwnBackup::Found(found.into()),
            archive: Ok(archive),
            newest,
        })
    }

    fn unusable(evidence: OwnBackup, why: String) -> Stored {
        Stored {
            evidence,
            archive: Err(why.clone()),
            newest: Err(why),
        }
    }
}

pub(super) struct Sources {
    pub(super) backup: OwnBackup,
    /// That backup, if it is not known to be that of another cluster.
    pub(super) archive: Option<Archive>,
    /// The newest state that this backup knows of.
    backed_up: Option<Point>,
    /// The backup in `--from`.
    named: Option<Archive>,
    row: Option<String>,
    choice: Choice,
}

impl Sources {
    pub(super) fn find(
        options: &MemberOptions,
        survey: &Survey,
        request: &Request,
        mut stored: Stored,
    ) -> Result<Sources, String> {
        if stored.archive.is_ok() && stored.evidence.related(survey).is_none() {
            let why = format!("{} holds the backup of another cluster", options.backup.to);
            stored = Stored::unusable(stored.evidence, why);
        }
        let Stored {
            evidence,
            archive,
            newest,
        } = stored;
        let backed_up = newest.as_ref().ok().map(Backup::newest);
        let state = match (&newest, evidence.found().and_then(|found| found.history.as_ref())) {
            (Ok(_), Some(history)) => format!("has {history}"),
            (Ok(backup), None) => format!("has {}", backup.newest()),
            (Err(_), _) if request.from.is_some() && matches!(evidence, OwnBackup::Empty) => {
                "is empty".to_owned()
            }
            (Err(why), _) => format!("cannot be used: {why}"),
        };

        let at = request.at.unwrap_or(BackupMoment::Newest);
        let is_own = |path: &Path| path.canonicalize().ok() == options.data_dir.canonicalize().ok();
        let mut named = None;
        let choice = match &request.from {
            Some(Given::Path(path)) if is_own(path) => Choice::Own,
            Some(Given::Path(path)) => Choice::Path(path.clone()),
            Some(Given::Location(location)) => {
                let opened = open(options, location).map_err(|error| error.to_string())?;
                Choice::Backup(moment(named.insert(opened), at)?.into())
            }
            None if request.at.is_some() => {
                let archive = archive
                    .as_ref()
                    .map_err(|why| format!("--at needs a backup: {why}; --from names another one"))?;
                Choice::Backup(moment(archive, at)?.into())
            }
            None => choose_newest(options, survey, newest),
        };
        // The backup of another cluster can be used after all, if the operator names it.
        let is_named =
            matches!(&request.from, Some(Given::Location(location)) if *location == options.backup.to);
        let has_row = !options.backup.to.is_empty() && (archive.is_ok() || !is_named);
        Ok(Sources {
            backup: evidence,
            archive: archive.ok(),
            backed_up,
            named,
            row: has_row.then(|| survey.row("backup", &state)),
            choice,
        })
    }

    /// The line of the backup in the table of members.
    pub(super) fn describe(&self) -> Option<&str> {
        self.row.as_deref()
    }

    /// The space that the source takes. Fails if this machine has no source, so call it before [`Sources::load`].
    pub(super) fn demand(
        &self,
        options: &MemberOptions,
        survey: &Survey,
        snapshot: Option<&File>,
    ) -> Result<Demand, String> {
        match &self.choice {
            Choice::Backup(backup) => Ok(Demand {
                store_bytes: backup.base_bytes().map_err(|error| error.to_string())?,
                ..Demand::default()
            }),
            Choice::Own => Ok(Demand::of_directory(
                &options.data_dir,
                &log_dir(options),
                &store_dir(options),
            )),
            Choice::Path(path) => Ok(match snapshot {
                Some(file) => Demand::of_snapshot(file),
                None => {
                    let places = Places::at(path);
                    Demand::of_directory(path, &places.dir(Part::Log), &places.dir(Part::Store))
                }
            }),
            Choice::Elsewhere(name) => Err(format!(
                "{name} has the newest data; run `kvorum recover` on the machine of {name}"
            )),
            // The package installs such settings on a workstation, too.
            Choice::Nothing(_) if options.backup.to.is_empty() && configured(options, None).len() <= 1 => {
                Err(format!(
                    "these settings name only {}, which has neither usable data nor a backup; to recover another cluster, run the \
                     command on the machine of one of its members; otherwise, {}",
                    options.name,
                    way_out::without_source(survey)
                ))
            }
            Choice::Nothing(why) => Err(format!(
                "no member has usable data, and no backup can be used: {why}; {}",
                way_out::without_source(survey)
            )),
        }
    }

    /// Reads the source into the stage. Also returns its name for the question.
    pub(super) fn load(
        &self,
        options: &MemberOptions,
        mut snapshot: Option<File>,
        stage: &Path,
        progress: Progress<'_>,
    ) -> Result<(Staged, String), String> {
        let (loaded, name) = match &self.choice {
            Choice::Backup(backup) => (
                Staged::load(options, Source::Backup(backup), stage, progress),
                "the backup".to_owned(),
            ),
            Choice::Own => (
                Staged::load_own(options, stage, progress),
                format!("the data of {}", options.name),
            ),
            Choice::Path(path) => {
                let source = match &mut snapshot {
                    Some(file) => Source::Stream(file),
                    None => Source::Path(path),
                };
                (
                    Staged::load(options, source, stage, progress),
                    path.display().to_string(),
                )
            }
            Choice::Elsewhere(_) | Choice::Nothing(_) => unreachable!("`demand` has refused this choice"),
        };
        let staged = loaded.map_err(|error| {
            let failure = format!("cannot recover from {name}, and nothing was changed: {error}");
            match (&self.choice, error.kind()) {
                (Choice::Own, ErrorKind::Damaged) => {
                    format!("{failure}; {}", way_out::of_damaged_host(options))
                }
                _ => failure,
            }
        })?;
        Ok((staged, name))
    }

    /// The first write of a copy provokes its original's takeover notice, so that often appears while the command runs.
    pub(super) fn reread_notice(&mut self) -> Result<(), String> {
        if let (OwnBackup::Found(found), Some(archive)) = (&mut self.backup, &self.archive) {
            found.takeover = archive.takeover().map_err(|error| {
                format!(
                    "cannot read {} any more, so nothing was changed: {error}",
                    archive.location()
                )
            })?;
        }
        Ok(())
    }

    /// What the loaded source has.
    pub(super) fn examine(
        &self,
        options: &MemberOptions,
        survey: &Survey,
        staged: &Staged,
    ) -> Result<SourceState, String> {
        let machine = staged.machine();
        let view = machine.reader().view();
        let cluster = machine.cluster();
        // A snapshot in etcd's format has no configuration.
        let configuration = Configuration::decode(&machine.configuration()).unwrap_or_default();
        let mut state = SourceState {
            history: History::of(&view, cluster.uuid),
            digest: machine.digest(),
            feature_level: cluster.feature_level,
            policy: Policy::of(&view.auth(), &cluster),
            seats: seats(&configuration, &cluster),
            size: Size::of(&cluster).map(Size::get),
            sites: SiteReport::of(view.following().as_deref()),
            point: staged.point,
            notes: staged.notes.clone(),
            ..SourceState::default()
        };
        if let Choice::Backup(backup) = &self.choice {
            let archive = backup.archive();
            state.is_from_own_backup = archive.location().to_string() == options.backup.to;
            state.takeover = archive.takeover().map_err(|error| error.to_string())?;
            state.notes.extend_from_slice(backup.notes());
        }
        if survey.is_presumed
            && let Some(last) = self
                .members_after(&state.history)
                .map_err(|error| error.to_string())?
        {
            state.set_last_members(last);
        }
        Ok(state)
    }

    /// The last members in a backup that goes on after `source`.
    fn members_after(&self, source: &History) -> Result<Option<Membership>, Error> {
        match self.archive_after(source)? {
            Some(archive) => Ok(archive.membership()?),
            None => Ok(None),
        }
    }

    /// A backup that goes on after `source`. After a takeover, its end would be that of a copy.
    fn archive_after(&self, source: &History) -> Result<Option<&Archive>, Error> {
        for archive in self.archive.iter().chain(&self.named) {
            let is_later = match archive.uuid() == source.cluster {
                true => history_of(archive)?.is_some_and(|last| last.index > source.index),
                false => archive.predecessors().contains(&source.cluster),
            };
            if is_later && archive.takeover()?.is_none() {
                return Ok(Some(archive));
            }
        }
        Ok(None)
    }

    /// The users and settings at the end of a backup that goes on after `source`. This restores that state in `scratch`.
    pub(super) fn policy_after(
        &self,
        options: &MemberOptions,
        source: &History,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Option<Policy>, Error> {
        let Some(archive) = self.archive_after(source)? else {
            return Ok(None);
        };
        let newest = Backup::new(archive, BackupMoment::Newest)?;
        let staged = Staged::load(options, Source::Backup(&newest), scratch, progress)?;
        let machine = staged.machine();
        Ok(Some(Policy::of(
            &machine.reader().view().auth(),
            &machine.cluster(),
        )))
    }

    /// The highest revision that a client is known to have seen, and its time.
    pub(super) fn newest_point(&self, survey: &Survey) -> Point {
        let present = survey.replicas().map(|replica| &replica.dataset);
        let datasets = present.chain(survey.reports.iter().filter_map(|report| report.kept.as_ref()));
        let of_members = Point {
            revision: datasets.map(|dataset| dataset.revision).max().unwrap_or(0),
            wall_ms: now_ms(),
            ..Point::default()
        };
        let of_source = match &self.choice {
            Choice::Backup(backup) => Some(backup.newest()),
            _ => None,
        };
        let points = self.backed_up.into_iter().chain(of_source);
        points.fold(of_members, |newest, point| {
            if point.revision > newest.revision {
                point
            } else {
                newest
            }
        })
    }
}

pub(super) fn open(options: &MemberOptions, location: &str) -> Result<Archive, Error> {
    let opened = open_backup_reporting(location, options.backup.key_file.as_deref(), |line| {
        eprintln!("{line}")
    });
    let mut archive = opened?;
    // A takeover notice becomes a part of the plan.
    archive.accept_stored_history();
    Ok(archive)
}

fn history_of(archive: &Archive) -> Result<Option<History>, Error> {
    Ok(archive.tip()?.map(|tip| History::of_backup(archive.uuid(), &tip)))
}

fn moment(archive: &Archive, at: BackupMoment) -> Result<Backup, String> {
    Backup::new(archive, at).map_err(|error| error.to_string())
}

fn choose_newest(options: &MemberOptions, survey: &Survey, backup: Result<Backup, String>) -> Choice {
    let is_best = |dataset: &Dataset| {
        backup
            .as_ref()
            .ok()
            .is_none_or(|backup| is_newer(dataset, backup, survey))
    };
    match survey.newest().filter(|(_, dataset)| is_best(dataset)) {
        Some((name, _)) if name != options.name => Choice::Elsewhere(name.to_owned()),
        Some((
            _,
            Dataset {
                aside: Some(aside), ..
            },
        )) => Choice::Path(options.data_dir.join(aside)),
        Some(_) => Choice::Own,
        None => backup.map_or_else(Choice::Nothing, |backup| Choice::Backup(backup.into())),
    }
}

/// The backup has only committed entries. A longer log that ends in an earlier term has none beyond them.
fn is_newer(dataset: &Dataset, backup: &Backup, survey: &Survey) -> bool {
    let point = backup.newest();
    if dataset.cluster != backup.cluster() {
        // Each successor begins with a term above those of the clusters that it replaces.
        return survey.is_replaced(backup.cluster()) && Some(dataset.last.term) > backup.term();
    }
    dataset.last.index > point.index && Some(dataset.last.term) >= backup.term()
}
