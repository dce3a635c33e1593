//! Reads and drops the body of a refused request, while the refusal is already on its way.
//!
//! Many clients read no response before they have sent their whole request. If the member stopped reading, they would see a broken
//! connection instead of the refusal.

use std::time::Duration;

use http::header::EXPECT;
use http::request::Parts;
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Http1Connection;

/// Beyond any of these three limits, the connection or the stream is closed.
const BYTES_MAX: usize = 32 << 20;
const SILENCE_MAX: Duration = Duration::from_secs(1);
const DURATION_MAX: Duration = Duration::from_secs(30);

/// Bounds the tasks, which no longer count as requests in progress.
static TASKS: Semaphore = Semaphore::const_new(1024);

/// Drops the rest of a request's body as it arrives.
pub fn discard(head: &Parts, body: Incoming) {
    // A client that waits for `100 Continue` does look for a response, and a read would invite its body.
    if body.is_end_stream() || head.headers.contains_key(EXPECT) {
        return;
    }
    let Ok(task) = TASKS.try_acquire() else { return };
    // An idle connection would take the body for a header that arrives too slowly.
    let connection = head.extensions.get::<Http1Connection>();
    let busy = connection.map(|connection| connection.0.begin());
    tokio::spawn(timeout(DURATION_MAX, async move {
        let _held = (task, busy);
        let mut body = Limited::new(body, BYTES_MAX);
        while let Ok(Some(Ok(_))) = timeout(SILENCE_MAX, body.frame()).await {}
    }));
}
