//! The data directory and the founded-file of a member in the lobby.

use std::io;
use std::path::{Path, PathBuf};

use kvorum_api::formation_options::FormationOptions;
use kvorum_api::options::ServeOptions;
use kvorum_node::discovery::Holding;
use kvorum_wal::disk::{RealDisk, RealLock, read_file, replace_file_durably};

use crate::directory::identity::Identity;
use crate::directory::placement::{self, refuse_nested_cluster, refuse_strange_content};
use crate::directory::{self, identity_error};
use crate::ending::StartError;
use crate::restore::{
    BackupSource, RestoreError, RestoreOptions, RestoreReport, Source, discard_partial, open_backup,
    restore_from,
};

/// While this file exists beside an identity that has not started, log and store are those of an earlier identity.
const OBSOLETE: &str = ".obsolete";
/// Has the ID of a member that was removed.
const REMOVED: &str = ".removed";
/// Exists once the member has met another cluster with its token.
const MET_OTHER: &str = ".met-another-cluster";
/// The founded-file has this line, and then the token of the member's last cluster.
const FOUNDED: &str =
    "This member has been in a kvorum cluster, so it founds no other one by itself. The cluster-token was:\n";

pub(super) struct Volume<'a> {
    options: &'a ServeOptions,
    formation: &'a FormationOptions,
    backup_key_file: Option<&'a Path>,
    identity: Option<Identity>,
    /// The content of the founded-file.
    memory: Option<Vec<u8>>,
    lock: Option<RealLock>,
}

