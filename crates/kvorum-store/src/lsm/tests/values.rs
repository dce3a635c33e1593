//! Large values in files of their own: when that begins, and when their space is freed.

use std::fs;

use super::{noise as large, *};
use crate::lsm::VALUES_APART;
use crate::lsm::values::Pointer;

fn write(store: &LsmStore, writes: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
    let (writes, mark) = (writes.into_iter().collect(), mark(store) + 1);
    store.write(Batch { writes, mark }).unwrap();
}

fn bytes_on_disk(store: &LsmStore) -> u64 {
    let files = fs::read_dir(store.shared.home.values()).into_iter().flatten();
    files
        .filter_map(|file| Some(file.ok()?.metadata().ok()?.len()))
        .sum()
}

fn format_of_manifest(store: &LsmStore) -> u8 {
    fs::read(store.shared.home.path().join("MANIFEST")).unwrap()[4]
}

#[test]
fn the_format_changes_with_the_feature_level_and_both_are_read_together() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    let mut model = Model::new();
    for (n, level, format) in [(1, VALUES_APART - 1, 1), (2, VALUES_APART, 2)] {
        store.allow_level(level);
        let values = [
            (key(n), large(n, 5_000)),
            (key(10 + n), vec![n as u8; 100_000].into()),
        ];
        model.extend(values.clone());
        write(&store, values.map(|(key, value)| (key, Some(value))));
        store.flush().unwrap();
        assert_eq!(
            (format_of_manifest(&store), bytes_on_disk(&store) > 0),
            (format, format == 2)
        );
    }
    assert!(
        (5_000..7_000).contains(&bytes_on_disk(&store)),
        "one value compresses, the other does not"
    );
    drop(store);
    let store = LsmStore::open(dir.path(), small()).unwrap();
    assert_eq!(all(&store).unwrap(), model);
    for item in store.view().lazy_range(Bound::Unbounded, Bound::Unbounded) {
        let (key, value) = item.unwrap();
        assert_eq!(value.head()[..32], model[&key][..32]);
        assert_eq!(value.head().len() + value.unread_bytes(), model[&key].len());
        assert_eq!(value.read().unwrap(), model[&key]);
    }
    let requested: Vec<_> = model
        .keys()
        .map(|key| store.view().request(key).unwrap())
        .collect();
    let read = requested.into_iter().map(|value| value.unwrap().read().unwrap());
    assert!(read.eq(model.into_values()));
    assert!(store.view().request(&key(3)).unwrap().is_none());
}

#[cfg(target_os = "linux")]
#[test]
fn a_range_is_the_same_whatever_the_page_cache_has_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), Options::default()).unwrap();
    store.allow_level(VALUES_APART);
    let mut model: Model = (0..500)
        .map(|n| (key(n), large(n, [9_000, 100, 30_000][n as usize % 3])))
        .collect();
    write(
        &store,
        model.clone().into_iter().map(|(key, value)| (key, Some(value))),
    );
    store.flush().unwrap();
    write(&store, (0..500).step_by(7).map(|n| (key(n), None)));
    (0..500).step_by(7).for_each(|n| drop(model.remove(&key(n))));
    let file = fs::File::open(store.shared.home.values().join("0")).unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random).unwrap();
    for cached_bytes in [0, 4096, 2 << 20] {
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        std::os::unix::fs::FileExt::read_exact_at(&file, &mut vec![0; cached_bytes], 0).unwrap();
        assert!(all(&store).unwrap() == model, "{cached_bytes}");
    }
}

#[test]
fn a_value_that_looks_like_a_pointer_stays_itself() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    let value = Bytes::from([&b"\xff\xffkvorum-value\xff\xff"[..], &[1; 48]].concat());
    assert!(Pointer::decode(&value).is_some());
    write(&store, [(key(1), Some(value.clone()))]);
    for _ in ["in memory", "in a file"] {
        assert_eq!(store.get(&key(1)).unwrap().as_ref(), Some(&value));
        assert_eq!(
            store.view().request(&key(1)).unwrap().unwrap().read().unwrap(),
            value
        );
        assert_eq!(all(&store).unwrap(), Model::from([(key(1), value.clone())]));
        store.flush().unwrap();
    }
}

#[test]
fn deleted_values_leave_the_disk_by_themselves_once_no_view_reads_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = LsmStore::create(dir.path(), Options::default()).unwrap();
    store.allow_level(VALUES_APART);
    for first in (0..200).step_by(50) {
        write(
            &store,
            (first..first + 50).map(|n| (key(n), Some(large(n, 50_000)))),
        );
        store.flush().unwrap();
    }
    let (before, old) = (all(&store).unwrap(), store.view());
    // One file dies whole, and a tenth of each other one stays.
    let stays = |n: &u64| *n >= 50 && n.is_multiple_of(10);
    write(&store, (0..200).filter(|n| !stays(n)).map(|n| (key(n), None)));
    store.reclaim().unwrap();
    wait_until("the store shrinks", || store.disk_bytes() < 1_500_000);
    let read: Result<Model, _> = old.range(Bound::Unbounded, Bound::Unbounded).collect();
    assert!(read.unwrap() == before && bytes_on_disk(&store) > 10_000_000);
    drop(old);
    wait_until("the files are removed", || bytes_on_disk(&store) < 1_500_000);
    let live: Model = (0..200)
        .filter(stays)
        .map(|n| (key(n), large(n, 50_000)))
        .collect();
    drop(store);
    assert!(all(&LsmStore::open(dir.path(), small()).unwrap()).unwrap() == live);
}

