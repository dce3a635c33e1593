//! Calls that outlast the request timeout, their token, or the leader.

use std::time::Duration;

use kvorum_model::{AuthCommand, Caller, Command, KeyRange, Secret};
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::v3electionpb::election_client::ElectionClient;
use kvorum_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use kvorum_proto::v3lockpb::LockRequest;
use kvorum_proto::v3lockpb::lock_client::LockClient;
use kvorum_replica::{ReadFailure, WriteFailure};
use tokio::task::JoinHandle;
use tonic::{Request, Status};

use crate::access::{Guarded, permission};
use crate::auth::with_jwt;
use crate::etcd_kv::{client, put};
use crate::replica::{Server, Setting, Trouble, wait_until};

const PATIENCE: Duration = Duration::from_secs(60);
const QUEUE: &str = "own/q";

type Waiter = JoinHandle<Result<(), Status>>;

/// Applies a command without a token.
async fn apply(guarded: &Guarded, command: Command) {
    let handle = &guarded.server.handle;
    let root = Caller {
        user: "root".to_owned(),
        auth_revision: handle.state().auth().revision(),
    };
    let applied = handle
        .write(command, Some(root), None, handle.deadline(None))
        .await;
    applied.unwrap().result.unwrap();
}

fn patient<T>(guarded: &Guarded, user: &str, message: T) -> Request<T> {
    let mut request = guarded.request(user, message);
    request.set_timeout(PATIENCE);
    request
}

async fn wait_for_keys(guarded: &Guarded, count: u64) {
    let state = guarded.server.handle.state();
    wait_until("the queue has its length", || state.facts().keys == count).await;
}

/// Joins the queue with a new lease. Odd leases campaign, and even ones lock.
async fn join(guarded: &Guarded, user: &str, lease: i64) -> Waiter {
    apply(
        guarded,
        Command::LeaseGrant {
            id: lease,
            ttl_s: 600,
        },
    )
    .await;
    let before = guarded.server.handle.state().facts().keys;
    let channel = guarded.server.channel().await;
    let head = patient(guarded, user, ());
    let waiter = tokio::spawn(async move {
        let name = QUEUE.into();
        if lease % 2 == 0 {
            let request = head.map(|()| LockRequest { name, lease });
            LockClient::new(channel).lock(request).await.map(drop)
        } else {
            let request = head.map(|()| CampaignRequest {
                name,
                lease,
                value: "v".into(),
            });
            ElectionClient::new(channel).campaign(request).await.map(drop)
        }
    });
    wait_for_keys(guarded, before + 1).await;
    waiter
}

async fn release(guarded: &Guarded, id: i64) {
    apply(guarded, Command::LeaseRevoke { id, expiry: None }).await;
}

/// A server at which `root` holds the lock with lease 1.
async fn locked(setting: Setting) -> Guarded {
    let guarded = Guarded::with(setting).await;
    join(&guarded, "root", 1).await.await.unwrap().unwrap();
    guarded
}

#[tokio::test]
async fn waiters_and_observers_outlive_their_token_and_a_compaction() {
    for setting in [Setting::default(), with_jwt("p256.key")] {
        let guarded = locked(setting).await;
        let waiters = [join(&guarded, "user", 2).await, join(&guarded, "user", 3).await];
        let mut elections = ElectionClient::new(guarded.server.channel().await);
        let request = patient(&guarded, "user", LeaderRequest { name: QUEUE.into() });
        let mut leaders = elections.observe(request).await.unwrap().into_inner();
        leaders.message().await.unwrap().unwrap();

        // The first step ends simple tokens, and the second one ends JSON Web Tokens.
        guarded.server.port.forget_tokens();
        let name = "unrelated".to_owned();
        apply(&guarded, Command::Auth(AuthCommand::RoleAdd { name })).await;
        guarded.put("user", put("own/a", "")).await.unwrap_err();
        let revision = guarded.server.handle.state().facts().revision;
        apply(&guarded, Command::Compact(revision)).await;

        for (holder, waiter) in (1..).zip(waiters) {
            release(&guarded, holder).await;
            waiter.await.unwrap().unwrap();
            while leaders.message().await.unwrap().unwrap().kv.unwrap().lease != holder + 1 {}
        }
    }
}

