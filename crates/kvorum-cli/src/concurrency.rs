//! What `lock` and `elect` share with those of etcdctl: the lease, the signals, and the command that runs under a lock.
//!
//! The lock or leadership is tied to a lease, which is renewed in the background and revoked on exit. If this process is
//! killed, the lease expires. If the key is deleted, this process exits with an error. It also does so if renewals fail,
//! [early enough](Timing) for its caller to stop before the lease can end. `lock` stops its [job](crate::job) first.

mod timing;

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_client::{Client, Error, ErrorKind};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::time::{Instant, sleep};

pub use self::timing::{TTL_S_MAX, Timing};
use crate::args::TIMEOUT;
use crate::failure::{self, Failure};
use crate::job::{self, LeaseLimit, Program, Supervisor};

/// Pause between attempts to revoke a lease.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const NOT_RENEWED: &str = "its lease could not be renewed";

/// The lease of a lock or an election.
pub struct Lease {
    client: Client,
    /// The ID that the server gave the lease.
    pub id: i64,
    timing: Timing,
    renewed: kvorum_client::Lease,
}

impl Lease {
    /// Grants a lease that renews itself.
    pub async fn grant(client: &Client, timing: Timing) -> Result<Lease, Error> {
        // The holder of a lease may run for months as the first process of a container.
        job::reap_orphans();
        let renewed = client
            .lease_renewed_every(timing.ttl, timing.renewal_interval())
            .await?;
        Ok(Lease {
            client: client.clone(),
            id: renewed.id(),
            timing,
            renewed,
        })
    }

    /// Runs `work`. If the lease is lost first, fails with `lost` as the error message.
    pub async fn during<T, E: From<Failure>>(
        &self,
        lost: &str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            result = work => result,
            () = self.renewed.lost() => Err(Failure::error(lost).into()),
        }
    }

    /// Whether renewals have failed for so long that a holder must give up.
    fn is_ending(&self) -> bool {
        *self.renewed.deadline().borrow() <= Instant::now() + self.timing.notice
    }

    /// Waits for `acquisition`, and then until the lease has enough time left for a holder, which it may lack after an
    /// outage. Call it within [`Self::during`].
    pub async fn acquire<T>(&self, acquisition: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let acquired = acquisition.await?;
        let mut renewals = self.renewed.deadline();
        while self.is_ending() && renewals.changed().await.is_ok() {}
        Ok(acquired)
    }

    /// Like [`Self::loss`], but returns early if renewals fail. It is for a holder without a job, whose caller must stop by
    /// itself.
    pub async fn notice_of_loss(&self, key: &[u8], revision: i64) -> String {
        tokio::select! {
            biased;
            reason = self.loss(key, revision) => reason,
            () = self.renewed.ending(self.timing.notice) => NOT_RENEWED.to_owned(),
        }
    }

    /// Waits until the lock or leadership is lost whose key existed at `revision`, and returns the reason.
    pub async fn loss(&self, key: &[u8], revision: i64) -> String {
        // `--timeout` may be too short for any read, and then the key would never be watched.
        let client = self.client.with_timeout(TIMEOUT);
        tokio::select! {
            biased;
            () = self.renewed.lost() => NOT_RENEWED.to_owned(),
            deleted = client.key_deleted(key, revision) => match deleted {
                Ok(()) => "its key was deleted".to_owned(),
                Err(error) => format!("its key cannot be read: {error}"),
            },
        }
    }

    /// Runs a job while the lock is held, and stops it when `loss` completes, or before the lease can end. After that, the
    /// lock may be released.
    pub async fn run_job(
        &self,
        program: Program,
        stop_timeout: Option<Duration>,
        loss: impl Future<Output = String>,
        interruption: Interruption,
    ) -> Result<ExitStatus, Failure> {
        let limit = LeaseLimit {
            deadline: self.renewed.deadline(),
            notice: self.timing.notice,
        };
        let mut supervisor = Supervisor::new(stop_timeout, Some(limit))?;
        // The supervisor has missed a signal that arrived together with the lock.
        if interruption.has_arrived.load(Ordering::Relaxed) {
            return Err(Failure::error("interrupted before the command was started"));
        }

        let job = supervisor.start(program).await?;
        let ended = supervisor.wait(job, loss).await?;
        let not_renewed = ended.is_lease_ending.then(|| NOT_RENEWED.to_owned());
        match ended.stopped_for.or(not_renewed) {
            None => Ok(ended.status),
            Some(reason) => Err(Failure::error(format!(
                "lock lost: {reason}; the command was stopped"
            ))),
        }
    }

    /// Revokes the lease, which releases the lock or the leadership. `result` is the command's outcome; its error takes
    /// precedence over a revocation error.
    pub async fn end(self, result: Result<(), Failure>) -> Result<(), Failure> {
        // The cluster is out of reach, and the caller must learn of the loss before the lease expires.
        if result.is_err() && self.is_ending() {
            return result;
        }
        // Other processes may be waiting for the lock, so retry the revocation for `TIMEOUT`, even if `--timeout` is
        // shorter. Exception: if the command failed because no server responded, try only once.
        let retry_for = match &result {
            Err(failure) if failure.is_timeout() => Duration::ZERO,
            _ => TIMEOUT,
        };
        let deadline = Instant::now() + retry_for;
        let ended = loop {
            match self.client.lease_revoke(self.id).await {
                Ok(_) => break Ok(()),
                Err(error) if error.kind() == ErrorKind::LeaseLost => break Ok(()),
                Err(Error::Unknown { .. } | Error::Unavailable { .. }) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    let words = "the lease could not be revoked (it will expire after its TTL)";
                    break Err(Failure::from(error).context(words));
                }
            }
        };
        result.and(ended)
    }
}

