//! Sends the clients of a demoted primary away, so that their load balancer connects them to the new one.
//!
//! A balancer routes connections, not requests. So each member takes these steps once, after its site has become a standby
//! or was fenced. A seal alone starts none of them, because the switchover may still be cancelled.
//!
//! 1. It waits for the balancer's health checks. A client that reconnected earlier would return, and stay for good.
//! 2. It closes its connections to new calls. The calls in progress finish.
//! 3. It ends the watches and lease renewals, which would never finish. Their clients resume them on the new connections.

use std::time::{Duration, Instant};

use kvorum_mvcc::follow;
use kvorum_mvcc::site::Role;
use tokio::sync::watch;
use tonic::Status;

use crate::port::{Dismissal, Phase};
use crate::replica::handle::ReplicaHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that a balancer gets to notice the new roles. One check of `deploy/haproxy.cfg` must fit into it.
const BALANCER_DELAY: Duration = Duration::from_secs(1);
/// The time that a client gets to notice that its connection is closing. Until then it would resume its streams there.
const CLIENT_DELAY: Duration = Duration::from_millis(500);
/// For so long after its seal, and again after its demotion, a site invites clients to retry their writes.
const RETRY_WINDOW: Duration = Duration::from_secs(5);
/// A standby has stalled when it has been unable to copy for so long. An election at the primary takes less.
const STALL_DELAY: Duration = Duration::from_secs(3);
/// The reason for a stall goes into a header, whose size proxies limit.
const STALL_CHARS_MAX: usize = 1000;

/// How far a member is with sending its clients away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The site is the primary, or is sealed.
    Primary,
    AwaitingBalancer {
        until: Instant,
    },
    AwaitingClients {
        until: Instant,
    },
    /// No client has come here to find the primary.
    #[default]
    Settled,
}

impl Stage {
    fn next(self, role: Role, now: Instant) -> Stage {
        match self {
            // Connections that are closing must lose their streams, even if the site is the primary again.
            Stage::AwaitingClients { until } if now < until => self,
            Stage::AwaitingClients { .. } => Stage::Settled,
            _ if role.is_source() => Stage::Primary,
            Stage::Primary => Stage::AwaitingBalancer {
                until: now + BALANCER_DELAY,
            },
            Stage::AwaitingBalancer { until } if now >= until => Stage::AwaitingClients {
                until: now + CLIENT_DELAY,
            },
            Stage::AwaitingBalancer { .. } | Stage::Settled => self,
        }
    }
}

/// What [`ReplicaHandle::monitor_role`] tells the calls in progress.
#[derive(Default)]
pub(super) struct Demotion {
    stage: watch::Sender<Stage>,
    /// The last poll at which the site was the primary, and the last one at which it was that or sealed.
    was_primary: watch::Sender<Option<Instant>>,
    was_source: watch::Sender<Option<Instant>>,
    /// Whether the site is fenced, and whether it has stopped copying.
    standstill: watch::Sender<(bool, bool)>,
    /// Why this standby has stalled.
    stall: watch::Sender<Option<String>>,
    end_of_streams: watch::Sender<()>,
}

