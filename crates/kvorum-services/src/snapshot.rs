//! The method `Maintenance/Snapshot`: sends the state of the store as one stream of bytes. Each message says how many
//! bytes remain, and a hash at the end proves that the stream is complete.
//!
//! The format is etcd's (`kvorum-etcd-files`), or kvorum's own (`docs/internals/design/snapshot-format.md`) with the same frames as a snapshot
//! sent between members. Either is generated in two passes over one view of the store. The first computes the length, and the
//! second sends the bytes. kvorum's own client needs no length, and so spares its format the first pass.
//! Only a few messages are in memory at a time, even if the client reads slowly.

use std::io::{self, Write};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use aws_lc_rs::digest;
use bytes::Bytes;
use kvorum_api::activity::client_address;
use kvorum_api::context::Context;
use kvorum_api::member::MemberApi;
use kvorum_api::member::access::download::Download;
use kvorum_api::replica::local::{LocalState, SnapshotFrames};
use kvorum_etcd_files::{Error, Export};
use kvorum_mvcc::exchange::Contents;
use kvorum_proto::{SNAPSHOT_FORMAT, SNAPSHOT_UNMEASURED, etcdserverpb as pb};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Maximum size of the data in one message, in bytes. The same as in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// So many bytes are passed from one thread to the other at a time.
const PIECE_BYTES: usize = 8 * BLOB_BYTES;
/// The snapshot data is padded with zeros to a multiple of this many bytes, as etcdctl requires. The hash follows the
/// padding.
const SECTOR_BYTES: u64 = 512;
/// Buffer size of the stream, in messages.
const MESSAGES_AHEAD: usize = 32;
/// A download ends if its client takes no message for so long, because it may hold a large temporary file.
const STALL_MAX: Duration = Duration::from_secs(600);

pub(crate) type SnapshotStream = Download<pb::SnapshotResponse>;

enum Source {
    Own {
        frames: Box<dyn SnapshotFrames>,
        needs_length: bool,
    },
    Etcd(Box<dyn Contents>),
}

/// The present state for a snapshot. If that keeps the store from freeing space, the member reports `what` and the client's address.
pub(crate) fn held_for_client(state: &dyn LocalState, what: &str) -> Arc<dyn LocalState> {
    match &*client_address() {
        "" => state.held_by(what),
        address => state.held_by(&format!("{what} (client {address})")),
    }
}

/// Generates a snapshot on a blocking thread and returns it as a stream. Its format is the one in `metadata`. The default is
/// etcd's, unless the members can still go back to a version that does not restore it.
pub(crate) async fn stream(
    api: &MemberApi,
    context: &Context,
    metadata: &MetadataMap,
    version: String,
) -> Result<SnapshotStream, Status> {
    let state = &**api.handle.state();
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
    // The wait comes before the view, which keeps the store from freeing space.
    let place_to_sort = match is_etcds {
        true => Some(api.reads.place_to_sort().await),
        false => None,
    };
    let held = held_for_client(state, "a snapshot download");
    let source = match is_etcds {
        true => Source::Etcd(held.contents()),
        false => Source::Own {
            frames: held.snapshot(),
            needs_length: !metadata.contains_key(SNAPSHOT_UNMEASURED),
        },
    };
    let (messages, receiver) = mpsc::channel(MESSAGES_AHEAD);
    let blobs = Blobs {
        messages,
        version,
        runtime: Handle::current(),
    };
    tokio::task::spawn_blocking(move || {
        if let Err(error) = feed(source, place_to_sort, &blobs) {
            let status = Status::unavailable(format!("kvorum: the snapshot was interrupted: {error}; retry"));
            // Ignores a failed send: the client has disconnected.
            let _ = blobs.messages.blocking_send(Err(status));
        }
    });
    Ok(Download::new(api, context, receiver))
}

