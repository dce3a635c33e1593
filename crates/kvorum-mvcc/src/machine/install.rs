//! Replaces a site's keys, history, leases and users by a snapshot of its source. The members stay.
//!
//! The snapshot comes through the log, in pieces. Each member then builds a second store from them, and switches to it with one
//! entry. Until then the old data is served, and can be promoted. After a crash in between, the entry is applied again.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kvorum_store::lsm::InstallRecord;
use kvorum_store::{Batch, Store, StoreError, View};

use super::output::{AwaitSpace, Output, maintain_unless_full};
use super::{Fatal, StateMachine};
use crate::auth::AuthChange;
use crate::events::RevisionEvents;
use crate::follow::{FOLLOWING_KEY, Following, PIECE};
use crate::layout::{IDEMPOTENCY, META, SESSION};
use crate::records::{Write, id_key};
use crate::site::chain::{CHAIN, CHECKPOINT};
use crate::site::{Position, Site};
use crate::snapshot::{FRAME_HEADER_BYTES, SnapshotCheck, SnapshotError, SnapshotHeader, frame_bytes};
use crate::state::{REMOVAL_KEY, SAMPLES_KEY, STATE_KEY, TERM_MARKS_KEY};
use crate::term_marks::TermMarks;
use crate::timeline::MARK;

/// The site's own records move in batches of this size.
const BATCH_BYTES: usize = 1 << 20;

/// Where those records are. The pieces of the snapshot are as large as the store, and are not read again.
const OWN_RANGES: [(&[u8], &[u8]); 3] = [
    (&[META], &[META, PIECE]),
    (&[META, PIECE + 1], &[META + 1]),
    (&[SESSION], &[SESSION + 1]),
];

/// A snapshot whose data is in a new store.
struct Loaded {
    header: SnapshotHeader,
    /// The state of the source.
    following: Following,
    site: Site,
    marks: TermMarks,
}

