//! What a seed makes of its world: sizes, speeds, and which faults strike how often.
//!
//! Not every fault is on in every world (swarm testing: Groce et al. 2012): a world with everything on spends its
//! time in elections and never reaches the situations that need a calm stretch first.

use kvorum_raft::Micros;

use kvorum_testkit::Random;

use crate::limits::Limits;
use crate::slowness::Slowness;

/// The longest election timeout for which the deadlines of the checks are stated.
const USUAL_TIMEOUT: Micros = 750_000;
/// For each such part of a deadline, a slow world gets the time of one more round of replication.
const TIME_PER_ROUND: Micros = 250_000;
/// The members and the holders of leases write by themselves, so a window must carry an entry in this time.
const ENTRY_TIME_MAX: Micros = 50_000;

/// Something that goes wrong on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A process is killed; what it wrote stays in the page cache, what its store had in memory is lost.
    Kill,
    /// A machine loses power: un-synced log writes are lost, torn or kept in any order.
    PowerLoss,
    /// All machines lose power at once.
    PowerLossEverywhere,
    /// A process gets no time for a while (SIGSTOP, a long pause of a virtual machine).
    Pause,
    /// A member is cut off, in both directions.
    Isolate,
    /// A member hears but is not heard, or the reverse; or one link works in one direction only.
    OneWay,
    /// Two groups do not hear each other.
    Split,
    /// Each member hears only its neighbours on a ring.
    Ring,
    /// Many messages are late or lost for a while.
    BadWeather,
    /// A disk takes long for each write for a while.
    SlowDisk,
    /// A disk is full for a while.
    FullDisk,
    /// A write or sync of the log fails.
    BrokenDisk,
    /// A member is added, promoted, removed.
    Membership,
    /// A member loses its disk, and is replaced by a new one.
    LostDisk,
    /// Leadership is handed over.
    Transfer,
    /// A member's directory is copied; later the copy takes its place.
    OldBackup,
    /// A member is started at another address, and somebody else perhaps at its old one.
    Move,
    /// A copy of a member's directory is started beside it.
    Copy,
    /// A store is damaged. Its member finds that when it applies, sends a snapshot or starts.
    RottenStore,
}

impl Fault {
    const ALL: [Fault; 19] = [
        Fault::Kill,
        Fault::PowerLoss,
        Fault::PowerLossEverywhere,
        Fault::Pause,
        Fault::Isolate,
        Fault::OneWay,
        Fault::Split,
        Fault::Ring,
        Fault::BadWeather,
        Fault::SlowDisk,
        Fault::FullDisk,
        Fault::BrokenDisk,
        Fault::Membership,
        Fault::LostDisk,
        Fault::Transfer,
        Fault::OldBackup,
        Fault::Move,
        Fault::Copy,
        Fault::RottenStore,
    ];
}

/// The constants of one world, drawn from its seed.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub founders: u64,
    pub clients: u64,
    pub keys: u64,
    /// A client's mean pause between two requests.
    pub think: Micros,
    pub election_timeout: Micros,
    pub heartbeat_interval: Micros,
    pub pre_vote: bool,
    pub limits: Limits,
    pub slowness: Slowness,
    /// The frames that can wait on one lane of a narrow link.
    pub lane_frames_max: usize,
    /// The administrator removes no member from a cluster of this size.
    pub members_min: usize,
    /// The administrator promotes a learner at one in so many looks.
    pub promote_one_in: u64,
    /// A client's pause after a refusal.
    pub backoff: Micros,
    pub lease_reads: bool,
    pub lease_checkpoint_interval: Micros,
    /// Mean delay of a message.
    pub link: Micros,
    /// Whether messages of one link keep their order.
    pub fifo: bool,
    /// Messages lost, delivered twice, and held up for long, in a thousand.
    pub loss: u64,
    pub duplication: u64,
    pub delay_spikes: u64,
    /// Mean time of a log write, and of applying a slice.
    pub disk: Micros,
    pub apply: Micros,
    /// After one in so many applications the store flushes some batches.
    pub flush_one_in: u64,
    /// Bytes of flushed log kept for members that lag.
    pub retain_bytes_max: u64,
    /// Bytes of entries that the core keeps in memory.
    pub cache_bytes_max: usize,
    /// Longest values, in bytes.
    pub value_bytes_max: u64,
    /// Clocks run wrong by up to so many parts in a million.
    pub drift_ppm: u64,
    /// Mean time between two faults.
    pub fault_interval: Micros,
    /// The faults that are on, some of them more than once: each strikes as often as it stands here.
    pub faults: Vec<Fault>,
}

