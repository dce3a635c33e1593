//! A size-limited queue of lines, and the thread that writes them to one output.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};

use crate::failure;

/// Maximum total size of the lines queued for one output, in bytes.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// Queue size limit for urgent lines, in bytes. It exceeds [`WAITING_BYTES_MAX`] so that an urgent line, such as the
/// final error message, still fits when ordinary lines have filled the queue.
const URGENT_BYTES_MAX: usize = 2 * WAITING_BYTES_MAX;
/// Memory that a waiting line needs in addition to its text, in bytes.
const LINE_OVERHEAD_BYTES: usize = 64;

/// All queues, for [`wait_for_all`].
static QUEUES: Mutex<Vec<Queue>> = Mutex::new(Vec::new());

/// Formats the notice that reports the number of lost lines and the reason.
pub type Notice = fn(lines: u64, reason: &str) -> String;

/// Waits until all queues are written, or until the deadline.
pub fn wait_for_all(deadline: Instant) {
    let queues = QUEUES.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    for queue in queues.iter() {
        queue.wait_until_written(deadline);
    }
}

/// The output to which a queue is written.
#[derive(Debug)]
pub enum Target {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// An open file.
    File(File),
}

impl AsFd for Target {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            // Bypass `io::stdout()` and `io::stderr()`: a blocked write would hold their lock, and so block every other
            // thread that uses them.
            Target::Stdout => rustix::stdio::stdout(),
            Target::Stderr => rustix::stdio::stderr(),
            Target::File(file) => file.as_fd(),
        }
    }
}

/// The lines waiting to be written to one output. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Queue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    /// Signals that the queue has an item.
    work: Condvar,
    /// Signals that the queue is empty and the writer thread is idle.
    done: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    items: VecDeque<Item>,
    /// Memory used by the lines in `items`, in bytes.
    bytes: usize,
    /// Number of dropped lines that no `Item::Lost` reports yet. While this is above 0, the queue accepts only urgent
    /// lines.
    refused: u64,
    /// True while the writer processes an item.
    is_writing: bool,
}

#[derive(Debug)]
enum Item {
    Line(Arc<[u8]>),
    /// A gap in the output, with the count of lost lines.
    Lost(u64),
}

impl Waiting {
    fn push(&mut self, line: Arc<[u8]>, urgent: bool) {
        let bytes_max = if urgent {
            URGENT_BYTES_MAX
        } else {
            WAITING_BYTES_MAX
        };
        let bytes = line.len() + LINE_OVERHEAD_BYTES;
        if self.bytes + bytes > bytes_max || (self.refused > 0 && !urgent) {
            self.refused += 1;
            return;
        }
        if self.refused > 0 {
            self.items
                .push_back(Item::Lost(std::mem::take(&mut self.refused)));
        }
        self.bytes += bytes;
        self.items.push_back(Item::Line(line));
    }

    fn pop(&mut self) -> Option<Item> {
        let item = match self.items.pop_front() {
            None if self.refused > 0 => Some(Item::Lost(std::mem::take(&mut self.refused))),
            item => item,
        };
        if let Some(Item::Line(line)) = &item {
            self.bytes -= line.len() + LINE_OVERHEAD_BYTES;
        }
        item
    }

    fn is_empty(&self) -> bool {
        self.items.is_empty() && self.refused == 0 && !self.is_writing
    }
}

