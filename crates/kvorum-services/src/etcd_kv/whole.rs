//! The answers of the KV service as whole messages, for locks and elections. These calls are not counted as RPCs.

use kvorum_api::errors::unexpected_reply;
use kvorum_model::Reply;
use kvorum_proto::convert::{delete_response, txn_response};
use kvorum_proto::etcdserverpb as pb;
use tonic::{Request, Status};

use super::EtcdKv;

impl EtcdKv {
    pub(crate) async fn whole_txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<pb::TxnResponse, Status> {
        let answer = self.answer_txn(request, false).await?;
        let header = self.0.header_of(&answer);
        match answer.reply {
            Reply::Txn(txn) => Ok(txn_response(txn, header)),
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
