//! The writer's slow work: reviews the listing, removes what is too old, reads back, and stores a base when one is due.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::audit::Audit;
use super::pace::Pace;
use super::{Frames, OBJECT_BYTES, Shared, Standing, Thread};
use crate::archive::Head;
use crate::ledger::StoredBase;
use crate::names::{Base, Piece};
use crate::notice::Notice;
use crate::{Archive, Catalog, Error, now_ms, retention, seal};

/// The usual time between two reviews.
const REVIEW_INTERVAL: Duration = Duration::from_secs(600);
/// S3 bills each page of a listing, and a week has 300. So many objects make reviews rarer, to one page in 12 s,
const REVIEW_INTERVAL_PER_OBJECT: Duration = Duration::from_millis(12);
/// and so does a cluster without writes.
const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(6 * 3600);
/// The pause after a failure; it doubles up to the usual interval. A full location must not be sent base after base.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause after a failed read, which costs little.
const READ_RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A base is due once the changes behind the last one are larger than it, and than this. That bounds the time of a restore.
const CHANGES_BYTES_MIN: u64 = 256 << 20;
/// A base is read at most at this rate, in bytes per second, as a snapshot for a peer is.
const RATE_BYTES: u64 = 64 << 20;

/// What a job of the writer starts from.
pub(super) struct Duty {
    pub archive: Archive,
    pub tip: Head,
    pub notice: Notice,
    pub standing: Standing,
    pub pace: Pace,
    pub now: Instant,
}

/// They fail apart: a location that refuses deletions still gets its bases.
#[derive(Clone, Copy)]
enum Job {
    Review,
    ReadBack,
    Base,
}

struct Retry {
    error: Error,
    at: Instant,
    pause: Duration,
}

/// What the last listing has shown.
struct Review {
    at: Instant,
    objects: u32,
    is_outweighed: bool,
    /// Retention has spared the base before one that was not read back yet.
    awaits_base: bool,
}

pub(crate) struct Bases {
    shared: Arc<Shared>,
    /// The other fields are of this turn as the writer.
    takeovers: u64,
    audit: Audit,
    review: Option<Review>,
    retries: [Option<Retry>; 3],
}

impl Bases {
    pub(crate) fn new(shared: Arc<Shared>) -> Bases {
        let takeovers = shared.state().takeovers;
        Bases {
            takeovers,
            audit: Audit::new(shared.clone()),
            review: None,
            retries: Default::default(),
            shared,
        }
    }

    /// Does what is due.
    pub(crate) fn poll(&mut self, now: Instant) {
        let began = Instant::now();
        for job in [Job::Review, Job::ReadBack, Job::Base] {
            let Some(duty) = self.duty(now) else {
                return self.shared.report(Thread::Bases, &Ok(()));
            };
            self.audit.catch_up(&duty);
            let retry = self.retries[job as usize].as_ref();
            if retry.is_some_and(|retry| now < retry.at) {
                continue;
            }
            let pause = retry.map_or(RETRY_PAUSE, |retry| 2 * retry.pause).min(match job {
                Job::ReadBack => READ_RETRY_PAUSE_MAX,
                Job::Review | Job::Base => REVIEW_INTERVAL,
            });
            let result = match job {
                Job::Review if retry.is_some() || self.is_review_due(&duty) => self.review(&duty),
                Job::ReadBack if self.review.is_some() => self.audit.read_back(&duty),
                Job::Base if self.is_base_due(&duty) => self.store_base(&duty),
                _ => Ok(()),
            };
            let at = now + began.elapsed() + pause;
            self.retries[job as usize] = result.err().map(|error| Retry { error, at, pause });
        }
        let retry = self.retries.iter().flatten().next();
        self.shared.report(
            Thread::Bases,
            &retry.map_or(Ok(()), |retry| Err(retry.error.clone())),
        );
    }

    /// `None` unless this member is the writer.
    fn duty(&mut self, now: Instant) -> Option<Duty> {
        let takeovers = self.shared.state().takeovers;
        if takeovers != self.takeovers {
            *self = Bases::new(self.shared.clone());
        }
        let standing = self.shared.member.standing()?;
        let state = self.shared.state();
        Some(Duty {
            archive: state.writing.clone().filter(|_| state.foreign.is_none())?,
            tip: state.tip.clone()?,
            notice: state.notice.clone(),
            pace: Pace::of(&self.shared.options, &standing),
            standing,
            now,
        })
    }

    fn is_review_due(&self, duty: &Duty) -> bool {
        let Some(review) = &self.review else { return true };
        let state = self.shared.state();
        let by_size = REVIEW_INTERVAL_PER_OBJECT * review.objects;
        let interval = match state.unreviewed_bytes {
            _ if duty.pace == Pace::Free => by_size.clamp(duty.pace.listing_delay(), REVIEW_INTERVAL),
            0 => REVIEW_INTERVAL_MAX,
            CHANGES_BYTES_MIN.. => REVIEW_INTERVAL,
            _ => by_size.clamp(REVIEW_INTERVAL, REVIEW_INTERVAL_MAX),
        };
        let counts_at = self.audit.hole.map(|hole| hole.counts_at);
        state.is_review_due
            || review.awaits_base && !self.audit.readback.is_base_unread()
            || review.at + interval.min(self.shared.options.base_interval / 4) <= duty.now
            || counts_at.is_some_and(|at| review.at < at && at <= duty.now)
    }

