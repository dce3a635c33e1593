//! The JSON gateway, `POST /v3/…`: etcd's gRPC services for clients that use HTTP and JSON.
//!
//! The gateway converts each request to gRPC, calls this member's own service with the caller's metadata, and converts
//! the response to JSON. A JSON request therefore passes the same checks as a gRPC request. The conversion uses
//! protobuf descriptors, so a new method needs only a path in its row of [`METHODS`].
//!
//! The format is that of etcd 3.6 (grpc-gateway 2); see [`json`] for requests and [`object`] for responses. Each streamed response is a line
//! `{"result":…}`, and a failed stream ends with a line `{"error":…}`. Streamed requests arrive as consecutive JSON
//! objects in the body, or as websocket messages.
//!
//! The gateway rejects a body that is too large, too deeply nested, incomplete, or not JSON. If a client disconnects,
//! its call is cancelled.

mod codec;
mod json;
mod object;
mod stream;
mod websocket;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::uri::PathAndQuery;
use http::{HeaderValue, Method as HttpMethod, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::body::Incoming;
use kvorum_api::context::Context;
use kvorum_api::grpc::routes::Services;
use kvorum_api::member::MemberApi;
use kvorum_api::memory::WholeFrames;
use kvorum_api::methods::request_limits::Lists;
use kvorum_api::methods::{METHODS, MethodInfo};
use kvorum_proto::{OUTCOME, Outcome};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use serde_json::json;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::{Code, Status};

pub(crate) use self::websocket::asks_for_websocket;
use crate::answers::{holding, http_status};
use crate::bodies::{Failed, LATE, body_within, discard_body};
use crate::{calls, precondition};

/// The path prefix of the gateway.
const PREFIX: &str = "/v3/";

/// The paths below `/v3/`, and their methods.
fn routes() -> impl Iterator<Item = (&'static str, &'static MethodInfo)> {
    METHODS
        .iter()
        .flat_map(|row| row.gateway.iter().map(move |path| (*path, row)))
}

/// The gRPC service and method for a path.
pub(crate) fn method_of(path: &str) -> Option<(&'static str, &'static str)> {
    let path = path.strip_prefix(PREFIX)?;
    let (_, row) = routes().find(|(known, _)| *known == path)?;
    Some((row.service, row.name))
}

/// A gRPC method behind the gateway.
#[derive(Clone)]
struct Method {
    path: PathAndQuery,
    descriptor: MethodDescriptor,
    /// Whether the method writes. When the gateway rejects a write, the response marks the write as not applied.
    is_write: bool,
    /// Whether many streams get the same responses.
    is_watch: bool,
    /// Maximum size of a request in JSON, in bytes.
    body_bytes_max: usize,
    lists: Lists,
    elements_max: usize,
}

impl Method {
    /// Converts a request to a gRPC frame, which is far smaller than the parsed message.
    fn frame_of(&self, json: &[u8]) -> Result<Bytes, Status> {
        let message = json::read(&self.descriptor.input(), json, self.lists, self.elements_max)?;
        Ok(calls::framed(&message))
    }
}

/// The caller, and how its responses reach it.
#[derive(Clone)]
struct Caller {
    of_service: calls::Caller,
    /// Set if the answers of a stream reach the caller as HTTP chunks.
    whole_frames: Option<WholeFrames>,
}

/// The JSON gateway. Cheap to clone.
#[derive(Clone)]
pub struct Gateway(Arc<Inner>);

struct Inner {
    api: MemberApi,
    services: Services,
    /// Methods by their path below `/v3/`.
    methods: HashMap<&'static str, Method>,
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").finish_non_exhaustive()
    }
}

