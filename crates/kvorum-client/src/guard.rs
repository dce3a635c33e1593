//! Guards of locks and of leadership.
//!
//! Each guard has a lease of its own, so no two guards share a key, and revoking the lease releases everything. A
//! request that arrives late then fails, because its lease is gone.
//!
//! The oldest key below a name holds the lock. A key that was the oldest stays so until it is deleted. So the condition
//! that the key still has its create revision proves that the guard holds the lock.

use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use crate::call::{Backoff, Call};
use crate::claim::{Progress, key_of};
use crate::into_bytes::copied;
use crate::proto::etcd::{request_op::Request, response_op::Response};
use crate::proto::mvcc::KeyValue;
use crate::proto::{election, lock};
use crate::{Client, Committed, Condition, Error, Lease, Op, Txn, Update};

/// The pause between two reads of a key that the server refuses to watch.
const POLL_PAUSE: Duration = Duration::from_millis(500);

/// A lock, or the leadership of an election. It is held until it is released, dropped or lost.
///
/// A holder can be paused at any moment, and lose the lock without noticing. So write through [`Guard::commit`], and
/// give [`Guard::token`] to other systems.
///
/// Dropping the guard releases the lock in the background. Before the program ends, call [`Guard::release`]; otherwise
/// the next holder waits for the TTL.
#[derive(Debug)]
#[must_use = "dropping a guard releases it"]
#[non_exhaustive]
pub struct Guard {
    lease: Lease,
    key: Bytes,
    create_revision: i64,
    /// The task that watches the key. It ends with this value.
    _watch: JoinSet<()>,
}

impl Client {
    /// Waits for the lock `name`, without a deadline. Callers get it in the order of their arrival, also those of one
    /// client. Dropping the future, for example by a timeout, leaves the queue.
    ///
    /// If the holder dies, the lock is free after `ttl`; see [`Client::lease`]. The lock uses the keys below `name/`, as
    /// in etcd's clients. Do not put other keys or locks there.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
    /// use kvorum_client::{Op, Txn};
    ///
    /// let lock = client.acquire("nightly", std::time::Duration::from_secs(10)).await?;
    /// lock.commit(Txn::new().then(Op::put("report", "done"))).await?;
    /// lock.release().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::lease`]; [`ErrorKind::LeaseLost`](crate::ErrorKind::LeaseLost) if the lease is lost during the wait.
    pub async fn acquire(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Guard, Error> {
        let (name, lease) = (copied(name), self.lease(ttl).await?);
        let request = lock::LockRequest {
            name: name.clone(),
            lease: lease.id(),
        };
        Guard::wait(&name, lease, Call::new("/v3lockpb.Lock/Lock", request)).await
    }

    /// Waits for the leadership of the election `name`, as [`Client::acquire`] does for a lock. [`Client::observe`]
    /// shows `value` to others while the guard leads.
    ///
    /// # Errors
    /// As [`Client::acquire`].
    pub async fn lead(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Guard, Error> {
        let (name, lease) = (copied(name), self.lease(ttl).await?);
        let request = election::CampaignRequest {
            name: name.clone(),
            lease: lease.id(),
            value: copied(value),
        };
        Guard::wait(
            &name,
            lease,
            Call::new("/v3electionpb.Election/Campaign", request),
        )
        .await
    }

    /// Waits until the key that existed at `revision` is deleted, without a deadline. A key that was created again since
    /// counts as deleted. This tells callers of [`Client::lock`] and [`Client::campaign`] of their loss: give the key and
    /// the revision of the answer. A [`Guard`] does that by itself.
    ///
    /// Without a connection it goes on waiting, so wait for [`Lease::lost`] beside it.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the server refuses to read the key.
    pub async fn key_deleted(&self, key: impl AsRef<[u8]>, revision: i64) -> Result<(), Error> {
        let key = copied(key);
        let is_held = |record: &KeyValue| record.create_revision <= revision;
        loop {
            let mut updates = self.follow_range((key.clone(), Bytes::new()));
            let mut update = updates.next().await.transpose()?;
            while let Some(Update::State { records, .. } | Update::Change { put: records, .. }) = update {
                if !records.iter().any(is_held) {
                    return Ok(());
                }
                // A refused watch, as at the limit of watchers, is no loss while the key can still be read.
                update = updates.next().await.and_then(Result::ok);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

impl Guard {
    async fn wait(name: &[u8], lease: Lease, call: Call) -> Result<Guard, Error> {
        let (client, key) = (&lease.client, key_of(name, lease.id()));
        let held = async {
            let mut backoff = Backoff::new();
            loop {
                client.wait(&call, lease.id(), &Progress::default()).await?;
                match client.held_since(name, &key).await {
                    Some(create_revision) => return Ok::<_, Error>(create_revision),
                    // The key was deleted in the meantime, so the lease queues again.
                    None => tokio::time::sleep(backoff.next()).await,
                }
            }
        };
        let create_revision = tokio::select! {
            biased;
            () = lease.lost() => return Err(Error::LeaseLost),
            held = held => held?,
        };
        let watcher = client.clone();
        let watched = key.clone();
        let (expiry, mut watch) = (lease.expiry.clone(), JoinSet::new());
        watch.spawn(async move {
            // A key that cannot be read may be gone, too.
            let _ = watcher.key_deleted(watched, create_revision).await;
            expiry.pass();
        });
        Ok(Guard {
            lease,
            key,
            create_revision,
            _watch: watch,
        })
    }

    /// Runs a transaction only if the guard still holds the lock. The cluster checks that atomically with the
    /// transaction. The check counts as one operation of each list.
    ///
    /// # Errors
    /// As for every write, see [`Error`]; [`ErrorKind::LockLost`](crate::ErrorKind::LockLost) if the lock is lost.
    /// Neither list of operations ran then.
    pub async fn commit(&self, txn: Txn) -> Result<Committed, Error> {
        let fenced = Txn::new()
            .when(self.fence())
            .then(Request::RequestTxn(txn.into()).into());
        let mut answer = self.lease.client.txn(fenced.into()).await?;
        if !answer.succeeded {
            self.lease.expiry.pass();
            return Err(Error::LockLost {
                key: self.key.clone(),
            });
        }
        match answer.responses.pop().and_then(|operation| operation.response) {
            Some(Response::ResponseTxn(nested)) => Ok(Committed::new(answer.header, nested)),
            _ => Err(Error::Protocol("a transaction without its result".to_owned())),
        }
    }

    /// The condition that the guard still holds the lock, for a transaction that needs several locks or another time
    /// limit. After a loss, the operations of [`Txn::otherwise`] run.
    pub fn fence(&self) -> Condition {
        Condition::created_at(&self.key, self.create_revision)
    }

    /// A number that is greater for each later holder of this lock. Another system can refuse a former holder by it.
    pub fn token(&self) -> i64 {
        self.create_revision
    }

    /// Changes the value that [`Client::observe`] shows.
    ///
    /// # Errors
    /// As [`Guard::commit`].
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let put = Op::put_leased(&self.key, value, &self.lease);
        self.commit(Txn::new().then(put)).await.map(drop)
    }

    /// The guard's lease, for keys that are deleted with the lock.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Whether the lock may be lost: its lease is lost, or its key was deleted or cannot be read. It stays true.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Waits until [`Guard::is_lost`] is true. Dropping the future changes nothing.
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the lock. Succeeds if the lock was lost before.
    ///
    /// # Errors
    /// As [`Lease::revoke`].
    pub async fn release(self) -> Result<(), Error> {
        self.lease.revoke().await
    }
}
