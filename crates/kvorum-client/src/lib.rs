//! The Rust client of kvorum. It also works with etcd.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use kvorum_client::{Client, Condition, Error, Op, Txn};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let endpoints = std::env::args().nth(1).expect("endpoints, such as a:2379,b:2379");
//!     let client = Client::connect(endpoints).await?;
//!
//!     let key = format!("app/{}", "greeting");
//!     client.put(&key, "hello").await?;
//!     for record in client.get_prefix("app/").await? {
//!         println!("{:?} = {:?}", record.key, record.value);
//!     }
//!
//!     // Only if nobody owns it yet.
//!     let own = Txn::new().when(Condition::missing("app/owner")).then(Op::put("app/owner", "me"));
//!     println!("owner: {}", client.commit(own).await?.succeeded);
//!
//!     // The lock is renewed in the background. Once it has ended, the guard cannot write.
//!     let lock = client.acquire("nightly", Duration::from_secs(10)).await?;
//!     lock.commit(Txn::new().then(Op::put("app/report", "done"))).await?;
//!     lock.release().await
//! }
//! ```
//!
//! Besides this crate, the program needs `tokio` with the features `macros` and `rt-multi-thread`. The build needs a C
//! compiler, but no `protoc`.
//!
//! | to | use |
//! |---|---|
//! | connect with certificates or a password | [`Client::over_tls`] or [`Client::new`], then [`Client::connected`] |
//! | connect with an API token | [`Client::with_token`] |
//! | read and write | [`Client::get`], [`Client::get_prefix`], [`Client::put`]; [`IntoBytes`] lists the types of keys |
//! | compare, write and delete atomically | [`Txn`], [`Client::commit`] |
//! | limit the time of one call | [`Client::with_timeout`] |
//! | keep a copy of some keys up to date | [`Client::follow`] |
//! | see each change from now on | [`Client::start_watch`] |
//! | have keys that end with the program | [`Client::lease`] |
//! | hold a lock, or lead | [`Client::acquire`], [`Client::lead`] |
//! | act on an error | [`Error::kind`] |
//! | start a member in a test | the crate `kvorum-testing`, from the same repository |
//!
//! The other functions of [`Client`] take and return the messages of the protocols, which are in [`proto`].
//! The crate's `examples` are whole programs: `live_config`, `election`, `work_queue` and `fenced_lock`.
//!
//! # Retries
//! A [`Client`] has several endpoints and moves to the next when one fails. Reads are repeated until the deadline.
//! Writes are repeated in a session, so that they take effect once (see [`Options::sessions`]). A write without a known
//! outcome fails with [`Error::Unknown`], never with another error. After a reconnect, watches resume where they were,
//! and exports continue at the same revision.
//!
//! # Primary and standby
//! Given the endpoints of several sites, a client follows the primary, and keeps its leases, locks and watches through a
//! switchover. It never returns to a replaced primary, and sends no writes while two sites claim that role. Calls that
//! administer one cluster, such as [`Client::member_remove`], need a client with the endpoints of only one site.
//!
//! # Sessions
//! The first write registers a session, because only a number that the first attempt had can tell the cluster that a
//! second attempt is the same write. Without a session, a lost answer could only be reported. Sessions are shared by all
//! clones of a client, so a program should make one client and keep it. These calls do without, because a second
//! attempt changes nothing: [`Client::lease_grant`] with a random ID, the revocation of such a lease, and a transaction
//! that only reads. Against a server without sessions (etcd itself), or without room for another one, writes go out
//! once.
//!
//! # Dropping a future
//! Timeouts and `select!` drop futures. That is safe everywhere; what it means depends on the call:
//!
//! | call | dropped before it is ready |
//! |---|---|
//! | [`Updates::next`], [`Watcher::next`], [`Observer::next`], [`Export::next`] | nothing is lost: the next call goes on from there |
//! | reads | nothing happened |
//! | writes | the write may be applied or not, as after [`Error::Unknown`] |
//! | [`Client::acquire`], [`Client::lead`], [`Client::lock`], [`Client::campaign`] | the lock or leadership is released in the background |
//! | [`Guard::release`], [`Lease::revoke`], [`Client::unlock`], [`Client::resign`], [`Client::lease_revoke`] | the call is carried out in the background |
//! | [`Inspect::undo`] | a part of the keys may be reverted; the call may be repeated |
//! | [`Client::snapshot`] | the output is incomplete |
//!
//! Connections, logins and sessions that a dropped call began to make are finished for the next one.

