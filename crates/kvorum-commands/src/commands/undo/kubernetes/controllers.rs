//! The harm from controllers that no [`order`](super::order) of the writes prevents.

use std::collections::BTreeSet;

use kvorum_cli::escape;
use kvorum_cli::failure::Failure;

use super::keys::CLAIMS;
use super::plan::{Plan, PlannedObject, Verdict};

/// Fails if a controller could find a claim missing. It would create a new one, and start the application on an empty volume.
pub fn check_claims(plan: &Plan, is_manager_stopped: bool) -> Result<(), Failure> {
    let owners: BTreeSet<&str> = plan
        .to_restore()
        .flat_map(PlannedObject::owners)
        .map(|owner| owner.uid.as_str())
        .collect();
    let returning: BTreeSet<&str> = plan.to_restore().filter_map(PlannedObject::uid).collect();
    let sets: Vec<&PlannedObject> = plan
        .to_restore()
        .filter(|item| item.path.resource == "statefulsets")
        .collect();
    let is_endangered = |claim: &&PlannedObject| match claim.verdict {
        // Only a claim without owners and dependents is sure to precede all workloads, and safe from the garbage collector.
        Verdict::Restore => !claim.owners().is_empty() || claim.uid().is_none_or(|uid| owners.contains(uid)),
        Verdict::AlreadyBack | Verdict::NameTaken => false,
        // Whatever keeps the claim out of the plan, its StatefulSet or its owner would return without it.
        _ => {
            sets.iter().any(|set| is_claim_of(claim, set))
                || claim
                    .owners()
                    .iter()
                    .any(|owner| returning.contains(owner.uid.as_str()))
        }
    };

    let claims = plan.items.iter().filter(|item| item.path.resource == CLAIMS);
    for claim in claims.filter(is_endangered) {
        let advice = match claim.verdict {
            // The deletion ends only while the manager runs.
            Verdict::Terminating => "run the undo again when the deletion of the claim has finished",
            _ if is_manager_stopped => continue,
            Verdict::Restore => {
                "stop your operators, and kube-controller-manager on all nodes, and add --controller-manager-stopped"
            }
            _ => {
                "stop your operators, and kube-controller-manager on all nodes, and add --controller-manager-stopped; this plan \
                 leaves the claim out, so restore it with --exact before you start them again"
            }
        };
        let name = escape::line(claim.path.name.as_bytes());
        let danger =
            format!("a controller could replace the volume claim {name} with an empty one before it is back");
        return Err(Failure::error(danger).advise(advice));
    }
    Ok(())
}

/// A StatefulSet names its claims `TEMPLATE-SET-ORDINAL`.
fn is_claim_of(claim: &PlannedObject, set: &PlannedObject) -> bool {
    claim.path.name.rsplit_once('-').is_some_and(|(stem, ordinal)| {
        ordinal.parse::<u32>().is_ok() && stem.ends_with(&format!("-{}", set.path.name))
    })
}

/// What the user must do after the writes. The garbage collector caches the UIDs of deleted owners, and never checks them again.
pub fn next_step(plan: &Plan, is_manager_stopped: bool) -> Option<&'static str> {
    if is_manager_stopped {
        return Some(
            "Start kube-controller-manager and your operators again when all volume claims are back.",
        );
    }
    let may_have_owner = |item: &PlannedObject| item.is_opaque() || !item.owners().is_empty();
    let mut of_accident = plan
        .items
        .iter()
        .filter(|item| item.verdict != Verdict::OutlivedByOwner);
    of_accident.any(may_have_owner).then_some(
        "Restart kube-controller-manager now. Its garbage collector still takes the restored owners for deleted, and may delete \
         their dependents later.",
    )
}
