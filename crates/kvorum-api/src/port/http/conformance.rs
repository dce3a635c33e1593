//! What HTTP asks of every response, whichever service and whichever state of the member it comes from.

use http::header::{CONTENT_LENGTH, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use http_body::Body as _;
use tonic::body::Body;

/// About the time of an election, in seconds.
const RETRY_AFTER_S: &str = "1";

/// Completes a response. hyper leaves out the body of a response to HEAD only over HTTP/1.1.
#[inline]
pub(super) fn conform(response: &mut Response<Body>, is_head_over_http2: bool) {
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        let retry_after = response.headers_mut().entry(RETRY_AFTER);
        retry_after.or_insert(HeaderValue::from_static(RETRY_AFTER_S));
    }
    if is_head_over_http2 {
        let length = std::mem::take(response.body_mut()).size_hint().exact();
        if let Some(length) = length.filter(|_| response.status() != StatusCode::NOT_MODIFIED) {
            response.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
    }
}
