//! Leases that a task renews.
//!
//! A lease counts as alive until one TTL after the last confirmed renewal was *sent*, because the cluster cannot end it
//! earlier. **A lease that was lost stays lost**, even if the cluster would still renew it.

use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::proto::etcd;
use crate::words::LEASE_LOST;
use crate::{Client, Code, Error, ErrorKind, txn};

/// Shortest pause between two renewals.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease that is renewed in the background, three times per TTL, while this value lives.
///
/// Dropping it revokes the lease in the background, which deletes its keys. If the runtime ends first, the lease
/// expires after its TTL. Renewals need a thread of the runtime, so do not block all of them.
#[derive(Debug)]
#[must_use = "dropping a lease revokes it"]
#[non_exhaustive]
pub struct Lease {
    pub(crate) client: Client,
    id: i64,
    pub(crate) expiry: Expiry,
    /// Tells the task that the lease is revoked. If it is dropped unsent, the task revokes the lease.
    revoked: oneshot::Sender<()>,
}

/// The moment from which a lease counts as lost. It does not move after it has passed.
#[derive(Clone, Debug)]
pub(crate) struct Expiry(watch::Sender<Instant>);

impl Expiry {
    fn has_passed(&self) -> bool {
        let expiry = self.0.borrow();
        *expiry <= Instant::now()
    }

    fn postpone(&self, until: Instant) {
        self.0.send_modify(|expiry| {
            if Instant::now() < *expiry {
                *expiry = until;
            }
        });
    }

    pub(crate) fn pass(&self) {
        self.0.send_modify(|expiry| *expiry = Instant::now().min(*expiry));
    }

    async fn passed(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let expiry = *changes.borrow_and_update();
            if self.has_passed() {
                return;
            }
            // After a change and after the timeout alike, the loop looks again.
            let _ = timeout_at(expiry, changes.changed()).await;
        }
    }
}

impl Client {
    /// Grants a lease that renews itself. `ttl` is rounded up to seconds, and to the cluster's minimum. Choose several
    /// times as long as the election of a leader takes; 10 seconds suit the default settings.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
    /// let lease = client.lease(std::time::Duration::from_secs(10)).await?;
    /// lease.put("services/web/1", "10.0.0.7:8080").await?;
    /// lease.lost().await;
    /// println!("no longer registered");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. Never [`Error::Unknown`]: a lease that nobody knows has no keys, and expires.
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let ttl_s = i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        let mut sent = Instant::now();
        let granted = self
            .lease_grant(ttl_s.max(1), 0)
            .await
            .map_err(|error| match error {
                Error::Unknown { message } => Error::Unavailable { message },
                error => error,
            })?;
        let (id, ttl) = (granted.id, Duration::from_secs(granted.ttl.max(0).unsigned_abs()));
        // A grant that waited for a leader leaves too little of the TTL.
        if sent.elapsed() > ttl / 3 {
            sent = Instant::now();
            if self.lease_keep_alive(id).await?.ttl <= 0 {
                return Err(lease_lost());
            }
        }
        let (revoked, is_revoked) = oneshot::channel();
        let lease = Lease {
            client: self.with_default_timeout(),
            id,
            expiry: Expiry(watch::Sender::new(sent + ttl)),
            revoked,
        };
        tokio::spawn(keep(
            lease.client.clone(),
            id,
            ttl,
            lease.expiry.clone(),
            is_revoked,
        ));
        Ok(lease)
    }
}

impl Lease {
    /// The ID, for requests that take one.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Writes a key that is deleted when the lease ends. In a transaction, use [`Op::put_leased`](crate::Op::put_leased).
    ///
    /// # Errors
    /// As for every write, see [`Error`]; [`ErrorKind::LeaseLost`] if the cluster has ended the lease.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<etcd::PutResponse, Error> {
        self.client.put_request(txn::put(key, value, self.id)).await
    }

    /// Whether the lease may have ended: a renewal found it gone, or none was confirmed for a whole TTL. Then it is no
    /// longer renewed. A revocation by others shows at the next renewal.
    pub fn is_lost(&self) -> bool {
        self.expiry.has_passed()
    }

    /// Waits until [`Lease::is_lost`] is true. Dropping the future changes nothing.
    pub async fn lost(&self) {
        self.expiry.passed().await;
    }

    /// Ends the lease and deletes its keys. Succeeds if the lease has ended already.
    ///
    /// # Errors
    /// As for every write: see [`Error`]. The revocation is then retried in the background.
    pub async fn revoke(self) -> Result<(), Error> {
        match self.client.lease_revoke(self.id).await {
            Err(error) if error.kind() != ErrorKind::LeaseLost => return Err(error),
            // Without the task, nobody needs to know.
            _ => drop(self.revoked.send(())),
        }
        Ok(())
    }
}

