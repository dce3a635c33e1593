//! Serves one connection, with HTTP/1.1 or HTTP/2 as the client chooses.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{Method, Request, Response, Version};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kvorum_proto::Outcome;
use kvorum_tls::{Pings, SilenceLimited};
use tokio::sync::{oneshot, watch};
use tonic::body::Body;

use super::conformance::conform;
use super::corked::Corked;
use super::queue_limited::QueueLimited;
use super::service::{Answering, AnyService};
use super::sniffed_stream::SniffedStream;
use super::{ClientAddress, HttpLimits, LEAVE_TIMEOUT, Phase};
use crate::port::authority::AuthorityFilter;
use crate::port::connections::{Activity, Busy, Http1Connection};
use crate::port::descriptors::Share;
use crate::port::holding::Holding;
use crate::port::http::RefusedStream;
use crate::port::secure::Secured;
use crate::port::traffic::{Plaintext, Traffic};
use crate::port::{Unrouted, sockets};

/// Why the server closes a connection.
enum Leave {
    /// The server is shutting down, or wants its clients to reconnect. Requests in progress are finished first.
    Drain,
    /// The connection is idle, and the server closes it to accept a new one.
    MakeRoom,
}

/// Serves a connection until it is closed.
pub(super) async fn serve_connection(
    stream: sockets::Accepted,
    service: AnyService,
    limits: HttpLimits,
    mut phase: watch::Receiver<Phase>,
    traffic: Arc<Traffic>,
    activity: &Arc<Activity>,
) -> Result<(), hyper::Error> {
    let mut leave = pin!(async {
        tokio::select! {
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => Leave::Drain,
            () = activity.evicted() => match activity.is_dismissed() {
                true => Leave::Drain,
                false => Leave::MakeRoom,
            },
        }
    });
    let takes_tls = matches!(stream, sockets::Accepted::Tls(..));
    let opened = async {
        let connection = stream
            .into_connection(limits.header_timeout, Some(activity))
            .await?;
        activity.note_handshake_end();
        let client = ClientAddress(connection.client().into());
        let secured = connection.secured();
        let connection = QueueLimited::new(connection, traffic.clone());
        let (sniffed, is_http2) = SniffedStream::first_bytes(connection, limits.header_timeout).await?;
        io::Result::Ok((sniffed, is_http2, secured, client))
    };
    let opened = tokio::select! {
        opened = opened => opened,
        _ = &mut leave => return Ok(()),
    };
    let Ok((mut sniffed, is_http2, secured, client)) = opened else {
        return Ok(());
    };
    let _plaintext = (takes_tls && secured.is_none()).then(|| Plaintext::begin(&traffic));
    let (open, closed) = oneshot::channel::<Infallible>();
    sniffed.open = Some(open);
    let service = Tracked {
        inner: service,
        activity: activity.clone(),
        secured,
        client,
        names_all: limits.names_clients,
        is_first: AtomicBool::new(true),
    };
    // The two branches cannot share code, because hyper's builders for HTTP/1 and HTTP/2 have no common trait.
    if is_http2 {
        sniffed.traffic = Some(traffic);
        let filter = AuthorityFilter::new(
            frame_bytes_max(&limits) as usize,
            limits.header_bytes_max as usize,
        );
        sniffed.authority = Some(Box::new(filter));
        let corked = Corked::new(SilenceLimited::new(sniffed, pings(&limits)));
        // The client port needs no receipts, because its small windows are updated often.
        if limits.share == Share::Peers {
            corked.send_receipts();
        }
        let io = TokioIo::new(corked.clone());
        let mut connection = pin!(http2_builder(&limits).serve_connection(io, service));
        let leave = tokio::select! {
            biased;
            () = corked.drive(connection.as_mut()) => return Ok(()),
            leave = &mut leave => leave,
        };
        connection.as_mut().graceful_shutdown();
        match leave {
            Leave::Drain => corked.drive(connection).await,
            // `graceful_shutdown` sends GOAWAY, which asks the client to close the connection. If the client keeps it
            // open, the server closes it once no request is in progress.
            Leave::MakeRoom => tokio::select! {
                () = corked.drive(connection) => {}
                () = still_idle(activity) => {}
            },
        }
        Ok(())
    } else {
        sniffed.headers = Some(activity.clone());
        let io = TokioIo::new(sniffed);
        {
            let connection = http1_builder(&limits).serve_connection(io, service);
            let mut connection = pin!(connection.with_upgrades());
            let ended = tokio::select! {
                biased;
                result = connection.as_mut() => Some(result),
                _ = &mut leave => None,
                () = activity.aborted() => return Ok(()),
                () = activity.late_header(limits.header_timeout) => return Ok(()),
            };
            match ended {
                Some(result) => result?,
                None => {
                    connection.as_mut().graceful_shutdown();
                    // The server may keep running, so a stalled client must not keep its connection.
                    tokio::select! {
                        biased;
                        result = connection.as_mut() => result?,
                        () = activity.aborted() => return Ok(()),
                        () = activity.late_header(limits.header_timeout) => return Ok(()),
                    }
                }
            }
        }
        // If the connection was upgraded to a WebSocket, it counts as busy until it is closed.
        let _busy = activity.begin();
        let _ = closed.await;
        Ok(())
    }
}

