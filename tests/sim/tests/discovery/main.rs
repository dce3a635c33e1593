//! Lives of clusters that look after themselves (`kvorum_replica::start`), with whole replicas. An operator installs, resizes and
//! installs anew; pods crash, start late, cannot be reached, lose their volumes, get them late, or get old copies of them.
//! `KVORUM_SIM_LIVES` sets the number of worlds.
//!
//! In all worlds only one cluster serves, no member deletes the last copy of a write, and no directory counts as a source before it
//! has its state. A leader has every acknowledged write, unless a copy was put back. In *gentle* worlds a volume is lost only while
//! the cluster can bear it. There the cluster must reach its size and its best leader without help, and nobody advises a new one.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod pod;
mod volume;
mod world;

use kvorum_mvcc::FEATURE_LEVEL;
use kvorum_replica::Upgrade;
use kvorum_replica::discovery::Size;
use kvorum_testkit::Random;

use self::pod::{NAMES, Settings};
use self::world::{Bug, SECOND, World};

struct Life {
    world: World,
    is_gentle: bool,
}

impl Life {
    fn new(seed: u64, bug: Option<Bug>) -> Life {
        let mut random = Random::new(seed);
        let mut marks = [Vec::new(), Vec::new(), Vec::new(), Vec::new(), Vec::new()];
        NAMES
            .iter()
            .for_each(|name| marks[random.below(5) as usize].push((*name).to_owned()));
        let [preferred, last_resort, ..] = marks;
        let settings = Settings {
            token: "first".to_owned(),
            size: 1,
            level: FEATURE_LEVEL,
            can_remember: random.one_in(2) || bug == Some(Bug::Forgets),
            has_backup: bug.map_or(seed % 4 == 3, |bug| bug == Bug::IgnoresBackup),
            preferred,
            last_resort,
        };
        let world = World::new(random, bug, settings);
        Life {
            world,
            is_gentle: seed.is_multiple_of(2),
        }
    }

    fn size(&mut self) -> usize {
        *self.world.random.pick(&[1, 2, 3, 3, 3, 4, 5, 5])
    }

    fn install(&mut self) {
        let (size, world) = (self.size(), &mut self.world);
        (world.settings.size, world.replicas, world.served) = (size, size, None);
        world.acknowledged.clear();
        world.is_rolled_back = false;
        // Without an answer from every listed member, founding needs a permission.
        world.is_permitting = !world.settings.can_remember || size < NAMES.len();
        for pod in &mut world.pods {
            let late = *world.random.pick(&[1, SECOND, 20 * SECOND]);
            pod.stop(world.now + world.random.below(late));
        }
    }

    /// The volumes of the members that the new installation begins with are deleted; the others come back when it grows.
    fn install_anew(&mut self) {
        self.install();
        let world = &mut self.world;
        if world.bug != Some(Bug::SameToken) {
            world.settings.token.push('+');
        }
        world.pods[..world.replicas]
            .iter_mut()
            .for_each(|pod| pod.volume = None);
        world.is_permitting = true;
    }

    /// As the chart does it: pods are started or stopped after the command has succeeded.
    fn resize(&mut self, size: usize) -> bool {
        let wanted = self.world.settings.wanted();
        let is_done = self.world.until(40 * SECOND, |world| {
            let Some((at, status)) = world.leader() else {
                return false;
            };
            if !world.pods[at].running.as_ref().unwrap().serves {
                return false;
            }
            if Size::of(&status.cluster).map(Size::get) != Some(size) {
                world.propose(at, Size::set(&status.cluster, size));
                return false;
            }
            world.bug == Some(Bug::StopsEarly)
                || wanted.leaving(&status.cluster).is_empty() && !status.configuration.is_joint()
        });
        if is_done {
            self.world.replicas = size;
            // Operators of servers may leave the setting as it was.
            self.world.settings.size = if self.world.settings.can_remember {
                self.world.settings.size
            } else {
                size
            };
        }
        is_done
    }

    /// Restarts all pods with this version, and finishes the upgrade.
    fn upgrade(&mut self) -> bool {
        let world = &mut self.world;
        world.settings.level = FEATURE_LEVEL;
        for pod in &mut world.pods {
            pod.stop(world.now + world.random.below(5 * SECOND));
        }
        world.until(60 * SECOND, |world| {
            let Some((at, status)) = world.leader() else {
                return false;
            };
            if let Some(finish) = Upgrade::of(&status).finish() {
                world.propose(at, finish);
            }
            status.cluster.feature_level == FEATURE_LEVEL
        })
    }

