//! A standby copies a running etcd, and takes over from it.

mod safety;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kvorum_client::proto::etcd::{AlarmMember, AlarmType, AuthUserChangePasswordRequest, DeleteRangeRequest};
use kvorum_client::proto::etcd::{PutRequest, RangeRequest};
use kvorum_client::proto::v1::{FollowPhase, FollowResponse};
use kvorum_client::{Client, WatchItem, WatchOptions, prefix_range};
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::Program::Etcd;
use super::snapshots::write_history;
use super::{add_users, client_as, etcdutl, flags, planned, restore, rounds, start, summary, text};
use crate::call::{Answer, Request, Server};
use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::generate::Draw;
use crate::program::{eventually, run, try_run};

async fn source(count: usize) -> Cluster {
    let mut cluster = planned(count).await;
    (0..count).for_each(|at| start(&mut cluster, at, Etcd, &[]));
    client_as(&cluster.members[0], None).await;
    cluster
}

/// Starts a member of a standby of `source`.
fn start_standby(name: &str, source: &Cluster, more: &[&str]) -> Member {
    let urls = source.endpoints(0).join(",");
    let settings = [
        "--standby-of",
        &urls,
        "--election-timeout=500ms",
        "--heartbeat-interval=100ms",
        "--listen-before-founding=1ms",
    ];
    let mut member = Member::new(name, source.dir.path(), &[&settings, more].concat());
    member.start();
    member
}

async fn state(client: &Client, what: &str, holds: impl Fn(&FollowResponse) -> bool) -> FollowResponse {
    eventually(what, PATIENCE, async || {
        client.follow_status().await.ok().filter(&holds)
    })
    .await
}

/// Waits for a proof, and for a contact that is newer than this call.
async fn in_contact(client: &Client) {
    let since = std::time::Instant::now();
    let is_new = |age_ms: u64| u128::from(age_ms) < since.elapsed().as_millis();
    let is_proved = |state: &FollowResponse| {
        assert_ne!(state.phase(), FollowPhase::Stopped, "{state:?}");
        state.proof_revision != 0 && is_new(state.contact_age_ms) && state.trouble.is_empty()
    };
    state(client, "a proof", is_proved).await;
}

/// Lets the standby compare the hashes. Returns what the command prints.
async fn check(endpoints: &str, more: &[&str]) -> String {
    let line = [&["promote", "--check", "--endpoints", endpoints], more].concat();
    eventually("the check", PATIENCE, async || {
        let ran = try_run(&line).await;
        (ran.code == Some(0)).then_some(ran.stdout)
    })
    .await
}

/// The number of hashes that a member of etcd has computed since its start.
async fn hashes(etcd: &Member) -> u64 {
    use std::io::{Read, Write};
    let address = etcd.client.clone();
    let fetch = move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        // HTTP/1.0 has no chunks, which could split the line.
        stream
            .write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
            .unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    };
    let metrics = tokio::task::spawn_blocking(fetch).await.unwrap();
    let count = metrics
        .lines()
        .find_map(|line| line.strip_prefix("etcd_mvcc_hash_rev_duration_seconds_count "));
    count.unwrap().parse().unwrap()
}

