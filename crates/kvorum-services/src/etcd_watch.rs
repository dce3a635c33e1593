//! etcd's Watch service. It forwards the client's requests to the watch hub, which manages all watches of this member.
//! It converts the hub's output to responses.
//!
//! A stream ends when its client disconnects, this member stops, or its site is demoted or fenced. If the client requires
//! a leader, the stream also ends when there has been no leader for some time (see [`Streamed`]), or when its standby
//! stops copying. kvorum's client also asks for an end when the standby [stalls](REPORT_STALLS).
//!
//! Unlike in etcd, a half-closed stream without watchers ends too. The Java client leaves one behind for each closed watch.
//! So does a stream whose watchers have all lost their permission.

use std::pin::Pin;
use std::task::{Context as TaskContext, Poll, ready};

use futures_util::stream::BoxStream;
use kvorum_api::admin::operations::MemberIds;
use kvorum_api::context::{Context, requires_leader};
use kvorum_api::errors::Cause;
use kvorum_api::grpc::resuming::retried;
use kvorum_api::grpc::streamed::Streamed;
use kvorum_api::grpc::unary::Encoded;
use kvorum_api::member::MemberApi;
use kvorum_api::memory::budget::Held;
use kvorum_api::metrics::WatchSend;
use kvorum_api::port::http::Phase;
use kvorum_api::replica::watching::{StreamAnswers, StreamRequests, cancel_reason};
use kvorum_api::rpc;
use kvorum_model::KeyRange;
use kvorum_mvcc::watch::{WatchOutput, WatchRequest};
use kvorum_proto::etcdserverpb as pb;
use kvorum_proto::etcdserverpb::watch_create_request::FilterType;
use kvorum_proto::etcdserverpb::watch_request::RequestUnion;
use kvorum_proto::site_claim::{REPORT_STALLS, STALL};
use tokio::sync::oneshot;
use tokio_stream::Stream;
use tonic::metadata::BinaryMetadataValue;
use tonic::{Request, Response, Status, Streaming};

use crate::etcd_kv::holding;
use crate::{watch_encoding, watch_large};

/// The gRPC service `etcdserverpb.Watch`.
#[derive(Clone, Debug)]
pub struct EtcdWatch {
    api: MemberApi,
}

impl EtcdWatch {
    /// Creates the service.
    pub(crate) fn of(api: MemberApi) -> Self {
        EtcdWatch { api }
    }

    /// Serves the method `Watch`. A large revision is sent while it is read.
    pub(crate) async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Streamed<EncodedStream>>, Status> {
        let requires_leader = requires_leader(request.metadata().as_ref());
        let budget = self.api.reads.memory().events();
        let reports_stalls = request.metadata().contains_key(REPORT_STALLS);
        let stall = self.api.handle.stall().filter(|_| reports_stalls);
        let reported_stalled = reports_stalls.then_some(stall.is_some());
        let open = async {
            let context = Context::of(&request, &self.api.handle)?;
            self.api.handle.require_changes(requires_leader)?;
            let (requests, answers) = self.api.watch.open_within(budget);
            let (end, ended) = oneshot::channel();
            answers.accept_large();
            let responses = WatchStream {
                api: self.api.clone(),
                answers,
                ended: Some(ended),
                waiting: Vec::new().into_iter(),
                sending: None,
            };
            tokio::spawn(listen(
                self.api.clone(),
                context,
                request.into_inner(),
                requests,
                end,
                reported_stalled,
            ));
            Ok(EncodedStream {
                responses,
                large: None,
            })
        };
        let responses = self
            .api
            .streamed(rpc!("Watch/Watch"), requires_leader, open)
            .await?;
        let mut response = holding(responses.into_inner(), Some(Held::within(budget)));
        self.api.handle.ancestry().add_to(response.metadata_mut());
        if let Some(why) = stall {
            let why = BinaryMetadataValue::from_bytes(why.as_bytes());
            response.metadata_mut().insert_bin(STALL, why);
        }
        Ok(response)
    }
}

/// Forwards the client's requests to the watch hub until the stream ends or this member stops.
/// `reported_stalled` is `None` for a client that has not asked about stalls.
async fn listen(
    api: MemberApi,
    mut context: Context,
    mut client: Streaming<pb::WatchRequest>,
    requests: StreamRequests,
    mut end: oneshot::Sender<Status>,
    reported_stalled: Option<bool>,
) {
    let mut phase = api.phase.clone();
    let requires_leader = context.require_leader;
    let why = {
        let asked = async {
            while let Some(request) = client.message().await? {
                api.metrics.note_received(rpc!("Watch/Watch"));
                // The stream outlives the deadline of its first request.
                context.deadline = api.handle.deadline(None);
                forward(&api, &context, request, &requests).await?;
            }
            // The client has closed its sending side. Its watches stay active.
            requests.half_close();
            Ok::<(), Status>(())
        };
        tokio::select! {
            Err(why) = asked => why,
            () = end.closed() => return,
            why = api.handle.end_of_changes(requires_leader) => why,
            why = api.handle.stall_changed(reported_stalled == Some(true)), if reported_stalled.is_some() => why,
            why = api.handle.demoted() => why,
            _ = phase.wait_for(|phase| *phase >= Phase::Draining) => Status::from(Cause::Stopped.of_read()),
        }
    };
    // Ignores a failed send: the stream has already ended.
    let _ = end.send(why);
}

