//! Worlds with one sick member and no other fault, in which the healthy majority must keep its speed.
//!
//! Clients use only the healthy members. Their rate is measured before the member falls sick, and again while it is sick.
//! The world then ends like any other: it is healed, and the checkers judge it.

use std::collections::BTreeMap;

use kvorum_raft::{Index, MemberId, Micros};

use crate::env::{Env, Event};
use crate::host::Host;
use crate::log_rot::rot_old_entries;
use crate::nemesis;
use crate::profile::Profile;
use crate::world::{Plan, Report, Script, run_with};

const SECOND: Micros = 1_000_000;
/// The healthy members keep at least this much of their rate, in percent.
const RATE_MIN: u64 = 80;

/// How a member is sick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// Each write of its log takes 500 ms longer. It is a follower, or with an even seed the leader.
    ///
    /// Planted bug: the lag of one member counts as that of a majority.
    SlowDisk,
    /// It needs a snapshot, and clients write more during the transfer than the log's limit holds.
    ///
    /// Planted bug: the leader is not told that its disk has room for more log.
    SlowTransfer,
    /// It leads, and its store is damaged.
    ///
    /// Planted bug: the replica is not told, and leads on.
    DamagedStore,
    /// Entries that its store has are damaged in its log, and it restarts.
    ///
    /// Planted bug: any damage in the log prevents the start.
    DamagedLog,
    /// It needs entries that are damaged in the leader's log.
    ///
    /// Planted bug: the failed read stops the leader.
    UnreadableEntry,
}

impl Trial {
    /// All of them.
    pub const ALL: &[Trial] = &[
        Trial::SlowDisk,
        Trial::SlowTransfer,
        Trial::DamagedStore,
        Trial::DamagedLog,
        Trial::UnreadableEntry,
    ];

    fn rots_a_log(self) -> bool {
        matches!(self, Trial::DamagedLog | Trial::UnreadableEntry)
    }

    /// Runs the world of this seed.
    pub fn run(self, seed: u64) -> Report {
        self.play(seed, false)
    }

    /// Runs the world of this seed with the planted bug, so it must fail.
    pub fn run_with_bug(self, seed: u64) -> Report {
        self.play(seed, true)
    }

    fn play(self, seed: u64, has_bug: bool) -> Report {
        run_with(&Trial::plan(seed), Some(self.script(seed, has_bug)))
    }

    pub(crate) fn plan(seed: u64) -> Plan {
        Plan {
            duration: 16 * SECOND,
            ..Plan::new(seed)
        }
    }

    pub(crate) fn script(self, seed: u64, has_bug: bool) -> Script {
        let running = Running {
            trial: self,
            has_bug,
            hits_leader: self == Trial::DamagedStore || (self == Trial::SlowDisk && seed.is_multiple_of(2)),
            sick: 0,
            entries: 0,
            healthy_rate: 0,
            installed: 0,
        };
        Script::Trial(running)
    }
}

/// The steps of a trial, in order.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    CountHealthy,
    FallSick,
    RotLog,
    CountSick,
    Judge,
}

/// A trial under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Running {
    trial: Trial,
    has_bug: bool,
    /// Whether the leader is the member that falls sick.
    hits_leader: bool,
    /// The member that is sick, or will be; 0 until it is chosen.
    pub sick: MemberId,
    /// The entries that were applied at the last step.
    entries: Index,
    /// The entries that were applied while all were healthy, in as much time as is counted later.
    healthy_rate: u64,
    /// The snapshots that the member has installed since it fell sick. The log is so short that others may need one, too.
    installed: u64,
}

impl Running {
    /// Makes a drawn profile quiet and fast, so that rates depend on the sick member alone.
    pub(crate) fn shape(profile: &mut Profile) {
        profile.faults.clear();
        (profile.clients, profile.think, profile.value_bytes_max) = (8, 25_000, 200);
        (profile.link, profile.fifo, profile.disk, profile.apply) = (100, false, 200, 50);
        (profile.election_timeout, profile.heartbeat_interval) = (500_000, 100_000);
        (profile.flush_one_in, profile.retain_bytes_max) = (2, 8 << 10);
        // The log counts its size in steps of a 64th of its cache. If one step exceeded the limit, the leader would at times
        // keep nothing for a follower that lacks a single entry.
        profile.cache_bytes_max = profile.cache_bytes_max.min(64 << 10);
    }

