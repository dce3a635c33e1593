//! Writing a snapshot's frames from a view.

use std::ops::Bound;
use std::sync::Mutex;

use bytes::Bytes;
use kvorum_store::{LazyIter, LazyValue, Store, StoreError, View};

use super::SnapshotHeader;
use super::format::{ChunkMeter, ChunkWriter, Hash, end_frame};
use crate::features::HISTORY_EXPIRES;
use crate::machine::StateMachine;
use crate::read::{Published, ReadView};
use crate::retention::Retention;
use crate::site::levels::{as_sent, is_sent};
use crate::state_view::StateView;

/// Yields the frames of a snapshot, one a call; on any thread, while entries are applied elsewhere.
///
/// It holds a store view for as long as it lives. The same state gives the same bytes for a chunk again, so a transfer
/// that broke off resumes with [`SnapshotReader::resume`].
pub struct SnapshotReader<V> {
    view: StateView<V>,
    header: SnapshotHeader,
    /// The feature level of the state. The header has a lower one if the snapshot is for an older site.
    own_level: u32,
    header_hash: Option<Hash>,
    /// For each chunk that was read: its hash, its last key, and its records.
    chunks: Vec<(Hash, Bytes, u64)>,
    /// Chunks before this one are read and not given.
    resume_at: u64,
    next: Next,
    /// The records after the last chunk. Opening them again would search each run of the store. The mutex only keeps this type `Sync`.
    unsent: Option<Mutex<Unsent>>,
}

struct Unsent {
    /// The record that found no room in the last chunk.
    first: Option<(Bytes, LazyValue)>,
    later: LazyIter<'static>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Header,
    Chunk,
    End,
    Nothing,
}

impl<V: View> std::fmt::Debug for SnapshotReader<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader")
            .field("header", &self.header)
            .field("next", &self.next)
            .finish()
    }
}

impl<S: Store> ReadView<S> {
    /// A snapshot of this state, to be read on any thread.
    pub fn snapshot(&self) -> SnapshotReader<S::View> {
        SnapshotReader::new(self.shared().0)
    }

    /// A snapshot that a standby at this feature level can install. It may lack records that a member of this cluster needs.
    pub(crate) fn snapshot_for_site(&self, feature_level: u32) -> SnapshotReader<S::View> {
        let mut reader = self.snapshot();
        reader.header.feature_level = feature_level.min(reader.own_level);
        reader
    }
}

impl<S: Store> StateMachine<S> {
    /// A snapshot of the state as applied; to be read on any thread while entries are applied here.
    pub fn snapshot(&self) -> SnapshotReader<S::View> {
        self.reader().view().snapshot()
    }
}

impl<V: View> SnapshotReader<V> {
    fn new(published: &Published<V>) -> Self {
        let state = &published.state;
        SnapshotReader {
            view: published.view.clone(),
            header: SnapshotHeader {
                term: state.term,
                index: state.index,
                time_ms: state.time_ms,
                revision: state.revision,
                compacted: state.compacted,
                live_keys: state.live_keys,
                feature_level: published.cluster.feature_level,
                digest: state.digest,
                configuration: published.configuration.clone(),
            },
            own_level: published.cluster.feature_level,
            header_hash: None,
            chunks: Vec::new(),
            resume_at: 0,
            next: Next::Header,
            unsent: None,
        }
    }

    /// What the snapshot covers.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// The size of all frames together, in bytes; `None` as soon as `goes_on` returns false. Large values are not read.
    pub fn measure(&self, goes_on: &dyn Fn() -> bool) -> Result<Option<u64>, StoreError> {
        let mut chunks = ChunkMeter::default();
        for item in self.records_after(None) {
            if !goes_on() {
                return Ok(None);
            }
            let (key, value) = item?;
            chunks.add(key.len() + value.bytes());
        }
        let (header, hash) = self.header.encode();
        let end = end_frame(0, &hash, &[]);
        Ok(Some(chunks.bytes + (header.len() + end.len()) as u64))
    }

