//! Three replicas with instant disks and network. Clients write to member 1; the others may have slow appliers,
//! and member 3 may need a snapshot that never arrives.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvorum_model::{Command, LogEntry, MemberRecord, Origin, PutRequest};
use kvorum_mvcc::{ClusterState, FEATURE_LEVEL};
use kvorum_raft::{Entry, LogId, Micros, Raft, Restored, SnapshotMeta, founders_entry};
use kvorum_replica::{
    AdminRequest, ApplyReport, Effect, Input, PeerBody, PeerMessage, Proposal, Replica, Setback, WriteFailure,
};

use crate::common::options;

const MS: Micros = 1000;
/// The limit of the log, in bytes.
const RETAINED: u64 = 8 << 20;

#[derive(Default)]
struct Cluster {
    replicas: Vec<Replica>,
    /// For each member, the entries that wait for its applier, and since when.
    backlogs: [VecDeque<(Entry, Micros)>; 3],
    /// The unanswered writes by their numbers, with the times at which they began.
    in_flight: BTreeMap<u64, Micros>,
    now: Micros,
    writes: u64,
    reports: usize,
    /// Writes that were refused with `Overloaded`.
    shed: usize,
    /// Member 3 hears nothing.
    is_third_cut_off: bool,
    /// The end of the last snapshot that was sent.
    snapshot: Option<LogId>,
    /// The longest time that a write took.
    latency: Micros,
    /// The longest time that an entry waited for an applier.
    lag: Micros,
}

impl Cluster {
    fn new(feature_level: u32) -> Cluster {
        let replica = |id| {
            let mut restored = Restored {
                entries: vec![founders_entry([1, 2, 3])],
                ..Restored::default()
            };
            restored.hard_state.term = 1;
            let mut options = options(MemberRecord {
                id,
                ..MemberRecord::default()
            });
            (options.raft.seed, options.raft.cache_bytes_max) = (id, 1 << 30);
            options.raft.retain_bytes_max = RETAINED;
            options.raft.entry_bytes_max = 2 << 20;
            // Ten writes in 50 ms are a light load.
            options.forward_bytes_max = 64 * 1024;
            let raft = Raft::new(options.raft.clone(), restored, 0).unwrap();
            let cluster = Arc::new(ClusterState {
                feature_level,
                uuid: 9,
                ..ClusterState::default()
            });
            Replica::new(options, raft, ApplyReport::default(), cluster, 0, 0)
        };
        let mut cluster = Cluster {
            replicas: (1..=3).map(replica).collect(),
            ..Cluster::default()
        };
        cluster.run(5000, 0, 10);
        cluster
    }

    /// Runs for `ms` with this many writes in flight. Each ms, member 1 applies ten entries, and the others `slow`.
    fn run(&mut self, ms: u64, clients: usize, slow: usize) {
        self.run_at(ms, clients, [10, slow, slow]);
    }

    /// The same with the entries that each member applies in a ms.
    fn run_at(&mut self, ms: u64, clients: usize, speeds: [usize; 3]) {
        for _ in 0..ms {
            self.now += MS;
            let writes = (self.in_flight.len()..clients).map(|_| self.write()).collect();
            self.step(0, Input::Propose(writes));
            for (at, entries) in speeds.into_iter().enumerate() {
                if self.now >= self.replicas[at].next_deadline() {
                    self.step(at, Input::Tick);
                }
                (0..entries).for_each(|_| self.apply(at));
            }
        }
    }

    fn write(&mut self) -> Proposal {
        self.writes += 1;
        let seq = self.writes;
        self.in_flight.insert(seq, self.now);
        let envelope = LogEntry {
            time_ms: 0,
            origin: Origin {
                seq,
                ..Origin::default()
            },
            once: None,
            caller: None,
            command: Command::Put(PutRequest {
                key: vec![1; 50].into(),
                ..PutRequest::default()
            }),
        };
        Proposal {
            seq,
            command: envelope.encode(),
            deadline: self.now + 5000 * MS,
        }
    }

    fn apply(&mut self, at: usize) {
        let Some((
            Entry {
                term, index, data, ..
            },
            since,
        )) = self.backlogs[at].pop_front()
        else {
            return;
        };
        self.lag = self.lag.max(self.now - since);
        if at == 0
            && let Some(begun) = self
                .in_flight
                .remove(&LogEntry::peek_origin(&data).unwrap_or_default().seq)
        {
            assert!(
                self.in_flight.values().all(|other| *other >= begun),
                "a write overtook another"
            );
            self.latency = self.latency.max(self.now - begun);
        }
        let applied = LogId { term, index };
        self.step(
            at,
            Input::Applied(ApplyReport {
                applied,
                // Only the tests of snapshots purge the log.
                flushed: index * u64::from(self.is_third_cut_off || self.snapshot.is_some()),
                digests: index
                    .is_multiple_of(1024)
                    .then_some((index, 0))
                    .into_iter()
                    .collect(),
                ..ApplyReport::default()
            }),
        );
    }

