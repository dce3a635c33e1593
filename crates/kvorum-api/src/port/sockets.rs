//! Listening sockets and accepted connections. Each type covers TCP, TLS and Unix sockets.

use std::io;
use std::net::{
    IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener as StdTcpListener, TcpStream as StdTcpStream,
    ToSocketAddrs,
};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kvorum_options::{Address, EVERY_INTERFACE};
use kvorum_tls::ServerTls;
use rustix::net::{self, AddressFamily, SocketType, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::port::bind_error::BindError;
use crate::port::connections::Activity;
use crate::port::handshakes::Handshakes;
use crate::port::secure::{Handshake, Negotiated, SecureStream, Secured};
use crate::port::send_queue::Ends;

/// Idle time after which the system sends the first TCP keepalive probe (etcd's value).
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Interval between two TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of unanswered TCP keepalive probes after which the connection is closed.
pub(crate) const KEEPALIVE_PROBES: u32 = 3;
/// A client has vanished if its machine does not respond for this time.
pub(crate) const SILENCE_MAX: Duration =
    KEEPALIVE_IDLE.saturating_add(KEEPALIVE_INTERVAL.saturating_mul(KEEPALIVE_PROBES));
/// While so many bytes of a connection are not sent yet, the system only fills its last segment, of up to 64 KiB. Otherwise it
/// buffers megabytes for a stalled client, and a slow one looks stalled. Data in flight does not count, so a distant client
/// loses no speed.
///
/// The price is more wakeups. With 64 KiB, a local client gets a list of 100 MB about 7 % sooner, but each stalled one holds
/// 48 KiB more, and thousands can stall at once.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 16 << 10;

/// Resolves the host with a blocking call to the system's resolver. For `*`, returns two addresses to try in this
/// order: `[::]`, which includes IPv4, and `0.0.0.0` for systems without IPv6.
pub(crate) fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    if address.host == EVERY_INTERFACE {
        let both = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
        return Ok(both.map(|ip: IpAddr| SocketAddr::new(ip, address.port)).into());
    }
    Ok((address.host.as_str(), address.port).to_socket_addrs()?.collect())
}

/// Opens a listening socket on the first address that can be bound. `[::]` includes IPv4, regardless of the system's
/// default (`net.ipv6.bindv6only`).
pub(crate) fn bind(addresses: &[SocketAddr]) -> io::Result<StdTcpListener> {
    let mut result = Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        "the host has no address",
    ));
    for address in addresses {
        result = open_listener(address);
        if result.is_ok() {
            break;
        }
    }
    result
}

fn open_listener(address: &SocketAddr) -> io::Result<StdTcpListener> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    #[cfg(not(target_vendor = "apple"))]
    let socket = net::socket_with(family, SocketType::STREAM, net::SocketFlags::CLOEXEC, None)?;
    // macOS has no `SOCK_CLOEXEC`.
    #[cfg(target_vendor = "apple")]
    let socket = net::socket(family, SocketType::STREAM, None)?;
    #[cfg(target_vendor = "apple")]
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    // Allows binding to a port that still has connections in TIME_WAIT. The standard library does this, too.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    net::bind(&socket, address)?;
    lengthen_queue(&socket)?;
    Ok(StdTcpListener::from(socket))
}

/// Raises the listen backlog from the standard library's 128 to the system's maximum (`net.core.somaxconn`). A short
/// backlog overflows when many clients reconnect at once, and each dropped client waits a second before it retries.
pub(crate) fn lengthen_queue(listener: &impl AsFd) -> io::Result<()> {
    Ok(net::listen(listener, i32::MAX)?)
}

/// A listening socket that is not registered with a Tokio runtime yet.
#[derive(Debug)]
pub enum Socket {
    /// A TCP port.
    Tcp(StdTcpListener),
    /// A TCP port with TLS.
    Tls(StdTcpListener, Arc<ServerTls>),
    /// A Unix socket.
    Unix(StdUnixListener, SocketFile),
}

/// The path of a Unix socket. Dropping this value removes the file.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may have been removed already.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl From<StdTcpListener> for Socket {
    fn from(listener: StdTcpListener) -> Self {
        Socket::Tcp(listener)
    }
}

impl Socket {
    /// A TCP port, with TLS if `tls` is set.
    pub fn on(listener: StdTcpListener, tls: Option<&Arc<ServerTls>>) -> Socket {
        match tls {
            Some(tls) => Socket::Tls(listener, tls.clone()),
            None => Socket::Tcp(listener),
        }
    }

    /// Duplicates the listening socket. A starting member uses the duplicate to answer peers while it discovers its
    /// cluster. Fails for a Unix socket.
    pub fn once_more(&self) -> io::Result<Socket> {
        match self {
            Socket::Tcp(listener) => listener.try_clone().map(Socket::Tcp),
            Socket::Tls(listener, tls) => Ok(Socket::Tls(listener.try_clone()?, tls.clone())),
            Socket::Unix(..) => Err(io::Error::other("a Unix socket cannot be shared")),
        }
    }

