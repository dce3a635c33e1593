//! The continuous backup of real members, and what is made from it.

mod authors;
mod copies;
mod namespace;
mod restoring;

use std::fs;
use std::path::Path;
use std::time::Duration;

use kvorum_client::Client;
use kvorum_client::proto::etcd::{DeleteRangeRequest, PutRequest, RangeRequest};
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_testkit::Random;
use serde_json::Value;

use crate::cluster::{Cluster, Member, PATIENCE, client};
use crate::http::request;
use crate::program::{command, eventually, run, try_run};

const KEY: &str = "0123456789abcdefghijklmnopqrstuv\n";

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

async fn json(args: &[&str]) -> Value {
    serde_json::from_str(&run(&[args, &["-o", "json"]].concat()).await).unwrap()
}

async fn put(client: &Client, key: &str, value: &str) -> i64 {
    client
        .put(key.to_owned(), value.to_owned())
        .await
        .unwrap()
        .header
        .unwrap()
        .revision
}

async fn records(client: &Client, revision: i64) -> Vec<KeyValue> {
    let (key, range_end) = kvorum_client::prefix_range(b"");
    let all = RangeRequest {
        key,
        range_end,
        revision,
        ..RangeRequest::default()
    };
    client.range(all).await.unwrap().kvs
}

async fn wait_for_backup(member: &Member, revision: i64) {
    let inspect = member.client().inspect();
    eventually("the backup has the revision", PATIENCE, async || {
        (inspect.backup().await.ok()?.revision >= revision).then_some(())
    })
    .await;
}

/// A time at which no write is under way. The times of entries are within 20 ms of the leader's clock.
async fn quiet_moment() -> String {
    tokio::time::sleep(Duration::from_millis(100)).await;
    let now = time::OffsetDateTime::now_utc()
        .format(&time::format_description::well_known::Rfc3339)
        .unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    now
}

/// `KVORUM_TEST_BACKUP_TO` may name a prefix in S3, and `KVORUM_TEST_MOMENTS` another number of moments.
#[tokio::test]
async fn restores_equal_the_history_although_members_are_killed() {
    let (dir, mut random) = (scratch(), Random::new(35));
    let to =
        std::env::var("KVORUM_TEST_BACKUP_TO").unwrap_or_else(|_| text(dir.path()).to_owned()) + "/history";
    let moments = kvorum_testkit::count_from("KVORUM_TEST_MOMENTS", 4);
    let key = dir.path().join("key");
    fs::write(&key, KEY).unwrap();
    let source = [&to, "--backup-key-file", text(&key)];
    // Small memtables make the members purge their logs all the time.
    let more = [
        "--backup-base-interval=4s",
        "--memtable-bytes=1MiB",
        "--backup-to",
    ];
    let mut cluster = Cluster::start(3, &[&more[..], &source].concat()).await;
    let writer = client(&cluster.endpoints(0));
    let first = put(&writer, "first", "").await;
    wait_for_backup(&cluster.members[0], first).await;
    let first = put(&writer, "first", "kept").await;
    let (mut times, mut last) = (Vec::new(), first);
    for round in 0..moments / 2 {
        let victim = match round % 2 {
            0 => {
                let inspect = cluster.members[0].client().inspect();
                // A member that has just started has not read the backup yet.
                eventually("the writer is known", PATIENCE, async || {
                    let name = inspect.backup().await.ok()?.writer;
                    cluster.members.iter().position(|member| member.name == name)
                })
                .await
            }
            _ => cluster.leader().await,
        };
        for write in 0..120 {
            if write == 40 {
                cluster.members[victim].kill().await;
            }
            let value = format!("{round} {write} ").repeat(random.below(4000) as usize);
            last = put(&writer, &format!("key/{}", random.below(30)), &value).await;
            if write % 7 == 3 {
                let key = format!("key/{}", random.below(30)).into();
                writer
                    .delete(DeleteRangeRequest {
                        key,
                        ..DeleteRangeRequest::default()
                    })
                    .await
                    .unwrap();
            }
        }
        times.push((quiet_moment().await, last));
        last = put(&writer, "round", &round.to_string()).await;
        wait_for_backup(&cluster.members[(victim + 1) % 3], last).await;
        cluster.members[victim].start();
        cluster.converge().await;
    }
    let listed = json(&[&["backup", "list"][..], &source].concat()).await;
    assert!(
        listed["gaps"] == Value::Array(Vec::new()) && listed["spans"][0]["bases"][1].is_object(),
        "{listed}"
    );
    let revisions = (0..moments / 2).map(|_| first + random.below((last - first) as u64) as i64);
    let revisions: Vec<(String, i64)> = revisions
        .map(|revision| (revision.to_string(), revision))
        .collect();
    for (number, (at, revision)) in times.into_iter().chain(revisions).enumerate() {
        let mut restored = Member::new(&format!("r{number}"), dir.path(), &[]);
        let target = [
            "--at",
            &at,
            "--keep-revisions",
            "--name",
            &restored.name,
            "--data-dir",
            text(&restored.data_dir),
        ];
        let report = json(&[&["restore"][..], &source, &target].concat()).await;
        assert_eq!(report["revision"], revision, "{at}");
        restored.start();
        assert!(
            records(&restored.client(), 0).await == records(&writer, revision).await,
            "{at}"
        );
    }
    run(&[
        &["backup", "verify", "--all", "--scratch", text(dir.path())][..],
        &source,
    ]
    .concat())
    .await;
    if let Ok(secret) = std::env::var("AWS_SECRET_ACCESS_KEY") {
        assert!(
            cluster
                .members
                .iter()
                .all(|member| !fs::read_to_string(&member.log).unwrap().contains(&secret))
        );
    }
}

