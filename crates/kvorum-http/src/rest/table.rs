//! All REST routes. `openapi.json` in this directory describes the same routes, and a test compares the two.

use kvorum_api::grpc::routes::HttpCall;

use crate::v1::Route;

/// The handler of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Endpoint {
    KvGet,
    KvSet,
    KvDelete,
    RaftInfo,
    KeyCreate,
    KeyGet,
    KeyDelete,
    Hello,
    RegisterFollower,
    Batch,
    Health,
    Livez,
    Readyz,
    Primary,
    Status,
    Version,
    Metrics,
    DebugVars,
    OpenApi,
    Gateway,
    V1(Route),
}

impl Endpoint {
    /// Whether the endpoint belongs to the API of dist-kv-store, which returns errors as plain text.
    pub(super) fn answers_in_text(self) -> bool {
        use Endpoint::*;
        matches!(self, KeyCreate | KeyGet | KeyDelete | Hello | RegisterFollower)
    }

    /// Whether this is one of etcd's monitoring endpoints, such as `/health`. These endpoints return the errors "not
    /// found" and "method not allowed" as plain text.
    pub(super) fn is_of_etcd(self) -> bool {
        use Endpoint::*;
        matches!(self, Health | Livez | Readyz | Version | Metrics | DebugVars)
    }

    /// Whether the handler reads this member's state itself, or checks the caller before the body. Such a request must first wait
    /// until the member has caught up after its start. The JSON gateway and `/v1` leave that to their calls.
    pub(super) fn needs_state(self) -> bool {
        use Endpoint::*;
        matches!(
            self,
            KvGet
                | KvSet
                | KvDelete
                | RaftInfo
                | KeyCreate
                | KeyGet
                | KeyDelete
                | RegisterFollower
                | Batch
                | Status
        )
    }

    /// Whether a write may have an `Idempotency-Key`.
    pub(super) fn takes_idempotency_key(self) -> bool {
        matches!(self, Endpoint::V1(route) if route.takes_idempotency_key())
    }

    /// Whether a member answers while no quorum confirms the end of its log, as it does for the status in gRPC.
    pub(super) fn answers_in_doubt(self) -> bool {
        matches!(self, Endpoint::RaftInfo | Endpoint::Status)
    }

    /// Whether the endpoint supports cross-origin requests, which applications, the console and raft-kv's web UI need.
    pub(super) fn is_for_pages(self) -> bool {
        use Endpoint::*;
        matches!(
            self,
            KvGet | KvSet | KvDelete | RaftInfo | Status | Gateway | V1(_)
        )
    }
}

/// The routes, as (HTTP method, path, handler). A final `{…}` matches the rest of the path, including slashes. GET
/// routes also handle HEAD.
pub(super) const TABLE: &[(&str, &str, Endpoint)] = &[
    ("GET", "/v1/keys/{key}", Endpoint::V1(Route::Get)),
    ("PUT", "/v1/keys/{key}", Endpoint::V1(Route::Put)),
    ("DELETE", "/v1/keys/{key}", Endpoint::V1(Route::Delete)),
    ("GET", "/v1/keys", Endpoint::V1(Route::GetOrList)),
    ("PUT", "/v1/keys", Endpoint::V1(Route::Put)),
    ("DELETE", "/v1/keys", Endpoint::V1(Route::Delete)),
    ("POST", "/v1/txn", Endpoint::V1(Route::Txn)),
    ("GET", "/v1/watch", Endpoint::V1(Route::Watch)),
    ("POST", "/v1/leases", Endpoint::V1(Route::Grant)),
    ("GET", "/v1/leases/{id}", Endpoint::V1(Route::Inspect)),
    ("PUT", "/v1/leases/{id}", Endpoint::V1(Route::Renew)),
    ("DELETE", "/v1/leases/{id}", Endpoint::V1(Route::Revoke)),
    ("GET", "/v1/locks/{name}", Endpoint::V1(Route::Holder)),
    ("POST", "/v1/locks/{name}", Endpoint::V1(Route::Lock)),
    ("DELETE", "/v1/locks/{name}", Endpoint::V1(Route::Unlock)),
    ("GET", "/v1/locks", Endpoint::V1(Route::Holder)),
    ("POST", "/v1/locks", Endpoint::V1(Route::Lock)),
    ("DELETE", "/v1/locks", Endpoint::V1(Route::Unlock)),
    ("POST", "/v1/login", Endpoint::V1(Route::Login)),
    ("POST", "/v1/logout", Endpoint::V1(Route::Logout)),
    ("GET", "/kv/{key}", Endpoint::KvGet),
    ("DELETE", "/kv/{key}", Endpoint::KvDelete),
    ("POST", "/kv", Endpoint::KvSet),
    ("GET", "/raft/info", Endpoint::RaftInfo),
    ("GET", "/key/{id}", Endpoint::KeyGet),
    ("DELETE", "/key/{id}", Endpoint::KeyDelete),
    ("POST", "/key", Endpoint::KeyCreate),
    ("GET", "/hello", Endpoint::Hello),
    ("POST", "/register-follower", Endpoint::RegisterFollower),
    ("POST", "/batch", Endpoint::Batch),
    ("GET", "/status", Endpoint::Status),
    ("GET", "/health", Endpoint::Health),
    ("GET", "/livez", Endpoint::Livez),
    ("GET", "/livez/{check}", Endpoint::Livez),
    ("GET", "/readyz", Endpoint::Readyz),
    ("GET", "/readyz/{check}", Endpoint::Readyz),
    ("GET", "/primary", Endpoint::Primary),
    ("GET", "/version", Endpoint::Version),
    ("GET", "/metrics", Endpoint::Metrics),
    ("GET", "/debug/vars", Endpoint::DebugVars),
    ("GET", "/openapi.json", Endpoint::OpenApi),
    ("POST", "/v3/{method}", Endpoint::Gateway),
];

