//! Worlds in which the disks fill up, and an operator follows the manual.
//!
//! A client writes until the disks or the quota refuse. A lease with many keys ends, and the operator deletes most keys in portions,
//! with a compaction after each. Meanwhile members are killed, and another program may take all free space for a while.
//!
//! No member may stop or fail to start, and the cluster must accept writes again without a larger disk. A minority may need one. In
//! the end, each member must have exactly the keys that were acknowledged and not deleted.

mod keys;

use std::collections::BTreeMap;

use kvorum_model::{Command, Error, Revision};
use kvorum_raft::{MemberId, Micros};
use kvorum_replica::space::StoreSpace;

use self::keys::{FOLDERS, Keys, LEASE};
use crate::clients::{Answer, Request};
use crate::env::{Env, Event};
use crate::host::Host;
use crate::nemesis;
use crate::process::Process;
use crate::space::{DiskPlan, ProcessSpace};
use crate::volume::SCALE;
use crate::world::{Plan, Report, Script, run_with};

type Hosts = BTreeMap<MemberId, Host>;

const SECOND: Micros = 1_000_000;
/// Each stage must end within this time.
const STAGE_PATIENCE: Micros = 90 * SECOND;
const LOOK_INTERVAL: Micros = 200_000;
/// An applier that is stuck for this long is killed. It cannot go on in another way: see [`crate::space`].
const STUCK_MAX: Micros = 3 * SECOND;
/// After so many unknown outcomes in a row, the operator repeats a request only once in a second. Each attempt takes a block
/// of the log, and a simulated segment has 16 blocks where a real one has thousands.
const QUICK_REPEATS: u32 = 10;
/// The folders that the operator deletes.
const DELETED_FOLDERS: u32 = FOLDERS / 8 * 7;

/// A planted bug in the handling of a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceBug {
    /// The applier stops when the store refuses a batch.
    FullStoreIsFatal,
    /// A start writes tombstones for the parts of an unfinished deletion.
    StartRollsBack,
    /// The leader accepts a deletion of any size.
    DeletionsUnchecked,
    /// The reserve has no room for the ends of leases.
    NoRoomForLeases,
    /// The purge that would free the log's segments stays queued behind a write that needs them.
    PurgeWaitsForWrites,
    /// The log keeps the spare segments that a start has taken from the store's reserve.
    LogKeepsSpares,
}

/// Runs the world of this seed, in which the disks fill up.
pub fn run_filling(seed: u64, bug: Option<SpaceBug>) -> Report {
    run_with(&plan(seed), Some(Script::Filling(bug)))
}

