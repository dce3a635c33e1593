//! Who makes things go wrong: faults on a schedule, and an administrator who changes the membership.
//!
//! What it may never do is what no operator may: destroy the disks of so many members at once that the cluster
//! cannot go on. Everything else may overlap.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_model::MemberRecord;
use kvorum_raft::{Configuration, MemberId, Micros};
use kvorum_replica::peers::{BootstrapRefusals, Responder};
use kvorum_replica::{AdminError, AdminReply, AdminRequest};

use crate::env::{Env, Event};
use crate::host::Host;
use crate::marks::Mark;
use crate::network::HostId;
use crate::profile::Fault;

/// Members at most, learners included.
const MEMBERS_MAX: usize = 7;

/// A copy of a member's directory is told so by the others within this time.
const COPY_HEARS_WITHIN: Micros = 2_000_000;

type Hosts = BTreeMap<MemberId, Host>;

/// What the administrator waits for.
#[derive(Debug)]
struct Asked {
    id: u64,
    request: AdminRequest,
    give_up_at: u64,
}

/// Faults and administration.
#[derive(Debug, Default)]
pub(crate) struct Nemesis {
    next_id: u64,
    asked: Option<Asked>,
    /// Members that replace one which lost its disk, and do not vote yet.
    successors: Vec<MemberId>,
    promoted: Vec<MemberId>,
    /// Its directory is replaced by an old copy as soon as that loses nothing.
    to_restore: Option<MemberId>,
    /// Members that were added to vote as soon as they are in sync.
    to_vote: Vec<MemberId>,
    /// A copy of a member's directory that runs beside it, that member's process, and since when.
    copy: Option<(HostId, (MemberId, u64), Micros)>,
    /// Addresses that members left.
    free: Vec<String>,
}

/// The member that leads in the highest term, as far as anyone knows.
pub(crate) fn leader(hosts: &Hosts) -> Option<MemberId> {
    let leads = |host: &&Host| {
        host.process()
            .is_some_and(|process| process.replica().is_leader())
    };
    let term = |host: &&Host| {
        host.process()
            .map_or(0, |process| process.replica().raft().term())
    };
    hosts.values().filter(leads).max_by_key(term).map(|host| host.id)
}

/// The leader's configuration.
pub(crate) fn configuration(hosts: &Hosts) -> Option<Configuration> {
    let process = hosts[&leader(hosts)?].process()?;
    Some(process.replica().raft().latest_configuration().clone())
}

fn running(hosts: &Hosts) -> Vec<MemberId> {
    hosts
        .values()
        .filter(|host| host.process().is_some() && !host.is_copy())
        .map(|host| host.id)
        .collect()
}

fn links_between(left: &[MemberId], right: &[MemberId], both_ways: bool) -> Vec<(MemberId, MemberId)> {
    let there = left
        .iter()
        .flat_map(|&from| right.iter().map(move |&to| (from, to)));
    let back = right
        .iter()
        .flat_map(|&from| left.iter().map(move |&to| (from, to)));
    there
        .chain(back.filter(|_| both_ways))
        .filter(|(from, to)| from != to)
        .collect()
}

