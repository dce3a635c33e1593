//! `--timeout` of `lock` and `elect`. It limits the wait for the lock or leadership, and also each later request.

use std::time::Duration;

use kvorum_cli::failure::Failure;
use kvorum_cli::units::format_duration;
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::proto::etcd::range_request::{SortOrder, SortTarget};
use kvorum_client::{Client, Error, prefix_range};
use tokio::time::{Instant, timeout};

/// Exit code when `--timeout` expires while another process holds the lock or leadership. It is 6 because `Code`
/// already uses 1 to 5.
const NOT_ACQUIRED: u8 = 6;
/// Time limit for looking up the holder of a lock after `--timeout` has expired. The error message names the holder.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// What a command waits for.
pub(crate) enum Goal {
    Lock,
    Election,
}

/// The time limit for acquiring a lock or winning an election.
pub(crate) struct AcquireTimeout {
    started: Instant,
    at_most: Option<Duration>,
}

impl AcquireTimeout {
    pub(crate) fn start(at_most: Option<Duration>) -> Self {
        AcquireTimeout {
            started: Instant::now(),
            at_most,
        }
    }

    /// Sleeps until the time limit, then returns the timeout error for the lock or election `name`.
    /// `lease` is this process's lease ID.
    pub(crate) async fn end(&self, client: &Client, goal: Goal, name: &[u8], lease: i64) -> Failure {
        let Some(at_most) = self.at_most else {
            return std::future::pending().await;
        };
        tokio::time::sleep_until(self.started + at_most).await;
        let at_most = format_duration(at_most);
        let shown = String::from_utf8_lossy(name);
        let failed = match goal {
            Goal::Lock => format!("lock `{shown}` not acquired within {at_most}"),
            Goal::Election => format!("election `{shown}` not won within {at_most}"),
        };
        let own = format!("{shown}/{lease:x}");
        let holder = match timeout(LOOKUP_TIMEOUT, holder(client, name)).await {
            Ok(Ok(Some(key))) if key != own => format!("key `{}` holds it", String::from_utf8_lossy(&key)),
            Ok(Ok(None) | Err(Error::Rejected { .. })) => "others held it".to_owned(),
            // Either the lookup failed, or this process holds the lock but has not received the response yet. Neither
            // shows that another process holds the lock, so report an unavailable cluster.
            Ok(Ok(Some(_)) | Err(_)) | Err(_) => {
                let why = client.trouble().map(|trouble| trouble.message);
                let why = why.unwrap_or("the servers did not answer in time".to_owned());
                let message = format!("{failed}: {why}");
                return Failure::from(Error::Unavailable { message });
            }
        };
        kvorum_cli::failure::print_error(&format!(
            "{failed}: {holder}; try again later, or with a longer --timeout"
        ));
        Failure::of_command(NOT_ACQUIRED)
    }
}

/// Finds the current holder: the key under `name/` with the lowest create revision.
async fn holder(client: &Client, name: &[u8]) -> Result<Option<bytes::Bytes>, Error> {
    let (key, range_end) = prefix_range(&[name, b"/"].concat());
    let request = RangeRequest {
        key,
        range_end,
        limit: 1,
        keys_only: true,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    };
    let found = client.range(request).await?;
    Ok(found.kvs.into_iter().next().map(|record| record.key))
}
