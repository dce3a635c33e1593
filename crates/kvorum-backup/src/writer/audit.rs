//! Checks on the writer that the newest moment can be restored, and mends changes from the log.
//!
//! A listing alone proves no damage, because it may be late. An object whose name is known is read instead. A hole among the
//! objects of another writer counts once a later listing has it, too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::bases::Duty;
use super::pace::Pace;
use super::readback::{Allowance, Readback};
use super::survey::{Evidence, weigh};
use super::{OBJECT_BYTES, Shared};
use crate::ledger::StoredBase;
use crate::names::Changes;
use crate::notice::FailedVerification;
use crate::{Catalog, Error};

/// One call reads about this much at most, and there are two calls a second.
const READ_BYTES_MAX: usize = 8 << 20;
const READ_OBJECTS_MAX: usize = 64;
/// An object is damaged if two reads say so that are this far apart.
const SECOND_READ_PAUSE: Duration = Duration::from_secs(2);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A listing that does not lead up to an entry that is stored.
#[derive(Clone, Copy)]
pub(super) struct Hole {
    below: u64,
    pub counts_at: Instant,
}

pub(super) struct Audit {
    shared: Arc<Shared>,
    pub readback: Readback,
    pub hole: Option<Hole>,
    /// An object that one read has found damaged, and when.
    suspect: Option<(String, Instant)>,
    /// The last failed verification that was looked into.
    examined: Option<FailedVerification>,
}

impl Audit {
    pub fn new(shared: Arc<Shared>) -> Audit {
        Audit {
            shared,
            readback: Readback::default(),
            hole: None,
            suspect: None,
            examined: None,
        }
    }

    /// Takes in what was stored since the last call.
    pub fn catch_up(&mut self, duty: &Duty) {
        if let Some(base) = duty.tip.ledger.base {
            self.readback.start_from(base);
        }
        let unread = std::mem::take(&mut self.shared.state().unread);
        unread
            .into_iter()
            .for_each(|changes| self.readback.add_new(changes));
    }

    /// Finds the way to the tip in a listing that was made after it.
    pub fn check_listing(&mut self, duty: &Duty, mut listing: Vec<(String, u64)>) -> Result<(), Error> {
        if let Some(last) = duty.tip.last {
            self.readback.add(last);
        }
        let mut unlisted: BTreeSet<String> = self.readback.way().collect();
        for (name, _) in &listing {
            unlisted.remove(name);
        }
        listing.extend(unlisted.iter().map(|name| (name.clone(), 0)));
        self.readback.hurry(unlisted.into_iter().collect());
        let catalog = Catalog::new(None, listing);
        let span = catalog.spans().last();
        if let Some(span) = span {
            let &(base, parts) = span.bases.last().expect("a span begins with a base");
            let stored = StoredBase { base, parts };
            self.shared.change_tip(|tip| tip.add_base(stored));
            self.readback.start_from(stored);
            for changes in span.changes.iter() {
                self.readback.add(*changes);
            }
        }
        let reach = span.map(|span| span.reach);
        if reach >= Some(duty.tip.point.index) || !duty.tip.is_whole() {
            self.hole = None;
            return Ok(());
        }
        let known = self.hole.filter(|hole| reach < Some(hole.below));
        let hole = *self.hole.insert(known.unwrap_or(Hole {
            below: duty.tip.point.index,
            counts_at: duty.now + duty.pace.listing_delay(),
        }));
        if duty.now < hole.counts_at {
            return Ok(());
        }
        let Some(span) = span else {
            self.note_damage("it has no complete full backup".to_owned());
            return Ok(());
        };
        let next = catalog.changes.keys().find(|changes| changes.first > span.reach);
        let last = next.map_or(hole.below, |next| hole.below.min(next.first - 1));
        let is_filled = self.fill(duty, span.reach + 1, last)?;
        self.shared.state().is_review_due |= is_filled;
        // Even two listings may be late, so a hole that is filled costs no base.
        if !is_filled || duty.notice.failure(&duty.tip).is_some() {
            self.note_damage(format!("an object of changes after {} is missing", span.last()));
        }
        Ok(())
    }

