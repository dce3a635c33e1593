//! The server of `kvorum ui`. It serves the console at `/` on its own port and forwards the console's requests to the
//! members. The browser connects only to this server, so the members need no CORS configuration.
//!
//! Requests are forwarded only to the configured endpoints and to the members discovered through them. Cross-origin
//! requests are rejected, so other websites in the user's browser cannot read or write through this server.

mod calls;
mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kvorum_api::grpc::routes::{Answering, Rest, RoutesBuilder};
use kvorum_port::http::{HttpLimits, HttpServer, Phase};
use kvorum_port::plain;
use kvorum_proto::{OUTCOME, Outcome};
use kvorum_tls::{ClientOptions, HTTP_1};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Code;
use tonic::body::Body;

use self::calls::{Calls, exchange};
use self::paths::Effect;
use super::demo::{self, Controls};
use super::{CONFIG, Shown, file, uncached};
use crate::bodies::discard_body;
use crate::hosts::{host_name, is_of_this_machine};

/// How long to wait for the response to a forwarded request. Longer than the console's own timeout, so the browser
/// gives up first.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of the body of a request, in bytes. This is enough for a large value in JSON.
const BODY_MAX: usize = 4 << 20;
/// The path prefix of forwarded requests.
const VIA: &str = "/via/";
/// The request headers that are forwarded.
const HEADERS: [&str; 7] = [
    "content-type",
    "authorization",
    "user-agent",
    "grpc-timeout",
    "kvorum-consistency",
    "kvorum-include-leased",
    "kvorum-session",
];

/// The server of `kvorum ui`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Ui {
    shared: Arc<Shared>,
    is_read_only: bool,
    demo: Option<Controls>,
}

#[derive(Debug)]
struct Shared {
    /// The configured member addresses, as `host:port`.
    endpoints: Vec<String>,
    /// The addresses that requests may be forwarded to: the endpoints and all discovered members.
    known: Mutex<BTreeSet<String>>,
    /// Member names by endpoint. Used to recognize a member whose endpoint is not an address in the member list.
    names: Mutex<BTreeMap<String, String>>,
    /// Whether to show all members of the cluster, in addition to `endpoints`. The member list comes from an endpoint.
    discover: bool,
    calls: Calls,
}

impl Ui {
    /// Creates a server for the members at `endpoints` (`host:port`). With `discover`, the server fetches the member
    /// list from an endpoint and shows those members, too.
    pub fn new(endpoints: Vec<String>, discover: bool) -> Self {
        Ui::with_calls(endpoints, discover, Calls::default())
    }

    /// Like [`Ui::new`], for members that use TLS.
    ///
    /// # Errors
    /// Returns a one-line message if a certificate or key file in `tls` is unreadable or invalid.
    pub fn over_tls(endpoints: Vec<String>, discover: bool, tls: &ClientOptions) -> Result<Self, String> {
        let calls = Calls {
            tls: Some(tls.config(HTTP_1)?),
        };
        Ok(Ui::with_calls(endpoints, discover, calls))
    }

    fn with_calls(endpoints: Vec<String>, discover: bool, calls: Calls) -> Self {
        let shared = Shared {
            known: Mutex::new(endpoints.iter().cloned().collect()),
            endpoints,
            names: Mutex::default(),
            discover,
            calls,
        };
        Ui {
            shared: Arc::new(shared),
            is_read_only: false,
            demo: None,
        }
    }

    /// Refuses every request that changes the cluster. Users can still log in.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.is_read_only = true;
        self
    }

    /// Adds the routes that control the members of `kvorum demo`, and shows the endpoints under the members' names.
    #[must_use]
    pub fn with_demo(mut self, controls: Controls) -> Self {
        let names = self.shared.endpoints.iter().cloned().zip(controls.names());
        self.shared
            .names
            .lock()
            .expect("no panic while held")
            .extend(names);
        self.demo = Some(controls);
        self
    }

    /// Serves on a socket (see [`http::listen`](kvorum_port::http::listen)) until the returned server is dropped.
    ///
    /// # Errors
    /// The system has no threads or file descriptors left.
    pub fn start(self, listener: std::net::TcpListener) -> std::io::Result<HttpServer> {
        let routes = RoutesBuilder::default().rest(|_| self).build();
        let (phase, _) = watch::channel(Phase::Serving);
        HttpServer::start(
            vec![(listener, routes)],
            HttpLimits::default(),
            1,
            phase,
            |_| async {},
        )
    }
}

impl Rest for Ui {
    fn call(&self, request: Request<Incoming>) -> Answering {
        let ui = self.clone();
        Box::pin(async move { ui.answer(request).await })
    }
}

