//! The events of a watch as JSON.

use kvorum_client::proto::mvcc;
use serde::Serialize;

use super::record::{ExportLine, Record};
use crate::failure::Failure;
use crate::print::Output;

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line<'a> {
    Put {
        #[serde(flatten)]
        record: Record<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        prev_kv: Option<Record<'a>>,
    },
    Delete {
        #[serde(flatten)]
        key: KeyOnly<'a>,
        mod_revision: i64,
        #[serde(skip_serializing_if = "Option::is_none")]
        prev_kv: Option<Record<'a>>,
    },
}

#[derive(Serialize)]
struct KeyOnly<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
}

/// The record of an event, and whether it was deleted.
pub fn record_of(event: &mvcc::Event) -> Result<(&mvcc::KeyValue, bool), Failure> {
    let kv = event
        .kv
        .as_ref()
        .ok_or_else(|| Failure::error("unexpected answer: an event without a record"))?;
    Ok((kv, event.r#type() == mvcc::event::EventType::Delete))
}

/// An event as JSON.
pub fn to_json(event: &mvcc::Event) -> Result<impl Serialize, Failure> {
    let (kv, deleted) = record_of(event)?;
    let prev_kv = event.prev_kv.as_ref().map(Record::from);
    Ok(match deleted {
        false => Line::Put {
            record: Record::from(kv),
            prev_kv,
        },
        true => {
            let ExportLine { key, key_b64, .. } = ExportLine::new(&kv.key, b"");
            Line::Delete {
                key: KeyOnly { key, key_b64 },
                mod_revision: kv.mod_revision,
                prev_kv,
            }
        }
    })
}

/// Prints an event as a line of JSON.
pub fn print_json(out: &mut Output, event: &mvcc::Event) -> Result<(), Failure> {
    out.json(&to_json(event)?)
}
