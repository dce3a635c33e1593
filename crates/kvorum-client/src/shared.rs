//! Work that must continue when its caller goes away: connecting, logging in, registering a session, and the steps of a
//! stream.

use std::fmt;
use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::sync::watch;
use tokio_util::sync::ReusableBoxFuture;

use crate::error::Error;

/// A value that its own task creates when it is first needed. All callers share the task, and none of them ends it.
pub(crate) struct Shared<T, E>(Mutex<Option<Making<T, E>>>);

/// The pending result. It has no value and no sender if the task's runtime ended first.
type Making<T, E> = watch::Receiver<Option<Result<T, E>>>;

impl<T, E> Default for Shared<T, E> {
    fn default() -> Self {
        Shared(Mutex::new(None))
    }
}

impl<T, E> fmt::Debug for Shared<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Shared")
    }
}

impl<T, E> Shared<T, E>
where
    T: Clone + Send + Sync + 'static,
    E: Clone + Send + Sync + 'static,
{
    fn slot(&self) -> MutexGuard<'_, Option<Making<T, E>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The value. Creates it if there is none, or if the last attempt failed. `None` if the runtime that created it
    /// ended.
    ///
    /// Dropping the future ends nothing: the next caller finds the result.
    pub(crate) async fn get<F>(&self, make: impl FnOnce() -> F) -> Option<Result<T, E>>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut making = {
            let mut slot = self.slot();
            let usable = slot.as_ref().filter(|making| match &*making.borrow() {
                Some(made) => made.is_ok(),
                None => is_running(making),
            });
            match usable {
                Some(making) => making.clone(),
                None => {
                    let (sender, making) = watch::channel(None);
                    let work = make();
                    tokio::spawn(async move { sender.send_replace(Some(work.await)) });
                    slot.insert(making).clone()
                }
            }
        };
        let made = making.wait_for(Option::is_some).await.ok()?;
        made.clone()
    }

    /// The value, if it has been created.
    pub(crate) fn peek(&self) -> Option<T> {
        self.slot().as_ref()?.borrow().clone()?.ok()
    }

    /// Forgets the value, so that the next caller creates another one. A value that is being created is kept, because
    /// it is newer than the one that failed.
    pub(crate) fn forget(&self) {
        self.slot().take_if(|making| !is_running(making));
    }
}

fn is_running<T, E>(making: &Making<T, E>) -> bool {
    making.borrow().is_none() && making.has_changed().is_ok()
}

/// Executes a write that releases something, even if its caller goes away in the meantime.
pub(crate) async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    match tokio::spawn(work).await {
        Ok(result) => result,
        Err(ended) => match ended.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(Error::Unknown {
                message: "the runtime ended before an answer came".to_owned(),
            }),
        },
    }
}

/// A stream that [`Steps`] drives.
pub(crate) trait Source: Send + Sized + 'static {
    /// The result of one step.
    type Item: Send + 'static;

    /// The next step. Need not be safe to drop.
    fn step(&mut self) -> impl Future<Output = Self::Item> + Send;
}

/// Makes a source's steps safe to drop: a step that was begun stays in this value until it has ended. Dropping the
/// value ends the step, and with it the source.
#[derive(Debug)]
pub(crate) struct Steps<S: Source> {
    /// Between two steps.
    idle: Option<S>,
    /// The step in progress; it owns the source.
    step: ReusableBoxFuture<'static, (S, S::Item)>,
}

impl<S: Source> Steps<S> {
    pub(crate) fn new(source: S) -> Self {
        Steps {
            idle: Some(source),
            step: ReusableBoxFuture::new(std::future::pending()),
        }
    }

    /// The result of the next step. Dropping the future loses nothing: the next call goes on with the same step.
    pub(crate) async fn next(&mut self) -> S::Item {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<S::Item> {
        if let Some(mut source) = self.idle.take() {
            self.step.set(async move {
                let item = source.step().await;
                (source, item)
            });
        }
        let (source, item) = ready!(self.step.poll(context));
        self.idle = Some(source);
        Poll::Ready(item)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::Waker;

    use tokio::sync::Notify;

    /// Polls a future once, and drops it.
    fn poll_once<T>(future: impl Future<Output = T>) -> Poll<T> {
        pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test]
    async fn a_value_is_made_although_its_first_caller_went_away() {
        let (shared, go) = (Shared::<u32, ()>::default(), Arc::new(Notify::new()));
        let make = |value| {
            let go = go.clone();
            move || async move {
                go.notified().await;
                Ok(value)
            }
        };
        assert!(poll_once(shared.get(make(1))).is_pending());
        // The new value is newer than the one that failed.
        shared.forget();
        go.notify_one();
        assert_eq!(shared.get(make(2)).await, Some(Ok(1)));
        shared.forget();
        go.notify_one();
        assert_eq!(shared.get(make(3)).await, Some(Ok(3)));
    }

    #[tokio::test]
    async fn a_failure_is_for_those_who_waited_and_the_next_caller_tries_again() {
        let shared = Shared::<u32, &str>::default();
        let (first, second) = tokio::join!(
            shared.get(|| async { Err("no") }),
            shared.get(|| async { Err("never called") })
        );
        assert_eq!((first, second), (Some(Err("no")), Some(Err("no"))));
        assert_eq!(shared.get(|| async { Ok(1) }).await, Some(Ok(1)));
    }

    #[test]
    fn work_that_ended_with_its_runtime_is_started_in_the_next_one() {
        let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        let shared = Shared::<u32, ()>::default();
        runtime().block_on(async { assert!(poll_once(shared.get(std::future::pending)).is_pending()) });
        let made = runtime().block_on(shared.get(|| async { Ok(2) }));
        assert_eq!(made, Some(Ok(2)));
    }
}
