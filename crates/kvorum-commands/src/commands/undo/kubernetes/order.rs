//! The order in which objects come back while controllers run. It follows from four things that controllers do:
//!
//! - They fill a new namespace with a default ServiceAccount, and start pods with the claims and configuration that exist. So
//!   objects come back in [`Stage`]s.
//! - They replace an owner's missing dependents, and delete a dependent whose owner is missing. So an owner and its dependents form
//!   a [`Unit`], which one transaction writes.
//! - They can read opaque objects, whose owners the store cannot see. So those never come before any object that may own them.
//! - The garbage collector remembers the UIDs of deleted owners, and watches each resource separately. If it sees a pod before its
//!   ReplicaSet, even from the same transaction, it examines the ReplicaSet, recalls that the Deployment is gone, and deletes the
//!   ReplicaSet. So the dependents of a dependent wait for the next [`Wave`].

use std::collections::BTreeMap;

use super::keys::{CLAIMS, ENDPOINTS, NAMESPACES, SERVICES};
use super::plan::{Plan, PlannedObject, ROOT_CA};
use crate::inspect::words::count;

/// Chains of owners are followed this far, because they can form a cycle.
const DEPTH_MAX: usize = 8;

/// Objects for one transaction, owners first.
pub type Unit<'a> = Vec<&'a PlannedObject>;
/// Units in their order. Neighbours may share a transaction.
pub type Wave<'a> = Vec<Unit<'a>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Namespace,
    /// Kubernetes creates these objects as soon as it sees the namespace.
    Defaults,
    /// Kubernetes deletes the token Secret of a missing ServiceAccount.
    Accounts,
    Claims,
    Configuration,
    Workloads,
    /// An operator finds all other objects in place.
    CustomResources,
    /// Opaque objects of the kinds that often have an owner.
    MaybeOwned,
}

fn stage(item: &PlannedObject) -> Stage {
    match item.path.resource.as_str() {
        NAMESPACES => Stage::Namespace,
        _ if item.path.is("serviceaccounts", "default") || item.path.is("configmaps", ROOT_CA) => {
            Stage::Defaults
        }
        "secrets" | "configmaps" | "replicasets" | "controllerrevisions" | "endpointslices" | "jobs"
            if item.is_opaque() =>
        {
            Stage::MaybeOwned
        }
        "serviceaccounts" => Stage::Accounts,
        CLAIMS => Stage::Claims,
        "deployments" | "replicasets" | "statefulsets" | "daemonsets" | "cronjobs" | "jobs"
        | "controllers" | "pods" => Stage::Workloads,
        _ if item.path.definition().is_some() => Stage::CustomResources,
        _ => Stage::Configuration,
    }
}

/// Two objects that belong together, as positions in the list of objects.
struct Link {
    owner: usize,
    dependent: usize,
    /// Whether the dependent must wait for the wave after its owner's.
    waits: bool,
}

#[derive(Clone, Copy, Default)]
struct Place {
    wave: usize,
    /// The length of the chain of owners.
    depth: usize,
}

pub fn waves(plan: &Plan) -> Vec<Wave<'_>> {
    let items: Vec<&PlannedObject> = plan.to_restore().collect();
    let links = links(&items);
    let places = places(&items, &links);

    let mut neighbours = vec![Vec::new(); items.len()];
    for link in links
        .iter()
        .filter(|link| places[link.owner].wave == places[link.dependent].wave)
    {
        neighbours[link.owner].push(link.dependent);
        neighbours[link.dependent].push(link.owner);
    }

    let mut waves = BTreeMap::<usize, Wave>::new();
    for mut members in connected_components(&neighbours) {
        members.sort_by_key(|at| (places[*at].depth, stage(items[*at])));
        let unit = members.iter().map(|at| items[*at]).collect();
        waves.entry(places[members[0]].wave).or_default().push(unit);
    }
    for wave in waves.values_mut() {
        wave.sort_by_cached_key(|unit| {
            let stages = || unit.iter().map(|item| stage(item));
            stages()
                .min()
                .filter(|first| *first <= Stage::Defaults)
                .or(stages().max())
        });
    }
    waves.into_values().collect()
}

