//! Histories that branch from a snapshot, on real state machines: which differences members find, and who yields.

use kvorum_model::{Command, LogEntry, MemberRecord, Origin, Setting};
use kvorum_mvcc::{ApplyEntry, FEATURE_LEVEL, MemStore, Options, Payload, SnapshotSink, StateMachine};
use kvorum_raft::{Configuration, MemberChange, MemberId};
use kvorum_replica::history::{Difference, History, Provenance, Rivals, Witness};
use kvorum_testkit::Random;

/// The committed entries of one side.
struct Branch {
    machine: StateMachine<MemStore>,
    configuration: Configuration,
    term: u64,
    /// The random number of the leader's process.
    boot: u64,
}

impl Branch {
    fn found(level: u32, voters: &[MemberId]) -> Branch {
        let mut branch = Branch {
            machine: StateMachine::open(MemStore::default(), Options::default()).unwrap(),
            configuration: Configuration::default(),
            term: 1,
            boot: 1,
        };
        branch.configure(Configuration::of_voters(voters.iter().copied()));
        branch.run(Command::ClusterSetting(Setting::FeatureLevel(level)));
        branch.run(Command::ClusterInit {
            uuid: 7,
            election_timeout_ms: 1000,
        });
        branch
    }

    /// A copy, by way of a snapshot, that another process leads in the next term.
    fn restarted(&self, boot: u64) -> Branch {
        let mut reader = self.machine.snapshot();
        let mut sink = SnapshotSink::new(MemStore::default()).unwrap();
        while let Some(frame) = reader.next_frame().unwrap() {
            sink.push(frame).unwrap();
        }
        let mut copy = Branch {
            machine: sink.finish(Options::default()).unwrap(),
            configuration: self.configuration.clone(),
            term: self.term + 1,
            boot,
        };
        copy.apply(Payload::Noop);
        copy.run(Command::Register);
        copy
    }

    fn apply(&mut self, payload: Payload) {
        let index = self.machine.applied().1 + 1;
        self.machine
            .apply(&[ApplyEntry {
                index,
                term: self.term,
                payload,
            }])
            .unwrap();
    }

    fn run(&mut self, command: Command) {
        let origin = Origin {
            member: 1,
            boot: self.boot,
            seq: 1,
        };
        let envelope = LogEntry {
            time_ms: 0,
            origin,
            once: None,
            caller: None,
            command,
        };
        self.apply(Payload::Command(envelope.encode()));
    }

    fn configure(&mut self, configuration: Configuration) {
        let mut bytes = Vec::new();
        configuration.encode(&mut bytes);
        self.apply(Payload::Config {
            configuration: bytes.into(),
            context: Default::default(),
        });
        self.configuration = configuration;
    }

    fn change(&mut self, change: MemberChange) {
        self.configure(self.configuration.change(&[change]).unwrap());
        self.configure(self.configuration.leave());
    }

    fn with(mut self, id: MemberId) -> Branch {
        self.change(MemberChange::AddLearner(id));
        let incarnation = (u128::from(self.boot) << 64) | u128::from(id);
        self.run(Command::AddMember(MemberRecord {
            id,
            incarnation,
            ..MemberRecord::default()
        }));
        self.change(MemberChange::Promote(id));
        self
    }

    fn without(mut self, id: MemberId) -> Branch {
        self.change(MemberChange::Remove(id));
        self.run(Command::RemoveMember(id));
        self
    }

    /// The cluster that `survivor` forces, with the note that docs/internals/design/state-format.md describes.
    fn forced(&self, survivor: MemberId, boot: u64) -> Branch {
        let others = self
            .configuration
            .members()
            .into_iter()
            .filter(|id| *id != survivor);
        let mut forced = others.fold(self.restarted(boot), Branch::without);
        let index = self.machine.applied().1 + 1;
        forced.run(Command::RemoveMember(
            (0xff_5552 << 40) | ((survivor & 0xffff) << 24) | index,
        ));
        forced
    }

    /// What `member` of this branch concludes about `forced` while its `peers` run.
    fn judges(&self, member: MemberId, forced: &Branch, peers: &[MemberId]) -> Provenance {
        let peers: Vec<Witness> = peers.iter().map(|id| self.witness(*id)).collect();
        Provenance::of(&forced.history().membership, &self.witness(member), &peers)
    }

