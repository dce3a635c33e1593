//! The wait of `lock` and `elect`: what they say about it, and when they give up.
//!
//! They call a lock held only after they have read a key that is ahead of their own.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use kvorum_cli::escape;
use kvorum_cli::failure::{Failure, print_error};
use kvorum_client::proto::etcd::RangeRequest;
use kvorum_client::{Client, Error, prefix_range};
use kvorum_model::units::format_duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::TIMEOUT;

/// Exit code when the command gives up while another process holds the lock or leadership. It is 6 because `Code`
/// already uses 1 to 5.
const NOT_ACQUIRED: u8 = 6;
/// Time limit for looking up the holder of a lock after `--timeout` has expired. The error message names the holder.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// A shorter wait gets no notice.
const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// The pause between two lookups of `--no-wait`, while the request for a free lock is on its way.
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);
/// A queue of this length is searched for a key without a lease. Of a longer one, only the holder is read, because each waiter would scan it.
const QUEUE_KEYS_MAX: i64 = 100;

/// What a command waits for.
pub(crate) enum Goal {
    Lock,
    Election,
}

/// An attempt to acquire a lock or to win an election.
pub(crate) struct Attempt {
    client: Client,
    goal: Goal,
    name: Bytes,
    started: Instant,
    at_most: Option<Duration>,
}

/// A key that is ahead in the queue. As in etcd, each key below the name counts.
enum Obstacle {
    Holder(Bytes),
    /// A key without a lease, which never leaves the queue by itself.
    OrdinaryKey(Bytes),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Holder(key) => write!(f, "key `{}` holds it", escape::key(key)),
            Obstacle::OrdinaryKey(key) => write!(
                f,
                "the ordinary key `{}` blocks it, and never expires; choose a name that has no keys below it",
                escape::key(key)
            ),
        }
    }
}

impl Attempt {
    /// `at_most` is the value of `--timeout`.
    pub(crate) fn start(client: &Client, goal: Goal, name: &Bytes, at_most: Option<Duration>) -> Self {
        Attempt {
            client: client.clone(),
            goal,
            name: name.clone(),
            started: Instant::now(),
            at_most,
        }
    }

    /// Says what the command waits for, and returns its failure at the time limit. `lease` is this process's lease ID.
    pub(crate) async fn wait(&self, lease: i64) -> Failure {
        let waiting = async {
            sleep(NOTICE_DELAY).await;
            let obstacle = self.next_obstacle(lease, NOTICE_DELAY).await;
            eprintln!("waiting for {}: {obstacle}", self.subject());
            std::future::pending().await
        };
        let Some(at_most) = self.at_most else {
            return waiting.await;
        };
        // The wait never ends by itself, so the result is always the timeout.
        let _ = timeout_at(self.started + at_most, waiting).await;

        let failed = format!("{} within {}", self.failed(), format_duration(at_most));
        match timeout(LOOKUP_TIMEOUT, self.obstacle(lease)).await {
            Ok(Ok(Some(obstacle))) => {
                blocked(&failed, &obstacle, "try again later, or with a longer --timeout")
            }
            Ok(Err(error @ Error::Rejected { .. })) => Failure::from(error).context(&failed),
            Ok(Ok(None) | Err(_)) | Err(_) => self.unavailable(&failed),
        }
    }

    /// Returns the command's failure as soon as another key is ahead. A free lock gets the time of an ordinary request.
    pub(crate) async fn refuse_to_wait(&self, lease: i64) -> Failure {
        match timeout(
            self.at_most.unwrap_or(TIMEOUT),
            self.next_obstacle(lease, LOOKUP_PAUSE),
        )
        .await
        {
            Ok(obstacle) => blocked(&self.failed(), &obstacle, "try again later, or without --no-wait"),
            Err(_) => self.unavailable(&self.failed()),
        }
    }

    fn subject(&self) -> String {
        match self.goal {
            Goal::Lock => format!("lock `{}`", escape::key(&self.name)),
            Goal::Election => format!("election `{}`", escape::key(&self.name)),
        }
    }

    fn failed(&self) -> String {
        match self.goal {
            Goal::Lock => format!("{} not acquired", self.subject()),
            Goal::Election => format!("{} not won", self.subject()),
        }
    }

    fn unavailable(&self, failed: &str) -> Failure {
        let why = self.client.trouble().map(|trouble| trouble.message);
        let why = why.unwrap_or("the servers did not answer in time".to_owned());
        let message = format!("{failed}: {why}");
        Failure::from(Error::Unavailable { message })
    }

    /// Repeats the lookup until it finds a key. The request for the lock reports the errors of the cluster.
    async fn next_obstacle(&self, lease: i64, pause: Duration) -> Obstacle {
        loop {
            if let Ok(Some(obstacle)) = self.obstacle(lease).await {
                return obstacle;
            }
            sleep(pause).await;
        }
    }

    async fn obstacle(&self, lease: i64) -> Result<Option<Obstacle>, Error> {
        let (key, range_end) = prefix_range(&[&self.name[..], b"/"].concat());
        let own = [&key[..], format!("{lease:x}").as_bytes()].concat();
        let request = RangeRequest {
            key,
            range_end,
            limit: QUEUE_KEYS_MAX,
            keys_only: true,
            ..Default::default()
        };
        let listed = self.client.range(request).await?;
        let mut queue = match listed.more {
            true => Vec::from_iter(self.client.leader(self.name.clone()).await?),
            false => listed.kvs,
        };
        queue.sort_by_key(|record| record.create_revision);
        let mut ahead = queue.iter().take_while(|record| record.key != own);
        Ok(match ahead.clone().find(|record| record.lease == 0) {
            Some(record) => Some(Obstacle::OrdinaryKey(record.key.clone())),
            None => ahead.next().map(|record| Obstacle::Holder(record.key.clone())),
        })
    }
}

fn blocked(failed: &str, obstacle: &Obstacle, advice: &str) -> Failure {
    print_error(&match obstacle {
        Obstacle::Holder(_) => format!("{failed}: {obstacle}; {advice}"),
        Obstacle::OrdinaryKey(_) => format!("{failed}: {obstacle}"),
    });
    Failure::of_command(NOT_ACQUIRED)
}
