//! The unknown fields and parameters of a write. The replaced systems ignore them, and so does kvorum, unless the write would then
//! store something that its sender has not meant.

use http::Uri;
use kvorum_api::excerpt::excerpt;
use serde_json::{Map, Value};
use tonic::Status;

/// The names that ask for an expiry, in lower case and without separators.
const EXPIRY_NAMES: [&str; 8] = [
    "ttl",
    "ttlseconds",
    "ttlms",
    "lease",
    "leaseid",
    "expire",
    "expires",
    "expiresin",
];

/// Refuses a put whose `value` is probably misspelt, and one that asks for an expiry, which these routes cannot give.
pub(super) fn check_put(has_value: bool, unknown: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in unknown {
        check_expiry(name, value)?;
    }
    match unknown.keys().next() {
        Some(name) if !has_value => Err(format!(
            "there is no `value` field, but an unknown field `{}`; send {{\"key\":…,\"value\":…}}",
            excerpt(name)
        )),
        _ => Ok(()),
    }
}

/// Refuses a URL that asks for an expiry.
pub(super) fn check_query(uri: &Uri) -> Result<(), Status> {
    let parameters = uri.query().unwrap_or_default().split('&');
    parameters
        .filter_map(|parameter| parameter.split_once('='))
        .try_for_each(|(name, value)| check_expiry(name, &value.into()))
        .map_err(Status::invalid_argument)
}

fn check_expiry(name: &str, value: &Value) -> Result<(), String> {
    // A client that serializes a whole struct sends an unset field as null, zero or an empty string.
    let is_unset = value.is_null() || *value == 0 || *value == "0" || *value == "";
    if is_unset || !EXPIRY_NAMES.contains(&name.to_ascii_lowercase().replace(['_', '-'], "").as_str()) {
        return Ok(());
    }
    Err(format!(
        "this route does not support `{name}`, so the key would never expire; use PUT /v1/keys/KEY?ttl=30s"
    ))
}
