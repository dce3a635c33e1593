//! Clients of etcd's KV service: puts, range deletes, transactions and lists, with all options that change the records.

use bytes::Bytes;
use kvorum_client::Error;
use kvorum_client::proto::etcd;
use kvorum_client::proto::etcd::request_op::Request;
use kvorum_client::proto::etcd::response_op::Response;
use kvorum_client::proto::v1;
use kvorum_proto::Outcome;
use kvorum_testkit::check::timeline::{Call, Found, Read, Step};
use kvorum_testkit::check::{Event, Guard, KeyRange};
use tonic::Status;

use super::methods::{self, COMPACT, DELETE_RANGE, EXPORT, PUT, RANGE, RANGE_STREAM, TXN};
use super::wire::{Route, is_not_applied};
use super::{Worker, steps};

/// Keys that all clients write. A transaction has up to [`PARTS`] steps, and each writes only in its part of the keys.
const KEYS: usize = 32;
const PARTS: usize = 4;
/// How many revisions a compaction leaves.
const REVISIONS_KEPT: u64 = 40;

/// A header's revision, and the result of the first step.
pub type Answered = Option<(u64, Found)>;

fn key(number: usize) -> Bytes {
    format!("d/{number:02}").into()
}

impl Worker {
    /// Records `call` and its answer.
    pub async fn record(
        &self,
        label: String,
        call: Call,
        send: impl Future<Output = Result<Response, Status>>,
    ) -> Answered {
        let number = self.book().invoke(label, call);
        match send.await {
            Ok(response) => {
                let succeeded = !matches!(&response, Response::ResponseTxn(txn) if !txn.succeeded);
                let (header, results) = steps::results(response);
                let (revision, first) = (steps::revision(header), results.first().cloned());
                self.book().answer(number, revision, succeeded, results);
                Some((revision, first.unwrap_or_default()))
            }
            Err(status) => {
                if is_not_applied(&status) {
                    self.book().not_applied(number);
                }
                None
            }
        }
    }

    /// Sends one step by its own method.
    pub async fn single(&self, route: Route, step: Step) -> Answered {
        let (wire, call) = (&self.wire, Call::of(step.clone()));
        match (steps::request(&step), step) {
            (_, Step::Read(read)) => self.range(route, read, false).await,
            (Request::RequestPut(put), _) => {
                let send = async { wire.call(route, PUT, put).await.map(Response::ResponsePut) };
                self.record(route.label(PUT), call, send).await
            }
            (Request::RequestDeleteRange(delete), _) => {
                let send = async {
                    wire.call(route, DELETE_RANGE, delete)
                        .await
                        .map(Response::ResponseDeleteRange)
                };
                self.record(route.label(DELETE_RANGE), call, send).await
            }
            (other, _) => unreachable!("{other:?} is not one step"),
        }
    }

    pub async fn range(&self, route: Route, read: Read, is_local: bool) -> Answered {
        let request = steps::range_request(&read, is_local);
        let send = async {
            self.wire
                .call(route, RANGE, request)
                .await
                .map(Response::ResponseRange)
        };
        self.record(route.label(RANGE), reading(read, is_local), send)
            .await
    }

    /// As etcd's client does, merges the chunks into one response.
    async fn range_stream(&self, read: Read, is_local: bool) -> Answered {
        let (route, request) = (self.grpc(), steps::range_request(&read, is_local));
        let send = async {
            let chunks: Vec<etcd::RangeStreamResponse> =
                self.wire.collect(route, RANGE_STREAM, request).await?;
            let mut whole = etcd::RangeResponse::default();
            for chunk in chunks.into_iter().filter_map(|chunk| chunk.range_response) {
                whole.kvs.extend(chunk.kvs);
                whole.header = chunk.header.or(whole.header);
                (whole.count, whole.more) = (whole.count.max(chunk.count), whole.more | chunk.more);
            }
            Ok(Response::ResponseRange(whole))
        };
        self.record(route.label(RANGE_STREAM), reading(read, is_local), send)
            .await
    }

    async fn export(&self, range: KeyRange, is_local: bool) -> Answered {
        let (route, (key, range_end)) = (self.grpc(), steps::bounds(&range));
        let request = v1::ExportRequest {
            key,
            range_end,
            revision: 0,
            serializable: is_local,
        };
        let send = async {
            let chunks: Vec<v1::ExportResponse> = self.wire.collect(route, EXPORT, request).await?;
            let (revision, total) = (chunks[0].revision, chunks.last().unwrap().total);
            assert!(chunks.iter().all(|chunk| chunk.revision == revision));
            Ok(Response::ResponseRange(etcd::RangeResponse {
                header: Some(etcd::ResponseHeader {
                    revision,
                    ..Default::default()
                }),
                kvs: chunks.into_iter().flat_map(|chunk| chunk.kvs).collect(),
                count: total.expect("a complete export has a total") as i64,
                more: false,
            }))
        };
        self.record(route.label(EXPORT), reading(Read::new(range), is_local), send)
            .await
    }

    /// Lists as Kubernetes does: the first page sets the revision of the others.
    async fn pages(&self, route: Route, range: KeyRange, limit: usize) -> Option<u64> {
        let mut read = Read::new(range);
        read.limit = Some(limit);
        loop {
            let (revision, page) = self.range(route, read.clone(), false).await?;
            let revision = *read.revision.get_or_insert(revision);
            if !page.more {
                self.book().note_use(methods::PAGES);
                return Some(revision);
            }
            read.range.start = [&page.kvs.last()?.key[..], &[0]].concat().into();
        }
    }