impl Ui {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        if let Err(why) = is_own_page(request.headers()) {
            return plain(403, why);
        }
        let path = request.uri().path().to_owned();
        if let Some(rest) = path.strip_prefix(VIA) {
            let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            if let Some(refusal) = self.refusal(address, request.method(), path) {
                discard_body(request).await;
                return refusal;
            }
            return self.shared.forward(address, path, request).await;
        }
        if let Some((controls, path)) = self.demo.as_ref().zip(path.strip_prefix(demo::PREFIX)) {
            return controls.answer(path, request).await;
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return plain(405, "only GET is allowed here\n");
        }
        match path.strip_prefix('/').unwrap_or_default() {
            CONFIG => self.config().await,
            path => file(path).unwrap_or_else(|| plain(404, "no such file in the console\n")),
        }
    }

    async fn config(&self) -> Response<Body> {
        let mut config = json!({ "members": self.shared.members().await });
        if self.is_read_only {
            config["read_only"] = true.into();
        }
        if self.demo.is_some() {
            config["demo"] = true.into();
        }
        uncached(StatusCode::OK, &config)
    }

    /// The response to a request for a member, if this server does not forward the request.
    fn refusal(&self, address: &str, method: &Method, path: &str) -> Option<Response<Body>> {
        let known = self.shared.known.lock().expect("no panic while held");
        if !known.contains(address) {
            let text =
                format!("{address} is not a known member; add it to --endpoints and restart `kvorum ui`\n");
            return Some(plain(403, text));
        }
        match paths::effect(method, path) {
            None => Some(plain(
                404,
                "`kvorum ui` forwards only the paths that the console uses\n",
            )),
            Some(Effect::Changes) if self.is_read_only => {
                let text = "this console is read-only; start `kvorum ui` without --read-only to make changes";
                Some(not_applied(error(
                    StatusCode::FORBIDDEN,
                    Code::PermissionDenied,
                    text,
                )))
            }
            Some(_) => None,
        }
    }
}

impl Shared {
    /// The members to show. These are the endpoints, plus the cluster's member list if `discover` is set. The list
    /// comes from the first endpoint that responds.
    async fn members(&self) -> Vec<Shown> {
        let mut members = Vec::new();
        for endpoint in self.endpoints.iter().filter(|_| self.discover) {
            if let Ok(listed) = self.calls.list(endpoint).await {
                members = listed;
                break;
            }
        }
        if !members.is_empty() {
            self.learn_names(&members).await;
        }
        merge(
            &mut members,
            &self.endpoints,
            &self.names.lock().expect("no panic while held"),
        );
        let mut known = self.known.lock().expect("no panic while held");
        for member in &mut members {
            member.base = format!("{VIA}{}", member.address);
            known.insert(member.address.clone());
        }
        members
    }

    /// Fetches and caches the member name of each endpoint whose address is not in `members`.
    async fn learn_names(&self, members: &[Shown]) {
        let unknown = {
            let names = self.names.lock().expect("no panic while held");
            let is_listed = |endpoint: &String| members.iter().any(|member| member.address == *endpoint);
            let mut unknown = self.endpoints.clone();
            unknown.retain(|endpoint| !is_listed(endpoint) && !names.contains_key(endpoint));
            unknown
        };
        let mut asked = JoinSet::new();
        for endpoint in unknown {
            let calls = self.calls.clone();
            asked.spawn(async move { (calls.name_of(&endpoint).await, endpoint) });
        }
        for (name, endpoint) in asked.join_all().await {
            if let Ok(name) = name {
                let mut names = self.names.lock().expect("no panic while held");
                names.insert(endpoint, name);
            }
        }
    }

    async fn forward(&self, address: &str, path: &str, request: Request<Incoming>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let Ok(body) = Limited::new(body, BODY_MAX).collect().await else {
            let text = format!("the body is larger than {BODY_MAX} bytes, or incomplete\n");
            return not_applied(plain(413, text));
        };
        let mut call = Request::builder().method(parts.method).uri(path);
        for name in HEADERS {
            if let Some(value) = parts.headers.get(name) {
                call = call.header(name, value);
            }
        }
        let called = async {
            let stream = match self.calls.connect(address).await {
                Ok(stream) => stream,
                // The console can safely repeat a write on another member.
                Err(why) => return not_applied(unreachable_member(&why)),
            };
            let answer = exchange(stream, address, call, body.to_bytes()).await;
            answer.map_or_else(|why| unreachable_member(&why), passed_on)
        };
        let called = tokio::time::timeout(CALL_TIMEOUT, called).await;
        called.unwrap_or_else(|_| unreachable_member("the member did not answer in time"))
    }
}

