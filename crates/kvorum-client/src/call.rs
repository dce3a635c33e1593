//! One call: attempts at one endpoint after another until an answer, a refusal, or the deadline.
//!
//! A read may be sent again at any time. A write is sent again only if the last attempt certainly did not take
//! effect, or under the same number of a session, by which the cluster recognises it. Sites do not share sessions:
//! a new primary refuses the number, and the outcome of such a write stays unknown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvorum_proto::EtcdError;
use kvorum_proto::codec::{AnyMessage, Outgoing, decode};
use prost::Message;
use tokio::time::{Instant, sleep_until};
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::endpoint::Unreachable;
use crate::error::{Error, Verdict, describe, is_want_of_members, judge, rejected, restored};
use crate::kind::with_auth_code;
use crate::login::Relogin;
use crate::proto::v1;
use crate::routing::{Access, Redirect, Route, needs_primary};
use crate::session::{Admission, Permit};
use crate::transfer::{MeteredChannel, Transfer, WINDOW_BYTES};
use crate::words::STILL_TRANSFERRING;
use crate::{Client, MESSAGE_BYTES_MAX};

/// The metadata that names a write (see [`crate::session`]).
const SESSION_METADATA: &str = "kvorum-session";
const REGISTER_SESSION: &str = "/kvorum.v1.Kvorum/RegisterSession";
/// First and longest pause between attempts; each is drawn from its upper half.
const BACKOFF_FIRST: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// With less time left, no new round of attempts begins. A timeout would turn "not applied" into an unknown outcome.
const RETRY_TIME_MIN: Duration = Duration::from_millis(100);
/// After so long without a failure, pauses begin with the first again.
const BACKOFF_RESET: Duration = Duration::from_secs(10);

/// If the last attempt has less time than this, its timeout does not count against the server.
const REST: Duration = Duration::from_millis(500);
/// Requests above this size can fill a narrow link, so that pings wait behind them.
const UPLOAD_BYTES: usize = 16 << 10;

/// A pause that doubles, with jitter, so that clients do not all retry at once.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
    /// The time of the last failure.
    failed: Option<Instant>,
}

impl Backoff {
    pub(crate) fn new() -> Self {
        Backoff {
            next: BACKOFF_FIRST,
            failed: None,
        }
    }

    /// The pause after a failure.
    pub(crate) fn next(&mut self) -> Duration {
        let failed = self.failed.replace(Instant::now());
        if failed.is_some_and(|failed| failed.elapsed() >= BACKOFF_RESET) {
            self.next = BACKOFF_FIRST;
        }
        let pause = self.next.mul_f64(0.5 + fastrand::f64() / 2.0);
        self.next = (self.next * 2).min(BACKOFF_MAX);
        pause
    }
}

/// How often one call may log in again.
pub(crate) const LOGINS_MAX: usize = 3;

/// Why an attempt brought no answer.
struct Failure {
    verdict: Verdict,
    message: String,
    status: Option<Status>,
}

impl Failure {
    /// The request was not sent. `if_final` is the verdict if another attempt would fail in the same way.
    fn unsent(Unreachable { message, is_final }: Unreachable, if_final: Verdict) -> Self {
        Failure {
            verdict: if is_final { if_final } else { Verdict::Retry },
            status: is_final.then(|| Status::failed_precondition(message.clone())),
            message,
        }
    }
}

/// The result of [`Client::read_once`].
pub(crate) enum Reply {
    Answer(Route, Bytes),
    Refusal(Status),
}

/// A request that can be sent again.
#[derive(Clone)]
pub(crate) struct Call {
    /// `/package.Service/Method`.
    path: &'static str,
    message: Outgoing,
    message_bytes: usize,
    kind: Kind,
    /// The member answers without asking the others.
    is_local: bool,
    /// A healthy member may take long to answer.
    is_slow: bool,
    /// The time of the answer depends on the number of keys in the store.
    is_scan: bool,
    /// The name of metadata that is sent with the value `true`.
    flag: Option<&'static str>,
}

/// What is sent and received in a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Unary,
    OnAStream,
    InParts,
    Nothing,
}

