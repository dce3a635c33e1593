//! Clients that compete for a lock and an election. They give requests up at any point, retry at any member, and ask
//! again for what they hold.

use std::time::Duration;

use bytes::Bytes;
use kvorum_client::proto::election::{self, LeaderKey, LeaderRequest, LeaderResponse};
use kvorum_client::proto::{etcd, lock};
use kvorum_testkit::check::timeline::{Hold, Read};
use tokio::time::{sleep, timeout};

use super::book::Leader;
use super::methods::*;
use super::wire::Route;
use super::{DEADLINE, MEMBERS, RETRY_PAUSE, Worker, steps};
use crate::load::to_kv;

/// Times that a client acquires the lock with one lease.
const TURNS: usize = 3;
/// Requests after which a client gives up.
const ATTEMPTS: usize = 8;
/// The deadline of requests that are not meant to be given up, but may meet a paused member.
const SHORT: Duration = Duration::from_millis(250);

/// One client's requests with one lease.
#[derive(Clone, Copy)]
struct Candidate {
    name: &'static str,
    lease: i64,
    /// Use the Rust client, which releases dropped calls by itself.
    by_client: bool,
}

/// What a successful request returns.
enum Grant {
    Lock(lock::LockResponse),
    Election(LeaderKey),
}

impl Candidate {
    fn is_election(self) -> bool {
        self.name.ends_with("election")
    }

    fn queue(self) -> kvorum_testkit::check::KeyRange {
        steps::prefix(&format!("{}/", self.name))
    }
}

impl Worker {
    /// After the faults, each kind of call must succeed once, also on a slow machine.
    fn deadline(&self) -> Duration {
        if self.book().is_calm.get() {
            DEADLINE
        } else {
            SHORT
        }
    }

    fn anywhere(&mut self, deadline: Duration) -> Route {
        let member = self.random.usize(..MEMBERS);
        Route {
            member,
            deadline,
            ..self.route()
        }
    }

