//! The method `Maintenance/Snapshot`: sends the state of the store as one stream of bytes. Each message says how many
//! bytes remain, and a hash at the end proves that the stream is complete.
//!
//! The format is etcd's (`kvorum-etcd`), or kvorum's own (`docs/design/snapshot-format.md`) with the same frames as a snapshot
//! sent between members. Either is generated in two passes over one view of the store. The first computes the length, and the
//! second sends the bytes. Only a few messages are in memory at a time, even if the client reads slowly.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use bytes::{Bytes, BytesMut};
use kvorum_api::activity::client_address;
use kvorum_api::replica::local::{LocalState, SnapshotFrames};
use kvorum_etcd::{Error, Export};
use kvorum_mvcc::exchange::Contents;
use kvorum_proto::{SNAPSHOT_FORMAT, etcdserverpb as pb};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Maximum size of the data in one message, in bytes. The same as in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// The snapshot data is padded with zeros to a multiple of this many bytes, as etcdctl requires. The hash follows the
/// padding.
const SECTOR_BYTES: u64 = 512;
/// Buffer size of the stream, in messages.
const MESSAGES_AHEAD: usize = 64;
/// A download ends if its client takes no message for so long, because it may hold a large temporary file.
const STALL_MAX: Duration = Duration::from_secs(600);

pub(crate) type SnapshotStream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

enum Source {
    Own(Box<dyn SnapshotFrames>),
    Etcd(Box<dyn Contents>),
}

/// The present state for a snapshot. If that keeps the store from freeing space, the member reports `what` and the client's address.
pub(crate) fn held_for_client(state: &dyn LocalState, what: &str) -> Option<Arc<dyn LocalState>> {
    match &*client_address() {
        "" => state.held_by(what),
        address => state.held_by(&format!("{what} (client {address})")),
    }
}

/// Generates a snapshot on a blocking thread and returns it as a stream. Its format is the one in `metadata`. The default is
/// etcd's, unless the members can still go back to a version that does not restore it.
pub(crate) fn stream(
    state: &dyn LocalState,
    metadata: &MetadataMap,
    version: String,
) -> Result<SnapshotStream, Status> {
    let is_etcds = match metadata.get(SNAPSHOT_FORMAT).map(|format| format.as_bytes()) {
        None => state.cluster().has_etcd_snapshots(),
        Some(b"etcd") => true,
        Some(b"kvorum") => false,
        Some(_) => {
            return Err(Status::invalid_argument(format!(
                "kvorum: {SNAPSHOT_FORMAT} must be etcd or kvorum"
            )));
        }
    };
    let held = held_for_client(state, "a snapshot download");
    let state = held.as_deref().unwrap_or(state);
    let contents = is_etcds.then(|| state.contents()).flatten();
    let source = contents.map_or_else(|| Source::Own(state.snapshot()), Source::Etcd);
    let (messages, receiver) = mpsc::channel(MESSAGES_AHEAD);
    let mut blobs = Blobs {
        messages,
        version,
        remaining: 0,
        waiting: BytesMut::new(),
        hash: digest::Context::new(&digest::SHA256),
    };
    tokio::task::spawn_blocking(move || {
        if let Err(error) = feed(source, &mut blobs) {
            let status = Status::unavailable(format!("kvorum: the snapshot was interrupted: {error}; retry"));
            // Ignores a failed send: the client has disconnected.
            let _ = blobs.messages.blocking_send(Err(status));
        }
    });
    Ok(ReceiverStream::new(receiver))
}

fn feed(source: Source, blobs: &mut Blobs) -> Result<(), Error> {
    match source {
        Source::Etcd(contents) => {
            let export = Export::plan(contents, &mut |_, _| !blobs.messages.is_closed())?;
            blobs.remaining = export.bytes();
            export.write(blobs)?;
        }
        Source::Own(mut frames) => {
            let bytes = frames.measure(&|| !blobs.messages.is_closed())?;
            blobs.remaining = bytes.ok_or(Error::Cancelled)?.next_multiple_of(SECTOR_BYTES);
            while let Some(frame) = frames.next_frame()? {
                blobs.write_all(&frame)?;
            }
        }
    }
    Ok(blobs.finish()?)
}

/// Cuts the bytes of a snapshot into messages.
struct Blobs {
    messages: mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    version: String,
    /// The bytes that are not sent yet, with the padding and without the hash.
    remaining: u64,
    waiting: BytesMut,
    /// AWS-LC also has fast code for processors without SHA instructions, which `sha2` lacks.
    hash: digest::Context,
}

impl Blobs {
    /// Sends the padding and the hash.
    fn finish(&mut self) -> io::Result<()> {
        self.write_all(&vec![0; self.remaining as usize - self.waiting.len()])?;
        self.flush()?;
        self.send(Bytes::copy_from_slice(self.hash.clone().finish().as_ref()))
    }

    fn send(&self, blob: Bytes) -> io::Result<()> {
        let message = pb::SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining,
            blob,
            version: self.version.clone(),
        };
        let sent = Handle::current().block_on(self.messages.send_timeout(Ok(message), STALL_MAX));
        sent.map_err(|error| match error {
            SendTimeoutError::Timeout(_) => {
                io::Error::other(format!("the client has read nothing for {STALL_MAX:?}"))
            }
            SendTimeoutError::Closed(_) => io::ErrorKind::BrokenPipe.into(),
        })
    }
}

impl Write for Blobs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = BLOB_BYTES - self.waiting.len();
        self.waiting.reserve(room);
        self.waiting.extend_from_slice(&bytes[..bytes.len().min(room)]);
        if self.waiting.len() == BLOB_BYTES {
            self.flush()?;
        }
        Ok(bytes.len().min(room))
    }

    fn flush(&mut self) -> io::Result<()> {
        let blob = self.waiting.split().freeze();
        self.hash.update(&blob);
        self.remaining -= blob.len() as u64;
        match blob.is_empty() {
            true => Ok(()),
            false => self.send(blob),
        }
    }
}
