//! The lines of `history KEY`. The value comes last and is not escaped in a pipe, so a script gets only the columns that it asks for.
//!
//! A Kubernetes object is named on its line, and its fields follow: first all of them, and then those that changed.

use std::io::Write;

use kvorum_cli::failure::Failure;
use kvorum_cli::moment::format_time;
use kvorum_cli::records::event::to_json;
use kvorum_client::proto::mvcc::Event;
use kvorum_client::proto::mvcc::event::EventType;
use kvorum_client::proto::v1::Version;
use serde_json::{Map, Value};

use crate::Output;
use crate::inspect::authors;
use crate::inspect::objects::{self, Stored};
use crate::kubernetes::Object;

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

/// Prints the versions of one key, the oldest first.
pub(super) struct Lines {
    columns: Columns,
    /// The object in the version that was printed last.
    previous: Option<Object>,
}

impl Lines {
    pub fn new(columns: Columns) -> Lines {
        Lines {
            columns,
            previous: None,
        }
    }

    /// Prints an event with the time and the author of its version.
    pub fn print(
        &mut self,
        out: &mut Output,
        event: &Event,
        version: Option<&Version>,
    ) -> Result<(), Failure> {
        let time_ms = version.map_or(0, |version| version.time_ms);
        if self.columns.is_json {
            return out.json(&JsonLine {
                event: to_json(event)?,
                time_ms: self.columns.has_time.then_some(time_ms),
                author: version.map(authors::fields).unwrap_or_default(),
            });
        }

        let kv = event.kv.clone().unwrap_or_default();
        write!(out, "{}\t", kv.mod_revision)?;
        if self.columns.has_time {
            write!(out, "{}\t", format_time(time_ms))?;
        }
        if self.columns.has_author {
            let author = version.and_then(authors::text);
            write!(out, "{}\t", author.as_deref().unwrap_or("-"))?;
        }
        match event.r#type() {
            EventType::Put => self.print_put(out, &kv.value),
            EventType::Delete => {
                self.previous = None;
                out.line(b"DELETE")
            }
        }
    }

    fn print_put(&mut self, out: &mut Output, value: &[u8]) -> Result<(), Failure> {
        let previous = self.previous.take();
        // A script can read JSON from these lines, so a pipe gets it unchanged.
        let Some(stored) = Stored::of(value).filter(|stored| out.is_terminal() || !stored.is_plain()) else {
            return out.pair(b"PUT", value);
        };
        writeln!(out, "PUT\t{}", stored.summary(value.len() as u64))?;
        if let Stored::Object(object) = stored {
            match previous {
                Some(previous) => objects::print_changes(out, &previous, &object)?,
                None => objects::print_fields(out, &object)?,
            }
            self.previous = Some(object);
        }
        Ok(())
    }
}
