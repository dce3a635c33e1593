//! The servers of the cluster: parsed endpoints, one connection to each, and the one that is currently preferred.
//!
//! A *position* counts through the endpoints, lap after lap. In each lap, a name stands for the next of its addresses.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kvorum_tls::{ClientTls, Dialer, Refused, dns, open};
use tonic::transport::{Channel, Endpoint as Transport};

use crate::TlsOptions;
use crate::error::Error;
use crate::shared::Shared;
use crate::words::{BAD_ENDPOINT, NOT_CONNECTED};

/// So many addresses of a name get a connection of their own. Further ones are used only if these accept none.
const ADDRESSES_MAX: usize = 8;
/// Time limit for opening a connection. With TLS it is twice as long, because the handshake needs further round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection with calls in progress is probed after this time without data (etcd allows no shorter one).
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit for the answer to the probe.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Flow-control windows of one stream and of one connection, in bytes.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// One server.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// `host:port`, with `https://` if it is reached by TLS; or `unix://PATH`.
    pub(crate) name: String,
    transport: Transport,
    /// `None` for a Unix socket.
    dialer: Option<Arc<Dialer>>,
    /// Which of the host's addresses this is.
    rank: usize,
    connection: Shared<Channel, Unreachable>,
    /// See [`Endpoint::upload_channel`].
    uploads: Shared<Channel, Unreachable>,
}

/// Why there is no connection.
#[derive(Clone, Debug)]
pub(crate) struct Unreachable {
    /// One line that names the server.
    pub(crate) message: String,
    /// Whether another attempt would fail, too.
    pub(crate) is_final: bool,
}

impl Unreachable {
    /// The error of a call that has no other endpoint left.
    pub(crate) fn into_error(self) -> Error {
        let message = self.message;
        match self.is_final {
            true => Error::Rejected {
                code: tonic::Code::FailedPrecondition,
                message,
            },
            false => Error::Unavailable { message },
        }
    }
}

impl From<Unreachable> for String {
    fn from(unreachable: Unreachable) -> Self {
        unreachable.message
    }
}

/// An address without the `NAME:PASSWORD@` of a URL, which no login uses and no error may repeat.
fn without_user(address: &str) -> &str {
    address.rsplit_once('@').map_or(address, |(_, host)| host)
}

impl Endpoint {
    /// Returns one server for each address that the endpoint may have.
    fn parse(text: &str, tls: &TlsOptions) -> Result<Vec<Self>, Error> {
        let malformed = |why: &str| {
            let text = without_user(text);
            Error::Config(format!(
                "{BAD_ENDPOINT} `{text}` {why}; write host:port, for example 127.0.0.1:2379"
            ))
        };
        if let Some(path) = text.strip_prefix("unix://").or(text.strip_prefix("unix:")) {
            let name = format!("unix://{path}");
            let transport = Transport::from_shared(name.clone()).ok();
            let transport = transport.filter(|_| !path.is_empty());
            let transport = transport.ok_or_else(|| malformed("has no socket path"))?;
            return Ok(vec![Endpoint::new(name, transport, None, 0)]);
        }
        let (is_secure, address) = tls
            .endpoint(text)
            .ok_or_else(|| malformed("has an unknown scheme"))?;
        let address = without_user(address);
        let parts = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        let Some((host, port)) = parts.filter(|(_, port)| *port > 0) else {
            return Err(malformed("has no host and port"));
        };
        let host = host.trim_matches(['[', ']']);
        let secure = is_secure.then(|| ClientTls::open(tls, &[kvorum_tls::HTTP_2]));
        let dialer = Dialer::new(host, port, secure.transpose().map_err(Error::Config)?);
        let scheme = if is_secure { "https" } else { "http" };
        let url = format!("{scheme}://{address}");
        let transport = Transport::from_shared(url.clone()).map_err(|_| malformed("is not an address"))?;
        let name = if is_secure { url } else { address.to_owned() };
        let ranks = if host.parse::<IpAddr>().is_ok() {
            1
        } else {
            ADDRESSES_MAX
        };
        let server = |rank| Endpoint::new(name.clone(), transport.clone(), Some(dialer.clone()), rank);
        Ok((0..ranks).map(server).collect())
    }

