//! Leases that a task renews.
//!
//! The cluster cannot end a lease earlier than one TTL after the last confirmed renewal was *sent*. The lease counts as
//! lost a margin before that. **A lease that was lost stays lost**, even if the cluster would still renew it.

use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::proto::etcd;
use crate::{Client, Error, ErrorKind, txn};

/// Shortest pause between two renewals.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const SAFETY_MARGIN_MAX: Duration = Duration::from_secs(1);

/// A lease that is renewed in the background, by default three times per TTL, while this value lives.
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

/// Decides when a lease counts as lost.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    /// Follows from the last confirmed renewal. It does not move once the lease is lost.
    deadline: watch::Sender<Instant>,
    /// Whether the lease or its lock was found to be gone.
    is_gone: watch::Sender<bool>,
}

impl Expiry {
    fn at(deadline: Instant) -> Expiry {
        Expiry {
            deadline: watch::Sender::new(deadline),
            is_gone: watch::Sender::new(false),
        }
    }

    fn has_passed(&self) -> bool {
        *self.is_gone.borrow() || *self.deadline.borrow() <= Instant::now()
    }

    fn postpone(&self, until: Instant) {
        self.deadline.send_modify(|deadline| {
            if Instant::now() < *deadline && !*self.is_gone.borrow() {
                *deadline = until;
            }
        });
    }

    pub(crate) fn pass(&self) {
        self.is_gone.send_replace(true);
    }

    /// Waits until the lease is gone, or at most `notice` is left before its deadline.
    async fn near(&self, notice: Duration) {
        let mut is_gone = self.is_gone.subscribe();
        loop {
            let left = self.deadline.borrow().saturating_duration_since(Instant::now());
            if left <= notice || *is_gone.borrow_and_update() {
                return;
            }
            // After a change and after the timeout alike, the loop looks again.
            let _ = timeout(left - notice, is_gone.changed()).await;
        }
    }

    async fn passed(&self) {
        self.near(Duration::ZERO).await;
    }
}

/// The times of a granted lease.
#[derive(Clone, Copy)]
struct Schedule {
    ttl: Duration,
    /// The pause between two renewals.
    interval: Duration,
}

impl Schedule {
    /// How long the lease counts as alive after a confirmed renewal was sent.
    fn validity(self) -> Duration {
        self.ttl - Lease::safety_margin(self.ttl)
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
        self.lease_renewed_every(ttl, Duration::MAX).await
    }

