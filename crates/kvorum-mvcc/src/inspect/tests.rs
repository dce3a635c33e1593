//! Every answer against a plain list of all versions, with tiny bounds so that each call is resumed many times.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use kvorum_model::{Command, DeleteRangeRequest, LogEntry, Origin, PutRequest};
use kvorum_store::MemStore;
use kvorum_testkit::Random;

use super::*;
use crate::machine::{ApplyEntry, Options, Payload, StateMachine};
use crate::read::{EntriesRequest, Entry};

const WALL_MS: u64 = 1_800_000_000_000;

/// A machine, and all changes that it has made: revision, key, and the value unless it was deleted.
struct World {
    machine: StateMachine<MemStore>,
    changes: Vec<(Revision, Bytes, Option<Bytes>)>,
    time_ms: u64,
}

impl World {
    fn new() -> World {
        let mut world = World {
            machine: StateMachine::open(MemStore::lazy(), Options::default()).unwrap(),
            changes: Vec::new(),
            time_ms: 0,
        };
        world.run(Command::ClusterSetting(kvorum_model::Setting::FeatureLevel(
            crate::FEATURE_LEVEL,
        )));
        world
    }

    fn apply(&mut self, entry: Bytes) {
        let mut entry = entry.to_vec();
        LogEntry::stamp(&mut entry, self.time_ms);
        let entry = ApplyEntry {
            index: self.machine.applied().1 + 1,
            term: 1,
            payload: Payload::Command(entry.into()),
        };
        for revision in self.machine.apply(&[entry]).unwrap().events {
            for event in revision.events.iter() {
                let value = (event.kv.version > 0).then(|| event.kv.value.clone());
                self.changes
                    .push((revision.revision, event.kv.key.clone(), value));
            }
        }
    }

    fn run(&mut self, command: Command) {
        let envelope = LogEntry {
            time_ms: 0,
            origin: Origin::default(),
            once: None,
            caller: None,
            command,
        };
        self.apply(envelope.encode());
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.run(Command::Put(PutRequest {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
            ..PutRequest::default()
        }));
    }

    fn set_clock(&mut self, wall_ms: u64) {
        self.apply(LogEntry::new(Origin::default(), Command::WallClock { unix_ms: wall_ms }).encode());
    }

    fn restart(&mut self) {
        self.machine.store().flush().unwrap();
        self.machine = StateMachine::open(self.machine.store().crash(), Options::default()).unwrap();
    }

    fn inspector(&self) -> Inspector {
        Inspector::new(self.machine.reader().view())
    }

    fn state(&self, scope: &Scope, at: Revision) -> BTreeMap<Bytes, Bytes> {
        let mut state = BTreeMap::new();
        for (_, key, value) in self.changes.iter().filter(|change| change.0 <= at) {
            match value {
                Some(value) if is_in(scope, key) => state.insert(key.clone(), value.clone()),
                _ => state.remove(key),
            };
        }
        state
    }

    fn change_at_random(&mut self, rng: &mut Random) {
        match rng.below(40) {
            0 => self.run(Command::Compact(self.machine.revision() - rng.below(30) as i64)),
            1 => self.restart(),
            2..=4 => {
                while self.machine.maintenance(0).unwrap().pending && self.machine.remove_now().is_ok() {}
            }
            5..=9 => self.run(Command::DeleteRange(DeleteRangeRequest {
                range: KeyRange::prefix(&word(rng, 2, 3)),
                prev_kv: false,
            })),
            _ => self.put(&word(rng, 1, 4), &word(rng, 0, 2)),
        }
    }
}

fn word(rng: &mut Random, least: u64, most: u64) -> Bytes {
    let length = least + rng.below(most - least + 1);
    (0..length)
        .map(|_| b"a/A/\0\xff"[rng.below(6) as usize])
        .collect()
}

fn is_in(scope: &Scope, key: &[u8]) -> bool {
    scope.ranges.iter().any(|range| range.contains(key))
}

