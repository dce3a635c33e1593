//! The memory that clients can multiply, and its limits.
//!
//! | what | limit | at the limit |
//! |---|---|---|
//! | records that are read for responses, and encoded responses | `range-bytes-max` | reads wait |
//! | response data in the HTTP library | a sixteenth of that | responses leave in small pieces |
//! | long answers of JSON streams, each of which is one HTTP chunk | half of that | streams wait |
//! | watch events in the hub, and those on their way out | a quarter of that, each | watchers lag |
//! | the JSON of recent changes, for streams that come later | an eighth of that | the oldest is dropped |
//! | output in the kernel's sockets | a quarter of that | stalled clients are disconnected |
//! | requests in progress, beyond the first few of a connection | three quarters of that | the connections with the most are refused |
//! | the buffers of streams that have received a large request | the same budget | such a stream is ended |
//! | renewals, unlocks and revocations that this budget refuses, beyond the first few | 1/32 of that | the same |
//! | request bodies that are arriving | `write-bytes-max` | a connection's only one displaces others; the rest are refused |
//! | the decoded operations of transactions that have many | `write-bytes-max` | such transactions wait |
//! | writes; the callers' copies of them | `write-bytes-max` ([`crate::memory::write_budget`]), each | writes are refused |
//! | connections | `connections-max` | idle connections are closed |
//!
//! The defaults of the three settings follow `memory-budget`. While memory is short, a response that holds some of it
//! is ended if its client does not read. So stalled clients delay others only briefly.

pub mod budget;
pub mod encodings;
mod sending;
pub mod stream_buffers;
mod uploads;
pub mod write_budget;
pub(crate) mod write_queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Response;
use tonic::body::Body;

pub(crate) use self::sending::Holders;
pub use self::sending::{PIECE_BYTES, WholeFrames};
use crate::limits::is_within_share;
use crate::memory::budget::{Budget, Reserved};
use crate::memory::encodings::Encodings;
use crate::prometheus::{Counter, Exposition};

/// Memory of a request in progress: its task, its state in the HTTP library, and one piece of its response.
const CALL_BYTES: usize = 8 * 1024;
/// The same for a request with a stream of responses, which has buffers in both directions.
const STREAM_BYTES: usize = 16 * 1024;
/// The number of requests that each connection may have in progress, whatever other connections do.
const CALLS_PER_CONNECTION: usize = 4;
/// Limits derived from a smaller `range-bytes-max` are those of this size.
const RESPONSE_BYTES_MIN: usize = 32 << 20;

/// The budgets for the requests of clients. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientMemory(Arc<Budgets>);

#[derive(Debug)]
struct Budgets {
    responses: Budget,
    unsent: Budget,
    chunks: Budget,
    events: Budget,
    calls: Budget,
    /// For the urgent calls that get nothing from `calls`.
    urgent: Budget,
    refused: Counter,
    socket_bytes_max: usize,
    encodings: Encodings,
}

impl ClientMemory {
    /// Derives all budgets from the one for responses.
    pub(crate) fn new(responses: Budget) -> Self {
        let bytes = responses.max().max(RESPONSE_BYTES_MIN);
        ClientMemory(Arc::new(Budgets {
            responses,
            unsent: Budget::new(bytes / 16),
            chunks: Budget::new(bytes / 2),
            events: Budget::new(bytes / 4),
            calls: Budget::new(bytes / 4 * 3),
            urgent: Budget::new(bytes / 32),
            refused: Counter::default(),
            socket_bytes_max: bytes / 4,
            encodings: Encodings::new(bytes / 8),
        }))
    }

    /// The budget for records that are read for responses, and for encoded responses.
    pub fn responses(&self) -> &Budget {
        &self.0.responses
    }

    /// The budget for the long frames of responses with [`WholeFrames`].
    pub fn chunks(&self) -> &Budget {
        &self.0.chunks
    }

    /// The budget for watch events that have left the hub.
    pub fn events(&self) -> &Budget {
        &self.0.events
    }

    /// The limit for the kernel's memory, which the port enforces: [`crate::port::HttpLimits::queued_bytes_max`].
    pub fn socket_bytes_max(&self) -> usize {
        self.0.socket_bytes_max
    }

    /// The JSON that streams share.
    pub fn encodings(&self) -> &Encodings {
        &self.0.encodings
    }

    /// The budget for requests in progress, streams included.
    pub(crate) fn calls(&self) -> &Budget {
        &self.0.calls
    }

    pub(crate) fn note_refusal(&self) {
        self.0.refused.add_one();
    }

    /// Counts a request in progress; `None` if there are too many. `open` counts those of its connection.
    pub(crate) fn admit(&self, open: &Arc<AtomicUsize>, is_stream: bool) -> Option<Admitted> {
        Admitted::within(&self.0.calls, open, is_stream)
    }

