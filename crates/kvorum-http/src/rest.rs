//! The REST API. It serves `/v1` for applications, the routes of the replaced systems (see [`crate::compat`]), `/metrics`, and an
//! OpenAPI description of all routes. `/livez`, `/readyz` and `/version` work as in etcd. `/health` returns the fields of both
//! etcd and raft-kv-store.
//!
//! [`table`] lists all routes. The response to a failed write has the header `kvorum-outcome`, which says whether the
//! write may have been applied.

mod cors;
mod health;
mod table;

use std::sync::Arc;

use http::header::{ALLOW, CONTENT_ENCODING, CONTENT_TYPE, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use kvorum_api::context::{
    CertificateUser, IDEMPOTENCY_KEY, outcome_of_early_refusal, timeout_of, unsupported_idempotency_key,
};
use kvorum_api::grpc::routes::{Answering, HttpCall, Rest, Services};
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::reads::blocking;
use kvorum_api::names::storage_version;
use kvorum_api::port::{Secured, plain};
use kvorum_api::replica::need::Need;
use kvorum_raft::Role;
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use self::cors::Caller;
use self::health::{Probe, health, primary};
use self::table::{Endpoint, Found};
pub(crate) use self::table::{is_for_keys, is_health_check};
use crate::answers::{error_response, in_json_text, json_response};
use crate::bodies::{Failed, discard_body};
use crate::compat::{dist_kv, raft_kv, raft_kv_store};
use crate::gateway::{Gateway, asks_for_websocket, method_of};
use crate::hosts::host_of;
use crate::v1::{self, Failure, Kind};
use crate::{certificate, console, login};

/// The REST API of a member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RestApi(Arc<Inner>);

struct Inner {
    api: MemberApi,
    services: Services,
    gateway: Gateway,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inner")
            .field("core", &self.api)
            .finish_non_exhaustive()
    }
}

impl RestApi {
    /// Creates the API. The JSON gateway and `/v1` call `services`.
    pub fn of(api: MemberApi, services: Services) -> Self {
        let gateway = Gateway::of(api.clone(), services.clone());
        RestApi(Arc::new(Inner {
            api,
            services,
            gateway,
        }))
    }
}

impl Rest for RestApi {
    fn call(&self, request: Request<Incoming>) -> Answering {
        let inner = self.0.clone();
        Box::pin(async move {
            let method = request.method().clone();
            let is_from_console = login::is_from_console(request.headers());
            // The wait for a lock says nothing about the latency of writes.
            let waits =
                method == Method::POST && asked("POST", request.uri().path()).is_some_and(HttpCall::waits);
            let counted_as = (!waits).then_some(&method);
            let response = inner.api.metrics.rest(counted_as, route(&inner, request)).await;
            match is_from_console {
                true => login::without_challenge(response),
                false => response,
            }
        })
    }

    fn asked(&self, method: &str, path: &str) -> Option<HttpCall> {
        asked(method, path)
    }
}

fn asked(method: &str, path: &str) -> Option<HttpCall> {
    match method_of(path) {
        Some((service, method)) => Some(HttpCall::Method(service, method)),
        None => table::call_of(method, path),
    }
}

/// The paths of the JSON gateway that etcd lacks.
const OWN_METHODS: &str = "/v3/kvorum/";

/// The OpenAPI 3 description of all REST routes.
pub(crate) const OPENAPI: &str = include_str!("rest/openapi.json");

