//! What users type by habit, or paste from elsewhere, works or gets a hint.

use std::fs;

use serde_json::json;

use super::Shell;
use crate::cluster::PATIENCE;
use crate::program::{Ran, eventually, free_port};

#[tokio::test]
async fn commands_take_what_users_type() {
    let shell = Shell::start(&[]).await;
    folder_without_the_flag_gets_a_hint(&shell).await;
    undo_of_a_missing_key_says_why(&shell).await;
    key_with_a_ttl_goes(&shell).await;
    dry_run_finds_what_is_too_large(&shell).await;

    let mut unknown_zone = shell.command("kvorum ls --at yesterday");
    unknown_zone.env("TZ", "Europe/Berln");
    Ran::of(unknown_zone)
        .await
        .failed(2, &["does not know the time zone `Europe/Berln`"]);
}

async fn folder_without_the_flag_gets_a_hint(shell: &Shell) {
    let revision = shell.fill(["f/a", "f/b", "g"], "v").await;
    for (line, code, stdout) in [
        ("get f/", 3, ""),
        ("get f/ --count", 0, "0\n"),
        ("del f/", 0, "0\n"),
        ("history f/", 3, ""),
    ] {
        let ran = shell.try_run(&format!("kvorum {line}")).await;
        assert_eq!((ran.code, ran.stdout.as_str()), (Some(code), stdout), "{line}");
        assert!(ran.stderr.contains("use --prefix f/"), "{line}: {ran:?}");
    }
    assert_eq!(shell.try_run("kvorum del nothing/").await.stderr, "");
    for line in ["ls --prefix f/", "search --prefix f/ v --values"] {
        assert_eq!(
            shell.run(&format!("kvorum {line}")).await.lines().count(),
            2,
            "{line}"
        );
    }
    shell.run("kvorum del --prefix f/").await;
    let watch = format!("kvorum watch f/a --since {revision} --count 1");
    assert_eq!(shell.run(&watch).await, "DELETE\tf/a\n");
    for line in ["history f/", "undo f/ --exact --since 1"] {
        shell
            .try_run(&format!("kvorum {line}"))
            .await
            .failed(3, &["use --prefix f/"]);
    }
}

async fn undo_of_a_missing_key_says_why(shell: &Shell) {
    let never = shell.try_run("kvorum undo never --exact --since 1 --yes").await;
    never.failed(3, &["exists neither"]);
    let created = shell.fill(["short-lived"], "v").await;
    shell.run("kvorum del short-lived").await;
    let early = shell
        .try_run("kvorum undo short-lived --exact --since 1 --yes")
        .await;
    assert!(
        early.code == Some(0) && early.stderr.contains(&format!("--since {created} ")),
        "{early:?}"
    );
}

async fn key_with_a_ttl_goes(shell: &Shell) {
    let put = shell.json("kvorum put brief v --ttl 2s").await;
    let written = shell
        .json(&format!("kvorum get brief --at {}", put["revision"]))
        .await;
    assert_eq!(
        put["lease"],
        format!("{:016x}", written["kvs"][0]["lease"].as_i64().unwrap())
    );
    eventually("the key is deleted", PATIENCE, async || {
        shell.client.get("brief").await.unwrap().is_none().then_some(())
    })
    .await;
    let refused = format!("kvorum put {} v --ttl 1h", "k".repeat(5000));
    shell.try_run(&refused).await.failed(1, &["longer than"]);
    assert_eq!(shell.run("kvorum lease list").await, "");
}

async fn dry_run_finds_what_is_too_large(shell: &Shell) {
    let file = shell.cluster.dir.path().join("records");
    let nobody = format!("--endpoints 127.0.0.1:{} --timeout 100ms", free_port());
    let before = shell.json("kvorum ls").await;
    for (key, value, refusal) in [
        (4096, 1 << 20, None),
        (4097, 0, Some("longer than")),
        (1, 2 << 20, Some("line 2")),
    ] {
        let record = json!({"key": "k".repeat(key), "value": "v".repeat(value)});
        fs::write(&file, format!("{}\n{record}", json!({"key": "a", "value": ""}))).unwrap();
        for cluster in ["--timeout 30s", &nobody] {
            let ran = shell
                .try_run(&format!("kvorum import {} --dry-run {cluster}", file.display()))
                .await;
            match refusal {
                Some(why) => ran.failed(2, &["line 2", why]),
                None => assert!(ran.stderr.ends_with("would import 2 records\n"), "{ran:?}"),
            }
            assert_eq!(
                ran.stderr.contains("default limits"),
                cluster == nobody,
                "{ran:?}"
            );
        }
    }
    assert_eq!(shell.json("kvorum ls").await, before);
}

