//! The progress of one request and its response, so that a timeout can measure silence.
//!
//! Only the bytes of that request count. A partitioned member still responds to pings and to other requests.

use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::Channel;

/// A member's flow-control window. HTTP/2 accepts this much of a request at once, and the rest as the member reads it.
pub(crate) const WINDOW_BYTES: usize = 256 << 10;
/// The progress of a request is counted in pieces of this size.
const PIECE_BYTES: usize = 16 << 10;
/// The most time that the last window of a request gets to leave the buffers. It is enough for 1 Mbit/s.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    began: Instant,
    /// The time of the last progress. It is in the future while the end of a request drains.
    moved: Arc<Mutex<Option<Instant>>>,
}

impl Transfer {
    pub(crate) fn begin() -> Self {
        Transfer {
            began: Instant::now(),
            moved: Arc::default(),
        }
    }

    /// A channel whose traffic counts as the progress of this transfer.
    pub(crate) fn meter(&self, channel: Channel) -> MeteredChannel {
        MeteredChannel {
            channel,
            transfer: self.clone(),
        }
    }

    /// Awaits `work`. Returns `None` after `silence_max` without progress, and at the deadline.
    pub(crate) async fn wait_for<T>(
        &self,
        work: impl Future<Output = T>,
        silence_max: Duration,
        deadline: Option<Instant>,
    ) -> Option<T> {
        let called = Instant::now();
        let limit = || {
            let silent = self.moved().unwrap_or(called).max(called) + silence_max;
            deadline.map_or(silent, |deadline| deadline.min(silent))
        };
        let mut work = pin!(work);
        loop {
            match timeout_at(limit(), &mut work).await {
                Ok(result) => return Some(result),
                Err(_) if limit() <= Instant::now() => return None,
                Err(_) => {}
            }
        }
    }

    /// Whether there was progress in the second half of the transfer. At its start, even a frozen member seems to accept data.
    pub(crate) fn is_flowing(&self) -> bool {
        self.moved()
            .is_some_and(|moved| moved > self.began + self.began.elapsed() / 2)
    }

    fn moved(&self) -> MutexGuard<'_, Option<Instant>> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See [`Transfer::meter`].
pub(crate) struct MeteredChannel {
    channel: Channel,
    transfer: Transfer,
}

impl Service<Request<Body>> for MeteredChannel {
    type Response = Response<Download>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let transfer = self.transfer.clone();
        let request = request.map(|body| {
            Body::new(Upload {
                body,
                rest: Bytes::new(),
                sent_bytes: 0,
                transfer: transfer.clone(),
            })
        });
        let response = self.channel.call(request);
        Box::pin(async move { Ok(response.await?.map(|body| Download { body, transfer })) })
    }
}

/// The body of a request, in pieces. HTTP/2 asks for the next piece when the member has made room for the last one.
struct Upload {
    body: Body,
    rest: Bytes,
    sent_bytes: usize,
    transfer: Transfer,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.sent_bytes > WINDOW_BYTES {
            // The last window drains unseen. It gets as long as the request has taken so far, which is nothing on a fast link.
            let drain_time = match this.rest.is_empty() {
                true => this.transfer.began.elapsed().min(DRAIN_TIME_MAX),
                false => Duration::ZERO,
            };
            *this.transfer.moved() = Some(Instant::now() + drain_time);
        }
        if this.rest.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(data)) => this.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let piece = this.rest.split_to(this.rest.len().min(PIECE_BYTES));
        this.sent_bytes += piece.len();
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

/// The body of a response.
pub(crate) struct Download {
    body: Body,
    transfer: Transfer,
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)?);
        if frame.as_ref().is_some_and(Frame::is_data) {
            *self.transfer.moved() = Some(Instant::now());
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
