//! Creates the data directory of a restored member.
//!
//! The data is built in a stage inside the directory, and then [installed](kvorum_datadir::install). The restore holds the
//! directory's lock, so a stage without that lock is the remains of an interrupted one.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use kvorum_api::activity::now_ms;
use kvorum_datadir::claim::Claim;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::install::{FIRST_TERM, remove_stage};
use kvorum_datadir::moves::{create_dir, remove_if_empty};
use kvorum_datadir::places::{Layout, Places};
use kvorum_datadir::table::{MEMBER, RESTORING};
use kvorum_datadir::{ChangeError, StartError, lock, placement, read_identity};
use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_options::MemberOptions;
use kvorum_wal::disk::{RealDisk, sync_parent};

use super::error::Cause;
use super::{Error, ErrorKind};

/// The member whose store is in a stage.
pub(super) struct Filled<T> {
    pub(super) identity: Identity,
    pub(super) report: T,
}

/// Fills `options.data_dir` with the store that `fill` builds in a stage. A failure leaves no data there.
pub(super) fn make<T>(
    options: &MemberOptions,
    fill: impl FnOnce(&Path) -> Result<Filled<T>, Error>,
) -> Result<T, Error> {
    let places = Places {
        store: None,
        ..Places::of(options)
    };
    let dir = &places.data;
    let stage = places.entry(RESTORING);
    // No lock may appear in another program's directory. With a stage, the claim may first have an earlier restore to finish.
    if !stage.exists() {
        refuse_content(&places)?;
    }
    let is_new = !dir.exists();
    if is_new {
        create_data_dir(dir)?;
    }
    let claim = Claim::take(places.clone()).map_err(|error| match error {
        StartError::Directory { dir, why } => ErrorKind::Target.in_directory(&dir, why),
        error => ErrorKind::Target.because(error),
    })?;
    refuse_content(&places)?;
    remove_stage(&stage)
        .and_then(|()| create_dir(&stage))
        .map_err(|error| {
            ErrorKind::Target.in_directory(dir, format!("cannot create {}: {error}", stage.display()))
        })?;

    let result = fill(&stage).and_then(|filled| {
        // A restore takes long, and somebody may have put files there.
        refuse_content(&places)?;
        let layout = Layout::of_new_member(options, FEATURE_LEVEL);
        install(&claim, &stage, filled.identity, layout).map_err(|error| match error {
            ChangeError::Log(error) => error.into(),
            ChangeError::Identity(error) => ErrorKind::Target.caused_by(Cause::Identity(error)),
            error => ErrorKind::Target.in_directory(dir, error),
        })?;
        Ok(filled.report)
    });
    if result.is_err() {
        // The first error matters more, and the next restore or start deals with the remains.
        let _ = undo(&claim, &stage, is_new);
    }
    result
}

fn create_data_dir(dir: &Path) -> Result<(), Error> {
    // Such a restore takes no lock, so it may still run.
    let beside = placement::restoring_beside(dir);
    if beside.exists() {
        let why = format!(
            "an earlier restore did not finish; remove {} and try again",
            beside.display()
        );
        return Err(ErrorKind::Target.in_directory(dir, why));
    }
    let created = DirBuilder::new().mode(0o700).create(dir);
    created
        .and_then(|()| sync_parent(&RealDisk, dir))
        .map_err(|error| ErrorKind::Target.in_directory(dir, format!("cannot create it: {error}")))
}

fn refuse_content(places: &Places) -> Result<(), Error> {
    let has_content = |dir: &Path| dir.exists() && !placement::has_room_for_restore(dir);
    let why = if has_content(&places.data) {
        "it exists and is not empty; choose another --data-dir".to_owned()
    } else if let Some(log_dir) = places.log.as_ref().filter(|dir| has_content(dir)) {
        format!(
            "the directory for its log, {}, exists and is not empty; choose another one",
            log_dir.display()
        )
    } else {
        return Ok(());
    };
    Err(ErrorKind::Target.in_directory(&places.data, why))
}

fn install(claim: &Claim, stage: &Path, mut identity: Identity, layout: Layout) -> Result<(), ChangeError> {
    let term = first_term();
    FIRST_TERM.write(stage, term.into())?;
    identity.started = true;
    identity.store(&RealDisk, stage)?;
    claim.install(stage, layout, term)?;
    remove_stage(stage)?;
    // Scripts move `member` away, and then expect an empty directory.
    Ok(lock::remove(&claim.places()?.data)?)
}

/// A term above all terms of the old cluster.
///
/// With the same members and token, the new cluster has the old one's ID, and clients such as Patroni refuse a lower term under it.
/// The source does not show later elections or earlier restores, and a snapshot of etcd shows no term. But no cluster holds an
/// election in each millisecond, so the Unix time is high enough. Members need not agree on it: Raft goes on with the highest.
fn first_term() -> u64 {
    now_ms().max(1)
}

/// Removes what a failed restore has written, and the data directory if it `is_new`.
fn undo(claim: &Claim, stage: &Path, is_new: bool) -> Result<(), ChangeError> {
    let dir = claim.places()?.data;
    let staged = read_identity(stage)?;
    if staged.is_some() && read_identity(&dir)? == staged {
        claim.discard()?;
    }
    remove_stage(stage)?;
    lock::remove(&dir)?;
    if is_new {
        remove_if_empty(&dir.join(MEMBER))?;
        remove_if_empty(&dir)?;
    }
    Ok(())
}
