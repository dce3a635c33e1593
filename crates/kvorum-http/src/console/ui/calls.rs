//! The HTTP client with which `kvorum ui` calls members. Each request has its own connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::HOST;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvorum_tls::{ClientTls, HTTP_2, dns, tcp};
use rustls::pki_types::ServerName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::console::{CONFIG, PATH, Shown};
use crate::hosts::host_name;

/// How long to wait until a member returns its name or the member list.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of those responses, in bytes.
const LIST_BYTES_MAX: usize = 1 << 20;

/// How much earlier a member is asked than the next one.
const HEAD_START: Duration = Duration::from_millis(200);

/// The first success of calls to several members. The earlier ones are preferred, but a silent one does not hold up the others.
pub(super) async fn first_answer<T>(calls: Vec<impl Future<Output = Result<T, String>>>) -> Option<T> {
    let mut running = FuturesUnordered::new();
    for call in calls {
        running.push(call);
        if let Ok(Some(Ok(answer))) = tokio::time::timeout(HEAD_START, running.next()).await {
            return Some(answer);
        }
    }
    while let Some(result) = running.next().await {
        if let Ok(answer) = result {
            return Some(answer);
        }
    }
    None
}

/// A socket with or without TLS.
trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

/// A connection to a member, for one request.
pub(super) struct Connection {
    socket: Box<dyn Socket>,
    /// Only over TLS.
    is_http2: bool,
}

/// What a member tells its own page.
#[derive(Default, Deserialize)]
pub(super) struct Config {
    pub(super) members: Vec<Shown>,
    /// The user that the client certificate of these calls names.
    pub(super) certificate_user: Option<String>,
    requires_login: Option<bool>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Calls {
    /// The TLS configuration; `None` for plaintext.
    pub(super) tls: Option<ClientTls>,
}

impl Calls {
    /// Requests the name of the member at this endpoint.
    pub(super) async fn name_of(&self, endpoint: &str) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Status {
            node_id: String,
        }
        Ok(self.get::<Status>(endpoint, "/status").await?.node_id)
    }

    pub(super) async fn config(&self, endpoint: &str) -> Result<Config, String> {
        self.get(endpoint, &format!("{PATH}{CONFIG}")).await
    }

    /// Whether authentication is enabled at this member. It needs no leader to say so.
    pub(super) async fn requires_login(&self, endpoint: &str) -> Result<bool, String> {
        match self.config(endpoint).await?.requires_login {
            Some(requires_login) => Ok(requires_login),
            // A member of 0.7.0 shows it only by refusing a request, which gets a line in its audit log.
            None => Ok(self.fetch(endpoint, "/status").await?.0 == StatusCode::UNAUTHORIZED),
        }
    }

    /// Fails if credentials would travel in plaintext to a port that requires TLS.
    pub(super) async fn check_for_credentials(&self, endpoint: &str) -> Result<(), String> {
        // Members, etcd and nginx all refuse plaintext with this status.
        if self.tls.is_none() && self.fetch(endpoint, "/version").await?.0 == StatusCode::BAD_REQUEST {
            return Err("the member speaks TLS; start `kvorum ui` with --cacert".to_owned());
        }
        Ok(())
    }

    async fn get<T: DeserializeOwned>(&self, address: &str, path: &str) -> Result<T, String> {
        match self.fetch(address, path).await? {
            (StatusCode::OK, body) => serde_json::from_slice(&body).map_err(|error| error.to_string()),
            (status, _) => Err(format!("the member answered {status}")),
        }
    }

    async fn fetch(&self, address: &str, path: &str) -> Result<(StatusCode, Bytes), String> {
        let asked = async {
            let connection = self.connect(address).await?;
            let response = connection
                .exchange(address, path, Request::builder(), Bytes::new())
                .await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), LIST_BYTES_MAX).collect().await;
            Ok((status, body.map_err(|error| error.to_string())?.to_bytes()))
        };
        let asked = tokio::time::timeout(LIST_TIMEOUT, asked).await;
        asked.map_err(|_| dns::unanswered(address).unwrap_or_else(|| "no answer in time".to_owned()))?
    }

    pub(super) async fn connect(&self, address: &str) -> Result<Connection, String> {
        let stream = tcp::connect(address)
            .await
            .map_err(|error| match error.raw_os_error() {
                Some(_) => error.kind().to_string(),
                None => error.to_string(),
            })?;
        let Some(tls) = &self.tls else {
            return Ok(Connection {
                socket: Box::new(stream),
                is_http2: false,
            });
        };
        let name = ServerName::try_from(host_name(address).trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|_| format!("{address} has no valid host name"))?;
        let secured = TlsConnector::from(tls.config()).connect(name, stream).await;
        let secured = secured.map_err(|error| kvorum_tls::client::explain(&error))?;
        Ok(Connection {
            is_http2: secured.get_ref().1.alpn_protocol() == Some(HTTP_2),
            socket: Box::new(secured),
        })
    }
}

impl Connection {
    /// Sends one request, and returns when the head of the response has arrived.
    pub(super) async fn exchange(
        self,
        address: &str,
        path: &str,
        call: http::request::Builder,
        body: Bytes,
    ) -> Result<Response<Incoming>, String> {
        let call = match self.is_http2 {
            true => call.uri(format!("https://{address}{path}")),
            false => call.uri(path).header(HOST, address),
        };
        let request = call.body(Full::new(body)).map_err(|error| error.to_string())?;
        self.send(request).await.map_err(|error| error.to_string())
    }

    /// The task of the connection ends when the response is complete or dropped, or when this call is cancelled. Its errors
    /// reach the caller through the response.
    async fn send(self, request: Request<Full<Bytes>>) -> hyper::Result<Response<Incoming>> {
        let socket = TokioIo::new(self.socket);
        if self.is_http2 {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), socket).await?;
            tokio::spawn(connection);
            sender.send_request(request).await
        } else {
            let (mut sender, connection) = http1::handshake(socket).await?;
            tokio::spawn(connection);
            sender.send_request(request).await
        }
    }
}
