//! Answers to writes that the applier has left as an outline. The member whose caller waits reads them from history, on another
//! thread. The retry of a session's request is answered in the same way.

use std::sync::Arc;

use kvorum_model::{
    Command, DeleteRangeRequest, DeleteRangeResponse, KeyRange, KeyValue, Origin, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Reply, RequestOp, ResponseOp, Revision, SortTarget, TxnRequest, TxnResponse,
};
use kvorum_store::Store;

use super::Applied;
use super::txn::chosen;
use crate::read::{
    Place, ReadError, ReadView, Reserve, Source, Values, WithPlaceholders, answer_range,
    check_revision_in_txn, kv_bytes,
};

/// The flag asks for placeholders.
type Read = dyn Fn(&Reply, bool, &Reserve<'_>) -> Result<Reply, ReadError> + Send + Sync;

/// An applied write whose answer lacks the records that it asks for. It keeps a view open, so read or drop it soon.
#[derive(Clone)]
pub struct Unread {
    outline: Applied,
    read: Arc<Read>,
    /// `None` if the request sorts by value.
    values: Option<Values>,
}

impl std::fmt::Debug for Unread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Unread").field(&self.outline).finish()
    }
}

impl Unread {
    /// `view` has the revisions from `before` on.
    pub(super) fn new<S: Store>(
        outline: Applied,
        command: Command,
        before: Revision,
        view: ReadView<S>,
    ) -> Self {
        let sorts_by_value = matches!(&command, Command::Txn(txn) if sorts_by_value(txn));
        let values = (!sorts_by_value).then(|| Values::new(view.reader()));
        let read = move |reply: &Reply, has_placeholders, reserve: &Reserve<'_>| match has_placeholders {
            true => Reading::new(&WithPlaceholders(&view), before, reserve).reply(&command, reply),
            false => Reading::new(&view, before, reserve).reply(&command, reply),
        };
        Unread {
            outline,
            read: Arc::new(read),
            values,
        }
    }

    /// Decides a transaction that only reads ([`TxnRequest::is_read_only`]), and leaves its ranges unread.
    ///
    /// # Errors
    /// The store fails, or a range names a revision that the view does not have.
    pub fn of_read_only<S: Store>(view: &ReadView<S>, request: &TxnRequest) -> Result<Self, ReadError> {
        let (succeeded, ops) = view.choose(request)?;
        for op in ops {
            if let RequestOp::Range(range) = op {
                check_revision_in_txn(range.revision, view.revision(), view.compacted())?;
            }
        }
        let responses = vec![ResponseOp::Range(RangeResponse::default()); ops.len()];
        let outline = Applied {
            origin: Origin::default(),
            index: 0,
            term: 0,
            revision: view.revision(),
            result: Ok(Reply::Txn(TxnResponse { succeeded, responses })),
        };
        Ok(Unread::new(
            outline,
            Command::Txn(request.clone()),
            view.revision(),
            view.clone(),
        ))
    }

    /// The answer without anything that is read. Its ranges are empty, and count nothing.
    pub fn outline(&self) -> &Applied {
        &self.outline
    }

    /// Reads the whole answer. May block.
    ///
    /// # Errors
    /// The store fails, or the records take more memory than `reserve` allows. The write is applied nevertheless.
    pub fn read(&self, reserve: &Reserve<'_>) -> Result<Applied, ReadError> {
        self.read_as(false, reserve)
    }

    /// Whether [`Unread::read_with_placeholders`] may be called. Sorting by value needs the values.
    pub fn can_have_placeholders(&self) -> bool {
        self.values.is_some()
    }

    /// Like [`Unread::read`], but each value is a placeholder of a few bytes. [`Values`] tells their sizes and reads them.
    ///
    /// # Panics
    /// Unless [`Unread::can_have_placeholders`].
    pub fn read_with_placeholders(&self, reserve: &Reserve<'_>) -> Result<(Applied, Values), ReadError> {
        let values = self.values.clone().expect("the request does not sort by value");
        Ok((self.read_as(true, reserve)?, values))
    }

    fn read_as(&self, has_placeholders: bool, reserve: &Reserve<'_>) -> Result<Applied, ReadError> {
        let reply = self.outline.result.as_ref().expect("a refusal is a whole answer");
        Ok(Applied {
            result: Ok((self.read)(reply, has_placeholders, reserve)?),
            ..self.outline
        })
    }
}

