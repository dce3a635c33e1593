//! The commands against a member of a release.

use super::Shell;
use crate::cluster::Member;
use crate::upgrade::released;

#[tokio::test]
#[ignore = "needs the program of the last release"]
async fn commands_work_at_a_member_of_the_last_release() {
    let mut shell = Shell::start(&[]).await;
    let mut old = Member::new("old", shell.cluster.dir.path(), &[]);
    old.start_as(released(&old.command(&[])));
    old.wait_for_status().await;
    shell.cluster.members.insert(0, old);

    shell.run("kvorum put a/b v").await;
    for line in ["du", "top", "search v", "ls -c", "undo a/ --since 1 --yes"] {
        shell.run(&format!("kvorum {line}")).await;
    }
    shell.run("kvorum lease grant 600 --id a").await;
    shell.run("kvorum put a/lock me --lease a").await;
    let ran = shell.try_run("kvorum undo a/ --since 1 --yes --force").await;
    let printed = ran.stdout + &ran.stderr;
    assert!(printed.contains("--include-leased"), "{printed}");
    assert_eq!(shell.run("kvorum get --prefix a/").await, "a/lock\tme\n");
    let included = shell.run("kvorum undo a/ --since 1 --yes --include-leased").await;
    assert!(included.ends_with("Reverted 1 key.\n"), "{included}");
}