impl Gateway {
    /// Creates a gateway to `services`.
    pub fn of(api: MemberApi, services: Services) -> Self {
        let pool =
            DescriptorPool::decode(kvorum_proto::DESCRIPTORS).expect("the build generates valid descriptors");
        let method = |row: &MethodInfo| Method {
            path: format!("/{}", row.full_name())
                .parse()
                .expect("names are path segments"),
            descriptor: pool
                .get_service_by_name(row.service)
                .and_then(|service| service.methods().find(|found| found.name() == row.name))
                .expect("every method of the table is in the proto files"),
            is_write: row.is_write,
            is_watch: row.service == "etcdserverpb.Watch",
            // This leaves room for field names, white space and base64, which adds a third.
            body_bytes_max: 2 * row.message_bytes_max(api.wire_bytes_max()),
            lists: row.lists,
            elements_max: row.lists.elements_max(&api.handle.limits()),
        };
        let methods = routes().map(|(path, row)| (path, method(row))).collect();
        Gateway(Arc::new(Inner {
            api,
            services,
            methods,
        }))
    }

    /// Handles a request to a path below `/v3/`.
    pub(crate) async fn answer(&self, path: &str, mut request: Request<Incoming>) -> Response<Body> {
        let method = path
            .strip_prefix(PREFIX)
            .and_then(|path| self.0.methods.get(path));
        let Some(method) = method else {
            discard_body(request);
            return refusal(Status::not_found("Not Found"));
        };
        let upgrade = websocket::Upgrade::of(&mut request);
        if upgrade.is_none() && request.method() != HttpMethod::POST {
            return refusal(Status::unimplemented("Method Not Allowed"));
        }
        let not_applied = |status| match method.is_write {
            true => Outcome::NotApplied.mark(status),
            false => status,
        };
        if method.is_write
            && let Err(status) = precondition::refuse_any(request.headers())
        {
            discard_body(request);
            return refusal(status);
        }
        let caller = Caller {
            of_service: calls::Caller::of(request.headers(), request.extensions()),
            whole_frames: WholeFrames::for_request(request.extensions()).filter(|_| upgrade.is_none()),
        };
        if let Some(upgrade) = upgrade {
            return match upgrade {
                Ok(upgrade) => upgrade.answer(self.clone(), method.clone(), caller),
                Err(status) => refusal(not_applied(status)),
            };
        }
        match self.call(method, caller, request).await {
            Ok(response) => response,
            Err(Failed::BodyTooLarge(bytes_max)) => {
                let text = format!("the body is larger than {bytes_max} bytes");
                let mut response = refusal(not_applied(Status::resource_exhausted(text)));
                *response.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
                response
            }
            Err(Failed::BodyLate) => {
                let mut response = refusal(not_applied(Status::deadline_exceeded(LATE)));
                *response.status_mut() = StatusCode::REQUEST_TIMEOUT;
                response
            }
            Err(Failed::Status(status)) => refusal(status),
            Err(Failed::Precondition) => unreachable!("the gateway checks no precondition"),
        }
    }

