//! A member without a leader steps aside: it refuses the HTTP/2 streams of the calls that need one. gRPC clients repeat
//! such a call once, on their next connection (gRFC A6).
//!
//! Invariant: a refused call has not reached its service, so its repetition cannot apply a write twice. That is why a call
//! that arrives shortly after the loss of the leader waits here, and not in the replica.
//!
//! A member cannot tell whether the others have a leader. If they have none, an early refusal fails a call that would have
//! outlasted the outage. So a call is refused so late that its two attempts together wait as long as it would in etcd.
//! etcd's Go client can retry more often than gRPC does, so its calls with a later deadline get [an error](go_retry) instead.
//!
//! A call that its client would not repeat is passed on: one of an unknown client, a large one, and a repetition.

mod agents;
mod refusals;

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::Full;
use kvorum_proto::codec::PREFIX_BYTES;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

use self::refusals::{Call, REFUSAL_DELAY, Refusals};
use crate::context::{requires_leader, timeout_of};
use crate::errors::Cause;
use crate::grpc::intake::Intake;
use crate::grpc::received::Received;
use crate::grpc::{go_retry, unary};
use crate::member::MemberApi;
use crate::methods::leader_need::LeaderNeed;
use crate::methods::{MethodInfo, Shape};
use crate::metrics::Metrics;
use crate::port::{Phase, RefusedStream};
use crate::replica::handle::ReplicaHandle;

/// A member steps aside when it has had no leader for this many election timeouts.
const ELECTION_TIMEOUTS: u32 = 2;
/// A call is refused at the latest when it has this much time left for its repetition.
const REPETITION_TIME: Duration = Duration::from_millis(250);
/// Safely below the 256 KiB of a call that grpc-go keeps for a repetition.
const REPEATED_BYTES_MAX: usize = 240 * 1024;

/// Decides which calls of one listener are refused.
pub(super) struct StepAside {
    replica: ReplicaHandle,
    phase: watch::Receiver<Phase>,
    metrics: Arc<Metrics>,
    patience: Duration,
    refuses_at_once: bool,
    hasher: RandomState,
    refusals: Mutex<Refusals>,
}

/// A call that may be refused, as far as its header shows.
pub(super) struct Candidate {
    pub method: &'static MethodInfo,
    /// Differs between the open connections.
    pub connection: usize,
    pub intake: Intake,
}

pub(super) enum Screened {
    /// The service gets this request.
    Passed(Request<Received>),
    Answered(Response<Body>),
}

impl StepAside {
    pub fn of(api: &MemberApi) -> StepAside {
        StepAside {
            replica: api.handle.clone(),
            phase: api.phase.clone(),
            metrics: api.metrics.clone(),
            patience: api.options.raft.election_timeout * ELECTION_TIMEOUTS,
            refuses_at_once: api.options.serving.step_aside_at_once,
            hasher: RandomState::new(),
            refusals: Mutex::default(),
        }
    }

    /// Whether a call must go through [`Self::screen`].
    #[inline]
    pub fn concerns(&self, method: &MethodInfo, headers: &HeaderMap) -> bool {
        self.replica.leader() == 0
            && method.shape == Shape::Unary
            && method.leader != LeaderNeed::Never
            && agents::repeats(headers)
    }

    /// Reads the message of a call, and refuses the call or passes it on.
    pub async fn screen(&self, candidate: Candidate, request: Request<Received>) -> Screened {
        // `body` keeps the memory of the message reserved until this function returns.
        let (mut head, mut body) = request.into_parts();
        let (framed, _reserved) = match unary::read_framed(&head, &mut body, &candidate.intake).await {
            Ok(read) => read,
            Err(status) => return Screened::Answered(unary::unreceived(status).into_http()),
        };
        let arrived = Instant::now();
        if self
            .refuses(&candidate, &head.headers, framed.slice(PREFIX_BYTES..))
            .await
        {
            self.metrics.stepped_aside.add_one();
            if !self.refuses_at_once && go_retry::is_patient(&head.headers, &self.replica) {
                return Screened::Answered(go_retry::never_sent());
            }
            // Only the audit log sees this status.
            let mut response = Status::from(Cause::NoLeader.not_applied()).into_http();
            response.extensions_mut().insert(RefusedStream);
            return Screened::Answered(response);
        }
        shorten_timeout(&mut head.headers, arrived.elapsed());
        let body = Received::Within(Body::new(Full::new(framed)));
        Screened::Passed(Request::from_parts(head, body))
    }