    /// Gives an urgent call that [`Self::admit`] has refused a second chance, by the same rule. `open` counts only the calls
    /// that were admitted here, so the watches and lock waiters of a connection never cost it a lease.
    pub(crate) fn admit_urgent(&self, open: &Arc<AtomicUsize>, is_stream: bool) -> Option<Admitted> {
        Admitted::within(&self.0.urgent, open, is_stream)
    }

    /// Counts the body of a response until it is sent. [`crate::grpc::routes`] does this for all responses; call it only for
    /// data that leaves in another way, such as through a websocket.
    pub fn send(&self, response: Response<Body>) -> Response<Body> {
        sending::counted(self, response, None)
    }

    pub(crate) fn send_admitted(&self, response: Response<Body>, admitted: Admitted) -> Response<Body> {
        sending::counted(self, response, Some(admitted))
    }

    /// Adds the metrics of the budgets.
    pub fn render(&self, page: &mut Exposition) {
        let Budgets {
            responses,
            unsent,
            chunks,
            events,
            calls,
            urgent,
            refused,
            ..
        } = &*self.0;
        let budgets = [
            ("responses", responses),
            ("unsent", unsent),
            ("chunks", chunks),
            ("events", events),
            ("requests", calls),
            ("urgent", urgent),
        ];
        let mut family = page.gauge(
            "kvorum_client_memory_bytes",
            "Memory in use for clients, in bytes.",
        );
        for (name, budget) in budgets {
            family.sample(&[("use", name)], budget.used() as u64);
        }
        let mut family = page.gauge(
            "kvorum_client_memory_limit_bytes",
            "Limit of the memory for clients, in bytes.",
        );
        for (name, budget) in budgets {
            family.sample(&[("use", name)], budget.max() as u64);
        }
        page.counter(
            "kvorum_memory_waits_total",
            "Times that a response waited for memory.",
        )
        .sample(&[], responses.waits() + chunks.waits());
        page.counter(
            "kvorum_stalled_responses_ended_total",
            "Responses ended because memory was short and their clients did not read.",
        )
        .sample(
            &[],
            responses.holders().ended() + events.holders().ended() + chunks.holders().ended(),
        );
        page.counter(
            "kvorum_requests_refused_total",
            "Requests refused because too many were in progress.",
        )
        .sample(&[], refused.get());
    }
}

/// Counts a request as in progress until it is dropped.
#[derive(Debug)]
pub(crate) struct Admitted(Arc<AtomicUsize>, Option<Reserved>);

impl Admitted {
    /// Admits the first few requests of a connection, and further ones within its share of `budget`.
    #[inline]
    fn within(budget: &Budget, open: &Arc<AtomicUsize>, is_stream: bool) -> Option<Admitted> {
        let mut admitted = Admitted(open.clone(), None);
        let held = open.fetch_add(1, Ordering::Relaxed);
        if held >= CALLS_PER_CONNECTION {
            // Streams stay open for long, so they must leave room for other requests.
            let (bytes, kept_bytes) = match is_stream {
                true => (STREAM_BYTES, budget.max() / 8),
                false => (CALL_BYTES, 0),
            };
            if !is_within_share(held * bytes, budget.free().saturating_sub(kept_bytes)) {
                return None;
            }
            admitted.1 = Some(budget.reserve(bytes)?);
        }
        Some(admitted)
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAMS: bool = true;
    const UNARY: bool = false;

    fn fill(budget: &Budget, open: &Arc<AtomicUsize>, is_stream: bool) -> Vec<Admitted> {
        std::iter::from_fn(|| Admitted::within(budget, open, is_stream)).collect()
    }

    #[test]
    fn a_crowded_connection_is_refused_and_another_is_not() {
        let memory = ClientMemory::new(Budget::new(RESPONSE_BYTES_MIN));
        let (crowded, other) = (Arc::default(), Arc::default());
        let fill = |open, is_stream| fill(memory.calls(), open, is_stream);
        let streams = fill(&crowded, STREAMS);
        assert_eq!(streams.len(), 1199);
        assert!(fill(&other, STREAMS).len() > 100);

        let calls = fill(&crowded, UNARY);
        assert!(calls.len() > 100 && fill(&other, UNARY).len() > 100);
        assert_eq!(fill(&other, STREAMS).len(), CALLS_PER_CONNECTION);
        drop((streams, calls));
        assert_eq!((memory.0.calls.used(), crowded.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn connections_that_leak_renewal_streams_can_unlock_and_let_others_renew() {
        let memory = ClientMemory::new(Budget::new(RESPONSE_BYTES_MIN));
        let leaky: [Arc<AtomicUsize>; 20] = Default::default();
        let _streams = leaky.each_ref().map(|open| fill(&memory.0.urgent, open, STREAMS));

        assert!(memory.admit_urgent(&leaky[0], STREAMS).is_none());
        assert!(memory.admit_urgent(&leaky[0], UNARY).is_some());
        assert!(memory.admit_urgent(&Arc::default(), STREAMS).is_some());
    }
}
