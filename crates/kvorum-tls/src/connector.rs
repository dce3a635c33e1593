//! Connections to one server, for gRPC clients.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ProtocolVersion};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower_service::Service;

use crate::silence::{Pings, SilenceLimited};
use crate::tcp;

/// How long to wait for the first data from the server. Most servers send a session ticket at once.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);

/// Opens a gRPC connection, with TLS if there is a connector for it. All callers share this instance of the gRPC client, which
/// is long to compile. Without a connector tonic dials, which suits a Unix socket; for TCP see [`open_to_member`].
pub fn open(endpoint: Endpoint, tls: Option<Connector>) -> Opening {
    Box::pin(async move {
        match tls {
            Some(connector) => endpoint.connect_with_connector(connector).await,
            None => endpoint.connect().await,
        }
    })
}

/// Opens a gRPC connection from one member to another, through [`tcp`]. It ends when the other member is [silent](SilenceLimited).
///
/// `tcp_timeout` limits the lookup and the TCP handshake. The connect timeout of `endpoint` also includes the TLS handshake.
pub fn open_to_member(
    endpoint: Endpoint,
    tls: Option<Connector>,
    tcp_timeout: Duration,
    pings: Pings,
) -> Opening {
    let endpoint = endpoint
        .http2_keep_alive_interval(pings.interval)
        .keep_alive_timeout(pings.response_timeout())
        .keep_alive_while_idle(true);
    let connector = MemberConnector {
        tls,
        tcp_timeout,
        pings,
    };
    Box::pin(async move { endpoint.connect_with_connector(connector).await })
}

/// A socket with or without TLS.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

#[derive(Clone)]
struct MemberConnector {
    tls: Option<Connector>,
    tcp_timeout: Duration,
    pings: Pings,
}

impl Service<Uri> for MemberConnector {
    type Response = TokioIo<SilenceLimited<Box<dyn Socket>>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let MemberConnector {
            tls,
            tcp_timeout,
            pings,
        } = self.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            let port = uri.port_u16().unwrap_or(80);
            let stream = tokio::time::timeout(tcp_timeout, tcp::connect_to(host, port)).await??;
            let socket: Box<dyn Socket> = match tls {
                Some(tls) => Box::new(secure(stream, tls.config, tls.host).await?),
                None => Box::new(stream),
            };
            Ok(TokioIo::new(SilenceLimited::new(socket, pings)))
        })
    }
}

/// The future of a connection.
pub type Opening = Pin<Box<dyn Future<Output = Result<Channel, tonic::transport::Error>> + Send>>;

/// Opens connections to one server.
#[derive(Clone, Debug)]
pub struct Connector {
    /// The client's TLS configuration.
    pub config: Arc<ClientConfig>,
    /// The server's host, without brackets.
    pub host: String,
    /// The server's port.
    pub port: u16,
}

/// The TLS handshake failed. Another attempt would fail, too.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(String);

impl Refused {
    /// Whether the other side answered in plaintext.
    pub fn has_no_tls(&self) -> bool {
        self.0 == crate::client::NO_TLS
    }
}

impl Connector {
    /// Opens a connection for another protocol than gRPC.
    pub async fn stream(self) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send> {
        Ok(self.connect().await?.into_inner())
    }

    async fn connect(self) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
        let stream = tcp::connect_to(&self.host, self.port).await?;
        secure(stream, self.config, self.host).await.map(TokioIo::new)
    }
}

/// Runs the client's side of the TLS handshake.
pub(crate) async fn secure(
    stream: TcpStream,
    config: Arc<ClientConfig>,
    host: String,
) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let secured = async {
        let mut stream = TlsConnector::from(config).connect(name, stream).await?;
        confirm(&mut stream).await?;
        io::Result::Ok(stream)
    };
    secured.await.map_err(|error| match error.get_ref() {
        Some(inner) if inner.is::<rustls::Error>() => {
            io::Error::other(Refused(crate::client::explain(&error)))
        }
        _ => error,
    })
}

/// Waits for the first data from the server after the handshake. With TLS 1.3, the server checks the client's
/// certificate only after the client has finished its handshake. Without this wait, a rejected certificate would appear
/// later as a failed call without its cause.
async fn confirm(stream: &mut TlsStream<TcpStream>) -> io::Result<()> {
    if stream.get_ref().1.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
        return Ok(());
    }
    let heard = std::future::poll_fn(|context| {
        let said = Pin::new(&mut *stream).poll_fill_buf(context).map_ok(drop);
        match said {
            Poll::Pending if stream.get_ref().1.tls13_tickets_received() > 0 => Poll::Ready(Ok(())),
            said => said,
        }
    });
    // The server may send nothing.
    tokio::time::timeout(CONFIRMATION_TIMEOUT, heard)
        .await
        .unwrap_or(Ok(()))
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}
