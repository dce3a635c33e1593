//! Releases before 0.5.0 leave the tables to the tree of `lsm-tree`. That tree and this store open each other's files.

use lsm_tree::{AbstractTree, AnyTree, Config, Guard, SeqNo, SequenceNumberCounter};

use super::*;
use crate::lsm::HISTORY_EXPIRES;
use crate::lsm::manifest::Manifest;
use crate::lsm::tables::Tables;

/// The usual batch, spread over all zones.
fn wide_batch(mark: u64) -> Batch {
    let mut batch = batch(mark);
    for (key, _) in &mut batch.writes {
        *key = [&[b"admrs"[usize::from(key[6] % 5)]], &key[1..]].concat().into();
    }
    batch
}

fn open_tree(dir: &Path) -> AnyTree {
    let counter = SequenceNumberCounter::default;
    Config::new(dir.join("g-1/tree"), counter(), counter())
        .open()
        .unwrap()
}

fn check_tree(tree: &AnyTree, model: &Model) {
    let records = tree
        .range(..MARK_KEY, SeqNo::MAX, None)
        .map(|record| record.into_inner().unwrap());
    assert!(Model::from_iter(records.map(|(key, value)| (key.into(), value.into()))) == *model);
    for (key, _) in (1..500).flat_map(|mark| wide_batch(mark).writes) {
        assert_eq!(
            tree.get(&key, SeqNo::MAX).unwrap().map(Bytes::from).as_ref(),
            model.get(&key)
        );
    }
}

#[test]
fn the_store_goes_to_an_earlier_release_and_back_in_the_middle_of_its_merges() {
    let dir = tempfile::tempdir().unwrap();
    drop(LsmStore::create(dir.path(), small()).unwrap());
    let mut model = Model::new();
    let mut batches = (1..).map(wide_batch);
    for round in 0..6 {
        let store = LsmStore::open(dir.path(), small()).unwrap();
        store.allow_level(HISTORY_EXPIRES - 1);
        assert_eq!(store.expire(Default::default(), true), None);
        for batch in batches.by_ref().take(50 + 60 * round) {
            apply(&mut model, &batch);
            store.write(batch).unwrap();
            store.maintain().unwrap();
        }
        store.flush().unwrap();
        assert!(all(&store).unwrap() == model);
        drop(store);

        let tree = open_tree(dir.path());
        check_tree(&tree, &model);
        for (number, batch) in (tree.get_highest_seqno().unwrap() + 1..).zip(batches.by_ref().take(100)) {
            apply(&mut model, &batch);
            for (key, value) in BTreeMap::from_iter(batch.writes) {
                match value {
                    Some(value) => tree.insert(key, value, number),
                    None => tree.remove(key, number),
                };
            }
            tree.insert(MARK_KEY, batch.mark.to_le_bytes(), number);
            if batch.mark % 10 == 0 {
                tree.flush_active_memtable(0).unwrap();
            }
            if batch.mark % 170 == 0 {
                tree.compact(std::sync::Arc::new(lsm_tree::compaction::Leveled::default()), 0)
                    .unwrap();
            }
        }
        check_tree(&tree, &model);
        // A manifest that is one change behind needs no list of tables.
        let manifest = Manifest::empty(1).with_tables(tree.current_version().id() - 1, &Tables::default());
        manifest.write(&dir.path().join("g-1")).unwrap();
    }
}
