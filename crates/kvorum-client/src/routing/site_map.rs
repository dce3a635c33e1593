//! The sites behind a client's endpoints, and which endpoints a call may use. This module does no IO.
//!
//! 1. A site whose reign has a successor in any lineage that the client has seen gets no reads or writes.
//! 2. The client leaves its primary only on evidence that the reign has ended. Silence is no evidence.
//! 3. No site gets writes while two sites claim to be the primary.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_proto::site_claim::{Expectation, SiteClaim};

use super::Access;

/// The response of one endpoint to a survey.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    Site(SiteClaim),
    /// An ordinary cluster, etcd, or a site below feature level 8.
    NoClaim,
    Silent,
}

/// Whether a call may use an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usable {
    Yes,
    If(Expectation),
    No,
}

#[derive(Clone, Debug, Default)]
struct Surveyed {
    /// The claim in the endpoint's last response, which may be older than the last survey.
    claim: Option<SiteClaim>,
    has_responded: bool,
}

impl Surveyed {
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
}

impl SiteMap {
    pub(super) fn new(endpoints: usize) -> Self {
        SiteMap {
            endpoints: vec![Surveyed::default(); endpoints],
            ended: BTreeSet::new(),
            primary: None,
            claimants: Vec::new(),
        }
    }

    /// Records a survey, with one probe for each endpoint. Returns whether the client has a new primary.
    pub(super) fn record(&mut self, probes: Vec<Probe>) -> bool {
        // Of each site, the member that has applied most counts.
        let mut sites = BTreeMap::<u32, SiteClaim>::new();
        for (endpoint, probe) in self.endpoints.iter_mut().zip(probes) {
            endpoint.has_responded = !matches!(probe, Probe::Silent);
            match probe {
                Probe::Site(claim) => {
                    self.ended.extend(claim.reigns.iter().rev().skip(1));
                    let rank = |claim: &SiteClaim| (claim.applied, claim.has_leader);
                    if sites
                        .get(&claim.site)
                        .is_none_or(|best| rank(best) < rank(&claim))
                    {
                        sites.insert(claim.site, claim.clone());
                    }
                    endpoint.claim = Some(claim);
                }
                Probe::NoClaim => endpoint.claim = None,
                Probe::Silent => {}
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
            return Usable::If(match access {
                Access::OneSite => Expectation::NoSite,
                _ => Expectation::Standby(self.endpoints.len() as u64),
            });
        }

        let endpoint = &self.endpoints[index];
        let claim = endpoint.claim.as_ref();
        let is_standby = claim.is_some_and(|claim| !claim.is_primary && self.is_current(claim));
        match (access, &self.primary) {
            (Access::OneSite, _) if claim.is_some() && !self.spans_sites() => Usable::Yes,
            (Access::OneSite, _) => Usable::No,
            (Access::Write, _) if self.claimants.len() > 1 => Usable::No,
            (_, Some(primary)) if claim.is_some_and(|claim| claim.site == primary.site) => {
                Usable::If(Expectation::Primary(primary.reign()))
            }
            (Access::Read, Some(_)) if is_standby && self.claimants.is_empty() => {
                Usable::If(Expectation::NoPrimary)
            }
            // A standby explains why it refuses a write. A server without a claim may be a primary of version 0.4.0.
            (_, None) if is_standby || (claim.is_none() && endpoint.has_responded) => {
                Usable::If(Expectation::NoPrimary)
            }
            _ => Usable::No,
        }
    }

    /// Explains why no endpoint is usable. `names` are those of the endpoints.
    pub(super) fn obstacle(&self, access: Access, names: &[String]) -> String {
        let mut groups = BTreeMap::<String, Vec<&str>>::new();
        for (endpoint, name) in self.endpoints.iter().zip(names) {
            let label = match &endpoint.claim {
                _ if !endpoint.has_responded => "no response".to_owned(),
                Some(claim) if self.claimants.contains(&claim.site) => {
                    format!("primary site {:08x}", claim.site)
                }
                Some(claim) => format!("site {:08x}", claim.site),
                None => "another cluster".to_owned(),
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
            .filter(|claim| Some(claim.site) == self.endpoints[index].site())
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
        let unidentified = || self.endpoints.iter().filter(|endpoint| endpoint.claim.is_none());
        // One member has responded, so fewer endpoints than the site has members can be its silent ones.
        let has_too_many = unidentified().count() as u64 >= first.members.max(1);
        has_too_many
            || unidentified().any(|endpoint| endpoint.has_responded)
            || self.claims().any(|claim| claim.site != first.site)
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
    use super::Probe::{NoClaim, Silent};
    use super::*;

    fn claim(site: u32, is_primary: bool, reigns: &[u64]) -> SiteClaim {
        SiteClaim {
            site,
            is_primary,
            has_leader: true,
            applied: 100,
            members: 3,
            reigns: reigns.to_vec(),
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
        let map = &mut SiteMap::new(2);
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
        let map = &mut SiteMap::new(2);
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
        let map = &mut SiteMap::new(3);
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
            check(&mut SiteMap::new(probes.len()), probes, Access::OneSite, expected);
        };
        administer(&[NoClaim, Silent], &[0, 1]);
        administer(&[Silent, Silent, standby(2, &[10])], &[2]);
        administer(&[Silent, Silent, Silent, standby(2, &[10])], &[]);
        administer(&[primary(1, &[10]), standby(2, &[10])], &[]);
        administer(&[NoClaim, standby(2, &[10])], &[]);
    }
}