async fn route(inner: &Inner, mut request: Request<Incoming>) -> Response<Body> {
    let api = &inner.api;
    let path = request.uri().path().to_owned();
    if api.options.compat.health_as_etcd
        && request.method() == Method::OPTIONS
        && !cors::is_preflight(&request)
    {
        // As in etcd, OPTIONS succeeds for any path, so that HAProxy's default health check (`OPTIONS /`) passes.
        return plain(200, "");
    }
    let (endpoint, parameter) = match table::find(request.method().as_str(), &path) {
        Found::Endpoint(endpoint, parameter) => (endpoint, Some(parameter)),
        Found::OtherMethods(endpoint) => (endpoint, None),
        Found::Nothing => {
            let answer = page(api, &request, &path);
            discard_body(request);
            return answer;
        }
    };
    let in_its_form = |failed: Failed| match endpoint {
        Endpoint::V1(_) => v1::refusal(failed.into(), true),
        _ if endpoint.answers_in_text() => dist_kv::Failure::from(failed).into_response(),
        _ => error_response(failed),
    };
    let caller = {
        let status = api.handle.status();
        let members = status.cluster.members.values();
        let urls = members.flat_map(|record| record.client_urls.iter().map(String::as_str));
        cors::caller(
            request.headers(),
            host_of(&request),
            request.extensions().get::<Secured>().is_some(),
            &api.options.compat.cors,
            urls,
        )
    };
    let is_route_of_etcd =
        endpoint.is_of_etcd() || (endpoint == Endpoint::Gateway && !path.starts_with(OWN_METHODS));
    let is_open_as_in_etcd = api.options.etcd.allows_any_origin && is_route_of_etcd;
    let caller = match caller {
        Caller::Allowed(_) | Caller::Foreign if is_open_as_in_etcd => {
            Caller::Allowed(HeaderValue::from_static("*"))
        }
        caller => caller,
    };
    // Treat a websocket handshake as a write: it is a GET request, but the websocket can then carry writes.
    let is_safe = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS)
        && !asks_for_websocket(request.headers());
    if caller == Caller::Foreign && !is_safe {
        let text = "pages of other origins cannot write; start the member with --cors ORIGIN to allow one";
        let refused = outcome_of_early_refusal(request.headers()).mark(Status::permission_denied(text));
        discard_body(request);
        return in_its_form(refused.into());
    }
    if let Some((status, text)) = unsupported_coding(request.headers(), is_safe) {
        let refused = outcome_of_early_refusal(request.headers()).mark(Status::invalid_argument(text));
        let mut response = in_its_form(refused.into());
        *response.status_mut() = status;
        discard_body(request);
        return response;
    }
    if certificate::is_wanted(request.headers())
        && let Some(user) = certificate::user_of(&request)
    {
        request.extensions_mut().insert(CertificateUser(user));
    }
    let origin = match caller {
        Caller::Allowed(origin) if endpoint.is_for_pages() => Some(origin),
        _ => None,
    };
    let mut response = match (endpoint, parameter) {
        _ if origin.is_some() && cors::is_preflight(&request) => cors::preflight(&path),
        (_, Some(_))
            if !is_safe
                && !endpoint.takes_idempotency_key()
                && request.headers().contains_key(IDEMPOTENCY_KEY) =>
        {
            let refused = outcome_of_early_refusal(request.headers()).mark(unsupported_idempotency_key());
            discard_body(request);
            in_its_form(refused.into())
        }
        // Pass every HTTP method to the gateway: its routes use POST, but a websocket handshake uses GET.
        (Endpoint::Gateway, _) => inner.gateway.answer(&path, request).await,
        // Boxed, so that the future of other requests stays small.
        (Endpoint::V1(route), Some(name)) => {
            Box::pin(v1::answer(api, &inner.services, route, name, request)).await
        }
        (_, Some(parameter)) => answer(api, endpoint, parameter, request).await,
        (_, None) => {
            discard_body(request);
            not_allowed(api, endpoint, &table::methods(&path))
        }
    };
    if let Some(origin) = origin {
        cors::allow(&mut response, &path, origin);
    }
    response
}

/// The refusal of a body that is compressed or otherwise encoded. hyper removes only the last transfer coding, `chunked`.
fn unsupported_coding(headers: &HeaderMap, is_safe: bool) -> Option<(StatusCode, &'static str)> {
    let is = |coding: &HeaderValue, name: &str| coding.as_bytes().eq_ignore_ascii_case(name.as_bytes());
    let mut of_transfer = headers.get_all(TRANSFER_ENCODING).into_iter();
    if of_transfer.next().is_some_and(|coding| !is(coding, "chunked")) || of_transfer.next().is_some() {
        let text = "this Transfer-Encoding is not supported; send the body only as `chunked`, or with Content-Length";
        return Some((StatusCode::NOT_IMPLEMENTED, text));
    }
    let mut of_content = headers.get_all(CONTENT_ENCODING).into_iter();
    let text = "Content-Encoding is not supported; send the body without it";
    (!is_safe && of_content.any(|coding| !is(coding, "identity")))
        .then_some((StatusCode::UNSUPPORTED_MEDIA_TYPE, text))
}

/// Handles a path outside the API: serves the console, or returns "not found".
fn page(api: &MemberApi, request: &Request<Incoming>, path: &str) -> Response<Body> {
    if path.starts_with(v1::PREFIX) {
        return v1::no_such_route(path);
    }
    console::answer(&api.handle, request, path).unwrap_or_else(|| match api.options.compat.errors_as_text {
        true => dist_kv::no_such_page(),
        false => error_response(Status::not_found("Not Found").into()),
    })
}

