//! Reads the head on every member, and on the writer stores the new entries and the next head.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{OBJECT_BYTES, Shared, Standing, Thread};
use crate::archive::Head;
use crate::names::{Changes, Point};
use crate::{Archive, Error, seal};

/// How often the writer stores changes, unless they fill whole objects.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the others read the head.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How often the owner and the time of the last verification are read.
const CLAIM_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Shipper {
    shared: Arc<Shared>,
    due_at: Option<Instant>,
    archive: Option<(Archive, Instant)>,
    /// The stamp of the head, and since when it has been that.
    seen: Option<(Option<u64>, Instant)>,
    /// The stamp of the last head of this process.
    written: Option<u64>,
    /// The last object of this process. The head may not know it yet.
    stored: Option<Changes>,
    /// The last `complete_ms` in the status.
    complete_ms: Option<u64>,
    /// Whether the backup has this member's history; `None` until they are compared.
    verdict: Option<Result<(), Error>>,
}

impl Shipper {
    pub(crate) fn new(shared: Arc<Shared>) -> Shipper {
        Shipper {
            shared,
            due_at: None,
            archive: None,
            seen: None,
            written: None,
            stored: None,
            complete_ms: None,
            verdict: None,
        }
    }

    /// Does what is due. `wall_ms` is the wall clock at `now`.
    pub(crate) fn poll(&mut self, now: Instant, wall_ms: u64) {
        let is_due = self.due_at.is_none_or(|at| at <= now);
        let Some(standing) = self.shared.member.standing().filter(|_| is_due) else {
            return;
        };
        self.due_at = Some(now + READ_INTERVAL);
        let result = self.step(&standing, now, wall_ms);
        if result.is_err() {
            // After an outage, the members take their turns in the usual order.
            (self.archive, self.seen) = (None, None);
        }
        self.shared.report(Thread::Changes, &result);
    }

    fn step(&mut self, standing: &Standing, now: Instant, wall_ms: u64) -> Result<(), Error> {
        let archive = self.archive(standing.cluster, now)?;
        let head = archive.head()?;
        let stamp = head.as_ref().map(|head| head.stamp);
        let (_, since) = *self.seen.insert(
            self.seen
                .filter(|(seen, _)| *seen == stamp)
                .unwrap_or((stamp, now)),
        );
        // The first comparison comes before the log is released, and a refusal outlasts the entries that have shown it.
        match (&head, self.verdict.clone()) {
            (None, _) => self.verdict = Some(Ok(())),
            (Some(_), Some(verdict)) => verdict?,
            (Some(head), None) => {
                let Some(point) = self.shared.member.confirm() else {
                    return Ok(());
                };
                self.compare(&archive, head, &point, standing)?;
            }
        }
        head.iter().for_each(|head| self.note(head, wall_ms));
        let point = standing
            .has_turn(head.as_ref(), now - since)
            .then(|| self.shared.member.confirm());
        let Some(point) = point.flatten() else {
            self.shared.state().writing = None;
            return Ok(());
        };
        let is_taking_over = stamp.is_none() || stamp != self.written;
        if let Some(head) = head.as_ref().filter(|_| is_taking_over) {
            self.compare(&archive, head, &point, standing)?;
        }
        let (mut next, is_busy) = self.store_entries(&archive, head, point, standing)?;
        let mut state = self.shared.state();
        (next.since, next.base) = (next.since.max(state.since), next.base.max(state.base));
        state.is_review_due |= is_taking_over || !next.is_whole();
        state.writing = Some((archive.clone(), point.index));
        drop(state);
        let next = Head {
            writer: standing.id,
            writer_name: standing.name.clone(),
            stamp: u64::from_le_bytes(seal::random()),
            point,
            cluster_ms: standing.cluster_ms,
            complete_ms: next.is_whole().then_some(wall_ms).or(next.complete_ms),
            ..next
        };
        archive.put_head(&next)?;
        if is_taking_over {
            tracing::info!("this member writes the backup to {}", archive.location);
        }
        self.written = Some(next.stamp);
        self.note(&next, crate::now_ms());
        self.due_at = (!is_busy && next.is_whole()).then(|| now + WRITE_INTERVAL);
        Ok(())
    }

