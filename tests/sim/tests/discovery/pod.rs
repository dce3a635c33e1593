//! One name of the roster: its volume, and its process in the lobby or with a whole replica.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_mvcc::{Applied, MemStore, SnapshotSink, StateMachine, Store};
use kvorum_raft::{Micros, Persist};
use kvorum_replica::discovery::{DiskState, Evidence, Owner, PeerReport, Wanted};
use kvorum_replica::history::History;
use kvorum_replica::recovery::Assembly;
use kvorum_replica::start::{self, Files, OnDisk, Plan, Wish};
use kvorum_replica::{Effect, Input};
use kvorum_wal::SimDisk;

use crate::volume::{FOUNDER, Volume};

pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// What all members of an installation are started with.
#[derive(Clone)]
pub struct Settings {
    pub token: String,
    pub size: usize,
    /// The newest feature level of the installed version.
    pub level: u32,
    pub can_remember: bool,
    /// Whether the cluster writes a backup. Each installation has its own location.
    pub has_backup: bool,
    pub preferred: Vec<String>,
    pub last_resort: Vec<String>,
}

impl Settings {
    pub fn wanted(&self) -> Wanted {
        Wanted::new(NAMES.map(str::to_owned).into(), self.size)
    }
}

/// The hidden files of a data directory. They stay when the volume is deleted or replaced by a copy.
#[derive(Default)]
pub struct Notes {
    pub removed: Option<u128>,
    pub removed_id: Option<u64>,
    pub met_other: Option<u128>,
}

pub struct Lobby {
    pub holding: DiskState,
    pub incarnation: u128,
    /// The keys that were acknowledged when it entered.
    pub earlier: BTreeSet<u64>,
    /// That of the leader that has admitted it.
    pub history: History,
    pub permitted_until: Micros,
    /// The answers of the current survey, which ends at `decides_at`.
    pub answers: Vec<Option<PeerReport>>,
    pub decides_at: Micros,
}

pub struct Running {
    pub assembly: Assembly<SimDisk, MemStore>,
    /// Writes that a crash would lose.
    persists: VecDeque<Persist>,
    pub serves: bool,
    /// The peers that wait for a snapshot, and the index that it must have.
    wanted: BTreeMap<u64, u64>,
    /// Snapshots to send, by peer, and received ones, by their place on the stage.
    pub built: BTreeMap<u64, StateMachine<MemStore>>,
    pub staged: BTreeMap<u64, StateMachine<MemStore>>,
}

#[derive(Default)]
pub struct Pod {
    pub volume: Option<Volume>,
    pub notes: Notes,
    /// The incarnation whose log is damaged beyond repair.
    pub damaged: Option<u128>,
    /// It has a founded-file.
    pub remembers: bool,
    pub settings: Option<Settings>,
    pub lobby: Option<Lobby>,
    pub running: Option<Box<Running>>,
    /// When its supervisor may start it.
    pub starts_at: Micros,
    /// Until when its name leads nowhere.
    pub cut_until: Micros,
}

impl Pod {
    pub fn stop(&mut self, starts_at: Micros) {
        if let Some(volume) = &mut self.volume {
            *volume = volume.crashed(starts_at);
        }
        (self.lobby, self.running, self.starts_at) = (None, None, starts_at);
    }

    pub fn evidence(&self) -> Evidence {
        let owner = self.volume.as_ref().map(|volume| Owner {
            has_token: volume.token == self.settings.as_ref().unwrap().token,
            uuid: if volume.is_named { volume.cluster } else { 0 },
            incarnation: volume.incarnation,
        });
        Evidence {
            owner,
            removed: self.notes.removed,
            met_other: self.notes.met_other,
            remembers: self.remembers,
            is_damaged: owner.is_some_and(|owner| self.damaged == Some(owner.incarnation)),
        }
    }

    /// What the pod with this ordinal knows before it asks any question.
    pub fn own_evidence(&self, ordinal: usize) -> start::Evidence {
        let plan = Plan {
            wish: Wish::Discover(ordinal),
            may_wait: true,
            has_founded_file: self.remembers,
            ..Plan::default()
        };
        let files = self.volume.as_ref().map(|volume| Files {
            cluster_uuid: if volume.is_named { volume.cluster } else { 0 },
            initial_members: usize::from(volume.id == FOUNDER),
            is_started: true,
            is_damaged: self.damaged == Some(volume.incarnation),
            ..Files::default()
        });
        start::Evidence {
            wish: plan.wish,
            may_wait: plan.may_wait,
            // A member with `--discover` marks its directory as used when it bootstraps.
            on_disk: files.map_or(OnDisk::Nothing, |files| files.worth(&plan, || false)),
            ..start::Evidence::default()
        }
    }

    pub fn enter_lobby(
        &mut self,
        settings: &Settings,
        incarnation: u128,
        earlier: BTreeSet<u64>,
        decides_at: Micros,
    ) {
        self.settings = Some(settings.clone());
        self.lobby = Some(Lobby {
            holding: self.evidence().holding(),
            incarnation,
            earlier,
            history: History::default(),
            permitted_until: 0,
            answers: vec![None; NAMES.len()],
            decides_at,
        });
    }

