//! Lets a command that runs as root go on as the member's user. New files then have the right owner, and a link that this user has
//! planted in the data directory leads to nothing that the user could not reach anyway.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Changes the user of this thread, and of those that it starts afterwards.
pub(super) fn adopt(data_dir: &Path) -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let data_dir = std::path::absolute(data_dir).map_err(|error| error.to_string())?;
    let nearest = data_dir.ancestors().find_map(|dir| dir.symlink_metadata().ok());
    // Root may own a link to the directory, or a volume that the member writes through its group.
    let entries = [
        nearest,
        data_dir.metadata().ok(),
        data_dir.join("lock").symlink_metadata().ok(),
    ];
    let Some(owned) = entries.into_iter().flatten().find(|entry| entry.uid() != 0) else {
        return Ok(());
    };
    become_owner_of(&owned).map_err(|error| {
        format!(
            "cannot become user {}, who owns {}: {error}; run the command as that user",
            owned.uid(),
            data_dir.display()
        )
    })
}

#[cfg(target_os = "linux")]
fn become_owner_of(entry: &Metadata) -> io::Result<()> {
    use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

    let user = Uid::from_raw(entry.uid());
    let group = Gid::from_raw(entry.gid());
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    Ok(set_thread_res_uid(user, user, user)?)
}

#[cfg(not(target_os = "linux"))]
fn become_owner_of(_: &Metadata) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
