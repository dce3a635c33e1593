//! An idle member sleeps, and still does what is due.

use std::time::{Duration, Instant};

use kvorum_client::proto::etcd::watch_client::WatchClient;
use kvorum_client::proto::etcd::{PutRequest, WatchRequest};
use tonic::transport::Channel;

use crate::cluster::{Cluster, PATIENCE};
use crate::program::eventually;

/// How often the living threads of a process have gone to sleep. A loaded machine does not raise this count.
fn sleeps(pid: u32) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let counts = threads.filter_map(|thread| {
        let status = std::fs::read_to_string(thread.ok()?.path().join("status")).ok()?;
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        count.trim().parse::<u64>().ok()
    });
    counts.sum()
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn idle_member_with_open_watches_wakes_at_most_30_times_a_second() {
    let cluster = Cluster::start(1, &[]).await;
    let member = &cluster.members[0];
    let channel = Channel::from_shared(format!("http://{}", member.client)).unwrap();
    let mut watches = WatchClient::new(channel.connect().await.unwrap());
    let mut streams = Vec::new();
    for _ in 0..20 {
        // Kubernetes' watches require a leader.
        let mut request = tonic::Request::new(tokio_stream::pending::<WatchRequest>());
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        streams.push(watches.watch(request).await.unwrap());
    }

    let client = member.client();
    client.put("k", "v").await.unwrap();
    eventually("the member sleeps", PATIENCE, async || {
        // A request must not leave a timer running.
        client.get("k").await.unwrap();
        let started = Instant::now();
        let before = sleeps(member.pid());
        tokio::time::sleep(Duration::from_secs(2)).await;
        let count = sleeps(member.pid()).checked_sub(before)?;
        let rate = count as f64 / started.elapsed().as_secs_f64();
        println!("{rate:.0} wake-ups a second");
        (rate <= 30.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn member_with_long_heartbeats_serves_requests_and_finishes_a_physical_compaction() {
    let cluster = Cluster::start(1, &["--heartbeat-interval=10s", "--election-timeout=50s"]).await;
    let client = cluster.members[0].client();
    let lease = client.lease_grant(600, 0).await.unwrap().id;
    let put = PutRequest {
        key: "k".into(),
        lease,
        ..PutRequest::default()
    };
    client.put_request(put).await.unwrap();
    assert!(client.get("k").await.unwrap().is_some());
    client.lease_keep_alive(lease).await.unwrap();
    let revoked = client.lease_revoke(lease).await.unwrap();
    assert!(client.get("k").await.unwrap().is_none());
    client
        .compact(revoked.header.unwrap().revision, true)
        .await
        .unwrap();
}
