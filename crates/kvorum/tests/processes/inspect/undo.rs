//! `undo` in scripts.

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

use super::{Shell, suggested};
use crate::cluster::PATIENCE;
use crate::program::eventually;

/// Ctrl-C.
pub fn interrupt(process: &Child) {
    let pid = Pid::from_raw(process.id().unwrap() as i32).unwrap();
    kill_process(pid, Signal::INT).unwrap();
}

pub async fn nothing_is_written_without_consent(shell: &Shell) {
    let good = shell.fill(["a/changed", "a/deleted", "a/same"], "good").await;
    shell.fill(["a/changed", "a/created", "another"], "bad").await;
    let deleted = shell.try_run("kvorum del --prefix a/deleted").await;
    assert_eq!((deleted.stdout.as_str(), deleted.stderr.as_str()), ("1\n", ""));
    let before = shell.client.status().await.unwrap().revision;

    let dry = shell
        .run(&format!("kvorum undo a/ --since {good} --dry-run --yes"))
        .await;
    let plan = "Restore 1 key deleted since then:\n  a/deleted\tgood\n\
                Set back 1 key changed since then:\n  a/changed\tbad -> good\n\
                Delete 1 key created since then:\n  a/created\tbad\n";
    assert_eq!(dry.split_once('\n').unwrap().1, plan);
    let unasked = shell.try_run(&format!("kvorum undo a/ --since {good}")).await;
    unasked.failed(2, &["nothing was written", "--yes"]);
    assert_eq!(shell.client.status().await.unwrap().revision, before);

    assert!(
        shell
            .run(suggested(&unasked.stderr))
            .await
            .ends_with("Reverted 3 keys.\n")
    );
    let all = shell.run("kvorum get --prefix a").await;
    assert_eq!(
        all,
        "a/changed\tgood\na/deleted\tgood\na/same\tgood\nanother\tbad\n"
    );
    let again = shell.run(&format!("kvorum undo a/ --since {good}")).await;
    assert!(again.ends_with("Nothing to revert.\n"), "{again}");
}

pub async fn conflicts_are_named_and_need_force(shell: &Shell) {
    let good = shell.fill(["c/once", "c/twice", "c/twice2"], "good").await;
    shell.fill(["c/once", "c/twice", "c/twice2"], "bad").await;
    shell.fill(["c/twice", "c/twice2"], "later").await;
    let ran = shell
        .try_run(&format!("kvorum undo c/ --since {good} --yes"))
        .await;
    ran.failed(1, &["2 keys not reverted", "--until", "--force"]);
    assert!(
        ran.stdout
            .contains("Skip 2 keys in conflict, changed more than once:\n  c/twice\t"),
        "{ran:?}"
    );

    let forced = shell
        .run(&format!(
            "kvorum undo c/twice --exact --since {good} --yes --force"
        ))
        .await;
    assert!(forced.contains("Overwrite 1 key in conflict"), "{forced}");
    assert_eq!(
        shell.run("kvorum get --prefix c/").await,
        "c/once\tgood\nc/twice\tgood\nc/twice2\tlater\n"
    );
}

pub async fn until_ends_the_mistake(shell: &Shell) {
    let good = shell.fill(["u/a", "u/b"], "good").await;
    shell.fill(["u/a", "u/b"], "bad").await;
    let end = shell.fill(["u/a"], "worse").await;
    shell.fill(["u/b", "u/new"], "later").await;
    let ran = shell
        .try_run(&format!(
            "kvorum undo u/ --since {good} --until {end} --yes -o json"
        ))
        .await;
    ran.failed(1, &["not reverted"]);
    let result = &serde_json::from_str::<Value>(&ran.stdout).unwrap()["result"];
    assert_eq!(result["reset"]["keys"], 1);
    assert_eq!(result["changed_after_until"]["first"][0]["key"], "u/b");
    assert_eq!(
        shell.run("kvorum get --prefix u/").await,
        "u/a\tgood\nu/b\tlater\nu/new\tlater\n"
    );
    let backwards = shell
        .try_run(&format!("kvorum undo u/ --since {end} --until {good}"))
        .await;
    backwards.failed(2, &["before --since"]);
}

