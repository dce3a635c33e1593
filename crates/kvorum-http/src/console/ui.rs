//! The server of `kvorum ui`. It serves the console at `/` on its own port and forwards the console's requests to the
//! members. The browser connects only to this server, so the members need no CORS configuration.
//!
//! Requests are forwarded only to the configured endpoints and to the members discovered through them. Cross-origin
//! requests are rejected, so other websites in the user's browser cannot read or write through this server.

mod callers;
mod calls;
mod paths;
mod secret;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kvorum_api::grpc::routes::{Answering, Rest, RoutesBuilder};
use kvorum_api::port::http::{HttpLimits, HttpServer, Phase};
use kvorum_api::port::plain;
use kvorum_proto::{OUTCOME, Outcome};
use kvorum_tls::{ClientOptions, ClientTls, HTTP_1, HTTP_2};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Code;
use tonic::body::Body;

use self::callers::{Admitted, Callers, NO_SECRET};
pub use self::callers::{CertificatePolicy, PublicOrigin};
use self::calls::{Calls, Config, first_answer};
use self::paths::Effect;
pub use self::secret::UrlSecret;
use super::demo::{self, Controls};
use super::{CONFIG, Shown, file, uncached};
use crate::bodies::discard_body;
use crate::certificate;

/// How long to wait for the response to a forwarded request. Longer than the console's own timeout, so the browser
/// gives up first.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the member list waits for the names of the endpoints.
const NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of the body of a request, in bytes. This is enough for a large value in JSON.
const BODY_MAX: usize = 4 << 20;
/// The path prefix of forwarded requests.
const VIA: &str = "/via/";
/// The request headers that are forwarded.
const HEADERS: [&str; 10] = [
    "content-type",
    "authorization",
    "token",
    "grpc-metadata-token",
    "grpc-metadata-kvorum-status-login",
    "user-agent",
    "grpc-timeout",
    "kvorum-consistency",
    "kvorum-include-leased",
    "kvorum-session",
];

/// The headers that carry a token.
const TOKEN_HEADERS: [&str; 3] = ["authorization", "token", "grpc-metadata-token"];

/// The server of `kvorum ui`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Ui {
    shared: Arc<Shared>,
    is_read_only: bool,
    demo: Option<Controls>,
    callers: Arc<Callers>,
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
    /// The last member list that was discovered.
    listed: Mutex<Vec<Shown>>,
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
        let config = match tls.cert_file {
            // Members accept the user of a certificate only over HTTP/2.
            Some(_) => ClientTls::open(tls, &[HTTP_2, HTTP_1])?,
            None => ClientTls::open(tls, &[HTTP_1])?,
        };
        let calls = Calls { tls: Some(config) };
        Ok(Ui::with_calls(endpoints, discover, calls))
    }

    fn with_calls(endpoints: Vec<String>, discover: bool, calls: Calls) -> Self {
        let shared = Shared {
            known: Mutex::new(endpoints.iter().cloned().collect()),
            endpoints,
            names: Mutex::default(),
            discover,
            listed: Mutex::default(),
            calls,
        };
        Ui {
            shared: Arc::new(shared),
            is_read_only: false,
            demo: None,
            callers: Arc::default(),
        }
    }

    /// Refuses every request that changes the cluster. Users can still log in.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.is_read_only = true;
        self
    }

    /// Also serves pages that a proxy offers under these origins.
    #[must_use]
    pub fn behind(mut self, origins: Vec<PublicOrigin>) -> Self {
        Arc::make_mut(&mut self.callers).origins = origins;
        self
    }

    /// Lets pages act as the user in the client certificate of [`Ui::over_tls`].
    #[must_use]
    pub fn certificate_policy(mut self, certificate_policy: CertificatePolicy) -> Self {
        Arc::make_mut(&mut self.callers).certificate_policy = certificate_policy;
        self
    }

    /// Serves only the console's static files to callers without this secret, unless they [log in](Lending::Never).
    #[must_use]
    pub fn with_secret(mut self, secret: UrlSecret) -> Self {
        Arc::make_mut(&mut self.callers).secret = Some(secret);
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

    /// Serves on a socket (see [`http::listen`](kvorum_api::port::http::listen)) until the returned server is dropped.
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
        Box::pin(async move {
            let is_from_console = crate::login::is_from_console(request.headers());
            let response = ui.answer(request).await;
            match is_from_console {
                true => crate::login::without_challenge(response),
                false => response,
            }
        })
    }
}

