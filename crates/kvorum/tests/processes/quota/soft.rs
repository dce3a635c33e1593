//! The soft quota refuses the prefix that has filled the store, and serves the others.

use kvorum_client::proto::etcd::TxnRequest;

use super::*;

/// Two such values fit between two steps.
const STEP_VALUE_BYTES: usize = 50_000;

async fn start(count: usize, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(count, settings).await;
    cluster.wait_for_setup().await;
    kvorum(&cluster.members[0], "settings set soft-quota 2MiB").await;
    cluster
}

/// Fills a key or a folder until it is refused with these words.
async fn is_stopped(client: &Client, key: &str, words: &str) {
    let error = fill(client, key, STEP_VALUE_BYTES).await;
    assert!(error.to_string().contains(words), "{key}: {error}");
}

async fn compact(client: &Client) {
    client.put("compact_rev_key", "1").await.unwrap();
    let newest = client.get("compact_rev_key").await.unwrap().unwrap().mod_revision;
    client.compact(newest, false).await.unwrap();
}

#[tokio::test]
async fn each_step_refuses_more_and_ends_when_the_store_shrinks() {
    let cluster = start(1, &["--quota-bytes=2560KiB", "--quota-alarm-stays"]).await;
    let member = &cluster.members[0];
    let client = member.client();
    client.put("compact_rev_key", "0").await.unwrap();

    is_stopped(&client, "/r/first/{}", "database space exceeded: /r/first/ holds").await;
    // Kubernetes updates an object with a finalizer before it deletes it.
    let update = async || client.put("/r/first/0", incompressible(STEP_VALUE_BYTES)).await;
    update().await.unwrap();
    is_stopped(&client, "/r/first/0", "/r/first/ holds").await;
    assert_eq!(kvorum(member, "del /r/first/1").await, "1\n");

    // A small request that copies a value counts with that value, also in a branch that does not run.
    let copy = PutRequest {
        key: "/r/first/0".into(),
        ignore_value: true,
        ..PutRequest::default()
    };
    let txn = TxnRequest {
        failure: vec![put_op(copy)],
        ..TxnRequest::default()
    };
    assert_eq!(client.txn(txn).await.unwrap_err().kind(), ErrorKind::NoSpace);

    is_stopped(&client, "/r/second", "/r/second holds").await;
    client.put("/r/quiet", "v").await.unwrap();
    is_stopped(&client, "/r/third", "far above its soft quota").await;
    fill(&client, "/r/third", 2000).await;
    client.put("/r/quiet", "heartbeat").await.unwrap();
    kvorum(member, "lease grant 60s").await;

    compact(&client).await;
    eventually("the first prefix takes updates", PATIENCE, async || {
        update().await.ok()
    })
    .await;
    client.put("/r/second", "v").await.unwrap();
    assert_eq!(client.alarms().await.unwrap().alarms, []);
    finding(member, "prefix-refused", "soft quota").await;
    assert_eq!(
        request("GET", &member.client, "/health", b"").await.unwrap().0,
        200
    );
}

#[tokio::test]
async fn large_neighbour_of_a_rewriter_is_served_by_all_members_and_after_a_restart() {
    let mut cluster = start(3, &[]).await;
    let client = cluster.members[0].client();
    for number in 0..8 {
        client
            .put(format!("quiet/{number}"), incompressible(VALUE_BYTES))
            .await
            .unwrap();
    }
    compact(&client).await;
    is_stopped(&client, "runaway", "mostly as history").await;
    finding(
        &cluster.members[0],
        "quota",
        "stop the client that rewrites runaway",
    )
    .await;

    cluster.members[1].terminate();
    cluster.members[1].ended(PATIENCE).await;
    cluster.members[1].start();
    cluster.converge().await;
    // A measurement during the replay can lack a mebibyte, which spans all steps of so small a quota.
    eventually(
        "the restarted member has measured its store",
        PATIENCE,
        async || {
            let quotas = cluster.members[1].client().settings().await.ok()?.quotas?;
            (quotas.used_bytes >= quotas.soft_quota_bytes).then_some(())
        },
    )
    .await;
    for member in &cluster.members {
        member
            .client()
            .put(format!("quiet/{}", member.name), "v")
            .await
            .unwrap();
        is_stopped(&member.client(), "runaway", "runaway holds").await;
    }

    compact(&client).await;
    let mut number = 0;
    eventually("the rewriter is served again", PATIENCE, async || {
        number += 1;
        client.put(format!("quiet/new-{number}"), "v").await.unwrap();
        client.put("runaway", incompressible(STEP_VALUE_BYTES)).await.ok()
    })
    .await;
}

