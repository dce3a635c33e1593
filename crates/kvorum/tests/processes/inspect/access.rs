//! A user with few permissions learns nothing about other keys, and changes none.

use super::{Shell, suggested};

#[tokio::test]
async fn a_restricted_user_sees_and_reverts_only_its_keys() {
    let shell = Shell::start(&["--bcrypt-cost", "4"]).await;
    let keys = ["app/own/1", "app/read/1", "app/secret/1", "app/secret/2"];
    let good = shell.fill(keys, "good").await;
    shell.fill(keys, "bad").await;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add app",
        "role grant-permission app readwrite app/own/ --prefix",
        "role grant-permission app read app/read/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        shell.run(&format!("kvorum {line}")).await;
    }
    let as_ann = |line: &str| format!("kvorum {line} --user ann:pw");
    let (diff, undo) = (
        format!("diff --since {good}"),
        format!("undo app/ --since {good}"),
    );
    let plan = format!("{undo} --dry-run");
    for line in [
        "ls",
        "tree",
        "get --prefix app/",
        "export",
        "ls -c app/",
        "tree --depth 3",
        "du",
        "search bad",
        "history --prefix ''",
        &diff,
        &plan,
    ] {
        let ran = shell.try_run(&as_ann(line)).await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
        let text = ran.stdout + &ran.stderr;
        assert!(
            text.contains("own/")
                && text.contains("read/")
                && text.contains("only the keys that you may read")
                && !text.contains("secret"),
            "{line}: {text}"
        );
    }
    assert_eq!(shell.json(&as_ann("ls -c")).await["keys"], 2);
    assert_eq!(shell.run(&as_ann("get --prefix app/ --count")).await, "2\n");
    let first = shell.json(&as_ann("ls --limit 1")).await;
    assert!(
        first["count"] == 2 && first["kvs"].as_array().unwrap().len() == 1,
        "{first}"
    );
    let file = shell.cluster.dir.path().join("records");
    std::fs::write(&file, shell.run(&as_ann("export")).await).unwrap();
    let dry_run = as_ann(&format!("import {} --dry-run --timeout 30s", file.display()));
    shell
        .try_run(&dry_run)
        .await
        .failed(1, &["line 2", "may not write app/read/1"]);
    let usage = shell.json(&as_ann("du")).await;
    assert!(
        usage["total"]["keys"] == 2 && usage["is_restricted"] == true,
        "{usage}"
    );
    for line in [
        "ls app/secret/",
        "export --prefix app/secret/",
        "du app/secret/",
        "search bad app/secret/",
        "top",
    ] {
        shell
            .try_run(&as_ann(line))
            .await
            .failed(1, &["permission denied"]);
    }

    let unasked = shell.try_run(&as_ann(&undo)).await;
    assert!(
        suggested(&unasked.stderr).ends_with(&format!("--yes --endpoints {} --user ann", shell.endpoint())),
        "{unasked:?}"
    );
    let ran = shell.try_run(&as_ann(&format!("{undo} --yes"))).await;
    ran.failed(1, &["1 key not reverted"]);
    assert!(
        ran.stdout.contains("that you may not write:\n  app/read/1"),
        "{ran:?}"
    );
    assert_eq!(
        shell.run("kvorum get --prefix app/ --user root:pw").await,
        "app/own/1\tgood\napp/read/1\tbad\napp/secret/1\tbad\napp/secret/2\tbad\n"
    );
}
