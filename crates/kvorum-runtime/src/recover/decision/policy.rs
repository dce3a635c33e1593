//! The users, permissions and settings that a recovery brings back or removes.

use std::collections::{BTreeMap, BTreeSet};

use crate::participant::policy::Policy;
use crate::recover::evidence::Evidence;
use crate::recover::plan::Plan;
use crate::recover::survey::list;

pub(super) fn judge(evidence: &Evidence<'_>, plan: &mut Plan) {
    let &Evidence {
        request,
        survey,
        backup,
        source,
        ..
    } = evidence;
    let recovered = &source.policy;
    let stored = backup.related(survey).and_then(|found| found.history.as_ref());
    let newest = survey.newest().and_then(|(name, dataset)| {
        Some((
            evidence.inspections.get(name)?.policy.as_ref()?,
            dataset.known_history(),
        ))
    });

    // A survivor that is only behind the source does not show what the cluster had last.
    let present = newest
        .as_ref()
        .filter(|(_, history)| survey.has_leader() || history.is_within(&source.history) != Some(true));
    if let Some((present, _)) = present {
        compare(present, recovered, plan);
    }
    match (
        present.is_some_and(|(present, _)| present.has_auth),
        recovered.has_auth,
    ) {
        (true, false) => plan
            .warn("authentication is on now, and would be off: every client could read and write all keys"),
        (false, false) => plan
            .lines
            .push("Authentication is off in the recovered cluster.".to_owned()),
        (false, true) if present.is_some() => plan.warn("authentication is off now, and would be on"),
        (_, true) => {}
    }

    // To read the last users from the backup would take a second restore.
    let is_complete = match (&newest, stored) {
        (known, _) if survey.has_leader() => known.is_some(),
        (_, Some(stored)) if stored.is_within(&source.history) == Some(true) => true,
        (Some((_, history)), Some(stored)) => stored.is_within(history) == Some(true),
        (known, _) => known.is_some(),
    };
    if request.is_chosen() && !is_complete {
        let users = match recovered.users.is_empty() {
            true => "no users".to_owned(),
            false => format!("the users {}", described(recovered.users.iter())),
        };
        plan.warn(&format!(
            "later changes of users, permissions and settings are undone, and no member can list them; the source has {users}"
        ));
        if !recovered.roles.is_empty() {
            plan.lines.push(format!(
                "The source has the roles {}.",
                described(recovered.roles.iter())
            ));
        }
        let settings: Vec<String> = recovered
            .settings
            .iter()
            .map(|(name, value)| format!("{name} {value}"))
            .collect();
        plan.lines
            .push(format!("The source has the settings {}.", list(&settings)));
    }
}

fn compare(present: &Policy, recovered: &Policy, plan: &mut Plan) {
    compare_grants("user", "roles", &present.users, &recovered.users, plan);
    compare_grants("role", "permissions", &present.roles, &recovered.roles, plan);

    let is_changed = |user: &&String| {
        present
            .passwords
            .get(*user)
            .is_some_and(|now| *now != recovered.passwords[*user])
    };
    let users = list(recovered.passwords.keys().filter(is_changed));
    if !users.is_empty() {
        plan.warn(&format!(
            "these users get the passwords that they have in the source: {users}"
        ));
    }
    for (name, value) in &recovered.settings {
        if let Some(now) = present.settings.get(name).filter(|now| *now != value) {
            plan.warn(&format!("the setting {name} changes from {now} to {value}"));
        }
    }
}

/// Compares users with their roles, or roles with their permissions.
fn compare_grants(
    holder: &str,
    grants: &str,
    present: &BTreeMap<String, BTreeSet<String>>,
    recovered: &BTreeMap<String, BTreeSet<String>>,
    plan: &mut Plan,
) {
    for (with, without, fate) in [(recovered, present, "come back"), (present, recovered, "vanish")] {
        let holders = described(with.iter().filter(|(name, _)| !without.contains_key(*name)));
        if !holders.is_empty() {
            plan.warn(&format!("these {holder}s {fate}: {holders}"));
        }
        for (name, granted) in with {
            if let Some(others) = without.get(name).filter(|others| !granted.is_subset(others)) {
                let changed = list(granted.difference(others));
                plan.warn(&format!(
                    "these {grants} of the {holder} {name} {fate}: {changed}"
                ));
            }
        }
    }
}

fn described<'a>(holders: impl Iterator<Item = (&'a String, &'a BTreeSet<String>)>) -> String {
    let texts = holders.map(|(name, granted)| match granted.is_empty() {
        true => name.clone(),
        false => format!("{name} ({})", list(granted)),
    });
    texts.collect::<Vec<_>>().join(", ")
}
