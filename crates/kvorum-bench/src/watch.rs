//! `bench watch`: measures the delivery of events to many watchers, with puts at a fixed rate.
//!
//! This is an open loop: each put has a scheduled time, which does not change if earlier puts are late. The latency of
//! an event is measured from the scheduled time of its put. Each watcher must receive every put of its key exactly
//! once, in the order of revisions, with the written value. If an event is missing at the end, the run fails.

use std::time::{Duration, Instant};

use kvorum_cli::failure::{self, Failure};
use prost::encoding::encode_varint;
use serde_json::json;

use super::errors::Errors;
use super::http2::{Connection, Handler};
use super::load::{CallMetrics, PUT, WATCH};
use super::message::{
    Field, Fields, VALUE_HEAD, header_revision, is_value, push_key, push_put, put_length, varint_field,
};
use super::report::{Measuring, Report};
use super::{Access, BenchArgs, DRAIN_TIMEOUT, POLL_MAX, await_answers};

/// Time limit for the creation of all watchers.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The purpose of a gRPC call.
enum Call {
    /// A connection's watch stream. It carries the watchers with indexes `first`, `first + connections`, and so on.
    Watchers { first: usize },
    /// A put, identified by its index in `Fan::due`.
    Put(usize),
}

#[derive(Default)]
struct Watcher {
    there: bool,
    events: u64,
    last_revision: i64,
}

/// The parameters and state of a watch benchmark.
struct Fan {
    connections: usize,
    watchers: Vec<Watcher>,
    /// True if each watcher has its own key.
    distinct: bool,
    key_size: usize,
    value_size: usize,
    /// The scheduled time of each put.
    due: Vec<Instant>,
    /// For each key, the number of acknowledged puts.
    written: Vec<u64>,
    /// Only puts with an index in `counted_from..counted_end` are measured.
    counted_from: usize,
    counted_end: usize,
    puts_under_way: usize,
    puts: CallMetrics,
    events: CallMetrics,
    now: Instant,
    errors: Errors,
}

impl Fan {
    fn keys(&self) -> usize {
        self.written.len()
    }

    fn is_counted(&self, put: usize) -> bool {
        (self.counted_from..self.counted_end).contains(&put)
    }

    /// Handles a `WatchResponse`. `first` is the index of the stream's first watcher.
    fn on_watch(&mut self, first: usize, message: &[u8]) -> Result<(), String> {
        let id =
            usize::try_from(varint_field(message, 2)?).map_err(|_| "a watcher was refused".to_owned())?;
        if varint_field(message, 4)? != 0 {
            return Err(format!("watcher {id} was cancelled"));
        }
        let number = first + id.saturating_sub(1) * self.connections;
        if id == 0 || number >= self.watchers.len() {
            return Err(format!("a response names watcher {id}, which was never created"));
        }
        if varint_field(message, 3)? != 0 {
            self.watchers[number].there = true;
        }
        for (field_number, field) in Fields(message) {
            if let (11, Field::Bytes(event)) = (field_number, field?) {
                self.on_event(number, event)?;
            }
        }
        Ok(())
    }

    fn on_event(&mut self, number: usize, event: &[u8]) -> Result<(), String> {
        let (mut value, mut revision) = (&[][..], 0);
        for (field_number, field) in Fields(event) {
            let (2, Field::Bytes(record)) = (field_number, field?) else {
                continue;
            };
            for (field_number, field) in Fields(record) {
                match (field_number, field?) {
                    (3, Field::Varint(number)) => revision = number as i64,
                    (5, Field::Bytes(bytes)) => value = bytes,
                    _ => {}
                }
            }
        }
        let key = if self.distinct { number } else { 0 };
        if !is_value(value, key as u64, self.value_size) {
            return Err("an event has a value that was never written to its key".to_owned());
        }
        let put = u64::from_le_bytes(value[8..VALUE_HEAD].try_into().expect("eight bytes")) as usize;
        let Some(due) = self.due.get(put).copied() else {
            return Err(format!("received an event for put {put}, which was never sent"));
        };
        let watcher = &mut self.watchers[number];
        if revision <= watcher.last_revision {
            return Err(format!(
                "an event of revision {revision} arrived after an event of revision {}",
                watcher.last_revision
            ));
        }
        watcher.last_revision = revision;
        watcher.events += 1;
        if self.is_counted(put) {
            self.events.record(self.now.saturating_duration_since(due));
        }
        Ok(())
    }

