//! The recovery that the operator is asked to confirm, and what the operator must know about it.

use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::MemberOptions;

use super::Request;
use super::source::Sources;
use super::survey::{Survey, list};
use crate::bootstrap::restore::successor::Staged;
use crate::participant::message::Data;
use crate::succession::protocol::{self, Objection, Recovery, Refusal, Role, Standing, Uuid, check_majority};

pub(super) struct Plan {
    pub(super) recovery: Recovery,
    pub(super) lines: Vec<String>,
    /// Whether a line names a risk that a script cannot have foreseen.
    pub(super) has_doubts: bool,
    /// Whether the successor takes over the location of the backup.
    pub(super) keeps_backup: bool,
    /// Whether the source is the newest data of the host, present or set aside.
    pub(super) keeps_own_data: bool,
}

impl Plan {
    pub(super) fn draft(
        options: &MemberOptions,
        successor: Uuid,
        survey: &Survey,
        request: &Request,
    ) -> Result<Plan, String> {
        let answers: Vec<Standing> = survey
            .reports
            .iter()
            .map(|report| report.standing.clone())
            .collect();
        let drafted = protocol::draft(successor, survey.seats.clone(), &answers, &request.lost);
        let mut recovery = drafted.map_err(|refusal| refused(&refusal, survey, request))?;
        recovery.newest = recovery.newest.filter(|_| !request.is_chosen());
        check_memberships(&recovery, survey, request)?;

        let mut plan = Plan {
            recovery,
            lines: Vec::new(),
            has_doubts: false,
            keeps_backup: false,
            keeps_own_data: false,
        };
        if !request.lost.is_empty() {
            plan.warn(&format!(
                "the cluster goes on without {}; if lost members still run, two clusters may accept writes (split brain)",
                list(&request.lost)
            ));
        }
        let is_absent = |name: &&String| survey.report(name).is_none() && !request.lost.contains(name);
        for name in survey.seats.keys().filter(is_absent) {
            plan.warn(&format!(
                "{name} may have later writes; when it returns, it sets its data aside and joins"
            ));
        }
        for report in survey
            .reports
            .iter()
            .filter(|report| !report.stale_settings.is_empty())
        {
            let settings = list(&report.stale_settings);
            plan.lines.push(format!(
                "The recovery outranks these settings of {}: {settings}.",
                report.standing.name
            ));
        }
        if survey.seats[&options.name].role != Role::Voter {
            plan.lines.push(format!("{} becomes a voter.", options.name));
        }
        Ok(plan)
    }

    /// Makes the members object if they get a leader or newer data, even with `--at` or `--from`. A repeated command needs that,
    /// because the first one may still finish, and its successor then acknowledges writes.
    pub(super) fn protect_later_writes(&mut self, survey: &Survey) {
        self.recovery.newest = survey.reports.iter().map(|report| report.standing.last).max();
    }

    pub(super) fn warn(&mut self, warning: &str) {
        self.lines.push(format!("warning: {warning}"));
    }

    pub(super) fn doubt(&mut self, warning: &str) {
        self.warn(warning);
        self.has_doubts = true;
    }