impl Queue {
    /// Creates a queue and the thread that writes its lines to `target`.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub fn start(target: Target, notice: Notice) -> io::Result<Queue> {
        let queue = Queue(Arc::default());
        let writer = Writer {
            queue: queue.clone(),
            target,
            notice,
            lost: 0,
            reason: String::new(),
            is_torn: false,
        };
        std::thread::Builder::new()
            .name("output".into())
            .spawn(move || writer.run())?;
        QUEUES
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
            .push(queue.clone());
        Ok(queue)
    }

    /// Queues a line, which must end with a line break. Never blocks: if the queue is full, the line is lost.
    pub fn push(&self, line: Arc<[u8]>, urgent: bool) {
        self.waiting().push(line, urgent);
        self.0.work.notify_one();
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0
            .waiting
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Waits for the next item.
    fn next(&self) -> Item {
        let mut waiting = self.waiting();
        waiting.is_writing = false;
        loop {
            if let Some(item) = waiting.pop() {
                waiting.is_writing = true;
                return item;
            }
            self.0.done.notify_all();
            waiting = self
                .0
                .work
                .wait(waiting)
                .unwrap_or_else(|poisoned| poisoned.into_inner());
        }
    }

    /// Waits until the queue is empty. Returns false if the deadline passes first.
    pub fn wait_until_written(&self, deadline: Instant) -> bool {
        let mut waiting = self.waiting();
        while !waiting.is_empty() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return false;
            }
            let woken = self.0.done.wait_timeout(waiting, remaining);
            waiting = woken.unwrap_or_else(|poisoned| poisoned.into_inner()).0;
        }
        true
    }
}

/// The thread that writes a queue to its target.
struct Writer {
    queue: Queue,
    target: Target,
    notice: Notice,
    /// Number of lines lost since the last written line.
    lost: u64,
    /// The reason why the lines counted in `lost` were not written.
    reason: String,
    /// True if the last line was written only in part.
    is_torn: bool,
}

impl Writer {
    fn run(mut self) {
        loop {
            match self.queue.next() {
                Item::Line(line) => {
                    if !self.report() {
                        self.lost += 1;
                    } else if let Err(error) = self.write(&line) {
                        self.lost = 1;
                        self.reason = failure::os(&error);
                    }
                }
                Item::Lost(lines) => {
                    if self.lost == 0 {
                        self.reason = "the output is too slow".to_owned();
                    }
                    self.lost += lines;
                    self.report();
                }
            }
        }
    }

