//! The audit record of one request, from its arrival to its answer.
//!
//! [`Routes`](crate::grpc::routes::Routes) creates a [`RequestAudit`] for each request, and completes the record when the
//! response is ready. In between, [`crate::member::access`] and [`MemberApi::write`](crate::member::MemberApi) add the user, the
//! accessed objects and any error. The individual APIs therefore need no audit code.
//!
//! A request normally produces one line, written when the response is ready. There are three exceptions:
//!
//! - A list that breaks off after its first part gets a second line, which reports the failure.
//! - Work done after the request has ended gets a separate line. For example, a canceled lock request deletes its key.
//! - If the client streams its requests, each audited operation on the stream gets a separate line.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use http::{Extensions, Response, StatusCode};
use kvorum_model::{ApiToken, Command, Error};
use kvorum_mvcc::Applied;
use kvorum_proto::Outcome as Effect;
use tonic::body::Body;
use tonic::{Code, Status};

use super::Log;
use super::methods::{Kind, Method};
use super::record::{self, Outcome, Proof, Record, Subject, Target};
use super::writer::Written;
use crate::answering::{Answering, Routed};
use crate::errors::RequestError;
use crate::port::{ErrorForm, Unrouted};

/// Maximum time that a response waits for its audit line to be written.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The audit record of one request; empty if the request is not recorded. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RequestAudit(Option<Arc<Entry>>);

#[derive(Debug)]
struct Entry {
    log: Arc<Log>,
    method: Method,
    /// The client's address.
    client: Arc<str>,
    notes: Mutex<Notes>,
}

#[derive(Debug, Default)]
struct Notes {
    user: Option<String>,
    proof: Proof,
    /// The name of the API token that the request presents.
    api_token: Option<String>,
    is_status_only: bool,
    /// Whether the request lacks credentials although authentication is on.
    is_anonymous: bool,
    /// The objects that the request changes. A read-only request lists the objects that it reads instead.
    target: Target,
    revision: Option<i64>,
    /// The error of the request's latest operation, if that operation failed.
    refusal: Option<Refusal>,
    /// Whether the request attempted any read, write or administrative action.
    has_steps: bool,
    /// Whether the request tried to change the state.
    has_changes: bool,
    /// Whether the request has been answered. Once this is set, each audited operation gets its own audit line. For a
    /// client-streaming method it is set from the start, so that operations on the stream are logged one by one.
    is_answered: bool,
    has_line: bool,
}

/// Why a request failed.
#[derive(Debug)]
struct Refusal {
    outcome: Outcome,
    error: String,
}

/// One read, write or administrative action that a request attempts. A request may have several.
struct Step<'a> {
    subject: Subject<'a>,
    is_change: bool,
    refusal: Option<Refusal>,
    revision: Option<i64>,
}

/// Methods that fill in the audit record while the request is being handled.
impl RequestAudit {
    /// The audit record in the extensions of a request, or an empty one if there is none.
    pub fn of(extensions: &Extensions) -> RequestAudit {
        extensions.get::<RequestAudit>().cloned().unwrap_or_default()
    }

    /// Whether the audit log is on and records requests of this method.
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Records the user's name and how the user was authenticated.
    pub(crate) fn user(&self, name: &str, proof: Proof) {
        if let Some(entry) = &self.0 {
            let mut notes = entry.notes();
            (notes.user, notes.proof) = (Some(record::text(name.as_bytes())), proof);
        }
    }

    /// Records the user and the name of the API token that the request presents.
    pub(crate) fn api_token(&self, token: &ApiToken) {
        if let Some(entry) = &self.0 {
            self.user(&token.user, Proof::ApiToken);
            entry.notes().api_token = Some(record::text(token.name.as_bytes()));
        }
    }

    /// Records that this member has checked the login alone, for calls about the state of members.
    pub(crate) fn status_only(&self) {
        if let Some(entry) = &self.0 {
            entry.notes().is_status_only = true;
        }
    }

    /// Records that the request lacks credentials although authentication is on.
    pub(crate) fn no_user(&self) {
        if let Some(entry) = &self.0 {
            entry.notes().is_anonymous = true;
        }
    }

    /// Records a permitted read.
    pub(crate) fn passed(&self, subject: Subject<'_>) {
        self.step(subject, false, || None, None);
    }

    /// Records a permitted administrative request.
    pub(crate) fn administers(&self, subject: Subject<'_>) {
        self.step(subject, true, || None, None);
    }

    /// Records a refusal: the user is unknown or lacks the permission.
    pub(crate) fn denied(&self, subject: Subject<'_>, error: &dyn Display) {
        let refusal = || Some(Refusal::new(Outcome::Denied, error));
        self.step(subject, false, refusal, None);
    }

