//! The queue of the audit log, and the thread that writes the queued lines.
//!
//! While the thread writes one batch, new lines collect in the queue and form the next batch. If the queue is full, new
//! lines are dropped and counted as lost.
//!
//! By default, a batch that cannot be written is also dropped and counted. With [`OnAuditFailure::Refuse`], the thread
//! retries the batch instead, and audited requests are refused until a retry succeeds.
//!
//! [`OnAuditFailure::Refuse`]: super::OnAuditFailure::Refuse

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, mem};

use tokio::sync::oneshot;

use super::output::Output;
use super::record;
use crate::prometheus::Counter;

/// Maximum total size of the queued lines, in bytes.
const WAITING_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Pause after a failed write, before the next attempt to write the same lines.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Minimum time between two messages in the server's log about failures of the audit log.
const FAILURES_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Receives true when a line was written, or false when the attempt failed.
pub(super) type Written = oneshot::Receiver<bool>;

/// The sending side of the audit queue. Dropping this value stops the writer thread.
#[derive(Debug)]
pub(super) struct Writer(Arc<Queue>);

#[derive(Debug, Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    /// Notified when there are lines to write, or when the queue closes.
    work: Condvar,
    /// Notified when all lines are written or lost.
    done: Condvar,
    /// Whether to retry a failed write instead of dropping its lines.
    keeps: bool,
    /// Whether the last batch could not be written.
    is_failing: AtomicBool,
    written: Counter,
    lost: Counter,
}

/// Lines that are written together.
#[derive(Debug, Default)]
struct Batch {
    lines: Vec<u8>,
    count: u64,
    /// Requests that wait until their lines are written.
    callers: Vec<oneshot::Sender<bool>>,
    /// Number of lines dropped because the queue was full. This number is written to the audit log after the batch.
    refused: u64,
    /// Whether this is the last attempt to write the batch, because the queue has been closed.
    is_last_try: bool,
}

#[derive(Debug, Default)]
struct Waiting {
    batch: Batch,
    is_writing: bool,
    is_closed: bool,
}

impl Batch {
    fn is_empty(&self) -> bool {
        self.count == 0 && self.refused == 0
    }

    /// Reports the result to the requests that still wait.
    fn answer(&mut self, is_written: bool) {
        for caller in self.callers.drain(..) {
            let _ = caller.send(is_written);
        }
    }
}

impl Queue {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no holder of the lock panics")
    }

    /// Waits for the next batch; `None` once the queue is closed and empty.
    fn take(&self) -> Option<Batch> {
        let mut waiting = self.waiting();
        waiting.is_writing = false;
        while waiting.batch.is_empty() {
            self.done.notify_all();
            if waiting.is_closed {
                return None;
            }
            waiting = self.work.wait(waiting).expect("no holder of the lock panics");
        }
        waiting.is_writing = true;
        let mut batch = mem::take(&mut waiting.batch);
        batch.is_last_try = waiting.is_closed;
        Some(batch)
    }

    /// Puts a failed batch back at the front of the queue, then waits for [`RETRY_PAUSE`] or until the queue closes.
    ///
    /// If `batch.is_last_try` is set, returns the batch at once instead. The caller then counts its lines as lost.
    fn put_back(&self, mut batch: Batch) -> Option<Batch> {
        let retry_at = Instant::now() + RETRY_PAUSE;
        let mut waiting = self.waiting();
        if batch.is_last_try {
            return Some(batch);
        }
        let newer = mem::take(&mut waiting.batch);
        batch.lines.extend_from_slice(&newer.lines);
        batch.callers.extend(newer.callers);
        batch.count += newer.count;
        batch.refused += newer.refused;
        waiting.batch = batch;
        while !waiting.is_closed {
            let pause = retry_at.saturating_duration_since(Instant::now());
            if pause.is_zero() {
                break;
            }
            let woken = self.work.wait_timeout(waiting, pause);
            waiting = woken.expect("no holder of the lock panics").0;
        }
        None
    }
}

