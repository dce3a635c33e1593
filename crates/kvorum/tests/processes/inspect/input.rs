//! Commands hide no change, and neither drop nor misread their input in silence.

use std::fs;

use super::{Shell, suggested};
use crate::program::Ran;

#[tokio::test]
async fn nothing_is_hidden_dropped_or_misread() {
    let shell = Shell::start(&["--bcrypt-cost", "4"]).await;
    late_changes_of_a_value_are_shown(&shell).await;
    doubtful_input_gets_a_warning(&shell).await;
    large_deletion_prints_its_undo(&shell).await;
    history_prints_its_undo(&shell).await;
    data_is_not_taken_as_a_password(&shell, 2).await;

    // This turns authentication on.
    pruning_spares_the_caller_and_other_sites(&shell).await;
    data_is_not_taken_as_a_password(&shell, 1).await;
    valid_password_may_precede_the_data(&shell).await;
}

#[tokio::test]
async fn password_that_the_cluster_would_drop_is_refused() {
    let shell = Shell::start(&["--bcrypt-cost", "4"]).await;
    file(&shell, "password", "secret");
    let apply = |accounts: &str| format!("kvorum auth apply {}", file(&shell, "users.toml", accounts));
    let is_refused = async |line: &str, words: &str| {
        shell.try_run(line).await.failed(1, &[words]);
    };
    let root = "[users.root]\npassword-file = 'password'\n";

    shell.run("kvorum user add root --no-password").await;
    is_refused("kvorum user passwd root:secret", "added without one").await;
    is_refused(&apply(root), "kvorum user delete root").await;
    is_refused(&apply("[users.root]"), "locked out").await;

    // Authentication is still disabled. A stored password is a way in, although the file lacks it.
    shell.run("kvorum user delete root").await;
    shell.run("kvorum user add root:secret").await;
    shell.run(&apply("[users.root]\n[users.shop]")).await;

    let both = apply(&format!("{root}[users.shop]\npassword-file = 'password'"));
    is_refused(&format!("{both} --dry-run"), "kvorum user delete shop").await;
    is_refused(&both, "kvorum user delete shop").await;
    shell.run("kvorum user delete shop --user root:secret").await;
    shell.run(&both).await;
    shell.run("kvorum user get shop --user shop:secret").await;
}

/// Writes a file, and returns its path.
fn file(shell: &Shell, name: &str, content: &str) -> String {
    let path = shell.cluster.dir.path().join(name);
    fs::write(&path, content).unwrap();
    path.display().to_string()
}

async fn with_input(shell: &Shell, line: &str, input: &str) -> Ran {
    shell.try_run_with_input(&format!("kvorum {line}"), input).await
}

async fn late_changes_of_a_value_are_shown(shell: &Shell) {
    let text = |state| format!("log: {state}\n{}tls: {state}\n", "# a comment\n".repeat(6000));
    let good = shell.fill(["text"], &text("on")).await;
    shell.fill(["text"], &text("off")).await;

    let diff = shell.run(&format!("kvorum diff text --since {good}")).await;
    assert!(diff.ends_with("    -tls: on\n    +tls: off\n"), "{diff}");
    let plan = shell
        .run(&format!("kvorum undo text --since {good} --dry-run"))
        .await;
    assert!(plan.contains("    -tls: off\n    +tls: on\n"), "{plan}");
}

async fn doubtful_input_gets_a_warning(shell: &Shell) {
    shell.run("kvorum role add old").await;
    for (line, warning) in [
        #[cfg(target_os = "linux")]
        ("put k v", "standard input was ignored"),
        ("diff k --since 1M", "means minutes"),
        ("role grant-permission old read 'a/*' --prefix", "no wildcard"),
    ] {
        let ran = with_input(shell, line, "data").await;
        assert!(ran.stderr.contains(warning), "{line}: {ran:?}");
    }
    assert_eq!(with_input(shell, "put k", "data").await.stderr, "");
}