/// A prefix, for a user who may read all of it or two ranges.
fn scope(rng: &mut Random) -> Scope {
    let scope = Scope::prefix(word(rng, 0, 1));
    let mut bounds: Vec<Bytes> = (0..4).map(|_| word(rng, 1, 3)).collect();
    bounds.sort();
    match rng.below(2) {
        0 => scope,
        _ => scope.within(bounds.chunks(2).map(|pair| (&pair[0], Some(&pair[1])))),
    }
}

/// Collects all parts of an answer.
fn whole<T>(at: Revision, rng: &mut Random, mut ask: impl FnMut(&Part) -> Items<T>) -> Vec<T> {
    let (mut all, mut start) = (Vec::new(), Bytes::new());
    for _ in 0..10_000 {
        let limit = 1 + rng.below(8) as usize;
        let part = ask(&Part::new(at, start, limit).with_values(9));
        assert!(part.items.len() <= limit);
        all.extend(part.items);
        match part.next {
            Some(next) => start = next,
            None => return all,
        }
    }
    panic!("the answer does not end");
}

/// Calls `check` with a scope and a kept revision, many times in the life of several stores.
fn at_random(check: impl Fn(&World, &Scope, Revision, &mut Random)) {
    for seed in 0..kvorum_testkit::scaled(12) {
        let (mut world, mut rng) = (World::new(), Random::new(seed));
        for _ in 0..60 {
            (0..4).for_each(|_| world.change_at_random(&mut rng));
            let (oldest, newest) = (world.inspector().oldest(), world.machine.revision());
            let at = newest - rng.below(2) as i64 * rng.below((newest - oldest + 1) as u64) as i64;
            check(&world, &scope(&mut rng), at, &mut rng);
        }
    }
}

#[test]
fn folders_list_each_child_once_with_its_count() {
    at_random(|world, scope, at, rng| {
        let (state, mut expected) = (world.state(scope, at), BTreeMap::<&[u8], u64>::new());
        for key in state.keys() {
            *expected.entry(scope.child_of(key).0).or_default() += 1;
        }
        let mut is_partial = false;
        let children = whole(at, rng, |part| {
            let folder = world.inspector().list(scope, part).unwrap();
            assert!(folder.is_partial || !part.start.is_empty() || folder.keys == state.len() as u64);
            is_partial |= folder.is_partial;
            folder.children
        });
        assert_eq!(children.len(), expected.len());
        for (child, (path, keys)) in children.iter().zip(expected) {
            assert_eq!(child.path, path);
            assert!(child.keys == keys || is_partial && child.keys < keys);
            let value_bytes = (!child.is_folder).then(|| state[path].len());
            assert_eq!(child.metadata.map(|metadata| metadata.value_bytes), value_bytes);
        }
    });
}

#[test]
fn pages_of_entries_have_each_key_or_its_folder_once() {
    at_random(|world, _, at, rng| {
        let mut request = EntriesRequest {
            prefix: word(rng, 0, 1),
            after: (rng.below(2) == 0).then(|| word(rng, 0, 3)),
            delimiter: (rng.below(4) > 0).then(|| word(rng, 1, 2)),
            keys_only: rng.below(2) == 0,
            revision: at,
            limit: 1 + rng.below(8) as usize,
        };
        // A folder has no value.
        let mut expected = BTreeMap::new();
        for (key, value) in world.state(&Scope::prefix(request.prefix.clone()), at) {
            let folder = request.delimiter.as_ref().and_then(|delimiter| {
                let mut paths =
                    (request.prefix.len() + delimiter.len()..=key.len()).map(|end| key.slice(..end));
                paths.find(|path| path.ends_with(delimiter))
            });
            match folder {
                Some(folder) => expected.insert(folder, None),
                None => expected.insert(key, Some(if request.keys_only { Bytes::new() } else { value })),
            };
        }
        expected.retain(|name, _| Some(name) > request.after.as_ref());

        let (view, mut listed) = (world.machine.reader().view(), Vec::new());
        while listed.len() <= expected.len() {
            let page = view.entries(&request, 1 + rng.below(300) as usize).unwrap();
            assert!(page.entries.len() <= request.limit);
            listed.extend(page.entries.iter().cloned().map(|entry| match entry {
                Entry::Key(kv) => (kv.key, Some(kv.value)),
                Entry::Folder(prefix) => (prefix, None),
            }));
            if !page.has_more {
                break;
            }
            request.after = Some(page.entries.last().unwrap().name().clone());
        }
        assert_eq!(listed, Vec::from_iter(expected), "{request:?}");
    });
}

