//! Builds the store of a successor in two steps, so that `recover` can show what the source has before it goes on.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvorum_api::activity::now_ms;
use kvorum_backup::Point;
use kvorum_datadir::identity::{Identity, initial_member_id};
use kvorum_datadir::incarnation;
use kvorum_datadir::moves::{entries, is_left_out};
use kvorum_datadir::placement::{log_dir, store_dir};
use kvorum_datadir::recovery::protocol::{Recovery, Role};
use kvorum_model::MemberRecord;
use kvorum_mvcc::exchange::Accounts;
use kvorum_mvcc::{LsmStore, StateMachine};
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;
use kvorum_wal::RealDisk;

use super::replay::Replay;
use super::revisions::rising_bump;
use super::saved::Saved;
use super::state::{State, new_store};
use super::survivor::Survivor;
use super::{Backup, Error, ErrorKind, Progress, RestoreOptions, Source, working_copy};

/// How often the files of a running member are copied before their changes count as an error.
const COPIES_MAX: usize = 5;
/// More revisions than an old cluster can write while its members agree to stop.
const REVISION_MARGIN: u64 = 20_000_000;

/// The state of the old cluster, in the store of a stage.
pub(crate) struct Staged {
    state: State,
    /// The point in time, if the source is a backup.
    pub(crate) point: Option<Point>,
    pub(crate) notes: Vec<String>,
}

impl Staged {
    pub(crate) fn load(
        options: &MemberOptions,
        source: Source<'_>,
        stage: &Path,
        progress: Progress<'_>,
    ) -> Result<Staged, Error> {
        let store = || new_store(options, &stage.join("store"));
        Ok(Staged::of(match source {
            Source::Backup(backup) => return Staged::load_backup(options, backup, stage, progress),
            Source::Path(dir) if dir.is_dir() => {
                State::of_directory(options, dir, store()?, stage, progress)?
            }
            source => State::of_snapshot(
                Saved::open(source, stage)?,
                store()?,
                &RestoreOptions::default(),
                progress,
            )?,
        }))
    }

    fn of(state: State) -> Staged {
        let mut notes = state.notes.clone();
        if state.in_doubt > 0 {
            notes.push(
                "the log ends with entries that may not have been committed; their writes are recovered too"
                    .to_owned(),
            );
        }
        Staged {
            state,
            point: None,
            notes,
        }
    }

    fn load_backup(
        options: &MemberOptions,
        backup: &Backup,
        stage: &Path,
        progress: Progress<'_>,
    ) -> Result<Staged, Error> {
        let dir = stage.join("store");
        let mut notes = Vec::new();
        let (machine, reached) = backup.around_damage(&backup.substitutes, &mut notes, |way| {
            clear(&dir)?;
            let mut replay =
                Replay::begin(options, &backup.archive, way, new_store(options, &dir)?, progress)?;
            replay.run_to(backup.plan.stop, progress)?;
            let reached = replay.finish(backup.plan.stop)?;
            Ok((replay.into_machine(), reached))
        })?;
        notes.extend(reached.warning);
        Ok(Staged {
            state: State::of_machine(machine, 0),
            point: Some(reached.point),
            notes,
        })
    }

    /// Reads the member's own data, while the member may run. Without a leader it writes next to nothing, and files that have not
    /// changed during their copy are what a crash would have left.
    pub(crate) fn load_own(
        options: &MemberOptions,
        stage: &Path,
        progress: Progress<'_>,
    ) -> Result<Staged, Error> {
        let dir = &options.data_dir;
        let parts = [log_dir(options), store_dir(options)];
        let work = stage.join("copy");
        let look = || parts.iter().map(|part| files(part).ok()).collect::<Vec<_>>();
        for _ in 0..COPIES_MAX {
            progress("copying this member's files", 0, 0);
            clear(&work)?;
            let before = look();
            let copied = std::fs::create_dir(&work)
                .and_then(|()| working_copy::create(&parts[0], &work.join("log")))
                .and_then(|()| working_copy::create(&parts[1], &work.join("store")));
            if before.contains(&None) || look() != before {
                continue;
            }
            copied.map_err(|error| ErrorKind::Target.in_directory(&work, error))?;
            let survivor = Survivor::open_copy(dir, &work, &options.storage.skip_entries)?;
            let state = State::of_survivor(&survivor, new_store(options, &stage.join("store"))?, progress)?;
            drop(survivor);
            clear(&work)?;
            return Ok(Staged::of(state));
        }
        Err(ErrorKind::Unavailable.in_directory(
            dir,
            "its files keep changing; stop this member, and run the command again",
        ))
    }

    pub(crate) fn machine(&self) -> &StateMachine<LsmStore> {
        &self.state.machine
    }

    pub(crate) fn replace_accounts(&mut self, accounts: &Accounts) -> Result<(), Error> {
        Ok(self.state.machine.replace_accounts(accounts)?)
    }

    /// Gives the state the successor's members, and a revision above `newest`. The stage is then complete and durable.
    pub(crate) fn found(
        mut self,
        options: &MemberOptions,
        stage: &Path,
        recovery: &Recovery,
        cluster_id: u64,
        newest: &Point,
    ) -> Result<(), Error> {
        let token = &options.cluster_token;
        let mut configuration = Configuration::default();
        let mut members = Vec::new();
        for (name, seat) in &recovery.seats {
            let id = initial_member_id(token, name);
            match seat.role {
                Role::Voter => configuration.voters.insert(id),
                Role::Newcomer | Role::Learner => configuration.learners.insert(id),
            };
            members.push(MemberRecord {
                id,
                name: name.clone(),
                peer_addresses: vec![seat.address.clone()],
                promote_when_ready: seat.role == Role::Newcomer,
                ..MemberRecord::default()
            });
        }
        let revision = self.machine().revision();
        let least = (newest.revision - revision).max(0) as u64 + REVISION_MARGIN;
        let bump = rising_bump(revision, newest, now_ms()).max(least);
        self.state.found(options, &configuration, members, bump as i64)?;
        drop(self);

        let identity = Identity {
            member: initial_member_id(token, &options.name),
            name: options.name.clone(),
            token: token.clone(),
            token_hash: u128::from(cluster_id) << 64 | u128::from(recovery.successor as u64),
            cluster_uuid: recovery.successor,
            incarnation: incarnation().map_err(|error| ErrorKind::Unavailable.because(error))?,
            initial_members: configuration.voters.into_iter().collect(),
            started: true,
        };
        identity
            .store(&RealDisk, stage)
            .map_err(|error| ErrorKind::Target.in_directory(stage, error))
    }
}

/// Removes what an earlier attempt has left in the stage.
fn clear(dir: &Path) -> Result<(), Error> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(ErrorKind::Target.in_directory(dir, error))
        }
        _ => Ok(()),
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileVersion {
    path: PathBuf,
    pub(crate) bytes: u64,
    modified: SystemTime,
}

/// The files of a log or a store.
pub(crate) fn files(dir: &Path) -> io::Result<Vec<FileVersion>> {
    let mut found = Vec::new();
    for path in entries(dir)?.into_iter().filter(|path| !is_left_out(path)) {
        match path.metadata() {
            // A merge has deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
            Ok(file) if file.is_dir() => found.extend(files(&path)?),
            Ok(file) => found.push(FileVersion {
                path,
                bytes: file.len(),
                modified: file.modified()?,
            }),
        }
    }
    found.sort();
    Ok(found)
}
