//! Budgets: memory limits that many requests share.
//!
//! [`crate::memory`] lists the budgets of a member.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tonic::body::Body;

use crate::memory::Holders;
use crate::port::Holding;
use crate::prometheus::Counter;

/// Interval at which a waiting request looks for responses that their clients do not read.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// A pool of bytes from which requests reserve memory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Account>);

#[derive(Debug)]
struct Account {
    used: AtomicUsize,
    max: usize,
    queue: Mutex<Queue>,
    /// Whether `queue` has waiters. Saves the lock when memory is released.
    has_waiters: AtomicBool,
    waits: Counter,
    holders: Holders,
}

/// The requests that wait for memory.
///
/// The oldest and the newest waiter take turns. No waiter starves, and a new request need not wait until a crowd of
/// stalled clients has been served and ended.
#[derive(Debug, Default)]
struct Queue {
    waiters: VecDeque<(usize, oneshot::Sender<Reserved>)>,
    newest_is_next: bool,
}

impl Budget {
    /// A budget of `max` bytes.
    pub fn new(max: usize) -> Self {
        Budget(Arc::new(Account {
            used: AtomicUsize::new(0),
            max,
            queue: Mutex::default(),
            has_waiters: AtomicBool::new(false),
            waits: Counter::default(),
            holders: Holders::default(),
        }))
    }

    /// Reserved bytes.
    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Free bytes.
    pub fn free(&self) -> usize {
        self.0.max.saturating_sub(self.used())
    }

    /// Reserves bytes; `None` if not enough are free.
    pub fn reserve(&self, bytes: usize) -> Option<Reserved> {
        let mut reserved = self.nothing();
        reserved.grow(bytes).then_some(reserved)
    }

    /// Reserves bytes, and waits for them until `deadline`. Meanwhile it ends the responses that hold memory of this
    /// budget and that their clients do not read. Returns `None` at once if `bytes` exceeds the whole budget.
    ///
    /// Callers that keep another reservation of this budget while they wait can block each other until the deadline.
    pub async fn reserve_until(&self, bytes: usize, deadline: Instant) -> Option<Reserved> {
        let reserved = self.reserve(bytes);
        if reserved.is_some() || bytes > self.0.max {
            return reserved;
        }
        self.0.waits.add_one();
        let (sender, mut granted) = oneshot::channel();
        self.0.queue().waiters.push_back((bytes, sender));
        loop {
            self.end_stalled();
            self.0.grant();
            let until = deadline.min(Instant::now() + SWEEP_INTERVAL);
            match tokio::time::timeout_at(until.into(), &mut granted).await {
                Ok(reserved) => return reserved.ok(),
                Err(_) if until == deadline => return None,
                Err(_) => {}
            }
        }
    }

    /// Counts memory that is already in use, even beyond the limit. Later reservations wait until it is released.
    pub fn charge(&self, bytes: usize) -> Reserved {
        let mut reserved = self.nothing();
        reserved.grow_within(bytes, usize::MAX);
        if self.used() > self.0.max {
            self.end_stalled();
        }
        reserved
    }

    /// Ends the responses that hold memory of this budget and that their clients do not read.
    pub(crate) fn end_stalled(&self) {
        self.0.holders.end_stalled();
    }

    pub(crate) fn holders(&self) -> &Holders {
        &self.0.holders
    }

    /// The size of the budget, in bytes.
    pub fn max(&self) -> usize {
        self.0.max
    }

    /// The number of reservations that had to wait.
    pub(crate) fn waits(&self) -> u64 {
        self.0.waits.get()
    }

    /// Whether at most a quarter of the budget is in use after `bytes` more.
    pub(crate) fn has_spare(&self, bytes: usize) -> bool {
        self.used().saturating_add(bytes) <= self.0.max / 4
    }

    /// Reserves bytes; `None` if less than an eighth of the budget would remain for others.
    pub(crate) fn reserve_leaving_some(&self, bytes: usize) -> Option<Reserved> {
        let mut reserved = self.nothing();
        reserved
            .grow_within(bytes, self.0.max - self.0.max / 8)
            .then_some(reserved)
    }

    /// An empty reservation, which can grow later.
    pub(crate) fn nothing(&self) -> Reserved {
        Reserved {
            account: self.0.clone(),
            bytes: 0,
        }
    }
}

impl Account {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder of the lock panics")
    }

    fn release(self: &Arc<Self>, bytes: usize) {
        if bytes > 0 {
            self.used.fetch_sub(bytes, Ordering::SeqCst);
            if self.has_waiters.load(Ordering::SeqCst) {
                self.grant();
            }
        }
    }

    /// Passes free memory to waiters.
    fn grant(self: &Arc<Self>) {
        let (mut granted, mut queue) = (Vec::new(), self.queue());
        self.has_waiters.store(true, Ordering::SeqCst);
        while let Some(last) = queue.waiters.len().checked_sub(1) {
            let next = if queue.newest_is_next { last } else { 0 };
            let (bytes, waiter) = &queue.waiters[next];
            if waiter.is_closed() {
                queue.waiters.remove(next);
                continue;
            }
            let Some(reserved) = Budget(self.clone()).reserve(*bytes) else {
                break;
            };
            granted.extend(queue.waiters.remove(next).map(|(_, waiter)| (waiter, reserved)));
            queue.newest_is_next ^= true;
        }
        self.has_waiters
            .store(!queue.waiters.is_empty(), Ordering::SeqCst);
        drop(queue);
        for (waiter, reserved) in granted {
            // If the waiter has just left, this releases the memory again, which takes the lock.
            drop(waiter.send(reserved));
        }
    }
}

