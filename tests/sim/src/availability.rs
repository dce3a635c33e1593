//! What clients get from a cluster with a broken minority.
//!
//! After the faults, the clients go on. The cluster must settle under their load. Then a minority breaks and stays broken.
//! Each other member that reaches the leader must answer a read and a write, and the elections must not waste terms.

use std::collections::BTreeMap;

use kvorum_raft::{MemberId, Micros, Seq, Term};
use kvorum_testkit::check::{History, Op, OpId, Outcome};

use crate::clients::{Client, key};
use crate::env::Env;
use crate::host::Host;
use crate::{nemesis, service};

type Hosts = BTreeMap<MemberId, Host>;

/// The time for all answers in a fast world.
const PATIENCE: Micros = 20_000_000;
/// The terms that may pass from the break to the last answer.
const TERMS_MAX: Term = 12;
/// The manual promises that a follower which lags by more than this sends its clients to other members.
const SHEDDING_LAG: Micros = 3_000_000;

#[derive(Clone, Copy, Debug)]
enum Defect {
    Down,
    Paused,
    SlowDisk,
    FullDisk,
    ReceivesNothing,
    SendsNothing,
    SomeLinksCut,
}

impl Defect {
    fn draw(env: &mut Env) -> Defect {
        let mut choices = vec![Defect::Down, Defect::Paused, Defect::SlowDisk, Defect::FullDisk];
        // Without pre-vote, a partly connected member deposes every leader. That is the known price of the setting.
        if env.profile.pre_vote {
            choices.extend([
                Defect::ReceivesNothing,
                Defect::SendsNothing,
                Defect::SomeLinksCut,
            ]);
        }
        *env.random.pick(&choices)
    }

    fn inflict(self, env: &mut Env, host: &mut Host, others: &[MemberId]) {
        let id = host.id;
        let inward = others.iter().map(|&other| (other, id));
        let outward = others.iter().map(|&other| (id, other));
        match self {
            Defect::Down => host.crash(env, false),
            Defect::Paused => host.pause(env),
            Defect::SlowDisk => {
                host.disk_delay = env.profile.election_timeout * env.random.pick(&[1, 3, 40]) / 2
            }
            Defect::FullDisk => host.disk_capacity = host.process().map(|process| process.disk.used()),
            Defect::ReceivesNothing => env.net.block(&inward.collect::<Vec<_>>()),
            Defect::SendsNothing => env.net.block(&outward.collect::<Vec<_>>()),
            Defect::SomeLinksCut => {
                let links: Vec<_> = inward.chain(outward).filter(|_| env.random.one_in(3)).collect();
                env.net.block(&links);
            }
        }
        host.apply_disk_weather();
    }
}

/// A request that is repeated until its member answers it.
#[derive(Debug)]
struct Probe {
    member: MemberId,
    is_write: bool,
    attempt: Option<OpId>,
}

impl Probe {
    /// Whether it is answered. Otherwise an attempt is under way afterwards.
    fn poll(&mut self, env: &mut Env, clients: &mut Vec<Client>, history: &mut History) -> bool {
        match self.attempt.map(|id| &history.records()[id.position()]) {
            Some(record) if record.completed.is_none() => return false,
            Some(record) if matches!(record.outcome, Outcome::Ok(_)) => return true,
            _ => {}
        }
        let op = match self.is_write {
            true => Op::put(key(2), format!("probe.{}", clients.len())),
            false => Op::get(key(2)),
        };
        let mut client = Client::of(clients.len(), self.member);
        self.attempt = Some(client.perform(env, history, op));
        clients.push(client);
        false
    }
}

