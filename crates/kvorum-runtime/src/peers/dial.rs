//! Opens connections to other members, with TLS if this member has a peer certificate. Each stream starts with a
//! handshake message, the [`Hello`].

mod etcd_peer;
mod plaintext_peers;

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvorum_options::{Address, MemberOptions, Spelling};
use kvorum_proto::Reason;
use kvorum_proto::codec::{Outgoing, Received};
use kvorum_proto::kvorum::v1::Frame;
use kvorum_proto::kvorum::v1::peer_client::PeerClient;
use kvorum_replica::Lane;
use kvorum_replica::peers::{Hello, PATIENCE};
use kvorum_tls::{ClientOptions, Connector, HTTP_2, PeerTls, Pings, Refused, dns, open_to_member};
use prost::Message;
use rustls::ClientConfig;
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

pub(crate) use self::plaintext_peers::PlaintextPeers;
use crate::peers::frames::{self, EncodedFrame, FRAME_BYTES_MAX};
use crate::peers::handshake::decode;

/// How long to wait for one round trip: the TCP handshake, or the response to a question on an open connection.
pub(crate) const ROUND_TRIP_TIMEOUT: Duration = Duration::from_micros(PATIENCE);
/// How long to wait for a connection. With TLS, it takes three round trips.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The keepalive settings of both sides of a connection between members.
pub(crate) const PINGS: Pings = Pings {
    interval: Duration::from_secs(5),
    timeout: Duration::from_secs(5),
};
/// How long [`await_names`] waits. A dead name server costs 5 s for each search domain.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(25);
/// Size of the flow-control windows of an HTTP/2 connection between members, in bytes.
pub(crate) const WINDOW_BYTES: u32 = 16 * 1024 * 1024;

const ENABLE_TLS: &str = "enable TLS on that member";
const ENABLE_TLS_OR_ALLOW_PLAINTEXT: &str =
    "enable TLS on that member, or set KVORUM_ALLOW_PLAINTEXT_CLIENTS=true on this one";

/// Timeouts of connections to peers, before they have grown. Zero means the default.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerTimeouts {
    /// Maximum time to open the connection for votes and heartbeats.
    pub(crate) vote: Duration,
    /// How long to wait for the response to an append before reopening the connection. By default there is no limit,
    /// because HTTP/2 pings detect a dead peer.
    pub(crate) append: Duration,
}

/// Opens connections to other members.
#[derive(Clone, Debug, Default)]
pub struct Calls {
    /// TLS configuration for connections to peer ports. `None` means plaintext.
    tls: Option<Arc<PeerTls>>,
    /// TLS options for connections to the client ports of other members. `None`: the same options as for peer ports.
    to_client_ports: Option<ClientOptions>,
    migrate_to_tls: bool,
    allow_plaintext_clients: bool,
    /// Whether this member's own client port has TLS.
    has_client_tls: bool,
    plaintext_peers: Arc<PlaintextPeers>,
    pub(crate) spelling: Spelling,
    pub(crate) timeouts: PeerTimeouts,
    /// Addresses whose last connection fell back from TLS to plaintext. Used to warn only once per address.
    in_plaintext: Arc<Mutex<BTreeSet<String>>>,
}

impl Calls {
    pub(crate) fn new(
        options: &MemberOptions,
        tls: Option<Arc<PeerTls>>,
        plaintext_peers: Arc<PlaintextPeers>,
    ) -> Self {
        // Connections to other members' client ports normally use the peer TLS configuration, `tls`. If there is none,
        // they use the certificate and CA of this member's own client port.
        let own = &options.tls;
        let to_client_ports = (!options.peer_tls.is_on() && own.is_on()).then(|| ClientOptions {
            ca_file: own.trusted_ca_file.clone(),
            cert_file: own.cert_file.clone(),
            key_file: own.key_file.clone(),
            insecure_skip_verify: own.cert_file.is_none(),
        });
        Calls {
            tls,
            to_client_ports,
            migrate_to_tls: options.plaintext.migrate_to_tls,
            allow_plaintext_clients: options.plaintext.allow_clients,
            has_client_tls: own.is_on(),
            plaintext_peers,
            spelling: options.spelling.clone(),
            timeouts: PeerTimeouts {
                vote: options.raft.vote_timeout,
                append: options.raft.append_timeout,
            },
            in_plaintext: Arc::default(),
        }
    }

    /// Connects to the peer at `host:port`.
    pub async fn connect(&self, address: &str) -> Result<PeerClient<Channel>, Status> {
        self.channel(address).await.map(client_on)
    }

    pub async fn channel(&self, address: &str) -> Result<Channel, Status> {
        self.channel_within(address, CONNECT_TIMEOUT).await
    }

