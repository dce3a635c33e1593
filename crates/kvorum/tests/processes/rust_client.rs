//! The Rust client as programs use it. `tests/etcd/rust_client.rs` runs the same checks and examples against etcd.

mod checks;
mod examples;
mod outages;

use kvorum_client::{Client, Condition, ErrorKind, Op, Txn};
use rustix::process::Signal;

use crate::cluster::{Cluster, PATIENCE};
use crate::program::free_port;

#[tokio::test]
async fn client_keeps_its_promises() {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]).await;
    checks::all(&cluster.members[0].client).await;
}

#[tokio::test]
async fn examples_continue_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, &[]).await;
    let leader = cluster.leader().await;
    // The leader comes first, so the examples also lose their connections.
    let endpoints = cluster.endpoints(leader).join(",");
    examples::all(&endpoints, cluster.members[leader].kill()).await;
}

#[tokio::test]
async fn connect_names_each_endpoint_that_failed() {
    let [first, second] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let error = Client::connect(format!("{first}, {second}")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let refused = |endpoint| format!("cannot connect to {endpoint}: connection refused");
    assert_eq!(
        error.to_string(),
        format!("{}; {}", refused(first), refused(second))
    );
    for malformed in ["", "no-port"] {
        assert_eq!(
            Client::connect(malformed).await.unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }
}

#[tokio::test]
async fn lease_is_lost_when_the_cluster_does_not_answer() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.members[0].client();
    let lease = client.lease(std::time::Duration::from_secs(3)).await.unwrap();
    cluster.members[0].signal(Signal::STOP);
    tokio::time::timeout(PATIENCE, lease.lost()).await.unwrap();
    cluster.members[0].signal(Signal::CONT);
    client.put("key", "the member answers again").await.unwrap();
    assert!(lease.is_lost());
}

#[tokio::test]
async fn clients_of_an_old_and_a_new_cluster_share_no_session() {
    let mut cluster = Cluster::start(1, &[]).await;
    let member = &mut cluster.members[0];
    // Many sessions, so that the new ones have the indexes of old ones.
    let clients = async |member: &crate::cluster::Member| {
        let clients: Vec<Client> = (0..8).map(|_| member.client()).collect();
        for client in &clients {
            client.put("key", "value").await.unwrap();
            client.put("key", "value").await.unwrap();
        }
        clients
    };
    let old = clients(member).await;
    member.kill().await;
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    member.start();
    let mut owners = 0;
    for client in clients(member).await.iter().chain(&old) {
        // A read finds the broken connection, so that no write has an unknown outcome.
        client.get("owner").await.unwrap();
        let own = Txn::new()
            .when(Condition::missing("owner"))
            .then(Op::put("owner", "me"));
        owners += usize::from(client.commit(own).await.unwrap().succeeded);
    }
    assert_eq!(owners, 1);
}