    fn new(name: String, transport: Transport, dialer: Option<Arc<Dialer>>, rank: usize) -> Self {
        let connect_timeout = match name.starts_with("https://") {
            true => 2 * CONNECT_TIMEOUT,
            false => CONNECT_TIMEOUT,
        };
        // `kvorum top` shows it.
        let transport = transport
            .user_agent(concat!("kvorum/", env!("CARGO_PKG_VERSION")))
            .expect("a version is a valid header")
            .connect_timeout(connect_timeout)
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        Endpoint {
            name,
            transport,
            dialer,
            rank,
            connection: Shared::default(),
            uploads: Shared::default(),
        }
    }

    /// The connection. Opens one if there is none. Concurrent callers share the attempt, which continues even if all of
    /// them give up: the next caller then finds the connection open.
    pub(crate) async fn channel(&self, at_most: Duration) -> Result<Channel, Unreachable> {
        let with_pings = || {
            self.transport
                .clone()
                .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        };
        self.connect(&self.connection, with_pings, at_most).await
    }

    /// A second connection, for large requests that have timed out before. It has no pings, because they would wait behind
    /// the data and close the connection. So each of its requests needs a time limit.
    pub(crate) async fn upload_channel(&self, at_most: Duration) -> Result<Channel, Unreachable> {
        self.connect(&self.uploads, || self.transport.clone(), at_most)
            .await
    }

    async fn connect(
        &self,
        connection: &Shared<Channel, Unreachable>,
        transport: impl FnOnce() -> Transport,
        at_most: Duration,
    ) -> Result<Channel, Unreachable> {
        let connect = || {
            let opening = match self.dialer.clone() {
                Some(dialer) => dialer.open(transport(), self.rank),
                None => open(transport(), None),
            };
            let name = self.name.clone();
            async move {
                opening.await.map_err(|why| Unreachable {
                    message: match is_timeout(&why) {
                        true => timed_out(&name, &deepest(&why)),
                        false => format!("{NOT_CONNECTED} to {name}: {}", deepest(&why)),
                    },
                    is_final: is_refused(&why),
                })
            }
        };
        match tokio::time::timeout(at_most, connection.get(connect)).await {
            Ok(Some(connected)) => connected,
            Ok(None) | Err(_) => Err(self.silence()),
        }
    }

    /// The error if this server has not responded in time.
    pub(crate) fn silence(&self) -> Unreachable {
        Unreachable {
            message: timed_out(&self.name, "no answer"),
            is_final: false,
        }
    }

    /// Forgets the connections, so that the next call makes a new one.
    pub(crate) fn disconnect(&self) {
        self.connection.forget();
        self.uploads.forget();
    }
}

/// The message for an attempt that took too long. It names DNS in place of `why` if the lookup has not ended.
fn timed_out(name: &str, why: &str) -> String {
    let of_dns = dns::unanswered(name.trim_start_matches("https://"));
    format!("{NOT_CONNECTED} to {name}: {}", of_dns.as_deref().unwrap_or(why))
}

fn is_timeout(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::TimedOut)
}

/// Whether the two sides of a handshake did not agree.
fn is_refused(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        inner.is_some_and(|inner| inner.is::<Refused>())
    })
}

/// The text of an error's deepest cause, which contains the system's message.
fn deepest(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_lowercase(),
        None => text,
    }
}

/// All servers, one of which is preferred until it fails.
#[derive(Debug)]
pub(crate) struct Endpoints {
    /// For each given endpoint, its servers by rank.
    all: Vec<Vec<Endpoint>>,
    preferred: AtomicUsize,
}

impl Endpoints {
    pub(crate) fn parse(texts: &[String], tls: &TlsOptions) -> Result<Self, Error> {
        if texts.is_empty() {
            return Err(Error::Config("no endpoint is given; write host:port".into()));
        }
        let all = texts
            .iter()
            .map(|text| Endpoint::parse(text.trim(), tls))
            .collect::<Result<_, _>>()?;
        Ok(Endpoints {
            all,
            preferred: AtomicUsize::new(0),
        })
    }

