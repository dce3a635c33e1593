//! How large the request of a method may be, in bytes and in the elements of its lists.
//!
//! Two bytes on the wire become an operation of a hundred times that size. So the elements are counted before anything is decoded.

use kvorum_model::limits::{KEY_BYTES_CEILING, TXN_DEPTH_MAX};
use kvorum_model::{CommandLimits, Error};
use kvorum_proto::status_of;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;

use super::{MethodInfo, Permission, Shape};

/// The largest request that needs no known caller, such as a login, in bytes.
pub const ANONYMOUS_BYTES_MAX: usize = 16 * 1024;
/// The largest message in a stream of requests, in bytes. Such a stream opens for anyone, and refuses single messages.
pub const STREAMED_BYTES_MAX: usize = 64 * 1024;
const _: () = assert!(
    STREAMED_BYTES_MAX > 2 * KEY_BYTES_CEILING + 1024,
    "a watch names two keys"
);

/// The most elements in a request that is no transaction.
const FLAT_ELEMENTS_MAX: usize = 256;
/// The most comparisons and operations in a transaction and all that are nested in it, unless the limit on one list is raised.
/// Two levels with the default limit fit if the outer one has one branch.
const TXN_ELEMENTS_MAX: usize = 12_800;
/// With a raised limit, a transaction may have the elements of so many full lists.
const TXN_FULL_LISTS_MAX: usize = 8;

/// The lists in the request of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lists {
    /// There are none, or only those of numbers in a small message.
    None,
    /// Lists at the top of the message, whose elements contain no lists.
    Flat,
    /// Those of etcd's `TxnRequest`.
    OfTxn,
}

impl MethodInfo {
    /// The largest message of this method, in bytes, if its service accepts `service_bytes_max`.
    pub fn message_bytes_max(&self, service_bytes_max: usize) -> usize {
        service_bytes_max.min(match (self.permission, self.shape) {
            _ if !self.is_listed() => usize::MAX,
            (Permission::Anyone, _) => ANONYMOUS_BYTES_MAX,
            (_, Shape::Bidirectional) => STREAMED_BYTES_MAX,
            _ => usize::MAX,
        })
    }
}

impl Lists {
    /// The most elements that all lists of a request may have together.
    pub fn elements_max(self, limits: &CommandLimits) -> usize {
        match self {
            Lists::None | Lists::Flat => FLAT_ELEMENTS_MAX,
            Lists::OfTxn => TXN_ELEMENTS_MAX.max(limits.txn_ops_max.saturating_mul(TXN_FULL_LISTS_MAX)),
        }
    }

    /// The error for a request with more elements.
    pub fn too_long(self) -> Status {
        match self {
            Lists::OfTxn => status_of(&Error::TooManyOps),
            Lists::None | Lists::Flat => Status::invalid_argument(format!(
                "kvorum: the request has more than {FLAT_ELEMENTS_MAX} elements; send shorter lists"
            )),
        }
    }

    /// Counts the elements of an encoded request, and with them the other fields that stand beside a list.
    ///
    /// # Errors
    /// There are more than `elements_max`, or the message is malformed. The decoder would notice some faults only after it has
    /// built what follows them.
    pub fn count(self, message: &[u8], elements_max: usize) -> Result<usize, Status> {
        let mut counter = Counter {
            lists: self,
            left: elements_max,
        };
        counter.message(message, 1)?;
        Ok(elements_max - counter.left)
    }
}

/// The numbers of the fields `success` and `failure` in `TxnRequest`.
const BRANCHES: [u32; 2] = [2, 3];
/// The number of the field `request_txn` in `RequestOp`.
const NESTED_TXN: u32 = 4;

struct Counter {
    lists: Lists,
    left: usize,
}

impl Counter {
    fn message(&mut self, mut fields: &[u8], depth: usize) -> Result<(), Status> {
        if depth > TXN_DEPTH_MAX {
            return Err(self.lists.too_long());
        }
        while !fields.is_empty() {
            let (number, content) = next_field(&mut fields).ok_or_else(malformed)?;
            self.left = self.left.checked_sub(1).ok_or_else(|| self.lists.too_long())?;
            if self.lists == Lists::OfTxn && BRANCHES.contains(&number) {
                self.operation(content.unwrap_or_default(), depth)?;
            }
        }
        Ok(())
    }

    fn operation(&mut self, mut fields: &[u8], depth: usize) -> Result<(), Status> {
        while !fields.is_empty() {
            if let (NESTED_TXN, Some(txn)) = next_field(&mut fields).ok_or_else(malformed)? {
                self.message(txn, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// Takes a field from the front. Returns its number, and its content if it has a length; `None` if it is malformed.
fn next_field<'a>(fields: &mut &'a [u8]) -> Option<(u32, Option<&'a [u8]>)> {
    let (number, kind) = decode_key(fields).ok()?;
    if kind != WireType::LengthDelimited {
        skip_field(kind, number, fields, DecodeContext::default()).ok()?;
        return Some((number, None));
    }
    let length = usize::try_from(decode_varint(fields).ok()?).ok()?;
    Some((number, Some(fields.split_off(..length)?)))
}

fn malformed() -> Status {
    Status::invalid_argument("failed to decode Protobuf message: a field is malformed or incomplete")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kvorum_proto::etcdserverpb::request_op::Request;
    use kvorum_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
    use prost::Message;

    use super::*;

    fn around(txn: TxnRequest) -> TxnRequest {
        let nested = RequestOp {
            request: Some(Request::RequestTxn(txn)),
        };
        TxnRequest {
            compare: vec![Compare::default()],
            success: vec![nested.clone()],
            failure: vec![nested],
        }
    }

    #[test]
    fn the_elements_of_nested_transactions_count_together() {
        let message = around(around(TxnRequest::default())).encode_to_vec();
        assert_eq!(Lists::OfTxn.count(&message, 9).unwrap(), 9);
        let refusal = Lists::OfTxn.count(&message, 8).unwrap_err();
        assert_eq!(refusal.message(), Error::TooManyOps.to_string());
        assert_eq!(Lists::Flat.count(&message, 8).unwrap(), 3);
    }

    #[test]
    fn nesting_ends_where_validation_ends_it() {
        let deeper = |txn, _| TxnRequest {
            failure: Vec::new(),
            ..around(txn)
        };
        for (depth, is_accepted) in [(TXN_DEPTH_MAX, true), (TXN_DEPTH_MAX + 1, false)] {
            let message = (1..depth).fold(TxnRequest::default(), deeper).encode_to_vec();
            assert_eq!(Lists::OfTxn.count(&message, 1000).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_transaction_cannot_hide_behind_the_end_of_its_operation() {
        // The operation has two bytes, but the transaction in it claims the four that follow.
        let message = [0x12, 2, 0x22, 4, 0x12, 0, 0x12, 0];
        let refusal = Lists::OfTxn.count(&message, 1000).unwrap_err();
        assert_eq!(refusal.message(), malformed().message());
    }
}
