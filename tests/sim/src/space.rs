//! Runs the server's [rules for disk space](kvorum_replica::space) in a process whose store has files.
//!
//! A world has one thread, so its time stands still while an applier waits within an entry. The store works meanwhile, and another
//! program may give its space back. If neither helps, the applier stays stuck until its process is killed.

use std::cell::Cell;

use kvorum_model::Command;
use kvorum_mvcc::Store;
use kvorum_raft::Micros;
use kvorum_replica::Input;
use kvorum_replica::space::{Disks, FullParts, Part, QuotaMeter, Reserve, SpaceKeeper, StoreSpace};

use crate::env::{Env, ProcessEvent};
use crate::filling::SpaceBug;
use crate::process::Process;
use crate::store::SimStore;
use crate::volume::{SCALE, Volume};

/// The interval at which an idle applier maintains its store.
const UPKEEP_INTERVAL: Micros = 50_000;

/// The disks of a world whose stores have files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskPlan {
    /// Each member's capacity is drawn between these two, in bytes.
    pub capacity_min: u64,
    pub capacity_max: u64,
    /// 0 is no limit.
    pub quota_bytes: u64,
    pub bug: Option<SpaceBug>,
}

impl DiskPlan {
    pub(crate) const AMPLE: DiskPlan = DiskPlan {
        capacity_min: 1 << 40,
        capacity_max: 1 << 40,
        quota_bytes: 0,
        bug: None,
    };
}

impl Env {
    pub(crate) fn has_space_bug(&self, bug: SpaceBug) -> bool {
        self.disks.is_some_and(|plan| plan.bug == Some(bug))
    }
}

struct SimDisks {
    volume: Volume,
    plan: DiskPlan,
    full: Cell<FullParts>,
    reserve: Cell<Reserve>,
}

impl SimDisks {
    /// The part of the reserve that a planted bug gives away.
    fn forgotten_bytes(&self) -> u64 {
        if self.plan.bug == Some(SpaceBug::NoRoomForLeases) {
            self.reserve.get().lease_bytes
        } else {
            0
        }
    }
}

impl Disks for SimDisks {
    fn free_bytes(&self) -> Option<u64> {
        Some(self.volume.free_bytes() + self.forgotten_bytes())
    }

    fn is_one_disk(&self) -> bool {
        true
    }

    fn full_parts(&self) -> FullParts {
        self.full.get()
    }

    fn report(&self, part: Part, is_full: bool) {
        let mut parts = self.full.get();
        parts.set(part, is_full);
        self.full.set(parts);
    }

    fn set_reserve(&self, reserve: Reserve) {
        self.reserve.set(reserve);
    }
}

/// What one process knows of its disk.
pub(crate) struct ProcessSpace {
    disks: SimDisks,
    keeper: SpaceKeeper,
    quota: QuotaMeter,
    charged_bytes: u64,
    /// Whether the replica was last told that the disk is full.
    pub is_full: bool,
    /// Since when the applier has waited within an entry.
    pub stuck_since: Option<Micros>,
}

impl ProcessSpace {
    pub(crate) fn new(volume: Volume, plan: DiskPlan) -> ProcessSpace {
        ProcessSpace {
            disks: SimDisks {
                volume,
                plan,
                full: Cell::default(),
                reserve: Cell::default(),
            },
            keeper: SpaceKeeper::new(plan.quota_bytes, SCALE),
            quota: QuotaMeter::new(plan.quota_bytes, SCALE),
            charged_bytes: 0,
            is_full: false,
            stuck_since: None,
        }
    }

    pub(crate) fn describe(&self) -> String {
        let free_bytes = self.disks.volume.free_bytes();
        let usage = self.disks.volume.usage();
        format!(
            "store {}, log {}, free {free_bytes}, {:?}, {:?}",
            usage.store_bytes,
            usage.log.used(),
            self.disks.full.get(),
            self.disks.reserve.get()
        )
    }

    pub(crate) fn is_at_quota(&self) -> bool {
        (1..=self.charged_bytes).contains(&self.disks.plan.quota_bytes)
    }

    pub(crate) fn refuses(&self, command: &Command) -> bool {
        self.is_at_quota() && command.needs_space()
    }

