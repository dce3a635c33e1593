//! `history --prefix`, and the times of `history --times`.

use std::io::Write;

use bytes::Bytes;
use kvorum_cli::failure::Failure;
use kvorum_cli::moment::format_time;
use kvorum_client::Inspect;
use kvorum_client::proto::v1::{ChangesRequest, Version, VersionsRequest};

use super::json::{self, with_bytes};
use super::words::{PREVIEW_BYTES, RESTRICTED, below, number, preview};
use crate::Output;

/// The changes of one revision that a terminal shows.
const SHOWN_OF_A_REVISION: u64 = 5;
/// The most that the server allows.
const PAGE_VERSIONS: u32 = 10_000;

/// The revisions after `after`, up to `until` or the newest.
#[derive(Clone, Copy, Default)]
pub struct Span {
    pub after: i64,
    pub until: Option<i64>,
}

/// The revisions and times of a key's versions, the newest first.
pub struct Times(Vec<(i64, u64)>);

impl Times {
    /// The times of the versions up to `revision`.
    pub async fn of(inspect: &Inspect, key: Bytes, mut revision: i64) -> Result<Times, Failure> {
        let mut times = Vec::new();
        while revision > 0 {
            let request = VersionsRequest {
                key: key.clone(),
                revision,
                limit: PAGE_VERSIONS,
                value_bytes_max: 0,
            };
            let page = inspect.versions(request).await?;
            times.extend(
                page.versions
                    .iter()
                    .map(|version| (version.revision, version.time_ms)),
            );
            revision = page.next_revision;
        }
        Ok(Times(times))
    }

    /// 0 if the time is unknown.
    pub fn at(&self, revision: i64) -> u64 {
        let found = self.0.binary_search_by(|(other, _)| revision.cmp(other));
        found.map_or(0, |at| self.0[at].1)
    }
}

/// Prints the changes below a prefix, the oldest first.
pub async fn print(
    inspect: &Inspect,
    prefix: Bytes,
    span: Span,
    all: bool,
    is_json: bool,
) -> Result<(), Failure> {
    let mut request = ChangesRequest {
        prefix,
        after: span.after,
        revision: span.until.unwrap_or(0),
        start: Bytes::new(),
        limit: PAGE_VERSIONS,
        value_bytes_max: if is_json { u32::MAX } else { PREVIEW_BYTES as u32 },
    };
    let mut out = Output::start();
    let shown_max = if out.is_terminal() && !all {
        SHOWN_OF_A_REVISION
    } else {
        u64::MAX
    };
    let (mut group, mut is_empty) = (Group::default(), true);
    let is_restricted = loop {
        let page = inspect.changes(request.clone()).await?;
        is_empty &= page.changes.is_empty();
        for change in &page.changes {
            match is_json {
                true => out.json(&to_json(change))?,
                false => group.print(&mut out, change, shown_max)?,
            }
        }
        if page.next.is_empty() {
            break page.is_restricted;
        }
        out.flush()?;
        (request.revision, request.start) = (page.revision, page.next);
    };
    group.end(&mut out)?;
    out.end()?;
    if is_empty {
        eprintln!(
            "no changes {} in that part of the history",
            below(&request.prefix)
        );
    }
    if is_restricted {
        eprintln!("{RESTRICTED}");
    }
    Ok(())
}

fn to_json(change: &Version) -> serde_json::Value {
    let mut line = with_bytes(json::version(change), "key", &change.key);
    line["type"] = if change.deleted { "delete" } else { "put" }.into();
    line
}

/// The changes of one revision. One deletion of a large prefix must not push everything else off the screen.
#[derive(Default)]
struct Group {
    revision: i64,
    /// The revision and its time.
    head: String,
    shown: u64,
    hidden_puts: u64,
    hidden_deletes: u64,
}

impl Group {
    fn print(&mut self, out: &mut Output, change: &Version, shown_max: u64) -> Result<(), Failure> {
        if change.revision != self.revision {
            self.end(out)?;
            *self = Group {
                revision: change.revision,
                head: format!("{}\t{}", change.revision, format_time(change.time_ms)),
                ..Group::default()
            };
        }
        if self.shown == shown_max {
            self.hidden_deletes += u64::from(change.deleted);
            self.hidden_puts += u64::from(!change.deleted);
            return Ok(());
        }
        self.shown += 1;
        let key = out.escaped_key(&change.key);
        Ok(match change.deleted {
            true => writeln!(out, "{}\tDELETE\t{key}", self.head),
            false => writeln!(out, "{}\tPUT\t{key}\t{}", self.head, preview(change, 0)),
        }?)
    }

    fn end(&self, out: &mut Output) -> Result<(), Failure> {
        for (kind, hidden) in [("PUT", self.hidden_puts), ("DELETE", self.hidden_deletes)] {
            if hidden > 0 {
                writeln!(out, "{}\t{kind}\t… and {} more", self.head, number(hidden))?;
            }
        }
        Ok(())
    }
}
