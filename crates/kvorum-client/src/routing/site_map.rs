//! The sites behind a client's endpoints, and which endpoints a call may use. This module does no IO.
//!
//! 1. A site whose reign has a successor in any lineage that the client has seen gets no reads or writes.
//! 2. The client leaves its primary only on evidence that the reign has ended. Silence is no evidence.
//! 3. No site gets writes while two sites claim to be the primary.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::site_claim::{Expectation, SiteClaim, fingerprint};

use super::Access;

/// The response of one endpoint to a survey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Site(SiteClaim),
    /// An ordinary cluster, etcd, or a site below feature level 8.
    NoClaim,
    /// A server without a claim that does not serve yet. It may still learn that it belongs to a site.
    Unready,
    Silent,
    /// The endpoint was not asked, or may still respond.
    Pending,
}

impl Probe {
    pub(super) fn claim(&self) -> Option<&SiteClaim> {
        match self {
            Probe::Site(claim) => Some(claim),
            _ => None,
        }
    }
}

/// Whether a call may use an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usable {
    Yes,
    If(Expectation),
    No,
}

#[derive(Debug)]
struct Surveyed {
    /// The [`fingerprint`] of the endpoint.
    address: u64,
    /// The claim in the endpoint's last response, which may be older than the last survey.
    claim: Option<SiteClaim>,
    /// The last probe that has ended.
    last: Probe,
}

impl Surveyed {
    fn has_responded(&self) -> bool {
        matches!(self.last, Probe::Site(_) | Probe::NoClaim)
    }

    /// Whether this is a member of the site. Its own response counts before the site's list of addresses.
    fn belongs_to(&self, site: &SiteClaim) -> bool {
        match self.site() {
            Some(own) => own == site.site,
            None => self.last != Probe::NoClaim && site.addresses.contains(&self.address),
        }
    }

    fn site(&self) -> Option<u32> {
        self.claim.as_ref().map(|claim| claim.site)
    }
}

/// The result of all surveys so far.
#[derive(Debug)]
pub(super) struct SiteMap {
    endpoints: Vec<Surveyed>,
    /// The reigns that have a successor. Each switchover or failover adds one.
    ended: BTreeSet<u64>,
    primary: Option<SiteClaim>,
    /// The sites that claimed to be the primary in the last survey.
    claimants: Vec<u32>,
    is_surveyed: bool,
}

impl SiteMap {
    pub(super) fn new(names: &[String]) -> Self {
        let unknown = |name: &String| Surveyed {
            address: fingerprint(name),
            claim: None,
            last: Probe::Pending,
        };
        SiteMap {
            endpoints: names.iter().map(unknown).collect(),
            ended: BTreeSet::new(),
            primary: None,
            claimants: Vec::new(),
            is_surveyed: false,
        }
    }

    pub(super) fn is_surveyed(&self) -> bool {
        self.is_surveyed
    }

    /// Whether a survey can end with these probes, because each pending endpoint belongs to a site that has responded.
    pub(super) fn is_complete(&self, probes: &[Probe]) -> bool {
        let claims = || probes.iter().filter_map(Probe::claim);
        // A member without a leader may have missed its site's promotion, which matters if there is another site to choose.
        let speaks_for_site =
            |claim: &SiteClaim| claim.has_leader || claims().all(|other| other.site == claim.site);
        self.endpoints.iter().zip(probes).all(|(endpoint, probe)| {
            *probe != Probe::Pending
                || claims().any(|claim| endpoint.belongs_to(claim) && speaks_for_site(claim))
        })
    }

