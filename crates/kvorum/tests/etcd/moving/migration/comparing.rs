//! Members compare their keys before they fence etcd.

use kvorum_client::proto::etcd::{AlarmMember, AlarmType};

use super::{Kvorum, client_as, id, is_fenced, start, started, stop, text};
use crate::cluster::{Cluster, Member, PATIENCE};
use crate::program::{eventually, run, try_run};

const VALUE: &str = "balance=1000";

/// A killed cluster with [`VALUE`] in each database. Its last member has the highest ID, and so wins a tie.
async fn with_value() -> Cluster {
    let mut cluster = started(3).await;
    cluster.members[0].client().put("account", VALUE).await.unwrap();
    let mut ids = std::collections::BTreeMap::new();
    for member in &cluster.members {
        ids.insert(member.name.clone(), id(member).await);
        eventually("the database has the value", PATIENCE, async || {
            let bytes = std::fs::read(member.data_dir.join("member/snap/db")).unwrap();
            String::from_utf8_lossy(&bytes).contains(VALUE).then_some(())
        })
        .await;
        // Waits for the commit of the database.
        member.client().hash_kv(0).await.unwrap();
    }
    cluster.members.sort_by_key(|member| ids[&member.name]);
    for member in &mut cluster.members {
        member.kill().await;
    }
    cluster
}

fn damage(member: &Member, value: &str) {
    let path = member.data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    while let Some(at) = bytes
        .windows(VALUE.len())
        .position(|found| found == VALUE.as_bytes())
    {
        bytes[at..][..VALUE.len()].copy_from_slice(value.as_bytes());
    }
    std::fs::write(path, bytes).unwrap();
}

async fn assert_all_serve(cluster: &Cluster, value: &str) {
    for member in &cluster.members {
        assert_eq!(
            client_as(member, None)
                .await
                .get("account")
                .await
                .unwrap()
                .unwrap()
                .value,
            value
        );
    }
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_member_that_differs_takes_the_data_of_the_majority() {
    let mut cluster = with_value().await;
    damage(&cluster.members[2], "balance=9000");
    for at in [2, 1] {
        start(&mut cluster, at, Kvorum, &[]);
    }
    cluster.members[2].wait_for_log("no majority agrees").await;
    start(&mut cluster, 0, Kvorum, &[]);
    assert_all_serve(&cluster, VALUE).await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn without_a_majority_members_wait_unfenced_until_one_is_chosen() {
    let mut cluster = with_value().await;
    damage(&cluster.members[0], "balance=7000");
    damage(&cluster.members[2], "balance=9000");
    let dir = cluster.members[0].data_dir.clone();
    let choose = ["choose", "--data-dir", text(&dir)];
    try_run(&choose).await.failed(1, &["does not wait for a choice"]);
    (0..3).for_each(|at| start(&mut cluster, at, Kvorum, &[]));
    for member in &cluster.members {
        assert!(
            member
                .wait_for_log("kvorum choose --data-dir")
                .await
                .contains("(revision 2,")
        );
        assert!(!is_fenced(member));
    }
    run(&choose).await;
    assert_all_serve(&cluster, "balance=7000").await;
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn a_member_that_the_alarm_names_founds_only_if_it_is_chosen() {
    let mut cluster = started(1).await;
    let alarm = AlarmMember {
        member_id: id(&cluster.members[0]).await,
        alarm: AlarmType::Corrupt.into(),
    };
    cluster.members[0].client().raise_alarm(alarm).await.unwrap();
    stop(&mut cluster.members[0]).await;
    start(&mut cluster, 0, Kvorum, &[]);
    let member = &cluster.members[0];
    member.wait_for_log("named by the alarm CORRUPT").await;
    run(&["choose", "--data-dir", text(&member.data_dir)]).await;
    member.wait_for_log("took over the data directory").await;
}
