//! One value file. It is written once. A store has thousands, so only those that were opened last stay open.
//!
//! ```text
//! records, by ascending number: codec u8 (0 none, 1 LZ4) | the value | xxh3-64 of both, with the number as its seed
//! index, for each record: number u64 | offset u64; then ff ff ff ff ff ff ff ff | the offset of the index u64
//! ```
//!
//! The index needs no checksum: a record that is read from a wrong place or for another number fails its own.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::Pointer;
use super::ahead::Reads;
use crate::lsm::fault::Fault;
use crate::lsm::layout::{sync_dir, u64_at};
use crate::lsm::lock;
use crate::lsm::syncs::{PIECE_BYTES_MIN, Pieces, both};
use crate::lsm::table::open_tables_max;

/// A writer begins another file at this size.
pub(super) const FILE_BYTES: u64 = 64 << 20;
pub(super) const ENTRY_BYTES: usize = 16;
/// Memory holds the first number of so many entries of the index; they are read together.
const PAGE_ENTRIES: usize = 64;
const PLAIN: u8 = 0;
const LZ4: u8 = 1;

/// The files of all stores that are open for reading, oldest first. Descriptors are limited for the whole process.
static OPEN_FILES: Mutex<VecDeque<Weak<ValueFile>>> = Mutex::new(VecDeque::new());

/// What the manifest says of a value file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::lsm) struct Listing {
    /// Its name.
    pub id: u64,
    /// The number of its first value.
    pub first: u64,
    pub values: u64,
    pub bytes: u64,
    pub checksum: u128,
}

impl Listing {
    pub(in crate::lsm) fn path(&self, dir: &Path) -> PathBuf {
        dir.join(self.id.to_string())
    }

    /// The bytes before the index.
    pub(super) fn record_bytes(&self) -> u64 {
        self.bytes.saturating_sub((self.values + 1) * ENTRY_BYTES as u64)
    }
}

pub(in crate::lsm) struct ValueFile {
    pub listing: Listing,
    pub path: PathBuf,
    pages: OnceLock<Vec<u64>>,
    reading: Mutex<Option<Arc<Reading>>>,
    /// While no manifest on disk may list the file, its last holder removes it.
    is_kept: AtomicBool,
}

/// A file that is open for reading.
struct Reading {
    file: File,
    /// The page of the index that was read last, and its number. A list needs the same one again.
    page: Mutex<Option<(usize, Vec<u8>)>>,
}

impl ValueFile {
    pub(in crate::lsm) fn new(dir: &Path, listing: Listing, is_kept: bool) -> Arc<ValueFile> {
        Arc::new(ValueFile {
            path: listing.path(dir),
            listing,
            pages: OnceLock::new(),
            reading: Mutex::default(),
            is_kept: is_kept.into(),
        })
    }

    pub(in crate::lsm) fn keep(&self, is_kept: bool) {
        self.is_kept.store(is_kept, Ordering::Relaxed);
    }

    pub(in crate::lsm) fn is_kept(&self) -> bool {
        self.is_kept.load(Ordering::Relaxed)
    }

    fn fault(&self, error: &io::Error) -> Fault {
        Fault::of_read(format_args!("value file {}", self.listing.id), error)
    }

    /// Opens the file before its first read, so that a snapshot can still be saved after somebody has deleted it.
    pub(in crate::lsm) fn open_ahead(self: &Arc<Self>) {
        // The first read tries again, and reports the error.
        let _ = self.open();
    }

    fn open(self: &Arc<Self>) -> io::Result<Arc<Reading>> {
        let mut reading = lock(&self.reading);
        if let Some(open) = &*reading {
            return Ok(open.clone());
        }
        let (file, page) = (File::open(&self.path)?, Mutex::default());
        let open = reading.insert(Arc::new(Reading { file, page })).clone();
        drop(reading);
        let mut all = lock(&OPEN_FILES);
        all.retain(|file| file.strong_count() > 0);
        all.push_back(Arc::downgrade(self));
        let is_full = all.len() > open_tables_max() / 2;
        let oldest = all.pop_front_if(|_| is_full);
        drop(all);
        if let Some(oldest) = oldest.and_then(|oldest| oldest.upgrade()) {
            oldest.close();
        }
        Ok(open)
    }

    pub(in crate::lsm) fn close(&self) {
        *lock(&self.reading) = None;
    }

    fn offset_of(&self, open: &Reading, number: u64) -> io::Result<u64> {
        let pages = self.pages(&open.file)?;
        let page = pages.partition_point(|first| *first <= number).saturating_sub(1);
        let known = lock(&open.page).take_if(|(known, _)| *known == page);
        let entries = match known {
            Some((_, entries)) => entries,
            None => self.index(&open.file, page * PAGE_ENTRIES, PAGE_ENTRIES)?,
        };
        let entry = entries
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .find(|&entry| u64_at(entry, 0) == number);
        let offset = entry.map(|entry| u64_at(entry, 8));
        *lock(&open.page) = Some((page, entries));
        offset.ok_or_else(|| damaged(number))
    }

