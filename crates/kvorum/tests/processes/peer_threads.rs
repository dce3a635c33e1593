//! A cluster whose connections to peers have threads of their own, as on a machine with many cores.

use crate::cluster::{Cluster, PATIENCE, client};
use crate::program::{eventually, run};
use crate::replacement;

const RECORDS: usize = 600;
const VALUE_BYTES: usize = 20_000;

fn thread_names(pid: u32) -> String {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    names.collect()
}

#[tokio::test]
async fn cluster_with_peer_threads_survives_a_lost_leader_and_replaces_it_by_a_snapshot() {
    let settings = [&replacement::SETTINGS[..], &["--peer-threads", "4"]].concat();
    let mut cluster = Cluster::start(3, &settings).await;
    for first in 0..3 {
        let writer = client(&cluster.endpoints(first));
        for n in (first..RECORDS).step_by(3) {
            let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..))
                .take(VALUE_BYTES)
                .collect();
            writer.put(format!("fill/{n}"), value).await.unwrap();
        }
    }

    let lost = cluster.leader().await;
    if cfg!(target_os = "linux") {
        assert!(thread_names(cluster.members[lost].pid()).contains("peer-3\n"));
    }
    cluster.members[lost].kill().await;
    std::fs::remove_dir_all(&cluster.members[lost].data_dir).unwrap();
    let leader = cluster.leader().await;
    let follower = 3 - lost - leader;
    let forwarding = cluster.members[follower].client();
    forwarding.put("after", "failover").await.unwrap();
    eventually("the leader's log begins later", PATIENCE, async || {
        (cluster.members[leader].status().await?.first_index > 1).then_some(())
    })
    .await;

    let (name, endpoint) = (&cluster.members[lost].name, &cluster.members[leader].client);
    run(&["member", "replace", name, "--endpoints", endpoint]).await;
    cluster.members[lost].start();
    let successor = &cluster.members[lost];
    let status = eventually("the successor has all keys", PATIENCE, async || {
        let status = successor.status().await?;
        (status.keys as usize == RECORDS + 1).then_some(status)
    })
    .await;
    assert!(status.first_index > 1, "it got a snapshot, not the log");
    cluster.check_agreement().await;

    for member in &mut cluster.members {
        member.terminate();
        assert!(member.ended(PATIENCE).await.success());
    }
}