    /// See [`Dialer::protect_credentials`]. What is sent to a Unix socket stays on this machine.
    pub(crate) fn protect_credentials(&self) {
        for dialer in self.all.iter().filter_map(|servers| servers[0].dialer.as_ref()) {
            dialer.protect_credentials();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// The number of consecutive positions that cover all addresses of all endpoints.
    pub(crate) fn round(&self) -> usize {
        let laps = (0..self.len()).map(|index| self.address_count(index)).max();
        self.len() * laps.unwrap_or(1)
    }

    /// How many addresses the endpoint at `position` is known to have; at least 1.
    pub(crate) fn address_count(&self, position: usize) -> usize {
        let servers = &self.all[position % self.len()];
        let dialer = servers[0].dialer.as_ref();
        dialer.map_or(1, |dialer| dialer.address_count().clamp(1, servers.len()))
    }

    /// Whether there is more than one server. A single name is looked up to find that out.
    pub(crate) async fn has_choice(&self) -> bool {
        if let (1, Some(dialer)) = (self.len(), &self.at(0).dialer) {
            // The first attempt to connect reports a failure.
            let _ = dialer.resolve().await;
        }
        self.round() > 1
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.all.iter().map(|servers| servers[0].name.clone()).collect()
    }

    /// The preferred one, with its position for [`Endpoints::failed`].
    pub(crate) fn preferred(&self) -> (usize, &Endpoint) {
        let at = self.preferred.load(Ordering::Relaxed);
        (at, self.at(at))
    }

    pub(crate) fn at(&self, position: usize) -> &Endpoint {
        let lap = position / self.len();
        &self.all[position % self.len()][lap % self.address_count(position)]
    }

    /// The endpoint at `position` failed. Prefers the next one, unless another call has already changed the preference.
    pub(crate) fn failed(&self, position: usize) {
        self.prefer(position, position.wrapping_add(1));
    }

    /// Moves the preference from `position` to `next`, unless another call has already changed it.
    pub(crate) fn prefer(&self, position: usize, next: usize) {
        // Losing the race means that another call made the same move.
        let _ = self
            .preferred
            .compare_exchange(position, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_parse() {
        let parse = |text: &str| {
            let tls = TlsOptions {
                insecure_skip_verify: text.starts_with("https"),
                ..TlsOptions::default()
            };
            Endpoints::parse(&[text.to_owned()], &tls).map(|e| e.names()[0].clone())
        };
        assert_eq!(parse("127.0.0.1:2379").unwrap(), "127.0.0.1:2379");
        assert_eq!(parse("http://node-1:2379/").unwrap(), "node-1:2379");
        assert_eq!(parse("[::1]:2379").unwrap(), "[::1]:2379");
        assert_eq!(parse("https://[::1]:2379/").unwrap(), "https://[::1]:2379");
        assert_eq!(parse("unix:///run/k.sock").unwrap(), "unix:///run/k.sock");
        assert_eq!(parse("unix:k.sock:1").unwrap(), "unix://k.sock:1");
        for bad in [
            "unix://",
            "",
            "host",
            ":2379",
            "host:0",
            "host:99999",
            "https://h",
            "ftp://h:1",
            "a b:1",
        ] {
            let error = parse(bad).unwrap_err().to_string();
            assert!(error.contains("write host:port"), "{bad}: {error}");
        }
        assert!(Endpoints::parse(&[], &TlsOptions::default()).is_err());
    }

    #[test]
    fn a_failure_moves_on_once() {
        let endpoints = Endpoints::parse(&["a:1".into(), "b:1".into()], &TlsOptions::default()).unwrap();
        let (at, first) = endpoints.preferred();
        assert_eq!(first.name, "a:1");
        endpoints.failed(at);
        endpoints.failed(at);
        let (at, second) = endpoints.preferred();
        assert_eq!(second.name, "b:1");
        endpoints.failed(at);
        assert_eq!(endpoints.preferred().1.name, "a:1");
    }
}
