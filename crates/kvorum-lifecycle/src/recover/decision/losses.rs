//! The writes that a member or the backup has and the source lacks, and the way back to them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kvorum_datadir::recovery::history::{History, Surplus};
use kvorum_datadir::recovery::journal::Dataset;
use kvorum_model::shell::word;
use kvorum_options::MemberOptions;

use super::location;
use crate::recover::Request;
use crate::recover::evidence::{Evidence, OwnBackup};
use crate::recover::plan::{Plan, later_writes};
use crate::recover::survey::{Survey, list};
use crate::recovery::message::{Data, Report};
use crate::recovery::short;

/// The name of the backup among the candidates.
const BACKUP: &str = "the backup";

/// A copy of the data that could be recovered in place of the source.
struct Candidate {
    name: String,
    history: History,
    /// The number of its writes after the source, if it is a later state of the same log.
    later: Option<i64>,
    /// The command that recovers it, and where to run it.
    command: String,
}

fn candidates(evidence: &Evidence<'_>) -> Vec<Candidate> {
    let &Evidence {
        options,
        survey,
        backup,
        source,
        ..
    } = evidence;
    let mut found = Vec::new();
    for report in &survey.reports {
        // What an earlier recovery has set aside counts only for the cluster from which it comes.
        let kept = report
            .kept
            .as_ref()
            .filter(|kept| kept.cluster == source.history.cluster);
        let Some(dataset) = report.data.replica().map(|replica| &replica.dataset).or(kept) else {
            continue;
        };
        let name = &report.standing.name;
        let history = dataset.known_history();
        found.push(Candidate {
            name: name.clone(),
            later: history.writes_since(&source.history),
            history,
            command: format!(
                "`kvorum recover --from {}` on the machine of {name}",
                word(&report.dir_of(dataset))
            ),
        });
    }
    if let Some(history) = backup.related(survey).and_then(|found| found.history.clone()) {
        let is_same_log = source.is_from_own_backup && history.cluster == source.history.cluster;
        found.push(Candidate {
            name: BACKUP.to_owned(),
            later: is_same_log.then(|| history.revision - source.history.revision),
            history,
            command: format!("`kvorum recover --from {}`", word(&options.backup.to)),
        });
    }
    found
}

/// The verb before "writes that the other lacks"; `None` if there are no such writes.
fn has_or_may_have(surplus: Surplus) -> Option<&'static str> {
    match surplus {
        Surplus::None => None,
        Surplus::Some => Some("has"),
        Surplus::Unknown => Some("may have"),
    }
}

pub(super) fn judge(evidence: &Evidence<'_>, plan: &mut Plan) {
    let source = evidence.source;
    source.notes.iter().for_each(|note| plan.warn(note));
    match evidence.request.is_chosen() {
        true => {
            show_discarded(evidence, plan);
            show_pending(evidence, plan);
        }
        false => doubt_own_choice(evidence, plan),
    }
}

fn show_discarded(evidence: &Evidence<'_>, plan: &mut Plan) {
    let source = evidence.source;
    if let Some(point) = source.point {
        plan.lines.push(format!("The point in time is {point}."));
    }
    let mut candidates = candidates(evidence);
    // A location that the recovery leaves alone may be that of a running original, which loses nothing.
    if plan.recovery.origin.leaves_backup
        && let Some(Candidate { history, .. }) = candidates.pop_if(|last| last.name == BACKUP)
        && let Some(has) = has_or_may_have(history.writes_beyond(&source.history))
    {
        plan.lines.push(format!(
            "The backup {has} writes that the source lacks, up to {history}. They stay there."
        ));
    }
    let later = candidates.iter().filter_map(|candidate| candidate.later).max();
    if let Some(count) = later.filter(|count| *count > 0) {
        plan.lines.push(format!(
            "This discards {}, up to revision {}.",
            later_writes(count),
            source.history.revision + count
        ));
    }

    // The revisions of another history or cluster are no count of writes.
    let mut names_by_revision: BTreeMap<i64, Vec<&String>> = BTreeMap::new();
    for candidate in candidates.iter().filter(|candidate| candidate.later.is_none()) {
        if candidate.history.writes_beyond(&source.history) != Surplus::None {
            let names = names_by_revision.entry(candidate.history.revision).or_default();
            names.push(&candidate.name);
        }
    }
    let ends: Vec<String> = names_by_revision
        .into_iter()
        .map(|(revision, names)| format!("revision {revision} ({})", list(names)))
        .collect();
    if !ends.is_empty() {
        plan.lines.push(format!(
            "All writes that the source lacks are discarded, up to {}.",
            ends.join(" and ")
        ));
    }
}

/// A leader acknowledges a write before its followers apply it, so a survivor's revision may not show the last ones.
fn show_pending(evidence: &Evidence<'_>, plan: &mut Plan) {
    if !evidence.survey.has_leader()
        && let Some((name, newest)) = evidence.survey.newest()
        && newest.has_pending_writes()
        && !newest.is_log_within(&evidence.source.history)
    {
        plan.warn(&format!(
            "the log of {name} goes on after revision {}, and may have acknowledged writes that the source lacks",
            newest.revision
        ));
    }
}

