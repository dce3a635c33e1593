//! The context of a request: its deadline, session, consistency and credentials, and what its transport does differently.

pub mod credentials;

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Extensions, HeaderMap, HeaderValue};
use kvorum_model::{CommandLimits, IdempotencyKey, Once, SessionRef, TokenHash};
use kvorum_proto::Outcome;
use tonic::{Request, Status};

use crate::audit::{Proof, RequestAudit};
use crate::auth::api_tokens;
use crate::errors::Cause;
use crate::port::Secured;
use crate::replica::handle::ReplicaHandle;

/// The room that a log entry has beyond the limit on requests.
const EXTRA_BYTES_MAX: usize = 48 * 1024;

/// The first value of a header. `name` is in lower case. A request has few headers, and is asked for many that it lacks, so
/// comparing their lengths is faster than hashing each name.
#[inline]
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &'static str) -> Option<&'a HeaderValue> {
    let known = headers.keys().find(|known| known.as_str() == name)?;
    headers.get(known)
}

/// The extension of an HTTP request that acts as the user in the certificate of its connection.
#[derive(Clone, Debug)]
pub struct CertificateUser(pub Arc<str>);

/// The header with which a client asks that its write takes effect once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// What the writes of a request do about [`IDEMPOTENCY_KEY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// Nothing.
    Off,
    /// The request has the header, so a write is refused unless it goes through
    /// [`MemberApi::write_once`](crate::member::MemberApi::write_once).
    Required,
    /// That method has given the write this key.
    Key(IdempotencyKey),
}

/// The metadata of a request, and all that [`MemberApi`](crate::member::MemberApi) does differently for its transport.
#[derive(Clone)]
pub struct Context {
    /// The deadline of the request.
    pub deadline: Instant,
    /// The client's session ID and the request's sequence number, used to deduplicate retries.
    pub session: Option<SessionRef>,
    /// The other way to deduplicate retries.
    pub idempotency: Idempotency,
    /// Whether the client accepts stale reads (header `kvorum-consistency: local`). APIs that have their own field for that
    /// overwrite it.
    pub local: bool,
    /// Whether the request fails at once if no leader is known, instead of waiting for one.
    pub require_leader: bool,
    /// The caller's auth token. Must not appear in debug output.
    pub token: Option<Arc<str>>,
    /// See [`Context::api_token`].
    pub token_hash: Option<TokenHash>,
    /// The user name in the client's TLS certificate. Ignored if there is a token.
    pub certified: Option<Arc<str>>,
    /// Maximum number of comparisons in a transaction, and of operations in each branch. Set by APIs that have their
    /// own limit. `None` means the member's configured limit.
    pub txn_ops_max: Option<usize>,
    /// By how much the command may exceed the limit on requests, because it was built around a stored record. At most 48 KiB count.
    pub extra_bytes: usize,
    /// Whether a learner refuses a linearizable read, as in etcd. The other APIs serve it.
    pub needs_voter: bool,
    /// Whether the transport sends a long answer while it is read. A list may then come in parts, and the answer to a
    /// transaction or a deletion may have placeholders.
    pub in_parts: bool,
    /// The audit record of the request.
    pub audit: RequestAudit,
}

impl Context {
    /// Reads the metadata of a gRPC request. Its errors say that nothing was applied.
    pub fn of<T>(request: &Request<T>, handle: &ReplicaHandle) -> Result<Context, Status> {
        Context::of_grpc(request.metadata().as_ref(), request.extensions(), handle)
    }

    pub(crate) fn of_grpc(
        headers: &HeaderMap,
        extensions: &Extensions,
        handle: &ReplicaHandle,
    ) -> Result<Context, Status> {
        let secured = extensions.get::<Secured>();
        let certified = secured.and_then(|secured| secured.user.clone());
        let token = credentials::token_of_grpc(headers);
        Context::of_headers(headers, extensions, handle, token, certified)
    }

    /// Reads the headers and extensions of an HTTP request.
    pub fn of_http(
        headers: &HeaderMap,
        extensions: &Extensions,
        handle: &ReplicaHandle,
    ) -> Result<Context, Status> {
        let certified = extensions.get::<CertificateUser>().map(|user| user.0.clone());
        let token = credentials::token_of_http(headers);
        Context::of_headers(headers, extensions, handle, token, certified)
    }

