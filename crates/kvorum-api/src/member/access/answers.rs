//! Answers of transactions and deletions that may be large. They are read from history on a blocking thread, within the budget
//! for responses. One that is too large for memory has placeholders for its values, which are read while it is sent.

use std::time::Instant;

use kvorum_model::{KeyValue, Reply, ResponseOp, Revision, TxnResponse};
use kvorum_mvcc::{Applied, ReadError, Reserve, Unread, Values};
use tonic::Status;

use super::reads::{Answered, Reads};
use crate::errors::{Cause, RequestError};
use crate::memory::PIECE_BYTES;
use crate::memory::budget::Held;
use crate::replica::local::{AtRevision, LocalState};

/// An answer with more bytes of records gets placeholders.
const WHOLE_BYTES_MAX: usize = 4 << 20;
/// Memory for the piece of an answer with placeholders that is being sent, in bytes.
const SENDING_BYTES: usize = 2 << 20;
/// A record with a placeholder takes this many times its size, in two lists and its own allocation.
const PLACEHOLDER_FACTOR: usize = 4;

/// The answer to a write that has succeeded, or to a transaction that only reads.
#[derive(Debug)]
pub struct Answer {
    /// What the state machine has replied.
    pub reply: Reply,
    /// The revision for the header of the response.
    pub revision: Revision,
    /// The log index of the write; 0 for a transaction that only reads.
    pub index: u64,
    /// The term of the write; 0 for a transaction that only reads.
    pub term: u64,
    /// Reads the values if the records have placeholders for them.
    pub values: Option<Values>,
    /// The reserved memory, which is released on drop; `None` if the answer is small.
    pub held: Option<Held>,
}

impl Answer {
    /// An answer without placeholders and without a reservation. Fails if the state machine has refused the entry.
    #[inline]
    pub(crate) fn of(applied: Applied) -> Result<Answer, RequestError> {
        Ok(Answer {
            reply: applied.result.map_err(RequestError::refused)?,
            revision: applied.revision,
            index: applied.index,
            term: applied.term,
            values: None,
            held: None,
        })
    }
}

impl From<Answered<TxnResponse>> for Answer {
    fn from(Answered { seen, held }: Answered<TxnResponse>) -> Self {
        Answer {
            reply: Reply::Txn(seen.answer),
            revision: seen.revision,
            index: 0,
            term: 0,
            values: None,
            held,
        }
    }
}

impl Reads {
    /// Counts an answer that is in memory already.
    pub(crate) fn counted(&self, applied: Applied) -> Result<Answer, RequestError> {
        let mut answer = Answer::of(applied)?;
        let bytes = reply_bytes(&answer.reply);
        answer.held = (bytes > PIECE_BYTES).then(|| self.memory().responses().charge(bytes).into());
        Ok(answer)
    }

    /// Reads an answer. With `in_parts`, a large one gets placeholders.
    pub(crate) async fn answer(
        &self,
        unread: Unread,
        in_parts: bool,
        deadline: Instant,
    ) -> Result<Answer, RequestError> {
        let in_parts = in_parts && unread.can_have_placeholders();
        let read = move |_: &dyn LocalState, reserve: &Reserve<'_>| {
            let whole_max = if in_parts { WHOLE_BYTES_MAX } else { usize::MAX };
            let answer = match unread.read(&|bytes| reserve(bytes).min(whole_max)) {
                Err(ReadError::TooLarge { .. }) if in_parts => {
                    let limit = |bytes| {
                        reserve(SENDING_BYTES + PLACEHOLDER_FACTOR * bytes).saturating_sub(SENDING_BYTES)
                            / PLACEHOLDER_FACTOR
                    };
                    let (applied, values) = unread.read_with_placeholders(&limit)?;
                    (applied, Some(values))
                }
                whole => (whole?, None),
            };
            let revision = answer.0.revision;
            Ok(AtRevision { revision, answer })
        };
        let bytes_of = |(applied, values): &(Applied, Option<Values>)| {
            let bytes = applied.result.as_ref().map_or(0, reply_bytes);
            values.as_ref().map_or(bytes, |_| SENDING_BYTES + bytes)
        };
        let Answered { seen, held } = self
            .within_budget(self.state(), false, None, deadline, read, bytes_of)
            .await?;
        let (applied, values) = seen.answer;
        Ok(Answer {
            values,
            held,
            ..Answer::of(applied)?
        })
    }

    /// Like [`Self::answer`] for an applied write. An error says that the write is applied nevertheless.
    pub(crate) async fn answer_to_write(
        &self,
        unread: Unread,
        in_parts: bool,
        deadline: Instant,
    ) -> Result<Answer, RequestError> {
        let revision = unread.outline().revision;
        self.answer(unread, in_parts, deadline).await.map_err(|error| {
            tracing::warn!(revision, %error, "cannot read the answer to an applied write");
            let why = error.to_string();
            let why = why.trim_start_matches("kvorum: ");
            let text = format!(
                "kvorum: the write was applied at revision {revision}, but its answer cannot be sent: {why}"
            );
            // Not `Unavailable`: clients would send the write again.
            Cause::Worded(Status::aborted(text)).in_doubt()
        })
    }
}

/// The memory of the records of a reply, in bytes.
fn reply_bytes(reply: &Reply) -> usize {
    fn records<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> usize {
        kvs.into_iter().map(super::reads::kv_bytes).sum()
    }
    fn txn(response: &TxnResponse) -> usize {
        let bytes = response.responses.iter().map(|op| match op {
            ResponseOp::Range(range) => records(&range.kvs),
            ResponseOp::Put(put) => records(&put.prev_kv),
            ResponseOp::DeleteRange(delete) => records(&delete.prev_kvs),
            ResponseOp::Txn(nested) => txn(nested),
        });
        bytes.sum()
    }
    match reply {
        Reply::Put(put) => records(&put.prev_kv),
        Reply::DeleteRange(delete) => records(&delete.prev_kvs),
        Reply::Txn(response) => txn(response),
        _ => 0,
    }
}
