//! The open connections of one server. If the connection limit is reached, this module chooses the connection to close.
//!
//! To accept a new connection at the limit, the server closes the longest-idle connection. If none has been idle long
//! enough, the new connection can only be used for a health check. A connection whose TLS handshake waits for the client
//! is closed first: otherwise half-open handshakes, which need no certificate, would displace all other clients.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use crate::port::traffic::Traffic;

/// The open connections. A connection is removed when its [`Slot`] is dropped.
#[derive(Debug)]
pub(crate) struct Connections {
    open: Mutex<FxHashMap<u64, Arc<Activity>>>,
    next: AtomicU64,
    traffic: Arc<Traffic>,
}

impl Connections {
    pub(crate) fn new(traffic: Arc<Traffic>) -> Self {
        Connections {
            open: Mutex::default(),
            next: AtomicU64::new(0),
            traffic,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.open().len()
    }

    fn open(&self) -> MutexGuard<'_, FxHashMap<u64, Arc<Activity>>> {
        self.open.lock().expect("no holder of the lock panics")
    }

    /// Registers a connection, and increments `worker`, the connection count of the worker that serves it.
    pub(crate) fn enter(
        self: &Arc<Self>,
        worker: Arc<AtomicUsize>,
        host: Option<IpAddr>,
        is_handshaking: bool,
    ) -> Slot {
        let (number, activity) = (
            self.next.fetch_add(1, Ordering::Relaxed),
            Arc::new(Activity::new(host, is_handshaking)),
        );
        self.open().insert(number, activity.clone());
        worker.fetch_add(1, Ordering::Relaxed);
        self.traffic.connections.fetch_add(1, Ordering::Relaxed);
        if let Some(host) = host {
            self.traffic.hosts.add(host);
        }
        Slot {
            connections: self.clone(),
            number,
            worker,
            activity,
        }
    }

    /// Asks the longest-idle connection to close and returns its [`Activity`], so the caller can await
    /// [`Activity::closed`]. Returns `None` if no connection has been idle for `idle_min`.
    /// With `only_host`, the connections of other hosts stay open.
    pub(crate) fn close_idlest(
        &self,
        idle_min: Duration,
        only_host: Option<IpAddr>,
    ) -> Option<Arc<Activity>> {
        let open = self.open();
        let idle = open
            .values()
            .filter(|activity| only_host.is_none() || activity.host == only_host)
            .filter_map(|activity| Some((activity.idle_since()?, activity)));
        let (since, idlest) = idle.min_by_key(|(since, _)| *since)?;
        if since.elapsed() < idle_min {
            return None;
        }
        Some(idlest.evict())
    }

    /// Like [`Self::close_idlest`], for the TLS handshake that has waited longest for its client. It is closed if it has
    /// waited for `idle_min`, or if such handshakes are more than a quarter of all connections.
    pub(crate) fn close_stalled_handshake(&self, idle_min: Duration) -> Option<Arc<Activity>> {
        let open = self.open();
        let mut count = 0;
        let (since, oldest) = open
            .values()
            .filter(|activity| activity.is_handshaking.load(Ordering::Relaxed))
            .filter_map(|activity| Some((activity.idle_since()?, activity)))
            .inspect(|_| count += 1)
            .min_by_key(|(since, _)| *since)?;
        let are_many = count > (open.len() / 4).max(1);
        (are_many || since.elapsed() >= idle_min).then(|| oldest.evict())
    }
}

/// Makes the clients of a running server reconnect.
#[derive(Clone, Debug)]
pub struct Dismissal(pub(crate) Arc<Connections>);

impl Dismissal {
    /// Closes each open connection once its requests in progress have ended, and returns their number. HTTP/2 clients get
    /// a GOAWAY at once. Later connections are not affected.
    pub fn dismiss_all(&self) -> usize {
        let open = self.0.open();
        for activity in open.values() {
            activity.is_dismissed.store(true, Ordering::Relaxed);
            activity.evict();
        }
        open.len()
    }
}

