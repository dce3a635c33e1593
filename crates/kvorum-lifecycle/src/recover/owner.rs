//! Lets a command that runs as root go on as the member's user. New files then have the right owner, and a link that this user has
//! planted in the data directory leads to nothing that the user could not reach anyway.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use kvorum_datadir::lock;

/// Changes the user and the groups of this thread, and of those that it starts afterwards.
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
        lock::path(&data_dir).symlink_metadata().ok(),
    ];
    let Some(owned) = entries.into_iter().flatten().find(|entry| entry.uid() != 0) else {
        return Ok(());
    };
    become_owner_of(&owned, &groups_of(owned.uid(), &data_dir)).map_err(|error| {
        format!(
            "cannot become user {}, who owns {}: {error}; run the command as that user",
            owned.uid(),
            data_dir.display()
        )
    })
}

/// The member may reach its key or its backup only through a group. A running member also shows the groups from its unit.
fn groups_of(user: u32, data_dir: &Path) -> Vec<u32> {
    let of_process = || {
        let pid = lock::holder(data_dir)?;
        groups_in_status(
            &std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?,
            user,
        )
    };
    // Unlike /etc/group, this program also covers directory services. A container may lack it.
    let of_account = || {
        let output = Command::new("/usr/bin/id")
            .args(["-G", &user.to_string()])
            .output()
            .ok()?;
        Some(numbers(&String::from_utf8_lossy(&output.stdout)))
    };
    of_process().or_else(of_account).unwrap_or_default()
}

/// Returns `None` for a process of another user, which may have got the ID of a member that has ended.
fn groups_in_status(status: &str, user: u32) -> Option<Vec<u32>> {
    let field = |name: &str| {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .map(numbers)
    };
    let mut groups = field("Groups:")?;
    groups.extend(field("Gid:")?.first());
    field("Uid:")?.iter().all(|id| *id == user).then_some(groups)
}

fn numbers(text: &str) -> Vec<u32> {
    text.split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect()
}

#[cfg(target_os = "linux")]
fn become_owner_of(entry: &Metadata, groups: &[u32]) -> io::Result<()> {
    use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};

    let user = Uid::from_raw(entry.uid());
    let group = Gid::from_raw(entry.gid());
    set_thread_groups(&Vec::from_iter(groups.iter().copied().map(Gid::from_raw)))?;
    set_thread_res_gid(group, group, group)?;
    Ok(set_thread_res_uid(user, user, user)?)
}

#[cfg(not(target_os = "linux"))]
fn become_owner_of(_: &Metadata, _: &[u32]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_come_only_from_a_process_of_the_member_user() {
        let status =
            "Name:\tkvorum\nUid:\t998\t998\t998\t998\nGid:\t997\t997\t997\t997\nGroups:\t104 2000 \n";
        assert_eq!(groups_in_status(status, 998), Some(vec![104, 2000, 997]));
        assert_eq!(groups_in_status(status, 999), None);
    }
}
