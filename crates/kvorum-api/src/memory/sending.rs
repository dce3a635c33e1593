//! Counts the body of a response until the connection has written it.
//!
//! The HTTP library buffers whatever a body yields, and that memory cannot be taken back. So the body yields little
//! at a time: one small piece, or more if the budget for unsent data has room. Everything else stays here, where it is
//! dropped if memory is short and the client does not read. A response with [`WholeFrames`] loses its connection then.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use super::{Admitted, ClientMemory};
use crate::memory::budget::{HeldIn, Reserved};
use crate::port::{Http1Connection, STALL};
use crate::prometheus::Counter;

/// The data that each response may have in the HTTP library without a reservation, in bytes.
pub const PIECE_BYTES: usize = 8 * 1024;
/// A response yields no further data while the HTTP library has this many of its bytes.
const UNSENT_BYTES_MAX: usize = 256 * 1024;
/// A body up to this size is not counted. The HTTP library's own state for the request is about as large.
const SMALL_BODY_BYTES: u64 = 2 * 1024;
/// A response without a reservation of its own is never ended while its frames are at most this large. This protects
/// the download of a snapshot, which needs little memory and cannot be resumed.
const SMALL_FRAME_BYTES: usize = 128 * 1024;
/// Minimum time between two searches for stalled responses.
const SWEEP_PAUSE: Duration = Duration::from_millis(100);

/// A response extension: each frame of the body must leave as one HTTP chunk. A long frame brings its own reservation, in
/// [`ClientMemory::chunks`] or in a budget that the response holds.
#[derive(Clone, Debug)]
pub struct WholeFrames(Http1Connection);

impl WholeFrames {
    /// For the response to this request; `None` if its protocol has no chunks.
    pub fn for_request(extensions: &http::Extensions) -> Option<Self> {
        extensions.get().cloned().map(WholeFrames)
    }
}

pub(super) fn counted(
    memory: &ClientMemory,
    mut response: Response<Body>,
    admitted: Option<Admitted>,
) -> Response<Body> {
    let upper = response.body().size_hint().upper();
    if upper.is_some_and(|bytes| bytes <= SMALL_BODY_BYTES) {
        return response;
    }
    let held_in = response.extensions_mut().remove::<HeldIn>();
    let whole_frames = response.extensions_mut().remove::<WholeFrames>();
    let is_grpc = response.headers().get(CONTENT_TYPE) == Some(&GRPC_CONTENT_TYPE);
    response.map(|body| {
        let source = Source {
            body,
            rest: Bytes::new(),
            reserved: None,
        };
        let state = State {
            source: Some(source),
            unsent: 0,
            moved: Instant::now(),
            waker: None,
        };
        let slot = Arc::new(Slot {
            state: Mutex::new(state),
            whole_frames,
            _admitted: admitted,
        });
        if slot.whole_frames.is_some() {
            memory.chunks().holders().add(&slot);
        }
        for budget in held_in.iter().flat_map(|HeldIn(budgets)| budgets) {
            budget.holders().add(&slot);
        }
        Body::new(Sending {
            slot,
            memory: memory.clone(),
            is_grpc,
            has_reservation: held_in.is_some(),
            is_listed: false,
            is_over: false,
        })
    })
}

/// What the body of a response shares with its pieces in the HTTP library.
struct Slot {
    state: Mutex<State>,
    whole_frames: Option<WholeFrames>,
    _admitted: Option<Admitted>,
}

struct State {
    /// `None` once the response was ended.
    source: Option<Source>,
    /// Bytes in the HTTP library.
    unsent: usize,
    /// When the connection last wrote a piece, or got one after it had none.
    moved: Instant,
    waker: Option<Waker>,
}

struct Source {
    body: Body,
    /// The part of the last frame that was not yielded yet, and the memory of that frame.
    rest: Bytes,
    reserved: Option<Reserved>,
}

impl Slot {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of the lock panics")
    }
}