async fn large_deletion_prints_its_undo(shell: &Shell) {
    shell.fill((0..100).map(|n| format!("z/{n}")), "v").await;
    for range in ["--prefix z/", "z/0 --range-end z/a", "z --from-key"] {
        let deleted = shell.try_run(&format!("kvorum del {range}")).await;
        shell.run(&format!("{} --yes", suggested(&deleted.stderr))).await;
        assert_eq!(shell.run("kvorum get --prefix z/ --count").await, "100\n");
    }
}

async fn history_prints_its_undo(shell: &Shell) {
    shell.fill(["h/a", "h/ab"], "good").await;
    let mistake = shell.fill(["h/a", "h/ab"], "bad").await;
    let value = async |key: &'static str| shell.client.get(key).await.unwrap().unwrap().value;
    for (selection, neighbour) in [
        ("h/a".to_owned(), "bad"),
        (format!("--prefix h/ab --until {mistake}"), "good"),
    ] {
        let history = shell.try_run(&format!("kvorum history {selection}")).await;
        shell.run(&format!("{} --yes", suggested(&history.stderr))).await;
        assert_eq!([value("h/a").await, value("h/ab").await], ["good", neighbour]);
    }
}

async fn data_is_not_taken_as_a_password(shell: &Shell, code: i32) {
    for line in ["put piped", "txn", "import -"] {
        let ran = with_input(shell, &format!("{line} --user root"), "a: 1\nb: 2\n").await;
        ran.failed(code, &["nothing was written", "standard input"]);
    }
    assert_eq!(
        shell
            .run("kvorum get --prefix piped --count --user root:secret")
            .await,
        "0\n"
    );
}

async fn valid_password_may_precede_the_data(shell: &Shell) {
    let ran = with_input(shell, "put piped --user root", "secret\n").await;
    ran.failed(2, &["taken as the password", "no value follows"]);

    let input = "secret\na: 1\n";
    with_input(shell, "put piped --user root", input).await;
    assert_eq!(
        shell.run("kvorum get piped -o raw --user root:secret").await,
        "a: 1\n"
    );
    assert_eq!(
        with_input(shell, "lock l --user root -- cat", input).await.stdout,
        "a: 1\n"
    );
}

async fn pruning_spares_the_caller_and_other_sites(shell: &Shell) {
    file(shell, "password", "secret");
    let user =
        |name: &str, roles: &str| format!("[users.{name}]\npassword-file = 'password'\nroles = [{roles}]\n");
    let apply = |accounts: &str, flags: &str| {
        format!(
            "kvorum auth apply {} {flags}",
            file(shell, "users.toml", accounts)
        )
    };
    let listed = async |what: &str| shell.run(&format!("kvorum {what} --user root:secret")).await;
    shell
        .try_run(&apply("[users.root]", ""))
        .await
        .failed(1, &["locked out"]);

    let root = user("root", "");
    let all = [
        root.clone(),
        user("admin", "'root'"),
        user("bob", "'old'"),
        user("site", "'kvorum:copy', 'probe'"),
        "[roles.'kvorum:copy']\n[roles.probe]\n".to_owned(),
    ]
    .concat();
    let planned = shell.run(&apply(&all, "--dry-run")).await;
    assert_eq!(
        shell.run(&apply(&all, "")).await,
        planned.replace(" (dry run)", "")
    );

    let unpruned = shell.run(&apply(&root, "")).await;
    assert!(unpruned.contains("the user bob is not in the file"), "{unpruned}");
    shell.run(&apply(&root, "--prune --dry-run")).await;
    let pruned = shell.json(&apply(&root, "--prune --user admin:secret")).await;
    assert_eq!(
        pruned["changes"],
        serde_json::json!(["deleted the user bob", "deleted the role old"])
    );
    assert_eq!(listed("user list").await, "admin\nroot\nsite\n");

    let without_roles = [root, user("admin", ""), user("site", "")].concat();
    shell
        .run(&apply(&without_roles, "--prune --user admin:secret"))
        .await;
    assert_eq!(listed("user get admin").await, "root\n");
    assert_eq!(listed("user get site").await, "kvorum:copy\n");
}
