//! Opens a saved snapshot: in kvorum's format or in etcd's, plain or compressed with gzip.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::thread;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use kvorum_mvcc::{FRAME_HEADER_BYTES, SnapshotError, frame_bytes};
use sha2::{Digest, Sha256};

use super::error::Cause;
use super::{Error, ErrorKind, Source};

/// Length of the optional SHA-256 checksum at the end of a snapshot file, in bytes.
pub(super) const HASH_BYTES: usize = 32;
/// Maximum padding before the checksum of a snapshot file. The snapshot is padded to a multiple of 512 bytes.
const PADDING_BYTES_MAX: usize = 511;
const BUFFER_BYTES: usize = 1 << 20;
/// So many frames may wait for the thread that hashes them.
const UNHASHED_FRAMES_MAX: usize = 2;
/// Enough of a file to tell its format.
const START_BYTES: u64 = 512;
const GZIP: &[u8] = b"\x1f\x8b";
/// Formats in which people keep backups: where their mark is, the mark, and their name.
const PACKED: [(usize, &[u8], &str); 5] = [
    (257, b"ustar", "tar"),
    (0, b"PK\x03\x04", "zip"),
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (0, b"\xfd7zXZ", "xz"),
    (0, b"BZh", "bzip2"),
];

/// An open snapshot.
pub(super) enum Saved<'a> {
    /// The frames of kvorum's format.
    Own(Box<dyn Read + 'a>),
    /// etcd's database.
    Etcd(File),
}

impl<'a> Saved<'a> {
    /// etcd's format cannot be read from front to back. If it is not in a plain file, it is copied to a file in `scratch`.
    pub(super) fn open(source: Source<'a>, scratch: &Path) -> Result<Saved<'a>, Error> {
        let (input, file): (Box<dyn Read + 'a>, _) = match source {
            Source::Stream(stream) => (Box::new(stream), None),
            Source::Backup(_) => {
                return Err(ErrorKind::Invalid.because("a backup is no snapshot; verify it instead"));
            }
            Source::Path(path) => {
                let file = File::open(path)?;
                (
                    Box::new(file.try_clone()?),
                    file.metadata()?.is_file().then_some(file),
                )
            }
        };
        let (mut start, mut input) = peek(input)?;
        if let Some(file) = file.filter(|_| kvorum_etcd_files::is_database(&start)) {
            return Ok(Saved::Etcd(file));
        }
        if start.starts_with(GZIP) {
            (start, input) = peek(Box::new(MultiGzDecoder::new(input)))?;
        }
        if kvorum_etcd_files::is_database(&start) {
            return copy(&mut input, scratch).map(Saved::Etcd);
        }
        if frame_bytes(&start).is_ok() {
            return Ok(Saved::Own(Box::new(BufReader::with_capacity(
                BUFFER_BYTES,
                input,
            ))));
        }
        let has_mark = |at: usize, mark| start.get(at..).is_some_and(|rest| rest.starts_with(mark));
        Err(match PACKED.iter().find(|(at, mark, _)| has_mark(*at, mark)) {
            Some((_, _, name)) => {
                ErrorKind::Invalid.because(format!("the snapshot is packed with {name}; unpack it first"))
            }
            None if start.len() < FRAME_HEADER_BYTES => SnapshotError::Incomplete.into(),
            None => SnapshotError::Damaged("it is neither in kvorum's format nor in etcd's").into(),
        })
    }
}

/// The start of the input, and all of the input.
fn peek<'a>(mut input: Box<dyn Read + 'a>) -> io::Result<(Vec<u8>, Box<dyn Read + 'a>)> {
    let mut start = Vec::new();
    input.by_ref().take(START_BYTES).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

fn copy(input: &mut dyn Read, scratch: &Path) -> Result<File, Error> {
    let cannot = |error| {
        ErrorKind::Target.because(format!(
            "cannot write a temporary file in {}: {error}",
            scratch.display()
        ))
    };
    let mut file = tempfile::tempfile_in(scratch).map_err(cannot)?;
    let mut buffer = Vec::new();
    while input.take(BUFFER_BYTES as u64).read_to_end(&mut buffer)? > 0 {
        file.write_all(&buffer).map_err(cannot)?;
        buffer.clear();
    }
    Ok(file)
}

/// Reads all frames, and the padding and hash that may follow them. `take` receives each frame and returns whether the
/// snapshot is complete. Returns the SHA-256 of the frames, and the number of bytes read.
pub(super) fn read_frames(
    snapshot: &mut dyn Read,
    take: &mut dyn FnMut(Bytes) -> Result<bool, SnapshotError>,
) -> Result<([u8; HASH_BYTES], u64), Error> {
    let (to_hash, unhashed) = sync_channel::<Bytes>(UNHASHED_FRAMES_MAX);
    let input = &mut *snapshot;
    let (hash, total) = hash_beside(
        move || unhashed.iter().fold(Sha256::new(), Sha256::chain_update),
        move || -> Result<u64, Error> {
            let mut total = 0;
            loop {
                let frame = read_frame(input)?;
                total += frame.len() as u64;
                to_hash
                    .send(frame.clone())
                    .expect("frames are hashed until the channel closes");
                if take(frame)? {
                    return Ok(total);
                }
            }
        },
    )?;
    check_end(snapshot, hash, total?)
}

/// Runs `hash` on another thread during `work`, because the checksum of a file can take as long as loading it.
pub(super) fn hash_beside<H: Send, W>(
    hash: impl FnOnce() -> H + Send,
    work: impl FnOnce() -> W,
) -> io::Result<(H, W)> {
    thread::scope(|scope| {
        let hashing = thread::Builder::new().name("snapshot-hash".into());
        let hashing = hashing.spawn_scoped(scope, hash)?;
        let worked = work();
        Ok((
            hashing.join().unwrap_or_else(|panic| resume_unwind(panic)),
            worked,
        ))
    })
}

fn read_frame(snapshot: &mut dyn Read) -> Result<Bytes, Error> {
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    read_whole(snapshot, &mut frame)?;
    frame.resize(frame_bytes(&frame)?, 0);
    read_whole(snapshot, &mut frame[FRAME_HEADER_BYTES..])?;
    Ok(frame.into())
}

/// Checks what follows `total` bytes of frames with this `hash`. Returns the result of [`read_frames`].
fn check_end(
    snapshot: &mut dyn Read,
    mut hash: Sha256,
    mut total: u64,
) -> Result<([u8; HASH_BYTES], u64), Error> {
    let sha256 = hash.clone().finalize().into();
    let rest_bytes_max = PADDING_BYTES_MAX + HASH_BYTES;
    let mut rest = Vec::with_capacity(rest_bytes_max + 1);
    snapshot.take(rest_bytes_max as u64 + 1).read_to_end(&mut rest)?;
    total += rest.len() as u64;
    if rest.is_empty() {
        return Ok((sha256, total));
    }
    let (padding, digest) = rest
        .split_last_chunk::<HASH_BYTES>()
        .filter(|(padding, _)| padding.len() <= PADDING_BYTES_MAX)
        .ok_or(ErrorKind::Damaged.caused_by(Cause::Hash))?;
    hash.update(padding);
    if digest[..] != hash.finalize()[..] {
        return Err(ErrorKind::Damaged.caused_by(Cause::Hash));
    }
    Ok((sha256, total))
}

fn read_whole(snapshot: &mut dyn Read, into: &mut [u8]) -> Result<(), Error> {
    snapshot.read_exact(into).map_err(|error| match error.kind() {
        std::io::ErrorKind::UnexpectedEof => SnapshotError::Incomplete.into(),
        _ => error.into(),
    })
}
