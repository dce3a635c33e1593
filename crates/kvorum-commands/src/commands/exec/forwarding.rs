//! The signals that `exec --watch` passes on to its program.

use std::future::poll_fn;
use std::task::Poll;

use kvorum_cli::child::Child;
use kvorum_cli::failure::{self, Failure};
use rustix::process::{Signal, getpgrp};
use rustix::termios::tcgetpgrp;
use tokio::signal::unix::{self, SignalKind};

/// Signals that ask a program to exit.
const ENDING: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];
const OTHERS: [Signal; 5] = [
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::WINCH,
];
/// A terminal sends these to each process of its foreground group.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];

pub(super) struct Forwarding {
    listeners: Vec<(Signal, unix::Signal)>,
    /// Whether a signal has asked the program to exit.
    pub(super) is_ending: bool,
}

impl Forwarding {
    /// From now on, the signals no longer end this process.
    pub(super) fn listen() -> Result<Self, Failure> {
        let mut listeners = Vec::new();
        for signal in ENDING.into_iter().chain(OTHERS) {
            // With a handler here, the program would not inherit the protection of `nohup`.
            if signal == Signal::HUP && is_ignored(signal) {
                continue;
            }
            let listener = unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(|error| {
                Failure::error(format!("cannot listen for signals: {}", failure::os(&error)))
            })?;
            listeners.push((signal, listener));
        }
        Ok(Forwarding {
            listeners,
            is_ending: false,
        })
    }

    /// Waits for a signal. Dropping the future loses none.
    pub(super) async fn next(&mut self) -> Signal {
        let signal = poll_fn(|context| {
            for (signal, listener) in &mut self.listeners {
                if listener.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await;
        self.is_ending |= ENDING.contains(&signal);
        signal
    }
}

pub(super) fn forward(signal: Signal, child: &Child) {
    // The program has got this signal from the terminal already, and many programs abort at a second Ctrl-C.
    if FROM_TERMINAL.contains(&signal) && tcgetpgrp(std::io::stdin()) == Ok(getpgrp()) {
        return;
    }
    match ENDING.contains(&signal) {
        true => child.signal_all(signal),
        // A signal that makes a server reload could kill its workers.
        false => child.signal(signal),
    }
}

/// Whether this process ignores the signal. Only Linux tells that without unsafe code; elsewhere the answer is no.
fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}
