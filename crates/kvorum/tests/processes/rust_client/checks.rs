//! What the Rust client promises of any server. Each check has its own keys.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use kvorum_client::proto::etcd;
use kvorum_client::proto::mvcc::KeyValue;
use kvorum_client::{
    Client, Condition, Credentials, Error, ErrorKind, Op, Options, Txn, Update, WatchItem, WatchOptions,
};
use tokio::time::timeout;

use crate::cluster::PATIENCE;
use crate::program::{eventually, free_port};

/// Longer than any wait of a check: a lease that ends was revoked.
const TTL: Duration = Duration::from_secs(600);

/// Runs all checks against an empty server, and leaves it with authentication on.
pub async fn all(endpoint: &str) {
    let client = Client::connect(format!("127.0.0.1:{},{endpoint}", free_port())).await;
    let client = &client.unwrap().with_timeout(PATIENCE);
    let checks = async {
        conditions_choose_the_operations(client).await;
        prefix_is_read_in_pages(client).await;
        started_watch_sees_the_next_write(client).await;
        follow_gives_the_state_again_after_a_compaction(client).await;
        keys_end_with_their_lease(client).await;
        lock_has_one_holder_and_forgets_who_gave_up(client).await;
        guard_whose_key_is_deleted_cannot_write(client).await;
        observers_see_the_value_of_the_leader(client).await;
        errors_have_kinds(client).await;
        connecting_checks_the_password(client, endpoint).await;
    };
    timeout(3 * PATIENCE, Box::pin(checks)).await.unwrap();
}

fn pairs<'a>(records: impl IntoIterator<Item = &'a KeyValue>) -> Vec<String> {
    let pair = |record: &KeyValue| format!("{}={}", record.key.escape_ascii(), record.value.escape_ascii());
    records.into_iter().map(pair).collect()
}

#[track_caller]
fn kind<T: Debug>(result: Result<T, Error>) -> ErrorKind {
    result.unwrap_err().kind()
}

async fn write(client: &Client, operations: impl IntoIterator<Item = Op>) -> i64 {
    let txn = operations.into_iter().fold(Txn::new(), Txn::then);
    client.commit(txn).await.unwrap().revision
}

/// Waits until `count` keys have this prefix.
pub async fn wait_for_keys(client: &Client, prefix: &str, count: usize) -> Vec<KeyValue> {
    eventually(&format!("{count} keys below {prefix}"), PATIENCE, async || {
        let records = client.get_prefix(prefix).await.unwrap();
        (records.len() == count).then_some(records)
    })
    .await
}

async fn conditions_choose_the_operations(client: &Client) {
    let created = write(client, [Op::put("txn/a", "1"), Op::put("txn/b", "1")]).await;
    let old = client.get("txn/a").await.unwrap().unwrap();
    let modified = write(client, [Op::put("txn/a", "2")]).await;
    let new = client.get("txn/a").await.unwrap().unwrap();
    for (holds, fails) in [
        (Condition::exists("txn/a"), Condition::exists("txn/none")),
        (Condition::missing("txn/none"), Condition::missing("txn/a")),
        (Condition::unchanged(&new), Condition::unchanged(&old)),
        (
            Condition::value_is("txn/a", "2"),
            Condition::value_is("txn/a", "1"),
        ),
        (
            Condition::value_is("txn/a", "2"),
            Condition::value_is("txn/none", ""),
        ),
        (
            Condition::created_at("txn/a", created),
            Condition::created_at("txn/a", modified),
        ),
        (
            Condition::modified_at("txn/a", modified),
            Condition::modified_at("txn/a", created),
        ),
    ] {
        let txn = Txn::new()
            .when(holds)
            .then(Op::get("txn/a"))
            .otherwise(Op::get_prefix("txn/"));
        let first = client.commit(txn.clone()).await.unwrap();
        assert!(first.succeeded, "{txn:?}");
        assert_eq!(pairs(&first.records), ["txn/a=2"]);
        let second = client.commit(txn.when(fails.clone())).await.unwrap();
        assert!(!second.succeeded, "{fails:?}");
        assert_eq!(pairs(&second.records), ["txn/a=2", "txn/b=1"]);
    }
    let clear = client
        .commit(Txn::new().then(Op::delete_prefix("txn/")))
        .await
        .unwrap();
    assert_eq!((clear.deleted, clear.revision), (2, modified + 1));
}