async fn promote(endpoints: &str, more: &[&str]) {
    let line = [&["promote", "--endpoints", endpoints], more].concat();
    // On a busy machine, an election may cancel it.
    eventually("the promotion", PATIENCE, async || {
        try_run(&line).await.stdout.starts_with("Promoted").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_standby_copies_a_random_history_and_takes_over_under_writes() {
    for seed in 0..rounds() {
        let (etcd, mut draw) = (source(1).await, Draw::new(seed));
        let (old, server) = (
            &etcd.members[0],
            Arc::new(Server::connect("etcd", &etcd.endpoints(0)).await),
        );
        write_history(old, &mut draw, &server, None, true).await;
        let new = start_standby("new", &etcd, &["--standby-user=root:root"]);
        in_contact(&client_as(&new, None).await).await;
        // The random requests compact to the newest revision, which no standby is sure to survive.
        write_history(old, &mut draw, &server, None, false).await;
        add_users(old).await;
        let (theirs, ours) = (
            client_as(old, Some("root")).await,
            client_as(&new, Some("root")).await,
        );
        let change = |password: &str| AuthUserChangePasswordRequest {
            name: "app".into(),
            password: password.into(),
            ..Default::default()
        };
        theirs.user_change_password(change("other")).await.unwrap();

        // A linearizable read has every write that etcd has acknowledged.
        let lease = theirs.lease_grant(5, 0).await.unwrap().id;
        for value in 0..20 {
            let put = PutRequest {
                key: "app/leased".into(),
                value: value.to_string().into(),
                lease,
                ..Default::default()
            };
            let revision = theirs.put_request(put).await.unwrap().header.unwrap().revision;
            theirs.lease_keep_alive(lease).await.unwrap();
            let seen = ours.get("app/leased").await.unwrap();
            assert!(
                seen.is_none_or(|kv| kv.mod_revision == revision)
                    && ours.follow_status().await.unwrap().revision >= revision
            );
        }
        theirs.lease_revoke(lease).await.unwrap();
        let compacted = ours.follow_status().await.unwrap().revision - 5;
        theirs.compact(compacted, true).await.unwrap();
        let is_compacted = async || {
            ours.hash_kv(0)
                .await
                .ok()
                .filter(|hash| hash.compact_revision == compacted)
        };
        eventually("the compaction", PATIENCE, is_compacted).await;
        for refused in [
            ours.put("app/k", "v").await.err(),
            ours.lease_keep_alive(1).await.err(),
            ours.txn(deleting()).await.err(),
        ] {
            assert!(refused.unwrap().to_string().contains("kvorum promote"));
        }
        check(&new.client, &["--user=root:root"]).await;
        let shown = run(&["status", "--endpoints", &new.client, "--user=root:root"]).await;
        assert!(
            shown.contains("The lag was") && shown.contains("HashKV was equal"),
            "{shown}"
        );

        theirs.user_change_password(change("app")).await.unwrap();
        let (key, range_end) = prefix_range(b"moving/");
        let start_revision = compacted + 1;
        let mut watcher = ours.watch(WatchOptions {
            key,
            range_end,
            start_revision,
            ..Default::default()
        });
        let (acknowledged, mut writers) = (Arc::new(Mutex::new(BTreeMap::new())), JoinSet::new());
        let token = server.log_in(0, "root", "root").await;
        for writer in 0..4 {
            let (server, token, acknowledged) = (server.clone(), token.clone(), acknowledged.clone());
            writers.spawn(async move {
                for number in 0..100_000 {
                    let put = PutRequest {
                        key: format!("moving/{writer}/{number}").into(),
                        ..Default::default()
                    };
                    let Answer::Put(done) = server.call(0, Request::Put(put.clone()), token.as_deref()).await
                    else {
                        return;
                    };
                    acknowledged
                        .lock()
                        .unwrap()
                        .insert(done.header.unwrap().revision, put.key);
                }
            });
        }
        eventually("writes", PATIENCE, async || {
            (acknowledged.lock().unwrap().len() > 50).then_some(())
        })
        .await;
        promote(&new.client, &["--user=root:root"]).await;
        writers.join_all().await;
        assert_eq!(summary(&new).await, summary(old).await, "seed {seed}");
        assert!(
            theirs
                .put("app/k", "v")
                .await
                .unwrap_err()
                .to_string()
                .contains("corrupt cluster")
        );
        assert_eq!(ours.alarms().await.unwrap().alarms, []);

        let last = ours
            .put("moving/last", "v")
            .await
            .unwrap()
            .header
            .unwrap()
            .revision;
        let mut acknowledged = acknowledged.lock().unwrap().clone();
        acknowledged.insert(last, "moving/last".into());
        let mut watched = BTreeMap::new();
        while !watched.contains_key(&last) {
            if let WatchItem::Events(events) = watcher.next().await.unwrap() {
                watched.extend(
                    events
                        .into_iter()
                        .filter_map(|event| event.kv)
                        .map(|kv| (kv.mod_revision, kv.key)),
                );
            }
        }
        assert_eq!(watched, acknowledged, "seed {seed}");
    }
}

fn deleting() -> kvorum_client::proto::etcd::TxnRequest {
    use kvorum_client::proto::etcd::{RequestOp, TxnRequest, request_op};
    let delete = DeleteRangeRequest {
        key: "app/k".into(),
        ..Default::default()
    };
    let request = Some(request_op::Request::RequestDeleteRange(delete));
    TxnRequest {
        success: vec![RequestOp { request }],
        ..Default::default()
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_standby_of_three_outlives_leaders_and_a_cancelled_promotion() {
    let mut etcd = source(3).await;
    let theirs = client(&etcd.endpoints(0));
    let mut members = vec![start_standby("a", &etcd, &["--open-join"])];
    client_as(&members[0], None).await;
    for name in ["b", "c"] {
        members.push(start_standby(
            name,
            &etcd,
            &["--join-through", &members[0].client.clone(), "--serve-when-voter"],
        ));
        client_as(members.last().unwrap(), None).await;
    }
    let endpoints = members
        .iter()
        .map(|member| member.client.clone())
        .collect::<Vec<_>>();
    let (ours, all) = (
        client(&Vec::from_iter(endpoints.iter().map(String::as_str))),
        endpoints.join(","),
    );
    let write = async |key: &str| {
        eventually("a write to etcd", PATIENCE, async || {
            theirs.put(key.to_owned(), "v").await.ok()
        })
        .await;
        eventually("its copy", PATIENCE, async || ours.get(key.to_owned()).await.ok())
            .await
            .unwrap();
    };

    // Only etcd hears the renewals of this lease.
    let (lease, renewer, mut renewals) = (
        theirs.lease_grant(5, 0).await.unwrap().id,
        theirs.clone(),
        JoinSet::new(),
    );
    theirs
        .put_request(PutRequest {
            key: "leased".into(),
            lease,
            ..Default::default()
        })
        .await
        .unwrap();
    renewals.spawn(async move {
        for _ in 0..3000 {
            drop(renewer.lease_keep_alive(lease).await);
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    });

    // A revision that is larger than an entry.
    for number in 0..50 {
        theirs
            .put(format!("large/{number}{}", "k".repeat(30_000)), "v")
            .await
            .unwrap();
    }
    let (key, range_end) = prefix_range(b"large/");
    theirs
        .delete(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        })
        .await
        .unwrap();
    for at in 0..3 {
        let status = client(&[&etcd.members[at].client]).etcd_status().await.unwrap();
        if status.leader == status.header.unwrap().member_id {
            etcd.members[at].kill().await;
            break;
        }
    }
    write("without etcd's leader").await;
    // Any member leads the command to the leader.
    check(&members[2].client, &[]).await;

    // Another standby's fence prevents or cancels the promotion, and stays.
    let foreign = AlarmMember {
        member_id: 7,
        alarm: AlarmType::Corrupt.into(),
    };
    in_contact(&ours).await;
    theirs.raise_alarm(foreign).await.unwrap();
    let is_cancelled = async || {
        try_run(&["promote", "--endpoints", &all])
            .await
            .stderr
            .contains("another standby")
            .then_some(())
    };
    eventually("the promotion is cancelled", PATIENCE, is_cancelled).await;
    let has_alarms =
        async |alarms: &[AlarmMember]| (theirs.alarms().await.ok()?.alarms == alarms).then_some(());
    eventually("its fence is removed", PATIENCE, async || {
        has_alarms(&[foreign]).await
    })
    .await;
    theirs.disarm(foreign).await.unwrap();

    let proof = ours.follow_status().await.unwrap().proof_revision;
    write("after the proof").await;

    // The leader dies during a promotion, which cannot end while etcd is paused.
    in_contact(&ours).await;
    let running: Vec<usize> = (0..3).filter(|at| etcd.members[*at].is_running()).collect();
    running
        .iter()
        .for_each(|at| etcd.members[*at].signal(Signal::STOP));
    // On a busy machine, the standby may notice the pause first, and refuse.
    drop(ours.follow_promote().await);
    let status = ours.status().await.unwrap();
    let leader = status
        .members
        .iter()
        .find(|member| member.id == status.leader_id)
        .unwrap();
    members
        .iter_mut()
        .find(|member| member.name == leader.name)
        .unwrap()
        .kill()
        .await;
    running
        .iter()
        .for_each(|at| etcd.members[*at].signal(Signal::CONT));
    state(&ours, "the cancellation", |state| {
        state.phase() == FollowPhase::Following
    })
    .await;
    write("without the standby's leader").await;
    assert_eq!(
        ours.follow_status().await.unwrap().proof_revision,
        proof,
        "an election costs no hash"
    );

    // Leases expire only after the promotion.
    in_contact(&ours).await;
    assert_eq!(
        ours.get("leased").await.unwrap(),
        theirs.get("leased").await.unwrap()
    );
    promote(&all, &[]).await;
    eventually("the lease expires", PATIENCE, async || {
        ours.get("leased").await.ok()?.is_none().then_some(())
    })
    .await;
    ours.put("after", "v").await.unwrap();
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_source_that_is_compacted_or_restored_stops_the_standby_unchanged() {
    let mut etcd = source(1).await;
    let (theirs, file) = (etcd.members[0].client(), etcd.dir.path().join("snapshot"));
    let put = async |value: &'static str| theirs.put("key", value).await.unwrap().header.unwrap().revision;
    put("saved").await;
    theirs
        .default_snapshot(&mut std::fs::File::create(&file).unwrap())
        .await
        .unwrap();
    put("followed").await;
    let mut members = ["compacted", "restored"].map(|name| start_standby(name, &etcd, &[]));
    for member in &mut members {
        in_contact(&client_as(member, None).await).await;
        member.kill().await;
    }
    let stops = async |member: &mut Member, words: &str| {
        member.start();
        let ours = member.client();
        // From the first moment on, a linearizable read does not return what etcd no longer has.
        let read = tokio::time::timeout(std::time::Duration::from_secs(3), ours.get("key")).await;
        assert!(!matches!(read, Ok(Ok(_))), "{read:?}");
        let stopped = state(&ours, "the end", |state| state.phase() == FollowPhase::Stopped).await;
        assert!(
            stopped.why.contains(words) && stopped.revision == 3,
            "{stopped:?}"
        );
        let local = RangeRequest {
            key: "key".into(),
            serializable: true,
            ..Default::default()
        };
        assert_eq!(ours.range(local).await.unwrap().kvs[0].value, "followed");
        try_run(&["promote", "--endpoints", &member.client])
            .await
            .failed(1, &[words]);
        assert_eq!(
            try_run(&["status", "--endpoints", &member.client]).await.code,
            Some(5)
        );
        member.kill().await;
    };
    put("missed").await;
    theirs.compact(put("newest").await, true).await.unwrap();
    stops(&mut members[0], "compacted its history").await;

    // The same flags give the same cluster ID, and one write gives the standby's revision.
    etcd.members[0].kill().await;
    std::fs::remove_dir_all(&etcd.members[0].data_dir).unwrap();
    restore(&etcd, 0, Etcd, &file).await;
    start(&mut etcd, 0, Etcd, &[]);
    client_as(&etcd.members[0], None).await;
    put("another history").await;
    stops(&mut members[1], "was restored").await;

    let mut open = start_standby("open", &etcd, &[]);
    in_contact(&client_as(&open, None).await).await;
    add_users(&etcd.members[0]).await;
    let (anonymous, local) = (
        open.client(),
        RangeRequest {
            key: "key".into(),
            serializable: true,
            ..Default::default()
        },
    );
    let is_closed = async || {
        anonymous
            .range(local.clone())
            .await
            .err()
            .filter(|error| error.to_string().contains("user name is empty"))
    };
    eventually("a standby that etcd refuses refuses others", PATIENCE, is_closed).await;
    client_as(&etcd.members[0], Some("root"))
        .await
        .auth_disable(Default::default())
        .await
        .unwrap();
    client_as(&open, None).await;
    open.kill().await;
    open.settings.clear();
    open.refused(&[]).await.failed(1, &["start it with --standby-of"]);

    let mut own = Member::new("own", etcd.dir.path(), &[]);
    own.start();
    client_as(&own, None).await;
    try_run(&["promote", "--endpoints", &own.client])
        .await
        .failed(1, &["is no standby"]);
    own.kill().await;
    own.refused(&["--standby-of", &etcd.members[0].client])
        .await
        .failed(1, &["data of its own"]);

    // A bump leaves a record without a key, which counts in etcd's hash. etcd 3.4 as Debian has it cannot bump.
    if etcdutl(Etcd, &["restore", "--help"])
        .await
        .contains("--bump-revision")
    {
        etcd.members[0].kill().await;
        std::fs::remove_dir_all(&etcd.members[0].data_dir).unwrap();
        let flags = flags(&etcd, 0);
        let known = flags.iter().filter(|flag| {
            ["--name", "--data-dir", "--initial"]
                .iter()
                .any(|known| flag.starts_with(known))
        });
        let line = ["restore", text(&file), "--bump-revision=1000", "--mark-compacted"].into_iter();
        etcdutl(Etcd, &Vec::from_iter(line.chain(known.map(String::as_str)))).await;
        start(&mut etcd, 0, Etcd, &[]);
        client_as(&etcd.members[0], None).await;
        let new = start_standby("bumped", &etcd, &[]);
        in_contact(&client_as(&new, None).await).await;
        theirs.put("other", "v").await.unwrap();
        let revision = put("after the bump").await;
        new.client().get("key").await.unwrap();
        theirs.compact(revision - 1, true).await.unwrap();
        promote(&new.client, &[]).await;
    }
}
