//! Entries that an operator lets every member skip, because applying them stops each one.
//!
//! An entry is named by its index and a checksum of its bytes. Only the message of a member that stopped at an entry
//! gives that name, so a mistyped, outdated or foreign one never skips another entry: one that applies stays applied on
//! every member. A member without the setting stops at the entry again; it never goes on with another state.

use std::fmt;
use std::str::FromStr;

/// The name of an entry to skip: `INDEX-CHECKSUM`, as in `1042-9f3ab210`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SkipEntry {
    /// Its index in the log.
    pub index: u64,
    /// A checksum of its term and its command.
    pub checksum: u32,
}

impl fmt::Display for SkipEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.index, self.checksum)
    }
}

impl FromStr for SkipEntry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once('-').and_then(|(index, checksum)| {
            Some(SkipEntry {
                index: index.parse().ok()?,
                checksum: u32::from_str_radix(checksum, 16).ok()?,
            })
        });
        parsed.ok_or_else(|| {
            format!(
                "`{text}` names no entry; copy INDEX-CHECKSUM from the message of a member that stopped at it"
            )
        })
    }
}