pub async fn keys_of_ended_leases_are_named(shell: &Shell) {
    for (key, lease) in [("l/ended", 0xa), ("l/living", 0xb)] {
        shell.client.lease_grant(600, lease).await.unwrap();
        shell.run(&format!("kvorum put {key} v --lease {lease:x}")).await;
    }
    let good = shell.client.status().await.unwrap().revision;
    shell.run("kvorum del --prefix l/").await;
    shell.client.lease_revoke(0xa).await.unwrap();
    let ran = shell
        .try_run(&format!("kvorum undo l/ --since {good} --yes --force"))
        .await;
    ran.failed(1, &["1 key not reverted"]);
    assert!(
        ran.stdout
            .contains("Skip 1 key whose lease has ended:\n  l/ended"),
        "{ran:?}"
    );
    assert_eq!(shell.run("kvorum ls l/").await, "l/living\n");
    assert_eq!(shell.client.get("l/living").await.unwrap().unwrap().lease, 0xb);
}

pub async fn an_interrupted_undo_is_finished(shell: &Shell) {
    let plain = (0..3500).map(|n| format!("i/{n:04}"));
    let conflicts: Vec<String> = (0..500).map(|n| format!("i/0100/{n:0600}")).collect();
    let good = shell.fill(plain, "good").await;
    shell.run("kvorum del --prefix i/").await;
    shell.fill(&conflicts, "once").await;
    shell.fill(&conflicts, "twice").await;

    let mut command = shell.command(&format!("kvorum undo i/ --since {good} --yes --all"));
    let mut undo = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The conflicts are in the first page, and their lines do not fit the pipe. So the undo cannot end before the signal.
    let mut lines = BufReader::new(undo.stdout.take().unwrap()).lines();
    while !lines.next_line().await.unwrap().unwrap().starts_with("skipped\t") {}
    interrupt(&undo);
    while lines.next_line().await.unwrap().is_some() {}
    let ended = undo.wait_with_output().await.unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{said}");
    assert!(said.contains("of 3,500 keys reverted: interrupted"), "{said}");
    assert!(shell.client.get("i/0000").await.unwrap().is_some());
    assert!(shell.client.get("i/3499").await.unwrap().is_none());

    // Neither the key that is back already nor the one that is not may lose a later write.
    shell.fill(["i/0000", "i/3499"], "later").await;
    let again = shell.try_run(suggested(&said)).await;
    again.failed(1, &["502 keys not reverted"]);
    let count = async |value| {
        shell
            .run(&format!("kvorum search {value} i/"))
            .await
            .lines()
            .count()
    };
    assert_eq!(
        [count("good").await, count("later").await, count("twice").await],
        [3498, 2, 500]
    );
}

#[tokio::test]
async fn keys_with_a_live_lease_need_their_own_flag() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let backup = dir.path().join("backup").display().to_string();
    let shell = Shell::start(&["--backup-to", &backup]).await;
    let backed_up = async |revision| {
        let look = async || (shell.client.inspect().backup().await.ok()?.revision >= revision).then_some(());
        eventually("the backup has the revision", PATIENCE, look).await;
    };
    backed_up(shell.fill(["first"], "").await).await;
    shell.client.lease_grant(600, 0xa).await.unwrap();
    for source in [String::new(), format!("--from {backup}")] {
        let good = shell.fill(["h/deleted", "h/late", "h/owner"], "good").await;
        shell.run("kvorum del h/deleted").await;
        shell.run("kvorum del h/late").await;
        shell.run("kvorum put h/owner me --lease a").await;
        shell.client.lock("h/lock", 0xa).await.unwrap();
        let planned = shell.client.status().await.unwrap().revision;
        backed_up(planned).await;
        // This key is taken between the plan and the writes.
        shell.run("kvorum put h/late me --lease a").await;

        let undo = format!("kvorum undo h/ --since {good} --yes --force {source}");
        let ran = shell.try_run(&format!("{undo} --plan-rev {planned}")).await;
        assert_eq!(ran.code, Some(1), "{ran:?}");
        assert!(ran.stderr.contains("--include-leased"), "{ran:?}");
        assert!(
            ran.stdout.contains("Skip 2 keys with a live lease:\n  h/lock/a"),
            "{ran:?}"
        );
        assert_eq!(
            shell.run("kvorum get --prefix h/").await,
            "h/deleted\tgood\nh/late\tme\nh/lock/a\t\nh/owner\tme\n"
        );

        let dry = shell.try_run(&format!("{undo} --include-leased --dry-run")).await;
        assert!(dry.stdout.contains("Revert 2 keys with a live lease"), "{dry:?}");
        shell.run(suggested(&dry.stderr)).await;
        assert_eq!(
            shell.run("kvorum get --prefix h/").await,
            "h/deleted\tgood\nh/late\tgood\nh/owner\tgood\n"
        );
    }
}
