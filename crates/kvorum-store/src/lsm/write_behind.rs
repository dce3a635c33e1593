//! Has the disk write a table while the table grows.
//!
//! The tree leaves a table's bytes to the kernel and syncs them when the table is whole: tens of megabytes at once,
//! and the log of the same disk, which syncs every few milliseconds, waits behind all of them. Synced as they come,
//! they are in its way for a piece at a time.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// What is handed to the disk at a time.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// The tables that may be growing. The tree does not say which one a writer has, and flushes begin younger ones during a merge.
const YOUNGEST_TABLES: usize = 8;

/// Counts what one writer of tables has written.
pub(super) struct WriteBehind {
    tables: PathBuf,
    unsynced: usize,
    /// The youngest tables, each with the length up to which it needs no sync.
    synced: BTreeMap<u64, u64>,
}

impl WriteBehind {
    /// For a writer into this directory of tables, before it begins one.
    pub(super) fn new(tables: PathBuf) -> Self {
        // An error returns with the first piece.
        let synced = youngest(&tables).unwrap_or_default();
        Self {
            tables,
            unsynced: 0,
            synced,
        }
    }

    /// So many bytes more were written.
    ///
    /// # Errors
    /// The disk did not take what was written before: the table is to be given up. (The kernel reports such a
    /// failure to this descriptor and to the tree's own, so that neither hides it from the other.)
    pub(super) fn wrote(&mut self, bytes: usize) -> io::Result<()> {
        self.unsynced += bytes;
        if self.unsynced < PIECE_BYTES {
            return Ok(());
        }
        self.unsynced = 0;
        for id in self.grown()? {
            if let Some(table) = unless_removed(File::open(self.tables.join(id.to_string())))? {
                table.sync_data()?;
            }
        }
        Ok(())
    }

    /// The tables that have grown by half a piece since they were last returned.
    fn grown(&mut self) -> io::Result<Vec<u64>> {
        let (mut lengths, mut grown) = (youngest(&self.tables)?, Vec::new());
        for (id, length) in &mut lengths {
            let synced = self.synced.get(id).copied().unwrap_or(0);
            match *length >= synced + PIECE_BYTES as u64 / 2 {
                true => grown.push(*id),
                false => *length = synced,
            }
        }
        self.synced = lengths;
        Ok(grown)
    }
}

/// The lengths of the youngest tables, by their IDs.
fn youngest(tables: &Path) -> io::Result<BTreeMap<u64, u64>> {
    let mut ids: Vec<u64> = Vec::new();
    for entry in fs::read_dir(tables)? {
        ids.extend(
            entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<u64>().ok()),
        );
    }
    ids.sort_unstable();
    let mut lengths = BTreeMap::new();
    for id in ids.into_iter().rev().take(YOUNGEST_TABLES) {
        let metadata = unless_removed(tables.join(id.to_string()).metadata())?;
        lengths.extend(metadata.map(|metadata| (id, metadata.len())));
    }
    Ok(lengths)
}

/// A merge may remove a table at any time.
fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_a_merge_is_synced_behind_a_younger_one_of_a_flush() {
        let dir = tempfile::tempdir().unwrap();
        let grow = |id: &str, bytes| fs::write(dir.path().join(id), vec![0; bytes]).unwrap();
        grow("6", PIECE_BYTES);
        let mut merge = WriteBehind::new(dir.path().to_owned());
        grow("7", PIECE_BYTES);
        grow("8", PIECE_BYTES);
        assert_eq!(merge.grown().unwrap(), [7, 8]);
        grow("7", PIECE_BYTES * 5 / 4);
        assert!(merge.grown().unwrap().is_empty());
        grow("7", PIECE_BYTES * 6 / 4);
        assert_eq!(merge.grown().unwrap(), [7]);
    }

    #[test]
    fn a_piece_at_a_time_is_synced_and_a_missing_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("7"), b"a table").unwrap();
        fs::write(dir.path().join("not a table"), b"").unwrap();
        let mut writer = WriteBehind::new(dir.path().to_owned());
        writer.wrote(PIECE_BYTES).unwrap();
        assert_eq!(writer.unsynced, 0);
        writer.wrote(PIECE_BYTES - 1).unwrap();
        assert_eq!(writer.unsynced, PIECE_BYTES - 1);
        fs::remove_dir_all(dir.path()).unwrap();
        let error = writer.wrote(1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