    fn of_headers(
        headers: &HeaderMap,
        extensions: &Extensions,
        handle: &ReplicaHandle,
        token: Option<&str>,
        certified: Option<Arc<str>>,
    ) -> Result<Context, Status> {
        let wanted = timeout_of(headers);
        let session = match header(headers, "kvorum-session") {
            Some(session) => Some(unmasked(
                parse_session(session.as_bytes()).ok_or_else(bad_session)?,
                handle,
            )?),
            None => None,
        };
        let local = match header(headers, "kvorum-consistency").map(|value| value.as_bytes()) {
            None | Some(b"linearizable") => false,
            Some(b"local") => true,
            Some(_) => {
                let text = "kvorum: kvorum-consistency must be `local` or `linearizable`";
                return Err(Outcome::NotApplied.mark(Status::invalid_argument(text)));
            }
        };
        let audit = RequestAudit::of(extensions);
        // The permission check normally adds the user to the audit record. Some requests end before that check, so add
        // the user here too.
        let token_hash = token.and_then(api_tokens::recognize);
        if audit.is_on() {
            if let Some(user) = token.and_then(|token| handle.tokens().user(token)) {
                audit.user(&user, Proof::Token);
            }
            if let Some(hash) = &token_hash
                && let Some(token) = handle.state().auth().api_token(hash)
            {
                audit.api_token(token);
            }
        }
        if let (None, Some(user)) = (token, &certified) {
            audit.user(user, Proof::Certificate);
        }
        Ok(Context {
            deadline: handle.deadline(wanted),
            session,
            idempotency: header(headers, IDEMPOTENCY_KEY).map_or(Idempotency::Off, |_| Idempotency::Required),
            local,
            require_leader: requires_leader(headers),
            token: token.map(Arc::from),
            token_hash,
            certified,
            txn_ops_max: None,
            extra_bytes: 0,
            needs_voter: false,
            in_parts: false,
            audit,
        })
    }

    /// What makes the retries of a write take effect once. Fails if the request asks for a guarantee that the write would lack.
    #[inline]
    pub(crate) fn once(&self) -> Result<Option<Once>, Cause> {
        match (self.idempotency, self.session) {
            (Idempotency::Off, session) => Ok(session.map(Once::Session)),
            (Idempotency::Key(key), None) => Ok(Some(Once::Key(key))),
            _ => Err(Cause::Worded(unsupported_idempotency_key())),
        }
    }

    /// Whether a write can only get the response of an earlier attempt, and so needs no space.
    #[inline]
    pub(crate) fn only_replays(&self) -> bool {
        matches!(self.idempotency, Idempotency::Key(key) if key.keys_max == 0)
    }

    /// The hash of the caller's token, if that claims to be an API token.
    #[inline]
    pub fn api_token(&self) -> Option<&TokenHash> {
        self.token_hash.as_ref().filter(|_| self.token.is_some())
    }

    /// Fails if the caller requires a leader and none is known.
    pub(crate) fn check_leader(&self, handle: &ReplicaHandle) -> Result<(), Cause> {
        if self.require_leader && handle.leader() == 0 {
            Err(Cause::NoLeader)
        } else {
            Ok(())
        }
    }

    /// The limits for the request's command.
    pub(crate) fn limits(&self, handle: &ReplicaHandle) -> CommandLimits {
        let limits = handle.limits();
        CommandLimits {
            request_bytes_max: limits.request_bytes_max + self.extra_bytes.min(EXTRA_BYTES_MAX),
            txn_ops_max: self.txn_ops_max.unwrap_or(limits.txn_ops_max),
            ..limits
        }
    }
}

/// The outcome of a request that is refused before its write. With an [`IDEMPOTENCY_KEY`], it must also hold for the other attempts.
pub fn outcome_of_early_refusal(headers: &HeaderMap) -> Outcome {
    match headers.contains_key(IDEMPOTENCY_KEY) {
        true => Outcome::Unknown,
        false => Outcome::NotApplied,
    }
}

