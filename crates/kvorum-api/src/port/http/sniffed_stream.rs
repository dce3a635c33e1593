//! A connection of which a few bytes can be read ahead of the HTTP server: the first ones to detect HTTP/2, and later ones to notice
//! that the client has left.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::queue_limited::QueueLimited;
use crate::port::authority::AuthorityFilter;
use crate::port::connections::Activity;
use crate::port::traffic::Traffic;

/// The connection preface of HTTP/2 (RFC 9113, 3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A stream that first replays the bytes that were read to detect the HTTP version.
pub(super) struct SniffedStream {
    head: [u8; PREFACE.len()],
    /// Number of bytes in `head`.
    filled: usize,
    /// Number of bytes of `head` that the HTTP server has read.
    taken: usize,
    /// Whether the server's last read has found no bytes, so that it learns of the connection's end by itself.
    is_drained: bool,
    /// Removes invalid `:authority` headers. Set for HTTP/2 only.
    pub(super) authority: Option<Box<AuthorityFilter>>,
    stream: QueueLimited,
    /// Counts the transferred bytes. Set for HTTP/2 only.
    pub(super) traffic: Option<Arc<Traffic>>,
    /// Records when the first byte of each request header arrives, and each write. Set for HTTP/1 only.
    pub(super) headers: Option<Arc<Activity>>,
    /// Dropped with the stream, to signal that the stream was closed.
    pub(super) open: Option<oneshot::Sender<Infallible>>,
}

impl SniffedStream {
    /// Reads enough bytes to detect the HTTP version. Returns the stream, and `true` for HTTP/2.
    ///
    /// The first byte has no timeout, because connection pools open connections in advance. The rest of the HTTP/2
    /// preface must arrive within `at_most`.
    pub(super) async fn first_bytes(
        stream: QueueLimited,
        at_most: Duration,
    ) -> io::Result<(SniffedStream, bool)> {
        let mut sniffed = SniffedStream {
            head: [0; PREFACE.len()],
            filled: 0,
            taken: 0,
            is_drained: false,
            authority: None,
            stream,
            traffic: None,
            headers: None,
            open: None,
        };
        let mut deadline = None;
        loop {
            let read = sniffed.stream.read(&mut sniffed.head[sniffed.filled..]);
            let read = match deadline {
                None => read.await?,
                Some(deadline) => timeout_at(deadline, read).await??,
            };
            deadline.get_or_insert_with(|| Instant::now() + at_most);
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            sniffed.filled += read;
            if sniffed.head[..sniffed.filled] != PREFACE[..sniffed.filled] {
                return Ok((sniffed, false));
            }
            if sniffed.filled == PREFACE.len() {
                return Ok((sniffed, true));
            }
        }
    }

    /// Fails if the client has closed the connection. hyper does not read during a request that other bytes have followed, such as a
    /// superfluous line end. A request for a lock would then outlive its client.
    fn look_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.headers.is_none() || self.is_drained {
            return Ok(());
        }
        self.head.copy_within(self.taken..self.filled, 0);
        (self.filled, self.taken) = (self.filled - self.taken, 0);
        while self.filled < self.head.len() {
            let mut room = ReadBuf::new(&mut self.head[self.filled..]);
            if Pin::new(&mut self.stream)
                .poll_read(context, &mut room)?
                .is_pending()
            {
                break;
            }
            match room.filled().len() {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => self.filled += bytes,
            }
        }
        Ok(())
    }

    fn note_sent(&self, written: &Poll<io::Result<usize>>) {
        if let (Some(traffic), Poll::Ready(Ok(bytes))) = (&self.traffic, written) {
            traffic.note_sent(*bytes);
        }
        if let (Some(activity), Poll::Ready(Ok(_))) = (&self.headers, written) {
            activity.note_write();
        }
    }
}

/// Reads from the client and counts the bytes.
fn receive(
    stream: &mut QueueLimited,
    traffic: &Option<Arc<Traffic>>,
    context: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let before = buffer.filled().len();
    let read = Pin::new(stream).poll_read(context, buffer);
    if let Some(traffic) = traffic {
        traffic.note_received(buffer.filled().len() - before);
    }
    read
}

impl AsyncRead for SniffedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let sniffed = &mut *self;
        if sniffed.taken < sniffed.filled {
            let count = buffer.remaining().min(sniffed.filled - sniffed.taken);
            buffer.put_slice(&sniffed.head[sniffed.taken..sniffed.taken + count]);
            sniffed.taken += count;
            if let Some(activity) = &sniffed.headers {
                activity.note_bytes();
                // The next flush reads ahead again, so without this a large body would arrive in pieces of the size of `head`.
                if buffer.remaining() > 0 {
                    let _ = Pin::new(&mut sniffed.stream).poll_read(context, buffer)?;
                }
            }
            return Poll::Ready(Ok(()));
        }
        while let Some(filter) = &mut sniffed.authority {
            if let Some(filtered) = filter.read(buffer.remaining()) {
                buffer.put_slice(&filtered);
                return Poll::Ready(Ok(()));
            }
            if filter.is_broken() {
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            let before = buffer.filled().len();
            ready!(receive(&mut sniffed.stream, &sniffed.traffic, context, buffer))?;
            let has_ended = buffer.filled().len() == before;
            let unchanged = filter.take_in(&buffer.filled()[before..]);
            buffer.set_filled(before + unchanged);
            if unchanged > 0 || has_ended {
                return Poll::Ready(Ok(()));
            }
        }
        let before = buffer.filled().len();
        let read = receive(&mut sniffed.stream, &sniffed.traffic, context, buffer);
        sniffed.is_drained = buffer.filled().len() == before;
        if let Some(activity) = &sniffed.headers
            && !sniffed.is_drained
        {
            activity.note_bytes();
        }
        read
    }
}

impl AsyncWrite for SniffedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_sent(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.note_sent(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper calls this whenever it is woken.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        Poll::Ready(self.look_ahead(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixStream;

    use super::*;
    use crate::port::sockets::Connection;

    #[tokio::test]
    async fn reading_ahead_does_not_shorten_the_reads_of_a_body() {
        let (mut client, accepted) = UnixStream::pair().unwrap();
        let sent: Vec<u8> = (0..4000).map(|n| n as u8).collect();
        client.write_all(&sent).await.unwrap();
        let stream = QueueLimited::new(Connection::Unix(accepted), Arc::default());
        let (mut sniffed, _) = SniffedStream::first_bytes(stream, Duration::from_secs(60))
            .await
            .unwrap();
        sniffed.headers = Some(Arc::new(Activity::new(None, false)));

        for expected in sent.chunks(1000) {
            let mut buffer = [0; 1000];
            let bytes = sniffed.read(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..bytes], expected);
            sniffed.flush().await.unwrap();
        }
    }
}
