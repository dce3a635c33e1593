//! What a member reports about its quotas, and about the prefixes that fill its store.

use kvorum_proto::kvorum::v1 as pb;

use super::conditions::Conditions;
use crate::space::advice::{fullness, holding, share_of};

impl Conditions {
    /// The limits on this member's store, and its size.
    pub fn quota_status(&self) -> pb::QuotaStatus {
        let quotas = self.handle.state().cluster().quotas.unwrap_or_default();
        pb::QuotaStatus {
            cluster_quota_bytes: quotas.quota_bytes,
            member_quota_bytes: self.quota.bytes as u64,
            soft_quota_bytes: quotas.soft_quota_bytes,
            used_bytes: self.handle.fill().used_bytes,
        }
    }

    /// The prefixes that fill the store, while it is short of space.
    pub(super) fn main_prefixes(&self) -> Vec<pb::MainPrefix> {
        let Some(found) = self.handle.space().culprits().filter(|found| found.is_certain) else {
            return Vec::new();
        };
        found
            .prefixes
            .iter()
            .map(|prefix| share_of(prefix, found.whole_bytes))
            .collect()
    }

    pub(super) fn low_space(&self) -> Option<String> {
        let fill = self.handle.fill();
        // Until the first survey, the size may be mostly garbage.
        if !fill.is_low || !self.handle.space().culprits()?.is_certain {
            return None;
        }
        let fullness = fullness(fill.used_bytes, self.handle.space_limits(self.quota.bytes as u64));
        Some(
            match self.main_prefixes().first().filter(|_| self.may_name_keys()) {
                Some(first) => format!("the store takes {fullness}; {}", holding(first)),
                None => format!("the store takes {fullness}"),
            },
        )
    }

    pub(super) fn recent_refusal(&self) -> Option<String> {
        let (age, refusal) = self.handle.space().recent_refusal()?;
        let refusal = if self.may_name_keys() {
            refusal
        } else {
            refusal.hidden()
        };
        Some(format!(
            "a put was refused {}s ago: {}",
            age.as_secs(),
            refusal.reason()
        ))
    }

    /// All users can see the conditions. With authentication, administrators get the prefixes from a checkup instead.
    fn may_name_keys(&self) -> bool {
        !self.handle.state().auth().is_enabled()
    }
}