impl Nemesis {
    /// Something goes wrong now.
    pub(crate) fn strike(&mut self, env: &mut Env, hosts: &mut Hosts) {
        if env.calm {
            return;
        }
        let pause = env.random.about(env.profile.fault_interval);
        env.schedule(pause, Event::NextFault);
        // It would be taken for the original if that fell silent now, and it is older.
        self.end_copy(env, hosts, None);
        let up = running(hosts);
        if up.is_empty() || env.profile.faults.is_empty() {
            return;
        }
        let fault = *env.random.pick(&env.profile.faults.clone());
        // Leaders are hit more often than their share.
        let leader = leader(hosts).filter(|_| env.random.one_in(2));
        let victim = leader.unwrap_or(*env.random.pick(&up));
        env.note(format_args!("fault: {fault:?}, perhaps of {victim}"));
        match fault {
            Fault::Kill => crash(env, victim, false),
            Fault::PowerLoss => crash(env, victim, true),
            Fault::PowerLossEverywhere => {
                env.reach(Mark::AllRestarted);
                up.iter().for_each(|&host| crash(env, host, true));
            }
            Fault::Pause => {
                hosts.get_mut(&victim).expect("it runs").pause(env);
                let length = env.random.about(3 * env.profile.election_timeout);
                env.schedule(length, Event::Resume { host: victim });
            }
            Fault::Isolate => partition(env, links_between(&[victim], &up, true)),
            Fault::OneWay => one_way(env, victim, &up),
            Fault::Split => {
                let (left, right): (Vec<_>, Vec<_>) = up.iter().partition(|_| env.random.one_in(2));
                partition(env, links_between(&left, &right, true));
            }
            Fault::Ring => ring(env, &up),
            Fault::BadWeather => {
                env.net.bad_weather = true;
                let length = env.random.about(3_000_000);
                env.schedule(length, Event::WeatherClears);
            }
            Fault::SlowDisk | Fault::FullDisk => {
                disk_weather(env, fault, hosts.get_mut(&victim).expect("it runs"))
            }
            Fault::BrokenDisk => hosts.get_mut(&victim).expect("it runs").break_disk(env),
            Fault::RottenStore => self.rot_store(env, hosts, victim),
            // Each of them may take away the only sound store that is up to date.
            Fault::Membership | Fault::LostDisk if hosts.values().any(Host::is_rotten) => {}
            Fault::Membership => self.change_membership(env, hosts),
            Fault::LostDisk => self.lose_disk(env, hosts, victim),
            Fault::Move => self.move_member(env, hosts, victim),
            Fault::Copy => self.copy_member(env, hosts, victim),
            Fault::OldBackup => {
                let copied = hosts.values().find(|host| host.has_backup()).map(|host| host.id);
                match copied {
                    Some(copied) => self.to_restore = Some(copied),
                    // Such a copy would need nobody to begin a second history. `tests/forks` covers how members find that.
                    None if may_lead_alone(&hosts[&victim]) => {}
                    None => hosts.get_mut(&victim).expect("it runs").back_up(env),
                }
            }
            Fault::Transfer => {
                let target = if env.random.one_in(3) { 0 } else { victim };
                self.ask(env, hosts, AdminRequest::Transfer(target));
            }
        }
    }

    /// The administrator looks after the cluster: starts members that were added, replaces those that lost their
    /// disks, promotes learners now and then.
    pub(crate) fn administer(&mut self, env: &mut Env, hosts: &mut Hosts) {
        let pause = env.random.about(400_000);
        env.schedule(pause, Event::Administer);
        if self
            .asked
            .as_ref()
            .is_some_and(|asked| asked.give_up_at <= env.now)
        {
            self.asked = None;
        }
        let Some(configuration) = configuration(hosts) else {
            return;
        };
        if let Some(victim) = self.to_restore.filter(|_| !env.calm)
            && restore_backup(env, hosts, victim, &configuration)
        {
            self.to_restore = None;
        }
        self.note_voters(env, &configuration);
        Self::check_unique(env, hosts, &configuration);
        // Somebody that was added without our hearing of it.
        for id in configuration.members() {
            self.start_joiner(env, hosts, id);
        }
        if self.asked.is_some() || configuration.is_joint() {
            return;
        }
        let lost = configuration
            .members()
            .into_iter()
            .find(|id| hosts[id].is_destroyed());
        if let Some(old) = lost {
            // The server always gives a replacement an address.
            let new = MemberRecord {
                peer_addresses: vec![env.net.fresh_address()],
                ..MemberRecord::default()
            };
            return self.ask(
                env,
                hosts,
                AdminRequest::Replace {
                    old,
                    new,
                    force: true,
                },
            );
        }
        let mut learners = configuration.learners.iter().copied();
        let learner = learners.find(|id| !self.to_vote.contains(id));
        if let Some(learner) = learner.filter(|_| env.calm || env.random.one_in(env.profile.promote_one_in)) {
            self.ask(env, hosts, AdminRequest::Promote(learner));
        }
    }

    fn note_voters(&mut self, env: &mut Env, configuration: &Configuration) {
        let votes = |id: &MemberId| configuration.voters.contains(id);
        if self.successors.extract_if(.., |id| votes(id)).count() > 0 {
            env.reach(Mark::MemberReplaced);
        }
        if self.promoted.extract_if(.., |id| votes(id)).count() > 0 {
            env.reach(Mark::LearnerPromoted);
        }
    }

