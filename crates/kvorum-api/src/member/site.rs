//! What a member tells about its [site](kvorum_mvcc::site), and how it reaches the others.

use std::pin::Pin;
use std::time::{Duration, Instant};

use kvorum_mvcc::follow::{Contact, Phase, Step};
pub use kvorum_mvcc::site::UNKNOWN_BRANCH;
use kvorum_mvcc::site::{Order, Relation, Role, SiteId, SiteInfo};
use kvorum_proto::kvorum::v1::{OtherSite, SiteRelation, SiteRole, SiteStatus};

use crate::activity::now_ms;
use crate::audit::Subject;
use crate::condition::Condition;
use crate::context::Context;
use crate::errors::RequestError;
use crate::member::MemberApi;
pub use crate::names::site_name;
use crate::prometheus::Exposition;
use crate::replica::handle::ReplicaHandle;
use crate::time::rfc_3339;

/// A greater lag is reported. `deploy/alerts.yaml` has the same limit.
pub const LAG_MAX_MS: u64 = 10_000;
/// A duplicate site counts as stopped when it has not been seen for so long. A running one is seen several times in that span.
const DUPLICATE_MEMORY: Duration = Duration::from_secs(20);
/// A standby confirms about each second that its copy is complete. An older confirmation counts as lag.
const CONFIRMATION_MS: u64 = 1500;

/// Why a site has not described itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// For people.
    pub why: String,
    /// What the failure shows.
    pub kind: Silence,
}

/// What a failed call shows of a site. A later kind tells more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Silence {
    /// It cannot be reached, or has no leader.
    Absent,
    /// One side rejects the certificate or the TLS settings of the other. The site may well take writes.
    Untrusted,
    /// It is etcd, or a kvorum whose feature level has no sites.
    NoSite,
    /// It has a leader, and refuses the caller.
    Refusing,
}

/// Whom to ask, beside the members in `--standby-of`, and for how long.
pub struct Question {
    /// The URLs of members.
    pub urls: Vec<String>,
    /// How long each may take.
    pub patience: Duration,
    /// After such an answer, nobody waits for the others.
    pub is_enough: Box<dyn Fn(&SiteInfo) -> bool + Send + Sync>,
}

/// The answers that have come.
pub type Cards = Pin<Box<dyn Future<Output = Vec<Result<SiteInfo, Unanswered>>> + Send>>;
/// Asks members to describe their sites.
pub type AskSites = dyn Fn(Question) -> Cards + Send + Sync;

/// The site that takes the writes, for people.
pub fn writer_name(site: &SiteStatus) -> String {
    let writer = site.others.iter().find(|other| other.id == site.writer);
    site_name(site.writer, writer.map_or(&[], |other| &other.urls))
}

/// The time of the last contact with another site, for people.
pub fn last_contact(unix_ms: u64) -> String {
    match unix_ms {
        0 => "no contact yet".to_owned(),
        _ => format!("last contact at {}", rfc_3339(unix_ms / 1000)),
    }
}

/// Describes the two clusters if these cards, taken at about the same time, are from a site and a copy of its disks.
///
/// Each must have a URL that the other lacks, because a member may join or leave between two cards of one cluster.
pub fn duplicate_of(one: &SiteInfo, other: &SiteInfo) -> Option<String> {
    if one.id != other.id {
        return None;
    }
    let here = one.urls.iter().find(|url| !other.urls.contains(url))?;
    let there = other.urls.iter().find(|url| !one.urls.contains(url))?;
    Some(format!(
        "two running clusters have the site ID {:08x}, at {here} and at {there}",
        one.id
    ))
}

impl MemberApi {
    /// Proposes an order of another site, which has shown its right to that.
    pub async fn obey(&self, context: &Context, order: Order) -> Result<(), RequestError> {
        context.audit.administers(Subject::Nothing);
        self.handle.order(order, context.deadline).await.map(drop)
    }
}

impl ReplicaHandle {
    /// Proposes an order. Returns whether it has changed anything.
    pub async fn order(&self, order: Order, deadline: Instant) -> Result<bool, RequestError> {
        let parts = Step::Order(order).parts(0, usize::MAX);
        Ok(self.follow(&parts[0], deadline).await?.result.is_ok())
    }

    /// Reports what [`duplicate_of`] has just found.
    pub fn report_duplicate_site(&self, detail: String) {
        self.noted().set_until(
            Condition::DuplicateSite,
            detail,
            Instant::now() + DUPLICATE_MEMORY,
        );
    }

