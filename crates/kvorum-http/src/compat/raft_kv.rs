//! The gRPC services `kv_pb.KVService` and `raft_pb.RaftService` of "raft-kv", and its REST routes `/kv` and
//! `/raft/info`.
//!
//! Keys and values are strings. Reading a value that is not UTF-8 fails with `FailedPrecondition`, which is 422 over
//! REST. A timeout is reported as `DeadlineExceeded`, and a missing leader as `Unavailable`. "raft-kv" refused writes
//! on followers, but kvorum forwards them to the leader.

use http::{HeaderMap, Request as HttpRequest, Response as HttpResponse, StatusCode};
use hyper::body::Incoming;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::excerpt::of_json_error;
use kvorum_api::member::MemberApi;
use kvorum_api::names::state_name;
use kvorum_api::rpc;
use kvorum_model::{Command, DeleteRangeRequest, KeyRange, PutRequest, Reply};
use kvorum_proto::raft_pb::{InfoRequest, InfoResponse};
use kvorum_proto::{Outcome, kv_pb as pb};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::{NOT_UTF8, check_key, compat_status, fields, json_body, value_of};
use crate::answers::json_response;
use crate::bodies::{Failed, decode_key};
use crate::precondition::Precondition;

fn empty_key() -> Status {
    Status::invalid_argument("empty key")
}

async fn get(api: &MemberApi, context: &Context, key: String) -> Result<String, Status> {
    api.require_token(context, Subject::Key(&key))?;
    if key.is_empty() {
        return Err(empty_key());
    }
    check_key(api, &key)?;
    let found = value_of(api, context, key).await;
    let value = found
        .map_err(|error| compat_status(api, error))?
        .ok_or_else(|| Status::not_found("not found"))?;
    String::from_utf8(value.into()).map_err(|_| Status::failed_precondition(NOT_UTF8))
}

fn put_of(key: String, value: String) -> Result<Command, Status> {
    if key.is_empty() {
        return Err(Outcome::NotApplied.mark(empty_key()));
    }
    Ok(Command::Put(PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }))
}

fn deletion_of(api: &MemberApi, key: String) -> Result<Command, Status> {
    if key.is_empty() {
        return Err(Outcome::NotApplied.mark(empty_key()));
    }
    check_key(api, &key).map_err(|status| Outcome::NotApplied.mark(status))?;
    Ok(Command::DeleteRange(DeleteRangeRequest {
        range: KeyRange::point(key),
        prev_kv: false,
    }))
}

async fn write(api: &MemberApi, context: &Context, command: Command) -> Result<Reply, Status> {
    let named = api.require_token(context, Subject::Command(&command));
    named.map_err(|status| Outcome::NotApplied.mark(status))?;
    let written = api.write(context, command).await;
    Ok(written.map_err(|error| compat_status(api, error))?.reply)
}

fn info(api: &MemberApi) -> InfoResponse {
    let status = api.handle.status_after_answers();
    InfoResponse {
        term: status.term,
        commit_index: status.commit,
        last_applied: status.applied,
        last_log_index: status.last.index,
        last_log_term: status.last.term,
        state: state_name(&status).to_owned(),
    }
}

/// Returns this member's Raft state. Requires an authenticated caller if authentication is on.
async fn info_for(api: &MemberApi, context: Result<Context, Status>) -> Result<InfoResponse, Status> {
    let context = context?;
    api.require_observer(&context).await?;
    Ok(info(api))
}

/// The gRPC services `kv_pb.KVService` and `raft_pb.RaftService`.
#[derive(Clone, Debug)]
pub struct RaftKv(MemberApi);

impl RaftKv {
    /// Creates the services.
    pub(crate) fn of(api: MemberApi) -> Self {
        RaftKv(api)
    }
}

