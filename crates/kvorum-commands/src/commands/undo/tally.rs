//! The steps of an undo by kind: how many there are, and the first few. Its size does not depend on the number of keys.

use std::collections::BTreeMap;
use std::io::Write;

use kvorum_cli::failure::Failure;
use kvorum_client::Client;
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::v1::undo_step::Verdict;
use kvorum_client::proto::v1::{Difference, UndoRequest, UndoStep};
use serde_json::{Value, json};

use crate::Output;
use crate::inspect::json::difference;
use crate::inspect::words::{change, count, existing, is_whole, number};
use crate::inspect::{authors, hunks};

/// The keys of each kind that are named.
const NAMED_MAX: usize = 10;

/// What happens to a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Restore,
    Reset,
    Delete,
    /// It has a live lease, and `--include-leased` reverts it.
    RevertLeased,
    /// It has a live lease, and stays.
    Leased,
    ChangedMoreThanOnce,
    ChangedAfterUntil,
    ChangedMeanwhile,
    LeaseEnded,
    NotPermitted,
    /// A verdict of a newer server.
    Unknown,
}

impl Kind {
    pub fn of(step: &UndoStep, keys: &Difference) -> Kind {
        match step.verdict() {
            Verdict::Revert if is_leased(keys) => Kind::RevertLeased,
            Verdict::Unspecified if is_leased(keys) => Kind::Leased,
            Verdict::Revert => match (existing(&keys.before), existing(&keys.after)) {
                (None, _) => Kind::Delete,
                (_, None) => Kind::Restore,
                _ => Kind::Reset,
            },
            Verdict::ChangedMoreThanOnce => Kind::ChangedMoreThanOnce,
            Verdict::ChangedAfterUntil => Kind::ChangedAfterUntil,
            Verdict::ChangedMeanwhile => Kind::ChangedMeanwhile,
            Verdict::LeaseEnded => Kind::LeaseEnded,
            Verdict::NotPermitted => Kind::NotPermitted,
            Verdict::Unspecified => Kind::Unknown,
        }
    }

    pub fn is_revert(self) -> bool {
        matches!(
            self,
            Kind::Restore | Kind::Reset | Kind::Delete | Kind::RevertLeased
        )
    }

    /// Whether `--force` reverts it.
    pub fn is_conflict(self) -> bool {
        matches!(self, Kind::ChangedMoreThanOnce | Kind::ChangedAfterUntil)
    }

    /// Its name in JSON and in the lines of `--all`.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Kind::Restore => ("restore", "deleted since then"),
            Kind::Reset => ("reset", "changed since then"),
            Kind::Delete => ("delete", "created since then"),
            Kind::RevertLeased => ("revert_leased", "with a live lease"),
            Kind::Leased => ("leased", "with a live lease"),
            Kind::ChangedMoreThanOnce => ("changed_more_than_once", "in conflict, changed more than once"),
            Kind::ChangedAfterUntil => ("changed_after_until", "in conflict, changed after --until"),
            Kind::ChangedMeanwhile => ("changed_meanwhile", "changed after the plan was made"),
            Kind::LeaseEnded => ("lease_ended", "whose lease has ended"),
            Kind::NotPermitted => ("not_permitted", "that you may not write"),
            Kind::Unknown => ("unknown", "for a reason that needs a newer kvorum to be shown"),
        }
    }

    fn verb(self, force: bool) -> &'static str {
        match self {
            Kind::Restore => "Restore",
            Kind::Reset => "Set back",
            Kind::Delete => "Delete",
            Kind::RevertLeased => "Revert",
            _ if force && self.is_conflict() => "Overwrite",
            _ => "Skip",
        }
    }
}

fn is_leased(keys: &Difference) -> bool {
    existing(&keys.after).is_some_and(|now| now.lease != 0)
}

#[derive(Default)]
struct Group {
    keys: u64,
    first: Vec<Difference>,
}

#[derive(Default)]
pub struct Tally(BTreeMap<Kind, Group>);

impl Tally {
    pub fn add(&mut self, kind: Kind, difference: Difference) {
        let group = self.0.entry(kind).or_default();
        group.keys += 1;
        if group.first.len() < NAMED_MAX {
            group.first.push(difference);
        }
    }

    /// The number of keys of the selected kinds.
    pub fn keys(&self, selects: impl Fn(Kind) -> bool) -> u64 {
        let groups = self.0.iter().filter(|(kind, _)| selects(**kind));
        groups.map(|(_, group)| group.keys).sum()
    }

    /// Fetches the cut values of the named keys, so that the plan can decode objects and show all changed lines.
    pub async fn complete_values(&mut self, client: &Client, plan: &UndoRequest) -> Result<(), Failure> {
        for step in self.0.values_mut().flat_map(|group| &mut group.first) {
            for (version, revision) in [(&mut step.before, plan.to), (&mut step.after, plan.revision)] {
                let Some(version) = version.as_mut().filter(|version| !is_whole(version)) else {
                    continue;
                };
                let request = RangeRequest {
                    key: step.key.clone(),
                    revision,
                    ..Default::default()
                };
                if let Some(found) = client.range(request).await?.kvs.pop() {
                    version.value = found.value;
                }
            }
        }
        Ok(())
    }

    /// Prints each kind with its first keys, and what the undo does to their values.
    pub fn print_plan(&self, out: &mut Output, force: bool) -> Result<(), Failure> {
        for (kind, group) in &self.0 {
            writeln!(
                out,
                "{} {} {}:",
                kind.verb(force),
                count(group.keys, "key"),
                kind.words().1
            )?;
            group.print(out, true)?;
        }
        Ok(())
    }

    /// Prints the keys that were not reverted.
    pub fn print_skipped(&self, out: &mut Output) -> Result<(), Failure> {
        for (kind, group) in self.0.iter().filter(|(kind, _)| !kind.is_revert()) {
            writeln!(out, "Skipped {} {}:", count(group.keys, "key"), kind.words().1)?;
            group.print(out, false)?;
        }
        Ok(())
    }

    pub fn to_json(&self) -> Value {
        let groups = self.0.iter().map(|(kind, group)| {
            let first: Value = group.first.iter().map(difference).collect();
            (kind.name(), json!({"keys": group.keys, "first": first}))
        });
        groups.collect()
    }
}

impl Group {
    fn print(&self, out: &mut Output, with_values: bool) -> Result<(), Failure> {
        for step in &self.first {
            let key = out.escaped_key(&step.key);
            let author = authors::column(step.after.as_ref());
            match with_values {
                true => writeln!(
                    out,
                    "  {key}\t{}{author}",
                    change(existing(&step.after), existing(&step.before))
                )?,
                false => writeln!(out, "  {key}{author}")?,
            }
            if with_values {
                hunks::print_versions(out, existing(&step.after), existing(&step.before))?;
            }
        }
        match self.keys - self.first.len() as u64 {
            0 => Ok(()),
            more => Ok(writeln!(out, "  … and {} more (--all lists them)", number(more))?),
        }
    }
}
