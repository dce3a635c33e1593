//! One machine: a disk and a store that outlive the processes that run on it, one after the other.

use std::collections::BTreeMap;
use std::path::Path;

use kvorum_model::{MemberRecord, Revision};
use kvorum_mvcc::{FEATURE_LEVEL, StateMachine};
use kvorum_raft::{Index, MemberId, Micros, Term};
use kvorum_replica::Readiness;
use kvorum_replica::peers::{Hello, Links, PROTOCOL};
use kvorum_replica::recovery::{RecoveryError, assemble, assemble_damaged, founding_write, stored_base};
use kvorum_wal::{SimDisk, VoteCopy, Wal, WalError, Write};

use crate::bugs::Bug;
use crate::connections::{Call, Response};
use crate::damage::Rot;
use crate::env::{Env, Event, ProcessEvent};
use crate::filling::SpaceBug;
use crate::log_rot::open_log;
use crate::marks::Mark;
use crate::network::{Frame, HOSTS_APART, HostId};
use crate::process::{End, LocalClock, OnDisk, Process};
use crate::space::ProcessSpace;
use crate::storage::machine_options;
use crate::store::SimStore;
use crate::volume::Volume;

pub(crate) const LOG_DIR: &str = "/member/log";
/// How long all members run a new version before the feature level rises.
const UPGRADE_WAIT: Micros = 3_000_000;

/// The cluster's number in every message of the core.
const CLUSTER: u64 = 0x6b76;
/// Stands for token and founders in every Hello.
pub(crate) const TOKEN_HASH: u128 = 0x6b76;
/// How often a supervisor starts a member again that was removed.
const RETURNS_MAX: u32 = 2;

/// What is left of a member while it does not run.
struct Remains {
    disk: SimDisk,
    store: SimStore,
    install: Option<(Index, Term)>,
    rot: Rot,
}

/// Why a member is not running, or that it is.
enum State {
    Running(Box<Process>),
    Down(Box<Remains>),
    /// Its disk is gone; it never comes back under this ID.
    Destroyed,
    /// The cluster removed it, and it has heard so.
    Removed,
}

/// One machine. See the module's documentation.
pub(crate) struct Host {
    pub id: HostId,
    /// Whose data it has.
    pub member: MemberId,
    /// Where it listens.
    pub address: String,
    incarnation: u128,
    /// Its cluster, as its identity has it.
    cluster_uuid: u128,
    /// The founders, if it is one.
    founders: Vec<MemberId>,
    /// How often it heard that it was removed.
    removals: u32,
    state: State,
    lives: u64,
    /// Otherwise it starts a version of kvorum that knows the first feature level only.
    pub is_upgraded: bool,
    clock: LocalClock,
    /// The newest revision that callers could see here, in all its lives.
    shown: Revision,
    /// The process gets no time; what reaches it waits.
    pub paused: bool,
    waiting: Vec<Event>,
    /// What the disk adds to each write, now and after a restart.
    pub disk_delay: Micros,
    pub disk_capacity: Option<u64>,
    /// The file system of log and store, if the store has files.
    pub volume: Option<Volume>,
    /// A copy of its directory, made some time ago.
    backup: Option<Box<Remains>>,
    /// It once acknowledged so much, and came back from a backup since.
    owed: Index,
}

fn new_incarnation(env: &mut Env) -> u128 {
    u128::from(env.random.next()) << 64 | u128::from(env.random.next()) | 1
}

/// What a copy of a running member's directory holds, made between two writes of the log.
fn copied(process: &Process) -> Remains {
    Remains {
        disk: process.disk.fork().restart(),
        store: process.machine().store().crash(),
        install: process.install,
        rot: process.rot,
    }
}

pub(crate) fn wal_options() -> kvorum_wal::Options {
    kvorum_wal::Options {
        batch_bytes_max: 16 << 10,
        recover_bytes_max: 16 << 10,
        segment_bytes: 64 << 10,
        ..kvorum_wal::Options::small()
    }
}

impl Host {
    /// Where a founder listens at first.
    pub(crate) fn founders_address(id: MemberId) -> String {
        format!("founder{id}:1")
    }

