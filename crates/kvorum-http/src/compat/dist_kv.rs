//! The REST routes of "dist-kv-store": `/key`, `/hello` and `/register-follower`.
//!
//! Responses are plain text. As in "dist-kv-store", errors end with a newline, and other responses do not. Requests
//! that need a leader fail with 503 if there is none.
//!
//! These routes have their own limits for the size of keys and values and for the number of keys. The number of keys is
//! checked in the transaction that creates a key, so that concurrent requests cannot exceed the limit.

use bytes::Bytes;
use http::header::X_CONTENT_TYPE_OPTIONS;
use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::errors::{Cause, RequestError};
use kvorum_api::excerpt::bounded;
use kvorum_api::member::MemberApi;
use kvorum_api::port::plain;
use kvorum_model::{
    Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Error, KeyRange, PutRequest, Reply,
    RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use kvorum_proto::kvorum::v1::JoinRequest;
use kvorum_proto::{OUTCOME, Outcome};
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{NOT_UTF8, compat_status, fields, json_body, value_of};
use crate::answers::http_status;
use crate::bodies::{Failed, LATE, decode_key};
use crate::precondition::{self, Precondition};

/// The error text that dist-kv-store returns when there is no leader.
const NO_LEADER: &str = "Leader not ready yet!! please try later";
const KEY_TOO_LONG: &str = "key size exceeded";
const VALUE_TOO_LONG: &str = "value size exceeded";

/// An error response: the HTTP status, a line of text and, for a write, whether it was applied.
pub(crate) struct Failure {
    status: u16,
    text: String,
    outcome: Option<Outcome>,
}

type Answer = Result<Response<Body>, Failure>;

fn failure(status: u16, text: impl Into<String>) -> Failure {
    let text = text.into();
    Failure {
        status,
        text,
        outcome: None,
    }
}

impl Failure {
    /// Converts the error to an HTTP response.
    pub(crate) fn into_response(self) -> Response<Body> {
        let mut response = plain(self.status, bounded(&self.text) + "\n");
        let headers = response.headers_mut();
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if let Some(outcome) = self.outcome {
            headers.insert(OUTCOME, HeaderValue::from_static(outcome.as_str()));
        }
        response
    }

    fn not_applied(self) -> Failure {
        let outcome = Some(Outcome::NotApplied);
        Failure { outcome, ..self }
    }
}

/// The response for an unknown path, with the same text as in Go's HTTP server.
pub(crate) fn no_such_page() -> Response<Body> {
    failure(404, "404 page not found").into_response()
}

/// Converts a gRPC status to an error response. The HTTP status is the same as on the other REST routes.
impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let text = match status.code() {
            Code::Unavailable if status.message() == Cause::NoLeader.to_string() => NO_LEADER,
            _ => status.message(),
        };
        Failure {
            status: http_status(status.code()).as_u16(),
            text: text.to_owned(),
            outcome: Outcome::of(&status),
        }
    }
}

impl From<Failed> for Failure {
    fn from(failed: Failed) -> Failure {
        match failed {
            Failed::Status(status) => status.into(),
            // Report an oversized body as an oversized value, which is the usual cause.
            Failed::BodyTooLarge(_) => failure(400, VALUE_TOO_LONG),
            Failed::BodyLate => failure(408, LATE),
            Failed::Precondition => failure(412, precondition::FALSE).not_applied(),
        }
    }
}

/// Converts the error of a read or a write to the response that dist-kv-store would send.
fn failure_of(api: &MemberApi, error: RequestError) -> Failure {
    let text = match error.refusal() {
        Some(Error::KeyTooLarge { .. }) => KEY_TOO_LONG,
        Some(Error::RequestTooLarge) => VALUE_TOO_LONG,
        _ => return compat_status(api, error).into(),
    };
    Failure {
        outcome: error.outcome,
        ..failure(400, text)
    }
}

/// Extracts the string fields `names` from a JSON object. As in Go, names are case-insensitive, and a missing or null
/// field is an empty string. Returns `None` if the JSON is invalid or one of these fields is not a string.
fn strings<const N: usize>(body: &[u8], names: [&str; N]) -> Option<[String; N]> {
    let object: serde_json::Map<String, Value> = serde_json::from_slice(body).ok()?;
    let mut found = [const { String::new() }; N];
    for (name, value) in object {
        let Some(at) = names.iter().position(|known| known.eq_ignore_ascii_case(&name)) else {
            continue;
        };
        match value {
            Value::String(text) => found[at] = text,
            Value::Null => {}
            _ => return None,
        }
    }
    Some(found)
}

