//! Exports: all records of a range in key order, at one revision, with bounded memory. After a lost connection, the
//! export continues with the next key at the same revision. A server without `kvorum.v1` is read in pages instead.

use bytes::{BufMut, Bytes, BytesMut};
use tokio::time::{Instant, timeout};
use tonic::{Code, Streaming};

use crate::call::Backoff;
use crate::error::{Error, Verdict, describe, judge, rejected};
use crate::proto::v1::kvorum_client::KvorumClient;
use crate::proto::{etcd, mvcc, v1};
use crate::routing::{Access, Redirect};
use crate::shared::{Source, Steps};
use crate::{Client, MESSAGE_BYTES_MAX};

/// Records of one page, where pages are read.
const PAGE_RECORDS: i64 = 1000;

/// An export in progress.
#[derive(Debug)]
pub struct Export {
    steps: Steps<Exporting>,
    revision: i64,
}

#[derive(Debug)]
struct Exporting {
    client: Client,
    /// The rest of the range, after the last key that was delivered.
    key: Bytes,
    range_end: Bytes,
    /// 0 until the first answer sets it.
    revision: i64,
    serializable: bool,
    source: Origin,
    /// Records received on this stream. At the end, the number must match the server's total.
    in_stream: u64,
    failing_since: Option<Instant>,
    /// The last attempt failed, so a pause comes before the next one.
    failed: bool,
    backoff: Backoff,
}

/// The source of further records.
#[derive(Debug)]
enum Origin {
    Closed,
    Stream(Box<Streaming<v1::ExportResponse>>),
    Pages,
    /// All records were delivered.
    Done,
    /// Records were lost or out of order, so the export cannot become complete.
    Broken(Error),
}

impl Client {
    /// Reads `[key, range_end)` in etcd's convention at `revision` (0: the newest) chunk by chunk.
    pub fn export(&self, range: (Bytes, Bytes), revision: i64, serializable: bool) -> Export {
        let exporting = Exporting {
            client: self.clone(),
            key: range.0,
            range_end: range.1,
            revision,
            serializable,
            source: Origin::Closed,
            in_stream: 0,
            failing_since: None,
            failed: false,
            backoff: Backoff::new(),
        };
        Export {
            steps: Steps::new(exporting),
            revision,
        }
    }
}

impl Export {
    /// The revision of the export; 0 before the first chunk if none was given.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The next records in key order; `None` at the end, which only a complete export reaches.
    ///
    /// Dropping the future loses nothing: the next call goes on from there.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Rejected`] with `OutOfRange` if the revision is compacted meanwhile. After an error, the
    /// next call tries again, and waits before it does.
    pub async fn next(&mut self) -> Result<Option<Vec<mvcc::KeyValue>>, Error> {
        let (revision, records) = self.steps.next().await;
        self.revision = revision;
        records
    }
}

impl Source for Exporting {
    type Item = (i64, Result<Option<Vec<mvcc::KeyValue>>, Error>);

    async fn step(&mut self) -> Self::Item {
        let records = self.records().await;
        (self.revision, records)
    }
}

impl Exporting {
    async fn records(&mut self) -> Result<Option<Vec<mvcc::KeyValue>>, Error> {
        loop {
            if std::mem::take(&mut self.failed) {
                tokio::time::sleep(self.backoff.next()).await;
            }
            let step = match &mut self.source {
                Origin::Done => return Ok(None),
                Origin::Broken(error) => Err(Cut::Refused(error.clone())),
                Origin::Closed => self.open().await,
                Origin::Pages => self.page().await,
                Origin::Stream(stream) => match stream.message().await {
                    Ok(Some(answer)) => self.take(answer),
                    Ok(None) => Err(Cut::Lost("the stream ended early".to_owned())),
                    Err(status) => Err(cut(&self.client, &status)),
                },
            };
            self.failed = step.is_err();
            match step {
                Ok(records) if records.is_empty() => {}
                Ok(records) => {
                    if let Some(since) = self.failing_since.take() {
                        self.client.note_attempt(since, None);
                    }
                    return Ok(Some(records));
                }
                Err(Cut::Refused(error)) => {
                    match &error {
                        Error::Protocol(_) => self.source = Origin::Broken(error.clone()),
                        _ => self.close(),
                    }
                    return Err(error);
                }
                Err(Cut::Lost(message)) => {
                    self.close();
                    let since = *self.failing_since.get_or_insert_with(Instant::now);
                    self.client.note_attempt(since, Some(&message));
                    if since.elapsed() >= self.client.timeout {
                        self.failing_since = None;
                        return Err(Error::Unavailable { message });
                    }
                }
            }
        }
    }

    /// Closes the stream, so that the next attempt opens another one. Pages continue as before.
    fn close(&mut self) {
        if let Origin::Stream(_) = self.source {
            self.source = Origin::Closed;
        }
    }

