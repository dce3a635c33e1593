//! Only retained data counts against the quota, and a full store refuses the prefix that filled it.

mod abandoned;
mod setting;
mod soft;

use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::{PutRequest, RequestOp};
use kvorum_client::{Client, Error, ErrorKind};
use serde_json::Value;

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::damage::incompressible;
use crate::http::request;
use crate::program::{Ran, eventually, run, try_run};

const VALUE_BYTES: usize = 100_000;

async fn try_kvorum(member: &Member, line: &str) -> Ran {
    try_run(&Vec::from_iter(
        line.split(' ').chain(["--endpoints", &member.client]),
    ))
    .await
}

async fn kvorum(member: &Member, line: &str) -> String {
    let ran = try_kvorum(member, line).await;
    assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    ran.stdout
}

fn put_op(put: PutRequest) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

/// Puts values of this size until one is refused for space. `{}` in the key is a counter.
async fn fill(client: &Client, key: &str, value_bytes: usize) -> Error {
    for number in 0..1000 {
        let key = key.replace("{}", &number.to_string());
        if let Err(error) = client.put(key, incompressible(value_bytes)).await {
            assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
            return error;
        }
    }
    panic!("nothing stops the puts to {key}");
}

/// Waits for the finding of `doctor` with this code and these words.
async fn finding(member: &Member, code: &str, words: &str) -> Value {
    eventually(&format!("doctor finds {code}: {words}"), PATIENCE, async || {
        let report: Value = serde_json::from_str(&try_kvorum(member, "doctor -o json").await.stdout).ok()?;
        let is_meant = |found: &&Value| found["code"] == code && found.to_string().contains(words);
        report["findings"].as_array()?.iter().find(is_meant).cloned()
    })
    .await
}

#[tokio::test]
async fn queued_writes_do_not_pass_the_quota() {
    let cluster = Cluster::start(1, &["--quota-bytes=2MiB"]).await;
    let client = cluster.members[0].client();
    let mut puts = tokio::task::JoinSet::new();
    for number in 0..60 {
        let client = client.clone();
        puts.spawn(async move {
            client
                .put(format!("k/{number}"), incompressible(VALUE_BYTES))
                .await
        });
    }
    let passed = puts.join_all().await.iter().flatten().count();
    assert_eq!(passed, (2 << 20) / VALUE_BYTES);
}

#[tokio::test]
async fn warning_names_the_resource_of_kubernetes_without_any_setting() {
    let cluster = Cluster::start(1, &["--quota-bytes=2MiB"]).await;
    let member = &cluster.members[0];
    let client = member.client();
    for key in ["compact_rev_key", "/registry/pods/web"] {
        client.put(key, "1").await.unwrap();
    }
    for number in 0..18 {
        client
            .put(format!("/registry/reports/{number}"), incompressible(VALUE_BYTES))
            .await
            .unwrap();
    }

    let named = "/registry/reports/ holds 99% of the store, mostly as live keys";
    let found = finding(member, "quota", named).await;
    assert!(found["advice"].to_string().contains("delete the keys"), "{found}");
    member.wait_for_log(named).await;
    let usage = kvorum(member, "du").await;
    assert!(
        usage.contains("%  /registry/reports/\n") && usage.contains(named),
        "{usage}"
    );
    kvorum(member, "status").await;

    kvorum(member, "lease grant 1h").await;
    let samples = [
        r#"condition="space-low",severity="warning"} 1"#,
        r#"kvorum_resource_used{resource="leases"} 1"#,
    ];
    eventually("the alerts have their samples", PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
        samples.iter().all(|sample| page.contains(sample)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn doctor_warns_of_leaked_leases_and_no_grant_is_refused() {
    let cluster = Cluster::start(1, &["--memory-budget=8MiB"]).await;
    let member = &cluster.members[0];
    let leak = async |count: u32| {
        let load = "bench lease --reads 0 --duration 1h --warmup 0s --in-flight 100 --connections 1";
        kvorum(member, &format!("{load} --calls-max {count}")).await;
    };
    leak(6_000).await;
    finding(member, "near-limit", "leases at 6000 of 7626").await;

    leak(2_000).await;
    assert_eq!(member.client().leases().await.unwrap().leases.len(), 8_000);
}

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
