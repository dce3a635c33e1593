//! `snapshot` saves the state of a member to a file. `restore` creates the first member of a new cluster from
//! that file, or from the data directory of an old member.

use std::fs::File;
use std::io::{BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use kvorum_api::ServeOptions;
use kvorum_cli::failure::{self, Failure};
use kvorum_runtime as runtime;

use crate::new_file::NewFile;
use crate::{ClientArgs, LONG_TIMEOUT, Output, is_dash};

/// Arguments of `snapshot`.
#[derive(Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Save the state of a member to a file
    Save(SaveArgs),
    /// Check a saved file, and show its revision and size
    Status(StatusArgs),
}

#[derive(Args)]
struct StatusArgs {
    /// File written by `snapshot save`, or `-` for standard input
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct SaveArgs {
    /// File to write, or `-` for standard output. The file appears when it is complete
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

impl SnapshotArgs {
    /// The client options.
    pub fn client(&self) -> &ClientArgs {
        match &self.action {
            Action::Save(args) => &args.client,
            Action::Status(args) => &args.client,
        }
    }
}

/// Arguments of `restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// File written by `snapshot save`, `-` for standard input, or data directory of a member of a cluster that lost its majority
    #[arg(value_name = "FILE|DIR")]
    file: PathBuf,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Name of the new cluster's first member
    #[arg(long, default_value = "node-1")]
    name: String,
    /// Token of the new cluster; see --cluster-token of `serve`
    #[arg(long, default_value = "kvorum")]
    cluster_token: String,
    /// Log entries to skip because they cannot be applied. A member that stops at such an entry prints the value to
    /// give here
    #[arg(
        long,
        env = "KVORUM_SKIP_ENTRY",
        value_name = "INDEX-CHECKSUM,...",
        default_value = ""
    )]
    skip_entry: String,
}

/// Runs a `snapshot` command.
pub async fn run(args: SnapshotArgs) -> Result<(), Failure> {
    match args.action {
        Action::Save(args) => save(args).await,
        Action::Status(args) => show(&args),
    }
}

/// Opens a saved snapshot.
fn open(path: &Path) -> Result<BufReader<Box<dyn Read>>, Failure> {
    let input: Box<dyn Read> = match is_dash(path.as_os_str()) {
        true => Box::new(std::io::stdin()),
        false => Box::new(File::open(path).map_err(|error| {
            Failure::error(format!("cannot read {}: {}", path.display(), failure::os(&error)))
        })?),
    };
    Ok(BufReader::with_capacity(1 << 20, input))
}

fn show(args: &StatusArgs) -> Result<(), Failure> {
    let path = &args.file;
    let summary = runtime::inspect(&mut open(path)?)
        .map_err(|error| Failure::error(error.to_string()).context(&path.display().to_string()))?;
    let (revision, keys, bytes) = (summary.revision, summary.keys, summary.bytes);
    let sha256: String = summary.sha256.iter().map(|byte| format!("{byte:02x}")).collect();
    match args.client.json() {
        true => {
            println!(
                "{}",
                serde_json::json!({ "revision": revision, "keys": keys, "bytes": bytes, "sha256": sha256 })
            );
        }
        false => println!("complete: revision {revision}, {keys} keys, {bytes} bytes, SHA-256 {sha256}"),
    }
    Ok(())
}

async fn save(args: SaveArgs) -> Result<(), Failure> {
    let client = args.client.client(LONG_TIMEOUT)?;
    let path = &args.file;
    if is_dash(path.as_os_str()) {
        if std::io::stdout().is_terminal() {
            return Err(Failure::usage(
                "a snapshot is not written to a terminal; redirect standard output, or name a file",
            ));
        }
        let mut out = Output::start();
        let bytes = client.snapshot(&mut out).await?;
        out.end()?;
        eprintln!("saved {bytes} bytes to standard output");
        return Ok(());
    }
    let mut out = NewFile::at(path)?;
    let bytes = client.snapshot(&mut out).await?;
    out.commit()?;
    match args.client.json() {
        true => println!("{}", serde_json::json!({ "bytes": bytes })),
        false => eprintln!("saved {bytes} bytes to {}", path.display()),
    }
    Ok(())
}

/// Creates a data directory from a backup or from another data directory.
pub fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let skip_entries = args.skip_entry.split(',').map(str::trim);
    let skip_entries = skip_entries.filter(|entry| !entry.is_empty()).map(str::parse);
    let options = ServeOptions {
        skip_entries: skip_entries
            .collect::<Result<_, String>>()
            .map_err(Failure::usage)?,
        name: args.name,
        data_dir: args.data_dir,
        cluster_token: args.cluster_token,
        ..ServeOptions::default()
    };
    options
        .validate()
        .map_err(|error| Failure::usage(error.to_string()))?;
    let failed = |error: runtime::RestoreError| Failure::error(error.to_string());
    if !is_dash(args.file.as_os_str()) && args.file.is_dir() {
        let rescued = runtime::restore_member(&options, &args.file).map_err(failed)?;
        if rescued.in_doubt > 0 {
            eprintln!(
                "the last {} log entries may not have been committed; their writes are included in the restored data",
                rescued.in_doubt
            );
        }
        print_restored(&options, rescued.restored);
        return Ok(());
    }
    let restored = runtime::restore(&options, &mut open(&args.file)?).map_err(failed)?;
    print_restored(&options, restored);
    Ok(())
}

fn print_restored(options: &ServeOptions, restored: runtime::Restored) {
    eprintln!(
        "restored {} keys at revision {}; start the member with `kvorum serve --name {} --data-dir {}`",
        restored.keys,
        restored.revision,
        options.name,
        options.data_dir.display()
    );
}
