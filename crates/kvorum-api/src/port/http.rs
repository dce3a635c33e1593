//! The HTTP server for clients and peers. Each port serves gRPC over HTTP/2, and REST over HTTP/1.1 and HTTP/2. Without
//! TLS, an HTTP/2 client must use HTTP/2 from the first byte: upgrading from HTTP/1.1 is not supported.
//!
//! Each connection is served by one worker, a thread with its own single-threaded runtime. Each worker can also run a
//! background task. A member uses that task to deliver the replica's replies on the thread that received the request.
//!
//! The server protects itself against overload and faulty clients:
//! - When connections or file descriptors run out, new connections replace idle ones (see [`crate::port::connections`]).
//! - TLS handshakes run on one thread of their own (see [`crate::port::handshakes`]).
//! - A client that sends an incomplete header, or stays silent after a ping, is disconnected after a timeout.
//! - So is one that has vanished with output on its way, or that does not read while the kernel holds too much output.
//! - Too many streams, resets or header bytes are answered with the errors that HTTP defines for them.
//! - After an error of `accept`, the server waits and tries again.
//!
//! To shut down, the server drains: it stops accepting connections and finishes the requests in progress. Requests that
//! take too long are dropped.

use std::future::Future;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc as std_mpsc};
use std::time::Duration;
use std::{io, thread};

use kvorum_options::Address;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::task::JoinSet;

use self::conversation::{answer_probe, serve_connection};
use self::gate::{Gate, WorkerHandle};
use self::service::AnyService;
use crate::port::bind_error::BindError;
use crate::port::connections::{Connections, Dismissal, Slot};
use crate::port::descriptors::Share;
use crate::port::handshakes::Handshakes;
use crate::port::sockets::{self, Socket};
use crate::port::traffic::Traffic;

mod conformance;
mod conversation;
mod corked;
mod gate;
mod queue_limited;
mod receipts;
mod service;
mod sniffed_stream;

pub use self::service::Serve;

/// At the connection limit, a new connection evicts an idle one and waits at most this long for it to close. Also the
/// timeout for the TLS handshake and the first bytes of a connection above the limit ([`Ticket::Probe`]).
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits on the resources that clients can use.
#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// Maximum number of open connections.
    pub connections_max: usize,
    /// Selects the file descriptor quota that the connections count against: the clients' or the peers'.
    pub share: Share,
    /// Minimum idle time after which the server may close a connection to accept a new one.
    pub idle_min: Duration,
    /// While the kernel holds more output for all connections together, those whose clients have stalled are closed.
    pub queued_bytes_max: usize,
    /// Maximum number of requests in progress on one HTTP/2 connection.
    pub streams_max: u32,
    /// Maximum size of a request header in bytes.
    pub header_bytes_max: u32,
    /// Limit on stream resets. The server closes an HTTP/2 connection if either of these counts exceeds the limit:
    /// - Streams that the client has reset before the server accepted them. Their number grows if clients cancel calls
    ///   while the server is stalled.
    /// - Resets that the server has sent because of client errors, since the connection was opened. A DATA frame that
    ///   arrives after the end of its stream is such an error.
    pub resets_max: usize,
    /// Maximum time to receive an HTTP/2 preface or an HTTP/1 request header, from its first byte. Also the maximum
    /// time of a TLS handshake.
    pub header_timeout: Duration,
    /// The server pings an HTTP/2 client that has sent nothing for this time. Zero disables pings.
    pub ping_interval: Duration,
    /// The connection is closed if the client stays silent for this time after a ping.
    pub ping_timeout: Duration,
    /// HTTP/2 flow control: maximum number of body bytes on one stream that the client has sent and the service has not
    /// read.
    pub stream_window_bytes: u32,
    /// HTTP/2 flow control: the maximum number of unread body bytes on all streams of a connection together.
    ///
    /// This window also limits the number of small unread messages. For each unread DATA frame under 256 bytes, the
    /// HTTP/2 library counts `256 - length` bytes of overhead. If the total overhead exceeds half of the window, the
    /// library closes the connection (`too_many_data_frames`).
    ///
    /// With the default, a client can fill one stream's window with 15-byte lease renewals without being disconnected.
    pub connection_window_bytes: u32,
    /// Whether each request gets the [`ClientAddress`] as an extension. The first of a connection always does.
    pub names_clients: bool,
}

