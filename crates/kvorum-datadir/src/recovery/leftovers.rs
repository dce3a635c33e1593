//! Removes the stage of a command that was interrupted before its proposal. It may fill most of a member's disk.

use std::io;

use kvorum_options::MemberOptions;
use kvorum_wal::disk::{Disk, LockError, RealDisk};

use super::journal::{self, Journal, LOCK, PROPOSAL};
use super::switch::stages;

/// Removes the stages that nobody needs. Returns whether a command still works on one, so that the caller must look again.
pub fn sweep(options: &MemberOptions) -> io::Result<bool> {
    if stages(options)?.is_empty() {
        return Ok(false);
    }
    match RealDisk.lock(&journal::path(&options.data_dir, LOCK)) {
        Ok(_lock) => remove_unproposed(options).map(|()| false),
        Err(LockError::Held { .. }) => Ok(true),
        Err(LockError::Io(error)) => Err(error),
    }
}

/// The caller has the lock of the command.
pub fn remove_unproposed(options: &MemberOptions) -> io::Result<()> {
    // A decision enters the journal before the proposal is removed. The opposite order here shows it in at least one of them.
    let is_proposed = journal::path(&options.data_dir, PROPOSAL).try_exists()?;
    let record = Journal::load(&options.data_dir)?.record;
    if is_proposed || !record.agreed.is_empty() || record.is_switching {
        return Ok(());
    }
    for stage in stages(options)? {
        std::fs::remove_dir_all(&stage)?;
        tracing::info!(
            "removed {}, which an interrupted recovery has left",
            stage.display()
        );
    }
    Ok(())
}
