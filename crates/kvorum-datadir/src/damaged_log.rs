//! A start that finds the log damaged: the repair if the store makes it possible, and the advice if not.

use std::fmt::Display;
use std::path::Path;

use kvorum_model::shell::word;
use kvorum_mvcc::{LsmStore, StateMachine, lsm};
use kvorum_raft::Configuration;
use kvorum_replica::recovery::stored_base;
use kvorum_wal::{Recovered, SalvageError, Wal, salvage};

use super::log_disk::LogDisk;
use super::{Directory, log_error};
use crate::StartError;

impl Directory {
    /// Like [`Directory::open_log`], but drops a damaged part of the log if the member provably does not need it.
    pub(super) fn open_or_repair_log(
        &mut self,
        store_options: &lsm::Options,
        machine_options: &kvorum_mvcc::Options,
    ) -> Result<(Wal<LogDisk>, Recovered), StartError> {
        self.create_log_if_new()?;
        let damage = match self.open_existing_log() {
            Err(error) if error.is_damage() => error,
            opened => return opened.map_err(log_error),
        };

        self.is_log_damaged = true;

        // The store replaces a part of the log for good, so it must be this cluster's.
        let machine = LsmStore::open(&self.store_dir(), store_options.clone())
            .map_err(|error| error.to_string())
            .and_then(|store| StateMachine::resume(store, machine_options.clone()).map_err(|error| error.to_string()))
            .map_err(|why| {
                self.unusable(format!(
                    "{damage}; a repair needs the store, which cannot be opened: {why}; restore a backup, or {}",
                    self.replacement
                ))
            })?;
        self.refuse_foreign_store(machine.cluster().uuid)
            .inspect_err(|_| self.is_log_damaged = false)?;
        let stored = stored_base(&machine).map_err(StartError::other)?;

        let mark = self.identity.log_mark();
        let refusal =
            |why: &dyn Display| self.unusable(format!("{why}; {}", self.advice_without_log(&machine)));
        match salvage(
            &self.log_disk,
            &self.log_dir(),
            &self.places.log_options(),
            &mark,
            &stored,
        ) {
            Ok(()) => {}
            Err(SalvageError::Needed(why)) => return Err(refusal(&format!("{damage}; {why}"))),
            Err(SalvageError::Log(error)) if error.is_damage() => return Err(refusal(&error)),
            Err(SalvageError::Log(error)) => {
                // The repair may succeed at the next start.
                self.is_log_damaged = false;
                return Err(log_error(error));
            }
        }
        self.is_log_damaged = false;
        tracing::warn!(
            index = stored.index,
            "dropped a damaged part of the log, whose entries are all in the store; check this member's disk ({damage})"
        );
        self.open_existing_log().map_err(log_error)
    }

    /// What to do with a member that has this store, and no usable log.
    pub(super) fn advice_without_log(&self, machine: &StateMachine<LsmStore>) -> String {
        let restore = if machine.applied().1 == 0 {
            "restore a backup".to_owned()
        } else {
            format!(
                "restore a backup, or recover the data up to revision {} with {}",
                machine.revision(),
                restore_store_only(&self.places.data)
            )
        };
        // The store may not have the latest changes of membership, so the advice names its condition in any case.
        let members = Configuration::decode(&machine.configuration()).map_or_else(
            |_| self.identity.initial_members.clone(),
            |configuration| configuration.members().into_iter().collect(),
        );
        if members == [self.identity.member] {
            format!("do not delete anything; unless other members have the data, {restore}")
        } else {
            format!("{}; if no other member has the data, {restore}", self.replacement)
        }
    }
}

/// The command that recovers the store of a data directory, in backquotes.
pub(super) fn restore_store_only(data_dir: &Path) -> String {
    format!(
        "`kvorum restore {} --store-only --data-dir NEW_DIR`",
        word(&data_dir.to_string_lossy())
    )
}