pub(crate) fn plan(seed: u64) -> Plan {
    let members = if seed.is_multiple_of(3) { 1 } else { 3 };
    Plan {
        founders: members..=members,
        ..Plan::new(seed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Grant,
    Fill,
    EndLease,
    Delete,
    Compact(Revision),
    Resume,
    Verify,
    Done,
}

/// The only client of such a world, and the source of its faults.
pub(crate) struct Operator {
    stage: Stage,
    stage_began: Micros,
    /// Numbers the requests. The answers to earlier ones come too late.
    attempt: u64,
    unknown_in_a_row: u32,
    keys: Keys,
    /// Whether the lease runs out, instead of being revoked.
    lease_expires: bool,
    /// Whether the lease ends before the keys are deleted, or only after the first portion.
    lease_ends_first: bool,
    /// The folders below this one are deleted.
    next_folder: u32,
    portion_folders: u32,
    /// Until then, another program keeps the space that it has taken.
    squeezed_until: Micros,
    faults_left: u64,
}

impl Operator {
    /// Draws the disks and the data of a world, and schedules the first steps.
    pub(crate) fn begin(env: &mut Env, bug: Option<SpaceBug>) -> Operator {
        env.calm = true;
        env.profile.value_bytes_max = SCALE.mib(1);
        env.profile.retain_bytes_max = SCALE.mib(64);
        let capacity_min = SCALE.mib(env.random.between(560, 800));
        env.disks = Some(DiskPlan {
            capacity_min,
            capacity_max: capacity_min + SCALE.mib(*env.random.pick(&[0, 30, 300])),
            quota_bytes: SCALE.mib(*env.random.pick(&[0, 0, 0, 100])),
            bug,
        });
        env.schedule(3 * SECOND, Event::Turn { client: 0 });
        env.schedule(LOOK_INTERVAL, Event::Look);
        Operator {
            stage: Stage::Grant,
            stage_began: 0,
            attempt: 0,
            unknown_in_a_row: 0,
            keys: Keys::draw(&mut env.random),
            lease_expires: env.random.one_in(3),
            lease_ends_first: env.random.one_in(2),
            next_folder: 0,
            portion_folders: DELETED_FOLDERS,
            squeezed_until: 0,
            faults_left: env.random.below(6),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Handles an event of a client, or a look at the world. Returns any other event.
    pub(crate) fn handle(&mut self, env: &mut Env, hosts: &mut Hosts, event: Event) -> Option<Event> {
        match event {
            Event::Turn { .. } => self.send(env, hosts),
            Event::Answer { attempt, answer, .. } if attempt == self.attempt => {
                self.answered(env, hosts, answer)
            }
            Event::Timeout { attempt, .. } if attempt == self.attempt => {
                self.answered(env, hosts, Answer::Unknown)
            }
            Event::Answer { .. } | Event::Timeout { .. } => {}
            Event::Look => self.look(env, hosts),
            other => return Some(other),
        }
        None
    }

    fn enter(&mut self, env: &mut Env, stage: Stage) {
        env.note(format_args!("the operator goes on: {stage:?}"));
        self.stage = stage;
        self.stage_began = env.now;
    }

    fn portion_end(&self) -> u32 {
        DELETED_FOLDERS.min(self.next_folder + self.portion_folders)
    }

    fn send(&mut self, env: &mut Env, hosts: &Hosts) {
        let has_lease = |id| {
            hosts[&id]
                .process()
                .is_some_and(|leader| !leader.machine().leases().is_empty())
        };
        let command = match self.stage {
            Stage::Grant => Command::LeaseGrant {
                id: LEASE,
                ttl_s: if self.lease_expires { 5 } else { 3600 },
            },
            Stage::Fill | Stage::Resume => self.keys.next_puts(&mut env.random),
            Stage::EndLease if self.lease_expires && nemesis::leader(hosts).is_none_or(has_lease) => {
                return env.schedule(LOOK_INTERVAL, Event::Turn { client: 0 });
            }
            Stage::EndLease => Command::LeaseRevoke {
                id: LEASE,
                expiry: None,
            },
            Stage::Delete => keys::deletion(self.next_folder..self.portion_end()),
            Stage::Compact(revision) => Command::Compact(revision),
            Stage::Verify | Stage::Done => return,
        };
        let members: Vec<MemberId> = hosts.keys().copied().collect();
        let request = Request::Write {
            command,
            once: None,
            patience: SECOND,
        };
        env.ask(0, self.attempt, &members, SECOND, request);
    }

    fn answered(&mut self, env: &mut Env, hosts: &mut Hosts, answer: Answer) {
        self.attempt += 1;
        self.keys.note_answer(&answer);
        // Most faults come right after a deletion, when a part of it is not flushed yet.
        let odds = match (self.stage, &answer) {
            (Stage::EndLease | Stage::Delete, Answer::Applied { .. }) => 3,
            _ => 150,
        };
        if self.faults_left > 0 && env.random.one_in(odds) {
            self.faults_left -= 1;
            self.strike(env, hosts);
        }

        self.unknown_in_a_row = match answer {
            Answer::Unknown => self.unknown_in_a_row + 1,
            _ => 0,
        };
        let pause = match answer {
            Answer::Applied { .. } => 10_000,
            _ if self.unknown_in_a_row > QUICK_REPEATS => SECOND,
            _ => 100_000,
        };
        env.schedule(pause, Event::Turn { client: 0 });
        match answer {
            Answer::Applied { revision, result } => self.applied(env, revision, result.err()),
            Answer::NotApplied if self.stage == Stage::Delete => {
                self.portion_folders = self.portion_folders.div_ceil(2)
            }
            Answer::NotApplied
                if self.stage == Stage::Fill && env.now > self.squeezed_until + SECOND && is_full(hosts) =>
            {
                check_quota(env, hosts);
                if env.random.one_in(4) {
                    self.squeeze(env, hosts);
                }
                self.enter(
                    env,
                    if self.lease_ends_first {
                        Stage::EndLease
                    } else {
                        Stage::Delete
                    },
                );
            }
            _ => {}
        }
    }

    fn applied(&mut self, env: &mut Env, revision: Revision, error: Option<Error>) {
        let next = match (self.stage, error) {
            (Stage::Grant, None | Some(Error::LeaseExists)) => Stage::Fill,
            (Stage::Fill, None) => return,
            (Stage::Fill, Some(Error::LeaseNotFound)) => return self.keys.note_lease_ended(),
            (Stage::EndLease, None | Some(Error::LeaseNotFound)) => {
                self.keys.note_lease_ended();
                Stage::Compact(revision)
            }
            (Stage::Delete, None) => {
                self.next_folder = self.portion_end();
                self.portion_folders *= 2;
                self.keys.note_deleted_below(self.next_folder);
                if self.keys.has_lease() {
                    Stage::EndLease
                } else {
                    Stage::Compact(revision)
                }
            }
            (Stage::Compact(_), None | Some(Error::Compacted)) if self.next_folder < DELETED_FOLDERS => {
                Stage::Delete
            }
            (Stage::Compact(_), None | Some(Error::Compacted)) => Stage::Resume,
            (Stage::Resume, None) => Stage::Verify,
            (stage, error) => {
                return env.fail(format!("the operator's request in {stage:?} fails: {error:?}"));
            }
        };
        self.enter(env, next);
    }

    /// Kills one member or all of them. Sometimes they find no free byte at their start.
    fn strike(&mut self, env: &mut Env, hosts: &mut Hosts) {
        if env.random.one_in(3) {
            self.squeeze(env, hosts);
        }
        let victim = env.random.below(hosts.len() as u64) as usize;
        let hits_all = env.random.one_in(2);
        for (at, host) in hosts.values_mut().enumerate() {
            if hits_all || at == victim {
                restart(env, host);
            }
        }
    }

    /// Another program takes the free space of all members for a while.
    fn squeeze(&mut self, env: &mut Env, hosts: &Hosts) {
        env.note(format_args!("another program fills the disks"));
        self.squeezed_until = env.now + env.random.between(SECOND, 4 * SECOND);
        for volume in hosts.values().filter_map(|host| host.volume.as_ref()) {
            let free_bytes = volume.free_bytes();
            volume.usage().foreign_bytes += free_bytes;
        }
    }

    fn look(&mut self, env: &mut Env, hosts: &mut Hosts) {
        env.schedule(LOOK_INTERVAL, Event::Look);
        let full: Vec<MemberId> = processes(hosts)
            .filter(|process| space_of(process).is_full)
            .map(|process| process.id)
            .collect();
        for host in hosts.values_mut() {
            let volume = host.volume.as_ref().expect("each disk can fill up");
            if env.now >= self.squeezed_until {
                volume.usage().foreign_bytes = 0;
            }
            // A member whose disk is smaller than those of a quorum may have used its reserve, or lack the room for a snapshot.
            if self.stage == Stage::Verify {
                volume.usage().capacity = SCALE.mib(1 << 20);
            }

            // A real leader asks its hindered peers whether their disks are full.
            let Some(process) = host.process_mut() else {
                continue;
            };
            let mut hindered = process.replica().health().needed_hindered;
            hindered.retain(|peer| full.contains(peer));
            process.assembly.replica.note_full_peers(hindered);
            if space_of(process)
                .stuck_since
                .is_some_and(|since| env.now > since + STUCK_MAX)
            {
                restart(env, host);
            }
        }

        let has_caught_up =
            |process: &Process| !process.apply_busy && process.machine().applied().1 == env.truth.last();
        if self.stage == Stage::Verify
            && hosts
                .values()
                .all(|host| host.process().is_some_and(has_caught_up))
        {
            for process in processes(hosts) {
                let verdict = self.keys.check(&process.machine().reader().view());
                env.must(verdict.map_err(|why| format!("member {}: {why}", process.id)));
            }
            self.enter(env, Stage::Done);
        } else if env.now > self.stage_began + STAGE_PATIENCE {
            let states: Vec<String> = processes(hosts).map(describe).collect();
            env.fail(format!(
                "the cluster does not recover, and stays in {:?}:\n  {}",
                self.stage,
                states.join("\n  ")
            ));
        }
    }
}

fn processes(hosts: &Hosts) -> impl Iterator<Item = &Process> {
    hosts.values().filter_map(Host::process)
}

fn space_of(process: &Process) -> &ProcessSpace {
    process.space.as_ref().expect("each disk can fill up")
}

/// Whether a majority has reached its reserve or its quota.
fn is_full(hosts: &Hosts) -> bool {
    let full = processes(hosts)
        .map(space_of)
        .filter(|space| space.is_full || space.is_at_quota());
    full.count() > hosts.len() / 2
}

/// Checks that the quota has stopped the puts before the stores reached twice its size, unless the end of the lease has added to them.
fn check_quota(env: &mut Env, hosts: &Hosts) {
    let quota_bytes = env.disks.map_or(0, |plan| plan.quota_bytes);
    for process in processes(hosts).filter(|process| !process.machine().leases().is_empty()) {
        let bytes = process.machine().store().upkeep().bytes_in_use;
        if quota_bytes > 0 && bytes > 2 * quota_bytes {
            env.fail(format!(
                "member {} has {bytes} bytes, and a quota of {quota_bytes}",
                process.id
            ));
        }
    }
}

fn restart(env: &mut Env, host: &mut Host) {
    let power = env.random.one_in(2);
    host.crash(env, power);
    let delay = env.random.about(200_000);
    env.schedule(delay, Event::Boot { host: host.id });
}

fn describe(process: &Process) -> String {
    let raft = process.replica().raft();
    format!(
        "{}: leader {}, log to {}, applied {}, flushed {}; {}",
        process.id,
        raft.leader(),
        raft.last().index,
        process.machine().applied().1,
        process.machine().flushed(),
        space_of(process).describe()
    )
}
