//! Output to standard error, standard output and log files, and the handling of lines that cannot be written.
//!
//! Client commands write directly: a slow reader slows them down, and after a failed write they end with an error
//! ([`printed`]). A server must neither block on its output nor stop because of it. After [`in_background`], each
//! output has a queue with a limit in bytes, and a thread that writes the queued lines:
//!
//! - [`Queue::push`] never blocks and never fails, and one slow output does not delay the others;
//! - lines keep their order, and each line is one write;
//! - lost lines are counted, and a notice in their place reports them once the output works again;
//! - [`finish`] waits a limited time for the last lines.
//!
//! The macros `println!`, `eprint!` and `eprintln!` of this file replace those of the standard library, which panic if
//! a write fails.

use std::fmt;
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

pub use self::queue::{Notice, Queue, Target};

mod queue;

/// Time limit for writing the queued lines of all outputs when the program ends.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints a line to standard output. If that fails, the program later ends with an error (see `output::printed`).
#[macro_export]
macro_rules! println {
    ($($text:tt)*) => {
        $crate::output::print($crate::output::Stream::Stdout, format_args!("{}\n", format_args!($($text)*)))
    };
}

/// Prints to standard error. Errors are ignored.
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => {
        $crate::output::print($crate::output::Stream::Stderr, format_args!($($text)*))
    };
}

/// Prints a line to standard error. Errors are ignored.
#[macro_export]
macro_rules! eprintln {
    () => {
        $crate::output::print($crate::output::Stream::Stderr, format_args!("\n"))
    };
    ($($text:tt)*) => {
        $crate::output::print($crate::output::Stream::Stderr, format_args!("{}\n", format_args!($($text)*)))
    };
}

/// A standard stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// The queues of standard output and standard error, set by [`in_background`].
static STANDARD: OnceLock<[Queue; 2]> = OnceLock::new();
/// The error of the first failed write to standard output.
static FAILED: OnceLock<io::Error> = OnceLock::new();

/// The implementation of `println!`, `eprint!` and `eprintln!`.
pub fn print(stream: Stream, text: fmt::Arguments<'_>) {
    if let Some(queue) = standard(stream) {
        return queue.push(text.to_string().as_bytes().into(), true);
    }
    match stream {
        Stream::Stdout => {
            if let Err(error) = io::stdout().lock().write_fmt(text) {
                // Keep only the first error; later errors follow from it.
                let _ = FAILED.set(error);
            }
        }
        // Ignore the error: if standard error fails, there is nowhere to report that.
        Stream::Stderr => drop(io::stderr().lock().write_all(text.to_string().as_bytes())),
    }
}

/// Moves all output of this process, panic messages included, to background threads.
///
/// # Errors
/// The system cannot create a thread.
pub fn in_background(notice: Notice) -> io::Result<()> {
    if STANDARD.get().is_none() {
        let stderr = Queue::start(Target::Stderr, notice)?;
        let stdout = match is_one_file() {
            // Standard output and standard error are the same file. With one queue, their lines stay in order.
            true => stderr.clone(),
            false => Queue::start(Target::Stdout, notice)?,
        };
        // If another thread has set `STANDARD` in the meantime, keep that thread's queues.
        let _ = STANDARD.set([stdout, stderr]);
    }
    std::panic::set_hook(Box::new(|panic| eprintln!("{}", panic_text(panic))));
    Ok(())
}

/// True if standard output and standard error are the same terminal, pipe or file.
fn is_one_file() -> bool {
    let identity = |fd| rustix::fs::fstat(fd).map(|stat| (stat.st_dev, stat.st_ino)).ok();
    let stdout = identity(rustix::stdio::stdout());
    stdout.is_some() && stdout == identity(rustix::stdio::stderr())
}

/// The panic message, in the format of the standard library.
fn panic_text(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    // Captures a backtrace only if RUST_BACKTRACE is set.
    let backtrace = std::backtrace::Backtrace::capture();
    match backtrace.status() {
        std::backtrace::BacktraceStatus::Captured => format!("thread '{name}' {panic}\n{backtrace}"),
        _ => format!("thread '{name}' {panic}"),
    }
}

/// The queue of a standard stream; `None` before [`in_background`].
pub fn standard(stream: Stream) -> Option<&'static Queue> {
    let [stdout, stderr] = STANDARD.get()?;
    Some(match stream {
        Stream::Stdout => stdout,
        Stream::Stderr => stderr,
    })
}

/// Checks that every `println!` succeeded. Lines printed after [`in_background`] are queued and not checked.
///
/// # Errors
/// Fails if any write to standard output has failed, and returns the first such error.
pub fn printed() -> io::Result<()> {
    match FAILED.get() {
        None => Ok(()),
        Some(error) => Err(match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => error.kind().into(),
        }),
    }
}

/// Waits a limited time until the queued lines are written. Call it last, before the program ends.
pub fn finish() {
    queue::wait_for_all(Instant::now() + END_TIMEOUT);
}

/// Calls [`finish`], then exits the process with `code`.
pub fn exit(code: i32) -> ! {
    finish();
    std::process::exit(code)
}