    /// A longer `limit` does not extend the TCP handshake. The kernel repeats it ever more slowly, so a new attempt finds a
    /// returning peer sooner.
    pub(super) async fn channel_within(&self, address: &str, limit: Duration) -> Result<Channel, Status> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| Status::invalid_argument(format!("peer address {address}: {error}")))?;
        let endpoint = endpoint
            .connect_timeout(limit)
            .tcp_nodelay(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        self.open(&endpoint, address).await.map_err(|mut error| {
            error.why = format!("cannot connect to peer {address}: {}", error.why);
            let mut status = Status::unavailable(error.why.clone());
            if error.is_port_closed {
                status.set_source(Arc::new(error));
            }
            status
        })
    }

    /// Opens a connection to another member. With migrate-to-tls, falls back to plaintext if the TLS handshake fails.
    /// Without it, falls back only to [`PlaintextPeers`] that do not speak TLS.
    ///
    /// # Errors
    /// The address is invalid or unreachable, or the TLS handshake fails and plaintext is not allowed.
    async fn open(&self, endpoint: &Endpoint, address: &str) -> Result<Channel, DialError> {
        let tls = self.tls.as_ref().map(|tls| tls.calls());
        let opened = self.open_by(tls, endpoint, address).await;
        opened.map_err(|error| error.advising(ENABLE_TLS))
    }

    /// Opens a connection to the client port of another member. With allow-plaintext-clients, that port need not speak TLS
    /// unless this member's own does.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn open_for_clients(&self, endpoint: &Endpoint, address: &str) -> Result<Channel, String> {
        let tls = match &self.to_client_ports {
            Some(options) => Some(options.config(HTTP_2)?),
            None => self.tls.as_ref().map(|tls| tls.calls()),
        };
        let opened = match self.open_by(tls, endpoint, address).await {
            Err(error) if self.has_client_tls => Err(error.advising(ENABLE_TLS)),
            Err(error) if error.has_no_tls && self.allow_plaintext_clients => {
                self.open_by(None, endpoint, address).await
            }
            opened => opened.map_err(|error| error.advising(ENABLE_TLS_OR_ALLOW_PLAINTEXT)),
        };
        opened.map_err(|error| error.why)
    }

    async fn open_by(
        &self,
        tls: Option<Arc<ClientConfig>>,
        endpoint: &Endpoint,
        address: &str,
    ) -> Result<Channel, DialError> {
        let open = |tls| open_to_member(endpoint.clone(), tls, ROUND_TRIP_TIMEOUT, PINGS);
        let Some(config) = tls else {
            return open(None).await.map_err(|error| DialError::of(&error, address));
        };
        let Address { host, port } = address.parse().map_err(|error| DialError::of(&error, address))?;
        let connector = Connector { config, host, port };
        let opened = open(Some(connector)).await;
        self.plaintext_peers.note(address, opened.is_ok());
        let error = match opened {
            Ok(channel) => {
                self.in_plaintext().remove(address);
                return Ok(channel);
            }
            Err(error) => error,
        };
        let failure = DialError::of(&error, address);
        let refused = causes(&error).find_map(refusal);
        let (has_no_tls, is_refused) = (refused.is_some_and(Refused::has_no_tls), refused.is_some());
        let falls_back = match is_refused {
            true => self.migrate_to_tls || (has_no_tls && self.plaintext_peers.permits(address)),
            // A proxy in front of a plaintext port may close the connection without an answer.
            false => self.plaintext_peers.includes_self(),
        };
        if !falls_back {
            return Err(DialError {
                has_no_tls,
                ..failure
            });
        }
        let channel = open(None).await.map_err(|error| DialError::of(&error, address))?;
        if !self.plaintext_peers.includes_self() && self.in_plaintext().insert(address.to_owned()) {
            match self.migrate_to_tls {
                true => tracing::warn!(
                    address,
                    "connected without TLS, which migrate-to-tls permits; the TLS handshake failed: {failure}"
                ),
                false => tracing::warn!(
                    address,
                    "connected without TLS to a member that has not moved to https"
                ),
            }
        }
        Ok(channel)
    }

    fn in_plaintext(&self) -> std::sync::MutexGuard<'_, BTreeSet<String>> {
        self.in_plaintext.lock().expect("no panic while held")
    }

    /// Exchanges Hellos with a peer on a short-lived stream, and returns the peer's Hello. A joining member sends
    /// `hello.member == 0` and finds its assigned ID in the response's `to` field.
    pub async fn ask(&self, address: &str, hello: Hello) -> Result<Hello, Status> {
        let channel = self.channel(address).await?;
        let (frames, receiver) = mpsc::channel(1);
        let greeting = greet(channel, hello, Lane::Control, &frames, receiver);
        let (hello, _) = reply_within(ROUND_TRIP_TIMEOUT, greeting).await?;
        Ok(hello)
    }
}

/// Why a connection did not open.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
struct DialError {
    why: String,
    /// Whether each address of the host refused the TCP connection.
    is_port_closed: bool,
    /// Whether the other side answered a TLS handshake in plaintext.
    has_no_tls: bool,
}

