//! The table of all entries of a data directory. `docs/internals/design/data-directory.md` prints it, and describes each entry.

use std::path::Path;

use self::Fate::{Cleared, Moves, Outlasts};
use self::Worth::{Data, Kept, Nothing};
use super::notes;

pub const IDENTITY: &str = "identity";
pub const LOG: &str = "log";
pub const STORE: &str = "store";
pub(crate) const VOTE: &str = "vote";
/// Space that the log has reserved for its next vote.
pub(crate) const VOTE_SPARE: &str = "vote.tmp";
pub(crate) const DISCARDING: &str = "discarding";
pub(crate) const LOCK: &str = "lock";
/// The directory in which etcd keeps all of its files.
pub const MEMBER: &str = "member";
/// The name of a root in [`MEMBER`].
pub(crate) const ROOT: &str = "kvorum";
/// The directory with the files of `kvorum recover`.
pub const RECOVERY: &str = "recovery";
/// The directory in which a restore builds new data.
pub const RESTORING: &str = ".restoring";
/// The directory to which a migration moves etcd's files. etcd can start on it.
pub const ETCD_BACKUP: &str = "etcd-backup";
pub const BEFORE_FORCE: &str = "before-force-";
pub(crate) const SET_ASIDE: &str = "set-aside-";
/// Exists while `kvorum unswap` moves files. It names the directory for kvorum's data.
pub const UNSWAPPING: &str = "unswapping";
pub const UNDECIDED: &str = ".kvorum-undecided";
pub const CHOSEN: &str = ".kvorum-chosen";

pub(super) const TABLE: &[Entry] = &[
    in_root(IDENTITY, Data, Moves).needed(),
    in_root(LOG, Data, Moves).needed(),
    in_root(STORE, Data, Moves).needed(),
    in_root(VOTE, Data, Moves),
    in_root(VOTE_SPARE, Nothing, Moves),
    in_root(notes::YIELDED.0, Nothing, Moves).checked(super::yielded::is_valid),
    in_root(notes::DUPLICATE.0, Nothing, Cleared).checked(is_number),
    in_root(notes::REMOVED.0, Nothing, Cleared).checked(is_number),
    in_root(notes::REMOVED_ID.0, Nothing, Cleared).checked(is_number),
    in_root(notes::MET_OTHER.0, Nothing, Cleared).checked(|text| text.is_empty() || is_number(text)),
    in_root(notes::REPLACES.0, Nothing, Cleared).checked(is_number),
    in_root(notes::BACKUP.0, Nothing, Cleared),
    in_root(notes::USED.0, Nothing, Cleared),
    in_root(notes::HISTORY.0, Nothing, Cleared),
    in_root(notes::FENCED.0, Nothing, Cleared),
    in_root(notes::OBSOLETE.0, Nothing, Cleared),
    in_root(DISCARDING, Nothing, Cleared),
    in_root(notes::FORCE_USED.0, Nothing, Outlasts),
    // `kvorum-standby` writes these two.
    in_root("source-position", Nothing, Outlasts),
    in_root(".standby-of", Nothing, Outlasts),
    at_top(LOCK, Nothing),
    at_top("fixtures", Nothing),
    at_top(notes::REJOINED.0, Nothing),
    at_top(RECOVERY, Nothing).needed(),
    at_top(RESTORING, Nothing),
    at_top(MEMBER, Data).needed(),
    at_top(UNDECIDED, Nothing),
    at_top(CHOSEN, Nothing),
    at_top(UNSWAPPING, Data).needed(),
    at_top(ETCD_BACKUP, Kept),
    at_top(BEFORE_FORCE, Kept),
    at_top(SET_ASIDE, Kept),
];

#[derive(Clone, Copy)]
pub(super) struct Entry {
    /// For [kept](Worth::Kept) data, the beginning of the name.
    pub(super) name: &'static str,
    /// If not, the entry is directly in the data directory, wherever the root is.
    pub(super) is_in_root: bool,
    pub(super) worth: Worth,
    pub(super) fate: Fate,
    pub(super) unreadable: Unreadable,
}