    /// Adds an error if a watcher did not receive all puts of its key.
    fn check_complete(&mut self) {
        let missed: u64 = (0..self.watchers.len()).map(|number| self.missed(number)).sum();
        if missed > 0 {
            self.errors.note(format!("{missed} events did not arrive"));
        }
    }

    fn missed(&self, number: usize) -> u64 {
        let key = if self.distinct { number } else { 0 };
        self.written[key].saturating_sub(self.watchers[number].events)
    }

    fn is_complete(&self) -> bool {
        self.puts_under_way == 0 && (0..self.watchers.len()).all(|number| self.missed(number) == 0)
    }
}

impl Handler<Call> for Fan {
    fn message(&mut self, call: &mut Call, message: &[u8]) {
        let checked = match *call {
            Call::Watchers { first } => self.on_watch(first, message),
            Call::Put(_) => header_revision(message).map(|_| ()),
        };
        if let Err(text) = checked {
            self.errors.note(text);
        }
    }

    fn end(&mut self, call: Call, outcome: Result<(), String>) {
        match call {
            Call::Watchers { .. } => {
                let why = outcome.err().unwrap_or_else(|| "no reason was given".to_owned());
                self.errors.note(format!("a watch stream ended: {why}"));
            }
            Call::Put(put) => {
                self.puts_under_way -= 1;
                match outcome {
                    Ok(()) => {
                        let key = put % self.keys();
                        self.written[key] += 1;
                        if self.is_counted(put) {
                            let due = self.due[put];
                            self.puts.record(self.now.saturating_duration_since(due));
                        }
                    }
                    Err(text) => self.errors.note(format!("a put failed: {text}")),
                }
            }
        }
    }
}

/// Runs the event loop. In `connections`, the watchers' connections come first. The remaining connections send the
/// puts, one connection per endpoint.
struct Driver {
    connections: Vec<Connection<Call>>,
    fan: Fan,
    in_flight_max: usize,
}

impl Driver {
    /// One round of the event loop: sends requests, waits up to `at_most` for data, and handles responses.
    fn poll_once(&mut self, at_most: Duration) -> Result<(), Failure> {
        let lost = |error: std::io::Error| {
            Failure::error(format!(
                "the run is invalid, because a connection was lost: {}",
                failure::os(&error)
            ))
        };
        for connection in &mut self.connections {
            connection.flush().map_err(lost)?;
        }
        let readable = await_answers(self.connections.iter(), at_most);
        for (connection, readable) in self.connections.iter_mut().zip(readable) {
            if readable {
                self.fan.now = Instant::now();
                connection.receive(&mut self.fan).map_err(lost)?;
            }
        }
        Ok(())
    }

    fn start_watchers(&mut self) -> Result<(), Failure> {
        let (watchers, connections) = (self.fan.watchers.len(), self.fan.connections);
        for first in 0..connections {
            let connection = &mut self.connections[first];
            let stream = connection.open_stream(WATCH, Call::Watchers { first });
            for (id, number) in (first..watchers).step_by(connections).enumerate() {
                let key = if self.fan.distinct { number } else { 0 };
                let request = watch_request(key as u64, 1, self.fan.key_size, id as u64 + 1);
                connection.send(stream, request.len(), |out| out.extend_from_slice(&request));
            }
        }
        let end = Instant::now() + START_TIMEOUT;
        while self.fan.watchers.iter().any(|watcher| !watcher.there) && self.fan.errors.is_empty() {
            if Instant::now() > end {
                return Err(Failure::error("not all watchers were created in time"));
            }
            self.poll_once(POLL_MAX)?;
        }
        Ok(())
    }

