//! Budgets: memory limits that many requests share.
//!
//! One budget covers large unary responses, which are built in memory before they are sent, and what streams read
//! ahead. Another budget covers writes ([`crate::write_budget`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvorum_port::Holding;
use tonic::body::Body;

/// A pool of bytes from which requests reserve memory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Account>);

#[derive(Debug)]
struct Account {
    used: AtomicUsize,
    max: usize,
}

impl Budget {
    /// A budget of `max` bytes.
    pub fn new(max: usize) -> Self {
        Budget(Arc::new(Account {
            used: AtomicUsize::new(0),
            max,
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

    /// Reserves bytes that a request can do without; `None` if more than an eighth of the budget would be in use.
    pub(crate) fn reserve_spare(&self, bytes: usize) -> Option<Reserved> {
        let mut reserved = self.nothing();
        reserved.grow_within(bytes, self.0.max / 8).then_some(reserved)
    }

    /// An empty reservation, which can grow later.
    pub(crate) fn nothing(&self) -> Reserved {
        Reserved {
            account: self.0.clone(),
            bytes: 0,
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
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits);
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
        self.account.used.fetch_sub(over, Ordering::Relaxed);
        self.bytes -= over;
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.account.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A response extension that passes a memory reservation from the handler to [`hold`].
#[derive(Clone, Debug)]
pub struct Held {
    _reserved: Arc<Reserved>,
}

impl Held {
    pub(crate) fn new(reserved: Reserved) -> Self {
        Held {
            _reserved: Arc::new(reserved),
        }
    }
}

/// Keeps the memory reservation of a response, if there is one, until the connection has taken the last byte of the
/// body.
pub fn hold(mut response: http::Response<Body>) -> http::Response<Body> {
    match response.extensions_mut().remove::<Held>() {
        Some(held) => response.map(|body| Holding::body(body, held)),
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

    #[test]
    fn a_response_holds_its_bytes_until_its_body_is_gone() {
        let budget = Budget::new(100);
        let mut response = http::Response::new(Body::new(http_body_util::Full::new(Bytes::from("answer"))));
        response
            .extensions_mut()
            .insert(Held::new(budget.reserve(70).unwrap()));
        let (parts, body) = hold(response).into_parts();
        drop(parts);
        assert_eq!(budget.free(), 30);
        drop(body);
        assert_eq!(budget.free(), 100);
    }
}
