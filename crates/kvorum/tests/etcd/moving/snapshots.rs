//! etcd → kvorum → etcd, by snapshots.

use super::Program::{Etcd, Kvorum};
use super::{add_users, client_as, etcdutl, planned, restore, rounds, start, summary, text};
use crate::call::{Answer, Request, Server};
use crate::cluster::Member;
use crate::generate::{Draw, Step};
use crate::program::Ran;
use crate::reference::tool;

/// Sends random requests, then writes values of several sizes.
pub(super) async fn write_history(
    member: &Member,
    draw: &mut Draw,
    server: &Server,
    user: Option<&str>,
    compacts: bool,
) {
    let token = match user {
        Some(user) => server.log_in(0, user, user).await,
        None => None,
    };
    for _ in 0..400 {
        let Step::Call { mut request, .. } = draw.step() else {
            continue;
        };
        match &mut request {
            // etcd's hash depends on whether it has finished.
            Request::Compact(compaction) if compacts => compaction.physical = true,
            // etcd 3.4 forgets leases with a negative ID when it starts.
            Request::LeaseGrant(grant) if grant.id < 0 => continue,
            // An unknown sort target makes it panic.
            Request::Txn(txn) if kvorum_model::TxnRequest::try_from(txn.clone()).is_err() => continue,
            Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => {}
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) => {}
            _ => continue,
        }
        let mut answer = server.call(0, request.clone(), token.as_deref()).await;
        if let (Request::Compact(compaction), Answer::Compact(_)) = (&request, &answer) {
            draw.compacted = compaction.revision;
        }
        draw.revision = answer.header().map_or(draw.revision, |header| header.revision);
    }
    let client = client_as(member, user).await;
    for (number, bytes) in [0, 600, 4090, 300_000].into_iter().cycle().take(12).enumerate() {
        client
            .put(format!("app/{}", number % 5), vec![number as u8; bytes])
            .await
            .unwrap();
    }
    client
        .put(vec![b'k'; 6000], "a key above the default limit")
        .await
        .unwrap();
}

async fn save(member: &Member, file: &str) {
    let mut etcdctl = tokio::process::Command::new(tool("etcd-ref-ctl"));
    etcdctl.args([
        "snapshot",
        "save",
        file,
        "--user=root:root",
        "--endpoints",
        &member.client,
    ]);
    let ran = Ran::of(etcdctl).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let (theirs, ours) = (
        etcdutl(Etcd, &["status", file]).await,
        etcdutl(Kvorum, &["status", file]).await,
    );
    // Before 3.6, the third field counts all records, and there is no fifth.
    let is_old = theirs.split(", ").count() == 4;
    let fields = |line: &str| {
        let all = line
            .trim_end_matches('\n')
            .split(", ")
            .map(str::to_owned)
            .enumerate();
        all.filter(|(at, _)| !is_old || ![2, 4].contains(at))
            .collect::<Vec<_>>()
    };
    assert_eq!(fields(&theirs), fields(&ours));
}

#[tokio::test]
#[ignore = "needs the reference: tests/etcd-diff/run"]
async fn random_histories_go_from_etcd_to_kvorum_and_back() {
    for seed in 0..rounds() {
        let (mut cluster, mut draw) = (planned(1).await, Draw::new(seed));
        let file = cluster.dir.path().join("snapshot");
        start(&mut cluster, 0, Etcd, &[]);
        client_as(&cluster.members[0], None).await;
        // Connections are opened again by themselves, and answers are not compared.
        let server = Server::connect("either", &[&cluster.members[0].client]).await;
        write_history(&cluster.members[0], &mut draw, &server, None, true).await;
        add_users(&cluster.members[0]).await;
        for next in [Kvorum, Etcd] {
            let before = summary(&cluster.members[0]).await;
            save(&cluster.members[0], text(&file)).await;
            cluster.members[0].kill().await;
            std::fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
            restore(&cluster, 0, next, &file).await;
            start(&mut cluster, 0, next, &[]);
            assert_eq!(summary(&cluster.members[0]).await, before, "seed {seed}");
            write_history(&cluster.members[0], &mut draw, &server, Some("root"), true).await;
        }
        // etcd must be able to rebalance the tree that kvorum has written.
        let root = client_as(&cluster.members[0], Some("root")).await;
        let (key, range_end) = kvorum_client::prefix_range(b"");
        let all = kvorum_client::proto::etcd::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        let revision = root.delete(all).await.unwrap().header.unwrap().revision;
        root.compact(revision, true).await.unwrap();
        root.defragment().await.unwrap();
    }
}
