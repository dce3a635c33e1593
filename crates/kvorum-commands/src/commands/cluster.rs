//! `cluster`: founds and resizes a cluster whose members were started with `--discover`.

use std::time::Duration;

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_client::proto::v1::ResizeResponse;
use kvorum_client::{Code, Error};
use serde_json::json;

use crate::patience::{Patience, Setback};
use crate::{ClientArgs, Output, TIMEOUT, block_on};

/// A permission to found ends after five seconds, so no attempt to renew it may take longer.
const FOUND_TIMEOUT: Duration = Duration::from_secs(3);

/// Bootstrap or resize a cluster with automatic membership
#[derive(Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Bootstrap a cluster from empty members; changes nothing if it exists
    Found {
        /// Bootstrap an empty cluster although a backup, a peer or data that was set aside shows that a cluster existed
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        client: ClientArgs,
    },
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

/// Runs a `cluster` command.
///
/// # Errors
/// The request is refused, or the cluster does not reach the state in time.
pub fn run(ClusterArgs { action }: ClusterArgs) -> Result<(), Failure> {
    block_on(async {
        match action {
            Action::Found {
                force,
                patience,
                client,
            } => found(force, patience, client).await,
            Action::Resize {
                size,
                patience,
                client,
            } => resize(size, patience, &client).await,
        }
    })
}

async fn found(force: bool, patience: Patience, args: ClientArgs) -> Result<(), Failure> {
    // There are no users before there is a cluster.
    let mut identity = args.identity()?;
    identity.credentials = None;
    let endpoints = args.client(TIMEOUT)?.endpoints();
    let attempt = async || {
        // A new client looks the names up again, and may reach another member.
        let client = identity.client(endpoints.clone(), args.timeout.unwrap_or(FOUND_TIMEOUT))?;
        let response = match force {
            true => client.cluster_found_by_force().await?,
            false => client.cluster_found().await?,
        };
        match response.waits_for {
            nothing if nothing.is_empty() => Ok(()),
            why => Err(Setback::Waits(why)),
        }
    };
    patience.repeat(attempt).await?;
    let mut out = Output::start();
    match args.json() {
        true => out.json(&json!({"exists": true}))?,
        false => out.line(b"The cluster exists.")?,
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
