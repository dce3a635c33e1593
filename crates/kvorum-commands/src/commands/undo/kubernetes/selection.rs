//! Tells the objects that an accident deleted from those that were deleted in the ordinary course.
//!
//! If the namespace was deleted, the accident began when the Namespace object was marked. Every object gets the value that it had
//! just before that revision, which needs no look into opaque values. If the namespace stayed, each object has a deletion of its own,
//! and a dependent belongs to the accident only if the deletion of its owner began first. The accident then began with the first of
//! these deletions.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_cli::escape;
use kvorum_cli::failure::{Code, Failure};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::proto::v1::MomentResponse;

use super::keys::{CLAIMS, Namespace};
use super::lives::{Life, Lives, ObjectState};
use super::object::Metadata;
use super::plan::{Plan, PlannedObject, Verdict};
use crate::inspect::words::{self, count};

/// `now` is the present record of the Namespace object.
pub fn select(
    namespace: Namespace,
    lives: &Lives,
    now: Option<&KeyValue>,
    force: bool,
) -> Result<Plan, Failure> {
    let name = &namespace.name;
    if let Some(now) = now.filter(|now| Metadata::of(&now.value).is_none())
        && now.mod_revision > lives.since.max(now.create_revision)
        && !force
    {
        let failure = Failure::error(format!(
            "namespace {name} may be still terminating: it has changed, and its value is encrypted"
        ));
        return Err(failure.advise(format!(
            "wait until it is gone, or add --force if `kubectl get namespace {name}` shows it as active; if it is stuck, \
             keep the history for --from with `kvorum snapshot save {name}.snapshot`"
        )));
    }

    let mut plan = match (find_deletion(&namespace, lives)?, now) {
        (Some((began, life)), _) => of_deleted_namespace(namespace, lives, began, life),
        (None, Some(now)) => of_living_namespace(namespace, lives, now),
        (None, None) => {
            let missing = format!(
                "key `{}` does not exist, and was not deleted after revision {} up to revision {}",
                escape::key(&namespace.key()),
                lives.since,
                lives.until
            );
            return Err(Failure::new(Code::NotFound, missing).advise(
                "check the name and the prefix, which is usually /registry/, or give an earlier --since",
            ));
        }
    };

    for item in plan
        .items
        .iter_mut()
        .filter(|item| item.verdict == Verdict::Restore)
    {
        let is_restored = |life: &&Life| {
            life.states[0].revision > item.state.revision && life.states[0].value == item.state.value
        };
        let restored = lives.of(&item.key).iter().rfind(is_restored);
        item.restored_at = restored.map(|life| life.states[0].revision);
        let deleted_again = restored.and_then(|life| life.end);

        if item.path.resource == "pods" && item.is_derived() {
            // Its containers are gone, and its address may belong to another pod. It would also endanger its owner: see `order`.
            item.verdict = Verdict::LeftToController;
        } else if !force
            && deleted_again
                .zip(now)
                .is_some_and(|(end, now)| end > now.create_revision)
        {
            item.verdict = if item.is_derived() {
                Verdict::LeftToController
            } else {
                Verdict::DeletedAgain
            };
        }
    }
    if plan
        .items
        .iter()
        .any(|item| item.path.resource == "pods" && item.is_opaque())
    {
        let warning = "encrypted or compressed pods are left out; create those again that have no controller";
        plan.warnings.push(warning.to_owned());
    }
    Ok(plan)
}

