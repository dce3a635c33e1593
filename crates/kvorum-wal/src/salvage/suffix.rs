//! What the frames after the last damage prove about a log.
//!
//! A lost frame may have held anything: entries, a truncation, a reset or a vote. So earlier frames prove nothing about the
//! entries. Later records do: a head, a reset, a truncation and an entry each show that the log had no entry from some index on.
//! All entries from that index on are therefore in the suffix.

use std::sync::{Arc, RwLock};

use super::SalvageError;
use crate::disk::Disk;
use crate::format::{FRAME_HEADER_BYTES, NUMBER_MAX, PAGE_BYTES, Record};
use crate::frames::Frame;
use crate::index::{Change, Changes, Index};
use crate::segments::SegmentFile;
use crate::state::LogState;
use crate::vote::{FoundVote, VoteFile};
use crate::{Base, HardState, VoteCopy, WalReader};

/// An unbroken sequence of frames.
pub struct Suffix<F> {
    /// The number of the last batch.
    batch: Option<u64>,
    extent: Option<Extent>,
    index: Index<F>,
    /// The newest term and vote in any valid frame, also before the suffix.
    hard_state: HardState,
    /// Whether `hard_state` comes from the suffix.
    has_hard_state: bool,
    /// The newest base in any valid frame, also before the suffix.
    base: Base,
    /// Whether `base` comes from the suffix.
    has_base: bool,
    /// The highest term of an entry in any valid frame.
    entry_term: u64,
    commit_mark: u64,
}

/// The suffix holds the entries `first..next`, and the log has no later ones.
#[derive(Clone, Copy)]
struct Extent {
    first: u64,
    next: u64,
}

/// The log from the store's last entry on.
pub struct Proven<D: Disk> {
    pub state: LogState,
    pub reader: WalReader<D>,
    /// The number of the last batch.
    pub batch: u64,
}

impl<F> Suffix<F> {
    pub fn new() -> Suffix<F> {
        Suffix {
            batch: None,
            extent: None,
            index: Index::new(),
            hard_state: HardState::default(),
            has_hard_state: false,
            base: Base::default(),
            has_base: false,
            entry_term: 0,
            commit_mark: 0,
        }
    }

    /// Forgets all that a lost frame may have changed.
    pub fn restart(&mut self) {
        self.batch = None;
        self.extent = None;
        self.index = Index::new();
        self.has_hard_state = false;
        self.has_base = false;
    }

