//! `kvorum settings` changes what a running cluster shares, and members say which values count.

use kvorum_client::proto::v1::{SetSettingsRequest, SharedSettings};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::{Ran, eventually, run, try_run};

async fn settings(member: &Member, args: &[&str]) -> Ran {
    try_run(&[&["settings"], args, &["--endpoints", &member.client]].concat()).await
}

async fn set(member: &Member, args: &[&str]) -> Ran {
    let ran = settings(member, &[&["set"], args].concat()).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    ran
}

/// The history in milliseconds, and the limit on keys.
async fn values(member: &Member) -> Value {
    let shown: Value = serde_json::from_str(&settings(member, &["-o", "json"]).await.stdout).unwrap();
    json!([shown["history_ms"], shown["key_bytes_max"]])
}

#[tokio::test]
async fn changes_reach_all_members_and_outlast_their_old_flags() {
    let mut cluster = Cluster::start(3, &["--history=2h"]).await;
    let long_key = "k".repeat(5000);
    cluster.members[1]
        .client()
        .put(long_key.clone(), "v")
        .await
        .unwrap_err();
    for _ in 0..2 {
        set(&cluster.members[0], &["history", "1w"]).await;
        set(&cluster.members[2], &["key-bytes-max", "8Ki"]).await;
    }
    eventually("the long key is accepted", PATIENCE, async || {
        cluster.members[1].client().put(long_key.clone(), "v").await.ok()
    })
    .await;

    let member = &mut cluster.members[1];
    member.kill().await;
    member.start();
    member
        .wait_for_log("history of 2h: the cluster's value, 7d, counts")
        .await;
    assert!(
        settings(member, &[])
            .await
            .stdout
            .contains("started with history 2h")
    );
    settings(member, &["set", "key-bytes-max", "4KiB"])
        .await
        .failed(1, &["can only be raised"]);
    settings(member, &["set", "key-bytes-max", "32KiB"])
        .await
        .failed(1, &["the most is 32000"]);
    settings(member, &["set", "history", "long"])
        .await
        .failed(2, &["not a duration"]);
    for member in &cluster.members {
        assert_eq!(values(member).await, json!([7 * 86_400_000, 8192]));
    }
    cluster.check_agreement().await;
}

#[tokio::test]
async fn only_a_raised_flag_raises_the_history() {
    const HOUR_MS: u64 = 3_600_000;
    async fn restart(member: &mut Member, history: &str, logged: &str) -> Value {
        member.kill().await;
        std::fs::remove_file(&member.log).unwrap();
        member.settings = vec![format!("--history={history}")];
        member.start();
        member.wait_for_log(logged).await;
        values(member).await[0].clone()
    }
    let (raised, kept) = ("raised the history", "using the settings of the cluster");
    let mut cluster = Cluster::start(1, &["--history=1ms"]).await;
    let member = &mut cluster.members[0];
    assert_eq!(restart(member, "3h", raised).await, 3 * HOUR_MS);
    let note = member.data_dir.join(".history");
    eventually("the member notes its flag", PATIENCE, async || {
        (std::fs::read_to_string(&note).unwrap() != "1").then_some(())
    })
    .await;

    set(member, &["history", "1h", "--yes"]).await;
    assert_eq!(
        restart(member, "3h", "ignored this member's history").await,
        HOUR_MS
    );
    assert_eq!(
        restart(member, "2h", "ignored this member's history").await,
        HOUR_MS
    );
    set(member, &["history", "9h"]).await;
    assert_eq!(restart(member, "4h", kept).await, 9 * HOUR_MS);
    assert_eq!(restart(member, "0", raised).await, 0);
}

