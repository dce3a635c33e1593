//! A member behind a slow or unreliable path gets its data, because nothing that has arrived is thrown away.

use std::io;
use std::time::Duration;

use kvorum_client::proto::v1::{MemberSelector, Suffrage};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::damage::incompressible;
use crate::http::request;
use crate::program::{eventually, run};

const VALUE_BYTES: usize = 1_000_000;

/// What a proxy does with the bytes on their way to a member.
#[derive(Clone, Copy)]
enum Path {
    /// It takes them at once, and needs 13 seconds to deliver one value. That is longer than a connection may be silent.
    Buffering,
    /// It closes each connection after a chunk and a half, on the sender's side only.
    Breaking,
    /// It holds up each new connection for longer than the first attempt of a lane or of a join waits.
    Late,
}

async fn buffer(mut near: TcpStream, mut far: TcpStream) -> io::Result<()> {
    let (mut from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();
    let (queue, mut queued) = mpsc::unbounded_channel();
    let take = async {
        let mut piece = [0; 8192];
        while let count @ 1.. = from_near.read(&mut piece).await? {
            queue.send(piece[..count].to_vec()).unwrap();
        }
        Ok(())
    };
    let deliver = async {
        while let Some(piece) = queued.recv().await {
            sleep(Duration::from_micros(13 * piece.len() as u64)).await;
            to_far.write_all(&piece).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = take => ended,
        ended = deliver => ended,
        ended = copy(&mut from_far, &mut to_near) => ended.map(drop),
    }
}

async fn break_off(mut near: TcpStream, mut far: TcpStream) -> io::Result<()> {
    let (from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();
    let mut from_near = from_near.take(1_600_000);
    tokio::select! {
        ended = copy(&mut from_near, &mut to_far) => ended?,
        ended = copy(&mut from_far, &mut to_near) => ended?,
    };
    drop(near);
    copy(&mut far, &mut tokio::io::sink()).await.map(drop)
}

async fn hold_up(mut near: TcpStream, mut far: TcpStream) -> io::Result<()> {
    sleep(Duration::from_millis(5500)).await;
    copy_bidirectional(&mut near, &mut far).await.map(drop)
}

async fn proxy(listener: TcpListener, target: String, path: Path) {
    while let Ok((near, _)) = listener.accept().await {
        if let Ok(far) = TcpStream::connect(&target).await {
            match path {
                Path::Buffering => tokio::spawn(buffer(near, far)),
                Path::Breaking => tokio::spawn(break_off(near, far)),
                Path::Late => tokio::spawn(hold_up(near, far)),
            };
        }
    }
}

async fn cluster_with_values(count: usize) -> Cluster {
    let cluster = Cluster::start(1, &["--open-join"]).await;
    let client = cluster.members[0].client();
    for number in 0..count {
        client
            .put(format!("k{number}"), incompressible(VALUE_BYTES))
            .await
            .unwrap();
    }
    cluster
}

/// Restores the only member from its own snapshot, so that its log cannot bring a new member up to date.
async fn drop_log(cluster: &mut Cluster) {
    let saved = cluster.dir.path().join("saved").display().to_string();
    let member = &mut cluster.members[0];
    run(&["snapshot", "save", &saved, "--endpoints", &member.client]).await;
    member.kill().await;
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    let data_dir = member.data_dir.display().to_string();
    run(&["restore", &saved, "--data-dir", &data_dir, "--name", &member.name]).await;
    member.start();
    member.wait_for_status().await;
}

async fn start_joiner(cluster: &Cluster, path: Path) -> Member {
    let leader = &cluster.members[0];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let advertised = listener.local_addr().unwrap().to_string();
    let entrance = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let through = entrance.local_addr().unwrap().to_string();
    tokio::spawn(proxy(entrance, leader.client.clone(), path));
    let settings = [
        "--join-through",
        &through,
        "--advertise-peer",
        &advertised,
        "--join-timeout=60s",
    ];
    let mut joiner = Member::new("far", cluster.dir.path(), &settings);
    tokio::spawn(proxy(listener, joiner.peer.clone(), path));
    joiner.start();
    joiner
}

async fn check_join(cluster: &mut Cluster, path: Path) -> Member {
    let goal = cluster.members[0].wait_for_status().await.commit_index;
    let joiner = start_joiner(cluster, path).await;
    eventually("the new member has the data", PATIENCE, async || {
        joiner.status().await.filter(|status| status.commit_index >= goal)
    })
    .await;
    joiner
}

#[tokio::test]
async fn attempt_that_timed_out_gives_the_next_one_more_time() {
    let mut cluster = cluster_with_values(0).await;
    check_join(&mut cluster, Path::Late).await;
}

#[tokio::test]
async fn log_arrives_while_pings_wait_behind_it() {
    let mut cluster = cluster_with_values(1).await;
    check_join(&mut cluster, Path::Buffering).await;
}

#[tokio::test]
async fn snapshot_arrives_while_pings_wait_behind_it() {
    let mut cluster = cluster_with_values(1).await;
    drop_log(&mut cluster).await;
    check_join(&mut cluster, Path::Buffering).await;
}

#[tokio::test]
async fn snapshot_resumes_for_as_long_as_it_advances() {
    let mut cluster = cluster_with_values(8).await;
    drop_log(&mut cluster).await;
    check_join(&mut cluster, Path::Breaking).await;
    let log = std::fs::read_to_string(&cluster.members[0].log).unwrap();
    assert!(!log.contains("cannot send a snapshot"), "{log}");
}

/// The sum of a metric over all peers.
async fn network_metric(member: &Member, metric: &str) -> Option<u64> {
    let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
    let name = format!("etcd_network_{metric}{{");
    let samples = page.lines().filter(|line| line.starts_with(&name));
    samples
        .map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

#[tokio::test]
async fn snapshot_travels_compressed_and_resumes_among_raw_chunks() {
    let mut cluster = cluster_with_values(2).await;
    let client = cluster.members[0].client();
    for key in ["a", "k0-a", "k0-b", "z"] {
        client.put(key, vec![7u8; VALUE_BYTES]).await.unwrap();
    }
    drop_log(&mut cluster).await;
    let joiner = check_join(&mut cluster, Path::Breaking).await;
    let received = network_metric(&joiner, "peer_received_bytes_total").await;
    assert_eq!(received.unwrap() as usize / VALUE_BYTES, 2);
    let sent = network_metric(&cluster.members[0], "peer_sent_bytes_total").await;
    assert!(sent.unwrap() as usize > 2 * VALUE_BYTES);
}

#[tokio::test]
async fn former_leader_ends_its_transfer() {
    let mut cluster = cluster_with_values(24).await;
    drop_log(&mut cluster).await;
    let first = &cluster.members[0];
    let mut successor = Member::new("near", cluster.dir.path(), &["--join-through", &first.client]);
    successor.start();
    eventually("the successor votes", PATIENCE, async || {
        (successor.status().await?.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;

    let _far = start_joiner(&cluster, Path::Breaking).await;
    let wait_for_transfers = |count| {
        eventually("the number of transfers changes", PATIENCE, async move || {
            (network_metric(first, "snapshot_send_inflights_total").await? == count).then_some(())
        })
    };
    wait_for_transfers(1).await;
    let name = successor.name.clone();
    let to = Some(MemberSelector { id: 0, name });
    first.client().transfer_leadership(to).await.unwrap();
    wait_for_transfers(0).await;

    // It has neither completed the transfer, nor used up its attempts.
    assert_eq!(network_metric(first, "snapshot_send_success").await, Some(1));
    let log = std::fs::read_to_string(&first.log).unwrap();
    assert!(!log.contains("cannot send a snapshot"), "{log}");
}
