//! Cross-origin requests from web pages (CORS in the Fetch standard). A page served by any member is allowed, because
//! the console and raft-kv's web UI call all members. Other origins are allowed only if `--cors` lists them.
//!
//! A browser sends some writes without a preflight request, so CORS headers alone cannot stop them. Every route
//! therefore checks the origin of a write itself.
//!
//! In a DNS rebinding attack, the attacker points a page's host name at this server, so that the browser treats the
//! page's requests as same-origin. This server therefore counts a request as same-origin only if the host is an IP
//! address, is `localhost`, or appears in a member's client URL; or if the browser used TLS, for which the attacker would need
//! this server or its proxy to have a certificate for that name. Over plain HTTP, nothing tells another name from an attack.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use kvorum_options::LOOPBACK_ORIGINS;
use tonic::body::Body;

use super::table;
use crate::hosts::{host_name, host_of_url, is_loopback, is_of_this_machine, is_same_origin};

/// Request headers that pages may send, in addition to the headers that CORS always allows. Never add
/// [`crate::certificate::HEADER`].
const HEADERS: &str = "content-type, authorization, kvorum-session, kvorum-consistency, grpc-timeout, \
    kvorum-include-leased, token, grpc-metadata-token, grpc-metadata-kvorum-status-login, if-match, if-none-match, \
    last-event-id, idempotency-key";
/// Response headers that pages may read from `/v1`.
const EXPOSED_BY_V1: &str = "kvorum-outcome, kvorum-revision, etag, retry-after";
/// How long a browser may cache the response to a preflight request, in seconds.
const MAX_AGE: &str = "600";

/// The source of a request, according to its `Origin` header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// The request is same-origin, or has no `Origin` header (as with clients other than browsers).
    Own,
    /// The request comes from another origin that is allowed. Holds the value for `Access-Control-Allow-Origin`.
    Allowed(HeaderValue),
    /// The request comes from an origin that is not allowed.
    Foreign,
}

/// Classifies a request by its `Origin` header. `host` is the request's `Host` header, `is_secured` says whether it came
/// over TLS, `allowed` lists the origins from `--cors`, and `members` yields the client URLs of all members.
pub(super) fn caller<'a>(
    headers: &HeaderMap,
    host: Option<&str>,
    is_secured: bool,
    allowed: &[String],
    members: impl IntoIterator<Item = &'a str, IntoIter: Clone>,
) -> Caller {
    let Some(origin) = headers.get(ORIGIN) else {
        return Caller::Own;
    };
    let text = origin.to_str().unwrap_or_default();
    let of_origin = text.split_once("://").map(|(_, authority)| authority);
    let is_https = text.starts_with("https://");
    // A proxy may end TLS and rewrite `Host`. Then only the browser knows that the page called its own origin.
    let is_safe_name = is_https || of_origin.map(host_name).is_some_and(is_of_this_machine);
    if (is_safe_name && is_same_origin(headers)) || (is_https && is_secured && of_origin == host) {
        return Caller::Own;
    }
    let mut urls = members.into_iter();
    if let Some(name) = of_origin
        .filter(|authority| Some(*authority) == host)
        .map(host_name)
        && (is_of_this_machine(name)
            || urls
                .clone()
                .any(|url| host_of_url(url).eq_ignore_ascii_case(name)))
    {
        return Caller::Own;
    }
    if allowed.iter().any(|entry| entry == "*") {
        return Caller::Allowed(HeaderValue::from_static("*"));
    }
    let is_member = |url: &str| one_spelling(url.trim_end_matches('/')) == one_spelling(text);
    let is_local = of_origin.map(host_name).is_some_and(is_loopback);
    let is_listed = |entry: &String| match entry.as_str() {
        LOOPBACK_ORIGINS => is_local,
        entry => entry == text,
    };
    match allowed.iter().any(is_listed) || urls.any(is_member) {
        true => Caller::Allowed(origin.clone()),
        false => Caller::Foreign,
    }
}

/// Normalizes an origin for comparison: lower case, with `127.0.0.1` in place of `localhost` or `[::1]`.
fn one_spelling(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    for name in ["localhost", "[::1]"] {
        if let Some((scheme, port)) = origin.split_once(&format!("://{name}:")) {
            return format!("{scheme}://127.0.0.1:{port}");
        }
    }
    origin
}

pub(super) fn is_preflight<B>(request: &Request<B>) -> bool {
    request.method() == Method::OPTIONS && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// The response to a preflight request for `path`. The caller adds the allowed origin with [`allow`].
pub(super) fn preflight(path: &str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let methods = HeaderValue::from_str(&table::methods(path)).expect("method names are tokens");
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(HEADERS));
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(MAX_AGE));
    response
}