    /// Waits until the cluster has this size, which is a note or else a reserved ID.
    fn expect_size(&mut self, size: usize, is_noted: bool) {
        let is_reached = self.settle(false)
            && self.world.until(40 * SECOND, |world| {
                world.leader().is_some_and(|(_, status)| {
                    Size::of(&status.cluster).map(Size::get) == Some(size)
                        && status.cluster.size.is_some() == is_noted
                })
            });
        assert!(is_reached, "{:?}: {}", self.world.failure, self.describe());
    }

    /// Whether the cluster is complete, and survives the loss of a volume.
    fn can_bear_loss(&self) -> bool {
        let world = &self.world;
        world.leader().is_some_and(|(_, status)| {
            let (voters, size) = (
                &status.configuration.voters,
                Size::of(&status.cluster).map(Size::get),
            );
            let has_volume = |id: &u64| {
                world
                    .pods
                    .iter()
                    .any(|pod| pod.volume.as_ref().is_some_and(|own| own.id == *id))
            };
            size == Some(voters.len())
                && voters.len() == world.replicas
                && voters.len() >= 3
                && !status.configuration.is_joint()
                && voters.iter().all(has_volume)
        })
    }

    /// Some pods start on the empty directories below their mount points.
    fn mount_late(&mut self) {
        if !self.can_bear_loss() || self.world.is_permitting {
            return;
        }
        let world = &mut self.world;
        let count = world.random.between(1, world.replicas as u64) as usize;
        let mut disks = Vec::new();
        for pod in &mut world.pods[..count] {
            pod.stop(world.now);
            disks.push((pod.volume.take(), std::mem::take(&mut pod.notes)));
        }
        let had_advised = world.has_advised_founding;
        let delay = world.random.below(10 * SECOND);
        world.until(delay, |_| false);
        for (pod, (volume, notes)) in world.pods.iter_mut().zip(disks) {
            if pod.volume.is_some() {
                pod.stop(world.now + SECOND);
            }
            world.aside.extend(std::mem::replace(&mut pod.volume, volume));
            pod.notes = notes;
        }
        self.settle(false);
        // A majority without its disks is a reason for that advice.
        if 2 * count >= self.world.replicas {
            self.world.has_advised_founding = had_advised;
        }
    }

    /// Copies a volume, lets the cluster grow or shrink and come back, and puts the copy in the volume's place.
    fn roll_back(&mut self) {
        // No other member corrects the copy of a sole voter.
        if self.world.random.one_in(2) {
            self.resize(1);
        }
        let size = self.world.replicas;
        let at = self.world.random.below(size as u64) as usize;
        let Some(copy) = self.world.pods[at]
            .volume
            .as_ref()
            .map(|volume| volume.crashed(0))
        else {
            return;
        };
        for size in [self.size(), size] {
            self.resize(size);
            self.world.until(10 * SECOND, |_| false);
        }
        let world = &mut self.world;
        world.pods[at].stop(world.now + SECOND);
        world.pods[at].volume = Some(copy);
        world.is_rolled_back = true;
        for volume in world.pods.iter_mut().filter_map(|pod| pod.volume.as_mut()) {
            volume.earlier.clear();
        }
    }

    fn lose_volumes(&mut self) {
        let can_bear = self.can_bear_loss();
        let world = &mut self.world;
        // A permission that is still being given is the operator's word that nothing is lost.
        let is_vouched_for = world.is_permitting && world.served.is_some() && world.bug.is_none();
        let count = match self.is_gentle {
            true if can_bear => world.random.between(1, (world.replicas as u64 - 1) / 2),
            false if !is_vouched_for => world.random.between(1, 5),
            _ => 0,
        };
        let first = world.random.below(world.replicas as u64);
        for at in (first..first + count).map(|at| at as usize % world.replicas) {
            world.pods[at].stop(world.now + world.random.below(10 * SECOND));
            world.pods[at].volume = None;
            // The whole machine may be lost, unless it is the last one that remembers.
            if world.random.one_in(3) && world.pods.iter().filter(|pod| pod.remembers).count() > 1 {
                world.pods[at].remembers = false;
            }
        }
        // A careless operator permits a new cluster after a total loss. Only the backup then prevents it.
        world.is_permitting |= world.backup().is_some() && count >= world.replicas as u64;
        // A cluster that shrinks while voters lack their data may be left without a majority.
        if self.is_gentle && count > 0 {
            self.settle(false);
        }
    }

