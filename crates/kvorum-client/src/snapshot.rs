//! A member's state as one stream of bytes: etcd's Maintenance/Snapshot.
//!
//! A member sends its own state, however old that is. So the client first looks for one that passes a linearizable read.

use std::io::Write;

use bytes::Bytes;
use kvorum_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum_proto::etcdserverpb::{RangeRequest, SnapshotRequest, StatusRequest, StatusResponse};
use kvorum_proto::kvorum::v1::MomentRequest;
use kvorum_proto::{SNAPSHOT_FORMAT, SNAPSHOT_LINEARIZABLE, SNAPSHOT_UNMEASURED};
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::call::{Call, Reply, answer};
use crate::endpoint::Unreachable;
use crate::error::{Error, Verdict, describe, judge, rejected};
use crate::routing::Route;
use crate::{Client, MESSAGE_BYTES_MAX};

/// The format of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotFormat {
    /// See [`Client::snapshot`].
    Kvorum,
    /// See [`Client::etcd_snapshot`].
    Etcd,
    /// See [`Client::default_snapshot`].
    Default,
}

/// The result of [`Client::save_snapshot`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SavedSnapshot {
    /// The size of the snapshot.
    pub bytes: u64,
    /// `None` if the snapshot has every write that was acknowledged before the call. If no server could confirm that, as after a
    /// quorum loss, this is the revision that its server reported just before.
    pub unconfirmed_revision: Option<i64>,
}

impl SavedSnapshot {
    /// One line for the user, if the snapshot may lack acknowledged writes.
    pub fn warning(&self) -> Option<String> {
        let revision = self.unconfirmed_revision?;
        Some(format!(
            "the snapshot has revision {revision}, and may lack later writes: no endpoint could confirm that it is up to date; \
             if other members have a quorum, save another snapshot from them"
        ))
    }
}

/// The server that sends a snapshot.
#[derive(Clone, Copy)]
struct Donor {
    route: Route,
    unconfirmed_revision: Option<i64>,
}

/// The error of a snapshot that did not begin, because it was refused or not answered.
pub(crate) fn failed(status: &Status) -> Error {
    match judge(status) {
        Verdict::Refused | Verdict::Unimplemented | Verdict::Elsewhere => rejected(status),
        _ => Error::Unavailable {
            message: describe(status),
        },
    }
}

impl Client {
    /// Writes the state of the store to `out`: the snapshot in kvorum's format, and its SHA-256 as the server sent it, which is
    /// verified. Returns the number of bytes. An interrupted stream is not resumed; if the future is dropped, `out` is
    /// incomplete. [`Client::save_snapshot`] also tells whether the state is up to date.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Protocol`] if the snapshot is incomplete or its hash is wrong.
    pub async fn snapshot(&self, out: &mut impl Write) -> Result<u64, Error> {
        Ok(self.save_snapshot(SnapshotFormat::Kvorum, out).await?.bytes)
    }

    /// Like [`Client::snapshot`], but in etcd's format, which `etcdutl` restores.
    ///
    /// # Errors
    /// See [`Client::snapshot`].
    pub async fn etcd_snapshot(&self, out: &mut impl Write) -> Result<u64, Error> {
        Ok(self.save_snapshot(SnapshotFormat::Etcd, out).await?.bytes)
    }

    /// Like [`Client::snapshot`], but in the format that clients of etcd get. That is etcd's, unless the cluster's feature level is
    /// below 5.
    ///
    /// # Errors
    /// See [`Client::snapshot`].
    pub async fn default_snapshot(&self, out: &mut impl Write) -> Result<u64, Error> {
        Ok(self.save_snapshot(SnapshotFormat::Default, out).await?.bytes)
    }

    /// Like [`Client::snapshot`], in any format. The snapshot comes from a server that has all acknowledged writes. If none can
    /// confirm that, it comes from the one with the highest revision, and the result says so.
    ///
    /// # Errors
    /// See [`Client::snapshot`] and [`Client::etcd_snapshot`].
    pub async fn save_snapshot(
        &self,
        format: SnapshotFormat,
        out: &mut impl Write,
    ) -> Result<SavedSnapshot, Error> {
        // This waits until a server answers, and explains why if none does.
        self.etcd_status().await?;
        let donor = self.find_donor().await?;
        let format = match format {
            SnapshotFormat::Kvorum => Some("kvorum"),
            SnapshotFormat::Etcd => Some("etcd"),
            SnapshotFormat::Default => None,
        };
        Ok(SavedSnapshot {
            bytes: self.download(donor, format, out).await?,
            unconfirmed_revision: donor.unconfirmed_revision,
        })
    }

