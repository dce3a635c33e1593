//! Tracks whether the log's disk and the store's disk are full. Notifies the replica when either becomes full, and when
//! both have space again. Also logs each change.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use kvorum_node::Input;

use super::free::Free;
use super::reserve::Reserve;
use crate::threads::inbox::InputSender;

/// The parts of a member that need disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Preallocation of new log segments.
    Log,
    Store,
    /// Writes into preallocated log segments. They can run out of space only on a copy-on-write file system.
    Claimed,
    /// The store can still write, but only into its reserve.
    Reserve,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Log | Part::Claimed => "log",
            Part::Store | Part::Reserve => "store",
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
    fn disk_full_message(&self, part: Part, shortage: Shortage) -> String {
        format!("the {part}'s disk is full: {}", self.remedy(shortage))
    }

    fn remedy(&self, shortage: Shortage) -> String {
        let advice = match shortage {
            Shortage::Bytes => "delete keys and run `kvorum compact REVISION`, or add space",
            Shortage::Reserve => {
                "the reserve is used up, so deleting keys may free nothing: add space, or use `kvorum member replace NAME`"
            }
            Shortage::Quota { shown_bytes } => {
                return format!(
                    "the file system refuses writes to {} although it shows {} as free; raise its quota for this user, project or \
                     subvolume, or on btrfs make room for metadata; deleting keys may fail until then",
                    self.dir.display(),
                    mebibytes(shown_bytes)
                );
            }
            Shortage::Inodes => {
                return format!(
                    "{} has run out of inodes; writes are refused until other files are removed from its disk",
                    self.dir.display()
                );
            }
        };
        format!(
            "{} must be free in {}; writes are refused until then; {advice}",
            mebibytes(self.bytes),
            self.dir.display()
        )
    }
}

/// What a full disk lacks. Nobody shall delete keys in vain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    Bytes,
    /// The store cannot flush, so deletions do not reach its files.
    Reserve,
    Inodes,
    /// The file system has a limit that its free space does not show, so no reserve was kept.
    Quota {
        shown_bytes: u64,
    },
}

/// Below this, not even the flush of a few deletions is sure to fit.
const USABLE_BYTES_MIN: u64 = 1 << 20;

impl Shortage {
    fn of(part: Part, free: Option<Free>, need: &Need, is_store_stuck: bool) -> Shortage {
        match free {
            Some(free) if free.has_few_inodes() && free.bytes >= need.bytes => Shortage::Inodes,
            Some(free) if free.bytes >= need.bytes && part != Part::Reserve => Shortage::Quota {
                shown_bytes: free.bytes,
            },
            Some(free) if free.bytes < USABLE_BYTES_MIN => Shortage::Reserve,
            _ if is_store_stuck => Shortage::Reserve,
            _ => Shortage::Bytes,
        }
    }
}

/// Tracks for each [`Part`] whether its disk is full.
pub(crate) struct SpaceWatch {
    log: Need,
    store: Need,
    is_one_disk: bool,
    full: Mutex<[bool; 4]>,
    reserve: Mutex<Reserve>,
    inbox: InputSender,
}

impl SpaceWatch {
    /// Starts with the assumption that all disks have space.
    pub(crate) fn new(log: Need, store: Need, inbox: InputSender) -> Self {
        SpaceWatch {
            is_one_disk: kvorum_backup::share_space(&log.dir, &store.dir),
            log,
            store,
            reserve: Mutex::default(),
            full: Mutex::default(),
            inbox,
        }
    }

    pub(crate) fn log_dir(&self) -> &Path {
        &self.log.dir
    }

    pub(crate) fn store_dir(&self) -> &Path {
        &self.store.dir
    }

    pub(crate) fn is_one_disk(&self) -> bool {
        self.is_one_disk
    }

    pub(crate) fn reserve(&self) -> Reserve {
        *self.reserve.lock().expect("no panic while held")
    }

    /// A part whose disk is full. The store comes first.
    fn full_part(&self) -> Option<Part> {
        let full = *self.full.lock().expect("no panic while held");
        [Part::Reserve, Part::Store, Part::Log, Part::Claimed]
            .into_iter()
            .find(|part| full[*part as usize])
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full_part().is_some()
    }

