//! Checks HTTP requests before they reach the REST API, as etcd does. Rejects requests with an unknown host name, and
//! requests to the JSON gateway if it is disabled.
//!
//! The host check prevents DNS rebinding (CVE-2018-5702). In that attack, a malicious page's host name is pointed at
//! this server, so that the browser treats the page's requests as same-origin. The check applies only if allowed host
//! names are configured.

use http::Request;
use hyper::body::Incoming;
use kvorum_api::grpc::routes::{Answering, HttpCall, Rest};
use kvorum_port::Secured;
use kvorum_port::plain;

use crate::hosts::host_of;

/// The path prefix of etcd's JSON gateway.
const GATEWAY: &str = "/v3/";

/// Wraps a handler. Rejects requests with an unknown host name, and requests to the JSON gateway if it is disabled.
pub struct Guard<R> {
    inner: R,
    hosts: Vec<String>,
    gateway: bool,
}

impl<R> Guard<R> {
    /// `hosts` are the allowed host names. An empty list or `*` allows all. `gateway` enables the JSON gateway.
    pub fn new(inner: R, hosts: Vec<String>, gateway: bool) -> Self {
        Guard {
            inner,
            hosts,
            gateway,
        }
    }

    fn is_listed(&self, host: &str) -> bool {
        let is_it = |known: &String| known == "*" || known.eq_ignore_ascii_case(host);
        self.hosts.is_empty() || self.hosts.iter().any(is_it)
    }
}

impl<R: Rest> Rest for Guard<R> {
    fn call(&self, request: Request<Incoming>) -> Answering {
        let host = without_port(host_of(&request).unwrap_or_default());
        // Skip the host check over TLS. DNS rebinding fails there, because the attacker's host name is not in this
        // server's certificate.
        let is_secured = request.extensions().get::<Secured>().is_some();
        if !is_secured && !self.is_listed(host) {
            let text = misdirected(host);
            return Box::pin(async { plain(421, text) });
        }
        if !self.gateway && request.uri().path().starts_with(GATEWAY) {
            return Box::pin(async { plain(404, "404 page not found\n") });
        }
        self.inner.call(request)
    }

    fn asked(&self, method: &str, path: &str) -> Option<HttpCall> {
        self.inner.asked(method, path)
    }
}

fn without_port(host: &str) -> &str {
    let bare = match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => name,
        _ => host,
    };
    bare.trim_start_matches('[').trim_end_matches(']')
}

/// etcd's response text for a host name that is not allowed.
fn misdirected(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_without_their_ports() {
        for (host, expected) in [
            ("a.example:2379", "a.example"),
            ("a.example", "a.example"),
            ("[::1]:2379", "::1"),
            ("[::1]", "::1"),
            ("127.0.0.1:1", "127.0.0.1"),
            ("", ""),
        ] {
            assert_eq!(without_port(host), expected, "{host}");
        }
        let of = |hosts: &[&str]| Guard::new((), hosts.iter().map(|host| (*host).to_owned()).collect(), true);
        assert!(of(&[]).is_listed("x") && of(&["a", "*"]).is_listed("x"));
        assert!(of(&["a", "localhost"]).is_listed("LOCALHOST") && !of(&["a"]).is_listed("x"));
        assert!(!of(&["a"]).is_listed(""));
        assert!(misdirected("x").contains("--host-whitelist \"x\""));
    }
}
