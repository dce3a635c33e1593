//! Hands a confirmed recovery to the member on this machine, and watches the members carry it out.

use std::time::{Duration, Instant};

use kvorum_api::activity::now_ms;
use kvorum_datadir::recovery::history::{History, Surplus};
use kvorum_datadir::recovery::journal::{self, PROPOSAL, Proposal};
use kvorum_datadir::recovery::protocol::{Objection, Recovery, Role, Uuid};
use kvorum_model::shell::word;

use super::decision::losses::ways_back;
use super::host::{Host, pause};
use super::plan::{Plan, later_writes, withdrawn};
use super::survey::{Survey, list};
use super::{Operator, Request, source};
use crate::bootstrap::restore::Progress;
use crate::recovery::message::{Addresses, Question, Report};
use crate::recovery::short;

/// How long the command waits for a step that shows no progress, beside the time in which data is stored.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const BACKUP_POLL: Duration = Duration::from_millis(500);

pub(super) enum Outcome {
    Decided,
    Withdrawn(String),
}

/// Measures how long a transfer has made no progress.
struct Stall {
    bytes: u64,
    since: Instant,
}

impl Stall {
    fn new(since: Instant) -> Self {
        Stall { bytes: 0, since }
    }

    /// Only a new maximum is progress, so that a transfer which keeps restarting does not prolong the wait.
    fn duration(&mut self, bytes: u64, now: Instant) -> Duration {
        if bytes > self.bytes {
            *self = Stall { bytes, since: now };
        }
        now - self.since
    }
}

/// Fails if the outcome is not known.
pub(super) fn propose(host: &Host, recovery: &Recovery, progress: Progress<'_>) -> Result<Outcome, String> {
    let Recovery {
        successor,
        host: name,
        ..
    } = recovery;
    let proposal = Proposal {
        recovery: recovery.clone(),
        confirmed_ms: now_ms(),
    };
    journal::write(&host.options.data_dir, PROPOSAL, &proposal)
        .map_err(|error| format!("cannot write the proposal: {error}"))?;
    let began = Instant::now();
    while began.elapsed() < STEP_TIMEOUT {
        progress("stopping the old cluster", 0, 0);
        if let Ok(report) = host.ask_own(Question::Attend) {
            let record = &report.standing.record;
            if record.has_passed(*successor) {
                return Ok(Outcome::Decided);
            }
            if report.proposal != Some(*successor) && !record.has_agreed(*successor) {
                let objection = report.objection.unwrap_or(Objection::Absent(name.clone()));
                return Ok(Outcome::Withdrawn(withdrawn(&objection)));
            }
        }
        host.advance().map_err(|error| {
            format!("{error}; {name} finishes or withdraws the recovery at its next start")
        })?;
        pause(began);
    }
    Err(format!(
        "{name} has not decided the recovery; it finishes or withdraws it at its next start; see `kvorum doctor`"
    ))
}

/// Waits until the members vote and the first full backup is stored. `before` is the last survey of the old cluster.
pub(super) fn wait(
    host: Host,
    plan: &Plan,
    before: &Survey,
    request: &Request,
    source: &History,
    store_bytes: u64,
    operator: &mut impl Operator,
) -> Result<(), String> {
    let recovery = &plan.recovery;
    let revision = recovery.origin.revision;
    if host.is_stopped() {
        let reports: Vec<Report> = host.ask_own(Question::Report).into_iter().collect();
        tell_way_back(&host, before, request, source, &reports, operator);
        operator.tell(&format!(
            "Revision {revision} is in place, but {} is stopped. Start it to finish the recovery.",
            recovery.host
        ));
        return Ok(());
    }

    let timeout = STEP_TIMEOUT + Duration::from_secs(store_bytes / BYTES_PER_SECOND_MIN);
    let reports =
        operator.show(|progress| wait_for_members(&host, recovery, store_bytes, timeout, progress))?;
    tell_way_back(&host, before, request, source, &reports, operator);
    if plan.keeps_backup {
        operator.show(|progress| wait_for_backup(&host, recovery.successor, timeout, progress))?;
    } else if !host.options.backup.to.is_empty() {
        operator.tell(
            "warning: no full backup of the recovered cluster is known to be stored; see `kvorum doctor`",
        );
    }
    operator.tell(&format!(
        "Recovered revision {revision}; cluster {} serves with {}.",
        short(recovery.successor),
        list(&recovery.participants)
    ));
    Ok(())
}

