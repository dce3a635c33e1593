//! Tracks whether the log's disk and the store's disk are full. Notifies the replica when either becomes full, and when
//! both have space again. Also logs each change.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use kvorum_replica::Input;
use kvorum_replica::space::{Disks, FullParts, Part, Reserve};

use super::free::Free;
use crate::InputSender;

/// The free space that the log or the store needs to recover from a full disk.
pub struct Need {
    /// An upper bound on the free bytes needed.
    pub bytes: u64,
    /// The directory on the full disk.
    pub dir: PathBuf,
}

impl Need {
    fn disk_full_message(&self, part: Part, shortage: Shortage) -> String {
        format!("the {part}'s disk is full: {}", self.remedy(shortage))
    }

    fn remedy(&self, shortage: Shortage) -> String {
        let advice = match shortage {
            Shortage::Bytes => "delete keys and run `kvorum compact REVISION`, or add space",
            Shortage::Reserve => "the reserve is used up, so deleting keys may free nothing: add space",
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
pub struct SpaceWatch {
    log: Need,
    store: Need,
    is_one_disk: bool,
    full: Mutex<FullParts>,
    reserve: Mutex<Reserve>,
    log_stats: Mutex<kvorum_wal::Stats>,
    inbox: InputSender,
}

impl SpaceWatch {
    /// Starts with the assumption that all disks have space.
    pub fn new(log: Need, store: Need, inbox: InputSender) -> Self {
        SpaceWatch {
            is_one_disk: kvorum_backup::share_space(&log.dir, &store.dir),
            log,
            store,
            reserve: Mutex::default(),
            log_stats: Mutex::default(),
            full: Mutex::default(),
            inbox,
        }
    }

    pub fn log_dir(&self) -> &Path {
        &self.log.dir
    }

    pub fn store_dir(&self) -> &Path {
        &self.store.dir
    }

    pub fn reserve(&self) -> Reserve {
        *self.reserve.lock().expect("no panic while held")
    }

    /// Whether the log cannot claim its next segment.
    pub fn is_log_full(&self) -> bool {
        self.full_parts().contains(Part::Log)
    }

    /// What ends the lack of space, if a disk is full.
    pub fn remedy(&self) -> Option<String> {
        let full = self.full_parts();
        let part = full.first()?;
        let need = self.need(part);
        let shortage = self.shortage(part, &need, full);
        let bytes = need.bytes + self.missing_spare_bytes(part, full);
        Some(Need { bytes, ..need }.remedy(shortage))
    }

    /// The space that the log takes for its spares before writes resume, beyond the [`Need`] of this part.
    fn missing_spare_bytes(&self, part: Part, full: FullParts) -> u64 {
        let spares = self.log_stats.lock().expect("no panic while held").spare_segments;
        let wanted = kvorum_wal::Options::default().spare_segments_min as u64 + 1;
        let missing = match part {
            Part::Log => wanted.saturating_sub(spares + 1),
            _ if self.is_one_disk && full.contains(Part::Log) => wanted.saturating_sub(spares),
            _ => 0,
        };
        missing * self.log.bytes
    }

    fn shortage(&self, part: Part, need: &Need, full: FullParts) -> Shortage {
        // The store reports a full disk only when all of its memtables are taken. Its flushes fail long before that.
        let unwritten_bytes = self.reserve().unwritten_bytes;
        let cannot_flush = unwritten_bytes > self.store.bytes
            && self.free_bytes().is_some_and(|free| free < self.store.bytes);
        Shortage::of(
            part,
            Free::of(&need.dir),
            need,
            cannot_flush || full.contains(Part::Store),
        )
    }

    fn need(&self, part: Part) -> Need {
        match part {
            Part::Log | Part::Claimed => Need {
                bytes: self.log.bytes + self.log_floor(),
                dir: self.log.dir.clone(),
            },
            Part::Store | Part::Reserve => Need {
                bytes: self.store.bytes.max(self.reserve().unwritten_bytes) + self.reserve().resumes_at(),
                dir: self.store.dir.clone(),
            },
        }
    }

    /// Notes the size of the log, which decides how much of the reserve it may take.
    pub fn note_log(&self, stats: kvorum_wal::Stats) {
        *self.log_stats.lock().expect("no panic while held") = stats;
    }

    fn log_floor(&self) -> u64 {
        if self.is_one_disk {
            self.reserve()
                .floor_of(&self.log_stats.lock().expect("no panic while held"))
        } else {
            0
        }
    }

    /// Whether a new file of the log leaves the store enough of its reserve. The small file of the vote always does.
    pub(crate) fn lets_log_claim(&self, bytes: u64) -> bool {
        bytes < self.log.bytes
            || Free::of(&self.log.dir).is_none_or(|free| free.bytes >= bytes + self.log_floor())
    }

    /// The free space, if log and store share a disk, and it is full.
    pub fn contested_bytes(&self) -> Option<u64> {
        if !self.is_one_disk || !self.full_parts().any() {
            return None;
        }
        Free::of(&self.log.dir).map(|free| free.bytes)
    }
}

impl Disks for SpaceWatch {
    fn free_bytes(&self) -> Option<u64> {
        Free::of(&self.store.dir).map(|free| free.bytes)
    }

    fn is_one_disk(&self) -> bool {
        self.is_one_disk
    }

    fn full_parts(&self) -> FullParts {
        *self.full.lock().expect("no panic while held")
    }

    fn set_reserve(&self, reserve: Reserve) {
        *self.reserve.lock().expect("no panic while held") = reserve;
    }

    fn report(&self, part: Part, full: bool) {
        let mut parts = self.full.lock().expect("no panic while held");
        let before = parts.any();
        let was_full = parts.contains(part);
        parts.set(part, full);
        if full && !was_full {
            let need = self.need(part);
            let shortage = self.shortage(part, &need, *parts);
            tracing::error!("{}", need.disk_full_message(part, shortage));
        } else if was_full && !full {
            tracing::info!("the {part}'s disk has space again");
        }
        let exhausted = parts.any();
        if exhausted != before {
            // Sent while the lock is held, so that the replica receives the changes in order.
            (self.inbox)(Input::Space { exhausted });
        }
    }
}

/// A readable size in MiB, rounded up.
pub fn mebibytes(bytes: u64) -> String {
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
