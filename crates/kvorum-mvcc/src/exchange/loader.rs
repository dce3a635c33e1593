//! Builds a store from versions that come in the order of their revisions.
//!
//! Memory does not grow with the data. The first pass stores the versions. The second reads them back key by key, which shows
//! the predecessor of each change, the live keys and their leases. It needs only the heads of large values.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use kvorum_model::{EventKind, Revision, limits};
use kvorum_store::{Batch, Store, StoreError, View};
use xxhash_rust::xxh3::Xxh3;

use super::{Extras, Version};
use crate::auth::AuthState;
use crate::features::FEATURE_LEVEL;
use crate::layout::{
    Change, DATA, is_live, raw_key, read_head, record_sub, split_data_key, write_change, write_delete,
    write_put,
};
use crate::leases::{LeaseRecord, attachment_write, grant_write};
use crate::machine::{OpenError, Options, StateMachine};
use crate::records::Write;
use crate::retention::Retention;
use crate::state::{ClusterState, STATE_KEY, State};

const BATCH_BYTES: usize = 1 << 20;
/// Term and index at which a loaded state stands. It is beyond the first entry of a new cluster's log, so that no member
/// takes the log for the whole history.
const APPLIED: (u64, u64) = (1, 2);
/// Far above any real revision, and far from an overflow.
const REVISION_MAX: Revision = 1 << 62;

/// Why versions cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The loaded store cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A change of this revision is missing, out of order or malformed.
    #[error("the changes of revision {0} are incomplete or malformed")]
    Malformed(Revision),
    /// A key is longer than any setting allows.
    #[error(
        "revision {revision} has a key of {bytes} bytes that begins with `{start}`, and kvorum stores keys of at most {} \
         bytes",
        limits::KEY_BYTES_CEILING
    )]
    KeyTooLarge {
        /// The revision of the change.
        revision: Revision,
        /// The length of the key.
        bytes: usize,
        /// Its beginning, escaped.
        start: String,
    },
    /// A key has two changes in one revision.
    #[error(
        "a transaction in the history changed one key twice, and kvorum stores one change per key and revision"
    )]
    ChangedTwice,
}

/// The result of a [`Loader`].
#[derive(Debug)]
pub struct Loaded<S: Store> {
    /// The state, which has no members yet.
    pub machine: StateMachine<S>,
    /// The number of live keys that name a lease that does not exist. They never expire.
    pub keys_without_lease: u64,
}

/// Fills an empty store. After an error, the store is useless.
pub struct Loader<S: Store> {
    store: S,
    extras: Extras,
    batch: Vec<Write>,
    batch_bytes: usize,
    /// Over all writes. Equal inputs give equal digests.
    digest: Xxh3,
    /// Revision and number of the last version.
    last: (Revision, u32),
    /// The changes of the last revision so far.
    changes: u32,
    /// The changes from the compaction on.
    history: u64,
}

impl<S: Store> Loader<S> {
    /// Begins to fill a store that was never written to.
    pub fn new(store: S, extras: Extras) -> Self {
        // No earlier version has run a cluster that was made from etcd's data.
        store.allow_level(crate::FEATURE_LEVEL);
        Loader {
            store,
            extras,
            batch: Vec::new(),
            batch_bytes: 0,
            digest: Xxh3::new(),
            last: (0, u32::MAX),
            changes: 0,
            history: 0,
        }
    }

    /// Adds the next version. Versions that the compaction makes unreachable may be there or not.
    pub fn push(&mut self, version: &Version) -> Result<(), LoadError> {
        let Version { kind, kv, sub } = version;
        let (revision, compacted) = (kv.mod_revision, self.extras.compacted);
        if kv.key.len() > limits::KEY_BYTES_CEILING {
            return Err(LoadError::KeyTooLarge {
                revision,
                bytes: kv.key.len(),
                start: kv.key[..60].escape_ascii().to_string(),
            });
        }
        if revision != self.last.0 {
            self.changes = 0;
        }
        let has_gap = revision > compacted && *sub != self.changes;
        if (revision, *sub) <= self.last || revision > REVISION_MAX || has_gap || kv.key.is_empty() {
            return Err(LoadError::Malformed(revision));
        }
        let written = match kind {
            EventKind::Put => write_put(kv, *sub, 0, &[]),
            EventKind::Delete => write_delete(&kv.key, revision, *sub, 0, &[]),
        };
        self.write((written.data.0, Some(written.data.1)))?;
        if revision == compacted {
            // The compaction may have removed some of these changes. Watchers need numbers without gaps.
            self.write(write_change(&Change {
                main: revision,
                sub: self.changes,
                kind: *kind,
                prev: 0,
                key: kv.key.clone(),
            }))?;
        }
        self.history += u64::from(revision >= compacted);
        (self.last, self.changes) = ((revision, *sub), self.changes + 1);
        Ok(())
    }