    /// Has the system begin to read a record, and returns its offset. After a failure, the read reports it.
    pub(in crate::lsm) fn request(self: &Arc<Self>, pointer: Pointer) -> Option<u64> {
        let open = self.open().ok()?;
        let offset = self.offset_of(&open, pointer.number).ok()?;
        #[cfg(target_os = "linux")]
        {
            let bytes = std::num::NonZero::new(pointer.record_bytes.into())?;
            rustix::fs::fadvise(&open.file, offset, Some(bytes), rustix::fs::Advice::WillNeed).ok()?;
        }
        Some(offset)
    }

    /// `offset` is the result of [`Self::request`], or `None`. `reads` learns whether the disk was needed.
    pub(in crate::lsm) fn read(
        self: &Arc<Self>,
        pointer: Pointer,
        offset: Option<u64>,
        reads: Option<&Reads>,
    ) -> Result<Bytes, Fault> {
        let read = || {
            let (open, number, value_bytes) = (self.open()?, pointer.number, pointer.value_bytes);
            let offset = offset.map_or_else(|| self.offset_of(&open, number), Ok)?;
            let record = self.record(&open.file, number, offset, pointer.record_bytes.into(), reads)?;
            let (stored, value_bytes) = (1..record.len() - 8, value_bytes as usize);
            let value = match record[0] {
                PLAIN => Some(Bytes::from(record).slice(stored)),
                LZ4 => lz4_flex::block::decompress(&record[stored], value_bytes)
                    .ok()
                    .map(Bytes::from),
                _ => None,
            };
            value
                .filter(|value| value.len() == value_bytes)
                .ok_or_else(|| damaged(number))
        };
        read().map_err(|error| self.fault(&error))
    }

    /// Copies the records of `live`, whose numbers ascend, as they are. `goes_on` is asked before each.
    pub(super) fn copy(
        &self,
        live: &[Pointer],
        to: &mut Writer<'_>,
        goes_on: impl Fn() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let unreadable = |error| self.fault(&error);
        let file = File::open(&self.path).map_err(unreadable)?;
        let index = self.index(&file, 0, usize::MAX).map_err(unreadable)?;
        let mut entries = index.as_chunks::<ENTRY_BYTES>().0.iter();
        for &Pointer {
            number, record_bytes, ..
        } in live
        {
            goes_on()?;
            let entry = entries
                .find(|&entry| u64_at(entry, 0) == number)
                .ok_or_else(|| damaged(number));
            let record = entry
                .and_then(|entry| self.record(&file, number, u64_at(entry, 8), record_bytes.into(), None));
            let record = record.map_err(unreadable)?;
            to.append(number, &record)
                .map_err(|error| Fault::io("writing a value file", &error))?;
        }
        Ok(())
    }

    fn pages(&self, file: &File) -> io::Result<&[u64]> {
        if let Some(pages) = self.pages.get() {
            return Ok(pages);
        }
        let index = self.index(file, 0, usize::MAX)?;
        let pages = index
            .chunks(PAGE_ENTRIES * ENTRY_BYTES)
            .map(|page| u64_at(page, 0));
        Ok(self.pages.get_or_init(|| pages.collect()))
    }

    /// At most `count` entries of the index, from entry `first` on.
    fn index(&self, file: &File, first: usize, count: usize) -> io::Result<Vec<u8>> {
        let mut entries = vec![0; count.min(self.listing.values as usize + 1 - first) * ENTRY_BYTES];
        file.read_exact_at(
            &mut entries,
            self.listing.record_bytes() + (first * ENTRY_BYTES) as u64,
        )?;
        Ok(entries)
    }

    fn record(
        &self,
        file: &File,
        number: u64,
        offset: u64,
        bytes: u64,
        reads: Option<&Reads>,
    ) -> io::Result<Vec<u8>> {
        if bytes <= 8 || offset.saturating_add(bytes) > self.listing.record_bytes() {
            return Err(damaged(number));
        }
        let mut record = vec![0; bytes as usize];
        let cached = reads.map_or(0, |reads| {
            let read = |into: &mut [u8]| read_cached(file, into, offset);
            let cached = lock(&reads.window).read(self.listing.id, offset, &mut record, read);
            reads.note(cached < record.len());
            cached
        });
        file.read_exact_at(&mut record[cached..], offset + cached as u64)?;
        let end = record.len() - 8;
        match xxh3_64_with_seed(&record[..end], number) == u64_at(&record, end) {
            true => Ok(record),
            false => Err(damaged(number)),
        }
    }
}

impl Drop for ValueFile {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut() {
            // One that stays is removed at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Reads as many bytes as need no wait for the disk, and returns their number. A file system that cannot tell gives none.
#[cfg(target_os = "linux")]
fn read_cached(file: &File, into: &mut [u8], offset: u64) -> usize {
    let flags = rustix::io::ReadWriteFlags::NOWAIT;
    rustix::io::preadv2(file, &mut [io::IoSliceMut::new(into)], offset, flags).unwrap_or(0)
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_: &File, _: &mut [u8], _: u64) -> usize {
    0
}

fn damaged(number: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("value {number} is missing, or fails its checksum"),
    )
}

/// Writes values with ascending numbers into as many files as they need. Dropping it, or its result, removes them.
pub(in crate::lsm) struct Writer<'a> {
    dir: PathBuf,
    ids: &'a AtomicU64,
    pieces: Pieces,
    open: Option<Open>,
    done: Vec<Arc<ValueFile>>,
    scratch: Vec<u8>,
}

