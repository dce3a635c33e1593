//! Urgent calls are answered while long reads occupy all their threads.

use std::sync::mpsc;
use std::time::Duration;

use kvorum_api::context::Context;
use kvorum_api::errors::Cause;
use kvorum_proto::authpb::permission::Type;
use kvorum_proto::etcdserverpb::{self as pb, lease_client::LeaseClient};
use kvorum_proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use tonic::{Code, Status};

use crate::access::{Guarded, log_in, permission};
use crate::replica::{Trouble, wait_until};

const PATIENCE: Duration = Duration::from_secs(60);

/// Runs `calls` while no long read can start.
async fn beside_long_reads(guarded: &Guarded, calls: impl Future<Output = ()>) {
    let mut unfinished = Vec::new();
    for _ in 0..32 {
        let (finish, finished) = mpsc::channel::<()>();
        let reads = guarded.server.api.reads.clone();
        tokio::spawn(async move { reads.on_thread(move || finished.recv()).await });
        unfinished.push(finish);
    }
    tokio::task::yield_now().await;
    tokio::time::timeout(PATIENCE, calls)
        .await
        .expect("a call waits for the long reads");
    drop(unfinished);
}

async fn grant(guarded: &Guarded, id: i64) {
    let mut leases = LeaseClient::new(guarded.server.channel().await);
    let request = guarded.request("user", pb::LeaseGrantRequest { ttl: 100, id });
    leases.lease_grant(request).await.unwrap();
}

async fn attach(guarded: &Guarded, key: &str, lease: i64) {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        lease,
        ..Default::default()
    };
    guarded.put("root", put).await.unwrap();
}

async fn renew(guarded: &Guarded, id: i64) -> Result<i64, Status> {
    let mut leases = LeaseClient::new(guarded.server.channel().await);
    let request = guarded.request("user", tokio_stream::once(pb::LeaseKeepAliveRequest { id }));
    let mut answers = leases.lease_keep_alive(request).await?.into_inner();
    Ok(answers.message().await?.unwrap().ttl)
}

#[tokio::test]
async fn renewals_are_checked_and_answered_beside_long_reads() {
    let guarded = Guarded::start().await;
    beside_long_reads(&guarded, async {
        grant(&guarded, 1).await;
        attach(&guarded, "own/a", 1).await;
        assert_eq!(renew(&guarded, 1).await.unwrap(), 100);

        // With a permission for each of many keys, the check is too long for the thread of the request.
        let mut auth = guarded.auth().await;
        for n in 0..70 {
            let key = &format!("single/{n}");
            let request = guarded.request("root", permission("own", Type::Write, key, ""));
            auth.role_grant_permission(request).await.unwrap();
            attach(&guarded, key, 1).await;
        }
        assert_eq!(renew(&guarded, 1).await.unwrap(), 100);

        attach(&guarded, "theirs", 1).await;
        assert_eq!(
            renew(&guarded, 1).await.unwrap_err().code(),
            Code::PermissionDenied
        );
    })
    .await;
}

#[tokio::test]
async fn login_lock_handover_and_revocation_pass_long_reads() {
    let guarded = Guarded::start().await;
    beside_long_reads(&guarded, async {
        log_in(&guarded.server, "user").await.unwrap();
        grant(&guarded, 1).await;
        grant(&guarded, 2).await;

        let lock = |lease| {
            guarded.request(
                "user",
                LockRequest {
                    name: "own/l".into(),
                    lease,
                },
            )
        };
        let mut holder = LockClient::new(guarded.server.channel().await);
        let mut waiter = holder.clone();
        let key = holder.lock(lock(1)).await.unwrap().into_inner().key;
        let keys = || guarded.server.handle.state().facts().keys;
        let before = keys();
        let unlock = async {
            wait_until("the waiter has its key", || keys() > before).await;
            holder
                .unlock(guarded.request("user", UnlockRequest { key }))
                .await
        };
        tokio::try_join!(waiter.lock(lock(2)), unlock).unwrap();

        let mut leases = LeaseClient::new(guarded.server.channel().await);
        let request = guarded.request("user", pb::LeaseRevokeRequest { id: 2 });
        leases.lease_revoke(request).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_large_revocation_waits_for_the_one_before_it_and_a_small_one_does_not() {
    let guarded = Guarded::start().await;
    grant(&guarded, 1).await;
    grant(&guarded, 2).await;
    for n in 0..600 {
        attach(&guarded, &format!("own/{n}"), 1).await;
    }
    let api = &guarded.server.api;
    let revoke = async |id, timeout| {
        let mut request = guarded.request("user", ());
        request.set_timeout(timeout);
        let context = Context::of(&request, &api.handle).unwrap();
        api.revoke_lease(&context, id).await.unwrap_err().cause
    };

    // No write is answered, so a revocation that was proposed times out.
    guarded
        .server
        .set(|behaviour| behaviour.writes = Some(Trouble::Silence));
    let short = Duration::from_millis(200);
    tokio::select! {
        biased;
        error = revoke(1, PATIENCE) => panic!("the first revocation has ended: {error}"),
        errors = async { tokio::join!(revoke(1, short), revoke(2, short)) } => {
            assert!(matches!(errors, (Cause::Overloaded, Cause::TimedOut)), "{errors:?}");
        }
    }
}
