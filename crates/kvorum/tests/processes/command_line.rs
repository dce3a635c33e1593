//! The command line takes what people type, and `status` describes a cluster as it is.

use std::fs::File;

use crate::cluster::{Cluster, Member, PATIENCE, SHORT_TIMERS, turn};
use crate::program::{Ran, command, eventually, run, try_run};

#[tokio::test]
async fn commands_take_what_other_commands_print() {
    let cluster = Cluster::start(1, &[]).await;
    let before = ["--endpoints", &cluster.members[0].client, "--timeout", "30"];
    let run = async |words: &[&str]| run(&[&before, words].concat()).await;

    let granted = run(&["lease", "grant", "10m"]).await;
    let (id, ttl) = granted.trim().split_once('\t').unwrap();
    assert_eq!(ttl, "600s");
    run(&["put", "quoted", "v", "--lease", granted.trim()]).await;
    run(&["put", "unquoted", "v", "--lease", id, ttl]).await;
    run(&["put", "value", "--lease", id, ttl]).await;
    assert_eq!(run(&["get", "value", "-o", "raw"]).await, ttl);
    assert_eq!(run(&["lease", "ttl", id, ttl, "--keys"]).await.lines().count(), 4);

    let mut save = command([&before[..], &["snapshot", "save", "-"]].concat());
    let saved = save.current_dir(cluster.dir.path()).output().await.unwrap();
    assert!(saved.status.success() && !cluster.dir.path().join("-").exists());
    let file = cluster.dir.path().join("saved");
    std::fs::write(&file, saved.stdout).unwrap();
    let mut restore = command(["restore", "-", "--data-dir", "restored"]);
    restore
        .current_dir(cluster.dir.path())
        .stdin(File::open(file).unwrap());
    let restored = Ran::of(restore).await;
    assert!(restored.stderr.contains("restored 3 keys"), "{restored:?}");

    let mut variable = command(["get", "k", "--endpoints", "nonsense:"]);
    variable.env("KVORUM_INSECURE_SKIP_TLS_VERIFY", "False");
    Ran::of(variable).await.failed(2, &["nonsense"]);
}

#[tokio::test]
async fn an_endless_password_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("large");
    std::fs::write(&file, vec![b'a'; 1 << 20]).unwrap();
    let nobody = format!("127.0.0.1:{}", crate::program::free_port());
    let mut add = command(["user", "add", "z", "--endpoints", &nobody]);
    add.stdin(File::open(file).unwrap());
    Ran::of(add)
        .await
        .failed(2, &["password", "more than 65536 bytes"]);
}

/// The cells of the row of `name` in the output of `status`.
fn row<'a>(table: &'a str, name: &str) -> Vec<&'a str> {
    let mut rows = table
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    rows.find(|row| row.contains(&name))
        .unwrap_or_else(|| panic!("no {name}: {table}"))
}

#[tokio::test]
async fn status_is_true_with_users_with_a_member_that_never_started_and_without_a_majority() {
    let mut cluster = Cluster::start_with_short_timers(3, &["--bcrypt-cost", "4"]).await;
    cluster.wait_for_setup().await;
    let first = cluster.members[0].client.clone();
    let ask = async |words: &str| {
        let options = ["--endpoints", &first, "--user", "root:pw"];
        try_run(&words.split(' ').chain(options).collect::<Vec<_>>()).await
    };
    let peer = format!("127.0.0.1:{}", crate::program::free_port());
    let added = ask(&format!("member add n4 --peer {peer}")).await;
    assert!(added.stderr.contains("adding --listen-client"), "{added:?}");
    for words in ["user add root:pw", "user grant-role root root", "auth enable"] {
        assert_eq!(ask(words).await.code, Some(0), "{words}");
    }

    // The logins at the other members are writes, which come after the answer of the first. On a busy machine, a member
    // may really lag.
    let table = eventually("no member lags", PATIENCE, async || {
        let ran = ask("status --timeout 30").await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
        let is_current = |name| row(&ran.stdout, name)[6] == "0";
        ["n1", "n2", "n3"]
            .into_iter()
            .all(is_current)
            .then(|| ran.stdout.clone())
    })
    .await;
    assert_eq!(row(&table, "n4"), ["n4", "-", "not", "started"]);

    cluster.members[2].kill().await;
    let replaced = eventually("n3 is replaced", PATIENCE, async || {
        Some(ask("member replace n3").await).filter(|ran| ran.code == Some(0))
    })
    .await;
    let clients = format!("--listen-client {}", cluster.members[2].client);
    assert!(replaced.stderr.contains(&clients), "{replaced:?}");

    cluster.members[1].kill().await;
    let ran = eventually("n1 is cut off", PATIENCE, async || {
        Some(ask("status").await).filter(|ran| ran.stdout.contains("n1: PARTITIONED"))
    })
    .await;
    assert_eq!(ran.code, Some(5), "{ran:?}");
    assert_eq!(row(&ran.stdout, "n1")[1], first);
}

#[tokio::test]
async fn a_new_cluster_says_that_it_waits_for_its_members() {
    let _turn = turn().await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [mut member, absent] = ["a", "b"].map(|name| Member::new(name, dir.path(), &SHORT_TIMERS));
    member
        .settings
        .push(format!("--initial-cluster=a={},b={}", member.peer, absent.peer));
    member.start();
    member.permit_bootstrap().await;
    let log = member.wait_for_log("this new cluster waits").await;
    assert!(!log.contains("restore"), "{log}");
    member.wait_for_status().await;
    let words = "waits for a majority of the initial members";
    let ran = try_run(&["status", "--endpoints", &member.client]).await;
    assert!(
        ran.stdout.contains(words) && !ran.stdout.contains("PARTITIONED"),
        "{ran:?}"
    );
    eventually("a failed read names the cause", PATIENCE, async || {
        let ran = try_run(&["get", "k", "--endpoints", &member.client, "--timeout", "1"]).await;
        ran.error().contains(words).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_new_cluster_does_not_advise_a_restore_before_its_first_election() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [mut member, absent] =
        ["a", "b"].map(|name| Member::new(name, dir.path(), &["--election-timeout=30s"]));
    member
        .settings
        .push(format!("--initial-cluster=a={},b={}", member.peer, absent.peer));
    member.start();
    // With this election timeout, the running member delays the status for which the permission would wait.
    tokio::select! {
        () = member.permit_bootstrap() => {}
        _ = member.wait_for_log("listening") => {}
    }
    let table = eventually("it answers", PATIENCE, async || {
        let ran = try_run(&["status", "--endpoints", &member.client]).await;
        ran.stdout.contains("no leader").then_some(ran.stdout)
    })
    .await;
    assert!(
        table.contains("initial members") && !table.contains("restore"),
        "{table}"
    );
    assert_eq!(row(&table, &member.client)[2], "waiting");
}