/// Data in the HTTP library, which drops it once it is written.
struct Piece {
    data: Bytes,
    slot: Arc<Slot>,
    _reserved: Option<Reserved>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let mut state = self.slot.state();
        state.unsent -= self.data.len();
        state.moved = Instant::now();
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

struct Sending {
    slot: Arc<Slot>,
    memory: ClientMemory,
    is_grpc: bool,
    has_reservation: bool,
    /// Whether the budget for responses knows this one as a holder.
    is_listed: bool,
    is_over: bool,
}

impl Sending {
    /// The last frame of a response that was ended.
    fn ending(&self) -> Result<Frame<Bytes>, Status> {
        let status = Status::unavailable(
            "kvorum: the response was ended because the client did not read it while memory was short; retry",
        );
        if !self.is_grpc {
            return Err(status);
        }
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }
}

impl HttpBody for Sending {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let state = &mut *this.slot.state();
        let Some(source) = &mut state.source else {
            let was_over = std::mem::replace(&mut this.is_over, true);
            return Poll::Ready((!was_over).then(|| this.ending()));
        };
        // A whole frame cannot be held back in part, so the body makes none while the connection is behind.
        if this.slot.whole_frames.is_some() && state.unsent >= PIECE_BYTES {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        while source.rest.is_empty() {
            match ready!(Pin::new(&mut source.body).poll_frame(context))
                .transpose()?
                .map(Frame::into_data)
            {
                Some(Ok(data)) => source.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let budgets = &*this.memory.0;
        let is_whole = this.slot.whole_frames.is_some();
        let wanted = source.rest.len().min(UNSENT_BYTES_MAX);
        let is_free = state.unsent + wanted <= PIECE_BYTES;
        let reserved = (!is_whole && !is_free && state.unsent < UNSENT_BYTES_MAX)
            .then(|| budgets.unsent.reserve(wanted))
            .flatten();
        let bytes = match state.unsent {
            _ if is_whole => source.rest.len(),
            _ if is_free || reserved.is_some() => wanted,
            0 => PIECE_BYTES,
            _ => 0,
        };
        let data = if bytes == source.rest.len() && source.reserved.is_none() {
            std::mem::take(&mut source.rest)
        } else {
            if source.reserved.is_none() {
                let may_end = this.has_reservation || source.rest.len() > SMALL_FRAME_BYTES;
                if may_end && !std::mem::replace(&mut this.is_listed, true) {
                    budgets.responses.holders().add(&this.slot);
                }
                source.reserved = Some(budgets.responses.charge(source.rest.len()));
            }
            // A slice would keep the whole frame in memory.
            let data = Bytes::copy_from_slice(&source.rest[..bytes]);
            source.rest.advance(bytes);
            if source.rest.is_empty() {
                (source.rest, source.reserved) = (Bytes::new(), None);
            }
            data
        };
        if data.is_empty() {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        if state.unsent == 0 {
            state.moved = Instant::now();
        }
        state.unsent += data.len();
        let piece = Piece {
            data,
            slot: this.slot.clone(),
            _reserved: reserved,
        };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.slot.state().source {
            Some(source) => source.rest.is_empty() && source.body.is_end_stream(),
            None => self.is_over,
        }
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.slot.state();
        let exact = |source: &Source| Some(source.body.size_hint().exact()? + source.rest.len() as u64);
        state
            .source
            .as_ref()
            .and_then(exact)
            .map(SizeHint::with_exact)
            .unwrap_or_default()
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        // Pieces keep the slot alive. The source is dropped outside the lock.
        let source = self.slot.state().source.take();
        drop(source);
    }
}

/// The responses that hold memory of one budget.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    /// The responses, and when they were last searched for stalled ones.
    list: Mutex<(Vec<Weak<Slot>>, Option<Instant>)>,
    ended: Counter,
}

impl Holders {
    fn add(&self, slot: &Arc<Slot>) {
        let (slots, _) = &mut *self.list.lock().expect("no holder of the lock panics");
        if slots.len() == slots.capacity() {
            slots.retain(|slot| slot.strong_count() > 0);
            slots.reserve(slots.len());
        }
        slots.push(Arc::downgrade(slot));
    }

    pub(crate) fn ended(&self) -> u64 {
        self.ended.get()
    }

    pub(crate) fn end_stalled(&self) {
        self.end_stalled_at(Instant::now());
    }

    fn end_stalled_at(&self, now: Instant) {
        let slots: Vec<_> = {
            let (slots, swept) = &mut *self.list.lock().expect("no holder of the lock panics");
            if swept.is_some_and(|swept| now < swept + SWEEP_PAUSE) {
                return;
            }
            *swept = Some(now);
            slots.iter().filter_map(Weak::upgrade).collect()
        };
        let end = |slot: &Arc<Slot>| {
            // A locked response is being polled, perhaps by the caller itself.
            let mut state = slot.state.try_lock().ok()?;
            if state.unsent == 0 || now < state.moved + STALL {
                return None;
            }
            if let Some(WholeFrames(connection)) = &slot.whole_frames {
                if now < connection.last_write() + STALL {
                    return None;
                }
                connection.abort();
            }
            if let Some(waker) = state.waker.take() {
                waker.wake();
            }
            state.source.take()
        };
        let count = slots.iter().filter_map(end).count();
        if count > 0 {
            self.ended.add(count as u64);
            tracing::warn!(
                count,
                "ended responses that their clients did not read, because memory is short"
            );
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;
    use crate::memory::budget::Budget;

    fn response(memory: &ClientMemory) -> (Body, Bytes) {
        let data: Bytes = (0..1 << 20).map(|n| (n % 251) as u8).collect();
        (
            memory
                .send(Response::new(Body::new(Full::new(data.clone()))))
                .into_body(),
            data,
        )
    }

    #[tokio::test]
    async fn a_body_arrives_whole_with_and_without_spare_memory() {
        let memory = ClientMemory::new(Budget::new(32 << 20));
        for taken in [0, memory.0.unsent.max()] {
            let _taken = memory.0.unsent.charge(taken);
            let ((mut body, data), mut received) = (response(&memory), Vec::new());
            assert_eq!(body.size_hint().exact(), Some(1 << 20));
            while let Some(frame) = body.frame().await {
                received.extend_from_slice(&frame.unwrap().into_data().unwrap());
            }
            assert!(received == data);
            assert_eq!((memory.responses().used(), memory.0.unsent.used()), (0, taken));
        }
    }

    #[tokio::test]
    async fn only_a_response_that_is_not_read_is_ended() {
        let memory = ClientMemory::new(Budget::new(32 << 20));
        let (mut stalled, mut moving) = (response(&memory).0, response(&memory).0);
        let _unwritten = stalled.frame().await;
        drop(moving.frame().await);
        assert_eq!(memory.responses().used(), 2 << 20);
        memory
            .responses()
            .holders()
            .end_stalled_at(Instant::now() + STALL);
        assert_eq!(memory.responses().used(), 1 << 20);
        assert_eq!(
            stalled.frame().await.unwrap().unwrap_err().code(),
            tonic::Code::Unavailable
        );
        assert!(moving.frame().await.unwrap().is_ok());
    }
}
