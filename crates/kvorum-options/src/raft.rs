//! Options of the consensus.

use std::time::Duration;

use crate::{Key, OptionsError, Spelling, require};

/// Lower limit of the option `election-timeout`. With a shorter timeout, scheduling delays alone would cause elections.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(50);
/// Upper limit of the option `election-timeout`, as in etcd.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// The election timeout must be at least this many heartbeat intervals (rule TM1 in `docs/internals/raft.md`).
pub const HEARTBEATS_PER_ELECTION_MIN: u32 = 5;

/// The timing of elections and replication.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftOptions {
    /// Minimum election timeout T. The actual timeouts are random, from [T, 2T).
    pub election_timeout: Duration,
    /// Heartbeat interval of a leader, at most a fifth of the election timeout.
    pub heartbeat_interval: Duration,
    /// How long a leader waits for answers from a majority before it steps down; zero: two election timeouts. A nonzero
    /// value is a minimum: at startup, the member picks a random time of up to twice this value.
    pub check_quorum: Duration,
    /// Timeout of each attempt to open the peer connection for votes and heartbeats. Zero: four seconds.
    pub vote_timeout: Duration,
    /// If a peer does not respond for this long, the connection for log entries is reopened. Zero: no timeout.
    pub append_timeout: Duration,
    /// Maximum number of log entries in one message to a peer.
    pub append_entries_max: usize,
    /// Serve linearizable reads from a leader lease: the leader does not ask a majority for confirmation first (rule
    /// RD6 in `docs/internals/raft.md`).
    pub lease_reads: bool,
}

impl Default for RaftOptions {
    fn default() -> Self {
        RaftOptions {
            election_timeout: Duration::from_millis(750),
            heartbeat_interval: Duration::from_millis(100),
            check_quorum: Duration::ZERO,
            vote_timeout: Duration::ZERO,
            append_timeout: Duration::ZERO,
            append_entries_max: 10_000,
            lease_reads: false,
        }
    }
}

impl RaftOptions {
    pub(crate) fn validate(&self, spelling: &Spelling) -> Result<(), OptionsError> {
        let (election, heartbeat) = (self.election_timeout, self.heartbeat_interval);
        let election_timeout = spelling.name(Key::ElectionTimeout);
        require(
            (ELECTION_TIMEOUT_MIN..=ELECTION_TIMEOUT_MAX).contains(&election),
            || {
                format!(
                    "{election_timeout} must lie between {ELECTION_TIMEOUT_MIN:?} and {ELECTION_TIMEOUT_MAX:?}; \
                 it is {election:?}"
                )
            },
        )?;
        require(
            !heartbeat.is_zero() && heartbeat * HEARTBEATS_PER_ELECTION_MIN <= election,
            || {
                format!(
                    "{} must be greater than 0 and at most a fifth of {election_timeout} (so at most {:?}); \
                 it is {heartbeat:?}",
                    spelling.name(Key::HeartbeatInterval),
                    election / HEARTBEATS_PER_ELECTION_MIN
                )
            },
        )?;
        let check_quorum = self.check_quorum;
        require(check_quorum.is_zero() || check_quorum >= 2 * heartbeat, || {
            format!(
                "{} must be at least two heartbeat-intervals ({:?}); it is {check_quorum:?}",
                spelling.name(Key::CheckQuorum),
                2 * heartbeat
            )
        })?;
        require(self.append_entries_max > 0, || {
            format!("{} must be greater than 0", spelling.name(Key::AppendEntriesMax))
        })
    }
}