    /// Records a survey, with one probe for each endpoint. Returns whether the client has a new primary.
    pub(super) fn record(&mut self, probes: Vec<Probe>) -> bool {
        self.is_surveyed = true;
        for (endpoint, probe) in self.endpoints.iter_mut().zip(probes) {
            match &probe {
                Probe::Site(claim) => {
                    self.ended.extend(claim.reigns.iter().rev().skip(1));
                    endpoint.claim = Some(claim.clone());
                }
                Probe::NoClaim => endpoint.claim = None,
                Probe::Unready | Probe::Silent => {}
                Probe::Pending => continue,
            }
            endpoint.last = probe;
        }

        // Of each site, the member that has applied most counts.
        let mut sites = BTreeMap::<u32, SiteClaim>::new();
        let rank = |claim: &SiteClaim| (claim.applied, claim.has_leader);
        for claim in self.endpoints.iter().filter_map(|endpoint| endpoint.last.claim()) {
            if sites.get(&claim.site).is_none_or(|best| rank(best) < rank(claim)) {
                sites.insert(claim.site, claim.clone());
            }
        }

        // A partitioned member of an old primary may have missed the switchover. It has no leader, and commits nothing.
        let primaries = || sites.values().filter(|claim| claim.is_primary);
        self.claimants = primaries()
            .filter(|claim| claim.has_leader || self.is_current(claim))
            .map(|claim| claim.site)
            .collect();

        if let Some(primary) = &self.primary {
            let still_reigns = match sites.get(&primary.site) {
                Some(claim) => claim.is_primary && claim.reign() == primary.reign(),
                None => self.claims().any(|claim| claim.site == primary.site),
            };
            if still_reigns && self.is_current(primary) {
                return false;
            }
        }

        let candidates: Vec<&SiteClaim> = primaries().filter(|claim| self.is_current(claim)).collect();
        self.primary = match candidates[..] {
            [only] => Some(only.clone()),
            _ => None,
        };
        self.primary.is_some()
    }

    /// Whether a call may use the endpoint at `index`.
    pub(super) fn usable(&self, index: usize, access: Access) -> Usable {
        if access == Access::Direct || self.is_one_site() {
            return Usable::Yes;
        }
        if !self.has_sites() {
            return Usable::If(Expectation::NoSite);
        }

        let endpoint = &self.endpoints[index];
        let claim = self.claim_for(endpoint);
        let is_standby = claim.is_some_and(|claim| !claim.is_primary && self.is_current(claim));
        match (access, &self.primary) {
            (Access::OneSite, _) if claim.is_some() && !self.spans_sites() => Usable::Yes,
            (Access::OneSite, _) if !self.only_primary_responds() => Usable::No,
            (Access::Write, _) if self.claimants.len() > 1 => Usable::No,
            (_, Some(primary)) if endpoint.belongs_to(primary) => {
                Usable::If(Expectation::Primary(primary.reign()))
            }
            (Access::Read, Some(_)) if is_standby && self.claimants.is_empty() => {
                Usable::If(Expectation::NoPrimary)
            }
            // A server without a claim may be a restored primary, or one at feature level 7.
            (_, None) if endpoint.last == Probe::NoClaim => Usable::If(Expectation::NoPrimary),
            // A standby explains why it refuses a write.
            (_, None) if is_standby && !self.has_other_cluster() => Usable::If(Expectation::NoPrimary),
            _ => Usable::No,
        }
    }

    /// Whether the endpoint at `index` is alive, and may serve reads.
    pub(super) fn is_promising(&self, index: usize) -> bool {
        !matches!(self.endpoints[index].last, Probe::Silent | Probe::Pending)
            && self.usable(index, Access::Read) != Usable::No
    }

    /// Explains why no endpoint is usable. `names` are those of the endpoints.
    pub(super) fn obstacle(&self, access: Access, names: &[String]) -> String {
        let mut groups = BTreeMap::<String, Vec<&str>>::new();
        for (endpoint, name) in self.endpoints.iter().zip(names) {
            let label = match self.claim_for(endpoint) {
                _ if endpoint.last == Probe::Unready => "not ready".to_owned(),
                _ if endpoint.last == Probe::Silent => "no response".to_owned(),
                Some(claim) if self.claimants.contains(&claim.site) => {
                    format!("primary site {:08x}", claim.site)
                }
                Some(claim) => format!("site {:08x}", claim.site),
                None if endpoint.has_responded() => "another cluster".to_owned(),
                None => "no response".to_owned(),
            };
            groups.entry(label).or_default().push(name);
        }
        let groups: Vec<String> = groups
            .iter()
            .map(|(label, names)| format!("{label} at {}", names.join(",")))
            .collect();
        let sites = groups.join("; ");

        match access {
            Access::OneSite => format!(
                "this request is for one site, but the endpoints are not all members of one ({sites}); give only the \
                 endpoints of the site that you mean"
            ),
            _ if self.claimants.len() > 1 => {
                format!("split brain: several sites claim to be the primary ({sites}); run `kvorum doctor`")
            }
            _ => format!(
                "cannot reach the current primary, and a replaced one is never used ({sites}); run `kvorum status`"
            ),
        }
    }

