//! Joins a running cluster without an administrator. The new member sends a join request to the client port of a
//! running member, or to the peer port of a [`Caller`].
//!
//! The request carries the incarnation, the random ID of the new data directory. A member with a new name is added as a
//! learner and promoted once it has caught up. If an unreachable member has the same name, the new member replaces it.
//! Such a replacement is rejected if the request uses a join token. Join requests are idempotent, so temporary errors
//! are retried until the join timeout.
//!
//! The response contains the new member's ID and the peer addresses of all members. The new member then asks these
//! members for the cluster's identity. It uses the answer of the first one that has already applied the join.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::time::{Duration, Instant};

use encoding_rs::UTF_8;
use kvorum_datadir::StartError;
use kvorum_options::join_token::{JoinToken, NoJoinToken};
use kvorum_options::{Address, JoinTokenSource, MemberOptions, StartMode};
use kvorum_proto::grpc_health::v1::HealthCheckRequest;
use kvorum_proto::grpc_health::v1::health_client::HealthClient;
use kvorum_proto::kvorum::v1::kvorum_client::KvorumClient;
use kvorum_proto::kvorum::v1::{JoinRequest, JoinResponse, PeerJoinRequest};
use kvorum_replica::peers::Hello;
use kvorum_replica::start::{Caller, Invitation};
use kvorum_runtime::peers::dial::{CONNECT_TIMEOUT, Calls, explained, speaks_tls};
use kvorum_runtime::peers::handshake::encode;
use kvorum_runtime::peers::patience::Patience;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::join_failures::JoinFailures;

/// First and longest pause between two attempts. The pause doubles each time.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// How long to wait for the response of one member at first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a join token file, in bytes.
const TOKEN_FILE_BYTES_MAX: u64 = 1024;

/// An address that a member sends its join request to.
#[derive(Debug)]
enum JoinEndpoint {
    /// A client port.
    Client(Address),
    /// A peer port.
    Peer(String),
}

impl fmt::Display for JoinEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JoinEndpoint::Client(address) => address.fmt(f),
            JoinEndpoint::Peer(address) => write!(f, "the peer port {address}"),
        }
    }
}

/// Sends join requests to the client ports in `--join-through` and to the `caller` in turn, until a member accepts one.
///
/// # Errors
/// - `Refused` if every endpoint has returned a permanent error.
/// - `NotJoined` if the join timeout expires.
/// - `Other` if the join token file cannot be read or contains no valid token.
pub(super) async fn join(
    options: &MemberOptions,
    calls: &Calls,
    incarnation: u128,
    caller: Option<&Caller>,
) -> Result<Invitation, StartError> {
    let (addresses, token) = match &options.start.mode {
        StartMode::JoinThrough { addresses, token } => (addresses.as_slice(), token.as_ref()),
        _ => (&[][..], None),
    };
    let joiner = Joiner {
        options,
        calls,
        incarnation,
        token: token.map(read_token).transpose()?,
    };
    let mut endpoints: Vec<_> = addresses.iter().cloned().map(JoinEndpoint::Client).collect();
    if let Some(caller) = caller {
        tracing::warn!(
            "member {} of a running cluster expects this member at {}, but the data directory is empty: \
             this member lost its data; rejoining that cluster instead of starting a new one",
            caller.name,
            options.peer_address()
        );
        endpoints.extend(caller.addresses.iter().cloned().map(JoinEndpoint::Peer));
    }
    joiner.until_joined(&endpoints).await
}

fn read_token(source: &JoinTokenSource) -> Result<JoinToken, StartError> {
    let path = match source {
        JoinTokenSource::Given(token) => return Ok(token.clone()),
        JoinTokenSource::File(path) => path,
    };
    let refused = |why: String| StartError::Other(format!("join-token-file {}: {why}", path.display()));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(TOKEN_FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| refused(error.to_string()))?;
    // A token is ASCII, so malformed text is refused as no token.
    let (text, ..) = UTF_8.decode(&bytes);
    text.trim()
        .parse()
        .map_err(|error: NoJoinToken| refused(error.to_string()))
}

struct Joiner<'a> {
    options: &'a MemberOptions,
    calls: &'a Calls,
    incarnation: u128,
    token: Option<JoinToken>,
}