    fn start_joiner(&mut self, env: &mut Env, hosts: &mut Hosts, id: MemberId) {
        if hosts.contains_key(&id) {
            return;
        }
        let cluster = leader(hosts).and_then(|id| hosts[&id].process());
        let cluster = cluster
            .map(|process| process.machine().cluster())
            .unwrap_or_default();
        let record = cluster.members.get(&id);
        let announced = record.and_then(|record| record.peer_addresses.first().cloned());
        let is_wrong = announced.is_some() && env.random.one_in(2);
        if is_wrong {
            env.reach(Mark::WrongAddressAnnounced);
        }
        let address = announced.filter(|_| !is_wrong);
        let address = address.unwrap_or_else(|| env.net.fresh_address());
        env.note(format_args!("{id} joins at {address}"));
        let host = Host::joiner(env, id, address, cluster.uuid);
        hosts.insert(id, host);
        let delay = env.random.about(300_000);
        env.schedule(delay, Event::Boot { host: id });
    }

    fn change_membership(&mut self, env: &mut Env, hosts: &mut Hosts) {
        let Some(configuration) = configuration(hosts) else {
            return;
        };
        let members: Vec<MemberId> = configuration.members().into_iter().collect();
        // While a disk is lost, only its replacement may change who votes.
        if self.asked.is_some()
            || members
                .iter()
                .any(|id| hosts.get(id).is_none_or(Host::is_destroyed))
        {
            return;
        }
        let grow =
            members.len() <= env.profile.members_min || (members.len() < MEMBERS_MAX && env.random.one_in(2));
        if grow {
            return self.announce(env, hosts);
        }
        let leader = leader(hosts);
        let victim = leader
            .filter(|_| env.random.one_in(3))
            .unwrap_or(*env.random.pick(&members));
        if leader == Some(victim) {
            env.reach(Mark::LeaderRemovedItself);
        }
        self.ask(env, hosts, AdminRequest::Remove(victim));
    }

    /// A disk may be lost if all other members are there, agree on who is a member, and are enough.
    fn lose_disk(&mut self, env: &mut Env, hosts: &mut Hosts, victim: MemberId) {
        let Some(configuration) = configuration(hosts) else {
            return;
        };
        let settled = is_settled(hosts, &configuration);
        let enough = configuration.voters.len() >= 3 && configuration.voters.contains(&victim);
        if settled && enough && self.asked.is_none() {
            hosts.get_mut(&victim).expect("it is a member").destroy(env);
            env.schedule(1_000_000, Event::BeginAnew { host: victim });
        }
    }

    /// A store may rot if the membership is settled, and a majority of sound stores is left.
    fn rot_store(&self, env: &mut Env, hosts: &mut Hosts, victim: MemberId) {
        let Some(configuration) = configuration(hosts).filter(|found| is_settled(hosts, found)) else {
            return;
        };
        let stays_sound = |id| id != victim && !hosts[&id].is_rotten();
        if self.asked.is_none() && configuration.contains(victim) && configuration.has_quorum(stays_sound) {
            hosts.get_mut(&victim).expect("it is a member").rot_store(env);
        }
    }

    /// A member is stopped, and started at another address; somebody else may move in where it was. The others must be
    /// there to be called by it, and know where those are that moved before.
    fn move_member(&mut self, env: &mut Env, hosts: &mut Hosts, victim: MemberId) {
        let Some(configuration) = configuration(hosts) else {
            return;
        };
        if !configuration.contains(victim) || !all_know_each_other(hosts, &configuration) {
            return;
        }
        // Otherwise two members would have moved at once, and only the operator could tell them of each other.
        if !hosts[&victim]
            .process()
            .is_some_and(|process| process.has_durable_records())
        {
            return;
        }
        env.reach(Mark::MemberMoved);
        let address = self.free.pop().filter(|_| env.random.one_in(2));
        let address = address.unwrap_or_else(|| env.net.fresh_address());
        let left = hosts
            .get_mut(&victim)
            .expect("it is a member")
            .move_to(env, address);
        // Only the UUID tells the clusters apart, and a member that was removed early may never have received it.
        if env.random.one_in(2) && !hosts.values().any(Host::lacks_uuid) {
            env.settle_stranger(left, victim);
        } else {
            self.free.push(left);
        }
        let delay = env.random.about(200_000);
        env.schedule(delay, Event::Boot { host: victim });
    }