async fn prefix_is_read_in_pages(client: &Client) {
    let keys: Vec<String> = (0..600).map(|n| format!("page/{n:03}")).collect();
    for keys in keys.chunks(100) {
        write(client, keys.iter().map(|key| Op::put(key, "v"))).await;
    }
    write(client, [Op::put("page", "before"), Op::put("page0", "after")]).await;
    let records = client.get_prefix("page/").await.unwrap();
    let found: Vec<Bytes> = records.into_iter().map(|record| record.key).collect();
    assert_eq!(found, keys);
}

async fn started_watch_sees_the_next_write(client: &Client) {
    for options in [WatchOptions::key("watch/a"), WatchOptions::prefix("watch/")] {
        let mut watcher = client.start_watch(options).await.unwrap();
        let revision = write(client, [Op::put("watch/a", "1")]).await;
        let item = watcher.next().await.unwrap();
        let WatchItem::Events(events) = item else {
            panic!("{item:?}")
        };
        assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
}

async fn follow_gives_the_state_again_after_a_compaction(client: &Client) {
    write(client, [Op::put("follow/a", "1")]).await;
    let (mut updates, mut copy) = (client.follow("follow/"), BTreeMap::new());
    let mut next = async || {
        let update = updates.next().await.unwrap().unwrap();
        let is_state = matches!(update, Update::State { .. });
        update.apply(&mut copy);
        (is_state, pairs(copy.values()).join(" "))
    };
    assert_eq!(next().await, (true, "follow/a=1".to_owned()));
    // The watch begins when the next item is requested. By then, this deletion is compacted.
    write(client, [Op::delete("follow/a")]).await;
    let revision = write(client, [Op::put("follow/b", "1")]).await;
    client.compact(revision, true).await.unwrap();
    assert_eq!(next().await, (true, "follow/b=1".to_owned()));
    write(client, [Op::delete("follow/b"), Op::put("follow/c", "1")]).await;
    write(client, [Op::put("follow/d", "1")]).await;
    assert_eq!(next().await, (false, "follow/c=1".to_owned()));
    assert_eq!(next().await, (false, "follow/c=1 follow/d=1".to_owned()));
}

async fn keys_end_with_their_lease(client: &Client) {
    let (dropped, revoked) = (client.lease(TTL).await.unwrap(), client.lease(TTL).await.unwrap());
    dropped.put("lease/dropped", "1").await.unwrap();
    write(client, [Op::put_leased("lease/revoked", "1", &revoked)]).await;
    revoked.revoke().await.unwrap();
    assert_eq!(
        pairs(&client.get_prefix("lease/").await.unwrap()),
        ["lease/dropped=1"]
    );
    assert!(!dropped.is_lost());
    drop(dropped);
    wait_for_keys(client, "lease/", 0).await;

    let ended = client.lease(TTL).await.unwrap();
    client.lease_revoke(ended.id()).await.unwrap();
    assert_eq!(kind(ended.put("lease/ended", "1").await), ErrorKind::LeaseLost);
    ended.revoke().await.unwrap();
}

async fn lock_has_one_holder_and_forgets_who_gave_up(client: &Client) {
    let acquire = || {
        let client = client.clone();
        tokio::spawn(async move { client.acquire("queue", TTL).await.unwrap() })
    };
    let first = acquire().await.unwrap();
    let quitter = acquire();
    wait_for_keys(client, "queue/", 2).await;
    let second = acquire();
    wait_for_keys(client, "queue/", 3).await;
    quitter.abort();
    wait_for_keys(client, "queue/", 2).await;

    // A condition that fails is not a lost lock.
    let txn = Txn::new()
        .when(Condition::exists("held"))
        .otherwise(Op::put("held", "1"));
    let committed = first.commit(txn.otherwise(Op::get("held"))).await.unwrap();
    assert!(!committed.succeeded && !first.is_lost() && !second.is_finished());
    assert_eq!(committed.records[0].mod_revision, committed.revision);

    let token = first.token();
    drop(first);
    let second = second.await.unwrap();
    assert!(second.token() > token);
    second.release().await.unwrap();
    assert_eq!(client.get_prefix("queue/").await.unwrap(), []);
}

async fn guard_whose_key_is_deleted_cannot_write(client: &Client) {
    let guard = client.acquire("fence", TTL).await.unwrap();
    let key = wait_for_keys(client, "fence/", 1).await.remove(0).key;
    write(client, [Op::delete(&key)]).await;
    guard.lost().await;
    // Another key of the same name does not restore the guard.
    write(client, [Op::put_leased(&key, "", guard.lease())]).await;
    let txn = Txn::new().then(Op::put("fenced", "then"));
    let both = txn.clone().otherwise(Op::put("fenced", "otherwise"));
    assert_eq!(kind(guard.commit(both).await), ErrorKind::LockLost);
    assert!(!client.commit(txn.when(guard.fence())).await.unwrap().succeeded);
    assert_eq!(client.get("fenced").await.unwrap(), None);
}

async fn observers_see_the_value_of_the_leader(client: &Client) {
    let leader = client.lead("chair", "first", TTL).await.unwrap();
    let mut observer = client.observe("chair");
    assert_eq!(observer.next().await.unwrap().kv.unwrap().value, "first");
    leader.proclaim("second").await.unwrap();
    assert_eq!(observer.next().await.unwrap().kv.unwrap().value, "second");
    assert!(!leader.is_lost());
    client.lease_revoke(leader.lease().id()).await.unwrap();
    assert_eq!(kind(leader.proclaim("third").await), ErrorKind::LockLost);
    assert!(leader.is_lost());
}

async fn errors_have_kinds(client: &Client) {
    assert_eq!(kind(client.put("", "v").await), ErrorKind::Invalid);
    assert_eq!(
        kind(client.put("large", vec![0; 1700 << 10]).await),
        ErrorKind::TooLarge
    );
    let many = (0..200).map(|n| Op::put(format!("many/{n}"), "v"));
    assert_eq!(
        kind(client.commit(many.fold(Txn::new(), Txn::then)).await),
        ErrorKind::TooLarge
    );
    for (revision, expected) in [(2, ErrorKind::Compacted), (1 << 40, ErrorKind::Invalid)] {
        let request = etcd::RangeRequest {
            key: "k".into(),
            revision,
            ..Default::default()
        };
        assert_eq!(kind(client.range(request).await), expected);
    }
    client.lease_grant(600, 7).await.unwrap();
    assert_eq!(kind(client.lease_grant(600, 7).await), ErrorKind::AlreadyExists);
    assert_eq!(kind(client.lock("name", 8).await), ErrorKind::LeaseLost);
    let nobody = etcd::AuthUserGetRequest {
        name: "nobody".into(),
    };
    assert_eq!(kind(client.user_get(nobody).await), ErrorKind::NotFound);
}

async fn connecting_checks_the_password(client: &Client, endpoint: &str) {
    for name in ["root", "guest"] {
        let user = etcd::AuthUserAddRequest {
            name: name.into(),
            password: "secret".into(),
            ..Default::default()
        };
        client.user_add(user).await.unwrap();
    }
    let role = etcd::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    client.user_grant_role(role).await.unwrap();
    client.auth_enable(Default::default()).await.unwrap();
    let connect = |password: &str| {
        let options = Options {
            endpoints: vec![endpoint.to_owned()],
            timeout: PATIENCE,
            credentials: Some(Credentials {
                user: "guest".into(),
                password: password.into(),
            }),
            ..Options::default()
        };
        Client::new(options).unwrap().connected()
    };
    assert_eq!(kind(connect("wrong").await), ErrorKind::Unauthenticated);
    assert_eq!(kind(client.get("k").await), ErrorKind::Unauthenticated);
    let guest = connect("secret").await.unwrap();
    assert_eq!(kind(guest.get("k").await), ErrorKind::PermissionDenied);
    assert_eq!(
        kind(guest.acquire("name", TTL).await),
        ErrorKind::PermissionDenied
    );
    let watch = guest.start_watch(WatchOptions::key("k")).await;
    assert_eq!(kind(watch), ErrorKind::PermissionDenied);
}
