//! Connects `kvorum-backup` with a running member, and reports how the backup stands.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::activity::{BackupReport, now_ms};
use kvorum_api::metrics::Metrics;
use kvorum_api::replica::handle::ReplicaHandle;
use kvorum_backup::{Frames, Key, Location, Member, Options, Point, Standing, Writer};
use kvorum_mvcc::{LsmStore, ReadView, Reader, StoreError};
use kvorum_node::LogReader;
use kvorum_options::backup::BackupOptions;
use kvorum_proto::kvorum::v1::BackupStatus;
use kvorum_raft::Entry;
use tokio::runtime::Handle;

use crate::directory::log_disk::LogDisk;
use crate::ending::StartError;
use crate::threads::inbox::{Notice, NoticeSender};

/// Checks the settings and reads the key. A location that does not answer is no reason not to start.
pub(crate) fn configure(options: &BackupOptions, data_dir: &Path) -> Result<Option<Options>, StartError> {
    options.validate().map_err(StartError::other)?;
    if options.to.is_empty() {
        return Ok(None);
    }
    let location = Location::open(&options.to, Some(data_dir));
    let mut backup =
        Options::new(location.map_err(|error| StartError::Other(format!("backup-to: {error}")))?);
    backup.key = options
        .key_file
        .as_deref()
        .map(Key::read)
        .transpose()
        .map_err(StartError::other)?;
    (backup.keep, backup.base_interval) = (options.keep, options.base_interval);
    Ok(Some(backup))
}

/// The member, as the backup sees it.
pub(crate) struct Backed {
    pub(crate) handle: ReplicaHandle,
    pub(crate) state: Reader<LsmStore>,
    pub(crate) log: LogReader<LogDisk>,
    pub(crate) notices: NoticeSender,
    pub(crate) runtime: Handle,
}

/// The backup runs for as long as this lives.
pub(crate) struct RunningBackup(BackupReport);

impl RunningBackup {
    /// The report does not keep the backup running: a connection that holds it may outlive the member.
    pub(crate) fn report(&self) -> BackupReport {
        let running = Arc::downgrade(&self.0);
        Arc::new(move || running.upgrade().map(|report| report()).unwrap_or_default())
    }
}

impl Backed {
    pub(crate) fn start(self, options: Options, metrics: &Metrics) -> Result<RunningBackup, StartError> {
        // Until the head is read, all entries may be needed.
        self.keep_log(0);
        let (location, is_encrypted) = (options.location.to_string(), options.key.is_some());
        let writer = Writer::start(options, self).map_err(StartError::other)?;
        let report: BackupReport = Arc::new(move || {
            let status = writer.status();
            BackupStatus {
                location: location.clone(),
                is_encrypted,
                writer: status.writer,
                revision: status.revision.unwrap_or(0),
                age_ms: status.age.as_millis() as u64,
                verified_age_ms: status
                    .verified_ms
                    .map_or(0, |at| now_ms().saturating_sub(at).max(1)),
                error: status.error.unwrap_or_default(),
            }
        });
        let shown = Arc::downgrade(&report);
        metrics.source(move |page| {
            let Some(status) = shown.upgrade().map(|report| report()) else { return };
            let verified_s = (status.verified_age_ms > 0).then(|| now_ms().saturating_sub(status.verified_age_ms) / 1000);
            page.gauge(
                "kvorum_backup_age_seconds",
                "Age of the newest moment that can be restored; the time since the start while none is known.",
            )
            .sample_float(&[], status.age_ms as f64 / 1000.0);
            page.gauge("kvorum_backup_verified_timestamp_seconds", "When the backup was last verified; 0 for never.")
                .sample(&[], verified_s.unwrap_or(0));
            page.gauge("kvorum_backup_failing", "Whether this member cannot read or write the backup.")
                .sample(&[], u64::from(!status.error.is_empty()));
        });
        Ok(RunningBackup(report))
    }
}

/// The point of a view. Before the leader has written its clock, it has the present time.
pub(crate) fn point_of(view: &ReadView<LsmStore>) -> Result<Point, StoreError> {
    let mut point = Point::default();
    (point.index, point.revision, point.digest) = (view.applied().1, view.revision(), view.digest());
    let wall_ms = view
        .wall_offset_ms()?
        .map(|offset| view.time_ms().wrapping_add_signed(offset));
    (point.cluster_ms, point.wall_ms) = (view.time_ms(), wall_ms.unwrap_or_else(now_ms));
    Ok(point)
}

impl Member for Backed {
    fn standing(&self) -> Option<Standing> {
        let (status, mut standing) = (self.handle.status(), Standing::default());
        (standing.cluster, standing.id, standing.leader) = (status.cluster.uuid, status.id, status.leader);
        (standing.first_index, standing.cluster_ms) = (status.first, status.time_ms);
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
        answered.recv().ok()?.ok()?;
        point_of(&self.state.view()).ok()
    }

    fn entries(&self, first: u64, last: u64, bytes_max: usize) -> Result<Vec<Entry>, String> {
        self.log
            .fetch(first, last, bytes_max)
            .map_err(|error| error.to_string())
    }

    fn snapshot(&self) -> Result<(Point, Frames), String> {
        let view = self.state.view();
        let (point, mut frames) = (
            point_of(&view).map_err(|error| error.to_string())?,
            view.snapshot(),
        );
        let next = move || {
            frames.renew();
            frames.next_frame().map_err(|error| error.to_string())
        };
        Ok((point, Box::new(next)))
    }

    fn keep_log(&self, index: u64) {
        (self.notices)(Notice::KeepLog(index));
    }
}
