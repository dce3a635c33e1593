//! Deletes a range a few keys at a time, so that other writes go on. On a full disk, a compaction frees the space of each portion.
//!
//! The only state is in the store, so a second run finishes an interrupted one. If no key is left, only the last compaction
//! is missing. That is left to the user, because a mistyped prefix looks the same.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_cli::failure::Failure;
use kvorum_cli::progress::Steps;
use kvorum_cli::records::record::revision;
use kvorum_client::proto::etcd::{DeleteRangeRequest, RangeRequest};
use kvorum_client::{Client, Error, ErrorKind};

use crate::inspect::words::count;

/// The first portion has this many keys. The number doubles after each success, and is halved after each refusal.
const FIRST_KEYS: usize = 1024;
/// A portion grows up to this size. That is a small part of a member's reserve, so it also fits on members outside the quorum.
const PORTION_BYTES_MAX: usize = 4 << 20;
/// What each key adds to that size, beside its own length.
const KEY_OVERHEAD_BYTES: usize = 24;
/// The members free space in the background. The command pauses after a refusal, and gives up if nothing fits for this long.
const PAUSE: Duration = Duration::from_millis(250);
const PATIENCE: Duration = Duration::from_secs(60);

/// What becomes of the history of all keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    Kept,
    Discarded,
}

/// What a run has done.
pub(super) struct Deleted {
    pub(super) keys: i64,
    pub(super) revision: i64,
    /// Whether the history is compacted up to that revision.
    pub(super) is_compacted: bool,
}

/// The first keys of a range.
struct Portion {
    /// The key at which the rest of the range begins, if there is a rest.
    rest: Option<Bytes>,
    bytes: usize,
}

/// Deletes the range of `request`. Does nothing if the range is empty.
pub(super) async fn delete(
    client: &Client,
    request: DeleteRangeRequest,
    history: History,
) -> Result<Deleted, Failure> {
    let counting = RangeRequest {
        count_only: true,
        ..keys_of(&request)
    };
    let counted = client.range(counting).await?;
    let mut deleted = Deleted {
        keys: 0,
        revision: revision(counted.header.as_ref()),
        is_compacted: counted.count > 0 && history == History::Discarded,
    };
    if counted.count == 0 {
        return Ok(deleted);
    }

    // A compaction comes first. It shows that the user may compact, and frees what an interrupted run has deleted.
    if deleted.is_compacted {
        compact(client, deleted.revision).await.map_err(|error| {
            Failure::from(error).context("nothing was deleted, because the history cannot be compacted")
        })?;
    }

    let steps = Steps::new("keys deleted", Some(counted.count as u64));
    let Err(error) = delete_all(client, request, steps, &mut deleted).await else {
        return Ok(deleted);
    };
    let no_room = Failure::error("the disks have no room even for the deletion of one key");
    let failure = match (error.kind(), history) {
        (ErrorKind::NoSpace, History::Kept) => no_room.advise("add space, or leave out --keep-history"),
        (ErrorKind::NoSpace, History::Discarded) => {
            no_room.advise("see `kvorum status`, add space, and run the command again")
        }
        _ => Failure::from(error).advise("run the command again to finish"),
    };
    Err(failure.context(&format!("stopped after {}", count(deleted.keys as u64, "key"))))
}

async fn delete_all(
    client: &Client,
    mut range: DeleteRangeRequest,
    mut steps: Steps,
    deleted: &mut Deleted,
) -> Result<(), Error> {
    let mut keys_max = FIRST_KEYS;
    let mut progress_at = Instant::now();
    loop {
        let portion = match delete_first(client, &range, keys_max, deleted).await {
            Ok(portion) => portion,
            Err(error) if calls_for_less(&error) && progress_at.elapsed() < PATIENCE => {
                keys_max = keys_max.div_ceil(2);
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        if deleted.is_compacted {
            compact(client, deleted.revision).await?;
        }
        steps.report(deleted.keys as u64);
        progress_at = Instant::now();

        let Some(rest) = portion.rest else {
            return Ok(());
        };
        range.key = rest;
        keys_max = (keys_max * PORTION_BYTES_MAX / portion.bytes).clamp(1, 2 * keys_max);
    }
}

/// Whether a smaller portion may succeed. Repeating a deletion with an unknown outcome is harmless, but its keys are not counted.
fn calls_for_less(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NoSpace | ErrorKind::TooLarge | ErrorKind::OutcomeUnknown
    )
}

/// Deletes the first `keys_max` keys of a range.
async fn delete_first(
    client: &Client,
    range: &DeleteRangeRequest,
    keys_max: usize,
    deleted: &mut Deleted,
) -> Result<Portion, Error> {
    let listing = RangeRequest {
        limit: keys_max as i64 + 1,
        ..keys_of(range)
    };
    let listed = client.range(listing).await?.kvs;
    let portion = Portion {
        rest: listed.get(keys_max).map(|kv| kv.key.clone()),
        bytes: listed.iter().map(|kv| kv.key.len() + KEY_OVERHEAD_BYTES).sum(),
    };

    let range_end = portion.rest.as_ref().unwrap_or(&range.range_end).clone();
    let answer = client
        .delete(DeleteRangeRequest {
            range_end,
            ..range.clone()
        })
        .await?;
    deleted.keys += answer.deleted;
    deleted.revision = revision(answer.header.as_ref());
    Ok(portion)
}

fn keys_of(range: &DeleteRangeRequest) -> RangeRequest {
    RangeRequest {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        keys_only: true,
        ..RangeRequest::default()
    }
}

async fn compact(client: &Client, revision: i64) -> Result<(), Error> {
    match client.compact(revision, true).await {
        Err(error) if error.kind() != ErrorKind::Compacted => Err(error),
        _ => Ok(()),
    }
}
