//! Released names that the program no longer uses, as adapters to those that it does.

#![allow(deprecated)]

use std::cell::OnceCell;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;

use kvorum_api::grpc::routes::{Routes, RoutesBuilder};
use kvorum_api::released::Lent;
use kvorum_api::replica::watching::WatchHandle;
use kvorum_backup::{Archive, Point};
use kvorum_follow::FollowOptions;
use kvorum_model::{KeyRange, KeyValue, Revision};
use kvorum_mvcc::{Page, SnapshotError, StoreError};
use kvorum_options::backup::{BackupMoment, BackupOptions};
use kvorum_options::etcd::Serves;
use kvorum_options::formation::FormationOptions;
use kvorum_options::{MemberOptions, ServeOptions};
use kvorum_wal::WalError;

use crate::bootstrap::restore::error::Cause;
use crate::bootstrap::restore::{
    self, Backup, ErrorKind, Fate, Progress, RestoreOptions, RestoreReport, Restored, SnapshotFormat,
    SnapshotStatus, SnapshotSummary, Source,
};
use crate::bootstrap::{StartContext, force};
use crate::directory::identity::IdentityError;
use crate::ending::{ServeError, StartError};
use crate::listeners::Listeners;
use crate::serve::replica_runtime;
use crate::{Availability, Observer, find_data_dir, run_member};

/// Fields of [`MemberOptions`] that `ServeOptions` lacks.
#[derive(Clone, Debug, Default)]
#[deprecated = "use `MemberOptions`"]
#[non_exhaustive]
pub struct Extensions {
    /// See [`MemberOptions::standby`].
    pub follow: Option<FollowOptions>,
    /// See [`MemberOptions::formation`].
    pub formation: FormationOptions,
    /// See [`MemberOptions::backup`].
    pub backup: BackupOptions,
    /// See [`MemberOptions::allow_plaintext_clients`].
    pub allow_plaintext_clients: bool,
}

impl Extensions {
    fn added_to(&self, options: ServeOptions) -> Result<MemberOptions, StartError> {
        let mut options = MemberOptions::from(options);
        options.formation = self.formation.clone();
        options.backup = self.backup.clone();
        options.allow_plaintext_clients = self.allow_plaintext_clients;
        if let Some(source) = &self.follow {
            // A source without endpoints is an error here, but would mean "no standby" in the result.
            source.validate().map_err(StartError::Other)?;
            options.standby = source.into();
        }
        Ok(options)
    }
}

/// Builds the routes of a client socket. [`Serves`] selects which services are added to the builder.
#[deprecated = "use `kvorum_server::serve`"]
pub type MakeRoutes = fn(RoutesBuilder, &kvorum_api::Core, &WatchHandle, Serves) -> Routes;

/// Like [`run_member`], and gives `make_routes` the released form of `Core`.
fn run_lending(
    options: MemberOptions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    observer: Observer<'_>,
) -> Result<(), ServeError> {
    let lent = OnceCell::new();
    let build = |builder, core: &kvorum_api::core::Core, serves| {
        make_routes(
            builder,
            &lent.get_or_init(|| Lent::new(core)).0,
            &core.watch,
            serves,
        )
    };
    run_member(options, &build, stop, observer)
}

/// See [`run_member`] and [`Observer::on_listening`].
#[deprecated = "use `kvorum_server::serve`"]
pub fn run(
    options: ServeOptions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    served: Box<dyn FnOnce() + '_>,
) -> Result<(), ServeError> {
    let observer = Observer::default().on_listening(served);
    run_lending(options.into(), make_routes, stop, observer)
}

/// See [`run_member`] and [`Observer::on_availability`].
#[deprecated = "use `kvorum_server::serve`"]
pub fn run_and_report(
    options: ServeOptions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    report: &mut dyn FnMut(&Availability),
) -> Result<(), ServeError> {
    run_extended(options, &Extensions::default(), make_routes, stop, Some(report))
}

/// Like [`run_and_report`], with more options.
#[deprecated = "use `kvorum_server::serve`"]
pub fn run_extended(
    options: ServeOptions,
    extensions: &Extensions,
    make_routes: MakeRoutes,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    report: Option<&mut dyn FnMut(&Availability)>,
) -> Result<(), ServeError> {
    let mut observer = Observer::default();
    if let Some(report) = report {
        observer = observer.on_availability(report);
    }
    run_lending(extensions.added_to(options)?, make_routes, stop, observer)
}

