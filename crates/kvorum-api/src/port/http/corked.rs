//! Sends the frames of many HTTP/2 responses with one system call.
//!
//! The HTTP/2 library writes and flushes after each DATA frame of 256 bytes or more. [`Corked`] collects these writes.
//! [`Corked::drive`] sends them as soon as the connection has nothing more to do. It never waits for more responses.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::receipts::{RECEIPT, Receipts};

/// Capacity of the write buffer. A full buffer must be sent before it accepts more bytes.
const BUFFER_BYTES_MAX: usize = 128 * 1024;
/// Capacity of the write buffer while [`LARGE_BUFFERS_MAX`] other connections have a large one. A connection keeps a
/// large buffer only while its client does not read.
const SMALL_BUFFER_BYTES: usize = 16 * 1024;
const LARGE_BUFFERS_MAX: usize = 64;
static LARGE_BUFFERS: Semaphore = Semaphore::const_new(LARGE_BUFFERS_MAX);
/// Maximum size of the buffer that an idle connection keeps, in bytes.
const IDLE_BYTES_MAX: usize = 4096;

thread_local! {
    /// An empty large buffer. The connections of a thread use it in turn, so that a flush allocates nothing.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A stream that batches writes: a flush does nothing, and [`Corked::drive`] sends the buffered bytes. Clones share the
/// stream and are used by a single task.
pub(super) struct Corked<S>(Arc<Mutex<Buffered<S>>>);

struct Buffered<S> {
    stream: S,
    buffer: Vec<u8>,
    /// Number of bytes at the start of `buffer` that are already written to `stream`.
    sent: usize,
    /// The right to a large buffer.
    large: Option<SemaphorePermit<'static>>,
    receipts: Option<Receipts>,
}

impl<S> Clone for Corked<S> {
    fn clone(&self) -> Self {
        Corked(self.0.clone())
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    pub(super) fn new(stream: S) -> Self {
        let (buffer, sent) = (Vec::new(), 0);
        Corked(Arc::new(Mutex::new(Buffered {
            stream,
            buffer,
            sent,
            large: None,
            receipts: None,
        })))
    }

    /// Makes the connection send [`Receipts`].
    pub(super) fn send_receipts(&self) {
        self.lock().receipts = Some(Receipts::default());
    }

    fn lock(&self) -> MutexGuard<'_, Buffered<S>> {
        self.0.lock().expect("no holder of the lock panics")
    }

    /// Polls `connection`, which writes to this stream, and sends the buffered output after each poll. Returns when the
    /// connection ends or the stream fails.
    pub(super) async fn drive(&self, mut connection: Pin<&mut impl Future>) {
        poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            let mut buffered = self.lock();
            buffered.add_receipt();
            let was_full = buffered.is_full();
            let flushed = buffered.poll_flush(context);
            if polled.is_ready() || matches!(flushed, Poll::Ready(Err(_))) {
                return Poll::Ready(());
            }
            if was_full && !buffered.is_full() {
                // Polls the connection again, because it may have been waiting for room in the buffer.
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }
}

impl<S: AsyncWrite + Unpin> Buffered<S> {
    fn is_full(&self) -> bool {
        self.buffer.len() >= self.capacity()
    }

    fn capacity(&self) -> usize {
        if self.large.is_some() {
            BUFFER_BYTES_MAX
        } else {
            SMALL_BUFFER_BYTES
        }
    }

    /// Call this right after a poll of the connection. The HTTP/2 library stops within a frame only at a full buffer, so an empty
    /// buffer is then between two frames.
    fn add_receipt(&mut self) {
        if let Some(receipts) = &mut self.receipts
            && receipts.take_due(Instant::now(), !self.buffer.is_empty())
        {
            self.buffer.extend_from_slice(&RECEIPT);
        }
    }

    /// Moves the buffered bytes to a large buffer, unless too many connections have one.
    fn enlarge(&mut self) {
        self.large = LARGE_BUFFERS.try_acquire().ok();
        if self.large.is_some() {
            let mut buffer = SPARE_BUFFER.take();
            buffer.reserve_exact(BUFFER_BYTES_MAX);
            buffer.extend_from_slice(&self.buffer);
            self.buffer = buffer;
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        self.buffer.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        if self.buffer.capacity() > IDLE_BYTES_MAX {
            let emptied = std::mem::take(&mut self.buffer);
            if self.large.take().is_some() {
                SPARE_BUFFER.set(emptied);
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffered = self.lock();
        ready!(Pin::new(&mut buffered.stream).poll_read(context, buffer))?;
        if let Some(receipts) = &mut buffered.receipts {
            receipts.note_input();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.lock();
        if buffered.is_full() {
            ready!(buffered.poll_send(context))?;
        }
        let wanted = buffered.buffer.len() + slices.iter().map(|slice| slice.len()).sum::<usize>();
        if wanted > IDLE_BYTES_MAX && buffered.large.is_none() {
            buffered.enlarge();
        }
        let capacity = buffered.capacity();
        let buffer = &mut buffered.buffer;
        let before = buffer.len();
        for slice in slices {
            let room = capacity - buffer.len();
            if buffer.len() + slice.len() > IDLE_BYTES_MAX {
                buffer.reserve_exact(room);
            }
            buffer.extend_from_slice(&slice[..slice.len().min(room)]);
        }
        Poll::Ready(Ok(buffer.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.lock();
        ready!(buffered.poll_send(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn output_is_sent_when_the_connection_waits() {
        let corked = Corked::new(Vec::new());
        let connection = async {
            for frame in [b"a", b"b"] {
                corked.clone().write_all(frame).await.unwrap();
                corked.clone().flush().await.unwrap();
            }
            assert_eq!(corked.lock().stream, b"");
            tokio::task::yield_now().await;
            assert_eq!(corked.lock().stream, b"ab");
        };
        corked.drive(pin!(connection)).await;
    }

    #[tokio::test]
    async fn connections_share_a_large_buffer_but_not_its_bytes() {
        for byte in [1, 2] {
            let sent = [byte; 2 * IDLE_BYTES_MAX];
            let corked = Corked::new(Vec::new());
            let connection = async {
                for frame in sent.chunks(1000) {
                    corked.clone().write_all(frame).await.unwrap();
                }
                assert_eq!(SPARE_BUFFER.take().capacity(), 0);
            };
            corked.drive(pin!(connection)).await;
            assert_eq!(corked.lock().stream, sent);
        }
        assert_eq!(SPARE_BUFFER.take().capacity(), BUFFER_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_bytes_from_a_bounded_buffer() {
        let (near, mut far) = duplex(1000);
        let sent: Vec<u8> = (0..3 * BUFFER_BYTES_MAX + 7).map(|n| (n % 251) as u8).collect();
        let corked = Corked::new(near);
        let connection = pin!(async {
            corked.clone().write_all(&sent).await.unwrap();
            assert!(corked.lock().buffer.capacity() <= BUFFER_BYTES_MAX);
            corked.clone().shutdown().await.unwrap();
        });
        let mut received = Vec::new();
        let ((), read) = tokio::join!(corked.drive(connection), far.read_to_end(&mut received));
        assert!(read.is_ok() && received == sent);
    }
}
