//! A request for a lock: it joins the queue, waits for its turn, and withdraws if it fails.
//!
//! A request that fails or is canceled *withdraws*: it deletes its key. But all requests with the same name and lease
//! share one key, they may run on different members, and a withdrawal may be applied arbitrarily late. Three rules keep
//! a withdrawal from deleting the key of a holder:
//!
//! 1. A request succeeds only if, at some revision, the key is the oldest and this request is its last writer. A request
//!    that finds the key therefore writes it again: it *adopts* the key.
//! 2. A withdrawal deletes the key only if the withdrawing request is still its last writer.
//! 3. A request that adopts the oldest key never withdraws.
//!
//! After a success, rule 2 stops the requests that wrote the key before, and rule 3 stops those that write it later.
//!
//! From its first write on, the outcome of a failed request is unknown until it has seen that its key is gone.

use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{
    Command, Compare, CompareResult, CompareTarget, KeyRange, KeyValue, PutRequest, RangeRequest, Reply,
    RequestOp, ResponseOp, Revision, TxnRequest,
};
use kvorum_proto::Outcome;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::{Freshness, NotAcquired, Obstacle, Place, Queue};
use crate::errors::{Cause, RequestError};
use crate::replica::need::Need;

/// Maximum number of attempts to create or adopt a key. An attempt fails if the key is deleted between its two steps.
const JOINS_MAX: usize = 10;
/// How long a failed request waits for its key to be deleted before it returns the error.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// What a caller asks of a queue.
#[derive(Clone, Debug)]
pub struct Bid {
    /// The lease of the caller's key.
    pub lease: i64,
    /// Without a value, a new key is empty and an adopted key keeps its value.
    pub value: Option<Bytes>,
    /// How long to wait while another key holds the lock. It is no deadline, so a slow disk never makes a free lock look held.
    pub wait: Option<Duration>,
}

/// A lock that the caller holds.
#[derive(Debug)]
pub struct Acquired {
    /// The caller's key. Its create revision is the fencing token.
    pub place: Place,
    /// The revision at which the request created or found the key.
    pub joined: Revision,
    /// A revision at which the key held the lock.
    pub revision: Revision,
}

impl Queue {
    /// The first write of [`Queue::acquire`]. It creates the caller's key or, if the key exists, reads it.
    ///
    /// etcd's clients read the oldest key in the same transaction. That scan would delay all other writes.
    pub fn first_write(&self, bid: &Bid) -> Command {
        creation(self.name.key_of(bid.lease), bid)
    }

    /// Waits until the caller holds the lock, or leads. Dropping the future withdraws the request.
    pub async fn acquire(mut self, bid: Bid) -> Result<Acquired, NotAcquired> {
        let limit = bid.wait.and_then(|wait| Instant::now().checked_add(wait));
        let key = self.name.key_of(bid.lease);
        self.within(Box::pin(self.check_chance(&key, &bid)))
            .await
            .map_err(Obstacle::not_applied)?;

        let joining = async { Ok(self.join(&key, &bid).await) };
        let mut contender = match self.within(Box::pin(joining)).await {
            Ok(joined) => joined?,
            Err(obstacle) => return Err(in_doubt(obstacle)),
        };
        // A waiter keeps no copy of its value.
        drop(bid);

        self.admission.require_write(key);
        match self.within(Box::pin(contender.take_turn(limit))).await {
            Ok(revision) => {
                contender.may_withdraw = false;
                Ok(Acquired {
                    place: contender.place.clone(),
                    joined: contender.joined,
                    revision,
                })
            }
            Err(obstacle) => Err(Box::pin(contender.give_up(obstacle)).await),
        }
    }

    /// Refuses a request that cannot succeed, so that it need not join the queue.
    async fn check_chance(&self, key: &Bytes, bid: &Bid) -> Result<(), Obstacle> {
        let handle = &self.api.handle;
        let ready = handle.require(Need::PRIMARY, handle.deadline(None)).await;
        ready.map_err(Status::from)?;
        if bid.wait != Some(Duration::ZERO) {
            return Ok(());
        }
        match self.oldest().await? {
            Some(holder) if holder.key != key => Err(Obstacle::Held(holder)),
            _ => Ok(()),
        }
    }

