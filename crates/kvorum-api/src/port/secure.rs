//! TLS for accepted connections. Performs the handshake, rejects unexpected plaintext, and reads the user name from the
//! client's certificate.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kvorum_tls::{RevocationCheck, ServerTls};
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::port::connections::Activity;
use crate::port::handshakes::Handshakes;
use crate::port::origin;

/// The first byte of a TLS connection: the record type "handshake".
const HANDSHAKE: u8 = 0x16;
/// How long a rejected connection stays open, so that the client can read the error.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The error text for a plaintext connection to a TLS port. `kvorum-client` and other members match on this text, so it
/// must not change.
pub const REFUSAL: &str = "this port speaks TLS: write https:// in place of http://";

/// A request extension that is set if the request came over TLS.
#[derive(Clone, Debug)]
pub struct Secured {
    /// The user in the client's certificate, if client-cert-auth is set.
    pub user: Option<Arc<str>>,
}

/// A pending TLS handshake. It uses the server certificates that were current when the connection was accepted.
#[derive(Clone)]
pub(crate) struct Handshake {
    tls: Arc<ServerTls>,
    config: Arc<ServerConfig>,
    thread: Arc<Handshakes>,
}

impl Handshake {
    pub(crate) fn new(tls: &Arc<ServerTls>, thread: &Arc<Handshakes>) -> Self {
        Handshake {
            tls: tls.clone(),
            config: tls.config(),
            thread: thread.clone(),
        }
    }

    /// Performs the handshake, or fails after `at_most`. Errors are logged.
    pub(crate) async fn make(
        self,
        stream: TcpStream,
        at_most: Duration,
        activity: Option<&Arc<Activity>>,
    ) -> io::Result<Negotiated> {
        let client = stream.peer_addr()?;
        let made = tokio::time::timeout(at_most, self.exchange(stream, client, activity)).await;
        let made = made.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if let Err(error) = &made
            // `NotConnected` is not logged: the client closed without sending anything, as TCP port checks do.
            && error.kind() != io::ErrorKind::NotConnected
        {
            self.tls.note_failure(client, error);
        }
        made
    }

    async fn exchange(
        &self,
        stream: TcpStream,
        client: SocketAddr,
        activity: Option<&Arc<Activity>>,
    ) -> io::Result<Negotiated> {
        let mut first = [0];
        match stream.peek(&mut first).await {
            Ok(0) | Err(_) => return Err(io::ErrorKind::NotConnected.into()),
            Ok(_) if first == [HANDSHAKE] => {}
            Ok(_) if self.tls.takes_plaintext() => {
                self.tls.note_plaintext(client);
                return Ok(Negotiated::Plaintext(stream));
            }
            Ok(_) => {
                // Ignores errors, because the client may have closed the connection already.
                let _ = tokio::time::timeout(REFUSAL_TIMEOUT, refuse(stream)).await;
                return Err(io::Error::other("the client uses plaintext"));
            }
        }
        let busy = activity.map(Activity::begin);
        self.thread.run(busy, self.clone().accept(stream, client)).await
    }

    /// The expensive part, which runs on the handshake thread. The socket stays registered with the worker's runtime.
    async fn accept(self, stream: TcpStream, client: SocketAddr) -> io::Result<Negotiated> {
        let acceptor = TlsAcceptor::from(self.config);
        let stream = match acceptor.accept(stream).into_fallible().await {
            Ok(stream) => stream,
            Err((error, stream)) => {
                // The TLS library has sent the error as a TLS alert. Closing gracefully lets the client read the alert.
                let _ = tokio::time::timeout(REFUSAL_TIMEOUT, close_gracefully(stream)).await;
                return Err(error);
            }
        };
        let shown = stream.get_ref().1.peer_certificates();
        let certificate = shown.and_then(|shown| shown.first());
        if let Some(certificate) = certificate.filter(|_| self.tls.checks_origin())
            && let Err(error) = origin::check(certificate, client.ip()).await
        {
            // Ignores errors, because the peer may have closed the connection already.
            let refusal = Box::pin(origin::refuse(stream, error.to_string()));
            let _ = tokio::time::timeout(REFUSAL_TIMEOUT, refusal).await;
            return Err(error);
        }
        let user = certificate.filter(|_| self.tls.names_users());
        let user = user.and_then(kvorum_tls::common_name).map(Into::into);
        Ok(Negotiated::Tls(SecureStream {
            secured: Secured { user },
            stream: Box::new(stream),
            revocation: RevocationCheck::new(&self.tls).map(Box::new),
        }))
    }
}

/// The result of a handshake.
pub(crate) enum Negotiated {
    /// The client uses plaintext, and the port allows that.
    Plaintext(TcpStream),
    Tls(SecureStream),
}

/// An encrypted connection.
pub(crate) struct SecureStream {
    pub(crate) stream: Box<TlsStream<TcpStream>>,
    pub(crate) secured: Secured,
    revocation: Option<Box<RevocationCheck>>,
}

impl SecureStream {
    /// The stream, for a read or a write.
    ///
    /// # Errors
    /// The client's certificate was revoked after the handshake.
    pub(crate) fn unless_revoked(&mut self) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        let (socket, session) = self.stream.get_ref();
        if let Some(revocation) = &mut self.revocation
            && revocation.is_revoked(session.peer_certificates().unwrap_or_default())
        {
            let client = socket.peer_addr()?;
            tracing::warn!("closed the connection of {client}: its certificate was revoked");
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

/// Tells a plaintext client that the port requires TLS. An HTTP/2 client gets a GOAWAY frame. Any other client gets an
/// HTTP/1.0 response.
async fn refuse(mut stream: TcpStream) -> io::Result<()> {
    let mut begun = [0; 3];
    stream.read_exact(&mut begun).await?;
    let answer = match &begun {
        b"PRI" => goaway(),
        _ => format!("HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\n\r\n{REFUSAL}\n").into_bytes(),
    };
    stream.write_all(&answer).await?;
    close_gracefully(stream).await
}

/// Closes a connection without losing the last response. Drains the client's input, because closing a socket with
/// unread data resets the connection.
async fn close_gracefully(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut rest = [0; 1024];
    while stream.read(&mut rest).await? > 0 {}
    Ok(())
}

/// An HTTP/2 SETTINGS frame, followed by a GOAWAY frame with the error INADEQUATE_SECURITY (RFC 9113, 6.5 and 6.8).
fn goaway() -> Vec<u8> {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: [u8; 6] = [7, 0, 0, 0, 0, 0];
    const INADEQUATE_SECURITY: [u8; 8] = [0, 0, 0, 0, 0, 0, 0, 0x0c];
    let length = u8::try_from(INADEQUATE_SECURITY.len() + REFUSAL.len()).expect("a short text");
    let head = [0, 0, length];
    [
        &SETTINGS[..],
        &head,
        &GOAWAY,
        &INADEQUATE_SECURITY,
        REFUSAL.as_bytes(),
    ]
    .concat()
}
