//! Puts and deletions: their versions, their events, and the revision that they make together.

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_model::{
    DeleteRangeRequest, DeleteRangeResponse, Error, Event, EventKind, KeyRange, KeyValue, LeaseProof,
    PutRequest, PutResponse, RangeRequest, Reply, Revision,
};
use kvorum_store::{Store, StoreError, View};

use super::core::{Core, check_key};
use super::output::Output;
use crate::author::AuthorField;
use crate::cache::{Head, hash_of};
use crate::events::RevisionEvents;
use crate::keys::{KeyWrite, Metadata};
use crate::layout::{REVISION_BYTES, write_delete, write_put};
use crate::leases::ending_bytes;
use crate::read::{ReadError, Source, check_bounds, drop_value, kv_bytes};

/// Keys of a range that are found before they are deleted.
const DELETE_AT_ONCE: usize = if cfg!(test) { 2 } else { 4096 };
/// What a deletion takes in the batch, beside its author and three copies of its key, in bytes.
const DELETION_BYTES: usize = 512;
/// Events for which memory is kept from revision to revision.
const EVENTS_KEPT: usize = 256;

/// The revision that the current entry makes.
#[derive(Debug, Default)]
pub(super) struct NextRevision {
    /// Each command sets it anew, and so does each revision that a standby copies.
    pub author: AuthorField,
    changes: u32,
    events: Vec<Event>,
    /// Its events found no room, or nobody waits for them: watchers read them from history.
    is_unlisted: bool,
    /// The same holds for the following revisions.
    is_unwatched: bool,
}

impl NextRevision {
    /// Call it between two entries.
    pub fn set_watched(&mut self, is_watched: bool) {
        (self.is_unlisted, self.is_unwatched) = (!is_watched, !is_watched);
    }
}

impl<V: View> Core<V> {
    /// Applies a put. Refusals are etcd's, in its order.
    pub(super) fn put(&mut self, request: PutRequest) -> Result<PutResponse, ReadError> {
        check_key(&request.key)?;
        self.check_lease(request.lease)?;
        let response = self.put_key(request)?;
        self.finish_revision();
        Ok(response)
    }