    /// Opens a Unix socket. As in etcd, an existing file at this path is replaced, even if another program created it.
    ///
    /// # Errors
    /// Fails if `path` is a directory, the existing file cannot be removed, or the socket cannot be opened.
    pub fn open_unix(path: &Path) -> Result<Socket, BindError> {
        let fail = |error| BindError::Unix(path.to_owned(), error);
        match std::fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => return Err(fail(io::Error::other("it is a directory"))),
            Ok(_) => std::fs::remove_file(path).map_err(fail)?,
            Err(_) => {}
        }
        let listener = StdUnixListener::bind(path).map_err(fail)?;
        lengthen_queue(&listener).map_err(fail)?;
        listener.set_nonblocking(true).map_err(fail)?;
        Ok(Socket::Unix(listener, SocketFile(path.to_owned())))
    }

    /// The address and port. `None` for a Unix socket.
    ///
    /// # Errors
    /// The system cannot return the address.
    pub fn address(&self) -> io::Result<Option<SocketAddr>> {
        match self {
            Socket::Tcp(listener) | Socket::Tls(listener, _) => listener.local_addr().map(Some),
            Socket::Unix(..) => Ok(None),
        }
    }

    /// Registers the socket with this thread's Tokio runtime. A TLS socket needs `handshakes`.
    pub(crate) fn into_acceptor(self, handshakes: Option<&Arc<Handshakes>>) -> io::Result<Acceptor> {
        Ok(match self {
            Socket::Tcp(listener) => Acceptor::Tcp(TcpListener::from_std(listener)?),
            Socket::Tls(listener, tls) => {
                let handshakes = handshakes.expect("a server with TLS has a handshake thread");
                Acceptor::Tls(TcpListener::from_std(listener)?, tls, handshakes.clone())
            }
            Socket::Unix(listener, file) => Acceptor::Unix(UnixListener::from_std(listener)?, file),
        })
    }
}

/// A socket that accepts connections.
pub(crate) enum Acceptor {
    Tcp(TcpListener),
    Tls(TcpListener, Arc<ServerTls>, Arc<Handshakes>),
    Unix(
        UnixListener,
        #[allow(dead_code, reason = "dropping it removes the file")] SocketFile,
    ),
}

impl Acceptor {
    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Acceptor::Tcp(listener) => listener.accept().await?.0.into_std().map(Accepted::Tcp),
            Acceptor::Tls(listener, tls, handshakes) => {
                let stream = listener.accept().await?.0.into_std()?;
                Ok(Accepted::Tls(stream, Handshake::new(tls, handshakes)))
            }
            Acceptor::Unix(listener, _) => listener.accept().await?.0.into_std().map(Accepted::Unix),
        }
    }
}

/// An accepted connection that is not registered with a worker thread's Tokio runtime yet.
pub(crate) enum Accepted {
    Tcp(StdTcpStream),
    Tls(StdTcpStream, Handshake),
    Unix(StdUnixStream),
}

impl Accepted {
    /// The client's host; `None` on a Unix socket, or if the connection is closed already.
    pub(crate) fn host(&self) -> Option<IpAddr> {
        match self {
            Accepted::Tcp(stream) | Accepted::Tls(stream, _) => {
                Some(stream.peer_addr().ok()?.ip().to_canonical())
            }
            Accepted::Unix(_) => None,
        }
    }

    /// The raw file descriptor.
    pub(crate) fn number(&self) -> u64 {
        let number = match self {
            Accepted::Tcp(stream) | Accepted::Tls(stream, _) => stream.as_raw_fd(),
            Accepted::Unix(stream) => stream.as_raw_fd(),
        };
        u64::try_from(number).expect("an open descriptor is not negative")
    }

    /// Moves the connection to the lowest free file descriptor, if that is lower than the current one. The server
    /// compares the descriptor's number with a limit when it decides whether to admit the connection.
    pub(crate) fn with_lowest_number(self) -> io::Result<Accepted> {
        let lowest = |stream: OwnedFd| -> io::Result<OwnedFd> {
            let other = rustix::io::fcntl_dupfd_cloexec(&stream, 0)?;
            Ok(if other.as_raw_fd() < stream.as_raw_fd() {
                other
            } else {
                stream
            })
        };
        Ok(match self {
            Accepted::Tcp(stream) => Accepted::Tcp(lowest(stream.into())?.into()),
            Accepted::Tls(stream, handshake) => Accepted::Tls(lowest(stream.into())?.into(), handshake),
            Accepted::Unix(stream) => Accepted::Unix(lowest(stream.into())?.into()),
        })
    }

    /// Registers the connection with this thread's Tokio runtime. On a TLS port, also performs the handshake, with
    /// `at_most` as the timeout.
    pub(crate) async fn into_connection(
        self,
        at_most: Duration,
        activity: Option<&Arc<Activity>>,
    ) -> io::Result<Connection> {
        Ok(match self {
            Accepted::Tcp(stream) => Connection::Tcp(tuned(stream)?),
            Accepted::Tls(stream, handshake) => {
                match handshake.make(tuned(stream)?, at_most, activity).await? {
                    Negotiated::Plaintext(stream) => Connection::Tcp(stream),
                    Negotiated::Tls(stream) => Connection::Tls(stream),
                }
            }
            Accepted::Unix(stream) => Connection::Unix(UnixStream::from_std(stream)?),
        })
    }
}

