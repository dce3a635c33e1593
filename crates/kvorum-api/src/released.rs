//! Released names that the program no longer uses. Each keeps working at its old path.

use std::time::Instant;

use kvorum_model::{Caller, Command, CommandLimits, KeyRange, RangeRequest, Revision, Secret, SessionRef};
use kvorum_mvcc::Applied;
use tonic::Status;

use crate::budget::Held;
use crate::context::Context;
use crate::handle::{ReplicaHandle, ReplicaPort, StoreMetrics, WriteError};
use crate::local::{AtRevision, StateSummary};
use crate::metrics::PeerMetrics;
use crate::passwords::Passwords;
use crate::reads::{self, Answered, Reads};
use crate::shared::Core;

/// The former name of `HttpCall`.
#[deprecated = "use `HttpCall`"]
pub use crate::routes::HttpCall as Asked;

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

impl Passwords {
    /// The former name of [`Self::verify`].
    #[deprecated = "use `verify`"]
    pub async fn fits(&self, password: String, hash: Option<Secret>) -> Result<bool, Status> {
        self.verify(password, hash).await
    }
}

impl Core {
    /// Like [`Core::range`].
    #[deprecated = "use `read`"]
    pub async fn list(
        &self,
        context: &Context,
        request: RangeRequest,
        _measure: kvorum_mvcc::Measure,
    ) -> Result<Answered<reads::Listed>, Status> {
        let Answered { seen, held } = self.range(context, request).await?;
        Ok(Answered {
            seen: seen.map(reads::Listed::Read),
            held,
        })
    }

    /// Counts the keys of a range at a revision.
    #[deprecated = "use `read`"]
    pub async fn count(&self, context: &Context, range: KeyRange, at: Revision) -> Result<i64, Status> {
        let request = RangeRequest {
            range,
            revision: at,
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.range(context, request).await?.seen.answer.count)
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
    /// The former name of [`Self::publish_store_metrics`].
    #[deprecated = "use `publish_store_metrics`"]
    pub fn publish_figures(&self, store_metrics: StoreMetrics) {
        self.publish_store_metrics(store_metrics)
    }
}

impl ReplicaHandle {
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
