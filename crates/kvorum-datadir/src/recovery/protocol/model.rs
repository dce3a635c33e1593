//! Checks the protocol in random schedules, with crashes, lost and late answers, lost disks, late mounts and several operators.
//!
//! Raft is reduced to one rule: a cluster acknowledges a write if a majority of its voters runs it. Operators declare only dead
//! machines lost.

use kvorum_testkit::{Random, scaled};

use super::*;

const OLD: Uuid = 1;
const EVENTS: usize = 250;

const TWO_SERVE: &str = "two clusters have a quorum";
const TWO_DECIDED: &str = "two successors are decided, and neither replaces the other";
const OLD_WRITES: &str = "a replaced cluster acknowledges a write";
const UNSEEN_LOSS: &str = "a write is discarded that the operator has not seen";
const BOTH_OUTCOMES: &str = "a recovery is both withdrawn and decided";
const STUCK: &str = "the members do not finish by themselves";

type Verdict = Result<(), &'static str>;

/// Each bug takes one rule away, to show that the model notices its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    AgreementIsNotDurable,
    AgreesWhileRunning,
    AgreesToEverySuccessor,
    AgreesDespiteNewerData,
    StartsWithoutAsking,
    EmptyHostCountsAsWithdrawal,
    HostDecidesAlone,
    HostIsSoleVoter,
    SilentMembersCountAsLost,
    SwitchIsNotResumed,
}

#[derive(Clone, Default)]
struct Machine {
    /// What is on its disk, and whether it has a leader.
    standing: Standing,
    /// The disk that is not mounted yet.
    hidden: Option<Standing>,
    is_dead: bool,
    is_running: bool,
    proposal: Option<Recovery>,
    /// The answers on which it has not acted yet.
    answers: Option<Vec<Standing>>,
    has_changed_disk: bool,
    /// Whether it started although a peer in reach knew a successor, and its own side had no leader.
    was_warned: bool,
}

#[derive(Default)]
struct World {
    bug: Option<Bug>,
    machines: Vec<Machine>,
    old_seats: Seats,
    /// The plans that operators have not confirmed yet, with their hosts.
    drafts: Vec<(usize, Recovery)>,
    decided: BTreeMap<Uuid, Recovery>,
    withdrawn: BTreeSet<Uuid>,
    acknowledged: BTreeMap<Uuid, Position>,
    /// The members that have had their first identity in a cluster.
    seated: BTreeSet<(Uuid, usize)>,
    clock: u64,
}

