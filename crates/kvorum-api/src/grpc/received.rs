//! One body type for all gRPC requests, so that each service is compiled only once.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use tonic::body::Body;

use crate::grpc::messages::Messages;
use crate::memory::write_budget::Arriving;

/// The body of a gRPC request, by its source.
pub enum Received {
    /// From a client. The bytes do not count against the memory limit for writes.
    Wire(Incoming),
    /// From a client, for a method with one request. The bytes count against the memory limit for writes.
    Write(Arriving<Incoming>),
    /// From a client, for a method with a stream of requests.
    Stream(Incoming, Box<Messages>),
    /// From this member itself, for example from the JSON gateway.
    Within(Body),
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            Received::Wire(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Received::Write(body) => Pin::new(body).poll_frame(context),
            Received::Stream(body, messages) => {
                let frame = ready!(Pin::new(body).poll_frame(context)).transpose()?;
                if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
                    messages.check(data)?;
                }
                Poll::Ready(frame.map(Ok))
            }
            Received::Within(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Received::Wire(body) | Received::Stream(body, _) => body.is_end_stream(),
            Received::Write(body) => body.is_end_stream(),
            Received::Within(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Received::Wire(body) | Received::Stream(body, _) => body.size_hint(),
            Received::Write(body) => body.size_hint(),
            Received::Within(body) => body.size_hint(),
        }
    }
}
