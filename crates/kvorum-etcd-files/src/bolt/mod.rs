//! The file format of bbolt, the B+ tree in which etcd keeps its state. Integers are little-endian.

mod reader;
mod writer;

pub(crate) use reader::{Bucket, Reader};
pub(crate) use writer::{Tree, Writer};

/// Own number (u64), kind (u16), number of elements (u16), number of pages that continue this one (u32).
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// The root page and the sequence at the start of a bucket's value.
const BUCKET_BYTES: usize = 16;
/// The fields of a meta page before its checksum.
const META_BYTES: usize = 56;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
/// The flag of a leaf element whose value is a bucket.
const IS_BUCKET: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// Whether a file that begins with these bytes is a database or snapshot of etcd. Needs 20 bytes.
pub fn is_database(start: &[u8]) -> bool {
    let magic = start.get(HEADER_BYTES..HEADER_BYTES + 4);
    magic.is_some_and(|magic| magic == MAGIC.to_le_bytes() || magic == MAGIC.to_be_bytes())
}

/// The checksum of a meta page: FNV-1a.
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}
