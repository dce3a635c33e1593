//! Reviews the listing on the writer: removes what is too old, and stores a base when one is due.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Frames, OBJECT_BYTES, Shared, Thread};
use crate::names::{Base, Piece};
use crate::{Archive, Catalog, Error, retention, seal};

/// The longest time between two reviews. A listing of a week has 300 pages.
const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The pause after a failure; it doubles up to the longest interval. A full location must not be sent base after base.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A base is due once the changes behind the last one are larger than it, and than this. That bounds the time of a restore.
const CHANGES_BYTES_MIN: u64 = 256 << 20;
/// A base is read at most at this rate, in bytes per second, as a snapshot for a peer is.
const RATE_BYTES: u64 = 64 << 20;

pub(crate) struct Bases {
    shared: Arc<Shared>,
    review_at: Option<Instant>,
    /// After a failure: the earliest next attempt, and the pause before it.
    retry: Option<(Instant, Duration)>,
}

impl Bases {
    pub(crate) fn new(shared: Arc<Shared>) -> Bases {
        Bases {
            shared,
            review_at: None,
            retry: None,
        }
    }

    /// Does what is due.
    pub(crate) fn poll(&mut self, now: Instant) {
        let (writing, standing) = (self.shared.state().writing.clone(), self.shared.member.standing());
        let (Some((archive, stored)), Some(standing)) = (writing, standing) else {
            return self.shared.report(Thread::Bases, &Ok(()));
        };
        let is_due = match self.retry {
            Some((at, _)) => at <= now,
            None => {
                std::mem::take(&mut self.shared.state().is_review_due)
                    || self.review_at.is_none_or(|at| at <= now)
            }
        };
        if !is_due {
            return;
        }
        let began = Instant::now();
        let result = self.review(&archive, stored, standing.cluster_ms);
        let now = now + began.elapsed();
        let pause = self
            .retry
            .map_or(RETRY_PAUSE, |(_, pause)| 2 * pause)
            .min(REVIEW_INTERVAL_MAX);
        self.retry = result.is_err().then_some((now + pause, pause));
        self.review_at = Some(now + REVIEW_INTERVAL_MAX.min(self.shared.options.base_interval / 4));
        self.shared.report(Thread::Bases, &result);
    }

    /// The entries up to `stored` were in the location before the call.
    fn review(&self, archive: &Archive, stored: u64, now_ms: u64) -> Result<(), Error> {
        let (options, catalog) = (&self.shared.options, archive.catalog()?);
        // Space is freed first, but a location that refuses deletions still gets its bases.
        let removed = retention::remove_old(archive, &catalog, now_ms, options.keep.as_millis() as u64);
        let span = catalog.spans().last().filter(|span| span.reach >= stored);
        let Some((base, _)) = span.and_then(|span| span.bases.last()) else {
            let mut state = self.shared.state();
            state.since = state.since.max(stored);
            drop(state);
            if let Some(span) = catalog.spans().last() {
                tracing::warn!(
                    "moments after {} cannot be restored; storing a new base",
                    span.last()
                );
            }
            return self.store_base(archive).and(removed);
        };
        let mut state = self.shared.state();
        state.base = state.base.max(Some(base.point.index));
        // The listing shows no gap behind this base, but a head has reported one. Only a new base makes the heads whole again.
        let is_doubted = catalog
            .head
            .as_ref()
            .is_some_and(|head| head.since > base.point.index);
        drop(state);
        let is_old = now_ms.saturating_sub(base.point.cluster_ms) >= options.base_interval.as_millis() as u64;
        if is_doubted || stored > base.point.index && (is_old || is_outweighed(&catalog, base)) {
            self.store_base(archive)?;
        }
        removed
    }

    fn store_base(&self, archive: &Archive) -> Result<(), Error> {
        let (point, frames) = self.shared.member.snapshot().map_err(Error::Unavailable)?;
        let attempt = u64::from_le_bytes(seal::random());
        let (base, mut names) = (Base { point, attempt }, Vec::new());
        let stored = self.store_parts(archive, &base, frames, &mut names);
        if let Err(error) = stored {
            // What stays is removed by a later review.
            let _ = archive.delete(&names);
            return Err(error);
        }
        archive.put(
            &base.name(Piece::End {
                parts: names.len() as u64,
            }),
            &[],
        )?;
        tracing::info!(revision = point.revision, "stored a base of the backup");
        let mut state = self.shared.state();
        state.base = state.base.max(Some(point.index));
        Ok(())
    }

    fn store_parts(
        &self,
        archive: &Archive,
        base: &Base,
        mut frames: Frames,
        names: &mut Vec<String>,
    ) -> Result<(), Error> {
        let (began, mut part, mut bytes, mut is_complete) = (Instant::now(), Vec::new(), 0, false);
        while !is_complete {
            if self.shared.is_stopped() {
                return Err(Error::Unavailable("the member stops".to_owned()));
            }
            let frame = frames().map_err(Error::Unavailable)?;
            is_complete = frame.is_none();
            part.extend_from_slice(&frame.unwrap_or_default());
            if part.len() >= OBJECT_BYTES || is_complete {
                let name = base.name(Piece::Part(names.len() as u64));
                names.push(name.clone());
                archive.put(&name, &part)?;
                bytes += part.len() as u64;
                part.clear();
                std::thread::sleep(
                    Duration::from_millis(bytes * 1000 / RATE_BYTES).saturating_sub(began.elapsed()),
                );
            }
        }
        Ok(())
    }
}

fn is_outweighed(catalog: &Catalog, base: &Base) -> bool {
    let changes = catalog
        .changes
        .iter()
        .filter(|(changes, _)| changes.last > base.point.index);
    let base_bytes: u64 = catalog.bases[base].values().sum();
    changes.map(|(_, bytes)| bytes).sum::<u64>() > base_bytes.max(CHANGES_BYTES_MIN)
}