impl World {
    fn new(size: usize, bug: Option<Bug>) -> World {
        let mut world = World {
            bug,
            clock: 1,
            ..World::default()
        };
        for number in 0..size {
            let standing = Standing {
                cluster: Some(OLD),
                ..empty(number)
            };
            let seat = Seat {
                address: String::new(),
                role: Role::Voter,
            };
            world.old_seats.insert(standing.name.clone(), seat);
            world.machines.push(Machine {
                standing,
                is_running: true,
                ..Machine::default()
            });
        }
        world
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn has_all_disks(&self) -> bool {
        self.machines
            .iter()
            .all(|machine| !machine.has_changed_disk && !machine.is_dead)
    }

    fn seats(&self, cluster: Option<Uuid>) -> &Seats {
        let decided = cluster.and_then(|cluster| self.decided.get(&cluster));
        decided.map_or(&self.old_seats, |decided| &decided.seats)
    }

    /// The answers of the other machines whose bits are set in `reach`.
    fn ask(&self, own: usize, reach: u64) -> Vec<Standing> {
        let machines = self.machines.iter().enumerate();
        machines
            .filter(|(number, machine)| *number != own && reach >> number & 1 == 1 && !machine.is_dead)
            .map(|(_, machine)| machine.standing.clone())
            .collect()
    }

    /// The voters in reach that run the cluster, if they are a majority.
    fn quorum(&self, cluster: Uuid, reach: u64) -> Option<Vec<usize>> {
        let seats = self.seats(Some(cluster)).values().enumerate();
        let voters = seats
            .filter(|(_, seat)| seat.role == Role::Voter)
            .map(|(number, _)| number);
        let (running, others): (Vec<usize>, Vec<usize>) = voters.partition(|number| {
            let machine = &self.machines[*number];
            reach >> number & 1 == 1 && machine.is_running && machine.standing.cluster == Some(cluster)
        });
        (running.len() > others.len()).then_some(running)
    }

    fn serving(&self) -> usize {
        let clusters = self.decided.keys().chain([&OLD]);
        clusters
            .filter(|cluster| self.quorum(**cluster, u64::MAX).is_some())
            .count()
    }

    fn write(&mut self, cluster: Uuid, reach: u64) -> Verdict {
        let Some(quorum) = self.quorum(cluster, reach) else {
            return Ok(());
        };
        let is_replaced = self
            .decided
            .values()
            .any(|decided| decided.replaces.contains(&cluster));
        let mut members = quorum.iter().map(|number| &self.machines[*number]);
        let cannot_know = members.any(|machine| machine.has_changed_disk && !machine.was_warned);
        if is_replaced && !cannot_know {
            return Err(OLD_WRITES);
        }
        self.clock += 1;
        let last = Position {
            term: 1,
            index: self.clock,
        };
        self.acknowledged.insert(cluster, last);
        for number in quorum {
            self.machines[number].standing.last = last;
            self.machines[number].standing.has_leader = true;
        }
        Ok(())
    }

    fn plan(&mut self, host: usize, reach: u64, discards_writes: bool) {
        let mut answers = vec![self.machines[host].standing.clone()];
        answers.extend(self.ask(host, reach));
        let is_silent = |name: &String| answers.iter().all(|answer| answer.name != *name);
        let is_lost = |machine: &&Machine| {
            machine.is_dead || (self.has(Bug::SilentMembersCountAsLost) && is_silent(&machine.standing.name))
        };
        let lost = self.machines.iter().filter(is_lost);
        let lost: Vec<String> = lost.map(|machine| machine.standing.name.clone()).collect();
        let seats = self
            .seats(answers.iter().filter_map(Standing::home).max())
            .clone();

        self.clock += 1;
        let Ok(mut recovery) = draft(self.clock.into(), seats, &answers, &lost) else {
            return;
        };
        // The backup names the old cluster, even if all members are empty.
        recovery.replaces.insert(OLD);
        recovery.newest = recovery.newest.filter(|_| !discards_writes);
        if self.has(Bug::HostDecidesAlone) {
            recovery.participants.clear();
        }
        if self.has(Bug::HostIsSoleVoter) {
            let others = recovery
                .seats
                .iter_mut()
                .filter(|(name, _)| **name != recovery.host);
            others.for_each(|(_, seat)| seat.role = Role::Newcomer);
        }
        self.drafts.push((host, recovery));
    }

    fn crash(&mut self, own: usize) {
        let machine = &mut self.machines[own];
        machine.stop();
        machine.answers = None;
        match self.bug {
            Some(Bug::AgreementIsNotDurable) => machine.standing.record.agreed.clear(),
            Some(Bug::SwitchIsNotResumed) => machine.standing.record.is_switching = false,
            _ => {}
        }
    }

    /// Mounts the hidden disk, or else restarts the machine without its disk. A disk that is never mounted again is lost.
    fn change_disk(&mut self, own: usize) {
        self.crash(own);
        // The prepared data is on the disk.
        self.drafts.retain(|(host, _)| *host != own);
        let machine = &mut self.machines[own];
        machine.proposal = None;
        machine.has_changed_disk = true;
        match machine.hidden.take() {
            Some(disk) => machine.standing = disk,
            None => machine.hidden = Some(std::mem::replace(&mut machine.standing, empty(own))),
        }
    }

    /// Asks the peers, or acts on their answers. Anything may happen between the two.
    fn advance(&mut self, own: usize, reach: u64) -> Verdict {
        let Some(peers) = self.machines[own].answers.take() else {
            self.machines[own].answers = Some(self.ask(own, reach));
            return Ok(());
        };
        let step = self.step(&self.machines[own], peers.clone());
        let may_run = matches!(step, Step::Run | Step::Remember(_))
            || (self.has(Bug::AgreesWhileRunning) && matches!(step, Step::Agree(_) | Step::Wait(_)));
        if self.machines[own].is_running && !may_run {
            self.machines[own].stop();
            return Ok(());
        }

        match &step {
            Step::Run => self.start(own, &peers),
            Step::Follow(recovery) => self.note_decision(recovery)?,
            Step::Withdraw(successor, _) => {
                self.withdrawn.insert(*successor);
                self.machines[own]
                    .proposal
                    .take_if(|proposal| proposal.successor == *successor);
            }
            Step::Switch(recovery) => {
                let standing = &mut self.machines[own].standing;
                standing.cluster = standing.is_host_of(recovery).then_some(recovery.successor);
                standing.last = Position::default();
                self.seated.extend(standing.cluster.map(|cluster| (cluster, own)));
            }
            Step::Agree(_) | Step::Wait(_) | Step::Remember(_) => {}
        }
        let standing = &mut self.machines[own].standing;
        standing.record.note(&standing.name, &step);
        Ok(())
    }

    /// Calls the protocol. A bug hides from it what one of its rules depends on.
    fn step(&self, machine: &Machine, mut peers: Vec<Standing>) -> Step {
        let mut own = machine.standing.clone();
        match self.bug {
            Some(Bug::StartsWithoutAsking) if !machine.is_running && own.record == Record::default() => {
                peers.retain(|peer| peer.record.decided.is_none());
            }
            Some(Bug::AgreesDespiteNewerData) => own.last = Position::default(),
            Some(Bug::AgreesToEverySuccessor) => {
                let mut proposals = peers.iter().filter_map(Standing::hosted);
                if let Some(new) = proposals.find(|new| !own.record.has_agreed(new.successor)) {
                    return Step::Agree(new.clone());
                }
            }
            Some(Bug::EmptyHostCountsAsWithdrawal) => {
                for peer in peers.iter_mut().filter(|peer| peer.record.disk == 0) {
                    peer.record.disk = own.record.agreed.first().map_or(0, |agreed| agreed.host_disk);
                }
            }
            _ => {}
        }
        next(&own, &peers, machine.proposal.as_ref())
    }

    fn note_decision(&mut self, recovery: &Recovery) -> Verdict {
        if self
            .decided
            .insert(recovery.successor, recovery.clone())
            .is_some()
            || !self.has_all_disks()
        {
            return Ok(());
        }
        let is_related = |other: &Recovery| {
            other == recovery
                || other.replaces.contains(&recovery.successor)
                || recovery.replaces.contains(&other.successor)
        };
        if !self.decided.values().all(is_related) {
            return Err(TWO_DECIDED);
        }
        // An earlier recovery has accounted for the writes of the clusters that it replaces.
        let is_accounted = |cluster: &Uuid| {
            self.decided
                .values()
                .any(|other| other != recovery && other.replaces.contains(cluster))
        };
        let replaced = recovery.replaces.iter().filter(|cluster| !is_accounted(cluster));
        let written = replaced
            .filter_map(|cluster| self.acknowledged.get(cluster))
            .max();
        match recovery.newest.is_some() && written.copied() > recovery.newest {
            true => Err(UNSEEN_LOSS),
            false => Ok(()),
        }
    }

    /// An empty member takes its seat in its successor once, and otherwise needs a leader to admit it.
    fn start(&mut self, own: usize, peers: &[Standing]) {
        let machine = &mut self.machines[own];
        if machine.is_running {
            return;
        }
        let home = machine.standing.home();
        if machine.standing.cluster.is_none() {
            let is_awaited = home.is_some_and(|home| !self.seated.contains(&(home, own)));
            let mut eligible = peers.iter().filter(|peer| home.is_none() || peer.cluster == home);
            let Some(cluster) = eligible
                .find(|peer| is_awaited || peer.has_leader)
                .and_then(|peer| peer.cluster)
            else {
                return;
            };
            self.seated.insert((cluster, own));
            machine.standing.cluster = Some(cluster);
        }
        let cluster = machine.standing.cluster.unwrap();
        let mut decisions = peers.iter().filter_map(|peer| peer.record.decided.as_ref());
        machine.was_warned = decisions.any(|decided| decided.replaces.contains(&cluster))
            && !peers
                .iter()
                .any(|peer| peer.cluster == Some(cluster) && peer.has_leader);
        machine.is_running = true;
    }

    fn check(&self) -> Verdict {
        if self.serving() > 1 {
            return Err(TWO_SERVE);
        }
        match self
            .decided
            .keys()
            .any(|successor| self.withdrawn.contains(successor))
        {
            true => Err(BOTH_OUTCOMES),
            false => Ok(()),
        }
    }

    /// Without further faults, all members must come to run one cluster, which is no replaced one.
    fn finish(&mut self) -> Verdict {
        for _ in 0..40 {
            for own in 0..self.machines.len() {
                self.machines[own].proposal = None;
                self.machines[own].standing.has_leader = false;
                self.advance(own, u64::MAX)?;
            }
            let cluster = self.machines[0].standing.cluster;
            if self
                .machines
                .iter()
                .all(|machine| machine.is_running && machine.standing.cluster == cluster)
            {
                return self.check().and(self.write(cluster.unwrap(), u64::MAX));
            }
        }
        Err(STUCK)
    }
}

impl Machine {
    fn stop(&mut self) {
        self.is_running = false;
        self.standing.has_leader = false;
    }
}

fn empty(number: usize) -> Standing {
    Standing {
        name: number.to_string(),
        ..Standing::default()
    }
}

/// Runs one schedule, and returns the number of decided recoveries.
fn run(seed: u64, bug: Option<Bug>) -> Result<usize, &'static str> {
    let mut random = Random::new(seed);
    let size = *random.pick(&[2, 3, 3, 3, 4, 5]);
    let has_disk_faults = random.one_in(2);
    let mut world = World::new(size, bug);
    let mut partition = 0;
    for _ in 0..EVENTS {
        let own = random.below(size as u64) as usize;
        let side = if partition >> own & 1 == 1 {
            partition
        } else {
            !partition
        };
        let reach = side & (random.next() | random.next());
        match random.below(100) {
            _ if world.machines[own].is_dead => {}
            0..4 => world.plan(own, reach, random.one_in(2)),
            4..12 => {
                if let Some((host, recovery)) = world.drafts.pop() {
                    world.machines[host].proposal = Some(recovery);
                }
            }
            12..14 => world.crash(own),
            14..17 if has_disk_faults => world.change_disk(own),
            17 if has_disk_faults && random.one_in(3) => {
                world.crash(own);
                world.machines[own].is_dead = true;
            }
            18..20 => partition = random.next() & random.next(),
            20..25 => world.machines[own].standing.has_leader = false,
            25..31 => world.write(world.machines[own].standing.cluster.unwrap_or(OLD), reach)?,
            31 => world.machines[own].proposal = None,
            _ => world.advance(own, reach)?,
        }
        world.check()?;
    }
    if world.has_all_disks() {
        world.finish()?;
    }
    Ok(world.decided.len())
}

