//! A standby of another kvorum, and the switches between the two. `tests/regions/run` does that at random, over a slow link.

use std::path::{Path, PathBuf};

use kvorum_client::proto::v1::{SiteAction, SiteChangeRequest, SiteRelation, SiteRole, SiteStatus};
use kvorum_client::{Error, WatchItem, WatchOptions};

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::program::{Ran, eventually, try_run};

const NO_WAIT: &str = "--listen-before-founding=1ms";
/// Sites ask each other at intervals that follow from the heartbeat. A site of one member has no elections to disturb.
const FAST_PACE: &str = "--heartbeat-interval=20ms";

pub fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

async fn at(member: &Member, words: &str) -> Ran {
    let args: Vec<&str> = words.split(' ').chain(["--endpoints", &member.client]).collect();
    try_run(&args).await
}

pub async fn done(member: &Member, words: &str) -> Ran {
    let ran = at(member, words).await;
    assert_eq!(ran.code, Some(0), "{words}: {ran:?}");
    ran
}

async fn succeeds(member: &Member, words: &str) -> Ran {
    eventually(words, PATIENCE, async || {
        Some(at(member, words).await).filter(|ran| ran.code == Some(0))
    })
    .await
}

pub async fn writer(dir: &Path, settings: &[&str]) -> Member {
    let mut member = Member::new("a", dir, &[settings, &[FAST_PACE]].concat());
    member.start();
    member.wait_for_status().await;
    done(&member, "put key 1").await;
    member
}

pub fn new_standby(name: &str, dir: &Path, source: &Member, settings: &[&str]) -> Member {
    let mut member = Member::new(name, dir, settings);
    member
        .settings
        .extend([format!("--standby-of={}", source.client), NO_WAIT.to_owned()]);
    member
}

pub async fn standby(name: &str, dir: &Path, source: &Member) -> Member {
    let mut member = new_standby(name, dir, source, &[FAST_PACE]);
    member.start();
    caught_up(&member, source).await;
    member
}

pub async fn until(member: &Member, what: &str, holds: impl Fn(&SiteStatus) -> bool) -> SiteStatus {
    eventually(what, PATIENCE, async || {
        member.client().site_status().await.ok().filter(&holds)
    })
    .await
}

pub async fn caught_up(standby: &Member, source: &Member) {
    let revision = source.status().await.unwrap().revision;
    let is_equal = |site: &SiteStatus| {
        site.equal_revision == revision && site.trouble.is_empty() && !site.awaits_snapshot
    };
    until(standby, "the standby has caught up", is_equal).await;
}

/// For tests of what follows a failover. `promote --force` would wait for the lost primary twice, because it begins with a dry run.
pub async fn fail_over(standby: &Member) {
    let client = standby.client();
    let request = SiteChangeRequest {
        action: SiteAction::Force.into(),
        promotions: client.site_status().await.unwrap().promotions,
        ..SiteChangeRequest::default()
    };
    let site = client.change_site(request).await.unwrap();
    assert_eq!(site.role(), SiteRole::Writer);
}

