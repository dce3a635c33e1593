//! Serves `RangeStream`: reads a range in pages at one revision, and sends it in chunks.
//!
//! Chunks have etcd's sizes and begin very small. Pages are larger, because each costs a switch to another thread and a
//! search of all levels of the store.

use std::collections::VecDeque;

use kvorum_api::shared::Core;
use kvorum_model::{self as model, KeyRange, KeyValue};
use kvorum_proto::{etcdserverpb as pb, mvccpb};
use prost::Message;
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Context;

/// Maximum number of records in the first chunk.
const FIRST_CHUNK_RECORDS: usize = 10;
/// A page ends at this many records or bytes.
const PAGE_RECORDS: usize = 8192;
const PAGE_BYTES: usize = 1536 * 1024;
/// If there is memory to spare, pages have this size, and this many chunks may wait for the connection. Reading and
/// sending then wait less for each other (docs/performance.md).
const READ_AHEAD_PAGE_BYTES: usize = 4 * PAGE_BYTES;
const READ_AHEAD_CHUNKS: usize = 8;

type Chunk = Result<pb::RangeStreamResponse, Status>;
pub(crate) type RangeStream = ReceiverStream<Chunk>;

/// Whether `RangeStream` supports the request. `RangeStream` returns records only in ascending order of their keys, and
/// cannot filter them by revision.
pub(crate) fn is_streamable(request: &model::RangeRequest) -> bool {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let natural = matches!(
        (request.sort_order, request.sort_target),
        (
            model::SortOrder::None | model::SortOrder::Ascend,
            model::SortTarget::Key
        )
    );
    natural && filters == [0; 4]
}

/// Starts a task that sends the chunks, until the last one is sent or the client disconnects.
pub(crate) fn start(core: Core, context: Context, request: model::RangeRequest) -> RangeStream {
    let queue_bytes = READ_AHEAD_CHUNKS.saturating_mul(core.handle.limits().request_bytes_max);
    let held = core
        .reads
        .reserve_read_ahead(queue_bytes.saturating_add(READ_AHEAD_PAGE_BYTES));
    let (page_bytes, queued_max) = match held {
        Some(_) => (READ_AHEAD_PAGE_BYTES, READ_AHEAD_CHUNKS),
        None => (PAGE_BYTES, 1),
    };
    let (chunks, receiver) = channel(queued_max);
    let records = Records {
        core,
        context,
        unread: (!request.count_only).then(|| request.range.clone()),
        request,
        page_bytes,
        page: VecDeque::new(),
        read: 0,
    };
    tokio::spawn(async move {
        if let Err(status) = send(records, &chunks).await {
            // Sending fails only if the client has cancelled the call.
            let _ = chunks.send(Err(status)).await;
        }
        // The memory is in use until the queue is empty or closed.
        let _ = chunks.reserve_many(queued_max).await;
        drop(held);
    });
    ReceiverStream::new(receiver)
}

/// Sends all chunks. Only the last one has the header, `more` and `count`.
async fn send(mut records: Records, chunks: &Sender<Chunk>) -> Result<(), Status> {
    let bytes_max = records.core.handle.limits().request_bytes_max;
    let mut records_max = FIRST_CHUNK_RECORDS;
    loop {
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        while kvs.len() < records_max
            && bytes < bytes_max
            && let Some(kv) = records.next().await?
        {
            let kv = mvccpb::KeyValue::from(kv);
            bytes += kv.encoded_len();
            kvs.push(kv);
        }
        if bytes >= bytes_max {
            records_max = (records_max / 2).max(1);
        } else if bytes < bytes_max / 2 {
            records_max = records_max.saturating_mul(2);
        }
        let summary = match records.is_over() {
            true => records.summary().await?,
            false => pb::RangeResponse::default(),
        };
        let range_response = Some(pb::RangeResponse { kvs, ..summary });
        if chunks
            .send(Ok(pb::RangeStreamResponse { range_response }))
            .await
            .is_err()
            || records.is_over()
        {
            return Ok(());
        }
    }
}

/// The records that a request asks for. No view of the store stays open between two pages.
struct Records {
    core: Core,
    context: Context,
    /// If it asks for the newest revision, the first page sets `revision`.
    request: model::RangeRequest,
    page_bytes: usize,
    /// The rest of the last page.
    page: VecDeque<KeyValue>,
    /// The part of the range behind the last page; `None` if it has no keys.
    unread: Option<KeyRange>,
    /// The number of records in all pages so far.
    read: i64,
}

impl Records {
    /// The number of records that may still be read.
    fn allowed(&self) -> usize {
        match self.request.limit {
            ..=0 => usize::MAX,
            limit => usize::try_from(limit - self.read).unwrap_or(usize::MAX),
        }
    }

    fn is_over(&self) -> bool {
        self.page.is_empty() && (self.unread.is_none() || self.allowed() == 0)
    }

    async fn next(&mut self) -> Result<Option<KeyValue>, Status> {
        if self.page.is_empty()
            && self.allowed() > 0
            && let Some(range) = self.unread.take()
        {
            self.read_page(range).await?;
        }
        Ok(self.page.pop_front())
    }

    async fn read_page(&mut self, range: KeyRange) -> Result<(), Status> {
        let (core, at, end) = (&self.core, self.request.revision, range.end.clone());
        let limits = (self.allowed().min(PAGE_RECORDS), self.page_bytes);
        let seen = match self.request.keys_only {
            true => core.page_of_keys(&self.context, range, at, limits).await?,
            false => core.page(&self.context, range, at, limits).await?,
        };
        if at <= 0 {
            self.request.revision = seen.revision;
        }
        self.page = seen.answer.kvs.into();
        self.read += self.page.len() as i64;
        self.unread = seen.answer.next.map(|key| KeyRange { key, end });
        Ok(())
    }

    /// The response without its records.
    async fn summary(&self) -> Result<pb::RangeResponse, Status> {
        let (core, request, more) = (&self.core, &self.request, self.unread.is_some());
        let count = match more || request.count_only {
            true => {
                core.count(&self.context, request.range.clone(), request.revision)
                    .await?
            }
            false => self.read,
        };
        Ok(pb::RangeResponse {
            header: Some(core.header(core.handle.state().facts().revision)),
            kvs: Vec::new(),
            more,
            count,
        })
    }
}