/// The operator expects the newest data, and has agreed to no loss.
fn doubt_own_choice(evidence: &Evidence<'_>, plan: &mut Plan) {
    let &Evidence {
        options,
        survey,
        backup,
        source,
        ..
    } = evidence;
    let is_restorable = backup.related(survey).is_some_and(|found| found.is_restorable);
    if !options.backup.to.is_empty() && !is_restorable {
        plan.doubt("the backup cannot be used, and may have newer writes than the members");
    }

    let is_before_recovery = survey.is_replaced(source.history.cluster);
    for Candidate {
        name,
        history,
        later,
        command,
    } in candidates(evidence)
    {
        let surplus = match later {
            Some(..=0) => Surplus::None,
            _ => history.writes_beyond(&source.history),
        };
        let Some(has) = has_or_may_have(surplus) else {
            continue;
        };
        let finding = format!("{name} {has} writes that the source lacks, up to {history}");
        if survey.is_replaced(history.cluster) && !is_before_recovery {
            plan.warn(&format!("{finding}; an earlier recovery has discarded them"));
        } else if later.is_some() && source.is_from_own_backup {
            plan.doubt(&finding);
        } else {
            plan.doubt(&format!("{finding}; to recover that data instead, run {command}"));
        }
    }

    // Finishing a recovery takes its source again. Other data from before it would undo that recovery, or the writes since.
    let is_resumed = survey
        .decisions()
        .any(|decided| decided.origin.revision == source.history.revision)
        && survey
            .reports
            .iter()
            .all(|report| !matches!(report.data, Data::Unreadable(_)));
    if is_before_recovery && !is_resumed {
        plan.doubt("the source is from before the last recovery, and undoes it; --at or --from chooses another state");
    }
}

/// Only the backup shows that all disks of a working cluster were rolled back, or that it has taken the place of a lost one.
pub(super) fn hidden_in_backup(
    options: &MemberOptions,
    survey: &Survey,
    backup: &OwnBackup,
) -> Option<String> {
    let found = backup.found()?;
    let location = &options.backup.to;
    let from = word(location);
    let owner = short(found.owner);
    let clusters = survey.clusters();
    if found
        .predecessors
        .iter()
        .any(|earlier| clusters.contains(earlier))
    {
        return Some(format!(
            "its backup shows that a recovery has replaced it with cluster {owner}; if that cluster no longer runs, get its data \
             with `kvorum recover --from {from}`"
        ));
    }
    // A recovered cluster was not bootstrapped, and following this advice twice would discard its writes.
    if !clusters.contains(&found.owner) && survey.decisions().next().is_none() {
        return Some(format!(
            "{location} holds the backup of another cluster, {owner}; if this cluster was bootstrapped by mistake after that one \
             was lost, get the data back with `kvorum recover --from {from} --force`; in any case, this cluster needs a new, \
             empty backup-to"
        ));
    }

    let mut running = survey.reports.iter().filter_map(|report| report.data.running());
    // A member that has just joined a recovered cluster refuses its predecessor's location for a moment.
    let is_reported =
        running.any(|member| member.has_foreign_backup && (member.leads || clusters.contains(&found.owner)));
    let stored = found
        .history
        .as_ref()
        .filter(|_| is_reported || location::is_ahead(survey, backup))?;
    // A cluster that has followed this advice must not get it again, even if its log no longer proves where it came from.
    let mut sources = survey
        .decisions()
        .filter_map(|decided| decided.origin.source.as_ref());
    if sources.any(|source| {
        (source.cluster, source.index, source.revision) == (stored.cluster, stored.index, stored.revision)
    }) {
        return None;
    }
    let (_, newest) = survey.newest()?;
    let has = has_or_may_have(stored.writes_beyond(&newest.known_history()))?;
    Some(format!(
        "its backup {has} writes that the cluster lacks, up to {stored}; if the members were started from old disks, replace \
         their data with `kvorum recover --from {from}`; if they are a copy, give them a backup-to of their own"
    ))
}

/// The set-aside directories to which the operator may want to go back: the newest one of each history. `before` is the survey
/// for the plan, and the `reports` are from after the recovery.
pub(in crate::recover) fn ways_back<'a>(
    before: &Survey,
    request: &Request,
    source: &History,
    reports: &'a [Report],
) -> Vec<(&'a Report, &'a Dataset)> {
    let mut kept: Vec<(&Report, &Dataset)> = reports
        .iter()
        .filter_map(|report| Some((report, report.kept.as_ref()?)))
        .collect();
    // A member that had no usable data still reports the directory of an earlier recovery.
    kept.retain(|(report, dataset)| {
        let earlier = before.report(&report.standing.name);
        dataset.cluster == source.cluster || earlier.is_none_or(|earlier| earlier.kept != report.kept)
    });
    let host = &before.reports[0].standing.name;
    kept.sort_by_key(|(report, dataset)| {
        Reverse((dataset.last, dataset.revision, report.standing.name == *host))
    });

    // An operator who has chosen the source may also regret a step forward.
    let mut covered = Vec::from_iter((!request.is_chosen()).then(|| source.clone()));
    kept.retain(|(_, dataset)| {
        let history = dataset.known_history();
        let is_new = covered
            .iter()
            .all(|other| history.writes_beyond(other) != Surplus::None);
        covered.push(history);
        is_new
    });
    kept
}
