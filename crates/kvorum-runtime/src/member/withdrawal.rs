//! A member whose files were deleted or replaced leaves the work to its peers, but does not exit.
//!
//! A restart would forget its votes and entries, so it sends no further Raft message, and its peers treat it as down. Its memory and its
//! open files may be the only copy of the data, so it still serves snapshots, beside its status.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;

use kvorum_api::condition::Condition;
use kvorum_api::replica::handle::{ReplicaHandle, ReplicaPort};
use kvorum_api::replica::mailbox::{Batch, Mailbox};
use kvorum_api::replica::watching::WatchHandle;
use kvorum_datadir::claim::Claim;
use kvorum_mvcc::lsm::LostFile;
use kvorum_raft::Role;
use kvorum_replica::{Readiness, ReplicaStatus};

use crate::inbox::Notice;
use crate::peers::rebuild::Rebuilder;
use crate::threads::apply::ApplyWork;

pub(super) struct Withdrawal {
    pub(super) handle: ReplicaHandle,
    pub(super) port: ReplicaPort,
    pub(super) mailbox: Arc<Mailbox<Notice>>,
    pub(super) watch: WatchHandle,
    pub(super) applier: Sender<ApplyWork>,
    pub(super) rebuilder: Rebuilder,
    /// What is left of the directory stays locked.
    pub(super) _claim: Claim,
}

impl Withdrawal {
    /// Takes the place of the replica's event loop, until `stop` is set.
    pub(super) async fn run(&self, lost: &LostFile, stop: &AtomicBool) {
        let report = format!(
            "{lost} while this member ran, so it serves only its status and snapshots; it may hold the only copy of the \
             data: run `kvorum snapshot save FILE --allow-stale` against it before you stop it"
        );
        tracing::error!("{report}");
        self.port.noted().set(Condition::FilesLost, [report]);

        // Clients must go to other members, also those that wait or watch.
        self.port.publish_replica(ReplicaStatus {
            leader: 0,
            role: Role::Follower,
            peers: Vec::new(),
            transferring_to: 0,
            connected: false,
            readiness: Readiness::CatchingUp,
            is_stranded: true,
            ..ReplicaStatus::clone(&self.handle.status())
        });
        self.port.pending().close();
        self.watch.end_streams();

        // The store must not write among files that may be a copy's. It closes with the applier, and its last state stays readable.
        // An error means that the applier has ended already.
        let _ = self.applier.send(ApplyWork::Stop);

        // The messages of peers would pile up.
        let mut batch = Batch::default();
        while !stop.load(Ordering::Acquire) {
            // Until it stops, the applier may still take a missing file for damage.
            self.rebuilder.cancel();
            poll_fn(|context| self.mailbox.poll_take(&mut batch, context)).await;
            batch.clear();
        }
    }
}
