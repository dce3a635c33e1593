//! `config`: prints the configuration that `serve` would run with.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use kvorum_cli::args::{Format, raw_refused};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::print::Output;
use kvorum_commands::settings::etcd::{CheckedFile, check_file};
use kvorum_datadir::contents::has_data;

use crate::serve::SourceArgs;

/// Print the effective configuration of `serve` and the origin of each value
#[derive(Args)]
#[command(before_help = example(&["kvorum config --config kvorum.toml"]))]
pub struct ConfigArgs {
    /// Check an etcd configuration file instead, and print its values
    #[arg(long, value_name = "FILE")]
    etcd_file: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
    #[command(flatten)]
    source: SourceArgs,
}

/// Prints the effective configuration.
pub fn run(args: ConfigArgs) -> Result<(), Failure> {
    let mut out = Output::start();
    if let Some(path) = &args.etcd_file {
        print_etcd_file(path, args.output, &mut out)?;
        return out.end();
    }
    let config = args.source.load()?;
    print_remarks(&config.warnings, &config.notes);
    match args.output {
        Format::Text => config.print_toml(&mut out)?,
        Format::Json => config.print_json(&mut out)?,
        Format::Raw => return Err(raw_refused()),
    }
    out.end()
}

/// Checks a configuration file of etcd as `kvorum etcd` does, and prints its values: as lines for such a file, or as a JSON
/// object.
///
/// # Errors
/// The file cannot be read, or a value in it is invalid.
fn print_etcd_file(path: &Path, format: Format, out: &mut Output) -> Result<(), Failure> {
    let CheckedFile { given, plan } = check_file(path, has_data)?;
    print_remarks(&plan.warnings, &plan.notes);
    match format {
        Format::Text => {
            for (name, text) in given {
                // A JSON string is also a YAML string.
                out.line(format!("{name}: {}", serde_json::Value::from(text)).as_bytes())?;
            }
            Ok(())
        }
        Format::Json => out.json(&given.into_iter().collect::<BTreeMap<_, _>>()),
        Format::Raw => Err(raw_refused()),
    }
}

/// Prints the warnings and notes that a starting member would log.
fn print_remarks(warnings: &[String], notes: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    for note in notes {
        eprintln!("note: {note}");
    }
}