/// The life of the Namespace object that the accident ended, and the revision at which its deletion began.
fn find_deletion<'a>(namespace: &Namespace, lives: &'a Lives) -> Result<Option<(i64, &'a Life)>, Failure> {
    let name = &namespace.name;
    let all = lives.of(&namespace.key());
    let deletions: Vec<(i64, &Life)> = all
        .iter()
        .filter_map(|life| Some((life.deletion()?, life)))
        .filter(|(began, life)| *began <= lives.until && life.intact_before(*began).is_some())
        .collect();

    match deletions[..] {
        [] => match all
            .first()
            .and_then(|life| life.states[0].metadata.as_ref()?.deletion_timestamp.as_ref())
        {
            None => Ok(None),
            Some(time) => Err(Failure::error(format!(
                "the deletion of namespace {name} began at {}, before --since; give an earlier time",
                escape::line(time.as_bytes())
            ))),
        },
        [(_, life)] if life.end.is_none() => Err(Failure::error(format!(
            "namespace {name} was still terminating at revision {}, where the known changes end; run the undo again, and \
             check the backup with `kvorum status` if you use --from",
            lives.last
        ))),
        [deletion] => Ok(Some(deletion)),
        _ => {
            let choices = deletions.iter().map(|(began, life)| {
                format!(
                    "--since {} --until {began} for {}",
                    began - 1,
                    moment(*began, life)
                )
            });
            Err(Failure::usage(format!(
                "namespace {name} was deleted {} times; choose {}",
                deletions.len(),
                choices.collect::<Vec<_>>().join(", or ")
            )))
        }
    }
}

fn of_deleted_namespace(namespace: Namespace, lives: &Lives, began: i64, life: &Life) -> Plan {
    let choose = |key: &Bytes, lives: &[Life]| {
        let life = lives.iter().rfind(|life| life.states[0].revision < began)?;
        // An object outlasts its namespace if somebody removes the namespace's finalizer.
        life.deletion()?;
        match life.intact_before(began) {
            Some(state) => planned(&namespace, key, state, Verdict::Restore),
            None => planned(&namespace, key, &life.states[0], Verdict::DeletedEarlier),
        }
    };
    let items: Vec<PlannedObject> = lives
        .keys
        .iter()
        .filter_map(|(key, lives)| choose(key, lives))
        .collect();

    let mut warnings = Vec::new();
    // `kubectl delete --filename` may delete some objects just before their namespace.
    let mut earlier = items
        .iter()
        .filter(|item| item.verdict == Verdict::DeletedEarlier);
    if earlier.any(|item| item.owners().is_empty() && !item.is_derived() && !item.state.is_marked()) {
        warnings.push(format!(
            "if the deletions before the namespace's were a mistake too, undo them afterwards with --since {} --until {}",
            lives.since,
            began - 1
        ));
    }
    if life.states.iter().any(|state| state.metadata.is_none()) {
        warnings.push(format!(
            "the Namespace object is encrypted, so its first change after --since counts as the deletion; if you did not delete \
             it at {}, set --since to just before the deletion",
            moment(began, life)
        ));
    }
    Plan {
        title: format!(
            "Undo the deletion of namespace {}, which began at {}.",
            namespace.name,
            moment(began, life)
        ),
        namespace,
        since: began - 1,
        until: began,
        items,
        warnings,
    }
}

fn of_living_namespace(namespace: Namespace, lives: &Lives, now: &KeyValue) -> Plan {
    let mut warnings = Vec::new();
    if now.create_revision > lives.since && lives.of(&now.key).len() < 2 {
        warnings.push(format!(
            "the namespace was created at revision {}; if it was deleted before that, give an earlier --since",
            now.create_revision
        ));
    }

    // A later life of the same key is a replacement.
    let deleted: Vec<(&Bytes, &Life, i64)> = (lives.keys.iter())
        .filter_map(|(key, lives)| Some((key, lives.first()?, lives.first()?.deletion()?)))
        .collect();
    let deletion_of_uid: BTreeMap<&str, i64> = deleted
        .iter()
        .filter_map(|(_, life, began)| Some((life.states[0].metadata.as_ref()?.uid.as_str(), *began)))
        .collect();

    let mut items = Vec::new();
    let mut marked_earlier = 0;
    for (key, life, began) in deleted {
        let Some(state) = life.intact_before(began) else {
            marked_earlier += 1;
            continue;
        };
        let Some(mut item) = planned(&namespace, key, state, Verdict::Restore) else {
            continue;
        };
        let owner_deletions = item
            .owners()
            .iter()
            .filter_map(|owner| deletion_of_uid.get(owner.uid.as_str()));
        let cause = owner_deletions.copied().filter(|owner| *owner <= began).min();
        if cause.unwrap_or(began) > lives.until {
            continue;
        }
        if !item.owners().is_empty() && cause.is_none_or(|cause| cause <= lives.since) {
            item.verdict = Verdict::OutlivedByOwner;
        } else if item.is_opaque() && life.mark().is_some() && !item.is_derived() {
            warnings.push(format!(
                "{} is encrypted or compressed, so its change at {} counts as the beginning of its deletion; to keep that \
                 change, give a later --since",
                escape::key(key),
                moment(began, life)
            ));
        }
        items.push(item);
    }
    warnings.extend(rewind_to_first_deletion(&mut items, lives));
    for item in &items {
        if item.verdict == Verdict::Restore && !item.is_derived() {
            warnings.extend(later_deletion_warning(item, lives));
        }
    }
    if marked_earlier > 0 {
        warnings.push(format!(
            "the plan lacks {} whose deletion began before --since",
            count(marked_earlier, "object")
        ));
    }

    Plan {
        title: format!(
            "Undo the deletions in namespace {} after revision {}. The namespace itself was not deleted in that time.",
            namespace.name, lives.since
        ),
        namespace,
        since: lives.since,
        until: lives.until,
        items,
        warnings,
    }
}

