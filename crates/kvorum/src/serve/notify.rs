//! systemd's notification protocol (sd_notify(3)): datagrams to the socket in `NOTIFY_SOCKET`.
//!
//! The crate `sd-notify` does not fit: it has no time limit for a full queue, and no abstract socket names.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use kvorum_runtime::member::availability::Availability;

/// Time limit to send a state, if the supervisor's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// A member that is ready within this time reports nothing before.
const QUIET: Duration = Duration::from_secs(1);
/// Interval at which a member that is not ready asks for more time.
const EXTEND_INTERVAL: Duration = Duration::from_secs(5);
/// The time that it asks for.
const EXTENSION: Duration = Duration::from_secs(90);

/// What the supervisor has been told.
pub struct Supervisor {
    is_ready: bool,
    description: String,
    speak_from: Instant,
    extend_from: Instant,
}

impl Supervisor {
    /// `None` if `NOTIFY_SOCKET` is not set.
    pub fn find() -> Option<Self> {
        let now = Instant::now();
        std::env::var_os("NOTIFY_SOCKET").map(|_| Supervisor {
            is_ready: false,
            description: String::new(),
            speak_from: now + QUIET,
            extend_from: now,
        })
    }

    /// Sends what has changed. Extends the time limit of the start while the member waits: killing it would not help, and
    /// the other members need it for their majority.
    pub fn report(&mut self, availability: &Availability) {
        let now = Instant::now();
        if availability.was_ready && !self.is_ready {
            // It is sent again if the supervisor's queue was full.
            self.is_ready = send("READY=1");
        } else if !self.is_ready && now < self.speak_from {
            return;
        }
        let description = availability.description.replace('\n', " ");
        if description != self.description {
            send(&format!("STATUS={description}"));
            self.description = description;
        }
        if !self.is_ready && now >= self.extend_from {
            send(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
            self.extend_from = now + EXTEND_INTERVAL;
        }
    }
}

/// Sends a state if `NOTIFY_SOCKET` is set. Errors are only logged. Returns false if another attempt may succeed.
pub fn send(state: &str) -> bool {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return true;
    };
    let Err(error) = send_to(&path, state) else {
        return true;
    };
    tracing::warn!("cannot notify systemd of {state}: {error}");
    error.kind() != std::io::ErrorKind::WouldBlock
}

fn send_to(path: &std::ffi::OsStr, state: &str) -> std::io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    // Without a time limit, a supervisor that does not read would block the member's exit.
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    #[cfg(target_os = "linux")]
    if let Some(name) = path.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return socket.send_to_addr(state.as_bytes(), &address).map(drop);
    }
    socket.send_to(state.as_bytes(), path).map(drop)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A full queue must not block the member's exit.
    #[test]
    fn a_supervisor_that_reads_nothing_is_not_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let _supervisor = UnixDatagram::bind(&path).unwrap();
        let other = UnixDatagram::unbound().unwrap();
        other.set_nonblocking(true).unwrap();
        while other.send_to(b"STATUS=", &path).is_ok() {}
        let (sender, outcome) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(send_to(path.as_os_str(), "STOPPING=1")));
        let outcome = outcome
            .recv_timeout(Duration::from_secs(60))
            .expect("it gives up");
        assert_eq!(outcome.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }

    #[test]
    fn states_arrive_by_path_and_by_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        send_to(path.as_os_str(), "READY=1").unwrap();
        let mut buffer = [0; 64];
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1");
        #[cfg(target_os = "linux")]
        {
            use std::os::linux::net::SocketAddrExt;
            let name = format!("kvorum-test-{}", std::process::id());
            let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
            let socket = UnixDatagram::bind_addr(&address).unwrap();
            send_to(std::ffi::OsStr::new(&format!("@{name}")), "STOPPING=1").unwrap();
            let length = socket.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], b"STOPPING=1");
        }
    }
}
