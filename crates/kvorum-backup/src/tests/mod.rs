//! The writers of a modelled cluster on a location in memory, with a clock that the tests move.

#![allow(clippy::unwrap_used)]

mod health;
mod objects;
mod succession;
mod writers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_raft::{Entry, EntryKind};

use crate::location::Objects;
use crate::writer::{Bases, Shared, Shipper};
use crate::{
    Archive, Catalog, Error, Frames, Key, Lineage, Location, Mark, Member, Options, Plan, Point, Standing,
};

const BUCKET: &str = "s3://memory";
/// Entries with this word make no revision.
const HEARTBEAT: &str = "heartbeat";

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    is_away: bool,
    is_full: bool,
    /// While listings are late: the objects that they lack.
    unlisted: Option<BTreeSet<String>>,
    /// Objects with this in their name cannot be read.
    archived: Option<&'static str>,
    requests: u64,
    puts: u64,
    /// So many more objects can be deleted; `None` for all.
    deletions_left: Option<usize>,
}

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Bucket>>);

impl Memory {
    fn lock(&self) -> MutexGuard<'_, Bucket> {
        self.0.lock().unwrap()
    }

    fn reach(&self) -> Result<MutexGuard<'_, Bucket>, Error> {
        self.lock().requests += 1;
        Some(self.lock())
            .filter(|bucket| !bucket.is_away)
            .ok_or(Error::Unavailable("away".into()))
    }

    fn location(&self) -> Location {
        Location::of(BUCKET, Arc::new(self.clone()))
    }

    fn objects(&self) -> BTreeMap<String, Bytes> {
        self.lock().objects.clone()
    }

    fn names(&self, part: &str) -> Vec<String> {
        self.lock()
            .objects
            .keys()
            .filter(|name| name.contains(part))
            .cloned()
            .collect()
    }
}

impl Objects for Memory {
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        if self.lock().archived.is_some_and(|part| name.contains(part)) {
            return Err(Error::Unavailable("archived".into()));
        }
        Ok(self.reach()?.objects.get(name).cloned())
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        let mut bucket = Some(self.reach()?)
            .filter(|bucket| !bucket.is_full)
            .ok_or(Error::Unavailable("full".into()))?;
        bucket.puts += 1;
        if let Some(unlisted) = &mut bucket.unlisted {
            unlisted.insert(name.to_owned());
        }
        bucket.objects.insert(name.to_owned(), bytes);
        Ok(())
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<(), Error> {
        self.get(name)?.map_or_else(|| self.put(name, bytes), |_| Ok(()))
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        let below = |(name, bytes): (&String, &Bytes)| {
            Some((
                name.strip_prefix(folder)?.trim_start_matches('/').to_owned(),
                bytes.len() as u64,
            ))
        };
        let bucket = self.reach()?;
        let is_listed = |name: &String| bucket.unlisted.as_ref().is_none_or(|late| !late.contains(name));
        Ok(bucket
            .objects
            .iter()
            .rev()
            .filter(|(name, _)| is_listed(name))
            .filter_map(below)
            .collect())
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let mut bucket = self.reach()?;
        // From the end: no order is promised.
        for name in names.iter().rev() {
            if let Some(left) = &mut bucket.deletions_left {
                *left = left.checked_sub(1).ok_or(Error::Unavailable("killed".into()))?;
            }
            bucket.objects.remove(name);
        }
        Ok(())
    }
}

/// Each entry makes one revision, and a snapshot is the data of all entries.
#[derive(Default)]
struct Cluster {
    uuid: u128,
    predecessors: Vec<u128>,
    log: Vec<(Entry, Point)>,
    leader: u64,
    /// For some members, an entry that is damaged in their log.
    unreadable: BTreeMap<u64, u64>,
    /// The log's limit, in entries.
    entries_max: u64,
    /// Of each member: the last entry that it has purged, and the one above which it keeps them.
    purged: BTreeMap<u64, (u64, u64)>,
    cluster_ms: u64,
    wall_ms: u64,
    is_upgraded: bool,
    /// Without them the members have only the head, as beside version 0.3.0.
    has_bulletins: bool,
    /// No member purges.
    keeps_log: bool,
    is_log_full: bool,
    /// The hash of the first command of each term.
    mark: u64,
    /// The first index of each term but the first.
    elections: Vec<u64>,
    bulletins: BTreeMap<u64, Bytes>,
    remembered: BTreeMap<u64, u128>,
    /// What happens during each of the next waits for a confirmation.
    meanwhile: VecDeque<Box<dyn FnOnce() + Send>>,
}

