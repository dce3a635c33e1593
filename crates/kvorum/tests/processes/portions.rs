//! Disks that are full of keys with empty values. Their deletion is as large as the store, so it fits only in portions.

use kvorum_client::proto::etcd::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};
use kvorum_client::{Client, ErrorKind};

use crate::cluster::{Cluster, PATIENCE};
use crate::damage::{incompressible, with_small_stores};
use crate::program::{command, eventually, run, try_run};
use crate::terminal::Terminal;

/// Writes long keys until the cluster refuses them.
async fn fill(client: &Client) {
    let put = |_| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: [b"k/".to_vec(), incompressible(1000)].concat().into(),
            ..PutRequest::default()
        })),
    };
    eventually("the disks are full", PATIENCE, async || {
        let txn = TxnRequest {
            success: (0..100).map(put).collect(),
            ..TxnRequest::default()
        };
        client
            .txn(txn)
            .await
            .err()
            .filter(|error| error.kind() == ErrorKind::NoSpace)
    })
    .await;
}

#[tokio::test]
async fn a_deletion_that_does_not_fit_is_refused_and_portions_free_the_disks() {
    let Some(mut cluster) = with_small_stores([16; 3], &["--memtable-bytes=1MiB"]).await else {
        return;
    };
    let client = cluster.members[0].client();
    let endpoints = format!("--endpoints={}", cluster.endpoints(1).join(","));
    client.put("kept", "1").await.unwrap();
    fill(&client).await;
    let count = async || run(&["get", "--prefix", "k/", "--count", &endpoints]).await;
    let keys = count().await;

    let all = DeleteRangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        prev_kv: false,
    };
    for member in &cluster.members {
        let error = member.client().delete(all.clone()).await.unwrap_err();
        assert!(
            error.to_string().contains("delete fewer keys at a time"),
            "{error}"
        );
    }
    let delete = ["del", "k/", "--range-end=k0", &endpoints];
    let (code, screen) = Terminal::start(command(delete.iter().chain(&["--yes"])))
        .end()
        .await;
    assert!(
        code == Some(1) && screen.contains("repeat the command with --in-portions"),
        "{screen}"
    );
    assert_eq!(count().await, keys);

    let (code, screen) = Terminal::start(command(delete)).answer("y").await;
    assert!(code == Some(0) && screen.ends_with(&keys), "{screen}");
    assert_eq!(count().await, "0\n");
    eventually("writes resume", PATIENCE, async || {
        client.put("after", "1").await.ok()
    })
    .await;
    assert!(client.get("kept").await.unwrap().is_some());
    cluster.check_agreement().await;
}

#[tokio::test]
async fn portions_need_the_permission_to_compact_and_a_second_run_finishes_the_first() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]).await;
    let endpoints = format!("--endpoints={}", cluster.members[0].client);
    let kvorum = async |line: &str| {
        let words: Vec<&str> = line.split(' ').chain([endpoints.as_str()]).collect();
        try_run(&words).await
    };
    for line in [
        "put k/1 v",
        "etcdctl user add root:r",
        "etcdctl user grant-role root root",
        "etcdctl user add app:a",
        "etcdctl role add app",
        "etcdctl role grant-permission app readwrite k/ --prefix",
        "etcdctl user grant-role app app",
        "auth enable",
    ] {
        let ran = kvorum(line).await;
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    }
    let refused = kvorum("del --prefix k/ --in-portions --user app:a").await;
    refused.failed(1, &["nothing was deleted", "permission denied"]);

    // A run that is interrupted before its last compaction leaves this state, too.
    let kept = kvorum("del --prefix k/ --in-portions --keep-history --user app:a").await;
    assert_eq!((&*kept.stdout, &*kept.stderr), ("1\n", ""));
    let again = kvorum("del --prefix k/ --in-portions --user root:r").await;
    assert_eq!(again.stdout, "0\n");
    assert!(again.stderr.contains("kvorum compact 3 --physical"), "{again:?}");
    // A mistyped prefix looks the same, so the history stays until the user runs that command.
    assert_eq!(kvorum("get k/1 --at 2 --user root:r").await.code, Some(0));
    kvorum("compact 3 --physical --user root:r").await;
    kvorum("get k/1 --at 2 --user root:r")
        .await
        .failed(1, &["compacted"]);
}
