//! Tracks whether the log's disk and the store's disk are full. Notifies the replica when either becomes full, and when
//! both have space again. Also logs each change, and reports the free space on the log's disk.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvorum_api::metrics::Metrics;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_node::Input;

use crate::threads::inbox::{InputSender, Notice, NoticeSender};

/// How often the replica is told the free space.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of a member that need disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Preallocation of new log segments.
    Log,
    Store,
    /// Writes into preallocated log segments. They can run out of space only on a copy-on-write file system.
    Claimed,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Log | Part::Claimed => "log",
            Part::Store => "store",
        })
    }
}

/// The free space that the log or the store needs to recover from a full disk.
pub(crate) struct Need {
    /// An upper bound on the free bytes needed.
    pub(crate) bytes: u64,
    /// The directory on the full disk.
    pub(crate) dir: PathBuf,
}

impl Need {
    fn disk_full_message(&self, part: Part) -> String {
        format!(
            "the {part}'s disk is full: {} must be free in {}; writes are refused until then",
            mebibytes(self.bytes),
            self.dir.display()
        )
    }
}

/// Tracks for each [`Part`] whether its disk is full.
pub(crate) struct SpaceWatch {
    needs: [Need; 2],
    full: Mutex<[bool; 3]>,
    inbox: InputSender,
}

impl SpaceWatch {
    /// Starts with the assumption that all disks have space.
    pub(crate) fn new(log: Need, store: Need, inbox: InputSender) -> Self {
        SpaceWatch {
            needs: [log, store],
            full: Mutex::default(),
            inbox,
        }
    }

    /// Reports that a part's disk is full, or has space again.
    pub(crate) fn report(&self, part: Part, full: bool) {
        let mut parts = self.full.lock().expect("no panic while held");
        let before = parts.contains(&true);
        let was_full = std::mem::replace(&mut parts[part as usize], full);
        if full && !was_full {
            let [log, store] = &self.needs;
            let need = match part {
                Part::Log | Part::Claimed => log,
                Part::Store => store,
            };
            tracing::error!("{}", need.disk_full_message(part));
        } else if was_full && !full {
            tracing::info!("the {part}'s disk has space again");
        }
        let exhausted = parts.contains(&true);
        if exhausted != before {
            // Sent while the lock is held, so that the replica receives the changes in order.
            (self.inbox)(Input::Space { exhausted });
        }
    }
}

/// Tells the replica the free space in `log_dir` and the size of the store, until the runtime stops.
pub(crate) async fn report_free_space(
    log_dir: PathBuf,
    replica: ReplicaHandle,
    metrics: Arc<Metrics>,
    notices: NoticeSender,
) {
    loop {
        let dir = log_dir.clone();
        let found = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&dir)).await;
        // If the free space is unknown, the log stays within its limit.
        let disk = found.ok().and_then(Result::ok);
        let free_bytes = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        metrics
            .activity()
            .disk_free_bytes
            .store(free_bytes, Ordering::Relaxed);
        notices(Notice::Space {
            free_bytes,
            store_bytes: replica.store_metrics().disk_bytes,
        });
        tokio::time::sleep(FREE_SPACE_INTERVAL).await;
    }
}

/// A readable size in MiB, rounded up.
pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    fn need(dir: &str) -> Need {
        Need {
            bytes: 32 << 20,
            dir: dir.into(),
        }
    }

    #[test]
    fn the_operator_hears_how_much_and_where() {
        let reported = need("/data/log").disk_full_message(Part::Log);
        assert!(
            reported.starts_with("the log's disk is full: 32 MiB must be free in /data/log;"),
            "{reported}"
        );
    }

    #[test]
    fn both_parts_must_have_space() {
        let (sender, reported) = mpsc::channel();
        let inbox: InputSender = Arc::new(move |input| {
            let Input::Space { exhausted } = input else {
                panic!("nothing else is told")
            };
            sender.send(exhausted).expect("the test listens");
        });
        let watch = SpaceWatch::new(need("/data/log"), need("/data/store"), inbox);
        for (part, full) in [
            (Part::Log, false),
            (Part::Log, true),
            (Part::Store, true),
            (Part::Log, false),
            (Part::Store, false),
        ] {
            watch.report(part, full);
        }
        assert_eq!(reported.try_iter().collect::<Vec<_>>(), [true, false]);
    }
}
