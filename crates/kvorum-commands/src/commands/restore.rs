//! `restore` creates a member of a new cluster from a snapshot, or from the data directory of an old member.

use std::path::{Path, PathBuf};

use clap::Args;
use kvorum_cli::failure::Failure;
use kvorum_cli::help::example;
use kvorum_cli::progress;
use kvorum_etcdctl::restoring::{failure, print_notes};
use kvorum_options::{InitialMember, MemberOptions};
use kvorum_runtime::restore::{Error, Progress, RestoreOptions, Source, restore_from};

use crate::is_dash;

/// Create a data directory from a backup, or from a member of a cluster that lost its majority
#[derive(Args)]
#[command(before_help = example(&["kvorum restore backup.snapshot --data-dir /var/lib/kvorum"]))]
pub struct RestoreArgs {
    /// Snapshot of kvorum or etcd, `-` for standard input, or data directory of a member of a cluster that lost its majority
    #[arg(value_name = "FILE|DIR")]
    file: PathBuf,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    member: MemberArgs,
    /// Add this to the revision, so that the new cluster uses no revision that clients have seen in the old one
    #[arg(long, value_name = "N", requires = "mark_compacted", value_parser = clap::value_parser!(u64).range(1..))]
    bump_revision: Option<u64>,
    /// Compact the history at the new revision, so that watchers start over. Required with --bump-revision
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
    /// Accept a snapshot of etcd whose checksum is missing or wrong, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    skip: SkipArgs,
}

/// The member of a new cluster.
#[derive(Args)]
pub(crate) struct MemberArgs {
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
        options.skip_entries = skip_entries
            .collect::<Result<_, String>>()
            .map_err(Failure::usage)?;
        Ok(options)
    }
}

impl MemberArgs {
    pub(crate) fn options(
        &self,
        data_dir: &Path,
        mut options: MemberOptions,
    ) -> Result<MemberOptions, Failure> {
        options.name = self.name.clone();
        options.data_dir = data_dir.to_owned();
        options.initial_cluster = self.initial_cluster.clone();
        options.cluster_token = self.cluster_token.clone();
        options
            .validate()
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(options)
    }
}

/// Creates a data directory from a backup or from another data directory.
pub fn run(args: RestoreArgs) -> Result<(), Failure> {
    let options = args.member.options(&args.data_dir, args.skip.options()?)?;
    let mut how = RestoreOptions::default();
    (how.skip_hash_check, how.bump_revision) = (args.skip_hash_check, args.bump_revision.unwrap_or(0));
    let report = from(&args.file, |source, progress| {
        restore_from(&options, source, &how, progress)
    })?;
    print_notes(&report);
    let (keys, revision) = (report.restored.keys, report.restored.revision);
    if how.bump_revision == 0 {
        eprintln!(
            "warning: the new cluster uses the revisions after {revision} again. Watchers that have seen later ones miss \
             changes without an error, and Kubernetes serves stale objects; restart all clients, or restore with \
             --bump-revision 1000000000 --mark-compacted"
        );
    }
    eprintln!(
        "restored {keys} keys at revision {revision}; start the member with `kvorum serve --name {} --data-dir {}`",
        options.name,
        options.data_dir.display()
    );
    Ok(())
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
