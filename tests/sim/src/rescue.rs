//! Worlds in which all members but one are lost, and an operator starts the survivor with `--force-new-cluster`.
//!
//! The loss comes while the survivor's log has an uncommitted end, usually with a change of the membership. The survivor has
//! every entry that any member has applied. So no acknowledged write is lost, and all checks of other worlds still apply.
//! The faults go on afterwards: the survivor crashes, new members join it, and the cluster may be lost again.

use std::collections::BTreeMap;

use kvorum_raft::{MemberId, Micros};
use kvorum_replica::recovery::{is_removal_final, sole_voter_write};
use kvorum_wal::disk::Fault as DiskFault;

use crate::env::{Env, Event};
use crate::host::Host;
use crate::profile::Fault;
use crate::storage::LogWork;

/// The next loss of a cluster.
#[derive(Debug)]
pub(crate) struct Rescue {
    not_before: Micros,
    needs_member_change: bool,
}

impl Rescue {
    pub(crate) fn begin(env: &mut Env) -> Rescue {
        let faults = &mut env.profile.faults;
        // A directory from before the force belongs to the old cluster. `tests/forks` covers such returns.
        faults.retain(|fault| !matches!(fault, Fault::OldBackup | Fault::Copy));
        faults.extend([Fault::Kill, Fault::PowerLoss]);
        faults.extend(vec![Fault::Membership; faults.len()]);
        Rescue::draw(env)
    }

    fn draw(env: &mut Env) -> Rescue {
        Rescue {
            not_before: env.now + env.random.below(8_000_000),
            needs_member_change: !env.random.one_in(4),
        }
    }

    /// Runs after each event, because a change stays uncommitted only for a moment.
    pub(crate) fn look(&mut self, env: &mut Env, hosts: &mut BTreeMap<MemberId, Host>) {
        // The chance lets some changes reach their followers, or their second entry.
        if env.calm || env.now < self.not_before || !env.random.one_in(16) {
            return;
        }
        let fit = hosts.values().filter(|host| self.can_survive(env, host));
        let fit: Vec<MemberId> = fit.map(|host| host.id).collect();
        if fit.is_empty() {
            return;
        }
        let survivor = *env.random.pick(&fit);
        for host in hosts.values_mut().filter(|host| host.id != survivor) {
            host.destroy(env);
        }
        let host = hosts.get_mut(&survivor).expect("hosts stay");
        let power = env.random.one_in(2);
        host.crash(env, power);
        if env.random.one_in(3) {
            force(env, host, true);
        }
        force(env, host, false);
        host.boot(env);
        if env.random.one_in(2) {
            // This crash comes at about the time at which the survivor commits its log.
            let delay = env
                .random
                .about(4 * env.profile.disk + 2 * env.profile.slowness.round());
            env.schedule(
                delay,
                Event::Crash {
                    host: survivor,
                    power,
                },
            );
        }
        *self = Rescue::draw(env);
    }

    fn can_survive(&self, env: &Env, host: &Host) -> bool {
        let Some(process) = host.process().filter(|_| host.is_healthy() && host.is_alive()) else {
            return false;
        };
        let raft = process.replica().raft();
        let mut unwritten = process.log.iter().chain(&process.log_taken);
        let is_durable =
            unwritten.all(|work| matches!(work, LogWork::Purge(_))) && !process.installs_waiting();
        let has_member_change = raft.latest_configuration() != raft.committed_configuration();
        is_durable
            && raft.last().index > raft.commit()
            && (has_member_change || !self.needs_member_change)
            && raft.latest_configuration().contains(host.member)
            && !is_removal_final(raft, &process.machine().cluster())
            && raft.term_at(env.truth.last()) == Some(env.truth.last_term())
            && process.machine().cluster().uuid != 0
    }
}

/// Does to a stopped member what the flag does before the start. With `is_interrupted`, the power fails meanwhile.
fn force(env: &mut Env, host: &mut Host, is_interrupted: bool) {
    host.boot(env);
    let Some(process) = host.process_mut() else { return };
    let raft = process.replica().raft();
    let configuration = raft.latest_configuration();
    let end = if configuration.is_joint() {
        "a joint configuration"
    } else if configuration != raft.committed_configuration() {
        "an uncommitted configuration"
    } else {
        "uncommitted writes"
    };
    env.note(format_args!(
        "{} is forced with {end}: {configuration:?}",
        process.id
    ));
    let mut write = sole_voter_write(raft, env.now / 1000);
    if configuration.members().into_iter().eq([process.id]) {
        write.entries.clear();
    }
    if is_interrupted {
        process
            .disk
            .fail_at(process.disk.ios() + env.random.between(1, 8), DiskFault::Crash);
    }
    if let Err(error) = process.assembly.log.wal().append(&[write])
        && !is_interrupted
    {
        env.fail(format!("member {} cannot be forced: {error}", process.id));
    }
    host.crash(env, true);
}
