//! The deleted objects of a namespace, and what the undo does with each.

use bytes::Bytes;

use super::keys::{ENDPOINTS, Namespace, ObjectPath};
use super::lives::ObjectState;
use super::object::OwnerReference;

/// Kubernetes creates this ConfigMap in every new namespace.
pub const ROOT_CA: &str = "kube-root-ca.crt";

pub struct Plan {
    pub namespace: Namespace,
    /// With these values of `--since` and `--until`, a later command selects the same objects.
    pub since: i64,
    pub until: i64,
    pub title: String,
    /// In key order.
    pub items: Vec<PlannedObject>,
    pub warnings: Vec<String>,
}

impl Plan {
    pub fn count(&self, selects: impl Fn(Verdict) -> bool) -> u64 {
        self.items.iter().filter(|item| selects(item.verdict)).count() as u64
    }

    pub fn to_restore(&self) -> impl Iterator<Item = &PlannedObject> {
        self.items.iter().filter(|item| item.verdict == Verdict::Restore)
    }
}

pub struct PlannedObject {
    pub key: Bytes,
    pub path: ObjectPath,
    /// The state before the deletion began.
    pub state: ObjectState,
    /// The revision at which an earlier undo last restored that state.
    pub restored_at: Option<i64>,
    pub verdict: Verdict,
}

impl PlannedObject {
    pub fn is_opaque(&self) -> bool {
        self.state.metadata.is_none()
    }

    pub fn uid(&self) -> Option<&str> {
        self.state.metadata.as_ref().map(|metadata| metadata.uid.as_str())
    }

    pub fn owners(&self) -> &[OwnerReference] {
        self.state
            .metadata
            .as_ref()
            .map_or(&[], |metadata| metadata.owner_references.as_slice())
    }

    /// Whether a controller of Kubernetes creates an equivalent object if this one is missing.
    pub fn is_derived(&self) -> bool {
        match self.path.resource.as_str() {
            "pods" | "replicasets" | "controllerrevisions" | "endpointslices" => {
                self.is_opaque() || self.owners().iter().any(|owner| owner.controller)
            }
            ENDPOINTS | "leases" => true,
            _ => self.path.is("configmaps", ROOT_CA),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Restore,
    AlreadyBack,
    /// The namespace or its default ServiceAccount, which the user cannot delete to make way for the old one.
    CreatedAnew,
    LeftToController,
    DeletedEarlier,
    OutlivedByOwner,
    OwnerMissing,
    NameTaken,
    Terminating,
    /// Helm's record of a release, which an uninstallation has changed but not deleted.
    Uninstalled,
    DeletedAgain,
    OwnerGone,
    DefinitionMissing,
    AddressTaken,
}

impl Verdict {
    /// Its name in JSON and in the lines of `--all`.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// The words that follow a number of objects.
    pub fn reason(self) -> &'static str {
        self.words().1
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Verdict::Restore => ("restore", "deleted since then"),
            Verdict::AlreadyBack => ("already_back", "restored earlier"),
            Verdict::CreatedAnew => ("created_anew", "created anew"),
            Verdict::LeftToController => ("left_to_controller", "that controllers create again"),
            Verdict::DeletedEarlier => ("deleted_earlier", "deleted before the namespace"),
            Verdict::OutlivedByOwner => ("outlived_by_owner", "deleted while the owner still existed"),
            Verdict::OwnerMissing => ("owner_missing", "whose owner is not restored"),
            Verdict::NameTaken => ("name_taken", "whose name a new object has taken"),
            Verdict::Terminating => ("terminating", "still being deleted"),
            Verdict::Uninstalled => ("uninstalled", "in which Helm has recorded the uninstallation"),
            Verdict::DeletedAgain => ("deleted_again", "restored and then deleted again"),
            Verdict::OwnerGone => ("owner_gone", "whose owner is gone"),
            Verdict::DefinitionMissing => ("definition_missing", "whose definition is gone"),
            Verdict::AddressTaken => ("address_taken", "whose address is taken"),
        }
    }

    /// What the user can do. Exactly the verdicts with a remedy make the command fail.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Verdict::NameTaken => Some("keep each new object, or delete it and run the undo again"),
            Verdict::Terminating => Some("run the undo again when the deletions have finished"),
            Verdict::Uninstalled => {
                Some("delete Helm's record of the uninstallation with kubectl, and run the undo again")
            }
            Verdict::DeletedAgain => Some("--force restores objects that were deleted again"),
            Verdict::OwnerGone => Some(
                "first restore the owner with --exact or an earlier --since, or add --force if it does exist",
            ),
            Verdict::DefinitionMissing => Some("install the missing definitions, and run the undo again"),
            Verdict::AddressTaken => {
                Some("create the Service again, or free its address and run the undo again")
            }
            _ => None,
        }
    }
}
