//! Builds JSON responses, and maps errors to status codes and response bodies.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use kvorum_api::excerpt::bounded;
use kvorum_api::memory::budget::{Held, hold};
use kvorum_proto::{OUTCOME, Outcome};
use serde::Serialize;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::bodies::{Failed, LATE};
use crate::precondition;

pub(crate) fn json_response(status: StatusCode, body: &impl Serialize) -> Response<Body> {
    let text = serde_json::to_string(body).expect("bodies are structs of numbers and strings");
    let mut response = in_json_text(text);
    *response.status_mut() = status;
    response
}

pub(crate) fn in_json_text(text: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(text.into())));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Keeps a memory reservation until `response` is sent.
pub(crate) fn holding(mut response: Response<Body>, held: Option<Held>) -> Response<Body> {
    if let Some(held) = held {
        response.extensions_mut().insert(held);
    }
    hold(response)
}

/// The gRPC code and message, in the format of grpc-gateway.
#[derive(Serialize)]
struct ErrorBody {
    code: i32,
    message: String,
    details: [(); 0],
}

impl ErrorBody {
    fn of(status: &Status) -> ErrorBody {
        ErrorBody {
            code: status.code() as i32,
            message: bounded(status.message()),
            details: [],
        }
    }
}

/// Builds a JSON error response with `code`, `message` and `details`. The HTTP status follows from the gRPC code,
/// except that an oversized body gets 413, a late one 408, and a false precondition 412.
pub(crate) fn error_response(failed: Failed) -> Response<Body> {
    let (status, http) = match failed {
        Failed::Status(status) => {
            let http = http_status(status.code());
            (status, http)
        }
        Failed::BodyTooLarge(bytes_max) => {
            let text = format!(
                "the body is larger than {bytes_max} bytes; the limit depends on --request-bytes-max (with etcd's flags: --max-request-bytes)"
            );
            let status = Outcome::NotApplied.mark(Status::resource_exhausted(text));
            (status, StatusCode::PAYLOAD_TOO_LARGE)
        }
        Failed::BodyLate => {
            let status = Outcome::NotApplied.mark(Status::deadline_exceeded(LATE));
            (status, StatusCode::REQUEST_TIMEOUT)
        }
        Failed::Precondition => {
            let status = Outcome::NotApplied.mark(Status::failed_precondition(precondition::FALSE));
            (status, StatusCode::PRECONDITION_FAILED)
        }
    };
    let mut response = json_response(http, &ErrorBody::of(&status));
    if let Some(outcome) = Outcome::of(&status) {
        response
            .headers_mut()
            .insert(OUTCOME, HeaderValue::from_static(outcome.as_str()));
    }
    response
}

/// The HTTP status for a gRPC code, as in grpc-gateway, except that `FailedPrecondition` is 422.
pub(crate) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::FailedPrecondition => StatusCode::UNPROCESSABLE_ENTITY,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}
