//! Decides when the tables are surveyed for garbage.
//!
//! A survey reads all tables but the recent history. It runs soon if many entries may have died, or if somebody waits for it. If few
//! have died, it keeps a moderate rate while those may be large. Otherwise it runs so rarely that it costs next to nothing, and never if
//! nothing was compacted or deleted.

use std::time::Duration;

use crate::history::Horizon;
use crate::lsm::space::Pressure;
use crate::lsm::tables::{Stack, Tables};

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A survey is worth its cost if this part of the entries that it reads may have died: one in so many.
const SUSPECT_PART: u64 = 8;
/// A survey of up to this extent takes about a second.
const QUICK: Extent = Extent {
    entries: 1 << 20,
    bytes: 512 << 20,
};
/// Reading so many bytes of tables costs too little to put it off.
pub(in crate::lsm) const CHEAP_BYTES: u64 = 4 << 20;
/// Unknown garbage matters from this part of the store on, without and with a lack of space: one in so many bytes.
const NOTABLE_PART: u64 = 16;
const PRESSED_NOTABLE_PART: u64 = 256;
/// The mean rates at which surveys read if the garbage may matter, without and with a lack of space.
const BYTES_PER_MS: u64 = 4 << 10;
const PRESSED_BYTES_PER_MS: u64 = 128 << 10;
/// Other surveys only guard against a wrong estimate, and are so many times rarer.
const QUIET_FACTOR: u64 = 256;

/// What the applier has told the store about garbage.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::lsm) struct Notice {
    /// This grows with each compaction, and with each request for a survey.
    pub number: u64,
    pub horizon: Option<Horizon>,
}

impl Notice {
    pub fn compacted(self) -> u64 {
        self.horizon.map_or(0, |horizon| horizon.compacted)
    }
}

#[derive(Debug, Default)]
pub(in crate::lsm) struct Schedule {
    /// The last notice whose batches are all in tables.
    pub durable: Notice,
    /// The notice with which the last complete survey began.
    pub surveyed: Notice,
    /// The number of the last notice for whose survey somebody waits.
    pub awaited: u64,
    /// Set if the tables may have unknown garbage even without a new notice.
    pub is_stale: bool,
    pub is_surveying: bool,
    /// About how many entries may have died since the last survey began.
    pub suspects: u64,
    /// Set once a survey has read all segments. A restart forgets which of their versions were copied.
    pub knows_segments: bool,
    /// The versions that have expired since the applier last asked.
    pub expired_versions: u64,
}

/// The size of the tables that a survey would read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extent {
    pub entries: u64,
    pub bytes: u64,
}

impl Extent {
    /// Whether a survey would take long, and find little in so many suspects.
    pub fn is_too_large_for(self, suspects: u64) -> bool {
        let is_quick = self.entries <= QUICK.entries && self.bytes <= QUICK.bytes;
        !is_quick && suspects * SUSPECT_PART < self.entries
    }
}

/// The bytes that the suspects may take, and those of the whole store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prospect {
    pub garbage_bytes: u64,
    pub store_bytes: u64,
}

impl Schedule {
    /// A start knows no garbage. Tables without a summary are surveyed soon, because every read has to search them.
    pub fn at_start(tables: &Tables) -> Schedule {
        let unknown = tables
            .all()
            .iter()
            .filter(|table| table.file.summary.get().is_none());
        Schedule {
            is_stale: !tables.all().is_empty(),
            suspects: unknown.map(|table| table.file.entries()).sum(),
            knows_segments: tables.runs(Stack::Segments).is_empty(),
            ..Schedule::default()
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.awaited > self.surveyed.number
    }

    pub fn awaits_flush(&self) -> bool {
        self.awaited > self.durable.number
    }

    /// Whether a survey could find nothing new after this notice.
    pub fn knows_all(&self, notice: Notice) -> bool {
        self.surveyed.number == notice.number && self.knows_segments && !self.is_stale && !self.is_surveying
    }

    /// Whether the suspects stand for all unknown garbage. That takes one survey with a horizon after a start.
    pub fn has_baseline(&self) -> bool {
        self.surveyed.horizon.is_some()
    }

    /// The time from the end of the last survey to the next one; `None` if none is needed.
    pub(super) fn pause(&self, extent: Extent, prospect: Prospect, pressure: Pressure) -> Option<Duration> {
        if self.durable.number == self.surveyed.number && !self.is_stale {
            return None;
        }
        if self.is_awaited() && self.durable.number > self.surveyed.number {
            return Some(Duration::ZERO);
        }
        let millis = match pressure {
            _ if self.suspects * SUSPECT_PART >= extent.entries => 0,
            Pressure::None => extent.bytes / BYTES_PER_MS,
            Pressure::Tight | Pressure::Short => extent.bytes / PRESSED_BYTES_PER_MS,
        };
        let is_notable = match pressure {
            _ if !self.has_baseline() || extent.bytes <= CHEAP_BYTES => true,
            Pressure::None => prospect.garbage_bytes * NOTABLE_PART >= prospect.store_bytes,
            Pressure::Tight => prospect.garbage_bytes * PRESSED_NOTABLE_PART >= prospect.store_bytes,
            Pressure::Short => true,
        };
        let factor = if is_notable { 1 } else { QUIET_FACTOR };
        Some(PAUSE_MIN.max(Duration::from_millis(factor * millis)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_store_is_surveyed_only_for_a_reason() {
        let extent = Extent {
            entries: 80_000_000,
            bytes: 30 << 30,
        };
        let seconds = |schedule: &Schedule, pressure| {
            let prospect = Prospect {
                garbage_bytes: schedule.suspects * 400,
                store_bytes: extent.bytes,
            };
            let pause = schedule.pause(extent, prospect, pressure);
            pause.map(|pause| pause.as_secs())
        };
        assert!(
            extent.is_too_large_for(10)
                && !extent.is_too_large_for(10_000_000)
                && !QUICK.is_too_large_for(10)
        );
        let mut schedule = Schedule::default();
        assert_eq!(seconds(&schedule, Pressure::Short), None);
        schedule.durable.number = 1;
        assert!(seconds(&schedule, Pressure::None) > Some(3600));
        assert!(seconds(&schedule, Pressure::Tight) < Some(300));
        schedule.surveyed.horizon = Some(Horizon::default());
        assert!(seconds(&schedule, Pressure::Tight) > Some(3600));
        assert!(seconds(&schedule, Pressure::Short) < Some(300));
        schedule.suspects = 1_000_000;
        assert!(seconds(&schedule, Pressure::None) > Some(7 * 24 * 3600));
        assert!(seconds(&schedule, Pressure::Tight) < Some(300));
        schedule.suspects = 10_000_000;
        assert_eq!(seconds(&schedule, Pressure::None), Some(1));
        schedule.awaited = 1;
        assert_eq!(seconds(&schedule, Pressure::None), Some(0));
    }
}
