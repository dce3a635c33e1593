//! Tells a supervisor, such as systemd, whether this member takes part in its cluster.

use std::time::Duration;

use kvorum_api::clock;
use kvorum_api::condition::{Check, Condition};
use kvorum_api::member::conditions::Conditions;

/// Interval of the checks until the member is ready.
const STARTING_POLL: Duration = Duration::from_millis(50);
/// Interval of the checks after that.
const RUNNING_POLL: Duration = Duration::from_secs(1);
/// A member that needs longer for a linearizable read is still catching up.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a running member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Availability {
    /// Whether the member has caught up with a majority since its start, so that the next member may be restarted. It
    /// stays true.
    pub was_ready: bool,
    /// The present state, in one line.
    pub description: String,
}

/// Calls `report` at least every few seconds. Never returns.
pub async fn report(conditions: &Conditions, report: &mut dyn FnMut(&Availability)) {
    let handle = &conditions.handle;
    let mut was_ready = false;
    loop {
        let mut obstacle = obstacle(conditions);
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
        clock::next_tick(if was_ready { RUNNING_POLL } else { STARTING_POLL }).await;
    }
}

const CATCHING_UP: &str = "catching up with the cluster";

/// What keeps this member from taking part.
fn obstacle(conditions: &Conditions) -> Option<String> {
    let status = conditions.handle.status();
    let record = status.cluster.members.get(&status.id);
    let awaits_vote = record.is_some_and(|record| record.promote_when_ready) && status.is_learner();

    let failing = conditions.failing(Check::Supervisor).next();
    let text = match failing.as_ref().map(|present| present.condition) {
        None | Some(Condition::CutOff | Condition::NoLeader | Condition::CatchingUp)
            if status.awaits_initial_members() =>
        {
            "waiting for a majority of the initial members of this new cluster: start them"
        }
        Some(Condition::CutOff | Condition::NoLeader) => {
            "no majority of the members is reachable: start those that are down"
        }
        Some(Condition::CatchingUp) => CATCHING_UP,
        Some(_) => return failing.map(|present| present.detail),
        None if !status.is_published => CATCHING_UP,
        None if awaits_vote => "waiting to become a voter",
        None => return None,
    };
    Some(text.to_owned())
}
