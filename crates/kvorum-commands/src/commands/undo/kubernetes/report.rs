//! Prints the plan and the result of `undo --namespace`. Objects appear by name only, so no Secret's data is shown.

use std::collections::BTreeMap;
use std::io::Write;

use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use serde_json::{Value, json};

use super::controllers;
use super::keys::Namespace;
use super::plan::{Plan, PlannedObject, Verdict};
use crate::Output;
use crate::commands::undo::UndoArgs;
use crate::inspect::command_line::CommandLine;
use crate::inspect::json::with_bytes;
use crate::inspect::words::{count, number};

/// The objects of each resource that a line names.
const NAMED_MAX: usize = 5;

/// How the command ends, with the revisions of its transactions.
#[derive(Clone, Copy)]
pub enum Outcome<'a> {
    NotWritten,
    Written(&'a [i64]),
    Stopped(&'a [i64]),
}

pub struct Report<'a> {
    args: &'a UndoArgs,
    out: Output,
    /// The verdict that each object had in the printed plan.
    planned: Vec<Verdict>,
    printed_warnings: usize,
}

impl<'a> Report<'a> {
    /// Prints the plan.
    pub fn begin(args: &'a UndoArgs, plan: &Plan) -> Result<Self, Failure> {
        let mut report = Report {
            args,
            out: Output::start(),
            planned: plan.items.iter().map(|item| item.verdict).collect(),
            printed_warnings: 0,
        };
        let items: Vec<&PlannedObject> = plan.items.iter().collect();
        report.list("plan", &items)?;
        if args.shows_text_plan() {
            writeln!(report.out, "{}", plan.title)?;
            report.print_groups(&items, |verdict| match verdict {
                Verdict::Restore => "Restore",
                Verdict::AlreadyBack | Verdict::CreatedAnew => "Keep",
                _ if verdict.remedy().is_some() => "Skip",
                _ => "Leave out",
            })?;
        }
        report.print_new_warnings(plan)?;
        Ok(report)
    }

    pub fn print_new_warnings(&mut self, plan: &Plan) -> Result<(), Failure> {
        if self.args.shows_text_plan() {
            for warning in &plan.warnings[self.printed_warnings..] {
                writeln!(self.out, "Warning: {}.", escape::line(warning.as_bytes()))?;
            }
        }
        self.printed_warnings = plan.warnings.len();
        self.out.flush()
    }

    pub fn end(mut self, plan: &Plan, outcome: Outcome) -> Result<(), Failure> {
        let compared = plan.items.iter().zip(&self.planned);
        let changed: Vec<&PlannedObject> = compared
            .filter_map(|(item, planned)| (item.verdict != *planned).then_some(item))
            .collect();
        self.list("skipped", &changed)?;

        let restored = plan.count(|verdict| verdict == Verdict::Restore);
        if self.args.client.json() {
            let report = self.to_json(plan, outcome);
            self.out.json(&report)?;
        } else if let Outcome::Written(revisions) = outcome {
            self.print_groups(&changed, |_| "Skipped")?;
            let transactions = count(revisions.len() as u64, "transaction");
            writeln!(
                self.out,
                "Restored {} in {transactions}.",
                count(restored, "object")
            )?;
        } else if restored == 0 {
            writeln!(self.out, "Nothing to restore.")?;
        }
        if !self.args.client.json()
            && let Some(step) = self.next_step(plan, outcome)
        {
            writeln!(self.out, "{step}")?;
        }
        self.out.end()
    }