fn feed(source: Source, place_to_sort: Option<impl Send>, blobs: &Blobs) -> Result<(), Error> {
    match source {
        Source::Etcd(contents) => {
            let export = Export::plan(contents, &mut |_, _| !blobs.messages.is_closed())?;
            // A slow download must not hold up other sorts.
            drop(place_to_sort);
            blobs.send_written(Some(export.bytes()), |out| export.write(out))
        }
        Source::Own {
            mut frames,
            needs_length,
        } => {
            let goes_on = || !blobs.messages.is_closed();
            let bytes = match needs_length {
                true => Some(frames.measure(&goes_on)?.ok_or(Error::Cancelled)?),
                false => None,
            };
            blobs.send_written(bytes, |out| {
                while let Some(frame) = frames.next_frame()? {
                    out.write_all(&frame)?;
                }
                Ok(())
            })
        }
    }
}

/// Cuts the bytes of a snapshot into messages.
struct Blobs {
    messages: mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    version: String,
    runtime: Handle,
}

impl Blobs {
    /// Sends what `write` makes, the padding and the hash. The hash may take longer than `write`, so another thread computes it.
    ///
    /// If the number of `bytes` is not known, each message says that more remain, and an empty one marks the end.
    fn send_written(
        &self,
        bytes: Option<u64>,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let padded_bytes = bytes.map_or(u64::MAX, |bytes| bytes.next_multiple_of(SECTOR_BYTES));
        let (sender, received) = sync_channel(1);
        let hash = std::thread::scope(|scope| {
            let sending = std::thread::Builder::new().name("snapshot-hash".into());
            let sending = sending.spawn_scoped(scope, || self.send_pieces(received, padded_bytes))?;
            let mut pieces = Pieces {
                sender,
                waiting: Vec::new(),
            };
            let written = write(&mut pieces).and_then(|()| Ok(pieces.finish()?));
            // The sender's error comes first, because it also makes `write` fail.
            let hash = sending.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            written.map(|()| hash)
        })?;
        if bytes.is_none() {
            self.send(Bytes::new(), 0)?;
        }
        Ok(self.send(Bytes::copy_from_slice(hash.as_ref()), 0)?)
    }

    /// Returns the hash of all pieces. AWS-LC also has fast code for processors without SHA instructions, which `sha2` lacks.
    fn send_pieces(&self, pieces: Receiver<Bytes>, mut remaining_bytes: u64) -> io::Result<digest::Digest> {
        let mut hash = digest::Context::new(&digest::SHA256);
        for piece in pieces {
            for blob in piece.chunks(BLOB_BYTES) {
                remaining_bytes -= blob.len() as u64;
                self.send(piece.slice_ref(blob), remaining_bytes)?;
            }
            hash.update(&piece);
        }
        Ok(hash.finish())
    }

    fn send(&self, blob: Bytes, remaining_bytes: u64) -> io::Result<()> {
        let message = pb::SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: self.version.clone(),
        };
        let sent = self
            .runtime
            .block_on(self.messages.send_timeout(Ok(message), STALL_MAX));
        sent.map_err(|error| match error {
            SendTimeoutError::Timeout(_) => {
                io::Error::other(format!("the client has read nothing for {STALL_MAX:?}"))
            }
            SendTimeoutError::Closed(_) => io::ErrorKind::BrokenPipe.into(),
        })
    }
}

/// Collects small writes for the thread that sends them.
struct Pieces {
    sender: SyncSender<Bytes>,
    waiting: Vec<u8>,
}

impl Pieces {
    /// Adds the padding. All earlier pieces are whole sectors.
    fn finish(mut self) -> io::Result<()> {
        let padded_bytes = self.waiting.len().next_multiple_of(SECTOR_BYTES as usize);
        self.waiting.resize(padded_bytes, 0);
        self.send()
    }

    fn send(&mut self) -> io::Result<()> {
        let piece = std::mem::take(&mut self.waiting).into();
        self.sender
            .send(piece)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = PIECE_BYTES - self.waiting.len();
        self.waiting.reserve_exact(room);
        self.waiting.extend_from_slice(&bytes[..bytes.len().min(room)]);
        if self.waiting.len() == PIECE_BYTES {
            self.send()?;
        }
        Ok(bytes.len().min(room))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
