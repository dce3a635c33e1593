//! Takes this member's turn as the writer: stores the new entries, and the head.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::bulletin::{Bulletin, Bulletins, Progress};
use super::dispute::Dispute;
use super::heartbeats::Heartbeats;
use super::monitor::BackupMonitor;
use super::pace::{BUSY_HEAD_INTERVAL, IDLE_HEAD_INTERVAL, Pace};
use super::survey::{self, Comparison};
use super::{OBJECT_BYTES, Shared, Standing, Thread, Tick, space};
use crate::archive::Head;
use crate::names::{Changes, Point};
use crate::{Archive, Error, seal};

/// How often the writer stores changes, unless they fill whole objects.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the others read the head, unless the writer tells them.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How often a quiet writer stores the head while a base is requested. `recover` makes that request to see whether the cluster lives.
const PROMPTED_HEAD_INTERVAL: Duration = Duration::from_secs(10);
/// A new writer raises the serial by this, beyond the heads that the old one still makes.
const TAKEOVER_SERIALS: u64 = 1 << 20;
/// A failing backup of this age gives up its entries in a log that has filled the disk, in ms.
const FULL_LOG_PATIENCE_MS: u64 = 30_000;

pub(crate) struct Shipper {
    shared: Arc<Shared>,
    monitor: BackupMonitor,
    due_at: Option<Instant>,
    /// The stamp of the tip, and since when it has been that.
    seen: Option<(Option<u64>, Instant)>,
    head_stored_at: Option<Instant>,
    /// An entry that the log has failed to give.
    unreadable: Option<u64>,
    /// The last `complete_ms` in the status.
    complete_ms: Option<u64>,
    /// Whether the log was released since the backup last advanced.
    has_released_log: bool,
    heartbeats: Heartbeats,
    /// Whether this member's last step as the writer had no entries to store.
    was_idle: bool,
    dispute: Dispute,
}

impl Shipper {
    pub(crate) fn new(shared: Arc<Shared>) -> Shipper {
        Shipper {
            monitor: BackupMonitor::new(shared.clone()),
            dispute: Dispute::new(shared.clone()),
            shared,
            due_at: None,
            seen: None,
            head_stored_at: None,
            unreadable: None,
            complete_ms: None,
            has_released_log: false,
            heartbeats: Heartbeats::default(),
            was_idle: false,
        }
    }

    /// Does what is due. `wall_ms` is the wall clock at `now`.
    pub(crate) fn poll(&mut self, now: Instant, wall_ms: u64) {
        let last = self.shared.state().last_point;
        let is_due =
            last.is_some() || self.due_at.is_none_or(|at| at <= now) || self.monitor.has_new_predecessors();
        let Some(standing) = self.shared.member.standing().filter(|_| is_due) else {
            return;
        };
        let tick = self.tick(standing, now, wall_ms);
        let is_told = tick.pace == Pace::Quiet && self.monitor.miss.is_none();
        self.due_at = (!is_told).then(|| now + READ_INTERVAL);
        let result = match last {
            Some(last) => self.store_rest(&tick, last),
            None => self.step(&tick),
        };
        if let Err(error) = &result {
            // After an outage, the members take their turns in the usual order.
            self.seen = None;
            self.monitor.expire();
            self.due_at = Some(now + READ_INTERVAL);
            if matches!(error, Error::Refused(_)) {
                self.monitor.forget();
                self.due_at = Some(now + tick.pace.notice());
            }
        }
        self.publish(&tick, result.is_ok());
        if result.is_err() {
            self.release_full_log(&tick);
        }
        if matches!(result, Err(Error::Refused(_))) {
            let has_diverged = self.monitor.check_history(&tick).is_err();
            self.dispute.pursue(&tick, has_diverged);
        }
        let of_notice = self.monitor.notice_error.clone().map_or(Ok(()), Err);
        self.shared
            .report(Thread::Changes, &result.clone().and(of_notice));
        if last.is_some() {
            self.shared.state().last_attempt = Some(result);
        }
    }

    fn tick(&self, mut standing: Standing, now: Instant, wall_ms: u64) -> Tick {
        standing.first_index = standing
            .first_index
            .max(self.unreadable.map_or(0, |index| index + 1));
        Tick {
            pace: Pace::of(&self.shared.options, &standing),
            peers: Bulletins::decode(&self.shared.member.bulletins(), &self.shared.options.place()),
            standing,
            now,
            wall_ms,
        }
    }

