//! `put`: writes a key.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::parse_revision;
use kvorum_client::proto::etcd::{self, request_op::Request, response_op::Response};
use kvorum_client::{Client, Condition, Error, KeyValue, Op, Txn};
use serde_json::json;

use crate::commands::lease::{hex, parse_id, parse_ttl};
use crate::inspect::guard;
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
    /// Delete the key after this time, by a lease of its own. Writing the key again without --ttl removes the expiry
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, conflicts_with = "lease")]
    ttl: Option<i64>,
    /// Write only if the key does not exist; otherwise exit with 1
    #[arg(long, conflicts_with = "if_revision")]
    if_absent: bool,
    /// Write only if the key was last written at this revision, its mod_revision; otherwise exit with 1
    #[arg(long, value_name = "REVISION", value_parser = parse_revision)]
    if_revision: Option<i64>,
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
    let reads_input = args.value.is_none();
    let value = match args.value {
        Some(value) => bytes(value),
        None => {
            kvorum_cli::password::check_before_data(&client).await?;
            let value = stdin_value()?;
            kvorum_cli::password::warn_if_no_value_follows(&value);
            value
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
    let emptying = (reads_input && request.value.is_empty()).then(|| request.clone());
    let answer = match args.if_revision.or(args.if_absent.then_some(0)) {
        Some(expected) => put_if_revision(&client, request, expected).await,
        None => client.put_request(request).await.map_err(PutError::Request),
    };
    if let Err(PutError::Conflict(_) | PutError::Request(Error::Rejected { .. })) = &answer
        && let Some(granted) = &granted
    {
        // If this fails too, the empty lease expires by itself.
        let _ = client.lease_revoke(granted.id).await;
    }
    let answer = answer?;
    if let Some(request) = emptying {
        warn_if_erased(&client, &args.client, &request, revision(answer.header.as_ref())).await;
    }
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

/// Empty input usually comes from a failed producer or an unset variable. The old value is read after the write, because
/// `prev_kv` would fail the write of a user who may not read.
async fn warn_if_erased(client: &Client, args: &ClientArgs, put: &etcd::PutRequest, revision: i64) {
    let key = escape::key(&put.key);
    let request = etcd::RangeRequest {
        key: put.key.clone(),
        revision: revision - 1,
        ..Default::default()
    };
    let Ok(before) = client.range(request).await else {
        eprintln!("warning: standard input was empty, so the value of `{key}` is now empty");
        return;
    };
    if before.kvs.iter().all(|record| record.value.is_empty()) {
        return;
    }
    eprintln!("warning: standard input was empty, so the value of `{key}` was erased");
    if let Some(undo) = guard::undo_of(client, &put.key, revision).await {
        let undo = undo
            .flag("--exact", true)
            .flag("--include-leased", put.lease != 0);
        // An expiry is a later change of the key, and `undo` restores no key whose lease has ended.
        let deadline = match put.lease != 0 || before.kvs.iter().any(|record| record.lease != 0) {
            true => "while the history is kept and the lease is alive",
            false => "while the history is kept",
        };
        eprintln!("to get it back {deadline}: {}", undo.for_client(args));
    }
}

pub(crate) enum PutError {
    /// The key does not have the expected revision, so nothing was written.
    Conflict(Failure),
    Request(Error),
}

impl From<PutError> for Failure {
    fn from(error: PutError) -> Self {
        match error {
            PutError::Conflict(failure) => failure,
            PutError::Request(error) => error.into(),
        }
    }
}

/// Writes a key if it was last written at the revision `expected`. A missing key has revision 0.
pub(crate) async fn put_if_revision(
    client: &Client,
    request: etcd::PutRequest,
    expected: i64,
) -> Result<etcd::PutResponse, PutError> {
    let key = request.key.clone();
    let txn = Txn::new()
        .when(Condition::modified_at(&key, expected))
        .then(Request::RequestPut(request).into())
        .otherwise(Op::get(&key));
    let mut answer = client.txn(txn.into()).await.map_err(PutError::Request)?;

    match answer.responses.pop().and_then(|operation| operation.response) {
        Some(Response::ResponsePut(put)) => Ok(etcd::PutResponse {
            header: answer.header,
            ..put
        }),
        Some(Response::ResponseRange(found)) => {
            Err(PutError::Conflict(conflict(&key, expected, found.kvs.first())))
        }
        _ => Err(PutError::Request(Error::Protocol(
            "a transaction without the result of its operation".to_owned(),
        ))),
    }
}

fn conflict(key: &[u8], expected: i64, found: Option<&KeyValue>) -> Failure {
    let state = match found {
        None => "does not exist".to_owned(),
        Some(_) if expected == 0 => "already exists".to_owned(),
        Some(found) => format!(
            "was last written at revision {}, not {expected}",
            found.mod_revision
        ),
    };
    Failure::error(format!("nothing was written: key `{}` {state}", escape::key(key)))
        .advise("`kvorum history KEY` shows its changes")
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
