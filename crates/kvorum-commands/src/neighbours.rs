//! A prefix such as `app`, which selects the keys of `apple/` as well as those of `app/`.
//!
//! It counts as a slip only if the folder `app/` has keys. Otherwise the prefix is meant as the start of a name, as in `job-2026`.

use bytes::Bytes;
use kvorum_cli::escape;
use kvorum_cli::failure::Failure;
use kvorum_cli::permitted::{Range, readable_parts};
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::{Client, Error, ErrorKind, KeyValue, prefix_range};

/// Fails if the caller can read keys both in the folder that `prefix` names, and beside it.
pub(crate) async fn check(client: &Client, prefix: &[u8]) -> Result<(), Failure> {
    let Some(folder) = folder_of(prefix) else {
        return Ok(());
    };
    let (folder_start, folder_end) = prefix_range(&folder);
    // The key that equals the prefix belongs to the folder.
    let before = ([prefix, &[0]].concat().into(), folder_start.clone());
    let after = (folder_end.clone(), prefix_range(prefix).1);
    let Some(neighbour) = first_readable_key(client, &[before, after]).await? else {
        return Ok(());
    };
    if first_readable_key(client, &[(folder_start, folder_end)])
        .await?
        .is_none()
    {
        return Ok(());
    }

    let [prefix, folder, neighbour] = [prefix, &folder[..], &neighbour[..]].map(escape::key);
    let message = format!(
        "nothing was changed: the prefix `{prefix}` selects the folder `{folder}`, but also keys beside it, such as `{neighbour}`"
    );
    Err(Failure::usage(message).advise("end the prefix with a slash, or add --yes to include those keys"))
}

/// Removes the records of other folders, if some of the `records` of `prefix` are in the folder that it names. Returns the
/// removed keys.
pub(crate) fn remove_other_folders(prefix: &[u8], records: &mut Vec<&KeyValue>) -> Vec<Bytes> {
    let has_keys = |folder: Vec<u8>| records.iter().any(|record| record.key.starts_with(&folder));
    if !folder_of(prefix).is_some_and(has_keys) {
        return Vec::new();
    }
    let is_in_other_folder = |key: &[u8]| is_neighbour(prefix, key) && key[prefix.len()..].contains(&b'/');
    records
        .extract_if(.., |record| is_in_other_folder(&record.key))
        .map(|record| record.key.clone())
        .collect()
}

/// Whether a key of `prefix` is neither in the folder that it names, nor the prefix itself.
pub(crate) fn is_neighbour(prefix: &[u8], key: &[u8]) -> bool {
    key != prefix && folder_of(prefix).is_some_and(|folder| !key.starts_with(&folder))
}

/// The folder that a prefix may stand for. Keys may have another separator than the slash, as in `app.` or `APP_`.
fn folder_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let ends_with_name = prefix.last().is_some_and(|byte| !byte.is_ascii_punctuation());
    ends_with_name.then(|| [prefix, b"/"].concat())
}

async fn first_readable_key(client: &Client, ranges: &[Range]) -> Result<Option<Bytes>, Error> {
    let refusal = match first_key(client, ranges).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => error,
        outcome => return outcome,
    };
    // A user may have the permission to write without the one to read.
    let mut parts = Vec::new();
    for range in ranges {
        parts.extend(
            readable_parts(client, range, refusal.clone())
                .await
                .unwrap_or_default(),
        );
    }
    first_key(client, &parts).await
}

async fn first_key(client: &Client, ranges: &[Range]) -> Result<Option<Bytes>, Error> {
    for (key, range_end) in ranges.iter().cloned() {
        let request = RangeRequest {
            key,
            range_end,
            keys_only: true,
            limit: 1,
            ..Default::default()
        };
        if let Some(record) = client.range(request).await?.kvs.pop() {
            return Ok(Some(record.key));
        }
    }
    Ok(None)
}
