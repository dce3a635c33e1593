//! Refuses a start with too few file descriptors. The member would otherwise stop later, in a flush or a merge.

use kvorum_datadir::StartError;
use kvorum_datadir::placement::log_dir;
use kvorum_options::MemberOptions;
use rustix::process::{Resource, getrlimit};

/// Listeners, locks, directories, and the event loops other than those of the workers.
const FIXED: u64 = 36;
/// The event loop of one worker.
const PER_WORKER: u64 = 4;
/// The inputs and outputs of a merge and a flush, and the few files that a store keeps open under a low limit.
const STORE: u64 = 32;
/// The peers of a small cluster, and a few clients.
const CONNECTIONS: u64 = 32;
/// The log keeps each segment open. A log of the default size has fewer files than this.
const LOG_MIN: u64 = 20;

/// `workers` is the number of threads for clients and for peers.
pub(crate) fn require_enough(options: &MemberOptions, workers: usize) -> Result<(), StartError> {
    let log_files = std::fs::read_dir(log_dir(options)).map_or(0, Iterator::count) as u64;
    let needed = FIXED + PER_WORKER * workers as u64 + STORE + CONNECTIONS + log_files.max(LOG_MIN);
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < needed => Err(StartError::Other(format!(
            "the limit of open files is {limit}, but this member needs at least {needed}, and one more for each further \
             client; raise the limit (ulimit -n, LimitNOFILE=)"
        ))),
        _ => Ok(()),
    }
}
