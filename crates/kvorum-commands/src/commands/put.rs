//! `put`: writes a key.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read};

use bytes::Bytes;
use clap::Args;
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::parse_revision;
use kvorum_cli::records::record::{Record, revision};
use kvorum_cli::{password, stdin};
use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::response_op::Response;
use kvorum_client::{Client, Condition, Error, KeyValue, Op, Txn};
use serde_json::json;

use crate::commands::lease::{hex, parse_id, parse_ttl};
use crate::{ClientArgs, Output, TIMEOUT, bytes, is_dash, key, run_client};

/// Maximum size of a value on standard input, in bytes. Servers accept far less by default.
const STDIN_BYTES_MAX: u64 = 64 << 20;

/// Write a key
#[derive(Args)]
#[command(visible_alias = "set")]
#[command(before_help = example(&["kvorum put greeting hello", "kvorum put workers/1 busy --ttl 30s"]))]
pub struct PutArgs {
    /// Key
    key: OsString,
    /// Value; read from standard input if omitted. Write an empty value as `''`, and a dash as `-- -`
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
    let value = match args.value {
        Some(value) => {
            check_is_literal(&value)?;
            bytes(value)
        }
        None => {
            password::check_before_data(&client).await?;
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

/// Refuses an argument by which other programs read standard input, unless it follows `--`.
fn check_is_literal(value: &OsStr) -> Result<(), Failure> {
    let is_piped = || stdin::is_redirected_here() && (stdin::is_pipe() || stdin::has_unread_bytes());
    let means_input = is_dash(value) || (stdin::is_named_by(value) && is_piped());
    // The parser drops the separator.
    let mut after_separator = std::env::args_os().skip_while(|argument| argument != "--");
    if !means_input || after_separator.any(|argument| argument == value) {
        return Ok(());
    }
    let value = value.display();
    let message = format!("nothing was written: the value `{value}` does not read standard input");
    Err(Failure::usage(message).advise(format!(
        "leave out the value to read the input, or end the command with `-- {value}` to store it literally"
    )))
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

    // Empty input usually comes from a failed producer or an unset variable.
    password::check_data_follows(&value)?;
    if value.is_empty() {
        let failure = Failure::usage("nothing was written: standard input is empty");
        return Err(failure.advise("to store an empty value, use `kvorum put KEY ''`"));
    }
    Ok(value.into())
}
