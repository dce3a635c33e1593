//! The part of an answer that is read: the ranges of a transaction, and previous records.
//!
//! The applier decides and writes. It adds records to an answer only if that is cheap: single keys at the current revision
//! that are in memory, while there is room. Any other answer stays an outline, and the member whose caller waits reads it afterwards
//! ([`super::Unread`]).
//!
//! Below the feature level [`READS_NOT_REPLICATED`] the digest covers whole answers, so every member reads them here. It then
//! holds the keys of a large answer, but only one value at a time.

use bytes::Bytes;
use kvorum_model::{Error, KeyValue, RangeRequest, RangeResponse, Reply, SortOrder, SortTarget, limits};
use kvorum_store::{StoreError, View};
use xxhash_rust::xxh3::xxh3_128;

use super::core::Core;
use crate::cache::{Head, hash_of};
use crate::features::READS_NOT_REPLICATED;
use crate::layout::{corrupt, data_key, read_record};
use crate::outcome::{fits, shorten, shorten_to_outline, without_records};
use crate::read::{ReadError, answer_range, drop_value, kv_bytes, takes_first};

/// Memory for pieces of values while records are sorted by value, in bytes.
const SORT_BYTES: usize = if cfg!(test) { 2 } else { 8 << 20 };

/// The answer to the entry that is being applied.
#[derive(Debug, Default)]
pub(super) struct Answer {
    /// Whether the digest covers its records.
    pub is_replicated: bool,
    /// Whether an operation that ran asks for records.
    pub has_reads: bool,
    /// Whether records or values are missing.
    pub is_partial: bool,
    /// The size of its records, and the limit, in bytes.
    pub bytes: usize,
    bytes_max: usize,
    /// A session keeps an answer up to this size whole, so every member must read it.
    kept_bytes_max: usize,
    /// Whether the value is missing, for each record in order. Empty unless the answer is replicated.
    pub omitted: Vec<bool>,
}

impl Answer {
    /// Notes that the request asks for records. Returns whether the applier should read them.
    pub fn reads(&mut self, is_cheap: bool) -> bool {
        self.has_reads = true;
        self.is_partial |= !self.is_replicated && (!is_cheap || self.bytes_max == 0);
        self.is_replicated || !self.is_partial
    }

    /// Whether this member may have a caller who must read records afterwards.
    pub fn is_read_later(&self) -> bool {
        self.is_partial && self.bytes_max > 0
    }

    /// Counts a record. Returns false if there is no room for it.
    fn take(&mut self, kv: &KeyValue) -> bool {
        self.bytes += kv_bytes(kv);
        self.is_partial |= self.bytes > self.bytes_max;
        !self.is_partial
    }

    /// What a session keeps. It is the same on all members: an answer that may be kept whole always has room.
    pub fn kept(&self, result: &Result<Reply, Error>, scarce: bool) -> Bytes {
        match (self.has_reads, self.is_replicated) {
            (true, true) if self.is_partial => shorten(&without_records(result), scarce),
            (true, false) if self.is_partial || scarce || !fits(result) => shorten_to_outline(result, scarce),
            _ => shorten(result, scarce),
        }
    }
}

impl<V: View> Core<V> {
    /// Begins the answer to an entry. `is_answered`: a caller of this member may wait for it.
    pub(super) fn begin_answer(&mut self, is_answered: bool, has_session: bool) {
        let is_replicated = !self.cluster.has(READS_NOT_REPLICATED);
        let for_caller = match (is_replicated, is_answered) {
            (true, _) => self.room.bytes(),
            (false, true) => self.room.answers,
            (false, false) => 0,
        };
        let for_session = usize::from(has_session) * limits::SESSION_REPLY_BYTES_MAX;
        self.answer = Answer {
            is_replicated,
            bytes_max: for_caller.max(for_session),
            kept_bytes_max: for_session,
            ..Answer::default()
        };
    }

    /// Whether an answer can do without the whole record of this key, for which the applier would have to read the store.
    pub(super) fn is_left_to_reader(&self, key: &Bytes) -> bool {
        self.room.limit.is_some()
            && self
                .latest(key)
                .is_some_and(|latest| latest.value_bytes > self.answer.kept_bytes_max)
            && !self.shared.cache.contains(key, hash_of(key))
            && !self.pending().contains_key(key)
    }