    pub(crate) fn begin(self, env: &mut Env) {
        // A member that is only slow must not fall out of the log: snapshots are another trial.
        if self.trial == Trial::SlowDisk {
            env.profile.retain_bytes_max = 1 << 30;
        }
        // Old entries must stay in the log, and not in memory.
        if self.trial.rots_a_log() {
            env.profile.retain_bytes_max = 1 << 30;
            env.profile.cache_bytes_max = 4 << 10;
            env.schedule(8 * SECOND, Event::Trial(Step::RotLog));
        }
        (env.calm, env.trial) = (true, Some(self));
        let steps = [
            (4, Step::CountHealthy),
            (7, Step::FallSick),
            (12, Step::CountSick),
            (15, Step::Judge),
        ];
        for (at, step) in steps {
            env.schedule(at * SECOND, Event::Trial(step));
        }
    }
}

impl Env {
    /// `member` has installed a snapshot.
    pub(crate) fn note_install(&mut self, member: MemberId) {
        if let Some(running) = self.trial.as_mut().filter(|running| running.sick == member) {
            running.installed += 1;
        }
    }

    /// Whether this world has the planted bug of `trial`.
    pub(crate) fn has_bug_of(&self, trial: Trial) -> bool {
        self.trial
            .as_ref()
            .is_some_and(|running| running.trial == trial && running.has_bug)
    }
}

pub(crate) fn go_on(env: &mut Env, hosts: &mut BTreeMap<MemberId, Host>, step: Step) {
    let mut running = env.trial.expect("steps belong to a trial");
    let entries = env.truth.last() - running.entries;
    match step {
        Step::CountHealthy => match nemesis::leader(hosts) {
            Some(leader) if running.hits_leader => running.sick = leader,
            Some(leader) => running.sick = *hosts.keys().find(|id| **id != leader).expect("there are three"),
            None => env.fail("a healthy cluster has no leader".into()),
        },
        Step::CountSick => {}
        Step::FallSick => {
            running.healthy_rate = entries;
            running.installed = 0;
            if running.trial.rots_a_log() {
                for process in hosts.values_mut().filter_map(Host::process_mut) {
                    process.assembly.replica.keep_log(0);
                }
            }
            fall_sick(
                env,
                hosts.get_mut(&running.sick).expect("hosts stay"),
                running.trial,
            );
        }
        Step::RotLog => rot_log(env, hosts, &running),
        Step::Judge => {
            let verdict = judge(env, hosts, &running, entries);
            env.must(verdict);
            running.sick = 0;
        }
    }
    running.entries = env.truth.last();
    env.trial = Some(running);
}

fn fall_sick(env: &mut Env, host: &mut Host, trial: Trial) {
    env.note(format_args!("{} falls sick: {trial:?}", host.id));
    match trial {
        Trial::SlowDisk => {
            host.disk_delay = 500_000;
            host.apply_disk_weather();
        }
        Trial::SlowTransfer => {
            host.crash(env, false);
            env.net.transfer_delay = 30_000;
            env.schedule(2 * SECOND, Event::Boot { host: host.id });
        }
        Trial::DamagedStore => host.process_mut().expect("nothing has ended it").find_damage(env),
        Trial::DamagedLog => {}
        Trial::UnreadableEntry => host.crash(env, false),
    }
}

/// Damages entries that were written since the member fell sick, and restarts it.
fn rot_log(env: &mut Env, hosts: &mut BTreeMap<MemberId, Host>, running: &Running) {
    let owner = match running.trial {
        Trial::UnreadableEntry => nemesis::leader(hosts).expect("the majority is healthy"),
        _ => running.sick,
    };
    rot_old_entries(env, &hosts[&owner].process().expect("nothing has ended it").disk);
    hosts.get_mut(&running.sick).expect("hosts stay").crash(env, true);
    env.schedule(SECOND / 10, Event::Boot { host: running.sick });
}

fn judge(env: &Env, hosts: &BTreeMap<MemberId, Host>, running: &Running, rate: u64) -> Result<(), String> {
    let Running {
        trial,
        sick,
        healthy_rate,
        ..
    } = *running;
    if healthy_rate == 0 || rate * 100 < healthy_rate * RATE_MIN {
        return Err(format!(
            "the healthy majority applies {rate} entries while member {sick} is sick, and applied {healthy_rate} before"
        ));
    }
    let installed = running.installed;
    let applied = hosts[&sick]
        .process()
        .map_or(0, |process| process.machine().applied().1);
    let needed_snapshots = u64::from(trial != Trial::DamagedLog);
    // The counting began three seconds ago.
    let has_recovered = installed == needed_snapshots && applied > running.entries;
    if trial != Trial::SlowDisk && !has_recovered {
        return Err(format!(
            "member {sick} has applied {applied} of {} entries after {installed} snapshots",
            env.truth.last()
        ));
    }
    Ok(())
}