async fn finds(member: &Member, code: &str) {
    eventually(code, PATIENCE, async || {
        let ran = at(member, "doctor").await;
        (ran.code == Some(1) && ran.stdout.contains(code)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn planned_switch_keeps_revisions_leases_and_watches_and_goes_back() {
    let mut home = Cluster::start(3, &["--history=3h"]).await;
    let lease = home.members[0].client().lease_grant(600, 0).await.unwrap().id;
    let mut away: Vec<Member> = ["b1", "b2", "b3"]
        .map(|name| new_standby(name, home.dir.path(), &home.members[0], &[]))
        .into();
    let peers: Vec<String> = away
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer))
        .collect();
    for member in &mut away {
        member
            .settings
            .push(format!("--initial-cluster={}", peers.join(",")));
        member.start();
    }
    caught_up(&away[0], &home.members[0]).await;
    let mut watcher = home.members[1].client().watch(WatchOptions {
        key: "key".into(),
        start_revision: 2,
        ..WatchOptions::default()
    });
    let mut revisions = Vec::new();
    for (from, to) in [(&home.members[0], &away[1]), (&away[2], &home.members[2])] {
        revisions.push(
            from.client()
                .put("key", "before")
                .await
                .unwrap()
                .header
                .unwrap()
                .revision,
        );
        at(to, "promote --force --yes")
            .await
            .failed(1, &["answers with a leader"]);
        let switched = done(to, "promote").await;
        assert!(switched.stderr.contains("demoting the primary"), "{switched:?}");
        assert!(switched.stdout.ends_with("takes the writes.\n"));
        revisions.push(
            to.client()
                .put("key", "after")
                .await
                .unwrap()
                .header
                .unwrap()
                .revision,
        );
        assert_eq!(done(from, "get key").await.stdout, "after\n");
        at(from, "put key refused")
            .await
            .failed(1, &["writes go to", &to.client]);
        from.client().lease_keep_alive(lease).await.unwrap_err();
        assert_eq!(to.client().lease_keep_alive(lease).await.unwrap().ttl, 600);
        assert!(done(to, "settings").await.stdout.contains("3h"));
    }
    at(&away[0], "settings set history 9h")
        .await
        .failed(1, &["writes go to"]);
    done(&away[0], "settings set history 9h --if-writable").await;
    assert_eq!(revisions, [2, 3, 4, 5]);
    let mut seen = Vec::new();
    while seen.len() < revisions.len() {
        if let WatchItem::Events(events) = watcher.next().await.unwrap() {
            seen.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
    }
    assert_eq!(seen, revisions);

    // Reads at the standby leave whichever member of the primary they have used.
    for member in &mut home.members {
        member.kill().await;
        succeeds(&away[0], "get key --timeout 2s").await;
        member.start();
        member.wait_for_status().await;
    }

    // A member that has lost its disk begins no second standby.
    away[2].kill().await;
    std::fs::remove_dir_all(&away[2].data_dir).unwrap();
    away[2].settings.retain(|setting| setting != NO_WAIT);
    away[2]
        .kept_waiting(&["--listen-before-founding=30s"], &["kvorum member replace b3"])
        .await;
    home.check_agreement().await;
}

#[tokio::test]
async fn forced_switch_fences_the_old_site_which_lists_its_changes_and_rejoins() {
    let (_turn, dir) = (turn().await, scratch());
    let mut old = writer(dir.path(), &[]).await;
    done(&old, "put gone 1").await;
    let mut new = standby("b", dir.path(), &old).await;
    new.kill().await;
    for words in ["put lost 2", "del gone", "put lock held --ttl 1h"] {
        done(&old, words).await;
    }
    old.kill().await;
    // The site keeps the address of its source.
    new.settings.clear();
    new.start();
    new.wait_for_status().await;
    let mut watcher = new.client().watch(WatchOptions {
        key: "key".into(),
        ..WatchOptions::default()
    });
    watcher.next().await.unwrap();
    let asked = at(&new, "promote --force").await;
    assert!(
        asked.code == Some(2) && asked.stderr.contains("has all writes before"),
        "{asked:?}"
    );
    done(&new, "promote --force --yes").await;
    assert!(
        new.client()
            .put("key", "2")
            .await
            .unwrap()
            .header
            .unwrap()
            .revision
            > 1_000_000_000
    );
    // The watch resumes when the standby stalls, and when that ends.
    let mut item = watcher.next().await;
    while matches!(
        item,
        Ok(kvorum_client::WatchItem::Interrupted { .. } | kvorum_client::WatchItem::Created { .. })
    ) {
        item = watcher.next().await;
    }
    assert!(matches!(item, Err(Error::Compacted { .. })), "{item:?}");
    finds(&new, "old-site-unfenced").await;

    old.start();
    until(&old, "the old site is fenced", |site| {
        site.role() == SiteRole::Fenced
    })
    .await;
    at(&old, "put key 3").await.failed(1, &["fenced", &new.client]);
    at(&old, "get key").await.failed(1, &["fenced"]);
    at(&old, "promote --force --yes")
        .await
        .failed(1, &["is fenced", "kvorum standby rejoin"]);
    finds(&old, "site-fenced").await;
    let file = dir.path().join("lost");
    let listed = done(&old, &format!("standby changes --export {}", file.display())).await;
    assert_eq!(listed.stdout, "6\tPUT\tlock\n4\tPUT\tlost\n5\tDELETE\tgone\n");
    assert!(listed.stderr.contains("left out 1 key"), "{listed:?}");
    let exported = std::fs::read_to_string(&file).unwrap();
    assert_eq!(exported, "{\"key\":\"lost\",\"value\":\"2\"}\n");
    done(&new, &format!("import {}", file.display())).await;
    done(&old, "standby rejoin --yes").await;
    caught_up(&old, &new).await;
    old.kill().await;
    old.start();
    caught_up(&old, &new).await;
    assert_eq!(old.local_records("").await, new.local_records("").await);
    done(&old, "promote").await;
    assert_eq!(done(&old, "get lost").await.stdout, "2\n");
}

#[tokio::test]
async fn sites_from_one_recipe_have_different_cluster_ids_and_keep_them() {
    let _turn = turn().await;
    let dirs = [scratch(), scratch()];
    let east = writer(dirs[0].path(), &[]).await;
    let east_id = east.status().await.unwrap().cluster_id;
    let west = standby(&east.name, dirs[1].path(), &east).await;
    let west_id = west.status().await.unwrap().cluster_id;
    assert_ne!(east_id, west_id);
    for (from, to, id) in [(&east, &west, west_id), (&west, &east, east_id)] {
        caught_up(to, from).await;
        done(to, "promote").await;
        let header = to.client().put("key", "2").await.unwrap().header.unwrap();
        assert_eq!(header.cluster_id, id);
    }
}

#[tokio::test]
async fn client_of_both_sites_follows_the_primary_and_never_goes_back() {
    let (_turn, dir) = (turn().await, scratch());
    let mut east = writer(dir.path(), &[]).await;
    let mut west = standby("b", dir.path(), &east).await;
    let both = format!("{},{}", west.client, east.client);
    let at_both = async |words: &str| {
        let args: Vec<&str> = words.split(' ').chain(["--endpoints", &both]).collect();
        try_run(&args).await
    };

    let status = at_both("status").await;
    assert!(
        status.code == Some(0) && !status.stderr.contains("same data"),
        "{status:?}"
    );
    let doctor = at_both("doctor").await;
    assert!(
        doctor.stdout.contains("view of b and a") && !doctor.stdout.contains("several-"),
        "{doctor:?}"
    );
    at_both("alarm disarm").await.failed(1, &["for one site"]);

    let client = kvorum_client::Client::connect(&both)
        .await
        .unwrap()
        .with_timeout(PATIENCE);
    let guard = client
        .acquire("job", std::time::Duration::from_secs(600))
        .await
        .unwrap();
    let mut watcher = client.start_watch(WatchOptions::key("key")).await.unwrap();
    for (next, former) in [(&west, &east), (&east, &west)] {
        done(next, "promote").await;
        let revision = client.put("key", "2").await.unwrap().header.unwrap().revision;
        let events = loop {
            let item = tokio::time::timeout(PATIENCE, watcher.next()).await.unwrap();
            if let WatchItem::Events(events) = item.unwrap() {
                break events;
            }
        };
        assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, revision);
        assert_eq!(
            client.lease_keep_alive(guard.lease().id()).await.unwrap().ttl,
            600
        );
        guard.proclaim("held").await.unwrap();
        assert!(!guard.is_lost());
        caught_up(former, next).await;
    }

    // After a failover, the old primary returns while the new one is down and cannot fence it.
    east.kill().await;
    fail_over(&west).await;
    client.get("key").await.unwrap();
    client.put("key", "3").await.unwrap();
    west.kill().await;
    east.start();
    east.wait_for_status().await;
    done(&east, "put key old").await;
    let impatient = client.with_timeout(std::time::Duration::from_secs(1));
    impatient.put("key", "4").await.unwrap_err();
    assert_eq!(done(&east, "get key").await.stdout, "old\n");
}

/// Copies the directory of a stopped member.
fn old_disk(member: &Member) -> PathBuf {
    let copy = member.data_dir.with_extension("old");
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&member.data_dir, &copy])
        .status();
    assert!(copied.unwrap().success());
    copy
}