impl Cluster {
    fn state(&self, index: u64) -> Vec<u8> {
        self.log[..index as usize]
            .iter()
            .flat_map(|(entry, _)| entry.data.clone())
            .collect()
    }

    fn point(&self) -> Point {
        self.log.last().unwrap().1
    }
}

struct Modelled(u64, Arc<Mutex<Cluster>>);

impl Member for Modelled {
    fn standing(&self) -> Option<Standing> {
        let cluster = self.1.lock().unwrap();
        Some(Standing {
            cluster: cluster.uuid,
            id: self.0,
            name: format!("m{}", self.0),
            leader: cluster.leader,
            voters: vec![1, 2, 3],
            first_index: cluster.purged[&self.0].0 + 1,
            cluster_ms: cluster.cluster_ms,
            is_upgraded: cluster.is_upgraded,
        })
    }

    fn confirm(&self) -> Option<Point> {
        let meanwhile = self.1.lock().unwrap().meanwhile.pop_front();
        if let Some(happen) = meanwhile {
            happen();
        }
        let cluster = self.1.lock().unwrap();
        (cluster.leader != 0).then(|| cluster.point())
    }

    fn entries(&self, first: u64, last: u64, bytes_max: usize) -> Result<Vec<Entry>, String> {
        let cluster = self.1.lock().unwrap();
        if cluster
            .unreadable
            .get(&self.0)
            .is_some_and(|index| (first..=last).contains(index))
        {
            return Err("damaged".to_owned());
        }
        let entries = cluster.log[first as usize - 1..last as usize]
            .iter()
            .take(1 + bytes_max / 16);
        let entries = entries.map(|(entry, _)| entry.clone()).collect();
        (first > cluster.purged[&self.0].0)
            .then_some(entries)
            .ok_or_else(|| "purged".to_owned())
    }

    fn snapshot(&self) -> Result<(Point, Frames), String> {
        let cluster = self.1.lock().unwrap();
        let mut rest = Bytes::from(cluster.state(cluster.point().index));
        let next = move || Ok((!rest.is_empty()).then(|| rest.split_to(rest.len().min(100))));
        Ok((cluster.point(), Box::new(next)))
    }

    fn keep_log(&self, index: u64) {
        self.1.lock().unwrap().purged.get_mut(&self.0).unwrap().1 = index;
    }

    fn is_heartbeat(&self, entry: &Entry) -> bool {
        entry.data.starts_with(HEARTBEAT.as_bytes())
    }

    fn is_log_full(&self) -> bool {
        self.1.lock().unwrap().is_log_full
    }

    fn lineage(&self) -> Lineage {
        let cluster = self.1.lock().unwrap();
        let hash = cluster.mark;
        let firsts = std::iter::once(1).chain(cluster.elections.clone());
        Lineage {
            terms: firsts.clone().zip(1u64..).collect(),
            marks: firsts.map(|index| Mark { index, hash }).collect(),
            marks_from: Some(0),
        }
    }

    fn bulletins(&self) -> Vec<Bytes> {
        let mut bulletins = self.1.lock().unwrap().bulletins.clone();
        bulletins.remove(&self.0);
        bulletins.into_values().collect()
    }

    fn predecessors(&self) -> Vec<u128> {
        self.1.lock().unwrap().predecessors.clone()
    }

    fn remember(&self, backup: u128) {
        self.1.lock().unwrap().remembered.insert(self.0, backup);
    }

    fn remembered(&self) -> Option<u128> {
        self.1.lock().unwrap().remembered.get(&self.0).copied()
    }
}

struct World {
    memory: Memory,
    options: Options,
    cluster: Arc<Mutex<Cluster>>,
    running: BTreeMap<u64, (Arc<Shared>, Shipper, Bases)>,
    now: Instant,
    /// Makes the entries of two worlds differ.
    word: &'static str,
}

