//! The memory limit for writes from their arrival until they are in the log.
//!
//! If the disk stalls or the quorum is lost, writes accumulate in the replica and its input queue. The leader also
//! accumulates forwarded writes. All these writes reserve memory in one [`WriteBudget`]. A write that does not fit is
//! refused before it reaches the log.
//!
//! `requests-max` cannot bound this memory, because it counts only waiting callers. A write stays queued after its
//! caller gives up, and write sizes vary a thousandfold.
//!
//! A caller keeps its own copy of a write until the answer, which can come long after the log has the write. The queue of
//! large writes counts these copies, up to the same size. Bodies that are still [arriving](Arriving) have that size to
//! themselves too, so a slow upload never keeps a complete write from the log.
//!
//! When the budget is exhausted, a small spare serves the connections that have few requests in progress.
//!
//! Reads, lease renewals and membership changes need no reservation, so they work even while writes are refused.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use kvorum_proto::Outcome;
use tokio::time::Sleep;
use tonic::{Code, Status};

use crate::activity::trace;
use crate::errors::Cause;
use crate::memory::budget::{Budget, Reserved};
use crate::memory::uploads::{Upload, Uploads};
use crate::memory::write_queue::{NoTurn, Turn, WriteQueue, bytes_for_visits};
use crate::prometheus::{Counter, Exposition};

/// Bytes added to each command's reservation, to cover queue entries and the caller's state.
const COMMAND_OVERHEAD_BYTES: usize = 512;
/// Bytes per incoming message that do not count against the budget. Small messages can therefore be received even if
/// the budget is exhausted.
pub(super) const SMALL_MESSAGE_BYTES: usize = 16 * 1024;
/// The spare adds this fraction to the budget.
const BUDGET_PER_SPARE: usize = 32;

/// A body fails with `DeadlineExceeded` if none of it arrives for this time. A gRPC message does so only if it holds a reservation.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The error type that tonic and http-body-util accept.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The memory limit for writes that are not in the log yet. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WriteBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes: Budget,
    spare: Budget,
    uploads: Uploads,
    long_lists: Budget,
    queue: WriteQueue,
    /// Its sizes stand for work and not for memory, so it is never full.
    costly: WriteQueue,
    refused: Counter,
}

impl WriteBudget {
    /// A budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        WriteBudget(Arc::new(Shared {
            bytes: Budget::new(bytes_max),
            spare: Budget::new(bytes_max / BUDGET_PER_SPARE),
            uploads: Uploads::new(bytes_max),
            long_lists: Budget::new(bytes_max),
            queue: WriteQueue::new(bytes_max),
            costly: WriteQueue::new(usize::MAX),
            refused: Counter::default(),
        }))
    }

    /// Reserves memory for a command, and returns the same bytes. The reservation ends when the last reference to these
    /// bytes is dropped. `None` if the budget has too few free bytes.
    pub fn hold(&self, command: Bytes) -> Option<Bytes> {
        let bytes = command.len() + COMMAND_OVERHEAD_BYTES;
        let Some(reserved) = self.0.bytes.reserve(bytes).or_else(|| self.reserve_spare(bytes)) else {
            self.0.refused.add_one();
            return None;
        };
        Some(Bytes::from_owner(Held {
            command,
            _reserved: reserved,
        }))
    }

    #[cold]
    fn reserve_spare(&self, bytes: usize) -> Option<Reserved> {
        match bytes {
            _ if trace::is_crowded() => None,
            ..=SMALL_MESSAGE_BYTES => self.0.spare.reserve(bytes),
            _ => self.0.spare.reserve_leaving_some(bytes),
        }
    }

    /// Waits until a large write of the present request may be proposed.
    pub(crate) async fn turn(&self, bytes: usize, deadline: Instant) -> Result<Turn, NoTurn> {
        let turn = self.0.queue.turn(trace::connection(), bytes, deadline).await;
        turn.inspect_err(|_| self.0.refused.add_one())
    }

    /// Waits until a write of the present request that visits so many keys may be proposed.
    pub(crate) async fn turn_to_visit(&self, visits: u64, deadline: Instant) -> Result<Turn, NoTurn> {
        let turn = self
            .0
            .costly
            .turn(trace::connection(), bytes_for_visits(visits), deadline)
            .await;
        turn.inspect_err(|_| self.0.refused.add_one())
    }

    /// The memory for requests whose lists are much larger when they are decoded than on the wire.
    pub(crate) fn long_lists(&self) -> &Budget {
        &self.0.long_lists
    }

    /// The number of bytes that writes have reserved.
    pub fn used(&self) -> usize {
        self.0.bytes.used() + self.0.spare.used()
    }

    /// The number of bytes that arriving bodies have reserved.
    pub(crate) fn used_by_uploads(&self) -> usize {
        self.0.uploads.used()
    }

    /// The size of the budget without its spare, in bytes.
    pub(crate) fn max(&self) -> usize {
        self.0.bytes.max()
    }

    /// The number of refused writes, including those that other members forwarded.
    pub fn refused(&self) -> u64 {
        self.0.refused.get()
    }

    /// Adds the metrics of reserved bytes and refusals.
    pub fn render(&self, page: &mut Exposition) {
        page.gauge(
            "kvorum_write_bytes",
            "Size of writes waiting for the log, in bytes.",
        )
        .sample(&[], self.used() as u64);
        page.gauge(
            "kvorum_write_queue_bytes",
            "Size of large writes waiting for their turn, in bytes.",
        )
        .sample(&[], self.0.queue.waiting_bytes() as u64);
        page.counter(
            "kvorum_writes_refused_total",
            "Writes refused because of write-bytes-max, or because their turn did not come in time.",
        )
        .sample(&[], self.refused());
    }
}

