//! The stream that keeps a client's copy of some keys right: the present keys, and then one event for each revision.
//!
//! Invariant: after each event with a revision, the client's copy equals the store at that revision. Whenever the stream cannot
//! continue from the client's last event, or a revision is too large for an event, it announces a reset and sends the present keys again.
//!
//! The stream ends if this member has no leader for three election timeouts, stops, or is no longer in the primary, and if the
//! user loses its permission. A member that is frozen cannot end it, so heartbeats let the client notice the silence.

use std::convert::Infallible;
use std::future::poll_fn;
use std::time::Duration;

use futures_util::StreamExt;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use kvorum_api::context::Context;
use kvorum_api::errors::Cause;
use kvorum_api::fair::for_this_connection;
use kvorum_api::grpc::streamed::leaderless;
use kvorum_api::member::MemberApi;
use kvorum_api::memory::WholeFrames;
use kvorum_api::memory::budget::Held;
use kvorum_api::port::http::Phase;
use kvorum_api::replica::watching::{MayWatch, StreamAnswers, StreamRequests};
use kvorum_api::rpc;
use kvorum_model::{Event, KeyRange, RangeRequest, Revision};
use kvorum_mvcc::watch::{LargeRevision, WatchOutput, WatchRequest};
use kvorum_proto::status_of;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::bookmark::Bookmark;
use super::call::Call;
use super::events::{Events, INCOMPLETE, only_end};
use super::keys::empty_key;
use super::{Answer, Failure, Kind, changes};
use crate::answers::holding;

const LAST_EVENT_ID: &str = "last-event-id";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The ID of a stream's only watcher.
const WATCH_ID: i64 = 1;