/// A member's response for the browser. The body is sent while it arrives, so that its size needs no limit.
fn passed_on(answer: Response<Incoming>) -> Response<Body> {
    let (parts, body) = answer.into_parts();
    let mut response = Response::new(Body::new(body));
    *response.status_mut() = parts.status;
    for name in [CONTENT_TYPE, http::HeaderName::from_static(OUTCOME)] {
        if let Some(value) = parts.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    response
}

fn unreachable_member(why: &str) -> Response<Body> {
    error(StatusCode::BAD_GATEWAY, Code::Unavailable, why)
}

/// An error in the format of the JSON gateway.
fn error(status: StatusCode, code: Code, message: &str) -> Response<Body> {
    uncached(
        status,
        &json!({ "code": code as i32, "message": message, "details": [] }),
    )
}

/// Marks the response to a request that has not reached a member.
fn not_applied(mut response: Response<Body>) -> Response<Body> {
    let outcome = HeaderValue::from_static(Outcome::NotApplied.as_str());
    response.headers_mut().insert(OUTCOME, outcome);
    response
}

/// Rejects requests from other websites: `Origin`, if present, must match `Host`. Also, `Host` must be an IP address or
/// `localhost`, because DNS rebinding lets an attacker point any other name at this server.
fn is_own_page(headers: &HeaderMap) -> Result<(), &'static str> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text(HOST).unwrap_or_default();
    if !is_of_this_machine(host_name(host)) {
        return Err("this host name is not allowed; open the console at an IP address or at localhost\n");
    }
    match text(ORIGIN) {
        Some(origin) if origin.strip_prefix("http://") != Some(host) => {
            Err("pages of other origins cannot use the console's server\n")
        }
        _ => Ok(()),
    }
}

/// Adds the configured `endpoints` to `members`. If `names` shows that an endpoint belongs to a listed member, the
/// endpoint replaces that member's address, because this server has already reached the member there.
fn merge(members: &mut Vec<Shown>, endpoints: &[String], names: &BTreeMap<String, String>) {
    let mut placed = BTreeSet::new();
    for endpoint in endpoints {
        let name = names.get(endpoint);
        if let Some(member) = members.iter().find(|member| member.address == *endpoint) {
            placed.insert(member.name.clone());
        } else if let Some(member) = members.iter_mut().find(|member| name == Some(&member.name)) {
            if placed.insert(member.name.clone()) {
                member.address.clone_from(endpoint);
            }
        } else {
            members.push(Shown {
                name: name.unwrap_or(endpoint).clone(),
                address: endpoint.clone(),
                base: String::new(),
            });
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A member is shown once, even if `--endpoints` has its HTTP port and the member list has its gRPC port.
    #[test]
    fn a_member_is_shown_once_under_whatever_address_it_was_given() {
        let listed = |number: u16| Shown {
            name: number.to_string(),
            address: format!("10.0.0.{number}:8000"),
            base: String::new(),
        };
        let endpoints = ["h:7001", "10.0.0.2:8000", "h:7002", "h:7003", "h:7009"].map(str::to_owned);
        let names = [("h:7001", "1"), ("h:7002", "2"), ("h:7003", "7")];
        let names = names.map(|(endpoint, name)| (endpoint.to_owned(), name.to_owned()));
        let mut members = vec![listed(1), listed(2), listed(3)];
        merge(&mut members, &endpoints, &names.into());
        let shown: Vec<(&str, &str)> = members
            .iter()
            .map(|member| (member.name.as_str(), member.address.as_str()))
            .collect();
        let expected = [
            ("1", "h:7001"),
            ("2", "10.0.0.2:8000"),
            ("3", "10.0.0.3:8000"),
            ("7", "h:7003"),
            ("h:7009", "h:7009"),
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn only_its_own_pages_are_served() {
        let asked = |host: &str, origin: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            if let Some(origin) = origin {
                headers.insert(ORIGIN, origin.parse().unwrap());
            }
            is_own_page(&headers).is_ok()
        };
        for host in [
            "127.0.0.1:3000",
            "localhost:3000",
            "localhost",
            "[::1]:3000",
            "10.0.0.5:80",
        ] {
            assert!(asked(host, None), "{host}");
            assert!(asked(host, Some(&format!("http://{host}"))), "{host}");
            assert!(!asked(host, Some("http://evil.example")), "{host}");
            assert!(!asked(host, Some("null")), "{host}");
        }
        for host in ["evil.example:3000", "127.0.0.1.evil.example", ""] {
            assert!(!asked(host, None), "{host}");
        }
    }
}
