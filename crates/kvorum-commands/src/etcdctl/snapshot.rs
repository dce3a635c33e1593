//! `snapshot save`, `status` and `restore`. etcd has the last two in `etcdutl`, and up to 3.5 in `etcdctl`, too.

use std::path::Path;

use clap::ArgMatches;
use kvorum_cli::new_file::{NewFile, is_standard_output};
use kvorum_cli::progress;
use kvorum_client::Client;
use kvorum_lifecycle::restore::{Error, RestoreOptions, Source, inspect, restore_from};

use crate::etcdctl::line::{given, text_of};
use crate::etcdctl::print::{self, Printer};
use crate::etcdctl::{Failed, Global, restoring};

/// Runs a `snapshot` command of `etcdctl`.
pub async fn run(global: &Global, what: &str, matches: &ArgMatches) -> Result<(), Failed> {
    let path = file(what, matches)?;
    match what {
        "restore" => return restore(path, matches),
        "status" => return status(path, global.printer(), false),
        _ => {}
    }
    let client = global.access.client(&global.endpoints)?;
    let version = save(&client, path).await;
    let version = version.map_err(|failed| Failed::interrupted(failed.message))?;
    if is_standard_output(path) {
        return Ok(());
    }
    print::lines(&format!("Snapshot saved at {}", path.display()))?;
    match version.as_str() {
        "" => Ok(()),
        _ => print::lines(&format!("Server version {version}")),
    }
}

/// The only argument of a `snapshot` command.
pub fn file<'a>(what: &str, matches: &'a ArgMatches) -> Result<&'a Path, Failed> {
    match given(matches).as_slice() {
        [path] => Ok(Path::new(*path)),
        _ => Err(Failed::arguments(format!(
            "snapshot {what} expects one argument <filename>"
        ))),
    }
}

/// Saves a snapshot. Returns the storage version of the server.
async fn save(client: &Client, path: &Path) -> Result<String, Failed> {
    let mut file = NewFile::at(path)?;
    let version = client.etcd_status().await?.storage_version;
    let saved = client
        .save_snapshot(kvorum_client::SnapshotFormat::Default, &mut file)
        .await?;
    if let Some(warning) = saved.warning() {
        eprintln!("warning: {warning}");
    }
    file.commit()?;
    Ok(version)
}

/// Checks a file and prints its status. Only `etcdutl` shows the version.
pub fn status(path: &Path, mut printer: Printer, with_version: bool) -> Result<(), Failed> {
    let status = progress::shown(|progress| inspect(Source::Path(path), progress));
    printer.snapshot(&status.map_err(|error| failed(path, &error))?, with_version)
}

/// Creates the data directory of one member of a new cluster.
pub fn restore(path: &Path, matches: &ArgMatches) -> Result<(), Failed> {
    let mut how = RestoreOptions::default();
    how.skip_hash_check = matches.get_flag("skip-hash-check");
    how.bump_revision = *matches.get_one("bump-revision").expect("it has a default");
    // Like etcdutl, this raises the revision only on request.
    how.keep_revisions = true;
    if matches.get_flag("mark-compacted") != (how.bump_revision > 0) {
        return Err(Failed::arguments(
            "--mark-compacted required if --bump-revision > 0, and disallowed otherwise",
        ));
    }
    let options =
        crate::settings::etcd::member_to_restore(&|name| text_of(matches, name)).map_err(Failed::error)?;
    let report = progress::shown(|progress| restore_from(&options, Source::Path(path), &how, progress));
    let report = report.map_err(|error| failed(path, &error))?;
    restoring::print_notes(&report);
    if how.bump_revision == 0 {
        let otherwise = "with --bump-revision 1000000000 --mark-compacted";
        restoring::warn_of_reused_revisions(report.restored.revision, otherwise);
    }
    restoring::give_to_owner(&options.data_dir)?;
    if let Some(log_dir) = &options.storage.log_dir {
        restoring::give_to_owner(log_dir)?;
    }
    let (keys, revision, dir) = (
        report.restored.keys,
        report.restored.revision,
        options.data_dir.display(),
    );
    let keys = kvorum_cli::text::counted(keys, "key");
    eprintln!("restored snapshot: {keys} at revision {revision} in {dir}");
    Ok(())
}

fn failed(path: &Path, error: &Error) -> Failed {
    restoring::failure(path, error).into()
}
