//! Tries whether a member could set its data aside, without moving any of it. After the decision, a failure would leave the
//! member with neither cluster.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use kvorum_datadir::moves::entries_named;
use kvorum_datadir::placement::{log_dir, store_dir};
use kvorum_options::MemberOptions;
use rustix::fs::{Access, AtFlags, Mode, access, mkdirat, renameat, unlinkat};
use rustix::io::Errno;

/// A directory in that of the store, and the entry that keeps it from being replaced.
const TARGET: &str = ".rename-trial";
const OCCUPANT: &str = ".rename-trial/occupied";

/// One trial must not empty the target of another.
static TRIAL: Mutex<()> = Mutex::new(());

/// The error names the directory, and says what to do. The member may run meanwhile.
pub(super) fn try_setting_aside(options: &MemberOptions) -> Result<(), String> {
    let store = store_dir(options);
    for dir in [&options.data_dir, &log_dir(options), &store] {
        match access(dir, Access::WRITE_OK) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => {
                return Err(format!(
                    "cannot write to {}: {error}; make it writable for the member's user",
                    dir.display()
                ));
            }
        }
    }
    match try_generations(&store) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => Err(format!(
            "the file system cannot rename the directories in {}, as in a lower layer of overlayfs; stop that member, and copy \
             its data to a volume",
            store.display()
        )),
        // The command counts the room itself, and has better advice for a full disk.
        Err(error)
            if !matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ) =>
        {
            Err(format!(
                "cannot rename the directories in {}: {error}; repair that, or stop that member",
                store.display()
            ))
        }
        _ => Ok(()),
    }
}

/// A rename onto a directory with an entry always fails, but the system reports any other obstacle first.
fn try_generations(store: &Path) -> io::Result<()> {
    let _alone = TRIAL.lock().unwrap_or_else(PoisonError::into_inner);
    // All names are relative to this handle, because another recovery may replace the store meanwhile.
    let dir = File::open(store)?;
    let generations = entries_named(store, |name| name.starts_with("g-"))?;
    if generations.is_empty() {
        return Ok(());
    }
    for name in [TARGET, OCCUPANT] {
        match mkdirat(&dir, name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let mut names = generations.iter().filter_map(|path| path.file_name());
    let tried = names.try_for_each(|name| match renameat(&dir, name, &dir, TARGET) {
        Err(Errno::NOTEMPTY | Errno::EXIST | Errno::ISDIR) => Ok(()),
        Err(error) => Err(error),
        // Somebody has removed the target.
        Ok(()) => renameat(&dir, TARGET, &dir, name),
    });
    for name in [OCCUPANT, TARGET] {
        unlinkat(&dir, name, AtFlags::REMOVEDIR)?;
    }
    Ok(tried?)
}
