//! Creates the data directory for the first member of a new cluster. The source is a saved snapshot, or the data
//! directory of a member whose cluster is lost. The new cluster has the keys, history and sessions of the old cluster,
//! but none of its members.
//!
//! The data is written to a temporary sibling directory, which is renamed at the end. No member can therefore start
//! from an interrupted restore. If the target is an existing empty directory, such as a mounted volume, the temporary
//! directory is created inside the target. The files are then moved up one level, `identity` last.
//!
//! The Raft log starts from scratch, so it does not match the restored store yet. The store has an
//! [`InstallRecord`] with the snapshot's index and term. On its first start, the member resets the log to that
//! position.

use std::io::Read;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvorum_api::options::ServeOptions;
use kvorum_model::Revision;
use kvorum_mvcc::lsm::{InstallRecord, Installer};
use kvorum_mvcc::{
    FRAME_HEADER_BYTES, LsmStore, SnapshotCheck, SnapshotError, SnapshotSink, StoreError, frame_bytes,
};
use kvorum_raft::Configuration;
use kvorum_wal::disk::RealDisk;
use kvorum_wal::{Wal, WalError};
use sha2::{Digest, Sha256};

use crate::directory;
use crate::ending::StartError;
use crate::identity::IdentityError;
use crate::placement;
use crate::survivor::Survivor;

/// Length of the optional SHA-256 checksum at the end of a snapshot file, in bytes.
const HASH_BYTES: usize = 32;
/// Maximum padding before the checksum of a snapshot file. The snapshot is padded to a multiple of 512 bytes.
const PADDING_BYTES_MAX: usize = 511;

/// Why a restore failed. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The new data directory cannot be created.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// The data directory to restore from cannot be used.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Survivor {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// The snapshot file cannot be read.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] std::io::Error),
    /// The file is damaged, or is not a snapshot.
    #[error("invalid snapshot: {0}; save it again")]
    Snapshot(#[from] SnapshotError),
    /// The checksum at the end of the snapshot file does not match the file's content.
    #[error("invalid snapshot: its checksum does not match; save it again")]
    Hash,
    /// The store cannot be written.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The log cannot be written.
    #[error("{0}")]
    Log(#[from] WalError),
    /// The file `identity` cannot be written.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// The options do not describe a valid member.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// A summary of a restored store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The newest revision.
    pub revision: Revision,
    /// Number of live keys.
    pub keys: u64,
}

/// A summary of a saved snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The newest revision.
    pub revision: Revision,
    /// Number of live keys.
    pub keys: u64,
    /// Length of the file, in bytes.
    pub bytes: u64,
    /// SHA-256 over the snapshot's frames.
    pub sha256: [u8; HASH_BYTES],
}

/// The result of a restore from a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rescued {
    /// The revision and key count of the restored store.
    pub restored: Restored,
    /// Number of entries at the end of the log that may not have been committed. Their writes are part of the restored
    /// state, although the old cluster may have reported some of them as failed.
    pub in_doubt: u64,
}

/// Fills `options.data_dir`, which must be empty or not exist, from a snapshot. Blocks.
///
/// # Errors
/// Fails if `options` or the snapshot is invalid, the target is not empty, or a read or write fails. The temporary
/// directory with the partly restored data is then removed.
pub fn restore(options: &ServeOptions, snapshot: &mut impl Read) -> Result<Restored, RestoreError> {
    make(options, |partial| fill(options, partial, snapshot))
}

/// Checks that a saved snapshot is complete and undamaged. Blocks.
///
/// # Errors
/// Fails if the snapshot is unreadable, incomplete or damaged.
pub fn inspect(snapshot: &mut impl Read) -> Result<SnapshotSummary, RestoreError> {
    let mut check = SnapshotCheck::default();
    let (sha256, bytes) = read_frames(snapshot, |frame| {
        check.push(frame)?;
        Ok(check.is_complete())
    })?;
    let header = check.header().expect("a complete snapshot has a header");
    Ok(SnapshotSummary {
        revision: header.revision,
        keys: header.live_keys,
        bytes,
        sha256,
    })
}

/// Fills `options.data_dir`, which must be empty or not exist, from the data directory of a stopped member. The source
/// is not changed. Blocks, and temporarily needs space for two copies of the data.
///
/// # Errors
/// Fails if `options` is invalid, `from` is not a usable data directory, the target is not empty, or a read or write
/// fails. The temporary directory with the partly restored data is then removed.
pub fn restore_member(options: &ServeOptions, from: &Path) -> Result<Rescued, RestoreError> {
    make(options, |partial| {
        let work = partial.join("survivor");
        let unusable = |error: std::io::Error| RestoreError::Directory {
            dir: work.clone(),
            why: error.to_string(),
        };
        std::fs::create_dir(&work).map_err(unusable)?;
        let survivor =
            Survivor::open(from, &work, &options.skip_entries).map_err(|why| RestoreError::Survivor {
                dir: from.to_owned(),
                why,
            })?;
        let restored = fill(options, partial, &mut survivor.snapshot())?;
        let in_doubt = survivor.in_doubt;
        drop(survivor);
        std::fs::remove_dir_all(&work).map_err(unusable)?;
        Ok(Rescued { restored, in_doubt })
    })
}

