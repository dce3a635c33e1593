//! The data directory of a starting member.

use std::cell::OnceCell;
use std::io;
use std::path::{Path, PathBuf};

use kvorum_datadir::claim::Claim;
use kvorum_datadir::contents::Contents;
use kvorum_datadir::identity::Identity;
use kvorum_datadir::member_folder::{Vanished, had_unnoted_fence, vanished_advice};
use kvorum_datadir::notes::{MET_OTHER, MetOther, Notes, REMOVED, REMOVED_ID, USED};
use kvorum_datadir::placement::{self, refuse_nested_cluster, refuse_unfinished_restore};
use kvorum_datadir::places::{Layout, Places};
use kvorum_datadir::table::IDENTITY;
use kvorum_datadir::{StartError, aside, lock, read_identity};
use kvorum_options::MemberOptions;
use kvorum_replica::discovery::{Content, DiskState, Evidence, Owner};
use kvorum_replica::history::History;
use kvorum_replica::start::{Files, Invitation, OnDisk, Wish};
use kvorum_runtime::member::stored::{self, StoredReplica};

use super::founded_file;
use crate::bootstrap::{evidence, initial};

/// Deep enough for the tables of a store.
const DEPTH_MAX: usize = 5;

pub(in crate::bootstrap) struct Volume {
    pub(super) options: MemberOptions,
    pub(super) identity: Option<Identity>,
    /// The content of the founded-file.
    memory: Option<Vec<u8>>,
    pub(super) claim: Claim,
    /// What is wrong with the log, if a start has found it damaged beyond repair.
    pub(super) damage: Option<String>,
    /// The replica in the files, once they have been read; `None` inside if that failed.
    stored: OnceCell<Option<StoredReplica>>,
}

impl Volume {
    /// Locks the directory. Refuses one that the member could not use, before the cluster replaces anybody for it.
    pub(in crate::bootstrap) fn open(options: &MemberOptions) -> Result<Volume, StartError> {
        let claim = kvorum_datadir::prepare(options)?;
        let identity = Contents::read(options)?.identity;
        let mut volume = Volume {
            options: options.clone(),
            identity,
            memory: founded_file::read(options)?,
            claim,
            damage: None,
            stored: OnceCell::new(),
        };
        volume.refuse_strange_content()?;
        if options.start.mode.discovers() {
            volume.convert_old_notes()?;
        }
        Ok(volume)
    }

    fn refuse_strange_content(&self) -> Result<(), StartError> {
        if self.identity.is_some() {
            return Ok(());
        }
        kvorum_datadir::refuse_any_content(&self.options)
    }

    /// The notes of version 0.3 do not say which data they are about.
    fn convert_old_notes(&mut self) -> Result<(), StartError> {
        let has_data = matches!(self.holding()?, DiskState::Data(_));
        let Some(identity) = self.identity.clone().filter(|_| has_data) else {
            return Ok(());
        };

        let notes = Notes::read(self.dir());
        if !identity.started && self.readable(notes.is_obsolete)? {
            return self.set_aside(&History::default());
        }
        if self.readable(notes.met_other)? == Some(MetOther::Unnamed) {
            self.note_other(true)?;
        }

        // If its own log does not confirm a true note, a peer tells the member again.
        let is_removed = |stored: &StoredReplica| !stored.status.configuration.contains(stored.status.id);
        let is_noted = self.readable(notes.removed)?.is_none()
            && self.readable(notes.removed_id)? == Some(identity.member.into());
        if is_noted && self.read().is_some_and(is_removed) {
            return self.note_removal();
        }
        self.write(|dir| REMOVED_ID.remove(dir))
    }

    /// Whether a disk was mounted, or files were put there or taken away, since this was opened.
    pub(super) fn has_changed(&self) -> bool {
        let dir = &self.options.data_dir;
        self.claim.anchors.check().is_err()
            || !lock::path(dir).exists()
            || !read_identity(dir).is_ok_and(|identity| identity == self.identity)
            || !founded_file::read(&self.options).is_ok_and(|memory| memory == self.memory)
            || self.refuse_strange_content().is_err()
    }

    /// What the directory is worth to a member with this `wish`.
    pub(super) fn on_disk(&self, wish: Wish) -> OnDisk {
        let Some(identity) = &self.identity else {
            return OnDisk::Nothing;
        };
        let planned = initial::identity(&self.options, identity.incarnation);
        let files = Files {
            cluster_uuid: identity.cluster_uuid,
            initial_members: identity.initial_members.len(),
            is_started: identity.started,
            is_restored: identity.is_restored(),
            is_as_planned: identity.member == planned.member && identity.token_hash == planned.token_hash,
            is_damaged: self.damage.is_some(),
            is_barred: self.bar().is_some(),
        };
        let plan = evidence::plan(&self.options, wish, self.memory.is_some());
        files.worth(&plan, || self.is_unused(identity))
    }

