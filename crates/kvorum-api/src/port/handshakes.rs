//! Bounds the CPU time of TLS handshakes. Anybody who reaches a port can request one, and each costs a signature.
//!
//! All handshakes of a server run on one thread of their own. They take one core at most, and never run on a thread
//! that serves open connections. New handshakes start one at a time, in the order of their arrival, and after each one
//! the thread continues those that have started. So a long queue delays a handshake only once.
//!
//! A handshake that waits for its client holds no place in that queue. It only counts toward the connection limit,
//! where it is the first to be closed ([`crate::port::connections`]).

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::port::connections::Busy;
use crate::port::repeated::Repeated;
use crate::port::traffic::Traffic;

/// The length of the queue from which the log warns.
const WAITING_LOGGED: u64 = 256;

/// The handshake thread of a server, and its queue.
#[derive(Debug)]
pub(crate) struct Handshakes {
    runtime: Handle,
    /// The queue of new handshakes: Tokio's mutex is granted in the order of the requests.
    next: Mutex<()>,
    traffic: Arc<Traffic>,
    long_queue: Repeated,
}

impl Handshakes {
    /// Starts the thread. When `stop` completes, the thread ends, and unfinished handshakes fail.
    pub(crate) fn start(
        traffic: Arc<Traffic>,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<(Arc<Handshakes>, thread::JoinHandle<()>)> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()?;
        let handshakes = Handshakes {
            runtime: runtime.handle().clone(),
            next: Mutex::default(),
            traffic,
            long_queue: Repeated::default(),
        };
        let thread = thread::Builder::new()
            .name("handshakes".to_owned())
            .spawn(move || {
                runtime.block_on(stop);
                // Does not wait for DNS lookups of the hosts in peer certificates.
                runtime.shutdown_background();
            })?;
        Ok((Arc::new(handshakes), thread))
    }

    /// Runs `handshake` on the thread, after all earlier ones have started. Dropping the returned future cancels it.
    ///
    /// `busy` is held while the handshake is in the queue, because the client does not cause that delay.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        busy: Option<Busy>,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let waiting = Waiting::begin(self.clone());
        let queued = async move {
            let first = waiting.0.next.lock().await;
            // Lets started handshakes continue first.
            tokio::task::yield_now().await;
            drop(first);
            drop((waiting, busy));
            handshake.await
        };
        // Unlike a `JoinHandle`, a `JoinSet` cancels its task when it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(queued, &self.runtime);
        task.join_next().await.expect("the set has a task")?
    }
}

/// Counts one handshake in [`Traffic::handshakes_waiting`] until dropped.
struct Waiting(Arc<Handshakes>);

impl Waiting {
    fn begin(handshakes: Arc<Handshakes>) -> Waiting {
        let waiting = 1 + handshakes
            .traffic
            .handshakes_waiting
            .fetch_add(1, Ordering::Relaxed);
        if waiting >= WAITING_LOGGED && handshakes.long_queue.note().is_some() {
            tracing::warn!(
                waiting,
                "TLS handshakes arrive faster than one core completes them: new connections wait, open ones are \
                 served; make clients keep their connections open"
            );
        }
        Waiting(handshakes)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.traffic.handshakes_waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
