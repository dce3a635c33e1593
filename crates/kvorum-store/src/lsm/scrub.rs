//! Reads whole files and compares their checksums, to find damage in data that nobody reads.
//!
//! A damaged value file whose live values are whole is written anew. A damaged table ends the store, because each merge reads all
//! of it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lsm_tree::{SeqNo, ValueType};
use xxhash_rust::xxh3::Xxh3;

use super::blocks::is_only_checksum_wrong;
use super::fault::{Fault, caught, reading};
use super::tables::Needed;
use super::values::Pointer;
use super::values::collect::Goal;
use super::{LsmStore, Shared, lock};
use crate::StoreError;

const PIECE_BYTES: usize = 256 * 1024;
/// Direct reads need memory that is aligned to the disk's blocks.
const ALIGNMENT: usize = 4096;

/// One round over the files that a store has at the first step. It holds only the file that it reads, so a slow round keeps no
/// dead ones on the disk.
pub struct Scrub {
    store: Weak<Shared>,
    left: Option<BTreeSet<PathBuf>>,
    harmless: Vec<PathBuf>,
}

/// A file, and what keeps it from being removed.
struct Listed {
    name: String,
    path: PathBuf,
    checksum: u128,
    /// `None` for a table.
    value_file: Option<u64>,
    bytes: u64,
    _holder: Box<dyn Send>,
}

impl Listed {
    fn is_whole_table(&self, pace: &mut dyn FnMut(u64)) -> bool {
        self.value_file.is_none() && is_only_checksum_wrong(&self.path, self.bytes, pace)
    }
}

impl LsmStore {
    /// A round of the scrub, for a background thread.
    pub fn begin_scrub(&self) -> Scrub {
        Scrub {
            store: Arc::downgrade(&self.shared),
            left: None,
            harmless: Vec::new(),
        }
    }

    /// Reads every table and value file whole and compares it with its checksum; `pace` is told of each piece read and
    /// may sleep. For a background thread; returns the bytes read.
    pub fn scrub(&self, mut pace: impl FnMut(u64)) -> Result<u64, StoreError> {
        let (mut scrub, mut total) = (self.begin_scrub(), 0);
        while scrub.step(&mut |bytes| {
            total += bytes;
            pace(bytes);
        })? {}
        Ok(total)
    }
}

impl Scrub {
    /// Checks the next file; false if there is none, or if the store is closed. `pace` gets the bytes of each piece and may sleep.
    ///
    /// # Errors
    /// The file cannot be read. If live data is damaged, the store has then failed, as after any read that finds damage.
    pub fn step(&mut self, pace: &mut dyn FnMut(u64)) -> Result<bool, StoreError> {
        let Some(store) = self.store.upgrade() else {
            return Ok(false);
        };
        let files = store.files();
        let left = self
            .left
            .get_or_insert_with(|| files.iter().map(|file| file.path.clone()).collect());
        let Some(file) = files.into_iter().find(|file| left.remove(&file.path)) else {
            return Ok(false);
        };
        let _home = store.home.clone();
        drop(store);
        let fault = match checksum(&file.path, pace) {
            Ok(found) if found == file.checksum || file.is_whole_table(pace) => return Ok(true),
            Ok(_) => Fault::Corrupt(format!("{}: checksum mismatch", file.name)),
            Err(error) => Fault::of_read(format_args!("{}", file.name), &error),
        };
        let (Fault::Corrupt(_), Some(store)) = (&fault, self.store.upgrade()) else {
            return Err(fault.into());
        };
        let repaired = match file.value_file {
            Some(id) => caught("replacing a damaged value file", || store.replace_value_file(id)),
            None if store.files().iter().any(|now| now.path == file.path) => Err(fault),
            // A merge has replaced the table meanwhile.
            None => Ok(()),
        };
        match repaired {
            Ok(()) => {
                self.harmless.push(file.path);
                Ok(true)
            }
            Err(Fault::Stopped) => Ok(false),
            Err(fault) => {
                store.latch(&fault);
                Err(fault.into())
            }
        }
    }

    /// The files found since the last call in which only deleted data is damaged. They are replaced, unless the disk is full.
    pub fn take_harmless(&mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.harmless)
    }
}

impl Shared {
    /// Copies the live values of a damaged file into a new one. Fails if one of them is damaged.
    fn replace_value_file(&self, id: u64) -> Result<(), Fault> {
        // The collection counts a value as live for as long as a table points to it.
        let flushed = self.flush_all(&mut lock(&self.writer));
        let swept = flushed.and_then(|()| self.rewrite_tables());
        match swept.and_then(|()| self.collect(Goal::Replace(id), &mut Duration::default())) {
            // The next round of the scrub tries again.
            Err(Fault::NoSpace(_) | Fault::Held) => self.read_live_values(id),
            result => result.map(drop),
        }
    }

    fn read_live_values(&self, id: u64) -> Result<(), Fault> {
        let shape = lock(&self.structure).shape();
        let mut entries = shape.range(&(Bound::Unbounded, Bound::Unbounded), SeqNo::MAX, &Needed::ALL)?;
        while let Some(entry) = reading("reading the tables", || entries.next().transpose())? {
            if entry.key.value_type == ValueType::Indirection
                && let Some(pointer) = Pointer::decode(&entry.value)
                && shape.values.file_of(pointer.number)?.listing.id == id
            {
                shape.values.read(pointer)?;
            }
        }
        Ok(())
    }

    fn files(&self) -> Vec<Listed> {
        let (tables, values) = lock(&self.structure).files();
        let tables = tables.all().iter().map(|table| Listed {
            name: format!("table {}", table.file.id()),
            path: table.file.table.path.to_path_buf(),
            checksum: table.file.checksum(),
            value_file: None,
            bytes: table.file.bytes,
            _holder: Box::new(table.file.clone()),
        });
        let values = values.files().map(|file| Listed {
            name: format!("value file {}", file.listing.id),
            path: file.path.clone(),
            checksum: file.listing.checksum,
            value_file: Some(file.listing.id),
            bytes: file.listing.bytes,
            _holder: Box::new(file.clone()),
        });
        tables.chain(values).collect()
    }
}

/// The checksum of a whole file; `pace` is told the bytes of each piece read.
pub(super) fn checksum(path: &Path, pace: &mut dyn FnMut(u64)) -> io::Result<u128> {
    let mut hash = Xxh3::new();
    read_pieces(path, &mut |piece| {
        hash.update(piece);
        pace(piece.len() as u64);
    })?;
    Ok(hash.digest128())
}

/// Reads from the disk itself where the system can: the page cache would hide damage, and lose what clients need.
pub(super) fn read_pieces(path: &Path, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    // A direct read may also be refused in the middle of the file.
    let mut offset = 0;
    #[cfg(target_os = "linux")]
    {
        use std::os::unix::fs::OpenOptionsExt;
        let direct = rustix::fs::OFlags::DIRECT.bits() as i32;
        let opened = File::options().read(true).custom_flags(direct).open(path);
        match opened.and_then(|file| read_rest(&file, &mut offset, visit)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            read => return read,
        }
    }
    read_rest(&File::open(path)?, &mut offset, visit)
}

fn read_rest(file: &File, offset: &mut u64, visit: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    let mut memory = vec![0; PIECE_BYTES + ALIGNMENT];
    let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let buffer = &mut memory[start..start + PIECE_BYTES];
    let length = file.metadata()?.len();
    while *offset < length {
        let count = file.read_at(buffer, *offset)?;
        if count == 0 {
            break;
        }
        visit(&buffer[..count]);
        *offset += count as u64;
    }
    Ok(())
}
