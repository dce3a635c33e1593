//! Asks a backup location whose backup it holds, without holding up the member while the location is slow.

use std::time::{Duration, Instant};

use kvorum_backup::Location;
use tokio::sync::oneshot;

/// After this time, a request counts as lost, and its answer as too old.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The UUID of the cluster, if there is a backup.
type Owner = Result<Option<u128>, String>;

/// A request that goes on while nobody waits for it.
pub(super) struct OwnerRequest {
    pub location: Location,
    answer: oneshot::Receiver<Owner>,
    sent_at: Instant,
}

impl OwnerRequest {
    pub fn send(location: Location) -> std::io::Result<OwnerRequest> {
        let (sender, answer) = oneshot::channel();
        let asked = location.clone();
        // The runtime would wait for a blocking task when it ends, so a location that hangs gets a thread of its own.
        std::thread::Builder::new()
            .name("backup-owner".into())
            .spawn(move || drop(sender.send(asked.owner().map_err(|error| error.to_string()))))?;
        Ok(OwnerRequest {
            location,
            answer,
            sent_at: Instant::now(),
        })
    }

    /// Whether its answer is still worth waiting for.
    pub fn is_open(&self) -> bool {
        !self.answer.is_terminated() && self.sent_at.elapsed() < AGE_MAX
    }

    pub async fn answer_within(&mut self, timeout: Duration) -> Owner {
        match tokio::time::timeout(timeout, &mut self.answer).await {
            Ok(Ok(owner)) => owner,
            _ => Err(format!("no answer within {timeout:?}")),
        }
    }
}