/// Keeps a connection listed in [`Connections`] until dropped.
#[derive(Debug)]
pub(crate) struct Slot {
    connections: Arc<Connections>,
    number: u64,
    /// The connection counter of the worker that serves this connection.
    worker: Arc<AtomicUsize>,
    pub(crate) activity: Arc<Activity>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.open().remove(&self.number);
        self.worker.fetch_sub(1, Ordering::Relaxed);
        let traffic = &self.connections.traffic;
        traffic.connections.fetch_sub(1, Ordering::Relaxed);
        if let Some(host) = self.activity.host {
            traffic.hosts.remove(host);
        }
        self.activity.closed.notify_one();
    }
}

/// Tracks whether a connection is busy or idle. Timestamps are in µs since the connection was accepted. The smallest
/// timestamp is 1, because 0 means "not set".
#[derive(Debug)]
pub(crate) struct Activity {
    host: Option<IpAddr>,
    came: Instant,
    /// Number of requests without a complete response.
    requests: AtomicUsize,
    /// When the last response ended. Initially, when the connection was accepted.
    idle_since: AtomicU64,
    /// When the first byte of the current request header arrived. 0 if no header is being received. HTTP/1 only.
    header_since: AtomicU64,
    /// When the socket last took bytes. HTTP/1 only.
    written: AtomicU64,
    /// Whether the TLS handshake is unfinished.
    is_handshaking: AtomicBool,
    is_leaving: AtomicBool,
    is_dismissed: AtomicBool,
    leave: Notify,
    abort: Notify,
    closed: Notify,
}

/// A request extension on HTTP/1 connections. The HTTP library releases a frame of a response only when all of it is
/// written, so a service needs this to get the memory back from a client that does not read.
#[derive(Clone, Debug)]
pub struct Http1Connection(pub(crate) Arc<Activity>);

impl Http1Connection {
    /// When the socket last took bytes.
    pub fn last_write(&self) -> Instant {
        self.0.time(self.0.written.load(Ordering::Relaxed))
    }

    /// Closes the connection, and drops what it has not written.
    pub fn abort(&self) {
        self.0.abort.notify_one();
    }
}

impl Activity {
    pub(super) fn new(host: Option<IpAddr>, is_handshaking: bool) -> Self {
        Activity {
            host,
            came: Instant::now(),
            requests: AtomicUsize::new(0),
            idle_since: AtomicU64::new(1),
            header_since: AtomicU64::new(0),
            written: AtomicU64::new(0),
            is_handshaking: AtomicBool::new(is_handshaking),
            is_leaving: AtomicBool::new(false),
            is_dismissed: AtomicBool::new(false),
            leave: Notify::new(),
            abort: Notify::new(),
            closed: Notify::new(),
        }
    }

    fn now(&self) -> u64 {
        self.came.elapsed().as_micros() as u64 + 1
    }

    fn time(&self, micros: u64) -> Instant {
        self.came + Duration::from_micros(micros)
    }

    /// The start of the connection's idle time. `None` if a request is in progress or the connection is already
    /// closing.
    fn idle_since(&self) -> Option<Instant> {
        let is_idle = self.is_idle() && !self.is_leaving.load(Ordering::Relaxed);
        is_idle.then(|| self.time(self.idle_since.load(Ordering::Relaxed)))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.requests.load(Ordering::Relaxed) == 0
    }