impl Writer {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub(super) fn start(output: Box<dyn Output>, member: &str, keeps: bool) -> io::Result<Writer> {
        let queue = Arc::new(Queue {
            keeps,
            ..Queue::default()
        });
        let thread = Thread {
            queue: queue.clone(),
            output,
            member: member.to_owned(),
            unreported: 0,
            reported_at: None,
        };
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || thread.run())?;
        Ok(Writer(queue))
    }

    /// Queues a line. If `waits` is set, returns a receiver that reports whether the line was written.
    ///
    /// With `waits`, the queue's size limit does not apply. Memory is still bounded, because each such line belongs to
    /// a waiting request, and the number of requests is limited.
    pub(super) fn push(&self, line: &str, waits: bool) -> Option<Written> {
        let mut waiting = self.0.waiting();
        let batch = &mut waiting.batch;
        if !waits && batch.lines.len() + line.len() > WAITING_BYTES_MAX {
            batch.refused += 1;
            self.0.lost.add_one();
            return None;
        }
        batch.lines.extend_from_slice(line.as_bytes());
        batch.count += 1;
        let written = waits.then(|| {
            let (caller, written) = oneshot::channel();
            batch.callers.push(caller);
            written
        });
        drop(waiting);
        self.0.work.notify_one();
        written
    }

    /// Whether the last write failed and is being retried.
    pub(super) fn is_failing(&self) -> bool {
        self.0.keeps && self.0.is_failing.load(Ordering::Relaxed)
    }

    /// Waits until all lines are written or lost. Returns false if the deadline passes first.
    pub(super) fn wait_until_written(&self, deadline: Instant) -> bool {
        let mut waiting = self.0.waiting();
        while waiting.is_writing || !waiting.batch.is_empty() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return false;
            }
            let woken = self.0.done.wait_timeout(waiting, remaining);
            waiting = woken.expect("no holder of the lock panics").0;
        }
        true
    }

    /// Line counts: `(written, lost)`.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.0.written.get(), self.0.lost.get())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.waiting().is_closed = true;
        self.0.work.notify_all();
    }
}

/// The thread that writes the lines from the queue.
struct Thread {
    queue: Arc<Queue>,
    output: Box<dyn Output>,
    member: String,
    /// Number of lines that were lost since the last successful write.
    unreported: u64,
    /// When the last failure was logged.
    reported_at: Option<Instant>,
}

impl Thread {
    fn run(mut self) {
        while let Some(mut batch) = self.queue.take() {
            let result = self.write(&batch);
            self.queue.is_failing.store(result.is_err(), Ordering::Relaxed);
            batch.answer(result.is_ok());
            match result {
                Ok(()) => {
                    self.queue.written.add(batch.count);
                    self.unreported = 0;
                    self.report_success(batch.refused);
                }
                Err(error) => {
                    let why = error.to_string();
                    let lost = match self.queue.keeps {
                        true => {
                            self.report(&why);
                            self.queue.put_back(batch)
                        }
                        false => Some(batch),
                    };
                    if let Some(lost) = lost {
                        self.queue.lost.add(lost.count);
                        self.unreported += lost.count + lost.refused;
                        self.report(&why);
                    }
                }
            }
        }
    }

    /// Writes a batch. If lines were lost before or after the batch, an extra line marks each gap and gives the number
    /// of lost lines.
    fn write(&mut self, batch: &Batch) -> io::Result<()> {
        if self.unreported + batch.refused == 0 {
            return self.output.write(&batch.lines);
        }
        let gap = |count: u64| match count {
            0 => String::new(),
            count => record::lost(&self.member, count),
        };
        let (before, after) = (gap(self.unreported), gap(batch.refused));
        self.output
            .write(&[before.as_bytes(), &batch.lines, after.as_bytes()].concat())
    }

    /// Logs a failure, unless one was logged recently.
    fn report(&mut self, why: &str) {
        if self
            .reported_at
            .is_some_and(|at| at.elapsed() < FAILURES_LOGGED_EVERY)
        {
            return;
        }
        self.reported_at = Some(Instant::now());
        let lost = self.queue.lost.get();
        match self.queue.keeps {
            true => {
                tracing::error!(
                    "cannot write the audit log: {why}; refusing audited requests until a write succeeds"
                )
            }
            false => tracing::warn!(
                lost,
                "cannot write the audit log: {why}; lines are lost until a write succeeds"
            ),
        }
    }

