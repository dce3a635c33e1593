//! Only retained data counts against the quota.

use crate::cluster::{Cluster, PATIENCE};
use crate::damage::incompressible;
use crate::program::{eventually, run};

const VALUE_BYTES: usize = 100_000;

/// Compacts as Kubernetes does, so that at most half of the quota is retained. Then it stops compacting.
#[tokio::test]
async fn compacted_history_does_not_exhaust_the_quota_and_retained_history_does() {
    let cluster = Cluster::start(1, &["--quota-bytes=2MiB", "--quota-alarm-stays"]).await;
    let member = &cluster.members[0];
    let client = member.client();
    let put = async || client.put("key", incompressible(VALUE_BYTES)).await;
    let mut previous = 1;
    for _ in 0..12 {
        for _ in 0..5 {
            put().await.unwrap();
        }
        client.compact(previous, true).await.unwrap();
        previous += 5;
    }
    eventually("the size in use is that of six versions", PATIENCE, async || {
        let status = member.status().await?;
        (status.db_bytes_in_use as usize / VALUE_BYTES == 6).then_some(())
    })
    .await;

    let error = eventually("a put is refused", PATIENCE, async || put().await.err()).await;
    assert!(error.to_string().contains("space"), "{error}");
}

#[tokio::test]
async fn the_first_write_after_a_compaction_finds_the_room_that_it_made() {
    let cluster = Cluster::start(1, &["--quota-bytes=1MiB", "--quota-alarm-stays"]).await;
    let member = &cluster.members[0];
    let client = member.client();
    let put = async || client.put("key", incompressible(VALUE_BYTES)).await;
    for _ in 0..3 {
        eventually("the alarm is raised", PATIENCE, async || {
            let alarm = client.alarms().await.ok()?.alarms.pop();
            if alarm.is_none() {
                drop(put().await);
            }
            alarm
        })
        .await;
        run(&["alarm", "disarm", "--endpoints", &member.client]).await;

        let newest = client.get("key").await.unwrap().unwrap().mod_revision;
        client.compact(newest, false).await.unwrap();
        // On a slow machine the put may give up before the survey ends, but even then it raises no alarm.
        eventually("a put succeeds", PATIENCE, async || put().await.ok()).await;
        assert_eq!(client.alarms().await.unwrap().alarms, []);
    }
}
