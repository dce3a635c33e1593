//! Tells a supervisor, such as systemd, whether this member takes part in its cluster.

use std::time::Duration;

use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_node::Readiness;

/// Interval of the checks until the member is ready.
const STARTING_POLL: Duration = Duration::from_millis(50);
/// Interval of the checks after that.
const RUNNING_POLL: Duration = Duration::from_secs(1);
/// A member that needs longer for a linearizable read is still catching up.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a running member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Availability {
    /// Whether the member has caught up with a majority since its start, so that the next member may be restarted. It
    /// stays true.
    pub was_ready: bool,
    /// The present state, in one line.
    pub description: String,
}

/// Calls `report` at least every few seconds. Never returns.
pub(crate) async fn report(handle: &ReplicaHandle, report: &mut dyn FnMut(&Availability)) {
    let mut was_ready = false;
    loop {
        let mut obstacle = obstacle(handle);
        if !was_ready && obstacle.is_none() {
            // The readiness may be from the beginning of a long catch-up.
            was_ready = handle
                .read_barrier(handle.deadline(Some(READ_TIMEOUT)))
                .await
                .is_ok();
            obstacle = (!was_ready).then(|| CATCHING_UP.to_owned());
        }
        report(&Availability {
            was_ready,
            description: obstacle.unwrap_or_else(|| "serving".to_owned()),
        });
        tokio::time::sleep(if was_ready { RUNNING_POLL } else { STARTING_POLL }).await;
    }
}

const CATCHING_UP: &str = "catching up with the cluster";

/// What keeps this member from taking part.
fn obstacle(handle: &ReplicaHandle) -> Option<String> {
    if let Some(damage) = handle.damage() {
        return Some(damage);
    }
    let status = handle.status();
    let record = status.cluster.members.get(&status.id);
    let awaits_vote = record.is_some_and(|record| record.promote_when_ready) && status.is_learner();
    let text = if status.awaits_initial_members() {
        "waiting for a majority of the initial members of this new cluster: start them"
    } else if !status.connected || status.leader == 0 {
        "no majority of the members is reachable: start those that are down"
    } else if status.readiness != Readiness::Ready || !status.is_published {
        CATCHING_UP
    } else if awaits_vote {
        "waiting to become a voter"
    } else {
        return None;
    };
    Some(text.to_owned())
}