impl DialError {
    /// Adds `advice` if the connection failed only for the lack of TLS.
    fn advising(mut self, advice: &str) -> Self {
        if self.has_no_tls {
            self.why = format!("{}; {advice}", self.why);
        }
        self
    }

    fn of(error: &(dyn Error + 'static), address: &str) -> Self {
        let kind = causes(error)
            .find_map(|cause| cause.downcast_ref::<io::Error>())
            .map(io::Error::kind);
        let of_dns = dns::unanswered(address).filter(|_| kind == Some(io::ErrorKind::TimedOut));
        DialError {
            why: of_dns.unwrap_or_else(|| cause(error)),
            has_no_tls: false,
            is_port_closed: kind == Some(io::ErrorKind::ConnectionRefused),
        }
    }
}

/// Whether [`Calls::channel`] failed because each IP address of the peer refused the TCP connection. Silence, a failure
/// of DNS or TLS, and the errors that a peer sends are no refusal.
pub(crate) fn was_refused(status: &Status) -> bool {
    let error = status
        .source()
        .and_then(|error| error.downcast_ref::<DialError>());
    error.is_some_and(|error| error.is_port_closed)
}

/// Limits the wait for a reply. Open the connection first, or its handshakes would use up the time on a long link.
pub async fn reply_within<T>(
    limit: Duration,
    reply: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::time::timeout(limit, reply).await.map_err(|_| no_reply())?
}

pub(super) fn no_reply() -> Status {
    Status::unavailable("no reply in time")
}

/// Waits for DNS before questions that are not repeated. Otherwise a slow name server would pass for absent peers.
pub async fn await_names(addresses: &[String]) {
    let mut lookups = tokio::task::JoinSet::new();
    for Address { host, .. } in addresses
        .iter()
        .filter_map(|address| address.parse::<Address>().ok())
    {
        lookups.spawn(async move { dns::resolve(&host).await });
    }
    // The questions report what has failed.
    let _ = tokio::time::timeout(LOOKUP_TIMEOUT, lookups.join_all()).await;
}

pub(super) fn client_on(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX)
}

/// Calls a unary method by its path.
pub async fn unary<A: Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    request: Request<impl Message + 'static>,
) -> Result<Response<A>, Status> {
    let mut client = tonic::client::Grpc::new(channel);
    client
        .ready()
        .await
        .map_err(|error| Status::from_error(error.into()))?;
    let path = tonic::codegen::http::uri::PathAndQuery::from_static(path);
    client
        .unary(request.map(Outgoing::new), path, Received::<A>::default())
        .await
}

/// The failed TLS handshake, if the error is one.
fn refusal<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Refused> {
    error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()
}

/// An error, followed by its causes.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error: &&'a (dyn Error + 'static)| {
        (**error).source()
    })
}

/// The message of an error's root cause, for example of a system call.
fn cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().map_or_else(String::new, ToString::to_string)
}

/// Sends a Hello and waits for the peer's Hello. The caller limits the time.
pub(super) async fn greet(
    channel: Channel,
    hello: Hello,
    lane: Lane,
    sender: &mpsc::Sender<EncodedFrame>,
    receiver: mpsc::Receiver<EncodedFrame>,
) -> Result<(Hello, Streaming<Frame>), Status> {
    let first = EncodedFrame::hello(hello);
    sender.try_send(first).expect("a new channel has room");
    let exchange = async {
        let mut answers = frames::stream(channel, lane, receiver).await?;
        let hello = answers.message().await?.and_then(|frame| frame.hello);
        let hello = hello
            .ok_or_else(|| Status::failed_precondition("the peer's response does not start with a Hello"))?;
        Ok((decode(Some(hello))?, answers))
    };
    exchange.await.map_err(explained)
}

/// Whether a call in plaintext failed because the port speaks TLS.
pub fn speaks_tls(status: &Status) -> bool {
    status
        .source()
        .is_some_and(|error| Reason::TlsNeeded.is_in(&cause(error)))
}

/// Converts a transport error to an `Unavailable` status that names the root cause. Other errors are unchanged.
pub fn explained(status: Status) -> Status {
    let Some(why) = status.source().map(cause) else {
        return status;
    };
    Status::unavailable(match speaks_tls(&status) {
        true => "the peer requires TLS, but this member has no --peer-cert-file".to_owned(),
        false => why,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_refusal_of_plaintext_is_recognized() {
        assert_eq!(
            Reason::of_text(kvorum_api::port::REFUSAL),
            Some(Reason::TlsNeeded)
        );
    }

    #[tokio::test]
    async fn closed_port_is_a_refusal() {
        // The client's end of a connection holds a port on which nothing listens.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let holder = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let address = holder.local_addr().unwrap().to_string();
        let status = Calls::default().channel(&address).await.unwrap_err();
        assert!(was_refused(&status), "{status:?}");
        assert!(!was_refused(&Status::unavailable(status.message())));
        assert!(explained(status).message().contains(&address));
    }
}
