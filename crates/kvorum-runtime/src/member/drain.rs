//! During a graceful shutdown, answers all pending requests shortly before the drain timeout. Clients then get a
//! response instead of a closed connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::replica::pending::Pending;
use kvorum_datadir::InputSender;
use kvorum_replica::Input;

/// Upper limit of [`margin`].
const MARGIN_MAX: Duration = Duration::from_millis(500);
/// How long the replica gets to answer its pending requests after `Input::Stopping`. Any request left then fails.
const LAST_WORDS: Duration = Duration::from_millis(50);

/// Pending requests are failed this long before the drain timeout, which leaves time to send the error responses.
pub fn margin(drain_timeout: Duration) -> Duration {
    MARGIN_MAX.min(drain_timeout / 4)
}

/// Waits until `at`, then fails all requests that are still pending. A write that is waiting for a leader gets the
/// outcome `not-applied`. Any other write gets `unknown`.
pub async fn give(at: Instant, inbox: InputSender, pending: Arc<Pending>) {
    tokio::time::sleep_until(at.into()).await;
    inbox(Input::Stopping);
    tokio::time::sleep(LAST_WORDS).await;
    pending.close();
}
