//! The busiest clients, users, prefixes and keys of the last minute.
//!
//! Time is divided into slots. A table that is full keeps its busiest rows and forgets the others, so a row can be too low,
//! but only by what did not make it one of the busiest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_proto::kvorum::v1 as pb;

use super::durations::Durations;

/// The closed slots that count beside the open one.
const SLOTS: usize = 5;
/// Rows of a table of the open slot, and those that stay by calls and by bytes when it is full or closes.
const ROWS_MAX: usize = 1024;
const ROWS_KEPT: usize = 128;
/// Longer names are cut, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 256;
/// Among many keys that are used once, some are drawn by chance. A row is estimated only if it was drawn this often.
const DRAWS_MIN: u64 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub calls: u64,
    pub writes: u64,
    pub bytes: u64,
}

impl Counts {
    fn add(&mut self, other: Counts) {
        self.calls += other.calls;
        self.writes += other.writes;
        self.bytes += other.bytes;
    }
}

/// What was counted for one name.
#[derive(Clone, Copy, Debug, Default)]
struct Row {
    seen: Counts,
    /// What the requests that were drawn stand for beside themselves, and how many were drawn.
    estimated: Counts,
    draws: u64,
    /// The sum of the members' rates. Their windows differ after a restart.
    calls_per_ms: f64,
}

impl Row {
    /// A request that stands for `weight` of its kind.
    fn of(seen: Counts, weight: u64) -> Row {
        let estimated = Counts {
            calls: seen.calls * (weight - 1),
            writes: seen.writes * (weight - 1),
            bytes: seen.bytes * (weight - 1),
        };
        Row {
            seen,
            estimated,
            draws: u64::from(weight > 1),
            calls_per_ms: 0.0,
        }
    }

    /// What a member has counted in `window_ms`.
    fn reported(load: &pb::Load, window_ms: u64) -> Row {
        let pb::Load {
            calls, writes, bytes, ..
        } = *load;
        Row {
            calls_per_ms: calls as f64 / window_ms.max(1) as f64,
            ..Row::of(Counts { calls, writes, bytes }, 1)
        }
    }

    fn named(&self, name: &[u8]) -> pb::Load {
        let Counts { calls, writes, bytes } = self.counts();
        pb::Load {
            name: Bytes::copy_from_slice(name),
            calls,
            writes,
            bytes,
            window_ms: match self.calls_per_ms > 0.0 {
                true => (calls as f64 / self.calls_per_ms).round() as u64,
                false => 0,
            },
        }
    }

    fn add(&mut self, other: Row) {
        self.seen.add(other.seen);
        self.estimated.add(other.estimated);
        self.draws += other.draws;
        self.calls_per_ms += other.calls_per_ms;
    }

    fn counts(&self) -> Counts {
        let mut counts = self.seen;
        if self.draws >= DRAWS_MIN {
            counts.add(self.estimated);
        }
        counts
    }
}

/// An ordered map, because clients choose the names, and could make hashes collide.
#[derive(Debug, Default)]
struct Table(BTreeMap<Box<[u8]>, Row>);

impl Table {
    fn add(&mut self, name: &[u8], row: Row) {
        match self.0.get_mut(name) {
            Some(known) => known.add(row),
            None => drop(self.0.insert(name.into(), row)),
        }
    }

    /// Keeps so many of the busiest rows by calls, and as many by bytes.
    fn keep(&mut self, rows: usize) {
        if self.0.len() <= rows {
            return;
        }
        let mut all: Vec<_> = std::mem::take(&mut self.0)
            .into_iter()
            .map(|row| (row, false))
            .collect();
        all.select_nth_unstable_by_key(rows, |((_, row), _)| Reverse(row.counts().calls));
        all[..rows].iter_mut().for_each(|(_, is_kept)| *is_kept = true);
        all.select_nth_unstable_by_key(rows, |((_, row), _)| Reverse(row.counts().bytes));
        let kept = all
            .into_iter()
            .enumerate()
            .filter(|(at, (_, is_kept))| *at < rows || *is_kept);
        self.0 = kept.map(|(_, (row, _))| row).collect();
    }

    fn into_loads(mut self, rows: usize) -> Vec<pb::Load> {
        self.keep(rows);
        let mut loads: Vec<_> = self.0.iter().map(|(name, row)| row.named(name)).collect();
        loads.sort_by_key(|load| Reverse((load.calls, load.bytes)));
        loads
    }
}

