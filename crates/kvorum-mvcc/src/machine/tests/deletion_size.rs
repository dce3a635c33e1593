//! The estimate of a deletion's size, beside what the real store writes.

use kvorum_model::{Command, DeleteRangeRequest, KeyRange, Setting};
use kvorum_store::{LsmStore, Store, lsm};
use kvorum_testkit::Random;

use super::{entry, put};
use crate::machine::{Options, StateMachine};
use crate::{FEATURE_LEVEL, deletion_size};

/// Applies the commands, and returns the size of the store's files afterwards.
fn apply_and_flush(machine: &mut StateMachine<LsmStore>, commands: impl IntoIterator<Item = Command>) -> u64 {
    let indexes = machine.applied().1 + 1..;
    let entries: Vec<_> = indexes
        .zip(commands)
        .map(|(index, command)| entry(index, command))
        .collect();
    machine.apply(&entries).unwrap();
    machine.maintenance(0).unwrap();
    machine.store().flush().unwrap();
    machine.store().footprint().files
}

#[test]
fn a_deletion_takes_no_more_than_its_estimate_whatever_the_keys_share() {
    let mut random = Random::new(1);
    let mut noise = |length| -> String {
        (0..length)
            .map(|_| char::from(random.between(1, 127) as u8))
            .collect()
    };
    for (shared, distinct) in [
        (1, 4),
        (9, 36),
        (2, 200),
        (200, 8),
        (1000, 8),
        (4000, 8),
        (8, 4000),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let store = LsmStore::create(dir.path(), lsm::Options::default()).unwrap();
        let mut machine = StateMachine::open(store, Options::default()).unwrap();
        apply_and_flush(
            &mut machine,
            [Command::ClusterSetting(Setting::FeatureLevel(FEATURE_LEVEL))],
        );
        let prefix = noise(shared);
        let puts = (0..500).map(|_| put(&format!("{prefix}{}", noise(distinct)), ""));
        let before = apply_and_flush(&mut machine, puts);

        let range = KeyRange::prefix(prefix.as_bytes());
        let estimate_within =
            |bytes_max| deletion_size::range_bytes(&machine.reader().view(), &range, bytes_max);
        let estimate = estimate_within(u64::MAX).unwrap();
        assert_eq!(estimate_within(estimate - 1), None);

        let deletion = Command::DeleteRange(DeleteRangeRequest {
            range,
            prev_kv: false,
        });
        let written = apply_and_flush(&mut machine, [deletion]) - before;
        eprintln!("{shared} + {distinct} bytes: estimated {estimate}, written {written}");
        assert!(written <= estimate && written > 0);
    }
}