    fn disturb(&mut self) {
        let world = &mut self.world;
        let at = world.random.below(NAMES.len() as u64) as usize;
        let end = world.now + world.random.below(12 * SECOND);
        // Worlds with a planted bug more often get what brings it out, so that few of them are needed.
        let favoured: &[u64] = match world.bug {
            Some(Bug::Forgets | Bug::PermissionStays | Bug::IgnoresBackup) => &[12],
            Some(Bug::SameToken | Bug::NoteById) => &[8, 19],
            Some(Bug::StopsEarly) => &[8],
            Some(Bug::LooksOnce) => &[15],
            Some(Bug::DeletesObsolete) => &[17],
            _ => &[],
        };
        let kind = match !favoured.is_empty() && !world.random.one_in(3) {
            true => *world.random.pick(favoured),
            false => world.random.below(20),
        };
        match kind {
            0..=3 => world.pods[at].stop(end),
            4..=6 => world.pods[at].cut_until = end,
            7 => world.pods.iter_mut().for_each(|pod| pod.stop(end)),
            8..=11 => {
                let size = self.size();
                self.resize(size);
            }
            12..=14 => self.lose_volumes(),
            15..=16 => self.mount_late(),
            17..=18 if !self.is_gentle && world.served.is_some() => self.roll_back(),
            19 if world.served.is_some() => self.install_anew(),
            _ => {}
        }
    }

    /// Waits until the wanted members are the voters. An operator deletes the volumes of earlier installations.
    fn settle(&mut self, has_best_leader: bool) -> bool {
        let Settings {
            token,
            preferred,
            last_resort,
            ..
        } = self.world.settings.clone();
        let rank = |at: usize| {
            let name = NAMES[at].to_owned();
            i8::from(preferred.contains(&name)) - i8::from(last_resort.contains(&name))
        };
        for pod in &mut self.world.pods {
            if pod.volume.take_if(|volume| volume.token != token).is_some() {
                pod.stop(self.world.now);
            }
        }
        let wanted = self.world.settings.wanted();
        self.world
            .until(if has_best_leader { 700 } else { 60 } * SECOND, |world| {
                world.leader().is_some_and(|(at, status)| {
                    let serves = |at: usize| {
                        world.pods[at]
                            .running
                            .as_ref()
                            .is_some_and(|running| running.serves)
                    };
                    wanted.awaited(&status.cluster, &status.configuration).is_empty()
                        && status.configuration.members().len() == world.replicas
                        && (0..world.replicas).all(serves)
                        && (!has_best_leader || (0..world.replicas).all(|other| rank(other) <= rank(at)))
                })
            })
    }

    fn play(&mut self) -> Result<(), String> {
        self.install();
        for _ in 0..16 {
            let pause = *self.world.random.pick(&[SECOND / 2, 3 * SECOND, 15 * SECOND]);
            let pause = self.world.random.below(pause);
            self.world.until(pause, |_| false);
            self.world.check_sources();
            self.disturb();
        }
        if self.world.is_rolled_back {
            // The pods do not compare histories, so the cluster may not heal.
            self.world.until(10 * SECOND, |_| false);
            return self.world.failure.take().map_or(Ok(()), Err);
        }
        self.world.until(25 * SECOND, |_| false);
        self.settle(false);
        // A resize that was given up may have taken effect.
        let is_healed = self.resize(self.world.replicas) && self.settle(self.is_gentle);
        self.world.failure.take().map_or(Ok(()), Err)?;
        if self.is_gentle && is_healed && self.world.has_advised_founding {
            return Err("a member has advised a new cluster without need".to_owned());
        }
        if let Some((at, _)) = self.world.leader() {
            let machine = self.world.pods[at]
                .running
                .as_ref()
                .unwrap()
                .assembly
                .apply
                .machine();
            let is_lost = |key: &&u64| {
                machine
                    .reader()
                    .view()
                    .get(key.to_string().as_bytes())
                    .unwrap()
                    .is_none()
            };
            if let Some(key) = self.world.acknowledged.iter().find(is_lost) {
                return Err(format!("the acknowledged write {key} is lost"));
            }
        }
        match is_healed || !self.is_gentle {
            true => Ok(()),
            false => Err(format!(
                "the cluster does not reach its size and leader\n{}",
                self.describe()
            )),
        }
    }

