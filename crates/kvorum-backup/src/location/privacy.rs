//! Who may read a backup in a directory: its owner, and the directory's group if that may read it and it has the setgid bit.
//!
//! The operator's directory keeps its mode. A failed change of a mode is no error, because some file systems have no modes.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::process::{getegid, geteuid, getgroups};

const OWNER: u32 = 0o700;
const GROUP: u32 = 0o070;
const GROUP_READ: u32 = 0o040;
const GROUP_SEARCH: u32 = 0o010;
const SETGID: u32 = 0o2000;
const ALL: u32 = 0o7777;

/// The rule for everything below one location.
pub(super) struct Privacy {
    root: PathBuf,
    group: u32,
    /// The permissions of that group in the location; 0 unless the location is shared with it.
    group_mode: u32,
}

impl Privacy {
    pub fn of(root: &Path) -> io::Result<Privacy> {
        let directory = fs::metadata(root)?;
        let is_shared = directory.mode() & (SETGID | GROUP_READ) == SETGID | GROUP_READ;
        Ok(Privacy {
            root: root.to_owned(),
            group: directory.gid(),
            group_mode: if is_shared { directory.mode() & GROUP } else { 0 },
        })
    }

    /// Creates the folders of an object, so that no other user can open its file while it is written.
    pub fn prepare_folders(&self, name: &str) -> io::Result<()> {
        let mut parent = self.root.clone();
        for part in Path::new(name).parent().into_iter().flatten() {
            let folder = parent.join(part);
            // The write reports a folder that cannot be created.
            let is_new = DirBuilder::new()
                .mode(OWNER | self.group_mode)
                .create(&folder)
                .is_ok();
            self.restrict(&folder);
            if is_new {
                File::open(&parent)?.sync_all()?;
            }
            parent = folder;
        }
        Ok(())
    }

    /// Gives a file or folder its mode. It follows no link, because root may run it in the members' directory.
    pub fn restrict(&self, path: &Path) {
        let Some(mode) = fs::symlink_metadata(path)
            .ok()
            .and_then(|entry| self.new_mode(&entry))
        else {
            return;
        };
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        if let Ok(entry) = rustix::fs::open(path, flags, Mode::empty()) {
            let _ = File::from(entry).set_permissions(Permissions::from_mode(mode));
        }
    }

    /// `None` if the entry stays as it is. The group can write only where the umask has allowed that.
    fn new_mode(&self, entry: &Metadata) -> Option<u32> {
        let group_mode = if entry.gid() == self.group {
            self.group_mode
        } else {
            0
        };
        let kept = entry.mode() & (OWNER | group_mode);
        let mode = if !entry.is_dir() {
            kept | (group_mode & GROUP_READ)
        } else if group_mode == 0 {
            kept
        } else if can_keep_setgid(self.group) {
            kept | SETGID | (group_mode & (GROUP_READ | GROUP_SEARCH))
        } else {
            // Without that bit, new files would get another group. The files themselves are still restricted.
            return None;
        };
        (mode != entry.mode() & ALL).then_some(mode)
    }
}

/// `chmod` clears the setgid bit unless the caller is root or belongs to the group.
fn can_keep_setgid(group: u32) -> bool {
    let mut groups = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
    geteuid().is_root() || groups.any(|own| own.as_raw() == group)
}
