//! The recovery that the operator is asked to confirm, and what the operator must know about it.

use kvorum_datadir::recovery::protocol::{
    self, Objection, Recovery, Refusal, Role, Standing, Uuid, check_majority,
};
use kvorum_options::MemberOptions;

use super::Request;
use super::accounts::NewestAccounts;
use super::survey::{Survey, list};

/// What the operator must do to accept a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consent {
    /// Answer the question, or give `--yes`.
    Plain,
    /// A warning names a risk that a script cannot have foreseen, so `--yes` counts only with `--force`.
    Informed,
    /// The recovery may cause a split brain, so it needs `--force` on a terminal too.
    Forced,
}

pub(super) struct Plan {
    pub(super) recovery: Recovery,
    pub(super) lines: Vec<String>,
    pub(super) consent: Consent,
    /// Whether the successor is expected to store its first full backup in the old location at once.
    pub(super) keeps_backup: bool,
    pub(super) accounts: NewestAccounts,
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
            consent: Consent::Plain,
            keeps_backup: false,
            accounts: NewestAccounts::default(),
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
        let line = format!("warning: {warning}");
        if !self.lines.contains(&line) {
            self.lines.push(line);
        }
    }

    pub(super) fn doubt(&mut self, warning: &str) {
        self.warn(warning);
        self.consent = self.consent.max(Consent::Informed);
    }

    pub(super) fn require_force(&mut self, warning: &str) {
        self.warn(warning);
        self.consent = Consent::Forced;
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
