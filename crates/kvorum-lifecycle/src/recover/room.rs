//! Whether the members have room for a recovery. Old data is not deleted, so each member needs room for a whole new copy.
//!
//! The size of that copy is estimated before the source is loaded, watched during the load, and checked afterwards.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use kvorum_datadir::free::Free;
use kvorum_model::units::rounded_size;
use kvorum_options::MemberOptions;

use super::survey::Survey;
use super::way_out;
use crate::bootstrap::restore::successor::files;
use crate::bootstrap::restore::{Progress, working_copy};
use crate::recovery::message::Report;

/// The preallocated segments of a new log, and room for the first writes.
const LOG_BYTES: u64 = 192 << 20;
/// The load may flush so many memtables between two measurements of the disk.
const FLUSHES_IN_FLIGHT: u64 = 2;

/// The space that a source is expected to take.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The size of the new store; 0 if only the load can tell.
    pub(super) store_bytes: u64,
    /// The temporary files on the host.
    pub(super) scratch_bytes: u64,
    /// The source, if it is a data directory on the host.
    pub(super) dir: Option<String>,
}

impl Demand {
    /// A directory that cannot be read counts as empty, because the load explains that better.
    pub(super) fn of_directory(dir: &Path, log: &Path, store: &Path) -> Demand {
        Demand {
            store_bytes: files(store).into_iter().flatten().map(|file| file.bytes).sum(),
            scratch_bytes: working_copy::log_bytes(log),
            dir: Some(dir.display().to_string()),
        }
    }

    /// A snapshot is not compressed, so its size says little about the store. One of etcd is copied first.
    pub(super) fn of_snapshot(file: &File) -> Demand {
        let mut start = [0; 512];
        let is_copied = file.read_exact_at(&mut start, 0).is_ok() && kvorum_etcd_files::is_database(&start);
        let copy = file.metadata().ok().filter(|_| is_copied);
        Demand {
            scratch_bytes: copy.map_or(0, |copy| copy.len()),
            ..Demand::default()
        }
    }
}

/// A demand for which all members had room.
pub(super) struct Room {
    demand: Demand,
    /// The free space that the load must leave on the host.
    floor_bytes: u64,
}

impl Room {
    pub(super) fn count(options: &MemberOptions, survey: &Survey, demand: Demand) -> Result<Room, String> {
        let host = &survey.reports[0];
        let reserve_bytes = host.data.running().map_or(0, |running| running.reserve_bytes);
        let floor_bytes = reserve_bytes + FLUSHES_IN_FLIGHT * options.storage.memtable_bytes as u64;
        // The temporary files are gone before the new log is created.
        let needed = demand.store_bytes + LOG_BYTES.max(demand.scratch_bytes + floor_bytes);
        let room = Room { demand, floor_bytes };
        match shortage(host.free_store_bytes, needed) {
            Some(why) => Err(room.refusal(survey, host, &why)),
            None => room.check(survey, &survey.reports).map(|()| room),
        }
    }

    /// Runs `load`, and ends it before it takes the reserve of the member on this machine.
    pub(super) fn guard<T>(
        &self,
        survey: &Survey,
        stage: &Path,
        progress: Progress<'_>,
        load: impl FnOnce(Progress<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut is_full = false;
        let loaded = load(&mut |step, done, total| {
            is_full |= Free::of(stage).is_some_and(|free| free.bytes < self.floor_bytes);
            if is_full {
                // Any kind of load fails at its next flush without its directory. The next call removes what stays.
                let _ = std::fs::remove_dir_all(stage);
            }
            progress(step, done, total);
        });
        if !is_full {
            return loaded;
        }
        let host = &survey.reports[0];
        let free = rounded_size(host.free_store_bytes.unwrap_or(0));
        let why =
            format!("needs more for the recovered data beside its old data than the {free} that are free");
        Err(self.refusal(survey, host, &why))
    }

    /// Counts again with the size of the loaded store.
    pub(super) fn confirm(&mut self, survey: &Survey, stage: &Path) -> Result<(), String> {
        self.demand.store_bytes = store_bytes(stage)?;
        self.check(survey, &survey.reports)
    }

    /// Checks the members in a survey from after the load. The host has its copy already.
    pub(super) fn check_others(&self, survey: &Survey) -> Result<(), String> {
        self.check(survey, &survey.reports[1..])
    }

    fn check(&self, survey: &Survey, members: &[Report]) -> Result<(), String> {
        members
            .iter()
            .try_for_each(|report| match self.shortage_of(report) {
                Some(why) => Err(self.refusal(survey, report, &why)),
                None => Ok(()),
            })
    }

    fn shortage_of(&self, report: &Report) -> Option<String> {
        shortage(report.free_store_bytes, self.demand.store_bytes + LOG_BYTES)
            .or_else(|| shortage(report.free_log_bytes, LOG_BYTES))
    }

    fn refusal(&self, survey: &Survey, full: &Report, why: &str) -> String {
        let name = &full.standing.name;
        let others = survey
            .reports
            .iter()
            .filter(|report| report.standing.name != *name);
        let roomy: Vec<&Report> = others
            .filter(|report| self.shortage_of(report).is_none())
            .collect();
        let advice = way_out::without_room(survey, name, &roomy, self.demand.dir.as_deref());
        format!("{name} {why}; {advice}")
    }
}

fn shortage(free: Option<u64>, needed: u64) -> Option<String> {
    let free = free.filter(|free| *free < needed)?;
    Some(format!(
        "needs {} for the recovered data beside its old data, but only {} are free",
        rounded_size(needed),
        rounded_size(free)
    ))
}

pub(super) fn store_bytes(stage: &Path) -> Result<u64, String> {
    let found =
        files(&stage.join("store")).map_err(|error| format!("cannot read {}: {error}", stage.display()))?;
    Ok(found.iter().map(|file| file.bytes).sum())
}
