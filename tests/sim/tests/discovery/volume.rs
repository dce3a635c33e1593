//! The data of one member: its identity, log and store.

use std::collections::BTreeSet;
use std::path::Path;

use kvorum_model::MemberRecord;
use kvorum_mvcc::{MemStore, StateMachine};
use kvorum_raft::{LogId, Micros};
use kvorum_replica::discovery::Content;
use kvorum_replica::history::History;
use kvorum_replica::recovery::{Assembly, assemble, founding_write};
use kvorum_replica::{Options, ReplicaStatus};
use kvorum_wal::{SimDisk, Wal, Write};

/// As in the program, every founding gives ordinal 0 the same ID.
pub const FOUNDER: u64 = 1 << 40;

pub struct Volume {
    pub id: u64,
    pub token: String,
    /// The UUID that its cluster has, or will get. Members of different clusters refuse each other's messages.
    pub cluster: u128,
    pub incarnation: u128,
    pub is_named: bool,
    /// The keys that were acknowledged before its member asked for admission.
    pub earlier: BTreeSet<u64>,
    /// As of the last purge of the log, or the last snapshot.
    pub store: MemStore,
    pub install_record: Option<LogId>,
    disk: SimDisk,
}

impl Volume {
    pub fn new(id: u64, token: &str, cluster: u128, incarnation: u128) -> Volume {
        let disk = SimDisk::new(incarnation as u64);
        let first = if id == FOUNDER {
            founding_write(&[id])
        } else {
            Write::default()
        };
        let wal = Wal::create(disk.clone(), Path::new("/log"), log_options(), b"log", &first);
        wal.unwrap().close().unwrap();
        Volume {
            id,
            token: token.to_owned(),
            cluster,
            incarnation,
            is_named: id != FOUNDER,
            earlier: BTreeSet::new(),
            store: MemStore::new(),
            install_record: None,
            disk,
        }
    }

    /// A copy with what a crash would leave.
    pub fn crashed(&self, seed: u64) -> Volume {
        Volume {
            token: self.token.clone(),
            earlier: self.earlier.clone(),
            store: self.store.crash(),
            disk: self.disk.fork().crash(seed),
            ..*self
        }
    }

    pub fn options(&self, name: &str, boot: u64) -> Options {
        Options {
            raft: kvorum_raft::Options {
                boot,
                seed: boot,
                append_bytes_max: 4 << 10,
                promote_lag_bytes: 1 << 10,
                retain_bytes_max: 1 << 10,
                ..kvorum_testkit::raft_options(self.id)
            },
            record: MemberRecord {
                id: self.id,
                name: name.to_owned(),
                peer_addresses: vec![format!("{name}:1")],
                incarnation: self.incarnation,
                feature_level: kvorum_mvcc::FEATURE_LEVEL,
                ..MemberRecord::default()
            },
            fresh_uuid: self.cluster,
            held_requests_max: 64,
            forward_bytes_max: 1 << 16,
            batch_bytes_max: 1 << 16,
            log_writes_open_max: 2,
            lease_checkpoint_interval: 300_000_000,
            keeps_addresses: false,
            compacts_by_age: false,
            history_ms: kvorum_mvcc::HISTORY_MS,
            key_bytes_max: kvorum_model::limits::KEY_BYTES_MAX as u64,
            preferred_leaders: Vec::new(),
            last_resort_leaders: Vec::new(),
        }
    }

    pub fn open(&self, options: Options, now: Micros) -> Assembly<SimDisk, MemStore> {
        let (wal, recovered) =
            Wal::open(self.disk.clone(), Path::new("/log"), log_options(), b"log").unwrap();
        let machine = StateMachine::open(self.store.crash(), kvorum_mvcc::Options::default()).unwrap();
        let install = self.install_record.map(|last| (last.index, last.term));
        assemble(options, wal, recovered, machine, install, now).unwrap()
    }

    pub fn content(&self) -> Content {
        Content::of(&self.crashed(0).open(self.options("copy", 1), 0).replica.status())
    }

    pub fn may_be_only_copy(&self, cluster: &History) -> bool {
        let assembly = self.replayed(|status| status.commit);
        let view = assembly.apply.machine().reader().view();
        Content::of(&assembly.replica.status()).may_be_only_copy(view.term_marks(), cluster)
    }

    fn replayed(&self, up_to: fn(&ReplicaStatus) -> u64) -> Assembly<SimDisk, MemStore> {
        let mut assembly = self.crashed(0).open(self.options("copy", 1), 0);
        let last = up_to(&assembly.replica.status());
        while assembly.apply.applied().index < last {
            let entries = assembly
                .log
                .reader()
                .fetch(assembly.apply.applied().index + 1, last, 1 << 20);
            assembly.apply.apply(entries.unwrap()).unwrap();
        }
        assembly
    }

    /// Those of `keys` that a restore from this volume would have.
    pub fn restores(&self, keys: &BTreeSet<u64>) -> BTreeSet<u64> {
        let assembly = self.replayed(|status| status.last.index);
        let view = assembly.apply.machine().reader().view();
        keys.iter()
            .copied()
            .filter(|key| view.get(key.to_string().as_bytes()).unwrap().is_some())
            .collect()
    }
}

fn log_options() -> kvorum_wal::Options {
    kvorum_wal::Options {
        batch_bytes_max: 16 << 10,
        recover_bytes_max: 16 << 10,
        segment_bytes: 64 << 10,
        ..kvorum_wal::Options::small()
    }
}