impl Ui {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let is_get = matches!(*request.method(), Method::GET | Method::HEAD);
        // The files are no secret. Under an unknown origin the page then starts, and shows why its calls are refused.
        if let Some(file) = path.strip_prefix('/').filter(|_| is_get).and_then(file) {
            return file;
        }
        let admitted = match self.callers.check(request.headers()) {
            Ok(admitted) => admitted,
            Err(why) => {
                discard_body(request);
                return not_applied(plain(403, why));
            }
        };
        let may_borrow = self.callers.may_borrow(request.headers());
        if let Some(rest) = path.strip_prefix(VIA) {
            let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            if let Some(refusal) = self.refusal(address, request.method(), path) {
                discard_body(request);
                return refusal;
            }
            let headers = forwarded_headers(request.headers(), may_borrow);
            return self
                .shared
                .forward(address, path, headers, admitted, request)
                .await;
        }
        if admitted == Admitted::WhileLoginIsRequired && self.shared.is_open_to_all().await {
            discard_body(request);
            return not_applied(plain(403, NO_SECRET));
        }
        if let Some((controls, path)) = self.demo.as_ref().zip(path.strip_prefix(demo::PREFIX)) {
            return controls.answer(path, request).await;
        }
        if !is_get {
            return plain(405, "only GET is allowed here\n");
        }
        match path.strip_prefix('/').unwrap_or_default() {
            CONFIG => self.config(may_borrow).await,
            _ => plain(404, "no such file in the console\n"),
        }
    }

    async fn config(&self, may_borrow: bool) -> Response<Body> {
        let mut fetched = Config::default();
        if self.shared.discover || may_borrow {
            fetched = self.shared.fetch_config().await;
        }
        let mut config = json!({ "members": self.shared.members(fetched.members).await });
        if let Some(user) = fetched.certificate_user.filter(|_| may_borrow) {
            config["certificate_user"] = user.into();
        }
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
    /// The endpoints, and then the members that were last discovered through them.
    fn sources(&self) -> Vec<String> {
        let listed = self.listed.lock().expect("no panic while held");
        let discovered = listed.iter().map(|member| &member.address);
        let others = discovered.filter(|address| !self.endpoints.contains(address));
        self.endpoints.iter().chain(others).cloned().collect()
    }

    /// The configuration of the first member that responds; empty if none does.
    async fn fetch_config(&self) -> Config {
        let sources = self.sources();
        let asked = Vec::from_iter(sources.iter().map(|address| self.calls.config(address)));
        first_answer(asked).await.unwrap_or_default()
    }

    /// Whether the first member that responds requires no login.
    async fn is_open_to_all(&self) -> bool {
        let sources = self.sources();
        let asked = Vec::from_iter(sources.iter().map(|address| self.calls.requires_login(address)));
        first_answer(asked).await == Some(false)
    }

    /// The members to show. These are the endpoints, plus the members of the cluster if `discover` is set. If no member has
    /// `listed` them, the last list counts.
    async fn members(&self, listed: Vec<Shown>) -> Vec<Shown> {
        if self.discover && !listed.is_empty() {
            // An endpoint that does not tell its name in time is shown under its address.
            let _ = tokio::time::timeout(NAME_TIMEOUT, self.learn_names(&listed)).await;
            *self.listed.lock().expect("no panic while held") = listed;
        }
        let mut members = self.listed.lock().expect("no panic while held").clone();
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
        while let Some(answer) = asked.join_next().await {
            if let Ok((Ok(name), endpoint)) = answer {
                let mut names = self.names.lock().expect("no panic while held");
                names.insert(endpoint, name);
            }
        }
    }

    async fn forward(
        &self,
        address: &str,
        path: &str,
        headers: HeaderMap,
        admitted: Admitted,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let Ok(body) = Limited::new(body, BODY_MAX).collect().await else {
            let text = format!("the body is larger than {BODY_MAX} bytes, or incomplete\n");
            return not_applied(plain(413, text));
        };
        let mut call = Request::builder().method(parts.method);
        for (name, value) in &headers {
            call = call.header(name, value);
        }
        let called = async {
            // This comes after the body, which a caller could hold back until authentication is disabled.
            match self.may_forward(address, path, &headers, admitted).await {
                Ok(true) => {}
                Ok(false) => return not_applied(plain(403, NO_SECRET)),
                Err(why) => return not_applied(unreachable_member(&why)),
            }
            let connection = match self.calls.connect(address).await {
                Ok(connection) => connection,
                // The console can safely repeat a write on another member.
                Err(why) => return not_applied(unreachable_member(&why)),
            };
            let answer = connection.exchange(address, path, call, body.to_bytes()).await;
            answer.map_or_else(|why| unreachable_member(&why), passed_on)
        };
        let called = tokio::time::timeout(CALL_TIMEOUT, called).await;
        called.unwrap_or_else(|_| unreachable_member("the member did not answer in time"))
    }

    /// Asks the member what a request depends on. Nothing is cached, because authentication and TLS can change at any time.
    async fn may_forward(
        &self,
        address: &str,
        path: &str,
        headers: &HeaderMap,
        admitted: Admitted,
    ) -> Result<bool, String> {
        if path.starts_with("/v3/auth/") || TOKEN_HEADERS.iter().any(|name| headers.contains_key(*name)) {
            self.calls.check_for_credentials(address).await?;
        }
        Ok(admitted == Admitted::Always || self.calls.requires_login(address).await?)
    }
}

/// The headers of a request that go on to the member.
fn forwarded_headers(received: &HeaderMap, may_borrow: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for name in HEADERS {
        if let Some(value) = received.get(name) {
            headers.insert(name, value.clone());
        }
    }
    let borrows = may_borrow && certificate::is_wanted(received);
    if borrows {
        headers.insert(certificate::HEADER, HeaderValue::from_static("true"));
    }
    // The login of a proxy is not for the members. They would take it for a token, which stands above the certificate.
    if borrows || (headers.get(AUTHORIZATION)).is_some_and(|value| value.as_bytes().starts_with(b"Basic ")) {
        headers.remove(AUTHORIZATION);
    }
    headers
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
    fn members_get_the_token_but_not_the_login_of_a_proxy() {
        let forwarded = |authorization: &str, may_borrow| {
            let mut received = HeaderMap::new();
            for (name, value) in [
                ("authorization", authorization),
                ("cookie", "a=1"),
                ("kvorum-secret", "1"),
                (certificate::HEADER, "true"),
            ] {
                received.insert(name, value.parse().unwrap());
            }
            let headers = forwarded_headers(&received, may_borrow);
            headers.keys().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(forwarded("Bearer t.1", false), ["authorization"]);
        assert_eq!(forwarded("Basic d2ViOndlYg==", false), [""; 0]);
        assert_eq!(forwarded("Bearer of-the-proxy", true), [certificate::HEADER]);
    }
}
