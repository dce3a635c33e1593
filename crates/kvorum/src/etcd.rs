//! Replacement of an etcd server: `kvorum etcd`, or the program started under the name `etcd`.
//!
//! Exit codes are etcd's: 2 for flags that cannot be parsed, 1 for all other errors.

mod ending;

use std::ffi::OsString;
use std::io::Write;

use clap::Args;
use kvorum_cli::failure::{self, Failure};
use kvorum_commands::settings::etcd::{Action, read_arguments};
use kvorum_datadir::contents::has_data;

use crate::serve::{self, Run};

/// Run a member with etcd's flags, variables and configuration file
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
pub struct EtcdArgs {
    /// etcd's flags; `kvorum etcd --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAGS")]
    arguments: Vec<OsString>,
}

/// Runs a member with etcd's flags, or prints help or version.
///
/// # Errors
/// One line. Flags that cannot be parsed have exit code 2.
pub fn run(args: EtcdArgs) -> Result<(), Failure> {
    match read_arguments(&args.arguments, has_data)? {
        Action::Print { usage, text } => {
            if let Some(usage) = usage {
                eprintln!("{usage}");
            }
            let mut out = std::io::stdout().lock();
            failure::printed(out.write_all(text.as_bytes()).and_then(|()| out.flush()))
        }
        Action::Serve(plan) => {
            let format = plan.settings.log.format;
            let options = plan.settings.serve.clone();
            let run = Run {
                settings: plan.settings,
                warnings: plan.warnings,
                notes: plan.notes,
                until_stdin_closes: plan.until_stdin_closes,
            };
            serve::run_member(run, |error, text| ending::log(error, text, &options, format))
        }
    }
}
