//! The API of raft-kv-store: the gRPC service `kv.KVStore` and the REST routes `/status` and `/batch`.
//!
//! If the store refuses a valid write, for example because it is full, the reason is in the response's field `error`.
//! Other failures, such as invalid arguments or a missing quorum, are returned as a gRPC status. Reads are
//! linearizable, unless the request has the metadata `kvorum-consistency: local`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use hyper::body::Incoming;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::errors::RequestError;
use kvorum_api::excerpt::{excerpt, of_json_error};
use kvorum_api::member::{MemberApi, WIRE_OVERHEAD_BYTES};
use kvorum_api::names::{leader_name, other_names, state_name};
use kvorum_api::rpc;
use kvorum_model::{
    Command, DeleteRangeRequest, Error, ErrorKind, KeyRange, PutRequest, RequestOp, TxnRequest,
};
use kvorum_proto::{OUTCOME, Outcome, kv as pb};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::{check_key, compat_status, fields, json_body, value_of, with_limit};
use crate::answers::json_response;
use crate::bodies::Failed;

/// The gRPC service `kv.KVStore`.
#[derive(Clone, Debug)]
pub struct RaftKvStore(MemberApi);

/// The log index of a successful write, or the reason why the store refused the write.
type Written = Result<u64, RequestError>;

impl RaftKvStore {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        RaftKvStore(api)
    }

    async fn write<T>(&self, request: &Request<T>, command: Command) -> Result<Written, Status> {
        let context = Context::of(request, &self.0.handle)?;
        let named = self.0.require_token(&context, Subject::Command(&command));
        named.map_err(|status| Outcome::NotApplied.mark(status))?;
        let error = match self.0.write(&context, command).await {
            Ok(answer) => return Ok(Ok(answer.index)),
            Err(error) => error,
        };
        // The store's refusal of a valid write goes into the response. A client's mistake is a status, like any other failure.
        match error.refusal().map(Error::kind) {
            Some(
                ErrorKind::OutOfRange | ErrorKind::NotFound | ErrorKind::Exhausted | ErrorKind::DataLoss,
            ) => Ok(Err(error)),
            _ => Err(with_limit(&self.0, error)),
        }
    }

    async fn read(&self, request: &Request<pb::GetRequest>) -> Result<pb::GetResponse, Status> {
        let context = Context::of(request, &self.0.handle)?;
        let key = &request.get_ref().key;
        self.0.require_token(&context, Subject::Key(key))?;
        check_key(&self.0, key)?;
        let found = value_of(&self.0, &context, key.clone()).await?;
        Ok(pb::GetResponse {
            found: found.is_some(),
            value: found.unwrap_or_default(),
            error: String::new(),
        })
    }
}

/// Creates the response to a write. If `refusal` is set, adds its outcome as the metadata `kvorum-outcome`.
fn answer<T>(body: T, refusal: Option<&RequestError>) -> Response<T> {
    let mut response = Response::new(body);
    if let Some(outcome) = refusal.and_then(|error| error.outcome) {
        let outcome = MetadataValue::from_static(outcome.as_str());
        response.metadata_mut().insert(OUTCOME, outcome);
    }
    response
}

fn cluster_status(api: &MemberApi) -> pb::ClusterStatusResponse {
    let status = api.handle.status_after_answers();
    pb::ClusterStatusResponse {
        node_id: api.handle.identity().name.clone(),
        state: state_name(&status).to_owned(),
        current_term: status.term,
        leader_id: leader_name(&status, &api.handle.identity().founders),
        peers: other_names(&status, &api.handle.identity().founders),
        commit_index: status.commit,
        last_applied: status.applied,
    }
}

/// Returns the cluster status. Requires an authenticated caller if authentication is on.
async fn status_for(
    api: &MemberApi,
    context: Result<Context, Status>,
) -> Result<pb::ClusterStatusResponse, Status> {
    let context = context?;
    api.require_observer(&context).await?;
    Ok(cluster_status(api))
}

/// The JSON of `ClusterStatusResponse`, with field names in snake_case.
#[derive(Serialize)]
struct StatusBody {
    node_id: String,
    state: String,
    current_term: u64,
    leader_id: String,
    peers: Vec<String>,
    commit_index: u64,
    last_applied: u64,
}

/// `GET /status`.
pub(crate) async fn rest_status(
    api: &MemberApi,
    request: &http::Request<Incoming>,
) -> Result<http::Response<Body>, Failed> {
    let context = Context::of_http(request.headers(), request.extensions(), &api.handle);
    let status = status_for(api, context).await?;
    let body = StatusBody {
        node_id: status.node_id,
        state: status.state,
        current_term: status.current_term,
        leader_id: status.leader_id,
        peers: status.peers,
        commit_index: status.commit_index,
        last_applied: status.last_applied,
    };
    Ok(json_response(http::StatusCode::OK, &body))
}

/// Maximum number of operations in one batch.
const BATCH_OPERATIONS_MAX: usize = 1000;

