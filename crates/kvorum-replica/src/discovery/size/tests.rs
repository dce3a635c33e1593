//! The two forms of the size, and the change between them, on a state machine.

#![allow(clippy::unwrap_used)]

use kvorum_model::{LogEntry, Origin, Reply};
use kvorum_mvcc::{ApplyEntry, MemStore, Options, Payload, SnapshotSink, StateMachine, Store};

use super::*;

struct Member(StateMachine<MemStore>);

impl Member {
    fn at_level(level: u32) -> Member {
        let mut member = Member(StateMachine::open(MemStore::new(), Options::default()).unwrap());
        member.raise(level);
        member
    }

    fn size(&self) -> Option<usize> {
        Size::of(&self.0.cluster()).map(Size::get)
    }

    /// Returns the size afterwards.
    fn apply(&mut self, command: Command) -> Option<usize> {
        let entry = ApplyEntry {
            index: self.0.applied().1 + 1,
            term: 1,
            payload: Payload::Command(LogEntry::new(Origin::default(), command).encode()),
        };
        assert_eq!(self.0.apply(&[entry]).unwrap().replies[0].result, Ok(Reply::Done));
        self.size()
    }

    fn raise(&mut self, level: u32) -> Option<usize> {
        self.apply(Command::ClusterSetting(Setting::FeatureLevel(level)))
    }

    fn entry(&self, size: usize) -> Command {
        Size::set(&self.0.cluster(), size)
    }

    fn restarted(&self) -> Member {
        self.0.store().flush().unwrap();
        Member(StateMachine::open(self.0.store().crash(), Options::default()).unwrap())
    }

    fn through_snapshot(&self) -> Member {
        let mut snapshot = self.0.snapshot();
        let mut sink = SnapshotSink::new(MemStore::new()).unwrap();
        while let Some(frame) = snapshot.next_frame().unwrap() {
            sink.push(frame).unwrap();
        }
        Member(sink.finish(Options::default()).unwrap())
    }
}

#[test]
fn size_is_a_reserved_id_only_below_level_7() {
    assert_eq!(
        Member::at_level(6).entry(3),
        Command::RemoveMember(0xff55_5100_0000_0103)
    );
    let mut member = Member::at_level(7);
    let version = member.0.cluster_version();
    assert_eq!(member.apply(member.entry(3)), Some(3));
    assert!(member.0.cluster().removed.is_empty());
    assert!(member.0.cluster_version() > version, "the node learns of it");
}

#[test]
fn the_latest_size_counts_also_if_an_older_command_arrives_late() {
    for (before, after) in [(6, 6), (6, 7), (7, 7)] {
        let mut member = Member::at_level(before);
        assert_eq!(member.apply(Command::RemoveMember(u64::MAX)), None);
        let first = in_readable_form(
            &member.0.cluster(),
            ClusterSize {
                changes: 0,
                members: 7,
            },
        );
        let late = member.entry(9);
        for size in [5, 3, 1] {
            assert_eq!(member.apply(member.entry(size)), Some(size));
            assert_eq!(member.raise(after), Some(size));
        }
        assert_eq!(member.apply(late), Some(1));
        assert_eq!(member.apply(first), Some(1));
    }
}

#[test]
fn larger_of_two_concurrent_sizes_counts_in_either_form_and_order() {
    for (first, second) in [(6, 6), (6, 7), (7, 6), (7, 7)] {
        for sizes in [[3, 5], [5, 3]] {
            let mut member = Member::at_level(7);
            member.apply(Member::at_level(first).entry(sizes[0]));
            assert_eq!(member.apply(Member::at_level(second).entry(sizes[1])), Some(5));
        }
    }
}

#[test]
fn size_outlasts_restart_snapshot_and_forcing_but_not_a_restore() {
    for level in [6, 7] {
        let mut member = Member::at_level(level);
        member.apply(member.entry(3));
        member.raise(7);
        let forcing = Command::Batch(vec![Command::RemoveMember(2), reserved_ids::record_forcing(1, 4)]);
        assert_eq!(member.apply(forcing), Some(3));
        assert_eq!(member.restarted().size(), Some(3));
        let mut copy = member.through_snapshot();
        assert_eq!(copy.size(), Some(3));
        let founding = kvorum_mvcc::Founding {
            configuration: "configuration".into(),
            ..Default::default()
        };
        copy.0.found(&founding).unwrap();
        assert_eq!(copy.size(), None);
        assert_eq!(copy.restarted().size(), None);
    }
}

#[test]
fn size_in_a_reserved_id_replaces_a_note() {
    let mut member = Member::at_level(7);
    member.apply(member.entry(5));
    let command = crate::reserved_ids::record_size(Size::next(&member.0.cluster(), 3));
    assert_eq!(member.apply(command), Some(3));
    assert_eq!(member.apply(member.entry(1)), Some(1));
}
