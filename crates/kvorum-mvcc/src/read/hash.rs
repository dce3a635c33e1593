//! etcd's hash of the keyspace (HashKV), bit for bit: a cluster can be held against a live etcd with the same history.
//!
//! It is the CRC-32C of the bucket's name `key`, then of the records that etcd's backend would hold, in revision order:
//! a key of 17 bytes (main revision, `_`, number within it; big-endian), 18 with a `t` at the end for a deletion, and
//! the marshalled `mvccpb.KeyValue` (of a deletion only the key). Which records:
//!
//! - Above the last compaction all of them, deletions too.
//! - At or below it those that are live and the newest of their key at the *hashed* revision. If there is no live key
//!   at that revision, etcd leaves nothing out: then those that the compaction kept.
//! - A deletion exactly at the compaction is kept by etcd from 3.5.16 and 3.6 on, and hashed by none of them.
//! - A restore with `--bump-revision` leaves a record without key and value in etcd. A standby of such an etcd hashes it, too.
//!
//! One scan finds the records in key order. Their checksums, each with its length, are sorted by revision, and combined as zlib
//! does it, so that no value is read twice and none is kept.

use std::io;
use std::ops::Bound;

use bytes::Bytes;
use kvorum_model::{Error, KeyRange, KeyValue, Revision};
use kvorum_store::sorter::{Position, Sorter};
use kvorum_store::{Store, StoreError, View};
use prost::encoding::encode_varint;

use super::{ReadError, ReadView, scan_at};
use crate::layout::{DATA, HISTORY, corrupt, is_live, raw_key, read_record, record_sub, split_data_key};
use crate::retention::Retention;
use crate::state::REMOVAL_KEY;

const BUCKET: &[u8] = b"key";
const TOMBSTONE: u8 = b't';
/// etcd's compacted revision before the first compaction.
const NEVER: Revision = -1;
/// Memory for sorted checksums, which take 24 bytes each. More of them need a temporary file.
const SORTER_BYTES: usize = 32 << 20;
/// The number of large values that are read together.
const BATCH_RECORDS: usize = if cfg!(test) { 3 } else { 1024 };

/// The answer to etcd's HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    /// The hash.
    pub hash: u32,
    /// The last compaction, -1 if there was none.
    pub compacted: Revision,
    /// The revision up to which records are in it.
    pub revision: Revision,
}

impl<S: Store> ReadView<S> {
    /// etcd's hash of all records up to a revision (0: the newest). Walks over the whole keyspace and the retained
    /// history: for a thread that may block.
    ///
    /// # Errors
    /// `Compacted` and `FutureRevision`, as etcd answers. A store with over a million versions needs room for a temporary file.
    pub fn hash_kv(&self, revision: Revision) -> Result<KeyspaceHash, ReadError> {
        let (current, compacted) = (self.revision(), self.compacted());
        if revision > current {
            return Err(Error::FutureRevision.into());
        }
        if revision > 0 && revision < compacted {
            return Err(Error::Compacted.into());
        }
        let revision = if revision == 0 { current } else { revision };
        let mut checksums = Checksums(Sorter::new(self.store_view().scratch_dir(), SORTER_BYTES));
        // etcd takes a negative revision, and finds no records.
        if revision > 0 {
            self.gather_checksums(revision, &mut checksums)?;
        }
        Ok(KeyspaceHash {
            hash: checksums.combine_after(crc32c::crc32c(BUCKET))?,
            compacted: if compacted == 0 { NEVER } else { compacted },
            revision,
        })
    }

    /// A hash of the whole state: etcd's hash of the keyspace, then everything else that members have in common, so
    /// that members at the same applied entry have the same. Its value is kvorum's own.
    pub fn hash(&self) -> Result<u32, ReadError> {
        let mut crc = self.hash_kv(0)?.hash;
        let bound = |byte: u8| Bytes::copy_from_slice(&[byte]);
        for (from, to) in [(0, DATA), (DATA + 1, HISTORY), (HISTORY + 1, u8::MAX)] {
            let view = self.store_view();
            for record in view.range(Bound::Included(bound(from)), Bound::Excluded(bound(to))) {
                let (key, value) = record?;
                if key != REMOVAL_KEY {
                    crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, &key), &value);
                }
            }
        }
        Ok(crc)
    }

    /// Adds the checksums of the records that etcd hashes at `revision`.
    fn gather_checksums(&self, revision: Revision, checksums: &mut Checksums) -> Result<(), StoreError> {
        let (view, compacted) = (self.store_view(), self.compacted());
        let bump = self.following().map_or(0, |following| following.bump);
        if bump != 0 && compacted != 0 {
            checksums.add(Checksum::of_put((bump, 0), &KeyValue::default()))?;
        }
        let first_live = scan_at(view, &KeyRange::prefix(b""), revision)
            .next()
            .transpose()?;
        let hashes_replaced = first_live.is_none() && bump == 0;

        let mut retention = Retention::new(compacted);
        let mut unread = Vec::new();
        let from = Bound::Included(vec![DATA].into());
        let to = Bound::Excluded(vec![DATA + 1].into());
        for item in view.versions(from, to, compacted as u64..=revision as u64) {
            let (stored, record) = item?;
            let (prefix, main) = split_data_key(&stored)?;
            if main > revision {
                continue;
            }
            let is_newest = retention.begins(prefix);
            let is_kept = retention.keeps(main, is_live(record.head())?);
            if !is_kept || (main <= compacted && !is_newest && !hashes_replaced) {
                continue;
            }
            if record.unread_bytes() == 0 {
                checksums.add(Checksum::of_stored(&stored, &record.read()?)?)?;
                continue;
            }
            unread.push(stored);
            if unread.len() == BATCH_RECORDS {
                checksums.add_unread(view, &std::mem::take(&mut unread))?;
            }
        }
        checksums.add_unread(view, &unread)
    }
}

