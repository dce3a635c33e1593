//! Keys and values in JSON. As in an export, they are text, and other bytes are base64 in a field whose name ends with `_b64`.
//!
//! Records are written in small pieces, so that a stream never holds a copy of a large value.

use std::iter::{from_fn, once};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use kvorum_api::json_text::escaped;
use kvorum_model::KeyValue;

use super::Failure;
use super::leases::LeaseId;

/// The bytes of a key or value in one piece. Base64 has no padding after a multiple of three.
const PIECE_BYTES: usize = 3 * 1024;

/// The fields of a record, without the braces.
pub(super) fn record(kv: &KeyValue) -> impl Iterator<Item = String> + Send + use<'_> {
    field("key", &kv.key)
        .chain(once(",".to_owned()))
        .chain(field("value", &kv.value))
        .chain(once(numbers(kv)))
}

/// Like [`record`], without the field for the value.
pub(super) fn record_without_value(kv: &KeyValue) -> impl Iterator<Item = String> + use<'_> {
    field("key", &kv.key).chain(once(numbers(kv)))
}

fn numbers(kv: &KeyValue) -> String {
    let mut numbers = format!(
        r#","create_revision":{},"mod_revision":{},"version":{}"#,
        kv.create_revision, kv.mod_revision, kv.version
    );
    if kv.lease != 0 {
        numbers += &format!(r#","lease":"{}""#, LeaseId(kv.lease));
    }
    numbers
}

/// The name and the content of one field.
pub(super) fn field<'a>(name: &str, bytes: &'a [u8]) -> impl Iterator<Item = String> + Send + use<'a> {
    let mut text = str::from_utf8(bytes).ok();
    let suffix = if text.is_some() { "" } else { "_b64" };
    let mut chunks = bytes.chunks(PIECE_BYTES);
    let content = from_fn(move || match text {
        Some("") => None,
        Some(rest) => {
            let (piece, rest) = rest.split_at(rest.floor_char_boundary(PIECE_BYTES));
            text = Some(rest);
            Some(escaped(piece))
        }
        None => chunks.next().map(|chunk| BASE64.encode(chunk)),
    });
    once(format!("\"{name}{suffix}\":\""))
        .chain(content)
        .chain(once("\"".to_owned()))
}

/// The bytes of a field in a request, which may be given as `name` or as `name_b64`.
pub(super) fn bytes_of(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Failure> {
    match (text, base64) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match BASE64.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(Failure::invalid(format!("`{name}_b64` is not base64: {error}"))),
        },
        (Some(_), Some(_)) => Err(Failure::invalid(format!(
            "both `{name}` and `{name}_b64` are given; remove one"
        ))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn long_fields_survive_their_pieces() {
        let text = "a\"\n€\u{2028}😀\0".repeat(2000);
        let binary = [0xff, 0, 1, 2].repeat(2001);
        let parsed = |bytes: &[u8]| -> serde_json::Value {
            let pieces: Vec<String> = field("value", bytes).collect();
            assert!(pieces.iter().all(|piece| piece.len() <= 6 * PIECE_BYTES));
            serde_json::from_str(&format!("{{{}}}", pieces.concat())).unwrap()
        };
        assert_eq!(parsed(text.as_bytes())["value"], text);
        assert_eq!(parsed(b"")["value"], "");
        assert_eq!(parsed(&binary)["value_b64"], BASE64.encode(&binary));
    }
}
