//! From the files of a data directory to a replica.

use kvorum_api::clock;
use kvorum_mvcc::{LsmStore, OpenError, StateMachine, StoreError, lsm};
use kvorum_replica::recovery::{Assembly, RecoveryError, assemble, assemble_damaged};
use kvorum_wal::VoteCopy;

use super::log_disk::LogDisk;
use super::{Directory, store_error};
use crate::StartError;

/// Approximate size of the entries that are applied as one batch, in bytes.
const APPLY_BYTES: usize = 4 << 20;

/// Opens the log and the store, and assembles the replica. If the store is too damaged to open, the replica starts without
/// it, and the reason is returned, too.
pub fn recover(
    directory: &mut Directory,
    replica_options: kvorum_replica::Options,
    store_options: &lsm::Options,
    machine_options: kvorum_mvcc::Options,
) -> Result<(Assembly<LogDisk, LsmStore>, Option<String>), StartError> {
    let (wal, recovered) = directory.open_or_repair_log(store_options, &machine_options)?;
    if wal.may_be_cut() {
        tracing::warn!(
            "the log's last file is shorter than it was; that is harmless after a start that failed on a full disk, but if this directory is a copy, it may lack acknowledged writes: stop the member, and copy it again"
        );
    }
    if recovered.report.torn_tail.is_some() {
        tracing::info!("truncated an incomplete, unacknowledged write at the end of the log");
    }
    if matches!(recovered.report.vote_copy, VoteCopy::Missing | VoteCopy::Bad) {
        tracing::warn!("restored the missing or damaged copy of the vote from the log");
    }
    let opened = directory.open_store(&recovered, store_options)?;
    let why = match opened.map(|store| StateMachine::resume(store, machine_options.clone())) {
        Err(why) | Ok(Err(OpenError::Store(StoreError::Corrupt(why)))) => why,
        Ok(Err(error)) => return Err(StartError::other(error)),
        Ok(Ok(machine)) => {
            directory.refuse_foreign_store(machine.cluster().uuid)?;
            let install = machine.store().install_record().map_err(StartError::other)?;
            let installed = install.map(|record| (record.index, record.term));
            let advice = directory.advice_without_log(&machine);
            let is_ahead_of_log = machine.applied().1 > recovered.last_index;
            let assembly = assemble(replica_options, wal, recovered, machine, installed, clock::now());
            let assembly = assembly.map_err(|error| match error {
                RecoveryError::Start(why) if is_ahead_of_log => {
                    directory.is_log_damaged = true;
                    StartError::Other(format!("{why}; {advice}"))
                }
                error => StartError::other(error),
            })?;
            if let Some(record) = install {
                let store = assembly.apply.machine().store();
                settle_install(store, record).map_err(StartError::other)?;
            }
            return Ok((assembly, None));
        }
    };
    let dir = directory.store_dir();
    let placeholder = LsmStore::placeholder(&dir).map_err(|error| store_error(&dir, error))?;
    let placeholder = StateMachine::open(placeholder, machine_options).map_err(StartError::other)?;
    let assembly = assemble_damaged(replica_options, wal, recovered, placeholder, clock::now());
    let assembly = assembly.map_err(StartError::other)?;
    if assembly.replica.raft().latest_configuration().members().len() == 1 {
        return Err(directory.damaged_alone(&why));
    }
    Ok((assembly, Some(why)))
}

/// Clears the record of an install to which the log has been reset. On a full disk the record stays until a later start. That is
/// harmless, because recovery ignores the record of an entry that the log has.
pub fn settle_install(store: &LsmStore, record: lsm::InstallRecord) -> Result<(), StoreError> {
    match store.clear_install_record(record) {
        Err(StoreError::NoSpace) => Ok(()),
        other => other,
    }
}

/// Applies the entries of a replica's log up to `last`.
pub fn apply_log(assembly: &mut Assembly<LogDisk, LsmStore>, last: u64) -> Result<(), String> {
    let reader = assembly.log.reader();
    while assembly.apply.applied().index < last {
        let entries = reader.fetch(assembly.apply.applied().index + 1, last, APPLY_BYTES);
        let entries = entries.map_err(|error| error.to_string())?;
        assembly.apply.apply(entries).map_err(|error| error.to_string())?;
    }
    Ok(())
}
