//! What the body of a request may be, and the errors that name its limit.

use bytes::Bytes;
use http::request::Parts;
use hyper::body::Incoming;
use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::methods::request_limits::ANONYMOUS_BYTES_MAX;
use kvorum_model::Error;
use kvorum_model::limits::WRITE_BYTES_CEILING;
use kvorum_options::Key;
use kvorum_proto::{EtcdError, status_of};

use super::{Failure, Kind};
use crate::bodies::{Failed, body_within};
use crate::json_size::has_more_values;

/// More JSON values than any condition and any operation have together.
const VALUES_PER_OPERATION: usize = 24;

/// The body that a route takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyKind {
    None,
    /// The bytes to store.
    Value,
    Txn,
    /// Credentials, which anyone may send.
    Login,
}

impl BodyKind {
    pub(super) async fn read(
        self,
        api: &MemberApi,
        head: &Parts,
        body: Incoming,
        context: &mut Context,
    ) -> Result<Bytes, Failure> {
        if http_body::Body::is_end_stream(&body) {
            return Ok(Bytes::new());
        }
        let values_max = || {
            api.handle
                .limits()
                .txn_ops_max
                .saturating_mul(VALUES_PER_OPERATION)
        };
        match body_within(api, self.bytes_max(api), head, body, context).await {
            Ok(body) if self == BodyKind::Txn && has_more_values(&body, values_max()) => {
                Err(status_of(&Error::TooManyOps).into())
            }
            Ok(body) => Ok(body),
            Err(Failed::BodyTooLarge(bytes_max)) => Err(self.too_large(api, bytes_max)),
            Err(failed) => Err(failed.into()),
        }
    }

    fn bytes_max(self, api: &MemberApi) -> usize {
        match self {
            BodyKind::None => 0,
            BodyKind::Value => api.handle.limits().request_bytes_max,
            // This leaves room for field names, escapes and base64.
            BodyKind::Txn => 2 * api.wire_bytes_max(),
            BodyKind::Login => ANONYMOUS_BYTES_MAX,
        }
    }

    fn too_large(self, api: &MemberApi, bytes_max: usize) -> Failure {
        let text = match self {
            BodyKind::None => {
                return Failure::invalid("this route takes no body; send its parameters in the URL");
            }
            BodyKind::Value => write_too_large(api),
            BodyKind::Txn => format!(
                "the JSON has more than {bytes_max} bytes, so the {}",
                write_too_large(api)
            ),
            BodyKind::Login => {
                format!("the login has more than {bytes_max} bytes; send only the user and the password")
            }
        };
        Failure::new(Kind::TooLarge, text)
    }
}

/// Adds the limit to etcd's error for a write that is too large, which names none.
pub(super) fn naming_limit(api: &MemberApi, failure: Failure) -> Failure {
    match failure.is(EtcdError::RequestTooLarge) {
        true => failure.with_message(write_too_large(api)),
        false => failure,
    }
}

fn write_too_large(api: &MemberApi) -> String {
    let bytes_max = api.handle.limits().request_bytes_max;
    let flag = api.options.spelling.flag(Key::RequestBytesMax);
    match bytes_max < WRITE_BYTES_CEILING {
        true => format!(
            "request is too large: keys and values may have {bytes_max} bytes together; send less data, or raise {flag}"
        ),
        false => {
            format!("request is too large: no write may have {WRITE_BYTES_CEILING} bytes; send less data")
        }
    }
}