    async fn call(
        &self,
        method: &Method,
        caller: Caller,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Failed> {
        let (head, body) = request.into_parts();
        if method.descriptor.is_client_streaming() {
            let requests = stream::Source::Body(body);
            return Ok(stream::respond(self.stream(method, caller, requests).await));
        }
        let mut context = Context::of_http(&head.headers, &head.extensions, &self.0.api.handle)?;
        let body = body_within(&self.0.api, method.body_bytes_max, &head, body, &mut context).await;
        let refused = |failed: Failed| match method.is_write {
            true => failed.mark(Outcome::NotApplied),
            false => failed,
        };
        let body = body.map_err(refused)?;
        let message = method.frame_of(&body).map_err(|status| refused(status.into()))?;
        // Free the body before the call, so that a large request is not held in memory twice.
        drop(body);
        if method.descriptor.is_server_streaming() {
            let requests = stream::Source::One(message);
            return Ok(stream::respond(self.stream(method, caller, requests).await));
        }
        Ok(self.unary(method, caller, message).await?)
    }

    async fn unary(&self, method: &Method, caller: Caller, message: Bytes) -> Result<Response<Body>, Status> {
        let mut responses = self.start(method, caller, tokio_stream::once(message)).await?;
        let held = responses.held.take();
        let first = responses.next().await?;
        let first = first.ok_or_else(|| Status::internal("kvorum: the service did not respond"))?;
        let response = if first.is_last {
            // The status of the call follows its response.
            responses.next().await?;
            in_json(StatusCode::OK, first.json.into())
        } else {
            // An error on the way breaks the HTTP response off.
            let rest = futures_util::stream::try_unfold(responses, async |mut responses| {
                Ok(responses.next().await?.map(|text| (text.json.into(), responses)))
            });
            in_pieces(first.json.into(), rest)
        };
        Ok(holding(response, held))
    }
}

/// A JSON response whose length is not known in advance.
fn in_pieces(
    first: Bytes,
    rest: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response<Body> {
    let pieces = tokio_stream::once(Ok(first)).chain(rest);
    let frames = pieces.map(|piece| piece.map(Frame::data));
    in_json(StatusCode::OK, Bytes::new()).map(|_| Body::new(StreamBody::new(frames)))
}

/// The body of an error, as in etcd. The field `error` is for clients that were written for etcd before 3.6.
fn error_body(status: &Status) -> serde_json::Value {
    json!({
        "error": status.message(),
        "code": status.code() as i32,
        "message": status.message(),
        "details": [],
    })
}

/// The HTTP status for a gRPC code, as in grpc-gateway.
fn gateway_status(code: Code) -> StatusCode {
    match code {
        Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Cancelled => StatusCode::from_u16(499).expect("three digits"),
        code => http_status(code),
    }
}

fn refusal(status: Status) -> Response<Body> {
    let mut response = in_json(
        gateway_status(status.code()),
        error_body(&status).to_string().into(),
    );
    note_status(&mut response, &status);
    response
}

/// Adds the header `kvorum-outcome` for a failed write, and `WWW-Authenticate` for an authentication error.
fn note_status(response: &mut Response<Body>, status: &Status) {
    let headers = response.headers_mut();
    if let Some(outcome) = Outcome::of(status) {
        headers.insert(OUTCOME, HeaderValue::from_static(outcome.as_str()));
    }
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(status.message())
    {
        headers.insert(WWW_AUTHENTICATE, message);
    }
}

fn in_json(status: StatusCode, text: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(text)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_shapes_of_the_proto_files_and_no_path_twice() {
        use kvorum_api::methods::Shape;
        let pool = DescriptorPool::decode(kvorum_proto::DESCRIPTORS).unwrap();
        for row in METHODS.iter().filter(|row| !row.gateway.is_empty()) {
            let service = pool.get_service_by_name(row.service).unwrap();
            let method = service.methods().find(|found| found.name() == row.name).unwrap();
            assert_eq!(
                (method.is_client_streaming(), method.is_server_streaming()),
                (row.shape == Shape::Bidirectional, row.shape != Shape::Unary),
                "{row:?}"
            );
        }
        assert_eq!(routes().collect::<HashMap<_, _>>().len(), routes().count());
    }

    #[test]
    fn codes_become_grpc_gateways_status() {
        for (code, expected) in [
            (Code::InvalidArgument, 400),
            (Code::FailedPrecondition, 400),
            (Code::OutOfRange, 400),
            (Code::Unauthenticated, 401),
            (Code::PermissionDenied, 403),
            (Code::NotFound, 404),
            (Code::ResourceExhausted, 429),
            (Code::Cancelled, 499),
            (Code::Unknown, 500),
            (Code::DataLoss, 500),
            (Code::Unimplemented, 501),
            (Code::Unavailable, 503),
            (Code::DeadlineExceeded, 504),
        ] {
            assert_eq!(gateway_status(code).as_u16(), expected, "{code:?}");
        }
    }
}
