//! A restart forgets nothing: neither who may ask, nor what was answered before.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

use crate::cluster::{Cluster, PATIENCE, SHORT_TIMERS, client};
use crate::http::request;
use crate::program::{command, eventually, run};

/// Puts that a restarted member applies again: enough for many requests meanwhile.
const TRANSACTIONS: usize = 300;
const PUTS: usize = 100;

async fn fill(cluster: &Cluster) {
    let client = client(&cluster.endpoints(0));
    for n in 0..TRANSACTIONS {
        let put = |at: usize| kvorum_client::proto::etcd::RequestOp {
            request: Some(kvorum_client::proto::etcd::request_op::Request::RequestPut(
                kvorum_client::proto::etcd::PutRequest {
                    key: format!("k/{n}/{at}").into(),
                    value: "v".into(),
                    ..Default::default()
                },
            )),
        };
        let txn = kvorum_client::proto::etcd::TxnRequest {
            success: (0..PUTS).map(put).collect(),
            ..Default::default()
        };
        client.txn(txn).await.unwrap();
    }
}

/// What a caller without credentials tries, and what it would see.
const STRANGERS_REQUESTS: [(&str, &str, &str); 5] = [
    (
        "POST",
        "/v3/kv/range",
        r#"{"key":"ay8wLzA=","serializable":true}"#,
    ),
    ("POST", "/v3/maintenance/hashkv", "{}"),
    ("POST", "/v3/maintenance/snapshot", "{}"),
    ("GET", "/kv/k%2F0%2F0", ""),
    ("POST", "/v3/lease/leases", "{}"),
];

/// Asks without credentials until the member says that it wants some; nothing is answered before.
async fn ask_as_stranger(address: &str) {
    eventually("the member asks for credentials", PATIENCE, async || {
        let mut is_asked = true;
        for (method, path, body) in STRANGERS_REQUESTS {
            let ask = request(method, address, path, body.as_bytes());
            let Ok(Ok((status, text))) = tokio::time::timeout(Duration::from_secs(2), ask).await else {
                is_asked = false;
                continue;
            };
            // A stream's answer begins with 200, and its error follows.
            let is_refused = status != 200 || text.contains("\"error\"");
            assert!(is_refused, "{path} without credentials: {status} {text:.200}");
            is_asked &= text.contains("user name is empty") || text.contains("authentication is on");
        }
        is_asked.then_some(())
    })
    .await;
}

/// Once, a member that had just started took authentication for switched off until it had applied its log.
#[tokio::test]
async fn restarted_member_answers_nobody_without_credentials() {
    let mut cluster = Cluster::start(3, &["--bcrypt-cost", "4"]).await;
    let all = cluster.endpoints(0).join(",");
    fill(&cluster).await;
    for args in [
        &["user", "add", "root:r"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        run(&[args, &["--endpoints", &all]].concat()).await;
    }
    for member in &cluster.members {
        ask_as_stranger(&member.client).await;
    }
    // One alone, killed and stopped.
    cluster.members[1].kill().await;
    cluster.members[1].start();
    ask_as_stranger(&cluster.members[1].client).await;
    cluster.members[1].terminate();
    cluster.members[1].end(PATIENCE).await;
    cluster.members[1].start();
    ask_as_stranger(&cluster.members[1].client).await;
    // All, of which one comes back first: it has no majority.
    for member in &mut cluster.members {
        member.kill().await;
    }
    cluster.members[2].start();
    ask_as_stranger(&cluster.members[2].client).await;
    cluster.members[0].start();
    cluster.members[1].start();
    for member in &cluster.members {
        ask_as_stranger(&member.client).await;
    }
}

/// The revision of this member's own state, as a local read and as a new watch see it.
async fn shown(address: &str) -> Option<(i64, usize)> {
    let read = br#"{"key":"ay8=","range_end":"azA=","serializable":true,"keys_only":true,"limit":1}"#;
    let (status, text) = request("POST", address, "/v3/kv/range", read).await.ok()?;
    let answer: Value = serde_json::from_str(&text).ok().filter(|_| status == 200)?;
    let revision = answer["header"]["revision"].as_str()?.parse().ok()?;
    let count = answer["count"].as_str().unwrap_or("0").parse().ok()?;
    Some((revision, count))
}

/// Once, a restarted member answered local reads from the state of its last flush, thousands of revisions back.
#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn local_reads_never_go_back_over_restarts() {
    let mut cluster = Cluster::start(3, &[]).await;
    fill(&cluster).await;
    let writer = {
        let client = client(&cluster.endpoints(0));
        tokio::spawn(async move {
            for n in 0..=u64::MAX {
                client.put(format!("k/more/{n}"), "v").await.unwrap();
            }
        })
    };
    for (at, by_signal) in [(0, false), (1, true), (2, false), (0, true)] {
        let address = cluster.members[at].client.clone();
        let mut newest = (0, 0);
        let mut look = async |looks: usize| {
            for _ in 0..looks {
                let seen = eventually("a local read is answered", PATIENCE, async || {
                    shown(&address).await
                })
                .await;
                assert!(
                    seen.0 >= newest.0 && seen.1 >= newest.1,
                    "{seen:?} after {newest:?}"
                );
                newest = seen;
            }
        };
        look(50).await;
        if by_signal {
            cluster.members[at].terminate();
            cluster.members[at].end(PATIENCE).await;
        } else {
            cluster.members[at].kill().await;
        }
        cluster.members[at].start();
        look(50).await;
    }
    writer.abort();
    assert!(writer.await.unwrap_err().is_cancelled(), "the writer went on");
}

