//! Members whose peers' addresses are taken by others: members of another cluster, or no members at all.

use std::fs;

use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::forbidding::ForbiddingServer;
use crate::program::eventually;

/// Somebody brings the directory of another installation back from a backup, say.
#[tokio::test]
async fn a_directory_of_another_cluster_ends_its_member_and_no_other() {
    let mut cluster = Cluster::start_with_short_timers(3, &[]).await;
    cluster.members[0].client().put("of", "the first").await.unwrap();
    cluster.converge().await;
    // All of them first: a founder that comes back empty is no founder to those of before.
    for member in &mut cluster.members {
        member.kill().await;
        fs::rename(&member.data_dir, member.data_dir.with_extension("first")).unwrap();
    }
    for member in &mut cluster.members {
        member.start();
    }
    for member in &mut cluster.members {
        member.wait_for_status().await;
    }
    cluster.leader().await;
    cluster.members[0].client().put("of", "the second").await.unwrap();
    cluster.converge().await;

    let stranger = &mut cluster.members[2];
    stranger.kill().await;
    fs::rename(&stranger.data_dir, stranger.data_dir.with_extension("second")).unwrap();
    fs::rename(stranger.data_dir.with_extension("first"), &stranger.data_dir).unwrap();
    let words = ["n3", "belongs to cluster", "check --data-dir"];
    stranger.refused(&[]).await.failed(1, &words);

    // Those whom the stranger called on did not notice, and its own place takes it.
    let stranger = &mut cluster.members[2];
    fs::remove_dir_all(&stranger.data_dir).unwrap();
    fs::rename(stranger.data_dir.with_extension("second"), &stranger.data_dir).unwrap();
    stranger.start();
    stranger.wait_for_status().await;
    cluster.check_agreement().await;
    let seen = cluster.members[2].client().get("of").await.unwrap().unwrap();
    assert_eq!(&seen.value[..], b"the second");
}

/// Once, any answer with the right code ended a member, and kept a founder from beginning: a web server that forbids
/// everything was enough.
#[tokio::test]
async fn a_web_server_at_the_address_of_a_member_ends_nobody() {
    let turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut members: Vec<Member> = (1..=2)
        .map(|n| Member::new(&format!("n{n}"), dir.path(), &[]))
        .collect();
    let server = ForbiddingServer::start().await;
    let (first, second) = (&members[0].peer, &members[1].peer);
    let founders = format!("n1={first},n2={second},n3={}", server.address);
    for member in &mut members {
        let list = ["--initial-cluster".to_owned(), founders.clone()];
        member.settings.extend(list);
        member.start();
    }
    members[0].permit_bootstrap().await;
    let mut cluster = Cluster::of(members, dir, turn);
    cluster.leader().await;
    // Both call there again and again.
    let before = server.refusals();
    eventually("the server is called", PATIENCE, async || {
        (server.refusals() > before + 6).then_some(())
    })
    .await;
    cluster.leader().await;
    cluster.members[0].client().put("still", "here").await.unwrap();
}

/// The original goes on to acknowledge writes. A copy that took its place during a stall could elect a member that lacks them.
#[tokio::test]
async fn a_copy_of_a_directory_is_not_heard_beside_the_original() {
    let mut cluster = Cluster::start(3, &[]).await;
    cluster.members[0].client().put("k", "v").await.unwrap();
    cluster.converge().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let settings = cluster.members[2].settings.clone();
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let mut copy = Member::new(&cluster.members[2].name, dir.path(), &settings);

    cluster.members[2].kill().await;
    let mut copying = Command::new("cp");
    copying
        .arg("-r")
        .args([&cluster.members[2].data_dir, &copy.data_dir]);
    assert!(copying.status().await.unwrap().success());
    cluster.members[2].start();
    cluster.members[2].wait_for_status().await;
    cluster.check_agreement().await;

    // On a loaded machine, the original may answer so late that the copy passes for the member that has moved.
    copy.settings.push(format!("--advertise-peer={}", copy.peer));
    let note = copy.data_dir.join(".duplicate");
    for _ in 0..5 {
        copy.start();
        let is_noted = eventually("the copy is refused or accepted", PATIENCE, async || {
            let has_leader = copy.status().await.is_some_and(|status| status.leader_id != 0);
            let is_left_out = fs::read_to_string(&copy.log).ok()?.contains("no leader for");
            (note.exists() || has_leader || is_left_out).then(|| note.exists())
        })
        .await;
        if is_noted {
            break;
        }
        copy.kill().await;
        fs::write(&copy.log, "").unwrap();
        cluster.check_agreement().await;
    }
    assert!(note.exists(), "the copy does not stop");
    assert_eq!(copy.ended(PATIENCE).await.code(), Some(1));
    copy.wait_for_log(&format!("at {}: stop one of the two", cluster.members[2].peer))
        .await;
    cluster.members[2].client().put("k", "w").await.unwrap();
    cluster.check_agreement().await;

    // Only the operator can make the copy the member, even if the original is gone.
    cluster.members[2].kill().await;
    copy.refused(&[])
        .await
        .failed(1, &["may lack acknowledged writes", "`.duplicate`"]);
    fs::remove_file(note).unwrap();
    copy.start();
    eventually("the copy has a leader", PATIENCE, async || {
        (copy.status().await?.leader_id != 0).then_some(())
    })
    .await;
}