#[tokio::test]
async fn a_restored_cluster_has_leases_and_users_and_needs_another_location() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let (to, in_dir) = (text(&to), |name: &str| dir.path().join(name));
    let cluster = Cluster::start(1, &["--backup-to", to]).await;
    let (member, writer) = (&cluster.members[0], cluster.members[0].client());
    let at = ["--endpoints", &member.client];
    wait_for_backup(member, 1).await;
    let lease = writer.lease_grant(600, 0).await.unwrap().id;
    writer
        .put_request(PutRequest {
            key: "leased".into(),
            lease,
            ..PutRequest::default()
        })
        .await
        .unwrap();
    run(&[&["user", "add", "alice", "--no-password"][..], &at].concat()).await;
    let revision = put(&writer, "key", "value").await;
    wait_for_backup(member, revision).await;

    let status = run(&[&["status"][..], &at].concat()).await;
    assert!(
        status.contains(&format!(
            "up to revision {revision}, written by n1, never verified"
        )),
        "{status}"
    );
    assert!(
        try_run(&[&["doctor"][..], &at].concat())
            .await
            .stdout
            .contains("never been verified")
    );
    let hash = json(&["backup", "verify", to, "--scratch", text(dir.path())]).await["hash"].clone();
    let live = run(&[&["etcdctl", "endpoint", "hashkv"][..], &at].concat()).await;
    assert!(live.contains(&hash.to_string()), "{hash} {live}");

    let etcd = in_dir("etcd.db");
    run(&["snapshot", "save", text(&etcd), "--from", to, "--format", "etcd"]).await;
    let saved = json(&["snapshot", "status", text(&etcd)]).await;
    assert!(
        saved["format"] == "etcd" && saved["revision"] == revision,
        "{saved}"
    );

    let mut restored = Member::new("restored", dir.path(), &["--backup-to", to]);
    let target = restored.data_dir.clone();
    let restore = ["restore", to, "--name", "restored", "--data-dir", text(&target)];
    for (more, words) in [
        (
            &["--at", "99"][..],
            "revision 99 is not kept; the backup has revision 1 (".to_owned(),
        ),
        (
            &["--at", "2020-01-01T00:00:00Z"],
            format!("to revision {revision} ("),
        ),
    ] {
        try_run(&[&restore[..], more].concat()).await.failed(1, &[&words]);
    }
    fs::write(in_dir("key"), KEY).unwrap();
    try_run(&["backup", "list", to, "--backup-key-file", text(&in_dir("key"))])
        .await
        .failed(1, &["is not encrypted"]);
    try_run(&["backup", "list", text(&in_dir("nothing"))])
        .await
        .failed(1, &["there is no backup"]);
    run(&restore).await;
    try_run(&restore).await.failed(1, &["exists and is not empty"]);
    restored.start();
    restored.wait_for_log("or of this one before a restore").await;
    assert!(put(&restored.client(), "new", "").await > 1_000_000_000);
    assert_eq!(
        restored
            .client()
            .lease_time_to_live(lease, true)
            .await
            .unwrap()
            .keys,
        ["leased"]
    );
    assert!(
        run(&["user", "list", "--endpoints", &restored.client])
            .await
            .contains("alice")
    );
    let doctor = try_run(&["doctor", "--endpoints", &restored.client]).await.stdout;
    assert!(doctor.contains("restored cannot back up to"), "{doctor}");

    eventually("the member knows of the verification", PATIENCE, async || {
        let (_, page) = request("GET", &member.client, "/metrics", b"").await.ok()?;
        let seconds = page
            .lines()
            .find_map(|line| line.strip_prefix("kvorum_backup_verified_timestamp_seconds "));
        (seconds.unwrap() != "0").then_some(())
    })
    .await;
}