#[test]
fn a_page_of_entries_does_not_walk_below_its_folders() {
    let mut world = World::new();
    for number in 0..600 {
        world.put(format!("{}/{number}", number % 3).as_bytes(), b"");
    }
    let request = EntriesRequest {
        delimiter: Some("/".into()),
        limit: 10,
        ..EntriesRequest::default()
    };
    // A restart drops the index.
    for _ in 0..2 {
        let view = world.machine.reader().view();
        let page = crate::walk_at_most(10, || view.entries(&request, usize::MAX)).unwrap();
        assert_eq!(
            page.entries,
            ["0/", "1/", "2/"].map(|name| Entry::Folder(name.into()))
        );
        world.restart();
    }
}

#[test]
fn search_finds_each_match_once() {
    at_random(|world, scope, at, rng| {
        let mut query = Query::new(word(rng, 1, 2));
        (query.in_values, query.ignore_case) = (rng.below(2) == 0, rng.below(2) == 0);
        let has = |bytes: &[u8]| {
            let mut windows = bytes.windows(query.text.len());
            windows
                .any(|part| part == query.text || query.ignore_case && part.eq_ignore_ascii_case(&query.text))
        };
        let mut expected = world.state(scope, at);
        expected.retain(|key, value| has(key) || query.in_values && has(value));
        let found = whole(at, rng, |part| {
            world.inspector().search(scope, &query, part).unwrap().0
        });
        assert!(found.iter().map(|found| &found.key).eq(expected.keys()));
    });
}

#[test]
fn differences_name_what_a_span_changed_and_its_conflicts() {
    at_random(|world, scope, at, rng| {
        let oldest = world.inspector().oldest();
        let from = oldest + rng.below((at - oldest + 1) as u64) as i64;
        let until = (rng.below(2) == 0).then(|| from + rng.below((at - from + 1) as u64) as i64);
        let [before, ended, after, newest] =
            [from, until.unwrap_or(at), at, Revision::MAX].map(|at| world.state(scope, at));
        let mut expected: Vec<&Bytes> = before.keys().chain(after.keys()).collect();
        expected.sort();
        expected.dedup();
        expected.retain(|key| before.get(*key) != after.get(*key) && before.get(*key) != ended.get(*key));
        let span = Span::new(from, until);
        let found = whole(at, rng, |part| {
            world.inspector().differences(scope, span, part).unwrap()
        });
        assert!(found.iter().map(|found| &found.key).eq(expected));
        for found in found {
            let changes = |after: Revision, until: Revision| {
                let of_key = world.changes.iter().filter(|change| change.1 == found.key);
                of_key
                    .filter(|change| change.0 > after && change.0 <= until)
                    .count()
            };
            assert_eq!(
                found.before.as_ref().map(|before| &before.value),
                before.get(&found.key)
            );
            assert_eq!(
                found.after.metadata.map(|_| &found.after.value),
                after.get(&found.key)
            );
            let has_others = until.map_or(changes(from, at) > 1, |until| changes(until, at) > 0);
            assert_eq!(found.has_other_changes, has_others);
            assert_eq!(found.is_outdated, changes(at, Revision::MAX) > 0);
            assert_eq!(
                found.is_reverted,
                before.get(&found.key) == newest.get(&found.key)
            );
        }
    });
}

