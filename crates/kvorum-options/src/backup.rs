//! Options of the continuous backup and of the scrub.

use std::path::PathBuf;
use std::time::Duration;

use super::{OptionsError, require};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A moment in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupMoment {
    /// The last one that can be restored.
    #[default]
    Newest,
    /// When this revision was written.
    Revision(i64),
    /// A Unix time in ms.
    Time(u64),
}

/// Where a member backs up its cluster, and how it looks for damage.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// A directory, or `s3://BUCKET/PREFIX`; empty for no backup.
    pub to: String,
    /// The file with the key that encrypts the backup.
    pub key_file: Option<PathBuf>,
    /// How far back moments can be restored; zero: for ever.
    pub keep: Duration,
    /// The longest time between two bases.
    pub base_interval: Duration,
    /// The pause between two rounds of the scrub; zero: no scrub.
    pub scrub_interval: Duration,
    /// How fast the scrub reads, in bytes per second.
    pub scrub_rate: usize,
}

impl Default for BackupOptions {
    fn default() -> Self {
        BackupOptions {
            to: String::new(),
            key_file: None,
            keep: 7 * DAY,
            base_interval: DAY,
            scrub_interval: DAY,
            scrub_rate: 4 << 20,
        }
    }
}

impl BackupOptions {
    /// Checks these options.
    ///
    /// # Errors
    /// One is invalid. The message says which, and what to do.
    pub fn validate(&self) -> Result<(), OptionsError> {
        require(self.base_interval >= Duration::from_secs(1), || {
            "backup-base-interval must be at least 1s".to_owned()
        })?;
        require(self.scrub_rate >= 64 << 10, || {
            "scrub-rate must be at least 64KiB; scrub-interval 0 turns the scrub off".to_owned()
        })
    }
}

/// Parses a location for a setting. The error does not repeat the text, which may have credentials in it.
///
/// # Errors
/// It is a URL, but not `s3://BUCKET/PREFIX`.
pub fn parse_location(text: &str) -> Result<String, String> {
    let is_bucket =
        |rest: &str| !rest.split('/').next().unwrap_or_default().contains(['@', ':']) && !rest.contains('?');
    match text.split_once("://") {
        Some((scheme, rest)) if scheme != "s3" || !is_bucket(rest) => Err(
            "write a directory or s3://BUCKET/PREFIX, and set credentials and endpoint in AWS_* variables"
                .to_owned(),
        ),
        _ => Ok(text.to_owned()),
    }
}
