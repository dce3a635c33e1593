//! The JSON of recent changes. Many streams send the same change, so the first one encodes it, and the others share its text.
//!
//! A text is found by all of what it was made from. So a stream gets nothing but what it would have encoded itself.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use kvorum_model::Event;
use rustc_hash::{FxBuildHasher, FxHashMap};

use super::PIECE_BYTES;
use crate::memory::budget::{Budget, Reserved};
use crate::mutex::lock;

/// What an entry takes beside its source and its text.
const ENTRY_BYTES: usize = 256;
/// So many bytes of a message include its revision and its first key.
const HASHED_BYTES: usize = 256;

/// What a text is made from.
#[derive(Debug, PartialEq)]
pub enum Source<'a> {
    /// Changes of one revision, for the stream of `/v1`.
    Changes(Cow<'a, [Event]>),
    /// A `WatchResponse` in protobuf, for the JSON gateway.
    Response(Cow<'a, [u8]>),
    /// One large event of such a response.
    Event(Cow<'a, [u8]>),
}

impl Source<'_> {
    /// Hashes only the beginning. Of two sources that differ later, the newer one replaces the other.
    fn hash(&self) -> u64 {
        match self {
            Source::Changes(changes) => {
                let first = changes
                    .first()
                    .map(|first| (first.kv.mod_revision, &first.kv.key));
                FxBuildHasher.hash_one((changes.len(), first))
            }
            Source::Response(bytes) | Source::Event(bytes) => {
                FxBuildHasher.hash_one((bytes.len(), &bytes[..bytes.len().min(HASHED_BYTES)]))
            }
        }
    }

    fn to_static(&self) -> Source<'static> {
        match self {
            Source::Changes(changes) => Source::Changes(changes.to_vec().into()),
            Source::Response(bytes) => Source::Response(bytes.to_vec().into()),
            Source::Event(bytes) => Source::Event(bytes.to_vec().into()),
        }
    }
}

/// The texts that streams are sending, and the newest others.
#[derive(Debug)]
pub struct Encodings(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_hash: FxHashMap<u64, Weak<Entry>>,
    recent: VecDeque<Arc<Entry>>,
    recent_bytes: usize,
    recent_bytes_max: usize,
}

#[derive(Debug)]
struct Entry {
    source: Source<'static>,
    text: Box<[u8]>,
    /// The streams that are sending the text share one reservation.
    reserved: Mutex<Weak<Reserved>>,
}

/// A text that a stream is sending.
struct InUse {
    entry: Arc<Entry>,
    _reserved: Option<Arc<Reserved>>,
}

impl AsRef<[u8]> for InUse {
    fn as_ref(&self) -> &[u8] {
        &self.entry.text
    }
}

impl Encodings {
    /// Keeps `recent_bytes_max` of texts that no stream is sending, because one stream is often done before the next begins.
    pub(super) fn new(recent_bytes_max: usize) -> Self {
        Encodings(Mutex::new(Entries {
            recent_bytes_max,
            ..Entries::default()
        }))
    }

    /// The text for `source`, if it is known. While any stream has a long text, that counts once in `budget`.
    pub fn get(&self, source: &Source<'_>, budget: &Budget) -> Option<Bytes> {
        let hash = source.hash();
        let entry = lock(&self.0).by_hash.get(&hash)?.upgrade()?;
        (entry.source == *source).then(|| entry.used_within(budget))
    }

    /// Offers a text to other streams, and returns it as [`Encodings::get`] does.
    pub fn insert(&self, source: &Source<'_>, text: Vec<u8>, budget: &Budget) -> Bytes {
        let entry = Arc::new(Entry {
            source: source.to_static(),
            text: text.into(),
            reserved: Mutex::default(),
        });
        lock(&self.0).add(source.hash(), &entry);
        entry.used_within(budget)
    }
}

impl Entries {
    fn add(&mut self, hash: u64, entry: &Arc<Entry>) {
        if self.by_hash.len() == self.by_hash.capacity() {
            self.by_hash.retain(|_, entry| entry.strong_count() > 0);
            self.by_hash.reserve(self.by_hash.len());
        }
        self.by_hash.insert(hash, Arc::downgrade(entry));

        let bytes = entry.bytes();
        if bytes <= self.recent_bytes_max {
            self.recent.push_back(entry.clone());
            self.recent_bytes += bytes;
        }
        while self.recent_bytes > self.recent_bytes_max
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.bytes();
        }
    }
}

impl Entry {
    /// The keys and values of changes count too, because an entry can outlast the events that it was made from.
    fn bytes(&self) -> usize {
        let change_bytes = |Event { kv, .. }: &Event| size_of::<Event>() + kv.key.len() + kv.value.len();
        let source_bytes: usize = match &self.source {
            Source::Changes(changes) => changes.iter().map(change_bytes).sum(),
            Source::Response(bytes) | Source::Event(bytes) => bytes.len(),
        };
        ENTRY_BYTES + source_bytes + self.text.len()
    }

    fn used_within(self: Arc<Self>, budget: &Budget) -> Bytes {
        let reserved = (self.bytes() > PIECE_BYTES).then(|| {
            let mut shared = lock(&self.reserved);
            let reserved = shared.upgrade();
            let reserved = reserved.unwrap_or_else(|| Arc::new(budget.charge(self.bytes())));
            *shared = Arc::downgrade(&reserved);
            reserved
        });
        Bytes::from_owner(InUse {
            entry: self,
            _reserved: reserved,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const RECENT_BYTES_MAX: usize = 4 << 20;

    fn response(last: u8) -> Source<'static> {
        Source::Response([vec![0; HASHED_BYTES], vec![last]].concat().into())
    }

    #[test]
    fn a_text_counts_once_and_only_while_streams_have_it() {
        let (encodings, budget) = (Encodings::new(RECENT_BYTES_MAX), Budget::new(1 << 20));
        let first = encodings.insert(&response(1), vec![b'x'; 100_000], &budget);
        let second = encodings.get(&response(1), &budget).unwrap();
        assert_eq!(first.as_ptr(), second.as_ptr());
        assert_eq!(budget.used() / 1000, 100);

        drop((first, second));
        assert_eq!(budget.used(), 0);
        let _later = encodings.get(&response(1), &budget).unwrap();
        assert_eq!(budget.used() / 1000, 100);
    }

    #[test]
    fn a_source_with_the_same_hash_gets_no_text() {
        let (encodings, budget) = (Encodings::new(RECENT_BYTES_MAX), Budget::new(1 << 20));
        encodings.insert(&response(1), b"secret".to_vec(), &budget);
        assert_eq!(response(1).hash(), response(2).hash());
        assert_eq!(encodings.get(&response(2), &budget), None);
    }

    #[test]
    fn old_texts_stay_only_while_they_are_sent() {
        let (encodings, budget) = (Encodings::new(RECENT_BYTES_MAX), Budget::new(1 << 20));
        let source = |number: u32| Source::Response(number.to_be_bytes().to_vec().into());
        let insert = |number| encodings.insert(&source(number), vec![0; RECENT_BYTES_MAX / 10], &budget);
        let _sent = insert(0);
        (1..100).for_each(|number| drop(insert(number)));
        let known = (0..100).filter(|number| encodings.get(&source(*number), &budget).is_some());
        assert!(known.eq([0].into_iter().chain(91..100)));
        assert!(lock(&encodings.0).by_hash.len() < 60);
    }
}
