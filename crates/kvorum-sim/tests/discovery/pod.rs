//! One name of the roster: its volume, and its process in the lobby or with a whole replica.

use std::collections::VecDeque;
use std::path::Path;

use kvorum_model::MemberRecord;
use kvorum_mvcc::{Applied, MemStore, StateMachine};
use kvorum_node::discovery::{Holding, Standing, Wanted};
use kvorum_node::recovery::{Replica, assemble, founding_write};
use kvorum_node::{Effect, Input, Options};
use kvorum_raft::{Micros, Persist};
use kvorum_wal::{SimDisk, Wal, Write};

pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// As in the program, every founding gives ordinal 0 the same ID.
pub const FOUNDER: u64 = 1 << 40;

/// What all members of an installation are started with.
#[derive(Clone)]
pub struct Settings {
    pub token: String,
    pub size: usize,
    pub can_remember: bool,
    pub preferred: Vec<String>,
    pub last_resort: Vec<String>,
}

impl Settings {
    pub fn wanted(&self) -> Wanted {
        Wanted::new(NAMES.map(str::to_owned).into(), self.size)
    }
}

pub struct Volume {
    pub id: u64,
    pub token: String,
    /// The UUID that its cluster has, or will get. Members of different clusters refuse each other's messages.
    pub cluster: u128,
    pub is_named: bool,
    pub is_removed: bool,
    pub has_met_other: bool,
    incarnation: u128,
    disk: SimDisk,
}

impl Volume {
    pub fn new(id: u64, token: &str, cluster: u128, incarnation: u128) -> Volume {
        let disk = SimDisk::new(incarnation as u64);
        let first = if id == FOUNDER {
            founding_write(&[id])
        } else {
            Write::default()
        };
        let wal = Wal::create(disk.clone(), Path::new("/log"), log_options(), b"log", &first);
        wal.unwrap().close().unwrap();
        Volume {
            id,
            token: token.to_owned(),
            cluster,
            is_named: id != FOUNDER,
            is_removed: false,
            has_met_other: false,
            incarnation,
            disk,
        }
    }
}

fn log_options() -> kvorum_wal::Options {
    kvorum_wal::Options {
        batch_bytes_max: 16 << 10,
        recover_bytes_max: 16 << 10,
        segment_bytes: 64 << 10,
        ..kvorum_wal::Options::small()
    }
}

pub struct Lobby {
    pub holding: Holding,
    pub incarnation: u128,
    pub permitted_until: Micros,
    /// The answers of the current survey, which ends at `decides_at`.
    pub answers: Vec<Option<Standing>>,
    pub decides_at: Micros,
}

pub struct Running {
    pub replica: Replica<SimDisk, MemStore>,
    /// Writes that a crash would lose.
    persists: VecDeque<Persist>,
    pub serves: bool,
}