/// Where a stream continues.
#[derive(Clone, Copy)]
enum Next {
    /// With the present keys, for the reason that the client is told.
    Reset(&'static str),
    /// With the changes after this revision.
    After(Revision),
}

const COMPACTED: Next = Next::Reset("compacted");
const TOO_LARGE: Next = Next::Reset("large-change");

pub(super) async fn open(call: &Call<'_>) -> Answer {
    let api = call.api;
    let range = range_of(call)?;
    let last_id = last_id_of(call);
    let context = Context {
        require_leader: true,
        ..call.context.clone()
    };

    let whole_frames = WholeFrames::for_request(&call.head.extensions);
    let start = async {
        let may_watch = admit(api, &context, &range).await?;
        let (requests, answers) = api.watch.open_within(api.reads.memory().events());
        answers.accept_large();
        let (events, pieces) = Events::new(whole_frames.is_some());
        let stream = Stream {
            api: api.clone(),
            context,
            range,
            may_watch,
            requests,
            answers,
            events,
            has_caught_up: false,
        };
        tokio::spawn(for_this_connection(stream.run(first_step(api, &last_id))));
        Ok(ReceiverStream::new(pieces))
    };
    match api.streamed(rpc!("Watch/Watch"), false, start).await {
        Ok(pieces) => {
            let frames = pieces.into_inner().map(|piece| piece.map(Frame::data));
            let mut response = as_stream(Body::new(StreamBody::new(frames)));
            if let Some(whole_frames) = whole_frames {
                response.extensions_mut().insert(whole_frames);
            }
            // A client that does not read is disconnected when the memory for keys or for changes runs out.
            let memory = api.reads.memory();
            let response = holding(response, Some(Held::within(memory.responses())));
            Ok(holding(response, Some(Held::within(memory.events()))))
        }
        Err(status) => {
            let failure = Failure::from(status);
            // A browser's `EventSource` gives up for good after an error status, even after one during an election.
            let is_passing = matches!(failure.kind, Kind::Unavailable | Kind::Overloaded);
            match is_passing && !last_id.is_empty() {
                true => Ok(as_stream(Body::new(Full::from(only_end(&failure))))),
                false => Err(failure),
            }
        }
    }
}

fn range_of(call: &Call<'_>) -> Result<KeyRange, Failure> {
    match (call.query.bytes("prefix"), call.query.bytes("key")) {
        (Some(prefix), None) => Ok(KeyRange::prefix(&prefix)),
        (None, Some(key)) if key.is_empty() => Err(empty_key()),
        (None, Some(key)) => Ok(KeyRange::point(key)),
        _ => Err(Failure::invalid(
            "the stream needs exactly one of `prefix` and `key`",
        )),
    }
}

/// The header wins: an `EventSource` reconnects with its first URL, and has the newer ID in the header.
fn last_id_of(call: &Call<'_>) -> String {
    let header = call.head.headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let parameter = call.query.bytes("lastEventId");
    let id = header.map(HeaderValue::as_bytes).or(parameter.as_deref());
    String::from_utf8_lossy(id.unwrap_or_default()).into_owned()
}

fn read_of(range: &KeyRange) -> RangeRequest {
    RangeRequest {
        range: range.clone(),
        ..RangeRequest::default()
    }
}

/// Checks the permission, and waits until this member has all acknowledged writes, so that no copy goes back in time.
async fn admit(api: &MemberApi, context: &Context, range: &KeyRange) -> Result<MayWatch, Status> {
    api.handle.require_changes(true)?;
    api.prepare_read(context, |_| read_of(range).validate()).await?;
    let permitted = api.may_watch(context, range).await;
    permitted.map_err(|error| status_of(&error))
}

fn first_step(api: &MemberApi, last_id: &str) -> Next {
    match last_id {
        "" => Next::Reset("start"),
        INCOMPLETE => Next::Reset("interrupted"),
        id => match Bookmark::parse(id).filter(|bookmark| bookmark.is_known(api)) {
            Some(bookmark) => Next::After(bookmark.revision),
            None => Next::Reset("other-history"),
        },
    }
}

fn as_stream(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/event-stream; charset=utf-8"),
    );
    // nginx would otherwise hold events back until its buffer is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Waits until this member can no longer keep a copy up to date.
async fn end_of_service(api: MemberApi, accepts_stale: bool) -> Status {
    let mut phase = api.phase.clone();
    tokio::select! {
        () = leaderless(&api) => Cause::NoLeader.of_read().into(),
        why = api.handle.end_of_changes(true) => why,
        why = api.handle.stall_changed(false), if !accepts_stale => why,
        why = api.handle.demoted() => why,
        _ = phase.wait_for(|phase| *phase >= Phase::Draining) => Cause::Stopped.of_read().into(),
    }
}

struct Stream {
    api: MemberApi,
    context: Context,
    range: KeyRange,
    may_watch: MayWatch,
    requests: StreamRequests,
    answers: StreamAnswers,
    events: Events,
    /// Whether the client has once been sent all that this member had. Until then it gets no heartbeat: a client that fails at
    /// the same event after each reconnection must not take its copy for fresh.
    has_caught_up: bool,
}

impl Stream {
    async fn run(mut self, first: Next) {
        let closed = self.events.closed();
        let end = end_of_service(self.api.clone(), self.context.local);
        let failure = tokio::select! {
            biased;
            () = closed => return,
            why = end => why.into(),
            Err(failure) = self.serve(first) => failure,
        };
        self.events.end(&failure).await;
    }

    async fn serve(&mut self, mut next: Next) -> Result<Infallible, Failure> {
        loop {
            next = match next {
                // Boxed, so that a stream needs little memory while it waits for changes.
                Next::Reset(reason) => match Box::pin(self.send_present_keys(reason)).await {
                    Ok(revision) => Next::After(revision),
                    Err(failure) if failure.kind == Kind::Compacted => COMPACTED,
                    Err(failure) => return Err(failure),
                },
                Next::After(revision) => self.send_changes(revision).await?,
            };
        }
    }

    /// Returns the revision of the keys.
    async fn send_present_keys(&mut self, reason: &str) -> Result<Revision, Failure> {
        self.events.reset(reason);
        self.events.flush().await;

        let context = Context {
            deadline: self.api.handle.deadline(None),
            // This member has caught up at the start of the stream, and later changes follow the keys.
            local: true,
            in_parts: true,
            ..self.context.clone()
        };
        let list = self.api.read(&context, read_of(&self.range)).await?;
        let revision = list.revision();
        let mut parts = list.into_parts();
        while let Some(part) = parts.next().await {
            // The part keeps its memory reserved until it is dropped.
            let part = part?;
            self.events.keys(&part.seen.answer.kvs).await;
        }
        self.events.mark("ready", Bookmark::at(&self.api, revision));
        self.has_caught_up = true;
        Ok(revision)
    }