    fn step(&mut self, at: usize, input: Input) {
        let mut inputs = VecDeque::from([(at, input)]);
        while let Some((at, input)) = inputs.pop_front() {
            let mut effects = Vec::new();
            self.replicas[at].step(self.now, input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(persist) => inputs.push_back((at, Input::Persisted(persist.seq))),
                    Effect::Send(message) if message.to == 3 && self.is_third_cut_off => {}
                    Effect::BuildSnapshot { peer, .. } => {
                        let raft = self.replicas[at].raft();
                        let (term, index) = (raft.term(), raft.applied());
                        let (last, configuration) =
                            (LogId { term, index }, raft.latest_configuration().clone());
                        self.snapshot = Some(last);
                        let meta = SnapshotMeta { last, configuration };
                        inputs.push_back((at, Input::SnapshotBuilt { peer, meta }));
                    }
                    Effect::Send(message) => {
                        self.reports += usize::from(matches!(message.body, PeerBody::Lag(_)));
                        inputs.push_back((message.to as usize - 1, Input::Peer(message)));
                    }
                    Effect::Apply(entries) => {
                        self.backlogs[at].extend(entries.into_iter().map(|entry| (entry, self.now)))
                    }
                    Effect::WritesFailed {
                        seqs,
                        why: WriteFailure::Stopping,
                    } => self.in_flight.retain(|seq, _| !seqs.contains(seq)),
                    Effect::WritesFailed {
                        seqs,
                        why: WriteFailure::Overloaded,
                    } if at == 2 => self.shed += seqs.len(),
                    Effect::WritesFailed { .. } | Effect::Fatal(_) => panic!("{effect:?}"),
                    _ => {}
                }
            }
        }
    }

    fn report(&mut self, lag: Micros) {
        for from in [2, 3] {
            let body = PeerBody::Lag(lag);
            self.step(0, Input::Peer(PeerMessage { from, to: 1, body }));
        }
    }

    /// Writes so many MiB, one each sweep.
    fn fill(&mut self, mebibytes: usize) {
        for _ in 0..mebibytes {
            let mut write = self.write();
            write.command = [&write.command[..], &[0; 1 << 20]].concat().into();
            self.step(0, Input::Propose(vec![write]));
            self.run(50, 0, 10);
        }
    }

    /// Member 1 leads, and has begun to send a snapshot to member 3. Returns the snapshot's index, too.
    fn with_transfer(free_bytes: u64) -> (Cluster, u64) {
        let mut cluster = Cluster::new(FEATURE_LEVEL);
        cluster.lead(1);
        cluster.replicas[0].note_space(free_bytes, 0);
        cluster.is_third_cut_off = true;
        cluster.fill(12);
        cluster.is_third_cut_off = false;
        cluster.run(500, 0, 10);
        let index = cluster.snapshot.unwrap().index;
        (cluster, index)
    }

    /// Whether the leader's log has all entries above this index.
    fn has_log_above(&self, index: u64) -> bool {
        self.replicas[0].status().first <= index + 1
    }

    /// Transfers leadership to this member.
    fn lead(&mut self, id: u64) {
        let leader = self.replicas[0].leader() as usize - 1;
        let (request, deadline) = (AdminRequest::Transfer(id), self.now + 1000 * MS);
        self.step(
            leader,
            Input::Admin {
                id: 1,
                request,
                deadline,
            },
        );
        self.run(200, 0, 10);
        assert_eq!(self.replicas[0].leader(), id);
    }
}

#[test]
fn a_heavy_load_runs_at_the_speed_of_the_appliers_of_a_majority() {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    // Uses up the credit.
    cluster.run(500, 10, 10);
    let before = cluster.writes;
    cluster.run(3000, 50, 2);
    assert!(
        cluster.lag < 250 * MS && cluster.latency < 250 * MS,
        "{} {}",
        cluster.lag,
        cluster.latency
    );
    assert!(
        (5400..6600).contains(&(cluster.writes - before)),
        "{}",
        cluster.writes
    );
    let health = cluster.replicas[0].health();
    assert!(health.write_delay > 0 && health.writes_delayed > 0, "{health:?}");
    assert_eq!(health.lagging, [2, 3]);
}

#[test]
fn a_member_that_no_majority_needs_delays_nobody() {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    cluster.lead(1);
    // Uses up the credit.
    cluster.run(500, 10, 10);
    let before = cluster.writes;
    cluster.run_at(3000, 50, [10, 10, 2]);
    assert!(cluster.reports > 0);
    assert!(cluster.writes - before >= 30_000, "{}", cluster.writes - before);
    assert_eq!(cluster.replicas[0].health().writes_delayed, 0);
}

