//! Locks and elections: who has its turn when, what stays of a caller that goes away, and etcd's words.

use std::time::Duration;

use kvorum_proto::etcdserverpb::{self as pb, lease_client::LeaseClient};
use kvorum_proto::v3electionpb::election_client::ElectionClient;
use kvorum_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use kvorum_proto::v3lockpb::lock_client::LockClient;
use kvorum_proto::v3lockpb::{LockRequest, UnlockRequest};
use kvorum_proto::{OUTCOME, Outcome};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::etcd_kv::{client, put};
use crate::replica::{Server, Trouble};
use crate::rest::get;
use crate::v1::{call, done};

const PATIENCE: Duration = Duration::from_secs(20);

/// Looks until it is so.
async fn eventually(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    while !is_so().await {
        assert!(tokio::time::Instant::now() < deadline, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn grant(server: &Server, id: i64) {
    let mut leases = LeaseClient::new(server.channel().await);
    let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await;
    assert_eq!(granted.unwrap().into_inner().id, id);
}

async fn locks(server: &Server) -> LockClient<Channel> {
    LockClient::new(server.channel().await)
}

async fn elections(server: &Server) -> ElectionClient<Channel> {
    ElectionClient::new(server.channel().await)
}

fn lock(lease: i64) -> LockRequest {
    LockRequest {
        name: "l".into(),
        lease,
    }
}

fn unlock(lease: i64) -> UnlockRequest {
    UnlockRequest {
        key: format!("l/{lease:x}").into(),
    }
}

/// The keys of a queue, the oldest first.
async fn queue(server: &Server) -> Vec<String> {
    let all = pb::RangeRequest {
        key: "l/".into(),
        range_end: "l0".into(),
        sort_target: pb::range_request::SortTarget::Create.into(),
        ..Default::default()
    };
    let found = client(server).await.range(all).await.unwrap().into_inner();
    found
        .kvs
        .iter()
        .map(|kv| String::from_utf8_lossy(&kv.key).into_owned())
        .collect()
}

#[track_caller]
fn check<T: std::fmt::Debug>(result: Result<Response<T>, Status>, code: Code, text: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, text));
}

fn outcome<T: std::fmt::Debug>(result: &Result<T, Status>) -> Option<Outcome> {
    Outcome::of(result.as_ref().unwrap_err())
}

/// Once, locks and grants numbered their leases alike: after four locks, grants were refused.
#[tokio::test]
async fn leases_of_locks_and_of_grants_do_not_meet() {
    let server = Server::start();
    let mut locks = locks(&server).await;
    for name in ["a", "b", "c", "d", "e", "f"] {
        let name = name.into();
        locks.lock(LockRequest { name, lease: 0 }).await.unwrap();
    }
    let mut leases = LeaseClient::new(server.channel().await);
    for _ in 0..6 {
        let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
        leases.lease_grant(grant).await.unwrap();
    }
}

#[tokio::test]
async fn a_lock_is_the_oldest_key_below_its_name() {
    let server = Server::start();
    let mut locks = locks(&server).await;
    grant(&server, 0x1f).await;
    let held = locks.lock(lock(0x1f)).await.unwrap().into_inner();
    assert_eq!((&held.key[..], held.header.unwrap().revision), (&b"l/1f"[..], 2));
    // The same lease holds it already. The request writes the key again.
    let again = locks.lock(lock(0x1f)).await.unwrap().into_inner();
    assert_eq!(
        (&again.key[..], again.header.unwrap().revision),
        (&b"l/1f"[..], 3)
    );
    let mut kv = client(&server).await;
    let record = kv
        .range(crate::etcd_kv::get("l/1f"))
        .await
        .unwrap()
        .into_inner()
        .kvs
        .remove(0);
    assert_eq!((record.value.as_ref(), record.lease), (&b""[..], 0x1f));
    assert_eq!((record.create_revision, record.version), (2, 2));

    let given_up = locks.unlock(unlock(0x1f)).await.unwrap().into_inner();
    assert_eq!(given_up.header.unwrap().revision, 4);
    // To give it up twice is no error, and changes nothing.
    let given_up = locks.unlock(unlock(0x1f)).await.unwrap().into_inner();
    assert_eq!(given_up.header.unwrap().revision, 4);

    // Without a lease one of sixty seconds is granted.
    let held = locks.lock(lock(0)).await.unwrap().into_inner();
    let lease = i64::from_str_radix(std::str::from_utf8(&held.key[2..]).unwrap(), 16).unwrap();
    let mut leases = LeaseClient::new(server.channel().await);
    let all = leases
        .lease_leases(pb::LeaseLeasesRequest {})
        .await
        .unwrap()
        .into_inner();
    assert!(all.leases.iter().any(|found| found.id == lease), "{all:?}");

    check(
        locks.lock(lock(77)).await,
        Code::Unknown,
        "etcdserver: requested lease not found",
    );
    check(
        locks.unlock(UnlockRequest::default()).await,
        Code::Unknown,
        "etcdserver: key is not provided",
    );
}

/// The queue's past is long: the look at who is first goes on where it holds up nobody, and finds the same.
#[tokio::test]
async fn a_lock_is_taken_below_many_deleted_keys() {
    let server = Server::start();
    let mut kv = client(&server).await;
    let puts = (0..5_000).map(|n| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put(format!("l/{n:04}x"), ""))),
    });
    let puts: Vec<_> = puts.collect();
    for success in puts.chunks(100).map(<[_]>::to_vec) {
        let txn = pb::TxnRequest {
            success,
            ..Default::default()
        };
        kv.txn(txn).await.unwrap();
    }
    let all = pb::DeleteRangeRequest {
        key: "l/".into(),
        range_end: "l0".into(),
        ..Default::default()
    };
    assert_eq!(kv.delete_range(all).await.unwrap().into_inner().deleted, 5_000);
    grant(&server, 0x1f).await;
    let held = locks(&server).await.lock(lock(0x1f)).await.unwrap().into_inner();
    assert_eq!(&held.key[..], b"l/1f");
    assert_eq!(queue(&server).await, ["l/1f"]);
}

