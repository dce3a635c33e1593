//! `put`: writes a key.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_client::proto::etcd;
use kvorum_client::{Client, Error};
use serde_json::json;

use crate::commands::lease::{hex, parse_id, parse_ttl};
use crate::record::{Record, revision};
use crate::{ClientArgs, Output, TIMEOUT, bytes, key, run_client};

/// Maximum size of a value on standard input, in bytes. Servers accept far less by default.
const STDIN_BYTES_MAX: u64 = 64 << 20;

/// Write a key
#[derive(Args)]
#[command(visible_alias = "set")]
#[command(before_help = example(&["kvorum put greeting hello", "kvorum put workers/1 busy --ttl 30s"]))]
pub struct PutArgs {
    /// Key
    key: OsString,
    /// Value; read from standard input if omitted
    value: Option<OsString>,
    /// Lease to attach the key to, as printed by `lease grant`. The key is deleted when the lease ends
    #[arg(long, value_name = "ID", value_parser = parse_id)]
    lease: Option<i64>,
    /// Delete the key after this time, by a lease of its own. A later put of the key without --ttl keeps it
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, conflicts_with = "lease")]
    ttl: Option<i64>,
    /// Print the previous record, too
    #[arg(long)]
    prev_kv: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// Writes a key.
pub fn run(args: PutArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

pub(crate) async fn execute(args: PutArgs) -> Result<(), Failure> {
    let client = args.client.client(TIMEOUT)?;
    let key = key(args.syntax.read(args.key)?)?;
    let value = match args.value {
        Some(value) => bytes(value),
        None => {
            kvorum_cli::password::check_before_data(&client).await?;
            stdin_value()?
        }
    };
    let granted = match args.ttl {
        Some(ttl) => Some(grant(&client, ttl).await?),
        None => None,
    };
    let request = etcd::PutRequest {
        key,
        value,
        lease: granted
            .as_ref()
            .map(|granted| granted.id)
            .or(args.lease)
            .unwrap_or(0),
        prev_kv: args.prev_kv,
        ..Default::default()
    };
    let answer = client.put_request(request).await;
    if let (Err(Error::Rejected { .. }), Some(granted)) = (&answer, &granted) {
        // If this fails too, the empty lease expires by itself.
        let _ = client.lease_revoke(granted.id).await;
    }
    let answer = answer?;
    let mut out = Output::start();
    if args.client.json() {
        let prev_kv = answer.prev_kv.as_ref().map(Record::from);
        let mut line = json!({"revision": revision(answer.header.as_ref())});
        if args.prev_kv {
            line["prev_kv"] = json!(prev_kv);
        }
        if let Some(granted) = granted {
            line["lease"] = json!(hex(granted.id));
            line["ttl"] = json!(granted.ttl);
        }
        out.json(&line)?;
    } else {
        out.line(b"OK")?;
        if let Some(prev) = &answer.prev_kv {
            out.value_line(&prev.value)?;
        }
    }
    out.end()
}

async fn grant(client: &Client, ttl: i64) -> Result<etcd::LeaseGrantResponse, Failure> {
    let granted = client.lease_grant(ttl, 0).await.map_err(|error| match error {
        // Whether the lease exists does not matter.
        Error::Unknown { message } => Error::Unavailable { message },
        error => error,
    })?;
    if granted.ttl > ttl {
        eprintln!("--ttl is raised to {}s, the cluster's minimum", granted.ttl);
    }
    Ok(granted)
}

fn stdin_value() -> Result<Bytes, Failure> {
    if std::io::stdin().is_terminal() {
        eprintln!("reading the value from standard input; end with Ctrl-D");
    }
    let mut value = Vec::new();
    let mut input = std::io::stdin().lock().take(STDIN_BYTES_MAX + 1);
    input.read_to_end(&mut value).map_err(|error| {
        Failure::error(format!(
            "cannot read the value: {}",
            kvorum_cli::failure::os(&error)
        ))
    })?;
    if value.len() as u64 > STDIN_BYTES_MAX {
        return Err(Failure::usage(
            "the value on standard input exceeds 64MiB, the maximum of this command",
        ));
    }
    Ok(value.into())
}
