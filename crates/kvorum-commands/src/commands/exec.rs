//! `exec`: runs a program with the keys of some prefixes as environment variables.
//!
//! Without `--watch`, the program replaces this process, so signals and the exit code need no forwarding.

mod variables;
mod watching;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kvorum_cli::child::{self, CREDENTIALS_VARIABLES};
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::job::{Program, STOP_TIMEOUT_HELP};
use kvorum_cli::password;
use kvorum_cli::records::record;
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::{Client, Error, ErrorKind, prefix_range};
use kvorum_model::units::parse_duration;

use self::variables::{Layer, Mapping, Variables};
use crate::{ClientArgs, TIMEOUT, bytes, run_client};

const AFTER_HELP: &str = "\
The name of a variable is the key without the prefix, in upper case, with `_` for all but letters and digits: app/db/host \
becomes DB_HOST. All values are from one revision. The program does not inherit KVORUM_USER or a token. Exits with the exit code of \
COMMAND, or with 3 if no prefix has keys.";

/// Attempts to read all prefixes at one revision, if compactions interfere.
const READS_MAX: usize = 3;

/// Run a program with keys as its environment variables
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum exec --prefix app/ --trim -- ./server",
    "kvorum exec --prefix common/ --prefix app/ --trim --watch -- ./server",
]))]
#[command(after_help = AFTER_HELP)]
pub struct ExecArgs {
    /// Prefix of the keys. If several prefixes set a variable, the last one wins
    #[arg(long, value_name = "PREFIX", required = true)]
    prefix: Vec<OsString>,
    /// Program to run, and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Drop byte order marks, and the final line ends of one-line values
    #[arg(long)]
    trim: bool,
    /// Restart the program when its variables change. It keeps running while the cluster is unavailable
    #[arg(long)]
    watch: bool,
    /// Delay each restart by a random time up to this, so that a fleet does not restart at once
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "watch")]
    jitter: Option<Duration>,
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "watch", help = STOP_TIMEOUT_HELP)]
    stop_timeout: Option<Duration>,
    /// Let keys replace inherited variables, except those that need --allow
    #[arg(long)]
    overwrite: bool,
    /// Variables that keys may set even if they are inherited or control the loader or the shell, such as PATH;
    /// comma-separated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allow: Vec<String>,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

pub fn run(args: ExecArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: ExecArgs) -> Result<(), Failure> {
    let prefixes = args
        .prefix
        .iter()
        .map(|prefix| args.syntax.read(prefix.clone()).map(bytes));
    let mapping = Mapping {
        prefixes: prefixes.collect::<Result<_, _>>()?,
        trims: args.trim,
        inherited: std::env::vars_os().collect(),
        may_overwrite: args.overwrite,
        allowed: args.allow.clone(),
    };
    let client = args.client.client(TIMEOUT)?;
    password::check_before_child(&client).await?;
    let environment = mapping.environment(&read(&client, &mapping.prefixes).await?)?;
    for warning in &environment.warnings {
        eprintln!("warning: {warning}");
    }

    if args.watch {
        return watching::run(&client, &mapping, &args, environment).await;
    }
    let mut command = program(&args.command, &environment.variables).command();
    let error = command.exec();
    Err(child::cannot_run(&command, &error))
}

/// Reads all prefixes at one revision.
async fn read(client: &Client, prefixes: &[Bytes]) -> Result<Vec<Layer>, Error> {
    for _ in 1..READS_MAX {
        match read_once(client, prefixes).await {
            Err(error) if error.kind() == ErrorKind::Compacted => {}
            result => return result,
        }
    }
    read_once(client, prefixes).await
}

async fn read_once(client: &Client, prefixes: &[Bytes]) -> Result<Vec<Layer>, Error> {
    let mut revision = 0;
    let mut layers = Vec::new();
    for prefix in prefixes {
        // An environment holds only a few MiB, so the read needs no pages.
        let (key, range_end) = prefix_range(prefix);
        let request = RangeRequest {
            key,
            range_end,
            revision,
            ..Default::default()
        };
        let response = client.range(request).await?;
        if revision == 0 {
            revision = record::revision(response.header.as_ref());
        }
        layers.push(Layer {
            prefix: prefix.clone(),
            records: response.kvs,
        });
    }
    Ok(layers)
}

fn program(words: &[OsString], variables: &Variables) -> Program {
    let mut changes = Vec::from(CREDENTIALS_VARIABLES.map(|name| (name.to_owned(), None)));
    for (name, value) in variables {
        changes.push((name.clone(), Some(OsStr::from_bytes(value).to_owned())));
    }
    Program {
        words: words.to_vec(),
        variables: changes,
        has_input: true,
    }
}