    /// Records that the header of a request is complete. The request is in progress until the returned value is
    /// dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> Busy {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.header_since.store(0, Ordering::Relaxed);
        Busy(self.clone())
    }

    /// Records that bytes arrived. The first bytes on an idle connection start the request header timeout.
    pub(crate) fn note_bytes(&self) {
        if self.is_idle() && self.header_since.load(Ordering::Relaxed) == 0 {
            self.header_since.store(self.now(), Ordering::Relaxed);
        }
    }

    pub(crate) fn note_write(&self) {
        self.written.store(self.now(), Ordering::Relaxed);
    }

    /// Waits for [`Http1Connection::abort`].
    pub(crate) async fn aborted(&self) {
        self.abort.notified().await;
    }

    /// Records that the TLS handshake is over.
    pub(crate) fn note_handshake_end(&self) {
        self.is_handshaking.store(false, Ordering::Relaxed);
    }

    fn evict(self: &Arc<Self>) -> Arc<Self> {
        self.is_leaving.store(true, Ordering::Relaxed);
        self.leave.notify_one();
        self.clone()
    }

    pub(crate) fn is_dismissed(&self) -> bool {
        self.is_dismissed.load(Ordering::Relaxed)
    }

    /// Waits until the server evicts this connection, to make room for a new one or by a [`Dismissal`].
    pub(crate) async fn evicted(&self) {
        self.leave.notified().await;
    }

    /// Waits until the connection is closed.
    pub(crate) async fn closed(&self) {
        self.closed.notified().await;
    }

    /// Completes when the client takes longer than `timeout` to send a request header. The timer starts at the header's
    /// first byte, so an idle connection never times out.
    ///
    /// The caller must poll this future after every poll of the connection. Polling the connection can start or
    /// complete a header, and neither event wakes this future.
    pub(crate) async fn late_header(&self, timeout: Duration) {
        let mut sleep = pin!(tokio::time::sleep(timeout));
        let mut awaited = 0;
        std::future::poll_fn(|context| {
            let since = self.header_since.load(Ordering::Relaxed);
            if since == 0 {
                return Poll::Pending;
            }
            if std::mem::replace(&mut awaited, since) != since {
                sleep.as_mut().reset((self.time(since) + timeout).into());
            }
            sleep.as_mut().poll(context)
        })
        .await;
    }
}

/// Marks a request as in progress until dropped.
#[derive(Debug)]
pub(crate) struct Busy(Arc<Activity>);

impl Drop for Busy {
    fn drop(&mut self) {
        // Updates `idle_since` before `requests`, so that an idle connection never has an outdated `idle_since`.
        self.0.idle_since.store(self.0.now(), Ordering::Relaxed);
        self.0.requests.fetch_sub(1, Ordering::Release);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_that_was_idle_longest_is_closed_first_and_a_busy_one_never() {
        let connections = Arc::new(Connections::new(Arc::default()));
        let places: Vec<Slot> = (0..3)
            .map(|_| connections.enter(Arc::default(), None, false))
            .collect();
        let close = || {
            let closed = connections.close_idlest(Duration::ZERO, None)?;
            places
                .iter()
                .position(|place| Arc::ptr_eq(&place.activity, &closed))
        };
        assert!(
            connections
                .close_idlest(Duration::from_secs(3600), None)
                .is_none()
        );
        let busy = places[0].activity.begin();
        for at in [1, 2] {
            let until = places[at].activity.now() + 1;
            while places[at].activity.now() <= until {}
            drop(places[at].activity.begin());
        }
        assert_eq!([close(), close(), close()], [Some(1), Some(2), None]);
        drop(busy);
        assert_eq!(close(), Some(0));
        drop(places);
        assert_eq!(connections.len(), 0);
    }

    #[test]
    fn host_beyond_its_share_replaces_only_its_own_connections() {
        let connections = Arc::new(Connections::new(Arc::default()));
        let [other, leaky] = [1, 2].map(|last: u8| Some(IpAddr::from([127, 0, 0, last])));
        let [_idle, own] = [other, leaky].map(|host| connections.enter(Arc::default(), host, false));

        let busy = own.activity.begin();
        assert!(connections.close_idlest(Duration::ZERO, leaky).is_none());

        drop(busy);
        let closed = connections.close_idlest(Duration::ZERO, leaky).unwrap();
        assert!(Arc::ptr_eq(&closed, &own.activity));
    }
}
