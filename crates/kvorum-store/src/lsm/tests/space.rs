//! A full disk is reported, waited for, and loses nothing.

use std::fs;
use std::process::Command;
use std::time::Instant;

use super::*;

const DIR: &str = "KVORUM_LSM_TEST_SMALL_DISK";
const DISK_BYTES: u64 = 2 << 20;

#[test]
fn a_full_disk_is_waited_for_and_loses_nothing() {
    run_on_own_disk("on_a_small_disk", DISK_BYTES);
}

#[test]
fn a_full_disk_recovers_without_room_for_a_copy_of_the_live_data() {
    run_on_own_disk("deleting_half", 8 * DISK_BYTES);
}

/// Runs a test with a file system of its own, in a mount namespace that ends with it.
fn run_on_own_disk(test: &str, bytes: u64) {
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "mount -t tmpfs -o size={bytes} tmpfs \"${DIR}\" || exit 77
         exec \"$0\" --exact lsm::tests::space::{test} --ignored --nocapture"
    );
    let output = Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-c", &script])
        .arg(std::env::current_exe().unwrap())
        .env(DIR, dir.path())
        .output();
    match output {
        Ok(output) if output.status.success() => assert_ran(&output),
        Ok(output) if output.status.code() == Some(77) || output.stdout.is_empty() => {
            kvorum_testkit::skip(&format!("this machine allows no mount namespace: {output:?}"));
        }
        other => panic!("{other:?}"),
    }
}

/// The child also succeeds if no test has the given name.
fn assert_ran(child: &std::process::Output) {
    assert!(
        String::from_utf8_lossy(&child.stdout).contains(" 1 passed"),
        "{child:?}"
    );
}

#[test]
#[ignore = "runs only as the child of the test above"]
fn on_a_small_disk() {
    let Some(dir) = std::env::var_os(DIR) else {
        return kvorum_testkit::skip("only its parent starts it");
    };
    let dir = Path::new(&dir);
    let store = apart(LsmStore::create(&dir.join("store"), small()).unwrap());
    let ballast = dir.join("ballast");
    fill(&store, 1..=100);
    store.flush().unwrap();

    // All but a little is taken: flushes fail in the middle of a table.
    fs::write(&ballast, vec![1; DISK_BYTES as usize]).unwrap_err();
    fs::File::options()
        .write(true)
        .open(&ballast)
        .unwrap()
        .set_len(fs::metadata(&ballast).unwrap().len() - 8192)
        .unwrap();
    let mut mark = 100;
    let flushed = loop {
        let mut refused = 0;
        while refused < 3 {
            match store.write(batch(mark + 1)) {
                Ok(()) => mark += 1,
                Err(error) => {
                    assert_eq!(error, StoreError::NoSpace);
                    refused += 1;
                }
            }
            match store.maintain() {
                Ok(()) => {}
                Err(error) => assert_eq!(error, StoreError::NoSpace),
            }
        }
        let writer = super::super::lock(&store.shared.writer);
        assert!(store.shared.unflushed_bytes(&writer) <= small().unflushed_bytes_max() + (8 << 10));
        drop(writer);
        let flushed = match store.flush() {
            Ok(()) => mark,
            Err(error) => {
                assert_eq!(error, StoreError::NoSpace);
                store.flushed_mark()
            }
        };
        if flushed < mark {
            break flushed;
        }
        // A compaction has made room: that is taken as well.
        let mut ballast = fs::File::options().append(true).open(&ballast).unwrap();
        std::io::copy(&mut std::io::repeat(1), &mut ballast).unwrap_err();
    };
    let mut model = Model::new();
    replay(&mut model, 1..=mark);
    assert_eq!(all(&store).unwrap(), model, "reads go on");
    let deadline = Instant::now() + Duration::from_secs(20);
    while fs::read_dir(store.shared.home.tables()).unwrap().count() > 1 + store.shared.tables().all().len() {
        assert!(Instant::now() < deadline, "failed attempts leave files");
        std::thread::sleep(Duration::from_millis(10));
    }

    fs::remove_file(&ballast).unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    // The flush begins again by itself.
    while store.flushed_mark() == flushed {
        assert!(Instant::now() < deadline, "the flush did not begin again");
        std::thread::sleep(Duration::from_millis(10));
    }
    store.flush().unwrap();
    fill(&store, mark + 1..=mark + 50);
    store.flush().unwrap();
    replay(&mut model, mark + 1..=mark + 50);
    drop(store);
    let store = LsmStore::open(&dir.join("store"), small()).unwrap();
    assert_eq!(all(&store).unwrap(), model);
    assert_eq!(super::mark(&store), mark + 50);
    // A full disk is no reason not to start.
    drop(store);
    fs::write(&ballast, vec![1; DISK_BYTES as usize]).unwrap_err();
    let store = LsmStore::open(&dir.join("store"), small()).unwrap();
    assert_eq!(all(&store).unwrap(), model);
}

#[test]
#[ignore = "runs only as the child of a test above"]
fn deleting_half() {
    let Some(dir) = std::env::var_os(DIR) else {
        return kvorum_testkit::skip("only its parent starts it");
    };
    let dir = Path::new(&dir);
    let options = Options {
        memtable_bytes: 256 << 10,
        ..small()
    };
    let mut keys = history::Keyspace::new(LsmStore::create(&dir.join("store"), options).unwrap(), 1);
    (0..6000).for_each(|n| keys.put(n * 7919 % 6000, 1800));
    (0..6000).step_by(2).for_each(|name| keys.put(name, 0));
    keys.survey();
    let before = keys.store.disk_bytes();
    wait_until("replaced files are freed", || {
        keys.store.bytes_in_directory() == before
    });
    let shared = keys.store.shared.clone();
    let other_merge = shared.reserve(DISK_BYTES, &[]).unwrap();
    let ballast = dir.join("ballast");
    fs::write(&ballast, vec![1; 8 * DISK_BYTES as usize]).unwrap_err();
    let ballast = fs::File::options().write(true).open(ballast).unwrap();
    let free = |bytes| {
        ballast
            .set_len(ballast.metadata().unwrap().len() - bytes)
            .unwrap()
    };

    // A merge that does not fit is refused before it writes, and is tried again.
    free(before / 20);
    keys.store.set_short_of_space(true);
    keys.compact(keys.horizon.revision);
    keys.store.request_survey();
    wait_until("a merge has failed twice", || {
        keys.store.upkeep().failed_merges >= 2
    });
    assert!(keys.store.bytes_in_directory() > before * 90 / 100);

    drop(other_merge);
    wait_until("half of the space is free", || {
        keys.store.bytes_in_directory() < before * 55 / 100
    });
    keys.check();
}