/// Waits for the lock of a lease; says so when it is held.
fn wait_for(mut locks: LockClient<Channel>, lease: i64, turns: mpsc::UnboundedSender<i64>) -> JoinHandle<()> {
    tokio::spawn(async move {
        locks.lock(lock(lease)).await.unwrap();
        turns.send(lease).unwrap();
    })
}

#[tokio::test]
async fn those_who_wait_have_their_turns_one_by_one_in_order() {
    let server = Server::start();
    let locks = locks(&server).await;
    let (turns, mut taken) = mpsc::unbounded_channel();
    const COUNT: i64 = 20;
    for lease in 1..=COUNT {
        grant(&server, lease).await;
        wait_for(locks.clone(), lease, turns.clone());
        eventually("it stands in line", async || {
            queue(&server).await.len() == lease as usize
        })
        .await;
    }
    for lease in 1..=COUNT {
        let holder = tokio::time::timeout(PATIENCE, taken.recv())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(holder, lease);
        assert!(taken.try_recv().is_err(), "two hold the lock");
        locks.clone().unlock(unlock(lease)).await.unwrap();
    }
    assert_eq!(queue(&server).await, [""; 0]);
}

#[tokio::test]
async fn who_goes_away_stands_in_nobodys_way() {
    let server = Server::start();
    let mut locks = locks(&server).await;
    for lease in 1..=3 {
        grant(&server, lease).await;
    }
    locks.lock(lock(1)).await.unwrap();
    let (turns, mut taken) = mpsc::unbounded_channel();
    let gone = wait_for(locks.clone(), 2, turns.clone());
    eventually("the second waits", async || queue(&server).await.len() == 2).await;
    wait_for(locks.clone(), 3, turns);
    eventually("the third waits", async || queue(&server).await.len() == 3).await;
    gone.abort();
    eventually("the second is gone", async || {
        queue(&server).await == ["l/1", "l/3"]
    })
    .await;
    locks.unlock(unlock(1)).await.unwrap();
    assert_eq!(taken.recv().await, Some(3));

    // One that waits only for a time.
    let mut late = Request::new(lock(2));
    late.set_timeout(Duration::from_millis(50));
    let status = locks.lock(late).await.unwrap_err();
    assert!(
        matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded),
        "{status}"
    );
    eventually("its place is given up", async || queue(&server).await == ["l/3"]).await;
}