#[tokio::test]
async fn shorter_history_says_what_goes_and_needs_consent() {
    let cluster = Cluster::start(1, &["--history=0"]).await;
    let member = &cluster.members[0];
    for value in ["1", "2", "3"] {
        member.client().put("k", value).await.unwrap();
    }
    eventually("the loss is named", PATIENCE, async || {
        let refused = settings(member, &["set", "history", "1ms"]).await;
        assert!(
            refused.code == Some(2) && refused.stderr.contains("add --yes"),
            "{refused:?}"
        );
        refused
            .stderr
            .contains("discards 3 revisions before revision 4")
            .then_some(())
    })
    .await;
    assert_eq!(values(member).await[0], 0);
    set(member, &["history", "1ms", "--yes"]).await;
    assert_eq!(values(member).await[0], 1);
    assert!(
        set(member, &["history", "7"])
            .await
            .stderr
            .contains("means hours")
    );
}

#[tokio::test]
async fn highest_limit_of_concurrent_operators_stays() {
    let cluster = Cluster::start(3, &[]).await;
    let mut operators = tokio::task::JoinSet::new();
    for (member, bytes) in cluster.members.iter().cycle().zip((5001..=5030).rev()) {
        let settings = Some(SharedSettings {
            history_ms: None,
            key_bytes_max: Some(bytes),
        });
        let client = member.client();
        operators.spawn(async move {
            client
                .set_settings(SetSettingsRequest {
                    settings,
                    ..Default::default()
                })
                .await
        });
    }
    let answers = operators.join_all().await.into_iter().flatten();
    let highest = answers.filter_map(|answer| answer.settings?.key_bytes_max).max();
    assert_eq!(values(&cluster.members[0]).await[1], highest.unwrap());
}

#[tokio::test]
async fn change_is_audited_and_a_password_may_end_with_a_line_end() {
    let cluster = Cluster::start(1, &["--audit-log=stderr", "--bcrypt-cost=4"]).await;
    let member = &cluster.members[0];
    let commands: [&[&str]; 5] = [
        &["user", "add", "root:secret"],
        &["user", "add", "app:word\n"],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ];
    for command in commands {
        run(&[command, &["--endpoints", &member.client]].concat()).await;
    }
    assert_eq!(settings(member, &["--user", "app:word\n"]).await.code, Some(0));
    let denied = settings(member, &["set", "history", "2h", "--user", "app:word\n"]).await;
    assert!(denied.error().contains("permission denied"), "{denied:?}");
    set(member, &["history", "2h", "--user", "root:secret\n"]).await;
    member
        .wait_for_log(r#""target":{"history_ms":7200000},"outcome":"ok""#)
        .await;
    set(member, &["soft-quota", "1MiB", "--user", "root:secret"]).await;
    member
        .wait_for_log(r#""target":{"soft_quota_bytes":1048576},"outcome":"ok""#)
        .await;
}

mod upgrade {
    use super::*;
    use crate::upgrade::released;

    #[tokio::test]
    #[ignore = "needs the program of the last release"]
    async fn change_waits_until_the_upgrade_is_finished() {
        let mut cluster = Cluster::start(1, &[]).await;
        let member = &mut cluster.members[0];
        member.kill().await;
        std::fs::remove_dir_all(&member.data_dir).unwrap();
        member.start_as(released(&member.command(&[])));
        member.wait_for_status().await;
        member.client().put("k", "v").await.unwrap();
        assert_eq!(values(member).await[0], 3_600_000);
        member.kill().await;
        member.start();
        member.wait_for_status().await;

        set(member, &["history", "1h"]).await;
        settings(member, &["set", "history", "2h"])
            .await
            .failed(1, &["upgrade is not finished"]);
        settings(member, &["set", "soft-quota", "1GiB"])
            .await
            .failed(1, &["upgrade is not finished"]);
        let settings = Some(SharedSettings {
            history_ms: Some(0),
            key_bytes_max: None,
        });
        let request = SetSettingsRequest {
            settings,
            ..Default::default()
        };
        member.client().set_settings(request).await.unwrap_err();
        let finish = eventually("the upgrade is finished", PATIENCE, async || {
            member.client().upgrade_finish().await.ok()?;
            (!member.client().settings().await.ok()?.is_upgrading).then_some(())
        });
        tokio::join!(set(member, &["history", "2h", "--wait", "1m"]), finish);
        assert_eq!(values(member).await[0], 7_200_000);
    }
}
