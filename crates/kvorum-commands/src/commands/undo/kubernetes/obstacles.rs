//! Compares a plan with the present keys: which objects cannot come back, and what the others will lack.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvorum_client::proto::mvcc::KeyValue;

use super::keys::{CLAIMS, ENDPOINTS, NAMESPACES, Namespace, SERVICES};
use super::object::{self, Metadata, OwnerReference, addresses, elements, fields};
use super::plan::{Plan, PlannedObject, Verdict};
use super::writer::is_unannounced;

/// The existing keys among [`keys_to_read`], and the Services of all namespaces.
pub type PresentKeys = BTreeMap<Bytes, KeyValue>;

pub fn keys_to_read(plan: &Plan) -> BTreeSet<Bytes> {
    let mut keys = BTreeSet::new();
    for item in plan.to_restore() {
        keys.insert(item.key.clone());
        keys.extend(
            item.path
                .definition()
                .map(|name| plan.namespace.definition_key(&name)),
        );
        keys.extend(volume_of(item).map(|name| plan.namespace.volume_key(&name)));
    }
    for at in owned_from_outside(plan) {
        let owners = plan.items[at].owners().iter();
        keys.extend(owners.flat_map(|owner| plan.namespace.owner_keys(owner)));
    }
    keys
}

/// The positions of the objects to restore that have owners, but none in the plan. A tenant may own a namespace, for example.
fn owned_from_outside(plan: &Plan) -> Vec<usize> {
    let uids: BTreeSet<&str> = plan.items.iter().filter_map(PlannedObject::uid).collect();
    let opaque: BTreeSet<&Bytes> = plan
        .items
        .iter()
        .filter(|item| item.is_opaque())
        .map(|item| &item.key)
        .collect();
    let is_outside = |owner: &OwnerReference| {
        !uids.contains(owner.uid.as_str())
            && !plan
                .namespace
                .owner_keys(owner)
                .iter()
                .any(|key| opaque.contains(key))
    };
    let is_selected = |item: &PlannedObject| {
        item.verdict == Verdict::Restore && !item.owners().is_empty() && item.owners().iter().all(is_outside)
    };
    (0..plan.items.len())
        .filter(|at| is_selected(&plan.items[*at]))
        .collect()
}

/// Changes the verdicts of the objects that cannot be restored, and adds the warnings that the plan does not have yet.
pub fn check(plan: &mut Plan, present: &PresentKeys, force: bool) {
    let mut checker = Checker::new(&plan.namespace, present);
    for item in plan
        .items
        .iter_mut()
        .filter(|item| item.verdict == Verdict::Restore)
    {
        item.verdict = checker.verdict(item);
    }
    if !force {
        for at in owned_from_outside(plan) {
            plan.items[at].verdict = checker.outside_owners(&plan.items[at]);
        }
    }
    let mut warnings = checker.warnings;
    warnings.retain(|warning| !plan.warnings.contains(warning));
    plan.warnings.extend(warnings);
    leave_out_orphans(&mut plan.items);
}

/// After the transactions with these revisions, changes the verdicts of the objects that are not in place.
pub fn verify(plan: &mut Plan, present: &PresentKeys, revisions: &[i64]) {
    for item in plan
        .items
        .iter_mut()
        .filter(|item| item.verdict == Verdict::Restore)
    {
        item.verdict = match present
            .get(&item.key)
            .filter(|now| !object::is_marked(&now.value))
        {
            Some(now) if is_same_object(item, now) => Verdict::Restore,
            Some(now) if item.is_opaque() && now.version > 1 && revisions.contains(&now.create_revision) => {
                Verdict::Restore
            }
            _ if item.is_derived() => Verdict::LeftToController,
            Some(_) => Verdict::NameTaken,
            None => Verdict::DeletedAgain,
        };
    }
}

fn is_same_object(item: &PlannedObject, now: &KeyValue) -> bool {
    now.value == item.state.value
        || item.restored_at == Some(now.create_revision)
        || Metadata::of(&now.value).is_some_and(|now| item.uid() == Some(now.uid.as_str()))
}

fn is_uninstalled_since(item: &PlannedObject, now: &KeyValue) -> bool {
    !item.state.is_uninstalled() && Metadata::of(&now.value).is_some_and(|now| now.is_uninstalled())
}

