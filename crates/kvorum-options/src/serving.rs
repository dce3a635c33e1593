//! The time limits of requests and of a stop.

use std::time::Duration;

use crate::MemberOptions;

/// Base of the default request timeout. As in etcd, two election timeouts are added.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long requests wait, and how a member stops serving them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServingOptions {
    /// After two election timeouts without a leader, refuse calls so that gRPC clients repeat them on another member.
    pub step_aside: bool,
    /// Refuse those calls without letting them wait for a leader first. If no member has a leader, they then fail at once.
    pub step_aside_at_once: bool,
    /// Time limit of a request, unless the caller sets a shorter one. Zero: etcd's default, see
    /// [`MemberOptions::request_limit`].
    pub request_timeout: Duration,
    /// How long a stopping member still accepts requests while `/readyz` answers 503.
    pub stop_delay: Duration,
    /// Time limit of a graceful stop, which transfers leadership and drains connections.
    pub drain_timeout: Duration,
}

impl Default for ServingOptions {
    fn default() -> Self {
        ServingOptions {
            step_aside: true,
            step_aside_at_once: false,
            request_timeout: Duration::ZERO,
            stop_delay: Duration::ZERO,
            drain_timeout: Duration::from_secs(10),
        }
    }
}

impl MemberOptions {
    /// Time limit of a request: `request_timeout`, or else five seconds plus two election timeouts.
    pub fn request_limit(&self) -> Duration {
        match self.serving.request_timeout {
            Duration::ZERO => REQUEST_TIMEOUT + 2 * self.raft.election_timeout,
            configured => configured,
        }
    }
}
