//! Accepts new connections and distributes them to the workers. When the connection limit is reached, a new connection
//! replaces an unfinished TLS handshake or an idle connection. Below the limit, a host that has used up its share replaces
//! such a handshake or one of its own idle connections.
//!
//! If all connections are busy, a few more are accepted for health checks, so that a busy member does not look like a
//! failed one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};

use super::service::AnyService;
use super::{Accepted, HttpLimits, LEAVE_TIMEOUT, Ticket};
use crate::port::connections::Connections;
use crate::port::descriptors::{Capacity, Share};
use crate::port::repeated::Repeated;
use crate::port::sockets::{self, Acceptor};
use crate::port::traffic::Traffic;

/// Pause after an error of `accept`. The usual cause is a lack of file descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of new connections that wait for a slot while idle connections are being closed.
const WAITING_MAX: usize = 16;
/// Maximum number of connections above the connection limit. They are accepted for health checks only.
const PROBES_MAX: usize = 4;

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
    refusals: Repeated,
    closed_handshakes: Repeated,
}

impl Gate {
    pub(super) fn new(
        worker_handles: Vec<WorkerHandle>,
        connections: Arc<Connections>,
        limits: HttpLimits,
        traffic: Arc<Traffic>,
    ) -> Gate {
        let capacity = limits.share.capacity();
        let probes = if limits.share == Share::Clients {
            PROBES_MAX
        } else {
            0
        };
        Gate {
            worker_handles,
            connections,
            traffic,
            limits,
            capacity: Capacity {
                connections: capacity.connections.min(limits.connections_max),
                ..capacity
            },
            probes: Arc::new(Semaphore::new(probes)),
            waiting: AtomicUsize::new(0),
            refusals: Repeated::default(),
            closed_handshakes: Repeated::default(),
        }
    }

    pub(super) fn connections_max(&self) -> usize {
        self.capacity.connections
    }

    pub(super) async fn accept(self: Arc<Self>, listener: Acceptor, service: AnyService) {
        loop {
            match listener.accept().await {
                Ok(stream) => self.admit(stream, service.clone()).await,
                // The client closed the connection before it was accepted.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.connections.close_idlest(self.limits.idle_min, None);
                    self.note_refusal(&format!("cannot accept connections: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Passes the connection to a worker. At a limit, it replaces a stalled TLS handshake if there is one. A handshake closes
    /// at once, so further connections wait in the listen backlog meanwhile, and none is refused.
    async fn admit(self: &Arc<Self>, stream: sockets::Accepted, service: AnyService) {
        let has_room =
            |stream: &sockets::Accepted| self.has_room(stream, self.waiting.load(Ordering::Relaxed));
        if has_room(&stream) && self.is_within_share(&stream) {
            return self.let_in(stream, service);
        }

        let Some(stalled) = self.connections.close_stalled_handshake(self.limits.idle_min) else {
            return self.replace_idle(stream, service);
        };
        if let Some(closed) = self.closed_handshakes.note() {
            tracing::warn!(
                closed,
                open = self.connections.len(),
                "closed an unfinished TLS handshake to accept a new connection: the connection limit is reached"
            );
        }
        // After a timeout, `has_room` finds no room.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, stalled.closed()).await;
        self.traffic.handshakes_closed.add_one();
        match stream.with_lowest_number() {
            Ok(stream) if has_room(&stream) => self.let_in(stream, service),
            Ok(stream) => self.replace_idle(stream, service),
            Err(_) => self.refuse(),
        }
    }

    /// Whether the client's host may take a free place. A replacement takes none, so it needs no share.
    fn is_within_share(&self, stream: &sockets::Accepted) -> bool {
        let taken = self.connections.len() + self.waiting.load(Ordering::Relaxed);
        let free = self.capacity.connections.saturating_sub(taken);
        stream
            .host()
            .is_none_or(|host| self.traffic.hosts.is_within_share(host, free))
    }

    /// Closes an idle connection to make room for `stream`. If none is idle, accepts the new one for a health check only.
    fn replace_idle(self: &Arc<Self>, stream: sockets::Accepted, service: AnyService) {
        let waiting = self.waiting.load(Ordering::Relaxed);
        // If there is room, the host has used up its share. Replacing the connections of others would let it grow further.
        let only_host = stream.host().filter(|_| self.has_room(&stream, waiting));
        let idlest = (waiting < WAITING_MAX)
            .then(|| self.connections.close_idlest(self.limits.idle_min, only_host))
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

    /// Counts a refusal and logs the count with the reason `why`, at intervals. A failed
    /// `accept` also counts as a refusal, and so does a connection that is limited to health checks.
    fn note_refusal(&self, why: &str) {
        if let Some(refused) = self.refusals.note() {
            tracing::warn!(
                refused,
                open = self.connections.len(),
                "{why}; raise connections-max or the limit of open files (ulimit -n, LimitNOFILE=)"
            );
        }
    }

    fn let_in(&self, stream: sockets::Accepted, service: AnyService) {
        let is_tls = matches!(stream, sockets::Accepted::Tls(..));
        let host = stream.host();
        let enter =
            |worker: &Arc<AtomicUsize>| Ticket::Full(self.connections.enter(worker.clone(), host, is_tls));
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
