//! A member that cannot serve waits, and joins when it is expected. An empty one never bootstraps against evidence of a cluster.

use std::fs;

use kvorum_client::proto::v1::Suffrage;

use crate::balancer::first_refusal;
use crate::cluster::{Cluster, Member, PATIENCE, SHORT_TIMERS};
use crate::damaged_log::rot;
use crate::discovery::roster;
use crate::http::request;
use crate::program::{eventually, run, try_run};

async fn cluster_with_key(count: usize, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with_short_timers(count, settings).await;
    cluster.wait_for_setup().await;
    operate(&cluster, "put key value").await;
    cluster.converge().await;
    cluster
}

/// Runs a command at the first member.
async fn operate(cluster: &Cluster, words: &str) {
    let words = words
        .split(' ')
        .chain(["--endpoints", &cluster.members[0].client]);
    run(&Vec::from_iter(words)).await;
}

async fn lose_disk(member: &mut Member) {
    member.kill().await;
    fs::remove_dir_all(&member.data_dir).unwrap();
}

async fn votes_with_key(member: &mut Member) {
    eventually("the member votes", PATIENCE, async || {
        member.is_running();
        (member.status().await?.suffrage() == Suffrage::Voter).then_some(())
    })
    .await;
    assert!(member.client().get("key").await.unwrap().is_some());
}

/// Kills the last member, and damages an entry of its log that its store lacks.
async fn damage_last(cluster: &mut Cluster, value: &str) {
    for words in [&format!("put key {value}"), "put later 1", "put later 2"] {
        operate(cluster, words).await;
        cluster.converge().await;
    }
    let member = cluster.members.last_mut().unwrap();
    member.kill().await;
    rot(member, value);
}

#[tokio::test]
async fn emptied_majority_waits_until_the_survivor_is_wiped_too() {
    let mut cluster = cluster_with_key(3, &[]).await;
    // After a kill, the survivor might not know that its last entry is committed, and would not show its peers to `doctor`.
    cluster.members[0].terminate();
    cluster.members[0].end(PATIENCE).await;
    for member in &mut cluster.members[1..] {
        lose_disk(member).await;
    }

    // The first one finds no evidence, and with a permission runs until the survivor answers.
    cluster.members[1].start();
    cluster.members[1].permit_bootstrap().await;
    cluster.members[0].start();
    cluster.members[1]
        .wait_for_log("restarting: this member is empty")
        .await;
    cluster.members[2].start();
    for member in &cluster.members[1..] {
        member.waits_with(&["lost its data", "`kvorum recover`"]).await;
        assert_eq!(
            request("GET", &member.client, "/livez", b"").await.unwrap().0,
            200
        );
    }
    eventually("doctor advises the recovery", PATIENCE, async || {
        let doctor = try_run(&["doctor", "--endpoints", &cluster.members[0].client]).await;
        let parts = ["n2    waiting", "Run:     kvorum recover"];
        parts
            .iter()
            .all(|part| doctor.stdout.contains(part))
            .then_some(())
    })
    .await;

    lose_disk(&mut cluster.members[0]).await;
    cluster.members[0].start();
    assert_eq!(cluster.check_agreement().await[0].keys, 0);
}

#[tokio::test]
async fn waiting_member_sends_the_writes_of_the_go_client_to_other_members() {
    let mut cluster = roster(2, &[]).await;
    let member = &mut cluster.members[0];
    member.start();
    member.waits_with(&["no answer from n1"]).await;
    let refusal = first_refusal(member).await;
    assert_eq!(
        (refusal.code(), refusal.message()),
        (tonic::Code::Unavailable, "there is no connection available")
    );
}

#[tokio::test]
async fn only_force_bootstraps_beside_data_that_was_set_aside() {
    let mut cluster = cluster_with_key(3, &[]).await;
    for member in &mut cluster.members {
        lose_disk(member).await;
        fs::create_dir_all(member.data_dir.join("set-aside-old")).unwrap();
    }
    for member in &mut cluster.members {
        member.start();
        member.waits_with(&["set-aside-old", "--force"]).await;
    }
    let first = &cluster.members[0].client;
    let unforced = try_run(&["cluster", "found", "--wait=1s", "--endpoints", first]).await;
    assert_ne!(unforced.code, Some(0), "{unforced:?}");

    operate(&cluster, "cluster bootstrap --force").await;
    assert_eq!(cluster.check_agreement().await[0].keys, 0);
}

#[tokio::test]
async fn empty_member_waits_beside_the_backup_of_another_cluster() {
    let backup = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut cluster = cluster_with_key(1, &["--backup-to", backup.path().to_str().unwrap()]).await;
    let owner = backup.path().join("kvorum-backup.json");
    eventually("the backup begins", PATIENCE, async || {
        owner.exists().then_some(())
    })
    .await;
    let member = &mut cluster.members[0];
    lose_disk(member).await;
    member.start();
    member
        .waits_with(&["holds the backup of cluster", "`kvorum recover`"])
        .await;

    // A restore needs an empty directory.
    member.terminate();
    assert!(member.end(PATIENCE).await.success());
    assert_eq!(fs::read_dir(&member.data_dir).unwrap().count(), 0);
}

