//! Splits a protobuf message into its fields, without a schema.

use std::collections::BTreeMap;

use prost::encoding::{WireType, decode_key, decode_varint};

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
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let value = match wire_type {
                WireType::Varint => Raw::Integer(decode_varint(&mut rest).ok()?.cast_signed()),
                WireType::SixtyFourBit => Raw::Bytes(rest.split_off(..8)?),
                WireType::LengthDelimited => {
                    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                    Raw::Bytes(rest.split_off(..length)?)
                }
                WireType::ThirtyTwoBit => Raw::Bytes(rest.split_off(..4)?),
                WireType::StartGroup | WireType::EndGroup => return None,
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