/// A member at new addresses, on a copy of the disk of a stopped one.
fn clone_of(member: &Member, dir: &Path) -> Member {
    let mut clone = Member::new(&member.name, dir, &[FAST_PACE]);
    clone.data_dir = old_disk(member);
    clone
}

#[tokio::test]
async fn copies_of_both_sites_switch_over_without_touching_the_originals() {
    let (_turn, dir, staging) = (turn().await, scratch(), scratch());
    let mut primary = writer(dir.path(), &[]).await;
    let mut original = standby("b", dir.path(), &primary).await;
    original.kill().await;
    primary.kill().await;
    let mut primary_copy = clone_of(&primary, staging.path());
    let mut standby_copy = clone_of(&original, staging.path());
    primary.start();
    original.start();
    assert!(
        succeeds(&original, "promote --check")
            .await
            .stdout
            .contains("has passed")
    );

    standby_copy.settings = vec![format!("--standby-of={}", primary_copy.client)];
    standby_copy.start();
    until(&standby_copy, "the copy finds no primary", |site| {
        site.trouble.contains(&primary_copy.client)
    })
    .await;
    primary_copy.settings = vec![format!("--standby-of={}", standby_copy.client)];
    primary_copy.start();
    succeeds(&standby_copy, "promote").await;
    done(&standby_copy, "put key staging").await;
    done(&primary, "put other 1").await;
    assert_eq!(done(&original, "get key").await.stdout, "1\n");
}

