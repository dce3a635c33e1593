//! Several requests with the same name and lease share one key. One that is given up never takes the key from a holder.

use std::time::Duration;

use kvorum_client::Client;
use kvorum_client::proto::election::{CampaignRequest, election_client::ElectionClient};
use kvorum_client::proto::lock::{LockRequest, lock_client::LockClient};
use rustix::process::Signal;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::cluster::{Cluster, PATIENCE};
use crate::program::eventually;

#[derive(Clone, Copy, Debug)]
enum Method {
    Lock,
    Campaign,
}

fn channel(cluster: &Cluster, at: usize) -> Channel {
    let address = format!("http://{}", cluster.members[at].client);
    Endpoint::from_shared(address).unwrap().connect_lazy()
}

/// Sends one request for the key `q/LEASE`. Aborting the task cancels the request.
fn ask(method: Method, channel: &Channel, lease: i64, deadline: Duration) -> JoinHandle<Result<(), Status>> {
    let (channel, name, value) = (channel.clone(), "q".into(), "v".into());
    let mut head = Request::new(());
    head.set_timeout(deadline);
    tokio::spawn(async move {
        match method {
            Method::Lock => {
                let request = head.map(|()| LockRequest { name, lease });
                LockClient::new(channel).lock(request).await.map(drop)
            }
            Method::Campaign => {
                let request = head.map(|()| CampaignRequest { name, lease, value });
                ElectionClient::new(channel).campaign(request).await.map(drop)
            }
        }
    })
}

async fn grant_two(client: &Client) {
    for lease in [1, 2] {
        client.lease_grant(600, lease).await.unwrap();
    }
}

/// Waits until `key` has this version, or is missing if it is 0.
async fn wait_for_version(client: &Client, key: &'static str, version: i64) {
    eventually(&format!("{key} has version {version}"), PATIENCE, async || {
        let found = client.get(key).await.unwrap();
        (found.map_or(0, |kv| kv.version) == version).then_some(())
    })
    .await;
}

#[tokio::test]
async fn holder_keeps_its_key_when_a_repeated_request_runs_out_of_time() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, channel) = (cluster.members[0].client(), channel(&cluster, 0));
    grant_two(&client).await;
    for method in [Method::Lock, Method::Campaign] {
        ask(method, &channel, 1, PATIENCE).await.unwrap().unwrap();
        let created = client.get("q/1").await.unwrap().unwrap().create_revision;
        for step in 1..=60 {
            let deadline = Duration::from_micros(step * step * 2);
            // Either outcome is right.
            let _ = ask(method, &channel, 1, deadline).await.unwrap();
            let found = client.get("q/1").await.unwrap();
            let found = found.map(|kv| kv.create_revision);
            assert_eq!(found, Some(created), "{method:?} with {deadline:?}");
        }
        client.unlock("q/1").await.unwrap();
    }
}

#[tokio::test]
async fn late_withdrawal_from_a_paused_member_leaves_the_key_of_the_retry() {
    let mut cluster = Cluster::start(3, &[]).await;
    cluster.wait_for_setup().await;
    grant_two(&cluster.members[0].client()).await;
    for method in [Method::Lock, Method::Campaign] {
        let healthy = cluster.leader().await;
        let paused = (healthy + 1) % 3;
        let client = cluster.members[healthy].client();
        let channels = [healthy, paused].map(|at| channel(&cluster, at));
        ask(method, &channels[0], 1, PATIENCE).await.unwrap().unwrap();
        let first = ask(method, &channels[1], 2, PATIENCE);
        wait_for_version(&client, "q/2", 1).await;
        cluster.converge().await;
        cluster.members[paused].signal(Signal::STOP);
        first.abort();
        let retry = ask(method, &channels[0], 2, PATIENCE);
        client.unlock("q/1").await.unwrap();
        retry.await.unwrap().unwrap();

        let applied = async || client.status().await.unwrap().applied_index;
        let before = applied().await;
        cluster.members[paused].signal(Signal::CONT);
        eventually("the paused member writes", PATIENCE, async || {
            (applied().await > before).then_some(())
        })
        .await;
        cluster.converge().await;
        assert!(client.get("q/2").await.unwrap().is_some(), "{method:?}");
        client.unlock("q/2").await.unwrap();
    }
}

#[tokio::test]
async fn waiting_key_leaves_the_queue_with_the_request_that_adopted_it() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, channel) = (cluster.members[0].client(), channel(&cluster, 0));
    grant_two(&client).await;
    for method in [Method::Lock, Method::Campaign] {
        ask(method, &channel, 1, PATIENCE).await.unwrap().unwrap();
        let mut requests = Vec::new();
        for version in 1..=3 {
            requests.push(ask(method, &channel, 2, PATIENCE));
            wait_for_version(&client, "q/2", version).await;
        }
        requests.iter().for_each(JoinHandle::abort);
        wait_for_version(&client, "q/2", 0).await;

        // Of two waiting requests, the earlier one is not the last writer. It writes again before it succeeds.
        let first = ask(method, &channel, 2, PATIENCE);
        wait_for_version(&client, "q/2", 1).await;
        let second = ask(method, &channel, 2, PATIENCE);
        wait_for_version(&client, "q/2", 2).await;
        client.unlock("q/1").await.unwrap();
        first.await.unwrap().unwrap();
        second.await.unwrap().unwrap();
        assert!(client.get("q/2").await.unwrap().unwrap().version >= 3);
        client.unlock("q/2").await.unwrap();
    }
}

#[tokio::test]
async fn client_keeps_a_held_lock_when_a_repeated_call_is_dropped() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.members[0].client();
    grant_two(&client).await;
    client.lock("q", 1).await.unwrap();
    let created = client.get("q/1").await.unwrap().unwrap().create_revision;
    for turns in 0..100 {
        // Drops the call at another point each time.
        let later = async {
            for _ in 0..turns * 10 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = client.lock("q", 1) => {}
            () = later => {}
        }
        // This call waits for the release of the dropped one.
        timeout(PATIENCE, client.lock("q", 1)).await.unwrap().unwrap();
        let found = client.get("q/1").await.unwrap().unwrap();
        assert_eq!(found.create_revision, created, "after {turns} turns");
    }
}
