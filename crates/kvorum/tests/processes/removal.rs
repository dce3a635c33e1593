//! Members that are removed: they end, whoever they were, and no other does.

use crate::cluster::{Cluster, PATIENCE};
use crate::program::run;

/// Once, the others hung up on a leader when they heard that it leaves: its removal was finished without it only after
/// an election timeout, and it never heard of it; it went on, without a leader and without a word. And where it did
/// hear in time, it ended before it had answered whoever asked.
#[tokio::test]
async fn a_leader_that_is_removed_answers_and_ends() {
    let mut cluster = Cluster::start(3, &[]).await;
    // Asked of the leader itself, then of the one that remains.
    for ask_other in [false, true] {
        let leader = cluster.leader().await;
        let name = cluster.members[leader].name.clone();
        let asked = cluster.endpoints(leader + usize::from(ask_other))[0].to_owned();
        run(&["member", "remove", &name, "--endpoints", &asked]).await;
        let mut gone = cluster.members.remove(leader);
        let status = gone.ended(PATIENCE).await;
        assert_eq!(status.code(), Some(1), "{name}");
        let log = std::fs::read_to_string(&gone.log).unwrap();
        assert!(log.contains("was removed from the cluster"), "{log}");
        let leader = cluster.leader().await;
        let client = cluster.members[leader].client();
        client.put("after", name).await.unwrap();
    }
}

/// Once, the others connected to a removed member that its supervisor had started again, and took its removal for their
/// own: all of them ended. So they did if the member came back that was down when it was removed.
#[tokio::test]
async fn a_removed_member_that_is_started_again_ends_alone() {
    const STARTS: usize = 5;
    let mut cluster = Cluster::start_with_short_timers(5, &[]).await;
    for is_down in [false, true] {
        let leader = cluster.leader().await;
        let at = (leader + 1) % cluster.members.len();
        let mut removed = cluster.members.remove(at);
        if is_down {
            removed.kill().await;
        }
        let endpoints = cluster.endpoints(0).join(",");
        run(&["member", "remove", &removed.name, "--endpoints", &endpoints]).await;
        if !is_down {
            removed.ended(PATIENCE).await;
        }
        for _ in 0..STARTS {
            removed.start();
            let status = removed.ended(PATIENCE).await;
            assert_eq!(status.code(), Some(1));
        }
        let log = std::fs::read_to_string(&removed.log).unwrap();
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains("this member was removed from the cluster"), "{log}");
        // It looks at each member, and fails if one ended.
        cluster.leader().await;
        let client = cluster.members[0].client();
        client.put("after", removed.name.clone()).await.unwrap();
    }
}