#[tokio::test]
async fn two_standbys_with_one_id_are_reported_and_cannot_switch_over() {
    let (_turn, dir, staging) = (turn().await, scratch(), scratch());
    let primary = writer(dir.path(), &[]).await;
    let mut original = standby("b", dir.path(), &primary).await;
    original.kill().await;
    let mut copy = clone_of(&original, staging.path());
    original.start();
    succeeds(&original, "get key").await;
    copy.start();
    finds(&primary, "duplicate-site").await;
    for member in [&copy, &original] {
        finds(member, "duplicate-site").await;
        assert_eq!(at(member, "promote").await.code, Some(1));
    }
    done(&primary, "put key 2").await;
    caught_up(&original, &primary).await;
}

/// Adds a voter to a site of one member.
async fn join(site: &Member, newcomer: &mut Member) {
    let Member { name, peer, .. } = &*newcomer;
    succeeds(site, &format!("member add {name} --peer {peer}")).await;
    let peers = format!("--initial-cluster={}={},{name}={peer}", site.name, site.peer);
    newcomer.settings.extend(["--join".to_owned(), peers]);
    newcomer.start();
    succeeds(site, &format!("member lead {}", newcomer.name)).await;
}

#[tokio::test]
async fn new_member_of_a_standby_inherits_the_addresses_of_a_moved_primary() {
    let (_turn, dir) = (turn().await, scratch());
    let mut first = writer(dir.path(), &[]).await;
    let veteran = standby("b", dir.path(), &first).await;
    let mut moved = Member::new("a2", dir.path(), &[FAST_PACE]);
    join(&first, &mut moved).await;
    let knows = |site: &SiteStatus, member: &Member| {
        site.others[0]
            .urls
            .iter()
            .any(|url| url.ends_with(&member.client))
    };
    until(&veteran, "the new address is known", |site| knows(site, &moved)).await;
    succeeds(&moved, "member remove a").await;
    first.end(PATIENCE).await;
    until(&veteran, "the old address is gone", |site| !knows(site, &first)).await;

    let mut newcomer = new_standby("b2", dir.path(), &first, &[FAST_PACE]);
    join(&veteran, &mut newcomer).await;
    done(&moved, "put key 2").await;
    caught_up(&newcomer, &moved).await;

    // Another setting inherits nothing, and the member says so while it still follows.
    newcomer.kill().await;
    let nowhere = Member::new("nowhere", dir.path(), &[]);
    newcomer.settings = new_standby("b2", dir.path(), &nowhere, &[FAST_PACE])
        .settings
        .clone();
    newcomer.start();
    eventually("the member is reported", PATIENCE, async || {
        at(&veteran, "member lead b").await;
        let findings = at(&veteran, "doctor -o json").await.stdout;
        findings
            .contains("b2 reports: replication would stop")
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn first_primary_at_a_new_address_finds_its_successor() {
    let (_turn, dir, elsewhere) = (turn().await, scratch(), scratch());
    let mut old = writer(dir.path(), &[]).await;
    let new = standby("b", dir.path(), &old).await;
    old.kill().await;
    fail_over(&new).await;
    let mut moved = clone_of(&old, elsewhere.path());
    moved.settings = vec![format!("--standby-of={}", new.client)];
    moved.start();
    until(&moved, "the old primary is fenced", |site| {
        site.role() == SiteRole::Fenced
    })
    .await;
}

#[tokio::test]
async fn standby_keeps_the_writes_that_its_source_has_lost_and_compacted() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &[]).await;
    let mut copy = standby("b", dir.path(), &source).await;
    source.kill().await;
    let old = old_disk(&source);
    source.start();
    source.wait_for_status().await;
    done(&source, "put lost 1").await;
    caught_up(&copy, &source).await;
    copy.kill().await;
    source.kill().await;
    source.data_dir = old;
    source.start();
    source.wait_for_status().await;
    for words in ["put a 1", "put b 1", "put c 1", "compact 5"] {
        done(&source, words).await;
    }
    copy.start();
    until(&copy, "the standby stops", |site| site.is_stopped).await;
    assert_eq!(done(&copy, "get lost --serializable").await.stdout, "1\n");
    let item = copy.client().watch(WatchOptions::key("lost")).next().await;
    assert!(
        matches!(&item, Ok(WatchItem::Interrupted { reason }) if reason.contains("stopped copying")),
        "{item:?}"
    );
    let (_, health) = crate::http::request("GET", &copy.client, "/health", b"")
        .await
        .unwrap();
    assert!(health.contains("STANDBY STOPPED"), "{health}");
    let asked = at(&copy, "standby rejoin").await;
    assert!(asked.stderr.contains("snapshot save"), "{asked:?}");
}

#[tokio::test]
async fn third_site_lists_the_writes_that_its_source_lost_before_a_switch() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &[]).await;
    let mut new = standby("b", dir.path(), &source).await;
    let mut third = standby("c", dir.path(), &source).await;
    new.kill().await;
    source.kill().await;
    let old = old_disk(&source);
    source.start();
    source.wait_for_status().await;
    done(&source, "put lost 1").await;
    caught_up(&third, &source).await;
    third.kill().await;
    source.kill().await;
    source.data_dir = old;
    source.start();
    source.wait_for_status().await;
    for words in ["put a 1", "put b 1"] {
        done(&source, words).await;
    }
    new.start();
    caught_up(&new, &source).await;
    source.kill().await;
    fail_over(&new).await;
    third.settings = vec![format!("--standby-of={}", new.client)];
    third.start();
    until(&third, "the third site is fenced", |site| {
        site.role() == SiteRole::Fenced
    })
    .await;
    let listed = done(&third, "standby changes").await;
    assert!(listed.stdout.contains("lost"), "{listed:?}");
    assert!(listed.stderr.contains("1 key written"), "{listed:?}");
}