fn tuned(stream: StdTcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    // Some sandboxes lack this option, and a connection works without it.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    TcpStream::from_std(stream)
}

/// Enables TCP keepalive, to detect clients that ended without closing the connection, for example after a power
/// failure.
fn keep_alive(stream: &StdTcpStream) -> io::Result<()> {
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

/// A connection with a client.
pub(crate) enum Connection {
    Tcp(TcpStream),
    Tls(SecureStream),
    Unix(UnixStream),
}

impl Connection {
    /// The client's TLS identity: the user in its certificate, if any. `None` without TLS.
    pub(crate) fn secured(&self) -> Option<Secured> {
        match self {
            Connection::Tls(stream) => Some(stream.secured.clone()),
            Connection::Tcp(_) | Connection::Unix(_) => None,
        }
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Connection::Tcp(stream) => Some(stream),
            Connection::Tls(secure) => Some(secure.stream.get_ref().0),
            Connection::Unix(_) => None,
        }
    }

    /// `None` for a Unix socket, or if the connection is closed already.
    pub(crate) fn ends(&self) -> Option<Ends> {
        let stream = self.tcp()?;
        Some(Ends {
            local: stream.local_addr().ok()?,
            remote: stream.peer_addr().ok()?,
        })
    }

    /// Makes the close of this connection a reset. After an ordinary close, the system keeps the unsent data for minutes.
    pub(crate) fn discard_unsent(&self) {
        if let Some(stream) = self.tcp() {
            // A connection that refuses this has ended already.
            let _ = sockopt::set_socket_linger(stream, Some(Duration::ZERO));
        }
    }

    /// The address and port of the client, or the path of the Unix socket that it uses.
    pub(crate) fn client(&self) -> String {
        let of_tcp = |stream: &TcpStream| {
            let address = stream.peer_addr().ok()?;
            // A listener on `[::]` reports IPv4 addresses as IPv6 addresses. `to_canonical` converts them back.
            Some(SocketAddr::new(address.ip().to_canonical(), address.port()).to_string())
        };
        let client = match self {
            Connection::Tcp(stream) => of_tcp(stream),
            Connection::Tls(secure) => of_tcp(secure.stream.get_ref().0),
            Connection::Unix(stream) => stream.local_addr().ok().and_then(|address| {
                let path = address.as_pathname()?;
                Some(format!("unix://{}", path.display()))
            }),
        };
        // Empty if the connection is closed already.
        client.unwrap_or_default()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            Connection::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Connection::Tls(secure) => secure.unless_revoked()?.poll_read(context, buffer),
            Connection::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Connection::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Connection::Tls(secure) => secure.unless_revoked()?.poll_write(context, bytes),
            Connection::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Connection::Tcp(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Connection::Tls(secure) => secure.unless_revoked()?.poll_write_vectored(context, slices),
            Connection::Unix(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Connection::Tcp(stream) => stream.is_write_vectored(),
            Connection::Tls(secure) => secure.stream.is_write_vectored(),
            Connection::Unix(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Connection::Tcp(stream) => Pin::new(stream).poll_flush(context),
            Connection::Tls(secure) => Pin::new(&mut secure.stream).poll_flush(context),
            Connection::Unix(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Connection::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Connection::Tls(secure) => Pin::new(&mut secure.stream).poll_shutdown(context),
            Connection::Unix(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_system_buffers_little_for_a_client_that_does_not_read() {
        use std::io::Write;

        let listener = StdTcpListener::bind("127.0.0.1:0").unwrap();
        let client = StdTcpStream::connect(listener.local_addr().unwrap()).unwrap();
        sockopt::set_socket_recv_buffer_size(&client, 64 << 10).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        let mut server = tuned(accepted).unwrap().into_std().unwrap();
        let writes = std::iter::from_fn(|| server.write(&[0; 16 << 10]).ok());
        let buffered: usize = writes.take(1000).sum();
        // The client's own buffer takes up to 128 KiB of that.
        assert!((1..=(128 + 80) << 10).contains(&buffered), "{buffered}");
    }

    #[test]
    fn a_socket_replaces_what_lies_there_and_leaves_nothing() {
        let dir = std::env::temp_dir().join(format!("kvorum-sockets-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("a.sock");
        std::fs::write(&path, "left behind").unwrap();
        let socket = Socket::open_unix(&path).unwrap();
        assert_eq!(socket.address().unwrap(), None);
        StdUnixStream::connect(&path).unwrap();
        drop(socket);
        assert!(!path.exists());
        let refusal = |path: &Path| {
            Socket::open_unix(path)
                .unwrap_err()
                .explain("listen-client-urls", "--listen-client-urls")
        };
        let refused = refusal(&dir);
        assert!(
            refused.contains("it is a directory") && refused.contains("listen-client-urls unix://"),
            "{refused}"
        );
        let long = dir.join("x".repeat(120));
        assert!(refusal(&long).contains("shorter than 100 bytes"));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