fn sorts_by_value(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match op {
        RequestOp::Range(range) => range.sort_target == SortTarget::Value,
        RequestOp::Txn(nested) => sorts_by_value(nested),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// What is needed to read an answer from history.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Whether an operation that ran asks for records.
    pub exist: bool,
    /// Whether the reply may have been stripped of records.
    pub may_lack: bool,
    /// Whether the reply lacks the answers to single operations, so that it does not say which ran.
    pub is_unknown: bool,
    has_written: bool,
    oldest: Option<Revision>,
}

impl Reads {
    pub fn of(command: &Command, reply: &Reply) -> Reads {
        let mut reads = Reads::default();
        match (command, reply) {
            (Command::Put(put), Reply::Put(done)) => reads.note_put(put, done),
            (Command::DeleteRange(delete), Reply::DeleteRange(done)) => reads.note_deletion(delete, done),
            (Command::Txn(request), Reply::Txn(response)) => reads.note_txn(request, response),
            _ => {}
        }
        reads
    }

    /// The revision before the write, given the one after it.
    pub fn before(&self, after: Revision) -> Revision {
        after - Revision::from(self.has_written)
    }

    /// The oldest revision that is read.
    pub fn oldest(&self, after: Revision) -> Revision {
        self.oldest.unwrap_or(after).min(self.before(after))
    }

    fn note_put(&mut self, put: &PutRequest, done: &PutResponse) {
        self.exist |= put.prev_kv;
        self.may_lack |= put.prev_kv && done.prev_kv.is_none();
        self.has_written = true;
    }

    fn note_deletion(&mut self, delete: &DeleteRangeRequest, done: &DeleteRangeResponse) {
        self.exist |= delete.prev_kv;
        self.may_lack |= delete.prev_kv && done.deleted > 0 && done.prev_kvs.is_empty();
        self.has_written |= done.deleted > 0;
    }

    fn note_txn(&mut self, request: &TxnRequest, response: &TxnResponse) {
        for (at, op) in chosen(request, response.succeeded).iter().enumerate() {
            match (op, response.responses.get(at)) {
                (RequestOp::Range(range), Some(ResponseOp::Range(done))) => {
                    self.exist = true;
                    self.may_lack |= !range.count_only && done.count > 0 && done.kvs.is_empty();
                    let named = (range.revision > 0).then_some(range.revision);
                    self.oldest = self.oldest.into_iter().chain(named).min();
                }
                (RequestOp::Put(put), Some(ResponseOp::Put(done))) => self.note_put(put, done),
                (RequestOp::DeleteRange(delete), Some(ResponseOp::DeleteRange(done))) => {
                    self.note_deletion(delete, done)
                }
                (RequestOp::Txn(nested), Some(ResponseOp::Txn(done))) => self.note_txn(nested, done),
                (op, _) => {
                    let may_read = asks_for_records(op);
                    (self.exist, self.may_lack) = (self.exist || may_read, self.may_lack || may_read);
                    self.is_unknown = true;
                }
            }
        }
    }
}

/// Whether an operation, or any that is nested in it, asks for records.
fn asks_for_records(op: &RequestOp) -> bool {
    match op {
        RequestOp::Range(_) => true,
        RequestOp::Put(put) => put.prev_kv,
        RequestOp::DeleteRange(delete) => delete.prev_kv,
        RequestOp::Txn(nested) => nested.success.iter().chain(&nested.failure).any(asks_for_records),
    }
}

/// Goes through the operations that ran, and reads what each of them saw.
struct Reading<'a, S> {
    place: Place<'a, S>,
    reserve: &'a Reserve<'a>,
    /// The size of the records so far.
    bytes: usize,
}

impl<'a, S: Source> Reading<'a, S> {
    fn new(history: &'a S, before: Revision, reserve: &'a Reserve<'a>) -> Self {
        Reading {
            place: Place::new(history, before),
            reserve,
            bytes: 0,
        }
    }

    fn reply(&mut self, command: &Command, outline: &Reply) -> Result<Reply, ReadError> {
        Ok(match (command, outline) {
            (Command::Put(put), _) => Reply::Put(self.put(put)?),
            (Command::DeleteRange(delete), Reply::DeleteRange(done)) => {
                Reply::DeleteRange(self.delete(delete, done)?)
            }
            (Command::Txn(request), Reply::Txn(done)) => Reply::Txn(self.txn(request, done)?),
            _ => unreachable!("no other command asks for records"),
        })
    }

    fn txn(&mut self, request: &TxnRequest, outline: &TxnResponse) -> Result<TxnResponse, ReadError> {
        let ops = chosen(request, outline.succeeded).iter().zip(&outline.responses);
        let responses = ops.map(|op| {
            Ok(match op {
                (RequestOp::Range(range), _) => ResponseOp::Range(self.range(range)?),
                (RequestOp::Put(put), _) => ResponseOp::Put(self.put(put)?),
                (RequestOp::DeleteRange(delete), ResponseOp::DeleteRange(done)) => {
                    ResponseOp::DeleteRange(self.delete(delete, done)?)
                }
                (RequestOp::Txn(nested), ResponseOp::Txn(done)) => ResponseOp::Txn(self.txn(nested, done)?),
                _ => unreachable!("an outline has the shape of its request"),
            })
        });
        Ok(TxnResponse {
            succeeded: outline.succeeded,
            responses: responses.collect::<Result<_, ReadError>>()?,
        })
    }

    fn put(&mut self, request: &PutRequest) -> Result<PutResponse, ReadError> {
        let mut previous = self.previous(request.prev_kv, KeyRange::point(request.key.clone()))?;
        self.place.pass_put(&request.key);
        Ok(PutResponse {
            prev_kv: previous.pop(),
        })
    }

    fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        outline: &DeleteRangeResponse,
    ) -> Result<DeleteRangeResponse, ReadError> {
        let prev_kvs = self.previous(request.prev_kv, request.range.clone())?;
        self.place.pass_deletion(&request.range);
        Ok(DeleteRangeResponse {
            deleted: outline.deleted,
            prev_kvs,
        })
    }

    fn previous(&mut self, is_wanted: bool, range: KeyRange) -> Result<Vec<KeyValue>, ReadError> {
        if !is_wanted {
            return Ok(Vec::new());
        }
        let all = RangeRequest {
            range,
            ..RangeRequest::default()
        };
        Ok(self.range(&all)?.kvs)
    }

    fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        let (used, reserve) = (self.bytes, self.reserve);
        let left = |bytes| reserve(used + bytes).saturating_sub(used);
        let too_large = || ReadError::TooLarge {
            bytes_max: reserve(used),
        };
        let response = match answer_range(&self.place, request, &left) {
            Err(ReadError::TooLarge { .. }) => return Err(too_large()),
            other => other?,
        };
        self.bytes += response.kvs.iter().map(kv_bytes).sum::<usize>();
        match self.bytes <= reserve(self.bytes) {
            true => Ok(response),
            false => Err(too_large()),
        }
    }
}
