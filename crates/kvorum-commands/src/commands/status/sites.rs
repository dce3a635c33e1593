//! Groups the responses of members by cluster, and recognizes the clusters that are sites of one store.

use std::collections::BTreeMap;

use kvorum_api::member::site::site_name;
use kvorum_client::Client;
use kvorum_client::proto::v1::{SiteRole, SiteStatus};

use super::Answer;

/// A site of which at least one member has responded.
pub(crate) struct ListedSite {
    /// The position of the answer whose member has reported `state`.
    pub(crate) position: usize,
    /// The endpoints that have responded.
    pub(crate) endpoints: Vec<String>,
    pub(crate) state: SiteStatus,
}

impl ListedSite {
    pub(crate) fn name(&self) -> String {
        site_name(self.state.id, &self.endpoints)
    }

    fn knows(&self, site: &ListedSite) -> bool {
        self.state.others.iter().any(|other| other.id == site.state.id)
    }
}

/// The positions of the answers of each cluster, in the order of the endpoints. A member without a cluster is left out.
pub(crate) fn clusters(answers: &[Answer]) -> Vec<Vec<usize>> {
    let mut by_uuid = BTreeMap::<&[u8], Vec<usize>>::new();
    for (position, answer) in answers.iter().enumerate() {
        if let Ok(status) = &answer.status
            && status.cluster_uuid.iter().any(|byte| *byte != 0)
        {
            by_uuid.entry(&status.cluster_uuid).or_default().push(position);
        }
    }
    let mut clusters: Vec<_> = by_uuid.into_values().collect();
    clusters.sort();
    clusters
}

/// Requests the state of each site from its member that has applied most.
pub(crate) async fn ask(answers: &[Answer], clients: &[Client]) -> Vec<ListedSite> {
    let applied = |position: &usize| {
        answers[*position]
            .status
            .as_ref()
            .map_or(0, |status| status.applied_index)
    };
    let mut sites = Vec::new();
    for cluster in clusters(answers) {
        if let Some(position) = cluster.iter().copied().rev().max_by_key(applied)
            && let Ok(state) = clients[position].site_status().await
            && state.role() != SiteRole::None
        {
            let endpoints = cluster.iter().map(|at| answers[*at].endpoint.clone()).collect();
            sites.push(ListedSite {
                position,
                endpoints,
                state,
            });
        }
    }
    sites
}

/// Names the endpoints by cluster, if they belong to several clusters that are not sites of one store.
pub(crate) fn unrelated_clusters(answers: &[Answer], sites: &[ListedSite]) -> Option<String> {
    let clusters = clusters(answers);
    let links_all = |hub: &ListedSite| {
        sites
            .iter()
            .all(|site| site.state.writer == hub.state.writer || hub.knows(site) || site.knows(hub))
    };
    if clusters.len() <= 1 || (sites.len() == clusters.len() && sites.iter().any(links_all)) {
        return None;
    }

    let lists = clusters.iter().map(|cluster| {
        let endpoints: Vec<&str> = cluster.iter().map(|at| answers[*at].endpoint.as_str()).collect();
        endpoints.join(", ")
    });
    Some(format!(
        "one cluster has {}",
        lists.collect::<Vec<_>>().join("; another has ")
    ))
}

/// Names the sites that claim to be the primary, if there are several.
pub(crate) fn several_primaries(sites: &[ListedSite]) -> Option<String> {
    let primaries = sites.iter().filter(|site| site.state.role() == SiteRole::Writer);
    let names: Vec<String> = primaries.map(ListedSite::name).collect();
    (names.len() > 1).then(|| names.join(" and "))
}
