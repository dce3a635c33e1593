//! The input queue of the replica's thread. It contains callers' requests and internal inputs, such as peer messages
//! and completed log writes.
//!
//! Sending holds one lock briefly, and wakes the thread only if it is asleep. The thread takes all queued inputs as one
//! batch, so a burst of requests costs one wake-up and one lock.
//!
//! Requests are refused at once if too many are queued, or if writes exceed their memory budget. Internal inputs are
//! never refused, because each thread or connection that sends them has its own limit.

use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use kvorum_replica::{AdminRequest, LeaseCall, Proposal, ReadRequest};

use crate::memory::write_budget::WriteBudget;

/// A write on its way to the replica.
pub type Write = Proposal<Instant>;

/// A linearizable read on its way to the replica.
pub type Read = ReadRequest<Instant>;

/// A renewal or query of a lease on its way to the replica.
pub type Lease = LeaseCall<Instant>;

/// An administrator's request on its way to the replica.
#[derive(Debug)]
pub struct Admin {
    /// The request ID, used to deliver the answer to the waiting caller.
    pub id: u64,
    /// The request.
    pub request: AdminRequest,
    /// When the caller stops waiting.
    pub deadline: Instant,
}

/// Everything that arrived since the last [`Mailbox::poll_take`]. Each list is in the order of arrival.
#[derive(Debug)]
pub struct Batch<X> {
    /// Writes.
    pub writes: Vec<Write>,
    /// Linearizable reads.
    pub reads: Vec<Read>,
    /// Renewals and queries of leases.
    pub leases: Vec<Lease>,
    /// Administrators' requests.
    pub admin: Vec<Admin>,
    /// Internal inputs, such as peer messages and completed log writes.
    pub others: Vec<X>,
}

impl<X> Default for Batch<X> {
    fn default() -> Self {
        Batch {
            writes: Vec::new(),
            reads: Vec::new(),
            leases: Vec::new(),
            admin: Vec::new(),
            others: Vec::new(),
        }
    }
}

impl<X> Batch<X> {
    /// Whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
            && self.reads.is_empty()
            && self.leases.is_empty()
            && self.admin.is_empty()
            && self.others.is_empty()
    }

    /// Empties the batch and keeps its memory.
    pub fn clear(&mut self) {
        self.writes.clear();
        self.reads.clear();
        self.leases.clear();
        self.admin.clear();
        self.others.clear();
    }
}

/// The request was refused: too many requests wait, or the waiting writes use too much memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// The side of a [`Mailbox`] that accepts callers' requests.
pub trait Submit: Send + Sync {
    /// Sends a write.
    fn write(&self, write: Write) -> Result<(), Full>;
    /// Sends a linearizable read.
    fn read(&self, read: Read) -> Result<(), Full>;
    /// Sends a renewal or query of a lease.
    fn lease(&self, lease: Lease) -> Result<(), Full>;
    /// Sends an administrator's request.
    fn admin(&self, admin: Admin) -> Result<(), Full>;
}

/// The input queue of the replica's thread.
#[derive(Debug)]
pub struct Mailbox<X> {
    state: Mutex<State<X>>,
    requests_max: usize,
    writes: WriteBudget,
}

#[derive(Debug)]
struct State<X> {
    batch: Batch<X>,
    /// The task that waits in [`Mailbox::poll_take`].
    waker: Option<Waker>,
    /// The thread that last spawned a task to wake `waker`. Further requests from that thread need no second task.
    waking_thread: Option<std::thread::ThreadId>,
    /// Whether [`Mailbox::send_lazily`] wakes the receiver.
    is_eager: bool,
}

impl<X> Mailbox<X> {
    /// Creates a mailbox for at most `requests_max` requests of each kind. `writes` limits the memory used by writes
    /// that have not reached the log yet.
    pub fn new(requests_max: usize, writes: WriteBudget) -> Self {
        let state = State {
            batch: Batch::default(),
            waker: None,
            waking_thread: None,
            is_eager: true,
        };
        Mailbox {
            state: Mutex::new(state),
            requests_max,
            writes,
        }
    }

    /// Sends an internal input, such as a peer message or a completed log write.
    pub fn send(&self, input: X) {
        let mut state = self.lock();
        state.batch.others.push(input);
        self.signal(state);
    }

