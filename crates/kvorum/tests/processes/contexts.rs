//! Saved contexts: which cluster and credentials a command gets, and the file that keeps them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tokio::process::Command;

use crate::cluster::{Cluster, Member, PATIENCE, turn};
use crate::completion::candidates;
use crate::program::{Ran, command, eventually, free_port};
use crate::terminal::Terminal;
use crate::tls::certify;

/// A user with an own directory for configuration.
struct User(PathBuf);

impl User {
    fn new(dir: &Path) -> User {
        User(dir.to_owned())
    }

    fn file(&self) -> PathBuf {
        self.0.join("kvorum/contexts.json")
    }

    /// `line` may start with assignments of variables.
    fn command(&self, line: &str) -> Command {
        let is_variable = |word: &&str| word.starts_with("KVORUM_");
        let mut command = command(line.split(' ').skip_while(is_variable));
        let variables = line.split(' ').take_while(is_variable);
        command.envs(variables.map(|word| word.split_once('=').unwrap()));
        command.env("XDG_CONFIG_HOME", &self.0);
        command
    }

    async fn try_run(&self, line: &str) -> Ran {
        Ran::of(self.command(line)).await
    }

    async fn run(&self, line: &str) -> String {
        let ran = self.try_run(line).await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
        ran.stdout
    }
}

/// Two clusters, whose key `who` is `a` and `b`. Only `root:pw` may use them.
async fn two_clusters() -> (Cluster, Member) {
    let cluster = Cluster::start(1, &["--bcrypt-cost", "4"]).await;
    let mut other = Member::new("other", cluster.dir.path(), &["--bcrypt-cost", "4"]);
    other.start();
    other.wait_for_status().await;
    let user = User::new(cluster.dir.path());
    for (member, put) in [(&cluster.members[0], "put who a"), (&other, "put who b")] {
        for line in [
            put,
            "user add root:pw",
            "user grant-role root root",
            "auth enable",
        ] {
            user.run(&format!("{line} --endpoints {}", member.client)).await;
        }
    }
    (cluster, other)
}

#[tokio::test]
async fn a_context_gives_its_credentials_only_to_its_own_endpoints() {
    let (cluster, other) = two_clusters().await;
    let (a, b, user) = (
        &cluster.members[0].client,
        &other.client,
        User::new(cluster.dir.path()),
    );
    user.run(&format!("context add a --endpoints {a} --user root:pw"))
        .await;
    user.run(&format!("context add b --endpoints {b} --user root"))
        .await;
    user.run("context use a").await;
    for (line, expected) in [
        ("get who".to_owned(), "a\n"),
        ("KVORUM_CONTEXT= KVORUM_ENDPOINTS= get who".to_owned(), "a\n"),
        ("--context b get who --user root:pw".to_owned(), "b\n"),
        ("KVORUM_CONTEXT=b KVORUM_USER=root:pw get who".to_owned(), "b\n"),
        ("KVORUM_CONTEXT=b get --context a -- who".to_owned(), "a\n"),
        (format!("KVORUM_ENDPOINTS={b} get who --context a"), "a\n"),
        (format!("get who --context a --endpoints {a}"), "a\n"),
        (
            format!("KVORUM_CONTEXT=a get who --endpoints {b} --user root:pw"),
            "b\n",
        ),
        (
            format!("KVORUM_ENDPOINTS={b} get who --context none --user root:pw"),
            "b\n",
        ),
    ] {
        assert_eq!(user.run(&line).await, expected, "{line}");
    }
    user.run("member token list").await;

    // The other cluster would accept the password.
    for line in [
        format!("get who --endpoints {b}"),
        format!("KVORUM_ENDPOINTS={b} get who"),
        format!("KVORUM_ENDPOINTS={b} KVORUM_CONTEXT=a get who"),
        format!("get who --context a --endpoints {b},{a}"),
    ] {
        let ran = user.try_run(&line).await;
        ran.failed(1, &["authentication is enabled"]);
        assert!(!ran.error().contains("context"), "{ran:?}");
        assert_eq!(
            ran.stderr.contains("context a is not used"),
            line.contains("=a") || line.contains(" a ")
        );
    }
    let etcdctl = user
        .try_run(&format!("KVORUM_CONTEXT=a etcdctl get who --endpoints {a}"))
        .await;
    assert!(etcdctl.stderr.contains("user name is empty"), "{etcdctl:?}");

    user.try_run("get missing").await.failed(3, &["(context a)"]);
    user.try_run("get who --user root:wrong")
        .await
        .failed(1, &["password", "(context a)"]);
    user.try_run("get who --context b")
        .await
        .failed(2, &["a password is needed", "(context b)"]);
    user.try_run("get who --context c")
        .await
        .failed(2, &["no context `c`"]);
    let listed = user.run("context list").await + &user.run("context list -o json").await;
    assert!(listed.contains("*  a ") && !listed.contains("pw"), "{listed}");

    suggested_commands_stay_with_their_cluster(&user).await;
    advice_names_its_cluster_and_no_password(&user, a).await;
}

/// The current context is b.
async fn advice_names_its_cluster_and_no_password(user: &User, a: &str) {
    user.run("member add idle --learner --peer 127.0.0.1:1 --context a")
        .await;
    for (line, options) in [
        ("status --context a".to_owned(), "--context a".to_owned()),
        ("doctor --context a".to_owned(), "--context a".to_owned()),
        (
            format!("KVORUM_ENDPOINTS={a} doctor --user root:pw"),
            format!("--endpoints {a} --user root"),
        ),
    ] {
        let output = user.try_run(&line).await.stdout;
        let advice = format!("kvorum member remove idle {options}");
        assert!(
            output.contains(&advice) && !output.contains(":pw"),
            "{line}: {output}"
        );
    }
    let ran = user.try_run("put k v --lease 7 --context a").await;
    ran.failed(1, &["`kvorum lease list --context a`"]);
}