/// An error ends the stream, and the client resumes its watches on another.
async fn forward(
    api: &MemberApi,
    context: &Context,
    request: pb::WatchRequest,
    requests: &StreamRequests,
) -> Result<(), Status> {
    match request.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            let leaves_out = |kind: FilterType| create.filters.contains(&kind.into());
            let request = WatchRequest {
                no_put: leaves_out(FilterType::Noput),
                no_delete: leaves_out(FilterType::Nodelete),
                range: KeyRange {
                    key: create.key,
                    end: create.range_end,
                },
                start_revision: create.start_revision,
                watch_id: create.watch_id,
                prev_kv: create.prev_kv,
                progress_notify: create.progress_notify,
                fragment: create.fragment,
            };
            let permitted = match api.refused_anyway(&request) {
                Some(passed) => Ok(passed),
                None => {
                    // A refused watch is over for good, so this member must not refuse a token that it only lacks so far.
                    let caught_up = api.catch_up_with_login(context).await;
                    caught_up.map_err(|error| retried(error.into()))?;
                    api.may_watch(context, &request.range).await
                }
            };
            match permitted {
                Ok(passed) => requests.create(passed, request).await,
                Err(error) => requests.refuse(cancel_reason(&error)).await,
            }
        }
        Some(RequestUnion::CancelRequest(cancel)) => requests.cancel(cancel.watch_id).await,
        Some(RequestUnion::ProgressRequest(_)) => requests.progress().await,
        // As in etcd, a request without content is ignored.
        None => {}
    }
    Ok(())
}

/// The responses of one stream.
#[derive(Debug)]
struct WatchStream {
    api: MemberApi,
    answers: StreamAnswers,
    /// Receives the error that ends the stream. `None` once the stream has ended.
    ended: Option<oneshot::Receiver<Status>>,
    waiting: std::vec::IntoIter<WatchOutput>,
    /// The last response, if it is measured. It counts as sent when the connection asks for the next.
    sending: Option<WatchSend>,
}

/// The encoded responses of a stream that accepts large revisions.
pub(crate) struct EncodedStream {
    responses: WatchStream,
    /// The remaining messages of a large revision.
    large: Option<BoxStream<'static, Result<Encoded, Status>>>,
}

impl Stream for EncodedStream {
    type Item = Result<Encoded, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Option<Self::Item>> {
        let EncodedStream { responses, large } = &mut *self;
        loop {
            if let Some(messages) = large
                && let Some(message) = ready!(messages.as_mut().poll_next(context))
            {
                return Poll::Ready(Some(message));
            }
            *large = None;
            let Some(output) = ready!(responses.poll_output(context)).transpose()? else {
                return Poll::Ready(None);
            };
            let is_large = matches!(&output, WatchOutput::Events { events, .. } if events.is_empty());
            let response = response(&responses.api, output);
            if !is_large {
                return Poll::Ready(Some(Ok(watch_encoding::encode(response))));
            }
            let revision = responses.answers.next_large().expect("it comes with its message");
            *large = Some(watch_large::messages(responses.api.clone(), response, revision));
        }
    }
}

impl WatchStream {
    fn poll_output(&mut self, context: &mut TaskContext<'_>) -> Poll<Option<Result<WatchOutput, Status>>> {
        // Two reads of the clock for each response are spent only with etcd's `--metrics=extensive`.
        let is_etcd = self.api.member_ids() == MemberIds::Etcd;
        let sends = self.api.metrics.watch_sends().filter(|_| is_etcd);
        if let Some((sends, send)) = sends.zip(self.sending.take()) {
            sends.end(send);
        }
        loop {
            if let Some(output) = self.waiting.next() {
                self.sending = sends.map(|_| WatchSend::begin(&output));
                return Poll::Ready(Some(Ok(output)));
            }
            self.waiting = Default::default();
            let Some(ended) = &mut self.ended else {
                return Poll::Ready(None);
            };
            if let Poll::Ready(reason) = Pin::new(ended).poll(context) {
                self.ended = None;
                return Poll::Ready(reason.ok().map(Err));
            }
            match self.answers.poll(context) {
                Poll::Ready(Some(outputs)) => self.waiting = outputs.into_iter(),
                Poll::Ready(None) => {
                    self.ended = None;
                    let is_cut_short = !self.answers.is_complete();
                    return Poll::Ready(is_cut_short.then(|| Err(self.answers.failure())));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

fn response(api: &MemberApi, output: WatchOutput) -> pb::WatchResponse {
    let with_header = |revision| pb::WatchResponse {
        header: Some(api.header(revision)),
        ..Default::default()
    };
    match output {
        WatchOutput::Created { watch_id, revision } => pb::WatchResponse {
            watch_id,
            created: true,
            ..with_header(revision)
        },
        WatchOutput::Canceled {
            watch_id,
            revision,
            created,
            reason,
            compact_revision,
        } => pb::WatchResponse {
            watch_id,
            created,
            canceled: true,
            cancel_reason: reason.into_owned(),
            compact_revision,
            ..with_header(revision)
        },
        WatchOutput::Events {
            watch_id,
            revision,
            events,
            fragment,
        } => {
            api.metrics.events.add(events.len() as u64);
            let events = events.into_iter().map(Into::into).collect();
            pb::WatchResponse {
                watch_id,
                fragment,
                events,
                ..with_header(revision)
            }
        }
        WatchOutput::Progress { watch_id, revision } => pb::WatchResponse {
            watch_id,
            ..with_header(revision)
        },
    }
}