/// A client's address and port. For a connection over a Unix socket, the socket's path.
#[derive(Clone, Debug, Default)]
pub struct ClientAddress(pub Arc<str>);

/// An extension of a response over HTTP/2. In place of the response, the server resets the stream with `REFUSED_STREAM`,
/// which promises the client that the request was not processed (RFC 9113, section 8.7).
#[derive(Clone, Copy, Debug)]
pub struct RefusedStream;

impl Default for HttpLimits {
    fn default() -> Self {
        HttpLimits {
            connections_max: 16_384,
            share: Share::Clients,
            idle_min: Duration::from_secs(1),
            queued_bytes_max: usize::MAX,
            streams_max: 4096,
            resets_max: 16_384,
            header_bytes_max: 16 * 1024,
            header_timeout: Duration::from_secs(10),
            ping_interval: Duration::from_secs(20),
            ping_timeout: Duration::from_secs(20),
            stream_window_bytes: 256 * 1024,
            connection_window_bytes: 9 * 1024 * 1024,
            names_clients: false,
        }
    }
}

/// The phases of a server, from start to shutdown. Long-lived streams, such as watches, observe the phase and end when
/// the server drains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Accepts connections.
    Serving,
    /// Accepts connections, but health checks report "not ready", so that load balancers choose other members.
    Leaving,
    /// Accepts no connections, and finishes the requests in progress.
    Draining,
    /// Drops the requests that are still in progress.
    Stopped,
}

/// Opens a listening socket.
///
/// # Errors
/// The host name cannot be resolved, or the address cannot be bound.
pub fn listen(address: &Address) -> Result<StdListener, BindError> {
    let addresses =
        sockets::resolve(address).map_err(|error| BindError::Unresolved(address.clone(), error))?;
    let fail = |error| BindError::Tcp(address.clone(), error);
    let listener = sockets::bind(&addresses).map_err(fail)?;
    listener.set_nonblocking(true).map_err(fail)?;
    Ok(listener)
}

/// The background task of a worker.
type Background = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Where a worker runs.
enum Host {
    /// The worker has its own thread. The closure creates the worker's background task.
    Thread(Box<dyn FnOnce() -> Background + Send>),
    /// The worker is a task on an existing runtime.
    Task(Handle),
}

