//! The load of a Kubernetes cluster: objects are written by compare-and-swap, watched with `prev_kv` on every member, and compacted
//! all the time. The values are large, so an ordinary client is lean enough.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use kvorum_cli::failure::Failure;
use kvorum_client::proto::etcd::compare::{CompareTarget, TargetUnion};
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use kvorum_client::proto::mvcc::Event;
use kvorum_client::{Client, ErrorKind, Options, TlsOptions, WatchItem, WatchOptions, prefix_range};
use serde_json::json;

use super::errors::Errors;
use super::load::CallMetrics;
use super::message::{KEY_PREFIX, VALUE_HEAD, push_key};
use super::report::{Measured, Measuring, Report};
use super::{BenchArgs, DRAIN_TIMEOUT};

/// Each compaction drops what is older than the one before.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(15);
/// This part of a value is random; the rest compresses to almost nothing.
const RANDOM_PERCENT: usize = 45;
const PAGE_KEYS: i64 = 10_000;
const TIMEOUT: Duration = Duration::from_secs(60);

struct Run<'a> {
    args: &'a BenchArgs,
    /// One for each member.
    clients: Vec<Client>,
    began: Instant,
    /// The last revision of each key; 0 before it is created.
    revisions: RefCell<Vec<i64>>,
    acknowledged: Cell<i64>,
    /// For each member, the revision of its last event.
    watched: RefCell<Vec<i64>>,
    is_stopping: Cell<bool>,
    metrics: RefCell<Metrics>,
}

struct Metrics {
    writes: CallMetrics,
    events: CallMetrics,
}

impl Metrics {
    fn new() -> Self {
        Metrics {
            writes: CallMetrics::new(),
            events: CallMetrics::new(),
        }
    }
}

/// Runs the mode `kubernetes`. Without `--no-fill` it measures how the objects are created, else how they are swapped.
pub(super) fn run(args: &BenchArgs) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start: {error}")))?;
    let (metrics, measured) = runtime.block_on(async { Run::new(args)?.measure().await })?;
    Report {
        setting: json!({
            "mode": args.mode_name(),
            "endpoints": args.endpoints,
            "in_flight": args.in_flight,
            "key_space": args.key_space,
            "key_size": args.key_size,
            "value_size": args.value_size,
        }),
        kinds: vec![("txn", &metrics.writes), ("event", &metrics.events)],
        in_each: None,
        ops: metrics.writes.done,
        errors: &Errors::default(),
        measured: &measured,
    }
    .print(args.is_json())
}

