//! The output of `apply`: the differences in the format of `diff`, and then what was written.
//!
//! Other output than a terminal is often the log of a CI job, so it gets values only on request.

use std::fmt::Display;
use std::io::Write;

use bytes::Bytes;
use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_cli::records::folder::{Change, Plan};
use kvorum_cli::text::{BYTE_ORDER_MARK, is_utf16};
use kvorum_client::proto::v1::Version;
use serde_json::{Value, json};

use super::writer::PlanWriter;
use crate::Output;
use crate::inspect::hunks;
use crate::inspect::json::{Lists, with_bytes};
use crate::inspect::words::{self, count, number};

/// How many skipped files or keys are named.
const NAMED_MAX: usize = 10;

pub struct Report {
    out: Output,
    /// The open object, if the output is JSON.
    json: Option<Lists>,
}

impl Report {
    /// Prints the whole plan, so that nothing is written unless the output has it.
    pub fn begin(plan: &Plan, is_json: bool, forces_values: bool) -> Result<Self, Failure> {
        print_skipped(
            plan.leased
                .iter()
                .map(|key| (key, "the key differs from its file, but has a lease")),
        );

        warn_of_invisible_bytes(plan);

        let mut out = Output::start();
        let shows_values = forces_values || out.is_terminal();
        let json = if is_json {
            Some(open_json(&mut out, plan, shows_values)?)
        } else {
            print_text(&mut out, plan, shows_values)?;
            None
        };
        Ok(Report { out, json })
    }

    pub fn end(mut self, writer: &PlanWriter, undo_commands: &[String]) -> Result<(), Failure> {
        let revision = writer.spans.last().map(|span| span.until);
        if let Some(lists) = self.json {
            let tail = json!({"written": writer.written, "revision": revision, "undo": undo_commands});
            lists.close(&mut self.out, &tail)?;
        } else if let Some(revision) = revision {
            let keys = count(writer.written as u64, "key");
            eprintln!(
                "applied {keys} at revision {revision}; to undo that, run:\n  {}",
                undo_commands.join("\n  ")
            );
        }
        self.out.end()
    }
}

/// Prints paths or keys, each with the reason why it is skipped.
pub fn print_skipped(skipped: impl ExactSizeIterator<Item = (impl AsRef<[u8]>, impl Display)>) {
    let unnamed = skipped.len().saturating_sub(NAMED_MAX);
    for (name, reason) in skipped.take(NAMED_MAX) {
        eprintln!("skipped {}: {reason}", escape::key(name.as_ref()));
    }
    if unnamed > 0 {
        eprintln!("skipped {} more", number(unnamed as u64));
    }
}

/// Files are stored byte for byte, so what an editor or a checkout on Windows adds to them reaches the applications.
fn warn_of_invisible_bytes(plan: &Plan) {
    let warn = |what: &str, has_it: fn(&[u8]) -> bool| {
        let gains_it = |change: &&Change| {
            values(change).map(|value| value.is_some_and(|value| has_it(value))) == [false, true]
        };
        let mut gaining = plan.changes.iter().filter(gains_it);
        if let Some(first) = gaining.next() {
            let keys = count(1 + gaining.count() as u64, "key");
            let first = escape::key(&first.key);
            eprintln!(
                "warning: files are stored byte for byte, which adds {what} to {keys} (first: {first})"
            );
        }
    };
    warn("a byte order mark", |value| {
        value.starts_with(BYTE_ORDER_MARK) || is_utf16(value)
    });
    warn("CRLF or CR line ends", |value| {
        value.contains(&b'\r') && str::from_utf8(value).is_ok()
    });
    warn("trailing empty lines", |value| {
        value.ends_with(b"\n\n") || value.ends_with(b"\n\r\n")
    });
}

fn print_text(out: &mut Output, plan: &Plan, shows_values: bool) -> Result<(), Failure> {
    for change in &plan.changes {
        let key = out.escaped_key(&change.key);
        let mark = if change.matches_ignore_rule {
            "\t(tracked by git, although it matches an ignore rule)"
        } else {
            ""
        };
        if !shows_values {
            writeln!(out, "{} {key}{mark}", sign(change))?;
            continue;
        }
        let [before, after] = values(change).map(|value| value.map(version));
        writeln!(
            out,
            "{} {key}\t{}{mark}",
            sign(change),
            words::change(before.as_ref(), after.as_ref())
        )?;
        hunks::print_versions(out, before.as_ref(), after.as_ref())?;
    }
    out.flush()?;

    let [added, deleted, changed] = ['+', '-', '~'].map(|sign| number(changes_with(plan, sign)));
    eprintln!(
        "{added} to add, {deleted} to delete, {changed} to change, {} unchanged",
        number(plan.unchanged)
    );
    if plan.without_file > 0 {
        eprintln!(
            "keeping {} without a file (--prune deletes such keys)",
            count(plan.without_file, "key")
        );
    }
    Ok(())
}

fn open_json(out: &mut Output, plan: &Plan, shows_values: bool) -> Result<Lists, Failure> {
    let head = json!({
        "compared_revision": plan.revision,
        "added": changes_with(plan, '+'),
        "deleted": changes_with(plan, '-'),
        "changed": changes_with(plan, '~'),
        "unchanged": plan.unchanged,
        "without_file": plan.without_file,
        "leased": plan.leased.len(),
    });
    let mut lists = Lists::default();
    lists.open(out, &head, "differences")?;
    for change in &plan.changes {
        lists.item(out, &difference(change, shows_values))?;
    }
    out.flush()?;
    Ok(lists)
}

fn difference(change: &Change, shows_values: bool) -> Value {
    let side = |value: &Bytes| match shows_values {
        true => with_bytes(json!({}), "value", value),
        false => json!({}),
    };
    let [before, after] = values(change).map(|value| value.map(side));
    let mut difference = json!({"before": before, "after": after});
    if change.matches_ignore_rule {
        difference["matches_ignore_rule"] = true.into();
    }
    with_bytes(difference, "key", &change.key)
}

/// The values before and after the change.
fn values(change: &Change) -> [Option<&Bytes>; 2] {
    [
        change.before.as_ref().map(|record| &record.value),
        change.after.as_ref(),
    ]
}

fn version(value: &Bytes) -> Version {
    Version {
        value: value.clone(),
        value_bytes: value.len() as u64,
        ..Version::default()
    }
}

fn sign(change: &Change) -> char {
    match values(change) {
        [None, _] => '+',
        [_, None] => '-',
        _ => '~',
    }
}

fn changes_with(plan: &Plan, wanted: char) -> u64 {
    plan.changes
        .iter()
        .filter(|change| sign(change) == wanted)
        .count() as u64
}