    fn describe(&self) -> String {
        let lines =
            self.world
                .pods
                .iter()
                .enumerate()
                .map(|(at, pod)| match (self.world.status(at), &pod.lobby) {
                    (Some(status), _) => {
                        let size = Size::of(&status.cluster).map(Size::get);
                        format!(
                            "{} follows {} at size {size:?} in {:?}",
                            status.id, status.leader, status.configuration
                        )
                    }
                    (_, lobby) => format!(
                        "in the lobby with {:?}",
                        lobby.as_ref().map(|lobby| lobby.holding)
                    ),
                });
        format!(
            "{} pods:\n{}",
            self.world.replicas,
            lines.collect::<Vec<_>>().join("\n")
        )
    }
}

#[test]
fn one_cluster_serves_and_heals_itself() {
    let worlds = kvorum_testkit::count_from("KVORUM_SIM_LIVES", 30);
    let (mut rejoined, mut writes) = (0, 0);
    let mut snapshots = 0;
    let mut deleted = 0;
    for seed in 0..worlds {
        let mut life = Life::new(seed, None);
        life.play().unwrap_or_else(|why| panic!("world {seed}: {why}"));
        deleted += life.world.deleted;
        snapshots += life.world.snapshots;
        (rejoined, writes) = (
            rejoined + life.world.rejoined,
            writes + life.world.acknowledged.len() as u64,
        );
    }
    assert!(
        rejoined > worlds / 10,
        "only {rejoined} members came back with old volumes"
    );
    assert!(
        deleted > 0,
        "no member has found that its cluster has all of its data"
    );
    assert!(snapshots > worlds, "only {snapshots} snapshots have arrived");
    assert!(writes > worlds * 10, "only {writes} writes were acknowledged");
}

#[test]
fn size_from_level_6_outlasts_the_upgrade_and_changes_as_a_note() {
    // Even seeds make gentle worlds.
    for seed in [0, 2, 4] {
        let mut life = Life::new(seed, None);
        life.world.settings.level = 6;
        life.install();
        life.expect_size(life.world.replicas, false);
        assert!(life.resize(4));
        life.expect_size(4, false);
        assert!(life.upgrade(), "world {seed}: {}", life.describe());
        life.lose_volumes();
        life.expect_size(4, false);
        for size in [3, 5] {
            assert!(life.resize(size));
            life.expect_size(size, true);
            life.lose_volumes();
            life.expect_size(size, true);
        }
    }
}

#[test]
fn members_with_damaged_logs_rejoin_only_if_the_others_have_a_quorum() {
    for seed in 0..kvorum_testkit::count_from("KVORUM_SIM_LIVES", 6) {
        let mut life = Life::new(seed, None);
        life.install();
        assert!(life.settle(false) && life.resize(5) && life.settle(false));
        let world = &mut life.world;
        world.until(5 * SECOND, |_| false);

        let count = 1 + seed % 3;
        let first = world.random.below(5);
        for at in first..first + count {
            let pod = &mut world.pods[at as usize % 5];
            pod.stop(world.now + world.random.below(5 * SECOND));
            pod.damaged = pod.volume.as_ref().map(|volume| volume.incarnation);
        }
        let has_quorum = count < 3;
        assert_eq!(
            life.settle(false),
            has_quorum,
            "world {seed}: {}",
            life.describe()
        );
        assert_eq!(
            life.world.rejoined,
            if has_quorum { count } else { 0 },
            "world {seed}"
        );
        assert_eq!(life.world.failure, None, "world {seed}");
    }
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn planted_bugs_are_found() {
    for (bug, finding) in [
        (Bug::PermissionStays, "two clusters"),
        (Bug::Forgets, "two clusters"),
        (Bug::SameToken, "two clusters"),
        (Bug::StopsEarly, "does not reach its size"),
        (Bug::DeletesObsolete, "the last copy"),
        (Bug::NoteById, "stale note"),
        (Bug::LooksOnce, "writes over data"),
        (Bug::IdentityIsData, "without its state"),
        (Bug::IgnoresBackup, "beside a backup"),
    ] {
        let finds = |seed| {
            Life::new(seed, Some(bug))
                .play()
                .is_err_and(|why| why.contains(finding))
        };
        let seed = (0..500)
            .position(finds)
            .unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?} is found in world {seed}");
    }
}
