//! Recovers the state of a surviving member of a lost cluster, including log entries that may be uncommitted.
//!
//! The last entries may contain acknowledged writes, and no other member is left that knows which entries were
//! committed. So all entries are applied. The source directory is not changed: the log and the store are copied, and
//! the entries are applied to the copy.

use std::io;
use std::path::Path;

use kvorum_mvcc::{LsmStore, SkipEntry, StateMachine, lsm};
use kvorum_node::discovery::Content;
use kvorum_node::recovery::assemble;
use kvorum_options::MemberOptions;
use kvorum_wal::disk::{LockError, RealDisk, RealLock, inherit_owner};
use kvorum_wal::{Disk, Wal};

use super::{Error, ErrorKind};
use crate::directory::aside;
use crate::directory::identity::Identity;
use crate::directory::log_disk::LogDisk;
use crate::directory::recovery::apply_log;
use crate::member::node_options::node_options;
use crate::threads::clock;

const NO_STORE: &str = "its `store` is empty; if the store is elsewhere, symlink it into this directory";
const NO_STATE: &str =
    "its member never received the data of its cluster; use the directory of another member, or a backup";

/// A copy of a member's state with its whole log applied. The member's data directory stays locked until this value is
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
        let invalid = |why: &str| ErrorKind::Invalid.in_directory(from, why);
        let damaged = |why: &dyn std::fmt::Display| ErrorKind::Damaged.in_directory(from, why);
        let identity = Identity::load_read_only(from).map_err(|error| damaged(&error))?;
        let identity = identity.filter(|identity| identity.started).ok_or_else(|| {
            match crate::directory::placement::member_below(from).or_else(|| aside::list(from).pop()) {
                Some(below) => invalid(&format!(
                    "it contains no data of a member; {} does",
                    below.display()
                )),
                None => invalid("it contains no data of a member"),
            }
        })?;
        let lock = RealDisk
            .lock_for_reading(&from.join("lock"))
            .map_err(|error| match error {
                LockError::Held { pid } => format!("process {pid} uses it; stop that member first"),
                LockError::Io(error) => format!("it cannot be locked: {error}"),
            });
        let lock = lock.map_err(|why| ErrorKind::Unavailable.in_directory(from, why))?;
        // The lock file may be new, and the member does not start if root owns it.
        inherit_owner(from, Path::new("lock"))
            .map_err(|error| ErrorKind::Unavailable.in_directory(from, error))?;
        let (log_dir, store_dir) = (work.join("log"), work.join("store"));
        for (name, to) in [("log", &log_dir), ("store", &store_dir)] {
            copy(&from.join(name), to).map_err(|error| {
                let kind = match error.kind() {
                    io::ErrorKind::NotFound => ErrorKind::Invalid,
                    io::ErrorKind::StorageFull => ErrorKind::Target,
                    _ => ErrorKind::Unavailable,
                };
                let why = format!(
                    "cannot copy its `{name}`: {error} (if `{name}` is elsewhere, symlink it into this directory)"
                );
                kind.in_directory(from, why)
            })?;
        }
        let opened = Wal::open(
            LogDisk::default(),
            &log_dir,
            kvorum_wal::Options::default(),
            &identity.log_mark(),
        );
        let (wal, recovered) = opened.map_err(|error| damaged(&error))?;
        let (last, mark) = (recovered.last_index, recovered.commit_mark);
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
        let options =
            node_options(&MemberOptions::default(), &identity, 0).map_err(|error| damaged(&error))?;
        let installed = install.map(|record| (record.index, record.term));
        let replica = assemble(options, wal, recovered, machine, installed, clock::now());
        let mut replica = replica.map_err(|error| damaged(&error))?;
        if !Content::of(&replica.node.status()).has_state {
            return Err(invalid(NO_STATE));
        }
        let known = mark.max(replica.apply.applied().index);
        apply_log(&mut replica, last).map_err(|why| damaged(&why))?;
        Ok(Survivor {
            machine: replica.apply.into_machine(),
            in_doubt: last.saturating_sub(known),
            _lock: lock,
        })
    }
}

/// Copies a directory to a new one, durably, without what is set aside in it.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if aside::is_aside(&from) || from.ends_with("lost+found") {
            continue;
        }
        match std::fs::metadata(&from)?.is_dir() {
            true => copy(&from, &to)?,
            false => std::fs::copy(&from, &to).and_then(|_| std::fs::File::open(&to)?.sync_all())?,
        }
    }
    RealDisk.sync_dir(to)
}
