//! A site of the last release beside one at the newest feature level.

use kvorum_client::proto::v1::SiteRole;

use super::{Version, released};
use crate::cluster::{Member, turn};
use crate::sites::{caught_up, done, new_standby, scratch, until};

async fn start(member: &mut Member, version: Version) {
    match version {
        Version::Old => member.start_as(released(&member.command(&[]))),
        Version::New => member.start(),
    }
    member.wait_for_status().await;
}

/// Leaves replaced and deleted versions on both sides of a compaction.
async fn write_history(primary: &Member) {
    for words in ["put key 1", "put key 2", "put gone 1", "del gone"] {
        done(primary, words).await;
    }
    let revision = primary.status().await.unwrap().revision;
    primary.client().compact(revision, false).await.unwrap();
    for words in ["put key 3", "put gone 2", "del gone"] {
        done(primary, words).await;
    }
}

async fn check_copy(standby: &Member, primary: &Member) {
    caught_up(standby, primary).await;
    assert_eq!(standby.local_records("").await, primary.local_records("").await);
}

#[tokio::test]
#[ignore = "needs the program of the last release"]
async fn released_site_and_upgraded_site_copy_and_switch_both_ways() {
    let _turn = turn().await;
    for (east_version, west_version) in [(Version::New, Version::Old), (Version::Old, Version::New)] {
        let dir = scratch();
        let mut east = Member::new("east", dir.path(), &[]);
        start(&mut east, east_version).await;
        write_history(&east).await;
        let lease = east.client().lease_grant(600, 0).await.unwrap().id;
        let mut west = new_standby("west", dir.path(), &east, &[]);
        start(&mut west, west_version).await;
        check_copy(&west, &east).await;

        for (from, to) in [(&east, &west), (&west, &east)] {
            done(to, "promote").await;
            write_history(to).await;
            check_copy(from, to).await;
            assert_eq!(to.client().lease_keep_alive(lease).await.unwrap().ttl, 600);
        }

        // After a failover, a snapshot goes the other way.
        east.kill().await;
        done(&west, "promote --force --yes").await;
        write_history(&west).await;
        start(&mut east, east_version).await;
        until(&east, "the old primary is fenced", |site| {
            site.role() == SiteRole::Fenced
        })
        .await;
        done(&east, "standby rejoin --yes").await;
        check_copy(&east, &west).await;
    }
}
