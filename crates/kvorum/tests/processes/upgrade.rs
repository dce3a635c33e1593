//! Members of a release are upgraded one at a time while clients write, go back, and are upgraded for good.
//!
//! `KVORUM_TEST_RELEASED` names the program of the last release; `tools/release/build` builds it.

mod roots;
mod sites;

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::response_op::Response;
use kvorum_client::proto::etcd::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::proto::v1::Suffrage;
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::old_disks::{keep_copy, put_back};
use crate::program::{Ran, clean, command, eventually, run, try_run};

/// The log is short, so a member that misses a few rounds of large requests needs a snapshot.
const SETTINGS: [&str; 4] = ["--memtable-bytes", "2MiB", "--log-bytes-max", "8MiB"];
/// Together they exceed what the applier of the new version holds in memory.
const LARGE_VALUES: usize = 12;
const VALUE_BYTES: usize = 150_000;

#[derive(Clone, Copy, PartialEq)]
enum Version {
    Old,
    New,
}

/// The same command with the released program.
pub fn released(command: &Command) -> Command {
    let program = std::env::var_os("KVORUM_TEST_RELEASED").expect("KVORUM_TEST_RELEASED names a program");
    let mut released = Command::new(program);
    released.args(command.as_std().get_args()).kill_on_drop(true);
    released.stdin(Stdio::null());
    clean(&mut released);
    released
}

struct Upgrade {
    cluster: Cluster,
    /// The number of acknowledged writes of the keys `written/N`.
    written: usize,
}

impl Upgrade {
    async fn of_released_cluster() -> Upgrade {
        let mut cluster = Cluster::start(3, &SETTINGS).await;
        for member in &mut cluster.members {
            member.kill().await;
            std::fs::remove_dir_all(&member.data_dir).unwrap();
        }
        for member in &mut cluster.members {
            member.start_as(released(&member.command(&[])));
        }
        cluster.leader().await;
        Upgrade { cluster, written: 0 }
    }

    /// Stops a member and starts it as `version`, while a client writes. It misses `rounds` of large requests.
    async fn replace(&mut self, at: usize, version: Version, rounds: usize) {
        let (writer, is_done) = (
            client(&self.cluster.endpoints(at)),
            Arc::new(AtomicBool::new(false)),
        );
        let (first, stop) = (self.written, is_done.clone());
        let writes = tokio::spawn(async move {
            let mut next = first;
            // Digests are compared at multiples of 1,024 entries.
            while next < first + 150 || !stop.load(Ordering::Relaxed) && next < first + 100_000 {
                writer.put(format!("written/{next:07}"), "1").await.unwrap();
                next += 1;
            }
            next
        });
        // A crash leaves the log to be replayed by the other version.
        let member = &mut self.cluster.members[at];
        if at == 1 {
            member.kill().await;
        } else {
            member.terminate();
            assert!(member.ended(PATIENCE).await.success());
        }
        for _ in 0..rounds {
            self.large_requests((at + 1) % 3).await;
        }
        let member = &mut self.cluster.members[at];
        match version {
            Version::Old => member.start_as(released(&member.command(&[]))),
            Version::New => member.start(),
        }
        let status = member.wait_for_status().await;
        assert_eq!(
            status.version == env!("CARGO_PKG_VERSION"),
            version == Version::New
        );
        self.large_requests(at).await;
        is_done.store(true, Ordering::Relaxed);
        self.written = writes.await.unwrap();
        self.check_members().await;
    }

