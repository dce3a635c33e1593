//! `elect`: wins or observes an election. [`kvorum_cli::concurrency`] says when the leadership is lost.

use std::ffi::OsString;

use clap::Args;
use kvorum_cli::concurrency::{Interruption, Lease, TTL_S_MAX, Timing};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::records::record::Record;
use kvorum_client::Client;
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_model::units::parse_seconds;

use crate::acquire::{Attempt, Goal};
use crate::{ClientArgs, Output, TIMEOUT, bytes, run_client};

/// Take part in a leader election, or observe it
#[derive(Args)]
#[command(before_help = example(&["kvorum elect scheduler host-1", "kvorum elect scheduler --listen"]))]
#[command(
    mut_arg("timeout", |arg| arg.help("Give up if the election is not won within this time [default: no limit]")),
    after_help = "Exits with code 6 if --timeout expires while another process is the leader. \
                  `kvorum --help` lists the other codes."
)]
pub struct ElectArgs {
    /// Name of the election
    name: OsString,
    /// Value to publish while this process is the leader
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    value: Option<OsString>,
    /// Print the key and value of the leader, and of each new leader, until interrupted
    #[arg(short, long)]
    listen: bool,
    /// Time to live of the leader's lease; without renewals, leadership is given up when a third is left
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = |text: &str| parse_seconds(text, 1..=TTL_S_MAX))]
    ttl: i64,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Runs `elect`: campaigns in an election, or observes it.
pub fn run(args: ElectArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: ElectArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let json = args.client.json();
    let name = bytes(args.name);
    let Some(value) = args.value.map(bytes) else {
        return listen(&client, name, json).await;
    };
    let attempt = Attempt::start(&client, Goal::Election, &name, args.client.timeout);
    let mut interruption = Interruption::listen()?;
    let lease = tokio::select! {
        granted = Lease::grant(&client, Timing::of_ttl(args.ttl)) => granted?,
        () = interruption.wait() => return Ok(()),
    };
    let id = lease.id;
    let leading = async {
        let won = tokio::select! {
            won = lease.acquire(client.campaign(name.clone(), id, value.clone())) => won?,
            () = interruption.wait() => return Ok(()),
            failure = attempt.wait(id) => return Err(failure),
        };
        let leader = won.leader.unwrap_or_default();
        let record = client.get(leader.key.clone()).await?;
        let record = record.ok_or_else(|| Failure::error("leadership lost: its key was deleted"))?;
        print(&record, json)?;
        tokio::select! {
            () = interruption.wait() => Ok(()),
            reason = lease.notice_of_loss(&leader.key, leader.rev) => Err(Failure::error(format!("leadership lost: {reason}"))),
        }
    };
    let result = lease
        .during("leadership lost: its lease could not be renewed", leading)
        .await;
    lease.end(result).await
}

async fn listen(client: &Client, name: bytes::Bytes, json: bool) -> Result<(), Failure> {
    let mut observer = client.observe(name);
    let mut interruption = Interruption::listen()?;
    loop {
        tokio::select! {
            answer = observer.next() => {
                if let Some(record) = answer?.kv {
                    print(&record, json)?;
                }
            }
            () = interruption.wait() => return Ok(()),
        }
    }
}

fn print(record: &KeyValue, json: bool) -> Result<(), Failure> {
    let mut out = Output::start();
    match json {
        true => out.json(&Record::from(record))?,
        false => out.pair(&record.key, &record.value)?,
    }
    out.end()
}