#[tokio::test]
async fn corrected_settings_count_unless_the_member_has_taken_a_write() {
    let cluster = cluster_with_key(1, &[]).await;
    for (name, is_written) in [("written", true), ("unused", false)] {
        let mut member = Member::new(name, cluster.dir.path(), &SHORT_TIMERS);
        member.start();
        member.client().get("own").await.unwrap();
        if is_written {
            member.client().put("own", "value").await.unwrap();
        }
        member.kill().await;

        let list = format!("n1={},{name}={}", cluster.members[0].peer, member.peer);
        member.settings.push(format!("--initial-cluster={list}"));
        operate(&cluster, &format!("member add {name} --peer {}", member.peer)).await;
        member.start();
        if is_written {
            assert!(member.client().get("own").await.unwrap().is_some());
            operate(&cluster, "member remove written").await;
        } else {
            votes_with_key(&mut member).await;
            assert!(!member.data_dir.join("set-aside-1").exists());
        }
    }
}

/// This is how a recovered cluster looks to its members when they lose their disks again.
#[tokio::test]
async fn empty_member_advises_the_recovery_of_another_cluster_without_a_leader() {
    let mut cluster = cluster_with_key(2, &[]).await;
    lose_disk(&mut cluster.members[1]).await;
    let mut member = Member::new("n3", cluster.dir.path(), &SHORT_TIMERS);
    let list = format!("n1={},n3={}", cluster.members[0].peer, member.peer);
    member.settings.push(format!("--initial-cluster={list}"));
    member.start();
    member
        .waits_with(&["another cluster", "no leader", "`kvorum recover`"])
        .await;
}

#[tokio::test]
async fn member_joins_only_at_the_address_at_which_it_is_expected() {
    let cluster = cluster_with_key(1, &[]).await;
    let mut member = Member::new("n2", cluster.dir.path(), &SHORT_TIMERS);
    let list = format!("n1={},n2={}", cluster.members[0].peer, member.peer);
    member.settings.push(format!("--initial-cluster={list}"));
    member.start();
    member
        .waits_with(&["another cluster", "kvorum member add n2"])
        .await;

    let elsewhere = Member::new("elsewhere", cluster.dir.path(), &[]).peer.clone();
    operate(&cluster, &format!("member add n2 --peer {elsewhere}")).await;
    let update = format!("member update n2 --peer {}", member.peer);
    member.waits_with(&[&update]).await;
    operate(&cluster, &update).await;
    votes_with_key(&mut member).await;
}

#[tokio::test]
async fn replaced_member_joins_after_damage_and_after_listening_in_vain() {
    let mut cluster = cluster_with_key(3, &[]).await;
    damage_last(&mut cluster, "rotten-value").await;
    cluster.leader().await;
    cluster.members[2].start();
    cluster.members[2]
        .waits_with(&["corrupt", "`kvorum member replace n3`"])
        .await;
    let doctor = try_run(&["doctor", "--endpoints", &cluster.members[0].client]).await;
    assert!(doctor.stdout.contains("corrupt"), "{doctor:?}");

    // The advised command must not go to the waiting member alone.
    let all = cluster.endpoints(2).join(",");
    let quoted = format!("'{all}'");
    for (given, advised) in [
        (&cluster.members[2].client, "OTHER_MEMBER"),
        (&all, quoted.as_str()),
    ] {
        let status = try_run(&["status", "--endpoints", given]).await;
        let advice = format!("`kvorum member replace n3 --endpoints {advised}`");
        assert!(status.stdout.contains(&advice), "{status:?}");
    }
    let replaced = try_run(&["member", "replace", "n3", "--endpoints", &all]).await;
    assert!(replaced.stderr.contains("kvorum serve --name n3"), "{replaced:?}");
    votes_with_key(&mut cluster.members[2]).await;
    assert!(cluster.members[2].data_dir.join("set-aside-1/log").exists());

    lose_disk(&mut cluster.members[2]).await;
    cluster.leader().await;
    let member = &mut cluster.members[2];
    member.settings = vec!["--listen-before-founding=60s".to_owned()];
    member.start();
    member
        .waits_with(&["--open-join", "`kvorum member replace n3`"])
        .await;
    operate(&cluster, "member replace n3").await;
    votes_with_key(&mut cluster.members[2]).await;
}

#[tokio::test]
async fn member_with_discover_gives_up_a_damaged_log_once_a_day() {
    let mut cluster = roster(3, &[]).await;
    cluster.members.iter_mut().for_each(Member::start);
    operate(&cluster, "cluster bootstrap").await;
    let former = cluster.members[2].wait_for_status().await.member_id;
    damage_last(&mut cluster, "first-rotten-value").await;
    cluster.members[2].start();
    assert_ne!(cluster.members[2].wait_for_status().await.member_id, former);

    damage_last(&mut cluster, "second-rotten-value").await;
    let member = &mut cluster.members[2];
    member.start();
    member.waits_with(&["corrupt", "less than a day ago"]).await;
    fs::remove_file(member.data_dir.join(".rejoined-after-damage")).unwrap();
    votes_with_key(member).await;
    for kept in ["set-aside-1/log", "set-aside-2/log"] {
        assert!(member.data_dir.join(kept).exists(), "{kept}");
    }
}