    /// Creates or adopts the caller's key.
    async fn join(&self, key: &Bytes, bid: &Bid) -> Result<Contender, NotAcquired> {
        for _ in 0..JOINS_MAX {
            let creation = Contender::create(self.clone(), key.clone(), bid.clone());
            let mut contender = self.to_the_end(creation).await?;
            // Adoption is a step of its own, so that a request that is canceled by now does not prevent the
            // withdrawal of the request that created the key.
            if contender.written == 0 {
                contender = self.to_the_end(contender.adopt(bid.value.clone())).await?;
            }
            if contender.written != 0 {
                return Ok(contender);
            }
        }
        let text = "kvorum: cannot join the queue: other requests with the same lease keep deleting the key; try again";
        Err(Obstacle::Interrupted(Status::unavailable(text)).not_applied())
    }

    /// Runs a write of a contender in a separate task. If the request is canceled, so is the write. If it is too late for
    /// that, the task still learns the write's revision and then drops the contender, which withdraws.
    async fn to_the_end(
        &self,
        write: impl Future<Output = Result<Contender, RequestError>> + Send + 'static,
    ) -> Result<Contender, NotAcquired> {
        match self.api.handle.pending().cancellations().detach(write).await {
            Ok(written) => written.map_err(|error| NotAcquired {
                outcome: error.outcome.unwrap_or(Outcome::NotApplied),
                obstacle: Obstacle::Step(error.into()),
            }),
            Err(_) => Err(in_doubt(Obstacle::Interrupted(Cause::Stopped.of_read().into()))),
        }
    }
}

fn in_doubt(obstacle: Obstacle) -> NotAcquired {
    NotAcquired {
        obstacle,
        outcome: Outcome::Unknown,
    }
}

/// A request's key in the queue. Dropping it withdraws the request, if that is allowed.
struct Contender {
    queue: Queue,
    place: Place,
    lease: i64,
    joined: Revision,
    /// The revision of this request's write of the key; 0 before it.
    written: Revision,
    may_withdraw: bool,
}

impl Contender {
    /// Creates the key. If it exists, only reads its create revision.
    async fn create(queue: Queue, key: Bytes, bid: Bid) -> Result<Contender, RequestError> {
        let answer = queue.write(&creation(key.clone(), &bid)).await?;
        let joined = queue.api.header_of(&answer).revision;
        let Reply::Txn(txn) = answer.reply else {
            return Err(Cause::UnexpectedReply.in_doubt());
        };
        let earlier = match txn.responses.first() {
            Some(ResponseOp::Range(found)) => found.kvs.first().map(|record| record.create_revision),
            _ => None,
        };
        Ok(Contender {
            queue,
            place: Place {
                create_revision: earlier.unwrap_or(joined),
                key,
            },
            lease: bid.lease,
            joined,
            written: if earlier.is_none() { joined } else { 0 },
            may_withdraw: earlier.is_none(),
        })
    }

    /// Writes the key that [`Contender::create`] found, unless it has been deleted since.
    async fn adopt(mut self, value: Option<Bytes>) -> Result<Contender, RequestError> {
        if let Some(written) = self.rewrite(value).await? {
            self.written = written;
            // A key that is not the oldest now was not the oldest when it was written.
            let oldest = self.oldest().await;
            self.may_withdraw = oldest.is_ok_and(|oldest| oldest.as_ref() != Some(&self.place));
        }
        Ok(self)
    }

    /// Makes this request the last writer of the key. Returns the write's revision, or `None` if the key was deleted.
    async fn rewrite(&self, value: Option<Bytes>) -> Result<Option<Revision>, RequestError> {
        let put = PutRequest {
            key: self.place.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            lease: self.lease,
            ..PutRequest::default()
        };
        let command = Command::Txn(put_if_created_at(put, self.place.create_revision));
        let answer = self.queue.write(&command).await?;
        Ok(matches!(answer.reply, Reply::Txn(txn) if txn.succeeded).then_some(answer.revision))
    }

    /// The oldest key at some revision since this request's write.
    async fn oldest(&self) -> Result<Option<Place>, Status> {
        let glance = self
            .queue
            .glance(Freshness::Since(self.written), true)
            .await?
            .seen;
        if glance.answer.count <= 1 {
            return Ok(glance.answer.kvs.first().map(Place::of));
        }
        let mut subscription = self.queue.subscribe(Some(&self.place.key))?;
        subscription.oldest_since(self.written).await
    }

    async fn is_queued(&self) -> Result<bool, Status> {
        let found = self
            .queue
            .find(&self.place, Freshness::Since(self.written), true)
            .await?;
        Ok(!found.seen.answer.kvs.is_empty())
    }