#![allow(
    clippy::disallowed_methods,
    reason = "timeouts, jitter and lease IDs; no replicated state"
)]

mod auth;
mod call;
mod claim;
mod cluster;
mod connect;
mod continuity;
mod discovery;
mod endpoint;
mod error;
mod export;
mod follow;
mod guard;
mod inspect;
mod into_bytes;
mod kind;
mod lease;
mod login;
mod maintenance;
mod outage;
mod pages;
mod queue;
mod renewal;
mod routing;
mod session;
mod settings;
mod shared;
mod site;
mod snapshot;
mod tokens;
mod transfer;
mod txn;
mod updates;
mod upgrade;
mod watch;
#[doc(hidden)]
pub mod words;

use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use auth::permission;
pub use bytes::Bytes;
use claim::Claims;
use endpoint::Endpoints;
pub use error::Error;
pub use export::Export;
pub use guard::Guard;
pub use inspect::Inspect;
pub use into_bytes::IntoBytes;
pub use kind::ErrorKind;
pub use kvorum_tls::ClientOptions as TlsOptions;
use lease::RandomIds;
pub use login::Credentials;
use login::{Login, Token};
use outage::Outage;
pub use outage::Trouble;
pub use proto::mvcc::KeyValue;
use proto::{etcd, v1};
pub use queue::Observer;
pub use renewal::Lease;
use routing::Routing;
use session::Sessions;
#[doc(hidden)]
pub use site::Pieces;
pub use snapshot::{SavedSnapshot, SnapshotFormat};
pub use tonic::Code;
pub use txn::{Committed, Condition, Op, Txn};
pub use updates::{Update, Updates};
pub use watch::{WatchItem, WatchOptions, Watcher};

/// The messages of the protocols, as generated.
pub mod proto {
    pub use kvorum_proto::authpb as auth;
    pub use kvorum_proto::etcdserverpb as etcd;
    pub use kvorum_proto::kvorum::v1;
    pub use kvorum_proto::mvccpb as mvcc;
    pub use kvorum_proto::v3electionpb as election;
    pub use kvorum_proto::v3lockpb as lock;
    #[doc(hidden)]
    pub use kvorum_proto::{EtcdError, Reason, has_form_of_api_token};
}

/// Largest answer that is accepted, in bytes. It is gRPC's own limit, because a member streams answers of any size up to it.
const MESSAGE_BYTES_MAX: usize = u32::MAX as usize;
/// Longest time limit of [`Client::with_timeout`], so that a deadline cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// How often the time of an attempt doubles at most.
const DOUBLINGS_MAX: usize = 4;

/// How a [`Client`] behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// Servers as `host:port`, `http://host:port`, `https://host:port`, or `unix://PATH` for a Unix socket without TLS.
    /// They are tried in this order, but the first call does not wait for a slow one if a later one responds. A name stands for
    /// all of its addresses.
    pub endpoints: Vec<String>,
    /// Time limit of a call, over all attempts.
    pub timeout: Duration,
    /// How long an attempt may make no progress if another one may follow. Within a call, it doubles whenever a majority of
    /// the endpoints has timed out. For a read of several keys, it doubles after each timeout.
    pub attempt_timeout: Duration,
    /// Send writes in sessions, so that they can be retried. Without, a lost answer is [`Error::Unknown`].
    pub sessions: bool,
    /// The user to log in as, if authentication is on.
    pub credentials: Option<Credentials>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            endpoints: vec!["127.0.0.1:2379".to_owned()],
            timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
            sessions: true,
            credentials: None,
        }
    }
}

/// A handle on a cluster; cheap to clone, and clones share connections and sessions.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    /// Time limit of a call through this handle.
    timeout: Duration,
    /// See [`Client::patient`].
    is_patient: bool,
}

