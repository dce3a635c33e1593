//! Keeps etcd from starting on a directory of kvorum, where it would serve old data or none, and delete a log in `--wal-dir`.
//!
//! The fence is a directory with the name of etcd's last possible log file. etcd fails to open it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kvorum_options::MemberOptions;
use kvorum_wal::RealDisk;
use kvorum_wal::disk::replace_file_durably;

use super::moves::{create_dir, entries, remove_if_empty, rename};
use super::notes::FENCED;
use super::places::{Layout, Places};

const NAME: &str = "ffffffffffffffff-ffffffffffffffff.wal";
/// The file in the fence in which a migration records its choice of a founder.
pub const CHOICE: &str = "choice";
/// An empty file in the fence in `member`. It shows a migration even if the record is in `--wal-dir`.
pub const MIGRATED: &str = "migrated";
/// The fence while it is built or removed.
const PARTIAL: &str = ".kvorum-fence";
const README: &str = "kvorum uses this data directory. This entry keeps etcd from starting here, because etcd \
                      would serve old data or none.\nSee the page \"Moving from etcd\" for the way back.\n";

/// The fence in the log directory `wal`.
pub fn path(wal: &Path) -> PathBuf {
    wal.join(NAME)
}

/// Whether the fence in `wal` has the record of a migration.
pub fn has_choice(wal: &Path) -> bool {
    path(wal).join(CHOICE).exists()
}

/// Stores files in the fence, each with its name. A new fence appears with all of them in one step.
pub fn store(wal: &Path, files: &[(&str, &[u8])]) -> io::Result<()> {
    let fill = |dir: &Path| {
        files
            .iter()
            .try_for_each(|(name, bytes)| replace_file_durably(&RealDisk, &dir.join(name), bytes))
    };
    if path(wal).is_dir() {
        return fill(&path(wal));
    }
    remove(wal)?;
    let partial = wal.join(PARTIAL);
    create_dir(&partial)?;
    replace_file_durably(&RealDisk, &partial.join("README"), README.as_bytes())?;
    fill(&partial)?;
    rename(&partial, &path(wal))
}

/// Removes the fence in one step, and what an interrupted change of it has left.
pub fn remove(wal: &Path) -> io::Result<()> {
    let partial = wal.join(PARTIAL);
    if partial.exists() {
        fs::remove_dir_all(&partial)?;
    }
    if path(wal).exists() {
        rename(&path(wal), &partial)?;
        fs::remove_dir_all(&partial)?;
    }
    Ok(())
}

/// Fences the directory of a member that has etcd's flags or a root below `member`, against an etcd with or without `--wal-dir`.
/// A failure is only logged, because a member must start on a full disk, too.
pub fn fence(options: &MemberOptions) {
    let places = Places::of(options);
    if options.etcd.identity.is_none() && places.layout == Layout::Top {
        return;
    }
    let usual = places.default_etcd_wal();
    for wal in places.log.iter().chain([&usual]) {
        if let Err(error) = store(wal, &[]) {
            tracing::error!(
                "cannot create {}: {error}; until a later start creates it, etcd would start here with an empty store",
                path(wal).display()
            );
        }
    }
    if path(&usual).exists() && !FENCED.path(&places.data).exists() {
        // The next start tries again.
        let _ = FENCED.write_text(&places.data, "");
    }
    remove_blank_database(&usual.with_file_name("snap").join("db"));
}

/// etcd creates its database before it meets the fence. A script that copies this file as a backup would succeed, and save nothing.
fn remove_blank_database(database: &Path) {
    if fs::File::open(database).is_ok_and(kvorum_etcd_files::Database::is_blank) {
        match fs::remove_file(database) {
            Ok(()) => {
                tracing::info!(file = %database.display(), "removed the empty database of a failed start of etcd")
            }
            Err(error) => tracing::warn!(
                "cannot remove {}: {error}; it has no keys, so a copy of it is no backup",
                database.display()
            ),
        }
    }
}

/// For data that moves away without its fence. A start on it would otherwise report that `member` was deleted.
pub fn forget(data_dir: &Path) -> io::Result<()> {
    FENCED.remove(data_dir)
}

/// Removes the fences of a member that gives up its data. They would tell of lost data, or of a migration that is still to finish.
pub(super) fn lift(places: &Places) -> io::Result<()> {
    let usual = places.default_etcd_wal();
    for wal in places.log.iter().chain([&usual]) {
        remove(wal)?;
    }
    if places.log.as_ref() == Some(&usual) {
        return Ok(());
    }
    remove_if_empty(&usual)
}

/// Whether an entry of a directory holds only a fence, without the record of a takeover. An empty `member/wal` does not
/// count: it may be the mount point of etcd's log.
pub(crate) fn is_only_fence(entry: &Path) -> bool {
    let holds_only = |is_expected: fn(&Path) -> bool| {
        entries(entry).is_ok_and(|all| !all.is_empty() && all.iter().all(|entry| is_expected(entry)))
    };
    match entry.file_name().and_then(|name| name.to_str()) {
        Some("wal") => entry.is_dir() && holds_only(is_only_fence),
        Some(NAME) => holds_only(|file| file.ends_with("README")),
        _ => false,
    }
}