    /// A member that lost its disk is started with an empty one. It asks the others first, and must not begin if one of them
    /// knows it.
    pub(crate) fn begin_anew(env: &mut Env, hosts: &mut Hosts, victim: MemberId) {
        if !hosts[&victim].is_destroyed() {
            return;
        }
        let question = hosts[&victim].first_question(env);
        let (mut beginning, mut is_known, mut may_begin) = (BootstrapRefusals::new(3), false, true);
        for other in hosts.values_mut() {
            let (by, is_heard) = (other.member, !other.paused && !env.net.is_cut(victim, other.id));
            let Some(process) = other.process_mut().filter(|_| is_heard) else {
                continue;
            };
            let cluster = process.machine().cluster();
            let record = cluster.members.get(&victim);
            is_known |=
                cluster.removed.contains(&victim) || record.is_some_and(|record| record.incarnation != 0);
            if let Err(why) = process.net.links.judge(&question) {
                may_begin &= !beginning.refused(Responder::Member(by), why.knows(victim));
            }
        }
        if !may_begin {
            env.reach(Mark::EmptyDirectoryKeptOut);
        } else if is_known {
            env.fail(format!(
                "member {victim} begins anew, though the cluster knows it"
            ));
        }
    }

    /// A copy of a member's directory is started beside it.
    fn copy_member(&mut self, env: &mut Env, hosts: &mut Hosts, victim: MemberId) {
        let Some(configuration) = configuration(hosts) else {
            return;
        };
        let is_calm = !env.net.is_divided() && !env.net.bad_weather;
        let is_member = configuration.contains(victim) && !hosts[&victim].paused;
        // Such a copy votes for itself before any peer can refuse it.
        let acts_alone = configuration.is_sole_voter(victim) || !env.profile.pre_vote;
        if acts_alone || !is_calm || !is_member || !all_know_each_other(hosts, &configuration) {
            return;
        }
        if let Some(copy) = hosts[&victim].double(env) {
            let host = copy.id;
            self.copy = Some((host, (victim, env.net.life(victim)), env.now));
            hosts.insert(host, copy);
            env.schedule(10_000, Event::Boot { host });
            env.schedule(8_000_000, Event::EndCopy { host });
        }
    }

    /// Ends the copy when the original ends or stands still: the copy would take its place, and what it acknowledges would be
    /// lost with it.
    pub(crate) fn look_after_copy(&mut self, env: &mut Env, hosts: &mut Hosts) {
        if let Some((_, (original, life), _)) = self.copy
            && (env.net.life(original) != life || hosts[&original].paused)
        {
            self.end_copy(env, hosts, None);
        }
    }

    /// Ends the copy (`which`: if it is this one). It must have heard that it is one.
    pub(crate) fn end_copy(&mut self, env: &mut Env, hosts: &mut Hosts, which: Option<HostId>) {
        let is_meant = |copy: &mut (HostId, _, _)| which.is_none_or(|which| which == copy.0);
        let Some((id, _, since)) = self.copy.take_if(is_meant) else {
            return;
        };
        let Some(mut copy) = hosts.remove(&id) else { return };
        let refusals = copy.process().map(|process| &process.net.refusals);
        let was_told =
            refusals.is_some_and(|refusals| refusals.iter().any(|why| why.contains("another process")));
        if env.now > since + COPY_HEARS_WITHIN + 8 * env.profile.slowness.latency && !was_told {
            env.fail(format!(
                "a copy of member {} was not told that it is one",
                copy.member
            ));
        }
        copy.crash(env, false);
    }

    /// Whether a request of the administrator may still change the cluster.
    pub(crate) fn is_waiting(&self) -> bool {
        self.asked.is_some()
    }

