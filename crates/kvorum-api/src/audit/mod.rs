//! The audit log: a line of JSON for each write, each administrative request and each denied request.
//!
//! `docs/reference/audit-log.md` describes the lines. While the audit log is off, its only cost is one comparison per request.

mod methods;
mod output;
mod record;
mod request;
mod writer;

use std::sync::Arc;
use std::time::Instant;

pub use kvorum_options::{AuditOptions, OnAuditFailure};

pub(crate) use self::methods::Method;
pub use self::record::{Proof, Subject};
pub use self::request::RequestAudit;
use self::writer::Writer;
use crate::prometheus::Exposition;

/// The audit log of a member; off by default. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Audit(Option<Arc<Log>>);

#[derive(Debug)]
struct Log {
    member: String,
    /// Whether to record successful reads.
    reads: bool,
    /// Whether a response is delayed until its audit line is written.
    waits: bool,
    writer: Writer,
}

impl Audit {
    /// Opens the audit log with these options.
    ///
    /// # Errors
    /// Returns a one-line message if `options.output` cannot be opened.
    pub fn start(options: &AuditOptions, member: &str) -> Result<Audit, String> {
        let Some(output) = &options.output else {
            return Ok(Audit::default());
        };
        let waits = options.on_failure == OnAuditFailure::Refuse;
        let opened = output::open(output, options);
        let writer = opened.and_then(|output| Writer::start(output, member, waits));
        let writer = writer.map_err(|error| {
            format!("cannot open audit-log {output}: {error}; choose a file in a directory that this user can write to")
        })?;
        Ok(Audit(Some(Arc::new(Log {
            member: member.to_owned(),
            reads: options.reads,
            waits,
            writer,
        }))))
    }

    /// Whether the audit log is on.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Whether audited requests are refused, because their lines cannot be written.
    pub(crate) fn refuses(&self) -> bool {
        self.0.as_ref().is_some_and(|log| log.writer.is_failing())
    }

    /// Begins the record of a client's request; `None` if the audit log is off.
    pub(crate) fn request(&self, method: Method, client: Arc<str>) -> Option<RequestAudit> {
        let log = self.0.as_ref()?;
        Some(RequestAudit::begin(log.clone(), method, client))
    }

    /// Records that this member gives up its data for `revision`, which an operator recovers at the peer address `from`.
    pub fn note_recovery(&self, from: &str, revision: i64) {
        let Some(log) = &self.0 else { return };
        let record = record::Record {
            time: record::now(),
            member: &log.member,
            from,
            user: None,
            auth: Proof::None,
            token_name: None,
            status_only: false,
            method: "kvorum recover",
            target: &record::Target::default(),
            outcome: record::Outcome::Ok,
            error: None,
            revision: Some(revision),
        };
        log.writer.push(&record.line(), false);
    }

    /// Waits until each queued line has been written, or dropped because the output failed. Returns false if the
    /// deadline passes first.
    pub fn wait_until_written(&self, deadline: Instant) -> bool {
        let log = self.0.as_ref();
        log.is_none_or(|log| log.writer.wait_until_written(deadline))
    }

    /// Adds the metrics of the audit log.
    pub fn render(&self, page: &mut Exposition) {
        let Some(log) = &self.0 else { return };
        let (written, lost) = log.writer.counts();
        page.counter("kvorum_audit_lines_total", "Lines written to the audit log.")
            .sample(&[], written);
        page.counter(
            "kvorum_audit_lines_lost_total",
            "Lines of the audit log that could not be written.",
        )
        .sample(&[], lost);
    }
}
