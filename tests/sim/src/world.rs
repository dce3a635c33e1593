//! A world: members, clients, watchers, faults, and the one queue of events that drives them all.
//!
//! Four parts: the run with its faults; then clients must get answers beside a broken minority; then everything is healed,
//! and the members must agree; then what everybody saw goes to the checkers.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};

use kvorum_raft::{MemberId, Micros};
use kvorum_replica::{Readiness, Upgrade};
use kvorum_testkit::Random;
use kvorum_testkit::check::{Evidence, FinalState, History, KeyRange, Limits, Op, OpId, Outcome, Reply};

use crate::availability::{self, Outage};
use crate::bugs::Bug;
use crate::clients::{Answer, Client, key};
use crate::connections::Response;
use crate::damage::Rot;
use crate::disaster::{self, Step};
use crate::env::{Env, Event, ProcessEvent};
use crate::filling::{Operator, SpaceBug};
use crate::host::Host;
use crate::incidents::{self, Course};
use crate::kinds::Kind;
use crate::lessees::{FIRST as FIRST_LESSEE, Lessee};
use crate::marks::{Mark, Marks};
use crate::nemesis::{self, Nemesis};
use crate::process::Process;
use crate::profile::{Fault, Profile};
use crate::rescue::Rescue;
use crate::service::{self, Service};
use crate::space::DiskPlan;
use crate::trace::Trace;
use crate::trials::{self, Running};
use crate::watchers::Watcher;

/// Within this time after the last fault all members must agree, and have served the last requests. Slow worlds get more.
pub const CONVERGENCE_MAX: Micros = 60_000_000;
/// Between two looks at a healed world.
const LOOK_INTERVAL: Micros = 250_000;

const WATCHERS: usize = 4;
const LESSEES: usize = 3;

/// One run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Everything follows from it.
    pub seed: u64,
    /// How long faults strike.
    pub duration: Micros,
    /// How many members found the cluster.
    pub founders: RangeInclusive<u64>,
    /// A mistake that is made on purpose.
    pub bug: Option<Bug>,
    /// The initial members run an older version at first, and are upgraded one after the other.
    pub upgrade: bool,
    /// A majority comes back from old copies, and acknowledged writes are lost; nothing else goes wrong.
    pub disaster: bool,
    /// Half of the clients retry under idempotency keys, in a table that they can fill.
    pub keyed: bool,
    /// Keep the trace as text.
    pub trace: bool,
}

impl Plan {
    /// A simulated minute, three to five founders.
    pub fn new(seed: u64) -> Plan {
        Plan {
            seed,
            duration: 60_000_000,
            founders: 3..=5,
            bug: None,
            upgrade: false,
            disaster: false,
            keyed: false,
            trace: false,
        }
    }
}

/// What came of a run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// What went wrong, if anything did.
    pub failure: Option<String>,
    /// Hash of all that happened, and the number of lines that tell it.
    pub trace: (u128, u64),
    /// The lines, if they were kept.
    pub text: Option<String>,
    /// Situations reached.
    pub marks: Marks,
    /// Events simulated.
    pub events: u64,
    /// Operations of clients: answered, not applied, unknown.
    pub operations: [u64; 3],
    /// The last applied entry.
    pub entries: u64,
    /// The highest feature level of a member at the end.
    pub feature_level: u32,
    /// Simulated time from the last fault until all members agreed.
    pub convergence: Option<Micros>,
}

impl Report {
    /// The run in a line, and what went wrong in further ones.
    pub fn summary(&self) -> String {
        let [answered, not_applied, unknown] = self.operations;
        let end = match (&self.failure, self.convergence) {
            (Some(failure), _) => format!("FAILED: {failure}"),
            (None, after) => format!("agreed after {} ms", after.unwrap_or(0) / 1000),
        };
        format!(
            "seed {}: {} events, {} entries, {answered} operations answered, {not_applied} not applied, \
             {unknown} unknown, trace {:032x}; {end}",
            self.seed, self.events, self.entries, self.trace.0
        )
    }
}