#[test]
fn a_follower_that_is_far_behind_sheds_its_clients_until_it_has_caught_up() {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    cluster.lead(1);
    let is_shed = |cluster: &mut Cluster| {
        let (write, before) = (cluster.write(), cluster.shed);
        cluster.in_flight.remove(&write.seq);
        cluster.step(2, Input::Propose(vec![write]));
        cluster.shed > before
    };
    cluster.run_at(2500, 1, [10, 10, 0]);
    assert!(!is_shed(&mut cluster));
    cluster.run_at(1000, 1, [10, 10, 0]);
    assert!(is_shed(&mut cluster));
    assert_eq!(cluster.replicas[2].health().requests_shed, 1);
    cluster.run(1000, 1, 10);
    assert!(!is_shed(&mut cluster));
}

#[test]
fn a_leader_with_a_slow_applier_hands_over_only_to_a_faster_majority() {
    for (speeds, hands_over) in [([10, 10, 0], true), ([10, 0, 0], false)] {
        let mut cluster = Cluster::new(FEATURE_LEVEL);
        cluster.lead(3);
        cluster.run_at(4000, 1, speeds);
        assert_eq!(cluster.replicas[0].leader() != 3, hands_over, "{speeds:?}");
    }
}

#[test]
fn older_members_get_no_reports_and_the_lag_grows() {
    let mut cluster = Cluster::new(3);
    cluster.run(3000, 50, 2);
    assert_eq!(cluster.reports, 0);
    assert!(cluster.lag > 1000 * MS, "{}", cluster.lag);
}

#[test]
fn a_member_that_stalls_or_is_far_behind_delays_nothing() {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    cluster.run(100, 50, 2);
    assert!(cluster.reports > 0);
    cluster.run(400, 50, 0);
    let before = cluster.writes;
    cluster.run(3000, 50, 0);
    cluster.run(1000, 50, 1);
    assert!(cluster.writes - before > 39_000, "{}", cluster.writes - before);
}

#[test]
fn a_light_load_is_not_delayed() {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    cluster.report(3000 * MS);
    for _ in 0..100 {
        cluster.run(1, 1, 10);
        assert!(cluster.in_flight.is_empty());
        cluster.run(9, 0, 10);
    }
}

#[test]
fn a_delay_ends_with_the_lag_the_connection_the_member_or_halfway_to_the_deadline() {
    let ends: [fn(&mut Cluster); 4] = [
        |cluster| cluster.report(0),
        |cluster| {
            cluster.step(
                0,
                Input::Unreachable {
                    peer: 3,
                    handed: 0,
                    unsent: Vec::new(),
                },
            )
        },
        |cluster| cluster.step(0, Input::Stopping),
        |cluster| cluster.run(2200, 0, 10),
    ];
    for end in ends {
        let mut cluster = Cluster::new(FEATURE_LEVEL);
        // Uses up the credit.
        cluster.run(500, 10, 10);
        cluster.report(3000 * MS);
        cluster.run(1, 2000, 10);
        cluster.run(300, 0, 10);
        assert!(cluster.in_flight.len() > 1800);
        end(&mut cluster);
        cluster.run(220, 0, 10);
        assert!(cluster.in_flight.is_empty());
    }
}

#[test]
fn a_write_that_is_canceled_during_its_delay_is_not_proposed() {
    let mut cluster = Cluster::new(FEATURE_LEVEL);
    cluster.report(3000 * MS);
    cluster.run(1, 4000, 10);
    let replica = &mut cluster.replicas[0];
    replica.cancel_write(cluster.writes, cluster.now + 5000 * MS);
    let report = PeerMessage {
        from: 2,
        to: 1,
        body: PeerBody::Lag(0),
    };
    let mut effects = Vec::new();
    replica.step(cluster.now + 10 * MS, Input::Peer(report), &mut effects);
    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::WritesFailed { seqs, .. } if *seqs == [cluster.writes]))
    );
}

#[test]
fn the_log_is_kept_for_a_transfer_up_to_five_times_its_limit_and_within_half_of_the_free_space() {
    for (free_mib, bound_mib) in [(1000, 40), (24, 20)] {
        let (mut cluster, index) = Cluster::with_transfer(free_mib << 20);
        cluster.fill(bound_mib - 1);
        assert!(cluster.has_log_above(index) && cluster.replicas[0].health().setbacks.is_empty());
        cluster.fill(3);
        assert!(!cluster.has_log_above(index));
        let setback = Setback::LogBound((bound_mib as u64) << 20);
        assert_eq!(cluster.replicas[0].health().setbacks, [(3, setback)].into());
    }
}

#[test]
fn the_log_is_kept_for_a_transfer_only_while_it_makes_progress() {
    let (mut cluster, index) = Cluster::with_transfer(1 << 40);
    cluster.fill(12);
    cluster.run(50_000, 0, 10);
    cluster.replicas[0].note_snapshot_progress(3);
    cluster.run(50_000, 0, 10);
    assert!(cluster.has_log_above(index));
    cluster.run(11_000, 0, 10);
    assert!(!cluster.has_log_above(index));
    assert_eq!(
        cluster.replicas[0].health().setbacks,
        [(3, Setback::Stalled)].into()
    );
}
