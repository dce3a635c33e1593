//! The files of a recovery in the data directory.
//!
//! ```text
//! recovery/journal    the member's record
//! recovery/proposal   what the operator has confirmed, until the member has decided or withdrawn it
//! recovery/attend     tells the next process that the member has stopped for a recovery
//! recovery/visit      a random number of the command, which only the member of this directory can tell
//! recovery/lock       locked while the command runs
//! ```
//!
//! The directory is not hidden, so that `rm -r DIR/*` deletes it together with the data that it is about.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_replica::ReplicaStatus;
use kvorum_wal::disk::{RealDisk, read_file, replace_file_durably};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::history::History;
use super::protocol::{Position, Record, Recovery, Uuid};
use crate::identity::Identity;
use crate::moves::create_dir;
use crate::placement::RECOVERY;
use crate::read_identity;

const JOURNAL: &str = "journal";
pub const PROPOSAL: &str = "proposal";
pub const ATTEND: &str = "attend";
pub const VISIT: &str = "visit";
pub const LOCK: &str = "lock";

const FORMAT: &str = "kvorum-recovery 1";
const FILE_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    pub record: Record,
    /// The last usable data that a recovery has set aside.
    pub kept: Option<Dataset>,
}

/// Only a caller who can write to the data directory can propose a recovery.
#[derive(Debug, Serialize, Deserialize)]
pub struct Proposal {
    pub recovery: Recovery,
    /// When the operator confirmed it, in Unix ms.
    pub confirmed_ms: u64,
}

/// A member's copy of the state of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dataset {
    pub cluster: Uuid,
    pub last: Position,
    /// The applied revision. The log may have later writes.
    pub revision: i64,
    /// The highest revision that the whole log can lead to. It is known only if the files of a stopped member were read.
    pub revision_max: Option<i64>,
    /// Its name in the data directory, if it is set aside.
    pub aside: Option<String>,
    /// Version 0.6.0 does not record it.
    pub history: Option<History>,
}

impl Dataset {
    pub fn of(status: &ReplicaStatus, history: History) -> Dataset {
        Dataset {
            cluster: history.cluster,
            last: Position {
                term: status.last.term,
                index: status.last.index,
            },
            revision: status.revision,
            revision_max: None,
            aside: None,
            history: Some(history),
        }
    }

    /// Its history, or else the little that the end of its log shows.
    pub fn known_history(&self) -> History {
        self.history.clone().unwrap_or(History {
            cluster: self.cluster,
            index: self.last.index,
            term: Some(self.last.term),
            revision: self.revision,
            ..History::default()
        })
    }

    /// Whether its log may end with writes that are not applied. The cluster may have acknowledged them all the same.
    pub fn has_pending_writes(&self) -> bool {
        self.last.index > self.known_history().index && self.revision_max != Some(self.revision)
    }

    /// Whether `other` provably has all entries of its log, including those that are not applied.
    pub fn is_log_within(&self, other: &History) -> bool {
        let term_there = other.terms.range(..=self.last.index).next_back();
        self.known_history().is_within(other) == Some(true)
            && self.last.index <= other.index
            && term_there.is_some_and(|(_, term)| *term == self.last.term)
    }
}

impl Journal {
    pub fn load(data_dir: &Path) -> io::Result<Journal> {
        Ok(read(data_dir, JOURNAL)?.unwrap_or_default())
    }

    pub fn store(&self, data_dir: &Path) -> io::Result<()> {
        write(data_dir, JOURNAL, self)
    }

    /// Forgets the decision if an operator has since put other data into the directory. Returns whether it did.
    pub fn drop_outdated(&mut self, identity: Option<&Identity>) -> bool {
        let is_switching = self.record.is_switching;
        let is_outdated = |decided: &mut Recovery| {
            !is_switching && identity.is_some_and(|identity| identity.cluster_uuid != decided.successor)
        };
        self.record.decided.take_if(is_outdated).is_some()
    }
}

/// The recovery that has created the cluster of the member in this directory, as far as that member knows.
pub fn recovery_of(data_dir: &Path) -> Option<Recovery> {
    let decided = Journal::load(data_dir).ok()?.record.decided?;
    let identity = read_identity(data_dir).ok()??;
    (decided.successor == identity.cluster_uuid).then_some(decided)
}

pub fn path(data_dir: &Path, name: &str) -> PathBuf {
    data_dir.join(RECOVERY).join(name)
}

/// Each file has a line with its format and checksum, and then JSON.
fn heading(json: &str) -> String {
    format!("{FORMAT} {:08x}", crc32c::crc32c(json.as_bytes()))
}

/// Returns `None` if the file does not exist.
pub fn read<T: DeserializeOwned>(data_dir: &Path, name: &str) -> io::Result<Option<T>> {
    let path = path(data_dir, name);
    let unreadable =
        |why: &dyn std::fmt::Display| io::Error::other(format!("cannot read {}: {why}", path.display()));
    let bytes = match read_file(&RealDisk, &path, FILE_BYTES_MAX) {
        Ok(Some(bytes)) => bytes,
        Err(error) if error.kind() != io::ErrorKind::NotADirectory => return Err(unreadable(&error)),
        // An operator may have left a file with the name of the directory.
        Ok(None) | Err(_) => return Ok(None),
    };
    match String::from_utf8_lossy(&bytes).split_once('\n') {
        Some((first, json)) if first == heading(json) => {
            serde_json::from_str(json).map_err(|error| unreadable(&error))
        }
        _ => Err(unreadable(
            &"it is damaged, or from a newer kvorum; remove it once the other members have a leader",
        )),
    }
}

pub fn write(data_dir: &Path, name: &str, content: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_string_pretty(content)? + "\n";
    create_dir(&data_dir.join(RECOVERY))?;
    replace_file_durably(
        &RealDisk,
        &path(data_dir, name),
        format!("{}\n{json}", heading(&json)).as_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_journal_is_not_the_same_as_none() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut journal = Journal::load(dir.path())?;
        journal.record.disk = u128::MAX;
        journal.store(dir.path())?;
        assert_eq!(Journal::load(dir.path())?, journal);

        let file = path(dir.path(), JOURNAL);
        for damaged in [
            std::fs::read_to_string(&file)?.replace("false", "true"),
            String::new(),
        ] {
            std::fs::write(&file, damaged)?;
            assert!(
                Journal::load(dir.path())
                    .unwrap_err()
                    .to_string()
                    .contains("damaged")
            );
        }
        Ok(())
    }
}
