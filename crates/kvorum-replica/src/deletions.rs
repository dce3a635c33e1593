//! The leader refuses a deletion that a quorum has no disk space for, before it enters the log.
//!
//! A deletion frees nothing until it is compacted, and first writes all of its keys again. A committed deletion that does not fit
//! would hold up the very compaction that frees the space. [`budget`] decides what fits; this module applies that to the writes.
//!
//! - While all voters could delete all keys, no report is sent. While a quorum could, no write is examined.
//! - The size of a range is known only to the store, so the runtime measures it. Later writes wait meanwhile, and keep their order.
//! - Compactions and the ends of leases are never refused.

mod budget;

use bytes::Bytes;
use kvorum_model::{Command, LogEntry, Once, Origin};
use kvorum_mvcc::{ReadView, Store, deletion_size};
use kvorum_raft::Micros;
use rustc_hash::FxHashMap;

use self::budget::Budget;
pub use self::budget::DiskRoom;
use crate::interface::WriteFailure;
use crate::replica::{Context, Replica};
use crate::wire::{Refusal, TermBody};
use crate::writes::Gathered;

/// How often the voters report their disks to each other, while one of the disks is tight.
const REPORT_INTERVAL: Micros = 200_000;
/// A deletion that is not measured in this time is refused, so that the writes behind it go on.
const MEASURE_PATIENCE: Micros = 3_000_000;
/// The size of a deletion that could not be measured to its end.
const TOO_LARGE: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(crate) struct Deletions {
    pub(crate) budget: Budget,
    /// Whether this member leads, and a quorum may lack the room for a deletion.
    is_examining: bool,
    report_at: Micros,
    measuring: Option<Measuring>,
    measured: Measured,
}

/// The gathered writes wait for the size of a range.
#[derive(Clone, Copy, Debug)]
struct Measuring {
    since: Micros,
    is_requested: bool,
}

/// Commands that delete ranges, and wait for [`Input::Measured`](crate::Input::Measured).
#[derive(Debug)]
pub struct Unmeasured {
    commands: Vec<(Origin, Command)>,
    bytes_max: u64,
}

/// The disk space that each of the [`Unmeasured`] commands needs.
#[derive(Debug, Default)]
pub struct Measured(FxHashMap<Origin, u64>);

impl Unmeasured {
    /// Walks over the keys of the ranges, which may take long.
    pub fn measure<S: Store>(self, view: &ReadView<S>) -> Measured {
        let sizes = self.commands.iter().map(|(origin, command)| {
            let bytes = deletion_size::command_bytes(command, &|range| {
                deletion_size::range_bytes(view, range, self.bytes_max)
            });
            (*origin, bytes.unwrap_or(TOO_LARGE))
        });
        Measured(sizes.collect())
    }
}

impl Deletions {
    /// Whether the gathered writes wait for a measurement.
    pub(crate) fn is_measuring(&self) -> bool {
        self.measuring.is_some()
    }

    /// The disk space for the deletions of an encoded command, or `None` if it must be measured first. Also notes compactions.
    fn examine(&mut self, encoded: &Bytes) -> Option<u64> {
        let Some((origin, command)) = decode(encoded) else {
            return Some(0);
        };
        if let Command::Compact(revision) = command {
            self.budget.note_compaction(revision);
        }
        bytes_without_ranges(&command).or_else(|| self.measured.0.get(&origin).copied())
    }
}

impl Replica {
    /// The runtime has measured the store's disk. If no runtime reports this, no deletion is refused.
    pub fn note_room(&mut self, room: DiskRoom) {
        self.deletions.budget.note_own(self.options.raft.id, room);
    }

    /// The commands that the runtime must measure now. A runtime that calls [`Replica::note_room`] calls this after its steps.
    pub fn take_unmeasured(&mut self) -> Option<Unmeasured> {
        let measuring = self.deletions.measuring.as_mut()?;
        let configuration = self.raft.latest_configuration();
        if measuring.is_requested || !self.deletions.budget.covers_earlier_terms(configuration) {
            return None;
        }
        measuring.is_requested = true;
        Some(Unmeasured {
            commands: self.range_deletions().collect(),
            bytes_max: self.deletions.budget.available(configuration),
        })
    }

