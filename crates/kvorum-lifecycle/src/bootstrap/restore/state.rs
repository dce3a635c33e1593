//! Reads an old cluster's state into a new store, and makes it the beginning of a new cluster.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_backup::Point;
use kvorum_datadir::places::Places;
use kvorum_etcd_files::{Converted, Database, Replay};
use kvorum_model::{MemberRecord, Revision, limits};
use kvorum_mvcc::follow::Following;
use kvorum_mvcc::lsm::{self, InstallRecord, Installer};
use kvorum_mvcc::{Founding, LsmStore, SnapshotSink, StateMachine, StoreError};
use kvorum_options::MemberOptions;
use kvorum_raft::Configuration;

use super::saved::{Saved, hash_beside, read_frames};
use super::survivor::{Survivor, store_only_warning};
use super::{Error, ErrorKind, Progress, RestoreOptions, RestoreReport, Restored};

/// A state in a store that is not current yet.
pub(crate) struct State {
    pub(super) machine: StateMachine<LsmStore>,
    /// The length of the longest key, if the state comes from etcd. Such a state keeps its alarms, as in etcd.
    etcd_key_bytes: Option<usize>,
    /// See [`Converted::bump`].
    bump: Revision,
    /// See [`RestoreOptions::follows`].
    pub(super) follows: Option<u64>,
    pub(super) in_doubt: u64,
    pub(super) notes: Vec<String>,
}

/// Creates the store for a [`State`] in `dir`.
pub(crate) fn new_store(options: &MemberOptions, dir: &Path) -> Result<LsmStore, StoreError> {
    let options = lsm::Options {
        memtable_bytes: options.storage.memtable_bytes as u64,
        cache_bytes: options.storage.cache_bytes as u64,
        // Only the restore itself reads it, and may take long.
        view_age_max: Duration::MAX,
        ..lsm::Options::default()
    };
    drop(LsmStore::create(dir, options.clone())?);
    Ok(Installer::begin(dir, options)?.into_store())
}

/// Whether `dir` is a data directory of etcd that kvorum has not taken over.
pub(super) fn is_of_etcd(dir: &Path) -> bool {
    dir.join("member/snap/db").exists() && !Places::at(dir).has_identity()
}

/// Converts an error in a snapshot of etcd.
pub(super) fn invalid(error: kvorum_etcd_files::Error) -> Error {
    match error {
        kvorum_etcd_files::Error::Io(error) => error.into(),
        kvorum_etcd_files::Error::Store(error) => error.into(),
        kvorum_etcd_files::Error::Damaged(why) => {
            ErrorKind::Damaged.because(format!("invalid snapshot: {why}; save it again"))
        }
        other => ErrorKind::Invalid.because(format!("cannot use the snapshot: {other}")),
    }
}

/// Reports the progress of `kvorum-etcd-files` as the step `name`.
pub(super) fn step<'a>(name: &'static str, progress: Progress<'a>) -> impl FnMut(u64, u64) -> bool + 'a {
    move |done, total| {
        progress(name, done, total);
        true
    }
}

impl State {
    pub(super) fn of_snapshot(
        saved: Saved<'_>,
        store: LsmStore,
        how: &RestoreOptions,
        progress: Progress<'_>,
    ) -> Result<State, Error> {
        let file = match saved {
            Saved::Etcd(file) => file,
            Saved::Own(mut frames) => {
                let (mut sink, mut read) = (SnapshotSink::new(store)?, 0);
                read_frames(&mut frames, &mut |frame| {
                    read += frame.len() as u64;
                    progress("restoring", read, 0);
                    sink.push(frame)?;
                    Ok(sink.is_complete())
                })?;
                return State::of_sink(sink, 0);
            }
        };
        let database = Database::open(file.try_clone()?).map_err(invalid)?;
        if !how.skip_hash_check && !database.has_hash().map_err(invalid)? {
            return Err(ErrorKind::Damaged.because(
                "invalid snapshot: it does not end with a checksum; save it again, or set --skip-hash-check if it \
                 is a copy of member/snap/db",
            ));
        }
        let (skips_check, is_damaged) = (how.skip_hash_check, AtomicBool::new(false));
        let check = || match skips_check {
            true => Ok(()),
            false => Database::check_hash(&file, &mut |_, _| true)
                .map(drop)
                .inspect_err(|_| is_damaged.store(true, Ordering::Relaxed)),
        };
        let mut report = step("restoring", progress);
        let mut goes_on = |done, total| report(done, total) && !is_damaged.load(Ordering::Relaxed);
        let (checked, converted) = hash_beside(check, || database.convert(store, &mut goes_on))?;
        // A wrong checksum is the cause of whatever the conversion reports.
        checked.map_err(invalid)?;
        Ok(State::converted(converted.map_err(invalid)?, 0))
    }