/// The refusal of a write that cannot honour its [`IDEMPOTENCY_KEY`].
#[cold]
pub fn unsupported_idempotency_key() -> Status {
    Status::invalid_argument(
        "kvorum: this request cannot have an Idempotency-Key; remove it, because only puts, deletions, transactions and grants of \
         leases below /v1 take one, and only without kvorum-session",
    )
}

/// Whether the caller requires a leader (etcd's `clientv3.WithRequireLeader`).
pub fn requires_leader(headers: &HeaderMap) -> bool {
    header(headers, "hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// Whether a login accepts a token for [status calls only](crate::core::access::status) if there is no leader.
pub fn accepts_status_token(headers: &HeaderMap) -> bool {
    header(headers, "kvorum-status-login").is_some_and(|value| value.as_bytes() == b"true")
}

/// The bit that tells a masked ID of a session from a log index.
const MASKED: u64 = 1 << 62;

fn session_mask(uuid: u128) -> u64 {
    uuid as u64 % MASKED + MASKED
}

/// The ID by which clients know the session that was registered at `index`. A cluster that replaces this one at the same
/// addresses has the same indexes, and must not give a new client the session of an old one.
pub fn session_id(index: u64, handle: &ReplicaHandle) -> u64 {
    let cluster = &handle.status().cluster;
    match cluster.has_masked_sessions() {
        true => index ^ session_mask(cluster.uuid),
        false => index,
    }
}

/// The ID of another cluster becomes an index that no session has.
fn unmasked(mut session: SessionRef, handle: &ReplicaHandle) -> Result<SessionRef, Status> {
    if session.id & MASKED != 0 {
        let uuid = handle.status().cluster.uuid;
        if uuid == 0 {
            let status = Status::unavailable("kvorum: this member does not know its cluster yet");
            return Err(Outcome::NotApplied.mark(status));
        }
        session.id ^= session_mask(uuid);
    }
    Ok(session)
}

fn bad_session() -> Status {
    let status = Status::invalid_argument(
        "kvorum: kvorum-session must be `<id>-<sequence>`, two decimal numbers greater than 0",
    );
    Outcome::NotApplied.mark(status)
}

/// Parses `<id>-<seq>`, two decimal numbers greater than 0.
fn parse_session(text: &[u8]) -> Option<SessionRef> {
    let (id, seq) = std::str::from_utf8(text).ok()?.split_once('-')?;
    let number = |text: &str| {
        let plain = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u64>().ok().filter(|number| plain && *number > 0)
    };
    Some(SessionRef {
        id: number(id)?,
        seq: number(seq)?,
    })
}

/// The caller's timeout, if it sets one.
pub fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    parse_timeout(header(headers, "grpc-timeout")?.as_bytes())
}

/// Parses gRPC's `grpc-timeout`: at most eight digits and a unit. Returns `None` for a malformed value.
fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits
        .iter()
        .fold(0u64, |number, digit| number * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(number * 3600),
        b'M' => Duration::from_secs(number * 60),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn timeouts() {
        let check = |text: &str, expected: Option<Duration>| {
            assert_eq!(parse_timeout(text.as_bytes()), expected, "{text}");
        };
        check("5S", Some(Duration::from_secs(5)));
        check("99999999H", Some(Duration::from_secs(99_999_999 * 3600)));
        check("250m", Some(Duration::from_millis(250)));
        check("1u", Some(Duration::from_micros(1)));
        check("0n", Some(Duration::ZERO));
        for bad in ["", "S", "5", "123456789S", "-1S", "5s", "5 S"] {
            check(bad, None);
        }
    }

    #[test]
    fn sessions() {
        let check = |text: &str, expected: Option<(u64, u64)>| {
            let expected = expected.map(|(id, seq)| SessionRef { id, seq });
            assert_eq!(parse_session(text.as_bytes()), expected, "{text}");
        };
        check("7-1", Some((7, 1)));
        check("18446744073709551615-2", Some((u64::MAX, 2)));
        for bad in [
            "",
            "7",
            "7-",
            "-7",
            "7-0",
            "0-1",
            "7-1-1",
            "7-+1",
            "18446744073709551616-1",
            "x-1",
            "7 - 1",
        ] {
            check(bad, None);
        }
    }
}
