//! Checks a table by the checksums inside it, if it differs from the checksum that the tree has recorded for the file.
//!
//! The tree hashes all that it offers to a write. After a short write, as on a disk that is full for a moment, it hashes the rest
//! again. The file is then whole, and the recorded checksum is wrong.
//!
//! ```text
//! blocks | version 03 | block of metadata | list of sections | "SFA!" 01 00 | xxh3-128, offset u64 and length u64 of the list
//! ```

use std::path::Path;

use lsm_tree::coding::Decode;
use lsm_tree::table::block::Header;
use xxhash_rust::xxh3::xxh3_128;

use super::scrub::read_pieces;

/// Smaller writes go through the tree's buffer, which takes them whole.
const UNBUFFERED_BYTES_MIN: u64 = u16::MAX as u64;
const TABLE_VERSION: u8 = 3;
const TRAILER_MAGIC: &[u8] = b"SFA!\x01\0";
const TRAILER_BYTES: usize = 38;

/// Whether a short write can explain the wrong checksum of a table that was written with so many `bytes`. Holds the table in memory.
pub(super) fn is_only_checksum_wrong(table: &Path, bytes: u64, pace: &mut dyn FnMut(u64)) -> bool {
    if bytes < UNBUFFERED_BYTES_MIN || !table.metadata().is_ok_and(|file| file.len() == bytes) {
        return false;
    }
    let mut content = Vec::with_capacity(bytes as usize);
    let read = read_pieces(table, &mut |piece| {
        content.extend_from_slice(piece);
        pace(piece.len() as u64);
    });
    read.is_ok() && verify(&content).is_some()
}

/// `None` if any byte is wrong.
fn verify(table: &[u8]) -> Option<()> {
    let mut rest = table;
    while *rest.first()? != TABLE_VERSION {
        rest = after_block(rest)?;
    }
    rest = after_block(&rest[1..])?;
    let offset = (table.len() - rest.len()) as u64;
    let list = &rest[..rest.len().checked_sub(TRAILER_BYTES)?];
    let expected = [
        list,
        TRAILER_MAGIC,
        &xxh3_128(list).to_le_bytes(),
        &offset.to_le_bytes(),
        &(list.len() as u64).to_le_bytes(),
    ];
    (rest == expected.concat()).then_some(())
}

fn after_block(mut bytes: &[u8]) -> Option<&[u8]> {
    let header = Header::decode_from(&mut bytes).ok()?;
    let data = bytes.split_off(..header.data_length as usize)?;
    (xxh3_128(data) == header.checksum.into_u128()).then_some(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Store;
    use crate::lsm::LsmStore;
    use crate::lsm::tests::{fill, small};

    #[test]
    fn each_byte_of_a_table_is_verified() {
        let dir = tempfile::tempdir().unwrap();
        let store = LsmStore::create(dir.path(), small()).unwrap();
        fill(&store, 1..=3);
        store.flush().unwrap();
        for name in ["0", "1"] {
            let mut table = std::fs::read(store.shared.home.tables().join(name)).unwrap();
            assert!(verify(&table).is_some());
            for at in 0..table.len() {
                assert!(verify(&table[..at]).is_none(), "length {at}");
                table[at] ^= 1 << (at % 8);
                assert!(verify(&table).is_none(), "byte {at}");
                table[at] ^= 1 << (at % 8);
            }
        }
    }
}