impl Call {
    /// A request of a method with one answer.
    pub(crate) fn new(path: &'static str, message: impl Message + 'static) -> Self {
        Call {
            path,
            message_bytes: message.encoded_len(),
            message: Outgoing::new(message),
            kind: Kind::Unary,
            is_local: false,
            is_slow: false,
            is_scan: false,
            flag: None,
        }
    }

    /// Whether the request sets a password. A client needs no credentials of its own for that while authentication is off.
    fn sets_password(&self) -> bool {
        matches!(
            self.path,
            "/etcdserverpb.Auth/UserAdd" | "/etcdserverpb.Auth/UserChangePassword"
        )
    }

    /// Makes a read local, for methods whose request has no field for that.
    pub(crate) fn local(self, is_local: bool) -> Self {
        Call { is_local, ..self }
    }

    /// Lets one attempt take the whole timeout.
    pub(crate) fn slow(self, is_slow: bool) -> Self {
        Call { is_slow, ..self }
    }

    /// Gives a read twice the time after each attempt that ran out of it. With a fixed limit, a long scan would never finish.
    pub(crate) fn scan(self, is_scan: bool) -> Self {
        Call { is_scan, ..self }
    }

    /// Sets an option for which the request has no field.
    pub(crate) fn flag(self, flag: Option<&'static str>) -> Self {
        Call { flag, ..self }
    }

    /// The only request on a stream, whose first answer counts.
    pub(crate) fn on_a_stream(path: &'static str, message: impl Message + 'static) -> Self {
        Call {
            kind: Kind::OnAStream,
            ..Call::new(path, message)
        }
    }

    /// A request with a stream of answers, which are merged into one message.
    pub(crate) fn in_parts(path: &'static str, message: impl Message + 'static) -> Self {
        Call {
            kind: Kind::InParts,
            ..Call::new(path, message)
        }
    }

    /// No request: its attempts only connect and log in. The answer is empty.
    pub(crate) fn nothing() -> Self {
        Call {
            kind: Kind::Nothing,
            ..Call::new("/", ())
        }
    }

    /// Sends it with this metadata. Returns the encoded answer.
    pub(crate) async fn send(&self, channel: Channel, head: Request<()>) -> Result<Bytes, Status> {
        self.send_metered(Transfer::begin().meter(channel), head).await
    }

    async fn send_metered(&self, channel: MeteredChannel, mut head: Request<()>) -> Result<Bytes, Status> {
        if self.is_local {
            let local = AsciiMetadataValue::from_static("local");
            head.metadata_mut().insert("kvorum-consistency", local);
        }
        if let Some(flag) = self.flag {
            let set = AsciiMetadataValue::from_static("true");
            head.metadata_mut().insert(flag, set);
        }
        let mut grpc = Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        grpc.ready()
            .await
            .map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
        let (path, request) = (
            PathAndQuery::from_static(self.path),
            head.map(|()| self.message.clone()),
        );
        match self.kind {
            Kind::Nothing => Ok(Bytes::new()),
            Kind::Unary => {
                let answer = grpc.unary(request, path, AnyMessage).await;
                answer
                    .map(Response::into_inner)
                    .map_err(|status| self.restored(status))
            }
            Kind::OnAStream => {
                // The request side stays open until the answer arrives, because a server may end the stream together
                // with it.
                let requests =
                    request.map(|message| tokio_stream::once(message).chain(tokio_stream::pending()));
                let mut answers = grpc.streaming(requests, path, AnyMessage).await?.into_inner();
                let answer = answers.message().await?;
                answer.ok_or_else(|| Status::unavailable("the stream ended without an answer"))
            }
            Kind::InParts => {
                let mut parts = grpc
                    .server_streaming(request, path, AnyMessage)
                    .await?
                    .into_inner();
                // Protobuf decodes concatenated messages as their merge.
                let mut joined = Vec::new();
                while let Some(part) = parts.message().await? {
                    joined.extend_from_slice(&part);
                }
                Ok(joined.into())
            }
        }
    }

