//! Counts the kernel's memory for a connection, and ends the connection if its client has vanished, or does not read while that
//! memory is short.
//!
//! TCP's keepalive finds a vanished client only while nothing is queued, and a stream always has a heartbeat queued. The option
//! `TCP_USER_TIMEOUT` would also end a client that is merely slow to read. So a connection that has written looks at its
//! [`SendQueue`] until that is empty.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::port::STALL;
use crate::port::send_queue::{Ends, SendQueue};
use crate::port::sockets::{Connection, KEEPALIVE_PROBES, SILENCE_MAX};
use crate::port::traffic::Traffic;

/// Shorter than [`STALL`], so that those who have stalled for long are ended before one who has just begun to.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Why a connection ends.
#[derive(Debug, PartialEq, Eq)]
enum Fault {
    Vanished,
    Stalled,
}

impl Fault {
    fn of(queue: SendQueue, is_memory_short: bool) -> Option<Fault> {
        if queue.bytes == 0 {
            None
        } else if queue.since_acknowledgement >= SILENCE_MAX
            && u32::from(queue.unanswered) >= KEEPALIVE_PROBES
        {
            Some(Fault::Vanished)
        } else {
            (is_memory_short && queue.since_data >= STALL).then_some(Fault::Stalled)
        }
    }
}

/// A connection that fails with `TimedOut` at a [`Fault`]. One task must do both its reads and its writes.
pub(super) struct QueueLimited {
    stream: Connection,
    /// `None` for a Unix socket.
    ends: Option<Ends>,
    traffic: Arc<Traffic>,
    /// This connection's part of [`Traffic::queued_bytes`].
    counted_bytes: usize,
    /// The next check; `None` while the queue is known to be empty.
    check: Option<Pin<Box<Sleep>>>,
    /// Whether the last write had to wait, so that the client would get only a part of the output if the connection ended now.
    is_write_blocked: bool,
    is_flush_blocked: bool,
    /// The HTTP library can outlive a failed read, so every later wait fails too.
    has_failed: bool,
}

impl QueueLimited {
    pub(super) fn new(stream: Connection, traffic: Arc<Traffic>) -> Self {
        QueueLimited {
            ends: stream.ends(),
            stream,
            traffic,
            counted_bytes: 0,
            check: None,
            is_write_blocked: false,
            is_flush_blocked: false,
            has_failed: false,
        }
    }

    fn after_write(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.is_write_blocked = written.is_pending();
        let is_first = self.check.is_none();
        if is_first {
            self.check = Some(Box::pin(sleep(CHECK_INTERVAL)));
        }
        if is_first || written.is_pending() {
            self.check_when_due(context)?;
        }
        written
    }

    fn check_when_due(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while let Some(check) = &mut self.check
            && check.as_mut().poll(context).is_ready()
        {
            let queue = self.ends.and_then(queue_of).unwrap_or_default();
            self.count(queue.bytes);
            self.check = (queue.bytes > 0).then(|| Box::pin(sleep(CHECK_INTERVAL)));
            match Fault::of(queue, self.traffic.is_memory_short()) {
                None => continue,
                Some(Fault::Vanished) => self.traffic.vanished.add_one(),
                Some(Fault::Stalled) => self.traffic.note_stalled(),
            }
            // At once, so that no other connection is ended for the same bytes.
            self.count(0);
            (self.has_failed, self.check) = (true, None);
        }
        match self.has_failed {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        }
    }

    fn count(&mut self, bytes: usize) {
        let all = &self.traffic.queued_bytes;
        all.fetch_add(bytes, Ordering::Relaxed);
        all.fetch_sub(
            std::mem::replace(&mut self.counted_bytes, bytes),
            Ordering::Relaxed,
        );
    }
}

fn queue_of(ends: Ends) -> Option<SendQueue> {
    static WARNING: Once = Once::new();
    let queue = SendQueue::of(ends);
    if let Err(error) = &queue
        && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported)
    {
        WARNING.call_once(|| {
            tracing::warn!(
                "cannot ask the kernel about connections: {error}; its memory for stalled clients is not limited, and a \
                 vanished client may stay for 15 minutes (allow sockets of the family AF_NETLINK)"
            );
        });
    }
    queue.ok()
}

impl Drop for QueueLimited {
    fn drop(&mut self) {
        self.count(0);
        if self.has_failed || self.is_write_blocked || self.is_flush_blocked {
            self.stream.discard_unsent();
        }
    }
}

impl AsyncRead for QueueLimited {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_pending() {
            self.check_when_due(context)?;
        }
        read
    }
}

impl AsyncWrite for QueueLimited {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.after_write(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.after_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// TLS has a buffer of its own, so its writes wait here.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.is_flush_blocked = flushed.is_pending();
        if flushed.is_pending() {
            self.check_when_due(context)?;
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_stays_while_it_responds_unless_it_holds_scarce_memory() {
        let faults = |bytes, data_s, acknowledgement_s, unanswered| {
            let queue = SendQueue {
                bytes,
                since_data: Duration::from_secs(data_s),
                since_acknowledgement: Duration::from_secs(acknowledgement_s),
                unanswered,
            };
            [false, true].map(|is_memory_short| Fault::of(queue, is_memory_short))
        };
        let (stays, stalled) = ([None, None], [None, Some(Fault::Stalled)]);
        assert_eq!(faults(0, 600, 600, 0), stays, "idle");
        assert_eq!(faults(1 << 20, 2, 2, 1), stays, "far away");
        assert_eq!(faults(1000, 600, 110, 0), stalled, "paused, with rare probes");
        assert_eq!(faults(1000, 600, 230, 1), stalled, "a probe was lost");
        assert_eq!(faults(1000, 20, 50, 7), stalled, "a short outage");
        assert_eq!(faults(1000, 5, 60, 8)[0], Some(Fault::Vanished));
    }
}