/// The checksums of single records, which arrive in any order.
struct Checksums(Sorter);

impl Checksums {
    fn add(&mut self, checksum: Checksum) -> Result<(), StoreError> {
        let fields = [checksum.crc, checksum.bytes].map(u32::to_le_bytes);
        let write = |item: &mut Vec<u8>| item.extend_from_slice(fields.as_flattened());
        self.0.push(checksum.position, write).map_err(sorting_failed)
    }

    /// Large values lie all over the disk, so several are read at the same time.
    fn add_unread(&mut self, view: &impl View, versions: &[Bytes]) -> Result<(), StoreError> {
        let checksums = view.read_each(versions, |stored| {
            let record = view.get(stored)?;
            Checksum::of_stored(
                stored,
                &record.ok_or_else(|| corrupt("a listed version has no record"))?,
            )
        })?;
        checksums.into_iter().try_for_each(|checksum| self.add(checksum))
    }

    /// Continues `crc` with all records in revision order.
    fn combine_after(mut self, mut crc: u32) -> Result<u32, StoreError> {
        let append = |_, item: &[u8]| {
            let (fields, _) = item.as_chunks();
            crc = combine(crc, u32::from_le_bytes(fields[0]), u32::from_le_bytes(fields[1]));
            Ok(())
        };
        self.0.each(append).map_err(sorting_failed)?;
        Ok(crc)
    }
}

fn sorting_failed(error: io::Error) -> StoreError {
    StoreError::Io(format!("cannot hash the keys: {error}"))
}

/// The checksum and the length of a record as etcd's backend holds it.
struct Checksum {
    position: Position,
    crc: u32,
    bytes: u32,
}

impl Checksum {
    fn of_stored(stored: &Bytes, record: &Bytes) -> Result<Checksum, StoreError> {
        let position = (split_data_key(stored)?.1, record_sub(record)?);
        Ok(match read_record(stored, record)? {
            Some(kv) => Checksum::of_put(position, &kv),
            None => Checksum::of_deletion(position, &raw_key(stored)?),
        })
    }

    /// Fields 1 to 6 of `mvccpb.KeyValue`: key, create revision, mod revision, version, value, lease.
    fn of_put(position: Position, kv: &KeyValue) -> Checksum {
        let mut head = revision_key(position, kv.key.len());
        push_bytes(&mut head, 1, &kv.key);
        push_integer(&mut head, 2, kv.create_revision);
        push_integer(&mut head, 3, kv.mod_revision);
        push_integer(&mut head, 4, kv.version);
        push_length(&mut head, 5, kv.value.len());
        let mut tail = Vec::new();
        push_integer(&mut tail, 6, kv.lease);
        Checksum::of_parts(position, &[&head, &kv.value, &tail])
    }

    fn of_deletion(position: Position, key: &[u8]) -> Checksum {
        let mut record = revision_key(position, key.len());
        record.push(TOMBSTONE);
        push_bytes(&mut record, 1, key);
        Checksum::of_parts(position, &[&record])
    }

    fn of_parts(position: Position, parts: &[&[u8]]) -> Checksum {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        Checksum {
            position,
            crc: parts.iter().copied().fold(0, crc32c::crc32c_append),
            bytes: u32::try_from(bytes).expect("a record is far below 4 GiB"),
        }
    }
}

fn revision_key((main, sub): Position, key_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(64 + key_bytes);
    out.extend_from_slice(&main.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&u64::from(sub).to_be_bytes());
    out
}

/// As proto3 has it, an empty or zero field is left out.
fn push_integer(out: &mut Vec<u8>, field: u8, value: i64) {
    if value != 0 {
        out.push(field << 3);
        encode_varint(value as u64, out);
    }
}

fn push_bytes(out: &mut Vec<u8>, field: u8, value: &[u8]) {
    push_length(out, field, value.len());
    out.extend_from_slice(value);
}

fn push_length(out: &mut Vec<u8>, field: u8, bytes: usize) {
    if bytes != 0 {
        out.push(field << 3 | 2);
        encode_varint(bytes as u64, out);
    }
}

/// Castagnoli's polynomial without x^32, the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// 1, that is x^0.
const ONE: u32 = 1 << 31;
/// At `[n][digit]`: x^(8 · digit · 256^n), which shifts a checksum by one digit of a length in base 256.
static SHIFTS: [[u32; 256]; 4] = {
    let mut table = [[ONE; 256]; 4];
    // x^8 shifts by one byte.
    let mut unit = ONE >> 8;
    let mut n = 0;
    while n < 4 {
        let mut digit = 1;
        while digit < 256 {
            table[n][digit] = multiply(table[n][digit - 1], unit);
            digit += 1;
        }
        unit = multiply(table[n][255], unit);
        n += 1;
    }
    table
};

/// The product of two polynomials modulo [`POLYNOMIAL`].
const fn multiply(a: u32, mut b: u32) -> u32 {
    let (mut product, mut bit) = (0, ONE);
    while bit != 0 {
        if a & bit != 0 {
            product ^= b;
        }
        b = if b & 1 == 0 { b >> 1 } else { b >> 1 ^ POLYNOMIAL };
        bit >>= 1;
    }
    product
}

/// The checksum of two byte strings from the checksum of each and the length of the second.
fn combine(first: u32, second: u32, second_bytes: u32) -> u32 {
    let mut shifted = first;
    for (shifts, digit) in SHIFTS.iter().zip(second_bytes.to_le_bytes()) {
        if digit != 0 {
            shifted = multiply(shifts[usize::from(digit)], shifted);
        }
    }
    shifted ^ second
}

#[cfg(test)]
mod tests;
