//! Facts about standard input that can be learned without reading it.

use std::ffi::OsStr;
use std::io::{self, IsTerminal};

use rustix::fs::{FileType, fstat, stat};

/// Whether a pipe or file has bytes that this process has not read. Never waits.
pub fn has_unread_bytes() -> bool {
    !io::stdin().is_terminal() && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0)
}

/// Whether standard input is a pipe.
pub fn is_pipe() -> bool {
    fstat(io::stdin()).is_ok_and(|own| FileType::from_raw_mode(own.st_mode) == FileType::Fifo)
}

/// Whether the input was redirected for this process, and not for a loop or script around it. False without Linux's `/proc`.
pub fn is_redirected_here() -> bool {
    let of_parent = format!("/proc/{}/fd/0", std::os::unix::process::parent_id());
    match (fstat(io::stdin()), stat(of_parent.as_str())) {
        (Ok(own), Ok(parent)) => (own.st_dev, own.st_ino) != (parent.st_dev, parent.st_ino),
        _ => false,
    }
}

/// Whether the path is one of the system's names for standard input.
pub fn is_named_by(path: &OsStr) -> bool {
    path == "/dev/stdin" || path == "/dev/fd/0" || path == "/proc/self/fd/0"
}
