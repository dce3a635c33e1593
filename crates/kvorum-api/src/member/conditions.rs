//! Detects the [conditions](crate::condition) of this member.

use std::sync::Arc;

use kvorum_model::Alarm;
use kvorum_mvcc::follow::Phase;
use kvorum_options::Quota;
use kvorum_proto::kvorum::v1::SiteRole;

use crate::activity::now_ms;
use crate::audit::Audit;
use crate::auth::api_tokens::expiry_warning;
use crate::condition::{Check, Condition, Occasion, Present, Scope};
use crate::member::MemberApi;
use crate::member::site::{last_contact, writer_name};
use crate::names::{member_label, member_name};
use crate::replica::handle::ReplicaHandle;

/// Returns the details of each case of a condition.
pub type Detect = Arc<dyn Fn(Condition) -> Vec<String> + Send + Sync>;

/// Says what is wrong with this member now. It is cheap to clone.
#[derive(Clone)]
pub struct Conditions {
    /// The replica.
    pub handle: ReplicaHandle,
    /// The audit log.
    pub audit: Audit,
    /// This member's own limit of the store.
    pub quota: Quota,
    /// Detects what only the runtime can see: in the peers, the backup and the data directory.
    pub of_runtime: Detect,
}

impl Conditions {
    /// All present conditions, in the order of the table.
    pub fn present(&self, occasion: Occasion) -> Vec<Present> {
        occasion
            .conditions()
            .flat_map(|condition| self.cases(condition))
            .collect()
    }

    /// The present conditions that fail a check. It looks for no others.
    pub fn failing(&self, check: Check) -> impl Iterator<Item = Present> {
        let relevant = Condition::all().filter(move |condition| condition.fails(check));
        relevant.flat_map(|condition| self.cases(condition))
    }

    /// The present cases of one condition.
    pub fn cases(&self, condition: Condition) -> Vec<Present> {
        self.details(condition)
            .into_iter()
            .map(|detail| condition.with(detail))
            .collect()
    }

    fn details(&self, condition: Condition) -> Vec<String> {
        let (handle, status) = (&self.handle, self.handle.status());
        let when = |holds: bool, detail: &str| holds.then(|| detail.to_owned());
        let detail = match condition {
            Condition::Damaged => handle.damage(),
            Condition::CutOff if handle.lost_files().is_some() => None,
            Condition::CutOff => when(!status.connected, "writes and linearizable reads wait"),
            Condition::NoLeader => when(status.leader == 0, "no leader is known"),
            Condition::CatchingUp if handle.is_in_doubt() => Some(handle.why_not_ready()),
            Condition::CatchingUp => {
                let holds = status.connected && !handle.is_ready() && handle.damage().is_none();
                holds.then(|| format!("{} of {} entries are applied", status.applied, status.commit))
            }
            Condition::DigestDiffers => status.divergence.map(|(index, other)| {
                let other = member_label(&status, &handle.identity().founders, other);
                format!("the digest at index {index} differs from that of member {other}")
            }),

            // The replica refuses writes before the disk is measured again, so the note only adds the remedy.
            Condition::DiskFull => status.space_exhausted.then(|| {
                let remedy = handle.noted().get(condition).pop();
                remedy.unwrap_or_else(|| "writes are refused until there is space".to_owned())
            }),
            Condition::Quota => self.quota_reached().filter(|_| !self.quota.alarm_stays),
            Condition::QuotaBeforeAlarm => self.quota_reached().filter(|_| self.quota.alarm_stays),
            Condition::PrefixRefused => self.recent_refusal(),
            Condition::SpaceLow => self.low_space(),
            Condition::NoSpaceAlarm => {
                self.alarm(Alarm::NoSpace, "NOSPACE, because the store has passed its quota")
            }
            Condition::CorruptAlarm => self.alarm(
                Alarm::Corrupt,
                "CORRUPT, because the data was reported as damaged",
            ),
            Condition::AuditFailing => when(
                self.audit.refuses(),
                "audited requests are refused until it can be written",
            ),

            Condition::TokenExpiry => expiry_warning(handle.state().auth().api_tokens(), now_ms()),

            Condition::StandbyStopped | Condition::SiteStopped => {
                handle.state().following().and_then(|following| {
                    let is_meant = following.site.is_some() == (condition == Condition::SiteStopped);
                    (is_meant && following.phase == Phase::Stopped).then(|| match &following.site {
                        Some(site) => format!("{} ({})", following.why, last_contact(site.complete_ms)),
                        None => following.why.clone(),
                    })
                })
            }
            Condition::SiteFenced => self.fence(),
            Condition::StandbyNotPromotable if !handle.state().is_following() => None,

            _ => return [handle.noted().get(condition), (self.of_runtime)(condition)].concat(),
        };
        Vec::from_iter(detail)
    }

    fn quota_reached(&self) -> Option<String> {
        self.handle
            .space_limits(self.quota.bytes as u64)
            .is_full_at(self.handle.charged_bytes())
            .then(|| "writes that need space are refused".to_owned())
    }

    fn alarm(&self, alarm: Alarm, effect: &str) -> Option<String> {
        let (cluster, status) = (self.handle.state().cluster(), self.handle.status());
        let raised = cluster.alarms.iter().filter(|(raised, _)| *raised == alarm);
        let names: Vec<String> = raised
            .map(|(_, id)| member_name(&status, &self.handle.identity().founders, *id))
            .collect();
        (!names.is_empty()).then(|| format!("{effect} on {}", names.join(", ")))
    }

    fn fence(&self) -> Option<String> {
        let site = self.handle.site_status();
        (site.role() == SiteRole::Fenced).then(|| {
            format!(
                "replaced by {}, which lacks its changes after revision {}",
                writer_name(&site),
                site.branch
            )
        })
    }
}

impl MemberApi {
    /// The active `(alarm, member ID)` pairs, sorted. Besides the replicated alarms, includes NOSPACE if this member
    /// has a full disk or has reached the quota.
    pub fn alarms(&self) -> Vec<(Alarm, u64)> {
        let mut alarms = self.handle.state().cluster().alarms.clone();
        let rows = self
            .conditions()
            .failing(Check::EtcdStatus)
            .map(|present| present.condition.row());
        let own = rows
            .filter(|row| row.scope == Scope::Member)
            .filter_map(|row| row.alarm);
        alarms.extend(own.map(|alarm| (alarm, self.handle.identity().member_id)));
        alarms.into_iter().collect()
    }
}