    pub(crate) fn end_measuring(&mut self, context: &mut Context<'_>, measured: Measured) {
        self.deletions.measured = measured;
        self.deletions.measuring = None;
        self.propose_gathered(context);
    }

    /// The gathered commands that delete a range.
    fn range_deletions(&self) -> impl Iterator<Item = (Origin, Command)> {
        let commands = self.writes.gathered.iter().flat_map(Gathered::commands);
        commands
            .filter_map(decode)
            .filter(|(_, command)| bytes_without_ranges(command).is_none())
    }

    /// Takes the next gathered writes, and refuses the deletions among them that do not fit. Returns `None` if a forward was
    /// refused, or if the writes must wait for a measurement.
    pub(crate) fn take_fitting(&mut self, context: &mut Context<'_>) -> Option<Gathered> {
        if !self.deletions.is_examining {
            return self.writes.gathered.pop_front();
        }
        let commands = self.writes.gathered.front()?.commands();
        let sizes: Option<Vec<u64>> = commands.map(|command| self.deletions.examine(command)).collect();
        let Some(sizes) = sizes else {
            self.deletions.measuring = Some(Measuring {
                since: self.now,
                is_requested: false,
            });
            return None;
        };

        let configuration = self.raft.latest_configuration();
        let mut fits = |bytes| self.deletions.budget.spend(bytes, self.revision, configuration);
        let mut sizes = sizes.into_iter();
        let mut next = self.writes.gathered.pop_front()?;
        match &mut next {
            Gathered::Local(proposals) => {
                let refused = proposals.extract_if(.., |_| !sizes.next().is_some_and(&mut fits));
                context.fail(
                    refused.map(|proposal| proposal.seq).collect(),
                    WriteFailure::NoSpace,
                );
            }
            // A forward is appended as a whole. After a refusal, its sender forwards the writes one by one.
            Gathered::Peer { member, id, .. } => {
                if !fits(sizes.fold(0, u64::saturating_add)) {
                    context.refuse_forward(*member, *id, Refusal::NoSpace);
                    return None;
                }
            }
        }
        Some(next)
    }

    /// Decides whether writes are examined. Called at each sweep, and when the role changes.
    pub(crate) fn follow_disks(&mut self) {
        let configuration = self.raft.latest_configuration();
        let budget = &mut self.deletions.budget;
        budget.forget_reports(self.now, configuration);
        if self.raft.is_leader() {
            budget.note_log(self.raft.term(), self.raft.last().index);
        }
        self.deletions.is_examining = self.raft.is_leader() && budget.is_limited(configuration);
    }

    /// Ends a measurement that takes too long, and reports this member's disk. Called at each sweep.
    pub(crate) fn refresh_deletions(&mut self, context: &mut Context<'_>) {
        self.follow_disks();
        if let Some(measuring) = self.deletions.measuring
            && self.now >= measuring.since + MEASURE_PATIENCE
        {
            let refused = self
                .range_deletions()
                .map(|(origin, _)| (origin, TOO_LARGE))
                .collect();
            self.end_measuring(context, Measured(refused));
        }

        // All voters get the report, so that a new leader knows the disks before its first write.
        if self.now >= self.deletions.report_at
            && let Some(room) = self.deletions.budget.to_report(self.id())
        {
            self.deletions.report_at = self.now + REPORT_INTERVAL;
            for member in self.raft.latest_configuration().members() {
                if member != self.id() && self.raft.latest_configuration().is_voter(member) {
                    context.send_in_term(member, self.raft.term(), TermBody::Room(room));
                }
            }
        }
    }
}

/// `None` for an entry whose command cannot run: one that is malformed, or that only asks for the outcome under its idempotency key.
fn decode(encoded: &Bytes) -> Option<(Origin, Command)> {
    let entry = LogEntry::decode(encoded.clone()).ok()?;
    let only_asks = matches!(entry.once, Some(Once::Key(key)) if key.keys_max == 0);
    (!only_asks).then_some((entry.origin, entry.command))
}

/// The disk space for the deletions of a command, unless it deletes a range.
fn bytes_without_ranges(command: &Command) -> Option<u64> {
    deletion_size::command_bytes(command, &|_| None)
}