    fn step(&mut self, tick: &Tick) -> Result<(), Error> {
        self.monitor.refresh(tick)?;
        if !self.has_turn(tick) {
            return Ok(());
        }
        // Without a leader, a quiet member would read the head in vain at each tick.
        if !self.monitor.is_own && self.shared.member.confirm().is_none() {
            return Ok(());
        }
        let is_missed = tick.peers.0.iter().any(|peer| peer.misses_head);
        let is_asked = is_missed && tick.is_due(self.head_stored_at, 2 * WRITE_INTERVAL);
        // No head is replaced unread: it may be that of another writer, or of another history.
        let with_head = is_asked || self.is_head_due(tick);
        if with_head {
            self.look_before_writing(tick)?;
        }
        match self
            .has_turn(tick)
            .then(|| self.shared.member.confirm())
            .flatten()
        {
            Some(point) => self.write(tick, point, with_head),
            None => {
                self.shared.state().writing = None;
                self.due_at = Some(tick.now + READ_INTERVAL);
                Ok(())
            }
        }
    }

    /// Reads the head. A silent writer may have stored one after its last bulletin, as it does at its stop. That head is no sign
    /// of life, so the wait for the turn does not begin again.
    fn look_before_writing(&mut self, tick: &Tick) -> Result<(), Error> {
        let writer = self.shared.tip().map(|tip| tip.writer);
        if !self.monitor.is_own {
            // The last writer may have stopped because the location has a new owner. And this tick's read may be seconds old,
            // because a member that is cut off waits for its confirmation.
            self.monitor.expire();
        }
        self.monitor.look(tick)?;
        if let Some(tip) = self.shared.tip().filter(|tip| Some(tip.writer) == writer) {
            self.seen = self.seen.map(|(_, since)| (Some(tip.stamp), since));
        }
        Ok(())
    }

    fn has_turn(&mut self, tick: &Tick) -> bool {
        let tip = self.shared.tip();
        let stamp = tip.as_ref().map(|tip| tip.stamp);
        let seen = self.seen.filter(|(seen, _)| *seen == stamp);
        let since = self.seen.insert(seen.unwrap_or((stamp, tick.now))).1;
        self.may_write()
            && tick.standing.has_turn(
                tip.as_ref(),
                (tick.now - since).saturating_sub(self.monitor.slowness()),
                &tick.peers,
            )
    }

    fn may_write(&self) -> bool {
        self.monitor.is_sure && (self.monitor.is_own || self.monitor.miss.is_none())
    }

    fn is_head_due(&self, tick: &Tick) -> bool {
        let Some(tip) = self.shared.tip() else { return true };
        let Some(stored) = &self.monitor.stored else {
            return true;
        };
        let has_news = tip.since != stored.since
            || tip.ledger.base != stored.ledger.base
            || tip.ledger.damage != stored.ledger.damage
            || tip.ledger.mark != stored.ledger.mark
            || tip.ledger.membership != stored.ledger.membership;
        let is_prompted = self.shared.state().notice.wants_base(&tip);
        let interval = match tip.point == stored.point {
            _ if is_prompted => PROMPTED_HEAD_INTERVAL,
            true => IDLE_HEAD_INTERVAL,
            false => BUSY_HEAD_INTERVAL,
        };
        let is_quiet = tick.pace == Pace::Quiet && stored.ledger.quiet_ms > 0;
        let is_own = self.monitor.is_own && stored.writer == tick.standing.id;
        !is_quiet || !is_own || has_news || tick.is_due(self.head_stored_at, interval)
    }

    fn write(&mut self, tick: &Tick, point: Point, with_head: bool) -> Result<(), Error> {
        // Another member may have begun the backup while `point` was confirmed. Beginning it again would leave a gap.
        if self.shared.tip().is_none() {
            self.look_before_writing(tick)?;
            if self.shared.tip().is_some() {
                return Ok(());
            }
        }
        let archive = self.monitor.claim(tick)?;
        if !self.monitor.is_own {
            self.take_over(tick, &archive, point)?;
        }

        let point = self.point_to_store(point);
        let is_idle = self
            .shared
            .tip()
            .is_some_and(|tip| tip.point.index == point.index);
        // An idle writer rarely reads the head in S3, and a copy of its cluster may have continued the backup meanwhile.
        if self.was_idle && !is_idle {
            self.look_before_writing(tick)?;
            if !self.monitor.is_own {
                return Ok(());
            }
        }
        self.was_idle = is_idle;

        if self
            .monitor
            .stored
            .as_ref()
            .is_some_and(|head| head.writer == tick.standing.id)
        {
            // Also if the next write fails: retention may have to make room for it.
            self.shared.state().writing = Some(archive.clone());
        }
        space::check(&self.shared)?;
        let is_busy = self.store_entries(tick, &archive, point)?;
        self.advance(tick, point);
        let tip = self.shared.change_tip(|tip| {
            tip.cluster_ms = tick.standing.cluster_ms;
            if tip.is_whole() && tip.ledger.damage.is_none() {
                tip.complete_ms = Some(tick.wall_ms);
            }
        });
        let is_whole = tip.is_whole();
        if with_head {
            self.store_head(tick, &archive, tip)?;
        }
        self.shared.state().writing = Some(archive);
        self.due_at = (!is_busy && is_whole).then(|| tick.now + WRITE_INTERVAL);
        Ok(())
    }