/// The last write was acknowledged by members that are lost with their disks. The survivor was killed, too.
#[tokio::test]
async fn last_survivor_keeps_the_last_write() {
    let mut cluster = Cluster::start(3, &[]).await;
    // A follower need not have what the other two acknowledged.
    let survivor = cluster.leader().await;
    let written = client(&cluster.endpoints(0));
    for n in 0..20 {
        written.put(format!("k{n}"), "v").await.unwrap();
    }
    // At once: the survivor does not know yet that the last entry is committed.
    for member in &mut cluster.members {
        member.kill().await;
    }
    let from = cluster.members[survivor].data_dir.to_str().unwrap().to_owned();
    let to = cluster.dir.path().join("anew");
    let restore = [
        "restore",
        &from,
        "--data-dir",
        to.to_str().unwrap(),
        "--name",
        "anew",
    ];
    cluster.members[survivor].start();
    let address = cluster.members[survivor].client.clone();
    eventually("it runs", PATIENCE, async || {
        request("GET", &address, "/livez", b"").await.ok()
    })
    .await;
    crate::program::try_run(&restore)
        .await
        .failed(1, &[&from, "stop that member first"]);
    cluster.members[survivor].kill().await;
    let before = std::fs::read(cluster.members[survivor].data_dir.join("identity")).unwrap();
    run(&restore).await;
    let after = std::fs::read(cluster.members[survivor].data_dir.join("identity")).unwrap();
    assert_eq!(before, after);

    let mut anew = crate::cluster::Member::new("anew", cluster.dir.path(), &[]);
    anew.start();
    anew.wait_for_status().await;
    let records = anew.client().get("k19").await.unwrap();
    assert_eq!(records.map(|kv| kv.value), Some("v".into()));
    assert_eq!(anew.local_records("k").await.len(), 20);
}

