//! Decides from the [`Evidence`] whether a recovery may go ahead, and what its plan says. Nothing here does IO.
//!
//! - **Names and addresses do not prove that the old cluster is dead.** [`members`], [`location`] and [`sites`] look for it. A proof
//!   that it lives is a refusal, which no flag overrides. A check that proves nothing is a doubt.
//! - **What is not provably in the source is shown.** [`losses`] covers the keys, and [`policy`] the users and settings.

#![deny(clippy::disallowed_methods)]

pub(super) mod location;
pub(super) mod losses;
pub(super) mod members;
mod policy;
pub(super) mod sites;
#[cfg(test)]
mod tests;

use kvorum_datadir::recovery::protocol::{Origin, Uuid};
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::MemberOptions;

pub(super) use self::policy::lacks_newest_accounts;
use super::Request;
use super::evidence::{Evidence, OwnBackup, SourceState};
use super::plan::Plan;
use super::survey::{Earlier, Survey};
use crate::recovery::{Participant, short};

pub(super) fn check_settings(options: &MemberOptions) -> Result<(), String> {
    match Participant::is_offered(options) {
        true => Ok(()),
        false => Err("a recovery needs a member of `kvorum serve` with a separate port for peers; restore this one with `kvorum restore`, \
                      and add the others with `kvorum member add`"
            .to_owned()),
    }
}

/// The refusals that need only the survey, so that the operator does not wait for the source in vain.
pub(super) fn admit(options: &MemberOptions, survey: &Survey, request: &Request) -> Result<(), String> {
    sites::check_primary(survey)?;
    members::check(options, survey, request)
}

/// A cluster that works is recovered only to a state that the operator has chosen.
pub(super) fn is_needed(survey: &Survey, request: &Request) -> bool {
    !survey.has_leader() || request.is_chosen()
}

/// The refusal of a recovery that is not [needed](is_needed).
pub(super) fn needless(options: &MemberOptions, survey: &Survey, backup: &OwnBackup) -> String {
    if let Err(refusal) = sites::check_primary(survey) {
        return refusal;
    }
    let has_notice = backup.found().is_some_and(|found| found.takeover.is_some());
    match losses::hidden_in_backup(options, survey, backup) {
        // A displaced cluster must not be led to replace its data with that of a rehearsal.
        Some(finding) if has_notice => format!(
            "the cluster has a leader, and its backup location has a takeover notice; if a copy or a rehearsal has written there, \
             recover nothing, and give this cluster a new, empty backup-to; otherwise, {finding}"
        ),
        Some(finding) => format!("the cluster has a leader, but {finding}"),
        None => "the cluster has a leader, so it needs no recovery; to go back to earlier data, give --at or --from".to_owned(),
    }
}

/// The client URLs at which the operator must log in, because no certificate shows that the operator may act as a peer.
pub(super) fn login(options: &MemberOptions, survey: &Survey) -> Option<Vec<String>> {
    if options.peer_tls.is_on() && !options.peer_tls.is_open_to_all() && !options.takes_plaintext() {
        return None;
    }
    let working = survey.reports.iter().filter(|report| report.standing.has_leader);
    let guarded = working
        .filter_map(|report| report.data.running())
        .filter(|running| running.has_auth);
    guarded
        .map(|running| running.client_urls.clone())
        .reduce(|all, more| [all, more].concat())
}

fn earlier(survey: &Survey, request: &Request, source: &SourceState) -> Option<Earlier> {
    let earlier = survey.recovered_from(source.digest, source.history.revision);
    earlier.filter(|_| !request.force)
}

/// The last line of a command that only repeats a finished recovery.
pub(super) fn repetition(
    survey: &Survey,
    request: &Request,
    source: &SourceState,
) -> Result<Option<String>, String> {
    let revision = source.history.revision;
    match earlier(survey, request, source) {
        Some(Earlier::Working(cluster)) => Ok(Some(format!(
            "Cluster {} was already recovered from revision {revision} of this source, so nothing was changed. To do it again, add --force.",
            short(cluster)
        ))),
        Some(Earlier::Leaderless(cluster)) => Err(format!(
            "cluster {} was already recovered from revision {revision} of this source, but has no leader now; start its members and \
             wait; if it has lost its quorum, run the command without --at and --from; to discard its later writes, add --force",
            short(cluster)
        )),
        Some(Earlier::Unfinished) | None => Ok(None),
    }
}

/// The plan, or the reason to refuse. The successor's term is left for the moment of the confirmation.
pub(super) fn decide(evidence: &Evidence<'_>, successor: Uuid) -> Result<Plan, String> {
    let &Evidence {
        options,
        request,
        survey,
        source,
        ..
    } = evidence;
    // This comes first, so that no other refusal suggests a flag in vain.
    location::check_abandoned(evidence)?;
    admit(options, survey, request)?;

    let mut plan = Plan::draft(options, successor, survey, request)?;
    plan.recovery.origin = Origin {
        digest: source.digest,
        revision: source.history.revision,
        predecessor: survey.clusters().pop_first().unwrap_or(source.history.cluster),
        size: survey.size,
        source: Some(source.history.clone()),
        ..Origin::default()
    };
    if matches!(earlier(survey, request, source), Some(Earlier::Unfinished)) {
        plan.protect_later_writes(survey);
    }
    location::judge(evidence, &mut plan);
    members::judge(evidence, &mut plan)?;
    sites::judge(evidence, &mut plan)?;
    losses::judge(evidence, &mut plan);
    policy::judge(evidence, &mut plan)?;

    let levels = survey.replicas().map(|replica| replica.feature_level);
    if levels.max().unwrap_or(source.feature_level) < FEATURE_LEVEL {
        plan.warn(
            "the recovery finishes the upgrade, so members can no longer roll back to the previous version",
        );
    }
    Ok(plan)
}
