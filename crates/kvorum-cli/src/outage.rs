//! Tells the user on standard error why a command is retrying, once for each outage, and when the cluster answers again.

use std::time::Duration;

use kvorum_client::Client;
use kvorum_model::units::format_duration;
use tokio::time::{Instant, sleep};

use crate::advice;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An outage is over when nothing has failed for this long. That exceeds the client's pause between two attempts, so a call that
/// succeeds beside a failing one does not end it.
const QUIET_TIME: Duration = Duration::from_millis(700);

/// Reports each outage of `client` that lasts for `delay`. Runs until the command ends.
pub async fn report(client: Client, delay: Duration) {
    let mut reported = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let limit = client.retry_limit();
        let Some(trouble) = client.trouble() else { continue };
        if trouble.since.elapsed() < delay || reported == Some(trouble.since) {
            continue;
        }
        reported = Some(trouble.since);
        let limit = limit.map_or(String::new(), |limit| {
            format!(" for up to {}", format_duration(limit))
        });
        eprintln!(
            "no answer yet: {}; retrying{limit}",
            advice::text(&trouble.message)
        );

        let mut failed = Instant::now();
        while failed.elapsed() < QUIET_TIME {
            sleep(POLL_INTERVAL).await;
            if client.trouble().is_some() {
                failed = Instant::now();
            }
        }
        eprintln!("reconnected: the cluster answers again");
    }
}
