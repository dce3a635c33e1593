//! The examples of `kvorum-client` as processes. `cargo test --workspace` builds them.
//!
//! They run side by side, so that one failure of the cluster and one TTL serve all of them.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use kvorum_client::{Client, Op, Txn};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::checks::wait_for_keys;
use crate::cluster::PATIENCE;

/// Jobs that are queued before the failure, and again after it.
const JOBS: usize = 40;

fn path_of(example: &str) -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_kvorum"))
        .with_file_name("examples")
        .join(example)
}

/// A running example.
struct Example {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Example {
    fn start(name: &str, arguments: &[&str]) -> Example {
        let mut command = Command::new(path_of(name));
        command.args(arguments).kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Example { process, output }
    }

    async fn expect(&mut self, expected: &str) {
        let line = timeout(PATIENCE, self.output.next_line()).await;
        match line.unwrap_or_else(|_| panic!("no line `{expected}`")).unwrap() {
            Some(line) => assert_eq!(line, expected),
            None => panic!("no line `{expected}`: {:?}", self.end().await),
        }
    }

    async fn enter(&mut self, line: &str) {
        let input = self.process.stdin.as_mut().unwrap();
        input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id().unwrap() as i32).unwrap();
        kill_process(pid, signal).unwrap();
    }

    /// Closes its input, and returns its exit code and its errors.
    async fn end(&mut self) -> (Option<i32>, String) {
        let status = timeout(PATIENCE, self.process.wait()).await.unwrap().unwrap();
        let mut errors = String::new();
        let mut stderr = self.process.stderr.take().unwrap();
        tokio::io::AsyncReadExt::read_to_string(&mut stderr, &mut errors)
            .await
            .unwrap();
        (status.code(), errors)
    }
}

async fn queue_jobs(client: &Client, first: usize) {
    let jobs = (first..first + JOBS).map(|n| Op::put(format!("queue/jobs/{n:03}"), format!("job {n}")));
    client.commit(jobs.fold(Txn::new(), Txn::then)).await.unwrap();
}

/// Runs the examples against an empty cluster. `failure` happens while all of them work.
pub async fn all(endpoints: &str, failure: impl Future<Output = ()>) {
    if !path_of("fenced_lock").is_file() {
        return kvorum_testkit::skip("the examples are not built; run `cargo test --workspace --no-run`");
    }
    let client = &Client::connect(endpoints).await.unwrap().with_timeout(PATIENCE);
    let value = async |key: &str| client.get(&key).await.unwrap().unwrap().value;

    client.put("config/a", "1").await.unwrap();
    let mut config = Example::start("live_config", &[endpoints]);
    config.expect(r#"{b"config/a": b"1"}"#).await;

    let mut ann = Example::start("election", &[endpoints, "ann"]);
    ann.expect("ann leads").await;
    let mut bob = Example::start("election", &[endpoints, "bob"]);
    wait_for_keys(client, "scheduler/", 2).await;

    let mut holder = Example::start("fenced_lock", &[endpoints]);
    holder.expect("holding").await;
    let mut successor = Example::start("fenced_lock", &[endpoints]);
    wait_for_keys(client, "reporter/", 2).await;

    // As a worker that has claimed the first job, and then dies.
    let dead = client.lease(10 * PATIENCE).await.unwrap();
    dead.put("queue/claims/000", "").await.unwrap();
    let _workers = [(); 2].map(|()| Example::start("work_queue", &[endpoints]));
    let mut results = client.follow("results/");
    results.next().await.unwrap().unwrap();
    queue_jobs(client, 0).await;
    timeout(PATIENCE, results.next()).await.unwrap().unwrap().unwrap();

    failure.await;

    let change = Txn::new()
        .then(Op::delete("config/a"))
        .then(Op::put("config/b", "2"));
    client.commit(change).await.unwrap();
    config.expect(r#"{b"config/b": b"2"}"#).await;
    holder.enter("first").await;
    holder.expect("wrote first").await;
    assert_eq!(value("schedule/owner").await, "ann");

    // Their leases expire while they are paused. Those of the waiters are older than their TTL by then.
    ann.signal(Signal::STOP);
    holder.signal(Signal::STOP);

    queue_jobs(client, JOBS).await;
    wait_for_keys(client, "results/", 2 * JOBS - 1).await;
    assert_eq!(client.get("results/000").await.unwrap(), None);
    dead.revoke().await.unwrap();
    for (n, result) in wait_for_keys(client, "results/", 2 * JOBS)
        .await
        .iter()
        .enumerate()
    {
        assert_eq!((result.version, &result.value), (1, &format!("JOB {n}").into()));
    }
    assert_eq!(client.get_prefix("queue/").await.unwrap(), []);

    bob.expect("bob leads").await;
    ann.signal(Signal::CONT);
    ann.expect("ann no longer leads").await;
    wait_for_keys(client, "scheduler/", 2).await;
    assert_eq!(value("schedule/owner").await, "bob");

    successor.expect("holding").await;
    successor.enter("second").await;
    successor.expect("wrote second").await;
    holder.enter("stale").await;
    holder.signal(Signal::CONT);
    let (code, errors) = holder.end().await;
    assert_eq!(code, Some(1));
    assert!(errors.contains("LockLost"), "{errors}");
    assert_eq!(value("report").await, "second");
    assert_eq!(successor.end().await, (Some(0), String::new()));
    assert_eq!(client.get_prefix("reporter/").await.unwrap(), []);
}
