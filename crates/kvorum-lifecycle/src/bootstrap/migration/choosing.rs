//! The operator's choice of a founder, for members whose etcd data differs.
//!
//! A waiting member serves no clients, so the choice is a file. The member offers it, and the command renames it. The file names the
//! end of etcd's log, so that a choice lapses when etcd has run again.

use std::path::Path;
use std::{fs, io};

use kvorum_datadir::moves::{remove_file, rename};
use kvorum_datadir::table::{CHOSEN, UNDECIDED};
use kvorum_replica::migration::Rank;
use kvorum_wal::RealDisk;
use kvorum_wal::disk::replace_file_durably;

use super::SwapError;

/// Makes the cluster take over the etcd data in `data_dir`, although no majority agrees with it.
///
/// # Errors
/// The member has not asked for a choice, or the directory cannot be written.
pub fn choose_founder(data_dir: &Path) -> Result<(), SwapError> {
    if !data_dir.try_exists()? {
        return Err(SwapError::Missing);
    }
    if data_dir.join(CHOSEN).try_exists()? {
        return Ok(());
    }
    match data_dir.join(UNDECIDED).try_exists()? {
        true => Ok(rename(&data_dir.join(UNDECIDED), &data_dir.join(CHOSEN))?),
        false => Err(SwapError::NoChoiceNeeded),
    }
}

/// Lets the operator choose this member.
pub(super) fn offer(data_dir: &Path, rank: Rank) -> io::Result<()> {
    if names(&data_dir.join(UNDECIDED), rank) || is_chosen(data_dir, rank) {
        return Ok(());
    }
    forget(data_dir)?;
    replace_file_durably(&RealDisk, &data_dir.join(UNDECIDED), line(rank).as_bytes())
}

pub(super) fn is_chosen(data_dir: &Path, rank: Rank) -> bool {
    names(&data_dir.join(CHOSEN), rank)
}

pub(super) fn forget(data_dir: &Path) -> io::Result<()> {
    remove_file(&data_dir.join(UNDECIDED))?;
    remove_file(&data_dir.join(CHOSEN))
}

/// Whether `file` has the [`line()`] of `rank`.
pub(super) fn names(file: &Path, rank: Rank) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text == line(rank))
}

pub(super) fn line(rank: Rank) -> String {
    format!(
        "member {:016x} term {} index {}\n",
        rank.member, rank.term, rank.index
    )
}
