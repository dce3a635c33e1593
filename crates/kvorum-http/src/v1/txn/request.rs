//! The body of a request for a transaction.

use bytes::Bytes;
use kvorum_api::excerpt::of_json_error;
use kvorum_model::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, RequestOp,
    Revision, TxnRequest,
};
use serde::Deserialize;

use crate::v1::Failure;
use crate::v1::json::bytes_of;
use crate::v1::keys::empty_key;
use crate::v1::leases::LeaseId;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `if` and `then`")]
struct Txn {
    #[serde(default, rename = "if")]
    conditions: Vec<Condition>,
    then: Vec<Operation>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a condition")]
struct Condition {
    key: Option<String>,
    key_b64: Option<String>,
    exists: Option<bool>,
    mod_revision: Option<Revision>,
    create_revision: Option<Revision>,
    value: Option<String>,
    value_b64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `get`, `put` or `delete`")]
struct Operation {
    get: Option<Get>,
    put: Option<Put>,
    delete: Option<Delete>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `key`")]
struct Get {
    key: Option<String>,
    key_b64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `key` and `value`")]
struct Put {
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<String>,
    value_b64: Option<String>,
    lease: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `key` or `prefix`")]
struct Delete {
    key: Option<String>,
    key_b64: Option<String>,
    prefix: Option<String>,
    prefix_b64: Option<String>,
}

pub(in crate::v1) fn parse(body: Bytes) -> Result<TxnRequest, Failure> {
    let Txn { conditions, then } = serde_json::from_slice(&body).map_err(|error| {
        Failure::invalid(format!(
            "the body is not a transaction: {}",
            of_json_error(&error)
        ))
    })?;
    if then.is_empty() {
        return Err(Failure::invalid(
            "`then` is empty; add a get, a put or a deletion",
        ));
    }
    Ok(TxnRequest {
        compare: conditions.into_iter().map(compare_of).collect::<Result<_, _>>()?,
        success: then.into_iter().map(operation_of).collect::<Result<_, _>>()?,
        failure: Vec::new(),
    })
}

fn compare_of(condition: Condition) -> Result<Compare, Failure> {
    use CompareResult::{Equal, NotEqual};
    let value = bytes_of("value", condition.value, condition.value_b64)?;
    let (result, target) = match (
        condition.exists,
        condition.mod_revision,
        condition.create_revision,
        value,
    ) {
        (Some(true), None, None, None) => (NotEqual, CompareTarget::Create(0)),
        (Some(false), None, None, None) => (Equal, CompareTarget::Create(0)),
        (None, Some(revision), None, None) => (Equal, CompareTarget::Mod(revision)),
        (None, None, Some(revision), None) => (Equal, CompareTarget::Create(revision)),
        (None, None, None, Some(value)) => (Equal, CompareTarget::Value(value)),
        _ => {
            return Err(Failure::invalid(
                "a condition needs exactly one of `exists`, `mod_revision`, `create_revision` and `value`",
            ));
        }
    };
    Ok(Compare {
        range: KeyRange::point(key_of(condition.key, condition.key_b64)?),
        result,
        target,
    })
}

fn operation_of(operation: Operation) -> Result<RequestOp, Failure> {
    match (operation.get, operation.put, operation.delete) {
        (Some(get), None, None) => get_of(get).map(RequestOp::Range),
        (None, Some(put), None) => put_of(put).map(RequestOp::Put),
        (None, None, Some(delete)) => deletion_of(delete).map(RequestOp::DeleteRange),
        _ => Err(Failure::invalid(
            "an operation needs exactly one of `get`, `put` and `delete`",
        )),
    }
}

fn get_of(get: Get) -> Result<RangeRequest, Failure> {
    Ok(RangeRequest {
        range: KeyRange::point(key_of(get.key, get.key_b64)?),
        ..RangeRequest::default()
    })
}

fn put_of(put: Put) -> Result<PutRequest, Failure> {
    let value = bytes_of("value", put.value, put.value_b64)?;
    let lease = put.lease.map(|text| LeaseId::of(text.as_bytes())).transpose()?;
    Ok(PutRequest {
        key: key_of(put.key, put.key_b64)?,
        value: value.ok_or_else(|| Failure::invalid("a put needs `value`; for an empty one, send \"\""))?,
        lease: lease.unwrap_or(LeaseId::NONE).0,
        ..PutRequest::default()
    })
}

fn deletion_of(delete: Delete) -> Result<DeleteRangeRequest, Failure> {
    let has_key = delete.key.is_some() || delete.key_b64.is_some();
    let range = match bytes_of("prefix", delete.prefix, delete.prefix_b64)? {
        None => KeyRange::point(key_of(delete.key, delete.key_b64)?),
        Some(_) if has_key => {
            return Err(Failure::invalid("both `key` and `prefix` are given; remove one"));
        }
        Some(prefix) if prefix.is_empty() => {
            return Err(Failure::invalid(
                "the prefix is empty, so it would delete all keys; check that its variable is set",
            ));
        }
        Some(prefix) => KeyRange::prefix(&prefix),
    };
    Ok(DeleteRangeRequest {
        range,
        prev_kv: false,
    })
}

fn key_of(text: Option<String>, base64: Option<String>) -> Result<Bytes, Failure> {
    let key = bytes_of("key", text, base64)?;
    key.filter(|key| !key.is_empty()).ok_or_else(empty_key)
}
