//! Connects `kvorum-backup` with a running member, and reports how the backup stands.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::activity::{BackupReport, now_ms};
use kvorum_api::condition::{Condition, Present, backup_error, detail_about};
use kvorum_api::member::conditions::Detect;
use kvorum_api::metrics::Metrics;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_backup::{
    ForeignBackup, Frames, Key, Lineage, Location, Mark, Member, Membership, Options, Point, Standing,
    Status, Writer,
};
use kvorum_datadir::log_disk::LogDisk;
use kvorum_datadir::recovery::history::{History, Surplus};
use kvorum_datadir::recovery::journal::recovery_of;
use kvorum_datadir::space::SpaceWatch;
use kvorum_datadir::{StartError, notes, placement};
use kvorum_model::{Command, LogEntry};
use kvorum_mvcc::follow::preview;
use kvorum_mvcc::{LsmStore, ReadView, Reader, StoreError, TermMark};
use kvorum_options::MemberOptions;
use kvorum_proto::kvorum::v1::BackupStatus;
use kvorum_raft::{Entry, EntryKind};
use kvorum_replica::LogReader;
use kvorum_replica::discovery::Size;
use tokio::runtime::Handle;

use crate::inbox::{Notice, NoticeSender};
use crate::peers::PeerNet;
use crate::peers::bulletins::Bulletins;

/// From this feature level on, all members exchange bulletins.
const BULLETINS_LEVEL: u32 = 7;
/// How long a member that stops waits for the backup.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the backup then waits for a leader. The other members may have stopped already.
const LAST_BARRIER_TIMEOUT: Duration = Duration::from_millis(300);

/// Checks the settings and reads the key. A location that does not answer, or is not trusted, is no reason not to start.
pub fn configure(member: &MemberOptions) -> Result<Option<Options>, StartError> {
    let options = &member.backup;
    options.validate().map_err(StartError::other)?;
    if options.to.is_empty() {
        return Ok(None);
    }
    let location = Location::open(&options.to, Some(&member.data_dir));
    let mut backup =
        Options::new(location.map_err(|error| StartError::Other(format!("backup-to: {error}")))?);
    backup.key = options
        .key_file
        .as_deref()
        .map(Key::read)
        .transpose()
        .map_err(StartError::other)?;
    (backup.keep, backup.base_interval) = (options.keep, options.base_interval);
    backup.member_dirs = vec![
        member.data_dir.clone(),
        placement::log_dir(member),
        placement::store_dir(member),
    ];
    Ok(Some(backup))
}

/// The member, as the backup sees it.
pub(crate) struct Backed {
    pub(crate) location: String,
    pub(crate) handle: ReplicaHandle,
    pub(crate) state: Reader<LsmStore>,
    pub(crate) log: LogReader<LogDisk>,
    pub(crate) notices: NoticeSender,
    pub(crate) runtime: Handle,
    pub(crate) data_dir: PathBuf,
    pub(crate) bulletins: Arc<Bulletins>,
    pub(crate) is_stopping: Arc<AtomicBool>,
    /// Set once the member's threads run.
    pub(crate) space: Arc<OnceLock<Arc<SpaceWatch>>>,
}

/// The backup runs for as long as this lives. Others get weak references: a connection may outlive the member.
pub(crate) struct RunningBackup {
    location: String,
    is_encrypted: bool,
    state: Reader<LsmStore>,
    bulletins: Arc<Bulletins>,
    is_stopping: Arc<AtomicBool>,
    space: Arc<OnceLock<Arc<SpaceWatch>>>,
    writer: Arc<Writer>,
}

impl RunningBackup {
    pub(crate) fn report(&self) -> BackupReport {
        let writer = Arc::downgrade(&self.writer);
        let location = self.location.clone();
        let is_encrypted = self.is_encrypted;
        Arc::new(move || {
            let Some(status) = writer.upgrade().map(|writer| writer.status()) else {
                return BackupStatus::default();
            };
            BackupStatus {
                location: location.clone(),
                is_encrypted,
                error: broken(&status)
                    .as_ref()
                    .map(backup_error)
                    .or(status.error)
                    .unwrap_or_default(),
                writer: status.writer,
                revision: status.revision.unwrap_or(0),
                age_ms: status.age.as_millis() as u64,
                verified_age_ms: status
                    .verified_ms
                    .map_or(0, |at| now_ms().saturating_sub(at).max(1)),
            }
        })
    }

