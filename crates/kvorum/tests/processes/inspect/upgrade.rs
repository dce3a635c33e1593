//! The commands against a member of the last release.

use super::{Shell, terminal};
use crate::cluster::Member;
use crate::upgrade::released;

#[tokio::test]
#[ignore = "needs the program of the last release"]
async fn a_member_of_the_last_release_is_named_as_the_cause() {
    let mut shell = Shell::start(&[]).await;
    let mut old = Member::new("old", shell.cluster.dir.path(), &[]);
    old.start_as(released(&old.command(&[])));
    old.wait_for_status().await;
    shell.cluster.members.insert(0, old);

    shell.run("kvorum put a/b v").await;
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
    let (code, screen) = terminal::run(&shell, "kvorum del --prefix a/ --yes").await;
    assert_eq!((code, screen.as_str()), (Some(0), "1\n"));

    let both = shell.cluster.endpoints(0).join(",");
    shell.run(&format!("kvorum du --endpoints {both}")).await;
}