#[tokio::test]
async fn waiter_that_loses_its_access_fails_and_frees_the_queue() {
    let new_password = AuthCommand::UserChangePassword {
        name: "user".to_owned(),
        password: Secret("another".into()),
    };
    let deletion = AuthCommand::UserDelete {
        name: "user".to_owned(),
    };
    let revocation = AuthCommand::RoleRevokePermission {
        name: "own".to_owned(),
        range: KeyRange::prefix(b"own/"),
    };
    for change in [new_password, deletion, revocation] {
        let guarded = locked(with_jwt("p256.key")).await;
        let refused = join(&guarded, "user", 2).await;
        let next = join(&guarded, "root", 3).await;

        apply(&guarded, Command::Auth(change)).await;
        release(&guarded, 1).await;
        refused.await.unwrap().unwrap_err();
        next.await.unwrap().unwrap();
        wait_for_keys(&guarded, 1).await;
    }
}

#[tokio::test]
async fn waiter_that_may_no_longer_write_leaves_before_its_turn() {
    let guarded = locked(Setting::default()).await;
    let waiter = join(&guarded, "user", 2).await;

    let read_only = guarded.request("root", permission("own", Type::Read, "own/", "own0"));
    guarded
        .auth()
        .await
        .role_grant_permission(read_only)
        .await
        .unwrap();
    let refusal = waiter.await.unwrap().unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: permission denied");
    wait_for_keys(&guarded, 1).await;
}

#[tokio::test]
async fn withdrawal_waits_for_a_leader() {
    let guarded = locked(Setting::default()).await;
    let server = &guarded.server;
    let waiter = join(&guarded, "user", 2).await;

    server.port.forget_tokens();
    server.set(|replica| replica.writes = Some(Trouble::Failure(WriteFailure::NoLeader)));
    waiter.abort();
    wait_until("the withdrawal is repeated", || {
        server.behaviour.lock().unwrap().failures >= 2
    })
    .await;
    server.set(|replica| replica.writes = None);
    wait_for_keys(&guarded, 1).await;
}

#[tokio::test]
async fn waiter_keeps_its_place_while_reads_time_out() {
    let guarded = locked(Setting::default()).await;
    let server = &guarded.server;
    let waiter = join(&guarded, "user", 2).await;

    server.set(|replica| replica.reads = Some(Trouble::Failure(ReadFailure::TimedOut)));
    release(&guarded, 1).await;
    wait_until("the read is repeated", || {
        server.behaviour.lock().unwrap().failures >= 3
    })
    .await;
    server.set(|replica| replica.reads = None);
    waiter.await.unwrap().unwrap();
}

#[tokio::test]
async fn physical_compaction_outlasts_the_request_timeout() {
    let server = Server::with(Setting {
        request_timeout: Duration::from_secs(1),
        ..Setting::default()
    });
    let mut kv = client(&server).await;
    for value in ["old", "new"] {
        kv.put(put("a", value)).await.unwrap();
    }
    server.set(|replica| replica.pauses_removal = true);
    let mut operator = kv.clone();
    let request = pb::CompactionRequest {
        revision: 3,
        physical: true,
    };
    let compaction = tokio::spawn(async move { operator.compact(request).await });
    wait_until("the compaction is applied", || {
        server.handle.state().facts().compacted == 3
    })
    .await;

    // Two later writes run into the request timeout, although their caller allows more.
    server.set(|replica| replica.writes = Some(Trouble::Forgotten));
    for _ in 0..2 {
        let mut write = Request::new(put("b", ""));
        write.set_timeout(PATIENCE);
        let failure = kv.put(write).await.unwrap_err();
        assert_eq!(failure.message(), "etcdserver: request timed out");
    }

    assert!(!compaction.is_finished());
    server.set(|replica| replica.pauses_removal = false);
    wait_until("the compaction ends", || compaction.is_finished()).await;
    compaction.await.unwrap().unwrap();
}
