//! Creates the data directory for a member of a new cluster. The source is a saved snapshot, a backup, or the data directory of a
//! member whose cluster is lost; either may be kvorum's or etcd's. The new cluster has the keys, history, leases and users
//! of the old cluster, but none of its members.
//!
//! The Raft log starts from scratch, so it does not match the restored store yet. The store has an install record with the
//! snapshot's index and term. On its first start, the member resets the log to that position.

mod backup;
mod past;
mod replay;
mod revisions;
mod saved;
pub(crate) mod state;
pub(crate) mod survivor;
mod target;
mod tools;

use std::io::Read;
use std::path::{Path, PathBuf};

use kvorum_api::etcd_ids::first_8;
use kvorum_api::options::ServeOptions;
use kvorum_model::{MemberRecord, Revision};
use kvorum_mvcc::{LsmStore, SnapshotError, StoreError};
use kvorum_raft::Configuration;
use kvorum_wal::WalError;
use sha2::{Digest, Sha256};

pub use self::backup::{BackupSource, open_backup};
pub use self::past::{Fate, Past};
use self::saved::{HASH_BYTES, Saved};
use self::state::State;
pub(crate) use self::target::discard_partial;
pub use self::tools::{SnapshotFormat, SnapshotStatus, inspect, inspect_from, save_directory};
use crate::directory;
use crate::directory::identity::{IdentityError, initial_members_by_id};
use crate::ending::StartError;

/// The largest bump of the revision. It leaves room for any number of writes and further restores.
const BUMP_MAX: u64 = 1 << 60;

/// Why a restore failed. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The new data directory cannot be created.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// The data directory to restore from cannot be used.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Survivor {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// The snapshot file cannot be read.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] std::io::Error),
    /// The file is damaged, or is not a snapshot.
    #[error("invalid snapshot: {0}; save it again")]
    Snapshot(#[from] SnapshotError),
    /// The checksum at the end of the snapshot file does not match the file's content.
    #[error("invalid snapshot: its checksum does not match; save it again")]
    Hash,
    /// The store cannot be written.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The log cannot be written.
    #[error("{0}")]
    Log(#[from] WalError),
    /// The file `identity` cannot be written.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// The options do not describe a valid member.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// A summary of a restored store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The newest revision.
    pub revision: Revision,
    /// Number of live keys.
    pub keys: u64,
}

/// A summary of a saved snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The newest revision.
    pub revision: Revision,
    /// Number of live keys.
    pub keys: u64,
    /// Length of the file, in bytes.
    pub bytes: u64,
    /// SHA-256 over the snapshot's frames.
    pub sha256: [u8; HASH_BYTES],
}

/// The result of a restore from a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rescued {
    /// The revision and key count of the restored store.
    pub restored: Restored,
    /// Number of entries at the end of the log that may not have been committed. Their writes are part of the restored
    /// state, although the old cluster may have reported some of them as failed.
    pub in_doubt: u64,
}

/// Where a snapshot, or for a restore a data directory, is read from.
#[non_exhaustive]
pub enum Source<'a> {
    /// A file or directory.
    Path(&'a Path),
    /// A stream.
    Stream(&'a mut dyn Read),
}

/// Receives the name of a long step, the bytes that it has handled, and their total, which is 0 if it is unknown.
pub type Progress<'a> = &'a mut dyn FnMut(&'static str, u64, u64);

/// How to restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Accept a snapshot of etcd whose SHA-256 is missing or wrong.
    pub skip_hash_check: bool,
    /// Added to the revision. Unless it is 0, the whole history is compacted, so that watchers start over.
    pub bump_revision: u64,
    /// The ID of the etcd cluster that the new one follows.
    pub(crate) follows: Option<u64>,
}

/// The result of [`restore_from`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The revision and key count of the restored store.
    pub restored: Restored,
    /// See [`Rescued::in_doubt`]; 0 for a snapshot.
    pub in_doubt: u64,
    /// What the operator should know, one line each.
    pub notes: Vec<String>,
}

