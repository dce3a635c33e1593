//! Checks at startup that this process may read and write all files in the data directory. Access can be missing after
//! an earlier run as root, for example. Without this check, the permission error would be reported as disk damage.

use std::path::Path;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::{Errno, Result as Allowed};

use super::aside::is_aside;

/// Maximum directory depth to check. Deep enough to reach the store's table files.
const DEPTH_MAX: usize = 4;

/// Checks that this process may read and write `path` and the files below it.
///
/// # Errors
/// Access to a file or directory is denied. The message names the path and a remedy.
pub fn check(path: &Path) -> Result<(), String> {
    check_below(path, DEPTH_MAX, &|path, wanted| {
        accessat(CWD, path, wanted, AtFlags::EACCESS)
    })
}

fn check_below(path: &Path, depth: usize, ask: &dyn Fn(&Path, Access) -> Allowed<()>) -> Result<(), String> {
    let is_dir = path.is_dir();
    let mut wanted = Access::READ_OK | Access::WRITE_OK;
    wanted.set(Access::EXEC_OK, is_dir);
    if ask(path, wanted) == Err(Errno::ACCESS) {
        return Err(format!(
            "this user may not read and write {}; make this user the owner of the directory and everything in it",
            path.display()
        ));
    }
    if !is_dir || depth == 0 {
        return Ok(());
    }
    // Ignore listing errors: files may disappear during the check. Skip `lost+found`, which the file system owns,
    // and data that is set aside, which root may have moved there.
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut own = entries.filter(|entry| entry.file_name() != "lost+found" && !is_aside(&entry.path()));
    own.try_for_each(|entry| check_below(&entry.path(), depth - 1, ask))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A log that belongs to root must not be reported as a damaged disk.
    #[test]
    fn what_another_user_owns_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        std::fs::create_dir_all(log.join("lost+found")).unwrap();
        std::fs::write(log.join("1.log"), "").unwrap();
        assert_eq!(check(dir.path()), Ok(()));
        let refused = |name: &'static str| {
            // The tests may run as root, who may access every file. So the refusal is simulated.
            let ask = move |path: &Path, _| match path.ends_with(name) {
                true => Err(Errno::ACCESS),
                false => Ok(()),
            };
            check_below(dir.path(), DEPTH_MAX, &ask)
        };
        assert!(refused("1.log").unwrap_err().contains("log/1.log"));
        assert_eq!(refused("lost+found"), Ok(()));
        std::fs::create_dir(dir.path().join("set-aside-old")).unwrap();
        assert_eq!(refused("set-aside-old"), Ok(()));
    }
}
