//! A mistake of operators that loses acknowledged writes: a majority comes back from old copies of their directories while
//! the others, who have more, are away.
//!
//! No check of histories can hold then. What must hold: those who agree serve, the others are kept out and say so, and
//! nobody ends.

use std::collections::BTreeMap;

use kvorum_raft::{LogId, MemberId};
use kvorum_replica::history::History;

use crate::env::{Env, Event};
use crate::host::Host;
use crate::marks::Mark;
use crate::nemesis;

type Hosts = BTreeMap<MemberId, Host>;

/// What comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Copy,
    Restore,
    Return,
}

/// The next step of the disaster.
pub(crate) fn go_on(env: &mut Env, hosts: &mut Hosts, step: Step) {
    let majority = hosts.len() / 2 + 1;
    let (restored, away): (Vec<_>, Vec<_>) =
        hosts.values_mut().enumerate().partition(|(at, _)| *at < majority);
    match step {
        Step::Copy => {
            let mut are_copied = true;
            for (_, host) in restored {
                if !host.has_backup() {
                    host.back_up(env);
                }
                are_copied &= host.has_backup();
            }
            // A copy is made between two writes of the log.
            let (step, delay) = match are_copied {
                true => (Step::Restore, 3_000_000),
                false => (Step::Copy, 100),
            };
            env.schedule(delay, Event::Disaster(step));
        }
        Step::Restore => {
            for (_, host) in away {
                host.crash(env, false);
            }
            for (_, host) in restored {
                host.restore_backup(env);
                host.owes_nothing();
                env.schedule(100_000, Event::Boot { host: host.id });
            }
            env.schedule(5_000_000, Event::Disaster(Step::Return));
        }
        Step::Return => {
            for (_, host) in away {
                host.boot(env);
                if let Some(process) = host.process() {
                    let raft = process.replica().raft();
                    let index = raft.commit();
                    let term = raft.term_at(index).expect("the log reaches to the commit");
                    env.committed_before.insert(host.id, LogId { term, index });
                }
            }
        }
    }
}

/// Why the members are not yet where they must be: a majority under one leader, the others kept out and saying so.
pub(crate) fn disorder(env: &mut Env, hosts: &Hosts) -> Option<String> {
    let Some(leader) = nemesis::leader(hosts) else {
        return Some("nobody leads".into());
    };
    let process = hosts[&leader].process().expect("a leader runs");
    let applied = process.machine().applied();
    if process.replica().raft().status().last.index != applied.1 {
        return Some(format!("leader {leader} has not applied its log"));
    }
    for host in hosts.values() {
        let Some(other) = host.process() else {
            return Some(format!("member {} does not run", host.id));
        };
        let follows = other.replica().leader() == leader && other.machine().applied() == applied;
        let is_kept_out = other.net.links.has_conflict() && other.net.report.is_some();
        if !follows && !is_kept_out {
            return Some(format!("member {} neither follows nor says why", host.id));
        }
        if !follows {
            env.reach(Mark::HistoryKeptOut);
        } else if let Some(lost) = env.committed_before.get(&host.id)
            && process
                .machine()
                .terms()
                .at(lost.index)
                .is_some_and(|term| term != lost.term)
        {
            let LogId { term, index } = lost;
            return Some(format!("member {} lost {index}@{term} without a word", host.id));
        }
    }
    None
}

/// Without a disaster, no comparison of two members may find a difference, whatever other faults have done to them.
pub(crate) fn check_no_false_alarm(env: &mut Env, hosts: &Hosts) {
    // A planted bug is there to prove another check.
    if env.disaster || env.bug.is_some() {
        return;
    }
    let processes: Vec<_> = hosts.values().filter_map(Host::process).collect();
    let histories = processes
        .iter()
        .map(|process| History::of(&process.machine().reader().view()));
    let histories: Vec<History> = histories
        .collect::<Result<_, _>>()
        .expect("configurations are intact");
    for (process, own) in processes.iter().zip(&histories) {
        let raft = process.replica().raft();
        let is_sole_voter = raft.latest_configuration().is_sole_voter(process.id);
        for other in &histories {
            let is_beyond = is_sole_voter && other.applied.index > raft.last().index;
            if is_beyond || own.difference(other).is_some() {
                return env.fail(format!(
                    "member {} would refuse its own history: {own:?}, {other:?}",
                    process.id
                ));
            }
        }
    }
}
