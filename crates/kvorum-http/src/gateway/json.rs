//! Reads requests in protobuf's JSON format, as etcd's gateway does. Fields have the names of the `.proto` files, or those in camel
//! case. Unknown fields are ignored.
//!
//! A field that appears twice is rejected as ambiguous. `prev_kv` and `prevKv` count as the same field.
//!
//! serde_json limits nesting to 128 levels. Unknown fields have no such limit, because they are skipped without
//! recursion.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use kvorum_api::excerpt::of_json_error;
use kvorum_api::methods::request_limits::Lists;
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::Deserializer;
use tonic::Status;

/// Parses the message at the beginning of `json` and ignores the rest. Empty input is an empty message. Its `lists` may have
/// `elements_max` elements together.
pub(super) fn read(
    descriptor: &MessageDescriptor,
    json: &[u8],
    lists: Lists,
    elements_max: usize,
) -> Result<DynamicMessage, Status> {
    if json.iter().all(u8::is_ascii_whitespace) {
        return Ok(DynamicMessage::new(descriptor.clone()));
    }
    let elements = Cell::new(0);
    let refused = |error: serde_json::Error| match elements.get() > elements_max {
        true => lists.too_long(),
        false => Status::invalid_argument(format!(
            "the body is not a {}: {}",
            descriptor.name(),
            of_json_error(&error)
        )),
    };
    let screen = Screen {
        message: Some(descriptor.clone()),
        elements: &elements,
        elements_max,
    };
    screen
        .deserialize(&mut Deserializer::from_slice(json))
        .map_err(refused)?;

    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut deserializer = Deserializer::from_slice(json);
    DynamicMessage::deserialize_with_options(descriptor.clone(), &mut deserializer, &options).map_err(refused)
}

/// Checks a message or a list for what the parser accepts: duplicate fields, and any number of elements. It builds nothing.
#[derive(Clone)]
struct Screen<'a> {
    /// The type of the message, or of the list's elements. `None` for a list of strings or numbers.
    message: Option<MessageDescriptor>,
    /// The elements of all lists so far.
    elements: &'a Cell<usize>,
    elements_max: usize,
}

