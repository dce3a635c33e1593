//! The whole program before the checkers: clients read, write, watch and lock in every way there is, while members are
//! killed and paused. One watcher records all changes, and every answer must be exact at the revision of its header.
//!
//! The seed decides the faults and each client's choices. It does not decide how they interleave. `KVORUM_HISTORY_RUNS`
//! is the number of seeds to run, from `KVORUM_TEST_SEED` on.

mod book;
mod inspection;
mod keyed;
mod keys;
mod locks;
mod methods;
mod registers;
mod steps;
mod streams;
mod v1;
mod wire;

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use kvorum_client::proto::etcd;
use kvorum_client::{WatchItem, WatchOptions, prefix_range};
use kvorum_testkit::check::timeline::{Read, Step};
use kvorum_testkit::check::{KeyRange, compare_digests};
use rustix::process::Signal;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

use self::book::Book;
use self::wire::{Route, Wire};
use crate::cluster::{Cluster, PATIENCE};
use crate::load::with_local_tasks;
use crate::program::eventually;

const MEMBERS: usize = 3;
/// With so small a memtable, the stores flush, merge and drop history all the time.
const SETTINGS: [&str; 3] = [
    "--election-timeout=200ms",
    "--heartbeat-interval=40ms",
    "--memtable-bytes=16KiB",
];
/// Revisions that are written before each fault, and during it.
const REVISIONS: u64 = 60;
/// Reads that wait at a paused member when it continues.
const LATE_READS: usize = 6;
/// The deadline of a call that is not meant to run out of time.
const DEADLINE: Duration = Duration::from_secs(10);
/// The pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The keys that only the clients write. Locks and elections are outside.
fn written() -> KeyRange {
    KeyRange::between("a", "q")
}

/// One client. It calls one member, except for locks and elections.
struct Worker {
    wire: Rc<Wire>,
    random: Rng,
    member: usize,
}

impl Worker {
    fn book(&self) -> &Book {
        &self.wire.book
    }

    fn grpc(&self) -> Route {
        Route {
            member: self.member,
            gateway: false,
            deadline: DEADLINE,
        }
    }

    /// For a rare call: the JSON gateway until the call has succeeded there, and then gRPC.
    fn gateway_once(&self, method: methods::Method) -> Route {
        let path = method.gateway_path().unwrap();
        let gateway = !self.book().used.borrow().contains(&path);
        Route {
            gateway,
            ..self.grpc()
        }
    }

    /// gRPC, or the JSON gateway in one of three cases.
    fn route(&mut self) -> Route {
        let gateway = self.random.u8(..3) == 0;
        Route {
            gateway,
            ..self.grpc()
        }
    }
}

/// Starts clients, which work until they are aborted.
struct Workers {
    wire: Rc<Wire>,
    random: Rng,
    tasks: JoinSet<()>,
}

impl Workers {
    fn at(&mut self, member: usize) -> Worker {
        Worker {
            wire: self.wire.clone(),
            random: self.random.fork(),
            member,
        }
    }

    fn repeat(&mut self, member: usize, mut act: impl AsyncFnMut(&mut Worker) -> Option<()> + 'static) {
        let mut worker = self.at(member);
        self.tasks.spawn_local(async move {
            loop {
                if act(&mut worker).await.is_none() {
                    sleep(RETRY_PAUSE).await;
                }
            }
        });
    }

    fn start(&mut self) {
        for member in 0..MEMBERS {
            self.repeat(member, Worker::write);
            self.repeat(member, Worker::read);
            self.repeat(member, Worker::use_register);
            self.repeat(member, Worker::use_streams);
            self.repeat(member, Worker::use_v1);
            self.repeat(member, Worker::write_with_key);
            self.repeat(member, async |worker| worker.contend("q/lock").await);
            self.repeat(member, async |worker| worker.contend("q/election").await);
        }
        let member = self.random.usize(..MEMBERS);
        self.repeat(member, Worker::read_everything);
        self.repeat((member + 1) % MEMBERS, Worker::inspect);
    }
}

/// Records every change. The watcher moves to another member when its member is killed.
async fn witness(wire: Rc<Wire>, member: usize) {
    let (key, range_end) = prefix_range(b"");
    let mut watcher = wire.clients[member].watch(WatchOptions {
        key,
        range_end,
        start_revision: 2,
        ..WatchOptions::default()
    });
    loop {
        if let WatchItem::Events(events) = watcher.next().await.unwrap() {
            let events = events.into_iter().map(steps::event);
            wire.book.events.borrow_mut().extend(events);
        }
    }
}

async fn wait_for_revisions(book: &Book) {
    let goal = book.revision() + REVISIONS;
    eventually("clients write", PATIENCE, async || {
        (book.revision() >= goal).then_some(())
    })
    .await;
}

