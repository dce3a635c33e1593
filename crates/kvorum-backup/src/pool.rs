//! Tells whether two directories draw on the same free space.
//!
//! Each subvolume of btrfs and each dataset of ZFS has a device number of its own, so only Linux's table of mounts shows what they share.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Whether filling one directory also fills the other. It is false if either cannot be examined.
pub fn share_space(one: &Path, other: &Path) -> bool {
    let device = |dir: &Path| dir.metadata().ok().map(|found| found.dev());
    if device(one).is_some() && device(one) == device(other) {
        return true;
    }

    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    let pool = |dir: &Path| pool_of(&dir.canonicalize().ok()?, &mounts);
    pool(one).is_some() && pool(one) == pool(other)
}

/// The name of the ZFS pool below a canonical path, or else the number of its whole file system.
pub(crate) fn pool_of<'a>(dir: &Path, mounts: &'a str) -> Option<&'a str> {
    let escape =
        |path: String, special: char| path.replace(special, &format!("\\{:03o}", u32::from(special)));
    let dir = ['\\', ' ', '\t', '\n']
        .into_iter()
        .fold(dir.display().to_string(), escape);

    let above = mounts.lines().filter_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ');
        let (number, point) = (fields.nth(2)?, fields.nth(1)?);
        let pool = match file_system.strip_prefix("zfs ") {
            Some(dataset) => dataset.split(['/', ' ']).next()?,
            None => number,
        };
        Path::new(&dir).starts_with(point).then_some((point.len(), pool))
    });
    // Of several mounts on one point, the last one is on top.
    above.max_by_key(|(depth, _)| *depth).map(|(_, pool)| pool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subvolumes_and_datasets_have_the_pool_of_their_siblings() {
        let mounts = r"20 1 8:1 / / rw - ext4 /dev/sda1 rw
21 20 0:40 /@data /data rw shared:2 - btrfs /dev/sdb rw
22 20 0:40 /@backup /my\040backup rw - btrfs /dev/sdb rw
23 20 0:50 / /tank rw - zfs tank rw
24 23 0:51 / /tank/backup rw - zfs tank/backup rw
25 23 0:52 / /tank/far rw - zfs tank/far rw
26 25 0:53 / /tank/far rw - zfs other/far rw";
        for (dir, pool) in [
            ("/data/store", "0:40"),
            ("/my backup", "0:40"),
            ("/database", "8:1"),
            ("/tank/store", "tank"),
            ("/tank/backup", "tank"),
            ("/tank/far/backup", "other"),
        ] {
            assert_eq!(pool_of(Path::new(dir), mounts), Some(pool), "{dir}");
        }
    }
}