/// In whatever step of the way it does.
#[tokio::test]
async fn who_goes_away_at_any_moment_leaves_nothing() {
    let server = Server::start();
    let mut locks = locks(&server).await;
    for lease in 1..=60 {
        grant(&server, lease).await;
    }
    locks.lock(lock(1)).await.unwrap();
    for lease in 2..=60_u64 {
        let mut locks = locks.clone();
        let waiting = tokio::spawn(async move { locks.lock(lock(lease as i64)).await });
        tokio::time::sleep(Duration::from_micros(lease * 40)).await;
        waiting.abort();
        let _ = waiting.await;
    }
    let mut kv = client(&server).await;
    eventually("all are gone", async || queue(&server).await == ["l/1"]).await;
    // Nor does anything arrive later and stay.
    kv.put(put("after", "")).await.unwrap();
    eventually("all are gone", async || queue(&server).await == ["l/1"]).await;
}

#[tokio::test]
async fn a_lease_that_ends_gives_up_its_place() {
    let server = Server::start();
    let mut locks = locks(&server).await;
    for lease in 1..=3 {
        grant(&server, lease).await;
    }
    locks.lock(lock(1)).await.unwrap();
    let mut second = locks.clone();
    let second = tokio::spawn(async move { second.lock(lock(2)).await });
    eventually("the second waits", async || queue(&server).await.len() == 2).await;
    let mut third = locks.clone();
    let third = tokio::spawn(async move { third.lock(lock(3)).await });
    eventually("the third waits", async || queue(&server).await.len() == 3).await;
    let mut leases = LeaseClient::new(server.channel().await);
    leases
        .lease_revoke(pb::LeaseRevokeRequest { id: 2 })
        .await
        .unwrap();
    leases
        .lease_revoke(pb::LeaseRevokeRequest { id: 1 })
        .await
        .unwrap();
    check(second.await.unwrap(), Code::Unknown, "mutex: session is expired");
    assert_eq!(third.await.unwrap().unwrap().into_inner().key, "l/3");
}

#[tokio::test]
async fn a_member_that_stops_lets_its_callers_go() {
    let mut server = Server::start();
    let mut locks = locks(&server).await;
    grant(&server, 1).await;
    grant(&server, 2).await;
    locks.lock(lock(1)).await.unwrap();
    let mut second = locks.clone();
    let second = tokio::spawn(async move { second.lock(lock(2)).await });
    eventually("the second waits", async || queue(&server).await.len() == 2).await;
    let http = server.http.take().unwrap();
    tokio::task::spawn_blocking(move || http.drain(PATIENCE))
        .await
        .unwrap();
    let stopped = second.await.unwrap();
    assert_eq!(outcome(&stopped), Some(Outcome::NotApplied));
    check(stopped, Code::Unavailable, "etcdserver: server stopped");
    assert_eq!(server.handle.state().facts().keys, 1, "its place is given up");
}

#[tokio::test]
async fn wait_ends_with_its_lease_or_key_although_the_lock_stays_held() {
    let server = Server::start();
    let (mut locks, mut elections) = (locks(&server).await, elections(&server).await);
    for lease in 1..=5 {
        grant(&server, lease).await;
    }
    locks.lock(lock(1)).await.unwrap();
    let take_away = async {
        eventually("all wait", async || queue(&server).await.len() == 5).await;
        for path in ["leases/2", "keys/l/3", "leases/4", "keys/l/5"] {
            done(&server, &format!("DELETE /v1/{path}"), "").await;
        }
    };
    let all = async {
        tokio::join!(
            locks.lock(lock(2)),
            elections.campaign(campaign(3, "v")),
            call(&server, "POST /v1/locks/l?lease=4&wait=1h", "", ""),
            call(&server, "POST /v1/locks/l?lease=5&wait=1h", "", ""),
            take_away,
        )
    };
    let (locked, elected, revoked, deleted, ()) = tokio::time::timeout(PATIENCE, all).await.unwrap();

    assert_eq!(
        [outcome(&locked), outcome(&elected)],
        [Some(Outcome::NotApplied); 2]
    );
    check(locked, Code::Unknown, "mutex: session is expired");
    check(elected, Code::Unknown, "election: session is expired");
    for (answer, status) in [(revoked, 404), (deleted, 503)] {
        assert_eq!(
            (answer.status, answer.header(OUTCOME)),
            (status, Some("not-applied"))
        );
    }
    assert_eq!(queue(&server).await, ["l/1"]);
}