    /// Whether a restore has made the directory, as a cluster of one.
    pub(super) fn is_restored_alone(&self) -> bool {
        self.identity
            .as_ref()
            .is_some_and(|identity| identity.is_restored() && identity.initial_members.len() == 1)
    }

    /// Why the member must not run with its data, and what to do.
    pub(super) fn bar(&self) -> Option<String> {
        if self.has_lost_fence() {
            return Some(vanished_advice(&self.options));
        }
        self.contents()?.bar.map(|bar| bar.to_string())
    }

    /// Whether somebody has deleted `member/wal`, and may believe that the member is reset.
    pub(in crate::bootstrap) fn has_lost_fence(&self) -> bool {
        match self.contents().map(|contents| contents.vanished) {
            None | Some(Vanished::No) => false,
            Some(Vanished::Yes) => true,
            Some(Vanished::IfFenced) => self
                .identity
                .as_ref()
                .is_some_and(|identity| self.had_fence(identity)),
        }
    }

    /// Files that cannot be read count as fenced, because a start would create `member` again before it fails.
    fn had_fence(&self, identity: &Identity) -> bool {
        let stored = self
            .stored
            .get_or_init(|| stored::read(&self.options, identity, &self.claim).ok());
        stored
            .as_ref()
            .is_none_or(|stored| had_unnoted_fence(identity, &stored.status))
    }

    /// What the directory holds now. If that cannot be read, it [has changed](Volume::has_changed).
    pub(super) fn contents(&self) -> Option<Contents> {
        Contents::read(&self.options).ok()
    }

    /// Files that cannot be read count as used. The start reports what is wrong with them.
    fn is_unused(&self, identity: &Identity) -> bool {
        if USED.read(self.dir()) == Some(identity.incarnation) {
            return false;
        }
        if !identity.started {
            return true;
        }
        let stored = self
            .stored
            .get_or_init(|| stored::read(&self.options, identity, &self.claim).ok());
        if stored.as_ref().is_some_and(|stored| !stored.is_unused) {
            // The note only saves time, and a full disk must not prevent the start.
            let _ = self.write(|dir| USED.write(dir, identity.incarnation));
        }
        stored.as_ref().is_some_and(|stored| stored.is_unused)
    }

    /// Removes the files of a directory that is [unused](OnDisk::Unused).
    pub(super) fn discard(&mut self) -> Result<(), StartError> {
        tracing::info!("the data directory has no data from its earlier start, and counts as empty");
        self.write(|_| self.claim.discard())?;
        self.identity = None;
        self.stored.take();
        Ok(())
    }

    /// Removes the lock file of a directory without data, so that a restore can take the lock.
    pub(super) fn vacate(&self) -> Result<(), StartError> {
        self.write(lock::remove)
    }

    pub(super) fn evidence(&self) -> Result<Evidence, StartError> {
        let remembers = self.memory.is_some() || !aside::list(self.dir()).is_empty();

        // Without an identity, the notes are about data that is gone.
        let Some(identity) = &self.identity else {
            return Ok(Evidence {
                remembers,
                ..Evidence::default()
            });
        };
        let notes = Notes::read(self.dir());
        Ok(Evidence {
            owner: Some(Owner {
                has_token: self.has_token(identity),
                uuid: identity.cluster_uuid,
                incarnation: identity.incarnation,
            }),
            removed: self.readable(notes.removed)?,
            met_other: match self.readable(notes.met_other)? {
                Some(MetOther::Incarnation(incarnation)) => Some(incarnation),
                Some(MetOther::Unnamed) | None => None,
            },
            remembers,
            is_damaged: self.damage.is_some(),
        })
    }

    pub(super) fn holding(&self) -> Result<DiskState, StartError> {
        Ok(self.evidence()?.holding())
    }

    fn has_token(&self, identity: &Identity) -> bool {
        identity.token == self.options.cluster_token
    }

    /// Refuses the directory if a note that the lobby needs cannot be read. A guess could start a member that must not run.
    fn readable<T>(&self, note: io::Result<T>) -> Result<T, StartError> {
        note.map_err(|error| self.unusable(format!("{error}; check the file's owner, mode and content")))
    }

