//! `cluster`: bootstraps and resizes a cluster whose members were started with `--discover`.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_client::proto::v1::moment_request::Moment;
use kvorum_client::proto::v1::{MomentRequest, ResizeResponse};
use kvorum_client::{Client, Code, Error};
use serde_json::{Value, json};

use crate::patience::{Patience, Setback};
use crate::{ClientArgs, Output, TIMEOUT, block_on};

/// A permission to found ends after five seconds, so no attempt to renew it may take longer.
const FOUND_TIMEOUT: Duration = Duration::from_secs(3);

/// Bootstrap a cluster, or resize one with automatic membership
#[derive(Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Bootstrap a cluster from empty members; changes nothing if it exists
    Bootstrap(BootstrapArgs),
    /// The former spelling of `kvorum cluster bootstrap`
    #[command(hide = true)]
    Found(BootstrapArgs),
    /// Set the number of members, and wait until those beyond it have left
    #[command(
        after_help = "Stop members only after this command has succeeded. New members join when they are started."
    )]
    Resize {
        /// The number of members
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        size: u32,
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        client: ClientArgs,
    },
}

#[derive(Args)]
struct BootstrapArgs {
    /// Bootstrap an empty cluster although the backup cannot be read, or a backup, a peer or data that was set aside shows that a cluster existed
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs a `cluster` command.
///
/// # Errors
/// The request is refused, or the cluster does not reach the state in time.
pub fn run(ClusterArgs { action }: ClusterArgs) -> Result<(), Failure> {
    block_on(async {
        match action {
            Action::Bootstrap(args) => bootstrap(&args).await,
            Action::Found(args) => {
                permit(&args).await?;
                print(&args.client, &json!({"exists": true}), "The cluster exists.")
            }
            Action::Resize {
                size,
                patience,
                client,
            } => resize(size, patience, &client).await,
        }
    })
}

async fn bootstrap(args: &BootstrapArgs) -> Result<(), Failure> {
    let began = Instant::now();
    let Serving { client, has_waited } = permit(args).await?;
    // Members also wait while an existing cluster restarts, so only the data shows what has happened.
    let check = async || Ok(was_empty_at(&client, began).await?);
    let (is_created, line) = if !has_waited {
        (Some(false), "The cluster already exists, so nothing was changed.")
    } else if args.patience.repeat(check).await? {
        (Some(true), "Bootstrapped a new, empty cluster.")
    } else {
        (
            None,
            "The cluster serves its earlier data, or the initial data from its settings.",
        )
    };
    print(
        &args.client,
        &json!({"exists": true, "created": is_created}),
        line,
    )
}

/// A cluster that serves clients.
struct Serving {
    client: Client,
    /// Whether a member was waiting when it got the permission.
    has_waited: bool,
}

/// Renews the permission to bootstrap until the cluster serves.
async fn permit(
    BootstrapArgs {
        force,
        patience,
        client: args,
    }: &BootstrapArgs,
) -> Result<Serving, Failure> {
    // There are no users before there is a cluster.
    let mut identity = args.identity()?;
    (identity.credentials, identity.token) = (None, None);
    let endpoints = args.client(TIMEOUT)?.endpoints();
    let mut has_waited = false;
    let attempt = async || {
        // A new client looks the names up again, and may reach another member.
        let client = identity.client(endpoints.clone(), args.timeout.unwrap_or(FOUND_TIMEOUT))?;
        let response = match force {
            true => client.cluster_found_by_force().await?,
            false => client.cluster_found().await?,
        };
        if response.waits_for.is_empty() {
            return Ok(Serving { client, has_waited });
        }
        has_waited = true;
        Err(Setback::Waits(response.waits_for))
    };
    patience.repeat(attempt).await
}

/// Whether the cluster had no write before `instant`. Waiting clients may have written since.
async fn was_empty_at(client: &Client, instant: Instant) -> Result<bool, Error> {
    const FIRST_WRITE: i64 = 2;
    let ask = async |moment| {
        client
            .inspect()
            .serializable(true)
            .moment(MomentRequest { moment })
            .await
    };
    let first = match ask(None).await {
        Ok(newest) if newest.revision < FIRST_WRITE => return Ok(true),
        Ok(_) => ask(Some(Moment::Revision(FIRST_WRITE))).await,
        failed => failed,
    };
    match first {
        Ok(first) => {
            Ok(Duration::from_millis(first.now_ms.saturating_sub(first.time_ms)) <= instant.elapsed())
        }
        Err(error @ (Error::Unavailable { .. } | Error::Unknown { .. })) => Err(error),
        // A new cluster has neither authentication nor a compacted history.
        Err(_) => Ok(false),
    }
}

fn print(args: &ClientArgs, value: &Value, line: &str) -> Result<(), Failure> {
    let mut out = Output::start();
    match args.json() {
        true => out.json(value)?,
        false => out.line(line.as_bytes())?,
    }
    out.end()
}

async fn resize(size: u32, patience: Patience, args: &ClientArgs) -> Result<(), Failure> {
    if size.is_multiple_of(2) {
        eprintln!(
            "warning: {size} members survive no more failures than {}",
            size - 1
        );
    }
    let (client, mut is_set) = (args.client(TIMEOUT)?, false);
    let attempt = async || {
        // Two commands must not set their sizes in turn.
        let state = client.cluster_resize(if is_set { 0 } else { size }).await?;
        is_set = true;
        if state.size != size {
            let message = format!(
                "another command has set the size to {}; stop no member",
                state.size
            );
            return Err(Setback::Failed(Error::Rejected {
                code: Code::Aborted,
                message,
            }));
        }
        match state.leaving.is_empty() {
            true => Ok(state),
            false => Err(Setback::Waits(format!(
                "the size is {size}; {} will leave while a majority of the others runs; do not stop them yet",
                state.leaving.join(", ")
            ))),
        }
    };
    let ResizeResponse { awaited, .. } = patience.repeat(attempt).await?;
    let mut out = Output::start();
    match (args.json(), awaited.is_empty()) {
        (true, _) => out.json(&json!({"size": size, "awaited": awaited}))?,
        (false, true) => out.line(format!("The size is {size}.").as_bytes())?,
        (false, false) => out.line(
            format!(
                "The size is {size}. These members join when they run: {}.",
                awaited.join(", ")
            )
            .as_bytes(),
        )?,
    }
    out.end()
}