struct Held {
    command: Bytes,
    _reserved: Reserved,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.command
    }
}

/// The body of an incoming write request. Received bytes count against the budget until the body is dropped.
///
/// A body that announces its size reserves all of it at once. Otherwise many bodies that arrive side by side could fill
/// the budget with their first halves, and none would complete. A body does not wait for memory: its unread data would
/// fill the HTTP/2 window of the connection and block the bodies that do have memory.
///
/// A body that gets no memory, or loses it to another connection, fails with `etcdserver: too many requests`. Its reader
/// should then drop what it has read, and discard the rest.
pub struct Arriving<B> {
    body: B,
    budget: WriteBudget,
    /// `None` while the message is small enough to need no reservation, and after a refusal.
    upload: Option<Box<Upload>>,
    received: usize,
    /// The size of the whole body, as far as it is known.
    expected: usize,
    /// Whether the body begins with gRPC's message prefix.
    is_message: bool,
    is_refused: bool,
    /// Runs while the body waits for data.
    pause: Option<Pin<Box<Sleep>>>,
}

impl<B> Arriving<B> {
    /// Counts the bytes of `body` in the budget as they arrive.
    pub fn new(body: B, budget: &WriteBudget) -> Self {
        Arriving {
            body,
            budget: budget.clone(),
            upload: None,
            received: 0,
            expected: 0,
            is_message: false,
            is_refused: false,
            pause: None,
        }
    }

    /// Like [`Self::new`], for a body that is one gRPC message.
    pub(crate) fn of_message(body: B, budget: &WriteBudget) -> Self {
        Arriving {
            is_message: true,
            ..Arriving::new(body, budget)
        }
    }
}

impl<B: Body> Arriving<B> {
    /// The size of the whole body, if its header or its `first` data states it.
    fn announced(&self, first: &[u8]) -> Option<usize> {
        match self.is_message {
            true => kvorum_proto::codec::announced_bytes(first),
            false => usize::try_from(self.body.size_hint().exact()?)
                .ok()?
                .checked_add(first.len()),
        }
    }

    fn count(&mut self, data: &[u8]) {
        if self.received == 0 {
            self.expected = self.announced(data).unwrap_or(0);
        }
        self.received += data.len();
        self.expected = self.expected.max(self.received);
    }

    /// Reserves memory for a large body, or checks that it still has it.
    fn keep_memory(&mut self, context: &mut Context<'_>) -> Result<(), BoxError> {
        let Shared { uploads, refused, .. } = &*self.budget.0;
        let upload = self
            .upload
            .get_or_insert_with(|| Box::new(uploads.begin(trace::connection())));
        if upload.keep(self.expected - SMALL_MESSAGE_BYTES, context) {
            return Ok(());
        }
        refused.add_one();
        self.upload = None;
        self.is_refused = true;
        Err(Status::from(Cause::Overloaded.not_applied()).into())
    }
}

