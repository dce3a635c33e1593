//! `exec --watch`: follows the keys, and restarts the program when its variables change.
//!
//! Only valid variables that differ from the program's stop it. An outage, a lost permission or a bad key leaves it running.
//! All processes of the old program have exited before the new one starts.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::OsStr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{SelectAll, select_all};
use kvorum_cli::child;
use kvorum_cli::failure::Failure;
use kvorum_cli::job::{self, Supervisor};
use kvorum_client::{Client, Error, ErrorKind, Updates};
use kvorum_model::units::format_duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::variables::{Environment, Layer, Mapping, Variables};
use super::{ExecArgs, program, read};

/// Changes within this time after a first one cause a single restart.
const BATCH_WINDOW: Duration = Duration::from_millis(250);
/// Pause after the cluster has refused to deliver the keys.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs the program until it exits by itself, or after a signal.
pub(super) async fn run(
    client: &Client,
    mapping: &Mapping,
    args: &ExecArgs,
    first: Environment,
) -> Result<(), Failure> {
    let (sender, receiver) = watch::channel(first.variables);
    tokio::select! {
        outcome = supervise(args, receiver) => outcome,
        never = follow(client, mapping, sender, first.warnings) => match never {},
    }
}

async fn supervise(args: &ExecArgs, mut newest: watch::Receiver<Variables>) -> Result<(), Failure> {
    job::reap_orphans();
    let mut supervisor = Supervisor::new(args.stop_timeout, None)?;
    let mut variables = newest.borrow_and_update().clone();
    let mut job = supervisor.start(program(&args.command, &variables)).await?;
    loop {
        let due = restart_due(&args.command[0], args.jitter, &variables, &mut newest);
        let ended = supervisor.wait(job, due).await?;
        if ended.stopped_for.is_none() || ended.is_interrupted {
            return child::passed_on(ended.status);
        }

        let changed = newest.borrow_and_update().clone();
        job = match supervisor.start(program(&args.command, &changed)).await {
            Ok(started) => {
                variables = changed;
                started
            }
            // For example, the variables together exceed a limit of the system.
            Err(failure) => {
                eprintln!("warning: {failure}; starting it with the previous variables");
                supervisor.start(program(&args.command, &variables)).await?
            }
        };
    }
}

/// Waits for variables that differ from the `running` ones, and still differ after the random delay.
async fn restart_due(
    program: &OsStr,
    jitter: Option<Duration>,
    running: &Variables,
    newest: &mut watch::Receiver<Variables>,
) {
    let name = program.display();
    loop {
        newest.changed().await.expect("`follow` never ends");
        if *newest.borrow() == *running {
            continue;
        }
        let Some(jitter) = jitter else {
            eprintln!("the keys have changed; restarting {name}");
            return;
        };

        let delay = Duration::from_millis(fastrand::u64(..=jitter.as_millis() as u64));
        eprintln!(
            "the keys have changed; restarting {name} in {}",
            format_duration(delay)
        );
        sleep(delay).await;
        if *newest.borrow() != *running {
            return;
        }
        eprintln!("the change was reverted; {name} keeps running");
    }
}

/// Keeps the last valid variables in `newest`. Prints each warning once for as long as its cause lasts.
async fn follow(
    client: &Client,
    mapping: &Mapping,
    newest: watch::Sender<Variables>,
    mut printed: BTreeSet<String>,
) -> Infallible {
    let follow_all = || select_all(mapping.prefixes.iter().map(|prefix| client.follow(prefix)));
    let mut updates = follow_all();
    loop {
        let layers = read_after_change(client, mapping, &mut updates).await;
        let has_ended = layers.is_err();
        let environment = match layers {
            Ok(layers) => mapping.environment(&layers),
            // The client reports an outage itself. New streams wait for its end, and then cause another read.
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                updates = follow_all();
                continue;
            }
            Err(error) => Err(error.into()),
        };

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
            updates = follow_all();
        }
    }
}

/// Waits for an update and for [`BATCH_WINDOW`], and reads the keys. The updates themselves are not used, because the
/// streams of several prefixes may each be at another revision.
async fn read_after_change(
    client: &Client,
    mapping: &Mapping,
    updates: &mut SelectAll<Updates>,
) -> Result<Vec<Layer>, Error> {
    updates.next().await.expect("a stream ends only after an error")?;

    let deadline = Instant::now() + BATCH_WINDOW;
    while Instant::now() < deadline
        && let Ok(Some(update)) = timeout_at(deadline, updates.next()).await
    {
        update?;
    }
    read(client, &mapping.prefixes).await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reverted_change_cancels_only_its_own_delayed_restart() {
        const JITTER: Duration = Duration::from_secs(60);
        // A delay of zero would leave no time for the revert.
        fastrand::seed(1);
        let port = |value: &'static str| Variables::from([("PORT".to_owned(), value.into())]);
        let running = port("1");
        let (sender, mut newest) = watch::channel(running.clone());
        let mut due = pin!(restart_due(
            OsStr::new("server"),
            Some(JITTER),
            &running,
            &mut newest
        ));

        sender.send_replace(port("2"));
        assert!(due.as_mut().now_or_never().is_none(), "the restart is delayed");
        sender.send_replace(port("1"));
        assert!(timeout(2 * JITTER, &mut due).await.is_err(), "it is cancelled");

        sender.send_replace(port("3"));
        assert!(timeout(2 * JITTER, due).await.is_ok(), "the next change counts");
    }
}
