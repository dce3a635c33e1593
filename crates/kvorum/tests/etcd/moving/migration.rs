//! kvorum starts on the directories of etcd's members.

mod accounts;
mod comparing;
mod directories;
mod members;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvorum_client::proto::etcd::{PutRequest, RangeRequest};
use kvorum_client::{Client, prefix_range};
use tokio::task::JoinSet;

use super::Program::{Etcd, Kvorum};
use super::{add_users, client_as, member_command, planned, restore, rounds, start, summary, text};
use crate::call::{Answer, Request, Server};
use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::{Ran, eventually, run};

/// The hash of each file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = PathBuf::from(path.file_name().unwrap());
        match path.is_dir() {
            true => found.extend(
                files(&path)
                    .into_iter()
                    .map(|(below, hash)| (name.join(below), hash)),
            ),
            false => {
                let mut hash = std::hash::DefaultHasher::new();
                // Log files are preallocated. These tests write less than this.
                let start = std::io::Read::take(std::fs::File::open(&path).unwrap(), 2 << 20);
                let mut bytes = Vec::new();
                std::io::copy(&mut { start }, &mut bytes).unwrap();
                std::hash::Hasher::write(&mut hash, &bytes);
                found.insert(name, std::hash::Hasher::finish(&hash));
            }
        }
    }
    found
}

