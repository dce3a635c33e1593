//! Records as JSON, for the output of commands and for export files.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvorum_client::proto::{etcd, mvcc};
use serde::{Deserialize, Serialize, Serializer};

/// A key or value as text; `None` if it is not UTF-8 and must be written in base64.
fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

fn base64(bytes: &[u8]) -> Option<String> {
    text(bytes).is_none().then(|| STANDARD.encode(bytes))
}

/// A line of an export file: key and value, each as text, or in base64 if it is not UTF-8.
#[derive(Serialize)]
pub struct ExportLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
}

impl<'a> ExportLine<'a> {
    /// Creates the export line for a key and its value.
    pub fn new(key: &'a [u8], value: &'a [u8]) -> Self {
        ExportLine {
            key: text(key),
            key_b64: base64(key),
            value: text(value),
            value_b64: base64(value),
        }
    }

    /// The line as JSON. serde_json itself has the code that prints a `Value`, so that code is fully optimized.
    pub(crate) fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with key and value")]
struct ImportLine<'a> {
    #[serde(borrow, default)]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    key_b64: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    value: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    value_b64: Option<Cow<'a, str>>,
}

/// Parses a line of an export file.
///
/// # Errors
/// The line is malformed. The caller adds the line number to the message.
pub fn parse_line(line: &[u8]) -> Result<(Bytes, Bytes), String> {
    let line: ImportLine<'_> = serde_json::from_slice(line).map_err(|error| malformed(&error))?;
    pair(line)
}

/// How the fields `key` and `value` of a response are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As in an export, by `kvorum get` and `/v1`.
    Text,
    /// By etcdctl, which leaves out an empty value.
    Base64,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with key and value")]
struct ResponseRecord {
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<String>,
    value_b64: Option<String>,
    /// A number, or a string in the output of the JSON gateway.
    lease: Option<serde_json::Value>,
}

/// A record of an input file.
pub(crate) struct InputRecord {
    pub key: Bytes,
    /// etcdctl writes no value if it is empty, and none at all with `--keys-only`.
    pub value: Option<Bytes>,
    pub has_lease: bool,
}

/// Parses a record of the response to `get`.
pub(crate) fn parse_response_record(text: &[u8], encoding: Encoding) -> Result<InputRecord, String> {
    let record: ResponseRecord = serde_json::from_slice(text).map_err(|error| malformed(&error))?;
    let has_value = record.value.is_some() || record.value_b64.is_some();
    let [key, key_b64, value, value_b64] = match encoding {
        Encoding::Text => [record.key, record.key_b64, record.value, record.value_b64],
        Encoding::Base64 => [None, record.key, None, Some(record.value.unwrap_or_default())],
    }
    .map(|field| field.map(Cow::Owned));
    let (key, value) = pair(ImportLine {
        key,
        key_b64,
        value,
        value_b64,
    })?;
    Ok(InputRecord {
        key,
        value: has_value.then_some(value),
        has_lease: record.lease.is_some_and(|lease| lease != 0 && lease != "0"),
    })
}

fn pair(line: ImportLine<'_>) -> Result<(Bytes, Bytes), String> {
    let key = field("key", line.key, line.key_b64)?;
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    Ok((key, field("value", line.value, line.value_b64)?))
}

fn malformed(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let what = text
        .rsplit_once(" at line ")
        .map_or(text.as_str(), |(what, _)| what);
    match error.is_data() {
        true => format!("{what} (column {})", error.column()),
        false => format!("not a JSON object: {what} (column {})", error.column()),
    }
}

fn field(name: &str, text: Option<Cow<'_, str>>, base64: Option<Cow<'_, str>>) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_owned().into()),
        (None, Some(base64)) => {
            let decoded = STANDARD.decode(base64.as_bytes());
            decoded
                .map(Bytes::from)
                .map_err(|_| format!("`{name}_b64` is not base64"))
        }
        (None, None) => Err(format!("the object has neither `{name}` nor `{name}_b64`")),
        (Some(_), Some(_)) => Err(format!("the object has both `{name}` and `{name}_b64`")),
    }
}

/// All fields of a record.
#[derive(Serialize)]
pub struct Record<'a> {
    #[serde(flatten)]
    line: ExportLine<'a>,
    #[serde(flatten)]
    numbers: Numbers,
}

#[derive(Serialize)]
struct Numbers {
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    #[serde(skip_serializing_if = "is_zero")]
    lease: i64,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

impl<'a> From<&'a mvcc::KeyValue> for Record<'a> {
    fn from(kv: &'a mvcc::KeyValue) -> Self {
        Record {
            line: ExportLine::new(&kv.key, &kv.value),
            numbers: Numbers {
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                version: kv.version,
                lease: kv.lease,
            },
        }
    }
}

impl<'a> Record<'a> {
    /// Creates a record without a value, for the response to a request with `keys_only`.
    pub fn without_value(kv: &'a mvcc::KeyValue) -> Self {
        let mut record = Record::from(kv);
        record.line.value = None;
        record
    }