/// Why the healed cluster is not ready for the loss of a minority.
pub(crate) fn unsettled(hosts: &Hosts) -> Option<&'static str> {
    let Some(configuration) = nemesis::configuration(hosts) else {
        return Some("nobody leads");
    };
    if !nemesis::is_settled(hosts, &configuration) || !configuration.learners.is_empty() {
        return Some("the membership does not settle");
    }
    if !service::is_served(hosts) {
        return Some("the leader commits nothing");
    }
    let mut members = configuration.voters.iter().map(|id| &hosts[id]);
    if members
        .clone()
        .filter_map(Host::process)
        .all(|process| process.machine().cluster().uuid == 0)
    {
        return Some("the cluster has no UUID");
    }
    if !members.all(Host::is_healthy) {
        return Some("a member does not recover");
    }
    (!nemesis::all_know_each_other(hosts, &configuration)).then_some("a member lacks the address of another")
}

/// No write waits for a member that the quorum does not need, so the clients can write more than its slow disk, link or applier
/// takes. It is then right that it answers late, or stays a learner. With this lighter load, it must catch up.
pub(crate) fn ease_load_for_stragglers(env: &mut Env, hosts: &Hosts) {
    let Some(leader) = nemesis::leader(hosts).and_then(|id| hosts[&id].process()) else {
        return;
    };
    let status = leader.replica().raft().status();
    let slowness = env.profile.slowness;
    let has_straggler = status.peers.iter().any(|peer| {
        let is_slow = slowness.sync.of(peer.id) + slowness.kibibyte.of(peer.id) > 0;
        is_slow && peer.active && peer.matched < status.commit
    });
    let has_slow_applier = hosts
        .values()
        .any(|host| slowness.apply.of(host.id) > 0 && is_shedding(host));
    if has_straggler || has_slow_applier {
        env.profile.think = env.profile.think.max(2 * slowness.round());
    }
}

/// Whether a follower refuses its clients because of its lasting slowness.
fn must_shed(env: &Env, host: &Host) -> bool {
    let Some(status) = host.process().map(|process| process.replica().raft().status()) else {
        return false;
    };
    let slowness = env.profile.slowness;
    // An entry waits for up to two syncs. No lighter load helps then, because the holders of leases keep the faster quorum writing.
    let for_syncs = 2 * slowness.sync.of(host.id);
    // The backlog from before the lighter load can outlast the outage. The applier must still catch up before the world ends.
    let for_backlog = status.commit.saturating_sub(status.applied) * slowness.apply.of(host.id);
    is_shedding(host) && for_syncs.max(for_backlog) > SHEDDING_LAG
}

fn is_shedding(host: &Host) -> bool {
    host.process()
        .is_some_and(|process| process.replica().health().is_shedding)
}

/// A minority that stays broken, and the answers that the other members still owe.
#[derive(Debug)]
pub(crate) struct Outage {
    broken: BTreeMap<MemberId, Defect>,
    probes: Vec<Probe>,
    began_at: Micros,
    /// The terms are counted from this one.
    first_term: Term,
    /// The last log write that each healthy member had begun at the break, until it is durable.
    backlogs: BTreeMap<MemberId, Seq>,
}

impl Outage {
    /// Breaks the largest minority of a settled cluster, usually with its leader.
    pub(crate) fn begin(env: &mut Env, hosts: &mut Hosts) -> Outage {
        let configuration = nemesis::configuration(hosts).expect("a settled cluster has a leader");
        let mut healthy: Vec<MemberId> = configuration.members().into_iter().collect();
        let first_term = leading_term(hosts);
        let mut leader = nemesis::leader(hosts).filter(|_| !env.random.one_in(3));
        let mut broken = BTreeMap::new();
        for _ in 0..(healthy.len() - 1) / 2 {
            let victim = leader.take().unwrap_or(*env.random.pick(&healthy));
            healthy.retain(|id| *id != victim);
            let defect = Defect::draw(env);
            defect.inflict(env, hosts.get_mut(&victim).expect("it is a member"), &healthy);
            broken.insert(victim, defect);
        }
        env.note(format_args!("a minority stays broken: {broken:?}"));
        let probes_of = |member| {
            [false, true].map(|is_write| Probe {
                member,
                is_write,
                attempt: None,
            })
        };
        let backlog_of = |id: &MemberId| Some((*id, hosts[id].process()?.replica().raft().status().writes.0));
        Outage {
            broken,
            backlogs: healthy.iter().filter_map(backlog_of).collect(),
            probes: healthy.into_iter().flat_map(probes_of).collect(),
            began_at: env.now,
            first_term,
        }
    }