#[tokio::test]
async fn fenced_site_lists_again_before_it_rejoins_a_writer_that_lacks_more() {
    let (_turn, dir) = (turn().await, scratch());
    let mut old = writer(dir.path(), &[]).await;
    let mut new = standby("b", dir.path(), &old).await;
    let drill = standby("c", dir.path(), &old).await;
    done(&drill, "promote --detach --yes").await;
    done(&old, "put copied 1").await;
    caught_up(&new, &old).await;
    old.kill().await;
    fail_over(&new).await;
    old.settings = vec![format!("--standby-of={}", drill.client)];
    old.start();
    until(&old, "the old site is fenced", |site| {
        site.role() == SiteRole::Fenced
    })
    .await;
    assert_eq!(done(&old, "standby changes").await.stdout, "");
    new.kill().await;
    at(&old, "standby rejoin --yes")
        .await
        .failed(1, &["lacks more than was listed"]);
    assert!(done(&old, "standby changes").await.stdout.contains("copied"));
    done(&old, "standby rejoin --yes").await;
    caught_up(&old, &drill).await;
}

#[tokio::test]
async fn undo_from_the_backup_crosses_a_forced_switch() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &[]).await;
    let location = dir.path().join("backup");
    std::fs::create_dir(&location).unwrap();
    let backup_to = format!("--backup-to={}", location.display());
    let mut new = new_standby("b", dir.path(), &source, &[&backup_to]);
    new.start();
    caught_up(&new, &source).await;
    let verify = ["backup", "verify", location.to_str().unwrap()];
    eventually("the backup has a base", PATIENCE, async || {
        (try_run(&verify).await.code == Some(0)).then_some(())
    })
    .await;
    for words in ["put app/kept 1", "del app/kept"] {
        done(&source, words).await;
        caught_up(&new, &source).await;
    }
    source.kill().await;
    fail_over(&new).await;
    done(&new, "put other 1").await;
    done(
        &new,
        &format!("undo app/ --since 3 --yes --from {}", location.display()),
    )
    .await;
    assert_eq!(done(&new, "get app/kept").await.stdout, "1\n");
}

