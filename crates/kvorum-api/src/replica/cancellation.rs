//! Tells the replica which writes have lost their callers, so that it does not propose them later.
//!
//! A closed connection or a reset stream drops the future of its request, and that cancels the request's write. A write
//! that must be followed to its outcome runs in [`Cancellations::detach`], and is canceled with the request too.
//!
//! A cancellation does not wake the replica, which takes all of them before it handles its next inputs.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use tokio::task::JoinError;

tokio::task_local! {
    /// The request for which this detached task writes.
    static DETACHED: Arc<Mutex<DetachedRequest>>;
}

/// A write whose caller is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cancellation {
    /// The number of the write.
    pub seq: u64,
    /// The caller's deadline, after which the replica refuses the write anyway.
    pub deadline: Instant,
}

/// The cancellations that the replica has not taken yet.
#[derive(Debug, Default)]
pub struct Cancellations(Mutex<Vec<Cancellation>>);

#[derive(Default)]
struct DetachedRequest {
    is_gone: bool,
    /// What to cancel when the request is dropped.
    writes: Vec<Cancellation>,
}

struct CancelOnDrop<'a> {
    cancellations: &'a Cancellations,
    request: Arc<Mutex<DetachedRequest>>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let mut request = lock(&self.request);
        request.is_gone = true;
        lock(&self.cancellations.0).append(&mut request.writes);
    }
}

impl Cancellations {
    /// Removes and returns all cancellations.
    pub fn take(&self) -> Vec<Cancellation> {
        std::mem::take(&mut lock(&self.0))
    }

    /// Runs `work` to its end in a separate task. Dropping the returned future cancels the current and later writes of
    /// `work`, which still receives their outcomes. Tasks that `work` spawns are not affected, so they can clean up.
    ///
    /// # Errors
    /// The task panicked, or the runtime is shutting down.
    pub async fn detach<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, JoinError> {
        let guard = CancelOnDrop {
            cancellations: self,
            request: Arc::default(),
        };
        let work = crate::fair::for_this_connection(work);
        let result = tokio::spawn(DETACHED.scope(guard.request.clone(), work)).await;
        lock(&guard.request).writes.clear();
        result
    }

    pub(crate) fn push(&self, write: Cancellation) {
        lock(&self.0).push(write);
    }

    /// Ties a new write to its request, if the current task is detached. Must be called before the write is submitted.
    pub(crate) fn tie_to_request(&self, write: Cancellation) {
        // An error means that the task is not detached, and is dropped with its request.
        let _ = DETACHED.try_with(|request| {
            let mut request = lock(request);
            match request.is_gone {
                true => self.push(write),
                false => request.writes.push(write),
            }
        });
    }

    /// Bounds the list while the replica does not take it.
    pub(crate) fn forget_expired(&self, now: Instant) {
        lock(&self.0).retain(|write| write.deadline > now);
    }
}

/// Whether the current task is detached, and its request was dropped.
pub(crate) fn is_caller_gone() -> bool {
    DETACHED
        .try_with(|request| lock(request).is_gone)
        .unwrap_or(false)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of the lock panics")
}
