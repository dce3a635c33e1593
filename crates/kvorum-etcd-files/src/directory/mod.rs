//! The data directory of a stopped etcd member.
//!
//! Its database lags behind its log, and so does the commit index in the log. Acknowledged writes may lie beyond both. A
//! conversion therefore applies the whole log, as this member would if it were elected.

mod accounts;
pub(crate) mod keys;
mod log;
mod members;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::path::Path;

use kvorum_model::{Alarm, Command, Revision};
use kvorum_mvcc::exchange::Extras;
use kvorum_mvcc::{ApplyEntry, MemoryLimit, Payload, Store};
use kvorum_proto::etcdserverpb::AlarmType;
use kvorum_proto::etcdserverpb::alarm_request::AlarmAction;

use self::accounts::AccountReplay;
pub use self::keys::KeyScan;
use self::log::{Log, Stored};
pub use self::members::Member;
use self::members::Members;
use crate::bolt::Reader;
use crate::database::{Converted, Database};
use crate::{Error, Progress, damaged};

/// The memory for the changes of one entry, such as the deletion of a large prefix.
const PIECE_BYTES: usize = 4 << 20;

/// Term and index of a log entry. Positions order as Raft compares the ends of logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The pages of `database`.
    pages: Reader,
    log: Log,
    members: Members,
    committed_members: Members,
    /// The entries that the database lacks.
    unapplied: Vec<Stored>,
    _lock: File,
}

impl Directory {
    /// Reads the log, and checks that it fits the database. `snap` is `member/snap`; `wal` is `member/wal` or `--wal-dir`.
    pub fn open(snap: &Path, wal: &Path) -> Result<Directory, Error> {
        Directory::open_with(snap, &[wal], 1)
    }

    /// Like [`Directory::open`], for a log whose files are spread over `wal`, and for this value of `--max-learners`.
    pub fn open_with(snap: &Path, wal: &[&Path], learners_max: usize) -> Result<Directory, Error> {
        let open = |name: &str| {
            let path = snap.join(name);
            File::open(&path).map_err(|error| damaged(format!("cannot open {}: {error}", path.display())))
        };
        // Not even a complete log stands in for the database. Without one, no lock keeps etcd away, and the member would agree with
        // any keys, also with those of a damaged member.
        if matches!(snap.join("db").try_exists(), Ok(false)) {
            let is_log_complete =
                Log::read(wal).is_ok_and(|log| log.snapshot.index == 0 && log.after(0).is_some());
            return Err(Error::NoDatabase { is_log_complete });
        }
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
        let mut file = open("db")?;
        let mut database = Database::open(file.try_clone()?).map_err(in_database)?;
        if database.consistent_index()? < log.snapshot.index {
            // The member stopped while it installed the leader's database.
            let received = open(&format!("{:016x}.snap.db", log.snapshot.index));
            file = received.map_err(|_| inconsistent("the database is older than the last snapshot"))?;
            database = Database::open(file.try_clone()?).map_err(in_database)?;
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
        let learners_max = members::learners_max(&database, learners_max)?;
        let mut members = Members::stored(snap, &database, &log)?;
        let mut before_pending = None;
        for entry in after(members.stored_at)?
            .iter()
            .filter(|entry| entry.is_configuration)
        {
            // A leader proposes a change only when the one before is committed, so only the last can be pending.
            before_pending = (entry.position.index > applied.max(log.commit)).then(|| members.clone());
            members.apply(log.data(entry)?, learners_max)?;
        }
        Ok(Directory {
            committed_members: before_pending.unwrap_or_else(|| members.clone()),
            pages: Reader::open(file)?,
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
        self.log.commit.max(self.applied())
    }

    /// The last entry that the database includes.
    pub fn applied(&self) -> u64 {
        self.last().index - self.unapplied.len() as u64
    }

    /// The highest term that this member has seen.
    pub fn term(&self) -> u64 {
        self.log.term.max(self.last().term)
    }

    /// The size of the database, with its free pages.
    pub fn database_bytes(&self) -> u64 {
        self.pages.bytes()
    }

    /// The revision of the last compaction in the database; 0 for none.
    pub fn compacted(&self) -> Result<Revision, Error> {
        Ok(self.database.extras().map_err(in_database)?.compacted)
    }

    /// Reads all keys of the database. Hashes those as of `from`, which must not be compacted, and each later change up to `to`.
    pub fn scan(&self, from: Revision, to: Revision, progress: Progress<'_>) -> Result<KeyScan, Error> {
        keys::scan(&self.pages, from, to, progress).map_err(in_database)
    }

    /// The members that the alarm CORRUPT names after the whole log.
    pub fn corrupt_members(&self) -> Result<BTreeSet<u64>, Error> {
        let alarms = self.database.extras().map_err(in_database)?.alarms.into_iter();
        let mut named: BTreeSet<u64> = alarms
            .filter_map(|(alarm, member)| (alarm == Alarm::Corrupt).then_some(member))
            .collect();
        for entry in self.unapplied.iter().filter(|entry| !entry.is_configuration) {
            let request = requests::alarm(self.log.data(entry)?)?;
            if let Some(request) = request.filter(|request| request.alarm() == AlarmType::Corrupt) {
                match request.action() {
                    AlarmAction::Activate => named.insert(request.member_id),
                    AlarmAction::Deactivate => named.remove(&request.member_id),
                    AlarmAction::Get => continue,
                };
            }
        }
        Ok(named)
    }

    /// The members without a last change that may be uncommitted. etcd would count their votes.
    pub fn committed_members(&self) -> &BTreeMap<u64, Member> {
        &self.committed_members.present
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
        let mut accounts = AccountReplay::new(&self.database, replay.bcrypt_cost).map_err(in_database)?;
        for entry in self.unapplied.iter().filter(|entry| !entry.is_configuration) {
            let machine = &mut converted.machine;
            let data = self.log.data(entry)?;
            let translated = requests::translate(
                entry.position.index,
                data,
                &replay,
                &mut accounts,
                &machine.reader().view().auth(),
            )?;
            let Some(translated) = translated else { continue };
            // Unlike the state machine, etcd keeps leases and their keys during this alarm.
            if matches!(translated.command, Command::LeaseRevoke { .. })
                && machine.cluster().has_alarm(Alarm::Corrupt)
            {
                continue;
            }
            let key_bytes = requests::key_bytes(&translated.command);
            converted.key_bytes = converted.key_bytes.max(key_bytes);
            let payload = Payload::Command(translated.encode());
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