    /// Whether the site at `index` has a lineage without `reign`.
    pub(super) fn lacks_reign(&self, index: usize, reign: u64) -> bool {
        let mut claims = self
            .claims()
            .filter(|claim| self.endpoints[index].belongs_to(claim))
            .peekable();
        claims.peek().is_some() && claims.all(|claim| !claim.reigns.contains(&reign))
    }

    pub(super) fn has_sites(&self) -> bool {
        self.claims().next().is_some()
    }

    /// Whether every endpoint is known to belong to the same site, so that there is nothing to choose.
    pub(super) fn is_one_site(&self) -> bool {
        let first = self.endpoints[0].site();
        first.is_some() && self.endpoints.iter().all(|endpoint| endpoint.site() == first)
    }

    /// Whether the endpoints lead to a site and to something else.
    pub(super) fn spans_sites(&self) -> bool {
        let Some(first) = self.claims().next() else {
            return false;
        };
        // One member has responded, so fewer endpoints than the site has members can be its silent ones.
        let has_too_many = self.strangers().count() as u64 >= first.members.max(1);
        has_too_many || self.has_other_cluster() || self.claims().any(|claim| claim.site != first.site)
    }

    /// Whether an endpoint that may belong to another site has yet to finish its first probe.
    pub(super) fn awaits_stranger(&self) -> bool {
        self.strangers().any(|endpoint| endpoint.last == Probe::Pending)
    }

    fn only_primary_responds(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| {
            let mut responding = self.endpoints.iter().filter(|endpoint| endpoint.has_responded());
            responding.all(|endpoint| endpoint.belongs_to(primary))
        })
    }

    fn has_other_cluster(&self) -> bool {
        self.endpoints
            .iter()
            .any(|endpoint| endpoint.last == Probe::NoClaim)
    }

    /// The endpoints that belong to no known site.
    fn strangers(&self) -> impl Iterator<Item = &Surveyed> {
        self.endpoints
            .iter()
            .filter(|endpoint| self.claim_for(endpoint).is_none())
    }

    /// The endpoint's own claim, or else that of a site which lists it.
    fn claim_for<'a>(&'a self, endpoint: &'a Surveyed) -> Option<&'a SiteClaim> {
        let listing = || self.claims().find(|claim| endpoint.belongs_to(claim));
        endpoint.claim.as_ref().or_else(listing)
    }

    fn claims(&self) -> impl Iterator<Item = &SiteClaim> {
        self.endpoints
            .iter()
            .filter_map(|endpoint| endpoint.claim.as_ref())
    }

    fn is_current(&self, claim: &SiteClaim) -> bool {
        !self.ended.contains(&claim.reign())
    }
}

#[cfg(test)]
mod tests {
    use super::Probe::{NoClaim, Pending, Silent, Unready};
    use super::*;

    /// A map whose endpoints are named by their indexes.
    fn map_of(count: usize) -> SiteMap {
        SiteMap::new(&(0..count).map(|index| index.to_string()).collect::<Vec<_>>())
    }

    fn claim(site: u32, is_primary: bool, reigns: &[u64]) -> SiteClaim {
        SiteClaim {
            site,
            is_primary,
            has_leader: true,
            applied: 100,
            members: 3,
            reigns: reigns.to_vec(),
            addresses: Vec::new(),
        }
    }

    fn primary(site: u32, reigns: &[u64]) -> Probe {
        Probe::Site(claim(site, true, reigns))
    }

    fn standby(site: u32, reigns: &[u64]) -> Probe {
        Probe::Site(claim(site, false, reigns))
    }