    /// What [`Volume::read`] has found.
    pub(super) fn content(&self) -> Option<Content> {
        self.stored
            .get()?
            .as_ref()
            .map(|stored| Content::of(&stored.status))
    }

    /// Recovers the member's log and store as a start does, once. The files of another installation are left alone.
    pub(super) fn read(&self) -> Option<&StoredReplica> {
        let identity = self
            .identity
            .as_ref()
            .filter(|identity| identity.started && self.has_token(identity) && self.damage.is_none())?;
        let warn =
            |error: &StartError| tracing::warn!("cannot tell which revision the data directory has: {error}");
        self.stored
            .get_or_init(|| {
                stored::read(&self.options, identity, &self.claim)
                    .inspect_err(warn)
                    .ok()
            })
            .as_ref()
    }

    pub(super) fn replaces(&self) -> Result<u128, StartError> {
        Ok(self.readable(Notes::read(self.dir()).replaces)?.unwrap_or(0))
    }

    pub(in crate::bootstrap) fn dir(&self) -> &Path {
        &self.options.data_dir
    }

    pub(super) fn member(&self) -> u64 {
        self.identity.as_ref().map_or(0, |identity| identity.member)
    }

    /// The cluster token of the data.
    pub(in crate::bootstrap) fn token(&self) -> &str {
        self.identity.as_ref().map_or("", |identity| &identity.token)
    }

    pub(super) fn note_other(&self, is_met: bool) -> Result<(), StartError> {
        self.write(|dir| match &self.identity {
            Some(identity) if is_met => MET_OTHER.write(dir, identity.incarnation),
            _ => MET_OTHER.remove(dir),
        })
    }

    pub(super) fn note_removal(&self) -> Result<(), StartError> {
        self.write(|dir| note_removal(dir, self.member()))
    }

