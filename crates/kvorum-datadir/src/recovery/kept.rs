//! What the data that a member has set aside holds, and whether the cluster has all of it.
//!
//! Opening that data would take long, so the member records its history when it sets it aside, in `set-aside-N/recovery/summary`.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_api::condition::detail_about;
use kvorum_options::MemberOptions;

use super::history::{History, Surplus};
use super::journal::{self, Dataset, Journal, recovery_of};
use crate::{aside, cluster_in};

const SUMMARY: &str = "summary";

impl Dataset {
    /// The data is safe without its summary, so a failure is only logged.
    pub fn record(&self, aside: &Path) {
        if let Err(error) = journal::write(aside, SUMMARY, self) {
            tracing::warn!("cannot record what {} holds: {error}", aside.display());
        }
    }

    fn writes_beyond(&self, other: &History) -> Surplus {
        match self.known_history().writes_beyond(other) {
            Surplus::None if self.has_pending_writes() && !self.is_log_within(other) => Surplus::Unknown,
            surplus => surplus,
        }
    }

    fn describe(&self, surplus: Surplus) -> String {
        let tail = match self.revision_max {
            _ if !self.has_pending_writes() => String::new(),
            Some(revision) => format!(" and later log entries that may reach revision {revision}"),
            None => " and later log entries".to_owned(),
        };
        let verdict = match surplus {
            Surplus::Some => "with writes that the cluster lacks",
            Surplus::Unknown => "and kvorum cannot tell whether the cluster has all of its writes",
            Surplus::None => "and the cluster has all of its writes of keys",
        };
        format!("it has {}{tail}, {verdict}", self.known_history())
    }
}

/// The data that the last recovery has set aside, and its directory.
fn in_journal(data_dir: &Path) -> io::Result<Option<(PathBuf, Dataset)>> {
    let kept = Journal::load(data_dir)?.kept;
    let placed = kept.and_then(|kept| Some((data_dir.join(kept.aside.as_ref()?), kept)));
    // If the member could not read its data, the journal describes earlier data, whose name may be in use again.
    Ok(placed.filter(|(dir, kept)| cluster_in(dir) == Some(kept.cluster)))
}

/// Records the data that a recovery has just set aside.
pub fn record_from_journal(data_dir: &Path) -> io::Result<()> {
    if let Some((dir, kept)) = in_journal(data_dir)? {
        kept.record(&dir);
    }
    Ok(())
}

/// Version 0.6.0 writes no summary, but its journal has the revision of the last directory.
fn summary_of(dir: &Path, data_dir: &Path) -> Option<Dataset> {
    journal::read(dir, SUMMARY).ok().flatten().or_else(|| {
        let (place, kept) = in_journal(data_dir).ok()??;
        (place == dir).then_some(kept)
    })
}

/// A line for each directory with data that is set aside. Those with writes that `present` lacks come first.
pub fn describe_all(options: &MemberOptions, present: &History) -> Vec<String> {
    let recovered = recovery_of(&options.data_dir).and_then(|recovery| recovery.origin.source);
    let homes = [&options.data_dir]
        .into_iter()
        .chain(&options.storage.log_dir)
        .chain(&options.storage.store_dir);
    let dirs: Vec<PathBuf> = homes.flat_map(|home| aside::list(home)).collect();
    let mut lines = Vec::new();
    for dir in &dirs {
        let whole = dirs.iter().find(|whole| is_part_of(dir, whole));
        let (surplus, remark) = match (summary_of(dir, &options.data_dir), whole) {
            (Some(kept), _) => {
                // A recovery raises the revision, so its source shows better what it has discarded.
                let source = recovered.as_ref().filter(|_| kept.cluster != present.cluster);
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
    use crate::recovery::protocol::Position;

    #[test]
    fn unapplied_entries_count_unless_the_cluster_has_them() {
        let applied = History::blank(1).then(1, 5);
        let whole_log = History::blank(1).then(1, 6);
        let mut kept = Dataset {
            cluster: 1,
            revision: 6,
            revision_max: Some(7),
            aside: None,
            history: Some(applied.clone()),
            last: Position {
                term: 1,
                index: whole_log.index,
            },
        };
        assert_eq!(kept.writes_beyond(&whole_log), Surplus::None);
        assert_eq!(kept.writes_beyond(&applied), Surplus::Unknown);
        assert_eq!(kept.writes_beyond(&applied.then(2, 9)), Surplus::Unknown);
        assert_eq!(kept.writes_beyond(&History::blank(1).then(1, 4)), Surplus::Some);
        assert!(kept.describe(Surplus::Some).contains("may reach revision 7"));

        // The last entry writes no key.
        kept.revision_max = Some(6);
        assert_eq!(kept.writes_beyond(&applied), Surplus::None);
    }
}
