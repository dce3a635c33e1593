//! JSON output of the commands, in the style of `get`: bytes are text, or base64 in a field that ends with `_b64`.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvorum_cli::failure::Failure;
use kvorum_client::proto::v1::{Difference, Version};
use serde_json::{Value, json};

use super::authors::with_author;
use super::words::existing;
use crate::Output;

/// `object` with one more field.
pub fn with_bytes(mut object: Value, name: &str, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_b64")] = STANDARD.encode(bytes).into(),
    }
    object
}

/// A version without its key.
pub fn version(version: &Version) -> Value {
    let object = json!({"mod_revision": version.revision, "time_ms": version.time_ms});
    let mut object = with_author(object, Some(version));
    if version.deleted {
        return object;
    }
    object["create_revision"] = version.create_revision.into();
    object["version"] = version.version.into();
    object["value_bytes"] = version.value_bytes.into();
    if version.lease != 0 {
        object["lease"] = version.lease.into();
    }
    // A script must not take the start of a value for all of it.
    match version.value.len() as u64 == version.value_bytes {
        true => with_bytes(object, "value", &version.value),
        false => object,
    }
}

/// A key with `before` and `after`, which are null where it does not exist, and with the author of its last change.
pub fn difference(difference: &Difference) -> Value {
    let [before, after] = [&difference.before, &difference.after].map(|side| existing(side).map(version));
    let object = with_bytes(json!({"before": before, "after": after}), "key", &difference.key);
    with_author(object, difference.after.as_ref())
}

/// Writes objects that have a list of any length. Lists may be nested.
#[derive(Default)]
pub struct Lists {
    /// The next item follows another one.
    needs_comma: bool,
}

impl Lists {
    /// Begins the outermost object, with the fields of `head` and then the list `name`.
    pub fn open(&mut self, out: &mut Output, head: &Value, name: &str) -> Result<(), Failure> {
        out.write_all(b"{")?;
        for (field, value) in head.as_object().into_iter().flatten() {
            write!(out, "\"{field}\":")?;
            out.json_part(value)?;
            out.write_all(b",")?;
        }
        self.needs_comma = false;
        Ok(write!(out, "\"{name}\":[")?)
    }

    /// Begins such an object as an item.
    pub fn open_item(&mut self, out: &mut Output, head: &Value, name: &str) -> Result<(), Failure> {
        self.separate(out)?;
        self.open(out, head, name)
    }

    pub fn item(&mut self, out: &mut Output, item: &Value) -> Result<(), Failure> {
        self.separate(out)?;
        Ok(out.json_part(item)?)
    }

    /// Ends the list of an item, and the item.
    pub fn close_item(&mut self, out: &mut Output) -> Result<(), Failure> {
        self.needs_comma = true;
        Ok(out.write_all(b"]}")?)
    }

    /// Ends the outermost object with the fields of `tail`.
    pub fn close(self, out: &mut Output, tail: &Value) -> Result<(), Failure> {
        out.write_all(b"]")?;
        for (field, value) in tail.as_object().into_iter().flatten() {
            write!(out, ",\"{field}\":")?;
            out.json_part(value)?;
        }
        out.line(b"}")
    }

    fn separate(&mut self, out: &mut Output) -> Result<(), Failure> {
        let follows = std::mem::replace(&mut self.needs_comma, true);
        Ok(out.write_all(if follows { b",\n" } else { b"\n" })?)
    }
}