/// How far the end of a run has come.
#[derive(Debug)]
enum Phase {
    Faults,
    /// Healed, and the clients go on.
    Settling,
    Outage(Outage),
    /// Healed; the members do not agree yet.
    Converging,
    /// All agree; each live member is asked to write, then to read everything, by a client of its own.
    Writing(BTreeMap<MemberId, OpId>),
    Reading(BTreeMap<MemberId, OpId>),
    /// Watchers still miss something up to this revision.
    Watching(u64),
    Done,
}

struct World {
    env: Env,
    hosts: BTreeMap<MemberId, Host>,
    clients: Vec<Client>,
    lessees: Vec<Lessee>,
    watchers: Vec<Watcher>,
    /// It takes the place of all clients and faults in a world whose disks fill up.
    operator: Option<Operator>,
    rescue: Option<Rescue>,
    nemesis: Nemesis,
    service: Service,
    history: History,
    phase: Phase,
    healed_at: Micros,
    /// The value of `interruptions` when the last writes began.
    earlier_interruptions: u64,
    convergence: Option<Micros>,
    finals: Vec<FinalState>,
}

/// Runs one world to its end and judges it.
pub fn run(plan: &Plan) -> Report {
    run_with(plan, None)
}

/// Like [`run`], with stores that drop compacted history by themselves, late and in any order. Their disks never fill up.
pub fn run_with_expiry(plan: &Plan) -> Report {
    run_with(plan, Some(Script::Expiry))
}

/// How a world differs from an ordinary one.
pub(crate) enum Script {
    Trial(Running),
    Incident(Course),
    Filling(Option<SpaceBug>),
    Expiry,
    Wide,
    Rescue,
}

pub(crate) fn run_with(plan: &Plan, script: Option<Script>) -> Report {
    let mut world = World::new(plan, script);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.play())) {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        world.env.fail(format!("panic: {}", text.unwrap_or_default()));
    }
    world.judge(plan.seed)
}

/// Runs worlds on all processors, one thread each; says what came of each as it ends, and returns all in the order
/// of the plans.
pub fn run_all(plans: Vec<Plan>, each: impl Fn(&Report) + Sync) -> Vec<Report> {
    Kind::Busy.run_all(&plans, each)
}

#[allow(clippy::disallowed_methods)] // Threads around worlds; inside there are none.
pub(crate) fn run_in_parallel(plans: &[Plan], run: impl Fn(&Plan) -> Report + Sync) -> Vec<Report> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        while let Some((at, plan)) = {
            let at = next.fetch_add(1, Ordering::Relaxed);
            plans.get(at).map(|plan| (at, plan))
        } {
            done.push((at, run(plan)));
        }
        done
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    let mut reports: Vec<(usize, Report)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("a world's panic is a failure"))
            .collect()
    });
    reports.sort_by_key(|(at, _)| *at);
    reports.into_iter().map(|(_, report)| report).collect()
}

/// Keeps the random numbers of worlds apart from those of other tests with the same seeds.
const WORLDS: u64 = 0x6b76_6f72_756d_5349;

