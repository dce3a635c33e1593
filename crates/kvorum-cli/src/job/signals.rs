//! Catches the signals that would end this process, and tells whether a terminal has sent them.
//!
//! The signals of faults, such as SIGSEGV, still end the process, and those of job control still suspend it. The keeper
//! covers both cases.

use std::io;

use libc::{c_int, siginfo_t};
use rustix::process::Signal;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::table::Process;

/// Signals that ask a program to exit.
const ENDING: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];
const OTHERS: [Signal; 12] = [
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::WINCH,
    Signal::ABORT,
    Signal::TRAP,
    Signal::IO,
    Signal::PROF,
    Signal::VTALARM,
    Signal::XCPU,
    Signal::XFSZ,
];
/// A terminal sends these to each process of its foreground group.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];

#[derive(Clone, Copy)]
pub(super) struct Received {
    pub(super) signal: Signal,
    pub(super) is_from_terminal: bool,
}

impl Received {
    /// A signal that a process has sent.
    pub(super) fn sent(signal: Signal) -> Self {
        Received {
            signal,
            is_from_terminal: false,
        }
    }

    pub(super) fn asks_to_exit(self) -> bool {
        ENDING.contains(&self.signal)
    }

    /// Whether this request to exit has had an effect on `process`. For example, a script's background commands ignore
    /// SIGINT.
    pub(super) fn has_reached(self, process: &Process) -> bool {
        let may_ignore = process.ignores(self.signal) || (process.is_hidden && self.signal != Signal::TERM);
        (process.is_in_our_group || !self.is_from_terminal) && !may_ignore
    }
}

pub(super) struct Signals(SignalDelivery<UnixStream, WithRawSiginfo>);

impl Signals {
    pub(super) fn listen() -> io::Result<Self> {
        // With a handler here, the job would not inherit that a signal is ignored, as under `nohup`.
        let is_ignored = system::ignored();
        let others = OTHERS.into_iter().filter(|signal| !is_ignored(*signal));
        let named = ENDING.into_iter().chain(others).map(Signal::as_raw);
        let (read, write) = UnixStream::pair()?;
        let delivery = SignalDelivery::with_pipe(read, write.into_std()?, WithRawSiginfo, named)?;
        for number in system::further_signals() {
            // Ignore the error: emulators reserve some real-time signals.
            let _ = delivery.handle().add_signal(number);
        }
        Ok(Signals(delivery))
    }

    /// A signal that has arrived already.
    pub(super) fn try_next(&mut self) -> Option<Received> {
        let info = self.0.pending().next()?;
        // Real-time signals cannot be sent without unsafe code. By default they end a process, as SIGTERM does.
        let signal = Signal::from_named_raw(info.si_signo).unwrap_or(Signal::TERM);
        Some(Received {
            signal,
            is_from_terminal: FROM_TERMINAL.contains(&signal) && system::is_from_terminal(&info),
        })
    }

    /// Waits for a signal. Dropping the future loses none.
    pub(super) async fn next(&mut self) -> Received {
        loop {
            if let Some(received) = self.try_next() {
                return received;
            }
            let wakeup = self.0.get_read_mut().read_u8().await;
            wakeup.expect("both ends of the socket are open");
        }
    }
}

#[cfg(target_os = "linux")]
mod system {
    use super::{Process, Signal, c_int, siginfo_t};

    pub(super) fn further_signals() -> impl Iterator<Item = c_int> {
        (libc::SIGRTMIN()..=libc::SIGRTMAX()).chain([libc::SIGPWR, libc::SIGSTKFLT])
    }

    pub(super) fn ignored() -> impl Fn(Signal) -> bool {
        let own = Process::read("/proc/self".as_ref()).unwrap_or_default();
        move |signal| own.ignores(signal)
    }

    pub(super) fn is_from_terminal(info: &siginfo_t) -> bool {
        info.si_code == libc::SI_KERNEL
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use super::{Signal, c_int, siginfo_t};

    pub(super) fn further_signals() -> impl Iterator<Item = c_int> {
        std::iter::empty()
    }

    /// Detects only `nohup`, under which a child survives SIGHUP.
    pub(super) fn ignored() -> impl Fn(Signal) -> bool {
        let mut probe = std::process::Command::new("/bin/sh");
        probe.args(["-c", "kill -HUP $$"]);
        let survives = probe.status().is_ok_and(|status| status.success());
        move |signal| signal == Signal::HUP && survives
    }

    /// Without the sender's identity, the terminal is the likely source while this process is in its foreground.
    pub(super) fn is_from_terminal(_: &siginfo_t) -> bool {
        std::fs::File::open("/dev/tty")
            .is_ok_and(|terminal| rustix::termios::tcgetpgrp(terminal) == Ok(rustix::process::getpgrp()))
    }
}