    pub(crate) fn has_broken(&self, member: MemberId) -> bool {
        self.broken.contains_key(&member)
    }

    /// A member that the quorum did not need can have minutes of writes queued for its slow disk. Its vote waits behind them,
    /// and so would any commit. The terms until then are not wasted.
    fn skip_terms_of_backlogs(&mut self, hosts: &Hosts) {
        self.backlogs.retain(|id, last| {
            let Some(raft) = hosts[id].process().map(|process| process.replica().raft()) else {
                return false;
            };
            let is_pending = raft.status().writes.1 < *last;
            if is_pending {
                self.first_term = self.first_term.max(raft.term());
            }
            is_pending
        });
    }

    /// Sends the probes that are due, and returns whether all are answered.
    ///
    /// # Errors
    /// The answers take too long, or the elections too many terms.
    pub(crate) fn poll(
        &mut self,
        env: &mut Env,
        hosts: &Hosts,
        clients: &mut Vec<Client>,
        history: &mut History,
    ) -> Result<bool, String> {
        self.skip_terms_of_backlogs(hosts);
        // An earlier answer would say nothing about the elections that the defects cause.
        if env.now < self.began_at + 4 * (env.profile.election_timeout + env.profile.slowness.round()) {
            return Ok(false);
        }
        if env.now > self.began_at + env.profile.allow(PATIENCE) / 2 {
            ease_load_for_stragglers(env, hosts);
        }
        self.probes.retain_mut(|probe| !probe.poll(env, clients, history));
        let Outage { broken, probes, .. } = &*self;
        let terms = leading_term(hosts).saturating_sub(self.first_term);
        if terms > TERMS_MAX && env.profile.pre_vote {
            return Err(format!("the elections take {terms} terms beside {broken:?}"));
        }
        if env.now > self.began_at + env.profile.allow(PATIENCE) {
            let is_shed = |probe: &Probe| must_shed(env, &hosts[&probe.member]);
            if self.is_paced_by_broken_disk(env, hosts) || probes.iter().all(is_shed) {
                return Ok(true);
            }
            return Err(format!(
                "healthy members do not answer beside {broken:?}: {probes:?}"
            ));
        }
        // A leader rightly stays while it reaches a quorum, although the members beyond that cannot serve.
        let is_cut_off = |member| {
            let leadership = nemesis::leader(hosts).zip(nemesis::configuration(hosts));
            leadership.is_some_and(|(leader, configuration)| {
                let is_reached = |id| !env.net.is_cut(leader, id);
                !is_reached(member) && configuration.has_quorum(is_reached)
            })
        };
        Ok(probes.iter().all(|probe| is_cut_off(probe.member)))
    }

    /// Whether a partly connected leader has its quorum only with a slow or full disk. It cannot tell the members beyond
    /// its cut links from dead ones, and without those, an election would only wait for the same disk. So it stays (EL12).
    fn is_paced_by_broken_disk(&self, env: &Env, hosts: &Hosts) -> bool {
        let Some((leader, configuration)) = nemesis::leader(hosts).zip(nemesis::configuration(hosts)) else {
            return false;
        };
        let defect = |id| self.broken.get(&id);
        let answers =
            |id| !env.net.is_cut(leader, id) && !matches!(defect(id), Some(Defect::Down | Defect::Paused));
        let writes = |id| answers(id) && !matches!(defect(id), Some(Defect::SlowDisk | Defect::FullDisk));
        matches!(defect(leader), Some(Defect::SomeLinksCut))
            && configuration.has_quorum(answers)
            && !configuration.has_quorum(writes)
    }
}

/// The leader's term, or 0 without a leader.
fn leading_term(hosts: &Hosts) -> Term {
    let leader = nemesis::leader(hosts).and_then(|id| hosts[&id].process());
    leader.map_or(0, |process| process.replica().raft().term())
}
