//! Released names that the program no longer uses. Each keeps working at its old path.

#![allow(deprecated)]

mod core;
mod core_methods;
pub mod joining;
mod late;
pub(crate) mod method;
pub mod operations;
pub(crate) mod paths;
pub(crate) mod slots;

pub use self::core::Lent;

use std::time::Instant;

use kvorum_model::{Caller, Command, CommandLimits, Secret, SessionRef};
use kvorum_mvcc::Applied;
use tonic::Status;

use crate::activity::{Activity, StoreSize};
use crate::auth::passwords::Passwords;
use crate::condition::Condition;
use crate::core::access::reads::Reads;
use crate::memory::budget::Held;
use crate::metrics::PeerMetrics;
use crate::replica::handle::{ReplicaHandle, ReplicaPort, StoreMetrics, StoreUpkeep, WriteError};
use crate::replica::local::{AtRevision, StateSummary};
use crate::space::Fill;

/// The former name of `HttpCall`.
#[deprecated = "use `HttpCall`"]
pub use crate::grpc::routes::HttpCall as Asked;

/// The former name of [`PeerMetrics`].
#[deprecated = "use `PeerMetrics`"]
pub type PeerFigures = PeerMetrics;

/// The former name of [`AtRevision`].
#[deprecated = "use `AtRevision`"]
pub type Seen<T> = AtRevision<T>;

/// The former name of [`StateSummary`].
#[deprecated = "use `StateSummary`"]
pub type Facts = StateSummary;

/// The former name of [`StoreMetrics`].
#[deprecated = "use `StoreMetrics`"]
pub type StoreFigures = StoreMetrics;

impl Activity {
    /// Like [`Self::end_sample`], but reads the size of the store from `handle`.
    #[deprecated = "use `end_sample`"]
    pub fn take_sample(&self, handle: &ReplicaHandle) {
        self.end_sample(StoreSize {
            disk_bytes: handle.store_metrics().disk_bytes,
            keys: handle.state().facts().keys,
        });
    }
}

impl Passwords {
    /// The former name of [`Self::verify`].
    #[deprecated = "use `verify`"]
    pub async fn fits(&self, password: String, hash: Option<Secret>) -> Result<bool, Status> {
        self.verify(password, hash).await
    }
}

impl Reads {
    /// Reserves memory for reading ahead of a client; `None` if other answers may need it.
    #[deprecated = "`Core::read` reads ahead by itself"]
    pub fn reserve_read_ahead(&self, bytes: usize) -> Option<Held> {
        let budget = self.memory().responses();
        budget.has_spare(bytes).then(|| budget.charge(bytes).into())
    }
}

impl ReplicaPort {
    /// Publishes what delays this member's requests or keeps a peer from catching up, in words for an operator.
    #[deprecated = "use `noted`"]
    pub fn publish_problems(&self, problems: Vec<String>) {
        self.noted().set(Condition::Other, problems);
    }

    /// Publishes the metrics and the background work of a store that has no soft quota.
    #[deprecated = "a member publishes these by itself"]
    pub fn publish_store(&self, store_metrics: StoreMetrics, upkeep: StoreUpkeep) {
        self.publish_measurement(store_metrics, upkeep, Fill::default());
    }

    /// The former name of [`Self::publish_store_metrics`].
    #[deprecated = "use `publish_store_metrics`"]
    pub fn publish_figures(&self, store_metrics: StoreMetrics) {
        self.publish_store_metrics(store_metrics)
    }
}

impl ReplicaHandle {
    /// Fails at a fenced site.
    #[deprecated = "use `require_changes`"]
    pub fn refuse_as_fenced(&self) -> Result<(), Status> {
        self.require_changes(false)
    }

    /// Waits until this site is fenced, and returns the error for its watchers.
    #[deprecated = "use `end_of_changes`"]
    pub async fn fenced(&self) -> Status {
        self.end_of_changes(false).await
    }

    /// See [`ReplicaPort::publish_problems`].
    #[deprecated = "use `Core::conditions`"]
    pub fn problems(&self) -> Vec<String> {
        let delays = Condition::all().filter(|condition| condition.row().code == Condition::Other.row().code);
        delays.flat_map(|condition| self.noted().get(condition)).collect()
    }

    /// The former name of [`Self::refuse_as_standby`].
    #[deprecated = "use `refuse_as_standby`"]
    pub async fn refuse_as_follower(&self, deadline: Instant) -> Result<(), Status> {
        self.refuse_as_standby(deadline).await
    }

    /// The former name of [`Self::store_metrics`].
    #[deprecated = "use `store_metrics`"]
    pub fn figures(&self) -> StoreMetrics {
        self.store_metrics()
    }

    /// Like [`Self::write`], but validates the command against `limits`.
    ///
    /// # Errors
    /// As [`Self::write`].
    #[deprecated = "use `write`, or `Core::write` for requests of clients"]
    pub async fn write_within(
        &self,
        limits: &CommandLimits,
        command: Command,
        caller: Option<Caller>,
        session: Option<SessionRef>,
        deadline: Instant,
    ) -> Result<Applied, WriteError> {
        self.propose_and_read(limits, command, caller, session, deadline)
            .await
    }
}