    /// A founder's machine.
    pub(crate) fn founder(env: &mut Env, id: MemberId, founders: Vec<MemberId>) -> Host {
        Host::new(env, id, founders, Host::founders_address(id), 0)
    }

    /// The machine of a member that joins this cluster.
    pub(crate) fn joiner(env: &mut Env, id: MemberId, address: String, cluster_uuid: u128) -> Host {
        Host::new(env, id, Vec::new(), address, cluster_uuid)
    }

    fn new(
        env: &mut Env,
        id: MemberId,
        founders: Vec<MemberId>,
        address: String,
        cluster_uuid: u128,
    ) -> Host {
        let incarnation = new_incarnation(env);
        let drift = env.profile.drift_ppm;
        let clock = LocalClock {
            zero: env.random.below(1 << 40),
            drift_ppm: env.random.between(0, 2 * drift) as i64 - drift as i64,
        };
        let mut host = Host {
            incarnation,
            cluster_uuid,
            founders,
            ..Host::unused((id, id), address, clock, State::Destroyed)
        };
        host.format(env);
        host
    }

    /// A machine on which nothing ran yet.
    fn unused((id, member): (HostId, MemberId), address: String, clock: LocalClock, state: State) -> Host {
        Host {
            id,
            member,
            address,
            incarnation: 0,
            cluster_uuid: 0,
            founders: Vec::new(),
            removals: 0,
            state,
            lives: 0,
            is_upgraded: true,
            clock,
            shown: 0,
            paused: false,
            waiting: Vec::new(),
            disk_delay: 0,
            disk_capacity: None,
            volume: None,
            backup: None,
            owed: 0,
        }
    }

    /// Makes the directory as a fresh member's.
    fn format(&mut self, env: &mut Env) {
        let disk = SimDisk::new(env.random.next());
        let initial = if self.founders.is_empty() {
            Write::default()
        } else {
            founding_write(&self.founders)
        };
        let made = Wal::create(
            disk.clone(),
            Path::new(LOG_DIR),
            wal_options(),
            &self.identity(),
            &initial,
        );
        env.must(
            made.map(drop)
                .map_err(|error| format!("member {}: no log could be made: {error}", self.id)),
        );
        self.volume = env.disks.map(|plan| {
            Volume::new(
                env.random.between(plan.capacity_min, plan.capacity_max),
                disk.clone(),
            )
        });
        self.state = State::Down(Box::new(Remains {
            disk,
            store: SimStore::new(self.volume.clone()),
            install: None,
            rot: Rot::Sound,
        }));
    }

    fn identity(&self) -> [u8; 8] {
        self.member.to_le_bytes()
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        match &self.state {
            State::Running(process) => Some(process),
            _ => None,
        }
    }

    pub(crate) fn process_mut(&mut self) -> Option<&mut Process> {
        match &mut self.state {
            State::Running(process) => Some(process),
            _ => None,
        }
    }

    /// Whether it runs as a member, or will again.
    pub(crate) fn is_alive(&self) -> bool {
        let is_member = !self.is_copy() && self.removals == 0;
        is_member && matches!(self.state, State::Running(_) | State::Down(_))
    }

    /// Whether its data is a copy of a member's that runs elsewhere.
    pub(crate) fn is_copy(&self) -> bool {
        self.id >= HOSTS_APART
    }

    /// Whether it runs, or may run again, without the UUID of its cluster.
    pub(crate) fn lacks_uuid(&self) -> bool {
        match &self.state {
            State::Running(process) => process.net.links.own().cluster_uuid == 0,
            State::Down(_) => self.cluster_uuid == 0,
            State::Destroyed | State::Removed => false,
        }
    }

    pub(crate) fn is_destroyed(&self) -> bool {
        matches!(self.state, State::Destroyed)
    }

    /// The member in one line.
    pub(crate) fn describe(&self) -> String {
        let id = self.id;
        match &self.state {
            State::Running(process) => format!("{id}: {:?}", process.replica().raft().status()),
            State::Down(_) => format!("{id}: down"),
            State::Destroyed => format!("{id}: its disk is lost"),
            State::Removed => format!("{id}: removed"),
        }
    }