/// Path prefixes of health checks and metrics.
const PROBES: [&str; 5] = ["/livez", "/readyz", "/primary", "/health", "/metrics"];

/// Serves one request on a connection that arrived after the connection limit was reached. Answers only health checks
/// and metrics over HTTP/1.1, and refuses everything else.
pub(super) async fn answer_probe(
    stream: sockets::Accepted,
    service: AnyService,
    limits: HttpLimits,
    traffic: Arc<Traffic>,
) {
    let counted = traffic.clone();
    let only_probes = service_fn(move |request: Request<Incoming>| {
        let is_probe = PROBES.iter().any(|probe| request.uri().path().starts_with(probe));
        let answering: Answering = match is_probe {
            true => service.call(request),
            false => {
                counted.refused.add_one();
                // This layer does not know whether an earlier attempt has had the same idempotency key.
                let text = "all connections of this member are busy; try another member";
                Box::pin(std::future::ready(Ok(Unrouted::Unavailable.refuse(
                    request,
                    text,
                    Outcome::Unknown,
                ))))
            }
        };
        Tracking {
            answering,
            busy: None,
            is_head_over_http2: false,
        }
    });
    let answer = async {
        let stream = stream.into_connection(LEAVE_TIMEOUT, None).await.ok()?;
        let sniffed = SniffedStream::first_bytes(QueueLimited::new(stream, traffic.clone()), LEAVE_TIMEOUT);
        match tokio::time::timeout(LEAVE_TIMEOUT, sniffed).await.ok()?.ok()? {
            (_, true) => traffic.refused.add_one(),
            (sniffed, false) => {
                let mut builder = http1_builder(&limits);
                let connection = builder
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(sniffed), only_probes);
                connection.await.ok()?;
            }
        }
        Some(())
    };
    // The result is ignored: it only says how the connection ended.
    let _ = tokio::time::timeout(limits.header_timeout, answer).await;
}

/// Gives the client half of [`LEAVE_TIMEOUT`] to close the connection, then waits until no request is in progress.
async fn still_idle(activity: &Activity) {
    loop {
        tokio::time::sleep(LEAVE_TIMEOUT / 2).await;
        if activity.is_idle() {
            return;
        }
    }
}

/// Wraps the service for one connection. Attaches the client's address and TLS user name to each request, and marks the
/// connection as busy until the response body ends.
struct Tracked {
    inner: AnyService,
    activity: Arc<Activity>,
    secured: Option<Secured>,
    client: ClientAddress,
    /// Whether each request gets the address. An extension costs two allocations.
    names_all: bool,
    is_first: AtomicBool,
}

impl Service<Request<Incoming>> for Tracked {
    type Response = Response<Body>;
    type Error = h2::Error;
    type Future = Tracking;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        if let Some(secured) = &self.secured {
            request.extensions_mut().insert(secured.clone());
        }
        if self.names_all || self.is_first.swap(false, Ordering::Relaxed) {
            request.extensions_mut().insert(self.client.clone());
        }
        if request.version() == Version::HTTP_11 {
            request
                .extensions_mut()
                .insert(Http1Connection(self.activity.clone()));
        }
        let busy = self.activity.begin();
        Tracking {
            is_head_over_http2: request.method() == Method::HEAD && request.version() == Version::HTTP_2,
            answering: self.inner.call(request),
            busy: Some(busy),
        }
    }
}

/// A response future that moves the connection's [`Busy`] guard into the response body. So the connection stays busy
/// while the body is sent.
struct Tracking {
    answering: Answering,
    busy: Option<Busy>,
    is_head_over_http2: bool,
}

impl Future for Tracking {
    type Output = Result<Response<Body>, h2::Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(mut response) = ready!(self.answering.as_mut().poll(context));
        let busy = self.busy.take();
        if response.extensions().get::<RefusedStream>().is_some() {
            return Poll::Ready(Err(h2::Reason::REFUSED_STREAM.into()));
        }
        conform(&mut response, self.is_head_over_http2);
        Poll::Ready(Ok(response.map(|body| Holding::body(body, busy))))
    }
}

/// A peer makes one system call for each frame that it sends. Clients keep the default of 16 KiB, because each connection
/// buffers a whole frame.
fn frame_bytes_max(limits: &HttpLimits) -> u32 {
    if limits.share == Share::Peers {
        256 * 1024
    } else {
        16 * 1024
    }
}

fn pings(limits: &HttpLimits) -> Pings {
    Pings {
        interval: limits.ping_interval,
        timeout: limits.ping_timeout,
    }
}

fn http2_builder(limits: &HttpLimits) -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        .max_pending_accept_reset_streams(limits.resets_max)
        .max_local_error_reset_streams(limits.resets_max)
        .max_frame_size(frame_bytes_max(limits))
        .max_header_list_size(limits.header_bytes_max)
        .initial_stream_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .keep_alive_interval(Some(limits.ping_interval).filter(|interval| !interval.is_zero()))
        .keep_alive_timeout(pings(limits).response_timeout())
        .auto_date_header(false);
    builder
}

fn http1_builder(limits: &HttpLimits) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // hyper's header timeout is disabled: it starts when the previous request ends, so it would close idle
        // connections. [`Activity::late_header`] enforces the timeout instead.
        .header_read_timeout(None::<Duration>)
        .max_header_size(limits.header_bytes_max as usize);
    builder
}