/// Requests for the lock `l` with the leases 2 to 4: at the gateway, which calls the two gRPC services, and at `/v1`.
async fn outcomes_over_http(server: &Server, headers: &str) -> [Option<String>; 3] {
    let answers = tokio::join!(
        call(
            server,
            "POST /v3/lock/lock",
            headers,
            r#"{"name":"bA==","lease":2}"#
        ),
        call(
            server,
            "POST /v3/election/campaign",
            headers,
            r#"{"name":"bA==","lease":3}"#
        ),
        call(server, "POST /v1/locks/l?lease=4&wait=1h", headers, ""),
    );
    [answers.0, answers.1, answers.2].map(|answer| answer.header(OUTCOME).map(str::to_owned))
}

#[tokio::test]
async fn waiter_that_loses_the_leader_does_not_claim_that_its_key_is_gone() {
    let server = Server::start();
    for lease in 1..=4 {
        grant(&server, lease).await;
    }
    locks(&server).await.lock(lock(1)).await.unwrap();
    let cut_off = async {
        eventually("all wait", async || queue(&server).await.len() == 4).await;
        server.set(|replica| replica.writes = Some(Trouble::Forgotten));
        server.publish(|status| status.leader = 0);
    };
    let (outcomes, ()) = tokio::join!(outcomes_over_http(&server, "hasleader: true\r\n"), cut_off);
    assert_eq!(outcomes.each_ref().map(Option::as_deref), [Some("unknown"); 3]);
    assert_eq!(server.handle.state().facts().keys, 4);
}

#[tokio::test]
async fn request_whose_deadline_passes_during_its_write_has_an_unknown_outcome() {
    let server = Server::start();
    server.set(|replica| replica.writes = Some(Trouble::Forgotten));
    let outcomes = outcomes_over_http(&server, "grpc-timeout: 2S\r\n").await;
    assert_eq!(outcomes.each_ref().map(Option::as_deref), [Some("unknown"); 3]);
}

#[tokio::test]
async fn all_waiters_of_a_member_share_one_watch_which_ends_after_them() {
    let server = Server::start();
    let has_watchers = async |count: usize| {
        let line = format!("\netcd_debugging_mvcc_watcher_total {count}\n");
        get(&server, "/metrics").await.body.contains(&line)
    };
    let mut locks = locks(&server).await;
    let (turns, _taken) = mpsc::unbounded_channel();
    for lease in 1..=10 {
        grant(&server, lease).await;
    }
    locks.lock(lock(1)).await.unwrap();
    let waiters = Vec::from_iter((2..=10).map(|lease| wait_for(locks.clone(), lease, turns.clone())));
    eventually("all wait", async || queue(&server).await.len() == 10).await;
    eventually("one watch is open", async || has_watchers(1).await).await;

    waiters.iter().for_each(JoinHandle::abort);
    eventually("the watch has ended", async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        has_watchers(0).await
    })
    .await;
}