    fn step(mut self, random: &mut Random) -> Branch {
        let voters = Vec::from_iter(self.configuration.voters.clone());
        let unused = (voters.len() + self.configuration.removed.len() + 1) as u64;
        match random.below(5) {
            0 => self.restarted(random.next()),
            1 => self.with(unused),
            2 if voters.len() > 1 => self.without(*random.pick(&voters)),
            _ => {
                self.run(Command::Register);
                self
            }
        }
    }

    fn history(&self) -> History {
        History::of(&self.machine.reader().view()).unwrap()
    }

    fn witness(&self, member: MemberId) -> Witness {
        let history = self.history();
        let recorded = history.membership.incarnations.get(&member);
        Witness {
            member,
            incarnation: recorded.copied().unwrap_or(member.into()),
            boot: self.boot ^ (member << 32),
            history,
            ..Witness::default()
        }
    }

    /// Whether `member` of this branch yields once it has met `peers` of the other one.
    fn yields(&self, member: MemberId, other: &Branch, peers: &[MemberId]) -> bool {
        let own = self.witness(member);
        let mut rivals = Rivals::default();
        for peer in peers {
            rivals.meet(0, &own, None, other.witness(*peer));
        }
        rivals.winner(&own.history.membership).is_some()
    }
}

#[test]
fn every_fork_is_found_no_ancestor_differs_and_never_both_sides_yield() {
    let mut decided = 0;
    for seed in 0..kvorum_testkit::scaled(500) {
        let random = &mut Random::new(seed);
        let mut trunk = Branch::found(FEATURE_LEVEL, &[1, 2, 3][..random.between(1, 3) as usize]);
        let mut ancestors = vec![trunk.history()];
        for _ in 0..random.below(8) {
            trunk = trunk.step(random);
            ancestors.push(trunk.history());
        }
        let [left, right] = [(); 2].map(|()| {
            let branch = trunk.restarted(random.next());
            (0..random.below(6)).fold(branch, |branch, _| branch.step(random))
        });
        assert!(
            left.history().difference(&right.history()).is_some(),
            "seed {seed}"
        );
        for ancestor in &ancestors {
            assert_eq!(left.history().difference(ancestor), None, "seed {seed}");
        }
        // Each member runs on one side.
        let mut on_left = Vec::from_iter(left.configuration.members());
        on_left.retain(|id| !right.configuration.contains(*id) || random.one_in(2));
        let mut on_right = Vec::from_iter(right.configuration.members());
        on_right.retain(|id| !on_left.contains(id));
        let left_yields = on_left.iter().any(|id| left.yields(*id, &right, &on_right));
        let right_yields = on_right.iter().any(|id| right.yields(*id, &left, &on_left));
        assert!(!(left_yields && right_yields), "seed {seed}");
        decided += u32::from(left_yields || right_yields);
    }
    assert!(decided > 100, "only {decided} forks were decided");
}

#[test]
fn member_that_is_more_terms_behind_than_the_state_keeps_is_no_rival() {
    let old = Branch::found(FEATURE_LEVEL, &[1, 2, 3]).restarted(2);
    let new = (4..300).fold(old.restarted(3), |branch, boot| branch.restarted(boot));
    assert_eq!(new.history().difference(&old.history()), None);
}

#[test]
fn old_sole_voter_yields_to_any_member_of_the_grown_cluster() {
    let trunk = Branch::found(FEATURE_LEVEL, &[1]);
    let grown = trunk.restarted(2).with(2).with(3);
    let old = trunk.restarted(3);
    assert!(old.yields(1, &grown, &[2]));
    assert!(!grown.yields(2, &old, &[1]));
    assert!(!trunk.yields(1, &grown, &[2, 3]), "it is merely behind");
}

#[test]
fn old_sole_voter_is_found_without_marks_whichever_side_has_more() {
    let trunk = Branch::found(6, &[1]);
    let grown = trunk.restarted(2).with(2).with(3);
    let mut old = trunk.restarted(3);
    let meet = |old: &Branch| {
        Rivals::default().meet(
            0,
            &old.witness(1),
            Some(old.machine.applied().1),
            grown.witness(2),
        )
    };
    assert!(matches!(meet(&old), Some(Difference::BeyondSoleVoter(_))));
    (0..50).for_each(|_| old.run(Command::Register));
    assert_eq!(meet(&old), Some(Difference::Members));
}

