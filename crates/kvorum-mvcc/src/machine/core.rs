//! The state between two batches, and the changes of single keys to it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_model::{
    DeleteRangeRequest, DeleteRangeResponse, Error, Event, EventKind, KeyRange, KeyValue, LeaseProof,
    PutRequest, PutResponse, Reply, Revision, limits,
};

use super::gaps::{Gaps, LiveScan};
use super::prefetch::Prefetched;
use crate::auth::{AuthChange, AuthState};
use crate::cache::{Head, HeadCache, KeyFilter, detached, hash_of};
use crate::events::RevisionEvents;
use crate::features::COMPACTION_FORGETS_DELETIONS;
use crate::keys::{Gathering, KeyWrite, Metadata, Waiting};
use crate::layout::{REVISION_BYTES, read_record, split_data_key, write_delete, write_put};
use crate::leases::{LeaseRecord, Leases};
use crate::read::{Found, ReadError, Shared, Source, Visit, check_bounds, newest, scan_at};
use crate::samples::Samples;
use crate::sessions::Sessions;
use crate::state::{ClusterState, State};
use crate::store::{StoreError, View};
use crate::terms::Terms;

/// What the applier works on. `pending` holds the newest state of each key whose writes are in `writes` and not yet
/// in the store; the store's view stands at `view_revision`.
pub(super) struct Core<V> {
    pub shared: Arc<Shared<V>>,
    pub view: V,
    pub view_revision: Revision,
    /// All keys of the store and of `pending`, once they are gathered.
    pub filter: Option<Arc<KeyFilter>>,
    /// The filter that is being filled.
    pub next_filter: Option<KeyFilter>,
    /// The live keys while they are gathered.
    pub gathering: Option<Gathering>,
    /// Keys created and deleted that the shared index does not have yet.
    pub life_changes: Waiting,
    /// Whether the event of a put has the previous record.
    pub reads_previous: bool,
    pub state: State,
    pub configuration: Bytes,
    pub cluster: Arc<ClusterState>,
    pub auth: Arc<AuthState>,
    pub samples: Samples,
    pub terms: Terms,
    pub sessions: Sessions,
    pub leases: Leases,
    pub pending: BTreeMap<Bytes, Head>,
    /// Keys that were searched for the current batch. A key is removed when it is written.
    pub prefetched: BTreeMap<Bytes, Prefetched>,
    /// The number of puts and deletions since the last step of the warm-up.
    pub recent_writes: usize,
    pub gaps: RefCell<Gaps>,
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    pub events: Vec<RevisionEvents>,
    pub auth_changes: Vec<AuthChange>,
    /// Memory for digests.
    pub scratch: Vec<u8>,
}

/// A change that is decided and not yet written.
pub(super) struct Planned {
    pub key: Bytes,
    /// The new record without its revision; `None`: a deletion.
    pub put: Option<KeyValue>,
    pub old: Head,
}

impl<V: View> Core<V> {
    /// The empty state on the view that is published.
    pub fn new(shared: Arc<Shared<V>>) -> Self {
        let published = shared.published();
        Core {
            view: published.view.clone(),
            view_revision: published.state.revision,
            filter: None,
            next_filter: None,
            gathering: None,
            life_changes: Vec::new(),
            reads_previous: true,
            state: State::default(),
            configuration: Bytes::new(),
            cluster: Arc::default(),
            auth: Arc::default(),
            samples: Samples::default(),
            terms: Terms::default(),
            sessions: Sessions::default(),
            leases: Leases::default(),
            pending: BTreeMap::new(),
            prefetched: BTreeMap::new(),
            recent_writes: 0,
            gaps: RefCell::default(),
            writes: Vec::new(),
            events: Vec::new(),
            auth_changes: Vec::new(),
            scratch: Vec::new(),
            shared,
        }
    }

    /// The newest state of a key.
    pub fn head(&self, key: &Bytes) -> Result<Head, StoreError> {
        let hash = hash_of(key);
        if let Some(head) = self.shared.cache.get(key, hash, Revision::MAX) {
            return Ok(head);
        }
        if let Some(head) = self.pending.get(key) {
            return Ok(head.clone());
        }
        if let Some(Prefetched::Missing(head)) = self.prefetched.get(key) {
            return Ok(head.clone());
        }
        let (filter, indexed) = (self.filter.as_deref(), || self.latest(key));
        let version = newest(&self.view, key, Revision::MAX, hash, filter, indexed)?;
        cached_head(&self.shared.cache, key, hash, version)
    }

    /// The metadata of a key's newest version, if it is prefetched or in the index.
    pub fn latest(&self, key: &[u8]) -> Option<Metadata> {
        if let Some(Prefetched::Live(metadata)) = self.prefetched.get(key) {
            return Some(*metadata);
        }
        match &self.gathering {
            Some(gathering) => gathering.latest(key),
            None => self.shared.keys.latest(key, Revision::MAX),
        }
    }