#[derive(Debug)]
struct Inner {
    endpoints: Endpoints,
    routing: Routing,
    /// As in [`Options`], whatever the limit of a handle is.
    timeout: Duration,
    attempt_timeout: Duration,
    use_sessions: bool,
    sessions: Arc<Sessions>,
    random_ids: RandomIds,
    claims: Claims,
    login: Option<Login>,
    /// Sent with each request in place of the token of a login.
    token: Option<Token>,
    outage: Mutex<Option<Outage>>,
}

/// The `key` and `range_end` of a prefix in etcd's convention; of all keys if it is empty.
pub fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    if prefix.is_empty() {
        return (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    }
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return (Bytes::copy_from_slice(prefix), end.into());
        }
    }
    (Bytes::copy_from_slice(prefix), Bytes::from_static(&[0]))
}

/// Whether no branch of a transaction writes.
fn only_reads(txn: &etcd::TxnRequest) -> bool {
    use etcd::request_op::Request;
    let mut operations = txn.success.iter().chain(&txn.failure);
    operations.all(|operation| match &operation.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(txn)) => only_reads(txn),
        _ => false,
    })
}

impl Client {
    /// Creates a client. It connects when it needs a connection.
    ///
    /// # Errors
    /// [`Error::Config`] if an endpoint is malformed or none is given.
    pub fn new(options: Options) -> Result<Self, Error> {
        Client::over_tls(options, &TlsOptions::default())
    }

    /// A client with certificates for `https://`. If anything is set in `tls`, `host:port` means TLS, too. New
    /// connections use renewed files.
    ///
    /// # Errors
    /// As [`Client::new`], and if a file of certificates cannot be used.
    pub fn over_tls(options: Options, tls: &TlsOptions) -> Result<Self, Error> {
        Client::build(options, tls, None)
    }

    /// A client that sends an API token or a JWT, and does not log in. Calls fail when the token expires.
    ///
    /// # Errors
    /// As [`Client::over_tls`], and if `options` has credentials or the token is not printable ASCII.
    pub fn with_token(options: Options, tls: &TlsOptions, token: &str) -> Result<Self, Error> {
        if options.credentials.is_some() {
            return Err(Error::Config(
                "both a user and a token are given; give one of them".to_owned(),
            ));
        }
        let token = login::sensitive(token).ok_or_else(|| {
            Error::Config("the token has a control character; give it as one line".to_owned())
        })?;
        Client::build(options, tls, Some(token))
    }

    fn build(options: Options, tls: &TlsOptions, token: Option<Token>) -> Result<Self, Error> {
        let endpoints = Endpoints::parse(&options.endpoints, tls)?;
        if options.credentials.is_some() || token.is_some() {
            endpoints.protect_credentials();
        }
        Ok(Client {
            inner: Arc::new(Inner {
                routing: Routing::new(&endpoints.names()),
                endpoints,
                timeout: options.timeout,
                attempt_timeout: options.attempt_timeout,
                use_sessions: options.sessions,
                sessions: Arc::default(),
                random_ids: RandomIds::default(),
                claims: Claims::default(),
                login: options.credentials.map(Login::new),
                token,
                outage: Mutex::default(),
            }),
            timeout: options.timeout,
            is_patient: false,
        })
    }