    /// Sends puts at their scheduled times until `end`.
    fn run(&mut self, start: Instant, rate: u32, end: Instant) -> Result<(), Failure> {
        loop {
            let now = Instant::now();
            if now >= end {
                return Ok(());
            }
            let next = loop {
                let next = start + Duration::from_secs(1) * self.fan.due.len() as u32 / rate;
                if next > now || self.fan.puts_under_way >= self.in_flight_max {
                    break next;
                }
                self.put(next);
            };
            self.poll_once(next.min(end).saturating_duration_since(now).min(POLL_MAX))?;
        }
    }

    fn put(&mut self, due: Instant) {
        let put = self.fan.due.len();
        let (key, key_size, value_size) = (put % self.fan.keys(), self.fan.key_size, self.fan.value_size);
        self.fan.due.push(due);
        self.fan.puts_under_way += 1;
        let writers = self.connections.len() - self.fan.connections;
        let connection = &mut self.connections[self.fan.connections + put % writers];
        let length = put_length(key_size, value_size);
        connection.call(PUT, Call::Put(put), length, |out| {
            push_put(out, key as u64, put as u64, key_size, value_size);
        });
    }
}

/// Encodes `WatchRequest { create_request }` for `keys` consecutive keys, starting at `key`.
fn watch_request(key: u64, keys: u64, key_size: usize, id: u64) -> Vec<u8> {
    let mut create = Vec::new();
    for (tag, key) in [(0x0a, key), (0x12, key + keys)] {
        create.push(tag);
        encode_varint(key_size as u64, &mut create);
        push_key(&mut create, key, key_size);
    }
    create.push(0x38);
    encode_varint(id, &mut create);
    let mut request = vec![0x0a];
    encode_varint(create.len() as u64, &mut request);
    request.extend_from_slice(&create);
    request
}

/// Runs `bench watch`.
///
/// # Errors
/// A server cannot be reached, a connection is lost, or an event is wrong or missing.
pub fn run(args: &BenchArgs, access: &Access) -> Result<(), Failure> {
    let watchers = args.watchers as usize;
    let connections = usize::from(args.connections).min(watchers);
    let endpoint = |n: usize| args.endpoints[n % args.endpoints.len()].trim();
    let mut stalled = Vec::new();
    for n in 0..usize::from(args.stalled) {
        stalled.push(stalled_watcher(endpoint(n), access, args)?);
    }
    let opened = (0..connections).chain(0..args.endpoints.len());
    let mut driver = Driver {
        connections: opened
            .map(|n| access.open(endpoint(n)))
            .collect::<Result<_, _>>()?,
        in_flight_max: args.in_flight as usize,
        fan: Fan {
            connections,
            watchers: (0..watchers).map(|_| Watcher::default()).collect(),
            distinct: args.distinct,
            key_size: args.key_size.into(),
            value_size: args.value_size,
            due: Vec::new(),
            written: vec![0; if args.distinct { watchers } else { 1 }],
            counted_from: usize::MAX,
            counted_end: usize::MAX,
            puts_under_way: 0,
            puts: CallMetrics::new(),
            events: CallMetrics::new(),
            now: Instant::now(),
            errors: Errors::default(),
        },
    };
    driver.start_watchers()?;
    let start = Instant::now();
    let begin = start + args.warmup;
    driver.run(start, args.rate, begin)?;
    driver.fan.counted_from = driver.fan.due.len();
    let measuring = Measuring::start(&args.pids);
    driver.run(start, args.rate, begin + Duration::from_secs(args.seconds))?;
    driver.fan.counted_end = driver.fan.due.len();
    let measured = measuring.end();
    let end = Instant::now() + DRAIN_TIMEOUT;
    while !driver.fan.is_complete() && Instant::now() < end {
        driver.poll_once(POLL_MAX)?;
    }
    drop(stalled);
    let mut fan = driver.fan;
    fan.check_complete();
    Report {
        setting: json!({
            "mode": "watch",
            "endpoints": args.endpoints,
            "connections": connections,
            "watchers": watchers,
            "rate": args.rate,
            "distinct": args.distinct,
            "stalled": args.stalled,
            "key_size": args.key_size,
            "value_size": args.value_size,
        }),
        kinds: vec![("put", &fan.puts), ("event", &fan.events)],
        in_each: None,
        ops: fan.events.done,
        errors: &fan.errors,
        measured: &measured,
    }
    .print(args.is_json())
}