/// `POST /key`.
pub(crate) async fn create(api: &MemberApi, request: Request<Incoming>) -> Answer {
    let precondition = Precondition::of(request.headers())?;
    let (context, put) = create_request(api, request).await.map_err(Failure::not_applied)?;
    let keys_max = i64::try_from(api.options.compat.keys_max).unwrap_or(i64::MAX);
    let key = put.key.clone();
    let command = precondition.guard(&key, Command::Txn(create_txn(put, keys_max)));
    let reply = written(api, &context, command).await?;
    match precondition.guarded_reply(reply).ok_or(Failed::Precondition)? {
        Reply::Txn(reply) => match created(&reply) {
            Created::New => Ok(plain(201, "key created successfully!")),
            Created::Exists => Err(failure(409, "key already exists").not_applied()),
            Created::Full => Err(failure(400, "max keys exceeded").not_applied()),
        },
        _ => Err(unfit()),
    }
}

async fn create_request(
    api: &MemberApi,
    request: Request<Incoming>,
) -> Result<(Context, PutRequest), Failure> {
    let (parts, body) = request.into_parts();
    let mut context = Context::of_http(&parts.headers, &parts.extensions, &api.handle)?;
    let body = json_body(api, api.wire_bytes_max(), &parts, body, &mut context).await?;
    let [key, value] =
        strings(&body, ["key", "value"]).ok_or_else(|| failure(400, "Unable to decode body"))?;
    if key.is_empty() {
        return Err(failure(400, "empty key"));
    }
    check_other_fields(&body)?;
    fields::check_query(&parts.uri)?;
    if key.len() > api.options.compat.key_bytes_max {
        return Err(failure(400, KEY_TOO_LONG));
    }
    if value.len() > api.options.compat.value_bytes_max {
        return Err(failure(400, VALUE_TOO_LONG));
    }
    let put = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    Ok((context, put))
}

/// Checks the fields beside `key` and `value`, in a body that is known to be a JSON object.
fn check_other_fields(body: &[u8]) -> Result<(), Failure> {
    let mut object: serde_json::Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    let has_value = object.keys().any(|name| name.eq_ignore_ascii_case("value"));
    object.retain(|name, _| !name.eq_ignore_ascii_case("key") && !name.eq_ignore_ascii_case("value"));
    fields::check_put(has_value, &object).map_err(|why| failure(400, why))
}