    async fn refuses(&self, candidate: &Candidate, headers: &HeaderMap, message: Bytes) -> bool {
        let method = candidate.method;
        if message.len() > REPEATED_BYTES_MAX || !method.leader.applies_to(headers, message.clone()) {
            return false;
        }
        let call = Call {
            fingerprint: self
                .hasher
                .hash_one((candidate.connection, method.service, method.name, &message)),
            timeout: timeout_of(headers),
        };
        let is_repetition = self.refusals().is_repetition(call, Instant::now());
        if is_repetition || !self.stays_leaderless(headers).await {
            return false;
        }
        self.refusals().note(call, Instant::now())
    }

    /// Waits until it is time to refuse the call. Returns false if a leader appears first, or if the call cannot wait that long.
    async fn stays_leaderless(&self, headers: &HeaderMap) -> bool {
        let mut changes = self.replica.leaderless_since();
        let Some(since) = *changes.borrow_and_update() else {
            return false;
        };

        let now = Instant::now();
        // A call that requires a leader has asked not to wait for one.
        let wait = if self.refuses_at_once || requires_leader(headers) {
            Some(Duration::ZERO)
        } else {
            wait_before_refusal(timeout_of(headers), self.replica.request_timeout())
        };
        let Some(wait) = wait else {
            return false;
        };

        let due = since + self.patience;
        let refusal = due.max(now + wait.max(REFUSAL_DELAY));
        if (due > now && requires_leader(headers)) || refusal >= self.replica.deadline(timeout_of(headers)) {
            return false;
        }

        let mut phase = self.phase.clone();
        tokio::select! {
            biased;
            _ = changes.changed() => false,
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => false,
            () = tokio::time::sleep_until(refusal.into()) => true,
        }
    }

    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().expect("no holder of the lock panics")
    }
}

/// How long a call waits for a leader before it is refused, or `None` if it has too little time for a repetition.
fn wait_before_refusal(timeout: Option<Duration>, request_timeout: Duration) -> Option<Duration> {
    let spare = timeout.unwrap_or(Duration::MAX).saturating_sub(REPETITION_TIME);
    if spare >= request_timeout {
        // The next member lets the repetition wait for the other half.
        return Some(request_timeout / 2);
    }
    // The repetition has no time to spare, so the next member does not refuse it.
    (!spare.is_zero()).then_some(spare)
}

/// The service counts the caller's timeout from the moment at which it gets the call.
fn shorten_timeout(headers: &mut HeaderMap, waited: Duration) {
    let left_ms =
        timeout_of(headers).map(|timeout| timeout.saturating_sub(waited).as_micros().div_ceil(1000));
    // The header has eight digits. The wait does not matter to a longer timeout.
    if let Some(left_ms @ ..100_000_000) = left_ms {
        let value = HeaderValue::try_from(format!("{left_ms}m")).expect("digits and a letter");
        headers.insert("grpc-timeout", value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_attempts_without_a_leader_wait_as_long_as_one_in_etcd() {
        let limit = Duration::from_secs(7);
        assert_eq!(wait_before_refusal(None, limit), Some(limit / 2));
        for timeout in (1..400).map(|steps| Duration::from_millis(50) * steps) {
            let Some(first) = wait_before_refusal(Some(timeout), limit) else {
                assert!(timeout <= REPETITION_TIME);
                continue;
            };
            let left = timeout - first;
            assert!(left >= REPETITION_TIME);

            let second = wait_before_refusal(Some(left), limit).unwrap_or(left);
            assert!(first + second >= timeout.min(limit), "{timeout:?}");
        }
    }

    #[test]
    fn the_wait_counts_against_the_timeout() {
        for (sent, left) in [("5S", "3500m"), ("1S", "0m"), ("99H", "99H")] {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_static(sent));
            shorten_timeout(&mut headers, Duration::from_millis(1500));
            assert_eq!(headers["grpc-timeout"], left);
        }
    }
}
