//! Keeps a member's picture of the backup up to date, from the writer's bulletins and from the location.
//!
//! It refuses a location that has vanished, that the writer does not share, or that holds another history.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::bulletin::Progress;
use super::pace::Pace;
use super::survey::{self, Comparison};
use super::{Shared, Tick};
use crate::archive::Head;
use crate::notice::ANEW;
use crate::{Archive, Error, succession};

/// The writer's head may be absent for this time, while members take over or a lost one is replaced.
const SHARING_PATIENCE: Duration = Duration::from_secs(8);
/// The owner is read within this time after an upload. A recovery that takes the location changes nothing else that a writer needs.
const OWNER_PATIENCE: Duration = Duration::from_secs(45);

pub(super) const VANISHED: &str = "its objects have vanished, or the members do not share this location; mount the same volume on all members, \
                 or begin again with `kvorum backup base LOCATION --anew`";

/// The location lacks the head of a member that writes.
pub(super) struct Miss {
    since: Instant,
    /// The stamps of the head in the location, and of the last one that the writer has stored.
    found: Option<u64>,
    announced: u64,
    /// How many more heads the writer has announced. The first may be older than the miss.
    unseen: u32,
}

pub(super) struct BackupMonitor {
    shared: Arc<Shared>,
    /// `None` while the location is empty, or was not read.
    pub archive: Option<Archive>,
    /// The head in the location.
    pub stored: Option<Head>,
    /// Whether the tip is known to be the end of the backup, and of this member's history.
    pub is_sure: bool,
    /// Whether this member has made the tip.
    pub is_own: bool,
    /// Whether this member has stored changes since it read the owner.
    pub has_uploaded: bool,
    pub miss: Option<Miss>,
    /// Why the notice cannot be read. That is reported, but keeps no change from being stored.
    pub notice_error: Option<Error>,
    /// The member's predecessors when the owner was last read.
    predecessors: Vec<u128>,
    /// How long the last two reads of the head have taken.
    latencies: [Duration; 2],
    owner_read_at: Option<Instant>,
    owner_checked_at: Option<Instant>,
    head_read_at: Option<Instant>,
    notice_read_at: Option<Instant>,
}

impl BackupMonitor {
    pub fn new(shared: Arc<Shared>) -> BackupMonitor {
        BackupMonitor {
            shared,
            archive: None,
            stored: None,
            is_sure: false,
            is_own: false,
            has_uploaded: false,
            miss: None,
            notice_error: None,
            predecessors: Vec::new(),
            latencies: Default::default(),
            owner_read_at: None,
            owner_checked_at: None,
            head_read_at: None,
            notice_read_at: None,
        }
    }

    /// Makes the next call read the owner and the head.
    pub fn expire(&mut self) {
        self.owner_read_at = None;
        self.head_read_at = None;
    }

    /// Whether a location that was refused may now be taken over. A member may learn of its recovery after its start.
    pub fn has_new_predecessors(&self) -> bool {
        self.archive.is_none() && self.predecessors != self.shared.member.predecessors()
    }

    /// How much longer than usual a living writer may be silent, because the location is slow. One step has up to six requests.
    pub fn slowness(&self) -> Duration {
        let latency = self.latencies[0].min(self.latencies[1]);
        (6 * latency)
            .saturating_sub(Duration::from_secs(2))
            .min(Duration::from_secs(60))
    }

    /// Drops all that is known of the location's content.
    pub fn forget(&mut self) {
        self.stored = None;
        self.is_sure = false;
        self.adopt(None);
    }

    fn adopt(&mut self, tip: Option<Head>) {
        self.is_own = false;
        let mut state = self.shared.state();
        state.tip = tip;
        state.writing = None;
    }

