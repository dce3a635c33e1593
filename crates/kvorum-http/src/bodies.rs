//! Reads request bodies within a size limit and a deadline, and decodes keys in URL paths.

use std::time::Duration;

use http::Request;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use kvorum_api::context::Context;
use kvorum_api::member::{MemberApi, WIRE_OVERHEAD_BYTES};
use kvorum_api::memory::write_budget::{Arriving, discard_if_refused};
use kvorum_proto::Outcome;
use tokio::time::timeout_at;
use tonic::Status;

/// Maximum number of bytes that [`discard_body`] reads from the body of a rejected request.
const DISCARDED_BYTES_MAX: usize = 64 * 1024;

/// Maximum time that [`discard_body`] spends reading the body of a rejected request.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a request failed.
pub(crate) enum Failed {
    Status(Status),
    /// The body is larger than this limit, in bytes.
    BodyTooLarge(usize),
    /// `If-Match` or `If-None-Match` is false.
    Precondition,
}

impl From<Status> for Failed {
    fn from(status: Status) -> Self {
        Failed::Status(status)
    }
}

impl Failed {
    /// Attaches the outcome of the failed write (not applied, or unknown) to the error.
    pub(crate) fn mark(self, outcome: Outcome) -> Self {
        match self {
            Failed::Status(status) => Failed::Status(outcome.mark(status)),
            // The other failures are always reported as not applied.
            refused => refused,
        }
    }
}

/// Reads and discards the body of a rejected request, so that the HTTP/1.1 connection can be reused. A large body is
/// left unread.
pub(crate) async fn discard_body(request: Request<Incoming>) {
    let is_small = http_body::Body::size_hint(request.body()).lower() <= DISCARDED_BYTES_MAX as u64;
    if request.version() < http::Version::HTTP_2 && is_small {
        let body = Limited::new(request.into_body(), DISCARDED_BYTES_MAX).collect();
        // An error or timeout only means that the connection is closed instead of reused.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, body).await;
    }
}

/// Decodes a key in a path: percent-encoded UTF-8. Slashes need not be encoded.
pub(crate) fn decode_key(path: &str) -> Result<String, Status> {
    let key = percent_decoded(path).and_then(|bytes| String::from_utf8(bytes).ok());
    key.ok_or_else(|| Status::invalid_argument("the key in the path is not percent-encoded UTF-8"))
}

/// `None` if a `%` lacks its two digits. Libraries keep such a `%`, so that one key would have two spellings.
pub(crate) fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        rest = tail;
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let digit = |at: usize| rest.get(at).and_then(|digit| char::from(*digit).to_digit(16));
        let (high, low) = (digit(0)?, digit(1)?);
        bytes.push((high * 16 + low) as u8);
        rest = &rest[2..];
    }
    Some(bytes)
}

/// Reads the whole body, within the request size limit and the deadline.
pub(crate) async fn whole_body(
    api: &MemberApi,
    body: Incoming,
    context: &Context,
) -> Result<bytes::Bytes, Failed> {
    let bytes_max = api.handle.limits().request_bytes_max + WIRE_OVERHEAD_BYTES;
    body_within(api, bytes_max, body, context).await
}

/// Reads the whole body, at most `bytes_max` bytes, within the deadline.
pub(crate) async fn body_within(
    api: &MemberApi,
    bytes_max: usize,
    body: Incoming,
    context: &Context,
) -> Result<bytes::Bytes, Failed> {
    // Check `Content-Length` before reading. Reading would send `100 Continue` to a client that waits for it, and the
    // client would then upload the oversized body.
    if http_body::Body::size_hint(&body).lower() > bytes_max as u64 {
        return Err(Failed::BodyTooLarge(bytes_max));
    }
    let mut body = Limited::new(Arriving::new(body, &api.writes), bytes_max);
    let deadline = context.deadline.into();
    let failure = match timeout_at(deadline, (&mut body).collect()).await {
        Ok(Ok(whole)) => return Ok(whole.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(Failed::BodyTooLarge(bytes_max)),
        Ok(Err(error)) => match error.downcast::<Status>() {
            Ok(refused) => *refused,
            Err(error) => Status::invalid_argument(format!("cannot read the body: {error}")),
        },
        Err(_) => Status::deadline_exceeded("the body did not arrive in time"),
    };
    // After the deadline, the client gets the response although it is still sending.
    let _ = timeout_at(deadline, discard_if_refused(&mut body, failure.code())).await;
    Err(failure.into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn keys_in_paths() {
        let check = |path: &str, expected: Option<&str>| {
            assert_eq!(decode_key(path).ok().as_deref(), expected, "{path}");
        };
        check("", Some(""));
        check("a", Some("a"));
        check("usr/bin/env", Some("usr/bin/env"));
        check("a%2Fb%20c", Some("a/b c"));
        check("%C3%A9", Some("é"));
        check("a+b", Some("a+b"));
        for bad in ["%", "%4", "%4g", "%ff", "a%C3"] {
            check(bad, None);
        }
    }
}
