//! Recovers the state of a surviving member of a lost cluster, including log entries that may be uncommitted.
//!
//! The last entries may contain acknowledged writes, and no other member is left that knows which entries were
//! committed. So all entries are applied. The source directory is not changed: the log and the store are copied, and
//! the entries are applied to the copy.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_api::clock;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::log_disk::LogDisk;
use kvorum_datadir::member_folder::refuse_two_roots;
use kvorum_datadir::places::Places;
use kvorum_datadir::reopen::apply_log;
use kvorum_datadir::{aside, lock};
use kvorum_model::{Revision, SkipEntry};
use kvorum_mvcc::{LsmStore, StateMachine, lsm};
use kvorum_options::MemberOptions;
use kvorum_replica::discovery::Content;
use kvorum_replica::recovery::{assemble, stored_base};
use kvorum_runtime::member::replica_options::replica_options;
use kvorum_wal::disk::{LockError, RealDisk, RealLock, inherit_owner};
use kvorum_wal::{Base, Recovered, SalvageError, Wal, WalError, salvage};

use super::state::is_of_etcd;
use super::{Error, ErrorKind, working_copy};

const NO_STORE: &str = "its `store` is empty; if the store is elsewhere, symlink it into this directory";
const NO_STATE: &str =
    "its member never received the data of its cluster; use the directory of another member, or a backup";
const NEVER_FLUSHED: &str = "its store was never flushed, so all of its writes are in the log; use the directory of another member, or a backup";
const STORE_ONLY: &str = "--store-only recovers the store without the log, and may lose the latest writes";

/// A copy of a member's state. The member's data directory stays locked until this value is
/// dropped, so that the member cannot start.
pub(super) struct Survivor {
    pub(super) machine: StateMachine<LsmStore>,
    /// Number of entries at the end of the log that were applied although they may be uncommitted.
    pub(super) in_doubt: u64,
    _lock: Option<RealLock>,
}

impl Survivor {
    /// Copies the data directory `from` into the empty directory `work`, and applies the log to the copy. `skip` lists
    /// entries that the operator has excluded because applying them causes a fatal error.
    ///
    /// # Errors
    /// Fails if `from` contains no member data or cannot be locked, if its log or store cannot be copied or read, or if
    /// an entry cannot be applied. The message has one line.
    pub(super) fn open(from: &Path, work: &Path, skip: &[SkipEntry]) -> Result<Survivor, Error> {
        // The lock must not appear in a directory that is no member's.
        identity_in(from)?;
        let _lock = lock(from)?;
        copy_part(from, "store", work)?;
        copy_part(from, "log", work)?;
        Ok(Survivor {
            _lock,
            ..Survivor::open_copy(from, work, skip)?
        })
    }

    /// Like [`Survivor::open`], if the log and the store are in `work` already.
    pub(super) fn open_copy(from: &Path, work: &Path, skip: &[SkipEntry]) -> Result<Survivor, Error> {
        let invalid = |why: &str| ErrorKind::Invalid.in_directory(from, why);
        let damaged = |why: &dyn std::fmt::Display| ErrorKind::Damaged.in_directory(from, why);
        let identity = identity_in(from)?;
        let store_dir = work.join("store");
        let log_dir = work.join("log");
        // With --log-dir, the second copy of the vote is beside the identity. Only the repair of a damaged log needs it.
        let root = Places::at(from).root();
        let vote_dir = root.join("vote").exists().then(|| root.clone());
        let open_store = match LsmStore::exists(&store_dir).map_err(|error| damaged(&error))? {
            true => LsmStore::open,
            false if identity.is_restored() => return Err(invalid(NO_STORE)),
            false => LsmStore::create,
        };
        let store = open_store(&store_dir, lsm::Options::default()).map_err(|error| damaged(&error))?;
        let install = store.install_record().map_err(|error| damaged(&error))?;
        let machine_options = kvorum_mvcc::Options {
            skip: skip.iter().copied().collect(),
            ..kvorum_mvcc::Options::default()
        };
        let machine = StateMachine::open(store, machine_options);
        let machine = machine.map_err(|error| damaged(&error))?;
        let stored = stored_base(&machine).map_err(|error| damaged(&error))?;
        let (wal, recovered) = open_log(&log_dir, vote_dir, &identity, &stored).map_err(|error| {
            if !error.is_damage() && !matches!(error, WalError::Missing { .. }) {
                return damaged(&error);
            }
            // The operator knows the original files, not the copies.
            let why = error
                .to_string()
                .replace(&*log_dir.to_string_lossy(), &root.join("log").to_string_lossy());
            damaged(&format!("{why}; {STORE_ONLY}"))
        })?;
        let (last, mark) = (recovered.last_index, recovered.commit_mark);
        let options =
            replica_options(&MemberOptions::default(), &identity, 0).map_err(|error| damaged(&error))?;
        let installed = install.map(|record| (record.index, record.term));
        let assembly = assemble(options, wal, recovered, machine, installed, clock::now());
        let mut assembly = assembly.map_err(|error| damaged(&format!("{error}; {STORE_ONLY}")))?;
        if !Content::of(&assembly.replica.status()).has_state {
            return Err(invalid(NO_STATE));
        }
        let known = mark.max(assembly.apply.applied().index);
        apply_log(&mut assembly, last).map_err(|why| damaged(&why))?;
        Ok(Survivor {
            machine: assembly.apply.into_machine(),
            in_doubt: last.saturating_sub(known),
            _lock: None,
        })
    }