    /// Reads what is due.
    pub fn refresh(&mut self, tick: &Tick) -> Result<(), Error> {
        if let Some(writer) = tick.peers.writer().filter(|_| tick.pace == Pace::Quiet) {
            self.follow(writer);
        }
        self.check_owner(tick)?;
        let is_settled =
            self.is_sure && self.archive.is_some() && self.stored.is_some() && self.miss.is_none();
        if !is_settled || tick.is_due(self.head_read_at, tick.pace.head()) {
            self.look(tick)?;
        }
        self.check_history(tick)?;
        // Not before the comparison: nothing is written to the backup of another history.
        if self.is_sure && self.archive.as_ref().is_some_and(|archive| archive.lacks_owner) {
            self.archive = Some(self.shared.reopen(&tick.standing)?);
        }
        if (tick.pace != Pace::Quiet || self.is_own) && tick.is_due(self.notice_read_at, tick.pace.notice()) {
            self.read_notice(tick)?;
        }
        Ok(())
    }

    /// Makes the next look find a new owner. It takes one request, where opening the location anew takes three.
    fn check_owner(&mut self, tick: &Tick) -> Result<(), Error> {
        let read_at = self.owner_read_at.max(self.owner_checked_at);
        if self.has_uploaded && tick.is_due(read_at, OWNER_PATIENCE) {
            if self.shared.options.location.owner()? != Some(tick.standing.cluster) {
                self.expire();
            }
            self.has_uploaded = false;
            self.owner_checked_at = Some(tick.now);
        }
        Ok(())
    }

    fn follow(&mut self, writer: &Progress) {
        if self.is_own {
            let serial = self.shared.tip().map_or(0, |tip| tip.ledger.serial);
            if writer.tip.ledger.serial < serial {
                return;
            }
            // Two members have written at once, perhaps each to a location of its own.
            self.expire();
        }
        self.adopt(Some(writer.tip.clone()));
        self.stored = Some(writer.stored.clone());
        self.notice_error = None;
        self.is_sure = true;
        // Not merged with this member's: its last verification may be that of a backup that has vanished since.
        self.shared.state().notice = writer.notice.clone();
    }

    /// Reads the head, at most once in a tick.
    pub fn look(&mut self, tick: &Tick) -> Result<(), Error> {
        if self.head_read_at == Some(tick.now) {
            return Ok(());
        }
        self.head_read_at = Some(tick.now);
        if self.archive.is_none() || tick.is_due(self.owner_read_at, tick.pace.owner()) {
            self.open(tick)?;
        }
        let Some(archive) = self.archive.clone() else {
            return Ok(());
        };
        self.check_history(tick)?;
        let began = Instant::now();
        let head = archive.head()?;
        self.latencies = [self.latencies[1], began.elapsed()];
        if head.is_none() && self.owner_read_at != Some(tick.now) {
            // More than the head may be gone.
            self.expire();
            return self.look(tick);
        }
        let is_of_peer = self.check_sharing(tick, head.as_ref())?;
        if let Some(head) = head.as_ref().filter(|head| self.stored.as_ref() != Some(*head)) {
            // A member that was forced anew may write here while this cluster runs on.
            let goes_on = self.stored.as_ref().is_some_and(|last| {
                last.writer == head.writer
                    && last.ledger.term == head.ledger.term
                    && last.ledger.mark == head.ledger.mark
            });
            self.is_sure = is_of_peer || self.is_sure && goes_on && head.ledger.quiet_ms == 0;
            self.adopt(Some(head.clone()));
        }
        self.stored = head;
        match self.is_sure || self.miss.is_some() {
            true => Ok(()),
            false => self.survey(&archive),
        }
    }

    fn open(&mut self, tick: &Tick) -> Result<(), Error> {
        let options = &self.shared.options;
        self.predecessors = self.shared.member.predecessors();
        let open = || Archive::open_own(&options.location, options.key.clone(), tick.standing.cluster);
        self.archive = match open() {
            Err(Error::Refused(_)) if !self.predecessors.is_empty() => {
                succession::succeed(options, &tick.standing, &self.predecessors)?;
                open()?
            }
            opened => opened?,
        };
        self.owner_read_at = Some(tick.now);
        self.has_uploaded = false;
        if let Some(archive) = &self.archive {
            // The commands of 0.3.0 write no notice. Without this object, the backup only counts as unverified.
            let verified_ms = archive.verified_ms().unwrap_or_default();
            let mut state = self.shared.state();
            state.notice.verified_ms = state.notice.verified_ms.max(verified_ms);
            return Ok(());
        }
        self.shared.state().clear_findings();
        self.miss = None;
        let was_begun = tick.peers.writer().is_some() || self.shared.was_begun(&tick.standing);
        if was_begun && options.location.objects.get(ANEW)?.is_none() {
            return Err(Error::Refused(VANISHED.to_owned()));
        }
        self.forget();
        self.is_sure = true;
        Ok(())
    }

