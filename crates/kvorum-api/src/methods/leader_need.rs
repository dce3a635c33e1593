//! Which unary calls cannot succeed without a leader.

use bytes::Bytes;
use http::HeaderMap;
use kvorum_proto::codec::decode;
use kvorum_proto::etcdserverpb as pb;

/// When the calls of a method need a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderNeed {
    /// Also for a method that is meant for the very member that gets the call.
    Never,
    EachCall,
    /// Unless the call has `kvorum-consistency: local`.
    UnlessLocal,
    LinearizableRange,
    LinearizableTxn,
    LinearizableMemberList,
}

impl LeaderNeed {
    /// Whether this call needs a leader. A message that must be decoded and is malformed needs none for its error.
    pub(crate) fn applies_to(self, headers: &HeaderMap, message: Bytes) -> bool {
        match self {
            LeaderNeed::Never => false,
            LeaderNeed::EachCall => true,
            LeaderNeed::UnlessLocal => headers
                .get("kvorum-consistency")
                .is_none_or(|value| value != "local"),
            LeaderNeed::LinearizableRange => {
                decode(message).is_ok_and(|range: pb::RangeRequest| !range.serializable)
            }
            LeaderNeed::LinearizableTxn => {
                decode(message).is_ok_and(|txn: pb::TxnRequest| !is_serializable(&txn))
            }
            LeaderNeed::LinearizableMemberList => {
                decode(message).is_ok_and(|list: pb::MemberListRequest| list.linearizable)
            }
        }
    }
}

/// Whether all operations of a transaction are serializable reads. As in etcd, such a transaction needs no read
/// barrier.
pub fn is_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|op| match &op.request {
            Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
            _ => false,
        })
}