/// The records of a deletion take about as much space as the small keys themselves.
#[tokio::test]
async fn neighbour_is_served_after_the_culprit_is_deleted_or_its_lease_ends() {
    for has_lease in [false, true] {
        let cluster = start(1, &["--quota-bytes=2560KiB", "--quota-alarm-stays"]).await;
        let client = cluster.members[0].client();
        let lease = if has_lease {
            client.lease_grant(3600, 0).await.unwrap().id
        } else {
            0
        };
        let mut number = 0;
        let refusal = loop {
            let put = |_| {
                number += 1;
                put_op(PutRequest {
                    key: format!("sessions/{number:048}").into(),
                    lease,
                    ..PutRequest::default()
                })
            };
            let txn = TxnRequest {
                success: (0..128).map(put).collect(),
                ..TxnRequest::default()
            };
            if let Err(error) = client.txn(txn).await {
                break error;
            }
            assert!(number < 1_000_000, "nothing stops the sessions");
        };
        assert!(refusal.to_string().contains("sessions/ holds"), "{refusal}");

        let cure = match has_lease {
            true => format!("lease revoke {lease:x}"),
            false => "del sessions/ --prefix --yes".to_owned(),
        };
        kvorum(&cluster.members[0], &cure).await;
        let status = eventually("the deletion is measured", PATIENCE, async || {
            let status = client.status().await.ok()?;
            (status.db_bytes_in_use > 2560 << 10).then_some(status)
        })
        .await;
        client.put("quiet/new", incompressible(2000)).await.unwrap();
        assert_eq!(client.alarms().await.unwrap().alarms, []);
        assert!(
            kvorum(&cluster.members[0], "status")
                .await
                .contains("soft quota: 2MiB")
        );
        assert_eq!(
            finding(&cluster.members[0], "quota", "soft quota").await["severity"],
            "warning"
        );

        client.compact(status.revision, true).await.unwrap();
        eventually("the prefix is served again", PATIENCE, async || {
            client.put("sessions/new", "v").await.ok()
        })
        .await;
    }
}

/// The store keeps such keys several times, so they grow faster than their requests suggest.
#[tokio::test]
async fn burst_of_long_leased_keys_does_not_skip_the_steps() {
    let cluster = start(1, &["--quota-bytes=2560KiB"]).await;
    let client = cluster.members[0].client();
    let lease = client.lease_grant(3600, 0).await.unwrap().id;
    for round in 0.. {
        let put = |number| {
            put_op(PutRequest {
                key: format!("sessions/{round}-{number:04000}").into(),
                lease,
                ..PutRequest::default()
            })
        };
        let txn = TxnRequest {
            success: (0..4).map(put).collect(),
            ..TxnRequest::default()
        };
        if let Err(error) = client.txn(txn).await {
            assert!(error.to_string().contains("sessions/ holds"), "{error}");
            break;
        }
        assert!(round < 1000, "nothing stops the sessions");
    }
    client.put("quiet/new", incompressible(2000)).await.unwrap();
}

/// Each compaction starts a survey, during which the charge for the quota stands still.
#[tokio::test]
async fn creator_is_stopped_although_the_surveys_never_pause() {
    let cluster = start(1, &["--quota-bytes=2560KiB", "--quota-alarm-stays"]).await;
    let client = cluster.members[0].client();
    for number in 0..(2560 << 10) / STEP_VALUE_BYTES {
        compact(&client).await;
        if let Err(error) = client
            .put(format!("runaway/{number}"), incompressible(STEP_VALUE_BYTES))
            .await
        {
            assert!(error.to_string().contains("runaway/ holds"), "{error}");
            client.put("quiet", "v").await.unwrap();
            return;
        }
    }
    panic!("the creator has reached the quota");
}

#[tokio::test]
async fn tiny_values_are_blamed_and_not_a_neighbour_that_compresses_well() {
    let cluster = start(1, &[]).await;
    let member = &cluster.members[0];
    let client = member.client();
    for number in 0..4 {
        client
            .put(format!("zeros/{number}"), vec![0; 1_000_000])
            .await
            .unwrap();
        kvorum(member, "defrag").await;
    }
    client.put("random", incompressible(500_000)).await.unwrap();

    for batch in 0..1000 {
        let put = |number| {
            put_op(PutRequest {
                key: format!("t/{batch}-{number}").into(),
                ..PutRequest::default()
            })
        };
        let txn = TxnRequest {
            success: (0..128).map(put).collect(),
            ..TxnRequest::default()
        };
        if let Err(error) = client.txn(txn).await {
            assert!(error.to_string().contains("t/ holds"), "{error}");
            client.put("zeros/new", "v").await.unwrap();
            client.put("random", "v").await.unwrap();
            return;
        }
    }
    panic!("nothing stops the tiny values");
}

#[tokio::test]
async fn root_is_refused_too_and_only_readers_learn_the_share() {
    let cluster = start(1, &["--bcrypt-cost=4"]).await;
    let member = &cluster.members[0];
    fill(&member.client(), "secret/{}", STEP_VALUE_BYTES).await;
    fill(&member.client(), "secret/0", STEP_VALUE_BYTES).await;
    for line in [
        "user add root:r",
        "user add app:a",
        "role add root",
        "role add app",
        "user grant-role root root",
        "user grant-role app app",
        "etcdctl role grant-permission app readwrite secret/own",
        "auth enable",
    ] {
        kvorum(member, line).await;
    }

    for line in ["put secret/own v", "doctor"] {
        for (user, may_read) in [("root:r", true), ("app:a", false)] {
            let ran = try_kvorum(member, &format!("{line} --user {user}")).await;
            let text = ran.stdout + &ran.stderr;
            assert!(text.contains("soft quota"), "{text}");
            assert_eq!(text.contains("secret/ holds"), may_read, "{text}");
        }
    }
}
