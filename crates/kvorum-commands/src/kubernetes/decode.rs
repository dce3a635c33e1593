//! Gives the fields of a protobuf message their names and types, by the same rules as `console/lib/protobuf.js`.

use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::kubernetes::schema::{self, Content, Declaration, Form};
use crate::kubernetes::wire::{Message, Raw};

/// Deeper messages are shown as bytes, so that a crafted value cannot exhaust the stack.
const DEPTH_MAX: usize = 24;

const UNDECLARED: Declaration = Declaration {
    name: "",
    form: Form::Single,
    content: Content::Unknown,
};

/// Decodes a `runtime.Unknown`, whose first field is the type of the object in its second field.
pub fn object(envelope: &[u8]) -> Option<Map<String, Value>> {
    let envelope = Message::parse(envelope)?;
    let head = Message::parse(envelope.bytes(1)?)?;
    let body = Message::parse(envelope.bytes(2)?)?;

    let kind = format!("{} {}", text_in(&head, 1), text_in(&head, 2));
    let mut object = fields(&body, &[&kind, "AnyKind"], 0);
    object.extend(fields(&head, &["TypeMeta"], 0));
    Some(object)
}

/// Each field is named by the first of the `schemas` that declares it.
fn fields(message: &Message, schemas: &[&str], depth: usize) -> Map<String, Value> {
    let mut fields = Map::new();
    for (number, values) in &message.0 {
        let declared = schemas
            .iter()
            .find_map(|schema| schema::declaration(schema, *number));
        let declared = declared.filter(|declared| fits(declared.content, values));
        let Declaration { name, form, content } = declared.unwrap_or(UNDECLARED);

        let decoded = match (form, values.as_slice()) {
            (Form::Map, _) => values
                .iter()
                .filter_map(|raw| entry(*raw, content, depth))
                .collect(),
            (Form::OmittedIfZero, [Raw::Integer(0)]) => continue,
            (_, [raw]) if form != Form::List => value(*raw, content, depth),
            _ => values.iter().map(|raw| value(*raw, content, depth)).collect(),
        };
        match decoded {
            // Kubernetes writes fields that are not set as empty ones.
            _ if decoded.is_null() || decoded == "" => {}
            Value::Object(inner) if form == Form::Inlined => fields.extend(inner),
            _ if name.is_empty() => _ = fields.insert(format!("field {number}"), decoded),
            _ => _ = fields.insert(name.to_owned(), decoded),
        }
    }
    fields
}

/// Whether the values agree with their declaration. A wrong name would be worse than a number.
fn fits(content: Content, values: &[Raw]) -> bool {
    let is_integer = matches!(content, Content::Integer | Content::Boolean);
    values
        .iter()
        .all(|raw| matches!(raw, Raw::Integer(_)) == is_integer)
}

/// An entry of a map is a message with a key and a value.
fn entry(raw: Raw, content: Content, depth: usize) -> Option<(String, Value)> {
    let Raw::Bytes(bytes) = raw else { return None };
    let entry = Message::parse(bytes)?;
    let raw = Raw::Bytes(entry.bytes(2).unwrap_or_default());
    Some((text_in(&entry, 1), value(raw, content, depth)))
}

fn value(raw: Raw, content: Content, depth: usize) -> Value {
    match raw {
        Raw::Integer(integer) if content == Content::Boolean => (integer != 0).into(),
        Raw::Integer(integer) => integer.into(),
        Raw::Bytes(bytes) => nested(bytes, content, depth).unwrap_or_else(|| text(bytes).into()),
    }
}

/// Decodes bytes that hold another message. Returns `None` if they are to be shown as text.
fn nested(bytes: &[u8], content: Content, depth: usize) -> Option<Value> {
    if depth > DEPTH_MAX
        || content == Content::Text
        || (content == Content::Unknown && looks_like_text(bytes))
    {
        return None;
    }
    let message = Message::parse(bytes)?;
    Some(match content {
        Content::Time => time(&message).into(),
        Content::Quantity => text_in(&message, 1).into(),
        Content::IntegerOrText => match (message.integer(1), message.integer(2)) {
            (Some(1), _) | (_, None) => text_in(&message, 3).into(),
            (_, Some(integer)) => integer.into(),
        },
        Content::Json => {
            let json = text_in(&message, 1);
            serde_json::from_str(&json).unwrap_or(Value::String(json))
        }
        Content::Message(schema) => fields(&message, &[schema], depth + 1).into(),
        _ => fields(&message, &[], depth + 1).into(),
    })
}

/// A message whose first field is a string starts with a line feed, and could otherwise pass for text.
fn looks_like_text(bytes: &[u8]) -> bool {
    let is_printable = |c: char| !c.is_control() || c == '\n' || c == '\t';
    str::from_utf8(bytes).is_ok_and(|text| !text.starts_with('\n') && text.chars().all(is_printable))
}

fn time(message: &Message) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(message.integer(1)?).ok()?;
    let nanoseconds = u32::try_from(message.integer(2).unwrap_or(0)).ok()?;
    time.replace_nanosecond(nanoseconds).ok()?.format(&Rfc3339).ok()
}

fn text_in(message: &Message, number: u32) -> String {
    text(message.bytes(number).unwrap_or_default())
}

fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}
