//! The server of `kvorum ui`. It serves the console at `/` on its own port and forwards the console's requests to the
//! members. The browser connects only to this server, so the members need no CORS configuration.
//!
//! Requests are forwarded only to the configured endpoints and to the members discovered through them. Cross-origin
//! requests are rejected, so other websites in the user's browser cannot read or write through this server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, ORIGIN};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kvorum_api::routes::{Answering, Rest, RoutesBuilder};
use kvorum_port::http::{HttpLimits, HttpServer, Phase};
use kvorum_port::plain;
use kvorum_tls::{ClientOptions, HTTP_1};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tonic::body::Body;

use super::{CONFIG, PATH, Shown, config, file};
use crate::hosts::{host_name, is_of_this_machine};

/// How long to wait until a member returns its name or the member list.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the response to a forwarded request. Longer than the console's own timeout, so the browser
/// gives up first.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of the body of a request or response, in bytes. This is enough for a large value in JSON.
const BODY_MAX: usize = 4 << 20;
/// The path prefix of forwarded requests.
const VIA: &str = "/via/";
/// The path that the console calls to exchange a user name and password for a token.
const LOGIN: &str = "/v3/auth/authenticate";

/// The server of `kvorum ui`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Ui(Arc<Shared>);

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

/// The client for requests to members.
#[derive(Clone, Debug, Default)]
struct Calls {
    /// The TLS configuration; `None` for plaintext.
    tls: Option<Arc<ClientConfig>>,
}

impl Ui {
    /// Creates a server for the members at `endpoints` (`host:port`). With `discover`, the server fetches the member
    /// list from an endpoint and shows those members, too.
    pub fn new(endpoints: Vec<String>, discover: bool) -> Self {
        let known = Mutex::new(endpoints.iter().cloned().collect());
        Ui(Arc::new(Shared {
            endpoints,
            known,
            names: Mutex::default(),
            discover,
            calls: Calls::default(),
        }))
    }

    /// Like [`Ui::new`], for members that use TLS.
    ///
    /// # Errors
    /// Returns a one-line message if a certificate or key file in `tls` is unreadable or invalid.
    pub fn over_tls(endpoints: Vec<String>, discover: bool, tls: &ClientOptions) -> Result<Self, String> {
        let Ui(shared) = Ui::new(endpoints, discover);
        let shared = Arc::into_inner(shared).expect("nobody else has it yet");
        let calls = Calls {
            tls: Some(tls.config(HTTP_1)?),
        };
        Ok(Ui(Arc::new(Shared { calls, ..shared })))
    }
}

impl Ui {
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
        let shared = self.0.clone();
        Box::pin(async move { shared.answer(request).await })
    }
}

impl Shared {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        if let Err(why) = is_own_page(request.headers()) {
            return plain(403, why);
        }
        let path = request.uri().path().to_owned();
        if let Some(rest) = path.strip_prefix(VIA) {
            return self.forward(rest, request).await;
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return plain(405, "only GET is allowed here\n");
        }
        match path.strip_prefix('/').unwrap_or_default() {
            CONFIG => config(&self.members().await),
            path => file(path).unwrap_or_else(|| plain(404, "no such file in the console\n")),
        }
    }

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

    /// Forwards a request to a member. `rest` is `host:port/path`.
    async fn forward(&self, rest: &str, request: Request<Incoming>) -> Response<Body> {
        let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let is_known = self.known.lock().expect("no panic while held").contains(address);
        if !is_known {
            return plain(
                403,
                format!("{address} is not a known member; add it to --endpoints and restart `kvorum ui`\n"),
            );
        }
        let is_called = matches!(path, "/raft/info" | "/status" | "/kv" | LOGIN) || path.starts_with("/kv/");
        if !is_called {
            return plain(404, "`kvorum ui` forwards only the paths that the console uses\n");
        }
        let (parts, body) = request.into_parts();
        let Ok(body) = Limited::new(body, BODY_MAX).collect().await else {
            return plain(
                413,
                format!("the body is larger than {BODY_MAX} bytes, or incomplete\n"),
            );
        };
        let mut call = Request::builder().method(parts.method).uri(path);
        for name in [CONTENT_TYPE, AUTHORIZATION] {
            if let Some(value) = parts.headers.get(&name) {
                call = call.header(name, value);
            }
        }
        let called = tokio::time::timeout(CALL_TIMEOUT, self.calls.ask(address, call, body.to_bytes())).await;
        match called {
            Ok(Ok((status, headers, body))) => {
                let mut response = Response::new(Body::new(Full::new(body)));
                *response.status_mut() = status;
                *response.headers_mut() = headers;
                response
            }
            Ok(Err(why)) => unreachable_member(&why),
            Err(_) => unreachable_member("the member did not answer in time"),
        }
    }
}

