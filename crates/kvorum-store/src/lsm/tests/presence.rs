//! Files that another program deletes or replaces while the store runs.

use std::fs;

use super::*;
use crate::lsm::{InstallRecord, LostFile, Presence};

fn fill(store: &LsmStore, marks: std::ops::Range<u64>) {
    for mark in marks {
        store.write(batch(mark)).unwrap();
    }
    store.flush().unwrap();
}

#[test]
fn each_needed_file_is_missed() {
    let dir = TempDir::new().unwrap();
    fill(&apart(LsmStore::create(dir.path(), small()).unwrap()), 1..20);
    let mut presence = Presence::new(dir.path().to_owned());
    let files: Vec<_> = ["", "g-1", "g-1/tree", "g-1/tree/tables", "g-1/values"]
        .iter()
        .flat_map(|part| fs::read_dir(dir.path().join(part)).unwrap())
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file())
        .collect();
    assert!(files.len() >= 6, "{files:?}");
    for file in files {
        let bytes = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(presence.check(), Err(LostFile::Missing(file.clone())));
        assert_eq!(
            Presence::new(dir.path().to_owned()).check(),
            Ok(()),
            "at a start, it is damage"
        );
        fs::write(&file, bytes).unwrap();
        assert_eq!(presence.check(), Ok(()));
    }
}

#[test]
fn an_older_manifest_is_noticed() {
    let dir = TempDir::new().unwrap();
    let store = LsmStore::create(dir.path(), small()).unwrap();
    let manifest = dir.path().join("g-1/MANIFEST");
    let older = fs::read(&manifest).unwrap();
    fill(&store, 1..20);
    drop(store);
    let mut presence = Presence::new(dir.path().to_owned());
    fs::write(&manifest, older).unwrap();
    assert_eq!(presence.check(), Err(LostFile::Replaced(manifest)));
}

#[test]
fn flushes_merges_and_installs_are_no_loss() {
    let dir = TempDir::new().unwrap();
    let mut store = apart(LsmStore::create(dir.path(), small()).unwrap());
    let mut presence = Presence::new(dir.path().to_owned());
    let work = std::thread::spawn(move || {
        for index in 1..=kvorum_testkit::scaled(8) {
            for first in [1, 20, 40] {
                fill(&store, first..first + 19);
                store.rewrite()().unwrap();
            }
            let next = apart(store.successor().unwrap());
            next.succeed(InstallRecord { index, term: 1 }).unwrap();
            store = next;
        }
    });
    while !work.is_finished() {
        assert_eq!(presence.check(), Ok(()));
        std::thread::sleep(Duration::from_micros(200));
    }
    work.join().unwrap();
}
