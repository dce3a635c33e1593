//! Runs blocking work outside of the threads that serve requests.

use tokio::sync::oneshot;
use tonic::Status;

/// Runs `work` on tokio's blocking thread pool.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let (done, result) = oneshot::channel();
    // Boxed, so that tokio's generic code is compiled for one type only.
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(done.send(work())));
    tokio::task::spawn_blocking(work);
    let stopped = |_| Status::unavailable("etcdserver: server stopped");
    result.await.map_err(stopped)
}