    /// Through one member: a transaction that writes and lists an old revision, a deletion of a prefix with its previous
    /// records, and the end of a lease with large values.
    async fn large_requests(&self, at: usize) {
        let client = client(&self.cluster.endpoints(at));
        let lease = client.lease_grant(600, 0).await.unwrap().id;
        let value = |n: usize| vec![n as u8; VALUE_BYTES];
        let mut revision = 0;
        for (n, prefix) in (0..LARGE_VALUES).flat_map(|n| [(n, "leased"), (n, "large")]) {
            let put = PutRequest {
                key: format!("{prefix}/{n:02}").into(),
                value: value(n).into(),
                lease: if prefix == "leased" { lease } else { 0 },
                ..PutRequest::default()
            };
            revision = client
                .txn(txn([Request::RequestPut(put)]))
                .await
                .unwrap()
                .header
                .unwrap()
                .revision;
        }
        let is_whole = |kvs: &[KeyValue]| {
            kvs.iter()
                .map(|kv| kv.value.to_vec())
                .eq((0..LARGE_VALUES).map(value))
        };
        let delete = DeleteRangeRequest {
            key: "large/".into(),
            range_end: "large0".into(),
            prev_kv: true,
        };
        let list = |revision| RangeRequest {
            key: "large/".into(),
            range_end: "large0".into(),
            revision,
            ..RangeRequest::default()
        };
        let ops = [
            Request::RequestDeleteRange(delete),
            Request::RequestRange(list(0)),
            Request::RequestRange(list(revision)),
        ];
        let answer = client.txn(txn(ops)).await.unwrap();
        let responses: Vec<_> = answer
            .responses
            .into_iter()
            .filter_map(|op| op.response)
            .collect();
        let [
            Response::ResponseDeleteRange(deleted),
            Response::ResponseRange(now),
            Response::ResponseRange(before),
        ] = &responses[..]
        else {
            panic!("the answer has another shape");
        };
        assert!(is_whole(&deleted.prev_kvs) && is_whole(&before.kvs));
        assert_eq!((now.count, before.count), (0, LARGE_VALUES as i64));
        client.lease_revoke(lease).await.unwrap();
    }

    /// All members have the same digest, and every acknowledged write.
    async fn check_members(&mut self) {
        for status in self.cluster.check_agreement().await {
            assert_eq!(status.keys, self.written as u64, "{status:?}");
            assert_eq!(status.members.len(), 3, "{status:?}");
            assert!(
                !status.errors.iter().any(|error| error.contains("differ")),
                "{status:?}"
            );
        }
    }

    /// `kvorum upgrade ACTION`, given the endpoint of the last member only.
    async fn ask(&self, action: &str) -> Ran {
        try_run(&["upgrade", action, "--endpoints", &self.cluster.members[2].client]).await
    }

    /// Waits until `kvorum upgrade status` prints these words.
    async fn shows(&self, words: &str) {
        let look = async || self.ask("status").await.stdout.contains(words).then_some(());
        eventually(words, PATIENCE, look).await;
    }

    /// The cluster's feature level, and the newest one of a member.
    async fn levels(&self) -> (u64, u64) {
        let endpoints = self.cluster.endpoints(0).join(",");
        let status = run(&["upgrade", "status", "-o", "json", "--endpoints", &endpoints]).await;
        let status: Value = serde_json::from_str(&status).unwrap();
        (
            status["feature_level"].as_u64().unwrap(),
            status["target_level"].as_u64().unwrap(),
        )
    }
}

fn txn(ops: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest {
        success: ops
            .into_iter()
            .map(|op| RequestOp { request: Some(op) })
            .collect(),
        ..TxnRequest::default()
    }
}

