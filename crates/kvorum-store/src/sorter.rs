//! Sorts the versions of a store by revision. Sorted runs go to a temporary file, and are merged each time they are read.
//!
//! A store keeps its versions in key order. One scan and this sort cost much less than a search for each change.
//! While the scan fills a run, another thread sorts and writes the one before.

#![allow(clippy::disallowed_methods)]

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::thread::JoinHandle;

use tempfile::SpooledTempFile;

/// The memory for a run while it is filled or sorted.
const RUN_BYTES: usize = if cfg!(test) { 2000 } else { 8 << 20 };
/// What is read of a run at a time.
const READ_BYTES: usize = if cfg!(test) { 100 } else { 16 << 10 };
/// The file shares its disk with the store, and leaves it half of a member's smallest reserve.
const FREE_BYTES_MIN: u64 = 32 << 20;
/// The position of an item, and the length of its payload.
const HEADER_BYTES: usize = 8 + 4 + 4;

/// The revision of a change, and its number within that revision.
pub type Position = (i64, u32);

/// Takes payloads in any order, and returns them in the order of their positions.
pub struct Sorter {
    open: OpenRun,
    /// `None` while the file is with the thread, and after an error.
    file: Option<RunFile>,
    /// The thread also returns its emptied run, whose memory is used again.
    writing: Option<JoinHandle<io::Result<(RunFile, OpenRun)>>>,
}

/// A run that is not sorted yet.
#[derive(Default)]
struct OpenRun {
    /// Each item has the place of its payload.
    items: Vec<(Position, Range<usize>)>,
    payloads: Vec<u8>,
}

/// The sorted runs.
struct RunFile {
    file: SpooledTempFile,
    memory_bytes: usize,
    dir: PathBuf,
    runs: Vec<Range<u64>>,
}

impl Sorter {
    /// Keeps up to `memory_bytes` of sorted runs in memory. Beyond that, it creates a file in `dir`, or in the system's directory.
    pub fn new(dir: Option<PathBuf>, memory_bytes: usize) -> Sorter {
        let dir = dir.unwrap_or_else(std::env::temp_dir);
        Sorter {
            open: OpenRun::default(),
            file: Some(RunFile {
                file: SpooledTempFile::new_in(memory_bytes, &dir),
                memory_bytes,
                dir,
                runs: Vec::new(),
            }),
            writing: None,
        }
    }

    /// Adds an item, whose payload `write` appends to a buffer.
    ///
    /// # Errors
    /// The file cannot be written. The kind is `StorageFull` if it would take space that the store needs.
    pub fn push(&mut self, position: Position, write: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let OpenRun { items, payloads } = &mut self.open;
        let start = payloads.len();
        write(payloads);
        items.push((position, start..payloads.len()));
        match payloads.len() + size_of_val(&items[..]) >= RUN_BYTES {
            true => self.end_run(),
            false => Ok(()),
        }
    }