    /// Like [`Self::send`], but wakes only an [eager](Self::set_eager) receiver. Otherwise the input keeps its place until the next batch.
    pub fn send_lazily(&self, input: X) {
        let mut state = self.lock();
        state.batch.others.push(input);
        if state.is_eager {
            self.signal(state);
        }
    }

    /// Sets whether lazy inputs wake the receiver. The receiver calls this before [`Self::poll_take`], which returns the earlier ones.
    pub fn set_eager(&self, is_eager: bool) {
        self.lock().is_eager = is_eager;
    }

    /// Whether no input is queued.
    pub fn is_empty(&self) -> bool {
        self.lock().batch.is_empty()
    }

    /// Moves all queued inputs to `into`, which must be empty. If the mailbox is empty, the next input wakes the task.
    pub fn poll_take(&self, into: &mut Batch<X>, context: &mut Context<'_>) -> Poll<()> {
        assert!(into.is_empty(), "the last batch was not processed");
        let mut state = self.lock();
        if state.batch.is_empty() {
            (state.waker, state.waking_thread) = (Some(context.waker().clone()), None);
            return Poll::Pending;
        }
        std::mem::swap(&mut state.batch, into);
        Poll::Ready(())
    }

    fn lock(&self) -> MutexGuard<'_, State<X>> {
        self.state.lock().expect("no holder of the lock panics")
    }

    /// Wakes the replica's thread from a newly spawned task. Tasks that are already runnable on the calling thread run
    /// first, so their requests join the same batch.
    fn signal_later(&self, mut state: MutexGuard<'_, State<X>>) {
        let thread = Some(std::thread::current().id());
        if state.waking_thread == thread {
            return;
        }
        let (Some(waker), Ok(runtime)) = (state.waker.clone(), tokio::runtime::Handle::try_current()) else {
            return self.signal(state);
        };
        state.waking_thread = thread;
        drop(state);
        runtime.spawn(async move { waker.wake() });
    }

    fn signal(&self, mut state: MutexGuard<'_, State<X>>) {
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<X: Send> Submit for Mailbox<X> {
    fn write(&self, write: Write) -> Result<(), Full> {
        let command = self.writes.hold(write.command).ok_or(Full)?;
        let write = Write { command, ..write };
        let mut state = self.lock();
        if state.batch.writes.len() >= self.requests_max {
            return Err(Full);
        }
        state.batch.writes.push(write);
        self.signal_later(state);
        Ok(())
    }

    fn read(&self, read: Read) -> Result<(), Full> {
        let mut state = self.lock();
        if state.batch.reads.len() >= self.requests_max {
            return Err(Full);
        }
        state.batch.reads.push(read);
        self.signal_later(state);
        Ok(())
    }

    fn lease(&self, lease: Lease) -> Result<(), Full> {
        let mut state = self.lock();
        if state.batch.leases.len() >= self.requests_max {
            return Err(Full);
        }
        state.batch.leases.push(lease);
        self.signal_later(state);
        Ok(())
    }

    fn admin(&self, admin: Admin) -> Result<(), Full> {
        let mut state = self.lock();
        if state.batch.admin.len() >= self.requests_max {
            return Err(Full);
        }
        state.batch.admin.push(admin);
        self.signal(state);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    fn write(seq: u64) -> Write {
        Write {
            seq,
            command: Bytes::new(),
            deadline: Instant::now(),
        }
    }

    fn unlimited() -> WriteBudget {
        WriteBudget::new(usize::MAX)
    }

    async fn take(mailbox: &Mailbox<u64>, into: &mut Batch<u64>) {
        let taken = std::future::poll_fn(|context| mailbox.poll_take(into, context));
        tokio::time::timeout_at(later().into(), taken)
            .await
            .expect("an input wakes the task");
    }

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(30)
    }

    #[tokio::test]
    async fn everything_arrives_once_in_order_and_wakes_a_sleeper() {
        let mailbox = Arc::new(Mailbox::<u64>::new(usize::MAX, unlimited()));
        let senders: Vec<_> = (0..4)
            .map(|sender| {
                let mailbox = mailbox.clone();
                std::thread::spawn(move || {
                    for n in 0..1000 {
                        match n % 2 {
                            0 => mailbox.send(sender * 1000 + n),
                            _ => mailbox.write(write(sender * 1000 + n)).unwrap(),
                        }
                    }
                })
            })
            .collect();
        let (mut batch, mut seen) = (Batch::default(), Vec::new());
        while seen.len() < 4000 {
            take(&mailbox, &mut batch).await;
            seen.append(&mut batch.others);
            seen.extend(batch.writes.drain(..).map(|write| write.seq));
        }
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        for parity in 0..2 {
            for sender in 0..4 {
                let of_one = |n: &&u64| **n / 1000 == sender && **n % 2 == parity;
                let order: Vec<u64> = seen.iter().filter(of_one).copied().collect();
                assert!(order.is_sorted() && order.len() == 500);
            }
        }
    }

    #[tokio::test]
    async fn requests_are_bounded_and_the_shells_own_inputs_are_not() {
        let mailbox = Mailbox::<u64>::new(2, unlimited());
        assert_eq!(
            [0, 1, 2].map(|n| mailbox.write(write(n))),
            [Ok(()), Ok(()), Err(Full)]
        );
        let read = |id| {
            mailbox.read(Read {
                id,
                deadline: later(),
            })
        };
        assert_eq!([0, 1, 2].map(read), [Ok(()), Ok(()), Err(Full)]);
        (0..100).for_each(|input| mailbox.send(input));
        let mut batch = Batch::default();
        take(&mailbox, &mut batch).await;
        assert_eq!(
            (batch.writes.len(), batch.reads.len(), batch.others.len()),
            (2, 2, 100)
        );
        assert_eq!(mailbox.write(write(3)), Ok(()));
    }

    /// While the log stalls, writes that have left the mailbox stay in the replica, so they must still count towards
    /// the limit.
    #[tokio::test]
    async fn writes_are_limited_in_bytes_until_the_replica_drops_them() {
        let writes = WriteBudget::new(10_000);
        let mailbox = Mailbox::<u64>::new(usize::MAX, writes.clone());
        let large = |seq| Write {
            command: vec![0; 4000].into(),
            ..write(seq)
        };
        let send = |seq| mailbox.write(large(seq));
        assert_eq!([0, 1, 2].map(send), [Ok(()), Ok(()), Err(Full)]);
        let mut taken = Batch::default();
        take(&mailbox, &mut taken).await;
        assert_eq!(send(3), Err(Full));
        let read = Read {
            id: 4,
            deadline: later(),
        };
        assert_eq!(mailbox.read(read), Ok(()), "reads pass");
        taken.writes.pop();
        assert_eq!(send(5), Ok(()));
    }

    struct Wakes(Mutex<usize>);

    impl std::task::Wake for Wakes {
        fn wake(self: Arc<Self>) {
            *self.0.lock().unwrap() += 1;
        }
    }

    #[test]
    fn lazy_input_wakes_only_an_eager_receiver_and_keeps_its_place() {
        for is_eager in [false, true] {
            let wakes = Arc::new(Wakes(Mutex::new(0)));
            let waker = wakes.clone().into();
            let mut context = Context::from_waker(&waker);
            let mailbox = Mailbox::new(1, unlimited());
            let mut batch = Batch::default();
            mailbox.set_eager(is_eager);
            assert!(mailbox.poll_take(&mut batch, &mut context).is_pending());

            mailbox.send_lazily(1);
            assert_eq!(*wakes.0.lock().unwrap(), usize::from(is_eager));
            mailbox.send(2);
            assert_eq!(*wakes.0.lock().unwrap(), 1);
            assert!(mailbox.poll_take(&mut batch, &mut context).is_ready());
            assert_eq!(batch.others, [1, 2]);

            batch.clear();
            mailbox.send_lazily(3);
            assert!(
                mailbox.poll_take(&mut batch, &mut context).is_ready(),
                "the receiver never falls asleep on an input"
            );
        }
    }

    #[tokio::test]
    async fn requests_wake_the_receiver_once_and_only_after_the_running_task() {
        let wakes = std::sync::Arc::new(Wakes(Mutex::new(0)));
        let (waker, mailbox) = (wakes.clone().into(), Mailbox::<()>::new(8, WriteBudget::new(100)));
        for round in 0..2 {
            let (mut batch, mut context) = (Batch::default(), Context::from_waker(&waker));
            assert!(mailbox.poll_take(&mut batch, &mut context).is_pending());
            let deadline = Instant::now();
            (0..3).for_each(|id| mailbox.read(Read { id, deadline }).unwrap());
            assert_eq!(*wakes.0.lock().unwrap(), round);
            tokio::task::yield_now().await;
            assert_eq!(*wakes.0.lock().unwrap(), round + 1);
            assert!(mailbox.poll_take(&mut batch, &mut context).is_ready());
        }
    }
}