#[tokio::test]
async fn backup_brings_back_a_key_and_is_a_source_of_restore() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, backup) = (dir.path().display(), format!("{}/backup", dir.path().display()));
    let shell = Shell::start(&["--backup-to", &backup, "--bcrypt-cost", "4"]).await;
    let wait_for_backup = async |revision: i64| {
        eventually("the backup has the revision", PATIENCE, async || {
            (shell.client.inspect().backup().await.ok()?.revision >= revision).then_some(())
        })
        .await;
    };
    let good = shell.fill(["a/k", "b/k", "c/k"], "v").await;
    wait_for_backup(good).await;
    shell.run("kvorum del --all").await;
    let last = shell.fill(["later"], "v").await;
    wait_for_backup(last).await;
    shell.client.compact(last, false).await.unwrap();

    for (name, flag, words) in [
        ("raised", "", "history is dropped"),
        ("kept", "--keep-revisions", "again"),
    ] {
        let ran = shell
            .try_run(&format!(
                "kvorum restore {backup} --at {good} --data-dir {dir}/{name} {flag}"
            ))
            .await;
        assert!(
            ran.stdout.contains("restored 3 keys") && ran.stderr.contains(words),
            "{ran:?}"
        );
    }
    shell
        .run(&format!("kvorum snapshot save {dir}/file --from {backup}"))
        .await;
    let restore = format!("kvorum restore {dir}/file --data-dir {dir}/new");
    shell
        .try_run(&format!("{restore} --at 2"))
        .await
        .failed(2, &["only a backup"]);
    let ran = shell.try_run(&format!("{restore} --bump-revision 100")).await;
    assert!(
        ran.stderr
            .contains(&format!("restored 1 key at revision {};", last + 100)),
        "{ran:?}"
    );

    let early = shell.try_run("kvorum undo a/k --exact --since yesterday").await;
    early.failed(1, &[&format!("--from {backup}")]);
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add some",
        "role grant-permission some readwrite --prefix a/",
        "role grant-permission some readwrite c/k",
        "user grant-role ann some",
        "auth enable",
    ] {
        shell.run(&format!("kvorum {line}")).await;
    }
    shell
        .run(&format!(
            "kvorum undo '' --since {good} --from {backup} --yes --user ann:pw"
        ))
        .await;
    assert_eq!(shell.run("kvorum ls --user root:pw").await, "a/k\nc/k\nlater\n");
}

#[tokio::test]
async fn password_works_with_a_final_line_end_however_it_was_stored() {
    let shell = Shell::start(&["--bcrypt-cost", "4"]).await;
    let file = shell.cluster.dir.path().join("users.toml");
    fs::write(&file, "[users.root]\npassword-env = 'PASSWORD'\n").unwrap();
    let with_variable = async |line: &str| {
        let mut command = shell.command(line);
        command.env("PASSWORD", "secret\n");
        let ran = Ran::of(command).await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
        ran.stdout
    };
    let apply = format!("kvorum auth apply {}", file.display());
    let check_logins = async || {
        assert_eq!(with_variable(&apply).await, "nothing to change\n");
        with_variable("kvorum user list --user \"root:$PASSWORD\"").await;
        let at = shell.endpoint();
        with_variable(&format!(
            "kvorum etcdctl --endpoints {at} user list --user root --password \"$PASSWORD\""
        ))
        .await;
    };
    with_variable(&apply).await;
    shell.run("kvorum user list --user root:secret").await;
    check_logins().await;

    let identity = kvorum_cli::args::Identity {
        credentials: Some(kvorum_client::Credentials {
            user: "root".into(),
            password: "secret".into(),
        }),
        ..Default::default()
    };
    let as_of_0_3_0 = kvorum_client::proto::etcd::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "secret\n".into(),
        ..Default::default()
    };
    let root = identity
        .client(vec![shell.endpoint().to_owned()], PATIENCE)
        .unwrap();
    root.user_change_password(as_of_0_3_0).await.unwrap();
    check_logins().await;
}
