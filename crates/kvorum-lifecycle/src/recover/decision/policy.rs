//! The users, permissions and settings that a recovery brings back or removes.

use std::collections::{BTreeMap, BTreeSet};

use crate::recover::accounts::{self, AccountChoice};
use crate::recover::evidence::Evidence;
use crate::recover::plan::Plan;
use crate::recover::survey::list;
use crate::recovery::policy::Policy;

pub(super) fn judge(evidence: &Evidence<'_>, plan: &mut Plan) -> Result<(), String> {
    let Evidence { request, source, .. } = evidence;
    let mut recovered = &source.policy;
    let newest = newest(evidence);
    if let Some((holder, newest)) = newest {
        plan.accounts.compare(newest, recovered);
        if plan.accounts.differing.is_some() && request.accounts == Some(AccountChoice::Newest) {
            show_kept(holder, newest, recovered, plan);
            recovered = newest;
        } else {
            compare_accounts(newest, recovered, plan);
        }
        if plan.accounts.differing.is_some() && request.accounts.is_none() {
            plan.lines.push(format!(
                "`--accounts source` makes these changes of users, roles and authentication. `--accounts newest` keeps those of {holder}."
            ));
        }
        compare_settings(newest, &source.policy, plan);
    }
    if !recovered.has_auth && newest.is_none_or(|(_, newest)| !newest.has_auth) {
        plan.lines
            .push("Authentication is off in the recovered cluster.".to_owned());
    }

    if lacks_newest_accounts(evidence) {
        if newest.is_none() && request.accounts == Some(AccountChoice::Newest) {
            return Err("neither a member nor the backup can show the newest users and roles, so nothing was changed; \
                        `--accounts source` takes those of the source"
                .to_owned());
        }
        show_unread(recovered, &source.policy, plan);
    }
    Ok(())
}

/// The latest policy after the source that could be read, and who has it.
fn newest<'a>(evidence: &'a Evidence<'_>) -> Option<(&'a str, &'a Policy)> {
    if let Some(policy) = &evidence.backed_up {
        return Some(("the backup's latest state", policy));
    }
    // A survivor that is only behind the source does not show what the cluster had last.
    let (_, dataset) = evidence.survey.newest()?;
    let is_behind = dataset.known_history().is_within(&evidence.source.history) == Some(true);
    accounts::of_members(evidence.survey, &evidence.inspections)
        .filter(|_| evidence.survey.has_leader() || !is_behind)
}

/// Whether the operator has chosen a state, and the accounts may have changed after all that was read.
pub(in crate::recover) fn lacks_newest_accounts(evidence: &Evidence<'_>) -> bool {
    evidence.request.is_chosen() && !is_complete(evidence)
}

/// Whether the source or [`newest`] has the last changes of the old cluster.
fn is_complete(evidence: &Evidence<'_>) -> bool {
    let Evidence { survey, source, .. } = evidence;
    let stored = evidence
        .backup
        .related(survey)
        .and_then(|found| found.history.as_ref());
    let inspected = accounts::of_members(survey, &evidence.inspections).and(survey.newest());
    match (inspected, stored) {
        _ if evidence.backed_up.is_some() => true,
        (known, _) if survey.has_leader() => known.is_some(),
        (_, Some(stored)) if stored.is_within(&source.history) == Some(true) => true,
        (Some((_, dataset)), Some(stored)) => stored.is_within(&dataset.known_history()) == Some(true),
        (known, _) => known.is_some(),
    }
}

fn show_unread(recovered: &Policy, source: &Policy, plan: &mut Plan) {
    let users = match recovered.users.is_empty() {
        true => "no users".to_owned(),
        false => format!("the users {}", described(recovered.users.iter())),
    };
    plan.warn(&format!(
        "the newest users, permissions and settings were not read, so any later changes are undone; the recovered cluster has {users}"
    ));
    if !recovered.roles.is_empty() {
        plan.lines
            .push(format!("It has the roles {}.", described(recovered.roles.iter())));
    }
    let tokens = recovered.tokens_beyond(&Policy::default()).join(", ");
    if !tokens.is_empty() {
        plan.lines.push(format!("It has the API tokens {tokens}."));
    }
    let settings: Vec<String> = source
        .settings
        .iter()
        .map(|(name, value)| format!("{name} {value}"))
        .collect();
    plan.lines
        .push(format!("It has the settings {}.", list(&settings)));
}

/// Names what the source lacks, because that may be the work of an intruder.
fn show_kept(holder: &str, newest: &Policy, source: &Policy, plan: &mut Plan) {
    let state = if newest.has_auth { "on" } else { "off" };
    plan.lines.push(format!(
        "The recovered cluster keeps the users and roles of {holder}, and authentication stays {state}."
    ));
    let users = newest.users.iter().filter(|(name, roles)| {
        source.users.get(*name) != Some(roles) || source.passwords.get(*name) != newest.passwords.get(*name)
    });
    let roles = newest
        .roles
        .iter()
        .filter(|(name, granted)| source.roles.get(*name) != Some(granted));
    let tokens = newest.tokens_beyond(source).join(", ");
    for (kind, changed) in [
        ("users", described(users)),
        ("roles", described(roles)),
        ("API tokens", tokens),
    ] {
        if !changed.is_empty() {
            plan.lines.push(format!(
                "These {kind} were added or changed after the source: {changed}."
            ));
        }
    }
}

fn compare_accounts(present: &Policy, recovered: &Policy, plan: &mut Plan) {
    compare_grants("user", "roles", &present.users, &recovered.users, plan);
    compare_grants("role", "permissions", &present.roles, &recovered.roles, plan);

    for (with, without, fate) in [(recovered, present, "come back"), (present, recovered, "vanish")] {
        let tokens = with.tokens_beyond(without).join(", ");
        if !tokens.is_empty() {
            plan.warn(&format!("these API tokens {fate}: {tokens}"));
        }
    }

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
    match (present.has_auth, recovered.has_auth) {
        (true, false) => plan
            .warn("authentication is on now, and would be off: every client could read and write all keys"),
        (false, true) => plan.warn("authentication is off now, and would be on"),
        _ => {}
    }
}

fn compare_settings(present: &Policy, recovered: &Policy, plan: &mut Plan) {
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