    async fn find_donor(&self) -> Result<Donor, Error> {
        let status = Call::new("/etcdserverpb.Maintenance/Status", StatusRequest {});
        let any_key = RangeRequest {
            key: Bytes::from_static(&[0]),
            count_only: true,
            ..Default::default()
        };
        let read = Call::new("/etcdserverpb.KV/Range", any_key);
        // A learner refuses linearizable ranges.
        let learner_read = Call::new("/kvorum.v1.Inspect/Moment", MomentRequest::default());
        let endpoints = &self.inner.endpoints;
        let round = endpoints.round();
        let patience = self.attempt_timeout();
        let started = Instant::now();

        let mut unconfirmed = Vec::new();
        let mut failure = self.overdue();
        for tried in 0..2 * round {
            // Reads that fail quickly get a second round, because a change of the leader may have interrupted them.
            let limit = if tried < round { self.timeout } else { patience };
            if started.elapsed() >= limit {
                break;
            }
            let (position, _) = endpoints.preferred();
            match self.read_once(&status, patience).await {
                Ok(Reply::Answer(route, reported)) => {
                    let reported = answer::<StatusResponse>(reported)?;
                    let read = if reported.is_learner { &learner_read } else { &read };
                    if let Ok(Reply::Answer(route, _)) = self.read_once(read, patience).await {
                        return Ok(Donor {
                            route,
                            unconfirmed_revision: None,
                        });
                    }
                    let header = reported.header.unwrap_or_default();
                    unconfirmed.push(Donor {
                        route,
                        unconfirmed_revision: Some(header.revision),
                    });
                }
                Ok(Reply::Refusal(refusal)) => failure = rejected(&refusal),
                Err(message) => failure = Error::Unavailable { message },
            }
            endpoints.failed(position);
        }
        let newest = unconfirmed
            .into_iter()
            .max_by_key(|donor| donor.unconfirmed_revision);
        newest.ok_or(failure)
    }

    async fn download(
        &self,
        donor: Donor,
        format: Option<&'static str>,
        out: &mut impl Write,
    ) -> Result<u64, Error> {
        let route = donor.route;
        let endpoint = self.inner.endpoints.at(route.position);
        let unavailable = |message: String| Error::Unavailable { message };
        let channel = endpoint
            .channel(self.attempt_timeout())
            .await
            .map_err(Unreachable::into_error)?;
        let mut request = route.request(SnapshotRequest {});
        request
            .metadata_mut()
            .insert(SNAPSHOT_UNMEASURED, MetadataValue::from_static("true"));
        if let Some(format) = format {
            request
                .metadata_mut()
                .insert(SNAPSHOT_FORMAT, MetadataValue::from_static(format));
        }
        if donor.unconfirmed_revision.is_none() {
            // A proxy may pass this request to another member than the one that has confirmed the read.
            request
                .metadata_mut()
                .insert(SNAPSHOT_LINEARIZABLE, MetadataValue::from_static("true"));
        }
        let signed = self.sign(&channel, self.attempt_timeout(), &mut request).await;
        signed.map_err(|status| failed(&status))?;
        let mut client = MaintenanceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answer = client.snapshot(request).await;
        let mut stream = answer.map_err(|status| failed(&status))?.into_inner();
        let (mut hash, mut bytes, mut remaining) = (Sha256::new(), 0, None);
        loop {
            let message = stream.message().await;
            let message = message.map_err(|status| unavailable(describe(&status)))?;
            let message = message.ok_or_else(|| Error::Protocol("the snapshot is incomplete".to_owned()))?;
            out.write_all(&message.blob)
                .map_err(|error| Error::Output(error.to_string()))?;
            bytes += message.blob.len() as u64;
            if remaining == Some(0) {
                return match message.blob[..] == hash.finalize()[..] {
                    true => Ok(bytes),
                    false => Err(Error::Protocol(
                        "the snapshot is damaged: its hash is wrong".to_owned(),
                    )),
                };
            }
            hash.update(&message.blob);
            remaining = Some(message.remaining_bytes);
        }
    }
}