#[test]
fn changes_and_versions_are_those_that_are_kept() {
    at_random(|world, scope, at, rng| {
        let (inspector, compacted) = (world.inspector(), world.machine.compacted());
        let plain = |key: &Bytes, version: &Version| {
            (
                version.revision,
                key.clone(),
                version.metadata.map(|_| version.value.clone()),
            )
        };
        let mut expected = world.changes.clone();
        expected.retain(|change| (compacted..=at).contains(&change.0) && is_in(scope, &change.1));
        let found = whole(at, rng, |part| inspector.changes(scope, 0, part).unwrap());
        assert!(
            found
                .iter()
                .map(|(key, version)| plain(key, version))
                .eq(expected)
        );

        let key = word(rng, 1, 1);
        let mut expected: Vec<_> = world
            .changes
            .iter()
            .filter(|change| change.1 == key)
            .cloned()
            .collect();
        let kept = expected.partition_point(|change| change.0 <= compacted);
        expected.drain(..kept - usize::from(kept > 0 && expected[kept - 1].2.is_some()));
        let (mut found, mut next) = (Vec::new(), Some(0));
        while let Some(revision) = next {
            let part = Part::new(revision, Bytes::new(), 2).with_values(9);
            let versions;
            (versions, next) = inspector.versions(&Scope::key(key.clone()), &part).unwrap();
            found.extend(versions.iter().map(|version| plain(&key, version)));
        }
        assert!(found.into_iter().rev().eq(expected));
    });
}

/// With a step of one byte the sample has every version, so an estimate must be exact, too.
#[test]
fn usage_adds_up_live_keys_and_history_also_after_a_restart() {
    at_random(|world, scope, _, _| {
        let (mut sizes, mut live) = (BTreeMap::<&[u8], (u64, u64)>::new(), BTreeMap::new());
        for (revision, key, value) in world.changes.iter().filter(|change| is_in(scope, &change.1)) {
            let bytes = value.as_ref().map_or(0, |value| (key.len() + value.len()) as u64);
            let (size, old) = (
                sizes.entry(scope.child_of(key).0).or_default(),
                live.insert(key, bytes),
            );
            size.0 = size.0 + bytes - old.unwrap_or(0);
            size.1 += old.filter(|_| *revision > world.machine.compacted()).unwrap_or(0);
        }
        let mut calls = (0..10_000).map(|_| world.inspector().usage(scope, 3).unwrap());
        let usage = calls.find(|usage| !usage.is_history_partial).unwrap();
        assert_eq!(
            usage.total.live_bytes,
            sizes.values().map(|size| size.0).sum::<u64>()
        );
        assert_eq!(
            usage.total.history_bytes,
            sizes.values().map(|size| size.1).sum::<u64>()
        );
        for child in &usage.children {
            assert_eq!((child.live_bytes, child.history_bytes), sizes[&*child.path]);
        }
        let largest = |mut all: Vec<u64>| {
            all.sort_by(|a, b| b.cmp(a));
            all.into_iter().filter(|bytes| *bytes > 0).take(3)
        };
        let children = usage
            .children
            .iter()
            .map(|size| size.live_bytes + size.history_bytes);
        assert!(children.eq(largest(sizes.values().map(|size| size.0 + size.1).collect())));
        assert!(
            usage
                .largest
                .iter()
                .map(|size| size.live_bytes)
                .eq(largest(live.into_values().collect()))
        );
    });
}

#[test]
fn a_full_sample_still_estimates_each_folder() {
    let mut world = World::new();
    for _ in 0..15_000 {
        world.put(b"small/key", &[0; 91]);
        world.put(b"large/key", &[0; 291]);
    }
    let usage = world.inspector().usage(&Scope::prefix(Bytes::new()), 2).unwrap();
    assert!(usage.is_history_estimated);
    for (child, bytes) in usage.children.iter().zip([4_500_000, 1_500_000]) {
        assert!(child.history_bytes.abs_diff(bytes) < bytes / 10, "{child:?}");
    }
}

