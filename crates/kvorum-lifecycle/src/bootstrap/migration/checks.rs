//! What a member needs after the fence, checked before it.

use std::path::Path;

use kvorum_datadir::{lock, ownership};
use kvorum_wal::{Disk, RealDisk};

use super::files::Files;

/// For the small files, and the first tables of the store.
const MARGIN_BYTES: u64 = 8 << 20;

/// Checks that this process can move etcd's files and create its own.
pub(super) fn places(files: &Files) -> Result<(), String> {
    for dir in [&files.log, &files.store] {
        if dir.symlink_metadata().is_ok() && !dir.is_dir() {
            return Err(format!(
                "kvorum needs {} as a directory; move it elsewhere",
                dir.display()
            ));
        }
    }
    if files.log.canonicalize().ok() == files.data.canonicalize().ok() {
        return Err(
            "--wal-dir is the data directory itself; move the .wal files to a directory of their own"
                .to_owned(),
        );
    }
    for own in [&files.log, &files.store, &lock::path(&files.data)] {
        ownership::check(own)?;
    }
    for dir in [
        &files.data,
        &files.data.join("member"),
        &files.snap,
        &files.wal,
        &files.log,
        &files.store,
    ] {
        let dir = existing(dir);
        let written = tempfile::tempfile_in(dir).and_then(|_| RealDisk.sync_dir(dir));
        written.map_err(|error| {
            format!(
                "cannot write to {}: {error}; check its owner and its mount",
                dir.display()
            )
        })?;
    }
    Ok(())
}

/// Checks that there is room for the log, and for a store with `data_bytes` of etcd's records.
pub(super) fn space(files: &Files, data_bytes: u64) -> Result<(), String> {
    let log = files.places.log_options();
    let log_bytes = log.segment_bytes * (log.spare_segments_min as u64 + 2);
    let needs = [
        (existing(&files.log), log_bytes),
        (existing(&files.store), data_bytes.saturating_mul(2)),
        (files.data.as_path(), 0),
    ];
    for (dir, _) in needs {
        let on_this_disk = needs
            .iter()
            .filter(|(other, _)| kvorum_backup::share_space(other, dir));
        let needed = on_this_disk.fold(MARGIN_BYTES, |sum, (_, bytes)| sum.saturating_add(*bytes));
        // Some file systems do not report a size.
        let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_blocks > 0);
        let free = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if free < needed {
            return Err(format!(
                "not enough space in {}: {} MiB are needed, and {} MiB are free; free up space",
                dir.display(),
                needed.div_ceil(1 << 20),
                free >> 20
            ));
        }
    }
    Ok(())
}

/// The directory itself, or the one in which it will be created.
fn existing(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."))
}
