//! Reads of the whole prefix `bench/`: its first page, its key count, or all of its keys in pages or as a stream.

use prost::encoding::encode_varint;

use super::{Call, Kind, Load, RANGE, RANGE_STREAM};
use crate::http2::Connection;
use crate::message::{Field, Fields, delimited, header_revision, push_key, varint_field};

impl Load {
    /// Starts a read of the prefix.
    pub(super) fn list(&mut self, connection: &mut Connection<Call>, kind: Kind) {
        let keys = match kind {
            Kind::Count => 0,
            Kind::Page => self.plan.page_keys,
            _ => self.plan.key_space,
        };
        let call = self.begin(kind, 0, keys, 0);
        self.request_rest(connection, call);
    }

    /// Sends the `RangeRequest` for the keys that `call` has not received yet.
    pub(super) fn request_rest(&self, connection: &mut Connection<Call>, call: Call) {
        let mut from = Vec::new();
        match call.key {
            0 => from.extend_from_slice(b"bench/"),
            key => push_key(&mut from, key, self.plan.key_size),
        }
        let limit = match call.kind {
            Kind::Page | Kind::Pages => self.plan.page_keys,
            _ => 0,
        };
        let mut request = [delimited(1, &from), delimited(2, b"bench0")].concat();
        for (number, value) in [
            (3, limit),
            (4, call.revision_listed as u64),
            (7, self.plan.serializable.into()),
            (8, self.plan.keys_only.into()),
            (9, (call.kind == Kind::Count).into()),
        ] {
            if value != 0 {
                request.push(number << 3);
                encode_varint(value, &mut request);
            }
        }
        let write = |out: &mut Vec<u8>| out.extend_from_slice(&request);
        match call.kind {
            Kind::Stream => connection.call_for_stream(RANGE_STREAM, call, request.len(), write),
            _ => connection.call(RANGE, call, request.len(), write),
        }
    }

    /// Checks a `RangeResponse` with a page or a count.
    pub(super) fn check_page(&self, call: &mut Call, message: &[u8]) -> Result<(), String> {
        let first = call.key;
        self.check_next_records(call, message)?;
        if first == 0 {
            call.revision_listed = header_revision(message)?;
        }
        let (records, expected) = (call.key - first, self.plan.page_keys.min(call.keys - first));
        let (count, left) = (varint_field(message, 4)?, self.plan.key_space - first);
        match (records == expected, count as u64 == left) {
            (true, true) => Ok(()),
            (false, _) => Err(format!("a page has {records} keys instead of {expected}")),
            (_, false) => Err(format!("the server counted {count} keys instead of {left}")),
        }
    }

    /// Checks a `RangeStreamResponse`.
    pub(super) fn check_chunk(&self, call: &mut Call, message: &[u8]) -> Result<(), String> {
        Fields(message).try_for_each(|(number, field)| match (number, field?) {
            (1, Field::Bytes(response)) => self.check_next_records(call, response),
            _ => Ok(()),
        })
    }

    /// Checks that the records of a `RangeResponse` begin at `call.key`, and advances that past them.
    fn check_next_records(&self, call: &mut Call, response: &[u8]) -> Result<(), String> {
        for (number, field) in Fields(response) {
            if let (2, Field::Bytes(record)) = (number, field?) {
                self.check_record(call, call.key, record)?;
                call.key += 1;
            }
        }
        Ok(())
    }
}