    fn report_success(&mut self, refused: u64) {
        if refused > 0 {
            self.report("the output is too slow");
        } else if self.reported_at.take().is_some() {
            tracing::info!(lost = self.queue.lost.get(), "resumed writing the audit log");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// An output that a test can set to fail or to block.
    #[derive(Clone, Default)]
    struct Disk(Arc<(Mutex<State>, Condvar)>);

    #[derive(Default)]
    struct State {
        written: String,
        is_full: bool,
        is_stalled: bool,
        tries: usize,
        tries_that_fail: usize,
    }

    impl Output for Disk {
        fn write(&mut self, lines: &[u8]) -> io::Result<()> {
            let (state, changed) = &*self.0;
            let mut state = state.lock().unwrap();
            state.tries += 1;
            changed.notify_all();
            state = changed.wait_while(state, |state| state.is_stalled).unwrap();
            if state.is_full || state.tries <= state.tries_that_fail {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.written.push_str(std::str::from_utf8(lines).unwrap());
            Ok(())
        }
    }

    impl Disk {
        fn set(&self, change: impl FnOnce(&mut State)) {
            change(&mut self.0.0.lock().unwrap());
            self.0.1.notify_all();
        }

        /// Waits until `tries` writes have begun.
        fn wait_for_tries(&self, tries: usize) {
            let state = self.0.0.lock().unwrap();
            drop(self.0.1.wait_while(state, |state| state.tries < tries).unwrap());
        }

        /// The written lines. A report of lost lines is shortened to `<count> of <member>`.
        fn lines(&self) -> Vec<String> {
            let state = self.0.0.lock().unwrap();
            let shown = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
                Ok(lost) => format!("{} of {}", lost["lost_lines"], lost["member"]),
                Err(_) => line.to_owned(),
            };
            state.written.lines().map(shown).collect()
        }
    }

    fn writer(keeps: bool) -> (Disk, Writer) {
        let disk = Disk::default();
        let writer = Writer::start(Box::new(disk.clone()), "n1", keeps).unwrap();
        (disk, writer)
    }

    #[track_caller]
    fn wait(writer: &Writer) {
        assert!(writer.wait_until_written(Instant::now() + Duration::from_secs(60)));
    }

    #[test]
    fn lines_gather_while_the_output_is_busy() {
        let (disk, writer) = writer(false);
        disk.set(|state| state.is_stalled = true);
        writer.push("first\n", false);
        disk.wait_for_tries(1);
        for n in 0..100 {
            writer.push(&format!("line {n}\n"), false);
        }
        disk.set(|state| state.is_stalled = false);
        wait(&writer);
        assert_eq!(disk.lines().len(), 101);
        assert_eq!(disk.0.0.lock().unwrap().tries, 2);
        assert_eq!(writer.counts(), (101, 0));
    }

    #[test]
    fn a_full_queue_loses_lines_and_says_where() {
        let (disk, writer) = writer(false);
        disk.set(|state| state.is_stalled = true);
        writer.push("first\n", false);
        disk.wait_for_tries(1);
        let line = format!("{}\n", "x".repeat(WAITING_BYTES_MAX / 4 - 1));
        for _ in 0..6 {
            writer.push(&line, false);
        }
        disk.set(|state| state.is_stalled = false);
        wait(&writer);
        writer.push("last\n", false);
        wait(&writer);
        let lines = disk.lines();
        assert_eq!(lines.len(), 7);
        assert_eq!(lines[5..], ["2 of \"n1\"", "last"]);
        assert_eq!(writer.counts(), (6, 2));
    }

    #[test]
    fn lines_of_a_full_disk_are_lost_and_counted() {
        let (disk, writer) = writer(false);
        disk.set(|state| state.is_full = true);
        for line in ["a\n", "b\n"] {
            writer.push(line, false);
            wait(&writer);
        }
        assert!(!writer.is_failing(), "requests do not wait for their lines");
        disk.set(|state| state.is_full = false);
        writer.push("c\n", false);
        wait(&writer);
        assert_eq!(disk.lines(), ["2 of \"n1\"", "c"]);
        assert_eq!(writer.counts(), (1, 2));
    }

    #[test]
    fn a_writer_that_keeps_lines_writes_them_when_there_is_space() {
        let (disk, writer) = writer(true);
        disk.set(|state| state.is_full = true);
        let written = writer.push("a\n", true).unwrap();
        assert!(!written.blocking_recv().unwrap());
        assert!(writer.is_failing());
        disk.set(|state| state.is_full = false);
        let written = writer.push("b\n", true).unwrap();
        assert!(written.blocking_recv().unwrap());
        assert!(!writer.is_failing());
        assert_eq!(disk.lines(), ["a", "b"]);
        wait(&writer);
        assert_eq!(writer.counts(), (2, 0));
    }

    #[test]
    fn lines_that_were_taken_are_written_after_the_end() {
        let (disk, writer) = writer(true);
        disk.set(|state| {
            state.tries_that_fail = 1;
            state.is_stalled = true;
        });
        writer.push("a\n", false);
        disk.wait_for_tries(1);
        drop(writer);
        disk.set(|state| state.is_stalled = false);
        let state = disk.0.0.lock().unwrap();
        let written = |state: &mut State| !state.written.is_empty();
        let limit = Duration::from_secs(60);
        let (state, late) = disk
            .0
            .1
            .wait_timeout_while(state, limit, |state| !written(state))
            .unwrap();
        assert!(!late.timed_out());
        assert_eq!(state.written, "a\n");
    }
}
