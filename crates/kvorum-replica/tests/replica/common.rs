//! Replicas and their options, as the tests have them.

use kvorum_model::MemberRecord;
use kvorum_mvcc::{MemStore, StateMachine};
use kvorum_raft::{Raft, Restored, founders_entry};
use kvorum_replica::{ApplyDriver, Options, Replica};

/// Member `record.id` of cluster 7; elections after one to two seconds, heartbeats every 100 ms.
pub fn options(record: MemberRecord) -> Options {
    Options {
        raft: kvorum_raft::Options {
            boot: 3,
            ..kvorum_testkit::raft_options(record.id)
        },
        record,
        fresh_uuid: 9,
        held_requests_max: 8,
        forward_bytes_max: 1 << 20,
        batch_bytes_max: 1 << 20,
        log_writes_open_max: 2,
        lease_checkpoint_interval: 300_000_000,
        keeps_addresses: false,
        compacts_by_age: true,
        history_ms: kvorum_mvcc::HISTORY_MS,
        key_bytes_max: kvorum_model::limits::KEY_BYTES_MAX as u64,
        preferred_leaders: Vec::new(),
        last_resort_leaders: Vec::new(),
    }
}

/// Member `id` of a new cluster of three, with its state machine. Its timers are `slowdown` times those of [`options`].
pub fn founder(id: u64, slowdown: u64) -> (Replica, ApplyDriver<MemStore>) {
    let mut options = options(MemberRecord {
        id,
        name: format!("n{id}"),
        incarnation: id.into(),
        ..MemberRecord::default()
    });
    options.raft.election_timeout *= slowdown;
    options.raft.heartbeat_interval *= slowdown;
    options.raft.check_quorum *= slowdown;
    let mut restored = Restored {
        entries: vec![founders_entry([1, 2, 3])],
        ..Restored::default()
    };
    restored.hard_state.term = 1;
    let raft = Raft::new(options.raft.clone(), restored, 0).unwrap();
    let applier = ApplyDriver::new(StateMachine::open(MemStore::new(), Default::default()).unwrap());
    let replica = Replica::new(
        options,
        raft,
        applier.progress(),
        applier.machine().cluster(),
        0,
        0,
    );
    (replica, applier)
}