/// The result of a route lookup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found<'a> {
    /// The handler, and the value of the path parameter, such as `{key}` in `/kv/{key}`.
    Endpoint(Endpoint, &'a str),
    /// The path exists, but does not support the request's HTTP method. Holds one of the path's handlers, which
    /// determines the format of the error response.
    OtherMethods(Endpoint),
    /// The path does not exist.
    Nothing,
}

/// Finds the route of a request.
pub(super) fn find<'a>(method: &str, path: &'a str) -> Found<'a> {
    let method = if method == "HEAD" { "GET" } else { method };
    let mut found = Found::Nothing;
    for (route_method, template, endpoint) in TABLE {
        match parameter(template, path) {
            Some(parameter) if *route_method == method => return Found::Endpoint(*endpoint, parameter),
            Some(_) => found = Found::OtherMethods(*endpoint),
            None => {}
        }
    }
    found
}

/// Whether a route with this path gives access to keys, leases or locks.
pub(crate) fn is_for_keys(path: &str) -> bool {
    use Endpoint::*;
    endpoints(path).any(|endpoint| {
        matches!(
            endpoint,
            KvGet | KvSet | KvDelete | KeyCreate | KeyGet | KeyDelete | Batch | Gateway | V1(_)
        )
    })
}

/// Whether this is the path of a health check.
pub(crate) fn is_health_check(path: &str) -> bool {
    use Endpoint::*;
    endpoints(path).any(|endpoint| matches!(endpoint, Health | Livez | Readyz | Primary | Hello))
}

/// The handlers of a path, for all methods.
fn endpoints(path: &str) -> impl Iterator<Item = Endpoint> {
    let routes = TABLE
        .iter()
        .filter(move |(_, template, _)| parameter(template, path).is_some());
    routes.map(|(_, _, endpoint)| *endpoint)
}

/// Identifies a request for the audit log. Returns `None` for gateway routes; use [`crate::gateway::method_of`] for those.
pub(super) fn call_of(method: &str, path: &str) -> Option<HttpCall> {
    let method = if method == "HEAD" { "GET" } else { method };
    let is_it = |route: &&(&str, &str, Endpoint)| route.0 == method && parameter(route.1, path).is_some();
    match *TABLE.iter().find(is_it)? {
        (_, _, Endpoint::Gateway) => None,
        (_, _, Endpoint::V1(route)) => Some(route.method()),
        (method, template, _) => Some(HttpCall::Route(method, template)),
    }
}

/// The methods that a path supports, for the `Allow` header.
pub(super) fn methods(path: &str) -> String {
    let mut methods = Vec::new();
    for (method, template, _) in TABLE {
        if parameter(template, path).is_some() {
            methods.push(*method);
            if *method == "GET" {
                methods.push("HEAD");
            }
        }
    }
    methods.join(", ")
}