    /// Like [`Survivor::open`], but reads only the store, which lacks the writes since its last flush.
    pub(super) fn open_store(from: &Path, work: &Path) -> Result<Survivor, Error> {
        let invalid = |why: &str| ErrorKind::Invalid.in_directory(from, why);
        let damaged = |why: &dyn std::fmt::Display| ErrorKind::Damaged.in_directory(from, why);
        if is_of_etcd(from) {
            return Err(invalid(
                "it belongs to etcd; restore its member/snap/db with --skip-hash-check instead",
            ));
        }
        if !LsmStore::exists(&Places::at(from).entry("store")).map_err(|error| damaged(&error))? {
            return Err(invalid(NO_STORE));
        }
        let lock = lock(from)?;
        let store = LsmStore::open(&copy_part(from, "store", work)?, lsm::Options::default());
        let store = store.map_err(|error| damaged(&error))?;
        let machine = StateMachine::open(store, kvorum_mvcc::Options::default());
        let machine = machine.map_err(|error| damaged(&error))?;
        if machine.applied().1 == 0 {
            return Err(invalid(NEVER_FLUSHED));
        }
        Ok(Survivor {
            machine,
            in_doubt: 0,
            _lock: lock,
        })
    }
}

/// The warning for data that comes from a store without its log.
pub fn store_only_warning(revision: Revision) -> String {
    format!(
        "warning: recovered revision {revision} from the store alone; later writes may be missing, even acknowledged ones"
    )
}

fn identity_in(from: &Path) -> Result<Identity, Error> {
    let invalid = |why: &str| ErrorKind::Invalid.in_directory(from, why);
    let damaged = |why: &dyn std::fmt::Display| ErrorKind::Damaged.in_directory(from, why);
    refuse_two_roots(from).map_err(|error| invalid(&error.to_string()))?;
    let identity = Identity::load_read_only(&Places::at(from).root()).map_err(|error| damaged(&error))?;
    identity
        .filter(|identity| identity.started)
        .ok_or_else(|| {
            match kvorum_datadir::placement::member_below(from).or_else(|| aside::list(from).pop()) {
                Some(below) => invalid(&format!(
                    "it contains no data of a member; {} does",
                    below.display()
                )),
                None => invalid("it contains no data of a member"),
            }
        })
}

/// Keeps the member in `from` from starting.
fn lock(from: &Path) -> Result<Option<RealLock>, Error> {
    let lock = RealDisk
        .lock_for_reading(&lock::path(from))
        .map_err(|error| match error {
            LockError::Held { pid } => format!("process {pid} uses it; stop that member first"),
            LockError::Io(error) => format!("it cannot be locked: {error}"),
        });
    let lock = lock.map_err(|why| ErrorKind::Unavailable.in_directory(from, why))?;
    // The lock file may be new, and the member does not start if root owns it.
    inherit_owner(from, Path::new("lock"))
        .map_err(|error| ErrorKind::Unavailable.in_directory(from, error))?;
    Ok(lock)
}

/// Copies the `log` or the `store` into `work`, and returns the path of the copy.
fn copy_part(from: &Path, name: &str, work: &Path) -> Result<PathBuf, Error> {
    let to = work.join(name);
    working_copy::create(&Places::at(from).entry(name), &to).map_err(|error| {
        let kind = match error.kind() {
            io::ErrorKind::NotFound => ErrorKind::Invalid,
            io::ErrorKind::StorageFull => ErrorKind::Target,
            _ => ErrorKind::Unavailable,
        };
        let mut why = format!(
            "cannot copy its `{name}`: {error} (if `{name}` is elsewhere, symlink it into {})",
            Places::at(from).root().display()
        );
        if name == "log" && kind != ErrorKind::Target {
            why += &format!("; if it is lost, {STORE_ONLY}");
        }
        kind.in_directory(from, why)
    })?;
    Ok(to)
}

/// Opens the copy of a log, and repairs it as a start would. Nothing is written to `vote_dir`.
fn open_log(
    dir: &Path,
    vote_dir: Option<PathBuf>,
    identity: &Identity,
    stored: &Base,
) -> Result<(Wal<LogDisk>, Recovered), WalError> {
    let options = kvorum_wal::Options {
        vote_dir,
        ..kvorum_wal::Options::default()
    };
    let mark = identity.log_mark();
    let open = || Wal::open(LogDisk::default(), dir, kvorum_wal::Options::default(), &mark);
    match open() {
        Err(damage) if damage.is_damage() => match salvage(&RealDisk, dir, &options, &mark, stored) {
            Ok(()) => open(),
            Err(SalvageError::Needed(_)) => Err(damage),
            Err(SalvageError::Log(error)) => Err(error),
        },
        opened => opened,
    }
}
