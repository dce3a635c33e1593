//! Follows one request of a client, whichever API it came through.
//!
//! The router runs each request with a [`Trace`] as a task-local value. The functions that check permissions add the user and
//! the key, so no handler has to. When the trace is dropped, the request is counted, and logged if it was slow.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::USER_AGENT;
use http::{Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use kvorum_model::{Command, RequestOp, TxnRequest};
use kvorum_proto::kvorum::v1 as pb;
use tonic::Status;
use tonic::body::Body;

use super::open_stream::{ConnectionTotals, OpenStream};
use super::sampling::Recent;
use super::top::{Counts, NAME_BYTES_MAX, Names};
use super::{Activity, now_ms, slow};
use crate::limits::ledger::{Claim, Resource};
use crate::methods::{HttpCall, Traced};
use crate::mutex::lock;
use crate::port::ClientAddress;

/// More of a user agent is not kept, in bytes.
const AGENT_BYTES_MAX: usize = 80;
/// A connection with more requests in progress is the first to be refused in an overload.
const UNCROWDED_REQUESTS_MAX: usize = 16;

tokio::task_local! {
    /// Boxed, because it is moved twice for each poll.
    static TRACE: Box<RefCell<Trace>>;
}

/// One connection of a client.
pub(crate) struct Client {
    activity: Arc<Activity>,
    /// Requests that take longer than this are logged; zero disables the logging.
    slow_request: Duration,
    address: Arc<str>,
    /// The host and the user agent.
    name: Arc<str>,
    totals: Arc<ConnectionTotals>,
    recent: Recent,
    /// The number of requests in progress.
    open: Arc<AtomicUsize>,
}

impl Client {
    /// The client of a connection's first request.
    pub fn of<B>(
        request: &Request<B>,
        activity: Arc<Activity>,
        slow_request: Duration,
        open: Arc<AtomicUsize>,
    ) -> Client {
        let ClientAddress(address) = request.extensions().get().cloned().unwrap_or_default();
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
        let agent = request
            .headers()
            .get(USER_AGENT)
            .and_then(|agent| agent.to_str().ok());
        let agent = agent.map_or("", |agent| &agent[..agent.len().min(AGENT_BYTES_MAX)]);
        let name: Arc<str> = format!("{host} {agent}").trim().into();
        let totals = Arc::new(ConnectionTotals::new(&activity.ledger, &name));
        Client {
            activity,
            slow_request,
            address,
            name,
            totals,
            recent: Recent::default(),
            open,
        }
    }

    /// See [`Recent::weight`].
    #[inline]
    fn weight(&self, bytes: u64, now: Instant) -> u64 {
        let (weight, is_sampling) = (self.recent.weight(bytes, now), &self.activity.is_sampling);
        // Only a store would move the flag between the caches of the threads.
        if weight != 1 && !is_sampling.load(Ordering::Relaxed) {
            is_sampling.store(true, Ordering::Relaxed);
        }
        weight
    }

    fn count(&self, user: &str, key: &[u8], counts: Counts, weight: u64, took: Option<Duration>) {
        let names = Names {
            client: &self.name,
            connection: &self.address,
            user,
            key,
        };
        let mut top = lock(&self.activity.top);
        top.add(names, counts, weight);
        if let Some(took) = took {
            top.add_duration(counts.writes > 0, took, weight);
        }
    }
}

/// What is known of one request.
pub(crate) struct Trace {
    client: Arc<Client>,
    call: HttpCall,
    traced: Traced,
    started: Instant,
    user: String,
    key: Bytes,
    bytes: u64,
    /// When the request was ready to be proposed, if it writes.
    proposed: Option<Instant>,
    barrier: Duration,
    is_answered: bool,
    stream: Option<Arc<OpenStream>>,
}

impl Trace {
    pub fn new(client: Arc<Client>, call: HttpCall, traced: Traced) -> Trace {
        Trace {
            client,
            call,
            traced,
            started: Instant::now(),
            user: String::new(),
            key: Bytes::new(),
            bytes: 0,
            proposed: None,
            barrier: Duration::ZERO,
            is_answered: false,
            stream: None,
        }
    }

    /// Runs `answering` with this trace. It must pass its response through [`answered`].
    pub fn over<F: Future>(self, answering: F) -> impl Future<Output = F::Output> {
        TRACE.scope(Box::new(RefCell::new(self)), answering)
    }

    /// Whether the time of the call is the client's choice.
    fn waits(&self) -> bool {
        self.traced == Traced::Untimed
    }

    #[cold]
    fn note_slow(&self, now: Instant, limit: Duration) {
        let (took, mut slow) = (now - self.started, lock(&self.client.activity.slow));
        let stage = match self.proposed {
            _ if 2 * self.barrier > took => slow.stall_during(self.started, now).unwrap_or("read index"),
            Some(at) if 2 * (now - at) > took => slow.stall_during(at, now).unwrap_or("replication"),
            None if !self.key.is_empty() => "read",
            // After a start, a request waits for a leader before it reaches its handler.
            _ => slow
                .stall_during(self.started, now)
                .filter(|stage| *stage == "election")
                .unwrap_or("other"),
        };
        let request = pb::SlowRequest {
            member: String::new(),
            time_ms: now_ms(),
            took_ms: took.as_millis() as u64,
            method: match self.call {
                HttpCall::Method(service, method) => format!("/{service}/{method}"),
                HttpCall::Route(method, path) => format!("{method} {path}"),
            },
            client: self.client.address.to_string(),
            user: self.user.clone(),
            key: cut(&self.key),
            bytes: self.bytes,
            stage: stage.to_owned(),
            is_abandoned: !self.is_answered,
        };
        let omitted = slow.add(request.clone(), now);
        drop(slow);
        if let Some(omitted) = omitted {
            slow::log(&request, limit, omitted);
        }
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let (now, limit) = (Instant::now(), self.client.slow_request);
        let took = now - self.started;
        let (is_write, is_timed) = (self.proposed.is_some(), !self.key.is_empty() && !self.waits());
        if is_timed {
            self.client.activity.served[usize::from(is_write)].fetch_add(1, Ordering::Relaxed);
        }
        if let weight @ 1.. = self.client.weight(self.bytes, now) {
            let counts = Counts {
                calls: 1,
                writes: u64::from(is_write),
                bytes: self.bytes,
            };
            self.client
                .count(&self.user, &self.key, counts, weight, is_timed.then_some(took));
        }
        if took > limit && !limit.is_zero() && !self.waits() {
            self.note_slow(now, limit);
        }
    }
}

/// A copy of the start of a key, which keeps no request in memory.
pub(crate) fn cut(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(NAME_BYTES_MAX)])
}