/// Allows pages from `origin` to read the response, including the `kvorum-outcome` header of a failed write.
pub(super) fn allow(response: &mut Response<Body>, path: &str, origin: HeaderValue) {
    let headers = response.headers_mut();
    if origin != "*" {
        headers.insert(VARY, HeaderValue::from_static("origin"));
    }
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    let exposed = match path.starts_with(crate::v1::PREFIX) {
        true => EXPOSED_BY_V1,
        false => kvorum_proto::OUTCOME,
    };
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(exposed));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn whose_page_calls() {
        let check = |origin: Option<&str>, allowed: &[&str], expected: Caller| {
            let mut headers = HeaderMap::new();
            if let Some(origin) = origin {
                headers.insert(ORIGIN, origin.parse().unwrap());
            }
            let allowed: Vec<String> = allowed.iter().map(|entry| (*entry).to_owned()).collect();
            let members = ["http://127.0.0.1:7401", "http://127.0.0.1:7402/"];
            let found = caller(&headers, Some("127.0.0.1:7401"), false, &allowed, members);
            assert_eq!(found, expected, "{origin:?}");
        };
        let as_given = |origin: &'static str| Caller::Allowed(HeaderValue::from_static(origin));
        check(None, &[], Caller::Own);
        check(Some("http://127.0.0.1:7401"), &[], Caller::Own);
        check(
            Some("http://127.0.0.1:7402"),
            &[],
            as_given("http://127.0.0.1:7402"),
        );
        check(
            Some("http://localhost:7402"),
            &[],
            as_given("http://localhost:7402"),
        );
        for foreign in [
            "http://evil.example",
            "null",
            "",
            "http://127.0.0.1:7403",
            "http://127.0.0.1",
        ] {
            check(Some(foreign), &["http://a.example"], Caller::Foreign);
            check(Some(foreign), &["*"], as_given("*"));
        }
        for local in ["http://localhost:3000", "http://127.0.0.1", "https://[::1]:8443"] {
            check(Some(local), &[LOOPBACK_ORIGINS], as_given(local));
        }
        for foreign in ["http://localhost.example", "http://10.0.0.1:3000", "null"] {
            check(Some(foreign), &[LOOPBACK_ORIGINS], Caller::Foreign);
        }
        check(
            Some("http://a.example"),
            &["http://a.example"],
            as_given("http://a.example"),
        );
    }

    #[test]
    fn a_page_under_another_name_is_ours_if_the_browser_used_tls() {
        let is_own = |origin: &str, site: Option<&str>, host: &str, is_secured: bool| {
            let mut headers = HeaderMap::new();
            headers.insert(ORIGIN, origin.parse().unwrap());
            if let Some(site) = site {
                headers.insert("sec-fetch-site", site.parse().unwrap());
            }
            caller(&headers, Some(host), is_secured, &[], []) == Caller::Own
        };
        let same = Some("same-origin");
        assert!(is_own("https://kv.example", None, "kv.example", true));
        assert!(is_own("https://kv.example", same, "kv.example", false));
        assert!(is_own("https://kv.example", same, "upstream", false));
        assert!(is_own("http://localhost:8080", same, "upstream", false));

        assert!(!is_own("http://kv.example", same, "kv.example", false));
        // A proxy may use TLS although the browser did not.
        assert!(!is_own("http://kv.example", None, "kv.example", true));
        assert!(!is_own("https://kv.example", None, "kv.example", false));
        for site in [None, Some("same-site"), Some("cross-site")] {
            assert!(!is_own("https://other.example", site, "kv.example", true));
        }
    }

    /// The attacker's page is loaded from evil.example, whose DNS entry then changes to this server's address. The
    /// browser treats the page's requests as same-origin.
    #[test]
    fn a_name_that_points_here_is_not_ours() {
        let check = |authority: &str, allowed: &[&str], expected: Caller| {
            let mut headers = HeaderMap::new();
            let origin: HeaderValue = format!("http://{authority}").parse().unwrap();
            headers.insert(ORIGIN, origin.clone());
            let allowed: Vec<String> = allowed.iter().map(|entry| (*entry).to_owned()).collect();
            let members = ["http://127.0.0.1:7401", "http://Kv.example:7402/"];
            let found = caller(&headers, Some(authority), false, &allowed, members);
            assert_eq!(found, expected, "{authority}");
        };
        for own in [
            "127.0.0.1:7401",
            "10.1.2.3:80",
            "10.1.2.3",
            "[::1]:7401",
            "[fd00::1]",
            "localhost:7401",
            "localhost",
            "kv.example:7402",
            "kv.example",
        ] {
            check(own, &[], Caller::Own);
        }
        for foreign in [
            "evil.example:7401",
            "evil.example",
            "127.0.0.1.evil.example:7401",
            "localhost.evil.example:7401",
            "kv.example.evil.example:7402",
            "",
        ] {
            check(foreign, &["http://a.example"], Caller::Foreign);
        }
        let listed = Caller::Allowed(HeaderValue::from_static("http://proxy.example"));
        check("proxy.example", &["http://proxy.example"], listed);
    }
}
