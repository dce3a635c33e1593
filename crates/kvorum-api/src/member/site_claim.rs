//! Tells clients which site and store they have reached. Refuses the calls of a client that expects another site; see [`kvorum_proto::site_claim`].

use kvorum_mvcc::site::{Reign, Role, SiteId};
use kvorum_proto::site_claim::{Ancestry, Expectation, SiteClaim, fingerprint};
use tonic::Status;

use crate::replica::handle::ReplicaHandle;

/// The feature level from which sites make claims. Below it, members of 0.7.0 make none, and a client would take them for another cluster.
const SITES_MAKE_CLAIMS: u32 = 8;

impl ReplicaHandle {
    /// The sites that have written this store. It is empty until the cluster has its ID, and in a standby without data.
    pub fn ancestry(&self) -> Ancestry {
        let state = self.state();
        let following = state.following();
        let sites: Vec<SiteId> = match following.as_ref().and_then(|following| following.site.as_ref()) {
            Some(site) => site.lineage.reign_ids().map(Reign::site_of).collect(),
            None => vec![state.cluster().uuid as SiteId],
        };
        Ancestry(
            sites
                .into_iter()
                .filter(|site| *site != 0)
                .map(u64::from)
                .collect(),
        )
    }

    /// Fails with this site's claim, unless the site meets the expectation in `header` or the cluster is no site.
    #[inline(never)]
    pub(crate) fn require_expected_site(&self, header: &[u8]) -> Result<(), Status> {
        let state = self.state();
        let following = state.following();
        let Some(site) = following.as_ref().and_then(|following| following.site.as_ref()) else {
            return Ok(());
        };

        let cluster = state.cluster();
        let is_primary = site.role == Role::Writer;
        let is_expected = match Expectation::parse(header) {
            Expectation::Primary(reign) => is_primary && site.lineage.head() == reign,
            Expectation::NoPrimary => !is_primary,
            Expectation::NoSite => false,
        };
        if is_expected || cluster.feature_level < SITES_MAKE_CLAIMS {
            return Ok(());
        }

        let urls = cluster.members.values().flat_map(|member| &member.client_urls);
        let claim = SiteClaim {
            site: cluster.uuid as SiteId,
            is_primary,
            has_leader: self.leader() != 0,
            applied: state.facts().applied,
            members: cluster.members.len() as u64,
            reigns: site.lineage.reign_ids().collect(),
            addresses: urls.map(|url| fingerprint(url)).collect(),
        };
        Err(claim.refusal())
    }
}
