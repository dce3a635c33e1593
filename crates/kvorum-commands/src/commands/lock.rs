//! `lock`: acquires a lock, and can run a command while it holds it. [`concurrency`] says when the lock is lost.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use kvorum_cli::child::passed_on;
use kvorum_cli::concurrency::{self, Interruption, Lease, TTL_S_MAX, Timing};
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_cli::job::STOP_TIMEOUT_HELP;
use kvorum_cli::records::record::{ExportLine, revision};
use kvorum_model::units::{parse_duration, parse_seconds};
use serde_json::json;

use crate::acquire::{Attempt, Goal};
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// Hold a lock while a command runs, or until interrupted
#[derive(Args)]
#[command(before_help = example(&["kvorum lock nightly -- ./backup.sh"]))]
#[command(
    mut_arg("timeout", |arg| arg.help("Give up if the lock is not acquired within this time [default: no limit]")),
    after_help = "Exits with the exit code of COMMAND, or with 6 if --no-wait or --timeout gives up while another \
                  process holds the lock. `kvorum --help` lists the other codes."
)]
pub struct LockArgs {
    /// Name of the lock
    name: OsString,
    /// Command to run while the lock is held; its exit code is returned. Without a command, the lock is held until
    /// interrupted
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Give up at once if another process holds the lock
    #[arg(long)]
    no_wait: bool,
    /// Time to live of the lock's lease; without renewals, the lock is given up when a third is left [default: 30s, or 20s
    /// more than --stop-timeout]
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| parse_seconds(text, 1..=TTL_S_MAX))]
    ttl: Option<i64>,
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "command", help = STOP_TIMEOUT_HELP)]
    stop_timeout: Option<Duration>,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Runs `lock`: acquires the lock and holds it.
pub fn run(args: LockArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: LockArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    if !args.command.is_empty() {
        kvorum_cli::password::check_before_child(&client).await?;
    }
    let json = args.client.json();
    let name = bytes(args.name);
    let attempt = Attempt::start(&client, Goal::Lock, &name, args.client.timeout);
    let mut interruption = Interruption::listen()?;
    let timing = match args.ttl {
        Some(ttl_s) => Timing::of_ttl(ttl_s),
        None => Timing::of_stop_timeout(args.stop_timeout),
    };
    let lease = tokio::select! {
        granted = Lease::grant(&client, timing) => granted?,
        () = interruption.wait() => return Err(interrupted()),
    };
    let id = lease.id;
    let waiting = async {
        tokio::select! {
            held = lease.acquire(client.lock(name.clone(), id)) => Ok(held?),
            () = interruption.wait() => Err(interrupted()),
            failure = attempt.wait(id), if !args.no_wait => Err(failure),
            failure = attempt.refuse_to_wait(id), if args.no_wait => Err(failure),
        }
    };
    let result = match lease
        .during("the lease was lost before the lock was acquired", waiting)
        .await
    {
        Ok(held) => {
            let revision = revision(held.header.as_ref());
            match args.command.is_empty() {
                true => hold(&lease, interruption, &held.key, revision, json).await,
                false => {
                    let program = concurrency::program(&args.command, &held.key, revision);
                    let loss = lease.loss(&held.key, revision);
                    lease
                        .run_job(program, args.stop_timeout, loss, interruption)
                        .await
                        .and_then(passed_on)
                }
            }
        }
        Err(failure) => Err(failure),
    };
    lease.end(result).await
}

fn interrupted() -> Failure {
    Failure::new(Code::Error, "interrupted before the lock was acquired")
}

/// Prints the lock's key and holds the lock until a signal arrives.
async fn hold(
    lease: &Lease,
    mut interruption: Interruption,
    key: &[u8],
    revision: i64,
    json: bool,
) -> Result<(), Failure> {
    let mut out = Output::start();
    if json {
        let ExportLine { key, key_b64, .. } = ExportLine::new(key, b"");
        let mut line = json!({"revision": revision, "lease": format!("{:016x}", lease.id)});
        match key {
            Some(key) => line["key"] = json!(key),
            None => line["key_b64"] = json!(key_b64),
        }
        out.json(&line)?;
    } else {
        out.key_line(key)?;
    }
    out.end()?;
    tokio::select! {
        () = interruption.wait() => Ok(()),
        reason = lease.notice_of_loss(key, revision) => Err(Failure::error(format!("lock lost: {reason}"))),
    }
}
