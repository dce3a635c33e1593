//! What the data that a member has set aside holds, and whether the cluster has all of it.
//!
//! Opening that data would take long, so the member records its history when it sets it aside, in `set-aside-N/recovery/summary`.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_api::condition::detail_about;
use kvorum_options::MemberOptions;
use serde::{Deserialize, Serialize};

use super::history::{History, Surplus};
use super::journal::{self, Journal, recovery_of};
use super::protocol::Position;
use crate::directory::{aside, cluster_in};

const SUMMARY: &str = "summary";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeptData {
    /// It ends with the last entry that the member knew to be committed.
    pub(crate) history: History,
    /// The end of the log.
    pub(crate) last: Position,
}

impl KeptData {
    /// The data is safe without its summary, so a failure is only logged.
    pub(crate) fn record(&self, aside: &Path) {
        if let Err(error) = journal::write(aside, SUMMARY, self) {
            tracing::warn!("cannot record what {} holds: {error}", aside.display());
        }
    }

    /// The entries after the history may have been acknowledged by another member.
    fn writes_beyond(&self, other: &History) -> Surplus {
        let term_there = other.terms.range(..=self.last.index).next_back();
        let has_whole_log = self.history.is_within(other) == Some(true)
            && self.last.index <= other.index
            && term_there.is_some_and(|(_, term)| *term == self.last.term);
        match self.history.writes_beyond(other) {
            Surplus::None if self.has_tail() && !has_whole_log => Surplus::Unknown,
            surplus => surplus,
        }
    }

    fn has_tail(&self) -> bool {
        self.last.index > self.history.index
    }

    fn describe(&self, surplus: Surplus) -> String {
        let tail = match self.last.index.saturating_sub(self.history.index) {
            0 => String::new(),
            1 => " and 1 later log entry".to_owned(),
            count => format!(" and {count} later log entries"),
        };
        let verdict = match surplus {
            Surplus::Some => "with writes that the cluster lacks",
            Surplus::Unknown => "and kvorum cannot tell whether the cluster has all of its writes",
            Surplus::None => "and the cluster has all of its writes of keys",
        };
        format!("it has {}{tail}, {verdict}", self.history)
    }
}

/// Records the data that a recovery has just set aside.
pub(crate) fn record_from_journal(data_dir: &Path) -> io::Result<()> {
    if let Some(kept) = Journal::load(data_dir)?.kept
        && let (Some(name), Some(history)) = (kept.aside, kept.history)
        // If the member could not read its data, the journal describes earlier data, whose name may be in use again.
        && cluster_in(&data_dir.join(&name)) == Some(kept.cluster)
    {
        let last = kept.last;
        KeptData { history, last }.record(&data_dir.join(name));
    }
    Ok(())
}

/// A line for each directory with data that is set aside. Those with writes that `present` lacks come first.
pub(crate) fn describe_all(options: &MemberOptions, present: &History) -> Vec<String> {
    let recovered = recovery_of(&options.data_dir).and_then(|recovery| recovery.origin.source);
    let homes = [&options.data_dir]
        .into_iter()
        .chain(&options.log_dir)
        .chain(&options.store_dir);
    let dirs: Vec<PathBuf> = homes.flat_map(|home| aside::list(home)).collect();
    let mut lines = Vec::new();
    for dir in &dirs {
        let whole = dirs.iter().find(|whole| is_part_of(dir, whole));
        let (surplus, remark) = match (journal::read::<KeptData>(dir, SUMMARY), whole) {
            (Ok(Some(kept)), _) => {
                // A recovery raises the revision, so its source shows better what it has discarded.
                let source = recovered.as_ref().filter(|_| kept.history.cluster != present.cluster);
                let surplus = kept.writes_beyond(source.unwrap_or(present));
                (surplus, kept.describe(surplus))
            }
            (_, Some(whole)) => (Surplus::None, format!("it is a part of {}", whole.display())),
            _ => (Surplus::Unknown, "its revision was not recorded, so kvorum cannot tell whether the cluster has all of its writes".to_owned()),
        };
        lines.push((surplus, detail_about(&dir.to_string_lossy(), &remark)));
    }
    lines.sort_by_key(|(surplus, _)| match surplus {
        Surplus::Some => 0,
        Surplus::Unknown => 1,
        Surplus::None => 2,
    });
    lines.into_iter().map(|(_, line)| line).collect()
}

/// A log or a store on another mount is set aside there, and linked.
fn is_part_of(dir: &Path, whole: &Path) -> bool {
    let mut parts = ["log", "store"]
        .into_iter()
        .flat_map(|part| whole.join(part).canonicalize());
    dir.canonicalize().is_ok_and(|dir| parts.any(|part| part == dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unapplied_entries_count_unless_the_cluster_has_them() {
        let applied = History::blank(1).then(1, 5);
        let whole_log = History::blank(1).then(1, 6);
        let kept = KeptData {
            history: applied.clone(),
            last: Position {
                term: 1,
                index: whole_log.index,
            },
        };
        assert_eq!(kept.writes_beyond(&whole_log), Surplus::None);
        assert_eq!(kept.writes_beyond(&applied), Surplus::Unknown);
        assert_eq!(kept.writes_beyond(&applied.then(2, 9)), Surplus::Unknown);
        assert_eq!(kept.writes_beyond(&History::blank(1).then(1, 4)), Surplus::Some);
    }
}
