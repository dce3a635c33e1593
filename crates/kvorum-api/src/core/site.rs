//! What a member tells about its [site](kvorum_mvcc::site), and how it reaches the others.

use std::pin::Pin;
use std::time::{Duration, Instant};

use kvorum_metrics::Exposition;
use kvorum_mvcc::follow::{Phase, Step};
pub use kvorum_mvcc::site::UNKNOWN_BRANCH;
use kvorum_mvcc::site::{Card, Order, Relation, Role, SiteId};
use kvorum_proto::kvorum::v1::{OtherSite, SiteRelation, SiteRole, SiteStatus};

use crate::activity::now_ms;
use crate::audit::Subject;
use crate::core::Core;
use crate::grpc::context::Context;
use crate::replica::errors::WriteError;
use crate::replica::handle::ReplicaHandle;

/// A standby confirms about each second that its copy is complete. An older confirmation counts as lag.
const CONFIRMATION_MS: u64 = 1500;
/// So many URLs of a site are named in a message.
const URLS_SHOWN: usize = 3;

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
    pub is_enough: Box<dyn Fn(&Card) -> bool + Send + Sync>,
}

/// The answers that have come.
pub type Cards = Pin<Box<dyn Future<Output = Vec<Result<Card, Unanswered>>> + Send>>;
/// Asks members to describe their sites.
pub type AskSites = dyn Fn(Question) -> Cards + Send + Sync;

/// A site for people: its ID, and some of its URLs.
pub fn site_name(id: SiteId, urls: &[String]) -> String {
    match urls {
        [] => format!("site {id:08x}"),
        urls => format!(
            "site {id:08x} at {}",
            urls[..urls.len().min(URLS_SHOWN)].join(",")
        ),
    }
}

/// The site that takes the writes, for people.
pub fn writer_name(site: &SiteStatus) -> String {
    let writer = site.others.iter().find(|other| other.id == site.writer);
    site_name(site.writer, writer.map_or(&[], |other| &other.urls))
}

impl Core {
    /// Proposes an order of another site, which has shown its right to that.
    pub async fn obey(&self, context: &Context, order: Order) -> Result<(), WriteError> {
        context.audit.administers(Subject::Nothing);
        self.handle.order(order, context.deadline).await.map(drop)
    }
}

impl ReplicaHandle {
    /// Proposes an order. Returns whether it has changed anything.
    pub async fn order(&self, order: Order, deadline: Instant) -> Result<bool, WriteError> {
        let parts = Step::Order(order).parts(0, usize::MAX);
        Ok(self.follow(&parts[0], deadline).await?.result.is_ok())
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
                let unconfirmed_ms = status.now_ms.saturating_sub(site.complete_ms + CONFIRMATION_MS);
                status.lag_ms = following.contact.lag_ms.max(unconfirmed_ms);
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
pub fn render(status: &SiteStatus, page: &mut Exposition) {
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
}