    fn restored(&self, status: Status) -> Status {
        match self.path.starts_with("/v3") {
            true => restored(status),
            false => with_auth_code(status),
        }
    }
}

/// The answer of a call that succeeded.
pub(crate) fn answer<A: Message + Default>(received: Bytes) -> Result<A, Error> {
    decode(received).map_err(|status| Error::Protocol(status.message().to_owned()))
}

impl Client {
    /// Sends a request that can be repeated safely.
    pub(crate) async fn read<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A, Error> {
        self.read_call(&Call::new(path, request)).await
    }

    /// [`Self::read`] for any call.
    pub(crate) async fn read_call<A: Message + Default>(&self, call: &Call) -> Result<A, Error> {
        answer(self.read_until(Instant::now() + self.timeout, call).await?)
    }

    /// How long the first attempt of a call that can be repeated may make no progress.
    fn patience_for(&self, call: &Call) -> Duration {
        match call.is_slow {
            true => self.timeout,
            false => self.attempt_timeout(),
        }
    }

    async fn read_until(&self, deadline: Instant, call: &Call) -> Result<Bytes, Error> {
        let mut attempts = Attempts::new(self, Access::of(call.path, Access::Read), deadline);
        let patience = self.patience_for(call);
        loop {
            match attempts.one(call, None, patience).await {
                Ok(answer) => return Ok(answer),
                Err(failure) if attempts.relogin(&failure).is_some() => {}
                Err(failure) if failure.verdict == Verdict::Elsewhere && attempts.has_others() => {
                    attempts.refused = failure.status.filter(needs_primary);
                }
                Err(Failure {
                    verdict: Verdict::Refused | Verdict::Unimplemented | Verdict::Elsewhere,
                    status: Some(status),
                    ..
                }) => {
                    return Err(rejected(&status));
                }
                Err(failure) => attempts.pause(failure.message).await?,
            }
        }
    }

    /// Sends a write, in a session if the cluster supports sessions.
    pub(crate) async fn write<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A, Error> {
        answer(self.write_in_session(&Call::new(path, request)).await?)
    }

    pub(crate) async fn write_in_session(&self, call: &Call) -> Result<Bytes, Error> {
        let deadline = Instant::now() + self.timeout;
        let retries = match self.permit(deadline).await? {
            Some(permit) => Retries::Session(permit),
            None => Retries::Never,
        };
        self.write_until(deadline, retries, &mut false, call).await
    }

    /// Sends a write that changes nothing more if it is applied twice, so that it needs no session. Also returns
    /// whether an attempt before the last one may have taken effect.
    pub(crate) async fn write_idempotent<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> (Result<A, Error>, bool) {
        let deadline = Instant::now() + self.timeout;
        let (call, mut doubtful) = (Call::new(path, request), false);
        let result = self
            .write_until(deadline, Retries::Always, &mut doubtful, &call)
            .await;
        (result.and_then(answer), doubtful)
    }

    /// As [`Client::write_idempotent`], for a call with options.
    pub(crate) async fn write_idempotent_call(&self, call: &Call) -> Result<Bytes, Error> {
        let deadline = Instant::now() + self.timeout;
        self.write_until(deadline, Retries::Always, &mut false, call)
            .await
    }

    /// Sends a change of the cluster itself. Sessions do not cover it.
    pub(crate) async fn admin<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A, Error> {
        self.admin_call(&Call::new(path, request)).await
    }

    /// [`Self::admin`] for any call.
    pub(crate) async fn admin_call<A: Message + Default>(&self, call: &Call) -> Result<A, Error> {
        let deadline = Instant::now() + self.timeout;
        answer(
            self.write_until(deadline, Retries::Never, &mut false, call)
                .await?,
        )
    }

