//! The data directory of a member.
//!
//! The [`table`] lists its entries, [`places`] has their paths, and [`contents`] reads them into one state. The holder of the
//! [`Claim`] changes it through four operations: [`create`], [`install`], [set aside](aside) and [`discard`]. Each records its intent
//! first, and the next holder finishes it after a crash.
//!
//! The log and the store can be placed in other directories. The Raft vote is stored twice: in the log and in the file
//! `vote`. That file is in `log/` by default, and next to `identity` if the log is placed elsewhere.
//!
//! Options that start or join a cluster are used only until the log has been created. If the identity says that a log
//! was created and the log is missing, the member has lost its data and does not start.

// `clippy.toml` forbids clocks, threads and files, to keep the replica's event loop deterministic. They are this crate's job.
#![allow(clippy::disallowed_methods)]
// Only kvorum's own crates use this one, so an item whose name says it all has no doc comment.
#![allow(missing_docs)]

pub mod advice;
pub mod aside;
pub mod claim;
pub mod contents;
pub mod create;
mod damaged_log;
pub mod damaged_store;
mod discard;
pub mod duplicate;
mod error;
pub mod fence;
pub mod free;
pub mod identity;
pub mod install;
pub mod kubeadm;
pub mod lock;
pub mod log_disk;
pub(crate) mod log_files;
pub mod loss;
pub mod member_folder;
mod misplaced;
pub mod moves;
pub mod notes;
pub mod ownership;
pub mod placement;
pub mod places;
pub mod plaintext_peers;
pub mod recovery;
pub mod reopen;
pub mod space;
mod start_error;
pub mod table;
#[cfg(test)]
mod tests;
pub mod yielded;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_mvcc::{LsmStore, StoreError};
use kvorum_options::{Key, MemberOptions, Spelling};
use kvorum_replica::recovery::founding_write;
use kvorum_wal::disk::RealDisk;
use kvorum_wal::{Recovered, Wal, WalError};

use self::advice::{Loss, way_back};
use self::claim::Claim;
use self::create::create_log;
use self::damaged_log::restore_store_only;
use self::damaged_store::describe;
pub use self::error::ChangeError;
use self::identity::{Identity, IdentityError};
use self::log_disk::LogDisk;
use self::misplaced::Misplaced;
use self::placement::refuse_strange_content;
use self::places::{Layout, Part, Places};
use self::space::Need;
pub use self::start_error::StartError;
use self::table::{IDENTITY, LOCK, LOG, STORE};

/// Passes an input to the replica.
pub type InputSender = Arc<dyn Fn(kvorum_replica::Input) + Send + Sync>;

/// Whether a directory contains the data of a member. If it does, options that start or join a cluster are ignored.
pub fn is_initialized(dir: &Path) -> bool {
    let identity = read_identity(dir);
    matches!(identity, Ok(Some(identity)) if identity.started)
}

/// The UUID of the cluster whose data a directory contains, if it is known and readable. The member may be running.
pub fn cluster_in(dir: &Path) -> Option<u128> {
    let identity = read_identity(dir).ok()??;
    Some(identity.cluster_uuid).filter(|uuid| *uuid != 0)
}

/// Reads the identity of the member in a data directory, wherever its root is.
pub fn read_identity(data_dir: &Path) -> Result<Option<Identity>, IdentityError> {
    Identity::load(&RealDisk, &Places::at(data_dir).root())
}

/// An open and locked data directory.
pub struct Directory {
    pub(crate) disk: RealDisk,
    pub log_disk: LogDisk,
    pub places: Places,
    pub identity: Identity,
    /// Whether the log was created during this startup.
    begins: bool,
    /// Whether opening has failed because the log is damaged beyond repair.
    pub is_log_damaged: bool,
    /// How an operator replaces this member if its log is damaged.
    replacement: String,
    /// How this member returns to its cluster after any other loss of data.
    way_back: String,
    spelling: Spelling,
    pub claim: Claim,
}

