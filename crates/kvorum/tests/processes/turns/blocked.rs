//! What `lock` and `elect` say when another key is ahead, and `lock --no-wait`.

use crate::cluster::Cluster;
use crate::program::{Ran, command};
use crate::terminal::Terminal;

#[tokio::test]
async fn waiting_command_names_the_key_in_its_way() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.members[0].client();
    let kvorum = |line: &str| {
        let mut command = command(line.split(' '));
        command.env("KVORUM_ENDPOINTS", &cluster.members[0].client);
        command
    };
    let try_lock = async || Ran::of(kvorum("lock deploy --no-wait --timeout 1m -- echo ran")).await;

    client.lease_grant(600, 0xabc).await.unwrap();
    client.lock("deploy", 0xabc).await.unwrap();
    try_lock().await.failed(6, &["key `deploy/abc` holds it"]);
    let mut waiter = Terminal::start(kvorum("lock deploy -- true"));
    waiter
        .wait_for("waiting for lock `deploy`: key `deploy/abc` holds it")
        .await;

    // The ordinary key outlasts the holder, but does not block an older waiter.
    client.put("deploy/version", "3").await.unwrap();
    try_lock().await.failed(6, &["ordinary key `deploy/version`"]);
    client.lease_revoke(0xabc).await.unwrap();
    assert_eq!(waiter.end().await.0, Some(0));
    client.unlock("deploy/version").await.unwrap();

    for _ in 0..10 {
        let ran = try_lock().await;
        assert_eq!((ran.stdout.as_str(), ran.stderr.as_str()), ("ran\n", ""));
    }
    for ms in 1..=20 {
        let ran = Ran::of(kvorum(&format!("lock free{ms} --timeout {ms}ms -- true"))).await;
        assert_ne!(ran.code, Some(6), "a free lock is called held: {ran:?}");
    }

    client.put("vote/date", "today").await.unwrap();
    let mut candidate = Terminal::start(kvorum("elect vote me"));
    candidate
        .wait_for("waiting for election `vote`: the ordinary key `vote/date`")
        .await;
}
