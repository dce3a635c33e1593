//! Keeps credentials off a plaintext connection until the server has shown that it speaks HTTP/2 without TLS.
//!
//! An HTTP/2 client sends its first request without waiting. If the user has only forgotten to ask for TLS, the password in that
//! request crosses the network before the server can refuse it. The check is made on the socket, because a channel reconnects by
//! itself.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Sizes and codes of RFC 9113.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const INADEQUATE_SECURITY: [u8; 4] = [0, 0, 0, 0x0c];

/// A server's first frame is much smaller than this.
const GREETING_BYTES_MAX: usize = 4096;

/// What the first bytes of a server say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Greeting {
    Incomplete,
    Accepts,
    /// The server requires TLS, speaks another protocol, or has closed the connection.
    Refuses,
}

impl Greeting {
    fn of(received: &[u8]) -> Greeting {
        let Some(header) = received.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Greeting::Incomplete;
        };
        if header[3] != SETTINGS || frame_bytes(header) > GREETING_BYTES_MAX {
            return Greeting::Refuses;
        }
        match received.get(frame_bytes(header)..) {
            None => Greeting::Incomplete,
            // A member's port with TLS sends both frames in one packet.
            Some(next) if is_demand_for_tls(next) => Greeting::Refuses,
            Some(_) => Greeting::Accepts,
        }
    }
}

/// The size of a frame with its header.
fn frame_bytes(header: &[u8; FRAME_HEADER_BYTES]) -> usize {
    FRAME_HEADER_BYTES + u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize
}

fn is_demand_for_tls(frame: &[u8]) -> bool {
    // The error code follows the ID of the last stream.
    let code = frame.get(FRAME_HEADER_BYTES + 4..);
    code.is_some_and(|code| frame[3] == GOAWAY && code.starts_with(&INADEQUATE_SECURITY))
}

/// A client's plaintext connection. While `has_credentials` is set, only the client's preface and settings leave before the server's
/// greeting. After a refusal nothing leaves, and the HTTP library reads the refusal as usual. One task must do both reads and writes.
pub(crate) struct AwaitsGreeting<S> {
    stream: S,
    has_credentials: Arc<AtomicBool>,
    greeting: Greeting,
    /// What has been sent of the client's preface and settings.
    opening: Vec<u8>,
    /// The first bytes of the server, until the HTTP library has read them.
    received: Vec<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> AwaitsGreeting<S> {
    pub(crate) fn new(stream: S, has_credentials: Arc<AtomicBool>) -> Self {
        AwaitsGreeting {
            stream,
            has_credentials,
            greeting: Greeting::Incomplete,
            opening: Vec::new(),
            received: Vec::new(),
        }
    }

    fn poll_greeting(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.greeting == Greeting::Incomplete {
            let mut bytes = vec![0; GREETING_BYTES_MAX];
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            self.received.extend_from_slice(buffer.filled());
            self.greeting = match buffer.filled() {
                [] => Greeting::Refuses,
                _ => Greeting::of(&self.received),
            };
            if self.greeting != Greeting::Incomplete {
                // Both a read and a write may have waited for this, and only one of them is being polled.
                context.waker().wake_by_ref();
            }
        }
        Poll::Ready(Ok(()))
    }

    /// How many of the `next` bytes belong to the client's preface and settings.
    fn opening_bytes_in(&self, next: &[u8]) -> usize {
        let sent = self.opening.iter().chain(next).copied();
        let header: Vec<u8> = sent.skip(PREFACE_BYTES).take(FRAME_HEADER_BYTES).collect();
        let settings_bytes = header.first_chunk().map_or(FRAME_HEADER_BYTES, frame_bytes);
        (PREFACE_BYTES + settings_bytes - self.opening.len()).min(next.len())
    }

    fn poll_write_early(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let opening_bytes = self.opening_bytes_in(bytes);
        let allowed = match self.has_credentials.load(Ordering::Acquire) {
            false => bytes,
            true if opening_bytes > 0 => &bytes[..opening_bytes],
            true => {
                ready!(self.poll_greeting(context))?;
                return Pin::new(self).poll_write(context, bytes);
            }
        };
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, allowed))?;
        self.opening
            .extend_from_slice(&bytes[..written.min(opening_bytes)]);
        Poll::Ready(Ok(written))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for AwaitsGreeting<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_greeting(context))?;
        if self.received.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let count = buffer.remaining().min(self.received.len());
        buffer.put_slice(self.received.drain(..count).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for AwaitsGreeting<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.greeting {
            Greeting::Incomplete => self.poll_write_early(context, bytes),
            Greeting::Refuses if self.has_credentials.load(Ordering::Acquire) => Poll::Ready(Ok(bytes.len())),
            Greeting::Accepts | Greeting::Refuses => Pin::new(&mut self.stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.greeting == Greeting::Accepts {
            return Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        }
        match slices.iter().find(|slice| !slice.is_empty()) {
            Some(first) => self.poll_write(context, first),
            None => Poll::Ready(Ok(0)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x02\0\0\0\0";
    const NO_SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";

    /// Whether the request reaches a server that reads the client's settings, and then sends `greeting`.
    async fn request_arrives(has_credentials: bool, greeting: &[u8]) -> bool {
        let (client, mut server) = tokio::io::duplex(1024);
        let mut client = AwaitsGreeting::new(client, Arc::new(has_credentials.into()));
        let call = async {
            client.write_all(&[OPENING, b"request"].concat()).await.unwrap();
            let mut read = Vec::new();
            client.read_to_end(&mut read).await.unwrap();
            assert_eq!(read, greeting);
            client.shutdown().await.unwrap();
        };
        let serve = async {
            server.read_exact(&mut [0; OPENING.len()]).await.unwrap();
            server.write_all(greeting).await.unwrap();
            server.shutdown().await.unwrap();
            let mut rest = Vec::new();
            server.read_to_end(&mut rest).await.unwrap();
            rest
        };
        tokio::join!(call, serve).1 == b"request"
    }

    #[tokio::test]
    async fn credentials_leave_only_after_a_greeting_in_plaintext() {
        assert!(request_arrives(true, NO_SETTINGS).await);
        let demand_for_tls = [NO_SETTINGS, b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0c"].concat();
        let tls_alert = b"\x15\x03\x01\0\x02\x02\x46";
        for refusal in [
            &demand_for_tls[..],
            tls_alert,
            b"HTTP/1.1 400 Bad Request\r\n",
            b"",
        ] {
            assert!(!request_arrives(true, refusal).await, "{refusal:?}");
        }
    }

    #[tokio::test]
    async fn request_without_credentials_waits_for_no_greeting() {
        assert!(request_arrives(false, b"").await);
    }
}
