//! `undo` for the objects of Kubernetes, whose controllers react to every key that comes back.
//!
//! `--namespace` only creates missing keys, with values that they had before. It never changes a value or deletes a key, so it can be
//! repeated after any failure. It takes five steps, of which the middle three do no IO:
//!
//! 1. [`source`] reads the [`lives`] of the namespace's objects from the history or a backup.
//! 2. [`selection`] finds the objects that the accident deleted, and their values before it.
//! 3. [`obstacles`] compares them with the present keys.
//! 4. [`order`] arranges them so that controllers do no harm.
//! 5. [`writer`] writes them.

pub(super) mod exact;
mod keys;
mod lives;
mod object;
mod obstacles;
mod order;
mod plan;
mod report;
mod selection;
mod source;
#[cfg(test)]
mod tests;
mod writer;

use futures_util::{StreamExt, TryStreamExt, stream};
use kvorum_cli::failure::Failure;
use kvorum_client::Client;

use self::keys::Namespace;
pub(super) use self::keys::parse_name;
use self::obstacles::PresentKeys;
use self::plan::{Plan, Verdict};
use self::report::{Outcome, Report};
use self::writer::NamespaceWriter;
use super::UndoArgs;
use crate::inspect::guard;
use crate::inspect::words::count;
use crate::signals::Signals;

const READS_AT_ONCE: usize = 32;

pub(super) async fn undo_namespace(
    client: &Client,
    args: &UndoArgs,
    prefix: &[u8],
    name: &str,
) -> Result<(), Failure> {
    let namespace = Namespace::new(prefix, name);
    // This comes first, because reading a backup takes long.
    let record = writer::read_active(client, &namespace).await?;
    let lives = source::read_namespace(client, args, &namespace).await?;
    let mut plan = selection::select(namespace, &lives, record.as_ref(), args.force)?;
    drop(lives);

    let present = read_present(client, &plan).await?;
    obstacles::check(&mut plan, &present, args.force);
    let warning = order::warning(&plan);
    plan.warnings.extend(warning);
    let mut report = Report::begin(args, &plan)?;

    let planned = plan.count(|verdict| verdict == Verdict::Restore);
    if planned == 0 {
        report.end(&plan, Outcome::NotWritten)?;
        return if args.dry_run {
            Ok(())
        } else {
            check_complete(&plan)
        };
    }
    if args.dry_run
        || !args
            .is_confirmed(&format!("Restore {}?", count(planned, "object")))
            .await?
    {
        if args.dry_run || !guard::can_ask() {
            eprintln!("to carry out this plan, run:\n  {}", report::command(args, &plan));
        }
        report.end(&plan, Outcome::NotWritten)?;
        return if args.dry_run {
            Ok(())
        } else {
            Err(super::unconfirmed())
        };
    }

    // The user may have thought for a long time, and no transaction can check whether an address is free.
    if !args.yes {
        let present = read_present(client, &plan).await?;
        obstacles::check(&mut plan, &present, args.force);
        report.print_new_warnings(&plan)?;
    }
    restore(client, args, plan, report).await
}

async fn restore(
    client: &Client,
    args: &UndoArgs,
    mut plan: Plan,
    report: Report<'_>,
) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let mut writer = NamespaceWriter::new(client, &plan);
    let work = async {
        writer.write(&order::waves(&plan)).await?;
        writer::read_active(client, &plan.namespace).await?;
        read_present(client, &plan).await
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = signals.next() => Err(Failure::error("interrupted")),
    };

    let revisions = writer.into_revisions();
    match outcome {
        Ok(present) => {
            obstacles::verify(&mut plan, &present, &revisions);
            report.end(&plan, Outcome::Written(&revisions))?;
            check_complete(&plan)
        }
        Err(failure) => {
            eprintln!("to finish the undo, run:\n  {}", report::command(args, &plan));
            report.end(&plan, Outcome::Stopped(&revisions))?;
            let progress = count(revisions.len() as u64, "transaction");
            let failure = super::after_writes(failure, !revisions.is_empty());
            Err(failure.context(&format!("undo stopped after at least {progress}")))
        }
    }
}

async fn read_present(client: &Client, plan: &Plan) -> Result<PresentKeys, Failure> {
    let reads = stream::iter(obstacles::keys_to_read(plan)).map(|key| client.get(key));
    let found: Vec<_> = reads.buffered(READS_AT_ONCE).try_collect().await?;
    let services = client.get_prefix(plan.namespace.all_services()).await?;
    let records = found.into_iter().flatten().chain(services);
    Ok(records.map(|record| (record.key.clone(), record)).collect())
}

/// Fails if an object is not back, unless Kubernetes replaces it by itself.
fn check_complete(plan: &Plan) -> Result<(), Failure> {
    let mut remedies: Vec<&str> = plan
        .items
        .iter()
        .filter_map(|item| item.verdict.remedy())
        .collect();
    if remedies.is_empty() {
        return Ok(());
    }
    let failure = Failure::error(format!("{} not restored", count(remedies.len() as u64, "object")));
    remedies.sort_unstable();
    remedies.dedup();
    Err(failure.advise(remedies.join("; ")))
}
