//! etcd's KV service.

use std::time::Duration;

use kvorum_model::{self as model, Command, Reply};
use kvorum_proto::convert::{delete_response, put_response, range_response, txn_response};
use kvorum_proto::etcdserverpb::{self as pb, kv_server::Kv};
use kvorum_proto::{Outcome, Rejected, refused, status_of};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::answer_encoding::Segments;
use crate::range_stream::{self, RangeStream, is_streamable};
use crate::relay::relayed;
use crate::{Context, Streamed, range_encoding, requires_leader};
use kvorum_api::access::answers::Answer;
use kvorum_api::access::reads::Answered;
use kvorum_api::budget::Held;
use kvorum_api::handle::WriteError;
use kvorum_api::metrics::{Call, Method};
use kvorum_api::shared::Core;
use kvorum_api::unary::Encoded;

/// Interval at which a `physical` compaction checks whether the old revisions are removed from the store.
const REMOVAL_POLL: Duration = Duration::from_millis(10);

/// The gRPC service `etcdserverpb.KV`.
#[derive(Clone, Debug)]
pub struct EtcdKv(Core);

impl EtcdKv {
    /// Creates the service.
    pub fn new(core: Core) -> Self {
        EtcdKv(core)
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let command = Command::Put(request.into_inner().into());
        let Answer { applied, held, .. } = self.0.write_and_answer(&context, command, false).await?;
        let header = self.0.header_of(&applied);
        match applied.result {
            Ok(Reply::Put(answer)) => Ok(holding(put_response(answer, header), held)),
            other => Err(unexpected(other)),
        }
    }

    pub(crate) async fn delete(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let applied = self
            .0
            .write(&context, Command::DeleteRange(request.into_inner().into()))
            .await?;
        let header = self.0.header_of(&applied);
        match applied.result {
            Ok(Reply::DeleteRange(answer)) => Ok(delete_response(answer, header)),
            other => Err(unexpected(other)),
        }
    }

    /// Validates a range request. For a linearizable request, also waits for the read barrier.
    async fn prepare(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<(Context, model::RangeRequest), Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let request = request.into_inner();
        let is_local = request.serializable;
        if !is_local {
            self.0.refuse_as_learner()?;
        }
        let request = model::RangeRequest::try_from(request)?;
        request
            .validate(&self.0.handle.limits())
            .map_err(|error| status_of(&error))?;
        if !is_local {
            self.0.barrier(&context).await?;
            self.0.source_barrier(&context).await?;
        }
        self.0.metrics.ranges.add_one();
        Ok((context, request))
    }

    /// Serves the method `Range`. A long answer is sent while it is read.
    pub(crate) async fn encoded_range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Encoded>, Status> {
        let call = self.0.metrics.begin(Method::Range);
        let list = async {
            let (context, request) = self.prepare(request).await?;
            self.0.read(&context, request).await
        };
        match list.await {
            Ok(list) if list.is_whole() => call.end(Ok(range_encoding::whole(&self.0, list.into_first()))),
            // Boxed, so that the future of a short read stays small.
            Ok(list) => Box::pin(range_encoding::in_parts(&self.0, list, call)).await,
            Err(status) => call.end(Err(status)),
        }
    }

    pub(crate) async fn read(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let (context, request) = self.prepare(request).await?;
        let Answered { seen, held } = self.0.range(&context, request).await?;
        Ok(holding(
            range_response(seen.answer, self.0.header(seen.revision)),
            held,
        ))
    }

