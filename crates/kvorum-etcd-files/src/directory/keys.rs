//! Hashes the keys in a member's database, so that members can compare them.
//!
//! Unlike etcd's HashKV, the hash does not depend on how far a member has compacted. That takes two numbers in memory for each key
//! that is live at the compaction, a fraction of etcd's own index.

use std::collections::BTreeMap;

use kvorum_model::Revision;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::bolt::Reader;
use crate::schema::{self, Place};
use crate::{Error, Progress, damaged};

/// The result of reading all keys of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyScan {
    /// The hash of the revisions that were asked for.
    pub hash: u64,
    /// The newest revision in the database.
    pub revision: Revision,
    /// The size of all records.
    pub bytes: u64,
}

/// Hashes the keys as of `from`, and each change after it up to `to`.
pub(crate) fn scan(
    reader: &Reader,
    from: Revision,
    to: Revision,
    progress: Progress<'_>,
) -> Result<KeyScan, Error> {
    let found = reader
        .buckets()?
        .into_iter()
        .find(|(name, _)| name == schema::KEY);
    let (_, bucket) = found.ok_or_else(|| damaged("it has no keys"))?;
    let mut scan = KeyScan {
        hash: 0,
        revision: from.max(1),
        bytes: 0,
    };
    let mut live = BTreeMap::new();
    reader.each(&bucket, &mut |key, value| {
        scan.bytes += (key.len() + value.len()) as u64;
        if !progress(scan.bytes, reader.bytes()) {
            return Err(Error::Cancelled);
        }
        let place = Place::decode(&key)?;
        scan.revision = scan.revision.max(place.revision);
        let hash = xxh3_64_with_seed(&value, xxh3_64(&key));
        let Some(version) = schema::version(place, value)?.filter(|_| place.revision <= to) else {
            return Ok(());
        };
        if place.revision > from {
            scan.hash ^= hash;
        } else if place.is_deletion {
            live.remove(&xxh3_64(&version.kv.key));
        } else {
            live.insert(xxh3_64(&version.kv.key), hash);
        }
        Ok(())
    })?;
    scan.hash = live.values().fold(scan.hash, |all, hash| all ^ hash);
    Ok(scan)
}
