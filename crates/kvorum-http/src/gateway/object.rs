//! Writes protobuf as JSON, field by field, and builds no message in between. As in etcd's gateway, the output uses the field names of
//! the `.proto` files and omits default values. 64-bit integers are written as strings, bytes as base64, and enums by name.
//!
//! The input comes from this member's own services, so only a list has several fields with one number, and those follow each other.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvorum_api::json_text::escaped;
use kvorum_api::memory::ClientMemory;
use kvorum_api::memory::encodings::Source;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

/// Streams share the JSON of a nested message that is larger than this.
const SHARED_BYTES_MIN: usize = 16 * 1024;

/// The protobuf is cut, or has a type that no response uses.
#[derive(Debug)]
pub(super) struct Unreadable;

impl From<Unreadable> for Status {
    fn from(_: Unreadable) -> Status {
        Status::internal("kvorum: cannot convert the response to JSON; use gRPC")
    }
}

/// The JSON object of one message at a time.
pub(super) struct Object {
    descriptor: MessageDescriptor,
    /// The last field that was written. If it is a list, its `]` is not written yet.
    last_field: Option<FieldDescriptor>,
}

/// The value of a field on the wire.
#[derive(Clone, Copy)]
enum Content<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl Object {
    pub(super) fn new(descriptor: MessageDescriptor) -> Object {
        Object {
            descriptor,
            last_field: None,
        }
    }

    /// Appends a whole message. With `memory`, other streams share the work on its large fields.
    pub(super) fn write_whole(
        &mut self,
        message: &[u8],
        json: &mut Vec<u8>,
        memory: Option<&ClientMemory>,
    ) -> Result<(), Unreadable> {
        json.push(b'{');
        self.write_fields(message, json, memory)?;
        self.end(json);
        Ok(())
    }

