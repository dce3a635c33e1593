//! Host names in requests, and other headers that tell where a request comes from.

use http::header::HOST;
use http::{HeaderMap, Request};
use kvorum_options::Address;

/// Browsers say in this header how the page relates to the server. Pages cannot set it.
const FETCH_SITE: &str = "sec-fetch-site";
/// Browsers say in this header what the response is for. Pages cannot set it.
const FETCH_MODE: &str = "sec-fetch-mode";

/// The request's `Host` header, or else the authority of the URI.
pub(crate) fn host_of<B>(request: &Request<B>) -> Option<&str> {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    host.or_else(|| request.uri().authority().map(|authority| authority.as_str()))
}

/// Whether the browser says that the page called its own origin. Browsers say it only to `https://` and loopback.
pub(crate) fn is_same_origin(headers: &HeaderMap) -> bool {
    headers.get(FETCH_SITE).is_some_and(|site| site == "same-origin")
}

/// Whether the browser says that a page called its own origin, or that a window is loading this URL. Since browsers say so
/// only to `https://` and loopback, a request that arrives in plaintext under a domain name has passed an HTTPS proxy.
pub(crate) fn is_from_secure_page(headers: &HeaderMap) -> bool {
    is_same_origin(headers) || headers.get(FETCH_MODE).is_some_and(|mode| mode == "navigate")
}

/// Whether the browser says that no page of the called origin made the request.
pub(crate) fn is_from_other_site(headers: &HeaderMap) -> bool {
    headers.contains_key(FETCH_SITE) && !is_same_origin(headers)
}

/// Whether a proxy has marked the request. Many proxies add no header, so `false` does not prove a direct connection.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    let is_mark =
        |name: &str| name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "via" | "x-real-ip");
    headers.keys().any(|name| is_mark(name.as_str()))
}

/// Removes the port from `host:port`.
pub(crate) fn host_name(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => authority,
    }
}

/// Extracts the host from `http://host:port/`, in which all other parts are optional.
pub(crate) fn host_of_url(url: &str) -> &str {
    let authority = url.split_once("://").map_or(url, |(_, rest)| rest);
    host_name(authority.split('/').next().unwrap_or_default())
}

/// Whether `name` is `localhost` or a loopback address.
pub(crate) fn is_loopback(name: &str) -> bool {
    Address::new(name.trim_matches(['[', ']']), 0).is_loopback()
}

/// Whether `name` is `localhost` or any IP address, local or not. Such hosts are safe from DNS rebinding, which needs a
/// domain that the attacker controls.
pub(crate) fn is_of_this_machine(name: &str) -> bool {
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || bare.parse::<std::net::IpAddr>().is_ok()
}