impl Directory {
    /// Opens a data directory that has an identity.
    pub fn open(options: &MemberOptions) -> Result<Directory, StartError> {
        let unusable = |why: String| StartError::directory(options, why);
        let claim = prepare(options)?;
        let known = read_identity(&options.data_dir).map_err(|error| unusable(error.to_string()))?;
        let Some(known) = known else {
            refuse_any_content(options)?;
            return Err(unusable(
                "its file `identity` is gone; mount its disk, and start the member again".to_owned(),
            ));
        };
        let identity = recognise(known.clone(), options).map_err(unusable)?;
        let directory = Directory::of(options, identity, claim);
        if directory.identity != known {
            match directory.store_identity() {
                // Only the name has changed, and each start takes that from the options.
                Err(StartError::NoSpace { .. }) => {}
                other => other?,
            }
        }
        Ok(directory)
    }

    /// The directory of `options`, in which `identity` is stored.
    pub fn of(options: &MemberOptions, identity: Identity, claim: Claim) -> Directory {
        Directory {
            disk: RealDisk,
            log_disk: LogDisk::default(),
            places: Places::of(options),
            replacement: way_back(options, Loss::DamagedLog),
            way_back: way_back(options, Loss::Data),
            spelling: options.spelling.clone(),
            identity,
            begins: false,
            is_log_damaged: false,

            claim,
        }
    }

    /// Extends the claim to a directory that may have been created since.
    fn anchor(&mut self, dir: &Path) -> Result<(), StartError> {
        let added = self.claim.anchors.add(dir);
        added.map_err(|error| self.unusable(format!("cannot open {}: {error}", dir.display())))?;
        self.log_disk.anchors = self.claim.anchors.clone();
        self.check_claim()
    }

    fn check_claim(&self) -> Result<(), StartError> {
        self.claim
            .anchors
            .check()
            .map_err(|replaced| self.unusable(replaced.to_string()))
    }

    fn unusable(&self, why: String) -> StartError {
        StartError::Directory {
            dir: self.places.data.clone(),
            why,
        }
    }

    /// The error for a missing `log` or `store`, which was expected in `dir`.
    fn gone(&self, part: &str, dir: &Path) -> StartError {
        // A restore writes into the data directory, and `mv` nests a directory in one that exists.
        let misplaced = [self.places.entry(part), dir.join(part)]
            .into_iter()
            .find(|other| other != dir && other.is_dir());
        let after_restore = match misplaced {
            Some(other) if self.identity.is_restored() => format!(
                "if this is the first start after a restore, move the files in {} there; ",
                other.display()
            ),
            _ => String::new(),
        };
        let (setting, or_store) = if part == "log" {
            (
                Key::LogDir,
                format!(", or run {}", restore_store_only(&self.places.data)),
            )
        } else {
            (Key::StoreDir, String::new())
        };
        let flag = self.spelling.flag(setting);
        self.unusable(format!(
            "its {part} is gone from {}; mount its disk, or correct {flag}; {after_restore}otherwise this member lost \
             its data: {}; if no other member has the data, restore a backup{or_store}",
            dir.display(),
            self.way_back
        ))
    }

    /// Refuses to go on with another store, or with none, while the member's own lies in the data directory.
    fn refuse_overlooked_store(&self, recovered: &Recovered) -> Result<(), StartError> {
        let configured = self.store_dir();
        let usual = self.places.entry(STORE);
        if !usual.join("CURRENT").exists() || usual.canonicalize().ok() == configured.canonicalize().ok() {
            return Ok(());
        }
        let flag = self.spelling.flag(Key::StoreDir);
        // The first start with a restored store moves the base of the log to that store.
        let is_unused = self.identity.is_restored() && recovered.base.index == 0;
        if is_unused || LsmStore::exists(&configured) == Ok(false) {
            return Err(self.unusable(format!(
                "its store is in {}, but {flag} is {}; start without {flag}, or move the store there, after moving \
                 any other store out of the way",
                usual.display(),
                configured.display()
            )));
        }
        tracing::warn!(
            "the store in {} is not used, because {flag} is {}",
            usual.display(),
            configured.display()
        );
        Ok(())
    }

