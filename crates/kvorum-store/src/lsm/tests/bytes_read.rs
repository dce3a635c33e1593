//! How much the store reads from its files. The workers run on the test's thread, so the kernel's count for that thread has it all.

use std::sync::Arc;

use super::history::{Keyspace, version};
use super::stepped::{Running, Stepped};
use super::*;

fn bytes_read_by(work: impl FnOnce()) -> u64 {
    let so_far = || -> u64 {
        let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        let bytes = counts.lines().find_map(|line| line.strip_prefix("rchar: "));
        bytes.unwrap().parse().unwrap()
    };
    let before = so_far();
    work();
    so_far() - before
}

fn empty_store() -> (Arc<Stepped>, Running, Keyspace) {
    let host = Stepped::new(1, Options::default());
    let (store, running) = host.open();
    (host, running, Keyspace::new(store, 1))
}

#[test]
fn a_read_at_an_old_revision_searches_no_run_that_is_older_than_its_version() {
    let [alone, above_older_runs] = [0, 8].map(|older_runs| {
        let (host, _running, mut keys) = empty_store();
        for run in 0..older_runs {
            keys.put(run, 1800);
            keys.put(1000 + run, 1800);
            keys.store.flush().unwrap();
        }
        for _ in 0..2 {
            (500..600).for_each(|name| keys.put(name, 1800));
            keys.store.flush().unwrap();
        }
        keys.store.request_survey();
        host.run_for(&keys.store, 5);
        assert_eq!(keys.segment_runs(), 1);
        let from = version(550, keys.horizon.revision - 100);
        bytes_read_by(|| {
            let found = keys.store.view().first_version(from, version(550, 0)).unwrap();
            assert_eq!(found.unwrap().0, version(550, keys.horizon.revision - 149));
        })
    });
    assert!(above_older_runs < 2 * alone, "{above_older_runs} against {alone}");
}