impl<'a> Volume<'a> {
    /// Locks the directory. Refuses one that the member could not use, before the cluster replaces anybody for it.
    pub(super) fn open(
        options: &'a ServeOptions,
        formation: &'a FormationOptions,
        backup_key_file: Option<&'a Path>,
    ) -> Result<Volume<'a>, StartError> {
        let dir = &options.data_dir;
        let lock = Some(directory::prepare(options)?);
        let identity = Identity::load(&RealDisk, dir).map_err(|error| identity_error(dir, error))?;
        let memory = formation.founded_file.as_deref().map_or(Ok(None), read_memory)?;
        let volume = Volume {
            options,
            formation,
            backup_key_file,
            identity,
            memory,
            lock,
        };
        if volume.identity.is_none() {
            for used in [dir]
                .into_iter()
                .chain(&options.log_dir)
                .chain(&options.store_dir)
            {
                refuse_strange_content(options, used).map_err(|why| volume.unusable(why))?;
            }
        }
        volume.discard_obsolete()?;
        Ok(volume)
    }

    pub(super) fn holding(&self) -> Holding {
        match &self.identity {
            Some(identity) if identity.token != self.options.cluster_token => Holding::Foreign,
            Some(identity) if is_removed(&self.options.data_dir, identity.member) => {
                Holding::Obsolete(identity.cluster_uuid)
            }
            Some(identity) => Holding::Data(identity.cluster_uuid),
            None if self.memory.is_some() => Holding::Memory,
            None => Holding::Nothing,
        }
    }

    pub(super) fn member(&self) -> u64 {
        self.identity.as_ref().map_or(0, |identity| identity.member)
    }

    /// The cluster token of the data.
    pub(super) fn token(&self) -> &str {
        self.identity.as_ref().map_or("", |identity| &identity.token)
    }

    /// The file that says that the member has met another cluster.
    pub(super) fn met_other(&self) -> PathBuf {
        self.options.data_dir.join(MET_OTHER)
    }

    pub(super) fn note_other(&self, is_met: bool) -> Result<(), StartError> {
        let noted = match (is_met, self.met_other().exists()) {
            (true, false) => replace_file_durably(&RealDisk, &self.met_other(), b""),
            (false, true) => std::fs::remove_file(self.met_other()),
            _ => Ok(()),
        };
        noted.map_err(|error| self.unusable(error.to_string()))
    }

    pub(super) fn note_removal(&self) -> Result<(), StartError> {
        note_removal(&self.options.data_dir, self.member()).map_err(|error| self.unusable(error.to_string()))
    }

    pub(super) fn snapshot(&self) -> Option<&Path> {
        self.formation.initial_snapshot.as_deref()
    }

    /// Why this member would not found a cluster, even with a permission.
    pub(super) fn objection(&self) -> Option<String> {
        let token = &self.options.cluster_token;
        if let Some((path, Err(error))) = self.snapshot().map(|path| (path, path.metadata())) {
            return Some(format!(
                "initial-snapshot {} cannot be read: {error}",
                path.display()
            ));
        }
        let source = self
            .snapshot()
            .and_then(|path| Identity::load(&RealDisk, path).ok()?);
        let is_used =
            self.memory == Some(self.text_of_memory()) || source.is_some_and(|source| source.token == *token);
        is_used.then(|| {
            format!(
                "a cluster with the cluster-token `{token}` existed; mount its data again, or restart all members with a new token \
                 and run `kvorum cluster found`; with the old token, old disks could run a second cluster"
            )
        })
    }

    fn text_of_memory(&self) -> Vec<u8> {
        format!("{FOUNDED}{}\n", self.options.cluster_token).into()
    }

    /// Makes the directory that of a new cluster of one.
    pub(super) fn found(&mut self) -> Result<(), StartError> {
        let dir = &self.options.data_dir;
        refuse_nested_cluster(dir).map_err(|why| self.unusable(why))?;
        if !self.formation.has_initial_data() {
            tracing::info!("founding a new, empty cluster");
            return self.store(directory::found(self.options)?);
        }
        // A restore needs an empty directory.
        std::fs::remove_file(dir.join("lock")).map_err(|error| self.unusable(error.to_string()))?;
        self.lock = None;
        discard_partial(dir);
        let (source, restored) = match &self.formation.initial_snapshot {
            Some(snapshot) => (
                format!("initial-snapshot {}", snapshot.display()),
                self.restore_snapshot(snapshot),
            ),
            None => (
                format!("initial-backup {}", self.formation.initial_backup),
                self.restore_backup(),
            ),
        };
        let report = restored.map_err(|error| StartError::Other(format!("{source}: {error}")))?;
        report.notes.iter().for_each(|note| tracing::warn!("{note}"));
        let (revision, keys) = (report.restored.revision, report.restored.keys);
        tracing::info!(revision, keys, "founding a cluster from {source}");
        self.identity = Identity::load(&RealDisk, dir).map_err(|error| identity_error(dir, error))?;
        Ok(())
    }

    fn restore_snapshot(&self, snapshot: &Path) -> Result<RestoreReport, RestoreError> {
        let how = RestoreOptions {
            bump_revision: self.formation.initial_revision_bump as u64,
            ..RestoreOptions::default()
        };
        restore_from(self.options, Source::Path(snapshot), &how, &mut |_, _, _| {})
    }

    fn restore_backup(&self) -> Result<RestoreReport, RestoreError> {
        let archive = open_backup(&self.formation.initial_backup, self.backup_key_file)?;
        let source = BackupSource::new(&archive, self.formation.initial_backup_at)?;
        source.notes().iter().for_each(|note| tracing::warn!("{note}"));
        let bump = Some(self.formation.initial_revision_bump as u64).filter(|bump| *bump > 0);
        let (report, moment) = source.restore(self.options, bump, &mut |_, _, _| {})?;
        tracing::info!("restored {moment} from the backup");
        Ok(report)
    }

    /// Makes the directory that of the admitted member. The cluster has agreed that earlier data in it is not needed.
    pub(super) fn join(&mut self, identity: Identity) -> Result<(), StartError> {
        tracing::info!(member = %format_args!("{:016x}", identity.member), "joining the cluster");
        if self.identity.is_some() {
            // Until the new identity is stored, the old one must not look like it.
            let old = self.identity.clone().map(|old| Identity { started: true, ..old });
            old.map_or(Ok(()), |old| self.store(old))?;
            replace_file_durably(&RealDisk, &self.marker(), b"")
                .map_err(|error| self.unusable(error.to_string()))?;
        }
        self.store(identity)?;
        self.discard_obsolete()
    }

    /// Writes the founded-file. The member must not start before.
    pub(super) fn remember(&self) -> Result<(), StartError> {
        let text = self.text_of_memory();
        let Some(path) = self
            .formation
            .founded_file
            .as_ref()
            .filter(|_| self.memory.as_ref() != Some(&text))
        else {
            return Ok(());
        };
        let written =
            std::path::absolute(path).and_then(|path| replace_file_durably(&RealDisk, &path, &text));
        written.map_err(|error| unusable_file(path, &error))
    }

    fn store(&mut self, identity: Identity) -> Result<(), StartError> {
        let dir = &self.options.data_dir;
        identity
            .store(&RealDisk, dir)
            .map_err(|error| identity_error(dir, error))?;
        self.identity = Some(identity);
        Ok(())
    }

    fn marker(&self) -> PathBuf {
        self.options.data_dir.join(OBSOLETE)
    }

    fn discard_obsolete(&self) -> Result<(), StartError> {
        let discard = || {
            if self.identity.as_ref().is_some_and(|identity| !identity.started) {
                tracing::info!("deleting the data that this member had before its removal");
                placement::delete_data(self.options)?;
            }
            std::fs::remove_file(self.marker())?;
            std::fs::File::open(&self.options.data_dir)?.sync_all()
        };
        match self.marker().exists() {
            true => discard().map_err(|error| self.unusable(format!("cannot delete obsolete data: {error}"))),
            false => Ok(()),
        }
    }

    fn unusable(&self, why: String) -> StartError {
        let dir = self.options.data_dir.clone();
        StartError::Directory { dir, why }
    }
}

/// Keeps a removed member from running again, also while no peer tells it.
pub(super) fn note_removal(dir: &Path, member: u64) -> io::Result<()> {
    replace_file_durably(&RealDisk, &dir.join(REMOVED), member.to_string().as_bytes())
}

fn is_removed(dir: &Path, member: u64) -> bool {
    std::fs::read_to_string(dir.join(REMOVED)).is_ok_and(|id| id == member.to_string())
}

/// A missing directory may be a disk that is not mounted, so it does not count as a missing file.
fn read_memory(path: &Path) -> Result<Option<Vec<u8>>, StartError> {
    let look = || {
        std::fs::metadata(std::path::absolute(path)?.parent().unwrap_or(path))?;
        read_file(&RealDisk, path, 64 << 10)
    };
    look().map_err(|error| unusable_file(path, &error))
}

fn unusable_file(path: &Path, error: &io::Error) -> StartError {
    StartError::Other(format!(
        "founded-file {}: {error}; its directory must exist, and this user must be able to write there",
        path.display()
    ))
}
