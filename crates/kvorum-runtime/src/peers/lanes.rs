//! Runs a lane, which is one of the two connections to a peer: connects, sends the queued messages, and reconnects
//! after a failure.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvorum_api::metrics::{Metrics, PeerMetrics};
use kvorum_datadir::InputSender;
use kvorum_proto::kvorum::v1::Frame;
use kvorum_raft::{MessageBody, Token};
use kvorum_replica::peers::Dialer;
use kvorum_replica::{Input, Lane, PeerBody, PeerMessage};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::peers::dial::{PINGS, ROUND_TRIP_TIMEOUT, greet, no_reply, was_refused};
use crate::peers::frames::EncodedFrame;
use crate::peers::history::Compared;
use crate::peers::patience::Patience;
use crate::peers::{Shared, note_unsent};

/// Maximum number of frames that are passed to a connection but not written yet.
const FRAMES_MAX: usize = 256;

/// The messages to send on a lane. When the peer is unreachable, the replica is told which forwarded writes were never
/// sent, and which may have arrived.
pub(crate) struct Outbox {
    pub(crate) peer: u64,
    pub(crate) messages: mpsc::Receiver<PeerMessage>,
    /// The ID of the last forwarded write that was passed to the current connection, or 0.
    pub(crate) handed: Token,
    pub(crate) inbox: InputSender,
    pub(crate) peer_metrics: Arc<PeerMetrics>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Outbox {
    /// Waits for `event` while there is no connection. Drops any message that is queued meanwhile, and reports the peer
    /// as unreachable. Returns `None` if the peer was removed or its address changed.
    async fn closed_until<T>(&mut self, event: impl Future<Output = T>) -> Option<T> {
        let mut event = pin!(event);
        loop {
            tokio::select! {
                biased;
                outcome = &mut event => return Some(outcome),
                message = self.messages.recv() => self.report_unreachable(Some(message?)),
            }
        }
    }

    /// Drops `message` and all queued messages, and reports to the replica that the peer is unreachable.
    ///
    /// The report lists the forwarded writes that were never sent. It also contains `handed`, the ID of the last
    /// forwarded write that may have reached the peer.
    fn report_unreachable(&mut self, message: Option<PeerMessage>) {
        let waiting = std::iter::from_fn(|| self.messages.try_recv().ok());
        let unsent: Vec<PeerMessage> = message.into_iter().chain(waiting).collect();
        note_unsent(&self.metrics, &self.peer_metrics, &unsent);
        self.peer_metrics.forget_heartbeat();
        let unsent = unsent.iter().filter_map(PeerMessage::forward).collect();
        (self.inbox)(Input::Unreachable {
            peer: self.peer,
            handed: std::mem::take(&mut self.handed),
            unsent,
        });
    }
}

impl Drop for Outbox {
    /// Reports unsent writes to the replica. Runs when the peer is removed, its address changes, or this member stops.
    fn drop(&mut self) {
        // Otherwise a message that another thread queues after the report would vanish without one.
        self.messages.close();
        self.report_unreachable(None);
    }
}

/// Runs one lane until the peer is removed or its address changes.
pub(crate) async fn run_lane(
    shared: Arc<Shared>,
    mut dialer: Dialer,
    lane: Lane,
    mut outbox: Outbox,
    mut timeout: ResponseTimeout,
) {
    let id = outbox.peer;
    let mut patience = Patience::new(match (lane, shared.calls.timeouts.vote) {
        (Lane::Control, limit) if !limit.is_zero() => limit,
        _ => 2 * ROUND_TRIP_TIMEOUT,
    });
    while let Some(address) = dialer.address().map(str::to_owned) {
        // The peer may start while this attempt fails.
        let peer_start = shared.incoming.next_start_of(id);
        let opening = tokio::time::timeout(patience.limit(), open(&shared, id, &address, lane));
        let Some(opened) = outbox.closed_until(opening).await else {
            return;
        };
        if opened.is_err() {
            patience.grow();
        }
        match opened.unwrap_or_else(|_| Err(no_reply())) {
            Ok(stream) => {
                tracing::debug!(peer = %format_args!("{id:016x}"), address, ?lane, "connected to peer");
                dialer.connected();
                patience.reset();
                let _open = Open::new(&outbox.peer_metrics);
                // The set ends its task when the connection ends.
                let mut comparing = JoinSet::new();
                if let Some(channel) = stream.to_compare.clone() {
                    comparing.spawn(shared.clone().keep_comparing(channel));
                }
                match pump(stream, &mut outbox, &timeout).await {
                    Some(Interruption::Closed) => timeout.patience.reset(),
                    Some(Interruption::Unanswered) => timeout.patience.grow(),
                    None => return,
                }
                outbox.report_unreachable(None);
            }
            Err(status) => {
                shared.note_failure(id, &address, &status);
                shared.end_if_concluded();
                if !was_refused(&status) {
                    dialer.failed();
                } else if dialer.refused() && !shared.incoming.has_any(id) {
                    (shared.inbox)(Input::PeerRefused(id));
                }
            }
        }
        let pause = tokio::time::timeout(Duration::from_micros(dialer.pause()), peer_start);
        if outbox.closed_until(pause).await.is_none() {
            return;
        }
    }
}

/// Counts a connection as open in the metrics, until this value is dropped.
struct Open(Arc<PeerMetrics>);

impl Open {
    fn new(peer_metrics: &Arc<PeerMetrics>) -> Self {
        peer_metrics.open.fetch_add(1, Ordering::Relaxed);
        Open(peer_metrics.clone())
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An open stream to a peer. `frames` sends to the peer. `answers` is read only to detect a closed connection.
struct Opened {
    frames: mpsc::Sender<EncodedFrame>,
    answers: Streaming<Frame>,
    /// The connection, if histories are to be compared on it while it is open.
    to_compare: Option<Channel>,
}

async fn open(shared: &Arc<Shared>, id: u64, address: &str, lane: Lane) -> Result<Opened, Status> {
    // The TLS handshake may be silent for as long as an open connection. The caller limits the whole attempt.
    let channel = shared
        .calls
        .channel_within(address, PINGS.interval + PINGS.timeout)
        .await?;
    let compared = shared.compare(channel.clone()).await?;
    let to_compare = (lane == Lane::Control && compared == Compared::Alike).then(|| channel.clone());
    let (frames, receiver) = mpsc::channel(FRAMES_MAX);
    let hello = shared.links().hello(id);
    let (hello, answers) = greet(channel, hello, lane, &frames, receiver).await?;
    shared.note_opened(id, address, &hello)?;
    Ok(Opened {
        frames,
        answers,
        to_compare,
    })
}

/// The peer's responses to appends.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// The number of responses.
    count: AtomicU64,
    /// Raft's `prevLogIndex` of the last append that the peer responded to.
    prev: AtomicU64,
}

impl Answers {
    pub(crate) fn note(&self, prev: u64) {
        self.prev.store(prev, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the peer has responded to the append `ask` or to a later append.
    fn include(&self, ask: &Ask) -> bool {
        self.count.load(Ordering::Relaxed) > ask.before && self.prev.load(Ordering::Relaxed) >= ask.prev
    }
}

/// A sent append that waits for a response.
#[derive(Clone, Copy, Debug)]
struct Ask {
    deadline: Instant,
    /// Raft's `prevLogIndex` of the append.
    prev: u64,
    /// The number of responses that the peer had sent before this append.
    before: u64,
}

/// Limits how long a peer may take to respond to log entries.
pub(crate) struct ResponseTimeout {
    /// The time limit for each response; zero means no limit.
    pub(crate) patience: Patience,
    pub(crate) answers: Arc<Answers>,
}

impl ResponseTimeout {
    /// The deadline for the response to `message`, which is about to be sent. `None` if `message` is not an append, or
    /// if there is no time limit.
    fn after(&self, message: &PeerMessage) -> Option<Ask> {
        let PeerBody::Raft(raft) = &message.body else {
            return None;
        };
        match &raft.body {
            MessageBody::Append { prev, .. } if !self.patience.limit().is_zero() => Some(Ask {
                deadline: Instant::now() + self.patience.limit(),
                prev: prev.index,
                before: self.answers.count.load(Ordering::Relaxed),
            }),
            _ => None,
        }
    }
}

/// Tracks the response deadlines of appends with a single timer. The timer runs for `watched`, and then for `newest`,
/// the last append sent. The appends in between need no timer, because a response also counts for all earlier appends.
#[derive(Default)]
struct Unanswered {
    watched: Option<Ask>,
    newest: Option<Ask>,
}

impl Unanswered {
    fn sent(&mut self, ask: Option<Ask>) {
        self.newest = ask.or(self.newest);
        self.watched = self.watched.or(ask);
    }

    /// Called at the deadline of the `watched` append. Returns `true` if the peer has not responded to that append.
    /// Otherwise, `newest` becomes `watched`, unless the peer has responded to both.
    fn is_over(&mut self, answers: &Answers) -> bool {
        if self.watched.take().is_some_and(|ask| !answers.include(&ask)) {
            return true;
        }
        self.watched = self.newest.take().filter(|ask| !answers.include(ask));
        false
    }
}

/// Why a lane needs a new connection.
enum Interruption {
    Closed,
    /// The [`ResponseTimeout`] has expired.
    Unanswered,
}

/// Sends messages. Returns `Some` if the connection has ended or must be reopened, and `None` if the peer was removed
/// or its address changed.
async fn pump(mut stream: Opened, outbox: &mut Outbox, timeout: &ResponseTimeout) -> Option<Interruption> {
    let mut unanswered = Unanswered::default();
    loop {
        let deadline = async {
            match unanswered.watched {
                Some(ask) => tokio::time::sleep_until(ask.deadline.into()).await,
                None => std::future::pending().await,
            }
        };
        // Reserve capacity on the connection first, so that cancelling this future cannot lose a message.
        let next = async {
            let place = stream.frames.reserve().await.ok()?;
            Some((place, outbox.messages.recv().await))
        };
        tokio::select! {
            // Check for a closed connection before taking the next message, which can then still be reported as unsent.
            biased;
            () = deadline => {
                if unanswered.is_over(&timeout.answers) {
                    tracing::info!(
                        "no answer to log entries for {:?}: reopening the connection",
                        timeout.patience.limit()
                    );
                    return Some(Interruption::Unanswered);
                }
            }
            answer = stream.answers.message() => {
                if !matches!(answer, Ok(Some(_))) {
                    return Some(Interruption::Closed);
                }
            }
            next = next => {
                let Some((place, message)) = next else {
                    return Some(Interruption::Closed);
                };
                let message = message?;
                outbox.handed = message.forward().unwrap_or(outbox.handed);
                unanswered.sent(timeout.after(&message));
                let frame = EncodedFrame::message(&message);
                outbox.peer_metrics.sent_bytes.add(frame.payload_bytes as u64);
                place.send(frame);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(prev: u64, answers: &Answers) -> Option<Ask> {
        Some(Ask {
            deadline: Instant::now(),
            prev,
            before: answers.count.load(Ordering::Relaxed),
        })
    }

    /// A response to the first of two appends must not end the wait for the second: the peer may hang in between.
    #[test]
    fn the_answer_to_one_append_is_none_to_the_next() {
        let answers = Answers::default();
        let mut unanswered = Unanswered::default();
        unanswered.sent(ask(4, &answers));
        unanswered.sent(ask(5, &answers));
        answers.note(4);
        assert!(!unanswered.is_over(&answers), "the first was answered");
        assert!(unanswered.is_over(&answers), "the second was not");

        let mut unanswered = Unanswered::default();
        unanswered.sent(ask(6, &answers));
        unanswered.sent(None);
        unanswered.sent(ask(7, &answers));
        answers.note(7);
        assert!(
            !unanswered.is_over(&answers),
            "an answer counts for all earlier appends"
        );
        assert!(unanswered.watched.is_none());
    }

    #[test]
    fn an_old_answer_does_not_count_for_an_append_that_is_sent_again() {
        let answers = Answers::default();
        answers.note(9);
        let mut unanswered = Unanswered::default();
        unanswered.sent(ask(9, &answers));
        assert!(unanswered.is_over(&answers));
    }
}
