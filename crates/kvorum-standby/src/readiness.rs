//! Reports why a standby that copies through etcd's API could not take over. Sites have `site/monitor.rs` for that.

use std::convert::Infallible;
use std::time::Duration;

use kvorum_api::condition::Condition;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_mvcc::follow::Phase;

use crate::source::Etcd;

const INTERVAL: Duration = Duration::from_secs(5);
/// A restart or an election of the source takes less.
const SILENCE_MAX_MS: u64 = 30_000;

const BEGUN_EARLY: &str = "it was started before the upgrade of its primary was finished, so it copies through etcd's API and cannot \
                           fail over; finish that upgrade, and start the standby again with empty directories";

pub(crate) async fn monitor(handle: &ReplicaHandle, source: &Etcd) -> Infallible {
    let mut is_kvorum = None;
    loop {
        if is_kvorum.is_none() {
            is_kvorum = source.is_kvorum().await;
        }
        let early = (is_kvorum == Some(true)).then(|| BEGUN_EARLY.to_owned());
        let details = early.into_iter().chain(lasting_trouble(handle));
        handle.noted().set(Condition::StandbyNotPromotable, details);
        tokio::time::sleep(INTERVAL).await;
    }
}

fn lasting_trouble(handle: &ReplicaHandle) -> Option<String> {
    let following = handle.state().following()?;
    let trouble = &following.contact.trouble;
    let silence_ms = handle.status().time_ms.saturating_sub(following.contact.time_ms);
    (following.phase == Phase::Following && !trouble.is_empty() && silence_ms > SILENCE_MAX_MS)
        .then(|| format!("{trouble} (no contact for at least {} s)", silence_ms / 1000))
}