fn unreachable_member(why: &str) -> Response<Body> {
    let body = serde_json::json!({ "code": 14, "message": why, "details": [] }).to_string();
    let mut response = plain(502, body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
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

impl Calls {
    /// Requests the name of the member at this endpoint.
    async fn name_of(&self, endpoint: &str) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Status {
            node_id: String,
        }
        let asked = tokio::time::timeout(
            LIST_TIMEOUT,
            self.ask(endpoint, Request::get("/status"), Bytes::new()),
        );
        let (_, _, body) = asked.await.map_err(|_| "no answer in time".to_owned())??;
        let status: Status = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        Ok(status.node_id)
    }

    /// Requests the member list from the member at this endpoint.
    async fn list(&self, endpoint: &str) -> Result<Vec<Shown>, String> {
        #[derive(Deserialize)]
        struct Listed {
            members: Vec<Shown>,
        }
        let call = Request::get(format!("{PATH}{CONFIG}"));
        let asked = tokio::time::timeout(LIST_TIMEOUT, self.ask(endpoint, call, Bytes::new()));
        let (status, _, body) = asked.await.map_err(|_| "no answer in time".to_owned())??;
        if status != StatusCode::OK {
            return Err(format!("the member answered {status}"));
        }
        let listed: Listed = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        Ok(listed.members)
    }

    /// Sends one request to a member over a new connection.
    async fn ask(&self, address: &str, call: http::request::Builder, body: Bytes) -> Result<Answer, String> {
        let stream = TcpStream::connect(address)
            .await
            .map_err(|error| error.kind().to_string())?;
        let Some(tls) = &self.tls else {
            return exchange(stream, address, call, body).await;
        };
        let name = ServerName::try_from(host_name(address).trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|_| format!("{address} has no valid host name"))?;
        let secured = TlsConnector::from(tls.clone()).connect(name, stream).await;
        let secured = secured.map_err(|error| kvorum_tls::client::explain(&error))?;
        exchange(secured, address, call, body).await
    }
}

type Answer = (StatusCode, HeaderMap, Bytes);

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    address: &str,
    call: http::request::Builder,
    body: Bytes,
) -> Result<Answer, String> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    let request = call
        .header(HOST, address)
        .body(Full::new(body))
        .map_err(|error| error.to_string())?;
    // The connection is used for this request only. It closes when the function returns.
    let exchange = async {
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| error.to_string())?;
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, BODY_MAX)
            .collect()
            .await
            .map_err(|error| error.to_string())?;
        let mut headers = HeaderMap::new();
        for name in [
            CONTENT_TYPE,
            kvorum_proto::OUTCOME.parse().expect("a header's name"),
        ] {
            if let Some(value) = parts.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }
        Ok((parts.status, headers, body.to_bytes()))
    };
    tokio::pin!(exchange);
    tokio::pin!(connection);
    tokio::select! {
        answer = &mut exchange => answer,
        ended = &mut connection => match ended {
            // The member may close the connection right after responding, which is fine if the response is complete.
            Ok(()) => exchange.await,
            Err(error) => Err(error.to_string()),
        },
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