    /// A member that was to vote, and does not.
    pub(crate) fn forgotten(&self, configuration: &Configuration) -> Option<MemberId> {
        let is_waiting = |id: &&MemberId| configuration.learners.contains(id);
        self.to_vote.iter().find(is_waiting).copied()
    }

    /// A member is added; now and then by two administrators at the same time.
    fn announce(&mut self, env: &mut Env, hosts: &Hosts) {
        let request = AdminRequest::AddLearner(MemberRecord {
            peer_addresses: vec![env.net.fresh_address()],
            name: format!("new{}", self.next_id + 1),
            promote_when_ready: env.random.one_in(2),
            ..MemberRecord::default()
        });
        if let Some(host) = leader(hosts).filter(|_| env.random.one_in(2)) {
            let (delay, request) = (env.random.below(20_000), request.clone());
            env.schedule(delay, Event::Admin { host, id: 0, request });
            env.reach(Mark::AnnouncedTwice);
        }
        self.ask(env, hosts, request);
    }

    /// No two members have a name or an address in common, as far as the leader has applied.
    fn check_unique(env: &mut Env, hosts: &Hosts, configuration: &Configuration) {
        let leader = leader(hosts).and_then(|id| hosts[&id].process());
        let Some(cluster) = leader.map(|process| process.machine().cluster()) else {
            return;
        };
        let members = cluster
            .members
            .values()
            .filter(|member| configuration.contains(member.id));
        let mut seen = BTreeSet::new();
        for text in members.flat_map(|member| member.peer_addresses.iter().chain([&member.name])) {
            if !text.is_empty() && !seen.insert(text.clone()) {
                env.fail(format!("two members have `{text}`"));
            }
        }
    }

    fn ask(&mut self, env: &mut Env, hosts: &Hosts, request: AdminRequest) {
        let Some(host) = leader(hosts).filter(|_| self.asked.is_none()) else {
            return;
        };
        self.next_id += 1;
        let id = self.next_id;
        env.note(format_args!("{host} is asked: {request:?}"));
        let give_up_at = env.now + 12 * env.profile.wait_unit();
        self.asked = Some(Asked {
            id,
            request: request.clone(),
            give_up_at,
        });
        env.schedule(200, Event::Admin { host, id, request });
    }

    /// An answer to the administrator.
    pub(crate) fn answered(
        &mut self,
        env: &mut Env,
        hosts: &mut Hosts,
        id: u64,
        result: Result<AdminReply, AdminError>,
    ) {
        env.note(format_args!("the administrator hears: {result:?}"));
        let Some(asked) = self.asked.take_if(|asked| asked.id == id) else {
            return;
        };
        match (asked.request, result) {
            (AdminRequest::AddLearner(record), Ok(AdminReply::Changed(Some(new)))) => {
                self.to_vote.extend(record.promote_when_ready.then_some(new));
                self.start_joiner(env, hosts, new);
            }
            (AdminRequest::Replace { .. }, Ok(AdminReply::Changed(Some(new)))) => {
                self.successors.push(new);
                self.start_joiner(env, hosts, new);
            }
            (AdminRequest::Remove(id), Ok(_)) if !env.calm && env.random.one_in(2) => {
                // The operator switches the machine off at once, and its last messages are lost.
                partition(env, links_between(&[id], &running(hosts), true));
                crash(env, id, true);
            }
            (AdminRequest::Promote(id), Ok(_)) => self.promoted.push(id),
            (AdminRequest::Transfer(_), Ok(_)) => env.reach(Mark::LeadershipTransferred),
            _ => {}
        }
    }
}

/// Whether all members are there, and agree on who is one.
pub(crate) fn is_settled(hosts: &Hosts, configuration: &Configuration) -> bool {
    let agrees = |id: MemberId| {
        let process = hosts.get(&id).and_then(Host::process);
        process.is_some_and(|process| {
            let raft = process.replica().raft();
            raft.latest_configuration() == configuration && raft.committed_configuration() == configuration
        })
    };
    !configuration.is_joint() && configuration.members().into_iter().all(agrees)
}