    /// Completes the store, makes it durable and opens it.
    pub fn finish(mut self, options: Options) -> Result<Loaded<S>, LoadError> {
        let compacted = self.extras.compacted;
        if !(0..=REVISION_MAX).contains(&compacted) {
            return Err(LoadError::Malformed(compacted));
        }
        self.send(0)?;
        let (live_keys, keys_without_lease) = self.link()?;
        let (term, index) = APPLIED;
        let mut writes: Vec<Write> = AuthState::of(&self.extras.accounts).writes().collect();
        let mut cluster = ClusterState::default();
        for (alarm, member) in &self.extras.alarms {
            cluster.set_alarm(*alarm, *member, true, &mut writes);
        }
        writes.extend(self.extras.leases.iter().map(|lease| {
            let ttl_s = lease.ttl_s.clamp(1, limits::LEASE_TTL_S_MAX);
            grant_write(&LeaseRecord {
                id: lease.id,
                ttl_s,
                remaining_s: lease.remaining_s.clamp(0, ttl_s),
                granted: index,
                granted_ms: 0,
            })
        }));
        writes.into_iter().try_for_each(|write| self.write(write))?;
        let state = State {
            term,
            index,
            time_ms: 0,
            revision: self.last.0.max(compacted).max(1),
            compacted,
            live_keys,
            digest: self.digest.digest128(),
        };
        self.batch.push((STATE_KEY, Some(state.encode(FEATURE_LEVEL))));
        self.send(index)?;
        self.store.flush()?;
        Ok(Loaded {
            machine: StateMachine::open(self.store, options)?,
            keys_without_lease,
        })
    }

    /// Writes the history and the keys of leases, and removes what the compaction makes unreachable. Returns the number of
    /// live keys, and of those whose lease is missing.
    fn link(&mut self) -> Result<(u64, u64), LoadError> {
        let compacted = self.extras.compacted;
        let leases: BTreeSet<i64> = self.extras.leases.iter().map(|lease| lease.id).collect();
        let mut retention = Retention::new(compacted);
        let (mut live_keys, mut keys_without_lease, mut history) = (0, 0, 0);
        // The change that waits for its predecessor, which is the next record if that has the same key.
        let mut newer: Option<Change> = None;
        let view = self.store.view();
        let [from, to] = [DATA, DATA + 1].map(|byte| Bytes::from(vec![byte]));
        for item in view.lazy_range(Bound::Included(from), Bound::Excluded(to)) {
            view.renew();
            let (stored, record) = item?;
            let ((prefix, main), is_live) = (split_data_key(&stored)?, is_live(record.head())?);
            let is_newest = retention.begins(prefix);
            let is_kept = retention.keeps(main, is_live);
            if let Some(change) = newer.take() {
                let prev = if is_kept && !is_newest { main } else { 0 };
                self.write(write_change(&Change { prev, ..change }))?;
            }
            history += u64::from(main >= compacted);
            if !is_kept {
                // A copy, because the key is a part of a larger block.
                self.write((Bytes::copy_from_slice(&stored), None))?;
            } else if main > compacted {
                newer = Some(Change {
                    main,
                    sub: record_sub(record.head())?,
                    kind: if is_live {
                        EventKind::Put
                    } else {
                        EventKind::Delete
                    },
                    prev: 0,
                    key: raw_key(&stored)?,
                });
            }
            if is_newest && let Some((kv, _)) = read_head(&stored, &record)? {
                live_keys += 1;
                match kv.lease {
                    0 => {}
                    id if leases.contains(&id) => self.write(attachment_write(id, &kv.key))?,
                    _ => keys_without_lease += 1,
                }
            }
        }
        newer.map_or(Ok(()), |change| self.write(write_change(&change)))?;
        match history == self.history {
            true => Ok((live_keys, keys_without_lease)),
            false => Err(LoadError::ChangedTwice),
        }
    }

    fn write(&mut self, write: Write) -> Result<(), StoreError> {
        for part in [&write.0[..], write.1.as_deref().unwrap_or_default()] {
            self.digest.update(part);
            self.batch_bytes += part.len();
        }
        self.batch.push(write);
        match self.batch_bytes >= BATCH_BYTES {
            true => self.send(0),
            false => Ok(()),
        }
    }

    fn send(&mut self, mark: u64) -> Result<(), StoreError> {
        let writes = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.store.write(Batch { writes, mark })?;
        self.store.maintain()
    }
}