    /// Records that a response which is sent while it is read will not be complete. If the request has a line already,
    /// this adds a second one.
    pub(crate) fn broke_off(&self, subject: Subject<'_>, error: &dyn Display) {
        if let Some(entry) = &self.0
            && (entry.log.reads || entry.method.kind == Kind::Change)
        {
            self.step(
                subject,
                false,
                || Some(Refusal::new(Outcome::Failed, error)),
                None,
            );
        }
    }

    /// Records the start of a write, so that the audit line lists the write's keys even if the write fails.
    pub(crate) fn writes(&self, command: &Command) {
        if let Some(entry) = &self.0
            && !entry.notes().is_answered
        {
            self.step(Subject::Command(command), true, || None, None);
        }
    }

    /// Records the result of a write.
    pub(crate) fn wrote(&self, command: &Command, result: &Result<Applied, RequestError>) {
        let Some(entry) = &self.0 else { return };
        let (is_answered, is_anonymous) = {
            let notes = entry.notes();
            (notes.is_answered, notes.is_anonymous)
        };
        let refused = |error: &Error| Refusal::new(outcome_of(error, is_anonymous), error);
        let (refusal, revision) = match result {
            Ok(applied) => match &applied.result {
                Ok(_) => (None, Some(applied.revision)),
                Err(error) => (Some(refused(error)), None),
            },
            Err(error) => match error.refusal() {
                Some(refusal) => (Some(refused(refusal)), None),
                None => (Some(Refusal::new(Outcome::Failed, error)), None),
            },
        };
        let subject = match is_answered {
            true => Subject::Command(command),
            false => Subject::Nothing,
        };
        self.step(subject, true, || refusal, revision);
    }

    /// Records a write that cleans up after a request has ended. A request that is not answered yet keeps its own error.
    pub(crate) fn cleaned_up(&self, command: &Command, result: &Result<Applied, RequestError>) {
        if self.0.as_ref().is_some_and(|entry| entry.notes().is_answered) {
            self.wrote(command, result);
        }
    }

    /// Records the error of an in-process gRPC call, such as a call made by the JSON gateway. The error is captured
    /// here because the final response to the client may omit it.
    pub(crate) fn answered_within(&self, response: &Response<Body>) {
        if let Some(entry) = &self.0
            && let Some(refusal) = refusal_of(response)
        {
            entry.notes().refusal.get_or_insert(refusal);
        }
    }

    fn step(
        &self,
        subject: Subject<'_>,
        is_change: bool,
        refusal: impl FnOnce() -> Option<Refusal>,
        revision: Option<i64>,
    ) {
        if let Some(entry) = &self.0 {
            entry.step(Step {
                subject,
                is_change,
                refusal: refusal(),
                revision,
            });
        }
    }
}

/// Methods that [`Routes`](crate::grpc::routes::Routes) calls at the start and end of a request.
impl RequestAudit {
    pub(super) fn begin(log: Arc<Log>, method: Method, client: Arc<str>) -> RequestAudit {
        let notes = Mutex::new(Notes {
            is_answered: method.has_many,
            ..Notes::default()
        });
        RequestAudit(Some(Arc::new(Entry {
            log,
            method,
            client,
            notes,
        })))
    }

    /// Returns an error response if the request must be recorded but the audit log is failing.
    pub(crate) fn refused(&self, form: ErrorForm, effect: Effect) -> Option<Response<Body>> {
        let entry = self.0.as_ref()?;
        let has_line = entry.method.kind != Kind::Read || entry.log.reads;
        let text = "kvorum: request refused: the audit log cannot be written; see this member's server log";
        (has_line && entry.log.writer.is_failing()).then(|| entry.unavailable(form, text, effect))
    }

    /// Waits for the response, then writes the audit line. If the future is dropped early, the line reports a failure.
    pub(crate) fn answer(self, answering: Routed, form: ErrorForm) -> Answering {
        let ending = Ending(self);
        Box::pin(async move {
            let Ok(response) = answering.await;
            let Some(entry) = &ending.0.0 else { return response };
            let Some(written) = entry.end(|| refusal_of(&response)) else {
                return response;
            };
            match tokio::time::timeout(WRITE_TIMEOUT, written).await {
                Ok(Ok(true)) => response,
                _ => {
                    let text =
                        "kvorum: the request may have been carried out, but the audit log cannot be written";
                    entry.unavailable(form, text, Effect::Unknown)
                }
            }
        })
    }
}

