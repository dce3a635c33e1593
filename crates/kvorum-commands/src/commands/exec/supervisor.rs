//! `exec --watch`: follows the keys, and restarts the program when its variables change.
//!
//! Only valid variables that differ from the program's stop it. An outage, a lost permission or a bad key leaves it running.
//! The old program has exited before the new one starts.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use kvorum_cli::child::{self, Child};
use kvorum_cli::failure::Failure;
use kvorum_client::{Client, KeyValue, Updates};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::forwarding::{Forwarding, forward};
use super::variables::{Environment, Mapping, Variables};

/// Changes within this time after a first one cause a single restart.
const BATCH_WINDOW: Duration = Duration::from_millis(250);
/// Pause after the cluster has refused to deliver the keys.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs the program until it exits by itself, or after a signal.
pub(super) async fn run(
    client: &Client,
    mapping: &Mapping,
    words: &[OsString],
    first: Environment,
) -> Result<(), Failure> {
    let (sender, receiver) = watch::channel(first.variables);
    tokio::select! {
        outcome = supervise(words, receiver) => outcome,
        never = follow(client, mapping, sender, first.warnings) => match never {},
    }
}

async fn supervise(words: &[OsString], mut newest: watch::Receiver<Variables>) -> Result<(), Failure> {
    let mut signals = Forwarding::listen()?;
    let mut variables = newest.borrow_and_update().clone();
    let mut child = start(words, &variables)?;
    loop {
        let may_restart = !signals.is_ending;
        tokio::select! {
            biased;
            status = child.wait() => return child::passed_on(status?),
            signal = signals.next() => {
                forward(signal, &child);
                continue;
            }
            _ = newest.changed(), if may_restart => {}
        }
        if *newest.borrow() == variables {
            continue;
        }

        eprintln!("the keys have changed; restarting {}", words[0].display());
        child.stop().await;
        // Signals that came during the stop were meant for the old program. Only a request to exit still counts.
        while signals.next().now_or_never().is_some() {}
        if signals.is_ending {
            return child::passed_on(child.wait().await?);
        }

        let changed = newest.borrow_and_update().clone();
        match start(words, &changed) {
            Ok(started) => {
                child = started;
                variables = changed;
            }
            // For example, the variables together exceed a limit of the system.
            Err(failure) => {
                eprintln!("warning: {failure}; starting it with the previous variables");
                child = start(words, &variables)?;
            }
        }
    }
}

fn start(words: &[OsString], variables: &Variables) -> Result<Child, Failure> {
    let command = tokio::process::Command::from(super::command(words, variables));
    match std::io::stdin().is_terminal() {
        // In a group of its own, the program would be suspended when it reads the terminal.
        true => Child::start(command),
        false => Child::start_as_group(command),
    }
}

/// Keeps the last valid variables in `newest`. Prints each warning once for as long as its cause lasts.
async fn follow(
    client: &Client,
    mapping: &Mapping,
    newest: watch::Sender<Variables>,
    mut printed: BTreeSet<String>,
) -> Infallible {
    let mut records = BTreeMap::new();
    let mut updates = client.follow(&mapping.prefix);
    loop {
        let received = receive_batch(&mut updates, &mut records).await;
        let has_ended = received.is_err();
        let environment = received.and_then(|()| mapping.environment(records.values()));

        let warnings = match environment {
            Ok(Environment { variables, warnings }) => {
                if *newest.borrow() != variables {
                    newest.send_replace(variables);
                }
                warnings
            }
            Err(failure) => BTreeSet::from([format!("the program keeps its variables: {failure}")]),
        };
        for warning in warnings.difference(&printed) {
            eprintln!("warning: {}", kvorum_cli::advice::text(warning));
        }
        printed = warnings;

        if has_ended {
            sleep(RETRY_PAUSE).await;
            updates = client.follow(&mapping.prefix);
        }
    }
}

/// Applies the next update, and those within [`BATCH_WINDOW`] after it. Each update is a whole revision.
async fn receive_batch(
    updates: &mut Updates,
    records: &mut BTreeMap<Bytes, KeyValue>,
) -> Result<(), Failure> {
    let first = updates.next().await.expect("the stream ends only after an error");
    first?.apply(records);

    let deadline = Instant::now() + BATCH_WINDOW;
    while Instant::now() < deadline
        && let Ok(Some(update)) = timeout_at(deadline, updates.next()).await
    {
        update?.apply(records);
    }
    Ok(())
}
