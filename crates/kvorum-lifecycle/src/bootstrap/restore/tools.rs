//! Checks a saved snapshot, and saves one from the directory of a stopped member.

use std::io::{self, Write};
use std::path::Path;

use kvorum_etcd_files::{Database, Export};
use kvorum_model::Revision;
use kvorum_mvcc::{LsmStore, SnapshotCheck, StateMachine};
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;
use sha2::{Digest, Sha256};

use super::saved::{Saved, hash_beside, read_frames};
use super::state::{State, invalid, is_of_etcd, new_store, step};
use super::survivor::Survivor;
use super::{Error, ErrorKind, Progress, SnapshotSummary, Source};

/// etcdctl takes a snapshot for complete only if its checksum follows a multiple of this many bytes.
const SECTOR_BYTES: u64 = 512;

/// The format of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotFormat {
    /// kvorum's own.
    Kvorum,
    /// etcd's.
    Etcd,
}

/// The result of [`inspect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// What both formats have.
    pub summary: SnapshotSummary,
    /// What `etcdutl` shows, if the snapshot has etcd's format.
    pub etcd: Option<kvorum_etcd_files::Status>,
}

/// The result of [`save_directory`] and [`save_store`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedDirectory {
    /// Length of the snapshot.
    pub bytes: u64,
    /// See [`RestoreReport::in_doubt`](super::RestoreReport::in_doubt).
    pub in_doubt: u64,
    /// The newest revision in the snapshot.
    pub revision: Revision,
}

/// Checks that a saved snapshot is complete and undamaged. Blocks. A database of etcd without a checksum is accepted. etcd's format
/// needs a temporary file, unless it is in a plain file.
///
/// # Errors
/// Fails if the source is no snapshot, or is unreadable, incomplete or damaged.
pub fn inspect(source: Source<'_>, progress: Progress<'_>) -> Result<SnapshotStatus, Error> {
    let (revision, keys, bytes, sha256, etcd) = match Saved::open(source, &std::env::temp_dir())? {
        Saved::Own(mut frames) => {
            let (mut check, mut read) = (SnapshotCheck::default(), 0);
            let (sha256, bytes) = read_frames(&mut frames, &mut |frame| {
                read += frame.len() as u64;
                progress("checking", read, 0);
                check.push(frame)?;
                Ok(check.is_complete())
            })?;
            let header = check.header().expect("a complete snapshot has a header");
            (header.revision, header.live_keys, bytes, sha256, None)
        }
        Saved::Etcd(file) => {
            let database = Database::open(file.try_clone()?).map_err(invalid)?;
            let (sha256, status) = hash_beside(
                || Database::check_hash(&file, &mut |_, _| true),
                || database.status(&mut step("checking", progress)),
            )?;
            // A wrong checksum is the cause of whatever the records show.
            let (sha256, status) = (sha256.map_err(invalid)?, status.map_err(invalid)?);
            (
                status.revision,
                status.keys,
                file.metadata()?.len(),
                sha256,
                Some(status),
            )
        }
    };
    let summary = SnapshotSummary {
        revision,
        keys,
        bytes,
        sha256,
    };
    Ok(SnapshotStatus { summary, etcd })
}

/// Writes a snapshot of the stopped member of kvorum or etcd in `from`, with its whole log applied.
/// Blocks. `from` is not changed; `scratch` needs space for a copy of it.
///
/// # Errors
/// The directory cannot be used, or a write fails.
pub fn save_directory(
    from: &Path,
    scratch: &Path,
    format: SnapshotFormat,
    out: &mut dyn Write,
    progress: Progress<'_>,
) -> Result<SavedDirectory, Error> {
    let work = work_dir(scratch)?;
    if is_of_etcd(from) {
        let options = MemberOptions::default();
        let store = new_store(&options, &work.path().join("store"))?;
        let mut state = State::of_directory(&options, from, store, work.path(), progress)?;
        state.found(&options, &Configuration::default(), Vec::new(), 0)?;
        return Ok(SavedDirectory {
            bytes: save(&state.machine, format, out, progress)?,
            in_doubt: state.in_doubt,
            revision: state.machine.revision(),
        });
    }
    let survivor = Survivor::open(from, work.path(), &[])?;
    save_survivor(&survivor, format, out, progress)
}

/// Like [`save_directory`], but reads only the store of a member of kvorum. The latest writes may then be missing.
///
/// # Errors
/// The store cannot be used, or a write fails.
pub fn save_store(
    from: &Path,
    scratch: &Path,
    format: SnapshotFormat,
    out: &mut dyn Write,
    progress: Progress<'_>,
) -> Result<SavedDirectory, Error> {
    let work = work_dir(scratch)?;
    let survivor = Survivor::open_store(from, work.path())?;
    save_survivor(&survivor, format, out, progress)
}

fn work_dir(scratch: &Path) -> Result<tempfile::TempDir, Error> {
    tempfile::tempdir_in(scratch)
        .map_err(|error| ErrorKind::Target.because(format!("cannot write to {}: {error}", scratch.display())))
}

fn save_survivor(
    survivor: &Survivor,
    format: SnapshotFormat,
    out: &mut dyn Write,
    progress: Progress<'_>,
) -> Result<SavedDirectory, Error> {
    Ok(SavedDirectory {
        bytes: save(&survivor.machine, format, out, progress)?,
        in_doubt: survivor.in_doubt,
        revision: survivor.machine.revision(),
    })
}

pub(super) fn save(
    machine: &StateMachine<LsmStore>,
    format: SnapshotFormat,
    out: &mut dyn Write,
    progress: Progress<'_>,
) -> Result<u64, Error> {
    let mut out = Hashed {
        out,
        hash: Sha256::new(),
        bytes: 0,
        progress,
    };
    let mut write = || -> Result<u64, kvorum_etcd_files::Error> {
        if format == SnapshotFormat::Etcd {
            let export = Export::plan(
                Box::new(machine.reader().view()),
                &mut step("reading", out.progress),
            )?;
            export.write(&mut out)?;
        } else {
            let mut frames = machine.snapshot();
            while let Some(frame) = frames.next_frame()? {
                out.write_all(&frame)?;
            }
        }
        out.write_all(&vec![
            0;
            (out.bytes.next_multiple_of(SECTOR_BYTES) - out.bytes)
                as usize
        ])?;
        out.write_all(&out.hash.clone().finalize())?;
        Ok(out.bytes)
    };
    write().map_err(|error| ErrorKind::Target.because(format!("cannot write the snapshot: {error}")))
}

/// Hashes and counts what is written.
struct Hashed<'a, 'b> {
    out: &'a mut dyn Write,
    hash: Sha256,
    bytes: u64,
    progress: Progress<'b>,
}

impl Write for Hashed<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write_all(bytes)?;
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        (self.progress)("saving", self.bytes, 0);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
