//! A member's state as one stream of bytes: etcd's Maintenance/Snapshot.

use std::io::Write;

use kvorum_proto::SNAPSHOT_FORMAT;
use kvorum_proto::etcdserverpb::SnapshotRequest;
use kvorum_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use sha2::{Digest, Sha256};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::endpoint::Unreachable;
use crate::error::{Error, Verdict, describe, judge, rejected};
use crate::routing::Access;
use crate::{Client, MESSAGE_BYTES_MAX};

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
    /// Writes the state of the preferred server to `out`: the snapshot in kvorum's format, and its SHA-256 as the server sent it, which is
    /// verified. Returns the number of bytes. An interrupted stream is not resumed; if the future is dropped, `out` is
    /// incomplete.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Protocol`] if the snapshot is incomplete or its hash is wrong.
    pub async fn snapshot(&self, out: &mut impl Write) -> Result<u64, Error> {
        self.snapshot_as(Some("kvorum"), out).await
    }

    /// Like [`Client::snapshot`], but in etcd's format, which `etcdutl` restores.
    ///
    /// # Errors
    /// Also [`Error::Protocol`] if the server is too old for that format.
    pub async fn etcd_snapshot(&self, out: &mut impl Write) -> Result<u64, Error> {
        self.snapshot_as(Some("etcd"), out).await
    }

    /// Like [`Client::snapshot`], but in the format that clients of etcd get. That is etcd's, unless the cluster can still go
    /// back to kvorum 0.2.0.
    ///
    /// # Errors
    /// See [`Client::snapshot`].
    pub async fn default_snapshot(&self, out: &mut impl Write) -> Result<u64, Error> {
        self.snapshot_as(None, out).await
    }

    async fn snapshot_as(&self, format: Option<&'static str>, out: &mut impl Write) -> Result<u64, Error> {
        // Finds a server that answers. If there is none, this call explains why, as every call does that can be
        // repeated.
        self.etcd_status().await?;
        let route = self.route(Access::Read, self.attempt_timeout()).await;
        let route = route.map_err(Unreachable::into_error)?;
        let endpoint = self.inner.endpoints.at(route.position);
        let unavailable = |message: String| Error::Unavailable { message };
        let channel = endpoint
            .channel(self.attempt_timeout())
            .await
            .map_err(Unreachable::into_error)?;
        let mut request = route.request(SnapshotRequest {});
        if let Some(format) = format {
            request
                .metadata_mut()
                .insert(SNAPSHOT_FORMAT, MetadataValue::from_static(format));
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
            if bytes == 0 && format == Some("etcd") && message.blob.starts_with(b"kvS") {
                let why = "the member cannot write etcd's format before version 0.3.0; upgrade it";
                return Err(Error::Protocol(why.to_owned()));
            }
            out.write_all(&message.blob)
                .map_err(|error| Error::Config(format!("cannot write the snapshot: {error}")))?;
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