#[tokio::test]
async fn forced_switch_above_the_quota_warns() {
    let (_turn, dir) = (turn().await, scratch());
    let source = writer(dir.path(), &[]).await;
    for key in ["a", "b", "c"] {
        source.client().put(key, vec![7; 1 << 20]).await.unwrap();
    }
    let mut full = new_standby("b", dir.path(), &source, &["--quota-bytes=1MiB"]);
    full.start();
    caught_up(&full, &source).await;
    for key in ["d", "e"] {
        source.client().put(key, vec![7; 1 << 20]).await.unwrap();
    }
    eventually("the command warns", PATIENCE, async || {
        let asked = at(&full, "promote --detach").await;
        asked.stderr.contains("WILL REFUSE PUTS").then_some(())
    })
    .await;
}

#[tokio::test]
async fn standby_copies_beyond_its_soft_quota_and_applies_it_once_promoted() {
    let (_turn, dir) = (turn().await, scratch());
    let source = writer(dir.path(), &[]).await;
    let new = standby("b", dir.path(), &source).await;
    done(&new, "settings set soft-quota 1MiB").await;
    // A standby stores larger steps twice for a moment, which would matter in so small a store.
    for _ in 0..3 {
        source
            .client()
            .put("runaway", crate::damage::incompressible(375_000))
            .await
            .unwrap();
        caught_up(&new, &source).await;
    }

    succeeds(&new, "promote").await;
    done(&new, "put quiet v").await;
    eventually("the runaway is refused", PATIENCE, async || {
        at(&new, "put runaway v")
            .await
            .stderr
            .contains("runaway holds")
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn former_writer_on_an_old_disk_is_fenced() {
    let (_turn, dir) = (turn().await, scratch());
    let mut old = writer(dir.path(), &[]).await;
    let new = standby("b", dir.path(), &old).await;
    old.kill().await;
    let copy = old_disk(&old);
    old.start();
    eventually("the switch succeeds", PATIENCE, async || {
        at(&new, "promote")
            .await
            .stdout
            .ends_with("takes the writes.\n")
            .then_some(())
    })
    .await;
    old.kill().await;
    old.data_dir = copy;
    old.start();
    until(&old, "the old disk is fenced", |site| {
        site.role() == SiteRole::Fenced
    })
    .await;
}

#[tokio::test]
async fn rivals_go_on_until_one_yields_and_a_drill_fences_nobody() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &[]).await;
    let (one, other, drill) = tokio::join!(
        standby("b", dir.path(), &source),
        standby("c", dir.path(), &source),
        standby("d", dir.path(), &source)
    );
    new_standby("e", dir.path(), &one, &[])
        .refused(&[])
        .await
        .failed(1, &["takes no writes", &source.client]);
    let itself = Member::new("f", dir.path(), &[]);
    itself
        .refused(&["--standby-of", &itself.client])
        .await
        .failed(2, &["names this member itself"]);
    done(&drill, "promote --detach --yes").await;
    for member in [&drill, &source] {
        done(member, "put key 2").await;
    }
    tokio::join!(caught_up(&one, &source), caught_up(&other, &source));
    source.kill().await;
    fail_over(&one).await;
    let warning = done(&other, "promote --force --yes").await.stderr;
    assert!(
        warning.contains("ALREADY") && warning.contains(&one.client),
        "{warning}"
    );
    for member in [&one, &other] {
        finds(member, "rival-site").await;
        done(member, "put key 3").await;
    }
    done(&other, "standby yield --yes").await;
    assert!(
        done(&other, "standby changes")
            .await
            .stdout
            .ends_with("PUT\tkey\n")
    );
    let has_no_rival = |site: &SiteStatus| {
        site.others
            .iter()
            .all(|other| other.relation() != SiteRelation::Rival)
    };
    until(&one, "the rival is gone", has_no_rival).await;
    at(&one, "standby yield --yes")
        .await
        .failed(1, &["not in a split brain"]);
    done(&drill, "put key 4").await;
}

#[tokio::test]
async fn standby_takes_a_new_snapshot_after_a_long_outage_and_its_backup_restores() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &[]).await;
    let location = dir.path().join("backup");
    std::fs::create_dir(&location).unwrap();
    let mut copy = new_standby(
        "b",
        dir.path(),
        &source,
        &[&format!("--backup-to={}", location.display())],
    );
    copy.start();
    caught_up(&copy, &source).await;
    copy.terminate();
    copy.ended(PATIENCE).await;
    for words in ["del key", "put other 1", "compact 4", "defrag"] {
        done(&source, words).await;
    }
    // The store is flushed, so a restart drops the backlog as a long outage would.
    source.kill().await;
    source.start();
    source.wait_for_status().await;
    copy.start();
    caught_up(&copy, &source).await;
    done(&source, "put last 1").await;
    caught_up(&copy, &source).await;
    copy.terminate();
    copy.ended(PATIENCE).await;

    let mut restored = Member::new("c", dir.path(), &[]);
    let paths = [&location, &restored.data_dir].map(|path| path.to_str().unwrap());
    let cluster = format!("--initial-cluster=c={}", restored.peer);
    crate::program::run(&[
        "restore",
        paths[0],
        "--data-dir",
        paths[1],
        "--name=c",
        &cluster,
        "--keep-revisions",
    ])
    .await;
    restored.start();
    restored.wait_for_status().await;
    assert_eq!(restored.local_records("").await, source.local_records("").await);
    done(&restored, "put key 2").await;
}