    fn review(&mut self, duty: &Duty) -> Result<(), Error> {
        let mut state = self.shared.state();
        state.is_review_due = false;
        state.unreviewed_bytes = 0;
        drop(state);
        let listing = duty.archive.location.objects.list(duty.archive.cluster())?;
        let mut catalog = Catalog::new(None, listing.clone());
        let newest = catalog.spans().last().and_then(|span| span.bases.last());
        // A late listing lacks the base that has replaced this one.
        let newest = newest
            .map(|(base, _)| base)
            .filter(|base| Some(base.id()) >= duty.tip.base_id());
        let keep_ms = self.shared.options.keep.as_millis() as u64;
        let is_anchor = |base: &Base| {
            keep_ms > 0 && base.point.cluster_ms.saturating_add(keep_ms) <= duty.standing.cluster_ms
        };
        let awaits_base = newest.is_some_and(is_anchor) && self.audit.readback.is_base_unread();
        self.review = Some(Review {
            awaits_base,
            at: duty.now,
            objects: u32::try_from(listing.len()).unwrap_or(u32::MAX),
            is_outweighed: newest.is_some_and(|base| is_outweighed(&catalog, base)),
        });
        let checked = self.audit.check_listing(duty, listing);
        let now_ms = duty.standing.cluster_ms;
        let is_doubted = duty.tip.ledger.damage.is_some() || duty.notice.failure(&duty.tip).is_some();
        let mut doubted = duty.tip.ledger.doubted.clone();
        if let Some(base) = newest.filter(|_| is_doubted || awaits_base) {
            // A restore needs the base before a damaged one.
            doubted.push(base.id());
        }
        // A base that has only lost its end can be restored, and must not go as abandoned.
        let ends = duty.archive.lost_ends(&catalog)?;
        catalog.add_ends(ends);
        // Nor must the newest one. A late listing may have only its first parts, and in an idle cluster its point is old.
        catalog
            .bases
            .retain(|base, _| Some(base.id()) != duty.tip.base_id());
        self.shared.check_history()?;
        checked.and(retention::remove_old(
            &duty.archive,
            &catalog,
            &doubted,
            now_ms,
            keep_ms,
        ))
    }

    fn is_base_due(&self, duty: &Duty) -> bool {
        let Some(review) = &self.review else { return false };
        let now_ms = duty.standing.cluster_ms;
        let is_outdated = |stored: StoredBase| {
            let age = Duration::from_millis(now_ms.saturating_sub(stored.base.point.cluster_ms));
            duty.tip.point.index > stored.base.point.index
                && (age >= self.shared.options.base_interval || review.is_outweighed)
        };
        // `recover` takes a requested base for the proof that the cluster has a leader.
        let is_requested = duty.notice.wants_base(&duty.tip) && self.shared.member.confirm().is_some();
        !duty.tip.is_whole()
            || duty.tip.ledger.is_repair_due(now_ms)
            || is_requested
            || duty.tip.ledger.base.is_some_and(is_outdated)
    }

    fn store_base(&mut self, duty: &Duty) -> Result<(), Error> {
        let archive = self.shared.reopen(&duty.standing)?;
        let (point, frames) = self.shared.member.snapshot().map_err(Error::Unavailable)?;
        self.shared.state().begun_base = point.index;
        // Of two bases at one point, a restore takes the higher attempt.
        let replaced = duty
            .tip
            .ledger
            .base
            .filter(|stored| stored.base.point.index == point.index);
        let lowest = replaced
            .map_or(0, |stored| stored.base.attempt)
            .max(now_ms() << 16);
        let attempt = lowest.saturating_add(1 + u64::from(u16::from_le_bytes(seal::random())));
        let base = Base { point, attempt };
        let mut names = Vec::new();
        // After a recovery, no new write can be restored until this base is stored, and the operator waits for it.
        let is_urgent = duty.tip.base.is_none() && !archive.predecessors().is_empty();
        let rate_bytes = if is_urgent { u64::MAX } else { RATE_BYTES };
        let uploaded = self.store_parts(&archive, &base, frames, rate_bytes, &mut names);
        // A complete base would make an empty mount point look like the backup.
        if let Err(error) = uploaded.and_then(|()| self.shared.reopen(&duty.standing)) {
            // What stays is removed by a later review.
            let _ = archive.delete(&names);
            return Err(error);
        }
        let parts = names.len() as u64;
        archive.put(&base.name(Piece::End { parts }), &[])?;
        tracing::info!(revision = point.revision, "stored a full backup");
        let stored = StoredBase { base, parts };
        self.shared.change_tip(|tip| {
            if tip.ledger.is_repair_due(duty.standing.cluster_ms) {
                tip.ledger.repaired_ms = Some(duty.standing.cluster_ms);
            }
            tip.add_base(stored);
        });
        self.audit.readback.start_from(stored);
        self.audit.readback.hurry(stored.names().collect());
        self.review = None;
        self.retries[Job::Review as usize] = None;
        Ok(())
    }

    fn store_parts(
        &self,
        archive: &Archive,
        base: &Base,
        mut frames: Frames,
        rate_bytes: u64,
        names: &mut Vec<String>,
    ) -> Result<(), Error> {
        let (began, mut part, mut bytes, mut is_complete) = (Instant::now(), Vec::new(), 0, false);
        while !is_complete {
            let frame = frames().map_err(Error::Unavailable)?;
            is_complete = frame.is_none();
            part.extend_from_slice(&frame.unwrap_or_default());
            if part.len() >= OBJECT_BYTES || is_complete {
                self.shared.check_writable()?;
                let name = base.name(Piece::Part(names.len() as u64));
                names.push(name.clone());
                archive.put(&name, &part)?;
                bytes += part.len() as u64;
                part.clear();
                std::thread::sleep(
                    Duration::from_millis(bytes * 1000 / rate_bytes).saturating_sub(began.elapsed()),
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
