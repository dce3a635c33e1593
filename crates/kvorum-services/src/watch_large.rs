//! Sends the events of a large revision while they are read from history: in fragments if the watcher accepts them, and
//! otherwise as one message, whose size is measured first.

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use kvorum_api::grpc::unary::Encoded;
use kvorum_api::member::MemberApi;
use kvorum_api::memory::budget::Reserved;
use kvorum_mvcc::ReadError;
use kvorum_mvcc::watch::LargeRevision;
use kvorum_proto::etcdserverpb::WatchResponse;
use prost::Message;
use tonic::Status;

/// Events are read until they take this many bytes.
const PIECE_BYTES: usize = 256 * 1024;

/// The messages for a revision. `head` is its response without events; `fragment` says whether fragments are accepted.
pub(crate) fn messages(
    api: MemberApi,
    head: WatchResponse,
    revision: LargeRevision,
) -> BoxStream<'static, Result<Encoded, Status>> {
    if head.fragment {
        let fragment = move |(part, is_last): (WatchResponse, bool)| {
            Encoded::whole(WatchResponse {
                events: part.events,
                fragment: !is_last,
                ..head.clone()
            })
        };
        return parts(api, revision).map_ok(fragment).boxed();
    }
    let whole = async move {
        let mut measured = revision.clone();
        let measure = move || {
            let mut bytes = 0;
            while !measured.is_done() {
                bytes += next_part(&mut measured)?.encoded_len();
            }
            Ok(bytes)
        };
        let bytes = api.reads.on_thread(measure).await?.map_err(broke_off)?;
        // Protobuf decodes the concatenation of the pieces as one message.
        let pieces = parts(api, revision).map_ok(|(part, _)| part.encode_to_vec());
        let pieces = stream::iter([Ok(head.encode_to_vec())]).chain(pieces);
        Ok(Encoded::streamed(head.encoded_len() + bytes, pieces))
    };
    stream::once(whole).boxed()
}

/// Responses with nothing but the next events, and whether they are the last. Each counts in the budget until the next is read.
fn parts(
    api: MemberApi,
    revision: LargeRevision,
) -> BoxStream<'static, Result<(WatchResponse, bool), Status>> {
    let next = |(api, mut revision, held): (MemberApi, LargeRevision, Option<Reserved>)| async move {
        drop(held);
        if revision.is_done() {
            return Ok(None);
        }
        let (part, revision) = api
            .reads
            .on_thread(move || (next_part(&mut revision), revision))
            .await?;
        let part = part.map_err(broke_off)?;
        api.metrics.events.add(part.events.len() as u64);
        let held = api.reads.memory().events().charge(part.encoded_len());
        Ok(Some(((part, revision.is_done()), (api, revision, Some(held)))))
    };
    stream::try_unfold((api, revision, None), next).boxed()
}

fn next_part(revision: &mut LargeRevision) -> Result<WatchResponse, ReadError> {
    Ok(WatchResponse {
        events: revision.next(PIECE_BYTES)?.into_iter().map(Into::into).collect(),
        ..WatchResponse::default()
    })
}

/// Ends the stream. Its client watches again from the same revision, and learns then if that is compacted.
fn broke_off(error: ReadError) -> Status {
    tracing::warn!(%error, "the events of a large revision broke off");
    Status::unavailable(format!(
        "kvorum: cannot read the events of a large revision; watch again: {error}"
    ))
}