/// Simulates a stalled client for `--stalled`: watches all keys on a new connection, which the caller must not read.
fn stalled_watcher(endpoint: &str, access: &Access, args: &BenchArgs) -> Result<Connection<Call>, Failure> {
    let mut connection = access.open(endpoint)?;
    let stream = connection.open_stream(WATCH, Call::Watchers { first: 0 });
    let request = watch_request(0, u64::from(args.watchers), args.key_size.into(), 1);
    connection.send(stream, request.len(), |out| out.extend_from_slice(&request));
    connection
        .flush()
        .map_err(|error| Failure::error(format!("cannot send to {endpoint}: {}", failure::os(&error))))?;
    Ok(connection)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::message::{delimited, push_value};
    use super::*;

    fn fan() -> Fan {
        let now = Instant::now();
        Fan {
            connections: 2,
            watchers: (0..3).map(|_| Watcher::default()).collect(),
            distinct: true,
            key_size: 32,
            value_size: 40,
            due: vec![now; 9],
            written: vec![0; 3],
            counted_from: 0,
            counted_end: usize::MAX,
            puts_under_way: 0,
            puts: CallMetrics::new(),
            events: CallMetrics::new(),
            now,
            errors: Errors::default(),
        }
    }

    /// The response to watcher `id` after `put` wrote `key` at `revision`.
    fn event(id: u8, key: u64, put: u64, revision: u8) -> Vec<u8> {
        let mut value = Vec::new();
        push_value(&mut value, key, put, 40);
        let record = [vec![0x18, revision], delimited(5, &value)].concat();
        [vec![0x10, id], delimited(11, &delimited(2, &record))].concat()
    }

    #[test]
    fn events_are_those_that_were_written_and_in_order() {
        let mut fan = fan();
        // Watch ID 2 on the first connection is `watchers[2]`.
        fan.on_watch(0, &[0x10, 2, 0x18, 1]).unwrap();
        assert!(fan.watchers[2].there);
        fan.on_watch(0, &event(2, 2, 5, 7)).unwrap();
        assert_eq!((fan.watchers[2].events, fan.events.done), (1, 1));
        let mut refuse = |message: &[u8], expected: &str| {
            let error = fan.on_watch(0, message).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        refuse(&event(2, 2, 8, 7), "after an event of revision 7");
        refuse(&event(2, 1, 8, 9), "never written");
        refuse(&event(2, 2, 9, 9), "never sent");
        refuse(&event(3, 2, 8, 9), "never created");
        refuse(&[0x10, 2, 0x20, 1], "cancelled");
    }

    #[test]
    fn an_event_that_does_not_arrive_fails_the_run() {
        let mut fan = fan();
        fan.written = vec![0, 0, 2];
        fan.on_watch(0, &event(2, 2, 5, 7)).unwrap();
        assert!(!fan.is_complete());
        fan.check_complete();
        assert_eq!(
            fan.errors.texts().collect::<Vec<_>>(),
            ["1 events did not arrive"]
        );
    }

    #[test]
    fn a_watch_request_names_its_keys_and_its_id() {
        let request = watch_request(5, 1, 20, 3);
        let mut expected = vec![0x0a, 46, 0x0a, 20];
        push_key(&mut expected, 5, 20);
        expected.extend_from_slice(&[0x12, 20]);
        push_key(&mut expected, 6, 20);
        expected.extend_from_slice(&[0x38, 3]);
        assert_eq!(request, expected);
    }
}