impl World {
    fn new(plan: &Plan, script: Option<Script>) -> World {
        let mut random = Random::new(plan.seed ^ WORLDS);
        random.next();
        let mut profile = Profile::draw(&mut random, (*plan.founders.start(), *plan.founders.end()));
        if plan.bug == Some(Bug::RestartedEmpty) {
            profile.faults.extend([Fault::LostDisk; 5]);
        }
        if plan.bug == Some(Bug::FullDiskNotTold) {
            // Nothing else ends a leader's office meanwhile.
            profile.faults = vec![Fault::FullDisk];
            profile.fault_interval = 4_000_000;
            // A log that stalls ends it, too (FL3), so the claimed space must last for seconds.
            profile.clients = 4;
            profile.think = 20_000;
            profile.value_bytes_max = 16;
            profile.election_timeout = 750_000;
        }
        if plan.disaster {
            profile.faults.clear();
        }
        match script {
            None | Some(Script::Expiry) => {}
            Some(Script::Wide | Script::Rescue) => profile.widen(&mut random),
            Some(_) => Running::shape(&mut profile),
        }
        let mut env = Env::new(random, profile, Trace::new(plan.trace), plan.bug);
        let mut operator = None;
        let mut rescue = None;
        match script {
            Some(Script::Filling(bug)) => operator = Some(Operator::begin(&mut env, bug)),
            Some(Script::Expiry) => env.disks = Some(DiskPlan::AMPLE),
            Some(Script::Trial(trial)) => trial.begin(&mut env),
            Some(Script::Incident(course)) => course.begin(&mut env),
            Some(Script::Rescue) => rescue = Some(Rescue::begin(&mut env)),
            Some(Script::Wide) | None => {}
        }
        if plan.disaster {
            (env.disaster, env.truth.watching) = (true, false);
            env.schedule(5_000_000, Event::Disaster(Step::Copy));
        }
        env.note(format_args!("seed {}: {:?}", plan.seed, env.profile.clone()));
        // As in the product, founders' IDs are hashes, and lie above those that are counted later.
        let founders: Vec<MemberId> = (1..=env.profile.founders).map(|n| 1000 + n).collect();
        let mut hosts = BTreeMap::new();
        for &id in &founders {
            hosts.insert(id, Host::founder(&mut env, id, founders.clone()));
            let delay = env.random.below(2_000_000);
            env.schedule(delay, Event::Boot { host: id });
        }
        if plan.upgrade {
            let interval = plan.duration / (2 * founders.len() as u64);
            for (host, at) in hosts.values_mut().zip((interval..).step_by(interval as usize)) {
                host.is_upgraded = false;
                env.schedule(at, Event::Upgrade { host: host.id });
            }
        }
        let mut world = World {
            env,
            hosts,
            clients: Vec::new(),
            lessees: Vec::new(),
            watchers: Vec::new(),
            operator,
            rescue,
            nemesis: Nemesis::default(),
            service: Service::default(),
            history: History::new(),
            phase: Phase::Faults,
            healed_at: 0,
            earlier_interruptions: 0,
            convergence: None,
            finals: Vec::new(),
        };
        if world.operator.is_none() {
            world.begin_clients_and_faults(plan);
        }
        world
    }

    fn begin_clients_and_faults(&mut self, plan: &Plan) {
        let env = &mut self.env;
        let client = |id: usize| match plan.keyed && !id.is_multiple_of(2) {
            true => Client::with_keys(id),
            false => Client::new(id),
        };
        let clients: Vec<Client> = (0..env.profile.clients as usize).map(client).collect();
        for client in 0..clients.len() {
            let delay = env.random.below(1_000_000);
            env.schedule(delay, Event::Turn { client });
        }
        // A lease that is lost with its grant keeps no promise.
        let lessees = if plan.disaster { 0 } else { LESSEES };
        let lessees: Vec<Lessee> = (0..lessees).map(Lessee::new).collect();
        for lessee in 0..lessees.len() {
            let (delay, client) = (env.random.below(3_000_000), FIRST_LESSEE + lessee);
            env.schedule(delay, Event::Turn { client });
        }
        let mut watchers: Vec<Watcher> = (0..WATCHERS).map(|id| Watcher::new(env, id)).collect();
        for watcher in &mut watchers {
            watcher.begin(env);
            let (delay, watcher) = (env.random.below(3_000_000), watcher.id());
            env.schedule(delay, Event::WatcherTurn { watcher });
        }
        env.schedule(2_000_000, Event::NextFault);
        env.schedule(1_000_000, Event::Administer);
        env.schedule(service::LOOK_INTERVAL, Event::CheckService);
        // A slow cluster needs some rounds before the faults find anything to disturb.
        env.schedule(plan.duration + 20 * env.profile.slowness.round(), Event::Heal);
        self.clients = clients;
        self.lessees = lessees;
        self.watchers = watchers;
    }