    /// Refuses a store whose cluster, with this UUID, is not that of the identity. Its terms and indexes may fit the log.
    pub(crate) fn refuse_foreign_store(&self, uuid: u128) -> Result<(), StartError> {
        let own = self.identity.cluster_uuid;
        if own == 0 || uuid == 0 || own == uuid {
            return Ok(());
        }
        Err(self.unusable(format!(
            "the store in {} belongs to another cluster than the log; mount the right disk, or correct {}",
            self.store_dir().display(),
            self.spelling.flag(Key::StoreDir)
        )))
    }

    /// Opens the log. Creates it if this is the member's first start.
    pub fn open_log(&mut self) -> Result<(Wal<LogDisk>, Recovered), StartError> {
        self.create_log_if_new()?;
        self.open_existing_log().map_err(log_error)
    }

    fn open_existing_log(&self) -> Result<(Wal<LogDisk>, Recovered), WalError> {
        let mark = self.identity.log_mark();
        Wal::open(
            self.log_disk.clone(),
            &self.log_dir(),
            self.places.log_options(),
            &mark,
        )
    }

    fn create_log_if_new(&mut self) -> Result<(), StartError> {
        let dir = self.log_dir();
        self.anchor(&dir)?;
        let exists = Wal::exists(&self.disk, &dir).map_err(log_error)?;
        if !exists && self.identity.started {
            return Err(self.gone("log", &dir));
        }
        if !exists {
            let first = if self.identity.initial_members.is_empty() {
                kvorum_wal::Write::default()
            } else {
                founding_write(&self.identity.initial_members)
            };
            create_log(self.log_disk.clone(), &self.places, &self.identity, &first).map_err(log_error)?;
            self.begins = true;
            self.anchor(&dir)?;
        }
        if !self.identity.started {
            self.identity.started = true;
            self.store_identity()?;
        }
        Ok(())
    }

    /// Opens the store. A missing store is created empty and later rebuilt from the log. Fails if the store is missing
    /// and the log no longer has all entries. The inner error says why the store is damaged.
    pub(crate) fn open_store(
        &mut self,
        recovered: &Recovered,
        options: &kvorum_mvcc::lsm::Options,
    ) -> Result<Result<LsmStore, String>, StartError> {
        self.refuse_overlooked_store(recovered)?;
        let dir = self.store_dir();
        let opened = |result| match result {
            Ok(store) => Ok(Ok(store)),
            Err(StoreError::Corrupt(why)) => Ok(Err(why)),
            Err(error) => Err(store_error(&dir, error)),
        };
        // The store's files are world-readable and may be outside the data directory, so their directory needs its own
        // access restriction.
        let made = moves::create_dir(&dir).and_then(|()| restrict(&dir));
        made.map_err(|error| StartError::Directory {
            dir: dir.clone(),
            why: format!(
                "{error}; make this user its owner, or choose another {}",
                self.spelling.flag(Key::StoreDir)
            ),
        })?;
        self.anchor(&dir)?;
        if LsmStore::exists(&dir) != Ok(false) {
            return opened(LsmStore::open(&dir, options.clone()));
        }
        if recovered.base.index > 0 || self.identity.is_restored() {
            // Data without the file that points to it is a damaged store, not a missing one.
            if let Err(StoreError::Corrupt(why)) = LsmStore::open(&dir, options.clone()) {
                return Ok(Err(why));
            }
            return Err(self.gone("store", &dir));
        }
        if !self.begins {
            tracing::warn!(
                entries = recovered.last_index,
                "the store {} is missing; rebuilding it from the log, which is complete",
                dir.display()
            );
        }
        opened(LsmStore::create(&dir, options.clone()))
    }

    /// The error of a member whose store is damaged and that has no peer to rebuild it from.
    pub(crate) fn damaged_alone(&self, why: &str) -> StartError {
        let dir = self.store_dir();
        let damage = describe(&dir, why, &kvorum_mvcc::lsm::damaged_files(&dir));
        let mut why = format!(
            "{damage}, and this member has no peer to rebuild it from; restore a backup with `kvorum restore`"
        );
        // The log of a member that is still joining may list only the first member of its cluster.
        if self.identity.initial_members.len() != 1 {
            why += &format!("; {}", self.way_back);
        }
        StartError::Directory { dir, why }
    }

    pub fn log_dir(&self) -> PathBuf {
        self.places.dir(Part::Log)
    }

