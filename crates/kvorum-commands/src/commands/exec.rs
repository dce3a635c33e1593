//! `exec`: runs a program with the keys of a prefix as environment variables.
//!
//! Without `--watch`, the program replaces this process, so signals and the exit code need no forwarding.

mod forwarding;
mod supervisor;
mod variables;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use clap::Args;
use kvorum_cli::child::{self, CREDENTIALS_VARIABLE};
use kvorum_cli::escape::KeySyntax;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::password;

use self::variables::{Mapping, Variables};
use crate::{ClientArgs, TIMEOUT, bytes, run_client};

const AFTER_HELP: &str = "\
The name of a variable is the key without the prefix, in upper case, with `_` for all but letters and digits: app/db/host \
becomes DB_HOST. All values are from one revision. The program does not inherit KVORUM_USER. Exits with the exit code of \
COMMAND, or with 3 if the prefix has no keys.";

/// Run a program with keys as its environment variables
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum exec --prefix app/ -- ./server",
    "kvorum exec --prefix app/ --watch -- ./server",
]))]
#[command(after_help = AFTER_HELP)]
pub struct ExecArgs {
    /// Prefix of the keys
    #[arg(long, value_name = "PREFIX")]
    prefix: OsString,
    /// Program to run, and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Restart the program when its variables change. It keeps running while the cluster is unavailable
    #[arg(long)]
    watch: bool,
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
    let mapping = Mapping {
        prefix: bytes(args.syntax.read(args.prefix)?),
        inherited: std::env::vars_os().collect(),
        may_overwrite: args.overwrite,
        allowed: args.allow,
    };
    let client = args.client.client(TIMEOUT)?;
    password::check_before_child(&client).await?;
    let records = client.get_prefix(&mapping.prefix).await?;
    let environment = mapping.environment(&records)?;
    for warning in &environment.warnings {
        eprintln!("warning: {warning}");
    }

    if args.watch {
        return supervisor::run(&client, &mapping, &args.command, environment).await;
    }
    let mut command = command(&args.command, &environment.variables);
    let error = command.exec();
    Err(child::cannot_run(&command, &error))
}

fn command(words: &[OsString], variables: &Variables) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env_remove(CREDENTIALS_VARIABLE);
    for (name, value) in variables {
        command.env(name, OsStr::from_bytes(value));
    }
    command
}
