//! Settings of the audit log.

use std::fmt;
use std::str::FromStr;

use super::LogOutput;

/// Settings of the audit log; off by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditOptions {
    /// The destination of the audit log; `None` turns it off.
    pub output: Option<LogOutput>,
    /// Also record successful reads.
    pub reads: bool,
    /// Maximum size of the file before it is rotated, in bytes; 0: no rotation.
    pub file_bytes_max: usize,
    /// Number of rotated files to keep, in addition to the current one.
    pub files_max: usize,
    /// The behavior when the audit log cannot be written.
    pub on_failure: OnAuditFailure,
}

impl Default for AuditOptions {
    fn default() -> Self {
        AuditOptions {
            output: None,
            reads: false,
            file_bytes_max: 100 * 1024 * 1024,
            files_max: 10,
            on_failure: OnAuditFailure::Continue,
        }
    }
}

/// The behavior when the audit log cannot be written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnAuditFailure {
    /// Keep serving requests, and count the lost audit lines. Requests never wait for the audit log.
    #[default]
    Continue,
    /// Refuse requests while the audit log cannot be written. Each response waits until its audit line is written.
    Refuse,
}

impl fmt::Display for OnAuditFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OnAuditFailure::Continue => "continue",
            OnAuditFailure::Refuse => "refuse",
        })
    }
}

impl FromStr for OnAuditFailure {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "continue" => Ok(OnAuditFailure::Continue),
            "refuse" => Ok(OnAuditFailure::Refuse),
            _ => Err(format!("`{text}` is neither `continue` nor `refuse`")),
        }
    }
}