/// See [`find_data_dir`].
#[deprecated = "use `find_data_dir`"]
pub fn choose_data_dir(options: &ServeOptions, former: &Path) -> Result<PathBuf, String> {
    find_data_dir(&options.into(), former)
}

/// Why a restore failed. Each message is one line.
#[derive(Debug, thiserror::Error)]
#[deprecated = "use `restore::Error`"]
pub enum RestoreError {
    /// The new data directory cannot be created.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// The data directory to restore from cannot be used.
    #[error("data directory {dir}: {why}", dir = .dir.display())]
    Survivor {
        /// The directory.
        dir: PathBuf,
        /// The cause and a suggested fix.
        why: String,
    },
    /// The snapshot file cannot be read.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] std::io::Error),
    /// The file is damaged, or is not a snapshot.
    #[error("invalid snapshot: {0}; save it again")]
    Snapshot(#[from] SnapshotError),
    /// The checksum at the end of the snapshot file does not match the file's content.
    #[error("invalid snapshot: its checksum does not match; save it again")]
    Hash,
    /// The store cannot be written.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The log cannot be written.
    #[error("{0}")]
    Log(#[from] WalError),
    /// The file `identity` cannot be written.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// The options do not describe a valid member.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl From<restore::Error> for RestoreError {
    fn from(error: restore::Error) -> RestoreError {
        let is_target = error.kind() == ErrorKind::Target;
        match error.cause {
            Cause::Directory { dir, why } if is_target => RestoreError::Directory { dir, why },
            Cause::Directory { dir, why } => RestoreError::Survivor { dir, why },
            Cause::Hash => RestoreError::Hash,
            Cause::Read(error) => RestoreError::Read(error),
            Cause::Snapshot(error) => RestoreError::Snapshot(error),
            Cause::Store(error) => RestoreError::Store(error),
            Cause::Log(error) => RestoreError::Log(error),
            Cause::Identity(error) => RestoreError::Identity(error),
            Cause::Message(message) => RestoreError::Start(StartError::Other(message)),
        }
    }
}

/// The result of a restore from a member's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "use `restore::RestoreReport`"]
pub struct Rescued {
    /// The revision and key count of the restored store.
    pub restored: Restored,
    /// Number of entries at the end of the log that may not have been committed. Their writes are part of the restored
    /// state, although the old cluster may have reported some of them as failed.
    pub in_doubt: u64,
}

/// Fills `options.data_dir`, which must be empty or not exist, from a snapshot. Blocks.
///
/// # Errors
/// See [`restore_from`].
#[deprecated = "use `restore::restore_from`"]
pub fn restore(options: &ServeOptions, snapshot: &mut impl Read) -> Result<Restored, RestoreError> {
    Ok(restore_alone(options, Source::Stream(snapshot))?.restored)
}

/// Fills `options.data_dir`, which must be empty or not exist, from the data directory of a stopped member. The source
/// is not changed. Blocks, and temporarily needs space for two copies of the data.
///
/// # Errors
/// See [`restore_from`].
#[deprecated = "use `restore::restore_from`"]
pub fn restore_member(options: &ServeOptions, from: &Path) -> Result<Rescued, RestoreError> {
    if !from.is_dir() {
        return Err(ErrorKind::Invalid
            .in_directory(from, "it contains no data of a member")
            .into());
    }
    let RestoreReport {
        restored, in_doubt, ..
    } = restore_alone(options, Source::Path(from))?;
    Ok(Rescued { restored, in_doubt })
}

/// Restores the only voter of a new cluster, whatever other initial members `options` list.
fn restore_alone(options: &ServeOptions, source: Source<'_>) -> Result<RestoreReport, RestoreError> {
    let mut options = ServeOptions {
        log_dir: None,
        ..options.clone()
    };
    let name = options.name.clone();
    options.initial_cluster.retain(|member| member.name == name);
    restore_from(&options, source, &RestoreOptions::default(), &mut |_, _, _| {})
}

/// See [`restore::restore_from`].
///
/// # Errors
/// As there.
#[deprecated = "use `restore::restore_from`"]
pub fn restore_from(
    options: &ServeOptions,
    source: Source<'_>,
    how: &RestoreOptions,
    progress: Progress<'_>,
) -> Result<RestoreReport, RestoreError> {
    Ok(restore::restore_from(&options.into(), source, how, progress)?)
}

/// See [`restore::inspect`].
///
/// # Errors
/// As there.
#[deprecated = "use `restore::inspect`"]
pub fn inspect(snapshot: &mut impl Read) -> Result<SnapshotSummary, RestoreError> {
    Ok(restore::inspect(Source::Stream(snapshot), &mut |_, _, _| {})?.summary)
}

/// See [`restore::inspect`].
///
/// # Errors
/// As there.
#[deprecated = "use `restore::inspect`"]
pub fn inspect_from(source: Source<'_>, progress: Progress<'_>) -> Result<SnapshotStatus, RestoreError> {
    Ok(restore::inspect(source, progress)?)
}

/// See [`restore::save_directory`].
///
/// # Errors
/// As there.
#[deprecated = "use `restore::save_directory`"]
pub fn save_directory(
    from: &Path,
    scratch: &Path,
    format: SnapshotFormat,
    out: &mut dyn Write,
    progress: Progress<'_>,
) -> Result<(u64, u64), RestoreError> {
    let saved = restore::save_directory(from, scratch, format, out, progress)?;
    Ok((saved.bytes, saved.in_doubt))
}

/// See [`restore::open_backup`].
///
/// # Errors
/// As there.
#[deprecated = "use `restore::open_backup`"]
pub fn open_backup(location: &str, key_file: Option<&Path>) -> Result<Archive, RestoreError> {
    Ok(restore::open_backup(location, key_file)?)
}

/// A backup and a moment in it.
#[deprecated = "use `restore::Backup`"]
pub struct BackupSource {
    backup: Backup,
}

impl BackupSource {
    /// See [`restore::Backup::new`].
    ///
    /// # Errors
    /// As there.
    pub fn new(archive: &Archive, at: BackupMoment) -> Result<BackupSource, RestoreError> {
        Ok(BackupSource {
            backup: Backup::new(archive, at)?,
        })
    }

    /// See [`restore::Backup::all`].
    ///
    /// # Errors
    /// As there.
    pub fn all(archive: &Archive) -> Result<Vec<BackupSource>, RestoreError> {
        Ok(Backup::all(archive)?
            .into_iter()
            .map(|backup| BackupSource { backup })
            .collect())
    }

    /// See [`Backup::notes`].
    pub fn notes(&self) -> &[String] {
        self.backup.notes()
    }

    /// See [`restore::restore_from`].
    ///
    /// # Errors
    /// As there.
    #[deprecated = "use `restore::restore_from`"]
    pub fn restore(
        &self,
        options: &ServeOptions,
        bump: Option<u64>,
        progress: Progress<'_>,
    ) -> Result<(RestoreReport, Point), RestoreError> {
        let how = RestoreOptions {
            bump_revision: bump.unwrap_or(0),
            keep_revisions: bump == Some(0),
            ..RestoreOptions::default()
        };
        let report = restore_from(options, Source::Backup(&self.backup), &how, progress)?;
        let moment = report.moment.unwrap_or_default();
        Ok((report, moment))
    }

    /// See [`restore::Backup::save`].
    ///
    /// # Errors
    /// As there.
    pub fn save(
        &self,
        options: &ServeOptions,
        scratch: &Path,
        to: (SnapshotFormat, &mut dyn Write),
        progress: Progress<'_>,
    ) -> Result<Point, RestoreError> {
        Ok(self.backup.save(&options.into(), scratch, to, progress)?.point)
    }

    /// See [`restore::Backup::verify`].
    ///
    /// # Errors
    /// As there.
    pub fn verify(
        &self,
        options: &ServeOptions,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<(Point, u64, u32), RestoreError> {
        let (reached, keys, hash) = self.backup.verify(&options.into(), scratch, progress)?;
        Ok((reached.point, keys, hash))
    }

    /// See [`restore::Backup::past`].
    ///
    /// # Errors
    /// As there.
    pub fn past(
        &self,
        range: &KeyRange,
        (until, last): (Option<&BackupSource>, Revision),
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<Past, RestoreError> {
        let until = until.map(|until| &until.backup);
        let past = self.backup.past(range, (until, last), scratch, progress)?;
        Ok(Past {
            moment: past.moment,
            until: past.until,
            end: past.end,
            past,
        })
    }
}

/// A state of the past.
#[deprecated = "use `restore::Past`"]
pub struct Past {
    /// The moment.
    pub moment: Point,
    /// The end of the span of a mistake, if one was given.
    pub until: Option<Point>,
    /// The last state of which the changes are known.
    pub end: Point,
    past: restore::Past,
}

impl Past {
    /// See [`restore::Past::page`].
    ///
    /// # Errors
    /// As there.
    pub fn page(&self, range: &KeyRange, records_max: usize) -> Result<Page, RestoreError> {
        Ok(self.past.page(range, records_max)?)
    }

    /// See [`restore::Past::fate`].
    ///
    /// # Errors
    /// As there.
    pub fn fate(&self, key: &[u8]) -> Result<(Fate, Option<KeyValue>), RestoreError> {
        Ok(self.past.fate(key)?)
    }
}

/// Call this before each start of a member with etcd's flags. If `is_asked`, makes the member the only one of its cluster, or logs
/// why not. Blocks for a few seconds then.
///
/// # Errors
/// The directory cannot be used, or it is one of etcd whose cluster still works.
#[deprecated = "set `MemberOptions::force_new_cluster`"]
pub fn force_new_cluster(options: &ServeOptions, is_asked: bool) -> Result<(), ServeError> {
    let options = &MemberOptions::from(options);
    if !is_asked {
        force::rearm(options);
        return Ok(());
    }
    let runtime = replica_runtime()?;
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    let listeners = Listeners::open(options)?;
    force::run(
        options,
        &mut StartContext::new(options, listeners, &runtime, &stopped),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn extensions_become_options() {
        let mut extensions = Extensions {
            follow: Some(FollowOptions::default()),
            allow_plaintext_clients: true,
            ..Extensions::default()
        };
        assert!(extensions.added_to(ServeOptions::default()).is_err());
        extensions.follow.as_mut().unwrap().endpoints = vec!["127.0.0.1:1".to_owned()];
        extensions.formation.size = 5;
        extensions.backup.to = "backup".to_owned();
        let options = extensions.added_to(ServeOptions::default()).unwrap();
        assert_eq!(options.standby.endpoints, ["127.0.0.1:1"]);
        assert_eq!(options.formation, extensions.formation);
        assert_eq!(options.backup, extensions.backup);
        assert!(options.allow_plaintext_clients);
    }

    #[test]
    fn an_empty_data_directory_is_chosen() {
        let dir = tempfile::tempdir().unwrap();
        let options = ServeOptions {
            data_dir: dir.path().to_owned(),
            ..ServeOptions::default()
        };
        assert_eq!(choose_data_dir(&options, Path::new("data")).unwrap(), dir.path());
    }

    #[test]
    fn each_kind_of_error_keeps_its_released_variant_and_message() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        std::fs::write(&file, "cut").unwrap();
        let fails = |from: &Path, to: &Path, kind| {
            let options = ServeOptions {
                data_dir: to.to_owned(),
                ..ServeOptions::default()
            };
            let how = RestoreOptions::default();
            let error = restore::restore_from(&options.into(), Source::Path(from), &how, &mut |_, _, _| {})
                .unwrap_err();
            assert_eq!(error.kind(), kind, "{error}");
            let message = error.to_string();
            let released = RestoreError::from(error);
            assert_eq!(released.to_string(), message);
            released
        };
        let new = dir.path().join("new");
        assert!(matches!(
            fails(&file, &new, ErrorKind::Damaged),
            RestoreError::Snapshot(_)
        ));
        assert!(matches!(
            fails(&new, &new, ErrorKind::Invalid),
            RestoreError::Read(_)
        ));
        assert!(matches!(
            fails(dir.path(), &new, ErrorKind::Invalid),
            RestoreError::Survivor { .. }
        ));
        assert!(matches!(
            fails(&file, dir.path(), ErrorKind::Target),
            RestoreError::Directory { .. }
        ));
    }
}