    /// `newest`, or the tip's point if only heartbeats have followed it.
    fn point_to_store(&mut self, newest: Point) -> Point {
        // A base beyond the stored changes would show as a gap.
        let begun_base = self.shared.state().begun_base;
        match self.shared.tip().filter(|tip| begun_base <= tip.point.index) {
            Some(tip) if self.heartbeats.can_wait(&*self.shared.member, &tip, newest) => tip.point,
            _ => newest,
        }
    }

    fn take_over(&mut self, tick: &Tick, archive: &Archive, own: Point) -> Result<(), Error> {
        let member = &*self.shared.member;
        let comparison = Comparison { archive, member, own };
        let mut tip = match self.shared.tip() {
            Some(tip) if comparison.excludes_head(&tip)? => return Err(self.shared.refuse_history()),
            Some(tip) => tip,
            None => {
                if self.shared.was_begun(&tick.standing) {
                    tracing::warn!(
                        "the earlier restore points of the backup are lost; it begins again at {own}"
                    );
                }
                Head {
                    point: own,
                    since: own.index,
                    ..Head::default()
                }
            }
        };
        let rival = tick.peers.writer().map_or(0, |writer| writer.tip.ledger.serial);
        tip.ledger.serial = tip.ledger.serial.max(rival);
        let mut state = self.shared.state();
        state.tip = Some(tip);
        state.unread.clear();
        state.takeovers += 1;
        self.head_stored_at = None;
        self.monitor.is_own = true;
        Ok(())
    }

    /// Moves the tip to `point`, whose entries are stored.
    fn advance(&self, tick: &Tick, point: Point) -> Head {
        let log = self.shared.member.lineage().into_summary();
        let membership = self.shared.member.membership().map(Box::new);
        self.shared.change_tip(|tip| {
            tip.writer = tick.standing.id;
            tip.writer_name.clone_from(&tick.standing.name);
            tip.stamp = u64::from_le_bytes(seal::random());
            tip.point = point;
            tip.ledger.term = log.term_at(point.index);
            tip.ledger.mark = log.mark_at(point.index);
            tip.ledger.awaits_mark = tip
                .ledger
                .mark
                .is_some_and(|mark| log.term_at(mark.index) != tip.ledger.term);
            tip.ledger.membership = membership;
            tip.ledger.quiet_ms = match tick.pace {
                Pace::Quiet => (IDLE_HEAD_INTERVAL + BUSY_HEAD_INTERVAL).as_millis() as u64,
                Pace::Free | Pace::Compatible => 0,
            };
            tip.ledger.serial += 1;
        })
    }

    fn store_head(&mut self, tick: &Tick, archive: &Archive, mut head: Head) -> Result<(), Error> {
        let is_first = self.head_stored_at.is_none();
        if is_first {
            head.ledger.serial += TAKEOVER_SERIALS;
        }
        archive.put_head(&head)?;
        if is_first {
            // Only now: a member that cannot write must not outrank the one that can.
            self.shared
                .change_tip(|tip| tip.ledger.serial = head.ledger.serial);
            tracing::info!("this member writes the backup to {}", archive.location);
        }
        self.monitor.stored = Some(head);
        self.head_stored_at = Some(tick.now);
        Ok(())
    }

    /// Stores the entries between the tip and `point`. Returns whether they filled an object.
    fn store_entries(&mut self, tick: &Tick, archive: &Archive, point: Point) -> Result<bool, Error> {
        let tip = self.shared.tip().expect("the caller has a tip");
        let mut first = tip.tail() + 1;
        let mut is_busy = false;
        while first <= point.index {
            self.shared.check_writable()?;
            let entries = match self.shared.member.entries(first, point.index, OBJECT_BYTES) {
                Ok(entries) => entries,
                // This member has got its turn without them, so no other one will store them.
                Err(why) if first < tick.standing.first_index && self.shared.state().last_point.is_none() => {
                    tracing::warn!(
                        "the backup lacks the changes after {} up to its next full backup, at {point} or later: the log no longer has \
                         them ({why})",
                        tip.point
                    );
                    self.shared.change_tip(|tip| {
                        tip.since = point.index;
                        tip.last = None;
                    });
                    return Ok(false);
                }
                Err(why) => {
                    self.unreadable = Some(first);
                    return Err(Error::Unavailable(format!(
                        "cannot read entry {first} from the log: {why}"
                    )));
                }
            };
            let last = entries.last().expect("there is at least one entry").index;
            let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
            let changes = Changes {
                first,
                last,
                end: (last == point.index).then_some(point),
            };
            archive.put_entries(&changes, entries)?;
            self.monitor.has_uploaded = true;
            self.shared.change_tip(|tip| tip.last = Some(changes));
            let mut state = self.shared.state();
            state.unread.push(changes);
            state.unreviewed_bytes += bytes as u64;
            first = last + 1;
            is_busy |= changes.end.is_none();
        }
        Ok(is_busy)
    }

