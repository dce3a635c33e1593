//! The recovered cluster takes writes, so no other site may do so.

use kvorum_api::member::site::site_name;
use kvorum_mvcc::site::SiteId;

use crate::recover::evidence::{Evidence, SourceState};
use crate::recover::plan::Plan;
use crate::recover::survey::Survey;
use crate::recovery::message::SiteReport;

const NO_PRIMARY: &str = "this cluster is a standby or a fenced site, and a recovery would make it a second primary; to let it take \
                          writes, run `kvorum promote`; to copy its primary again, run `kvorum standby rejoin`, or start its members \
                          with empty directories";

/// What the running member with the newest log says about sites.
fn running_sites(survey: &Survey) -> Option<&SiteReport> {
    let running = survey
        .replicas()
        .filter_map(|replica| Some((replica.dataset.last, &replica.running.as_ref()?.sites)));
    running.max_by_key(|(last, _)| *last).map(|(_, sites)| sites)
}

pub(super) fn check_primary(survey: &Survey) -> Result<(), String> {
    match running_sites(survey).is_some_and(|sites| sites.takes_no_writes) {
        true => Err(NO_PRIMARY.to_owned()),
        false => Ok(()),
    }
}

/// The role of this cluster, and the other sites that must be asked.
pub(in crate::recover) fn known(survey: &Survey, source: &SourceState) -> SiteReport {
    // A working cluster knows its present role. Otherwise the source may be the newer witness.
    let of_source = (!survey.has_leader()).then_some(&source.sites);
    let mut known = SiteReport::default();
    for sites in of_source.into_iter().chain(running_sites(survey)) {
        known.takes_no_writes |= sites.takes_no_writes;
        known.others.extend(sites.others.clone());
    }
    known
}

pub(super) fn judge(evidence: &Evidence<'_>, plan: &mut Plan) -> Result<(), String> {
    let known = known(evidence.survey, evidence.source);
    if known.takes_no_writes {
        return Err(NO_PRIMARY.to_owned());
    }

    let is_own = |id: SiteId| {
        plan.recovery
            .replaces
            .iter()
            .any(|cluster| *cluster as SiteId == id)
    };
    let cards: Vec<_> = evidence.sites.iter().filter(|card| !is_own(card.id)).collect();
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