    /// The state that a put replaces. Its value may be empty if neither the put nor a watcher needs it. That saves a read
    /// of the store.
    pub fn replaced_by(&self, put: &PutRequest) -> Result<Head, StoreError> {
        let needs_value = self.reads_previous || put.prev_kv || put.ignore_value;
        if !needs_value && let Some(metadata) = self.latest(&put.key) {
            return Ok(Head::Live(metadata.without_value(put.key.clone())));
        }
        self.head(&put.key)
    }

    /// Decides a put. Refusals are etcd's, in its order.
    pub fn plan_put(&self, request: PutRequest) -> Result<(Planned, PutResponse), ReadError> {
        check_key(&request.key)?;
        self.check_lease(request.lease)?;
        let old = self.replaced_by(&request)?;
        plan_put(request, old).map_err(ReadError::from)
    }

    /// Whether a put may name this lease; 0 names none.
    pub fn check_lease(&self, id: i64) -> Result<(), Error> {
        if id == 0 || self.leases.contains(id) {
            Ok(())
        } else {
            Err(Error::LeaseNotFound)
        }
    }

    /// Grants a lease, as of the entry that is applied.
    pub fn grant_lease(&mut self, id: i64, ttl_s: i64) -> Result<Reply, Error> {
        let record = LeaseRecord {
            id,
            ttl_s,
            remaining_s: 0,
            granted: self.state.index,
            granted_ms: self.state.time_ms,
        };
        let ttl_s_min = limits::lease_ttl_s_min(self.cluster.election_timeout_ms);
        let LeaseRecord { id, ttl_s, .. } = self.leases.grant(record, ttl_s_min, &mut self.writes)?;
        Ok(Reply::LeaseGranted { id, ttl_s })
    }

    /// Ends a lease: its keys go, in key order and as one revision, and then it goes.
    pub fn revoke_lease(&mut self, id: i64, expiry: Option<LeaseProof>) -> Result<Reply, ReadError> {
        if let Some(keys) = self.leases.ending(id, expiry, self.state.term)? {
            let mut planned = Vec::with_capacity(keys.len());
            for key in keys {
                let old = self.head(&key)?;
                let is_attached = matches!(&old, Head::Live(kv) if kv.lease == id);
                assert!(is_attached, "a lease has exactly the keys that name it");
                planned.push(Planned { key, put: None, old });
            }
            self.write_all(planned);
            self.leases.remove(id, &mut self.writes);
        }
        Ok(Reply::LeaseRevoked)
    }

    /// Applies a put.
    pub fn put(&mut self, request: PutRequest) -> Result<PutResponse, ReadError> {
        let (planned, response) = self.plan_put(request)?;
        let mut events = Vec::with_capacity(1);
        self.write(planned, self.state.revision + 1, 0, &mut events);
        self.finish_revision(events);
        Ok(response)
    }