    fn archive(&mut self, cluster: u128, now: Instant) -> Result<Archive, Error> {
        if let Some((archive, _)) = self.archive.as_ref().filter(|(_, until)| now < *until) {
            return Ok(archive.clone());
        }
        let options = &self.shared.options;
        let archive = Archive::claim(&options.location, options.key.clone(), cluster)?;
        let verified_ms = archive.verified_ms()?;
        self.shared.state().status.verified_ms = verified_ms;
        self.archive = Some((archive.clone(), now + CLAIM_INTERVAL));
        Ok(archive)
    }

    /// Takes a head into the status. Its age then grows by the monotonic clock.
    fn note(&mut self, head: &Head, wall_ms: u64) {
        self.shared.member.keep_log(head.point.index);
        let mut state = self.shared.state();
        state.status.writer.clone_from(&head.writer_name);
        if let Some(complete_ms) = head.complete_ms.filter(|ms| Some(*ms) != self.complete_ms) {
            self.complete_ms = Some(complete_ms);
            let age = Duration::from_millis(wall_ms.saturating_sub(complete_ms));
            (state.status.age, state.aged_at) = (age, Instant::now());
        }
        if head.is_whole() {
            state.status.revision = Some(head.point.revision);
        }
    }

    fn compare(
        &mut self,
        archive: &Archive,
        head: &Head,
        own: &Point,
        standing: &Standing,
    ) -> Result<(), Error> {
        match self.check_history(archive, head, own, standing) {
            Err(Error::Unavailable(why)) => Err(Error::Unavailable(why)),
            verdict => self.verdict.insert(verdict).clone(),
        }
    }

    /// Refuses a backup whose entries are not this member's. A forced new cluster and a copied disk keep the cluster's UUID.
    fn check_history(
        &self,
        archive: &Archive,
        head: &Head,
        own: &Point,
        standing: &Standing,
    ) -> Result<(), Error> {
        let mut agrees =
            head.point.index < own.index || (head.point.index, head.point.digest) == (own.index, own.digest);
        if let Some(last) = head
            .last
            .filter(|last| agrees && last.last >= standing.first_index)
        {
            let stored = match archive.entries(&last) {
                // The review of the bases finds a missing object.
                Err(Error::Damaged { .. }) => Vec::new(),
                stored => stored?,
            };
            // Equal entries have equal predecessors: a command has its origin and its time.
            if let Some(entry) = stored.iter().rfind(|entry| !entry.data.is_empty())
                && let Ok(found) = self.shared.member.entries(entry.index, entry.index, 1)
            {
                agrees = found.first() == Some(entry);
            }
        }
        agrees.then_some(()).ok_or_else(|| {
            Error::Refused(format!(
                "it holds another history of this cluster, up to {}: the cluster was forced anew, or a copy of it runs; choose \
                 an empty location",
                head.point
            ))
        })
    }

    /// Stores the entries between `head` and `point`. Returns the head with them, and whether they filled an object.
    fn store_entries(
        &mut self,
        archive: &Archive,
        head: Option<Head>,
        point: Point,
        standing: &Standing,
    ) -> Result<(Head, bool), Error> {
        let Some(mut head) = head else {
            self.stored = None;
            let mut state = self.shared.state();
            (state.since, state.base) = (point.index, None);
            return Ok((Head::default(), false));
        };
        head.last = self
            .stored
            .filter(|stored| stored.last > head.point.index)
            .or(head.last);
        let (mut tail, mut is_busy) = (head.last.map_or(0, |last| last.last).max(head.point.index), false);
        while tail < point.index && !self.shared.is_stopped() {
            let entries = match self.shared.member.entries(tail + 1, point.index, OBJECT_BYTES) {
                Ok(entries) => entries,
                Err(why) => {
                    let why = match standing.first_index > tail + 1 {
                        true => "the log no longer has them".to_owned(),
                        false => why,
                    };
                    tracing::warn!(
                        "the backup lacks the changes after {} up to its next base, at {point} or later: {why}",
                        head.point
                    );
                    self.stored = None;
                    return Ok((
                        Head {
                            since: point.index,
                            last: None,
                            ..head
                        },
                        false,
                    ));
                }
            };
            let last = entries.last().expect("there is at least one entry").index;
            let changes = Changes {
                first: tail + 1,
                last,
                end: (last == point.index).then_some(point),
            };
            archive.put_entries(&changes, entries)?;
            self.shared.member.keep_log(last);
            (self.stored, head.last, tail) = (Some(changes), Some(changes), last);
            is_busy |= changes.end.is_none();
        }
        match tail < point.index {
            true => Err(Error::Unavailable("the member stops".to_owned())),
            false => Ok((head, is_busy)),
        }
    }
}