/// The tables of clients, connections, users, prefixes and keys.
#[derive(Debug, Default)]
struct Tables {
    tables: [Table; 5],
    total: Row,
    /// Whether some requests were left out.
    is_estimated: bool,
}

impl Tables {
    fn into_response(self, rows: usize) -> pb::TopResponse {
        let [clients, connections, users, prefixes, keys] = self.tables.map(|table| table.into_loads(rows));
        pb::TopResponse {
            total: Some(self.total.named(b"")),
            clients,
            connections,
            users,
            prefixes,
            keys,
            is_estimated: self.is_estimated,
            ..pb::TopResponse::default()
        }
    }
}

#[derive(Debug)]
pub(super) struct Top {
    /// Each with its start. The last one is open.
    slots: VecDeque<(Instant, Tables)>,
    /// Of the reads and of the writes in the open slot.
    durations: [Durations; 2],
}

/// Who made a request, and for which key. Empty names are not counted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Names<'a> {
    pub client: &'a str,
    pub connection: &'a str,
    pub user: &'a str,
    pub key: &'a [u8],
}

impl Top {
    pub fn new(now: Instant) -> Top {
        Top {
            slots: [(now, Tables::default())].into(),
            durations: Default::default(),
        }
    }

    /// Counts a request that stands for `weight` of its kind.
    pub fn add(&mut self, names: Names<'_>, counts: Counts, weight: u64) {
        let row = Row::of(counts, weight);
        let (_, open) = self.slots.back_mut().expect("one slot is open");
        open.total.add(row);
        let key = &names.key[..names.key.len().min(NAME_BYTES_MAX)];
        let [client, connection, user] = [names.client, names.connection, names.user].map(str::as_bytes);
        for (table, name) in open
            .tables
            .iter_mut()
            .zip([client, connection, user, prefix_of(key), key])
        {
            if !name.is_empty() {
                table.add(&name[..name.len().min(NAME_BYTES_MAX)], row);
            }
            if table.0.len() > ROWS_MAX {
                table.keep(ROWS_KEPT);
            }
        }
    }

    pub fn add_duration(&mut self, is_write: bool, took: Duration, weight: u64) {
        self.durations[usize::from(is_write)].add(took, weight);
    }

    /// Closes the open slot, and returns the durations of its reads and writes.
    pub fn next_slot(&mut self, now: Instant, is_estimated: bool) -> [Durations; 2] {
        let (_, open) = self.slots.back_mut().expect("one slot is open");
        open.is_estimated = is_estimated;
        open.tables.iter_mut().for_each(|table| table.keep(ROWS_KEPT));
        if self.slots.len() > SLOTS {
            self.slots.pop_front();
        }
        self.slots.push_back((now, Tables::default()));
        std::mem::take(&mut self.durations)
    }

    pub fn report(&self, now: Instant) -> pb::TopResponse {
        let mut sum = Tables::default();
        for (_, slot) in &self.slots {
            sum.total.add(slot.total);
            sum.is_estimated |= slot.is_estimated;
            for (sum, table) in sum.tables.iter_mut().zip(&slot.tables) {
                table.0.iter().for_each(|(name, row)| sum.add(name, *row));
            }
        }
        pb::TopResponse {
            window_ms: (now - self.slots[0].0).as_millis() as u64,
            ..sum.into_response(ROWS_KEPT)
        }
    }
}

/// The first two folders of a key. A slash at its start ends no folder.
fn prefix_of(key: &[u8]) -> &[u8] {
    let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    slashes.take(2).last().map_or(&[], |(at, _)| &key[..=at])
}