#[tokio::test]
async fn restore_says_what_becomes_of_a_primary_and_of_a_standby() {
    let (_turn, dir) = (turn().await, scratch());
    let source = writer(dir.path(), &[]).await;
    let copy = standby("b", dir.path(), &source).await;
    for (mut member, warning) in [(copy, "second primary beside"), (source, "is from a primary")] {
        member.kill().await;
        let target = member.data_dir.with_extension("restored");
        let [from, to] = [&member.data_dir, &target].map(|path| path.to_str().unwrap());
        let ran = try_run(&["restore", from, "--data-dir", to]).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
        assert!(ran.stderr.contains(warning), "{ran:?}");
        assert!(ran.stderr.contains("without --standby-of"), "{ran:?}");
    }
}

#[tokio::test]
async fn standby_keeps_its_data_when_its_source_is_replaced() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &[]).await;
    let copy = standby("b", dir.path(), &source).await;
    source.kill().await;
    source.data_dir = dir.path().join("empty");
    source.start();
    source.wait_for_status().await;
    until(&copy, "the standby notices", |site| {
        site.trouble.contains("another store")
    })
    .await;
    at(&copy, "standby rejoin --yes")
        .await
        .failed(1, &["never go back"]);
    for words in ["put new 1", "put new 2"] {
        done(&source, words).await;
    }
    assert_eq!(done(&copy, "get key --serializable").await.stdout, "1\n");
    done(&copy, "standby rejoin --yes").await;
    caught_up(&copy, &source).await;
    assert_eq!(copy.local_records("").await, source.local_records("").await);
}