    pub fn store_dir(&self) -> PathBuf {
        self.places.dir(Part::Store)
    }

    /// The free space that the log and the store each need to recover from a full disk.
    pub fn needs(&self, options: &MemberOptions) -> (Need, Need) {
        let log = Need {
            bytes: self.places.log_options().segment_bytes,
            dir: self.log_dir(),
        };
        let store = Need {
            bytes: options.storage.memtable_bytes as u64,
            dir: self.store_dir(),
        };
        (log, store)
    }

    pub fn store_identity(&self) -> Result<(), StartError> {
        self.check_claim()?;
        let stored = self.identity.store(&self.disk, &self.places.root());
        stored.map_err(|error| identity_error(&self.places.data, error))
    }
}

/// Refuses directories that a new member cannot use, because something else is in them.
pub fn refuse_any_content(options: &MemberOptions) -> Result<(), StartError> {
    let places = Places::of(options);
    let root = places.root();
    let mut used = [&root]
        .into_iter()
        .filter(|root| **root != places.data)
        .chain([&places.data])
        .chain(&options.storage.log_dir)
        .chain(&options.storage.store_dir);
    used.try_for_each(|dir| refuse_strange_content(options, dir))
        .map_err(|why| refusal(options, why))?;

    // Data that is set aside explains the fence, and keeps a member that may wait from bootstrapping.
    let is_explained = options.may_wait() && !aside::list(&places.data).is_empty();
    if fence::path(&places.default_etcd_wal()).exists() && !is_explained {
        return Err(StartError::directory(
            options,
            member_folder::marker_advice(&places.data),
        ));
    }
    Ok(())
}

/// A database beside nothing but a fence is the empty one that a mistaken start of etcd has left. No migration could take it over.
fn refusal(options: &MemberOptions, why: Misplaced) -> StartError {
    let places = Places::of(options);
    let is_marker =
        fence::is_only_fence(&places.default_etcd_wal()) && !kvorum_etcd_files::has_log(&places.etcd_wal());
    match why {
        Misplaced::DataOfEtcd { .. } if is_marker => StartError::Directory {
            dir: places.data.clone(),
            why: member_folder::marker_advice(&places.data),
        },
        why => why.at_start(options),
    }
}

/// Creates the data directory if it is missing, checks its owner, and [claims](Claim::take) it.
pub fn prepare(options: &MemberOptions) -> Result<Claim, StartError> {
    let path = options.data_dir.clone();
    let directory_error = |why: String| StartError::Directory {
        dir: path.clone(),
        why,
    };
    let places = Places::of(options);
    // Reject a directory with another program's files before changing its mode or creating the lock file.
    let is_known = places.entry(LOCK).exists() || places.has_identity();
    if !is_known && places.layout == Layout::Top && std::fs::read_dir(&path).is_ok() {
        refuse_strange_content(options, &path).map_err(|why| refusal(options, why))?;
    }
    let flag = options.spelling.flag(Key::DataDir);
    moves::create_dir(&path).map_err(|error| match error.kind() {
        std::io::ErrorKind::PermissionDenied => directory_error(format!(
            "this user may not create it; choose another {flag}, or change the owner of its parent"
        )),
        std::io::ErrorKind::AlreadyExists | std::io::ErrorKind::NotADirectory => {
            directory_error(format!("it is a file; choose another {flag}"))
        }
        _ => directory_error(format!("cannot create it: {error}; choose another {flag}")),
    })?;
    // The log and the store have their own restrictions.
    if !placement::is_used_by_others(options) {
        restrict(&path).map_err(|error| {
            directory_error(format!(
                "{error}; make this user its owner, or choose another {flag}"
            ))
        })?;
    }
    if !places.has_identity() {
        // Without access to `member`, a root below it would be overlooked.
        ownership::check(&places.entry(table::MEMBER)).map_err(directory_error)?;
    }
    for part in [LOCK, IDENTITY, LOG, STORE] {
        ownership::check(&places.entry(part)).map_err(directory_error)?;
    }
    if places.layout == Layout::BelowMember {
        // A copy may have lost its mode, and other programs may depend on that of the data directory.
        restrict(&places.root()).map_err(|error| directory_error(error.to_string()))?;
    }
    for elsewhere in [&options.storage.log_dir, &options.storage.store_dir]
        .into_iter()
        .flatten()
    {
        ownership::check(elsewhere).map_err(directory_error)?;
    }
    Claim::take(places)
}

