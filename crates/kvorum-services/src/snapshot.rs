//! The method `Maintenance/Snapshot`: sends the state of the store as one stream of bytes. Each message says how many
//! bytes remain, and a hash at the end proves that the stream is complete.
//!
//! The format is kvorum's own (`docs/design/snapshot-format.md`), with the same frames as a snapshot sent between
//! members. To avoid buffering the whole snapshot, the frames are generated twice from one view of the store. The first
//! pass computes their total length, and the second sends them. Only a few frames are in memory at a time, even if the
//! client reads slowly.

use bytes::{Bytes, BytesMut};
use kvorum_mvcc::StoreError;
use kvorum_proto::etcdserverpb as pb;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use kvorum_api::local::SnapshotFrames;

/// Maximum size of the data in one message, in bytes. The same as in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// The snapshot data is padded with zeros to a multiple of this many bytes, as etcdctl requires. The hash follows the
/// padding.
const SECTOR_BYTES: u64 = 512;
/// Buffer size of the stream, in messages.
const MESSAGES_AHEAD: usize = 64;

pub(crate) type SnapshotStream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

/// Generates a snapshot on a blocking thread and returns it as a stream.
pub(crate) fn stream(frames: Box<dyn SnapshotFrames>, version: String) -> SnapshotStream {
    let (messages, receiver) = mpsc::channel(MESSAGES_AHEAD);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = feed(frames, &version, &messages) {
            let status = Status::unavailable(format!("kvorum: the snapshot was interrupted: {error}; retry"));
            // Ignores a failed send: the client has disconnected.
            let _ = messages.blocking_send(Err(status));
        }
    });
    ReceiverStream::new(receiver)
}

fn feed(
    mut frames: Box<dyn SnapshotFrames>,
    version: &str,
    messages: &mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
) -> Result<(), StoreError> {
    let mut remaining = 0;
    while let Some(frame) = frames.next_frame()? {
        if messages.is_closed() {
            return Ok(());
        }
        remaining += frame.len() as u64;
    }
    let padding = remaining.next_multiple_of(SECTOR_BYTES) - remaining;
    remaining += padding;
    frames.restart();
    let (mut hash, mut waiting) = (Sha256::new(), BytesMut::new());
    let send = |blob: Bytes, remaining: u64| {
        let message = pb::SnapshotResponse {
            header: None,
            remaining_bytes: remaining,
            blob,
            version: version.to_owned(),
        };
        messages.blocking_send(Ok(message)).is_ok()
    };
    loop {
        let frame = frames.next_frame()?;
        let is_end = frame.is_none();
        match frame {
            Some(frame) => waiting.extend_from_slice(&frame),
            None => waiting.resize(waiting.len() + padding as usize, 0),
        }
        while waiting.len() >= BLOB_BYTES || (is_end && !waiting.is_empty()) {
            let blob = waiting.split_to(waiting.len().min(BLOB_BYTES)).freeze();
            hash.update(&blob);
            remaining -= blob.len() as u64;
            if !send(blob, remaining) {
                return Ok(());
            }
        }
        if is_end {
            let digest = hash.finalize();
            send(Bytes::copy_from_slice(&digest), remaining);
            return Ok(());
        }
    }
}