/// The end of its log is in doubt and nobody is there to ask. It once said nothing, or that it does not answer.
#[tokio::test]
async fn lone_survivor_says_why_it_refuses_and_what_to_do() {
    let mut cluster = Cluster::start(3, &[]).await;
    cluster.wait_for_setup().await;
    let survivor = cluster.leader().await;
    for other in [1, 2] {
        cluster.members[(survivor + other) % 3].signal(rustix::process::Signal::STOP);
    }
    let writer = {
        let client = cluster.members[survivor].client();
        tokio::spawn(async move {
            for n in 0..=u64::MAX {
                let _ = client.put(format!("k{n}"), "v").await;
            }
        })
    };
    eventually("an uncommitted entry is on disk", PATIENCE, async || {
        let status = cluster.members[survivor].status().await?;
        (status.persisted_index > status.commit_index).then_some(())
    })
    .await;
    // While writes are under way: it has entries of which it does not know whether they are committed.
    cluster.members[survivor].kill().await;
    writer.abort();
    for member in &mut cluster.members {
        if member.is_running() {
            member.kill().await;
        }
    }
    let member = &mut cluster.members[survivor];
    let before = std::fs::read_to_string(&member.log).unwrap().len();
    member.start_as(member.command(&SHORT_TIMERS));
    let log = async || std::fs::read_to_string(&member.log).unwrap().split_off(before);
    let restore = format!("kvorum restore {} --data-dir", member.data_dir.display());
    let told = eventually("its log names the way out", PATIENCE, async || {
        Some(log().await).filter(|log| log.contains(&restore))
    })
    .await;
    assert!(!told.contains("published local member"), "{told}");
    let address = member.client.as_str();
    let why = ["no majority has confirmed the last", "`kvorum recover`"];
    let status = ["status", "--endpoints", address];
    let get = [
        "get",
        "k1",
        "--serializable",
        "--timeout",
        "2s",
        "--endpoints",
        address,
    ];
    let doctor = ["doctor", "--timeout", "2s", "--endpoints", address];
    let (status, read, doctor) = tokio::join!(
        crate::program::try_run(&status),
        crate::program::try_run(&get),
        crate::program::try_run(&doctor)
    );
    assert!(
        why.iter().all(|words| doctor.stdout.contains(words)),
        "{doctor:?}"
    );
    assert_eq!(status.code, Some(5), "{status:?}");
    assert!(
        why.iter().all(|words| status.stdout.contains(words)),
        "{status:?}"
    );
    read.failed(5, &why);
    let (code, text) = request("GET", address, "/readyz?verbose", b"").await.unwrap();
    assert_eq!(code, 503);
    assert!(
        text.contains("[-]serializable_read failed: etcdserver: no leader (no majority"),
        "{text}"
    );
    assert_eq!(log().await.matches(&restore).count(), 1);
    check_probes_without_quorum(address).await;
}

/// A member whose log has an uncommitted end is alive and describes itself, but shows no keys.
async fn check_probes_without_quorum(address: &str) {
    for path in ["/livez", "/health?serializable=true", "/metrics", "/version"] {
        let (code, text) = request("GET", address, path, b"").await.unwrap();
        assert_eq!(code, 200, "{path}: {text}");
    }
    let status = eventually("it has applied its committed entries", PATIENCE, async || {
        let (code, text) = request("POST", address, "/v3/maintenance/status", b"{}")
            .await
            .ok()?;
        (code == 200).then_some(text)
    })
    .await;
    assert!(status.contains("no majority has confirmed"), "{status}");
    let listed = crate::program::try_run(&["member", "list", "--endpoints", address]).await;
    assert!(listed.stdout.contains("n3"), "{listed:?}");
    for (path, expected) in [
        ("/v3/cluster/member/list", "\"n3\""),
        ("/v3/maintenance/snapshot", "no majority has confirmed"),
        ("/v3/maintenance/hashkv", "no majority has confirmed"),
    ] {
        let (_, text) = request("POST", address, path, b"{}").await.unwrap();
        assert!(text.contains(expected), "{path}: {text:.200}");
    }
}

/// An idle cluster's last write is marked as committed on each disk: a lone survivor serves it by itself.
#[tokio::test]
async fn lone_survivor_serves_what_was_written_before_the_others_were_lost() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    let all = client(&cluster.endpoints(0));
    all.put("k", "v").await.unwrap();
    // The first one that stops, and no leader: a successor's first entry would reach it too late to be known as committed.
    let survivor = (cluster.leader().await + 1) % 3;
    cluster.wait_for_setup().await;
    for at in [survivor, (survivor + 1) % 3, (survivor + 2) % 3] {
        cluster.members[at].terminate();
        cluster.members[at].end(PATIENCE).await;
    }
    cluster.members[survivor].start();
    let file = cluster.dir.path().join("saved");
    let address = cluster.members[survivor].client.clone();
    eventually("the survivor's state can be saved", PATIENCE, async || {
        let save = [
            "snapshot",
            "save",
            file.to_str().unwrap(),
            "--allow-stale",
            "--endpoints",
            &address,
        ];
        let output = command(save).output().await.unwrap();
        output.status.success().then_some(())
    })
    .await;
    let value = BASE64.encode("k");
    let read = format!(r#"{{"key":"{value}","serializable":true}}"#);
    let (_, text) = request("POST", &address, "/v3/kv/range", read.as_bytes())
        .await
        .unwrap();
    assert!(text.contains(&BASE64.encode("v")), "{text}");
}
