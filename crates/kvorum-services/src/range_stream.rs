//! Serves `RangeStream`: sends a list in chunks. Chunks have etcd's sizes and begin very small.

use futures_util::stream::{self, BoxStream};
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::list::List;
use kvorum_model as model;
use kvorum_proto::convert::range_response;
use kvorum_proto::etcdserverpb as pb;
use tonic::Status;

/// Maximum number of records in the first chunk.
const FIRST_CHUNK_RECORDS: usize = 10;

pub(crate) type RangeStream = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

/// Whether `RangeStream` supports the request. `RangeStream` returns records only in ascending order of their keys, and
/// cannot filter them by revision.
pub(crate) fn is_streamable(request: &model::RangeRequest) -> bool {
    let natural = matches!(
        (request.sort_order, request.sort_target),
        (
            model::SortOrder::None | model::SortOrder::Ascend,
            model::SortTarget::Key
        )
    );
    natural && !request.is_filtered()
}

/// The chunks of a list. Only the last one has the header, `more` and `count`.
pub(crate) fn chunks(api: &MemberApi, list: List) -> RangeStream {
    let (header, bytes_max) = (api.header(list.revision()), api.handle.limits().request_bytes_max);
    let start = Some((list.into_parts(), FIRST_CHUNK_RECORDS));
    Box::pin(stream::try_unfold(start, move |state| async move {
        let Some((mut parts, mut records_max)) = state else {
            return Ok(None);
        };
        let chunk = parts.chunk(records_max, bytes_max).await?;
        if chunk.bytes >= bytes_max {
            records_max = (records_max / 2).max(1);
        } else if chunk.bytes < bytes_max / 2 {
            records_max = records_max.saturating_mul(2);
        }
        let range_response = Some(pb::RangeResponse {
            header: chunk.is_last.then_some(header),
            ..range_response(chunk.answer, header)
        });
        let next = (!chunk.is_last).then_some((parts, records_max));
        Ok(Some((pb::RangeStreamResponse { range_response }, next)))
    }))
}
