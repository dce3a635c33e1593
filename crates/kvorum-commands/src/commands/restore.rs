//! `restore` creates a member of a new cluster from a snapshot, a backup, or the data directory of an old member.

use std::path::{Path, PathBuf};

use clap::Args;
use kvorum_backup::Archive;
use kvorum_cli::args::raw_refused;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::moment::{self, Moment};
use kvorum_cli::progress;
use kvorum_cli::text::counted;
use kvorum_lifecycle::restore::{Error, Progress, RestoreOptions, RestoreReport, Source, restore_from};
use kvorum_model::shell;
use kvorum_options::{InitialMember, MemberOptions};
use serde_json::json;

use crate::commands::backup::{self, KeyArgs, TakeoverArgs, point_json, point_text};
use crate::etcdctl::restoring::{failure, give_to_owner, print_notes, warn_of_reused_revisions};
use crate::inspect::words::count;
use crate::{Format, Output, is_dash};

const AFTER_HELP: &str = "\
Clients may have seen later revisions than the restored one. The cluster therefore continues at a higher revision, without the \
history, so that fencing tokens rise, old ETags fail, and watchers start over.";

/// Create the data directory of a new cluster from a backup, a snapshot or an old data directory
#[derive(Args)]
#[command(before_help = example(&[
    "kvorum restore s3://backups/kvorum --at 14:05 --data-dir /var/lib/kvorum",
    "kvorum restore kvorum.snapshot --data-dir /var/lib/kvorum",
]))]
#[command(after_help = format!("{AFTER_HELP}\n{}", moment::HELP))]
pub struct RestoreArgs {
    /// Location of a backup (a directory or s3://BUCKET/PREFIX), snapshot of kvorum or etcd (`-` for standard input), or data
    /// directory of a member of a cluster that lost its quorum
    source: PathBuf,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Time or revision to restore from the backup (point-in-time recovery) [default: the newest]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Moment>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    takeover: TakeoverArgs,
    #[command(flatten)]
    member: MemberArgs,
    /// Add this to the revision, instead of the default bump
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    bump_revision: Option<u64>,
    /// Keep the revisions and the history. If the old cluster took later writes, restart all clients afterwards
    #[arg(long, conflicts_with = "bump_revision")]
    keep_revisions: bool,
    /// Accept a snapshot of etcd whose checksum is missing or wrong, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    /// Read only the store of a data directory whose log is damaged or lost. The latest writes may be missing
    #[arg(long)]
    store_only: bool,
    #[command(flatten)]
    skip: SkipArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// The member of a new cluster.
#[derive(Args)]
struct MemberArgs {
    /// Name of the member
    #[arg(long, default_value = "node-1")]
    name: String,
    /// All members of the new cluster, comma-separated. Restore each from the same source [default: only this member]
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',')]
    initial_cluster: Vec<InitialMember>,
    /// Token of the new cluster; see --cluster-token of `serve`
    #[arg(long, default_value = "kvorum")]
    cluster_token: String,
}

