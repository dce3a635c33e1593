//! `undo --exact` for one object. Its mark and its deletion are several changes of the key, but no conflict.

use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_client::Client;
use kvorum_client::proto::v1::undo_step::Verdict;
use kvorum_client::proto::v1::{UndoRequest, UndoStep};

use super::object::Metadata;
use super::source;
use crate::commands::undo::UndoArgs;
use crate::inspect::words::existing;
use crate::kubernetes::Opaque;

/// Whether all changes of a conflict belong to one deletion by Kubernetes. If another `--since` would serve the user better, this
/// says so on standard error. `step` must have whole values.
pub async fn is_one_deletion(
    client: &Client,
    args: &UndoArgs,
    request: &UndoRequest,
    step: &UndoStep,
) -> Result<bool, Failure> {
    let deleted = step
        .difference
        .as_ref()
        .filter(|keys| existing(&keys.after).is_none());
    let Some(before) = deleted.and_then(|keys| existing(&keys.before)) else {
        return Ok(false);
    };
    let is_conflict = !args.force
        && matches!(
            step.verdict(),
            Verdict::ChangedMoreThanOnce | Verdict::ChangedAfterUntil
        );

    let Some(metadata) = Metadata::of(&before.value) else {
        if is_conflict && let Some(opaque) = Opaque::of(&before.value) {
            eprintln!(
                "the value is {opaque}, so a mark for deletion looks like any other change; --force restores the value of revision {}",
                request.to
            );
        }
        return Ok(false);
    };
    if metadata.is_marked() {
        eprintln!(
            "warning: {} was already marked for deletion at revision {}, so Kubernetes will delete it again; give an earlier --since",
            escape::key(&request.prefix),
            request.to
        );
        return Ok(false);
    }
    if !is_conflict {
        return Ok(false);
    }

    let lives = source::read_key(client, args, &request.prefix, request.to, request.revision).await?;
    let [life] = lives.of(&request.prefix) else {
        return Ok(false);
    };
    let Some(mark) = life.mark().filter(|mark| mark.is_marked()) else {
        return Ok(false);
    };
    if life
        .intact_before(mark.revision)
        .is_some_and(|state| state.revision > request.to)
    {
        eprintln!(
            "the object also changed before its deletion began; --since {} restores its last state",
            mark.revision - 1
        );
        return Ok(false);
    }
    Ok(request.until == 0 || mark.revision <= request.until)
}