/// Whether an entry counts as data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Worth {
    Nothing,
    Data,
    /// Earlier data, which no member uses.
    Kept,
}

/// What becomes of an entry when its member gives up its data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is set aside or discarded with the data.
    Moves,
    /// It is removed before the directory gets a new identity.
    Cleared,
    Outlasts,
}

/// What a start does if it cannot read an entry.
#[derive(Clone, Copy)]
pub(super) enum Unreadable {
    Ignored,
    /// The code that opens the entry repairs it, or fails.
    Needed,
    /// The note may be the one that keeps the member from running, so it bars the member unless its text passes this check.
    Checked(fn(&str) -> bool),
}

const fn in_root(name: &'static str, worth: Worth, fate: Fate) -> Entry {
    Entry {
        name,
        is_in_root: true,
        worth,
        fate,
        unreadable: Unreadable::Ignored,
    }
}

const fn at_top(name: &'static str, worth: Worth) -> Entry {
    Entry {
        is_in_root: false,
        ..in_root(name, worth, Outlasts)
    }
}

impl Entry {
    const fn needed(mut self) -> Entry {
        self.unreadable = Unreadable::Needed;
        self
    }

    const fn checked(mut self, is_valid: fn(&str) -> bool) -> Entry {
        self.unreadable = Unreadable::Checked(is_valid);
        self
    }
}

fn is_number(text: &str) -> bool {
    text.parse::<u128>().is_ok()
}

pub(super) fn find(name: &str) -> Option<&'static Entry> {
    TABLE.iter().find(|entry| match entry.worth {
        Kept => name.starts_with(entry.name),
        Nothing | Data => name == entry.name,
    })
}

/// `None` if the table lacks the entry. A file `NAME.tmp` is an unfinished write of `NAME`.
pub(super) fn worth(path: &Path) -> Option<Worth> {
    let name = path.file_name()?.to_str()?;
    match find(name) {
        Some(entry) => Some(entry.worth),
        None => find(name.strip_suffix(".tmp")?)
            .filter(|_| path.is_file())
            .map(|_| Nothing),
    }
}

/// The names of the entries that hold a member's data.
pub(super) fn data() -> impl Iterator<Item = &'static str> {
    let data = TABLE
        .iter()
        .filter(|entry| entry.is_in_root && entry.worth == Data);
    data.map(|entry| entry.name)
}

/// The files of a root, apart from the identity.
pub(super) fn small_files() -> impl Iterator<Item = &'static Entry> {
    TABLE
        .iter()
        .filter(|entry| entry.is_in_root && ![IDENTITY, LOG, STORE].contains(&entry.name))
}

/// Whether this is the name of one of the [`small_files`].
pub fn is_small_file(name: &str) -> bool {
    small_files().any(|entry| entry.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(entry: &Entry) -> String {
        let name = entry.name;
        let place = if entry.is_in_root { "root" } else { "top" };
        let (wildcard, data) = match entry.worth {
            Nothing => ("", "no"),
            Data => ("", "yes"),
            Kept => ("*", "kept"),
        };
        let fate = match entry.fate {
            Moves => "moves",
            Cleared => "cleared",
            Outlasts => "outlasts",
        };
        let start = match entry.unreadable {
            Unreadable::Ignored => "goes on",
            Unreadable::Needed | Unreadable::Checked(_) => "stops",
        };
        format!("| `{name}{wildcard}` | {place} | {data} | {fate} | {start}")
    }

    #[test]
    fn design_page_prints_the_table() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/internals/design/data-directory.md"
        );
        let page = std::fs::read_to_string(path).unwrap();
        let rows = page
            .lines()
            .skip_while(|line| !line.starts_with("| Entry | Place"))
            .skip(2);
        let without_meaning: Vec<&str> = rows.map_while(|row| Some(row.rsplit_once(" | ")?.0)).collect();
        assert_eq!(without_meaning, TABLE.iter().map(printed).collect::<Vec<_>>());
    }
}
