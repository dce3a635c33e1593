//! Removes an invalid `:authority` from a header block (HPACK, RFC 7541).
//!
//! A client adds fields to a table, and later refers to them by their position, counted from the newest. A removed field
//! is missing in the server's table. So references to it are removed too, and those to older entries are renumbered.
//!
//! Sizes and evictions need no tracking. The server's table has the same capacity and gets a part of the entries, so it
//! keeps each of them at least as long as the client's does.

use http::uri::Authority;

use super::{Malformed, huffman};

/// The index of `:authority` in the static table.
const AUTHORITY: usize = 1;
/// The index of the newest entry of the dynamic table.
const NEWEST: usize = 62;
/// Maximum length of a valid authority that is remembered, in bytes.
const REMEMBERED_BYTES_MAX: usize = 300;

/// Filters the header blocks of one connection, in their order.
#[derive(Debug)]
pub(super) struct FieldFilter {
    header_bytes_max: usize,
    table: ClientTable,
    /// The last valid authority, as it was encoded. Some clients spell it out in each request.
    last_valid: Vec<u8>,
}

/// A bit for each entry of the client's dynamic table, the lowest for the newest. The table has 4,096 bytes, and an entry
/// takes at least 32.
#[derive(Clone, Copy, Debug, Default)]
struct ClientTable {
    authorities: u128,
    removed: u128,
}

impl ClientTable {
    fn add(&mut self, is_authority: bool, is_removed: bool) {
        self.authorities = self.authorities << 1 | u128::from(is_authority);
        self.removed = self.removed << 1 | u128::from(is_removed);
    }

    fn entry(&self, index: usize) -> Result<TableEntry, Malformed> {
        let Some(age) = index.checked_sub(NEWEST) else {
            return Ok(TableEntry {
                is_authority: index == AUTHORITY,
                is_removed: false,
                at_server: index,
            });
        };
        let bit = 1u128.checked_shl(age as u32).ok_or(Malformed)?;
        let is_removed = self.removed & bit != 0;
        Ok(TableEntry {
            is_authority: self.authorities & bit != 0,
            is_removed,
            at_server: match self.removed {
                0 => index,
                _ if is_removed => AUTHORITY,
                removed => index - (removed & (bit - 1)).count_ones() as usize,
            },
        })
    }
}

struct TableEntry {
    is_authority: bool,
    is_removed: bool,
    /// The server's index of the entry, or of its name if it was removed. Never above the client's.
    at_server: usize,
}

impl FieldFilter {
    pub(super) fn new(header_bytes_max: usize) -> Self {
        FieldFilter {
            header_bytes_max,
            table: ClientTable::default(),
            last_valid: Vec::new(),
        }
    }

    /// Whether the server would misread an unfiltered block.
    pub(super) fn tables_differ(&self) -> bool {
        self.table.removed != 0
    }

    /// The block for the server, which is not longer; `None` if it is the same. After an error the table is unchanged.
    pub(super) fn filter(&mut self, block: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
        let mut table = self.table;
        let mut reader = BlockReader { block, at: 0 };
        // `filtered` stands for the first `copied` bytes of the block.
        let mut filtered = Vec::new();
        let mut copied = 0;
        let mut has_removed = false;
        while let Some(&first) = block.get(reader.at) {
            // Most fields are a short reference that needs no change. 0x81 is the empty authority of the static table.
            if matches!(first, 0x82..=0xfe) && table.removed == 0 {
                reader.at += 1;
                continue;
            }
            // The first bits give the representation, and the others begin an index (section 6).
            let mask = match first {
                0x80.. => 0x7f,
                0x40..=0x7f => 0x3f,
                0x20..=0x3f => {
                    let _table_size = reader.integer(0x1f)?;
                    continue;
                }
                _ => 0x0f,
            };
            let start = reader.at;
            let index = reader.integer(mask)?;
            let index_end = reader.at;
            let entry = table.entry(index)?;
            let is_removed = if first >= 0x80 {
                entry.is_removed || index == AUTHORITY
            } else {
                let is_authority = match index {
                    0 => reader.string()?.is_name_of_authority(),
                    _ => entry.is_authority,
                };
                let value = reader.string()?;
                let is_removed = is_authority && !self.is_valid(&value)?;
                if first >= 0x40 {
                    table.add(is_authority, is_removed);
                }
                is_removed
            };
            if is_removed {
                // Removed fields do not count towards `h2`'s limit on the header, so a block gets one.
                if std::mem::replace(&mut has_removed, true) {
                    return Err(Malformed);
                }
                filtered.extend_from_slice(&block[copied..start]);
                copied = reader.at;
            } else if entry.at_server != index {
                filtered.extend_from_slice(&block[copied..start]);
                write_index(first & !mask, mask, entry.at_server, &mut filtered);
                copied = index_end;
            }
        }
        self.table = table;
        if copied == 0 {
            return Ok(None);
        }
        filtered.extend_from_slice(&block[copied..]);
        Ok(Some(filtered))
    }

    /// Whether `h2` accepts this authority.
    fn is_valid(&mut self, value: &FieldString<'_>) -> Result<bool, Malformed> {
        if value.encoded == self.last_valid {
            return Ok(true);
        }
        if value.bytes.len() > self.header_bytes_max {
            return Err(Malformed);
        }
        let is_valid = match value.is_huffman {
            true => huffman::decode(value.bytes).is_some_and(|text| Authority::try_from(text).is_ok()),
            false => Authority::try_from(value.bytes).is_ok(),
        };
        if is_valid && value.encoded.len() <= REMEMBERED_BYTES_MAX {
            self.last_valid = value.encoded.to_vec();
        }
        Ok(is_valid)
    }
}

/// Writes an integer (section 5.1) that begins in the bits `mask` of a byte whose other bits are `kind`.
fn write_index(kind: u8, mask: u8, index: usize, out: &mut Vec<u8>) {
    let Some(mut rest) = index.checked_sub(usize::from(mask)) else {
        out.push(kind | index as u8);
        return;
    };
    out.push(kind | mask);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// A name or a value (section 5.2).
struct FieldString<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
    /// The flag, the length and the bytes.
    encoded: &'a [u8],
}

impl FieldString<'_> {
    fn is_name_of_authority(&self) -> bool {
        match self.is_huffman {
            true => self.bytes == huffman::AUTHORITY,
            false => self.bytes == b":authority",
        }
    }
}

struct BlockReader<'a> {
    block: &'a [u8],
    at: usize,
}

impl<'a> BlockReader<'a> {
    fn byte(&mut self) -> Result<u8, Malformed> {
        let byte = *self.block.get(self.at).ok_or(Malformed)?;
        self.at += 1;
        Ok(byte)
    }

    /// Reads an integer that begins in the bits `mask` of the next byte. As in `h2`, it has at most five bytes.
    fn integer(&mut self, mask: u8) -> Result<usize, Malformed> {
        let mut value = usize::from(self.byte()? & mask);
        if value < usize::from(mask) {
            return Ok(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    fn string(&mut self) -> Result<FieldString<'a>, Malformed> {
        let start = self.at;
        let length = self.integer(0x7f)?;
        let bytes = self.block[self.at..].get(..length).ok_or(Malformed)?;
        self.at += length;
        Ok(FieldString {
            is_huffman: self.block[start] >= 0x80,
            bytes,
            encoded: &self.block[start..self.at],
        })
    }
}
