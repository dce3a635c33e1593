//! Long lists, and the index of live keys behind them.

use crate::cluster::{Cluster, PATIENCE};
use crate::http::request;
use crate::program::{eventually, run};

/// `bench` verifies each record. The response has many pieces, and each piece many frames.
#[tokio::test]
async fn a_long_list_is_whole_and_an_idle_member_rebuilds_its_index() {
    let mut cluster = Cluster::start(1, &["--memtable-bytes=1MiB"]).await;
    let member = &mut cluster.members[0];
    let bench = format!(
        "bench range --endpoints {} --key-space 1050 --range-keys 1050 --value-size 2000 --versions 3 --fill-puts 100 \
         --in-flight 2 --seconds 3 --warmup 0s",
        member.client
    );
    run(&bench.split(' ').collect::<Vec<_>>()).await;
    member.kill().await;
    member.start();
    member.wait_for_status().await;
    eventually("the index is rebuilt", PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
        let bytes = page
            .lines()
            .find_map(|line| line.strip_prefix("kvorum_key_index_bytes "))?;
        (bytes != "0").then_some(())
    })
    .await;
    member.client().get("any").await.unwrap();
    let records = member.local_records("bench/").await;
    assert_eq!(records.len(), 1050);
    assert!(records.iter().all(|kv| kv.version == 3));
}