#[tokio::test]
async fn undo_reaches_beyond_the_history_and_overwrites_no_later_change() {
    let dir = scratch();
    let (to, away) = (dir.path().join("volume/backup"), dir.path().join("away"));
    fs::create_dir(dir.path().join("volume")).unwrap();
    let cluster = Cluster::start(1, &["--backup-to", text(&to), "--memtable-bytes=1MiB"]).await;
    let (member, writer) = (&cluster.members[0], cluster.members[0].client());
    wait_for_backup(member, 1).await;
    // The volume goes away, and the log outlasts that although the store is flushed.
    fs::rename(dir.path().join("volume"), &away).unwrap();
    member.wait_for_log("cannot back up to").await;
    for key in 0..300 {
        put(&writer, &format!("app/{key}"), &"good ".repeat(2000)).await;
    }
    let good = put(&writer, "other", "good").await;
    fs::rename(&away, dir.path().join("volume")).unwrap();
    let before = records(&writer, 0).await;
    put(&writer, "app/1", "changed, and then deleted").await;
    run(&["del", "--prefix", "app/", "--endpoints", &member.client]).await;
    let mistake = put(&writer, "app/created", "").await;
    wait_for_backup(member, mistake).await;
    writer
        .compact(put(&writer, "app/2", "later").await, false)
        .await
        .unwrap();

    let (good, mistake) = (good.to_string(), mistake.to_string());
    let undo = [
        "undo",
        "app/",
        "--since",
        &good,
        "--yes",
        "--endpoints",
        &member.client,
    ];
    try_run(&undo).await.failed(1, &["--since", "--from"]);
    let undo = [&undo[..], &["--from", text(&to)]].concat();
    let plan = json(&[&undo[..], &["--dry-run"]].concat()).await["plan"].clone();
    let keys = ["restore", "delete", "changed_more_than_once"].map(|kind| plan[kind]["keys"].as_u64());
    assert_eq!(keys, [298, 1, 2].map(Some), "{plan}");
    let ran = try_run(&[&undo[..], &["--until", &mistake]].concat()).await;
    assert!(
        ran.code == Some(1) && ran.stdout.contains("Reverted 300 keys"),
        "{ran:?}"
    );
    let differing = |(old, new): (&KeyValue, KeyValue)| {
        (old.key != new.key || old.value != new.value).then_some(new.value)
    };
    let differing: Vec<_> = before
        .iter()
        .zip(records(&writer, 0).await)
        .filter_map(differing)
        .collect();
    assert_eq!(differing, ["later"]);
}

#[tokio::test]
async fn a_member_with_etcds_flags_takes_its_backup_from_the_variables() {
    let dir = scratch();
    let (mut member, to) = (Member::new("a", dir.path(), &[]), dir.path().join("backup"));
    let (client, peer) = (
        format!("http://{}", member.client),
        format!("http://{}", member.peer),
    );
    let mut etcd = command(["etcd", "--data-dir", text(&member.data_dir)]);
    etcd.args([
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
    ]);
    etcd.args(["--listen-peer-urls", &peer])
        .env("KVORUM_BACKUP_TO", &to);
    member.start_as(etcd);
    wait_for_backup(&member, put(&member.client(), "key", "value").await).await;
    assert_eq!(json(&["backup", "verify", text(&to)]).await["keys"], 1);
}

#[tokio::test]
async fn a_restore_gets_around_a_damaged_base_and_overwrites_no_file() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let mut cluster = Cluster::start(1, &["--backup-to", text(&to), "--backup-base-interval=1s"]).await;
    wait_for_backup(&cluster.members[0], 1).await;
    let revision = put(&cluster.members[0].client(), "key", "value").await;
    let listed = eventually("a base has the key", PATIENCE, async || {
        let listed = json(&["backup", "list", text(&to)]).await;
        let newest = listed["spans"][0]["bases"].as_array()?.last()?["revision"].as_i64();
        (newest == Some(revision)).then_some(listed)
    })
    .await;
    cluster.members[0].kill().await;
    let bases = fs::read_dir(to.join(listed["cluster_uuid"].as_str().unwrap()).join("bases")).unwrap();
    let mut bases: Vec<_> = bases.map(|base| base.unwrap().path()).collect();
    bases.sort();
    bases[1..]
        .iter()
        .for_each(|base| fs::write(base.join("00000000"), "rot").unwrap());

    try_run(&["backup", "verify", text(&to)])
        .await
        .failed(1, &["is truncated or altered"]);
    let (data_dir, file) = (dir.path().join("restored"), dir.path().join("file"));
    let ran = try_run(&["restore", text(&to), "--data-dir", text(&data_dir)]).await;
    assert!(
        ran.stdout
            .contains(&format!("restored 1 key of revision {revision}")),
        "{ran:?}"
    );
    assert!(ran.stderr.contains("an earlier one was used"), "{ran:?}");
    let save = ["snapshot", "save", text(&file), "--from", text(&to)];
    run(&save).await;
    try_run(&save).await.failed(1, &["exists"]);
}

