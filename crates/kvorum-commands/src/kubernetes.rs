//! Decodes the values that Kubernetes' API server stores.
//!
//! The API server stores built-in kinds as `k8s\0` and the protobuf message `runtime.Unknown`, and custom resources as
//! JSON. The names of the fields come from the console's table, so this module needs none of Kubernetes' schemas.
//! Decoding loses details, so nothing here encodes an object: a command that restores one writes its original bytes.
//!
//! Any client can write any value. No input may cause a panic, and callers must escape all text for a terminal.

mod changes;
mod decode;
mod schema;
pub mod secret;
mod wire;
mod yaml;

use std::fmt;

use serde_json::Value;

pub use self::changes::Change;

const PROTOBUF_PREFIX: &[u8] = b"k8s\0";

/// An object without its `metadata.managedFields`, which `kubectl get` leaves out as well.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    fields: Value,
    is_protobuf: bool,
}

impl Object {
    /// Reads protobuf or JSON. Returns `None` for a value that is [`Opaque`], incomplete, or not from Kubernetes.
    pub fn decode(value: &[u8]) -> Option<Object> {
        let envelope = value.strip_prefix(PROTOBUF_PREFIX);
        let mut fields = match envelope {
            Some(envelope) => decode::object(envelope)?,
            // The search spares other applications' large documents the parser.
            None if str::from_utf8(value).ok()?.contains("\"apiVersion\"") => {
                serde_json::from_slice(value).ok()?
            }
            None => return None,
        };
        if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
            metadata.remove("managedFields");
        }
        let object = Object {
            fields: Value::Object(fields),
            is_protobuf: envelope.is_some(),
        };
        (!object.api_version().is_empty() && !object.kind().is_empty()).then_some(object)
    }

    /// Whether a value that begins with these bytes is worth fetching in full for [`Object::decode`].
    pub fn may_begin_with(start: &[u8]) -> bool {
        let Some(json) = start.trim_ascii_start().strip_prefix(b"{") else {
            return start.starts_with(PROTOBUF_PREFIX);
        };
        let first_name = json.split(|byte| *byte == b'"').nth(1);
        matches!(
            first_name,
            Some(b"apiVersion" | b"kind" | b"metadata" | b"data" | b"stringData")
        )
    }

    /// The fields as in `kubectl get -o json`, except that protobuf's bytes are text with `\xNN`, and not Base64.
    /// A field that the table lacks is named by its number, as in `field 7`.
    pub fn fields(&self) -> &Value {
        &self.fields
    }

    /// Like [`Object::fields`], but without a borrow.
    pub fn into_fields(self) -> Value {
        self.fields
    }

    /// The group and version, such as `apps/v1`.
    pub fn api_version(&self) -> &str {
        self.fields["apiVersion"].as_str().unwrap_or_default()
    }

    /// The kind, such as `Deployment`.
    pub fn kind(&self) -> &str {
        self.fields["kind"].as_str().unwrap_or_default()
    }

    /// Whether the object was stored as protobuf, and not as JSON.
    pub fn is_protobuf(&self) -> bool {
        self.is_protobuf
    }
}

/// Names the object, as in `Pod shop/web, marked for deletion`.
impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let metadata = &self.fields["metadata"];
        f.write_str(self.kind())?;
        match (metadata["namespace"].as_str(), metadata["name"].as_str()) {
            (Some(namespace), Some(name)) => write!(f, " {namespace}/{name}")?,
            (None, Some(name)) => write!(f, " {name}")?,
            (_, None) => {}
        }
        if metadata["deletionTimestamp"].is_string() {
            f.write_str(", marked for deletion")?;
        }
        Ok(())
    }
}

/// A value that the API server has transformed after encoding it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opaque {
    /// The value is encrypted at rest. The API server compresses first, so it may also be compressed.
    Encrypted,
    /// The value is a frame of KEP-6264, which specifies storage compression for Kubernetes 1.38.
    Compressed,
}

impl Opaque {
    /// Recognizes such a value by its first bytes.
    pub fn of(value: &[u8]) -> Option<Opaque> {
        if value.starts_with(b"k8s:enc:") {
            Some(Opaque::Encrypted)
        } else if value.starts_with(b"\0k8s") {
            Some(Opaque::Compressed)
        } else {
            None
        }
    }
}

impl fmt::Display for Opaque {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Opaque::Encrypted => "encrypted by Kubernetes",
            Opaque::Compressed => "compressed by Kubernetes",
        })
    }
}
