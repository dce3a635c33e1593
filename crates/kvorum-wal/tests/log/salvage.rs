//! A damaged log is replaced by its intact end, or is left as it is.

use std::path::PathBuf;

use kvorum_wal::disk::Fault;
use kvorum_wal::{Base, Disk, Options, SalvageError, SimDisk, Write, salvage};

use crate::common::{IDENTITY, Model, Random, as_model, create, dir, entries, open, run, trace, vote};

const PAGE: u64 = 4096;

fn segment(number: u64) -> PathBuf {
    dir().join(format!("{number:016x}.log"))
}

fn base(index: u64, term: u64) -> Base {
    Base {
        index,
        term,
        ..Base::default()
    }
}

fn committed(index: u64, term: u64) -> Write {
    Write {
        commit_mark: index,
        ..entries(index, index, term, 3000)
    }
}

/// The log of a killed member, with one frame for each write.
fn log_of(writes: impl IntoIterator<Item = Write>) -> SimDisk {
    let disk = SimDisk::new(1);
    let mut wal = create(&disk);
    for write in writes {
        wal.append(&[write]).unwrap();
    }
    drop(wal);
    disk
}

/// A log with a vote in term 1, and these many entries.
fn plain_log(last: u64) -> SimDisk {
    log_of(
        [vote(1, 7)]
            .into_iter()
            .chain((1..=last).map(|index| committed(index, 1))),
    )
}

/// A copy in which the frame of one of the first six writes is damaged.
fn with_lost_write(disk: &SimDisk, position: u64) -> SimDisk {
    let disk = disk.fork();
    assert!(disk.rot(&segment(1), (position + 2) * PAGE + 66, 1));
    assert!(open(&disk).unwrap_err().is_damage());
    disk
}

fn content(disk: &SimDisk) -> Model {
    let (wal, recovered) = open(&disk.fork()).unwrap();
    as_model(&wal, &recovered)
}

fn content_after(intact: &SimDisk, stored: &Base) -> Model {
    let mut model = content(intact);
    model.purge(stored);
    model
}

fn try_salvage(disk: &SimDisk, stored: &Base) -> Result<(), SalvageError> {
    salvage(disk, dir(), &Options::small(), IDENTITY, stored)
}

/// Returns the content of the new log, or the refusal, which must have changed nothing.
fn salvaged(disk: &SimDisk, stored: &Base) -> Result<Model, String> {
    let files = || -> Vec<_> {
        let names = disk.list(dir()).unwrap().into_iter().map(|file| file.name);
        names
            .map(|name| (disk.content(&dir().join(&name)), name))
            .collect()
    };
    let before = files();
    if let Err(error) = try_salvage(disk, stored) {
        assert!(files() == before, "{error}");
        return Err(error.to_string());
    }
    Ok(content(disk))
}

#[test]
fn damage_is_dropped_only_if_the_store_has_its_entries() {
    let intact = plain_log(30);
    let disk = with_lost_write(&intact, 3);
    assert_eq!(
        salvaged(&disk, &base(2, 1)).unwrap_err(),
        "the store ends at entry 2, and the log is intact only from entry 4 on"
    );
    for stored in [base(3, 1), base(4, 1), base(30, 1)] {
        assert_eq!(
            salvaged(&disk.fork(), &stored),
            Ok(content_after(&intact, &stored))
        );
    }
}

#[test]
fn a_store_that_the_log_does_not_continue_is_refused() {
    let disk = with_lost_write(&plain_log(10), 1);
    assert!(
        salvaged(&disk, &base(5, 2))
            .unwrap_err()
            .contains("does not confirm")
    );
    assert!(salvaged(&disk, &base(11, 1)).unwrap_err().contains("ends before"));

    let uncommitted = log_of([vote(2, 7), entries(1, 1, 1, 9), entries(2, 2, 1, 9)]);
    let refusal = salvaged(&with_lost_write(&uncommitted, 1), &base(1, 2));
    assert!(refusal.unwrap_err().contains("does not confirm"));
}

#[test]
fn the_newest_entries_may_be_damaged_only_after_a_clean_stop() {
    let disk = SimDisk::new(1);
    let mut wal = create(&disk);
    for write in [vote(1, 7), committed(1, 1), Write::default()] {
        wal.append(&[write]).unwrap();
    }
    let killed = disk.fork().restart();
    wal.close().unwrap();

    let stored = base(1, 1);
    assert!(
        salvaged(&with_lost_write(&killed, 1), &stored)
            .unwrap_err()
            .contains("newest entries")
    );
    assert_eq!(
        salvaged(&with_lost_write(&disk, 1), &stored),
        Ok(content_after(&disk, &stored))
    );
}

#[test]
fn a_lost_vote_is_taken_from_the_vote_file_and_never_guessed() {
    let intact = log_of([vote(1, 7), committed(1, 1), vote(2, 8), committed(2, 2)]);
    let disk = with_lost_write(&intact, 2);
    let stored = base(1, 1);
    assert_eq!(
        salvaged(&disk.fork(), &stored),
        Ok(content_after(&intact, &stored))
    );

    let path = dir().join("vote");
    let file_with = |write| log_of([write]).content(&path).unwrap();
    for file in [b"damaged".to_vec(), file_with(vote(1, 7)), file_with(vote(3, 7))] {
        kvorum_wal::replace_file_durably(&disk, &path, &file).unwrap();
        assert!(salvaged(&disk, &stored).unwrap_err().contains("may hide a vote"));
    }
}