/// A drop guard that writes the audit line of an unanswered request (the client disconnected, or this member is
/// stopping).
struct Ending(RequestAudit);

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(entry) = &self.0.0 {
            let error = "the request ended before it was answered; its outcome is unknown";
            // `end` does nothing if the request was already answered.
            drop(entry.end(|| Some(Refusal::new(Outcome::Failed, &error))));
        }
    }
}

impl Refusal {
    fn new(outcome: Outcome, error: &dyn Display) -> Refusal {
        let error = record::text(error.to_string().as_bytes());
        Refusal { outcome, error }
    }
}

impl Entry {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().expect("no holder of the lock panics")
    }

    fn step(&self, step: Step<'_>) {
        let mut notes = self.notes();
        if notes.is_answered {
            let is_read = self.log.reads && self.method.kind == Kind::Read;
            let is_new = self.method.has_many || !notes.has_line;
            if step.is_change || step.refusal.is_some() || (is_read && is_new) {
                notes.target = Target::of(step.subject);
                (notes.refusal, notes.revision) = (step.refusal, step.revision);
                // No response waits for this audit line, so queue the line and ignore the result.
                drop(self.write(&mut notes, false));
            }
            return;
        }
        if step.is_change && !notes.has_changes {
            notes.target = Target::default();
        }
        if step.is_change || step.refusal.is_some() || !notes.has_changes {
            notes.target.add(step.subject);
        }
        notes.has_steps = true;
        notes.has_changes |= step.is_change;
        notes.refusal = step.refusal;
        notes.revision = step.revision.or(notes.revision);
    }

    /// Marks the request as answered, and queues its audit line if required. If no error has been recorded yet, records
    /// the error that `failure` returns, if any.
    ///
    /// Returns a receiver if the response must wait until the line is written.
    fn end(&self, failure: impl FnOnce() -> Option<Refusal>) -> Option<Written> {
        let mut notes = self.notes();
        if std::mem::replace(&mut notes.is_answered, true) {
            return None;
        }
        notes.refusal = notes.refusal.take().or_else(failure);
        let is_read = match self.method.kind {
            Kind::Read => true,
            Kind::Change | Kind::Never => false,
            Kind::ByContent => notes.has_steps && !notes.has_changes,
        };
        let refusal = notes.refusal.as_ref();
        let is_denied = refusal.is_some_and(|refusal| refusal.outcome == Outcome::Denied);
        match !is_read || is_denied || (self.log.reads && notes.has_steps) {
            true => self.write(&mut notes, self.log.waits),
            false => None,
        }
    }

    fn write(&self, notes: &mut Notes, waits: bool) -> Option<Written> {
        notes.has_line = true;
        let refusal = notes.refusal.as_ref();
        let record = Record {
            time: record::now(),
            member: &self.log.member,
            from: &self.client,
            user: notes.user.as_deref(),
            auth: notes.proof,
            token_name: notes.api_token.as_deref(),
            status_only: notes.is_status_only,
            method: &self.method.name,
            target: &notes.target,
            outcome: refusal.map_or(Outcome::Ok, |refusal| refusal.outcome),
            error: refusal.map(|refusal| refusal.error.as_str()),
            revision: notes.revision,
        };
        self.log.writer.push(&record.line(), waits)
    }

    fn unavailable(&self, form: ErrorForm, text: &'static str, effect: Effect) -> Response<Body> {
        if self.method.is_grpc {
            return effect.mark(Status::unavailable(text)).into_http();
        }
        Unrouted::Unavailable.response(form, text, effect)
    }
}

/// Classifies a write's error as denied or failed.
///
/// `UserEmpty` has two meanings. For a request without credentials, it is a denial. For any other request, it reports
/// an invalid argument, such as an empty name in `UserAdd`.
fn outcome_of(error: &Error, is_anonymous: bool) -> Outcome {
    match error {
        Error::PermissionDenied
        | Error::InvalidToken
        | Error::OldAuthRevision
        | Error::AuthenticationFailed => Outcome::Denied,
        Error::UserEmpty if is_anonymous => Outcome::Denied,
        _ => Outcome::Failed,
    }
}

/// Extracts the error from a response. For REST, uses only the HTTP status, because the error text could leak parts of
/// the request body into the audit log.
fn refusal_of(response: &Response<Body>) -> Option<Refusal> {
    if let Some(status) = Status::from_header_map(response.headers()) {
        let outcome = match status.code() {
            Code::Ok => return None,
            Code::PermissionDenied | Code::Unauthenticated => Outcome::Denied,
            _ => Outcome::Failed,
        };
        return Some(Refusal::new(outcome, &status.message()));
    }
    let outcome = match response.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Outcome::Denied,
        status if status.is_client_error() || status.is_server_error() => Outcome::Failed,
        _ => return None,
    };
    Some(Refusal::new(outcome, &response.status()))
}