    /// The state of the site, as this member has applied it.
    pub fn site_status(&self) -> SiteStatus {
        let state = self.state();
        let following = state.following();
        let Some((following, site)) = following
            .as_ref()
            .and_then(|following| Some((following, following.site.as_ref()?)))
        else {
            return SiteStatus::default();
        };
        let facts = state.facts();
        let mut status = SiteStatus {
            id: state.cluster().uuid as SiteId,
            writer: site.writer,
            others: site.others.iter().map(other_site).collect(),
            revision: facts.revision,
            compacted: facts.compacted,
            promotions: following.attempts,
            now_ms: now_ms(),
            ..SiteStatus::default()
        };
        match site.role {
            Role::Writer => status.set_role(SiteRole::Writer),
            Role::Sealed { .. } => {
                status.set_role(SiteRole::Sealed);
                status.complete_ms = site.complete_ms;
            }
            Role::Fenced { branch } => {
                status.set_role(SiteRole::Fenced);
                status.branch = branch;
            }
            Role::Standby => {
                status.set_role(SiteRole::Standby);
                // Data that waits for its replacement has none of the writer's changes.
                status.complete_ms = if site.replaced_by == 0 {
                    site.complete_ms
                } else {
                    0
                };
                let wall_age_ms = status.now_ms.saturating_sub(site.complete_ms);
                let node = self.status();
                let leaders_term = (node.leader != 0).then_some(node.term);
                status.lag_ms = lag_ms(&following.contact, leaders_term, node.time_ms, wall_age_ms);
                status.equal_revision = following.proof.revision;
                status.is_stopped = following.phase == Phase::Stopped;
                status.trouble = match status.is_stopped {
                    true => following.why.clone(),
                    false => following.contact.trouble.clone(),
                };
                status.awaits_snapshot = site.staged > 0 || site.replaced_by != 0 || !site.has_data();
            }
        }
        status
    }
}

/// While the present leader keeps confirming the copy, only cluster time counts, because this member's wall clock may differ from the
/// leader's. Otherwise the greater age counts: the wall clock can step back, and cluster time stands still while all members are down.
fn lag_ms(contact: &Contact, leaders_term: Option<u64>, cluster_time_ms: u64, wall_age_ms: u64) -> u64 {
    let cluster_age_ms = match contact.term {
        // There has been no contact in this role.
        0 => 0,
        _ => cluster_time_ms.saturating_sub(contact.time_ms),
    };
    let is_confirmed =
        leaders_term == Some(contact.term) && contact.trouble.is_empty() && cluster_age_ms <= LAG_MAX_MS;
    let age_ms = if is_confirmed {
        cluster_age_ms
    } else {
        cluster_age_ms.max(wall_age_ms)
    };
    contact.lag_ms.max(age_ms.saturating_sub(CONFIRMATION_MS))
}

fn other_site(other: &kvorum_mvcc::site::Other) -> OtherSite {
    let relation = match other.relation {
        Relation::Settled => SiteRelation::Settled,
        Relation::Unknown => SiteRelation::Unknown,
        Relation::Replaced => SiteRelation::Replaced,
        Relation::Rival { .. } => SiteRelation::Rival,
    };
    OtherSite {
        id: other.id,
        urls: other.urls.clone(),
        relation: relation.into(),
    }
}

/// Adds the metrics of a site. In other clusters they are 0.
pub fn render(handle: &ReplicaHandle, page: &mut Exposition) {
    let status = handle.site_status();
    let mut roles = page.gauge(
        "kvorum_site_role",
        "1 for the role of this cluster among its sites.",
    );
    for (label, role) in [
        ("writer", SiteRole::Writer),
        ("sealed", SiteRole::Sealed),
        ("standby", SiteRole::Standby),
        ("fenced", SiteRole::Fenced),
    ] {
        roles.sample(&[("role", label)], u64::from(status.role() == role));
    }
    let mut others = page.gauge(
        "kvorum_site_others",
        "Other sites that may take writes beside this one.",
    );
    for (label, relation) in [
        ("replaced", SiteRelation::Replaced),
        ("rival", SiteRelation::Rival),
    ] {
        let is_counted =
            |other: &&OtherSite| status.role() == SiteRole::Writer && other.relation() == relation;
        others.sample(
            &[("relation", label)],
            status.others.iter().filter(is_counted).count() as u64,
        );
    }
    page.gauge(
        "kvorum_standby_lag_seconds",
        "How far this standby is behind the site that takes the writes.",
    )
    .sample_float(&[], status.lag_ms as f64 / 1000.0);
    page.gauge(
        "kvorum_standby_silence_seconds",
        "The longest time for which a standby has not answered this member of the primary.",
    )
    .sample(&[], handle.site_links().standby_silence().as_secs());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_grows_while_either_clock_stands_still() {
        let contact = Contact {
            term: 2,
            time_ms: 1000,
            ..Contact::default()
        };
        assert_eq!(lag_ms(&contact, Some(2), 61_000, 0), 60_000 - CONFIRMATION_MS);
        for leaders_term in [None, Some(3)] {
            assert_eq!(
                lag_ms(&contact, leaders_term, 1000, 60_000),
                60_000 - CONFIRMATION_MS
            );
        }
        assert_eq!(lag_ms(&Contact::default(), Some(2), 61_000, 0), 0);
    }

    #[test]
    fn wall_clock_that_is_ahead_adds_no_lag_while_the_leader_confirms_the_copy() {
        let mut contact = Contact {
            term: 2,
            ..Contact::default()
        };
        assert_eq!(lag_ms(&contact, Some(2), 1000, 60_000), 0);
        assert_eq!(
            lag_ms(&contact, Some(2), LAG_MAX_MS + 1, 60_000),
            60_000 - CONFIRMATION_MS
        );
        contact.trouble = "the primary does not answer".to_owned();
        assert_eq!(lag_ms(&contact, Some(2), 1000, 60_000), 60_000 - CONFIRMATION_MS);
    }
}
