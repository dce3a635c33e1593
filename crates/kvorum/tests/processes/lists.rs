//! Long lists, and the index of live keys behind them.

mod chunks;

use kvorum_client::proto::etcd::{PutRequest, RangeRequest};

use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::http::request;
use crate::program::{eventually, run};

async fn wait_for_index(member: &mut Member) {
    member.wait_for_status().await;
    eventually("the index is rebuilt", PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
        let bytes = page
            .lines()
            .find_map(|line| line.strip_prefix("kvorum_key_index_bytes "))?;
        (bytes != "0").then_some(())
    })
    .await;
}

/// The first page of each readable part comes from a range request, and its rest from a stream or from more pages of keys.
#[tokio::test]
async fn commands_list_each_key_once_across_pages_parts_and_limits() {
    let cluster = Cluster::start(1, &[]).await;
    let (file, endpoint) = (cluster.dir.path().join("keys"), &cluster.members[0].client);
    let kvorum = async |line: &str| {
        let line = format!("{line} --endpoints {endpoint}");
        run(&line.split(' ').collect::<Vec<_>>()).await
    };
    let folder = |name: &'static str, keys: usize| (0..keys).map(move |n| format!("app/{name}/{n:04}"));
    let readable: Vec<String> = folder("a", 8200).chain(folder("c", 200)).collect();
    let keys = readable.iter().cloned().chain(folder("b", 1));
    let lines = keys.map(|key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}\n"));
    std::fs::write(&file, lines.collect::<String>()).unwrap();
    for line in [
        &format!("import {}", file.display()),
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add app",
        "role grant-permission app read app/a/ --prefix",
        "role grant-permission app read app/c/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        kvorum(line).await;
    }

    for command in ["get --prefix", "ls"] {
        for limit in [128, 129, 8200, 8399, 9000] {
            let printed = kvorum(&format!("{command} app/ --limit {limit} --user ann:pw -o json")).await;
            let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
            let keys = printed["kvs"].as_array().unwrap().iter();
            let keys = keys.map(|record| record["key"].as_str().unwrap());
            assert!(keys.eq(readable.iter().take(limit)), "{command}, limit {limit}");
            assert_eq!(printed["count"], readable.len());
        }
    }
}

/// `bench` verifies each record. The response has many pieces, and each piece many frames.
#[tokio::test]
async fn a_long_list_is_whole_and_an_idle_member_rebuilds_its_index() {
    let mut cluster = Cluster::start(1, &["--memtable-bytes=1MiB"]).await;
    let member = &mut cluster.members[0];
    let bench = format!(
        "bench range --endpoints {} --key-space 1050 --range-keys 1050 --value-size 2000 --versions 3 --fill-puts 100 \
         --in-flight 2 --duration 3s --warmup 0s",
        member.client
    );
    run(&bench.split(' ').collect::<Vec<_>>()).await;
    member.kill().await;
    member.start();
    wait_for_index(member).await;
    member.client().get("any").await.unwrap();
    let records = member.local_records("bench/").await;
    assert_eq!(records.len(), 1050);
    assert!(records.iter().all(|kv| kv.version == 3));
}

/// A list announces its size from the index, which is built without reading the values that lie in files of their own.
#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn large_objects_are_listed_after_a_snapshot_and_after_a_restart() {
    let mut cluster = Cluster::start(3, &["--memtable-bytes=1MiB"]).await;
    cluster.members[2].kill().await;
    let writer = client(&cluster.endpoints(0));
    let lease = writer.lease_grant(600, 0).await.unwrap().id;
    let value = |n: usize| vec![n as u8; 2_000 + 40 * n];
    for n in 0..600 {
        let put = PutRequest {
            key: format!("object/{n:03}").into(),
            value: value(n).into(),
            lease: if n % 2 == 0 { lease } else { 0 },
            ..PutRequest::default()
        };
        writer.put_request(put).await.unwrap();
    }
    for restarted in [2, 0] {
        if cluster.members[restarted].is_running() {
            cluster.members[restarted].kill().await;
        }
        cluster.members[restarted].start();
        cluster.converge().await;
        cluster.members[2].wait_for_log("installed a snapshot").await;
        wait_for_index(&mut cluster.members[restarted]).await;
        let reader = cluster.members[restarted].client();
        for limit in [500, 600] {
            let (key, range_end) = kvorum_client::prefix_range(b"object/");
            let request = RangeRequest {
                key,
                range_end,
                limit,
                ..RangeRequest::default()
            };
            let kvs = reader.range(request.clone()).await.unwrap().kvs;
            assert!(
                kvs.iter()
                    .map(|kv| kv.value.to_vec())
                    .eq((0..limit as usize).map(value))
            );
            assert!(reader.range_stream(request).await.unwrap().kvs == kvs);
        }
    }
    cluster.check_agreement().await;
}
