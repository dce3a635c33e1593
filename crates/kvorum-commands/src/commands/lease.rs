//! `lease`: grant, revoke, keep-alive, ttl, list.

use std::time::Duration;

use clap::{Args, Subcommand};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::records::record::{ExportLine, revision};
use kvorum_client::Client;
use kvorum_model::units::parse_seconds;
use serde_json::json;

use crate::{ClientArgs, Output, TIMEOUT, run_client};

/// Grant, renew, list and revoke leases
#[derive(Args)]
#[command(before_help = example(&["kvorum lease grant 60s"]))]
pub struct LeaseArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Grant a lease; attach keys to it with `put --lease ID`
    Grant {
        /// Time to live without a renewal; raised to the cluster's minimum if it is smaller
        #[arg(value_name = "DURATION", value_parser = parse_ttl)]
        ttl: i64,
        /// ID of the lease, in hexadecimal [default: chosen by the server]
        #[arg(long, value_parser = parse_id)]
        id: Option<i64>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// ID of the lease, in hexadecimal
        #[arg(value_parser = parse_id)]
        id: i64,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Renew a lease until interrupted
    KeepAlive {
        /// ID of the lease, in hexadecimal
        #[arg(value_parser = parse_id)]
        id: i64,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Show the remaining time of a lease
    Ttl {
        /// ID of the lease, in hexadecimal
        #[arg(value_parser = parse_id)]
        id: i64,
        /// Also list the keys that are attached to the lease
        #[arg(long)]
        keys: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// List the leases
    List {
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl LeaseArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.action {
            Action::Grant { client, .. }
            | Action::Revoke { client, .. }
            | Action::KeepAlive { client, .. }
            | Action::Ttl { client, .. }
            | Action::List { client } => client,
        }
    }
}

/// Whether `ttl` after `id` is the line that `lease grant` prints.
pub fn is_granted_line(id: &str, ttl: &str) -> bool {
    let is_id = id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id
        && ttl
            .strip_suffix('s')
            .is_some_and(|seconds| seconds.parse::<u64>().is_ok())
}

/// Parses a lease ID of up to 16 hexadecimal digits, or the whole line that `lease grant` prints.
pub fn parse_id(text: &str) -> Result<i64, String> {
    let digits = match text.trim().split_once(char::is_whitespace) {
        Some((id, ttl)) if is_granted_line(id, ttl) => id,
        _ => text.trim(),
    };
    let digits = digits.strip_prefix("0x").unwrap_or(digits);
    let plain = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    match u64::from_str_radix(digits, 16) {
        Ok(id) if plain && id != 0 => Ok(id as i64),
        _ => Err(format!("`{text}` is not a lease ID in hexadecimal")),
    }
}

/// Parses the time to live of a lease, in seconds.
pub(crate) fn parse_ttl(text: &str) -> Result<i64, String> {
    parse_seconds(text, 1..=9_000_000_000)
}

pub(crate) fn hex(id: i64) -> String {
    format!("{id:016x}")
}

/// Runs a `lease` command.
pub fn run(args: LeaseArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: LeaseArgs) -> Result<(), Failure> {
    let json = args.client().json();
    let client = args.client().client(TIMEOUT)?;
    let mut out = Output::start();
    match args.action {
        Action::Grant { ttl, id, .. } => {
            let granted = client.lease_grant(ttl, id.unwrap_or(0)).await?;
            let id = hex(granted.id);
            match json {
                true => {
                    out.json(
                        &json!({"revision": revision(granted.header.as_ref()), "id": id, "ttl": granted.ttl}),
                    )?;
                }
                false => out.pair(id.as_bytes(), format!("{}s", granted.ttl).as_bytes())?,
            }
        }
        Action::Revoke { id, .. } => {
            let revoked = client.lease_revoke(id).await?;
            if json {
                out.json(&json!({"revision": revision(revoked.header.as_ref()), "id": hex(id)}))?;
            }
        }
        Action::KeepAlive { id, once, .. } => keep_alive(&client, &mut out, json, id, once).await?,
        Action::Ttl { id, keys, .. } => ttl(&client, &mut out, json, id, keys).await?,
        Action::List { .. } => {
            let found = client.leases().await?;
            let ids: Vec<String> = found.leases.iter().map(|lease| hex(lease.id)).collect();
            match json {
                true => out.json(&json!({"revision": revision(found.header.as_ref()), "leases": ids}))?,
                false => ids.iter().try_for_each(|id| out.line(id.as_bytes()))?,
            }
        }
    }
    out.end()
}

/// Renews the lease three times per TTL.
async fn keep_alive(
    client: &Client,
    out: &mut Output,
    json: bool,
    id: i64,
    once: bool,
) -> Result<(), Failure> {
    loop {
        let renewed = client.lease_keep_alive(id).await?;
        if renewed.ttl <= 0 {
            return Err(lease_not_found(id));
        }
        match json {
            true => out.json(&json!({"id": hex(id), "ttl": renewed.ttl}))?,
            false => out.pair(hex(id).as_bytes(), format!("{}s", renewed.ttl).as_bytes())?,
        }
        out.flush()?;
        if once {
            return Ok(());
        }
        let ttl_ms = u64::try_from(renewed.ttl).unwrap_or(0).saturating_mul(1000);
        tokio::time::sleep(Duration::from_millis(ttl_ms / 3)).await;
    }
}

async fn ttl(client: &Client, out: &mut Output, json: bool, id: i64, with_keys: bool) -> Result<(), Failure> {
    let lease = client.lease_time_to_live(id, with_keys).await?;
    if lease.ttl < 0 {
        return Err(lease_not_found(id));
    }
    if json {
        let mut line = json!({"id": hex(id), "ttl": lease.ttl, "granted_ttl": lease.granted_ttl});
        if with_keys {
            let keys: Vec<_> = lease
                .keys
                .iter()
                .map(|key| {
                    let ExportLine { key, key_b64, .. } = ExportLine::new(key, b"");
                    match key {
                        Some(key) => json!({"key": key}),
                        None => json!({"key_b64": key_b64}),
                    }
                })
                .collect();
            line["keys"] = json!(keys);
        }
        return out.json(&line);
    }
    let lives = format!("{}s of {}s", lease.ttl, lease.granted_ttl);
    out.pair(hex(id).as_bytes(), lives.as_bytes())?;
    lease.keys.iter().try_for_each(|key| out.key_line(key))
}

fn lease_not_found(id: i64) -> Failure {
    Failure::error(format!(
        "lease {} not found: it has ended or never existed",
        hex(id)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_hexadecimal() {
        assert_eq!(parse_id("694d77aa9e38260f"), Ok(0x694d_77aa_9e38_260f));
        assert_eq!(parse_id("0x7b"), Ok(123));
        assert_eq!(parse_id("ffffffffffffffff"), Ok(-1));
        assert_eq!(hex(-1), "ffffffffffffffff");
        assert_eq!(parse_id("000000000000007b\t60s\n"), Ok(123));
        for bad in ["7b 7c", "", "0", "+7", "g", "-1", "10000000000000000"] {
            assert!(parse_id(bad).is_err(), "{bad}");
        }
    }
}
