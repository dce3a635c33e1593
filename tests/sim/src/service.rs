//! Whether the cluster serves whenever it can: while nothing keeps a majority of its members from working, there is a leader
//! that commits, within a few seconds.

use std::collections::BTreeMap;

use kvorum_raft::{Configuration, MemberId, Micros};

use crate::env::Env;
use crate::host::Host;
use crate::nemesis;
use crate::network::HostId;
use crate::process::Process;
use crate::profile::Profile;

/// Between two looks.
pub(crate) const LOOK_INTERVAL: Micros = 250_000;
/// Within so long a healthy majority serves; twice that on a network that loses messages, where any election can fail.
const PATIENCE: Micros = 5_000_000;
/// A leader with a full disk or a damaged store hands over within this time, if others could lead.
const HANDOVER: Micros = 3_000_000;
/// A member without a leader says so within this time.
const SAYS_SO_WITHIN: Micros = 7_000_000;

/// Since when each member is healthy, and all links are; when the cluster last served, and the leader last had space.
#[derive(Debug, Default)]
pub(crate) struct Service {
    healthy_since: BTreeMap<(MemberId, u64), Micros>,
    links_since: Micros,
    /// When the healthy members last were no quorum of the configuration of that moment. They may be one of a later configuration.
    lacked_quorum_at: Micros,
    served_at: Micros,
    had_space_at: Micros,
}

impl Service {
    pub(crate) fn look(&mut self, env: &mut Env, hosts: &BTreeMap<MemberId, Host>) {
        look_for_silence(env, hosts);
        // A member that was away in a disaster has another history, and is rightly kept out.
        let can_serve = |host: &Host| host.is_healthy() && !env.committed_before.contains_key(&host.id);
        let healthy = hosts.values().filter(|host| can_serve(host));
        let healthy = healthy.map(|host| (host.id, env.net.life(host.id)));
        let since = |life| (life, self.healthy_since.get(&life).copied().unwrap_or(env.now));
        self.healthy_since = healthy.map(since).collect();
        if env.net.bad_weather || env.net.is_divided() {
            self.links_since = env.now;
        }
        let is_healthy = |id| hosts.get(&id).is_some_and(can_serve);
        if newest_configuration(hosts).is_some_and(|found| !found.has_quorum(is_healthy)) {
            self.lacked_quorum_at = env.now;
        }
        if is_served(hosts) {
            self.served_at = env.now;
        }
        let leader = nemesis::leader(hosts).and_then(|id| hosts[&id].process());
        if !leader.is_some_and(|leader| leader.log_exhausted || leader.knows_damage()) {
            self.had_space_at = env.now;
        }
        let states = || hosts.values().map(|host| format!("\n  {}", host.describe()));
        let patience = env.profile.allow(PATIENCE) * if env.profile.loss > 0 { 2 } else { 1 }
            + time_for_split_votes(&env.profile);
        if self.could_serve(env.now, hosts, self.served_at + patience, patience) {
            let (seconds, states) = (patience / 1_000_000, states().collect::<String>());
            env.fail(format!(
                "a healthy majority has not served for {seconds} s:{states}"
            ));
        }
        let handover = env.profile.allow(HANDOVER);
        if self.could_serve(env.now, hosts, self.had_space_at + handover, handover) {
            let states: String = states().collect();
            env.fail(format!(
                "a leader with a full disk or a damaged store goes on leading:{states}"
            ));
        }
    }

    /// Whether it is later than `at`, and a majority has been healthy for `patience`.
    fn could_serve(&self, now: Micros, hosts: &BTreeMap<HostId, Host>, at: Micros, patience: Micros) -> bool {
        let unhindered_since = self.links_since.max(self.lacked_quorum_at);
        let could = |since: Micros| now > at.max(since.max(unhindered_since) + patience);
        let works = |id| {
            let mut healthy = self.healthy_since.iter();
            healthy.any(|(life, since)| life.0 == id && could(*since))
        };
        newest_configuration(hosts).is_some_and(|found| found.has_quorum(works))
    }
}

/// If a candidate needs a large part of a timeout to write and send its request, others often campaign meanwhile. Votes then
/// split by chance, until the elections have grown to eight timeouts of up to T_max (EL19). This allows three of those.
fn time_for_split_votes(profile: &Profile) -> Micros {
    let request_time = 2 * profile.slowness.sync.time + profile.slowness.latency;
    let longest_election = 8 * 2 * profile.election_timeout;
    if request_time > profile.election_timeout / 4 {
        3 * longest_election
    } else {
        0
    }
}

/// A member that cannot take part says so.
fn look_for_silence(env: &mut Env, hosts: &BTreeMap<HostId, Host>) {
    for host in hosts.values().filter(|host| !host.paused) {
        let Some(process) = host.process() else { continue };
        if env.now > process.net.led_at + SAYS_SO_WITHIN && process.net.report.is_none() {
            env.fail(format!(
                "member {} has had no leader for seconds, and its log says nothing",
                host.id
            ));
        }
    }
}

/// Who votes, as far as the members know.
fn newest_configuration(hosts: &BTreeMap<MemberId, Host>) -> Option<Configuration> {
    let processes = hosts.values().filter_map(Host::process);
    // A change that is not committed is in force, too.
    let newest = processes.max_by_key(|process| process.replica().raft().last());
    nemesis::configuration(hosts).or_else(|| Some(newest?.replica().raft().latest_configuration().clone()))
}

pub(crate) fn is_served(hosts: &BTreeMap<MemberId, Host>) -> bool {
    let commits = |process: &Process| {
        let raft = process.replica().raft();
        let status = raft.status();
        raft.term_at(raft.commit()) == Some(raft.term())
            && status.has_quorum_contact
            && !process.log_exhausted
    };
    let leader = nemesis::leader(hosts);
    leader.and_then(|id| hosts[&id].process()).is_some_and(commits)
}