#[tokio::test]
async fn a_revision_is_restored_from_its_own_base_if_the_way_there_is_damaged() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let mut cluster = Cluster::start(1, &["--backup-to", text(&to), "--backup-base-interval=1s"]).await;
    wait_for_backup(&cluster.members[0], 1).await;
    let revision = put(&cluster.members[0].client(), "key", "value").await;
    wait_for_backup(&cluster.members[0], revision).await;
    let listed = eventually("a base has the key", PATIENCE, async || {
        let listed = json(&["backup", "list", text(&to)]).await;
        let newest = listed["spans"][0]["bases"].as_array()?.last()?["revision"].as_i64();
        (newest == Some(revision)).then_some(listed)
    })
    .await;
    cluster.members[0].kill().await;
    let changes = to.join(listed["cluster_uuid"].as_str().unwrap()).join("changes");
    for object in fs::read_dir(changes).unwrap() {
        fs::write(object.unwrap().path(), "rot").unwrap();
    }

    let (data_dir, at) = (dir.path().join("restored"), revision.to_string());
    let ran = try_run(&["restore", text(&to), "--at", &at, "--data-dir", text(&data_dir)]).await;
    assert!(
        ran.stdout
            .contains(&format!("restored 1 key of revision {revision}")),
        "{ran:?}"
    );
    assert!(ran.stderr.contains("are those of that full backup"), "{ran:?}");
}

#[tokio::test]
async fn a_later_restore_goes_on_above_an_earlier_one_unless_members_must_agree() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let cluster = Cluster::start(1, &["--backup-to", text(&to)]).await;
    let member = &cluster.members[0];
    wait_for_backup(member, 1).await;
    put(&member.client(), "k", "good").await;
    wait_for_backup(member, put(&member.client(), "k", "bad").await).await;
    let restore = async |more: &[&str]| {
        let target = scratch();
        let words = [
            "restore",
            text(&to),
            "-o",
            "json",
            "--name=a",
            "--data-dir",
            text(target.path()),
        ];
        try_run(&[&words, more].concat()).await
    };
    let revision = |ran: &crate::program::Ran| {
        serde_json::from_str::<Value>(&ran.stdout).unwrap()["new_revision"]
            .as_i64()
            .unwrap()
    };
    let first = revision(&restore(&[]).await);
    assert!(revision(&restore(&["--at=2"]).await) > first);
    for fixed in [
        "--bump-revision=1000000000",
        "--initial-cluster=a=127.0.0.1:2380,b=127.0.0.1:2381",
    ] {
        let ran = restore(&["--at=2", fixed]).await;
        assert!(
            ran.stderr.contains("does not depend on earlier restores"),
            "{ran:?}"
        );
        assert_eq!(revision(&ran), 1_000_000_002);
    }
    assert_eq!(revision(&restore(&["--keep-revisions"]).await), 3);
}

#[tokio::test]
async fn a_broken_backup_shows_until_it_has_a_new_base_and_a_stop_stores_the_rest() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let mut cluster = Cluster::start(1, &["--backup-to", text(&to)]).await;
    let member = &mut cluster.members[0];
    wait_for_backup(member, 1).await;
    let revision = put(&member.client(), "last", "write").await;
    member.terminate();
    member.ended(PATIENCE).await;
    assert_eq!(json(&["backup", "verify", text(&to)]).await["revision"], revision);

    // The member finds nothing wrong, because the bases are back before it starts.
    let listed = json(&["backup", "list", text(&to)]).await;
    let bases = to.join(listed["cluster_uuid"].as_str().unwrap()).join("bases");
    fs::rename(&bases, dir.path().join("away")).unwrap();
    try_run(&["backup", "verify", text(&to)])
        .await
        .failed(1, &["no complete full backup"]);
    fs::rename(dir.path().join("away"), &bases).unwrap();
    member.start();
    member
        .wait_for_log("a verification of the backup has failed")
        .await;
    for (command, words) in [("status", "FAILS"), ("doctor", "CRITICAL backup-broken")] {
        let ran = try_run(&[command, "--endpoints", &member.client]).await;
        assert!(ran.stdout.contains(words), "{ran:?}");
    }
    let (_, page) = request("GET", &member.client, "/metrics", b"").await.unwrap();
    assert!(page.contains("kvorum_backup_broken 1"));
    run(&["backup", "base", text(&to)]).await;
    wait_for_backup(member, revision).await;
}
