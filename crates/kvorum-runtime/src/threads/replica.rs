//! Feeds inputs into the replica's event loop and executes its effects.
//!
//! The loop shares its thread with [some or all](crate::peers::placement) of the peer connections, whose messages then need no
//! context switch. The log and the store have their own threads, so a slow disk does not delay heartbeats.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Instant;

use kvorum_api::activity::now_ms;
use kvorum_api::clock;
use kvorum_api::replica::mailbox::{Batch, Mailbox};
use kvorum_api::replica::pending::Pending;
use kvorum_mvcc::ClusterState;
use kvorum_raft::Message;
use kvorum_replica::{
    Effect, Health, Input, LeaseCall, Proposal, ReadRequest, Replica, ReplicaStatus, Unmeasured,
};

use crate::ending::End;
use crate::inbox::Notice;
use crate::peers::PeerNet;
use crate::threads::apply::ApplyWork;
use crate::threads::log::{FetchWork, LogWork};
use crate::threads::timer::Timer;

/// Called when the replicated member list or the cluster settings change.
pub(crate) type OnCluster = Box<dyn Fn(&Arc<ClusterState>) + Send>;

/// The receivers of the replica's effects.
pub(crate) struct Outlets {
    pub(crate) pending: Arc<Pending>,
    pub(crate) log: Sender<LogWork>,
    pub(crate) fetch: Sender<FetchWork>,
    pub(crate) apply: Sender<ApplyWork>,
    pub(crate) peers: PeerNet,
    pub(crate) send_snapshot: Box<dyn Fn(Message) + Send>,
    pub(crate) measure: Box<dyn Fn(Unmeasured) + Send>,
    pub(crate) cluster_changed: OnCluster,
    pub(crate) publish: Box<dyn FnMut(ReplicaStatus, Health) + Send>,
    /// While this is set, housekeeping would compact revisions that the member is about to keep.
    pub(crate) is_raising_history: Arc<AtomicBool>,
}

/// Runs the event loop until `stop` is set or the replica stops itself. `stop` is checked after each wake-up.
pub(crate) async fn run(
    mut replica: Replica,
    mut timer: Timer,
    mailbox: &Mailbox<Notice>,
    mut outlets: Outlets,
    stop: &AtomicBool,
) -> End {
    let (mut batch, mut effects) = (Batch::default(), Vec::new());
    let mut published = None;
    loop {
        // The peer connections on this thread must send and receive, even if the mailbox is never empty.
        if !mailbox.is_empty() {
            tokio::task::yield_now().await;
        }
        mailbox.set_eager(replica.awaits_applier());
        // Each heartbeat postpones the deadline of an idle follower, whose timer therefore never fires.
        if replica.is_idle() {
            timer.fire_at(replica.next_deadline());
        } else {
            timer.fire_by(replica.next_deadline());
        }
        tokio::select! {
            biased;
            () = poll_fn(|context| mailbox.poll_take(&mut batch, context)) => {}
            () = timer.fired() => {}
        }
        if stop.load(Ordering::Acquire) {
            replica.close(clock::now(), &mut effects);
            for effect in effects.drain(..) {
                // Ignores any reason to stop that `carry_out` returns, because the member is already stopping.
                let _ = carry_out(effect, &outlets);
            }
            return End::Stopped;
        }
        cancel_writes(&mut replica, &outlets.pending);
        note_wall_clock(&mut replica);
        feed(&mut replica, &mut batch, &outlets, &mut effects);
        Effect::arrange(&mut effects);
        for effect in effects.drain(..) {
            if let Some(end) = carry_out(effect, &outlets) {
                (outlets.publish)(replica.status(), replica.health());
                return end;
            }
        }
        if let Some(deletions) = replica.take_unmeasured() {
            (outlets.measure)(deletions);
        }
        // The status is published after each sweep, and at once after a change that requests depend on.
        let noted = Some((
            replica.swept_at(),
            replica.leader(),
            replica.is_leader(),
            replica.raft().term(),
            is_voter(&replica),
            replica.readiness(),
            replica.is_stranded(),
        ));
        if noted != published {
            published = noted;
            (outlets.publish)(replica.status(), replica.health());
        }
    }
}

/// A reading during which the thread was interrupted would look like a jump of the clock, and is dropped.
fn note_wall_clock(replica: &mut Replica) {
    let (before, wall_ms, after) = (clock::now(), now_ms(), clock::now());
    if after - before < 1000 {
        replica.note_wall_clock(after, wall_ms);
    }
}

/// Whether this member is a voter. [`run`] publishes a change at once, because most client requests are rejected as
/// long as the published status shows a learner.
fn is_voter(replica: &Replica) -> bool {
    replica.raft().latest_configuration().is_voter(replica.id())
}

/// Reports the callers that are gone. This precedes each batch, because any input can release a waiting write.
fn cancel_writes(replica: &mut Replica, pending: &Pending) {
    let canceled = pending.cancellations().take();
    if canceled.is_empty() {
        return;
    }
    // In this order, a pause between the two readings cannot make a cancellation expire before its write.
    let instant = Instant::now();
    let now = clock::now();
    for write in canceled {
        replica.cancel_write(write.seq, clock::deadline(now, write.deadline, instant));
    }
}