    /// The archive, which is begun if the location is empty.
    pub fn claim(&mut self, tick: &Tick) -> Result<Archive, Error> {
        if let Some(archive) = &self.archive {
            return Ok(archive.clone());
        }
        let options = &self.shared.options;
        let archive = Archive::claim(&options.location, options.key.clone(), tick.standing.cluster)?;
        if options.location.objects.get(ANEW)?.is_some() {
            options.location.objects.delete(vec![ANEW.to_owned()])?;
        }
        Ok(self.archive.insert(archive).clone())
    }

    /// A refusal outlasts the entries that have shown it, and counts for all members.
    pub fn check_history(&self, tick: &Tick) -> Result<(), Error> {
        let own = self.shared.state().foreign.clone();
        let found = own.or_else(|| tick.peers.0.iter().find_map(|peer| peer.foreign.clone()));
        found.map_or(Ok(()), |why| Err(Error::Refused(why)))
    }

    /// Returns whether a peer has written `head`.
    fn check_sharing(&mut self, tick: &Tick, head: Option<&Head>) -> Result<bool, Error> {
        let is_of_peer = head.is_some_and(|head| tick.peers.writers().any(|writer| writer.has_written(head)));
        // Of two writers that do not see each other's heads, one goes on.
        let mut writers = tick.peers.writers();
        let writer = writers.find(|writer| !self.is_own || writer.tip.writer < tick.standing.id);
        let Some(writer) = writer.filter(|_| !is_of_peer) else {
            self.miss = None;
            return Ok(is_of_peer);
        };
        // A head that another member has replaced shows that the location is shared after all.
        let found = head.map(|head| head.stamp);
        let is_own_head = self.is_own && head == self.stored.as_ref();
        let known = self.miss.take().filter(|miss| miss.found == found || is_own_head);
        let announced = writer.stored.stamp;
        let miss = self.miss.insert(known.unwrap_or(Miss {
            since: tick.now,
            found,
            announced,
            unseen: 0,
        }));
        miss.unseen += u32::from(miss.announced != announced);
        miss.announced = announced;
        miss.found = found;
        if miss.unseen < 2 || tick.now - miss.since < SHARING_PATIENCE {
            return Ok(false);
        }
        Err(Error::Refused(format!(
            "this member does not see what {} stores there, so they do not share this location; mount the same volume on all \
             members, or use one bucket",
            writer.tip.writer_name
        )))
    }

    fn survey(&mut self, archive: &Archive) -> Result<(), Error> {
        let member = &*self.shared.member;
        // Without a leader, each tick would list in vain.
        if member.confirm().is_none() {
            return Ok(());
        }
        let catalog = archive.recent_catalog()?;
        let Some(own) = member.confirm() else {
            return Ok(());
        };
        let comparison = Comparison { archive, member, own };
        if comparison.excludes_catalog(&catalog)? {
            return Err(self.shared.refuse_history());
        }
        self.adopt(survey::tip(&catalog, &own));
        self.stored = catalog.head;
        self.is_sure = true;
        Ok(())
    }

    fn read_notice(&mut self, tick: &Tick) -> Result<(), Error> {
        let Some(archive) = self.archive.clone() else {
            return Ok(());
        };
        let read = archive.notice();
        self.notice_error = read.as_ref().err().cloned();
        if let Ok(Some(notice)) = read {
            self.shared.state().take_notice(notice);
        } else if self.notice_error.is_some() {
            // The whole location may be away.
            self.expire();
        } else if tick.pace == Pace::Quiet {
            // An idle writer reads little else. It keeps a notice there, whose absence then tells of a loss.
            self.expire();
            self.look(tick)?;
            self.shared.state().is_review_due = true;
            if self.is_own && archive.notice()?.is_none() {
                let notice = self.shared.state().notice.clone();
                archive.put_notice(&notice)?;
            }
        }
        self.notice_read_at = Some(tick.now);
        Ok(())
    }
}
