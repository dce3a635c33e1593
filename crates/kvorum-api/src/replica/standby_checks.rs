//! The queue between operators who ask for a comparison of a standby, and the thread that makes it.

use std::sync::{Mutex, MutexGuard};

use tokio::sync::oneshot;

/// The requests of operators to compare a standby with its source. Those that wait together share one hash.
#[derive(Debug, Default)]
pub struct StandbyChecks(Mutex<Vec<CheckCaller>>);

type CheckCaller = oneshot::Sender<Result<(), String>>;

impl StandbyChecks {
    /// Adds a request. Dropping the receiver withdraws it.
    pub fn ask(&self) -> oneshot::Receiver<Result<(), String>> {
        let (caller, answer) = oneshot::channel();
        self.callers().push(caller);
        answer
    }

    /// Whether a request waits.
    pub fn is_asked(&self) -> bool {
        !self.callers().is_empty()
    }

    /// Removes the waiting requests, for a check that begins now.
    pub fn take(&self) -> StandbyChecks {
        StandbyChecks(Mutex::new(std::mem::take(&mut *self.callers())))
    }

    /// Answers all requests.
    pub fn answer(self, result: &Result<(), String>) {
        for caller in self.callers().drain(..) {
            // The caller may have given up.
            let _ = caller.send(result.clone());
        }
    }

    fn callers(&self) -> MutexGuard<'_, Vec<CheckCaller>> {
        let mut callers = self.0.lock().expect("no panic while held");
        callers.retain(|caller| !caller.is_closed());
        callers
    }
}
