//! Runs the applier's [rules for disk space](kvorum_replica::space) with the real disks and the real clock.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::clock;
use kvorum_api::condition::Condition;
use kvorum_api::replica::handle::ReplicaPort;
use kvorum_api::replica::mailbox::Mailbox;
use kvorum_datadir::space::SpaceWatch;
use kvorum_mvcc::{LsmStore, StateMachine, StoreError};
use kvorum_replica::space::{Disks, SpaceKeeper};
use tokio::sync::watch;

use crate::ending::End;
use crate::inbox::Notice;

/// Interval between checks whether a full disk has space again.
const SPACE_RETRY: Duration = Duration::from_millis(250);

pub(crate) struct ApplierSpace {
    pub(crate) keeper: SpaceKeeper,
    pub(crate) disks: Arc<SpaceWatch>,
    pub(crate) port: ReplicaPort,
    pub(crate) mailbox: Arc<Mailbox<Notice>>,
    pub(crate) ended: watch::Receiver<Option<End>>,
}

impl ApplierSpace {
    /// See [`SpaceKeeper::maintain`].
    pub(crate) fn maintain(
        &mut self,
        machine: &mut StateMachine<LsmStore>,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        self.keeper.maintain(machine, &*self.disks, now_ms)?;
        self.report_room(machine.store());
        Ok(())
    }

    /// Whether the log's or the store's disk is full.
    pub(crate) fn is_short(&self) -> bool {
        self.disks.full_parts().any()
    }

    /// Reports a full disk, and pauses before the next attempt. Returns false if the member stops.
    pub(crate) fn wait(&mut self, store: &LsmStore, needed_bytes: u64) -> bool {
        self.keeper
            .note_waiting(store, needed_bytes, &*self.disks, clock::now() / 1000);
        self.report_room(store);
        std::thread::park_timeout(SPACE_RETRY);
        self.ended.borrow().is_none()
    }

    fn report_room(&mut self, store: &LsmStore) {
        if let Some(room) = self.keeper.take_room() {
            self.mailbox.send_lazily(Notice::Room(room));
            let holders = store.holders().into_iter().map(|holder| holder.to_string());
            self.port.noted().set(Condition::HeldFiles, holders);
        }
    }
}
