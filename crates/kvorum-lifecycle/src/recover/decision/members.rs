//! Which members the old cluster had, and whether those that take no part could go on without the others.

use std::collections::BTreeMap;

use kvorum_datadir::recovery::protocol::{Refusal, Role, Seats, check_majority};
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::MemberOptions;

use crate::recover::Request;
use crate::recover::evidence::{Evidence, Occupant, OldAddress, OwnBackup, SourceState};
use crate::recover::plan::{Plan, refused};
use crate::recover::survey::{Presumed, Survey, list, voters};
use crate::recovery::message::{Addresses, Data, Inspection};
use crate::recovery::{configured, short};

pub(super) fn check(options: &MemberOptions, survey: &Survey, request: &Request) -> Result<(), String> {
    let own = &options.name;
    if let Some(name) = request
        .lost
        .iter()
        .find(|name| !survey.seats.contains_key(*name) && !survey.silent.contains_key(*name))
    {
        return Err(format!(
            "--lost names `{name}`, but the members are {}",
            list(survey.seats.keys())
        ));
    }
    if survey.size.is_some() && !configured(options, survey.size).contains_key(own) {
        return Err(format!(
            "the cluster is too small to include {own}; run the command on the machine of a member"
        ));
    }
    if survey.clusters().len() > 1 && !(request.force && request.is_chosen()) {
        let homes = survey.reports.iter().filter_map(|report| {
            Some(format!(
                "{} is in {}",
                report.standing.name,
                short(report.standing.home()?)
            ))
        });
        return Err(format!(
            "the members belong to different clusters ({}); check the addresses in the settings; to replace all of these clusters, \
             give --from and --force",
            list(&homes.collect::<Vec<_>>())
        ));
    }

    for report in &survey.reports {
        let name = &report.standing.name;
        if report.proposal.is_some() || report.standing.record.is_switching {
            return Err(refused(&Refusal::UnderWay(name.clone()), survey, request));
        }
        // The successor begins at this version's level, so the member would agree, set its data aside, and then exit.
        if report.supported_level < FEATURE_LEVEL {
            return Err(format!(
                "{name} runs an older version, and could not join the recovered cluster; restart it with this version, or stop it"
            ));
        }
        if report.token != options.cluster_token {
            return Err(format!(
                "{name} has another cluster-token than {own}; check the settings of both"
            ));
        }
        if name != own && !report.peers.contains(own) {
            return Err(format!(
                "{name} does not know {own} as a peer; list all members in its discover or initial-cluster"
            ));
        }
        if matches!(report.data, Data::Deleted) {
            return Err(format!(
                "the files of {name} were deleted, so it loses its data when it stops; see its log for how to save a snapshot, then \
                 restart it"
            ));
        }
    }

    // Without a stored membership, the source may yet show that the silent members were removed.
    if !survey.is_presumed {
        let participants = survey.reports.iter().map(|report| report.standing.name.clone());
        check_majority(&survey.seats, &participants.collect(), &request.lost)
            .map_err(|refusal| refused(&refusal, survey, request))?;
    }
    match request.lost.iter().find(|name| survey.report(name).is_some()) {
        Some(name) => Err(refused(&Refusal::NotLost(name.clone()), survey, request)),
        None => Ok(()),
    }
}

pub(in crate::recover) fn check_obstacles(inspections: &BTreeMap<String, Inspection>) -> Result<(), String> {
    for (name, inspection) in inspections {
        if let Some(obstacle) = &inspection.obstacle {
            return Err(format!(
                "{name} could not set its data aside, so nothing was changed: {obstacle}"
            ));
        }
    }
    Ok(())
}

/// Whether the members are the last ones that a backup knows of. Those of an earlier state may have changed since.
fn knows_last_members(backup: &OwnBackup, source: &SourceState) -> bool {
    let stored = backup.found().and_then(|found| found.history.as_ref());
    source.has_last_members || stored.is_some_and(|stored| stored.is_within(&source.history) == Some(true))
}

