//! Watches that continue after a lost connection. The watcher is created again, perhaps on another member, from the
//! revision after the last one that was delivered. No change is skipped or repeated.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvorum_proto::site_claim::{Ancestry, REPORT_STALLS, STALL};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::call::Backoff;
use crate::continuity::{Continuity, History};
use crate::error::{Error, Verdict, describe, judge, rejected};
use crate::into_bytes::copied;
use crate::proto::{EtcdError, etcd, mvcc};
use crate::routing::{Access, Redirect, Route};
use crate::shared::{Source, Steps};
use crate::{Client, MESSAGE_BYTES_MAX, prefix_range};

/// Limit on the consecutive logins that do not help.
const LOGINS_MAX: usize = 3;
/// The error of a watcher whose cluster has another history now.
const REPLACED: Error = Error::Compacted { compact_revision: 0 };

/// What to watch.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    /// First key.
    pub key: Bytes,
    /// Empty: the one key; otherwise as in etcd's ranges (see [`crate::prefix_range`]).
    pub range_end: Bytes,
    /// The first revision; 0 begins with the next change.
    pub start_revision: i64,
    /// Include the previous record in each event.
    pub prev_kv: bool,
    /// Request a [`WatchItem::Progress`] periodically.
    pub progress_notify: bool,
}

impl WatchOptions {
    /// The changes of one key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        WatchOptions {
            key: copied(key),
            ..Default::default()
        }
    }

    /// The changes of all keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let (key, range_end) = prefix_range(prefix.as_ref());
        WatchOptions {
            key,
            range_end,
            ..Default::default()
        }
    }
}

/// What a watcher reports.
#[derive(Clone, Debug)]
pub enum WatchItem {
    /// The watcher exists on a server and will report every change after `revision`.
    Created {
        /// The revision before the first one that can be reported.
        revision: i64,
    },
    /// Changes in revision order, all of a revision together.
    Events(Vec<mvcc::Event>),
    /// Everything up to this revision was delivered.
    Progress {
        /// That revision.
        revision: i64,
    },
    /// The connection was lost, and the watcher is being created again. Reported once for each loss.
    Interrupted {
        /// The error, in one line.
        reason: String,
    },
}

/// One watcher. It lives as long as this value.
#[derive(Debug)]
pub struct Watcher {
    steps: Steps<Watching>,
    header: Option<etcd::ResponseHeader>,
    requests: Requests,
}

/// The request side of the current stream; `None` without one.
type Requests = Arc<Mutex<Option<mpsc::Sender<etcd::WatchRequest>>>>;

#[derive(Debug)]
struct Watching {
    client: Client,
    options: WatchOptions,
    /// Whether the server may split its responses.
    fragment: bool,
    /// The events of the last revision in a fragment. The next fragment may have more of them.
    incomplete: Vec<mvcc::Event>,
    /// The first revision that is not delivered yet; 0 until a server has reported its current revision.
    next_revision: i64,
    /// The reign of the last primary that accepted the watcher.
    reign: Option<u64>,
    seen: History,
    /// Whether the cluster has another history now. This never changes back, because that history will reach any revision.
    is_replaced: bool,
    stream: Option<Stream>,
    /// Shared with the [`Watcher`]. The sender in it keeps the request side of `stream` open.
    requests: Requests,
    backoff: Backoff,
    /// The last attempt failed, so a pause comes before the next one.
    failed: bool,
    /// When the current loss was reported.
    lost: Option<Instant>,
    /// Logins since a server accepted the watcher.
    logins: usize,
    /// Consecutive endpoints with which the TLS handshake failed. The watcher fails if these are all endpoints, and
    /// none has ever accepted it.
    strangers: usize,
    had_server: bool,
    /// The header of the response that ends the current step.
    header: Option<etcd::ResponseHeader>,
}

#[derive(Debug)]
struct Stream {
    answers: Streaming<etcd::WatchResponse>,
    route: Route,
    ancestry: Option<Ancestry>,
    /// Why the server gets no changes at present.
    stall: Option<String>,
}