/// The garbage collector would delete an object whose owners are all missing. Endpoints belong to the Service of their name.
fn leave_out_orphans(items: &mut [PlannedObject]) {
    let lacks_namespace = items
        .iter()
        .any(|item| item.path.resource == NAMESPACES && item.verdict == Verdict::OwnerGone);
    loop {
        let is_missing =
            |item: &&PlannedObject| !matches!(item.verdict, Verdict::Restore | Verdict::AlreadyBack);
        let uids: BTreeSet<&str> = items
            .iter()
            .filter(is_missing)
            .filter_map(PlannedObject::uid)
            .collect();
        let services = items
            .iter()
            .filter(is_missing)
            .filter(|item| item.path.resource == SERVICES);
        let services: BTreeSet<&str> = services.map(|item| item.path.name.as_str()).collect();
        let is_orphan = |item: &PlannedObject| match item.owners() {
            _ if lacks_namespace => true,
            [] => item.path.resource == ENDPOINTS && services.contains(item.path.name.as_str()),
            owners => owners.iter().all(|owner| uids.contains(owner.uid.as_str())),
        };

        let orphans: Vec<usize> = (0..items.len())
            .filter(|at| items[*at].verdict == Verdict::Restore && is_orphan(&items[*at]))
            .collect();
        if orphans.is_empty() {
            return;
        }
        for at in orphans {
            items[at].verdict = Verdict::OwnerMissing;
        }
    }
}

/// The name of the volume that a claim was bound to.
fn volume_of(item: &PlannedObject) -> Option<String> {
    if item.path.resource != CLAIMS {
        return None;
    }
    fields(&item.state.value)?["spec"]["volumeName"]
        .as_str()
        .map(str::to_owned)
}

struct Checker<'a> {
    namespace: &'a Namespace,
    present: &'a PresentKeys,
    /// The Service that has each address, as `NAMESPACE/NAME`.
    holders: BTreeMap<String, String>,
    /// Whether a definition has a version. Definitions are large, so they are not decoded for each object.
    defined: BTreeMap<(String, String), bool>,
    warnings: BTreeSet<String>,
}

impl<'a> Checker<'a> {
    fn new(namespace: &'a Namespace, present: &'a PresentKeys) -> Self {
        let services = namespace.all_services();
        let mut holders = BTreeMap::new();
        for record in present.values() {
            if let Some(name) = record.key.strip_prefix(&services[..]) {
                for address in addresses(&record.value) {
                    holders.insert(address, String::from_utf8_lossy(name).into_owned());
                }
            }
        }
        Checker {
            namespace,
            present,
            holders,
            defined: BTreeMap::new(),
            warnings: BTreeSet::new(),
        }
    }

    fn verdict(&mut self, item: &PlannedObject) -> Verdict {
        match self.present.get(&item.key) {
            Some(now) if object::is_marked(&now.value) => return Verdict::Terminating,
            Some(now) if is_uninstalled_since(item, now) => return Verdict::Uninstalled,
            Some(now) if is_unannounced(item, now) => return Verdict::Restore,
            Some(now) if is_same_object(item, now) => return Verdict::AlreadyBack,
            Some(_) if item.is_derived() => return Verdict::LeftToController,
            Some(_) if item.path.resource == NAMESPACES || item.path.is("serviceaccounts", "default") => {
                self.warnings.insert(format!(
                    "{}/{} was created anew, and may lack its old labels and settings",
                    item.path.resource, item.path.name
                ));
                return Verdict::CreatedAnew;
            }
            Some(_) => return Verdict::NameTaken,
            None => {}
        }
        if let Some(definition) = item.path.definition() {
            return self.custom_resource(item, definition);
        }

        let warning = match item.path.resource.as_str() {
            SERVICES if item.is_opaque() => {
                Some("Services are encrypted; check that no two have the same address".to_owned())
            }
            CLAIMS if item.is_opaque() => {
                Some("volume claims are encrypted; check that their volumes exist".to_owned())
            }
            SERVICES => return self.service(item),
            CLAIMS => self.volume_warning(item),
            _ => None,
        };
        self.warnings.extend(warning);
        Verdict::Restore
    }