    /// Local reads never see a state older than one that this member showed before, whatever happened to it in between.
    fn check_shown(&mut self, env: &mut Env) {
        let State::Running(process) = &self.state else {
            return;
        };
        let revision = process.machine().reader().view().revision();
        let is_behind = revision < self.shown;
        if process.replica().readiness() == Readiness::CatchingUp && !env.has_bug(Bug::AnswersWhileCatchingUp)
        {
            if is_behind {
                env.reach(Mark::CaughtUpAfterRestart);
            }
            return;
        }
        if is_behind {
            let (id, shown) = (self.id, self.shown);
            env.fail(format!(
                "member {id} answers from revision {revision}, and showed revision {shown} before"
            ));
        }
        self.shown = revision;
    }

    /// Starts a process on what is left of the last one.
    pub(crate) fn boot(&mut self, env: &mut Env) {
        if env.calm && self.removals > 0 {
            return;
        }
        let State::Down(remains) = &self.state else { return };
        if let Some(volume) = &self.volume {
            volume.usage().log = remains.disk.clone();
            volume.limit_log(0);
        }
        let (disk, store, install) = (remains.disk.clone(), remains.store.crash(), remains.install);
        let rot = match remains.rot {
            Rot::Hidden | Rot::Found if env.random.one_in(2) => Rot::Hidden,
            Rot::Sound => Rot::Sound,
            _ => Rot::Unreadable,
        };
        let store = if rot == Rot::Unreadable {
            SimStore::new(self.volume.clone())
        } else {
            store
        };
        self.lives += 1;
        self.clock.zero += env.random.below(1 << 30);
        if env.net.at(&self.address).is_some() {
            self.address = env.net.fresh_address();
        }
        match self.recover(env, disk, store, install, rot) {
            Ok(mut process) => {
                env.net.begin_life(self.id, self.lives, &self.address);
                process.begin_connections(env);
                process.request_rebuild(env);
                process.wake(env);
                if let Some((volume, plan)) = process.machine().store().volume().zip(env.disks) {
                    process.space = Some(ProcessSpace::new(volume, plan));
                    process.after(env, 0, ProcessEvent::Upkeep);
                }
                self.state = State::Running(Box::new(process));
                self.apply_disk_weather();
            }
            Err(RecoveryError::Log(WalError::NoSpace { .. })) if self.volume.is_none() => {
                env.note(format_args!("{} finds no space to start", self.id));
                env.schedule(500_000, Event::Boot { host: self.id });
            }
            Err(why) => env.fail(format!("member {} does not start: {why}", self.id)),
        }
    }

    fn recover(
        &mut self,
        env: &mut Env,
        disk: SimDisk,
        store: SimStore,
        install: Option<(Index, Term)>,
        rot: Rot,
    ) -> Result<Process, RecoveryError> {
        let boot = if env.has_bug(Bug::BootNotFresh) {
            self.id
        } else {
            env.random.next()
        };
        let feature_level = match self.is_upgraded {
            true => FEATURE_LEVEL,
            false => kvorum_mvcc::floor::FLOOR.feature_level,
        };
        let opened = if env.has_space_bug(SpaceBug::StartRollsBack) {
            StateMachine::open(store, machine_options(feature_level))
        } else {
            StateMachine::resume(store, machine_options(feature_level))
        };
        let machine = opened.map_err(|error| RecoveryError::Start(error.to_string()))?;
        if machine.store().unflushed_batches() > 0 {
            env.fail(format!("member {} needs disk space for its start", self.id));
        }
        let (wal, recovered) = open_log(env, &disk, &self.identity(), &stored_base(&machine)?)?;
        let (applied, report) = (machine.applied(), &recovered.report);
        env.note(format_args!(
            "{} boots as {boot:016x}: log {}..={} term {} mark {}, applied {}@{}, {report:?}",
            self.id,
            recovered.base.index + 1,
            recovered.last_index,
            recovered.hard_state.term,
            recovered.commit_mark,
            applied.1,
            applied.0
        ));
        if report.torn_tail.is_some() {
            env.reach(Mark::TornTailRepaired);
        }
        if report.vote_copy != VoteCopy::Agreed {
            env.reach(Mark::VoteCopyRepaired);
        }
        if install.is_some_and(|(index, _)| index > recovered.last_index) {
            env.reach(Mark::InstallFinishedByRecovery);
        }
        let hard_state = recovered.hard_state;
        let options = self.options(env, boot);
        let now = self.clock.local(env.now);
        let mut assembly = match rot {
            Rot::Unreadable => assemble_damaged(options, wal, recovered, machine, now)?,
            _ => assemble(options, wal, recovered, machine, install, now)?,
        };
        assembly.replica.run_as_level(feature_level);
        assembly.replica.shorten_upgrade_wait(UPGRADE_WAIT);
        // The worlds that show a planted bug take long to find, so they must not change with the rules for sleeping.
        if env.bug.is_some() || env.disks.is_some_and(|disks| disks.bug.is_some()) {
            assembly.replica.stay_awake();
        }
        if assembly.replica.raft().latest_configuration().is_joint() {
            env.reach(Mark::JointRestarted);
        }
        let last = assembly.log.wal().stats().last_index;
        let on_disk = OnDisk {
            last,
            term: hard_state.term,
            vote: hard_state.vote,
        };
        let links = self.links(boot, feature_level);
        let mut process = Process::new(
            (self.member, self.id),
            (self.lives, boot),
            self.clock,
            assembly,
            disk,
            on_disk,
            links,
        );
        (process.feature_level, process.rot) = (feature_level, rot);
        Ok(process)
    }

