//! Opens a snapshot file as the source of `undo --from`.

use std::path::Path;

use kvorum_backup::Point;
use kvorum_cli::failure::Failure;
use kvorum_cli::moment::Moment;
use kvorum_cli::progress;
use kvorum_cli::scratch::Scratch;
use kvorum_client::Client;
use kvorum_lifecycle::restore::SavedHistory;

use super::UndoArgs;
use crate::commands::backup::{failure, moment_of};

pub(super) fn is_snapshot(location: &str) -> bool {
    Path::new(location).is_file()
}

/// Loads a snapshot, and fails unless it can be this cluster's state at or before `revision`.
pub(super) async fn open_own(
    client: &Client,
    args: &UndoArgs,
    file: &str,
    revision: i64,
    scratch: &Scratch,
) -> Result<SavedHistory, Failure> {
    let own = client.status().await?.cluster_uuid;
    let snapshot = progress::shown(|progress| SavedHistory::open(Path::new(file), scratch.path(), progress));
    let snapshot = snapshot.map_err(|error| failure(error).context(file))?;

    let end = snapshot.end().revision;
    let problem = match snapshot.cluster() {
        Some(uuid) if uuid.to_be_bytes() != own[..] => {
            "is a snapshot of another cluster, or of this one before a restore".to_owned()
        }
        _ if end > revision => format!("has revision {end}, which is after the plan's revision {revision}"),
        Some(_) => return Ok(snapshot),
        // With --namespace, a wrong file can neither overwrite nor delete a key.
        None if args.namespace.is_some() => {
            eprintln!(
                "warning: {file} has etcd's format, which names no cluster; check that it is a snapshot of this one"
            );
            return Ok(snapshot);
        }
        None => "has etcd's format, so it may be a snapshot of another cluster".to_owned(),
    };
    Err(Failure::error(format!("{file} {problem}")).advise(
        "restore it beside this cluster, and copy the keys with `kvorum export --endpoints RESTORED` and `kvorum import`",
    ))
}

/// `flag` names the moment in errors.
pub(super) fn find(snapshot: &SavedHistory, flag: &str, moment: Moment) -> Result<Point, Failure> {
    snapshot
        .find(moment_of(Some(moment)))
        .map_err(|error| failure(error).context(flag))
}