    fn play(&mut self) {
        while self.env.failure.is_none() && !matches!(self.phase, Phase::Done) {
            match self.env.next() {
                Some(event) => {
                    self.happen(event);
                    self.nemesis.look_after_copy(&mut self.env, &mut self.hosts);
                    if let Some(rescue) = &mut self.rescue {
                        rescue.look(&mut self.env, &mut self.hosts);
                    }
                    if self.env.leases.tell(self.env.events, &mut self.history) {
                        self.env.reach(Mark::LeaseEnded);
                    }
                }
                None => self.env.fail("nothing is left to happen".into()),
            }
        }
    }

    /// The members that clients use.
    fn members(&self) -> Vec<MemberId> {
        let sick = self.env.trial.as_ref().map(|trial| trial.sick);
        let sick = sick.or(self.env.incident.map(|course| course.spared));
        self.hosts
            .values()
            .filter(|host| host.is_alive() && Some(host.id) != sick && !self.stays_broken(host.id))
            .map(|host| host.id)
            .collect()
    }

    fn stays_broken(&self, member: MemberId) -> bool {
        matches!(&self.phase, Phase::Outage(outage) if outage.has_broken(member))
    }

    /// Whether this is the end of an earlier fault, which would also end a part of the outage.
    fn would_end_outage(&self, event: &Event) -> bool {
        match event {
            Event::Boot { host } | Event::Resume { host } | Event::DiskRecovers { host } => {
                self.stays_broken(*host)
            }
            Event::Unblock { .. } => matches!(self.phase, Phase::Outage(_)),
            _ => false,
        }
    }