    /// Visits all items in order, each with its payload. It can fail as [`Sorter::push`] does.
    pub fn each<E: From<io::Error>>(
        &mut self,
        visit: impl FnMut(Position, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // A slow reader must not keep the memory of the open runs.
        let (mut file, _) = self.take_file()?;
        if !self.open.items.is_empty() {
            file.append(&mut self.open)?;
        }
        self.open = OpenRun::default();
        self.file.insert(file).merge(visit)
    }

    fn end_run(&mut self) -> io::Result<()> {
        let (mut file, empty) = self.take_file()?;
        let mut full = std::mem::replace(&mut self.open, empty);
        self.writing = Some(thread().spawn(move || file.append(&mut full).map(|()| (file, full)))?);
        Ok(())
    }

    /// Waits until the file has all full runs, and returns it with an empty run.
    fn take_file(&mut self) -> io::Result<(RunFile, OpenRun)> {
        if let Some(writing) = self.writing.take() {
            return writing.join().unwrap_or_else(|panic| resume_unwind(panic));
        }
        let file = self.file.take().expect("a sorter is not used after an error");
        Ok((file, OpenRun::default()))
    }
}

impl Drop for Sorter {
    /// The system takes long to free a large file, and the end of a response should not wait for that.
    fn drop(&mut self) {
        if let Some(runs) = self.file.take_if(|runs| runs.file.is_rolled()) {
            // If the system has no thread left, the file is closed here.
            let _ = thread().spawn(move || drop(runs));
        }
    }
}

fn thread() -> std::thread::Builder {
    std::thread::Builder::new().name("sorter".into())
}

impl RunFile {
    /// Sorts a run, and moves its items to the file.
    fn append(&mut self, run: &mut OpenRun) -> io::Result<()> {
        run.items.sort_unstable_by_key(|(position, _)| *position);
        let start = self.file.seek(SeekFrom::End(0))?;
        let bytes = (run.payloads.len() + run.items.len() * HEADER_BYTES) as u64;
        if start + bytes > self.memory_bytes as u64 {
            let still_in_memory = if self.file.is_rolled() { 0 } else { start };
            self.check_room(still_in_memory + bytes)?;
        }
        let mut out = io::BufWriter::with_capacity(16 * READ_BYTES, &mut self.file);
        for ((revision, sub), payload) in run.items.drain(..) {
            out.write_all(&revision.to_le_bytes())?;
            out.write_all(&sub.to_le_bytes())?;
            out.write_all(&(payload.len() as u32).to_le_bytes())?;
            out.write_all(&run.payloads[payload])?;
        }
        run.payloads.clear();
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
            "{} has no room for the temporary file that sorts the history; add space",
            self.dir.display()
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    fn merge<E: From<io::Error>>(
        &mut self,
        mut visit: impl FnMut(Position, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let run = |unread: &Range<u64>| Run {
            unread: unread.clone(),
            ..Run::default()
        };
        let (mut runs, mut heads) = (Vec::from_iter(self.runs.iter().map(run)), BinaryHeap::new());
        for (number, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next(&mut self.file)?.map(|item| Reverse((item, number))));
        }
        while let Some(mut head) = heads.peek_mut() {
            let Reverse((position, number)) = *head;
            let run = &mut runs[number];
            visit(position, &run.buffer[run.taken.clone()])?;
            match run.next(&mut self.file)? {
                Some(next) => *head = Reverse((next, number)),
                None => _ = PeekMut::pop(head),
            }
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
    fn next(&mut self, file: &mut SpooledTempFile) -> io::Result<Option<Position>> {
        if self.unread.is_empty() && self.taken.end == self.buffer.len() {
            return Ok(None);
        }
        let header = self.take(file, HEADER_BYTES)?;
        let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let revision = i64::from_le_bytes(header[..8].try_into().expect("eight bytes"));
        let position = (revision, number(8));
        let payload_bytes = number(12) as usize;
        self.take(file, payload_bytes)?;
        Ok(Some(position))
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

#[cfg(test)]
mod tests {
    use kvorum_testkit::Random;

    use super::*;

    #[test]
    fn an_error_of_the_thread_reaches_the_next_call() {
        let parent = tempfile::tempdir().unwrap();
        let push_run = |sorter: &mut Sorter| sorter.push((1, 0), |out| out.extend([0; RUN_BYTES]));
        let visit = |sorter: &mut Sorter| sorter.each(|_, _| io::Result::Ok(()));
        for next_call in [push_run, visit] {
            let mut sorter = Sorter::new(Some(parent.path().join("missing")), 0);
            push_run(&mut sorter).unwrap();
            assert_eq!(
                next_call(&mut sorter).unwrap_err().kind(),
                io::ErrorKind::NotFound
            );
        }
    }

    #[test]
    fn items_of_many_runs_come_in_order_from_memory_and_from_a_file() {
        for (count, memory_bytes) in [(0, 0), (500, 0), (500, 5000), (500, usize::MAX)] {
            let mut random = Random::new(1);
            let mut sorter = Sorter::new(None, memory_bytes);
            let mut expected = Vec::new();
            for sub in 0..count {
                let position = (random.below(50) as i64, sub);
                let payload = vec![sub as u8; random.below(3 * READ_BYTES as u64) as usize];
                sorter.push(position, |out| out.extend(&payload)).unwrap();
                expected.push((position, payload));
            }
            expected.sort();
            for _ in 0..2 {
                let mut found = Vec::new();
                let collect = |position, payload: &[u8]| {
                    found.push((position, payload.to_vec()));
                    io::Result::Ok(())
                };
                sorter.each(collect).unwrap();
                assert_eq!(found, expected);
            }
        }
    }
}
