//! A recovery leaves each member's root where it was, because the operator's runbooks depend on that place.

use super::{Formation, all_have, has_set_aside, kill, put, recovers, restart, running};
use crate::lost_files::shell;

/// Turns a directory into one of `kvorum etcd`, on which somebody has started etcd by mistake.
const TO_MEMBER_FOLDER: &str =
    "mkdir -p member/kvorum member/snap; mv identity log store member/kvorum; touch member/snap/db";

#[tokio::test]
async fn recovered_members_keep_their_roots() {
    let mut cluster = running(3, Formation::InitialCluster).await;
    put(&cluster, 0, "second").await;
    kill(&mut cluster.members).await;
    for member in &cluster.members[..2] {
        shell(&member.data_dir, TO_MEMBER_FOLDER).await;
    }
    restart(&mut cluster.members).await;
    all_have(&cluster, "second").await;

    recovers(&cluster.members[0], "--at 2 --yes", &[]).await;
    all_have(&cluster, "first").await;
    assert!(cluster.members.iter().all(has_set_aside));
    for member in &cluster.members[..2] {
        shell(
            &member.data_dir,
            "test -f member/kvorum/identity && test -d member/wal/*.wal",
        )
        .await;
    }
    assert!(cluster.members[2].data_dir.join("identity").exists());
}