fn copy(from: &Path, to: &Path) {
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// The IDs of the cluster and of its voters.
async fn ids(member: &Member, user: Option<&str>) -> (u64, u64, Vec<u64>) {
    let list = client_as(member, user)
        .await
        .etcd_member_list(true)
        .await
        .unwrap();
    let mut members: Vec<u64> = list
        .members
        .iter()
        .filter(|member| !member.is_learner)
        .map(|member| member.id)
        .collect();
    members.sort_unstable();
    let header = list.header.unwrap();
    (header.cluster_id, header.member_id, members)
}

async fn id(member: &Member) -> u64 {
    ids(member, None).await.1
}

async fn term(client: &Client) -> u64 {
    let request = RangeRequest {
        key: "app/".into(),
        ..Default::default()
    };
    client.range(request).await.unwrap().header.unwrap().raft_term
}

/// The position of etcd's leader.
async fn leader(cluster: &Cluster) -> usize {
    eventually("etcd has a leader", PATIENCE, async || {
        for (at, member) in cluster.members.iter().enumerate() {
            let status = member.client().etcd_status().await.ok()?;
            if status.leader == status.header?.member_id {
                return Some(at);
            }
        }
        None
    })
    .await
}

async fn stop(member: &mut Member) {
    member.terminate();
    member.end(PATIENCE).await;
}

fn is_fenced(member: &Member) -> bool {
    member
        .data_dir
        .join("member/wal/ffffffffffffffff-ffffffffffffffff.wal")
        .exists()
}

async fn started(count: usize) -> Cluster {
    let mut cluster = planned(count).await;
    (0..count).for_each(|at| start(&mut cluster, at, Etcd, &[]));
    for member in &cluster.members {
        client_as(member, None).await;
    }
    cluster
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_cluster_that_is_killed_under_writes_is_adopted_with_every_acknowledged_write() {
    // A round mostly waits for elections.
    let every_other = async |first| {
        for seed in (first..rounds()).step_by(2) {
            killed_under_writes(seed).await;
        }
    };
    tokio::join!(every_other(0), every_other(1));
}

async fn killed_under_writes(seed: u64) {
    let (mut cluster, mut random) = (started(3).await, fastrand::Rng::with_seed(seed));
    let lease = cluster.members[0]
        .client()
        .lease_grant(10_000, 0)
        .await
        .unwrap()
        .id;
    let server = Arc::new(Server::connect("etcd", &cluster.endpoints(0)).await);
    let leader = leader(&cluster).await;
    let learners = members::change_at_random(&cluster.members[leader].client(), &mut random).await;
    add_users(&cluster.members[0]).await;
    let admin = client_as(&cluster.members[leader], Some("root")).await;
    let term_before = term(&admin).await;
    let before = ids(&cluster.members[1], Some("root")).await;
    let token = server.log_in(0, "app", "app").await.unwrap();
    // The revision of each acknowledged write.
    let (acknowledged, mut writers) = (Arc::new(Mutex::new(BTreeMap::new())), JoinSet::new());
    for writer in 0..9 {
        let (server, token, acknowledged) = (server.clone(), token.clone(), acknowledged.clone());
        writers.spawn(async move {
            for number in 0..100_000 {
                // The last writer's requests reach the log and are refused there.
                let key = format!(
                    "{}/{writer}/{number}",
                    if writer == 8 { "forbidden" } else { "app" }
                );
                let put = PutRequest {
                    key: key.clone().into(),
                    lease: if number % 3 == 0 { lease } else { 0 },
                    ..Default::default()
                };
                if let Answer::Put(put) = server.call(writer, Request::Put(put), Some(&token)).await {
                    acknowledged
                        .lock()
                        .unwrap()
                        .insert(key, put.header.unwrap().revision);
                }
            }
        });
    }
    let last = if seed.is_multiple_of(2) {
        leader
    } else {
        random.usize(..3)
    };
    let order = [1, 2, 0].map(|offset| (last + offset) % 3);
    let mut possible_learners = vec![Vec::from_iter(learners.values().cloned())];
    for (at, count) in order
        .into_iter()
        .zip([random.usize(50..300), random.usize(..2) * 50, 0])
    {
        let enough = acknowledged.lock().unwrap().len() + count;
        let has_enough = async || (acknowledged.lock().unwrap().len() >= enough).then_some(());
        eventually("etcd acknowledges writes", PATIENCE, has_enough).await;
        if at == last && at == leader {
            possible_learners.push(members::leave_pending(&admin, &learners, &mut random).await);
        }
        cluster.members[at].kill().await;
    }
    writers.shutdown().await;
    let originals = [0, 1, 2].map(|at| files(&cluster.members[at].data_dir));

    // Any majority will do, and its members may be killed at any moment.
    let late = random.usize(..3);
    let early = [(late + 1) % 3, (late + 2) % 3];
    early.iter().for_each(|at| start(&mut cluster, *at, Kvorum, &[]));
    for moment in [
        "converting etcd's data",
        "converted etcd's data",
        "took over the data directory",
    ] {
        let has_logged = |at: &&usize| {
            std::fs::read_to_string(&cluster.members[**at].log)
                .unwrap()
                .contains(moment)
        };
        let at = *eventually(moment, PATIENCE, async || early.iter().find(has_logged)).await;
        tokio::time::sleep(Duration::from_millis(random.u64(..3) * random.u64(..80))).await;
        cluster.members[at].kill().await;
        start(&mut cluster, at, Kvorum, &[]);
    }
    client_as(&cluster.members[early[0]], Some("app"))
        .await
        .put("app/after", "1")
        .await
        .unwrap();
    start(&mut cluster, late, Kvorum, &[]);
    // The first answer is not that of a learner, after which etcd's clients cancel their watches.
    let address = &cluster.members[late].client;
    eventually("the port opens", PATIENCE, async || {
        tokio::net::TcpStream::connect(address).await.ok()
    })
    .await;
    let first = server.call(late, Request::Put(PutRequest::default()), None).await;
    assert!(!format!("{first:?}").contains("learner"), "{first:?}");

    let (key, range_end) = prefix_range(b"");
    let all = RangeRequest {
        key,
        range_end,
        ..Default::default()
    };
    let kvs = client_as(&cluster.members[late], Some("root"))
        .await
        .range(all)
        .await
        .unwrap()
        .kvs;
    let found: BTreeMap<_, _> = kvs
        .iter()
        .map(|kv| (str::from_utf8(&kv.key).unwrap(), kv.mod_revision))
        .collect();
    for (key, revision) in &*acknowledged.lock().unwrap() {
        assert_eq!(found.get(key.as_str()), Some(revision), "seed {seed}: {key}");
    }
    assert!(found.keys().all(|key| key.starts_with("app/")), "seed {seed}");
    assert_eq!(ids(&cluster.members[1], Some("root")).await, before);
    let admin = client_as(&cluster.members[leader], Some("root")).await;
    let learners = Vec::from_iter(members::learners(&admin).await.into_values());
    assert!(possible_learners.contains(&learners), "seed {seed}: {learners:?}");
    assert!(term(&admin).await > term_before, "seed {seed}");
    let first = summary(&cluster.members[0]).await;
    assert_eq!(
        first.leases[0].2.len(),
        kvs.iter().filter(|kv| kv.lease == lease).count()
    );
    for (member, original) in cluster.members.iter().zip(originals) {
        assert_eq!(summary(member).await, first);
        assert_eq!(files(&member.data_dir.join("etcd-backup")), original);
        assert!(is_fenced(member));
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn kvorum_changes_nothing_beside_etcd_or_in_a_minority_until_it_is_forced() {
    let mut cluster = started(3).await;
    let (before, writer) = (ids(&cluster.members[0], None).await, cluster.members[0].client());
    writer.put("kept", "1").await.unwrap();
    let other_ports = [
        "--listen-client-urls=http://127.0.0.1:0",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    Ran::of(member_command(&cluster, 0, Kvorum, &other_ports))
        .await
        .failed(1, &["stop etcd first"]);
    cluster.members[0].kill().await;
    let original = files(&cluster.members[0].data_dir);

    let forced = member_command(&cluster, 0, Kvorum, &["--force-new-cluster"]);
    Ran::of(forced).await.failed(1, &["still runs etcd"]);
    let empty = format!("--data-dir={}", text(&cluster.dir.path().join("empty")));
    let added = member_command(&cluster, 0, Kvorum, &[&empty, "--initial-cluster-state=existing"]);
    Ran::of(added)
        .await
        .failed(1, &["cannot be a member of an etcd cluster"]);
    start(&mut cluster, 0, Kvorum, &[]);
    cluster.members[0]
        .wait_for_log("stop all members and start all as kvorum")
        .await;
    assert!(
        tokio::net::TcpStream::connect(&cluster.members[0].client)
            .await
            .is_err()
    );
    let other = client_as(&cluster.members[1], None).await;
    eventually("etcd goes on", PATIENCE, async || {
        other.put("lost", "1").await.ok()
    })
    .await;
    for at in [1, 2] {
        cluster.members[at].kill().await;
    }
    cluster.members[0].wait_for_log("waiting for a majority").await;
    cluster.members[0].kill().await;
    assert_eq!(files(&cluster.members[0].data_dir), original);

    // With the flag on several members, the one with the oldest data must not win.
    let forced = |at| Ran::of(member_command(&cluster, at, Kvorum, &["--force-new-cluster"]));
    for ran in <[Ran; 3]>::from(tokio::join!(forced(0), forced(1), forced(2))) {
        ran.failed(1, &["--force-new-cluster is refused"]);
    }
    start(&mut cluster, 0, Kvorum, &["--force-new-cluster"]);
    assert_eq!(
        ids(&cluster.members[0], None).await,
        (before.0, before.1, vec![before.1])
    );
    assert!(term(&writer).await > 1000, "the others may have held elections");
    assert!(writer.get("kept").await.unwrap().is_some());
    start(&mut cluster, 1, Kvorum, &[]);
    assert_eq!(cluster.members[1].ended(PATIENCE).await.code(), Some(1));
    cluster.members[1]
        .wait_for_log("this member does not belong to it")
        .await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn restored_directories_and_copies_are_adopted_only_if_that_is_safe() {
    let mut cluster = started(1).await;
    let (dir, data) = (cluster.dir.path().to_owned(), cluster.members[0].data_dir.clone());
    copy(&data.join("member/wal"), &dir.join("old-wal"));
    add_users(&cluster.members[0]).await;
    client_as(&cluster.members[0], Some("app"))
        .await
        .put("app/key", "1")
        .await
        .unwrap();
    let before = summary(&cluster.members[0]).await;
    cluster.members[0].terminate();
    cluster.members[0].end(PATIENCE).await;
    let file = dir.join("snapshot");
    run(&[
        "snapshot",
        "save",
        text(&file),
        "--data-dir",
        text(&data),
        "--format",
        "etcd",
    ])
    .await;

    std::fs::remove_dir_all(data.join("member/wal")).unwrap();
    std::fs::rename(dir.join("old-wal"), data.join("member/wal")).unwrap();
    let original = files(&data);
    Ran::of(member_command(&cluster, 0, Kvorum, &[]))
        .await
        .failed(1, &["a copy of a running member"]);
    assert_eq!(files(&data), original);

    // An installer restores with etcd's code, and starts the program that is called etcd.
    std::fs::remove_dir_all(&data).unwrap();
    restore(&cluster, 0, Etcd, &file).await;
    copy(&data.join("member"), &dir.join("restored"));
    for _ in 0..2 {
        start(&mut cluster, 0, Kvorum, &[]);
        assert_eq!(summary(&cluster.members[0]).await, before);
        cluster.members[0].kill().await;
        let etcd = Ran::of(member_command(&cluster, 0, Etcd, &[])).await;
        assert!(etcd.code.is_some_and(|code| code != 0), "{etcd:?}");
    }

    // The backup of the first migration does not prevent a second one.
    std::fs::remove_dir_all(data.join("member")).unwrap();
    copy(&dir.join("restored"), &data.join("member"));
    start(&mut cluster, 0, Kvorum, &[]);
    assert_eq!(summary(&cluster.members[0]).await, before);
    cluster.members[0].kill().await;
    assert!(data.join("etcd-backup-1/member/snap/db").exists());

    copy(&dir.join("restored/."), &data.join("member"));
    let refused = Ran::of(member_command(&cluster, 0, Kvorum, &[])).await;
    refused.failed(
        1,
        &["both kvorum and etcd", "to keep kvorum's data", "to use etcd's"],
    );
    assert!(
        !refused.stderr.contains(r#""level":"fatal""#),
        "scripts delete the directory after that"
    );

    start(
        &mut cluster,
        0,
        Etcd,
        &[&format!("--data-dir={}", text(&data.join("etcd-backup")))],
    );
    assert_eq!(summary(&cluster.members[0]).await, before);
}