#[test]
fn one_cluster_serves_and_a_replaced_one_stays_stopped() {
    let mut repeated = 0;
    for seed in 0..scaled(1000) {
        let decided = run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        repeated += usize::from(decided > 1);
    }
    assert!(repeated > 20, "only {repeated} schedules have recovered twice");
}

#[test]
fn model_catches_each_planted_bug() {
    // Each search begins at the seed that has caught its bug before.
    for (bug, violation, first) in [
        (Bug::AgreementIsNotDurable, OLD_WRITES, 1974),
        (Bug::AgreesWhileRunning, OLD_WRITES, 140),
        (Bug::AgreesToEverySuccessor, TWO_DECIDED, 272),
        (Bug::AgreesDespiteNewerData, UNSEEN_LOSS, 67),
        (Bug::StartsWithoutAsking, OLD_WRITES, 19705),
        (Bug::EmptyHostCountsAsWithdrawal, BOTH_OUTCOMES, 14),
        (Bug::HostDecidesAlone, OLD_WRITES, 6),
        (Bug::HostIsSoleVoter, TWO_SERVE, 355),
        (Bug::SilentMembersCountAsLost, TWO_SERVE, 13),
        (Bug::SwitchIsNotResumed, STUCK, 51),
    ] {
        let seed = (first..first + 100_000).find(|seed| run(*seed, Some(bug)) == Err(violation));
        println!("{bug:?}: {violation}, with seed {seed:?}");
        assert!(seed.is_some(), "{bug:?} goes unnoticed");
    }
}