fn parameter<'a>(template: &str, path: &'a str) -> Option<&'a str> {
    match template.split_once('{') {
        Some((prefix, _)) => path.strip_prefix(prefix),
        None => (template == path).then_some(""),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn requests_find_their_endpoint() {
        let check = |method: &str, path: &str, expected| assert_eq!(find(method, path), expected, "{path}");
        check("GET", "/kv/a/b", Found::Endpoint(Endpoint::KvGet, "a/b"));
        check("HEAD", "/kv/", Found::Endpoint(Endpoint::KvGet, ""));
        check("DELETE", "/key/x", Found::Endpoint(Endpoint::KeyDelete, "x"));
        check("POST", "/key", Found::Endpoint(Endpoint::KeyCreate, ""));
        check("GET", "/readyz/", Found::Endpoint(Endpoint::Readyz, ""));
        check("PUT", "/key", Found::OtherMethods(Endpoint::KeyCreate));
        check("GET", "/keys", Found::Nothing);
        check("GET", "/livezz", Found::Nothing);
        assert_eq!(methods("/key/x"), "GET, HEAD, DELETE");
        assert_eq!(methods("/kv"), "POST");
    }

    #[test]
    fn the_openapi_document_has_these_routes_and_no_others() {
        let document: serde_json::Value = serde_json::from_str(crate::rest::OPENAPI).unwrap();
        assert!(document["openapi"].as_str().unwrap().starts_with("3."));
        let mut described = BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap() {
                if method == "parameters" {
                    continue;
                }
                described.insert((method.to_uppercase(), path.clone()));
                let summary = operation["summary"].as_str();
                assert!(
                    summary.is_some_and(|text| !text.is_empty()),
                    "{method} {path} has no summary"
                );
                let responses = operation["responses"].as_object().unwrap();
                // Writes from pages of other origins fail with 403. Each method that writes must document this status.
                let forbids = method == "get" || responses.contains_key("403");
                assert!(forbids, "{method} {path} does not document the status 403");
                assert!(
                    responses.keys().any(|code| code.starts_with('2')),
                    "{method} {path}"
                );
            }
            // The parameter in a path must be declared for the path, not for its operations.
            if let Some((_, name)) = path.split_once('{') {
                let name = name.trim_end_matches('}');
                let declared = item["parameters"].as_array().unwrap();
                assert!(
                    declared.iter().any(|p| p["name"] == name && p["in"] == "path"),
                    "{path}"
                );
            }
        }
        let served: BTreeSet<(String, String)> = TABLE
            .iter()
            .map(|(method, path, _)| ((*method).to_owned(), (*path).to_owned()))
            .collect();
        assert_eq!(described, served);
        check_references(&document, &document);
    }

    #[test]
    fn the_openapi_document_has_the_query_parameters_of_the_v1_routes() {
        let document: serde_json::Value = serde_json::from_str(crate::rest::OPENAPI).unwrap();
        for (method, path, endpoint) in TABLE {
            let Endpoint::V1(route) = endpoint else { continue };
            let listed = document["paths"][path][method.to_lowercase()]["parameters"].as_array();
            let described: BTreeSet<&str> = (listed.into_iter().flatten())
                .map(|listed| match listed["$ref"].as_str() {
                    Some(target) => document.pointer(&target[1..]).unwrap(),
                    None => listed,
                })
                .filter(|parameter| parameter["in"] == "query")
                .map(|parameter| parameter["name"].as_str().unwrap())
                .collect();
            let mut accepted: BTreeSet<&str> = route.parameters().iter().copied().collect();
            if let Some((_, in_path)) = path.split_once('{') {
                accepted.remove(in_path.trim_end_matches('}'));
            }
            assert_eq!(described, accepted, "{method} {path}");
        }
    }

    /// Checks that every `$ref` has a target.
    fn check_references(document: &serde_json::Value, at: &serde_json::Value) {
        match at {
            serde_json::Value::Object(fields) => {
                if let Some(target) = fields.get("$ref") {
                    let pointer = target.as_str().unwrap().strip_prefix('#').unwrap();
                    assert!(document.pointer(pointer).is_some(), "{target} is not there");
                }
                fields
                    .values()
                    .for_each(|value| check_references(document, value));
            }
            serde_json::Value::Array(items) => {
                items.iter().for_each(|value| check_references(document, value));
            }
            _ => {}
        }
    }
}
