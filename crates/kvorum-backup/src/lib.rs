//! Continuous backup: snapshots of the state (*bases*) and the committed log entries behind them (*changes*), as objects in a
//! directory or in S3. `docs/internals/design/backup-format.md` has the names and bytes.
//!
//! - [`Writer`] runs on every member. One of them stores the changes, makes bases and removes what is too old.
//! - [`Archive`] reads and writes the objects, and its [`Catalog`] says which of them lead to a moment.
//!
//! It does not know the state machine: a base is bytes, and an entry is applied by the caller. All calls block.

// A backup has threads and a clock of its own. They decide nothing that is replicated.
#![allow(clippy::disallowed_methods)]

mod archive;
mod catalog;
mod ledger;
mod lineage;
mod liveness;
mod location;
mod membership;
mod names;
mod notice;
mod plan;
mod pool;
mod prefetch;
mod retention;
mod salvage;
mod seal;
mod succession;
mod takeover;
#[cfg(test)]
mod tests;
mod tip;
mod writer;

pub use archive::{Archive, BaseReader, ChangesReader};
pub use catalog::{Catalog, Span};
pub use lineage::{Lineage, Mark};
pub use liveness::Liveness;
pub use location::{Location, has_s3_variables, use_member_environment};
pub use membership::Membership;
pub use names::{Point, time_text};
pub use notice::Verification;
pub use plan::{Plan, Stop};
pub use pool::share_space;
pub use seal::Key;
pub use tip::Tip;
pub use writer::{ForeignBackup, Frames, Member, Options, Standing, Status, Writer};

/// Why a backup cannot be read or written. Each message is one line, and has no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The location does not answer, or refuses. It may work later.
    #[error("{0}")]
    Unavailable(String),
    /// An object is missing, cut off or altered.
    #[error("the object {name} {why}; restore an earlier point in time, or one after the next full backup")]
    Damaged {
        /// Its name in the location.
        name: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The location, the key or the moment is not the right one.
    #[error("{0}")]
    Refused(String),
}

/// Reads the names of a listing, one in each line, and after a zero byte the content of its first object of changes. Returns
/// whether a moment could be restored.
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub fn fuzz(input: &[u8]) -> bool {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let (names, content) = (
        String::from_utf8_lossy(parts.next().unwrap_or_default()),
        parts.next(),
    );
    let catalog = Catalog::new(None, names.lines().map(|name| (name.to_owned(), 1)).collect());
    for span in catalog.spans() {
        assert!(span.first().index <= span.last().index && !span.plans().is_empty());
        drop((
            catalog.plan_time(span.last().wall_ms),
            catalog.plan_revision(span.last().revision),
        ));
    }
    let content = bytes::Bytes::copy_from_slice(content.unwrap_or_default());
    let entries = catalog
        .changes
        .keys()
        .next()
        .and_then(|changes| archive::read_entries(changes, content));
    catalog.plan_newest().is_ok() && catalog.gaps().is_empty() && entries.is_some()
}

/// Reads a table of mounts. Returns whether it has the pool of `/data`.
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub fn fuzz_mounts(input: &[u8]) -> bool {
    pool::pool_of("/data".as_ref(), &String::from_utf8_lossy(input)).is_some()
}

/// The wall clock in Unix ms.
fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |since| since.as_millis() as u64)
}