    /// Sends the changes after `revision`, until the stream needs a reset.
    async fn send_changes(&mut self, mut revision: Revision) -> Result<Next, Failure> {
        let request = WatchRequest {
            range: self.range.clone(),
            start_revision: revision + 1,
            watch_id: WATCH_ID,
            ..WatchRequest::default()
        };
        self.requests.create(self.may_watch.clone(), request).await;
        if !self.has_caught_up {
            self.requests.progress().await;
        }

        let mut heartbeats = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.events.flush().await;
            let outputs = tokio::select! {
                outputs = poll_fn(|context| self.answers.poll(context)) => outputs,
                _ = heartbeats.tick() => {
                    self.send_heartbeat(revision);
                    // The next heartbeat gets a newer ID, so that the client of a quiet prefix can resume after a compaction.
                    self.requests.progress().await;
                    continue;
                }
            };
            let mut outputs = outputs.ok_or_else(|| self.answers.failure())?.into_iter();
            while let Some(output) = outputs.next() {
                match output {
                    WatchOutput::Events { events, .. } => match self.send_events(events).await? {
                        Some(last) => revision = last,
                        None => return self.stop_watcher(outputs.collect()).await.map(|()| TOO_LARGE),
                    },
                    WatchOutput::Progress { revision: seen, .. } => {
                        revision = revision.max(seen);
                        if !std::mem::replace(&mut self.has_caught_up, true) {
                            self.send_heartbeat(revision);
                        }
                    }
                    WatchOutput::Created { .. } => {}
                    WatchOutput::Canceled { compact_revision, .. } if compact_revision > 0 => {
                        return Ok(COMPACTED);
                    }
                    WatchOutput::Canceled { reason, .. } => {
                        return Err(Failure::new(Kind::Overloaded, reason));
                    }
                }
            }
        }
    }

    fn send_heartbeat(&mut self, revision: Revision) {
        match self.has_caught_up {
            true => self.events.mark("heartbeat", Bookmark::at(&self.api, revision)),
            false => self.events.comment("catching up"),
        }
    }

    /// Ends the watcher, and drops its remaining outputs, which begin with `outputs`.
    async fn stop_watcher(&mut self, mut outputs: Vec<WatchOutput>) -> Result<(), Failure> {
        self.requests.cancel(WATCH_ID).await;
        let is_last = |output: WatchOutput| matches!(output, WatchOutput::Canceled { .. });
        while !outputs.into_iter().any(is_last) {
            let next = poll_fn(|context| self.answers.poll(context)).await;
            outputs = next.ok_or_else(|| self.answers.failure())?;
        }
        Ok(())
    }

    /// Sends the revisions of one output, and returns the last one; `None` if it stops before one that is too large.
    async fn send_events(&mut self, events: Vec<Event>) -> Result<Option<Revision>, Failure> {
        if events.is_empty() {
            let large = self.answers.next_large().expect("it comes with its message");
            return Box::pin(self.send_large_revision(large)).await;
        }
        let mut revision = 0;
        for of_revision in events.chunk_by(is_same_revision) {
            let Some(text) = changes::text_if_it_fits(&self.api, of_revision) else {
                return Ok(None);
            };
            revision = of_revision[0].kv.mod_revision;
            self.api.metrics.events.add(of_revision.len() as u64);
            self.events.changes(revision, text).await;
            self.events.finish_revision(Bookmark::at(&self.api, revision));
        }
        Ok(Some(revision))
    }

    /// Like [`Self::send_events`] for a revision that is sent while it is read from history.
    async fn send_large_revision(&mut self, mut large: LargeRevision) -> Result<Option<Revision>, Failure> {
        if !changes::large_revision_fits(&self.api, large.clone()).await? {
            return Ok(None);
        }
        let mut revision = 0;
        while !large.is_done() {
            let part = changes::next_part(&self.api, &mut large).await?;
            let bytes = part
                .iter()
                .map(|change| change.kv.key.len() + change.kv.value.len());
            let _reserved = self.api.reads.memory().events().charge(bytes.sum());
            revision = part[0].kv.mod_revision;
            self.api.metrics.events.add(part.len() as u64);
            let text = changes::text_of(&self.api, &part);
            self.events.changes(revision, text).await;
        }
        self.events.finish_revision(Bookmark::at(&self.api, revision));
        Ok(Some(revision))
    }
}

fn is_same_revision(one: &Event, other: &Event) -> bool {
    one.kv.mod_revision == other.kv.mod_revision
}
