//! The refusal of an HTTP request that reaches no route, in the form that the clients of that route expect.
//!
//! Such a request has met a member that waits for its cluster, has no room, or cannot write its audit log.

use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use kvorum_proto::{OUTCOME, Outcome};
use serde_json::json;
use tonic::Code;
use tonic::body::Body;

use super::{discard, plain};

/// The beginnings of the paths whose errors have a gRPC code.
const WITH_GRPC_CODES: [&str; 5] = ["/v3/", "/kv", "/batch", "/status", "/raft/"];

/// Why a request is not routed. The caller may try again in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unrouted {
    /// This member cannot serve it now.
    Unavailable,
    /// Its connection has too many others open.
    Overloaded,
}

/// How a route reports its errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorForm {
    V1 {
        is_write: bool,
    },
    /// The event `end`, because a browser's `EventSource` gives up for good after an error status.
    ResumedStream,
    GrpcCode,
    Text,
}

impl ErrorForm {
    pub(crate) fn of(request: &Request<Incoming>) -> ErrorForm {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        let resumes = request.headers().contains_key("last-event-id")
            || query.split('&').any(|pair| pair.starts_with("lastEventId="));
        match path {
            "/v1/watch" if resumes => ErrorForm::ResumedStream,
            _ if path.starts_with("/v1/") => ErrorForm::V1 {
                is_write: !request.method().is_safe(),
            },
            _ if WITH_GRPC_CODES.iter().any(|start| path.starts_with(start)) => ErrorForm::GrpcCode,
            _ => ErrorForm::Text,
        }
    }
}

impl Unrouted {
    /// Refuses a request, and drops its body.
    pub fn refuse(self, request: Request<Incoming>, text: &str, outcome: Outcome) -> Response<Body> {
        let response = self.response(ErrorForm::of(&request), text, outcome);
        let (head, body) = request.into_parts();
        discard(&head, body);
        response
    }

    pub(crate) fn response(self, form: ErrorForm, text: &str, outcome: Outcome) -> Response<Body> {
        let (status, name, code) = match self {
            Unrouted::Unavailable => (503, "unavailable", Code::Unavailable),
            Unrouted::Overloaded => (429, "overloaded", Code::ResourceExhausted),
        };
        let mut of_v1 = json!({ "code": name, "message": text });
        let mut response = match form {
            ErrorForm::V1 { is_write } => {
                if is_write {
                    of_v1["outcome"] = outcome.as_str().into();
                }
                typed(status, "application/json", of_v1.to_string())
            }
            ErrorForm::ResumedStream => {
                let events = format!("retry: 1000\n\nevent: end\ndata: {of_v1}\n\n");
                typed(200, "text/event-stream; charset=utf-8", events)
            }
            ErrorForm::GrpcCode => {
                let error = json!({ "error": text, "code": code as i32, "message": text, "details": [] });
                typed(status, "application/json", error.to_string())
            }
            ErrorForm::Text => plain(status, format!("{text}\n")),
        };
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if !matches!(form, ErrorForm::V1 { is_write: false } | ErrorForm::ResumedStream) {
            headers.insert(OUTCOME, HeaderValue::from_static(outcome.as_str()));
        }
        response
    }
}

/// A response with a short body of this content type.
pub fn typed(status: u16, kind: &'static str, body: String) -> Response<Body> {
    let mut response = plain(status, body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