/// Operators and hooks dismantle an object before they delete it, for example by scaling it to zero. So the objects get the states
/// that they had before the first deletion. Returns a warning for each one that loses a change.
fn rewind_to_first_deletion(items: &mut [PlannedObject], lives: &Lives) -> Vec<String> {
    let life_of = |item: &PlannedObject| &lives.of(&item.key)[0];
    let restored = items.iter().filter(|item| item.verdict == Verdict::Restore);
    let Some(began) = restored
        .filter_map(|item| deliberate_deletion(item, life_of(item)))
        .min()
    else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    for item in items.iter_mut().filter(|item| item.verdict == Verdict::Restore) {
        // An earlier state of a claim may lack its volume, and one of Helm's record may show an unfinished upgrade.
        let keeps_last_state = item.path.resource == CLAIMS || item.state.release_status().is_some();
        if !keeps_last_state
            && let Some(earlier) = life_of(item).intact_before(began)
            && earlier.revision < item.state.revision
        {
            if !item.is_derived() {
                warnings.push(format!(
                    "{} returns as it was before the first deletion, at revision {began}; --since {} keeps its later changes",
                    escape::key(&item.key),
                    item.state.revision
                ));
            }
            item.state = earlier.clone();
        }
    }
    warnings
}

/// The revision at which the deletion of an object had certainly begun, unless such objects come and go in the ordinary course.
fn deliberate_deletion(item: &PlannedObject, life: &Life) -> Option<i64> {
    if item.is_derived() || matches!(item.path.resource.as_str(), "pods" | "jobs") {
        None
    } else if item.state.release_status().is_some() {
        // Helm prunes old records during an upgrade.
        life.uninstallation().map(|mark| mark.revision)
    } else if item.is_opaque() {
        life.end
    } else {
        life.deletion()
    }
}

/// Only the user knows which deletion was the mistake if an object was created and deleted once more.
fn later_deletion_warning(item: &PlannedObject, lives: &Lives) -> Option<String> {
    let last = lives.of(&item.key)[1..].last()?;
    let began = last.deletion().filter(|began| *began <= lives.until)?;
    (last.intact_before(began)?.value != item.state.value).then(|| {
        format!(
            "{} was deleted more than once, and the plan undoes the first deletion; --since {} undoes the last",
            escape::key(&item.key),
            began - 1
        )
    })
}

fn planned(
    namespace: &Namespace,
    key: &Bytes,
    state: &ObjectState,
    verdict: Verdict,
) -> Option<PlannedObject> {
    Some(PlannedObject {
        key: key.clone(),
        path: namespace.path_of(key)?,
        state: state.clone(),
        restored_at: None,
        verdict,
    })
}

/// The revision at which a deletion began, with its time if that is known.
fn moment(revision: i64, life: &Life) -> String {
    words::moment(&MomentResponse {
        revision,
        time_ms: life.mark().map_or(0, |mark| mark.time_ms),
        ..MomentResponse::default()
    })
}