impl Run<'_> {
    fn new(args: &BenchArgs) -> Result<Run<'_>, Failure> {
        let token = args.api_token()?;
        let credentials = if token.is_some() {
            None
        } else {
            args.credentials()?
        };
        let client = |endpoint: &String| {
            let options = Options {
                endpoints: vec![endpoint.trim().to_owned()],
                timeout: TIMEOUT,
                attempt_timeout: TIMEOUT,
                sessions: false,
                credentials: credentials.clone(),
            };
            let tls = TlsOptions::from(&args.tls);
            match &token {
                Some(token) => Client::with_token(options, &tls, token),
                None => Client::over_tls(options, &tls),
            }
        };
        Ok(Run {
            args,
            clients: args.endpoints.iter().map(client).collect::<Result<_, _>>()?,
            began: Instant::now(),
            revisions: RefCell::new(vec![0; args.key_space as usize]),
            acknowledged: Cell::new(0),
            watched: RefCell::default(),
            is_stopping: Cell::new(false),
            metrics: RefCell::new(Metrics::new()),
        })
    }

    fn key(&self, index: u64) -> Bytes {
        let mut key = Vec::new();
        push_key(&mut key, index, self.args.key_size.into());
        key.into()
    }

    async fn measure(&self) -> Result<(Metrics, Measured), Failure> {
        self.refuse_other_keys().await?;
        self.list().await?;
        self.watched
            .replace(vec![self.acknowledged.get(); self.clients.len()]);
        let watchers = try_join_all((0..self.clients.len()).map(|member| self.watch(member)));
        tokio::select! {
            done = self.write_all() => done,
            Err(failure) = try_join(watchers, self.compact()) => Err(failure),
        }
    }

    /// A compaction discards the history of all keys, so the store must have only those of the benchmark.
    async fn refuse_other_keys(&self) -> Result<(), Failure> {
        if self.args.compact_other_keys {
            return Ok(());
        }
        let refusal = |why: &str| {
            Failure::usage(format!(
                "`bench kubernetes` compacts the history of all keys, and {why}"
            ))
            .advise("use an empty cluster, or add --compact-other-keys")
        };
        let unbounded = Bytes::from_static(&[0]);
        let (first, end) = prefix_range(KEY_PREFIX);
        for (key, range_end) in [(unbounded.clone(), first), (end, unbounded)] {
            let request = RangeRequest {
                key,
                range_end,
                limit: 1,
                keys_only: true,
                ..RangeRequest::default()
            };
            match self.clients[0].range(request).await {
                Ok(found) if found.kvs.is_empty() => {}
                Ok(_) => return Err(refusal("the store has keys outside `bench/`")),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(refusal("this user cannot check for keys outside `bench/`"));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Learns the revisions of the keys that an earlier run has left.
    async fn list(&self) -> Result<(), Failure> {
        for first in (0..self.args.key_space).step_by(PAGE_KEYS as usize) {
            let end = self.args.key_space.min(first + PAGE_KEYS as u64);
            let request = RangeRequest {
                key: self.key(first),
                range_end: self.key(end),
                keys_only: true,
                ..RangeRequest::default()
            };
            let page = self.clients[0].range(request).await?;
            self.acknowledged
                .set(page.header.map_or(0, |header| header.revision));
            for index in first..end {
                if let Ok(at) = page.kvs.binary_search_by_key(&&self.key(index), |kv| &kv.key) {
                    self.revisions.borrow_mut()[index as usize] = page.kvs[at].mod_revision;
                }
            }
        }
        Ok(())
    }

    async fn write_all(&self) -> Result<(Metrics, Measured), Failure> {
        let BenchArgs {
            no_fill,
            warmup,
            seconds,
            ref pids,
            ..
        } = *self.args;
        let writers = try_join_all((0..self.writers()).map(|writer| self.write(writer)));
        let end = |measuring: Measuring| (self.metrics.replace(Metrics::new()), measuring.end());
        let result = if no_fill {
            let clock = async {
                tokio::time::sleep(warmup).await;
                self.metrics.replace(Metrics::new());
                let measuring = Measuring::start(pids);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                self.is_stopping.set(true);
                Ok(end(measuring))
            };
            try_join(writers, clock).await?.1
        } else {
            let measuring = Measuring::start(pids);
            writers.await?;
            end(measuring)
        };
        let caught_up = async {
            while self
                .watched
                .borrow()
                .iter()
                .any(|watched| *watched < self.acknowledged.get())
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let caught_up = tokio::time::timeout(DRAIN_TIMEOUT, caught_up).await;
        caught_up
            .map(|()| result)
            .map_err(|_| Failure::error("a watcher did not get the last events"))
    }

    fn writers(&self) -> u64 {
        self.args.key_space.min(self.args.in_flight.into())
    }

    /// Each writer has keys of its own, so every comparison must hold.
    async fn write(&self, writer: u64) -> Result<(), Failure> {
        let (client, mut random) = (
            &self.clients[writer as usize % self.clients.len()],
            fastrand::Rng::new(),
        );
        let count = (self.args.key_space - writer).div_ceil(self.writers());
        let began = Instant::now();
        for n in (0..).take_while(|n| {
            if self.args.no_fill {
                !self.is_stopping.get()
            } else {
                *n < count
            }
        }) {
            let index = writer + self.writers() * if self.args.no_fill { random.u64(..count) } else { n };
            let (key, sent) = (
                self.key(index),
                self.turn(began, n * self.writers() + writer).await,
            );
            let compare = Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(self.revisions.borrow()[index as usize])),
                ..Compare::default()
            };
            let put = PutRequest {
                key,
                value: self.value(index, &mut random),
                ..PutRequest::default()
            };
            let success = vec![RequestOp {
                request: Some(Request::RequestPut(put)),
            }];
            let answer = client
                .txn(TxnRequest {
                    compare: vec![compare],
                    success,
                    failure: Vec::new(),
                })
                .await?;
            let revision = answer
                .header
                .filter(|_| answer.succeeded)
                .map(|header| header.revision);
            let revision =
                revision.ok_or_else(|| Failure::error(format!("the comparison of key {index} failed")))?;
            self.revisions.borrow_mut()[index as usize] = revision;
            self.acknowledged.set(revision.max(self.acknowledged.get()));
            self.metrics.borrow_mut().writes.record(sent.elapsed());
        }
        Ok(())
    }

    /// Waits until the write with this number is due. Its latency counts from then, also if it is sent late.
    async fn turn(&self, began: Instant, number: u64) -> Instant {
        let Some(rate) = self.args.rate_max else {
            return Instant::now();
        };
        let due = began + Duration::from_secs(number) / rate;
        tokio::time::sleep_until(due.into()).await;
        due
    }

    /// The key's index, the time since the start in ns, random bytes, and filling.
    fn value(&self, index: u64, random: &mut fastrand::Rng) -> Bytes {
        let mut value = vec![b' '; self.args.value_size];
        random.fill(&mut value[..self.args.value_size * RANDOM_PERCENT / 100]);
        let head = [
            index.to_le_bytes(),
            (self.began.elapsed().as_nanos() as u64).to_le_bytes(),
        ];
        value[..VALUE_HEAD].copy_from_slice(head.as_flattened());
        value.into()
    }

    /// Ends only with an error.
    async fn watch(&self, member: usize) -> Result<(), Failure> {
        let mut watcher = self.clients[member].watch(WatchOptions {
            key: self.key(0),
            range_end: self.key(self.args.key_space),
            start_revision: self.watched.borrow()[member] + 1,
            prev_kv: true,
            progress_notify: false,
        });
        // By the events, so that a missing one shows at the next write of its key.
        let mut revisions = self.revisions.borrow().clone();
        loop {
            if let WatchItem::Events(events) = watcher.next().await? {
                for event in events {
                    let wrong =
                        || Failure::error(format!("{} sent a wrong event", self.args.endpoints[member]));
                    self.watched.borrow_mut()[member] =
                        self.check(&event, &mut revisions).ok_or_else(wrong)?;
                }
            }
        }
    }

    /// Returns the revision of an event that is right.
    fn check(&self, event: &Event, revisions: &mut [i64]) -> Option<i64> {
        let kv = event
            .kv
            .as_ref()
            .filter(|kv| kv.value.len() == self.args.value_size)?;
        let [index, sent_ns] =
            [0, 8].map(|at| u64::from_le_bytes(kv.value[at..at + 8].try_into().unwrap_or_default()));
        let before = std::mem::replace(revisions.get_mut(index as usize)?, kv.mod_revision);
        let previous = event.prev_kv.as_ref().filter(|previous| previous.key == kv.key);
        let is_right =
            kv.key == self.key(index) && previous.map_or(0, |previous| previous.mod_revision) == before;
        let latency = self.began.elapsed().saturating_sub(Duration::from_nanos(sent_ns));
        self.metrics.borrow_mut().events.record(latency);
        is_right.then_some(kv.mod_revision)
    }

    /// Ends only with an error.
    async fn compact(&self) -> Result<(), Failure> {
        let mut compacted = 0;
        loop {
            let revision = self.acknowledged.get();
            tokio::time::sleep(COMPACTION_INTERVAL).await;
            if revision > compacted {
                // Other clients may have begun to use the store.
                self.refuse_other_keys().await?;
                self.clients[0].compact(revision, false).await?;
                compacted = revision;
            }
        }
    }
}
