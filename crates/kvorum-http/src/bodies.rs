//! Reads request bodies within their limits, and decodes keys in URL paths.

use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http::Request;
use http::request::Parts;
use http_body::Body;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use kvorum_api::context::{Context, timeout_of};
use kvorum_api::member::MemberApi;
use kvorum_api::memory::write_budget::Arriving;
use kvorum_api::methods::request_limits::ANONYMOUS_BYTES_MAX;
use kvorum_api::port::discard;
use kvorum_proto::Outcome;
use tokio::time::timeout_at;
use tonic::{Code, Status};

/// The error text for a body that has not arrived.
pub(crate) const LATE: &str = "the body did not arrive in time; send the request again";

/// Why a request failed.
pub(crate) enum Failed {
    Status(Status),
    /// The body is larger than this limit, in bytes.
    BodyTooLarge(usize),
    /// The client has stopped sending the body, or its own timeout has passed.
    BodyLate,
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

/// Drops the body of a refused request as it arrives.
pub(crate) fn discard_body(request: Request<Incoming>) {
    let (head, body) = request.into_parts();
    discard(&head, body);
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

/// Reads the whole body, at most `bytes_max` bytes, for as long as it makes progress. Only a known caller may send a large one.
///
/// The time of the upload counts against the caller's own timeout, but not against the request timeout.
pub(crate) async fn body_within(
    api: &MemberApi,
    bytes_max: usize,
    head: &Parts,
    mut body: Incoming,
    context: &mut Context,
) -> Result<Bytes, Failed> {
    let wanted = timeout_of(&head.headers).and_then(|timeout| Instant::now().checked_add(timeout));
    let read = read(api, bytes_max, &mut body, context);
    let read = match wanted {
        Some(wanted) => timeout_at(wanted.into(), read)
            .await
            .unwrap_or(Err(Failed::BodyLate)),
        None => read.await,
    };
    if matches!(read, Err(Failed::Status(_) | Failed::BodyTooLarge(_))) {
        discard(head, body);
    }
    let left = wanted.map(|wanted| wanted.saturating_duration_since(Instant::now()));
    context.deadline = api.handle.deadline(left);
    read
}

async fn read(
    api: &MemberApi,
    bytes_max: usize,
    body: &mut Incoming,
    context: &Context,
) -> Result<Bytes, Failed> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut body = Arriving::new(body, &api.writes);
    let (mut received, mut is_sender_known) = (Bytes::new(), false);
    loop {
        // The checks come before the first read, which sends `100 Continue` to a client that waits for it.
        let expected = announced.max(received.len());
        if expected > bytes_max {
            return Err(Failed::BodyTooLarge(bytes_max));
        }
        if expected > ANONYMOUS_BYTES_MAX && !is_sender_known {
            // Boxed, so that the future of a small put stays small.
            Box::pin(api.require_known_sender(context)).await?;
            is_sender_known = true;
        }

        let Some(frame) = body.frame().await else {
            return Ok(received);
        };
        let data = frame.map_err(unreadable)?.into_data().unwrap_or_default();
        received = joined(received, data, expected);
    }
}

/// Copies the pieces of a body together at once. Each piece that was kept would cost far more than its size, which may be one byte.
fn joined(received: Bytes, data: Bytes, expected: usize) -> Bytes {
    if received.is_empty() {
        return data;
    }
    let mut joined = BytesMut::from(received);
    joined.reserve(expected.saturating_sub(joined.len()));
    joined.extend_from_slice(&data);
    joined.freeze()
}

fn unreadable(error: Box<dyn std::error::Error + Send + Sync>) -> Failed {
    match error.downcast::<Status>() {
        Ok(silence) if silence.code() == Code::DeadlineExceeded => Failed::BodyLate,
        Ok(refused) => Failed::Status(*refused),
        Err(error) => Status::invalid_argument(format!("cannot read the body: {error}")).into(),
    }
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