#[test]
fn damaged_headers_first_frames_and_missing_segments_are_dropped() {
    let intact = plain_log(17);
    let stored = base(15, 1);
    let expected = Ok(content_after(&intact, &stored));
    for number in 1..=3 {
        for offset in [25, PAGE + 9, PAGE + 70] {
            let disk = intact.fork();
            disk.rot(&segment(number), offset, 1);
            assert!(open(&disk).unwrap_err().is_damage());
            assert_eq!(salvaged(&disk, &stored), expected, "segment {number} at {offset}");
        }
    }
    let disk = intact.fork();
    disk.remove(&segment(2)).unwrap();
    assert_eq!(salvaged(&disk, &stored), expected);

    // The segments before an unreadable one look like a whole log.
    intact.rot(&segment(3), 25, 1);
    intact.rot(&segment(3), PAGE + 9, 1);
    assert!(
        salvaged(&intact, &base(3, 1))
            .unwrap_err()
            .contains("newest entries")
    );
}

#[test]
fn a_damaged_last_frame_that_released_segments_is_no_torn_tail() {
    let stored = base(9, 1);
    let log_with = |later: Option<Write>| {
        let reset = Write {
            reset: Some(stored.clone()),
            ..committed(10, 1)
        };
        let earlier = [vote(1, 7)]
            .into_iter()
            .chain((1..=9).map(|index| committed(index, 1)));
        log_of(earlier.chain([reset]).chain(later))
    };
    let reset_at = 5 * PAGE;
    for offset in [reset_at + 26, reset_at + 70] {
        let disk = log_with(None);
        assert!(disk.rot(&segment(2), offset, 1));
        assert!(open(&disk).unwrap_err().to_string().contains("it is missing"));
        assert!(salvaged(&disk, &stored).unwrap_err().contains("newest entries"));

        // A later frame shows where the log ends.
        let disk = log_with(Some(committed(11, 1)));
        let expected = content_after(&disk, &base(10, 1));
        assert!(disk.rot(&segment(2), offset, 1));
        assert_eq!(salvaged(&disk, &base(10, 1)), Ok(expected));
    }
}

#[test]
fn a_crash_or_read_error_at_any_point_loses_nothing() {
    let intact = plain_log(20);
    let damaged = with_lost_write(&intact, 1);
    damaged.rot(&segment(1), 25, 1);
    // The first store lacks more than a segment holds.
    for stored in [base(2, 1), base(18, 1)] {
        let expected = content_after(&intact, &stored);
        let check = |disk: SimDisk| {
            if open(&disk.fork()).is_err() {
                try_salvage(&disk, &stored).unwrap();
            }
            assert_eq!(content(&disk), expected);
        };
        let whole = damaged.fork();
        try_salvage(&whole, &stored).unwrap();
        for io in damaged.ios() + 1..=whole.ios() {
            for seed in 0..4 {
                let disk = damaged.fork();
                disk.fail_at(io, Fault::Crash);
                try_salvage(&disk, &stored).unwrap_err();
                check(disk.crash(seed));
            }
        }
        for read in damaged.reads() + 1..=whole.reads() {
            let disk = damaged.fork();
            disk.fail_read_at(read);
            // The error may be in a part that is not needed.
            let _ = try_salvage(&disk, &stored);
            check(disk.restart());
        }
    }
}

#[test]
fn a_full_disk_is_no_obstacle_if_the_entries_fit_into_a_spare() {
    let intact = plain_log(30);
    let disk = with_lost_write(&intact, 1);
    let used = disk.used();
    disk.set_capacity(Some(used));
    assert!(
        try_salvage(&disk, &base(2, 1))
            .unwrap_err()
            .to_string()
            .contains("no space")
    );
    assert_eq!(
        salvaged(&disk, &base(28, 1)),
        Ok(content_after(&intact, &base(28, 1)))
    );
}

#[test]
fn random_damage_never_changes_a_vote_or_an_entry() {
    let mut repairs = 0;
    let mut refusals = 0;
    for seed in 0..kvorum_testkit::scaled(80) {
        let intact = SimDisk::new(seed);
        drop(run(&intact, &trace(seed, 30)));
        let model = content(&intact);
        let mut bases = vec![model.base.clone()];
        bases.extend(model.entries.iter().map(|entry| base(entry.index, entry.term)));
        let files = intact.list(dir()).unwrap();
        let mut random = Random::new(seed);
        for _ in 0..20 {
            let mut disk = intact.fork();
            for _ in 0..random.between(1, 3) {
                let path = dir().join(&random.pick(&files).name);
                let offset = random.below(8) * PAGE + random.below(100);
                // Damage to the last frame looks like a torn tail, with or without other damage.
                let alone = intact.fork();
                alone.rot(&path, offset, 4);
                let error = open(&alone).err().map(|error| error.to_string());
                // A released or shortened segment, or the vote file, may still reveal it. Further damage could destroy that evidence.
                let signs = ["it is missing", "has only", "newest batches are lost"];
                let is_indirect = |error: &String| signs.iter().any(|sign| error.contains(sign));
                if error.as_ref().is_some_and(is_indirect) {
                    disk = alone;
                    break;
                }
                if error.is_some() || path.ends_with("vote") {
                    disk.rot(&path, offset, 4);
                }
            }
            if open(&disk.fork()).is_ok() {
                continue;
            }
            let stored = random.pick(&bases);
            if let Ok(found) = salvaged(&disk, stored) {
                assert_eq!(found, content_after(&intact, stored), "seed {seed}");
                repairs += 1;
            } else {
                refusals += 1;
            }
        }
    }
    assert!(
        repairs > 100 && refusals > 100,
        "{repairs} repairs, {refusals} refusals"
    );
}
