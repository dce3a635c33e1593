//! `history --prefix`, and the times and authors for `history KEY`.

use std::io::Write;

use bytes::Bytes;
use kvorum_cli::failure::Failure;
use kvorum_cli::moment::format_time;
use kvorum_client::proto::v1::{ChangesRequest, Version, VersionsRequest};
use kvorum_client::{Error, Inspect};

use super::authors;
use super::json::{self, with_bytes};
use super::words::{PREVIEW_BYTES, RESTRICTED, below, is_whole, number, preview};
use crate::Output;
use crate::kubernetes::Object;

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

/// A key's versions without their values, the newest first. They have the times and authors that the events of a watch lack.
#[derive(Default)]
pub struct Versions(Vec<Version>);

impl Versions {
    /// At least the versions after `after`, up to `revision`.
    pub async fn of(inspect: &Inspect, key: Bytes, after: i64, mut revision: i64) -> Result<Versions, Error> {
        let mut versions = Vec::new();
        while revision > after {
            let request = VersionsRequest {
                key: key.clone(),
                revision,
                limit: PAGE_VERSIONS,
                value_bytes_max: 0,
            };
            let page = inspect.versions(request).await?;
            // The key would keep the buffer of its response in memory.
            versions.extend(page.versions.into_iter().map(|version| Version {
                key: Bytes::new(),
                ..version
            }));
            revision = page.next_revision;
        }
        Ok(Versions(versions))
    }

    pub fn at(&self, revision: i64) -> Option<&Version> {
        let found = self.0.binary_search_by(|other| revision.cmp(&other.revision));
        found.ok().map(|at| &self.0[at])
    }

    pub fn has_authors(&self) -> bool {
        self.0.iter().any(|version| authors::text(version).is_some())
    }
}

/// Prints the changes below a prefix, the oldest first. Returns the revision of the newest.
pub async fn print(
    inspect: &Inspect,
    prefix: Bytes,
    span: Span,
    all: bool,
    is_json: bool,
) -> Result<Option<i64>, Failure> {
    let mut printer = PrefixPrinter::start(all, is_json);
    let mut request = ChangesRequest {
        prefix,
        after: span.after,
        revision: span.until.unwrap_or(0),
        start: Bytes::new(),
        limit: PAGE_VERSIONS,
        value_bytes_max: if is_json { u32::MAX } else { PREVIEW_BYTES as u32 },
    };
    let is_restricted = loop {
        let page = inspect.changes(request.clone()).await?;
        // Only Kubernetes' objects are needed in full, so other applications' large values stay on the server.
        let is_cut_object = |change: &Version| !is_whole(change) && Object::may_begin_with(&change.value);
        if request.value_bytes_max < u32::MAX && page.changes.iter().any(is_cut_object) {
            request.value_bytes_max = u32::MAX;
            continue;
        }
        printer.print(&page.changes)?;
        if page.next.is_empty() {
            break page.is_restricted;
        }
        (request.revision, request.start) = (page.revision, page.next);
    };
    let newest = printer.end(&request.prefix)?;
    if is_restricted {
        eprintln!("{RESTRICTED}");
    }
    Ok(newest)
}

/// Prints the changes below a prefix, page by page.
pub struct PrefixPrinter {
    out: Output,
    is_json: bool,
    shown_max: u64,
    group: Group,
    newest: Option<i64>,
}

impl PrefixPrinter {
    pub fn start(all: bool, is_json: bool) -> PrefixPrinter {
        let out = Output::start();
        PrefixPrinter {
            shown_max: if out.is_terminal() && !all {
                SHOWN_OF_A_REVISION
            } else {
                u64::MAX
            },
            out,
            is_json,
            group: Group::default(),
            newest: None,
        }
    }

    pub fn print(&mut self, changes: &[Version]) -> Result<(), Failure> {
        for change in changes {
            self.newest = Some(change.revision);
            match self.is_json {
                true => self.out.json(&to_json(change))?,
                false => self.group.print(&mut self.out, change, self.shown_max)?,
            }
        }
        self.out.flush()
    }

    /// Returns the revision of the newest change.
    pub fn end(mut self, prefix: &[u8]) -> Result<Option<i64>, Failure> {
        self.group.end(&mut self.out)?;
        self.out.end()?;
        if self.newest.is_none() {
            eprintln!("no changes {} in that part of the history", below(prefix));
        }
        Ok(self.newest)
    }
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
        let author = authors::column(Some(change));
        Ok(match change.deleted {
            true => writeln!(out, "{}\tDELETE\t{key}{author}", self.head),
            false => writeln!(out, "{}\tPUT\t{key}\t{}{author}", self.head, preview(change, 0)),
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
