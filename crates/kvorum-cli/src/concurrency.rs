//! What `lock` and `elect` share with those of etcdctl: the lease, the signals, and the command that runs under a lock.
//!
//! The lock or leadership is tied to a lease, which is renewed three times per TTL and revoked on exit. If this process
//! is killed, the lease expires. If renewals fail for a whole TTL, or the key is deleted, the lock or leadership is lost
//! and this process exits with an error. `lock` stops its child command first.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitStatus;
use std::time::Duration;

use kvorum_client::{Client, Error, ErrorKind};
use rustix::process::Signal;
use tokio::process::Command;
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::time::{Instant, sleep};

use crate::args::TIMEOUT;
use crate::child::Child;
use crate::failure::{self, Failure};

/// Pause between attempts to revoke a lease.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The lease of a lock or an election.
pub struct Lease {
    client: Client,
    /// The ID that the server gave the lease.
    pub id: i64,
    renewed: kvorum_client::Lease,
}

impl Lease {
    /// Grants a lease that renews itself.
    pub async fn grant(client: &Client, ttl_s: i64) -> Result<Lease, Error> {
        let renewed = client.lease(Duration::from_secs(ttl_s.unsigned_abs())).await?;
        Ok(Lease {
            client: client.clone(),
            id: renewed.id(),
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

    /// Waits until the lock or leadership is lost whose key existed at `revision`, and returns the reason.
    pub async fn loss(&self, key: &[u8], revision: i64) -> String {
        // `--timeout` may be too short for any read, and then the key would never be watched.
        let client = self.client.with_timeout(TIMEOUT);
        tokio::select! {
            biased;
            () = self.renewed.lost() => "its lease could not be renewed".to_owned(),
            deleted = client.key_deleted(key, revision) => match deleted {
                Ok(()) => "its key was deleted".to_owned(),
                Err(error) => format!("its key cannot be read: {error}"),
            },
        }
    }

    /// Revokes the lease, which releases the lock or the leadership. `result` is the command's outcome; its error takes
    /// precedence over a revocation error.
    pub async fn end(self, result: Result<(), Failure>) -> Result<(), Failure> {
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
pub struct Interruption([SignalStream; 2]);

impl Interruption {
    /// From now on, the signals no longer end the process.
    pub fn listen() -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::error(format!("cannot listen for signals: {}", failure::os(&error)))
            })
        };
        Ok(Interruption([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
        ]))
    }

    /// Waits for the next signal.
    pub async fn wait(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// The command to run under a lock. Its environment has the lock's key and revision.
pub fn command(words: &[OsString], key: &[u8], revision: i64) -> Command {
    let mut command = Command::new(&words[0]);
    let (key, revision) = (std::ffi::OsStr::from_bytes(key), revision.to_string());
    command.args(&words[1..]);
    // The `ETCD_` variables are for compatibility with etcdctl.
    for (prefix, of_revision) in [("KVORUM", "REVISION"), ("ETCD", "REV")] {
        command.env(format!("{prefix}_LOCK_KEY"), key);
        command.env(format!("{prefix}_LOCK_{of_revision}"), &revision);
    }
    command
}

/// Runs a command while the lock is held. Stops the command if this process is interrupted or the lock is lost.
pub async fn run(
    loss: impl Future<Output = String>,
    mut interruption: Interruption,
    command: Command,
) -> Result<ExitStatus, Failure> {
    let mut child = Child::start(command)?;
    let ended = async {
        tokio::select! {
            status = child.wait() => return status,
            () = interruption.wait() => {}
        }
        // This process was interrupted, so stop the child. Ctrl-C reaches both processes, but a signal from `kill`
        // reaches only this one.
        child.signal(Signal::TERM);
        child.wait().await
    };
    let reason = tokio::select! {
        biased;
        ended = ended => return ended,
        reason = loss => reason,
    };
    child.stop().await;
    Err(Failure::error(format!(
        "lock lost: {reason}; the command was stopped"
    )))
}