impl Client {
    /// Creates a watcher that is in place when the call returns: it reports every later change, also without a
    /// [`WatchOptions::start_revision`]. To get the present state as well, use [`Client::follow`].
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), kvorum_client::Error> {
    /// use kvorum_client::{WatchItem, WatchOptions};
    ///
    /// let mut watcher = client.start_watch(WatchOptions::prefix("jobs/")).await?;
    /// client.put("jobs/1", "new").await?;
    /// loop {
    ///     if let WatchItem::Events(events) = watcher.next().await? {
    ///         println!("{} changes", events.len());
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Watcher::next`], and [`Error::Unavailable`] if no server accepts the watcher in time.
    pub async fn start_watch(&self, options: WatchOptions) -> Result<Watcher, Error> {
        let mut watcher = self.with_default_timeout().watch(options);
        let mut interruption = None;
        let created = async {
            while let WatchItem::Interrupted { reason } = watcher.next().await? {
                interruption = Some(reason);
            }
            Ok(())
        };
        match tokio::time::timeout(self.timeout, created).await {
            Ok(created) => created.map(|()| watcher),
            Err(_) => {
                Err(interruption.map_or_else(|| self.overdue(), |message| Error::Unavailable { message }))
            }
        }
    }

    /// Creates a watcher. It connects when its first item is requested, so without a [`WatchOptions::start_revision`] it
    /// misses the changes until then. [`Client::start_watch`] does not.
    pub fn watch(&self, options: WatchOptions) -> Watcher {
        self.watcher(options, false, 0)
    }

    /// Like [`Client::watch`], but the server splits large responses. etcd sends up to 1,000 revisions at once to a watcher that is
    /// behind, which may not fit into a message. Each item still has whole revisions.
    pub fn watch_in_fragments(&self, options: WatchOptions) -> Watcher {
        self.watcher(options, true, 0)
    }

    /// `reached` is a revision that the cluster is known to have had. A start revision may lie in the future.
    pub(crate) fn watcher(&self, options: WatchOptions, fragment: bool, reached: i64) -> Watcher {
        let requests = Requests::default();
        let watching = Watching {
            client: self.clone(),
            next_revision: options.start_revision,
            options,
            fragment,
            incomplete: Vec::new(),
            reign: None,
            seen: History {
                revision: reached,
                ..History::default()
            },
            is_replaced: false,
            stream: None,
            requests: requests.clone(),
            backoff: Backoff::new(),
            failed: false,
            lost: None,
            logins: 0,
            strangers: 0,
            had_server: false,
            header: None,
        };
        Watcher {
            steps: Steps::new(watching),
            header: None,
            requests,
        }
    }
}

impl Watcher {
    /// The next item; waits for it, across lost connections, without a deadline.
    ///
    /// Dropping the future loses nothing, not even a connection that is being opened: the next call continues from
    /// there. So it can be used in a `select!` beside a timer.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the history to resume from is gone, also because the cluster was recreated or restored: make a
    /// new watcher. [`Error::Rejected`] if the server refuses the watcher.
    /// After an error, the next call tries again, and waits before it does.
    pub async fn next(&mut self) -> Result<WatchItem, Error> {
        let item;
        (self.header, item) = self.steps.next().await;
        item
    }

    /// The header of the response behind the last result of [`Watcher::next`]; `None` if no server sent one.
    pub fn header(&self) -> Option<etcd::ResponseHeader> {
        self.header
    }

    /// Requests a [`WatchItem::Progress`]. None follows if the watcher is behind, or not connected at the moment.
    pub fn request_progress(&self) {
        let progress = etcd::watch_request::RequestUnion::ProgressRequest(etcd::WatchProgressRequest {});
        let request = etcd::WatchRequest {
            request_union: Some(progress),
        };
        if let Some(requests) = &*lock(&self.requests) {
            // A request that still waits to be sent is sufficient.
            let _ = requests.try_send(request);
        }
    }
}

fn lock(requests: &Requests) -> MutexGuard<'_, Option<mpsc::Sender<etcd::WatchRequest>>> {
    requests.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Source for Watching {
    type Item = (Option<etcd::ResponseHeader>, Result<WatchItem, Error>);

    async fn step(&mut self) -> Self::Item {
        let item = self.item().await;
        (self.header.take(), item)
    }
}

impl Watching {
    async fn item(&mut self) -> Result<WatchItem, Error> {
        loop {
            let loss = match self.receive().await {
                Ok(Some(item)) => return Ok(item),
                Ok(None) => continue,
                Err(loss) => loss,
            };
            if let Some(stream) = &self.stream {
                self.client.inner.endpoints.failed(stream.route.position);
            }
            self.close();
            self.failed = true;

            let reason = match loss {
                Loss::Final(error) => return Err(error),
                Loss::Passing(reason) => reason,
            };
            let is_new = self.lost.is_none();
            let since = *self.lost.get_or_insert_with(Instant::now);
            self.client.note_endless_attempt(since, Some(&reason));
            if is_new {
                return Ok(WatchItem::Interrupted { reason });
            }
        }
    }

    /// Opens a stream, or takes its next response. `None` if that gives no item yet.
    async fn receive(&mut self) -> Result<Option<WatchItem>, Loss> {
        let Some(stream) = &mut self.stream else {
            if std::mem::take(&mut self.failed) {
                tokio::time::sleep(self.backoff.next()).await;
            }
            self.stream = self.open().await?;
            return Ok(None);
        };
        let received = self
            .client
            .while_routed(stream.route, stream.answers.message())
            .await;
        let answer = received.map_err(|status| Loss::of(&status))?;
        let answer = answer.ok_or_else(|| Loss::Passing("the server ended the stream".to_owned()))?;

        // Nothing is lost and the server works: it only requires another token.
        if self.wants_login(&answer) {
            self.close();
            return Ok(None);
        }
        if answer.created && !answer.canceled {
            self.check_history(answer.header.unwrap_or_default()).await?;
        }
        self.whole_revisions(answer)
            .map(|whole| self.take(whole))
            .transpose()
    }

    /// Fails unless the server that has just accepted the watcher continues the history that the watcher has seen.
    async fn check_history(&mut self, header: etcd::ResponseHeader) -> Result<(), Loss> {
        let offered = History {
            ancestry: self.stream.as_ref().and_then(|stream| stream.ancestry.clone()),
            cluster_id: (!self.client.inner.routing.has_sites()).then_some(header.cluster_id),
            revision: header.revision,
        };
        self.is_replaced = match self.seen.compare(&offered) {
            Continuity::Continued => false,
            Continuity::Behind => {
                newest_revision(&self.client, &self.options.key).await? < self.seen.revision
            }
            Continuity::Replaced => true,
        };
        if self.is_replaced {
            return Err(Loss::Final(REPLACED));
        }
        self.seen = History {
            revision: self.seen.revision,
            ..offered
        };
        Ok(())
    }

    fn close(&mut self) {
        self.incomplete.clear();
        self.stream = None;
        *lock(&self.requests) = None;
    }

    /// `None` if the client has just met its first site, and must choose the endpoint again.
    async fn open(&mut self) -> Result<Option<Stream>, Loss> {
        if self.is_replaced {
            return Err(Loss::Final(REPLACED));
        }
        let inner = &self.client.inner;
        let route = self
            .client
            .route(Access::Read, self.client.attempt_timeout())
            .await;
        let route = route.map_err(|why| Loss::Passing(why.message))?;
        if self.client.has_diverged(route, self.reign) {
            // Callers read the present state after this error, which also drops the changes that this site never had.
            return Err(Loss::Final(Error::Compacted {
                compact_revision: self.next_revision,
            }));
        }

        let endpoint = inner.endpoints.at(route.position);
        let failed = |reason: String| {
            inner.endpoints.failed(route.position);
            Loss::Passing(reason)
        };
        let channel = endpoint
            .channel(self.client.attempt_timeout())
            .await
            .map_err(|why| {
                self.strangers = if why.is_final { self.strangers + 1 } else { 0 };
                match !self.had_server && self.strangers >= inner.endpoints.round() {
                    true => Loss::Final(why.into_error()),
                    false => failed(why.message),
                }
            })?;
        let create = etcd::WatchCreateRequest {
            key: self.options.key.clone(),
            range_end: self.options.range_end.clone(),
            start_revision: self.next_revision,
            progress_notify: self.options.progress_notify,
            fragment: self.fragment,
            prev_kv: self.options.prev_kv,
            ..Default::default()
        };
        let create = etcd::watch_request::RequestUnion::CreateRequest(create);
        let (requests, receiver) = mpsc::channel(1);
        let create = etcd::WatchRequest {
            request_union: Some(create),
        };
        requests.try_send(create).expect("the channel is new and empty");
        let mut request = route.request(ReceiverStream::new(receiver));
        // Without a leader, the member then ends the stream instead of staying silent.
        request
            .metadata_mut()
            .insert("hasleader", AsciiMetadataValue::from_static("true"));
        request
            .metadata_mut()
            .insert(REPORT_STALLS, AsciiMetadataValue::from_static("true"));
        let signed = self
            .client
            .sign(&channel, self.client.attempt_timeout(), &mut request)
            .await;
        signed.map_err(|status| match Loss::of(&status) {
            Loss::Passing(reason) => failed(format!("{}: {reason}", endpoint.name)),
            refused => refused,
        })?;
        let mut client =
            etcd::watch_client::WatchClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answers = match tokio::time::timeout(self.client.attempt_timeout(), client.watch(request)).await {
            Ok(Ok(answers)) => answers,
            Ok(Err(status)) => {
                if std::error::Error::source(&status).is_some() {
                    endpoint.disconnect();
                }
                let loss = match self
                    .client
                    .redirect(route, &status, self.client.attempt_timeout())
                    .await
                {
                    Some(Redirect::FirstContact) => return Ok(None),
                    Some(Redirect::Retry) => Loss::Passing(describe(&status)),
                    Some(Redirect::TryOthers) | None => Loss::of(&status),
                };
                return Err(match loss {
                    Loss::Passing(reason) => failed(format!("{}: {reason}", endpoint.name)),
                    refused => refused,
                });
            }
            Err(_) => {
                endpoint.disconnect();
                return Err(failed(format!("{} did not answer", endpoint.name)));
            }
        };
        *lock(&self.requests) = Some(requests);
        self.had_server = true;
        self.reign = route.reign().or(self.reign);
        Ok(Some(Stream {
            ancestry: Ancestry::of(answers.metadata()),
            stall: stall_at(&endpoint.name, answers.metadata()),
            answers: answers.into_inner(),
            route,
        }))
    }

    /// Whether the watcher was refused only because it needs another login, and can be created again.
    fn wants_login(&mut self, answer: &etcd::WatchResponse) -> bool {
        let wants = answer.canceled && self.logins < LOGINS_MAX;
        let wants = wants && self.client.relogin(&answer.cancel_reason).is_some();
        self.logins += usize::from(wants);
        wants
    }

    /// Moves the last revision of a fragment to the next response. `None` if nothing else is left.
    fn whole_revisions(&mut self, mut answer: etcd::WatchResponse) -> Option<etcd::WatchResponse> {
        if answer.canceled || (!answer.fragment && self.incomplete.is_empty()) {
            return Some(answer);
        }
        let revision = |event: &mvcc::Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        let last = revision(answer.events.last()?);
        self.incomplete.append(&mut answer.events);
        let whole = self
            .incomplete
            .partition_point(|event| !answer.fragment || revision(event) != last);
        answer.events.extend(self.incomplete.drain(..whole));
        (whole > 0).then_some(answer)
    }

    fn take(&mut self, answer: etcd::WatchResponse) -> Result<WatchItem, Loss> {
        self.header = answer.header;
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if answer.canceled {
            if answer.compact_revision > 0 {
                let compact_revision = answer.compact_revision;
                return Err(Loss::Final(Error::Compacted { compact_revision }));
            }
            if EtcdError::NoLeader.is_in(&answer.cancel_reason) {
                return Err(Loss::Passing(answer.cancel_reason));
            }
            let message = match answer.cancel_reason.as_str() {
                "" => "the server cancelled the watch".to_owned(),
                reason => reason.to_owned(),
            };
            return Err(Loss::Final(Error::Rejected {
                code: tonic::Code::Cancelled,
                message,
            }));
        }
        self.seen.revision = self.seen.revision.max(revision);
        let lost = self.lost.take();
        if let Some(stall) = self.stream.as_ref().and_then(|stream| stream.stall.as_deref()) {
            self.client
                .note_endless_attempt(lost.unwrap_or_else(Instant::now), Some(stall));
        } else if let Some(since) = lost {
            self.client.note_attempt(since, None);
        }
        if answer.created {
            self.logins = 0;
            if self.next_revision == 0 {
                self.next_revision = revision + 1;
            }
            return Ok(WatchItem::Created {
                revision: self.next_revision - 1,
            });
        }
        if let Some(last) = answer.events.last() {
            let Some(kv) = &last.kv else {
                return Err(Loss::Final(Error::Protocol(
                    "an event without a record".to_owned(),
                )));
            };
            self.next_revision = kv.mod_revision + 1;
            return Ok(WatchItem::Events(answer.events));
        }
        // A progress notification: no event up to its revision is still to come.
        self.next_revision = self.next_revision.max(revision + 1);
        Ok(WatchItem::Progress { revision })
    }
}

/// The message for a standby whose response headers say that it cannot copy its primary.
fn stall_at(endpoint: &str, headers: &MetadataMap) -> Option<String> {
    let why = headers.get_bin(STALL)?.to_bytes().ok()?;
    let why = String::from_utf8_lossy(&why);
    Some(format!(
        "{endpoint} is a standby that cannot copy its primary: {why}"
    ))
}

/// The revision of the cluster, from a linearizable read of a key that the watcher may read.
async fn newest_revision(client: &Client, key: &Bytes) -> Result<i64, Loss> {
    let request = etcd::RangeRequest {
        // A watch may begin at the empty key, but a read may not.
        key: key.clone().max(Bytes::from_static(&[0])),
        count_only: true,
        ..Default::default()
    };
    let answer = client.with_timeout(client.attempt_timeout()).range(request).await;
    let answer = answer.map_err(|error| Loss::Passing(error.to_string()))?;
    Ok(answer.header.unwrap_or_default().revision)
}

/// Why a stream ended.
enum Loss {
    Final(Error),
    Passing(String),
}

impl Loss {
    fn of(status: &tonic::Status) -> Loss {
        match judge(status) {
            Verdict::Refused | Verdict::Unimplemented => Loss::Final(rejected(status)),
            _ => Loss::Passing(describe(status)),
        }
    }
}