/// The members of a cluster of which no disk is left. The settings give their addresses, but may list more or fewer than it had.
pub(in crate::recover) fn presume(
    options: &MemberOptions,
    survey: &Survey,
    backup: &OwnBackup,
    source: &SourceState,
) -> Presumed {
    let mut presumed = Presumed::of(options);
    let answers = |name: &String| survey.report(name).is_some();
    if !survey.is_presumed || !source.seats.keys().any(answers) {
        return presumed;
    }
    match (options.roster().ok().flatten(), source.size) {
        (Some(roster), Some(stored)) => {
            let mut size = stored.min(roster.members.len());
            if !knows_last_members(backup, source) {
                let last = roster.members.iter().rposition(|member| answers(&member.name));
                size = size.max(last.map_or(0, |ordinal| ordinal + 1));
            }
            presumed.size = Some(size);
            presumed.voters = configured(options, Some(size));
        }
        (Some(_), None) => {}
        (None, _) => presumed
            .voters
            .retain(|name, _| source.seats.contains_key(name) || answers(name)),
    }
    presumed
}

/// The source was chosen while no member had data. A member that only the source has named may have newer data, or a leader.
pub(in crate::recover) fn check_all_empty(survey: &Survey) -> Result<(), String> {
    match survey.newest().filter(|_| !survey.is_presumed) {
        Some((name, _)) => Err(format!(
            "{name} has data; run `kvorum recover` on the machine of {name}"
        )),
        None => Ok(()),
    }
}

/// The membership with the addresses at which the old cluster ran.
fn stored_seats<'a>(survey: &'a Survey, source: &'a SourceState) -> &'a Seats {
    let is_of_source =
        survey.clusters().is_empty() || survey.is_presumed && survey.knows(source.history.cluster);
    if is_of_source {
        &source.seats
    } else {
        &survey.stored_seats
    }
}

/// The stored addresses that the survey has not covered.
pub(in crate::recover) fn unasked(survey: &Survey, source: &SourceState) -> Addresses {
    let stored = stored_seats(survey, source).iter();
    stored
        .filter(|(name, seat)| {
            survey
                .seats
                .get(*name)
                .is_none_or(|asked| asked.address != seat.address)
        })
        .map(|(name, seat)| (name.clone(), seat.address.clone()))
        .collect()
}

pub(super) fn judge(evidence: &Evidence<'_>, plan: &mut Plan) -> Result<(), String> {
    judge_kinship(evidence, plan)?;
    judge_old_addresses(evidence, plan)?;
    judge_silent_quorum(evidence, plan);
    judge_trials(evidence, plan)?;
    if evidence.survey.is_presumed {
        judge_size(evidence, plan);
    }
    Ok(())
}

fn judge_trials(evidence: &Evidence<'_>, plan: &mut Plan) -> Result<(), String> {
    check_obstacles(&evidence.inspections)?;
    for report in &evidence.survey.reports {
        let name = &report.standing.name;
        if !matches!(report.data, Data::Empty) && !evidence.inspections.contains_key(name) {
            plan.doubt(&format!(
                "{name} has not shown in time that it can set its data aside, so it may fail to join the recovered cluster; check its \
                 disk, and run the command again"
            ));
        }
    }
    Ok(())
}

fn judge_kinship(evidence: &Evidence<'_>, plan: &mut Plan) -> Result<(), String> {
    let &Evidence {
        request,
        survey,
        source,
        ..
    } = evidence;
    let cluster = source.history.cluster;
    let mut is_own = plan.recovery.replaces.contains(&cluster);
    // If all members are empty, only their addresses tell which cluster they were.
    if survey.clusters().is_empty() {
        is_own = source
            .seats
            .iter()
            .any(|(name, seat)| survey.has_answered_at(name, &seat.address))
            || evidence
                .old_addresses
                .iter()
                .any(|old| old.occupant == Occupant::Participant);
        plan.recovery.replaces.extend(is_own.then_some(cluster));
    }
    match (is_own, request.force) {
        (true, _) => {}
        (false, true) => plan.warn("the source is from another cluster, or from other addresses"),
        (false, false) => {
            let refusal = "the source is from another cluster, or from other addresses; to replace the data of this cluster with it, add \
                           --force; if that cluster still runs and has the same clients, this causes a split brain";
            // That flag also accepts the notice, which the operator has not seen yet.
            return Err(match &source.takeover {
                Some(notice) => format!("{notice}; {refusal}"),
                None => refusal.to_owned(),
            });
        }
    }
    Ok(())
}