    /// Whether the log cannot claim its next segment.
    pub(crate) fn is_log_full(&self) -> bool {
        self.full.lock().expect("no panic while held")[Part::Log as usize]
    }

    /// Whether log and store get the space that they ask for, if only from the reserve.
    pub(crate) fn is_writable(&self) -> bool {
        let full = *self.full.lock().expect("no panic while held");
        [Part::Store, Part::Log, Part::Claimed]
            .into_iter()
            .all(|part| !full[part as usize])
    }

    /// Whether writes wait for space that the store could give back.
    pub(crate) fn is_store_disk_full(&self) -> bool {
        self.full_part()
            .is_some_and(|part| self.is_one_disk || matches!(part, Part::Reserve | Part::Store))
    }

    /// What ends the lack of space, if a disk is full.
    pub(crate) fn remedy(&self) -> Option<String> {
        let part = self.full_part()?;
        let need = self.need(part);
        let is_store_stuck = self.full.lock().expect("no panic while held")[Part::Store as usize];
        Some(need.remedy(Shortage::of(part, Free::of(&need.dir), &need, is_store_stuck)))
    }

    fn need(&self, part: Part) -> Need {
        match part {
            Part::Log | Part::Claimed => Need {
                bytes: self.log.bytes + self.log_floor(),
                dir: self.log.dir.clone(),
            },
            Part::Store | Part::Reserve => Need {
                bytes: self.store.bytes + self.reserve().resumes_at(),
                dir: self.store.dir.clone(),
            },
        }
    }

    fn log_floor(&self) -> u64 {
        if self.is_one_disk {
            self.reserve().log_floor
        } else {
            0
        }
    }

    /// Whether a new file of the log leaves the store enough of its reserve. The small file of the vote always does.
    pub(crate) fn lets_log_claim(&self, bytes: u64) -> bool {
        bytes < self.log.bytes
            || Free::of(&self.log.dir).is_none_or(|free| free.bytes >= bytes + self.log_floor())
    }

    /// Whether the store lacks the part of its reserve that the log must leave to it. A start can cause that, because the log claims a
    /// new segment before the size of the store is known.
    pub(crate) fn needs_log_spare(&self) -> bool {
        self.is_full() && Free::of(&self.log.dir).is_some_and(|free| free.bytes < self.log_floor())
    }

    pub(crate) fn report_reserve(&self, reserve: Reserve) {
        *self.reserve.lock().expect("no panic while held") = reserve;
        self.report(Part::Reserve, reserve.is_reached);
    }

    /// Reports that a part's disk is full, or has space again.
    pub(crate) fn report(&self, part: Part, full: bool) {
        let mut parts = self.full.lock().expect("no panic while held");
        let before = parts.contains(&true);
        let was_full = std::mem::replace(&mut parts[part as usize], full);
        if full && !was_full {
            let need = self.need(part);
            let shortage = Shortage::of(part, Free::of(&need.dir), &need, parts[Part::Store as usize]);
            tracing::error!("{}", need.disk_full_message(part, shortage));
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
        let reported = need("/data/log").disk_full_message(Part::Log, Shortage::Bytes);
        assert!(
            reported.starts_with("the log's disk is full: 32 MiB must be free in /data/log;"),
            "{reported}"
        );
    }

    #[test]
    fn deleting_keys_is_advised_only_where_it_helps() {
        let remedy = |mib: u64, inodes, is_store_stuck| {
            let free = Free {
                bytes: mib << 20,
                inodes,
                inodes_max: 1000,
            };
            let need = need("/data");
            need.remedy(Shortage::of(Part::Log, Some(free), &need, is_store_stuck))
        };
        assert!(remedy(20, 50, false).contains("delete keys"));
        assert!(remedy(8, 500, true).contains("the reserve is used up"));
        assert!(remedy(0, 500, false).contains("the reserve is used up"));
        assert!(remedy(2000, 500, false).contains("raise its quota"));
        assert!(remedy(2000, 0, true).contains("out of inodes"));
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
