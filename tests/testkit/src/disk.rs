//! What survives a crash of a modelled member: its log, as `Persist` effects describe it, and its state machine as of the last
//! flush. Writes are carried out in order, each whole or not at all.

use kvorum_raft::{
    ConfigEntry, ENTRY_OVERHEAD_BYTES, Entry, EntryKind, HardState, Index, LogId, Persist, Restored,
    SnapshotMeta, Term,
};

/// An effect of the core that no correct core has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Misuse {
    /// The term or the base would go back, or the vote would change within a term.
    WentBack,
    /// The entries do not continue the log, or have terms that they cannot have.
    BadEntries,
    /// The commit mark is above the last entry.
    CommitMarkAboveLog,
    /// The log would lose entries that are not durable.
    PurgedWhatIsNotDurable,
    /// The entry is not the one after the last that was applied.
    AppliedOutOfOrder,
}

fn check(holds: bool, misuse: Misuse) -> Result<(), Misuse> {
    if holds { Ok(()) } else { Err(misuse) }
}

/// The log on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    /// Term and vote.
    pub hard_state: HardState,
    /// What the log continues.
    pub base: SnapshotMeta,
    /// The entries above the base.
    pub entries: Vec<Entry>,
    /// The highest index that is known to be committed.
    pub mark: Index,
}

impl Disk {
    /// The last entry, or the base.
    pub fn last(&self) -> LogId {
        self.entries.last().map_or(self.base.last, |entry| LogId {
            term: entry.term,
            index: entry.index,
        })
    }

    /// The term of an entry or of the base.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.last.index {
            return Some(self.base.last.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// The entry at `index`.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let at = index.checked_sub(self.entries.first()?.index)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Carries out a write.
    pub fn write(&mut self, write: &Persist) -> Result<(), Misuse> {
        if let Some(next) = write.hard_state {
            let now = self.hard_state;
            let votes_twice = next.term == now.term && now.vote != 0 && next.vote != now.vote;
            check(next.term >= now.term && !votes_twice, Misuse::WentBack)?;
            self.hard_state = next;
        }
        if let Some(snapshot) = &write.snapshot {
            check(snapshot.last.index >= self.base.last.index, Misuse::WentBack)?;
            self.entries.retain(|entry| entry.index > snapshot.last.index);
            self.base = snapshot.clone();
        }
        if let Some(from) = write.truncate_from {
            check(from > self.base.last.index, Misuse::WentBack)?;
            self.entries.retain(|entry| entry.index < from);
        }
        for entry in &write.entries {
            let last = self.last();
            let terms = last.term..=self.hard_state.term;
            check(
                entry.index == last.index + 1 && terms.contains(&entry.term),
                Misuse::BadEntries,
            )?;
            self.entries.push(entry.clone());
        }
        let begins = self.entries.first().map(|entry| entry.index);
        check(
            begins.is_none_or(|index| index == self.base.last.index + 1),
            Misuse::BadEntries,
        )?;
        check(write.commit_mark <= self.last().index, Misuse::CommitMarkAboveLog)?;
        self.mark = self.mark.max(write.commit_mark);
        Ok(())
    }

    /// Removes the entries up to `meta`, which the state machine holds.
    pub fn purge(&mut self, meta: &SnapshotMeta) -> Result<(), Misuse> {
        check(
            self.term_at(meta.last.index) == Some(meta.last.term),
            Misuse::PurgedWhatIsNotDurable,
        )?;
        self.entries.retain(|entry| entry.index > meta.last.index);
        self.base = meta.clone();
        Ok(())
    }

    /// Entries from `from` to `to`, at most `bytes_max` of them but at least one.
    pub fn read(&self, from: Index, to: Index, bytes_max: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in (from..=to).map_while(|index| self.entry(index)) {
            bytes += entry.data.len() + ENTRY_OVERHEAD_BYTES;
            if !entries.is_empty() && bytes > bytes_max {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// What recovery gives the core. With `tail`, only the newest entries are read, and the others are described.
    pub fn restore(&self, machine: &Machine, tail: Option<usize>) -> Restored {
        let mut restored = Restored {
            hard_state: self.hard_state,
            base: machine
                .install_record
                .clone()
                .unwrap_or_else(|| self.base.clone()),
            entries: self.entries.clone(),
            commit_mark: self.mark,
            applied: machine.flushed.last,
            ..Restored::default()
        };
        if let Some(tail) = tail
            && tail > 0
            && tail < restored.entries.len()
        {
            let cut = restored.entries.len() - tail;
            for entry in restored.entries.drain(..cut) {
                if restored.terms.last().is_none_or(|&(_, term)| term != entry.term) {
                    restored.terms.push((entry.index, entry.term));
                }
                if let Some(configuration) = configuration(&entry) {
                    restored.configs.push((entry.index, configuration));
                }
            }
        }
        restored
    }
}

/// A state machine: the last entry that it has applied, the configuration there, and what of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Machine {
    /// The state in memory.
    pub applied: SnapshotMeta,
    /// The state that a crash leaves.
    pub flushed: SnapshotMeta,
    /// An installed snapshot that the log was not reset to yet.
    pub install_record: Option<SnapshotMeta>,
}

impl Machine {
    /// Applies the next entry.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), Misuse> {
        check(
            entry.index == self.applied.last.index + 1,
            Misuse::AppliedOutOfOrder,
        )?;
        self.applied.last = LogId {
            term: entry.term,
            index: entry.index,
        };
        if let Some(configuration) = configuration(entry) {
            self.applied.configuration = configuration;
        }
        Ok(())
    }

    /// Replaces the state by a snapshot.
    pub fn install(&mut self, meta: &SnapshotMeta) {
        self.applied = meta.clone();
        self.flushed = meta.clone();
        self.install_record = Some(meta.clone());
    }

    /// Notes a write of the log: once it was reset to an installed snapshot, the record of the installation is obsolete.
    pub fn log_written(&mut self, write: &Persist) {
        self.install_record.take_if(|record| {
            let snapshot = write.snapshot.as_ref();
            snapshot.is_some_and(|snapshot| snapshot.last.index >= record.last.index)
        });
    }

    /// Loses what is not durable.
    pub fn crash(&mut self) {
        self.applied = self.flushed.clone();
    }
}

fn configuration(entry: &Entry) -> Option<kvorum_raft::Configuration> {
    if entry.kind != EntryKind::Config {
        return None;
    }
    let entry = ConfigEntry::decode(&entry.data).expect("the core encodes what it decodes");
    Some(entry.configuration)
}
