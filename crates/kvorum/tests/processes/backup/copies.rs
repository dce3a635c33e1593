//! Backups that a copy of a cluster writes: one from a cloned disk, and a standby.

use rustix::process::Signal;

use super::*;
use crate::cluster::turn;

#[tokio::test]
async fn restore_stops_after_a_cloned_disk_has_taken_over_the_location() {
    let (_turn, dir, staging) = (turn().await, scratch(), scratch());
    let to = dir.path().join("backup");
    let to = text(&to);
    let mut original = Member::new("a", dir.path(), &["--backup-to", to]);
    original.start();
    original.wait_for_status().await;
    wait_for_backup(&original, put(&original.client(), "who", "production").await).await;

    original.signal(Signal::STOP);
    let mut clone = Member::new("a", staging.path(), &["--backup-to", to]);
    let mut copy = std::process::Command::new("cp");
    copy.arg("-a").args([&original.data_dir, &clone.data_dir]);
    assert!(copy.status().unwrap().success());
    clone.start();
    clone.wait_for_status().await;
    let revision = put(&clone.client(), "who", "staging").await;
    wait_for_backup(&clone, revision).await;
    original.signal(Signal::CONT);
    eventually("the location has a notice", PATIENCE, async || {
        json(&["backup", "list", to]).await["takeover"]
            .is_string()
            .then_some(())
    })
    .await;
    original.kill().await;
    clone.kill().await;

    let target = dir.path().join("restored");
    let restore = ["restore", to, "--data-dir", text(&target)];
    let verify = ["backup", "verify", to];
    for words in [&restore[..], &verify[..]] {
        try_run(words)
            .await
            .failed(1, &["the displaced history", "the stored history"]);
    }
    let restored = json(&[&restore[..], &["--accept-stored-history"]].concat()).await;
    assert_eq!(restored["revision"], revision);
    run(&["backup", "clear-notice", to]).await;
    run(&verify).await;
}

#[tokio::test]
async fn time_in_a_standbys_backup_is_the_primarys_or_comes_with_a_warning() {
    let (_turn, dir) = (turn().await, scratch());
    let to = dir.path().join("backup");
    let mut primary = Member::new("a", dir.path(), &[]);
    primary.start();
    primary.wait_for_status().await;
    let writer = primary.client();
    let first = put(&writer, "key", "old").await;
    let settings = [
        "--standby-of",
        &primary.client,
        "--listen-before-founding=1ms",
        "--backup-to",
        text(&to),
    ];
    let mut standby = Member::new("b", dir.path(), &settings);
    standby.start();
    wait_for_backup(&standby, first).await;

    for needs_snapshot in [false, true] {
        // The standby gets both writes at once, after the wanted time.
        standby.kill().await;
        let good = put(&writer, "key", "good").await;
        let moment = quiet_moment().await;
        let bad = put(&writer, "key", "bad").await;
        if needs_snapshot {
            writer.compact(bad, false).await.unwrap();
            // A running primary may still send compacted changes for a while.
            primary.kill().await;
            primary.start();
            primary.wait_for_status().await;
        }
        standby.start();
        wait_for_backup(&standby, bad).await;

        let target = scratch();
        let ran = try_run(&[
            "restore",
            text(&to),
            "--at",
            &moment,
            "--data-dir",
            text(target.path()),
        ])
        .await;
        let is_warned = ran
            .stderr
            .contains("does not show whether the primary had writes");
        let revision = if is_warned { good - 1 } else { good };
        assert!(needs_snapshot || !is_warned, "{ran:?}");
        assert!(
            ran.stdout.contains(&format!("1 key of revision {revision} ")),
            "{ran:?}"
        );
    }
}