    /// Adds the next frame. Valid frames that contradict each other are an error, because bad bits do not explain them.
    pub fn add(&mut self, segment: &Arc<SegmentFile<F>>, frame: &Frame) -> Result<(), &'static str> {
        let header = frame.header;
        if header.batch > NUMBER_MAX || self.batch.is_some_and(|batch| batch + 1 != header.batch) {
            return Err("a batch is out of order");
        }
        let mut changes = Changes::default();
        for (record, at, bytes) in frame.records(frame.offset == PAGE_BYTES, segment.checksum_seed)? {
            match record {
                Record::Head(head) => {
                    self.continue_at(head.next_index)?;
                    self.set_hard_state(head.hard_state);
                    self.set_base(head.base);
                }
                Record::HardState(hard_state) => self.set_hard_state(hard_state),
                Record::Purge(base) => self.set_base(base),
                Record::Reset(base) => {
                    self.extent = None;
                    self.continue_at(base.index + 1)?;
                    changes.push(Change::Reset {
                        base_index: base.index,
                    });
                    self.set_base(base);
                }
                Record::Truncate(0) => return Err("a truncation begins at entry 0"),
                Record::Truncate(from) => {
                    let extent = self.extent.get_or_insert(Extent {
                        first: from,
                        next: from,
                    });
                    extent.first = extent.first.min(from);
                    extent.next = extent.next.min(from);
                    changes.push(Change::Truncate { from });
                }
                Record::Entry(entry) => {
                    self.continue_at(entry.index)?.next += 1;
                    self.entry_term = self.entry_term.max(entry.term);
                    let offset = frame.offset + (FRAME_HEADER_BYTES + at) as u64;
                    changes.entry(entry.index, header.segment, offset, bytes);
                }
            }
        }
        self.index.keep(segment.clone(), frame.offset + header.span());
        self.index.apply(&changes);
        self.batch = Some(header.batch);
        self.commit_mark = header.commit_mark;
        Ok(())
    }

    fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
        self.has_hard_state = true;
    }

    fn set_base(&mut self, base: Base) {
        self.base = base;
        self.has_base = true;
    }

    /// Whether the suffix proves that the log still has entries from earlier frames below this index.
    pub fn needs_entries_before(&self, index: u64) -> bool {
        let first = self.base.index + 1;
        self.has_base && first < index && self.extent.is_some_and(|extent| first < extent.first)
    }

    /// Notes that the next entry of the log has the index `next`.
    fn continue_at(&mut self, next: u64) -> Result<&mut Extent, &'static str> {
        let extent = self.extent.get_or_insert(Extent { first: next, next });
        if extent.next != next || next > NUMBER_MAX {
            return Err("an entry is out of order");
        }
        Ok(extent)
    }

    /// Checks that this suffix, which reaches the log's end, continues a store whose last entry is `stored`.
    pub fn prove<D: Disk<File = F>>(
        self,
        stored: &Base,
        vote: &VoteFile,
        found_vote: &FoundVote,
    ) -> Result<Proven<D>, SalvageError> {
        let needed = |why: String| Err(SalvageError::Needed(why));
        let (Some(batch), Some(Extent { first, next })) = (self.batch, self.extent) else {
            return needed("the damage may hide the newest entries".to_owned());
        };
        let intact_from = first.max(self.base.index + 1);
        if intact_from > stored.index + 1 {
            return needed(format!(
                "the store ends at entry {}, and the log is intact only from entry {intact_from} on",
                stored.index
            ));
        }
        if next <= stored.index.max(self.commit_mark) {
            return needed("the log ends before its last committed entry".to_owned());
        }
        let hard_state = self.prove_hard_state(stored, vote, found_vote)?;

        // The store may come from a snapshot that was about to replace these entries. They continue it if the log has its
        // last entry, or has committed that index.
        let reader = WalReader::<D> {
            index: Arc::new(RwLock::new(self.index)),
        };
        let continues = if stored.index == self.base.index {
            stored.term == self.base.term
        } else if stored.index >= first {
            reader.read(stored.index, stored.index, 0)?[0].term == stored.term
        } else {
            stored.index <= self.commit_mark
        };
        if !continues {
            return needed(format!(
                "the log does not confirm the store's last entry, {}",
                stored.index
            ));
        }
        let state = LogState {
            hard_state,
            base: stored.clone(),
            last_index: next - 1,
            commit_mark: self.commit_mark,
        };
        Ok(Proven { state, reader, batch })
    }

    fn prove_hard_state(
        &self,
        stored: &Base,
        vote: &VoteFile,
        found: &FoundVote,
    ) -> Result<HardState, SalvageError> {
        let compared = vote.compare(self.hard_state, found);
        if self.has_hard_state {
            compared?;
            return Ok(self.hard_state);
        }

        // The vote file is durable before the next batch is written, so it has every vote of a lost frame. It must still fit
        // the rest: a file with a lower term is an old copy, and a higher term may mean that the log has also lost its end.
        let known = self.hard_state;
        let term = known.term.max(self.entry_term).max(stored.term);
        if let FoundVote::Valid(file) = *found
            && file.term == term
            && (compared == Ok(VoteCopy::Agreed) || file.term > known.term || known.vote == 0)
        {
            return Ok(file);
        }
        Err(SalvageError::Needed(
            "the damage may hide a vote, and the file `vote` is missing, damaged or does not fit the log"
                .to_owned(),
        ))
    }
}
