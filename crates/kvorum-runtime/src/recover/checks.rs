//! The reasons to refuse a recovery. All of them are found before a member stops.

use std::path::Path;
use std::time::Duration;

use kvorum_api::core::site::{Question as SiteQuestion, site_name};
use kvorum_metrics::rounded_size;
use kvorum_model::MemberRecord;
use kvorum_mvcc::site::SiteId;
use kvorum_node::shell::word;
use kvorum_options::MemberOptions;

use super::host::{Host, unsupported};
use super::plan::{Plan, refused};
use super::source::{self, Sources, clusters_in};
use super::survey::{Survey, list};
use super::{Operator, Request};
use crate::bootstrap::restore::successor::{Staged, files};
use crate::participant::message::{Data, NoReport, Question, SiteReport};
use crate::participant::{Participant, configured, short};
use crate::succession::protocol::Refusal;

/// The preallocated segments of a new log, and room for the first writes.
const LOG_BYTES: u64 = 192 << 20;
const SITE_TIMEOUT: Duration = Duration::from_secs(5);

const NO_PRIMARY: &str = "this cluster is a standby or a fenced site, and a recovery would make it a second primary; to let it take \
                          writes, run `kvorum promote`; to copy its primary again, run `kvorum standby rejoin`, or start its members \
                          with empty directories";

pub(super) fn settings(options: &MemberOptions) -> Result<(), String> {
    match Participant::is_offered(options) {
        true => Ok(()),
        false => Err("a recovery needs a member of `kvorum serve` with a separate port for peers; restore this one with `kvorum restore`, \
                      and add the others with `kvorum member add`"
            .to_owned()),
    }
}

/// Only a primary is recovered, and one that works only to a state that the operator has chosen.
pub(super) fn need(options: &MemberOptions, survey: &Survey, request: &Request) -> Result<(), String> {
    if running_sites(survey).is_some_and(|sites| sites.takes_no_writes) {
        return Err(NO_PRIMARY.to_owned());
    }
    if !survey.has_leader() || request.is_chosen() {
        return Ok(());
    }

    // Only the backup knows if all disks were rolled back to before a recovery, or if an empty cluster took the place of a lost one.
    let location = &options.backup.to;
    let clusters = survey.clusters();
    if !location.is_empty()
        && let Ok(archive) = source::open(options, location)
    {
        let (owner, from) = (short(archive.uuid()), word(location));
        if archive
            .predecessors()
            .iter()
            .any(|earlier| clusters.contains(earlier))
        {
            return Err(format!(
                "the cluster has a leader, but its backup shows that a recovery has replaced it with cluster {owner}; if that cluster no longer \
                 runs, get its data with `kvorum recover --from {from}`"
            ));
        }
        // A recovered cluster was not bootstrapped, and following this advice twice would discard its writes.
        if !clusters.contains(&archive.uuid()) && survey.decisions().next().is_none() {
            return Err(format!(
                "the cluster has a leader, but {location} holds the backup of another cluster, {owner}; if this cluster was bootstrapped \
                 by mistake after that one was lost, get the data back with `kvorum recover --from {from} --force`; in any case, \
                 this cluster needs a new, empty backup-to"
            ));
        }
    }
    Err(
        "the cluster has a leader, so it needs no recovery; to go back to earlier data, give --at or --from"
            .to_owned(),
    )
}

