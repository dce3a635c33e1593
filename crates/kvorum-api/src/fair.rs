//! A semaphore that serves connections round-robin.
//!
//! In a plain semaphore, a request waits for the whole backlog of every other client. Here, the oldest request of a
//! connection waits for at most one request of each other connection. A connection that is alone gets all places.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use kvorum_mvcc::walk_for;
use tokio::sync::oneshot;
use tonic::Status;

use crate::activity::trace;
use crate::blocking::blocking;

tokio::task_local! {
    /// The connection for which a spawned task works.
    static CONNECTION: usize;
}

/// Wraps the future of a new task, so that it uses the share of the present request's connection. All other tasks
/// together count as one connection.
pub fn for_this_connection<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONNECTION.scope(connection(), work)
}

fn connection() -> usize {
    CONNECTION
        .try_with(|connection| *connection)
        .unwrap_or_else(|_| trace::connection())
}

/// A fixed number of places, and the requests that wait for one. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct FairQueue(Arc<Mutex<Rotation>>);

impl FairQueue {
    pub fn new(places: usize) -> FairQueue {
        FairQueue(Arc::new(Mutex::new(Rotation {
            free: places,
            ..Rotation::default()
        })))
    }

    /// Waits for a place. A caller that stops polling this future must drop it, because it may already own a place.
    pub async fn place(&self) -> Place {
        let (place, granted) = self.enter(connection());
        granted
            .await
            .expect("a request stays in the queue until it has a place");
        place
    }

    /// Waits for a place, and runs `work` on a blocking thread.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let place = self.place().await;
        blocking(move || {
            // The thread holds the place, because the work continues even if the request is canceled.
            let _place = place;
            work()
        })
        .await
    }

    /// Like [`FairQueue::run`], but the walks of `read` over the store end with this future. Otherwise a caller that times out and
    /// retries would pile up walks.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        self.run(move || walk_for(caller, read)).await
    }

    fn enter(&self, connection: usize) -> (Place, oneshot::Receiver<()>) {
        let (grant, granted) = oneshot::channel();
        let ticket = self.rotation().enter(connection, grant);
        (
            Place {
                queue: self.clone(),
                connection,
                ticket,
            },
            granted,
        )
    }

    fn rotation(&self) -> MutexGuard<'_, Rotation> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

/// A place, or the claim to one, until it is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    queue: FairQueue,
    connection: usize,
    ticket: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        let next = self.queue.rotation().leave(self.connection, self.ticket);
        if let Some(grant) = next {
            // If that request is being canceled, its own `Place` passes the place on.
            let _ = grant.send(());
        }
    }
}

/// Tells a request that it has a place.
type Grant = oneshot::Sender<()>;

/// Invariants: no request waits while a place is free; no backlog is empty; `order` has the position of each backlog.
#[derive(Debug, Default)]
struct Rotation {
    free: usize,
    backlogs: BTreeMap<usize, Backlog>,
    /// The connections that wait, by position.
    order: BTreeMap<u64, usize>,
    /// The last number that was used as a ticket or a position.
    counter: u64,
}

/// The waiting requests of one connection, by ticket.
#[derive(Debug)]
struct Backlog {
    position: u64,
    requests: BTreeMap<u64, Grant>,
}

impl Rotation {
    /// Adds a request, and returns its ticket.
    fn enter(&mut self, connection: usize, grant: Grant) -> u64 {
        self.counter += 1;
        let ticket = self.counter;
        if self.free > 0 {
            self.free -= 1;
            grant.send(()).expect("the caller holds the receiver");
            return ticket;
        }

        let backlog = self.backlogs.entry(connection).or_insert(Backlog {
            position: ticket,
            requests: BTreeMap::new(),
        });
        backlog.requests.insert(ticket, grant);
        self.order.insert(backlog.position, connection);
        ticket
    }

    /// Removes a request. If it had a place, returns the request that gets it.
    fn leave(&mut self, connection: usize, ticket: u64) -> Option<Grant> {
        if let Some(backlog) = self.backlogs.get_mut(&connection)
            && backlog.requests.remove(&ticket).is_some()
        {
            if backlog.requests.is_empty() {
                self.order.remove(&backlog.position);
                self.backlogs.remove(&connection);
            }
            return None;
        }

        let next = self.take_next();
        if next.is_none() {
            self.free += 1;
        }
        next
    }

    /// Takes the oldest request of the first connection, and moves that connection to the end.
    fn take_next(&mut self) -> Option<Grant> {
        let (_, connection) = self.order.pop_first()?;
        let backlog = self
            .backlogs
            .get_mut(&connection)
            .expect("only backlogs have positions");
        let (_, grant) = backlog.requests.pop_first().expect("no backlog is empty");
        if backlog.requests.is_empty() {
            self.backlogs.remove(&connection);
        } else {
            self.counter += 1;
            backlog.position = self.counter;
            self.order.insert(backlog.position, connection);
        }
        Some(grant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_turns_whatever_their_backlogs() {
        let queue = FairQueue::new(1);
        let mut requests = Vec::from([1, 1, 1, 1, 1, 2, 2, 3].map(|connection| queue.enter(connection)));
        let mut served = Vec::new();
        while let Some(at) = requests
            .iter_mut()
            .position(|(_, granted)| granted.try_recv().is_ok())
        {
            served.push(requests.remove(at).0.connection);
        }
        assert_eq!(served, [1, 1, 2, 3, 1, 2, 1, 1]);
    }

    #[test]
    fn canceled_requests_neither_lose_nor_add_places() {
        let queue = FairQueue::new(1);
        let [holder, canceled_late, canceled_early, mut last] =
            [1, 2, 3, 4].map(|connection| queue.enter(connection));
        drop(canceled_early);
        drop(holder);
        assert!(last.1.try_recv().is_err());
        drop(canceled_late);
        assert!(last.1.try_recv().is_ok());
        drop(last);

        let rotation = queue.rotation();
        assert_eq!(rotation.free, 1);
        assert!(rotation.backlogs.is_empty() && rotation.order.is_empty());
    }

    /// A client must not be able to occupy extra threads by canceling its requests.
    #[tokio::test]
    async fn work_keeps_its_place_until_it_is_done() {
        let queue = FairQueue::new(1);
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let (begin, begun) = oneshot::channel();
        let work = move || {
            let _ = begin.send(());
            let _ = finished.recv();
        };
        tokio::select! {
            _ = queue.run(work) => panic!("the work ended early"),
            _ = begun => {}
        }
        assert_eq!(queue.rotation().free, 0);
        drop(finish);
        queue.run(|| ()).await.unwrap();
    }

    #[tokio::test]
    async fn a_spawned_task_keeps_its_connection() {
        let task = CONNECTION.sync_scope(7, || tokio::spawn(for_this_connection(async { connection() })));
        assert_eq!(task.await.unwrap(), 7);
    }
}