    pub(crate) fn detector(&self) -> Detect {
        let writer = Arc::downgrade(&self.writer);
        Arc::new(move |condition| {
            let present = writer.upgrade().and_then(|writer| broken(&writer.status()));
            let cases = present
                .into_iter()
                .filter(|present| present.condition == condition);
            cases.map(|present| present.detail).collect()
        })
    }

    /// Begins to fetch the peers' bulletins. Returns the source of this member's.
    pub(crate) fn connect(&self, net: &PeerNet) -> Weak<Writer> {
        net.fetch_bulletins(&self.bulletins);
        Arc::downgrade(&self.writer)
    }

    /// Lets the backup see when the log's disk is full.
    pub(crate) fn watch_space(&self, space: &Arc<SpaceWatch>) {
        self.space.get_or_init(|| space.clone());
    }

    /// Stores all that this member has applied, or logs what is missing.
    pub(crate) fn finish(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        match point_of(&self.state.view()) {
            Ok(last) => self.writer.finish(last, FINISH_TIMEOUT),
            Err(error) => tracing::warn!("the backup may lack the last changes: {error}"),
        }
    }
}

fn broken(status: &Status) -> Option<Present> {
    match (&status.damage, &status.error) {
        (Some(damage), Some(error)) => Some(Condition::BackupDamaged.with(format!("{damage}; {error}"))),
        (Some(damage), None) => Some(Condition::BackupDamaged.with(damage)),
        (None, Some(error)) if status.is_refused => Some(Condition::BackupRefused.with(error)),
        (None, _) => None,
    }
}

impl Backed {
    /// Describes a backup, unless this member has all of its writes.
    fn missing_writes(&self, backup: &ForeignBackup) -> Option<String> {
        let stored = History::of_backup(backup.cluster, &backup.tip?);
        let own = History::of(&self.state.view(), self.handle.status().cluster.uuid);
        let verdict = match stored.writes_beyond(&own) {
            Surplus::None => return None,
            Surplus::Some => "with writes that the cluster lacks",
            Surplus::Unknown => "and may have writes that the cluster lacks",
        };
        Some(detail_about(
            &self.location,
            &format!("it has {stored}, {verdict}"),
        ))
    }

    pub(crate) fn start(self, options: Options, metrics: &Metrics) -> Result<RunningBackup, StartError> {
        // Until the head is read, all entries may be needed.
        self.keep_log(0);
        let running = RunningBackup {
            location: options.location.to_string(),
            is_encrypted: options.key.is_some(),
            state: self.state.clone(),
            bulletins: self.bulletins.clone(),
            is_stopping: self.is_stopping.clone(),
            space: self.space.clone(),
            writer: Arc::new(Writer::start(options, self).map_err(StartError::other)?),
        };
        let writer = Arc::downgrade(&running.writer);
        metrics.source(move |page| {
            let Some(status) = writer.upgrade().map(|writer| writer.status()) else { return };
            let is_broken = status.is_refused || status.damage.is_some();
            page.gauge(
                "kvorum_backup_age_seconds",
                "Age of the latest point in time that can be restored; the time since the start while none is known.",
            )
            .sample_float(&[], status.age.as_millis() as f64 / 1000.0);
            page.gauge("kvorum_backup_verified_timestamp_seconds", "When the backup was last verified; 0 for never.")
                .sample(&[], status.verified_ms.unwrap_or(0) / 1000);
            page.gauge("kvorum_backup_failing", "Whether this member cannot read or write the backup, or it is broken.")
                .sample(&[], u64::from(is_broken || status.error.is_some()));
            page.gauge("kvorum_backup_broken", "Whether the backup is damaged, gone, not shared, or not this cluster's.")
                .sample(&[], u64::from(is_broken));
        });
        Ok(running)
    }
}

/// The point of a view. Before the leader has written its clock, it has the present time.
pub fn point_of(view: &ReadView<LsmStore>) -> Result<Point, StoreError> {
    let mut point = Point::default();
    (point.index, point.revision, point.digest) = (view.applied().1, view.revision(), view.digest());
    let wall_ms = view
        .wall_offset_ms()?
        .map(|offset| view.time_ms().wrapping_add_signed(offset));
    (point.cluster_ms, point.wall_ms) = (view.time_ms(), wall_ms.unwrap_or_else(now_ms));
    Ok(point)
}

/// `None` for Raft's own entries, and for a malformed one, which the applier reports.
pub fn command_of(entry: &Entry) -> Option<Command> {
    match entry.kind {
        EntryKind::Command => Some(LogEntry::decode(entry.data.clone()).ok()?.command),
        EntryKind::Config | EntryKind::Noop => None,
    }
}

