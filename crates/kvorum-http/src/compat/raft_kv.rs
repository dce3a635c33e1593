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
use kvorum_api::core::Core;
use kvorum_api::names::state_name;
use kvorum_api::rpc;
use kvorum_model::{Command, DeleteRangeRequest, KeyRange, PutRequest, Reply};
use kvorum_proto::Outcome;
use kvorum_proto::kv_pb as pb;
use kvorum_proto::raft_pb::{InfoRequest, InfoResponse};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::{NOT_UTF8, check_key, compat_status, fields, value_of};
use crate::answers::json_response;
use crate::bodies::{Failed, decode_key, whole_body};
use crate::precondition::Precondition;

fn empty_key() -> Status {
    Status::invalid_argument("empty key")
}

async fn get(core: &Core, context: &Context, key: String) -> Result<String, Status> {
    core.require_token(context, Subject::Key(&key))?;
    if key.is_empty() {
        return Err(empty_key());
    }
    check_key(core, &key)?;
    let found = value_of(core, context, key).await;
    let value = found
        .map_err(|error| compat_status(core, error))?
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

fn deletion_of(core: &Core, key: String) -> Result<Command, Status> {
    if key.is_empty() {
        return Err(Outcome::NotApplied.mark(empty_key()));
    }
    check_key(core, &key).map_err(|status| Outcome::NotApplied.mark(status))?;
    Ok(Command::DeleteRange(DeleteRangeRequest {
        range: KeyRange::point(key),
        prev_kv: false,
    }))
}

async fn write(core: &Core, context: &Context, command: Command) -> Result<Reply, Status> {
    let named = core.require_token(context, Subject::Command(&command));
    named.map_err(|status| Outcome::NotApplied.mark(status))?;
    let written = core.write(context, command).await;
    Ok(written.map_err(|error| compat_status(core, error))?.reply)
}

fn info(core: &Core) -> InfoResponse {
    let status = core.handle.status_after_answers();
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
async fn info_for(core: &Core, context: Result<Context, Status>) -> Result<InfoResponse, Status> {
    let context = context?;
    core.require_observer(&context).await?;
    Ok(info(core))
}

/// The gRPC services `kv_pb.KVService` and `raft_pb.RaftService`.
#[derive(Clone, Debug)]
pub struct RaftKv(Core);

impl RaftKv {
    /// Creates the services.
    pub(crate) fn of(core: Core) -> Self {
        RaftKv(core)
    }
}

// The gRPC methods.
impl RaftKv {
    pub(crate) async fn get(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<pb::GetResponse>, Status> {
        let core = &self.0;
        let call = async {
            let context = Context::of(&request, &core.handle)?;
            let value = get(core, &context, request.into_inner().key).await?;
            Ok(pb::GetResponse { value })
        };
        core.counted(rpc!("KVService/Get"), call).await
    }

    pub(crate) async fn set(
        &self,
        request: Request<pb::SetRequest>,
    ) -> Result<Response<pb::SetResponse>, Status> {
        let core = &self.0;
        let call = async {
            let context = Context::of(&request, &core.handle)?;
            let pb::SetRequest { key, value } = request.into_inner();
            write(core, &context, put_of(key, value)?).await?;
            Ok(pb::SetResponse {})
        };
        core.counted(rpc!("KVService/Set"), call).await
    }

    pub(crate) async fn del(
        &self,
        request: Request<pb::DelRequest>,
    ) -> Result<Response<pb::DelResponse>, Status> {
        let core = &self.0;
        let call = async {
            let context = Context::of(&request, &core.handle)?;
            write(core, &context, deletion_of(core, request.into_inner().key)?).await?;
            Ok(pb::DelResponse {})
        };
        core.counted(rpc!("KVService/Del"), call).await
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
pub(crate) async fn rest_get(core: &Core, request: &HttpRequest<Incoming>, key: &str) -> Answer {
    let context = Context::of_http(request.headers(), request.extensions(), &core.handle)?;
    let value = get(core, &context, decode_key(key)?).await?;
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
            Status::invalid_argument(format!("the body is not JSON with `key` and `value`: {error}"))
        })?;
        let key = body.key.filter(|key| !key.is_empty()).ok_or_else(empty_key)?;
        fields::check_put(body.value.is_some(), &body.unknown).map_err(Status::invalid_argument)?;
        Ok((key, body.value.unwrap_or_default()))
    }
}

/// `POST /kv`.
pub(crate) async fn rest_set(core: &Core, request: HttpRequest<Incoming>) -> Answer {
    let (parts, body) = request.into_parts();
    let parsed = async {
        let context = Context::of_http(&parts.headers, &parts.extensions, &core.handle)?;
        let body = whole_body(core, body, &context).await?;
        fields::check_query(&parts.uri)?;
        Ok((context, SetBody::parse(&body)?))
    };
    let (context, (key, value)) = parsed
        .await
        .map_err(|failed: Failed| failed.mark(Outcome::NotApplied))?;
    let put = put_of(key.clone(), value)?;
    rest_write(core, &context, &parts.headers, &key, put).await
}

/// `DELETE /kv/{key}`.
pub(crate) async fn rest_delete(core: &Core, request: &HttpRequest<Incoming>, key: &str) -> Answer {
    let parsed = || {
        Ok((
            Context::of_http(request.headers(), request.extensions(), &core.handle)?,
            decode_key(key)?,
        ))
    };
    let (context, key) = parsed().map_err(|status: Status| Outcome::NotApplied.mark(status))?;
    let deletion = deletion_of(core, key.clone())?;
    rest_write(core, &context, request.headers(), &key, deletion).await
}

/// Runs a write of `key` if the precondition in `headers` holds.
async fn rest_write(
    core: &Core,
    context: &Context,
    headers: &HeaderMap,
    key: &str,
    command: Command,
) -> Answer {
    let precondition = Precondition::of(headers)?;
    let reply = write(core, context, precondition.guard(key.as_bytes(), command)).await?;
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
pub(crate) async fn rest_info(core: &Core, request: &HttpRequest<Incoming>) -> Answer {
    let context = Context::of_http(request.headers(), request.extensions(), &core.handle);
    let info = info_for(core, context).await?;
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