    fn happen(&mut self, mut event: Event) {
        if self.would_end_outage(&event) {
            return;
        }
        if let Some(operator) = &mut self.operator {
            let other = operator.handle(&mut self.env, &mut self.hosts, event);
            if operator.is_done() {
                self.phase = Phase::Done;
            }
            let Some(other) = other else { return };
            event = other;
        }
        let World {
            env, hosts, nemesis, ..
        } = self;
        match event {
            Event::Process { host, life, what } => {
                if let Some(host) = hosts.get_mut(&host) {
                    host.process_event(env, life, what);
                }
            }
            Event::Arrival {
                from,
                to,
                life,
                frame,
            } => {
                if let Some(host) = hosts.get_mut(&to) {
                    host.arrival(env, from, life, frame);
                }
            }
            Event::Call(call) => match env.net.at(&call.address) {
                // Its system says so, or no machine is there.
                None if env.incident.is_some() || env.random.one_in(2) => {
                    env.reply(call.from, &call, Response::Closed)
                }
                Some(host) if !env.net.is_cut(call.from, host) => match hosts.get_mut(&host) {
                    Some(host) => host.called(env, call),
                    None => env.stranger_called(host, &call),
                },
                // A firewall refuses in the name of a member that runs.
                Some(_) if env.firewall_refuses() => env.reply(call.from, &call, Response::Closed),
                _ => env.send_again(call.until, Event::Call(call)),
            },
            Event::Response { from, to, until, .. } if env.net.is_cut(from, to) => {
                env.send_again(until, event)
            }
            Event::Response {
                to, life, id, reply, ..
            } => match hosts.get_mut(&to) {
                Some(host) => {
                    let reply = *reply;
                    host.process_event(env, life, ProcessEvent::Answered { id, reply });
                }
                None => env.stranger_answered(to, &reply),
            },
            Event::StrangerCalls { host } => env.stranger_calls(host),
            Event::BeginAnew { host } => Nemesis::begin_anew(env, hosts, host),
            Event::EndCopy { host } => nemesis.end_copy(env, hosts, Some(host)),
            Event::Request {
                host,
                client,
                attempt,
                ..
            } => {
                if !self.deliver(host, event) {
                    self.env.answer(client, attempt, Answer::NotApplied);
                }
            }
            Event::Admin { host, .. } | Event::Unwatch { host, .. } => {
                self.deliver(host, event);
            }
            Event::Watch { host, connection, .. } => {
                if !self.deliver(host, event) {
                    self.env.schedule(500, Event::WatchBroken { connection });
                }
            }
            Event::Answer { .. } | Event::Timeout { .. } | Event::Turn { .. } => self.client(event),
            Event::WatcherTurn { watcher } => {
                let members = self.members();
                self.watchers[watcher].turn(&mut self.env, &members);
            }
            Event::Watched { connection, output } => {
                self.watchers[connection.watcher].receive(env, connection, output)
            }
            Event::WatchBroken { connection } => self.watchers[connection.watcher].broken(connection),
            Event::AdminAnswer { id, result } => nemesis.answered(env, hosts, id, result),
            Event::Boot { host } => {
                // A copy of a directory may be gone by now.
                if let Some(host) = hosts.get_mut(&host) {
                    host.boot(env);
                }
            }
            Event::Crash { host, power } => self.crash(host, power),
            Event::Upgrade { host } => self.upgrade(host),
            Event::Unblock { links } => env.net.unblock(&links),
            Event::Resume { host } => hosts.get_mut(&host).expect("hosts stay").resume(env),
            Event::DiskRecovers { host } => {
                let host = hosts.get_mut(&host).expect("hosts stay");
                (host.disk_delay, host.disk_capacity) = (0, None);
                host.apply_disk_weather();
            }
            Event::WeatherClears => env.net.bad_weather = false,
            Event::NextFault => nemesis.strike(env, hosts),
            Event::Administer => nemesis.administer(env, hosts),
            Event::CheckService => {
                self.service.look(env, hosts);
                disaster::check_no_false_alarm(env, hosts);
                env.schedule(service::LOOK_INTERVAL, Event::CheckService);
            }
            Event::Disaster(step) => disaster::go_on(env, hosts, step),
            Event::Trial(step) => trials::go_on(env, hosts, step),
            Event::Incident(step) => incidents::go_on(env, hosts, step),
            Event::Heal => self.end_faults(),
            Event::Look => self.look(),
        }
    }

    fn deliver(&mut self, host: MemberId, event: Event) -> bool {
        self.hosts
            .get_mut(&host)
            .is_some_and(|host| host.deliver(&mut self.env, event))
    }

    fn client(&mut self, event: Event) {
        let members = self.members();
        let World {
            env,
            clients,
            lessees,
            history,
            ..
        } = self;
        match event {
            Event::Answer {
                client,
                attempt,
                answer,
            } if client >= FIRST_LESSEE => {
                let lessee = &mut lessees[client - FIRST_LESSEE];
                lessee.answer(env, history, &members, attempt, Some(answer));
            }
            Event::Timeout { client, attempt } if client >= FIRST_LESSEE => {
                let lessee = &mut lessees[client - FIRST_LESSEE];
                lessee.answer(env, history, &members, attempt, None);
            }
            Event::Turn { client } if client >= FIRST_LESSEE => {
                lessees[client - FIRST_LESSEE].turn(env, &members);
            }
            Event::Answer {
                client,
                attempt,
                answer,
            } => {
                clients[client].answer(env, history, &members, attempt, answer);
            }
            Event::Timeout { client, attempt } => clients[client].timeout(env, history, &members, attempt),
            Event::Turn { client } => clients[client].turn(env, history, &members),
            _ => {}
        }
    }

    /// A machine fails, and is started again after a while.
    fn crash(&mut self, host: MemberId, power: bool) {
        let World { env, hosts, .. } = self;
        let Some(host) = hosts
            .get_mut(&host)
            .filter(|host| host.process().is_some() && !env.calm && !env.disaster)
        else {
            return;
        };
        host.crash(env, power);
        let delay = env
            .random
            .about(*env.random.clone().pick(&[100_000, 1_000_000, 3_000_000]));
        env.schedule(delay, Event::Boot { host: host.id });
    }