/// Creates `options.data_dir`: fills a temporary directory first, and moves it into place when it is complete.
fn make<T>(
    options: &ServeOptions,
    fill: impl FnOnce(&Path) -> Result<T, RestoreError>,
) -> Result<T, RestoreError> {
    let place = &options.data_dir;
    let directory_error = |why: String| RestoreError::Directory {
        dir: place.clone(),
        why,
    };
    let exists = place.exists();
    if exists && !is_empty(place) {
        return Err(directory_error(
            "it exists and is not empty; choose another --data-dir".into(),
        ));
    }
    let parent = match place.parent() {
        _ if exists => place,
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let partial = if exists {
        place.join(".restoring")
    } else {
        let mut name = place.file_name().unwrap_or_default().to_owned();
        name.push(".restoring");
        parent.join(name)
    };
    let made = std::fs::create_dir(&partial).and_then(|()| private(&partial));
    made.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => directory_error(format!(
            "an earlier restore did not finish; remove {} and try again",
            partial.display()
        )),
        _ => directory_error(format!("cannot create {}: {error}", partial.display())),
    })?;
    let result = fill(&partial).and_then(|restored| {
        let moved = if exists {
            move_content(&partial, place)
        } else {
            std::fs::rename(&partial, place)
        };
        let moved = moved.and_then(|()| std::fs::File::open(parent)?.sync_all());
        moved.map_err(|error| directory_error(format!("cannot move it into place: {error}")))?;
        Ok(restored)
    });
    if result.is_err() {
        // If the cleanup fails, the next restore reports the leftover directory.
        let _ = std::fs::remove_dir_all(&partial);
    }
    result
}

/// Whether a directory is empty, apart from entries that hold no data.
fn is_empty(path: &Path) -> bool {
    std::fs::read_dir(path).is_ok_and(|mut entries| {
        entries.all(|entry| entry.is_ok_and(|entry| placement::holds_nothing(&entry.path())))
    })
}

/// Moves the content of `from` into `to`. The file `identity` moves last, so that no member can start from an
/// incomplete directory.
fn move_content(from: &Path, to: &Path) -> std::io::Result<()> {
    let mut names = std::fs::read_dir(from)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<std::io::Result<Vec<_>>>()?;
    names.sort_by_key(|name| name == "identity");
    for name in names {
        // `to` may already have an empty subdirectory with this name. That is harmless: `rename` replaces it.
        std::fs::rename(from.join(&name), to.join(&name))?;
    }
    std::fs::File::open(to)?.sync_all()?;
    std::fs::remove_dir(from)
}

fn private(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
}

fn fill(options: &ServeOptions, dir: &Path, snapshot: &mut impl Read) -> Result<Restored, RestoreError> {
    let identity = directory::found(options)?;
    let store_dir = dir.join("store");
    let store_options = kvorum_mvcc::lsm::Options::default();
    drop(LsmStore::create(&store_dir, store_options.clone())?);
    let store = Installer::begin(&store_dir, store_options)?.into_store();
    let mut sink = SnapshotSink::new(store)?;
    read_frames(snapshot, |frame| {
        sink.push(frame)?;
        Ok(sink.is_complete())
    })?;
    let mut machine = sink.finish(kvorum_mvcc::Options::default())?;
    let mut configuration = Vec::new();
    Configuration::of_voters([identity.member]).encode(&mut configuration);
    machine.found_anew(configuration.into())?;
    let (term, index) = machine.applied();
    machine.store().make_current(InstallRecord { index, term })?;
    let restored = Restored {
        revision: machine.revision(),
        keys: machine.reader().view().live_keys(),
    };
    drop(machine);

    let log_options = kvorum_wal::Options {
        segment_bytes: 32 << 20,
        ..kvorum_wal::Options::default()
    };
    let first = kvorum_node::recovery::founding_write(&identity.initial_members);
    let mut wal = Wal::create(
        RealDisk,
        &dir.join("log"),
        log_options,
        &identity.log_mark(),
        &first,
    )?;
    wal.prepare_next()?;
    wal.close()?;
    let identity = crate::identity::Identity {
        started: true,
        ..identity
    };
    identity.store(&RealDisk, dir)?;
    Ok(restored)
}

/// Reads all frames, and the padding and hash that may follow them. `take` receives each frame and returns whether the
/// snapshot is complete. Returns the SHA-256 of the frames, and the number of bytes read.
fn read_frames(
    snapshot: &mut impl Read,
    mut take: impl FnMut(Bytes) -> Result<bool, SnapshotError>,
) -> Result<([u8; HASH_BYTES], u64), RestoreError> {
    let (mut hash, mut total) = (Sha256::new(), 0);
    let mut is_complete = false;
    while !is_complete {
        let mut frame = vec![0; FRAME_HEADER_BYTES];
        read_whole(snapshot, &mut frame)?;
        let bytes = frame_bytes(&frame)?;
        frame.resize(bytes, 0);
        read_whole(snapshot, &mut frame[FRAME_HEADER_BYTES..])?;
        hash.update(&frame);
        total += bytes as u64;
        is_complete = take(Bytes::from(frame))?;
    }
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
        .ok_or(RestoreError::Hash)?;
    hash.update(padding);
    if digest[..] != hash.finalize()[..] {
        return Err(RestoreError::Hash);
    }
    Ok((sha256, total))
}

fn read_whole(snapshot: &mut impl Read, into: &mut [u8]) -> Result<(), RestoreError> {
    snapshot.read_exact(into).map_err(|error| match error.kind() {
        std::io::ErrorKind::UnexpectedEof => RestoreError::Snapshot(SnapshotError::Incomplete),
        _ => RestoreError::Read(error),
    })
}
