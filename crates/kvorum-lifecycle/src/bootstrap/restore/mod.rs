//! Creates the data directory for a member of a new cluster. The source is a saved snapshot, a backup, or the data directory of a
//! member whose cluster is lost; either may be kvorum's or etcd's. The new cluster has the keys, leases and users
//! of the old cluster, but none of its members. By default, it goes on from a higher revision, without the history.
//!
//! The Raft log starts from scratch, so it does not match the restored store yet. The store has an install record with the
//! snapshot's index and term. On its first start, the member resets the log to that position.

mod backup;
mod change_log;
mod cutoff;
pub(crate) mod error;
mod past;
mod replay;
mod revisions;
mod saved;
mod saved_history;
pub(crate) mod state;
pub(crate) mod successor;
pub(crate) mod survivor;
mod target;
mod tools;
pub(crate) mod working_copy;

use std::io::Read;
use std::path::Path;

use kvorum_api::activity::now_ms;
use kvorum_api::admin::etcd_ids::first_8;
use kvorum_backup::Point;
use kvorum_model::Revision;
use kvorum_mvcc::LsmStore;
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;
use kvorum_runtime::member::replica_options::initial_records;
use sha2::{Digest, Sha256};

pub use self::backup::{Backup, open_backup, open_backup_reporting};
pub use self::change_log::{ChangeLog, ChangeQuery};
pub use self::error::{Error, ErrorKind};
pub use self::past::{Fate, Past};
pub use self::replay::Reached;
use self::saved::{HASH_BYTES, Saved};
pub use self::saved_history::SavedHistory;
use self::state::State;
pub use self::survivor::store_only_warning;
use self::target::Filled;
pub use self::tools::{SavedDirectory, SnapshotFormat, SnapshotStatus, inspect, save_directory, save_store};
use super::site_advice;

/// The largest bump of the revision. It leaves room for any number of writes and further restores.
const BUMP_MAX: u64 = 1 << 60;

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

/// What is restored.
pub enum Source<'a> {
    /// A snapshot file, or the data directory of a stopped member.
    Path(&'a Path),
    /// A snapshot as a stream.
    Stream(&'a mut dyn Read),
    /// A moment of a backup.
    Backup(&'a Backup),
}

/// Receives the name of a long step, the bytes that it has handled, and their total, which is 0 if it is unknown.
pub type Progress<'a> = &'a mut dyn FnMut(&'static str, u64, u64);

/// How to restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Accept a snapshot of etcd whose SHA-256 is missing or wrong.
    pub skip_hash_check: bool,
    /// Added to the revision. Unless it is 0, the whole history is compacted, so that watchers start over.
    ///
    /// With 0, the cluster goes on far above all revisions that the source knows, and a cluster of one also above earlier restores.
    pub bump_revision: u64,
    /// Go on with the revision and the history of the source, unless there is a `bump_revision`.
    pub keep_revisions: bool,
    /// Read only the store of a data directory, whose log is damaged or lost. The latest writes may then be missing.
    pub store_only: bool,
    /// The ID of the etcd cluster that the new one follows.
    pub(crate) follows: Option<u64>,
}

/// The result of [`restore_from`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreReport {
    /// The revision and key count of the restored store.
    pub restored: Restored,
    /// The revision of the source, before any bump.
    pub source_revision: Revision,
    /// Whether authentication is enabled in the restored state.
    pub has_auth: bool,
    /// The moment, if the source is a backup.
    pub moment: Option<Point>,
    /// Number of entries at the end of a directory's log that may not have been committed. Their writes are restored, although the
    /// old cluster may have reported some of them as failed.
    pub in_doubt: u64,
    /// What the operator should know, one line each.
    pub notes: Vec<String>,
}

/// Fills `options.data_dir`, which must be empty or not exist. Blocks. The members of the new cluster are the initial members in
/// `options`. Each of them must be restored from the same source and with the same `how`, or they refuse each other.
///
/// # Errors
/// Fails if `options` or the source is invalid, the target is not empty, or a read or write fails. The temporary directory with
/// the partly restored data is then removed.
pub fn restore_from(
    options: &MemberOptions,
    source: Source<'_>,
    how: &RestoreOptions,
    progress: Progress<'_>,
) -> Result<RestoreReport, Error> {
    check_bump(how.bump_revision)?;
    // The target is about to be created, and must not pass for a missing source of the same name.
    let is_directory = matches!(source, Source::Path(dir) if dir.is_dir());
    if how.store_only && !is_directory {
        return Err(ErrorKind::Invalid.because(
            "--store-only needs the data directory of a member; check the source, or remove the flag",
        ));
    }
    if let Source::Backup(backup) = source {
        return backup.restore(options, how, progress);
    }
    restore_with(options, how, |stage, store| {
        let mut state = match source {
            Source::Path(dir) if how.store_only => State::of_store(dir, store, stage, progress)?,
            Source::Path(dir) if is_directory => State::of_directory(options, dir, store, stage, progress)?,
            source => State::of_snapshot(Saved::open(source, stage)?, store, how, progress)?,
        };
        let newest = state.last_point(now_ms())?;
        if how.bump_revision == 0 && !how.keep_revisions && options.initial_members().len() > 1 {
            let note = revisions::note_on_fixed_bump(newest.revision, &newest, now_ms());
            state.notes.push(note);
        }
        Ok((state, newest))
    })
}

fn check_bump(bump: u64) -> Result<(), Error> {
    match bump > BUMP_MAX {
        true => Err(ErrorKind::Invalid.because(format!("--bump-revision must be at most {BUMP_MAX}"))),
        false => Ok(()),
    }
}

/// Fills `options.data_dir` with the state that `load` reads into a store. `load` also gets a directory for temporary files,
/// and also returns the last point of the old cluster that the source knows.
fn restore_with(
    options: &MemberOptions,
    how: &RestoreOptions,
    load: impl FnOnce(&Path, LsmStore) -> Result<(State, Point), Error>,
) -> Result<RestoreReport, Error> {
    target::make(options, |stage| {
        let incarnation =
            kvorum_datadir::incarnation().map_err(|error| ErrorKind::Unavailable.because(error))?;
        let mut identity = super::initial::identity(options, incarnation);
        let (mut state, newest) = load(stage, state::new_store(options, &stage.join("store"))?)?;
        let is_alone = identity.initial_members.len() == 1;
        let bump = revisions::bump(how, is_alone, state.machine.revision(), &newest, now_ms());
        check_bump(bump)?;
        state.follows = how.follows;
        let members = match is_alone {
            true => Vec::new(),
            false => initial_records(options),
        };
        let configuration = Configuration::of_voters(identity.initial_members.iter().copied());
        // Raft takes equal indexes for equal data. So members with different data must not belong to one cluster.
        let content = format!("{:?}", (state.machine.digest(), state.machine.applied(), bump));
        identity.token_hash ^= u128::from(first_8(&Sha256::digest(content)));
        let replaced = state.machine.cluster().uuid;
        if replaced != 0 {
            kvorum_datadir::notes::REPLACES
                .write(stage, replaced)
                .map_err(|error| ErrorKind::Target.in_directory(stage, error))?;
        }

        // The new cluster has no role among sites, so the old one must be read first.
        let following = state.machine.reader().view().following();
        let mut report = state.found(options, &configuration, members, bump as Revision)?;
        if let Some(advice) = following.as_deref().and_then(site_advice::after_restore) {
            report.notes.push(format!("warning: {advice}"));
        }
        Ok(Filled { identity, report })
    })
    .inspect(|_| kvorum_datadir::fence::fence(options))
}
