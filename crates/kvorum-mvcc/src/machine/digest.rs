//! Chains an entry into the digest: its index and term, its writes in order, and its outcome.
//!
//! The bytes are hashed as a stream, so an entry of any size needs little memory. The result is that of hashing them at once.

use bytes::Bytes;
use kvorum_model::{Error, Reply};
use kvorum_store::{StoreError, View};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::core::Core;
use crate::features::FIRST_LEVEL;
use crate::outcome::outline;

/// Bytes that are gathered before they are hashed.
const BUFFER_BYTES: usize = if cfg!(test) { 256 } else { 128 * 1024 };

/// From this size on, a value is not copied into the buffer.
const IN_PLACE_BYTES_MIN: usize = if cfg!(test) { 16 } else { 4096 };

/// The digest of the entry that is being applied.
#[derive(Default)]
pub(super) struct Digest {
    buffer: Vec<u8>,
    /// Only for entries that have a large value or exceed the buffer.
    stream: Option<Box<Xxh3Default>>,
    /// The first write of the batch that is not hashed yet.
    pub next_write: usize,
}

impl Digest {
    fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.stream.is_none()
    }

    /// Hashes large values where they lie.
    fn add(&mut self, bytes: &[u8]) {
        if bytes.len() < IN_PLACE_BYTES_MIN {
            return self.buffer.extend_from_slice(bytes);
        }
        let stream = self.stream.get_or_insert_default();
        stream.update(&self.buffer);
        stream.update(bytes);
        self.buffer.clear();
    }

    fn drain_if_full(&mut self) {
        if self.buffer.len() >= BUFFER_BYTES {
            self.stream.get_or_insert_default().update(&self.buffer);
            self.buffer.clear();
        }
    }

    fn finish(&mut self) -> u128 {
        let Some(mut stream) = self.stream.take() else {
            let digest = xxh3_128(&self.buffer);
            self.buffer.clear();
            return digest;
        };
        stream.update(&self.buffer);
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        stream.digest128()
    }
}

impl<V: View> Core<V> {
    /// Hashes the writes that the current entry has made since the last call.
    pub(super) fn digest_writes(&mut self) {
        let digest = &mut self.digest;
        if digest.is_empty() {
            let out = &mut digest.buffer;
            out.extend_from_slice(&self.state.digest.to_le_bytes());
            out.extend_from_slice(&self.state.index.to_le_bytes());
            out.extend_from_slice(&self.state.term.to_le_bytes());
            if self.cluster.feature_level != FIRST_LEVEL {
                out.extend_from_slice(&self.cluster.feature_level.to_le_bytes());
            }
        }
        for (key, value) in &self.writes[digest.next_write..] {
            let out = &mut digest.buffer;
            out.extend_from_slice(&(key.len() as u64).to_le_bytes());
            out.extend_from_slice(key);
            match value {
                Some(value) => {
                    out.extend_from_slice(&(value.len() as u64).to_le_bytes());
                    digest.add(value);
                }
                None => out.extend_from_slice(&u64::MAX.to_le_bytes()),
            }
            digest.drain_if_full();
        }
        digest.next_write = self.writes.len();
    }

    /// Chains the entry that was just applied into the digest.
    pub(super) fn digest_entry(&mut self, result: &Result<Reply, Error>) -> Result<(), StoreError> {
        self.digest_writes();
        match (self.answer.has_reads, self.answer.is_replicated) {
            (false, _) => Reply::encode_result(result, &mut self.digest.buffer),
            (true, false) => Reply::encode_result(&outline(result), &mut self.digest.buffer),
            (true, true) => self.digest_records(result)?,
        }
        self.state.digest = self.digest.finish();
        Ok(())
    }

    /// Hashes a whole answer, and reads the values that it omits one by one.
    fn digest_records(&mut self, result: &Result<Reply, Error>) -> Result<(), StoreError> {
        let mut digest = std::mem::take(&mut self.digest);
        let (mut omitted, mut failure) = (self.answer.omitted.iter(), Ok(()));
        Reply::encode_result_with(
            result,
            |bytes| {
                digest.buffer.extend_from_slice(bytes);
                digest.drain_if_full();
            },
            |kv| match omitted.next().expect("each record of the answer was counted") {
                false => kv.value.clone(),
                true => self.value_of(kv).unwrap_or_else(|error| {
                    failure = Err(error);
                    Bytes::new()
                }),
            },
        );
        self.digest = digest;
        failure
    }
}
