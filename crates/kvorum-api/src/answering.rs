//! The futures that answer requests: from gRPC services, REST or the router.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{HeaderValue, Response};
use kvorum_proto::{OUTCOME, Outcome};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::budget::hold;
use crate::unary::too_large;

/// The future of the HTTP response to a request.
pub type Answering = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// The future of a gRPC service's response.
pub type GrpcAnswering = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// The method of a request that is not gRPC, as the audit log names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpCall {
    /// A request to the JSON gateway: the names of the gRPC service and of the method that it calls.
    Method(&'static str, &'static str),
    /// A REST route: HTTP method and path. Parameters in the path are in braces, for example `/kv/{key}`.
    Route(&'static str, &'static str),
}

/// The future of the response to a routed request.
pub enum Routed {
    /// A gRPC service answers the request.
    Grpc {
        /// The future of the service's response.
        answering: GrpcAnswering,
        /// Whether the method writes.
        is_write: bool,
    },
    /// A [`Rest`](crate::routes::Rest) answers the request.
    Rest(Answering),
    /// The response of the router itself, for example an error. `None` after it was returned.
    Done(Option<Response<Body>>),
}

impl Future for Routed {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Routed::Grpc { answering, is_write } => {
                let is_write = *is_write;
                answering
                    .as_mut()
                    .poll(context)
                    .map_ok(|response| hold(normalize_error(response, is_write)))
            }
            Routed::Rest(answering) => answering.as_mut().poll(context).map(Ok),
            Routed::Done(response) => Poll::Ready(Ok(response.take().expect("polled after its end"))),
        }
    }
}

/// Converts an error that tonic created itself to the one that etcd's clients expect. If the method writes and the
/// error has no outcome yet, adds the outcome "not applied".
///
/// Successful responses pass unchanged: they have the status in the trailers, not in the header.
pub(crate) fn normalize_error(mut response: Response<Body>, is_write: bool) -> Response<Body> {
    if !response.headers().contains_key(Status::GRPC_STATUS) {
        return response;
    }
    if let Some(status) = Status::from_header_map(response.headers()) {
        if let Some(better) = translated(&status) {
            response = better.into_http();
        }
        if is_write && status.code() != Code::Ok && !response.headers().contains_key(OUTCOME) {
            let outcome = HeaderValue::from_static(Outcome::NotApplied.as_str());
            response.headers_mut().insert(OUTCOME, outcome);
        }
    }
    response
}

/// Converts tonic's own error to the one that etcd's clients expect. `None` for all other errors.
fn translated(status: &Status) -> Option<Status> {
    let text = status.message();
    match status.code() {
        Code::OutOfRange if text.starts_with("Error, decoded message length too large") => {
            let sizes: Vec<&str> = text
                .split(|c: char| !c.is_ascii_digit())
                .filter(|n| !n.is_empty())
                .collect();
            Some(too_large(
                sizes.first()?.parse().ok()?,
                sizes.get(1)?.parse().ok()?,
            ))
        }
        Code::Internal if text.starts_with("failed to decode Protobuf message") => {
            Some(Status::invalid_argument(text))
        }
        _ => None,
    }
}
