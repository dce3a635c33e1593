//! Ends an HTTP/2 connection whose other side has fallen silent.
//!
//! The HTTP library would end a connection whose ping is answered late. But a ping and its response wait behind the data in the
//! buffers of the path, so on a narrow link they are late exactly while the connection works. Pings therefore only prompt an idle
//! peer to send something, and [`SilenceLimited`] takes any byte as a sign of life.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// See [`Pings::response_timeout`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of bytes that are read before the HTTP library asks for them.
const AHEAD_BYTES_MAX: usize = 4096;

/// The keepalive settings of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Pings {
    /// The silence after which a ping is sent. Zero disables pings, and the limit on silence.
    pub interval: Duration,
    /// The further silence after which the connection ends.
    pub timeout: Duration,
}

impl Pings {
    /// The ping timeout for the HTTP library. It only ends a connection whose other side keeps sending, and never responds.
    pub fn response_timeout(self) -> Duration {
        self.timeout.max(RESPONSE_TIMEOUT)
    }
}

/// A stream that fails with `TimedOut` when the other side has neither sent a byte nor made room for a blocked write, for the
/// interval and the timeout of its [`Pings`] together. One task must do both its reads and its writes.
pub struct SilenceLimited<S> {
    stream: S,
    pings: Pings,
    alive_at: Instant,
    /// Runs for the interval, and then for the timeout. So the other side has the whole timeout even if this process was paused.
    timer: Pin<Box<Sleep>>,
    is_interval_over: bool,
    is_write_blocked: bool,
    ahead: Vec<u8>,
}

impl<S: AsyncRead + Unpin> SilenceLimited<S> {
    /// The caller must have the HTTP library send the `pings`, also while the connection is idle.
    pub fn new(stream: S, pings: Pings) -> Self {
        SilenceLimited {
            stream,
            pings,
            alive_at: Instant::now(),
            timer: Box::pin(sleep(pings.interval)),
            is_interval_over: false,
            is_write_blocked: false,
            ahead: Vec::new(),
        }
    }

    fn note_life(&mut self) {
        self.alive_at = Instant::now();
        // During the interval, the timer moves only when it fires, which keeps reads cheap.
        if std::mem::take(&mut self.is_interval_over) {
            self.timer.set(sleep(self.pings.interval));
        }
    }

    /// The HTTP library stops reading while it cannot write the response to a ping. What arrives meanwhile must still count.
    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut bytes = vec![0; AHEAD_BYTES_MAX - self.ahead.len()];
        let mut buffer = ReadBuf::new(&mut bytes);
        let polled = Pin::new(&mut self.stream).poll_read(context, &mut buffer)?;
        if polled.is_ready() && !buffer.filled().is_empty() {
            self.ahead.extend_from_slice(buffer.filled());
            self.note_life();
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Passes on the result of an operation, or fails it if it is pending and the silence has lasted too long.
    fn limit<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() || self.pings.interval.is_zero() {
            return polled;
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            self.read_ahead(context)?;
            if self.is_interval_over {
                let why = "the other side of the connection has fallen silent";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
            }
            let left = self.pings.interval.saturating_sub(self.alive_at.elapsed());
            self.is_interval_over = left.is_zero();
            let wait = if left.is_zero() { self.pings.timeout } else { left };
            self.timer.set(sleep(wait));
        }
    }

    /// A write that succeeds at once proves nothing, because it only fills the local buffer.
    fn note_write(&mut self, written: &Poll<io::Result<usize>>) {
        if self.is_write_blocked && written.is_ready() {
            self.note_life();
        }
        self.is_write_blocked = written.is_pending();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SilenceLimited<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.ahead.is_empty() {
            let count = buffer.remaining().min(self.ahead.len());
            buffer.put_slice(self.ahead.drain(..count).as_slice());
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.note_life();
        }
        self.limit(context, read)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for SilenceLimited<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_write(&written);
        self.limit(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.note_write(&written);
        self.limit(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.limit(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(context);
        self.limit(context, closed)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::{advance, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn connection() -> (SilenceLimited<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(16);
        let pings = Pings {
            interval: 5 * SECOND,
            timeout: 5 * SECOND,
        };
        (SilenceLimited::new(near, pings), far)
    }

    async fn trickle(far: &mut DuplexStream) {
        for byte in 0..4 {
            sleep(9 * SECOND).await;
            far.write_u8(byte).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_counts_from_the_last_byte() {
        let (mut near, mut far) = connection();
        let began = Instant::now();
        let mut received = Vec::new();
        let (read, ()) = tokio::join!(near.read_to_end(&mut received), trickle(&mut far));
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 4 * 9 + 10);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_that_arrive_during_a_blocked_write_count_and_are_kept() {
        let (mut near, mut far) = connection();
        let (written, ()) = tokio::join!(near.write_all(&[0; 17]), trickle(&mut far));
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(near.ahead.len(), 4);
        assert_eq!(near.read_u32().await.unwrap().to_be_bytes(), [0, 1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_is_alive() {
        let (mut near, mut far) = connection();
        let reader = async {
            for _ in 0..4 {
                sleep(9 * SECOND).await;
                far.read_u8().await.unwrap();
            }
        };
        tokio::join!(near.write_all(&[0; 20]), reader).0.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn paused_process_waits_for_the_response_to_its_ping() {
        let (mut near, _far) = connection();
        advance(60 * SECOND).await;
        assert!(timeout(4 * SECOND, near.read_u8()).await.is_err());
        near.write_u8(0).await.unwrap();
        assert!(timeout(2 * SECOND, near.read_u8()).await.unwrap().is_err());
    }
}