impl Joiner<'_> {
    async fn until_joined(&self, join_endpoints: &[JoinEndpoint]) -> Result<Invitation, StartError> {
        let join_timeout = self.options.start.join_timeout;
        let deadline = Instant::now() + join_timeout;
        let mut pause = BACKOFF.0;
        let mut failures = JoinFailures::default();
        // An address that returned a permanent error is not tried again. Other addresses may still accept the request.
        let mut refused = vec![false; join_endpoints.len()];
        let mut patience = vec![Patience::new(ANSWER_TIMEOUT); join_endpoints.len()];
        for (at, through) in join_endpoints.iter().enumerate().cycle() {
            if refused[at] {
                continue;
            }
            let status = match self.request_join(through, &mut patience[at], deadline).await {
                Ok(invitation) => {
                    tracing::info!(member = %format_args!("{:016x}", invitation.member), "joined through {through}");
                    return Ok(invitation);
                }
                Err(status) => explained(status),
            };
            refused[at] = is_final(status.code());
            let is_new = failures.note(&through.to_string(), &status);
            if refused.iter().all(|refused| *refused) {
                return Err(StartError::Refused(failures.to_string()));
            }
            if is_new {
                tracing::warn!("cannot join through {through} yet: {}", status.message());
            }
            if Instant::now() + pause >= deadline {
                return Err(StartError::NotJoined {
                    through: through.to_string(),
                    seconds: join_timeout.as_secs_f64(),
                    last: failures.to_string(),
                });
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(BACKOFF.1);
        }
        unreachable!("the list of addresses is not empty, so the cycle does not end")
    }

    async fn request_join(
        &self,
        through: &JoinEndpoint,
        patience: &mut Patience,
        deadline: Instant,
    ) -> Result<Invitation, Status> {
        // The time that an attempt has gained does not extend the join timeout.
        let left = deadline.saturating_duration_since(Instant::now());
        let limit = left.clamp(ANSWER_TIMEOUT, patience.limit());
        let Ok(answer) = tokio::time::timeout(limit, self.ask_to_join(through)).await else {
            patience.grow();
            return Err(Status::unavailable(format!("{through} does not answer")));
        };
        let answer = answer?;
        let id = answer.member.as_ref().map_or(0, |member| member.id);
        let others = answer.members.iter().filter(|member| member.id != id);
        let addresses: Vec<_> = others.flat_map(|member| &member.peer_addresses).collect();
        if addresses.is_empty() {
            return Err(Status::unavailable(
                "the response lists no other member of the cluster",
            ));
        }

        // Sends the join token's cluster UUID in the Hello, so that members of other clusters reject the handshake. A
        // peer that has no UUID yet cannot make that check, so the loop below also checks the UUID in each response.
        let cluster = self.token.as_ref().map(|token| token.cluster);
        let own = Hello {
            cluster_uuid: cluster.unwrap_or(0),
            ..Hello::of_joiner(&self.options.name, Vec::new())
        };
        let mut failures = JoinFailures::default();
        for address in addresses {
            let status = match self.calls.ask(address, own.clone()).await {
                Ok(hello) if cluster.is_some_and(|cluster| cluster != hello.cluster_uuid) => {
                    Status::unavailable(format!(
                        "{address} is not in the cluster that issued the join token"
                    ))
                }
                Ok(hello) if hello.to == id && id != 0 => {
                    return Ok(Invitation {
                        member: id,
                        token_hash: hello.token_hash,
                        cluster_uuid: hello.cluster_uuid,
                        feature_level: hello.feature_level,
                        is_for_own_address: true,
                    });
                }
                Ok(_) => Status::unavailable(format!("{address} does not know of this member yet")),
                Err(status) => status,
            };
            failures.note(address, &status);
        }
        // The join was accepted, but no member has confirmed the new ID yet. A member that is behind or down may still
        // confirm the ID later, so return `Unavailable`, which the caller retries.
        Err(Status::unavailable(failures.to_string()))
    }

    async fn ask_to_join(&self, through: &JoinEndpoint) -> Result<JoinResponse, Status> {
        let token = self.token.as_ref().map(JoinToken::text);
        let request = JoinRequest {
            name: self.options.name.clone(),
            peer_addresses: vec![self.options.peer_address().to_string()],
            incarnation: self.incarnation.to_be_bytes().to_vec().into(),
            token: token.unwrap_or_default(),
        };
        let through = match through {
            JoinEndpoint::Client(address) => address,
            JoinEndpoint::Peer(address) => {
                let request = PeerJoinRequest {
                    hello: Some(encode(Hello::of_joiner(&self.options.name, Vec::new()))),
                    request: Some(request),
                };
                let answer = self.calls.connect(address).await?.join(request).await?;
                return Ok(answer.into_inner());
            }
        };
        let endpoint = Endpoint::from_shared(format!("http://{through}"))
            .map_err(|error| Status::invalid_argument(format!("{through}: {error}")))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
        let channel = self.calls.open_for_clients(&endpoint, &through.to_string()).await;
        let channel =
            channel.map_err(|why| Status::unavailable(format!("{through} cannot be reached: {why}")))?;
        let answer = match &self.token {
            None => KvorumClient::new(channel).join(request).await,
            Some(_) => join_with_token(channel, request).await,
        };
        let with_advice = |status: Status| match speaks_tls(&status) {
            true => Status::invalid_argument(format!(
                "{through} speaks TLS; set cert-file, key-file and trusted-ca-file"
            )),
            false => status,
        };
        answer.map(Response::into_inner).map_err(with_advice)
    }
}

/// Sends the token only after a first response, so that it does not travel in plaintext to a port that requires TLS.
async fn join_with_token(channel: Channel, request: JoinRequest) -> Result<Response<JoinResponse>, Status> {
    let mut health = HealthClient::new(channel.clone());
    match health.check(HealthCheckRequest::default()).await {
        // Only the transport's errors have a source.
        Err(status) if std::error::Error::source(&status).is_some() => Err(status),
        _ => KvorumClient::new(channel).join_with_token(request).await,
    }
}

/// Whether an error with this code is permanent, so that a retry at the same address is pointless.
fn is_final(code: Code) -> bool {
    matches!(
        code,
        Code::PermissionDenied | Code::InvalidArgument | Code::Unimplemented | Code::Unauthenticated
    )
}
