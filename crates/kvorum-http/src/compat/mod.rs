//! The gRPC services and REST routes of the systems that kvorum replaces. They are thin adapters: all writes and reads
//! use the same code as etcd's API.

pub(crate) mod dist_kv;
mod fields;
pub(crate) mod raft_kv;
pub(crate) mod raft_kv_store;

use bytes::Bytes;
use http::request::Parts;
use hyper::body::Incoming;
use kvorum_api::audit::Subject;
use kvorum_api::context::Context;
use kvorum_api::errors::{Cause, RequestError};
use kvorum_api::grpc::routes::RoutesBuilder;
use kvorum_api::grpc::service::Service;
use kvorum_api::member::MemberApi;
use kvorum_api::port::discard;
use kvorum_model::{Error, KeyRange, RangeRequest};
use kvorum_options::Key;
use kvorum_proto::{Outcome, status_of};
pub use raft_kv::RaftKv;
pub use raft_kv_store::RaftKvStore;
use tonic::Status;

use crate::bodies::{Failed, body_within};
use crate::json_size::has_more_values;

/// The most JSON values in a body, with those of unknown fields. That is sixteen for each operation of the largest batch.
const JSON_VALUES_MAX: usize = 16_000;
/// The error for a value that is not UTF-8, in APIs that return values as strings.
const NOT_UTF8: &str = "the value is not UTF-8; read it through kv.KVStore or etcd's API";

/// Adds the gRPC services of the replaced systems to the services of a listener.
pub fn add_services(builder: RoutesBuilder, api: &MemberApi) -> RoutesBuilder {
    let bytes_max = api.wire_bytes_max();
    let store = Service::new("kv.KVStore", RaftKvStore::of(api.clone()))
        .unary("Put", |store, request| Box::pin(store.put(request)))
        .unary("Get", |store, request| Box::pin(store.get(request)))
        .unary("Delete", |store, request| Box::pin(store.delete(request)))
        .unary("GetClusterStatus", |store, request| {
            Box::pin(store.get_cluster_status(request))
        });
    let kv = Service::new("kv_pb.KVService", RaftKv::of(api.clone()))
        .unary("Get", |kv, request| Box::pin(kv.get(request)))
        .unary("Set", |kv, request| Box::pin(kv.set(request)))
        .unary("Del", |kv, request| Box::pin(kv.del(request)));
    let info = Service::new("raft_pb.RaftService", RaftKv::of(api.clone()))
        .unary("Info", |kv, request| Box::pin(kv.info(request)));
    builder
        .service(store.message_bytes_max(bytes_max))
        .service(kv.message_bytes_max(bytes_max))
        .service(info.message_bytes_max(bytes_max))
}

/// Reads a JSON body of at most `bytes_max` bytes, unless the request lacks a token.
async fn json_body(
    api: &MemberApi,
    bytes_max: usize,
    head: &Parts,
    body: Incoming,
    context: &mut Context,
) -> Result<Bytes, Failed> {
    // The keys are not known yet, so the audit log names none.
    if let Err(refused) = api.require_token(context, Subject::Nothing) {
        discard(head, body);
        return Err(refused.into());
    }
    let body = body_within(api, bytes_max, head, body, context).await?;
    if has_more_values(&body, JSON_VALUES_MAX) {
        let text =
            format!("the body has more than {JSON_VALUES_MAX} JSON values; send fewer operations and fields");
        return Err(Status::invalid_argument(text).into());
    }
    Ok(body)
}

/// The value of a key; `None` if the key does not exist.
async fn value_of(api: &MemberApi, context: &Context, key: String) -> Result<Option<Bytes>, RequestError> {
    let request = RangeRequest {
        range: KeyRange::point(key),
        ..RangeRequest::default()
    };
    Ok(api.read(context, request).await?.into_value())
}

/// Converts an error to a gRPC status, as the replaced systems report it. A timeout is `DeadlineExceeded` while a leader is
/// known, and `Unavailable` otherwise.
fn compat_status(api: &MemberApi, error: RequestError) -> Status {
    let cause = match error.cause {
        Cause::TimedOut if api.handle.leader() != 0 => {
            Cause::Worded(Status::deadline_exceeded(error.to_string()))
        }
        Cause::TimedOut if error.outcome != Some(Outcome::Unknown) => Cause::NoLeader,
        _ => return with_limit(api, error),
    };
    RequestError { cause, ..error }.into()
}

/// Converts an error to a gRPC status. Unlike in etcd, that of an oversized request names the limit, and the flag that sets it.
fn with_limit(api: &MemberApi, mut error: RequestError) -> Status {
    if error.refusal() == Some(&Error::RequestTooLarge) {
        error.cause = Cause::Worded(Status::invalid_argument(format!(
            "{error}: the limit is {} bytes ({})",
            api.handle.limits().request_bytes_max,
            api.options.spelling.flag(Key::RequestBytesMax)
        )));
    }
    error.into()
}

/// Checks that `key` is within the key size limit. The validation of key ranges is not strict enough here: it allows
/// one extra byte, so that a range can start just after a key, at `key + "\0"`.
fn check_key(api: &MemberApi, key: &str) -> Result<(), Status> {
    let max = api.handle.limits().key_bytes_max as u64;
    match key.len() as u64 {
        bytes if bytes > max => Err(status_of(&Error::KeyTooLarge { bytes, max })),
        _ => Ok(()),
    }
}