    /// Waits for a revision at which the key is the oldest, and this request is its last writer.
    async fn take_turn(&self, limit: Option<Instant>) -> Result<Revision, Obstacle> {
        let glance = self
            .queue
            .glance(Freshness::Since(self.written), true)
            .await?
            .seen;
        let is_own = |record: &KeyValue| record.mod_revision == self.written;
        if glance.answer.count == 1 && glance.answer.kvs.first().is_some_and(is_own) {
            return Ok(glance.revision);
        }
        drop(glance);

        self.wait_until_oldest(limit).await?;
        let own = self
            .queue
            .find(&self.place, Freshness::CurrentPatiently, true)
            .await?
            .seen;
        match own.answer.kvs.first() {
            Some(record) if record.mod_revision == self.written => Ok(own.revision),
            // Another request has adopted the key during the wait, and may still withdraw.
            Some(_) => self
                .rewrite(None)
                .await
                .map_err(Status::from)?
                .ok_or(Obstacle::KeyDeleted),
            None => Err(Obstacle::KeyDeleted),
        }
    }

    async fn wait_until_oldest(&self, limit: Option<Instant>) -> Result<(), Obstacle> {
        let mut subscription = self.queue.subscribe(Some(&self.place.key))?;
        loop {
            let holder = match subscription.oldest_since(self.written).await? {
                Some(oldest) if oldest == self.place => return Ok(()),
                Some(oldest) if self.is_queued().await? => oldest,
                _ => return Err(Obstacle::KeyDeleted),
            };
            match limit {
                None => subscription.changed().await,
                Some(limit) if Instant::now() < limit => _ = timeout_at(limit, subscription.changed()).await,
                Some(_) => return Err(Obstacle::Held(holder)),
            }
        }
    }

    /// A key that stays in the queue would get the lock later, for a caller that has no reason to release it.
    async fn give_up(mut self, obstacle: Obstacle) -> NotAcquired {
        if matches!(obstacle, Obstacle::KeyDeleted) {
            self.may_withdraw = false;
            return obstacle.not_applied();
        }
        let withdrawal = self.start_withdrawal();
        // The withdrawal continues without the caller, who should move to another member.
        if self.queue.api.handle.leader() == 0 {
            return in_doubt(obstacle);
        }
        let is_gone = async {
            if let Some(withdrawal) = withdrawal
                && withdrawal.await.is_ok_and(|has_deleted| has_deleted)
            {
                return true;
            }
            self.is_queued().await.is_ok_and(|is_queued| !is_queued)
        };
        match timeout(WITHDRAWAL_TIMEOUT, is_gone).await {
            Ok(true) => obstacle.not_applied(),
            _ => in_doubt(obstacle),
        }
    }

    /// The task returns whether it has deleted the key.
    fn start_withdrawal(&mut self) -> Option<JoinHandle<bool>> {
        if !std::mem::take(&mut self.may_withdraw) {
            return None;
        }
        // `try_current` fails only while the process exits. The key then remains until its lease expires.
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        let (api, audit) = (self.queue.api.clone(), self.queue.admission.audit().clone());
        Some(runtime.spawn(api.withdraw(self.place.key.clone(), self.written, audit)))
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        drop(self.start_withdrawal());
    }
}

fn creation(key: Bytes, bid: &Bid) -> Command {
    let get = RangeRequest {
        range: KeyRange::point(key.clone()),
        keys_only: true,
        ..RangeRequest::default()
    };
    let put = PutRequest {
        key,
        value: bid.value.clone().unwrap_or_default(),
        lease: bid.lease,
        ..PutRequest::default()
    };
    Command::Txn(TxnRequest {
        failure: vec![RequestOp::Range(get)],
        ..put_if_created_at(put, 0)
    })
}

/// The transaction that runs `put` if its key was created at `revision`. Revision 0 means that the key does not exist.
fn put_if_created_at(put: PutRequest, revision: Revision) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            range: KeyRange::point(put.key.clone()),
            result: CompareResult::Equal,
            target: CompareTarget::Create(revision),
        }],
        success: vec![RequestOp::Put(put)],
        failure: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The transaction blocks all other writes, so its cost must not grow with the number of live or deleted keys in the queue.
    #[test]
    fn the_transaction_of_a_new_key_reads_no_range() {
        let bid = Bid {
            lease: 1,
            value: None,
            wait: None,
        };
        let Command::Txn(txn) = creation("q/1".into(), &bid) else {
            panic!("no transaction");
        };
        assert!(txn.compare.iter().all(|compare| compare.range.is_point()));
        for operation in txn.success.into_iter().chain(txn.failure) {
            match operation {
                RequestOp::Put(put) => assert_eq!((&put.key[..], put.lease), (&b"q/1"[..], 1)),
                RequestOp::Range(get) => assert!(get.range.is_point()),
                other => panic!("{other:?}"),
            }
        }
    }
}