    /// Appends the next fields of the message, whose `{` the caller has written.
    pub(super) fn write_fields(
        &mut self,
        mut fields: &[u8],
        json: &mut Vec<u8>,
        memory: Option<&ClientMemory>,
    ) -> Result<(), Unreadable> {
        while !fields.is_empty() {
            let (number, wire_type) = decode_key(&mut fields).map_err(|_| Unreadable)?;
            let content = take(&mut fields, wire_type)?;
            let field = self.descriptor.get_field(number).ok_or(Unreadable)?;
            let kind = field.kind();
            match (content, &kind) {
                (Content::Bytes(mut packed), kind) if field.is_packed() => {
                    while !packed.is_empty() {
                        self.begin_value(field.clone(), json);
                        write_value(kind, take(&mut packed, kind.wire_type())?, json)?;
                    }
                }
                (Content::Number(0) | Content::Bytes([]), _)
                    if !field.supports_presence() && !field.is_list() => {}
                _ => {
                    self.begin_value(field, json);
                    match (content, memory) {
                        (Content::Bytes(bytes), Some(memory))
                            if bytes.len() > SHARED_BYTES_MIN && kind.as_message().is_some() =>
                        {
                            write_shared(&kind, bytes, json, memory)?;
                        }
                        _ => write_value(&kind, content, json)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Ends the message.
    pub(super) fn end(&mut self, json: &mut Vec<u8>) {
        if self.last_field.take().is_some_and(|last| last.is_list()) {
            json.push(b']');
        }
        json.push(b'}');
    }

    /// Writes what lies between the previous value and a value of `field`.
    fn begin_value(&mut self, field: FieldDescriptor, json: &mut Vec<u8>) {
        let separator: &[u8] = match &self.last_field {
            Some(last) if last.number() == field.number() => return json.push(b','),
            Some(last) if last.is_list() => b"],",
            Some(_) => b",",
            None => b"",
        };
        json.extend_from_slice(separator);
        write_quoted(field.name(), json);
        json.push(b':');
        if field.is_list() {
            json.push(b'[');
        }
        self.last_field = Some(field);
    }
}

/// Removes one value from the start of `input`.
fn take<'a>(input: &mut &'a [u8], wire_type: WireType) -> Result<Content<'a>, Unreadable> {
    let number = decode_varint(input).map_err(|_| Unreadable)?;
    match wire_type {
        WireType::Varint => Ok(Content::Number(number)),
        WireType::LengthDelimited => input
            .split_off(..number as usize)
            .map(Content::Bytes)
            .ok_or(Unreadable),
        _ => Err(Unreadable),
    }
}

fn write_value(kind: &Kind, content: Content<'_>, json: &mut Vec<u8>) -> Result<(), Unreadable> {
    match (kind, content) {
        (Kind::Message(inner), Content::Bytes(fields)) => {
            Object::new(inner.clone()).write_whole(fields, json, None)?
        }
        (Kind::Bytes, Content::Bytes(bytes)) => write_quoted(&BASE64.encode(bytes), json),
        (Kind::String, Content::Bytes(text)) => write_quoted(&escaped(&String::from_utf8_lossy(text)), json),
        (Kind::Bool, Content::Number(flag)) => write_plain(flag != 0, json),
        (Kind::Int32, Content::Number(number)) => write_plain(number as i32, json),
        (Kind::Uint32, Content::Number(number)) => write_plain(number, json),
        (Kind::Int64, Content::Number(number)) => write_quoted(&(number as i64).to_string(), json),
        (Kind::Uint64, Content::Number(number)) => write_quoted(&number.to_string(), json),
        (Kind::Enum(values), Content::Number(number)) => match values.get_value(number as i32) {
            Some(value) => write_quoted(value.name(), json),
            None => write_plain(number as i32, json),
        },
        _ => return Err(Unreadable),
    }
    Ok(())
}

/// Streams that lag get the same event in different responses, so a large one is shared by itself.
fn write_shared(
    kind: &Kind,
    event: &[u8],
    json: &mut Vec<u8>,
    memory: &ClientMemory,
) -> Result<(), Unreadable> {
    let (encodings, source) = (memory.encodings(), Source::Event(event.into()));
    if let Some(known) = encodings.get(&source, memory.chunks()) {
        json.extend_from_slice(&known);
    } else {
        let start = json.len();
        write_value(kind, Content::Bytes(event), json)?;
        encodings.insert(&source, json[start..].to_vec(), memory.chunks());
    }
    Ok(())
}

fn write_plain(value: impl ToString, json: &mut Vec<u8>) {
    json.extend_from_slice(value.to_string().as_bytes());
}

fn write_quoted(text: &str, json: &mut Vec<u8>) {
    json.push(b'"');
    json.extend_from_slice(text.as_bytes());
    json.push(b'"');
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_api::methods::METHODS;
    use prost_reflect::prost::Message;
    use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions, Value};

    use super::*;

    /// A message with all its fields, down to `depth`. Their values are the defaults, or far from them.
    fn filled(descriptor: MessageDescriptor, is_default: bool, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|_| depth > 0) {
            let value = match field.kind() {
                Kind::Message(inner) => Value::Message(filled(inner, is_default, depth - 1)),
                kind if is_default => Value::default_value(&kind),
                Kind::Bytes => Value::Bytes(vec![0xfb, 0xff].into()),
                Kind::String => Value::String("a\"\n€".into()),
                Kind::Bool => Value::Bool(true),
                Kind::Int32 => Value::I32(i32::MIN),
                Kind::Uint32 => Value::U32(u32::MAX),
                Kind::Int64 => Value::I64(i64::MIN),
                Kind::Uint64 => Value::U64(u64::MAX),
                Kind::Enum(_) => Value::EnumNumber(1),
                kind => panic!("the gateway cannot write the {kind:?} of {}", field.full_name()),
            };
            match field.is_list() {
                true => message.set_field(&field, Value::List(vec![value; 2])),
                false => message.set_field(&field, value),
            }
        }
        message
    }

    #[test]
    fn each_response_is_written_as_the_library_writes_it() {
        let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
        let options = SerializeOptions::new().use_proto_field_name(true);
        for row in METHODS.iter().filter(|row| !row.gateway.is_empty()) {
            let service = pool.get_service_by_name(row.service).unwrap();
            let method = service.methods().find(|found| found.name() == row.name).unwrap();
            for is_default in [true, false] {
                let message = filled(method.output(), is_default, 6);
                let mut expected = serde_json::Serializer::new(Vec::new());
                message.serialize_with_options(&mut expected, &options).unwrap();
                let mut json = Vec::new();
                let mut object = Object::new(method.output());
                object
                    .write_whole(&message.encode_to_vec(), &mut json, None)
                    .unwrap();
                assert_eq!(String::from_utf8(json), String::from_utf8(expected.into_inner()));
            }
        }
    }
}
