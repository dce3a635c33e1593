//! Writes server-sent events, as the HTML standard defines them, no faster than the client reads.
//!
//! The data of an event is one line of JSON, which leaves in small pieces or shared frames. Its ID follows it, so even a careless client never
//! resumes after an event that it has received only in part.

use std::time::Duration;

use bytes::Bytes;
use kvorum_model::{KeyValue, Revision};
use tokio::sync::mpsc;
use tonic::Status;

use super::bookmark::Bookmark;
use super::{Failure, json};

/// The text is sent as soon as it has this many bytes.
const FLUSH_BYTES: usize = 4 * 1024;
/// Many keys leave in so many larger pieces, or in more of the largest size. Each piece costs a system call at both ends.
const PIECES_OF_KEYS: usize = 32;
const FLUSH_BYTES_MAX: usize = 60 * 1024;
/// Tells an `EventSource` to reconnect after a second.
const PREAMBLE: &str = "retry: 1000\n\n";
/// How long the last event of a stream waits for its client.
const END_PATIENCE: Duration = Duration::from_secs(1);

/// The ID of the event `reset`. A client that resumes with it has only some of the present keys.
pub(super) const INCOMPLETE: &str = "incomplete";

/// The pieces of a response. An error breaks the response off.
pub(super) type Pieces = mpsc::Receiver<Result<Bytes, Status>>;

pub(super) struct Events {
    pieces: mpsc::Sender<Result<Bytes, Status>>,
    unsent: Vec<u8>,
    is_within_event: bool,
    /// Whether the response has [`kvorum_api::memory::WholeFrames`], so that a long text needs no pieces.
    has_whole_frames: bool,
}

impl Events {
    pub(super) fn new(has_whole_frames: bool) -> (Events, Pieces) {
        let (sender, pieces) = mpsc::channel(1);
        let events = Events {
            pieces: sender,
            unsent: PREAMBLE.into(),
            is_within_event: false,
            has_whole_frames,
        };
        (events, pieces)
    }

    /// Completes when the client has disconnected.
    pub(super) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let pieces = self.pieces.clone();
        async move { pieces.closed().await }
    }

    /// Announces the present keys.
    pub(super) fn reset(&mut self, reason: &str) {
        self.begin("reset", &format!(r#""reason":"{reason}""#));
        self.finish(Some(INCOMPLETE));
    }

    /// Sends some of the present keys, whose memory the caller has reserved. The pieces grow with that reservation, and stay far below it.
    pub(super) async fn keys(&mut self, kvs: &[KeyValue]) {
        let bytes: usize = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let flush_bytes = (bytes / PIECES_OF_KEYS).clamp(FLUSH_BYTES, FLUSH_BYTES_MAX);
        for kv in kvs {
            self.begin("key", "");
            for text in json::record(kv) {
                self.unsent.extend_from_slice(text.as_bytes());
                if self.unsent.len() >= flush_bytes {
                    self.flush().await;
                }
            }
            self.finish(None);
        }
    }

    /// Says that the client's copy is that of a revision. `name` is `ready` or `heartbeat`.
    pub(super) fn mark(&mut self, name: &str, bookmark: Bookmark) {
        self.begin(name, &format!(r#""revision":{}"#, bookmark.revision));
        self.finish(Some(&bookmark.to_string()));
    }

    /// Keeps the timeouts of a client and its proxies from running out. A comment is no event, so it says nothing about the copy.
    pub(super) fn comment(&mut self, text: &str) {
        self.push(&[": ", text, "\n\n"]);
    }

    /// Adds the [JSON of some changes](super::changes) to the event of their revision, which begins with the first ones.
    pub(super) async fn changes(&mut self, revision: Revision, text: Bytes) {
        match self.is_within_event {
            true => self.push(&[","]),
            false => self.begin("change", &format!(r#""revision":{revision},"changes":["#)),
        }
        if self.has_whole_frames && text.len() > FLUSH_BYTES {
            self.flush().await;
            // As in `flush`, the text is dropped if there is no client.
            drop(self.pieces.send(Ok(text)).await);
        } else {
            self.write(&text).await;
        }
    }

    /// Ends the event of a revision, after its last [changes](Events::changes).
    pub(super) fn finish_revision(&mut self, bookmark: Bookmark) {
        assert!(self.is_within_event, "a revision has at least one change");
        self.push(&["]"]);
        self.finish(Some(&bookmark.to_string()));
    }

    /// Sends all text so far. A caller that is canceled here loses none of it.
    pub(super) async fn flush(&mut self) {
        if self.unsent.is_empty() {
            return;
        }
        // Without a client, the text is dropped, and the owner of the stream learns that from `closed`.
        let place = self.pieces.reserve().await;
        let text = std::mem::take(&mut self.unsent);
        if let Ok(place) = place {
            place.send(Ok(text.into()));
        }
    }

    /// Ends the stream, and tells the client why. Half an event cannot be taken back, so the response then breaks off.
    pub(super) async fn end(self, failure: &Failure) {
        let last = match self.is_within_event {
            true => Err(Status::unavailable("the stream ended within an event")),
            false => Ok([self.unsent, end_event(failure).into_bytes()].concat().into()),
        };
        // A client that does not read gets no reason.
        drop(self.pieces.send_timeout(last, END_PATIENCE).await);
    }

    fn begin(&mut self, name: &str, fields: &str) {
        self.is_within_event = true;
        self.push(&["event: ", name, "\ndata: {", fields]);
    }

    fn finish(&mut self, id: Option<&str>) {
        self.push(&["}\n"]);
        if let Some(id) = id {
            self.push(&["id: ", id, "\n"]);
        }
        self.push(&["\n"]);
        self.is_within_event = false;
    }

    fn push(&mut self, texts: &[&str]) {
        for text in texts {
            self.unsent.extend_from_slice(text.as_bytes());
        }
    }

    /// Sends copies: a slice in the HTTP library would keep all of `text` in memory, even after its stream was ended.
    async fn write(&mut self, text: &[u8]) {
        for piece in text.chunks(FLUSH_BYTES) {
            self.unsent.extend_from_slice(piece);
            if self.unsent.len() >= FLUSH_BYTES {
                self.flush().await;
            }
        }
    }
}

/// A whole stream that only says why it ends.
pub(super) fn only_end(failure: &Failure) -> String {
    PREAMBLE.to_owned() + &end_event(failure)
}

fn end_event(failure: &Failure) -> String {
    format!("event: end\ndata: {}\n\n", failure.to_json(false))
}