    fn upgrade(&mut self, host: MemberId) {
        // A new version would bootstrap the cluster at a feature level that the old one cannot run.
        let mut processes = self.hosts.values().filter_map(Host::process);
        if processes.all(|process| process.machine().cluster().uuid == 0) {
            return self.env.schedule(LOOK_INTERVAL, Event::Upgrade { host });
        }
        self.hosts.get_mut(&host).expect("hosts stay").is_upgraded = true;
        self.crash(host, false);
    }

    fn end_faults(&mut self) {
        self.heal();
        // Trials and incidents have judged their clients already, and a disaster has left no minority to spare.
        if self.env.trial.is_some() || self.env.incident.is_some() || self.env.disaster {
            self.stop_clients();
        } else {
            self.phase = Phase::Settling;
        }
        self.env.schedule(LOOK_INTERVAL, Event::Look);
    }

    /// No more faults; what is broken is mended.
    fn heal(&mut self) {
        let World {
            env, hosts, nemesis, ..
        } = self;
        env.note(format_args!("the world is healed"));
        env.calm = true;
        // Connections keep their order. Reordering limits a pipeline to about one append in each round trip.
        env.profile.fifo = true;
        nemesis.end_copy(env, hosts, None);
        env.net.unblock_all();
        env.net.bad_weather = false;
        for host in hosts.values_mut() {
            (host.disk_delay, host.disk_capacity) = (0, None);
            host.apply_disk_weather();
            host.resume(env);
            host.mend_disk(env);
            host.boot(env);
            // An idle member may never read what is damaged.
            if let Some(process) = host.process_mut().filter(|process| process.rot == Rot::Hidden) {
                process.find_damage(env);
            }
        }
        self.healed_at = env.now;
    }

    fn stop_clients(&mut self) {
        self.clients.iter_mut().for_each(|client| client.stopping = true);
        self.lessees.iter_mut().for_each(|lessee| lessee.stopping = true);
        self.phase = Phase::Converging;
    }

    fn fail_with_states(&mut self, why: &str) {
        let states: Vec<String> = self.hosts.values().map(Host::describe).collect();
        self.env.fail(format!("{why}\n  {}", states.join("\n  ")));
    }