#[derive(Default)]
pub struct Pod {
    pub volume: Option<Volume>,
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
            volume.disk = volume.disk.crash(starts_at);
        }
        (self.lobby, self.running, self.starts_at) = (None, None, starts_at);
    }

    pub fn enter_lobby(&mut self, settings: &Settings, incarnation: u128, decides_at: Micros) {
        let holding = match &self.volume {
            Some(volume) if volume.token != settings.token => Holding::Foreign,
            Some(volume) if volume.is_removed => Holding::Obsolete(volume.cluster),
            Some(volume) => Holding::Data(if volume.is_named { volume.cluster } else { 0 }),
            None if self.remembers => Holding::Memory,
            None => Holding::Nothing,
        };
        self.settings = Some(settings.clone());
        self.lobby = Some(Lobby {
            holding,
            incarnation,
            permitted_until: 0,
            answers: vec![None; NAMES.len()],
            decides_at,
        });
    }

    /// Starts the replica. Its store is rebuilt from the log.
    pub fn run(&mut self, name: &str, boot: u64, now: Micros) {
        let (volume, settings) = (self.volume.as_ref().unwrap(), self.settings.as_ref().unwrap());
        let options = Options {
            raft: kvorum_raft::Options {
                boot,
                seed: boot,
                append_bytes_max: 4 << 10,
                promote_lag_bytes: 1 << 10,
                retain_bytes_max: u64::MAX,
                ..kvorum_testkit::raft_options(volume.id)
            },
            record: MemberRecord {
                id: volume.id,
                name: name.to_owned(),
                peer_addresses: vec![format!("{name}:1")],
                incarnation: volume.incarnation,
                ..MemberRecord::default()
            },
            fresh_uuid: volume.cluster,
            held_requests_max: 64,
            forward_bytes_max: 1 << 16,
            batch_bytes_max: 1 << 16,
            log_writes_open_max: 2,
            lease_checkpoint_interval: 300_000_000,
            keeps_addresses: false,
            compacts_by_age: false,
            history_ms: kvorum_mvcc::HISTORY_MS,
            key_bytes_max: kvorum_model::limits::KEY_BYTES_MAX as u64,
        };
        let (wal, recovered) =
            Wal::open(volume.disk.clone(), Path::new("/log"), log_options(), b"log").unwrap();
        let machine = StateMachine::open(MemStore::new(), kvorum_mvcc::Options::default()).unwrap();
        let mut replica = assemble(options, wal, recovered, machine, None, now).unwrap();
        replica.node.keep_size(settings.wanted());
        replica
            .node
            .prefer_leaders(settings.preferred.clone(), settings.last_resort.clone());
        self.lobby = None;
        self.running = Some(Box::new(Running {
            replica,
            persists: VecDeque::new(),
            serves: false,
        }));
    }

    /// What it answers to the member `caller`.
    pub fn standing(&self, caller: u64, now: Micros) -> Option<Standing> {
        let (settings, mut standing) = (self.settings.as_ref()?, Standing::default());
        let wanted = settings.wanted();
        standing.token.clone_from(&settings.token);
        if let Some(lobby) = &self.lobby {
            (standing.wanted, standing.holding) = (wanted.names()[..settings.size].to_vec(), lobby.holding);
            (standing.can_remember, standing.is_permitted) =
                (settings.can_remember, now < lobby.permitted_until);
            standing.has_met_other = self.volume.as_ref().is_some_and(|volume| volume.has_met_other);
            return Some(standing);
        }
        let (status, volume) = (
            self.running.as_ref()?.replica.node.status(),
            self.volume.as_ref()?,
        );
        let uuid = if volume.is_named { volume.cluster } else { 0 };
        Some(Standing::of(&status, &wanted, &settings.token, uuid, caller))
    }
}

impl Running {
    /// The input that follows from writing all that waits for the log.
    pub fn sync(&mut self) -> Option<Input> {
        (!self.persists.is_empty())
            .then(|| Input::Persisted(self.replica.log.write(&mut self.persists).unwrap()))
    }

    /// Returns the effects that concern the world, and the results of applied commands.
    pub fn step(&mut self, now: Micros, input: Input) -> (Vec<Effect>, Vec<Applied>) {
        let (mut inputs, mut effects) = (VecDeque::from([input]), Vec::new());
        let (mut outside, mut replies) = (Vec::new(), Vec::new());
        while let Some(input) = inputs.pop_front() {
            self.replica.node.step(now, input, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Persist(persist) => self.persists.push_back(persist),
                    Effect::Apply(entries) => {
                        let mut done = self.replica.apply.apply(entries).unwrap();
                        replies.append(&mut done.replies);
                        inputs.push_back(Input::Applied(done.report));
                    }
                    Effect::Fetch {
                        id,
                        from,
                        to,
                        bytes_max,
                    } => {
                        let entries = self.replica.log.reader().fetch(from, to, bytes_max).unwrap();
                        inputs.push_back(Input::Fetched { id, entries });
                    }
                    effect => outside.push(effect),
                }
            }
        }
        (outside, replies)
    }
}