    /// Changes the data directory, if it is still the one that was opened.
    pub(super) fn write<T>(&self, change: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, StartError> {
        let checked = self.claim.anchors.check().map_err(io::Error::from);
        checked
            .and_then(|()| change(self.dir()))
            .map_err(|error| self.unusable(error.to_string()))
    }

    /// Why this member would not found a cluster, even with a permission.
    pub(super) fn objection(&self) -> Option<String> {
        let token = &self.options.cluster_token;
        let snapshot = self.options.formation.initial_snapshot.as_deref();
        if let Some((path, Err(error))) = snapshot.map(|path| (path, path.metadata())) {
            return Some(format!(
                "initial-snapshot {} cannot be read: {error}",
                path.display()
            ));
        }
        let source = snapshot.and_then(|path| read_identity(path).ok()?);
        let is_used = self.memory == Some(founded_file::content(token))
            || source.is_some_and(|source| source.token == *token);
        is_used.then(|| {
            format!(
                "a cluster with the cluster-token `{token}` existed; mount its data again, run `kvorum recover`, or restart all members with a new token \
                 and run `kvorum cluster bootstrap`; with the old token, old disks could run a second cluster"
            )
        })
    }

    /// Makes the directory that of an initial member of a new cluster.
    pub(super) fn found(&mut self, incarnation: u128, feature_level: u32) -> Result<(), StartError> {
        let dir = &self.options.data_dir;
        refuse_nested_cluster(dir).map_err(|why| why.at_start(&self.options))?;
        if !self.options.formation.has_initial_data() {
            refuse_unfinished_restore(dir).map_err(|why| why.at_start(&self.options))?;
            self.store(initial::identity(&self.options, incarnation), feature_level)?;
            if self.options.start.mode.discovers() {
                tracing::info!("bootstrapping a new, empty cluster");
                // This cluster was asked for, so it is no leftover of other options.
                self.write(|dir| USED.write(dir, incarnation))?;
            }
            return Ok(());
        }
        self.vacate()?;
        initial::restore_initial_data(&self.options)?;
        self.claim = kvorum_datadir::prepare(&self.options)?;
        self.identity = Contents::read(&self.options)?.identity;
        Ok(())
    }

    /// Makes the directory that of the admitted member.
    pub(super) fn join(
        &mut self,
        invitation: Invitation,
        incarnation: u128,
        cluster: &History,
    ) -> Result<(), StartError> {
        tracing::info!(member = %format_args!("{:016x}", invitation.member), "joining the cluster");
        let is_unused = matches!(self.stored.get(), Some(Some(stored)) if stored.is_unused);
        match &self.identity {
            Some(former) if !former.started || is_unused => self.discard()?,
            Some(_) => self.set_aside(cluster)?,
            None => {}
        }
        let identity = Identity {
            member: invitation.member,
            name: self.options.name.clone(),
            token: self.options.cluster_token.clone(),
            token_hash: invitation.token_hash,
            cluster_uuid: invitation.cluster_uuid,
            incarnation,
            initial_members: Vec::new(),
            started: false,
        };
        self.store(identity, invitation.feature_level)
    }

    /// Deletes the data instead if `cluster` has all of it.
    fn set_aside(&mut self, cluster: &History) -> Result<(), StartError> {
        // A member that has yielded may have writes of another history, so an unreadable note keeps the data too.
        let is_spare = self
            .read()
            .is_some_and(|stored| !Content::of(&stored.status).may_be_only_copy(&stored.marks, cluster))
            && matches!(Notes::read(self.dir()).yielded, Ok(None));

        let content = self.content();
        self.identity = None;
        self.damage = None;
        let stored = self.stored.take().flatten();

        if is_spare {
            tracing::info!(
                "deleting the data that this member had before its removal; the cluster has all of it"
            );
            return self.write(|_| self.claim.discard());
        }
        let place = aside::next_place(self.dir());
        self.claim
            .set_aside(&place)
            .map_err(|error| self.unusable(format!("cannot set its data aside: {error}")))?;
        if let Some(stored) = stored {
            stored.as_kept().record(&place);
        }
        tracing::warn!(
            revision = content.map(|content| content.revision),
            "set aside the data that this member had before its removal, in {}; `kvorum restore` reads it; delete it when you \
             have seen that the cluster has your data",
            place.display()
        );
        Ok(())
    }

    fn store(&mut self, identity: Identity, feature_level: u32) -> Result<(), StartError> {
        let layout = Layout::of_new_member(&self.options, feature_level);
        self.claim
            .create(&identity, layout)
            .map_err(|error| error.at_start(self.dir()))?;
        self.identity = Some(identity);
        Ok(())
    }

    pub(super) fn unusable(&self, why: String) -> StartError {
        StartError::directory(&self.options, why)
    }
}

/// Keeps a removed member from running again, also while no peer tells it.
pub(in crate::bootstrap) fn note_removal(dir: &Path, member: u64) -> io::Result<()> {
    let identity = read_identity(dir).map_err(io::Error::other)?;
    let identity = identity.filter(|identity| identity.member == member);
    let identity = identity.ok_or_else(|| io::Error::other("it no longer has this member's identity"))?;
    REMOVED.write(dir, identity.incarnation)?;
    REMOVED_ID.write(dir, member.into())
}

/// The member's files with their sizes. They change while somebody copies or deletes there.
pub(super) fn listing(options: &MemberOptions) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    let identity = Places::of(options).entry(IDENTITY);
    let restoring = placement::restoring_inside(&options.data_dir);
    let mut level = vec![
        identity,
        restoring,
        placement::log_dir(options),
        placement::store_dir(options),
    ];
    for _ in 0..=DEPTH_MAX {
        for path in std::mem::take(&mut level) {
            level.extend(
                std::fs::read_dir(&path)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.path()),
            );
            found.extend(path.metadata().map(|metadata| (path, metadata.len())));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_empty_cluster_starts_over_an_unfinished_restore() {
        let temporary = tempfile::tempdir().unwrap();
        let mut options = MemberOptions::default();
        options.data_dir = temporary.path().join("member");
        let mut volume = Volume::open(&options).unwrap();
        std::fs::create_dir(placement::restoring_inside(&options.data_dir)).unwrap();

        let error = volume
            .found(7, kvorum_mvcc::FEATURE_LEVEL)
            .unwrap_err()
            .to_string();
        assert!(error.contains("restore again"), "{error}");
    }

    #[test]
    fn member_does_not_start_while_its_note_of_removal_is_unreadable() {
        let temporary = tempfile::tempdir().unwrap();
        let mut options = MemberOptions::default();
        options.data_dir = temporary.path().join("member");
        let mut volume = Volume::open(&options).unwrap();
        volume.found(7, kvorum_mvcc::FEATURE_LEVEL).unwrap();

        let note = options.data_dir.join(REMOVED.0);
        std::fs::create_dir(&note).unwrap();
        let error = volume.holding().unwrap_err().to_string();
        assert!(error.contains(REMOVED.0), "{error}");

        std::fs::remove_dir(&note).unwrap();
        assert!(matches!(volume.holding(), Ok(DiskState::Data(_))));
    }
}
