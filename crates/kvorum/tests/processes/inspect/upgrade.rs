//! The commands against a member of a release.

use super::{Shell, terminal};
use crate::cluster::Member;
use crate::upgrade::{Release, release, released};

#[tokio::test]
#[ignore = "needs the program of the last release"]
async fn a_member_of_the_last_release_is_named_as_the_cause() {
    let mut shell = Shell::start(&[]).await;
    let mut old = Member::new("old", shell.cluster.dir.path(), &[]);
    old.start_as(released(&old.command(&[])));
    old.wait_for_status().await;
    shell.cluster.members.insert(0, old);

    shell.run("kvorum put a/b v").await;
    match release().await {
        Release::V0_2 => check_without_inspect(&shell).await,
        release => check_undo_spares_leases(&shell, release).await,
    }
}

async fn check_undo_spares_leases(shell: &Shell, release: Release) {
    for line in ["du", "top", "search v", "ls -c", "undo a/ --to 1 --yes"] {
        shell.run(&format!("kvorum {line}")).await;
    }
    shell.run("kvorum lease grant 600 --id a").await;
    shell.run("kvorum put a/lock me --lease a").await;
    let ran = shell.try_run("kvorum undo a/ --to 1 --yes --force").await;
    if release == Release::V0_3 {
        ran.failed(1, &["live lease", "member old runs kvorum 0.3.0"]);
    } else {
        let printed = ran.stdout + &ran.stderr;
        assert!(
            printed.contains("--include-leased") && !printed.contains("0.3.0"),
            "{printed}"
        );
    }
    assert_eq!(shell.run("kvorum get --prefix a/").await, "a/lock\tme\n");
    let included = shell.run("kvorum undo a/ --to 1 --yes --include-leased").await;
    assert!(included.ends_with("Reverted 1 key.\n"), "{included}");
}

async fn check_without_inspect(shell: &Shell) {
    for line in [
        "du",
        "top",
        "doctor",
        "search v",
        "ls -c",
        "get a/b --at 1m",
        "undo a/ --to 1 --yes",
    ] {
        let ran = shell.try_run(&format!("kvorum {line}")).await;
        ran.failed(1, &["older version of kvorum", shell.endpoint(), "0.3.0"]);
    }
    assert_eq!(shell.run("kvorum get a/b --at 2").await, "v\n");
    assert_eq!(shell.run("kvorum tree").await, "a/\n  b\n");
    assert_eq!(shell.run("kvorum history a/b").await, "2\tPUT\tv\n");
    let (code, screen) = terminal::run(shell, "kvorum del --prefix a/ --yes").await;
    assert_eq!((code, screen.as_str()), (Some(0), "1\n"));

    let both = shell.cluster.endpoints(0).join(",");
    shell.run(&format!("kvorum du --endpoints {both}")).await;
}