/// Base64 as in the JSON of Go and protobuf. Padding is optional.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The body of `POST /batch`.
#[derive(Deserialize)]
#[serde(expecting = "an object with `operations`")]
struct BatchBody {
    operations: Vec<BatchOperation>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with type, key and value")]
struct BatchOperation {
    #[serde(rename = "type")]
    kind: String,
    key: String,
    #[serde(default)]
    value: Option<String>,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl BatchOperation {
    fn decode(self) -> Result<(Bytes, RequestOp), String> {
        if self.key.is_empty() {
            return Err("empty key".to_owned());
        }
        let key = Bytes::from(self.key);
        let op = match self.kind.as_str() {
            "put" | "PUT" => {
                fields::check_put(self.value.is_some(), &self.unknown)?;
                let value = BASE64.decode(self.value.unwrap_or_default());
                RequestOp::Put(PutRequest {
                    key: key.clone(),
                    value: value
                        .map_err(|error| format!("the value is not base64: {error}"))?
                        .into(),
                    ..PutRequest::default()
                })
            }
            "delete" | "DELETE" => RequestOp::DeleteRange(DeleteRangeRequest {
                range: KeyRange::point(key.clone()),
                prev_kv: false,
            }),
            kind => return Err(format!("type `{}` is neither `put` nor `delete`", excerpt(&kind))),
        };
        Ok((key, op))
    }
}

/// Parses a batch. Returns the original operation count and the operations to execute. Only the last operation on each
/// key is kept, because a transaction must not write a key twice.
fn folded(body: &[u8]) -> Result<(usize, Vec<RequestOp>), Status> {
    let invalid = |text: String| Status::invalid_argument(text);
    let body: BatchBody = serde_json::from_slice(body).map_err(|error| {
        invalid(format!(
            "the body is not JSON with operations: {}",
            of_json_error(&error)
        ))
    })?;
    let count = body.operations.len();
    if count > BATCH_OPERATIONS_MAX {
        return Err(invalid(format!(
            "a batch has at most {BATCH_OPERATIONS_MAX} operations; this one has {count}"
        )));
    }
    let mut last = BTreeMap::new();
    for (number, operation) in body.operations.into_iter().enumerate() {
        let (key, op) = operation
            .decode()
            .map_err(|why| invalid(format!("operation {number}: {why}")))?;
        last.insert(key, (number, op));
    }
    let mut ops: Vec<(usize, RequestOp)> = last.into_values().collect();
    ops.sort_unstable_by_key(|(number, _)| *number);
    Ok((count, ops.into_iter().map(|(_, op)| op).collect()))
}

/// `POST /batch`: executes all operations in one transaction. The response lists that transaction's log index once per
/// operation.
pub(crate) async fn rest_batch(
    api: &MemberApi,
    request: http::Request<Incoming>,
) -> Result<http::Response<Body>, Failed> {
    let (parts, body) = request.into_parts();
    let parsed = async {
        let mut context = Context {
            txn_ops_max: Some(BATCH_OPERATIONS_MAX),
            ..Context::of_http(&parts.headers, &parts.extensions, &api.handle)?
        };
        // Allow twice the request size limit, to leave room for JSON syntax and base64 (which adds a third).
        let bytes_max = 2 * api.handle.limits().request_bytes_max + WIRE_OVERHEAD_BYTES;
        let body = json_body(api, bytes_max, &parts, body, &mut context).await?;
        crate::precondition::refuse_any(&parts.headers)?;
        fields::check_query(&parts.uri)?;
        Ok((context, folded(&body)?))
    };
    let (context, (count, success)) = parsed
        .await
        .map_err(|failed: Failed| failed.mark(Outcome::NotApplied))?;
    let mut indices = Vec::new();
    if count > 0 {
        let txn = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        let written = api.write(&context, Command::Txn(txn)).await;
        indices = vec![written.map_err(|error| compat_status(api, error))?.index; count];
    }
    Ok(json_response(
        http::StatusCode::OK,
        &json!({ "indices": indices }),
    ))
}

// The gRPC methods.
impl RaftKvStore {
    pub(crate) async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let call = self.0.metrics.begin_call(rpc!("KVStore/Put"));
        let message = request.get_ref();
        let command = Command::Put(PutRequest {
            key: message.key.clone().into(),
            value: message.value.clone(),
            ..PutRequest::default()
        });
        let written = self.write(&request, command).await;
        let written = call.end(written)?;
        let refusal = written.as_ref().err();
        let error = refusal.map(RequestError::to_string).unwrap_or_default();
        let index = *written.as_ref().unwrap_or(&0);
        Ok(answer(
            pb::PutResponse {
                success: written.is_ok(),
                error,
                index,
            },
            refusal,
        ))
    }

    pub(crate) async fn get(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<pb::GetResponse>, Status> {
        self.0.counted(rpc!("KVStore/Get"), self.read(&request)).await
    }

    pub(crate) async fn delete(
        &self,
        request: Request<pb::DeleteRequest>,
    ) -> Result<Response<pb::DeleteResponse>, Status> {
        let call = self.0.metrics.begin_call(rpc!("KVStore/Delete"));
        let range = KeyRange::point(request.get_ref().key.clone());
        let command = Command::DeleteRange(DeleteRangeRequest {
            range,
            prev_kv: false,
        });
        let written = self.write(&request, command).await;
        let written = call.end(written)?;
        let refusal = written.as_ref().err();
        let error = refusal.map(RequestError::to_string).unwrap_or_default();
        let index = *written.as_ref().unwrap_or(&0);
        Ok(answer(
            pb::DeleteResponse {
                success: written.is_ok(),
                error,
                index,
            },
            refusal,
        ))
    }

    pub(crate) async fn get_cluster_status(
        &self,
        request: Request<pb::ClusterStatusRequest>,
    ) -> Result<Response<pb::ClusterStatusResponse>, Status> {
        let context = Context::of(&request, &self.0.handle);
        self.0
            .counted(rpc!("KVStore/GetClusterStatus"), status_for(&self.0, context))
            .await
    }
}
