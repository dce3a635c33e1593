//! Tells the console that it must log in, without the status 401.
//!
//! A proxy in front of the console may have a login of its own. A browser takes each 401 as the refusal of that password,
//! forgets it, and asks the user again.

use http::header::WWW_AUTHENTICATE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};

/// The console sends this header to the server of its page.
const CONSOLE: &str = "kvorum-console";
/// Marks a 403 that stands for a 401.
const LOGIN: &str = "kvorum-login";

pub(crate) fn is_from_console(headers: &HeaderMap) -> bool {
    headers.contains_key(CONSOLE)
}

pub(crate) fn without_challenge<B>(mut response: Response<B>) -> Response<B> {
    if response.status() == StatusCode::UNAUTHORIZED {
        *response.status_mut() = StatusCode::FORBIDDEN;
        let headers = response.headers_mut();
        headers.remove(WWW_AUTHENTICATE);
        headers.insert(LOGIN, HeaderValue::from_static("required"));
    }
    response
}
