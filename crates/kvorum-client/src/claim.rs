//! Waits for a lock or a leadership, and releases it if the caller went away.
//!
//! The server creates a key for the caller's lease as soon as it has the request, long before the caller can know. So a
//! call that is canceled at any point must be undone. The call runs in its own task, which notices when its caller is
//! gone. It then deletes the key, or revokes the lease if the call created it. Servers delete the keys of canceled
//! requests themselves. But they do not notice if an answer is on its way to a caller that is gone.
//!
//! A lock that the lease held before the call is not released: its holder has not given it up. The task therefore reads
//! the holder before it sends the call.
//!
//! The task ends with its runtime. What it has not released by then is released when the lease expires.

use std::collections::HashMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep};

use crate::call::{Backoff, Call};
use crate::proto::etcd;
use crate::{Client, Condition, Error, Op, Txn};

/// TTL of the lease that is created for a call without one, in seconds. etcd's servers use the same.
const LEASE_TTL_S: i64 = 60;
/// How long the release of an abandoned lock is retried. If its lease is renewed for other reasons, the lock would
/// remain.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(600);

/// The keys that calls of this client wait for or release. Only one call at a time uses a key: a release must not hit
/// the lock of the next call with the same lease.
#[derive(Debug, Default)]
pub(crate) struct Claims(Mutex<HashMap<Bytes, Arc<tokio::sync::Mutex<()>>>>);

/// A key that one call has, or waits for.
struct Claimed<'a> {
    claims: &'a Claims,
    key: &'a Bytes,
    claim: Arc<tokio::sync::Mutex<()>>,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Claims {
    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, Arc<tokio::sync::Mutex<()>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn claim<'a>(&'a self, key: &'a Bytes) -> Claimed<'a> {
        let mut claimed = Claimed {
            claims: self,
            key,
            claim: self.lock().entry(key.clone()).or_default().clone(),
            guard: None,
        };
        claimed.guard = Some(claimed.claim.clone().lock_owned().await);
        claimed
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        self.guard = None;
        let mut claims = self.claims.lock();
        // The references of the map and of this claim: no other call has the key or waits for it.
        if Arc::strong_count(&self.claim) == 2 {
            claims.remove(self.key);
        }
    }
}

/// The state of a call for a lock.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// A request may have reached a server.
    sent: AtomicBool,
    /// The caller is gone, so no request is sent again.
    abandoned: AtomicBool,
}

impl Progress {
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Relaxed)
    }

    /// Whether a request may be sent now; it counts as sent then.
    pub(crate) fn may_send(&self) -> bool {
        let may = !self.is_abandoned();
        self.sent.fetch_or(may, Ordering::Relaxed);
        may
    }
}

/// The key of a lease below a lock's or an election's name, as etcd's clients and servers build it.
pub(crate) fn key_of(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, lease.as_bytes()].concat().into()
}

/// Makes the call for a lock from its name and the lease.
type MakeCall = Box<dyn FnOnce(Bytes, i64) -> Call + Send>;

impl Client {
    /// Sends `call(name, lease)` until it is answered, which takes until the lock is free. If the caller goes away, the
    /// lock is released in the background.
    pub(crate) async fn claim(&self, name: Bytes, lease: i64, call: MakeCall) -> Result<Bytes, Error> {
        let (answer, answered) = oneshot::channel();
        let (keep, kept) = oneshot::channel();
        let client = self.clone();
        tokio::spawn(async move {
            match lease {
                0 => {
                    client.claim_with_new_lease(name, call, answer, kept).await;
                }
                _ => {
                    let call = call(name.clone(), lease);
                    client.claim_with_lease(&name, lease, call, answer, kept).await;
                }
            }
        });
        let result = answered.await.unwrap_or_else(|_| {
            Err(Error::Unavailable {
                message: "the runtime ended before the lock was held".to_owned(),
            })
        });
        // There is no `await` between this and the caller: either it has the answer, or `keep` is dropped unsent.
        let _ = keep.send(());
        result
    }

    async fn claim_with_lease(
        &self,
        name: &[u8],
        lease: i64,
        call: Call,
        answer: oneshot::Sender<Result<Bytes, Error>>,
        mut kept: oneshot::Receiver<()>,
    ) {
        let key = key_of(name, lease);
        let prepare = async {
            (
                self.inner.claims.claim(&key).await,
                self.held_since(name, &key).await,
            )
        };
        let (_claimed, held_since) = tokio::select! {
            prepared = prepare => prepared,
            _ = &mut kept => return,
        };
        let progress = Progress::default();
        let mut waiting = pin!(self.wait(&call, lease, &progress));
        tokio::select! {
            biased;
            _ = &mut kept => {
                progress.abandoned.store(true, Ordering::Relaxed);
                if progress.sent.load(Ordering::Relaxed) {
                    self.release(&key, held_since, Some(waiting)).await;
                }
            }
            result = &mut waiting => {
                let is_held = result.is_ok();
                // The caller may be gone, or go before it takes the answer.
                let _ = answer.send(result);
                if kept.await.is_err() && is_held {
                    self.release(&key, held_since, None::<Pin<&mut std::future::Pending<()>>>).await;
                }
            }
        }
    }