    /// Records a survey, and compares the endpoints that are usable for `access` afterwards.
    #[track_caller]
    fn check(map: &mut SiteMap, probes: &[Probe], access: Access, expected: &[usize]) {
        map.record(probes.to_vec());
        let usable = (0..probes.len()).filter(|index| map.usable(*index, access) != Usable::No);
        assert_eq!(usable.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn client_never_returns_to_a_replaced_primary() {
        let map = &mut map_of(2);
        check(map, &[primary(1, &[10]), standby(2, &[10])], Access::Read, &[0]);
        check(map, &[Silent, standby(2, &[10])], Access::Read, &[0, 1]);
        check(map, &[Silent, primary(2, &[10, 20])], Access::Write, &[1]);
        for access in [Access::Read, Access::Write] {
            check(map, &[primary(1, &[10]), Silent], access, &[1]);
            check(map, &[NoClaim, Silent], access, &[1]);
        }
        check(map, &[primary(1, &[10, 20, 11]), Silent], Access::Write, &[0]);
    }

    #[test]
    fn two_primaries_stop_writes_until_one_steps_down() {
        let map = &mut map_of(2);
        let unfenced = [primary(1, &[10]), primary(2, &[10, 20])];
        check(map, &unfenced, Access::Write, &[]);
        check(map, &unfenced, Access::Read, &[1]);
        check(
            map,
            &[standby(1, &[10]), primary(2, &[10, 20])],
            Access::Write,
            &[1],
        );

        check(
            map,
            &[primary(1, &[10, 11]), primary(2, &[10, 20])],
            Access::Write,
            &[],
        );
        check(map, &[primary(1, &[10, 11]), Silent], Access::Write, &[1]);
        check(
            map,
            &[primary(1, &[10, 11]), standby(2, &[10, 20])],
            Access::Write,
            &[0],
        );
        assert!(map.lacks_reign(0, 20) && !map.lacks_reign(0, 10));
    }

    #[test]
    fn member_that_missed_the_switchover_is_no_split_brain() {
        let map = &mut map_of(3);
        let lagging = Probe::Site(SiteClaim {
            applied: 99,
            ..claim(1, true, &[10])
        });
        check(
            map,
            &[lagging, standby(1, &[10]), primary(2, &[10, 20])],
            Access::Write,
            &[2],
        );
        let partitioned = Probe::Site(SiteClaim {
            has_leader: false,
            ..claim(1, true, &[10])
        });
        check(
            map,
            &[partitioned, Silent, primary(2, &[10, 20])],
            Access::Write,
            &[2],
        );
    }

    #[test]
    fn administration_needs_the_endpoints_of_one_site() {
        let administer = |probes: &[Probe], expected: &[usize]| {
            check(&mut map_of(probes.len()), probes, Access::OneSite, expected);
        };
        administer(&[NoClaim, Silent], &[0, 1]);
        administer(&[Silent, Silent, standby(2, &[10])], &[2]);
        administer(&[Silent, Silent, Silent, standby(2, &[10])], &[]);
        administer(&[primary(1, &[10]), standby(2, &[10])], &[]);
        administer(&[NoClaim, standby(2, &[10])], &[]);
        administer(&[Unready, standby(2, &[10])], &[1]);
        administer(&[Silent, Silent, Pending, primary(1, &[10])], &[3]);
        administer(&[NoClaim, primary(1, &[10])], &[]);
    }

    #[test]
    fn survey_waits_only_for_endpoints_that_may_belong_to_another_site() {
        let listing = |has_leader| {
            Probe::Site(SiteClaim {
                has_leader,
                addresses: vec![fingerprint("0"), fingerprint("1")],
                ..claim(1, true, &[10])
            })
        };
        let map = &mut map_of(3);
        assert!(map.is_complete(&[Pending, listing(true), standby(2, &[10])]));
        assert!(map.is_complete(&[Pending, listing(false), Silent]));
        assert!(!map.is_complete(&[Pending, listing(true), Pending]));
        assert!(!map.is_complete(&[Pending, listing(false), standby(2, &[10])]));

        check(map, &[Pending, listing(true), Pending], Access::Write, &[0, 1]);
        assert!(!map.is_promising(0) && map.is_promising(1));
    }

    #[test]
    fn slow_rival_stops_writes_until_its_probe_fails() {
        let map = &mut map_of(2);
        check(map, &[primary(1, &[10]), Pending], Access::Write, &[0]);
        check(map, &[Pending, primary(2, &[10, 20])], Access::Write, &[]);
        check(map, &[Pending, primary(2, &[10, 20])], Access::Read, &[1]);
        check(map, &[Silent, Pending], Access::Write, &[1]);
    }

    #[test]
    fn reads_go_to_a_restored_primary_as_writes_do() {
        for access in [Access::Read, Access::Write] {
            check(&mut map_of(2), &[standby(2, &[10]), NoClaim], access, &[1]);
        }
    }
}
