//! The process of a member: the limit of open files, huge pages, restarts, and requests to stop.

use std::future::Future;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use kvorum_cli::failure::{self, Failure};
use kvorum_cli::output;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::notify;

/// Time beyond the drain timeout after which the process exits, even if the member has not stopped.
const STOP_MARGIN: Duration = Duration::from_secs(5);

/// Raises the soft limit of open files to the hard one.
pub fn raise_open_files() {
    /// macOS reports no hard limit, but enforces one of at least this size (`OPEN_MAX`).
    const MACOS_MAX: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.or(cfg!(target_os = "macos").then_some(MACOS_MAX));
    if limit.current.unwrap_or(u64::MAX) < wanted.unwrap_or(u64::MAX) {
        limit.current = wanted;
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!("cannot raise the limit of open files: {error}");
        }
    }
}

/// Turns transparent huge pages off for this process, also where the system gives them to all. See docs/internals/adr/0006.
pub fn refuse_huge_pages() {
    // A kernel or emulator that refuses the call costs only memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Replaces this process by a new one with the same ID and arguments, so that no supervisor is needed. Returns only if that fails.
pub fn start_anew() -> Failure {
    // If an upgrade has replaced the binary, Linux still has the running one.
    let binary = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(binary.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    output::finish();
    let error = command.exec();
    Failure::error(format!(
        "cannot restart this member: {}; start it again",
        failure::os(&error)
    ))
}

/// A request to stop, from a signal or from the end of standard input.
pub struct Stop(watch::Sender<bool>);

impl Stop {
    /// Creates the state without a request.
    pub fn new() -> Self {
        Stop(watch::Sender::new(false))
    }

    /// Whether a stop has been requested.
    pub fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// Returns a future that completes when a stop is requested.
    pub fn requested(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut receiver = self.0.subscribe();
        async move {
            // Without a sender, no request can follow.
            if receiver.wait_for(|stop| *stop).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The first SIGTERM or SIGINT requests a stop; the second one ends the process at once.
    pub fn on_signals(&self) -> Result<(), Failure> {
        let cannot = |error: std::io::Error| {
            Failure::error(format!("cannot listen for signals: {}", failure::os(&error)))
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
            .map_err(cannot)?;
        let (mut terminate, mut interrupt) = {
            let _context = runtime.enter();
            (
                signal(SignalKind::terminate()).map_err(cannot)?,
                signal(SignalKind::interrupt()).map_err(cannot)?,
            )
        };
        let sender = self.0.clone();
        let listen = move || {
            runtime.block_on(async move {
                let mut next = async || {
                    tokio::select! {
                        _ = terminate.recv() => SignalKind::terminate(),
                        _ = interrupt.recv() => SignalKind::interrupt(),
                    }
                };
                next().await;
                notify::send("STOPPING=1");
                tracing::info!("stopping; a second signal ends the process at once");
                sender.send_replace(true);
                let second = next().await;
                output::exit(128 + second.as_raw_value());
            });
        };
        std::thread::Builder::new()
            .name("signals".into())
            .spawn(listen)
            .map(drop)
            .map_err(cannot)
    }

    /// Requests a stop when standard input ends. After `stop_timeout` and [`STOP_MARGIN`] the process exits in any case.
    pub fn on_stdin_closed(&self, stop_timeout: Duration) {
        // A member that the demo has paused must continue when the demo is killed, or it would never read the end of its
        // input. If the call fails, only that case is affected.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT));
        let sender = self.0.clone();
        let watch = move || {
            let mut buffer = [0; 256];
            while matches!(std::io::stdin().read(&mut buffer), Ok(1..)) {}
            tracing::info!("stopping: standard input was closed");
            sender.send_replace(true);
            std::thread::sleep(stop_timeout + STOP_MARGIN);
            output::exit(1);
        };
        if let Err(error) = std::thread::Builder::new().name("stdin".into()).spawn(watch) {
            tracing::warn!("cannot watch standard input: {error}");
        }
    }
}