    /// The next frame: header, chunks, end; then `None` for ever.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, StoreError> {
        match self.next {
            Next::Header => {
                let (frame, hash) = self.header.encode();
                self.header_hash = Some(hash);
                self.next = Next::Chunk;
                Ok(Some(frame))
            }
            Next::Chunk => {
                while let Some(frame) = self.chunk()? {
                    if self.chunks.len() as u64 > self.resume_at {
                        return Ok(Some(frame));
                    }
                }
                self.next = Next::End;
                self.next_frame()
            }
            Next::End => {
                self.next = Next::Nothing;
                let records = self.chunks.iter().map(|(_, _, records)| records).sum();
                let hashes: Vec<Hash> = self.chunks.iter().map(|(hash, _, _)| *hash).collect();
                Ok(Some(end_frame(records, &self.header_hash(), &hashes)))
            }
            Next::Nothing => Ok(None),
        }
    }

    /// Keeps the store from ending this snapshot's view for its age. Reading a chunk does that too.
    pub fn renew(&self) {
        self.view.renew();
    }

    /// Chunk `number` comes next. The receiver may have the chunks before it from another reader of the same state.
    pub fn resume(&mut self, number: u64) {
        self.resume_at = number;
        self.header_hash = Some(self.header_hash());
        self.chunks.truncate(number as usize);
        self.unsent = None;
        self.next = Next::Chunk;
    }

    /// Goes back to the header. What follows are the same bytes again.
    pub fn restart(&mut self) {
        self.chunks.clear();
        self.unsent = None;
        self.resume_at = 0;
        self.next = Next::Header;
    }

    fn header_hash(&self) -> Hash {
        self.header_hash.unwrap_or_else(|| self.header.encode().1)
    }

    /// The records of the snapshot that follow the one with the key `last`.
    fn records_after(&self, last: Option<&Bytes>) -> LazyIter<'static> {
        let level = self.header.feature_level;
        let leaves_compacted_out = self.own_level >= HISTORY_EXPIRES;
        let is_for_older_site = level < self.own_level;
        let mut retention = Retention::new(self.header.compacted);
        if let Some(last) = last {
            retention.resume_after(last);
        }
        let view = self.view.clone();
        let mut select = move |(key, mut value): (Bytes, LazyValue)| -> Result<_, StoreError> {
            // One frame can take long, if much is skipped for it.
            view.renew();
            if leaves_compacted_out && !retention.keeps_record(&key, value.head())? {
                return Ok(None);
            }
            if is_for_older_site {
                if !is_sent(&key, level) {
                    return Ok(None);
                }
                value = as_sent(&key, value.read()?, level)?.into();
            }
            Ok(Some((key, value)))
        };
        let stored = self
            .view
            .scan(last.cloned().map_or(Bound::Unbounded, Bound::Excluded));
        Box::new(stored.filter_map(move |item| item.and_then(&mut select).transpose()))
    }

    fn chunk(&mut self) -> Result<Option<Bytes>, StoreError> {
        // An error drops the records, so that another call begins with the same chunk.
        let Unsent { mut first, mut later } = match self.unsent.take() {
            Some(unsent) => unsent.into_inner().expect("the mutex is never locked"),
            None => Unsent {
                first: None,
                later: self.records_after(self.chunks.last().map(|(_, last, _)| last)),
            },
        };
        let mut chunk = ChunkWriter::new(self.chunks.len() as u64);
        let mut last = Bytes::new();
        while let Some(item) = first.take().map(Ok).or_else(|| later.next()) {
            let (key, value) = item?;
            // This comes first, because an unread value would hold its file during a pause.
            let value = value.read()?;
            if !chunk.takes(&key, &value) {
                let first = Some((key, value.into()));
                self.unsent = Some(Mutex::new(Unsent { first, later }));
                break;
            }
            chunk.put(&key, &value);
            last = key;
        }
        if chunk.records == 0 {
            return Ok(None);
        }
        let records = chunk.records;
        let (frame, hash) = chunk.finish();
        // A copy: the key may be a part of a larger block.
        self.chunks.push((hash, Bytes::copy_from_slice(&last), records));
        Ok(Some(frame))
    }
}