/// A member keeps only the oldest 4,096 keys of a queue in memory.
#[tokio::test]
async fn waiter_behind_thousands_of_keys_waits_for_all_of_them() {
    let server = Server::start();
    let mut kv = client(&server).await;
    for batch in 0..42 {
        let put = |n| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put(
                format!("l/x{batch:02}/{n:02}"),
                "",
            ))),
        };
        let txn = pb::TxnRequest {
            success: (0..100).map(put).collect(),
            ..Default::default()
        };
        kv.txn(txn).await.unwrap();
    }
    grant(&server, 1).await;
    let (turns, mut taken) = mpsc::unbounded_channel();
    wait_for(locks(&server).await, 1, turns);
    let holder = async || done(&server, "GET /v1/locks?name=l", "").await;
    eventually("it waits", async || holder().await["waiters"] == 4200).await;

    let up_to = |end: &'static str| pb::DeleteRangeRequest {
        key: "l/x".into(),
        range_end: end.into(),
        ..Default::default()
    };
    kv.delete_range(up_to("l/x41/99")).await.unwrap();
    assert_eq!(holder().await["key"], "l/x41/99");
    assert!(taken.try_recv().is_err(), "two hold the lock");
    kv.delete_range(up_to("l/y")).await.unwrap();
    assert_eq!(tokio::time::timeout(PATIENCE, taken.recv()).await, Ok(Some(1)));
}

fn campaign(lease: i64, value: &'static str) -> CampaignRequest {
    CampaignRequest {
        name: "l".into(),
        lease,
        value: value.into(),
    }
}

fn proclaim(leader: &LeaderKey, value: &'static str) -> ProclaimRequest {
    ProclaimRequest {
        leader: Some(leader.clone()),
        value: value.into(),
    }
}

fn of_election() -> LeaderRequest {
    LeaderRequest { name: "l".into() }
}

fn said(answer: &LeaderResponse) -> (String, String, i64) {
    let kv = answer.kv.as_ref().unwrap();
    let text = |bytes: &bytes::Bytes| String::from_utf8_lossy(bytes).into_owned();
    (
        text(&kv.key),
        text(&kv.value),
        answer.header.as_ref().unwrap().revision,
    )
}

#[tokio::test]
async fn leaders_campaign_proclaim_and_resign() {
    let server = Server::start();
    let mut elections = elections(&server).await;
    grant(&server, 1).await;
    grant(&server, 2).await;
    check(
        elections.leader(of_election()).await,
        Code::Unknown,
        "election: no leader",
    );
    let mut seen = elections.observe(of_election()).await.unwrap().into_inner();

    let won = elections.campaign(campaign(1, "a")).await.unwrap().into_inner();
    let first = won.leader.unwrap();
    let expected = LeaderKey {
        name: "l".into(),
        key: "l/1".into(),
        rev: 2,
        lease: 1,
    };
    assert_eq!((&first, won.header.unwrap().revision), (&expected, 2));
    assert_eq!(
        said(&seen.message().await.unwrap().unwrap()),
        ("l/1".into(), "a".into(), 2)
    );

    // The leader's own campaign is over at once, and says something else.
    elections.campaign(campaign(1, "b")).await.unwrap();
    let answer = elections.leader(of_election()).await.unwrap().into_inner();
    assert_eq!(said(&answer), ("l/1".into(), "b".into(), 3));
    elections.proclaim(proclaim(&first, "c")).await.unwrap();
    for value in ["b", "c"] {
        assert_eq!(said(&seen.message().await.unwrap().unwrap()).1, value);
    }

    // The second waits; what it says is not heard before it leads.
    let mut other = elections.clone();
    let second = tokio::spawn(async move { other.campaign(campaign(2, "d")).await });
    eventually("the second waits", async || queue(&server).await.len() == 2).await;
    let resigned = elections
        .resign(ResignRequest {
            leader: Some(first.clone()),
        })
        .await
        .unwrap();
    assert_eq!(resigned.into_inner().header.unwrap().revision, 6);
    let second = second.await.unwrap().unwrap().into_inner().leader.unwrap();
    assert_eq!((&second.key[..], second.rev), (&b"l/2"[..], 5));
    assert_eq!(
        said(&seen.message().await.unwrap().unwrap()),
        ("l/2".into(), "d".into(), 6)
    );

    // One that does not lead any more.
    check(
        elections.proclaim(proclaim(&first, "e")).await,
        Code::Unknown,
        "election: not leader",
    );
    let nothing = elections
        .resign(ResignRequest { leader: Some(first) })
        .await
        .unwrap();
    assert_eq!(nothing.into_inner().header.unwrap().revision, 6);
    let no_key = "\"leader\" field must be provided";
    check(
        elections.proclaim(ProclaimRequest::default()).await,
        Code::Unknown,
        no_key,
    );
    check(
        elections.resign(ResignRequest::default()).await,
        Code::Unknown,
        no_key,
    );
    check(
        elections.campaign(campaign(9, "x")).await,
        Code::Unknown,
        "etcdserver: requested lease not found",
    );
}