#[tokio::test]
#[ignore = "needs the program of the last release"]
async fn released_cluster_is_upgraded_held_taken_back_and_finished() {
    let mut upgrade = Upgrade::of_released_cluster().await;
    upgrade.replace(0, Version::Old, 0).await;
    upgrade.shows("No upgrade is in progress").await;

    upgrade.replace(0, Version::New, 0).await;
    upgrade.shows("waits for the new version on n").await;
    upgrade
        .ask("finish")
        .await
        .failed(1, &["cannot finish", "n2", "n3"]);
    let (old_level, new_level) = upgrade.levels().await;
    assert!(old_level < new_level);
    upgrade.replace(1, Version::New, 0).await;
    upgrade.replace(2, Version::New, 0).await;
    upgrade.shows("It finishes in ").await;
    upgrade.cluster.members[0]
        .wait_for_log("all members run the new version")
        .await;
    assert!(upgrade.ask("hold").await.stdout.contains("It is held"));

    // The last release reads what the new one has written: its backup, its snapshot for a peer, its directory.
    let backup = upgrade.cluster.dir.path().join("backup");
    let (backup, endpoints) = (backup.to_str().unwrap(), upgrade.cluster.endpoints(0).join(","));
    run(&["snapshot", "save", backup, "--endpoints", &endpoints]).await;
    let restored = upgrade.cluster.dir.path().join("restored");
    let restore = command([
        "restore",
        backup,
        "--name",
        "r",
        "--data-dir",
        restored.to_str().unwrap(),
    ]);
    let ran = Ran::of(released(&restore)).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    upgrade.replace(0, Version::Old, 8).await;
    upgrade.cluster.members[0]
        .wait_for_log("installed a snapshot")
        .await;
    for at in [1, 2] {
        upgrade.replace(at, Version::Old, 0).await;
    }

    for at in 0..3 {
        upgrade.replace(at, Version::New, 0).await;
    }
    upgrade.shows("can roll back.\nIt is held").await;
    assert_eq!(upgrade.levels().await, (old_level, new_level));
    assert!(
        upgrade
            .ask("finish")
            .await
            .stdout
            .contains("No upgrade is in progress.")
    );
    assert_eq!(upgrade.levels().await, (new_level, new_level));
    for member in &upgrade.cluster.members {
        member.wait_for_log("finished the upgrade").await;
    }
    upgrade.replace(1, Version::New, 0).await;

    // There is no way back: the released version stops, and says why.
    let mut cluster = upgrade.cluster;
    let member = &mut cluster.members[0];
    member.terminate();
    assert!(member.ended(PATIENCE).await.success());
    member.start_as(released(&member.command(&[])));
    assert!(!member.ended(PATIENCE).await.success());
    // It stops at the store's format if the store has written a file of a newer format, and otherwise at the feature level.
    let log = member.wait_for_log("this version").await;
    assert!(
        log.contains("use the newer version") || log.contains("upgrade this member"),
        "{log}"
    );
    member.start();
    member.wait_for_status().await;

    // A member that joins with it is refused by its peers, and goes on once it is upgraded.
    cluster.members[2].kill().await;
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    let endpoints = cluster.endpoints(0)[..2].join(",");
    run(&["member", "replace", "n3", "--endpoints", &endpoints]).await;
    let member = &mut cluster.members[2];
    let command = member.command(&["--join"]);
    member.start_as(released(&command));
    member
        .wait_for_log(&format!("(n3) runs levels up to {old_level}: upgrade it"))
        .await;
    member.kill().await;
    member.start_as(command);
    member.wait_for_status().await;
    eventually("the successor votes", PATIENCE, async || {
        let status = cluster.members[2].status().await?;
        (status.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;
    cluster.check_agreement().await;
}

#[tokio::test]
async fn new_cluster_shows_its_version_and_the_newest_level() {
    let cluster = Cluster::start(1, &[]).await;
    let (member, version) = (&cluster.members[0], env!("CARGO_PKG_VERSION"));
    member.wait_for_log("no upgrade is in progress").await;
    let level = member.status().await.unwrap().feature_level;
    assert_eq!(
        run(&["--version"]).await,
        format!("kvorum {version} (feature level {level})\n")
    );
    let ask = async |args: &[&str]| run(&[args, &["--endpoints", &member.client]].concat()).await;
    let status = ask(&["status"]).await;
    let row: Vec<&str> = status.lines().nth(1).unwrap().split_whitespace().collect();
    assert!(row.ends_with(&[version, &level.to_string()]), "{status}");
    let none = format!("feature level {level}. No upgrade is in progress");
    assert!(ask(&["upgrade", "finish"]).await.contains(&none));
    assert!(ask(&["upgrade", "hold"]).await.contains("the next one is held"));
    assert_eq!(member.status().await.unwrap().members.len(), 1);
}

#[tokio::test]
#[ignore = "needs the program of the last release"]
async fn released_member_with_another_history_is_to_be_replaced_and_not_upgraded() {
    let mut cluster = Upgrade::of_released_cluster().await.cluster;
    cluster.wait_for_setup().await;
    cluster.members[2].kill().await;
    for member in &mut cluster.members[..2] {
        keep_copy(member).await;
    }
    for member in &mut cluster.members {
        member.start_as(released(&member.command(&[])));
    }
    cluster.members[2].client().put("lost", "1").await.unwrap();
    cluster.members[2].terminate();
    cluster.members[2].end(PATIENCE).await;
    for member in &mut cluster.members[..2] {
        put_back(member).await;
    }
    cluster.members[..2].iter_mut().for_each(Member::start);
    let writer = cluster.members[0].client();
    for _ in 0..50 {
        writer.put("other", "1").await.unwrap();
    }
    let diverged = &mut cluster.members[2];
    diverged.start_as(released(&diverged.command(&[])));
    // The member compares its history with those of its upgraded peers, and stops by itself.
    assert!(!diverged.ended(PATIENCE).await.success());
    assert!(diverged.data_dir.join("other-history").exists());
}
