//! Changes of users and roles that only etcd's log has mean what they meant to etcd.

use kvorum_client::proto::etcd::AuthUserChangePasswordRequest;

use super::{Etcd, Kvorum, add_users, client_as, copy, start, started, stop};
use crate::call::{Answer, Request, Server};
use crate::cluster::Member;
use crate::program::Ran;
use crate::reference::tool;

async fn etcdctl_as_root(member: &Member, line: &str) -> Ran {
    let mut etcdctl = tokio::process::Command::new(tool("etcd-ref-ctl"));
    etcdctl.args(line.split(' '));
    etcdctl.args([
        "--user=root:root",
        "--command-timeout=30s",
        "--endpoints",
        &member.client,
    ]);
    Ran::of(etcdctl).await
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn grants_and_passwords_that_the_database_lacks_keep_their_effect() {
    let mut cluster = started(1).await;
    // Only before there are users does it list its members to anybody. The connection is opened again by itself.
    let server = Server::connect("either", &[&cluster.members[0].client]).await;
    add_users(&cluster.members[0]).await;
    stop(&mut cluster.members[0]).await;
    let database = cluster.members[0].data_dir.join("member/snap/db");
    let earlier = cluster.dir.path().join("db");
    copy(&database, &earlier);

    start(&mut cluster, 0, Etcd, &[]);
    let member = &mut cluster.members[0];
    client_as(member, Some("root")).await;
    for line in [
        "role grant-permission app read shared",
        "role grant-permission app write shared --prefix",
        "role grant-permission app read shared --prefix",
    ] {
        assert_eq!(etcdctl_as_root(member, line).await.code, Some(0));
    }
    client_as(member, Some("app"))
        .await
        .put("shared/key", "1")
        .await
        .unwrap();
    let token = server.log_in(0, "root", "root").await;
    let empty = AuthUserChangePasswordRequest {
        name: "app".to_owned(),
        ..Default::default()
    };
    let answer = server
        .call(0, Request::UserChangePassword(empty), token.as_deref())
        .await;
    assert!(matches!(answer, Answer::UserChangePassword(_)), "{answer:?}");
    let logs_in = async || server.log_in(0, "app", "").await.is_some();
    let etcd_logs_in = logs_in().await;
    member.kill().await;
    copy(&earlier, &database);

    start(&mut cluster, 0, Kvorum, &[]);
    let root = client_as(&cluster.members[0], Some("root")).await;
    assert!(root.get("shared/key").await.unwrap().is_some());
    assert_eq!(logs_in().await, etcd_logs_in);
}
