//! `undo` for the objects of Kubernetes, whose controllers react to every key that comes back.
//!
//! `--namespace` only creates missing keys, with values that they had before. It never changes a value or deletes a key, so it can be
//! repeated after any failure. It takes five steps, of which the middle three do no IO:
//!
//! 1. [`source`] reads the [`lives`] of the namespace's objects from the history, a backup or a snapshot.
//! 2. [`selection`] finds the objects that the accident deleted, and their values before it.
//! 3. [`obstacles`] compares them with the present keys.
//! 4. [`order`] arranges them so that controllers do no harm. [`controllers`] has the cases in which no order is enough.
//! 5. [`writer`] writes them.

mod controllers;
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
    let mut plan = make_plan(client, args, Namespace::new(prefix, name)).await?;
    let mut report = Report::begin(args, &plan)?;

    let planned = plan.count(|verdict| verdict == Verdict::Restore);
    let claims = controllers::check_claims(&plan, args.controller_manager_stopped);
    if planned == 0 || (claims.is_err() && !args.dry_run) {
        report.end(&plan, Outcome::NotWritten)?;
        if args.dry_run {
            return Ok(());
        }
        return claims
            .map_err(|failure| failure.context("nothing was written"))
            .and_then(|()| check_complete(&plan))
            .inspect_err(|_| report::advise_snapshot(args, &plan.namespace, plan.since, Some(plan.until)));
    }
    plan.warnings
        .extend(claims.err().map(|refusal| refusal.to_string()));
    report.print_new_warnings(&plan)?;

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

async fn make_plan(client: &Client, args: &UndoArgs, namespace: Namespace) -> Result<Plan, Failure> {
    // This comes first, because reading a backup takes long.
    let record = client.get(namespace.key()).await?;
    if let Err(terminating) = writer::check_active(&namespace, record.as_ref()) {
        if args.from.is_none() {
            // A relative time would mean another revision later. If the history has expired already, no snapshot helps.
            let (span, _) = super::resolve(&client.inspect(), args, namespace.prefix.clone()).await?;
            report::advise_snapshot(args, &namespace, span.to, args.until.map(|_| span.until));
        }
        return Err(terminating);
    }

    let lives = source::read_namespace(client, args, &namespace).await?;
    let mut plan = selection::select(namespace, &lives, record.as_ref(), args.force)?;
    drop(lives);

    let present = read_present(client, &plan).await?;
    obstacles::check(&mut plan, &present, args.force);
    if !args.controller_manager_stopped {
        let warning = order::warning(&plan);
        plan.warnings.extend(warning);
    }
    Ok(plan)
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
                .inspect_err(|_| report::advise_snapshot(args, &plan.namespace, plan.since, Some(plan.until)))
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
