//! The lines of `history KEY`. The value comes last and is not escaped in a pipe, so a script gets only the columns that it asks for.

use std::io::Write;

use kvorum_cli::failure::Failure;
use kvorum_cli::moment::format_time;
use kvorum_client::proto::current::Version;
use kvorum_client::proto::mvcc::Event;
use kvorum_client::proto::mvcc::event::EventType;
use serde_json::{Map, Value};

use crate::Output;
use crate::commands::watch::to_json;
use crate::inspect::authors;

/// What a line has beside the revision, the type of the event, and the value.
pub(super) struct Columns {
    pub is_json: bool,
    pub has_time: bool,
    /// JSON has the author in any case.
    pub has_author: bool,
}

#[derive(serde::Serialize)]
struct JsonLine<E> {
    #[serde(flatten)]
    event: E,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    #[serde(flatten)]
    author: Map<String, Value>,
}

impl Columns {
    /// Prints an event with the time and the author of its version.
    pub fn print(&self, out: &mut Output, event: &Event, version: Option<&Version>) -> Result<(), Failure> {
        let time_ms = version.map_or(0, |version| version.time_ms);
        if self.is_json {
            return out.json(&JsonLine {
                event: to_json(event)?,
                time_ms: self.has_time.then_some(time_ms),
                author: version.map(authors::fields).unwrap_or_default(),
            });
        }

        let kv = event.kv.clone().unwrap_or_default();
        write!(out, "{}\t", kv.mod_revision)?;
        if self.has_time {
            write!(out, "{}\t", format_time(time_ms))?;
        }
        if self.has_author {
            let author = version.and_then(authors::text);
            write!(out, "{}\t", author.as_deref().unwrap_or("-"))?;
        }
        match event.r#type() {
            EventType::Put => out.pair(b"PUT", &kv.value),
            EventType::Delete => out.line(b"DELETE"),
        }
    }
}
