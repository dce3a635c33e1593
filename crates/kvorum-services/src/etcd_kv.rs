//! etcd's KV service.

mod whole;

use std::time::Duration;

use kvorum_api::context::{Context, requires_leader};
use kvorum_api::errors::unexpected_reply;
use kvorum_api::grpc::patience::Patience;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::grpc::unary::Encoded;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::answers::Answer;
use kvorum_api::memory::budget::Held;
use kvorum_api::methods::leader_need::is_serializable;
use kvorum_api::metrics::Call;
use kvorum_api::rpc;
use kvorum_model::{self as model, Command, Reply};
use kvorum_proto::convert::{delete_response, put_response, txn_response};
use kvorum_proto::etcdserverpb::{self as pb};
use kvorum_proto::{Outcome, Rejected, status_of};
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use crate::answer_encoding::Segments;
use crate::range_encoding;
use crate::range_stream::{self, RangeStream, is_streamable};

/// Interval at which a `physical` compaction checks whether the old revisions are removed from the store.
const REMOVAL_POLL: Duration = Duration::from_millis(10);

/// What a transaction adds to the size of its put, if it only makes that put depend on the revision of the key.
fn bytes_around_put(txn: &model::TxnRequest) -> Option<usize> {
    let ([compare], [model::RequestOp::Put(put)], []) =
        (&txn.compare[..], &txn.success[..], &txn.failure[..])
    else {
        return None;
    };
    let is_guard = matches!(compare.target, model::CompareTarget::Mod(_)) && compare.range.key == put.key;
    (is_guard && !put.prev_kv)
        .then(|| Command::Txn(txn.clone()).encoded_len() - Command::Put(put.clone()).encoded_len())
}

/// Converts a range request. It has a field of its own for the consistency, and a learner serves it only if it is serializable.
fn parse_range(context: &mut Context, request: pb::RangeRequest) -> Result<model::RangeRequest, Rejected> {
    context.local = request.serializable;
    context.needs_voter = true;
    request.try_into()
}

/// The gRPC service `etcdserverpb.KV`.
#[derive(Clone, Debug)]
pub struct EtcdKv(pub(crate) MemberApi);

