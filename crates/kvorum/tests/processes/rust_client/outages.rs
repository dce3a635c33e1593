//! Clients and commands whose members hang, lose their quorum, change their role, or are replaced.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_client::{Client, ErrorKind, Options, Update, WatchItem, WatchOptions, Watcher};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::balancer::primary_and_standby;
use crate::cluster::{Cluster, Member, PATIENCE, client, turn};
use crate::damage::{can_mount, with_mount};
use crate::program::{Ran, clean, command, eventually, try_run};
use crate::sites::{caught_up, done, scratch};

/// A proxy that passes each connection to the next of `targets`, after `delay`. The last target gets all further ones.
async fn proxy(targets: &[&Member], delay: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let targets: Vec<String> = targets.iter().map(|member| member.client.clone()).collect();
    tokio::spawn(async move {
        let mut next = 0;
        while let Ok((mut near, _)) = listener.accept().await {
            let target = targets[next.min(targets.len() - 1)].clone();
            next += 1;
            tokio::spawn(async move {
                sleep(delay).await;
                copy_bidirectional(&mut near, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    address
}

#[tokio::test]
async fn hung_server_hides_no_other_endpoint_and_no_other_address_of_its_name() {
    let cluster = Cluster::start(1, &[]).await;
    let working = cluster.members[0].client.clone();
    let hung = working.replace("127.0.0.1", "127.0.0.2");
    let _listener = TcpListener::bind(&hung).await.unwrap();

    // An attempt at the hung server would use up the whole call.
    let options = Options {
        endpoints: vec![hung, working],
        timeout: PATIENCE,
        attempt_timeout: PATIENCE,
        ..Options::default()
    };
    Client::new(options).unwrap().put("key", "1").await.unwrap();

    if !can_mount(&cluster.dir.path().join("mount")).await {
        return;
    }
    // The resolver puts 127.0.0.1 first, so this time that address hangs.
    let mut named = Member::new("named", cluster.dir.path(), &[]);
    let _listener = TcpListener::bind(&named.client).await.unwrap();
    let name = named.client.replace("127.0.0.1", "store.test");
    named.client = named.client.replace("127.0.0.1", "127.0.0.2");
    named.start();
    named.wait_for_status().await;
    let hosts = cluster.dir.path().join("hosts");
    fs::write(&hosts, "127.0.0.1 store.test\n127.0.0.2 store.test\n").unwrap();
    let put = command(["put", "key", "1", "--timeout=30s", "--endpoints", &name]);
    let mut put = with_mount("--bind \"$HOSTS\"", "/etc/hosts".as_ref(), put.as_std());
    clean(put.env("HOSTS", hosts).env("RESOLV_MULTI", "on"));
    let ran = Ran::of(put).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
}

#[tokio::test]
async fn writes_find_a_slow_primary_and_wait_for_a_late_balancer() {
    let (_turn, dir) = (turn().await, scratch());
    let (primary, standby) = primary_and_standby(dir.path()).await;
    let slow = proxy(&[&primary], Duration::from_millis(1300)).await;
    done(&primary, "put key 2").await;
    let both = format!("{},{slow}", standby.client);
    let ran = try_run(&["put", "key", "3", "--timeout=30s", "--endpoints", &both]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");

    // On a busy machine, a write can miss the few seconds after a switchover. The sites then switch again.
    let mut sites = [&primary, &standby];
    eventually("a write follows the balancer", PATIENCE, async || {
        let [old, new] = sites;
        sites.reverse();
        let balanced = client(&[&proxy(&[old, old, new], Duration::ZERO).await]);
        caught_up(new, old).await;
        done(new, "promote").await;
        balanced.put("key", "4").await.ok()
    })
    .await;
}

#[tokio::test]
async fn doctor_does_not_wait_for_a_site_that_refuses_connections() {
    let (_turn, dir) = (turn().await, scratch());
    let (primary, mut standby) = primary_and_standby(dir.path()).await;
    standby.kill().await;
    let both = format!("{},{}", primary.client, standby.client);
    eventually("doctor names the endpoint", PATIENCE, async || {
        let ran = try_run(&["doctor", "--timeout=10m", "--endpoints", &both]).await;
        ran.stdout.contains("accepts no connections").then_some(())
    })
    .await;
}

#[tokio::test]
async fn watch_at_a_standby_says_that_it_cannot_copy_and_still_replays() {
    let (_turn, dir) = (turn().await, scratch());
    let (mut primary, standby) = primary_and_standby(dir.path()).await;
    let store = standby.client();
    let mut watcher = store.start_watch(WatchOptions::key("idle")).await.unwrap();
    let mut reports = async |expected: Option<bool>| {
        eventually("the watcher reports the standby's state", PATIENCE, async || {
            if let Ok(item) = timeout(Duration::from_millis(100), watcher.next()).await {
                item.unwrap();
            }
            let is_stall = store
                .trouble()
                .map(|trouble| trouble.message.contains("is a standby that cannot copy"));
            (is_stall == expected).then_some(())
        })
        .await;
    };
    let mut first = store.start_watch(WatchOptions::key("key")).await.unwrap();
    done(&primary, "put key 2").await;
    let revision = next_change(&mut first).await;

    primary.kill().await;
    reports(Some(true)).await;
    let mut replay = standby.client().watch(WatchOptions {
        start_revision: revision,
        ..WatchOptions::key("key")
    });
    assert_eq!(next_change(&mut replay).await, revision);

    primary.start();
    reports(None).await;
}

/// The revision of the watcher's next event.
async fn next_change(watcher: &mut Watcher) -> i64 {
    eventually("an event arrives", PATIENCE, async || {
        match timeout(PATIENCE, watcher.next()).await.unwrap().unwrap() {
            WatchItem::Events(events) => events[0].kv.as_ref().map(|record| record.mod_revision),
            _ => None,
        }
    })
    .await
}

#[tokio::test]
async fn streams_notice_a_rebuilt_cluster_but_not_a_restart() {
    let mut cluster = Cluster::start(1, &[]).await;
    let told = cluster.dir.path().join("told");
    let member = &mut cluster.members[0];
    let store = member.client();
    store.put("key", "old").await.unwrap();
    let mut updates = store.follow("key");
    let mut next = async || timeout(PATIENCE, updates.next()).await.unwrap().unwrap().unwrap();
    assert!(matches!(next().await, Update::State { .. }));
    let mut watcher = store.start_watch(WatchOptions::key("key")).await.unwrap();

    member.kill().await;
    let mut watch = command(["watch", "key", "--endpoints", &member.client]);
    let mut watch = watch
        .stderr(fs::File::create(&told).unwrap())
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let says = async |words: &str| {
        eventually(words, PATIENCE, async || {
            Some(fs::read_to_string(&told).unwrap()).filter(|text| text.contains(words))
        })
        .await
    };
    says("connection refused; retrying").await;
    member.start();
    let text = says("reconnected").await;
    assert_eq!(text.matches("no answer yet").count(), 1, "{text}");
    store.put("key", "restarted").await.unwrap();
    assert!(matches!(next().await, Update::Change { .. }));

    // The new cluster has the same ID, and overtakes the old revision before these streams return.
    member.kill().await;
    member.data_dir.set_extension("new");
    member.start();
    let filler = member.client();
    for _ in 0..5 {
        filler.put("key", "new").await.unwrap();
    }
    assert!(matches!(next().await, Update::State { records, .. } if records[0].value == "new"));
    let error = eventually("the watcher fails", PATIENCE, async || watcher.next().await.err()).await;
    assert_eq!(error.kind(), ErrorKind::Compacted);
    says("recreated or restored").await;
    assert_eq!(watch.wait().await.unwrap().code(), Some(1));
}

#[tokio::test]
async fn snapshot_comes_from_a_current_member_or_the_command_fails() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    client(&cluster.endpoints(0)).put("old", "1").await.unwrap();
    cluster.converge().await;
    let file = cluster.dir.path().join("snapshot").display().to_string();
    let endpoints = cluster.endpoints(0).join(",");
    let save = async |summary: &str, code: i32| {
        let ran = try_run(&["snapshot", "save", &file, "--endpoints", &endpoints]).await;
        assert_eq!(ran.code, Some(code), "{ran:?}");
        let status = try_run(&["snapshot", "status", &file]).await;
        assert!(status.stdout.contains(summary), "{status:?}");
        ran.stderr
    };

    // Without its files, the first member keeps its old state, and still offers snapshots.
    let stale = &cluster.members[0];
    fs::rename(&stale.data_dir, stale.data_dir.with_extension("moved")).unwrap();
    stale.wait_for_log("while this member ran").await;
    cluster.members[1].client().put("new", "1").await.unwrap();
    let said = save("revision 3, 2 keys", 0).await;
    assert!(!said.contains("warning"), "{said}");

    cluster.members[2].kill().await;
    let said = save("revision 3, 2 keys", 1).await;
    assert!(said.contains("error: the snapshot has revision 3,"), "{said}");
}

#[tokio::test]
async fn partitioned_standby_gives_old_data_only_on_request() {
    let (_turn, dir) = (turn().await, scratch());
    let (mut primary, standby) = primary_and_standby(dir.path()).await;
    let reads = [
        "ls --children",
        "search key",
        "tree",
        "du",
        "history --prefix k",
        "diff --since 1",
    ];
    let file = dir.path().join("snapshot").display().to_string();
    let save = format!("snapshot save {file}");
    for words in reads.into_iter().chain([save.as_str()]) {
        done(&standby, words).await;
    }
    fs::remove_file(&file).unwrap();

    primary.kill().await;
    let ask = async |words: &str| {
        let options = ["--timeout=3s", "--endpoints", &standby.client];
        try_run(&words.split(' ').chain(options).collect::<Vec<_>>()).await
    };
    let check_read = async |words: &str| {
        ask(words).await.failed(5, &["standby"]);
        let local = done(&standby, &format!("{words} --serializable")).await;
        assert!(local.stdout.contains("key"), "{local:?}");
    };
    let check_snapshot = async {
        ask(&save)
            .await
            .failed(1, &["may lack later writes", "--allow-stale"]);
        let status = try_run(&["snapshot", "status", &file]).await;
        assert!(status.stdout.contains("1 key"), "{status:?}");
        let accepted = ask(&format!("{save} --allow-stale")).await;
        assert_eq!(accepted.code, Some(0), "{accepted:?}");
    };
    let check_etcdctl = async {
        let other = format!("{file}.etcd");
        let ran = try_run(&[
            "etcdctl",
            "--endpoints",
            &standby.client,
            "snapshot",
            "save",
            &other,
        ])
        .await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
    };
    tokio::join!(
        join_all(reads.into_iter().map(&check_read)),
        check_snapshot,
        check_etcdctl
    );
}