#[test]
fn a_rewrite_leaves_no_dead_value() {
    let dir = tempfile::tempdir().unwrap();
    let store = apart(LsmStore::create(dir.path(), small()).unwrap());
    fill(&store, 1..=3_000);
    store.flush().unwrap();
    store.rewrite()().unwrap();
    let mut model = Model::new();
    replay(&mut model, 1..=3_000);
    assert_eq!(all(&store).unwrap(), model);
    let (_, values) = lock(&store.shared.structure).files();
    let stored: u64 = values.files().map(|file| file.listing.values).sum();
    assert_eq!(
        stored as usize,
        model.values().filter(|value| value.len() >= 200).count()
    );
}

#[test]
fn a_value_that_is_read_again_and_again_needs_its_file_no_more() {
    let dir = tempfile::tempdir().unwrap();
    let store = apart(LsmStore::create(dir.path(), Options::default()).unwrap());
    let model = Model::from([(key(1), large(1, 5_000))]);
    write(&store, [(key(1), Some(large(1, 5_000)))]);
    store.flush().unwrap();
    for _ in 0..2 {
        assert_eq!(all(&store).unwrap(), model);
    }
    fs::write(store.shared.home.values().join("0"), b"").unwrap();
    assert_eq!(all(&store).unwrap(), model);
    assert_eq!(store.get(&key(1)).unwrap(), Some(large(1, 5_000)));
}

/// Without the scrub, which would find the damage by the checksum of the whole file.
#[test]
fn no_flipped_bit_in_a_value_file_gives_another_value() {
    let dir = tempfile::tempdir().unwrap();
    let uncached = Options {
        cache_bytes: 0,
        ..small()
    };
    let store = apart(LsmStore::create(dir.path(), uncached).unwrap());
    let model = Model::from([
        (key(1), large(1, 200)),
        (key(2), vec![2; 300].into()),
        (key(3), vec![3; 300].into()),
    ]);
    write(
        &store,
        model.clone().into_iter().map(|(key, value)| (key, Some(value))),
    );
    store.flush().unwrap();
    let (view, path) = (store.view(), store.shared.home.values().join("0"));
    let (intact, (_, values)) = (
        fs::read(&path).unwrap(),
        crate::lsm::lock(&store.shared.structure).files(),
    );
    // No read needs the last entry of the index.
    for bit in 0..(intact.len() - 16) * 8 {
        let mut bytes = intact.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, bytes).unwrap();
        values.files().for_each(|file| file.close());
        let read: Result<Model, _> = view.range(Bound::Unbounded, Bound::Unbounded).collect();
        assert!(matches!(read, Err(StoreError::Corrupt(_))), "bit {bit}");
    }
    assert_eq!(crate::lsm::damaged_files(dir.path()).len(), 1);
    assert!(store.damage().is_some());
}

#[test]
fn the_scrub_replaces_a_file_unless_a_live_value_is_damaged() {
    const RECORD_BYTES: usize = 309;
    let dead_offset_in_index = 3 * RECORD_BYTES + 16 + 8;
    for (at, is_harmless) in [(RECORD_BYTES + 9, true), (dead_offset_in_index, true), (9, false)] {
        let dir = tempfile::tempdir().unwrap();
        let store = apart(LsmStore::create(dir.path(), small()).unwrap());
        write(&store, (1..=3).map(|n| (key(n), Some(large(n, 300)))));
        store.flush().unwrap();
        // This deletion is only in memory.
        write(&store, [(key(2), None)]);
        let live = all(&store).unwrap();
        let path = store.shared.home.values().join("0");
        let mut bytes = fs::read(&path).unwrap();
        bytes[at] ^= 4;
        fs::write(&path, bytes).unwrap();

        assert_eq!(store.scrub(|_| ()).is_ok(), is_harmless, "byte {at}");
        assert_eq!(store.damage().is_none(), is_harmless);
        drop(store);
        assert_eq!(path.exists(), !is_harmless);
        if is_harmless {
            assert_eq!(all(&LsmStore::open(dir.path(), small()).unwrap()).unwrap(), live);
        }
    }
}

#[test]
fn on_a_short_disk_even_a_few_deletions_free_tables_and_value_files() {
    for bytes in [1_000, 3_000] {
        let dir = tempfile::tempdir().unwrap();
        let store = LsmStore::create(dir.path(), Options::default()).unwrap();
        store.allow_level(VALUES_APART);
        write(&store, (0..100).map(|n| (key(n), Some(large(n, bytes)))));
        store.flush().unwrap();
        let before = store.bytes_in_directory();
        store.set_short_of_space(true);
        write(&store, (0..20).map(|n| (key(n), None)));
        let live = all(&store).unwrap();
        store.reclaim().unwrap();
        wait_until("the files shrink", || {
            store.bytes_in_directory() < before * 9 / 10
        });
        assert!(all(&store).unwrap() == live);
    }
}