    /// Takes the lock or the leadership a few times with one lease. Then revokes the lease, which also ends whatever
    /// requests with an unknown outcome have left or may still do.
    pub async fn contend(&mut self, name: &'static str) -> Option<()> {
        let route = self.anywhere(self.deadline());
        let candidate = Candidate {
            name,
            lease: self.grant(route).await?,
            by_client: self.random.u8(..3) == 0,
        };
        for _ in 0..TURNS {
            if self.take_turn(candidate).await.is_none() {
                break;
            }
        }
        loop {
            let (route, request) = (
                self.anywhere(self.deadline()),
                etcd::LeaseRevokeRequest { id: candidate.lease },
            );
            match self.wire.call(route, LEASE_REVOKE, request).await {
                Ok(etcd::LeaseRevokeResponse { .. }) => return Some(()),
                Err(status) if status.message().ends_with("lease not found") => return Some(()),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Sends one request, and gives it up after 0.25 to 0.5 ms, doubled some times: by its deadline, or by canceling it.
    async fn ask(&mut self, candidate: Candidate, doublings: std::ops::Range<u32>) -> Option<Grant> {
        let patience = Duration::from_micros(self.random.u64(250..500) << self.random.u32(doublings));
        let deadline = if self.random.bool() { patience } else { DEADLINE };
        let (route, wire) = (self.anywhere(deadline), &self.wire);
        let (name, lease, value) = (
            Bytes::from(candidate.name),
            candidate.lease,
            Bytes::from(wire.book.unique()),
        );
        let client = &wire.clients[self.member];
        let by_v1 = self.random.u8(..3) == 0;
        let send = async {
            let won: election::CampaignResponse = match (candidate.is_election(), candidate.by_client) {
                (false, true) => return client.lock(name, lease).await.ok().map(Grant::Lock),
                (false, false) if by_v1 => {
                    let held = self.v1_lock(route, candidate.name, lease, patience / 2).await;
                    return held.map(Grant::Lock);
                }
                (false, false) => {
                    return wire
                        .call(route, LOCK, lock::LockRequest { name, lease })
                        .await
                        .ok()
                        .map(Grant::Lock);
                }
                (true, true) => client.campaign(name, lease, value).await.ok()?,
                (true, false) => {
                    let request = election::CampaignRequest { name, lease, value };
                    wire.call(route, CAMPAIGN, request).await.ok()?
                }
            };
            won.leader.map(Grant::Election)
        };
        let grant = timeout(patience, send).await.ok()??;
        if candidate.by_client {
            wire.book.note_use(CLIENT_LOCK);
        }
        Some(grant)
    }

    /// Acquires, holds and releases. `None` if the client gave up, or the outcome of the release is unknown.
    async fn take_turn(&mut self, candidate: Candidate) -> Option<()> {
        let mut grant = None;
        for attempt in 0..ATTEMPTS as u32 {
            let doublings_max = if self.book().is_calm.get() { 15 } else { 11 };
            grant = self.ask(candidate, attempt..doublings_max).await;
            if grant.is_some() {
                break;
            }
        }
        let (grant, acquired) = (grant?, self.book().tick());
        if self.random.bool() {
            self.ask(candidate, 0..6).await;
        }
        let (route, queue) = (self.anywhere(self.deadline()), candidate.queue());
        let read = self.range(route, Read::new(queue.clone()), false).await;
        // The header of a campaign names the revision at which the candidate began to wait.
        let (key, from) = match &grant {
            Grant::Lock(held) => (held.key.clone(), steps::revision(held.header)),
            Grant::Election(leader) => {
                self.lead(candidate, leader).await;
                (
                    leader.key.clone(),
                    read.map_or(u64::MAX, |(revision, _)| revision),
                )
            }
        };
        let (route, wire) = (self.anywhere(self.deadline()), &self.wire);
        let (time, revisions) = (acquired..=wire.book.tick(), from..=wire.book.revision());
        wire.book
            .holds
            .borrow_mut()
            .push(Hold::new(queue, key.clone(), time, revisions));
        match grant {
            Grant::Lock(_) if self.random.u8(..3) == 0 => {
                self.v1_unlock(route, candidate.name, candidate.lease).await?;
            }
            Grant::Lock(_) => {
                let lock::UnlockResponse { .. } =
                    wire.call(route, UNLOCK, lock::UnlockRequest { key }).await.ok()?;
            }
            Grant::Election(leader) => {
                let request = election::ResignRequest { leader: Some(leader) };
                let election::ResignResponse { .. } = wire.call(route, RESIGN, request).await.ok()?;
            }
        }
        Some(())
    }

    /// Asks for the leader, and proclaims a value while it observes the election.
    async fn lead(&mut self, candidate: Candidate, leader: &LeaderKey) -> Option<()> {
        let (route, wire) = (self.anywhere(self.deadline()), &self.wire);
        let request = LeaderRequest {
            name: candidate.name.into(),
        };
        let note = |answer: LeaderResponse, is_exact: bool| {
            let (kv, revision) = (to_kv(answer.kv.unwrap()), steps::revision(answer.header));
            let revisions = if is_exact { revision } else { kv.mod_revision }..=revision;
            wire.book.note_revision(revision);
            let (queue, value) = (candidate.queue(), kv.value.clone());
            wire.book
                .leaders
                .borrow_mut()
                .push(Leader { queue, kv, revisions });
            value
        };
        note(wire.call(route, LEADER, request.clone()).await.ok()?, true);
        let observe = async {
            let mut answers = wire.open(route, OBSERVE, vec![request]).await.ok()?;
            note(answers.next().await.ok()??, true);
            let value = Bytes::from(wire.book.unique());
            let request = election::ProclaimRequest {
                leader: Some(leader.clone()),
                value: value.clone(),
            };
            let election::ProclaimResponse { .. } = wire.call(route, PROCLAIM, request).await.ok()?;
            while note(answers.next().await.ok()??, false) != value {}
            wire.book.note_use(route.path(OBSERVE));
            Some(())
        };
        timeout(self.deadline(), observe).await.ok()?
    }
}
