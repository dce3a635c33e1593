//! The calls of a promotion: the checks before the fence, and the last comparison behind it. [`crate::promotion`] has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum_model::Revision;

use super::Session;
use crate::Failure;
use crate::promotion::{self, Source, Standby};
use crate::quota::{Space, has_weak_fence};
use crate::source::{Etcd, metrics};

/// A promotion is cancelled after this time, plus the time that is allowed for its hash.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(20);
/// A hash may take five times as long as the last one, or as long as etcd's database takes at this rate.
const HASH_BYTES_PER_S_MIN: u64 = 10 << 20;

/// The members of the source that answered before the fence. Behind it, writers must not wait for members that are down.
#[derive(Default)]
pub(super) struct Reachable {
    /// The members in `--standby-of`, without that of the session.
    others: Vec<Etcd>,
    /// The URLs of the members whose quota matters.
    quota_urls: BTreeSet<String>,
}

impl Session<'_> {
    pub(super) async fn promote(&self) -> Result<(), Failure> {
        // What takes long is done while the source still takes writes.
        self.reachable.replace(self.check_source().await?);
        self.copy_accounts(true).await?;
        let bytes = self.etcd.status().await?.db_size.unsigned_abs();
        let for_hash = Duration::from_secs(bytes / HASH_BYTES_PER_S_MIN).max(5 * self.notes.proof_took.get());
        let limit = PROMOTION_TIMEOUT + for_hash;
        self.reach(self.source_revision().await?).await?;
        let started = Instant::now();
        tracing::info!("promoting: stopping etcd's writes");
        let promoted = tokio::time::timeout(limit, promotion::promote(self.log, self)).await;
        promoted.map_err(|_| {
            Failure::Trouble(format!(
                "the promotion took more than {limit:.0?}; `kvorum promote --check` adapts this limit"
            ))
        })??;
        tracing::info!(
            revision = self.log.state().proof.revision,
            "promoted after a pause of {:.1?}",
            started.elapsed()
        );
        Ok(())
    }

    /// Fails if the source cannot be fenced.
    pub(super) async fn check_source(&self) -> Result<Reachable, Failure> {
        if self.etcd.is_kvorum().await == Some(true) {
            let why = "the source is a kvorum whose upgrade to 0.4.0 was not finished when this standby began; finish it, and begin a new \
                       standby with empty directories";
            return Err(Failure::Trouble(why.to_owned()));
        }
        let members = self.etcd.members().await?;
        let advertised = members.into_iter().flat_map(|member| member.client_ur_ls);
        let urls = advertised.chain(self.options.endpoints.iter().cloned()).collect();
        Ok(Reachable {
            quota_urls: self.check_quotas(urls).await?,
            others: self.other_members().await?,
        })
    }

    async fn other_members(&self) -> Result<Vec<Etcd>, Failure> {
        let own = self.etcd.header().await?;
        let asked = self.options.endpoints.chunks(1).map(async |endpoint| {
            let other = Etcd::new(self.options, endpoint).ok()?;
            let header = other.header().await.ok()?;
            let is_other = header.cluster_id == own.cluster_id && header.member_id != own.member_id;
            is_other.then_some((header.member_id, other))
        });
        let by_id: BTreeMap<u64, Etcd> = join_all(asked).await.into_iter().flatten().collect();
        Ok(by_id.into_values().collect())
    }

    /// Fails if NOSPACE could lift the fence. Returns the URLs at which a member with a weak fence has answered.
    async fn check_quotas(&self, urls: BTreeSet<String>) -> Result<BTreeSet<String>, Failure> {
        let members = self.etcd.members().await?;
        let responses = join_all(urls.iter().map(|url| metrics::fetch(url, &self.options.tls))).await;
        let mut checked = BTreeSet::new();
        for (url, response) in urls.into_iter().zip(responses) {
            let space = response.ok().and_then(|text| Space::from_metrics(&text));
            // An advertised URL such as localhost may lead to another etcd from here.
            match space.filter(|space| members.iter().any(|member| member.id == space.member)) {
                Some(space) if has_weak_fence(&space.version) => {
                    space.check()?;
                    checked.insert(url);
                }
                Some(_) => {}
                None => tracing::info!("cannot read etcd's quota from {url}/metrics"),
            }
        }
        let status = self.etcd.status().await?;
        if !has_weak_fence(&status.version) {
            return Ok(checked);
        }
        if status.errors.iter().any(|error| error.contains("NOSPACE")) {
            return Err(Failure::Trouble(format!(
                "etcd has the alarm NOSPACE, and etcd {} takes writes again when that is disarmed; make room below its quota, and run \
                 `etcdctl alarm disarm` first",
                status.version
            )));
        }
        if let Some(quota_bytes) = self.options.quota_bytes {
            let space = Space {
                member: status.header.map_or(0, |header| header.member_id),
                version: status.version,
                used_bytes: status.db_size,
                quota_bytes: quota_bytes.try_into().unwrap_or(i64::MAX),
            };
            space.check()?;
        } else if checked.is_empty() {
            return Err(Failure::Trouble(format!(
                "cannot read the quota of etcd {}, because none of its client URLs serves /metrics; start this cluster's members with \
                 --standby-quota-bytes",
                status.version
            )));
        }
        Ok(checked)
    }
}

impl Source for Session<'_> {
    async fn fences(&self) -> Result<Vec<u64>, Failure> {
        Ok(self.etcd.corrupt().await?)
    }

    async fn set_fence(&self, fence: u64, is_up: bool) -> Result<(), Failure> {
        Ok(self.etcd.set_corrupt(fence, is_up).await?)
    }

    async fn equalize(&self) -> Result<Revision, Failure> {
        let reachable = self.reachable.take();
        let revision = self.source_revision().await?;
        self.reach(revision).await?;
        self.copy_compaction().await?;
        self.copy_leases(true).await?;
        self.copy_accounts(false).await?;
        self.prove(revision, &reachable.others).await?;
        // The database has grown until the fence.
        self.check_quotas(reachable.quota_urls).await?;
        match self.etcd.refuses_writes().await? && self.source_revision().await? == revision {
            true => Ok(revision),
            false => Err(Failure::Trouble(
                "etcd has taken writes despite the alarm that should stop them".to_owned(),
            )),
        }
    }
}
