//! The death of the leader, as a client sees it that does not retry.

mod abandoned;

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::http::request_with;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The simulator tests the rules. This tests that real connections feed them.
#[tokio::test]
#[ignore = "a long round: .ci/run long"]
async fn a_write_that_dies_with_the_leader_succeeds_before_the_election_timeout() {
    let mut cluster = Cluster::start(3, &["--election-timeout", "3s"]).await;
    let put = json!({ "key": "aw==", "value": "dg==" }).to_string();
    // A busy machine may spoil an attempt. If followers waited for their timers, none would pass.
    for attempt in 1..=5 {
        // Members do not vote for so long after their start.
        sleep(ELECTION_TIMEOUT).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let endpoint = cluster.members[follower].client.clone();
        cluster.members[leader].signal(Signal::STOP);
        let stopped = Instant::now();
        let write = request_with("POST", &endpoint, "/v3/kv/put", "", put.as_bytes());
        let kill = async {
            sleep(ELECTION_TIMEOUT / 20).await;
            cluster.members[leader].kill().await;
        };
        let answer = tokio::join!(write, kill).0.unwrap();
        let pause = stopped.elapsed();
        assert_eq!(answer.0, 200, "{answer:?}");
        assert_eq!(
            cluster.members[follower].local_records("k").await[0].version,
            attempt
        );
        if pause < ELECTION_TIMEOUT * 2 / 3 {
            return;
        }
        cluster.members[leader].start();
        cluster.members[leader].wait_for_status().await;
    }
    panic!("the followers wait for their election timeout");
}
