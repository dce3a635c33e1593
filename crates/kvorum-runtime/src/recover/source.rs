//! Chooses the source of a recovery, and reads it.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use kvorum_api::activity::now_ms;
use kvorum_backup::{Archive, Point};
use kvorum_options::MemberOptions;
use kvorum_options::backup::BackupMoment;

use super::Request;
use super::plan::Plan;
use super::survey::{Survey, list};
use crate::bootstrap::restore::successor::Staged;
use crate::bootstrap::restore::{Backup, Progress, Source, open_backup_reporting};
use crate::participant::configured;
use crate::succession::journal::Dataset;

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

pub(super) struct Sources {
    /// The backup in the location of the settings, if it is not known to be that of another cluster.
    pub(super) archive: Option<Archive>,
    /// The newest state that this backup knows of.
    pub(super) backed_up: Option<Point>,
    row: Option<String>,
    choice: Choice,
}

impl Sources {
    pub(super) fn find(
        options: &MemberOptions,
        survey: &Survey,
        request: &Request,
        plan: &mut Plan,
    ) -> Result<Sources, String> {
        let archive = match options.backup.to.as_str() {
            "" => Err("this member has no backup-to".to_owned()),
            location => open(options, location).and_then(|archive| own(archive, survey, plan)),
        };
        let newest = archive
            .clone()
            .and_then(|archive| moment(&archive, BackupMoment::Newest));
        let backed_up = newest.as_ref().ok().map(Backup::newest);
        let has_backup = !options.backup.to.is_empty();
        let state = match &newest {
            Ok(backup) => format!("has {}", backup.newest()),
            Err(why) => format!("cannot be used: {why}"),
        };
        if has_backup && newest.is_err() && !request.is_chosen() {
            plan.doubt("the backup cannot be used, and may have newer writes than the members");
        }
        if !request.is_chosen() {
            doubt_other_backups(options, survey, plan);
        }
        if has_backup && archive.is_err() && !request.lost.is_empty() {
            plan.doubt("without the backup, nothing shows whether the lost members still run");
        }

        let at = request.at.unwrap_or(BackupMoment::Newest);
        let is_own = |path: &Path| path.canonicalize().ok() == options.data_dir.canonicalize().ok();
        let choice = match &request.from {
            Some(Given::Path(path)) if is_own(path) => Choice::Own,
            Some(Given::Path(path)) => Choice::Path(path.clone()),
            Some(Given::Location(location)) => Choice::Backup(moment(&open(options, location)?, at)?.into()),
            None if request.at.is_some() => {
                let archive = archive
                    .as_ref()
                    .map_err(|why| format!("--at needs a backup: {why}; --from names another one"))?;
                Choice::Backup(moment(archive, at)?.into())
            }
            None => choose_newest(options, survey, newest),
        };
        plan.keeps_own_data = matches!(
            (&choice, &request.from),
            (Choice::Own, _) | (Choice::Path(_), None)
        );
        if let Choice::Backup(backup) = &choice {
            backup.notes().iter().for_each(|note| plan.warn(note));
            // One of the notes names both histories.
            plan.has_doubts |= backup
                .archive()
                .takeover()
                .map_err(|error| error.to_string())?
                .is_some();
        }
        // The backup of another cluster can be used after all, if the operator names it.
        let is_named =
            matches!(&request.from, Some(Given::Location(location)) if *location == options.backup.to);
        let has_row = has_backup && (archive.is_ok() || !is_named);
        Ok(Sources {
            archive: archive.ok(),
            backed_up,
            row: has_row.then(|| survey.row("backup", &state)),
            choice,
        })
    }

    /// The line of the backup in the table of members.
    pub(super) fn describe(&self) -> Option<&str> {
        self.row.as_deref()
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
            Choice::Elsewhere(name) => {
                return Err(format!(
                    "{name} has the newest data; run `kvorum recover` on the machine of {name}"
                ));
            }
            // The package installs such settings on a workstation, too.
            Choice::Nothing(_) if options.backup.to.is_empty() && configured(options, None).len() <= 1 => {
                return Err(format!(
                    "these settings name only {}, which has neither usable data nor a backup; to recover another cluster, run the \
                     command on the machine of one of its members; otherwise, name a backup or a snapshot with --from",
                    options.name
                ));
            }
            Choice::Nothing(why) => {
                return Err(format!(
                    "no member has usable data, and no backup can be used: {why}; name a backup or a snapshot with --from"
                ));
            }
        };
        let staged = loaded
            .map_err(|error| format!("cannot recover from {name}, and nothing was changed: {error}"))?;
        Ok((staged, name))
    }

    /// The highest revision that a client is known to have seen, and its time.
    pub(super) fn newest_point(&self, survey: &Survey) -> Point {
        let present = survey.replicas().map(|replica| &replica.dataset);
        let datasets = present.chain(survey.reports.iter().filter_map(|report| report.kept.as_ref()));
        let mut of_members = Point::default();
        of_members.revision = datasets.map(|dataset| dataset.revision).max().unwrap_or(0);
        of_members.wall_ms = now_ms();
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

pub(super) fn open(options: &MemberOptions, location: &str) -> Result<Archive, String> {
    let opened = open_backup_reporting(location, options.backup.key_file.as_deref(), |line| {
        eprintln!("{line}")
    });
    let mut archive = opened.map_err(|error| error.to_string())?;
    // A takeover notice becomes a part of the plan.
    archive.accept_stored_history();
    Ok(archive)
}

/// The clusters whose backups are in a location.
pub(super) fn clusters_in(archive: &Archive) -> Vec<u128> {
    [vec![archive.uuid()], archive.predecessors()].concat()
}

/// Only the location in the host's settings is read, because another may need the keys or the mounts of its members.
fn doubt_other_backups(options: &MemberOptions, survey: &Survey, plan: &mut Plan) {
    let own = options.backup.to.trim_end_matches('/');
    let mut members_by_location: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for report in &survey.reports {
        let location = report.backup_to.trim_end_matches('/');
        if !location.is_empty() && location != own {
            let members = members_by_location.entry(location).or_default();
            members.push(&report.standing.name);
        }
    }
    for (location, members) in members_by_location {
        plan.doubt(&format!(
            "the backup of {} in {location} is not in this member's settings, and may have newer writes; run \
             `kvorum recover` on one of those machines, or give all members the same backup-to",
            list(members)
        ));
    }
}

fn own(archive: Archive, survey: &Survey, plan: &Plan) -> Result<Archive, String> {
    let is_related = clusters_in(&archive)
        .iter()
        .any(|cluster| plan.recovery.replaces.contains(cluster));
    match is_related || survey.clusters().is_empty() {
        true => Ok(archive),
        false => Err(format!(
            "{} holds the backup of another cluster",
            archive.location()
        )),
    }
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
        return survey.is_replaced(backup.cluster()) && dataset.revision > point.revision;
    }
    dataset.last.index > point.index && Some(dataset.last.term) >= backup.term()
}
