//! A command that notices a slip writes nothing, and names the way to mean it.

use crate::inspect::Shell;
use crate::program::Ran;
use crate::terminal::Terminal;

#[tokio::test]
async fn put_and_edit_keep_the_value_after_a_slip() {
    let shell = Shell::start(&[]).await;
    put_refuses_empty_input_and_a_dash(&shell).await;
    edit_refuses_broken_json(&shell).await;
    edit_offers_the_editor_again_on_a_terminal(&shell).await;
}

#[tokio::test]
async fn prefix_takes_no_more_than_was_meant() {
    let shell = Shell::start(&["--bcrypt-cost", "4"]).await;
    only_all_deletes_the_whole_store(&shell).await;
    keys_beside_a_folder_need_consent(&shell).await;
    exec_leaves_out_neighbouring_folders(&shell).await;

    // This turns authentication on.
    only_readable_neighbours_count(&shell).await;
}

async fn put_refuses_empty_input_and_a_dash(shell: &Shell) {
    shell.fill(["k"], "good").await;
    for (line, input, way) in [
        ("kvorum put k", "", "put KEY ''"),
        ("kvorum put k --ttl 1h", "", "put KEY ''"),
        ("kvorum put k -", "new", "`-- -`"),
        #[cfg(target_os = "linux")]
        ("kvorum put k /dev/stdin", "new", "leave out the value"),
    ] {
        shell.try_run_with_input(line, input).await.failed(2, &[way]);
    }
    assert_eq!(shell.values("k").await, "good");
    assert!(shell.client.leases().await.unwrap().leases.is_empty());

    for (line, key, stored) in [
        ("kvorum put k ''", "k", ""),
        ("kvorum put k -- -", "k", "-"),
        ("kvorum put k", "k", "input"),
        ("kvorum put - v", "-", "v"),
    ] {
        let ran = shell.try_run_with_input(line, "input").await;
        assert_eq!(shell.values(key).await, stored, "{ran:?}");
    }
}

fn edit(shell: &Shell, flag: &str, editor: &str) -> tokio::process::Command {
    let mut command = shell.command(&format!("kvorum edit edited {flag}"));
    command
        .env("VISUAL", editor)
        .env("TMPDIR", shell.cluster.dir.path());
    command
}

async fn edit_refuses_broken_json(shell: &Shell) {
    for (before, after) in [("[1]", "[1,]"), ("\u{feff} {}", "{")] {
        shell.fill(["edited"], before).await;
        let ran = Ran::of(edit(shell, "", &format!("printf '{after}' >"))).await;
        ran.failed(2, &["was JSON", "--allow-invalid-json"]);
        assert!(ran.stderr.contains("your text is kept in"), "{ran:?}");
        assert_eq!(shell.values("edited").await, before);
    }
    for (before, after, flag) in [
        ("[1]", "[1,]", "--allow-invalid-json"),
        ("[1]", "[2]", ""),
        ("[section]", "[other]", ""),
        ("80", "http", ""),
    ] {
        shell.fill(["edited"], before).await;
        let ran = Ran::of(edit(shell, flag, &format!("printf '{after}' >"))).await;
        assert_eq!(shell.values("edited").await, after, "{ran:?}");
    }
}

async fn edit_offers_the_editor_again_on_a_terminal(shell: &Shell) {
    // The first run breaks the value, and the second corrects what the first has left.
    let editor = r#"if grep -q , "$1"; then text='[1,2]'; else text='[1,'; fi; printf $text >"#;
    for (answer, code, stored) in [("n", 2, "[1]"), ("y", 0, "[1,2]")] {
        shell.fill(["edited"], "[1]").await;
        let (ended, screen) = Terminal::start(edit(shell, "", editor)).answer(answer).await;
        assert_eq!(ended, Some(code), "{screen}");
        assert_eq!(shell.values("edited").await, stored);
    }
}

async fn only_all_deletes_the_whole_store(shell: &Shell) {
    shell.fill(["a", "b"], "v").await;
    for arguments in [
        "--prefix ''",
        "--prefix '' --yes",
        "--prefix '' --in-portions",
        "--from-key ''",
        "--all a",
    ] {
        let ran = shell.try_run(&format!("kvorum del {arguments}")).await;
        ran.failed(2, &["nothing was deleted", "--all"]);
    }
    assert_eq!(shell.run("kvorum del --all").await, "2\n");
    shell.fill(["a"], "v").await;
    assert_eq!(shell.run("kvorum del --prefix '' --all").await, "1\n");
}

async fn keys_beside_a_folder_need_consent(shell: &Shell) {
    let run = async |line: &str| shell.try_run_with_input(line, "then:\ndel --prefix app\n").await;
    // One neighbour sorts before the folder, and one after it.
    for neighbour in ["app-old", "apple/b"] {
        for line in [
            "kvorum cp --prefix app shop --force",
            "kvorum mv --prefix app shop --force",
            "kvorum del --prefix app",
            "kvorum txn",
        ] {
            let revision = shell.fill(["app/a", neighbour], "v").await;
            run(line).await.failed(2, &[neighbour, "--yes"]);
            assert_eq!(shell.client.status().await.unwrap().revision, revision);
            assert_eq!(run(&format!("{line} --yes")).await.code, Some(0), "{line}");
        }
    }

    // Only a folder, or only the start of a name.
    for keys in [["app", "app/a"], ["app1/a", "app2/a"]] {
        shell.fill(keys, "v").await;
        assert_eq!(shell.run("kvorum del --prefix app").await, "2\n");
    }
}

async fn exec_leaves_out_neighbouring_folders(shell: &Shell) {
    shell.fill(["web/a", "webb", "webc/d"], "v").await;
    for (prefix, expected) in [("web", "v,v,,\n"), ("we", ",,,v\n")] {
        let line = format!("kvorum exec --prefix {prefix} --overwrite -- sh -c 'echo $A,$B,$C_D,$BC_D'");
        assert_eq!(shell.run(&line).await, expected);
    }
}

async fn only_readable_neighbours_count(shell: &Shell) {
    shell.fill(["app/a", "apple/b"], "v").await;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:pw",
        "role add app",
        "role grant-permission app write app --prefix",
        "role grant-permission app read app/ --prefix",
        "role grant-permission app read apple/ --prefix",
        "user grant-role ann app",
        "auth enable",
    ] {
        shell.run(&format!("kvorum {line}")).await;
    }
    let delete = "kvorum del --prefix app --user ann:pw";
    shell.try_run(delete).await.failed(2, &["apple/b"]);
    shell
        .run("kvorum role revoke-permission app apple/ --prefix --user root:pw")
        .await;
    assert_eq!(shell.run(delete).await, "2\n");
}
