//! Checks HTTP requests before they reach the REST API. Rejects requests with an unknown host name, and requests for keys if
//! etcd's JSON gateway is disabled.
//!
//! The host check prevents DNS rebinding (CVE-2018-5702). In that attack, a malicious page's host name is pointed at
//! this server, so that the browser treats the page's requests as same-origin. With etcd's flags, the check applies only
//! if allowed host names are configured, as in etcd. [`rebinding`] has the rule of `kvorum serve`.

mod rebinding;

use http::{Request, Response};
use hyper::body::Incoming;
use kvorum_api::context::outcome_of_early_refusal;
use kvorum_api::grpc::routes::{Answering, HttpCall, Rest};
use kvorum_api::member::MemberApi;
use kvorum_api::port::{Secured, plain};
use tonic::body::Body;

use crate::bodies::discard_body;
use crate::hosts::host_of;
use crate::rest::is_for_keys;
use crate::v1::{self, Failure, Kind};

/// Wraps a handler, and passes on only the requests that the member's options admit.
pub struct Guard<R> {
    inner: R,
    api: MemberApi,
}

impl<R> Guard<R> {
    /// Guards `inner` by the options and the state of `api`.
    pub fn new(inner: R, api: MemberApi) -> Self {
        Guard { inner, api }
    }

    /// The text of the response, if the request's host name is refused.
    fn host_refusal(&self, request: &Request<Incoming>) -> Option<String> {
        // DNS rebinding fails over TLS, because the attacker's host name is not in this server's certificate.
        if request.extensions().get::<Secured>().is_some() {
            return None;
        }
        let host = without_port(host_of(request).unwrap_or_default());
        if !is_listed(&self.api.options.etcd.hosts, host) {
            return Some(misdirected(host));
        }
        rebinding::refuses(&self.api, request, host).then(|| rebinding::refusal(host))
    }
}

impl<R: Rest> Rest for Guard<R> {
    fn call(&self, request: Request<Incoming>) -> Answering {
        if let Some(text) = self.host_refusal(&request) {
            return refusal(request, Kind::Misdirected, text.trim(), plain(421, text.clone()));
        }
        if !self.api.options.etcd.gateway && is_for_keys(request.uri().path()) {
            let text =
                "this member serves no keys over HTTP; use gRPC, or remove --enable-grpc-gateway=false";
            return refusal(
                request,
                Kind::NoSuchRoute,
                text,
                plain(404, "404 page not found\n"),
            );
        }
        self.inner.call(request)
    }

    fn asked(&self, method: &str, path: &str) -> Option<HttpCall> {
        self.inner.asked(method, path)
    }
}

/// Refuses a request to `/v1` in the form of that API, and any other one as etcd does.
fn refusal(request: Request<Incoming>, kind: Kind, text: &str, of_etcd: Response<Body>) -> Answering {
    let response = match request.uri().path().starts_with(v1::PREFIX) {
        true => {
            let outcome = outcome_of_early_refusal(request.headers());
            v1::refusal(
                Failure::new(kind, text).with_outcome(outcome),
                !request.method().is_safe(),
            )
        }
        false => of_etcd,
    };
    discard_body(request);
    Box::pin(std::future::ready(response))
}

/// etcd's rule: an empty list or `*` allows all names.
fn is_listed(hosts: &[String], host: &str) -> bool {
    let is_it = |known: &String| known == "*" || known.eq_ignore_ascii_case(host);
    hosts.is_empty() || hosts.iter().any(is_it)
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
        let of = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        assert!(is_listed(&[], "x") && is_listed(&of(&["a", "*"]), "x"));
        assert!(is_listed(&of(&["a", "localhost"]), "LOCALHOST") && !is_listed(&of(&["a"]), "x"));
        assert!(!is_listed(&of(&["a"]), ""));
        assert!(misdirected("x").contains("--host-whitelist \"x\""));
    }
}