    /// Starts the replica.
    pub fn run(&mut self, name: &str, boot: u64, now: Micros) {
        let settings = self.settings.as_ref().unwrap();
        let volume = self.volume.as_mut().unwrap();
        assert_ne!(
            self.damaged,
            Some(volume.incarnation),
            "{name} runs with a damaged log"
        );
        let options = kvorum_replica::Options {
            preferred_leaders: settings.preferred.clone(),
            last_resort_leaders: settings.last_resort.clone(),
            ..volume.options(name, boot)
        };
        let mut assembly = volume.open(options, now);
        volume.install_record = None;
        assembly.replica.run_as_level(settings.level);
        assembly.replica.keep_size(settings.wanted());
        self.lobby = None;
        self.running = Some(Box::new(Running {
            assembly,
            persists: VecDeque::new(),
            serves: false,
            wanted: BTreeMap::new(),
            built: BTreeMap::new(),
            staged: BTreeMap::new(),
        }));
    }

    /// What it answers to the member `caller`.
    pub fn standing(&self, caller: u64, now: Micros) -> Option<PeerReport> {
        let (settings, mut standing) = (self.settings.as_ref()?, PeerReport::default());
        let wanted = settings.wanted();
        standing.token.clone_from(&settings.token);
        if let Some(lobby) = &self.lobby {
            (standing.wanted, standing.holding) = (wanted.names()[..settings.size].to_vec(), lobby.holding);
            (standing.can_remember, standing.is_permitted) =
                (settings.can_remember, now < lobby.permitted_until);
            standing.has_met_other = self.evidence().has_met_other();
            return Some(standing);
        }
        let (status, volume) = (
            self.running.as_ref()?.assembly.replica.status(),
            self.volume.as_ref()?,
        );
        let uuid = if volume.is_named { volume.cluster } else { 0 };
        Some(PeerReport::of(&status, &wanted, &settings.token, uuid, caller))
    }
}

impl Running {
    /// The input that follows from writing all that waits for the log.
    pub fn sync(&mut self) -> Option<Input> {
        (!self.persists.is_empty())
            .then(|| Input::Persisted(self.assembly.log.write(&mut self.persists).unwrap()))
    }

    /// Flushes the store, after which the log is purged and new members need snapshots.
    pub fn flush(&mut self) -> Input {
        self.assembly.apply.machine().store().flush().unwrap();
        Input::Applied(self.assembly.apply.progress())
    }

    fn build_snapshots(&mut self, inputs: &mut VecDeque<Input>) {
        let apply = &self.assembly.apply;
        for (peer, _) in self
            .wanted
            .extract_if(.., |_, index| *index <= apply.applied().index)
        {
            let mut frames = apply.machine().snapshot();
            let mut sink = SnapshotSink::new(MemStore::new()).unwrap();
            while let Some(frame) = frames.next_frame().unwrap() {
                sink.push(frame).unwrap();
            }
            self.built
                .insert(peer, sink.finish(kvorum_mvcc::Options::default()).unwrap());
            inputs.push_back(Input::SnapshotBuilt {
                peer,
                meta: apply.snapshot_meta().unwrap(),
            });
        }
    }

    /// Returns the effects that concern the world, and the results of applied commands.
    pub fn step(&mut self, volume: &mut Volume, now: Micros, input: Input) -> (Vec<Effect>, Vec<Applied>) {
        let (mut inputs, mut effects) = (VecDeque::from([input]), Vec::new());
        let (mut outside, mut replies) = (Vec::new(), Vec::new());
        while let Some(input) = inputs.pop_front() {
            self.assembly.replica.step(now, input, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Persist(persist) => self.persists.push_back(persist),
                    Effect::Apply(entries) => {
                        let mut done = self.assembly.apply.apply(entries).unwrap();
                        replies.append(&mut done.replies);
                        inputs.push_back(Input::Applied(done.report));
                    }
                    Effect::Fetch {
                        id,
                        from,
                        to,
                        bytes_max,
                    } => {
                        let entries = self
                            .assembly
                            .log
                            .reader()
                            .fetch(from, to, bytes_max)
                            .unwrap_or_default();
                        inputs.push_back(Input::Fetched { id, entries });
                    }
                    Effect::Purge(base) => {
                        inputs.extend(self.sync());
                        volume.store = self.assembly.apply.machine().store().crash();
                        self.assembly.log.purge(&base).unwrap();
                    }
                    Effect::BuildSnapshot { peer, at_least } => {
                        self.wanted.insert(peer, at_least);
                    }
                    Effect::Install { staged, meta } => {
                        let machine = self.staged.remove(&staged).unwrap();
                        machine.store().flush().unwrap();
                        volume.store = machine.store().crash();
                        volume.install_record = Some(meta.last);
                        let report = self.assembly.apply.install(machine);
                        inputs.push_back(Input::Installed { meta, report });
                    }
                    Effect::DropStaged(staged) => {
                        self.staged.remove(&staged);
                    }
                    effect => outside.push(effect),
                }
            }
            self.build_snapshots(&mut inputs);
        }
        (outside, replies)
    }
}
