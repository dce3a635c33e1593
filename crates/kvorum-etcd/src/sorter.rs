//! Sorts the changes of a store by revision. Sorted runs go to a temporary file, and are merged each time they are read.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::PathBuf;

use tempfile::SpooledTempFile;

use crate::Error;
use crate::schema::Place;

/// The size of a run. A store with less needs no file.
const RUN_BYTES: usize = if cfg!(test) { 2000 } else { 8 << 20 };
/// What is read of a run at a time.
const READ_BYTES: usize = if cfg!(test) { 100 } else { 16 << 10 };
/// The file shares its disk with the store, and leaves it half of a member's smallest reserve.
const FREE_BYTES_MIN: u64 = 32 << 20;
/// Revision, number, flags, `record_bytes`, and the length of the payload.
const HEADER_BYTES: usize = 8 + 4 + 1 + 4 + 4;

/// One change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Item {
    pub place: Place,
    /// The length of its encoded record.
    pub record_bytes: u32,
    /// Whether the payload is that record. Otherwise it is the key, with which the record can be read.
    pub is_whole: bool,
}

pub(crate) struct Sorter {
    file: SpooledTempFile,
    dir: PathBuf,
    runs: Vec<Range<u64>>,
    /// The open run: its items, and the places of their payloads.
    items: Vec<(Item, Range<usize>)>,
    payloads: Vec<u8>,
}

impl Sorter {
    /// Uses `dir` for its file, or the system's directory.
    pub(crate) fn new(dir: Option<PathBuf>) -> Sorter {
        let dir = dir.unwrap_or_else(std::env::temp_dir);
        Sorter {
            file: SpooledTempFile::new_in(RUN_BYTES, &dir),
            dir,
            runs: Vec::new(),
            items: Vec::new(),
            payloads: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, item: Item, payload: &[u8]) -> io::Result<()> {
        let start = self.payloads.len();
        self.payloads.extend_from_slice(payload);
        self.items.push((item, start..self.payloads.len()));
        match self.payloads.len() + size_of_val(&self.items[..]) >= RUN_BYTES {
            true => self.end_run(),
            false => Ok(()),
        }
    }

    fn end_run(&mut self) -> io::Result<()> {
        let (mut items, payloads) = (
            std::mem::take(&mut self.items),
            std::mem::take(&mut self.payloads),
        );
        items.sort_unstable_by_key(|(item, _)| item.place);
        let start = self.file.seek(SeekFrom::End(0))?;
        let bytes = (payloads.len() + items.len() * HEADER_BYTES) as u64;
        if start + bytes > RUN_BYTES as u64 {
            self.check_room(bytes)?;
        }
        let mut out = io::BufWriter::with_capacity(16 * READ_BYTES, &mut self.file);
        for (item, payload) in items {
            out.write_all(&item.place.revision.to_le_bytes())?;
            out.write_all(&item.place.sub.to_le_bytes())?;
            out.write_all(&[u8::from(item.place.is_deletion) | u8::from(item.is_whole) << 1])?;
            out.write_all(&item.record_bytes.to_le_bytes())?;
            out.write_all(&(payload.len() as u32).to_le_bytes())?;
            out.write_all(&payloads[payload])?;
        }
        self.runs.push(start..out.stream_position()?);
        Ok(())
    }

    /// A file system that does not tell its size always has room.
    fn check_room(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.dir)
            .ok()
            .filter(|disk| disk.f_blocks > 0);
        if disk.is_none_or(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= bytes + FREE_BYTES_MIN) {
            return Ok(());
        }
        let why = format!(
            "{} has no room for the temporary file that etcd's format needs; add space, or use the default format of `kvorum snapshot save`",
            self.dir.display()
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Visits all items in order, each with its payload.
    pub(crate) fn each(
        &mut self,
        visit: &mut impl FnMut(Item, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.items.is_empty() {
            self.end_run()?;
        }
        let run = |unread: &Range<u64>| Run {
            unread: unread.clone(),
            ..Run::default()
        };
        let (mut runs, mut heads) = (Vec::from_iter(self.runs.iter().map(run)), BinaryHeap::new());
        for (number, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next(&mut self.file)?.map(|item| Reverse((item, number))));
        }
        while let Some(Reverse((item, number))) = heads.pop() {
            let run = &mut runs[number];
            visit(item, &run.buffer[run.taken.clone()])?;
            heads.extend(run.next(&mut self.file)?.map(|item| Reverse((item, number))));
        }
        Ok(())
    }
}

/// A run while it is read.
#[derive(Default)]
struct Run {
    /// Its part of the file that is not in the buffer yet.
    unread: Range<u64>,
    buffer: Vec<u8>,
    /// The part of the buffer that was taken last.
    taken: Range<usize>,
}

impl Run {
    /// Reads the next item, and takes its payload.
    fn next(&mut self, file: &mut SpooledTempFile) -> io::Result<Option<Item>> {
        if self.unread.is_empty() && self.taken.end == self.buffer.len() {
            return Ok(None);
        }
        let header = self.take(file, HEADER_BYTES)?;
        let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let item = Item {
            place: Place {
                revision: i64::from_le_bytes(header[..8].try_into().expect("eight bytes")),
                sub: number(8),
                is_deletion: header[12] & 1 != 0,
            },
            record_bytes: number(13),
            is_whole: header[12] & 2 != 0,
        };
        let payload_bytes = number(17) as usize;
        self.take(file, payload_bytes)?;
        Ok(Some(item))
    }

    fn take(&mut self, file: &mut SpooledTempFile, bytes: usize) -> io::Result<&[u8]> {
        let mut start = self.taken.end;
        if self.buffer.len() - start < bytes {
            self.buffer.drain(..std::mem::take(&mut start));
            let (known, more) = (self.buffer.len(), bytes.max(READ_BYTES) as u64);
            let more = more.min(self.unread.end - self.unread.start);
            self.buffer.resize(known + more as usize, 0);
            file.seek(SeekFrom::Start(self.unread.start))?;
            file.read_exact(&mut self.buffer[known..])?;
            self.unread.start += more;
        }
        self.taken = start..start + bytes;
        let taken = self.buffer.get(self.taken.clone());
        taken.ok_or_else(|| io::Error::other("a temporary file is damaged"))
    }
}
