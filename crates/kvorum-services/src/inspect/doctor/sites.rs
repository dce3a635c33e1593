//! Findings about the role of a cluster among its sites.

use kvorum_api::member::site::{LAG_MAX_MS, last_contact, site_name, writer_name};
use kvorum_proto::kvorum::v1::finding::Severity::{Critical, Warning};
use kvorum_proto::kvorum::v1::{Finding, OtherSite, SiteRelation, SiteRole, SiteStatus};

use super::{finding, span};

/// A planned switch takes less.
const SEALED_MAX_MS: u64 = 5000;

pub(super) fn findings(site: &SiteStatus) -> Vec<Option<Finding>> {
    let writer = writer_name(site);
    match site.role() {
        SiteRole::None => Vec::new(),
        SiteRole::Writer => site.others.iter().map(of_other).collect(),
        SiteRole::Standby => vec![lag(site, &writer)],
        SiteRole::Sealed if site.now_ms.abs_diff(site.complete_ms) < SEALED_MAX_MS => Vec::new(),
        SiteRole::Sealed => vec![finding(
            "site-sealed",
            Critical,
            [
                "This cluster takes no writes.",
                &format!(
                    "It stopped accepting writes for a switchover to {writer}, and has not received the result."
                ),
                "Bring that site back, or repair the link. If it is lost for good, run `kvorum promote --force` here.",
                "kvorum status",
            ],
        )],
        // This is a condition of each member.
        SiteRole::Fenced => Vec::new(),
    }
}

/// A stopped standby has a finding of its own.
fn lag(site: &SiteStatus, writer: &str) -> Option<Finding> {
    if site.is_stopped || site.lag_ms <= LAG_MAX_MS {
        return None;
    }
    let cause = match site.trouble.as_str() {
        _ if site.awaits_snapshot && site.trouble.is_empty() => "It copies a new snapshot.".to_owned(),
        "" => "The link or this cluster's disks are too slow for the writes.".to_owned(),
        trouble => format!("It cannot copy: {trouble}."),
    };
    finding(
        "standby-lag",
        Warning,
        [
            &format!(
                "This standby is {} behind {writer} ({}).",
                span(site.lag_ms),
                last_contact(site.complete_ms)
            ),
            &cause,
            "A failover would lose the writes that are not yet replicated. The standby catches up by itself when it can.",
            "kvorum status",
        ],
    )
}

fn of_other(other: &OtherSite) -> Option<Finding> {
    let name = site_name(other.id, &other.urls);
    match other.relation() {
        SiteRelation::Replaced => finding(
            "old-site-unfenced",
            Warning,
            [
                &format!("The former primary, {name}, may still take writes."),
                "It has not confirmed its fence: it does not answer, was restored, or this cluster's user lacks the role kvorum:fence there.",
                &format!(
                    "Keep clients away from it. It is fenced when it answers. If it is gone for good, run `kvorum standby forget {:08x}`.",
                    other.id
                ),
                "kvorum status",
            ],
        ),
        SiteRelation::Rival => finding(
            "rival-site",
            Critical,
            [
                &format!("Split brain: both this cluster and {name} take writes."),
                "One was promoted without fencing the other, and their data differs from then on.",
                "Choose one, and move all clients there. Then run `kvorum standby yield --endpoints OTHER_SITE`.",
                "kvorum status",
            ],
        ),
        SiteRelation::Settled | SiteRelation::Unknown => None,
    }
}