/// Passes a batch to the event loop. Inputs from peers and other threads go first: they may complete pending requests,
/// which makes room for the new requests in the batch.
fn feed(replica: &mut Replica, batch: &mut Batch<Notice>, outlets: &Outlets, effects: &mut Vec<Effect>) {
    let (now, instant) = (clock::now(), Instant::now());
    for notice in batch.others.drain(..) {
        match notice {
            Notice::Input(input) => {
                if matches!(input, Input::Space { exhausted: true }) {
                    // An error means that the member is stopping.
                    let _ = outlets.log.send(LogWork::TendSegments);
                }
                replica.step(now, input, effects);
            }
            Notice::Space {
                free_bytes,
                store_bytes,
            } => replica.note_space(free_bytes, store_bytes),
            Notice::Room(room) => replica.note_room(room),
            Notice::SnapshotProgress(peer) => replica.note_snapshot_progress(peer),
            Notice::FullPeers(peers) => replica.note_full_peers(peers),
            Notice::Writable(is_writable) => replica.note_writable(is_writable),
            Notice::KeepLog(index) => replica.keep_log(index),
        }
    }
    if !batch.reads.is_empty() {
        let reads = batch.reads.drain(..);
        let reads = reads.map(|read| ReadRequest {
            id: read.id,
            deadline: clock::deadline(now, read.deadline, instant),
        });
        replica.step(now, Input::Read(reads.collect()), effects);
    }
    if !batch.leases.is_empty() {
        let leases = batch.leases.drain(..).map(|lease| LeaseCall {
            id: lease.id,
            lease: lease.lease,
            ask: lease.ask,
            deadline: clock::deadline(now, lease.deadline, instant),
        });
        replica.step(now, Input::Leases(leases.collect()), effects);
    }
    if !batch.writes.is_empty() {
        let writes = batch.writes.drain(..).map(|write| Proposal {
            seq: write.seq,
            command: write.command,
            deadline: clock::deadline(now, write.deadline, instant),
        });
        replica.step(now, Input::Propose(writes.collect()), effects);
    }
    for admin in batch.admin.drain(..) {
        let deadline = clock::deadline(now, admin.deadline, instant);
        replica.step(
            now,
            Input::Admin {
                id: admin.id,
                request: admin.request,
                deadline,
            },
            effects,
        );
    }
    if now >= replica.next_deadline() {
        replica.step(now, Input::Tick, effects);
    }
}

/// Executes one effect. Returns `Some` if the member must stop.
///
/// A send to another thread fails only if that thread has exited. The failure is ignored, because the thread has
/// already reported why it exited, and the member is stopping.
fn carry_out(effect: Effect, outlets: &Outlets) -> Option<End> {
    match effect {
        Effect::Persist(persist) => drop(outlets.log.send(LogWork::Persist(persist))),
        Effect::Purge(base) => drop(outlets.log.send(LogWork::Purge(base))),
        Effect::Fetch {
            id,
            from,
            to,
            bytes_max,
        } => {
            drop(outlets.fetch.send(FetchWork {
                id,
                from,
                to,
                bytes_max,
            }));
        }
        Effect::Send(message) => outlets.peers.send(message),
        Effect::Apply(entries) => drop(outlets.apply.send(ApplyWork::Apply(entries))),
        Effect::BuildSnapshot { peer, at_least } => {
            drop(outlets.apply.send(ApplyWork::BuildSnapshot { peer, at_least }));
        }
        Effect::SendSnapshot(message) => (outlets.send_snapshot)(message),
        Effect::Install { staged, meta } => drop(outlets.apply.send(ApplyWork::Install { staged, meta })),
        Effect::InstallSettled(last) => drop(outlets.apply.send(ApplyWork::InstallSettled(last))),
        Effect::DropStaged(staged) => drop(outlets.apply.send(ApplyWork::DropStaged(staged))),
        Effect::Housekeep { .. } if outlets.is_raising_history.load(Ordering::Acquire) => {}
        Effect::Housekeep { time_ms } => drop(outlets.apply.send(ApplyWork::Housekeep { time_ms })),
        Effect::WritesFailed { seqs, why } => outlets.pending.fail_writes(&seqs, why.into()),
        Effect::ReadsReady(ids) => outlets.pending.reads_ready(&ids),
        Effect::ReadsFailed { ids, why } => outlets.pending.fail_reads(&ids, why.into()),
        Effect::LeasesDone(done) => outlets.pending.leases_done(done),
        Effect::AdminDone { id, result } => outlets.pending.admin_done(id, result),
        Effect::ClusterChanged(cluster) => (outlets.cluster_changed)(&cluster),
        Effect::PeerLostData(peer) => {
            tracing::warn!(
                peer = outlets.peers.shared.label(peer),
                "the peer has lost entries that it had acknowledged (was it restored from a backup?); sending it \
                 the missing entries"
            );
        }
        Effect::PeerConflicts { peer, why } => outlets.peers.mark_diverged(peer, &why),
        Effect::Removed => return Some(End::Removed),
        Effect::Fatal(why) => return Some(End::Fatal(why)),
    }
    None
}
