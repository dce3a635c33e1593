//! `send`: writes random keys and values to the leader.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::v1::Role;
use kvorum_client::{Client, Error};
use kvorum_model::units::format_duration;
use serde_json::json;
use tokio::task::JoinSet;

use crate::commands::status::{self, Answer};
use crate::{ClientArgs, LONG_TIMEOUT, run_client};

/// Time limit for the status requests that find the leader.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of progress lines per run. They replace the progress bar if standard error is not a terminal.
const LINES: u64 = 10;

/// Write random keys
#[derive(Args)]
#[command(before_help = example(&["kvorum send 1000"]))]
pub struct SendArgs {
    /// Number of keys to write
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pairs: u64,
    /// Number of concurrent writes
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    in_flight: u16,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Writes `args.pairs` random key-value pairs.
pub fn run(args: SendArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: SendArgs) -> Result<(), Failure> {
    // Any member accepts writes, but sending them to the leader saves a forwarding hop.
    let answers = status::ask(
        args.client.endpoints.clone(),
        &args.client.identity()?,
        ASK_TIMEOUT,
    )
    .await?;
    let order = leader_first(&answers, &args.client.endpoints);
    let leader = order.first().cloned().unwrap_or_default();
    let client = ClientArgs {
        endpoints: order,
        ..args.client.clone()
    }
    .client(LONG_TIMEOUT)?;
    let progress = Progress::of(args.pairs);
    let started = Instant::now();
    let mut running: JoinSet<Result<(), Error>> = JoinSet::new();
    let (mut begun, mut written) = (0, 0);
    while written < args.pairs {
        while begun < args.pairs && running.len() < args.in_flight.into() {
            running.spawn(write_one(client.clone()));
            begun += 1;
        }
        let done = running.join_next().await.expect("some are in flight");
        let done = done.map_err(|error| Failure::error(format!("a write was aborted: {error}")))?;
        if let Err(error) = done {
            progress.end();
            let context = format!("stopped, at least {written} of {} pairs written", args.pairs);
            return Err(Failure::from(error).context(&context));
        }
        written += 1;
        progress.report(written);
    }
    progress.end();
    let elapsed = started.elapsed();
    if args.client.json() {
        println!(
            "{}",
            json!({"pairs": written, "leader": leader, "seconds": elapsed.as_secs_f64()})
        );
    } else {
        let rate = written as f64 / elapsed.as_secs_f64().max(1e-6);
        let took = format_duration(Duration::from_millis(elapsed.as_millis() as u64));
        println!("{written} pairs written through {leader} in {took}, {rate:.0} per second");
    }
    Ok(())
}

async fn write_one(client: Client) -> Result<(), Error> {
    let random = || format!("{:016x}", fastrand::u64(..));
    client.put(random(), random()).await.map(drop)
}

/// Reorders `endpoints` so that the leader comes first.
fn leader_first(answers: &[Answer], endpoints: &[String]) -> Vec<String> {
    let leads = |answer: &&Answer| {
        let status = answer.status.as_ref();
        status.is_ok_and(|status| status.role() == Role::Leader && status.majority_contact)
    };
    let leader = answers.iter().find(leads).map(|answer| answer.endpoint.clone());
    let others = endpoints
        .iter()
        .filter(|endpoint| Some(*endpoint) != leader.as_ref());
    leader.iter().chain(others).cloned().collect()
}

/// Shows a progress bar on a terminal. Without a terminal, prints progress as lines of text.
struct Progress {
    total: u64,
    bar: ProgressBar,
}

impl Progress {
    fn of(total: u64) -> Progress {
        let bar = match std::io::stderr().is_terminal() {
            true => {
                let style = ProgressStyle::with_template("{bar:40} {pos}/{len} pairs  {eta} left")
                    .expect("the template is well-formed");
                ProgressBar::new(total).with_style(style)
            }
            false => ProgressBar::hidden(),
        };
        Progress { total, bar }
    }

    fn report(&self, written: u64) {
        self.bar.set_position(written);
        let tenth = |written: u64| u128::from(written) * u128::from(LINES) / u128::from(self.total);
        if self.bar.is_hidden() && tenth(written) > tenth(written - 1) {
            eprintln!("{written} of {} pairs written", self.total);
        }
    }

    fn end(&self) {
        self.bar.finish_and_clear();
    }
}