    /// The store refuses a batch. Returns whether another attempt may succeed.
    pub(crate) fn wait(&mut self, env: &mut Env, store: &SimStore, needed_bytes: u64, now_ms: u64) -> bool {
        if env.has_space_bug(SpaceBug::FullStoreIsFatal) {
            return false;
        }
        self.keeper.note_waiting(store, needed_bytes, &self.disks, now_ms);
        if store.work(&mut env.random) {
            return true;
        }
        if env.random.one_in(2) && std::mem::take(&mut self.disks.volume.usage().foreign_bytes) > 0 {
            return true;
        }
        self.stuck_since = Some(env.now);
        false
    }
}

impl Process {
    /// Maintains a store with files after entries of `entry_bytes`, and tells the replica how the disk stands.
    pub(crate) fn keep_space(&mut self, env: &mut Env, entry_bytes: usize) {
        let Some(space) = &mut self.space else { return };
        let machine = self.assembly.apply.machine_mut();
        let now_ms = self.clock.local(env.now) / 1000;
        if space.stuck_since.is_none() {
            space.keeper.note_applied(entry_bytes);
            if let Err(error) = space.keeper.maintain(machine, &space.disks, now_ms) {
                env.fail(format!("member {}: maintenance fails: {error}", self.id));
            }
            space.charged_bytes = space.quota.measure(machine, machine.store().upkeep());
        }
        if let Some(room) = space.keeper.take_room() {
            env.note(format_args!(
                "{} has {} bytes free: {room:?}",
                self.id,
                space.disks.volume.free_bytes()
            ));
            if !env.has_space_bug(SpaceBug::DeletionsUnchecked) {
                self.assembly.replica.note_room(room);
            }
        }
        self.report_full_parts(env);
    }

    pub(crate) fn report_full_parts(&mut self, env: &mut Env) {
        let Some(space) = &mut self.space else { return };
        space.disks.report(Part::Log, self.log_exhausted);
        space
            .disks
            .report(Part::Claimed, self.log_exhausted && !self.log_taken.is_empty());
        let full = space.disks.full_parts();
        self.assembly.replica.note_writable(full.is_writable());
        if std::mem::replace(&mut space.is_full, full.any()) != full.any() {
            self.push(
                env,
                Input::Space {
                    exhausted: full.any(),
                },
            );
        }
    }

    /// Call this before the log may claim space.
    pub(crate) fn limit_log(&mut self) {
        if let Some(space) = &self.space {
            let floor = space
                .disks
                .reserve
                .get()
                .floor_of(&self.assembly.log.wal().stats());
            space
                .disks
                .volume
                .limit_log(floor.saturating_sub(space.disks.forgotten_bytes()));
        }
    }

    /// Does what the server's threads do for disk space when they have no other work.
    pub(crate) fn upkeep(&mut self, env: &mut Env) {
        let Some(space) = &self.space else { return };
        self.after(env, UPKEEP_INTERVAL, ProcessEvent::Upkeep);
        if self.knows_damage() {
            return;
        }

        // The log must not grow into the reserve, and gives a spare segment back if the store lacks its part.
        let free_bytes = space.disks.volume.free_bytes();
        let store_bytes = self.machine().store().disk_bytes();
        self.assembly.replica.note_space(
            free_bytes.saturating_sub(space.disks.reserve.get().bytes),
            store_bytes,
        );
        if space.is_full && !self.log_busy && !env.has_space_bug(SpaceBug::LogKeepsSpares) {
            let free_bytes = free_bytes + space.disks.forgotten_bytes();
            let released = space
                .disks
                .reserve
                .get()
                .reclaim_from(self.assembly.log.wal(), free_bytes);
            env.must(released.map_err(|error| format!("member {}: the log fails: {error}", self.id)));
            // An exhausted log is already being retried.
            if !self.log_exhausted {
                self.follow_space(env);
            }
        }

        // The log can be purged only once the replica has heard of a flush.
        let flushed = self.machine().flushed();
        self.machine().store().work(&mut env.random);
        self.keep_space(env, 0);
        if self.machine().flushed() > flushed && !self.apply_busy {
            self.push(env, Input::Applied(self.assembly.apply.progress()));
        }
    }
}
