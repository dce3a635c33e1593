//! The answers of the KV service as whole messages, for locks and elections. These calls are not counted as RPCs.

use kvorum_api::context::Context;
use kvorum_api::errors::unexpected_reply;
use kvorum_api::member::access::answers::Answer;
use kvorum_api::member::access::reads::Answered;
use kvorum_model::{Command, Reply, TxnRequest};
use kvorum_proto::convert::{delete_response, range_response, txn_response};
use kvorum_proto::etcdserverpb as pb;
use tonic::{Request, Response, Status};

use super::{EtcdKv, holding, parse_range};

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
        mut context: Context,
        request: pb::RangeRequest,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let request = parse_range(&mut context, request)?;
        let Answered { seen, held } = self.0.read(&context, request).await?.into_first();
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
        self.whole_txn_response(self.0.write(&context, command).await?)
    }

    fn whole_txn_response(&self, answer: Answer) -> Result<Response<pb::TxnResponse>, Status> {
        let header = self.0.header_of(&answer);
        match answer.reply {
            Reply::Txn(txn) => Ok(holding(txn_response(txn, header), answer.held)),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn whole_deletion(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let answer = self.answer_deletion(request, false).await?;
        let header = self.0.header_of(&answer);
        match answer.reply {
            Reply::DeleteRange(delete) => Ok(delete_response(delete, header)),
            _ => Err(unexpected_reply()),
        }
    }
}
