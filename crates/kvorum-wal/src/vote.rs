//! The second copy of term and vote: the file `vote`.
//!
//! It is written after the log's copy is durable, so a file that is ahead proves that the log lost what was durable.
//! It is overwritten in place, which takes one sync and no free space. It fits into one sector. If a crash tears it all the
//! same, its checksum fails, and recovery writes it again from the log.

use std::io;
use std::path::{Path, PathBuf};

use crate::WalError;
use crate::disk::{Disk, DiskFile, read_file, replace_file_durably, write_all_at};
use crate::format::{Defect, FORMAT_VERSION, VOTE_BYTES, decode_vote, encode_vote};
use crate::types::{HardState, VoteCopy};

/// What the vote file says.
pub enum FoundVote {
    Missing,
    Bad,
    Valid(HardState),
}

/// The vote file of one log.
#[derive(Debug)]
pub struct VoteFile {
    path: PathBuf,
}

impl VoteFile {
    pub fn new(dir: &Path) -> VoteFile {
        VoteFile {
            path: dir.join("vote"),
        }
    }

    pub fn read<D: Disk>(&self, disk: &D, identity: &[u8]) -> Result<FoundVote, WalError> {
        let bytes = match read_file(disk, &self.path, 1 << 16) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(FoundVote::Missing),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => return Ok(FoundVote::Bad),
            Err(e) => return Err(WalError::io("reading", &self.path, &e)),
        };
        match decode_vote(&bytes) {
            Ok((_, of)) if of != identity => Err(WalError::WrongIdentity {
                file: self.path.clone(),
            }),
            Ok((hard_state, _)) => Ok(FoundVote::Valid(hard_state)),
            Err(Defect::Bad(_)) => Ok(FoundVote::Bad),
            Err(Defect::Newer(found)) => Err(WalError::Newer {
                file: self.path.clone(),
                found,
                known: FORMAT_VERSION,
            }),
        }
    }

    /// Refuses to begin a log beside the vote of one that is gone: the member might vote twice.
    pub fn check_unused<D: Disk>(
        &self,
        disk: &D,
        identity: &[u8],
        initial: HardState,
    ) -> Result<(), WalError> {
        match self.read(disk, identity)? {
            // A creation that was cut short may have left this one.
            FoundVote::Valid(vote) if vote != initial && vote != HardState::default() => {
                let why = format!("a vote of term {} without its log", vote.term);
                Err(WalError::Corrupt {
                    segment: 0,
                    file: self.path.clone(),
                    offset: 0,
                    why,
                })
            }
            _ => Ok(()),
        }
    }

    /// Compares the two copies. The log's holds: the file may be missing, bad or behind. Two votes in one term are
    /// corruption, and so is a file that is ahead (a higher term, or a vote where the log has none): what was durable
    /// before it is gone from the log, entries that were acknowledged with it perhaps among that.
    pub fn compare(&self, log: HardState, file: &FoundVote) -> Result<VoteCopy, WalError> {
        let file = match file {
            FoundVote::Missing => return Ok(VoteCopy::Missing),
            FoundVote::Bad => return Ok(VoteCopy::Bad),
            FoundVote::Valid(file) => *file,
        };
        let rank = |state: HardState| (state.term, state.vote != 0);
        let why = match rank(file).cmp(&rank(log)) {
            std::cmp::Ordering::Less => return Ok(VoteCopy::Behind),
            std::cmp::Ordering::Equal if file.vote == log.vote => return Ok(VoteCopy::Agreed),
            std::cmp::Ordering::Equal => format!(
                "two votes in term {}: {} here, {} in the log",
                log.term, file.vote, log.vote
            ),
            std::cmp::Ordering::Greater => format!(
                "term {} and vote {} stand here, which the log held before; it ends with term {} and vote {}: its \
                 newest batches are lost",
                file.term, file.vote, log.term, log.vote
            ),
        };
        Err(WalError::Corrupt {
            segment: 0,
            file: self.path.clone(),
            offset: 0,
            why,
        })
    }

    /// Makes `hard_state` durable in the file, and creates the file if it is missing or has the wrong size.
    pub fn write<D: Disk>(&self, disk: &D, hard_state: HardState, identity: &[u8]) -> io::Result<()> {
        let bytes = encode_vote(hard_state, identity);
        match disk.open(&self.path) {
            Ok(file) if file.size()? == VOTE_BYTES as u64 => {
                write_all_at(&file, &bytes, 0)?;
                file.sync_data()
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => replace_file_durably(disk, &self.path, &bytes),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}