fn judge_old_addresses(evidence: &Evidence<'_>, plan: &mut Plan) -> Result<(), String> {
    let survey = evidence.survey;
    // A rehearsal with addresses and a backup location of its own replaces nothing, so its original may run.
    let is_copy =
        survey.clusters().is_empty() && !plan.recovery.replaces.contains(&evidence.source.history.cluster);
    for OldAddress {
        name,
        address,
        occupant,
    } in &evidence.old_addresses
    {
        match (occupant, survey.seats.get(name)) {
            (Occupant::Member, _) if is_copy => plan.warn(&format!(
                "{name} still runs at {address}, so the recovered cluster is a separate copy"
            )),
            _ if is_copy => {}
            (Occupant::Member, Some(seat)) => {
                return Err(format!(
                    "{name} still runs at its old address {address}, so a recovery with {name} at {} could cause a split brain; \
                     stop the old member, or correct the settings; a copy needs empty disks and a backup-to of its own",
                    seat.address
                ));
            }
            (Occupant::Member, None) => {
                return Err(format!(
                    "{name} runs at {address}, but is not in the settings; run `kvorum recover` on the machine of {name}, or stop it"
                ));
            }
            (Occupant::Nobody, None) => plan.doubt(&format!(
                "{name} was a member, but is not in the settings and does not answer"
            )),
            (_, None) => plan.warn(&format!(
                "{name} is not in the settings, so it is no member of the recovered cluster"
            )),
            (_, Some(_)) => {}
        }
    }
    Ok(())
}

/// A replacement at a new address votes for the successor, but does not keep the old machine from voting for the old cluster.
fn judge_silent_quorum(evidence: &Evidence<'_>, plan: &mut Plan) {
    let survey = evidence.survey;
    let stored = stored_seats(survey, evidence.source).iter();
    let voters = stored.filter(|(_, seat)| seat.role == Role::Voter);
    let old_address = |name: &String| evidence.old_addresses.iter().find(|old| old.name == *name);
    let mut silent = voters.clone().filter(|(name, _)| match old_address(name) {
        Some(old) => old.occupant == Occupant::Nobody,
        None => survey.report(name).is_none(),
    });
    let places: Vec<String> = silent
        .clone()
        .map(|(name, seat)| format!("{name} at {}", seat.address))
        .collect();
    // If all of them have kept their addresses, the operator has accepted the risk with --lost.
    if 2 * places.len() > voters.count() && silent.any(|(name, _)| old_address(name).is_some()) {
        plan.require_force(&format!(
            "a quorum of the old cluster does not answer at its stored addresses ({}); if these members still run, two clusters \
             accept writes (split brain)",
            list(&places)
        ));
    }
}

fn judge_size(evidence: &Evidence<'_>, plan: &mut Plan) {
    let &Evidence {
        options,
        request,
        survey,
        backup,
        source,
        ..
    } = evidence;
    let listed = voters(configured(options, None));
    if !listed.keys().eq(survey.seats.keys()) {
        plan.lines.push(format!(
            "The old cluster had other members than the settings. The recovered cluster has {}.",
            list(survey.seats.keys())
        ));
    }
    if knows_last_members(backup, source) {
        return;
    }
    if let Err(Refusal::NoMajority(silent)) =
        check_majority(&listed, &plan.recovery.participants, &request.lost)
    {
        plan.require_force(&format!(
            "if the cluster has grown since the source, {} may still run without the others (split brain)",
            list(&silent)
        ));
    }
    let is_absent = |name: &&String| survey.report(name).is_none() && !request.lost.contains(name);
    let absent = list(survey.seats.keys().filter(is_absent));
    if !absent.is_empty() {
        plan.warn(&format!(
            "the recovered cluster counts on the votes of {absent}; if they were removed after the time of the source, remove them again"
        ));
    }
}
