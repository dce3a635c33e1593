//! The agreement on the member whose etcd directory is taken over (`kvorum_node::adoption`), in random worlds. Members start,
//! crash and go back to etcd in any order; answers are lost or late. `KVORUM_SIM_ADOPTIONS` sets the number of worlds.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use kvorum_node::adoption::{Choice, Rank, Standing, Step, next};
use kvorum_raft::Configuration;
use kvorum_testkit::Random;

/// Mistakes of the code around the agreement. The invariants must find each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A crash loses a choice.
    ChoiceNotDurable,
    /// etcd starts on the directory of a supporter.
    NoFence,
    /// Ranks are taken from the stored commit index, which lags.
    RankOfCommit,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Runs {
    Nothing,
    Etcd,
    Kvorum,
}

struct Member {
    id: u64,
    runs: Runs,
    /// Term and index at the end of its etcd log.
    log: (u64, u64),
    standing: Standing,
    /// The log that it has converted.
    converted: Option<(u64, u64)>,
    /// The answers of its current round. They may be very old when it ends.
    answers: Vec<Standing>,
    meets_etcd: bool,
}

struct World {
    random: Random,
    bug: Option<Bug>,
    configuration: Configuration,
    members: Vec<Member>,
    term: u64,
    /// The newest write that etcd has acknowledged.
    acknowledged: (u64, u64),
    founder: Option<Rank>,
    /// How often a member changed its candidate.
    changes: u64,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut random = Random::new(seed);
        let (voters, learners) = (random.between(1, 5), random.below(2));
        let mut configuration = Configuration::of_voters(1..=voters);
        configuration.learners.extend(voters + 1..=voters + learners);
        let member = |id| Member {
            id,
            runs: Runs::Etcd,
            log: (1, 1),
            standing: Standing::new(Rank::new(1, 1, id), id <= voters, Choice::None),
            converted: None,
            answers: Vec::new(),
            meets_etcd: false,
        };
        World {
            random,
            bug,
            configuration,
            members: (1..=voters + learners).map(member).collect(),
            term: 1,
            acknowledged: (1, 1),
            founder: None,
            changes: 0,
        }
    }

    /// Some of the members that run etcd elect a leader, which replicates a write to some of them.
    fn etcd_writes(&mut self) {
        let running = self.members.iter().filter(|member| member.runs == Runs::Etcd);
        let present: Vec<_> = running.filter(|_| !self.random.one_in(4)).collect();
        if !self
            .configuration
            .has_quorum(|id| present.iter().any(|member| member.id == id))
        {
            return;
        }
        let voters = present.iter().filter(|member| member.standing.is_voter);
        let ((_, index), leader) = voters.map(|member| (member.log, member.id)).max().unwrap();
        let reached = present.iter().map(|member| member.id);
        let reached: Vec<u64> = reached
            .filter(|id| *id == leader || !self.random.one_in(3))
            .collect();
        self.term += 1;
        let written = (self.term, index + 1);
        reached
            .iter()
            .for_each(|id| self.members[*id as usize - 1].log = written);
        if self.configuration.has_quorum(|id| reached.contains(&id)) {
            self.acknowledged = written;
        }
    }

    fn restart(&mut self, at: usize, runs: Runs) {
        let member = &mut self.members[at];
        (member.answers, member.meets_etcd) = (Vec::new(), false);
        if self.bug == Some(Bug::ChoiceNotDurable) && matches!(member.standing.choice, Choice::Supports(_)) {
            member.standing.choice = Choice::None;
        }
        let is_fenced = member.standing.choice != Choice::None;
        let is_refused = runs == Runs::Etcd && is_fenced && self.bug != Some(Bug::NoFence);
        member.runs = if is_refused { Runs::Nothing } else { runs };
        if !is_fenced {
            let (term, index) = match self.bug {
                Some(Bug::RankOfCommit) if self.random.one_in(2) => (member.log.0 - 1, member.log.1 - 1),
                _ => member.log,
            };
            (member.standing.rank, member.converted) = (Rank::new(term, index, member.id), None);
        }
    }

    fn ask(&mut self, at: usize, other: usize) {
        let (runs, answer) = (self.members[other].runs, self.members[other].standing);
        let member = &mut self.members[at];
        if at != other
            && !member
                .answers
                .iter()
                .any(|known| known.rank.member == answer.rank.member)
        {
            member.meets_etcd |= runs == Runs::Etcd;
            member.answers.extend((runs == Runs::Kvorum).then_some(answer));
        }
    }

    fn step(&mut self, at: usize) -> Result<(), String> {
        let member = &mut self.members[at];
        let (answers, meets_etcd) = (
            std::mem::take(&mut member.answers),
            std::mem::take(&mut member.meets_etcd),
        );
        let own = member.standing;
        if member.runs != Runs::Kvorum || matches!(own.choice, Choice::Founder(_)) {
            return Ok(());
        }
        match next(&own, &self.configuration, &answers, meets_etcd) {
            Step::Choose(Choice::Supports(rank)) if rank == own.rank && member.converted.is_none() => {
                member.converted = Some(member.log);
            }
            Step::Choose(choice) => {
                self.changes += u64::from(matches!(
                    (own.choice, choice),
                    (Choice::Supports(_), Choice::Supports(_))
                ));
                member.standing.choice = choice;
                if let Choice::Founder(rank) = choice
                    && *self.founder.get_or_insert(rank) != rank
                {
                    return Err(format!("two founders: {rank:?} and {:?}", self.founder));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let Some(founder) = self.founder else {
            return Ok(());
        };
        let member = |id: u64| &self.members[id as usize - 1];
        if member(founder.member).converted < Some(self.acknowledged) {
            return Err(format!("{founder:?} lacks the write at {:?}", self.acknowledged));
        }
        match self
            .configuration
            .has_quorum(|id| member(id).standing.choice != Choice::None)
        {
            true => Ok(()),
            false => Err("there is a founder, but etcd could start on a majority".to_owned()),
        }
    }

    fn play(&mut self) -> Result<(), String> {
        let count = self.members.len();
        (0..self.random.below(4)).for_each(|_| self.etcd_writes());
        let loss = self.random.between(2, 6);
        for _ in 0..self.random.below(400) {
            let at = self.random.below(count as u64) as usize;
            match self.random.below(20) {
                0 => self.etcd_writes(),
                1..=3 => {
                    let runs = [
                        Runs::Nothing,
                        Runs::Etcd,
                        Runs::Kvorum,
                        Runs::Kvorum,
                        Runs::Kvorum,
                        Runs::Kvorum,
                    ];
                    let runs = *self.random.pick(&runs);
                    self.restart(at, runs);
                }
                4..=11 => {
                    for other in 0..count {
                        if !self.random.one_in(loss) {
                            self.ask(at, other);
                        }
                    }
                }
                _ => self.step(at)?,
            }
            self.check()?;
        }
        // In the end all run kvorum. Only a member that has made no choice may stay away.
        let away = self.random.below(count as u64) as usize;
        let is_needed = self.members[away].standing.choice != Choice::None
            || !self.configuration.has_quorum(|id| id != self.members[away].id);
        for at in 0..count {
            self.restart(
                at,
                if at == away && !is_needed {
                    Runs::Nothing
                } else {
                    Runs::Kvorum
                },
            );
        }
        for at in (0..count).cycle().take(8 * count) {
            (0..count).for_each(|other| self.ask(at, other));
            self.step(at)?;
            self.check()?;
        }
        let mut running = self.members.iter().filter(|member| member.runs == Runs::Kvorum);
        match running.all(|member| matches!(member.standing.choice, Choice::Founder(_))) {
            true => Ok(()),
            false => Err("the members find no founder".to_owned()),
        }
    }
}

fn worlds() -> u64 {
    std::env::var("KVORUM_SIM_ADOPTIONS").map_or(20_000, |text| text.parse().unwrap())
}

#[test]
fn members_agree_on_one_founder_that_has_every_acknowledged_write() {
    let mut changes = 0;
    for seed in 0..worlds() {
        let mut world = World::new(seed, None);
        world.play().unwrap_or_else(|why| panic!("world {seed}: {why}"));
        changes += world.changes;
    }
    assert!(
        changes > worlds() / 100,
        "candidates competed only {changes} times"
    );
}

#[test]
fn planted_bugs_are_found() {
    for (bug, finding) in [
        (Bug::ChoiceNotDurable, "could start on a majority"),
        (Bug::NoFence, "lacks the write"),
        (Bug::RankOfCommit, "lacks the write"),
    ] {
        let finds = |seed| {
            World::new(seed, Some(bug))
                .play()
                .is_err_and(|why| why.contains(finding))
        };
        assert!((0..200_000).any(finds), "{bug:?} was not found");
    }
}
