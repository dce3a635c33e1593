//! `kvorum history` against etcd.

use crate::program::run;
use crate::reference::Reference;

/// etcd ignores a request for progress while a watcher catches up, and the command waited for the answer for ever.
#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn history_of_a_key_in_etcd_ends() {
    let reference = Reference::start(&[]).await;
    for value in ["one", "two"] {
        run(&["put", "key", value, "--endpoints", &reference.client]).await;
    }
    let history = run(&["history", "key", "--endpoints", &reference.client]).await;
    assert_eq!(history, "2\tPUT\tone\n3\tPUT\ttwo\n");
}