/// Fills `options.data_dir`, which must be empty or not exist, from a snapshot. Blocks.
///
/// # Errors
/// See [`restore_from`].
pub fn restore(options: &ServeOptions, snapshot: &mut impl Read) -> Result<Restored, RestoreError> {
    Ok(restore_alone(options, Source::Stream(snapshot))?.restored)
}

/// Fills `options.data_dir`, which must be empty or not exist, from the data directory of a stopped member. The source
/// is not changed. Blocks, and temporarily needs space for two copies of the data.
///
/// # Errors
/// See [`restore_from`].
pub fn restore_member(options: &ServeOptions, from: &Path) -> Result<Rescued, RestoreError> {
    if !from.is_dir() {
        return Err(state::unusable(from, "it contains no data of a member"));
    }
    let RestoreReport {
        restored, in_doubt, ..
    } = restore_alone(options, Source::Path(from))?;
    Ok(Rescued { restored, in_doubt })
}

/// Restores the only voter of a new cluster, whatever other initial members `options` list.
fn restore_alone(options: &ServeOptions, source: Source<'_>) -> Result<RestoreReport, RestoreError> {
    let mut options = ServeOptions {
        log_dir: None,
        ..options.clone()
    };
    let name = options.name.clone();
    options.initial_cluster.retain(|member| member.name == name);
    restore_from(&options, source, &RestoreOptions::default(), &mut |_, _, _| {})
}

/// Fills `options.data_dir`, which must be empty or not exist. Blocks. The members of the new cluster are the initial members in
/// `options`. Each of them must be restored from the same source and with the same `how`, or they refuse each other.
///
/// # Errors
/// Fails if `options` or the source is invalid, the target is not empty, or a read or write fails. The temporary directory with
/// the partly restored data is then removed.
pub fn restore_from(
    options: &ServeOptions,
    source: Source<'_>,
    how: &RestoreOptions,
    progress: Progress<'_>,
) -> Result<RestoreReport, RestoreError> {
    check_bump(how)?;
    restore_with(options, |partial, store| {
        let state = match source {
            Source::Path(dir) if dir.is_dir() => State::of_directory(options, dir, store, partial, progress)?,
            source => State::of_snapshot(Saved::open(source, partial)?, store, how, progress)?,
        };
        Ok((state, how.clone()))
    })
}

fn check_bump(how: &RestoreOptions) -> Result<(), RestoreError> {
    match how.bump_revision > BUMP_MAX {
        true => Err(refusal(format!("--bump-revision must be at most {BUMP_MAX}"))),
        false => Ok(()),
    }
}

/// Fills `options.data_dir` with the state that `load` reads into a store. `load` also gets a directory for temporary files.
fn restore_with(
    options: &ServeOptions,
    load: impl FnOnce(&Path, LsmStore) -> Result<(State, RestoreOptions), RestoreError>,
) -> Result<RestoreReport, RestoreError> {
    target::make(options, |partial| {
        let mut identity = directory::found(options)?;
        let (mut state, how) = load(partial, state::new_store(options, &partial.join("store"))?)?;
        check_bump(&how)?;
        state.follows = how.follows;
        let members = initial_members_by_id(options)
            .into_iter()
            .map(|(id, member)| MemberRecord {
                id,
                peer_addresses: options.initial_member_addresses(&member),
                name: member.name,
                ..MemberRecord::default()
            });
        let members = members.filter(|_| identity.initial_members.len() > 1).collect();
        let configuration = Configuration::of_voters(identity.initial_members.iter().copied());
        // Raft takes equal indexes for equal data. So members with different data must not belong to one cluster.
        let content = format!(
            "{:?}",
            (state.machine.digest(), state.machine.applied(), how.bump_revision)
        );
        identity.token_hash ^= u128::from(first_8(&Sha256::digest(content)));
        let report = state.found(options, &configuration, members, how.bump_revision as Revision)?;
        drop(state);
        target::complete(options, partial, identity)?;
        Ok(report)
    })
    .inspect(|_| crate::adoption::fence(options))
}

/// An error whose message says everything.
fn refusal(message: String) -> RestoreError {
    RestoreError::Start(StartError::Other(message))
}
