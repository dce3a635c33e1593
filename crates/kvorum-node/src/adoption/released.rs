//! Names of earlier releases.

use kvorum_raft::Configuration;

use super::{Evidence, Standing, Step, decide};

/// [`decide`] for members that have one configuration, and do not compare their keys.
#[deprecated = "use `decide`"]
pub fn next(own: &Standing, configuration: &Configuration, peers: &[Standing], meets_etcd: bool) -> Step {
    let evidence = |standing: &Standing| Evidence::new(*standing, configuration);
    let peers: Vec<Evidence> = peers.iter().map(evidence).collect();
    decide(&evidence(own), &peers, meets_etcd)
}