impl World {
    /// Member 1 leads.
    fn new(memory: &Memory, uuid: u128, key: Option<&str>) -> World {
        let cluster = Cluster {
            uuid,
            leader: 1,
            entries_max: 1000,
            purged: (1..=3).map(|id| (id, (0, 0))).collect(),
            wall_ms: crate::now_ms(),
            ..Cluster::default()
        };
        let mut options = Options::new(memory.location());
        options.key = key.map(|key| Key::of(key.as_bytes()));
        let (cluster, running) = (Arc::new(Mutex::new(cluster)), BTreeMap::new());
        let mut world = World {
            memory: memory.clone(),
            options,
            cluster,
            running,
            now: Instant::now(),
            word: "entry",
        };
        world.write();
        world.start_all();
        world
    }

    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap()
    }

    fn start_all(&mut self) {
        (1..=3).for_each(|id| self.start(id));
    }

    fn start(&mut self, id: u64) {
        let shared = Shared::new(self.options.clone(), Box::new(Modelled(id, self.cluster.clone())));
        self.running.insert(
            id,
            (shared.clone(), Shipper::new(shared.clone()), Bases::new(shared)),
        );
    }

    fn write(&mut self) {
        let mut cluster = self.cluster.lock().unwrap();
        let index = cluster.log.len() as u64 + 1;
        let data = Bytes::from(format!("{} {index};", self.word));
        let point = Point {
            index,
            revision: match self.word {
                HEARTBEAT => cluster.point().revision,
                _ => index as i64,
            },
            cluster_ms: cluster.cluster_ms,
            wall_ms: cluster.wall_ms,
            digest: xxhash_rust::xxh3::xxh3_128(&data),
        };
        let term = 1 + cluster.elections.len() as u64;
        cluster.log.push((
            Entry {
                term,
                index,
                kind: EntryKind::Command,
                data,
            },
            point,
        ));
        if cluster.keeps_log {
            return;
        }
        let beyond_limit = index.saturating_sub(cluster.entries_max);
        for (purged, kept) in cluster.purged.values_mut() {
            *purged = (*purged).max(*kept).max(beyond_limit);
        }
    }

    /// Begins a term with one write.
    fn elect(&mut self) {
        let first = self.cluster().point().index + 1;
        self.cluster().elections.push(first);
        self.write();
    }

    /// Lets seconds pass, each with so many writes.
    fn pass(&mut self, seconds: u64, writes: u64) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let mut cluster = self.cluster();
            (cluster.cluster_ms, cluster.wall_ms) = (cluster.cluster_ms + 1000, cluster.wall_ms + 1000);
            let wall_ms = cluster.wall_ms;
            // Each bulletin is a second old, as it may be between real members.
            let has_bulletins = cluster.has_bulletins;
            let running = self.running.iter().filter(|_| has_bulletins);
            cluster.bulletins = running
                .map(|(id, (shared, ..))| (*id, shared.bulletin()))
                .collect();
            drop(cluster);
            (0..writes).for_each(|_| self.write());
            for (_, shipper, bases) in self.running.values_mut() {
                shipper.poll(self.now, wall_ms);
                bases.poll(self.now);
            }
        }
    }

    fn status(&self, id: u64) -> crate::Status {
        self.running[&id].0.status()
    }

    fn archive(&self) -> Archive {
        Archive::open(self.memory.location(), self.options.key.clone()).unwrap()
    }

    fn catalog(&self) -> Catalog {
        self.archive().catalog().unwrap()
    }

    /// The state at an index, by a plan that leads there.
    fn replay(&self, plan: &Plan, index: u64) -> Result<Vec<u8>, String> {
        let (archive, mut state, mut applied) = (self.archive(), Vec::new(), plan.start().index);
        archive
            .base(plan)
            .read_to_end(&mut state)
            .map_err(|error| error.to_string())?;
        let mut changes = archive.changes(plan);
        while applied < index {
            for entry in changes.next().unwrap().map_err(|error| error.to_string())?.0 {
                if entry.index == applied + 1 && applied < index {
                    state.extend_from_slice(&entry.data);
                    applied += 1;
                }
            }
        }
        Ok(state)
    }

    /// Restores each of these revisions, and compares it with the history.
    fn check(&self, revisions: impl IntoIterator<Item = i64>) {
        let catalog = self.catalog();
        for revision in revisions {
            let restored = self.replay(&catalog.plan_revision(revision).unwrap(), revision as u64);
            assert!(
                restored.unwrap() == self.cluster().state(revision as u64),
                "revision {revision}"
            );
        }
    }

    fn newest(&self) -> i64 {
        self.cluster().point().revision
    }
}