    /// With `in_parts`, a large answer has placeholders.
    async fn answer_txn(&self, request: Request<pb::TxnRequest>, in_parts: bool) -> Result<Answer, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let request = request.into_inner();
        let is_local = is_serializable(&request);
        let not_applied = |rejected: Rejected| Outcome::NotApplied.mark(rejected.into());
        let txn = model::TxnRequest::try_from(request).map_err(not_applied)?;
        if !txn.is_read_only() {
            if self.0.handle.state().is_following() {
                Box::pin(self.0.handle.refuse_as_follower(context.deadline)).await?;
            }
            return self
                .0
                .write_and_answer(&context, Command::Txn(txn), in_parts)
                .await;
        }
        txn.validate(&self.0.handle.limits())
            .map_err(|error| status_of(&error))?;
        if !is_local {
            self.0.barrier(&context).await?;
            self.0.source_barrier(&context).await?;
        }
        self.0.metrics.txns.add_one();
        match in_parts {
            true => self.0.read_txn_in_parts(&context, txn).await,
            false => self.0.read_txn(&context, txn).await.map(Answer::from),
        }
    }

    pub(crate) async fn transact(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let Answer { applied, held, .. } = self.answer_txn(request, false).await?;
        let header = self.0.header_of(&applied);
        match applied.result {
            Ok(Reply::Txn(answer)) => Ok(holding(txn_response(answer, header), held)),
            other => Err(unexpected(other)),
        }
    }

    /// Serves the method `Txn`. A large answer is sent while it is read.
    pub(crate) async fn encoded_txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<Encoded>, Status> {
        let call = self.0.metrics.begin(Method::Txn);
        let answer = self.answer_txn(request, true).await;
        self.encode(call, answer)
    }

    /// Serves the method `DeleteRange`. A large answer is sent while it is read.
    pub(crate) async fn encoded_deletion(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<Encoded>, Status> {
        let call = self.0.metrics.begin(Method::DeleteRange);
        let delete = async {
            let context = Context::of(&request, &self.0.handle)?;
            let command = Command::DeleteRange(request.into_inner().into());
            self.0.write_and_answer(&context, command, true).await
        };
        let answer = delete.await;
        self.encode(call, answer)
    }

    /// The response to a transaction or a deletion. `call` ends with its last piece.
    fn encode(&self, call: Call<'_>, answer: Result<Answer, Status>) -> Result<Response<Encoded>, Status> {
        let Answer {
            applied,
            values,
            held,
            ..
        } = match answer {
            Ok(answer) => answer,
            Err(status) => return call.end(Err(status)),
        };
        let header = self.0.header_of(&applied);
        let (segments, values) = match (applied.result, values) {
            (Ok(Reply::Txn(txn)), Some(values)) => (Segments::of_txn(txn_response(txn, header)), values),
            (Ok(Reply::DeleteRange(delete)), Some(values)) => {
                (Segments::of_deletion(delete_response(delete, header)), values)
            }
            (Ok(Reply::Txn(txn)), None) => {
                return call.end(Ok(holding(Encoded::whole(txn_response(txn, header)), held)));
            }
            (Ok(Reply::DeleteRange(delete)), None) => {
                return call.end(Ok(holding(Encoded::whole(delete_response(delete, header)), held)));
            }
            (other, _) => return call.end(Err(unexpected(other))),
        };
        let length = segments.length;
        let pieces = Box::pin(segments.into_pieces(self.0.reads.clone(), values));
        Ok(holding(
            Encoded::streamed(length, self.0.ending_with(call, pieces)),
            held,
        ))
    }

    async fn compaction(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<pb::CompactionResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let applied = self.0.write(&context, Command::Compact(revision)).await?;
        let header = self.0.header_of(&applied);
        match applied.result {
            Ok(Reply::Compact) => {}
            other => return Err(unexpected(other)),
        }
        let mut poll = tokio::time::interval(REMOVAL_POLL);
        while physical && self.0.handle.state().facts().removed < revision {
            poll.tick().await;
            if std::time::Instant::now() >= context.deadline {
                return Err(WriteError::TimedOut.into());
            }
        }
        Ok(pb::CompactionResponse { header: Some(header) })
    }

    /// Answers `RangeStream` with the stream that `wrap` makes of its messages.
    pub(crate) async fn range_stream_as<S>(
        &self,
        request: Request<pb::RangeRequest>,
        wrap: fn(RangeStream) -> S,
    ) -> Result<Response<Streamed<S>>, Status> {
        let requires_leader = requires_leader(request.metadata().as_ref());
        let chunks = self
            .0
            .streamed(Method::RangeStream, requires_leader, async {
                self.stream(request).await.map(wrap)
            })
            .await?;
        Ok(holding(
            chunks.into_inner(),
            Some(Held::within(self.0.reads.memory().responses())),
        ))
    }

    async fn stream(&self, request: Request<pb::RangeRequest>) -> Result<RangeStream, Status> {
        let (context, request) = self.prepare(request).await?;
        if !is_streamable(&request) {
            return Err(Status::unimplemented(
                "etcdserver: RangeStream neither sorts nor filters by revision",
            ));
        }
        Ok(range_stream::chunks(
            &self.0,
            self.0.read(&context, request).await?,
        ))
    }
}

/// Whether all operations of a transaction are serializable reads. As in etcd, such a transaction needs no read
/// barrier.
fn is_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|op| match &op.request {
            Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
            _ => false,
        })
}

/// Converts an unexpected command result to a gRPC error. `Err` is an ordinary failure of the command. `Ok` means that
/// the reply's type does not match the command, and is reported as an internal error.
pub(crate) fn unexpected(result: Result<Reply, model::Error>) -> Status {
    match result {
        Err(error) => refused(&error),
        Ok(_) => Outcome::Unknown.mark(Status::internal(
            "kvorum: unexpected kind of reply from the state machine",
        )),
    }
}

/// A response that keeps its memory reservation until it is sent.
pub(crate) fn holding<T>(message: T, held: Option<Held>) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(held) = held {
        response.extensions_mut().insert(held);
    }
    response
}

#[tonic::async_trait]
impl Kv for EtcdKv {
    type RangeStreamStream = Streamed<ReceiverStream<Result<pb::RangeStreamResponse, Status>>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let call = self.0.metrics.begin(Method::Range);
        call.end(self.read(request).await)
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        self.range_stream_as(request, relayed).await
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        // Record the metrics directly. Using `Core::counted` would double the size of this future, and the future is
        // copied on every put.
        let call = self.0.metrics.begin(Method::Put);
        call.end(self.put(request).await)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.0.counted(Method::DeleteRange, self.delete(request)).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let call = self.0.metrics.begin(Method::Txn);
        call.end(self.transact(request).await)
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.0.counted(Method::Compact, self.compaction(request)).await
    }
}
