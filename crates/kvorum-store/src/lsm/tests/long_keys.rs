//! Tables keep only a small part of their long keys in memory.

use super::stepped::Stepped;
use super::*;
use crate::STORE_KEY_BYTES_MAX;
use crate::lsm::host::Bug;

const ALL_KEYS_BYTES: usize = 4 << 20;

fn write_keys(store: &LsmStore, key_bytes: usize) -> Model {
    let key = |n| Bytes::from([&key(n)[..], &vec![b'k'; key_bytes - 7]].concat());
    let model: Model = (0..(ALL_KEYS_BYTES / key_bytes) as u64)
        .map(|n| (key(n), noise(n, 8)))
        .collect();
    store.ingest(model.clone().into_iter().collect()).unwrap();
    store.flush().unwrap();
    model
}

fn top_index_bytes(store: &LsmStore) -> usize {
    let tables = store.shared.tables();
    tables
        .all()
        .iter()
        .map(|table| table.file.top_index_bytes() as usize)
        .sum()
}

#[test]
fn the_top_index_is_small_for_keys_of_any_length() {
    for key_bytes in [255, 1000, 4096, 32_000, STORE_KEY_BYTES_MAX] {
        let (store, _running) = Stepped::new(1, Options::default()).open();
        let model = write_keys(&store, key_bytes);
        assert!(
            top_index_bytes(&store) < key_bytes + ALL_KEYS_BYTES / 300,
            "{key_bytes}"
        );
        for (key, value) in model.iter().step_by(7) {
            assert_eq!(store.get(key).unwrap().as_ref(), Some(value));
        }
    }
}

#[test]
fn tables_of_earlier_releases_with_long_keys_are_rewritten() {
    let host = Stepped::new(1, Options::default());
    *lock(&host.bug) = Some(Bug::SmallBlocksForLongKeys);
    let model = write_keys(&host.open().0, 4096);

    *lock(&host.bug) = None;
    let (store, _running) = host.open();
    assert!(top_index_bytes(&store) > ALL_KEYS_BYTES);
    host.run_for(&store, 1);
    assert!(top_index_bytes(&store) < ALL_KEYS_BYTES / 300);
    assert!(all(&store).unwrap() == model);
}