    /// A handle on the same connections and sessions whose calls have another time limit. It does not limit the calls
    /// that wait for others, such as [`Client::acquire`].
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
    /// let found = client.with_timeout(std::time::Duration::from_millis(200)).get("key").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Unlike a timer around the call, the error tells whether a write may have been applied.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client {
            timeout: timeout.min(TIMEOUT_MAX),
            ..self.clone()
        }
    }

    /// A handle for work that has no caller with a deadline. Its time limit ends the retries of a call, but not an attempt that
    /// makes progress.
    #[doc(hidden)]
    #[must_use]
    pub fn patient(&self) -> Client {
        Client {
            is_patient: true,
            ..self.clone()
        }
    }

    /// A handle for work that outlives a call, and so must not have the time limit of that call.
    fn with_default_timeout(&self) -> Client {
        self.with_timeout(self.inner.timeout)
    }

    /// Time limit of one attempt if another one may follow.
    fn attempt_timeout(&self) -> Duration {
        self.inner.attempt_timeout.min(self.timeout)
    }

    /// The time for an attempt after `timeouts` earlier ones have run out of it. A minority of the members may be frozen, and
    /// must be left quickly. If a majority times out, the work itself probably takes longer.
    fn grown(&self, patience: Duration, timeouts: usize) -> Duration {
        let majority = self.inner.endpoints.round() / 2 + 1;
        patience.saturating_mul(1 << (timeouts / majority).min(DOUBLINGS_MAX))
    }

    /// The endpoints as `host:port`, `https://host:port` or `unix://PATH`.
    pub fn endpoints(&self) -> Vec<String> {
        self.inner.endpoints.names()
    }

    /// Writes one key. [`IntoBytes`] lists the types of `key` and `value`.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn put<K, V>(
        &self,
        key: impl IntoBytes<K>,
        value: impl IntoBytes<V>,
    ) -> Result<etcd::PutResponse, Error> {
        let request = etcd::PutRequest {
            key: IntoBytes::convert(key),
            value: IntoBytes::convert(value),
            ..Default::default()
        };
        self.put_request(request).await
    }

    /// Writes one key, with all options of a put.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn put_request(&self, request: etcd::PutRequest) -> Result<etcd::PutResponse, Error> {
        self.write("/etcdserverpb.KV/Put", request).await
    }

    /// Reads one key, linearizably.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get<K>(&self, key: impl IntoBytes<K>) -> Result<Option<proto::mvcc::KeyValue>, Error> {
        let request = etcd::RangeRequest {
            key: IntoBytes::convert(key),
            ..Default::default()
        };
        Ok(self.range(request).await?.kvs.into_iter().next())
    }

    /// Reads a range.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn range(&self, request: etcd::RangeRequest) -> Result<etcd::RangeResponse, Error> {
        let is_scan = !request.range_end.is_empty();
        let call = call::Call::new("/etcdserverpb.KV/Range", request).scan(is_scan);
        self.read_call(&call).await
    }

    /// Reads a range with `RangeStream`, and joins the parts. The limit on the size of a message applies to each part.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Rejected`] if the request sorts or filters, or the server lacks the method.
    pub async fn range_stream(&self, request: etcd::RangeRequest) -> Result<etcd::RangeResponse, Error> {
        let call = call::Call::in_parts("/etcdserverpb.KV/RangeStream", request).scan(true);
        let joined: etcd::RangeStreamResponse = self.read_call(&call).await?;
        Ok(joined.range_response.unwrap_or_default())
    }

    /// Deletes one key or a range.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn delete(
        &self,
        request: etcd::DeleteRangeRequest,
    ) -> Result<etcd::DeleteRangeResponse, Error> {
        self.write("/etcdserverpb.KV/DeleteRange", request).await
    }

    /// Runs a transaction that is given as a message. [`Client::commit`] is easier to use.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn txn(&self, request: etcd::TxnRequest) -> Result<etcd::TxnResponse, Error> {
        let path = "/etcdserverpb.KV/Txn";
        match only_reads(&request) {
            true => self.read(path, request).await,
            false => self.write(path, request).await,
        }
    }

    /// Compacts the history up to `revision`. With `physical`, the answer comes when the space is free, and one
    /// attempt may take the whole timeout.
    ///
    /// # Errors
    /// As for every write: see [`Error`].
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<etcd::CompactionResponse, Error> {
        let request = etcd::CompactionRequest { revision, physical };
        let call = call::Call::new("/etcdserverpb.KV/Compact", request).slow(physical);
        call::answer(self.write_in_session(&call).await?)
    }

    /// The status of the member at the first endpoint that answers.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self) -> Result<v1::StatusResponse, Error> {
        let request = v1::StatusRequest {};
        self.read("/kvorum.v1.Kvorum/Status", request).await
    }

    /// The members, read linearizably.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn members(&self) -> Result<v1::MembersResponse, Error> {
        let request = v1::MembersRequest { linearizable: true };
        self.read("/kvorum.v1.Kvorum/Members", request).await
    }

    /// Sends a join request for a new member that is about to start. Repeating it changes nothing, so it is repeated
    /// until the deadline while there is no leader.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Rejected`] with `PermissionDenied` if members may not join by themselves, with
    /// `AlreadyExists` if the name belongs to a running member.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        self.read("/kvorum.v1.Kvorum/Join", request).await
    }

    /// Creates a token with which one new member can join (`--join-token`).
    ///
    /// # Errors
    /// As [`Client::member_add`]. If the answer is lost, the token is unknown and can only be deleted.
    pub async fn join_token_create(&self, valid: Duration) -> Result<v1::JoinTokenCreateResponse, Error> {
        let request = v1::JoinTokenCreateRequest {
            valid_ms: u64::try_from(valid.as_millis()).unwrap_or(u64::MAX),
        };
        self.admin("/kvorum.v1.Kvorum/JoinTokenCreate", request).await
    }

    /// The join tokens that have not expired, without their secrets.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn join_tokens(&self) -> Result<Vec<v1::JoinToken>, Error> {
        let request = v1::JoinTokenListRequest {};
        let answer: v1::JoinTokenListResponse = self.read("/kvorum.v1.Kvorum/JoinTokenList", request).await?;
        Ok(answer.tokens)
    }

    /// Deletes a join token. A member that joined with it stays.
    ///
    /// # Errors
    /// As [`Client::member_add`]; [`Error::Rejected`] with `NotFound` if there is no such token.
    pub async fn join_token_delete(&self, id: u64) -> Result<(), Error> {
        let request = v1::JoinTokenDeleteRequest { id };
        let deleted = self.admin("/kvorum.v1.Kvorum/JoinTokenDelete", request).await;
        deleted.map(|_: v1::JoinTokenDeleteResponse| ())
    }

    /// Adds a member, which becomes a voter as soon as it is in sync. Repeating it changes nothing until the member has
    /// started.
    ///
    /// # Errors
    /// As for a write without a session: a lost answer is [`Error::Unknown`]. Check [`Client::members`] then.
    pub async fn member_add(&self, request: v1::MemberAddRequest) -> Result<v1::MemberAddResponse, Error> {
        self.admin("/kvorum.v1.Kvorum/MemberAdd", request).await
    }

    /// Adds a member that stays a learner until [`Client::member_promote`].
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn member_add_learner(
        &self,
        request: v1::MemberAddRequest,
    ) -> Result<v1::MemberAddResponse, Error> {
        self.admin("/kvorum.v1.Kvorum/MemberAddLearner", request).await
    }

    /// Promotes a learner that is in sync to a voter. Has no effect on a voter.
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn member_promote(
        &self,
        member: v1::MemberSelector,
    ) -> Result<v1::MemberPromoteResponse, Error> {
        let request = v1::MemberPromoteRequest { member: Some(member) };
        self.admin("/kvorum.v1.Kvorum/MemberPromote", request).await
    }

    /// Removes a member for good.
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn member_remove(&self, member: v1::MemberSelector) -> Result<v1::MemberRemoveResponse, Error> {
        let request = v1::MemberRemoveRequest { member: Some(member) };
        self.admin("/kvorum.v1.Kvorum/MemberRemove", request).await
    }

    /// Records the new peer addresses of a member.
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn member_update(
        &self,
        request: v1::MemberUpdateRequest,
    ) -> Result<v1::MemberUpdateResponse, Error> {
        self.admin("/kvorum.v1.Kvorum/MemberUpdate", request).await
    }

    /// Replaces a member that lost its data by a new one, in one change. Fails if the member answers.
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn member_replace(
        &self,
        request: v1::MemberReplaceRequest,
    ) -> Result<v1::MemberReplaceResponse, Error> {
        self.admin("/kvorum.v1.Kvorum/MemberReplace", request).await
    }

    /// Replaces a member even if it answers.
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn member_replace_forced(
        &self,
        request: v1::MemberReplaceRequest,
    ) -> Result<v1::MemberReplaceResponse, Error> {
        self.admin("/kvorum.v1.Kvorum/MemberReplaceForced", request).await
    }

    /// Transfers leadership to a member, or to the most suitable one.
    ///
    /// # Errors
    /// As [`Client::member_add`].
    pub async fn transfer_leadership(
        &self,
        to: Option<v1::MemberSelector>,
    ) -> Result<v1::TransferLeadershipResponse, Error> {
        let request = v1::TransferLeadershipRequest { to };
        self.admin("/kvorum.v1.Kvorum/TransferLeadership", request).await
    }
}
