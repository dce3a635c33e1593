//! The web console: the embedded files of `console/`, and the list of members that the page loads.
//!
//! A member serves the console under [`PATH`] on its client port. [`ui`] is a separate server for the same files.

pub mod demo;
mod files;
pub mod ui;

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use kvorum_api::names::member_name;
use kvorum_api::port::plain;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_replica::ReplicaStatus;
use serde::{Deserialize, Serialize};
use tonic::body::Body;

use self::files::{FILES, content_type};
use crate::certificate;
use crate::hosts::host_of;

/// The path of the console on a member's client port.
pub const PATH: &str = "/console/";
/// The path of the member list, relative to the console.
pub const CONFIG: &str = "config.json";

/// The content security policy. The page loads only embedded files, but may call members at any address.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src *; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A member in the list that the console shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// The member's name.
    pub name: String,
    /// `host:port`, for display.
    pub address: String,
    /// The URL prefix for the console's requests to this member, normally the member's client URL. The member that
    /// serves the console has an empty prefix. With `kvorum ui`, which proxies all requests, the prefix is
    /// `/via/host:port`.
    pub base: String,
}

/// Returns an embedded file by its path. The empty path means `index.html`. `None` if there is no such file.
pub fn file(path: &str) -> Option<Response<Body>> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, content) = FILES.iter().find(|(name, _)| *name == path)?;
    let mut response = Response::new(Body::new(Full::new(Bytes::from_static(content))));
    let headers: [(HeaderName, &'static str); 5] = [
        (CONTENT_TYPE, content_type(path)),
        // Make the browser revalidate each file, so that it does not mix old and new files after an upgrade.
        (CACHE_CONTROL, "no-cache"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    for (name, value) in headers {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    Some(response)
}

/// The response to a request for [`CONFIG`]: the member list.
pub fn config(members: &[Shown]) -> Response<Body> {
    uncached(StatusCode::OK, &serde_json::json!({ "members": members }))
}

/// A JSON response that the browser does not store.
fn uncached(status: StatusCode, body: &serde_json::Value) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(body.to_string()))));
    *response.status_mut() = status;
    for (name, value) in [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Serves a request under [`PATH`]; `None` if the path does not belong to the console.
pub(crate) fn answer<B>(handle: &ReplicaHandle, request: &Request<B>, path: &str) -> Option<Response<Body>> {
    let is_door = matches!(path, "/" | "/console");
    let below = path.strip_prefix(PATH);
    if !is_door && below.is_none() {
        return None;
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut response = plain(405, "only GET is allowed here\n");
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Some(response);
    }
    Some(match below {
        None => {
            let mut response = plain(303, "the console is at /console/\n");
            // Relative, because a proxy may offer this member below a path.
            let location = HeaderValue::from_static(PATH.trim_start_matches('/'));
            response.headers_mut().insert(http::header::LOCATION, location);
            response
        }
        Some(CONFIG) => own_config(handle, request),
        Some(path) => file(path)
            .unwrap_or_else(|| plain(StatusCode::NOT_FOUND.as_u16(), "no such file in the console\n")),
    })
}

/// The members, this member's own URL for a page behind a balancer, whether it requires a login, and the user of the caller's
/// certificate.
fn own_config<B>(handle: &ReplicaHandle, request: &Request<B>) -> Response<Body> {
    let status = handle.status();
    let host = host_of(request).unwrap_or_default();
    let auth = handle.state().auth();
    let mut config = serde_json::json!({
        "members": members(&status, &handle.identity().founders, host),
        "own_url": client_url(&status, status.id),
        "requires_login": auth.is_enabled(),
    });
    // A certificate may only open the connection. Its holder then logs in with a password.
    if let Some(user) =
        certificate::user_of(request).filter(|user| auth.is_enabled() && auth.user(user).is_ok())
    {
        config["certificate_user"] = user.as_ref().into();
    }
    uncached(StatusCode::OK, &config)
}

/// Empty if the member has not published one.
fn client_url(status: &ReplicaStatus, id: u64) -> &str {
    let record = status.cluster.members.get(&id);
    let url = record.and_then(|record| record.client_urls.first());
    url.map_or("", |url| url.trim_end_matches('/'))
}

/// The members that the console can call, sorted by name. The local member is shown with the address `host`.
fn members(status: &ReplicaStatus, initial_members: &BTreeMap<u64, String>, host: &str) -> Vec<Shown> {
    let shown = |id: u64| {
        let url = client_url(status, id);
        let address = url.split_once("://").map_or(url, |(_, address)| address);
        Shown {
            name: member_name(status, initial_members, id),
            address: if id == status.id { host } else { address }.to_owned(),
            base: if id == status.id { "" } else { url }.to_owned(),
        }
    };
    let ids = status.configuration.members();
    let others = ids.iter().copied().filter(|id| *id != status.id).map(shown);
    // The console cannot call members that have not published a client URL yet.
    let reachable = others.filter(|member| !member.base.is_empty());
    let mut all: Vec<Shown> = std::iter::once(shown(status.id)).chain(reachable).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The page sends a token with each request. A cookie would be unsafe, because browsers also attach cookies to
    /// requests from foreign pages.
    #[test]
    fn the_page_runs_and_loads_only_what_is_embedded_and_has_no_cookies() {
        for (path, ..) in FILES {
            let response = file(path).unwrap();
            let headers = response.headers();
            assert_eq!(headers[CONTENT_SECURITY_POLICY], POLICY, "{path}");
            assert_eq!(headers[X_CONTENT_TYPE_OPTIONS], "nosniff", "{path}");
            assert!(!headers.contains_key(http::header::SET_COOKIE), "{path}");
        }
        let rules: Vec<&str> = POLICY.split("; ").collect();
        for rule in [
            "default-src 'none'",
            "script-src 'self'",
            "style-src 'self'",
            "img-src 'self'",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        ] {
            assert!(rules.contains(&rule), "{rule}");
        }
        for name in ["index.html", "style.css"] {
            let (.., content) = FILES.iter().find(|(path, ..)| *path == name).unwrap();
            let text = std::str::from_utf8(content).unwrap();
            assert!(!text.contains("//"), "{name} contains a URL");
        }
    }

    #[test]
    fn files_by_path() {
        let kind = |path| file(path).unwrap().headers()[CONTENT_TYPE].clone();
        assert_eq!(kind(""), "text/html; charset=utf-8");
        assert_eq!(kind("vendor/htm.mjs"), "text/javascript; charset=utf-8");
        for absent in ["/", "..", "vendor/", "vendor/../index.html", "README.md"] {
            assert!(file(absent).is_none(), "{absent}");
        }
    }
}
