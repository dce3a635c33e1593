//! Deletes the key of a lock or election request that has stopped waiting.
//!
//! The key blocks its queue for as long as its lease is renewed, so the deletion must not depend on the request's user,
//! who may be gone. It is proposed as `root`, who exists whenever authentication is on. That makes it an ordinary
//! transaction, which members of every version apply alike. It can remove only the version that the request wrote, so
//! it is also safe to repeat.

use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{
    Caller, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Error, KeyRange, ROOT_USER,
    Reply, RequestOp, Revision, TxnRequest,
};
use kvorum_mvcc::Applied;

use super::{MemberApi, delegation};
use crate::audit::RequestAudit;
use crate::errors::{Cause, RequestError};

/// The pause between two attempts doubles from the first value to the second.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl MemberApi {
    /// Deletes `key` if its last write has the revision `written`. Retries through an outage, until this member stops.
    /// Returns whether it has deleted the key.
    ///
    /// No permission is checked, so `written` must be the revision of the request's own write of that key.
    pub(crate) async fn withdraw(self, key: Bytes, written: Revision, audit: RequestAudit) -> bool {
        let command = deletion(key.clone(), written);
        let mut pause = PAUSE_FIRST;
        let result = loop {
            let result = self.write_as_root(&command).await;
            if !is_temporary(&result) {
                break result;
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        };

        audit.cleaned_up(&command, &result);
        match result.and_then(|applied| applied.result.map_err(RequestError::refused)) {
            Ok(reply) => matches!(reply, Reply::Txn(txn) if txn.succeeded),
            Err(error) => {
                tracing::warn!(
                    key = %key.escape_ascii(),
                    %error,
                    "cannot delete the key of a canceled lock or election request; delete it, or let its lease expire"
                );
                false
            }
        }
    }

    async fn write_as_root(&self, command: &Command) -> Result<Applied, RequestError> {
        let root = Some(Caller {
            user: ROOT_USER.to_owned(),
            auth_revision: Caller::INTERNAL_REVISION,
        });
        let deadline = self.handle.deadline(None);
        let result = self
            .handle
            .write(command.clone(), root.clone(), None, deadline)
            .await;
        if self.must_delegate(&result) {
            return delegation::by_leader(self, command.clone(), root, None, deadline).await;
        }
        result
    }
}

fn deletion(key: Bytes, written: Revision) -> Command {
    let range = KeyRange::point(key);
    Command::Txn(TxnRequest {
        compare: vec![Compare {
            range: range.clone(),
            result: CompareResult::Equal,
            target: CompareTarget::Mod(written),
        }],
        success: vec![RequestOp::DeleteRange(DeleteRangeRequest {
            range,
            prev_kv: false,
        })],
        failure: Vec::new(),
    })
}

/// Whether a write has failed, and may succeed later.
fn is_temporary(result: &Result<Applied, RequestError>) -> bool {
    let passes = |error: &Error| matches!(error, Error::NoSpace | Error::Corrupt);
    match result {
        Ok(applied) => applied.result.as_ref().is_err_and(passes),
        Err(error) => match &error.cause {
            Cause::Refused(refusal) => passes(refusal),
            Cause::Stopped => false,
            _ => true,
        },
    }
}
