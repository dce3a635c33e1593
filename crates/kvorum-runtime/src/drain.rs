//! During a graceful shutdown, answers all pending requests shortly before the drain timeout. Clients then get a
//! response instead of a closed connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::pending::Pending;
use kvorum_node::Input;

use crate::inbox::InputSender;

/// Upper limit of [`margin`].
const MARGIN_MAX: Duration = Duration::from_millis(500);
/// Time for the replica to answer the requests that it still holds. After that, all remaining requests fail.
const LAST_WORDS: Duration = Duration::from_millis(50);

/// How long before the drain timeout the pending requests are completed. The margin leaves time to send the responses.
pub(crate) fn margin(drain_timeout: Duration) -> Duration {
    MARGIN_MAX.min(drain_timeout / 4)
}

/// Fails all requests that are still pending at the time `at`. A write that is waiting for a leader gets the outcome
/// `not-applied`. Any other write gets `unknown`.
pub(crate) async fn give(at: Instant, inbox: InputSender, pending: Arc<Pending>) {
    tokio::time::sleep_until(at.into()).await;
    inbox(Input::Stopping);
    tokio::time::sleep(LAST_WORDS).await;
    pending.close();
}