    /// Applies a deletion.
    pub fn delete_range(&mut self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, ReadError> {
        let (planned, response) = plan_delete(self, &request)?;
        self.write_all(planned);
        Ok(response)
    }

    /// Writes changes as one revision; none if there are none.
    pub fn write_all(&mut self, planned: Vec<Planned>) {
        let mut events = Vec::with_capacity(planned.len());
        for (sub, change) in (0u32..).zip(planned) {
            self.write(change, self.state.revision + 1, sub, &mut events);
        }
        if !events.is_empty() {
            self.finish_revision(events);
        }
    }

    /// Deletions up to this revision are forgotten.
    pub fn deletions_forgotten(&self) -> Revision {
        match self.cluster.has(COMPACTION_FORGETS_DELETIONS) {
            true => self.state.compacted,
            false => self.state.compacted - 1,
        }
    }

    fn write(&mut self, planned: Planned, main: Revision, sub: u32, events: &mut Vec<Event>) {
        let prev = planned.old.prev(self.deletions_forgotten());
        let prev_kv = planned.old.into_live();
        let lease_before = prev_kv.as_ref().map_or(0, |kv| kv.lease);
        let hash = hash_of(&planned.key);
        let (written, kind, head) = match planned.put {
            Some(mut kv) => {
                kv.mod_revision = main;
                if prev_kv.is_none() {
                    kv.create_revision = main;
                    self.state.live_keys += 1;
                    self.note_key(hash);
                }
                let written = write_put(&kv, sub, prev);
                let head = Head::Live(written.kv.clone());
                (written, EventKind::Put, head)
            }
            None => {
                assert!(prev_kv.is_some(), "only a key that is there is deleted");
                self.state.live_keys -= 1;
                (
                    write_delete(&planned.key, main, sub, prev),
                    EventKind::Delete,
                    Head::Deleted(main),
                )
            }
        };
        let stored = &written.data.0;
        if kind == EventKind::Put && prev_kv.is_none() {
            self.gaps
                .get_mut()
                .created(stored.slice(..stored.len() - REVISION_BYTES));
        }
        let write = KeyWrite {
            key: &planned.key,
            revision: main,
            was_live: prev_kv.is_some(),
            metadata: (kind == EventKind::Put).then(|| Metadata::of(&written.kv)),
        };
        match &mut self.gathering {
            Some(gathering) => gathering.note(stored, write),
            None => self.shared.keys.note(write, &mut self.life_changes),
        }
        self.prefetched.remove(&planned.key);
        self.recent_writes += 1;
        let key = written.kv.key.clone();
        self.shared.cache.update(&key, hash, &head);
        let before = self.pending.insert(key, head);
        assert!(
            before.is_none_or(|before| before.prev(0) != main),
            "a key is written once per revision"
        );
        self.writes.push((written.data.0, Some(written.data.1)));
        self.writes.push((written.history.0, Some(written.history.1)));
        self.leases
            .moved(&written.kv.key, lease_before, written.kv.lease, &mut self.writes);
        events.push(Event {
            kind,
            kv: written.kv,
            prev_kv: prev_kv.filter(|_| self.reads_previous || kind == EventKind::Delete),
        });
    }

    /// A key that may not be in the filters is written.
    fn note_key(&self, hash: u64) {
        for filter in self.filter.as_deref().into_iter().chain(&self.next_filter) {
            filter.add(hash);
        }
    }

    fn finish_revision(&mut self, events: Vec<Event>) {
        self.state.revision += 1;
        self.events.push(RevisionEvents {
            revision: self.state.revision,
            events: events.into(),
        });
    }

    /// The changes in `layers` (later ones over earlier ones) that lie in a range, over those that are pending.
    pub fn overlay<'a>(
        &'a self,
        own: Option<&'a BTreeMap<Bytes, Option<KeyValue>>>,
        range: &KeyRange,
    ) -> Vec<(&'a Bytes, Option<&'a KeyValue>)> {
        fn live(head: &Head) -> Option<&KeyValue> {
            if let Head::Live(kv) = head { Some(kv) } else { None }
        }
        let within = |key: &&Bytes| range.contains(key);
        let pending = self
            .pending
            .range(range.key.clone()..)
            .take_while(|(key, _)| within(key));
        let mut overlay: Vec<_> = pending.map(|(key, head)| (key, live(head))).collect();
        if let Some(own) = own {
            for (key, kv) in own.range(range.key.clone()..).take_while(|(key, _)| within(key)) {
                match overlay.binary_search_by(|(known, _)| (*known).cmp(key)) {
                    Ok(at) => overlay[at].1 = kv.as_ref(),
                    Err(at) => overlay.insert(at, (key, kv.as_ref())),
                }
            }
        }
        overlay
    }