    /// `doubtful`: whether an earlier attempt may have taken effect.
    async fn write_until(
        &self,
        deadline: Instant,
        mut retries: Retries,
        doubtful: &mut bool,
        call: &Call,
    ) -> Result<Bytes, Error> {
        let mut attempts = Attempts::new(self, Access::of(call.path, Access::Write), deadline);
        let patience = self.patience_for(call);
        loop {
            let (permit, at_most) = match &retries {
                Retries::Session(permit) => (Some(permit), patience),
                Retries::Always => (None, patience),
                Retries::Never => (None, self.timeout),
            };
            let failure = match attempts.one(call, permit, at_most).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            match attempts.relogin(&failure) {
                // The session stores the refusal under this number. Another number is safe only if no earlier attempt
                // may have taken effect.
                Some(Relogin::Outdated) if !*doubtful => {
                    if let Retries::Session(_) = retries {
                        retries = self.renewed(deadline).await?;
                    }
                    continue;
                }
                Some(_) => continue,
                None => {}
            }

            let is_misdirected = failure.status.as_ref().is_some_and(needs_primary);
            match failure.verdict {
                // A site that is no longer the primary refuses a retry without looking at its session.
                Verdict::Refused | Verdict::Elsewhere if *doubtful && is_misdirected => {
                    return Err(Error::Unknown {
                        message: failure.message,
                    });
                }
                // The session may have stored the refusal, and would repeat it after a cancelled switchover.
                Verdict::Retry if is_misdirected && !*doubtful && matches!(retries, Retries::Session(_)) => {
                    retries = self.renewed(deadline).await?;
                }
                Verdict::Refused if *doubtful && ignores_sessions(&failure.message) => {
                    return Err(Error::Unknown {
                        message: failure.message,
                    });
                }
                Verdict::Elsewhere if attempts.has_others() => {
                    attempts.refused = failure
                        .status
                        .filter(|status| is_misdirected || is_want_of_members(status));
                    continue;
                }
                Verdict::Refused | Verdict::Unimplemented | Verdict::Elsewhere => {
                    let message = failure.message;
                    return Err(failure
                        .status
                        .map_or(Error::Protocol(message), |status| rejected(&status)));
                }
                Verdict::SessionExpired => {
                    if let Retries::Session(permit) = std::mem::replace(&mut retries, Retries::Never) {
                        permit.expired();
                    }
                    if *doubtful {
                        return Err(Error::Unknown {
                            message: failure.message,
                        });
                    }
                    // This refusal answers everything that was sent under this number, so another number is safe.
                    retries = self.renewed(deadline).await?;
                    // This server accepts writes, whatever an earlier one has answered.
                    attempts.refused = None;
                }
                Verdict::Unknown if matches!(retries, Retries::Never) => {
                    return Err(Error::Unknown {
                        message: failure.message,
                    });
                }
                Verdict::Unknown => *doubtful = true,
                Verdict::Retry => {}
            }
            if let Err(given_up) = attempts.pause(failure.message).await {
                return Err(match (*doubtful, given_up) {
                    (true, Error::Unavailable { message } | Error::Rejected { message, .. }) => {
                        Error::Unknown { message }
                    }
                    (_, given_up) => given_up,
                });
            }
        }
    }

    /// Another number for a write that certainly did not take effect.
    async fn renewed(&self, deadline: Instant) -> Result<Retries, Error> {
        let permit = self.permit(deadline).await?;
        Ok(permit.map_or(Retries::Never, Retries::Session))
    }

    /// A number for a write. Registers a session if none has room. `None`: the write goes without a session.
    async fn permit(&self, deadline: Instant) -> Result<Option<Permit>, Error> {
        if !self.inner.use_sessions {
            return Ok(None);
        }
        let sessions = &self.inner.sessions;
        loop {
            let changed = sessions.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            match sessions.admit() {
                Admission::Permit(permit) => return Ok(Some(permit)),
                Admission::Without => return Ok(None),
                Admission::Register => {
                    // The sessions that were registered before are in use: register another one.
                    sessions.registration.forget();
                    let is_own = AtomicBool::new(false);
                    let register = || {
                        is_own.store(true, Ordering::Relaxed);
                        self.clone().register(deadline)
                    };
                    // The registration of another call may have a later deadline.
                    let overdue = async {
                        sleep_until(deadline).await;
                        if is_own.load(Ordering::Relaxed) {
                            std::future::pending().await
                        }
                    };
                    tokio::select! {
                        biased;
                        registered = sessions.registration.get(register) => match registered {
                            // A registration that began earlier also had an earlier deadline, so this call still has
                            // time.
                            Some(Err(Error::Unavailable { .. })) if Instant::now() < deadline => {}
                            Some(Err(error)) => return Err(error),
                            Some(Ok(())) => {}
                            // The runtime that registered has ended. This one tries again, unless it ends as well.
                            None => tokio::task::yield_now().await,
                        },
                        () = changed => {}
                        () = overdue => return Err(self.overdue()),
                    }
                }
                Admission::Wait => {
                    if tokio::time::timeout_at(deadline, changed).await.is_err() {
                        let message = "too many writes in flight; wait until some have ended".to_owned();
                        return Err(Error::Unavailable { message });
                    }
                }
            }
        }
    }

