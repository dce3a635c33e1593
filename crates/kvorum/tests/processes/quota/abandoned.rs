//! A write in the log keeps its space and its turn after its caller has given up.

use std::time::Duration;

use kvorum_client::proto::etcd::compare::TargetUnion;
use kvorum_client::proto::etcd::{Compare, TxnRequest};
use rustix::process::Signal;

use super::*;

const ATTEMPTS: usize = 8;
/// All attempts together end before the leader misses its follower.
const CALLER_PATIENCE: Duration = Duration::from_millis(60);

/// Gives up on one write after the other while a cluster of two cannot commit. Returns how many of them have put `key` in the end.
async fn abandon_writes(cluster: &mut Cluster, write: impl AsyncFn(&Client)) -> i64 {
    let leader = cluster.leader().await;
    let follower = &cluster.members[1 - leader];
    let client = cluster.members[leader].client();
    client.put("before", "v").await.unwrap();

    follower.signal(Signal::STOP);
    for _ in 0..ATTEMPTS {
        // No attempt can succeed yet.
        let _ = tokio::time::timeout(CALLER_PATIENCE, write(&client)).await;
    }
    follower.signal(Signal::CONT);

    client.put("after", "v").await.unwrap();
    client.get("key").await.unwrap().map_or(0, |found| found.version)
}

#[tokio::test]
async fn impatient_callers_do_not_pass_the_quota() {
    let mut cluster = Cluster::start(2, &["--quota-bytes=64KiB"]).await;
    let value = incompressible(20_000);
    let applied = abandon_writes(&mut cluster, async |client| {
        drop(client.put("key", value.clone()).await)
    })
    .await;
    assert!(applied <= 3, "{applied} values do not fit");

    // The abandoned writes no longer count twice, so the rest of the room can be used.
    let leader = cluster.leader().await;
    fill(&cluster.members[leader].client(), "rest/{}", 10_000).await;
}

#[tokio::test]
async fn impatient_callers_do_not_bypass_the_queue_of_costly_writes() {
    let mut cluster = Cluster::start(2, &[]).await;
    let put = |key: String| {
        put_op(PutRequest {
            key: key.into(),
            ..PutRequest::default()
        })
    };
    for batch in 0..2 {
        let txn = TxnRequest {
            success: (0..128)
                .map(|number| put(format!("c/{batch}-{number}")))
                .collect(),
            ..TxnRequest::default()
        };
        cluster.members[0].client().txn(txn).await.unwrap();
    }

    // The first comparison fails at its first key, so the transaction only looks costly.
    let is_missing = Compare {
        key: "c/".into(),
        range_end: "c0".into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let costly = TxnRequest {
        compare: vec![is_missing; 128],
        failure: vec![put("key".to_owned())],
        ..TxnRequest::default()
    };
    let applied = abandon_writes(&mut cluster, async |client| {
        drop(client.txn(costly.clone()).await)
    })
    .await;
    // Two have a turn, and two more get one if the member notices late that their callers are gone.
    assert!(applied <= 4, "{applied} costly writes were proposed");

    for member in &cluster.members {
        member.client().txn(costly.clone()).await.unwrap();
    }
}
