//! The stream that keeps a client's copy of some keys right: the present keys, and then one event for each revision.
//!
//! Invariant: after each event with a revision, the client's copy equals the store at that revision. Whenever the stream cannot
//! continue from the client's last event, it announces a reset and sends the present keys again.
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
use super::{Answer, Failure, Kind};
use crate::answers::holding;

const LAST_EVENT_ID: &str = "last-event-id";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The changes of a large revision are read from history in parts of this size.
const PART_BYTES: usize = 64 * 1024;

/// Where a stream continues.
#[derive(Clone, Copy)]
enum Next {
    /// With the present keys, for the reason that the client is told.
    Reset(&'static str),
    /// With the changes after this revision.
    After(Revision),
}

const COMPACTED: Next = Next::Reset("compacted");

pub(super) async fn open(call: &Call<'_>) -> Answer {
    let api = call.api;
    let range = range_of(call)?;
    let last_id = call.head.headers.get(LAST_EVENT_ID);
    let last_id = last_id.map_or("", |id| id.to_str().unwrap_or("?"));
    let context = Context {
        require_leader: true,
        ..call.context.clone()
    };

    let start = async {
        let may_watch = admit(api, &context, &range).await?;
        let (requests, answers) = api.watch.open_within(api.reads.memory().events());
        answers.accept_large();
        let (events, pieces) = Events::new();
        let stream = Stream {
            api: api.clone(),
            context,
            range,
            may_watch,
            requests,
            answers,
            events,
        };
        tokio::spawn(for_this_connection(stream.run(first_step(api, last_id))));
        Ok(ReceiverStream::new(pieces))
    };
    match api.streamed(rpc!("Watch/Watch"), false, start).await {
        Ok(pieces) => {
            let frames = pieces.into_inner().map(|piece| piece.map(Frame::data));
            let response = as_stream(Body::new(StreamBody::new(frames)));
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
        if let Next::After(revision) = next {
            // A client that resumes learns at once that it is connected.
            self.events.mark("heartbeat", Bookmark::at(&self.api, revision));
        }
        loop {
            next = match next {
                // Boxed, so that a stream needs little memory while it waits for changes.
                Next::Reset(reason) => match Box::pin(self.send_present_keys(reason)).await {
                    Ok(revision) => Next::After(revision),
                    Err(failure) if failure.kind == Kind::Compacted => COMPACTED,
                    Err(failure) => return Err(failure),
                },
                Next::After(revision) => {
                    self.send_changes(revision).await?;
                    COMPACTED
                }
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
            for kv in &part.seen.answer.kvs {
                self.events.key(kv).await;
            }
        }
        self.events.mark("ready", Bookmark::at(&self.api, revision));
        Ok(revision)
    }

    /// Sends the changes after `revision`. Returns if a compaction has removed the next ones.
    async fn send_changes(&mut self, mut revision: Revision) -> Result<(), Failure> {
        let request = WatchRequest {
            range: self.range.clone(),
            start_revision: revision + 1,
            ..WatchRequest::default()
        };
        self.requests.create(self.may_watch.clone(), request).await;

        let mut heartbeats = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.events.flush().await;
            let outputs = tokio::select! {
                outputs = poll_fn(|context| self.answers.poll(context)) => outputs,
                _ = heartbeats.tick() => {
                    self.events.mark("heartbeat", Bookmark::at(&self.api, revision));
                    // The next heartbeat gets a newer ID, so that the client of a quiet prefix can resume after a compaction.
                    self.requests.progress().await;
                    continue;
                }
            };
            for output in outputs.ok_or_else(|| self.answers.failure())? {
                match output {
                    WatchOutput::Events { events, .. } if events.is_empty() => {
                        let large = self.answers.next_large().expect("it comes with its message");
                        revision = Box::pin(self.send_large_revision(large)).await?;
                    }
                    WatchOutput::Events { events, .. } => revision = self.send_revisions(&events).await,
                    WatchOutput::Progress { revision: seen, .. } => revision = revision.max(seen),
                    WatchOutput::Created { .. } => {}
                    WatchOutput::Canceled { compact_revision, .. } if compact_revision > 0 => return Ok(()),
                    WatchOutput::Canceled { reason, .. } => {
                        return Err(Failure::new(Kind::Overloaded, reason));
                    }
                }
            }
        }
    }

    /// Sends whole revisions, and returns the last one.
    async fn send_revisions(&mut self, changes: &[Event]) -> Revision {
        self.api.metrics.events.add(changes.len() as u64);
        let mut revision = 0;
        for (at, change) in changes.iter().enumerate() {
            revision = change.kv.mod_revision;
            self.events.change(change).await;
            if changes
                .get(at + 1)
                .is_none_or(|next| next.kv.mod_revision != revision)
            {
                self.events.finish_revision(Bookmark::at(&self.api, revision));
            }
        }
        revision
    }

    /// Sends a revision while it is read from history, and returns it.
    async fn send_large_revision(&mut self, mut large: LargeRevision) -> Result<Revision, Failure> {
        let mut revision = 0;
        while !large.is_done() {
            let read = move || (large.next(PART_BYTES), large);
            let changes;
            (changes, large) = self.api.reads.on_thread(read).await?;
            // The client resumes before this revision, and learns then if it is compacted.
            let changes = changes.map_err(|error| {
                let text = format!("cannot read the changes of a large revision: {error}; resume the stream");
                Failure::new(Kind::Unavailable, text)
            })?;

            self.api.metrics.events.add(changes.len() as u64);
            let bytes = changes
                .iter()
                .map(|change| change.kv.key.len() + change.kv.value.len());
            let _reserved = self.api.reads.memory().events().charge(bytes.sum());
            for change in &changes {
                revision = change.kv.mod_revision;
                self.events.change(change).await;
            }
        }
        self.events.finish_revision(Bookmark::at(&self.api, revision));
        Ok(revision)
    }
}