    /// Looks how far the healed world is.
    fn look(&mut self) {
        let allowed = self.env.profile.allow(CONVERGENCE_MAX);
        if self.env.now > self.healed_at + allowed && !matches!(self.phase, Phase::Outage(_)) {
            let why = match self.phase {
                Phase::Settling => self.unsettled().map(str::to_owned),
                _ => self.disorder(),
            };
            let why = why.unwrap_or_else(|| format!("they agree, but {:?} does not end", self.phase));
            return self.fail_with_states(&format!("{} s after the last fault: {why}", allowed / 1_000_000));
        }
        if matches!(self.phase, Phase::Settling) && self.env.now > self.healed_at + allowed / 2 {
            availability::ease_load_for_stragglers(&mut self.env, &self.hosts);
        }
        match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Settling if self.unsettled().is_none() => {
                self.phase = Phase::Outage(Outage::begin(&mut self.env, &mut self.hosts));
            }
            Phase::Outage(mut outage) => {
                match outage.poll(&mut self.env, &self.hosts, &mut self.clients, &mut self.history) {
                    Ok(true) => {
                        self.heal();
                        self.stop_clients();
                    }
                    Ok(false) => self.phase = Phase::Outage(outage),
                    Err(why) => self.fail_with_states(&why),
                }
            }
            Phase::Converging => match self.disorder() {
                None if self.env.disaster => self.convergence = Some(self.env.now - self.healed_at),
                None => self.agreed(),
                Some(_) => self.phase = Phase::Converging,
            },
            Phase::Writing(asked) => self.written(asked),
            Phase::Reading(asked) => self.read(asked),
            Phase::Watching(revision) => self.watched(revision),
            other => self.phase = other,
        }
        self.env.schedule(LOOK_INTERVAL, Event::Look);
    }

    fn unsettled(&self) -> Option<&'static str> {
        availability::unsettled(&self.hosts).or(self
            .nemesis
            .is_waiting()
            .then_some("the administrator gets no answer"))
    }

    /// The members of the cluster, if there is a leader that knows them.
    fn voters_and_learners(&self) -> Vec<MemberId> {
        nemesis::configuration(&self.hosts)
            .map(|found| found.members().into_iter().collect())
            .unwrap_or_default()
    }

    /// Why the members are not yet as they must be.
    fn disorder(&mut self) -> Option<String> {
        match self.env.disaster {
            true => disaster::disorder(&mut self.env, &self.hosts),
            false => self.disagreement(),
        }
    }

    /// Why the members do not agree yet.
    fn disagreement(&self) -> Option<String> {
        if self.clients.iter().any(|client| !client.is_idle()) {
            return Some("clients still wait for answers".into());
        }
        if self.lessees.iter().any(|lessee| !lessee.is_idle()) {
            return Some("holders of leases still wait for answers".into());
        }
        let Some(leader) = nemesis::leader(&self.hosts) else {
            return Some("nobody leads".into());
        };
        let process = self.hosts[&leader].process().expect("a leader runs");
        let (raft, machine) = (process.replica().raft(), process.machine());
        let leases = machine.leases().len();
        if leases > 0 {
            return Some(format!("{leases} leases have not run out"));
        }
        let configuration = raft.latest_configuration();
        if configuration.is_joint() {
            return Some("the configuration is joint".into());
        }
        if let Some(learner) = self.nemesis.forgotten(configuration) {
            return Some(format!("member {learner} was added to vote, and does not"));
        }
        if Upgrade::new(&machine.cluster(), configuration).can_finish() {
            return Some("the upgrade is not finished".into());
        }
        if raft.status().last.index != machine.applied().1 {
            return Some(format!("leader {leader} has not applied its log"));
        }
        configuration.members().into_iter().find_map(|id| {
            let Some(process) = self.hosts.get(&id).and_then(Host::process) else {
                return Some(format!("member {id} does not run"));
            };
            let state = (
                process.machine().applied(),
                process.machine().digest(),
                process.replica().leader(),
            );
            if process.rot != Rot::Sound {
                return Some(format!("the store of member {id} is damaged"));
            }
            if process.replica().readiness() != Readiness::Ready {
                return Some(format!("member {id} has not caught up after its start"));
            }
            let same = state == (machine.applied(), machine.digest(), leader);
            (!same).then(|| format!("member {id} has (applied, digest, leader) {state:?}"))
        })
    }

    fn agreed(&mut self) {
        self.convergence = Some(self.env.now - self.healed_at);
        self.env.note(format_args!("the members agree"));
        self.write_to_each();
    }

    /// Counts the events that can hide the outcome of a write in a healed world. A member may get its write back in a snapshot
    /// (FW4), and a leader whose disk falls behind hands over (TR4).
    fn interruptions(&self) -> u64 {
        let processes = self.hosts.values().filter_map(Host::process);
        let handovers = processes.map(|process| process.replica().health().slow_handovers);
        self.env.marks.count(Mark::SnapshotInstalled) + handovers.sum::<u64>()
    }

    fn write_to_each(&mut self) {
        self.earlier_interruptions = self.interruptions();
        let now = self.env.now;
        let asked = self.ask_each(|member| Op::put(key(0), format!("end.{member}.{now}")));
        self.phase = Phase::Writing(asked);
    }

    /// Each member gets a client of its own that asks it something.
    fn ask_each(&mut self, op: impl Fn(MemberId) -> Op) -> BTreeMap<MemberId, OpId> {
        let mut asked = BTreeMap::new();
        let members = self.voters_and_learners();
        for &member in &members {
            let mut client = Client::of(self.clients.len(), member);
            client.queue_length = members.len() as u64;
            let id = client.perform(&mut self.env, &mut self.history, op(member));
            self.clients.push(client);
            asked.insert(member, id);
        }
        asked
    }

    fn answers(&self, asked: &BTreeMap<MemberId, OpId>) -> Option<Vec<(MemberId, Outcome)>> {
        let records = self.history.records();
        let ended = |id: &OpId| records[id.position()].completed.is_some();
        asked.values().all(ended).then(|| {
            asked
                .iter()
                .map(|(&member, id)| (member, records[id.position()].outcome.clone()))
                .collect()
        })
    }

    fn written(&mut self, asked: BTreeMap<MemberId, OpId>) {
        let Some(answers) = self.answers(&asked) else {
            self.phase = Phase::Writing(asked);
            return;
        };
        if let Some((member, outcome)) = answers
            .iter()
            .find(|(_, outcome)| !matches!(outcome, Outcome::Ok(_)))
        {
            if matches!(outcome, Outcome::Unknown) && self.interruptions() > self.earlier_interruptions {
                return self.write_to_each();
            }
            return self.env.fail(format!(
                "a write to member {member} of the healed cluster: {outcome:?}"
            ));
        }
        let asked = self.ask_each(|_| Op::Range(KeyRange::all()));
        self.phase = Phase::Reading(asked);
    }

    fn read(&mut self, asked: BTreeMap<MemberId, OpId>) {
        let Some(answers) = self.answers(&asked) else {
            self.phase = Phase::Reading(asked);
            return;
        };
        let mut newest = 0;
        for (member, outcome) in answers {
            let Outcome::Ok(Reply::Range { revision, kvs }) = outcome else {
                return self.env.fail(format!(
                    "a read from member {member} of the healed cluster: {outcome:?}"
                ));
            };
            newest = newest.max(revision);
            self.finals.push(FinalState {
                member,
                revision,
                kvs,
            });
        }
        self.watched(newest);
    }

    /// Watchers connect until each has been told that it has everything.
    fn watched(&mut self, revision: u64) {
        let members = self.voters_and_learners();
        self.phase = Phase::Done;
        for watcher in self
            .watchers
            .iter_mut()
            .filter(|watcher| !watcher.is_complete(revision))
        {
            watcher.connect(&mut self.env, &members, true);
            self.phase = Phase::Watching(revision);
        }
    }

    /// The checkers' turn.
    fn judge(mut self, seed: u64) -> Report {
        let seen: Vec<_> = self.watchers.into_iter().flat_map(Watcher::into_seen).collect();
        let is_judged = self.env.failure.is_none() || self.env.bug.is_some();
        if is_judged && !self.env.disaster {
            let evidence = Evidence {
                history: &self.history,
                watchers: &seen,
                finals: &self.finals,
                digests: &self.env.truth.reports,
                limits: Limits::default(),
            };
            if let Err(failures) = evidence.check() {
                let failures: Vec<String> = failures.iter().map(ToString::to_string).collect();
                self.env.fail(failures.join("\n"));
            }
        }
        let mut operations = [0; 3];
        for record in self.history.records() {
            operations[match record.outcome {
                Outcome::Ok(_) => 0,
                Outcome::NotApplied => 1,
                Outcome::Unknown => 2,
            }] += 1;
        }
        let machines = self
            .hosts
            .values()
            .filter_map(Host::process)
            .map(Process::machine);
        let feature_level = machines.map(|machine| machine.cluster().feature_level).max();
        Report {
            seed,
            failure: self.env.failure,
            trace: self.env.trace.sum(),
            text: self.env.trace.into_text(),
            marks: self.env.marks,
            events: self.env.events,
            operations,
            entries: self.env.truth.last(),
            feature_level: feature_level.unwrap_or_default(),
            convergence: self.convergence,
        }
    }
}