    /// Stores the entries up to `last` before the member stops. Every member does, and needs no leader for it: when all stop at
    /// once, the writer may never apply what another one has acknowledged.
    fn store_rest(&mut self, tick: &Tick, last: Point) -> Result<(), Error> {
        if !self.may_write() || !self.shared.tip().is_some_and(|tip| tip.is_whole()) {
            self.step(tick)?;
        }
        let Some(tip) = self
            .shared
            .tip()
            .filter(|tip| self.may_write() && tip.tail() <= last.index)
        else {
            return Ok(());
        };
        self.monitor.check_history(tick)?;
        let archive = self.shared.reopen(&tick.standing)?;
        // Without a writer of its own, this cluster may be a copy, whose original has gone on since the comparison. The
        // original would not notice these entries for minutes, because they come without a head.
        let is_unattended = !self.monitor.is_own && tick.peers.writer().is_none();
        if is_unattended
            && survey::has_foreign_changes(&archive, &*self.shared.member, tip.tail(), last.index)?
        {
            return Err(self.shared.refuse_history());
        }
        self.store_entries(tick, &archive, last)?;
        let is_behind = self
            .monitor
            .stored
            .as_ref()
            .is_none_or(|head| head.point.index < last.index || head.base != tip.base);
        if self.monitor.is_own && is_behind && archive.head()? == self.monitor.stored {
            let head = self.advance(tick, last);
            self.store_head(tick, &archive, head)?;
        }
        Ok(())
    }

    /// Passes the outcome of a tick to the log, the status and the peers.
    fn publish(&mut self, tick: &Tick, is_working: bool) {
        let tip = self.shared.tip().filter(|_| self.may_write());
        if let Some(tip) = &tip {
            self.show(tip);
            // Not the tip: after a restart of all members, the listing may lack the last objects.
            self.monitor
                .stored
                .iter()
                .for_each(|head| self.shared.member.keep_log(head.point.index));
        }
        // Already before the first base: it ends on another thread, and the location may vanish before the next tick.
        if self.monitor.stored.is_some() || tick.peers.writer().is_some() {
            self.shared.note_begun(&tick.standing);
        }
        let is_writing = is_working && self.monitor.is_own && self.head_stored_at.is_some();
        let heads = tip.zip(self.monitor.stored.clone()).filter(|_| is_writing);
        if let Some((tip, _)) = &heads {
            self.dispute.settle(tip);
        } else if let Some(writer) = tick.peers.writer().filter(|_| is_working && self.may_write()) {
            self.dispute.settle(&writer.tip);
        }
        let mut state = self.shared.state();
        state.bulletin = Bulletin {
            member: tick.standing.id,
            location: self.shared.options.place(),
            first_index: tick.standing.first_index,
            misses_head: self.monitor.miss.is_some(),
            foreign: state.foreign.clone(),
            writing: heads.map(|(tip, stored)| Progress {
                tip,
                stored,
                notice: state.notice.clone(),
            }),
        };
        state.published_at = Instant::now();
    }

    /// Lets the member purge a log that has filled its disk, until the next tick. Deleting and compacting do not free that space,
    /// so writes would wait for the location.
    fn release_full_log(&mut self, tick: &Tick) {
        let is_recent = |ms: u64| tick.wall_ms.saturating_sub(ms) < FULL_LOG_PATIENCE_MS;
        if self.complete_ms.is_some_and(is_recent) || !self.shared.member.is_log_full() {
            return;
        }
        if !std::mem::replace(&mut self.has_released_log, true) {
            tracing::warn!(
                "the log's disk is full, so it no longer keeps the entries that the backup lacks; the backup may get a gap"
            );
        }
        self.shared.member.keep_log(u64::MAX);
    }

    /// Takes the tip into the status. Its age then grows by the monotonic clock.
    fn show(&mut self, tip: &Head) {
        let mut state = self.shared.state();
        state.status.writer.clone_from(&tip.writer_name);
        if let Some(complete_ms) = tip.complete_ms.filter(|ms| Some(*ms) != self.complete_ms) {
            self.complete_ms = Some(complete_ms);
            self.has_released_log = false;
            state.status.age = Duration::from_millis(crate::now_ms().saturating_sub(complete_ms));
            state.aged_at = Instant::now();
        }
        if tip.is_whole() {
            state.status.revision = Some(tip.point.revision);
            state.restorable_index = tip.tail();
        } else if tip.base.is_none() {
            // The writer may have begun anew before this member has missed the old backup.
            state.status.revision = None;
            state.restorable_index = 0;
        }
    }
}