    pub(super) fn note_losses(
        &mut self,
        survey: &Survey,
        request: &Request,
        sources: &Sources,
        staged: &Staged,
    ) {
        staged.notes.iter().for_each(|note| self.warn(note));
        let source = staged.machine().cluster();
        let revision = staged.machine().revision();
        if let Some(point) = staged.point.filter(|_| request.is_chosen()) {
            self.lines.push(format!("The point in time is {point}."));
        }

        let of_members = survey.newest().map(|(_, dataset)| dataset.revision);
        let of_backup = sources.backed_up.map(|point| point.revision);
        // A backup that ends with the source loses nothing.
        let newest = of_members
            .max(of_backup.filter(|last| *last != revision))
            .unwrap_or(revision);
        let backed_up = sources.archive.as_ref().map(|archive| archive.uuid());
        let mut clusters = survey
            .newest()
            .map(|(_, dataset)| dataset.cluster)
            .into_iter()
            .chain(backed_up);
        if newest > revision && !request.is_chosen() {
            self.doubt(&format!(
                "the cluster had reached revision {newest}, but the source leads only to revision {revision}"
            ));
        } else if request.is_chosen() && clusters.any(|cluster| cluster != source.uuid) {
            // Revisions jump between clusters, so their difference counts no writes.
            self.lines.push(format!(
                "All writes that the source lacks are discarded, up to revision {newest}."
            ));
        } else if newest > revision {
            self.lines.push(format!(
                "This discards {}, up to revision {newest}.",
                later_writes(newest - revision)
            ));
        }

        // Finishing a recovery takes its source again. Other data from before it would undo that recovery, or the writes since.
        let is_resumed = survey
            .decisions()
            .any(|decided| decided.origin.revision == revision)
            && survey
                .reports
                .iter()
                .all(|report| !matches!(report.data, Data::Unreadable(_)));
        if survey.is_replaced(source.uuid) && !request.is_chosen() && !is_resumed {
            self.doubt("the source is from before the last recovery, and undoes it; --at or --from chooses another state");
        }

        let level = survey
            .replicas()
            .map(|replica| replica.feature_level)
            .max()
            .unwrap_or(source.feature_level);
        if level < FEATURE_LEVEL {
            self.warn("the recovery finishes the upgrade, so members can no longer roll back to the previous version");
        }
    }

    /// Fails if the members would not agree, so that none of them stops in vain.
    pub(super) fn check_still_valid(&self, latest: &Survey, request: &Request) -> Result<(), String> {
        for name in &self.recovery.participants {
            let objection = match latest.report(name) {
                Some(report) => report.standing.objection(&self.recovery),
                None => Some(Objection::Absent(name.clone())),
            };
            objection.map_or(Ok(()), |objection| Err(withdrawn(&objection)))?;
        }
        match request.lost.iter().find(|name| latest.report(name).is_some()) {
            Some(name) => Err(refused(&Refusal::NotLost(name.clone()), latest, request)),
            None => check_memberships(&self.recovery, latest, request),
        }
    }
}

/// The newest membership may not be committed, so the silent members must be no quorum in any of them.
fn check_memberships(recovery: &Recovery, survey: &Survey, request: &Request) -> Result<(), String> {
    let mut present = survey
        .replicas()
        .filter(|replica| !survey.is_replaced(replica.dataset.cluster));
    present
        .try_for_each(|replica| check_majority(&replica.seats, &recovery.participants, &request.lost))
        .map_err(|refusal| refused(&refusal, survey, request))
}

pub(super) fn later_writes(count: i64) -> String {
    format!("{count} later write{}", if count == 1 { "" } else { "s" })
}

pub(super) fn refused(refusal: &Refusal, survey: &Survey, request: &Request) -> String {
    match refusal {
        Refusal::UnderWay(name) => {
            format!(
                "another recovery is under way on {name}; start that member if it is stopped, and see `kvorum doctor`"
            )
        }
        Refusal::NotLost(name) => format!("{name} answers, so it is not lost; remove it from --lost"),
        Refusal::NoMajority(silent) => {
            let is_listening = |name: &&String| {
                survey
                    .silent
                    .get(*name)
                    .is_some_and(|silence| silence.is_listening)
            };
            let advice = match silent.iter().find(is_listening) {
                Some(name) => {
                    format!("a process accepts connections at the address of {name}; see its log, or stop it")
                }
                None => format!(
                    "start them, even with empty disks; if their machines are gone for good, add --lost {}, which causes a split \
                     brain if they still run",
                    [&request.lost[..], &silent[..]].concat().join(",")
                ),
            };
            format!(
                "a majority of the voters must take part, but there is no answer from {}; {advice}",
                list(silent)
            )
        }
    }
}

pub(super) fn withdrawn(objection: &Objection) -> String {
    let why = match objection {
        Objection::NewerData(name) => {
            format!("{name} has a leader again, or newer data; see `kvorum status`")
        }
        Objection::OtherSuccessor(name) => {
            format!("{name} takes part in another recovery; see `kvorum doctor`")
        }
        Objection::Absent(name) => {
            format!("{name} has not agreed in time; see its log, and run the command again")
        }
    };
    format!("the recovery was withdrawn, and no data was set aside: {why}")
}
