//! Runs requests for callers that block, and repeats each one by itself.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Runtime};

use super::failure::{Failure, FailureKind};
use crate::{Error, seal};

/// The pause before a repetition doubles from the first to the longest. Three attempts span more than a second, because some
/// providers allow one change of an object per second.
const PAUSE_FIRST: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 400 });
const PAUSE_MAX: Duration = Duration::from_secs(4);
const ATTEMPTS_MIN: u32 = 3;
/// How long a request is repeated after its first failure.
const PATIENCE_SHORT: Duration = Duration::from_secs(15);
const PATIENCE_LONG: Duration = Duration::from_secs(120);
/// A request that takes longer is reported.
const SLOW: Duration = Duration::from_secs(15);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub(super) enum Caller {
    /// It shows a failure in its status, and tries again by itself.
    Member,
    /// It ends with a failure. The function shows a line to the user.
    Restore(fn(&str)),
}

/// What is lost if a request is given up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stake {
    Request,
    /// Also the pages of a listing, or the parts of a base, before it.
    Series,
}

/// The failed attempts of one request.
pub(super) struct Attempts {
    pub caller: Caller,
    pub stake: Stake,
    pub count: u32,
    pub since_first: Duration,
    pub last: FailureKind,
    /// Whether any request to the location has succeeded.
    pub was_reached: bool,
}

impl Attempts {
    /// The pause before the next attempt; `None` to give up.
    pub fn pause(&self) -> Option<Duration> {
        use FailureKind::{Missing, NeedsChecksum, Other, Permanent, Transient, Unreachable};
        let patience = match (self.last, self.caller) {
            (Missing | NeedsChecksum | Permanent, _) => return None,
            (Other, _) => Duration::ZERO,
            (_, Caller::Member) if self.stake == Stake::Series => PATIENCE_SHORT,
            (_, Caller::Member) => Duration::ZERO,
            (Unreachable, Caller::Restore(_)) if !self.was_reached => PATIENCE_SHORT,
            (Unreachable | Transient, Caller::Restore(_)) => PATIENCE_LONG,
        };
        let pause = PAUSE_FIRST.saturating_mul(2u32.saturating_pow(self.count - 1));
        (self.count < ATTEMPTS_MIN || self.since_first < patience).then_some(pause.min(PAUSE_MAX))
    }
}

/// One attempt of a request.
pub(super) type Attempt<T> = BoxFuture<'static, object_store::Result<T>>;

pub(super) struct Requests {
    caller: Caller,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    was_reached: AtomicBool,
    is_busy: AtomicBool,
    reported_at: Mutex<Instant>,
}

impl Drop for Requests {
    /// Does not wait for a request, which may hang for ever.
    fn drop(&mut self) {
        self.runtime
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}

impl Requests {
    pub fn start(caller: Caller) -> Result<Requests, Error> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("backup-io")
            .enable_all()
            .build();
        let runtime =
            runtime.map_err(|error| Error::Unavailable(format!("cannot start a thread: {error}")))?;
        Ok(Requests {
            caller,
            runtime: Some(runtime),
            was_reached: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            reported_at: Mutex::new(Instant::now()),
        })
    }

    /// Makes attempts until one succeeds, or [`Attempts::pause`] gives up.
    pub fn send<T: Send + 'static>(
        &self,
        stake: Stake,
        attempt: &dyn Fn() -> Result<Attempt<T>, Failure>,
    ) -> Result<T, Failure> {
        let mut first_failed_at = None;
        let mut count = 0;
        loop {
            let result = self.wait_for(attempt()?);
            let is_busy = result
                .as_ref()
                .is_err_and(|failure| failure.kind == FailureKind::Transient);
            self.is_busy.store(is_busy, Ordering::Relaxed);
            let failure = match result {
                Ok(answer) => {
                    self.was_reached.store(true, Ordering::Relaxed);
                    return Ok(answer);
                }
                Err(failure) => failure,
            };
            count += 1;
            let attempts = Attempts {
                caller: self.caller,
                stake,
                count,
                since_first: first_failed_at.get_or_insert_with(Instant::now).elapsed(),
                last: failure.kind,
                was_reached: self.was_reached.load(Ordering::Relaxed),
            };
            let Some(pause) = attempts.pause() else {
                return Err(failure);
            };
            if count >= ATTEMPTS_MIN {
                self.report(&format!("trying again: {failure}"));
            }
            // Requests that were throttled together must not come back together.
            let [jitter] = seal::random();
            std::thread::sleep(pause + pause * u32::from(jitter) / 512);
        }
    }

    /// Whether the last attempt had a transient failure.
    pub fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    fn wait_for<T: Send + 'static>(&self, attempt: Attempt<T>) -> Result<T, Failure> {
        // Not `block_on`, which the caller's own runtime would forbid.
        let (answer, answered) = mpsc::channel();
        let runtime = self.runtime.as_ref().expect("it is not dropped");
        runtime.spawn(async move { answer.send(attempt.await).is_ok() });
        let mut waited = Duration::ZERO;
        loop {
            match answered.recv_timeout(SLOW) {
                Ok(answer) => return Ok(answer?),
                Err(mpsc::RecvTimeoutError::Timeout) => waited += SLOW,
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    return Err(
                        FailureKind::Permanent.because("the request has panicked; the message is above")
                    );
                }
            }
            let line = format!(
                "a request to the location of the backup has been under way for {} s",
                waited.as_secs()
            );
            match self.caller {
                Caller::Member if waited == SLOW => tracing::warn!("{line}"),
                _ => self.report(&line),
            }
        }
    }

    /// Shows a line to the user of a restore, unless another one is recent.
    pub fn report(&self, line: &str) {
        let Caller::Restore(report) = self.caller else {
            return;
        };
        let mut reported_at = self.reported_at.lock().unwrap_or_else(PoisonError::into_inner);
        if reported_at.elapsed() >= REPORT_INTERVAL {
            *reported_at = Instant::now();
            report(line);
        }
    }
}
