//! Builds the options of the replica, its Raft core and its store from the user's options. Also generates the random values that
//! they need, such as the Raft core's seed.

use std::time::Duration;

use kvorum_datadir::StartError;
use kvorum_datadir::identity::{Identity, initial_members_by_id};
use kvorum_model::MemberRecord;
use kvorum_mvcc::lsm;
use kvorum_options::MemberOptions;

/// Interval between checkpoints of a lease's remaining TTL, in µs (etcd's default). A lease that expires within one
/// interval gets no checkpoint.
const LEASE_CHECKPOINT_INTERVAL: u64 = 300_000_000;
const MIB: usize = 1024 * 1024;

pub fn replica_options(
    options: &MemberOptions,
    identity: &Identity,
    boot: u64,
) -> Result<kvorum_replica::Options, StartError> {
    let raft = kvorum_raft::Options {
        id: identity.member,
        cluster: identity.cluster_id(),
        boot,
        seed: random()? as u64,
        election_timeout: options.raft.election_timeout.as_micros() as u64,
        heartbeat_interval: options.raft.heartbeat_interval.as_micros() as u64,
        pre_vote: options.etcd.pre_vote,
        lease_reads: options.raft.lease_reads,
        append_bytes_max: MIB,
        append_entries_max: options.raft.append_entries_max,
        check_quorum: drawn(options.raft.check_quorum)?.as_micros() as u64,
        window_messages: 64,
        window_bytes: 8 * MIB,
        uncommitted_bytes_max: 64 * MIB,
        cache_bytes_max: options.memory_parts().log_tail,
        apply_bytes_max: 4 * MIB,
        // The log writes an entry in one piece, and stops the member at a larger one.
        entry_bytes_max: (options.limits.request_bytes_max + 64 * 1024)
            .min(kvorum_wal::Options::default().batch_bytes_max - 1024),
        promote_lag_bytes: MIB as u64,
        retain_bytes_max: options.storage.log_bytes_max as u64,
    };
    Ok(kvorum_replica::Options {
        raft,
        record: own_record(options, identity),
        // The members of a recovered cluster have agreed on its UUID before its first election.
        fresh_uuid: match identity.cluster_uuid {
            0 => random()?.max(1),
            agreed => agreed,
        },
        held_requests_max: options.limits.requests_max,
        forward_bytes_max: MIB,
        batch_bytes_max: 4 * MIB,
        log_writes_open_max: 2,
        lease_checkpoint_interval: LEASE_CHECKPOINT_INTERVAL,
        keeps_addresses: options.etcd.identity.is_some(),
        compacts_by_age: options.etcd.compaction.is_none(),
        history_ms: u64::try_from(options.storage.history.as_millis()).unwrap_or(u64::MAX),
        key_bytes_max: options.limits.key_bytes_max as u64,
        preferred_leaders: options.formation.preferred_leaders.clone(),
        last_resort_leaders: options.formation.last_resort_leaders.clone(),
    })
}

pub(super) fn own_record(options: &MemberOptions, identity: &Identity) -> MemberRecord {
    MemberRecord {
        id: identity.member,
        name: identity.name.clone(),
        peer_addresses: options.peer_addresses().iter().map(ToString::to_string).collect(),
        client_urls: options.client_urls(),
        incarnation: identity.incarnation,
        feature_level: kvorum_mvcc::FEATURE_LEVEL,
        promote_when_ready: false,
    }
}

/// The initial members as the options describe them, before they have published their own records.
pub fn initial_records(options: &MemberOptions) -> Vec<MemberRecord> {
    initial_members_by_id(options)
        .into_iter()
        .map(|(id, member)| MemberRecord {
            id,
            peer_addresses: options.initial_member_addresses(&member),
            name: member.name,
            ..MemberRecord::default()
        })
        .collect()
}

pub(super) fn store_options(options: &MemberOptions, identity: &Identity) -> lsm::Options {
    lsm::Options {
        memtable_bytes: options.storage.memtable_bytes as u64,
        stagger: Some(identity.member),
        cache_bytes: options.storage.cache_bytes as u64,
        ..lsm::Options::default()
    }
}

pub(super) fn machine_options(options: &MemberOptions) -> kvorum_mvcc::Options {
    let memory = options.memory_parts();
    kvorum_mvcc::Options {
        cache_bytes: memory.records,
        hint_bytes: memory.places,
        key_index_bytes: memory.key_index,
        removals_per_second: options.etcd.removals_per_second,
        skip: options.storage.skip_entries.iter().copied().collect(),
        ..kvorum_mvcc::Options::default()
    }
}

/// A random duration from `at_least` up to, but not including, `2 * at_least`.
pub fn drawn(at_least: Duration) -> Result<Duration, StartError> {
    let micros = at_least.as_micros().max(1);
    Ok(at_least + Duration::from_micros((random()? % micros) as u64))
}

pub(crate) fn random() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| StartError::Other(format!("cannot get random bytes from the system: {error}")))?;
    Ok(u128::from_le_bytes(bytes))
}