    /// Lists `range` in one of the ways there are. Returns the list's revision.
    pub async fn list(&mut self, route: Route, range: KeyRange) -> Option<u64> {
        let is_local = self.random.u8(..4) == 0;
        let answered = match self.random.u8(..6) {
            0 => return self.pages(route, range, 7).await,
            1 => self.export(range, is_local).await,
            2 | 3 => self.range(route, Read::new(range), is_local).await,
            _ => self.range_stream(Read::new(range), is_local).await,
        };
        Some(answered?.0)
    }

    pub fn draw_range(&mut self) -> KeyRange {
        let first = self.random.usize(..KEYS);
        match self.random.u8(..4) {
            0 => KeyRange::single(key(first)),
            1 => KeyRange::between(key(first), key(self.random.usize(first + 1..=KEYS))),
            2 => steps::prefix("d/"),
            _ => KeyRange::between("d/", "r"),
        }
    }

    fn draw_read(&mut self) -> Read {
        let mut read = Read::new(self.draw_range());
        match self.random.u8(..8) {
            0 => read.count_only = true,
            1..4 => read.limit = Some(self.random.usize(1..16)),
            _ => {}
        }
        read.keys_only = self.random.u8(..4) == 0;
        let earlier = self
            .book()
            .revision()
            .saturating_sub(self.random.u64(..REVISIONS_KEPT));
        read.revision = (self.random.u8(..4) == 0).then_some(earlier.max(1));
        read
    }

    fn draw_write(&mut self, part: usize) -> Step {
        let end = (part + 1) * KEYS / PARTS;
        let (first, prev_kv) = (
            self.random.usize(part * KEYS / PARTS..end),
            self.random.u8(..4) > 0,
        );
        let range = match self.random.u8(..8) {
            0 => KeyRange::single(key(first)),
            1 => KeyRange::between(key(first), key(self.random.usize(first + 1..=end))),
            _ => {
                let (key, value) = (key(first), self.book().unique().into());
                return Step::Put { key, value, prev_kv };
            }
        };
        Step::Delete { range, prev_kv }
    }

    fn draw_steps(&mut self, writes: bool) -> Vec<Step> {
        let mut parts: Vec<usize> = (0..PARTS).collect();
        self.random.shuffle(&mut parts);
        parts.truncate(self.random.usize(1..=PARTS));
        let step = |part| match writes && self.random.u8(..3) > 0 {
            true => self.draw_write(part),
            false => Step::Read(self.draw_read()),
        };
        parts.into_iter().map(step).collect()
    }

    async fn txn(&mut self, writes: bool) -> Answered {
        let mut call = Call::default();
        (call.success, call.failure) = (self.draw_steps(writes), self.draw_steps(writes));
        // The value of a recent change, which is often still there.
        let recent = self.book().events.borrow().last().cloned();
        let guard = recent
            .filter(|event| event.key().starts_with(b"d"))
            .map(|event| match event {
                Event::Put(kv) => Guard {
                    key: kv.key,
                    value: Some(kv.value),
                },
                Event::Delete { key, .. } => Guard { key, value: None },
            });
        call.guards.extend(guard);
        let request = steps::txn_request(&call, self.random.usize(..2 * PARTS));
        if self.random.u8(..3) > 0 {
            let route = self.route();
            let send = async {
                self.wire
                    .call(route, TXN, request)
                    .await
                    .map(Response::ResponseTxn)
            };
            return self.record(route.label(TXN), call, send).await;
        }
        // The Rust client retries in a session, so the answer may be one that the cluster has kept.
        let send = async {
            let answer = self.wire.clients[self.member]
                .txn(request)
                .await
                .map_err(|error| match error {
                    Error::Unavailable { message } => Outcome::NotApplied.mark(Status::unavailable(message)),
                    other => Status::unknown(other.to_string()),
                })?;
            self.book().note_use(methods::CLIENT_TXN);
            Ok(Response::ResponseTxn(answer))
        };
        self.record(methods::CLIENT_TXN.to_owned(), call, send).await
    }

    pub async fn write(&mut self) -> Option<()> {
        if self.random.bool() {
            return self.txn(true).await.map(drop);
        }
        let part = self.random.usize(..PARTS);
        let (route, step) = (self.route(), self.draw_write(part));
        self.single(route, step).await.map(drop)
    }

    pub async fn read(&mut self) -> Option<()> {
        let (route, read, is_local) = (self.route(), self.draw_read(), self.random.u8(..4) == 0);
        match self.random.u8(..6) {
            0 => self.txn(false).await.map(drop),
            1 => self.list(route, read.range).await.map(drop),
            2 | 3 => self.range(route, read, is_local).await.map(drop),
            _ => self.range_stream(read, is_local).await.map(drop),
        }
    }

    /// Compacts revisions that the watcher of all changes has received.
    pub async fn compact(&mut self) -> Option<()> {
        let revision = self.book().witnessed().saturating_sub(REVISIONS_KEPT).max(1);
        self.book()
            .compacted
            .set(revision.max(self.book().compacted.get()));
        let request = etcd::CompactionRequest {
            revision: revision as i64,
            physical: false,
        };
        let route = self.gateway_once(COMPACT);
        let answer: Result<etcd::CompactionResponse, _> = self.wire.call(route, COMPACT, request).await;
        answer.ok().map(drop)
    }
}

pub fn reading(read: Read, is_local: bool) -> Call {
    let mut call = Call::of(Step::Read(read));
    call.is_local = is_local;
    call
}