    async fn open(&mut self) -> Result<Vec<mvcc::KeyValue>, Cut> {
        let inner = &self.client.inner;
        let route = self
            .client
            .route(Access::Read, self.client.attempt_timeout())
            .await;
        let route = route.map_err(|why| Cut::Lost(why.message))?;
        let endpoint = inner.endpoints.at(route.position);
        let lost = |message: String| {
            inner.endpoints.failed(route.position);
            Cut::Lost(message)
        };
        let channel = endpoint.channel(self.client.attempt_timeout()).await;
        let channel = channel.map_err(|why| match why.is_final && inner.endpoints.len() == 1 {
            true => Cut::Refused(why.into_error()),
            false => lost(why.message),
        })?;
        let request = v1::ExportRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            revision: self.revision,
            serializable: self.serializable,
        };
        let mut request = route.request(request);
        let signed = self
            .client
            .sign(&channel, self.client.attempt_timeout(), &mut request)
            .await;
        signed.map_err(|status| match Cut::of(&status) {
            Cut::Lost(message) => lost(format!("{}: {message}", endpoint.name)),
            refused => refused,
        })?;
        let mut client = KvorumClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        match timeout(self.client.timeout, client.export(request)).await {
            Ok(Ok(stream)) => {
                self.in_stream = 0;
                self.source = Origin::Stream(Box::new(stream.into_inner()));
                Ok(Vec::new())
            }
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                self.source = Origin::Pages;
                Ok(Vec::new())
            }
            Ok(Err(status)) => {
                if std::error::Error::source(&status).is_some() {
                    endpoint.disconnect();
                }
                let failure = match self
                    .client
                    .redirect(route, &status, self.client.attempt_timeout())
                    .await
                {
                    Some(Redirect::FirstContact) => return Ok(Vec::new()),
                    Some(Redirect::Retry) => Cut::Lost(describe(&status)),
                    Some(Redirect::TryOthers) | None => cut(&self.client, &status),
                };
                Err(match failure {
                    Cut::Lost(message) => lost(format!("{}: {message}", endpoint.name)),
                    refused => refused,
                })
            }
            Err(_) => {
                endpoint.disconnect();
                Err(lost(format!("{} did not answer", endpoint.name)))
            }
        }
    }

    fn take(&mut self, answer: v1::ExportResponse) -> Result<Vec<mvcc::KeyValue>, Cut> {
        if self.revision > 0 && answer.revision != self.revision {
            let message = format!(
                "the revision of the export changed from {} to {}",
                self.revision, answer.revision
            );
            return Err(Cut::Refused(Error::Protocol(message)));
        }
        self.revision = answer.revision;
        self.in_stream += answer.kvs.len() as u64;
        self.advance(&answer.kvs)?;
        if let Some(total) = answer.total {
            if total != self.in_stream {
                return Err(Cut::Refused(Error::Protocol(format!(
                    "the export has {total} records, but {} arrived",
                    self.in_stream
                ))));
            }
            self.source = Origin::Done;
        }
        Ok(answer.kvs)
    }

    async fn page(&mut self) -> Result<Vec<mvcc::KeyValue>, Cut> {
        let request = etcd::RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            revision: self.revision,
            limit: PAGE_RECORDS,
            serializable: self.serializable,
            ..Default::default()
        };
        let answer = self.client.patient().range(request).await.map_err(Cut::Refused)?;
        if self.revision == 0 {
            self.revision = answer.header.as_ref().map_or(0, |header| header.revision);
        }
        self.advance(&answer.kvs)?;
        if !answer.more {
            self.source = Origin::Done;
        }
        Ok(answer.kvs)
    }

    /// Moves the start of the remaining range behind the last of these records.
    fn advance(&mut self, records: &[mvcc::KeyValue]) -> Result<(), Cut> {
        let Some(last) = records.last() else { return Ok(()) };
        let ordered = records.windows(2).all(|pair| pair[0].key < pair[1].key);
        if !ordered || records[0].key < self.key {
            return Err(Cut::Refused(Error::Protocol(
                "the export is not in key order".to_owned(),
            )));
        }
        let mut next = BytesMut::with_capacity(last.key.len() + 1);
        next.put_slice(&last.key);
        next.put_u8(0);
        self.key = next.freeze();
        Ok(())
    }
}

/// Why a step returned no records.
enum Cut {
    Refused(Error),
    Lost(String),
}

/// Classifies a failure. If another login may help, the attempt is repeated.
fn cut(client: &Client, status: &tonic::Status) -> Cut {
    match client.relogin(status.message()) {
        Some(_) => Cut::Lost(describe(status)),
        None => Cut::of(status),
    }
}

impl Cut {
    fn of(status: &tonic::Status) -> Cut {
        match judge(status) {
            Verdict::Refused | Verdict::Unimplemented | Verdict::Elsewhere => Cut::Refused(rejected(status)),
            _ => Cut::Lost(describe(status)),
        }
    }
}
