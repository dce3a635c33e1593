//! The event loop of the unary modes: it keeps the connections busy with the calls of a [`Load`].

use std::io;
use std::time::{Duration, Instant};

use kvorum_cli::failure::{self, Failure};

use super::http2::Connection;
use super::load::{Call, Load};
use super::report::{Measured, Measuring};
use super::{Access, BenchArgs, DRAIN_TIMEOUT, POLL_MAX, await_answers};

/// Pause before a lost connection is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// At a fixed rate, calls that become due within this time are sent together.
const PACE_STEP: Duration = Duration::from_micros(250);

/// A connection, and the parameters for opening it again.
struct Slot {
    endpoint: String,
    access: Access,
    in_flight_max: usize,
    connection: Option<Connection<Call>>,
    /// When to open a lost connection again.
    retry_at: Option<Instant>,
}

/// When calls may start.
struct Pace {
    began: Instant,
    /// Calls per second; `None` for as many as the connections take.
    rate: Option<u32>,
    calls: u64,
    calls_max: u64,
}

impl Pace {
    /// The time from which the next call's latency counts; `None` if it must not start yet.
    fn take(&mut self, now: Instant) -> Option<Instant> {
        let due = self
            .rate
            .map_or(now, |rate| self.began + Duration::from_secs(self.calls) / rate);
        let may_start = due <= now && self.calls < self.calls_max;
        self.calls += u64::from(may_start);
        may_start.then_some(due)
    }
}

pub struct Driver {
    slots: Vec<Slot>,
    pub load: Load,
}

impl Driver {
    /// Opens the connections, and divides the calls in flight among them.
    pub fn connect(args: &BenchArgs, access: &Access, load: Load) -> Result<Driver, Failure> {
        let mut slots = Vec::new();
        let per_slot = args.in_flight.div_ceil(args.connections.into()) as usize;
        let mut left = args.in_flight as usize;
        for n in 0..usize::from(args.connections) {
            let in_flight_max = per_slot.min(left);
            left -= in_flight_max;
            if in_flight_max > 0 {
                let endpoint = args.endpoints[n % args.endpoints.len()].trim().to_owned();
                slots.push(Slot {
                    connection: Some(access.open(&endpoint)?),
                    endpoint,
                    access: access.clone(),
                    in_flight_max,
                    retry_at: None,
                });
            }
        }
        Ok(Driver { slots, load })
    }

    /// Writes every key `versions` times, with `puts` keys per call.
    pub fn fill(&mut self, puts: u64, versions: u64) -> Result<(), Failure> {
        let mut more = true;
        while more || self.load.in_flight > 0 {
            self.poll_once(POLL_MAX, |load, connection| {
                more = load.issue_fill(connection, puts, versions);
                more
            });
            if let Some(text) = self.load.errors.texts().next() {
                return Err(Failure::error(format!(
                    "cannot write the keys before the measurement: {text}"
                )));
            }
        }
        Ok(())
    }

    pub fn measure(&mut self, args: &BenchArgs) -> Measured {
        let mut pace = Pace {
            began: Instant::now(),
            rate: args.rate_max,
            calls: 0,
            calls_max: u64::MAX,
        };
        self.run_until(Instant::now() + args.warmup, &mut pace);
        pace.calls_max = pace.calls.saturating_add(args.calls_max.unwrap_or(u64::MAX));
        let measuring = Measuring::start(&args.pids);
        let start = Instant::now();
        self.load.counting = true;
        for second in 1..=args.seconds {
            if !self.run_until(start + Duration::from_secs(second), &mut pace) {
                break;
            }
            self.load.writes.end_second();
            self.load.reads.end_second();
        }
        self.load.counting = false;
        let measured = measuring.end();
        self.drain();
        measured
    }

    /// Returns false if all calls are answered before `end`.
    fn run_until(&mut self, end: Instant, pace: &mut Pace) -> bool {
        let wait_max = if pace.rate.is_some() { PACE_STEP } else { POLL_MAX };
        while pace.calls < pace.calls_max || self.load.in_flight > 0 {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            // At a fixed rate, the first connection takes all calls that are due.
            self.slots.rotate_left(usize::from(pace.rate.is_some()));
            self.poll_once(left.min(wait_max), |load, connection| {
                let due = pace.take(load.now);
                due.map(|due| load.issue(connection, due)).is_some()
            });
        }
        false
    }

    /// Waits for the calls in flight. Calls without a response after [`DRAIN_TIMEOUT`] count as errors.
    fn drain(&mut self) {
        let end = Instant::now() + DRAIN_TIMEOUT;
        while self.load.in_flight > 0 && Instant::now() < end {
            self.poll_once(POLL_MAX, |_, _| false);
        }
        for slot in &mut self.slots {
            if let Some(connection) = slot.connection.take() {
                connection.abandon("no answer", &mut self.load);
            }
        }
    }

    /// One round of the event loop: starts calls up to the limit of each connection, sends them, waits, and handles
    /// responses. `issue` starts a call, or returns false if there is none to start.
    fn poll_once(
        &mut self,
        at_most: Duration,
        mut issue: impl FnMut(&mut Load, &mut Connection<Call>) -> bool,
    ) {
        let load = &mut self.load;
        load.now = Instant::now();
        let mut issuing = true;
        for slot in &mut self.slots {
            slot.reconnect(load);
            let Some(connection) = &mut slot.connection else {
                continue;
            };
            while issuing && connection.in_flight() < slot.in_flight_max && !connection.is_going_away() {
                issuing = issue(load, connection);
            }
            slot.step(load, Connection::flush);
        }
        let connections = self.slots.iter().filter_map(|slot| slot.connection.as_ref());
        let readable = await_answers(connections, at_most);
        let mut readable = readable.into_iter();
        for slot in &mut self.slots {
            if slot.connection.is_some() && readable.next().expect("one for each connection") {
                slot.receive(load);
            }
        }
    }
}

impl Slot {
    /// Runs `act` on the connection. If `act` fails, closes the connection and counts its calls in flight as errors.
    fn step(&mut self, load: &mut Load, act: impl FnOnce(&mut Connection<Call>) -> io::Result<()>) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        if let Err(error) = act(connection) {
            self.lose(load, &failure::os(&error));
        }
    }

    fn receive(&mut self, load: &mut Load) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        load.now = Instant::now();
        if let Err(error) = connection.receive(load) {
            self.lose(load, &failure::os(&error));
        }
    }

    fn lose(&mut self, load: &mut Load, reason: &str) {
        let Some(connection) = self.connection.take() else {
            return;
        };
        let reason = format!("{}: {reason}", self.endpoint);
        if connection.in_flight() == 0 {
            load.errors.note(reason.clone());
        }
        connection.abandon(&reason, load);
        self.retry_at = Some(load.now + RECONNECT_PAUSE);
    }

    fn reconnect(&mut self, load: &mut Load) {
        if self
            .connection
            .as_ref()
            .is_some_and(|c| c.is_going_away() && c.in_flight() == 0)
        {
            self.connection = None;
        }
        if self.connection.is_some() || self.retry_at.is_some_and(|at| load.now < at) {
            return;
        }
        match self.access.open(&self.endpoint) {
            Ok(connection) => {
                self.connection = Some(connection);
                self.retry_at = None;
            }
            Err(failure) => {
                load.errors.note(failure.to_string());
                self.retry_at = Some(Instant::now() + RECONNECT_PAUSE);
            }
        }
    }
}
