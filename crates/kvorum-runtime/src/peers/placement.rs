//! Which thread runs which connection to a peer (docs/internals/adr/0010).
//!
//! On a small machine, all connections share the replica's thread, which saves two thread switches for each message. On a large one,
//! that thread would bound the rate of large writes, because it moves and encrypts each entry once for each follower. There, one half of
//! the [`PeerThreads`] serves the peer port, and the other half sends entries.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_options::MemberOptions;
use tokio::runtime::{Builder, Handle, Runtime};

/// From this number of cores on, a member has threads for its peers by default.
const MANY_CORES: usize = 8;
/// Enough for each of four followers to have a thread in each direction.
const THREADS_WITH_MANY_CORES: usize = 8;
/// How long a stopping member waits for the blocking work of these threads, such as the writes of a received snapshot.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of threads for connections to peers, beside the replica's.
pub fn peer_threads(options: &MemberOptions) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let default = if cores >= MANY_CORES {
        THREADS_WITH_MANY_CORES
    } else {
        0
    };
    options.network.peer_threads.unwrap_or(default)
}

/// Starts a runtime whose tasks all run on one new thread.
pub fn one_thread(name: &str) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(name)
        .enable_all()
        .build()
}

/// The threads for connections to peers. Dropping this value ends them, and blocks.
///
/// Each has its own runtime, because the tasks of a connection wake each other for every message.
pub(crate) struct PeerThreads(Vec<Runtime>);

impl PeerThreads {
    pub(crate) fn start(count: usize) -> io::Result<PeerThreads> {
        let runtimes = (0..count).map(|number| one_thread(&format!("peer-{number}")));
        runtimes.collect::<io::Result<_>>().map(PeerThreads)
    }

    /// Divides the work among these threads. If there are none, it all goes to the thread of the `replica`.
    pub(crate) fn placement(&self, replica: &Handle) -> Placement {
        let mut threads: Vec<Handle> = self.0.iter().map(|runtime| runtime.handle().clone()).collect();
        if threads.is_empty() {
            threads.push(replica.clone());
        }
        // With an odd number, the thread in the middle does both.
        let receivers = &threads[..threads.len().div_ceil(2)];
        let senders = &threads[threads.len() / 2..];
        Placement {
            receivers: receivers.to_vec(),
            senders: Senders(senders.iter().cloned().map(Arc::new).collect()),
        }
    }
}

impl Drop for PeerThreads {
    fn drop(&mut self) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        for runtime in self.0.drain(..) {
            runtime.shutdown_timeout(deadline.saturating_duration_since(Instant::now()));
        }
    }
}

/// The threads of each direction.
pub(crate) struct Placement {
    /// They serve the peer port.
    pub(crate) receivers: Vec<Handle>,
    pub(crate) senders: Senders,
}

/// The threads that send entries and forwarded writes.
pub(crate) struct Senders(Vec<Arc<Handle>>);

impl Senders {
    /// The thread with the fewest peers. The caller counts as one of them until it drops the result.
    pub(super) fn assign(&self) -> Arc<Handle> {
        let least_used = self.0.iter().min_by_key(|thread| Arc::strong_count(thread));
        least_used.expect("there is a sender").clone()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn name_of(thread: &Handle) -> String {
        let asking = thread.spawn(async { std::thread::current().name().unwrap().to_owned() });
        thread.block_on(asking).unwrap()
    }

    #[test]
    fn each_direction_has_a_thread_with_any_count() {
        let replica = one_thread("replica").unwrap();
        for (count, receivers, sender) in [
            (0, &["replica"][..], "replica"),
            (1, &["peer-0"], "peer-0"),
            (4, &["peer-0", "peer-1"], "peer-2"),
        ] {
            let threads = PeerThreads::start(count).unwrap();
            let placement = threads.placement(replica.handle());
            let names: Vec<String> = placement.receivers.iter().map(name_of).collect();
            assert_eq!(names, receivers);
            assert_eq!(name_of(&placement.senders.assign()), sender);
        }
    }

    #[test]
    fn new_peer_gets_the_thread_of_a_removed_one() {
        let replica = one_thread("replica").unwrap();
        let threads = PeerThreads::start(4).unwrap();
        let senders = threads.placement(replica.handle()).senders;
        let (staying, removed) = (senders.assign(), senders.assign());
        assert_eq!([name_of(&staying), name_of(&removed)], ["peer-2", "peer-3"]);
        drop(removed);
        assert_eq!(name_of(&senders.assign()), "peer-3");
    }
}