#[tokio::test]
async fn lock_over_http_is_an_election_of_etcds_clients() {
    let server = Server::start();
    let mut elections = elections(&server).await;
    for lease in 1..=3 {
        grant(&server, lease).await;
    }
    let holder = async || call(&server, "GET /v1/locks?name=l", "", "").await;
    let release = async |lease| done(&server, &format!("DELETE /v1/locks?name=l&lease={lease}"), "").await;
    assert_eq!(holder().await.json()["code"], "not-found");

    // A repetition changes the value only if it has one.
    for (body, value) in [("old", "old"), ("host-a", "host-a"), ("", "host-a")] {
        assert_eq!(
            done(&server, "POST /v1/locks?name=l&lease=1", body).await["token"],
            2
        );
        let leader = elections.leader(of_election()).await.unwrap().into_inner();
        assert_eq!(said(&leader).1, value);
    }
    let refused = call(&server, "POST /v1/locks?name=l&lease=3", "", "host-c").await;
    assert_eq!(refused.status, 409);
    assert_eq!(refused.json()["holder"], json!({ "key": "l/1", "token": 2 }));

    let second = tokio::spawn(async move { elections.campaign(campaign(2, "host-b")).await });
    eventually("the second waits", async || queue(&server).await.len() == 2).await;
    let expected = json!({
        "key": "l/1", "value": "host-a", "lease": "0000000000000001", "token": 2, "waiters": 1, "revision": 5,
    });
    assert_eq!(holder().await.json(), expected);

    let leave = async {
        eventually("the third waits", async || queue(&server).await.len() == 3).await;
        release(3).await
    };
    let (_, left) = tokio::join!(call(&server, "POST /v1/locks/l?lease=3&wait=1h", "", ""), leave);
    assert_eq!(left["held"], false, "it only waited");
    for held in [true, false] {
        assert_eq!(release(1).await, json!({ "revision": 8, "held": held }));
    }
    second.await.unwrap().unwrap();
    let next = holder().await.json();
    assert_eq!(
        (&next["value"], &next["token"], &next["waiters"]),
        (&json!("host-b"), &json!(5), &json!(0))
    );
}

/// The observer sees a vacancy that ends, and everything that leaders say, in order.
#[tokio::test]
async fn observers_follow_from_one_leader_to_the_next() {
    let server = Server::start();
    let mut elections = elections(&server).await;
    grant(&server, 1).await;
    let mut seen = elections.observe(of_election()).await.unwrap().into_inner();
    for round in 0..20 {
        let won = elections
            .campaign(campaign(1, "first"))
            .await
            .unwrap()
            .into_inner();
        let leader = won.leader.unwrap();
        // A vacancy may be over before the observer looks: it sees the present leader then.
        if round % 2 == 0 {
            let answer = tokio::time::timeout(PATIENCE, seen.message()).await.unwrap();
            assert_eq!(said(&answer.unwrap().unwrap()).1, "first", "round {round}");
        }
        elections.proclaim(proclaim(&leader, "last")).await.unwrap();
        loop {
            let answer = tokio::time::timeout(PATIENCE, seen.message()).await.unwrap();
            let (_, value, revision) = said(&answer.unwrap().unwrap());
            assert!(revision >= leader.rev, "an older leader in round {round}");
            if value == "last" {
                break;
            }
        }
        elections
            .resign(ResignRequest { leader: Some(leader) })
            .await
            .unwrap();
    }
}