/// Why a snapshot is not installed.
enum Failure {
    /// The same on all members.
    Refused(String),
    Store(StoreError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Failure {
        Failure::Store(error)
    }
}

impl From<SnapshotError> for Failure {
    fn from(error: SnapshotError) -> Failure {
        Failure::Refused(error.to_string())
    }
}

/// Whether all sites have the same record under this key. The others belong to one cluster.
fn is_shared(key: &[u8]) -> bool {
    match key {
        [META, kind, ..] => matches!(*kind, CHAIN | CHECKPOINT | MARK) || *key == *REMOVAL_KEY,
        // The source hands its idempotency keys over at a switchover. Those of this site go with the data that they describe.
        _ => !matches!(key.first(), Some(&(SESSION | IDEMPOTENCY))),
    }
}

/// One batch of the records that belong to this cluster alone.
fn own_records(view: &impl View, from: Bound<Bytes>, end: &'static [u8]) -> Result<Vec<Write>, StoreError> {
    let mut writes = Vec::new();
    let mut bytes = 0;
    for item in view.range(from, Bound::Excluded(Bytes::from_static(end))) {
        let (key, record) = item?;
        if !is_shared(&key) {
            bytes += key.len() + record.len();
            writes.push((key, Some(record)));
        }
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    Ok(writes)
}

impl<S: Store> StateMachine<S> {
    /// Completes the entry that asked for the installation. All entries before it are in the store.
    pub(super) fn install(&mut self, await_space: &AwaitSpace<'_, S>) -> Result<(), Fatal> {
        // The entry may have been out of sequence.
        let Some(provenance) = self.core.install_due.take() else {
            return Ok(());
        };
        let mut following = Following::clone(self.core.following.as_ref().expect("only a site installs"));
        let mut site = following.site.take().expect("only a site installs");
        let store = self.retry_install(await_space, 0, S::successor)?;
        let loaded = match self.load(&store, &site, await_space) {
            Ok(loaded) => loaded,
            Err(Failure::Store(error)) => return Err(error.into()),
            Err(Failure::Refused(why)) => {
                self.core.drop_staged(&mut site);
                // This text is replicated state, so a new wording needs a feature level.
                following.contact.trouble = format!("cannot install the source's snapshot: {why}");
                following.site = Some(site);
                self.core.writes.push(Following::record(Some(&following)));
                self.core.following = Some(Arc::new(following));
                return Ok(());
            }
        };
        let state = &mut self.core.state;
        // A watcher must not go on from a revision that the source never had.
        let abandoned = if site.replaced_by != 0 {
            state.revision + 1
        } else {
            0
        };
        state.compacted = loaded.header.compacted.max(abandoned).min(loaded.header.revision);
        state.revision = loaded.header.revision;
        state.live_keys = loaded.header.live_keys;
        following.contact.trouble.clear();
        site.adopt(&provenance.card, self.core.site_id());
        following.bump = loaded.following.bump;
        let copied = Position {
            site: loaded.site.writer,
            index: loaded.header.index,
            term: loaded.header.term,
            mark: loaded.marks.all().last().map_or(0, |mark| mark.hash),
        };
        following.site = Some(Site {
            lineage: loaded.site.lineage,
            writer: loaded.site.writer,
            complete_ms: provenance.unix_ms,
            copied,
            staged: 0,
            replaced_by: 0,
            ..site
        });
        self.core.writes.push(Following::record(Some(&following)));
        self.move_own_records(&store, await_space)?;
        let last = InstallRecord {
            index: self.core.state.index,
            term: self.core.state.term,
        };
        self.retry_install(await_space, store.disk_bytes(), |_| store.succeed(last))?;
        self.switch_to(store)
    }

    /// Repeats a step of the installation while the disk is full. The step gets the old store. The new one has `loaded_bytes` so far.
    fn retry_install<T>(
        &mut self,
        await_space: &AwaitSpace<'_, S>,
        loaded_bytes: u64,
        step: impl Fn(&S) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let store = &self.store;
        // The old store has all pieces of the snapshot, so the new one gets about as large at most.
        let needed_bytes = store.disk_bytes().saturating_sub(loaded_bytes);
        self.core
            .retry_while_full(&Output { store, await_space }, needed_bytes, || step(store))
    }

    /// Writes a batch to the new store, as soon as that takes it.
    fn write_to_successor(
        &mut self,
        store: &S,
        batch: Batch,
        await_space: &AwaitSpace<'_, S>,
    ) -> Result<(), StoreError> {
        self.retry_install(await_space, store.disk_bytes(), |_| store.admit_write())?;
        store.write(batch)?;
        maintain_unless_full(store)
    }

    /// Fills `store` with the shared records of the staged snapshot.
    fn load(&mut self, store: &S, site: &Site, await_space: &AwaitSpace<'_, S>) -> Result<Loaded, Failure> {
        store.allow_level(self.core.cluster.feature_level);
        let mut check = SnapshotCheck::default();
        let mut unread = BytesMut::new();
        let mut source = None;
        let mut marks = TermMarks::default();
        for number in 0..site.staged {
            let piece = self.store.get(&id_key(PIECE, number))?;
            unread.extend_from_slice(&piece.unwrap_or_default());
            while unread.len() >= FRAME_HEADER_BYTES && unread.len() >= frame_bytes(&unread)? {
                let mut records = check.push(unread.split_to(frame_bytes(&unread)?).freeze())?;
                for (key, record) in &records {
                    if *key == FOLLOWING_KEY {
                        source = Following::decode(record).ok();
                    } else if *key == TERM_MARKS_KEY {
                        marks = TermMarks::decode(record).unwrap_or_default();
                    }
                }
                records.retain(|(key, _)| is_shared(key));
                let writes = records
                    .into_iter()
                    .map(|(key, record)| (key, Some(record)))
                    .collect();
                self.write_to_successor(store, Batch { writes, mark: 0 }, await_space)?;
            }
        }
        let header = check.header().filter(|_| check.is_complete());
        let header = header.ok_or(SnapshotError::Incomplete)?.clone();
        let mut following = source.unwrap_or_default();
        let refusal = |why: &str| Failure::Refused(why.to_owned());
        let loaded = Loaded {
            site: following.site.take().ok_or_else(|| refusal("it is of no site"))?,
            following,
            header,
            marks,
        };
        self.objection(site, &loaded)
            .map_or(Ok(loaded), |why| Err(refusal(why)))
    }

    /// Why this snapshot must not replace the site's data, which may be the only copy of some writes.
    fn objection(&self, site: &Site, loaded: &Loaded) -> Option<&'static str> {
        let revision = self.core.state.revision;
        let is_allowed = !site.has_data() || site.replaced_by == loaded.site.writer;
        let goes_on = site.replaced_by == 0 && site.lineage.goes_on_in(&loaded.site.lineage, revision);
        if loaded.header.feature_level > self.core.cluster.feature_level {
            Some("the source has a higher feature level; upgrade this cluster")
        } else if loaded.following.is_active() {
            Some("the source takes no writes")
        } else if !is_allowed && !goes_on {
            Some("it does not go on from this cluster's data")
        } else if site.has_data() && revision > 1 && loaded.header.revision <= revision {
            Some("its revision is not above this cluster's")
        } else {
            None
        }
    }

    /// Gives the new store the members, sessions and position of this cluster, after the present entry.
    fn move_own_records(&mut self, store: &S, await_space: &AwaitSpace<'_, S>) -> Result<(), StoreError> {
        let mark = self.core.state.index;
        for (start, end) in OWN_RANGES {
            let mut from = Bound::Included(Bytes::from_static(start));
            // Each batch takes a new view, because a view can expire while the disk is full.
            loop {
                let writes = own_records(&self.store.view(), from, end)?;
                let Some((last, _)) = writes.last() else { break };
                from = Bound::Excluded(last.clone());
                self.write_to_successor(store, Batch { writes, mark }, await_space)?;
            }
        }
        let core = &mut self.core;
        let mut writes = std::mem::take(&mut core.writes);
        // They name revisions of the old data.
        writes.push((SAMPLES_KEY, None));
        writes.push((STATE_KEY, Some(core.state.encode(core.cluster.feature_level))));
        self.write_to_successor(store, Batch { writes, mark }, await_space)
    }

    fn switch_to(&mut self, store: S) -> Result<(), Fatal> {
        let opened = StateMachine::open(store, self.options.clone());
        let machine = opened.map_err(|error| StoreError::Corrupt(error.to_string()))?;
        let lease_changes = std::mem::take(&mut self.core.leases.changes);
        self.replace(machine);
        self.stopped = true;
        self.note_mark();
        let core = &mut self.core;
        core.leases.changes = lease_changes;
        core.auth_changes.push(AuthChange::AllTokensEnd);
        core.auth_changes.push(AuthChange::PermissionsAfter(0));
        // Watchers read what lies between from the new history, or learn that it is compacted.
        core.events.push(RevisionEvents {
            revision: core.state.revision,
            events: Default::default(),
        });
        Ok(())
    }
}
