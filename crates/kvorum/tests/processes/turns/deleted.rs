//! Holders whose key is deleted while their lease lives.

use tokio::time::timeout;

use super::Running;
use crate::cluster::{Cluster, PATIENCE};
use crate::program::run;

#[tokio::test]
async fn each_command_ends_when_its_key_is_deleted() {
    let cluster = Cluster::start(1, &[]).await;
    let to = ["--endpoints", cluster.members[0].client.as_str()];
    let job = ["l", "--", "sh", "-c", "echo held; exec sleep 600"];
    for program in [&[][..], &["etcdctl"]] {
        for (verb, rest) in [("lock", &["l"][..]), ("lock", &job), ("elect", &["l", "me"])] {
            let args = [program, &[verb], &to, rest].concat();
            let mut holder = Running::start(&args);
            holder.line().await;
            assert_eq!(run(&["del", "--prefix", "l/", to[0], to[1]]).await, "1\n");
            let ended = timeout(PATIENCE, holder.child.wait()).await;
            assert_eq!(ended.unwrap().unwrap().code(), Some(1), "{args:?}");
        }
    }
}

#[tokio::test]
async fn key_that_came_back_is_not_the_lock_that_was_held() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.members[0].client();
    let lease = client.lease_grant(600, 0).await.unwrap().id;
    let held = client.lock("l", lease).await.unwrap();
    client.unlock(held.key.clone()).await.unwrap();
    assert_eq!(client.lock("l", lease).await.unwrap().key, held.key);
    let deleted = client.key_deleted(&held.key, held.header.unwrap().revision);
    timeout(PATIENCE, deleted).await.unwrap().unwrap();
}