impl Member for Backed {
    fn predecessors(&self) -> Vec<u128> {
        recovery_of(&self.data_dir)
            .filter(|recovery| !recovery.origin.leaves_backup)
            .into_iter()
            .flat_map(|recovery| recovery.replaces)
            .collect()
    }

    fn standing(&self) -> Option<Standing> {
        let (status, mut standing) = (self.handle.status(), Standing::default());
        (standing.cluster, standing.id, standing.leader) = (status.cluster.uuid, status.id, status.leader);
        (standing.first_index, standing.cluster_ms) = (status.first, status.time_ms);
        standing.is_upgraded = status.cluster.feature_level >= BULLETINS_LEVEL;
        standing.name.clone_from(&self.handle.identity().name);
        standing.voters.extend(status.configuration.voters.iter());
        (self.handle.is_ready() && standing.cluster != 0).then_some(standing)
    }

    fn confirm(&self) -> Option<Point> {
        let (handle, (answer, answered)) = (self.handle.clone(), std::sync::mpsc::channel());
        // Not `block_on`, which panics if the runtime ends meanwhile.
        self.runtime.spawn(async move {
            answer
                .send(handle.read_barrier(handle.deadline(None)).await)
                .is_ok()
        });
        let answer = loop {
            match answered.recv_timeout(LAST_BARRIER_TIMEOUT) {
                Err(RecvTimeoutError::Timeout) if !self.is_stopping.load(Ordering::Relaxed) => {}
                answer => break answer,
            }
        };
        answer.ok()?.ok()?;
        point_of(&self.state.view()).ok()
    }

    fn entries(&self, first: u64, last: u64, bytes_max: usize) -> Result<Vec<Entry>, String> {
        self.log
            .fetch(first, last, bytes_max)
            .map_err(|error| error.to_string())
    }

    fn snapshot(&self) -> Result<(Point, Frames), String> {
        let view = self.state.held_by("a full backup").view();
        let (point, mut frames) = (
            point_of(&view).map_err(|error| error.to_string())?,
            view.snapshot(),
        );
        let next = move || frames.next_frame().map_err(|error| error.to_string());
        Ok((point, Box::new(next)))
    }

    fn keep_log(&self, index: u64) {
        (self.notices)(Notice::KeepLog(index));
    }

    fn is_heartbeat(&self, entry: &Entry) -> bool {
        matches!(command_of(entry), Some(Command::StandbyPart(part)) if preview::is_heartbeat(&part))
    }

    fn is_log_full(&self) -> bool {
        self.space.get().is_some_and(|space| space.is_log_full())
    }

    fn store_bytes(&self) -> u64 {
        self.handle.store_metrics().disk_bytes
    }

    fn lineage(&self) -> Lineage {
        let view = self.state.view();
        let marks = view.term_marks();
        Lineage {
            terms: view.terms().runs().collect(),
            marks: marks
                .iter()
                .map(|&TermMark { index, hash, .. }| Mark { index, hash })
                .collect(),
            marks_from: Some(TermMark::complete_from(marks)),
        }
    }

    fn membership(&self) -> Option<Membership> {
        let status = self.handle.status();
        let mut membership = Membership {
            size: Size::of(&status.cluster).map(Size::get),
            ..Membership::default()
        };
        for member in status
            .cluster
            .members
            .values()
            .filter(|member| !member.name.is_empty())
        {
            let group = match status.configuration.is_voter(member.id) {
                true => &mut membership.voters,
                false => &mut membership.learners,
            };
            if let Some(address) = member.peer_addresses.first() {
                group.insert(member.name.clone(), address.clone());
            }
        }
        (membership.voters.len() >= status.configuration.voters.len()).then_some(membership)
    }

    fn bulletins(&self) -> Vec<Bytes> {
        self.bulletins.all()
    }

    fn note_foreign(&self, backup: Option<ForeignBackup>) {
        let noted = self.handle.noted();
        noted.set_backup_foreign(backup.is_some());
        // A displaced cluster must not be advised to replace its data with that of a copy.
        let candidate = backup.filter(|backup| !backup.is_takeover);
        noted.set(
            Condition::BackupAhead,
            candidate.and_then(|backup| self.missing_writes(&backup)),
        );
    }

    fn remember(&self, backup: u128) {
        if let Err(error) = notes::BACKUP.write(&self.data_dir, backup) {
            tracing::warn!(
                "cannot note the backup in the data directory, so a restart would not notice its loss: {error}"
            );
        }
    }

    fn remembered(&self) -> Option<u128> {
        notes::BACKUP.read(&self.data_dir)
    }
}