fn wait_for_members(
    host: &Host,
    recovery: &Recovery,
    store_bytes: u64,
    timeout: Duration,
    progress: Progress<'_>,
) -> Result<Vec<Report>, String> {
    let participants = recovery.participants.iter();
    let addresses: Addresses = participants
        .map(|name| (name.clone(), recovery.seats[name].address.clone()))
        .collect();
    let began = Instant::now();
    let mut stall = Stall::new(began);
    loop {
        let answers = host.ask(addresses.clone(), Question::Report);
        let received_bytes = answers
            .values()
            .flatten()
            .filter_map(|report| report.received_bytes)
            .min();
        match received_bytes {
            Some(bytes) => progress(
                "sending the data to the members",
                bytes.min(store_bytes),
                store_bytes,
            ),
            None => progress("waiting for the members to serve", 0, 0),
        }
        let is_missing = |name: &&String| {
            !answers[*name]
                .as_ref()
                .is_ok_and(|report| serves(report, recovery))
        };
        let missing = list(addresses.keys().filter(is_missing));
        if missing.is_empty() {
            return Ok(answers.into_values().flatten().collect());
        }
        if stall.duration(received_bytes.unwrap_or(0), Instant::now()) > timeout {
            return Err(format!(
                "the recovery is decided, but these members do not serve yet: {missing}; they finish by themselves while they run; see \
                 `kvorum doctor`"
            ));
        }
        pause(began);
    }
}

fn serves(report: &Report, recovery: &Recovery) -> bool {
    let Some(replica) = report.data.replica() else {
        return false;
    };
    replica.dataset.cluster == recovery.successor
        && report.data.running().is_some_and(|running| running.is_ready)
        && replica
            .seats
            .get(&report.standing.name)
            .is_some_and(|seat| seat.role != Role::Newcomer)
        && (replica.size.is_some() || recovery.origin.size.is_none())
}

fn wait_for_backup(
    host: &Host,
    successor: Uuid,
    timeout: Duration,
    progress: Progress<'_>,
) -> Result<(), String> {
    let mut stall = Stall::new(Instant::now());
    let mut stored_bytes = 0;
    while stall.duration(stored_bytes, Instant::now()) < timeout {
        if let Ok(archive) = source::open(&host.options, &host.options.backup.to)
            && archive.uuid() == successor
            && let Ok(catalog) = archive.catalog()
        {
            if !catalog.spans().is_empty() {
                return Ok(());
            }
            stored_bytes = catalog.bytes();
        }
        progress("waiting for the first full backup", stored_bytes, 0);
        std::thread::sleep(BACKUP_POLL);
    }
    Err(
        "the recovered cluster serves, but has not stored its first full backup yet; see `kvorum doctor`"
            .to_owned(),
    )
}

fn tell_way_back(
    host: &Host,
    before: &Survey,
    request: &Request,
    source: &History,
    reports: &[Report],
    operator: &mut impl Operator,
) {
    let mut ways = ways_back(before, request, source, reports);
    if host.is_stopped() {
        // The host may have missed writes, and the others may set their data aside only after its start.
        if let Some((name, newest)) = before.newest().filter(|(name, _)| *name != host.options.name) {
            let newest = newest.known_history();
            if newest.writes_beyond(source) != Surplus::None {
                ways.retain(|(_, kept)| kept.known_history().writes_beyond(&newest) != Surplus::None);
                operator.tell(&format!(
                    "To go back to the newest data, use the directory that {name} sets aside; `kvorum doctor` names it."
                ));
            }
        }
    } else {
        let counts = ways
            .iter()
            .filter_map(|(_, kept)| kept.known_history().writes_since(source));
        if let Some(count) = counts.max().filter(|count| *count > 0) {
            operator.tell(&format!("Discarded {}.", later_writes(count)));
        }
    }

    for (report, kept) in ways {
        let name = &report.standing.name;
        let config = match operator.config() {
            Some(file) if *name == host.options.name => {
                format!(" --config {}", word(&file.to_string_lossy()))
            }
            Some(_) => " --config FILE".to_owned(),
            None => String::new(),
        };
        operator.tell(&format!(
            "To go back to revision {}, run `kvorum recover --from {}{config}` on the machine of {name}.",
            kept.revision,
            word(&report.dir_of(kept))
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_prolongs_a_wait_and_a_restarted_transfer_does_not() {
        let began = Instant::now();
        let mut stall = Stall::new(began);
        for (second, bytes, stalled_s) in [
            (100, 0, 100),
            (200, 5, 0),
            (300, 9, 0),
            (400, 2, 100),
            (500, 9, 200),
        ] {
            let now = began + Duration::from_secs(second);
            assert_eq!(stall.duration(bytes, now).as_secs(), stalled_s);
        }
    }
}