    /// Prints the record as a JSON object, without a line end.
    pub fn print(&self, out: &mut crate::print::Output) -> std::io::Result<()> {
        out.json_text(&self.to_json()?)
    }

    /// The same text as that of `serde_json::to_string`, at the speed of [`ExportLine::to_json`].
    fn to_json(&self) -> serde_json::Result<String> {
        let (line, numbers) = (self.line.to_json(), serde_json::to_string(&self.numbers)?);
        // Without the braces between the two objects.
        Ok([&line[..line.len() - 1], ",", &numbers[1..]].concat())
    }
}

/// Converts the key-value pairs of a response to [`Record`]s for JSON output.
pub fn records(kvs: &[mvcc::KeyValue]) -> Vec<Record<'_>> {
    kvs.iter().map(Record::from).collect()
}

/// The revision in the header of a response; 0 without a header.
pub fn revision(header: Option<&etcd::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// The response to an operation of a transaction.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer<'a> {
    Range {
        count: i64,
        more: bool,
        kvs: Vec<Record<'a>>,
    },
    Put {
        #[serde(skip_serializing_if = "Option::is_none")]
        prev_kv: Option<Record<'a>>,
    },
    Delete {
        deleted: i64,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        prev_kvs: Vec<Record<'a>>,
    },
    Txn {
        succeeded: bool,
        responses: Vec<Answer<'a>>,
    },
    /// A response of a type that this program does not know.
    #[serde(serialize_with = "unknown")]
    Unknown(),
}

fn unknown<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_none()
}

impl<'a> From<&'a etcd::ResponseOp> for Answer<'a> {
    fn from(answer: &'a etcd::ResponseOp) -> Self {
        use etcd::response_op::Response;
        match &answer.response {
            Some(Response::ResponseRange(range)) => Answer::Range {
                count: range.count,
                more: range.more,
                kvs: records(&range.kvs),
            },
            Some(Response::ResponsePut(put)) => Answer::Put {
                prev_kv: put.prev_kv.as_ref().map(Record::from),
            },
            Some(Response::ResponseDeleteRange(delete)) => Answer::Delete {
                deleted: delete.deleted,
                prev_kvs: records(&delete.prev_kvs),
            },
            Some(Response::ResponseTxn(txn)) => Answer::Txn {
                succeeded: txn.succeeded,
                responses: txn.responses.iter().map(Answer::from).collect(),
            },
            None => Answer::Unknown(),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn lines_survive_the_round_trip() {
        let check = |key: &[u8], value: &[u8], expected: &str| {
            let line = serde_json::to_string(&ExportLine::new(key, value)).unwrap();
            assert_eq!(line, expected);
            assert_eq!(ExportLine::new(key, value).to_json(), expected);
            let (k, v) = parse_line(line.as_bytes()).unwrap();
            assert_eq!((k.as_ref(), v.as_ref()), (key, value));
        };
        check(b"k", b"v", r#"{"key":"k","value":"v"}"#);
        check(
            b"a\"b\n",
            "\u{1f980}\0".as_bytes(),
            "{\"key\":\"a\\\"b\\n\",\"value\":\"\u{1f980}\\u0000\"}",
        );
        check(b"k", b"", r#"{"key":"k","value":""}"#);
        check(b"\xff\x00", b"v", r#"{"key_b64":"/wA=","value":"v"}"#);
        check(b"k", b"\xff", r#"{"key":"k","value_b64":"/w=="}"#);
    }

    #[test]
    fn printed_record_is_its_serialized_form() {
        for (key, value, lease) in [(&b"k"[..], &b"\xff"[..], 0), (&b"\xff"[..], &b"}\""[..], 7)] {
            let kv = mvcc::KeyValue {
                key: key.into(),
                value: value.into(),
                lease,
                ..Default::default()
            };
            for record in [Record::from(&kv), Record::without_value(&kv)] {
                assert_eq!(record.to_json().unwrap(), serde_json::to_string(&record).unwrap());
            }
        }
    }

    #[test]
    fn malformed_lines_say_what_is_wrong() {
        let check = |line: &[u8], expected: &str| {
            let error = parse_line(line).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains('\n'), "{error}");
        };
        check(b"", "not a JSON object");
        check(b"k v", "not a JSON object");
        check(b"[1]", "column");
        check(b"{\"key\":\"k\",\"value\":\"v\"} x", "not a JSON object");
        check(br#"{"key":"k"}"#, "neither `value` nor `value_b64`");
        check(br#"{"value":"v"}"#, "neither `key` nor `key_b64`");
        check(br#"{"key":"","value":"v"}"#, "the key is empty");
        check(
            br#"{"key":"k","key_b64":"aw==","value":"v"}"#,
            "both `key` and `key_b64`",
        );
        check(br#"{"key":"k","value":1}"#, "invalid type");
        check(br#"{"key":"k","value":"v","lease":1}"#, "unknown field `lease`");
        check(br#"{"key":"k","value_b64":"*"}"#, "not base64");
        check(b"{\"key\":\"\xff\",\"value\":\"v\"}", "not a JSON object");
    }
}