/// Warns if a controller could replace an object while that object waits for its wave.
pub fn warning(plan: &Plan) -> Option<String> {
    let late = waves(plan).into_iter().skip(1).flatten().flatten();
    let late: Vec<&PlannedObject> = late.filter(|item| !item.is_derived()).collect();
    let example = &late.first()?.path;
    Some(format!(
        "{}, such as {}/{}, must wait a few seconds for a chain of owners, and a controller may create a replacement meanwhile; \
         to prevent that, stop your operators and kube-controller-manager during the undo",
        count(late.len() as u64, "object"),
        example.resource_name(),
        example.name
    ))
}

fn links(items: &[&PlannedObject]) -> Vec<Link> {
    let mut by_uid = BTreeMap::<&str, Vec<usize>>::new();
    let mut opaque_by_name = BTreeMap::<&str, Vec<usize>>::new();
    let mut services = BTreeMap::new();
    for (at, item) in items.iter().enumerate() {
        match item.uid() {
            Some(uid) => by_uid.entry(uid).or_default().push(at),
            None => opaque_by_name.entry(&item.path.name).or_default().push(at),
        }
        if item.path.resource == SERVICES {
            services.insert(&item.path.name, at);
        }
    }
    let namespace = items.iter().position(|item| stage(item) == Stage::Namespace);

    let mut links = Vec::new();
    for (dependent, item) in items.iter().enumerate() {
        for reference in item.owners() {
            let owners = by_uid
                .get(reference.uid.as_str())
                .or(opaque_by_name.get(reference.name.as_str()));
            for &owner in owners.into_iter().flatten() {
                let waits = !items[owner].owners().is_empty();
                links.push(Link {
                    owner,
                    dependent,
                    waits,
                });
            }
        }
        let implied_owner = match item.path.resource.as_str() {
            ENDPOINTS => services.get(&item.path.name).copied(),
            _ => namespace.filter(|_| stage(item) == Stage::Defaults),
        };
        links.extend(implied_owner.map(|owner| Link {
            owner,
            dependent,
            waits: false,
        }));
    }
    // Nothing may delay the namespace, whatever its references say.
    links.retain(|link| Some(link.dependent) != namespace);
    links
}

fn places(items: &[&PlannedObject], links: &[Link]) -> Vec<Place> {
    let mut places = vec![Place::default(); items.len()];
    follow_owners(&mut places, links);

    let possible_owners = items.iter().zip(&places).filter(|(item, _)| !item.is_derived());
    let last_wave = possible_owners.map(|(_, place)| place.wave).max().unwrap_or(0);
    for (item, place) in items.iter().zip(&mut places) {
        if stage(item) == Stage::MaybeOwned {
            place.wave = last_wave;
        }
    }
    follow_owners(&mut places, links);
    places
}

/// Moves each dependent behind its owners.
fn follow_owners(places: &mut [Place], links: &[Link]) {
    for _ in 0..DEPTH_MAX {
        for link in links {
            let owner = places[link.owner];
            let place = &mut places[link.dependent];
            place.wave = place
                .wave
                .max(owner.wave + usize::from(link.waits))
                .min(DEPTH_MAX);
            place.depth = place.depth.max(owner.depth + 1).min(DEPTH_MAX);
        }
    }
}

fn connected_components(neighbours: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let mut is_visited = vec![false; neighbours.len()];
    let mut components = Vec::new();
    for start in 0..neighbours.len() {
        let mut component = Vec::new();
        let mut waiting = vec![start];
        while let Some(at) = waiting.pop() {
            if !std::mem::replace(&mut is_visited[at], true) {
                component.push(at);
                waiting.extend(&neighbours[at]);
            }
        }
        if !component.is_empty() {
            components.push(component);
        }
    }
    components
}
