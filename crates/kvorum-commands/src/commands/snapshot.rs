//! `snapshot` saves one state of the store to a file, and checks such a file.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment};
use kvorum_cli::progress;
use kvorum_cli::scratch::Scratch;
use kvorum_cli::text::counted;
use kvorum_lifecycle::restore::{
    Backup, SnapshotFormat, inspect, save_directory, save_store, store_only_warning,
};
use kvorum_options::MemberOptions;

use crate::commands::backup::{self, KeyArgs, TakeoverArgs, point_json, point_text};
use crate::commands::restore::{self, SkipArgs};
use crate::etcdctl::restoring::print_in_doubt;
use crate::new_file::{self, NewFile};
use crate::{ClientArgs, LONG_TIMEOUT, Output, is_dash, run_client};

/// Save one state of the store to a file, or check such a file
#[derive(Args)]
#[command(before_help = example(&["kvorum snapshot save kvorum.snapshot", "kvorum snapshot save old.snapshot --from /mnt/backup --at yesterday"]))]
pub struct SnapshotArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Save the state of a member, or a point in time from a backup, to a file
    #[command(after_help = moment::HELP)]
    Save(Box<SaveArgs>),
    /// Check a saved file, and show its revision and size
    Status(Box<StatusArgs>),
}

#[derive(Args)]
struct StatusArgs {
    /// Snapshot of kvorum or etcd, or `-` for standard input
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args)]
struct SaveArgs {
    /// File to write, or `-` for standard output. The file appears when it is complete
    file: PathBuf,
    /// Format of the file
    #[arg(long, value_enum, default_value_t = FileFormat::Kvorum)]
    format: FileFormat,
    /// Succeed even if no member can confirm that the snapshot has all acknowledged writes
    #[arg(long)]
    allow_stale: bool,
    /// Read the data directory of a stopped member of kvorum or etcd, instead of asking a running member
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Read only the store of that directory, if its log is damaged or lost. The latest writes may be missing
    #[arg(long, requires = "data_dir", conflicts_with = "from")]
    store_only: bool,
    /// Read the backup in this directory or s3://BUCKET/PREFIX, instead of asking a running member
    #[arg(long, value_name = "LOCATION", conflicts_with = "data_dir")]
    from: Option<String>,
    /// Time or revision in that backup [default: the newest]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse, requires = "from")]
    at: Option<Moment>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    takeover: TakeoverArgs,
    #[command(flatten)]
    skip: SkipArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FileFormat {
    /// kvorum's own, which is smaller and also has sessions and settings
    Kvorum,
    /// etcd's, which etcdutl restores
    Etcd,
}

impl From<FileFormat> for SnapshotFormat {
    fn from(format: FileFormat) -> Self {
        match format {
            FileFormat::Kvorum => SnapshotFormat::Kvorum,
            FileFormat::Etcd => SnapshotFormat::Etcd,
        }
    }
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

/// Runs a `snapshot` command.
pub fn run(args: SnapshotArgs) -> Result<(), Failure> {
    run_client(args.client().clone(), execute(args))
}

pub(crate) async fn execute(args: SnapshotArgs) -> Result<(), Failure> {
    match args.action {
        Action::Save(args) => save(*args).await,
        Action::Status(args) => show(&args),
    }
}

fn show(args: &StatusArgs) -> Result<(), Failure> {
    let status = restore::from(&args.file, inspect)?;
    let (summary, format) = (status.summary, status.etcd.map_or("kvorum", |_| "etcd"));
    let (revision, keys, bytes) = (summary.revision, summary.keys, summary.bytes);
    let sha256: String = summary.sha256.iter().map(|byte| format!("{byte:02x}")).collect();
    match args.client.json() {
        true => {
            println!(
                "{}",
                serde_json::json!({ "revision": revision, "keys": keys, "bytes": bytes, "sha256": sha256, "format": format })
            );
        }
        false => println!(
            "complete: revision {revision}, {}, {bytes} bytes, SHA-256 {sha256}, {format}'s format",
            counted(keys, "key")
        ),
    }
    Ok(())
}

async fn save(args: SaveArgs) -> Result<(), Failure> {
    let path = &args.file;
    if let Some(location) = &args.from {
        let source = backup::find(&args.takeover.apply(args.key.open(location)?), args.at)?;
        return of_backup(
            &source,
            &args.skip.options()?,
            path,
            args.format,
            args.client.json(),
        );
    }
    let saved = if is_standard_output(path) {
        let mut out = standard_output()?;
        let saved = write(&args, &mut out).await?;
        out.end()?;
        eprintln!("saved {} bytes to standard output", saved.bytes);
        saved
    } else {
        let mut out = NewFile::at(path)?;
        let saved = write(&args, &mut out).await?;
        out.commit()?;
        match args.client.json() {
            true => println!("{}", serde_json::json!({ "bytes": saved.bytes })),
            false => eprintln!("saved {} bytes to {}", saved.bytes, path.display()),
        }
        saved
    };

    // The file is kept in any case, because it may be the last copy of the data.
    let Some(staleness) = saved.staleness else {
        return Ok(());
    };
    if !args.allow_stale {
        return Err(Failure::error(staleness).advise("to accept this one, add --allow-stale"));
    }
    eprintln!("warning: {staleness}");
    Ok(())
}

struct Saved {
    bytes: u64,
    /// Why the snapshot may lack acknowledged writes.
    staleness: Option<String>,
}

fn is_standard_output(path: &Path) -> bool {
    is_dash(path.as_os_str()) || new_file::is_standard_output(path)
}

fn standard_output() -> Result<Output, Failure> {
    match std::io::stdout().is_terminal() {
        true => Err(Failure::usage(
            "a snapshot is not written to a terminal; redirect standard output, or name a file",
        )),
        false => Ok(Output::start()),
    }
}

/// The directory for a copy of the store. That is about as large as the file, so it goes to the same disk.
fn scratch_for(file: &Path) -> Result<Scratch, Failure> {
    let beside_file = new_file::target_directory(file).filter(|_| !is_standard_output(file));
    Scratch::within(&beside_file.unwrap_or_else(std::env::temp_dir))
}

/// Saves a moment of a backup.
fn of_backup(
    source: &Backup,
    options: &MemberOptions,
    path: &Path,
    format: FileFormat,
    is_json: bool,
) -> Result<(), Failure> {
    let scratch = scratch_for(path)?;
    let write = |out: &mut dyn Write| {
        progress::shown(|progress| source.save(options, scratch.path(), (format.into(), out), progress))
            .inspect(|reached| backup::print_warnings(reached.warning.as_slice()))
            .map(|reached| reached.point)
            .map_err(backup::failure)
    };
    let moment = if is_standard_output(path) {
        let mut out = standard_output()?;
        let moment = write(&mut out)?;
        out.end().map(|()| moment)?
    } else {
        if path.is_file() && path.metadata()?.len() > 0 {
            return Err(Failure::error(format!(
                "{} exists; delete it, or name another file",
                path.display()
            )));
        }
        let mut out = NewFile::at(path)?;
        let moment = write(&mut out)?;
        out.commit()?;
        if is_json {
            println!("{}", point_json(&moment));
        }
        moment
    };
    eprintln!("saved {} with its own revisions", point_text(&moment));
    Ok(())
}

async fn write(args: &SaveArgs, mut out: &mut dyn Write) -> Result<Saved, Failure> {
    let Some(dir) = &args.data_dir else {
        let client = args.client.client(LONG_TIMEOUT)?;
        // No other login is possible at a member that has lost its files.
        client.accept_status_login();
        let format = match args.format {
            FileFormat::Kvorum => kvorum_client::SnapshotFormat::Kvorum,
            FileFormat::Etcd => kvorum_client::SnapshotFormat::Etcd,
        };
        let saved = client.save_snapshot(format, &mut out).await;
        if args.client.user.is_some() && matches!(saved, Err(kvorum_client::Error::Unavailable { .. })) {
            eprintln!(
                "note: a password login needs a leader; after a quorum loss, use an administrator's client certificate, \
                 or stop a member and save its directory with --data-dir"
            );
        }
        let saved = saved?;
        return Ok(Saved {
            bytes: saved.bytes,
            staleness: saved.warning(),
        });
    };
    let format = args.format.into();
    let scratch = scratch_for(&args.file)?;
    let save = if args.store_only {
        save_store
    } else {
        save_directory
    };
    let saved = progress::shown(|progress| save(dir, scratch.path(), format, out, progress));
    let saved = saved.map_err(|error| Failure::error(error.to_string()))?;
    print_in_doubt(saved.in_doubt);
    if args.store_only {
        eprintln!("{}", store_only_warning(saved.revision));
    }
    Ok(Saved {
        bytes: saved.bytes,
        staleness: None,
    })
}