    /// Walks over the newest records of a range: the store's, under `overlay`.
    pub fn merge(
        &self,
        range: &KeyRange,
        overlay: Vec<(&Bytes, Option<&KeyValue>)>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let mut over = overlay.into_iter().peekable();
        let records: Box<dyn Iterator<Item = _>> = match self.indexed(range, self.state.revision) {
            Some(records) => Box::new(records.map(|kv| kv.map(Found::Known))),
            None => Box::new(LiveScan::new(&self.view, &self.gaps, range)),
        };
        for found in records {
            let found = found?;
            if over.peek().is_none() {
                if visit(found)?.is_break() {
                    return Ok(());
                }
                continue;
            }
            let below = found.into_kv()?;
            let mut hidden = false;
            while let Some((key, kv)) = over.next_if(|(key, _)| *key <= &below.key) {
                hidden |= *key == below.key;
                if let Some(kv) = kv
                    && visit(Found::Known(kv.clone()))?.is_break()
                {
                    return Ok(());
                }
            }
            if !hidden && visit(Found::Known(below))?.is_break() {
                return Ok(());
            }
        }
        for kv in over.filter_map(|(_, kv)| kv) {
            if visit(Found::Known(kv.clone()))?.is_break() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// A range at an older revision, for which the store's view must be new enough.
    pub fn each_at(&self, range: &KeyRange, at: Revision, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.assert_view_holds(at);
        let records: Box<dyn Iterator<Item = _>> = match self.indexed(range, at) {
            Some(records) => Box::new(records.map(|kv| kv.map(Found::Known))),
            None => Box::new(scan_at(&self.view, range, at)),
        };
        for found in records {
            if visit(found?)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// A key at an older revision, for which the store's view must be new enough.
    pub fn point_at(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, StoreError> {
        self.assert_view_holds(at);
        let indexed = || self.shared.keys.latest(key, at);
        match newest(&self.view, key, at, hash_of(key), self.filter.as_deref(), indexed)? {
            Some((stored, record)) => read_record(&stored, &record),
            None => Ok(None),
        }
    }

    fn assert_view_holds(&self, at: Revision) {
        assert!(
            at <= self.view_revision,
            "the batch is written before a revision in it is read"
        );
    }
}

impl<V: View> Source for Core<V> {
    fn revision(&self) -> Revision {
        self.state.revision
    }

    fn compacted(&self) -> Revision {
        self.state.compacted
    }

    fn live_keys(&self) -> u64 {
        self.state.live_keys
    }

    fn count(&self, range: &KeyRange, at: Option<Revision>) -> Option<u64> {
        self.indexed_count(range, at.unwrap_or(self.state.revision))
    }

    fn point(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        match at {
            None => Ok(self.head(key)?.into_live()),
            Some(at) => self.point_at(key, at),
        }
    }

    fn point_without_value(&self, key: &Bytes) -> Result<Option<KeyValue>, StoreError> {
        match self.latest(key) {
            Some(metadata) => Ok(Some(metadata.without_value(key.clone()))),
            None => self.point(key, None),
        }
    }

    fn each(&self, range: &KeyRange, at: Option<Revision>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        match at {
            None => self.merge(range, self.overlay(None, range), visit),
            Some(at) => self.each_at(range, at, visit),
        }
    }
}

/// Decodes the newest version of a key, as the store returned it, and offers it to the cache.
pub(super) fn cached_head(
    cache: &HeadCache,
    key: &[u8],
    hash: u64,
    version: Option<(Bytes, Bytes)>,
) -> Result<Head, StoreError> {
    let Some((stored, record)) = version else {
        return Ok(Head::Absent);
    };
    // Events keep it, and must not keep the block of the store that it lies in.
    let head = match read_record(&stored, &record)? {
        Some(kv) => Head::Live(detached(&kv)),
        None => Head::Deleted(split_data_key(&stored)?.1),
    };
    cache.offer(key, hash, &head, Revision::MAX);
    Ok(head)
}

/// What no replica stores, whatever was validated.
pub(super) fn check_key(key: &[u8]) -> Result<(), Error> {
    let max = limits::KEY_BYTES_CEILING;
    match key.len() {
        0 => Err(Error::EmptyKey),
        bytes if bytes > max => Err(Error::KeyTooLarge {
            bytes: bytes as u64,
            max: max as u64,
        }),
        _ => Ok(()),
    }
}

/// Decides a put over a known state.
pub(super) fn plan_put(request: PutRequest, old: Head) -> Result<(Planned, PutResponse), Error> {
    let before = match &old {
        Head::Live(kv) => Some(kv),
        _ => None,
    };
    if before.is_none() && (request.ignore_value || request.ignore_lease) {
        return Err(Error::KeyNotFound);
    }
    let response = PutResponse {
        prev_kv: if request.prev_kv { before.cloned() } else { None },
    };
    let put = KeyValue {
        key: request.key.clone(),
        create_revision: before.map_or(0, |kv| kv.create_revision),
        mod_revision: 0,
        version: before.map_or(0, |kv| kv.version) + 1,
        value: match before {
            Some(kv) if request.ignore_value => kv.value.clone(),
            _ => request.value,
        },
        lease: match before {
            Some(kv) if request.ignore_lease => kv.lease,
            _ => request.lease,
        },
    };
    Ok((
        Planned {
            key: request.key,
            put: Some(put),
            old,
        },
        response,
    ))
}

/// Decides a deletion in a state.
pub(super) fn plan_delete(
    source: &impl Source,
    request: &DeleteRangeRequest,
) -> Result<(Vec<Planned>, DeleteRangeResponse), ReadError> {
    check_bounds(&request.range)?;
    let mut found = Vec::new();
    if request.range.is_point() {
        found.extend(source.point(&request.range.key, None)?);
    } else {
        source.each(&request.range, None, &mut |record| {
            // It goes into the event, and so stays for long: without the block of the store that it lies in.
            found.push(match record {
                Found::Known(kv) => kv,
                stored => detached(&stored.into_kv()?),
            });
            Ok(ControlFlow::Continue(()))
        })?;
    }
    let response = DeleteRangeResponse {
        deleted: found.len() as i64,
        prev_kvs: if request.prev_kv {
            found.clone()
        } else {
            Vec::new()
        },
    };
    let planned = found.into_iter().map(|kv| Planned {
        key: kv.key.clone(),
        put: None,
        old: Head::Live(kv),
    });
    Ok((planned.collect(), response))
}
