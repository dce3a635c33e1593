//! `promote`: lets a standby take over from etcd.

use std::time::{Duration, Instant};

use clap::Args;
use kvorum_cli::failure::{Code, Failure};
use kvorum_cli::help::example;
use kvorum_client::proto::v1::{FollowPhase, FollowResponse};
use kvorum_client::{Client, Error};

use crate::{ClientArgs, Output, TIMEOUT, run_client, standby};

const POLL: Duration = Duration::from_millis(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A leader reports each second. After so long without a report, it does not work on the promotion.
const SILENCE_MS: u64 = 15_000;
/// The default time limit of `--check`, which waits for a hash on both sides.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Let a standby take over from etcd
#[derive(Args)]
#[command(before_help = example(&["kvorum promote --endpoints 10.0.0.4:2379"]))]
#[command(
    after_help = "Stops etcd's writes with an alarm, copies the last changes, and compares HashKV. If that fails, etcd takes \
                  writes again. The promotion goes on if this command is interrupted."
)]
pub struct PromoteArgs {
    /// Only compare HashKV and check the quotas. One member of etcd applies no write while it hashes
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Promotes a standby, and waits for the result.
///
/// # Errors
/// The promotion is refused or cancelled, or its result is unknown.
pub fn run(PromoteArgs { check, client: args }: PromoteArgs) -> Result<(), Failure> {
    run_client(args.clone(), async {
        let client = args.client(TIMEOUT)?;
        if check {
            let leader = leader(&args, &client)
                .await?
                .with_timeout(args.timeout.unwrap_or(CHECK_TIMEOUT));
            return print(&args, &leader.standby_check().await.map_err(refusal)?);
        }
        let unknown = |why: &dyn std::fmt::Display| {
            let text = format!(
                "{why}; etcd may refuse writes until this cluster works again; `kvorum status` then shows the result"
            );
            Failure::new(Code::Unknown, text)
        };
        let mut state = client.follow_promote().await.map_err(refusal)?;
        let (attempt, mut reported) = (state.promotions, Instant::now());
        // Another member may answer that has not applied the beginning yet.
        while state.phase() == FollowPhase::Promoting || state.promotions < attempt {
            if state.contact_age_ms > SILENCE_MS {
                return Err(unknown(&"no leader carries out the promotion"));
            }
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                eprintln!("still copying and comparing, at revision {}", state.revision);
            }
            tokio::time::sleep(POLL).await;
            state = client.follow_status().await.map_err(|error| unknown(&error))?;
        }
        if state.phase() != FollowPhase::Promoted {
            return Err(Failure::error(format!(
                "the promotion was cancelled: {}; this cluster lets etcd take writes again as soon as it reaches it",
                state.why
            )));
        }
        print(&args, &state)
    })
}

fn refusal(error: Error) -> Failure {
    match error {
        Error::Rejected {
            code: kvorum_client::Code::Unimplemented,
            ..
        } => Failure::usage(
            "this server is no standby; point --endpoints at the kvorum that runs with --standby-of",
        ),
        error => error.into(),
    }
}

/// A client for the leader alone. The given endpoints come first, because advertised URLs may be unreachable from here.
async fn leader(args: &ClientArgs, client: &Client) -> Result<Client, Failure> {
    let status = client.status().await.map_err(refusal)?;
    let leading = status
        .members
        .into_iter()
        .filter(|member| member.id == status.leader_id);
    let advertised = leading.flat_map(|member| member.client_urls);
    let identity = args.identity()?;
    for endpoint in client.endpoints().into_iter().chain(advertised) {
        let candidate = identity.client(vec![endpoint], TIMEOUT)?;
        match candidate
            .status()
            .await
            .ok()
            .filter(|own| own.member_id == status.leader_id)
        {
            // It would answer without a check.
            Some(own) if own.version.starts_with("0.3.") => {
                return Err(Failure::error(format!(
                    "cannot check: the leader runs kvorum {}; upgrade it",
                    own.version
                )));
            }
            Some(_) => return Ok(candidate),
            None => {}
        }
    }
    Err(Failure::new(
        Code::Unavailable,
        "cannot reach the leader, which does the check; see `kvorum status`, and name it in --endpoints",
    ))
}

fn print(args: &ClientArgs, state: &FollowResponse) -> Result<(), Failure> {
    let mut out = Output::start();
    match args.json() {
        true => out.json(&standby::to_json(state))?,
        false => out.line(standby::describe(state).as_bytes())?,
    }
    out.end()
}