/// Whether all members are there, and each knows from the cluster's records where the others are: a restart forgets what it
/// only heard.
pub(crate) fn all_know_each_other(hosts: &Hosts, configuration: &Configuration) -> bool {
    let members = configuration.members();
    let knows_all = |id: &MemberId| {
        let process = hosts[id].process().expect("the membership is settled");
        let cluster = process.machine().cluster();
        let is_known = |other: &MemberId| {
            let record = cluster.members.get(other);
            record.is_some_and(|record| record.peer_addresses.contains(&hosts[other].address))
        };
        process.net.links.own().cluster_uuid != 0 && members.iter().all(is_known)
    };
    is_settled(hosts, configuration) && members.iter().all(knows_all)
}

/// An old copy of a member's directory takes its place, if that loses nothing that was acknowledged: all others have everything
/// that the member has, and follow the same leader.
fn restore_backup(env: &mut Env, hosts: &mut Hosts, victim: MemberId, configuration: &Configuration) -> bool {
    let Some(process) = hosts[&victim].process() else {
        return false;
    };
    let raft = process.replica().raft();
    let (last, following) = (raft.last(), (raft.leader(), raft.term()));
    let has_all = |id: MemberId| {
        hosts[&id].is_healthy()
            && hosts[&id].process().is_some_and(|process| {
                let raft = process.replica().raft();
                process.on_disk.last >= last.index
                    && raft.term_at(last.index) == Some(last.term)
                    && (raft.leader(), raft.term()) == following
            })
    };
    // Without pre-vote, the copy would vote again in old terms before any peer could tell it the current one.
    let loses_nothing = env.profile.pre_vote
        && following.0 != 0
        && configuration.voters.len() >= 3
        && is_settled(hosts, configuration)
        && configuration.members().into_iter().all(has_all);
    if loses_nothing {
        hosts.get_mut(&victim).expect("it runs").restore_backup(env);
        let delay = env.random.about(300_000);
        env.schedule(delay, Event::Boot { host: victim });
    }
    loses_nothing
}

/// Whether a restart from the present disk of `host` may find it as the sole voter.
fn may_lead_alone(host: &Host) -> bool {
    host.process().is_some_and(|process| {
        let status = process.replica().raft().status();
        status.committed.is_sole_voter(status.id) || status.latest.is_sole_voter(status.id)
    })
}

fn crash(env: &mut Env, host: MemberId, power: bool) {
    let moment = env.random.below(20_000);
    env.schedule(moment, Event::Crash { host, power });
}

fn partition(env: &mut Env, links: Vec<(MemberId, MemberId)>) {
    let length = env.random.about(3 * env.profile.election_timeout);
    env.net.block(&links);
    env.schedule(length, Event::Unblock { links });
}

fn one_way(env: &mut Env, victim: MemberId, up: &[MemberId]) {
    env.reach(Mark::OneWayPartition);
    let other = *env.random.pick(up);
    let links = match env.random.below(3) {
        0 => links_between(&[victim], up, false),
        1 => links_between(up, &[victim], false),
        _ => links_between(&[victim], &[other], false),
    };
    partition(env, links);
}

fn ring(env: &mut Env, up: &[MemberId]) {
    let count = up.len();
    let far = |i: usize, j: usize| (i + 1) % count != j && (j + 1) % count != i && i != j;
    let pairs = (0..count).flat_map(|i| (0..count).map(move |j| (i, j)));
    let links: Vec<_> = pairs
        .filter(|&(i, j)| far(i, j))
        .map(|(i, j)| (up[i], up[j]))
        .collect();
    if !links.is_empty() {
        env.reach(Mark::RingPartition);
        partition(env, links);
    }
}

fn disk_weather(env: &mut Env, fault: Fault, host: &mut Host) {
    match fault {
        Fault::SlowDisk => host.disk_delay = *env.random.pick(&[20_000, 200_000, 2_000_000]),
        _ => {
            let used = host.process().map_or(0, |process| process.disk.used());
            host.disk_capacity = Some(used + env.random.below(64 << 10));
        }
    }
    host.apply_disk_weather();
    // Somebody has to come and free some space.
    let is_long = fault == Fault::FullDisk && env.random.one_in(3);
    let length = env.random.about(if is_long { 15_000_000 } else { 4_000_000 });
    env.schedule(length, Event::DiskRecovers { host: host.id });
}