    /// The garbage collector would delete the object again unless one of its owners exists.
    fn outside_owners(&mut self, item: &PlannedObject) -> Verdict {
        for owner in item.owners() {
            let keys = self.namespace.owner_keys(owner);
            let mut found = keys.iter().filter_map(|key| self.present.get(key));
            if found.any(|now| {
                Metadata::of(&now.value).is_none_or(|now| now.uid == owner.uid && !now.is_marked())
            }) {
                return Verdict::Restore;
            }
        }
        for OwnerReference { kind, name, uid, .. } in item.owners() {
            self.warnings.insert(format!(
                "the owner {kind} {name} with the UID {uid} is gone or being deleted"
            ));
        }
        Verdict::OwnerGone
    }

    /// Without a definition, nobody could see or delete the object. In a version that the definition lacks, it would break lists.
    fn custom_resource(&mut self, item: &PlannedObject, name: String) -> Verdict {
        let Some(definition) = self.present.get(&self.namespace.definition_key(&name)) else {
            self.warnings
                .insert(format!("the CustomResourceDefinition {name} is gone"));
            return Verdict::DefinitionMissing;
        };

        let object = fields(&item.state.value).unwrap_or_default();
        let version = object["apiVersion"]
            .as_str()
            .and_then(|text| text.rsplit('/').next())
            .unwrap_or_default();
        let is_defined = self
            .defined
            .entry((name.clone(), version.to_owned()))
            .or_insert_with(|| {
                let Some(definition) = fields(&definition.value) else {
                    return true;
                };
                let versions = elements(&definition["spec"]["versions"]);
                let problem = if definition["metadata"]["deletionTimestamp"].is_string() {
                    "is being deleted".to_owned()
                } else if !item.is_opaque()
                    && !versions.is_empty()
                    && versions.iter().all(|each| each["name"] != version)
                {
                    format!("no longer has the version {version}")
                } else {
                    return true;
                };
                self.warnings
                    .insert(format!("the CustomResourceDefinition {name} {problem}"));
                false
            });
        if *is_defined {
            Verdict::Restore
        } else {
            Verdict::DefinitionMissing
        }
    }

    /// A second Service with the same address would take traffic away from the first.
    fn service(&mut self, item: &PlannedObject) -> Verdict {
        let name = &item.path.name;
        let wanted = addresses(&item.state.value);
        if let Some((address, holder)) = wanted
            .iter()
            .find_map(|address| self.holders.get_key_value(address))
        {
            self.warnings.insert(format!(
                "the {address} of Service {name} now belongs to Service {holder}"
            ));
            return Verdict::AddressTaken;
        }

        let holder = format!("{}/{name}", self.namespace.name);
        self.holders
            .extend(wanted.into_iter().map(|address| (address, holder.clone())));
        if fields(&item.state.value).is_some_and(|service| service["spec"]["type"] == "LoadBalancer") {
            self.warnings.insert(format!(
                "Service {name} gets a new load balancer, whose external address may differ"
            ));
        }
        Verdict::Restore
    }

    /// A retained volume keeps the UID of its claim, so Kubernetes binds the two again without a write to the volume. A claim
    /// without its volume is restored all the same, because a StatefulSet would otherwise start with an empty one.
    fn volume_warning(&self, claim: &PlannedObject) -> Option<String> {
        let name = volume_of(claim)?;
        let subject = format!("volume {name} of claim {}", claim.path.name);
        let Some(volume) = self.present.get(&self.namespace.volume_key(&name)) else {
            return Some(format!(
                "{subject} was reclaimed, and the store cannot bring back its data; the claim will be Lost until you provide \
                 that volume, or delete the claim"
            ));
        };
        let Some(volume) = fields(&volume.value) else {
            return Some(format!(
                "{subject} is encrypted in the store; check that the claim is bound again"
            ));
        };

        let holder = &volume["spec"]["claimRef"];
        let is_retained = volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain";
        if holder.is_object() && holder["uid"].as_str() != claim.uid() {
            Some(format!(
                "{subject} now refers to another claim, {}/{}; the restored claim will be Lost",
                holder["namespace"].as_str().unwrap_or_default(),
                holder["name"].as_str().unwrap_or_default()
            ))
        } else if volume["metadata"]["deletionTimestamp"].is_string() || !is_retained {
            Some(format!(
                "{subject} is being reclaimed, and its data may be gone; check it before you use it"
            ))
        } else {
            None
        }
    }
}
