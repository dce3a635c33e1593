//! The answers of the KV service as whole messages, for locks and elections. These calls are not counted as RPCs.

use kvorum_api::core::access::answers::Answer;
use kvorum_api::core::access::reads::Answered;
use kvorum_model::{Command, Reply, TxnRequest};
use kvorum_proto::convert::{delete_response, range_response, txn_response};
use kvorum_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status};

use super::{EtcdKv, holding, unexpected};
use kvorum_api::context::Context;

impl EtcdKv {
    pub(crate) async fn whole_range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let context = Context::of(&request, &self.0.handle)?;
        self.range_in(context, request.into_inner()).await
    }

    /// Reads a range as one step of another request.
    pub(crate) async fn range_in(
        &self,
        context: Context,
        request: pb::RangeRequest,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let request = self.prepare(&context, request).await?;
        let Answered { seen, held } = self.0.range(&context, request).await?;
        Ok(holding(
            range_response(seen.answer, self.0.header(seen.revision)),
            held,
        ))
    }

    pub(crate) async fn whole_txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        self.whole_txn_response(self.answer_txn(request, false).await?)
    }

    /// Runs a writing transaction as one step of another request.
    pub(crate) async fn txn_in(
        &self,
        context: Context,
        request: pb::TxnRequest,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let command = Command::Txn(TxnRequest::try_from(request)?);
        if self.0.handle.state().is_following() {
            self.0.handle.refuse_as_standby(context.deadline).await?;
        }
        self.whole_txn_response(self.0.write_and_answer(&context, command, false).await?)
    }

    fn whole_txn_response(&self, answer: Answer) -> Result<Response<pb::TxnResponse>, Status> {
        let Answer { applied, held, .. } = answer;
        let header = self.0.header_of(&applied);
        match applied.result {
            Ok(Reply::Txn(answer)) => Ok(holding(txn_response(answer, header), held)),
            other => Err(unexpected(other)),
        }
    }

    pub(crate) async fn whole_deletion(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let Answer { applied, .. } = self.answer_deletion(request, false).await?;
        let header = self.0.header_of(&applied);
        match applied.result {
            Ok(Reply::DeleteRange(answer)) => Ok(delete_response(answer, header)),
            other => Err(unexpected(other)),
        }
    }
}
