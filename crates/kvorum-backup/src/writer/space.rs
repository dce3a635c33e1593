//! Keeps a backup from filling a disk of its member. It makes 43,200 files a day, so inodes may run out before bytes do.

use std::path::Path;

use super::Shared;
use crate::{Error, share_space};

#[derive(Clone, Copy)]
struct Supply {
    free: u64,
    /// 0 if the file system has no such limit.
    total: u64,
}

/// What a disk has too little of. The limits are above those at which the member warns.
fn shortage(bytes: Supply, inodes: Supply, store_bytes: u64) -> Option<String> {
    // The reserve at which the member refuses writes grows with its store.
    let bytes_min = (bytes.total / 10).clamp(512 << 20, 1 << 30) + store_bytes / 8;
    let inodes_min = (inodes.total / 5).min(50_000);
    if bytes.total > 0 && bytes.free < bytes_min {
        return Some(format!("less than {} MiB", bytes_min >> 20));
    }
    (inodes.free < inodes_min).then(|| format!("fewer than {inodes_min} inodes"))
}

/// Fails while the backup must pause. A directory that cannot be examined is left to the write, which has the better message.
pub(super) fn check(shared: &Shared) -> Result<(), Error> {
    let options = &shared.options;
    let Some(path) = options.directory() else {
        return Ok(());
    };

    // The member's side is measured, because a dataset with a quota of its own can be full without harm to its siblings.
    for dir in &options.member_dirs {
        if let Some(amount) = shortage_in(dir, shared.member.store_bytes())
            && share_space(dir, &path)
        {
            return Err(Error::Unavailable(format!(
                "it shares a disk with the member's data, and {amount} are free; move it to another disk"
            )));
        }
    }
    Ok(())
}

fn shortage_in(dir: &Path, store_bytes: u64) -> Option<String> {
    let space = rustix::fs::statvfs(dir).ok()?;
    let bytes = Supply {
        free: space.f_bavail.saturating_mul(space.f_frsize),
        total: space.f_blocks.saturating_mul(space.f_frsize),
    };
    let inodes = Supply {
        free: space.f_favail,
        total: space.f_files,
    };
    shortage(bytes, inodes, store_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_bytes_or_inodes_pause_the_backup_unless_they_are_unlimited() {
        let of = |free, total| Supply { free, total };
        assert!(shortage(of(1 << 30, 1 << 40), of(0, 0), 8).is_some());
        let shortage = |bytes, inodes| shortage(bytes, inodes, 0);
        assert_eq!(shortage(of(1 << 30, 1 << 40), of(200, 1000)), None);
        assert_eq!(shortage(of(0, 0), of(0, 0)), None);
        assert!(shortage(of((1 << 30) - 1, 1 << 40), of(0, 0)).is_some());
        assert!(shortage(of(1 << 30, 1 << 40), of(199, 1000)).is_some());
    }
}
