use kvorum_raft::{MemberId, Options};

/// Options of a consensus core for tests, in cluster 7: elections after one to two seconds, heartbeats every 100 ms, small limits.
pub fn raft_options(id: MemberId) -> Options {
    Options {
        id,
        cluster: 7,
        boot: 1,
        seed: 1,
        election_timeout: 1_000_000,
        heartbeat_interval: 100_000,
        pre_vote: true,
        lease_reads: false,
        append_bytes_max: 1 << 16,
        append_entries_max: usize::MAX,
        check_quorum: 0,
        window_messages: 16,
        window_bytes: 1 << 20,
        uncommitted_bytes_max: 1 << 20,
        cache_bytes_max: 1 << 20,
        apply_bytes_max: 1 << 16,
        entry_bytes_max: 1 << 16,
        promote_lag_bytes: 0,
        retain_bytes_max: 0,
    }
}