    fn links(&self, boot: u64, feature_level: u32) -> Links {
        let own = Hello {
            version: PROTOCOL,
            cluster_uuid: self.cluster_uuid,
            token_hash: TOKEN_HASH,
            member: self.member,
            incarnation: self.incarnation,
            boot,
            feature_level,
            name: self.name(),
            addresses: vec![self.address.clone()],
            ..Hello::default()
        };
        let founders = self.founders.iter();
        let told: BTreeMap<_, _> = founders
            .map(|&id| (id, vec![Host::founders_address(id)]))
            .collect();
        Links::new(own, told)
    }

    fn name(&self) -> String {
        format!("m{}", self.member)
    }

    fn options(&self, env: &mut Env, boot: u64) -> kvorum_replica::Options {
        let profile = &env.profile;
        let limits = profile.limits;
        let raft = kvorum_raft::Options {
            id: self.member,
            cluster: CLUSTER,
            boot,
            seed: boot,
            election_timeout: profile.election_timeout,
            heartbeat_interval: profile.heartbeat_interval,
            pre_vote: profile.pre_vote,
            // The setting may differ between members, and change with a restart.
            lease_reads: profile.lease_reads && (env.calm || !boot.is_multiple_of(4)),
            append_bytes_max: limits.append_bytes_max,
            append_entries_max: limits.append_entries_max,
            check_quorum: 0,
            window_messages: limits.window_messages,
            window_bytes: limits.window_bytes,
            uncommitted_bytes_max: limits.uncommitted_bytes_max,
            cache_bytes_max: profile.cache_bytes_max,
            apply_bytes_max: limits.apply_bytes_max,
            entry_bytes_max: 8192,
            promote_lag_bytes: limits.promote_lag_bytes,
            retain_bytes_max: profile.retain_bytes_max,
        };
        let record = MemberRecord {
            id: self.member,
            name: self.name(),
            peer_addresses: vec![self.address.clone()],
            incarnation: self.incarnation,
            feature_level: 1,
            ..MemberRecord::default()
        };
        let fresh_uuid = u128::from(env.random.next()) << 64 | u128::from(env.random.next()) | 1;
        kvorum_replica::Options {
            raft,
            record,
            fresh_uuid,
            held_requests_max: limits.held_requests_max,
            forward_bytes_max: limits.forward_bytes_max,
            batch_bytes_max: limits.batch_bytes_max,
            log_writes_open_max: limits.log_writes_open_max,
            lease_checkpoint_interval: profile.lease_checkpoint_interval,
            keeps_addresses: false,
            compacts_by_age: true,
            history_ms: kvorum_mvcc::HISTORY_MS,
            key_bytes_max: kvorum_model::limits::KEY_BYTES_MAX as u64,
            preferred_leaders: Vec::new(),
            last_resort_leaders: Vec::new(),
        }
    }