// The gRPC methods.
impl RaftKv {
    pub(crate) async fn get(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<pb::GetResponse>, Status> {
        let api = &self.0;
        let call = async {
            let context = Context::of(&request, &api.handle)?;
            let value = get(api, &context, request.into_inner().key).await?;
            Ok(pb::GetResponse { value })
        };
        api.counted(rpc!("KVService/Get"), call).await
    }

    pub(crate) async fn set(
        &self,
        request: Request<pb::SetRequest>,
    ) -> Result<Response<pb::SetResponse>, Status> {
        let api = &self.0;
        let call = async {
            let context = Context::of(&request, &api.handle)?;
            let pb::SetRequest { key, value } = request.into_inner();
            write(api, &context, put_of(key, value)?).await?;
            Ok(pb::SetResponse {})
        };
        api.counted(rpc!("KVService/Set"), call).await
    }

    pub(crate) async fn del(
        &self,
        request: Request<pb::DelRequest>,
    ) -> Result<Response<pb::DelResponse>, Status> {
        let api = &self.0;
        let call = async {
            let context = Context::of(&request, &api.handle)?;
            write(api, &context, deletion_of(api, request.into_inner().key)?).await?;
            Ok(pb::DelResponse {})
        };
        api.counted(rpc!("KVService/Del"), call).await
    }

    pub(crate) async fn info(&self, request: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        let context = Context::of(&request, &self.0.handle);
        self.0
            .counted(rpc!("RaftService/Info"), info_for(&self.0, context))
            .await
    }
}

type Answer = Result<HttpResponse<Body>, Failed>;

/// `GET /kv/{key}`.
pub(crate) async fn rest_get(api: &MemberApi, request: &HttpRequest<Incoming>, key: &str) -> Answer {
    let context = Context::of_http(request.headers(), request.extensions(), &api.handle)?;
    let value = get(api, &context, decode_key(key)?).await?;
    Ok(json_response(StatusCode::OK, &json!({ "value": value })))
}

/// The body of `POST /kv`. As in protobuf's JSON, a missing field means an empty string.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct SetBody {
    key: Option<String>,
    value: Option<String>,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl SetBody {
    /// Parses the body into a key and a value. An empty key is an error.
    fn parse(body: &[u8]) -> Result<(String, String), Status> {
        let body: SetBody = serde_json::from_slice(body).map_err(|error| {
            let error = of_json_error(&error);
            Status::invalid_argument(format!("the body is not JSON with `key` and `value`: {error}"))
        })?;
        let key = body.key.filter(|key| !key.is_empty()).ok_or_else(empty_key)?;
        fields::check_put(body.value.is_some(), &body.unknown).map_err(Status::invalid_argument)?;
        Ok((key, body.value.unwrap_or_default()))
    }
}

/// `POST /kv`.
pub(crate) async fn rest_set(api: &MemberApi, request: HttpRequest<Incoming>) -> Answer {
    let (parts, body) = request.into_parts();
    let parsed = async {
        let mut context = Context::of_http(&parts.headers, &parts.extensions, &api.handle)?;
        let body = json_body(api, api.wire_bytes_max(), &parts, body, &mut context).await?;
        fields::check_query(&parts.uri)?;
        Ok((context, SetBody::parse(&body)?))
    };
    let (context, (key, value)) = parsed
        .await
        .map_err(|failed: Failed| failed.mark(Outcome::NotApplied))?;
    let put = put_of(key.clone(), value)?;
    rest_write(api, &context, &parts.headers, &key, put).await
}

/// `DELETE /kv/{key}`.
pub(crate) async fn rest_delete(api: &MemberApi, request: &HttpRequest<Incoming>, key: &str) -> Answer {
    let parsed = || {
        Ok((
            Context::of_http(request.headers(), request.extensions(), &api.handle)?,
            decode_key(key)?,
        ))
    };
    let (context, key) = parsed().map_err(|status: Status| Outcome::NotApplied.mark(status))?;
    let deletion = deletion_of(api, key.clone())?;
    rest_write(api, &context, request.headers(), &key, deletion).await
}

/// Runs a write of `key` if the precondition in `headers` holds.
async fn rest_write(
    api: &MemberApi,
    context: &Context,
    headers: &HeaderMap,
    key: &str,
    command: Command,
) -> Answer {
    let precondition = Precondition::of(headers)?;
    let reply = write(api, context, precondition.guard(key.as_bytes(), command)).await?;
    precondition.guarded_reply(reply).ok_or(Failed::Precondition)?;
    Ok(json_response(StatusCode::OK, &json!({})))
}

/// The JSON of `InfoResponse`, as protobuf defines it: field names in camelCase, and 64-bit numbers as strings.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct InfoBody {
    term: String,
    commit_index: String,
    last_applied: String,
    last_log_index: String,
    last_log_term: String,
    state: String,
}

/// `GET /raft/info`.
pub(crate) async fn rest_info(api: &MemberApi, request: &HttpRequest<Incoming>) -> Answer {
    let context = Context::of_http(request.headers(), request.extensions(), &api.handle);
    let info = info_for(api, context).await?;
    let body = InfoBody {
        term: info.term.to_string(),
        commit_index: info.commit_index.to_string(),
        last_applied: info.last_applied.to_string(),
        last_log_index: info.last_log_index.to_string(),
        last_log_term: info.last_log_term.to_string(),
        state: info.state,
    };
    Ok(json_response(StatusCode::OK, &body))
}