impl<B> Body for Arriving<B>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        // The reader sees the first frame before anything is reserved. So a body above its size limit displaces no other.
        if self.expected > SMALL_MESSAGE_BYTES && !self.is_refused {
            self.keep_memory(context)?;
        }
        let Poll::Ready(polled) = Pin::new(&mut self.body).poll_frame(context) else {
            if self.is_message && self.upload.is_none() {
                return Poll::Pending;
            }
            let pause = self
                .pause
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(PAUSE_MAX)));
            ready!(pause.as_mut().poll(context));
            let status = Status::deadline_exceeded("kvorum: the rest of the request did not arrive in time");
            return Poll::Ready(Some(Err(Outcome::NotApplied.mark(status).into())));
        };
        self.pause = None;
        let Some(frame) = polled else {
            if let Some(upload) = &mut self.upload {
                upload.complete();
            }
            return Poll::Ready(None);
        };
        let frame = frame.map_err(Into::<BoxError>::into)?;
        if let Some(data) = frame.data_ref() {
            self.count(data);
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reads the rest of an [`Arriving`] body if the code of its `failure` is that of a refusal.
///
/// An earlier response would reset the stream while the client is still sending. The HTTP/2 library counts each frame on a
/// reset stream as an error, and closes the connection after too many.
pub(crate) async fn discard_if_refused(body: &mut (impl Body + Unpin), failure: Code) {
    if failure == Code::ResourceExhausted {
        while body.frame().await.is_some_and(|frame| frame.is_ok()) {}
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[test]
    fn a_command_is_counted_until_its_last_reference_is_dropped() {
        let budget = WriteBudget::new(2 * COMMAND_OVERHEAD_BYTES + 10);
        let first = budget.hold(Bytes::from_static(b"12345")).unwrap();
        let second = budget.hold(Bytes::from_static(b"67890")).unwrap();
        assert_eq!((&first[..], &second[..]), (&b"12345"[..], &b"67890"[..]));
        assert_eq!(budget.hold(Bytes::new()), None);
        let part = first.slice(1..2);
        drop(first);
        assert_eq!(budget.hold(Bytes::new()), None, "a part is still referenced");
        drop(part);
        assert!(budget.hold(Bytes::new()).is_some());
        assert_eq!(budget.refused(), 2);
    }

    /// Reads a body that has three frames of these sizes. Returns its total size.
    async fn read(budget: &WriteBudget, sizes: [usize; 3]) -> Result<usize, BoxError> {
        let frames = sizes.map(|size| Ok::<_, BoxError>(Frame::data(Bytes::from(vec![0; size]))));
        let body = http_body_util::StreamBody::new(tokio_stream::iter(frames));
        let whole = Arriving::new(body, budget).collect().await?;
        Ok(whole.to_bytes().len())
    }

    #[tokio::test]
    async fn a_message_that_does_not_fit_is_refused_and_a_small_one_passes() {
        let budget = WriteBudget::new(1000);
        let large = SMALL_MESSAGE_BYTES + 1000;
        assert_eq!(read(&budget, [large, 0, 0]).await.unwrap(), large);
        assert_eq!(
            budget.used_by_uploads(),
            0,
            "the body is read, so its reservation has ended"
        );
        let refused = read(&budget, [large, 1, 5_000_000]).await.unwrap_err();
        let status = refused.downcast::<Status>().unwrap();
        assert_eq!(status.message(), "etcdserver: too many requests");
        assert_eq!(Outcome::of(&status), Some(Outcome::NotApplied));
        assert_eq!((budget.used_by_uploads(), budget.refused()), (0, 1));

        let budget = WriteBudget::new(0);
        let small = SMALL_MESSAGE_BYTES;
        assert_eq!(read(&budget, [small - 1, 1, 0]).await.unwrap(), small);
        assert!(read(&budget, [small, 1, 0]).await.is_err());
    }

    #[tokio::test]
    async fn of_many_messages_that_arrive_side_by_side_some_complete() {
        const HALF: usize = 100_000;
        let budget = WriteBudget::new(10 * HALF);
        let body = |_| {
            let first = [&[0][..], &(2 * HALF as u32).to_be_bytes(), &[0; HALF]].concat();
            let frames = [first, vec![0; HALF]].map(|data| Ok::<_, BoxError>(Frame::data(Bytes::from(data))));
            Arriving::of_message(
                http_body_util::StreamBody::new(tokio_stream::iter(frames)),
                &budget,
            )
        };
        let (mut bodies, mut complete): (Vec<_>, _) = ((0..20).map(body).collect(), 0);
        for body in &mut bodies {
            drop(body.frame().await);
        }
        for body in &mut bodies {
            complete += usize::from(matches!(body.frame().await, Some(Ok(_))));
        }
        assert_eq!(complete, 5);
    }

    #[tokio::test]
    async fn a_body_that_ends_at_once_is_seen_as_ended() {
        let body = Arriving::new(Full::new(Bytes::new()), &WriteBudget::new(0));
        assert!(body.is_end_stream());
        assert_eq!(body.collect().await.unwrap().to_bytes(), "");
    }
}