impl ReplicaHandle {
    /// Sends the clients away after each demotion of this site. Returns when the member stops.
    pub async fn monitor_role(self, connections: Dismissal, mut phase: watch::Receiver<Phase>) {
        let demotion = self.demotion();
        let mut untroubled = Instant::now();
        while *phase.borrow() < Phase::Draining {
            // This is read first, so that a whole round follows the promotion that ends the polling.
            let has_role = self.is_standby_or_site();
            let role = self.role_for_clients();
            let standstill = (
                matches!(role, Role::Fenced { .. }),
                self.stopped_copying().is_some(),
            );
            demotion
                .standstill
                .send_if_modified(|known| std::mem::replace(known, standstill) != standstill);

            let trouble = self.copying_trouble().filter(|_| role == Role::Standby);
            if trouble.is_none() {
                untroubled = Instant::now();
            }
            let stall = trouble.filter(|_| untroubled.elapsed() >= STALL_DELAY);
            let is_stalled = stall.is_some();
            demotion
                .stall
                .send_if_modified(|known| std::mem::replace(known, stall).is_some() != is_stalled);

            // A new standby also counts as a primary until it has applied its first entries.
            if role.is_source() && self.state().following().is_some() {
                demotion.was_source.send_replace(Some(Instant::now()));
                if role == Role::Writer {
                    demotion.was_primary.send_replace(Some(Instant::now()));
                }
            }

            let before = *demotion.stage.borrow();
            let after = before.next(role, Instant::now());
            demotion.stage.send_replace(after);
            match (before, after) {
                (Stage::AwaitingBalancer { .. }, Stage::AwaitingClients { .. }) => {
                    let connections = connections.dismiss_all();
                    tracing::info!(
                        connections,
                        "closing client connections: this site is no longer the primary"
                    );
                }
                (Stage::AwaitingClients { .. }, Stage::Settled) => demotion.end_of_streams.send_replace(()),
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if !has_role && after == Stage::Primary {
                tokio::select! {
                    () = self.wait_until_standby_or_site() => untroubled = Instant::now(),
                    _ = phase.wait_for(|phase| *phase >= Phase::Draining) => return,
                }
            }
        }
    }

    /// The role of this site. A cluster without other sites counts as a primary, and a standby of etcd as a standby.
    fn role_for_clients(&self) -> Role {
        if !self.state().is_following() {
            return Role::Writer;
        }
        let following = self.state().following();
        let site = following.as_ref().and_then(|following| following.site.as_ref());
        site.map_or(Role::Standby, |site| site.role)
    }

    /// Whether this site has stopped taking writes, and its clients may not have left yet. A slow write can outlast their dismissal.
    pub(crate) fn is_handing_over(&self) -> bool {
        let is_dismissing = || *self.demotion().stage.borrow() != Stage::Settled;
        self.state().is_following() && (is_dismissing() || self.has_just_switched())
    }

    /// Whether a load balancer may be about to send this site's clients to a new primary.
    pub(super) fn has_just_switched(&self) -> bool {
        let since = match self.role_for_clients() {
            Role::Sealed { .. } => *self.demotion().was_primary.borrow(),
            Role::Standby => *self.demotion().was_source.borrow(),
            Role::Writer | Role::Fenced { .. } => None,
        };
        since.is_some_and(|since| since.elapsed() < RETRY_WINDOW)
    }

    /// Why this standby has stopped copying its primary, if it has.
    fn stopped_copying(&self) -> Option<String> {
        let following = self.state().following()?;
        (following.phase == follow::Phase::Stopped).then(|| following.why.clone())
    }

    /// Why the last attempt to copy the primary failed, if it did.
    fn copying_trouble(&self) -> Option<String> {
        let following = self.state().following()?;
        let trouble = &following.contact.trouble;
        (!trouble.is_empty()).then(|| trouble.chars().take(STALL_CHARS_MAX).collect())
    }

    /// Why this standby has been unable to copy its primary for a few seconds. It keeps trying, and still serves its history.
    pub fn stall(&self) -> Option<String> {
        self.demotion().stall.borrow().clone()
    }

    /// Waits until a [stall](ReplicaHandle::stall) begins or ends, and returns an error after which clients resume their streams.
    pub async fn stall_changed(&self, was_stalled: bool) -> Status {
        let mut stalls = self.demotion().stall.subscribe();
        while stalls.borrow_and_update().is_some() == was_stalled {
            stalls.changed().await.expect("this handle keeps the sender");
        }
        Status::unavailable(match was_stalled {
            true => "kvorum: this cluster gets changes again; resume the watch",
            false => "kvorum: this standby cannot copy its primary; resume the watch",
        })
    }

    /// Fails at a site that gets no further changes, where a watcher would wait for ever.
    ///
    /// etcd's clients do not resume a watch after the error of a fenced site, which is right: they may have seen events that the
    /// new primary lacks. A stopped standby refuses only callers that require a leader, so others can still replay its history.
    pub fn require_changes(&self, requires_leader: bool) -> Result<(), Status> {
        if matches!(self.role_for_clients(), Role::Fenced { .. }) {
            return Err(self.standby_refusal());
        }
        match self.stopped_copying() {
            Some(why) if requires_leader => Err(Status::unavailable(format!(
                "kvorum: this standby has stopped copying, so watch its primary instead: {why}"
            ))),
            _ => Ok(()),
        }
    }

    /// Waits until [`ReplicaHandle::require_changes`] fails, and returns its error.
    pub async fn end_of_changes(&self, requires_leader: bool) -> Status {
        let mut changes = self.demotion().standstill.subscribe();
        loop {
            if let Err(refusal) = self.require_changes(requires_leader) {
                return refusal;
            }
            changes.changed().await.expect("this handle keeps the sender");
        }
    }

    /// Waits until this member next sends its clients away, and returns an error after which they resume their streams.
    pub async fn demoted(&self) -> Status {
        let mut end = self.demotion().end_of_streams.subscribe();
        end.changed().await.expect("this handle keeps the sender");
        Status::unavailable("kvorum: this cluster is no longer the primary; reconnect and try again")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEALED: Role = Role::Sealed { successor: 1 };

    /// The polls at which the connections are closed, if the site has each role for so many polls.
    fn dismissals(roles: &[(Role, usize)]) -> Vec<u32> {
        let start = Instant::now();
        let mut stage = Stage::default();
        let mut found = Vec::new();
        let roles = roles
            .iter()
            .flat_map(|&(role, polls)| std::iter::repeat_n(role, polls));
        for (poll, role) in (0_u32..).zip(roles) {
            let next = stage.next(role, start + POLL_INTERVAL * poll);
            if next != stage && matches!(next, Stage::AwaitingClients { .. }) {
                found.push(poll);
            }
            stage = next;
        }
        found
    }

    #[test]
    fn each_demotion_closes_the_connections_once_after_the_balancer_has_noticed() {
        let switchover = [(Role::Writer, 10), (SEALED, 30), (Role::Standby, 60)];
        assert_eq!(dismissals(&switchover.repeat(2)), [50, 150]);

        let failover = [
            (Role::Writer, 10),
            (Role::Fenced { branch: 1 }, 50),
            (Role::Standby, 50),
        ];
        assert_eq!(dismissals(&failover), [20]);
    }

    #[test]
    fn standby_and_primary_that_keep_their_roles_keep_their_connections() {
        assert!(dismissals(&[(Role::Standby, 50)]).is_empty());
        assert!(dismissals(&[(Role::Writer, 1), (SEALED, 50), (Role::Writer, 50)]).is_empty());
        assert!(dismissals(&[(Role::Writer, 1), (Role::Standby, 5), (Role::Writer, 50)]).is_empty());
    }
}
