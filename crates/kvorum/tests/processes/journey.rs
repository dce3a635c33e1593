//! The life of a cluster under writes: it grows from one member to five, loses every disk in turn, moves every member to another
//! address, and shrinks to one. No acknowledged write is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_client::proto::v1::Suffrage;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::program::{eventually, free_port, run};
use crate::replacement::SETTINGS;

const MEMBERS: usize = 5;

/// Writes one key after the other, through whichever member answers.
struct Writer {
    is_done: Arc<AtomicBool>,
    task: JoinHandle<(Vec<String>, Duration)>,
}

impl Writer {
    fn start(endpoints: &[&str]) -> Writer {
        let is_done = Arc::new(AtomicBool::new(false));
        let (client, until) = (client(endpoints), is_done.clone());
        let task = tokio::spawn(async move {
            let (mut acknowledged, mut longest, mut last) = (Vec::new(), Duration::ZERO, Instant::now());
            for n in 0.. {
                if until.load(Ordering::Relaxed) {
                    break;
                }
                let key = format!("w/{n:08}");
                if client.put(key.clone(), "value").await.is_ok() {
                    acknowledged.push(key);
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
            }
            (acknowledged, longest)
        });
        Writer { is_done, task }
    }

    /// What was acknowledged, and the longest time between two of these.
    async fn end(self) -> (Vec<String>, Duration) {
        self.is_done.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Starts a member that was announced, on an empty directory, and waits for its vote.
async fn join(cluster: &mut Cluster, at: usize) {
    let known: Vec<String> = cluster
        .members
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer))
        .collect();
    let member = &mut cluster.members[at];
    let command = member.command(&["--join", "--initial-cluster", &known.join(",")]);
    member.start_as(command);
    let what = format!("{} votes", member.name);
    eventually(&what, PATIENCE, async || {
        let member = &mut cluster.members[at];
        member.is_running();
        let status = member.status().await?;
        (status.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;
}

/// A running member, other than this one, to which commands are sent.
fn other(cluster: &Cluster, at: usize) -> String {
    let other = (at + 1) % cluster.members.len();
    cluster.members[other].client.clone()
}

#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn nothing_is_lost_while_every_member_changes() {
    let mut cluster = Cluster::start(1, &SETTINGS).await;
    let dir = cluster.dir.path().to_owned();
    let mut newcomers: Vec<Member> = (2..=MEMBERS)
        .map(|n| Member::new(&format!("n{n}"), &dir, &SETTINGS))
        .collect();
    let ports = cluster.members.iter().chain(&newcomers);
    let endpoints: Vec<String> = ports.map(|member| member.client.clone()).collect();
    let writer = Writer::start(&endpoints.iter().map(String::as_str).collect::<Vec<_>>());

    for member in newcomers.drain(..) {
        let (name, peer) = (member.name.clone(), member.peer.clone());
        let first = cluster.members[0].client.clone();
        run(&["member", "add", &name, "--peer", &peer, "--endpoints", &first]).await;
        cluster.members.push(member);
        let at = cluster.members.len() - 1;
        join(&mut cluster, at).await;
    }
    for at in 0..MEMBERS {
        let endpoint = other(&cluster, at);
        let member = &mut cluster.members[at];
        member.kill().await;
        std::fs::remove_dir_all(&member.data_dir).unwrap();
        run(&["member", "replace", &member.name, "--endpoints", &endpoint]).await;
        join(&mut cluster, at).await;
    }
    for member in &mut cluster.members {
        member.terminate();
        member.end(PATIENCE).await;
        member.peer = format!("127.0.0.1:{}", free_port());
        let command = member.command(&["--advertise-peer", &member.peer]);
        member.start_as(command);
        let what = format!("{} follows at its new address", member.name);
        eventually(&what, PATIENCE, async || {
            let status = member.status().await?;
            (status.leader_id != 0 && status.applied_index >= status.commit_index).then_some(())
        })
        .await;
    }
    while cluster.members.len() > 1 {
        let endpoint = cluster.members[0].client.clone();
        let mut member = cluster.members.pop().unwrap();
        run(&["member", "remove", &member.name, "--endpoints", &endpoint]).await;
        member.ended(PATIENCE).await;
    }

    let (acknowledged, longest) = writer.end().await;
    println!("{} writes, the longest pause was {longest:?}", acknowledged.len());
    assert!(acknowledged.len() > MEMBERS, "it was written all the time");
    let records = cluster.members[0].local_records("w/").await;
    let held: std::collections::BTreeSet<_> = records.iter().map(|kv| &kv.key[..]).collect();
    let lost = acknowledged.iter().find(|key| !held.contains(key.as_bytes()));
    assert_eq!(lost, None, "{} were acknowledged", acknowledged.len());
}
