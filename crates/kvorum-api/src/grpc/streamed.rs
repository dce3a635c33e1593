//! Wraps response streams to count them in the metrics. If the caller requires a leader, the stream ends after three
//! election timeouts without a leader.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio_stream::Stream;
use tonic::{Code, Response, Status};

use crate::activity::open_stream::OpenStream;
use crate::activity::trace;
use crate::errors::Cause;
use crate::member::MemberApi;
use crate::methods::rpc::Rpc;
use crate::metrics::{Call, Metrics};
use crate::replica::handle::ReplicaHandle;

/// A stream that requires a leader ends after this many election timeouts without one (etcd's `maxNoLeaderCnt`).
pub(super) const LEADERLESS_ELECTION_TIMEOUTS: u32 = 3;

/// A response stream. Dropping it early counts the RPC as canceled.
pub struct Streamed<S> {
    answers: S,
    metrics: Arc<Metrics>,
    method: Rpc,
    started: Instant,
    /// Completes when no leader has been known for three election timeouts. `None` if the caller does not require a
    /// leader.
    leaderless: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Whether the items are messages, and not pieces of one message.
    has_messages: bool,
    is_over: bool,
    /// `None` for the pieces of a unary call.
    _open: Option<Arc<OpenStream>>,
}

impl MemberApi {
    /// Opens a stream of answers, and counts the call and its messages in the metrics.
    pub async fn streamed<S>(
        &self,
        method: Rpc,
        requires_leader: bool,
        open: impl Future<Output = Result<S, Status>>,
    ) -> Result<Response<Streamed<S>>, Status> {
        let call = self.metrics.begin_call(method);
        let answers = match open.await {
            Ok(answers) => answers,
            Err(status) => return call.end(Err(status)),
        };
        let leaderless = requires_leader.then(|| {
            let api = self.clone();
            Box::pin(async move { leaderless(&api).await }) as Pin<Box<dyn Future<Output = ()> + Send>>
        });
        Ok(Response::new(Streamed {
            answers,
            metrics: self.metrics.clone(),
            method,
            started: call.goes_on(),
            leaderless,
            has_messages: true,
            _open: Some(trace::stream()),
            is_over: false,
        }))
    }

    /// Ends a unary `call` when the last of `pieces` is taken, or with their first error.
    pub fn ending_with<S>(&self, call: Call<'_>, pieces: S) -> Streamed<S> {
        Streamed {
            answers: pieces,
            metrics: self.metrics.clone(),
            method: call.method(),
            started: call.goes_on(),
            leaderless: None,
            has_messages: false,
            _open: None,
            is_over: false,
        }
    }
}

impl<S> Streamed<S> {
    fn finish(&mut self, code: Code) {
        if !std::mem::replace(&mut self.is_over, true) {
            self.metrics.finish(self.method, self.started, code);
        }
    }
}

impl<S, T> Stream for Streamed<S>
where
    S: Stream<Item = Result<T, Status>> + Unpin,
{
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let next = match Pin::new(&mut self.answers).poll_next(context) {
            Poll::Ready(next) => next,
            Poll::Pending => {
                let leaderless = self.leaderless.as_mut();
                match leaderless.map(|leaderless| leaderless.as_mut().poll(context)) {
                    Some(Poll::Ready(())) => Some(Err(Cause::NoLeader.of_read().into())),
                    _ => return Poll::Pending,
                }
            }
        };
        match &next {
            Some(Ok(_)) if self.has_messages => self.metrics.note_sent(self.method),
            Some(Ok(_)) => {}
            Some(Err(status)) => self.finish(status.code()),
            None => self.finish(Code::Ok),
        }
        Poll::Ready(next)
    }
}

impl<S> Drop for Streamed<S> {
    fn drop(&mut self) {
        self.finish(Code::Cancelled);
    }
}

/// The timeout that the cluster has agreed on, or the default until it has one.
pub(super) fn election_timeout_of(replica: &ReplicaHandle) -> Duration {
    match replica.status().cluster.election_timeout_ms {
        0 => kvorum_options::MemberOptions::default().raft.election_timeout,
        ms => Duration::from_millis(ms),
    }
}

/// Returns when no leader has been known for three election timeouts, counted from this call at the earliest.
pub async fn leaderless(api: &MemberApi) {
    let mut changes = api.handle.leaderless_since();
    loop {
        changes
            .wait_for(Option::is_some)
            .await
            .map(drop)
            .expect("the handle keeps the sender");
        let patience = election_timeout_of(&api.handle) * LEADERLESS_ELECTION_TIMEOUTS;
        if tokio::time::timeout(patience, changes.changed()).await.is_err() {
            return;
        }
    }
}