/// Converts a log error to a startup error. For a full disk, includes how much free space the member needs.
fn log_error(error: WalError) -> StartError {
    match error {
        WalError::NoSpace { dir, bytes } => StartError::NoSpace {
            dir,
            bytes: bytes + SMALL_FILES_BYTES,
        },
        error => StartError::other(error),
    }
}

pub fn store_error(dir: &Path, error: StoreError) -> StartError {
    match error {
        StoreError::NoSpace => StartError::NoSpace {
            dir: dir.to_owned(),
            bytes: SMALL_FILES_BYTES,
        },
        error => StartError::other(error),
    }
}

pub(crate) fn identity_error(dir: &Path, error: IdentityError) -> StartError {
    match error {
        IdentityError::Io(error) if error.kind() == std::io::ErrorKind::StorageFull => StartError::NoSpace {
            dir: dir.to_owned(),
            bytes: SMALL_FILES_BYTES,
        },
        error => StartError::Directory {
            dir: dir.to_owned(),
            why: error.to_string(),
        },
    }
}

/// Disk space to allow for the small files of a new member: the identity, the vote and an empty store.
const SMALL_FILES_BYTES: u64 = 1 << 20;

/// Sets the directory's mode to 0700 if it grants any access to "others". A mode such as 0750 is assumed to be
/// deliberate and is kept.
///
/// Keeps the mode and logs a warning in two cases:
/// - The directory is shared by all users, like `/tmp`.
/// - Another user owns the directory, like a root-owned Kubernetes volume with `fsGroup`.
fn restrict(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_dir() {
        return Err(std::io::Error::other("it is a file"));
    }
    let mode = metadata.permissions().mode();
    if mode & 0o007 == 0 {
        return Ok(());
    }
    if placement::is_shared(path) {
        tracing::warn!(
            "the data directory {} is shared by all users of this machine",
            path.display()
        );
        return Ok(());
    }
    match std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700)) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            tracing::warn!(
                "other users of this machine have access to the data directory {}, which belongs to another user",
                path.display()
            );
            Ok(())
        }
        result => result,
    }
}

/// Compares the identity in the directory with the options. Returns the identity to use.
///
/// # Errors
/// The member name or cluster token in the options differs from the stored identity.
fn recognise(mut identity: Identity, options: &MemberOptions) -> Result<Identity, String> {
    if options.etcd.identity.is_some() && identity.started {
        // With etcd's flags, follow etcd: accept a new member name and ignore the configured cluster token.
        tracing::info!(
            "the data directory has data: --initial-cluster, --initial-cluster-state and --initial-cluster-token are ignored"
        );
        identity.name = options.name.clone();
        return Ok(identity);
    }
    let [name, cluster_token, data_dir] =
        [Key::Name, Key::ClusterToken, Key::DataDir].map(|key| options.spelling.flag(key));
    if identity.name != options.name {
        return Err(format!(
            "it belongs to member `{}`, not `{}`; check {name} and {data_dir}",
            identity.name, options.name
        ));
    }
    if identity.token != options.cluster_token {
        return Err(format!(
            "it belongs to the cluster with token `{}`, not `{}`; check {cluster_token} and {data_dir}",
            identity.token, options.cluster_token
        ));
    }
    if identity.started {
        tracing::info!("the data directory has data: --initial-cluster and --cluster-token are ignored");
    }
    Ok(identity)
}

/// Generates the random ID of a new data directory.
pub fn incarnation() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| StartError::Other(format!("cannot get random bytes from the system: {error}")))?;
    Ok(u128::from_le_bytes(bytes))
}

/// The addresses of the other initial members.
pub fn others(options: &MemberOptions) -> Vec<String> {
    let initial_members = options.initial_members();
    initial_members
        .iter()
        .filter(|initial_member| initial_member.name != options.name)
        .flat_map(|initial_member| options.initial_member_addresses(initial_member))
        .collect()
}