/// Bytes reserved in a [`Budget`], released on drop.
#[derive(Debug)]
pub struct Reserved {
    account: Arc<Account>,
    bytes: usize,
}

impl Reserved {
    /// Reserves more bytes. Returns false if not enough are free.
    pub fn grow(&mut self, bytes: usize) -> bool {
        self.grow_within(bytes, self.account.max)
    }

    fn grow_within(&mut self, bytes: usize, used_max: usize) -> bool {
        let fits = |used: usize| used.checked_add(bytes).filter(|used| *used <= used_max);
        let taken = self
            .account
            .used
            .try_update(Ordering::SeqCst, Ordering::SeqCst, fits);
        if taken.is_ok() {
            self.bytes += bytes;
        }
        taken.is_ok()
    }

    /// Grows the reservation to `bytes`, or as far as the budget allows. Returns the new size.
    pub(crate) fn grow_towards(&mut self, bytes: usize) -> usize {
        let free = Budget(self.account.clone()).free();
        self.grow(bytes.saturating_sub(self.bytes).min(free));
        self.bytes
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Shrinks the reservation to at most `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let over = self.bytes.saturating_sub(bytes);
        self.bytes -= over;
        self.account.release(over);
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.account.release(self.bytes);
    }
}

/// A response extension that passes a memory reservation from the handler to [`hold`].
#[derive(Clone, Debug)]
pub struct Held(Arc<Reserved>);

impl From<Reserved> for Held {
    fn from(reserved: Reserved) -> Self {
        Held(Arc::new(reserved))
    }
}

impl Held {
    /// Marks a response whose body makes its own reservations in `budget`. Like any response with a reservation, it is
    /// ended if the budget runs out while its client does not read.
    pub fn within(budget: &Budget) -> Self {
        budget.nothing().into()
    }
}

/// A response extension that names the budgets in which the body holds memory.
#[derive(Clone, Default)]
pub(crate) struct HeldIn(pub(crate) Vec<Budget>);

/// Keeps the memory reservation of a response, if there is one, until the connection has taken the last byte of the
/// body.
pub fn hold(mut response: http::Response<Body>) -> http::Response<Body> {
    match response.extensions_mut().remove::<Held>() {
        Some(held) => {
            let HeldIn(budgets) = response.extensions_mut().get_or_insert_default();
            budgets.push(Budget(held.0.account.clone()));
            response.map(|body| Holding::body(body, held))
        }
        None => response,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn what_is_reserved_comes_back() {
        let budget = Budget::new(100);
        let mut first = budget.reserve(60).unwrap();
        assert!(budget.reserve(41).is_none());
        let second = budget.reserve(40).unwrap();
        assert_eq!(budget.free(), 0);
        first.shrink(10);
        first.shrink(50);
        assert_eq!(budget.free(), 50);
        drop((first, second));
        assert_eq!(budget.free(), 100);
        assert!(budget.reserve(usize::MAX).is_none());
    }

    #[tokio::test]
    async fn the_oldest_and_the_newest_waiter_take_turns() {
        let (budget, order) = (Budget::new(100), Mutex::new(Vec::new()));
        let all = budget.charge(150);
        let wait = async |number: u8| {
            let later = Instant::now() + Duration::from_secs(60);
            let _reserved = budget.reserve_until(60, later).await.unwrap();
            order.lock().unwrap().push(number);
        };
        tokio::join!(wait(1), wait(2), wait(3), wait(4), async { drop(all) });
        assert_eq!(
            (order.into_inner().unwrap(), budget.used()),
            (vec![1, 4, 2, 3], 0)
        );
    }

    #[tokio::test]
    async fn a_waiter_that_gives_up_keeps_nothing() {
        let budget = Budget::new(100);
        let most = budget.reserve(60).unwrap();
        assert!(budget.reserve_until(50, Instant::now()).await.is_none());
        assert!(
            budget
                .reserve_until(101, Instant::now() + Duration::from_secs(3600))
                .await
                .is_none()
        );
        drop(most);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_response_holds_its_bytes_until_its_body_is_gone() {
        let budget = Budget::new(100);
        let mut response = http::Response::new(Body::new(http_body_util::Full::new(Bytes::from("answer"))));
        response
            .extensions_mut()
            .insert(Held::from(budget.reserve(70).unwrap()));
        let (parts, body) = hold(response).into_parts();
        drop(parts);
        assert_eq!(budget.free(), 30);
        drop(body);
        assert_eq!(budget.free(), 100);
    }
}