pub(crate) fn lease_lost() -> Error {
    Error::Rejected {
        code: Code::NotFound,
        message: format!("{LEASE_LOST}: it was revoked, or not renewed in time"),
    }
}

/// The task of a lease. It does not revoke a lost lease before its owner drops it: the owner may still be stopping.
async fn keep(client: Client, id: i64, ttl: Duration, expiry: Expiry, revoked: oneshot::Receiver<()>) {
    // A member that does not answer must leave time for another one.
    let renewer = client.with_timeout(client.timeout.min(ttl / 3));
    let renew = || async { Ok(renewer.lease_keep_alive(id).await?.ttl) };
    let renewing = async {
        renew_until_lost(&expiry, ttl, renew).await;
        std::future::pending().await
    };
    let is_revoked = tokio::select! {
        revoked = revoked => revoked.is_ok(),
        never = renewing => never,
    };
    if !is_revoked {
        client.end_lease(id).await;
    }
}

/// Calls `renew`, which returns the new TTL, after each third of `ttl`, and soon after a failure.
async fn renew_until_lost<F>(expiry: &Expiry, ttl: Duration, renew: impl Fn() -> F)
where
    F: Future<Output = Result<i64, Error>>,
{
    let renewals = async {
        loop {
            let remaining = expiry.0.borrow().saturating_duration_since(Instant::now());
            sleep(remaining.saturating_sub(ttl - ttl / 3).max(RETRY_PAUSE)).await;
            let sent = Instant::now();
            match renew().await {
                Ok(1..) => expiry.postpone(sent + ttl),
                Ok(_) => return expiry.pass(),
                Err(_) => {}
            }
        }
    };
    tokio::select! {
        // A process that was paused past the expiry must not renew the lease.
        biased;
        () = expiry.passed() => {}
        () = renewals => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(9);

    /// When the lease is lost, if it is within a minute. `answer` maps the second of a request to its delay in seconds,
    /// and to the TTL in its answer.
    async fn loss(answer: impl Fn(u64) -> (u64, Option<i64>)) -> Option<u64> {
        let start = Instant::now();
        let expiry = Expiry(watch::Sender::new(start + TTL));
        let renew = || async {
            let (delay, ttl) = answer(start.elapsed().as_secs());
            sleep(Duration::from_secs(delay)).await;
            ttl.ok_or(Error::Unavailable {
                message: String::new(),
            })
        };
        let lost = timeout_at(
            start + Duration::from_secs(60),
            renew_until_lost(&expiry, TTL, renew),
        )
        .await;
        assert_eq!(lost.is_ok(), expiry.has_passed());
        lost.ok().map(|()| start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn lease_survives_an_outage_that_ends_just_before_its_ttl() {
        assert_eq!(loss(|now| (0, (now >= 8).then_some(9))).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_one_ttl_after_the_last_confirmed_renewal_was_sent() {
        assert_eq!(loss(|_| (0, None)).await, Some(9));
        assert_eq!(loss(|_| (100, Some(9))).await, Some(9));
        assert_eq!(loss(|now| (5, (now == 3).then_some(9))).await, Some(12));
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_as_soon_as_a_renewal_finds_it_gone() {
        assert_eq!(loss(|_| (0, Some(0))).await, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn late_confirmation_does_not_revive_a_lost_lease() {
        let expiry = Expiry(watch::Sender::new(Instant::now() + TTL));
        tokio::time::advance(TTL).await;
        expiry.postpone(Instant::now() + TTL);
        assert!(expiry.has_passed());
    }
}