impl<'de> DeserializeSeed<'de> for Screen<'_> {
    type Value = ();

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Screen<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a {}",
            self.message.as_ref().map_or("list", |message| message.name())
        )
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let mut next = || match self.message {
            Some(_) => list.next_element_seed(self.clone()),
            None => list.next_element::<IgnoredAny>().map(|element| element.map(drop)),
        };
        while next()?.is_some() {
            self.elements.update(|elements| elements + 1);
            if self.elements.get() > self.elements_max {
                return Err(A::Error::custom("too many elements"));
            }
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let Some(message) = &self.message else {
            return Err(A::Error::invalid_type(Unexpected::Map, &self));
        };
        let mut seen = BTreeSet::new();
        while let Some(name) = fields.next_key::<String>()? {
            let field = message.get_field_by_json_name(&name);
            let Some(field) = field.or_else(|| message.get_field_by_name(&name)) else {
                fields.next_value::<IgnoredAny>()?;
                continue;
            };
            if !seen.insert(field.number()) {
                return Err(A::Error::custom(format_args!(
                    "the field `{name}` is given twice"
                )));
            }
            let within = |message| Screen { message, ..self };
            match field.kind() {
                Kind::Message(inner) if !field.is_map() => fields.next_value_seed(within(Some(inner)))?,
                _ if field.is_list() => fields.next_value_seed(within(None))?,
                _ => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }
}

/// Splits a stream of bytes into consecutive JSON objects.
#[derive(Debug)]
pub(super) struct Objects {
    waiting: BytesMut,
    /// Number of bytes of `waiting` that were scanned.
    looked_at: usize,
    /// Nesting depth at the end of the scanned bytes.
    depth: usize,
    in_string: bool,
    after_backslash: bool,
    bytes_max: usize,
}

impl Objects {
    /// Creates a splitter that accepts JSON objects of at most `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Self {
        Objects {
            waiting: BytesMut::new(),
            looked_at: 0,
            depth: 0,
            in_string: false,
            after_backslash: false,
            bytes_max,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.waiting.extend_from_slice(bytes);
    }

    /// The size of what was pushed, and not returned yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the next complete object without validating its content, or `None` if more input is needed.
    ///
    /// # Errors
    /// The next value is not an object, or is still incomplete after more than `bytes_max` bytes.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.looked_at == 0 {
            let space = self
                .waiting
                .iter()
                .take_while(|byte| byte.is_ascii_whitespace())
                .count();
            self.waiting.advance(space);
            if self.waiting.first().is_some_and(|byte| *byte != b'{') {
                return Err(Status::invalid_argument(
                    "the body is not a sequence of JSON objects",
                ));
            }
        }
        while let Some(byte) = self.waiting.get(self.looked_at) {
            self.looked_at += 1;
            match (self.in_string, byte) {
                (true, _) if self.after_backslash => self.after_backslash = false,
                (true, b'\\') => self.after_backslash = true,
                (_, b'"') => self.in_string = !self.in_string,
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        let object = self.waiting.split_to(std::mem::take(&mut self.looked_at));
                        return Ok(Some(object.freeze()));
                    }
                }
                _ => {}
            }
        }
        match self.waiting.len() > self.bytes_max {
            true => Err(Status::resource_exhausted(format!(
                "a request is larger than {} bytes",
                self.bytes_max
            ))),
            false => Ok(None),
        }
    }

    /// Whether the buffer is empty or contains only white space.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.iter().all(u8::is_ascii_whitespace)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost_reflect::DescriptorPool;
    use prost_reflect::prost::Message;

    use super::*;
    use crate::gateway::object::Object;

    fn descriptor(name: &str) -> MessageDescriptor {
        let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
        pool.get_message_by_name(name).unwrap()
    }

    fn read(descriptor: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, Status> {
        super::read(descriptor, json, Lists::OfTxn, 3)
    }

    #[test]
    fn the_elements_of_all_lists_count_together() {
        for (name, json) in [
            (
                "TxnRequest",
                r#"{"compare":[{}],"success":[{"request_txn":{"failure":[{}MORE]}}]}"#,
            ),
            (
                "WatchRequest",
                r#"{"create_request":{"filters":[0,1,0MORE]},"unknown":[1,2,3,4]}"#,
            ),
        ] {
            let descriptor = descriptor(&format!("etcdserverpb.{name}"));
            read(&descriptor, json.replace("MORE", "").as_bytes()).unwrap();
            let refusal = read(&descriptor, json.replace("MORE", ",null").as_bytes()).unwrap_err();
            assert_eq!(refusal.message(), Lists::OfTxn.too_long().message());
        }
    }

    /// Parses `json`, converts the message back to JSON, and compares the result with `expected`.
    #[track_caller]
    fn check(name: &str, json: &str, expected: &str) {
        let message = read(&descriptor(name), json.as_bytes()).unwrap();
        let (mut object, mut written) = (Object::new(descriptor(name)), Vec::new());
        object
            .write_whole(&message.encode_to_vec(), &mut written, None)
            .unwrap();
        assert_eq!(str::from_utf8(&written), Ok(expected), "{json}");
    }

    #[test]
    fn messages_are_read_generously_and_written_in_one_way() {
        let put = "etcdserverpb.PutRequest";
        check(put, "", "{}");
        check(put, " \r\n", "{}");
        check(
            put,
            r#"{"key":"Zm9v","value":"YmFy"} and more"#,
            r#"{"key":"Zm9v","value":"YmFy"}"#,
        );
        // Both alphabets of base64, with and without padding.
        for bytes in ["+/8=", "-_8=", "-_8", "+/8"] {
            check(put, &format!(r#"{{"key":"{bytes}"}}"#), r#"{"key":"+/8="}"#);
        }
        for number in ["7", "\"7\"", "7.0", "7e0"] {
            check(put, &format!(r#"{{"lease":{number}}}"#), r#"{"lease":"7"}"#);
        }
        check(
            put,
            r#"{"lease":"-9223372036854775808"}"#,
            r#"{"lease":"-9223372036854775808"}"#,
        );
        check(
            put,
            r#"{"prevKv":true,"ignore_value":false}"#,
            r#"{"prev_kv":true}"#,
        );
        check(put, r#"{"key":null,"nobody":{"knows":[1,{}]}}"#, "{}");
        let range = "etcdserverpb.RangeRequest";
        for order in ["\"DESCEND\"", "2"] {
            check(
                range,
                &format!(r#"{{"sort_order":{order}}}"#),
                r#"{"sort_order":"DESCEND"}"#,
            );
        }
        // An unknown enum number is kept. An unknown enum name is ignored.
        check(range, r#"{"sort_order":9}"#, r#"{"sort_order":9}"#);
        check(range, r#"{"sort_order":"SIDEWAYS"}"#, "{}");
        check(
            "etcdserverpb.MemberAddRequest",
            r#"{"peerURLs":["http://a:1"]}"#,
            r#"{"peerURLs":["http://a:1"]}"#,
        );
        check(
            "etcdserverpb.TxnRequest",
            r#"{"compare":[{"target":"CREATE","key":"YQ==","createRevision":"0"}],"success":[{"request_put":{"key":"YQ=="}}]}"#,
            r#"{"compare":[{"target":"CREATE","key":"YQ==","create_revision":"0"}],"success":[{"request_put":{"key":"YQ=="}}]}"#,
        );
    }

    #[test]
    fn what_is_no_message_is_refused() {
        let deep = |open: &str, close: &str| format!("{}{}", open.repeat(10_000), close.repeat(10_000));
        let txn = format!(
            r#"{{"success":[{}]}}"#,
            deep(r#"{"request_txn":{"success":["#, "]}}")
        );
        for (name, json) in [
            ("etcdserverpb.PutRequest", "{"),
            ("etcdserverpb.PutRequest", "[]"),
            ("etcdserverpb.PutRequest", "\"key\""),
            ("etcdserverpb.PutRequest", "7"),
            ("etcdserverpb.PutRequest", "\u{0}"),
            ("etcdserverpb.PutRequest", r#"{"key":7}"#),
            ("etcdserverpb.PutRequest", r#"{"key":"*"}"#),
            ("etcdserverpb.PutRequest", r#"{"key":"Zm9v"#),
            ("etcdserverpb.PutRequest", r#"{"lease":"9223372036854775808"}"#),
            ("etcdserverpb.PutRequest", r#"{"lease":9223372036854775808}"#),
            ("etcdserverpb.PutRequest", r#"{"lease":1e19}"#),
            ("etcdserverpb.PutRequest", r#"{"lease":1.5}"#),
            ("etcdserverpb.PutRequest", r#"{"lease":true}"#),
            ("etcdserverpb.PutRequest", r#"{"prev_kv":"true"}"#),
            ("etcdserverpb.RangeRequest", r#"{"sort_order":2147483648}"#),
            ("etcdserverpb.HashKVResponse", r#"{"hash":-1}"#),
            // Duplicate fields: with the same name, with the proto name and the JSON name, with null, in a nested
            // message, in a oneof.
            ("etcdserverpb.PutRequest", r#"{"key":"YQ==","key":"Yg=="}"#),
            ("etcdserverpb.PutRequest", r#"{"key":"YQ==","key":"YQ=="}"#),
            ("etcdserverpb.PutRequest", r#"{"prev_kv":true,"prevKv":true}"#),
            ("etcdserverpb.PutRequest", r#"{"key":null,"key":"YQ=="}"#),
            ("etcdserverpb.TxnRequest", r#"{"success":[],"success":[]}"#),
            (
                "etcdserverpb.TxnRequest",
                r#"{"success":[{},{"request_put":{"key":"YQ==","key":"Yg=="}}]}"#,
            ),
            (
                "etcdserverpb.WatchRequest",
                r#"{"create_request":{"key":"YQ=="},"createRequest":{"key":"YQ=="}}"#,
            ),
            (
                "etcdserverpb.WatchRequest",
                r#"{"create_request":{"key":"YQ=="},"cancel_request":{"watch_id":1}}"#,
            ),
            ("etcdserverpb.TxnRequest", &txn),
            ("etcdserverpb.TxnRequest", &deep("[", "]")),
        ] {
            let status = read(&descriptor(name), json.as_bytes()).unwrap_err();
            let words: String = json.chars().take(60).collect();
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{words}");
        }
        // Unknown fields may have any depth.
        let unknown = format!(r#"{{"unknown":{}}}"#, deep("[", "]"));
        read(&descriptor("etcdserverpb.PutRequest"), unknown.as_bytes()).unwrap();
        // Unknown fields may be duplicated.
        check(
            "etcdserverpb.PutRequest",
            r#"{"a":1,"key":"YQ==","a":[{"key":1,"key":2}]}"#,
            r#"{"key":"YQ=="}"#,
        );
    }

    #[test]
    fn objects_are_cut_out_wherever_the_stream_is_torn() {
        let text = " {\"a\":\"}\\\"{\\\\\"}\n{}{\"b\":[{},[1]]} ";
        let expected = ["{\"a\":\"}\\\"{\\\\\"}", "{}", "{\"b\":[{},[1]]}"];
        for size in 1..=text.len() {
            let (mut objects, mut found) = (Objects::new(100), Vec::new());
            for piece in text.as_bytes().chunks(size) {
                objects.push(piece);
                while let Some(object) = objects.next().unwrap() {
                    found.push(object);
                }
            }
            assert_eq!(found, expected, "in pieces of {size}");
            assert!(objects.is_empty());
        }
        let fails = |text: &[u8]| {
            let mut objects = Objects::new(10);
            objects.push(text);
            objects.next().unwrap_err().code()
        };
        assert_eq!(fails(b"[{}]"), tonic::Code::InvalidArgument);
        assert_eq!(fails(b" x"), tonic::Code::InvalidArgument);
        assert_eq!(fails(b"}"), tonic::Code::InvalidArgument);
        assert_eq!(fails(b"{\"a\":\"01234567"), tonic::Code::ResourceExhausted);
        let mut deep = Objects::new(1 << 20);
        deep.push("{[".repeat(10_000).as_bytes());
        assert!(deep.next().unwrap().is_none() && !deep.is_empty());
    }
}
