//! `undo` for objects of Kubernetes, from the history, the backup and a snapshot. `tests/operator/run --namespaces` adds real controllers.

use std::collections::BTreeSet;

use kvorum_client::{Client, Op, Txn};
use serde_json::json;

use super::{put, records, scratch, text, wait_for_backup};
use crate::cluster::Cluster;
use crate::program::try_run;

const NAMESPACE: &str = "/registry/namespaces/shop";
const CLAIM: &str = "/registry/persistentvolumeclaims/shop/data";
const WIDGET: &str = "/registry/example.com/widgets/shop/widget";
const DEFINITION: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";

fn object(uid: &str, is_marked: bool) -> String {
    let metadata = json!({"uid": uid, "deletionTimestamp": is_marked.then_some("2026-03-01T14:05:30Z")});
    json!({"apiVersion": "v1", "kind": "Any", "metadata": metadata}).to_string()
}

async fn mark_and_delete(client: &Client, key: &str) {
    put(client, key, &object(key, true)).await;
    client.commit(Txn::new().then(Op::delete(key))).await.unwrap();
}

#[tokio::test]
async fn deleted_namespace_comes_back_in_parts_from_history_and_backup() {
    let dir = scratch();
    let to = dir.path().join("backup");
    let cluster = Cluster::start(1, &["--backup-to", text(&to), "--max-txn-ops=4"]).await;
    let member = &cluster.members[0];
    let client = member.client();
    wait_for_backup(member, 1).await;

    let secrets = ["/registry/secrets/shop/a", "/registry/secrets/shop/b"];
    let keys = [CLAIM, WIDGET, secrets[0], secrets[1], NAMESPACE];
    let mut since = 0;
    for key in keys {
        since = put(&client, key, &object(key, false)).await;
    }
    let undo = async |subject: &[&str], flags: &[&str]| {
        let since = format!("--since={since}");
        let common = ["undo", since.as_str(), "--endpoints", member.client.as_str()];
        try_run(&[&common[..], subject, flags].concat()).await
    };
    let shop = ["/registry/", "--namespace", "shop"];

    put(&client, NAMESPACE, &object(NAMESPACE, true)).await;
    undo(&shop, &["--yes"]).await.failed(1, &["still terminating"]);
    for key in keys {
        mark_and_delete(&client, key).await;
    }
    let neighbour = "/registry/secrets/blog/new";
    put(&client, neighbour, &object(neighbour, false)).await;

    let resume = format!("--namespace shop --since {since} --until {} --yes", since + 1);
    let unasked = undo(&shop, &[]).await;
    unasked.failed(2, &["nothing was written"]);
    assert!(unasked.stderr.contains(&resume), "{unasked:?}");
    assert_eq!(records(&client, 0).await.len(), 1);

    let one = undo(&[CLAIM, "--exact"], &["--yes"]).await;
    assert!(
        one.code == Some(0) && one.stdout.contains("Restore 1 key"),
        "{one:?}"
    );
    // The claim is now as an interrupted undo leaves it: created, but not yet announced.
    let most = undo(&shop, &["--yes"]).await;
    most.failed(1, &["1 object not restored", "install the missing definitions"]);
    assert!(
        most.stdout.ends_with("Restored 4 objects in 2 transactions.\n"),
        "{most:?}"
    );

    let defined = put(&client, DEFINITION, &object(DEFINITION, false)).await;
    client.compact(defined, false).await.unwrap();
    wait_for_backup(member, defined).await;
    undo(&shop, &["--yes"]).await.failed(1, &["--from"]);
    let one = undo(&[WIDGET, "--exact"], &["--dry-run", "--from", text(&to)]).await;
    assert!(one.stdout.contains("Restore 1 key"), "{one:?}");
    let rest = undo(&shop, &["--yes", "--from", text(&to)]).await;
    assert!(
        rest.code == Some(0) && rest.stdout.contains("Keep 4 objects"),
        "{rest:?}"
    );

    let records = records(&client, 0).await;
    assert_eq!(records.len(), keys.len() + 2);
    let mut revisions = BTreeSet::new();
    for record in records {
        assert_eq!(record.value, object(str::from_utf8(&record.key).unwrap(), false));
        assert!(
            revisions.insert(record.mod_revision),
            "a watcher can miss {record:?}"
        );
    }
}

#[tokio::test]
async fn stuck_namespace_comes_back_from_the_advised_snapshot() {
    let dir = scratch();
    let (cluster, other) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    let client = cluster.members[0].client();
    let run = async |line: &str| {
        let line = line.replace("DIR", text(dir.path()));
        let endpoints = ["--endpoints", cluster.members[0].client.as_str()];
        try_run(&Vec::from_iter(line.split(' ').chain(endpoints))).await
    };

    // The owners of an encrypted claim are hidden.
    let secret = "/registry/secrets/shop/a";
    put(&client, NAMESPACE, &object(NAMESPACE, false)).await;
    put(&client, CLAIM, "k8s:enc:1").await;
    let since = put(&client, secret, &object(secret, false)).await;
    let before = records(&client, 0).await;
    run("snapshot save DIR/earlier").await;
    put(&client, NAMESPACE, &object(NAMESPACE, true)).await;
    mark_and_delete(&client, secret).await;

    let undo = format!("undo /registry/ --namespace shop --since {since}");
    let stuck = run(&undo).await;
    let advice = format!("--from shop.snapshot --since {since}");
    assert!(stuck.stderr.contains(&advice), "{stuck:?}");
    run("snapshot save DIR/stuck").await;
    run("snapshot save DIR/etcd --format etcd").await;
    mark_and_delete(&client, CLAIM).await;
    mark_and_delete(&client, NAMESPACE).await;
    let newest = put(&client, "later", "").await;
    client.compact(newest, false).await.unwrap();
    run("snapshot save DIR/late").await;
    let foreign = dir.path().join("foreign");
    try_run(&[
        "snapshot",
        "save",
        text(&foreign),
        "--endpoints",
        other.members[0].client.as_str(),
    ])
    .await;

    for (file, refusal) in [
        ("late", "has only the history from"),
        ("foreign", "another cluster"),
        ("stuck", "--controller-manager-stopped"),
    ] {
        run(&format!("{undo} --from DIR/{file} --yes"))
            .await
            .failed(1, &[refusal]);
    }
    for file in ["earlier", "etcd"] {
        let plan = run(&format!("{undo} --from DIR/{file} --dry-run")).await;
        assert!(
            plan.stdout.contains("Restore 3 objects") && plan.stdout.contains("--controller-manager-stopped"),
            "{plan:?}"
        );
    }
    let exact = format!("undo {secret} --exact --since {since} --yes");
    run(&format!("{exact} --from DIR/etcd"))
        .await
        .failed(1, &["etcd's format"]);
    assert_eq!(records(&client, 0).await.len(), 1);

    let one = run(&format!("{exact} --from DIR/stuck")).await;
    assert!(one.stdout.contains("Reverted 1 key"), "{one:?}");
    let all = run(&format!(
        "{undo} --from DIR/stuck --yes --controller-manager-stopped"
    ))
    .await;
    assert!(
        all.code == Some(0) && all.stdout.contains("Start kube-controller-manager"),
        "{all:?}"
    );
    for record in before {
        assert_eq!(client.get(record.key).await.unwrap().unwrap().value, record.value);
    }
}
