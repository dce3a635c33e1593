//! One replica, assembled from the consensus core, the log, and the state machine, and still sans-IO.
//!
//! [`Replica`] is one deterministic event loop: an [`Input`] and the time go in, [`Effect`]s come out. It calls
//! neither disk nor store. [`LogDriver`] and [`ApplyDriver`] execute its effects on them: on threads in the
//! server, inline with scheduled completions in the simulator, the same code in both. Only recovery
//! ([`recovery`]) reads directly.
//!
//! Modules: `writes` (proposals, outcomes), `forwards` (writes on their way to the leader), `term_messages` (what is
//! valid in one term), `pacing` (backpressure), `callers` (canceled writes), `reads` (the read gate), `leases`
//! (renewals and questions) with `lessor` (when leases end), `readiness` (what may be answered after a start),
//! `membership` (changes, records, promotion), `upgrade` (when the feature level rises), `reserved_ids` (facts that every version stores),
//! `installs` (received snapshots), `housekeeping` (sessions, compaction, digests), `clock` (cluster time), `wire` (peer messages),
//! `slowness` (a member that is slower than the majority), `retention` (the log for snapshot transfers), `damage` (a
//! damaged store), `deletions` (whether a deletion fits on the disks), `idle` (when no wake-up is needed),
//! `preference` (who should lead), `health`, [`space`] (the reserve and the quota), [`discovery`] (a cluster that looks after itself),
//! [`peers`] (what members decide about each other, beside the replica), [`migration`] (whose etcd data they take over),
//! [`start`] (where a starting member gets its data),
//! [`history`] (whether two members have committed the same entries, and which one stops if not).

mod apply_driver;
mod callers;
mod clock;
mod commit_times;
mod damage;
mod deletions;
pub mod discovery;
mod forwards;
mod health;
pub mod history;
mod housekeeping;
mod idle;
mod installs;
mod interface;
mod leases;
mod lessor;
mod log_driver;
mod membership;
pub mod migration;
mod pacing;
pub mod peers;
mod preference;
mod readiness;
mod reads;
pub mod recovery;
mod replica;
mod reserved_ids;
mod retention;
mod slowness;
pub mod space;
pub mod start;
mod status;
mod term_messages;
mod upgrade;
mod wire;
mod writes;

pub use apply_driver::{Applications, ApplyDriver, ApplyError};
pub use commit_times::CommitTimes;
pub use damage::Rebuild;
pub use deletions::{DiskRoom, Measured, Unmeasured};
pub use health::Health;
pub use interface::{
    AdminError, AdminReply, AdminRequest, ApplyReport, Effect, Housekeeping, Input, LeaseCall, Options,
    Proposal, ReadFailure, ReadRequest, Staged, WriteFailure,
};
pub use log_driver::{LogDriver, LogReader, QueuedWork, newest_purge};
pub use readiness::Readiness;
pub use replica::Replica;
pub use retention::Setback;
pub use status::{PeerStatus, ReplicaStatus};
pub use upgrade::Upgrade;
pub use wire::{ForwardId, Lane, LeaseAnswer, LeaseAsk, PeerBody, PeerMessage, Refusal, TermBody, WireError};