/// Changes the trace of the present request, if there is one.
#[inline]
fn with<T>(change: impl FnOnce(&mut Trace) -> T) -> Option<T> {
    TRACE.try_with(|trace| change(&mut trace.borrow_mut())).ok()
}

/// The address of the present request's client; empty if it is not known.
pub fn client() -> Arc<str> {
    with(|trace| trace.client.address.clone()).unwrap_or_default()
}

/// Counts the present request as a stream, for the user that is known so far. All calls return the same stream.
pub(crate) fn stream() -> Arc<OpenStream> {
    let listed = with(|trace| {
        let client = &trace.client;
        let ledger = &client.activity.ledger;
        let open = || Arc::new(OpenStream::new(client.totals.clone(), ledger, &client.name));
        let stream = trace.stream.get_or_insert_with(open).clone();
        if !trace.user.is_empty() {
            stream.set_user(&trace.user);
        }
        stream
    });
    listed.unwrap_or_else(|| Arc::new(OpenStream::unlisted()))
}

/// Counts a token of `user` for the present request's client.
pub(crate) fn claim_token(user: &str) -> Option<Claim> {
    with(|trace| {
        let ledger = &trace.client.activity.ledger;
        ledger.claim(Resource::Tokens, &trace.client.name, user, 1)
    })
}