    /// The state after the whole log of a stopped member. Uses `scratch` for a copy of its files.
    pub(super) fn of_directory(
        options: &MemberOptions,
        from: &Path,
        store: LsmStore,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<State, Error> {
        if is_of_etcd(from) {
            let wal = from.join("member/wal");
            if !kvorum_etcd_files::has_log(&wal) {
                return Err(ErrorKind::Invalid.in_directory(
                    from,
                    "it has no log; if etcd had --wal-dir, symlink that to member/wal",
                ));
            }
            let etcd = kvorum_etcd_files::Directory::open(&from.join("member/snap"), &wal);
            let state = etcd
                .and_then(|etcd| State::of_etcd(options, &etcd, store, &mut step("converting", progress)));
            return state.map_err(|error| {
                let why = error.to_string();
                invalid(error).kind().in_directory(from, why)
            });
        }
        let work =
            tempfile::tempdir_in(scratch).map_err(|error| ErrorKind::Target.in_directory(scratch, error))?;
        let survivor = Survivor::open(from, work.path(), &options.storage.skip_entries)?;
        State::of_survivor(&survivor, store, progress)
    }

    /// The state in the store of a stopped member, without its log. Uses `scratch` for a copy of the store.
    pub(super) fn of_store(
        from: &Path,
        store: LsmStore,
        scratch: &Path,
        progress: Progress<'_>,
    ) -> Result<State, Error> {
        let work =
            tempfile::tempdir_in(scratch).map_err(|error| ErrorKind::Target.in_directory(scratch, error))?;
        let survivor = Survivor::open_store(from, work.path())?;
        let mut state = State::of_survivor(&survivor, store, progress)?;
        state.notes.push(store_only_warning(state.machine.revision()));
        Ok(state)
    }

    pub(super) fn of_survivor(
        survivor: &Survivor,
        store: LsmStore,
        progress: Progress<'_>,
    ) -> Result<State, Error> {
        let (mut frames, mut sink, mut read) = (survivor.machine.snapshot(), SnapshotSink::new(store)?, 0);
        while let Some(frame) = frames.next_frame()? {
            read += frame.len() as u64;
            progress("restoring", read, 0);
            sink.push(frame)?;
        }
        State::of_sink(sink, survivor.in_doubt)
    }

    /// The state after the whole log of a stopped member of etcd.
    pub(crate) fn of_etcd(
        options: &MemberOptions,
        etcd: &kvorum_etcd_files::Directory,
        store: LsmStore,
        progress: kvorum_etcd_files::Progress<'_>,
    ) -> Result<State, kvorum_etcd_files::Error> {
        if etcd.committed() == 0 && etcd.members().is_empty() {
            let why =
                "this member has never received its cluster's data; use the directory of another member";
            return Err(kvorum_etcd_files::Error::Unsupported(why.to_owned()));
        }
        let replay = Replay::new(
            options.raft.election_timeout.as_millis() as u64,
            options.auth.bcrypt_cost,
        );
        let in_doubt = etcd.last().index - etcd.committed();
        Ok(State::converted(etcd.convert(store, replay, progress)?, in_doubt))
    }

    fn converted(converted: Converted<LsmStore>, in_doubt: u64) -> State {
        State {
            machine: converted.machine,
            etcd_key_bytes: Some(converted.key_bytes),
            bump: converted.bump,
            follows: None,
            in_doubt,
            notes: converted.notes,
        }
    }

    fn of_sink(sink: SnapshotSink<LsmStore>, in_doubt: u64) -> Result<State, Error> {
        Ok(State::of_machine(
            sink.finish(kvorum_mvcc::Options::default())?,
            in_doubt,
        ))
    }

    pub(super) fn of_machine(machine: StateMachine<LsmStore>, in_doubt: u64) -> State {
        State {
            machine,
            etcd_key_bytes: None,
            bump: 0,
            follows: None,
            in_doubt,
            notes: Vec::new(),
        }
    }

    /// The revision and the time of this state. A state without a wall clock, such as one of etcd, counts as that of `now_ms`.
    pub(super) fn last_point(&self, now_ms: u64) -> Result<Point, StoreError> {
        let view = self.machine.reader().view();
        Ok(Point {
            revision: self.machine.revision(),
            wall_ms: match view.wall_offset_ms()? {
                Some(offset_ms) => view.time_ms().saturating_add_signed(offset_ms),
                None => now_ms,
            },
            ..Point::default()
        })
    }

    /// Gives the state its new members, and makes the store current.
    pub(crate) fn found(
        &mut self,
        options: &MemberOptions,
        configuration: &Configuration,
        members: Vec<MemberRecord>,
        revision_bump: Revision,
    ) -> Result<RestoreReport, StoreError> {
        let (mut founding, mut encoded, mut notes) = (Founding::default(), Vec::new(), self.notes.clone());
        configuration.encode(&mut encoded);
        (founding.configuration, founding.members) = (encoded.into(), members);
        founding.revision_bump = revision_bump;
        founding.keeps_alarms = self.etcd_key_bytes.is_some() && self.follows.is_none();
        founding.following = self.follows.map(|source| Following::new(source, self.bump));
        if let Some(longest) = self
            .etcd_key_bytes
            .filter(|bytes| *bytes > options.limits.key_bytes_max)
        {
            let limit = longest.next_power_of_two().min(limits::KEY_BYTES_CEILING);
            founding.key_bytes_min = limit as u64;
            notes.push(format!(
                "raised the limit for keys to {limit} bytes, because a key has {longest}"
            ));
        }
        let machine = &mut self.machine;
        machine.found(&founding)?;
        if !machine.cluster().alarms.is_empty() {
            notes.push("an alarm of the old cluster is still active; see `kvorum alarm list`".to_owned());
        }
        let (term, index) = machine.applied();
        machine.store().make_current(InstallRecord { index, term })?;
        let restored = Restored {
            revision: machine.revision(),
            keys: machine.reader().view().live_keys(),
        };
        Ok(RestoreReport {
            restored,
            source_revision: restored.revision - revision_bump,
            has_auth: machine.reader().view().auth().is_enabled(),
            moment: None,
            in_doubt: self.in_doubt,
            notes,
        })
    }
}
