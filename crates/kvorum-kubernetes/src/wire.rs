//! Splits a protobuf message into its fields, without a schema.

use std::collections::BTreeMap;

/// One value of a field. Only a schema can tell whether bytes are text or another message.
#[derive(Clone, Copy)]
pub enum Raw<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
}

/// The values of each field, by the field's number.
#[derive(Default)]
pub struct Message<'a>(pub BTreeMap<u32, Vec<Raw<'a>>>);

impl<'a> Message<'a> {
    /// Returns `None` unless the bytes are a complete message.
    pub fn parse(mut rest: &'a [u8]) -> Option<Message<'a>> {
        let mut message = Message::default();
        while !rest.is_empty() {
            let tag = u32::try_from(varint(&mut rest)?).ok()?;
            let number = Some(tag >> 3).filter(|number| *number > 0)?;
            let value = match tag & 7 {
                0 => Raw::Integer(varint(&mut rest)?.cast_signed()),
                1 => Raw::Bytes(rest.split_off(..8)?),
                2 => {
                    let length = usize::try_from(varint(&mut rest)?).ok()?;
                    Raw::Bytes(rest.split_off(..length)?)
                }
                5 => Raw::Bytes(rest.split_off(..4)?),
                _ => return None,
            };
            message.0.entry(number).or_default().push(value);
        }
        Some(message)
    }

    pub fn integer(&self, number: u32) -> Option<i64> {
        match self.0.get(&number)?.last()? {
            Raw::Integer(integer) => Some(*integer),
            Raw::Bytes(_) => None,
        }
    }

    pub fn bytes(&self, number: u32) -> Option<&'a [u8]> {
        match self.0.get(&number)?.last()? {
            Raw::Bytes(bytes) => Some(bytes),
            Raw::Integer(_) => None,
        }
    }
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