/// Catches SIGINT and SIGTERM. Start listening before granting the lease; otherwise a signal could kill the process and
/// leave the lease unrevoked.
pub struct Interruption {
    streams: [SignalStream; 2],
    /// Set by the signal handler itself. The streams learn of a signal only when the runtime next waits.
    has_arrived: Arc<AtomicBool>,
}

impl Interruption {
    /// From now on, the signals no longer end the process.
    pub fn listen() -> Result<Self, Failure> {
        let has_arrived = Arc::<AtomicBool>::default();
        let listen = |kind: SignalKind| -> io::Result<_> {
            let stream = signal(kind)?;
            signal_hook::flag::register(kind.as_raw_value(), has_arrived.clone())?;
            Ok(stream)
        };
        let cannot =
            |error: io::Error| Failure::error(format!("cannot listen for signals: {}", failure::os(&error)));
        let streams = [
            listen(SignalKind::interrupt()).map_err(cannot)?,
            listen(SignalKind::terminate()).map_err(cannot)?,
        ];
        Ok(Interruption { streams, has_arrived })
    }

    /// Waits for the next signal.
    pub async fn wait(&mut self) {
        let [interrupt, terminate] = &mut self.streams;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// The command to run under a lock. Its environment has the lock's key and revision.
pub fn program(words: &[OsString], key: &[u8], revision: i64) -> Program {
    let key = OsStr::from_bytes(key);
    let revision = OsString::from(revision.to_string());
    // The `ETCD_` variables are for compatibility with etcdctl.
    let variables = [
        ("KVORUM_LOCK_KEY", key),
        ("KVORUM_LOCK_REVISION", revision.as_os_str()),
        ("ETCD_LOCK_KEY", key),
        ("ETCD_LOCK_REV", revision.as_os_str()),
    ];
    Program {
        words: words.to_vec(),
        variables: variables
            .map(|(name, value)| (name.to_owned(), Some(value.to_owned())))
            .into(),
        has_input: true,
    }
}