pub(super) fn members(options: &MemberOptions, survey: &Survey, request: &Request) -> Result<(), String> {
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
    Ok(())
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

pub(super) fn store_bytes(stage: &Path) -> Result<u64, String> {
    let found =
        files(&stage.join("store")).map_err(|error| format!("cannot read {}: {error}", stage.display()))?;
    Ok(found.iter().map(|file| file.bytes).sum())
}

/// Old data is not deleted, so each member needs room for a whole new copy.
pub(super) fn room(survey: &Survey, stage: &Path) -> Result<(), String> {
    let all_bytes = store_bytes(stage)? + LOG_BYTES;
    for report in &survey.reports {
        for (free, needed) in [
            (report.free_store_bytes, all_bytes),
            (report.free_log_bytes, LOG_BYTES),
        ] {
            if let Some(free) = free.filter(|free| *free < needed) {
                return Err(format!(
                    "{} needs {} for the recovered data beside its old data, but only {} are free; free up space there",
                    report.standing.name,
                    rounded_size(needed),
                    rounded_size(free)
                ));
            }
        }
    }
    Ok(())
}

/// Whether a member of the source has answered from its old address.
fn has_answered(member: &MemberRecord, survey: &Survey) -> bool {
    survey
        .report(&member.name)
        .is_some_and(|report| member.peer_addresses.contains(&report.standing.address))
}

/// Checks that the source is of this cluster, and notes the clusters that only the source and the backup know of.
pub(super) fn kinship(
    host: &Host,
    survey: &Survey,
    request: &Request,
    sources: &Sources,
    staged: &Staged,
    plan: &mut Plan,
) -> Result<(), String> {
    let source = staged.machine().cluster();
    plan.recovery
        .replaces
        .extend(sources.archive.iter().flat_map(clusters_in));
    plan.keeps_backup = sources.archive.is_some();
    let mut is_own = plan.recovery.replaces.contains(&source.uuid);

    // If all members are empty, only their addresses tell which cluster they were.
    if survey.clusters().is_empty() {
        is_own = source.members.values().any(|member| has_answered(member, survey));
        plan.recovery.replaces.extend(is_own.then_some(source.uuid));
        let unlisted = source
            .members
            .values()
            .filter(|member| is_own && !survey.seats.contains_key(&member.name));
        let addresses =
            unlisted.filter_map(|member| Some((member.name.clone(), member.peer_addresses.first()?.clone())));
        for (name, answer) in host.ask(addresses.collect(), Question::Report) {
            match answer {
                Ok(report) if report.standing.cluster.is_some() => {
                    return Err(format!(
                        "{name} has data, but is not in the settings; run `kvorum recover` on the machine of {name}"
                    ));
                }
                Ok(_) => plan.warn(&format!(
                    "{name} is not in the settings, so it is no member of the recovered cluster"
                )),
                Err(NoReport::Unsupported) => return Err(unsupported(&name)),
                Err(NoReport::Failed(_)) => plan.doubt(&format!(
                    "{name} was a member, but is not in the settings and does not answer"
                )),
            }
        }
    }
    match (is_own, request.force) {
        (true, _) => {}
        (false, true) => plan.warn("the source is from another cluster"),
        (false, false) => {
            return Err("the source is from another cluster, or from other addresses; to replace the data of this cluster with it, add \
                        --force; to create a copy, use `kvorum restore`"
                .to_owned());
        }
    }
    Ok(())
}

/// What the running member with the newest log says about sites.
fn running_sites(survey: &Survey) -> Option<&SiteReport> {
    let running = survey
        .replicas()
        .filter_map(|replica| Some((replica.dataset.last, &replica.running.as_ref()?.sites)));
    running.max_by_key(|(last, _)| *last).map(|(_, sites)| sites)
}

/// The recovered cluster takes writes, so no other site may do so.
pub(super) fn sites(host: &Host, survey: &Survey, staged: &Staged, plan: &mut Plan) -> Result<(), String> {
    let of_source = SiteReport::of(staged.machine().reader().view().following().as_deref());
    // A working cluster knows its present role. Otherwise the source may be the newer witness.
    let of_source = Some(&of_source).filter(|_| !survey.has_leader());
    let mut known = SiteReport::default();
    for sites in of_source.into_iter().chain(running_sites(survey)) {
        known.takes_no_writes |= sites.takes_no_writes;
        known.others.extend(sites.others.clone());
    }
    if known.takes_no_writes {
        return Err(NO_PRIMARY.to_owned());
    }

    let question = SiteQuestion {
        urls: known.others.values().flatten().cloned().collect(),
        patience: SITE_TIMEOUT,
        is_enough: Box::new(|_| false),
    };
    let answers = host
        .runtime
        .block_on(kvorum_follow::describe_sites(&host.options.standby, question));
    let is_own = |id: SiteId| {
        plan.recovery
            .replaces
            .iter()
            .any(|cluster| *cluster as SiteId == id)
    };
    let cards: Vec<_> = answers
        .into_iter()
        .flatten()
        .filter(|card| !is_own(card.id))
        .collect();
    if let Some(card) = cards.iter().find(|card| card.role.is_source()) {
        return Err(format!(
            "{} was promoted and takes the writes, so a recovery would cause a split brain; make this cluster its standby with \
             `kvorum standby rejoin`, or start its members with empty directories and --standby-of",
            site_name(card.id, &card.urls)
        ));
    }
    for (id, urls) in &known.others {
        let site = site_name(*id, urls);
        if cards.iter().all(|card| card.id != *id) {
            plan.doubt(&format!(
                "{site} does not answer; if it was promoted, the recovery causes a split brain"
            ));
        }
        plan.lines.push(format!("The standby {site} stops replicating, and may have later writes. Run `kvorum standby rejoin` there."));
    }
    Ok(())
}

/// Unless the answers account for the old cluster, this machine may be a copy that cannot reach its original. The original then
/// still writes to the backup.
pub(super) fn backup_is_abandoned(
    survey: &Survey,
    request: &Request,
    sources: &Sources,
    staged: &Staged,
    operator: &mut impl Operator,
) -> Result<(), String> {
    let Some(archive) = sources.archive.as_ref().filter(|_| !survey.has_leader()) else {
        return Ok(());
    };
    let source = staged.machine().cluster();
    let answered = source
        .members
        .values()
        .filter(|member| has_answered(member, survey))
        .count();
    let is_known = survey.clusters().contains(&archive.uuid())
        || (source.uuid == archive.uuid() && 2 * answered > source.members.len());
    if is_known && request.lost.is_empty() && survey.reports.len() > 1 {
        return Ok(());
    }
    operator.tell("Checking that no cluster writes to the backup any more.");
    match archive.is_written() {
        Ok(false) => Ok(()),
        Ok(true) => Err(format!(
            "a running cluster still writes to {}, so its members are not lost; if this machine is a copy, create a separate cluster \
             with `kvorum restore`",
            archive.location()
        )),
        Err(error) => Err(format!(
            "cannot tell whether a cluster still writes to {}: {error}",
            archive.location()
        )),
    }
}
