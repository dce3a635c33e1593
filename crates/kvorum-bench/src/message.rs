//! Encodes and decodes protobuf messages, and generates the keys and values in them.

use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

/// Size of a value's header (key index and sequence number), in bytes.
pub const VALUE_HEAD: usize = 16;

fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Generates the pseudo-random bytes that follow a value's header.
fn fill(key: u64, sequence: u64) -> impl Iterator<Item = [u8; 8]> {
    let mut state = key.rotate_left(32) ^ sequence;
    std::iter::repeat_with(move || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(state).to_le_bytes()
    })
}

/// Appends a value of `size` bytes, derived from the key index `key` and from `sequence`.
pub fn push_value(out: &mut Vec<u8>, key: u64, sequence: u64, size: usize) {
    let end = out.len() + size;
    out.extend_from_slice(&key.to_le_bytes());
    out.extend_from_slice(&sequence.to_le_bytes());
    let mut fill = fill(key, sequence);
    while out.len() < end {
        out.extend_from_slice(&fill.next().expect("the iterator is endless"));
    }
    out.truncate(end);
}

/// True if `value` matches the output of [`push_value`] for `key` and `size`.
pub fn is_value(value: &[u8], key: u64, size: usize) -> bool {
    let Some((head, rest)) = value.split_at_checked(VALUE_HEAD) else {
        return false;
    };
    let number = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
    let (words, tail) = rest.as_chunks::<8>();
    let mut fill = fill(key, number(8));
    value.len() == size
        && number(0) == key
        && words.iter().zip(&mut fill).all(|(found, made)| *found == made)
        && fill.next().is_some_and(|made| made.starts_with(tail))
}

pub const KEY_PREFIX: &[u8] = b"bench/";
/// Minimum size of a key, in bytes: `bench/` and 14 digits.
pub const KEY_SIZE_MIN: usize = 20;

/// Appends a key of `size` bytes: `bench/` followed by the zero-padded index `key`.
pub fn push_key(out: &mut Vec<u8>, key: u64, size: usize) {
    let start = out.len();
    out.extend_from_slice(KEY_PREFIX);
    out.resize(start + size, b'0');
    let mut rest = key;
    for digit in out[start + KEY_PREFIX.len()..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
}

/// Size of a `PutRequest`, in bytes.
pub fn put_length(key_size: usize, value_size: usize) -> usize {
    2 + encoded_len_varint(key_size as u64) + encoded_len_varint(value_size as u64) + key_size + value_size
}

/// Appends a `PutRequest` whose key and value come from [`push_key`] and [`push_value`].
pub fn push_put(out: &mut Vec<u8>, key: u64, sequence: u64, key_size: usize, value_size: usize) {
    out.push(0x0a);
    encode_varint(key_size as u64, out);
    push_key(out, key, key_size);
    out.push(0x12);
    encode_varint(value_size as u64, out);
    push_value(out, key, sequence, value_size);
}

/// Encodes `bytes` as the length-delimited protobuf field `number`.
pub fn delimited(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    encode_varint(bytes.len() as u64, &mut out);
    out.extend_from_slice(bytes);
    out
}

/// The revision in the header of a response.
pub fn header_revision(message: &[u8]) -> Result<i64, String> {
    for (number, field) in Fields(message) {
        if let (1, Field::Bytes(header)) = (number, field?) {
            return varint_field(header, 3);
        }
    }
    Err("the server sent a response without a header".to_owned())
}

/// Reads the string with field number `wanted`; empty if the field is missing.
pub fn text_field(message: &[u8], wanted: u64) -> Result<String, String> {
    for (number, field) in Fields(message) {
        match field? {
            Field::Bytes(text) if number == wanted => return Ok(String::from_utf8_lossy(text).into_owned()),
            _ => {}
        }
    }
    Ok(String::new())
}

/// Reads the integer with field number `wanted`; 0 if the field is missing.
pub fn varint_field(message: &[u8], wanted: u64) -> Result<i64, String> {
    for (number, field) in Fields(message) {
        match field? {
            Field::Varint(value) if number == wanted => return Ok(value as i64),
            _ => {}
        }
    }
    Ok(0)
}

/// The value of a protobuf field.
pub enum Field<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    /// A fixed-size value, which the bench does not use.
    Fixed,
}

/// Iterator over the fields of a protobuf message. A malformed field is returned as an error and ends the iteration.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, Result<Field<'a>, String>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.field();
        if field.is_none() {
            self.0 = &[];
        }
        let (number, field) = field.map_or((0, Err("a malformed response".to_owned())), |(n, field)| {
            (n, Ok(field))
        });
        Some((number, field))
    }
}

impl<'a> Fields<'a> {
    fn field(&mut self) -> Option<(u64, Field<'a>)> {
        let tag = decode_varint(&mut self.0).ok()?;
        let field = match tag & 7 {
            0 => Field::Varint(decode_varint(&mut self.0).ok()?),
            1 => self.take(8).map(|_| Field::Fixed)?,
            2 => {
                let length = usize::try_from(decode_varint(&mut self.0).ok()?).ok()?;
                Field::Bytes(self.take(length)?)
            }
            5 => self.take(4).map(|_| Field::Fixed)?,
            _ => return None,
        };
        Some((tag >> 3, field))
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_are_made_and_recognised() {
        let mut key = Vec::new();
        push_key(&mut key, 1234, 32);
        assert_eq!(key, b"bench/00000000000000000000001234");
        for size in [16, 17, 24, 50, 256] {
            let mut value = Vec::new();
            push_value(&mut value, 5, 9, size);
            assert!(is_value(&value, 5, size));
            assert!(!is_value(&value, 6, size));
            assert!(!is_value(&value, 5, size + 1));
            if size > VALUE_HEAD {
                *value.last_mut().unwrap() ^= 1;
                assert!(!is_value(&value, 5, size));
            }
        }
    }
}