    /// Adds a record to the answer, without its value if there is no room for that.
    pub(super) fn answer_with(&mut self, mut kv: KeyValue) -> KeyValue {
        // A version that is not in the store yet shares its memory with the batch.
        let is_omitted =
            !self.answer.take(&kv) && !kv.value.is_empty() && kv.mod_revision <= self.view_revision;
        if is_omitted {
            drop_value(&mut kv);
        }
        if self.answer.is_replicated {
            self.answer.omitted.push(is_omitted);
        }
        kv
    }

    /// Answers a range as far as the applier has to. The request has been checked.
    pub(super) fn answer_range(&mut self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        let is_point = request.range.is_point();
        // With other options, the answer may be small although the record is not.
        let is_plain = *request
            == RangeRequest {
                range: request.range.clone(),
                ..RangeRequest::default()
            };
        let is_cheap =
            is_point && request.revision <= 0 && !(is_plain && self.is_left_to_reader(&request.range.key));
        if !self.answer.reads(is_cheap) {
            return Ok(RangeResponse::default());
        }
        let mut response = match is_point {
            true => answer_range(self, request, &|_| usize::MAX)?,
            false => self.keys_of(request)?,
        };
        for kv in &mut response.kvs {
            let lacks_value = !is_point && !request.keys_only;
            if lacks_value && self.answer.is_partial && kv.mod_revision <= self.view_revision {
                self.answer.omitted.push(true);
                continue;
            }
            if lacks_value {
                kv.value = self.value_of(kv)?;
            }
            *kv = self.answer_with(std::mem::take(kv));
        }
        Ok(response)
    }

    /// The answer to a range without its values.
    fn keys_of(&self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        let mut keys = RangeRequest {
            keys_only: true,
            ..request.clone()
        };
        if request.sort_target != SortTarget::Value {
            return answer_range(self, &keys, &|_| usize::MAX);
        }
        (keys.sort_target, keys.sort_order) = (SortTarget::Key, SortOrder::None);
        keys.limit = match takes_first(request) {
            true => request.limit.saturating_add(1),
            false => 0,
        };
        let mut response = answer_range(self, &keys, &|_| usize::MAX)?;
        self.sort_by_value(&mut response.kvs, request.sort_order == SortOrder::Descend)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        response.more = limit.is_some_and(|limit| response.kvs.len() > limit);
        response.kvs.truncate(limit.unwrap_or(usize::MAX));
        Ok(response)
    }

    /// Sorts records without values by their values; equal ones keep their order. It sorts by a piece of each value, and then
    /// each group with the same piece by the next one.
    fn sort_by_value(&self, kvs: &mut [KeyValue], descends: bool) -> Result<(), StoreError> {
        let mut groups = vec![(0..kvs.len(), 0)];
        while let Some((group, offset)) = groups.pop() {
            let piece_bytes = SORT_BYTES.div_ceil(group.len().max(1));
            let mut pieces = Vec::with_capacity(group.len());
            for kv in &mut kvs[group.clone()] {
                let value = self.value_of(kv)?;
                let rest = value.get(offset..).unwrap_or_default();
                let piece = rest[..piece_bytes.min(rest.len())].to_vec();
                pieces.push((piece, xxh3_128(rest), std::mem::take(kv)));
            }
            pieces.sort_by(|a, b| if descends { b.0.cmp(&a.0) } else { a.0.cmp(&b.0) });
            let mut start = group.start;
            for same in pieces.chunk_by(|a, b| a.0 == b.0) {
                if same.iter().any(|(_, hash, _)| *hash != same[0].1) {
                    groups.push((start..start + same.len(), offset + piece_bytes));
                }
                start += same.len();
            }
            for (place, (_, _, kv)) in kvs[group].iter_mut().zip(pieces) {
                *place = kv;
            }
        }
        Ok(())
    }

    /// The value of a version that is in the store, or that is the newest one of its key.
    pub(super) fn value_of(&self, kv: &KeyValue) -> Result<Bytes, StoreError> {
        if let Some(Head::Live(newest)) = self.pending().get(&kv.key)
            && newest.mod_revision == kv.mod_revision
        {
            return Ok(newest.value.clone());
        }
        let stored = data_key(&kv.key, kv.mod_revision);
        let record = self.view.get(&stored)?;
        let version = record.map(|record| read_record(&stored, &record)).transpose()?;
        let version = version
            .flatten()
            .ok_or_else(|| corrupt("a live key has no record"))?;
        // A copy: the answer must not keep a block of the store in memory.
        Ok(Bytes::copy_from_slice(&version.value))
    }
}