    /// Like [`Client::lease`], but renews after each `interval` if that is less than a third of the TTL. The lease then
    /// survives a longer outage.
    ///
    /// # Errors
    /// As [`Client::lease`].
    pub async fn lease_renewed_every(&self, ttl: Duration, interval: Duration) -> Result<Lease, Error> {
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
        let schedule = Schedule {
            ttl,
            interval: interval.min(ttl / 3),
        };
        // A grant that waited for a leader leaves too little of the TTL.
        if sent.elapsed() > ttl / 3 {
            sent = Instant::now();
            if self.lease_keep_alive(id).await?.ttl <= 0 {
                return Err(Error::LeaseLost);
            }
        }
        let (revoked, is_revoked) = oneshot::channel();
        let lease = Lease {
            client: self.with_default_timeout(),
            id,
            expiry: Expiry::at(sent + schedule.validity()),
            revoked,
        };
        tokio::spawn(keep(
            lease.client.clone(),
            id,
            schedule,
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

    /// Whether a renewal found the lease gone, or none was confirmed before its [deadline](Lease::deadline). Then it is
    /// no longer renewed. A revocation by others shows at the next renewal.
    pub fn is_lost(&self) -> bool {
        self.expiry.has_passed()
    }

    /// Waits until [`Lease::is_lost`] is true. Dropping the future changes nothing.
    pub async fn lost(&self) {
        self.expiry.passed().await;
    }

    /// Waits until the lease is lost, or will be within `notice` unless a renewal is confirmed. Use it for work that
    /// needs time to stop. `notice` should be at most a third of the TTL. Dropping the future changes nothing.
    pub async fn ending(&self, notice: Duration) {
        self.expiry.near(notice).await;
    }

    /// When the lease counts as lost, unless a renewal is confirmed first. That is one [margin](Lease::safety_margin)
    /// before it can expire in the cluster.
    pub fn deadline(&self) -> watch::Receiver<Instant> {
        self.expiry.deadline.subscribe()
    }

    /// The time that a holder has to react to a loss, before a lease with this TTL can expire: a tenth of the TTL, and at
    /// most a second.
    pub fn safety_margin(ttl: Duration) -> Duration {
        SAFETY_MARGIN_MAX.min(ttl / 10)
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

/// The task of a lease. It does not revoke a lost lease before its owner drops it: the owner may still be stopping.
async fn keep(client: Client, id: i64, schedule: Schedule, expiry: Expiry, revoked: oneshot::Receiver<()>) {
    // A member that does not answer must leave time for another one.
    let renewer = client.with_timeout(client.timeout.min(schedule.ttl / 3));
    let renew = || async { Ok(renewer.lease_keep_alive(id).await?.ttl) };
    let renewing = async {
        renew_until_lost(&expiry, schedule, renew).await;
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

/// Calls `renew`, which returns the new TTL, after each interval, and soon after a failure.
async fn renew_until_lost<F>(expiry: &Expiry, schedule: Schedule, renew: impl Fn() -> F)
where
    F: Future<Output = Result<i64, Error>>,
{
    let renewals = async {
        loop {
            let remaining = expiry.deadline.borrow().saturating_duration_since(Instant::now());
            let pause = remaining.saturating_sub(schedule.validity() - schedule.interval);
            sleep(pause.max(RETRY_PAUSE)).await;
            let sent = Instant::now();
            match renew().await {
                Ok(1..) => expiry.postpone(sent + schedule.validity()),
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
    const SCHEDULE: Schedule = Schedule {
        ttl: TTL,
        interval: Duration::from_secs(3),
    };

    /// When the lease is lost, if it is within a minute. `answer` maps the second of a request to its delay in seconds,
    /// and to the TTL in its answer.
    async fn loss(answer: impl Fn(u64) -> (u64, Option<i64>)) -> Option<u64> {
        let start = Instant::now();
        let expiry = Expiry::at(start + SCHEDULE.validity());
        let renew = || async {
            let (delay, ttl) = answer(start.elapsed().as_secs());
            sleep(Duration::from_secs(delay)).await;
            ttl.ok_or(Error::Unavailable {
                message: String::new(),
            })
        };
        let lost = timeout(
            Duration::from_secs(60),
            renew_until_lost(&expiry, SCHEDULE, renew),
        )
        .await;
        assert_eq!(lost.is_ok(), expiry.has_passed());
        lost.ok().map(|()| start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn lease_survives_an_outage_that_ends_just_before_its_deadline() {
        assert_eq!(loss(|now| (0, (now >= 8).then_some(9))).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_within_one_ttl_after_the_last_confirmed_renewal_was_sent() {
        assert_eq!(loss(|_| (0, None)).await, Some(8));
        assert_eq!(loss(|_| (100, Some(9))).await, Some(8));
        assert_eq!(loss(|now| (5, (now == 3).then_some(9))).await, Some(11));
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_as_soon_as_a_renewal_finds_it_gone() {
        assert_eq!(loss(|_| (0, Some(0))).await, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn notice_counts_back_from_the_latest_deadline() {
        let start = Instant::now();
        let expiry = Expiry::at(start + TTL);
        let renewal = async {
            sleep(Duration::from_secs(3)).await;
            expiry.postpone(Instant::now() + TTL);
        };
        tokio::join!(expiry.near(Duration::from_secs(2)), renewal);
        assert_eq!((start.elapsed().as_secs(), expiry.has_passed()), (10, false));
    }

    #[tokio::test(start_paused = true)]
    async fn late_confirmation_does_not_revive_a_lost_lease() {
        let expiry = Expiry::at(Instant::now() + TTL);
        tokio::time::advance(TTL).await;
        expiry.postpone(Instant::now() + TTL);
        assert!(expiry.has_passed());
    }
}
