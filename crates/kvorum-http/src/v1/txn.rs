//! Transactions: gets, puts and deletions that take effect together, if all conditions hold.

mod gets;
pub(super) mod request;

use kvorum_api::audit::RequestAudit;
use kvorum_api::context::Context;
use kvorum_api::rpc;
use kvorum_model::{Command, Compare, CompareTarget, RangeRequest, Reply, Revision, TxnRequest};
use kvorum_mvcc::holds_of_key;

use super::call::Call;
use super::{Answer, Failure, Kind};
use crate::answers::{holding, in_json_text};

pub(super) async fn commit(call: &Call<'_>, request: TxnRequest) -> Answer {
    let api = call.api;
    let conditions = request.compare.clone();
    // Large values stay in the store until it is clear which of them the response has room for.
    let context = Context {
        in_parts: true,
        ..call.context.clone()
    };
    let run = async {
        // With an idempotency key, also mere gets go through the log, so that each retry reads at the same revision.
        Ok(match request.is_read_only() && call.attempt.is_none() {
            true => api.read_txn(&context, request).await?,
            false => call.propose(&context, Command::Txn(request)).await?,
        })
    };
    let answer = api.counted(rpc!("KV/Txn"), run).await?.into_inner();
    let revision = answer.revision;
    let responses = match answer.reply {
        Reply::Txn(txn) if txn.succeeded => txn.responses,
        _ => return Err(refusal(call, &conditions, revision).await),
    };
    let body = match answer.values {
        None => gets::body_of(revision, responses, None),
        Some(values) => {
            let render = move || gets::body_of(revision, responses, Some(&values));
            api.reads.on_thread(render).await?
        }
    };
    Ok(holding(in_json_text(body), answer.held))
}

/// The error for a transaction whose conditions did not all hold at `revision`.
async fn refusal(call: &Call<'_>, conditions: &[Compare], revision: Revision) -> Failure {
    let failure = match first_false(call, conditions, revision).await {
        Some(at) => {
            let key = String::from_utf8_lossy(&conditions[at].range.key);
            let text = format!("the condition `if[{at}]` on the key `{key}` is false; read the key again");
            Failure::new(Kind::ConditionFailed, text).with_field("condition", at)
        }
        None => {
            let text = "a condition of the transaction is false; read its keys again";
            Failure::new(Kind::ConditionFailed, text)
        }
    };
    failure.at(revision)
}

/// The place of the first false condition; `None` if `revision` can no longer be read.
///
/// A refused transaction changes nothing, so the history has the state that it saw. Reads in the transaction itself would make each
/// entry of the log longer, and would have no room in the limits of a large one.
async fn first_false(call: &Call<'_>, conditions: &[Compare], revision: Revision) -> Option<usize> {
    let context = Context {
        local: true,
        audit: RequestAudit::default(),
        ..call.context.clone()
    };
    let (_, before_last) = conditions.split_last()?;
    for (at, condition) in before_last.iter().enumerate() {
        let request = RangeRequest {
            range: condition.range.clone(),
            revision,
            keys_only: !matches!(condition.target, CompareTarget::Value(_)),
            ..RangeRequest::default()
        };
        let found = call.api.read(&context, request).await.ok()?.into_first();
        if !holds_of_key(condition, found.seen.answer.kvs.first()) {
            return Some(at);
        }
    }
    Some(before_last.len())
}