/// Makes `call` a further request of the present request's client, so that it can run in another task.
pub fn for_same_client<F: Future>(call: F) -> impl Future<Output = F::Output> {
    let trace = with(|trace| Trace::new(trace.client.clone(), trace.call, Traced::Untimed));
    let call = Box::pin(call);
    async move {
        match trace {
            Some(trace) => trace.over(call).await,
            None => call.await,
        }
    }
}

/// A number that tells the present request's connection from the other open ones; 0 if it is not known.
pub(crate) fn connection() -> usize {
    with(|trace| Arc::as_ptr(&trace.client).addr()).unwrap_or(0)
}

/// Whether the present request's connection has many requests in progress.
#[cold]
pub(crate) fn is_crowded() -> bool {
    with(|trace| trace.client.open.load(Ordering::Relaxed) > UNCROWDED_REQUESTS_MAX).unwrap_or(false)
}

pub(crate) fn note_user(user: &str) {
    with(|trace| user.clone_into(&mut trace.user));
}

pub(crate) fn note_barrier(took: Duration) {
    with(|trace| trace.barrier += took);
}

/// The request reads this key, or a range that begins with it. The first key counts.
pub(crate) fn note_key(key: &Bytes) {
    with(|trace| trace.key.is_empty().then(|| trace.key = key.clone()));
}

pub(crate) fn note_txn(txn: &TxnRequest) {
    if let Some(key) = first_key(txn) {
        note_key(key);
    }
}

/// The request proposes a command of this size.
pub(crate) fn note_write(command: &Command, bytes: usize) {
    let key = match command {
        Command::Put(put) => Some(&put.key),
        Command::DeleteRange(delete) => Some(&delete.range.key),
        Command::Txn(txn) => first_key(txn),
        _ => None,
    };
    with(|trace| {
        trace.bytes += bytes as u64;
        trace.proposed.get_or_insert_with(Instant::now);
        if let Some(key) = key.filter(|_| trace.key.is_empty()) {
            trace.key = key.clone();
        }
    });
}

fn first_key(txn: &TxnRequest) -> Option<&Bytes> {
    let of_operations = txn
        .success
        .iter()
        .chain(&txn.failure)
        .find_map(|operation| match operation {
            RequestOp::Range(range) => Some(&range.range.key),
            RequestOp::Put(put) => Some(&put.key),
            RequestOp::DeleteRange(delete) => Some(&delete.range.key),
            RequestOp::Txn(txn) => first_key(txn),
        });
    of_operations.or(txn.compare.first().map(|compare| &compare.range.key))
}

/// Counts the bytes of the response. Those of a stream are counted while it is sent.
pub(crate) fn answered(response: Response<Body>) -> Response<Body> {
    let bytes = response.body().size_hint().upper();
    let stream = with(|trace| {
        trace.is_answered = true;
        trace.bytes += bytes.unwrap_or(0);
        bytes
            .is_none()
            .then(|| (trace.client.clone(), trace.user.clone(), cut(&trace.key)))
    });
    match stream.flatten() {
        Some((client, user, key)) => response.map(|body| {
            Body::new(Counted {
                body,
                client,
                user,
                key,
            })
        }),
        None => response,
    }
}

/// A body of unknown length.
struct Counted {
    body: Body,
    client: Arc<Client>,
    user: String,
    key: Bytes,
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(bytes) = frame.data_ref().map(|data| data.len() as u64)
            && let weight @ 1.. = self.client.weight(bytes, Instant::now())
        {
            let counts = Counts {
                bytes,
                ..Counts::default()
            };
            self.client.count(&self.user, &self.key, counts, weight, None);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
