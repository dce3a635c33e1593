//! Accepts new connections and distributes them to the workers. When the connection limit is reached, a new connection
//! replaces an idle one.
//!
//! If all connections are busy, a few more are accepted for health checks, so that a busy member does not look like a
//! failed one.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, mpsc};

use super::service::AnyService;
use super::{Accepted, HttpLimits, LEAVE_TIMEOUT, Ticket};
use crate::connections::Connections;
use crate::descriptors::{Capacity, Share};
use crate::sockets::{self, Acceptor};
use crate::traffic::Traffic;

/// Pause after an error of `accept`. The usual cause is a lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of new connections that wait for a slot while idle connections are being closed.
const WAITING_MAX: usize = 16;
/// Maximum number of connections above the connection limit. They are accepted for health checks only.
const PROBES_MAX: usize = 4;
/// Minimum interval between two log messages about refused connections.
const REFUSALS_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// The channel that passes new connections to a worker, and a counter of the worker's connections.
pub(super) struct WorkerHandle {
    pub(super) worker_handle: mpsc::UnboundedSender<Accepted>,
    pub(super) connections: Arc<AtomicUsize>,
}

/// Admits new connections.
pub(super) struct Gate {
    worker_handles: Vec<WorkerHandle>,
    connections: Arc<Connections>,
    traffic: Arc<Traffic>,
    limits: HttpLimits,
    capacity: Capacity,
    probes: Arc<Semaphore>,
    /// Number of new connections that wait for a slot while idle connections are being closed.
    waiting: AtomicUsize,
    /// The time of the last log message about refused connections, and the number of refusals since.
    refusals: Mutex<(Option<Instant>, u64)>,
}

impl Gate {
    pub(super) fn new(worker_handles: Vec<WorkerHandle>, limits: HttpLimits, traffic: Arc<Traffic>) -> Gate {
        let capacity = limits.share.capacity();
        let probes = if limits.share == Share::Clients {
            PROBES_MAX
        } else {
            0
        };
        Gate {
            worker_handles,
            connections: Arc::new(Connections::new(traffic.clone())),
            traffic,
            limits,
            capacity: Capacity {
                connections: capacity.connections.min(limits.connections_max),
                ..capacity
            },
            probes: Arc::new(Semaphore::new(probes)),
            waiting: AtomicUsize::new(0),
            refusals: Mutex::default(),
        }
    }

    pub(super) fn connections_max(&self) -> usize {
        self.capacity.connections
    }

    pub(super) async fn accept(self: Arc<Self>, listener: Acceptor, service: AnyService) {
        loop {
            match listener.accept().await {
                Ok(stream) => self.admit(stream, service.clone()),
                // The client closed the connection before it was accepted.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.connections.close_idlest(self.limits.idle_min);
                    self.note_refusal(&format!("cannot accept connections: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Passes the connection to a worker. If the connection limit is reached, closes an idle connection first. If none
    /// is idle, accepts the new one for a health check only.
    fn admit(self: &Arc<Self>, stream: sockets::Accepted, service: AnyService) {
        let waiting = self.waiting.load(Ordering::Relaxed);
        if self.has_room(&stream, waiting) {
            return self.let_in(stream, service);
        }
        let idlest = (waiting < WAITING_MAX)
            .then(|| self.connections.close_idlest(self.limits.idle_min))
            .flatten();
        let Some(idlest) = idlest else {
            return self.take_as_probe(stream, service);
        };
        self.traffic.replaced.add_one();
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let gate = self.clone();
        tokio::spawn(async move {
            // Wait for the idle connection to close. If it has just received a request, it stays open and the wait
            // times out. `has_room` below handles both cases.
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, idlest.closed()).await;
            let waiting = gate.waiting.fetch_sub(1, Ordering::Relaxed) - 1;
            match stream.with_lowest_number() {
                Ok(stream) if gate.has_room(&stream, waiting) => gate.let_in(stream, service),
                Ok(stream) => gate.take_as_probe(stream, service),
                Err(_) => gate.refuse(),
            }
        });
    }

    /// Whether `stream` fits within the connection and file descriptor limits. `waiting` is the number of new
    /// connections that are waiting for a slot. They count toward the connection limit.
    fn has_room(&self, stream: &sockets::Accepted, waiting: usize) -> bool {
        self.connections.len() + waiting < self.capacity.connections && stream.number() < self.capacity.below
    }

    /// Accepts a connection for a health check only. Refuses it if [`PROBES_MAX`] such connections are open.
    fn take_as_probe(&self, stream: sockets::Accepted, service: AnyService) {
        match self.probes.clone().try_acquire_owned() {
            Ok(permit) => {
                self.note_refusal("all connections are busy: new ones are accepted for health checks only");
                self.hand_over(stream, service, |_| Ticket::Probe(permit));
            }
            Err(_) => self.refuse(),
        }
    }

    fn refuse(&self) {
        self.traffic.refused.add_one();
        self.note_refusal("refused a connection: the limit is reached, and no open connection is idle");
    }

    /// Counts a refusal and logs the count with the reason `why`, at most once per [`REFUSALS_LOGGED_EVERY`]. A failed
    /// `accept` also counts as a refusal, and so does a connection that is limited to health checks.
    fn note_refusal(&self, why: &str) {
        let mut refusals = self.refusals.lock().expect("no holder of the lock panics");
        let (logged, count) = &mut *refusals;
        *count += 1;
        if logged.is_some_and(|logged| logged.elapsed() < REFUSALS_LOGGED_EVERY) {
            return;
        }
        tracing::warn!(
            refused = *count,
            open = self.connections.len(),
            "{why}; raise connections-max or the limit of open files (ulimit -n, LimitNOFILE=)"
        );
        (*logged, *count) = (Some(Instant::now()), 0);
    }

    fn let_in(&self, stream: sockets::Accepted, service: AnyService) {
        let enter = |worker: &Arc<AtomicUsize>| Ticket::Full(self.connections.enter(worker.clone()));
        self.hand_over(stream, service, enter);
    }

    /// Passes the connection to the worker with the fewest connections.
    fn hand_over(
        &self,
        stream: sockets::Accepted,
        service: AnyService,
        ticket: impl FnOnce(&Arc<AtomicUsize>) -> Ticket,
    ) {
        let fewest = |worker_handle: &&WorkerHandle| worker_handle.connections.load(Ordering::Relaxed);
        let worker_handle = self
            .worker_handles
            .iter()
            .min_by_key(fewest)
            .expect("there is a worker");
        // If the worker has ended, the connection is dropped, which closes it.
        let _ = worker_handle.worker_handle.send(Accepted {
            stream,
            service,
            ticket: ticket(&worker_handle.connections),
        });
    }
}