#[derive(Args)]
pub(crate) struct SkipArgs {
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

impl SkipArgs {
    pub(crate) fn options(&self) -> Result<MemberOptions, Failure> {
        let skip_entries = self.skip_entry.split(',').map(str::trim);
        let skip_entries = skip_entries.filter(|entry| !entry.is_empty()).map(str::parse);
        let mut options = MemberOptions::default();
        options.storage.skip_entries = skip_entries
            .collect::<Result<_, String>>()
            .map_err(Failure::usage)?;
        Ok(options)
    }
}

impl MemberArgs {
    fn options(&self, data_dir: &Path, mut options: MemberOptions) -> Result<MemberOptions, Failure> {
        options.name = self.name.clone();
        options.data_dir = data_dir.to_owned();
        options.start.initial_cluster = self.initial_cluster.clone();
        options.cluster_token = self.cluster_token.clone();
        options
            .validate()
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(options)
    }
}

/// Creates a data directory.
pub fn run(args: RestoreArgs) -> Result<(), Failure> {
    if args.output == Format::Raw {
        return Err(raw_refused());
    }
    let options = args.member.options(&args.data_dir, args.skip.options()?)?;
    let mut how = RestoreOptions::default();
    how.skip_hash_check = args.skip_hash_check;
    how.store_only = args.store_only;
    how.bump_revision = args.bump_revision.unwrap_or(0);
    how.keep_revisions = args.keep_revisions;
    let is_json = args.output == Format::Json;
    match backup_location(&args.source) {
        Some(location) => {
            let open = || {
                args.key
                    .open(location)
                    .map(|archive| args.takeover.apply(archive))
            };
            of_backup(open, args.at, &options, &how, is_json)
        }
        None if args.at.is_some() => Err(Failure::usage(format!(
            "{} is not the location of a backup, and only a backup allows point-in-time recovery; check it, or remove --at",
            args.source.display()
        ))),
        None => of_one_state(&args.source, &options, &how, is_json),
    }
}

/// The source, if it is a URL or a directory with a backup. The folder of its cluster shows a backup that has lost its marker.
pub(crate) fn backup_location(source: &Path) -> Option<&str> {
    let location = source.to_str()?;
    let Ok(entries) = source.read_dir() else {
        return (location.contains("://") && !source.exists()).then_some(location);
    };
    let is_of_backup = |path: PathBuf| path.ends_with("kvorum-backup.json") || path.join("bases").is_dir();
    let is_backup = entries.flatten().any(|entry| is_of_backup(entry.path()));
    // A member may write its backup into its data directory.
    let is_member = kvorum_datadir::places::Places::at(source).has_identity();
    (is_backup && !is_member).then_some(location)
}

/// Restores a snapshot or a data directory.
fn of_one_state(
    path: &Path,
    options: &MemberOptions,
    how: &RestoreOptions,
    is_json: bool,
) -> Result<(), Failure> {
    let report = from(path, |source, progress| {
        restore_from(options, source, how, progress)
    })?;
    print_notes(&report);
    let (keys, revision) = (report.restored.keys, report.restored.revision);
    note_revisions(how, revision);
    note_access(&report);
    give_to_owner(&options.data_dir)?;
    eprintln!(
        "restored {} at revision {revision}; start the member with `{}`",
        counted(keys, "key"),
        starting(options)
    );
    if is_json {
        println!(
            "{}",
            json!({"revision": report.source_revision, "keys": keys, "new_revision": revision})
        );
    }
    Ok(())
}

/// Restores a moment of the backup that `open` returns.
fn of_backup(
    open: impl FnOnce() -> Result<Archive, Failure>,
    at: Option<Moment>,
    options: &MemberOptions,
    how: &RestoreOptions,
    is_json: bool,
) -> Result<(), Failure> {
    if options.start.initial_cluster.len() > 1 && !matches!(at, Some(Moment::Revision(_) | Moment::Time(_))) {
        return Err(Failure::usage(
            "all members must be restored from the same point in time; give --at with a time or a revision from `kvorum backup list`",
        ));
    }
    let source = backup::find(&open()?, at)?;
    let restored = progress::shown(|progress| restore_from(options, Source::Backup(&source), how, progress));
    let report = restored.map_err(backup::failure)?;
    let moment = report.moment.expect("the source is a backup");
    print_notes(&report);
    let (keys, revision) = (report.restored.keys, report.restored.revision);
    note_revisions(how, revision);
    note_access(&report);
    give_to_owner(&options.data_dir)?;
    let mut out = Output::start();
    if is_json {
        let mut value = point_json(&moment);
        value["keys"] = keys.into();
        value["new_revision"] = revision.into();
        out.json(&value)?;
    } else {
        let (keys, moment) = (count(keys, "key"), point_text(&moment));
        out.line(
            format!("restored {keys} of {moment}; the new cluster goes on from revision {revision}")
                .as_bytes(),
        )?;
        out.line(
            format!(
                "start it with `{}`, and with another --backup-to",
                starting(options)
            )
            .as_bytes(),
        )?;
    }
    out.end()
}

/// Says what the restored `revision` means for clients.
fn note_revisions(how: &RestoreOptions, revision: i64) {
    match how.keep_revisions {
        true => warn_of_reused_revisions(revision, "without --keep-revisions"),
        false => eprintln!(
            "the revision is raised to {revision} and the history is dropped, so that watchers start over"
        ),
    }
}

/// A restore contacts no cluster, so only the operator can tell whether authentication was enabled after the source.
fn note_access(report: &RestoreReport) {
    if !report.has_auth {
        eprintln!("authentication is off in the restored cluster, as it was in the source");
    }
}

fn starting(options: &MemberOptions) -> String {
    let data_dir = shell::word(&options.data_dir.to_string_lossy());
    let mut line = format!("kvorum serve --name {} --data-dir {data_dir}", options.name);
    if options.cluster_token != MemberOptions::default().cluster_token {
        line += &format!(" --cluster-token {}", shell::word(&options.cluster_token));
    }
    line
}

/// Runs `work` on a file, or on standard input for `-`, and shows its progress.
pub(crate) fn from<T>(
    path: &Path,
    work: impl FnOnce(Source<'_>, Progress<'_>) -> Result<T, Error>,
) -> Result<T, Failure> {
    let mut stdin = std::io::stdin();
    let source = match is_dash(path.as_os_str()) {
        true => Source::Stream(&mut stdin),
        false => Source::Path(path),
    };
    progress::shown(|progress| work(source, progress)).map_err(|error| failure(path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_start_has_the_token_of_the_restored_cluster() {
        let mut options = MemberOptions::default();
        assert!(!starting(&options).contains("--cluster-token"));
        options.cluster_token = "staging".to_owned();
        assert!(starting(&options).ends_with(" --cluster-token staging"));
    }
}