impl Host {
    /// Starts a worker. Returns its thread, if it has one.
    fn spawn(
        self,
        number: usize,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Option<thread::JoinHandle<()>>> {
        let background = match self {
            Host::Thread(background) => background,
            Host::Task(runtime) => {
                runtime.spawn(work);
                return Ok(None);
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let worker = move || {
            runtime.block_on(async {
                tokio::spawn(background());
                work.await;
            });
            // Shuts down without waiting for blocking threads, which may still be reading from the store.
            runtime.shutdown_background();
        };
        thread::Builder::new()
            .name(format!("rpc-{number}"))
            .spawn(worker)
            .map(Some)
    }
}

fn boxed(listeners: Vec<(impl Into<Socket>, impl Serve)>) -> Vec<(Socket, AnyService)> {
    let listeners = listeners.into_iter();
    listeners
        .map(|(listener, service)| (listener.into(), AnyService::new(service)))
        .collect()
}

/// An accepted connection on its way to a worker.
struct Accepted {
    stream: sockets::Accepted,
    service: AnyService,
    ticket: Ticket,
}

/// Which requests a connection may send.
enum Ticket {
    /// All requests.
    Full(Slot),
    /// The connection is above the connection limit, and may send only one health check or metrics request.
    Probe(OwnedSemaphorePermit),
}

/// A running server. Dropping it without [`HttpServer::drain`] ends all connections at once.
pub struct HttpServer {
    addresses: Vec<SocketAddr>,
    connections: Arc<Connections>,
    traffic: Arc<Traffic>,
    phase: watch::Sender<Phase>,
    /// Set if a socket has TLS.
    pub(crate) handshakes: Option<Arc<Handshakes>>,
    workers: Vec<thread::JoinHandle<()>>,
    /// This channel disconnects when all workers have ended.
    ended: std_mpsc::Receiver<()>,
}

impl HttpServer {
    /// Starts the server with `workers` threads. `listeners` pairs each socket (see [`listen`]) with its service.
    ///
    /// Besides serving connections, each worker runs the task that `background(worker_index)` returns.
    ///
    /// # Errors
    /// The system has no threads or file descriptors left.
    pub fn start<S: Serve, B>(
        listeners: Vec<(impl Into<Socket>, S)>,
        limits: HttpLimits,
        workers: usize,
        phase: watch::Sender<Phase>,
        background: impl Fn(usize) -> B + Clone + Send + 'static,
    ) -> io::Result<HttpServer>
    where
        B: Future<Output = ()> + Send + 'static,
    {
        let hosts = (0..workers).map(|number| {
            let background = background.clone();
            Host::Thread(Box::new(move || Box::pin(background(number))))
        });
        HttpServer::start_workers(boxed(listeners), limits, hosts.collect(), phase)
    }

    /// Like [`HttpServer::start`], but runs one worker as a task on each of `runtimes`. On a single-threaded runtime, the
    /// worker can pass requests to the runtime's other tasks without a thread switch.
    ///
    /// # Errors
    /// As [`HttpServer::start`].
    pub fn start_on(
        runtimes: Vec<Handle>,
        listeners: Vec<(impl Into<Socket>, impl Serve)>,
        limits: HttpLimits,
    ) -> io::Result<HttpServer> {
        let phase = watch::Sender::new(Phase::Serving);
        let hosts = runtimes.into_iter().map(Host::Task);
        HttpServer::start_workers(boxed(listeners), limits, hosts.collect(), phase)
    }

    fn start_workers(
        listeners: Vec<(Socket, AnyService)>,
        limits: HttpLimits,
        hosts: Vec<Host>,
        phase: watch::Sender<Phase>,
    ) -> io::Result<HttpServer> {
        assert!(!hosts.is_empty(), "at least one worker is needed");
        let addresses = listeners
            .iter()
            .filter_map(|(listener, _)| listener.address().transpose())
            .collect::<Result<_, _>>()?;
        let (end, ended) = std_mpsc::channel();
        let mut worker_handles = Vec::with_capacity(hosts.len());
        let traffic = Arc::<Traffic>::default();
        let mut server = HttpServer {
            addresses,
            connections: Arc::new(Connections::new(traffic.clone())),
            traffic: traffic.clone(),
            phase,
            handshakes: None,
            workers: Vec::new(),
            ended,
        };
        for (number, host) in hosts.into_iter().enumerate() {
            let (worker_handle, incoming) = mpsc::unbounded_channel();
            worker_handles.push(WorkerHandle {
                worker_handle,
                connections: Arc::default(),
            });
            let (work, end) = (
                work(incoming, limits, server.phase.subscribe(), traffic.clone()),
                end.clone(),
            );
            let work = async move {
                work.await;
                drop(end);
            };
            server.workers.extend(host.spawn(number, work)?);
        }
        if listeners
            .iter()
            .any(|(socket, _)| matches!(socket, Socket::Tls(..)))
        {
            let (handshakes, thread) = Handshakes::start(traffic, server.draining())?;
            server.handshakes = Some(handshakes);
            server.workers.push(thread);
        }
        server.open_gate(listeners, worker_handles, limits)?;
        Ok(server)
    }

    /// Completes when the server stops accepting connections.
    fn draining(&self) -> impl Future<Output = ()> + use<> {
        let mut phase = self.phase.subscribe();
        async move {
            let _ = phase.wait_for(|phase| *phase >= Phase::Draining).await;
        }
    }

    /// Starts a dedicated thread that accepts connections, so that a busy worker does not delay new connections.
    fn open_gate(
        &mut self,
        listeners: Vec<(Socket, AnyService)>,
        worker_handles: Vec<WorkerHandle>,
        limits: HttpLimits,
    ) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let gate = Arc::new(Gate::new(
            worker_handles,
            self.connections.clone(),
            limits,
            self.traffic.clone(),
        ));
        self.traffic
            .connections_max
            .store(gate.connections_max() as u64, Ordering::Relaxed);
        self.traffic
            .queued_bytes_max
            .store(limits.queued_bytes_max, Ordering::Relaxed);
        let draining = self.draining();
        let guard = runtime.enter();
        let listeners = listeners
            .into_iter()
            .map(|(listener, service)| Ok((listener.into_acceptor(self.handshakes.as_ref())?, service)))
            .collect::<io::Result<Vec<_>>>()?;
        drop(guard);
        let accept = move || {
            runtime.block_on(async {
                for (listener, service) in listeners {
                    tokio::spawn(gate.clone().accept(listener, service));
                }
                draining.await;
            });
        };
        self.workers
            .push(thread::Builder::new().name("accept".to_owned()).spawn(accept)?);
        Ok(())
    }

    /// The TCP addresses on which the server listens, in the order of the sockets passed to [`HttpServer::start`].
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Maximum number of connections. Lower than [`HttpLimits::connections_max`] if the process has too few file
    /// descriptors.
    pub fn connections_max(&self) -> usize {
        self.traffic.connections_max() as usize
    }

    /// The metrics of the server's connections.
    pub fn traffic(&self) -> Arc<Traffic> {
        self.traffic.clone()
    }

    /// A handle that makes the clients of this server reconnect.
    pub fn dismissal(&self) -> Dismissal {
        Dismissal(self.connections.clone())
    }

    /// Stops accepting connections and waits at most `timeout` until the requests in progress are finished. Then drops
    /// the remaining ones. Blocks.
    pub fn drain(mut self, timeout: Duration) {
        self.advance(Phase::Draining);
        let _ = self.ended.recv_timeout(timeout);
        self.advance(Phase::Stopped);
        self.join();
    }

    fn advance(&self, to: Phase) {
        self.phase.send_if_modified(|phase| {
            let moved = *phase < to;
            *phase = (*phase).max(to);
            moved
        });
    }

    fn join(&mut self) {
        for worker in self.workers.drain(..) {
            if worker.join().is_err() {
                tracing::error!("a thread of the HTTP server panicked");
            }
        }
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.advance(Phase::Stopped);
        self.join();
    }
}

/// Serves the connections of one worker. In [`Phase::Draining`], returns after the last connection has ended. In
/// [`Phase::Stopped`], returns immediately.
async fn work(
    mut incoming: mpsc::UnboundedReceiver<Accepted>,
    limits: HttpLimits,
    mut phase: watch::Receiver<Phase>,
    traffic: Arc<Traffic>,
) {
    let mut connections = JoinSet::new();
    let mut gate_open = true;
    loop {
        let now = *phase.borrow_and_update();
        if now == Phase::Stopped || (now == Phase::Draining && connections.is_empty()) {
            return;
        }
        tokio::select! {
            accepted = incoming.recv(), if gate_open => match accepted {
                Some(Accepted { stream, service, ticket }) => {
                    let (phase, traffic) = (phase.clone(), traffic.clone());
                    connections.spawn(async move {
                        match ticket {
                            Ticket::Full(place) => {
                                // The result is ignored: it only says how the connection ended.
                                let _ = serve_connection(stream, service, limits, phase, traffic, &place.activity).await;
                            }
                            Ticket::Probe(_permit) => answer_probe(stream, service, limits, traffic).await,
                        }
                    });
                }
                None => gate_open = false,
            },
            Some(ended) = connections.join_next() => if ended.is_err() {
                tracing::error!("the task of a connection panicked");
            },
            _ = phase.changed() => {}
        }
    }
}