/// Adds up the parts of several members. Each table gets `rows` rows by calls, and as many by bytes.
pub fn merge_top(parts: Vec<pb::TopResponse>, rows: usize) -> pb::TopResponse {
    let (mut sum, mut window_ms) = (Tables::default(), 0);
    let (mut slow_watchers, mut slow_requests) = (Vec::new(), Vec::new());
    for part in parts {
        sum.total
            .add(Row::reported(&part.total.unwrap_or_default(), part.window_ms));
        sum.is_estimated |= part.is_estimated;
        let tables = [
            part.clients,
            part.connections,
            part.users,
            part.prefixes,
            part.keys,
        ];
        for (sum, loads) in sum.tables.iter_mut().zip(tables) {
            loads
                .iter()
                .for_each(|load| sum.add(&load.name, Row::reported(load, part.window_ms)));
        }
        window_ms = part.window_ms.max(window_ms);
        slow_watchers.extend(part.slow_watchers);
        slow_requests.extend(part.slow_requests);
    }
    slow_watchers.sort_by_key(|watcher: &pb::SlowWatcher| Reverse(watcher.revisions_behind));
    slow_requests.sort_by_key(|request: &pb::SlowRequest| Reverse(request.time_ms));
    slow_watchers.truncate(rows);
    slow_requests.truncate(rows);
    pb::TopResponse {
        window_ms,
        slow_watchers,
        slow_requests,
        ..sum.into_response(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(top: &mut Top, key: &str, weight: u64, bytes: u64) {
        let (key, writes) = (key.as_bytes(), 0);
        let names = Names {
            key,
            ..Names::default()
        };
        top.add(
            names,
            Counts {
                calls: 1,
                writes,
                bytes,
            },
            weight,
        );
    }

    #[test]
    fn busy_keys_stand_out_among_any_number_of_others_in_bounded_memory() {
        let now = Instant::now();
        let mut top = Top::new(now);
        for number in 0..30_000 {
            add(&mut top, &format!("/cold/{number}/{}", "x".repeat(1000)), 1, 10);
            if number % 100 == 0 {
                add(&mut top, "/app/hot/key", 1, 1);
            }
            if number == 7 {
                add(&mut top, "large", 1, 1 << 20);
            }
            let tables = top.slots.iter().flat_map(|(_, slot)| &slot.tables);
            assert!(tables.map(|table| table.0.len()).all(|rows| rows <= ROWS_MAX));
        }
        let report = merge_top(vec![top.report(now), top.report(now)], 1);
        let rows = |loads: &[pb::Load]| {
            loads
                .iter()
                .map(|load| (load.name.clone(), load.calls))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            rows(&report.keys),
            [("/app/hot/key".into(), 600), ("large".into(), 2)]
        );
        assert_eq!(rows(&report.prefixes)[0], ("/app/hot/".into(), 600));
        assert!(
            top.slots[0].1.tables[4]
                .0
                .keys()
                .all(|key| key.len() <= NAME_BYTES_MAX)
        );
    }

    #[test]
    fn a_request_leaves_the_tables_after_a_minute() {
        let now = Instant::now();
        let mut top = Top::new(now);
        add(&mut top, "key", 1, 1);
        for _ in 0..SLOTS {
            top.next_slot(now, false);
        }
        assert_eq!(top.report(now).keys.len(), 1);
        top.next_slot(now, false);
        assert_eq!(top.report(now).keys, []);
    }

    #[test]
    fn the_rate_of_a_restarted_member_counts_in_full() {
        let start = Instant::now();
        let ten_a_second = |seconds| {
            let mut top = Top::new(start);
            (0..10 * seconds).for_each(|_| add(&mut top, "key", 1, 1));
            top.report(start + Duration::from_secs(seconds))
        };
        let merged = merge_top(vec![ten_a_second(60), ten_a_second(5)], 1);
        let key = &merged.keys[0];
        assert_eq!((key.calls, key.calls * 1000 / key.window_ms), (650, 20));
    }

    #[test]
    fn an_estimate_is_marked_for_as_long_as_it_counts() {
        let now = Instant::now();
        let mut top = Top::new(now);
        top.next_slot(now, true);
        for _ in 0..SLOTS {
            assert!(merge_top(vec![top.report(now), Top::new(now).report(now)], 1).is_estimated);
            top.next_slot(now, false);
        }
        assert!(!top.report(now).is_estimated);
    }

    #[test]
    fn a_key_that_was_drawn_by_chance_gets_no_estimate() {
        let now = Instant::now();
        let mut top = Top::new(now);
        add(&mut top, "once", 128, 1);
        (0..DRAWS_MIN).for_each(|_| add(&mut top, "often", 128, 1));
        let calls: Vec<u64> = top.report(now).keys.iter().map(|load| load.calls).collect();
        assert_eq!(calls, [DRAWS_MIN * 128, 1]);
    }
}