    /// If lines were lost, writes a notice with their count. Returns false if the write fails.
    fn report(&mut self) -> bool {
        if self.lost > 0 {
            let notice = (self.notice)(self.lost, &self.reason);
            if let Err(error) = self.write(notice.as_bytes()) {
                self.reason = failure::os(&error);
                return false;
            }
            self.lost = 0;
        }
        true
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.write_all(b"\n")?;
            self.is_torn = false;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, line: &[u8]) -> io::Result<()> {
        let mut rest = line;
        while !rest.is_empty() {
            match retry_on_intr(|| rustix::io::write(&self.target, rest)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    rest = &rest[written..];
                    self.is_torn = !rest.is_empty();
                }
                // The write would block, but another process has put the shared pipe or terminal in non-blocking mode.
                // Wait until it is writable.
                Err(Errno::AGAIN) => {
                    let mut ready = [PollFd::new(&self.target, PollFlags::OUT)];
                    retry_on_intr(|| poll(&mut ready, None))?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::{BufRead, BufReader, Read};
    use std::os::unix::fs::OpenOptionsExt;
    use std::path::Path;
    use std::time::Duration;

    use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};

    use super::*;

    fn notice(lines: u64, reason: &str) -> String {
        format!("{lines} lost: {reason}\n")
    }

    fn queue(target: impl Into<std::os::fd::OwnedFd>) -> Queue {
        Queue::start(Target::File(File::from(target.into())), notice).unwrap()
    }

    fn push(queue: &Queue, line: &str, urgent: bool) {
        queue.push(format!("{line}\n").as_bytes().into(), urgent);
    }

    fn wait(queue: &Queue) {
        assert!(queue.wait_until_written(Instant::now() + Duration::from_secs(60)));
    }

    /// If nothing reads a member's output, the member must still run, and answer `/livez`.
    #[test]
    fn an_output_that_nobody_reads_holds_up_neither_the_program_nor_the_other_outputs() {
        const LINES: usize = 60_000;
        let (reader, writer) = io::pipe().unwrap();
        let mut file = tempfile::tempfile().unwrap();
        let (stuck, working) = (queue(writer), queue(file.try_clone().unwrap()));
        let filling = "x".repeat(100);
        for n in 0..LINES {
            push(&stuck, &format!("{n} {filling}"), false);
        }
        push(&stuck, "why it ended", true);
        push(&working, "all is well", false);
        wait(&working);
        io::Seek::rewind(&mut file).unwrap();
        assert_eq!(io::read_to_string(file).unwrap(), "all is well\n");
        assert!(
            !stuck.wait_until_written(Instant::now()),
            "the pipe is not read yet"
        );

        // Once the pipe is read, the lines arrive in order, with a notice where lines are missing.
        let mut read = BufReader::new(reader).lines().map(Result::unwrap);
        let (mut next, mut lost) = (0, 0);
        for line in read.by_ref() {
            if line == "why it ended" {
                break;
            }
            match line.split_once(" lost: ") {
                Some((count, "the output is too slow")) => lost += count.parse::<usize>().unwrap(),
                _ => assert_eq!(line, format!("{} {filling}", next + lost)),
            }
            next += usize::from(!line.contains(" lost: "));
        }
        assert!(lost > 0 && next > 0);
        assert_eq!(next + lost, LINES);
        wait(&stuck);
        push(&stuck, "as before", false);
        assert_eq!(read.next().unwrap(), "as before");
    }

    #[test]
    fn a_queue_takes_lines_up_to_its_limit() {
        let line: Arc<[u8]> = vec![b'x'; WAITING_BYTES_MAX / 4 - LINE_OVERHEAD_BYTES].into();
        let mut waiting = Waiting::default();
        for _ in 0..4 {
            waiting.push(line.clone(), false);
        }
        assert_eq!((waiting.bytes, waiting.refused), (WAITING_BYTES_MAX, 0));
        waiting.push(Arc::from([]), false);
        assert_eq!(waiting.refused, 1);
        for _ in 0..5 {
            waiting.push(line.clone(), true);
        }
        assert_eq!((waiting.bytes, waiting.refused), (URGENT_BYTES_MAX, 1));
        let items: Vec<Item> = std::iter::from_fn(|| waiting.pop()).collect();
        let lost: Vec<usize> = (0..items.len())
            .filter(|at| matches!(items[*at], Item::Lost(1)))
            .collect();
        assert_eq!((items.len(), lost), (10, vec![4, 9]));
        assert_eq!(waiting.bytes, 0);
    }

    /// Opens a named pipe for reading. Writes to a pipe without a reader fail.
    fn reader(path: &Path) -> File {
        let flags = OFlags::NONBLOCK.bits() as i32;
        OpenOptions::new()
            .read(true)
            .custom_flags(flags)
            .open(path)
            .unwrap()
    }

    fn read_from(reader: &mut File) -> String {
        let mut bytes = Vec::new();
        // Ignore the error: reading from an empty non-blocking pipe fails.
        let _ = reader.read_to_end(&mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn lines_that_failed_are_reported_once_the_output_works_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let mut first = reader(&path);
        let queue = queue(OpenOptions::new().write(true).open(&path).unwrap());
        push(&queue, "a", false);
        wait(&queue);
        assert_eq!(read_from(&mut first), "a\n");
        drop(first);
        for line in ["b", "c"] {
            push(&queue, line, false);
            wait(&queue);
        }
        let mut second = reader(&path);
        push(&queue, "d", false);
        wait(&queue);
        assert_eq!(read_from(&mut second), "2 lost: broken pipe\nd\n");

        // If a line was written only in part, the next output starts with a line break.
        push(&queue, &"x".repeat(1 << 20), false);
        let deadline = Instant::now() + Duration::from_secs(60);
        while rustix::io::ioctl_fionread(&second).unwrap() < 1 << 16 {
            assert!(Instant::now() < deadline, "the pipe does not fill");
            std::thread::yield_now();
        }
        drop(second);
        wait(&queue);
        let mut third = reader(&path);
        let begun = read_from(&mut third);
        assert_eq!(begun, "x".repeat(begun.len()));
        push(&queue, "e", false);
        wait(&queue);
        assert_eq!(read_from(&mut third), "\n1 lost: broken pipe\ne\n");
    }
}