    fn next_step(&self, plan: &Plan, outcome: Outcome) -> Option<&'static str> {
        // An interrupted undo may have written all objects, so its repetition cannot be left to name the step.
        controllers::next_step(plan, self.args.controller_manager_stopped)
            .filter(|_| !matches!(outcome, Outcome::NotWritten))
    }

    /// Prints the lines of `--all`.
    fn list(&mut self, pass: &str, items: &[&PlannedObject]) -> Result<(), Failure> {
        if !self.args.all {
            return Ok(());
        }
        for item in items {
            let verdict = item.verdict.name();
            if self.args.client.json() {
                self.out
                    .json(&with_bytes(json!({ pass: verdict }), "key", &item.key))?;
            } else {
                let key = self.out.escaped_key(&item.key);
                writeln!(self.out, "{pass}\t{verdict}\t{key}")?;
            }
        }
        Ok(())
    }

    /// Prints a heading for each verdict, and below it a line for each resource.
    fn print_groups(
        &mut self,
        items: &[&PlannedObject],
        verb: fn(Verdict) -> &'static str,
    ) -> Result<(), Failure> {
        let mut groups = BTreeMap::<Verdict, BTreeMap<String, Vec<&str>>>::new();
        for item in items {
            let resources = groups.entry(item.verdict).or_default();
            resources
                .entry(item.path.resource_name())
                .or_default()
                .push(&item.path.name);
        }

        for (verdict, resources) in groups {
            let objects = resources.values().map(|names| names.len() as u64).sum();
            writeln!(
                self.out,
                "{} {} {}:",
                verb(verdict),
                count(objects, "object"),
                verdict.reason()
            )?;
            for (resource, names) in resources {
                let (named, others) = names.split_at(names.len().min(NAMED_MAX));
                let mut line = format!("  {resource}: {}", named.join(", "));
                if !others.is_empty() {
                    line += &format!(" and {} more (--all lists them)", number(others.len() as u64));
                }
                writeln!(self.out, "{}", escape::line(line.as_bytes()))?;
            }
        }
        Ok(())
    }

    fn to_json(&self, plan: &Plan, outcome: Outcome) -> Value {
        let revisions: &[i64] = match outcome {
            Outcome::NotWritten => &[],
            Outcome::Written(revisions) | Outcome::Stopped(revisions) => revisions,
        };
        let result = plan.items.iter().map(|item| item.verdict);
        let report = json!({
            "namespace": plan.namespace.name,
            "to": plan.since,
            "until": plan.until,
            "force": self.args.force,
            "plan": counts(self.planned.iter().copied()),
            "warnings": plan.warnings,
            "result": matches!(outcome, Outcome::Written(_)).then(|| counts(result)),
            "revisions": revisions,
            "stopped": matches!(outcome, Outcome::Stopped(_)),
            "next_step": self.next_step(plan, outcome),
            "command": command(self.args, plan),
        });
        with_bytes(report, "prefix", &plan.namespace.prefix)
    }
}

fn counts(verdicts: impl Iterator<Item = Verdict>) -> Value {
    let mut counts = BTreeMap::<&str, u64>::new();
    for verdict in verdicts {
        *counts.entry(verdict.name()).or_default() += 1;
    }
    counts
        .into_iter()
        .map(|(name, keys)| (name, json!({ "keys": keys })))
        .collect()
}

/// The command that undoes the same accident, whenever it is run.
pub fn command(args: &UndoArgs, plan: &Plan) -> String {
    args.command(&plan.namespace.prefix, plan.since, Some(plan.until), None)
}

/// Tells a user who must run the undo later how to keep the history until then.
pub fn advise_snapshot(args: &UndoArgs, namespace: &Namespace, since: i64, until: Option<i64>) {
    if args.from.is_some() {
        return;
    }
    let file = format!("{}.snapshot", namespace.name);
    let save = CommandLine::new("snapshot save", &[file.as_bytes()]).for_client(&args.client);
    let undo = CommandLine::new("undo", &[&namespace.prefix[..]])
        .option("--namespace", Some(&namespace.name))
        .option("--from", Some(file))
        .option("--since", Some(since))
        .option("--until", until)
        .for_client(&args.client);
    eprintln!(
        "the API server discards the history after five to ten minutes, so save a snapshot now:\n  {save}"
    );
    eprintln!("to undo from that snapshot later, run:\n  {undo}");
}