async fn answer(
    api: &MemberApi,
    endpoint: Endpoint,
    parameter: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    let in_json = |answer: Result<Response<Body>, Failed>| answer.unwrap_or_else(error_response);
    let in_text = |answer: Result<Response<Body>, dist_kv::Failure>| {
        answer.unwrap_or_else(dist_kv::Failure::into_response)
    };
    let query = request.uri().query().unwrap_or("").to_owned();
    let deadline = api.handle.deadline(timeout_of(request.headers()));
    if endpoint.needs_state()
        && let Err(refused) = api.handle.require(Need::STATE, deadline).await
        && !(endpoint.answers_in_doubt() && api.handle.is_in_doubt())
    {
        let refused = Status::from(refused);
        discard_body(request);
        return match endpoint.answers_in_text() {
            true => in_text(Err(Failed::from(refused).into())),
            false => in_json(Err(refused.into())),
        };
    }
    match endpoint {
        Endpoint::KvGet => in_json(raft_kv::rest_get(api, &request, parameter).await),
        Endpoint::KvSet => in_json(raft_kv::rest_set(api, request).await),
        Endpoint::KvDelete => in_json(raft_kv::rest_delete(api, &request, parameter).await),
        Endpoint::RaftInfo => in_json(raft_kv::rest_info(api, &request).await),
        Endpoint::KeyCreate => in_text(dist_kv::create(api, request).await),
        Endpoint::KeyGet => in_text(dist_kv::get(api, &request, parameter).await),
        Endpoint::KeyDelete => in_text(dist_kv::delete(api, &request, parameter).await),
        Endpoint::Hello => dist_kv::hello(),
        Endpoint::RegisterFollower => in_text(dist_kv::register(api, request).await),
        Endpoint::Batch => in_json(raft_kv_store::rest_batch(api, request).await),
        Endpoint::Status => in_json(raft_kv_store::rest_status(api, &request).await),
        Endpoint::Health => health(api, &query).await,
        // `/livez/` and `/readyz/` return 404, because the name of a health check must follow the slash.
        Endpoint::Livez | Endpoint::Readyz if request.uri().path().ends_with('/') => dist_kv::no_such_page(),
        Endpoint::Livez => Probe::Livez.answer(api, parameter, &query).await,
        Endpoint::Readyz => Probe::Readyz.answer(api, parameter, &query).await,
        Endpoint::Primary => primary(api).await,
        Endpoint::Version => json_response(StatusCode::OK, &version(api)),
        Endpoint::Metrics => metrics(api).await,
        Endpoint::DebugVars => json_response(StatusCode::OK, &debug_vars(api)),
        Endpoint::OpenApi => in_json_text(OPENAPI),
        Endpoint::Gateway | Endpoint::V1(_) => unreachable!("these handle their requests themselves"),
    }
}

fn version(api: &MemberApi) -> serde_json::Value {
    let storage = storage_version(&api.options.etcd.version);
    json!({
        "etcdserver": &api.options.etcd.version,
        "etcdcluster": storage,
        "storage": storage,
        "kvorum": env!("CARGO_PKG_VERSION"),
    })
}

/// The response of `/debug/vars`. Of etcd's variables, it contains only `cmdline` and `raft.status`.
fn debug_vars(api: &MemberApi) -> serde_json::Value {
    let status = api.handle.status();
    let hex = |id: u64| format!("{id:x}");
    let state = match status.role {
        Role::Leader => "StateLeader",
        Role::Follower => "StateFollower",
        Role::Candidate => "StateCandidate",
        Role::PreCandidate => "StatePreCandidate",
    };
    json!({
        "cmdline": [env!("CARGO_PKG_NAME").split('-').next()],
        "raft.status": {
            "id": hex(status.id),
            "term": status.term,
            "commit": status.commit,
            "lead": hex(status.leader),
            "raftState": state,
            "applied": status.applied,
            "leadtransferee": hex(status.transferring_to),
        },
    })
}

/// Renders the metrics on a blocking thread, because rendering reads files in `/proc`.
async fn metrics(api: &MemberApi) -> Response<Body> {
    let shared = api.clone();
    let render = move || {
        let mut memory = kvorum_api::metrics::Exposition::default();
        shared.reads.memory().render(&mut memory);
        shared.render_limits(&mut memory);
        shared
            .metrics
            .render(&shared.handle, &shared.options.etcd.version)
            + &memory.into_text()
    };
    let page = match blocking(render).await {
        Ok(page) => page,
        Err(status) => return error_response(status.into()),
    };
    let mut response = plain(200, page);
    let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

fn not_allowed(api: &MemberApi, endpoint: Endpoint, allowed: &str) -> Response<Body> {
    let in_text = api.options.compat.errors_as_text || endpoint.answers_in_text() || endpoint.is_of_etcd();
    let status = Status::unimplemented("Method Not Allowed");
    let mut response = match endpoint {
        Endpoint::V1(_) => {
            let text = format!("this route has no such method; use one of {allowed}");
            v1::refusal(Failure::new(Kind::MethodNotAllowed, text), false)
        }
        _ if in_text => dist_kv::Failure::from(status).into_response(),
        _ => error_response(status.into()),
    };
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(
        ALLOW,
        HeaderValue::from_str(allowed).expect("method names are tokens"),
    );
    response
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn what_requests_ask_for() {
        for (method, path, expected) in [
            (
                "POST",
                "/v3/kv/put",
                Some(HttpCall::Method("etcdserverpb.KV", "Put")),
            ),
            // A websocket is opened with GET.
            (
                "GET",
                "/v3/watch",
                Some(HttpCall::Method("etcdserverpb.Watch", "Watch")),
            ),
            ("POST", "/kv", Some(HttpCall::Route("POST", "/kv"))),
            ("DELETE", "/kv/a/b", Some(HttpCall::Route("DELETE", "/kv/{key}"))),
            ("HEAD", "/key/a", Some(HttpCall::Route("GET", "/key/{id}"))),
            (
                "PUT",
                "/v1/leases/1f",
                Some(HttpCall::Method("etcdserverpb.Lease", "LeaseKeepAlive")),
            ),
            ("POST", "/v3/nothing", None),
            ("POST", "/nothing", None),
        ] {
            assert_eq!(asked(method, path), expected, "{method} {path}");
        }
    }
}