/// Builds a transaction that runs `put` only if its key does not exist and the store has fewer than `keys_max` keys.
/// The second condition is in a nested transaction, so that [`created`] can tell which condition failed.
fn create_txn(put: PutRequest, keys_max: i64) -> TxnRequest {
    let is_new = Compare {
        range: KeyRange::point(put.key.clone()),
        result: CompareResult::Equal,
        target: CompareTarget::Create(0),
    };
    let has_room = Compare {
        range: KeyRange::prefix(b""),
        result: CompareResult::Less,
        target: CompareTarget::LiveKeys(keys_max),
    };
    let write = TxnRequest {
        compare: vec![has_room],
        success: vec![RequestOp::Put(put)],
        failure: Vec::new(),
    };
    TxnRequest {
        compare: vec![is_new],
        success: vec![RequestOp::Txn(write)],
        failure: Vec::new(),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Created {
    New,
    Exists,
    Full,
}

fn created(reply: &TxnResponse) -> Created {
    match reply.responses.first() {
        _ if !reply.succeeded => Created::Exists,
        Some(ResponseOp::Txn(write)) if write.succeeded => Created::New,
        _ => Created::Full,
    }
}

/// `GET /key/{id}`.
pub(crate) async fn get(api: &MemberApi, request: &Request<Incoming>, id: &str) -> Answer {
    let context = Context::of_http(request.headers(), request.extensions(), &api.handle)?;
    let key = decode_key(id);
    api.require_token(&context, Subject::Key(key.as_deref().unwrap_or(id)))?;
    let key = key?;
    if key.len() > api.options.compat.key_bytes_max {
        return Err(failure(400, KEY_TOO_LONG));
    }
    if key.is_empty() {
        return Err(not_found());
    }
    let found = value_of(api, &context, key.clone()).await;
    let value = found
        .map_err(|error| failure_of(api, error))?
        .ok_or_else(not_found)?;
    let value = std::str::from_utf8(&value).map_err(|_| failure(422, NOT_UTF8))?;
    let quoted = |text: &str| Value::from(text).to_string();
    Ok(plain(200, format!("{{ {} : {} }}", quoted(&key), quoted(value))))
}

/// `DELETE /key/{id}`.
pub(crate) async fn delete(api: &MemberApi, request: &Request<Incoming>, id: &str) -> Answer {
    let context = Context::of_http(request.headers(), request.extensions(), &api.handle)?;
    let key = decode_key(id);
    let named = api.require_token(&context, Subject::Key(key.as_deref().unwrap_or(id)));
    let key = named.and(key);
    let key = key.map_err(|status| Failure::from(status).not_applied())?;
    // An empty or oversized key cannot be in the store.
    if key.is_empty() || key.len() > api.handle.limits().key_bytes_max {
        return Err(not_found().not_applied());
    }
    let precondition = Precondition::of(request.headers())?;
    let command = Command::DeleteRange(DeleteRangeRequest {
        range: KeyRange::point(key.clone()),
        prev_kv: false,
    });
    let reply = written(api, &context, precondition.guard(key.as_bytes(), command)).await?;
    match precondition.guarded_reply(reply).ok_or(Failed::Precondition)? {
        Reply::DeleteRange(reply) if reply.deleted > 0 => Ok(plain(200, "key deleted successfully")),
        Reply::DeleteRange(_) => Err(not_found().not_applied()),
        _ => Err(unfit()),
    }
}

/// `GET /hello`.
pub(crate) fn hello() -> Response<Body> {
    plain(200, "world!")
}

/// `POST /register-follower`: adds a learner, which is promoted to a voter once it has caught up.
///
/// The optional request field `incarnation` identifies the member's data directory. If an existing member registers
/// with a different incarnation, it has lost its data and is replaced. Otherwise, registering again changes nothing.
///
/// kvorum's own members join with `kvorum.v1.Kvorum/Join` instead, which also returns the member list.
pub(crate) async fn register(api: &MemberApi, request: Request<Incoming>) -> Answer {
    let announced = async {
        let (parts, body) = request.into_parts();
        let mut context = Context::of_http(&parts.headers, &parts.extensions, &api.handle)?;
        api.require_token(&context, Subject::Nothing)?;
        api.require_admin(&context, Subject::Nothing).await?;
        let body = json_body(api, api.wire_bytes_max(), &parts, body, &mut context).await?;
        let unreadable = || failure(400, "unable to decode body");
        let [name, address, incarnation] =
            strings(&body, ["follower_id", "follower_addr", "incarnation"]).ok_or_else(unreadable)?;
        let request = JoinRequest {
            name,
            peer_addresses: vec![address],
            incarnation: decode_incarnation(&incarnation).ok_or_else(unreadable)?,
            token: String::new(),
        };
        Ok((context, request))
    };
    let (context, request) = announced.await.map_err(Failure::not_applied)?;
    kvorum_api::admin::joining::join(api, &context, request).await?;
    Ok(plain(200, "registered"))
}

/// Decodes an incarnation (the ID of a member's data directory) from 32 hexadecimal digits. Returns empty bytes if
/// `text` is empty, and `None` if it is malformed.
fn decode_incarnation(text: &str) -> Option<Bytes> {
    let is_legal = matches!(text.len(), 0 | 32) && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    match text {
        "" => Some(Bytes::new()),
        _ if !is_legal => None,
        _ => Some(u128::from_str_radix(text, 16).ok()?.to_be_bytes().to_vec().into()),
    }
}

async fn written(api: &MemberApi, context: &Context, command: Command) -> Result<Reply, Failure> {
    let written = api.write(context, command).await;
    Ok(written.map_err(|error| failure_of(api, error))?.reply)
}

fn not_found() -> Failure {
    failure(404, "key not found")
}

/// The error for a state machine reply that does not match the command. Such a reply is a bug in kvorum.
fn unfit() -> Failure {
    Failure {
        outcome: Some(Outcome::Unknown),
        ..failure(500, "unexpected kind of reply from the state machine")
    }
}