    /// Ends the process, if one runs. With `power` the machine goes off, and what was not synced is lost, torn or
    /// kept as the disk pleases.
    pub(crate) fn crash(&mut self, env: &mut Env, power: bool) {
        if self.process().is_none() {
            return;
        }
        let State::Running(mut process) = std::mem::replace(&mut self.state, State::Destroyed) else {
            unreachable!("it runs");
        };
        env.note(format_args!(
            "{} {}",
            self.id,
            if power { "loses power" } else { "is killed" }
        ));
        if process.log_busy {
            process.cut_log_write(env);
        }
        process.break_connections(env);
        process.break_watches(env);
        let store = process.machine().store();
        if store.unflushed_batches() > 0 {
            env.reach(Mark::StoreLostBatches);
        }
        let (store, install, rot) = (store.crash(), process.install, process.rot);
        self.cluster_uuid = process.net.links.own().cluster_uuid;
        let mut disk = process.disk.clone();
        if env.has_bug(Bug::SyncDropped)
            && power
            && let Some(before) = process.before_last_write.take()
        {
            disk = before;
        }
        drop(process);
        let disk = if power {
            disk.crash(env.random.next())
        } else {
            disk.restart()
        };
        self.state = State::Down(Box::new(Remains {
            disk,
            store,
            install,
            rot,
        }));
        self.paused = false;
        self.waiting.clear();
        env.net.end_life(self.id, env.now, power);
    }

    /// Whether nothing keeps it from taking part.
    pub(crate) fn is_healthy(&self) -> bool {
        let has_all = |process: &Process| {
            !process.excused
                && process.rot == Rot::Sound
                && !process.is_installing()
                && process.slow_fetches.is_empty()
                && process.machine().applied().1 >= self.owed
        };
        let disk_is_well = self.disk_delay == 0 && self.disk_capacity.is_none();
        !self.paused && disk_is_well && self.process().is_some_and(has_all)
    }

    /// Whether it is a member with a damaged store, whether it knows that or not.
    pub(crate) fn is_rotten(&self) -> bool {
        let rot = match &self.state {
            State::Running(process) => process.rot,
            State::Down(remains) => remains.rot,
            State::Destroyed | State::Removed => Rot::Sound,
        };
        rot != Rot::Sound && self.is_alive()
    }