/// Kills one member and pauses one. At least one of the two is the leader.
async fn inflict_faults(cluster: &mut Cluster, workers: &mut Workers) {
    let wire = workers.wire.clone();
    let mut signals = [Signal::KILL, Signal::STOP];
    let mut behind_leader = [0, workers.random.usize(..MEMBERS)];
    workers.random.shuffle(&mut signals);
    workers.random.shuffle(&mut behind_leader);
    for (signal, behind_leader) in signals.into_iter().zip(behind_leader) {
        wait_for_revisions(&wire.book).await;
        let victim = (cluster.leader().await + behind_leader) % MEMBERS;
        let member = &mut cluster.members[victim];
        match signal {
            Signal::KILL => member.kill().await,
            _ => member.signal(signal),
        }
        wait_for_revisions(&wire.book).await;
        if signal == Signal::KILL {
            member.start();
        } else {
            // These reads are sent after writes that the member has not seen.
            for _ in 0..LATE_READS {
                let mut worker = workers.at(victim);
                workers.tasks.spawn_local(async move {
                    worker.read_register().await;
                });
                let mut worker = workers.at(victim);
                workers.tasks.spawn_local(async move {
                    worker.read().await;
                });
            }
            workers.at((victim + 1) % MEMBERS).compact().await;
            member.signal(Signal::CONT);
        }
        member.wait_for_status().await;
    }
    wait_for_revisions(&wire.book).await;
}

/// Compares the members with each other, and records the state of each as one more read.
async fn read_members(cluster: &mut Cluster, workers: &mut Workers) {
    let statuses = cluster.converge().await;
    let digests = statuses.iter();
    let digests: Vec<_> = digests
        .map(|it| (it.member_id, it.applied_index, &it.digest[..]))
        .collect();
    compare_digests(&digests).unwrap();
    eventually("the members have the same hash", PATIENCE, async || {
        let mut hashes = Vec::new();
        for member in 0..MEMBERS {
            let worker = workers.at(member);
            let answer = worker.wire.call(
                worker.gateway_once(methods::HASH),
                methods::HASH,
                etcd::HashRequest {},
            );
            hashes.push(answer.await.map(|answer: etcd::HashResponse| answer.hash).ok()?);
        }
        hashes.iter().all(|hash| *hash == hashes[0]).then_some(())
    })
    .await;
    for member in 0..MEMBERS {
        let worker = workers.at(member);
        let read = Read::new(written());
        let read = async || worker.range(worker.grpc(), read.clone(), true).await;
        eventually("the last read is answered", PATIENCE, read).await;
    }
}

/// Runs one seed. Returns what the checkers object to.
async fn run(seed: u64) -> Vec<String> {
    let mut cluster = Cluster::start(MEMBERS, &SETTINGS).await;
    let wire = Rc::new(Wire::new(&cluster));
    let mut workers = Workers {
        wire: wire.clone(),
        random: Rng::with_seed(seed),
        tasks: JoinSet::new(),
    };
    let mut witnessing = JoinSet::new();
    witnessing.spawn_local(witness(wire.clone(), workers.random.usize(..MEMBERS)));
    // Every fourth run has values that no member reads or sends in one piece.
    let is_large = seed % 4 == 1;
    let bytes = if is_large { 480 << 10 } else { 4 << 10 };
    if is_large {
        // An unoptimized client needs too long for a large snapshot in JSON.
        let worker = workers.at(0);
        eventually("a snapshot is sent", PATIENCE, async || worker.snapshot().await).await;
    }
    for number in 0..16 {
        let worker = workers.at(number % MEMBERS);
        let put = async || {
            let put = Step::Put {
                key: format!("b/{number:02}").into(),
                value: format!("{}{}", wire.book.unique(), ".".repeat(bytes)).into(),
                prev_kv: false,
            };
            worker.single(worker.grpc(), put).await
        };
        eventually("a large value is written", PATIENCE, put).await;
    }

    workers.start();
    inflict_faults(&mut cluster, &mut workers).await;
    wire.book.is_calm.set(true);
    // `Hash` is used at the end.
    let unused = || methods::unused(&wire.book.used.borrow());
    let all_used = async {
        while unused().iter().any(|way| !way.to_lowercase().ends_with("/hash")) {
            sleep(RETRY_PAUSE).await;
        }
    };
    let _ = tokio::time::timeout(PATIENCE, all_used).await;
    workers.tasks.abort_all();
    while let Some(ended) = workers.tasks.join_next().await {
        assert!(!ended.is_err_and(|error| error.is_panic()), "a client failed");
    }
    read_members(&mut cluster, &mut workers).await;
    assert_eq!(unused(), [""; 0], "never answered");
    eventually("the watcher has all changes", PATIENCE, async || {
        (wire.book.witnessed() >= wire.book.revision()).then_some(())
    })
    .await;
    println!("seed {seed}: {}", wire.book.summary());
    wire.book.judge(&written())
}

#[tokio::test]
async fn every_answer_is_right_while_members_are_killed_and_paused() {
    let first = std::env::var("KVORUM_TEST_SEED").map_or(1, |text| text.parse::<u64>().unwrap());
    let runs = kvorum_testkit::count_from("KVORUM_HISTORY_RUNS", 1);
    with_local_tasks(async {
        let mut failed = Vec::new();
        for seed in first..first + runs {
            let failures = spawn_local(run(seed)).await;
            let failures = failures.unwrap_or_else(|panic| vec![panic.to_string()]);
            for failure in &failures {
                println!("seed {seed} FAILED: {failure:.2000}");
            }
            failed.extend((!failures.is_empty()).then_some(seed));
        }
        assert!(
            failed.is_empty(),
            "{} of {runs} runs failed, seeds {failed:?}",
            failed.len()
        );
    })
    .await;
}