    /// The create revision of `key`, if it holds the lock `name` now. Waits for a server without a time limit.
    pub(crate) async fn held_since(&self, name: &[u8], key: &Bytes) -> Option<i64> {
        let mut backoff = Backoff::new();
        loop {
            // A range that is sorted by age would scan the queue for each waiter.
            match self.leader(Bytes::copy_from_slice(name)).await {
                Ok(holder) => {
                    let holder = holder.filter(|holder| holder.key == key);
                    return holder.map(|holder| holder.create_revision);
                }
                Err(Error::Unavailable { .. } | Error::Unknown { .. }) => sleep(backoff.next()).await,
                // The call for the lock reads the same range, so it reports the refusal.
                Err(_) => return None,
            }
        }
    }

    /// Deletes the key of a caller that went away, unless it has the create revision `held_since`.
    ///
    /// `waiting` is the call for the lock, if it has not ended. The server may still execute it. So before the call has
    /// ended, a missing key proves nothing.
    async fn release<T>(
        &self,
        key: &Bytes,
        held_since: Option<i64>,
        mut waiting: Option<Pin<&mut impl Future<Output = T>>>,
    ) {
        let until = Instant::now() + RELEASE_TIME_MAX;
        let mut backoff = Backoff::new();
        while Instant::now() < until {
            let has_ended = waiting.is_none();
            match beside(&mut waiting, self.delete_once(key, held_since)).await {
                Ok(Some(true)) => return,
                Ok(None) if has_ended => return,
                // The caller no longer has permission to write there.
                Err(Error::Rejected { .. }) => return,
                Ok(None | Some(false)) | Err(_) => beside(&mut waiting, sleep(backoff.next())).await,
            }
        }
    }

    /// Reads a key and deletes it. Returns `None` if there is nothing to delete, and `false` if the key changed between
    /// the two steps. A key that a later call creates or adopts is not deleted, even if the answer is lost and the
    /// request arrives late. So this needs no session.
    async fn delete_once(&self, key: &Bytes, held_since: Option<i64>) -> Result<Option<bool>, Error> {
        let found = self.get(key.clone()).await?;
        let Some(found) = found.filter(|found| Some(found.create_revision) != held_since) else {
            return Ok(None);
        };
        let delete = Txn::new()
            .when(Condition::unchanged(&found))
            .then(Op::delete(key));
        let request = etcd::TxnRequest::from(delete);
        let (written, _) = self.write_idempotent("/etcdserverpb.KV/Txn", request).await;
        written.map(|answer: etcd::TxnResponse| Some(answer.succeeded))
    }

    async fn claim_with_new_lease(
        &self,
        name: Bytes,
        call: MakeCall,
        answer: oneshot::Sender<Result<Bytes, Error>>,
        mut kept: oneshot::Receiver<()>,
    ) {
        let lease = self.inner.random_ids.draw();
        // Runs to its end even if the caller goes away: a lease that is granted later could not be revoked.
        let granted = self.lease_grant(LEASE_TTL_S, lease).await;
        let work = async {
            granted?;
            self.wait(&call(name, lease), lease, &Progress::default()).await
        };
        let is_kept = tokio::select! {
            biased;
            _ = &mut kept => false,
            result = work => {
                let is_held = result.is_ok();
                let _ = answer.send(result);
                kept.await.is_ok() && is_held
            }
        };
        if !is_kept {
            self.end_lease(lease).await;
        }
    }

    /// Revokes a lease that this client created for itself. Without the lease, the server refuses a lock request that
    /// is still on its way. So one revocation is enough.
    pub(crate) async fn end_lease(&self, lease: i64) {
        let until = Instant::now() + Duration::from_secs(LEASE_TTL_S.unsigned_abs());
        let mut backoff = Backoff::new();
        while Instant::now() < until {
            match self.lease_revoke(lease).await {
                Ok(_) | Err(Error::Rejected { .. }) => return,
                Err(_) => sleep(backoff.next()).await,
            }
        }
    }
}

/// Runs `work` while `other` continues, and sets `other` to `None` when it has ended.
async fn beside<T, O>(
    other: &mut Option<Pin<&mut impl Future<Output = O>>>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    loop {
        let Some(running) = other else { return work.await };
        tokio::select! {
            done = &mut work => return done,
            _ = running => *other = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_the_servers() {
        assert_eq!(key_of(b"n", 0x69_4d81), "n/694d81");
        // As Go prints a negative number.
        assert_eq!(key_of(b"a/b", -123), "a/b/-7b");
    }

    #[tokio::test]
    async fn a_key_is_claimed_by_one_call_at_a_time_and_then_forgotten() {
        let (claims, key) = (Claims::default(), Bytes::from("n/1"));
        let first = claims.claim(&key).await;
        // A call that is canceled while it waits.
        assert!(
            tokio::time::timeout(Duration::ZERO, claims.claim(&key))
                .await
                .is_err()
        );
        let (second, ()) = tokio::join!(claims.claim(&key), async { drop(first) });
        assert_eq!(claims.lock().len(), 1);
        drop(second);
        assert!(claims.lock().is_empty());
    }
}
