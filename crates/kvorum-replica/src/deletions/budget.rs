//! How many bytes of deletions the disks of a quorum can still take.
//!
//! Each voter reports its disk as of an applied index, and the leader subtracts the deletions that it has accepted after that index.
//! A voter without a report is down, and counts like the tightest one that has reported.

use std::collections::{BTreeMap, VecDeque};

use kvorum_model::Revision;
use kvorum_raft::{Configuration, Index, MemberId, Micros, Term};

/// A peer's report counts for this long.
const REPORT_LIFETIME: Micros = 5_000_000;
/// Deleting all keys takes at most this many times the files that hold them.
const ALL_KEYS_FACTOR: u64 = 4;
/// The number of checkpoints that are kept. A voter that is behind all of them counts as having applied no deletion.
const CHECKPOINTS_MAX: usize = 1024;

/// The space that a member's disk has for deletions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskRoom {
    /// The figures include the entries up to this index.
    pub applied: Index,
    /// The bytes that are free once the memtables are flushed.
    pub free_bytes: u64,
    /// The free bytes that deletions should leave to merges, and to the ends of leases.
    pub kept_bytes: u64,
    /// The size of the tables and memtables, which hold all keys.
    pub key_file_bytes: u64,
}

impl DiskRoom {
    /// Whether some deletion may not fit.
    fn is_tight(&self) -> bool {
        self.free_bytes.saturating_sub(self.kept_bytes) / ALL_KEYS_FACTOR <= self.key_file_bytes
    }

    /// Whether the disk has less than the base of its reserve beyond the room of the leases. Half of that base is kept.
    fn is_within_reserve(&self) -> bool {
        self.free_bytes / 2 < self.kept_bytes
    }
}

#[derive(Clone, Copy, Debug)]
struct Report {
    room: DiskRoom,
    expires_at: Micros,
}

/// The log up to `index` has deletions of `spent_bytes` from this term.
#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    index: Index,
    spent_bytes: u64,
}

/// The deletions that this member has accepted as the leader of `term`.
#[derive(Debug, Default)]
struct Account {
    term: Term,
    /// The log up to this index may have deletions of earlier leaders, whose sizes are unknown.
    opened_at: Index,
    spent_bytes: u64,
    checkpoints: VecDeque<Checkpoint>,
    /// The part of `spent_bytes` that no compaction has followed.
    uncompacted_bytes: u64,
    /// The store's revision when the last deletion was accepted.
    revision: Revision,
}

impl Account {
    /// The bytes of further deletions that fit on one disk.
    fn available(&self, room: DiskRoom) -> u64 {
        let passed = self
            .checkpoints
            .iter()
            .rfind(|checkpoint| checkpoint.index <= room.applied);
        let under_way = self.spent_bytes - passed.map_or(0, |checkpoint| checkpoint.spent_bytes);
        let free = room.free_bytes.saturating_sub(under_way);

        // Deleting is the cure for a full disk. So the deletions between two compactions may always take half of the space that
        // was free before them.
        let kept = room.kept_bytes.min(free.midpoint(self.uncompacted_bytes));
        free.saturating_sub(kept)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Budget {
    reports: BTreeMap<MemberId, Report>,
    account: Account,
}

impl Budget {
    pub(super) fn note_own(&mut self, id: MemberId, room: DiskRoom) {
        self.reports.insert(
            id,
            Report {
                room,
                expires_at: Micros::MAX,
            },
        );
    }

    pub(crate) fn note_peer(&mut self, id: MemberId, room: DiskRoom, now: Micros) {
        self.reports.insert(
            id,
            Report {
                room,
                expires_at: now + REPORT_LIFETIME,
            },
        );
    }

    /// Whether the last report of this member proves that its disk is full. The reserve can be larger than a report shows.
    pub(crate) fn shows_full_disk(&self, id: MemberId) -> bool {
        let report = self.reports.get(&id);
        report.is_some_and(|report| report.room.is_within_reserve())
    }

    /// Forgets the reports that have expired, and those of members that do not vote.
    pub(super) fn forget_reports(&mut self, now: Micros, configuration: &Configuration) {
        self.reports
            .retain(|id, report| now < report.expires_at && configuration.is_voter(*id));
    }

    /// The report of member `own`, if the others need it.
    pub(super) fn to_report(&self, own: MemberId) -> Option<DiskRoom> {
        let is_needed = self.reports.values().any(|report| report.room.is_tight());
        is_needed.then_some(self.reports.get(&own)?.room)
    }

    /// This member leads `term`, and all deletions that it has accepted are in its log, which ends at `last`.
    pub(super) fn note_log(&mut self, term: Term, last: Index) {
        let account = &mut self.account;
        if account.term != term {
            *account = Account {
                term,
                opened_at: last,
                ..Account::default()
            };
        }
        let spent_bytes = account.spent_bytes;
        if spent_bytes
            > account
                .checkpoints
                .back()
                .map_or(0, |checkpoint| checkpoint.spent_bytes)
        {
            if account.checkpoints.len() == CHECKPOINTS_MAX {
                account.checkpoints.pop_front();
            }
            account.checkpoints.push_back(Checkpoint {
                index: last,
                spent_bytes,
            });
        }
    }

    pub(super) fn note_compaction(&mut self, revision: Revision) {
        if revision >= self.account.revision {
            self.account.uncompacted_bytes = 0;
        }
    }

    /// Whether each quorum has a tight disk.
    pub(super) fn is_limited(&self, configuration: &Configuration) -> bool {
        self.of_quorum(configuration, |_| 0) == 0
    }

    /// Whether the reports of a quorum include the deletions of earlier leaders.
    pub(super) fn covers_earlier_terms(&self, configuration: &Configuration) -> bool {
        self.of_quorum(configuration, |room| room.applied) >= self.account.opened_at
    }

    /// The bytes of further deletions that a quorum has room for.
    pub(super) fn available(&self, configuration: &Configuration) -> u64 {
        self.of_quorum(configuration, |room| self.account.available(room))
    }

    /// Counts a deletion if it fits, and returns whether it does. `revision` is the store's revision now.
    pub(super) fn spend(&mut self, bytes: u64, revision: Revision, configuration: &Configuration) -> bool {
        if bytes == 0 {
            return true;
        }
        if bytes >= self.available(configuration) {
            return false;
        }
        self.account.spent_bytes += bytes;
        self.account.uncompacted_bytes += bytes;
        self.account.revision = revision;
        true
    }

    /// The highest value that a quorum reaches. Only tight disks limit it.
    fn of_quorum(&self, configuration: &Configuration, value: impl Fn(DiskRoom) -> u64) -> u64 {
        let value = |report: &Report| {
            if report.room.is_tight() {
                value(report.room)
            } else {
                u64::MAX
            }
        };
        let lowest = self.reports.values().map(value).min().unwrap_or(u64::MAX);
        configuration.quorum_value(|id| self.reports.get(&id).map_or(lowest, value))
    }
}