struct Open {
    file: File,
    /// Removes the file if the writer is given up.
    guard: Arc<ValueFile>,
    unwritten: Vec<u8>,
    index: Vec<u8>,
    bytes: u64,
    synced_bytes: u64,
    hash: Xxh3,
}

impl Writer<'_> {
    pub(in crate::lsm) fn new(dir: PathBuf, ids: &AtomicU64) -> Writer<'_> {
        Writer {
            dir,
            ids,
            pieces: Pieces::new(),
            open: None,
            done: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Writes a value, and returns its encoded pointer.
    pub(in crate::lsm) fn write(&mut self, number: u64, value: &[u8], compress: bool) -> io::Result<Vec<u8>> {
        let mut record = std::mem::take(&mut self.scratch);
        record.resize(
            record
                .len()
                .max(9 + lz4_flex::block::get_maximum_output_size(value.len())),
            0,
        );
        let compressed = compress
            .then(|| lz4_flex::block::compress_into(value, &mut record[1..]).ok())
            .flatten();
        let (codec, end) = match compressed {
            Some(bytes) if bytes < value.len() => (LZ4, 1 + bytes),
            _ => {
                record[1..=value.len()].copy_from_slice(value);
                (PLAIN, 1 + value.len())
            }
        };
        record[0] = codec;
        let checksum = xxh3_64_with_seed(&record[..end], number);
        record[end..end + 8].copy_from_slice(&checksum.to_le_bytes());
        self.append(number, &record[..end + 8])?;
        self.scratch = record;
        let length = |bytes: usize| u32::try_from(bytes).expect("the tree takes no value of 4 GiB either");
        let pointer = Pointer {
            number,
            value_bytes: length(value.len()),
            record_bytes: length(end + 8),
        };
        Ok(pointer.encode(value))
    }

    fn append(&mut self, number: u64, record: &[u8]) -> io::Result<()> {
        let mut open = self.open.take().map_or_else(|| self.begin(number), Ok)?;
        open.note(number);
        open.write(record, &mut self.pieces)?;
        match open.bytes >= FILE_BYTES {
            true => self.done.push(open.finish(&self.dir)?),
            false => self.open = Some(open),
        }
        Ok(())
    }

    fn begin(&self, first: u64) -> io::Result<Open> {
        if !self.dir.exists() {
            fs::create_dir(&self.dir)?;
        }
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let guard = ValueFile::new(
            &self.dir,
            Listing {
                id,
                first,
                values: 0,
                bytes: 0,
                checksum: 0,
            },
            false,
        );
        Ok(Open {
            file: File::create(&guard.path)?,
            guard,
            unwritten: Vec::new(),
            index: Vec::new(),
            bytes: 0,
            synced_bytes: 0,
            hash: Xxh3::new(),
        })
    }

    /// Makes the files and their names durable.
    pub(in crate::lsm) fn finish(mut self) -> Result<Vec<Arc<ValueFile>>, Fault> {
        if self.open.is_none() && self.done.is_empty() {
            return Ok(Vec::new());
        }
        let fault = |error| Fault::io("writing a value file", &error);
        let (last, ()) = both(
            || {
                self.open
                    .map(|open| open.finish(&self.dir))
                    .transpose()
                    .map_err(fault)
            },
            // The directory itself may be new.
            || self.dir.ancestors().take(2).try_for_each(sync_dir).map_err(fault),
        )?;
        self.done.extend(last);
        Ok(self.done)
    }
}

impl Open {
    fn note(&mut self, number: u64) {
        self.index
            .extend([number.to_le_bytes(), self.bytes.to_le_bytes()].as_flattened());
    }

    fn write(&mut self, bytes: &[u8], pieces: &mut Pieces) -> io::Result<()> {
        self.unwritten.extend_from_slice(bytes);
        self.bytes += bytes.len() as u64;
        if (self.unwritten.len() as u64) < PIECE_BYTES_MIN {
            return Ok(());
        }
        self.write_out()?;
        pieces.sync_if_due(self.bytes, &mut self.synced_bytes, || self.file.sync_data())
    }

    fn write_out(&mut self) -> io::Result<()> {
        self.hash.update(&self.unwritten);
        self.file.write_all(&self.unwritten)?;
        self.unwritten.clear();
        Ok(())
    }

    fn finish(mut self, dir: &Path) -> io::Result<Arc<ValueFile>> {
        let values = (self.index.len() / ENTRY_BYTES) as u64;
        self.note(u64::MAX);
        let bytes = self.bytes + self.index.len() as u64;
        self.unwritten.append(&mut self.index);
        self.write_out()?;
        self.file.sync_data()?;
        self.guard.keep(true);
        let listing = Listing {
            values,
            bytes,
            checksum: self.hash.digest128(),
            ..self.guard.listing
        };
        Ok(ValueFile::new(dir, listing, false))
    }
}