async fn suggested_commands_stay_with_their_cluster(user: &User) {
    let (code, screen) = Terminal::start(user.command("del --prefix who"))
        .answer("y")
        .await;
    assert!(
        code == Some(0) && screen.contains("? (context a) [y/N]"),
        "{screen}"
    );
    let (_, undo) = screen.trim().rsplit_once(" kvorum ").unwrap();
    assert!(
        undo.ends_with(" --context a") && !undo.contains("--user"),
        "{undo}"
    );
    user.run("context use b").await;
    user.run(&format!("{undo} --yes")).await;
    assert_eq!(user.run("get who --context a").await, "a\n");
}

#[tokio::test]
async fn certificates_of_a_context_are_found_from_any_directory() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (certs, work, user) = (
        dir.path().join("certs"),
        dir.path().join("work"),
        User::new(dir.path()),
    );
    certify(&certs, &["member", "n1"]).await;
    certify(&certs, &["client", "app"]).await;
    let mut member = Member::new("n1", dir.path(), &[]);
    let files = [("cert", "n1.crt"), ("key", "n1.key"), ("trusted-ca", "ca.crt")];
    member.settings = files
        .map(|(flag, file)| format!("--{flag}-file={}", certs.join(file).display()))
        .into();
    member.start();

    let options = |dir: &str| {
        let endpoint = &member.client;
        format!("--endpoints {endpoint} --cacert {dir}/ca.crt --cert {dir}/app.crt --key {dir}/app.key")
    };
    fs::create_dir(&work).unwrap();
    let mut add = user.command(&format!("context add tls {}", options("../certs")));
    add.current_dir(&work);
    assert_eq!(Ran::of(add).await.code, Some(0));
    fs::remove_dir(&work).unwrap();
    user.run("context use tls").await;
    eventually("the member answers", PATIENCE, async || {
        user.try_run("put a/b c").await.code.filter(|code| *code == 0)
    })
    .await;

    let in_context = |command: &mut Command| _ = command.env("XDG_CONFIG_HOME", dir.path());
    assert_eq!(candidates("kvorum get --timeout 5 ", in_context).await, ["a/"]);
    let line = format!("kvorum get --timeout 5 {} a/", options("~/certs"));
    assert_eq!(
        candidates(&line, |command| _ = command.env("HOME", dir.path())).await,
        ["a/b"]
    );
}

#[tokio::test]
async fn changes_at_the_same_time_are_all_saved_in_a_private_file() {
    let dir = tempfile::tempdir().unwrap();
    let user = User::new(dir.path());
    let lines: Vec<String> = (0..12)
        .map(|n| format!("context add c{n} --endpoints 127.0.0.1:{}", n + 1))
        .collect();
    futures_util::future::join_all(lines.iter().map(|line| user.run(line))).await;
    let list = async || -> Vec<Value> {
        let text = user.run("context list -o json").await;
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    assert_eq!(list().await.len(), 12);
    assert!(list().await.iter().all(|context| context["is_current"] == false));
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        (mode(&user.file()), mode(user.file().parent().unwrap())),
        (0o600, 0o700)
    );

    user.run("context use c0").await;
    user.run("context add c0 --endpoints 127.0.0.1:99 --replace")
        .await;
    assert_eq!(list().await[0]["endpoints"][0], "127.0.0.1:99");
    user.run("context remove c0").await;
    assert!(!fs::read_to_string(user.file()).unwrap().contains("c0"));
}

#[tokio::test]
async fn bad_input_names_its_cause_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (user, nobody) = (User::new(dir.path()), format!("127.0.0.1:{}", free_port()));
    user.run(&format!("context add a --endpoints {nobody}")).await;
    let saved = fs::read_to_string(user.file()).unwrap();
    for (line, code, words) in [
        ("add a --endpoints 127.0.0.1:1", 1, "--replace"),
        ("add none --endpoints 127.0.0.1:1", 2, "stands for no context"),
        ("add a/b --endpoints 127.0.0.1:1", 2, "letters, digits"),
        ("add b --endpoints nonsense", 2, "has no host and port"),
        (
            "add b --endpoints 127.0.0.1:1 --cacert missing.crt",
            2,
            "cannot read missing.crt",
        ),
        (
            "add b --endpoints 127.0.0.1:1 --user u --save-password",
            2,
            "a password is needed",
        ),
        ("use b", 2, "no context `b`"),
        ("remove b", 2, "no context `b`"),
    ] {
        user.try_run(&format!("context {line}"))
            .await
            .failed(code, &[words]);
    }
    assert_eq!(fs::read_to_string(user.file()).unwrap(), saved);

    fs::write(user.file(), format!("\u{feff}{}", saved.replace('\n', "\r\n"))).unwrap();
    assert!(user.run("context list").await.contains(&nobody));

    let misspelt = saved.replace("\"endpoints\"", "\"ca\": \"ca.crt\", \"endpoints\"");
    fs::write(user.file(), &misspelt).unwrap();
    for line in ["get k --context a", "context use a", "context list"] {
        user.try_run(line)
            .await
            .failed(2, &["contexts.json", "unknown field `ca`", "line 4"]);
    }
    assert_eq!(fs::read_to_string(user.file()).unwrap(), misspelt);
    let direct = user
        .try_run(&format!("get k --endpoints {nobody} --timeout 50ms"))
        .await;
    assert_eq!(direct.code, Some(5), "{direct:?}");
}
