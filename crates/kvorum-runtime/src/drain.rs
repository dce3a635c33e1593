//! Completes the pending requests of a draining member shortly before its drain timeout. Clients then get a result
//! instead of a closed connection.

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

/// Completes all pending requests at the time `at`. Writes that still wait for a leader fail with the outcome
/// `not-applied`, all other writes with `unknown`.
pub(crate) async fn give(at: Instant, inbox: InputSender, pending: Arc<Pending>) {
    tokio::time::sleep_until(at.into()).await;
    inbox(Input::Stopping);
    tokio::time::sleep(LAST_WORDS).await;
    pending.close();
}
