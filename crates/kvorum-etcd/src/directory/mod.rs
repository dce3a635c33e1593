//! The data directory of a stopped etcd member.
//!
//! Its database lags behind its log, and so does the commit index in the log. Acknowledged writes may lie beyond both. A
//! conversion therefore applies the whole log, as this member would if it were elected.

mod log;
mod members;
mod requests;

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::Path;

use kvorum_mvcc::exchange::Extras;
use kvorum_mvcc::{ApplyEntry, MemoryLimit, Payload, Store};

use self::log::{Log, Stored};
pub use self::members::Member;
use self::members::Members;
use crate::database::{Converted, Database};
use crate::{Error, Progress, damaged};

/// The memory for the changes of one entry, such as the deletion of a large prefix.
const PIECE_BYTES: usize = 4 << 20;

/// Term and index of a log entry. Positions order as Raft compares the ends of logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Position {
    /// The term.
    pub term: u64,
    /// The index.
    pub index: u64,
}

impl Position {
    fn new(term: u64, index: u64) -> Position {
        Position { term, index }
    }
}

/// The settings of etcd on which the effect of an entry depends.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Replay {
    election_timeout_ms: u64,
    bcrypt_cost: u32,
}

impl Replay {
    /// For these values of `--election-timeout` and `--bcrypt-cost`.
    pub fn new(election_timeout_ms: u64, bcrypt_cost: u32) -> Replay {
        Replay {
            election_timeout_ms,
            bcrypt_cost,
        }
    }
}

/// Whether `dir` has files of etcd's write-ahead log.
pub fn has_log(dir: &Path) -> bool {
    log::files(dir).is_ok_and(|files| !files.is_empty())
}

/// An open directory. No etcd can start on it until this value is dropped.
#[derive(Debug)]
pub struct Directory {
    database: Database,
    log: Log,
    members: Members,
    /// The entries that the database lacks.
    unapplied: Vec<Stored>,
    _lock: File,
}

impl Directory {
    /// Reads the log, and checks that it fits the database. `snap` is `member/snap`; `wal` is `member/wal` or `--wal-dir`.
    pub fn open(snap: &Path, wal: &Path) -> Result<Directory, Error> {
        let open = |name: &str| {
            let path = snap.join(name);
            File::open(&path).map_err(|error| damaged(format!("cannot open {}: {error}", path.display())))
        };
        let lock = open("db")?;
        let locked = match lock.try_lock() {
            // NFS grants an exclusive lock only to writers.
            Err(TryLockError::Error(_)) => lock.try_lock_shared(),
            locked => locked,
        };
        locked.map_err(|error| match error {
            TryLockError::WouldBlock => Error::InUse,
            TryLockError::Error(error) => Error::Io(error),
        })?;
        let log = Log::read(wal)?;
        let mut database = Database::open(open("db")?).map_err(in_database)?;
        if database.consistent_index()? < log.snapshot.index {
            // The member stopped while it installed the leader's database.
            let received = open(&format!("{:016x}.snap.db", log.snapshot.index));
            let received =
                received.map_err(|_| inconsistent("the database is older than the last snapshot"))?;
            database = Database::open(received).map_err(in_database)?;
        }
        let (applied, last) = (database.consistent_index()?, log.last().index);
        if applied.max(log.commit) > last {
            let ahead = applied.max(log.commit);
            return Err(inconsistent(&format!(
                "entry {ahead} is committed, but the log ends at {last}"
            )));
        }
        let after = |index: u64| {
            let lacking = || inconsistent(&format!("the log lacks the entries after {index}"));
            log.after(index).ok_or_else(lacking)
        };
        let of_snapshot = match (database.storage_version().is_empty(), log.snapshot.index) {
            (true, 0) => Some(Members::default()),
            (true, _) => Members::of_snapshot(snap, log.snapshot)?,
            (false, _) => None,
        };
        let (mut members, as_of) = match of_snapshot {
            Some(members) => (members, log.snapshot.index),
            None => (Members::of_database(&database)?, applied),
        };
        for entry in after(as_of)?.iter().filter(|entry| entry.is_configuration) {
            members.apply(log.data(entry)?)?;
        }
        Ok(Directory {
            unapplied: after(applied)?.to_vec(),
            database,
            log,
            members,
            _lock: lock,
        })
    }

    /// The ID of this member.
    pub fn member_id(&self) -> u64 {
        self.log.metadata.member
    }

    /// The ID of its cluster.
    pub fn cluster_id(&self) -> u64 {
        self.log.metadata.cluster
    }

    /// The end of the log.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// The highest index that this member knows to be committed.
    pub fn committed(&self) -> u64 {
        self.log
            .commit
            .max(self.last().index - self.unapplied.len() as u64)
    }

    /// The members after the whole log, by ID. There are none if this member has never received its cluster's state.
    pub fn members(&self) -> &BTreeMap<u64, Member> {
        &self.members.present
    }

    /// Loads the database into a store that was never written to, and applies the rest of the log.
    pub fn convert<S: Store>(
        &self,
        store: S,
        replay: Replay,
        progress: Progress<'_>,
    ) -> Result<Converted<S>, Error> {
        let converted = self.database.convert_with(store, self.extras()?, progress);
        let mut converted = converted.map_err(in_database)?;
        // No entry has this origin, so no answers are read.
        converted
            .machine
            .limit_memory(MemoryLimit::new(1, 1, PIECE_BYTES));
        for entry in self.unapplied.iter().filter(|entry| !entry.is_configuration) {
            let Some((payload, key_bytes)) = self.command(entry, &replay)? else {
                continue;
            };
            converted.key_bytes = converted.key_bytes.max(key_bytes);
            let machine = &mut converted.machine;
            let (term, applied) = machine.applied();
            let index = applied + 1;
            let failed = |why| damaged(format!("cannot apply entry {}: {why}", entry.position.index));
            machine
                .apply(&[ApplyEntry { index, term, payload }])
                .map_err(failed)?;
            machine.store().maintain()?;
        }
        if self.members.has_v2_keys {
            let note = "the keys of etcd's v2 API are not converted, because kvorum serves only v3";
            converted.notes.push(note.to_owned());
        }
        Ok(converted)
    }

    fn extras(&self) -> Result<Extras, Error> {
        let mut extras = self.database.extras().map_err(in_database)?;
        for entry in self.unapplied.iter().filter(|entry| !entry.is_configuration) {
            // It may record a renewal. A lease may live longer than its remainder, but not shorter.
            if requests::is_checkpoint(self.log.data(entry)?)? {
                extras.leases.iter_mut().for_each(|lease| lease.remaining_s = 0);
                break;
            }
        }
        Ok(extras)
    }

    /// The command of an entry, and the length of its longest key.
    fn command(&self, entry: &Stored, replay: &Replay) -> Result<Option<(Payload, usize)>, Error> {
        let envelope = requests::translate(entry.position.index, self.log.data(entry)?, replay)?;
        Ok(envelope.map(|envelope| {
            (
                Payload::Command(envelope.encode()),
                requests::key_bytes(&envelope.command),
            )
        }))
    }
}

fn in_database(error: Error) -> Error {
    match error {
        Error::Damaged(why) => damaged(format!("the database is damaged: {why}")),
        other => other,
    }
}

fn inconsistent(why: &str) -> Error {
    damaged(format!(
        "its log and its database do not fit together, as in a copy of a running member: {why}"
    ))
}