    /// A bit flips in its store.
    pub(crate) fn rot_store(&mut self, env: &mut Env) {
        if let Some(process) = self.process_mut().filter(|process| process.rot == Rot::Sound) {
            env.note(format_args!("{}'s store rots", process.id));
            process.rot = Rot::Hidden;
        }
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Somebody copies its directory while it runs, between two writes of the log.
    pub(crate) fn back_up(&mut self, env: &mut Env) {
        let State::Running(process) = &self.state else {
            return;
        };
        if !process.log_busy && process.rot == Rot::Sound {
            env.note(format_args!("{}'s directory is copied", self.id));
            self.backup = Some(Box::new(copied(process)));
        }
    }

    /// Another machine with a copy of the directory, if it can be copied now.
    pub(crate) fn double(&self, env: &mut Env) -> Option<Host> {
        let process = self
            .process()
            .filter(|process| !process.log_busy && process.rot == Rot::Sound)?;
        env.note(format_args!("{}'s directory is copied and started", self.id));
        let id = HOSTS_APART + env.net.fresh_number();
        let state = State::Down(Box::new(copied(process)));
        Some(Host {
            incarnation: self.incarnation,
            cluster_uuid: process.net.links.own().cluster_uuid,
            founders: self.founders.clone(),
            is_upgraded: self.is_upgraded,
            ..Host::unused((id, self.member), env.net.fresh_address(), self.clock, state)
        })
    }

    /// What the member asks the others before it begins with an empty disk.
    pub(crate) fn first_question(&self, env: &mut Env) -> Hello {
        Hello {
            version: PROTOCOL,
            token_hash: TOKEN_HASH,
            member: self.member,
            incarnation: new_incarnation(env),
            name: self.name(),
            ..Hello::default()
        }
    }

    /// The machine is stopped, and starts again at another address. Returns the old one.
    pub(crate) fn move_to(&mut self, env: &mut Env, address: String) -> String {
        self.crash(env, false);
        env.note(format_args!("{} moves to {address}", self.id));
        std::mem::replace(&mut self.address, address)
    }

    /// The copy takes the directory's place.
    pub(crate) fn restore_backup(&mut self, env: &mut Env) {
        let Some(backup) = self.backup.take() else { return };
        let last = self.process().map_or(0, |process| process.on_disk.last);
        self.crash(env, false);
        env.note(format_args!(
            "{} comes back from a backup, after it held {last}",
            self.id
        ));
        env.restored.insert(self.id);
        self.state = State::Down(backup);
        // Without a leader nobody can tell that there was more.
        (self.owed, self.shown) = (last, 0);
    }

    /// What it lacks, nobody will give it.
    pub(crate) fn owes_nothing(&mut self) {
        self.owed = 0;
    }

    /// The machine burns down.
    pub(crate) fn destroy(&mut self, env: &mut Env) {
        self.crash(env, true);
        env.note(format_args!("{} loses its disk", self.id));
        if env.has_bug(Bug::RestartedEmpty) {
            self.format(env);
            env.schedule(1_000_000, Event::Boot { host: self.id });
        } else {
            self.state = State::Destroyed;
        }
    }

    /// Something inside the process is due.
    pub(crate) fn process_event(&mut self, env: &mut Env, life: u64, what: ProcessEvent) {
        if self.paused {
            return self.waiting.push(Event::Process {
                host: self.id,
                life,
                what,
            });
        }
        let Some(process) = self.process_mut().filter(|process| process.life == life) else {
            return;
        };
        let end = match what {
            ProcessEvent::Run => process.run(env),
            ProcessEvent::LogDone => {
                process.log_done(env);
                None
            }
            ProcessEvent::LogSynced => {
                process.log_synced(env);
                None
            }
            ProcessEvent::LogRetry => {
                process.log_retry(env);
                None
            }
            ProcessEvent::Upkeep => {
                process.upkeep(env);
                None
            }
            ProcessEvent::ApplyDone => {
                process.apply_done(env);
                None
            }
            ProcessEvent::FetchDone {
                id,
                from,
                to,
                bytes_max,
            } => {
                process.fetch_done(env, id, from, to, bytes_max);
                None
            }
            ProcessEvent::ServeReads(ids) => {
                process.serve_reads(env, ids);
                None
            }
            ProcessEvent::CallerLeaves(seq) => {
                process.caller_leaves(env, seq);
                None
            }
            ProcessEvent::Notice(input) => {
                process.push(env, *input);
                None
            }
            ProcessEvent::Disconnected { host, handed } => {
                process.disconnected(env, host, handed);
                None
            }
            ProcessEvent::Dial(peer) => {
                process.dial(env, peer);
                None
            }
            ProcessEvent::Answered { id, reply } => process.answered(env, id, reply),
            ProcessEvent::Connections => {
                process.look_at_connections(env);
                None
            }
            ProcessEvent::Greet => {
                process.greet(env);
                None
            }
            ProcessEvent::Inquire => {
                process.inquire(env);
                None
            }
            ProcessEvent::Transfer { stream } => {
                process.try_transfer(env, stream);
                None
            }
            ProcessEvent::TransferTimeout { stream, sent } => {
                process.transfer_failed(env, stream, Some(sent));
                None
            }
            ProcessEvent::Rebuild => {
                process.request_rebuild(env);
                None
            }
            ProcessEvent::Watch => {
                process.watch_turn(env);
                None
            }
        };
        self.check_shown(env);
        match end {
            None => {}
            Some(End::Removed) => {
                env.note(format_args!("{} was removed", self.id));
                env.reach(Mark::MemberRemoved);
                self.crash(env, false);
                self.removals += 1;
                if self.removals <= RETURNS_MAX && !env.calm {
                    // Its supervisor knows no better.
                    let delay = env.random.about(1_000_000);
                    env.schedule(delay, Event::Boot { host: self.id });
                } else {
                    self.state = State::Removed;
                }
            }
            Some(End::Excused) => {
                let power = env.random.one_in(2);
                self.crash(env, power);
                let delay = env.random.about(1_000_000);
                env.schedule(delay, Event::Boot { host: self.id });
            }
        }
    }

    /// Somebody calls here.
    pub(crate) fn called(&mut self, env: &mut Env, call: Box<Call>) {
        if self.paused {
            return self.waiting.push(Event::Call(call));
        }
        match self.process_mut() {
            Some(process) => process.called(env, call),
            None => env.reply(self.id, &call, Response::Silence),
        }
    }

    /// A frame arrives; `life`: on a connection to that process.
    pub(crate) fn arrival(&mut self, env: &mut Env, from: HostId, life: Option<u64>, frame: Frame) {
        if env.net.is_blocked(from, self.id) {
            return env.lost(from, self.id);
        }
        if self.paused {
            return self.waiting.push(Event::Arrival {
                from,
                to: self.id,
                life,
                frame,
            });
        }
        let id = self.id;
        match self.process_mut() {
            Some(process) if life.is_none_or(|life| life == process.life) => {
                process.arrival(env, from, frame)
            }
            _ => env.lost(from, id),
        }
    }

    /// Something for the process that waits while it is paused, and that a dead one never gets; whether it was taken.
    pub(crate) fn deliver(&mut self, env: &mut Env, event: Event) -> bool {
        if self.paused {
            self.waiting.push(event);
            return true;
        }
        let Some(process) = self.process_mut() else {
            return false;
        };
        match event {
            Event::Request {
                client,
                attempt,
                request,
                ..
            } => process.request(env, client, attempt, request),
            Event::Admin { id, request, .. } => process.administer(env, id, request),
            Event::Watch {
                connection,
                request,
                progress,
                ..
            } => process.watch(env, connection, request, progress),
            Event::Unwatch { connection, .. } => process.unwatch(connection),
            other => unreachable!("{other:?} is not for a process"),
        }
        true
    }

    /// The process gets no time from now on.
    pub(crate) fn pause(&mut self, env: &mut Env) {
        if let Some(process) = self.process_mut() {
            let raft = process.replica().raft();
            process.slept_leading = raft.is_leader().then(|| raft.term());
            self.paused = true;
            env.note(format_args!("{} is paused", self.id));
        }
    }

    /// It runs again: everything that waited comes at once.
    pub(crate) fn resume(&mut self, env: &mut Env) {
        if std::mem::take(&mut self.paused) {
            env.note(format_args!("{} runs again", self.id));
            if let Some(process) = self.process_mut() {
                // It could not say anything meanwhile.
                process.net.led_at = env.now;
            }
            for event in std::mem::take(&mut self.waiting) {
                match event {
                    // The replica's own thread has its turn after the others.
                    Event::Process {
                        what: ProcessEvent::Run,
                        ..
                    } => {
                        if let Some(process) = self.process_mut() {
                            process.overslept(env);
                        }
                    }
                    event => env.schedule(0, event),
                }
            }
        }
    }

    /// What the disk is now: as slow, as full as the world wants it.
    pub(crate) fn apply_disk_weather(&mut self) {
        let (delay, capacity) = (self.disk_delay, self.disk_capacity);
        match &mut self.state {
            State::Running(process) => {
                process.disk_delay = delay;
                process.disk.set_capacity(capacity);
            }
            State::Down(remains) => remains.disk.set_capacity(capacity),
            State::Destroyed | State::Removed => {}
        }
    }

    /// A disk that is about to fail is exchanged by a healthy one; that ends the process.
    pub(crate) fn mend_disk(&mut self, env: &mut Env) {
        if self.process().is_some_and(|process| process.excused) {
            self.crash(env, false);
        }
    }

    /// One of the next operations of its disk fails.
    pub(crate) fn break_disk(&mut self, env: &mut Env) {
        let fault = *env
            .random
            .pick(&[kvorum_wal::disk::Fault::Eio, kvorum_wal::disk::Fault::LoseSync]);
        let ahead = env.random.between(1, 20);
        if let Some(process) = self.process_mut() {
            process.disk.fail_at(process.disk.ios() + ahead, fault);
            process.excused = true;
        }
    }
}
