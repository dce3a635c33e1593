//! The agreement on the member whose etcd directory is taken over (`kvorum_replica::migration`), in random worlds. Members start,
//! crash and go back to etcd in any order; answers are lost or late. Some databases are damaged, and some logs end with a pending
//! change of the members. `KVORUM_SIM_MIGRATIONS` sets the number of worlds.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use kvorum_raft::Configuration;
use kvorum_replica::migration::{Choice, Evidence, Keys, Rank, Span, Standing, Step, decide};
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
    /// Members do not tell their hashes.
    NoComparison,
    /// Members do not read the alarms.
    AlarmIgnored,
    /// A change of the members counts before it is committed.
    PendingCounts,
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
    answers: Vec<Evidence>,
    meets_etcd: bool,
    /// Members with different numbers have different keys. 0 is what clients wrote.
    damage: u64,
    /// Whether this process has hashed its keys.
    has_hashed: bool,
    /// The member that the last entry of its log removes.
    pending_removal: Option<u64>,
    is_chosen: bool,
    waits_for_operator: bool,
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
    /// The member that the alarm CORRUPT names.
    corrupt: Option<u64>,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut random = Random::new(seed);
        let (voters, learners) = (random.between(1, 5), random.below(2));
        let mut configuration = Configuration::of_voters(1..=voters);
        configuration.learners.extend(voters + 1..=voters + learners);
        let is_sick = random.one_in(3);
        let corrupt = (is_sick && random.one_in(3)).then(|| random.between(1, voters));
        let member = |id| Member {
            id,
            runs: Runs::Etcd,
            log: (1, 1),
            standing: Standing::new(Rank::new(1, 1, id), id <= voters, Choice::None),
            converted: None,
            answers: Vec::new(),
            meets_etcd: false,
            damage: if is_sick && random.one_in(3) {
                random.between(1, 2)
            } else {
                0
            },
            has_hashed: false,
            pending_removal: None,
            is_chosen: false,
            waits_for_operator: false,
        };
        let members = (1..=voters + learners).map(member).collect();
        World {
            random,
            bug,
            configuration,
            members,
            corrupt,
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
        let is_committed = self.configuration.has_quorum(|id| reached.contains(&id));
        if is_committed {
            self.acknowledged = written;
        }
        let removes = !is_committed && self.random.one_in(2);
        let removal = removes.then(|| self.random.between(1, self.members.len() as u64));
        for id in reached {
            let member = &mut self.members[id as usize - 1];
            // Later writes are under way.
            let more = if id == leader { 3 } else { self.random.below(4) };
            member.log = (written.0, written.1 + more);
            member.pending_removal = removal;
        }
    }

    fn evidence(&self, at: usize) -> Evidence {
        let member = &self.members[at];
        let mut evidence = Evidence::new(member.standing, &self.configuration);
        evidence
            .latest
            .voters
            .retain(|id| member.pending_removal != Some(*id));
        if self.bug == Some(Bug::PendingCounts) {
            evidence.committed = evidence.latest.clone();
        }
        evidence
            .corrupt
            .extend(self.corrupt.filter(|_| self.bug != Some(Bug::AlarmIgnored)));
        evidence.is_chosen = member.is_chosen;
        // One write per term changes a key.
        let applied = member.log.0.min(self.acknowledged.0);
        let hashes =
            (1..=applied).map(|revision| (Span::new(0, revision as i64), revision << 8 | member.damage));
        evidence.keys = match member.has_hashed {
            _ if self.bug == Some(Bug::NoComparison) => Keys::Unknown,
            true => Keys::Read {
                applied,
                span: Span::new(0, applied as i64),
                hashes: hashes.collect(),
            },
            false => Keys::Unread,
        };
        evidence
    }

    fn restart(&mut self, at: usize, runs: Runs) {
        let member = &mut self.members[at];
        (member.answers, member.meets_etcd) = (Vec::new(), false);
        member.has_hashed = !self.random.one_in(8);
        member.waits_for_operator = false;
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
        let runs = self.members[other].runs;
        let answer = self.evidence(other);
        let member = &mut self.members[at];
        if at != other && !member.answers.iter().any(|known| known.id() == answer.id()) {
            member.meets_etcd |= runs == Runs::Etcd;
            member.answers.extend((runs == Runs::Kvorum).then_some(answer));
        }
    }

    fn step(&mut self, at: usize) -> Result<(), String> {
        let evidence = self.evidence(at);
        let member = &mut self.members[at];
        let (answers, meets_etcd) = (
            std::mem::take(&mut member.answers),
            std::mem::take(&mut member.meets_etcd),
        );
        let own = member.standing;
        if member.runs != Runs::Kvorum || matches!(own.choice, Choice::Founder(_)) {
            return Ok(());
        }
        let step = decide(&evidence, &answers, meets_etcd);
        member.waits_for_operator = step == Step::WaitForOperator;
        match step {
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
            _ => member.has_hashed = true,
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let Some(founder) = self.founder else {
            return Ok(());
        };
        let member = |id: u64| &self.members[id as usize - 1];
        let is_chosen = member(founder.member).is_chosen;
        if !is_chosen && self.corrupt == Some(founder.member) {
            return Err(format!("the alarm names {founder:?}"));
        }
        if !is_chosen
            && !self
                .configuration
                .has_quorum(|id| member(id).damage == member(founder.member).damage)
        {
            return Err(format!("no majority has the keys of {founder:?}"));
        }
        if !is_chosen && member(founder.member).converted < Some(self.acknowledged) {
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

    /// Lets the members go on without faults.
    fn settle(&mut self) -> Result<(), String> {
        let count = self.members.len();
        for at in (0..count).cycle().take(10 * count) {
            (0..count).for_each(|other| self.ask(at, other));
            self.step(at)?;
            self.check()?;
        }
        Ok(())
    }

    fn play(&mut self) -> Result<(), String> {
        let count = self.members.len();
        (0..self.random.below(6)).for_each(|_| self.etcd_writes());
        let loss = self.random.between(2, 4);
        for _ in 0..self.random.between(100, 400) {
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
        let is_present = |id| id != self.members[away].id;
        let is_needed = self.members[away].standing.choice != Choice::None
            || !self.configuration.has_quorum(is_present)
            || (0..count).any(|at| !self.evidence(at).founded().has_quorum(is_present));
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
        self.settle()?;
        let offered = (0..count)
            .filter(|at| self.members[*at].waits_for_operator && self.members[*at].standing.is_voter);
        let offered: Vec<usize> = offered.collect();
        if !offered.is_empty() {
            let is_sound = |id: u64| {
                let member = &self.members[id as usize - 1];
                member.runs == Runs::Kvorum && member.damage == 0 && self.corrupt != Some(id)
            };
            if self.configuration.has_quorum(is_sound) {
                return Err("a sound majority waits for the operator".to_owned());
            }
            self.members[*self.random.pick(&offered)].is_chosen = true;
            self.settle()?;
        }
        let mut running = self.members.iter().filter(|member| member.runs == Runs::Kvorum);
        match running.all(|member| matches!(member.standing.choice, Choice::Founder(_))) {
            true => Ok(()),
            false => Err("the members find no founder".to_owned()),
        }
    }
}

#[test]
fn members_agree_on_one_founder_that_has_every_acknowledged_write() {
    agree_in(kvorum_testkit::count_from("KVORUM_SIM_MIGRATIONS", 2_000));
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn members_agree_in_many_worlds() {
    agree_in(kvorum_testkit::scaled(20_000));
}

fn agree_in(worlds: u64) {
    let mut changes = 0;
    let mut choices = 0;
    for seed in 0..worlds {
        let mut world = World::new(seed, None);
        world.play().unwrap_or_else(|why| panic!("world {seed}: {why}"));
        changes += world.changes;
        choices += u64::from(world.members.iter().any(|member| member.is_chosen));
    }
    // These floors must hold for fresh seeds, too.
    assert!(choices > worlds / 400, "the operator chose only {choices} times");
    assert!(changes > worlds / 400, "candidates competed only {changes} times");
}

#[test]
fn planted_bugs_are_found() {
    for (bug, finding) in [
        (Bug::ChoiceNotDurable, "could start on a majority"),
        (Bug::NoFence, "lacks the write"),
        (Bug::RankOfCommit, "lacks the write"),
        (Bug::NoComparison, "no majority has the keys"),
        (Bug::AlarmIgnored, "the alarm names"),
        (Bug::PendingCounts, "no majority has the keys"),
    ] {
        let finds = |seed| {
            World::new(seed, Some(bug))
                .play()
                .is_err_and(|why| why.contains(finding))
        };
        assert!((0..200_000).any(finds), "{bug:?} was not found");
    }
}

/// A member of three whose log ends at `index`, with these hashes of the revisions up to 1, 2 and so on.
fn with_keys(id: u64, index: u64, hashes: &[u64]) -> Evidence {
    let standing = Standing::new(Rank::new(1, index, id), true, Choice::None);
    let mut member = Evidence::new(standing, &Configuration::of_voters(1..=3));
    member.keys = Keys::Read {
        applied: index,
        span: Span::new(0, hashes.len() as i64),
        hashes: hashes
            .iter()
            .zip(1..)
            .map(|(hash, revision)| (Span::new(0, revision), *hash))
            .collect(),
    };
    member
}

#[test]
fn a_member_that_is_behind_a_difference_does_not_decide_it() {
    let behind = with_keys(1, 1, &[7]);
    let mut peers = [with_keys(2, 2, &[7, 8]), with_keys(3, 2, &[7, 9])];
    assert_eq!(decide(&behind, &peers, false), Step::WaitForOperator);
    peers[0].corrupt.insert(3);
    assert_eq!(decide(&behind, &peers, false), Step::WaitFor(2));
}

#[test]
fn a_database_that_has_skipped_a_write_or_is_unreadable_does_not_found() {
    let own = with_keys(1, 2, &[7, 8]);
    let mut peers = [with_keys(2, 2, &[7, 8]), with_keys(3, 2, &[7])];
    assert_eq!(decide(&own, &peers, false), Step::WaitFor(2));
    peers[1].keys = Keys::Damaged;
    assert_eq!(decide(&own, &peers, false), Step::WaitFor(2));
    assert_eq!(decide(&own, &peers[1..], false), Step::WaitForOperator);
}

#[test]
fn after_an_unswap_a_majority_waits_for_the_last_voter() {
    let peers = [with_keys(1, 5, &[1]), with_keys(2, 5, &[1])];
    let mut own = with_keys(3, 5, &[1]);
    let stands = Step::Choose(Choice::Supports(own.standing.rank));
    assert_eq!(decide(&own, &peers[..1], false), stands);
    own.is_unswapped = true;
    assert_eq!(decide(&own, &peers[..1], false), Step::WaitForAll);
    assert_eq!(decide(&own, &peers, false), stands);
}