    /// The error of a call whose time ended while it waited, and that changed nothing.
    pub(crate) fn overdue(&self) -> Error {
        let message = self.trouble().map(|trouble| trouble.message).unwrap_or_else(|| {
            let (_, endpoint) = self.inner.endpoints.preferred();
            format!("{} did not answer within {:.1?}", endpoint.name, self.timeout)
        });
        Error::Unavailable { message }
    }

    /// Makes one attempt of a read at the preferred endpoint. Returns the server's answer or refusal, and fails with a
    /// message if there is neither. After a failure, the next endpoint is preferred.
    pub(crate) async fn read_once(&self, call: &Call, at_most: Duration) -> Result<Reply, String> {
        let mut attempts = Attempts::new(self, Access::Read, Instant::now() + at_most);
        loop {
            match attempts.attempt(call, None, at_most).await {
                Ok((route, answer)) => return Ok(Reply::Answer(route, answer)),
                Err(failure) if attempts.relogin(&failure).is_some() => {}
                Err(Failure {
                    verdict: Verdict::Refused,
                    status: Some(status),
                    ..
                }) => return Ok(Reply::Refusal(status)),
                Err(failure) => return Err(failure.message),
            }
        }
    }

    /// Registers a session. A refusal by the cluster is not an error: writes then go without a session.
    async fn register(self, deadline: Instant) -> Result<(), Error> {
        let call = Call::new(REGISTER_SESSION, v1::RegisterSessionRequest {});
        let registered = self.read_until(deadline, &call).await;
        let sessions = &self.inner.sessions;
        match registered.and_then(answer::<v1::RegisterSessionResponse>) {
            Ok(answer) => sessions.registered(answer.session_id),
            Err(Error::Rejected {
                code: tonic::Code::Unimplemented,
                ..
            }) => sessions.unsupported(),
            Err(Error::Rejected {
                code: tonic::Code::ResourceExhausted,
                ..
            }) => sessions.refused(),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// The rule for sending a write again after an attempt without a known outcome.
enum Retries {
    /// Under its number, by which the cluster recognises it.
    Session(Permit),
    /// Always: a second attempt changes nothing.
    Always,
    /// Never: a second attempt could take effect again.
    Never,
}

/// Whether the transport gave up because its own timeout has expired. No server answered then.
fn is_own_timeout(status: &Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes
        .into_iter()
        .any(|cause| cause.is::<tonic::TimeoutExpired>())
}

/// Whether an attempt has failed for lack of time. A server or proxy may give up a little before the limit that the request states.
pub(crate) fn has_run_out(verdict: Verdict, began: Instant, limit: Duration) -> bool {
    verdict == Verdict::Unknown && began.elapsed() > limit / 2
}

/// The attempts of one call.
struct Attempts<'a> {
    client: &'a Client,
    access: Access,
    started: Instant,
    /// The error of the last attempt.
    said: Option<String>,
    deadline: Instant,
    backoff: Backoff,
    /// Attempts since the last pause. Between two pauses, each endpoint is tried once.
    in_this_round: usize,
    /// A member of this round answered that too few members run, or that its site is not the primary. Final, unless
    /// another endpoint knows better.
    refused: Option<Status>,
    logins: usize,
    /// How many attempts have run out of time.
    timeouts: u32,
    /// Whether an attempt has failed while its data was flowing.
    was_interrupted: bool,
}

impl<'a> Attempts<'a> {
    fn new(client: &'a Client, access: Access, deadline: Instant) -> Self {
        Attempts {
            client,
            access,
            started: Instant::now(),
            said: None,
            deadline,
            backoff: Backoff::new(),
            in_this_round: 0,
            refused: None,
            logins: 0,
            timeouts: 0,
            was_interrupted: false,
        }
    }

    /// Whether the attempt failed only because it needs another login. It is then repeated at once.
    fn relogin(&mut self, failure: &Failure) -> Option<Relogin> {
        if self.logins >= LOGINS_MAX || failure.verdict != Verdict::Refused {
            return None;
        }
        self.logins += 1;
        self.client.relogin(failure.status.as_ref()?.message())
    }

    /// Makes one attempt and records its result. It gets more than `patience` if earlier ones have run out of time.
    async fn one(
        &mut self,
        call: &Call,
        permit: Option<&Permit>,
        patience: Duration,
    ) -> Result<Bytes, Failure> {
        let at_most = match call.is_scan {
            true => patience.saturating_mul(2u32.saturating_pow(self.timeouts)),
            false => self.client.grown(patience, self.timeouts as usize),
        };
        let began = Instant::now();
        let result = self.attempt(call, permit, at_most).await;
        if result
            .as_ref()
            .is_err_and(|failure| has_run_out(failure.verdict, began, at_most))
        {
            self.timeouts += 1;
        }

        let message = match &result {
            Err(failure)
                if matches!(
                    failure.verdict,
                    Verdict::Retry | Verdict::Unknown | Verdict::Elsewhere
                ) =>
            {
                Some(failure.message.as_str())
            }
            _ => None,
        };
        self.client.note_attempt(self.started, message);
        self.said = message.map(str::to_owned);
        result.map(|(_, answer)| answer)
    }

    async fn attempt(
        &mut self,
        call: &Call,
        permit: Option<&Permit>,
        at_most: Duration,
    ) -> Result<(Route, Bytes), Failure> {
        self.in_this_round += 1;
        let client = self.client;
        loop {
            let route = client.route(self.access, self.remaining().min(at_most)).await;
            let route = route.map_err(|why| Failure::unsent(why, Verdict::Refused))?;
            let mut failure = match self.send(route, call, permit, at_most).await {
                Ok(answer) => return Ok((route, answer)),
                Err(failure) => failure,
            };

            if let Some(status) = &failure.status {
                match client.redirect(route, status, self.remaining()).await {
                    Some(Redirect::FirstContact) => continue,
                    Some(Redirect::Retry) => failure.verdict = Verdict::Retry,
                    Some(Redirect::TryOthers) => failure.verdict = Verdict::Elsewhere,
                    None => {}
                }
            }

            // etcd has no sessions, which is no reason to leave a member that answers.
            let lacks_sessions = failure.verdict == Verdict::Unimplemented && call.path == REGISTER_SESSION;
            if !lacks_sessions && !matches!(failure.verdict, Verdict::Refused | Verdict::SessionExpired) {
                client.inner.endpoints.failed(route.position);
            }
            return Err(failure);
        }
    }

    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Connects, logs in and sends the request.
    async fn send(
        &mut self,
        route: Route,
        call: &Call,
        permit: Option<&Permit>,
        at_most: Duration,
    ) -> Result<Bytes, Failure> {
        let endpoint = self.client.inner.endpoints.at(route.position);
        let silence_max = self.remaining().min(at_most);
        let deadline = (!self.client.is_patient).then_some(self.deadline);
        let step_time = || match deadline {
            Some(deadline) => silence_max.min(deadline.saturating_duration_since(Instant::now())),
            None => silence_max,
        };

        if call.sets_password() {
            self.client.inner.endpoints.protect_credentials();
        }
        let channel = match self.timeouts > 0 && call.message_bytes > UPLOAD_BYTES {
            true => endpoint.upload_channel(step_time()).await,
            false => endpoint.channel(step_time()).await,
        };
        let channel = channel.map_err(|why| Failure::unsent(why, Verdict::Elsewhere))?;
        let mut head = route.request(());
        if let Err(status) = self.client.sign(&channel, step_time(), &mut head).await {
            // The request itself was never sent.
            let verdict = match judge(&status) {
                Verdict::Unknown => Verdict::Retry,
                verdict => verdict,
            };
            let message = format!("{}: {}", endpoint.name, describe(&status));
            return Err(Failure {
                verdict,
                message,
                status: Some(status),
            });
        }
        if let Some(permit) = permit {
            let value = AsciiMetadataValue::try_from(permit.metadata()).expect("digits and a dash");
            head.metadata_mut().insert(SESSION_METADATA, value);
        }
        let wait = step_time();
        self.state_timeout(call, wait, &mut head);

        let transfer = Transfer::begin();
        let sending = call.send_metered(transfer.meter(channel), head);
        let refusal = match transfer.wait_for(sending, wait, deadline).await {
            Some(Ok(answer)) => return Ok(answer),
            Some(Err(status)) if !is_own_timeout(&status) => Some(status),
            Some(Err(_)) | None => None,
        };
        self.was_interrupted |= transfer.is_flowing();
        let Some(status) = refusal else {
            endpoint.disconnect();
            // A timeout after such a short wait proves nothing. The previous error tells more.
            let said = self.said.take().filter(|_| wait < REST);
            let is_cut_short =
                transfer.is_flowing() && deadline.is_some() && self.remaining() < RETRY_TIME_MIN;
            let message = match is_cut_short {
                true => format!("{} {STILL_TRANSFERRING} when the timeout expired", endpoint.name),
                false => said.unwrap_or(format!("{} did not answer within {wait:.1?}", endpoint.name)),
            };
            return Err(Failure {
                verdict: Verdict::Unknown,
                message,
                status: None,
            });
        };
        let verdict = judge(&status);
        let broken = std::error::Error::source(&status).is_some();
        if broken {
            endpoint.disconnect();
        }
        let message = format!("{}: {}", endpoint.name, describe(&status));
        Err(Failure {
            verdict,
            message,
            status: Some(status),
        })
    }

    /// Tells the server how long the attempt waits, so that it can give its reason in time. gRPC libraries and proxies enforce
    /// that time even while data flows, so a long transfer states the deadline of the whole call instead.
    fn state_timeout(&self, call: &Call, wait: Duration, head: &mut Request<()>) {
        if call.message_bytes <= WINDOW_BYTES && !self.was_interrupted {
            return head.set_timeout(wait);
        }
        if !self.client.is_patient {
            head.set_timeout(self.remaining());
        }
        if head.metadata().contains_key(SESSION_METADATA) {
            // A member without a leader would hold the write for longer than the attempt waits, and leave its outcome unknown.
            head.metadata_mut()
                .insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
    }

    /// Whether this round has endpoints that were not tried yet.
    fn has_others(&self) -> bool {
        self.in_this_round < self.client.inner.endpoints.round()
    }

    /// Waits before the next attempt, or fails with the last error.
    async fn pause(&mut self, message: String) -> Result<(), Error> {
        let now = Instant::now();
        let is_round_over = self.in_this_round >= self.client.inner.endpoints.round();
        if let Some(refusal) = self.refused.take_if(|_| is_round_over) {
            return Err(rejected(&refusal));
        }
        if now >= self.deadline {
            return Err(Error::Unavailable { message });
        }
        if is_round_over {
            self.in_this_round = 0;
            sleep_until((now + self.backoff.next()).min(self.deadline)).await;
            if Instant::now() + RETRY_TIME_MIN >= self.deadline {
                sleep_until(self.deadline).await;
                return Err(Error::Unavailable { message });
            }
        }
        Ok(())
    }
}

/// Whether a member can refuse a retry with this message although an earlier attempt took effect. It checks these things before the
/// write reaches its session, and they can change between two attempts.
fn ignores_sessions(message: &str) -> bool {
    Relogin::of(message).is_some()
        || EtcdError::NoSpace.is_in(message)
        || EtcdError::PermissionDenied.is_in(message)
}