impl Profile {
    pub(crate) fn draw(random: &mut Random, founders: (u64, u64)) -> Profile {
        let election_timeout = *random.pick(&[250_000, 500_000, 750_000]);
        let mut faults: Vec<Fault> = Fault::ALL.into_iter().filter(|_| random.per_mille(700)).collect();
        let favourite = *random.pick(&Fault::ALL);
        faults.extend([favourite; 3]);
        let lossy = random.one_in(2);
        Profile {
            founders: random.between(founders.0, founders.1),
            clients: random.between(4, 16),
            keys: random.between(3, 12),
            think: *random.pick(&[1_000, 5_000, 20_000]),
            election_timeout,
            heartbeat_interval: election_timeout / random.between(5, 8),
            pre_vote: true,
            limits: Limits::USUAL,
            slowness: Slowness::default(),
            lane_frames_max: usize::MAX,
            members_min: 3,
            promote_one_in: 3,
            backoff: 0,
            lease_reads: random.one_in(4),
            lease_checkpoint_interval: *random.pick(&[300_000, 1_000_000, 2_500_000]),
            link: *random.pick(&[100, 500, 2_000, 5_000]),
            fifo: random.one_in(2),
            loss: if lossy { random.below(30) } else { 0 },
            duplication: if lossy { random.below(30) } else { 0 },
            delay_spikes: random.below(5),
            disk: *random.pick(&[200, 1_000, 5_000]),
            apply: *random.pick(&[50, 200, 2_000]),
            flush_one_in: *random.pick(&[2, 10, 50]),
            retain_bytes_max: *random.pick(&[2 << 10, 16 << 10, 128 << 10, 1 << 20]),
            cache_bytes_max: *random.pick(&[4 << 10, 64 << 10, 1 << 20]),
            value_bytes_max: *random.pick(&[16, 200, 1500]),
            drift_ppm: *random.pick(&[0, 100, 9_000]),
            fault_interval: *random.pick(&[500_000, 1_500_000, 4_000_000]),
            faults,
        }
    }

    /// Draws what other worlds keep fixed, and lightens the load, which makes the world cheap.
    pub(crate) fn widen(&mut self, random: &mut Random) {
        self.election_timeout = *random.pick(&[150_000, 500_000, 750_000, 750_000, 1_000_000, 2_500_000]);
        self.heartbeat_interval = self.election_timeout / random.between(5, 10);
        self.pre_vote = !random.one_in(6);
        self.limits = Limits::draw(random);
        self.slowness = Slowness::draw(random, self.election_timeout);
        self.lane_frames_max = *random.pick(&[128, 8192]);
        self.members_min = 1;
        self.promote_one_in = *random.pick(&[3, 40]);
        self.clients = random.between(2, 6);
        self.think = *random.pick(&[20_000, 50_000, 200_000]);
        self.backoff = 15_000 + self.slowness.round() / 8;
        self.value_bytes_max = *random.pick(&[16, 200, 1500, 2500]);
        self.fault_interval += self.slowness.round();
        if random.one_in(2) {
            // With few kinds of faults, each strikes often enough to meet its own consequences.
            self.faults = (0..random.between(1, 4))
                .map(|_| *random.pick(&self.faults))
                .collect();
        }
        if random.one_in(4) {
            // A cluster shrinks to one member only after several changes.
            self.faults.extend(vec![Fault::Membership; self.faults.len()]);
        }
        self.fit_load();
    }

    /// Keeps the load below what the leader can write and the slowest follower can receive. Otherwise queues rightly grow for ever.
    fn fit_load(&mut self) {
        let entry_bytes = 100 + self.value_bytes_max * 2 / 3;
        let round = self.slowness.round() + 4 * (self.link + self.disk);
        let entry_time = |limits: &Limits| round / limits.window_entries(entry_bytes as usize);
        while entry_time(&self.limits) > ENTRY_TIME_MAX {
            self.limits.window_messages *= 2;
            self.limits.window_bytes *= 2;
        }
        let batch_entries = (self.limits.batch_bytes_max as u64 / entry_bytes).max(1);
        let batch_time = 2 * self.slowness.sync.time / batch_entries;
        self.limits.log_writes_open_max = self
            .limits
            .log_writes_open_max
            .max(batch_time / ENTRY_TIME_MAX / 2);
        let log_time = batch_time / self.limits.log_writes_open_max;
        let lane_time = entry_bytes * self.slowness.kibibyte.time / 1024;
        self.think = self
            .think
            .max(self.clients * (entry_time(&self.limits) + log_time + lane_time));
    }

    /// The time that this world gets for what a fast one must do within `usual`.
    pub(crate) fn allow(&self, usual: Micros) -> Micros {
        usual * self.election_timeout.max(USUAL_TIMEOUT) / USUAL_TIMEOUT
            + usual / TIME_PER_ROUND * self.slowness.round()
    }

    /// The unit of the time for which callers wait: an election timeout, and more in a slow world.
    pub(crate) fn wait_unit(&self) -> Micros {
        self.election_timeout + 2 * self.slowness.round()
    }
}