impl EtcdKv {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        EtcdKv(api)
    }

    /// Serves the method `Put`.
    pub(crate) async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        // `MemberApi::counted` would double the size of this future, which is copied on every put.
        let call = self.0.metrics.begin_call(rpc!("KV/Put"));
        let put = async {
            let context = Context::of(&request, &self.0.handle)?;
            let command = Command::Put(request.into_inner().into());
            let answer = self.0.write(&context, command).await?;
            let header = self.0.header_of(&answer);
            match answer.reply {
                Reply::Put(put) => Ok(holding(put_response(put, header), answer.held)),
                _ => Err(unexpected_reply()),
            }
        };
        call.end(put.await)
    }

    /// Serves the method `Range`. A long answer is sent while it is read.
    pub(crate) async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Encoded>, Status> {
        let call = self.0.metrics.begin_call(rpc!("KV/Range"));
        let list = async {
            let mut context = Context::of(&request, &self.0.handle)?;
            context.in_parts = true;
            let request = parse_range(&mut context, request.into_inner())?;
            Ok::<_, Status>(self.0.read(&context, request).await?)
        };
        match list.await {
            Ok(list) if list.is_whole() => call.end(Ok(range_encoding::whole(&self.0, list.into_first()))),
            // Boxed, so that the future of a short read stays small.
            Ok(list) => Box::pin(range_encoding::in_parts(&self.0, list, call)).await,
            Err(status) => call.end(Err(status)),
        }
    }

    /// With `in_parts`, a large answer has placeholders.
    async fn answer_txn(&self, request: Request<pb::TxnRequest>, in_parts: bool) -> Result<Answer, Status> {
        let mut context = Context::of(&request, &self.0.handle)?;
        context.in_parts = in_parts;
        let is_revert = request
            .metadata()
            .get("kvorum-revert")
            .is_some_and(|value| value == "true");
        let request = request.into_inner();
        context.local = is_serializable(&request);
        let not_applied = |rejected: Rejected| Outcome::NotApplied.mark(rejected.into());
        let txn = model::TxnRequest::try_from(request).map_err(not_applied)?;
        if txn.is_read_only() {
            return Ok(self.0.read_txn(&context, txn).await?);
        }
        if is_revert {
            context.extra_bytes = bytes_around_put(&txn).unwrap_or(0);
        }
        Ok(self.0.write(&context, Command::Txn(txn)).await?)
    }

    /// Serves the method `Txn`. A large answer is sent while it is read.
    pub(crate) async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<Encoded>, Status> {
        let call = self.0.metrics.begin_call(rpc!("KV/Txn"));
        let answer = self.answer_txn(request, true).await;
        self.encode(call, answer)
    }

    /// Serves the method `DeleteRange`. A large answer is sent while it is read.
    pub(crate) async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<Encoded>, Status> {
        let call = self.0.metrics.begin_call(rpc!("KV/DeleteRange"));
        let answer = self.answer_deletion(request, true).await;
        self.encode(call, answer)
    }

    /// With `in_parts`, a large answer has placeholders.
    async fn answer_deletion(
        &self,
        request: Request<pb::DeleteRangeRequest>,
        in_parts: bool,
    ) -> Result<Answer, Status> {
        let mut context = Context::of(&request, &self.0.handle)?;
        context.in_parts = in_parts;
        let command = Command::DeleteRange(request.into_inner().into());
        Ok(self.0.write(&context, command).await?)
    }

    /// The response to a transaction or a deletion. `call` ends with its last piece.
    fn encode(&self, call: Call<'_>, answer: Result<Answer, Status>) -> Result<Response<Encoded>, Status> {
        let answer = match answer {
            Ok(answer) => answer,
            Err(status) => return call.end(Err(status)),
        };
        let (header, held) = (self.0.header_of(&answer), answer.held);
        let (segments, values) = match (answer.reply, answer.values) {
            (Reply::Txn(txn), Some(values)) => (Segments::of_txn(txn_response(txn, header)), values),
            (Reply::DeleteRange(delete), Some(values)) => {
                (Segments::of_deletion(delete_response(delete, header)), values)
            }
            (Reply::Txn(txn), None) => {
                return call.end(Ok(holding(Encoded::whole(txn_response(txn, header)), held)));
            }
            (Reply::DeleteRange(delete), None) => {
                return call.end(Ok(holding(Encoded::whole(delete_response(delete, header)), held)));
            }
            _ => return call.end(Err(unexpected_reply())),
        };
        let length = segments.length;
        let pieces = Box::pin(segments.into_pieces(self.0.reads.clone(), values));
        Ok(holding(
            Encoded::streamed(length, self.0.ending_with(call, pieces)),
            held,
        ))
    }

    /// Serves the method `Compact`.
    pub(crate) async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.0.counted(rpc!("KV/Compact"), self.compaction(request)).await
    }

    async fn compaction(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<pb::CompactionResponse, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        let patience = Patience::of(&request);
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let answer = self.0.write(&context, Command::Compact(revision)).await?;
        let header = self.0.header_of(&answer);

        if physical {
            // The compaction is applied, and the removal continues even if the caller stops waiting.
            let removed = patience.wait_for(&self.0, self.removal(revision)).await;
            removed.map_err(|status| Outcome::Unknown.mark(status))?;
        }
        Ok(pb::CompactionResponse { header: Some(header) })
    }

    /// Waits until the store has removed the versions that a compaction at `revision` discards.
    async fn removal(&self, revision: i64) {
        let state = self.0.handle.state();
        while state.facts().removed < revision {
            state.hurry_removal();
            tokio::time::sleep(REMOVAL_POLL).await;
        }
    }

    /// Answers `RangeStream` with encoded messages.
    pub(crate) async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Streamed<impl Stream<Item = Result<Encoded, Status>> + Unpin + use<>>>, Status> {
        let requires_leader = requires_leader(request.metadata().as_ref());
        let chunks = self
            .0
            .streamed(rpc!("KV/RangeStream"), requires_leader, async {
                self.stream(request).await.map(range_encoding::of_stream)
            })
            .await?;
        Ok(holding(
            chunks.into_inner(),
            Some(Held::within(self.0.reads.memory().responses())),
        ))
    }

    async fn stream(&self, request: Request<pb::RangeRequest>) -> Result<RangeStream, Status> {
        let mut context = Context::of(&request, &self.0.handle)?;
        context.in_parts = true;
        let request = parse_range(&mut context, request.into_inner())?;
        if !is_streamable(&request) {
            // etcd reports an invalid request first.
            request.validate().map_err(|error| status_of(&error))?;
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

/// A response that keeps its memory reservation until it is sent.
pub(crate) fn holding<T>(message: T, held: Option<Held>) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(held) = held {
        response.extensions_mut().insert(held);
    }
    response
}