#[tokio::test]
async fn copying_and_fencing_are_two_rights() {
    let (_turn, dir) = (turn().await, scratch());
    let mut source = writer(dir.path(), &["--bcrypt-cost=4"]).await;
    for words in [
        "user add root:secret",
        "user grant-role root root",
        "user add site:secret",
        "role add kvorum:copy",
        "role add kvorum:fence",
        "auth enable",
    ] {
        done(&source, words).await;
    }
    let root = |words: &str| format!("{words} --user root:secret");
    let mut copy = new_standby(
        "b",
        dir.path(),
        &source,
        &["--standby-user=site:secret", FAST_PACE],
    );
    copy.refused(&[])
        .await
        .failed(1, &["grant it the role kvorum:copy"]);
    done(&source, &root("user grant-role site kvorum:copy")).await;
    copy.start();
    let promotion = async |member: &Member, words: &str| {
        eventually(words, PATIENCE, async || {
            let ran = at(member, &root("promote")).await;
            (ran.stderr.contains(words) || ran.stdout.contains(words)).then_some(())
        })
        .await;
    };
    promotion(&copy, "grant it the role kvorum:fence").await;
    assert_ne!(at(&copy, "get key").await.code, Some(0));
    done(&source, &root("user grant-role site kvorum:fence")).await;
    promotion(&copy, "could not become the standby").await;
    done(&source, &root("put key 2")).await;

    source.kill().await;
    source.settings.extend([
        format!("--standby-of={}", copy.client),
        "--standby-user=site:secret".to_owned(),
    ]);
    source.start();
    promotion(&copy, "takes the writes").await;
    done(&copy, &root("put key 3")).await;
    assert_eq!(done(&source, &root("get key")).await.stdout, "3\n");

    // A primary that rejects the standby is not lost.
    done(&copy, &root("user revoke-role site kvorum:fence")).await;
    done(&copy, &root("user revoke-role site kvorum:copy")).await;
    at(&source, &root("promote --force --yes"))
        .await
        .failed(1, &["--ignore-rejection"]);
    done(&source, &root("promote --force --yes --ignore-rejection")).await;
}

mod upgrade {
    use super::*;
    use crate::upgrade::released;

    #[tokio::test]
    #[ignore = "needs the program of the last release"]
    async fn standby_is_upgraded_first_rolls_back_and_switches_with_a_released_primary() {
        let (_turn, dir) = (turn().await, scratch());
        let mut primary = Member::new("a", dir.path(), &[]);
        primary.start_as(released(&primary.command(&[])));
        primary.wait_for_status().await;
        let mut standby = new_standby("b", dir.path(), &primary, &[]);
        for is_released in [true, false, true] {
            done(&primary, "put key before").await;
            let command = standby.command(&[]);
            standby.start_as(if is_released { released(&command) } else { command });
            caught_up(&standby, &primary).await;
            standby.kill().await;
        }
        standby.start();
        eventually("the upgrade is finished", PATIENCE, async || {
            standby.client().upgrade_finish().await.ok()?;
            let status = standby.status().await?;
            (status.cluster_feature_level == status.feature_level).then_some(())
        })
        .await;
        for (from, to) in [(&primary, &standby), (&standby, &primary)] {
            caught_up(to, from).await;
            done(to, "promote").await;
            done(to, &format!("put key {}", to.name)).await;
            assert_eq!(done(from, "get key").await.stdout.trim_end(), to.name);
        }
    }
}