#[test]
fn times_follow_the_wall_clock_across_a_stop_of_the_cluster() {
    let mut world = World::new();
    world.set_clock(WALL_MS);
    world.time_ms = 100;
    world.put(b"a", b"");
    world.restart();
    world.set_clock(WALL_MS + 3_600_000);
    world.put(b"a", b"");
    let inspector = world.inspector();
    assert_eq!(
        [2, 3].map(|revision| inspector.time_of(revision).unwrap() - WALL_MS),
        [100, 3_600_000]
    );
    let revisions = [99, 100, 3_599_999, 3_600_000].map(|ms| inspector.revision_at(WALL_MS + ms).unwrap());
    assert_eq!(revisions, [1, 2, 2, 3]);
}

#[test]
fn revisions_before_the_first_clock_have_no_time() {
    let mut world = World::new();
    world.put(b"a", b"");
    world.set_clock(WALL_MS);
    world.put(b"a", b"");
    let inspector = world.inspector();
    assert_eq!(
        (inspector.time_of(2), inspector.revision_at(WALL_MS - 1)),
        (None, None)
    );
    assert_eq!(inspector.revision_at(WALL_MS), Some(3));
}

#[test]
fn a_clock_that_was_ahead_leaves_no_times_in_the_future() {
    let mut world = World::new();
    for wall_ms in [
        WALL_MS,
        2 * WALL_MS,
        2 * WALL_MS + 50,
        WALL_MS + 1000,
        WALL_MS + 2000,
    ] {
        world.set_clock(wall_ms);
        world.put(b"a", b"");
    }
    world.restart();
    let times = [2, 3, 4, 5, 6].map(|revision| world.inspector().time_of(revision).unwrap() - WALL_MS);
    assert_eq!(times, [0, 1000, 1000, 1000, 2000]);
}

#[test]
fn old_times_become_coarse_and_a_restart_changes_no_digest() {
    let (mut world, mut restarted) = (World::new(), World::new());
    for world in [&mut world, &mut restarted] {
        world.set_clock(WALL_MS);
    }
    for step in 0..2000 {
        for world in [&mut world, &mut restarted] {
            world.time_ms = step * 100;
            world.put(b"a", b"");
        }
        if step % 97 == 0 {
            restarted.restart();
        }
    }
    assert_eq!(world.machine.digest(), restarted.machine.digest());
    let time_of = |step: i64| world.inspector().time_of(step + 2).unwrap() - WALL_MS;
    assert_eq!([1999, 1955, 700].map(time_of), [199_900, 195_000, 60_000]);
    let marks = crate::records::prefixed(&world.machine.store().view(), b"mr").count();
    assert!(marks <= 64, "{marks}");
}

#[test]
fn census_counts_overhead_and_compression() {
    let mut world = World::new();
    let mut random = Random::new(1);
    for number in 0..5000 {
        world.put(format!("tiny/{number}").as_bytes(), b"");
    }
    for number in 0..40 {
        let noise = Vec::from_iter((0..2500).map(|_| random.next() as u8));
        world.put(format!("noise/{number}").as_bytes(), &noise);
        world.put(format!("zeros/{number}").as_bytes(), &[0; 50_000]);
    }
    let main = |unflushed_bytes| {
        let census = world
            .inspector()
            .census(&Scope::prefix(Bytes::new()), unflushed_bytes);
        Vec::from_iter(
            census
                .unwrap()
                .main_prefixes()
                .into_iter()
                .map(|prefix| prefix.path),
        )
    };
    assert_eq!(main(0), ["tiny/", "noise/"]);
    assert_eq!(main(u64::MAX), ["zeros/", "tiny/"]);
}