    /// Reads the objects that are due.
    pub fn read_back(&mut self, duty: &Duty) -> Result<(), Error> {
        self.examine_failure(duty);
        if self
            .suspect
            .as_ref()
            .is_some_and(|(_, at)| duty.now < *at + SECOND_READ_PAUSE)
        {
            return Ok(());
        }
        let mut total = 0;
        for _ in 0..READ_OBJECTS_MAX {
            let Some(name) = self.readback.due(duty.now).filter(|_| total < READ_BYTES_MAX) else {
                break;
            };
            let is_suspect = self.suspect.as_ref().is_some_and(|(suspect, _)| *suspect == name);
            let bytes = match self.read(duty, &name) {
                Err(Error::Damaged { .. }) if !is_suspect && duty.tip.ledger.damage.is_none() => {
                    self.readback.hurry(vec![name.clone()]);
                    self.suspect = Some((name, duty.now));
                    break;
                }
                Err(Error::Damaged { name: path, why }) => {
                    self.shared.reopen(&duty.standing)?;
                    self.note_damage(format!("the object {path} {why}"));
                    Changes::parse(&name).map_or(Ok(()), |changes| self.mend(duty, changes))?;
                    0
                }
                read => read?,
            };
            self.suspect = None;
            total += bytes;
            if self.readback.pass(bytes, duty.now, self.allowance(duty.pace)) && self.hole.is_none() {
                self.shared.change_tip(|tip| tip.ledger.damage = None);
            }
        }
        Ok(())
    }

    /// After a failed verification, the whole way is read at once, beginning with the object that it names.
    fn examine_failure(&mut self, duty: &Duty) {
        let failure = duty.notice.failure(&duty.tip);
        let Some(failure) = failure.filter(|failure| self.examined.as_ref() != Some(failure)) else {
            return;
        };
        tracing::error!("a verification of the backup has failed: {}", failure.why);
        let mut names: Vec<String> = self.readback.way().collect();
        names.sort_by_cached_key(|name| !failure.why.contains(name.as_str()));
        self.readback.hurry(names);
        self.examined = Some(failure.clone());
        self.shared.state().is_review_due = true;
    }

    fn allowance(&self, pace: Pace) -> Allowance {
        let interval = self.shared.options.base_interval.min(DAY);
        match pace {
            Pace::Free => Allowance {
                per_object: Duration::from_secs(1) / 16,
                per_mebibyte: Duration::from_secs(4),
            },
            // 96 objects and 256 MiB for each base.
            Pace::Compatible | Pace::Quiet => Allowance {
                per_object: (interval / 96).max(Duration::from_millis(500)),
                per_mebibyte: interval / 256,
            },
        }
    }

    /// Returns about the size of the object.
    fn read(&self, duty: &Duty, name: &str) -> Result<usize, Error> {
        let Some(changes) = Changes::parse(name) else {
            return Ok(duty.archive.get(name)?.len());
        };
        let entries = duty.archive.entries(&changes)?;
        // A copy of this cluster may write to the same location.
        if changes.last <= duty.tip.point.index && weigh(&*self.shared.member, &entries) == Evidence::Foreign
        {
            return Err(self.shared.refuse_history());
        }
        Ok(entries.iter().map(|entry| entry.data.len()).sum())
    }

    fn note_damage(&mut self, why: String) {
        self.readback.note_damage();
        self.shared.change_tip(|tip| {
            if tip.ledger.damage.is_none() {
                tracing::error!("the backup is damaged: {why}");
                tip.ledger.damage = Some(why);
            }
        });
    }

    /// Stores an object again if the log has its entries. That saves the moments up to the next base.
    fn mend(&self, duty: &Duty, changes: Changes) -> Result<(), Error> {
        if changes.last > duty.tip.point.index {
            return Ok(());
        }
        let mut entries = Vec::new();
        let mut next = changes.first;
        while next <= changes.last {
            let Ok(more) = self.shared.member.entries(next, changes.last, OBJECT_BYTES) else {
                return Ok(());
            };
            next += more.len() as u64;
            entries.extend(more);
        }
        self.shared.check_writable()?;
        duty.archive.put_entries(&changes, entries)
    }

    /// Stores the entries `first..=last`. Returns whether the log had them.
    fn fill(&mut self, duty: &Duty, mut first: u64, last: u64) -> Result<bool, Error> {
        self.shared.reopen(&duty.standing)?;
        while first <= last {
            let Ok(entries) = self.shared.member.entries(first, last, OBJECT_BYTES) else {
                return Ok(false);
            };
            let changes = Changes {
                first,
                last: first + entries.len() as u64 - 1,
                end: None,
            };
            self.shared.check_writable()?;
            duty.archive.put_entries(&changes, entries)?;
            self.readback.add_new(changes);
            first = changes.last + 1;
        }
        tracing::warn!(
            index = last,
            "stored changes again that the listing of the backup lacks"
        );
        Ok(true)
    }
}
