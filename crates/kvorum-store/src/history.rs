//! What an engine may know about keys, so that it can drop compacted history by itself.
//!
//! ```text
//! d | name | !revision    a version of `name`; a value that begins with a zero byte says that the name was deleted
//! r | revision | …        a change; so does its value
//! ```
//!
//! Revisions are big-endian `u64`, and `!` flips all bits, so the newest version of a name comes first. No name begins with another one.
//! Keys with another first byte, and all keys before the first call of [`Store::expire`](crate::Store::expire), stay until they are deleted.

/// The first byte of a version's key.
pub const VERSION: u8 = b'd';
/// The first byte of a change's key.
pub const CHANGE: u8 = b'r';

/// The revisions that readers may still ask for. Neither end ever falls.
///
/// These records have *expired*: changes below `compacted`, versions that were replaced at or below it, and deleted names up to it.
/// An engine drops them at any time and in any order, except that a name's deletion outlives its older versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Horizon {
    /// The revision of the last compaction.
    pub compacted: u64,
    /// The newest whole revision. No later batch writes or deletes a version or a change up to it.
    pub revision: u64,
}

/// How far an engine has come with expired records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// A durable compaction whose records no longer count as space in use, or are a small part of a large store.
    pub compacted: u64,
    /// The number of versions that have expired since the previous report.
    pub versions: u64,
}

/// Splits the key of a version into the part that all versions of its name share, and its revision.
#[inline]
pub(crate) fn split_version(key: &[u8]) -> Option<(&[u8], u64)> {
    let (name, revision) = key.split_last_chunk()?;
    (name.first() == Some(&VERSION)).then(|| (name, !u64::from_be_bytes(*revision)))
}

/// The revision of a version or a change.
#[inline]
pub(crate) fn revision_of(key: &[u8]) -> Option<u64> {
    match key {
        [CHANGE, rest @ ..] => rest.first_chunk().copied().map(u64::from_be_bytes),
        _ => split_version(key).map(|(_, revision)| revision),
    }
}

/// Whether the value of a version says that its name was deleted.
pub(crate) fn is_deletion(value: &[u8]) -> bool {
    value.first() == Some(&0)
}

/// Whether a write is there only because something was deleted: a version or change that says so, or a tombstone (`None`).
#[inline]
pub(crate) fn records_deletion(key: &[u8], value: Option<&[u8]>) -> bool {
    value.is_none_or(|value| is_deletion(value) && matches!(key, [VERSION | CHANGE, ..]))
}
