//! A log whose bits rot.
//!
//! Trials damage the log that a member uses. In all worlds, each start also damages a copy of its log, so that the repair
//! meets the truncations, installs and torn tails of real histories, and can be compared with the intact log.

use std::path::{Path, PathBuf};

use kvorum_testkit::Random;
use kvorum_wal::{Base, Disk, Entry, HardState, Recovered, SimDisk, Wal, WalError, salvage};

use crate::env::Env;
use crate::host::{LOG_DIR, wal_options};
use crate::trials::Trial;

/// Frames begin at multiples of this.
const PAGE_BYTES: u64 = 4096;
const FRAME_HEADER_BYTES: u64 = 64;
const ENTRY_HEADER_BYTES: u64 = 28;

/// The segment files with their sizes, oldest first.
fn segments(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    let files = disk.list(Path::new(LOG_DIR)).expect("the disk has a log");
    files
        .into_iter()
        .filter(|file| file.name.ends_with(".log"))
        .map(|file| (Path::new(LOG_DIR).join(file.name), file.bytes))
        .collect()
}

/// Flips a bit in the first record of each frame, in a segment from the middle of the log.
pub(crate) fn rot_old_entries(env: &mut Env, disk: &SimDisk) {
    let segments = segments(disk);
    let (path, bytes) = &segments[segments.len() / 2];
    env.note(format_args!("{} rots", path.display()));
    for page in 1..bytes / PAGE_BYTES {
        let offset = page * PAGE_BYTES + FRAME_HEADER_BYTES + env.random.below(ENTRY_HEADER_BYTES);
        disk.rot(path, offset, 1 << env.random.below(8));
    }
}

fn open(disk: &SimDisk, identity: &[u8]) -> Result<(Wal<SimDisk>, Recovered), WalError> {
    Wal::open(disk.clone(), Path::new(LOG_DIR), wal_options(), identity)
}

/// Opens the log of a member whose store ends at `stored`, as the server does.
pub(crate) fn open_log(
    env: &mut Env,
    disk: &SimDisk,
    identity: &[u8],
    stored: &Base,
) -> Result<(Wal<SimDisk>, Recovered), WalError> {
    let copy = disk.fork();
    let (mut wal, recovered) = match open(disk, identity) {
        // In other worlds no bit of this log has rotted, and a repair would hide a bug.
        Err(damage) if damage.is_damage() && env.trial.is_some() && !env.has_bug_of(Trial::DamagedLog) => {
            salvage(disk, Path::new(LOG_DIR), &wal_options(), identity, stored).map_err(|_| damage)?;
            open(disk, identity)?
        }
        opened => opened?,
    };
    // A generator of its own leaves the world as it would be without this check.
    if let Some(repaired) = rot_and_repair(&copy, identity, stored, &mut Random::new(env.now))
        && repaired != Ok(Needed::of(&wal, &recovered, stored)?)
    {
        env.fail(format!(
            "the repair of a damaged copy of the log gives another log: {repaired:?}"
        ));
    }
    wal.prepare_next()?;
    Ok((wal, recovered))
}

/// What a member needs beside its store.
#[derive(Debug, PartialEq, Eq)]
struct Needed {
    hard_state: HardState,
    commit_mark: u64,
    last_index: u64,
    entries: Vec<Entry>,
}

impl Needed {
    fn of(wal: &Wal<SimDisk>, recovered: &Recovered, stored: &Base) -> Result<Needed, WalError> {
        let entries = if recovered.last_index > stored.index {
            wal.reader()
                .read(stored.index + 1, recovered.last_index, usize::MAX)?
        } else {
            Vec::new()
        };
        Ok(Needed {
            hard_state: recovered.hard_state,
            commit_mark: recovered.commit_mark,
            last_index: recovered.last_index,
            entries,
        })
    }
}

/// Flips a bit near the start of any page. Returns `None` if that needs no repair, or the repair is refused.
fn rot_and_repair(
    disk: &SimDisk,
    identity: &[u8],
    stored: &Base,
    random: &mut Random,
) -> Option<Result<Needed, WalError>> {
    disk.set_capacity(None);
    let segments = segments(disk);
    let (path, bytes) = random.pick(&segments);
    let offset =
        random.below(bytes / PAGE_BYTES) * PAGE_BYTES + random.below(FRAME_HEADER_BYTES + ENTRY_HEADER_BYTES);
    disk.rot(path, offset, 1 << random.below(8));
    open(disk, identity).err()?;
    salvage(disk, Path::new(LOG_DIR), &wal_options(), identity, stored).ok()?;
    Some(open(disk, identity).and_then(|(wal, recovered)| Needed::of(&wal, &recovered, stored)))
}