    /// Applies a deletion.
    pub(super) fn delete_range(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, ReadError> {
        check_bounds(&request.range)?;
        let response = self.delete_keys(output, request)?;
        self.finish_revision();
        Ok(response)
    }

    /// Ends a lease: its keys go, in key order and as one revision, and then it goes.
    pub(super) fn revoke_lease(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        id: i64,
        expiry: Option<LeaseProof>,
    ) -> Result<Reply, ReadError> {
        if let Some(keys) = self.leases.ending(id, expiry, self.state.term)? {
            for (keys_left, key) in (0..keys.len() as u64).rev().zip(keys) {
                let (old, old_bytes) = self.sized_head(&key, false)?;
                let old = old.into_live().filter(|kv| kv.lease == id);
                self.delete_one_of_many(
                    output,
                    old.expect("a lease has exactly the keys that name it"),
                    old_bytes,
                    |_| keys_left,
                )?;
            }
            self.finish_revision();
            self.leases.remove(id, &mut self.writes);
            self.tally.leases_expired += u64::from(expiry.is_some());
        }
        Ok(Reply::LeaseRevoked)
    }

    /// Adds a put to the next revision. Its key and lease have been checked.
    pub(super) fn put_key(&mut self, request: PutRequest) -> Result<PutResponse, ReadError> {
        let answers = request.prev_kv && self.answer.reads(!self.is_left_to_reader(&request.key));
        let with_previous = self.wants_previous(EventKind::Put);
        let (old, old_bytes) =
            self.sized_head(&request.key, answers || with_previous || request.ignore_value)?;
        let before = match &old {
            Head::Live(kv) => Some(kv),
            _ if request.ignore_value || request.ignore_lease => return Err(Error::KeyNotFound.into()),
            _ => None,
        };
        let kv = KeyValue {
            key: request.key,
            create_revision: before.map_or(self.state.revision + 1, |kv| kv.create_revision),
            mod_revision: self.state.revision + 1,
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
        self.tally.put_bytes += (kv.key.len() + kv.value.len()) as u64;
        let prev_kv = before.filter(|_| answers).map(|kv| self.answer_with(kv.clone()));
        if request.ignore_value {
            self.take_room(kv.value.len());
        }
        if before.is_some() {
            self.sampler.note(kv.mod_revision, &kv.key, old_bytes);
        }
        self.write(EventKind::Put, &kv, old, with_previous);
        Ok(PutResponse { prev_kv })
    }

    /// Adds the deletions of a range to the next revision. Its bounds have been checked.
    pub(super) fn delete_keys(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, ReadError> {
        let (mut rest, mut response) = (request.range, DeleteRangeResponse::default());
        if request.prev_kv {
            let all = RangeRequest {
                range: rest.clone(),
                ..RangeRequest::default()
            };
            response.prev_kvs = self.answer_range(&all)?.kvs;
        }
        if rest.is_point() {
            if let (Head::Live(old), old_bytes) = self.sized_head(&rest.key, false)? {
                self.delete_key(old, old_bytes)?;
                response.deleted = 1;
            }
            return Ok(response);
        }
        loop {
            let found = self.first_keys(&rest)?;
            let last = found.get(DELETE_AT_ONCE - 1).map(|(kv, _)| kv.key.clone());
            response.deleted += found.len() as i64;
            for (old, old_bytes) in found {
                let keys_left = |core: &Self| core.count(&rest, None).unwrap_or(core.state.live_keys);
                self.delete_one_of_many(output, old, old_bytes, keys_left)?;
            }
            let Some(last) = last else { return Ok(response) };
            rest.key = [&last[..], &[0]].concat().into();
        }
    }

    /// The first records of a range, with the sizes in place of their values.
    fn first_keys(&self, range: &KeyRange) -> Result<Vec<(KeyValue, usize)>, StoreError> {
        let mut found = Vec::new();
        self.each_without_value(range, None, &mut |record| {
            let mut kv = record.into_kv()?;
            let value_bytes = kv.value.len();
            drop_value(&mut kv);
            found.push((kv, value_bytes));
            Ok(match found.len() < DELETE_AT_ONCE {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        })?;
        // A value is missing only if the index has its size.
        for (kv, value_bytes) in found.iter_mut().filter(|(_, value_bytes)| *value_bytes == 0) {
            *value_bytes = self.latest(&kv.key).map_or(0, |metadata| metadata.value_bytes);
        }
        Ok(found)
    }

    /// Deletes a key that its entry does not name. `keys_left` bounds the number of keys that the entry deletes after it.
    fn delete_one_of_many(
        &mut self,
        output: &Output<'_, impl Store<View = V>>,
        old: KeyValue,
        old_bytes: usize,
        keys_left: impl Fn(&Self) -> u64,
    ) -> Result<(), StoreError> {
        let key_bytes = ending_bytes(&old.key);
        self.take_room(DELETION_BYTES + 3 * old.key.len() + self.next.author.bytes().len());
        self.delete_key(old, old_bytes)?;
        self.write_part_if_due(output, &|core| keys_left(core) * key_bytes)
    }

    /// Deletes a live key, of which `old` is the record. Its value, of `old_bytes`, may be missing.
    fn delete_key(&mut self, old: KeyValue, old_bytes: usize) -> Result<(), StoreError> {
        self.sampler.note(self.state.revision + 1, &old.key, old_bytes);
        let deleted = KeyValue {
            key: old.key.clone(),
            ..KeyValue::default()
        };
        let with_previous = self.wants_previous(EventKind::Delete);
        let old = match with_previous && old.value.is_empty() {
            true => self.head(&old.key)?,
            false => Head::Live(old),
        };
        self.write(EventKind::Delete, &deleted, old, with_previous);
        Ok(())
    }

    /// Whether the next event gets the previous record.
    fn wants_previous(&self, kind: EventKind) -> bool {
        let is_wanted = self.reads_previous || kind == EventKind::Delete && self.room.limit.is_none();
        is_wanted && self.room.previous > 0 && !self.next.is_unlisted
    }

    /// Counts a change that its entry does not spell out.
    fn take_room(&mut self, bytes: usize) {
        if !self.room.take_for_change(bytes) {
            self.next.is_unlisted = true;
            self.next.events.clear();
        }
    }

    /// Adds a change to the next revision. `kv` is the new record; of a deletion, only its key.
    fn write(&mut self, kind: EventKind, kv: &KeyValue, old: Head, with_previous: bool) {
        let (main, sub) = (self.state.revision + 1, self.next.changes);
        self.next.changes += 1;
        assert!(old.prev(0) != main, "a key is written once per revision");
        let prev = old.prev(self.deletions_forgotten());
        let prev_kv = old.into_live();
        let lease_before = prev_kv.as_ref().map_or(0, |kv| kv.lease);
        let hash = hash_of(&kv.key);
        let written = match kind {
            EventKind::Put => {
                let written = write_put(kv, sub, prev, self.next.author.bytes());
                if prev_kv.is_none() {
                    let stored = &written.data.0;
                    self.state.live_keys += 1;
                    self.note_key(hash);
                    self.gaps
                        .get_mut()
                        .created(stored.slice(..stored.len() - REVISION_BYTES));
                }
                written
            }
            EventKind::Delete => {
                assert!(prev_kv.is_some(), "only a key that is there is deleted");
                self.state.live_keys -= 1;
                write_delete(&kv.key, main, sub, prev, self.next.author.bytes())
            }
        };
        let write = KeyWrite {
            key: &kv.key,
            revision: main,
            was_live: prev_kv.is_some(),
            metadata: (kind == EventKind::Put).then(|| Metadata::of(&written.kv)),
        };
        match &mut self.gathering {
            Some(gathering) => gathering.note(&written.data.0, write),
            None => self.shared.keys.note(write, &mut self.life_changes),
        }
        if let Some(chain) = &mut self.chain {
            chain.add(kind, &written.kv);
        }
        self.prefetched.remove(&kv.key);
        self.recent_writes += 1;
        let head = match kind {
            EventKind::Put => Head::Live(written.kv.clone()),
            EventKind::Delete => Head::Deleted(main),
        };
        self.shared.cache.update(&kv.key, hash, &head);
        if self.answer.is_read_later() {
            // The reader finds a version that is replaced, which it cannot cache. The next such request shall need no reader.
            self.shared.cache.offer(&kv.key, hash, &head, Revision::MAX);
        }
        self.writes.push((written.data.0, Some(written.data.1)));
        self.writes.push((written.history.0, Some(written.history.1)));
        self.leases
            .moved(&written.kv.key, lease_before, written.kv.lease, &mut self.writes);
        if !self.next.is_unlisted {
            let prev_kv = prev_kv.filter(|_| with_previous);
            self.room.previous = self
                .room
                .previous
                .saturating_sub(prev_kv.as_ref().map_or(0, kv_bytes));
            self.next.events.push(Event {
                kind,
                kv: written.kv,
                prev_kv,
            });
        }
    }

    /// A key that may not be in the filters is written.
    fn note_key(&self, hash: u64) {
        for filter in self.filter.as_deref().into_iter().chain(&self.next_filter) {
            filter.add(hash);
        }
    }

    /// Makes the changes since the last call one revision; none if there are none.
    pub(super) fn finish_revision(&mut self) {
        if self.next.changes == 0 {
            return;
        }
        let state = &self.state;
        self.timeline.note(
            state.revision + 1,
            state.time_ms,
            state.compacted,
            &mut self.writes,
        );
        self.close_revision();
    }

    /// Like [`Core::finish_revision`] for at least one change, but gives the revision no time.
    #[inline]
    pub(super) fn close_revision(&mut self) {
        self.state.revision += 1;
        if let Some(chain) = &mut self.chain {
            chain.end_revision(self.state.revision, &mut self.writes);
        }
        let events = match self.next.is_unlisted {
            true => Arc::default(),
            false => self.next.events.drain(..).collect(),
        };
        self.events.push(RevisionEvents {
            revision: self.state.revision,
            events,
        });
        self.next.events.shrink_to(EVENTS_KEPT);
        (self.next.changes, self.next.is_unlisted) = (0, self.next.is_unwatched);
    }
}
