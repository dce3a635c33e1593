//! API tokens at the command line, through a restart, a standby's snapshot and a switchover.

use std::path::Path;

use crate::cluster::{Member, PATIENCE, turn};
use crate::program::{Ran, command, eventually};
use crate::sites::{done, new_standby, scratch};

const FAST_PACE: &str = "--heartbeat-interval=20ms";
const AS_SITE: &str = "--standby-user=root:secret";

async fn as_root(member: &Member, words: &str) -> Ran {
    done(member, &format!("{words} --user root:secret")).await
}

async fn with_token(member: &Member, token: &str, words: &str) -> Ran {
    let mut command = command(words.split(' '));
    command
        .args(["--endpoints", &member.client])
        .env("KVORUM_TOKEN", token);
    Ran::of(command).await
}

async fn accepts(member: &Member, token: &str) {
    eventually("the token is accepted", PATIENCE, async || {
        (with_token(member, token, "get key").await.code == Some(0)).then_some(())
    })
    .await;
}

async fn refuses(member: &Member, token: &str, words: &str) {
    with_token(member, token, words)
        .await
        .failed(1, &["invalid auth token", "revoked"]);
}

async fn check_file_and_context(member: &Member, token: &str, dir: &Path) {
    let file = dir.join("token");
    std::fs::write(&file, format!("{token}\r\n")).unwrap();
    let run = async |words: &str| {
        let mut command = command(words.split(' '));
        command.env("XDG_CONFIG_HOME", dir);
        Ran::of(command).await
    };
    let connection = format!("--endpoints {} --token-file {}", member.client, file.display());
    assert_eq!(run(&format!("get key {connection}")).await.stdout, "1\n");
    assert_eq!(run(&format!("context add c {connection}")).await.code, Some(0));
    assert_eq!(run("get key --context c").await.stdout, "1\n");
    run("token create root --name next --context c")
        .await
        .failed(1, &["with an API token"]);
    assert_eq!(
        run("token create root --name next --context c --user root:secret")
            .await
            .code,
        Some(0)
    );
}

/// Gives a token where a name is expected. The last command revokes it.
async fn check_misplaced_token(member: &Member, token: &str, audit_log: &Path) {
    for (words, code) in [
        (format!("get key --token-file {token}"), 2),
        (format!("get key --user {token}:password"), 1),
        (format!("token list {token} --user root:secret"), 1),
        (format!("token create root --name {token} --user root:secret"), 1),
        (format!("token revoke root {token} --user root:secret"), 0),
        (format!("token revoke root {token} --user root:secret"), 1),
    ] {
        let mut command = command(words.split(' '));
        command.args(["--endpoints", &member.client]);
        let ran = Ran::of(command).await;
        assert!(
            ran.code == Some(code) && !ran.stderr.contains(token),
            "{words}: {ran:?}"
        );
    }
    let audited = eventually("the revocation is audited", PATIENCE, async || {
        let lines = std::fs::read_to_string(audit_log).unwrap();
        lines.contains("Revoke").then_some(lines)
    })
    .await;
    let logged = member.wait_for_log("revoked an API token").await;
    assert!(
        !audited.contains(token) && !logged.contains(token),
        "{audited}\n{logged}"
    );
}

#[tokio::test]
async fn a_revoked_token_stays_refused_after_a_restart_and_a_switchover() {
    let (_turn, dir) = (turn().await, scratch());
    let audit_log = dir.path().join("audit");
    let audited = format!("--audit-log={}", audit_log.display());
    let mut source = Member::new("a", dir.path(), &["--bcrypt-cost=4", FAST_PACE, &audited]);
    source.start();
    source.wait_for_status().await;
    for words in [
        "put key 1",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        done(&source, words).await;
    }
    let create = async |source: &Member, name: &str| {
        let created = as_root(source, &format!("token create root --name {name}")).await;
        created.stdout.trim_end().to_owned()
    };
    let (early, late) = (create(&source, "early").await, create(&source, "late").await);
    check_misplaced_token(&source, &early, &audit_log).await;
    check_file_and_context(&source, &late, dir.path()).await;
    assert!(
        as_root(&source, "user passwd root:secret")
            .await
            .stderr
            .contains("late, next")
    );

    let mut copy = new_standby("b", dir.path(), &source, &[AS_SITE, FAST_PACE]);
    copy.start();
    accepts(&copy, &late).await;
    refuses(&copy, &early, "get key").await;

    for name in ["a", "b", "c"] {
        let fresh = create(&source, name).await;
        let read = with_token(&copy, &fresh, "get key").await;
        assert_eq!(read.code, Some(0), "{read:?}");
    }

    // The standby gets both changes in one page, or the revocation first.
    as_root(&source, "token revoke root late").await;
    let kept = create(&source, "kept").await;
    accepts(&copy, &kept).await;
    refuses(&copy, &late, "get key").await;

    source.kill().await;
    source
        .settings
        .extend([format!("--standby-of={}", copy.client), AS_SITE.to_owned()]);
    source.start();
    accepts(&source, &kept).await;
    refuses(&source, &late, "put key 2").await;

    eventually("the switchover", PATIENCE, async || {
        (with_token(&copy, &kept, "promote").await.code == Some(0)).then_some(())
    })
    .await;
    assert_eq!(with_token(&copy, &kept, "put key 2").await.code, Some(0));
    for token in [&early, &late] {
        refuses(&copy, token, "put key 3").await;
    }
    let listed = with_token(&copy, &kept, "token list").await.stdout;
    assert!(
        listed.contains("kept") && !listed.contains("late") && !listed.contains(&kept),
        "{listed}"
    );
}