#[test]
fn with_equal_members_only_a_majority_of_rivals_stops_a_member() {
    let trunk = Branch::found(FEATURE_LEVEL, &[1, 2, 3]);
    let other = trunk.restarted(2);
    assert!(!trunk.restarted(3).yields(1, &other, &[2]));
    assert!(trunk.restarted(3).yields(1, &other, &[2, 3]));
}

#[test]
fn removed_members_stop_nobody() {
    let trunk = Branch::found(FEATURE_LEVEL, &[1, 2, 3]);
    let shrunk = trunk.restarted(2).without(3).without(2);
    let old = trunk.restarted(3);
    assert!(!shrunk.yields(1, &old, &[2, 3]));
    assert!(old.yields(2, &shrunk, &[1]));
}

#[test]
fn forced_cluster_does_not_yield_even_to_a_later_configuration() {
    let trunk = Branch::found(FEATURE_LEVEL, &[1, 2, 3]);
    let replaced = trunk.restarted(2).with(4).with(5).without(2).without(3);
    let mut alone = trunk.restarted(3).without(2).without(3);
    assert!(alone.yields(1, &replaced, &[4, 5]));
    // The note of a forcing, as docs/internals/design/state-format.md describes it.
    alone.run(Command::RemoveMember(0xff_5552 << 40));
    assert!(!alone.yields(1, &replaced, &[4, 5]));
}

#[test]
fn sides_that_have_both_changed_their_members_go_on() {
    let trunk = Branch::found(FEATURE_LEVEL, &[1]);
    let left = trunk.restarted(2).with(2).with(3);
    let right = trunk.restarted(3).with(2);
    assert!(!left.yields(2, &right, &[1, 2]) && !right.yields(1, &left, &[2, 3]));
}

#[test]
fn forced_cluster_is_a_copy_only_while_its_original_runs() {
    // The note of a forcing does not tell the first member from the last.
    let voters = [1, 2, 0x1_0001];
    let trunk = Branch::found(FEATURE_LEVEL, &voters);
    for survivor in voters {
        let forced = trunk.forced(survivor, 2);
        for member in voters {
            for peer in voters {
                let is_copy = trunk.judges(member, &forced, &[peer]) != Provenance::Recovery;
                assert_eq!(
                    is_copy,
                    [member, peer].contains(&survivor),
                    "{survivor} {member} {peer}"
                );
            }
        }
    }
}

#[test]
fn verdict_on_a_copy_outlasts_its_original_and_spares_no_later_recovery() {
    for level in [7, FEATURE_LEVEL] {
        let trunk = Branch::found(level, &[1, 2, 3]);
        let copy = trunk.forced(1, 2);
        let mut production = trunk.restarted(3);
        let lagging = production.witness(3);
        assert!(production.yields(2, &copy, &[1]));

        let Provenance::NewCopy { verdict } = production.judges(2, &copy, &[1]) else {
            panic!("the original runs");
        };
        production.run(verdict);
        let production = production.restarted(4);
        assert!(!production.yields(2, &copy, &[1]));
        assert!(!copy.yields(1, &production, &[1, 2, 3]));
        assert_eq!(
            Provenance::of(&copy.history().membership, &lagging, &[production.witness(2)]),
            Provenance::KnownCopy
        );

        let grown = copy.with(4).with(5).without(1);
        assert!(!production.yields(2, &grown, &[4, 5]));

        let recovered = production.forced(1, 5);
        assert!(production.restarted(6).yields(2, &recovered, &[1]));
    }
}

#[test]
fn copy_stays_refused_when_its_original_answers_and_is_forgotten_when_it_stops() {
    let trunk = Branch::found(FEATURE_LEVEL, &[1, 2, 3]);
    let copy = trunk.forced(1, 2).witness(1);
    let production = trunk.restarted(3);
    let own = production.witness(2);

    let mut rivals = Rivals::default();
    rivals.meet(0, &own, None, copy.clone());
    rivals.meet(0, &own, None, production.witness(1));
    assert_eq!(Vec::from_iter(rivals.refused_boots()), [copy.boot]);

    rivals.expire(60_000_000, &own.history.membership);
    assert!(!rivals.refuses(copy.boot));
}
